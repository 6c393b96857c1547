//! Detects peers that have lost entries which they had acknowledged, as after the restore of a VM
//! snapshot.
//!
//! Raft assumes that a log never goes back. A peer whose log did may elect a leader that lacks
//! acknowledged writes. There are two kinds of evidence:
//!
//! * A leader gets a conflict for an entry that the peer has acknowledged in the same term, or
//!   has reported as committed and durable.
//! * Any replica finds the peer's log shorter than the committed part that the peer once reported.
//!
//! From then on this replica ignores the peer's votes and acknowledgments, and tells it so with
//! each reply to a ping. The peer then quarantines itself, and rejoins with a new id.
//!
//! The evidence is in memory only, so it takes a member that has run since before the rollback.

use crate::runtime::lock;
use crate::types::NodeId;
use std::collections::BTreeMap;
use std::sync::Mutex;
use tokio::sync::SetOnce;

/// What this replica knows about the logs of its peers, and they about its own.
#[derive(Default)]
pub(crate) struct Rollbacks {
    peers: Mutex<BTreeMap<NodeId, PeerLog>>,
    /// The peer that has found this replica rolled back.
    witness: SetOnce<NodeId>,
}

#[derive(Clone, Copy, Default)]
struct PeerLog {
    /// The last committed entry that the peer has reported as durable.
    durable_index: u64,
    is_rolled_back: bool,
}

impl Rollbacks {
    /// Returns the index up to which the log of `id` must reach from now on.
    pub(crate) fn durable_index(&self, id: NodeId) -> u64 {
        self.log_of(id).durable_index
    }

    /// Records that `id` has synced the committed entries up to `index`.
    pub(super) fn record_durable(&self, id: NodeId, index: u64) {
        let mut peers = lock(&self.peers);
        let log = peers.entry(id).or_default();
        log.durable_index = log.durable_index.max(index);
    }

    /// Records that `id` has lost entries. That is final, since it rejoins with another id.
    pub(super) fn record_rollback(&self, id: NodeId) {
        lock(&self.peers).entry(id).or_default().is_rolled_back = true;
    }

    pub(crate) fn is_rolled_back(&self, id: NodeId) -> bool {
        self.log_of(id).is_rolled_back
    }

    /// Returns the peers that were rolled back.
    pub(crate) fn rolled_back_peers(&self) -> Vec<NodeId> {
        lock(&self.peers).iter().filter(|(_, log)| log.is_rolled_back).map(|(id, _)| *id).collect()
    }

    /// Forgets the peers that are no longer members.
    pub(super) fn retain(&self, is_member: impl Fn(NodeId) -> bool) {
        lock(&self.peers).retain(|id, _| is_member(*id));
    }

    /// Records that `witness` has found this replica rolled back.
    pub(super) fn record_witness(&self, witness: NodeId) {
        let _ = self.witness.set(witness);
    }

    /// Waits until a peer has found this replica rolled back, and returns that peer. Cancel safe.
    pub(crate) async fn wait_for_witness(&self) -> NodeId {
        *self.witness.wait().await
    }

    fn log_of(&self, id: NodeId) -> PeerLog {
        lock(&self.peers).get(&id).copied().unwrap_or_default()
    }
}
