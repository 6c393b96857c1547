//! Reads and writes of many keys in one call, and writes that return the previous value.

use super::{
    DeletedRange, Op, OpResult, PutRequest, Store, Transacted, Write, WriteResult, unexpected,
};
use crate::error::Error;
use crate::txn::{OPERATIONS_MAX, RawOp, Txn};
use crate::types::{KeyValue, Revision, key_bytes};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, TryFutureExt};
use std::collections::BTreeMap;
use std::iter::Peekable;

/// The bytes of keys and values in one transaction of a bulk write, unless a single item has more.
const BATCH_BYTES_MAX: usize = 1 << 20;

/// Several keys at one revision. Returned by [`Store::get_many`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Fetched<V = Bytes, K = Bytes> {
    /// One for each requested key, in the same order; `None` if the key is absent.
    pub items: Vec<Option<KeyValue<V, K>>>,
    /// The revision that was read.
    pub revision: Revision,
}

impl<V, K> Fetched<V, K> {
    /// Creates a result, for example in a test.
    #[must_use]
    pub fn new(items: Vec<Option<KeyValue<V, K>>>, revision: Revision) -> Self {
        Self { items, revision }
    }
}

/// What [`Store::put_many`] did.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct WrittenMany {
    /// The store's revision after the last batch.
    pub revision: Revision,
    /// The number of items.
    pub count: u64,
}

impl WrittenMany {
    /// Creates a result, for example in a test.
    #[must_use]
    pub fn new(revision: Revision, count: u64) -> Self {
        Self { revision, count }
    }
}

/// An item of a bulk write.
pub(super) struct BulkItem {
    pub(super) key: Bytes,
    /// `None` deletes the key.
    pub(super) value: Option<Bytes>,
}

/// How far a bulk write has come.
#[derive(Clone, Copy, Default)]
pub(super) struct BulkProgress {
    revision: Revision,
    items: u64,
    deleted: u64,
}

impl BulkProgress {
    pub(super) fn written(self) -> WrittenMany {
        WrittenMany { revision: self.revision, count: self.items }
    }

    pub(super) fn deleted(self) -> DeletedRange {
        DeletedRange { revision: self.revision, deleted: self.deleted }
    }
}

impl Store {
    /// Reads any number of `keys` at one revision.
    ///
    /// A client needs one round trip for each 512 keys or 4 MiB.
    ///
    /// Cancel safe. May read from the disk.
    ///
    /// # Errors
    /// As [`get`](Self::get). A client that needs several round trips fails with
    /// [`Error::Compacted`] if the revision leaves the history meanwhile.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// store.put_many([("a", "1"), ("b", "2")]).await?;
    /// let found = store.get_many(["b", "c"]).await?;
    /// assert!(found.items[0].is_some() && found.items[1].is_none());
    /// # Ok(()) }
    /// ```
    pub fn get_many(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> BoxFuture<'_, Result<Fetched, Error>> {
        self.fetch(None, keys.into_iter().map(key_bytes).collect()).boxed()
    }

    /// Reads `keys` at the revision `at`, or at the newest one.
    pub(super) async fn fetch(
        &self,
        at: Option<Revision>,
        keys: Vec<Bytes>,
    ) -> Result<Fetched, Error> {
        keys.iter().try_for_each(|key| self.check_key(key))?;
        self.runtime().run(self.backend.get_many(self.read_options(at), &keys)).await
    }

