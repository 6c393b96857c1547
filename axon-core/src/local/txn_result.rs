//! Turns the outcome of a transaction into its result.
//!
//! The outcome may lack the values that the transaction has read. This replica then reads them, at
//! the revision that the outcome names.

use super::{Local, LocalSnapshot, PageOptions, Result, ScanPage};
use crate::error::Error;
use crate::machine::commands::{OpOutcome, RangeItem, TxnOutcome};
use crate::mvcc::View;
use crate::sizes::RETURNED_BYTES_MAX;
use crate::store::{OpResult, TxnResult};
use crate::txn::{RawOp, Txn};
use crate::types::{KeyRange, KeyValue, Revision};
use bytes::Bytes;
use std::time::Duration;

impl Local {
    /// Converts the outcome of `txn` to its result, and reads the values that the outcome lacks.
    pub(super) async fn complete_txn(
        &self,
        txn: Txn,
        outcome: TxnOutcome,
        timeout: Duration,
    ) -> Result<TxnResult> {
        let TxnOutcome { succeeded, revision, results } = outcome;
        let ops = if succeeded { txn.then } else { txn.or_else };

        let Some(latest) = latest_read(&results) else {
            let results = op_results(&ops, results, &mut None)?;
            return Ok(TxnResult { succeeded, revision, results });
        };

        // A follower may get the outcome before it has applied the revisions to read.
        let reading = async {
            let replica = self.handle.replica()?;
            super::await_revision(&replica, latest, timeout).await?;
            let reads = LateReads { view: replica.context.state.view(), bytes: 0 };
            self.scan(move || op_results(&ops, results, &mut Some(reads))).await
        };

        // The transaction is applied, so any error must say that only its result is lost.
        let results = reading.await.map_err(|error| error.after_write(revision))?;
        Ok(TxnResult { succeeded, revision, results })
    }
}

/// Returns the highest revision at which a value must still be read. The outcome of such a read is
/// `GotAt`, which has that revision in place of the value.
fn latest_read(results: &[OpOutcome]) -> Option<Revision> {
    let revisions = results.iter().filter_map(|result| match result {
        OpOutcome::GotAt(revision) => Some(*revision),
        OpOutcome::Txn { results, .. } => latest_read(results),
        _ => None,
    });
    revisions.max()
}

/// Reads keys at revisions, up to the bytes that a command may return.
///
/// The state machine has checked that bound, but perhaps for other keys: a reused request id gets
/// the outcome of the first transaction that had it. Without a second check, a client could read
/// any amount by repeating the id of small gets with the keys of large values.
struct LateReads {
    view: View,
    bytes: usize,
}

impl LateReads {
    fn get(&mut self, key: &Bytes, at: Revision) -> Result<OpResult> {
        let found = LocalSnapshot::of(self.view.clone(), at)?.get(key)?;
        self.count(found.as_ref().map_or(0, |found| found.value.len()))?;
        Ok(OpResult::Get(found))
    }

    fn range(&mut self, range: &KeyRange, limit: usize, at: Revision) -> Result<OpResult> {
        let snapshot = LocalSnapshot::of(self.view.clone(), at)?;
        let mut items: Vec<KeyValue> = Vec::new();
        let mut rest = Some(range.clone());

        while let Some(range) = rest.as_ref().filter(|_| items.len() < limit) {
            let options = PageOptions { items_max: limit - items.len(), ..PageOptions::default() };
            let page = snapshot.page(range, options)?;
            self.count(
                page.items.iter().map(|item| RangeItem::OVERHEAD_BYTES + item.size()).sum(),
            )?;
            items.extend(page.items);
            rest = page.rest;
        }

        // A page may be empty although the range goes on.
        let mut more = false;
        while let Some(range) = rest.as_ref().filter(|_| !more) {
            let options = PageOptions { items_max: 1, keys_only: true, ..PageOptions::default() };
            let ScanPage { items: next, rest: after } = snapshot.page(range, options)?;
            more = !next.is_empty();
            rest = after;
        }
        Ok(OpResult::Range { items, more })
    }

    fn count(&mut self, bytes: usize) -> Result<()> {
        self.bytes += bytes;
        if self.bytes > RETURNED_BYTES_MAX { Err(reused_request_id()) } else { Ok(()) }
    }
}

/// Combines the operations of a branch with their outcomes. Needs `reads` if any is `GotAt`.
fn op_results(
    ops: &[RawOp],
    outcomes: Vec<OpOutcome>,
    reads: &mut Option<LateReads>,
) -> Result<Vec<OpResult>> {
    if ops.len() != outcomes.len() {
        return Err(reused_request_id());
    }

    let results = ops.iter().zip(outcomes).map(|(op, outcome)| {
        Ok(match (op, outcome) {
            (RawOp::Get { .. }, OpOutcome::Got(found)) => OpResult::Get(found),
            (RawOp::Get { key }, OpOutcome::GotAt(at)) if let Some(reads) = reads => {
                reads.get(key, at)?
            }
            (RawOp::Range { .. }, OpOutcome::GotRange { items, more }) => {
                let items = items.into_iter().map(RangeItem::into_key_value).collect();
                OpResult::Range { items, more }
            }
            (RawOp::Range { range, limit }, OpOutcome::GotAt(at)) if let Some(reads) = reads => {
                reads.range(range, *limit as usize, at)?
            }
            (
                RawOp::Put { .. } | RawOp::PutExpiring { .. },
                OpOutcome::Put { version, previous },
            ) => OpResult::Put { version, previous },
            (RawOp::Add { .. }, OpOutcome::Added(value)) => OpResult::Add { value },
            (RawOp::Delete { .. } | RawOp::LeaveQueue { .. }, OpOutcome::Deleted { previous }) => {
                OpResult::Delete { existed: previous.is_some() }
            }
            (
                RawOp::DeleteRange { .. } | RawOp::DeleteRangeWithLocks { .. },
                OpOutcome::DeletedRange { deleted },
            ) => OpResult::DeleteRange { deleted },
            (RawOp::Txn(inner), OpOutcome::Txn { succeeded, results }) => {
                let ops = if succeeded { &inner.then } else { &inner.or_else };
                OpResult::Txn { succeeded, results: op_results(ops, results, reads)? }
            }
            _ => return Err(reused_request_id()),
        })
    });
    results.collect()
}

/// Returns the error for an outcome that does not fit its write, and so belongs to another one.
pub(super) fn reused_request_id() -> Error {
    Error::invalid_request("this sequence number was used for another request")
}
