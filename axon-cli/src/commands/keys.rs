//! `get`, `put`, `add` and `txn`.

use super::list::ListArgs;
use super::scope::{absent_without_prefix, none_below};
use super::syntax::warn_if_invalid;
use crate::connection::{Axon, ConsistencyArgs};
use crate::failure::{FailureCode, Result};
use crate::terminal;
use crate::values::{self, Moment, Raw, key_text};
use axon_core::wire::{kv, txn};
use axon_core::{Bytes, Expect, Expiry, LeaseId, Op, OpResult, Revision, Swap, Written};
use clap::Args;
use console::style;
use futures_util::TryStreamExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Print a key's value, or all keys and values under a prefix
///
/// When the output is a pipe or a file, the value is written byte for byte. With --prefix, all keys
/// are read at the same revision, and each key and value is followed by a newline. Use --json if
/// your keys or values can contain newlines.
#[derive(Args)]
pub struct Get {
    /// The key
    key: Raw,
    /// Include all keys that begin with KEY
    #[arg(long)]
    prefix: bool,
    /// Print only the keys, like `axon ls -r`
    #[arg(long, requires = "prefix")]
    keys_only: bool,
    /// Read the value as it was at this revision or time
    #[arg(long, value_name = "REV|TIME")]
    at: Option<Moment>,
    #[command(flatten)]
    pub consistency: ConsistencyArgs,
}

impl Get {
    pub async fn run(&self, axon: &Axon) -> Result {
        if self.keys_only {
            return ListArgs::all_keys(self.key.clone(), self.at).run(axon).await;
        }
        if self.prefix {
            return self.print_prefix(axon).await;
        }

        let found = values::key_at(&axon.store, &self.key, self.at).await?;
        let found = found.ok_or_else(|| absent_without_prefix(&self.key))?;

        if axon.json {
            terminal::json(&kv::Envelope::new(&found))
        } else {
            terminal::value(&found.value)
        }
    }

    async fn print_prefix(&self, axon: &Axon) -> Result {
        let snapshot = values::snapshot(&axon.store, self.at).await?;
        let mut keys = snapshot.prefix(&self.key).stream().await?;

        let mut is_empty = true;
        while let Some(found) = keys.try_next().await? {
            is_empty = false;
            if axon.json {
                terminal::json(&kv::Envelope::new(&found))?;
            } else if terminal::is_terminal() {
                terminal::line(style(key_text(&found.key)).bold())?;
                terminal::value(&found.value)?;
            } else {
                terminal::write(&[&found.key[..], b"\n", &found.value, b"\n"].concat())?;
            }
        }

        if is_empty { Err(none_below(&self.key)) } else { Ok(()) }
    }
}

/// Set a key's value
///
/// Unless you pass --ttl or --lease, the key never expires, even if it had a TTL or lease before.
#[derive(Args)]
pub struct PutArgs {
    /// The key
    key: Raw,
    /// The value, or - to read it from standard input
    #[arg(allow_negative_numbers = true)]
    value: Option<Raw>,
    /// Read the value from a file
    #[arg(short, long, conflicts_with = "value")]
    file: Option<PathBuf>,
    /// Delete the key after this long, such as 60 (seconds) or 10m
    #[arg(long, value_name = "DURATION", value_parser = values::duration)]
    ttl: Option<Duration>,
    /// Delete the key when this lease expires or is revoked
    #[arg(long, value_name = "ID", conflicts_with = "ttl")]
    lease: Option<LeaseId>,
    /// Write only if the key does not exist
    #[arg(long)]
    if_absent: bool,
    /// Write only if the key was last changed at this revision
    #[arg(long, value_name = "REV", conflicts_with = "if_absent")]
    if_revision: Option<u64>,
}

impl PutArgs {
    pub async fn run(self, axon: &Axon) -> Result {
        let value: Bytes = match self.value {
            Some(Raw(value)) if value != "-" => value,
            // Reading standard input here would let an unset shell variable store an empty value.
            None if self.file.is_none() => {
                return Err(FailureCode::Usage
                    .because("the value is missing")
                    .hint("pass a VALUE, - to read standard input, or -f FILE"));
            }
            _ => terminal::read(self.file.as_deref().unwrap_or(Path::new("-")))?.into(),
        };
        warn_if_invalid(&self.key, &value);

        let expiry = match (self.ttl, self.lease) {
            (Some(ttl), _) => Expiry::after(ttl),
            (None, Some(lease)) => Expiry::Lease(lease),
            (None, None) => Expiry::Never,
        };
        let expected = match self.if_revision {
            Some(revision) => Some(Expect::ModRevision(Revision(revision))),
            None if self.if_absent => Some(Expect::Absent),
            None => None,
        };

        let key = &self.key;
        let put = axon.write_once(async |store| match expected {
            Some(expected) => store.put_if(key, expected, value).expiry(expiry).await,
            None => store.put(key, value).expiry(expiry).await.map(Swap::Done),
        });
        report_put(axon, key, put.await?)
    }
}

/// Reports a put, or fails if its condition did not hold.
pub fn report_put(axon: &Axon, key: &Raw, swap: Swap) -> Result {
    let state = match swap {
        Swap::Done(Written { revision, previous, .. }) => {
            let document = kv::Put { revision, previous_revision: previous };
            return axon.done(&document, format_args!("stored at revision {revision}"));
        }
        Swap::Conflict(Some(found)) => {
            format!("was last changed at revision {}", found.mod_revision)
        }
        Swap::Conflict(None) => "does not exist".into(),
    };
    Err(FailureCode::Condition.because(format!("not stored: {key} {state}")))
}

/// Add to a counter and print the new value
#[derive(Args)]
pub struct AddArgs {
    /// The counter's key. A missing key counts as 0
    key: Raw,
    /// The amount to add, which can be negative
    #[arg(allow_negative_numbers = true)]
    amount: i64,
}

impl AddArgs {
    pub async fn run(self, axon: &Axon) -> Result {
        let add = Op::add(&self.key, self.amount);
        let done = axon.write_once(async |store| store.txn().then([add]).commit().await).await?;
        let [OpResult::Add { value, .. }] = done.results[..] else {
            return Err(crate::failure::malformed("expected a counter value"));
        };

        if axon.json {
            terminal::json(&kv::Added { value, revision: done.revision })
        } else {
            terminal::line(value)
        }
    }
}

/// Run a transaction
///
/// The input and output use the same JSON format as POST /v1/txn. Exits with code 4 if a comparison
/// fails. For example:
///
/// {"success": [{"add": {"key": "a", "amount": -5}}, {"add": {"key": "b", "amount": 5}}]}
#[derive(Args)]
pub struct Transact {
    /// The file containing the transaction, or - for standard input
    #[arg(short, long)]
    file: PathBuf,
}

impl Transact {
    pub async fn run(self, axon: &Axon) -> Result {
        let invalid = |fault: txn::TxnJsonError| {
            FailureCode::Failed
                .because(format!("invalid transaction at `{}`: {}", fault.path, fault.reason))
        };
        let txn = txn::parse(terminal::read_text(&self.file)?.as_bytes()).map_err(invalid)?;

        let commit = axon.write_once(async |store| store.raw_txn(txn).commit().await);
        let done = commit.await?;
        terminal::json(&txn::TxnAnswer::from(&done))?;

        if !done.succeeded {
            return Err(FailureCode::Condition
                .because("a comparison failed, so the `failure` branch was applied"));
        }
        Ok(())
    }
}
