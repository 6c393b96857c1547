//! Remembers when recent entries became durable and committed, to tell what a write waited for.

use crate::runtime;
use crate::status::WritePhase;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

/// How many advances are remembered: many more than there are batches in flight.
const ADVANCES_MAX: usize = 256;

/// The recent progress of one replica's log.
pub(super) struct LogTimes {
    pub(super) durable: IndexTimes,
    pub(super) committed: IndexTimes,
    /// When apply last stopped waiting for a checkpoint; `None` while it waits.
    pub(super) apply_resumed: Option<Instant>,
}

impl LogTimes {
    pub(super) fn new() -> Self {
        Self {
            durable: IndexTimes::default(),
            committed: IndexTimes::default(),
            apply_resumed: Some(runtime::now()),
        }
    }

    /// Divides the time since the entry `index` was `submitted` into phases. The entry has just
    /// been applied.
    pub(super) fn phases_of(&self, index: u64, submitted: Instant) -> [(WritePhase, Duration); 4] {
        let now = runtime::now();

        // The followers may commit an entry before this replica has synced it.
        let committed = self.committed.reached(index).unwrap_or(now);
        let synced = self.durable.reached(index).unwrap_or(now).min(committed);
        let resumed = self.apply_resumed.unwrap_or(committed).max(committed);
        [
            (WritePhase::Sync, synced - submitted),
            (WritePhase::Quorum, committed - synced),
            (WritePhase::Throttle, resumed - committed),
            (WritePhase::Apply, now - resumed),
        ]
    }
}

/// The latest advances of an index, oldest first.
#[derive(Default)]
pub(super) struct IndexTimes(VecDeque<(u64, Instant)>);

impl IndexTimes {
    /// Records that the index has reached `index` now.
    pub(super) fn record(&mut self, index: u64) {
        if self.0.len() == ADVANCES_MAX {
            self.0.pop_front();
        }
        self.0.push_back((index, runtime::now()));
    }

    /// Returns when the index reached `index`, or `None` if it is still lower.
    fn reached(&self, index: u64) -> Option<Instant> {
        // Search backwards, because a truncation of the log may have lowered the index earlier.
        let advances = self.0.iter().rev().take_while(|(reached, _)| *reached >= index);
        advances.last().map(|(_, at)| *at)
    }
}
