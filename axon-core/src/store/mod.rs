//! The key-value API.
//!
//! [`Store`] reads and writes single keys, and is the entry point to everything else:
//!
//! * [`TxnRequest`] compares and changes several keys atomically, in one round trip
//!   (`txn_request.rs`).
//! * [`Transaction`] reads, computes and writes in a closure that runs again after a conflict
//!   (`optimistic/`).
//! * [`Query`] reads a range, [`Snapshot`] reads one revision, and [`Watch`] delivers changes.
//! * [`Lease`] keeps itself alive (`lease_handle.rs`), while [`Leases`] leaves that to the caller
//!   (`lease_by_id.rs`). A [`Registration`] is a leased key that comes back. Locks and elections
//!   are queues of leased keys (`queue.rs`).
//! * [`Typed`] encodes and decodes values, and [`Live`] is a map in memory that follows the store.
//!
//! All of this is written once, on top of the few calls of a [`Backend`]. The backend is either a
//! replica in this process (`local`) or a connection to a cluster (`client`).
//!
//! The caller may have no runtime, or a paused clock. So whatever reads the time, starts a timer or
//! calls the backend does so within the backend's runtime: a future in `runtime().run(..)`, and a
//! function in `runtime().poll(..)`.

// rustdoc lists the methods in the order of these modules, and blank lines keep rustfmt from
// sorting them.
mod basics;
mod batches;
mod conditional;
mod namespace;
mod ops;
mod optimistic;
mod put;
mod txn_request;
mod typed;

mod election;
mod leader_loop;
mod lease_handle;
mod lock;
mod registration;
mod service;

mod backend;
mod compact;
pub(crate) mod cursor;
mod delete_range;
mod lease_by_id;
mod lease_keeper;
mod live;
mod query;
mod queue;
mod snapshot;
mod stream;
pub(crate) mod undo;
mod watch;
mod write;

pub use backend::QueuePart;
pub(crate) use backend::{Backend, Deadline, LeaseOp, PinnedState, RangeRead, ReadOptions};
pub use batches::{Fetched, WrittenMany};
pub use conditional::{Expect, Swap};
pub use cursor::Cursor;
pub use election::{Election, Leadership};
pub use lease_by_id::{LEASE_LIMIT_MAX, LeaseStatus, Leases};
pub(crate) use lease_handle::HeldLeases;
pub use lease_handle::Lease;
pub use live::{Entries, Index, IndexEntries, Live, LiveStatus};
pub use lock::{LockGuard, LockRequest};
pub use namespace::Selection;
pub use ops::{Compare, Expiry, Op};
pub(crate) use optimistic::Contention;
pub use optimistic::{PendingPut, RESULT_BYTES_MAX, Transacted, Transaction};
pub use put::PutRequest;
#[cfg(feature = "replica")]
pub(crate) use query::check_page_limit;
pub use query::{
    Child, Counted, LIMIT_DEFAULT, LIMIT_MAX, Listing, PAGE_BYTES_MAX, Page, Query, ReadOnly,
    WholeRange,
};
pub use registration::{Registration, RegistrationEvent};
#[cfg(feature = "replica")]
pub(crate) use snapshot::history_end;
pub use snapshot::{KeyVersion, Snapshot};
pub use stream::KeyValueStream;
pub use txn_request::{Applied, OpResult, TxnRequest, TxnResult};
pub use typed::{
    Codec, Json, Typed, TypedEvent, TypedQuery, TypedTransaction, TypedWatch, UnknownFields,
};
pub(crate) use undo::PlannedUndo;
pub use undo::{Restore, SkipReason, Skipped, UNDO_BYTES_MAX, Undo, UndoPlan};
pub(crate) use watch::WatchStart;
pub use watch::{Watch, Watcher};
pub use write::{
    Deleted, DeletedRange, IdempotencyKey, StoredCommit, Write, WriteRequest, WriteResult, Written,
};

use crate::error::{ConfigError, Error, Limit, check_len};
use crate::runtime::{HostRuntime, TIMEOUT_MAX, TaskRuntime};
use crate::types::{Revision, key_bytes};
use bytes::Bytes;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_64;

