//! The memtable: the changes since the last checkpoint.
//!
//! A hash map finds the versions of a row. A read at a sequence number takes the newest version
//! that is not newer than that.
//!
//! * There is one writer, which uses ever larger sequence numbers. Any number of readers see no
//!   version newer than their own sequence number. They hold the writer's lock for a few rows at a
//!   time.
//! * The writer does not sort. With a skip list, searching it was the largest cost of apply.
//!   Instead, a scan first adds the new keys to an ordered index, and a checkpoint sorts all keys
//!   at once.
//! * Nothing is ever removed: a memtable is dropped as a whole, once a checkpoint has its rows.
//! * A value is in memory once. A superseded row of `kv` shares the memory of its copy in `changes`
//!   or `history`.
//!
//! The memtable has no rows of `meta`: the metadata and the applied position change with every
//! entry, and become rows only at a checkpoint.

use super::footprint::Footprint;
use crate::machine::RowUpdate;
use crate::machine::meter::long_key_cost;
use crate::runtime::{read_lock, write_lock};
use crate::storage::merge::KeyRow;
use crate::storage::{Direction, Table, is_inverted};
use bytes::Bytes;
use indexmap::IndexMap;
use indexmap::map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, RwLock};
use tokio::sync::Notify;

/// Memory of a key besides its bytes and its versions, roughly.
const KEY_OVERHEAD: usize = 80;
/// Memory of a version besides its row.
const VERSION_OVERHEAD: usize = size_of::<RowVersion>();
/// Keys that a scan reads under one lock. It starts with few, because many scans take only their
/// first row.
const CHUNK_MIN: usize = 2;
const CHUNK_MAX: usize = 128;
/// The number of deleted rows that scans can skip in the time of a small checkpoint.
const SKIPPED_ROWS_MIN: usize = 25_000;
/// The bytes of a memtable that a checkpoint writes in the time in which a scan skips one row.
const SKIPPED_ROW_BYTES: usize = 256;

/// Changes in memory.
#[derive(Default)]
pub(crate) struct Memtable {
    tables: [TableRows; Table::ALL.len()],
    bytes: AtomicUsize,
    footprint_bytes: AtomicU64,
    /// The deleted rows that scans have read since `slow_scans` was last notified.
    skipped_rows: AtomicUsize,
    /// Notified when a checkpoint would have been cheaper than skipping those rows. Successive
    /// memtables share it.
    pub(super) slow_scans: Arc<Notify>,
}

#[derive(Default)]
struct TableRows {
    /// The ordered index: the position in the map of each key, except for the keys that were
    /// added since the last scan. It is locked before the map.
    order: RwLock<BTreeMap<Bytes, usize>>,
    map: RwLock<RowMap>,
}

/// All versions of all rows of a table.
#[derive(Default)]
struct RowMap {
    /// Each key with its newest version, in the order of their first insertion.
    keys: IndexMap<Bytes, RowVersion>,
    superseded: Vec<RowVersion>,
}

struct RowVersion {
    sequence: u64,
    row: Option<Bytes>,
    /// The position of the previous version of the same key in `superseded`.
    older: Option<u32>,
}

impl RowMap {
    /// Goes back from the newest `version` of a key to the one at `sequence`; `None` if all are
    /// newer.
    fn version<'a>(&'a self, mut version: &'a RowVersion, sequence: u64) -> Option<&'a RowVersion> {
        while version.sequence > sequence {
            version = &self.superseded[version.older? as usize];
        }
        Some(version)
    }

    /// Returns the key at `position` with its newest row.
    fn newest_at(&self, position: usize) -> KeyRow {
        let (key, newest) = self.keys.get_index(position).expect("no key is ever removed");
        (key.clone(), newest.row.clone())
    }
}

impl TableRows {
    /// Adds the keys that exist now to the ordered index.
    fn update_index(&self) {
        let count = read_lock(&self.map).keys.len();

        while read_lock(&self.order).len() < count {
            let mut order = write_lock(&self.order);
            let first = order.len();

            // Copy a few keys at a time, so that the writer does not wait while they are inserted.
            let map = read_lock(&self.map);
            let new: Vec<Bytes> = map.keys[first..].keys().take(CHUNK_MAX).cloned().collect();
            drop(map);

            order.extend(new.into_iter().zip(first..));
        }
    }
}

