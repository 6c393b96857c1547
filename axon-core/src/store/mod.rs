//! The key-value API.
//!
//! [`Store`] reads and writes single keys, runs a [`Transaction`], and creates the builders of all other calls: [`TxnRequest`]
//! (compares and changes several keys atomically), [`Query`] (reads ranges, page by page or as a
//! stream), [`Snapshot`] (consistent reads of the current or an earlier revision) and [`Watch`] (delivers
//! changes). [`Typed`] encodes and decodes values, and [`Live`] is a map in memory that follows the store.

mod compact;
mod conditional;
mod cursor;
mod election;
mod lease;
mod leases;
mod live;
mod lock;
mod put;
mod query;
mod queue;
mod scan;
mod snapshot;
mod stream;
mod transact;
mod transaction;
mod txn;
mod typed;
mod undo;
mod watch;

pub use crate::machine::commands::PutOutcome as Written;
pub use crate::mvcc::watch::{
    ProgressRequester, Reservation, WatchBudget, WatchChange, WatchEvent,
};
pub use conditional::{Expect, Swap};
pub use cursor::Cursor;
pub use election::{Election, Leadership};
pub use lease::Lease;
pub use leases::{LEASE_LIMIT_MAX, LeaseStatus, Leases};
pub use live::Live;
pub use lock::{LockGuard, LockRequest};
pub use put::PutRequest;
pub use query::{Counted, LIMIT_DEFAULT, LIMIT_MAX, Listing, PAGE_BYTES_MAX, Page, Query};
pub use scan::Child;
pub use snapshot::{KeyVersion, Snapshot};
pub use stream::KeyValueStream;
pub use transact::RESULT_BYTES_MAX;
pub use transaction::{PendingPut, Transaction};
pub use txn::{OpResult, TxnRequest, TxnResult};
pub use typed::{Codec, Json, Typed, TypedTransaction};
pub use undo::{Restore, SkipReason, Skipped, UNDO_BYTES_MAX, Undo, UndoPlan};
pub use watch::{Watch, Watcher};

use crate::access::{Author, Edit, NAME_BYTES_MAX};
use crate::error::{Error, ErrorOutcome};
use crate::lifecycle::handle::Handle;
use crate::machine::commands::idempotency::KEY_BYTES_MAX;
use crate::machine::commands::{
    Authored, Command, Delete, DeleteOutcome, EditAccess, Idempotent, Outcome, RangeTooLarge,
    check_key_value, check_len,
};
use crate::mvcc::View;
use crate::raft::replica::Replica;
use crate::runtime::TaskRuntime;
use crate::runtime::codec;
use crate::types::{KeyRange, KeyValue, Revision, key_bytes};
use bytes::Bytes;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use xxhash_rust::xxh3::xxh3_128;

/// How fresh a read must be.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReadConsistency {
    /// Sees every write that was acknowledged by any replica before the read began.
    #[default]
    Linearizable,
    /// Sees at least this revision.
    AtLeast(Revision),
    /// Sees what this replica has applied. It may be stale, and older after a restart than before.
    Local,
}

/// What a delete did.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Deleted {
    /// The store's revision after it; unchanged when the key was absent.
    pub revision: Revision,
    /// Whether the key existed.
    pub existed: bool,
}

/// What a range delete did.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeletedRange {
    /// The store's revision after it; unchanged when there was nothing to delete.
    pub revision: Revision,
    /// How many keys were removed.
    pub deleted: u64,
}

/// The longest idempotency key, in bytes.
pub const IDEMPOTENCY_KEY_BYTES_MAX: usize = 128;
const _: () =
    assert!(IDEMPOTENCY_KEY_BYTES_MAX + 6 + NAME_BYTES_MAX <= KEY_BYTES_MAX, "see `stored_key`");

/// A handle on the replicated store. Cheap to clone.
#[derive(Clone)]
pub struct Store {
    inner: Arc<Handle>,
    consistency: ReadConsistency,
    timeout: Duration,
    /// Set by [`with_idempotency_key`](Self::with_idempotency_key).
    idempotency_key: Option<Bytes>,
    /// Set by [`as_user`](Self::as_user).
    user: Option<Arc<str>>,
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store")
            .field("replica", &self.inner.config().name)
            .field("consistency", &self.consistency)
            .field("timeout", &self.timeout)
            .finish_non_exhaustive()
    }
}

