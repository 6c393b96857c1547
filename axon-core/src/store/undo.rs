//! Undo: restores keys to what they were before some of their changes.
//!
//! A plan is made from the history, and has no values. It is applied in transactions, which check each key again:
//! a change that was not selected is never overwritten.

use super::queue::queue_of;
use super::scan::Deadline;
use super::transact::Committed;
use super::{Snapshot, Store, Transaction};
use crate::error::Error;
use crate::machine::leases::{self, LeaseRow};
use crate::mvcc::View;
use crate::storage::Space;
use crate::txn::{KeyLease, OPERATIONS_MAX};
use crate::types::{KeyRange, KeyValue, LeaseId, Limits, Revision, key_bytes};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// The most memory for the keys of one undo, in bytes. Each key counts 100 bytes more than its length.
pub const UNDO_BYTES_MAX: usize = 32 << 20;
const KEY_OVERHEAD_BYTES: usize = 100;
/// Bytes of keys and values that one transaction restores, unless a single key has more.
const STEP_BYTES_MAX: usize = Limits::COMMAND_BYTES_MAX / 2;

/// Selects the changes that [`Store::undo`] takes back.
#[derive(Debug, Clone)]
#[must_use]
pub struct Undo {
    start: Start,
    until: Option<Revision>,
    range: KeyRange,
    user: Option<Arc<str>>,
}

#[derive(Debug, Clone, Copy)]
enum Start {
    Revision(Revision),
    Time(SystemTime),
}

impl Undo {
    /// Selects the changes of `revision`.
    pub fn revision(revision: Revision) -> Self {
        Self {
            start: Start::Revision(revision),
            until: Some(revision),
            range: KeyRange::all(),
            user: None,
        }
    }

    /// Selects all changes that were made at or after `time`.
    pub fn since(time: SystemTime) -> Self {
        Self { start: Start::Time(time), until: None, range: KeyRange::all(), user: None }
    }

    /// Ends the selection with `revision`. With the [`revision`](UndoPlan::revision) of a plan, it selects the changes of
    /// that plan again.
    pub fn until(self, revision: Revision) -> Self {
        Self { until: Some(revision), ..self }
    }

    /// Selects only the changes of keys that start with `prefix`.
    pub fn prefix(self, prefix: impl AsRef<[u8]>) -> Self {
        Self { range: KeyRange::prefix(prefix), ..self }
    }

    /// Selects only the changes that [`user`](Store::as_user) made.
    pub fn user(self, user: impl Into<Arc<str>>) -> Self {
        Self { user: Some(user.into()), ..self }
    }
}

impl From<Revision> for Undo {
    fn from(revision: Revision) -> Self {
        Self::revision(revision)
    }
}

/// What an undo would do, or has done. Created by [`Store::undo`].
#[derive(Debug, Clone)]
pub struct UndoPlan {
    store: Store,
    /// The revision at which it was planned; once it is applied, the revision after that.
    pub revision: Revision,
    /// The keys to restore, in key order. Remove those that should stay as they are.
    pub restore: Vec<Restore>,
    /// The keys that are not restored, in key order.
    pub skipped: Vec<Skipped>,
}

/// A key that an undo restores.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Restore {
    /// The key.
    pub key: Bytes,
    /// It gets the value and the lease that it had [at this revision](Store::snapshot_at).
    pub to: Revision,
    /// Whether it was absent then, and is deleted.
    pub deletes: bool,
    /// The lease that it is attached to again, if that is not the one that it has.
    pub attaches: Option<LeaseId>,
    /// Bytes of the key and the value.
    bytes: usize,
}

/// A key that an undo does not restore.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Skipped {
    /// The key.
    pub key: Bytes,
    /// Why it is not restored.
    pub reason: SkipReason,
}

/// Why an undo does not restore a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SkipReason {
    /// A change that is not selected came later.
    Changed {
        /// The last change of the key.
        revision: Revision,
        /// The user who made it, if known.
        user: Option<Arc<str>>,
    },
    /// The old value had a lease that has ended: it would be gone by now.
    LeaseEnded,
    /// The key belongs to a lock or an election.
    Lock,
}

impl Store {
    /// Plans to take back a revision, or other [changes](Undo) in the history. Changes nothing: inspect the plan, and
    /// [`apply`](UndoPlan::apply) it.
    ///
    /// A key is restored to what it was before the selected changes. If a change that is not selected lies between
    /// them, it is restored to that one; if such a change came last, the key is skipped. A key that has its old value
    /// already is not in the plan.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// [`Error::Compacted`] if the state before the changes is compacted; [`Error::FutureRevision`]; [`Error::TooMany`]
    /// beyond [`UNDO_BYTES_MAX`]; and as [`get`](Self::get).
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// store.put("user/1", "ada").await?;
    /// let mistake = store.prefix("user/").delete().await?;
    ///
    /// let plan = store.undo(mistake.revision).await?;
    /// assert_eq!((plan.restore.len(), plan.skipped.len()), (1, 0));
    /// plan.apply().await?;
    /// assert_eq!(store.get("user/1").await?.expect("it is back").value, "ada");
    /// # Ok(()) }
    /// ```
    pub async fn undo(&self, changes: impl Into<Undo>) -> Result<UndoPlan, Error> {
        let (store, undo) = (self.plain(), changes.into());
        let deadline = self.runtime().poll(|| Deadline::after(self.timeout));
        let snapshot = store.snapshot().await?;
        self.scan(move || plan(store, &snapshot, &undo, deadline)).await
    }
}

