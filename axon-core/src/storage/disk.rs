//! The file system interface of the log and the state's file.
//!
//! [`RealDisk`] is the operating system's. The faulty disk of the `testing` feature loses and tears
//! writes, and fails. Errors are plain `io::Error`s: the caller adds the path and the operation.

use crate::error::StorageError;
use crate::runtime;
use crate::runtime::{private, system};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Size of the writes that fill a file with zeros.
const FILL_BYTES: usize = 128 << 10;
/// Zeros are synced incrementally, so that no sync of the log waits behind a whole segment of them.
const FILL_SYNC_BYTES: u64 = 1 << 20;
/// Time between two attempts while the system is short of a resource.
const SHORTAGE_PAUSE: Duration = Duration::from_millis(100);

/// The space of a disk, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs, reason = "a plug-in must report all of it")]
pub struct DiskSpace {
    /// Free bytes that this process may use.
    pub free: u64,
    /// All bytes.
    pub total: u64,
}

/// What [`Disk::open`] does about a missing file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(clippy::exhaustive_enums, reason = "a plug-in must handle each case")]
pub enum IfMissing {
    /// Creates it, empty.
    Create,
    /// Fails with [`io::ErrorKind::NotFound`].
    Fail,
}

/// A file system.
pub trait Disk: Send + Sync + 'static {
    /// Opens a file for reading and writing.
    ///
    /// # Errors
    /// Those of the operating system.
    fn open(&self, path: &Path, if_missing: IfMissing) -> io::Result<Arc<dyn DiskFile>>;

    /// Lists the names of the files in `directory`, sorted.
    ///
    /// # Errors
    /// Those of the operating system.
    fn list(&self, directory: &Path) -> io::Result<Vec<String>>;

    /// Reports whether a file or directory exists.
    ///
    /// # Errors
    /// Those of the operating system.
    fn exists(&self, path: &Path) -> io::Result<bool>;

    /// Creates a directory and its missing parents, and makes their names durable.
    ///
    /// # Errors
    /// Those of the operating system.
    fn create_dir(&self, directory: &Path) -> io::Result<()>;

    /// Renames a file, and replaces an existing one. Durable after [`sync_dir`](Self::sync_dir).
    ///
    /// # Errors
    /// Those of the operating system.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file. Durable after [`sync_dir`](Self::sync_dir).
    ///
    /// # Errors
    /// Those of the operating system.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Syncs `directory`, which makes its entries durable.
    ///
    /// # Errors
    /// Those of the operating system.
    fn sync_dir(&self, directory: &Path) -> io::Result<()>;

    /// Returns the space of the disk that has `directory`.
    ///
    /// # Errors
    /// Those of the operating system.
    fn space(&self, directory: &Path) -> io::Result<DiskSpace>;
}

/// An open file.
pub trait DiskFile: Send + Sync + 'static {
    /// Returns the length of the file.
    ///
    /// # Errors
    /// Those of the operating system.
    fn len(&self) -> io::Result<u64>;

    /// Reports whether the file is empty.
    ///
    /// # Errors
    /// Those of the operating system.
    fn is_empty(&self) -> io::Result<bool> {
        self.len().map(|len| len == 0)
    }

    /// Returns the bytes that the file takes on the disk. Unlike its length, this excludes holes.
    ///
    /// # Errors
    /// Those of the operating system.
    fn allocated(&self) -> io::Result<u64> {
        self.len()
    }

    /// Truncates the file, or extends it with zeros.
    ///
    /// # Errors
    /// Those of the operating system.
    fn set_len(&self, len: u64) -> io::Result<()>;

    /// Fills `buffer` from `offset`; fails with `UnexpectedEof` if the file ends earlier.
    ///
    /// # Errors
    /// Those of the operating system.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;

    /// Writes all of `bytes` at `offset`, extending the file as needed.
    ///
    /// # Errors
    /// Those of the operating system.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Makes the contents and the length durable (`fdatasync`).
    ///
    /// # Errors
    /// Those of the operating system.
    fn sync(&self) -> io::Result<()>;

    /// Sets the length to `len` bytes, and allocates disk space for all of them.
    ///
    /// # Errors
    /// Those of the operating system.
    fn allocate(&self, len: u64) -> io::Result<()>;
}

