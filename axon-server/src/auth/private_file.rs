//! Reads files that other users must not be able to read.
//!
//! Only the owner may have access, except that the group may read a file of root. That is how
//! Kubernetes and systemd hand a secret to a service that does not run as root.

use crate::wire::describe_path;
use rustix::process::geteuid;
use std::fs::{File, Metadata};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// More than any file of credentials has.
const BYTES_MAX: u64 = 16 << 10;

/// Reads a file that has a secret.
///
/// # Errors
/// One line without the content, if the file cannot be read, is accessible to others or is too
/// large.
pub fn read_private(file: &Path) -> Result<Vec<u8>, String> {
    let path = describe_path(file);
    let unreadable = |error: io::Error| {
        let owner = describe_owner(file).filter(|_| error.kind() == ErrorKind::PermissionDenied);
        format!("{path} cannot be read: {}", owner.unwrap_or_else(|| error.to_string()))
    };

    // Check the file that was opened: the path may point to another one by now.
    let opened = File::open(file).map_err(unreadable)?;
    check_mode(file, &opened.metadata().map_err(unreadable)?)?;

    let mut bytes = Vec::new();
    opened.take(BYTES_MAX + 1).read_to_end(&mut bytes).map_err(unreadable)?;
    if bytes.len() as u64 > BYTES_MAX {
        return Err(format!("{path} is larger than {BYTES_MAX} bytes: check the path"));
    }
    Ok(bytes)
}

/// Says who owns `path`, unless that is the user of this process.
#[must_use]
pub fn describe_owner(path: &Path) -> Option<String> {
    let name = |id: u32| if id == 0 { "root".into() } else { format!("user {id}") };
    let owner = path.metadata().ok()?.uid();
    let user = geteuid().as_raw();
    if owner == user {
        return None;
    }
    Some(format!("it belongs to {}, but this process runs as {}", name(owner), name(user)))
}

/// Rejects a file that other users have access to.
fn check_mode(file: &Path, metadata: &Metadata) -> Result<(), String> {
    const GROUP_AND_OTHERS: u32 = 0o077;
    const GROUP_READ: u32 = 0o040;

    let mode = metadata.mode() & 0o777;
    let is_owned_by_root = metadata.uid() == 0;
    let forbidden =
        if is_owned_by_root { GROUP_AND_OTHERS & !GROUP_READ } else { GROUP_AND_OTHERS };
    if mode & forbidden == 0 {
        return Ok(());
    }

    let path = file.display();
    let or_mount = if is_owned_by_root { ", or mount it with mode 0440" } else { "" };
    Err(format!(
        "{path} is accessible to other users (mode {mode:03o}): run chmod 600 {path}{or_mount}"
    ))
}
