//! `cp` and `mv`, on single keys and on whole prefixes.

use super::bulk::{
    BulkWriter, check_scope, is_past_deadline, may_have_expired, preview_query, report_skipped,
};
use super::scope::{absent_without_prefix, check_both_folders, check_destination, none_below};
use crate::connection::{Axon, Consent};
use crate::failure::{FailureCode, Result};
use crate::terminal;
use crate::values::{self, Moment, Raw, counted, key_text};
use axon_core::{Bytes, Expiry, KeyValue};
use clap::Args;
use futures_util::TryStreamExt;
use indicatif::ProgressBar;

/// Copy a key or a prefix
///
/// Existing keys are overwritten. Each copy has the same lease or expiry time as the original. A
/// prefix is read at a single revision and written in batches.
///
/// When you copy a prefix with --at, keys that had a lease or have expired are skipped, and keys
/// created since then are not deleted.
#[derive(Args)]
pub struct Copy {
    #[command(flatten)]
    transfer: CopyArgs,
    /// Copy the source as it was at this revision or time
    #[arg(long, value_name = "REV|TIME")]
    at: Option<Moment>,
}

impl Copy {
    pub async fn run(self, axon: &Axon) -> Result {
        self.transfer.run(axon, CopyMode::Copy, self.at).await
    }
}

/// Rename a key or a prefix
///
/// Existing keys are overwritten. Each key is moved atomically and keeps its TTL or lease. A prefix
/// is moved in batches.
#[derive(Args)]
pub struct Move {
    #[command(flatten)]
    transfer: CopyArgs,
}

impl Move {
    pub async fn run(self, axon: &Axon) -> Result {
        self.transfer.run(axon, CopyMode::Move, None).await
    }
}

#[derive(Args)]
#[command(about = None, long_about = None)]
struct CopyArgs {
    /// The source key or prefix
    source: Raw,
    /// The destination key or prefix. A single key keeps its name in a folder such as old/
    destination: Raw,
    /// Include all keys that begin with SOURCE
    #[arg(short = 'r', long, alias = "recursive")]
    prefix: bool,
    /// Use DESTINATION exactly, whether or not it is a folder
    #[arg(short = 'T', long, alias = "no-target-directory")]
    exact: bool,
    /// Allow an empty prefix
    #[arg(long, requires = "prefix")]
    all: bool,
    #[command(flatten)]
    consent: Consent,
}

/// Whether the source stays.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CopyMode {
    Copy,
    Move,
}

impl CopyMode {
    const fn verb(self) -> &'static str {
        match self {
            Self::Copy => "copy",
            Self::Move => "move",
        }
    }

    const fn participle(self) -> &'static str {
        match self {
            Self::Copy => "copied",
            Self::Move => "moved",
        }
    }

    /// Stores `source` under `key`, with its expiry. A move deletes it in the same transaction.
    async fn write(self, writer: &mut BulkWriter<'_>, source: &KeyValue, key: Bytes) -> Result {
        writer.write(key, Some(source.value.clone()), Expiry::of(source)).await?;
        if self == Self::Move {
            writer.take_from(source);
        }
        Ok(())
    }
}

impl CopyArgs {
    async fn run(mut self, axon: &Axon, mode: CopyMode, at: Option<Moment>) -> Result {
        // A copy onto itself restores an old version.
        let is_exact = self.exact || self.source == self.destination;
        if !is_exact {
            check_destination(&self.destination)?;
            if self.prefix {
                check_both_folders(&self.source, &self.destination)?;
            } else {
                self.destination = self.destination_key(axon).await?;
            }
        }

        if self.source == self.destination && at.is_none() {
            return Err(FailureCode::Usage.because("the source and the destination are the same"));
        }

        if self.prefix {
            self.transfer_prefix(axon, mode, at).await
        } else {
            self.transfer_key(axon, mode, at).await
        }
    }

