//! Polls the listed nodes before one of them creates their cluster ([`Origin::Members`]).
//!
//! A node with an empty directory sends a join request to every other listed node, and joins the
//! cluster of any that has one. If none has, and an operator [asks for it](super::create),
//! [`fencing`](crate::fencing) lets the node whose address sorts first create the cluster, after
//! all have answered twice that they have none.
//!
//! * No cluster is created while a listed node belongs to one. Each answer carries the nonce of the
//!   node's directory, which lasts until the node joins or loses its disk. So two equal answers mean
//!   that the node had no cluster from the first to the second, and between the two rounds this was
//!   true of all nodes at once.
//! * A node that has told the creator that it has no cluster does not accept an id that it
//!   requested before. The member that granted the id may have lost its disk since, and answered
//!   `NoCluster` too. The node would then join the old cluster while the creator makes a new one.
//! * There is no time limit on the wait for nodes that do not answer.
//! * Different lists create nothing. An answer names the creator according to the sender's own
//!   list, and only that node may count the answer.
//!
//! Unlisted members cannot be asked, so they introduce themselves (`replica/membership/fence.rs`).
//! A node that has heard from one never answers `NoCluster`, and neither does a node that knows its
//! cluster. It joins that member's cluster only if it knows its id: the address may have been
//! another's before.

use crate::config::{Config, Origin};
use crate::error::RefusalCode;
use crate::fencing::{NoCluster, Poll};
use crate::raft::peers::message::{Control, CreateCluster, PeerReply, PeerRequest};
use crate::runtime::{self, codec, lock};
use crate::storage::identity::quarantine::{Cause, Quarantine};
use crate::transport::rpc::{self, Handler, Hello, Refusal};
use crate::transport::unauthenticated::Unauthenticated;
use crate::transport::{Lane, Transport};
use crate::types::ClusterId;
use async_trait::async_trait;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

/// The timeout of a handshake.
const HELLO_DEADLINE: Duration = Duration::from_secs(1);
/// The most concurrent channels.
const CHANNELS_MAX: usize = 32;
/// The most concurrent requests of one dialer.
const REQUESTS_IN_FLIGHT_MAX: usize = 4;
/// How long a member that has introduced itself is taken to be running.
const INTRODUCTION_VALID: Duration = Duration::from_secs(5);

/// A node without a replica, which answers the join requests of others.
pub(crate) struct JoiningNode {
    name: String,
    nonce: u128,
    address: String,
    /// The listed addresses. The node at the first one creates the cluster.
    listed: BTreeSet<String>,
    /// The only cluster that it may join: the one that it expects, or has left for a repair.
    cluster_id: Option<ClusterId>,
    /// What is wrong with its files, if that is why it has left its cluster.
    quarantine: Option<Quarantine>,
    decision: Mutex<Decision>,
    /// The address of the last member that has introduced itself, and when it did.
    introduced: Mutex<Option<(String, Instant)>>,
    /// The request that the next round of join requests decides on.
    creation: Mutex<Option<CreationRequest>>,
    /// Starts the next round early.
    news: Notify,
}

/// An operator's request for a new cluster. It holds for one round, so that no cluster appears
/// after the operator was told that none did.
pub(crate) struct CreationRequest {
    pub(crate) cluster_id: ClusterId,
    reply: oneshot::Sender<PeerReply>,
}

impl CreationRequest {
    pub(crate) fn answer(self, reply: PeerReply) {
        // The sender learns of a new cluster from the next handshake, too.
        let _ = self.reply.send(reply);
    }
}

/// Whether a node has chosen between joining a cluster and letting one be created.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Decision {
    /// It has told the creator so many times that it has no cluster.
    Open { replies: u64 },
    /// It joins or creates a cluster, and no longer answers that it has none.
    Made,
}

impl JoiningNode {
    pub(crate) fn new(
        config: &Config,
        address: &str,
        nonce: u128,
        quarantine: Option<&Quarantine>,
    ) -> Self {
        let former_cluster = quarantine.map(|quarantine| quarantine.cluster_id);
        let cluster_id = former_cluster.or(config.expected_cluster_id);
        let decision =
            if cluster_id.is_some() { Decision::Made } else { Decision::Open { replies: 0 } };

        let damaged = quarantine.filter(|quarantine| quarantine.cause != Cause::Forgotten);
        Self {
            name: config.name.clone(),
            nonce,
            address: address.to_owned(),
            listed: listed(config),
            cluster_id,
            quarantine: damaged.cloned(),
            decision: Mutex::new(decision),
            introduced: Mutex::default(),
            creation: Mutex::default(),
            news: Notify::new(),
        }
    }

    /// Returns the only cluster that this node may join, if it knows that.
    pub(crate) fn cluster_id(&self) -> Option<ClusterId> {
        self.cluster_id
    }

    pub(crate) fn take_creation_request(&self) -> Option<CreationRequest> {
        lock(&self.creation).take().filter(|request| !request.reply.is_closed())
    }

