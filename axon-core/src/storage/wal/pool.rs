//! The segment pool: prepares the next segment, and recycles purged ones.
//!
//! The pool has its own worker, so that the next segment is ready when the log's writer needs it.
//! Otherwise the writer waits for the worker, or creates the segment itself.
//!
//! * One segment is ready or being created, and at most `spare_segments` files wait for reuse.
//! * A segment is never created again once the writer has taken it. One that is too small for the
//!   next record is replaced before that.
//! * A purged file is durably renamed before anything is written to it, so that no crash leaves a
//!   file with an old name and a new header.
//! * A failed preparation is only an error if the writer fails to create the segment, too.
//! * A full disk is not an error. A new segment takes at most a sixteenth of the free space, if it
//!   can be that small; if nothing is free, the writer waits. It also waits for file descriptors
//!   and memory.

use super::segment::{FileName, Fill, Segment, SegmentPlan};
use super::{SECTOR_BYTES, WalConfig};
use crate::error::StorageError;
use crate::runtime::{Pace, Pacer, lock};
use crate::storage::Result;
use crate::storage::disk::{self, Disk};
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

/// A job for the worker.
pub(super) enum SegmentJob {
    /// Create the segment after the one with this id and capacity.
    PrepareAfter { id: u64, capacity: u64, fill: Fill },
    /// Recycle or remove the files of these purged segments.
    Retire(Vec<Arc<Segment>>),
}

/// A purged file that waits for reuse.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Spare {
    pub path: PathBuf,
    pub bytes: u64,
}

/// Creates segments and recycles them.
pub(super) struct SegmentPool {
    pub disk: Arc<dyn Disk>,
    pub directory: PathBuf,
    pub log_id: u128,
    pub config: WalConfig,
    pub pacer: Pacer,
    /// Locked for the whole of a job.
    files: Mutex<PoolFiles>,
    /// The size of `files`, for metrics that must not wait for a job.
    bytes: AtomicU64,
    /// Set when the log begins to close. Ends the waits for disk space and other resources.
    pub closing: AtomicBool,
    /// Set when the log is closed. Cancels the running job and all later ones.
    stopped: AtomicBool,
}

/// The files that the pool owns.
#[derive(Default)]
pub(super) struct PoolFiles {
    /// The next segment, ready to be written.
    pub next: Option<Segment>,
    pub spares: Vec<Spare>,
    /// The id of the last segment that the writer took: jobs to prepare it are obsolete.
    pub taken: u64,
}

impl PoolFiles {
    fn bytes(&self) -> u64 {
        let spares: u64 = self.spares.iter().map(|spare| spare.bytes).sum();
        spares + self.next.as_ref().map_or(0, |next| next.capacity)
    }

    /// Takes a spare file of at least `bytes`, if there is one.
    fn take_spare(&mut self, bytes: u64) -> Option<Spare> {
        let position = self.spares.iter().position(|spare| spare.bytes >= bytes)?;
        Some(self.spares.swap_remove(position))
    }
}

impl SegmentPool {
    pub(super) fn new(
        disk: Arc<dyn Disk>,
        directory: PathBuf,
        log_id: u128,
        config: WalConfig,
        files: PoolFiles,
    ) -> Self {
        Self {
            disk,
            directory,
            log_id,
            config,
            pacer: Pacer::default(),
            bytes: AtomicU64::new(files.bytes()),
            files: Mutex::new(files),
            closing: AtomicBool::new(false),
            stopped: AtomicBool::new(false),
        }
    }

    /// Runs jobs on the worker.
    pub(super) fn work(&self, jobs: Vec<SegmentJob>) {
        for job in jobs {
            let mut files = lock(&self.files);

            // After the stop, another log may use the directory.
            if self.stopped.load(Ordering::Relaxed) {
                return;
            }

            let result = match job {
                // The writer has created the segment itself, and uses it.
                SegmentJob::PrepareAfter { id, .. } if files.taken > id => Ok(()),
                SegmentJob::PrepareAfter { id, capacity, fill } => {
                    let capacity = self.config.capacity_after(capacity);
                    // No record waits for this segment yet.
                    let needed = 0;
                    self.prepare(&mut files, id + 1, capacity, needed, fill)
                }
                SegmentJob::Retire(segments) => self.retire(&mut files, &segments),
            };
            self.bytes.store(files.bytes(), Ordering::Relaxed);

            if let Err(error) = result {
                tracing::warn!(%error, "cannot prepare or recycle a log segment yet");
            }
        }
    }

