//! Transactions as data: compares, the operations of two branches, and their limits.
//!
//! These types are the format of the log. A service builds them through the opaque types in
//! `store/ops.rs`, so each side can change without the other.
//!
//! A transaction is one command. All compares, also those of nested transactions, see the store as
//! it was before. The chosen branches are applied as a whole under one revision, or not at all.
//! Operations take effect in their order: a `Get` sees the operations before it.
//!
//! [`Txn::check`] enforces these rules before a transaction is proposed, and again when it is
//! applied:
//!
//! * There are at most [`OPERATIONS_MAX`] operations and [`COMPARES_MAX`] compares, including
//!   nested ones, and at most [`DEPTH_MAX`] levels of transactions.
//! * No key is stored twice, or stored and removed, whichever branches are chosen. So a revision
//!   has at most one change for each key.
//!
//! [`RawOp`] is exhaustive on purpose. Whoever authorizes or converts operations must handle each
//! kind, and a wildcard arm would hide a new one.
//!
//! An optimistic transaction ends in a [`Commit`] instead, and may take an [`AdvisoryLock`] before.

use crate::error::{Limit, Rejection};
use crate::types::{KeyRange, LeaseId, Revision, key_bytes, millis};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::num::IntErrorKind;
use std::ops::Bound;
use std::time::{Duration, SystemTime};

/// The most operations of a transaction, in all its branches.
pub const OPERATIONS_MAX: usize = 512;
/// The most compares of a transaction, including nested ones.
pub const COMPARES_MAX: usize = 128;
/// The most levels of transactions, including the outermost.
pub const DEPTH_MAX: usize = 32;

/// A condition on one key, or on each key of a range.
///
/// An absent key has version 0, revisions 0 and no lease; a compare of its value never holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RawCompare {
    /// The key.
    pub key: Bytes,
    /// What is compared, and with which value.
    pub target: Target,
    /// The relation that must hold between the key's value and the given one.
    pub relation: Relation,
}

/// What is compared, and with which value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Target {
    /// Its version: 0 when absent, 1 at creation, +1 each change.
    Version(u64),
    /// The revision that created it.
    CreateRevision(Revision),
    /// The revision of its last change.
    ModRevision(Revision),
    /// Its value, byte by byte.
    Value(Bytes),
    /// Its lease; `None` is less than any lease.
    Lease(Option<LeaseId>),
    /// Compares `target` for each key from [`RawCompare::key`] to `end`. A range without keys is
    /// compared like an absent key.
    Each {
        /// The end of the range.
        end: Bound<Bytes>,
        /// What is compared.
        #[serde(deserialize_with = "crate::runtime::codec::nested")]
        target: Box<Target>,
    },
}

/// A relation between two values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Relation {
    /// `=`
    Equal,
    /// `!=`
    NotEqual,
    /// `<`
    Less,
    /// `>`
    Greater,
}

impl Relation {
    /// Reports whether the relation holds between `left` and `right`.
    #[must_use]
    pub fn holds<T: Ord + ?Sized>(self, left: &T, right: &T) -> bool {
        match self {
            Self::Equal => left == right,
            Self::NotEqual => left != right,
            Self::Less => left < right,
            Self::Greater => left > right,
        }
    }
}

impl RawCompare {
    /// Holds if `key` is absent.
    pub fn absent(key: impl AsRef<[u8]>) -> Self {
        Self::version(key, Relation::Equal, 0)
    }

    /// Holds if `key` is present.
    pub fn present(key: impl AsRef<[u8]>) -> Self {
        Self::version(key, Relation::Greater, 0)
    }

    /// Compares the version of `key`.
    pub fn version(key: impl AsRef<[u8]>, relation: Relation, version: u64) -> Self {
        Self { key: key_bytes(key), target: Target::Version(version), relation }
    }

    /// Compares the revision that created `key`.
    pub fn create_revision(key: impl AsRef<[u8]>, relation: Relation, revision: Revision) -> Self {
        Self { key: key_bytes(key), target: Target::CreateRevision(revision), relation }
    }

    /// Compares the revision of the last change of `key`.
    pub fn mod_revision(key: impl AsRef<[u8]>, relation: Relation, revision: Revision) -> Self {
        Self { key: key_bytes(key), target: Target::ModRevision(revision), relation }
    }

    /// Compares the value of `key`; never holds if the key is absent.
    pub fn value(key: impl AsRef<[u8]>, relation: Relation, value: impl Into<Bytes>) -> Self {
        Self { key: key_bytes(key), target: Target::Value(value.into()), relation }
    }

