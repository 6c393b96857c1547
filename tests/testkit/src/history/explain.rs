//! Explains why no order exists, by rules that find up to three operations which contradict each
//! other.
//!
//! The rules never decide whether a history is valid: they run only once it is known not to be.
//!
//! An operation *makes* a revision if it is the write that gets that number. A *witness* is an
//! operation whose answer proves that the store had reached a revision (see `evidence.rs`).

use super::action::ClientOutcome;
use super::compile::Compiled;
use super::evidence::{Evidence, Unchanged};
use super::op::{Key, KeyEffect, NormalizedOp, ObservedKey, OpIndex, Value};
use super::record::{History, OpId};
use super::result::{RawViolation, ViolationKind, show_operation};
use super::text::show;
use std::collections::{BTreeSet, HashMap};

/// The data that the rules use.
pub(super) struct Explainer<'a> {
    pub history: &'a History,
    pub compiled: &'a Compiled,
    pub evidence: &'a Evidence,
}

/// What the answer of `reader` says about `key`.
struct KeyObservation {
    reader: OpIndex,
    key: Key,
    observed: ObservedKey,
}

/// A revision, and the operation that certainly made it. Ordered by revision.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct KnownWrite {
    revision: u64,
    writer: OpIndex,
}

impl Explainer<'_> {
    /// Returns the contradiction with the fewest operations that a rule finds. Of equally small
    /// ones, that of the first rule.
    pub fn contradiction(&self) -> Option<RawViolation> {
        let rules = [
            Self::same_revision,
            Self::never_written,
            Self::not_yet_written,
            Self::other_writer,
            Self::applied_twice,
            Self::made_by_no_write,
            Self::out_of_order,
            Self::missed_change,
            Self::missed_put,
        ];
        let findings = rules.iter().filter_map(|rule| rule(self));
        findings.min_by_key(|finding| finding.operations.len())
    }

    /// Finds two writes that report the same revision.
    fn same_revision(&self) -> Option<RawViolation> {
        let writers = self.evidence.duplicate?;
        let reason = "two writes report the same revision";
        Some(self.finding(ViolationKind::Revision, &writers, reason))
    }

    /// Finds a value that nobody wrote, or only a write that certainly failed.
    fn never_written(&self) -> Option<RawViolation> {
        let writers = self.writers_by_value();

        for KeyObservation { reader, key, observed } in self.observations() {
            let Some(value) = observed.value() else { continue };
            if writers.contains_key(&(key, value))
                || self.initial_states(key).any(|initial| initial.value() == Some(value))
            {
                continue;
            }

            let key = self.show_key(key);
            let value = show(&self.compiled.interner.values[value as usize]);
            let reason = format!(
                "{key} is {value}, which nobody wrote, or only a write that certainly failed"
            );

            let mut finding = self.finding(ViolationKind::Invented, &[reader], &reason);
            finding.operations.extend(self.failed_put(&key, &value));
            return Some(finding);
        }
        None
    }

    /// Finds a value that was read before its write began.
    fn not_yet_written(&self) -> Option<RawViolation> {
        let writers = self.writers_by_value();
        let finding = |reader: OpIndex, writer: OpIndex| {
            let reason = "a write is visible before it began";
            self.finding(ViolationKind::Invented, &[reader, writer], reason)
        };

        for KeyObservation { reader, key, observed } in self.observations() {
            let Some(value) = observed.value() else { continue };

            // The write that made the observed revision began too late.
            if let Some(modified) = observed.modified()
                && let Some(&writer) = self.evidence.writer_of.get(&modified)
                && self.precedes(reader, writer)
            {
                return Some(finding(reader, writer));
            }

            // Or even the first write of the value did, and the key did not exist initially.
            let Some(candidates) = writers.get(&(key, value)) else { continue };
            if let Some(&first) = candidates.iter().min_by_key(|writer| self.op(**writer).begin)
                && self.precedes(reader, first)
                && self.initial_states(key).next().is_none()
            {
                return Some(finding(reader, first));
            }
        }
        None
    }

    /// Finds a key whose `mod_revision` was made by a write of something else.
    fn other_writer(&self) -> Option<RawViolation> {
        for KeyObservation { reader, key, observed } in self.observations() {
            let Some(modified) = observed.modified() else { continue };
            let Some(&writer) = self.evidence.writer_of.get(&modified) else { continue };

            let wrote_it = self.op(writer).possible_changes().any(|step| match step.effect {
                KeyEffect::Put(put) => {
                    step.key == key && observed.value().is_none_or(|value| value == put)
                }
                KeyEffect::Get | KeyEffect::Delete => false,
            });
            if !wrote_it {
                let reason = "the revision of a key was made by a write of something else";
                return Some(self.finding(ViolationKind::Revision, &[reader, writer], reason));
            }
        }
        None
    }

    /// Finds a value that was written once, and appears with two revisions.
    fn applied_twice(&self) -> Option<RawViolation> {
        let writers = self.writers_by_value();

        for KeyObservation { reader, key, observed } in self.observations() {
            let Some(value) = observed.value() else { continue };
            let Some(modified) = observed.modified() else { continue };
            let Some(&[writer]) = writers.get(&(key, value)).map(Vec::as_slice) else { continue };

            if self.revision_made_by(writer).is_some_and(|made| made != modified) {
                let reason = "a write appears with another revision than it reported: it took \
                              effect twice, or reported a wrong one";
                return Some(self.finding(ViolationKind::Once, &[reader, writer], reason));
            }
        }
        None
    }

    /// Finds a revision that no write can have made: nobody reported it, and all writes of its
    /// value reported other revisions.
    fn made_by_no_write(&self) -> Option<RawViolation> {
        let writers = self.writers_by_value();

        for KeyObservation { reader, key, observed } in self.observations() {
            let Some(value) = observed.value() else { continue };
            let Some(revision) = observed.modified() else { continue };

            let is_accounted_for = revision <= self.compiled.initial_revision
                || self.evidence.writer_of.contains_key(&revision);
            if is_accounted_for {
                continue;
            }

            let Some(candidates) = writers.get(&(key, value)) else { continue };
            if candidates.iter().all(|writer| self.revision_made_by(*writer).is_some()) {
                let reason = format!("revision {revision} was read, and no write can have made it");
                return Some(self.finding(ViolationKind::Once, &[reader], &reason));
            }
        }
        None
    }

    /// Finds a write that ended before another one began, and yet has the higher revision.
    fn out_of_order(&self) -> Option<RawViolation> {
        // Of the writes with lower revisions, the one that began last.
        let mut latest: Option<OpIndex> = None;

        for KnownWrite { writer, .. } in self.writes() {
            if let Some(latest) = latest
                && self.precedes(writer, latest)
            {
                let reason = "a write that ended before another one began has the higher revision";
                return Some(self.finding(ViolationKind::Revision, &[writer, latest], reason));
            }

            if latest.is_none_or(|latest| self.op(writer).begin > self.op(latest).begin) {
                latest = Some(writer);
            }
        }
        None
    }

    /// Finds a key that appears unchanged between two revisions, despite a write in between.
    fn missed_change(&self) -> Option<RawViolation> {
        let mut writes_by_key: Vec<Vec<KnownWrite>> = vec![Vec::new(); self.compiled.key_count()];
        for write in self.writes() {
            for step in self.op(write.writer).certain_changes() {
                writes_by_key[step.key as usize].push(write);
            }
        }

        let mut smallest: Option<(Key, Vec<OpIndex>)> = None;
        for (key, writes) in writes_by_key.iter().enumerate() {
            for &Unchanged { from, to, observer, witness } in &self.evidence.unchanged[key] {
                let first = writes.partition_point(|write| write.revision <= from);
                let missed = writes[first..].iter().take_while(|write| write.revision <= to);

                for write in missed {
                    // A write that ended before the observer began needs no witness.
                    let mut ops = BTreeSet::from([observer, write.writer]);
                    if !self.precedes(write.writer, observer) {
                        ops.insert(witness);
                    }

                    if smallest.as_ref().is_none_or(|(_, fewest)| ops.len() < fewest.len()) {
                        smallest = Some((key as Key, ops.into_iter().collect()));
                    }
                }
            }
        }

        let (key, ops) = smallest?;
        let key = self.show_key(key);
        if ops.iter().all(|op| self.op(*op).may_write()) {
            let reason =
                format!("a write of {key} was acknowledged, and a later one did not find it");
            Some(self.finding(ViolationKind::Lost, &ops, &reason))
        } else {
            let reason = format!("a read of {key} misses a change that was already visible");
            Some(self.finding(ViolationKind::Stale, &ops, &reason))
        }
    }

    /// Finds a key that is absent after it was stored, although nobody can have deleted it.
    fn missed_put(&self) -> Option<RawViolation> {
        let mut maybe_deleted: BTreeSet<Key> = BTreeSet::new();
        // By key: the put that was acknowledged first.
        let mut first_puts: HashMap<Key, OpIndex> = HashMap::new();

        for (index, op) in self.compiled.indexed_ops() {
            let deletes = op.possible_changes().filter(|step| step.effect == KeyEffect::Delete);
            maybe_deleted.extend(deletes.map(|step| step.key));

            for step in op.certain_changes().filter(|step| step.effect != KeyEffect::Delete) {
                let first = first_puts.entry(step.key).or_insert(index);
                if op.end < self.op(*first).end {
                    *first = index;
                }
            }
        }

        for KeyObservation { reader, key, .. } in self.absences() {
            let Some(&put) = first_puts.get(&key) else { continue };
            if !maybe_deleted.contains(&key) && self.precedes(put, reader) {
                let key = self.show_key(key);
                let reason = format!("{key} was stored and never removed, but it is absent");
                return Some(self.finding(ViolationKind::Lost, &[put, reader], &reason));
            }
        }
        None
    }
}

