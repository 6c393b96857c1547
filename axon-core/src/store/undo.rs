//! Undo: restores keys to what they were before some of their changes.
//!
//! A plan is made from the history, and has no values. It is applied in transactions, which check each key again:
//! a change that was not selected is never overwritten.
//!
//! Keys that a selected revision has changed together form a group, with all keys that are linked
//! to them in the same way. A group is restored in one transaction or not at all, so no revision is
//! undone in part.

use super::transact::Committed;
use super::{Store, Transaction};
use crate::error::Error;
use crate::txn::{KeyLease, OPERATIONS_MAX};
use crate::types::{KeyRange, KeyValue, LeaseId, Limits, Revision};
use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::SystemTime;

/// The most memory for the keys of one undo, in bytes. Each key counts 100 bytes more than its length.
pub const UNDO_BYTES_MAX: usize = 32 << 20;
/// The keys that are read at once.
const CONCURRENT_KEYS: usize = 32;
/// Bytes of keys and values that one transaction restores, unless a single key has more.
const STEP_BYTES_MAX: usize = Limits::COMMAND_BYTES_MAX / 2;

/// Selects the changes that [`Store::undo`] takes back.
#[derive(Debug, Clone)]
#[must_use]
pub struct Undo {
    pub(crate) start: Start,
    pub(crate) until: Option<Revision>,
    pub(crate) range: KeyRange,
    pub(crate) user: Option<Arc<str>>,
    pub(crate) is_partial: bool,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Start {
    Revision(Revision),
    Time(SystemTime),
}

impl Undo {
    /// Selects the changes of `revision`.
    pub fn revision(revision: Revision) -> Self {
        Self::starting(Start::Revision(revision)).until(revision)
    }

    /// Selects all changes that were made at or after `time`.
    pub fn since(time: SystemTime) -> Self {
        Self::starting(Start::Time(time))
    }

    fn starting(start: Start) -> Self {
        Self { start, until: None, range: KeyRange::all(), user: None, is_partial: false }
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

    /// Restores each key that can be restored, even if that undoes only a part of a revision.
    pub fn partial(self) -> Self {
        Self { is_partial: true, ..self }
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
    pub(crate) bytes: usize,
    /// Keys with the same number are restored together.
    pub(crate) group: usize,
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
    /// It was changed together with a key that has [changed](Self::Changed) again. A
    /// [`partial`](Undo::partial) undo restores it.
    Linked,
    /// It was changed together with more keys than one transaction restores: 512, or 8 MiB. A
    /// [`partial`](Undo::partial) undo restores it.
    TooLarge,
    /// The old value had a lease that has ended: it would be gone by now.
    LeaseEnded,
    /// The key belongs to a lock or an election.
    Lock,
}

impl Store {
    /// Plans to take back a revision, or other [changes](Undo) in the history. Changes nothing: inspect the plan, and
    /// [`apply`](UndoPlan::apply) it.
    ///
    /// A key is restored to what it was before the selected changes. If a change that is not
    /// selected lies between them, it is restored to that one; if such a change came last, the key
    /// is skipped. A key that has its old value already is not in the plan.
    ///
    /// What the selection has of a revision is undone whole or not at all, unless it is
    /// [`partial`](Undo::partial). Only locks, and values whose lease has ended, stay as they are
    /// without holding up the rest.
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
        let store = self.plain();
        let planning = store.backend.plan_undo(store.reading(None), changes.into());
        let (revision, restore, skipped) = self.runtime().run(planning).await?;
        Ok(UndoPlan { store, revision, restore, skipped })
    }
}

impl UndoPlan {
    /// Restores the keys, and returns what was done. Keys that have changed since the plan was made
    /// are skipped as well, with those that are [linked](SkipReason::Linked) to them.
    ///
    /// Up to 512 keys and 8 MiB are restored under one revision; a larger plan takes several, with
    /// linked keys in the same one. An undo is a write like any other, and can be undone.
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

        for step in steps(restore) {
            let body = async |tx: &Transaction| restore_all(tx, &step, planned).await;
            let (revision, reasons) =
                match done.store.run_transaction(b"", body, |_| Ok(Vec::new())).await {
                    Ok(Committed::Now(revision, reasons)) => (revision, reasons),
                    Ok(Committed::Earlier(..)) => unreachable!("an undo has no idempotency key"),
                    Err(error) if done.restore.is_empty() => return Err(error),
                    Err(error) => return Err(error.after_step(done.revision)),
                };

            done.revision = revision;
            for (restore, reason) in step.into_iter().zip(reasons) {
                match reason {
                    Some(reason) => done.skipped.push(Skipped { key: restore.key, reason }),
                    None => done.restore.push(restore),
                }
            }
        }

