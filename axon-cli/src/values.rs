//! Keys, times and durations: as arguments, and as text.
//!
//! A time must have an offset, and is printed in UTC. So it means the same when it is pasted on
//! another machine, and can be compared with the logs of the nodes.

use crate::failure::{Failure, FailureCode};
use axon_core::serve::{parse_duration, parse_time};
use axon_core::{Bytes, Error, KeyValue, KeyVersion, ParseError, Revision, Snapshot, Store};
use axon_server::cli::notation::is_invisible;
use std::ffi::OsString;
use std::fmt::{self, Display, Write};
use std::ops::Deref;
use std::os::unix::ffi::OsStringExt;
use std::str::FromStr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// A key, a prefix or a value: any bytes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Raw(pub Bytes);

impl From<OsString> for Raw {
    fn from(argument: OsString) -> Self {
        Self(argument.into_vec().into())
    }
}

impl Deref for Raw {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl AsRef<[u8]> for Raw {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

/// Formats the bytes as one word for a shell.
impl Display for Raw {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&quoted(self))
    }
}

/// Reports whether `character` is a control character, or changes the direction of text.
pub fn controls_terminal(character: char) -> bool {
    character.is_control() || matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Returns `bytes` as text that cannot control a terminal. Only the control characters in `kept`
/// are not escaped.
pub fn escaped_except(bytes: &[u8], kept: &[char]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            if controls_terminal(character) && !kept.contains(&character) {
                text.extend(character.escape_default());
            } else {
                text.push(character);
            }
        }
        write!(text, "{}", chunk.invalid().escape_ascii()).expect("writing to a string succeeds");
    }
    text
}

/// Returns `bytes` as one line of text.
pub fn escaped(bytes: impl AsRef<[u8]>) -> String {
    escaped_except(bytes.as_ref(), &[])
}

/// Formats a key for display. Like `ls`, this quotes only the keys that a person or a shell would
/// misread otherwise, such as a key with a trailing space or a backslash.
pub fn key_text(key: impl AsRef<[u8]>) -> String {
    const SHELL_SYNTAX: &str = " '\"\\$`*?[]{}()<>|&;!#~";

    let key = key.as_ref();
    let needs_quotes =
        |character: char| SHELL_SYNTAX.contains(character) || is_invisible(character);
    match std::str::from_utf8(key) {
        Ok(text) if !text.contains(needs_quotes) => text.to_owned(),
        _ => quoted(key),
    }
}

/// Returns `bytes` as one word for a shell. Bytes that are not printable are written as `$'...'`,
/// which not every shell knows.
pub fn quoted(bytes: &[u8]) -> String {
    if let Ok(text) = std::str::from_utf8(bytes)
        && !text.contains(is_invisible)
        && let Ok(word) = shlex::try_quote(text)
    {
        return word.into();
    }
    format!("$'{}'", bytes.escape_ascii())
}

/// Percent-encodes `bytes` for a path or a query.
pub fn encoded(bytes: &(impl AsRef<[u8]> + ?Sized)) -> impl Display {
    percent_encoding::percent_encode(bytes.as_ref(), percent_encoding::NON_ALPHANUMERIC)
}

/// Returns a number with its noun.
pub fn counted(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Formats a size for people, rounded.
pub fn size(bytes: u64) -> String {
    bytesize::ByteSize(bytes).to_string()
}

/// Returns a time in the form that [`time`] parses.
pub fn timestamp(time: SystemTime) -> String {
    // A node may report any number, but years have four digits.
    let end_of_year_9999 = UNIX_EPOCH + Duration::from_secs(253_402_300_799);
    humantime::format_rfc3339_millis(time.clamp(UNIX_EPOCH, end_of_year_9999)).to_string()
}

/// Parses a time: how long ago, or RFC 3339.
pub fn time(text: &str) -> Result<SystemTime, ParseError> {
    parse_time(text, SystemTime::now())
}

/// Parses a duration of up to ten years. A number without a unit is in seconds.
pub fn duration(text: &str) -> Result<Duration, String> {
    const TEN_YEARS: Duration = Duration::from_hours(10 * 366 * 24);

    let seconds = text.trim().parse().map(Duration::from_secs);
    match seconds.or_else(|_| parse_duration(text)) {
        Ok(duration) if duration <= TEN_YEARS => Ok(duration),
        Ok(_) => Err("expected a duration of at most ten years".into()),
        Err(error) => Err(error.to_string()),
    }
}

/// A point in the history.
#[derive(Debug, Clone, Copy)]
pub enum Moment {
    Revision(Revision),
    Time(SystemTime),
}

impl FromStr for Moment {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if let Ok(number) = text.parse() {
            return Ok(Self::Revision(Revision(number)));
        }
        let expected =
            "expected a revision, or a time such as 10m (ago) or 2030-01-31T14:05:00+01:00";
        time(text).map(Self::Time).map_err(|_| expected)
    }
}

