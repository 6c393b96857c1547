//! The write-ahead log: a [`LogStore`] in segment files, with group commit. All calls that wait are
//! written as one group, with one write and one sync. A group begins with a sync marker, which
//! says how far the log was durable before it. A sync marker may also stand alone, after the last
//! group.
//!
//! * `record`: the encoding of records and groups;
//! * `segment`: a file of the log, which gets its whole length before it is used;
//! * `counters`: metrics;
//! * `index`: the location of each entry; `reader` reads entries;
//! * `pool`: prepares the next segment and recycles purged ones, on its own worker;
//! * `recovery`: reads a log after a restart, and distinguishes a torn tail from corruption;
//! * `writer`: writes the calls that wait in the `queue`.
//!
//! The log assumes that a [`Disk`] may lose writes or tear them at sectors until the file is
//! synced, and may lose changes of names until the directory is synced. It guarantees:
//!
//! * Calls take effect and complete in the order in which they are made.
//! * After the first failure of a write, a sync or a read, every call fails with that error, and
//!   nothing is written any more.
//! * Damaged entries fail only the reads that need them. A purge removes the damage.
//! * Opening changes nothing on disk before it has verified the log.
//!
//! Each segment is twice as large as the one before, from [`WalConfig::first_segment_bytes`] up to
//! [`WalConfig::segment_bytes`]. So a first start writes little, and a busy log rarely changes
//! files.
//!
//! The log has no cache and no lock file: the layers above provide both.
//!
//! Damage at the end of the log is taken for a torn write if no sync marker has survived after it.
//! That needs a second fault: the process dies while the log is busy, or the machine fails before
//! the system has written the last sync marker back. It affects the last group, and the groups
//! that end in the same block.

mod counters;
mod index;
mod pool;
mod queue;
mod reader;
mod record;
mod recovery;
mod segment;
mod writer;

pub(crate) use self::index::LogBounds;
pub(crate) use self::recovery::OnDamage;

use self::counters::LogCounters;
use self::index::EntryIndex;
use self::pool::{SegmentJob, SegmentPool};
use self::queue::WriteQueue;
use self::recovery::{RecoveredLog, TornGroup};
use self::segment::{FileName, Fill, Segment, SegmentPlan};
use self::writer::{Completions, GROUP_BYTES_MAX, LogWrite, WalRequest, WalWriter};
use crate::error::StorageError;
use crate::runtime::{self, WorkerQueue, lock, read_lock, write_lock};
use crate::storage::disk::Disk;
use crate::storage::{Completion, LogMetrics, LogRecord, LogState, LogStore, PurgePoint, Result};
use crate::types::LogIndex;
use bytes::Bytes;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, RwLock};

/// The settings of a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WalConfig {
    /// The largest size of a segment, from 4.5 KiB to 1 GiB. Default 32 MiB: large enough that a
    /// change of segments is rare, and small enough that a purge frees space soon.
    pub segment_bytes: u64,
    /// The size of the first segment; each next one is twice as large, up to `segment_bytes`.
    /// Default 1 MiB, because the first start waits until the segment is written.
    pub first_segment_bytes: u64,
    /// How many purged segments of the largest size are kept for reuse. Default 1.
    pub spare_segments: usize,
}

impl Default for WalConfig {
    fn default() -> Self {
        Self { segment_bytes: 32 << 20, first_segment_bytes: 1 << 20, spare_segments: 1 }
    }
}

impl WalConfig {
    /// One block for groups, and a sector for the sync marker after them.
    const BYTES_MIN: u64 = BLOCK_BYTES + SECTOR_BYTES;
    const BYTES_MAX: u64 = 1 << 30;

    /// Clamps the sizes to their ranges, and rounds them up to whole sectors.
    fn bounded(self) -> Self {
        let bounded = |bytes: u64| whole_sectors(bytes.clamp(Self::BYTES_MIN, Self::BYTES_MAX));
        let segment_bytes = bounded(self.segment_bytes);
        let first_segment_bytes = bounded(self.first_segment_bytes).min(segment_bytes);
        Self { segment_bytes, first_segment_bytes, ..self }
    }

    /// Returns the size of the segment that follows one of `capacity` bytes.
    fn capacity_after(&self, capacity: u64) -> u64 {
        (capacity * 2).clamp(self.first_segment_bytes, self.segment_bytes)
    }
}

/// The unit at which a disk may tear a write.
const SECTOR_BYTES: u64 = 512;

/// Rounds `bytes` up to whole sectors.
const fn whole_sectors(bytes: u64) -> u64 {
    bytes.div_ceil(SECTOR_BYTES) * SECTOR_BYTES
}

/// The unit in which many disks lose data.
const BLOCK_BYTES: u64 = 4 << 10;

