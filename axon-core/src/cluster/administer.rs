//! Administration of a cluster: its creation, membership changes, leadership transfer, checkpoints
//! and backups. Requests that only the leader can decide are forwarded to it.

use super::{Cluster, RETRY_INTERVAL};
use crate::backup::Backup;
use crate::config::Origin;
use crate::error::{ConfigError, Error, ErrorOutcome, Rejection};
use crate::lifecycle::create::{self, Creation};
use crate::raft::peers::message::{PeerReply, PeerRequest};
use crate::replica::Replica;
use crate::replica::backups::export;
use crate::replica::health::upgrade::upgrade_status;
use crate::runtime;
use crate::status::UpgradeStatus;
use crate::store::ReadConsistency;
use crate::types::{ClusterId, LogIndex, NodeId};
use std::time::Duration;

/// How long a membership change waits until this replica has applied it, on a fast network.
const CATCH_UP_DEADLINE: Duration = Duration::from_secs(1);

impl Cluster {
    /// Creates the cluster of the listed [`members`](crate::Builder::members), which run with empty
    /// directories, and returns its id. Waits up to `timeout` for all of them to answer.
    ///
    /// Call it once in the life of a cluster, on any one replica, when an operator asks for it.
    /// Code that runs at each start must not, since it would create an empty cluster when the disks
    /// are missing. With the built-in transport, `axon-server create-cluster` does the same from
    /// outside.
    ///
    /// Not cancel safe: if the future is dropped, the cluster may still be created.
    ///
    /// # Errors
    /// [`Error::Conflict`] with the reason, and nothing is changed: a listed node has a cluster,
    /// expects one or does not answer, or the archive holds a cluster. [`Error::Timeout`] if the
    /// node that creates the cluster falls silent meanwhile.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # use axon_core::internals::transport::memory::MemNetwork;
    /// # use std::{sync::Arc, time::Duration};
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let transport = Arc::new(MemNetwork::new().transport("axon-0:9001"));
    /// # let builder = axon_core::Cluster::builder().data_dir(dir.path()).transport(transport);
    /// let replica = builder.members(["axon-0:9001"]).start().await?;
    ///
    /// let id = replica.create_cluster(Duration::from_secs(30)).await?;
    /// replica.wait_ready(Duration::from_secs(30)).await?;
    /// assert_eq!(replica.status()?.cluster_id, id);
    /// # Ok(()) }
    /// ```
    pub async fn create_cluster(&self, timeout: Duration) -> Result<ClusterId, Error> {
        let Origin::Members(members) = &self.config().origin else {
            let reason = "must list the replicas of the new cluster";
            return Err(ConfigError::new("members", reason).into());
        };

        let creation = match self.inner.running() {
            Ok(replica) => Creation::Existed(replica.context.identity.cluster_id),
            Err(Error::NotReady { .. }) => {
                let transport = self.inner.transport.get().expect("the replica has started");
                let requesting = create::request(transport.clone(), members, timeout);
                self.inner.runtime.run(Box::pin(requesting)).await?
            }
            Err(stopped) => return Err(stopped),
        };
        creation.created()
    }

    /// Promotes a learner or a standby to voter, and raises
    /// [`Settings::voters`](crate::settings::Settings::voters) if the cluster has enough voters
    /// already. Any replica forwards the request to the leader.
    ///
    /// Not cancel safe: if the future is dropped, the learner may still be promoted.
    ///
    /// # Errors
    /// [`Error::Conflict`] with the reason; [`Error::UnknownMember`].
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # use axon_core::config::Promotion;
    /// # use axon_core::internals::transport::memory::MemNetwork;
    /// # use axon_core::Cluster;
    /// # use std::{sync::Arc, time::Duration};
    /// # let network = MemNetwork::new();
    /// # let node = |name: &str| {
    /// #     Cluster::builder().in_memory().name(name).transport(Arc::new(network.transport(name)))
    /// # };
    /// # let one = node("one").init().start().await?;
    /// # let two = node("two").configure(|config| config.promotion = Promotion::Manual);
    /// # let two = two.join(["one"]).start().await?;
    /// # two.wait_ready(Duration::from_secs(30)).await?;
    /// use axon_core::status::Membership;
    ///
    /// let id = two.status()?.node_id;
    /// one.promote(id).await?;
    /// let voter = |id| one.members().is_ok_and(|members| {
    ///     members.iter().any(|m| m.id == id && m.membership == Membership::Voter)
    /// });
    /// assert!(voter(id));
    /// # Ok(()) }
    /// ```
    pub async fn promote(&self, id: NodeId) -> Result<(), Error> {
        self.check_member(id).await?;
        self.ask_leader(PeerRequest::Promote(id)).await.map(drop)
    }