impl Moment {
    /// Returns the revision that was current then.
    pub async fn revision(self, store: &Store) -> Result<Revision, Failure> {
        match self {
            Self::Revision(revision) => Ok(revision),
            Self::Time(time) => store.revision_at(time).await.map_err(failure_at_time),
        }
    }

    /// Fails if it is a revision after the next one. Nothing would be found from there on, and it
    /// may be meant as a Unix time.
    pub async fn check_begun(self, store: &Store) -> Result<(), Failure> {
        let Self::Revision(revision) = self else { return Ok(()) };
        let current = store.snapshot().await?.revision();
        if revision <= current.next() {
            return Ok(());
        }

        let failure = FailureCode::Usage
            .because(format!("{revision} is a future revision: the store is at {current}"));
        let seconds =
            u32::try_from(revision.0).ok().map(|seconds| Duration::from_secs(seconds.into()));
        let hint = seconds.map(|since| {
            format!("if you mean a Unix time, write {}", timestamp(UNIX_EPOCH + since))
        });
        Err(Failure { hint, ..failure })
    }
}

/// Returns the failure of a call that was given a time. If that time is compacted, the revision in
/// the `error` is a guess: it means nothing to the user, and must not be read instead.
pub fn failure_at_time(error: Error) -> Failure {
    if matches!(error, Error::Compacted { .. }) {
        return Failure { message: "the history does not go back that far".into(), ..error.into() };
    }
    error.into()
}

/// Returns the store as it was `at` that moment, or as it is.
pub async fn snapshot(store: &Store, at: Option<Moment>) -> Result<Snapshot, Failure> {
    match at {
        Some(moment) => Ok(store.snapshot_at(moment.revision(store).await?).await?),
        None => Ok(store.snapshot().await?),
    }
}

/// Returns `key` as it was `at` that moment, or as it is.
pub async fn key_at(
    store: &Store,
    key: &Raw,
    at: Option<Moment>,
) -> Result<Option<KeyValue>, Failure> {
    let Some(moment) = at else { return Ok(store.get(key).await?) };

    match store.snapshot_at(moment.revision(store).await?).await {
        Ok(snapshot) => Ok(snapshot.get(key).await?),
        Err(error) => Ok(oldest_version(store, key, error).await?.key_value),
    }
}

/// Returns the last `limit` versions that `key` had `at` that moment, or has now, newest first.
pub async fn versions_at(
    store: &Store,
    key: &Raw,
    at: Option<Moment>,
    limit: usize,
) -> Result<Vec<KeyVersion>, Failure> {
    let snapshot = match at {
        Some(moment) => store.snapshot_at(moment.revision(store).await?).await,
        None => store.snapshot().await,
    };

    match snapshot {
        Ok(snapshot) => Ok(snapshot.history(key, None, limit).await?),
        Err(error) => Ok(vec![oldest_version(store, key, error).await?]),
    }
}

/// Returns the oldest version of `key` if `error` says that its revision is compacted, and else
/// fails with `error`.
///
/// Compaction keeps the version that was current then, so the history lists it. Its revision must
/// work for this key, although the store cannot be read there.
async fn oldest_version(store: &Store, key: &Raw, error: Error) -> Result<KeyVersion, Error> {
    let Error::Compacted { requested, .. } = error else { return Err(error) };

    let mut versions = store.snapshot().await?.history(key, Some(requested.next()), 1).await?;
    versions.pop().filter(|version| version.revision == requested).ok_or(error)
}
