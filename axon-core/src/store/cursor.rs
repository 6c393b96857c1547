//! Cursors: the position at which the next page of a query starts, as a text for clients.
//!
//! ```text
//! version u8 | cluster u128 | query u64 | revision u64 | kind u8 | position ... | crc32c u32
//! ```
//!
//! Version 2 has `expired_upto u64` before `kind`, and is used only if that is not 0.
//!
//! The numbers are big endian, and the whole is encoded as base64url without padding. `query` is a
//! hash of the query, which must be the same for all pages. The checksum detects corruption, not
//! forgery: a forged cursor reads nothing that a query could not read anyway.

use crate::error::Error;
use crate::types::{ClusterId, KeyRange, Limits, Revision};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use std::fmt;
use std::ops::Bound;
use std::str::FromStr;
use xxhash_rust::xxh3::xxh3_64;

const FORMAT: u8 = 1;
const FORMAT_WITH_EXPIRY: u8 = 2;
const AFTER_KEY: u8 = 1;
const AFTER_CHILD: u8 = 2;

/// Bytes before the position.
const HEAD_BYTES: usize = 1 + 16 + 8 + 8 + 1;
const EXPIRY_BYTES: usize = 8;
const CHECKSUM_BYTES: usize = 4;
/// The longest text of a cursor: no key is longer than the largest command.
const TEXT_BYTES_MAX: usize =
    (HEAD_BYTES + EXPIRY_BYTES + Limits::COMMAND_BYTES_MAX + CHECKSUM_BYTES).div_ceil(3) * 4;

/// The position at which the next page of a query starts. Opaque; use `to_string` and `parse`, or
/// serde, to pass it to clients and back.
///
/// It contains the cluster, the query and the revision, so that all pages of a listing show the
/// same state, whichever replica serves them. Its text is a third longer than the last key: up to
/// 5.6 kB with keys of 4 KiB.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
/// # let dir = tempfile::tempdir().expect("a directory");
/// # let store = axon_core::Cluster::open(dir.path()).await?.store();
/// use axon_core::Cursor;
///
/// store.put("a", "1").await?;
/// store.put("b", "2").await?;
/// let first = store.prefix("").limit(1).page().await?;
/// let text = first.next.expect("there is another key").to_string();
/// let cursor: Cursor = text.parse()?;
/// let second = store.prefix("").limit(1).cursor(cursor).page().await?;
/// assert_eq!((&second.items[0].key[..], second.next), (&b"b"[..], None));
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cursor {
    pub(crate) cluster: ClusterId,
    /// The [`fingerprint`] of the query.
    pub(crate) query: u64,
    pub(crate) revision: Revision,
    /// The first page has left out the keys that were due at this time, and so do the others.
    pub(crate) expired_upto: u64,
    pub(crate) position: CursorPosition,
}

/// The position after which a query continues.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CursorPosition {
    /// After this key.
    Key(Bytes),
    /// After all keys with this prefix.
    Child(Bytes),
}

impl CursorPosition {
    pub(crate) fn bytes(&self) -> &Bytes {
        match self {
            Self::Key(bytes) | Self::Child(bytes) => bytes,
        }
    }

    /// Returns the part of `range` after this position, or `None` if no key can follow it.
    pub(crate) fn rest(&self, range: &KeyRange, reverse: bool) -> Option<KeyRange> {
        let KeyRange { start, end } = range.clone();

        // A child's prefix sorts before all its keys, so in reverse it can be treated like a key.
        if reverse {
            return Some(KeyRange { start, end: Bound::Excluded(self.bytes().clone()) });
        }

        let start = match self {
            Self::Key(key) => Bound::Excluded(key.clone()),
            Self::Child(prefix) => match KeyRange::prefix(prefix).end {
                Bound::Excluded(after) => Bound::Included(after),
                // The child reaches to the end of all keys.
                _ => return None,
            },
        };
        Some(KeyRange { start, end })
    }
}

