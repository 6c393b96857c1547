//! Durable and private file operations, and the rotation of logs.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// Turns the error that a file or directory does not exist into `None`.
pub fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Writes `bytes` to `path`, durably and atomically. Only the owner may read the file.
pub fn replace_file(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = path.with_added_extension("tmp");
    let mut file =
        OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&temporary)?;
    file.write_all(bytes)?;

    // Sync before the rename. Otherwise a crash may leave the name without the contents.
    file.sync_all()?;
    fs::rename(&temporary, path)?;
    sync_directory(path.parent().unwrap_or(Path::new(".")))
}

/// Makes the names in `directory` durable.
pub fn sync_directory(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

/// Creates a directory that only its owner can enter, and its parents.
pub fn create_private_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Renames each file of the log at `path` with one of these `numbers` to the next higher number.
/// Missing files are skipped.
pub fn shift_rotated(path: &Path, numbers: Range<u32>) -> io::Result<()> {
    for number in numbers.rev() {
        if_exists(fs::rename(rotated_path(path, number), rotated_path(path, number + 1)))?;
    }
    Ok(())
}

/// Returns the path of a rotated file of the log at `path`. Higher numbers are older, and 0 is the
/// current file.
pub fn rotated_path(path: &Path, number: u32) -> PathBuf {
    match number {
        0 => path.to_path_buf(),
        number => path.with_added_extension(number.to_string()),
    }
}
