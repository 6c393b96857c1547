//! Writes and their results as data: what passes between a [`Store`](super::Store) and a replica.

use super::{RETRY_KEY_PREFIX, TxnResult};
use crate::error::Error;
use crate::txn::{AdvisoryLock, Commit, RawExpiry, Txn};
use crate::types::{KeyRange, LeaseId, RequestId, Revision};
use bytes::Bytes;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_128;

/// What a put did.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Written {
    /// The revision that stored the value.
    pub revision: Revision,
    /// The revision of the value that it replaced; `None` when the key is new.
    pub previous: Option<Revision>,
}

impl Written {
    /// Creates a result, for example in a test.
    #[must_use]
    pub fn new(revision: Revision, previous: Option<Revision>) -> Self {
        Self { revision, previous }
    }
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

impl Deleted {
    /// Creates a result, for example in a test.
    #[must_use]
    pub fn new(revision: Revision, existed: bool) -> Self {
        Self { revision, existed }
    }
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

impl DeletedRange {
    /// Creates a result, for example in a test.
    #[must_use]
    pub fn new(revision: Revision, deleted: u64) -> Self {
        Self { revision, deleted }
    }
}

/// A change that takes one command in the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Write {
    /// Stores a value.
    Put {
        /// The key.
        key: Bytes,
        /// The value.
        value: Bytes,
        /// When the key expires.
        expiry: RawExpiry,
    },
    /// Removes a key.
    Delete {
        /// The key.
        key: Bytes,
    },
    /// Applies a transaction of compares and operations.
    Txn(Txn),
    /// Commits an optimistic transaction.
    Commit(Commit),
    /// Removes the first keys of a range: up to 1,000, or about 4 MiB of keys and small values.
    DeleteBatch(KeyRange),
    /// Creates a lease.
    GrantLease {
        /// Its id; `None`: the cluster chooses one.
        id: Option<LeaseId>,
        /// Its time to live.
        ttl_millis: u64,
        /// Whether the lease ends with its lock key.
        for_lock: bool,
    },
    /// Removes a lease and its keys, or one batch of them: see [`Leases`](super::Leases).
    RevokeLease(LeaseId),
    /// Acquires or releases an advisory lock.
    AdvisoryLock(AdvisoryLock),
}

/// An [idempotency key](super::Store::with_idempotency_key), and one of the writes under it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdempotencyKey {
    /// The key that the caller has chosen.
    pub key: Bytes,
    /// The number of this write among those under the key, from 0.
    pub batch_index: u32,
}

/// What remains of a [`Commit`] that was applied under an idempotency key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredCommit {
    /// The revision of the commit.
    pub revision: Revision,
    /// The result that was stored with it.
    pub stored_result: Bytes,
}

/// A write, with its author and the identifiers that deduplicate it.
#[derive(Debug, Clone)]
pub struct WriteRequest {
    /// The write.
    pub write: Write,
    /// See [`Store::as_user`](super::Store::as_user).
    pub user: Option<Arc<str>>,
    /// See [`Store::for_address`](super::Store::for_address).
    pub address: Option<IpAddr>,
    /// The idempotency key, if the write has one.
    pub idempotency_key: Option<IdempotencyKey>,
    /// The write's number in a client's session. With `None`, the replica uses its own session.
    pub id: Option<RequestId>,
    /// The id of the writer's own [advisory lock](AdvisoryLock), for which the write does not wait.
    pub lock_id: Option<u64>,
    /// The version of the service for which the write is made. It is rejected once the cluster's
    /// minimum is higher.
    pub service_version: Option<u32>,
    /// See [`Store::lenient`](super::Store::lenient).
    pub is_lenient: bool,
    /// How long the write may take.
    pub timeout: Duration,
}

impl WriteRequest {
    /// Also rejects the write once the cluster's minimum is above `version`, if that is given.
    #[must_use]
    pub fn for_version(self, version: Option<u32>) -> Self {
        let service_version = self.service_version.into_iter().chain(version).min();
        Self { service_version, ..self }
    }
}

/// Returns the idempotency key that stands for `key` within `scope`. A retry key stays one.
pub(super) fn scoped_key(scope: &[u8], key: &[u8]) -> Bytes {
    let kind = if key.starts_with(RETRY_KEY_PREFIX.as_bytes()) { RETRY_KEY_PREFIX } else { "" };
    format!("{kind}{:032x}{:032x}", xxh3_128(scope), xxh3_128(key)).into()
}

/// What the state machine has done with a [`Write`]. A request that is repeated in its session gets
/// the same result.
#[derive(Debug, Clone, PartialEq)]
pub enum WriteResult {
    /// The value is stored.
    Put(Written),
    /// The key is absent.
    Deleted(Deleted),
    /// The transaction is done.
    Txn(TxnResult),
    /// The writes of the commit are applied, and the store has this revision.
    Committed(Revision),
    /// The read of the commit at this position is out of date; nothing changed.
    Conflict(u64),
    /// Keys of the range or the lease are removed.
    DeletedBatch {
        /// What this batch did.
        done: DeletedRange,
        /// Whether there may be more keys.
        more: bool,
    },
    /// The lease is created.
    LeaseGranted(LeaseId),
    /// The advisory lock was granted or released, or the wait for it timed out.
    AdvisoryLock,
    /// The write is rejected; nothing changed.
    Rejected(Error),
    /// The client's session has expired. This attempt changed nothing, but an earlier one may have.
    SessionExpired,
}

impl WriteResult {
    /// Returns the revision that the store had after a write, if the result has it.
    #[cfg(feature = "client")]
    pub(crate) fn revision(&self) -> Option<Revision> {
        match self {
            Self::Put(written) => Some(written.revision),
            Self::Deleted(deleted) => Some(deleted.revision),
            Self::Txn(done) => Some(done.revision),
            Self::Committed(revision) => Some(*revision),
            Self::DeletedBatch { done, .. } => Some(done.revision),
            _ => None,
        }
    }
}