// What the rules share.
impl Explainer<'_> {
    fn op(&self, index: OpIndex) -> &NormalizedOp {
        self.compiled.op(index)
    }

    fn finding(&self, kind: ViolationKind, ops: &[OpIndex], reason: &str) -> RawViolation {
        RawViolation::new(kind, self.compiled.sources(ops), reason.to_owned())
    }

    fn show_key(&self, key: Key) -> String {
        show(&self.compiled.interner.keys[key as usize])
    }

    /// Reports whether `earlier` ended before `later` began.
    fn precedes(&self, earlier: OpIndex, later: OpIndex) -> bool {
        self.op(earlier).end < self.op(later).begin
    }

    /// Returns the revision that an operation certainly made, if it reported one.
    fn revision_made_by(&self, index: OpIndex) -> Option<u64> {
        let op = self.op(index);
        if op.certainly_wrote() { op.revision } else { None }
    }

    /// Returns what the history records of `key` before its first operation.
    fn initial_states(&self, key: Key) -> impl Iterator<Item = ObservedKey> {
        let pairs = self.compiled.initial.iter().filter(move |(initial, _)| *initial == key);
        pairs.map(|(_, observed)| *observed)
    }

    /// Returns what each answer says about each key.
    fn observations(&self) -> impl Iterator<Item = KeyObservation> {
        self.compiled.indexed_ops().flat_map(|(reader, op)| {
            op.observations().map(move |(key, observed)| KeyObservation { reader, key, observed })
        })
    }

    /// Returns the keys that were reported absent, and then those that a linearizable range read
    /// did not return.
    fn absences(&self) -> impl Iterator<Item = KeyObservation> {
        let reported =
            self.observations().filter(|observation| observation.observed == ObservedKey::Absent);

        let omitted = self.compiled.indexed_ops().flat_map(|(reader, op)| {
            let range = op.range.iter().filter(|range| range.at.is_none());
            let keys =
                range.flat_map(|range| range.keys.clone().filter(move |key| range.omits(*key)));
            keys.map(move |key| KeyObservation { reader, key, observed: ObservedKey::Absent })
        });
        reported.chain(omitted)
    }

    /// Returns the revisions whose writers are known, in ascending order.
    fn writes(&self) -> Vec<KnownWrite> {
        let writer_of = self.evidence.writer_of.iter();
        let mut writes: Vec<KnownWrite> =
            writer_of.map(|(&revision, &writer)| KnownWrite { revision, writer }).collect();
        writes.sort_unstable();
        writes
    }

    /// Returns the operations that may have written each value to each key.
    fn writers_by_value(&self) -> HashMap<(Key, Value), Vec<OpIndex>> {
        let mut writers: HashMap<(Key, Value), Vec<OpIndex>> = HashMap::new();
        for (index, op) in self.compiled.indexed_ops() {
            for step in op.possible_changes() {
                if let KeyEffect::Put(value) = step.effect {
                    writers.entry((step.key, value)).or_default().push(index);
                }
            }
        }
        writers
    }

    /// Returns a put of `value` to `key` that certainly failed. The normal form leaves those out,
    /// so this looks at the recorded history.
    fn failed_put(&self, key: &str, value: &str) -> Option<OpId> {
        let put = format!("put {key}={value}");
        let index = self.history.operations.iter().position(|operation| {
            operation.outcome == ClientOutcome::Failed && show_operation(operation).contains(&put)
        });
        index.map(OpId)
    }
}
