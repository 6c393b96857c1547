//! `rm`, on single keys, a prefix or a pattern.

use super::bulk::{BulkWriter, check_scope, preview, preview_query};
use super::scope::{Pattern, absent_without_prefix, none_below};
use super::undo_offer::UndoOffer;
use crate::connection::{Axon, Consent};
use crate::failure::{FailureCode, Result};
use crate::values::{Raw, counted, key_text};
use crate::{interrupt, terminal};
use axon_core::limits::{LIMIT_MAX, OPERATIONS_MAX};
use axon_core::wire::kv;
use axon_core::{Error, Expiry, KeyRange, Op, OpResult, Rejection, Revision};
use clap::Args;
use futures_util::TryStreamExt;
use std::ops::Bound;

/// Delete keys
///
/// A prefix with up to about 40,000 keys is deleted atomically. Larger prefixes are deleted in
/// batches. The keys of locks and elections are never deleted; use `axon unlock` for those.
#[derive(Args)]
pub struct Remove {
    /// The keys to delete
    #[arg(value_name = "KEY", required_unless_present_any = ["all", "pattern"])]
    keys: Vec<Raw>,
    /// Delete all keys that begin with KEY
    #[arg(short = 'r', long, alias = "recursive")]
    prefix: bool,
    /// Delete the keys that match a pattern, such as 'shop/*/price', in batches
    #[arg(long = "match", value_name = "PATTERN", conflicts_with_all = ["keys", "prefix"])]
    pattern: Option<Pattern>,
    /// Delete every key in the store if KEY is omitted or the prefix is empty
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    consent: Consent,
}

impl Remove {
    pub async fn run(self, axon: &Axon) -> Result {
        if let Some(pattern) = &self.pattern {
            return self.remove_matches(axon, pattern).await;
        }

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

    /// Deletes the keys that match now, and no others that appear while the user is asked.
    async fn remove_matches(&self, axon: &Axon, pattern: &Pattern) -> Result {
        if pattern.is_only_wildcards() && !self.all {
            return Err(FailureCode::Usage
                .because("the pattern has only wildcards")
                .hint("pass --all if that is what you intend"));
        }

        let mut keys = Vec::new();
        let mut all = axon.store.prefix(&pattern.prefix).skip_locks().keys_only().stream().await?;
        while let Some(found) = all.try_next().await? {
            if pattern.matches(&found.key) {
                keys.push(found.key);
            }
        }
        if keys.is_empty() {
            return Err(pattern.absent());
        }

        let count = keys.len() as u64;
        preview(keys.iter().map(key_text), count);
        if !self.consent.confirm(axon, format_args!("delete {}", counted(count, "key"))).await? {
            return Ok(());
        }

        let mut writer = BulkWriter::new(axon, "deleted", terminal::progress(count)).await?;
        for key in keys {
            writer.write(key, None, Expiry::Never).await?;
        }
        writer.finish().await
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