    /// Returns the new name of a single key. Fails if the destination may be meant as a folder,
    /// because a second command would then overwrite the key of the first.
    async fn destination_key(&self, axon: &Axon) -> Result<Raw> {
        let Self { source, destination, .. } = self;
        if destination.ends_with(b"/") {
            let name = source.split_inclusive(|byte| *byte == b'/').next_back();
            return Ok(Raw([destination, name.unwrap_or_default()].concat().into()));
        }

        // The user may be allowed to write there, but not to read.
        let folder = Raw([destination, &b"/"[..]].concat().into());
        let inside = axon.store.prefix(&folder).skip_locks().keys_only().limit(1).page().await;
        let is_folder = inside.is_ok_and(|page| !page.items.is_empty());
        if is_folder && matches!(axon.store.get(destination).await, Ok(None)) {
            return Err(FailureCode::Usage.because(format!("{destination} is a folder")).hint(
                format!("write {folder} to put the key there, or pass -T for a key of that name"),
            ));
        }
        Ok(destination.clone())
    }

    async fn transfer_key(&self, axon: &Axon, mode: CopyMode, at: Option<Moment>) -> Result {
        let Self { source, destination, .. } = self;
        let found = values::key_at(&axon.store, source, at).await?;
        let found = found.ok_or_else(|| absent_without_prefix(source))?;
        if found.is_lock_key() {
            let message = format!("cannot {} {source}, because it is a lock key", mode.verb());
            return Err(FailureCode::Usage.because(message));
        }
        if is_past_deadline(&found) {
            return Err(
                FailureCode::Absent.because(format!("that version of {source} has expired"))
            );
        }

        // A single key needs no confirmation. In a dry run, `confirm` only prints the action.
        if self.consent.dry_run {
            self.consent.confirm(axon, format_args!("store {source} as {destination}")).await?;
            return Ok(());
        }

        let mut writer = BulkWriter::new(axon, mode.participle(), ProgressBar::hidden()).await?;
        mode.write(&mut writer, &found, destination.0.clone()).await?;
        writer.finish().await
    }

    async fn transfer_prefix(&self, axon: &Axon, mode: CopyMode, at: Option<Moment>) -> Result {
        let Self { source, destination, .. } = self;
        check_scope(source, self.all)?;
        check_scope(destination, self.all)?;

        // With overlapping prefixes, a repeated command would read the results of the first run.
        let overlap = source.starts_with(destination) || destination.starts_with(source);
        if overlap && at.is_none() {
            let message = format!("{source} and {destination} overlap");
            return Err(FailureCode::Usage
                .because(message)
                .hint("use a temporary prefix as an intermediate step"));
        }

        let snapshot = values::snapshot(&axon.store, at).await?;
        let query = snapshot.prefix(source);
        let renamed = |key: &[u8]| Bytes::from([destination, &key[source.len()..]].concat());
        let describe = |key: &[u8]| format!("{} -> {}", key_text(key), key_text(renamed(key)));

        let keys = axon.store.prefix(source);
        let revision = Some(snapshot.revision());
        let count = preview_query(keys, revision, none_below(source), describe).await?;
        warn_of_existing(axon, destination).await;

        let action = format!("{} {}", mode.verb(), counted(count, "key"));
        if !self.consent.confirm(axon, action).await? {
            return Ok(());
        }

        let mut writer =
            BulkWriter::new(axon, mode.participle(), terminal::progress(count)).await?;
        let mut skipped = 0;
        let mut keys = query.skip_locks().stream().await?;
        while let Some(found) = keys.try_next().await? {
            if at.is_some() && may_have_expired(&found) {
                skipped += 1;
                continue;
            }
            mode.write(&mut writer, &found, renamed(&found.key)).await?;
        }
        writer.finish().await?;

        report_skipped(skipped);
        Ok(())
    }
}

/// Warns if there are keys below `destination`. Says nothing if they cannot be counted: the user
/// may be allowed to write there, but not to read.
async fn warn_of_existing(axon: &Axon, destination: &Raw) {
    if let Ok(existing) = axon.store.prefix(destination).skip_locks().count().await
        && existing.count > 0
    {
        let keys = counted(existing.count, "key");
        terminal::say(format_args!("{destination} has {keys} that may be overwritten"));
    }
}
