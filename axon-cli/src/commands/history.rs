//! `history`, `diff` and `undo`.

use super::keys::absent;
use crate::connection::{Axon, Consent};
use crate::failure::{Exit, Result};
use crate::interrupt;
use crate::terminal::{self, Table, cell};
use crate::values::{self, Moment, Raw, counted, escaped, escaped_except, size, timestamp};
use axon_core::wire::{self, kv};
use axon_core::{Error, KeyValue, KeyVersion, Revision, SkipReason, Undo, UndoPlan};
use clap::Args;
use console::style;
use futures_util::TryStreamExt;
use similar::{ChangeTag, TextDiff};
use std::cmp::Ordering;
use std::time::{Duration, SystemTime};

/// How many keys of a plan are shown, unless it is a dry run.
const PLAN_KEYS: usize = 20;

/// Show who changed a key, when, and to what
///
/// Users are known only if the cluster has users. `axon undo REV` takes a change back.
#[derive(Args)]
pub struct History {
    /// The key
    key: Raw,
    /// How many versions to show, newest first
    #[arg(short = 'n', long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..))]
    limit: u16,
    /// Show only the changes after a revision or a time
    #[arg(long, value_name = "REV|TIME")]
    since: Option<Moment>,
    /// Begin with the version that was current at a revision or a time
    #[arg(long, value_name = "REV|TIME")]
    at: Option<Moment>,
}

impl History {
    pub async fn run(self, axon: &Axon) -> Result {
        let snapshot = values::snapshot(&axon.store, self.at).await?;
        let mut versions = snapshot.history(&self.key, None, usize::from(self.limit) + 1).await?;
        if versions.is_empty() {
            return Err(absent(&self.key).hint("the history has no version of it"));
        }
        versions.retain(|version| match self.since {
            Some(Moment::Revision(since)) => version.revision > since,
            Some(Moment::Time(since)) => version.time > Some(since),
            None => true,
        });
        let older = versions.get(usize::from(self.limit)).map(|version| version.revision);
        versions.truncate(self.limit.into());
        if axon.json {
            return versions
                .iter()
                .try_for_each(|it| terminal::json(&kv::HistoryEntry::new(&self.key, it)));
        }
        let row = |KeyVersion { revision, key_value, user, time }| {
            let value = key_value.map_or("(deleted)".into(), |it| terminal::preview(&it.value));
            [revision.to_string(), cell(time.map(timestamp)), cell(user), value]
        };
        Table::new(["REVISION", "TIME", "USER", "VALUE"], versions.into_iter().map(row)).print()?;
        older.inspect(|older| terminal::say(format_args!("for older versions, pass --at {older}")));
        Ok(())
    }
}

/// Show how the keys of a prefix differ between two moments
#[derive(Args)]
pub struct Diff {
    /// Compare the keys that begin with this
    prefix: Raw,
    /// The earlier revision or time
    #[arg(long, value_name = "REV|TIME")]
    from: Moment,
    /// The later one. Default: now
    #[arg(long, value_name = "REV|TIME")]
    to: Option<Moment>,
}

impl Diff {
    pub async fn run(self, axon: &Axon) -> Result {
        let read =
            async |at| values::snapshot(&axon.store, at).await?.prefix(&self.prefix).stream().await;
        let (mut earlier, mut later) = (read(Some(self.from)).await?, read(self.to).await?);
        let (mut old, mut new) = (earlier.try_next().await?, later.try_next().await?);
        loop {
            let order = match (&old, &new) {
                (None, None) => return Ok(()),
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (Some(old), Some(new)) => old.key.cmp(&new.key),
            };
            let pair =
                [old.as_ref().filter(|_| order.is_le()), new.as_ref().filter(|_| order.is_ge())];
            if pair[0].map(|it| &it.value) != pair[1].map(|it| &it.value) {
                print_difference(axon, pair)?;
            }
            if order.is_le() {
                old = earlier.try_next().await?;
            }
            if order.is_ge() {
                new = later.try_next().await?;
            }
        }
    }
}

fn print_difference(axon: &Axon, pair: [Option<&KeyValue>; 2]) -> Result {
    if axon.json {
        let [from, to] = pair.map(|side| side.map(kv::Envelope::new));
        return terminal::json(&serde_json::json!({ "from": from, "to": to }));
    }
    let heading = match pair {
        [Some(old), None] => format!("{} (deleted)", escaped(&old.key)),
        [None, Some(new)] => {
            format!("{} (created at revision {})", escaped(&new.key), new.create_revision)
        }
        [Some(_), Some(new)] => {
            format!("{} (changed at revision {})", escaped(&new.key), new.mod_revision)
        }
        [None, None] => return Ok(()),
    };
    terminal::line(style(heading).bold())?;
    print_values(pair)
}

