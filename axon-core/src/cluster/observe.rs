//! The status of a replica and its cluster.

use super::{Cluster, RETRY_INTERVAL};
use crate::error::Error;
use crate::replica::health;
use crate::replica::health::findings;
use crate::replica::membership::seen_nodes::seen_nodes;
use crate::runtime;
use crate::status::events::RecentEvents;
use crate::status::health::cluster_kinds;
use crate::status::{ClusterView, FindingKind, Health, MemberStatus, Metrics, SeenNode, Status};
use crate::types::{ClusterId, NodeId};
use std::sync::atomic::Ordering;
use std::time::Duration;

impl Cluster {
    /// Returns the replica's view of itself and its cluster.
    ///
    /// # Errors
    /// [`Error::NotReady`] while it has no identity yet, and the cause once it has stopped.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let cluster = axon_core::Cluster::open(dir.path()).await?;
    /// let status = cluster.status()?;
    /// assert!(status.raft_state.is_leader());
    /// assert_eq!(status.voters, [status.node_id]);
    /// # Ok(()) }
    /// ```
    pub fn status(&self) -> Result<Status, Error> {
        Ok(health::status(&self.inner.running()?.context))
    }

    /// Returns the metrics. [`Metrics::measurements`] lists them for a monitoring system.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let cluster = axon_core::Cluster::open(dir.path()).await?;
    /// let before = cluster.metrics().log.appended_entries;
    /// cluster.store().put("greeting", "hello").await?;
    /// assert!(cluster.metrics().log.appended_entries > before);
    /// # Ok(()) }
    /// ```
    pub fn metrics(&self) -> Metrics {
        let mut metrics = Metrics {
            is_ready: self.readiness().is_ok(),
            calls: self.inner.calls.read(),
            live_invalid_keys: self.inner.invalid_live_keys.load(Ordering::Relaxed),
            write_phases: self.inner.write_recorder.read(),
            ..Metrics::default()
        };
        if let Ok(replica) = self.inner.running() {
            metrics.status = Some(health::status(&replica.context));
            metrics.health = Some(health::view(&replica.context).health());
            metrics.alerts.clone_from(&replica.context.findings.borrow().alerts);
            health::add_metrics(&replica.context, &mut metrics);
            metrics.pending_proposals = replica.client.pending();

            let watches = replica.hub.metrics();
            metrics.watchers = watches.watchers;
            metrics.watch_events = watches.events;
            metrics.watch_resyncs = watches.resyncs;
        }
        metrics
    }

    /// Returns the members, and whether they are reachable from here.
    ///
    /// # Errors
    /// As [`status`](Self::status).
    pub fn members(&self) -> Result<Vec<MemberStatus>, Error> {
        Ok(health::member_statuses(&self.inner.running()?.context))
    }

    /// Returns the ids that were handed out to nodes which are not members yet. Such a node can
    /// still join, until its id is [removed](Self::remove).
    ///
    /// # Errors
    /// As [`status`](Self::status).
    #[cfg(feature = "serve")]
    #[cfg_attr(not(any(clippy, doc)), deprecated = "unstable: only for Axon's programs")]
    pub fn joining(&self) -> Result<Vec<NodeId>, Error> {
        let replica = self.inner.running()?;
        let mut ids = replica.context.state.joining();
        ids.retain(|id| replica.context.raft.member(*id).is_none());
        Ok(ids)
    }

    /// Returns the nodes known by gossip, with or without a leader, sorted by id. Nodes that have
    /// sent a join request to this replica and have no id yet come last.
    ///
    /// # Errors
    /// As [`status`](Self::status).
    #[cfg(feature = "serve")]
    #[cfg_attr(not(any(clippy, doc)), deprecated = "unstable: only for Axon's programs")]
    pub fn seen(&self) -> Result<Vec<SeenNode>, Error> {
        let replica = self.inner.running()?;
        Ok(seen_nodes(&replica.context, &replica.gossip, &replica.changes))
    }

    /// Returns the events of this start of the replica after event number `after`, oldest first.
    /// The latest 1,024 are retained.
    ///
    /// # Errors
    /// As [`status`](Self::status).
    pub fn events(&self, after: u64) -> Result<RecentEvents, Error> {
        let replica = self.inner.running()?;
        let events = &replica.context.events;
        Ok(RecentEvents { events: events.after(after), boot: events.boot() })
    }

    /// Adds an event of the replica's server to its [`events`](Self::events).
    ///
    /// # Errors
    /// As [`status`](Self::status).
    #[cfg(feature = "serve")]
    #[cfg_attr(not(any(clippy, doc)), deprecated = "unstable: only for Axon's programs")]
    pub fn record_event(&self, kind: crate::status::EventKind, text: &str) -> Result<(), Error> {
        self.inner.running()?.context.events.record(kind, text);
        Ok(())
    }

