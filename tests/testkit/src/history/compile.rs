//! Converts a recorded history to normal form (see `op.rs`).
//!
//! All attempts under one id become a single operation, which is how the checker verifies that a
//! retried request took effect at most once. Operations that certainly failed and reads without an
//! answer are left out, because they prove nothing.

use super::action::{Action, Answer, Outcome};
use super::interner::Interner;
use super::op::{Effect, Key, NEVER, Observed, Op, OpIndex, RangeRead, Step, fields_agree};
use super::record::{History, OpId, Operation};
use super::result::{Finding, ViolationKind};
use axon_core::Revision;
use bytes::Bytes;
use std::collections::BTreeMap;

/// A history in normal form.
#[derive(Debug)]
pub(super) struct Compiled {
    /// Sorted by begin time.
    pub ops: Vec<Op>,
    pub interner: Interner,
    /// The store's revision before the history.
    pub initial_revision: u64,
    /// The store's contents before the history.
    pub initial: Vec<(Key, Observed)>,
}

impl Compiled {
    pub fn op(&self, index: OpIndex) -> &Op {
        &self.ops[index as usize]
    }

    /// Returns all operations with their indexes.
    pub fn indexed_ops(&self) -> impl Iterator<Item = (OpIndex, &Op)> {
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
pub(super) fn compile(history: &History) -> Result<Compiled, Finding> {
    let interner = Interner::of(history);
    let mut ops: Vec<Op> = Vec::with_capacity(history.operations.len());
    let mut first_attempts: BTreeMap<&str, usize> = BTreeMap::new();

    for (index, operation) in history.operations.iter().enumerate() {
        if operation.outcome == Outcome::Failed {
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
fn idempotency_id(operation: &Operation) -> Option<&str> {
    match operation.action {
        Action::Get { .. } | Action::Range { .. } => None,
        _ => operation.id.as_deref(),
    }
}

fn number(revision: Option<Revision>) -> Option<u64> {
    revision.map(|revision| revision.0)
}

/// Converts one recorded operation.
fn normalize(id: OpId, operation: &Operation, interner: &Interner) -> Result<Op, Finding> {
    let mut op = Op {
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

    let Outcome::Ok(answer) = &operation.outcome else { return Ok(op) };

    // Nothing in `Operation` ties the end to the outcome or to the begin. So a missing end is as
    // late as possible, and one before the begin counts as the begin.
    let end = operation.end.unwrap_or(NEVER).max(operation.begin);
    // An answered operation must end before `NEVER`, or it would count as optional.
    op.end = end.min(NEVER - 1);

    if add_answer(&mut op, &operation.action, answer, interner).is_err() {
        let reason = "the answer does not belong to the request".into();
        return Err(Finding::new(ViolationKind::Answer, vec![id], reason));
    }
    Ok(op)
}

fn add_request(op: &mut Op, action: &Action, interner: &Interner) {
    let one_step = |key: &Bytes, effect: Effect| vec![Step { key: interner.key(key), effect }];

    match action {
        Action::Get { key } => op.then = one_step(key, Effect::Get),
        Action::Put { key, value } => op.then = one_step(key, Effect::Put(interner.value(value))),
        Action::Delete { key } => op.then = one_step(key, Effect::Delete),
        Action::PutIf { when, value } => {
            op.when = vec![interner.check(when)];
            op.then = one_step(&when.key, Effect::Put(interner.value(value)));
            op.or_else = one_step(&when.key, Effect::Get);
        }
        Action::DeleteIf { when } => {
            op.when = vec![interner.check(when)];
            op.then = one_step(&when.key, Effect::Delete);
            op.or_else = one_step(&when.key, Effect::Get);
        }
        Action::Txn { when, then, or_else } => {
            op.when = when.iter().map(|condition| interner.check(condition)).collect();
            op.then = then.iter().map(|step| interner.step(step)).collect();
            op.or_else = or_else.iter().map(|step| interner.step(step)).collect();
        }
        Action::Range { span, at } => {
            let keys = interner.span(span);
            op.range = Some(RangeRead { keys, at: number(*at), pairs: Vec::new() });
        }
    }
}

/// An answer that its request cannot have had, whatever the state of the store.
struct Mismatch;

fn add_answer(
    op: &mut Op,
    action: &Action,
    answer: &Answer,
    interner: &Interner,
) -> Result<(), Mismatch> {
    match (action, answer) {
        (Action::Get { .. }, Answer::Got(found)) => op.results = vec![interner.found(found)],
        (Action::Put { .. } | Action::Delete { .. }, Answer::Done { revision, before }) => {
            op.revision = number(*revision);
            op.results = vec![interner.found(before)];
        }
        (
            Action::PutIf { .. } | Action::DeleteIf { .. },
            Answer::Done { revision, before: found } | Answer::Conflict { revision, found },
        ) => {
            op.succeeded = Some(matches!(answer, Answer::Done { .. }));
            op.revision = number(*revision);
            op.results = vec![interner.found(found)];
        }
        (Action::Txn { .. }, Answer::Txn { succeeded, revision, results }) => {
            op.succeeded = Some(*succeeded);
            op.revision = number(*revision);
            op.results = results.iter().map(|found| interner.found(found)).collect();

            let branch = if *succeeded { &op.then } else { &op.or_else };
            if !results.is_empty() && results.len() != branch.len() {
                return Err(Mismatch);
            }
        }
        (Action::Range { .. }, Answer::Range { revision, pairs }) => {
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
fn check_same_request(first: &Op, retry: &Op, history: &History) -> Result<(), Finding> {
    let violation = |kind, reason: &str| {
        let sources = first.sources.iter().chain(&retry.sources).copied().collect();
        Finding::new(kind, sources, reason.into())
    };

    let action_of = |op: &Op| &history.operation(op.sources[0]).action;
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

fn answers_agree(first: &Op, retry: &Op) -> bool {
    first.succeeded == retry.succeeded
        && fields_agree(first.revision, retry.revision)
        && first.results.iter().zip(&retry.results).all(|(one, other)| one.agrees(other))
}

/// Merges `retry` into `first`. The request took effect after its earliest attempt began, and
/// before its earliest answer arrived.
fn merge(first: &mut Op, retry: Op) {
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
