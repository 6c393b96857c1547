//! The one way to name many keys: an argument is a key, and `--prefix` makes it a prefix.
//!
//! `--prefix` takes no value, as in `etcdctl`, so it may come before or after the argument.

use crate::failure::{Failure, FailureCode, Result};
use crate::values::{Raw, encoded};
use axon_core::{Error, KeyRange};
use clap::Args;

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

pub fn absent(key: &Raw) -> Failure {
    FailureCode::Absent.because(format!("key {key} not found"))
}

/// Like [`absent`], for a command that has `--prefix`. Points to it if `key` looks like a prefix.
pub fn absent_without_prefix(key: &Raw) -> Failure {
    if key.ends_with(b"/") {
        return absent(key).hint("pass --prefix to include all keys with this prefix");
    }
    absent(key)
}

pub fn none_below(prefix: &Raw) -> Failure {
    FailureCode::Absent.because(format!("no keys begin with {prefix}"))
}
