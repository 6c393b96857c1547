//! The writer of the log: combines requests into groups, and writes each with one write and one sync.
//!
//! It is synchronous. Its caller (a worker thread, a simulated one, or `close`) holds its lock.
//!
//! * At most one group is not durable at any time.
//! * The index is updated after the sync of a group.
//! * A segment starts with the purge mark, the vote and the committed position, so that older segments are
//!   not needed for them.
//! * After the last group of a segment there is always space for a mark in the next sector.
//! * After a failure, nothing is written any more.

use super::index::{EntryLocation, LogBounds};
use super::pool::SegmentJob;
use super::record::{self, Group, MARK_BYTES, Record};
use super::segment::{Fill, HEAD_BYTES, Segment};
use super::{Common, FilePosition, read_lock, whole_sectors, write_lock};
use crate::error::StorageError;
use crate::runtime::{self, WorkerQueue};
use crate::storage::disk;
use crate::storage::{Completion, LogRecord, LogState, PurgeMark, Result};
use crate::types::LogIndex;
use bytes::Bytes;
use std::io;
use std::sync::Arc;

/// The largest size of a group.
pub(super) const GROUP_BYTES_MAX: usize = 4 << 20;
/// From this average size of groups on, new segments are not filled with zeros.
const LARGE_GROUP_BYTES: u64 = 64 << 10;
const BLOCK_BYTES: u64 = 4 << 10;

/// A call that waits for the writer.
pub(super) struct WriteRequest {
    pub change: LogWrite,
    /// `None` if nobody waits for it.
    pub done: Option<Completion>,
}

/// A change of the log.
pub(super) enum LogWrite {
    Append(Vec<LogRecord>),
    Vote(Bytes),
    Committed(Bytes),
    Truncate(Option<LogIndex>),
    Purge(PurgeMark),
}

impl LogWrite {
    /// Estimates the bytes that it adds to a group.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Append(records) => {
                let entry = |record: &LogRecord| entry(record).file_bytes();
                records.iter().map(entry).sum()
            }
            Self::Vote(bytes) | Self::Committed(bytes) => bytes.len(),
            Self::Truncate(_) => 8,
            Self::Purge(mark) => mark.mark.len(),
        }
    }
}

fn entry(record: &LogRecord) -> Record<'_> {
    Record::Entry { index: record.index.0, payload: &record.payload }
}

/// An update of the index, once the group is durable.
enum IndexUpdate {
    Entry(u64, EntryLocation),
    Truncate(Option<u64>),
    Purge(u64),
}

/// The writer of the log.
pub(super) struct Writer {
    common: Arc<Common>,
    jobs: WorkerQueue<SegmentJob>,
    segment: Arc<Segment>,
    /// The offset of the next group.
    offset: u64,
    /// The position up to which the log is durable. In a new segment it is still the end of the previous one.
    durable: FilePosition,
    bounds: LogBounds,
    /// The vote, the purge mark and the committed position.
    state: LogState,
    /// The committed position must be written with the next group.
    committed_pending: bool,
    /// A mark after the last group confirms that the group is durable.
    marked: bool,
    /// A moving average of the size of groups.
    group_bytes: u64,
    group: Group,
    updates: Vec<IndexUpdate>,
}

impl Writer {
    /// Creates a writer that continues at `offset` of `segment`.
    pub(super) fn new(
        common: Arc<Common>,
        jobs: WorkerQueue<SegmentJob>,
        segment: Arc<Segment>,
        offset: u64,
        state: LogState,
    ) -> Self {
        let bounds = read_lock(&common.index).bounds;
        Self {
            durable: FilePosition { segment: segment.id, offset },
            common,
            jobs,
            segment,
            offset,
            bounds,
            state,
            committed_pending: false,
            marked: false,
            group_bytes: 0,
            group: Group::default(),
            updates: Vec::new(),
        }
    }

    /// Makes `requests` durable. Returns their completions in order, and the result for all of them.
    pub(super) fn process(
        &mut self,
        mut requests: Vec<WriteRequest>,
    ) -> (Vec<Completion>, Result<()>) {
        let waiting = requests.iter_mut().filter_map(|request| request.done.take()).collect();
        let result = runtime::catch_panic("the log writer", || {
            self.common.failure()?;
            assert!(self.group.is_empty(), "the previous group is not durable");
            requests.into_iter().try_for_each(|request| self.stage(request.change))?;
            self.flush()
        });
        let result = result.map_err(|error| {
            self.group.clear();
            self.updates.clear();
            self.common.latch(error)
        });
        (waiting, result)
    }

    /// Writes a mark that confirms that the last group is durable, while no request waits. Does not sync: the
    /// mark reaches the disk with the next group's sync, or when the system writes it back.
    pub(super) fn write_idle_mark(&mut self) {
        if self.marked || self.common.failure().is_err() {
            return;
        }
        if let Err(error) = self.write_mark() {
            self.common.latch(error);
        }
    }

