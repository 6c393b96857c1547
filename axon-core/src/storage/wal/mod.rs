//! The write-ahead log: a [`LogStore`] in segment files. Waiting calls are written as a group, with one
//! write and one sync.
//!
//! * `record`: the encoding of records and groups;
//! * `segment`: a file of the log, which gets its whole length before it is used;
//! * `counters`: metrics;
//! * `index`: the location of each entry; `reader` reads entries;
//! * `pool`: prepares the next segment and recycles purged ones, on its own worker;
//! * `recovery`: reads a log after a restart, and distinguishes a torn end from corruption;
//! * `writer`: writes the queued calls.
//!
//! It assumes that until a sync a [`Disk`] may lose writes or tear them at sectors, and that it may lose
//! changes of names until the directory is synced. Guarantees:
//!
//! * Calls take effect and complete in the order in which they are made.
//! * After the first failure of a write, a sync or a read, every call fails with that error, and nothing is
//!   written any more.
//! * Opening changes nothing on disk before it has verified the log.
//!
//! Each segment is twice as large as the one before, from [`WalConfig::first_segment_bytes`] up to
//! [`WalConfig::segment_bytes`]: a first start writes little, and a busy log rarely changes files. Core
//! caches recent records, and its lock file excludes other processes. One kind of damage is not detected: a
//! change in the last group before a power failure, if nothing was written after it.

mod counters;
mod index;
mod pool;
mod reader;
mod record;
mod recovery;
mod segment;
mod writer;

pub(crate) use self::index::LogBounds;

use self::counters::LogCounters;
use self::index::EntryIndex;
use self::pool::{SegmentJob, SegmentPool};
use self::recovery::RecoveredLog;
use self::segment::{FileName, Fill, Segment, SegmentPlan};
use self::writer::{GROUP_BYTES_MAX, LogWrite, WriteRequest, Writer};
use crate::error::StorageError;
use crate::runtime::{self, WorkerQueue, lock, read_lock, write_lock};
use crate::storage::disk::Disk;
use crate::storage::{Completion, LogMetrics, LogRecord, LogState, LogStore, PurgeMark, Result};
use crate::types::LogIndex;
use bytes::Bytes;
use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, RwLock};

/// The settings of a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WalConfig {
    /// The largest size of a segment, from 2 KiB to 1 GiB. Default 32 MiB: large enough that a change of
    /// segments is rare, and small enough that a purge frees space soon.
    pub segment_bytes: u64,
    /// The size of the first segment; each next one is twice as large, up to `segment_bytes`. Default
    /// 1 MiB: the first start waits until it is written.
    pub first_segment_bytes: u64,
    /// Purged segments of the largest size that are stored for reuse. Default 1.
    pub spare_segments: usize,
}

impl Default for WalConfig {
    fn default() -> Self {
        Self { segment_bytes: 32 << 20, first_segment_bytes: 1 << 20, spare_segments: 1 }
    }
}

impl WalConfig {
    const BYTES_MIN: u64 = 2 << 10;
    const BYTES_MAX: u64 = 1 << 30;

    fn bounded(self) -> Self {
        let bounded = |bytes: u64| whole_sectors(bytes.clamp(Self::BYTES_MIN, Self::BYTES_MAX));
        let segment_bytes = bounded(self.segment_bytes);
        let first_segment_bytes = bounded(self.first_segment_bytes).min(segment_bytes);
        Self { segment_bytes, first_segment_bytes, ..self }
    }

    fn capacity_after(&self, capacity: u64) -> u64 {
        (capacity * 2).clamp(self.first_segment_bytes, self.segment_bytes)
    }
}

/// Rounds `bytes` up to sectors of 512 bytes.
const fn whole_sectors(bytes: u64) -> u64 {
    bytes.div_ceil(512) * 512
}

/// A position in the files of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct FilePosition {
    segment: u64,
    offset: u64,
}

/// A durable log in one directory. See the module documentation.
///
/// If it is dropped without [`close`](LogStore::close), it finishes the current group and fails all waiting
/// calls, like a crash.
pub struct Wal {
    shared: Arc<WalShared>,
    opened: LogState,
}

