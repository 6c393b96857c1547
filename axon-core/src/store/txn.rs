//! Transactions of compares and operations, adds and range deletes.
//!
//! Limits are checked here, before anything is sent. The outcome of a transaction may lack the values
//! that it read; this replica reads them then, at the revision that the outcome names.

use super::{DeletedRange, Snapshot, Store, unexpected};
use crate::error::Error;
use crate::machine::commands::{
    Command, DeleteRange, DeleteRangeOutcome, OpOutcome, Outcome, TxnOutcome,
};
use crate::runtime;
use crate::txn::{Compare, Op, Txn};
use crate::types::{KeyRange, KeyValue, Revision};
use bytes::Bytes;

/// Keys that one step of a range delete removes.
const DELETE_STEP_KEYS: u64 = 1_000;

/// What a transaction did.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TxnResult {
    /// Whether the compares held.
    pub succeeded: bool,
    /// The store's revision after it; unchanged when it changed nothing.
    pub revision: Revision,
    /// One for each operation of the branch that was applied, in order.
    pub results: Vec<OpResult>,
}

/// What one operation of a transaction did.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OpResult {
    /// The key-value at that moment; `None` when the key was absent.
    Get(Option<KeyValue>),
    /// The value is stored.
    Put {
        /// The key's version.
        version: u64,
        /// The revision of the value that it replaced; `None` when the key is new.
        previous: Option<Revision>,
    },
    /// The sum is stored.
    Add {
        /// The new value.
        value: i64,
    },
    /// The key is absent.
    Delete {
        /// Whether the key existed.
        existed: bool,
    },
    /// The keys of the range are absent.
    DeleteRange {
        /// How many keys were removed.
        deleted: u64,
    },
    /// The inner transaction is done.
    Txn {
        /// Whether its compares held.
        succeeded: bool,
        /// One for each operation of the branch that was applied, in order.
        results: Vec<OpResult>,
    },
}

/// A builder of transactions. Created by [`Store::txn`].
#[derive(Debug, Clone)]
pub struct TxnRequest {
    store: Store,
    txn: Txn,
}

impl TxnRequest {
    pub(super) fn new(store: Store) -> Self {
        Self { store, txn: Txn::default() }
    }

    /// Adds conditions; all must hold.
    pub fn when(mut self, compares: impl IntoIterator<Item = Compare>) -> Self {
        self.txn.when.extend(compares);
        self
    }

    /// Adds operations that are applied when all conditions hold.
    pub fn then(mut self, ops: impl IntoIterator<Item = Op>) -> Self {
        self.txn.then.extend(ops);
        self
    }

    /// Adds operations that are applied when a condition does not hold.
    pub fn or_else(mut self, ops: impl IntoIterator<Item = Op>) -> Self {
        self.txn.or_else.extend(ops);
        self
    }

    /// Applies the transaction once. Returns when a majority has it on disk.
    ///
    /// Not cancel safe: if the future is dropped, the transaction may still be applied.
    ///
    /// # Errors
    /// [`Error::DuplicateKey`], [`Error::TooMany`], [`Error::RangeTooLarge`], [`Error::TooLarge`], [`Error::EmptyKey`]; and
    /// as [`Store::put`]. [`Error::ResultLost`]: it is applied, but its reads are lost.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// use axon_core::{Compare, Op, OpResult};
    ///
    /// store.put("stock", "1").await?;
    /// let order = store
    ///     .txn()
    ///     .when([Compare::present("stock"), Compare::absent("order/7")])
    ///     .then([Op::put("order/7", "paid"), Op::delete("stock")])
    ///     .or_else([Op::get("order/7")]);
    /// let first = order.clone().commit().await?;
    /// assert!(first.succeeded);
    ///
    /// let second = order.commit().await?;
    /// assert!(!second.succeeded);
    /// let [OpResult::Get(Some(found))] = &second.results[..] else { panic!() };
    /// assert_eq!((found.value.as_ref(), found.mod_revision), (b"paid".as_slice(), first.revision));
    /// # Ok(()) }
    /// ```
    pub async fn commit(self) -> Result<TxnResult, Error> {
        let Self { store, txn } = self;
        txn.check()?;
        let committing = async {
            match store.write(txn.clone()).await? {
                Outcome::Txn(outcome) => store.complete(txn, outcome).await,
                other => Err(unexpected(&other)),
            }
        };
        store.runtime().run(committing).await
    }
}

