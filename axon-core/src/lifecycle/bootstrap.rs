//! Decides which of the listed replicas creates the cluster if none of them has one
//! ([`Origin::Members`]).
//!
//! A replica with an empty directory sends a join request to every other listed replica, and joins
//! the cluster of any that has one. If none has, the replica whose address sorts first creates the
//! cluster, after all others have answered twice that they have none.
//!
//! * No cluster is created while a listed replica belongs to one. Each answer carries the nonce of
//!   the replica's directory, which lasts until the replica joins or loses its disk. So two equal
//!   answers mean that the replica had no cluster from the first to the second, and between the two
//!   rounds this was true of all replicas at once.
//! * A replica that has told the creator that it has no cluster does not accept an id that it
//!   requested before. The member that granted the id may have lost its disk since, and answered
//!   `NoCluster` too. The replica would then join the old cluster while the creator makes a new
//!   one.
//! * There is no time limit on the wait for replicas that do not answer.
//! * Different lists create nothing. An answer names the creator according to the sender's own
//!   list, and only that replica may count the answer.
//!
//! Unlisted members cannot be asked, so they introduce themselves (`tasks/introduce.rs`).
//! The creator waits for that a moment, and a replica that has heard from one never answers
//! `NoCluster`.

use crate::config::{Config, Origin};
use crate::error::RefusalCode;
use crate::raft::peers::message::{Control, PeerReply, PeerRequest};
use crate::runtime::{self, codec, lock};
use crate::tasks::introduce::INTRODUCED_WITHIN;
use crate::transport::rpc::{self, Handler, Hello, Refusal};
use crate::transport::unauthenticated::Unauthenticated;
use crate::transport::{Lane, Transport};
use async_trait::async_trait;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;

/// The timeout of a handshake.
const HELLO_DEADLINE: Duration = Duration::from_secs(1);
/// The most concurrent channels.
const CHANNELS_MAX: usize = 32;
/// The most concurrent requests of one dialer.
const REQUESTS_IN_FLIGHT_MAX: usize = 4;
/// How long a member that has introduced itself is taken to be running.
const INTRODUCTION_VALID: Duration = Duration::from_secs(5);
/// The count of `NoCluster` replies once the replica has decided to join or create a cluster. From
/// then on it no longer answers that it has none.
const DECIDED: u64 = u64::MAX;

/// A replica without a cluster, which answers the join requests of others.
pub(crate) struct JoiningNode {
    name: String,
    nonce: u128,
    /// The replica that creates the cluster, by this replica's list.
    creator: Option<String>,
    /// How often it has told the creator that it has no cluster, or [`DECIDED`].
    replies_sent: AtomicU64,
    /// Why its files are quarantined, if it rejoins its cluster under a new id.
    quarantine: Option<String>,
    /// The address of the last member that has introduced itself, and when it did.
    introduced: Mutex<Option<(String, Instant)>>,
}

impl JoiningNode {
    pub(crate) fn new(config: &Config, nonce: u128, quarantine: Option<String>) -> Self {
        let creator = match &config.origin {
            Origin::Members(members) => members.iter().min().cloned(),
            _ => None,
        };

        // A replica that rejoins has a cluster. A `NoCluster` reply could let the creator make a
        // second one.
        let replies_sent = AtomicU64::new(if quarantine.is_some() { DECIDED } else { 0 });
        Self {
            name: config.name.clone(),
            nonce,
            creator,
            replies_sent,
            quarantine,
            introduced: Mutex::default(),
        }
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
            Some(reason) => Refusal::new(RefusalCode::Quarantined, reason),
            None => Refusal::new(RefusalCode::NotMember, "this replica is still joining a cluster"),
        }
    }

    /// Returns the number of `NoCluster` replies, to be read before a join request.
    pub(crate) fn no_cluster_replies(&self) -> u64 {
        self.replies_sent.load(Ordering::SeqCst)
    }

    /// Decides to accept the id that was requested when `replies` was read, so that this replica no
    /// longer answers that it has no cluster. Returns `false` if there was another such reply
    /// since.
    pub(crate) fn try_decide_to_join(&self, replies: u64) -> bool {
        let decided = self.replies_sent.compare_exchange(
            replies,
            DECIDED,
            Ordering::SeqCst,
            Ordering::SeqCst,
        );
        decided.is_ok()
    }

    /// Decides to create a cluster, so that this replica no longer answers that it has none.
    /// Returns `false` if it had decided already.
    pub(crate) fn try_decide_to_create(&self) -> bool {
        self.replies_sent.swap(DECIDED, Ordering::SeqCst) != DECIDED
    }

    /// Answers the join request of the replica at the address `dialer`.
    fn reply_to(&self, dialer: &str) -> PeerReply {
        if let Some(member) = self.introduced_member() {
            return PeerReply::Elsewhere { leader: None, members: vec![member] };
        }

        // Without a list of its own, this replica cannot tell who the creator is.
        let may_be_creator = self.creator.as_deref().is_none_or(|creator| creator == dialer);

        // Only a reply that the creator may get is counted, because only that one can lead to a
        // new cluster. The check for a decision and the count are one atomic step.
        let count_reply = |replies| match replies {
            DECIDED => None,
            _ => Some(replies + u64::from(may_be_creator)),
        };

        match self.replies_sent.fetch_update(Ordering::SeqCst, Ordering::SeqCst, count_reply) {
            Ok(_) => PeerReply::NoCluster { nonce: self.nonce, creator: self.creator.clone() },
            Err(_) => PeerReply::Unavailable("about to join or create a cluster".into()),
        }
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
            // A replica that rejoins knows its cluster, and must not be led to another one.
            Some(PeerRequest::Introduce(address)) if self.quarantine.is_none() => {
                *lock(&self.introduced) = Some((address, runtime::now()));
                PeerReply::Done
            }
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

/// The result of a round of join requests without success.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum RoundResult {
    /// This replica creates the cluster.
    Create,
    /// Another replica is about to create a cluster: ask again soon.
    RetrySoon(String),
    /// Ask again later, for this reason.
    Wait(String),
}

