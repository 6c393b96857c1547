//! Transactions.
//!
//! Core's transactions return only single keys. So a request takes three steps:
//!
//! 1. A [`TxnPlan`] converts it to a transaction of core, without its reads of ranges.
//! 2. Core applies that transaction.
//! 3. A [`Responder`] reads the ranges, and the previous values of deleted ranges, from the
//!    history. It sees a key as it is after the transaction if an operation before the read has
//!    changed it, and otherwise as it was before the transaction.
//!
//! If the last step fails, the error says that the transaction was applied.

use super::convert::{self, header};
use super::format::Format;
use super::lister::Lister;
use super::listing::{ReadSource, TxnChanges};
use super::messages::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RangeRequest, RequestOp, ResponseHeader, TxnRequest, TxnResponse,
};
use super::reply::{GrpcReply, MessageField};
use super::status::{GrpcCode, GrpcStatus, mismatched};
use crate::net::{ClientId, Permit};
use crate::service::Call;
use axon_core::limits::PAGE_BYTES_MAX;
use axon_core::serve::{LocalSnapshot, RawCompare, RawExpiry, RawOp, ReadKeys, Target, Txn};
use axon_core::{Error, KeyRange, KeyValue, OpResult, Relation, Revision};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::vec;

/// The most compares, and the most operations of a branch.
const OPERATIONS_MAX: usize = 128;
/// The most compares and operations of a transaction, with those of the transactions in it.
pub(super) const ENTRIES_MAX: usize = 1024;

/// The results of core's operations that are not answered yet.
type Results = vec::IntoIter<OpResult>;

/// Applies a transaction.
pub(crate) async fn txn(call: Arc<Call>, request: TxnRequest) -> Result<GrpcReply, GrpcStatus> {
    let AppliedTxn { mut responder, succeeded, results } = commit(&call, &request).await?;

    let header = header(&call, responder.after);
    let reply = responder.branch(&request, header, succeeded, results).await;
    reply.map_err(|status| responder.failed(status))
}

/// Applies one operation as a transaction, and returns the response of that operation alone.
pub(super) async fn single(call: &Call, op: RequestOp) -> Result<GrpcReply, GrpcStatus> {
    let request = TxnRequest { success: vec![op], ..TxnRequest::default() };
    let AppliedTxn { mut responder, mut results, .. } = commit(call, &request).await?;

    responder.full_header = header(call, responder.after);
    match responder.op(&request.success[0], &mut results).await {
        Ok((_, reply)) => Ok(reply),
        Err(status) => Err(responder.failed(status)),
    }
}

/// A transaction that core has applied.
struct AppliedTxn<'a> {
    responder: Responder<'a>,
    /// Whether the compares held.
    succeeded: bool,
    /// The results of the branch that was taken.
    results: Results,
}

/// Applies `request`, and takes the snapshots that its response needs.
async fn commit<'a>(call: &'a Call, request: &TxnRequest) -> Result<AppliedTxn<'a>, GrpcStatus> {
    let (txn, plan) = plan(request)?;
    call.cluster.check_bound_len(plan.bound_bytes)?;

    // Large values and the page for ranges are reserved together, because a request must not wait
    // for memory while it holds some.
    let reservation = call.txn_reservation(&txn).await;
    if let Some(value_bytes) = reservation {
        let range_bytes = if plan.reads_ranges { PAGE_BYTES_MAX } else { 0 };
        call.reserve(value_bytes + range_bytes).await?;
    }

    // A revision that cannot be read fails the request before anything is applied.
    let mut snapshots = BTreeMap::new();
    for revision in plan.revisions {
        snapshots.insert(revision, Ok(call.cluster.snapshot_at(revision).await?));
    }

    let done = if request.is_serializable() {
        // As for a serializable range, a client sees its own writes.
        call.reported_snapshot(ReadKeys::All).await?;
        let reading = match call.client() {
            ClientId::User(name) => call.cluster.local_txn(txn, Some(name.clone()), None),
            ClientId::Address(network) => call.cluster.local_txn(txn, None, Some(*network)),
        };
        let done = Box::pin(reading).await?;

        // The caller must not get what was written after it has lost its permission.
        call.recheck_permissions()?;
        done
    } else {
        call.store.lenient().raw_txn(txn).commit().await?
    };

    // A transaction makes one revision if it changes anything, and otherwise none.
    let changes = count_changes(&done.results);
    let after = done.revision;
    let before = if changes > 0 { Revision(after.0 - 1) } else { after };

    // Take the snapshots before and after the transaction now: while the response is built, their
    // revisions may be compacted. An error is kept, and fails only a read that needs that snapshot.
    if plan.reads_ranges {
        for revision in [before, after] {
            let snapshot = call.cluster.snapshot_of_txn(revision).await;
            snapshots.entry(revision).or_insert(snapshot);
        }
    }

    let value_bytes = count_bytes(&done.results);
    let mut responder = Responder {
        format: Format::of(call),
        lister: Lister::new(call, value_bytes),
        snapshots,
        before,
        after,
        changed: Vec::new(),
        changes_left: changes,
        full_header: None,
        memory: call.body_permit(),
    };

    // Without large values, the page is reserved only now, so that it is not held while the
    // transaction is replicated. During this wait, the values count as a part of the request.
    if plan.reads_ranges && reservation.is_none() {
        responder.memory.force(value_bytes);
        call.reserve_page().await.map_err(|problem| responder.failed(problem.into()))?;
    }
    Ok(AppliedTxn { responder, succeeded: done.succeeded, results: done.results.into_iter() })
}

