//! Which peers are alive, why the others are not, and whether that makes a quorum. All of it
//! follows from the replies to pings (`ping.rs`) and from failed requests.

use super::Peers;
use super::peer::{Peer, PeerReport};
use crate::error::{RefusalCode, TransportError};
use crate::runtime::{self, lock};
use crate::status::Quorum;
use crate::types::NodeId;
use bytes::Bytes;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// The quorum of a replica that knows no other voter.
pub(super) const SINGLE_VOTER: Quorum = Quorum { alive: 1, needed: 1, voters: 1, lost: false };

impl Peers {
    /// Returns the last reply of `id` to a ping.
    pub(crate) fn report(&self, id: NodeId) -> Option<PeerReport> {
        lock(&self.table).get(&id)?.report.clone()
    }

    /// Returns the last report of `id`, if that is another replica and alive.
    pub(crate) fn alive_report(&self, id: NodeId) -> Option<PeerReport> {
        self.report(id).filter(PeerReport::is_alive)
    }

    pub(crate) fn is_alive(&self, id: NodeId) -> bool {
        id == self.myself.id || self.alive_report(id).is_some()
    }

    /// Reports whether another replica is alive and has disk space.
    pub(crate) fn has_space(&self, id: NodeId) -> bool {
        self.alive_report(id).is_some_and(|report| !report.pong.disk.is_low())
    }

    /// Reports whether a peer has replied since `then` and is still reachable.
    pub(crate) fn has_answered_since(&self, id: NodeId, then: Instant) -> bool {
        self.report(id)
            .is_some_and(|report| report.alive_until.is_some() && report.received >= then)
    }

    /// Counts the restarts of `id` that this replica has seen in the last `time`.
    pub(crate) fn restarts_within(&self, id: NodeId, time: Duration) -> usize {
        lock(&self.table).get(&id).map_or(0, |peer| peer.restarts_within(time))
    }

    /// Returns the peers that answer this replica's requests.
    pub(crate) fn reachable(&self) -> Vec<NodeId> {
        let table = lock(&self.table);
        table.iter().filter(|(_, peer)| peer.is_reachable()).map(|(id, _)| *id).collect()
    }

    /// Returns the peers to which requests are known to fail.
    pub(crate) fn unreachable(&self) -> Vec<NodeId> {
        let table = lock(&self.table);
        table.iter().filter(|(_, peer)| peer.is_unreachable()).map(|(id, _)| *id).collect()
    }

    /// Returns the peers that answer, but accept no new connection from this replica.
    pub(crate) fn undialable(&self) -> Vec<NodeId> {
        let table = lock(&self.table);
        table.iter().filter(|(_, peer)| peer.is_undialable()).map(|(id, _)| *id).collect()
    }

    /// Reports whether requests to `id` are known to fail.
    pub(crate) fn is_unreachable(&self, id: NodeId) -> bool {
        lock(&self.table).get(&id).is_some_and(Peer::is_unreachable)
    }

    /// Returns why `id` is unreachable, if it is. New connections may fail while an old one works.
    pub(crate) fn failure(&self, id: NodeId) -> Option<String> {
        lock(&self.table).get(&id)?.failure().map(ToString::to_string)
    }

    /// Returns why `id` rejects this replica's connections, if it does so with `code`.
    pub(crate) fn refusal(&self, id: NodeId, code: RefusalCode) -> Option<String> {
        match lock(&self.table).get(&id)?.failure()? {
            TransportError::Refused { code: found, reason } if *found == code => {
                Some(reason.clone())
            }
            _ => None,
        }
    }

    /// Records the result of forwarding writes to the leader `id`.
    pub(crate) fn record_forward(&self, id: NodeId, result: &Result<Bytes, TransportError>) {
        let mut table = lock(&self.table);
        let Some(peer) = table.get_mut(&id) else { return };

        match result {
            Ok(_) => peer.forward_failed = None,
            Err(TransportError::Closed { .. }) => peer.forward_failed = Some(runtime::now()),
            // Pings fail in the same way, or the leader is merely slow.
            Err(_) => {}
        }
    }

    pub(crate) fn quorum(&self) -> Quorum {
        *self.quorum.borrow()
    }

    /// Waits until the quorum is lost.
    pub(crate) async fn quorum_lost(&self) {
        // The sender is in `self`, so this cannot fail.
        let _ = self.quorum.subscribe().wait_for(|quorum| quorum.lost).await;
    }

    /// Returns the quorum of the configuration that is closest to losing it. A joint configuration
    /// needs both of its quorums.
    pub(crate) fn weakest_quorum(&self, configs: &[BTreeSet<u64>]) -> Quorum {
        let quorums = configs.iter().map(|voters| {
            let alive = voters.iter().filter(|id| self.is_alive(NodeId(**id))).count();
            Quorum { alive, needed: voters.len() / 2 + 1, voters: voters.len(), lost: false }
        });
        let spare_voters =
            |quorum: &Quorum| quorum.alive.cast_signed() - quorum.needed.cast_signed();
        quorums.min_by_key(spare_voters).unwrap_or(SINGLE_VOTER)
    }

    /// Estimates what the wall clocks of the peers show now.
    pub(crate) fn wall_clocks_millis(&self) -> Vec<u64> {
        let table = lock(&self.table);
        let reports = table.values().filter_map(|peer| peer.report.as_ref());
        reports.map(PeerReport::wall_clock_millis).collect()
    }
}

/// Reports whether the voters for which `holds` is true are a majority. In a joint configuration
/// they must be a majority of both halves.
pub(crate) fn is_majority(configs: &[BTreeSet<u64>], holds: impl Fn(NodeId) -> bool) -> bool {
    configs.iter().all(|voters| {
        let holding = voters.iter().filter(|id| holds(NodeId(**id))).count();
        holding > voters.len() / 2
    })
}
