//! Reads the cluster's secret and the token.
//!
//! Both come from files that other users cannot read, never from the command line, which every user
//! of the machine can see. Errors contain a remedy, but never the content of a file.

use super::ArgsError;
use crate::auth::guard::{BearerToken, is_user_token};
use crate::auth::read_private;
use axon_core::config::Secret;
use axon_core::serve::{SecretFile, decode_text};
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

/// Reads the cluster's secret.
///
/// # Errors
/// One line without the content.
pub fn secret(file: &Path) -> Result<Secret, String> {
    Secret::new(read_private(file)?).map_err(|error| format!("{} {}", file.display(), error.reason))
}

/// Reads the secret from the file of `--secret-file`.
pub(super) fn given_secret(file: &Path) -> Result<Secret, ArgsError> {
    secret(file).map_err(|error| ArgsError::Usage(format!("--secret-file: {error}")))
}

/// Reads the token from `file`, or from `variable`, the value of the environment variable `name`.
///
/// Returns the token and its text, which lacks the token that is only accepted during a rotation.
///
/// # Errors
/// One line, if both are given or the token is invalid.
pub fn token(
    file: Option<&Path>,
    name: &str,
    variable: Option<OsString>,
) -> Result<Option<(BearerToken, String)>, String> {
    match (file, variable) {
        (None, None) => Ok(None),
        (Some(_), Some(_)) => {
            Err(format!("--token-file and {name} are both set: use only one of them"))
        }
        (Some(file), None) => {
            token_in_file(file).map(Some).map_err(|error| format!("--token-file: {error}"))
        }
        (None, Some(text)) => parse_token(text.as_encoded_bytes())
            .map(Some)
            .map_err(|error| format!("{name} {error}")),
    }
}

/// Reads a token and its text from `file`.
///
/// # Errors
/// One line without the content.
pub fn token_in_file(file: &Path) -> Result<(BearerToken, String), String> {
    parse_token(&read_private(file)?).map_err(|reason| format!("{} {reason}", file.display()))
}

fn parse_token(bytes: &[u8]) -> Result<(BearerToken, String), String> {
    let text = decode_text(bytes)?;
    let SecretFile { current, accepted, .. } = SecretFile::parse(text.as_bytes())?;
    let [current, accepted] = [current, accepted.unwrap_or(current)].map(String::from_utf8_lossy);

    if current.starts_with(['#', ';']) {
        return Err("has a token that is commented out".into());
    }
    if is_user_token(&current) || is_user_token(&accepted) {
        return Err("is a user's token, but the token of a node grants full access: use the one \
                    that the other nodes have"
            .into());
    }
    let (Some(token), Some(other)) = (BearerToken::new(&current), BearerToken::new(&accepted))
    else {
        return Err(format!(
            "must have {} to {} printable ASCII characters without spaces, as openssl rand -hex 32 \
             prints them",
            BearerToken::BYTES_MIN,
            BearerToken::BYTES_MAX
        ));
    };
    Ok((token.or(&other), current.into_owned()))
}
