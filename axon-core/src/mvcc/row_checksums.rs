//! Detects silent corruption: a checksum on each row, and a hash over all rows.
//!
//! An engine may return bytes that were never written: redb does not verify its pages when it
//! reads. So every row is stored with a CRC32C over its table, key and content, which each read
//! checks.
//!
//! A checksum detects neither a missing or outdated row, nor a bug in apply, nor a bit that flipped
//! in memory. Therefore the state also has a hash, which scrubs verify and replicas compare. It is
//! the sum of a hash of each row, so it can be updated with every change ([`Totals`]).

use crate::machine::corrupt;
use crate::machine::rows::{self, RowReader, ValueRef, put_varint};
use crate::storage::{Result, Table};
use bytes::{BufMut, Bytes, BytesMut};
use std::ops::Range;
use xxhash_rust::xxh3::{Xxh3Default, xxh3_128};

const CHECKSUM_BYTES: usize = 4;

fn checksum(table: Table, key: &[u8], row: &[u8]) -> u32 {
    // The table, and then the length of the key, which marks where the row begins.
    let mut head = [table as u8; 5];
    head[1..].copy_from_slice(&(key.len() as u32).to_le_bytes());
    let crc = crc32c::crc32c_append(crc32c::crc32c(&head), key);
    crc32c::crc32c_append(crc, row)
}

/// Returns `row` with its checksum appended, for the engine. `arena` is reused once the rows in it
/// are dropped.
pub(crate) fn add_checksum(table: Table, key: &[u8], row: &[u8], arena: &mut BytesMut) -> Bytes {
    arena.reserve(row.len() + CHECKSUM_BYTES);
    arena.extend_from_slice(row);
    arena.put_u32_le(checksum(table, key, row));
    arena.split().freeze()
}

/// Verifies a row from the engine, and returns it without its checksum.
pub(crate) fn verified<'a>(table: Table, key: &[u8], checksummed: &'a [u8]) -> Result<&'a [u8]> {
    if let Some((row, stored)) = checksummed.split_last_chunk::<CHECKSUM_BYTES>()
        && u32::from_le_bytes(*stored) == checksum(table, key, row)
    {
        return Ok(row);
    }

    let key = key.escape_ascii();
    Err(corrupt("row checksum mismatch", format_args!("{table:?} {key}")))
}

/// Like [`verified`], for a row that the caller owns.
pub(crate) fn verify_checksum(table: Table, key: &[u8], mut checksummed: Bytes) -> Result<Bytes> {
    let row_bytes = verified(table, key, &checksummed)?.len();
    checksummed.truncate(row_bytes);
    Ok(checksummed)
}

/// Changes a checksummed row, and updates its checksum.
#[cfg(any(test, feature = "testing"))]
pub(crate) fn edit_with_checksum(
    table: Table,
    key: &[u8],
    checksummed: &mut BytesMut,
    change: impl FnOnce(&mut [u8]),
) -> Bytes {
    checksummed.truncate(checksummed.len().saturating_sub(CHECKSUM_BYTES));
    change(checksummed);
    add_checksum(table, key, checksummed, &mut BytesMut::new())
}

/// Bytes that an engine stores with each row, including its checksum.
const ROW_OVERHEAD_BYTES: u64 = 16;
/// The key of a value is its id.
const VALUE_KEY_BYTES: u64 = size_of::<u64>() as u64;

/// The number of rows, their size, and their hash.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Totals {
    /// The sum of the hashes of the rows.
    pub hash: u128,
    /// The number of rows of each table, in the order of [`Table::ALL`]. Those of `meta` are not
    /// counted.
    pub rows: [u64; Table::ALL.len()],
    /// The bytes of those rows and their keys.
    pub bytes: [u64; Table::ALL.len()],
}

const TOTALS_FORMAT: u8 = 1;

/// The positions of the tables before `meta`, and of the one after it.
const BEFORE_META: Range<usize> = 0..Table::Meta.index();
const VALUES: usize = Table::Values.index();

impl Totals {
    /// Returns the bytes of all rows and their keys.
    #[must_use]
    pub fn all_bytes(&self) -> u64 {
        self.bytes.iter().sum()
    }