    /// Returns the same compare for each key from this one to `end`.
    #[must_use]
    pub fn up_to(self, end: Bound<Bytes>) -> Self {
        let target = match self.target {
            Target::Each { target, .. } => target,
            target => Box::new(target),
        };
        Self { target: Target::Each { end, target }, ..self }
    }
}

/// One operation of a transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RawOp {
    /// Reads `key`.
    Get {
        /// The key.
        key: Bytes,
    },
    /// Stores `value` under `key`.
    Put {
        /// The key.
        key: Bytes,
        /// The value.
        value: Bytes,
    },
    /// Removes `key`, if it is there. A strict write fails if that is a lock key.
    Delete {
        /// The key.
        key: Bytes,
    },
    /// Removes the keys of `range`, except for [lock keys](crate::KeyValue::is_lock_key). Their
    /// number is limited by [`COST_MAX`](crate::limits::COST_MAX).
    DeleteRange {
        /// The keys.
        range: KeyRange,
    },
    /// Applies one branch of a nested transaction. Its compares see the store as it was before the
    /// outermost transaction.
    Txn(#[serde(deserialize_with = "crate::runtime::codec::nested")] Box<Txn>),
    /// Stores `value` under `key`, with a lease or a deadline.
    PutExpiring {
        /// The key.
        key: Bytes,
        /// The value. `None` keeps the current one, and fails the transaction if the key is absent.
        value: Option<Bytes>,
        /// When the key expires.
        expiry: RawExpiry,
    },
    /// Adds `amount` to the number under `key`; see [`Store::add`](crate::Store::add).
    Add {
        /// The key.
        key: Bytes,
        /// What to add; may be negative.
        amount: i64,
    },
    /// Removes every key of `range`, as etcd does. This releases the locks in the range.
    DeleteRangeWithLocks {
        /// The keys.
        range: KeyRange,
    },
    /// Like [`Delete`](Self::Delete), but does not end a lease that was created for the lock. A
    /// waiter that gives up uses this, so that a retry can queue again with the same lease.
    LeaveQueue {
        /// The lock key.
        key: Bytes,
    },
    /// Reads the first keys of `range`. Fails the transaction if an earlier operation has changed a
    /// key in it, because the result could then not be read again at any revision.
    Range {
        /// The keys.
        range: KeyRange,
        /// The most keys to read.
        limit: u64,
    },
}

/// When a key that is stored will be deleted. A key has a lease, a deadline, or neither.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RawExpiry {
    /// The key is permanent.
    #[default]
    Never,
    /// The key keeps its lease or its deadline. If it is absent, a strict write fails, and any other
    /// stores a permanent key.
    Keep,
    /// When this lease ends. The write fails if the lease does not exist.
    Lease(LeaseId),
    /// After a time to live.
    After {
        /// The time from the write until the deadline; at least 1.
        ttl_millis: u64,
    },
    /// At a deadline. If that has passed, the key is stored, and deleted a moment later.
    At {
        /// The deadline, in milliseconds since 1970.
        unix_millis: u64,
    },
    /// Like `Keep`, but every write fails if the key is absent, as with etcd's `ignore_lease`.
    KeepExisting,
}

impl RawExpiry {
    /// Returns the expiry after `ttl`.
    #[must_use]
    pub fn after(ttl: Duration) -> Self {
        // Less than a millisecond is not the same as none, which is invalid.
        Self::After { ttl_millis: ttl_millis(ttl).max(u64::from(!ttl.is_zero())) }
    }

    /// Returns the expiry at `deadline`.
    #[must_use]
    pub fn at(deadline: SystemTime) -> Self {
        Self::At { unix_millis: millis(deadline) }
    }
}

/// Converts a time to live to milliseconds. Saturates, so that an overlong TTL is rejected later
/// instead of wrapping around.
pub(crate) fn ttl_millis(ttl: Duration) -> u64 {
    u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX)
}

impl From<LeaseId> for RawExpiry {
    fn from(lease: LeaseId) -> Self {
        Self::Lease(lease)
    }
}

impl RawOp {
    /// Reads `key`.
    pub fn get(key: impl AsRef<[u8]>) -> Self {
        Self::Get { key: key_bytes(key) }
    }

