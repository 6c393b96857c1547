//! The leader's last heartbeat, and whether this replica keeps up with the leader.
//!
//! Guarantees:
//!
//! * Only a heartbeat received since the start counts, and only for a moment: the log on disk says nothing
//!   about the present.
//! * A leader's commit index counts once it has committed an entry of its own term: until then it may be
//!   too low (Raft, section 5.4.2).
//! * A replica becomes current when it applies within [`CURRENT_WITHIN`] what was committed, and stays
//!   current until that takes longer than [`BEHIND_AFTER`]: it does not flap under load.

use crate::raft::engine::types::TypeConfig;
use crate::runtime::{self, lock};
use crate::types::LogIndex;
use openraft::raft::AppendEntriesRequest;
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// How quickly a replica that catches up must apply what is committed to become current.
const CURRENT_WITHIN: Duration = Duration::from_millis(250);
/// How long a current replica may take to apply what is committed.
const BEHIND_AFTER: Duration = Duration::from_secs(2);
/// A replica that did not measure its lag for this long was suspended: what it knew is out of date, unless it
/// leads alone.
const SUSPENDED_AFTER: Duration = Duration::from_secs(1);

/// How far this replica is behind its leader.
#[derive(Default)]
pub(crate) struct Lag {
    heartbeat: Mutex<Option<Heartbeat>>,
    progress: Mutex<Progress>,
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
struct Progress {
    measured: Option<Instant>,
    /// An index that was committed at some moment, until it is applied.
    target: Option<(u64, Instant)>,
    current: bool,
}

impl Lag {
    /// Records a heartbeat, whether or not the Raft core can process it.
    pub(crate) fn record_heartbeat(&self, append: &AppendEntriesRequest<TypeConfig>) {
        let vote = &append.vote.leader_id;
        let (leader, term) = (vote.voted_for, vote.term);
        let committed = append.leader_commit.filter(|committed| *committed.leader_id == term);
        let committed = committed.map(|committed| committed.index);
        let mut last = lock(&self.heartbeat);
        if last.is_none_or(|last| last.term <= term) {
            *last = Some(Heartbeat { received: runtime::now(), leader, term, committed });
        }
    }

    /// Returns the leader of a term later than `term`, with that term, if it sent a heartbeat. The Raft core
    /// of a replica whose disk is stalled cannot store its vote, and still reports the previous leader.
    pub(crate) fn leader_after(&self, term: u64) -> Option<(u64, u64)> {
        let heartbeat = lock(&self.heartbeat).filter(|heartbeat| heartbeat.term > term)?;
        Some((heartbeat.leader, heartbeat.term))
    }

    /// Returns the commit index of the leader of `term` or later, if its last heartbeat is at most `age_max` old.
    pub(crate) fn committed(&self, term: u64, age_max: Duration) -> Option<u64> {
        let valid = |heartbeat: &Heartbeat| {
            heartbeat.term >= term && heartbeat.received.elapsed() <= age_max
        };
        lock(&self.heartbeat).filter(valid)?.committed
    }

    /// Reports whether the replica was current when its lag was last measured, a moment ago.
    pub(crate) fn is_current(&self, leads_alone: bool) -> bool {
        let progress = lock(&self.progress);
        progress.current
            && progress.measured.is_some_and(|at| leads_alone || at.elapsed() <= SUSPENDED_AFTER)
    }

    /// Returns why a replica that has applied `applied` is behind `committed`; `None` when it is current.
    /// Must be called at each tick.
    pub(crate) fn reason_behind(
        &self,
        committed: Option<u64>,
        applied: LogIndex,
        leads_alone: bool,
    ) -> Option<String> {
        let mut progress = lock(&self.progress);
        progress.measured.take_if(|_| leads_alone);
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

impl Progress {
    /// Records the commit index, if known, and the applied index; returns whether this replica is current.
    fn update(&mut self, committed: Option<u64>, applied: u64) -> bool {
        let now = runtime::now();
        let before = self.measured.replace(now);
        let suspended = before.is_some_and(|before| now - before > SUSPENDED_AFTER);
        let Some(committed) = committed.filter(|_| !suspended) else {
            (self.target, self.current) = (None, false);
            return false;
        };
        if applied >= committed {
            (self.target, self.current) = (None, true);
            return true;
        }
        let (target, since) = *self.target.get_or_insert((committed, now));
        let took = now - since;
        if applied >= target {
            self.target = None;
            self.current = took <= CURRENT_WITHIN || (self.current && took <= BEHIND_AFTER);
        } else if took > BEHIND_AFTER {
            self.current = false;
        }
        self.current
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
    async fn a_replica_is_current_once_it_applies_recent_commits() {
        let mut progress = Progress::default();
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
        let mut progress = Progress::default();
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
        let mut progress = Progress::default();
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
        let heartbeat = |term, committed: (u64, u64)| AppendEntriesRequest {
            vote: Vote::new(term, 7),
            prev_log_id: None,
            leader_commit: Some(entry::log_id(committed.0, committed.1)),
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
