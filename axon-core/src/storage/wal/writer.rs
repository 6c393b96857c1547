//! The writer of the log: combines requests into groups, and writes each group with one write and
//! one sync.
//!
//! A group begins with a sync marker, which says how far the log was durable before it. While no
//! group follows, a sync marker without records says the same. That lets recovery tell damage to
//! the last group from a torn write. This sync marker is in the next block, so it survives if the
//! disk loses the whole block in which the last group ends.
//!
//! The writer is synchronous. Its caller (a worker thread, a simulated one, or `close`) holds its
//! lock.
//!
//! * At most one group is not durable at any time.
//! * The index is updated after the sync of a group.
//! * A segment starts with the purge point, the vote and the committed position, so that older
//!   segments are not needed for them.
//! * After the last group of a segment there is always space for a sync marker in the next block.
//! * After a failure, nothing is written any more.

use super::index::{EntryLocation, LogBounds};
use super::pool::SegmentJob;
use super::record::{self, GroupBuilder, MARKER_BYTES, RecordLocation, WalRecord};
use super::segment::{FIRST_GROUP_OFFSET, Fill, Segment};
use super::{Common, FilePosition, read_lock, whole_blocks, write_lock};
use crate::error::StorageError;
use crate::runtime::{self, WorkerQueue};
use crate::storage::disk;
use crate::storage::{Completion, LogRecord, LogState, PurgePoint, Result};
use crate::types::LogIndex;
use bytes::Bytes;
use std::io;
use std::sync::Arc;

/// The largest size of a group.
pub(super) const GROUP_BYTES_MAX: usize = 4 << 20;
/// From this average size of groups on, new segments are not filled with zeros.
const LARGE_GROUP_BYTES: u64 = 64 << 10;

/// A call that waits for the writer.
pub(super) struct WalRequest {
    pub change: LogWrite,
    /// `None` if nobody waits for it.
    pub done: Option<Completion>,
}

impl WalRequest {
    /// Reports whether nobody waits for it, as for a committed position. Such a request does not
    /// wake the writer, and is written with the next other one.
    pub(super) fn is_deferred(&self) -> bool {
        self.done.is_none()
    }
}

/// The completions of some requests, in order, and the result that all of them get.
#[must_use]
pub(super) struct Completions {
    waiting: Vec<Completion>,
    result: Result<()>,
}

impl Completions {
    /// Ends `requests` without writing them.
    pub(super) fn of(requests: Vec<WalRequest>, result: Result<()>) -> Self {
        let waiting = requests.into_iter().filter_map(|request| request.done).collect();
        Self { waiting, result }
    }

    pub(super) fn call(self) {
        for done in self.waiting {
            done(self.result.clone());
        }
    }
}

/// A change of the log.
pub(super) enum LogWrite {
    Append(Vec<LogRecord>),
    Vote(Bytes),
    Committed(Bytes),
    Truncate(Option<LogIndex>),
    Purge(PurgePoint),
}

impl LogWrite {
    /// Estimates the bytes that it adds to a group.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Append(records) => records.iter().map(|record| entry(record).file_bytes()).sum(),
            Self::Vote(bytes) | Self::Committed(bytes) => bytes.len(),
            Self::Truncate(_) => 8,
            Self::Purge(point) => point.log_id.len(),
        }
    }
}

fn entry(record: &LogRecord) -> WalRecord<'_> {
    WalRecord::Entry { index: record.index.0, payload: &record.payload }
}

fn purge(point: &PurgePoint) -> WalRecord<'_> {
    WalRecord::Purge { upto: point.upto.0, log_id: &point.log_id }
}

/// An update of the index, once the group is durable.
enum IndexUpdate {
    Entry(u64, EntryLocation),
    Truncate(Option<u64>),
    Purge(u64),
}

/// The writer of the log.
pub(super) struct WalWriter {
    common: Arc<Common>,
    jobs: WorkerQueue<SegmentJob>,
    segment: Arc<Segment>,
    /// The offset of the next group.
    offset: u64,
    /// The position up to which the log is durable. Until a new segment has its first group, this
    /// is the end of the previous segment.
    durable: FilePosition,
    /// The bounds including the staged group. Those of the index follow after its sync.
    bounds: LogBounds,
    /// The vote, the purge point and the committed position.
    state: LogState,
    /// The committed position must be written with the next group.
    committed_pending: bool,
    /// A sync marker after the last group confirms that the group is durable.
    marked: bool,
    /// A moving average of the size of groups.
    average_group_bytes: u64,
    /// The group that is being staged.
    group: GroupBuilder,
    /// What the staged group changes in the index.
    updates: Vec<IndexUpdate>,
}

