//! Detects silent corruption: a checksum on each row, and a hash over all rows.
//!
//! An engine may return bytes that were never written (redb does not verify its pages when it reads).
//! So every row is stored with a CRC32C over its space, key and content, which each read checks. This
//! does not detect a missing or outdated row. Therefore the state also has a hash: the sum of a 128-bit
//! hash of each row, updated with every change.

use crate::machine::corrupt;
use crate::machine::rows::{Reader, put_varint};
use crate::storage::{Result, Space};
use bytes::{BufMut, Bytes, BytesMut};
use xxhash_rust::xxh3::{Xxh3Default, xxh3_128};

const CHECKSUM_BYTES: usize = 4;

fn checksum(space: Space, key: &[u8], row: &[u8]) -> u32 {
    let mut head = [space as u8; 5];
    head[1..].copy_from_slice(&(key.len() as u32).to_le_bytes());
    let crc = crc32c::crc32c_append(crc32c::crc32c(&head), key);
    crc32c::crc32c_append(crc, row)
}

/// Appends its checksum to a row for the engine. `arena` is reused once the rows in it are dropped.
pub(crate) fn seal(space: Space, key: &[u8], row: &[u8], arena: &mut BytesMut) -> Bytes {
    arena.reserve(row.len() + CHECKSUM_BYTES);
    arena.extend_from_slice(row);
    arena.put_u32_le(checksum(space, key, row));
    arena.split().freeze()
}

/// Verifies a row from the engine, and removes its checksum.
pub(crate) fn unseal(space: Space, key: &[u8], mut sealed: Bytes) -> Result<Bytes> {
    let stored = sealed.last_chunk::<CHECKSUM_BYTES>().copied().map(u32::from_le_bytes);
    let row_bytes = sealed.len().saturating_sub(CHECKSUM_BYTES);
    if stored != Some(checksum(space, key, &sealed[..row_bytes])) {
        let key = key.escape_ascii();
        return Err(corrupt("row checksum mismatch", format_args!("{space:?} {key}")));
    }
    sealed.truncate(row_bytes);
    Ok(sealed)
}

/// Changes a sealed row, and updates its checksum.
#[cfg(any(test, feature = "testing"))]
pub(crate) fn reseal(
    space: Space,
    key: &[u8],
    sealed: &mut BytesMut,
    change: impl FnOnce(&mut [u8]),
) -> Bytes {
    sealed.truncate(sealed.len().saturating_sub(CHECKSUM_BYTES));
    change(sealed);
    seal(space, key, sealed, &mut BytesMut::new())
}

/// Bytes that an engine stores with each row, including its checksum.
const ROW_OVERHEAD_BYTES: u64 = 16;

/// The number of rows, their size, and their hash.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Totals {
    /// The sum of the hashes of the rows of `kv`, `history`, `changes` and `sessions`.
    pub hash: u128,
    /// The number of rows of `kv`, `history`, `changes` and `sessions`.
    pub rows: [u64; 4],
    /// The bytes of those rows and their keys.
    pub bytes: [u64; 4],
}

const TOTALS_FORMAT: u8 = 1;

impl Totals {
    /// Returns the bytes of the history: superseded versions and change records.
    #[must_use]
    pub const fn history_bytes(&self) -> u64 {
        let [_, history, changes, _] = self.bytes;
        history.saturating_add(changes)
    }

    /// Returns the bytes of all rows and their keys.
    #[must_use]
    pub fn all_bytes(&self) -> u64 {
        self.bytes.iter().sum()
    }

    /// Estimates the size of the rows in an engine: an overhead for each, and partly filled pages.
    pub(crate) fn disk_bytes(&self) -> u64 {
        let rows: u64 = self.rows.iter().sum();
        (self.all_bytes() + rows * ROW_OVERHEAD_BYTES) * 3 / 2
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(96);
        out.put_u8(TOTALS_FORMAT);
        out.put_u128(self.hash);
        for number in self.rows.into_iter().chain(self.bytes) {
            put_varint(&mut out, number);
        }
        out.freeze()
    }

    pub(crate) fn decode(row: &Bytes) -> Result<Self> {
        let mut reader = Reader::new("totals", row, TOTALS_FORMAT)?;
        let mut totals = Self { hash: u128::from_be_bytes(reader.array()?), ..Self::default() };
        for number in totals.rows.iter_mut().chain(&mut totals.bytes) {
            *number = reader.varint()?;
        }
        reader.end()?;
        Ok(totals)
    }

