//! Compares and changes many keys under one revision, or changes nothing at all.
//!
//! A transaction first only reads and collects its edits ([`Execution`]), and then commits them
//! together.
//!
//! * All compares see the store as it was before the transaction.
//! * Operations take effect in their order: a read sees the operations before it.
//! * No key is stored twice, or stored and removed ([`Txn::check`]). So an edit always starts from
//!   the version in the store.
//! * The meter limits how many keys its ranges visit, and how much its reads return.

use super::{
    Checked, CommandResult, OpOutcome, Outcome, RangeItem, ReplicatedCommand, SpaceUse,
    TTL_MILLIS_MAX, TTL_MILLIS_MIN, TxnOutcome, check_bound, check_key_value, check_lease,
    check_range,
};
use crate::error::{Error, Rejection};
use crate::machine::abort::Result;
use crate::machine::kv::{self, Current, KeyEdit, ValueEdit};
use crate::machine::lock_rules::{self, LockRequest};
use crate::machine::metadata::{VERSION_3, VERSION_4};
use crate::machine::meter::{MeteredRows, returned_cost};
use crate::machine::rows::VersionRow;
use crate::machine::{Context, Metadata, deadlines, leases, values};
use crate::store::check_page_limit;
use crate::txn::{RawCompare, RawExpiry, RawOp, Relation, Target, Txn, sum};
use crate::types::{KeyRange, LeaseId, Limits, Revision};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

impl ReplicatedCommand for Txn {
    const TAKES_IDEMPOTENCY_KEY: bool = true;

    fn hides_expired_keys(&self) -> bool {
        true
    }

    fn is_read_only(&self) -> bool {
        self.then.iter().chain(&self.or_else).all(|op| match op {
            RawOp::Get { .. } | RawOp::Range { .. } => true,
            RawOp::Txn(inner) => inner.is_read_only(),
            _ => false,
        })
    }

    fn space_use(&self) -> SpaceUse {
        space_use(self.then.iter().chain(&self.or_else))
    }

    fn required_cluster_version(&self) -> u16 {
        required_cluster_version(self.then.iter().chain(&self.or_else))
    }

    fn parts(&self) -> usize {
        // Not a recursion: the inherent method takes precedence.
        Self::parts(self)
    }

    fn check(&self, limits: &Limits) -> Checked {
        self.check_counts()?;
        check_arguments(self, limits)
    }

    fn apply(self, context: &mut Context<'_>) -> Result<CommandResult> {
        context.check_not_migrating()?;

        // This is the inherent `Txn::check`. Unlike the method above, it rejects a key that is
        // changed twice, which `Execution` relies on.
        Self::check(&self)?;

        let lock_requests = LockRequest::all_of(&self, context.is_strict)?;
        for request in &lock_requests {
            check_adopted_key(context, request)?;
        }

        // Run the operations. They only read, and collect their edits.
        let mut execution = Execution::new(context);
        let BranchOutcome { succeeded, results } = execution.run(self)?;
        let Execution { mut edits, attached, left_queue, reads, answer_bytes_left, .. } = execution;
        context.batch.answer_bytes_left = answer_bytes_left;

        for lease in attached.keys() {
            leases::authorize(context, *lease)?;
        }

        let is_for_lock = |edit: &KeyEdit| {
            if lock_requests.iter().any(|request| request.key == edit.key) {
                return Ok(true);
            }
            match edit.lease.filter(|lease| attached.get(lease) == Some(&true)) {
                Some(lease) if context.is_strict => {
                    Ok(!leases::has_named_key(context.rows, lease)?)
                }
                lease_of_lock => Ok(lease_of_lock.is_some()),
            }
        };
        lock_rules::check_edits(context.metadata, &mut edits, is_for_lock)?;

        let version = context.metadata.cluster_version;
        let releases = edits.iter().filter(|edit| !left_queue.contains(&edit.key));
        leases::end_with_locks(context, releases.filter_map(|edit| edit.released_lock(version)))?;

        let revision = kv::commit(context.metadata, context.batch, edits);
        let stored = Outcome::Txn(TxnOutcome { succeeded, revision, results });
        Ok(CommandResult { reads, ..stored.into() })
    }
}

