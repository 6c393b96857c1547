//! How far the logs of this replica and of its followers have got.

use super::RaftReader;
use crate::raft::engine::plausible::Plausibility;
use crate::raft::engine::types::TypeConfig;
use crate::raft::ticker::Ticks;
use crate::storage::LogMetrics;
use crate::types::{LogIndex, NodeId};
use openraft::RaftMetrics;
use openraft::rt::WatchReceiver;
use std::sync::Arc;
use std::time::Duration;

/// How often a replica that is behind measures its lag. A tick is too long to tell that it has
/// caught up.
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(50);

/// Measures the lag until the replica stops.
pub(crate) async fn measure_lag(raft: Arc<RaftReader>, mut ticks: Ticks) {
    loop {
        if raft.is_caught_up() {
            ticks.next().await;
        } else {
            tokio::time::sleep(CATCH_UP_INTERVAL).await;
        }
        raft.measure_lag();
    }
}

impl RaftReader {
    pub(crate) fn last_log_index(&self) -> LogIndex {
        LogIndex(self.log.last_index())
    }

    pub(crate) fn log_metrics(&self) -> LogMetrics {
        // On a stalled disk no sync ends, so the percentile alone would look healthy.
        let mut metrics = self.log_store.metrics();
        let pending_micros = self.log_pending_for().as_micros() as u64;
        metrics.sync_p99_micros = metrics.sync_p99_micros.max(pending_micros);
        metrics
    }

    /// Returns the age of the oldest write to the log that is not durable yet.
    pub(crate) fn log_pending_for(&self) -> Duration {
        self.log.pending_for().unwrap_or_default()
    }

    /// Returns the check of messages against the current term and log.
    pub(crate) fn plausibility(&self) -> Plausibility {
        Plausibility { term: self.term(), last_index: self.log.last_index() }
    }

    /// Returns the last entry of this replica's log that it knows to be committed.
    pub(crate) fn committed_index(&self) -> LogIndex {
        committed_index(&self.core.metrics().borrow_watched())
    }

    /// Returns the leader's commit index, once it has committed an entry of its own term.
    pub(crate) fn leader_commit(&self) -> Option<u64> {
        let (term, own_commit) = {
            let metrics = self.core.metrics();
            let metrics = metrics.borrow_watched();
            (metrics.current_term, metrics.cluster_committed)
        };

        if !self.is_leader() {
            let age_max = self.peers.timing().election_timeout().end;
            return self.lag.committed(term, age_max);
        }

        let quorum = self.peers.weakest_quorum(&self.configs());
        let committed = own_commit.filter(|log_id| log_id.leader_id.term == term)?;
        (quorum.alive >= quorum.needed).then_some(committed.index)
    }

    /// Reports whether this replica follows a leader closely, or leads.
    pub(crate) fn is_caught_up(&self) -> bool {
        self.lag.is_caught_up(self.peers.contact().leads_alone())
    }

    /// Measures the lag. Returns why this replica could not serve a linearizable read
    /// immediately, or `None` if it could.
    pub(crate) fn measure_lag(&self) -> Option<String> {
        let committed = self.leader_commit();
        let applied = *self.state.applied().borrow();
        self.lag.measure(committed, applied, self.peers.contact().leads_alone())
    }

    /// Waits until the metrics of the Raft core show `index` as applied. The core answers a request
    /// before it publishes its metrics.
    pub(crate) async fn wait_until_applied(&self, index: LogIndex) {
        let mut metrics = self.core.metrics();
        let published = |metrics: &RaftMetrics<TypeConfig>| {
            metrics.last_applied.is_some_and(|applied| applied.index >= index.0)
        };
        while !published(&metrics.borrow_watched()) {
            if metrics.changed().await.is_err() {
                return;
            }
        }
    }

    /// Returns the last index at which the log of `id` is known to match this leader's.
    pub(crate) fn matched_index(&self, id: NodeId) -> Option<u64> {
        matched_index(&self.core.metrics().borrow_watched(), id)
    }

    /// Reports whether `id` has caught up with this leader: whether it gets the current log within
    /// an election timeout (Raft thesis, section 4.2.1). A count of missing entries would not tell
    /// how long they take.
    pub(crate) async fn has_caught_up(&self, id: NodeId) -> bool {
        let last = self.log.last_index();
        let mut metrics = self.core.metrics();
        let round_trip = self.peers.round_trip(id).unwrap_or_default();

        // An idle disk may be as slow as this leader's. An append waits for up to two syncs.
        let own_sync = Duration::from_micros(self.log_metrics().sync_p99_micros);
        let sync = own_sync.max(self.peers.sync_time(id));
        let deadline = self.config.election_timeout_min + 2 * (round_trip + sync);

        let has_log = || self.matched_index(id) >= Some(last);
        let replicating = async { while !has_log() && metrics.changed().await.is_ok() {} };
        let _ = tokio::time::timeout(deadline, replicating).await;
        has_log()
    }

    /// Returns the followers that do not keep up; none unless this replica is the leader.
    pub(crate) fn followers_behind(&self) -> Vec<NodeId> {
        self.followers.behind(self.term())
    }
}

/// Returns the last index at which the log of `id` matches the leader's, according to `metrics`.
pub(super) fn matched_index(metrics: &RaftMetrics<TypeConfig>, id: NodeId) -> Option<u64> {
    let matched = metrics.replication.as_ref()?.get(&id.0)?;
    matched.map(|log_id| log_id.index)
}

/// Returns the last entry of the log that is committed, according to `metrics`.
pub(super) fn committed_index(metrics: &RaftMetrics<TypeConfig>) -> LogIndex {
    LogIndex(metrics.local_committed.map_or(0, |id| id.index))
}
