//! The table of large values: append-only files, with their index in redb.
//!
//! A B-tree would write a value several times, in pages that are up to half empty. Here a value is
//! written once, and again only if it outlives much of its file. Compare the blob files of Pebble
//! and `RocksDB`.
//!
//! * A file has the bytes of values and nothing else. Each file has a range of ids, and the ranges
//!   ascend.
//! * The [manifest](manifest) lists the files, and the [index](index) locates the values. Both are
//!   rows in redb. They are committed after the files are synced, together with the rows that refer
//!   to the values.
//! * A file is written only after its committed length. A crash leaves garbage only there and in
//!   files that are not listed, and opening removes both.
//! * Removing a value changes only the index. When a third of all bytes are garbage, the values of
//!   the emptiest file [move](ValueLog::move_out) to the end of the file before it, or of a new
//!   one, and the file is deleted. That is done in bounded batches, so that a large file does not
//!   hold up a checkpoint. Ids stay, so no other row changes.

mod appender;
mod directory;
mod index;
mod manifest;

pub(super) use appender::Appender;
pub use directory::VALUES_NAME;
pub(super) use directory::ValueDirectory;
pub(super) use index::RecentBlocks;
pub(super) use manifest::{Tolerance, ValuesManifest};

use super::database::Tables;
use crate::error::StorageError;
use crate::storage::{Direction, Result, RowChange, Rows};
use bytes::Bytes;
use index::{IndexBlock, ValueLocation};
use manifest::ValueFile;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

/// A change of the values whose files are synced. It takes effect when `index` is committed.
pub(crate) struct ValuesEdit {
    pub manifest: ValuesManifest,
    /// Changes of the table, to be applied in order.
    pub index: Vec<RowChange>,
}

/// The values after a commit.
#[derive(Clone, Copy)]
pub(super) struct ValueLog<'a> {
    pub tables: &'a Tables,
    pub manifest: &'a ValuesManifest,
    pub recent_blocks: &'a RecentBlocks,
}

impl<'a> ValueLog<'a> {
    /// Reads one value.
    pub(super) fn get(self, key: &[u8]) -> Result<Option<Bytes>> {
        let Some(id) = index::id(key) else { return Ok(None) };
        let location = self.recent_blocks.locate(self.tables, id)?;
        location.map(|location| self.read(&location)).transpose()
    }

    /// Reads the values between two bounds, in ascending or descending order of ids.
    pub(super) fn scan(
        self,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        direction: Direction,
    ) -> Result<Rows<'a>> {
        let keys = (start.map(Bytes::copy_from_slice), end.map(Bytes::copy_from_slice));
        let mut blocks = index::scan(self.tables, start, end, direction)?;
        let mut locations = Vec::<ValueLocation>::new().into_iter();

