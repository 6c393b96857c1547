//! The overlay: the changes since the last checkpoint, in memory (a memtable).
//!
//! A hash map finds the versions of a row. A read at a sequence number takes the newest one that is not younger.
//!
//! * There is one writer, which uses ever larger sequence numbers. Any number of readers see no version younger than
//!   their own sequence number. They hold the writer's lock for a few rows at a time.
//! * The writer does not sort: that would cost more than the rest of a write. A read of a range first adds the new keys
//!   to an ordered index, and a checkpoint sorts all keys at once.
//! * Nothing is ever removed: an overlay is dropped as a whole, once a checkpoint has its rows.
//! * A value is in memory once. A superseded row of `kv` shares the memory of its copy in `changes` or `history`.
//!
//! It has no rows of `meta`: the metadata and the applied position change with every entry, and become
//! rows only at a checkpoint.

use crate::machine::Change;
use crate::machine::meter::long_key_cost;
use crate::runtime::{read_lock, write_lock};
use crate::storage::{Space, is_inverted};
use bytes::Bytes;
use indexmap::IndexMap;
use indexmap::map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::RwLock;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Memory of a key besides its bytes and its versions, roughly.
const KEY_OVERHEAD: usize = 80;
/// The same for a version.
const VERSION_OVERHEAD: usize = size_of::<RowVersion>();
/// Keys that a scan reads at once. It starts with few, because many scans take only their first row.
const CHUNK_MIN: usize = 2;
const CHUNK_MAX: usize = 128;

/// A key with its row; `None`: the key is deleted.
pub(crate) type KeyRow = (Bytes, Option<Bytes>);

/// Changes in memory.
#[derive(Default)]
pub(crate) struct Overlay {
    spaces: [SpaceRows; Space::ALL.len()],
    bytes: AtomicUsize,
    value_bytes: AtomicUsize,
    rows: AtomicUsize,
}

#[derive(Default)]
struct SpaceRows {
    /// The positions of the first keys of the table, by key. Locked before the table.
    order: RwLock<BTreeMap<Bytes, usize>>,
    table: RwLock<Table>,
}

/// All versions of all rows of a space.
#[derive(Default)]
struct Table {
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

impl Table {
    /// Returns the version at `sequence` of a key with this newest `version`; `None` if all are younger.
    fn version<'a>(&'a self, mut version: &'a RowVersion, sequence: u64) -> Option<&'a RowVersion> {
        while version.sequence > sequence {
            version = &self.superseded[version.older? as usize];
        }
        Some(version)
    }
}

impl SpaceRows {
    /// Adds the keys that exist now to the ordered index.
    fn sort(&self) {
        let count = read_lock(&self.table).keys.len();
        while read_lock(&self.order).len() < count {
            let mut order = write_lock(&self.order);
            let first = order.len();
            let table = read_lock(&self.table);
            let new = table.keys[first..].keys().take(CHUNK_MAX).cloned();
            let new: Vec<Bytes> = new.collect();
            drop(table);
            order.extend(new.into_iter().zip(first..));
        }
    }
}

impl Overlay {
    /// Returns an empty overlay with space for as many rows as this one: the writer stalls while a table grows.
    pub(crate) fn successor(&self) -> Self {
        let spaces = self.spaces.each_ref().map(|rows| {
            let Table { keys, superseded } = &*read_lock(&rows.table);
            let table = Table {
                keys: IndexMap::with_capacity(keys.len() * 9 / 8),
                superseded: Vec::with_capacity(superseded.len() * 9 / 8),
            };
            SpaceRows { table: RwLock::new(table), order: RwLock::default() }
        });
        Self { spaces, ..Self::default() }
    }

    /// Frees the space for further rows.
    pub(crate) fn shrink(&self) {
        for rows in &self.spaces {
            let Table { keys, superseded } = &mut *write_lock(&rows.table);
            keys.shrink_to_fit();
            superseded.shrink_to_fit();
        }
    }

