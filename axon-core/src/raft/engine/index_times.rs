//! Remembers when a growing log index, such as the commit index, reached its latest values.

use crate::runtime;
use std::collections::VecDeque;
use tokio::time::Instant;

/// How many advances are remembered: many more than there are batches in flight.
const ADVANCES_MAX: usize = 256;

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
    pub(super) fn reached(&self, index: u64) -> Option<Instant> {
        // Search backwards, because a truncation of the log may have lowered the index earlier.
        let advances = self.0.iter().rev().take_while(|(reached, _)| *reached >= index);
        advances.last().map(|(_, at)| *at)
    }
}
