//! Replaces keys and values by numbers, which are cheap to copy, compare and hash.
//!
//! The numbers are in the order of the bytes that they stand for. So a span of keys is a range of
//! numbers, and a condition on a value can compare numbers.

use super::action::{
    ClientAction, ClientOutcome, ClientResponse, FoundKey, KeyCondition, KeyInterval, KnownFields,
    Operand, TxnStep,
};
use super::op::{Compared, Key, KeyEffect, ObservedKey, Step, TxnCheck, Value};
use super::record::{History, RecordedChange, WatchMessage};
use bytes::Bytes;
use std::collections::BTreeSet;
use std::ops::Range;

/// All keys and values of a history. The methods convert parts of that history to normal form.
#[derive(Debug)]
pub(super) struct Interner {
    /// Sorted, and indexed by [`Key`].
    pub keys: Vec<Bytes>,
    /// Sorted, and indexed by [`Value`].
    pub values: Vec<Bytes>,
}

impl Interner {
    pub fn of(history: &History) -> Self {
        let mut collector = BytesCollector::default();

        for pair in &history.initial {
            collector.add_known(&pair.key, &pair.known);
        }

        for operation in &history.operations {
            collector.add_action(&operation.action);
            if let ClientOutcome::Ok(answer) = &operation.outcome {
                collector.add_answer(&operation.action, answer);
            }
        }

        for event in history.watches.iter().flat_map(|watch| &watch.events) {
            let WatchMessage::Batch { changes, .. } = &event.message else { continue };
            for change in changes {
                collector.add_change(change);
            }
        }

        let BytesCollector { keys, values } = collector;
        Self { keys: keys.into_iter().collect(), values: values.into_iter().collect() }
    }

    pub fn key(&self, key: &Bytes) -> Key {
        self.keys.binary_search(key).expect("all keys of the history are interned") as Key
    }

    pub fn value(&self, value: &Bytes) -> Value {
        self.values.binary_search(value).expect("all values of the history are interned") as Value
    }

    pub fn span(&self, span: &KeyInterval) -> Range<Key> {
        let keys_below = |bound: &Bytes| self.keys.partition_point(|key| key < bound) as Key;

        let start = keys_below(&span.from);
        let end = span.to.as_ref().map_or(self.keys.len() as Key, keys_below);
        start..end
    }

    pub fn found(&self, found: &FoundKey) -> ObservedKey {
        match found {
            FoundKey::Unknown => ObservedKey::Unknown,
            FoundKey::Absent => ObservedKey::Absent,
            FoundKey::Present(known) => self.known(known),
        }
    }

    pub fn known(&self, known: &KnownFields) -> ObservedKey {
        ObservedKey::Present {
            value: known.value.as_ref().map(|value| self.value(value)),
            modified: known.mod_revision.map(|revision| revision.0),
            created: known.create_revision.map(|revision| revision.0),
            version: known.version,
        }
    }

    /// Returns the state in which `change` left its key.
    pub fn state_after(&self, change: &RecordedChange) -> ObservedKey {
        change.after.as_ref().map_or(ObservedKey::Absent, |known| self.known(known))
    }

    pub fn check(&self, condition: &KeyCondition) -> TxnCheck {
        let operand = match &condition.operand {
            Operand::Version(version) => Compared::Version(*version),
            Operand::CreateRevision(revision) => Compared::Created(revision.0),
            Operand::ModRevision(revision) => Compared::Modified(revision.0),
            Operand::Value(value) => Compared::Value(self.value(value)),
        };
        TxnCheck { key: self.key(&condition.key), operand, relation: condition.relation }
    }

    pub fn step(&self, step: &TxnStep) -> Step {
        let effect = match step {
            TxnStep::Get { .. } => KeyEffect::Get,
            TxnStep::Put { value, .. } => KeyEffect::Put(self.value(value)),
            TxnStep::Delete { .. } => KeyEffect::Delete,
        };
        Step { key: self.key(step.key()), effect }
    }
}

/// Collects the keys and values that occur in a history.
#[derive(Default)]
struct BytesCollector {
    keys: BTreeSet<Bytes>,
    values: BTreeSet<Bytes>,
}

impl BytesCollector {
    fn add(&mut self, key: &Bytes, value: Option<&Bytes>) {
        if !self.keys.contains(key) {
            self.keys.insert(key.clone());
        }
        self.values.extend(value.cloned());
    }

    fn add_known(&mut self, key: &Bytes, known: &KnownFields) {
        self.add(key, known.value.as_ref());
    }

    fn add_found(&mut self, found: &FoundKey) {
        if let FoundKey::Present(known) = found {
            self.values.extend(known.value.clone());
        }
    }

    fn add_condition(&mut self, condition: &KeyCondition) {
        match &condition.operand {
            Operand::Value(value) => self.add(&condition.key, Some(value)),
            _ => self.add(&condition.key, None),
        }
    }

    fn add_action(&mut self, action: &ClientAction) {
        match action {
            ClientAction::Get { key } | ClientAction::Delete { key } => self.add(key, None),
            ClientAction::Put { key, value } => self.add(key, Some(value)),
            ClientAction::PutIf { when, value } => {
                self.add_condition(when);
                self.add(&when.key, Some(value));
            }
            ClientAction::DeleteIf { when } => self.add_condition(when),
            ClientAction::Txn { when, then, or_else } => {
                for condition in when {
                    self.add_condition(condition);
                }
                for step in then.iter().chain(or_else) {
                    match step {
                        TxnStep::Put { key, value } => self.add(key, Some(value)),
                        TxnStep::Get { key } | TxnStep::Delete { key } => self.add(key, None),
                    }
                }
            }
            ClientAction::Range { .. } => {}
        }
    }

    fn add_answer(&mut self, action: &ClientAction, answer: &ClientResponse) {
        match answer {
            ClientResponse::Got(found)
            | ClientResponse::Done { before: found, .. }
            | ClientResponse::Conflict { found, .. } => self.add_found(found),
            ClientResponse::Txn { succeeded, results, .. } => {
                let ClientAction::Txn { then, or_else, .. } = action else { return };
                let branch = if *succeeded { then } else { or_else };
                for found in results.iter().take(branch.len()) {
                    self.add_found(found);
                }
            }
            ClientResponse::Range { pairs, .. } => {
                for pair in pairs {
                    self.add_known(&pair.key, &pair.known);
                }
            }
        }
    }

    fn add_change(&mut self, change: &RecordedChange) {
        let value_after = change.after.as_ref().and_then(|known| known.value.as_ref());
        self.add(&change.key, value_after);
        self.add_found(&change.before);
    }
}
