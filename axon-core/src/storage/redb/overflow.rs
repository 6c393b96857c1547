//! Overflow storage for large rows.
//!
//! The size of a redb page is a power of two, so a row of just over 64 KiB would take 128 KiB, and again when it moves to
//! the history. Therefore a large row is cut into chunks that fill their pages:
//!
//! | table | key | value |
//! |---|---|---|
//! | that of its space | the key | empty |
//! | `overflow` | space, key | number of chunks `u32`; id `u64` and hash `u64` of each; the rest of the row |
//! | `chunks` | id | the bytes |
//!
//! Numbers are little endian. An empty value without an entry in `overflow` is an empty row.
//!
//! Each chunk belongs to one row. A new row takes over equal chunks of the rows that were removed before it in the same
//! commit, so a row that moves is not written again.

use crate::storage::Space;
use bytes::{Buf, BufMut, Bytes};
use redb::{
    Error, ReadOnlyTable, ReadTransaction, ReadableTable, Table, TableDefinition, WriteTransaction,
};
use std::collections::BTreeSet;
use xxhash_rust::xxh3::xxh3_64;

/// A smaller row stays in its table, where a scan needs no further lookups.
const ROW_BYTES_MIN: usize = 16 << 10;
/// The sizes of the pages for chunks.
const PAGE_BYTES_MIN: usize = 4 << 10;
const PAGE_BYTES_MAX: usize = 64 << 10;
/// What redb may store in a page besides a chunk.
const PAGE_OVERHEAD_BYTES: usize = 32;

type RowKey = (u8, &'static [u8]);

const OVERFLOW: TableDefinition<'static, RowKey, &[u8]> = TableDefinition::new("overflow");
const CHUNKS: TableDefinition<'static, u64, &[u8]> = TableDefinition::new("chunks");

/// A reference to a chunk. Ordered by hash.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct ChunkRef {
    hash: u64,
    id: u64,
}

fn encode(chunks: &[ChunkRef], rest: &[u8]) -> Vec<u8> {
    let mut entry = Vec::with_capacity(4 + size_of_val(chunks) + rest.len());
    entry.put_u32_le(chunks.len() as u32);
    for chunk in chunks {
        entry.put_u64_le(chunk.id);
        entry.put_u64_le(chunk.hash);
    }
    entry.put_slice(rest);
    entry
}

fn decode(mut entry: &[u8]) -> Result<(Vec<ChunkRef>, &[u8]), Error> {
    let truncated = |_| Error::Corrupted("the chunk list of a row is truncated".into());
    let mut chunks = Vec::new();
    for _ in 0..entry.try_get_u32_le().map_err(truncated)? {
        let id = entry.try_get_u64_le().map_err(truncated)?;
        chunks.push(ChunkRef { id, hash: entry.try_get_u64_le().map_err(truncated)? });
    }
    Ok((chunks, entry))
}

/// Reads large rows.
pub(super) struct OverflowReader {
    rows: ReadOnlyTable<RowKey, &'static [u8]>,
    chunks: ReadOnlyTable<u64, &'static [u8]>,
}

impl OverflowReader {
    pub(super) fn open(transaction: &ReadTransaction) -> Result<Self, Error> {
        Ok(Self {
            rows: transaction.open_table(OVERFLOW)?,
            chunks: transaction.open_table(CHUNKS)?,
        })
    }

    /// Reads a row whose value in its own table is empty.
    pub(super) fn get(&self, space: Space, key: &[u8]) -> Result<Bytes, Error> {
        let Some(entry) = self.rows.get((space as u8, key))? else { return Ok(Bytes::new()) };
        let (chunks, rest) = decode(entry.value())?;
        let missing = || Error::Corrupted("a chunk of a row is missing".into());
        let pages = chunks.iter().map(|chunk| self.chunks.get(chunk.id)?.ok_or_else(missing));
        let pages = pages.collect::<Result<Vec<_>, Error>>()?;
        let parts: Vec<&[u8]> = pages.iter().map(redb::AccessGuard::value).chain([rest]).collect();
        Ok(parts.concat().into())
    }
}

/// Writes and removes large rows. Must be [finished](Self::finish).
pub(super) struct OverflowWriter<'t> {
    rows: Table<'t, RowKey, &'static [u8]>,
    chunks: Table<'t, u64, &'static [u8]>,
    next_id: u64,
    /// The chunks of removed rows that no new row has taken over.
    released: BTreeSet<ChunkRef>,
}

impl<'t> OverflowWriter<'t> {
    pub(super) fn open(transaction: &'t WriteTransaction) -> Result<Self, Error> {
        let (rows, chunks) = (transaction.open_table(OVERFLOW)?, transaction.open_table(CHUNKS)?);
        let next_id = chunks.last()?.map_or(0, |(id, _)| id.value() + 1);
        Ok(Self { rows, chunks, next_id, released: BTreeSet::new() })
    }

    /// Returns the value that represents `row` in its own table.
    pub(super) fn inline(row: &[u8]) -> &[u8] {
        if row.len() < ROW_BYTES_MIN { row } else { &[] }
    }