        done.restore.sort_by(|one, other| one.key.cmp(&other.key));
        done.skipped.sort_by(|one, other| one.key.cmp(&other.key));
        Ok(done)
    }
}

/// The size of a transaction that restores keys.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct StepSize {
    keys: usize,
    bytes: usize,
}

impl StepSize {
    pub(crate) fn add(&mut self, restore: &Restore) {
        self.keys += 1;
        // The key is in the reads as well.
        self.bytes += restore.bytes + restore.key.len();
    }

    pub(crate) fn fits(self) -> bool {
        self.keys <= 1 || (self.keys <= OPERATIONS_MAX && self.bytes <= STEP_BYTES_MAX)
    }
}

/// Divides `keys` into transactions, each with whole groups.
fn steps(keys: Vec<Restore>) -> Vec<Vec<Restore>> {
    let mut groups = BTreeMap::<usize, Vec<Restore>>::new();
    for restore in keys {
        groups.entry(restore.group).or_default().push(restore);
    }

    let with = |mut size: StepSize, group: &[Restore]| {
        for restore in group {
            size.add(restore);
        }
        size
    };

    let mut steps: Vec<Vec<Restore>> = Vec::new();
    let mut size = StepSize::default();
    for group in groups.into_values() {
        size = with(size, &group);
        match steps.last_mut() {
            Some(step) if size.fits() => step.extend(group),
            _ => {
                size = with(StepSize::default(), &group);
                steps.push(group);
            }
        }
    }
    steps
}

/// What a transaction does with a key of the plan.
enum Restoration {
    Put { value: Bytes, lease: KeyLease },
    Delete,
    Skip(SkipReason),
}

/// Restores the groups among `keys` that have not changed after `planned`. Returns for each key why
/// it is skipped.
async fn restore_all(
    tx: &Transaction,
    keys: &[Restore],
    planned: Revision,
) -> Result<Vec<Option<SkipReason>>, Error> {
    let deciding: Vec<_> = keys.iter().map(|key| decide(tx, key, planned).boxed()).collect();
    let decided: Vec<_> = stream::iter(deciding).buffered(CONCURRENT_KEYS).try_collect().await?;

    let mut changed_groups = Vec::new();
    for (restore, restoration) in keys.iter().zip(&decided) {
        if matches!(restoration, Restoration::Skip(SkipReason::Changed { .. })) {
            changed_groups.push(restore.group);
        }
    }

    let mut reasons = Vec::new();
    for (Restore { key, group, .. }, restoration) in keys.iter().zip(decided) {
        reasons.push(match restoration {
            Restoration::Skip(reason) => Some(reason),
            _ if changed_groups.contains(group) => Some(SkipReason::Linked),
            Restoration::Put { value, lease } => {
                tx.put(key, value).key_lease(lease);
                None
            }
            Restoration::Delete => {
                tx.delete(key);
                None
            }
        });
    }
    Ok(reasons)
}

async fn decide(
    tx: &Transaction,
    Restore { key, to, .. }: &Restore,
    planned: Revision,
) -> Result<Restoration, Error> {
    let snapshot = tx.snapshot();
    let store = snapshot.store();
    let old = store.runtime().run(store.backend.get(store.reading(Some(*to)), key)).await?;
    let current = tx.get(key).await?;

    let may_have_changed =
        current.as_ref().map_or(snapshot.revision(), |current| current.mod_revision) > planned;
    if may_have_changed
        && let Some(last) = snapshot.history(key, None, 1).await?.pop()
        && last.revision > planned
    {
        let changed = SkipReason::Changed { revision: last.revision, user: last.user };
        return Ok(Restoration::Skip(changed));
    }
    if old.iter().chain(&current).any(KeyValue::is_place) {
        return Ok(Restoration::Skip(SkipReason::Lock));
    }

    let Some(old) = old else { return Ok(Restoration::Delete) };
    let lease = match old.lease {
        None => KeyLease::None,
        // That needs no permission to use the lease.
        lease if lease == current.and_then(|current| current.lease) => KeyLease::Keep,
        Some(lease) => match store.leases().get(lease).await {
            Err(Error::LeaseNotFound { .. }) => {
                return Ok(Restoration::Skip(SkipReason::LeaseEnded));
            }
            status => KeyLease::Attached(status?.id),
        },
    };
    Ok(Restoration::Put { value: old.value, lease })
}
