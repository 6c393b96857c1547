//! Writes and lists a directory, which nodes with different user ids may share.
//!
//! Whoever may write the directory itself gets access to all that is created in it, and nobody
//! else does. That holds for all users of the machine only if the archive is encrypted.

use crate::archive::encryption::Encryption;
use crate::runtime::private;
use object_store::PutMode;
use object_store::path::PathPart;
use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use tempfile::Builder;

/// Begins the name of an unfinished upload.
const UNFINISHED: &str = "#";

#[derive(Clone)]
pub(super) struct Directory {
    pub(super) path: PathBuf,
    #[cfg_attr(not(unix), allow(unused, reason = "only modes depend on it"))]
    is_encrypted: bool,
}

impl Directory {
    pub(super) fn new(path: &str, encryption: &Encryption) -> io::Result<Self> {
        Ok(Self { path: resolve(path)?, is_encrypted: matches!(encryption, Encryption::Key(_)) })
    }

    /// Writes an object, atomically and durably. Returns `false` if it exists, and `mode` is to
    /// create it.
    pub(super) fn write(&self, path: &str, object: &[u8], mode: &PutMode) -> io::Result<bool> {
        let path = self.path.join(path);
        let folder = path.parent().expect("it is in the directory");
        self.create_folder(folder)?;

        let create = |path: &Path| private::options().write(true).create_new(true).open(path);
        let mut file = Builder::new().prefix(UNFINISHED).make_in(folder, create)?;
        self.share(file.path());
        file.write_all(object)?;
        file.as_file().sync_all()?;

        let renamed = if *mode == PutMode::Create {
            file.persist_noclobber(&path)
        } else {
            file.persist(&path)
        };
        match renamed.map_err(io::Error::from) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(false),
            renamed => renamed.and_then(|_| sync_folder(folder)).map(|()| true),
        }
    }

    /// Creates `folder` and its parents, if they are missing.
    fn create_folder(&self, folder: &Path) -> io::Result<()> {
        let Some(parent) = folder.parent() else { return Ok(()) };
        let is_inside = parent.starts_with(&self.path);
        if is_inside || !parent.exists() {
            self.create_folder(parent)?;
        }

        if !folder.exists() {
            private::create_dir_all(folder)?;
            sync_folder(parent)?;
        }
        if is_inside {
            self.share(folder);
        }
        Ok(())
    }

    /// Gives those who may write the directory access to `path`. Only its owner can do that, and
    /// some file systems have no modes, so a failure is ignored.
    #[cfg(unix)]
    fn share(&self, path: &Path) {
        use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
        const STICKY: u32 = 0o1000;

        let (Ok(root), Ok(entry)) = (self.path.metadata(), path.metadata()) else { return };
        let access = if entry.is_dir() { 0o7 } else { 0o6 };

        let mut mode = entry.mode();
        if root.mode() & STICKY == 0 {
            let has_group =
                || entry.gid() == root.gid() || chown(path, None, Some(root.gid())).is_ok();
            if root.mode() & 0o020 != 0 && has_group() {
                mode |= access << 3;
            }
            if root.mode() & 0o002 != 0 && self.is_encrypted {
                mode |= access << 3 | access;
            }
        }

        if mode != entry.mode() {
            let _ = fs::set_permissions(path, fs::Permissions::from_mode(mode));
        }
    }

    #[cfg(not(unix))]
    fn share(&self, _path: &Path) {}

    /// Returns the names of the entries of `folder` that are `wanted`. A listing of `object_store`
    /// would fail because of a single name that is not valid for an object.
    pub(super) fn list(
        &self,
        folder: &str,
        wanted: fn(&Metadata) -> bool,
    ) -> io::Result<Vec<String>> {
        let entries = match fs::read_dir(self.path.join(folder)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };

        let mut names = Vec::new();
        for entry in entries {
            let entry = entry?;
            let Ok(name) = entry.file_name().into_string() else { continue };

            if name.contains(UNFINISHED) || PathPart::parse(&name).is_err() {
                continue;
            }

            match fs::metadata(entry.path()) {
                Ok(metadata) if wanted(&metadata) => names.push(name),
                // Another replica may have deleted it meanwhile.
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        Ok(names)
    }
}

fn sync_folder(folder: &Path) -> io::Result<()> {
    if cfg!(unix) { File::open(folder)?.sync_all() } else { Ok(()) }
}

/// Returns an absolute path without `..`. Its last parts need not exist.
fn resolve(path: &str) -> io::Result<PathBuf> {
    let path = std::path::absolute(path)?;

    // Only the part up to the last `..` is canonicalized, because that requires it to exist.
    let Some(head) = path.ancestors().find(|ancestor| ancestor.ends_with("..")) else {
        return Ok(path);
    };

    let tail = path.strip_prefix(head).expect("an ancestor is a prefix");
    Ok(head.canonicalize()?.join(tail))
}
