//! The file operations of redb: paced, and retried on a full disk.

use crate::runtime;
use crate::storage::disk::{self, DiskFile};
use redb::StorageBackend;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use std::{fmt, io};

/// How often a write is retried on a full disk, and the pause before each retry. This is rare: a commit that
/// may not fit does not start. If something else fills the disk during a commit, the reserve is released in
/// this time. Readers may have to wait as long.
const FULL_RETRIES: u32 = 30;
const FULL_PAUSE: Duration = Duration::from_millis(100);

/// redb's access to a [`DiskFile`].
pub(super) struct Backend {
    file: Arc<dyn DiskFile>,
    /// Bytes written since the last sync.
    unsynced: AtomicU64,
    closed: Arc<AtomicBool>,
}

impl Backend {
    /// Once `closed` is set, the file is not changed any more.
    pub(super) fn new(file: Arc<dyn DiskFile>, closed: Arc<AtomicBool>) -> Self {
        Self { file, unsynced: AtomicU64::new(0), closed }
    }

    /// redb writes to the file once more when the database is dropped, which is after its last view. By then,
    /// another replica may have opened the file.
    fn check_open(&self) -> io::Result<()> {
        if self.closed.load(Ordering::SeqCst) {
            return Err(io::Error::other("the state is closed"));
        }
        Ok(())
    }
}

impl fmt::Debug for Backend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Backend")
    }
}

impl StorageBackend for Backend {
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.file.read_at(out, offset)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.check_open()?;
        self.file.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.check_open()?;
        self.unsynced.store(0, Ordering::Relaxed);
        self.file.sync()
    }

    /// Retries when the disk or the memory is full, because redb cannot be used any more after an error in a
    /// commit. Unlike a failed sync, such a write has lost nothing.
    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.check_open()?;
        runtime::give_way();
        let mut written = self.file.write_at(data, offset);
        for _ in 0..FULL_RETRIES {
            let short = |error: &io::Error| {
                disk::is_full(error) || error.kind() == io::ErrorKind::OutOfMemory
            };
            if !written.as_ref().is_err_and(short) || !runtime::rest(FULL_PAUSE) {
                break;
            }
            written = self.file.write_at(data, offset);
        }
        written?;
        let bytes = data.len() as u64;
        // Syncs in steps, so that no sync of the log waits behind all pages of a checkpoint.
        if self.unsynced.fetch_add(bytes, Ordering::Relaxed) + bytes < runtime::pace().sync_bytes()
        {
            return Ok(());
        }
        self.sync_data()
    }
}
