//! `rm`, `cp` and `mv`, on single keys and on whole prefixes.

use super::bulk::{
    BulkWriter, check_scope, is_past_deadline, may_have_expired, preview_query, report_skipped,
};
use super::scope::{absent_without_prefix, none_below};
use super::undo_offer::UndoOffer;
use crate::connection::{Axon, Consent};
use crate::failure::{FailureCode, Result};
use crate::values::{self, Moment, Raw, counted, key_text};
use crate::{interrupt, terminal};
use axon_core::limits::{LIMIT_MAX, OPERATIONS_MAX};
use axon_core::wire::kv;
use axon_core::{Bytes, Error, Expiry, KeyRange, KeyValue, Op, OpResult, Rejection, Revision};
use clap::Args;
use futures_util::TryStreamExt;
use indicatif::ProgressBar;
use std::ops::Bound;

/// Delete keys
///
/// A prefix with up to about 40,000 keys is deleted atomically. Larger prefixes are deleted in
/// batches. The keys of locks and elections are never deleted; use `axon unlock` for those.
#[derive(Args)]
pub struct Remove {
    /// The keys to delete
    #[arg(value_name = "KEY", required_unless_present = "all")]
    keys: Vec<Raw>,
    /// Delete all keys that begin with KEY
    #[arg(short = 'r', long, alias = "recursive")]
    prefix: bool,
    /// Delete every key in the store if KEY is omitted or the prefix is empty
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    consent: Consent,
}

impl Remove {
    pub async fn run(self, axon: &Axon) -> Result {
        match &self.keys[..] {
            [prefix] if self.prefix => self.remove_prefix(axon, prefix).await,
            _ if self.prefix => {
                Err(FailureCode::Usage.because("--prefix requires exactly one KEY"))
            }
            [] => self.remove_prefix(axon, &Raw::default()).await,
            _ if self.all => {
                Err(FailureCode::Usage.because("--all cannot be used with individual keys"))
            }
            // Single keys need no confirmation. In a dry run, `confirm` only prints the action.
            keys if self.consent.dry_run => {
                let names: Vec<_> = keys.iter().map(Raw::to_string).collect();
                self.consent
                    .confirm(axon, format_args!("delete {}", names.join(" ")))
                    .await
                    .map(drop)
            }
            _ => remove_keys(axon, self.keys).await,
        }
    }

    async fn remove_prefix(&self, axon: &Axon, prefix: &Raw) -> Result {
        check_scope(prefix, self.all)?;

        let query = axon.store.prefix(prefix);
        let count =
            preview_query(query.clone(), None, none_below(prefix), |key| key_text(key)).await?;
        if !self.consent.confirm(axon, format_args!("delete {}", counted(count, "key"))).await? {
            return Ok(());
        }

        let undo = UndoOffer::ask(axon).await?;

        // Try one atomic delete first. It may cost too much, or not fit on a small, full disk.
        let advice = "the keys may have been deleted: check with `axon ls`";
        let atomic = interrupt::writing(advice, async {
            match query.clone().delete().await {
                Err(Error::Rejected(Rejection::TooCostly { .. }) | Error::DiskFull) => Ok(None),
                done => done.map(Some),
            }
        });
        match atomic.await? {
            Some(done) => report_deleted(axon, &undo, done.deleted, done.revision),
            None => remove_in_batches(axon, KeyRange::prefix(prefix), count).await,
        }
    }
}

/// Deletes `keys` in one transaction. Fails afterwards if one of them did not exist.
async fn remove_keys(axon: &Axon, mut keys: Vec<Raw>) -> Result {
    // A transaction cannot change a key twice.
    keys.sort_by(|one, other| one.0.cmp(&other.0));
    keys.dedup();

    let undo = UndoOffer::ask(axon).await?;
    let ops = keys.iter().map(Op::delete);
    let done = axon.write_once(async |store| store.txn().then(ops).commit().await).await?;

    let mut missing = Vec::new();
    for (key, result) in keys.iter().zip(&done.results) {
        if matches!(result, OpResult::Delete { existed: false, .. }) {
            missing.push(key);
        }
    }

    let deleted = keys.len() - missing.len();
    if deleted > 0 {
        report_deleted(axon, &undo, deleted as u64, done.revision)?;
    }
    match missing.first() {
        Some(key) => Err(absent_without_prefix(key)),
        None => Ok(()),
    }
}

/// Deletes the `count` keys that are in `range` now.
async fn remove_in_batches(axon: &Axon, mut range: KeyRange, count: u64) -> Result {
    let mut writer = BulkWriter::new(axon, "deleted", terminal::progress(count)).await?;
    let mut first_revision = None;

    loop {
        // Each page is read at the latest revision. A cursor would stay at that of the first page,
        // and fail once that is compacted, which happens soon on a full disk.
        let keys = axon.store.range(range.clone()).skip_locks().keys_only();
        let page = keys.limit(LIMIT_MAX).page().await?;
        let began = *first_revision.get_or_insert(page.revision);

        // Keys that were created since the first page stay.
        for found in page.items {
            range.start = Bound::Excluded(found.key.clone());
            if found.create_revision <= began {
                writer.write(found.key, None, Expiry::Never).await?;
            }
        }

        if page.next.is_none() {
            return writer.finish().await;
        }
    }
}

fn report_deleted(axon: &Axon, undo: &UndoOffer<'_>, deleted: u64, revision: Revision) -> Result {
    let undo = if deleted > 0 {
        // `undo` needs `--partial` for a revision with more keys than one transaction can change.
        let partial = if deleted > OPERATIONS_MAX as u64 { " --partial" } else { "" };
        format!("\n{}", undo.line(format_args!("{revision}{partial}")))
    } else {
        String::new()
    };

    let keys = counted(deleted, "key");
    axon.done(&kv::Delete { deleted, revision }, format_args!("deleted {keys}{undo}"))
}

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
    /// The destination key or prefix
    destination: Raw,
    /// Include all keys that begin with SOURCE
    #[arg(short = 'r', long, alias = "recursive")]
    prefix: bool,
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
    async fn run(self, axon: &Axon, mode: CopyMode, at: Option<Moment>) -> Result {
        if self.source == self.destination && at.is_none() {
            return Err(FailureCode::Usage.because("the source and the destination are the same"));
        }

        if self.prefix {
            self.transfer_prefix(axon, mode, at).await
        } else {
            self.transfer_key(axon, mode, at).await
        }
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
