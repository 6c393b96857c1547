//! A disk that can be filled: a small tmpfs over a directory. Mounting needs root, or a user
//! namespace.

use super::{Check, command};
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};

/// A mounted file system. It is unmounted when dropped.
pub struct Mount {
    directory: PathBuf,
}

impl Mount {
    /// Mounts a file system of `mib` MiB over an empty directory.
    pub fn over(directory: &Path, mib: usize) -> Check<Self> {
        let options = format!("size={mib}m,mode=0700");
        let directory_text = directory.to_string_lossy();
        command("mount", &["-t", "tmpfs", "-o", &options, "tmpfs", &directory_text])?;
        Ok(Self { directory: directory.to_owned() })
    }

    fn filler(&self) -> PathBuf {
        self.directory.join("filler")
    }

    /// Fills the file system to the last byte.
    pub fn fill(&self) -> Check {
        let file = File::create(self.filler());
        let mut file = file.map_err(|error| format!("{}: {error}", self.directory.display()))?;
        // Write until it fails, in ever smaller blocks.
        for block in [1 << 20, 4 << 10, 1] {
            while file.write_all(&vec![7; block]).is_ok() {}
        }
        Ok(())
    }

    /// Frees the space that [`fill`](Self::fill) took.
    pub fn free(&self) -> Check {
        fs::remove_file(self.filler())
            .map_err(|error| format!("{}: {error}", self.directory.display()))
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        let _ = command("umount", &["-l", &self.directory.to_string_lossy()]);
    }
}
