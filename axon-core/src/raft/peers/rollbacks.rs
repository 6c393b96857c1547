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
//! The evidence is in memory only, so it takes a member that has run since before the rollback. If
//! all were restored, only the archive knows: no replica begins to lead with a shorter log than it
//! has.

use crate::runtime::{self, lock};
use crate::types::NodeId;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;
use tokio::sync::{SetOnce, watch};
use tokio::time::Instant;

/// How long a message of another history is remembered: longer than a candidate pauses.
const OTHER_HISTORY_VALID: Duration = Duration::from_secs(10);

/// What this replica knows about the logs of its peers, and they about its own.
pub(crate) struct Rollbacks {
    peers: Mutex<BTreeMap<NodeId, PeerLog>>,
    /// The first proof that this replica must stop.
    proof: SetOnce<Proof>,
    /// The last entry in the archive; `None` while that is being read.
    archived_index: watch::Sender<Option<u64>>,
}

/// Shows that this replica's log is not the one that the cluster goes on with.
#[derive(Debug, Clone)]
pub(crate) enum Proof {
    /// This peer has found it rolled back.
    RolledBack(NodeId),
    /// This peer knows of a vote or an entry that was made under its id, and that it lacks.
    Superseded(NodeId),
    /// The history of this leader differs from its own, as the text says.
    Diverged(NodeId, String),
}

impl Default for Rollbacks {
    fn default() -> Self {
        let archived_index = watch::Sender::new(Some(0));
        Self { peers: Mutex::default(), proof: SetOnce::new(), archived_index }
    }
}

#[derive(Clone, Copy, Default)]
struct PeerLog {
    /// The last committed entry that the peer has reported as durable.
    durable_index: u64,
    is_rolled_back: bool,
    other_history: Option<Attempts>,
}

/// When a peer has sent the first and the last of a series of messages of another history.
#[derive(Clone, Copy)]
struct Attempts {
    first: Instant,
    last: Instant,
}

impl Attempts {
    fn are_recent(&self) -> bool {
        self.last.elapsed() < OTHER_HISTORY_VALID
    }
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

    /// Records a message of another history from `id`, and returns since when it sends them.
    pub(crate) fn record_other_history(&self, id: NodeId) -> Instant {
        let last = runtime::now();
        let mut peers = lock(&self.peers);
        let known = &mut peers.entry(id).or_default().other_history;

        let first = known.filter(Attempts::are_recent).map_or(last, |attempts| attempts.first);
        *known = Some(Attempts { first, last });
        first
    }

    /// Reports whether `id` has lately tried to lead with another history.
    pub(crate) fn has_other_history(&self, id: NodeId) -> bool {
        self.log_of(id).other_history.is_some_and(|attempts| attempts.are_recent())
    }

    /// Returns the peers that were rolled back.
    pub(crate) fn rolled_back_peers(&self) -> Vec<NodeId> {
        lock(&self.peers).iter().filter(|(_, log)| log.is_rolled_back).map(|(id, _)| *id).collect()
    }

    /// Forgets the peers that are no longer members.
    pub(super) fn retain(&self, is_member: impl Fn(NodeId) -> bool) {
        lock(&self.peers).retain(|id, _| is_member(*id));
    }

    pub(crate) fn record_proof(&self, proof: Proof) {
        // The first one stops the replica.
        let _ = self.proof.set(proof);
    }

    /// Waits for proof that this replica must stop. Cancel safe.
    pub(crate) async fn wait_for_proof(&self) -> Proof {
        self.proof.wait().await.clone()
    }

    /// Records the last entry in the archive, or that it is being read.
    pub(crate) fn set_archived_index(&self, index: Option<u64>) {
        self.archived_index.send_replace(index);
    }

    pub(crate) fn archived_index(&self) -> watch::Receiver<Option<u64>> {
        self.archived_index.subscribe()
    }

    fn log_of(&self, id: NodeId) -> PeerLog {
        lock(&self.peers).get(&id).copied().unwrap_or_default()
    }
}