impl Store {
    /// Adds `amount` to the number under `key`, and returns the sum. Concurrent adds never conflict.
    ///
    /// The number is stored as decimal text, so that any client can read it. An absent key counts as 0. The key keeps
    /// its lease.
    ///
    /// Not cancel safe: if the future is dropped, the amount may still be added, but only once.
    ///
    /// # Errors
    /// [`Error::NotANumber`] and [`Error::Overflow`], which change nothing; and as [`put`](Self::put).
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// assert_eq!(store.add("visits", 5).await?, 5);
    /// assert_eq!(store.add("visits", -1).await?, 4);
    /// assert_eq!(store.get("visits").await?.expect("it exists").value, "4");
    /// # Ok(()) }
    /// ```
    pub async fn add(&self, key: impl AsRef<[u8]>, amount: i64) -> Result<i64, Error> {
        let txn = Txn { then: vec![Op::add(key, amount)], ..Txn::default() };
        match self.runtime().run(self.write(txn)).await? {
            Outcome::Txn(TxnOutcome { results, .. }) => match results[..] {
                [OpOutcome::Added(sum)] => Ok(sum),
                _ => Err(mismatched()),
            },
            other => Err(unexpected(&other)),
        }
    }

    /// Removes the keys of `range`, atomically and under one revision.
    ///
    /// Not cancel safe: if the future is dropped, the keys may still be removed.
    ///
    /// # Errors
    /// [`Error::RangeTooLarge`], which changes nothing: use [`delete_range_in_steps`](Self::delete_range_in_steps). And as
    /// [`put`](Self::put).
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let store = axon_core::Cluster::open(dir.path()).await?.store();
    /// use axon_core::KeyRange;
    ///
    /// store.put("job/1", "x").await?;
    /// store.put("job/2", "y").await?;
    /// let done = store.delete_range(KeyRange::prefix("job/")).await?;
    /// assert_eq!((done.deleted, done.revision.0), (2, 4));
    /// # Ok(()) }
    /// ```
    pub async fn delete_range(&self, range: KeyRange) -> Result<DeletedRange, Error> {
        let done = self.txn().then([Op::delete_range(range)]).commit().await?;
        match done.results[..] {
            [OpResult::DeleteRange { deleted }] => {
                Ok(DeletedRange { revision: done.revision, deleted })
            }
            _ => Err(mismatched()),
        }
    }

    /// Removes the keys of a `range` of any size, in steps of up to 1,000 keys and 16 MiB. Other writes are applied in
    /// between, and their keys may be removed, too. Each step has its own revision and this handle's timeout.
    ///
    /// Under an idempotency key each step is applied once: a repeated call gets the results of the
    /// steps that were applied before, and applies the others.
    ///
    /// Not cancel safe: if the future is dropped, some steps are applied, and one more may be.
    ///
    /// # Errors
    /// As [`put`](Self::put) in the first step, and [`Error::PartlyApplied`] after it.
    pub async fn delete_range_in_steps(&self, range: KeyRange) -> Result<DeletedRange, Error> {
        self.runtime().run(self.delete_in_steps(range)).await
    }

    async fn delete_in_steps(&self, range: KeyRange) -> Result<DeletedRange, Error> {
        let mut all = DeletedRange { revision: Revision(0), deleted: 0 };
        for step in 0.. {
            let command = DeleteRange { range: range.clone(), limit: DELETE_STEP_KEYS }.into();
            let outcome = if step == 0 {
                self.write_step(command, step).await?
            } else {
                self.write_next_step(command, step)
                    .await
                    .map_err(|error| error.after_step(all.revision))?
            };
            let Outcome::DeletedRange(DeleteRangeOutcome { revision, deleted, more }) = outcome
            else {
                return Err(unexpected(&outcome));
            };
            all = DeletedRange { revision, deleted: all.deleted + deleted };
            if !more {
                break;
            }
        }
        Ok(all)
    }

    /// Proposes a later step. Retries while the store is overloaded: earlier steps are applied.
    pub(super) async fn write_next_step(
        &self,
        command: Command,
        step: u32,
    ) -> Result<Outcome, Error> {
        let started = runtime::now();
        loop {
            match self.write_step(command.clone(), step).await {
                Err(Error::Overloaded { retry_after }) if started.elapsed() < self.timeout => {
                    tokio::time::sleep(retry_after).await;
                }
                result => return result,
            }
        }
    }

    /// Converts the outcome of `txn` to its result, and reads the values that the outcome lacks.
    async fn complete(&self, txn: Txn, outcome: TxnOutcome) -> Result<TxnResult, Error> {
        let TxnOutcome { succeeded, revision, results } = outcome;
        let ops = if succeeded { txn.then } else { txn.or_else };
        let results = match latest_read(&results) {
            None => match_up(&ops, results, &|_, _| Ok(None))?,
            Some(latest) => {
                let reading = self.read_missing(ops, results, latest);
                reading.await.map_err(|error| error.after_write(revision))?
            }
        };
        Ok(TxnResult { succeeded, revision, results })
    }

