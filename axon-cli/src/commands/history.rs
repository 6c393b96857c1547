//! `history`, `diff` and `undo`.

use super::scope::{ScopeArgs, absent, absent_without_prefix, none_below};
use super::undo_offer::UndoOffer;
use crate::connection::{Axon, Consent, ConsistencyArgs};
use crate::failure::{FailureCode, Result};
use crate::interrupt;
use crate::terminal::{self, Table, cell};
use crate::values::{
    self, Moment, Raw, counted, escaped, escaped_except, key_text, size, timestamp,
};
use axon_core::wire::{self, kv};
use axon_core::{Error, KeyValue, KeyVersion, Revision, SkipReason, Snapshot, Undo, UndoPlan};
use clap::Args;
use console::style;
use futures_util::{StreamExt, TryStreamExt, stream};
use similar::{ChangeTag, TextDiff};
use std::time::{Duration, SystemTime};

/// How many keys of a plan are shown, unless it is a dry run.
const PLAN_KEYS: usize = 20;
/// How many of a plan's values are read at the same time.
const CONCURRENT_READS: usize = 64;

/// Show a key's versions, with who changed it and when
///
/// User names are only recorded if the cluster has users. To revert a change, run `axon undo REV`.
#[derive(Args)]
pub struct HistoryArgs {
    /// The key
    key: Raw,
    /// Maximum number of versions to show, newest first
    #[arg(short = 'n', long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..))]
    limit: u16,
    /// Show only changes made after this revision or time
    #[arg(long, value_name = "REV|TIME")]
    since: Option<Moment>,
    /// Start with the version that was current at this revision or time
    #[arg(long, value_name = "REV|TIME")]
    at: Option<Moment>,
    #[command(flatten)]
    pub consistency: ConsistencyArgs,
}

impl HistoryArgs {
    pub async fn run(&self, axon: &Axon) -> Result {
        if let Some(since) = self.since {
            since.check_begun(&axon.store).await?;
        }

        // One more than the limit tells whether there are older versions.
        let limit = usize::from(self.limit);
        let mut versions = values::versions_at(&axon.store, &self.key, self.at, limit + 1).await?;
        if versions.is_empty() {
            return Err(
                absent(&self.key).hint("the history has no earlier versions of this key either")
            );
        }

        versions.retain(|version| match self.since {
            Some(Moment::Revision(since)) => version.revision > since,
            Some(Moment::Time(since)) => version.time > Some(since),
            None => true,
        });
        let older = versions.get(limit).map(|version| version.revision);
        versions.truncate(limit);

        if axon.json {
            for version in &versions {
                terminal::json(&kv::HistoryEntry::new(&self.key, version))?;
            }
            return Ok(());
        }

        let rows = versions.into_iter().map(version_row);
        Table::new(["REVISION", "TIME", "USER", "VALUE"], rows).print()?;
        if let Some(older) = older {
            terminal::say(format_args!("for older versions, pass --at {older}"));
        }
        Ok(())
    }
}

fn version_row(version: KeyVersion) -> [String; 4] {
    let KeyVersion { revision, key_value, user, time, .. } = version;
    let value = match key_value {
        Some(stored) => terminal::preview(&stored.value),
        None => "(deleted)".into(),
    };
    [revision.to_string(), cell(time.map(timestamp)), cell(user), value]
}

/// Show how a key or prefix changed between two revisions or times
#[derive(Args)]
pub struct Diff {
    /// The key
    key: Raw,
    /// Include all keys that begin with KEY
    #[arg(long)]
    prefix: bool,
    /// The earlier revision or time
    #[arg(long, value_name = "REV|TIME")]
    from: Moment,
    /// The later revision or time. Default: now
    #[arg(long, value_name = "REV|TIME")]
    to: Option<Moment>,
    #[command(flatten)]
    pub consistency: ConsistencyArgs,
}

impl Diff {
    pub async fn run(&self, axon: &Axon) -> Result {
        if self.prefix { self.compare_prefix(axon).await } else { self.compare_key(axon).await }
    }

