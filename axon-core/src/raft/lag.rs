//! The leader's last heartbeat, and whether this replica keeps up with the leader.
//!
//! Guarantees:
//!
//! * Only a recent heartbeat that was received since the start counts: the log on disk says nothing
//!   about the present.
//! * A leader's commit index counts once the leader has committed an entry of its own term. Until
//!   then it may be too low (Raft paper, section 5.4.2).
//! * A replica is caught up when it applies committed entries within [`CAUGHT_UP_WITHIN`], and
//!   stays so until that takes longer than [`BEHIND_AFTER`]. So it does not flap under load.

use super::engine::types::TypeConfig;
use crate::deadlines::SUSPENDED_AFTER;
use crate::runtime::{self, lock};
use crate::types::LogIndex;
use openraft::raft::AppendEntriesRequest;
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// How quickly a replica must apply what is committed to count as caught up.
const CAUGHT_UP_WITHIN: Duration = Duration::from_millis(250);
/// How long a caught-up replica may take to apply what is committed.
const BEHIND_AFTER: Duration = Duration::from_secs(2);

/// How far this replica is behind its leader.
#[derive(Default)]
pub(crate) struct Lag {
    heartbeat: Mutex<Option<Heartbeat>>,
    progress: Mutex<ApplyLag>,
}

/// What a leader reported in a heartbeat.
#[derive(Debug, Clone, Copy)]
struct Heartbeat {
    received: Instant,
    leader: u64,
    term: u64,
    committed: Option<u64>,
}

/// How quickly this replica applies what is committed.
#[derive(Debug, Default)]
struct ApplyLag {
    measured: Option<Instant>,
    target: Option<PendingCommit>,
    is_caught_up: bool,
}

/// A commit index that is not applied yet. The time until it is applied is the lag.
#[derive(Debug, Clone, Copy)]
struct PendingCommit {
    index: u64,
    since: Instant,
}

impl Lag {
    /// Records a heartbeat, whether or not the Raft core can process it.
    pub(crate) fn record_heartbeat(&self, append: &AppendEntriesRequest<TypeConfig>) {
        let leader = append.vote.leader_id.voted_for;
        let term = append.vote.leader_id.term;
        let committed_in_term = append.leader_commit.filter(|log_id| log_id.leader_id.term == term);
        let committed = committed_in_term.map(|log_id| log_id.index);

        let mut last = lock(&self.heartbeat);
        if last.is_none_or(|last| last.term <= term) {
            *last = Some(Heartbeat { received: runtime::now(), leader, term, committed });
        }
    }

    /// Returns the leader of a term later than `term`, with that term, if it sent a heartbeat. The
    /// Raft core of a replica whose disk is stalled cannot store its vote, and still reports the
    /// previous leader.
    pub(crate) fn leader_after(&self, term: u64) -> Option<(u64, u64)> {
        let heartbeat = lock(&self.heartbeat).filter(|heartbeat| heartbeat.term > term)?;
        Some((heartbeat.leader, heartbeat.term))
    }

    /// Returns the commit index of the leader of `term` or later, if its last heartbeat is at most
    /// `age_max` old.
    pub(crate) fn committed(&self, term: u64, age_max: Duration) -> Option<u64> {
        let valid = |heartbeat: &Heartbeat| {
            heartbeat.term >= term && heartbeat.received.elapsed() <= age_max
        };
        lock(&self.heartbeat).filter(valid)?.committed
    }

    /// Reports whether the replica was caught up when its lag was last measured, a moment ago.
    pub(crate) fn is_caught_up(&self, leads_alone: bool) -> bool {
        let progress = lock(&self.progress);
        let is_recent = |measured: Instant| leads_alone || measured.elapsed() <= SUSPENDED_AFTER;
        progress.is_caught_up && progress.measured.is_some_and(is_recent)
    }

    /// Measures the lag, and must be called at each tick. Returns why a replica that has applied
    /// `applied` is behind `committed`, or `None` if it is caught up.
    pub(crate) fn measure(
        &self,
        committed: Option<u64>,
        applied: LogIndex,
        leads_alone: bool,
    ) -> Option<String> {
        let mut progress = lock(&self.progress);

        // The only voter may tick rarely, which `update` would take for a suspension. It misses
        // nothing even in a real one, so the time of the last measurement is dropped.
        if leads_alone {
            progress.measured = None;
        }

        if progress.update(committed, applied.0) {
            return None;
        }

        Some(match committed {
            None => "the leader's commit index is not known yet".into(),
            Some(committed) => {
                format!("catching up: applied index {applied}, leader's commit index {committed}")
            }
        })
    }
}

