//! Typed values: a prefix of the store whose values are encoded and decoded.

use super::transact::Committed;
use super::{
    Deleted, Expect, Live, PendingPut, PutRequest, RESULT_BYTES_MAX, Store, Swap, Transaction,
    Written,
};
use crate::error::Error;
use crate::runtime::lock;
use crate::txn::KeyLease;
use crate::types::{KeyRange, KeyValue, Revision, key_bytes};
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fmt;
use std::marker::PhantomData;
use std::sync::Mutex;

/// Encodes and decodes values. The default is [`Json`].
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
/// # let dir = tempfile::tempdir().expect("a directory");
/// # let store = axon_core::Cluster::open(dir.path()).await?.store();
/// use axon_core::Codec;
/// use serde::{Serialize, de::DeserializeOwned};
///
/// struct PrettyJson;
///
/// impl Codec for PrettyJson {
///     type Error = serde_json::Error;
///
///     fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>, Self::Error> {
///         serde_json::to_vec_pretty(value)
///     }
///
///     fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Self::Error> {
///         serde_json::from_slice(bytes)
///     }
/// }
///
/// let users = store.typed::<Vec<String>>("users/").codec::<PrettyJson>();
/// users.put("admins", &vec!["ada".into()]).await?;
/// assert_eq!(users.get("admins").await?, Some(vec!["ada".into()]));
/// # Ok(()) }
/// ```
pub trait Codec: 'static {
    /// Why a value cannot be encoded or decoded.
    type Error: fmt::Display;

    /// Encodes `value`.
    ///
    /// # Errors
    /// If the format cannot represent `value`.
    fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>, Self::Error>;

    /// Decodes what [`encode`](Self::encode) returned.
    ///
    /// # Errors
    /// If `bytes` are not a `T` in this format.
    fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Self::Error>;
}

/// Values as JSON.
#[derive(Debug, Clone, Copy)]
pub struct Json;

impl Codec for Json {
    type Error = serde_json::Error;

    fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>, Self::Error> {
        serde_json::to_vec(value)
    }

    fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Self::Error> {
        serde_json::from_slice(bytes)
    }
}

/// Decodes the value of a key-value. The error names its key.
pub(super) fn decode<T: DeserializeOwned, C: Codec>(key_value: &KeyValue) -> Result<T, Error> {
    C::decode(&key_value.value).map_err(|error| invalid(&key_value.key, &error))
}

fn invalid(key: &Bytes, error: &impl fmt::Display) -> Error {
    Error::Value { key: key.clone(), reason: error.to_string() }
}

/// The values of one type under a prefix. Created by [`Store::typed`]; keys are without the prefix.
pub struct Typed<T, C = Json> {
    store: Store,
    prefix: Bytes,
    types: PhantomData<fn() -> (T, C)>,
}

impl<T, C> Clone for Typed<T, C> {
    fn clone(&self) -> Self {
        let (store, prefix) = (self.store.clone(), self.prefix.clone());
        Self { store, prefix, types: PhantomData }
    }
}

impl<T, C> fmt::Debug for Typed<T, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Typed").field("prefix", &self.prefix).finish_non_exhaustive()
    }
}

impl Store {
    /// Returns a handle on the values under `prefix`, which all have the type `T` and are stored as JSON.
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
        Typed { store: self.clone(), prefix: key_bytes(prefix), types: PhantomData }
    }
}

