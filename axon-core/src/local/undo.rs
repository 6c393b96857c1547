//! Plans an undo from the history.

use super::LocalSnapshot;
use crate::error::Error;
use crate::machine::leases::{self, LeaseRow};
use crate::machine::rows::KeyChange;
use crate::mvcc::View;
use crate::storage::Space;
use crate::store::undo::{Start, StepSize};
use crate::store::{Deadline, Restore, SkipReason, Skipped, UNDO_BYTES_MAX, Undo};
use crate::types::{KeyValue, LeaseId, Revision, key_bytes};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// See [`UNDO_BYTES_MAX`].
const KEY_OVERHEAD_BYTES: usize = 100;

/// Consecutive changes of a key that are selected.
struct Run {
    first: Revision,
    last: Revision,
    /// Its number in the [`Groups`].
    number: usize,
}

/// The selected changes.
#[derive(Default)]
struct SelectedChanges {
    /// The last run of each key.
    runs: BTreeMap<Bytes, Run>,
    groups: Groups,
    /// The numbers of the runs that cannot be undone, because another change has followed.
    overwritten: Vec<usize>,
}

/// The sets of runs that revisions link, as a disjoint-set forest: the parent of each run.
#[derive(Default)]
struct Groups(Vec<usize>);

impl Groups {
    /// Adds a run in a group of its own, and returns its number.
    fn add(&mut self) -> usize {
        self.0.push(self.0.len());
        self.0.len() - 1
    }

    /// Returns the number that stands for the group of `run`.
    fn find(&mut self, mut run: usize) -> usize {
        while self.0[run] != run {
            // Path halving keeps the trees flat.
            self.0[run] = self.0[self.0[run]];
            run = self.0[run];
        }
        run
    }

    fn link(&mut self, one: usize, other: usize) {
        let root = self.find(other);
        self.0[root] = self.find(one);
    }
}