    /// Estimates the size of the rows in an engine, without the bytes of separate values. It allows
    /// for an overhead for each row, and for partly filled pages.
    pub(crate) fn table_bytes(&self) -> u64 {
        Table::ALL.into_iter().map(|table| self.table_bytes_of(table)).sum()
    }

    /// Returns the share of one table in [`table_bytes`](Self::table_bytes).
    pub(crate) fn table_bytes_of(&self, table: Table) -> u64 {
        let index = table.index();
        let bytes = if BEFORE_META.contains(&index) { self.bytes[index] } else { 0 };
        (bytes + self.rows[index] * ROW_OVERHEAD_BYTES) * 3 / 2
    }

    /// Estimates the size of all rows in an engine.
    pub(crate) fn disk_bytes(&self) -> u64 {
        self.table_bytes() + self.bytes[VALUES]
    }

    /// Encodes them as a row.
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(96);
        out.put_u8(TOTALS_FORMAT);
        out.put_u128(self.hash);
        for number in self.rows[BEFORE_META].iter().chain(&self.bytes[BEFORE_META]) {
            put_varint(&mut out, *number);
        }
        put_varint(&mut out, self.rows[VALUES]);
        put_varint(&mut out, self.bytes[VALUES]);
        out.freeze()
    }

    pub(crate) fn decode(row: &Bytes) -> Result<Self> {
        let mut reader = RowReader::new("totals", row, TOTALS_FORMAT)?;
        let mut totals = Self { hash: u128::from_be_bytes(reader.array()?), ..Self::default() };
        for number in totals.rows[BEFORE_META].iter_mut().chain(&mut totals.bytes[BEFORE_META]) {
            *number = reader.varint()?;
        }
        totals.rows[VALUES] = reader.varint()?;
        totals.bytes[VALUES] = reader.varint()?;
        reader.end()?;
        Ok(totals)
    }

    /// Adds a row, unless it is one of `meta`.
    pub(crate) fn add(&mut self, hasher: &mut RowHasher, table: Table, key: &[u8], row: &[u8]) {
        match table {
            Table::Meta => {}
            // A malformed key needs no error here. It gives a wrong hash, which is detected when
            // the totals are compared.
            Table::Values => {
                self.add_value(ValueRef::new(rows::decode_number(key).unwrap_or(u64::MAX), row));
            }
            _ => self.count(table, hasher.digest(table, key, row)),
        }
    }

    /// Removes a row of any table but `meta` and `values`. A value is [removed](Self::remove_value)
    /// by its reference, so that it need not be read.
    pub(crate) fn remove(&mut self, hasher: &mut RowHasher, table: Table, key: &[u8], row: &[u8]) {
        self.discount(table, hasher.digest(table, key, row));
    }

    /// Adds the row of a value.
    pub(crate) fn add_value(&mut self, value: ValueRef) {
        self.count(Table::Values, value.into());
    }

    /// Removes the row of a value.
    pub(crate) fn remove_value(&mut self, value: ValueRef) {
        self.discount(Table::Values, value.into());
    }

    /// Replaces one row by another.
    pub(super) fn update(&mut self, change: TotalsChange) {
        if let Some(old) = change.old {
            self.discount(change.table, old);
        }
        if let Some(new) = change.new {
            self.count(change.table, new);
        }
    }

    fn count(&mut self, table: Table, RowDigest { hash, bytes }: RowDigest) {
        let index = table.index();
        self.hash = self.hash.wrapping_add(hash);
        self.rows[index] += 1;
        self.bytes[index] += bytes;
    }

    fn discount(&mut self, table: Table, RowDigest { hash, bytes }: RowDigest) {
        let index = table.index();
        let is_counted = self.rows[index] > 0 && self.bytes[index] >= bytes;
        debug_assert!(is_counted, "a row of {table:?} is removed that was never added");

        self.hash = self.hash.wrapping_sub(hash);
        self.rows[index] = self.rows[index].saturating_sub(1);
        self.bytes[index] = self.bytes[index].saturating_sub(bytes);
    }
}

/// The share of one row in the [`Totals`].
#[derive(Clone, Copy)]
pub(super) struct RowDigest {
    hash: u128,
    bytes: u64,
}

