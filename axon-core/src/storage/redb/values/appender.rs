//! Appends values to the last file of a manifest, and to new ones.
//!
//! It also builds the rows of the [`index`] that locate them: one block for each run of values.

use super::index::{self, IndexBlock, ValueLocation};
use super::manifest::{ValueFile, full_file_bytes};
use super::{ValueDirectory, ValuesEdit, ValuesManifest};
use crate::error::StorageError;
use crate::storage::redb::paced::{PacedFile, RUN_BYTES};
use crate::storage::{Result, RowChange};
use std::sync::Arc;

/// The end of the last file, while values are appended to it.
struct FileTail {
    writer: PacedFile,
    /// The last bytes of the file, which are not written yet.
    buffer: Vec<u8>,
    /// The length at which the file is full.
    bytes_max: u64,
}

/// Appends values. If it is dropped, it removes what it has written, unless that is
/// [kept](Self::keep).
pub(crate) struct Appender {
    directory: Arc<ValueDirectory>,
    manifest: ValuesManifest,
    /// The existing file that values were appended to, with its committed length.
    continued: Option<ValueFile>,
    /// The numbers of the new files.
    created: Vec<u64>,
    /// `None` before the first value.
    tail: Option<FileTail>,
    /// The block of the last value.
    block: Option<IndexBlock>,
    /// The rows of the completed blocks.
    index: Vec<RowChange>,
}

impl Appender {
    /// Continues the files of `manifest`.
    pub(crate) fn new(directory: Arc<ValueDirectory>, manifest: ValuesManifest) -> Self {
        Self {
            directory,
            manifest,
            continued: None,
            created: Vec::new(),
            tail: None,
            block: None,
            index: Vec::new(),
        }
    }

    /// Appends a value, whose id must be higher than all before it.
    pub(crate) fn append(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        let new_ids = self.manifest.next_id..u64::MAX;
        let Some(id) = index::id(key).filter(|id| new_ids.contains(id)) else {
            let reason = format!("the id of a value does not ascend: {}", key.escape_ascii());
            return Err(StorageError::corrupt(&self.directory.path, reason));
        };
        self.manifest.next_id = id + 1;

        // The tail is put back at the end, unless its file is full by then.
        let mut tail = match self.tail.take() {
            Some(tail) => tail,
            None => self.open_tail(id)?,
        };

        let file = self.last_file();
        let location = ValueLocation { id, offset: file.bytes, len: value.len() as u64 };
        file.bytes += location.len;
        file.live_bytes += location.len;
        let is_full = file.bytes >= tail.bytes_max;
        tail.buffer.extend_from_slice(value);

        let block = self.block.get_or_insert_with(|| IndexBlock::new(id));
        block.locations.push(location);
        if block.is_full() {
            self.end_block();
        }

        if is_full {
            return self.close(tail);
        }
        if tail.buffer.len() >= RUN_BYTES {
            self.flush(&mut tail)?;
        }
        self.tail = Some(tail);
        Ok(())
    }

    /// Returns the rows of the blocks that were completed since the last call.
    pub(crate) fn take_index_rows(&mut self) -> Vec<RowChange> {
        std::mem::take(&mut self.index)
    }

    /// Makes the values durable, and keeps them. See [`sync`](Self::sync).
    pub(crate) fn finish(mut self) -> Result<ValuesEdit> {
        let edit = self.sync()?;
        self.keep();
        Ok(edit)
    }

    /// Makes the values durable; no more may follow. The edit has the blocks that were not taken
    /// yet, but not the row of the manifest.
    pub(crate) fn sync(&mut self) -> Result<ValuesEdit> {
        if let Some(tail) = self.tail.take() {
            self.close(tail)?;
        }
        if !self.created.is_empty() {
            self.directory.sync()?;
        }

        Ok(ValuesEdit {
            manifest: std::mem::take(&mut self.manifest),
            index: self.take_index_rows(),
        })
    }

    /// Leaves the values that were synced in their files.
    pub(crate) fn keep(mut self) {
        self.continued = None;
        self.created.clear();
    }

    /// Continues the last file unless it is full. Otherwise creates one that starts with
    /// `first_id`.
    fn open_tail(&mut self, first_id: u64) -> Result<FileTail> {
        let bytes_max = full_file_bytes(self.manifest.bytes());

        // `bytes_max` grows with the state, so a file that this appender has just closed as full
        // may seem to have room again. Only the appender's first file may be an existing one.
        let has_room = self.manifest.files.last().is_some_and(|last| last.bytes < bytes_max);
        let is_first_file = self.continued.is_none() && self.created.is_empty();
        if has_room && is_first_file {
            self.continued = self.manifest.files.last().cloned();

            // A torn write may damage its whole page, so none is shared with committed values.
            let last = self.last_file();
            last.bytes = last.next_page();
        } else {
            let (number, open) = self.directory.create_file()?;
            self.created.push(number);
            self.manifest.files.push(ValueFile { number, first_id, bytes: 0, live_bytes: 0, open });
        }

        let open = self.last_file().open.clone();
        Ok(FileTail { writer: self.directory.writer(&open), buffer: Vec::new(), bytes_max })
    }

    fn last_file(&mut self) -> &mut ValueFile {
        self.manifest.files.last_mut().expect("a tail belongs to the last file")
    }

    /// Writes the buffer of `tail` to the last file.
    fn flush(&mut self, tail: &mut FileTail) -> Result<()> {
        let file = self.last_file();
        let offset = file.bytes - tail.buffer.len() as u64;

        let written = tail.writer.write(offset, &tail.buffer);
        tail.buffer.clear();
        written.map_err(StorageError::wrap("cannot write", &file.open.path))
    }

    /// Writes and syncs the rest of the last file. Also ends the block, which cannot span files.
    fn close(&mut self, mut tail: FileTail) -> Result<()> {
        self.end_block();
        self.flush(&mut tail)?;
        tail.writer.sync().map_err(StorageError::wrap("cannot sync", &self.last_file().open.path))
    }

    fn end_block(&mut self) {
        if let Some(block) = self.block.take() {
            self.index.push(block.row());
        }
    }
}

impl Drop for Appender {
    fn drop(&mut self) {
        if let Some(file) = &self.continued
            && let Err(error) = file.truncate(&self.directory)
        {
            tracing::warn!(%error, "unused bytes remain in a value file until the next start");
        }

        for number in &self.created {
            if let Err(error) = self.directory.remove(*number) {
                tracing::warn!(%error, "an unused value file remains until the next start");
            }
        }
    }
}
