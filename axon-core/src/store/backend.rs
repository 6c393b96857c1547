//! What a [`Store`](super::Store) needs from a replica or a connection.
//!
//! Calls are polled in the backend's [runtime](Backend::runtime), and may be dropped at any await.

use super::undo::{Restore, Skipped, Undo};
use super::{
    Contention, Counted, Cursor, KeyValueStream, KeyVersion, LeaseStatus, Listing, Page,
    ReadConsistency, WatchStart, Watcher, WriteRequest, WriteResult,
};
use crate::error::{Error, ErrorOutcome};
use crate::runtime::{self, TaskRuntime};
use crate::types::{KeyRange, KeyValue, LeaseId, Revision};
use crate::watch::Interest;
use async_trait::async_trait;
use bytes::Bytes;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::time::Instant;

type Result<T> = std::result::Result<T, Error>;

/// The calls on which the whole API is built. Their meaning and errors are those of the public calls that use them.
#[async_trait]
pub(crate) trait Backend: Debug + Send + Sync {
    fn runtime(&self) -> &TaskRuntime;
    fn contention(&self) -> &Contention;
    /// Returns the longest key, as far as that is known here.
    fn key_bytes_max(&self) -> usize;

    /// Waits until it has moved on to a restored cluster. Only a client does.
    async fn restored(&self) {
        std::future::pending::<()>().await;
    }

    /// Applies a write once.
    async fn write(&self, request: WriteRequest) -> Result<WriteResult>;
    async fn compact(&self, reading: Reading, revision: Revision) -> Result<()>;

    /// Returns the revision that `reading` sees, and the backend that reads it from now on.
    async fn pin(self: Arc<Self>, reading: Reading) -> Result<(Revision, Arc<dyn Backend>)>;
    async fn get(&self, reading: Reading, key: &[u8]) -> Result<Option<KeyValue>>;
    /// Reads a page. Without a `delimiter` it has no children; with one, the range is a prefix.
    async fn list(&self, reading: Reading, read: &RangeRead, delimiter: Bytes) -> Result<Listing>;
    /// Reads the places in the queue of the lock or the election `name`, without their values, first
    /// come first.
    async fn places(&self, reading: Reading, name: Bytes) -> Result<Page>;
    async fn count(&self, reading: Reading, read: &RangeRead) -> Result<Counted>;
    async fn stream(self: Arc<Self>, reading: Reading, read: RangeRead) -> Result<KeyValueStream>;
    async fn watch(
        self: Arc<Self>,
        reading: Reading,
        interest: Interest,
        start: WatchStart,
    ) -> Result<Watcher>;

    /// Reads up to `limit` versions of `key` before the revision `below`, newest first.
    async fn history(
        &self,
        reading: Reading,
        key: Bytes,
        below: Revision,
        limit: usize,
    ) -> Result<Vec<KeyVersion>>;
    async fn revision_at(&self, reading: Reading, time: SystemTime) -> Result<Revision>;
    /// Returns when the revision that `reading` sees was made.
    async fn time(&self, reading: Reading) -> Result<Option<SystemTime>>;
    /// Returns the revision at which it is planned, the keys to restore and those to skip.
    async fn plan_undo(
        &self,
        reading: Reading,
        undo: Undo,
    ) -> Result<(Revision, Vec<Restore>, Vec<Skipped>)>;
    /// Returns the revision and the memo of the commit under `user`'s idempotency `key`, if there was one.
    async fn committed(
        &self,
        reading: Reading,
        user: Option<&str>,
        key: &Bytes,
    ) -> Result<Option<(Revision, Bytes)>>;

    /// Returns a backend whose writes need no authorization, if those of this one do.
    fn trusted(&self) -> Option<Arc<dyn Backend>> {
        None
    }

    /// Returns the times of each lease, after keeping it alive if `renew` is set; `None` for one that has ended.
    async fn lease_times(
        &self,
        timeout: Duration,
        ids: &[LeaseId],
        renew: bool,
    ) -> Result<Vec<Option<LeaseStatus>>>;
    async fn lease_ids(
        &self,
        reading: Reading,
        after: Option<LeaseId>,
        limit: usize,
    ) -> Result<Vec<LeaseId>>;
    async fn lease_keys(
        &self,
        reading: Reading,
        id: LeaseId,
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Bytes>>;
}

/// Which state a read sees, and how long it may take.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Reading {
    pub(crate) consistency: ReadConsistency,
    /// The revision to read. With it, the consistency does not matter.
    pub(crate) at: Option<Revision>,
    pub(crate) timeout: Duration,
}

/// The settings of a [`Query`](super::Query).
#[derive(Debug, Clone)]
pub(crate) struct RangeRead {
    pub(crate) range: KeyRange,
    pub(crate) limit: usize,
    pub(crate) bytes_max: usize,
    pub(crate) reverse: bool,
    pub(crate) keys_only: bool,
    pub(crate) cursor: Option<Cursor>,
}

/// The deadline of a call.
#[derive(Clone, Copy)]
pub(crate) struct Deadline {
    at: Instant,
    timeout: Duration,
}

impl Deadline {
    /// Returns the time that is left.
    pub(crate) fn left(self) -> Duration {
        self.at.saturating_duration_since(runtime::now())
    }

    pub(crate) fn after(timeout: Duration) -> Self {
        Self { at: runtime::now() + timeout, timeout }
    }

    pub(crate) fn check(self) -> Result<()> {
        if runtime::now() < self.at { Ok(()) } else { Err(self.error()) }
    }

    /// Returns the error of a read that has missed it.
    pub(crate) fn error(self) -> Error {
        Error::Timeout { waited: self.timeout, outcome: ErrorOutcome::NotApplied }
    }
}
