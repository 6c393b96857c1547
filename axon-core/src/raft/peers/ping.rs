//! Pings the members, and derives from their replies whether there is a quorum.
//!
//! At each tick, a voter pings all members. A learner pings the voters, and one of the other
//! learners round-robin, so that its traffic does not grow with the cluster.
//!
//! A lost quorum is reported only after [`UNREACHABLE_AFTER`], so that a restart or an election
//! does not count as one.

use super::message::{PeerReply, PeerRequest};
use super::pong::Pong;
use super::{PeerReport, Peers, Proof};
use crate::deadlines::{ALIVE_WITHIN, TICK, UNREACHABLE_AFTER};
use crate::error::{RefusalCode, TransportError};
use crate::raft::engine::members::MemberEntry;
use crate::raft::ticker::Ticks;
use crate::runtime::{self, lock};
use crate::transport::Lane;
use crate::types::NodeId;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Replaces [`UNREACHABLE_AFTER`] until a round trip is measured. The first ping waits for a dial,
/// and may take five round trips of 400 ms.
const FIRST_QUORUM_GRACE: Duration = Duration::from_secs(2);
/// How often a voter checks that it can still open connections to the other voters.
const TEST_DIAL_INTERVAL: Duration = Duration::from_secs(10);

impl Peers {
    /// Pings the members at each tick, and keeps the round trip and the quorum up to date.
    /// `membership` returns the current members and the sets of voters.
    pub(crate) async fn monitor(
        self: Arc<Self>,
        mut ticks: Ticks,
        mut membership: impl FnMut() -> (Vec<MemberEntry>, Vec<BTreeSet<u64>>),
    ) {
        let mut no_quorum_since: Option<Instant> = None;
        let mut dialed_at = runtime::now();

        for round in 0.. {
            let (members, configs) = membership();
            self.set_members(&members);
            self.start_pings(&members, round);
            if dialed_at.elapsed() >= TEST_DIAL_INTERVAL {
                dialed_at = runtime::now();
                self.start_test_dials(&members);
            }
            ticks.after(TICK).await;

            self.update_round_trip(&members, &configs);

            let mut quorum = self.weakest_quorum(&configs);
            if quorum.alive >= quorum.needed {
                no_quorum_since = None;
            } else {
                let since = no_quorum_since.get_or_insert_with(runtime::now);
                quorum.lost = since.elapsed() >= self.quorum_grace(&members);
            }

            // Store the quorum, and wake its watchers only if it has changed.
            self.quorum.send_if_modified(|known| std::mem::replace(known, quorum) != quorum);
        }
    }

    /// Takes over the addresses of `members`, and forgets the peers that are not among them.
    fn set_members(&self, members: &[MemberEntry]) {
        let ids = members.iter().map(|entry| entry.id);
        self.newest_at_start.get_or_init(|| ids.fold(self.myself.id, Ord::max));

        let addresses = members
            .iter()
            .filter(|entry| !entry.member.peer_address.is_empty())
            .map(|entry| (entry.id, entry.member.peer_address.clone()))
            .collect();
        lock(&self.addresses).set_members(addresses);

        let is_member = |id| members.iter().any(|entry| entry.id == id);
        lock(&self.table).retain(|id, _| is_member(*id));
        self.rollbacks.retain(is_member);
    }

    /// Bases the timeouts on the most distant voter that is alive. While no other voter answers,
    /// the last estimate stays.
    fn update_round_trip(&self, members: &[MemberEntry], configs: &[BTreeSet<u64>]) {
        let alive_voters = members.iter().filter(|entry| entry.is_voter && self.is_alive(entry.id));
        let longest = alive_voters.filter_map(|entry| self.round_trip(entry.id)).max();

        if let Some(longest) = longest {
            self.timing.set_round_trip(longest);
        } else if configs.iter().all(|voters| voters.len() < 2) {
            self.timing.set_round_trip(Duration::ZERO);
        }
    }

    fn quorum_grace(&self, members: &[MemberEntry]) -> Duration {
        let is_round_trip_known =
            members.iter().any(|entry| entry.is_voter && self.round_trip(entry.id).is_some());
        if is_round_trip_known {
            self.timing.deadline(UNREACHABLE_AFTER)
        } else {
            FIRST_QUORUM_GRACE
        }
    }

    /// Starts the pings of the tick with the number `round`.
    fn start_pings(self: &Arc<Self>, members: &[MemberEntry], round: usize) {
        let voters: Vec<_> =
            members.iter().filter(|entry| entry.is_voter).map(|entry| entry.id).collect();
        let others = members.iter().filter(|entry| entry.id != self.myself.id);
        let (always, rotating): (Vec<_>, Vec<_>) =
            others.partition(|entry| watch_each_other(&voters, self.myself.id, entry.id));

        for entry in always {
            self.start_ping(entry, TICK);
        }
        if !rotating.is_empty() {
            let entry = rotating[round % rotating.len()];
            self.start_ping(entry, TICK * rotating.len() as u32);
        }
    }