opaque_debug!(Wal);

/// The data that callers and the writer share.
struct WalShared {
    queue: Mutex<Queue>,
    /// Locked while completions are called, so that they keep their order.
    completing: Mutex<()>,
    /// `None` once the log is closed.
    writer: Mutex<Option<Writer>>,
    common: Arc<Common>,
}

#[derive(Default)]
struct Queue {
    requests: VecDeque<WriteRequest>,
    /// `None` once the log is closed.
    wake: Option<WorkerQueue<()>>,
    /// The writer was woken, and has not read the queue since.
    woken: bool,
}

/// The data that is used without the writer's lock.
struct Common {
    index: RwLock<EntryIndex>,
    pool: SegmentPool,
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
        if list_files(&**disk, directory)?.iter().any(|name| matches!(name, FileName::Live(_))) {
            return Err(StorageError::mismatch(directory, "a log already exists"));
        }
        let capacity = config.bounded().first_segment_bytes;
        let plan =
            SegmentPlan { directory, log_id, id: 1, capacity, fill: Fill::Zeros, recycled: None };
        Segment::create(&**disk, &plan, &AtomicBool::new(false)).map(drop)
    }

    /// Opens the log with the id `log_id` in `directory`.
    ///
    /// Reads and verifies the whole log. Truncates a group that a power failure has torn at its end: it was
    /// never acknowledged. Changes nothing on disk if it fails.
    ///
    /// # Errors
    /// `Mismatch` if the log is missing or has another id; `Corrupt` if durable data is damaged;
    /// `NewerFormat` if a newer Axon wrote it.
    pub fn open(
        disk: Arc<dyn Disk>,
        directory: &Path,
        log_id: u128,
        config: WalConfig,
    ) -> Result<Self> {
        let config = config.bounded();
        let found = recovery::recover(&*disk, directory, log_id, config.spare_segments)?;
        let RecoveredLog { replay, end, pool_files, leftovers } = found;
        if let Some((file, offset)) = &replay.torn {
            let file = file.display();
            tracing::warn!(%file, offset, "truncated a torn, unacknowledged write at the end of the log");
        }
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
        let (opened, last_group) = (replay.state, replay.last_group);
        let mut writer = Writer::new(common.clone(), jobs, end.segment, end.offset, opened.clone());
        writer.rewrite_last_group(&last_group).inspect_err(|_| common.pool.stop())?;
        Ok(Self { shared: start_writer(common, writer), opened })
    }

    fn submit(&self, change: LogWrite, done: Option<Completion>) {
        let WalShared { queue, common, .. } = &*self.shared;
        let rejected = lock(queue).add(WriteRequest { change, done });
        if !rejected.is_empty() {
            let error = common.latch(closed(&common.pool.directory));
            complete(rejected.into_iter().filter_map(|request| request.done), &Err(error));
        }
    }
}

/// Starts the worker of the pool, with its first jobs.
fn start_pool(common: &Arc<Common>, current: &Segment) -> WorkerQueue<SegmentJob> {
    let worker = Arc::clone(common);
    let jobs =
        runtime::background_worker("axon-log-pool", common.pool.pacer.clone(), move |jobs| {
            worker.latch_panic("the segment pool", || worker.pool.work(jobs));
        });
    let Segment { id, capacity, .. } = *current;
    // Cannot fail: the worker was just started.
    let _ = jobs.push(SegmentJob::PrepareAfter { id, capacity, fill: Fill::Zeros });
    let purged = write_lock(&common.index).drop_purged();
    if !purged.is_empty() {
        let _ = jobs.push(SegmentJob::Retire(purged));
    }
    jobs
}

