//! Reads the cluster's secret and the token.
//!
//! Both come from files that only their owner can read, never from the command line, which every user of the
//! machine can read. Errors contain a remedy but never the content of a file.

use super::ArgsError;
use crate::Token;
use axon_core::config::Secret;
use std::ffi::OsString;
use std::fs::File;
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// The variable that can contain the token.
pub(crate) const TOKEN_VARIABLE: &str = "AXON_TOKEN";

/// Reads the cluster's secret: one line, or two while it is replaced.
///
/// # Errors
/// One line without the content.
pub fn secret(file: &Path) -> Result<Secret, String> {
    let bytes = read_private(file, Secret::BYTES_MIN, 2 * Secret::BYTES_MAX + 2)?;
    Secret::new(bytes).map_err(|error| format!("{} {}", file.display(), error.reason))
}

/// Reads the secret from the file of `--secret-file`.
pub(super) fn given_secret(file: &Path) -> Result<Secret, ArgsError> {
    secret(file).map_err(|error| ArgsError::Usage(format!("--secret-file: {error}")))
}

/// Reads the token from `file` or from `variable`, whose name is `name`. Returns it with its text. A second line is
/// valid as well, so that clients can change over.
///
/// # Errors
/// One line, if both are given or the token is invalid.
pub fn token(
    file: Option<&Path>,
    name: &str,
    variable: Option<OsString>,
) -> Result<Option<(Token, String)>, ArgsError> {
    let usage = |line: String| Err(ArgsError::Usage(line));
    let (source, text) = match (file, variable) {
        (None, None) => return Ok(None),
        (Some(_), Some(_)) => {
            return usage(format!("--token-file and {name} are both set: use only one of them"));
        }
        (Some(file), None) => {
            let bytes = read_private(file, Token::BYTES_MIN, Token::BYTES_MAX)
                .map_err(|error| ArgsError::Usage(format!("--token-file: {error}")))?;
            ("--token-file", String::from_utf8(bytes).unwrap_or_default())
        }
        (None, Some(text)) => (name, text.into_string().unwrap_or_default()),
    };
    let (first, second) = text.split_once('\n').unwrap_or((&text, &text));
    let first = first.strip_suffix('\r').unwrap_or(first);
    match Token::new(first).zip(Token::new(second)) {
        Some((token, other)) => Ok(Some((token.or(&other), first.to_owned()))),
        None => usage(format!(
            "{source}: a token must have {} to {} visible ASCII characters, without spaces: create one with \
             openssl rand -hex 32",
            Token::BYTES_MIN,
            Token::BYTES_MAX
        )),
    }
}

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
    let mode = opened.metadata().map_err(unreadable)?.permissions().mode();
    if mode & 0o077 != 0 {
        return Err(invalid(format!(
            "is accessible to other users (mode {:03o}): run chmod 600 {path}",
            mode & 0o777
        )));
    }
    let mut bytes = Vec::new();
    // Includes a newline of two bytes, and one more byte to detect a file that is too long.
    (&mut opened).take(max as u64 + 3).read_to_end(&mut bytes).map_err(unreadable)?;
    let newline = if bytes.ends_with(b"\r\n") { 2 } else { usize::from(bytes.ends_with(b"\n")) };
    bytes.truncate(bytes.len() - newline);
    match bytes.len() {
        0 => Err(invalid(format!("is empty: fill it with openssl rand -hex 32 > {path}"))),
        got if got < min => Err(invalid(format!(
            "has {got} bytes, at least {min} are needed: fill it with openssl rand -hex 32 > {path}"
        ))),
        got if got > max => {
            Err(invalid(format!("has more than {max} bytes: is it the right file?")))
        }
        _ => Ok(bytes),
    }
}
