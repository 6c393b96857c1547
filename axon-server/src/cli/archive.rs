//! The flags of the archive, which `axon-server` and `axon` share. Each error is one line.

use super::input::parse_path;
use crate::auth::read_private;
use axon_core::archive::{Archive, Encryption, Key};
use axon_core::serve::decode_text;
use std::path::Path;

/// Reads the file of `--archive-key-file`.
pub fn key(file: &Path) -> Result<Key, String> {
    let invalid = |reason: String| format!("--archive-key-file: {reason}");
    let unusable = |reason: &str| invalid(format!("{} {reason}", file.display()));

    let bytes = read_private(file).map_err(invalid)?;
    let text = decode_text(&bytes).map_err(unusable)?;
    Key::new(&*text).map_err(|error| unusable(&error.reason))
}

/// Returns the archive of `--archive`, `--archive-key-file` and `--archive-plaintext`.
pub fn open(url: &str, key_file: Option<&Path>, plaintext: bool) -> Result<Archive, String> {
    let encryption = match (key_file, plaintext) {
        (Some(file), false) => key(file)?.into(),
        (None, true) => Encryption::Plaintext,
        (Some(_), true) => {
            return Err("--archive-plaintext conflicts with --archive-key-file".into());
        }
        (None, false) => {
            return Err("the archive needs --archive-key-file FILE, or --archive-plaintext for no encryption".into());
        }
    };
    let is_plain_url = url.starts_with("s3://") && url.trim() == url;
    if !is_plain_url {
        parse_path(url).map_err(|reason| format!("--archive: {reason}"))?;
    }
    Archive::open(url, encryption).map_err(|error| format!("--archive: {}", error.reason))
}
