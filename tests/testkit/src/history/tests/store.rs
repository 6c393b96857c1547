//! A reference store: the specified behavior in its simplest form.

use crate::history::{
    ClientAction, ClientResponse, FoundKey, KeyCondition, KnownFields, Operand, RangeItem,
    RecordedChange, TxnStep,
};
use axon_core::{KeyValue, Revision};
use bytes::Bytes;
use std::collections::BTreeMap;

type Pairs = BTreeMap<Bytes, KeyValue>;

/// The store, optionally with its past states.
#[derive(Debug, Clone)]
pub struct ReferenceStore {
    revision: u64,
    now: Pairs,
    /// By revision.
    past: Option<Vec<Pairs>>,
    /// The changes of each revision, sorted by key; revision 0 is empty.
    pub log: Vec<Vec<RecordedChange>>,
    answered: BTreeMap<String, ClientResponse>,
}

impl ReferenceStore {
    pub fn new() -> Self {
        Self { past: Some(vec![Pairs::new()]), ..Self::without_past() }
    }

    pub fn without_past() -> Self {
        Self {
            revision: 0,
            now: Pairs::new(),
            past: None,
            log: vec![Vec::new()],
            answered: BTreeMap::new(),
        }
    }

    pub fn revision(&self) -> Revision {
        Revision(self.revision)
    }

    pub fn now(&self) -> &Pairs {
        &self.now
    }

    fn at(&self, revision: Revision) -> Option<&Pairs> {
        if revision.0 == self.revision {
            return Some(&self.now);
        }
        self.past.as_ref()?.get(usize::try_from(revision.0).unwrap())
    }

    fn found(&self, key: &Bytes) -> FoundKey {
        self.now.get(key).cloned().into()
    }

    /// Executes `action`, once for each id. Returns `None` if it reads a revision that does not
    /// exist yet.
    pub fn execute_once(
        &mut self,
        id: Option<&String>,
        action: &ClientAction,
    ) -> Option<ClientResponse> {
        if let Some(answer) = id.and_then(|id| self.answered.get(id)) {
            return Some(answer.clone());
        }

        let answer = self.execute(action)?;
        if let Some(id) = id {
            self.answered.insert(id.clone(), answer.clone());
        }
        Some(answer)
    }

    fn execute(&mut self, action: &ClientAction) -> Option<ClientResponse> {
        Some(match action {
            ClientAction::Get { key } => ClientResponse::Got(self.found(key)),
            ClientAction::Put { key, value } => {
                self.write(&TxnStep::put(key.clone(), value.clone()))
            }
            ClientAction::Delete { key } => self.write(&TxnStep::delete(key.clone())),
            ClientAction::PutIf { when, value } if self.holds(when) => {
                self.write(&TxnStep::put(when.key.clone(), value.clone()))
            }
            ClientAction::DeleteIf { when } if self.holds(when) => {
                self.write(&TxnStep::delete(when.key.clone()))
            }
            ClientAction::PutIf { when, .. } | ClientAction::DeleteIf { when } => {
                ClientResponse::Conflict {
                    revision: Some(self.revision()),
                    found: self.found(&when.key),
                }
            }
            ClientAction::Txn { when, then, or_else } => {
                let succeeded = when.iter().all(|when| self.holds(when));
                let results = self.steps(if succeeded { then } else { or_else });
                ClientResponse::Txn { succeeded, revision: Some(self.revision()), results }
            }
            ClientAction::Range { span, at } => {
                let revision = at.unwrap_or(self.revision());
                let pairs = self.at(revision)?.values().cloned();
                let pairs =
                    pairs.filter(|pair| span.contains(&pair.key)).map(RangeItem::from).collect();
                ClientResponse::Range { revision: Some(revision), pairs }
            }
        })
    }

    fn write(&mut self, step: &TxnStep) -> ClientResponse {
        let before = self.steps(std::slice::from_ref(step)).remove(0);
        ClientResponse::Done { revision: Some(self.revision()), before }
    }

