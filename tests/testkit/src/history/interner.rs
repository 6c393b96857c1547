//! Numbers for keys and values, in the order of their bytes.

use super::action::{
    Action, Answer, Condition, Found, Known, Operand, Outcome, Pair, Span, TxnStep,
};
use super::compile::{Check, Compared, Effect, Key, Observed, Value};
use super::record::{History, Operation, WatchMessage};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

/// Maps keys and values to numbers.
pub(super) struct Interner {
    pub keys: BTreeMap<Bytes, Key>,
    pub values: BTreeMap<Bytes, Value>,
}

impl Interner {
    pub fn of(history: &History) -> Self {
        let (mut keys, mut values) = (BTreeSet::new(), BTreeSet::new());
        let mut pair = |key: &Bytes, known: Option<&Known>| {
            if !keys.contains(key) {
                keys.insert(key.clone());
            }
            if let Some(value) = known.and_then(|known| known.value.as_ref()) {
                values.insert(value.clone());
            }
        };
        for Pair { key, known } in &history.initial {
            pair(key, Some(known));
        }
        for operation in &history.operations {
            visit(operation, &mut pair);
        }
        for event in history.watches.iter().flat_map(|watch| &watch.events) {
            if let WatchMessage::Batch { changes, .. } = &event.message {
                for change in changes {
                    pair(&change.key, change.after.as_ref());
                    if let Found::Present(known) = &change.before {
                        pair(&change.key, Some(known));
                    }
                }
            }
        }
        let number = |names: BTreeSet<Bytes>| names.into_iter().zip(0..).collect();
        Self { keys: number(keys), values: number(values) }
    }

    pub fn key(&self, key: &Bytes) -> Key {
        self.keys[key]
    }

    pub fn observed(&self, found: &Found) -> Observed {
        match found {
            Found::Unknown => Observed::Unknown,
            Found::Absent => Observed::Absent,
            Found::Present(known) => self.known(known),
        }
    }

    pub fn known(&self, known: &Known) -> Observed {
        Observed::Present {
            value: known.value.as_ref().map(|value| self.values[value]),
            modified: known.mod_revision.map(|revision| revision.0),
            created: known.create_revision.map(|revision| revision.0),
            version: known.version,
        }
    }

    pub fn check(&self, condition: &Condition) -> Check {
        let operand = match &condition.operand {
            Operand::Version(version) => Compared::Version(*version),
            Operand::CreateRevision(revision) => Compared::Created(revision.0),
            Operand::ModRevision(revision) => Compared::Modified(revision.0),
            Operand::Value(value) => Compared::Value(self.values[value]),
        };
        Check { key: self.key(&condition.key), operand, relation: condition.relation }
    }

    pub fn steps(&self, steps: &[TxnStep]) -> Vec<(Key, Effect)> {
        let effect = |step: &TxnStep| match step {
            TxnStep::Get { .. } => Effect::Get,
            TxnStep::Put { value, .. } => Effect::Put(self.values[value]),
            TxnStep::Delete { .. } => Effect::Delete,
        };
        steps.iter().map(|step| (self.key(step.key()), effect(step))).collect()
    }

    pub fn span(&self, span: &Span) -> (Key, Key) {
        let below = |bound: &Bytes| self.keys.range(..bound.clone()).next_back();
        let place = |bound| below(bound).map_or(0, |(_, key)| key + 1);
        (place(&span.from), span.to.as_ref().map_or(self.keys.len() as Key, place))
    }
}

/// Calls `visitor` with every key, and with every value and its key.
fn visit(operation: &Operation, visitor: &mut impl FnMut(&Bytes, Option<&Known>)) {
    let mut show = |key: &Bytes, value: Option<&Bytes>| {
        visitor(key, value.map(|value| Known::value(value.clone())).as_ref());
    };
    let compared = |when: &Condition| match &when.operand {
        Operand::Value(value) => Some(value.clone()),
        _ => None,
    };
    match &operation.action {
        Action::Get { key } | Action::Delete { key } => show(key, None),
        Action::Put { key, value } => show(key, Some(value)),
        Action::PutIf { when, value } => {
            show(&when.key, compared(when).as_ref());
            show(&when.key, Some(value));
        }
        Action::DeleteIf { when } => show(&when.key, compared(when).as_ref()),
        Action::Txn { when, then, or_else } => {
            for when in when {
                show(&when.key, compared(when).as_ref());
            }
            for step in then.iter().chain(or_else) {
                match step {
                    TxnStep::Put { key, value } => show(key, Some(value)),
                    TxnStep::Get { key } | TxnStep::Delete { key } => show(key, None),
                }
            }
        }
        Action::Range { .. } => {}
    }
    let key = match &operation.action {
        Action::Get { key } | Action::Delete { key } | Action::Put { key, .. } => Some(key),
        Action::PutIf { when, .. } | Action::DeleteIf { when } => Some(&when.key),
        Action::Txn { .. } | Action::Range { .. } => None,
    };
    let Outcome::Ok(answer) = &operation.outcome else { return };
    match (answer, key, &operation.action) {
        (Answer::Range { pairs, .. }, ..) => {
            for pair in pairs {
                visitor(&pair.key, Some(&pair.known));
            }
        }
        (Answer::Txn { succeeded, results, .. }, _, Action::Txn { then, or_else, .. }) => {
            let branch = if *succeeded { then } else { or_else };
            for (step, found) in branch.iter().zip(results) {
                if let Found::Present(known) = found {
                    visitor(step.key(), Some(known));
                }
            }
        }
        (
            Answer::Got(Found::Present(known))
            | Answer::Done { before: Found::Present(known), .. }
            | Answer::Conflict { found: Found::Present(known), .. },
            Some(key),
            _,
        ) => visitor(key, Some(known)),
        _ => {}
    }
}