    /// Waits for a request to create a cluster, or for the introduction of a member. Cancel safe.
    pub(crate) async fn wait_for_news(&self) {
        self.news.notified().await;
    }

    /// Returns the address of a member that has introduced itself lately.
    pub(crate) fn introduced_member(&self) -> Option<String> {
        let (address, at) = lock(&self.introduced).clone()?;
        (at.elapsed() < INTRODUCTION_VALID).then_some(address)
    }

    pub(crate) fn hello(&self) -> Hello {
        Hello::new(None, None, self.name.clone(), Lane::Control)
    }

    /// Returns why it accepts no connections of members.
    fn refusal(&self) -> Refusal {
        match &self.quarantine {
            Some(Quarantine { cause: Cause::Diverged, reason, .. }) => {
                Refusal::new(RefusalCode::Diverged, reason)
            }
            Some(Quarantine { reason, .. }) => Refusal::new(RefusalCode::Quarantined, reason),
            None => Refusal::new(RefusalCode::NotMember, "this replica is still joining a cluster"),
        }
    }

    /// Returns the current state of the decision, to be read before a request that may lead to it.
    pub(crate) fn decision(&self) -> Decision {
        *lock(&self.decision)
    }

    /// Decides to use the result of a request that was sent when the decision was `before`. Returns
    /// `false` if this node has told the creator since that it has no cluster.
    pub(crate) fn try_decide(&self, before: Decision) -> bool {
        let mut decision = lock(&self.decision);
        let is_unchanged = *decision == before;
        if is_unchanged {
            *decision = Decision::Made;
        }
        is_unchanged
    }

    /// Describes what this node is doing, once it no longer answers that it has no cluster.
    fn activity(&self) -> &'static str {
        if self.quarantine.is_some() {
            "this node needs a repair as well, and no node can rejoin while the cluster has no quorum"
        } else if self.cluster_id.is_some() {
            "this node is waiting to join as well"
        } else {
            "this node is joining or creating a cluster"
        }
    }

    /// Answers the join request of the node at the address `dialer`.
    fn reply_to(&self, dialer: &str) -> PeerReply {
        if let Some(member) = self.introduced_member() {
            return PeerReply::Unavailable(format!("a cluster exists, with a member at {member}"));
        }

        let mut decision = lock(&self.decision);
        let Decision::Open { replies } = &mut *decision else {
            return PeerReply::Unavailable(self.activity().into());
        };

        // Only a reply that the creator may get can lead to a new cluster. Without a list of its
        // own, this node cannot tell who the creator is.
        let creator = self.listed.first();
        if creator.is_none_or(|creator| creator == dialer) {
            *replies += 1;
        }
        PeerReply::NoCluster { nonce: self.nonce, creator: creator.cloned() }
    }

    /// Answers an operator's request for a new cluster, after the next round.
    async fn reply_to_creation(&self, request: CreateCluster) -> PeerReply {
        let CreateCluster { cluster_id, members } = request;
        let refused = |reason| PeerReply::Refused { reason };
        let listed: Vec<_> = self.listed.iter().cloned().collect();

        if let Some(known) = self.cluster_id {
            return refused(format!("this node expects cluster {known}, and joins no other"));
        }
        let Some(creator) = listed.first() else {
            return refused("this node has no list of members, and so only joins".into());
        };
        if members.len() > 1 && members != self.listed {
            return refused(format!("this node has another list of members: {}", listed.join(",")));
        }
        if members != self.listed && *creator != self.address {
            return PeerReply::Elsewhere { leader: None, members: listed };
        }

        let (reply, answer) = oneshot::channel();
        *lock(&self.creation) = Some(CreationRequest { cluster_id, reply });
        self.news.notify_one();

        let replaced = |_| PeerReply::Unavailable("another request is being served".into());
        answer.await.unwrap_or_else(replaced)
    }
}

/// Returns the listed addresses; none if there is no list.
fn listed(config: &Config) -> BTreeSet<String> {
    match &config.origin {
        Origin::Members(members) => members.iter().cloned().collect(),
        _ => BTreeSet::new(),
    }
}

#[async_trait]
impl Handler for JoiningNode {
    async fn handle(&self, _peer: &Hello, body: Bytes) -> Bytes {
        let request = match Control::decode(body) {
            Ok(Control::Request(request)) => Some(*request),
            _ => None,
        };

        codec::encode(&match request {
            Some(PeerRequest::Join(join) | PeerRequest::Replace(join)) => {
                self.reply_to(&join.member.peer_address)
            }
            Some(PeerRequest::Introduce(address)) => {
                *lock(&self.introduced) = Some((address, runtime::now()));
                self.news.notify_one();
                PeerReply::Done
            }
            Some(PeerRequest::CreateCluster(request)) => self.reply_to_creation(request).await,
            _ => PeerReply::Unsupported("this replica has no cluster yet".into()),
        })
    }
}

