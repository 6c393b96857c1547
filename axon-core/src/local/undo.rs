//! Plans an undo from the history.
//!
//! An [`Undo`] selects changes by their revisions, their keys and their user. Undoing a key's last
//! run of consecutive selected changes restores the version before that run.
//!
//! Runs that share a revision are grouped, so that no revision is undone in part. If
//! an unselected change has followed any run of a group, the whole group is skipped.

use super::LocalSnapshot;
use crate::error::{Error, Limit, Rejection};
use crate::machine::leases::{self, LeaseRow};
use crate::machine::rows::KeyChange;
use crate::mvcc::View;
use crate::runtime;
use crate::storage::Table;
use crate::store::Expiry;
use crate::store::undo::{BatchSize, Start};
use crate::store::{Deadline, PlannedUndo, Restore, SkipReason, Skipped, UNDO_BYTES_MAX, Undo};
use crate::types::{KeyValue, LeaseId, Revision, key_bytes, millis};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// What each run counts towards [`UNDO_BYTES_MAX`], besides the length of its key.
const KEY_OVERHEAD_BYTES: usize = 100;

/// Consecutive changes of a key that are all selected.
struct ChangeRun {
    first: Revision,
    last: Revision,
    /// The run's number in the [`Groups`].
    number: usize,
}

/// The selected changes.
#[derive(Default)]
struct SelectedChanges {
    /// The last run of each key.
    runs: BTreeMap<Bytes, ChangeRun>,
    groups: Groups,
    /// The numbers of earlier runs, which cannot be undone because an unselected change followed.
    overwritten: Vec<usize>,
    /// The memory of all runs, as [`UNDO_BYTES_MAX`] counts it.
    bytes: usize,
}

/// The groups of runs, as a disjoint-set forest (union-find).
#[derive(Default)]
struct Groups {
    /// The parent of each run. A root is its own parent, and stands for its group.
    parents: Vec<usize>,
}

impl Groups {
    /// Adds a run in a group of its own, and returns its number.
    fn add(&mut self) -> usize {
        let run = self.parents.len();
        self.parents.push(run);
        run
    }

    /// Returns the number that stands for the group of `run`.
    fn find(&mut self, mut run: usize) -> usize {
        while self.parents[run] != run {
            // Path halving keeps the trees flat.
            let grandparent = self.parents[self.parents[run]];
            self.parents[run] = grandparent;
            run = grandparent;
        }
        run
    }

    /// Merges the groups of two runs.
    fn link(&mut self, one: usize, other: usize) {
        let root = self.find(other);
        self.parents[root] = self.find(one);
    }
}

/// Determines which keys `undo` restores, and which it skips. Blocks on the disk.
pub(super) fn plan(
    snapshot: &LocalSnapshot,
    undo: &Undo,
    deadline: Deadline,
) -> Result<PlannedUndo, Error> {
    let view = snapshot.view()?;
    let SelectedChanges { runs, mut groups, overwritten, .. } = select(snapshot, undo, deadline)?;
    let mut blocked_groups: BTreeSet<usize> =
        overwritten.into_iter().map(|run| groups.find(run)).collect();

    let mut restore = Vec::new();
    let mut skipped = Vec::new();
    for (key, run) in runs {
        deadline.check()?;

        let group = groups.find(run.number);
        let before_run = Revision(run.first.0 - 1);
        let old = view.get_at(&key, before_run)?;
        let current = snapshot.get(&key)?;
        let reason = skip_reason(&view, &key, run.last, old.as_ref(), current.as_ref())?;

        // A later change blocks the group even if it has brought back the old value, because it
        // has built on the selected one.
        if matches!(reason, Some(SkipReason::Changed { .. })) {
            blocked_groups.insert(group);
        }

        let is_already_restored = old.as_ref().map(content) == current.as_ref().map(content);
        if is_already_restored {
            continue;
        }
        if let Some(reason) = reason {
            skipped.push(Skipped { key, reason });
            continue;
        }

        let bytes = key.len() + old.as_ref().map_or(0, |old| old.value.len());
        let old_lease = old.as_ref().and_then(|old| old.lease);
        let keeps_lease = old_lease == current.and_then(|current| current.lease);
        let attaches = if keeps_lease { None } else { old_lease };
        restore.push(Restore {
            key,
            to: before_run,
            deletes: old.is_none(),
            attaches,
            bytes,
            group,
        });
    }

    skip_incomplete_groups(&mut restore, &mut skipped, &blocked_groups);
    Ok(PlannedUndo { revision: snapshot.revision(), restore, skipped })
}

/// Returns what an undo restores of a key: its value and its expiry.
fn content(key_value: &KeyValue) -> (&Bytes, Expiry) {
    (&key_value.value, Expiry::of(key_value))
}

