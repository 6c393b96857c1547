//! The manifest: the list of value files, and the choice of the next one to empty.
//!
//! All files stay open, without a cache of descriptors. So a read cannot fail for lack of a
//! descriptor, and a view can still read a file that was deleted. The files are few: their size
//! grows with the state, and small neighbors are merged.
//!
//! The bytes of a removed value stay in its file as garbage.

use super::directory::{OpenFile, ValueDirectory};
use crate::error::StorageError;
use crate::runtime::codec;
use crate::sizes::Sizes;
use crate::storage::redb::database::Tables;
use crate::storage::redb::paced::PAGE_BYTES;
use crate::storage::{Result, RowChange, StateView, Table};
use bytes::Bytes;
use std::sync::Arc;

/// The key of the manifest's row. It sorts before the blocks of the index.
const KEY: &[u8] = &[0];

/// In a large state, a file is full at 1/`FILES_MIN` of the size of all files up to it.
const FILES_MIN: u64 = 32;

/// The manifest's row before its checksum: the next id, and number, first id, bytes and live bytes
/// of each file.
type Stored = (u64, Vec<[u64; 4]>);

/// The share of garbage that is left alone, both in a file and in all files together.
#[derive(Clone, Copy)]
pub(crate) struct Tolerance {
    in_file: f64,
    in_total: f64,
}

impl Tolerance {
    /// Moves at most two bytes for each one that it frees.
    pub(crate) const NORMAL: Self = Self { in_file: 1.0 / 3.0, in_total: 1.0 / 3.0 };
    /// Moves up to nine bytes for each one that it frees.
    pub(crate) const URGENT: Self = Self { in_file: 0.1, in_total: 0.0 };
}

/// A value file after a commit.
#[derive(Clone)]
pub(crate) struct ValueFile {
    /// Its name.
    pub number: u64,
    /// No value in this file has a lower id, and all values in the file before it do.
    pub first_id: u64,
    /// Its committed length.
    pub bytes: u64,
    /// The bytes of its values that are not removed.
    pub live_bytes: u64,
    pub(super) open: Arc<OpenFile>,
}

impl ValueFile {
    pub(super) fn read(&self, offset: u64, len: u64) -> Result<Bytes> {
        let OpenFile { file, path } = &*self.open;
        if offset + len > self.bytes {
            return Err(StorageError::corrupt(path, "the index refers to bytes after its end"));
        }

        let mut value = vec![0; len as usize];
        file.read_at(&mut value, offset).map_err(StorageError::wrap("cannot read", path))?;
        Ok(value.into())
    }

    /// Returns the offset from which the file may be changed: the first page without committed
    /// bytes. If the power fails, a write may damage the whole page that it touches.
    pub(super) fn next_page(&self) -> u64 {
        self.bytes.next_multiple_of(PAGE_BYTES)
    }

    /// Removes the pages after its committed length.
    pub(super) fn truncate(&self, directory: &ValueDirectory) -> Result<()> {
        let OpenFile { file, path } = &*self.open;
        if file.len().map_err(StorageError::wrap("cannot truncate", path))? <= self.next_page() {
            return Ok(());
        }

        let truncated = directory.writer(&self.open).set_len(self.next_page());
        truncated.map_err(StorageError::wrap("cannot truncate", path))
    }

    /// Returns the share of its bytes that are live, from 0 to 1.
    fn live_share(&self) -> f64 {
        self.live_bytes as f64 / self.bytes.max(1) as f64
    }
}

/// The value files after a commit.
#[derive(Clone, Default)]
pub(crate) struct ValuesManifest {
    /// In ascending order of ids.
    pub files: Vec<ValueFile>,
    /// The lowest id that a new value may have.
    pub(super) next_id: u64,
}

impl ValuesManifest {
    /// Reads the manifest of `tables`, and opens its files.
    pub(crate) fn open(tables: &Tables, directory: &ValueDirectory) -> Result<Self> {
        let row = tables.get(Table::Values, KEY)?;
        let Some((next_id, listed)) = row.as_deref().and_then(decode) else {
            let reason = "the list of value files is missing or damaged";
            return Err(StorageError::corrupt(&tables.database.path, reason));
        };

        let mut files = Vec::with_capacity(listed.len());
        for [number, first_id, bytes, live_bytes] in listed {
            let open = directory.open(number, bytes)?;
            files.push(ValueFile { number, first_id, bytes, live_bytes, open });
        }
        Ok(Self { files, next_id })
    }