    /// Adds the new row of `change` as a version, which must be younger than every other.
    pub(crate) fn insert(&self, change: Change, sequence: u64) {
        let Change { space, key, old, new } = change;
        assert_ne!(space, Space::Meta, "only a checkpoint writes these rows");
        let length = |row: &Option<Bytes>| row.as_ref().map_or(0, Bytes::len);
        let mut bytes = self.bytes() + VERSION_OVERHEAD + length(&new);
        if space == Space::Values {
            self.value_bytes.store(self.value_bytes() + length(&new), Ordering::Relaxed);
        }

        let Table { keys, superseded } = &mut *write_lock(&self.spaces[space.place()].table);
        match keys.entry(key) {
            Entry::Occupied(mut known) => {
                assert!(sequence > known.get().sequence, "a version is not the newest");
                let older = u32::try_from(superseded.len())
                    .expect("an overlay is checkpointed long before it has 2^32 versions");
                let mut before =
                    known.insert(RowVersion { sequence, row: new, older: Some(older) });
                if space == Space::Kv {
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
        self.rows.store(self.rows() + 1, Ordering::Relaxed);
    }

    /// Reads a row at `sequence`; `None` if only an older layer may have it.
    #[allow(clippy::option_option, reason = "the inner one is a row or its deletion")]
    pub(crate) fn get(&self, space: Space, key: &[u8], sequence: u64) -> Option<Option<Bytes>> {
        let table = read_lock(&self.spaces[space.place()].table);
        Some(table.version(table.keys.get(key)?, sequence)?.row.clone())
    }

    /// Reads the rows between two bounds at `sequence`, in ascending or descending order of keys.
    pub(crate) fn scan(
        &self,
        space: Space,
        (start, end): (Bound<&[u8]>, Bound<&[u8]>),
        sequence: u64,
        reverse: bool,
    ) -> OverlayScan<'_> {
        let rows = &self.spaces[space.place()];
        rows.sort();
        let rest = Some((start.map(Bytes::copy_from_slice), end.map(Bytes::copy_from_slice)));
        OverlayScan { rows, rest, sequence, reverse, chunk: CHUNK_MIN, read: VecDeque::new() }
    }

    /// Returns the newest row of each key in ascending order. Only for a frozen overlay: it would block the writer.
    pub(crate) fn newest(&self, space: Space) -> impl Iterator<Item = KeyRow> + '_ {
        let table = read_lock(&self.spaces[space.place()].table);
        let mut keys: Vec<_> = table.keys.keys().zip(0..).collect();
        // This sort merges runs that are in order already, as those of `changes` are.
        keys.sort_by_key(|(key, _)| *key);
        let positions: Vec<usize> = keys.into_iter().map(|(_, position)| position).collect();
        positions.into_iter().filter_map(move |position| {
            let (key, newest) = table.keys.get_index(position)?;
            Some((key.clone(), newest.row.clone()))
        })
    }

    /// Returns the memory in use, roughly.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Returns the part of [`bytes`](Self::bytes) that separate values take.
    pub(crate) fn value_bytes(&self) -> usize {
        self.value_bytes.load(Ordering::Relaxed)
    }

    /// Counts the versions, including superseded ones.
    pub(crate) fn rows(&self) -> usize {
        self.rows.load(Ordering::Relaxed)
    }
}

/// Rows of an overlay in order of keys.
pub(crate) struct OverlayScan<'a> {
    rows: &'a SpaceRows,
    /// The keys that were not read yet; `None` at the end.
    rest: Option<(Bound<Bytes>, Bound<Bytes>)>,
    sequence: u64,
    reverse: bool,
    /// How many keys to read next.
    chunk: usize,
    read: VecDeque<KeyRow>,
}

impl OverlayScan<'_> {
    /// Reads the next keys between two bounds. Returns the last of them, unless the range has ended.
    fn read_chunk(&mut self, start: Bound<&[u8]>, end: Bound<&[u8]>) -> Option<Bytes> {
        if is_inverted(start, end) {
            return None;
        }
        let (order, table) = (read_lock(&self.rows.order), read_lock(&self.rows.table));
        let (mut keys, mut last) = (order.range::<[u8], _>((start, end)), None);
        for _ in 0..self.chunk {
            let (key, position) = if self.reverse { keys.next_back() } else { keys.next() }?;
            let version = table.version(&table.keys[*position], self.sequence);
            self.read.extend(version.map(|version| (key.clone(), version.row.clone())));
            last = Some(key);
        }
        self.chunk = CHUNK_MAX.min(self.chunk * 4);
        last.cloned()
    }
}