        Ok(Box::new(std::iter::from_fn(move || {
            loop {
                let next = if direction == Direction::Reverse {
                    locations.next_back()
                } else {
                    locations.next()
                };
                let Some(location) = next else {
                    match blocks.next()? {
                        Ok(block) => locations = block.locations.into_iter(),
                        Err(error) => return Some(Err(error)),
                    }
                    continue;
                };

                // The first and the last block may reach beyond the bounds.
                let key = index::key(location.id);
                if keys.contains(&key) {
                    return Some(self.read(&location).map(|value| (key, value)));
                }
            }
        })))
    }

    fn read(self, location: &ValueLocation) -> Result<Bytes> {
        self.manifest.files[self.file_of(location.id)?].read(location.offset, location.len)
    }

    /// Returns the position in the manifest of the file that has `id`, which is in the index.
    fn file_of(self, id: u64) -> Result<usize> {
        let files_up_to_id = self.manifest.files.partition_point(|file| file.first_id <= id);
        files_up_to_id.checked_sub(1).ok_or_else(|| {
            StorageError::corrupt(&self.tables.database.path, format!("value {id} has no file"))
        })
    }

    /// Appends and removes values. `changes` must be sorted.
    pub(super) fn apply(
        self,
        directory: &Arc<ValueDirectory>,
        changes: impl Iterator<Item = RowChange>,
    ) -> Result<ValuesEdit> {
        let mut appender = Appender::new(directory.clone(), self.manifest.clone());
        let mut removed = Vec::new();
        for RowChange { key, value, .. } in changes {
            match value {
                Some(value) => appender.append(&key, &value)?,
                None => removed.extend(index::id(&key)),
            }
        }

        let mut edit = appender.finish()?;
        self.remove(&removed, &mut edit)?;
        edit.index.push(edit.manifest.row());
        Ok(edit)
    }

    /// Removes the sorted `ids` from the index, as far as they are in it.
    fn remove(self, ids: &[u64], edit: &mut ValuesEdit) -> Result<()> {
        // A value that was removed before its first commit is not in the index.
        let mut rest = &ids[..ids.partition_point(|id| *id < self.manifest.next_id)];

        while let Some(&first) = rest.first() {
            let Some(mut block) = index::find(self.tables, first)? else {
                // The id is below all blocks, so it is not in the index.
                rest = &rest[1..];
                continue;
            };

            // All ids of one block are removed together, so that its row is written once. `first`
            // is consumed even if it lies beyond the block, or the loop would not advance.
            let last = block.locations.last().map_or(first, |location| location.id.max(first));
            let (in_block, after) = rest.split_at(rest.partition_point(|id| *id <= last));
            rest = after;

            if let Some(removed_bytes) = block.remove(in_block) {
                let file = &mut edit.manifest.files[self.file_of(block.first_id)?];
                file.live_bytes = file.live_bytes.saturating_sub(removed_bytes);
                edit.index.push(block.row());
            }
        }
        Ok(())
    }

    /// Moves the first values of the file at `position` to the end of its predecessor, or of a new
    /// file. Ends with the block that reaches `step_bytes`. If the file is then empty, the edit no
    /// longer lists it.
    pub(super) fn move_out(
        self,
        directory: &Arc<ValueDirectory>,
        position: usize,
        step_bytes: u64,
    ) -> Result<ValuesEdit> {
        let victim = &self.manifest.files[position];
        let earlier = &self.manifest.files[..position];
        let later = &self.manifest.files[position + 1..];

        let start = index::key(victim.first_id);
        let end = index::key(later.first().map_or(u64::MAX, |next| next.first_id));
        let blocks = index::blocks(
            self.tables,
            Bound::Included(&start),
            Bound::Excluded(&end),
            Direction::Forward,
        )?;

        // The appender sees only the earlier files, so it continues the predecessor.
        let destination = ValuesManifest { files: earlier.to_vec(), next_id: victim.first_id };
        let mut appender = Appender::new(directory.clone(), destination);
        let mut changes = Vec::new();
        let mut moved_bytes = 0;
        let mut remainder = None;

        for block in blocks {
            let block = block?;
            if moved_bytes >= step_bytes {
                let first_id = block.first_id;
                let live_bytes = victim.live_bytes.saturating_sub(moved_bytes);
                remainder = Some(ValueFile { first_id, live_bytes, ..victim.clone() });
                break;
            }

            for location in &block.locations {
                appender.append(&index::key(location.id), &self.read(location)?)?;
                moved_bytes += location.len;
            }

            // The row of an empty block removes the old one.
            changes.push(IndexBlock::new(block.first_id).row());
        }
        let moved = appender.finish()?;

        let mut files = moved.manifest.files;
        files.extend(remainder);
        files.extend_from_slice(later);
        let manifest = ValuesManifest { files, next_id: self.manifest.next_id };

        // A new block may have the key of an old one, so it comes later.
        changes.extend(moved.index);
        changes.push(manifest.row());
        Ok(ValuesEdit { manifest, index: changes })
    }
}