    /// Removes a member for good: it needs an empty data directory to join again. If it was a
    /// voter, a standby takes its place. Any replica forwards the request to the leader.
    ///
    /// Not cancel safe: if the future is dropped, the member may still be removed.
    ///
    /// # Errors
    /// [`Error::WouldLoseQuorum`] with the number of voters; [`Error::UnknownMember`].
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # use axon_core::config::Promotion;
    /// # use axon_core::internals::transport::memory::MemNetwork;
    /// # use axon_core::Cluster;
    /// # use std::{sync::Arc, time::Duration};
    /// # let network = MemNetwork::new();
    /// # let node = |name: &str| {
    /// #     Cluster::builder().in_memory().name(name).transport(Arc::new(network.transport(name)))
    /// # };
    /// # let one = node("one").init().start().await?;
    /// # let two = node("two").configure(|config| config.promotion = Promotion::Manual);
    /// # let two = two.join(["one"]).start().await?;
    /// # two.wait_ready(Duration::from_secs(30)).await?;
    /// let id = two.status()?.node_id;
    /// one.remove(id).await?;
    /// assert_eq!(one.members()?.len(), 1);
    /// assert_eq!(two.stopped().await, axon_core::Error::removed(id));
    /// # Ok(()) }
    /// ```
    pub async fn remove(&self, id: NodeId) -> Result<(), Error> {
        self.check_member(id).await?;
        self.ask_leader(PeerRequest::Remove(id)).await.map(drop)
    }

    /// Returns the id of the member called `name`, for [`remove`](Self::remove) and the like.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// [`Error::UnknownMember`]; [`Error::Conflict`] if two members have the name, because one
    /// replaces the other.
    pub async fn member_id(&self, name: &str) -> Result<NodeId, Error> {
        let replica = self.inner.joined_replica().await?;
        let name = name.to_owned();

        let finding = async move {
            // On a lagging replica, the name may still belong to a member that was replaced.
            catch_up(&replica).await;

            let members = replica.context.raft.members();
            let named = members.into_iter().filter(|entry| entry.member.name == name);
            let ids: Vec<NodeId> = named.map(|entry| entry.id).collect();
            match ids[..] {
                [] => Err(Error::unknown_member(name)),
                [id] => Ok(id),
                [one, other, ..] => Err(Error::conflict(format!(
                    "ids {one} and {other} are both named {name}: specify the member by id"
                ))),
            }
        };
        self.inner.run(finding).await
    }

    /// Hands leadership to another voter if this replica is the leader and one can take over.
    ///
    /// [`shutdown`](Self::shutdown) does so, too. Call this first if the service has work to finish
    /// before it shuts down.
    ///
    /// Cancel safe: leadership moves even if the future is dropped.
    pub async fn step_down(&self) {
        let Ok(replica) = self.inner.replica() else { return };
        let stepping = async move { replica.changes.step_down("shutting down").await };
        let _ = self.inner.runtime.spawn(stepping).await;
    }