/// Rounds `bytes` up to whole blocks.
const fn whole_blocks(bytes: u64) -> u64 {
    bytes.next_multiple_of(BLOCK_BYTES)
}

/// A position in the files of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct FilePosition {
    segment: u64,
    offset: u64,
}

/// A durable log in one directory. See the module documentation.
///
/// If it is dropped without [`close`](LogStore::close), it finishes the current group and fails all
/// waiting calls, like a crash.
pub struct Wal {
    shared: Arc<WalShared>,
    opened: LogState,
}

opaque_debug!(Wal);

/// The data that callers and the writer share.
struct WalShared {
    queue: Mutex<WriteQueue>,
    /// Locked while completions are called, so that they keep their order.
    completing: Mutex<()>,
    /// `None` once the log is closed.
    writer: Mutex<Option<WalWriter>>,
    common: Arc<Common>,
}

/// The data that is used without the writer's lock.
struct Common {
    index: RwLock<EntryIndex>,
    pool: SegmentPool,
    /// The first failure, which every later call returns.
    failure: OnceLock<StorageError>,
    counters: Mutex<LogCounters>,
}

impl Wal {
    /// Creates an empty log with the id `log_id` in `directory`. It is durable when this returns.
    ///
    /// # Errors
    /// `Mismatch` if there is a log already.
    pub fn create(
        disk: &Arc<dyn Disk>,
        directory: &Path,
        log_id: u128,
        config: WalConfig,
    ) -> Result<()> {
        disk.create_dir(directory).map_err(StorageError::wrap("cannot create", directory))?;
        let files = list_files(&**disk, directory)?;
        if files.iter().any(|name| matches!(name, FileName::Live(_))) {
            return Err(StorageError::mismatch(directory, "a log already exists"));
        }

        let capacity = config.bounded().first_segment_bytes;
        let plan =
            SegmentPlan { directory, log_id, id: 1, capacity, fill: Fill::Zeros, recycled: None };
        let never_cancelled = AtomicBool::new(false);
        Segment::create(&**disk, &plan, &never_cancelled)?;
        Ok(())
    }

    /// Opens the log with the id `log_id` in `directory`.
    ///
    /// Reads and verifies the whole log, and changes nothing on disk if that fails. Truncates a
    /// last group that a power failure has torn, which was never acknowledged.
    ///
    /// # Errors
    /// `Mismatch` if the log is missing or has another id; `Corrupt` if damage has cost the vote, a
    /// segment or the end of the log;
    /// `NewerFormat` if a newer Axon wrote it.
    #[cfg_attr(not(feature = "testing"), allow(dead_code, reason = "only tests call it"))]
    pub fn open(
        disk: Arc<dyn Disk>,
        directory: &Path,
        log_id: u128,
        config: WalConfig,
    ) -> Result<Self> {
        Self::open_with(disk, directory, log_id, config, OnDamage::Skip)
    }

    /// Like [`open`](Self::open), with a choice of what to keep of a damaged log.
    pub(crate) fn open_with(
        disk: Arc<dyn Disk>,
        directory: &Path,
        log_id: u128,
        config: WalConfig,
        on_damage: OnDamage,
    ) -> Result<Self> {
        let config = config.bounded();
        let RecoveredLog { replay, end, pool_files, leftovers } =
            recovery::recover(&*disk, directory, log_id, config.spare_segments, on_damage)?;
        if let Some(TornGroup { file, offset }) = &replay.torn {
            let file = file.display();
            tracing::warn!(%file, offset, "truncated a torn, unacknowledged write at the end of the log");
        }

        // The log is verified, so its files may be changed from here on.
        for path in &leftovers {
            disk.remove(path).map_err(StorageError::wrap("cannot remove", path))?;
        }
        disk.sync_dir(directory).map_err(StorageError::wrap("cannot sync", directory))?;

        let common = Arc::new(Common {
            index: RwLock::new(replay.index),
            pool: SegmentPool::new(disk, directory.to_owned(), log_id, config, pool_files),
            failure: OnceLock::new(),
            counters: Mutex::default(),
        });
        let jobs = start_pool(&common, &end.segment);

        let opened = replay.state;
        let mut writer =
            WalWriter::new(common.clone(), jobs, end.segment, end.offset, opened.clone());
        if let Err(error) = writer.rewrite_last_group(&replay.last_group) {
            common.pool.stop();
            return Err(error);
        }
        Ok(Self { shared: start_writer(common, writer), opened })
    }

    /// Queues `change` for the writer. If the log is closed, fails it at once.
    fn submit(&self, change: LogWrite, done: Option<Completion>) {
        let WalShared { queue, common, .. } = &*self.shared;
        let rejected = lock(queue).add(WalRequest { change, done });
        if !rejected.is_empty() {
            let error = common.latch(closed(&common.pool.directory));
            Completions::of(rejected, Err(error)).call();
        }
    }
}