/// Writes `len` zeros, which allocates space on any file system, and syncs them. Returns `false` if
/// it was cancelled through `stop`.
pub(crate) fn write_zeros(file: &dyn DiskFile, len: u64, stop: &AtomicBool) -> io::Result<bool> {
    let zeros = vec![0; FILL_BYTES.min(len as usize)];
    let mut written = 0;
    let mut synced = 0;

    while written < len {
        if stop.load(Ordering::Relaxed) {
            return Ok(false);
        }
        runtime::pause_if_paced();

        let bytes = zeros.len().min((len - written) as usize);
        file.write_at(&zeros[..bytes], written)?;
        written += bytes as u64;

        if written - synced >= FILL_SYNC_BYTES {
            file.sync()?;
            synced = written;
        }
    }

    file.sync()?;
    Ok(true)
}

/// Reports whether `error` means that the disk, or this user's quota, is full.
#[must_use]
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Repeats `operation` while it fails because of a [shortage](StorageError::is_shortage), until
/// `cancelled` is set.
///
/// Blocks its thread. A failed `operation` must have no lasting effect.
pub(crate) fn retry_on_shortage<T>(
    cancelled: &AtomicBool,
    mut operation: impl FnMut() -> Result<T, StorageError>,
) -> Result<T, StorageError> {
    let mut warned = false;
    loop {
        let error = match operation() {
            Err(error) if error.is_shortage() => error,
            result => return result,
        };
        if cancelled.load(Ordering::Relaxed) || !runtime::try_sleep(SHORTAGE_PAUSE) {
            return Err(error);
        }

        if !warned {
            warned = true;
            tracing::warn!(
                %error,
                "out of disk space, memory or file descriptors: writes are blocked until some are \
                 freed"
            );
        }
    }
}

/// The operating system's file system.
#[derive(Debug, Clone, Copy, Default)]
#[allow(clippy::exhaustive_structs, reason = "it has no state")]
pub struct RealDisk;

impl Disk for RealDisk {
    fn open(&self, path: &Path, if_missing: IfMissing) -> io::Result<Arc<dyn DiskFile>> {
        let create = if_missing == IfMissing::Create;
        let file =
            private::options().read(true).write(true).create(create).truncate(false).open(path)?;
        Ok(Arc::new(file))
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        let mut names = fs::read_dir(directory)?
            .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
            .collect::<io::Result<Vec<_>>>()?;
        names.sort();
        Ok(names)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        system::exists(path)
    }

    fn create_dir(&self, directory: &Path) -> io::Result<()> {
        let missing: Vec<PathBuf> = directory
            .ancestors()
            .take_while(|path| !path.as_os_str().is_empty() && !path.exists())
            .map(Path::to_path_buf)
            .collect();
        private::create_dir_all(directory)?;

        // The name of a directory is an entry of its parent.
        for created in missing.iter().rev() {
            let parent = created.parent().filter(|parent| !parent.as_os_str().is_empty());
            self.sync_dir(parent.unwrap_or(Path::new(".")))?;
        }
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    /// Waits for a free file descriptor: the names have changed already, and the caller cannot undo
    /// that.
    fn sync_dir(&self, directory: &Path) -> io::Result<()> {
        loop {
            let synced = system::sync_directory(directory);
            let lacks_descriptor = synced.as_ref().is_err_and(crate::error::lacks_descriptor);
            if !lacks_descriptor || !runtime::try_sleep(SHORTAGE_PAUSE) {
                return synced;
            }
        }
    }

    fn space(&self, directory: &Path) -> io::Result<DiskSpace> {
        let (free, total) = system::space(directory)?;
        Ok(DiskSpace { free, total })
    }
}

impl DiskFile for File {
    fn len(&self) -> io::Result<u64> {
        self.metadata().map(|metadata| metadata.len())
    }

    fn allocated(&self) -> io::Result<u64> {
        system::allocated(self)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        File::set_len(self, len)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        system::read_exact_at(self, buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        system::write_all_at(self, bytes, offset)
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_data()
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        let is_supported = system::allocate(self, len)?;
        if !is_supported {
            let never_cancelled = AtomicBool::new(false);
            write_zeros(self, len, &never_cancelled)?;
        }
        Ok(())
    }
}
