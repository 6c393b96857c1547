//! Finds out that the leader is gone, long before an election timeout would.
//!
//! * **A crashed leader**: the kernel closes the connections of a process that has died, and
//!   refuses new ones.
//! * **A silent leader**: a machine that freezes or is unplugged closes nothing. Heartbeats are too
//!   rare to show that quickly, because an idle replica must be cheap. So a follower probes its
//!   leader only while a call waits for it. If the answer is late, it asks the other voters to
//!   probe too.
//!
//! A follower that has found its leader gone starts a pre-vote at once (`election.rs`). A majority
//! must have seen the same, so one broken link deposes nobody.

use super::engine::types::StoredMembership;
use super::peers::Peers;
use super::peers::message::PeerRequest;
use super::reader::{LEADER_INTERVAL, LeaderLocation, RaftReader};
use crate::runtime;
use crate::runtime::silence::SilenceDetector;
use crate::transport::Lane;
use crate::types::NodeId;
use std::sync::Arc;
use std::time::Duration;

/// The number of dials in a row that must fail before the leader counts as gone. Whatever has reset
/// the old connection may also hit a new one.
const DIALS: usize = 3;
/// The pause after such a dial.
const DIAL_PAUSE: Duration = Duration::from_millis(5);

/// Checks whether `peer`, which has closed a connection, was the leader and has crashed.
pub(crate) async fn detect_crash(raft: &RaftReader, peer: NodeId) {
    let peers = &raft.peers;
    let leader = raft.leader_location();
    let address = match &leader {
        Some(LeaderLocation::At(id, address)) if *id == peer => address,
        _ => return,
    };

    for _ in 0..DIALS {
        // A dial that gets no answer proves no crash.
        let dial = peers.dial(peer, address, Lane::Control);
        let dialed = tokio::time::timeout(peers.timing().leader_stickiness(), dial).await;
        if !matches!(dialed, Ok(Err(_))) {
            return;
        }
        tokio::time::sleep(DIAL_PAUSE).await;
    }

    if raft.leader_location() == leader {
        peers.contact().record_loss();
    }
}

/// Probes the leader whenever it is [suspected](super::peers::contact::LeaderContact::suspect).
/// Never returns.
pub(super) async fn detect_silence(raft: &RaftReader, membership: &StoredMembership) {
    let peers = &raft.peers;
    let contact = peers.contact();

    loop {
        contact.suspected().await;
        let Some(LeaderLocation::At(leader, address)) = raft.leader_location() else { continue };
        let Some(silence) = peers.silence(leader) else { continue };

        // A leader that is merely busy keeps sending entries.
        if contact.is_within(LEADER_INTERVAL) || contact.is_lost() {
            continue;
        }

        let last_contact = contact.last();
        let answer = runtime::spawn(probe(peers.clone(), leader, address, silence.clone()));
        let alert = || alert_voters(peers, membership, leader);
        let is_silent = silence.is_silent(answer, alert).await;

        // A probe may wait behind a large batch, while heartbeats still arrive.
        if is_silent && contact.last() == last_contact {
            contact.record_loss();
        }
    }
}

/// Sends the leader its cheapest request, and records how long the reply takes, even if it is late.
async fn probe(peers: Arc<Peers>, leader: NodeId, address: String, silence: Arc<SilenceDetector>) {
    let timing = peers.timing();
    let sent = runtime::now();
    let reply = peers.ask(leader, &address, &PeerRequest::Term, timing.election_timeout().start);

    if reply.await.is_ok() {
        silence.record(sent.elapsed());
    }
}

/// Asks the voters other than `leader` to probe it.
fn alert_voters(peers: &Arc<Peers>, membership: &StoredMembership, leader: NodeId) {
    for voter in membership.membership().voter_ids().map(NodeId) {
        let is_follower = voter != leader && voter != peers.myself().id;
        let Some(address) = peers.address(voter).filter(|_| is_follower) else { continue };

        // A voter that misses this, or is too old to know it, waits for its election timeout.
        let peers = peers.clone();
        runtime::spawn(async move {
            let deadline = peers.timing().leader_stickiness();
            let _ = peers.ask(voter, &address, &PeerRequest::ProbeLeader, deadline).await;
        });
    }
}
