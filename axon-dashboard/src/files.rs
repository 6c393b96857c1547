//! Durable and private file operations, and the rotation of logs.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// Returns `None` when the file or directory does not exist.
pub fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Writes `bytes` to `path`, durably and atomically. Only the owner may read the file.
pub fn replace_file(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let aside = path.with_added_extension("tmp");
    let mut file =
        OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&aside)?;
    file.write_all(bytes)?;
    // Before the rename: otherwise the name may survive a crash and the bytes not.
    file.sync_all()?;
    fs::rename(&aside, path)?;
    sync_directory(path.parent().unwrap_or(Path::new(".")))
}

/// Makes the names in `directory` durable.
pub fn sync_directory(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

/// Creates a directory that only its owner can enter, and its parents.
pub fn private_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Renames the files of a log with these numbers to the next number.
pub fn shift(path: &Path, numbers: Range<u32>) -> io::Result<()> {
    for number in numbers.rev() {
        if_exists(fs::rename(old(path, number), old(path, number + 1)))?;
    }
    Ok(())
}

/// Returns the path of an older file of the log at `path`; 0 is the log itself.
pub fn old(path: &Path, number: u32) -> PathBuf {
    match number {
        0 => path.to_path_buf(),
        number => path.with_added_extension(number.to_string()),
    }
}