/// Answers join requests while this replica asks to join itself. Connections of members are
/// rejected.
pub(crate) async fn serve(
    joining_node: &Arc<JoiningNode>,
    transport: &Arc<dyn Transport>,
) -> Infallible {
    let mut unauthenticated = Unauthenticated::new(CHANNELS_MAX);
    while let Ok(channel) = transport.accept().await {
        let joining_node = joining_node.clone();
        unauthenticated.admit((), async move {
            let handshake = rpc::accept(channel, HELLO_DEADLINE, |hello| {
                if hello.cluster_id.is_some() || hello.lane != Lane::Control {
                    return Err(joining_node.refusal());
                }
                Ok(joining_node.hello())
            });

            if let Ok((peer, channel)) = handshake.await {
                let _ = rpc::serve(peer, channel, joining_node, REQUESTS_IN_FLIGHT_MAX).await;
            }
        });
    }

    // The transport accepts no more channels. That must not end the join, which runs beside this.
    std::future::pending().await
}

/// Collects the answers of the listed nodes, round by round.
pub(crate) struct PollRounds {
    listed: BTreeSet<String>,
    /// The `NoCluster` replies of the current round, by address.
    replies: BTreeMap<String, NoCluster>,
    /// Whether the current round has found a node that belongs to a cluster, or is about to.
    has_found_cluster: bool,
    /// Since when the replies have been the same.
    unchanged_since: Instant,
    /// The result of the last complete round.
    last: Poll,
}

impl PollRounds {
    pub(crate) fn new(config: &Config, own_address: &str, own_nonce: u128) -> Self {
        Self {
            listed: listed(config),
            replies: BTreeMap::new(),
            has_found_cluster: false,
            unchanged_since: runtime::now(),
            last: Poll { own_address: own_address.to_owned(), own_nonce, ..Poll::default() },
        }
    }

    /// Records the reply of the node at `address` to a join request.
    pub(crate) fn record(&mut self, address: &String, reply: &PeerReply) {
        match reply {
            PeerReply::NoCluster { nonce, creator } if self.listed.contains(address) => {
                let no_cluster = NoCluster { nonce: *nonce, creator: creator.clone() };
                self.replies.insert(address.clone(), no_cluster);
            }
            PeerReply::NoCluster { .. } => {}
            _ => self.has_found_cluster = true,
        }
    }

    /// Ends a round, and returns its result. `failure` says why no node has accepted this one.
    pub(crate) fn end_round(&mut self, failure: String) -> Poll {
        // Equal rounds confirm that no listed node had a cluster in between.
        if self.replies != self.last.replies {
            self.unchanged_since = runtime::now();
        }

        self.last.replies = std::mem::take(&mut self.replies);
        self.last.unchanged_for = self.unchanged_since.elapsed();
        self.last.has_found_cluster = std::mem::take(&mut self.has_found_cluster);
        self.last.failure = failure;
        self.last.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(members: &[&str]) -> Config {
        let members = members.iter().copied().map(str::to_owned).collect();
        Config { origin: Origin::Members(members), ..Config::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn only_equal_rounds_confirm_that_there_is_no_cluster() {
        let mut rounds = PollRounds::new(&config(&["a", "b"]), "a", 1);
        let mut unchanged_seconds = async |reply: PeerReply| {
            tokio::time::sleep(Duration::from_secs(1)).await;
            rounds.record(&"b".into(), &reply);
            rounds.end_round(String::new()).unchanged_for.as_secs()
        };
        let none = |nonce| PeerReply::NoCluster { nonce, creator: None };

        assert_eq!(unchanged_seconds(none(2)).await, 0);
        assert_eq!(unchanged_seconds(none(2)).await, 1);

        // The disk of `b` was replaced: it may have been a member in between.
        assert_eq!(unchanged_seconds(none(3)).await, 0);

        let member = PeerReply::Elsewhere { leader: None, members: Vec::new() };
        assert_eq!(unchanged_seconds(member).await, 0);
        assert_eq!(unchanged_seconds(none(3)).await, 0);
    }

    #[test]
    fn rejects_an_id_requested_before_a_no_cluster_reply() {
        let joining_node = JoiningNode::new(&config(&["a", "b"]), "b", 7, None);
        let asked = joining_node.decision();
        assert!(matches!(joining_node.reply_to("a"), PeerReply::NoCluster { nonce: 7, .. }));
        assert!(!joining_node.try_decide(asked));

        let asked = joining_node.decision();
        assert!(
            matches!(joining_node.reply_to("c"), PeerReply::NoCluster { .. }),
            "it creates nothing"
        );
        assert!(joining_node.try_decide(asked));
        assert!(matches!(joining_node.reply_to("a"), PeerReply::Unavailable(_)));
    }

    #[test]
    fn a_node_that_knows_its_cluster_helps_to_create_no_other() {
        let config = Config { expected_cluster_id: Some(ClusterId(1)), ..config(&["a", "b"]) };
        let joining_node = JoiningNode::new(&config, "b", 7, None);

        let PeerReply::Unavailable(reason) = joining_node.reply_to("a") else { panic!() };
        assert!(!reason.contains("creating"), "{reason}");
        assert!(joining_node.try_decide(joining_node.decision()));
    }
}