/// Rejects a request that would take a key for its lock key although it is data. Axon's locks would
/// not wait for that key.
fn check_adopted_key(context: &Context<'_>, request: &LockRequest) -> Result<()> {
    if !request.adopts_key || context.metadata.cluster_version < VERSION_3 {
        return Ok(());
    }

    match kv::current(context.metadata, context.rows, &request.key)? {
        Some(found) if !found.version.is_lock_key(&request.key) => {
            Err(Rejection::LockKeyChanged.into())
        }
        _ => Ok(()),
    }
}

/// Returns what `ops` may do to the disk space, whichever branches are chosen.
pub(super) fn space_use<'a>(ops: impl IntoIterator<Item = &'a RawOp>) -> SpaceUse {
    let may_store = |op: &RawOp| match op {
        RawOp::Put { .. } | RawOp::PutExpiring { .. } | RawOp::Add { .. } => true,
        RawOp::Get { .. }
        | RawOp::Range { .. }
        | RawOp::Delete { .. }
        | RawOp::LeaveQueue { .. }
        | RawOp::DeleteRange { .. }
        | RawOp::DeleteRangeWithLocks { .. } => false,
        RawOp::Txn(inner) => inner.space_use() == SpaceUse::Takes,
    };
    if ops.into_iter().any(may_store) { SpaceUse::Takes } else { SpaceUse::Frees }
}

/// Returns the cluster version that `ops` need. Members of version 2 reject a key's time to live
/// below that of a lease.
pub(super) fn required_cluster_version<'a>(ops: impl IntoIterator<Item = &'a RawOp>) -> u16 {
    let version = |op: &RawOp| match op {
        RawOp::PutExpiring {
            expiry: RawExpiry::After { ttl_millis: 1..TTL_MILLIS_MIN }, ..
        } => VERSION_3,
        RawOp::Range { .. } => VERSION_4,
        RawOp::Txn(inner) => inner.required_cluster_version(),
        _ => 1,
    };
    ops.into_iter().map(version).max().unwrap_or(1)
}

fn check_key_ttl(millis: u64) -> Checked {
    if (1..=TTL_MILLIS_MAX).contains(&millis) { Ok(()) } else { Err(Error::InvalidTtl) }
}

/// Checks the keys, values, ranges and leases of all branches.
pub(super) fn check_arguments(txn: &Txn, limits: &Limits) -> Checked {
    for compare in &txn.when {
        check_key_value(&compare.key, &[], limits)?;
        if let Target::Each { end, .. } = &compare.target {
            check_bound(end, limits)?;
        }
    }

    for op in txn.then.iter().chain(&txn.or_else) {
        match op {
            RawOp::Get { key }
            | RawOp::Delete { key }
            | RawOp::LeaveQueue { key }
            | RawOp::Add { key, .. } => {
                check_key_value(key, &[], limits)?;
            }
            RawOp::Put { key, value } => check_key_value(key, value, limits)?,
            RawOp::PutExpiring { key, value, expiry } => {
                check_key_value(key, value.as_deref().unwrap_or_default(), limits)?;
                match expiry {
                    RawExpiry::Never
                    | RawExpiry::Keep
                    | RawExpiry::KeepExisting
                    | RawExpiry::At { .. } => {}
                    RawExpiry::Lease(lease) => check_lease(*lease)?,
                    RawExpiry::After { ttl_millis } => check_key_ttl(*ttl_millis)?,
                }
            }
            RawOp::DeleteRange { range } | RawOp::DeleteRangeWithLocks { range } => {
                check_range(range, limits)?;
            }
            RawOp::Range { limit: 0, .. } => {
                return Err(Error::invalid_request("the limit of a range must be at least 1"));
            }
            RawOp::Range { range, limit } => {
                check_range(range, limits)?;
                check_page_limit(usize::try_from(*limit).unwrap_or(usize::MAX))?;
            }
            RawOp::Txn(inner) => check_arguments(inner, limits)?,
        }
    }
    Ok(())
}

