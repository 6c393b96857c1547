//! The normal form of a history: every operation is a transaction or a read of a range, keys and values are
//! numbers in the order of their bytes, and attempts under one id are one operation.
//!
//! Operations that certainly did not happen and reads without an answer are left out: they prove nothing.

use super::action::{Action, Answer, Found, Known, Outcome, Span};
use super::evidence::WatchedChange;
use super::interner::Interner;
use super::record::{Change, History, OpId, Operation};
use super::result::{Finding, ViolationKind};
use axon_core::{Relation, Revision};
use bytes::Bytes;
use std::collections::BTreeMap;

/// A key: its index among all keys, sorted.
pub(super) type Key = u32;
/// A value: its index among all values, sorted.
pub(super) type Value = u32;
/// The end of an operation without an end.
pub(super) const NEVER: u64 = u64::MAX;

/// A condition of an operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Check {
    pub key: Key,
    pub operand: Compared,
    pub relation: Relation,
}

/// What a condition compares.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Compared {
    Version(u64),
    Created(u64),
    Modified(u64),
    Value(Value),
}

/// What a step does to its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    Get,
    Put(Value),
    Delete,
}

/// What an answer says about a key, as it was before the step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Observed {
    Unknown,
    Absent,
    Present {
        value: Option<Value>,
        modified: Option<u64>,
        created: Option<u64>,
        version: Option<u64>,
    },
}

/// A read of the keys from `low` up to and excluding `high`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RangeRead {
    pub low: Key,
    pub high: Key,
    pub at: Option<u64>,
    pub pairs: Vec<(Key, Observed)>,
}

/// An operation in its normal form.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Op {
    /// The operations of the history that it represents.
    pub sources: Vec<OpId>,
    pub begin: u64,
    /// [`NEVER`] without an answer: then it may not have happened.
    pub end: u64,
    pub when: Vec<Check>,
    pub then: Vec<(Key, Effect)>,
    pub or_else: Vec<(Key, Effect)>,
    pub succeeded: Option<bool>,
    pub revision: Option<u64>,
    /// One for each step of the branch that was executed; empty if unknown.
    pub results: Vec<Observed>,
    pub range: Option<RangeRead>,
}

impl Op {
    pub fn must_happen(&self) -> bool {
        self.end != NEVER
    }

    /// Reports whether its answer proves that it changed nothing.
    pub fn changed_nothing(&self) -> bool {
        let absent = |at| matches!(self.results.get(at), Some(Observed::Absent));
        let idle = |(at, (_, effect)): (usize, &(Key, Effect))| match effect {
            Effect::Get => true,
            Effect::Delete => absent(at),
            Effect::Put(_) => false,
        };
        self.branch()
            .is_some_and(|branch| self.must_happen() && branch.iter().enumerate().all(idle))
    }

    /// Reports whether its answer contains a revision or a version.
    pub fn reports_revisions(&self) -> bool {
        let has_revision = |observed| match observed {
            Observed::Present { modified, created, version, .. } => {
                modified.or(created).or(version).is_some()
            }
            Observed::Unknown | Observed::Absent => false,
        };
        self.revision.is_some() || self.observations().any(|(_, observed)| has_revision(observed))
    }

    /// Reports whether it compares a revision or a version.
    pub fn compares_revisions(&self) -> bool {
        let compares =
            |check: &Check| !matches!(check.operand, Compared::Value(_) | Compared::Version(0));
        self.when.iter().any(compares)
    }

    /// Returns the branch that was executed, if known.
    pub fn branch(&self) -> Option<&[(Key, Effect)]> {
        match self.succeeded {
            Some(true) => Some(&self.then),
            Some(false) => Some(&self.or_else),
            None => self.when.is_empty().then_some(&self.then[..]),
        }
    }

    /// Returns the changes that it certainly made.
    pub fn certain_changes(&self) -> impl Iterator<Item = (Key, Effect)> {
        let branch = self.branch().filter(|_| self.must_happen()).unwrap_or_default();
        branch.iter().enumerate().filter_map(|(at, (key, effect))| match effect {
            Effect::Put(_) => Some((*key, *effect)),
            Effect::Delete if matches!(self.results.get(at), Some(Observed::Present { .. })) => {
                Some((*key, *effect))
            }
            _ => None,
        })
    }

    /// Returns every change that it may have made.
    pub fn possible_changes(&self) -> impl Iterator<Item = (Key, Effect)> {
        let known = self.branch().filter(|_| self.must_happen());
        let branches = known.map_or([&self.then[..], &self.or_else[..]], |branch| [branch, &[]]);
        branches.into_iter().flatten().copied().filter(|(_, effect)| *effect != Effect::Get)
    }