/// How fresh a read must be.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReadConsistency {
    /// Sees every write that was acknowledged by any replica before the read began.
    #[default]
    Linearizable,
    /// Sees at least this revision.
    AtLeast(Revision),
    /// Sees what this replica has applied. That may be stale, and may go back after a restart. A
    /// client sees what its node has applied, but never less than it has seen or written before.
    Local,
}

/// The longest idempotency key, in bytes.
pub const IDEMPOTENCY_KEY_BYTES_MAX: usize = 128;
/// How long the cluster stores an idempotency key.
pub const IDEMPOTENCY_KEY_LIFETIME: Duration = Duration::from_hours(24);
/// The start of a retry key: an idempotency key that a client makes up for the attempts of one
/// call. Such keys take none of the space of the others.
pub const RETRY_KEY_PREFIX: &str = "axon-retry-";
/// How long the cluster stores a [retry key](RETRY_KEY_PREFIX).
pub const RETRY_KEY_LIFETIME: Duration = Duration::from_mins(10);

/// A handle on the replicated store, either of a replica in this process (`Cluster::store`) or of a
/// remote cluster (`Store::connect`). Cheap to clone.
#[derive(Clone)]
#[must_use = "settings such as a timeout apply only to the handle that is returned"]
pub struct Store {
    backend: Arc<dyn Backend>,
    consistency: ReadConsistency,
    timeout: Duration,
    /// Set by [`with_idempotency_key`](Self::with_idempotency_key).
    idempotency_key: Option<Bytes>,
    /// The hash of what was passed to [`with_fingerprint`](Self::with_fingerprint), or else 0.
    fingerprint: u64,
    /// Set by [`as_user`](Self::as_user).
    user: Option<Arc<str>>,
    /// Set by [`for_address`](Self::for_address).
    address: Option<IpAddr>,
    is_lenient: bool,
    /// In the store of a [`Snapshot`]: what it hides.
    hidden: Option<HiddenKeys>,
    /// The runtime whose progress its leases need. `None` stands for that of the next caller.
    host: Option<HostRuntime>,
    /// Set by [`wait_for_cluster`](Self::wait_for_cluster).
    cluster_wait: Duration,
    /// Set by `for_service_version`.
    service_version: Option<u32>,
    /// The prefix that the backend adds to each key: see [`namespace`](Self::namespace).
    namespace: Bytes,
}

/// The keys that a read of the current state has left out, because their deadlines had passed. The
/// reads that continue it leave them out too.
#[derive(Clone, Copy)]
struct HiddenKeys {
    revision: Revision,
    expired_upto: u64,
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store")
            .field("backend", &self.backend)
            .field("consistency", &self.consistency)
            .field("timeout", &self.timeout)
            .finish_non_exhaustive()
    }
}

impl Store {
    pub(crate) fn new(backend: Arc<dyn Backend>, timeout: Duration) -> Self {
        let consistency = ReadConsistency::default();
        let timeout = timeout.min(TIMEOUT_MAX);
        Self {
            backend,
            consistency,
            timeout,
            idempotency_key: None,
            fingerprint: 0,
            user: None,
            address: None,
            is_lenient: false,
            hidden: None,
            host: None,
            cluster_wait: Duration::ZERO,
            service_version: None,
            namespace: Bytes::new(),
        }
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
        Self { timeout: timeout.min(TIMEOUT_MAX), ..self.clone() }
    }