/// A running transaction: the changes and reads so far.
struct Execution<'a> {
    metadata: &'a Metadata,
    store: &'a MeteredRows<'a>,
    /// See [`Strict`](super::Strict).
    is_strict: bool,
    /// In the order of the operations.
    edits: Vec<KeyEdit>,
    /// The position in `edits` of each key.
    edited: BTreeMap<Bytes, usize>,
    /// The leases to which it attaches keys, and whether each was created for a lock.
    attached: BTreeMap<LeaseId, bool>,
    /// The keys of [`RawOp::LeaveQueue`].
    left_queue: BTreeSet<Bytes>,
    /// One for each `GotAt` of the results, in their order: the key-value, or `GotAt` again if that
    /// is too large.
    reads: Vec<OpOutcome>,
    /// Bytes of key-values that `reads` may still take.
    answer_bytes_left: usize,
    /// A lower bound for the cost of writing the removals of its ranges.
    removals_cost: u64,
}

/// What a transaction, or an inner one, has done.
struct BranchOutcome {
    /// Whether its compares held.
    succeeded: bool,
    results: Vec<OpOutcome>,
}

impl<'a> Execution<'a> {
    fn new(context: &'a Context<'_>) -> Self {
        Self {
            metadata: context.metadata,
            store: context.rows,
            is_strict: context.is_strict,
            edits: Vec::new(),
            edited: BTreeMap::new(),
            attached: BTreeMap::new(),
            left_queue: BTreeSet::new(),
            reads: Vec::new(),
            answer_bytes_left: context.batch.answer_bytes_left,
            removals_cost: 0,
        }
    }

    /// Evaluates the compares of `txn`, and applies the operations of the branch that they choose.
    fn run(&mut self, txn: Txn) -> Result<BranchOutcome> {
        let succeeded = self.all_hold(&txn.when)?;

        let ops = if succeeded { txn.then } else { txn.or_else };
        let results = ops.into_iter().map(|op| self.apply(op)).collect::<Result<_>>()?;
        Ok(BranchOutcome { succeeded, results })
    }

    fn apply(&mut self, op: RawOp) -> Result<OpOutcome> {
        match op {
            RawOp::Get { key } => self.get(key),
            RawOp::Range { range, limit } => self.range(&range, limit),
            RawOp::Put { key, value } => {
                let before = kv::current(self.metadata, self.store, &key)?;
                Ok(self.put(KeyEdit::new(key, before, ValueEdit::Put(value))))
            }
            RawOp::PutExpiring { key, value, expiry } => self.put_expiring(key, value, expiry),
            RawOp::Add { key, amount } => self.add(key, amount),
            RawOp::Delete { key } => self.delete(key),
            RawOp::LeaveQueue { key } => {
                self.left_queue.insert(key.clone());
                self.delete(key)
            }
            RawOp::DeleteRange { range } => {
                self.delete_all(kv::scan_data(self.metadata, self.store, &range)?)
            }
            RawOp::DeleteRangeWithLocks { range } => {
                self.delete_all(kv::scan(self.metadata, self.store, &range)?)
            }
            RawOp::Txn(inner) => {
                let BranchOutcome { succeeded, results } = self.run(*inner)?;
                Ok(OpOutcome::Txn { succeeded, results })
            }
        }
    }

    /// Adds an edit, and returns the revision that it supersedes.
    fn edit(&mut self, edit: KeyEdit) -> Option<Revision> {
        let previous = edit.previous();
        self.edited.insert(edit.key.clone(), self.edits.len());
        self.edits.push(edit);
        previous
    }

    /// Adds an edit that stores a version, and returns its outcome.
    fn put(&mut self, edit: KeyEdit) -> OpOutcome {
        let version = edit.before.as_ref().map_or(0, |before| before.version.version);
        let previous = self.edit(edit);
        OpOutcome::Put { version: version.saturating_add(1), previous }
    }

    /// Stores a key with an `expiry`. Without a `value`, the key keeps its current one.
    fn put_expiring(
        &mut self,
        key: Bytes,
        value: Option<Bytes>,
        expiry: RawExpiry,
    ) -> Result<OpOutcome> {
        let before = kv::current(self.metadata, self.store, &key)?;
        let current = before.as_ref().map(|before| &before.version);

        let needs_key =
            expiry == RawExpiry::KeepExisting || (expiry == RawExpiry::Keep && self.is_strict);
        let value = match (value, current) {
            (None, None) => return Err(Rejection::KeyNotFound.into()),
            (Some(_), None) if needs_key => return Err(Rejection::KeyNotFound.into()),
            (Some(bytes), _) => ValueEdit::Put(bytes),
            (None, Some(current)) => {
                // The value is not copied here, but each watcher of the key receives it.
                self.store.charge(current.value.size() as u64)?;
                ValueEdit::Keep
            }
        };

        let mut edit = KeyEdit::new(key, before, value);
        self.set_expiry(&mut edit, expiry)?;
        Ok(self.put(edit))
    }

