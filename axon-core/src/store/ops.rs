//! The parts of a transaction: [`Compare`], [`Op`] and [`Expiry`].
//!
//! They hide the format of the log, which is in `txn.rs`.

use super::Selection;
use crate::error::Error;
use crate::txn::{RawCompare, RawExpiry, RawOp, Relation, Target, Txn};
use crate::types::{KeyRange, KeyValue, LeaseId, Revision, key_bytes};
use bytes::Bytes;
use std::ops::Bound;
use std::time::{Duration, SystemTime};

/// A condition of a [transaction](super::Store::txn) on one key, or on each key of a range.
///
/// An absent key has version 0, revisions 0 and no lease. A compare of its value never holds.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use = "a compare does nothing outside of a transaction"]
pub struct Compare(pub(crate) RawCompare);

impl Compare {
    /// Holds if `key` is absent.
    pub fn absent(key: impl AsRef<[u8]>) -> Self {
        Self(RawCompare::absent(key))
    }

    /// Holds if `key` is present.
    pub fn present(key: impl AsRef<[u8]>) -> Self {
        Self(RawCompare::present(key))
    }

    /// Compares the version of `key`, which is 1 at its creation and grows with each change.
    pub fn version(key: impl AsRef<[u8]>, relation: Relation, version: u64) -> Self {
        Self(RawCompare::version(key, relation, version))
    }

    /// Compares the revision that created `key`.
    pub fn create_revision(key: impl AsRef<[u8]>, relation: Relation, revision: Revision) -> Self {
        Self(RawCompare::create_revision(key, relation, revision))
    }

    /// Compares the revision of the last change of `key`.
    pub fn mod_revision(key: impl AsRef<[u8]>, relation: Relation, revision: Revision) -> Self {
        Self(RawCompare::mod_revision(key, relation, revision))
    }

    /// Compares the value of `key`, byte by byte. Never holds if the key is absent.
    pub fn value(key: impl AsRef<[u8]>, relation: Relation, value: impl Into<Bytes>) -> Self {
        Self(RawCompare::value(key, relation, value))
    }

    /// Compares the lease of `key`. `None` is less than any lease.
    pub fn lease(key: impl AsRef<[u8]>, relation: Relation, lease: Option<LeaseId>) -> Self {
        Self(RawCompare { key: key_bytes(key), target: Target::Lease(lease), relation })
    }

    /// Applies the compare to each key that starts with its key, which must not be empty. If there
    /// are no such keys, the result is the same as for an absent key.
    ///
    /// ```
    /// let nobody_waits = axon_core::Compare::absent("queue/").with_prefix();
    /// ```
    pub fn with_prefix(self) -> Self {
        let end = KeyRange::prefix(&self.0.key).end;
        Self(self.0.up_to(end))
    }

    /// Like [`with_prefix`](Self::with_prefix), for each key from its key up to, but not including,
    /// `end`.
    pub fn with_range(self, end: impl AsRef<[u8]>) -> Self {
        Self(self.0.up_to(Bound::Excluded(key_bytes(end))))
    }
}

#[cfg(feature = "serve")]
impl From<Compare> for RawCompare {
    fn from(compare: Compare) -> Self {
        compare.0
    }
}

/// An operation of a [transaction](super::Store::txn).
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use = "an operation does nothing outside of a transaction"]
pub struct Op {
    pub(super) raw: RawOp,
    /// Those of its ranges: see [`Selection`].
    pub(super) namespaces: Vec<Bytes>,
}

impl Op {
    pub(super) const fn of(raw: RawOp) -> Self {
        Self { raw, namespaces: Vec::new() }
    }

    /// Returns the operations of a branch, and adds their namespaces to `namespaces`.
    pub(super) fn branch(
        ops: impl IntoIterator<Item = Self>,
        namespaces: &mut Vec<Bytes>,
    ) -> Vec<RawOp> {
        let split = |op: Self| {
            namespaces.extend(op.namespaces);
            op.raw
        };
        ops.into_iter().map(split).collect()
    }

    /// Reads `key`.
    pub fn get(key: impl AsRef<[u8]>) -> Self {
        Self::of(RawOp::get(key))
    }

    /// Reads the first `limit` keys of `range`, in order: at least 1, and at most
    /// [`LIMIT_MAX`](crate::limits::LIMIT_MAX).
    ///
    /// Put it before the operations that change keys in `range`. After one of them, the transaction
    /// fails with [`Rejection::RangeAfterWrite`](crate::Rejection::RangeAfterWrite).
    pub fn range(range: impl Into<Selection>, limit: usize) -> Self {
        let Selection { range, namespace } = range.into();
        Self {
            raw: RawOp::Range { range, limit: limit as u64 },
            namespaces: Vec::from_iter(namespace),
        }
    }

