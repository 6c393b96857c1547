//! Transactions of compares and operations, as in etcd: the builder and its results.
//!
//! A [`Txn`] is complete before it is sent, and takes one round trip. For transactions that compute
//! their writes from their reads, see `optimistic/`.

use super::{Compare, Op, Store, Write, WriteResult, unexpected};
use crate::error::Error;
use crate::txn::Txn;
use crate::types::{KeyValue, Revision};
use bytes::Bytes;
use std::marker::PhantomData;

/// What a transaction with conditions did.
///
/// A condition that does not hold is not an error, so the compiler warns if you ignore the result:
///
/// ```compile_fail
/// #![deny(unused_must_use)]
/// # async fn example(lock: axon_core::LockGuard) -> Result<(), axon_core::Error> {
/// lock.txn().then([axon_core::Op::put("report", "done")]).commit().await?;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
#[must_use = "the conditions may not have held: check `succeeded`"]
pub struct TxnResult {
    /// Whether the compares held.
    pub succeeded: bool,
    /// The store's revision after it; unchanged when it changed nothing.
    pub revision: Revision,
    /// One for each operation of the branch that was applied, in order.
    pub results: Vec<OpResult>,
}

impl TxnResult {
    /// Creates a result, for example in a test.
    pub fn new(succeeded: bool, revision: Revision, results: Vec<OpResult>) -> Self {
        Self { succeeded, revision, results }
    }
}

/// What a transaction without conditions did.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Applied {
    /// The store's revision after it; unchanged when it changed nothing.
    pub revision: Revision,
    /// One for each operation, in order.
    pub results: Vec<OpResult>,
}

impl From<TxnResult> for Applied {
    fn from(TxnResult { revision, results, .. }: TxnResult) -> Self {
        Self { revision, results }
    }
}

/// What one operation of a transaction did.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum OpResult {
    /// The key-value at that moment; `None` when the key was absent.
    Get(Option<KeyValue>),
    /// The value is stored.
    #[non_exhaustive]
    Put {
        /// The key's version.
        version: u64,
        /// The revision of the value that it replaced; `None` when the key is new.
        previous: Option<Revision>,
    },
    /// The sum is stored.
    #[non_exhaustive]
    Add {
        /// The new value.
        value: i64,
    },
    /// The key is absent.
    #[non_exhaustive]
    Delete {
        /// Whether the key existed.
        existed: bool,
    },
    /// The keys of the range are absent.
    #[non_exhaustive]
    DeleteRange {
        /// How many keys were removed.
        deleted: u64,
    },
    /// The inner transaction is done.
    #[non_exhaustive]
    Txn {
        /// Whether its compares held.
        succeeded: bool,
        /// One for each operation of the branch that was applied, in order.
        results: Vec<OpResult>,
    },
    /// The first keys of the range.
    #[non_exhaustive]
    Range {
        /// The key-values, in order.
        items: Vec<KeyValue>,
        /// Whether the range has further keys.
        more: bool,
    },
}

constructors! {
    impl OpResult {
        put => Put { version: u64, previous: Option<Revision> }
        add => Add { value: i64 }
        delete => Delete { existed: bool }
        delete_range => DeleteRange { deleted: u64 }
        range => Range { items: Vec<KeyValue>, more: bool }
        txn => Txn { succeeded: bool, results: Vec<Self> }
    }
}

/// A builder of transactions. Created by [`Store::txn`].
///
/// `R` is the result of the commit: [`Applied`] at first, and [`TxnResult`] once the transaction
/// has conditions.
#[derive(Debug, Clone)]
#[must_use = "a transaction does nothing until it is committed"]
pub struct TxnRequest<R = TxnResult> {
    store: Store,
    txn: Txn,
    /// Those of its ranges: see [`Selection`](super::Selection).
    namespaces: Vec<Bytes>,
    result: PhantomData<R>,
}

impl TxnRequest {
    /// Adds operations that are applied when a condition does not hold.
    pub fn or_else(mut self, ops: impl IntoIterator<Item = Op>) -> Self {
        self.txn.or_else.extend(Op::branch(ops, &mut self.namespaces));
        self
    }
}

impl<R: From<TxnResult>> TxnRequest<R> {
    pub(super) fn new(store: Store, txn: Txn) -> Self {
        Self { store, txn, namespaces: Vec::new(), result: PhantomData }
    }

    /// Adds conditions; all must hold.
    pub fn when(mut self, compares: impl IntoIterator<Item = Compare>) -> TxnRequest {
        self.txn.when.extend(compares.into_iter().map(|compare| compare.0));
        TxnRequest { namespaces: self.namespaces, ..TxnRequest::new(self.store, self.txn) }
    }

    /// Adds operations that are applied when all conditions hold.
    pub fn then(mut self, ops: impl IntoIterator<Item = Op>) -> Self {
        self.txn.then.extend(Op::branch(ops, &mut self.namespaces));
        self
    }

    /// Applies the transaction once. Returns when a majority has it on disk.
    ///
    /// Not cancel safe: if the future is dropped, the transaction may still be applied.
    ///
    /// # Errors
    /// [`Rejection::DuplicateKey`](crate::Rejection::DuplicateKey),
    /// [`Rejection::TooMany`](crate::Rejection::TooMany),
    /// [`Rejection::TooCostly`](crate::Rejection::TooCostly),
    /// [`Rejection::TooLarge`](crate::Rejection::TooLarge), [`Error::EmptyKey`]; and as
    /// [`Store::put`]. [`Error::ResultLost`] if the transaction was applied, but the values that it
    /// has read are no longer available.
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
    pub async fn commit(self) -> Result<R, Error> {
        let Self { store, txn, namespaces, .. } = self;
        namespaces.iter().try_for_each(|namespace| store.check_namespace(Some(namespace)))?;
        txn.check()?;

        match store.runtime().run(store.write(Write::Txn(txn))).await? {
            WriteResult::Txn(result) => Ok(result.into()),
            other => Err(unexpected(&other)),
        }
    }
}

impl Store {
    /// Creates a transaction from its data.
    #[cfg(feature = "serve")]
    #[cfg_attr(not(any(clippy, doc)), deprecated = "unstable: only for Axon's programs")]
    pub fn raw_txn(&self, txn: Txn) -> TxnRequest {
        TxnRequest::new(self.clone(), txn)
    }

    /// Adds `amount` to the number under `key`, and returns the sum. Concurrent adds do not
    /// conflict.
    ///
    /// The number is stored as decimal text, so that any client can read it. An absent key counts
    /// as 0. The key keeps its expiry.
    ///
    /// Not cancel safe: if the future is dropped, the amount may still be added, but only once.
    ///
    /// # Errors
    /// [`Rejection::NotANumber`](crate::Rejection::NotANumber) and
    /// [`Rejection::Overflow`](crate::Rejection::Overflow), which change nothing; and as
    /// [`put`](Self::put).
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
}
