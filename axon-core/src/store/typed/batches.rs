//! The calls of `store/batches.rs`, with typed keys and values.

use super::{Codec, Typed};
use crate::error::Error;
use crate::key::{AsKey, Key};
use crate::store::batches::{BulkItem, BulkProgress};
use crate::store::ops::check_is_data;
use crate::store::{DeletedRange, Fetched, PutRequest, Transacted, WrittenMany};
use crate::types::KeyValue;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, TryFutureExt};
use std::borrow::Borrow;

impl<T: 'static, K: Key, C: Codec<T>> Typed<T, K, C> {
    /// Reads any number of `keys` at one revision, like [`Store::get_many`](crate::Store::get_many).
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub fn get_many(
        &self,
        keys: impl IntoIterator<Item = impl AsKey<K>>,
    ) -> BoxFuture<'_, Result<Fetched<T, K>, Error>> {
        let keys = keys.into_iter().map(|key| self.stored_key(key)).collect();
        Box::pin(async move {
            let Fetched { items, revision } = self.store.fetch(None, keys).await?;
            let items = items.iter().map(|item| item.as_ref().map(|stored| self.entry_of(stored)));
            Ok(Fetched { items: items.map(Option::transpose).collect::<Result<_, _>>()?, revision })
        })
    }

    /// Replaces the values of any number of keys, like [`Store::put_many`](crate::Store::put_many).
    /// The values may be owned or borrowed, and are encoded batch by batch.
    ///
    /// Not cancel safe: if the future is dropped, some batches are applied, and one more may be.
    ///
    /// # Errors
    /// As [`put`](Self::put) in the first batch, and [`Error::PartlyApplied`] after it.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// let squares = store.typed::<u64>("squares/").keys::<u64>();
    /// let written = squares.put_many((0..2_000).map(|number| (number, number * number))).await?;
    /// assert_eq!(written.count, 2_000);
    /// # Ok(()) }
    /// ```
    pub fn put_many<'a, I, Q, V>(&'a self, items: I) -> BoxFuture<'a, Result<WrittenMany, Error>>
    where
        I: IntoIterator<Item = (Q, V), IntoIter: Send + 'a>,
        Q: AsKey<K>,
        V: Borrow<T>,
    {
        let items = items.into_iter().map(|(key, value)| {
            let key = self.stored_key(key);
            let value = self.encode(&key, value.borrow())?;
            Ok(BulkItem { key, value: Some(value.into()) })
        });
        self.store.write_many(Box::new(items)).map_ok(BulkProgress::written).boxed()
    }

    /// Removes any number of `keys`, like [`Store::delete_many`](crate::Store::delete_many).
    ///
    /// Not cancel safe: if the future is dropped, some batches are applied, and one more may be.
    ///
    /// # Errors
    /// As [`delete`](Self::delete) in the first batch, and [`Error::PartlyApplied`] after it.
    pub fn delete_many<'a, I>(&'a self, keys: I) -> BoxFuture<'a, Result<DeletedRange, Error>>
    where
        I: IntoIterator<Item: AsKey<K>, IntoIter: Send + 'a>,
    {
        let items =
            keys.into_iter().map(|key| Ok(BulkItem { key: self.stored_key(key), value: None }));
        self.store.write_many(Box::new(items)).map_ok(BulkProgress::deleted).boxed()
    }

    /// Like [`put`](Self::put), and returns the value that `key` had before.
    ///
    /// # Errors
    /// As [`put`](Self::put). [`Error::ResultLost`] if the previous value cannot be decoded: the new
    /// one is stored then.
    pub fn get_and_put(&self, key: impl AsKey<K>, value: &T) -> PutRequest<Transacted<Option<T>>> {
        let typed = self.clone();
        let key = self.stored_key(key);
        let value = self.encode(&key, value);

        PutRequest::new(move |expiry| async move {
            check_is_data(&key, expiry)?;
            typed.previous_value(&typed.store.get_and_put(key, value?).expiry(expiry).await?)
        })
    }

    /// Like [`delete`](Self::delete), and returns the value that `key` had before.
    ///
    /// Not cancel safe: if the future is dropped, the delete may still be applied.
    ///
    /// # Errors
    /// As [`delete`](Self::delete). [`Error::ResultLost`] if the previous value cannot be decoded:
    /// the key is deleted then.
    pub async fn get_and_delete(&self, key: impl AsKey<K>) -> Result<Transacted<Option<T>>, Error> {
        self.previous_value(&self.store.get_and_delete(self.stored_key(key)).await?)
    }

    fn previous_value(
        &self,
        done: &Transacted<Option<KeyValue>>,
    ) -> Result<Transacted<Option<T>>, Error> {
        let value = done.result.as_ref().map(|stored| self.value_of(stored)).transpose();
        Ok(Transacted::new(value.map_err(|error| error.after_write(done.revision))?, done.revision))
    }
}
