//! What an error of `object_store` means. Its variants tell only the status, and several statuses
//! have more than one meaning.

use crate::archive::error::ArchiveError;
use object_store::{Error, RetryError};
use std::error::Error as StdError;
use std::{io, iter};

/// The longest description of an error, which may quote a whole response.
const DESCRIPTION_CHARS_MAX: usize = 600;

/// The codes with which S3 answers 400 to a request that may succeed the next time.
const PASSING_CODES: [&str; 4] = ["BadDigest", "ExpiredToken", "IncompleteBody", "RequestTimeout"];

/// Without this error, missing credentials would look like a failure of the bucket's network.
#[derive(Debug, thiserror::Error)]
#[error("{} ({cause})", if *.were_found {
    "cannot renew the credentials"
} else {
    "no credentials found: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, add them to \
     ~/.aws/credentials, or attach an IAM role to the machine"
})]
pub(super) struct NoCredentials {
    /// Whether there have been any before.
    pub(super) were_found: bool,
    pub(super) cause: String,
}

/// Reports whether the object does not exist. A missing bucket, or a proxy without a route, answers
/// 404 too.
pub(super) fn means_absent(error: &Error) -> bool {
    let is_about_object = |(_, body): (u16, &str)| body.is_empty() || has_code(body, "NoSuchKey");
    matches!(error, Error::NotFound { .. }) && response(error).is_none_or(is_about_object)
}

/// Reports whether a conditional write has found an object. A conflict with another request has
/// the same variant, but the object may not exist.
pub(super) fn means_existing(error: &Error) -> bool {
    matches!(error, Error::AlreadyExists { .. }) && !matches!(response(error), Some((409, _)))
}

/// Tells a failure that may pass from one that needs an operator.
pub(super) fn classify(error: &Error) -> ArchiveError {
    let description = describe(error);
    let needs_operator = match response(error) {
        Some((400, body)) => !PASSING_CODES.iter().any(|code| has_code(body, code)),
        Some((404, body)) => has_code(body, "NoSuchBucket"),
        Some((408 | 409 | 429, _)) => false,
        Some((status, _)) => matches!(status, 300..=499 | 501),
        None => {
            let is_refused = |error: &io::Error| error.kind() == io::ErrorKind::PermissionDenied;
            // S3 redirects a request for another region, and `object_store` hides that status.
            description.contains("incorrectly configured region")
                || cause(error).is_some_and(is_refused)
        }
    };

    match cause::<NoCredentials>(error) {
        Some(missing) if missing.were_found => ArchiveError::Unavailable(missing.to_string()),
        Some(missing) => ArchiveError::Denied(missing.to_string()),
        None if description.contains("invalid peer certificate") => ArchiveError::Denied(format!(
            "{description}; AWS_CA_BUNDLE must have the CA that has signed the bucket's \
             certificate, and that certificate must not be a CA itself"
        )),
        None if needs_operator => ArchiveError::Denied(description),
        None => ArchiveError::Unavailable(description),
    }
}

/// Returns one line with `error` and its root cause, such as a refused connection.
pub(super) fn describe(error: &Error) -> String {
    let text = error.to_string();
    let root = chain(error).last().map(ToString::to_string).unwrap_or_default();

    let line = if text.contains(&root) { text } else { format!("{text}: {root}") };
    line.chars().filter(|character| !character.is_control()).take(DESCRIPTION_CHARS_MAX).collect()
}

/// Returns the status and the body of the response that has caused `error`.
fn response(error: &Error) -> Option<(u16, &str)> {
    let request = cause::<RetryError>(error)?;
    Some((request.status()?.as_u16(), request.body().unwrap_or_default()))
}

fn has_code(body: &str, code: &str) -> bool {
    body.contains(&format!("<Code>{code}</Code>"))
}

fn cause<T: StdError + 'static>(error: &Error) -> Option<&T> {
    chain(error).find_map(|cause| cause.downcast_ref())
}

fn chain(error: &Error) -> impl Iterator<Item = &(dyn StdError + 'static)> {
    iter::successors(Some(error as &dyn StdError), |&error| error.source())
}
