//! Typed values: a prefix of the store whose values are encoded and decoded.

use super::scan::Deadline;
use super::{Deleted, Expect, Live, Store, Swap, Written};
use crate::error::Error;
use crate::types::{KeyRange, KeyValue, key_bytes};
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fmt;
use std::marker::PhantomData;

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

    /// Stores `value` under `key`.
    ///
    /// Not cancel safe: if the future is dropped, the write may still be applied.
    ///
    /// # Errors
    /// As [`Store::put`]; [`Error::Value`] if the value cannot be encoded.
    pub async fn put(&self, key: impl AsRef<[u8]>, value: &T) -> Result<Written, Error> {
        let key = self.full(key);
        let value = encode::<T, C>(&key, value)?;
        self.store.put(key, value).await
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

    /// Changes the value of `key` atomically: if another client changes it meanwhile, `change` is called
    /// again with the new value. Returns the changed value; `None` if the key does not exist.
    ///
    /// Not cancel safe: if the future is dropped, the change may still be applied.
    ///
    /// # Errors
    /// As [`get`](Self::get) and [`put`](Self::put); [`Error::Timeout`] if others keep changing the key.
    pub async fn update(
        &self,
        key: impl AsRef<[u8]>,
        change: impl FnMut(&mut T),
    ) -> Result<Option<T>, Error> {
        self.swap(self.full(key), || None, change).await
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
        let changed = self.swap(self.full(key), || Some(T::default()), change).await?;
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

    async fn swap(
        &self,
        key: Bytes,
        absent: impl Fn() -> Option<T>,
        mut change: impl FnMut(&mut T),
    ) -> Result<Option<T>, Error> {
        let deadline = Deadline::after(self.store.timeout);
        let mut found = self.store.get(&key).await?;
        loop {
            let (value, expected) = match &found {
                Some(key_value) => {
                    (Some(decode::<T, C>(key_value)?), Expect::ModRevision(key_value.mod_revision))
                }
                None => (absent(), Expect::Absent),
            };
            let Some(mut value) = value else { return Ok(None) };
            change(&mut value);
            let encoded = encode::<T, C>(&key, &value)?;
            match self.store.put_if(&key, expected, encoded).await? {
                Swap::Done(_) => return Ok(Some(value)),
                Swap::Conflict(newer) => found = newer,
            }
            deadline.check()?;
        }
    }

    fn full(&self, key: impl AsRef<[u8]>) -> Bytes {
        [&self.prefix, key.as_ref()].concat().into()
    }
}

fn encode<T: Serialize, C: Codec>(key: &Bytes, value: &T) -> Result<Vec<u8>, Error> {
    C::encode(value).map_err(|error| invalid(key, &error))
}