/// Starts the worker of the pool, with its first jobs.
fn start_pool(common: &Arc<Common>, current: &Segment) -> WorkerQueue<SegmentJob> {
    let worker = Arc::clone(common);
    let work = move |jobs| worker.latch_panic("the segment pool", || worker.pool.work(jobs));
    let jobs = runtime::background_worker("axon-log-pool", common.pool.pacer.clone(), work);

    // Pushing cannot fail: the worker was just started.
    let Segment { id, capacity, .. } = *current;
    let _ = jobs.push(SegmentJob::PrepareAfter { id, capacity, fill: Fill::Zeros });

    // The previous process may have ended between a purge and the removal of its segments.
    let purged = write_lock(&common.index).drop_purged();
    if !purged.is_empty() {
        let _ = jobs.push(SegmentJob::Retire(purged));
    }
    jobs
}

/// Starts the worker that runs `writer` whenever the queue has requests.
fn start_writer(common: Arc<Common>, writer: WalWriter) -> Arc<WalShared> {
    let shared = Arc::new(WalShared {
        queue: Mutex::default(),
        completing: Mutex::default(),
        writer: Mutex::new(Some(writer)),
        common,
    });

    let worker = Arc::clone(&shared);
    let wake = runtime::worker("axon-log", move |_: Vec<()>| {
        worker.common.latch_panic("the log writer", || worker.process_queue());
    });
    lock(&shared.queue).open(wake);
    shared
}

impl LogStore for Wal {
    fn opened(&self) -> LogState {
        self.opened.clone()
    }

    fn append(&self, records: Vec<LogRecord>, done: Completion) {
        self.submit(LogWrite::Append(records), Some(done));
    }

    fn save_vote(&self, vote: Bytes, done: Completion) {
        self.submit(LogWrite::Vote(vote), Some(done));
    }

    fn save_committed(&self, committed: Bytes) {
        self.submit(LogWrite::Committed(committed), None);
    }

    fn truncate_after(&self, last: Option<LogIndex>, done: Completion) {
        self.submit(LogWrite::Truncate(last), Some(done));
    }

    fn purge(&self, point: PurgePoint, done: Completion) {
        self.submit(LogWrite::Purge(point), Some(done));
    }

    fn read(&self, range: Range<LogIndex>, bytes_max: usize) -> Result<Vec<LogRecord>> {
        self.shared.common.check_readable(range.start)?;
        reader::read(&self.shared.common, &(range.start.0..range.end.0), bytes_max)
    }

    fn sizes(&self, range: Range<LogIndex>, bytes_max: usize) -> Result<Vec<(LogIndex, usize)>> {
        self.shared.common.check_readable(range.start)?;
        Ok(reader::sizes(&self.shared.common, &(range.start.0..range.end.0), bytes_max))
    }

    fn failure(&self) -> Option<StorageError> {
        self.shared.common.failure().err()
    }

    fn metrics(&self) -> LogMetrics {
        let common = &self.shared.common;
        let disk_bytes = read_lock(&common.index).disk_bytes() + common.pool.disk_bytes();
        LogMetrics { disk_bytes, ..common.counters().metrics() }
    }

    /// Must not be called from a completion.
    fn close(&self) {
        self.shared.close();
    }
}

impl Drop for Wal {
    fn drop(&mut self) {
        self.shared.stop();
    }
}

impl WalShared {
    /// Writes group after group until the queue is empty.
    fn process_queue(&self) {
        let _in_order = lock(&self.completing);
        while let Some(completions) = self.write_next_group() {
            completions.call();
        }
    }

    /// Writes the next group; `None` if the queue is empty or the log is closed.
    ///
    /// The completions are returned, so that they are called without the writer's lock: one of them
    /// may drop the last handle of this log, which takes that lock.
    fn write_next_group(&self) -> Option<Completions> {
        let mut slot = self.lock_writer();
        let writer = slot.as_mut()?;

        let requests = lock(&self.queue).take(GROUP_BYTES_MAX);
        if requests.is_empty() {
            writer.write_idle_marker();
            return None;
        }
        Some(writer.process(requests))
    }