    /// Hands leadership to `to`, or to the voter with the shortest lag. Returns the new leader.
    ///
    /// Not cancel safe: if the future is dropped, leadership may still move.
    ///
    /// # Errors
    /// [`Error::Conflict`] if no voter can take over.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # use axon_core::config::Promotion;
    /// # use axon_core::internals::transport::memory::MemNetwork;
    /// # use axon_core::Cluster;
    /// # use std::{sync::Arc, time::Duration};
    /// # let network = MemNetwork::new();
    /// # let node = |name: &str| {
    /// #     Cluster::builder().in_memory().name(name).transport(Arc::new(network.transport(name)))
    /// # };
    /// # let one = node("one").init().start().await?;
    /// # let two = node("two").configure(|config| config.promotion = Promotion::Manual);
    /// # let two = two.join(["one"]).start().await?;
    /// # two.wait_ready(Duration::from_secs(30)).await?;
    /// # one.promote(two.status()?.node_id).await?;
    /// // To the reachable voter with the shortest lag.
    /// let leader = one.transfer_leadership(None).await?;
    /// assert_eq!(leader, two.status()?.node_id);
    /// # Ok(()) }
    /// ```
    pub async fn transfer_leadership(&self, to: Option<NodeId>) -> Result<NodeId, Error> {
        if let Some(to) = to {
            self.check_member(to).await?;
        }
        match self.ask_leader(PeerRequest::Transfer(to)).await? {
            PeerReply::Leader(leader) => Ok(leader),
            other => Err(Error::conflict(format!("unexpected reply: {other:?}"))),
        }
    }

    /// Writes a checkpoint of all applied entries, and returns its log index.
    ///
    /// Cancel safe: a checkpoint that has begun is completed.
    ///
    /// # Errors
    /// [`Error::DiskFull`] if the disk may lack space for it. A failing disk halts the replica.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let cluster = axon_core::Cluster::open(dir.path()).await?;
    /// cluster.store().put("greeting", "hello").await?;
    /// let index = cluster.checkpoint().await?;
    /// assert!(cluster.status()?.checkpoint_index >= index);
    /// # Ok(()) }
    /// ```
    pub async fn checkpoint(&self) -> Result<LogIndex, Error> {
        let checkpointer = self.inner.joined_replica().await?.context.checkpointer.clone();
        if !checkpointer.has_disk_space() {
            return Err(Error::DiskFull);
        }

        let position = self.inner.run(async move { checkpointer.checkpoint_now().await }).await?;
        Ok(position.index)
    }

    /// Starts a backup of the whole store at one revision, which contains every write acknowledged
    /// before the call. Writes continue meanwhile.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// As for a linearizable read, and errors of the disk.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let cluster = axon_core::Cluster::open(dir.path()).await?;
    /// use std::io::Write;
    ///
    /// let written = cluster.store().put("greeting", "hello").await?;
    /// let mut backup = cluster.backup().await?;
    /// assert!(backup.revision() >= written.revision);
    /// let mut file = std::fs::File::create(dir.path().join("backup")).expect("a file");
    /// while let Some(part) = backup.next().await? {
    ///     file.write_all(&part).expect("space");
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn backup(&self) -> Result<Backup, Error> {
        self.begin_backup(ReadConsistency::Linearizable).await
    }

    /// Starts a [backup](Self::backup) of what this replica has applied. It needs no quorum, and
    /// may lack writes that were acknowledged.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// [`Error::NotReady`] while the replica is joining, and errors of the disk.
    pub async fn local_backup(&self) -> Result<Backup, Error> {
        self.begin_backup(ReadConsistency::Local).await
    }

    async fn begin_backup(&self, consistency: ReadConsistency) -> Result<Backup, Error> {
        let replica = self.inner.joined_replica().await?;
        let timeout = self.inner.config.request_timeout;
        let runtime = self.inner.runtime.clone();

        let beginning = async move {
            // A restore would refuse this backup.
            if replica.context.state.view().metadata().is_copying_source() {
                return Err(Rejection::Migrating.into());
            }
            let source = match consistency {
                ReadConsistency::Local => export::local_snapshot(&replica.context, timeout).await?,
                _ => export::snapshot(&replica.context, &replica.client, timeout).await?,
            };
            Ok::<_, Error>(Backup::new(&replica, source, runtime))
        };
        self.inner.run(beginning).await
    }