impl<T, C> Typed<T, C>
where
    T: Serialize + DeserializeOwned,
    C: Codec,
{
    /// Returns a handle that uses another codec.
    pub fn codec<D: Codec>(self) -> Typed<T, D> {
        Typed { store: self.store, prefix: self.prefix, types: PhantomData }
    }

    /// Reads the value of `key`.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// As [`Store::get`]; [`Error::Value`] with the key if the value is invalid.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<T>, Error> {
        let found = self.store.get(self.full(key)).await?;
        found.map(|key_value| decode::<T, C>(&key_value)).transpose()
    }

    /// Reads the value of `key` with its revisions and its lease.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub async fn entry(&self, key: impl AsRef<[u8]>) -> Result<Option<KeyValue<T>>, Error> {
        let found = self.store.get(self.full(key)).await?;
        found.map(|key_value| entry::<T, C>(&key_value, self.prefix.len())).transpose()
    }

    /// Streams all entries in key order, at one revision, like [`Query::stream`](super::Query::stream). An invalid value
    /// yields an [`Error::Value`], and the stream continues after it.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// As [`Query::stream`](super::Query::stream).
    pub async fn scan(&self) -> Result<BoxStream<'static, Result<KeyValue<T>, Error>>, Error>
    where
        T: 'static,
    {
        let (stream, prefix) = (self.store.prefix(&self.prefix).stream().await?, self.prefix.len());
        Ok(stream.map(move |key_value| entry::<T, C>(&key_value?, prefix)).boxed())
    }

    /// Stores `value` under `key`, like [`Store::put`]. Await the returned request.
    ///
    /// # Errors
    /// As [`Store::put`]; [`Error::Value`] if the value cannot be encoded.
    pub fn put(&self, key: impl AsRef<[u8]>, value: &T) -> PutRequest {
        let (store, key) = (self.store.clone(), self.full(key));
        let value = encode::<T, C>(&key, value);
        PutRequest::new(KeyLease::None, move |lease| async move {
            store.put(key, value?).key_lease(lease).await
        })
    }

    /// Stores `value` under `key` if `expected` holds, like [`Store::put_if`]. Await the returned request.
    ///
    /// # Errors
    /// As [`put`](Self::put) and [`get`](Self::get).
    pub fn put_if(
        &self,
        key: impl AsRef<[u8]>,
        expected: Expect,
        value: &T,
    ) -> PutRequest<Swap<Written, T>>
    where
        T: 'static,
    {
        let (store, key, prefix) = (self.store.clone(), self.full(key), self.prefix.len());
        let value = encode::<T, C>(&key, value);
        PutRequest::new(KeyLease::Keep, move |lease| async move {
            decode_conflict::<_, T, C>(
                store.put_if(key, expected, value?).key_lease(lease).await?,
                prefix,
            )
        })
    }

    /// Removes `key`, if it exists.
    ///
    /// Not cancel safe: if the future is dropped, the delete may still be applied.
    ///
    /// # Errors
    /// As [`Store::delete`].
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<Deleted, Error> {
        self.store.delete(self.full(key)).await
    }

    /// Removes `key` if `expected` holds.
    ///
    /// Not cancel safe: if the future is dropped, the delete may still be applied.
    ///
    /// # Errors
    /// As [`Store::delete_if`] and [`get`](Self::get).
    pub async fn delete_if(
        &self,
        key: impl AsRef<[u8]>,
        expected: Expect,
    ) -> Result<Swap<Deleted, T>, Error> {
        let swap = self.store.delete_if(self.full(key), expected).await?;
        decode_conflict::<_, T, C>(swap, self.prefix.len())
    }

    /// Changes the value of `key` in a [transaction](Store::transact): after a conflict, `change` is called again with
    /// the new value. The key keeps its lease. Returns the changed value; `None` if the key does not exist.
    ///
    /// Under an idempotency key, a repeated call returns the first result. A value over [`RESULT_BYTES_MAX`] is read
    /// from the history then.
    ///
    /// Not cancel safe: if the future is dropped, the change may still be applied.
    ///
    /// # Errors
    /// As [`get`](Self::get) and [`Store::transact`]. [`Error::ResultLost`]: the first call was applied, and its
    /// result has left the history.
    pub async fn update(
        &self,
        key: impl AsRef<[u8]>,
        change: impl FnMut(&mut T),
    ) -> Result<Option<T>, Error> {
        self.modify(self.full(key), || None, infallible(change)).await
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
        key: impl AsRef<[u8]>,
        change: impl FnMut(&mut T) -> Result<(), E>,
    ) -> Result<Option<T>, E> {
        self.modify(self.full(key), || None, change).await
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
        key: impl AsRef<[u8]>,
        change: impl FnMut(&mut T),
    ) -> Result<T, Error>
    where
        T: Default,
    {
        let changed =
            self.modify(self.full(key), || Some(T::default()), infallible(change)).await?;
        Ok(changed.unwrap_or_default())
    }

    /// Reads all values into a map in memory that follows the store; see [`Live`].
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// As [`Query::live`](super::Query::live).
    pub async fn live(&self) -> Result<Live<T>, Error>
    where
        T: Send + Sync + 'static,
    {
        let range = KeyRange::prefix(&self.prefix);
        Live::start(self.store.clone(), range, self.prefix.len(), decode::<T, C>).await
    }

    async fn modify<E: From<Error>>(
        &self,
        key: Bytes,
        absent: fn() -> Option<T>,
        change: impl FnMut(&mut T) -> Result<(), E>,
    ) -> Result<Option<T>, E> {
        let change = Mutex::new(change);
        let body = async |tx: &Transaction| {
            let found = tx.get(&key).await?.as_ref().map(decode::<T, C>).transpose()?;
            let Some(mut value) = found.or_else(absent) else { return Ok::<_, E>(None) };
            lock(&change)(&mut value)?;
            tx.put(&key, encode::<T, C>(&key, &value)?);
            Ok(Some(value))
        };
        let remember = |value: &Option<T>| {
            Ok(match value.as_ref().map(|value| encode::<T, C>(&key, value)).transpose()? {
                None => Vec::new(),
                Some(value) if value.len() > RESULT_BYTES_MAX => vec![IN_HISTORY],
                Some(value) => [&[INLINE], &value[..]].concat(),
            })
        };
        let (revision, result) = match self.store.run_transaction(&key, body, remember).await? {
            Committed::Now(_, value) => return Ok(value),
            Committed::Earlier(revision, result) => (revision, result),
        };
        Ok(match result.split_first() {
            None => None,
            Some((&INLINE, value)) => Some(
                C::decode(value).map_err(|error| invalid(&key, &error).after_write(revision))?,
            ),
            Some(_) => self
                .written_by(revision, &key)
                .await
                .map_err(|error| error.after_write(revision))?,
        })
    }

    async fn written_by(&self, revision: Revision, key: &Bytes) -> Result<Option<T>, Error> {
        let snapshot = self.store.plain().snapshot().await?;
        // The version that was current at the compacted revision stays in the history.
        let version = snapshot.history(key, Some(revision.next()), 1).await?.pop();
        let written = match version.and_then(|version| version.key_value) {
            Some(written) => Some(written),
            // Returns the error that says how far the history reaches.
            None => self.store.snapshot_at(revision).await?.get(key).await?,
        };
        written.as_ref().map(decode::<T, C>).transpose()
    }

    fn full(&self, key: impl AsRef<[u8]>) -> Bytes {
        [&self.prefix, key.as_ref()].concat().into()
    }
}