    /// Makes the last recovered group durable, and writes a mark, before anything relies on the group.
    ///
    /// After the process was killed, the group may be in the page cache and not on the disk. It is
    /// written again: if its sync had failed, the system would consider its pages clean, and another sync
    /// would do nothing.
    pub(super) fn rewrite_last_group(&mut self, last_group: &[u8]) -> Result<()> {
        let start = self.offset - last_group.len() as u64;
        self.write(last_group, start)?;
        self.finish()
    }

    /// Makes everything durable, and writes marks that confirm it.
    pub(super) fn finish(&mut self) -> Result<()> {
        self.common.failure()?;
        self.stage_committed()?;
        self.flush()?;
        self.write_mark()?;
        // Many disks lose blocks of 4 KiB: write a second mark in the next block.
        self.write_mark_at(self.offset.next_multiple_of(BLOCK_BYTES))?;
        self.sync()
    }

    fn stage(&mut self, change: LogWrite) -> Result<()> {
        if !matches!(change, LogWrite::Committed(_)) {
            self.stage_committed()?;
        }
        match change {
            LogWrite::Append(records) => {
                for record in &records {
                    self.stage_entry(record)?;
                }
            }
            LogWrite::Vote(vote) => {
                self.stage_record(&Record::Vote(&vote))?;
                self.state.vote = Some(vote);
            }
            LogWrite::Committed(committed) => {
                self.state.committed = Some(committed);
                self.committed_pending = true;
            }
            LogWrite::Truncate(last) => {
                let last = last.map(|last| last.0);
                self.stage_record(&Record::Truncate(last))?;
                self.bounds.truncate_after(last);
                self.updates.push(IndexUpdate::Truncate(last));
            }
            // Everything up to this mark is purged already.
            LogWrite::Purge(mark) if self.bounds.purged >= Some(mark.upto.0) => {}
            LogWrite::Purge(mark) => {
                self.stage_record(&Record::Purge { upto: mark.upto.0, mark: &mark.mark })?;
                self.bounds.purge(mark.upto.0);
                self.updates.push(IndexUpdate::Purge(mark.upto.0));
                self.state.purged = Some(mark);
            }
        }
        Ok(())
    }

    fn stage_committed(&mut self) -> Result<()> {
        if let (true, Some(committed)) = (self.committed_pending, self.state.committed.clone()) {
            self.stage_record(&Record::Committed(&committed))?;
            self.committed_pending = false;
        }
        Ok(())
    }

    fn stage_entry(&mut self, record: &LogRecord) -> Result<()> {
        let (at, bytes) = self.stage_record(&entry(record))?;
        let index = record.index.0;
        self.bounds.append(index).map_err(|reason| self.invalid_call(reason))?;
        let offset = u32::try_from(self.offset + at as u64).expect("segments end below 2 GiB");
        self.updates.push(IndexUpdate::Entry(index, EntryLocation { offset, bytes: bytes as u32 }));
        Ok(())
    }

    /// Adds a record to the group. First writes the group if it is full, and changes the segment if that is
    /// full.
    fn stage_record(&mut self, record: &Record<'_>) -> Result<(usize, usize)> {
        let bytes = record.file_bytes();
        if bytes > record::PAYLOAD_BYTES_MAX {
            return Err(self.invalid_call(format!("a record of {bytes} bytes is too large")));
        }
        if self.group.len() + bytes > GROUP_BYTES_MAX {
            self.flush()?;
        }
        if !self.fits(bytes) {
            self.flush()?;
            if !self.fits(bytes) {
                self.start_segment(bytes)?;
            }
        }
        if self.group.is_empty() {
            self.group.begin(self.segment.seed, self.bounds.next);
        }
        Ok(self.group.push(record))
    }

    /// Reports whether the segment has space for `bytes` more, and for a mark after them.
    fn fits(&self, bytes: usize) -> bool {
        let group = self.group.len().max(MARK_BYTES) + bytes;
        self.segment.fits_mark(whole_sectors(self.offset + group as u64))
    }

    fn invalid_call(&self, reason: String) -> StorageError {
        StorageError::mismatch(&self.common.pool.directory, reason)
    }