/// Hashes the parts of a query that must be the same for all pages of a listing.
pub(crate) fn fingerprint(
    range: &KeyRange,
    reverse: bool,
    keys_only: bool,
    delimiter: &[u8],
) -> u64 {
    let mut query = vec![u8::from(reverse), u8::from(keys_only)];

    // Each key is preceded by its length, so that different queries give different bytes.
    for bound in [&range.start, &range.end] {
        let (kind, key) = match bound {
            Bound::Included(key) => (0, key.as_ref()),
            Bound::Excluded(key) => (1, key.as_ref()),
            Bound::Unbounded => (2, [].as_slice()),
        };
        query.push(kind);
        query.extend_from_slice(&(key.len() as u64).to_be_bytes());
        query.extend_from_slice(key);
    }

    query.extend_from_slice(delimiter);
    xxh3_64(&query)
}

impl Cursor {
    /// Checks that the cursor was issued by `cluster`, for the query with this fingerprint.
    pub(crate) fn check(
        &self,
        cluster: ClusterId,
        query: u64,
        range: &KeyRange,
    ) -> Result<(), Error> {
        if self.cluster != cluster {
            return Err(Error::bad_cursor("issued by another cluster"));
        }
        if self.query != query || !range.contains(self.position.bytes()) {
            return Err(Error::bad_cursor("issued for another query"));
        }
        Ok(())
    }

    /// Returns the part of `range` that follows the cursor, or `None` if no key can follow it. For
    /// a transaction, which reads its own snapshot: ignores the cursor's cluster and revision.
    pub(super) fn rest_of(
        &self,
        range: &KeyRange,
        reverse: bool,
    ) -> Result<Option<KeyRange>, Error> {
        let keys_only = false;
        let query = fingerprint(range, reverse, keys_only, &[]);
        self.check(self.cluster, query, range)?;

        Ok(self.position.rest(range, reverse))
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cluster, query, revision, expired_upto, position } = self;
        let kind = match position {
            CursorPosition::Key(_) => AFTER_KEY,
            CursorPosition::Child(_) => AFTER_CHILD,
        };

        let mut out = BytesMut::with_capacity(HEAD_BYTES + position.bytes().len() + CHECKSUM_BYTES);
        out.put_u8(if *expired_upto > 0 { FORMAT_WITH_EXPIRY } else { FORMAT });
        out.put_u128(cluster.0);
        out.put_u64(*query);
        out.put_u64(revision.0);
        if *expired_upto > 0 {
            out.put_u64(*expired_upto);
        }
        out.put_u8(kind);
        out.extend_from_slice(position.bytes());
        out.put_u32(crc32c::crc32c(&out));

        f.write_str(&URL_SAFE_NO_PAD.encode(&out))
    }
}

impl Serialize for Cursor {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Cursor {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(de::Error::custom)
    }
}