impl WalWriter {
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
            average_group_bytes: 0,
            group: GroupBuilder::default(),
            updates: Vec::new(),
        }
    }

    /// Makes `requests` durable. The caller calls their completions.
    pub(super) fn process(&mut self, mut requests: Vec<WalRequest>) -> Completions {
        // Taken first, so that they survive an error or a panic below.
        let waiting = requests.iter_mut().filter_map(|request| request.done.take()).collect();

        let mut result = runtime::catch_panic("the log writer", || self.write_requests(requests));
        if let Err(error) = result {
            self.group.clear();
            self.updates.clear();
            result = Err(self.common.latch(error));
        }
        Completions { waiting, result }
    }

    fn write_requests(&mut self, requests: Vec<WalRequest>) -> Result<()> {
        self.common.failure()?;
        assert!(self.group.is_empty(), "the previous group is not durable");

        for request in requests {
            self.stage(request.change)?;
        }
        self.flush()
    }

    /// Writes a sync marker that confirms that the last group is durable, while no request waits.
    /// Does not sync: the sync marker reaches the disk with the next group's sync, or when the
    /// system writes it back.
    pub(super) fn write_idle_marker(&mut self) {
        if self.marked || self.common.failure().is_err() {
            return;
        }
        if let Err(error) = self.write_marker() {
            self.common.latch(error);
        }
    }

    /// Makes the last recovered group durable and writes a sync marker, before anything relies on
    /// it.
    ///
    /// After the process was killed, the group may be in the page cache and not on the disk. A sync
    /// alone is not enough: if the group's own sync had failed, the system considers its pages
    /// clean. So the group is written again.
    pub(super) fn rewrite_last_group(&mut self, last_group: &[u8]) -> Result<()> {
        let start = self.offset - last_group.len() as u64;
        self.write(last_group, start)?;
        self.finish()
    }

    /// Makes everything durable, and writes a sync marker that confirms it.
    pub(super) fn finish(&mut self) -> Result<()> {
        self.common.failure()?;
        self.stage_committed()?;
        self.flush()?;
        self.write_marker()?;
        self.sync()
    }

    /// Adds the records of `change` to the group.
    fn stage(&mut self, change: LogWrite) -> Result<()> {
        // A committed position is only remembered, and written ahead of the next other change.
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
                self.stage_record(&WalRecord::Vote(&vote))?;
                self.state.vote = Some(vote);
            }
            LogWrite::Committed(committed) => {
                self.state.committed = Some(committed);
                self.committed_pending = true;
            }
            LogWrite::Truncate(last) => {
                let last = last.map(|last| last.0);
                self.stage_record(&WalRecord::Truncate(last))?;
                self.bounds.truncate_after(last);
                self.updates.push(IndexUpdate::Truncate(last));
            }
            // Everything up to this point is purged already.
            LogWrite::Purge(point) if self.bounds.purged >= Some(point.upto.0) => {}
            LogWrite::Purge(point) => {
                self.stage_record(&purge(&point))?;
                self.bounds.purge(point.upto.0);
                self.updates.push(IndexUpdate::Purge(point.upto.0));
                self.state.purged = Some(point);
            }
        }
        Ok(())
    }

    /// Adds the committed position to the group, unless it is written already.
    fn stage_committed(&mut self) -> Result<()> {
        if self.committed_pending
            && let Some(committed) = self.state.committed.clone()
        {
            self.stage_record(&WalRecord::Committed(&committed))?;
            self.committed_pending = false;

            // With these copies, the vote survives damage to the old group that has stored it.
            if let Some(vote) = self.state.vote.clone() {
                self.stage_record(&WalRecord::Vote(&vote))?;
            }
        }
        Ok(())
    }

    fn stage_entry(&mut self, record: &LogRecord) -> Result<()> {
        // The bounds advance only after staging, which may flush the group or begin another one.
        // Otherwise the sync marker of the new group would name the index after this entry as its
        // first.
        let placement = self.stage_record(&entry(record))?;
        let index = record.index.0;
        self.bounds.append(index).map_err(|reason| self.invalid_call(reason))?;

        let offset = self.offset + placement.offset as u64;
        let location = EntryLocation {
            offset: u32::try_from(offset).expect("segments end below 2 GiB"),
            bytes: placement.bytes as u32,
        };
        self.updates.push(IndexUpdate::Entry(index, location));
        Ok(())
    }

    /// Adds a record to the group. First writes the group if it is full, and starts the next
    /// segment if the current one is full.
    fn stage_record(&mut self, record: &WalRecord<'_>) -> Result<RecordLocation> {
        let bytes = record.file_bytes();
        if bytes > record::PAYLOAD_BYTES_MAX {
            return Err(self.invalid_call(format!("a record of {bytes} bytes is too large")));
        }

        if self.group.len() + bytes > GROUP_BYTES_MAX {
            self.flush()?;
        }

        // A group cannot span segments, so it is written before the next segment starts.
        if !self.fits(bytes) {
            self.flush()?;
            if !self.fits(bytes) {
                self.start_segment(bytes)?;
            }
        }

        if self.group.is_empty() {
            self.group.begin(self.segment.seed, self.bounds.next, self.state.vote.as_deref());
        }
        Ok(self.group.push(record))
    }

    /// Reports whether the segment has space for `bytes` more, and for a sync marker after them.
    fn fits(&self, bytes: usize) -> bool {
        // A group that has yet to begin needs space for its own sync marker.
        let group_bytes = self.group.len().max(MARKER_BYTES) + bytes;
        self.segment.fits_marker(whole_blocks(self.offset + group_bytes as u64))
    }

    fn invalid_call(&self, reason: String) -> StorageError {
        StorageError::mismatch(&self.common.pool.directory, reason)
    }

    /// Switches to the next segment, which gets space for its first records and `bytes` more.
    fn start_segment(&mut self, bytes: usize) -> Result<()> {
        assert!(self.updates.is_empty(), "a group spans two segments");

        // Each segment repeats the state, so that the older ones can be removed.
        let LogState { purged, vote, committed, .. } = self.state.clone();
        let repeated = [
            purged.as_ref().map(purge),
            vote.as_deref().map(WalRecord::Vote),
            committed.as_deref().map(WalRecord::Committed),
        ];

        let repeated_bytes: usize = repeated.iter().flatten().map(WalRecord::file_bytes).sum();
        let group_bytes = (MARKER_BYTES + repeated_bytes + bytes) as u64;
        let needed = whole_blocks(FIRST_GROUP_OFFSET + group_bytes) + MARKER_BYTES as u64;
        let next = Arc::new(self.common.pool.take_after(&self.segment, needed, self.fill())?);
        assert!(next.id > self.segment.id, "the log continues in an earlier segment");

        self.offset = FIRST_GROUP_OFFSET;
        self.segment = Arc::clone(&next);
        self.group.begin(next.seed, self.bounds.next, self.state.vote.as_deref());
        for record in repeated.iter().flatten() {
            self.group.push(record);
        }
        self.committed_pending = false;

        // The successor is prepared at once. Without it, if this segment's file were lost, recovery
        // would take the end of the previous one for the end of the log. If the worker has ended,
        // the writer creates the successor when it needs it.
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
        assert!(self.durable <= self.position(), "a group overwrites durable data");
        let end = whole_blocks(self.offset + written);
        assert!(self.segment.fits_marker(end), "a group leaves no space for a sync marker");

        tracing::trace!(target: "axon_phases", bytes = written, "log write begins");
        self.group.finish(self.durable);
        self.write(self.group.bytes(), self.offset)?;
        self.sync()?;
        tracing::trace!(target: "axon_phases", "log synced");

        self.offset += written;
        self.durable = self.position();
        self.group.clear();
        self.marked = false;
        self.average_group_bytes = (7 * self.average_group_bytes + written) / 8;

        let entries = self.update_index();
        self.common.counters().count_group(entries, written);
        Ok(())
    }

    /// Returns the position of the next group.
    fn position(&self) -> FilePosition {
        FilePosition { segment: self.segment.id, offset: self.offset }
    }

    /// Chooses how new segments get their space, by the size of recent groups.
    fn fill(&self) -> Fill {
        if self.average_group_bytes < LARGE_GROUP_BYTES { Fill::Zeros } else { Fill::Allocate }
    }

    /// Applies the synced group to the index, and retires the segments that it has purged. Returns
    /// the number of its entries.
    fn update_index(&mut self) -> u64 {
        let mut entries = 0;
        let mut index = write_lock(&self.common.index);
        for update in self.updates.drain(..) {
            match update {
                IndexUpdate::Entry(log_index, location) => {
                    entries += 1;
                    index
                        .append(log_index, location)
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
        entries
    }

    /// Writes a sync marker without records into the next block. Even if the last block of the last
    /// group is lost, the sync marker proves that there was a group.
    fn write_marker(&mut self) -> Result<()> {
        assert!(self.group.is_empty(), "a sync marker discards unwritten records");
        self.marked = true;

        // Axon 0.1.0 also wrote groups into the last block of a segment.
        let offset = whole_blocks(self.offset);
        if !self.segment.fits_marker(offset) {
            return Ok(());
        }

        self.group.begin(self.segment.seed, self.bounds.next, self.state.vote.as_deref());
        self.group.finish(self.durable);
        let written = self.write(self.group.bytes(), offset);
        self.group.clear();
        written
    }

    /// Writes `bytes`, and retries if the disk or the memory is full. Unlike a failed sync, such a
    /// write has lost nothing.
    fn write(&self, bytes: &[u8], offset: u64) -> Result<()> {
        disk::retry_on_shortage(&self.common.pool.closing, || {
            let written = self.segment.file.write_at(bytes, offset);
            written.map_err(StorageError::wrap("cannot write", &self.segment.path))
        })
    }

    fn sync(&self) -> Result<()> {
        let started = runtime::now();
        let synced = self.segment.file.sync();
        let took = started.elapsed() + runtime::simulation::added_sync_time();
        self.common.counters().count_sync(took);

        let path = &self.segment.path;
        synced.map_err(StorageError::wrap("cannot sync", path))?;

        // The sync of a deleted file succeeds, but its data is gone when the process exits.
        if matches!(self.common.pool.disk.exists(path), Ok(false)) {
            let deleted = io::Error::new(io::ErrorKind::NotFound, "the file was deleted");
            return Err(StorageError::io("cannot sync", path, &deleted));
        }
        Ok(())
    }
}