    /// Changes to the next segment, which gets space for its first records and `bytes` more.
    fn start_segment(&mut self, bytes: usize) -> Result<()> {
        assert!(self.updates.is_empty(), "a group spans two segments");
        let LogState { purged, vote, committed, .. } = self.state.clone();
        let head = [
            purged.as_ref().map(|mark| Record::Purge { upto: mark.upto.0, mark: &mark.mark }),
            vote.as_deref().map(Record::Vote),
            committed.as_deref().map(Record::Committed),
        ];
        let head = head.iter().flatten();
        let carried: usize = head.clone().map(Record::file_bytes).sum();
        let group = (MARK_BYTES + carried + bytes) as u64;
        let needed = whole_sectors(HEAD_BYTES + group) + MARK_BYTES as u64;

        let next = Arc::new(self.common.pool.take_after(&self.segment, needed, self.fill())?);
        self.offset = HEAD_BYTES;
        self.segment = Arc::clone(&next);
        self.group.begin(next.seed, self.bounds.next);
        for record in head {
            self.group.push(record);
        }
        self.committed_pending = false;
        // At once, because only its successor shows that a segment was lost. If the worker has ended, the writer
        // creates the next segment itself.
        let Segment { id, capacity, .. } = *next;
        let _ = self.jobs.push(SegmentJob::PrepareAfter { id, capacity, fill: self.fill() });
        write_lock(&self.common.index).add_segment(next);
        Ok(())
    }

    /// Writes and syncs the group, if there is one, and updates the index.
    fn flush(&mut self) -> Result<()> {
        if self.group.is_empty() {
            return Ok(());
        }
        let written = self.group.len() as u64;
        let start = FilePosition { segment: self.segment.id, offset: self.offset };
        assert!(self.durable <= start, "a group overwrites durable data");
        let end = whole_sectors(self.offset + written);
        assert!(self.segment.fits_mark(end), "a group leaves no space for a mark");
        tracing::trace!(target: "axon_steps", bytes = written, "log write begins");
        self.group.seal(self.durable);
        self.write(self.group.bytes(), self.offset)?;
        self.sync()?;
        tracing::trace!(target: "axon_steps", "log synced");
        self.offset += written;
        self.durable = FilePosition { segment: self.segment.id, offset: self.offset };
        self.group.clear();
        self.marked = false;
        self.group_bytes = (7 * self.group_bytes + written) / 8;
        self.update_index(written);
        Ok(())
    }

    fn fill(&self) -> Fill {
        if self.group_bytes < LARGE_GROUP_BYTES { Fill::Zeros } else { Fill::Allocate }
    }

    fn update_index(&mut self, written: u64) {
        let mut entries = 0;
        let mut index = write_lock(&self.common.index);
        for update in self.updates.drain(..) {
            match update {
                IndexUpdate::Entry(at, location) => {
                    entries += 1;
                    index
                        .append(at, location)
                        .expect("the writer has checked the index against the same bounds");
                }
                IndexUpdate::Truncate(last) => index.truncate_after(last),
                IndexUpdate::Purge(upto) => index.purge(upto),
            }
        }
        assert_eq!(index.bounds, self.bounds, "the index differs from what was written");
        let end = index.last().map(|last| last + 1);
        assert!(end.is_none() || end == self.bounds.next, "the next entry would leave a gap");
        let purged = index.drop_purged();
        drop(index);
        if !purged.is_empty() {
            // If the worker has ended, the next open removes the files.
            let _ = self.jobs.push(SegmentJob::Retire(purged));
        }
        self.common.counters().count(entries, written);
    }

    /// Writes a mark into the next sector: even if the last sector of the last group is damaged, the mark
    /// proves that there was a group.
    fn write_mark(&mut self) -> Result<()> {
        self.write_mark_at(whole_sectors(self.offset))?;
        self.marked = true;
        Ok(())
    }

    fn write_mark_at(&mut self, offset: u64) -> Result<()> {
        assert!(self.group.is_empty(), "a mark discards unwritten records");
        assert!(offset >= self.offset, "a mark overwrites a group");
        if !self.segment.fits_mark(offset) {
            return Ok(());
        }
        self.group.begin(self.segment.seed, self.bounds.next);
        self.group.seal(self.durable);
        let written = self.write(self.group.bytes(), offset);
        self.group.clear();
        written
    }

    /// Writes `bytes`, and retries if the disk or the memory is full. Unlike a failed sync, such a write has
    /// lost nothing.
    fn write(&self, bytes: &[u8], offset: u64) -> Result<()> {
        disk::retry_on_shortage(&self.common.pool.closing, || {
            let written = self.tracked(|| self.segment.file.write_at(bytes, offset));
            written.map_err(StorageError::wrap("cannot write", &self.segment.path))
        })
    }

    /// Makes a call that may stall. Meanwhile the counters report it as pending.
    fn tracked(&self, call: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        self.common.counters().set_pending(true);
        let result = call();
        self.common.counters().set_pending(false);
        result
    }

    fn sync(&self) -> Result<()> {
        let started = runtime::now();
        let synced = self.tracked(|| self.segment.file.sync());
        self.common.counters().count_sync(started.elapsed());
        synced.map_err(StorageError::wrap("cannot sync", &self.segment.path))
    }
}