    /// Pings a member in a task, unless it has no address. The next ping follows after `interval`.
    fn start_ping(self: &Arc<Self>, entry: &MemberEntry, interval: Duration) {
        if entry.member.peer_address.is_empty() {
            return;
        }

        let peers = self.clone();
        let id = entry.id;
        let address = self.address_of(entry);
        let name = entry.member.name.clone();
        runtime::spawn(async move {
            if peers.ping(id, address.clone(), interval).await == Some(RefusalCode::WrongCluster) {
                peers.claim(&address, name).await;
            }
        });
    }

    /// Opens and closes a connection to each other voter, as this replica would as a new leader.
    /// Pings do not notice a firewall that admits only established connections.
    fn start_test_dials(self: &Arc<Self>, members: &[MemberEntry]) {
        let voters = members.iter().filter(|entry| entry.is_voter);
        if voters.clone().all(|entry| entry.id != self.myself.id) {
            return;
        }

        for entry in voters.filter(|entry| entry.id != self.myself.id) {
            let peers = self.clone();
            let id = entry.id;
            let address = self.address_of(entry);
            runtime::spawn(async move {
                let has_failed = peers.is_alive(id) && peers.hello_at(&address).await.is_err();
                if let Some(peer) = lock(&peers.table).get_mut(&id) {
                    peer.failed_dials = if has_failed { peer.failed_dials + 1 } else { 0 };
                }
            });
        }
    }

    /// Reports whether the member `id` has joined since this replica started.
    pub(crate) fn is_newcomer(&self, id: NodeId) -> bool {
        self.newest_at_start.get().is_some_and(|newest| id > *newest)
    }

    /// Pings a member, unless it has no address, and records its reply.
    pub(crate) async fn ping_member(&self, entry: &MemberEntry) {
        let address = self.address_of(entry);
        if !address.is_empty() {
            self.ping(entry.id, address, TICK).await;
        }
    }

    /// Pings `id` at `address` and records the result. Returns the reason if the peer rejects this
    /// replica.
    pub(super) async fn ping(
        &self,
        id: NodeId,
        address: String,
        interval: Duration,
    ) -> Option<RefusalCode> {
        let alive_within = ALIVE_WITHIN.max(self.timing.election_timeout().end);
        let begun = runtime::now();
        let sent_millis = runtime::wall_clock_millis();

        // Read this before the ping. The reply to a later ping may be processed first and raise the
        // index, and the reply to this one would then look like a rollback.
        let durable_index = self.rollbacks.durable_index(id);

        // A ping that waits for a dial takes several round trips, so it does not measure one.
        let was_connected = self.client(id, &address).is_connected();
        let last_reply = self.report(id).map(|report| report.received);
        let reply = self.ask(id, &address, &PeerRequest::Ping, alive_within).await;

        // The peer may have moved or left meanwhile.
        let mut table = lock(&self.table);
        let peer = table.get_mut(&id).filter(|peer| peer.address == address)?;
        peer.record(Lane::Control, reply.as_ref().err());
        peer.log_failure(id);

        match reply {
            Ok(PeerReply::Pong(pong)) if pong.id == id => {
                self.detect_rollbacks(&pong, durable_index);

                let clock_offset_millis = clock_offset_millis(&pong, sent_millis);
                let received = runtime::now();
                // The next ping begins within `interval`, and may take `alive_within`.
                let alive_until = Some(received + alive_within + interval);
                let pong = Arc::from(pong);
                peer.set_report(PeerReport { received, alive_until, clock_offset_millis, pong });
                if was_connected {
                    peer.round_trips.record(received - begun);
                }

                // A peer that was silent for an election timeout was down, not slow.
                let down_after = self.timing.election_timeout().start + interval;
                let was_up = last_reply.is_some_and(|last| received - last < down_after);
                if was_connected && was_up {
                    peer.silence.record(received - begun);
                }
            }
            Err(TransportError::Refused { code, .. }) => {
                peer.mark_down();
                return Some(code);
            }
            Err(TransportError::Unreachable { .. } | TransportError::Closed { .. }) => {
                peer.mark_down();
            }
            // After a mere timeout, the peer stays alive until its last report expires.
            _ => {}
        }
        None
    }

    /// Records what `pong` shows about a rollback of the peer, or of this replica. The peer had
    /// synced the entries up to `durable_index` before the ping.
    fn detect_rollbacks(&self, pong: &Pong, durable_index: u64) {
        if pong.last_index < durable_index {
            self.rollbacks.record_rollback(pong.id);
        }
        self.rollbacks.record_durable(pong.id, pong.durable_index);

        if pong.rolled_back.contains(&self.myself.id) {
            self.rollbacks.record_proof(Proof::RolledBack(pong.id));
        }
    }
}

/// Reports whether two members ping each other at every tick, and so have current reports of each
/// other. Two learners do not.
pub(crate) fn watch_each_other(voters: &[NodeId], one: NodeId, other: NodeId) -> bool {
    voters.contains(&one) || voters.contains(&other)
}

/// Returns the least offset of the peer's wall clock that explains `pong`. The peer has read its
/// clock at some moment between `sent_millis` and now.
fn clock_offset_millis(pong: &Pong, sent_millis: u64) -> i64 {
    let nearest = pong.clock_millis.max(sent_millis).min(runtime::wall_clock_millis());
    pong.clock_millis.wrapping_sub(nearest).cast_signed()
}