    fn set_expiry(&mut self, edit: &mut KeyEdit, expiry: RawExpiry) -> Result<()> {
        match expiry {
            RawExpiry::Never => {}
            RawExpiry::Keep | RawExpiry::KeepExisting => edit.keep_expiry(),
            RawExpiry::Lease(lease) => {
                let known = leases::read(self.store, lease)?.filter(|known| !known.is_ending());
                let known = known.ok_or(Rejection::LeaseNotFound { lease })?;
                self.attached.insert(lease, known.for_lock);
                edit.lease = Some(lease);
            }
            RawExpiry::After { ttl_millis } => {
                edit.deadline = Some(deadlines::after(self.metadata, ttl_millis));
            }
            RawExpiry::At { unix_millis } => {
                let left = unix_millis.saturating_sub(self.metadata.expiry_wall_millis);
                edit.deadline = Some(deadlines::after(self.metadata, left.min(TTL_MILLIS_MAX)));
            }
        }
        Ok(())
    }

    fn add(&mut self, key: Bytes, amount: i64) -> Result<OpOutcome> {
        let before = kv::current(self.metadata, self.store, &key)?;
        let current = before.as_ref().map(|before| &before.version);

        let number = match current {
            Some(current) => Some(values::read_metered(self.store, &current.value)?),
            None => None,
        };
        let sum = sum(number.as_ref(), amount)?;

        let mut edit = KeyEdit::new(key, before, ValueEdit::Put(sum.to_string().into()));
        edit.keep_expiry();
        self.edit(edit);
        Ok(OpOutcome::Added(sum))
    }

    /// Reads a key. Returns the outcome that is stored, and adds the key-value to `reads`.
    fn get(&mut self, key: Bytes) -> Result<OpOutcome> {
        let (revision, version) = self.current(&key)?;
        let stored = OpOutcome::GotAt(revision);
        let Some(version) = version else {
            self.reads.push(OpOutcome::Got(None));
            return Ok(stored);
        };

        // The cost is the same whether the value is read here, or later by the caller's replica.
        let bytes = key.len() + version.value.size();
        let rows = self.store.prepay(returned_cost(bytes))?;

        // An outcome cannot tell another replica that a key is data, so that replica reads it.
        if bytes <= self.answer_bytes_left && !version.is_data {
            self.answer_bytes_left -= bytes;
            let value = values::read(rows, &version.value)?;
            self.reads.push(OpOutcome::Got(Some(version.key_value(key, value))));
        } else {
            self.reads.push(stored.clone());
        }
        Ok(stored)
    }

    /// Reads the first keys of a range, like [`get`](Self::get).
    fn range(&mut self, range: &KeyRange, limit: u64) -> Result<OpOutcome> {
        let stored = OpOutcome::GotAt(self.metadata.revision);
        if self.edited.keys().any(|key| range.contains(key)) {
            return Err(Rejection::RangeAfterWrite.into());
        }

        let mut versions = Vec::new();
        let mut bytes = 0;
        let mut more = false;
        for found in kv::scan(self.metadata, self.store, range)? {
            let (key, Current { version, .. }) = found?;
            more = versions.len() as u64 == limit;
            if more {
                break;
            }

            let item_bytes = RangeItem::OVERHEAD_BYTES + key.len() + version.value.size();
            self.store.charge(returned_cost(item_bytes))?;
            bytes += item_bytes;
            versions.push((key, version));
        }

        if bytes > self.answer_bytes_left {
            self.reads.push(stored.clone());
            return Ok(stored);
        }
        self.answer_bytes_left -= bytes;

        // The values are paid for above.
        let mut items = Vec::with_capacity(versions.len());
        for (key, version) in versions {
            let value = values::read(self.store.unmetered(), &version.value)?;
            items
                .push(RangeItem { is_data: version.is_data, found: version.key_value(key, value) });
        }
        self.reads.push(OpOutcome::GotRange { items, more });
        Ok(stored)
    }

