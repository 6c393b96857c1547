//! Typed keys and values in a transaction.

use super::{Codec, Json, Typed, TypedQuery};
use crate::error::Error;
use crate::key::{AsKey, Key};
use crate::store::optimistic::RangeSelection;
use crate::store::{PendingPut, Transaction};
use crate::types::KeyValue;

/// The values of a [`Typed`] in a transaction. Created by [`Transaction::typed`].
#[derive(Debug)]
pub struct TypedTransaction<'a, T, K = String, C = Json> {
    transaction: &'a Transaction,
    typed: &'a Typed<T, K, C>,
}

impl Transaction {
    /// Returns a handle that reads and writes the values of `typed` in this transaction.
    pub fn typed<'a, T, K, C>(
        &'a self,
        typed: &'a Typed<T, K, C>,
    ) -> TypedTransaction<'a, T, K, C> {
        TypedTransaction { transaction: self, typed }
    }

    /// Reads the entries of a typed query, like [`range`](Self::range): all of them, unless it has
    /// a limit.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// As [`range`](Self::range); [`Error::Value`] with the key if a key or a value is invalid.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// let charges = store.typed::<u32>("charges/").keys::<(String, u64)>();
    /// store
    ///     .transact(async |tx| {
    ///         let last = tx.read(charges.prefix("ann").reverse().limit(1)).await?;
    ///         let number = last.first().map_or(1, |charge| charge.key.1 + 1);
    ///         tx.typed(&charges).put(("ann", number), &250).map(drop)
    ///     })
    ///     .await?;
    /// # Ok(()) }
    /// ```
    pub async fn read<T: 'static, K: Key, C: Codec<T>, S>(
        &self,
        query: TypedQuery<T, K, C, S>,
    ) -> Result<Vec<KeyValue<T, K>>, Error> {
        let TypedQuery { typed, range, reverse, limit, cursor, .. } = query;

        let rest = match cursor {
            Some(cursor) => cursor.rest_of(&range, reverse)?,
            None => Some(range),
        };
        let Some(range) = rest else { return Ok(Vec::new()) };

        let limit = limit.unwrap_or(usize::MAX);
        let stored =
            self.select(RangeSelection { range, reverse, limit, with_lock_keys: false }).await?;
        let entries = typed.entries(&stored)?;
        self.record_decoded(stored);
        Ok(entries)
    }
}

impl<'a, T: 'static, K: Key, C: Codec<T>> TypedTransaction<'a, T, K, C> {
    /// Reads the value of `key`.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// As [`Transaction::get`]; [`Error::Value`] with the key if the value is invalid.
    pub async fn get(&self, key: impl AsKey<K>) -> Result<Option<T>, Error> {
        let found = self.transaction.get(self.typed.stored_key(key)).await?;
        let value = found.as_ref().map(|stored| self.typed.value_of(stored)).transpose()?;
        self.transaction.record_decoded(found);
        Ok(value)
    }

    /// Reads the value of `key` with its revisions and its expiry.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub async fn entry(&self, key: impl AsKey<K>) -> Result<Option<KeyValue<T, K>>, Error> {
        let found = self.transaction.get(self.typed.stored_key(key)).await?;
        let entry = found.as_ref().map(|stored| self.typed.entry_of(stored)).transpose()?;
        self.transaction.record_decoded(found);
        Ok(entry)
    }

    /// Stores `value` under `key`, like [`Transaction::put`]. If the transaction has read the key,
    /// this is an [update](Typed::update), which keeps the fields that `T` does not know.
    ///
    /// # Errors
    /// [`Error::Value`] if the value cannot be encoded. The commit fails with that error too if the
    /// key would be a lock key, as with [`Typed::put`].
    pub fn put(&self, key: impl AsKey<K>, value: &T) -> Result<PendingPut<'a>, Error> {
        let key = self.typed.stored_key(key);
        let decoded = self.transaction.decoded(&key);

        // The transaction may have read the key as another type.
        let stored = decoded.filter(|stored| self.typed.decode(&key, stored).is_ok());
        let value = self.typed.encode_over(&key, value, stored.as_deref())?;
        Ok(self.transaction.put_typed(&key, value))
    }

    /// Removes `key`, if it exists.
    pub fn delete(&self, key: impl AsKey<K>) {
        self.transaction.delete(self.typed.stored_key(key));
    }
}
