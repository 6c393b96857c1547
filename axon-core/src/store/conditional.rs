//! Conditional writes of one key.

use super::{Compare, Deleted, Op, OpResult, PutRequest, Store, TxnResult, Written, unexpected};
use crate::error::Error;
use crate::txn::Relation;
use crate::types::{KeyValue, Revision, key_bytes};
use bytes::Bytes;

/// The condition of a conditional write.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Expect {
    /// The key does not exist.
    Absent,
    /// The key exists.
    Present,
    /// The key was last changed by this revision.
    ModRevision(Revision),
    /// The key has this version.
    Version(u64),
    /// The key has this value.
    Value(Bytes),
}

impl Expect {
    /// Reports whether the condition holds for a key that exists.
    pub(super) fn holds_for(&self, stored: &KeyValue) -> bool {
        match self {
            Self::Absent => false,
            Self::Present => true,
            Self::ModRevision(revision) => stored.mod_revision == *revision,
            Self::Version(version) => stored.version == *version,
            Self::Value(value) => stored.value == value,
        }
    }

    fn compare(self, key: Bytes) -> Compare {
        let equal = Relation::Equal;
        match self {
            Self::Absent => Compare::absent(key),
            Self::Present => Compare::present(key),
            Self::ModRevision(revision) => Compare::mod_revision(key, equal, revision),
            Self::Version(version) => Compare::version(key, equal, version),
            Self::Value(value) => Compare::value(key, equal, value),
        }
    }
}

/// The result of a conditional write.
///
/// A condition that does not hold is not an error, so the compiler warns if you ignore the result:
///
/// ```compile_fail
/// #![deny(unused_must_use)]
/// # async fn example(store: axon_core::Store) -> Result<(), axon_core::Error> {
/// store.put_if("owner", axon_core::Expect::Absent, "me").await?;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use = "the condition may not have held: check for `Swap::Conflict`"]
#[allow(clippy::exhaustive_enums, reason = "a condition is either true or false")]
pub enum Swap<T = Written, V = Bytes, K = Bytes> {
    /// The condition was true, and the write is applied.
    Done(T),
    /// The condition was false, and nothing changed: this is the current key-value.
    Conflict(Option<KeyValue<V, K>>),
}

impl<T, V, K> Swap<T, V, K> {
    /// Reports whether the write was applied.
    #[must_use]
    pub fn is_done(&self) -> bool {
        matches!(self, Self::Done(_))
    }
}

impl Store {
    /// Stores `value` under `key` if `expected` holds. Await the returned request. Like every
    /// [`put`](Self::put), this replaces the key's expiry.
    ///
    /// Not cancel safe: if the future is dropped, the write may still be applied.
    ///
    /// # Errors
    /// As [`put`](Self::put). A false condition is not an error: see [`Swap`].
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// use axon_core::{Expect, Swap};
    ///
    /// let Swap::Done(mine) = store.put_if("lock", Expect::Absent, "me").await? else { panic!() };
    /// match store.put_if("lock", Expect::Absent, "you").await? {
    ///     Swap::Conflict(Some(held)) => assert_eq!(held.mod_revision, mine.revision),
    ///     other => panic!("{other:?}"),
    /// }
    /// # Ok(()) }
    /// ```
    pub fn put_if(
        &self,
        key: impl AsRef<[u8]>,
        expected: Expect,
        value: impl Into<Bytes>,
    ) -> PutRequest<Swap> {
        let store = self.clone();
        let key = key_bytes(key);
        let value = value.into();

        let convert = |revision, result| match result {
            OpResult::Put { previous, .. } => Some(Written { revision, previous }),
            _ => None,
        };
        PutRequest::new(move |expiry| async move {
            let op = Op::put_expiring(key.clone(), value, expiry);
            store.write_if(key, expected, op, convert).await
        })
    }

    /// Removes `key` if `expected` holds.
    ///
    /// Not cancel safe: if the future is dropped, the delete may still be applied.
    ///
    /// # Errors
    /// As [`put`](Self::put). A false condition is not an error: see [`Swap`].
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// use axon_core::{Expect, Swap};
    ///
    /// let mine = store.put("lock", "me").await?.revision;
    /// let swap = store.delete_if("lock", Expect::ModRevision(mine)).await?;
    /// assert!(matches!(swap, Swap::Done(deleted) if deleted.existed));
    /// let swap = store.delete_if("lock", Expect::ModRevision(mine)).await?;
    /// assert_eq!(swap, Swap::Conflict(None));
    /// # Ok(()) }
    /// ```
    pub async fn delete_if(
        &self,
        key: impl AsRef<[u8]>,
        expected: Expect,
    ) -> Result<Swap<Deleted>, Error> {
        let key = key_bytes(key);
        let op = Op::delete(key.clone());

        let convert = |revision, result| match result {
            OpResult::Delete { existed } => Some(Deleted { revision, existed }),
            _ => None,
        };
        self.write_if(key, expected, op, convert).await
    }

    /// Applies `op` to `key` if `expected` holds, and reads the key otherwise. `convert` turns the
    /// result of `op` into a `T`, or returns `None` for the result of another kind of operation.
    async fn write_if<T>(
        &self,
        key: Bytes,
        expected: Expect,
        op: Op,
        convert: impl FnOnce(Revision, OpResult) -> Option<T>,
    ) -> Result<Swap<T>, Error> {
        let compare = expected.compare(key.clone());
        let txn = self.txn().when([compare]).then([op]).or_else([Op::get(key)]);
        let TxnResult { succeeded, revision, results } = txn.commit().await?;

        let swap = match results.into_iter().next() {
            Some(OpResult::Get(found)) if !succeeded => Some(Swap::Conflict(found)),
            Some(result) => convert(revision, result).map(Swap::Done),
            None => None,
        };
        swap.ok_or_else(|| unexpected(&"the result of a different operation"))
    }
}
