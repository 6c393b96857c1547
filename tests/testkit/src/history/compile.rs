//! Converts a recorded history to normal form (see `op.rs`).
//!
//! All attempts under one id become a single operation, which is how the checker verifies that a
//! retried request took effect at most once. Operations that certainly failed and reads without an
//! answer are left out, because they prove nothing.

use super::action::{ClientAction, ClientOutcome, ClientResponse};
use super::interner::Interner;
use super::op::{
    Key, KeyEffect, NEVER, NormalizedOp, ObservedKey, OpIndex, RangeOp, Step, fields_agree,
};
use super::record::{History, OpId, RecordedOp};
use super::result::{RawViolation, ViolationKind};
use axon_core::Revision;
use bytes::Bytes;
use std::collections::BTreeMap;

/// A history in normal form.
#[derive(Debug)]
pub(super) struct Compiled {
    /// Sorted by begin time.
    pub ops: Vec<NormalizedOp>,
    pub interner: Interner,
    /// The store's revision before the history.
    pub initial_revision: u64,
    /// The store's contents before the history.
    pub initial: Vec<(Key, ObservedKey)>,
}

impl Compiled {
    pub fn op(&self, index: OpIndex) -> &NormalizedOp {
        &self.ops[index as usize]
    }

    /// Returns all operations with their indexes.
    pub fn indexed_ops(&self) -> impl Iterator<Item = (OpIndex, &NormalizedOp)> {
        (0..).zip(&self.ops)
    }

    pub fn key_count(&self) -> usize {
        self.interner.keys.len()
    }

    /// Returns the recorded operations that `ops` stand for.
    pub fn sources(&self, ops: &[OpIndex]) -> Vec<OpId> {
        ops.iter().flat_map(|index| &self.op(*index).sources).copied().collect()
    }
}

/// Converts `history` to normal form.
///
/// # Errors
/// If an answer does not belong to its request, or differs from another answer under the same id.
pub(super) fn compile(history: &History) -> Result<Compiled, RawViolation> {
    let interner = Interner::of(history);
    let mut ops: Vec<NormalizedOp> = Vec::with_capacity(history.operations.len());
    let mut first_attempts: BTreeMap<&str, usize> = BTreeMap::new();

    for (index, operation) in history.operations.iter().enumerate() {
        if operation.outcome == ClientOutcome::Failed {
            continue;
        }
        let op = normalize(OpId(index), operation, &interner)?;

        if let Some(id) = idempotency_id(operation) {
            if let Some(&first) = first_attempts.get(id) {
                check_same_request(&ops[first], &op, history)?;
                merge(&mut ops[first], op);
                continue;
            }
            first_attempts.insert(id, ops.len());
        }
        ops.push(op);
    }

    ops.retain(|op| op.is_answered() || op.may_write());
    ops.sort_by_key(|op| op.begin);

    let initial = history
        .initial
        .iter()
        .map(|pair| (interner.key(&pair.key), interner.known(&pair.known)))
        .collect();
    Ok(Compiled { ops, interner, initial_revision: history.revision.0, initial })
}

/// Returns the id under which `operation` happens at most once. A read has none: each attempt may
/// see another state.
fn idempotency_id(operation: &RecordedOp) -> Option<&str> {
    match operation.action {
        ClientAction::Get { .. } | ClientAction::Range { .. } => None,
        _ => operation.id.as_deref(),
    }
}

fn number(revision: Option<Revision>) -> Option<u64> {
    revision.map(|revision| revision.0)
}

/// Converts one recorded operation.
fn normalize(
    id: OpId,
    operation: &RecordedOp,
    interner: &Interner,
) -> Result<NormalizedOp, RawViolation> {
    let mut op = NormalizedOp {
        sources: vec![id],
        begin: operation.begin,
        end: NEVER,
        when: Vec::new(),
        then: Vec::new(),
        or_else: Vec::new(),
        succeeded: None,
        revision: None,
        results: Vec::new(),
        range: None,
    };
    add_request(&mut op, &operation.action, interner);

    let ClientOutcome::Ok(answer) = &operation.outcome else { return Ok(op) };

    // Nothing in `RecordedOp` ties the end to the outcome or to the begin. So a missing end is as
    // late as possible, and one before the begin counts as the begin.
    let end = operation.end.unwrap_or(NEVER).max(operation.begin);
    // An answered operation must end before `NEVER`, or it would count as optional.
    op.end = end.min(NEVER - 1);

    if add_answer(&mut op, &operation.action, answer, interner).is_err() {
        let reason = "the answer does not belong to the request".into();
        return Err(RawViolation::new(ViolationKind::Answer, vec![id], reason));
    }
    Ok(op)
}