    /// Stores any number of keys with their values, as permanent keys. If a key comes twice, its
    /// last value stays.
    ///
    /// The call is not atomic. It takes the `items` in order, and applies one batch after the other:
    /// up to 512 items or 1 MiB, each with its own revision and this handle's timeout. So it needs no
    /// more memory for a larger load.
    ///
    /// Under an idempotency key each batch is applied once, so a repeated call with the same items
    /// applies only the rest.
    ///
    /// Not cancel safe: if the future is dropped, some batches are applied, and one more may be.
    ///
    /// # Errors
    /// As [`put`](Self::put) in the first batch. After it, [`Error::PartlyApplied`] with the number
    /// of items that are stored.
    pub fn put_many<'a, I, K, V>(&'a self, items: I) -> BoxFuture<'a, Result<WrittenMany, Error>>
    where
        I: IntoIterator<Item = (K, V), IntoIter: Send + 'a>,
        K: AsRef<[u8]>,
        V: Into<Bytes>,
    {
        let items = items
            .into_iter()
            .map(|(key, value)| Ok(BulkItem { key: key_bytes(key), value: Some(value.into()) }));
        self.write_many(Box::new(items)).map_ok(BulkProgress::written).boxed()
    }

    /// Removes any number of `keys`, in batches like [`put_many`](Self::put_many). Returns how many
    /// of them existed.
    ///
    /// Not cancel safe: if the future is dropped, some batches are applied, and one more may be.
    ///
    /// # Errors
    /// As [`delete`](Self::delete) in the first batch. After it, [`Error::PartlyApplied`] with the
    /// number of keys that are done.
    pub fn delete_many<'a, I>(&'a self, keys: I) -> BoxFuture<'a, Result<DeletedRange, Error>>
    where
        I: IntoIterator<Item: AsRef<[u8]>, IntoIter: Send + 'a>,
    {
        let items = keys.into_iter().map(|key| Ok(BulkItem { key: key_bytes(key), value: None }));
        self.write_many(Box::new(items)).map_ok(BulkProgress::deleted).boxed()
    }

    /// Applies `items` in batches. The iterator is the caller's code, so it runs outside the
    /// backend's runtime.
    pub(super) async fn write_many(&self, items: BulkItems<'_>) -> Result<BulkProgress, Error> {
        let mut items = items.peekable();
        let mut progress = BulkProgress::default();

        // Even an empty load has one batch, which tells the revision.
        for batch_index in 0.. {
            match self.write_next_batch(&mut items, batch_index, progress).await {
                Ok(advanced) => progress = advanced,
                Err(error) if batch_index == 0 => return Err(error),
                Err(error) => {
                    return Err(Error::PartlyApplied {
                        revision: progress.revision,
                        applied: progress.items,
                        cause: Box::new(error),
                        // Otherwise a repetition could undo what others have written since.
                        is_idempotent: self.idempotency_key.is_some(),
                    });
                }
            }
            if items.peek().is_none() {
                break;
            }
        }
        Ok(progress)
    }

    async fn write_next_batch(
        &self,
        items: &mut Peekable<BulkItems<'_>>,
        batch_index: u32,
        before: BulkProgress,
    ) -> Result<BulkProgress, Error> {
        // A transaction can change each key only once.
        let mut batch = BTreeMap::new();
        let mut count = 0;
        let mut bytes = 0;
        while count < OPERATIONS_MAX
            && let Some(item) = items.next_if(|next| count == 0 || fits(bytes, next))
        {
            let item = item?;
            count += 1;
            bytes += item.size();
            batch.insert(item.key, item.value);
        }

        let ops = batch.into_iter().map(|(key, value)| match value {
            Some(value) => RawOp::Put { key, value },
            None => RawOp::Delete { key },
        });
        let write = Write::Txn(Txn { then: ops.collect(), ..Txn::default() });
        let done =
            match self.runtime().run(self.write_batch_with_retries(&write, batch_index)).await? {
                WriteResult::Txn(done) => done,
                other => return Err(unexpected(&other)),
            };

        let deleted =
            done.results.iter().filter(|op| matches!(op, OpResult::Delete { existed: true }));
        Ok(BulkProgress {
            revision: done.revision,
            items: before.items + count as u64,
            deleted: before.deleted + deleted.count() as u64,
        })
    }

    /// Like [`put`](Self::put), and returns what `key` was before: `None` if it is new.
    ///
    /// # Errors
    /// As [`TxnRequest::commit`](super::TxnRequest::commit).
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// assert_eq!(store.get_and_put("color", "red").await?.result, None);
    /// let previous = store.get_and_delete("color").await?.result;
    /// assert_eq!(previous.expect("just stored").value, "red");
    /// # Ok(()) }
    /// ```
    pub fn get_and_put(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
    ) -> PutRequest<Transacted<Option<KeyValue>>> {
        let store = self.clone();
        let key = key_bytes(key);
        let value = value.into();
        PutRequest::new(move |expiry| async move {
            store.get_before(&key, Op::put_expiring(&key, value, expiry)).await
        })
    }

    /// Like [`delete`](Self::delete), and returns what `key` was before: `None` if it was absent.
    ///
    /// Not cancel safe: if the future is dropped, the delete may still be applied.
    ///
    /// # Errors
    /// As [`TxnRequest::commit`](super::TxnRequest::commit).
    pub async fn get_and_delete(
        &self,
        key: impl AsRef<[u8]>,
    ) -> Result<Transacted<Option<KeyValue>>, Error> {
        let key = key_bytes(key);
        self.get_before(&key, Op::delete(&key)).await
    }

    async fn get_before(&self, key: &Bytes, op: Op) -> Result<Transacted<Option<KeyValue>>, Error> {
        let done = self.txn().then([Op::get(key), op]).commit().await?;
        match &done.results[..] {
            [OpResult::Get(found), _] => Ok(Transacted::new(found.clone(), done.revision)),
            _ => Err(unexpected(&done)),
        }
    }
}

/// The items of a bulk write, or why one cannot be encoded.
pub(super) type BulkItems<'a> = Box<dyn Iterator<Item = Result<BulkItem, Error>> + Send + 'a>;

impl BulkItem {
    fn size(&self) -> usize {
        self.key.len() + self.value.as_ref().map_or(0, Bytes::len)
    }
}

/// Reports whether `next` joins a batch that has `bytes`. An item that cannot be encoded starts a
/// batch, so that all items before it are applied.
fn fits(bytes: usize, next: &Result<BulkItem, Error>) -> bool {
    next.as_ref().is_ok_and(|next| bytes + next.size() <= BATCH_BYTES_MAX)
}