    /// Returns a handle for one write that is applied once, however often and by whichever client
    /// it is sent under `key`. A repeated write returns the result of the first one. A different
    /// write under the same key is rejected. The closure of a [transaction](Self::transact) or of
    /// an [update](Typed::update) cannot be compared, so give it a
    /// [fingerprint](Self::with_fingerprint).
    ///
    /// Each [user](Self::as_user) has its own keys. The cluster stores a key for 24 hours, however
    /// many there are, and a [retry key](RETRY_KEY_PREFIX) for ten minutes. After that a key can be
    /// used again. A write that is rejected does not use up its key, but one whose condition fails
    /// does. A key also identifies the attempts of a [lock](Self::lock) or a campaign. Undo ignores
    /// it.
    ///
    /// The retries that [`Store`] makes within one call are always safe, and need no key.
    ///
    /// # Errors
    /// [`Error::EmptyKey`]; [`Rejection::TooLarge`](crate::Rejection::TooLarge) over
    /// [`IDEMPOTENCY_KEY_BYTES_MAX`]. The writes of the returned handle may fail with
    /// [`Rejection::IdempotencyMismatch`](crate::Rejection::IdempotencyMismatch).
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// use axon_core::Rejection;
    ///
    /// let order = store.with_idempotency_key("order 7")?;
    /// let first = order.put("stock", "41").await?;
    /// assert_eq!(order.put("stock", "41").await?, first);
    /// assert_eq!(order.put("stock", "40").await, Err(Rejection::IdempotencyMismatch.into()));
    /// # Ok(()) }
    /// ```
    pub fn with_idempotency_key(&self, key: impl AsRef<[u8]>) -> Result<Self, Error> {
        let key = key_bytes(key);
        if key.is_empty() {
            return Err(Error::EmptyKey);
        }
        check_len(Limit::IdempotencyKey, key.len(), IDEMPOTENCY_KEY_BYTES_MAX)?;

        Ok(Self { idempotency_key: Some(key), ..self.clone() })
    }

    /// Returns a handle whose [transactions](Self::transact) and [updates](Typed::update) are
    /// identified by `request`, besides their [idempotency key](Self::with_idempotency_key). Pass
    /// whatever the closure depends on, such as the body of the request that you are serving.
    ///
    /// If the idempotency key is then reused with another fingerprint, or with none, the call is
    /// rejected. Without a fingerprint, it returns the first result and writes nothing.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// use axon_core::{Error, Rejection};
    ///
    /// let pay = async |amount: i64| {
    ///     let once = store.with_idempotency_key("payment 7")?.with_fingerprint(amount.to_string());
    ///     once.transact(async |tx| tx.add("paid", amount)).await
    /// };
    /// pay(30).await?;
    /// assert_eq!(pay(40).await, Err(Rejection::IdempotencyMismatch.into()));
    /// # Ok(()) }
    /// ```
    pub fn with_fingerprint(&self, request: impl AsRef<[u8]>) -> Self {
        Self { fingerprint: xxh3_64(request.as_ref()), ..self.clone() }
    }

    /// Returns a handle whose writes are attributed to `user`, in the history ([`KeyVersion`]) and
    /// for watchers ([`WatchEvent`](crate::WatchEvent)). The user owns the leases that the handle
    /// creates. The handle does not check the user's permissions.
    ///
    /// This has no effect on a client, whose writes are attributed to the user of its credentials.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// store.as_user("ada").put("color", "red").await?;
    /// let versions = store.snapshot().await?.history("color", None, 1).await?;
    /// assert_eq!(versions[0].user.as_deref(), Some("ada"));
    /// # Ok(()) }
    /// ```
    pub fn as_user(&self, user: impl Into<Arc<str>>) -> Self {
        Self { user: Some(user.into()), ..self.clone() }
    }

    /// Returns a handle for the requests of an anonymous caller at `address`.
    ///
    /// When a replica has too many writes in flight, [users](Self::as_user) and addresses are
    /// queued fairly. So a caller with many costly writes does not hold up the others. It has no
    /// effect on a client.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// store.for_address([192, 0, 2, 7].into()).put("color", "red").await?;
    /// # Ok(()) }
    /// ```
    #[cfg(feature = "serve")]
    #[cfg_attr(not(any(clippy, doc)), deprecated = "unstable: only for Axon's programs")]
    pub fn for_address(&self, address: IpAddr) -> Self {
        Self { address: Some(address), ..self.clone() }
    }

    /// Returns a handle on a replica whose writes follow etcd's rules: a delete releases a lock,
    /// etcd's lock recipe takes one, and [`Expiry::Keep`] stores an absent key as permanent.
    #[cfg(feature = "serve")]
    #[cfg_attr(not(any(clippy, doc)), deprecated = "unstable: only for Axon's programs")]
    pub fn lenient(&self) -> Self {
        Self { is_lenient: true, ..self.clone() }
    }