    fn steps(&mut self, steps: &[TxnStep]) -> Vec<FoundKey> {
        let revision = self.revision().next();
        let mut pairs = self.now.clone();
        let mut changes = Vec::new();
        let mut results = Vec::new();

        for step in steps {
            let key = step.key();
            let before: FoundKey = pairs.get(key).cloned().into();
            results.push(before.clone());

            let change = |after| changes.push(RecordedChange { key: key.clone(), after, before });
            match step {
                TxnStep::Get { .. } => {}
                TxnStep::Put { value, .. } => {
                    let before = pairs.get(key);
                    let mut pair = KeyValue::new(key.clone(), value.clone(), revision);
                    if let Some(before) = before {
                        pair.create_revision = before.create_revision;
                        pair.version = before.version + 1;
                    }
                    change(Some(pair.clone().into()));
                    pairs.insert(key.clone(), pair);
                }
                TxnStep::Delete { .. } => {
                    if pairs.remove(key).is_some() {
                        change(None);
                    }
                }
            }
        }

        if !changes.is_empty() {
            changes.sort_by(|one, other| one.key.cmp(&other.key));
            self.revision += 1;
            self.log.push(changes);
            if let Some(past) = &mut self.past {
                past.push(pairs.clone());
            }
            self.now = pairs;
        }
        results
    }

    fn holds(&self, when: &KeyCondition) -> bool {
        let pair = self.now.get(&when.key);
        let relation = when.relation;
        match &when.operand {
            Operand::Version(version) => {
                relation.holds(&pair.map_or(0, |pair| pair.version), version)
            }
            Operand::CreateRevision(revision) => {
                relation.holds(&pair.map_or(Revision(0), |pair| pair.create_revision), revision)
            }
            Operand::ModRevision(revision) => {
                relation.holds(&pair.map_or(Revision(0), |pair| pair.mod_revision), revision)
            }
            Operand::Value(value) => pair.is_some_and(|pair| relation.holds(&pair.value, value)),
        }
    }
}

/// Reports whether `answer` equals `full`, or is `full` with details left out.
pub fn is_consistent(answer: &ClientResponse, full: &ClientResponse) -> bool {
    match (answer, full) {
        (ClientResponse::Got(answer), ClientResponse::Got(full)) => found(answer, full),
        (
            ClientResponse::Done { revision, before: answer },
            ClientResponse::Done { revision: is, before: full },
        )
        | (
            ClientResponse::Conflict { revision, found: answer },
            ClientResponse::Conflict { revision: is, found: full },
        ) => same(revision.as_ref(), is.as_ref()) && found(answer, full),
        (
            ClientResponse::Txn { succeeded, revision, results: answer },
            ClientResponse::Txn { succeeded: does, revision: is, results: full },
        ) => {
            succeeded == does
                && same(revision.as_ref(), is.as_ref())
                && (answer.is_empty() || answer.len() == full.len())
                && answer.iter().zip(full).all(|(answer, full)| found(answer, full))
        }
        (
            ClientResponse::Range { revision, pairs: answer },
            ClientResponse::Range { revision: is, pairs: full },
        ) => {
            same(revision.as_ref(), is.as_ref())
                && answer.len() == full.len()
                && answer.iter().zip(full).all(|(answer, full)| {
                    answer.key == full.key && known(&answer.known, &full.known)
                })
        }
        _ => false,
    }
}

fn same<T: PartialEq>(answer: Option<&T>, is: Option<&T>) -> bool {
    answer.is_none() || answer == is
}

fn found(answer: &FoundKey, full: &FoundKey) -> bool {
    match (answer, full) {
        (FoundKey::Unknown, _) | (FoundKey::Absent, FoundKey::Absent) => true,
        (FoundKey::Present(answer), FoundKey::Present(full)) => known(answer, full),
        _ => false,
    }
}

fn known(answer: &KnownFields, full: &KnownFields) -> bool {
    same(answer.value.as_ref(), full.value.as_ref())
        && same(answer.mod_revision.as_ref(), full.mod_revision.as_ref())
        && same(answer.create_revision.as_ref(), full.create_revision.as_ref())
        && same(answer.version.as_ref(), full.version.as_ref())
}
