//! Reads files that other users must not be able to read.
//!
//! Only the owner has access, but the group may read a file of root. That is how Kubernetes and systemd
//! hand a secret to a service that does not run as root.

use std::fs::File;
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Reads a secret of `min` to `max` bytes from a file, without a final newline.
///
/// # Errors
/// One line without the content, if the file cannot be read, is accessible to others or has a wrong length.
pub fn read_private(file: &Path, min: usize, max: usize) -> Result<Vec<u8>, String> {
    let path = file.display();
    let invalid = |reason: String| format!("{path} {reason}");
    let unreadable = |error: std::io::Error| invalid(format!("cannot be read: {error}"));
    let mut opened = File::open(file).map_err(unreadable)?;
    // The mode of the opened file: the path may point to another one by now.
    let metadata = opened.metadata().map_err(unreadable)?;
    let (mode, is_roots) = (metadata.mode(), metadata.uid() == 0);
    if mode & if is_roots { 0o037 } else { 0o077 } != 0 {
        let mounted = if is_roots { ", or mount it with mode 0440" } else { "" };
        return Err(invalid(format!(
            "is accessible to other users (mode {:03o}): run chmod 600 {path}{mounted}",
            mode & 0o777
        )));
    }
    let mut bytes = Vec::new();
    // Includes a newline of two bytes, and one more byte to detect a file that is too long.
    (&mut opened).take(max as u64 + 3).read_to_end(&mut bytes).map_err(unreadable)?;
    let newline = if bytes.ends_with(b"\r\n") { 2 } else { usize::from(bytes.ends_with(b"\n")) };
    bytes.truncate(bytes.len() - newline);
    match bytes.len() {
        0 => Err(invalid(format!("is empty: generate a value with openssl rand -hex 32 > {path}"))),
        got if got < min => Err(invalid(format!(
            "has {got} bytes, at least {min} are needed: generate a value with openssl rand -hex 32 > {path}"
        ))),
        got if got > max => Err(invalid(format!("has more than {max} bytes: check the path"))),
        _ => Ok(bytes),
    }
}