/// Checks `request`, and converts it.
pub(super) fn plan(request: &TxnRequest) -> Result<(Txn, TxnPlan), GrpcStatus> {
    request.check(OPERATIONS_MAX)?;

    let mut plan = TxnPlan::default();
    let txn = plan.txn(request)?;
    if plan.entries > ENTRIES_MAX {
        return Err(GrpcStatus::TOO_MANY_OPERATIONS);
    }

    txn.check()?;
    Ok((txn, plan))
}

/// Counts the bytes of the key-values that were read.
fn count_bytes(results: &[OpResult]) -> usize {
    let counts = results.iter().map(|result| match result {
        OpResult::Get(Some(found)) => found.size(),
        OpResult::Txn { results, .. } => count_bytes(results),
        _ => 0,
    });
    counts.sum()
}

/// Counts the operations that changed something.
fn count_changes(results: &[OpResult]) -> usize {
    let counts = results.iter().map(|result| match result {
        OpResult::Get(_) => 0,
        OpResult::Delete { existed, .. } => usize::from(*existed),
        OpResult::DeleteRange { deleted, .. } => usize::from(*deleted > 0),
        OpResult::Txn { results, .. } => count_changes(results),
        _ => 1,
    });
    counts.sum()
}

impl TxnRequest {
    /// Reports whether it has operations, and all of them are serializable ranges.
    pub(super) fn is_serializable(&self) -> bool {
        let mut ops = self.success.iter().chain(&self.failure).peekable();
        let is_serializable =
            |op: &RequestOp| op.request_range.as_ref().is_some_and(|range| range.serializable);
        ops.peek().is_some() && ops.all(is_serializable)
    }

    /// Rejects what etcd rejects, with its errors. A nested transaction may have only as many
    /// operations as this one leaves of `operations_max`.
    fn check(&self, operations_max: usize) -> Result<(), GrpcStatus> {
        let operations = self.compare.len().max(self.success.len()).max(self.failure.len());
        let left = operations_max.checked_sub(operations).ok_or(GrpcStatus::TOO_MANY_OPERATIONS)?;
        if self.compare.iter().any(|compare| compare.key.is_empty()) {
            return Err(GrpcStatus::EMPTY_KEY);
        }

        for op in self.success.iter().chain(&self.failure) {
            match op {
                RequestOp { request_range: Some(range), .. } => range.check()?,
                RequestOp { request_put: Some(put), .. } => put.check()?,
                RequestOp { request_delete_range: Some(delete), .. } => {
                    if delete.key.is_empty() {
                        return Err(GrpcStatus::EMPTY_KEY);
                    }
                }
                RequestOp { request_txn: Some(inner), .. } => inner.check(left)?,
                // etcd's error for an empty operation.
                _ => return Err(GrpcStatus::KEY_NOT_FOUND),
            }
        }
        Ok(())
    }
}

impl RangeRequest {
    /// Reports whether it reads the current value of one key, which core's transaction can do.
    fn is_get(&self) -> bool {
        self.range_end.is_empty() && convert::requested_revision(self.revision).is_none()
    }
}

