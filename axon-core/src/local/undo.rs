//! Plans an undo from the history.

use super::LocalSnapshot;
use crate::error::Error;
use crate::machine::leases::{self, LeaseRow};
use crate::mvcc::View;
use crate::storage::Space;
use crate::store::undo::{Start, is_lock};
use crate::store::{Deadline, Restore, SkipReason, Skipped, UNDO_BYTES_MAX, Undo};
use crate::types::{KeyValue, Revision, key_bytes};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::time::Duration;

/// See [`UNDO_BYTES_MAX`].
const KEY_OVERHEAD_BYTES: usize = 100;

/// The last consecutive changes of a key that are selected.
struct Run {
    first: Revision,
    last: Revision,
}

/// Returns the keys to restore, and those to skip. Blocks on the disk.
pub(super) fn plan(
    snapshot: &LocalSnapshot,
    undo: &Undo,
    deadline: Deadline,
) -> Result<(Vec<Restore>, Vec<Skipped>), Error> {
    let view = snapshot.view()?;
    let mut restore = Vec::new();
    let mut skipped = Vec::new();

    for (key, run) in selected(snapshot, undo, deadline)? {
        deadline.check()?;
        let to = Revision(run.first.0 - 1);
        let (old, current) = (view.get_at(&key, to)?, snapshot.get(&key)?);
        let content = |it: &Option<KeyValue>| it.as_ref().map(|it| (it.value.clone(), it.lease));
        if content(&old) != content(&current) {
            let reason = obstacle(snapshot, &key, run.last, old.as_ref(), current.as_ref())?;
            let bytes = key.len() + old.as_ref().map_or(0, |old| old.value.len());
            let [lease, has] = [&old, &current].map(|it| it.as_ref().and_then(|it| it.lease));
            let attaches = lease.filter(|_| lease != has);
            match reason {
                Some(reason) => skipped.push(Skipped { key, reason }),
                None => restore.push(Restore { key, to, deletes: old.is_none(), attaches, bytes }),
            }
        }
    }
    Ok((restore, skipped))
}

/// Reads the selected changes from the history.
fn selected(
    snapshot: &LocalSnapshot,
    undo: &Undo,
    deadline: Deadline,
) -> Result<BTreeMap<Bytes, Run>, Error> {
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
    let (mut runs, mut bytes) = (BTreeMap::<Bytes, Run>::new(), 0);
    for changed in view.changes(first)?.take(until.0.saturating_sub(first.0 - 1) as usize) {
        deadline.check()?;
        let (revision, mut changes) = changed?;
        changes.retain(|change| undo.range.contains(&change.key));
        if changes.is_empty()
            || undo.user.is_some() && view.header(revision)?.and_then(|it| it.author) != undo.user
        {
            continue;
        }
        for change in changes {
            let run = Run { first: revision, last: revision };
            if let Some(known) = runs.get_mut(&change.key) {
                let continues = match change.previous {
                    Some(previous) => previous == known.last,
                    None => last_change(&view, &change.key, Some(revision))? == Some(known.last),
                };
                *known = if continues { Run { first: known.first, ..run } } else { run };
            } else {
                bytes += change.key.len() + KEY_OVERHEAD_BYTES;
                runs.insert(key_bytes(&change.key), run);
            }
        }
        if bytes > UNDO_BYTES_MAX {
            return Err(Error::TooMany {
                what: "bytes of keys to undo".into(),
                limit: UNDO_BYTES_MAX as u64,
            });
        }
    }
    Ok(runs)
}

/// Returns why `key` cannot be restored from `current` to `old`. It must not have changed after `until`.
fn obstacle(
    snapshot: &LocalSnapshot,
    key: &Bytes,
    until: Revision,
    old: Option<&KeyValue>,
    current: Option<&KeyValue>,
) -> Result<Option<SkipReason>, Error> {
    let view = snapshot.view()?;
    if let Some(revision) = last_change(&view, key, None)?.filter(|last| *last > until) {
        let user = view.header(revision)?.and_then(|header| header.author);
        return Ok(Some(SkipReason::Changed { revision, user }));
    }
    if is_lock(old, current) {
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
