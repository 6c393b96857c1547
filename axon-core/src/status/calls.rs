//! Counts the reads and writes of the process that hosts a replica. A server counts those of its
//! clients itself.

use crate::error::Error;
use crate::runtime::histogram::{Histogram, SharedHistogram};
use std::time::Duration;

/// The latencies of the calls on [`Cluster::store`](crate::Cluster::store), in microseconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Calls {
    /// Gets, pages and counts that succeeded.
    pub reads: Histogram,
    /// Writes that were acknowledged.
    pub writes: Histogram,
    /// Both, if they failed for a reason that may pass, such as a lost quorum.
    pub errors: Histogram,
}

/// Records [`Calls`].
#[derive(Default)]
pub(crate) struct CallCounters {
    reads: SharedHistogram,
    writes: SharedHistogram,
    errors: SharedHistogram,
}

#[derive(Clone, Copy)]
pub(crate) enum CallKind {
    Read,
    Write,
}

impl CallCounters {
    pub(crate) fn record(&self, kind: CallKind, error: Option<&Error>, took: Duration) {
        let histogram = match (error, kind) {
            (None, CallKind::Read) => &self.reads,
            (None, CallKind::Write) => &self.writes,
            (Some(error), _) if error.is_transient() => &self.errors,
            // The caller's mistake says nothing about the cluster.
            (Some(_), _) => return,
        };
        histogram.record(took.as_micros() as u64);
    }

    pub(crate) fn read(&self) -> Calls {
        Calls { reads: self.reads.read(), writes: self.writes.read(), errors: self.errors.read() }
    }
}