impl From<ValueRef> for RowDigest {
    fn from(value: ValueRef) -> Self {
        Self { hash: value.digest.into(), bytes: VALUE_KEY_BYTES + value.len }
    }
}

/// What a change of one row does to the [`Totals`].
#[derive(Clone, Copy)]
pub(super) struct TotalsChange {
    pub table: Table,
    pub old: Option<RowDigest>,
    pub new: Option<RowDigest>,
}

/// Hashes rows. It reuses a buffer, so that a small row is hashed in one call.
#[derive(Default)]
pub(crate) struct RowHasher {
    buffer: Vec<u8>,
}

/// A larger row is hashed in place, without a copy.
const COPIED_BYTES_MAX: usize = 4 << 10;

impl RowHasher {
    /// Returns the digest of a row of any table but `meta` and `values`.
    pub(super) fn digest(&mut self, table: Table, key: &[u8], row: &[u8]) -> RowDigest {
        RowDigest { hash: self.hash(table, key, row), bytes: (key.len() + row.len()) as u64 }
    }

    fn hash(&mut self, table: Table, key: &[u8], row: &[u8]) -> u128 {
        self.buffer.clear();
        self.buffer.push(table as u8);
        self.buffer.extend_from_slice(&(key.len() as u32).to_le_bytes());
        self.buffer.extend_from_slice(key);

        if row.len() > COPIED_BYTES_MAX {
            let mut hasher = Xxh3Default::new();
            hasher.update(&self.buffer);
            hasher.update(row);
            return hasher.digest128();
        }

        self.buffer.extend_from_slice(row);
        xxh3_128(&self.buffer)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn a_large_row_has_the_hash_of_its_bytes() {
        let row: Vec<u8> = (0..=250).cycle().take(3 * COPIED_BYTES_MAX).collect();
        let bytes = [&[Table::Kv as u8, 1, 0, 0, 0, b'k'][..], &row].concat();
        assert_eq!(RowHasher::default().hash(Table::Kv, b"k", &row), xxh3_128(&bytes));
    }

    #[test]
    fn a_checksummed_row_is_rejected_after_any_change_or_under_another_key() {
        let checksummed = add_checksum(Table::Kv, b"key", b"row", &mut BytesMut::new());
        assert_eq!(verify_checksum(Table::Kv, b"key", checksummed.clone()).unwrap(), "row");
        assert!(verify_checksum(Table::Kv, b"kex", checksummed.clone()).is_err());
        assert!(verify_checksum(Table::History, b"key", checksummed.clone()).is_err());

        for bit in 0..checksummed.len() * 8 {
            let mut flipped = checksummed.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(verify_checksum(Table::Kv, b"key", flipped.into()).is_err());
        }
        assert!(verify_checksum(Table::Kv, b"key", Bytes::from_static(b"abc")).is_err());
    }

    #[test]
    fn totals_do_not_depend_on_the_order_of_changes() {
        let mut one = Totals::default();
        let mut two = Totals::default();
        let mut hasher = RowHasher::default();

        one.add(&mut hasher, Table::Kv, b"a", b"1");
        one.add(&mut hasher, Table::Kv, b"b", b"2");
        two.add(&mut hasher, Table::Kv, b"b", b"2");
        two.add(&mut hasher, Table::Kv, b"c", b"3");
        two.add(&mut hasher, Table::Kv, b"a", b"1");
        assert_ne!(one, two);

        two.remove(&mut hasher, Table::Kv, b"c", b"3");
        assert_eq!(one, two);
        assert_eq!(one.bytes, [4, 0, 0, 0, 0, 0]);
        assert_eq!(Totals::decode(&one.encode()).unwrap(), one);
    }

    #[test]
    fn totals_keep_their_layout() {
        let mut row = vec![1];
        row.extend_from_slice(&7_u128.to_be_bytes());
        row.extend_from_slice(&[3, 0x80, 1, 2, 1, 4, 5, 6, 7, 8, 9]);
        let expected = Totals { hash: 7, rows: [3, 128, 2, 1, 0, 8], bytes: [4, 5, 6, 7, 0, 9] };
        assert_eq!(expected.encode(), row);
        assert_eq!(Totals::decode(&Bytes::from(row)).unwrap(), expected);
    }
}