    /// Waits until the replica is a member, knows a leader and has caught up with it.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// After `timeout`, the reason why it is not ready; and the cause if it has stopped.
    pub async fn wait_ready(&self, timeout: Duration) -> Result<(), Error> {
        self.inner.runtime.run(self.poll_readiness(timeout)).await
    }

    async fn poll_readiness(&self, timeout: Duration) -> Result<(), Error> {
        let deadline = runtime::now() + timeout.min(runtime::TIMEOUT_MAX);
        loop {
            let left = deadline.saturating_duration_since(runtime::now());
            let catching_up = async {
                // Readiness tolerates some lag, so also catch up as a linearizable read does.
                self.readiness()?;
                self.inner.replica()?.client.linearize(left).await
            };
            let reason = match catching_up.await {
                Ok(_) => return Ok(()),
                Err(error) if !error.is_retryable() => return Err(error),
                Err(error) => error,
            };

            if runtime::now() >= deadline {
                return Err(reason);
            }
            tokio::time::sleep(RETRY_INTERVAL.min(timeout)).await;
        }
    }

    /// Returns `Ok` if the replica can serve linearizable reads now, and the reason otherwise.
    ///
    /// The replica is ready once it has applied what its leader has committed. It is not ready:
    ///
    /// * while it is about to get a vote that the cluster lacks,
    /// * while it is more than 2 s behind the leader,
    /// * when it has not heard from the leader for an election timeout, or cannot reach it,
    /// * while its disk I/O is stalled,
    /// * while it is the only voter and a [listed](crate::Builder::members) address is in another
    ///   cluster.
    ///
    /// # Errors
    /// The reason.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let cluster = axon_core::Cluster::open(dir.path()).await?;
    /// if let Err(reason) = cluster.readiness() {
    ///     println!("take this process out of the load balancer: {reason}");
    /// }
    /// # Ok(()) }
    /// ```
    pub fn readiness(&self) -> Result<(), Error> {
        health::readiness(&self.inner.running()?.context)
    }

    /// Returns the id of the first cluster that this one descends from, through any number of
    /// restores and recoveries; `None` if it was created empty.
    ///
    /// # Errors
    /// As [`status`](Self::status).
    #[cfg(feature = "serve")]
    #[cfg_attr(not(any(clippy, doc)), deprecated = "unstable: only for Axon's programs")]
    pub fn ancestor(&self) -> Result<Option<ClusterId>, Error> {
        Ok(self.inner.running()?.context.state.view().metadata().ancestor)
    }

    /// Returns the health of the cluster: whether it takes writes, how many failures it tolerates,
    /// and what needs attention.
    ///
    /// It is derived from what the members have reported within the last second, so it needs no
    /// quorum and never waits. A replica that is cut off cannot know that the others have a quorum.
    ///
    /// # Errors
    /// As [`status`](Self::status).
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let cluster = axon_core::Cluster::open(dir.path()).await?;
    /// let health = cluster.health()?;
    /// assert!(health.writable);
    /// for finding in &health.findings {
    ///     println!("{}: {}; {}", finding.severity.as_str(), finding.text, finding.remedy);
    /// }
    /// # Ok(()) }
    /// ```
    pub fn health(&self) -> Result<Health, Error> {
        Ok(health::view(&self.inner.running()?.context).health())
    }

    /// Returns the reports from which [`health`](Self::health) is derived, to ask what it would be
    /// after a change.
    ///
    /// # Errors
    /// As [`status`](Self::status).
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let cluster = axon_core::Cluster::open(dir.path()).await?;
    /// use axon_core::status::MemberChange;
    ///
    /// let myself = cluster.status()?.node_id;
    /// let voters = cluster.view()?.after(MemberChange::Stop(myself)).health().voters;
    /// assert!(voters.working < voters.needed, "the only voter cannot be spared");
    /// # Ok(()) }
    /// ```
    #[cfg(feature = "serve")]
    #[cfg_attr(not(any(clippy, doc)), deprecated = "unstable: only for Axon's programs")]
    pub fn view(&self) -> Result<ClusterView, Error> {
        Ok(health::view(&self.inner.running()?.context))
    }

    /// Returns all kinds of findings that this release makes.
    #[must_use]
    #[cfg(feature = "serve")]
    #[cfg_attr(not(any(clippy, doc)), deprecated = "unstable: only for Axon's programs")]
    pub fn finding_kinds() -> Vec<FindingKind> {
        cluster_kinds().chain(findings::kinds()).collect()
    }
}