    async fn read_missing(
        &self,
        ops: Vec<Op>,
        results: Vec<OpOutcome>,
        latest: Revision,
    ) -> Result<Vec<OpResult>, Error> {
        let replica = self.inner.replica()?;
        self.await_revision(&replica, latest, self.timeout).await?;
        let view = replica.reader().view();
        let read = move |key: &Bytes, at| Snapshot::of(view.clone(), at, replica.id())?.get(key);
        self.scan(move || match_up(&ops, results, &read)).await
    }
}

/// Returns the highest revision at which a value must still be read.
fn latest_read(results: &[OpOutcome]) -> Option<Revision> {
    let revisions = results.iter().filter_map(|result| match result {
        OpOutcome::GotAt(revision) => Some(*revision),
        OpOutcome::Txn { results, .. } => latest_read(results),
        _ => None,
    });
    revisions.max()
}

type ReadAt<'a> = &'a dyn Fn(&Bytes, Revision) -> Result<Option<KeyValue>, Error>;

/// Combines the operations of a branch with their outcomes.
fn match_up(ops: &[Op], outcomes: Vec<OpOutcome>, read: ReadAt) -> Result<Vec<OpResult>, Error> {
    if ops.len() != outcomes.len() {
        return Err(mismatched());
    }
    let results = ops.iter().zip(outcomes).map(|(op, outcome)| {
        Ok(match (op, outcome) {
            (Op::Get { .. }, OpOutcome::Got(found)) => OpResult::Get(found),
            (Op::Get { key }, OpOutcome::GotAt(revision)) => OpResult::Get(read(key, revision)?),
            (Op::Put { .. } | Op::PutLeased { .. }, OpOutcome::Put { version, previous }) => {
                OpResult::Put { version, previous }
            }
            (Op::Add { .. }, OpOutcome::Added(value)) => OpResult::Add { value },
            (Op::Delete { .. }, OpOutcome::Deleted { previous }) => {
                OpResult::Delete { existed: previous.is_some() }
            }
            (Op::DeleteRange { .. }, OpOutcome::DeletedRange { deleted }) => {
                OpResult::DeleteRange { deleted }
            }
            (Op::Txn(inner), OpOutcome::Txn { succeeded, results }) => {
                let ops = if succeeded { &inner.then } else { &inner.or_else };
                OpResult::Txn { succeeded, results: match_up(ops, results, read)? }
            }
            _ => return Err(mismatched()),
        })
    });
    results.collect()
}

pub(super) fn mismatched() -> Error {
    Error::Halted { cause: "the outcome does not match the transaction".into() }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::config::{Config, Origin};
    use crate::raft::replica::change::{ChangeMembers, change_membership};
    use crate::types::Member;
    use crate::{Cluster, Expect, Swap};
    use std::collections::{BTreeMap, BTreeSet};
    use std::time::Duration;

    #[tokio::test]
    async fn a_command_is_not_proposed_while_a_member_does_not_know_it() {
        let config = Config { origin: Origin::Init(None), in_memory: true, ..Config::default() };
        let cluster = Cluster::builder().config(config).start().await.unwrap();
        cluster.wait_ready(Duration::from_secs(10)).await.unwrap();
        let store = cluster.store();
        let replica = store.inner.replica().unwrap();
        store.put("k", "v").await.unwrap();
        // Every command is newer than this member.
        let old = Member { name: "old".into(), cluster_version: 0, ..Member::default() };
        let join = ChangeMembers::AddNodes(BTreeMap::from([(9, old)]));
        change_membership(&replica, join).await.unwrap();

        let needed = Error::UpgradeNeeded { member: "old".into() };
        let swap = store.put_if("k", Expect::Absent, "v").await;
        assert_eq!(swap, Err(needed.clone()));
        assert_eq!(store.delete_range(KeyRange::all()).await, Err(needed.clone()));
        let once = store.with_idempotency_key("key").unwrap();
        assert_eq!(once.put("k", "v").await, Err(needed));

        let leave = ChangeMembers::RemoveNodes(BTreeSet::from([9]));
        change_membership(&replica, leave).await.unwrap();
        let left = async {
            while replica.members().len() > 1 {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(10), left).await.unwrap();
        assert!(matches!(store.put_if("k", Expect::Present, "w").await, Ok(Swap::Done(_))));
    }
}
