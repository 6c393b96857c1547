//! Undo: restores keys to what they were before some of their changes.
//!
//! The backend makes a plan from the history (`local/undo.rs`). A plan names keys and revisions,
//! but has no values. It is applied in transactions that check each key again, so a change that was
//! not selected is never overwritten.
//!
//! Keys that a selected revision has changed together form a group, with all keys that are linked
//! to them in the same way. A group is restored in one transaction or not at all, so no revision is
//! undone in part.

mod untouched;

use super::optimistic::Committed;
use super::{Expiry, Selection, Store, Transacted, Transaction};
use crate::error::{Error, Rejection};
use crate::txn::OPERATIONS_MAX;
use crate::types::{KeyRange, KeyValue, LeaseId, Limits, Revision};
use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::SystemTime;
use untouched::Untouched;

/// The most memory for the keys of one undo, in bytes. Each key counts as 100 bytes more than its
/// length.
pub const UNDO_BYTES_MAX: usize = 32 << 20;
/// How many keys are read concurrently.
const CONCURRENT_KEYS: usize = 32;
/// Bytes of keys and values that one transaction restores, unless a single key has more.
const BATCH_BYTES_MAX: usize = Limits::COMMAND_BYTES_MAX / 2;

/// Selects the changes that [`Store::undo`] takes back.
#[derive(Debug, Clone)]
#[must_use]
pub struct Undo {
    pub(crate) start: Start,
    pub(crate) until: Option<Revision>,
    pub(crate) range: KeyRange,
    /// See [`Selection`].
    pub(crate) namespace: Option<Bytes>,
    pub(crate) user: Option<Arc<str>>,
    pub(crate) is_partial: bool,
}

/// Where the selected changes begin.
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
        Self {
            start,
            until: None,
            range: KeyRange::all(),
            namespace: None,
            user: None,
            is_partial: false,
        }
    }

    /// Ends the selection with `revision`. Pass the [`revision`](UndoPlan::revision) of a plan to
    /// select the changes of that plan again.
    pub fn until(self, revision: Revision) -> Self {
        Self { until: Some(revision), ..self }
    }

    /// Selects only the changes of keys that start with `prefix`.
    pub fn prefix(self, prefix: impl AsRef<[u8]>) -> Self {
        self.range(KeyRange::prefix(prefix))
    }

    /// Selects only the changes of the keys in `range`.
    pub fn range(self, range: impl Into<Selection>) -> Self {
        let Selection { range, namespace } = range.into();
        Self { range, namespace, ..self }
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
#[must_use = "a plan changes nothing until it is applied, and may then have skipped keys"]
pub struct UndoPlan {
    store: Store,
    /// The revision at which the plan was made. Once it is applied, the revision after that.
    pub revision: Revision,
    /// The keys to restore, in key order. Remove those that should stay as they are.
    pub restore: Vec<Restore>,
    /// The keys that are not restored, in key order.
    pub skipped: Vec<Skipped>,
}

/// The fields of an [`UndoPlan`], as a backend returns them.
pub(crate) struct PlannedUndo {
    pub(crate) revision: Revision,
    pub(crate) restore: Vec<Restore>,
    pub(crate) skipped: Vec<Skipped>,
}

/// A key that an undo restores.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Restore {
    /// The key.
    pub key: Bytes,
    /// The key gets the value and the lease that it had [at this revision](Store::snapshot_at).
    pub to: Revision,
    /// Whether the key was absent then, and is therefore deleted.
    pub deletes: bool,
    /// The lease that the key is attached to again, if that differs from its current one.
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
#[non_exhaustive]
pub enum SkipReason {
    /// A change that is not selected came later.
    #[non_exhaustive]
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
    /// The old value would be gone by now: its lease has ended, or its deadline has passed.
    Expired,
    /// The key belongs to a lock or an election.
    Lock,
}

constructors! {
    impl SkipReason {
        changed => Changed { revision: Revision, user: Option<Arc<str>> }
    }
}

impl Store {
    /// Plans to take back a revision, or other [changes](Undo) in the history. This changes
    /// nothing: inspect the plan, and [`apply`](UndoPlan::apply) it.
    ///
    /// A key is restored to what it was before the selected changes. If a change that is not
    /// selected lies between them, it is restored to that one; if such a change came last, the key
    /// is skipped. A key that has its old value already is not in the plan.
    ///
    /// The selected changes of a revision are undone together or not at all, unless the undo is
    /// [`partial`](Undo::partial). The exceptions are locks, and values whose lease has ended: they
    /// stay as they are, and the rest is undone.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    /// [`Error::Compacted`] if the state before the changes is compacted;
    /// [`Error::FutureRevision`]; [`Rejection::TooMany`] beyond [`UNDO_BYTES_MAX`]; and as
    /// [`get`](Self::get).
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
        let changes: Undo = changes.into();
        self.check_namespace(changes.namespace.as_ref())?;

        let store = self.for_inner_calls();
        let planning = store.backend.plan_undo(store.read_options(None), changes);
        let PlannedUndo { revision, restore, skipped } = self.runtime().run(planning).await?;
        Ok(UndoPlan { store, revision, restore, skipped })
    }
}