    /// Deletes the files that are not listed, and truncates the others to their committed length.
    /// Nothing else may write files meanwhile.
    pub(crate) fn remove_uncommitted(&self, directory: &ValueDirectory) -> Result<()> {
        let listed: Vec<u64> = self.files.iter().map(|file| file.number).collect();
        directory.remove_unlisted(&listed)?;
        self.files.iter().try_for_each(|file| file.truncate(directory))
    }

    /// Returns the change that stores the manifest. The row has a checksum, because opening deletes
    /// every file that it does not list.
    pub(crate) fn row(&self) -> RowChange {
        let numbers = |file: &ValueFile| [file.number, file.first_id, file.bytes, file.live_bytes];
        let stored: Stored = (self.next_id, self.files.iter().map(numbers).collect());

        let mut row = Vec::from(codec::encode(&stored));
        row.extend_from_slice(&crc32c::crc32c(&row).to_le_bytes());
        RowChange { table: Table::Values, key: Bytes::from_static(KEY), value: Some(row.into()) }
    }

    /// Returns the length of all files.
    pub(crate) fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.bytes).sum()
    }

    /// Returns the position of the file with `number`, if it is listed.
    pub(crate) fn position(&self, number: u64) -> Option<usize> {
        self.files.iter().position(|file| file.number == number)
    }

    /// Returns the position of the file to empty next, if there is one whose values fit into `room`
    /// bytes.
    pub(crate) fn victim(&self, room: u64, tolerance: Tolerance) -> Option<usize> {
        let fits = |position: &usize| self.files[*position].live_bytes <= room;
        self.emptiest(room, tolerance).or_else(|| self.mergeable().filter(fits))
    }

    /// Returns the position of the emptiest file that fits, if there is more garbage than
    /// tolerated.
    fn emptiest(&self, room: u64, tolerance: Tolerance) -> Option<usize> {
        let live_bytes: u64 = self.files.iter().map(|file| file.live_bytes).sum();
        let garbage_bytes = self.bytes().saturating_sub(live_bytes);
        let share_bytes = (self.bytes() as f64 * tolerance.in_total) as u64;

        // A little garbage (1 MiB) is always tolerated. Otherwise a small state would rewrite a
        // file after every few removals, to free next to nothing.
        let tolerated_bytes_min = Sizes::current().value_file_bytes / 32;
        let tolerated_bytes = share_bytes.max(tolerated_bytes_min);
        if garbage_bytes <= tolerated_bytes {
            return None;
        }

        let fitting = self.files.iter().enumerate().filter(|(_, file)| file.live_bytes <= room);
        let shares = fitting.map(|(position, file)| (position, file.live_share()));
        let (position, share) = shares.min_by(|(_, one), (_, other)| one.total_cmp(other))?;

        let garbage_share = 1.0 - share;
        if garbage_share > tolerance.in_file { Some(position) } else { None }
    }

    /// Returns the position of the first file whose values would leave its predecessor at most half
    /// full.
    fn mergeable(&self) -> Option<usize> {
        let mut bytes_before = 0;
        for position in 1..self.files.len() {
            let predecessor = &self.files[position - 1];
            bytes_before += predecessor.bytes;

            let merged_bytes = predecessor.bytes + self.files[position].live_bytes;
            if merged_bytes <= full_file_bytes(bytes_before) / 2 {
                return Some(position);
            }
        }
        None
    }
}

/// Returns the length at which a file is full, if it has `total_bytes` together with the files
/// before it.
pub(super) fn full_file_bytes(total_bytes: u64) -> u64 {
    Sizes::current().value_file_bytes.max(total_bytes / FILES_MIN)
}

fn decode(row: &[u8]) -> Option<Stored> {
    let (encoded, checksum) = row.split_last_chunk()?;
    if crc32c::crc32c(encoded) != u32::from_le_bytes(*checksum) {
        return None;
    }
    codec::decode(encoded).ok()
}
