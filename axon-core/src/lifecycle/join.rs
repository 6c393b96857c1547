//! Joins a cluster with an empty data directory, or in place of a quarantined replica.
//!
//! The node sends rounds of join requests until a leader assigns it an id, or until [`fencing`]
//! lets it create the cluster. Meanwhile it tells other empty nodes that it has no cluster.
//!
//! * The node stores a nonce before its first request. The same nonce gets the same id, so a
//!   request can be repeated, even after a crash.
//! * If it knows its cluster, it names that in each handshake, so no other cluster admits it.
//! * It gives up quarantined files only after a leader of their cluster has accepted it.
//! * It stores its identity before it takes part in the cluster. Then it announces itself and
//!   becomes a learner (`replica/membership/announce.rs`).

use super::bootstrap::{self, CreationRequest, JoiningNode, PollRounds};
use super::plugins::Obstacle;
use super::startup::{self, Environment, OpenedReplica};
use crate::config::{Config, Origin};
use crate::deadlines::{CHANGE_DEADLINE, JOIN_PAUSE_MAX};
use crate::error::{Error, StorageError, TransportError};
use crate::fencing::{self, Evidence, Poll, Verdict};
use crate::raft::peers;
use crate::raft::peers::message::{PeerJoinRequest, PeerReply, PeerRequest};
use crate::runtime::{self, Backoff, STAGGER};
use crate::storage::identity::quarantine::Quarantine;
use crate::storage::identity::{Identity, IdentityOrigin};
use crate::transport::rpc::Hello;
use crate::transport::{self, Transport};
use crate::types::{ClusterId, NodeId};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// The delay between two rounds of join requests.
const JOIN_BACKOFF: Backoff = Backoff { min: Duration::from_millis(200), max: JOIN_PAUSE_MAX };
/// The most addresses from members that a joining node remembers.
const LEARNED_ADDRESSES_MAX: usize = 32;
/// The most addresses tried in one round.
const REQUESTS_PER_ROUND_MAX: usize = 64;

/// What a replica needs to join a cluster.
pub(super) struct Joiner<'a> {
    pub(super) config: &'a Config,
    pub(super) environment: &'a Environment,
    pub(super) quarantine: Option<&'a Quarantine>,
}