    /// Stores `value` under `key`.
    pub fn put(key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Self {
        Self::Put { key: key_bytes(key), value: value.into() }
    }

    /// Stores `value` under `key`, which is deleted according to `expiry`.
    pub fn put_expiring(
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
        expiry: impl Into<RawExpiry>,
    ) -> Self {
        Self::PutExpiring { key: key_bytes(key), value: Some(value.into()), expiry: expiry.into() }
    }

    /// Adds `amount` to the number under `key`.
    pub fn add(key: impl AsRef<[u8]>, amount: i64) -> Self {
        Self::Add { key: key_bytes(key), amount }
    }

    /// Removes `key`, if it is there.
    pub fn delete(key: impl AsRef<[u8]>) -> Self {
        Self::Delete { key: key_bytes(key) }
    }

    /// Removes the keys of `range`, except for [lock keys](crate::KeyValue::is_lock_key).
    pub fn delete_range(range: impl Into<KeyRange>) -> Self {
        Self::DeleteRange { range: range.into() }
    }

    /// Nests a transaction.
    pub fn txn(txn: Txn) -> Self {
        Self::Txn(Box::new(txn))
    }
}

/// Returns the sum of `amount` and the decimal number in `value`, which is 0 if there is no value.
pub(crate) fn sum(value: Option<&Bytes>, amount: i64) -> Result<i64, Rejection> {
    let Some(value) = value else { return Ok(amount) };

    let text = str::from_utf8(value).map_err(|_| Rejection::NotANumber)?;
    let number = text.parse::<i64>().map_err(|error| match error.kind() {
        IntErrorKind::PosOverflow | IntErrorKind::NegOverflow => Rejection::Overflow,
        _ => Rejection::NotANumber,
    })?;
    number.checked_add(amount).ok_or(Rejection::Overflow)
}

/// A transaction: applies `then` if all compares hold, and `or_else` otherwise.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Txn {
    /// The compares. Without any, `then` is applied.
    pub when: Vec<RawCompare>,
    /// Applied if all compares hold.
    pub then: Vec<RawOp>,
    /// Applied otherwise.
    pub or_else: Vec<RawOp>,
}

impl Txn {
    /// Checks the limits, and that no key is stored twice, or stored and removed.
    ///
    /// This considers every combination of branches, whatever the compares are. A delete counts
    /// even if the key is absent.
    ///
    /// # Errors
    /// [`Rejection::TooMany`] or [`Rejection::DuplicateKey`].
    pub fn check(&self) -> Result<(), Rejection> {
        self.check_counts()?;
        changed_by(&self.then)?;
        changed_by(&self.or_else)?;
        Ok(())
    }

    /// Checks the depth, and the numbers of operations and compares.
    ///
    /// # Errors
    /// [`Rejection::TooMany`].
    pub fn check_counts(&self) -> Result<(), Rejection> {
        let Counts { operations, compares } = self.counts(1)?;
        at_most(Limit::Operations, operations, OPERATIONS_MAX)?;
        at_most(Limit::Compares, compares, COMPARES_MAX)
    }

    /// Counts the compares and operations of all branches. A nested transaction counts only as what
    /// it contains.
    #[cfg(feature = "replica")]
    pub(crate) fn parts(&self) -> usize {
        let parts = self.then.iter().chain(&self.or_else).map(|op| match op {
            RawOp::Txn(inner) => inner.parts(),
            _ => 1,
        });
        self.when.len() + parts.sum::<usize>()
    }

    /// Counts the operations of all branches, up to the limit.
    #[cfg(feature = "client")]
    pub(crate) fn operations(&self) -> usize {
        match self.counts(1) {
            Ok(counts) => counts.operations.min(OPERATIONS_MAX),
            Err(_) => OPERATIONS_MAX,
        }
    }

    /// Counts the contents of a transaction at nesting level `depth`. Fails beyond [`DEPTH_MAX`].
    fn counts(&self, depth: usize) -> Result<Counts, Rejection> {
        at_most(Limit::NestingLevels, depth, DEPTH_MAX)?;

        let operations = self.then.len() + self.or_else.len();
        let mut counts = Counts { operations, compares: self.when.len() };
        for op in self.then.iter().chain(&self.or_else) {
            if let RawOp::Txn(inner) = op {
                let nested = inner.counts(depth + 1)?;
                counts.operations += nested.operations;
                counts.compares += nested.compares;
            }
        }
        Ok(counts)
    }
}

/// The contents of all branches of a transaction, including nested ones.
struct Counts {
    operations: usize,
    compares: usize,
}