fn start_writer(common: Arc<Common>, writer: Writer) -> Arc<WalShared> {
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
    lock(&shared.queue).wake = Some(wake);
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

    fn purge(&self, mark: PurgeMark, done: Completion) {
        self.submit(LogWrite::Purge(mark), Some(done));
    }

    fn read(&self, range: Range<LogIndex>, bytes_max: usize) -> Result<Vec<LogRecord>> {
        self.shared.common.failure()?;
        reader::read(&self.shared.common, &(range.start.0..range.end.0), bytes_max)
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
        loop {
            // Release the writer's lock before the completions are called: one may drop the last handle of
            // this log, which needs that lock.
            let (waiting, result) = {
                let mut writer = self.writer();
                let Some(writer) = writer.as_mut() else { return };
                let requests = lock(&self.queue).take(GROUP_BYTES_MAX);
                if requests.is_empty() {
                    writer.write_idle_mark();
                    return;
                }
                writer.process(requests)
            };
            complete(waiting, &result);
        }
    }

    fn writer(&self) -> MutexGuard<'_, Option<Writer>> {
        self.writer.lock().unwrap_or_else(|poisoned| {
            // Half a group may be staged, and must not reach the disk.
            let reason = "the log writer panicked";
            self.common.latch(StorageError::mismatch(&self.common.pool.directory, reason));
            poisoned.into_inner()
        })
    }

    fn close(&self) {
        self.common.pool.closing.store(true, Ordering::Relaxed);
        let _in_order = lock(&self.completing);
        let (waiting, result) = {
            let mut writer = self.writer();
            let requests = lock(&self.queue).close();
            let Some(mut open) = writer.take() else { return };
            let (waiting, result) = open.process(requests);
            if let Err(error) = open.finish() {
                self.common.latch(error);
            }
            self.release();
            (waiting, result)
        };
        complete(waiting, &result);
    }

    /// Stops without another write, like a crash.
    fn stop(&self) {
        self.common.pool.closing.store(true, Ordering::Relaxed);
        let requests = {
            let mut writer = self.writer();
            let requests = lock(&self.queue).close();
            if writer.take().is_some() {
                self.release();
            }
            requests
        };
        let waiting = requests.into_iter().filter_map(|request| request.done);
        complete(waiting, &self.common.failure());
    }

    fn release(&self) {
        self.common.latch(closed(&self.common.pool.directory));
        self.common.pool.stop();
        // Closes the files.
        write_lock(&self.common.index).segments.clear();
    }
}

impl Queue {
    /// Adds `request` and wakes the writer. Returns all waiting requests if the log is closed.
    fn add(&mut self, request: WriteRequest) -> Vec<WriteRequest> {
        let Some(wake) = &self.wake else { return vec![request] };
        // A committed position alone does not wake the writer: it is written with the next other request,
        // and only the latest one is needed.
        let is_deferred = request.done.is_none();
        if is_deferred && self.requests.back().is_some_and(|latest| latest.done.is_none()) {
            self.requests.pop_back();
        }
        self.requests.push_back(request);
        if is_deferred || self.woken {
            return Vec::new();
        }
        self.woken = wake.push(()).is_ok();
        if self.woken { Vec::new() } else { self.close() }
    }

    /// Takes the requests of the next group: at least one, and no more than fit into `bytes_max`.
    fn take(&mut self, bytes_max: usize) -> Vec<WriteRequest> {
        self.woken = false;
        let mut bytes = 0;
        let fits = self.requests.iter().take_while(|request| {
            bytes += request.change.bytes();
            bytes <= bytes_max
        });
        let count = fits.count().max(1).min(self.requests.len());
        self.requests.drain(..count).collect()
    }

    fn close(&mut self) -> Vec<WriteRequest> {
        self.wake = None;
        std::mem::take(&mut self.requests).into()
    }
}

impl Common {
    /// Returns the first failure as an error.
    fn failure(&self) -> Result<()> {
        self.failure.get().map_or(Ok(()), |error| Err(error.clone()))
    }

    /// Stores `error` if it is the first failure, and returns the first one.
    fn latch(&self, error: StorageError) -> StorageError {
        self.failure.get_or_init(|| error).clone()
    }

    /// Runs the work of a worker. A panic is a failure of the log, and the worker lives on to fail later calls.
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

/// Calls the completions of waiting calls, in their order.
fn complete(waiting: impl IntoIterator<Item = Completion>, result: &Result<()>) {
    waiting.into_iter().for_each(|done| done(result.clone()));
}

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
        let (disk, directory): (Arc<dyn Disk>, _) =
            (Arc::new(FaultyDisk::new()), Path::new("/log"));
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
