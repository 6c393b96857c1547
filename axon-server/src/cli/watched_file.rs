//! Notices when a file changes.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// A file that may be replaced.
#[derive(Debug, Clone)]
pub struct WatchedFile {
    path: PathBuf,
    /// Its inode, length and time of change, in seconds and nanoseconds; `None` if it is missing.
    seen: Option<(u64, u64, i64, i64)>,
}

impl WatchedFile {
    /// Observes the file from now on. Create it before the file is read: then no change is missed.
    #[must_use]
    pub fn new(path: PathBuf) -> Self {
        let mut file = Self { path, seen: None };
        file.has_changed();
        file
    }

    /// Returns where the file is.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Lets the file count as changed at the next check.
    pub fn forget(&mut self) {
        self.seen = None;
    }

    /// Reports whether the file exists and has changed since the last call.
    pub fn has_changed(&mut self) -> bool {
        let found = fs::metadata(&self.path).ok();
        let found =
            found.map(|found| (found.ino(), found.len(), found.ctime(), found.ctime_nsec()));
        let changed = found != self.seen && found.is_some();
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
        assert!(!file.has_changed(), "it is missing");
        fs::write(&path, "one").unwrap();
        assert!(file.has_changed());
        assert!(!file.has_changed());
        fs::write(path.with_extension("new"), "two").unwrap();
        fs::rename(path.with_extension("new"), &path).unwrap();
        assert!(file.has_changed());
        fs::remove_file(&path).unwrap();
        assert!(!file.has_changed(), "what was read stays in use");
        fs::write(&path, "two").unwrap();
        assert!(file.has_changed());
    }
}