/// How a round of join requests has ended.
enum RoundEnd {
    /// A leader has assigned this identity.
    Accepted(Identity),
    /// The quarantined files are a copy: the member that this node would replace is still running.
    Fenced(Quarantine),
    /// The cluster requires a later version of the service than this node has.
    TooOld(Error),
    /// Nobody has accepted this node. Has the most informative reason.
    Failed(String),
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
            return Err(Error::not_ready("no member address to join: set `join` or `members`"));
        }

        // The first recorded address is the leader's, if that is known. The others may be outdated.
        let addresses = recorded.iter().take(1).chain(configured).chain(recorded.iter().skip(1));

        // Other empty replicas ask this one meanwhile, and need its answer to create a cluster.
        let own_address = &self.environment.member.peer_address;
        let joining_node = JoiningNode::new(self.config, own_address, nonce, self.quarantine);
        let joining_node = Arc::new(joining_node);
        let mut targets = JoinTargets::new(addresses, own_address);

        let joining = self.obtain_identity(nonce, &joining_node, &mut targets, on_wait);
        let identity = tokio::select! {
            identity = joining => identity?,
            () = stopped => return Err(Error::ShutDown),
            never = bootstrap::serve(&joining_node, &self.environment.transport) => match never {},
        };

        let creating = self.environment.on_disk(move |directory, engine| {
            if let (Some(directory), Some(quarantine)) = (directory, &quarantine) {
                directory.clear_for_rejoin(quarantine, engine)?;
            }
            startup::create_replica(directory, &identity, engine)?;
            startup::open(directory, identity, engine)
        });
        Ok(OpenedReplica { addresses: targets.learned.into(), ..creating.await? })
    }

    /// Tells the members why this node has left, until `stopped` is ready. It never joins: that
    /// would give up its files.
    pub(super) async fn stay_out(&self, stopped: impl Future<Output = ()>) {
        let own_address = &self.environment.member.peer_address;
        let nonce = 0;
        let node = Arc::new(JoiningNode::new(self.config, own_address, nonce, self.quarantine));

        tokio::select! {
            () = stopped => {}
            never = bootstrap::serve(&node, &self.environment.transport) => match never {},
        }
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
    ) -> Result<Identity, Error> {
        let member = &self.environment.member;
        let former_id = self.quarantine.map(|quarantine| quarantine.node_id);
        let join = PeerJoinRequest { nonce, member: member.clone(), former_id };

        let mut rounds = PollRounds::new(self.config, &member.peer_address, nonce);
        let mut failures = 0;
        loop {
            if self.quarantine.is_none() {
                let checking = self
                    .environment
                    .on_disk(|directory, _| directory.map(startup::check_still_empty));
                checking.await.transpose()?;
            }

            // The answers of listed replicas are counted by their listed addresses.
            if !matches!(self.config.origin, Origin::Members(_)) {
                targets.resolve(&*self.environment.transport).await;
            }
            if joining_node.cluster_id().is_some() {
                targets.learn(joining_node.introduced_member().into_iter().collect());
            }

            let request = joining_node.take_creation_request();
            let failure = match self.ask_each(targets, &join, joining_node, &mut rounds).await {
                RoundEnd::Accepted(identity) => return Ok(identity),
                RoundEnd::Fenced(copy) => {
                    return Err(self.environment.quarantine_for_good(self.config, copy).await);
                }
                RoundEnd::TooOld(error) => return Err(error),
                RoundEnd::Failed(failure) => failure,
            };

            let poll = Poll {
                introduced_by: joining_node.introduced_member(),
                is_requested: request.is_some(),
                ..rounds.end_round(failure.clone())
            };
            let evidence = self.quarantine.map_or(Evidence::Empty(&poll), Evidence::Quarantined);
            let reason = match startup::judge(self.config, evidence)? {
                Verdict::Allow => match self.create_cluster(joining_node, request).await {
                    Ok(created) => return Ok(created),
                    Err(reason) => format!("joining: {reason}"),
                },
                Verdict::Blocked(reason) if self.quarantine.is_some() => {
                    format!("{reason}; rejoining: {failure}")
                }
                Verdict::Pending(reason) => {
                    failures = 0;
                    defer_creation(request, &reason)
                }
                Verdict::Blocked(reason) => defer_creation(request, &reason),
                other => unreachable!("only a replica gets the verdict {other:?}"),
            };
            tracing::info!("not a member yet: {reason}");
            on_wait(reason);

            failures += 1;
            let pause = JOIN_BACKOFF.jittered_delay(failures);
            let _ = tokio::time::timeout(pause, joining_node.wait_for_news()).await;
        }
    }

    fn identity(&self, cluster_id: ClusterId, node_id: NodeId, nonce: u128) -> Identity {
        Identity {
            cluster_id,
            node_id,
            name: self.environment.member.name.clone(),
            log_id: runtime::random_u128(),
            origin: IdentityOrigin::Join(nonce),
        }
    }

    /// Returns why this node cannot use an identity that a leader has assigned, if it cannot.
    fn check_assigned(
        &self,
        joining_node: &JoiningNode,
        assigned: &Identity,
    ) -> Result<(), String> {
        let Identity { cluster_id, node_id, .. } = *assigned;
        if let Some(expected) = joining_node.cluster_id().filter(|id| *id != cluster_id) {
            return Err(format!("cluster id mismatch: got {cluster_id}, expected {expected}"));
        }
        if self.config.certificate().is_some_and(|own| !own.is_for(cluster_id, node_id)) {
            return Err(format!("the assigned id {node_id} does not match the certificate"));
        }
        Ok(())
    }

    /// Creates the cluster that no listed replica has, or returns why not. Answers `request`.
    async fn create_cluster(
        &self,
        joining_node: &JoiningNode,
        request: Option<CreationRequest>,
    ) -> Result<Identity, String> {
        let decided = self.decide_to_create(joining_node).await;
        let mut identity = startup::first_identity(self.config);

        if let Some(request) = request {
            identity.cluster_id = request.cluster_id;
            request.answer(match decided.clone() {
                Ok(()) => PeerReply::Done,
                Err(Obstacle::Passing(reason)) => PeerReply::Unavailable(reason),
                Err(Obstacle::Lasting(reason)) => PeerReply::Refused { reason },
            });
        }

        decided.map_err(|obstacle| obstacle.to_string())?;
        tracing::info!("creating cluster {}: no listed member has one", identity.cluster_id);
        Ok(identity)
    }

    async fn decide_to_create(&self, joining_node: &JoiningNode) -> Result<(), Obstacle> {
        // The archive is asked first, because the decision cannot be taken back. If the archive
        // allows no cluster yet, this node must go on answering that it has none.
        let before = joining_node.decision();
        let allowed = self.environment.plugins.check_creation(self.config).await;
        allowed.inspect_err(|obstacle| tracing::error!("{obstacle}"))?;

        if let Some(address) = joining_node.introduced_member() {
            return Err(Obstacle::Lasting(format!("a cluster exists, with a member at {address}")));
        }
        if !joining_node.try_decide(before) {
            return Err(Obstacle::Lasting("another node has this node's address".into()));
        }
        Ok(())
    }

    /// Sends a join request to the node at `address`.
    async fn ask(
        &self,
        address: &str,
        join: &PeerJoinRequest,
        joining_node: &JoiningNode,
    ) -> Result<PeerReply, TransportError> {
        // Quarantined files at a new address may be a copy, whose original is only rebooting.
        let replaces = self.config.replace;
        let request = PeerRequest::joining(join.clone(), replaces);

        // A node with a certificate may name its cluster only together with its id.
        let has_certificate = self.config.certificate().is_some();
        let cluster_id = if has_certificate { None } else { joining_node.cluster_id() };
        let hello = Hello { cluster_id, ..joining_node.hello() };

        let transport = &self.environment.transport;
        match peers::ask_address(transport, address, hello.clone(), &request, CHANGE_DEADLINE)
            .await?
        {
            PeerReply::MinimumVersion(minimum)
                if self.config.check_service_version(minimum).is_ok() =>
            {
                let request = PeerRequest::JoinAtMinimum { join: join.clone(), replaces, minimum };
                peers::ask_address(transport, address, hello, &request, CHANGE_DEADLINE).await
            }
            reply => Ok(reply),
        }
    }

    /// Runs one round: sends the request to each address once, and to the leader next if an answer
    /// names it. A silent address delays the next one only for [`STAGGER`].
    async fn ask_each(
        &self,
        targets: &mut JoinTargets,
        join: &PeerJoinRequest,
        joining_node: &JoiningNode,
        rounds: &mut PollRounds,
    ) -> RoundEnd {
        let mut failure = JoinFailure::default();
        let mut tried: Vec<String> = Vec::new();
        let mut leader: Option<String> = None;
        let mut asking = FuturesUnordered::new();

        loop {
            let untried_leader = leader.take().filter(|leader| !tried.contains(leader));
            if let Some(address) = untried_leader.or_else(|| targets.next(&tried))
                && tried.len() < REQUESTS_PER_ROUND_MAX
            {
                tried.push(address.clone());

                // An id is not accepted if this node has told the creator meanwhile that it has no
                // cluster: the creator may be making a new one. So the decision is read first.
                let before = joining_node.decision();
                asking.push(async move {
                    let reply = self.ask(&address, join, joining_node).await;
                    (address, before, reply)
                });
            }

            let Ok(finished) = tokio::time::timeout(STAGGER, asking.next()).await else { continue };
            let Some((address, before, reply)) = finished else { break };
            if let Ok(reply) = &reply {
                rounds.record(&address, reply);
            }
            failure.record(&address, &reply);

            match reply {
                Ok(PeerReply::Joined { cluster_id, id }) => {
                    let identity = self.identity(cluster_id, id, join.nonce);
                    if let Err(text) = self.check_assigned(joining_node, &identity) {
                        failure.keep(Relevance::Rejection, format!("{address}: {text}"));
                    } else if joining_node.try_decide(before) {
                        tracing::info!("joining cluster {cluster_id} with id {id}");
                        targets.learn(vec![address]);
                        return RoundEnd::Accepted(identity);
                    }
                }
                Ok(PeerReply::Duplicate(original)) if let Some(former) = self.quarantine => {
                    let copy =
                        fencing::copy_quarantine(former.cluster_id, former.node_id, &original);
                    return RoundEnd::Fenced(copy);
                }
                Ok(PeerReply::MinimumVersion(minimum))
                    if let Err(error) = self.config.check_service_version(minimum) =>
                {
                    return RoundEnd::TooOld(error);
                }
                Ok(PeerReply::Elsewhere { leader: named, members }) => {
                    targets.learn(members);
                    leader = named;
                }
                _ => {}
            }
        }
        RoundEnd::Failed(failure.text.unwrap_or("no member address is known".into()))
    }
}