impl Memtable {
    /// Returns an empty memtable with capacity for slightly more rows than this one has, because
    /// the writer stalls while a map grows.
    pub(crate) fn successor(&self) -> Self {
        let tables = self.tables.each_ref().map(|rows| {
            let RowMap { keys, superseded } = &*read_lock(&rows.map);
            let map = RowMap {
                keys: IndexMap::with_capacity(keys.len() * 9 / 8),
                superseded: Vec::with_capacity(superseded.len() * 9 / 8),
            };
            TableRows { map: RwLock::new(map), order: RwLock::default() }
        });
        Self { tables, slow_scans: self.slow_scans.clone(), ..Self::default() }
    }

    /// Frees the unused capacity.
    pub(crate) fn shrink(&self) {
        for rows in &self.tables {
            let RowMap { keys, superseded } = &mut *write_lock(&rows.map);
            keys.shrink_to_fit();
            superseded.shrink_to_fit();
        }
    }

    /// Adds the new row of `change` as a version, whose `sequence` must be the highest so far.
    pub(crate) fn insert(&self, change: RowUpdate, sequence: u64) {
        let RowUpdate { table, key, old, new } = change;
        assert_ne!(table, Table::Meta, "only a checkpoint writes these rows");

        // Only the one writer changes the counters, so it needs no atomic additions.
        let length = |row: &Option<Bytes>| row.as_ref().map_or(0, Bytes::len);
        let mut bytes = self.bytes() + VERSION_OVERHEAD + length(&new);
        let added = Footprint::of_change(table, &key, new.as_ref());
        self.footprint_bytes.store(self.footprint().bytes + added.bytes, Ordering::Relaxed);

        let RowMap { keys, superseded } = &mut *write_lock(&self.tables[table.index()].map);
        match keys.entry(key) {
            Entry::Occupied(mut known) => {
                assert!(sequence > known.get().sequence, "a version is not the newest");
                let older = u32::try_from(superseded.len())
                    .expect("a memtable is checkpointed long before it has 2^32 versions");
                let mut before =
                    known.insert(RowVersion { sequence, row: new, older: Some(older) });

                // A superseded row of `kv` is also copied to `changes` or `history`, and counted
                // there. `old` shares the memory of that copy, so keeping it instead frees the
                // original.
                if table == Table::Kv {
                    debug_assert_eq!(before.row, old);
                    bytes -= length(&before.row);
                    before.row = old;
                }
                superseded.push(before);
            }
            Entry::Vacant(unknown) => {
                // Long keys count for more, so that a checkpoint of them takes no longer than
                // others.
                let key_bytes = unknown.key().len();
                bytes += KEY_OVERHEAD + key_bytes + long_key_cost(key_bytes) as usize;
                unknown.insert(RowVersion { sequence, row: new, older: None });
            }
        }

        self.bytes.store(bytes, Ordering::Relaxed);
    }

    /// Reads a row at `sequence`; `None` if only an older layer may have it.
    #[allow(clippy::option_option, reason = "the inner one is a row or its deletion")]
    pub(crate) fn get(&self, table: Table, key: &[u8], sequence: u64) -> Option<Option<Bytes>> {
        let map = read_lock(&self.tables[table.index()].map);
        let newest = map.keys.get(key)?;
        let version = map.version(newest, sequence)?;
        Some(version.row.clone())
    }

    /// Reads the rows between two bounds at `sequence`, in ascending or descending order of keys.
    pub(crate) fn scan(
        &self,
        table: Table,
        (start, end): (Bound<&[u8]>, Bound<&[u8]>),
        sequence: u64,
        direction: Direction,
    ) -> MemtableScan<'_> {
        let rows = &self.tables[table.index()];
        rows.update_index();