    /// Adds a row, unless it is one of `meta`.
    pub(crate) fn add(&mut self, hasher: &mut RowHasher, space: Space, key: &[u8], row: &[u8]) {
        let place = space.place();
        if place < self.rows.len() {
            self.hash = self.hash.wrapping_add(hasher.hash(space, key, row));
            self.rows[place] += 1;
            self.bytes[place] += (key.len() + row.len()) as u64;
        }
    }

    /// Removes a row, which must not be one of `meta`.
    pub(crate) fn remove(&mut self, hasher: &mut RowHasher, space: Space, key: &[u8], row: &[u8]) {
        let place = space.place();
        self.hash = self.hash.wrapping_sub(hasher.hash(space, key, row));
        self.rows[place] = self.rows[place].saturating_sub(1);
        let bytes = (key.len() + row.len()) as u64;
        self.bytes[place] = self.bytes[place].saturating_sub(bytes);
    }
}

/// Hashes rows. It reuses a buffer, so that a small row is hashed in one call.
#[derive(Default)]
pub(crate) struct RowHasher(Vec<u8>);

/// A larger row is hashed where it is.
const COPIED_BYTES_MAX: usize = 4 << 10;

impl RowHasher {
    fn hash(&mut self, space: Space, key: &[u8], row: &[u8]) -> u128 {
        self.0.clear();
        self.0.push(space as u8);
        self.0.extend_from_slice(&(key.len() as u32).to_le_bytes());
        self.0.extend_from_slice(key);
        if row.len() > COPIED_BYTES_MAX {
            let mut hasher = Xxh3Default::new();
            hasher.update(&self.0);
            hasher.update(row);
            return hasher.digest128();
        }
        self.0.extend_from_slice(row);
        xxh3_128(&self.0)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn a_large_row_has_the_hash_of_its_bytes() {
        let row: Vec<u8> = (0..=250).cycle().take(3 * COPIED_BYTES_MAX).collect();
        let bytes = [&[Space::Kv as u8, 1, 0, 0, 0, b'k'][..], &row].concat();
        assert_eq!(RowHasher::default().hash(Space::Kv, b"k", &row), xxh3_128(&bytes));
    }

    #[test]
    fn a_sealed_row_is_rejected_after_any_change_or_under_another_key() {
        let sealed = seal(Space::Kv, b"key", b"row", &mut BytesMut::new());
        assert_eq!(unseal(Space::Kv, b"key", sealed.clone()).unwrap(), "row");
        assert!(unseal(Space::Kv, b"kex", sealed.clone()).is_err());
        assert!(unseal(Space::History, b"key", sealed.clone()).is_err());
        for bit in 0..sealed.len() * 8 {
            let mut flipped = sealed.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(unseal(Space::Kv, b"key", flipped.into()).is_err());
        }
        assert!(unseal(Space::Kv, b"key", Bytes::from_static(b"abc")).is_err());
    }

    #[test]
    fn totals_do_not_depend_on_the_order_of_changes() {
        let (mut one, mut two, mut hasher) =
            (Totals::default(), Totals::default(), RowHasher::default());
        one.add(&mut hasher, Space::Kv, b"a", b"1");
        one.add(&mut hasher, Space::Kv, b"b", b"2");
        two.add(&mut hasher, Space::Kv, b"b", b"2");
        two.add(&mut hasher, Space::Kv, b"c", b"3");
        two.add(&mut hasher, Space::Kv, b"a", b"1");
        assert_ne!(one, two);
        two.remove(&mut hasher, Space::Kv, b"c", b"3");
        assert_eq!(one, two);
        assert_eq!(one.bytes, [4, 0, 0, 0]);
        assert_eq!(Totals::decode(&one.encode()).unwrap(), one);
    }

    #[test]
    fn totals_keep_their_layout() {
        let mut row = vec![1];
        row.extend_from_slice(&7_u128.to_be_bytes());
        row.extend_from_slice(&[3, 0x80, 1, 2, 1, 4, 5, 6, 7]);
        let expected = Totals { hash: 7, rows: [3, 128, 2, 1], bytes: [4, 5, 6, 7] };
        assert_eq!(expected.encode(), row);
        assert_eq!(Totals::decode(&Bytes::from(row)).unwrap(), expected);
    }
}