    /// Returns the cluster version, and what keeps it from being raised, as this replica sees it.
    ///
    /// # Errors
    /// If the replica is joining or has stopped.
    pub fn upgrade_status(&self) -> Result<UpgradeStatus, Error> {
        Ok(upgrade_status(&self.inner.replica()?.context))
    }

    /// Raises the cluster version to the newest one that the members support, and returns it. Until
    /// then, each member can go back to its previous release of Axon; afterwards, none can.
    ///
    /// Not cancel safe: if the future is dropped, the version may still be raised. The call can be
    /// repeated.
    ///
    /// # Errors
    /// [`Error::Conflict`] if a member is unreachable or runs an older release; those of a write.
    /// A standby may be unreachable if it last ran the new release.
    pub async fn finish_upgrade(&self) -> Result<u16, Error> {
        self.ask_leader(PeerRequest::FinishUpgrade).await?;
        Ok(self.upgrade_status()?.current)
    }

    /// Fails if no member or joining node has the id. A lagging replica catches up before it fails.
    async fn check_member(&self, id: NodeId) -> Result<(), Error> {
        let replica = self.inner.joined_replica().await?;
        let checking = async move {
            let context = &replica.context;
            let is_known = || context.raft.member(id).is_some() || context.state.is_joining(id);
            if is_known() || (catch_up(&replica).await && is_known()) {
                return Ok(());
            }
            Err(Error::unknown_member(id.to_string()))
        };
        self.inner.run(checking).await
    }

    /// Sends `request` to the leader, in a task of the replica.
    async fn ask_leader(&self, request: PeerRequest) -> Result<PeerReply, Error> {
        let replica = self.inner.joined_replica().await?;
        let timeout = self.inner.config.request_timeout * 2;
        self.inner.run(async move { ask_until_decided(&replica, &request, timeout).await }).await
    }
}

/// Repeats `request` until a leader decides it, the quorum is lost, or `timeout` has passed.
async fn ask_until_decided(
    replica: &Replica,
    request: &PeerRequest,
    timeout: Duration,
) -> Result<PeerReply, Error> {
    let begun = runtime::now();
    loop {
        let seeds = &[];
        let reply = replica.finder.ask_leader(request, seeds).await;
        let timed_out = begun.elapsed() >= timeout;

        match reply {
            PeerReply::WouldLoseQuorum { reason, alive, needed, voters } => {
                return Err(Error::would_lose_quorum(reason, alive, needed, voters));
            }
            PeerReply::Refused { reason } => return Err(Error::conflict(reason)),
            PeerReply::Unavailable(reason) if timed_out => return Err(Error::conflict(reason)),
            PeerReply::Unavailable(_) | PeerReply::NotLeader(_) => {
                if timed_out || replica.context.peers.quorum().lost {
                    return Err(replica.context.raft.unavailable(begun, ErrorOutcome::NotApplied));
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            PeerReply::Done => {
                // The next caller must see the change on this replica, too. But a removed replica
                // receives no more entries.
                let removes_itself =
                    matches!(request, PeerRequest::Remove(id) if *id == replica.context.raft.id());
                if !removes_itself {
                    catch_up(replica).await;
                }
                return Ok(PeerReply::Done);
            }
            reply => return Ok(reply),
        }
    }
}

/// Waits briefly until this replica has applied everything that was committed before the call.
/// Reports whether it has.
async fn catch_up(replica: &Replica) -> bool {
    let deadline = replica.context.peers.deadline(CATCH_UP_DEADLINE);
    let applying = async {
        let Ok(index) = replica.client.linearize(deadline).await else { return false };

        // The state has the index now, but the metrics of the Raft core may not show it yet.
        replica.context.raft.wait_until_applied(index).await;
        true
    };
    tokio::time::timeout(deadline, applying).await.unwrap_or(false)
}
