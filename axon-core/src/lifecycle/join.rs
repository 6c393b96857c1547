//! Joins a cluster with an empty data directory, or in place of a quarantined replica.
//!
//! The node sends rounds of join requests until a leader assigns it an id, or until `bootstrap.rs`
//! chooses it to create the cluster. Meanwhile it tells other empty nodes that it has no cluster.
//!
//! * The node stores a nonce before its first request. The same nonce gets the same id, so a
//!   request can be repeated, even after a crash.
//! * It gives up quarantined files only after a leader of their cluster has accepted it.
//! * It stores its identity before it takes part in the cluster. Then it announces itself and
//!   becomes a learner (`tasks/announce.rs`).

use super::bootstrap::{self, BootstrapPoll, JoiningNode, RoundResult};
use super::startup::{self, Environment, OpenedReplica};
use crate::config::{Config, Origin};
use crate::error::{Error, StorageError};
use crate::raft::peers;
use crate::raft::peers::message::{PeerJoinRequest, PeerReply, PeerRequest};
use crate::runtime::{self, Backoff};
use crate::storage::identity::quarantine::Quarantine;
use crate::storage::identity::{Identity, IdentityOrigin};
use crate::transport::{self, Transport};
use crate::types::{ClusterId, Member, NodeId};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// The delay between two rounds of join requests.
const JOIN_BACKOFF: Backoff =
    Backoff { min: Duration::from_millis(200), max: Duration::from_secs(4) };
/// The most addresses from members that a joining node remembers.
const LEARNED_ADDRESSES_MAX: usize = 32;
/// The most addresses tried in one round.
const REQUESTS_PER_ROUND_MAX: usize = 64;
/// The timeout of one join request.
const JOIN_REQUEST_DEADLINE: Duration = Duration::from_secs(10);

/// What a replica needs to join a cluster.
pub(super) struct Joiner<'a> {
    pub(super) config: &'a Config,
    pub(super) environment: &'a Environment,
    pub(super) quarantine: Option<&'a Quarantine>,
}

/// A leader's acceptance of a join request.
struct Accepted {
    cluster_id: ClusterId,
    node_id: NodeId,
}