/// A replica's answer that it has no cluster.
#[derive(PartialEq, Eq)]
struct NoClusterReply {
    nonce: u128,
    /// The replica that creates the cluster, according to the sender's list.
    creator: Option<String>,
}

/// The answers of the other listed replicas, round by round.
pub(crate) struct BootstrapPoll {
    own_address: String,
    /// The listed replicas; empty if there is no list.
    listed: BTreeSet<String>,
    /// The `NoCluster` replies of the current round, by address.
    replies: BTreeMap<String, NoClusterReply>,
    /// The `NoCluster` replies of the last complete round.
    last_round: BTreeMap<String, NoClusterReply>,
    /// Whether the current round has found a replica that belongs to a cluster, or is about to.
    found_cluster: bool,
    /// Since when the answers have been the same.
    unchanged_since: Instant,
}

impl BootstrapPoll {
    pub(crate) fn new(config: &Config, own_address: &str) -> Self {
        let listed = match &config.origin {
            Origin::Members(members) => members.iter().cloned().collect(),
            _ => BTreeSet::new(),
        };
        Self {
            own_address: own_address.to_owned(),
            listed,
            replies: BTreeMap::new(),
            last_round: BTreeMap::new(),
            found_cluster: false,
            unchanged_since: runtime::now(),
        }
    }

    /// Records the reply of the replica at `address` to a join request.
    pub(crate) fn record(&mut self, address: &str, reply: &PeerReply) {
        match reply {
            PeerReply::NoCluster { nonce, creator } if self.listed.contains(address) => {
                let no_cluster = NoClusterReply { nonce: *nonce, creator: creator.clone() };
                self.replies.insert(address.to_owned(), no_cluster);
            }
            PeerReply::NoCluster { .. } => {}
            _ => self.found_cluster = true,
        }
    }