fn add_request(op: &mut NormalizedOp, action: &ClientAction, interner: &Interner) {
    let one_step = |key: &Bytes, effect: KeyEffect| vec![Step { key: interner.key(key), effect }];

    match action {
        ClientAction::Get { key } => op.then = one_step(key, KeyEffect::Get),
        ClientAction::Put { key, value } => {
            op.then = one_step(key, KeyEffect::Put(interner.value(value)));
        }
        ClientAction::Delete { key } => op.then = one_step(key, KeyEffect::Delete),
        ClientAction::PutIf { when, value } => {
            op.when = vec![interner.check(when)];
            op.then = one_step(&when.key, KeyEffect::Put(interner.value(value)));
            op.or_else = one_step(&when.key, KeyEffect::Get);
        }
        ClientAction::DeleteIf { when } => {
            op.when = vec![interner.check(when)];
            op.then = one_step(&when.key, KeyEffect::Delete);
            op.or_else = one_step(&when.key, KeyEffect::Get);
        }
        ClientAction::Txn { when, then, or_else } => {
            op.when = when.iter().map(|condition| interner.check(condition)).collect();
            op.then = then.iter().map(|step| interner.step(step)).collect();
            op.or_else = or_else.iter().map(|step| interner.step(step)).collect();
        }
        ClientAction::Range { span, at } => {
            let keys = interner.span(span);
            op.range = Some(RangeOp { keys, at: number(*at), pairs: Vec::new() });
        }
    }
}

/// An answer that its request cannot have had, whatever the state of the store.
struct Mismatch;

fn add_answer(
    op: &mut NormalizedOp,
    action: &ClientAction,
    answer: &ClientResponse,
    interner: &Interner,
) -> Result<(), Mismatch> {
    match (action, answer) {
        (ClientAction::Get { .. }, ClientResponse::Got(found)) => {
            op.results = vec![interner.found(found)];
        }
        (
            ClientAction::Put { .. } | ClientAction::Delete { .. },
            ClientResponse::Done { revision, before },
        ) => {
            op.revision = number(*revision);
            op.results = vec![interner.found(before)];
        }
        (
            ClientAction::PutIf { .. } | ClientAction::DeleteIf { .. },
            ClientResponse::Done { revision, before: found }
            | ClientResponse::Conflict { revision, found },
        ) => {
            op.succeeded = Some(matches!(answer, ClientResponse::Done { .. }));
            op.revision = number(*revision);
            op.results = vec![interner.found(found)];
        }
        (ClientAction::Txn { .. }, ClientResponse::Txn { succeeded, revision, results }) => {
            op.succeeded = Some(*succeeded);
            op.revision = number(*revision);
            op.results = results.iter().map(|found| interner.found(found)).collect();

            let branch = if *succeeded { &op.then } else { &op.or_else };
            if !results.is_empty() && results.len() != branch.len() {
                return Err(Mismatch);
            }
        }
        (ClientAction::Range { .. }, ClientResponse::Range { revision, pairs }) => {
            let range = op.range.as_mut().ok_or(Mismatch)?;
            op.revision = number(*revision).or(range.at);
            range.pairs = pairs
                .iter()
                .map(|pair| (interner.key(&pair.key), interner.known(&pair.known)))
                .collect();
            range.pairs.sort_by_key(|(key, _)| *key);

            let repeats_a_key =
                range.pairs.array_windows().any(|[(one, _), (next, _)]| one == next);
            let exceeds_range = range.pairs.iter().any(|(key, _)| !range.keys.contains(key));
            let has_wrong_revision = range.at.is_some() && range.at != op.revision;
            if repeats_a_key || exceeds_range || has_wrong_revision {
                return Err(Mismatch);
            }
        }
        _ => return Err(Mismatch),
    }
    Ok(())
}

/// Checks that two attempts under one id sent the same request, and did not get different answers.
fn check_same_request(
    first: &NormalizedOp,
    retry: &NormalizedOp,
    history: &History,
) -> Result<(), RawViolation> {
    let violation = |kind, reason: &str| {
        let sources = first.sources.iter().chain(&retry.sources).copied().collect();
        RawViolation::new(kind, sources, reason.into())
    };

    let action_of = |op: &NormalizedOp| &history.operation(op.sources[0]).action;
    if action_of(first) != action_of(retry) {
        return Err(violation(ViolationKind::Answer, "one id was used for two different requests"));
    }

    let both_answered = first.is_answered() && retry.is_answered();
    if both_answered && !answers_agree(first, retry) {
        let reason = "a request that was sent several times got different answers";
        return Err(violation(ViolationKind::Once, reason));
    }
    Ok(())
}

fn answers_agree(first: &NormalizedOp, retry: &NormalizedOp) -> bool {
    first.succeeded == retry.succeeded
        && fields_agree(first.revision, retry.revision)
        && first.results.iter().zip(&retry.results).all(|(one, other)| one.agrees(other))
}

/// Merges `retry` into `first`. The request took effect after its earliest attempt began, and
/// before its earliest answer arrived.
fn merge(first: &mut NormalizedOp, retry: NormalizedOp) {
    // Even an answer may lack results: a transaction need not report them.
    let lacks_results = !first.is_answered() || first.results.is_empty();
    if lacks_results && retry.is_answered() {
        first.results = retry.results;
    }

    first.begin = first.begin.min(retry.begin);
    first.end = first.end.min(retry.end);
    first.succeeded = first.succeeded.or(retry.succeeded);
    first.revision = first.revision.or(retry.revision);
    first.sources.extend(retry.sources);
}
