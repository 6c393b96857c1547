//! Transactions of compares and operations, adds and range deletes.

use super::{DeletedRange, Store, Write, WriteResult, unexpected};
use crate::error::Error;
use crate::runtime;
use crate::txn::{Compare, Op, Txn};
use crate::types::{KeyRange, KeyValue, Revision};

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
    /// [`Error::DuplicateKey`], [`Error::TooMany`], [`Error::TooCostly`], [`Error::TooLarge`], [`Error::EmptyKey`]; and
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
        match store.runtime().run(store.write(Write::Txn(txn))).await? {
            WriteResult::Txn(result) => Ok(result),
            other => Err(unexpected(&other)),
        }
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
        let done = self.txn().then([Op::add(key, amount)]).commit().await?;
        match done.results[..] {
            [OpResult::Add { value }] => Ok(value),
            _ => Err(unexpected(&done)),
        }
    }

    /// Removes the keys of `range`, atomically and under one revision.
    ///
    /// Not cancel safe: if the future is dropped, the keys may still be removed.
    ///
    /// # Errors
    /// [`Error::TooCostly`], which changes nothing: use [`delete_range_in_steps`](Self::delete_range_in_steps). And as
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
    pub async fn delete_range(&self, range: impl Into<KeyRange>) -> Result<DeletedRange, Error> {
        let done = self.txn().then([Op::delete_range(range)]).commit().await?;
        match done.results[..] {
            [OpResult::DeleteRange { deleted }] => {
                Ok(DeletedRange { revision: done.revision, deleted })
            }
            _ => Err(unexpected(&done)),
        }
    }

    /// Removes the keys of a `range` of any size, in steps of up to 1,000 keys. Other writes are applied in
    /// between, and their keys may be removed, too. Each step has its own revision and this handle's timeout.
    ///
    /// Under an idempotency key each step is applied once: a repeated call gets the results of the
    /// steps that were applied before, and applies the others.
    ///
    /// Not cancel safe: if the future is dropped, some steps are applied, and one more may be.
    ///
    /// # Errors
    /// As [`put`](Self::put) in the first step, and [`Error::PartlyApplied`] after it.
    pub async fn delete_range_in_steps(
        &self,
        range: impl Into<KeyRange>,
    ) -> Result<DeletedRange, Error> {
        self.runtime().run(self.delete_in_steps(Write::DeleteStep(range.into()))).await
    }

    /// Repeats `write` until it has removed all keys of its range or its lease.
    pub(super) async fn delete_in_steps(&self, write: Write) -> Result<DeletedRange, Error> {
        let mut all = DeletedRange { revision: Revision(0), deleted: 0 };
        for step in 0.. {
            let failed =
                |error: Error| if step == 0 { error } else { error.after_step(all.revision) };
            let result = match self.write_patiently(&write, step).await {
                // The leader has removed the rest of the lease.
                Err(Error::LeaseNotFound { .. }) if step > 0 => {
                    let revision = self.snapshot().await.map_err(failed)?.revision();
                    return Ok(DeletedRange { revision, ..all });
                }
                result => result.map_err(failed)?,
            };
            let WriteResult::Step { done, more } = result else { return Err(unexpected(&result)) };
            all = DeletedRange { deleted: all.deleted + done.deleted, ..done };
            if !more {
                break;
            }
        }
        Ok(all)
    }

    /// Applies a step. A later one is retried while the store is overloaded: the earlier ones are applied.
    async fn write_patiently(&self, write: &Write, step: u32) -> Result<WriteResult, Error> {
        let started = runtime::now();
        loop {
            match self.write_step(write.clone(), step).await {
                Err(Error::Overloaded { retry_after })
                    if step > 0 && started.elapsed() < self.timeout =>
                {
                    tokio::time::sleep(retry_after).await;
                }
                result => return result,
            }
        }
    }
}
