//! How typed values are stored.

use super::null_check::NullCheck;
use super::unknown_fields;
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
    /// `stored` can have parts that `T` lacks, because a newer build of your service has written
    /// it.
    ///
    /// # Errors
    /// As [`encode`](Self::encode).
    #[allow(unused_variables, reason = "by default, `T` has all that is stored")]
    fn encode_update(&self, value: &T, stored: &[u8]) -> Result<Vec<u8>, Self::Error> {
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
/// An update keeps the fields that the type does not know, at any depth.
#[derive(Debug, Clone, Copy, Default)]
#[allow(clippy::exhaustive_structs, reason = "it has no state")]
pub struct Json;

impl<T: Serialize + DeserializeOwned> Codec<T> for Json {
    type Error = serde_json::Error;

    fn encode(&self, value: &T) -> Result<Vec<u8>, Self::Error> {
        value.serialize(NullCheck::default())?;

        // Decode the value once, so that nothing is stored that could not be read back.
        let encoded = serde_json::to_vec(value)?;
        serde_json::from_slice::<T>(&encoded)?;
        Ok(encoded)
    }

    fn encode_update(&self, value: &T, stored: &[u8]) -> Result<Vec<u8>, Self::Error> {
        unknown_fields::keep::<T>(stored, self.encode(value)?)
    }

    fn decode(&self, bytes: &[u8]) -> Result<T, Self::Error> {
        serde_json::from_slice(bytes)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use proptest::prelude::*;
    use serde::Deserialize;
    use serde_json::{Value, json};
    use std::collections::BTreeMap;

    #[derive(Serialize, Deserialize)]
    enum TestShape {
        Point(Option<f32>, u8),
        Circle { radius: Option<f64> },
    }

    #[derive(Serialize, Deserialize)]
    struct Wrapper(Option<u8>);

    #[test]
    fn a_value_that_would_not_come_back_is_rejected() {
        let deep = (0..200).fold(Value::Null, |inner, _| json!([inner]));
        let rejected = [
            Json.encode(&f64::NAN),
            Json.encode(&vec![Some(f64::INFINITY)]),
            Json.encode(&BTreeMap::from([(1, TestShape::Point(Some(f32::NAN), 0))])),
            Json.encode(&TestShape::Circle { radius: Some(f64::NEG_INFINITY) }),
            Json.encode(&Some(None::<u8>)),
            Json.encode(&Some(())),
            Json.encode(&Some(Wrapper(None))),
            Json.encode(&deep),
        ];
        for (case, encoded) in rejected.iter().enumerate() {
            assert!(encoded.is_err(), "case {case}");
        }

        let accepted = Some((None::<u8>, (), Wrapper(None), i128::MIN));
        assert!(Json.encode(&accepted).is_ok());
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn any_finite_float_keeps_its_bits(wide in any::<f64>(), narrow in any::<f32>()) {
            let decoded: (f64, f32) = Json.decode(&Json.encode(&(wide, narrow)).unwrap()).unwrap();
            prop_assert_eq!(decoded.0.to_bits(), wide.to_bits());
            prop_assert_eq!(decoded.1.to_bits(), narrow.to_bits());
        }
    }
}