/// Applies `writes` under one revision, unless something in `reads` has changed since `revision`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Commit {
    /// The revision of the snapshot that was read.
    pub revision: Revision,
    /// What was read.
    pub reads: Vec<Read>,
    /// The writes. No key is stored twice, or stored and removed.
    pub writes: Vec<RawOp>,
    /// Stored with the idempotency key: the result that a repeated call returns.
    pub stored_result: Bytes,
}

/// A read of a transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Read {
    /// One key.
    Key {
        /// The key.
        key: Bytes,
        /// Whether it existed.
        existed: bool,
    },
    /// All keys of a range.
    Range {
        /// The range.
        range: KeyRange,
        /// How many keys it had.
        keys: u64,
    },
}

impl Read {
    /// Returns the keys that it covers.
    #[must_use]
    pub fn range(&self) -> KeyRange {
        match self {
            Self::Key { key, .. } => KeyRange::key(key),
            Self::Range { range, .. } => range.clone(),
        }
    }
}

/// A short-lived lock that delays other writes of some keys, so that a transaction can read them
/// and commit.
///
/// Locks on the same key are granted in the order of the log. A write waits only for the
/// locks that are held when it arrives, and for none while it holds its own lock. A lock guarantees
/// nothing: the commit is validated as always.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdvisoryLock {
    /// A random number. A lock replaces an earlier one with the same id, unless they have the same
    /// keys.
    pub id: u64,
    /// The keys; none to release the lock.
    pub ranges: Vec<KeyRange>,
    /// How long the lock is held once it is granted.
    pub millis: u64,
}

impl AdvisoryLock {
    /// The most ranges of a lock.
    pub const RANGES_MAX: usize = 4;
    /// The longest time that a lock is held.
    pub const TIME_MAX: Duration = Duration::from_secs(2);
}

/// Returns the keys that `ops` may change, in any branch.
pub(crate) fn written_ranges<'a>(ops: impl IntoIterator<Item = &'a RawOp>) -> Vec<KeyRange> {
    let mut ops: Vec<&RawOp> = ops.into_iter().collect();
    let mut ranges = Vec::new();

    while let Some(op) = ops.pop() {
        match op {
            RawOp::Get { .. } | RawOp::Range { .. } => {}
            RawOp::Put { key, .. }
            | RawOp::PutExpiring { key, .. }
            | RawOp::Add { key, .. }
            | RawOp::Delete { key }
            | RawOp::LeaveQueue { key } => ranges.push(KeyRange::key(key)),
            RawOp::DeleteRange { range } | RawOp::DeleteRangeWithLocks { range } => {
                ranges.push(range.clone());
            }
            RawOp::Txn(inner) => ops.extend(inner.then.iter().chain(&inner.or_else)),
        }
    }
    ranges
}

/// Fails with [`Rejection::TooMany`] if there are more than `limit` of `what`.
pub(crate) fn at_most(what: Limit, got: usize, limit: usize) -> Result<(), Rejection> {
    if got > limit { Err(Rejection::TooMany { what, limit: limit as u64 }) } else { Ok(()) }
}

/// The keys that a list of operations may change.
#[derive(Default)]
struct WriteSet<'a> {
    stored: BTreeSet<&'a [u8]>,
    /// Sorted and disjoint.
    removed: Vec<KeySpan<'a>>,
}

/// Returns the keys that `ops` may change. Fails unless each is either stored by one operation, or
/// removed by any number of them.
fn changed_by(ops: &[RawOp]) -> Result<WriteSet<'_>, Rejection> {
    let mut all = changed_directly_by(ops)?;

    for op in ops {
        let RawOp::Txn(inner) = op else { continue };

        // Only one of the two branches is applied, so they may change the same keys.
        let mut nested = changed_by(&inner.then)?;
        nested.extend(changed_by(&inner.or_else)?);

        if let Some(key) = all.find_conflict(&nested) {
            return Err(duplicate(key));
        }
        all.extend(nested);
    }
    Ok(all)
}