    /// Ends a round. `reason` says why no replica accepted this one.
    pub(crate) fn end_round(&mut self, reason: String) -> RoundResult {
        // Equal rounds confirm that no listed replica had a cluster in between.
        if self.replies != self.last_round {
            self.unchanged_since = runtime::now();
        }
        let is_confirmed = self.unchanged_since.elapsed() >= INTRODUCED_WITHIN;
        let found_cluster = std::mem::take(&mut self.found_cluster);
        self.last_round = std::mem::take(&mut self.replies);
        let replies = &self.last_round;

        let creator = match self.listed.first() {
            Some(creator) if !found_cluster => creator,
            _ => return RoundResult::Wait(reason),
        };

        let others = self.listed.iter().filter(|address| **address != self.own_address);
        let missing: Vec<&str> =
            others.filter(|address| !replies.contains_key(*address)).map(String::as_str).collect();
        if !missing.is_empty() {
            return RoundResult::Wait(format!(
                "no cluster was found, and bootstrap needs an answer from all listed members; \
                 waiting for {} ({reason})",
                missing.join(", ")
            ));
        }

        let mut named_creators = replies.values().filter_map(|reply| reply.creator.as_ref());
        if named_creators.any(|named| named != creator) {
            return RoundResult::Wait(
                "the member lists differ: use the same list for all replicas".into(),
            );
        }

        let nonces: BTreeSet<u128> = replies.values().map(|reply| reply.nonce).collect();
        if nonces.len() < replies.len() {
            return RoundResult::Wait(
                "two of the listed addresses belong to the same replica".into(),
            );
        }

        // The list may name this replica by another address than the one that it advertises.
        if !self.listed.contains(&self.own_address) {
            return RoundResult::Wait(format!(
                "no listed member has a cluster yet, and this replica's address, {}, is not listed",
                self.own_address
            ));
        }

        if *creator == self.own_address && is_confirmed {
            return RoundResult::Create;
        }
        RoundResult::RetrySoon(format!(
            "no listed member has a cluster yet; waiting for {creator} to create it"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(members: &[&str]) -> Config {
        let members = members.iter().copied().map(str::to_owned).collect();
        Config { origin: Origin::Members(members), ..Config::default() }
    }

    fn none(nonce: u128) -> PeerReply {
        PeerReply::NoCluster { nonce, creator: Some("a".into()) }
    }

    /// Runs a round with these answers.
    fn round(poll: &mut BootstrapPoll, answers: &[(&str, PeerReply)]) -> RoundResult {
        for (address, reply) in answers {
            poll.record(address, reply);
        }
        poll.unchanged_since -= INTRODUCED_WITHIN;
        poll.end_round("why".into())
    }

    #[test]
    fn creates_a_cluster_after_all_others_answered_twice_that_they_have_none() {
        let mut poll = BootstrapPoll::new(&config(&["c", "a", "b"]), "a");
        let waits =
            |round| matches!(round, RoundResult::Wait(reason) if reason.contains("waiting for c"));
        assert!(waits(round(&mut poll, &[("b", none(1))])));
        assert!(matches!(
            round(&mut poll, &[("b", none(1)), ("c", none(2))]),
            RoundResult::RetrySoon(_)
        ));

        // The disk of `b` was replaced: it may have been a member in between.
        assert!(matches!(
            round(&mut poll, &[("b", none(3)), ("c", none(2))]),
            RoundResult::RetrySoon(_)
        ));

        let member = PeerReply::Elsewhere { leader: None, members: Vec::new() };
        let found = round(&mut poll, &[("b", none(3)), ("c", member)]);
        assert_eq!(found, RoundResult::Wait("why".into()));
        assert!(matches!(
            round(&mut poll, &[("b", none(3)), ("c", none(4))]),
            RoundResult::RetrySoon(_)
        ));
        assert_eq!(round(&mut poll, &[("b", none(3)), ("c", none(4))]), RoundResult::Create);
    }

    #[test]
    fn only_the_first_of_a_common_list_creates_the_cluster() {
        let answers = || [("a", none(1)), ("c", none(2))];
        let mut second = BootstrapPoll::new(&config(&["a", "b", "c"]), "b");
        let mut other_list = BootstrapPoll::new(&config(&["b", "c"]), "b");
        let mut joins = BootstrapPoll::new(&Config::default(), "b");
        for _ in 0..3 {
            assert!(matches!(round(&mut second, &answers()), RoundResult::RetrySoon(_)));
            let differs = round(&mut other_list, &answers());
            assert!(matches!(differs, RoundResult::Wait(reason) if reason.contains("lists")));
            assert_eq!(round(&mut joins, &answers()), RoundResult::Wait("why".into()));
        }

        let mut one_twice = BootstrapPoll::new(&config(&["a", "b", "c"]), "a");
        for _ in 0..3 {
            let same = round(&mut one_twice, &[("b", none(1)), ("c", none(1))]);
            assert!(matches!(same, RoundResult::Wait(reason) if reason.contains("same replica")));
        }
    }

    #[test]
    fn rejects_an_id_requested_before_a_no_cluster_reply() {
        let joining_node = JoiningNode::new(&config(&["a", "b"]), 7, None);
        let asked = joining_node.no_cluster_replies();
        assert!(matches!(joining_node.reply_to("a"), PeerReply::NoCluster { nonce: 7, .. }));
        assert!(!joining_node.try_decide_to_join(asked));

        let asked = joining_node.no_cluster_replies();
        assert!(
            matches!(joining_node.reply_to("c"), PeerReply::NoCluster { .. }),
            "it creates nothing"
        );
        assert!(joining_node.try_decide_to_join(asked));
        assert!(matches!(joining_node.reply_to("a"), PeerReply::Unavailable(_)));

        let rejoining = JoiningNode::new(&config(&["a", "b"]), 7, Some("damaged".into()));
        assert!(matches!(rejoining.reply_to("a"), PeerReply::Unavailable(_)));
        assert!(rejoining.try_decide_to_join(rejoining.no_cluster_replies()));
        assert!(!rejoining.try_decide_to_create(), "it creates no other cluster");
    }
}