    /// Stores `row` if it is large. The previous row of its key must be [removed](Self::remove) first.
    pub(super) fn insert(&mut self, space: Space, key: &[u8], row: &[u8]) -> Result<(), Error> {
        if row.len() < ROW_BYTES_MIN {
            return Ok(());
        }
        let (mut chunks, mut rest) = (Vec::new(), row);
        while rest.len() >= PAGE_BYTES_MIN {
            let page_bytes = PAGE_BYTES_MAX.min(1 << rest.len().ilog2());
            let (bytes, after) = rest.split_at(page_bytes - PAGE_OVERHEAD_BYTES);
            chunks.push(self.insert_chunk(bytes)?);
            rest = after;
        }
        self.rows.insert((space as u8, key), &*encode(&chunks, rest))?;
        Ok(())
    }

    fn insert_chunk(&mut self, bytes: &[u8]) -> Result<ChunkRef, Error> {
        let hash = xxh3_64(bytes);
        let same_hash = ChunkRef { hash, id: 0 }..=ChunkRef { hash, id: u64::MAX };
        // A client can choose values whose hashes collide.
        if let Some(&chunk) = self.released.range(same_hash).next()
            && self.chunks.get(chunk.id)?.is_some_and(|stored| stored.value() == bytes)
        {
            self.released.remove(&chunk);
            return Ok(chunk);
        }
        let id = self.next_id;
        self.next_id += 1;
        self.chunks.insert(id, bytes)?;
        Ok(ChunkRef { hash, id })
    }

    /// Removes a row whose value in its own table was empty.
    pub(super) fn remove(&mut self, space: Space, key: &[u8]) -> Result<(), Error> {
        if let Some(entry) = self.rows.remove((space as u8, key))? {
            self.released.extend(decode(entry.value())?.0);
        }
        Ok(())
    }

    /// Removes the chunks without a row.
    pub(super) fn finish(mut self) -> Result<(), Error> {
        for chunk in &self.released {
            self.chunks.remove(chunk.id)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::storage::disk::Disk;
    use crate::storage::redb::RedbState;
    use crate::storage::{RowChange, StateStore, all_rows};
    use crate::testing::FaultyDisk;
    use proptest::prelude::*;
    use redb::{ReadableDatabase, ReadableTableMetadata};
    use std::collections::BTreeMap;
    use std::path::Path;
    use std::sync::Arc;

    fn created() -> RedbState {
        let (disk, directory) = (FaultyDisk::new(), Path::new("/data"));
        disk.create_dir(directory).unwrap();
        RedbState::create(Arc::new(disk), directory, 1 << 20).unwrap()
    }

    fn change(space: Space, key: u8, row: Option<(u8, usize)>) -> RowChange {
        // The period does not divide the size of a chunk, so the order of chunks matters.
        let value = row.map(|(byte, len)| {
            Bytes::from([byte, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10].repeat(len / 11 + 1)).slice(..len)
        });
        RowChange { space, key: vec![key].into(), value }
    }

    fn chunks(store: &RedbState) -> ReadOnlyTable<u64, &'static [u8]> {
        store.engine().database.begin_read().unwrap().open_table(CHUNKS).unwrap()
    }

    #[test]
    fn chunks_fill_their_pages_and_move_with_their_row() {
        let (store, len) = (created(), (64 << 10) + 20);
        let rows =
            |space, first| (0..10).map(move |key| change(space, key, Some((first + key, len))));
        store.commit(&mut rows(Space::Kv, 0)).unwrap();
        store.commit(&mut rows(Space::Kv, 10).chain(rows(Space::History, 0))).unwrap();
        let chunks = chunks(&store);
        assert_eq!(chunks.last().unwrap().unwrap().0.value(), 19, "each value is written once");
        let stats = chunks.stats().unwrap();
        assert!(stats.fragmented_bytes() < stats.stored_bytes() / 100, "{stats:?}");
    }

    #[test]
    fn the_layout_of_an_entry_is_fixed() {
        let entry = b"\x01\0\0\0\x02\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0rest";
        assert_eq!(encode(&[ChunkRef { id: 2, hash: 3 }], b"rest"), entry);
        assert!(decode(&entry[..19]).is_err());
    }

    fn changes() -> impl Strategy<Value = Vec<RowChange>> {
        let len = prop::sample::select(&[0, 9, ROW_BYTES_MIN, 30_000, 65_536, 65_550, 140_000][..]);
        let space = prop::sample::select(&[Space::Kv, Space::History][..]);
        let one = (space, 0..3_u8, prop::option::weighted(0.8, (0..2_u8, len)));
        prop::collection::vec(one.prop_map(|(space, key, row)| change(space, key, row)), 0..8)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]
        #[test]
        fn rows_agree_with_a_map_and_no_chunk_leaks(commits in prop::collection::vec(changes(), 4)) {
            let (store, mut model) = (created(), BTreeMap::new());
            for changes in commits {
                store.commit(&mut changes.iter().cloned()).unwrap();
                model.extend(changes.into_iter().map(|change| ((change.space, change.key), change.value)));
                let view = store.view().unwrap();
                let expected = model.iter().filter_map(|((space, key), row)| Some((*space, (key.clone(), row.clone()?))));
                prop_assert!(all_rows(&*view, None).map(Result::unwrap).eq(expected));
                for ((space, key), row) in &model {
                    prop_assert!(view.get(*space, key).unwrap() == *row);
                }
            }
            let mut removals = model.into_keys().map(|(space, key)| RowChange { space, key, value: None });
            store.commit(&mut removals).unwrap();
            prop_assert!(chunks(&store).is_empty().unwrap());
        }
    }
}
