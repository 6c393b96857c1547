//! Reads the cluster's secret and the token.
//!
//! Both come from files that other users cannot read, never from the command line, which every user
//! of the machine can see. Errors contain a remedy, but never the content of a file.

use super::ArgsError;
use crate::auth::guard::{BearerToken, is_user_token};
use crate::auth::read_private;
use axon_core::config::Secret;
use axon_core::serve::{decode_text, secret_lines};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;

/// The variable that can contain the token.
pub(crate) const TOKEN_VARIABLE: &str = "AXON_TOKEN";

/// Returns `environment` without a user's token in [`TOKEN_VARIABLE`]. That is meant for clients,
/// which read the same variable.
pub(super) fn without_user_token(
    environment: &BTreeMap<OsString, OsString>,
) -> BTreeMap<OsString, OsString> {
    let mut environment = environment.clone();
    environment
        .retain(|name, text| name != TOKEN_VARIABLE || !is_user_token(&text.to_string_lossy()));
    environment
}

/// Reads the cluster's secret: one line, or two during a rotation.
///
/// # Errors
/// One line without the content.
pub fn secret(file: &Path) -> Result<Secret, String> {
    let two_lines_max = 2 * Secret::BYTES_MAX + "\r\n".len();
    let bytes = read_private(file, Secret::BYTES_MIN, two_lines_max)?;
    Secret::new(bytes).map_err(|error| format!("{} {}", file.display(), error.reason))
}

/// Reads the secret from the file of `--secret-file`.
pub(super) fn given_secret(file: &Path) -> Result<Secret, ArgsError> {
    secret(file).map_err(|error| ArgsError::Usage(format!("--secret-file: {error}")))
}

/// Reads the token from `file`, or from `variable`, the value of the environment variable `name`.
///
/// Returns the token and its text. During a rotation there is a second line, which is valid as well
/// but not part of the returned text.
///
/// # Errors
/// One line, if both are given or the token is invalid.
pub fn token(
    file: Option<&Path>,
    name: &str,
    variable: Option<OsString>,
) -> Result<Option<(BearerToken, String)>, ArgsError> {
    let usage = |line: String| Err(ArgsError::Usage(line));
    let (source, bytes) = match (file, variable) {
        (None, None) => return Ok(None),
        (Some(_), Some(_)) => {
            return usage(format!("--token-file and {name} are both set: use only one of them"));
        }
        (Some(file), None) => {
            let bytes = read_private(file, BearerToken::BYTES_MIN, BearerToken::BYTES_MAX)
                .map_err(|error| ArgsError::Usage(format!("--token-file: {error}")))?;
            ("--token-file", bytes)
        }
        (None, Some(text)) => (name, text.into_encoded_bytes()),
    };

    let unusable = |reason| ArgsError::Usage(format!("{source} {reason}"));
    let text = decode_text(&bytes).map_err(unusable)?;
    let (first, second) = match secret_lines(&text).map_err(unusable)?[..] {
        [only] => (only, only),
        [first, second] => (first, second),
        _ => return Err(unusable("has more than two lines")),
    };

    if is_user_token(first) || is_user_token(second) {
        return usage(format!(
            "{source}: this is a user's token, but the token of a node grants full access: \
             generate another one with openssl rand -hex 32"
        ));
    }
    let (Some(token), Some(other)) = (BearerToken::new(first), BearerToken::new(second)) else {
        return usage(format!(
            "{source}: a token must be {} to {} printable ASCII characters, without spaces: \
             generate one with openssl rand -hex 32",
            BearerToken::BYTES_MIN,
            BearerToken::BYTES_MAX
        ));
    };
    Ok(Some((token.or(&other), first.to_owned())))
}

/// Reads the token from `file`.
pub(crate) fn token_in_file(file: &Path) -> Result<BearerToken, ArgsError> {
    let read = token(Some(file), TOKEN_VARIABLE, None)?;
    let (token, _text) = read.expect("a file has a token, or is an error");
    Ok(token)
}
