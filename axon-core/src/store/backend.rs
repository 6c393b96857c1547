//! What a [`Store`](super::Store) needs from a replica or a connection.
//!
//! Calls are polled in the backend's [runtime](Backend::runtime), and may be dropped at any await.

use super::{
    Contention, Counted, Cursor, Fetched, HeldLeases, KeyValueStream, KeyVersion, LeaseStatus,
    Listing, Page, PlannedUndo, ReadConsistency, StoredCommit, Undo, WatchStart, Watcher,
    WriteRequest, WriteResult,
};
use crate::error::{Error, ErrorOutcome};
use crate::runtime::{self, PendingProbes, TaskRuntime};
use crate::types::{KeyRange, KeyValue, LeaseId, Revision};
use crate::watch::Interest;
use async_trait::async_trait;
use bytes::Bytes;
use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, SystemTime};
use tokio::time::Instant;

type Result<T> = std::result::Result<T, Error>;

/// The calls on which the whole API is built. They have the meaning and the errors of the public
/// calls that use them.
#[async_trait]
pub(crate) trait Backend: Debug + Send + Sync {
    /// Returns the runtime in which the other calls must be polled.
    fn runtime(&self) -> &TaskRuntime;

    /// Returns the queues in which this backend's conflicting transactions wait.
    fn contention(&self) -> &Contention;

    /// Returns the leases to release at a shutdown. Only a replica has any.
    fn held_leases(&self) -> Option<&HeldLeases> {
        None
    }

    /// Counts a lease that a handle has lost, and records `text` as an event. Only a replica can.
    fn record_lease_loss(&self, _text: String) {}

    /// Returns the metric that counts the invalid keys of live views. Only a replica reports it.
    fn invalid_live_keys(&self) -> Arc<AtomicU64> {
        Arc::default()
    }

    /// Returns the probes that wait for the service's runtimes. Only a replica reports them.
    fn pending_probes(&self) -> PendingProbes {
        PendingProbes::default()
    }

    /// Returns the length above which a key can be rejected without asking the cluster.
    fn key_bytes_max(&self) -> usize;

    /// Returns a backend whose writes skip authorization, or `None` if there is nothing to skip.
    fn trusted(&self) -> Option<Arc<dyn Backend>> {
        None
    }

    /// Returns the backend of all keys, if this is that of a namespace.
    fn without_namespace(&self) -> Option<Arc<dyn Backend>> {
        None
    }

    /// Waits until the backend has switched to a restored cluster. Only a client ever does.
    async fn restored(&self) {
        std::future::pending::<()>().await;
    }

    /// Applies a write once.
    async fn write(&self, request: WriteRequest) -> Result<WriteResult>;

    /// Compacts the history before `revision`.
    async fn compact(&self, options: ReadOptions, revision: Revision) -> Result<()>;

    /// Takes a snapshot of the state that `options` select.
    async fn pin(self: Arc<Self>, options: ReadOptions) -> Result<PinnedState>;

    /// Reads one key.
    async fn get(&self, options: ReadOptions, key: &[u8]) -> Result<Option<KeyValue>>;

    /// Reads `keys` at one revision.
    async fn get_many(&self, options: ReadOptions, keys: &[Bytes]) -> Result<Fetched>;

    /// Reads a page. With an empty `delimiter` the page has no children. With any other, the range
    /// must be a prefix.
    async fn list(
        &self,
        options: ReadOptions,
        read: &RangeRead,
        delimiter: Bytes,
    ) -> Result<Listing>;

    /// Reads `part` of the queue of the lock or the election `name`, oldest first and without
    /// values.
    async fn lock_keys(&self, options: ReadOptions, name: Bytes, part: QueuePart) -> Result<Page>;

    /// Counts the keys of a range. Ignores the limits in `read`.
    async fn count(&self, options: ReadOptions, read: &RangeRead) -> Result<Counted>;

    /// Streams the key-values of a range. Ignores the limits in `read`.
    async fn stream(
        self: Arc<Self>,
        options: ReadOptions,
        read: RangeRead,
    ) -> Result<KeyValueStream>;

    /// Starts a watch.
    async fn watch(
        self: Arc<Self>,
        options: ReadOptions,
        interest: Interest,
        start: WatchStart,
    ) -> Result<Watcher>;

    /// Reads up to `limit` versions of `key` before the revision `below`, newest first.
    async fn history(
        &self,
        options: ReadOptions,
        key: Bytes,
        below: Revision,
        limit: usize,
    ) -> Result<Vec<KeyVersion>>;