impl FromStr for Cursor {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(Error::bad_cursor("too long"));
        }

        let malformed = || Error::bad_cursor("malformed");
        let decoded = URL_SAFE_NO_PAD.decode(text).map_err(|_| malformed())?;
        let (content, checksum) =
            decoded.split_last_chunk::<CHECKSUM_BYTES>().ok_or_else(malformed)?;
        if u32::from_be_bytes(*checksum) != crc32c::crc32c(content) || content.is_empty() {
            return Err(malformed());
        }

        // Check the format before the length, because another version may have any layout.
        let expiry_bytes = match content[0] {
            FORMAT => 0,
            FORMAT_WITH_EXPIRY => EXPIRY_BYTES,
            _ => return Err(Error::bad_cursor("issued by another version of Axon")),
        };
        if content.len() < HEAD_BYTES + expiry_bytes {
            return Err(malformed());
        }

        let mut content = Bytes::copy_from_slice(&content[1..]);
        let cluster = ClusterId(content.get_u128());
        let query = content.get_u64();
        let revision = Revision(content.get_u64());
        let expired_upto = if expiry_bytes > 0 { content.get_u64() } else { 0 };
        let position = match content.get_u8() {
            AFTER_KEY => CursorPosition::Key(content),
            AFTER_CHILD => CursorPosition::Child(content),
            _ => return Err(malformed()),
        };
        Ok(Self { cluster, query, revision, expired_upto, position })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    fn any_cursor() -> impl Strategy<Value = Cursor> {
        let position = (any::<bool>(), vec(any::<u8>(), 0..40)).prop_map(|(is_key, bytes)| {
            let bytes = Bytes::from(bytes);
            if is_key { CursorPosition::Key(bytes) } else { CursorPosition::Child(bytes) }
        });
        let expired_upto = prop_oneof![Just(0), any::<u64>()];
        (any::<u128>(), any::<u64>(), any::<u64>(), expired_upto, position).prop_map(
            |(cluster, query, revision, expired_upto, position)| Cursor {
                expired_upto,
                cluster: ClusterId(cluster),
                query,
                revision: Revision(revision),
                position,
            },
        )
    }

    fn is_rejected(text: &str) -> bool {
        matches!(text.parse::<Cursor>(), Err(Error::BadCursor { .. }))
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn a_cursor_survives_encoding_and_damage_is_rejected(
            cursor in any_cursor(),
            index in any::<prop::sample::Index>(),
            flip in 1_u8..128,
        ) {
            let text = cursor.to_string();
            prop_assert!(text.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b)));
            prop_assert_eq!(text.parse::<Cursor>().unwrap(), cursor);

            let mut damaged = text.clone().into_bytes();
            let index = index.index(damaged.len());
            damaged[index] ^= flip;
            prop_assert!(is_rejected(&String::from_utf8(damaged).unwrap()));
            prop_assert!(is_rejected(&text[..index]));
            prop_assert!(is_rejected(&(text.clone() + "=")));
            prop_assert!(is_rejected(&(text + "A")));
        }

        #[test]
        fn any_text_is_a_cursor_or_rejected(text in any::<String>(), bytes in vec(any::<u8>(), 0..80)) {
            prop_assert!(is_rejected(&text));
            prop_assert!(is_rejected(&URL_SAFE_NO_PAD.encode(&bytes)));

            // With a valid checksum, but any content.
            let checksummed = [&bytes[..], &crc32c::crc32c(&bytes).to_be_bytes()].concat();
            let checksummed = URL_SAFE_NO_PAD.encode(checksummed);
            if let Ok(cursor) = checksummed.parse::<Cursor>() {
                prop_assert_eq!(cursor.to_string(), checksummed);
            }
        }
    }

    #[test]
    fn rejects_a_cursor_of_another_cluster_or_query() {
        let all = KeyRange::all();
        let users = KeyRange::prefix("user/");
        let query = fingerprint(&users, false, false, b"");
        let position = CursorPosition::Key(Bytes::from_static(b"user/7"));
        let cursor = Cursor {
            cluster: ClusterId(1),
            query,
            revision: Revision(9),
            expired_upto: 0,
            position,
        };

        assert_eq!(cursor.check(ClusterId(1), query, &users), Ok(()));
        assert!(cursor.check(ClusterId(2), query, &users).is_err());

        for other in [
            fingerprint(&all, false, false, b""),
            fingerprint(&users, true, false, b""),
            fingerprint(&users, false, true, b""),
            fingerprint(&users, false, false, b"/"),
            fingerprint(&KeyRange::key("user/"), false, false, b""),
        ] {
            assert!(cursor.check(ClusterId(1), other, &users).is_err());
        }

        let outside =
            Cursor { position: CursorPosition::Key(Bytes::from_static(b"admin")), ..cursor };
        assert!(outside.check(ClusterId(1), query, &users).is_err(), "it would widen the range");
    }

    #[test]
    fn the_rest_of_a_range_starts_after_the_cursor() {
        let range = KeyRange::prefix("a/");
        let key = CursorPosition::Key(Bytes::from_static(b"a/k"));
        let child = CursorPosition::Child(Bytes::from_static(b"a/k/"));
        let last = CursorPosition::Child(Bytes::from_static(&[0xff, 0xff]));
        let holds = |position: &CursorPosition, reverse, key: &str| {
            position.rest(&range, reverse).unwrap().contains(key.as_bytes())
        };

        assert!(
            !holds(&key, false, "a/k") && holds(&key, false, "a/k\0") && !holds(&key, false, "b")
        );
        assert!(!holds(&key, true, "a/k") && holds(&key, true, "a/j") && !holds(&key, true, "a"));
        assert!(!holds(&child, false, "a/k/z") && holds(&child, false, "a/k0"));
        assert!(!holds(&child, true, "a/k/") && holds(&child, true, "a/k"));
        assert_eq!(last.rest(&KeyRange::all(), false), None);
    }
}
