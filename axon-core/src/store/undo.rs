//! Undo: restores keys to what they were before some of their changes.
//!
//! A plan is made from the history, and has no values. It is applied in transactions, which check each key again:
//! a change that was not selected is never overwritten.

use super::queue::queue_of;
use super::transact::Committed;
use super::{Store, Transaction};
use crate::error::Error;
use crate::txn::{KeyLease, OPERATIONS_MAX};
use crate::types::{KeyRange, KeyValue, LeaseId, Limits, Revision};
use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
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
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Start {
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
    pub(crate) bytes: usize,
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
        let store = self.plain();
        let planning = store.backend.plan_undo(store.reading(None), changes.into());
        let (revision, restore, skipped) = self.runtime().run(planning).await?;
        Ok(UndoPlan { store, revision, restore, skipped })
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
                match reason {
                    Some(reason) => done.skipped.push(Skipped { key: restore.key, reason }),
                    None => done.restore.push(restore),
                }
            }
        }
        done.skipped.sort_by(|one, other| one.key.cmp(&other.key));
        Ok(done)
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
    let restoring: Vec<_> = keys.iter().map(|key| restore(tx, key, planned).boxed()).collect();
    stream::iter(restoring).buffered(CONCURRENT_KEYS).try_collect().await
}

async fn restore(
    tx: &Transaction,
    Restore { key, to, .. }: &Restore,
    planned: Revision,
) -> Result<Option<SkipReason>, Error> {
    let (snapshot, store) = (tx.snapshot(), tx.snapshot().store());
    let old = store.runtime().run(store.backend.get(store.reading(Some(*to)), key)).await?;
    let current = tx.get(key).await?;
    let may_have_changed =
        current.as_ref().map_or(snapshot.revision(), |current| current.mod_revision) > planned;
    if may_have_changed
        && let Some(last) = snapshot.history(key, None, 1).await?.pop()
        && last.revision > planned
    {
        return Ok(Some(SkipReason::Changed { revision: last.revision, user: last.user }));
    }
    if is_lock(old.as_ref(), current.as_ref()) {
        return Ok(Some(SkipReason::Lock));
    }
    let Some(old) = old else {
        tx.delete(key);
        return Ok(None);
    };
    let lease = match old.lease {
        None => KeyLease::None,
        // That needs no permission to use the lease.
        lease if lease == current.and_then(|current| current.lease) => KeyLease::Keep,
        Some(lease) => match store.leases().get(lease).await {
            Err(Error::LeaseNotFound { .. }) => return Ok(Some(SkipReason::LeaseEnded)),
            status => KeyLease::Attached(status?.id),
        },
    };
    tx.put(key, old.value).key_lease(lease);
    Ok(None)
}

/// Reports whether a key was or is a place in the queue of a lock or an election.
pub(crate) fn is_lock(old: Option<&KeyValue>, current: Option<&KeyValue>) -> bool {
    old.into_iter().chain(current).any(|key_value| queue_of(key_value).is_some())
}
