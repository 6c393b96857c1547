//! Typed values: a prefix of the store whose keys and values are encoded and decoded.
//!
//! A stored value may have fields that this build does not know. An edit keeps them, and a put or a
//! `replace` drops them. A put that follows a read could mean either, so it fails if there are any.

mod batches;
mod codec;
mod inspect;
mod merge;
mod query;
mod transaction;
mod unknown_fields;
mod watch;

pub use codec::{Codec, Json};
pub use merge::UnknownFields;
pub use query::TypedQuery;
pub use transaction::TypedTransaction;
pub use watch::{TypedEvent, TypedWatch};

use super::ops::check_is_data;
use super::optimistic::Committed;
use super::{
    Deleted, Expect, Expiry, Live, PutRequest, RESULT_BYTES_MAX, Registration, Store, Swap,
    Transacted, Transaction, Written,
};
use crate::error::Error;
use crate::key::{self, AsKey, Key};
use crate::runtime::lock;
use crate::types::{KeyValue, Revision, key_bytes};
use bytes::Bytes;
use merge::UnknownFields::{Keep, Refuse};
use std::error::Error as StdError;
use std::fmt;
use std::marker::PhantomData;
use std::sync::{Arc, Mutex};
use std::time::Duration;

// Under an idempotency key, an update stores its result for a repeated call. The stored result is
// empty if the key was absent. Otherwise it starts with one of these tags.

/// The new value follows the tag.
const INLINE: u8 = 0;
/// The new value is too large to store, and must be read from the history.
const IN_HISTORY: u8 = 1;

/// The values of the type `T` under a prefix, with [keys](crate::key) of the type `K`, stored with
/// the codec `C`. Created by [`Store::typed`]; keys are without the prefix.
#[must_use]
pub struct Typed<T, K = String, C = Json> {
    pub(super) store: Store,
    pub(super) prefix: Bytes,
    codec: Arc<C>,
    types: PhantomData<fn(K) -> T>,
}

impl<T, K, C> Clone for Typed<T, K, C> {
    fn clone(&self) -> Self {
        Self {
            store: self.store.clone(),
            prefix: self.prefix.clone(),
            codec: self.codec.clone(),
            types: PhantomData,
        }
    }
}

impl<T, K, C> fmt::Debug for Typed<T, K, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Typed").field("prefix", &self.prefix).finish_non_exhaustive()
    }
}

impl Store {
    /// Returns a handle on the values under `prefix`, which all have the type `T`. By default
    /// their keys are strings, and they are stored as JSON.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// #[derive(serde::Serialize, serde::Deserialize)]
    /// struct Flag {
    ///     percent: u8,
    /// }
    ///
    /// let flags = store.typed::<Flag>("flags/");
    /// flags.put("dark", &Flag { percent: 5 }).await?;
    /// flags.update("dark", |flag| flag.percent += 1).await?;
    /// assert_eq!(flags.get("dark").await?.expect("just stored").percent, 6);
    /// assert_eq!(store.get("flags/dark").await?.expect("the same").value, r#"{"percent":6}"#);
    /// # Ok(()) }
    /// ```
    pub fn typed<T>(&self, prefix: impl AsRef<[u8]>) -> Typed<T> {
        Typed {
            store: self.clone(),
            prefix: key_bytes(prefix),
            codec: Arc::new(Json),
            types: PhantomData,
        }
    }
}

impl<T, K, C> Typed<T, K, C> {
    /// Returns a handle whose keys have another [type](crate::key), such as `(String, u64)`.
    pub fn keys<L: Key>(self) -> Typed<T, L, C> {
        Typed { store: self.store, prefix: self.prefix, codec: self.codec, types: PhantomData }
    }

    /// Returns a handle that uses another codec.
    pub fn codec<D: Codec<T>>(self, codec: D) -> Typed<T, K, D> {
        Typed { store: self.store, prefix: self.prefix, codec: Arc::new(codec), types: PhantomData }
    }
}