impl UndoPlan {
    /// Restores the keys, and returns what was done. Keys that have changed since the plan was made are skipped as well.
    ///
    /// Up to 512 keys and 8 MiB are restored under one revision; a larger plan takes several. An undo is a write like any
    /// other, and can be undone.
    ///
    /// Not cancel safe: if the future is dropped, some keys may be restored. Another undo of the same changes restores
    /// the rest.
    ///
    /// # Errors
    /// [`Error::Compacted`] if the old values have left the history; and as [`Store::transact`]. After the first
    /// step, [`Error::PartlyApplied`].
    pub async fn apply(self) -> Result<Self, Error> {
        let Self { store, revision: planned, restore, skipped } = self;
        let mut done = Self { store, revision: planned, restore: Vec::new(), skipped };
        let mut rest = &restore[..];
        while !rest.is_empty() {
            let step = rest.split_off(..step_len(rest)).expect("a step is within the rest");
            let body = async |tx: &Transaction| restore_all(tx, step, planned).await;
            let (revision, reasons) =
                match done.store.run_transaction(b"", body, |_| Ok(Vec::new())).await {
                    Ok(Committed::Now(revision, reasons)) => (revision, reasons),
                    Ok(Committed::Earlier(..)) => unreachable!("an undo has no idempotency key"),
                    Err(error) if done.restore.is_empty() => return Err(error),
                    Err(error) => return Err(error.after_step(done.revision)),
                };
            done.revision = revision;
            for (restore, reason) in step.iter().cloned().zip(reasons) {
                done.add(restore, reason);
            }
        }
        done.skipped.sort_by(|one, other| one.key.cmp(&other.key));
        Ok(done)
    }

    fn add(&mut self, restore: Restore, skip: Option<SkipReason>) {
        match skip {
            Some(reason) => self.skipped.push(Skipped { key: restore.key, reason }),
            None => self.restore.push(restore),
        }
    }
}

/// Returns how many of `keys` the next transaction restores.
fn step_len(keys: &[Restore]) -> usize {
    let mut bytes = 0;
    let fitting = keys.iter().take(OPERATIONS_MAX).take_while(|restore| {
        // The key is in the reads as well.
        bytes += restore.bytes + restore.key.len();
        bytes <= STEP_BYTES_MAX
    });
    fitting.count().max(1)
}

/// Restores those of `keys` that have not changed after `planned`. Returns for each key why it is skipped.
async fn restore_all(
    tx: &Transaction,
    keys: &[Restore],
    planned: Revision,
) -> Result<Vec<Option<SkipReason>>, Error> {
    let view = tx.snapshot().view();
    let mut reasons = Vec::with_capacity(keys.len());
    for Restore { key, to, .. } in keys {
        check_readable(view, *to)?;
        let (old, current) = (view.get_at(key, *to)?, tx.get(key).await?);
        let reason = obstacle(tx.snapshot(), key, planned, old.as_ref(), current.as_ref())?;
        match (&reason, old) {
            (Some(_), _) => {}
            (None, None) => tx.delete(key),
            (None, Some(old)) => {
                tx.put(key, old.value)
                    .key_lease(old.lease.map_or(KeyLease::None, KeyLease::Attached));
            }
        }
        reasons.push(reason);
    }
    Ok(reasons)
}

/// The last consecutive changes of a key that are selected.
struct Run {
    first: Revision,
    last: Revision,
}

fn plan(
    store: Store,
    snapshot: &Snapshot,
    undo: &Undo,
    deadline: Deadline,
) -> Result<UndoPlan, Error> {
    let (view, revision) = (snapshot.view(), snapshot.revision());
    let mut plan = UndoPlan { store, revision, restore: Vec::new(), skipped: Vec::new() };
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
            plan.add(Restore { key, to, deletes: old.is_none(), attaches, bytes }, reason);
        }
    }
    Ok(plan)
}

/// Reads the selected changes from the history.
fn selected(
    snapshot: &Snapshot,
    undo: &Undo,
    deadline: Deadline,
) -> Result<BTreeMap<Bytes, Run>, Error> {
    let (view, newest) = (snapshot.view(), snapshot.revision());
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
    check_readable(view, Revision(first.0.saturating_sub(1)))?;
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
                    None => last_change(view, &change.key, Some(revision))? == Some(known.last),
                };
                *known = if continues { Run { first: known.first, ..run } } else { run };
            } else {
                bytes += change.key.len() + KEY_OVERHEAD_BYTES;
                runs.insert(key_bytes(&change.key), run);
            }
        }
        if bytes > UNDO_BYTES_MAX {
            return Err(Error::TooMany {
                what: "bytes of keys to undo",
                limit: UNDO_BYTES_MAX as u64,
            });
        }
    }
    Ok(runs)
}

/// Returns why `key` cannot be restored from `current` to `old`. It must not have changed after `until`.
fn obstacle(
    snapshot: &Snapshot,
    key: &Bytes,
    until: Revision,
    old: Option<&KeyValue>,
    current: Option<&KeyValue>,
) -> Result<Option<SkipReason>, Error> {
    let view = snapshot.view();
    if let Some(revision) = last_change(view, key, None)?.filter(|last| *last > until) {
        let user = view.header(revision)?.and_then(|header| header.author);
        return Ok(Some(SkipReason::Changed { revision, user }));
    }
    if old.into_iter().chain(current).any(|key_value| queue_of(key_value).is_some()) {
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
