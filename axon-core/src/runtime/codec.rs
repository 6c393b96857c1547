//! Encodes and decodes the contents of files and frames. The only file that uses `bincode`.
//!
//! bincode is finished and no longer maintained, so its version is pinned. Every encoding starts
//! with a version byte, so that it can be replaced.
//!
//! Decoding has a size limit, so that a few hostile bytes cannot claim gigabytes, and rejects
//! trailing bytes.

use bincode::config::{Configuration, Limit, LittleEndian, Varint};
use bincode::enc::write::SizeWriter;
use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, de::DeserializeOwned, de::Error as _};
use std::cell::Cell;

/// The version of the encodings made here.
pub const VERSION: u8 = 1;

/// The size limit of decoding: larger than any valid message.
const DECODE_BYTES_MAX: usize = 4 * crate::types::Limits::COMMAND_BYTES_MAX;

/// The most levels of nested values of the same type: more than any valid value has, and few enough
/// for the stack.
const NESTING_MAX: usize = 40;

/// Why bytes could not be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(unnameable_types, reason = "a service meets it only in a `From` impl")]
pub enum DecodeError {
    /// They were written by a newer version of Axon.
    #[error("encoding version {found} is newer than {VERSION}")]
    Newer {
        /// The version found.
        found: u8,
    },
    /// They are not a valid encoding.
    #[error("{0}")]
    Malformed(String),
}

const fn config() -> Configuration<LittleEndian, Varint, Limit<DECODE_BYTES_MAX>> {
    bincode::config::standard().with_limit::<DECODE_BYTES_MAX>()
}

/// Encodes `value` after a version byte.
///
/// # Panics
/// Never for the types of this crate, whose derived serializers cannot fail.
pub fn encode<T: Serialize>(value: &T) -> Bytes {
    // With the exact size, the buffer never grows, and `Bytes` takes it without allocating.
    let mut out = Vec::with_capacity(1 + encoded_len(value));
    out.push(VERSION);
    encode_into(value, &mut out);
    Bytes::from(out)
}

/// Returns the number of bytes that [`encode_into`] appends.
pub(crate) fn encoded_len<T: Serialize>(value: &T) -> usize {
    let mut size = SizeWriter::default();
    bincode::serde::encode_into_writer(value, &mut size, config())
        .expect("counting does not fail and the derives cover every value");
    size.bytes_written
}

/// Appends the encoding of `value`, without a version byte, to `out`.
pub fn encode_into<T: Serialize>(value: &T, out: &mut Vec<u8>) {
    bincode::serde::encode_into_std_write(value, out, config())
        .expect("writing to memory does not fail and the derives cover every value");
}

/// Decodes the output of [`encode`]. Trailing bytes are an error.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    let (&version, rest) =
        bytes.split_first().ok_or_else(|| DecodeError::Malformed("empty input".into()))?;
    match version {
        VERSION => decode_from(rest),
        0 => Err(DecodeError::Malformed("version 0".into())),
        found => Err(DecodeError::Newer { found }),
    }
}

/// Decodes the output of [`encode_into`]. Trailing bytes are an error.
pub fn decode_from<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    let (value, used) = bincode::serde::decode_from_slice(bytes, config())
        .map_err(|error| DecodeError::Malformed(error.to_string()))?;
    if used != bytes.len() {
        return Err(DecodeError::Malformed(format!("{} trailing bytes", bytes.len() - used)));
    }
    Ok(value)
}

/// Decodes only the first field of the output of [`encode`].
pub(crate) fn decode_first<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let fields = bytes.strip_prefix(&[VERSION])?;
    let (first, _) = bincode::serde::decode_from_slice(fields, config()).ok()?;
    Some(first)
}

/// Decodes a value that may contain values of its own type, for `#[serde(deserialize_with)]`.
///
/// Too many levels are an error. Each takes only a few bytes, so the size limit does not protect
/// the stack.
pub fn nested<'de, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de>,
{
    thread_local!(static LEVEL: Cell<usize> = const { Cell::new(0) });

    let level = LEVEL.get();
    if level >= NESTING_MAX {
        return Err(D::Error::custom("nested too deeply"));
    }

    LEVEL.set(level + 1);
    let decoded = T::deserialize(deserializer);
    LEVEL.set(level);
    decoded
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::machine::commands::{Command, Delete, Idempotent, LoggedCommand, Outcome, Put};
    use crate::types::{RequestId, SessionId};
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_command_survives_encoding(
            key in prop::collection::vec(any::<u8>(), 0..200),
            value in prop::collection::vec(any::<u8>(), 0..2_000),
            numbers in any::<Option<(u64, u64, u64)>>(),
        ) {
            let request = numbers.map(|(session, sequence, lowest_unacknowledged)| RequestId {
                session: SessionId(session),
                sequence,
                lowest_unacknowledged,
            });
            let command = LoggedCommand { cost_limit: 1 << 20, request, command: Command::Put(Put { key: key.into(), value: value.into() }) };
            prop_assert_eq!(decode::<LoggedCommand>(&encode(&command)).unwrap(), command);
        }

        #[test]
        fn decodes_any_bytes_without_a_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let _ = decode::<LoggedCommand>(&bytes);
            let _ = decode::<Outcome>(&bytes);
            let _ = decode_from::<LoggedCommand>(&bytes);
        }

        #[test]
        fn rejects_trailing_bytes(tail in prop::collection::vec(any::<u8>(), 1..50)) {
            let mut bytes = encode(&7u64).to_vec();
            bytes.extend(tail);
            prop_assert!(decode::<u64>(&bytes).is_err());
        }
    }

    #[test]
    fn rejects_values_nested_too_deeply() {
        use crate::txn::{RawOp as TxnOp, Txn};
        let nested = |levels: usize| {
            let op = Command::Delete(Delete { key: Bytes::new() });
            let op = (0..levels).fold(op, |op, _| {
                Command::Idempotent(Idempotent {
                    key: Bytes::new(),
                    fingerprint: 0,
                    command: Box::new(op),
                })
            });
            encode(&LoggedCommand::repeatable(op))
        };
        assert!(decode::<LoggedCommand>(&nested(NESTING_MAX)).is_ok());
        assert!(decode::<LoggedCommand>(&nested(NESTING_MAX + 1)).is_err());
        assert!(decode::<LoggedCommand>(&nested(NESTING_MAX)).is_ok(), "the count starts again");

        let level = |inner| Txn { then: vec![TxnOp::txn(inner)], ..Txn::default() };
        let op = Command::Txn((0..=NESTING_MAX).fold(Txn::default(), |inner, _| level(inner)));
        assert!(decode::<LoggedCommand>(&encode(&LoggedCommand::repeatable(op))).is_err());

        // A million levels of `Idempotent` with an empty key.
        let mut hostile = vec![VERSION, 0];
        hostile.extend([10, 0, 0].repeat(1 << 20));
        assert!(decode::<LoggedCommand>(&hostile).is_err());
    }

    #[test]
    fn rejects_newer_versions_and_huge_lengths() {
        assert_eq!(
            decode::<u64>(&[VERSION + 1, 7]),
            Err(DecodeError::Newer { found: VERSION + 1 })
        );
        // A byte string that claims to have 2^62 bytes.
        let hostile = [VERSION, 253, 0, 0, 0, 0, 0, 0, 0, 64];
        assert!(decode::<Bytes>(&hostile).is_err());
        assert!(decode::<Vec<u64>>(&hostile).is_err());
    }
}