/// Converts a request to a transaction of core, and notes what must be read besides.
#[derive(Default)]
pub(super) struct TxnPlan {
    /// The revisions that ranges ask for.
    revisions: BTreeSet<Revision>,
    /// Whether the response has ranges, which are read from the history.
    reads_ranges: bool,
    /// The length of the longest bound of those ranges.
    bound_bytes: usize,
    /// The compares and operations at all levels.
    entries: usize,
}

impl TxnPlan {
    fn txn(&mut self, request: &TxnRequest) -> Result<Txn, GrpcStatus> {
        self.entries += request.compare.len() + request.success.len() + request.failure.len();

        let when = request.compare.iter().map(convert_compare).collect::<Result<_, _>>()?;
        let then = self.branch(&request.success)?;
        let or_else = self.branch(&request.failure)?;
        Ok(Txn { when, then, or_else })
    }

    /// Converts the operations of a branch. [`Responder::op`] takes their results in this order.
    fn branch(&mut self, requests: &[RequestOp]) -> Result<Vec<RawOp>, GrpcStatus> {
        let mut ops = Vec::new();
        for request in requests {
            if let Some(range) = &request.request_range {
                self.range(range, &mut ops);
            } else if let Some(put) = &request.request_put {
                if put.prev_kv {
                    ops.push(RawOp::get(put.key.clone()));
                }
                ops.push(convert_put(put));
            } else if let Some(delete) = &request.request_delete_range {
                self.delete(delete, &mut ops);
            } else if let Some(inner) = &request.request_txn {
                ops.push(RawOp::txn(self.txn(inner)?));
            }
        }
        Ok(ops)
    }

    fn range(&mut self, request: &RangeRequest, ops: &mut Vec<RawOp>) {
        if request.is_get() {
            ops.push(RawOp::get(request.key.clone()));
        } else {
            self.revisions.extend(convert::requested_revision(request.revision));
            self.reads_ranges = true;
            self.bound_bytes = self.bound_bytes.max(request.bound_bytes());
        }
    }

    fn delete(&mut self, request: &DeleteRangeRequest, ops: &mut Vec<RawOp>) {
        if request.range_end.is_empty() {
            if request.prev_kv {
                ops.push(RawOp::get(request.key.clone()));
            }
            ops.push(RawOp::delete(request.key.clone()));
        } else {
            self.reads_ranges |= request.prev_kv;
            let range = convert::range(&request.key, &request.range_end);
            ops.push(RawOp::DeleteRangeWithLocks { range });
        }
    }
}

/// Converts a put. Only `RawOp::PutExpiring` can keep the current value, so `ignore_value` needs it
/// even without a lease.
fn convert_put(put: &PutRequest) -> RawOp {
    let expiry = match convert::lease(put.lease) {
        _ if put.ignore_lease => RawExpiry::KeepExisting,
        Some(lease) => RawExpiry::Lease(lease),
        None if put.ignore_value => RawExpiry::Never,
        None => return RawOp::put(put.key.clone(), put.value.clone()),
    };

    let value = if put.ignore_value { None } else { Some(put.value.clone()) };
    RawOp::PutExpiring { key: put.key.clone(), value, expiry }
}

/// A number and a relation that never hold for a key's number.
const NEVER: (u64, Relation) = (0, Relation::Less);
/// A number and a relation that hold for every key's number.
const ALWAYS: (u64, Relation) = (u64::MAX, Relation::NotEqual);

fn convert_compare(compare: &Compare) -> Result<RawCompare, GrpcStatus> {
    let relation = match compare.result {
        CompareResult::EQUAL => Relation::Equal,
        CompareResult::GREATER => Relation::Greater,
        CompareResult::LESS => Relation::Less,
        CompareResult::NOT_EQUAL => Relation::NotEqual,
        _ => {
            return Err(GrpcStatus::new(
                GrpcCode::InvalidArgument,
                "etcdserver: unknown compare result",
            ));
        }
    };

    let (target, relation) = match compare.target {
        CompareTarget::VERSION => {
            let (version, relation) = unsigned_number(compare.version, relation);
            (Target::Version(version), relation)
        }
        CompareTarget::CREATE => {
            let (revision, relation) = unsigned_revision(compare.create_revision, relation);
            (Target::CreateRevision(revision), relation)
        }
        CompareTarget::MOD => {
            let (revision, relation) = unsigned_revision(compare.mod_revision, relation);
            (Target::ModRevision(revision), relation)
        }
        CompareTarget::VALUE => (Target::Value(compare.value.clone()), relation),
        CompareTarget::LEASE => (Target::Lease(convert::lease(compare.lease)), relation),
        _ => {
            return Err(GrpcStatus::new(
                GrpcCode::InvalidArgument,
                "etcdserver: unknown compare target",
            ));
        }
    };

    let key = compare.key.clone();
    if compare.range_end.is_empty() {
        return Ok(RawCompare { key, target, relation });
    }
    let end = convert::range(&key, &compare.range_end).end;
    Ok(RawCompare { key, target: Target::Each { end, target: Box::new(target) }, relation })
}