    async fn compare_key(&self, axon: &Axon) -> Result {
        let from = values::key_at(&axon.store, &self.key, Some(self.from)).await?;
        let to = values::key_at(&axon.store, &self.key, self.to).await?;
        if from.is_none() && to.is_none() {
            return Err(absent_without_prefix(&self.key));
        }

        let difference = Difference { from: from.as_ref(), to: to.as_ref() };
        if difference.is_empty() { Ok(()) } else { difference.print(axon) }
    }

    async fn compare_prefix(&self, axon: &Axon) -> Result {
        let from = values::snapshot(&axon.store, Some(self.from)).await?;
        let to = values::snapshot(&axon.store, self.to).await?;
        let mut earlier = from.prefix(&self.key).skip_locks().stream().await?;
        let mut later = to.prefix(&self.key).skip_locks().stream().await?;

        // Both sides are in key order, so each round takes the smallest key from either or both.
        let mut next_earlier = earlier.try_next().await?;
        let mut next_later = later.try_next().await?;
        if next_earlier.is_none() && next_later.is_none() && !self.key.is_empty() {
            return Err(none_below(&self.key));
        }

        while let Some(key) =
            next_earlier.iter().chain(&next_later).map(|next| next.key.clone()).min()
        {
            let from = next_earlier.take_if(|next| next.key == key);
            let to = next_later.take_if(|next| next.key == key);

            let difference = Difference { from: from.as_ref(), to: to.as_ref() };
            if !difference.is_empty() {
                difference.print(axon)?;
            }

            if from.is_some() {
                next_earlier = earlier.try_next().await?;
            }
            if to.is_some() {
                next_later = later.try_next().await?;
            }
        }
        Ok(())
    }
}

/// Two versions of a key. A side is `None` if the key does not exist there.
#[derive(Clone, Copy)]
pub struct Difference<'a> {
    pub from: Option<&'a KeyValue>,
    pub to: Option<&'a KeyValue>,
}

impl Difference<'_> {
    /// Reports whether both sides have the same value.
    pub fn is_empty(self) -> bool {
        self.from.map(|from| &from.value) == self.to.map(|to| &to.value)
    }

    fn print(self, axon: &Axon) -> Result {
        if axon.json {
            return self.print_json();
        }

        let heading = match (self.from, self.to) {
            (Some(old), None) => format!("{} (deleted)", key_text(&old.key)),
            (None, Some(new)) => {
                format!("{} (created at revision {})", key_text(&new.key), new.create_revision)
            }
            (Some(_), Some(new)) => {
                format!("{} (changed at revision {})", key_text(&new.key), new.mod_revision)
            }
            (None, None) => return Ok(()),
        };
        terminal::line(style(heading).bold())?;
        self.print_values()
    }

    pub fn print_json(self) -> Result {
        let from = self.from.map(kv::Envelope::new);
        let to = self.to.map(kv::Envelope::new);
        terminal::json(&serde_json::json!({ "from": from, "to": to }))
    }

    /// Shows the lines that differ, or the sizes of binary values.
    pub fn print_values(self) -> Result {
        let old = self.from.map_or(&[][..], |from| &from.value);
        let new = self.to.map_or(&[][..], |to| &to.value);
        if let (Ok(old), Ok(new)) = (std::str::from_utf8(old), std::str::from_utf8(new)) {
            return print_changed_lines(old, new);
        }

        let old_size = size(old.len() as u64);
        let new_size = size(new.len() as u64);
        terminal::line(format_args!("  binary, {old_size} -> {new_size}"))
    }
}

/// Shows the lines that differ between two texts, with two lines of context.
fn print_changed_lines(old: &str, new: &str) -> Result {
    let diff = TextDiff::configure().timeout(Duration::from_secs(1)).diff_lines(old, new);
    for (number, group) in diff.grouped_ops(2).iter().enumerate() {
        if number > 0 {
            terminal::line(style("  ...").dim())?;
        }

        for change in group.iter().flat_map(|op| diff.iter_changes(op)) {
            let text = escaped_except(change.value().trim_end_matches('\n').as_bytes(), &['\t']);
            let line = style(format!("{} {text}", change.tag()));
            terminal::line(match change.tag() {
                ChangeTag::Delete => line.red(),
                ChangeTag::Insert => line.green(),
                ChangeTag::Equal => line,
            })?;
        }
    }
    Ok(())
}