impl ApplyLag {
    /// Records the commit index, if known, and the applied index. Returns whether the replica is
    /// caught up.
    fn update(&mut self, committed: Option<u64>, applied: u64) -> bool {
        let now = runtime::now();
        let before = self.measured.replace(now);
        let was_suspended = before.is_some_and(|before| now - before > SUSPENDED_AFTER);

        match committed {
            Some(committed) if !was_suspended => self.measure(committed, applied, now),
            _ => {
                self.target = None;
                self.is_caught_up = false;
            }
        }
        self.is_caught_up
    }

    fn measure(&mut self, committed: u64, applied: u64, now: Instant) {
        if applied >= committed {
            self.target = None;
            self.is_caught_up = true;
            return;
        }

        let target = *self.target.get_or_insert(PendingCommit { index: committed, since: now });
        let has_reached_target = applied >= target.index;
        if has_reached_target {
            self.target = None;
        }

        // Between the two thresholds, the replica stays as it is.
        let lag = now - target.since;
        if lag > BEHIND_AFTER {
            self.is_caught_up = false;
        } else if has_reached_target && lag <= CAUGHT_UP_WITHIN {
            self.is_caught_up = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::engine::entry;
    use crate::raft::engine::types::Vote;

    async fn after(millis: u64) {
        tokio::time::advance(Duration::from_millis(millis)).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_replica_is_caught_up_once_it_applies_recent_commits() {
        let mut progress = ApplyLag::default();
        assert!(!progress.update(None, 14), "no leader is known yet");
        assert!(!progress.update(Some(414), 14));
        for applied in 15..80 {
            after(50).await;
            assert!(!progress.update(Some(414 + applied), applied));
        }

        // It has applied what was committed at the start, but not what was committed since.
        assert!(!progress.update(Some(700), 414));
        after(50).await;
        assert!(!progress.update(Some(700), 500));
        after(50).await;
        assert!(progress.update(Some(701), 700));
    }

    #[tokio::test(start_paused = true)]
    async fn a_short_lag_is_allowed_and_a_long_one_is_not() {
        let mut progress = ApplyLag::default();
        assert!(progress.update(Some(10), 10));
        for _ in 0..40 {
            assert!(progress.update(Some(20), 10));
            after(50).await;
        }
        after(50).await;
        assert!(!progress.update(Some(30), 10));
        assert!(!progress.update(Some(30), 20), "late");
        assert!(progress.update(Some(30), 30));
    }

    #[tokio::test(start_paused = true)]
    async fn a_suspended_replica_needs_a_new_heartbeat() {
        let mut progress = ApplyLag::default();
        assert!(progress.update(Some(10), 10));
        after(1_001).await;
        assert!(!progress.update(Some(10), 10));
        assert!(!progress.update(None, 10));
        assert!(progress.update(Some(10), 10));
    }

    #[tokio::test(start_paused = true)]
    async fn a_heartbeat_expires_and_counts_only_in_its_term() {
        let lag = Lag::default();
        let committed = |term| lag.committed(term, Duration::from_secs(1));
        let heartbeat = |term, (commit_term, commit_index): (u64, u64)| AppendEntriesRequest {
            vote: Vote::new(term, 7),
            prev_log_id: None,
            leader_commit: Some(entry::log_id(commit_term, commit_index)),
            entries: vec![],
        };

        lag.record_heartbeat(&heartbeat(3, (2, 90)));
        assert_eq!(committed(3), None, "a new leader does not know yet what is committed");

        lag.record_heartbeat(&heartbeat(3, (3, 91)));
        lag.record_heartbeat(&heartbeat(2, (2, 90)));
        assert_eq!((committed(3), committed(4)), (Some(91), None));
        assert_eq!((lag.leader_after(2), lag.leader_after(3)), (Some((7, 3)), None));
        after(1_001).await;
        assert_eq!(committed(3), None);
    }
}