/// The first byte of the stored result of an update: the value follows.
const INLINE: u8 = 0;
/// The stored result of an update whose value is too large for that.
const IN_HISTORY: u8 = 1;

/// The values of a [`Typed`] in a transaction. Created by [`Transaction::typed`]; keys are without the prefix.
#[derive(Debug)]
pub struct TypedTransaction<'a, T, C = Json> {
    transaction: &'a Transaction,
    typed: &'a Typed<T, C>,
}

impl Transaction {
    /// Returns a handle that reads and writes the values of `typed` in this transaction.
    pub fn typed<'a, T, C>(&'a self, typed: &'a Typed<T, C>) -> TypedTransaction<'a, T, C> {
        TypedTransaction { transaction: self, typed }
    }
}

impl<'a, T: Serialize + DeserializeOwned, C: Codec> TypedTransaction<'a, T, C> {
    /// Reads the value of `key`.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// As [`Transaction::get`]; [`Error::Value`] with the key if the value is invalid.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<T>, Error> {
        self.transaction.get(self.typed.full(key)).await?.as_ref().map(decode::<T, C>).transpose()
    }

    /// Reads the first `limit` entries, in key order.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// As [`Transaction::range`]; [`Error::Value`] with the key if a value is invalid.
    pub async fn scan(&self, limit: usize) -> Result<Vec<KeyValue<T>>, Error> {
        let prefix = &self.typed.prefix;
        let found = self.transaction.range(KeyRange::prefix(prefix), limit).await?;
        found.iter().map(|key_value| entry::<T, C>(key_value, prefix.len())).collect()
    }

    /// Stores `value` under `key`, like [`Transaction::put`].
    ///
    /// # Errors
    /// [`Error::Value`] if the value cannot be encoded.
    pub fn put(&self, key: impl AsRef<[u8]>, value: &T) -> Result<PendingPut<'a>, Error> {
        let key = self.typed.full(key);
        Ok(self.transaction.put(&key, encode::<T, C>(&key, value)?))
    }

    /// Removes `key`, if it exists.
    pub fn delete(&self, key: impl AsRef<[u8]>) {
        self.transaction.delete(self.typed.full(key));
    }
}

fn infallible<T>(mut change: impl FnMut(&mut T)) -> impl FnMut(&mut T) -> Result<(), Error> {
    move |value| {
        change(value);
        Ok(())
    }
}

/// Decodes a key-value, and removes the first `prefix` bytes of its key.
fn entry<T: DeserializeOwned, C: Codec>(
    raw: &KeyValue,
    prefix: usize,
) -> Result<KeyValue<T>, Error> {
    let KeyValue { create_revision, mod_revision, version, lease, .. } = *raw;
    let (key, value) = (raw.key.slice(prefix..), decode::<T, C>(raw)?);
    Ok(KeyValue { key, value, create_revision, mod_revision, version, lease })
}

fn decode_conflict<D, T: DeserializeOwned, C: Codec>(
    swap: Swap<D>,
    prefix: usize,
) -> Result<Swap<D, T>, Error> {
    Ok(match swap {
        Swap::Done(done) => Swap::Done(done),
        Swap::Conflict(found) => {
            Swap::Conflict(found.map(|it| entry::<T, C>(&it, prefix)).transpose()?)
        }
    })
}

fn encode<T: Serialize, C: Codec>(key: &Bytes, value: &T) -> Result<Vec<u8>, Error> {
    C::encode(value).map_err(|error| invalid(key, &error))
}