/// Converts a compare with a number that may be negative. Core's numbers are unsigned, so a compare
/// with a negative one holds for every key or for none.
fn unsigned_number(value: i64, relation: Relation) -> (u64, Relation) {
    match u64::try_from(value) {
        Ok(value) => (value, relation),
        Err(_) if relation.holds(&0, &value) => ALWAYS,
        Err(_) => NEVER,
    }
}

/// Converts a compare with a revision that may be negative.
fn unsigned_revision(value: i64, relation: Relation) -> (Revision, Relation) {
    let (value, relation) = unsigned_number(value, relation);
    (Revision(value), relation)
}

/// Builds the responses to the operations, in their order.
struct Responder<'a> {
    format: Format,
    lister: Lister<'a>,
    snapshots: BTreeMap<Revision, Result<LocalSnapshot, Error>>,
    /// The revision of the store before the transaction.
    before: Revision,
    /// The revision of the store after the transaction.
    after: Revision,
    /// What the operations so far have changed.
    changed: Vec<KeyRange>,
    /// How many of the operations that follow change something.
    changes_left: usize,
    /// The header of an operation that was requested by itself, and not in a transaction.
    full_header: Option<ResponseHeader>,
    /// The memory of the values that were read, unless it is reserved with the response.
    memory: Permit,
}