    /// Returns the segment after `current`, with a capacity of at least `needed` bytes. Waits while
    /// the system is short of resources, which is safe because no write is unfinished.
    pub(super) fn take_after(&self, current: &Segment, needed: u64, fill: Fill) -> Result<Segment> {
        // All writes wait now, so a preparation that is still running must not pause any more.
        self.pacer.set(Pace::Full);
        let take = || self.try_take_after(current, needed, fill);
        let next = disk::retry_on_shortage(&self.closing, take);
        self.pacer.reset();
        next
    }

    fn try_take_after(&self, current: &Segment, needed: u64, fill: Fill) -> Result<Segment> {
        let mut files = lock(&self.files);
        let id = current.id + 1;
        let needed = super::whole_sectors(needed);

        // The worker has prepared the segment without knowing the size of the next record.
        if let Some(small) = files.next.take_if(|next| next.capacity < needed) {
            let removed = self.disk.remove(&small.path);
            removed.map_err(StorageError::wrap("cannot replace", &small.path))?;
        }

        let capacity = self.config.capacity_after(current.capacity);
        self.prepare(&mut files, id, capacity.max(needed), needed, fill)?;

        let next = files.next.take();
        files.taken = id;
        self.bytes.store(files.bytes(), Ordering::Relaxed);

        // There is no segment only if the preparation was cancelled.
        next.ok_or_else(|| super::closed(&self.directory))
    }

    /// Prepares segment `id` with `capacity`, or less on a full disk, but at least `needed`.
    fn prepare(
        &self,
        files: &mut PoolFiles,
        id: u64,
        capacity: u64,
        needed: u64,
        fill: Fill,
    ) -> Result<()> {
        assert!(id > files.taken, "a segment in use is created again");
        if files.next.as_ref().is_some_and(|next| next.id == id) {
            return Ok(());
        }

        // A spare file has its space already. Only a new file is limited by the free space.
        let spare = files.take_spare(capacity);
        let capacity = if spare.is_some() {
            capacity
        } else {
            let capacity_min = needed.max(self.config.first_segment_bytes);
            capacity.min(self.allowed_bytes()).max(capacity_min)
        };

        let plan = SegmentPlan {
            directory: &self.directory,
            log_id: self.log_id,
            id,
            capacity,
            fill,
            recycled: spare.as_ref().map(|spare| spare.path.as_path()),
        };
        files.next = Segment::create(&*self.disk, &plan, &self.stopped)?;
        Ok(())
    }

    /// Returns the disk space that a new segment may take, in whole sectors.
    fn allowed_bytes(&self) -> u64 {
        let Ok(space) = self.disk.space(&self.directory) else { return u64::MAX };
        let share = space.free / 16;
        share - share % SECTOR_BYTES
    }

    /// Turns the files of purged segments into spares, or removes them.
    fn retire(&self, files: &mut PoolFiles, segments: &[Arc<Segment>]) -> Result<()> {
        if let Err(error) = self.recycle_or_remove(files, segments) {
            // It is unknown which names are durable. None of these files may be reused before the
            // next open has checked them.
            files.spares.clear();
            return Err(StorageError::io("cannot recycle segments in", &self.directory, &error));
        }
        Ok(())
    }

    fn recycle_or_remove(
        &self,
        files: &mut PoolFiles,
        segments: &[Arc<Segment>],
    ) -> io::Result<()> {
        for segment in segments {
            let needs_spare = files.spares.len() < self.config.spare_segments;
            if needs_spare && self.is_worth_keeping(segment) {
                let path = FileName::Spare(segment.id).path(&self.directory);
                self.disk.rename(&segment.path, &path)?;
                files.spares.push(Spare { path, bytes: segment.capacity });
            } else {
                self.disk.remove(&segment.path)?;
            }
        }
        self.disk.sync_dir(&self.directory)
    }

    /// Reports whether `segment` has the largest size, and the disk can spare that much.
    fn is_worth_keeping(&self, segment: &Segment) -> bool {
        segment.capacity == self.config.segment_bytes && segment.capacity <= self.allowed_bytes()
    }

    /// Cancels a running preparation, waits for its end, and closes all files.
    pub(super) fn stop(&self) {
        self.stopped.store(true, Ordering::Relaxed);
        *lock(&self.files) = PoolFiles::default();
    }

    /// Returns the size of the files in the pool.
    pub(super) fn disk_bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }
}