impl Store {
    pub(crate) fn new(inner: Arc<Handle>, timeout: Duration) -> Self {
        let consistency = ReadConsistency::default();
        Self { inner, consistency, timeout, idempotency_key: None, user: None }
    }

    /// Returns a handle that reads with `consistency`.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// use axon_core::ReadConsistency;
    ///
    /// let written = store.put("a", "1").await?;
    /// let at_least = store.with_consistency(ReadConsistency::AtLeast(written.revision));
    /// assert!(at_least.get("a").await?.is_some());
    /// # Ok(()) }
    /// ```
    pub fn with_consistency(&self, consistency: ReadConsistency) -> Self {
        Self { consistency, ..self.clone() }
    }

    /// Returns a handle whose calls fail after `timeout`.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// let patient = store.with_timeout(std::time::Duration::from_secs(30));
    /// patient.put("a", "1").await?;
    /// # Ok(()) }
    /// ```
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout, ..self.clone() }
    }

    /// Returns a handle for one write that is applied once, however often and by whichever client it is
    /// sent under `key`: a repeated write returns the result of the first one. A different write under
    /// the same key is rejected.
    ///
    /// Each [user](Self::as_user) has keys of its own. The cluster stores the latest 1,000,000 keys for 24 h; after that a key can be used again. A
    /// write that is rejected, or whose condition is false, does not use up its key. [`Store`] retries within a call by
    /// itself: that needs no key. Locks, elections and undo ignore the key.
    ///
    /// # Errors
    /// [`Error::EmptyKey`]; [`Error::TooLarge`] over [`IDEMPOTENCY_KEY_BYTES_MAX`]. The writes of the
    /// handle: [`Error::IdempotencyMismatch`].
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// use axon_core::Error;
    ///
    /// let order = store.with_idempotency_key("order 7")?;
    /// let first = order.put("stock", "41").await?;
    /// assert_eq!(order.put("stock", "41").await?, first);
    /// assert_eq!(order.put("stock", "40").await, Err(Error::IdempotencyMismatch));
    /// # Ok(()) }
    /// ```
    pub fn with_idempotency_key(&self, key: impl AsRef<[u8]>) -> Result<Self, Error> {
        let key = key_bytes(key);
        if key.is_empty() {
            return Err(Error::EmptyKey);
        }
        check_len("idempotency key", key.len(), IDEMPOTENCY_KEY_BYTES_MAX)?;
        Ok(Self { idempotency_key: Some(key), ..self.clone() })
    }

    /// Returns a handle whose writes name `user`: in the history ([`KeyVersion`]) and to watchers
    /// ([`WatchEvent`]). The user [owns](Snapshot::lease_owner) the leases that it creates. The handle does not check
    /// what the user may do.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// store.as_user("ada").put("color", "red").await?;
    /// let versions = store.snapshot().await?.history(b"color", None, 1)?;
    /// assert_eq!(versions[0].user.as_deref(), Some("ada"));
    /// # Ok(()) }
    /// ```
    pub fn as_user(&self, user: impl Into<Arc<str>>) -> Self {
        Self { user: Some(user.into()), ..self.clone() }
    }

    /// Stores `value` under `key`. Await the returned request, which returns once a majority has it on disk;
    /// [`lease`](PutRequest::lease) and [`ttl`](PutRequest::ttl) let the key expire.
    ///
    /// Not cancel safe: if the future is dropped, the write may still be applied, but only once.
    ///
    /// # Errors
    /// [`Error::EmptyKey`], [`Error::TooLarge`]. After other errors the write may have been applied:
    /// [`Error::outcome`] reports whether that is known.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// let first = store.put("color", "red").await?;
    /// let second = store.put("color", "blue").await?;
    /// assert_eq!(second.previous, Some(first.revision));
    /// # Ok(()) }
    /// ```
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> PutRequest {
        PutRequest::unconditional(self.clone(), key_bytes(key), value.into())
    }

    /// Reads `key`.
    ///
    /// Cancel safe. May read from the disk.
    ///
    /// # Errors
    /// [`Error::NoLeader`], [`Error::NoQuorum`], [`Error::NotReady`] or [`Error::Timeout`] if the [`ReadConsistency`]
    /// cannot be met in time; the cause if the replica has stopped.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// store.put("color", "red").await?;
    /// let found = store.get("color").await?.expect("just stored");
    /// assert_eq!((found.value.as_ref(), found.version), (b"red".as_slice(), 1));
    /// assert_eq!(store.get("shape").await?, None);
    /// # Ok(()) }
    /// ```
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<KeyValue>, Error> {
        let key = key.as_ref();
        self.check_key(key)?;
        self.snapshot().await?.get(key)
    }

    /// Removes `key`, if it exists. Returns once a majority has that on disk.
    ///
    /// Not cancel safe: if the future is dropped, the delete may still be applied.
    ///
    /// # Errors
    /// As [`put`](Self::put).
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// store.put("color", "red").await?;
    /// assert!(store.delete("color").await?.existed);
    /// assert!(!store.delete("color").await?.existed);
    /// # Ok(()) }
    /// ```
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<Deleted, Error> {
        match self.runtime().run(self.write(Delete { key: key_bytes(key) })).await? {
            Outcome::Deleted(DeleteOutcome { revision, previous }) => {
                Ok(Deleted { revision, existed: previous.is_some() })
            }
            other => Err(unexpected(&other)),
        }
    }

    /// Creates a query of the keys that start with `prefix`.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// store.put("user/1", "ada").await?;
    /// store.put("visits", "7").await?;
    /// let users = store.prefix("user/").page().await?;
    /// assert_eq!((users.items.len(), users.next), (1, None));
    /// # Ok(()) }
    /// ```
    pub fn prefix(&self, prefix: impl AsRef<[u8]>) -> Query {
        self.range(KeyRange::prefix(prefix))
    }

    /// Creates a query of the keys in `range`; [`KeyRange::all`] selects every key.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// use axon_core::KeyRange;
    ///
    /// store.put("a", "1").await?;
    /// assert_eq!(store.range(KeyRange::all()).count().await?.count, 1);
    /// # Ok(()) }
    /// ```
    pub fn range(&self, range: KeyRange) -> Query {
        Query::new(self.clone(), range)
    }

    /// Creates a watch of one key. [`Query::watch`] watches prefixes and ranges.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// use axon_core::{WatchChange, WatchEvent};
    /// use futures_util::StreamExt;
    ///
    /// let mut changes = store.watch("color").start().await?;
    /// let written = store.put("color", "red").await?;
    /// match changes.next().await.expect("it does not end by itself")? {
    ///     WatchEvent::Batch { revision, changes, .. } => {
    ///         assert_eq!(revision, written.revision);
    ///         let WatchChange::Put { key_value, .. } = &changes[0] else { panic!("it was a put") };
    ///         assert_eq!(key_value.value.as_ref(), b"red");
    ///     }
    ///     other => panic!("{other:?}"),
    /// }
    /// # Ok(()) }
    /// ```
    pub fn watch(&self, key: impl AsRef<[u8]>) -> Watch {
        Watch::new(self.clone(), KeyRange::key(key))
    }

    /// Creates a transaction of compares and operations, which takes one round trip. To compute with what it reads, use
    /// [`transact`](Self::transact).
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// use axon_core::Op;
    ///
    /// let done = store.txn().then([Op::put("a", "1"), Op::put("b", "2")]).commit().await?;
    /// let (a, b) = (store.get("a").await?, store.get("b").await?);
    /// assert!(a.is_some_and(|a| b.is_some_and(|b| a.mod_revision == b.mod_revision)));
    /// assert!(done.succeeded);
    /// # Ok(()) }
    /// ```
    pub fn txn(&self) -> TxnRequest {
        TxnRequest::new(self.clone())
    }

    /// Returns a snapshot of the store, for reads that must be consistent with each other.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// use axon_core::KeyRange;
    ///
    /// store.put("a", "1").await?;
    /// let snapshot = store.snapshot().await?;
    /// store.put("b", "2").await?;
    /// assert_eq!(snapshot.page(&KeyRange::all(), 10, 1 << 20)?.len(), 1);
    /// # Ok(()) }
    /// ```
    pub async fn snapshot(&self) -> Result<Snapshot, Error> {
        self.runtime().run(self.take_snapshot()).await
    }

    async fn take_snapshot(&self) -> Result<Snapshot, Error> {
        let (replica, left) = self.replica(self.join_timeout()).await?;
        match self.consistency {
            ReadConsistency::Linearizable => {
                replica.linearize(left).await?;
            }
            ReadConsistency::AtLeast(revision) => {
                self.await_revision(&replica, revision, left).await?;
            }
            ReadConsistency::Local => {}
        }
        if let Some(fault) = replica.fault() {
            return Err(fault);
        }
        Ok(Snapshot::new(replica.reader().view(), replica.id()))
    }

    /// Returns a snapshot of the store at `revision`. Waits for the revision on a replica that is
    /// behind.
    ///
    /// The content of a revision never changes. So a replica that has applied it answers without the
    /// leader, whatever the read consistency of this handle.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// [`Error::Compacted`]; [`Error::FutureRevision`] when the revision does not exist yet.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// let first = store.put("a", "1").await?;
    /// store.delete("a").await?;
    /// let then = store.snapshot_at(first.revision).await?;
    /// assert!(then.get(b"a")?.is_some());
    /// # Ok(()) }
    /// ```
    pub async fn snapshot_at(&self, revision: Revision) -> Result<Snapshot, Error> {
        self.runtime().run(self.take_snapshot_at(revision)).await
    }

    async fn take_snapshot_at(&self, revision: Revision) -> Result<Snapshot, Error> {
        let (replica, left) = self.replica(self.timeout).await?;
        let view = self.view_of(&replica, revision, left).await?;
        Snapshot::of(view, revision, replica.id())
    }

    /// Returns the revision that the store had at `time`.
    ///
    /// The time of a revision is the leader's wall clock when it was proposed, in milliseconds, and the same on every
    /// replica. Times never decrease. They are information only: no guarantee depends on them.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// [`Error::Compacted`] if that revision is compacted; and as [`get`](Self::get).
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// use std::time::{Duration, SystemTime};
    ///
    /// store.put("a", "1").await?;
    /// let then = store.revision_at(SystemTime::now() - Duration::from_secs(600)).await?;
    /// assert_eq!(store.snapshot_at(then).await?.get("a")?, None);
    /// # Ok(()) }
    /// ```
    pub async fn revision_at(&self, time: SystemTime) -> Result<Revision, Error> {
        let snapshot = self.snapshot().await?;
        self.scan(move || snapshot.revision_at(time)).await
    }

    /// Runs `read`, a long read of a [`Snapshot`], on a thread that may block. A few such reads run at a time, and the
    /// others wait their turn.
    ///
    /// Cancel safe: a read that has begun ends by itself.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// let snapshot = store.snapshot().await?;
    /// let keys = store.scan(move || snapshot.count(&axon_core::KeyRange::all())).await?;
    /// assert_eq!(keys, 0);
    /// # Ok(()) }
    /// ```
    pub async fn scan<T: Send + 'static>(&self, read: impl FnOnce() -> T + Send + 'static) -> T {
        self.runtime().run(self.inner.scans().run(read)).await
    }

    /// Returns the replica's runtime: every public call is polled in it.
    fn runtime(&self) -> &TaskRuntime {
        self.inner.runtime()
    }

    /// Returns a handle for several calls of one operation: without an idempotency key, which is for one write.
    fn plain(&self) -> Self {
        let consistency = ReadConsistency::Linearizable;
        Self { consistency, idempotency_key: None, ..self.clone() }
    }

    /// Returns the replica, and the rest of the timeout. If the replica is still joining, waits for it up to
    /// `join_timeout`.
    async fn replica(&self, join_timeout: Duration) -> Result<(Arc<Replica>, Duration), Error> {
        let (replica, waited) = self.inner.replica_within(join_timeout).await?;
        Ok((replica, self.timeout.saturating_sub(waited)))
    }

    /// Returns how long a read may wait for this replica to join: a local read does not wait.
    fn join_timeout(&self) -> Duration {
        match self.consistency {
            ReadConsistency::Local => Duration::ZERO,
            ReadConsistency::Linearizable | ReadConsistency::AtLeast(_) => self.timeout,
        }
    }

    /// Returns a view that has `revision`, or else one as fresh as a linearizable read.
    async fn view_of(
        &self,
        replica: &Replica,
        revision: Revision,
        timeout: Duration,
    ) -> Result<View, Error> {
        if replica.reader().view().revision() < revision {
            tokio::select! {
                reached = self.await_revision(replica, revision, timeout) => reached?,
                linearized = replica.linearize(timeout) => linearized.map(drop)?,
            }
        }
        match replica.fault() {
            Some(fault) => Err(fault),
            None => Ok(replica.reader().view()),
        }
    }

    async fn await_revision(
        &self,
        replica: &Replica,
        revision: Revision,
        timeout: Duration,
    ) -> Result<(), Error> {
        let mut applied = replica.reader().applied();
        let reached = async {
            while replica.reader().view().revision() < revision {
                if applied.changed().await.is_err() {
                    return Err(Error::ShutDown);
                }
            }
            Ok(())
        };
        let late = Error::Timeout { waited: self.timeout, outcome: ErrorOutcome::NotApplied };
        tokio::time::timeout(timeout, reached).await.unwrap_or(Err(late))
    }

    pub(crate) async fn edit_access(&self, author: Author, edit: Edit) -> Result<(), Error> {
        self.runtime().run(self.write(EditAccess { edit, author })).await.map(drop)
    }

    async fn write(&self, command: impl Into<Command>) -> Result<Outcome, Error> {
        self.write_step(command.into(), 0).await
    }

    /// Proposes one step of a write that has several; the first is step 0.
    async fn write_step(&self, command: Command, step: u32) -> Result<Outcome, Error> {
        command.check(&self.inner.config().limits)?;
        let command = match &self.idempotency_key {
            None => command,
            Some(key) => with_key(self.user.as_deref().unwrap_or_default(), key, step, command),
        };
        let command = match &self.user {
            None => command,
            Some(user) => Authored { user: (**user).into(), command: Box::new(command) }.into(),
        };
        let (replica, left) = self.replica(self.timeout).await?;
        match self.inner.session().write(&replica, command, left).await? {
            Outcome::KeyReused => Err(Error::IdempotencyMismatch),
            Outcome::RangeTooLarge(RangeTooLarge { limit, bytes }) => {
                Err(Error::RangeTooLarge { what: if bytes { "bytes" } else { "keys" }, limit })
            }
            Outcome::Refused(reason) => Err(Error::Refused { reason }),
            Outcome::LeaseExists(lease) => Err(Error::LeaseExists { lease }),
            Outcome::LeaseNotFound(lease) => Err(Error::LeaseNotFound { lease }),
            Outcome::KeyNotFound => Err(Error::KeyNotFound),
            Outcome::NotANumber => Err(Error::NotANumber),
            Outcome::Overflow => Err(Error::Overflow),
            outcome => Ok(outcome),
        }
    }

    fn check_key(&self, key: &[u8]) -> Result<(), Error> {
        check_key_value(key, &[], &self.inner.config().limits)
    }
}

/// Wraps a step of a write so that it is applied once under the `key` of `user`, who may be empty.
fn with_key(user: &str, key: &Bytes, step: u32, command: Command) -> Command {
    let fingerprint = xxh3_128(&codec::encode(&command));
    Idempotent { key: stored_key(user, key, step), fingerprint, command: Box::new(command) }.into()
}

/// Returns the idempotency key of a step as the state machine stores it.
fn stored_key(user: &str, key: &Bytes, step: u32) -> Bytes {
    // With their lengths, no two sets of parts are equal.
    let lengths = [user.len() as u8, key.len() as u8];
    [&lengths, user.as_bytes(), key, &step.to_be_bytes()].concat().into()
}

fn unexpected(outcome: &Outcome) -> Error {
    Error::Halted { cause: format!("unexpected outcome: {outcome:?}") }
}
