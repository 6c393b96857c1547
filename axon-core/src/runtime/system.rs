//! Platform-specific code.
//!
//! On Unix, and so on Linux and macOS, everything works. Windows is for development: directories
//! are not synced there, and disk space is not monitored.

use std::fs::File;
use std::io;
use std::path::Path;

/// Free and total bytes of a disk.
pub(crate) type FreeAndTotal = (u64, u64);

#[cfg(unix)]
pub(crate) use unix::*;
#[cfg(windows)]
pub(crate) use windows::*;

/// Reports whether `path` is, or would be created, on a tmpfs of Linux.
#[cfg(feature = "archive")]
pub(crate) fn is_in_memory(path: &Path) -> bool {
    cfg_select! {
        target_os = "linux" => {
            const TMPFS_MAGIC: rustix::fs::FsWord = 0x0102_1994;
            let found = path.ancestors().find_map(|ancestor| rustix::fs::statfs(ancestor).ok());
            found.is_some_and(|found| found.f_type == TMPFS_MAGIC)
        }
        _ => {
            let _ = path;
            false
        }
    }
}

#[cfg(unix)]
mod unix {
    use super::{File, FreeAndTotal, Path, io};
    use rustix::io::Errno;
    use std::fs::{self, Permissions};
    use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};

    pub(crate) fn read_exact_at(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        file.read_exact_at(buffer, offset)
    }

    pub(crate) fn write_all_at(file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
        file.write_all_at(bytes, offset)
    }

    /// Allocates `len` bytes. Returns `false` if the file system cannot.
    pub(crate) fn allocate(file: &File, len: u64) -> io::Result<bool> {
        match rustix::fs::fallocate(file, rustix::fs::FallocateFlags::empty(), 0, len) {
            Ok(()) => Ok(true),
            Err(Errno::OPNOTSUPP | Errno::NOSYS) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Reports whether `path` exists, without reading its timestamps. Since Linux 6.13, the next
    /// write after such a read updates them, which can cost each sync a write of the inode.
    pub(crate) fn exists(path: &Path) -> io::Result<bool> {
        match rustix::fs::access(path, rustix::fs::Access::EXISTS) {
            Ok(()) => Ok(true),
            Err(Errno::NOENT) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the bytes of the blocks of a file.
    pub(crate) fn allocated(file: &File) -> io::Result<u64> {
        // stat(2) counts in units of 512 bytes, whatever the block size of the file system.
        Ok(file.metadata()?.blocks() * 512)
    }

    pub(crate) fn space(directory: &Path) -> io::Result<FreeAndTotal> {
        let found = rustix::fs::statvfs(directory)?;
        let bytes = |blocks: u64| blocks.saturating_mul(found.f_frsize);
        Ok((bytes(found.f_bavail), bytes(found.f_blocks)))
    }

    /// Syncs `directory`, which makes its entries durable.
    pub(crate) fn sync_directory(directory: &Path) -> io::Result<()> {
        File::open(directory)?.sync_all()
    }

    /// Restricts the permissions of a directory or a file to its owner.
    pub(crate) fn make_private(path: &Path) -> io::Result<()> {
        let mode = fs::metadata(path)?.permissions().mode();
        if mode & 0o077 != 0 {
            fs::set_permissions(path, Permissions::from_mode(mode & 0o700))?;
        }
        Ok(())
    }

    /// Lowers the priority of this thread, on Linux only: elsewhere the call would affect the whole
    /// process. If it fails, the thread keeps its priority.
    pub(crate) fn lower_priority(nice: i32) {
        if cfg!(target_os = "linux") {
            let _ = rustix::process::setpriority_process(None, nice);
        }
    }
}

#[cfg(windows)]
mod windows {
    use super::{File, FreeAndTotal, Path, io};
    use std::os::windows::fs::FileExt;

    pub(crate) fn exists(path: &Path) -> io::Result<bool> {
        path.try_exists()
    }

    pub(crate) fn read_exact_at(file: &File, mut rest: &mut [u8], mut at: u64) -> io::Result<()> {
        while !rest.is_empty() {
            let read = file.seek_read(rest, at)?;
            if read == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            rest = &mut rest[read..];
            at += read as u64;
        }
        Ok(())
    }

    pub(crate) fn write_all_at(file: &File, mut rest: &[u8], mut at: u64) -> io::Result<()> {
        while !rest.is_empty() {
            let written = file.seek_write(rest, at)?;
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            rest = &rest[written..];
            at += written as u64;
        }
        Ok(())
    }

    pub(crate) fn allocate(_: &File, _: u64) -> io::Result<bool> {
        Ok(false)
    }

    /// Files have no holes there, unless they are marked as sparse.
    pub(crate) fn allocated(file: &File) -> io::Result<u64> {
        Ok(file.metadata()?.len())
    }

    /// Returns a size that never causes disk pressure.
    pub(crate) fn space(_: &Path) -> io::Result<FreeAndTotal> {
        Ok((u64::MAX / 2, u64::MAX / 2))
    }

    pub(crate) fn sync_directory(_: &Path) -> io::Result<()> {
        Ok(())
    }

    /// Directories of a user are private there.
    pub(crate) fn make_private(_: &Path) -> io::Result<()> {
        Ok(())
    }

    pub(crate) fn lower_priority(_: i32) {}
}
