//! Notices when a file changes.

use super::input::is_stream;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// A file that may be replaced.
#[derive(Debug, Clone)]
pub struct WatchedFile {
    path: PathBuf,
    /// The version at the last check; `None` if the file was missing.
    seen: Option<FileVersion>,
    /// A pipe can be read only once, so it never counts as changed.
    is_pipe: bool,
}

/// The metadata that changes when a file is written or replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct FileVersion {
    inode: u64,
    bytes: u64,
    ctime_seconds: i64,
    ctime_nanos: i64,
}

impl FileVersion {
    fn of(path: &Path) -> Option<Self> {
        let metadata = fs::metadata(path).ok()?;
        Some(Self {
            inode: metadata.ino(),
            bytes: metadata.len(),
            ctime_seconds: metadata.ctime(),
            ctime_nanos: metadata.ctime_nsec(),
        })
    }
}

impl WatchedFile {
    /// Starts to watch a file. Call it before the file is read, so that no change is missed.
    #[must_use]
    pub fn new(path: PathBuf) -> Self {
        let seen = FileVersion::of(&path);
        let is_pipe = is_stream(&path);
        Self { path, seen, is_pipe }
    }

    /// Returns where the file is.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Makes the file count as changed at the next check.
    pub fn mark_changed(&mut self) {
        self.seen = None;
    }

    /// Returns whether the file has changed or disappeared since the last call. Each change is
    /// returned only once.
    pub fn take_change(&mut self) -> bool {
        let found = FileVersion::of(&self.path);
        let changed = !self.is_pipe && found != self.seen;
        self.seen = found;
        changed
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn a_change_is_noticed_once() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        let mut file = WatchedFile::new(path.clone());
        assert!(!file.take_change(), "it is missing");

        fs::write(&path, "one").unwrap();
        assert!(file.take_change());
        assert!(!file.take_change());

        fs::write(path.with_extension("new"), "two").unwrap();
        fs::rename(path.with_extension("new"), &path).unwrap();
        assert!(file.take_change());

        fs::remove_file(&path).unwrap();
        assert!(file.take_change());
        fs::write(&path, "two").unwrap();
        assert!(file.take_change());
    }
}