        let rest = Some((start.map(Bytes::copy_from_slice), end.map(Bytes::copy_from_slice)));
        let buffered = VecDeque::new();
        MemtableScan { memtable: self, rows, rest, sequence, direction, chunk: CHUNK_MIN, buffered }
    }

    /// Records that a scan has to skip so many deleted `rows`.
    fn record_skipped(&self, rows: usize) {
        let skipped = rows + self.skipped_rows.fetch_add(rows, Ordering::Relaxed);
        if skipped > SKIPPED_ROWS_MIN + self.bytes() / SKIPPED_ROW_BYTES {
            self.skipped_rows.store(0, Ordering::Relaxed);
            self.slow_scans.notify_one();
        }
    }

    /// Returns the newest row of each key, in key order. Only for a frozen memtable, because the
    /// iterator would block the writer.
    pub(crate) fn newest(&self, table: Table) -> impl Iterator<Item = KeyRow> + '_ {
        let map = read_lock(&self.tables[table.index()].map);

        // The stable sort is fast on runs that are in order already, as those of `changes` are.
        let mut keys: Vec<_> = map.keys.keys().zip(0..).collect();
        keys.sort_by_key(|(key, _)| *key);
        let positions: Vec<usize> = keys.into_iter().map(|(_, position)| position).collect();

        positions.into_iter().map(move |position| map.newest_at(position))
    }

    /// Like [`newest`](Self::newest), but in the order in which the keys were first written.
    pub(crate) fn newest_unsorted(&self, table: Table) -> impl Iterator<Item = KeyRow> + '_ {
        let map = read_lock(&self.tables[table.index()].map);
        (0..map.keys.len()).map(move |position| map.newest_at(position))
    }

    /// Returns the memory in use, roughly.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Returns what its checkpoint writes at most.
    pub(super) fn footprint(&self) -> Footprint {
        Footprint { bytes: self.footprint_bytes.load(Ordering::Relaxed) }
    }
}

/// Rows of a memtable in order of keys.
pub(crate) struct MemtableScan<'a> {
    memtable: &'a Memtable,
    rows: &'a TableRows,
    /// The keys that were not read yet; `None` at the end.
    rest: Option<(Bound<Bytes>, Bound<Bytes>)>,
    sequence: u64,
    direction: Direction,
    /// How many keys to read next.
    chunk: usize,
    /// The rows that were read, but not returned yet.
    buffered: VecDeque<KeyRow>,
}

impl MemtableScan<'_> {
    /// Buffers the next keys between two bounds. Returns the last of them, or `None` if the range
    /// has ended.
    fn read_chunk(&mut self, start: Bound<&[u8]>, end: Bound<&[u8]>) -> Option<Bytes> {
        if is_inverted(start, end) {
            return None;
        }

        let order = read_lock(&self.rows.order);
        let map = read_lock(&self.rows.map);
        let mut keys = order.range::<[u8], _>((start, end));
        let mut last = None;

        for _ in 0..self.chunk {
            let (key, position) =
                if self.direction == Direction::Reverse { keys.next_back()? } else { keys.next()? };
            if let Some(version) = map.version(&map.keys[*position], self.sequence) {
                self.buffered.push_back((key.clone(), version.row.clone()));
            }
            last = Some(key);
        }

        self.chunk = CHUNK_MAX.min(self.chunk * 4);
        last.cloned()
    }
}

impl Iterator for MemtableScan<'_> {
    type Item = KeyRow;

    fn next(&mut self) -> Option<KeyRow> {
        // A chunk may have only keys that are newer than this scan.
        while self.buffered.is_empty() {
            let (start, end) = self.rest.take()?;

            if let Some(last) = self.read_chunk(as_slice(&start), as_slice(&end)) {
                let last = Bound::Excluded(last);
                self.rest = Some(if self.direction == Direction::Reverse {
                    (start, last)
                } else {
                    (last, end)
                });
            }

            let deleted = self.buffered.iter().filter(|(_, row)| row.is_none()).count();
            if deleted > 0 {
                self.memtable.record_skipped(deleted);
            }
        }
        self.buffered.pop_front()
    }
}