impl Joiner<'_> {
    /// Asks to join until a leader accepts this node, or `stopped` is ready. `on_wait` gets the
    /// reason after each unsuccessful round.
    pub(super) async fn join(
        &self,
        on_wait: impl FnMut(String),
        stopped: impl Future<Output = ()>,
    ) -> Result<OpenedReplica, Error> {
        let nonce = self.nonce().await?;

        // A quarantined replica has recorded the addresses of its cluster.
        let quarantine = self.quarantine.cloned();
        let recorded = quarantine.as_ref().map_or(&[][..], Quarantine::addresses);
        let configured = self.config.origin.addresses();
        if configured.is_empty() && recorded.is_empty() {
            return Err(Error::NotReady {
                reason: "no member address to join: set `join` or `members`".into(),
            });
        }

        // The first recorded address is the leader's, if that is known. The others may be outdated.
        let addresses = recorded.iter().take(1).chain(configured).chain(recorded.iter().skip(1));
        let mut targets = JoinTargets::new(addresses, &self.environment.member);

        // Other empty replicas ask this one meanwhile, and need its answer to create a cluster.
        let reason = self.quarantine.map(|quarantine| quarantine.reason.clone());
        let joining_node = Arc::new(JoiningNode::new(self.config, nonce, reason));
        let joining = self.obtain_identity(nonce, &joining_node, &mut targets, on_wait);
        let identity = tokio::select! {
            identity = joining => identity,
            () = stopped => return Err(Error::ShutDown),
            never = bootstrap::serve(&joining_node, &self.environment.transport) => match never {},
        };

        if let Some(former) = &quarantine
            && former.cluster_id != identity.cluster_id
        {
            let reason = format!(
                "the directory belongs to cluster {}, but cluster {} accepted the join request",
                former.cluster_id, identity.cluster_id
            );
            return Err(Error::mismatch(self.config.data_dir.clone().unwrap_or_default(), reason));
        }

        let creating = self.environment.on_disk(move |directory, engine| {
            if let (Some(directory), Some(quarantine)) = (directory, &quarantine) {
                directory.clear_for_rejoin(quarantine, engine)?;
            }
            startup::create_replica(directory, &identity, engine)?;
            startup::open(directory, identity, engine)
        });
        Ok(OpenedReplica { addresses: targets.learned.into(), ..creating.await? })
    }

    /// Returns the nonce to join with.
    async fn nonce(&self) -> Result<u128, StorageError> {
        let fresh = runtime::random_u128();
        let storing = self.environment.on_disk(move |directory, _| {
            directory.map_or(Ok(fresh), |directory| directory.nonce_or_store(fresh))
        });
        let stored = storing.await?;

        // The id of an invited node was allocated for the nonce in its certificate.
        let certified = self.config.certificate().map(|certificate| certificate.subject.nonce);
        Ok(certified.unwrap_or(stored))
    }

    /// Sends rounds of join requests until this replica has an identity: in an existing cluster, or
    /// in a new one that it creates.
    async fn obtain_identity(
        &self,
        nonce: u128,
        joining_node: &JoiningNode,
        targets: &mut JoinTargets,
        mut on_wait: impl FnMut(String),
    ) -> Identity {
        // A replica that rejoins after a quarantine replaces its own old member.
        let replaces = self.config.replace || self.quarantine.is_some();
        let former_id = self.quarantine.map(|quarantine| quarantine.node_id);
        let join = PeerJoinRequest { nonce, member: self.environment.member.clone(), former_id };
        let request = if replaces { PeerRequest::Replace(join) } else { PeerRequest::Join(join) };

        let mut poll = BootstrapPoll::new(self.config, &self.environment.member.peer_address);
        let mut failures = 0;
        loop {
            // The answers of listed replicas are counted by their listed addresses.
            if !matches!(self.config.origin, Origin::Members(_)) {
                targets.resolve(&*self.environment.transport).await;
            }
            targets.learn(joining_node.introduced_member().into_iter().collect());

            let round = match self.ask_each(targets, &request, joining_node, &mut poll).await {
                Ok(accepted) => match self.accept(&accepted, nonce) {
                    Ok(identity) => return identity,
                    Err(reason) => RoundResult::Wait(reason),
                },
                Err(reason) => poll.end_round(reason),
            };

            let reason = match round {
                RoundResult::Create => match self.create_cluster(joining_node).await {
                    Ok(created) => return created,
                    Err(reason) => reason,
                },
                RoundResult::RetrySoon(reason) => {
                    failures = 0;
                    reason
                }
                RoundResult::Wait(reason) => reason,
            };
            tracing::info!("not a member yet: {reason}");
            on_wait(match self.quarantine {
                Some(quarantine) => format!("{}; rejoining: {reason}", quarantine.reason),
                None => format!("joining: {reason}"),
            });

            failures += 1;
            tokio::time::sleep(JOIN_BACKOFF.jittered_delay(failures)).await;
        }
    }

    /// Returns the identity that a leader has assigned, or why this node cannot use it.
    fn accept(&self, accepted: &Accepted, nonce: u128) -> Result<Identity, String> {
        let Accepted { cluster_id, node_id } = *accepted;
        if self.config.certificate().is_some_and(|own| !own.is_for(cluster_id, node_id)) {
            return Err(format!("the assigned id {node_id} does not match the certificate"));
        }

        tracing::info!("joining cluster {cluster_id} with id {node_id}");
        Ok(Identity {
            cluster_id,
            node_id,
            name: self.environment.member.name.clone(),
            log_id: runtime::random_u128(),
            origin: IdentityOrigin::Join(nonce),
        })
    }

    /// Creates the cluster that no listed replica has, or returns why not.
    async fn create_cluster(&self, joining_node: &JoiningNode) -> Result<Identity, String> {
        const NOT_FOUND: &str = "the cluster to rejoin was not found";
        if self.quarantine.is_some() {
            return Err(NOT_FOUND.into());
        }

        if let Some(address) = joining_node.introduced_member() {
            return Err(format!("a cluster already exists, with a member at {address}"));
        }

        // The archive is asked first, because the decision cannot be taken back. If the archive
        // allows no cluster yet, this node must go on answering that it has none.
        let allowed = self.environment.plugins.check_creation(self.config).await;
        allowed.inspect_err(|reason| tracing::error!("{reason}"))?;
        if !joining_node.try_decide_to_create() {
            return Err(NOT_FOUND.into());
        }

        let identity = startup::first_identity(self.config, None);
        tracing::info!("creating cluster {}: no listed member has one", identity.cluster_id);
        Ok(identity)
    }

    /// Runs one round: sends the request to each address once, and to the leader next if an answer
    /// names it. Fails with the most informative reason why nobody accepted.
    async fn ask_each(
        &self,
        targets: &mut JoinTargets,
        request: &PeerRequest,
        joining_node: &JoiningNode,
        poll: &mut BootstrapPoll,
    ) -> Result<Accepted, String> {
        let mut reason = String::from("no member address is known");
        // A rejection says more than any later answer, so it is kept apart.
        let mut rejection = None;
        let mut tried: Vec<String> = Vec::new();
        let mut leader: Option<String> = None;

        while tried.len() < REQUESTS_PER_ROUND_MAX {
            let untried_leader = leader.take().filter(|leader| !tried.contains(leader));
            let Some(address) = untried_leader.or_else(|| targets.next(&tried)) else { break };

            // An id is not accepted if this node has told the creator meanwhile that it has no
            // cluster: the creator may be making a new one. So the count is read before asking.
            let replies = joining_node.no_cluster_replies();
            let hello = joining_node.hello();
            let asking = peers::ask_address(
                &self.environment.transport,
                &address,
                hello,
                request,
                JOIN_REQUEST_DEADLINE,
            );
            let reply = asking.await;
            if let Ok(reply) = &reply {
                poll.record(&address, reply);
            }

            match reply {
                Ok(PeerReply::Joined { cluster_id, id }) => {
                    if joining_node.try_decide_to_join(replies) {
                        targets.learn(vec![address]);
                        return Ok(Accepted { cluster_id, node_id: id });
                    }
                    reason = format!("retrying the join request to {address}");
                }
                // This answer says the least, so it replaces only the initial reason.
                Ok(PeerReply::NoCluster { .. }) => {
                    if tried.is_empty() {
                        reason = format!("{address} has no cluster yet");
                    }
                }
                Ok(PeerReply::Elsewhere { leader: named, members }) => {
                    reason = match &named {
                        Some(leader) => format!("{address} redirects to the leader at {leader}"),
                        None => format!("{address} does not know of a leader"),
                    };
                    targets.learn(members);
                    leader = named;
                }
                Ok(PeerReply::Refused { reason: text, .. }) => {
                    rejection = Some(format!("{address}: {text}"));
                }
                Ok(PeerReply::Removed) => {
                    rejection = Some(format!(
                        "{address}: this node's certificate was used or revoked: move its \
                         directory aside, remove its old member, and invite the node again"
                    ));
                }
                Ok(PeerReply::Unavailable(text)) => reason = format!("{address}: {text}"),
                Ok(other) => reason = format!("{address}: unexpected reply: {other:?}"),
                Err(error) => reason = error.to_string(),
            }
            tried.push(address);
        }
        Err(rejection.unwrap_or(reason))
    }
}