    /// Locks the writer. If a thread has panicked with that lock, the log fails.
    fn lock_writer(&self) -> MutexGuard<'_, Option<WalWriter>> {
        self.writer.lock().unwrap_or_else(|poisoned| {
            // Half a group may be staged, and must not reach the disk.
            let reason = "the log writer panicked";
            self.common.latch(StorageError::mismatch(&self.common.pool.directory, reason));
            poisoned.into_inner()
        })
    }

    /// Makes all queued requests durable, and stops.
    fn close(&self) {
        // First, because the writer may hold the locks while it waits out a shortage.
        self.common.pool.closing.store(true, Ordering::Relaxed);

        let _in_order = lock(&self.completing);
        if let Some(completions) = self.write_last_group() {
            completions.call();
        }
    }

    /// Closes the queue, writes what it had, and closes the files; `None` if they were closed.
    fn write_last_group(&self) -> Option<Completions> {
        let mut slot = self.lock_writer();
        let requests = lock(&self.queue).close();
        let mut writer = slot.take()?;

        let completions = writer.process(requests);
        if let Err(error) = writer.finish() {
            self.common.latch(error);
        }

        self.close_files();
        Some(completions)
    }

    /// Stops without another write, like a crash. Queued requests fail.
    fn stop(&self) {
        self.common.pool.closing.store(true, Ordering::Relaxed);

        let mut slot = self.lock_writer();
        let requests = lock(&self.queue).close();
        if slot.take().is_some() {
            self.close_files();
        }
        drop(slot);

        Completions::of(requests, self.common.failure()).call();
    }

    /// Makes all later calls fail, and drops the files of the pool and of the index.
    fn close_files(&self) {
        self.common.latch(closed(&self.common.pool.directory));
        self.common.pool.stop();
        write_lock(&self.common.index).segments.clear();
    }
}

impl Common {
    /// Returns the first failure as an error.
    fn failure(&self) -> Result<()> {
        match self.failure.get() {
            Some(error) => Err(error.clone()),
            None => Ok(()),
        }
    }

    /// Fails if the log has failed, or damage has cost an entry at or after `from`.
    fn check_readable(&self, from: LogIndex) -> Result<()> {
        self.failure()?;
        match read_lock(&self.index).last_lost() {
            Some((last, damage)) if from.0 <= last => Err(damage.clone()),
            _ => Ok(()),
        }
    }

    /// Stores `error` if it is the first failure, and returns the first one.
    fn latch(&self, error: StorageError) -> StorageError {
        self.failure.get_or_init(|| error).clone()
    }

    /// Runs the work of a worker. A panic becomes the failure of the log, and the worker survives
    /// to fail later calls.
    fn latch_panic(&self, worker: &'static str, work: impl FnOnce()) {
        let result = runtime::catch_panic(worker, || {
            work();
            Ok(())
        });
        if let Err(error) = result {
            self.latch(error);
        }
    }

    fn counters(&self) -> MutexGuard<'_, LogCounters> {
        lock(&self.counters)
    }
}

/// Lists the files of the log in `directory`, sorted by id.
fn list_files(disk: &dyn Disk, directory: &Path) -> Result<Vec<FileName>> {
    let names = match disk.list(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        names => names.map_err(StorageError::wrap("cannot list", directory))?,
    };
    Ok(names.iter().filter_map(|name| FileName::parse(name)).collect())
}

/// Returns the error for a call to a closed log.
fn closed(directory: &Path) -> StorageError {
    let error = io::Error::new(io::ErrorKind::NotConnected, "the log is closed");
    StorageError::io("cannot use", directory, &error)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::testing::FaultyDisk;
    use std::sync::mpsc;
    use std::time::Duration;

    fn open() -> Wal {
        let disk: Arc<dyn Disk> = Arc::new(FaultyDisk::new());
        let directory = Path::new("/log");
        Wal::create(&disk, directory, 1, WalConfig::default()).unwrap();
        Wal::open(disk, directory, 1, WalConfig::default()).unwrap()
    }

    fn vote(wal: &Wal) -> Result<()> {
        let (done, result) = mpsc::channel();
        wal.save_vote("vote".into(), Box::new(move |result| drop(done.send(result))));
        result.recv_timeout(Duration::from_mins(1)).unwrap()
    }

    #[test]
    fn a_panic_in_the_writer_fails_the_call_and_the_log() {
        let wal = open();
        write_lock(&wal.shared.common.index).segments.clear();
        let (done, result) = mpsc::channel();
        let record = LogRecord { index: LogIndex(0), payload: Bytes::new() };
        wal.append(vec![record], Box::new(move |result| drop(done.send(result))));

        let error = result.recv_timeout(Duration::from_mins(1)).unwrap().unwrap_err();
        assert!(matches!(error, StorageError::Panicked { .. }), "{error}");
        assert_eq!(wal.failure(), Some(error.clone()));
        assert_eq!(vote(&wal), Err(error));
    }

    #[test]
    fn a_panic_in_a_completion_fails_the_log() {
        let wal = open();
        let (called, wait) = mpsc::channel();
        let done = move |_| {
            called.send(()).unwrap();
            panic!("broken invariant");
        };
        wal.save_vote("vote".into(), Box::new(done));
        wait.recv_timeout(Duration::from_mins(1)).unwrap();

        let error = vote(&wal).unwrap_err();
        assert!(error.to_string().contains("panicked: broken invariant"), "{error}");
    }
}