    /// Returns the revision that the store had at `time`.
    async fn revision_at(&self, options: ReadOptions, time: SystemTime) -> Result<Revision>;

    /// Returns when the revision that `options` select was made.
    async fn time(&self, options: ReadOptions) -> Result<Option<SystemTime>>;

    /// Determines which keys an undo would restore, and which it would skip.
    async fn plan_undo(&self, options: ReadOptions, undo: Undo) -> Result<PlannedUndo>;

    /// Returns the revision and the stored result of the commit that has used `user`'s idempotency
    /// `key`, if there is one.
    async fn committed(
        &self,
        options: ReadOptions,
        user: Option<&str>,
        key: &Bytes,
    ) -> Result<Option<StoredCommit>>;

    /// Applies `op` to each lease, and returns its status: `None` if it has ended.
    async fn lease_times(
        &self,
        timeout: Duration,
        ids: &[LeaseId],
        op: LeaseOp,
    ) -> Result<Vec<Option<LeaseStatus>>>;

    /// Reads the ids of up to `limit` leases that follow `after`, in order.
    async fn lease_ids(
        &self,
        options: ReadOptions,
        after: Option<LeaseId>,
        limit: usize,
    ) -> Result<Vec<LeaseId>>;

    /// Reads up to `limit` keys of the lease `id` that follow `after`, in order.
    async fn lease_keys(
        &self,
        options: ReadOptions,
        id: LeaseId,
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Bytes>>;
}

/// Which lock keys of a queue are read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QueuePart {
    /// All of them.
    All,
    /// The first one, the one with this token if there is one, and the last one before that token.
    Around(Revision),
}

impl QueuePart {
    /// Only the first lock key: none has this token.
    pub(crate) const HEAD: Self = Self::Around(Revision(0));
}

/// A request about a lease, which the leader answers from memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LeaseOp {
    /// Renews the lease.
    KeepAlive,
    /// Only reads its remaining time.
    TimeToLive,
}

/// Which state a read sees, and how long it may take.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReadOptions {
    pub(crate) consistency: ReadConsistency,
    /// The revision to read. With it, the consistency does not matter.
    pub(crate) at: Option<Revision>,
    /// With `at`: leaves out the keys that are due at this time of the expiry clock. 0, unless the
    /// read continues one of the current state that has left them out.
    pub(crate) expired_upto: u64,
    pub(crate) timeout: Duration,
}

impl ReadOptions {
    /// Selects the current state.
    #[cfg(feature = "replica")]
    pub(crate) fn current(consistency: ReadConsistency, timeout: Duration) -> Self {
        Self { consistency, at: None, expired_upto: 0, timeout }
    }
}

/// The state that a snapshot reads.
pub(crate) struct PinnedState {
    pub(crate) revision: Revision,
    /// See [`ReadOptions::expired_upto`].
    pub(crate) expired_upto: u64,
    /// The minimum version of the service.
    pub(crate) minimum_version: u32,
    /// The backend for the reads of the snapshot.
    pub(crate) backend: Arc<dyn Backend>,
}

/// The settings of a [`Query`](super::Query).
#[derive(Debug, Clone)]
pub(crate) struct RangeRead {
    pub(crate) range: KeyRange,
    pub(crate) limit: usize,
    pub(crate) bytes_max: usize,
    pub(crate) reverse: bool,
    pub(crate) keys_only: bool,
    pub(crate) skip_locks: bool,
    pub(crate) cursor: Option<Cursor>,
}

/// The deadline of a call. Keeps the original timeout for its error.
#[derive(Clone, Copy)]
pub(crate) struct Deadline {
    at: Instant,
    timeout: Duration,
}

impl Deadline {
    /// Returns the deadline that is `timeout` from now.
    pub(crate) fn after(timeout: Duration) -> Self {
        Self { at: runtime::now() + timeout, timeout }
    }

    /// Returns the time that is left.
    pub(crate) fn left(self) -> Duration {
        self.at.saturating_duration_since(runtime::now())
    }

    /// Returns how long a write may wait in a queue. It gives up early, because a write that begins
    /// just before its deadline would have an unknown outcome.
    pub(crate) fn left_to_queue(self) -> Duration {
        self.left() / 8 * 7
    }

    /// Fails if the deadline has passed.
    pub(crate) fn check(self) -> Result<()> {
        if runtime::now() < self.at { Ok(()) } else { Err(self.error()) }
    }

    /// Returns the error for a call that has missed the deadline without writing anything.
    pub(crate) fn error(self) -> Error {
        Error::timeout(self.timeout, ErrorOutcome::NotApplied)
    }
}