/// Borrows the key of a bound.
pub(super) fn as_slice(bound: &Bound<Bytes>) -> Bound<&[u8]> {
    bound.as_ref().map(AsRef::as_ref)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn bytes(text: &'static str) -> Bytes {
        Bytes::from_static(text.as_bytes())
    }

    fn put(memtable: &Memtable, key: Bytes, sequence: u64, new: Option<Bytes>) {
        let old = memtable.get(Table::Kv, &key, sequence).flatten();
        memtable.insert(RowUpdate { table: Table::Kv, key, old, new }, sequence);
    }

    #[test]
    fn a_superseded_row_shares_the_memory_of_its_copy() {
        let memtable = Memtable::default();
        let [first, copy, second] = [1, 1, 2].map(|byte| Bytes::from(vec![byte; 1000]));
        put(&memtable, bytes("k"), 1, Some(first.clone()));
        let before = memtable.bytes();

        let old = Some(copy.clone());
        let new = Some(second);
        memtable.insert(RowUpdate { table: Table::Kv, key: bytes("k"), old, new }, 2);

        assert!(first.is_unique());
        assert_eq!(memtable.get(Table::Kv, b"k", 1).flatten().unwrap().as_ptr(), copy.as_ptr());
        assert_eq!(memtable.bytes(), before + VERSION_OVERHEAD);
    }

    #[test]
    fn a_read_sees_the_newest_version_at_its_sequence() {
        let memtable = Memtable::default();
        put(&memtable, bytes("k"), 2, Some(bytes("two")));
        put(&memtable, bytes("k"), 5, None);
        put(&memtable, bytes("kk"), 6, Some(bytes("six")));

        let get = |sequence| memtable.get(Table::Kv, &bytes("k"), sequence);
        assert!(get(1).is_none());
        assert_eq!(get(4).unwrap(), Some(bytes("two")));
        assert_eq!(get(5).unwrap(), None);
        assert!(memtable.get(Table::History, &bytes("k"), 9).is_none());
    }

    fn keys(rows: impl Iterator<Item = (Bytes, Option<Bytes>)>) -> String {
        rows.map(|(key, _)| String::from_utf8_lossy(&key).into_owned()).collect()
    }

    #[test]
    fn a_range_returns_each_key_once_in_both_directions() {
        let memtable = Memtable::default();
        for (sequence, key) in ["a", "b", "b", "c", "c", "d"].into_iter().enumerate() {
            put(&memtable, bytes(key), sequence as u64, Some(bytes(key)));
        }

        let check = |start, end, sequence, expected: &str| {
            assert_eq!(
                keys(memtable.scan(Table::Kv, (start, end), sequence, Direction::Forward)),
                expected
            );
            let back: String = expected.chars().rev().collect();
            assert_eq!(
                keys(memtable.scan(Table::Kv, (start, end), sequence, Direction::Reverse)),
                back
            );
        };

        check(Bound::Unbounded, Bound::Unbounded, 9, "abcd");
        check(Bound::Unbounded, Bound::Unbounded, 3, "abc");
        check(Bound::Excluded(b"b"), Bound::Included(b"d"), 9, "cd");
        check(Bound::Included(b"b"), Bound::Excluded(b"d"), 9, "bc");
        check(Bound::Included(b"c"), Bound::Included(b"b"), 9, "");
        assert_eq!(
            keys(memtable.scan(
                Table::Meta,
                (Bound::Unbounded, Bound::Unbounded),
                9,
                Direction::Forward
            )),
            ""
        );
    }

    #[test]
    fn keys_of_any_length_sort_by_their_bytes() {
        let keys = ["", "\0", "\0\0", "a", "a\0", "a\0\u{1}", "a\u{1}", "ab"];
        let long = ["", "\0", "a", "a\0", "b"].map(|end| format!("sixteen bytes ..{end}"));
        let mut keys: Vec<Bytes> = keys.into_iter().map(bytes).collect();
        keys.extend(long.into_iter().map(Bytes::from));

        let memtable = Memtable::default();
        for key in keys.iter().rev() {
            put(&memtable, key.clone(), 1, None);
        }

        let rows =
            memtable.scan(Table::Kv, (Bound::Unbounded, Bound::Unbounded), 1, Direction::Forward);
        assert_eq!(rows.map(|(key, _)| key).collect::<Vec<_>>(), keys);
        for key in &keys {
            assert_eq!(memtable.get(Table::Kv, key, 1).unwrap(), None);
        }
    }

    #[test]
    fn many_versions_of_a_key_are_skipped() {
        let memtable = Memtable::default();
        for sequence in 0..100 {
            let key = if sequence % 10 == 0 { "a" } else { "hot" };
            let row = Some(Bytes::from(format!("{sequence}")));
            put(&memtable, bytes(key), sequence, row);
        }
        put(&memtable, bytes("z"), 100, None);

        for sequence in 1..=100 {
            let all = (Bound::Unbounded, Bound::Unbounded);
            let rows: Vec<_> =
                memtable.scan(Table::Kv, all, sequence, Direction::Forward).collect();
            let mut back: Vec<_> =
                memtable.scan(Table::Kv, all, sequence, Direction::Reverse).collect();
            back.reverse();
            assert_eq!(rows, back);

            let row = |number: u64| Some(Bytes::from(format!("{number}")));
            let newest_a = sequence.min(99) / 10 * 10;
            let newest_hot = sequence.min(99) - u64::from(sequence % 10 == 0 && sequence < 100);
            assert_eq!(rows[0], (bytes("a"), row(newest_a)));
            assert_eq!(rows[1], (bytes("hot"), row(newest_hot)));
            assert_eq!(rows.get(2), (sequence == 100).then_some(&(bytes("z"), None)));
        }
    }
}
