//! A cache of the checkpoint's rows of `kv` and `values`.
//!
//! It lies above the engine for two reasons. redb cannot tell whether a read will block, while a
//! hit here never waits for the disk. And a hash lookup is cheaper than a descent through a tree.
//!
//! Successive checkpoints share the cache, and each has a generation. Older checkpoints may still
//! be read.
//!
//! * An entry holds for its own generation and all later ones. Before a checkpoint is published,
//!   the entries of its changed keys are replaced.
//! * Only the newest generation adds entries.
//! * Rows keep their checksums.

use super::row_checksums::add_checksum;
use crate::runtime::{self, read_lock, write_lock};
use crate::storage::Table;
use crate::storage::merge::KeyRow;
use bytes::{Bytes, BytesMut};
use quick_cache::unsync::Cache;
use quick_cache::{Equivalent, Weighter};
use std::sync::{Arc, RwLock};

/// A larger row is not cached: it takes longer to verify than to switch threads.
const ROW_BYTES_MAX: usize = 64 << 10;
/// Memory of an entry besides its key and its row, roughly.
const ENTRY_OVERHEAD: usize = 192;

/// The cache, as one checkpoint sees it.
pub(crate) struct RowCache {
    generation: u64,
    shared: Arc<RwLock<CachedRows>>,
}

struct CachedRows {
    newest_generation: u64,
    rows: Cache<RowKey, CachedRow, BySize>,
}

#[derive(PartialEq, Eq, Hash)]
struct RowKey(Table, Box<[u8]>);

/// A [`RowKey`] for a lookup, with the same hash.
#[derive(Hash)]
struct BorrowedKey<'a>(Table, &'a [u8]);

impl Equivalent<RowKey> for BorrowedKey<'_> {
    fn equivalent(&self, other: &RowKey) -> bool {
        self.0 == other.0 && *self.1 == *other.1
    }
}

struct CachedRow {
    generation: u64,
    /// `None`: the key is absent.
    checksummed: Option<Bytes>,
}

#[derive(Clone)]
struct BySize;

impl Weighter<RowKey, CachedRow> for BySize {
    fn weight(&self, RowKey(_, key): &RowKey, row: &CachedRow) -> u64 {
        (ENTRY_OVERHEAD + key.len() + row.checksummed.as_ref().map_or(0, Bytes::len)) as u64
    }
}

impl RowCache {
    pub(crate) fn new(bytes_max: usize) -> Self {
        let rows = Cache::with_weighter(bytes_max as u64, BySize);
        Self {
            generation: 0,
            shared: Arc::new(RwLock::new(CachedRows { newest_generation: 0, rows })),
        }
    }

    /// Returns the checksummed row of `key`; `None` if only the engine knows.
    #[allow(clippy::option_option, reason = "the inner one is a row or its absence")]
    pub(crate) fn get(&self, table: Table, key: &[u8]) -> Option<Option<Bytes>> {
        let shared = read_lock(&self.shared);
        let row = shared.rows.get(&BorrowedKey(table, key))?;

        // The entry of a later checkpoint may differ from the row in this one.
        if row.generation > self.generation {
            return None;
        }
        Some(row.checksummed.clone())
    }

    /// Records the checksummed row that this checkpoint has for `key`.
    pub(crate) fn insert(&self, table: Table, key: &[u8], checksummed: Option<Bytes>) {
        let mut shared = write_lock(&self.shared);
        if shared.newest_generation != self.generation {
            return;
        }

        // A row that is too large must still displace the entry of an earlier generation.
        if checksummed.as_ref().is_some_and(|checksummed| checksummed.len() > ROW_BYTES_MAX) {
            shared.rows.remove(&BorrowedKey(table, key));
        } else {
            let row = CachedRow { generation: self.generation, checksummed };
            shared.rows.insert(RowKey(table, key.into()), row);
        }
    }

    pub(crate) fn remove(&self, table: Table, key: &[u8]) {
        write_lock(&self.shared).rows.remove(&BorrowedKey(table, key));
    }

    /// Returns the cache of the next checkpoint, which differs from this one in the `changed` rows
    /// of `kv`. Values need no update: a value never changes, and no row refers to a removed one.
    pub(crate) fn successor(&self, changed: impl Iterator<Item = KeyRow>) -> Self {
        let next = Self { generation: self.generation + 1, shared: self.shared.clone() };

        // Stop the inserts of this checkpoint first. Otherwise one of its readers could cache an
        // old row after the loop below has replaced it, and the next checkpoint would return that
        // row.
        let newest =
            std::mem::replace(&mut write_lock(&self.shared).newest_generation, next.generation);
        assert_eq!(newest, self.generation, "a checkpoint has two successors");

        for (key, row) in changed {
            runtime::pause_if_paced();
            match row.filter(|row| row.len() <= ROW_BYTES_MAX) {
                Some(row) => {
                    let checksummed = add_checksum(Table::Kv, &key, &row, &mut BytesMut::new());
                    next.insert(Table::Kv, &key, Some(checksummed));
                }
                None => self.remove(Table::Kv, &key),
            }
        }
        next
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::{Index, select};

    proptest! {
        #[test]
        fn any_checkpoint_gets_only_its_own_rows(
            bytes_max in select(&[0, 700, 1 << 20]),
            steps in vec((0..4_u8, any::<Option<Index>>(), select(&[0, 1, 900, ROW_BYTES_MAX, ROW_BYTES_MAX + 1])), 1..60),
        ) {
            let mut checkpoints = vec![(RowCache::new(bytes_max), [const { None }; 4])];
            for (number, (key, reader, len)) in (0..).zip(steps) {
                if let Some(reader) = reader {
                    let (cache, rows) = reader.get(&checkpoints);
                    let stored = rows[usize::from(key)].clone();
                    match cache.get(Table::Kv, &[key]) {
                        Some(cached) => prop_assert!(cached == stored),
                        None => cache.insert(Table::Kv, &[key], stored),
                    }
                } else if let Some((cache, rows)) = checkpoints.last() {
                    let row = (len > 0).then(|| Bytes::from(vec![number; len]));
                    let mut rows = rows.clone();
                    rows[usize::from(key)] = row.as_ref().map(|row| add_checksum(Table::Kv, &[key], row, &mut BytesMut::new()));
                    checkpoints.push((cache.successor([(vec![key].into(), row)].into_iter()), rows));
                }
            }
        }
    }
}
