//! Transactions.
//!
//! Core's transactions return single keys. Ranges, and the previous values of deleted ranges, are read from the history
//! after the transaction was applied. For each key that is its state after the transaction if an operation before the
//! read has changed it, and its state before the transaction otherwise.

use super::access::ENTRIES_MAX;
use super::convert::{self, header};
use super::messages::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, RequestOp, ResponseHeader, ResponseOp, TxnRequest,
    TxnResponse,
};
use super::range::Scan;
use super::status::{Code, Status, mismatched};
use crate::net::receive;
use crate::service::Call;
use axon_core::limits::PAGE_BYTES_MAX;
use axon_core::{
    Error, KeyLease, KeyRange, KeyValue, Op, OpResult, Relation, Revision, Snapshot, Target, Txn,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::vec;

/// The most compares, and operations of a branch.
const OPERATIONS_MAX: usize = 128;
/// The most memory for all ranges that a transaction reads.
const RANGE_BYTES_MAX: usize = 4 * PAGE_BYTES_MAX;
/// The memory of a compare or an operation, in all its forms.
const ENTRY_BYTES: usize = 1 << 10;

type Snapshots = BTreeMap<Revision, Snapshot>;

/// Applies a transaction.
pub(crate) async fn txn(call: Arc<Call>, request: TxnRequest) -> Result<TxnResponse, Status> {
    request.check(OPERATIONS_MAX)?;
    let mut plan = Plan::default();
    let txn = plan.txn(&request)?;
    if plan.entries > ENTRIES_MAX {
        return Err(Status::TOO_MANY_OPERATIONS);
    }
    let mut memory = call.body_permit();
    receive::charge(&mut memory, plan.entries * ENTRY_BYTES)?;
    call.prepare_txn(&txn, if plan.reads_ranges { RANGE_BYTES_MAX } else { 0 }).await?;
    let mut snapshots = Snapshots::new();
    for revision in plan.revisions {
        // Fails before anything is applied.
        snapshots.insert(revision, call.local.snapshot_at(revision).await?);
    }

    let Txn { when, then, or_else } = txn;
    let done = call.store.txn().when(when).then(then).or_else(or_else).commit().await?;
    let (after, succeeded) = (done.revision, done.succeeded);
    let changes_left = count_changes(&done.results);
    let before = Revision(after.0 - u64::from(changes_left > 0));
    if plan.reads_ranges {
        add_snapshots(&call, &mut snapshots, [before, after]).await?;
    }
    let mut reader = Reader {
        snapshots,
        before,
        after,
        changes_left,
        changed: Vec::new(),
        bytes_left: RANGE_BYTES_MAX,
    };
    let responding = move || reader.branch(&request, succeeded, done.results);
    let responses =
        if plan.reads_ranges { call.store.scan(responding).await? } else { responding()? };
    Ok(TxnResponse { header: header(&call, after), succeeded, responses })
}

/// Applies one operation.
pub(super) async fn single(call: Arc<Call>, op: RequestOp) -> Result<ResponseOp, Status> {
    let request = TxnRequest { success: vec![op], ..TxnRequest::default() };
    let TxnResponse { header, mut responses, .. } = txn(call, request).await?;
    let mut response = responses.pop().ok_or_else(mismatched)?;
    if let Some(put) = &mut response.response_put {
        put.header.clone_from(&header);
    }
    if let Some(delete) = &mut response.response_delete_range {
        delete.header = header;
    }
    Ok(response)
}

async fn add_snapshots(
    call: &Call,
    snapshots: &mut Snapshots,
    revisions: [Revision; 2],
) -> Result<(), Status> {
    for revision in revisions {
        match call.local.snapshot_at(revision).await {
            Ok(snapshot) => drop(snapshots.insert(revision, snapshot)),
            // It may not be needed.
            Err(Error::Compacted { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Counts the operations that changed something.
fn count_changes(results: &[OpResult]) -> usize {
    let counts = results.iter().map(|result| match result {
        OpResult::Get(_) => 0,
        OpResult::Put { .. } | OpResult::Add { .. } => 1,
        OpResult::Delete { existed } => usize::from(*existed),
        OpResult::DeleteRange { deleted } => usize::from(*deleted > 0),
        OpResult::Txn { results, .. } => count_changes(results),
    });
    counts.sum()
}

impl TxnRequest {
    fn check(&self, operations_max: usize) -> Result<(), Status> {
        let operations = self.compare.len().max(self.success.len()).max(self.failure.len());
        let left = operations_max.checked_sub(operations).ok_or(Status::TOO_MANY_OPERATIONS)?;
        if self.compare.iter().any(|compare| compare.key.is_empty()) {
            return Err(Status::EMPTY_KEY);
        }
        self.success.iter().chain(&self.failure).try_for_each(|op| match op {
            RequestOp { request_range: Some(range), .. } => range.check(),
            RequestOp { request_put: Some(put), .. } => put.check(),
            RequestOp { request_delete_range: Some(delete), .. } if delete.key.is_empty() => {
                Err(Status::EMPTY_KEY)
            }
            RequestOp { request_delete_range: Some(_), .. } => Ok(()),
            RequestOp { request_txn: Some(inner), .. } => inner.check(left),
            _ => Err(Status::KEY_NOT_FOUND),
        })
    }
}

impl RangeRequest {
    /// Reports whether core's transaction reads it.
    fn is_get(&self) -> bool {
        self.range_end.is_empty() && convert::requested(self.revision).is_none()
    }
}

/// Converts a request to a transaction of core, and notes what must be read besides.
#[derive(Default)]
struct Plan {
    /// The revisions of ranges that have one.
    revisions: BTreeSet<Revision>,
    reads_ranges: bool,
    /// The compares and operations at all levels.
    entries: usize,
}

impl Plan {
    fn txn(&mut self, request: &TxnRequest) -> Result<Txn, Status> {
        self.entries += request.compare.len() + request.success.len() + request.failure.len();
        let when = request.compare.iter().map(convert_compare).collect::<Result<_, _>>()?;
        let (mut then, mut or_else) = (Vec::new(), Vec::new());
        request.success.iter().try_for_each(|op| self.op(op, &mut then))?;
        request.failure.iter().try_for_each(|op| self.op(op, &mut or_else))?;
        Ok(Txn { when, then, or_else })
    }

    fn op(&mut self, request: &RequestOp, ops: &mut Vec<Op>) -> Result<(), Status> {
        if let Some(range) = &request.request_range {
            if range.is_get() {
                ops.push(Op::get(range.key.clone()));
            } else {
                self.revisions.extend(convert::requested(range.revision));
                self.reads_ranges = true;
            }
        } else if let Some(put) = &request.request_put {
            if put.prev_kv {
                ops.push(Op::get(put.key.clone()));
            }
            ops.push(convert_put(put)?);
        } else if let Some(delete) = &request.request_delete_range {
            if !delete.range_end.is_empty() {
                self.reads_ranges |= delete.prev_kv;
                ops.push(Op::delete_range(convert::range(&delete.key, &delete.range_end)));
                return Ok(());
            }
            if delete.prev_kv {
                ops.push(Op::get(delete.key.clone()));
            }
            ops.push(Op::delete(delete.key.clone()));
        } else if let Some(inner) = &request.request_txn {
            ops.push(Op::txn(self.txn(inner)?));
        }
        Ok(())
    }
}

fn convert_put(put: &PutRequest) -> Result<Op, Status> {
    let lease = match convert::lease(put.lease)? {
        _ if put.ignore_lease => KeyLease::KeepExisting,
        Some(lease) => KeyLease::Attached(lease),
        None if put.ignore_value => KeyLease::None,
        None => return Ok(Op::put(put.key.clone(), put.value.clone())),
    };
    let value = (!put.ignore_value).then(|| put.value.clone());
    Ok(Op::PutLeased { key: put.key.clone(), value, lease })
}

/// A number and a relation that never hold for a key's number.
const NEVER: (u64, Relation) = (0, Relation::Less);
/// A number and a relation that hold for every key's number.
const ALWAYS: (u64, Relation) = (u64::MAX, Relation::NotEqual);

fn convert_compare(compare: &Compare) -> Result<axon_core::Compare, Status> {
    let relation = match compare.result {
        CompareResult::EQUAL => Relation::Equal,
        CompareResult::GREATER => Relation::Greater,
        CompareResult::LESS => Relation::Less,
        CompareResult::NOT_EQUAL => Relation::NotEqual,
        _ => return Err(Status::new(Code::InvalidArgument, "etcdserver: unknown compare result")),
    };
    let (target, relation) = match compare.target {
        CompareTarget::VERSION => {
            let (version, relation) = number(compare.version, relation);
            (Target::Version(version), relation)
        }
        CompareTarget::CREATE => {
            let (revision, relation) = revision(compare.create_revision, relation);
            (Target::CreateRevision(revision), relation)
        }
        CompareTarget::MOD => {
            let (revision, relation) = revision(compare.mod_revision, relation);
            (Target::ModRevision(revision), relation)
        }
        CompareTarget::VALUE => (Target::Value(compare.value.clone()), relation),
        CompareTarget::LEASE => {
            if let Ok(lease) = convert::lease(compare.lease) {
                (Target::Lease(lease), relation)
            } else {
                let (version, relation) = number(compare.lease, relation);
                (Target::Version(version), relation)
            }
        }
        _ => return Err(Status::new(Code::InvalidArgument, "etcdserver: unknown compare target")),
    };
    let key = compare.key.clone();
    if compare.range_end.is_empty() {
        return Ok(axon_core::Compare { key, target, relation });
    }
    let end = convert::range(&key, &compare.range_end).end;
    Ok(axon_core::Compare { key, target: Target::Each { end, target: Box::new(target) }, relation })
}

/// Converts a compare with a number that may be negative.
fn number(value: i64, relation: Relation) -> (u64, Relation) {
    match (u64::try_from(value), relation) {
        (Ok(value), relation) => (value, relation),
        (Err(_), Relation::Greater | Relation::NotEqual) => ALWAYS,
        (Err(_), Relation::Less | Relation::Equal) => NEVER,
    }
}

/// Converts a compare with a revision that may be negative.
fn revision(value: i64, relation: Relation) -> (Revision, Relation) {
    let (value, relation) = number(value, relation);
    (Revision(value), relation)
}

/// Builds the responses to the operations, in their order.
struct Reader {
    snapshots: Snapshots,
    /// The revision of the store before the transaction.
    before: Revision,
    /// The revision of the store after the transaction.
    after: Revision,
    /// What the operations so far have changed.
    changed: Vec<KeyRange>,
    /// How many of the operations that follow change something.
    changes_left: usize,
    /// The memory that further ranges may take.
    bytes_left: usize,
}

impl Reader {
    fn branch(
        &mut self,
        request: &TxnRequest,
        succeeded: bool,
        results: Vec<OpResult>,
    ) -> Result<Vec<ResponseOp>, Status> {
        let ops = if succeeded { &request.success } else { &request.failure };
        let mut results = results.into_iter();
        ops.iter().map(|op| self.op(op, &mut results)).collect()
    }

    fn op(
        &mut self,
        request: &RequestOp,
        results: &mut vec::IntoIter<OpResult>,
    ) -> Result<ResponseOp, Status> {
        let mut response = ResponseOp::default();
        if let Some(range) = &request.request_range {
            let key_values = if range.is_get() { found(results)? } else { self.range(range)? };
            let count = key_values.len() as u64;
            let head = RangeResponse { header: self.header(), ..RangeResponse::default() };
            response.response_range = Some(range.respond(key_values, count, head));
        } else if let Some(put) = &request.request_put {
            let prev_kv = if put.prev_kv { found(results)?.pop() } else { None };
            let Some(OpResult::Put { .. }) = results.next() else { return Err(mismatched()) };
            self.record(KeyRange::key(put.key.clone()));
            let prev_kv = prev_kv.map(convert::key_value);
            response.response_put = Some(PutResponse { header: self.header(), prev_kv });
        } else if let Some(delete) = &request.request_delete_range {
            response.response_delete_range = Some(self.delete(delete, results)?);
        } else if let Some(inner) = &request.request_txn {
            let Some(OpResult::Txn { succeeded, results }) = results.next() else {
                return Err(mismatched());
            };
            let responses = self.branch(inner, succeeded, results)?;
            let header = Some(ResponseHeader::default());
            response.response_txn = Some(TxnResponse { header, succeeded, responses });
        }
        Ok(response)
    }

    fn delete(
        &mut self,
        request: &DeleteRangeRequest,
        results: &mut vec::IntoIter<OpResult>,
    ) -> Result<DeleteRangeResponse, Status> {
        let range = convert::range(&request.key, &request.range_end);
        let previous = match (request.prev_kv, request.range_end.is_empty()) {
            (false, _) => Vec::new(),
            (true, true) => found(results)?,
            (true, false) => self.current(&range)?,
        };
        let deleted = match results.next() {
            Some(OpResult::Delete { existed }) => i64::from(existed),
            Some(OpResult::DeleteRange { deleted }) => deleted.cast_signed(),
            _ => return Err(mismatched()),
        };
        if deleted > 0 {
            self.record(range);
        }
        let prev_kvs = previous.into_iter().map(convert::key_value).collect();
        Ok(DeleteRangeResponse { header: self.header(), deleted, prev_kvs })
    }

    /// Records the change of an operation.
    fn record(&mut self, range: KeyRange) {
        self.changed.push(range);
        self.changes_left -= 1;
    }

    /// Returns the header of a response to an operation: only the revision.
    #[allow(clippy::unnecessary_wraps, reason = "the fields of messages are optional")]
    fn header(&self) -> Option<ResponseHeader> {
        let at = if self.changed.is_empty() { self.before } else { self.after };
        Some(ResponseHeader { revision: convert::revision(at), ..ResponseHeader::default() })
    }

    fn range(&mut self, request: &RangeRequest) -> Result<Vec<KeyValue>, Status> {
        let range = convert::range(&request.key, &request.range_end);
        match convert::requested(request.revision) {
            Some(revision) => self.read(revision, &range),
            None => self.current(&range),
        }
    }

    /// Reads `range` as the operations so far have left it.
    fn current(&mut self, range: &KeyRange) -> Result<Vec<KeyValue>, Status> {
        if self.changes_left == 0 {
            return self.read(self.after, range);
        }
        let mut key_values = self.read(self.before, range)?;
        if !self.changed.is_empty() {
            let after = self.read(self.after, range)?;
            let is_changed = |key_value: &KeyValue| {
                self.changed.iter().any(|range| range.contains(&key_value.key))
            };
            key_values.retain(|key_value| !is_changed(key_value));
            key_values.extend(after.into_iter().filter(is_changed));
            key_values.sort_unstable_by(|one, other| one.key.cmp(&other.key));
        }
        Ok(key_values)
    }

    fn read(&mut self, revision: Revision, range: &KeyRange) -> Result<Vec<KeyValue>, Status> {
        let snapshot = self.snapshots.get(&revision).ok_or(Status::COMPACTED)?;
        let mut scan = Scan::new(range.clone(), usize::MAX);
        scan.read(snapshot, self.bytes_left)?;
        self.bytes_left = self.bytes_left.saturating_sub(scan.memory());
        if scan.is_done {
            return Ok(scan.key_values);
        }
        let error =
            format!("etcdserver: a transaction reads at most {RANGE_BYTES_MAX} bytes of ranges");
        Err(Status::new(Code::ResourceExhausted, error))
    }
}

/// Takes the result of a read of one key.
fn found(results: &mut vec::IntoIter<OpResult>) -> Result<Vec<KeyValue>, Status> {
    match results.next() {
        Some(OpResult::Get(found)) => Ok(found.into_iter().collect()),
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
                let (core, converted) = revision(value, relation);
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
