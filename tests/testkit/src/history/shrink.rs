//! Shrinks a set of operations that no order of values explains, so that a person can read it.
//!
//! The verdict is settled by then: shrinking only chooses the operations that a violation shows. It
//! first cuts off the end of the history, then removes reads one at a time, and then writes, each
//! together with everything that may have observed it. A removal is kept if there is still no
//! order.

use super::compile::Compiled;
use super::op::{Compared, KeyEffect, NEVER, NormalizedOp, ObservedKey, OpIndex, Step, TxnCheck};
use super::search::{OrderSearch, SearchResult};
use axon_core::Relation;

/// The limit of states for each search.
const BUDGET: usize = 20_000;
/// The limit of removals to try.
const ATTEMPTS_MAX: usize = 400;

/// Returns a small subset of `ops` that has no order either.
///
/// Overwrites end times in `history`: see [`truncate`].
pub(super) fn shrink(history: &mut Compiled, ops: &[OpIndex]) -> Vec<OpIndex> {
    let mut ops = truncate(history, ops);
    let mut attempts = 0;

    for removes_writes in [false, true] {
        for position in (0..ops.len()).rev() {
            // Removing a write may have removed several operations.
            let Some(&candidate) = ops.get(position) else { continue };
            if history.op(candidate).may_write() != removes_writes {
                continue;
            }

            if attempts == ATTEMPTS_MAX {
                return ops;
            }
            attempts += 1;

            let rest = without(history, &ops, candidate);
            if has_no_order(history, &rest) {
                ops = rest;
            }
        }
    }
    ops
}

/// Reports whether `ops` certainly have no order. A search that runs out of budget proves nothing.
fn has_no_order(history: &Compiled, ops: &[OpIndex]) -> bool {
    let result = OrderSearch::new(history, ops.iter().copied(), None).run(BUDGET);
    matches!(result, SearchResult::NoOrder(_))
}

/// Cuts the history off at the earliest end time at which no order is left, and returns the
/// operations that had begun by then. Those that had not ended lose their end time in `history`, so
/// they count as unanswered, and an order may leave them out.
fn truncate(history: &mut Compiled, ops: &[OpIndex]) -> Vec<OpIndex> {
    let original_ends: Vec<u64> = history.ops.iter().map(|op| op.end).collect();
    let cut_at = |history: &mut Compiled, time: u64| -> Vec<OpIndex> {
        for &index in ops {
            let end = original_ends[index as usize];
            history.ops[index as usize].end = if end > time { NEVER } else { end };
        }
        ops.iter().copied().filter(|index| history.op(*index).begin <= time).collect()
    };

    let mut times: Vec<u64> = ops.iter().map(|index| history.op(*index).end).collect();
    times.retain(|time| *time != NEVER);
    times.sort_unstable();
    times.dedup();
    if times.is_empty() {
        return ops.to_vec();
    }

    // Binary search for the earliest such time.
    let mut low = 0;
    let mut high = times.len() - 1;
    while low < high {
        let middle = usize::midpoint(low, high);
        let begun = cut_at(history, times[middle]);
        if has_no_order(history, &begun) {
            high = middle;
        } else {
            low = middle + 1;
        }
    }
    cut_at(history, times[high])
}

/// Returns `ops` without `removed`, and without everything that may have observed it, directly or
/// through other writes. Otherwise the removal itself could leave an answer unexplained.
fn without(history: &Compiled, ops: &[OpIndex], removed: OpIndex) -> Vec<OpIndex> {
    let mut rest: Vec<OpIndex> = ops.iter().copied().filter(|index| *index != removed).collect();
    let mut removed_changes: Vec<Step> = history.op(removed).possible_changes().collect();

    while let Some(change) = removed_changes.pop() {
        rest.retain(|index| {
            let op = history.op(*index);
            let is_dependent = may_observe(op, change);
            if is_dependent {
                removed_changes.extend(op.possible_changes());
            }
            !is_dependent
        });
    }
    rest
}

/// Reports whether the answer of `op` may depend on `change`.
fn may_observe(op: &NormalizedOp, change: Step) -> bool {
    if op.when.iter().any(|check| may_compare(op, check, change)) {
        return true;
    }

    let shows_effect = |observed: ObservedKey| match observed {
        ObservedKey::Unknown => false,
        ObservedKey::Absent => change.effect == KeyEffect::Delete,
        ObservedKey::Present { value, .. } => {
            value.is_none_or(|value| change.effect == KeyEffect::Put(value))
        }
    };
    if op.observations().any(|(key, observed)| key == change.key && shows_effect(observed)) {
        return true;
    }

    // A range read observes a delete by not returning the key.
    change.effect == KeyEffect::Delete
        && op.range.as_ref().is_some_and(|range| range.omits(change.key))
}

/// Reports whether `check`, a condition of `op`, may have compared the result of `change`.
fn may_compare(op: &NormalizedOp, check: &TxnCheck, change: Step) -> bool {
    if check.key != change.key {
        return false;
    }

    // It did not if it found the key equal to another value than the one that was put.
    let found_equal = op.succeeded == Some(true) && check.relation == Relation::Equal;
    match (check.operand, change.effect) {
        (Compared::Value(expected), KeyEffect::Put(value)) if found_equal => expected == value,
        _ => true,
    }
}
