//! The size of the log by index, which turns a limit in bytes into an index to purge up to.
//!
//! Entries are counted in chunks of about a mebibyte, so a large log needs little memory here. A
//! chunk counts in full until all its entries are removed.

use crate::error::StorageError;
use crate::storage::LogStore;
use crate::types::LogIndex;
use std::collections::VecDeque;

/// The size at which an [`EntryChunk`] is complete.
const CHUNK_BYTES: u64 = 1 << 20;
/// How much of the log is measured with one call, for which a store may have to read it.
const BATCH_BYTES: usize = 1 << 20;

/// The approximate size of the encoded entries of a log.
#[derive(Default)]
pub(super) struct LogSize {
    /// Oldest first.
    chunks: VecDeque<EntryChunk>,
}

/// Consecutive entries whose sizes are counted together.
struct EntryChunk {
    first_index: u64,
    last_index: u64,
    bytes: u64,
}

impl LogSize {
    /// Counts the entries of a store that was just opened, from `first` on.
    pub(super) fn of(store: &dyn LogStore, first: LogIndex) -> Result<Self, StorageError> {
        let mut size = Self::default();
        let mut next = first;

        loop {
            let batch = store.sizes(next..LogIndex(u64::MAX), BATCH_BYTES)?;
            if batch.is_empty() {
                return Ok(size);
            }

            for (index, bytes) in batch {
                size.append(index.0, bytes as u64);
                next = index.next();
            }
        }
    }

    /// Counts the next entry.
    pub(super) fn append(&mut self, index: u64, bytes: u64) {
        match self.chunks.back_mut() {
            Some(chunk) if chunk.bytes < CHUNK_BYTES => {
                chunk.last_index = index;
                chunk.bytes += bytes;
            }
            _ => self.chunks.push_back(EntryChunk { first_index: index, last_index: index, bytes }),
        }
    }

    /// Forgets the entries after `last`.
    pub(super) fn truncate_after(&mut self, last: u64) {
        self.chunks.retain(|chunk| chunk.first_index <= last);
        if let Some(newest) = self.chunks.back_mut() {
            newest.last_index = newest.last_index.min(last);
        }
    }

    /// Forgets the entries up to and including `upto`.
    pub(super) fn purge(&mut self, upto: u64) {
        self.chunks.retain(|chunk| chunk.last_index > upto);
    }

    /// Returns the highest end of a chunk that at least `bytes` follow, or 0 if there is none.
    pub(super) fn purgeable(&self, bytes: u64) -> u64 {
        let total: u64 = self.chunks.iter().map(|chunk| chunk.bytes).sum();

        let mut excess = total.saturating_sub(bytes);
        let mut upto = 0;
        for chunk in &self.chunks {
            if excess < chunk.bytes {
                break;
            }
            excess -= chunk.bytes;
            upto = chunk.last_index;
        }
        upto
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_entries_do_not_count_toward_the_retention() {
        let mut size = LogSize::default();
        for index in 1..=20 {
            size.append(index, CHUNK_BYTES / 2);
        }
        assert_eq!(size.purgeable(2 * CHUNK_BYTES), 16);

        size.truncate_after(6);
        assert_eq!(size.purgeable(2 * CHUNK_BYTES), 2);

        // A chunk that is truncated in its middle ends where the log does.
        size.truncate_after(5);
        assert_eq!(size.purgeable(0), 5);
    }
}