/// Moves the keys of the groups that are `blocked`, or too large, from `restore` to `skipped`.
fn skip_incomplete_groups(
    restore: &mut Vec<Restore>,
    skipped: &mut Vec<Skipped>,
    blocked: &BTreeSet<usize>,
) {
    let mut sizes = BTreeMap::<usize, BatchSize>::new();
    for key in restore.iter() {
        sizes.entry(key.group).or_default().add(key);
    }

    restore.retain(|Restore { key, group, .. }| {
        let is_blocked = blocked.contains(group);
        if !is_blocked && sizes[group].fits() {
            return true;
        }

        let reason = if is_blocked { SkipReason::Linked } else { SkipReason::TooLarge };
        skipped.push(Skipped { key: key.clone(), reason });
        false
    });
    skipped.sort_by(|one, other| one.key.cmp(&other.key));
}

/// Reads the changes that `undo` selects from the history.
fn select(
    snapshot: &LocalSnapshot,
    undo: &Undo,
    deadline: Deadline,
) -> Result<SelectedChanges, Error> {
    let view = snapshot.view()?;
    let newest = snapshot.revision();
    let until = undo.until.unwrap_or(newest);
    if until > newest {
        return Err(Error::future_revision(until, newest));
    }

    let first = match undo.start {
        Start::Revision(revision) => revision,
        Start::Time(time) => {
            // Times are in milliseconds, and the changes at `time` itself are selected.
            let before = time.checked_sub(Duration::from_millis(1)).unwrap_or(time);
            snapshot.revision_at(before)?.next()
        }
    };

    // Fail if the state to return to is compacted; the snapshot is created only for that check. A
    // start in the future is no error, and selects nothing.
    let before_first = Revision(first.0.saturating_sub(1));
    LocalSnapshot::of(view.clone(), before_first.min(newest))?;

    let mut selected = SelectedChanges::default();
    let revision_count = until.0.saturating_sub(first.0 - 1) as usize;
    for changed in view.changes(first)?.take(revision_count) {
        deadline.check()?;

        let (revision, mut changes) = changed?;
        changes.retain(|change| undo.range.contains(&change.key));
        if changes.is_empty() {
            continue;
        }
        if undo.user.is_some() && author_of(&view, revision)? != undo.user {
            continue;
        }

        // Link all runs of this revision to its first one, unless it may be undone in part.
        let mut first_run = None;
        for change in changes {
            let run = selected.add(&view, &change, revision)?;
            if !undo.is_partial {
                selected.groups.link(*first_run.get_or_insert(run), run);
            }
        }

        if selected.bytes > UNDO_BYTES_MAX {
            return Err(Rejection::TooMany {
                what: Limit::UndoBytes,
                limit: UNDO_BYTES_MAX as u64,
            }
            .into());
        }
    }
    Ok(selected)
}

impl SelectedChanges {
    /// Adds a change of `revision`, and returns the number of its run.
    fn add(&mut self, view: &View, change: &KeyChange, revision: Revision) -> Result<usize, Error> {
        if let Some(run) = self.runs.get_mut(&change.key) {
            // A change that creates the key has no previous version, but may follow a delete.
            let previous = match change.previous {
                Some(previous) => Some(previous),
                None => last_change(view, &change.key, Some(revision))?,
            };

            let continues_run = previous == Some(run.last);
            if continues_run {
                run.last = revision;
                return Ok(run.number);
            }
            self.overwritten.push(run.number);
        }

        let number = self.groups.add();
        self.runs
            .insert(key_bytes(&change.key), ChangeRun { first: revision, last: revision, number });
        self.bytes += change.key.len() + KEY_OVERHEAD_BYTES;
        Ok(number)
    }
}

/// Returns why `key` cannot be restored from `current` to `old`, or `None` if it can.
fn skip_reason(
    view: &View,
    key: &Bytes,
    last_selected: Revision,
    old: Option<&KeyValue>,
    current: Option<&KeyValue>,
) -> Result<Option<SkipReason>, Error> {
    if let Some(revision) = last_change(view, key, None)?
        && revision > last_selected
    {
        let user = author_of(view, revision)?;
        return Ok(Some(SkipReason::Changed { revision, user }));
    }

    if old.into_iter().chain(current).any(KeyValue::is_lock_key) {
        return Ok(Some(SkipReason::Lock));
    }

    let has_expired = match old.map(Expiry::of) {
        Some(Expiry::Lease(lease)) => has_ended(view, lease)?,
        Some(Expiry::At { deadline }) => millis(deadline) <= runtime::wall_clock_millis(),
        _ => false,
    };
    Ok(has_expired.then_some(SkipReason::Expired))
}

/// Reports whether `lease` is gone, or is being removed.
fn has_ended(view: &View, lease: LeaseId) -> Result<bool, Error> {
    match view.row(Table::System, &leases::row_key(lease))? {
        Some(row) => Ok(LeaseRow::decode(&row)?.is_ending()),
        None => Ok(true),
    }
}

/// Returns the user who made `revision`, if known.
fn author_of(view: &View, revision: Revision) -> Result<Option<Arc<str>>, Error> {
    Ok(view.header(revision)?.and_then(|header| header.author))
}

/// Returns the last revision below `below` that stored or removed `key`.
fn last_change(
    view: &View,
    key: &[u8],
    below: Option<Revision>,
) -> Result<Option<Revision>, Error> {
    let last = view.history(key, below)?.next().transpose()?;
    Ok(last.map(|(revision, _)| revision))
}