impl<T: 'static, K: Key, C: Codec<T>> Typed<T, K, C> {
    /// Returns `key` as it is stored, with the prefix: for a [`Compare`](super::Compare), an
    /// [`Op`](super::Op), or the [history](super::Snapshot::history).
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// let charges = store.typed::<u32>("charges/").keys::<(String, u16)>();
    /// assert_eq!(charges.stored_key(("ann", 41)), "charges/ann$/00041");
    /// # Ok(()) }
    /// ```
    pub fn stored_key(&self, key: impl AsKey<K>) -> Bytes {
        key::encode(&self.prefix, &key)
    }

    /// Reads the value of `key`.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// As [`Store::get`]; [`Error::Value`] with the key if the value is invalid.
    pub async fn get(&self, key: impl AsKey<K>) -> Result<Option<T>, Error> {
        let found = self.store.get(self.stored_key(key)).await?;
        found.map(|stored| self.value_of(&stored)).transpose()
    }

    /// Reads the value of `key` with its revisions and its expiry.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub async fn entry(&self, key: impl AsKey<K>) -> Result<Option<KeyValue<T, K>>, Error> {
        let found = self.store.get(self.stored_key(key)).await?;
        found.map(|stored| self.entry_of(&stored)).transpose()
    }

    /// Replaces the whole value of `key`, like [`Store::put`]. Await the returned request.
    ///
    /// # Errors
    /// As [`Store::put`]; [`Error::Value`] if the value cannot be encoded, or if the key looks
    /// like [a lock key](KeyValue::is_lock_key), because its last segment is the id of its lease.
    pub fn put(&self, key: impl AsKey<K>, value: &T) -> PutRequest {
        let store = self.store.clone();
        let key = self.stored_key(key);
        let value = self.encode(&key, value);

        PutRequest::new(move |expiry| async move {
            check_is_data(&key, expiry)?;
            store.put(key, value?).expiry(expiry).await
        })
    }

    /// Stores `value` under `key` if `expected` holds, like [`Store::put_if`]. Await the returned
    /// request.
    ///
    /// # Errors
    /// As [`put`](Self::put) and [`get`](Self::get). [`Error::Value`] if `expected` names a version
    /// that has fields which `T` does not know: keep them with [`update_if`](Self::update_if).
    pub fn put_if(
        &self,
        key: impl AsKey<K>,
        expected: Expect,
        value: &T,
    ) -> PutRequest<Swap<Written, T, K>> {
        let typed = self.clone();
        let key = self.stored_key(key);
        let value = self.encode(&key, value);

        PutRequest::new(move |expiry| async move {
            check_is_data(&key, expiry)?;
            if !matches!(expected, Expect::Absent | Expect::Present)
                && let Some(stored) = typed.store.for_inner_calls().get(&key).await?
                && expected.holds_for(&stored)
            {
                typed.check_known(&stored)?;
            }

            let swap = typed.store.put_if(key, expected, value?).expiry(expiry).await?;
            typed.swap_of(swap)
        })
    }

    /// Stores `value` under `key` for as long as this process runs, like [`Store::register`].
    ///
    /// Not cancel safe: if the future is dropped, the key may exist until `ttl` has passed.
    ///
    /// # Errors
    /// As [`Store::register`]; [`Error::Value`] if the value cannot be encoded.
    pub async fn register(
        &self,
        key: impl AsKey<K>,
        value: &T,
        ttl: Duration,
    ) -> Result<Registration, Error> {
        let key = self.stored_key(key);
        let value = self.encode(&key, value)?;
        self.store.register(key, value, ttl).await
    }

    /// Gives `key` a new time to live, like [`Store::set_ttl`]. Returns `false` if it is absent.
    ///
    /// Not cancel safe: if the future is dropped, the write may still be applied.
    ///
    /// # Errors
    /// As [`Store::put`].
    pub async fn set_ttl(&self, key: impl AsKey<K>, ttl: Duration) -> Result<bool, Error> {
        self.store.set_ttl(self.stored_key(key), ttl).await
    }

    /// Removes `key`, if it exists.
    ///
    /// Not cancel safe: if the future is dropped, the delete may still be applied.
    ///
    /// # Errors
    /// As [`Store::delete`].
    pub async fn delete(&self, key: impl AsKey<K>) -> Result<Deleted, Error> {
        self.store.delete(self.stored_key(key)).await
    }

    /// Removes `key` if `expected` holds.
    ///
    /// Not cancel safe: if the future is dropped, the delete may still be applied.
    ///
    /// # Errors
    /// As [`Store::delete_if`] and [`get`](Self::get).
    pub async fn delete_if(
        &self,
        key: impl AsKey<K>,
        expected: Expect,
    ) -> Result<Swap<Deleted, T, K>, Error> {
        let swap = self.store.delete_if(self.stored_key(key), expected).await?;
        self.swap_of(swap)
    }

    /// Edits the value of `key` in a [transaction](Store::transact): after a conflict, `change`
    /// is called again with the new value. The key keeps its expiry, and the value keeps
    /// [the fields that `T` does not know](Json). Returns the changed value, or `None` if the key
    /// does not exist.
    ///
    /// Under an idempotency key, a repeated call returns the first result. A value over
    /// [`RESULT_BYTES_MAX`] is then read from the history.
    ///
    /// Not cancel safe: if the future is dropped, the change may still be applied.
    ///
    /// # Errors
    /// As [`get`](Self::get) and [`Store::transact`]. [`Error::ResultLost`] if the first call was
    /// applied, and its result has left the history.
    pub async fn update(
        &self,
        key: impl AsKey<K>,
        change: impl FnMut(&mut T),
    ) -> Result<Option<T>, Error> {
        self.try_update(key, infallible(change)).await
    }

    /// Like [`update`](Self::update), but only if `mod_revision` is that of the key's last change.
    ///
    /// Not cancel safe: if the future is dropped, the change may still be applied.
    ///
    /// # Errors
    /// As [`update`](Self::update).
    pub async fn update_if(
        &self,
        key: impl AsKey<K>,
        mod_revision: Revision,
        change: impl FnMut(&mut T),
    ) -> Result<Swap<Transacted<T>, T, K>, Error> {
        let key = self.stored_key(key);
        let start = |stored: Option<&KeyValue>| {
            let unchanged = stored.filter(|stored| stored.mod_revision == mod_revision);
            unchanged.map(|stored| self.value_of(stored))
        };

        let Transacted { result, revision } = self.modify(&key, start, infallible(change)).await?;
        match result {
            Some(result) => Ok(Swap::Done(Transacted { result, revision })),
            None => self.swap_of(Swap::Conflict(self.store.for_inner_calls().get(key).await?)),
        }
    }

    /// Like [`update`](Self::update), but `change` can refuse: then nothing is written.
    ///
    /// Not cancel safe: if the future is dropped, the change may still be applied.
    ///
    /// # Errors
    /// The error of `change`; and as [`update`](Self::update).
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// let stock = store.typed::<u32>("stock/");
    /// stock.put("pears", &0).await?;
    /// let sold: Result<_, Box<dyn std::error::Error>> = stock
    ///     .try_update("pears", |count| {
    ///         *count = count.checked_sub(1).ok_or("sold out")?;
    ///         Ok(())
    ///     })
    ///     .await;
    /// assert_eq!(sold.expect_err("there is none").to_string(), "sold out");
    /// # Ok(()) }
    /// ```
    pub async fn try_update<E: From<Error>>(
        &self,
        key: impl AsKey<K>,
        change: impl FnMut(&mut T) -> Result<(), E>,
    ) -> Result<Option<T>, E> {
        let start = |stored: Option<&KeyValue>| stored.map(|stored| self.value_of(stored));
        Ok(self.modify(&self.stored_key(key), start, change).await?.result)
    }

    /// Like [`update`](Self::update), but begins with the default value if the key does not exist.
    ///
    /// Not cancel safe: if the future is dropped, the update may still be applied.
    ///
    /// # Errors
    /// As [`update`](Self::update).
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// let visits = store.typed::<u64>("visits/");
    /// assert_eq!(visits.update_or_default("home", |count| *count += 1).await?, 1);
    /// assert_eq!(visits.update_or_default("home", |count| *count += 1).await?, 2);
    /// # Ok(()) }
    /// ```
    pub async fn update_or_default(
        &self,
        key: impl AsKey<K>,
        change: impl FnMut(&mut T),
    ) -> Result<T, Error>
    where
        T: Default,
    {
        let start = |stored: Option<&KeyValue>| {
            Some(stored.map_or_else(|| Ok(T::default()), |stored| self.value_of(stored)))
        };
        let changed = self.modify(&self.stored_key(key), start, infallible(change)).await?;
        Ok(changed.result.unwrap_or_default())
    }

    /// Reads all values into a map in memory that follows the store; see [`Live`].
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// As [`TypedQuery::live`].
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// let stored = store.typed::<u32>("limit/");
    /// let limits = stored.live().await?;
    ///
    /// let written = stored.put("login", &7).await?;
    /// limits.barrier(written.revision).await?;
    /// assert_eq!(*limits.get("login")?.expect("it is set"), 7);
    /// # Ok(()) }
    /// ```
    pub async fn live(&self) -> Result<Live<T, K>, Error>
    where
        T: Send + Sync,
    {
        self.range(..).live().await
    }

    /// Reads, changes and stores the value of `key` in a transaction. `start` returns the value to
    /// change, given the stored one, or `None` to write nothing.
    async fn modify<E: From<Error>>(
        &self,
        key: &Bytes,
        start: impl Fn(Option<&KeyValue>) -> Option<Result<T, Error>>,
        change: impl FnMut(&mut T) -> Result<(), E>,
    ) -> Result<Transacted<Option<T>>, E> {
        // `body` is cloned for each attempt, so it can hold only a shared reference to `change`.
        let change = Mutex::new(change);
        let body = async |tx: &Transaction| {
            let stored = tx.get(key).await?;
            let Some(mut value) = start(stored.as_ref()).transpose()? else {
                return Ok::<_, E>(None);
            };
            lock(&change)(&mut value)?;

            if let Some(stored) = stored {
                tx.put(key, self.encode_update(&value, &stored, Keep)?).expiry(Expiry::Keep);
            } else {
                tx.put(key, self.encode(key, &value)?);
            }
            Ok(Some(value))
        };
        let encode_stored_result =
            |value: &Option<T>| self.encode_stored_result(key, value.as_ref());

        // The key names the transaction, so an idempotency key that is reused for the update of
        // another key is rejected.
        let earlier = match self.store.run_transaction(key, body, encode_stored_result).await? {
            Committed::Now(transacted) => return Ok(transacted),
            Committed::Earlier(earlier) => earlier,
        };

        let value = self.decode_stored_result(key, &earlier).await;
        let result = value.map_err(|error| error.after_write(earlier.revision))?;
        Ok(Transacted { result, revision: earlier.revision })
    }

    /// Returns the stored result of an update that has resulted in `value`.
    fn encode_stored_result(&self, key: &Bytes, value: Option<&T>) -> Result<Vec<u8>, Error> {
        let Some(value) = value else { return Ok(Vec::new()) };

        let encoded = self.encode(key, value)?;
        if encoded.len() > RESULT_BYTES_MAX {
            return Ok(vec![IN_HISTORY]);
        }
        Ok([&[INLINE], &encoded[..]].concat())
    }

    /// Returns the result of the `earlier` update, from its stored result.
    async fn decode_stored_result(
        &self,
        key: &Bytes,
        earlier: &Transacted<Bytes>,
    ) -> Result<Option<T>, Error> {
        match earlier.result.split_first() {
            None => Ok(None),
            Some((&INLINE, value)) => self.decode(key, value).map(Some),
            // The tag is `IN_HISTORY`.
            Some(_) => self.written_by(earlier.revision, key).await,
        }
    }

    /// Reads the value that `key` had after `revision`.
    async fn written_by(&self, revision: Revision, key: &Bytes) -> Result<Option<T>, Error> {
        let snapshot = self.store.for_inner_calls().snapshot().await?;

        // Ask the history instead of reading at `revision`: it still has the version that was
        // current at the compacted revision.
        let version = snapshot.history(key, Some(revision.next()), 1).await?.pop();
        let written = match version.and_then(|version| version.key_value) {
            Some(written) => Some(written),
            // The version is gone. This read fails, and says how far the history goes back.
            None => self.store.snapshot_at(revision).await?.get(key).await?,
        };
        written.as_ref().map(|stored| self.value_of(stored)).transpose()
    }

    fn encode(&self, stored_key: &Bytes, value: &T) -> Result<Vec<u8>, Error> {
        self.codec.encode(value).map_err(|error| Error::value(stored_key.clone(), error))
    }

    fn encode_update(
        &self,
        value: &T,
        stored: &KeyValue,
        unknown: UnknownFields,
    ) -> Result<Vec<u8>, Error> {
        let encoded = self.codec.encode_update(value, &stored.value, unknown);
        encoded.map_err(|error| Error::value(stored.key.clone(), error))
    }

    /// Fails if `stored` is a `T` with fields that `T` does not know.
    fn check_known(&self, stored: &KeyValue) -> Result<(), Error> {
        let Ok(value) = self.value_of(stored) else { return Ok(()) };
        self.encode_update(&value, stored, Refuse).map(drop)
    }

    pub(super) fn key_of(&self, stored_key: &Bytes) -> Result<K, Error> {
        let key = stored_key.strip_prefix(&*self.prefix).and_then(key::decode);
        key.ok_or_else(|| {
            self.invalid(stored_key, "the key does not match the key type of this prefix")
        })
    }

    /// Returns the error for a stored key or value, which may belong to a nested prefix.
    fn invalid(&self, key: &Bytes, source: impl Into<Box<dyn StdError + Send + Sync>>) -> Error {
        let mut error = Error::stored_value(key.clone(), source);
        let slash = key.iter().skip(self.prefix.len()).position(|byte| *byte == b'/');

        if let (Error::Value { reason, .. }, Some(slash)) = (&mut error, slash) {
            let outer = self.prefix.escape_ascii();
            let inner = key[..=self.prefix.len() + slash].escape_ascii();
            *reason = format!(
                "{reason} (the prefix \"{outer}\" includes \"{inner}\": if that holds another type, move it)"
            );
        }
        error
    }

    pub(super) fn value_of(&self, stored: &KeyValue) -> Result<T, Error> {
        self.decode(&stored.key, &stored.value)
    }

    fn decode(&self, stored_key: &Bytes, bytes: &[u8]) -> Result<T, Error> {
        self.codec.decode(bytes).map_err(|error| self.invalid(stored_key, error))
    }

    fn entry_of(&self, stored: &KeyValue) -> Result<KeyValue<T, K>, Error> {
        Ok(stored.with(self.key_of(&stored.key)?, self.value_of(stored)?))
    }

    fn entries(&self, stored: &[KeyValue]) -> Result<Vec<KeyValue<T, K>>, Error> {
        stored.iter().map(|stored| self.entry_of(stored)).collect()
    }

    fn swap_of<D>(&self, swap: Swap<D>) -> Result<Swap<D, T, K>, Error> {
        Ok(match swap {
            Swap::Done(done) => Swap::Done(done),
            Swap::Conflict(None) => Swap::Conflict(None),
            Swap::Conflict(Some(stored)) => Swap::Conflict(Some(self.entry_of(&stored)?)),
        })
    }
}

fn infallible<T>(mut change: impl FnMut(&mut T)) -> impl FnMut(&mut T) -> Result<(), Error> {
    move |value| {
        change(value);
        Ok(())
    }
}