impl Responder<'_> {
    /// Returns the error for a response that cannot be built.
    fn failed(&self, status: GrpcStatus) -> GrpcStatus {
        if self.before == self.after { status } else { status.after_write(self.after) }
    }

    /// Returns the response to a transaction, with those to the operations of the branch it took.
    async fn branch(
        &mut self,
        request: &TxnRequest,
        header: Option<ResponseHeader>,
        succeeded: bool,
        mut results: Results,
    ) -> Result<GrpcReply, GrpcStatus> {
        let ops = if succeeded { &request.success } else { &request.failure };
        let mut responses = Vec::new();
        for op in ops {
            let (field, response) = self.op(op, &mut results).await?;
            responses.push(response.wrapped(field));
        }

        let response = TxnResponse { header, succeeded, responses: Vec::new() };
        Ok(GrpcReply::of(self.format, &response).with_repeated(MessageField::RESPONSES, responses))
    }

    /// Returns the response to an operation, and its field in `ResponseOp`.
    async fn op(
        &mut self,
        request: &RequestOp,
        results: &mut Results,
    ) -> Result<(MessageField, GrpcReply), GrpcStatus> {
        if let Some(range) = &request.request_range {
            Ok((MessageField::RESPONSE_RANGE, self.range(range, results).await?))
        } else if let Some(put) = &request.request_put {
            Ok((MessageField::RESPONSE_PUT, self.put(put, results)?))
        } else if let Some(delete) = &request.request_delete_range {
            Ok((MessageField::RESPONSE_DELETE_RANGE, self.delete(delete, results).await?))
        } else if let Some(inner) = &request.request_txn
            && let Some(OpResult::Txn { succeeded, results, .. }) = results.next()
        {
            // A nested transaction has an empty header.
            let header = Some(ResponseHeader::default());
            let branch = Box::pin(self.branch(inner, header, succeeded, results.into_iter()));
            Ok((MessageField::RESPONSE_TXN, branch.await?))
        } else {
            Err(mismatched())
        }
    }

    async fn range(
        &mut self,
        request: &RangeRequest,
        results: &mut Results,
    ) -> Result<GrpcReply, GrpcStatus> {
        let header = self.header();
        if request.is_get() {
            return Ok(GrpcReply::of(self.format, &request.respond(take_found(results)?, header)));
        }

        let source = match convert::requested_revision(request.revision) {
            Some(revision) => self.snapshot(revision)?.into(),
            None => self.current()?,
        };
        Box::pin(request.list(&mut self.lister, source, header)).await
    }

    fn put(
        &mut self,
        request: &PutRequest,
        results: &mut Results,
    ) -> Result<GrpcReply, GrpcStatus> {
        let previous = if request.prev_kv { take_found(results)? } else { None };
        let Some(OpResult::Put { .. }) = results.next() else { return Err(mismatched()) };
        self.record(KeyRange::key(request.key.clone()));

        let prev_kv = previous.map(convert::key_value);
        Ok(GrpcReply::of(self.format, &PutResponse { header: self.header(), prev_kv }))
    }

    async fn delete(
        &mut self,
        request: &DeleteRangeRequest,
        results: &mut Results,
    ) -> Result<GrpcReply, GrpcStatus> {
        let DeleteRangeRequest { key, range_end, prev_kv } = request.clone();
        let is_single_key = range_end.is_empty();

        let previous = if prev_kv && is_single_key { take_found(results)? } else { None };
        let deleted = match results.next() {
            Some(OpResult::Delete { existed, .. }) => i64::from(existed),
            Some(OpResult::DeleteRange { deleted, .. }) => deleted.cast_signed(),
            _ => return Err(mismatched()),
        };

        // The deleted key-values are read from the store as it was before this operation.
        let lists_deleted = prev_kv && !is_single_key && deleted > 0;
        let source = if lists_deleted { Some(self.current()?) } else { None };
        if deleted > 0 {
            self.record(convert::range(&key, &range_end));
        }

        let header = self.header();
        let response = |prev_kvs| DeleteRangeResponse { header, deleted, prev_kvs };
        let Some(source) = source else {
            let prev_kvs = previous.into_iter().map(convert::key_value).collect();
            return Ok(GrpcReply::of(self.format, &response(prev_kvs)));
        };

        let request = RangeRequest { key, range_end, ..RangeRequest::default() };
        let listing =
            self.lister.list(source, request, MessageField::PREV_KVS, |_| response(vec![]));
        Box::pin(listing).await
    }

    /// Records the change of an operation.
    fn record(&mut self, range: KeyRange) {
        self.changed.push(range);
        self.changes_left -= 1;
    }

    /// Returns the header of an operation's response. In a transaction, it has only the revision.
    fn header(&self) -> Option<ResponseHeader> {
        if self.full_header.is_some() {
            return self.full_header.clone();
        }

        // The revision advances with the first operation that changes something.
        let at = if self.changed.is_empty() { self.before } else { self.after };
        Some(ResponseHeader { revision: convert::revision(at), ..ResponseHeader::default() })
    }

    /// Returns the store as the operations so far have left it.
    fn current(&self) -> Result<ReadSource, GrpcStatus> {
        if self.changes_left == 0 {
            return Ok(self.snapshot(self.after)?.into());
        }
        if self.changed.is_empty() {
            return Ok(self.snapshot(self.before)?.into());
        }

        let changed = TxnChanges {
            ranges: self.changed.as_slice().into(),
            after: self.snapshot(self.after)?,
        };
        Ok(ReadSource { snapshot: self.snapshot(self.before)?, changed: Some(changed) })
    }

    /// Returns one of the snapshots that [`commit`] has taken.
    fn snapshot(&self, revision: Revision) -> Result<LocalSnapshot, GrpcStatus> {
        Ok(self.snapshots.get(&revision).ok_or_else(mismatched)?.clone()?)
    }
}

/// Takes the result of a read of one key.
fn take_found(results: &mut Results) -> Result<Option<KeyValue>, GrpcStatus> {
    match results.next() {
        Some(OpResult::Get(found)) => Ok(found),
        _ => Err(mismatched()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// etcd's numbers are signed, and an absent key has revision 0.
    #[test]
    fn compares_of_revisions_hold_as_in_etcd() {
        let relations = [Relation::Equal, Relation::NotEqual, Relation::Less, Relation::Greater];
        for relation in relations {
            for value in -2..5 {
                let (core, converted) = unsigned_revision(value, relation);
                for known in [None, Some(Revision(2)), Some(Revision(3))] {
                    let etcd = known.map_or(0, convert::revision);
                    assert_eq!(
                        converted.holds(&known.unwrap_or_default(), &core),
                        relation.holds(&etcd, &value),
                        "{etcd} {relation:?} {value}"
                    );
                }
            }
        }
    }
}