/// Shows the lines that differ between two versions of a key.
pub fn print_values(pair: [Option<&KeyValue>; 2]) -> Result {
    let [old, new] = pair.map(|side| side.map_or(&[][..], |it| &it.value));
    let (Ok(old), Ok(new)) = (std::str::from_utf8(old), std::str::from_utf8(new)) else {
        let [old, new] = [old, new].map(|value| size(value.len() as u64));
        return terminal::line(format_args!("  binary, {old} -> {new}"));
    };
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

/// Take back a revision, or the changes since a time
///
/// Shows its plan first. It never overwrites a later change that is not part of the selection, and undoes a
/// revision whole or not at all; it exits with 4 if it skips a key for these reasons. An undo is a change like any
/// other, and can be undone.
#[derive(Args)]
pub struct TakeBack {
    /// The revision, as `axon history` shows it
    #[arg(value_name = "REV", required_unless_present = "since")]
    revision: Option<u64>,
    /// Select all changes since this time
    #[arg(long, value_name = "TIME", conflicts_with = "revision", value_parser = values::time)]
    since: Option<SystemTime>,
    /// Select the changes up to this revision or time
    #[arg(long, value_name = "REV|TIME")]
    until: Option<Moment>,
    /// Select only the changes of this user
    #[arg(long)]
    user: Option<String>,
    /// Select only the changes of keys with this prefix
    #[arg(long)]
    prefix: Option<Raw>,
    /// Restore each key that can be restored, even if that undoes only a part of a revision
    ///
    /// A revision of more than 512 keys needs it, because it is restored in several steps.
    #[arg(long)]
    partial: bool,
    #[command(flatten)]
    consent: Consent,
}

impl TakeBack {
    pub async fn run(self, axon: &Axon) -> Result {
        let revision = || Undo::revision(Revision(self.revision.unwrap_or_default()));
        let undo =
            self.since.map_or_else(revision, Undo::since).prefix(self.prefix.unwrap_or_default());
        let mut undo = self.user.into_iter().fold(undo, Undo::user);
        if let Some(until) = self.until {
            undo = undo.until(until.revision(&axon.store).await?);
        }
        if self.partial {
            undo = undo.partial();
        }

        let mut plan = axon.store.undo(undo).await?;
        let planned = plan.revision;
        if !axon.json {
            print_plan(&plan, if self.consent.dry_run { usize::MAX } else { PLAN_KEYS })?;
        }
        let restore = format!("restore {}", counted(plan.restore.len() as u64, "key"));
        if plan.restore.is_empty() {
            terminal::say("nothing to restore");
        } else if self.consent.allows(axon, restore)? {
            let advice =
                "some of the keys may have been restored: run the command again for the rest";
            plan = interrupt::writing::<_, Error>(advice, plan.apply()).await?;
            let (restored, skipped) =
                (counted(plan.restore.len() as u64, "key"), plan.skipped.len());
            terminal::say(format_args!(
                "restored {restored} at revision {}, skipped {skipped}",
                plan.revision
            ));
            if plan.revision == planned.next() && !plan.restore.is_empty() {
                terminal::say(format_args!("to undo: {} undo {}", axon.command, plan.revision));
            }
        }
        if axon.json {
            terminal::json(&wire::undo::Undo::new(&plan, usize::MAX))?;
        }

        if self.consent.dry_run { Ok(()) } else { check_complete(&plan) }
    }
}

/// Fails if the undo has skipped keys that the user can still restore.
fn check_complete(plan: &UndoPlan) -> Result {
    let count = |is_meant: fn(&SkipReason) -> bool| {
        plan.skipped.iter().filter(|skipped| is_meant(&skipped.reason)).count() as u64
    };
    let changed = count(|reason| matches!(reason, SkipReason::Changed { .. }));
    let linked = count(|reason| matches!(reason, SkipReason::Linked | SkipReason::TooLarge));

    if linked > 0 {
        let keys = counted(linked, "key");
        return Err(Exit::Condition
            .because(format!("{keys} stayed as is, because a revision cannot be undone whole"))
            .hint("--partial restores what it can"));
    }
    if changed > 0 {
        return Err(Exit::Condition
            .because(format!("{} changed again later, and stayed as is", counted(changed, "key")))
            .hint("--until REV includes the later changes; `axon cp KEY KEY --at REV` restores any version"));
    }
    Ok(())
}

fn print_plan(plan: &UndoPlan, limit: usize) -> Result {
    let restored = plan.restore.iter().take(limit).map(|it| {
        let action =
            if it.deletes { "delete".into() } else { format!("restore to revision {}", it.to) };
        [escaped(&it.key), action]
    });
    let skipped = plan.skipped.iter().take(limit).map(|it| {
        let reason = match &it.reason {
            SkipReason::Changed { revision, user: None } => {
                format!("changed at revision {revision}")
            }
            SkipReason::Changed { revision, user: Some(user) } => {
                format!("changed at revision {revision} by {user}")
            }
            SkipReason::Linked => "changed together with a key that has changed again".into(),
            SkipReason::TooLarge => "changed together with too many keys for one step".into(),
            SkipReason::LeaseEnded => "its lease has ended".into(),
            SkipReason::Lock => "part of a lock".into(),
        };
        [escaped(&it.key), format!("skip: {reason}")]
    });
    let table = Table::new(["KEY", "PLAN"], restored.chain(skipped));
    if !table.rows.is_empty() {
        table.print()?;
    }
    if let more @ 1.. = plan.restore.len() + plan.skipped.len() - table.rows.len() {
        terminal::say(format_args!("and {more} more; --dry-run lists all"));
    }
    Ok(())
}