/// Returns the keys to restore, and those to skip. Blocks on the disk.
pub(super) fn plan(
    snapshot: &LocalSnapshot,
    undo: &Undo,
    deadline: Deadline,
) -> Result<(Vec<Restore>, Vec<Skipped>), Error> {
    let view = snapshot.view()?;
    let SelectedChanges { runs, mut groups, overwritten } = selected(snapshot, undo, deadline)?;
    let mut blocked: BTreeSet<usize> =
        overwritten.into_iter().map(|run| groups.find(run)).collect();

    let mut restore = Vec::new();
    let mut skipped = Vec::new();
    for (key, run) in runs {
        deadline.check()?;

        let group = groups.find(run.number);
        let to = Revision(run.first.0 - 1);
        let old = view.get_at(&key, to)?;
        let current = snapshot.get(&key)?;
        let reason = obstacle(&view, &key, run.last, old.as_ref(), current.as_ref())?;

        // Even if the key has its old value again: the later change has built on this one.
        if matches!(reason, Some(SkipReason::Changed { .. })) {
            blocked.insert(group);
        }

        if old.as_ref().map(content) == current.as_ref().map(content) {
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
        restore.push(Restore { key, to, deletes: old.is_none(), attaches, bytes, group });
    }

    skip_incomplete_groups(&mut restore, &mut skipped, &blocked);
    Ok((restore, skipped))
}

fn content(key_value: &KeyValue) -> (&Bytes, Option<LeaseId>) {
    (&key_value.value, key_value.lease)
}

/// Moves the keys of the groups that are `blocked`, or too large, from `restore` to `skipped`.
fn skip_incomplete_groups(
    restore: &mut Vec<Restore>,
    skipped: &mut Vec<Skipped>,
    blocked: &BTreeSet<usize>,
) {
    let mut sizes = BTreeMap::<usize, StepSize>::new();
    for key in restore.iter() {
        sizes.entry(key.group).or_default().add(key);
    }

    restore.retain(|Restore { key, group, .. }| {
        let reason = if blocked.contains(group) {
            SkipReason::Linked
        } else if sizes[group].fits() {
            return true;
        } else {
            SkipReason::TooLarge
        };
        skipped.push(Skipped { key: key.clone(), reason });
        false
    });
    skipped.sort_by(|one, other| one.key.cmp(&other.key));
}

/// Reads the selected changes from the history.
fn selected(
    snapshot: &LocalSnapshot,
    undo: &Undo,
    deadline: Deadline,
) -> Result<SelectedChanges, Error> {
    let view = snapshot.view()?;
    let newest = snapshot.revision();
    let until = undo.until.unwrap_or(newest);
    if until > newest {
        return Err(Error::FutureRevision { requested: until, newest });
    }

    let first = match undo.start {
        Start::Revision(revision) => revision,
        Start::Time(time) => {
            let before = time.checked_sub(Duration::from_millis(1)).unwrap_or(time);
            snapshot.revision_at(before)?.next()
        }
    };
    check_readable(&view, Revision(first.0.saturating_sub(1)))?;

    let mut selected = SelectedChanges::default();
    let mut bytes = 0;
    for changed in view.changes(first)?.take(until.0.saturating_sub(first.0 - 1) as usize) {
        deadline.check()?;

        let (revision, mut changes) = changed?;
        changes.retain(|change| undo.range.contains(&change.key));
        if changes.is_empty() {
            continue;
        }
        if undo.user.is_some()
            && view.header(revision)?.and_then(|header| header.author) != undo.user
        {
            continue;
        }

        let mut linked_to = None;
        for change in changes {
            let runs_before = selected.groups.0.len();
            let run = selected.add(&view, &change, revision)?;
            if selected.groups.0.len() > runs_before {
                bytes += change.key.len() + KEY_OVERHEAD_BYTES;
            }
            if !undo.is_partial {
                selected.groups.link(*linked_to.get_or_insert(run), run);
            }
        }

        if bytes > UNDO_BYTES_MAX {
            return Err(Error::TooMany {
                what: "bytes of keys to undo".into(),
                limit: UNDO_BYTES_MAX as u64,
            });
        }
    }
    Ok(selected)
}

impl SelectedChanges {
    /// Adds a change of `revision`, and returns the number of its run.
    fn add(&mut self, view: &View, change: &KeyChange, revision: Revision) -> Result<usize, Error> {
        if let Some(known) = self.runs.get_mut(&change.key) {
            let previous = match change.previous {
                Some(previous) => Some(previous),
                None => last_change(view, &change.key, Some(revision))?,
            };
            if previous == Some(known.last) {
                known.last = revision;
                return Ok(known.number);
            }
            self.overwritten.push(known.number);
        }

        let number = self.groups.add();
        self.runs.insert(key_bytes(&change.key), Run { first: revision, last: revision, number });
        Ok(number)
    }
}

/// Returns why `key` cannot be restored from `current` to `old`. It must not have changed after `until`.
fn obstacle(
    view: &View,
    key: &Bytes,
    until: Revision,
    old: Option<&KeyValue>,
    current: Option<&KeyValue>,
) -> Result<Option<SkipReason>, Error> {
    if let Some(revision) = last_change(view, key, None)?.filter(|last| *last > until) {
        let user = view.header(revision)?.and_then(|header| header.author);
        return Ok(Some(SkipReason::Changed { revision, user }));
    }
    if old.into_iter().chain(current).any(KeyValue::is_place) {
        return Ok(Some(SkipReason::Lock));
    }

    let Some(lease) = old.and_then(|old| old.lease) else { return Ok(None) };
    let row = view.row(Space::Sessions, &leases::row_key(lease))?;
    let row = row.as_ref().map(LeaseRow::decode).transpose()?;
    Ok(row.is_none_or(|row| row.is_ending()).then_some(SkipReason::LeaseEnded))
}

/// Returns the last revision below `below` that stored or removed `key`.
fn last_change(
    view: &View,
    key: &[u8],
    below: Option<Revision>,
) -> Result<Option<Revision>, Error> {
    Ok(view.history(key, below)?.next().transpose()?.map(|(revision, _)| revision))
}

fn check_readable(view: &View, requested: Revision) -> Result<(), Error> {
    let oldest = view.compacted_revision();
    if requested < oldest { Err(Error::Compacted { requested, oldest }) } else { Ok(()) }
}