    /// Returns a handle whose reads at `revision` leave out the keys that are due at `expired_upto`.
    #[doc(hidden)]
    #[cfg_attr(not(any(clippy, doc)), deprecated = "unstable: only for Axon's programs")]
    pub fn hiding(&self, revision: Revision, expired_upto: u64) -> Self {
        Self { hidden: Some(HiddenKeys { revision, expired_upto }), ..self.clone() }
    }

    /// Returns the runtime in which every public call is polled.
    fn runtime(&self) -> &TaskRuntime {
        self.backend.runtime()
    }

    /// Returns a handle for the calls that make up a larger operation, such as taking a lock. Its
    /// reads are linearizable, and it has no idempotency key, because a key covers only one write.
    fn for_inner_calls(&self) -> Self {
        let consistency = ReadConsistency::Linearizable;
        Self { consistency, idempotency_key: None, ..self.clone() }
    }

    /// Returns a handle whose writes skip authorization. Cleanup uses it, because that must work
    /// even after the caller has lost its permission.
    fn trusted(&self) -> Self {
        let backend = self.backend.trusted().unwrap_or_else(|| self.backend.clone());
        Self { backend, ..self.clone() }
    }

    /// Returns this handle's settings for a read, either of the revision `at` or of the newest one.
    fn read_options(&self, at: Option<Revision>) -> ReadOptions {
        let hidden = self.hidden.filter(|hidden| at == Some(hidden.revision));
        let expired_upto = hidden.map_or(0, |hidden| hidden.expired_upto);
        ReadOptions { consistency: self.consistency, at, expired_upto, timeout: self.timeout }
    }

    /// Applies a write that has a single batch.
    async fn write(&self, write: Write) -> Result<WriteResult, Error> {
        self.write_batch(write, 0).await
    }

    /// Applies one batch of a write that has several; the first is batch 0.
    async fn write_batch(&self, write: Write, batch_index: u32) -> Result<WriteResult, Error> {
        self.send(self.request(write, batch_index)).await
    }

    /// Combines `write` with the settings of this handle.
    fn request(&self, write: Write, batch_index: u32) -> WriteRequest {
        WriteRequest {
            write,
            user: self.user.clone(),
            address: self.address,
            idempotency_key: self
                .idempotency_key
                .clone()
                .map(|key| IdempotencyKey { key, batch_index }),
            id: None,
            lock_id: None,
            service_version: self.service_version,
            is_lenient: self.is_lenient,
            timeout: self.timeout,
        }
    }

    /// Passes `request` to the backend, and turns a rejection into an error.
    async fn send(&self, request: WriteRequest) -> Result<WriteResult, Error> {
        // Revoking a lease twice is like revoking it once, and a lease that nobody knows expires.
        let is_idempotent = request.idempotency_key.is_some()
            || matches!(request.write, Write::RevokeLease(_) | Write::GrantLease { .. });

        match self.backend.write(request).await {
            Ok(WriteResult::Rejected(error)) => Err(error),
            Err(error) if is_idempotent => Err(error.of_idempotent_call()),
            result => result,
        }
    }

    /// Checks that `key` could be stored, as [`get`](Self::get) does.
    ///
    /// # Errors
    /// [`Error::EmptyKey`], [`Rejection::TooLarge`](crate::Rejection::TooLarge).
    #[doc(hidden)]
    #[cfg_attr(not(any(clippy, doc)), deprecated = "unstable: only for Axon's programs")]
    pub fn check_key(&self, key: &[u8]) -> Result<(), Error> {
        if key.is_empty() {
            return Err(Error::EmptyKey);
        }
        check_len(Limit::Key, key.len(), self.backend.key_bytes_max())
    }
}

/// Rejects a limit of 0, which means "no limit" in etcd and would silently read nothing here.
fn check_limit(limit: usize) -> Result<(), Error> {
    if limit == 0 {
        return Err(ConfigError::new("limit", "must be at least 1").into());
    }
    Ok(())
}

/// Returns the error for a result that does not belong to its call.
pub(crate) fn unexpected(result: &impl fmt::Debug) -> Error {
    Error::halted(format!("unexpected result: {result:?}"))
}
