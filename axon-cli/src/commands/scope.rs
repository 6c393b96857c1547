//! The one way to name many keys: an argument is a key, and `--prefix` makes it a prefix.
//!
//! `--prefix` takes no value, as in `etcdctl`, so it may come before or after the argument. The
//! argument is always literal, so that any key that `ls` prints can be passed on. Only `--match`
//! takes a [`Pattern`].

use crate::failure::{Failure, FailureCode, Result};
use crate::values::{Raw, encoded, quoted};
use axon_core::{Error, KeyRange};
use clap::Args;
use globset::{GlobBuilder, GlobMatcher};
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::str::FromStr;

/// The keys of a command that works on all keys by default.
#[derive(Args)]
#[command(about = None, long_about = None)]
pub struct ScopeArgs {
    /// Include only this key. Default: all keys
    pub key: Option<Raw>,
    /// Include all keys that begin with KEY
    #[arg(long, requires = "key")]
    pub prefix: bool,
}

impl ScopeArgs {
    pub fn range(&self) -> Result<KeyRange> {
        match &self.key {
            None => Ok(KeyRange::all()),
            Some(prefix) if self.prefix => Ok(KeyRange::prefix(prefix)),
            Some(key) if key.is_empty() => Err(Error::EmptyKey.into()),
            Some(key) => Ok(KeyRange::key(key)),
        }
    }

    /// Returns the parameters that select the [`range`](Self::range) in a query.
    pub fn query(&self) -> Result<String> {
        match &self.key {
            None => Ok("prefix=".into()),
            Some(prefix) if self.prefix => Ok(format!("prefix={}", encoded(prefix))),
            Some(key) if key.is_empty() => Err(Error::EmptyKey.into()),
            Some(key) => Ok(format!("start={0}&end={0}%00", encoded(key))),
        }
    }

    /// Returns the failure for a prefix, or a store, without keys.
    pub fn absent(&self) -> Failure {
        match &self.key {
            None => FailureCode::Absent.because("the store has no keys"),
            Some(prefix) => none_below(prefix),
        }
    }
}

/// Lets a command that takes nothing but a prefix accept `--prefix`, like all others.
#[derive(Args, Default)]
#[command(about = None, long_about = None)]
pub struct ImpliedPrefix {
    #[arg(long = "prefix", hide = true)]
    _is_given: bool,
}

/// A glob for whole keys, as in a shell: `*` stays within a folder, and `**` does not.
#[derive(Clone)]
pub struct Pattern {
    matcher: GlobMatcher,
    /// What all matching keys begin with. The cluster sends these keys, and the command filters.
    pub prefix: Raw,
}

impl FromStr for Pattern {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let glob = GlobBuilder::new(text).literal_separator(true).empty_alternates(true).build();
        let matcher = glob.map_err(|error| error.kind().to_string())?.compile_matcher();

        let literal = text.split(['*', '?', '[', '{', '\\']).next().unwrap_or_default();
        Ok(Self { matcher, prefix: OsString::from(literal).into() })
    }
}

impl Pattern {
    pub fn matches(&self, key: &[u8]) -> bool {
        self.matcher.is_match(OsStr::from_bytes(key))
    }

    /// Reports whether it names nothing, as `"$DIRECTORY/**"` does if the variable is empty.
    pub fn is_only_wildcards(&self) -> bool {
        self.matcher.glob().glob().trim_matches(['*', '/']).is_empty()
    }

    /// Reports whether it ends like a prefix, although it must match whole keys.
    pub fn looks_like_folder(&self) -> bool {
        self.matcher.glob().glob().ends_with('/')
    }

    pub fn absent(&self) -> Failure {
        let text = quoted(self.matcher.glob().glob().as_bytes());
        FailureCode::Absent.because(format!("no keys match {text}"))
    }
}

/// Returns advice if a key or a prefix is probably not meant as it is typed.
pub fn near_miss(key: &[u8]) -> Option<&'static str> {
    let has_wildcard = key.ends_with(b"*") || key.windows(3).any(|part| part == b"/*/");
    if has_wildcard {
        return Some(
            "a * in a key or a prefix is an ordinary character; ls, rm and watch take a pattern \
             with --match",
        );
    }
    key.last().filter(|last| last.is_ascii_whitespace()).map(|_| "remove the space at its end")
}

/// Fails if keys would be stored under a name that only a shell or a file system would resolve.
pub fn check_destination(destination: &Raw) -> Result {
    let has_dots = destination.split(|byte| *byte == b'/').any(|part| matches!(part, b"." | b".."));
    if has_dots || near_miss(destination).is_some() {
        return Err(FailureCode::Usage
            .because(format!("{destination} would be taken literally"))
            .hint("write the whole key or folder, or pass -T if you mean that name"));
    }
    Ok(())
}

fn is_folder(prefix: &Raw) -> bool {
    prefix.is_empty() || prefix.ends_with(b"/")
}

/// Fails unless `prefix` is a folder. `prod` would also select `production/`.
pub fn check_folder(prefix: &Raw) -> Result {
    if is_folder(prefix) {
        return Ok(());
    }

    let advice = near_miss(prefix)
        .map_or_else(|| format!("write {}", quoted(&[prefix, &b"/"[..]].concat())), String::from);
    Err(FailureCode::Usage
        .because(format!("{prefix} does not end with a slash"))
        .hint(format!("{advice}; or pass -T to use the prefix exactly")))
}

/// Fails if only one of two prefixes is a folder, so that `app/color` would become `newcolor`.
pub fn check_both_folders(source: &Raw, destination: &Raw) -> Result {
    if is_folder(source) || is_folder(destination) {
        check_folder(source)?;
        check_folder(destination)?;
    }
    Ok(())
}

pub fn absent(key: &Raw) -> Failure {
    let failure = FailureCode::Absent.because(format!("key {key} not found"));
    Failure { hint: near_miss(key).map(Into::into), ..failure }
}

/// Like [`absent`], for a command that has `--prefix`. Points to it if `key` looks like a prefix.
pub fn absent_without_prefix(key: &Raw) -> Failure {
    if key.ends_with(b"/") {
        return absent(key).hint("pass --prefix to include all keys with this prefix");
    }
    absent(key)
}

pub fn none_below(prefix: &Raw) -> Failure {
    let failure = FailureCode::Absent.because(format!("no keys begin with {prefix}"));
    Failure { hint: near_miss(prefix).map(Into::into), ..failure }
}