impl Iterator for OverlayScan<'_> {
    type Item = KeyRow;

    fn next(&mut self) -> Option<KeyRow> {
        while self.read.is_empty() {
            let (start, end) = self.rest.take()?;
            let last =
                self.read_chunk(start.as_ref().map(AsRef::as_ref), end.as_ref().map(AsRef::as_ref));
            self.rest = last
                .map(Bound::Excluded)
                .map(|last| if self.reverse { (start, last) } else { (last, end) });
        }
        self.read.pop_front()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn bytes(text: &'static str) -> Bytes {
        Bytes::from_static(text.as_bytes())
    }

    fn put(overlay: &Overlay, key: Bytes, sequence: u64, new: Option<Bytes>) {
        let old = overlay.get(Space::Kv, &key, sequence).flatten();
        overlay.insert(Change { space: Space::Kv, key, old, new }, sequence);
    }

    #[test]
    fn a_superseded_row_shares_the_memory_of_its_copy() {
        let overlay = Overlay::default();
        let [first, copy, second] = [1, 1, 2].map(|byte| Bytes::from(vec![byte; 1000]));
        put(&overlay, bytes("k"), 1, Some(first.clone()));
        let before = overlay.bytes();
        let (old, new) = (Some(copy.clone()), Some(second));
        overlay.insert(Change { space: Space::Kv, key: bytes("k"), old, new }, 2);
        assert!(first.is_unique());
        assert_eq!(overlay.get(Space::Kv, b"k", 1).flatten().unwrap().as_ptr(), copy.as_ptr());
        assert_eq!(overlay.bytes(), before + VERSION_OVERHEAD);
    }

    #[test]
    fn a_read_sees_the_newest_version_at_its_sequence() {
        let overlay = Overlay::default();
        put(&overlay, bytes("k"), 2, Some(bytes("two")));
        put(&overlay, bytes("k"), 5, None);
        put(&overlay, bytes("kk"), 6, Some(bytes("six")));
        let get = |sequence| overlay.get(Space::Kv, &bytes("k"), sequence);
        assert!(get(1).is_none());
        assert_eq!(get(4).unwrap(), Some(bytes("two")));
        assert_eq!(get(5).unwrap(), None);
        assert!(overlay.get(Space::History, &bytes("k"), 9).is_none());
    }

    fn keys(rows: impl Iterator<Item = (Bytes, Option<Bytes>)>) -> String {
        rows.map(|(key, _)| String::from_utf8_lossy(&key).into_owned()).collect()
    }

    #[test]
    fn a_range_returns_each_key_once_in_both_directions() {
        let overlay = Overlay::default();
        for (sequence, key) in ["a", "b", "b", "c", "c", "d"].into_iter().enumerate() {
            put(&overlay, bytes(key), sequence as u64, Some(bytes(key)));
        }
        let check = |start, end, sequence, expected: &str| {
            assert_eq!(keys(overlay.scan(Space::Kv, (start, end), sequence, false)), expected);
            let back: String = expected.chars().rev().collect();
            assert_eq!(keys(overlay.scan(Space::Kv, (start, end), sequence, true)), back);
        };
        check(Bound::Unbounded, Bound::Unbounded, 9, "abcd");
        check(Bound::Unbounded, Bound::Unbounded, 3, "abc");
        check(Bound::Excluded(b"b"), Bound::Included(b"d"), 9, "cd");
        check(Bound::Included(b"b"), Bound::Excluded(b"d"), 9, "bc");
        check(Bound::Included(b"c"), Bound::Included(b"b"), 9, "");
        assert_eq!(
            keys(overlay.scan(Space::Meta, (Bound::Unbounded, Bound::Unbounded), 9, false)),
            ""
        );
    }

    #[test]
    fn keys_of_any_length_sort_by_their_bytes() {
        let keys = ["", "\0", "\0\0", "a", "a\0", "a\0\u{1}", "a\u{1}", "ab"];
        let long = ["", "\0", "a", "a\0", "b"].map(|end| format!("sixteen bytes ..{end}"));
        let mut keys: Vec<Bytes> = keys.into_iter().map(bytes).collect();
        keys.extend(long.into_iter().map(Bytes::from));
        let overlay = Overlay::default();
        for key in keys.iter().rev() {
            put(&overlay, key.clone(), 1, None);
        }
        let rows = overlay.scan(Space::Kv, (Bound::Unbounded, Bound::Unbounded), 1, false);
        assert_eq!(rows.map(|(key, _)| key).collect::<Vec<_>>(), keys);
        for key in &keys {
            assert_eq!(overlay.get(Space::Kv, key, 1).unwrap(), None);
        }
    }

    #[test]
    fn many_versions_of_a_key_are_skipped() {
        let overlay = Overlay::default();
        for sequence in 0..100 {
            let key = if sequence % 10 == 0 { "a" } else { "hot" };
            let row = Some(Bytes::from(format!("{sequence}")));
            put(&overlay, bytes(key), sequence, row);
        }
        put(&overlay, bytes("z"), 100, None);
        for sequence in 1..=100 {
            let (all, end) = (Bound::Unbounded, Bound::Unbounded);
            let rows: Vec<_> = overlay.scan(Space::Kv, (all, end), sequence, false).collect();
            let mut back: Vec<_> = overlay.scan(Space::Kv, (all, end), sequence, true).collect();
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
