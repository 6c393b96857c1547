//! Reads entries from the files, concurrently with the writer.
//!
//! The locations come from the index, under its lock; the files are read without a lock. Meanwhile a segment
//! may be purged and its file recycled. Then the checksums, which are seeded with the segment's id, do not
//! match, and the index no longer has that segment: the read starts again. If the index still has it, the
//! file is corrupt, and the log fails.

use super::index::{EntryLocation, Run};
use super::record::{self, Record};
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
        match result {
            Ok(()) => return Ok(records),
            // Purged and recycled during the read: read the remaining entries again.
            Err(_) if !read_lock(&common.index).holds(&runs) => common.failure()?,
            Err(error) => return Err(common.latch(error)),
        }
    }
}

fn read_run(run: &Run, records: &mut Vec<LogRecord>) -> Result<()> {
    let mut first = run.first;
    let mut locations = run.locations.as_slice();
    while let Some(location) = locations.first() {
        let begin = location.offset as usize;
        let near = |location: &&EntryLocation| end(**location) - begin <= READ_BYTES_MAX;
        let count = locations.iter().take_while(near).count().max(1);
        let (chunk, rest) = locations.split_at(count);
        read_chunk(&run.segment, first, chunk, records)?;
        first += count as u64;
        locations = rest;
    }
    Ok(())
}

fn end(location: EntryLocation) -> usize {
    location.offset as usize + location.bytes as usize
}

/// Reads adjacent entries with one read. Their payloads share one buffer.
fn read_chunk(
    segment: &Segment,
    first: u64,
    locations: &[EntryLocation],
    records: &mut Vec<LogRecord>,
) -> Result<()> {
    let (Some(front), Some(back)) = (locations.first(), locations.last()) else { return Ok(()) };
    let begin = front.offset as usize;
    let mut bytes = vec![0; end(*back) - begin];
    let read = segment.file.read_at(&mut bytes, begin as u64);
    read.map_err(StorageError::wrap("cannot read", &segment.path))?;
    let bytes = Bytes::from(bytes);
    for (index, location) in (first..).zip(locations) {
        let range = location.offset as usize - begin..end(*location) - begin;
        let corrupt = |reason| segment.corrupt(u64::from(location.offset), reason);
        match record::decode(&bytes[range], segment.seed).map(|found| found.record) {
            Ok(Record::Entry { index: found, payload }) if found == index => {
                let payload = bytes.slice_ref(payload);
                records.push(LogRecord { index: LogIndex(index), payload });
            }
            Ok(_) => return Err(corrupt("unexpected record")),
            Err(_) => return Err(corrupt("checksum mismatch")),
        }
    }
    Ok(())
}