    /// Returns every key that it reads, compares or changes.
    pub fn keys(&self) -> impl Iterator<Item = Key> {
        let steps = self.then.iter().chain(&self.or_else).map(|(key, _)| *key);
        let range = self.range.iter().flat_map(|range| range.low..range.high);
        self.when.iter().map(|check| check.key).chain(steps).chain(range)
    }

    /// Returns what the answer says about each key, as it was before the operation.
    pub fn observations(&self) -> impl Iterator<Item = (Key, Observed)> {
        let steps = self.branch().unwrap_or_default().iter().map(|(key, _)| *key);
        let range = self.range.iter().flat_map(|range| &range.pairs).copied();
        steps.zip(self.results.iter().copied()).chain(range)
    }
}

/// A history in its normal form.
#[derive(Debug)]
pub(super) struct Compiled {
    /// Sorted by their begin.
    pub ops: Vec<Op>,
    pub keys: Vec<Bytes>,
    pub values: Vec<Bytes>,
    pub revision: u64,
    pub initial: Vec<(Key, Observed)>,
}

impl Compiled {
    /// Returns the keys of `span`: from the first up to and excluding the second.
    pub fn span(&self, span: &Span) -> (Key, Key) {
        let place = |bound: &Bytes| self.keys.partition_point(|key| key < bound) as Key;
        (place(&span.from), span.to.as_ref().map_or(self.keys.len() as Key, place))
    }

    /// Converts a change delivered by a watch. Never `None`: the key was collected from the same history.
    pub fn watched(&self, change: &Change) -> Option<WatchedChange> {
        let value = |value: &Bytes| self.values.binary_search(value).ok().map(|at| at as Value);
        let observed = |known: &Known| Observed::Present {
            value: known.value.as_ref().and_then(value),
            modified: number(known.mod_revision),
            created: number(known.create_revision),
            version: known.version,
        };
        let before = match &change.before {
            Found::Unknown => Observed::Unknown,
            Found::Absent => Observed::Absent,
            Found::Present(known) => observed(known),
        };
        let after = change.after.as_ref().map_or(Observed::Absent, observed);
        let key = self.keys.binary_search(&change.key).ok()? as Key;
        Some(WatchedChange { key, after, before })
    }
}

/// Converts `history` to its normal form.
///
/// # Errors
/// If an answer does not belong to its request, or differs from another answer under the same id.
pub(super) fn compile(history: &History) -> Result<Compiled, Finding> {
    let interner = Interner::of(history);
    let mut ops: Vec<Op> = Vec::with_capacity(history.operations.len());
    let mut by_id: BTreeMap<&str, usize> = BTreeMap::new();
    for (place, operation) in history.operations.iter().enumerate() {
        if operation.outcome == Outcome::Failed {
            continue;
        }
        let op = normalize(OpId(place), operation, &interner)?;
        let reads = op.range.is_some() || op.possible_changes().next().is_none();
        let id = operation
            .id
            .as_deref()
            .filter(|_| !matches!(operation.action, Action::Get { .. } | Action::Range { .. }));
        if let Some(first) = id.and_then(|id| by_id.get(id)) {
            merge(&mut ops[*first], op, history)?;
        } else if op.must_happen() || !reads || id.is_some() {
            id.map(|id| by_id.insert(id, ops.len()));
            ops.push(op);
        }
    }
    ops.retain(|op| op.must_happen() || op.possible_changes().next().is_some());
    ops.sort_by_key(|op| op.begin);
    let initial = history
        .initial
        .iter()
        .map(|pair| (interner.key(&pair.key), interner.known(&pair.known)))
        .collect();
    Ok(Compiled {
        ops,
        keys: interner.keys.into_keys().collect(),
        values: interner.values.into_keys().collect(),
        revision: history.revision.0,
        initial,
    })
}

fn number(revision: Option<Revision>) -> Option<u64> {
    revision.map(|revision| revision.0)
}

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
    let get = |key: &Bytes| vec![(interner.key(key), Effect::Get)];
    match &operation.action {
        Action::Get { key } => op.then = get(key),
        Action::Put { key, value } => {
            op.then = vec![(interner.key(key), Effect::Put(interner.values[value]))];
        }
        Action::Delete { key } => op.then = vec![(interner.key(key), Effect::Delete)],
        Action::PutIf { when, value } => {
            op.when = vec![interner.check(when)];
            op.then = vec![(interner.key(&when.key), Effect::Put(interner.values[value]))];
            op.or_else = get(&when.key);
        }
        Action::DeleteIf { when } => {
            op.when = vec![interner.check(when)];
            op.then = vec![(interner.key(&when.key), Effect::Delete)];
            op.or_else = get(&when.key);
        }
        Action::Txn { when, then, or_else } => {
            op.when = when.iter().map(|when| interner.check(when)).collect();
            op.then = interner.steps(then);
            op.or_else = interner.steps(or_else);
        }
        Action::Range { span, at } => {
            let (low, high) = interner.span(span);
            op.range = Some(RangeRead { low, high, at: number(*at), pairs: Vec::new() });
        }
    }
    if let Outcome::Ok(answer) = &operation.outcome {
        op.end = operation.end.unwrap_or(NEVER - 1).max(operation.begin).min(NEVER - 1);
        add_answer(&mut op, &operation.action, answer, interner).ok_or_else(|| {
            let text = "the answer does not belong to the request".into();
            Finding::new(ViolationKind::Answer, vec![id], text)
        })?;
    }
    Ok(op)
}