/// The addresses that a joining node asks: the configured ones, and those learned from members.
struct JoinTargets {
    configured: Vec<String>,
    /// What the configured addresses stand for.
    resolved: Vec<String>,
    /// The latest first. Retained between rounds, in case the members that sent them are gone.
    learned: VecDeque<String>,
    own_address: String,
}

impl JoinTargets {
    fn new<'a>(addresses: impl Iterator<Item = &'a String>, member: &Member) -> Self {
        let own_address = member.peer_address.clone();
        let configured: Vec<_> =
            addresses.filter(|address| **address != own_address).cloned().collect();
        Self { resolved: configured.clone(), configured, learned: VecDeque::new(), own_address }
    }

    async fn resolve(&mut self, transport: &dyn Transport) {
        self.resolved =
            transport::resolve_others(transport, &self.configured, &self.own_address).await;
    }

    /// Puts `addresses`, in their order, before those that were learned earlier.
    fn learn(&mut self, addresses: Vec<String>) {
        for address in addresses.into_iter().rev() {
            if address == self.own_address || self.configured.contains(&address) {
                continue;
            }
            self.learned.retain(|known| *known != address);
            self.learned.push_front(address);
            self.learned.truncate(LEARNED_ADDRESSES_MAX);
        }
    }

    /// Returns the first address that is not among the `tried` ones.
    fn next(&self, tried: &[String]) -> Option<String> {
        let mut all = self.resolved.iter().chain(&self.learned);
        all.find(|address| !tried.contains(address)).cloned()
    }
}
