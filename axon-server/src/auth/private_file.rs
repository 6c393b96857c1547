//! Reads files that other users must not be able to read.
//!
//! Only the owner may have access, except that the group may read a file of root. That is how
//! Kubernetes and systemd hand a secret to a service that does not run as root.

use crate::wire::describe_path;
use std::fs::{File, Metadata};
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Reads a file that has a secret of `min` to `max` bytes, and perhaps a final newline.
///
/// # Errors
/// One line without the content, if the file cannot be read, is accessible to others or has a wrong
/// length.
pub fn read_private(file: &Path, min: usize, max: usize) -> Result<Vec<u8>, String> {
    let path = describe_path(file);
    let unreadable = |error: std::io::Error| format!("{path} cannot be read: {error}");

    // Check the file that was opened: the path may point to another one by now.
    let opened = File::open(file).map_err(unreadable)?;
    check_mode(file, &opened.metadata().map_err(unreadable)?)?;

    // Allow for a newline of two bytes, and one more byte to detect a file that is too long.
    let mut bytes = Vec::new();
    opened.take(max as u64 + 3).read_to_end(&mut bytes).map_err(unreadable)?;
    let newline = if bytes.ends_with(b"\r\n") { 2 } else { usize::from(bytes.ends_with(b"\n")) };

    let remedy = format!("generate a value with openssl rand -hex 32 > {path}");
    match bytes.len() - newline {
        0 => Err(format!("{path} is empty: {remedy}")),
        got if got < min => {
            Err(format!("{path} has {got} bytes, but at least {min} are required: {remedy}"))
        }
        got if got > max => Err(format!("{path} is larger than {max} bytes: check the path")),
        _ => Ok(bytes),
    }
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
