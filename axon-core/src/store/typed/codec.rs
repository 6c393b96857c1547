//! How typed values are stored.

use super::inspect;
use super::merge::{self, UnknownFields};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::error::Error;

/// Encodes and decodes values of the type `T`. The default is [`Json`].
///
/// A codec can have state, such as a schema or an encryption key. `examples/encrypted_values.rs`
/// encrypts values.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
/// # let dir = tempfile::tempdir().expect("a directory");
/// # let store = axon_core::Cluster::open(dir.path()).await?.store();
/// use axon_core::Codec;
///
/// struct BigEndian;
///
/// impl Codec<f64> for BigEndian {
///     type Error = std::array::TryFromSliceError;
///
///     fn encode(&self, value: &f64) -> Result<Vec<u8>, Self::Error> {
///         Ok(value.to_be_bytes().to_vec())
///     }
///
///     fn decode(&self, bytes: &[u8]) -> Result<f64, Self::Error> {
///         bytes.try_into().map(f64::from_be_bytes)
///     }
/// }
///
/// let limits = store.typed::<f64>("limits/").codec(BigEndian);
/// limits.put("ada", &f64::INFINITY).await?;
/// assert_eq!(limits.get("ada").await?, Some(f64::INFINITY));
/// # Ok(()) }
/// ```
pub trait Codec<T>: Send + Sync + 'static {
    /// Why a value cannot be encoded or decoded. Calls return it as the source of
    /// [`Error::Value`](crate::Error::Value).
    type Error: Into<Box<dyn Error + Send + Sync>>;

    /// Encodes `value`.
    ///
    /// If the result differs each time, as with a random nonce, a put that you repeat under an
    /// [idempotency key](crate::Store::with_idempotency_key) is rejected as a different write. Use
    /// a [transaction](crate::Store::transact) for such a put.
    ///
    /// # Errors
    /// If the format cannot represent `value`.
    fn encode(&self, value: &T) -> Result<Vec<u8>, Self::Error>;

    /// Encodes `value`, which was decoded from `stored` and then changed. Implement this if
    /// `stored` can have fields that `T` lacks, because a newer build of your service has written
    /// it. A codec that wraps another one passes the call on.
    ///
    /// # Errors
    /// As [`encode`](Self::encode); and if `stored` has fields that `unknown` refuses, or that
    /// cannot be kept.
    #[allow(unused_variables, reason = "by default, `T` has all that is stored")]
    fn encode_update(
        &self,
        value: &T,
        stored: &[u8],
        unknown: UnknownFields,
    ) -> Result<Vec<u8>, Self::Error> {
        self.encode(value)
    }

    /// Decodes what [`encode`](Self::encode) returned.
    ///
    /// # Errors
    /// If `bytes` are not a `T` in this format.
    fn decode(&self, bytes: &[u8]) -> Result<T, Self::Error>;
}

/// Values as JSON.
///
/// It rejects a value that would not be read back as it is: one with NaN, an infinity or
/// `Some(None)`, all of which JSON writes as `null`, and one that its own type cannot decode. All
/// other floats keep every bit, except that serde may round an `f32` in a flattened struct or in an
/// internally tagged or untagged enum.
///
/// An edit keeps the fields that the type does not read, where names alone lead to them. It fails
/// if it changes an array that has such fields, or may have moved or replaced their object.
#[derive(Debug, Clone, Copy, Default)]
#[allow(clippy::exhaustive_structs, reason = "it has no state")]
pub struct Json;

impl<T: Serialize + DeserializeOwned> Codec<T> for Json {
    type Error = serde_json::Error;

    fn encode(&self, value: &T) -> Result<Vec<u8>, Self::Error> {
        inspect::check_nulls(value)?;

        // Decode the value once, so that nothing is stored that could not be read back.
        let encoded = serde_json::to_vec(value)?;
        serde_json::from_slice::<T>(&encoded)?;
        Ok(encoded)
    }

    fn encode_update(
        &self,
        value: &T,
        stored: &[u8],
        unknown: UnknownFields,
    ) -> Result<Vec<u8>, Self::Error> {
        merge::encode::<T>(stored, self.encode(value)?, unknown)
    }

    fn decode(&self, bytes: &[u8]) -> Result<T, Self::Error> {
        serde_json::from_slice(bytes)
    }
}
