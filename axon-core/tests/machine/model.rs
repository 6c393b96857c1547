//! The model: a map of the current pairs, and every version that ever existed.

use super::{Map, MapStore, history_key};
use axon_core::internals::machine::commands::{
    Command, Delete, DeleteOutcome, DeleteRange, DeleteRangeOutcome, OpOutcome, Outcome, Put,
    PutOutcome, TxnOutcome,
};
use axon_core::internals::machine::rows::{self, VersionKind};
use axon_core::internals::machine::values;
use axon_core::serve::{RawCompare, RawOp as TxnOp, Target, Txn};
use axon_core::storage::Table;
use axon_core::{KeyValue, Revision};
use axon_testkit::fill;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

/// A key's versions by revision; `None` is a delete.
type Versions = BTreeMap<u64, Option<KeyValue>>;
type Pairs = BTreeMap<Bytes, KeyValue>;

pub struct MachineModel {
    pub revision: u64,
    now: Pairs,
    versions: BTreeMap<Bytes, Versions>,
    changes: BTreeMap<u64, Vec<(Bytes, VersionKind, Option<Revision>)>>,
    /// The keys that the running transaction has changed, in order.
    changed: Vec<Bytes>,
}

impl Default for MachineModel {
    fn default() -> Self {
        Self {
            revision: 1,
            now: Pairs::new(),
            versions: BTreeMap::new(),
            changes: BTreeMap::new(),
            changed: Vec::new(),
        }
    }
}

impl MachineModel {
    /// Returns the pair of `key` at revision `at`.
    pub fn read_at(&self, key: &Bytes, at: Revision) -> Option<KeyValue> {
        self.versions.get(key)?.range(..=at.0).next_back()?.1.clone()
    }

    pub fn run(&mut self, op: &Command) -> Outcome {
        let one = |op| Txn { then: vec![op], ..Txn::default() };
        match op {
            Command::Put(Put { key, value }) => {
                let (_, results) = self.change(&one(TxnOp::put(key.clone(), value.clone())));
                let [OpOutcome::Put { previous, .. }] = results[..] else { panic!("{results:?}") };
                Outcome::Put(PutOutcome { revision: Revision(self.revision), previous })
            }
            Command::Delete(Delete { key }) => {
                let (_, results) = self.change(&one(TxnOp::delete(key.clone())));
                let [OpOutcome::Deleted { previous }] = results[..] else { panic!("{results:?}") };
                Outcome::Deleted(DeleteOutcome { revision: Revision(self.revision), previous })
            }
            Command::DeleteRange(DeleteRange { range, limit }) => {
                let within = self.now.keys().filter(|key| range.contains(key)).cloned();
                let mut keys: Vec<Bytes> = within.collect();
                let deleted = keys.len().min((*limit).max(1) as usize);
                let more = deleted < keys.len();
                keys.truncate(deleted);
                let then = keys.into_iter().map(TxnOp::delete).collect();
                self.change(&Txn { then, ..Txn::default() });
                let (revision, deleted) = (Revision(self.revision), deleted as u64);
                Outcome::DeletedRange(DeleteRangeOutcome { revision, deleted, more })
            }
            Command::Txn(txn) => {
                let (succeeded, results) = self.change(txn);
                let revision = Revision(self.revision);
                Outcome::Txn(TxnOutcome { succeeded, revision, results })
            }
            _ => unreachable!(),
        }
    }

    /// Applies a transaction, one operation after the other.
    fn change(&mut self, txn: &Txn) -> (bool, Vec<OpOutcome>) {
        let before = self.now.clone();
        let done = self.branch(txn, &before);
        let keys = std::mem::take(&mut self.changed);
        if keys.is_empty() {
            return done;
        }
        self.revision += 1;
        for key in keys {
            let now = self.now.get(&key).cloned();
            let kind = if now.is_some() { VersionKind::Put } else { VersionKind::Delete };
            let previous = before.get(&key).map(|pair| pair.mod_revision);
            self.changes.entry(self.revision).or_default().push((key.clone(), kind, previous));
            self.versions.entry(key).or_default().insert(self.revision, now);
        }
        done
    }

    /// `before`: the pairs before the outermost transaction.
    fn branch(&mut self, txn: &Txn, before: &Pairs) -> (bool, Vec<OpOutcome>) {
        let succeeded = txn.when.iter().all(|compare| holds(before, compare));
        let ops = if succeeded { &txn.then } else { &txn.or_else };
        let results = ops.iter().map(|op| {
            let result = self.step(op, before);
            let keys: BTreeSet<_> = before.keys().chain(self.now.keys()).collect();
            for key in keys {
                if before.get(key) != self.now.get(key) && !self.changed.contains(key) {
                    self.changed.push(key.clone());
                }
            }
            result
        });
        (succeeded, results.collect())
    }