    /// Stores `value` under `key`, which then does not expire.
    pub fn put(key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Self {
        Self::of(RawOp::put(key, value))
    }

    /// Stores `value` under `key`, which is deleted according to `expiry`.
    pub fn put_expiring(
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
        expiry: impl Into<Expiry>,
    ) -> Self {
        Self::of(RawOp::put_expiring(key, value, expiry.into()))
    }

    /// Changes when `key` expires, and keeps its value. The transaction fails with
    /// [`Rejection::KeyNotFound`](crate::Rejection::KeyNotFound) if the key is absent.
    pub fn set_expiry(key: impl AsRef<[u8]>, expiry: impl Into<Expiry>) -> Self {
        let expiry = RawExpiry::from(expiry.into());
        Self::of(RawOp::PutExpiring { key: key_bytes(key), value: None, expiry })
    }

    /// Adds `amount` to the number under `key`, like [`Store::add`](super::Store::add).
    pub fn add(key: impl AsRef<[u8]>, amount: i64) -> Self {
        Self::of(RawOp::add(key, amount))
    }

    /// Removes `key`, like [`Store::delete`](super::Store::delete).
    pub fn delete(key: impl AsRef<[u8]>) -> Self {
        Self::of(RawOp::delete(key))
    }

    /// Removes the keys of `range`, except for [lock keys](KeyValue::is_lock_key). Their number is
    /// limited by [`COST_MAX`](crate::limits::COST_MAX).
    pub fn delete_range(range: impl Into<Selection>) -> Self {
        let Selection { range, namespace } = range.into();
        Self { raw: RawOp::delete_range(range), namespaces: Vec::from_iter(namespace) }
    }

    /// Nests a transaction: applies `then` if all compares in `when` hold, and `or_else` otherwise.
    /// The compares see the store as it was before the outermost transaction. Whether they held is
    /// in this operation's [result](super::OpResult::Txn).
    ///
    /// ```
    /// use axon_core::{Compare, Op};
    ///
    /// let create = Op::txn([Compare::absent("stock")], [Op::put("stock", "0")], []);
    /// ```
    pub fn txn(
        when: impl IntoIterator<Item = Compare>,
        then: impl IntoIterator<Item = Self>,
        or_else: impl IntoIterator<Item = Self>,
    ) -> Self {
        let mut namespaces = Vec::new();
        let txn = Txn {
            when: when.into_iter().map(|compare| compare.0).collect(),
            then: Self::branch(then, &mut namespaces),
            or_else: Self::branch(or_else, &mut namespaces),
        };
        Self { raw: RawOp::txn(txn), namespaces }
    }
}

#[cfg(feature = "serve")]
impl From<RawOp> for Op {
    fn from(raw: RawOp) -> Self {
        Self::of(raw)
    }
}

/// When a key will be deleted. A key has a lease, a deadline, or neither.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Expiry {
    /// The key is permanent.
    #[default]
    Never,
    /// The key keeps its lease or its deadline. If the key is absent, for example because it has
    /// just expired, the write fails with [`Rejection::KeyNotFound`](crate::Rejection::KeyNotFound).
    Keep,
    /// When this lease ends. The write fails if the lease does not exist.
    Lease(LeaseId),
    /// After a time to live. Created by [`Expiry::after`].
    #[non_exhaustive]
    After {
        /// The time from the write until the deadline.
        ttl: Duration,
    },
    /// At a deadline. Created by [`Expiry::at`].
    #[non_exhaustive]
    At {
        /// The deadline.
        deadline: SystemTime,
    },
}

impl Expiry {
    /// Returns the expiry after `ttl`, which must not be zero.
    #[must_use]
    pub fn after(ttl: Duration) -> Self {
        Self::After { ttl }
    }

    /// Returns the expiry at `deadline`, which is stored in milliseconds. If the deadline has
    /// passed, the key is stored, and deleted a moment later.
    #[must_use]
    pub fn at(deadline: SystemTime) -> Self {
        Self::At { deadline }
    }

    /// Returns the expiry that `key_value` has, for example to give it to a copy.
    #[must_use]
    pub fn of<V, K>(key_value: &KeyValue<V, K>) -> Self {
        match (key_value.lease, key_value.expires_at) {
            (Some(lease), _) => Self::Lease(lease),
            (None, Some(deadline)) => Self::at(deadline),
            (None, None) => Self::Never,
        }
    }
}

impl From<LeaseId> for Expiry {
    fn from(lease: LeaseId) -> Self {
        Self::Lease(lease)
    }
}

impl From<Expiry> for RawExpiry {
    fn from(expiry: Expiry) -> Self {
        match expiry {
            Expiry::Never => Self::Never,
            Expiry::Keep => Self::Keep,
            Expiry::Lease(lease) => Self::Lease(lease),
            Expiry::After { ttl } => Self::after(ttl),
            Expiry::At { deadline } => Self::at(deadline),
        }
    }
}

/// Rejects a typed key that is named like a lock key. It would be one with the lease of a lock, or
/// before cluster version 3, and typed reads would leave it out.
pub(super) fn check_is_data(key: &Bytes, expiry: Expiry) -> Result<(), Error> {
    match expiry {
        Expiry::Lease(lease) if lease.queue_of(key).is_some() => Err(Error::value(
            key.clone(),
            "a key that is named after its lease can be taken for a lock: use a different key name",
        )),
        _ => Ok(()),
    }
}
