//! A [`LogStore`] in memory.
//!
//! Nothing is durable: a call completes when it has taken effect. One worker calls the completions,
//! so that they keep the order of the calls. A closed log is empty.

use crate::error::StorageError;
use crate::runtime::{self, WorkerQueue, lock};
use crate::storage::wal::LogBounds;
use crate::storage::{Completion, LogMetrics, LogRecord, LogState, LogStore, PurgePoint, Result};
use crate::types::LogIndex;
use bytes::Bytes;
use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::Mutex;

/// A [`LogStore`] in memory. Its content is lost when it is closed or dropped.
pub struct MemLog {
    inner: Mutex<MemLogState>,
}

opaque_debug!(MemLog);

/// A completion and its result.
type PendingCompletion = (Completion, Result<()>);

struct MemLogState {
    /// Consecutive; the first one follows the purge point, if there is one.
    records: VecDeque<LogRecord>,
    bounds: LogBounds,
    metrics: LogMetrics,
    failure: Option<StorageError>,
    completions: WorkerQueue<PendingCompletion>,
}

impl MemLog {
    /// Creates an empty log.
    pub fn new() -> Self {
        let complete = |completions: Vec<PendingCompletion>| {
            for (done, result) in completions {
                done(result);
            }
        };

        let inner = MemLogState {
            records: VecDeque::new(),
            bounds: LogBounds::default(),
            metrics: LogMetrics::default(),
            failure: None,
            completions: runtime::worker("axon-memory-log", complete),
        };
        Self { inner: Mutex::new(inner) }
    }

    /// Applies `change`, unless a call has failed before, and calls `done` with the result.
    fn change(&self, done: Completion, change: impl FnOnce(&mut MemLogState) -> Result<()>) {
        let mut inner = lock(&self.inner);
        if inner.failure.is_none() {
            inner.failure = change(&mut inner).err();
        }

        let result = inner.result();
        // Still under the lock, so that completions are queued in the order of the calls.
        let rejected = inner.completions.push((done, result)).err();
        drop(inner);

        // The worker has ended with its runtime, and calls no more completions.
        if let Some((done, _)) = rejected {
            done(Err(failed("the log worker has stopped")));
        }
    }
}

impl Default for MemLog {
    fn default() -> Self {
        Self::new()
    }
}

fn failed(message: &str) -> StorageError {
    let error = io::Error::new(io::ErrorKind::NotConnected, message);
    StorageError::io("cannot use", "the log in memory", &error)
}

impl MemLogState {
    /// Returns the first failure as an error.
    fn result(&self) -> Result<()> {
        match &self.failure {
            Some(error) => Err(error.clone()),
            None => Ok(()),
        }
    }
}

impl LogStore for MemLog {
    /// Returns an empty state: a log in memory starts empty.
    fn opened(&self) -> LogState {
        LogState::default()
    }

    fn append(&self, records: Vec<LogRecord>, done: Completion) {
        self.change(done, |inner| {
            for record in records {
                let appended = inner.bounds.append(record.index.0);
                appended.map_err(|reason| StorageError::mismatch("the log in memory", reason))?;
                inner.metrics.appended_entries += 1;
                inner.metrics.appended_bytes += record.payload.len() as u64;
                inner.records.push_back(record);
            }
            Ok(())
        });
    }

    /// Stores nothing: a vote is only read when a log is reopened, and this one never is.
    fn save_vote(&self, _vote: Bytes, done: Completion) {
        self.change(done, |_| Ok(()));
    }

    /// Stores nothing, like [`save_vote`](LogStore::save_vote).
    fn save_committed(&self, _committed: Bytes) {}

    fn truncate_after(&self, last: Option<LogIndex>, done: Completion) {
        self.change(done, |inner| {
            inner.bounds.truncate_after(last.map(|last| last.0));
            let end = inner.bounds.next.unwrap_or(0);
            let kept = inner.records.partition_point(|record| record.index.0 < end);
            inner.records.truncate(kept);
            Ok(())
        });
    }

    fn purge(&self, point: PurgePoint, done: Completion) {
        self.change(done, |inner| {
            inner.bounds.purge(point.upto.0);
            let purged = inner.records.partition_point(|record| record.index <= point.upto);
            inner.records.drain(..purged);
            Ok(())
        });
    }

    fn read(&self, range: Range<LogIndex>, bytes_max: usize) -> Result<Vec<LogRecord>> {
        let inner = lock(&self.inner);
        inner.result()?;

        let start = inner.records.partition_point(|record| record.index < range.start);
        let wanted = inner.records.range(start..).take_while(|record| record.index < range.end);

        let mut records = Vec::new();
        let mut bytes = 0;
        for record in wanted {
            bytes += record.payload.len();
            if bytes > bytes_max && !records.is_empty() {
                break;
            }
            records.push(record.clone());
        }
        Ok(records)
    }

    fn failure(&self) -> Option<StorageError> {
        lock(&self.inner).failure.clone()
    }

    fn metrics(&self) -> LogMetrics {
        lock(&self.inner).metrics
    }

    fn close(&self) {
        let mut inner = lock(&self.inner);
        inner.records.clear();
        inner.failure.get_or_insert_with(|| failed("the log is closed"));
    }
}
