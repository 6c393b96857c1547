//! Reads entries from the files, concurrently with the writer.
//!
//! The locations come from the index, under its lock; the files are read without a lock. Meanwhile
//! a segment may be purged and its file recycled. Then the checksums, which are seeded with the
//! segment's id, do not match, and the index no longer has that segment: the read starts again. If
//! the index still has the segment, the file is corrupt, and the read fails.

use super::index::{EntryLocation, EntryRun};
use super::record::{self, WalRecord};
use super::segment::Segment;
use super::{Common, read_lock};
use crate::error::StorageError;
use crate::storage::{LogRecord, Result};
use crate::types::LogIndex;
use bytes::Bytes;
use std::ops::Range;

/// The largest read of several adjacent entries.
const READ_BYTES_MAX: usize = 1 << 20;

/// Implements [`LogStore::read`](crate::storage::LogStore::read).
pub(super) fn read(
    common: &Common,
    range: &Range<u64>,
    bytes_max: usize,
) -> Result<Vec<LogRecord>> {
    loop {
        let runs = read_lock(&common.index).locate(range, bytes_max);
        let mut records = Vec::with_capacity(runs.iter().map(|run| run.locations.len()).sum());
        let result = runs.iter().try_for_each(|run| read_run(run, &mut records));
        let Err(error) = result else { return Ok(records) };

        if read_lock(&common.index).has_segments_of(&runs) {
            return Err(if error.is_corrupt() { error } else { common.latch(error) });
        }

        // A segment was purged during the read, unless the log was closed. Read what is left.
        common.failure()?;
    }
}

/// Implements [`LogStore::sizes`](crate::storage::LogStore::sizes) from the index alone.
pub(super) fn sizes(
    common: &Common,
    range: &Range<u64>,
    bytes_max: usize,
) -> Vec<(LogIndex, usize)> {
    let runs = read_lock(&common.index).locate(range, bytes_max);

    let mut sizes = Vec::new();
    for run in runs {
        for (index, location) in (run.first..).zip(run.locations) {
            sizes.push((LogIndex(index), record::entry_payload_bytes(location.bytes as usize)));
        }
    }
    sizes
}

/// Reads the entries of `run` into `records`, in chunks of up to [`READ_BYTES_MAX`].
fn read_run(run: &EntryRun, records: &mut Vec<LogRecord>) -> Result<()> {
    let mut index = run.first;
    let mut unread = run.locations.as_slice();

    while let Some(first) = unread.first() {
        let start = first.offset as usize;
        let fits = |location: &&EntryLocation| location.end() - start <= READ_BYTES_MAX;
        let count = unread.iter().take_while(fits).count().max(1);

        let (chunk, rest) = unread.split_at(count);
        read_chunk(&run.segment, index, chunk, records)?;
        index += count as u64;
        unread = rest;
    }
    Ok(())
}

/// Reads adjacent entries with one read. Their payloads share one buffer.
fn read_chunk(
    segment: &Segment,
    first_index: u64,
    locations: &[EntryLocation],
    records: &mut Vec<LogRecord>,
) -> Result<()> {
    let Some(last) = locations.last() else { return Ok(()) };
    let start = locations[0].offset as usize;

    let mut bytes = vec![0; last.end() - start];
    let read = segment.file.read_at(&mut bytes, start as u64);
    read.map_err(StorageError::wrap("cannot read", &segment.path))?;
    let bytes = Bytes::from(bytes);

    for (index, location) in (first_index..).zip(locations) {
        let encoded = &bytes[location.offset as usize - start..location.end() - start];
        let corrupt = |reason| segment.corrupt(u64::from(location.offset), reason);

        match record::decode(encoded, segment.seed).map(|decoded| decoded.record) {
            Ok(WalRecord::Entry { index: found, payload }) if found == index => {
                let payload = bytes.slice_ref(payload);
                records.push(LogRecord { index: LogIndex(index), payload });
            }
            Ok(_) => return Err(corrupt("unexpected record")),
            Err(_) => return Err(corrupt("checksum mismatch")),
        }
    }
    Ok(())
}