/// Like [`changed_by`], but ignores nested transactions.
fn changed_directly_by(ops: &[RawOp]) -> Result<WriteSet<'_>, Rejection> {
    let mut changed = WriteSet::default();
    for op in ops {
        match op {
            RawOp::Get { .. } | RawOp::Range { .. } | RawOp::Txn(_) => {}
            RawOp::Put { key, .. } | RawOp::PutExpiring { key, .. } | RawOp::Add { key, .. } => {
                if !changed.stored.insert(key) {
                    return Err(duplicate(key));
                }
            }
            RawOp::Delete { key } | RawOp::LeaveQueue { key } => {
                changed.removed.push(KeySpan::key(key));
            }
            RawOp::DeleteRange { range } | RawOp::DeleteRangeWithLocks { range } => {
                changed.removed.extend(KeySpan::of(range));
            }
        }
    }
    changed.removed = joined(changed.removed);

    if let Some(key) = changed.stored.iter().find(|key| changed.removes(key)) {
        return Err(duplicate(key));
    }
    Ok(changed)
}

/// Truncates the key, whose length may not be checked yet, to keep the rejection small.
fn duplicate(key: &[u8]) -> Rejection {
    const KEY_BYTES_MAX: usize = 48;

    Rejection::DuplicateKey { key: key.iter().copied().take(KEY_BYTES_MAX).collect() }
}

impl<'a> WriteSet<'a> {
    /// Reports whether `key` lies in a removed span.
    fn removes(&self, key: &[u8]) -> bool {
        // The spans are sorted and disjoint, so only the last one that starts before it can.
        let position = KeyPosition::before(key);
        let started = self.removed.partition_point(|span| span.start <= position);
        self.removed[..started].last().is_some_and(|span| span.end > SpanEnd::At(position))
    }

    /// Returns a key that one of the two stores, and that the other stores or removes.
    fn find_conflict(&self, other: &Self) -> Option<&'a [u8]> {
        let is_changed_here = |key: &&[u8]| self.stored.contains(*key) || self.removes(key);
        if let Some(key) = other.stored.iter().copied().find(is_changed_here) {
            return Some(key);
        }
        self.stored.iter().copied().find(|key| other.removes(key))
    }

    /// Adds the keys of `more`, without checking for conflicts.
    fn extend(&mut self, more: WriteSet<'a>) {
        self.stored.extend(more.stored);
        if !more.removed.is_empty() {
            self.removed.extend(more.removed);
            self.removed = joined(std::mem::take(&mut self.removed));
        }
    }
}

/// Sorts spans, and joins those that touch.
fn joined(mut spans: Vec<KeySpan>) -> Vec<KeySpan> {
    spans.sort_unstable_by_key(|span| span.start);
    let mut joined: Vec<KeySpan> = Vec::with_capacity(spans.len());
    for span in spans {
        match joined.last_mut() {
            Some(last) if last.end >= SpanEnd::At(span.start) => last.end = last.end.max(span.end),
            _ => joined.push(span),
        }
    }
    joined
}

/// A position between keys: just before `key`, or just after it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct KeyPosition<'a> {
    key: &'a [u8],
    after: bool,
}

impl<'a> KeyPosition<'a> {
    /// Returns the position before `key`.
    ///
    /// No key lies between `k` and `k\0`, so the position before `k\0` is written as the one after
    /// `k`. That gives each position a single form, which makes the derived order correct.
    fn before(key: &'a [u8]) -> Self {
        match key {
            [shorter @ .., 0] => Self::after(shorter),
            _ => Self { key, after: false },
        }
    }

    fn after(key: &'a [u8]) -> Self {
        Self { key, after: true }
    }
}

/// Where a span ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum SpanEnd<'a> {
    At(KeyPosition<'a>),
    Never,
}

/// The keys between two positions; never empty.
#[derive(Debug, Clone, Copy)]
struct KeySpan<'a> {
    start: KeyPosition<'a>,
    end: SpanEnd<'a>,
}

impl<'a> KeySpan<'a> {
    fn key(key: &'a [u8]) -> Self {
        Self { start: KeyPosition::before(key), end: SpanEnd::At(KeyPosition::after(key)) }
    }

    /// Returns the span of `range`, or `None` if the range is empty.
    fn of(range: &'a KeyRange) -> Option<Self> {
        let start = match &range.start {
            Bound::Included(key) => KeyPosition::before(key),
            Bound::Excluded(key) => KeyPosition::after(key),
            Bound::Unbounded => KeyPosition::before(&[]),
        };
        let end = match &range.end {
            Bound::Included(key) => SpanEnd::At(KeyPosition::after(key)),
            Bound::Excluded(key) => SpanEnd::At(KeyPosition::before(key)),
            Bound::Unbounded => SpanEnd::Never,
        };

        if SpanEnd::At(start) < end { Some(Self { start, end }) } else { None }
    }
}