/// Revert a revision, or all changes since a given time
///
/// Shows a preview first. An undo never overwrites a later change that you haven't selected, and it
/// reverts each revision either completely or not at all. If a key is skipped for one of these
/// reasons, the command exits with code 4. An undo is an ordinary change, so you can undo it too.
#[derive(Args)]
#[command(
    override_usage = "axon undo [OPTIONS] <REV> [KEY]\n       axon undo [OPTIONS] --since <TIME> [KEY]"
)]
pub struct UndoChanges {
    /// The revision to revert, as shown by `axon history`
    #[arg(value_name = "REV", required_unless_present = "since")]
    first: Option<Raw>,
    /// Revert only changes to this key
    #[arg(value_name = "KEY", conflicts_with = "since")]
    second: Option<Raw>,
    /// Include all keys that begin with KEY
    #[arg(long)]
    prefix: bool,
    /// Revert all changes since this time
    #[arg(long, value_name = "TIME", value_parser = values::time)]
    since: Option<SystemTime>,
    /// Revert changes up to this revision or time
    #[arg(long, value_name = "REV|TIME")]
    until: Option<Moment>,
    /// Revert only changes made by this user
    #[arg(long)]
    user: Option<String>,
    /// Restore as many keys as possible, even if that reverts only part of a revision
    ///
    /// Required for a revision that changed more than 512 keys, because they are restored in
    /// several batches.
    #[arg(long)]
    partial: bool,
    #[command(flatten)]
    consent: Consent,
}

impl UndoChanges {
    pub async fn run(self, axon: &Axon) -> Result {
        let selection = self.selection(axon).await?;
        let mut plan = match axon.store.undo(selection).await {
            Err(error) if self.since.is_some() => return Err(values::failure_at_time(error)),
            plan => plan?,
        };
        if !axon.json {
            let limit = if self.consent.dry_run { usize::MAX } else { PLAN_KEYS };
            print_plan(axon, &plan, limit).await?;
        }

        let keys = counted(plan.restore.len() as u64, "key");
        let action = match plan.restore.iter().filter(|restore| restore.deletes).count() {
            0 => format!("restore {keys}"),
            deletes => format!("restore {keys} ({deletes} will be deleted)"),
        };
        if plan.restore.is_empty() {
            terminal::say("nothing to restore");
        } else if self.consent.confirm(axon, action).await? {
            plan = apply(axon, plan).await?;
        }

        if axon.json {
            terminal::json(&wire::undo::Undo::new(&plan, 0, usize::MAX))?;
        }
        if self.consent.dry_run { Ok(()) } else { check_complete(&plan) }
    }

    /// Returns the changes that the arguments select.
    async fn selection(&self, axon: &Axon) -> Result<Undo> {
        // With `--since` there is no revision, so the key is the first argument.
        let (mut undo, key) = match self.since {
            Some(since) => (Undo::since(since), &self.first),
            None => (Undo::revision(self.revision()?), &self.second),
        };
        if self.prefix && key.is_none() {
            return Err(FailureCode::Usage.because("--prefix requires a KEY"));
        }

        undo = undo.range(ScopeArgs { key: key.clone(), prefix: self.prefix }.range()?);
        if let Some(user) = &self.user {
            undo = undo.user(user.clone());
        }
        if let Some(until) = self.until {
            until.check_begun(&axon.store).await?;
            undo = undo.until(until.revision(&axon.store).await?);
        }
        if self.partial {
            undo = undo.partial();
        }
        Ok(undo)
    }

    fn revision(&self) -> Result<Revision> {
        let text = escaped(self.first.as_deref().unwrap_or_default());
        let invalid =
            |_| FailureCode::Usage.because(format!("expected a revision or --since, not {text}"));
        text.parse().map(Revision).map_err(invalid)
    }
}