    fn step(&mut self, op: &TxnOp, before: &Pairs) -> OpOutcome {
        match op {
            TxnOp::Get { key } => OpOutcome::Got(self.now.get(key).cloned()),
            TxnOp::Put { key, value } => {
                let before = self.now.get(key);
                let previous = before.map(|pair| pair.mod_revision);
                let version = before.map_or(0, |pair| pair.version) + 1;
                let mod_revision = Revision(self.revision + 1);
                let create_revision = before.map_or(mod_revision, |pair| pair.create_revision);
                let (key, value) = (key.clone(), value.clone());
                let lease = None;
                let pair = fill!(KeyValue {
                    mod_revision,
                    version,
                    lease,
                    ..KeyValue::new(key, value, create_revision)
                });
                self.now.insert(pair.key.clone(), pair);
                OpOutcome::Put { version, previous }
            }
            TxnOp::Delete { key } | TxnOp::LeaveQueue { key } => {
                let previous = self.now.remove(key).map(|pair| pair.mod_revision);
                OpOutcome::Deleted { previous }
            }
            TxnOp::DeleteRange { range } | TxnOp::DeleteRangeWithLocks { range } => {
                let count = self.now.len();
                self.now.retain(|key, _| !range.contains(key));
                OpOutcome::DeletedRange { deleted: (count - self.now.len()) as u64 }
            }
            TxnOp::Txn(inner) => {
                let (succeeded, results) = self.branch(inner, before);
                OpOutcome::Txn { succeeded, results }
            }
            TxnOp::PutExpiring { .. } => unreachable!("leases have a model of their own"),
            TxnOp::Add { .. } | TxnOp::Range { .. } => unreachable!("not generated"),
        }
    }

    /// Checks that the rows are exactly these versions and changes.
    pub fn check(&self, store: &Map) {
        let mut expected = BTreeMap::new();
        for (key, versions) in &self.versions {
            let newest = versions.keys().next_back().unwrap();
            for (revision, pair) in versions {
                let is_live = revision == newest && pair.is_some();
                let history = (Table::History, history_key(key, *revision));
                let place = if is_live { (Table::Kv, key.clone()) } else { history };
                expected.insert(place, (key.clone(), pair.clone()));
            }
        }
        // An inlined version counts as a row of `history`.
        let mut versions = store.clone();
        versions.retain(|(table, _), _| matches!(table, Table::Kv | Table::History));
        let changes = store.iter().filter(|((table, _), _)| *table == Table::Changes);
        for change in changes.clone().flat_map(|(_, row)| rows::decode_changes(row).unwrap()) {
            if let Some(row) = change.superseded {
                let key = history_key(&change.key, change.previous.unwrap().0);
                assert_eq!(versions.insert((Table::History, key), row), None);
            }
        }
        let readable = MapStore(store.clone());
        let found: BTreeMap<_, _> = versions
            .iter()
            .map(|((table, key), row)| {
                let name = match table {
                    Table::Kv => key.clone(),
                    _ => rows::decode_history_key(key).unwrap().0,
                };
                let pair = rows::decode_history(row).unwrap().map(|found| {
                    found.key_value(name.clone(), values::read(&readable, &found.value).unwrap())
                });
                ((*table, key.clone()), (name, pair))
            })
            .collect();
        assert_eq!(found, expected, "every version has one row, and there are no others");
        let changes: BTreeMap<_, Vec<_>> = changes
            .map(|((_, key), row)| {
                let changes = rows::decode_changes(row).unwrap().into_iter();
                let changes = changes.map(|change| (change.key, change.kind, change.previous));
                (rows::decode_number(key).unwrap(), changes.collect())
            })
            .collect();
        assert_eq!(
            changes, self.changes,
            "one row a revision, without gaps, in the order of operations"
        );
    }
}

fn holds(pairs: &Pairs, compare: &RawCompare) -> bool {
    let found = pairs.get(&compare.key);
    let number =
        |of: fn(&KeyValue) -> u64, with: u64| compare.relation.holds(&found.map_or(0, of), &with);
    match &compare.target {
        Target::Version(version) => number(|pair| pair.version, *version),
        Target::CreateRevision(revision) => number(|pair| pair.create_revision.0, revision.0),
        Target::ModRevision(revision) => number(|pair| pair.mod_revision.0, revision.0),
        Target::Value(value) => {
            found.is_some_and(|pair| compare.relation.holds(&pair.value, value))
        }
        Target::Lease(_) | Target::Each { .. } => unreachable!("not generated"),
    }
}
