//! Writes to a file of the state: paced, synced incrementally, and retried on a full disk.

use crate::runtime;
use crate::storage::disk::{self, DiskFile};
use crate::storage::space;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// How often a write is retried on a full disk, and the pause before each retry. This is rare,
/// because a commit that may not fit does not start. If something else fills the disk during a
/// commit, the replica releases its disk reserve (`storage/space.rs`) within this time. After that,
/// only a checkpoint goes on waiting.
const FULL_RETRIES: u32 = 30;
const FULL_PAUSE: Duration = Duration::from_millis(100);

/// The size of a page, in redb and in the file system.
pub(super) const PAGE_BYTES: u64 = 4 << 10;
/// The size of a write. The kernel takes much longer for the same bytes in smaller ones.
pub(super) const RUN_BYTES: usize = 64 << 10;

/// A flag that is set when the files of a state must not be changed any more, because another
/// replica may have opened them.
#[derive(Clone, Default)]
pub(crate) struct Closed(Arc<AtomicBool>);

impl Closed {
    pub(super) fn set(&self) {
        self.0.store(true, Ordering::SeqCst);
    }

    pub(super) fn flag(&self) -> &AtomicBool {
        &self.0
    }

    /// Fails once the flag is set.
    pub(super) fn check(&self) -> io::Result<()> {
        if self.0.load(Ordering::SeqCst) {
            return Err(io::Error::other("the state is closed"));
        }
        Ok(())
    }
}

/// The writing side of a file.
pub(super) struct PacedFile {
    file: Arc<dyn DiskFile>,
    closed: Closed,
    /// Bytes written since the last sync.
    unsynced: u64,
}

impl PacedFile {
    pub(super) fn new(file: Arc<dyn DiskFile>, closed: Closed) -> Self {
        Self { file, closed, unsynced: 0 }
    }

    /// Writes `data` at `offset`, at the pace of the running background work.
    pub(super) fn write(&mut self, offset: u64, data: &[u8]) -> io::Result<()> {
        runtime::pause_if_paced();
        self.closed.check()?;
        self.write_with_retries(offset, data)?;

        // Sync incrementally, so that no sync of the log waits behind a whole checkpoint.
        self.unsynced += data.len() as u64;
        if self.unsynced >= runtime::pace().sync_bytes() {
            self.sync()?;
        }
        Ok(())
    }

    /// Retries when the disk or the memory is full, because the state cannot be used any more after
    /// an error in a commit. Unlike a failed sync, such a write has lost nothing.
    fn write_with_retries(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let mut retries = 0;
        loop {
            let Err(error) = self.file.write_at(data, offset) else { return Ok(()) };

            let is_full = disk::is_full(&error);
            let may_retry = if retries < FULL_RETRIES {
                retries += 1;
                is_full || error.kind() == io::ErrorKind::OutOfMemory
            } else {
                is_full && space::keeps_waiting()
            };
            if !may_retry || !runtime::try_sleep(FULL_PAUSE) {
                return Err(error);
            }
            self.closed.check()?;
        }
    }

    pub(super) fn set_len(&mut self, len: u64) -> io::Result<()> {
        self.closed.check()?;
        self.file.set_len(len)
    }

    pub(super) fn sync(&mut self) -> io::Result<()> {
        self.closed.check()?;
        self.unsynced = 0;
        self.file.sync()
    }
}
