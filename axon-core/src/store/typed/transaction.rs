//! Typed keys and values in a transaction.

use super::UnknownFields::Keep;
use super::{Codec, Json, Typed, TypedQuery};
use crate::error::Error;
use crate::key::{AsKey, Key};
use crate::store::optimistic::{RangeSelection, TypedRead};
use crate::store::{Expiry, PendingPut, Transaction};
use crate::types::KeyValue;
use bytes::Bytes;
use std::any::TypeId;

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
        self.check_namespace(&typed.store);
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
        self.check_namespace(&typed.store);

        let rest = match cursor {
            Some(cursor) => cursor.rest_of(&range, reverse)?,
            None => Some(range),
        };
        let Some(range) = rest else { return Ok(Vec::new()) };

        let limit = limit.unwrap_or(usize::MAX);
        let stored =
            self.select(RangeSelection { range, reverse, limit, with_lock_keys: false }).await?;
        let entries = typed.entries(&stored)?;
        self.typed(&typed).record(stored);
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
        self.record(found);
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
        self.record(found);
        Ok(entry)
    }

    /// Stores `value` under `key`, like [`replace`](Self::replace), but drops no unknown fields of a
    /// value that the transaction has read.
    ///
    /// # Errors
    /// As `replace`. [`Error::Value`] if the transaction has read `key`, and its value has such
    /// fields. The commit fails likewise if the transaction deletes a `T` with such fields that it
    /// has read, because the put may be meant to move it.
    pub fn put(&self, key: impl AsKey<K>, value: &T) -> Result<PendingPut<'a>, Error> {
        let key = self.typed.stored_key(key);
        let encoded = self.typed.encode(&key, value)?;

        self.transaction.typed_reads().check_known(&key)?;
        self.transaction.typed_reads().put_types.insert(TypeId::of::<T>());
        Ok(self.transaction.put_typed(&key, encoded))
    }

    /// Replaces the whole value of `key`, like [`Transaction::put`].
    ///
    /// # Errors
    /// [`Error::Value`] if the value cannot be encoded. The commit fails with that error too if the
    /// key would be a lock key, as with [`Typed::put`].
    pub fn replace(&self, key: impl AsKey<K>, value: &T) -> Result<PendingPut<'a>, Error> {
        let key = self.typed.stored_key(key);
        Ok(self.transaction.put_typed(&key, self.typed.encode(&key, value)?))
    }

    /// Stores `value`, which the transaction has read from `key` and changed. As with
    /// [`Typed::update`], the key keeps its expiry, and the value its unknown fields.
    ///
    /// # Errors
    /// As [`replace`](Self::replace). [`Error::Value`] if the transaction has read no value from
    /// `key`, or has replaced it since, or if [the fields cannot be kept](Json).
    pub fn edit(&self, key: impl AsKey<K>, value: &T) -> Result<PendingPut<'a>, Error> {
        let key = self.typed.stored_key(key);
        let stored = self.value_read_from(&key)?;
        let put = self.transaction.put_typed(&key, self.typed.encode_update(value, &stored, Keep)?);
        self.record([stored]);
        Ok(put.with_default_expiry(Expiry::Keep))
    }

    /// Like [`edit`](Self::edit), for a value that was read from the
    /// [stored key](Typed::stored_key) `source`, which may have another prefix. Deletes `source`.
    ///
    /// # Errors
    /// As [`edit`](Self::edit). [`Error::Value`] if the transaction has read a value from `key`, and
    /// has neither deleted nor moved it.
    pub fn move_from(
        &self,
        source: &Bytes,
        key: impl AsKey<K>,
        value: &T,
    ) -> Result<PendingPut<'a>, Error> {
        let key = self.typed.stored_key(key);
        if key != source && self.transaction.has_typed_read(&key) {
            let reason = "a move would overwrite this value: delete or move it first";
            return Err(Error::value(key, reason));
        }

        let stored = self.value_read_from(source)?;
        let encoded = self.typed.encode_update(value, &stored, Keep)?;
        let expiry = self.transaction.expiry_of(&stored);

        self.transaction.delete(source);
        self.transaction.typed_reads().by_key.remove(source);
        Ok(self.transaction.put_typed(&key, encoded).with_default_expiry(expiry))
    }

    /// Removes `key`, if it exists.
    pub fn delete(&self, key: impl AsKey<K>) {
        self.transaction.delete(self.typed.stored_key(key));
    }

    fn record(&self, decoded: impl IntoIterator<Item = KeyValue>) {
        for stored in decoded {
            let typed = self.typed.clone();
            let check_known = Box::new(move |stored: &KeyValue| typed.check_known(stored));
            let read = TypedRead { stored, value_type: TypeId::of::<T>(), check_known };
            self.transaction.typed_reads().by_key.insert(read.stored.key.clone(), read);
        }
    }

    fn value_read_from(&self, key: &Bytes) -> Result<KeyValue, Error> {
        let stored = self.transaction.typed_reads().by_key.get(key).map(|read| read.stored.clone());
        let reason = "the transaction has not read this value, or has replaced it since: read it \
                      first, or use `put`";
        stored.ok_or_else(|| Error::value(key.clone(), reason))
    }
}