    fn delete(&mut self, key: Bytes) -> Result<OpOutcome> {
        // An earlier operation on this key can only have removed it.
        if self.edited.contains_key(&key) {
            return Ok(OpOutcome::Deleted { previous: None });
        }

        let Some(before) = kv::current(self.metadata, self.store, &key)? else {
            return Ok(OpOutcome::Deleted { previous: None });
        };
        if self.is_strict && !self.left_queue.contains(&key) {
            lock_rules::check_deleted(&key, &before.version)?;
        }
        Ok(OpOutcome::Deleted { previous: self.edit(KeyEdit::removal(key, before)) })
    }

    fn delete_all(
        &mut self,
        keys: impl Iterator<Item = Result<(Bytes, Current)>>,
    ) -> Result<OpOutcome> {
        let mut deleted = 0;
        for found in keys {
            let (key, current) = found?;

            // An earlier operation on this key can only have removed it.
            if self.edited.contains_key(&key) {
                continue;
            }

            // Stop before more removals are in memory than could be written.
            let removal = KeyEdit::removal(key, current);
            self.removals_cost += removal.removal_cost();
            self.store.check_remaining(self.removals_cost)?;

            self.edit(removal);
            deleted += 1;
        }
        Ok(OpOutcome::DeletedRange { deleted })
    }

    /// Returns the version of a key after the operations so far, and the revision at which that
    /// version can be read later.
    fn current(&self, key: &Bytes) -> Result<(Revision, Option<VersionRow>)> {
        if let Some(position) = self.edited.get(key) {
            let revision = self.metadata.revision.next();
            return Ok((revision, self.edits[*position].after(revision)));
        }

        let current = kv::current(self.metadata, self.store, key)?;
        Ok((self.metadata.revision, current.map(|current| current.version)))
    }

    /// Reports whether all `compares` hold. Those after the first that fails cost nothing.
    fn all_hold(&self, compares: &[RawCompare]) -> Result<bool> {
        for compare in compares {
            if !self.holds(compare)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Reports whether `compare` holds in the store as it was before the transaction.
    fn holds(&self, compare: &RawCompare) -> Result<bool> {
        let RawCompare { key, target, relation } = compare;
        let Target::Each { end, target } = target else {
            let found = kv::current(self.metadata, self.store, key)?;
            return self.holds_for(found.as_ref(), target, *relation);
        };

        let range = KeyRange { start: Bound::Included(key.clone()), end: end.clone() };
        let mut is_empty = true;
        for found in kv::scan(self.metadata, self.store, &range)? {
            let (_, current) = found?;
            if !self.holds_for(Some(&current), target, *relation)? {
                return Ok(false);
            }
            is_empty = false;
        }

        // An empty range is compared like an absent key.
        if is_empty { self.holds_for(None, target, *relation) } else { Ok(true) }
    }

    /// Reports whether `relation` holds between a key's `current` version and `target`.
    fn holds_for(
        &self,
        current: Option<&Current>,
        target: &Target,
        relation: Relation,
    ) -> Result<bool> {
        let found = current.map(|current| &current.version);

        // The numbers of an absent key are 0.
        let number = |field: fn(&VersionRow) -> u64, expected| {
            relation.holds(&found.map_or(0, field), &expected)
        };

        Ok(match target {
            Target::Version(version) => number(|found| found.version, *version),
            Target::CreateRevision(revision) => number(|found| found.create_revision.0, revision.0),
            Target::ModRevision(revision) => number(|found| found.mod_revision.0, revision.0),
            Target::Value(value) => match found {
                Some(found) => {
                    relation.holds(&values::read_metered(self.store, &found.value)?, value)
                }
                None => false,
            },
            Target::Lease(lease) => {
                // Ids are compared as signed numbers, as in etcd.
                let id = |lease: Option<LeaseId>| lease.map_or(0, |lease| lease.0.cast_signed());
                relation.holds(&id(found.and_then(|found| found.lease)), &id(*lease))
            }
            // `current` is one key of the range already.
            Target::Each { target, .. } => self.holds_for(current, target, relation)?,
        })
    }
}