/// Applies `plan`, and reports and returns what was done.
async fn apply(axon: &Axon, plan: UndoPlan) -> Result<UndoPlan> {
    let undo = UndoOffer::ask(axon).await?;
    let planned_at = plan.revision;
    let advice =
        "some of the keys may have been restored; run the command again to restore the rest";
    let done = interrupt::writing::<_, Error>(advice, plan.apply()).await?;

    let revision = done.revision;
    let restored = counted(done.restore.len() as u64, "key");
    let skipped = done.skipped.len();
    terminal::say(format_args!("restored {restored} at revision {revision}, skipped {skipped}"));

    // An undo may take several revisions, of which `axon undo` would then take back only the last.
    // It is known to be a single one only if that directly follows the plan.
    if revision == planned_at.next() && !done.restore.is_empty() {
        terminal::say(undo.line(revision));
    }
    Ok(done)
}

/// Fails if the undo has skipped keys that the user can still restore.
fn check_complete(plan: &UndoPlan) -> Result {
    let count = |is_meant: fn(&SkipReason) -> bool| {
        plan.skipped.iter().filter(|skipped| is_meant(&skipped.reason)).count() as u64
    };
    let changed = count(|reason| matches!(reason, SkipReason::Changed { .. }));
    let inseparable = count(|reason| matches!(reason, SkipReason::Linked | SkipReason::TooLarge));

    if inseparable > 0 {
        let keys = counted(inseparable, "key");
        return Err(FailureCode::Condition
            .because(format!("skipped {keys} because a revision cannot be reverted completely"))
            .hint("pass --partial to restore as many keys as possible"));
    }
    if changed > 0 {
        return Err(FailureCode::Condition
            .because(format!("skipped {} that changed again later", counted(changed, "key")))
            .hint(
                "pass --until REV to include the later changes, or restore a specific version \
                 with `axon cp KEY KEY --at REV`",
            ));
    }
    Ok(())
}

/// Shows at most `limit` keys to restore, and as many to skip.
async fn print_plan(axon: &Axon, plan: &UndoPlan, limit: usize) -> Result {
    let now = &axon.store.snapshot_at(plan.revision).await?;
    let reads = stream::iter(plan.restore.iter().take(limit)).map(|restore| async move {
        let action = if restore.deletes {
            "delete".to_owned()
        } else {
            format!("restore as of revision {}", restore.to)
        };
        let then = axon.store.snapshot_at(restore.to).await?;
        let current = value_cell(now, &restore.key).await?;
        let restored = value_cell(&then, &restore.key).await?;
        Ok::<_, Error>([key_text(&restore.key), action, current, restored])
    });
    let mut rows: Vec<[String; 4]> = reads.buffered(CONCURRENT_READS).try_collect().await?;

    for skipped in plan.skipped.iter().take(limit) {
        let action = format!("skip: {}", describe_skip(&skipped.reason));
        rows.push([key_text(&skipped.key), action, String::new(), String::new()]);
    }

    let table = Table::new(["KEY", "PLAN", "CURRENT VALUE", "AFTER UNDO"], rows);
    if !table.rows.is_empty() {
        table.print()?;
    }

    let more = plan.restore.len() + plan.skipped.len() - table.rows.len();
    if more > 0 {
        terminal::say(format_args!("and {more} more; pass --dry-run to list them all"));
    }
    Ok(())
}

/// Returns the beginning of the value that `key` has in `snapshot`.
async fn value_cell(snapshot: &Snapshot, key: &[u8]) -> Result<String, Error> {
    Ok(match snapshot.get(key).await? {
        Some(found) => terminal::preview(&found.value),
        None => "(none)".into(),
    })
}

fn describe_skip(reason: &SkipReason) -> String {
    match reason {
        SkipReason::Changed { revision, user: None, .. } => {
            format!("changed at revision {revision}")
        }
        SkipReason::Changed { revision, user: Some(user), .. } => {
            format!("changed at revision {revision} by {user}")
        }
        SkipReason::Linked => "changed together with a key that has changed again".into(),
        SkipReason::TooLarge => "changed together with too many keys for one transaction".into(),
        SkipReason::Expired => "the key would have expired by now".into(),
        SkipReason::Lock => "part of a lock".into(),
        other => format!("{other:?}"),
    }
}