impl UndoPlan {
    /// Keeps the first transactions of the plan, until they restore `keys` keys. Returns the number
    /// of keys that it has removed, which another undo of the same changes restores.
    #[cfg(feature = "serve")]
    #[cfg_attr(not(any(clippy, doc)), deprecated = "unstable: only for Axon's programs")]
    pub fn truncate(&mut self, keys: usize) -> usize {
        let planned = self.restore.len();
        for batch in batches(std::mem::take(&mut self.restore)) {
            if self.restore.len() < keys {
                self.restore.extend(batch);
            }
        }

        self.restore.sort_by(|one, other| one.key.cmp(&other.key));
        planned - self.restore.len()
    }

    /// Restores the keys, and returns what was done. Keys that have changed since the plan was made
    /// are skipped as well, together with those that are [linked](SkipReason::Linked) to them.
    ///
    /// Up to 512 keys and 8 MiB are restored under one revision; a larger plan takes several, with
    /// linked keys in the same one. An undo is a write like any other, and can be undone.
    ///
    /// Not cancel safe: if the future is dropped, some keys may be restored. Another undo of the
    /// same changes restores the rest.
    ///
    /// # Errors
    /// [`Error::Compacted`] if the old values have left the history; and as [`Store::transact`].
    /// After the first batch, [`Error::PartlyApplied`].
    pub async fn apply(self) -> Result<Self, Error> {
        let Self { store, revision: planned, restore, skipped } = self;
        let mut done = Self { store, revision: planned, restore: Vec::new(), skipped };

        let batches = batches(restore);
        let mut untouched = Untouched::default();
        if batches.len() > 1 {
            let keys = batches.iter().flatten().map(|restore| restore.key.clone()).collect();
            untouched = Untouched::watch(&done.store, keys, planned).await;
        }

        for batch in batches {
            let Untouched { keys, upto, .. } = &untouched;
            let body = async |tx: &Transaction| {
                let untouched = (*upto == Some(tx.revision())).then_some(keys);
                restore_all(tx, &batch, planned, untouched).await
            };
            // Without an idempotency key, the name and the encoder of the result are not used.
            let committed =
                done.store.run_transaction_from(*upto, b"", body, |_| Ok(Vec::new())).await;
            let Transacted { result: reasons, revision } = match committed {
                Ok(Committed::Now(transacted)) => transacted,
                Ok(Committed::Earlier(_)) => unreachable!("an undo cannot have an idempotency key"),
                Err(error) if done.restore.is_empty() => return Err(error),
                Err(error) => {
                    return Err(error.after_batch(done.revision, done.restore.len() as u64));
                }
            };

            let mut results = batch.iter().zip(&reasons);
            let has_put = results.any(|(restore, reason)| !restore.deletes && reason.is_none());
            untouched.catch_up(&done.store, has_put.then_some(revision)).await;

            done.revision = revision;
            for (restore, reason) in batch.into_iter().zip(reasons) {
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
pub(crate) struct BatchSize {
    keys: usize,
    bytes: usize,
}

impl BatchSize {
    pub(crate) fn add(&mut self, restore: &Restore) {
        self.keys += 1;
        // The key is in the reads as well.
        self.bytes += restore.bytes + restore.key.len();
    }

    fn with_group(mut self, group: &[Restore]) -> Self {
        for restore in group {
            self.add(restore);
        }
        self
    }

    /// Reports whether one transaction can restore this much. A single key always fits.
    pub(crate) fn fits(self) -> bool {
        self.keys <= 1 || (self.keys <= OPERATIONS_MAX && self.bytes <= BATCH_BYTES_MAX)
    }
}

/// Divides `keys` into transactions, each with whole groups.
fn batches(keys: Vec<Restore>) -> Vec<Vec<Restore>> {
    let mut groups = BTreeMap::<usize, Vec<Restore>>::new();
    for restore in keys {
        groups.entry(restore.group).or_default().push(restore);
    }

    let mut batches: Vec<Vec<Restore>> = Vec::new();
    let mut size = BatchSize::default();
    for group in groups.into_values() {
        size = size.with_group(&group);
        match batches.last_mut() {
            Some(batch) if size.fits() => batch.extend(group),
            _ => {
                size = BatchSize::default().with_group(&group);
                batches.push(group);
            }
        }
    }
    batches
}

/// What a transaction does with a key of the plan.
enum Restoration {
    Put { value: Bytes, expiry: Expiry },
    Delete,
    Skip(SkipReason),
}

/// Restores the groups among `keys` that have not changed after the revision `planned`. Returns for
/// each key why it is skipped, or `None` if it is restored.
async fn restore_all(
    tx: &Transaction,
    keys: &[Restore],
    planned: Revision,
    untouched: Option<&BTreeSet<Bytes>>,
) -> Result<Vec<Option<SkipReason>>, Error> {
    let deciding: Vec<_> =
        keys.iter().map(|key| decide(tx, key, planned, untouched).boxed()).collect();
    let decided: Vec<_> = stream::iter(deciding).buffered(CONCURRENT_KEYS).try_collect().await?;

    // One changed key keeps its whole group from being restored.
    let mut changed_groups = Vec::new();
    for (restore, restoration) in keys.iter().zip(&decided) {
        if matches!(restoration, Restoration::Skip(SkipReason::Changed { .. })) {
            changed_groups.push(restore.group);
        }
    }

    let mut reasons = Vec::new();
    for (Restore { key, group, .. }, restoration) in keys.iter().zip(decided) {
        let reason = match restoration {
            Restoration::Skip(reason) => Some(reason),
            _ if changed_groups.contains(group) => Some(SkipReason::Linked),
            Restoration::Put { value, expiry } => {
                tx.put(key, value).expiry(expiry);
                None
            }
            Restoration::Delete => {
                tx.delete(key);
                None
            }
        };
        reasons.push(reason);
    }
    Ok(reasons)
}

/// Decides what to do with one key of a plan that was made at the revision `planned`.
async fn decide(
    tx: &Transaction,
    restore: &Restore,
    planned: Revision,
    untouched: Option<&BTreeSet<Bytes>>,
) -> Result<Restoration, Error> {
    let Restore { key, to, .. } = restore;
    let snapshot = tx.snapshot();
    let store = snapshot.store();

    // The old version never changes, so only the current one is read through the transaction.
    let old = store.runtime().run(store.backend.get(store.read_options(Some(*to)), key)).await?;
    let current = tx.get(key).await?;

    // An absent key may have been deleted at any revision. Only the history tells when, and who
    // made the last change.
    let latest_possible_change = match &current {
        Some(current) => current.mod_revision,
        None if untouched.is_some_and(|keys| keys.contains(key)) => planned,
        None => snapshot.revision(),
    };
    if latest_possible_change > planned
        && let Some(last) = snapshot.history(key, None, 1).await?.pop()
        && last.revision > planned
    {
        let changed = SkipReason::Changed { revision: last.revision, user: last.user };
        return Ok(Restoration::Skip(changed));
    }
    if old.iter().chain(&current).any(KeyValue::is_lock_key) {
        return Ok(Restoration::Skip(SkipReason::Lock));
    }

    let Some(old) = old else { return Ok(Restoration::Delete) };
    let current_expiry = current.as_ref().map(Expiry::of);
    let expiry = match Expiry::of(&old) {
        // Unlike attaching a lease, keeping it needs no permission to use it.
        expiry if Some(expiry) == current_expiry => Expiry::Keep,
        Expiry::Lease(lease) => match store.leases().get(lease).await {
            Ok(status) => Expiry::Lease(status.id),
            Err(Error::Rejected(Rejection::LeaseNotFound { .. })) => {
                return Ok(Restoration::Skip(SkipReason::Expired));
            }
            Err(error) => return Err(error),
        },
        expiry => expiry,
    };
    Ok(Restoration::Put { value: old.value, expiry })
}