/// Adds the answer to `op`; returns `None` if it does not belong to `action`.
fn add_answer(op: &mut Op, action: &Action, answer: &Answer, interner: &Interner) -> Option<()> {
    let conditional = matches!(action, Action::PutIf { .. } | Action::DeleteIf { .. });
    match (action, answer) {
        (Action::Get { .. }, Answer::Got(found)) => op.results = vec![interner.observed(found)],
        (Action::Put { .. } | Action::Delete { .. }, Answer::Done { revision, before }) => {
            op.revision = number(*revision);
            op.results = vec![interner.observed(before)];
        }
        (_, Answer::Done { revision, before }) if conditional => {
            op.succeeded = Some(true);
            op.revision = number(*revision);
            op.results = vec![interner.observed(before)];
        }
        (_, Answer::Conflict { revision, found }) if conditional => {
            op.succeeded = Some(false);
            op.revision = number(*revision);
            op.results = vec![interner.observed(found)];
        }
        (Action::Txn { .. }, Answer::Txn { succeeded, revision, results }) => {
            op.succeeded = Some(*succeeded);
            op.revision = number(*revision);
            op.results = results.iter().map(|found| interner.observed(found)).collect();
            let branch = if *succeeded { &op.then } else { &op.or_else };
            return (results.is_empty() || results.len() == branch.len()).then_some(());
        }
        (Action::Range { .. }, Answer::Range { revision, pairs }) => {
            let range = op.range.as_mut()?;
            let reported =
                pairs.iter().map(|pair| (interner.key(&pair.key), interner.known(&pair.known)));
            range.pairs = reported.collect();
            range.pairs.sort_by_key(|(key, _)| *key);
            let twice = range.pairs.windows(2).any(|two| two[0].0 == two[1].0);
            let outside = range.pairs.iter().any(|(key, _)| !(range.low..range.high).contains(key));
            op.revision = number(*revision).or(range.at);
            let other = range.at.is_some() && range.at != op.revision;
            return (!twice && !outside && !other).then_some(());
        }
        _ => return None,
    }
    Some(())
}

/// Merges two attempts under one id into one operation.
fn merge(first: &mut Op, other: Op, history: &History) -> Result<(), Finding> {
    let differs = |kind, text: &str| {
        let ids = first.sources.iter().chain(&other.sources).copied().collect();
        Err(Finding::new(kind, ids, text.into()))
    };
    let action = |op: &Op| &history.operations[op.sources[0].0].action;
    if action(first) != action(&other) {
        return differs(ViolationKind::Answer, "one id was used for two different requests");
    }
    if first.must_happen() && other.must_happen() {
        let contradict =
            |one: Option<u64>, other: Option<u64>| one.is_some() && other.is_some() && one != other;
        let results = first.results.iter().zip(&other.results);
        if first.succeeded != other.succeeded
            || contradict(first.revision, other.revision)
            || results.into_iter().any(|(one, other)| !one.agrees(other))
        {
            return differs(
                ViolationKind::Once,
                "a request that was sent several times got different answers",
            );
        }
    }
    first.begin = first.begin.min(other.begin);
    if other.must_happen() && (!first.must_happen() || first.results.is_empty()) {
        first.results = other.results;
    }
    first.end = first.end.min(other.end);
    first.succeeded = first.succeeded.or(other.succeeded);
    first.revision = first.revision.or(other.revision);
    first.sources.extend(other.sources);
    Ok(())
}

impl Observed {
    /// Reports whether both can describe the same state.
    pub fn agrees(&self, other: &Self) -> bool {
        fn same<T: PartialEq + Copy>(one: Option<T>, other: Option<T>) -> bool {
            one.is_none() || other.is_none() || one == other
        }
        match (self, other) {
            (Self::Unknown, _) | (_, Self::Unknown) | (Self::Absent, Self::Absent) => true,
            (
                Self::Present { value, modified, created, version },
                Self::Present {
                    value: value2,
                    modified: modified2,
                    created: created2,
                    version: version2,
                },
            ) => {
                same(*value, *value2)
                    && same(*modified, *modified2)
                    && same(*created, *created2)
                    && same(*version, *version2)
            }
            _ => false,
        }
    }

    /// Returns the revision of its last change, if reported.
    pub fn modified(&self) -> Option<u64> {
        match self {
            Self::Present { modified, .. } => *modified,
            _ => None,
        }
    }
}