/// Tells the sender of `request` why there is no cluster yet, and returns that for this node's
/// status.
fn defer_creation(request: Option<CreationRequest>, reason: &str) -> String {
    if let Some(request) = request {
        request.answer(PeerReply::Unavailable(reason.into()));
    }
    format!("joining: {reason}")
}

/// The most informative reason why nobody has accepted a node in a round.
#[derive(Default)]
struct JoinFailure {
    relevance: Relevance,
    text: Option<String>,
}

/// How much an answer says, from the least to the most.
#[derive(Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Relevance {
    #[default]
    /// The peer has no cluster, or names another peer to ask.
    Uninvolved,
    Unreachable,
    Ordinary,
    Rejection,
}

impl JoinFailure {
    fn record(&mut self, address: &str, reply: &Result<PeerReply, TransportError>) {
        let relevance = match reply {
            Ok(PeerReply::NoCluster { .. } | PeerReply::Elsewhere { leader: Some(_), .. }) => {
                Relevance::Uninvolved
            }
            Ok(PeerReply::Refused { .. } | PeerReply::Removed) => Relevance::Rejection,
            Err(TransportError::Unreachable { .. }) => Relevance::Unreachable,
            _ => Relevance::Ordinary,
        };

        let text = match reply {
            Ok(PeerReply::Joined { .. }) => format!("retrying the join request to {address}"),
            Ok(PeerReply::NoCluster { .. }) => format!("{address} has no cluster yet"),
            Ok(PeerReply::Elsewhere { leader: Some(leader), .. }) => {
                format!("{address} redirects to the leader at {leader}")
            }
            Ok(PeerReply::Elsewhere { .. }) => {
                format!("{address} does not know of a leader: the cluster may have no quorum")
            }
            Ok(PeerReply::Refused { reason } | PeerReply::Unavailable(reason)) => {
                format!("{address}: {reason}")
            }
            Ok(PeerReply::Removed) => format!(
                "{address}: this node's certificate was used or revoked: move its directory \
                 aside, remove its old member, and invite the node again"
            ),
            Ok(other) => format!("{address}: unexpected reply: {other:?}"),
            Err(error) => error.to_string(),
        };
        self.keep(relevance, text);
    }

    /// Keeps `text`, unless an earlier answer has said more.
    fn keep(&mut self, relevance: Relevance, text: String) {
        if relevance >= self.relevance {
            *self = Self { relevance, text: Some(text) };
        }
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
    fn new<'a>(addresses: impl Iterator<Item = &'a String>, own_address: &str) -> Self {
        let own_address = own_address.to_owned();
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
