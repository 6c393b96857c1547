//! Explains why no order exists: rules that find two or three operations which contradict each other.

use super::compile::{Compiled, Effect, Key, Observed, Op, Value};
use super::evidence::{Evidence, Unchanged};
use super::record::{History, OpId};
use super::result::{Finding, ViolationKind};
use std::collections::{BTreeSet, HashMap};

/// The data that the rules use.
pub(super) struct Explainer<'a> {
    pub history: &'a History,
    pub compiled: &'a Compiled,
    pub evidence: &'a Evidence,
}

impl Explainer<'_> {
    /// Returns the contradiction with the fewest operations that a rule finds.
    pub fn contradiction(&self) -> Option<Finding> {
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
        let found = rules.iter().filter_map(|rule| rule(self));
        found.min_by_key(|violation| violation.operations.len())
    }

    fn op(&self, place: u32) -> &Op {
        &self.compiled.ops[place as usize]
    }

    fn violation(&self, kind: ViolationKind, ops: &[u32], reason: String) -> Finding {
        let sources = ops.iter().flat_map(|op| self.op(*op).sources.iter().copied());
        Finding::new(kind, sources.collect(), reason)
    }

    fn key(&self, key: Key) -> String {
        super::text::show(&self.compiled.keys[key as usize])
    }

    fn value(&self, value: Value) -> String {
        super::text::show(&self.compiled.values[value as usize])
    }

    /// Returns all observations of keys: the operation, the key, and what it observed.
    fn observations(&self) -> impl Iterator<Item = (u32, Key, Observed)> {
        let ops = self.compiled.ops.iter().zip(0..);
        ops.flat_map(|(op, place)| {
            op.observations().map(move |(key, observed)| (place, key, observed))
        })
    }

    /// Returns the operations that may have written each value.
    fn writers(&self) -> HashMap<(Key, Value), Vec<u32>> {
        let mut writers: HashMap<(Key, Value), Vec<u32>> = HashMap::new();
        for (op, place) in self.compiled.ops.iter().zip(0..) {
            for (key, effect) in op.possible_changes() {
                if let Effect::Put(value) = effect {
                    writers.entry((key, value)).or_default().push(place);
                }
            }
        }
        writers
    }

    fn same_revision(&self) -> Option<Finding> {
        let (one, other) = self.evidence.duplicate?;
        let reason = "two writes report the same revision".into();
        Some(self.violation(ViolationKind::Revision, &[one, other], reason))
    }

    /// A value that nobody wrote, or only a write that certainly failed.
    fn never_written(&self) -> Option<Finding> {
        let writers = self.writers();
        let initial = |key: Key, value: Value| {
            let observations = self.compiled.initial.iter().filter(|(there, _)| *there == key);
            observations.into_iter().any(|(_, observed)| {
                matches!(observed, Observed::Present { value: Some(there), .. } if *there == value)
            })
        };
        let (place, key, value) =
            self.observations().find_map(|(place, key, observed)| match observed {
                Observed::Present { value: Some(value), .. }
                    if !writers.contains_key(&(key, value)) && !initial(key, value) =>
                {
                    Some((place, key, value))
                }
                _ => None,
            })?;
        let (key, value) = (self.key(key), self.value(value));
        let reason =
            format!("{key} is {value}, which nobody wrote, or only a write that certainly failed");
        let mut violation = self.violation(ViolationKind::Invented, &[place], reason);
        let failed = self.history.operations.iter().enumerate().find(|(_, operation)| {
            let failed = operation.outcome == super::action::Outcome::Failed;
            failed
                && super::result::show_operation(operation).contains(&format!("put {key}={value}"))
        });
        violation.operations.extend(failed.map(|(place, _)| OpId(place)));
        Some(violation)
    }

    /// A value that was read before a write of it began.
    fn not_yet_written(&self) -> Option<Finding> {
        let writers = self.writers();
        let early = |place: u32, key, observed| {
            let Observed::Present { value: Some(value), modified, .. } = observed else {
                return None;
            };
            let end = self.op(place).end;
            let made = modified.and_then(|revision| self.evidence.writer_of.get(&revision));
            if let Some(writer) = made.filter(|writer| self.op(**writer).begin > end) {
                return Some([place, *writer]);
            }
            let all = writers.get(&(key, value))?;
            let first = all.iter().min_by_key(|writer| self.op(**writer).begin)?;
            let untouched = self.compiled.initial.iter().all(|(there, _)| *there != key);
            (untouched && self.op(*first).begin > end).then_some([place, *first])
        };
        let ops =
            self.observations().find_map(|(place, key, observed)| early(place, key, observed))?;
        Some(self.violation(
            ViolationKind::Invented,
            &ops,
            "a write is visible before it began".into(),
        ))
    }

    /// A revision of a key that was made by a write of something else.
    fn other_writer(&self) -> Option<Finding> {
        let ops = self.observations().find_map(|(place, key, observed)| {
            let Observed::Present { value, modified: Some(modified), .. } = observed else {
                return None;
            };
            let writer = *self.evidence.writer_of.get(&modified)?;
            let fits = |effect| match effect {
                Effect::Put(put) => value.is_none_or(|value| value == put),
                Effect::Get | Effect::Delete => false,
            };
            let mut changes = self.op(writer).possible_changes();
            let wrote = changes.any(|(changed, effect)| changed == key && fits(effect));
            (!wrote).then_some([place, writer])
        })?;
        let reason = "the revision of a key was made by a write of something else";
        Some(self.violation(ViolationKind::Revision, &ops, reason.into()))
    }

    /// A value that was written once and appears with two revisions.
    fn applied_twice(&self) -> Option<Finding> {
        let writers = self.writers();
        let ops = self.observations().find_map(|(place, key, observed)| {
            let Observed::Present { value: Some(value), modified: Some(modified), .. } = observed
            else {
                return None;
            };
            let [writer] = writers.get(&(key, value))?[..] else { return None };
            let made = self.op(writer).revision?;
            (made != modified && self.op(writer).certain_changes().next().is_some())
                .then_some([place, writer])
        })?;
        let reason = "a write appears with another revision than it reported: it took effect \
                      twice, or reported a wrong one";
        Some(self.violation(ViolationKind::Once, &ops, reason.into()))
    }

    /// A revision that no write can have made.
    fn made_by_no_write(&self) -> Option<Finding> {
        let writers = self.writers();
        let (place, revision) = self.observations().find_map(|(place, key, observed)| {
            let Observed::Present { value: Some(value), modified: Some(modified), .. } = observed
            else {
                return None;
            };
            let sure = |op: &Op| op.revision.is_some() && op.certain_changes().next().is_some();
            let unmade = modified > self.compiled.revision
                && !self.evidence.writer_of.contains_key(&modified)
                && writers.get(&(key, value))?.iter().all(|writer| sure(self.op(*writer)));
            unmade.then_some((place, modified))
        })?;
        let reason = format!("revision {revision} was read, and no write can have made it");
        Some(self.violation(ViolationKind::Once, &[place], reason))
    }

    /// A write that ended before another one began and has the higher revision.
    fn out_of_order(&self) -> Option<Finding> {
        let mut made: Vec<(u64, u32)> =
            self.evidence.writer_of.iter().map(|(revision, op)| (*revision, *op)).collect();
        made.sort_unstable();
        let mut latest: Option<u32> = None;
        for (_, op) in made {
            if let Some(latest) = latest.filter(|latest| self.op(*latest).begin > self.op(op).end) {
                let reason = "a write that ended before another one began has the higher revision";
                return Some(self.violation(ViolationKind::Revision, &[op, latest], reason.into()));
            }
            if latest.is_none_or(|latest| self.op(op).begin > self.op(latest).begin) {
                latest = Some(op);
            }
        }
        None
    }

    /// A key that appears unchanged between two revisions, with a write of it in between.
    fn missed_change(&self) -> Option<Finding> {
        let mut changes: Vec<Vec<(u64, u32)>> = vec![Vec::new(); self.compiled.keys.len()];
        for (revision, place) in &self.evidence.writer_of {
            for (key, _) in self.op(*place).certain_changes() {
                changes[key as usize].push((*revision, *place));
            }
        }
        let mut best: Option<(usize, Vec<u32>, Key)> = None;
        for (key, made) in changes.iter_mut().enumerate() {
            made.sort_unstable();
            for Unchanged { from, to, op, bound } in &self.evidence.unchanged[key] {
                let first = made.partition_point(|(revision, _)| revision <= from);
                for (_, writer) in made[first..].iter().take_while(|(revision, _)| revision <= to) {
                    let apart = self.op(*writer).end < self.op(*op).begin;
                    let mut ops = BTreeSet::from([*op, *writer]);
                    if !apart {
                        ops.insert(*bound);
                    }
                    if best.as_ref().is_none_or(|(count, ..)| ops.len() < *count) {
                        best = Some((ops.len(), ops.into_iter().collect(), key as Key));
                    }
                }
            }
        }
        let (_, ops, key) = best?;
        let only_writes = ops.iter().all(|op| self.op(*op).possible_changes().next().is_some());
        let key = self.key(key);
        Some(if only_writes {
            let reason =
                format!("a write of {key} was acknowledged, and a later one did not find it");
            self.violation(ViolationKind::Lost, &ops, reason)
        } else {
            let reason = format!("a read of {key} misses a change that was already visible");
            self.violation(ViolationKind::Stale, &ops, reason)
        })
    }

    /// A key that is absent after it was stored, although nobody can have removed it.
    fn missed_put(&self) -> Option<Finding> {
        let mut puts: HashMap<Key, u32> = HashMap::new();
        let mut removed: BTreeSet<Key> = BTreeSet::new();
        for (op, place) in self.compiled.ops.iter().zip(0..) {
            for (key, effect) in op.possible_changes() {
                if effect == Effect::Delete {
                    removed.insert(key);
                }
            }
            for (key, effect) in
                op.certain_changes().filter(|(_, effect)| *effect != Effect::Delete)
            {
                debug_assert!(effect != Effect::Get, "a read changes nothing");
                let first = puts.entry(key).or_insert(place);
                if op.end < self.op(*first).end {
                    *first = place;
                }
            }
        }
        let missed = |place: u32, key: Key| {
            let put = *puts.get(&key).filter(|_| !removed.contains(&key))?;
            (self.op(put).end < self.op(place).begin).then_some((key, [put, place]))
        };
        let absent = self.observations().filter(|(_, _, observed)| *observed == Observed::Absent);
        let reported = absent.map(|(place, key, _)| (place, key));
        let (key, ops) =
            reported.chain(self.left_out()).find_map(|(place, key)| missed(place, key))?;
        let reason = format!("{} was stored and never removed, but it is absent", self.key(key));
        Some(self.violation(ViolationKind::Lost, &ops, reason))
    }

    /// Returns the keys that reads of ranges did not return.
    fn left_out(&self) -> impl Iterator<Item = (u32, Key)> {
        self.compiled.ops.iter().zip(0..).flat_map(|(op, place)| {
            let range = op.range.iter().filter(|range| range.at.is_none());
            range.flat_map(move |range| {
                let shown =
                    |key: &Key| range.pairs.binary_search_by_key(key, |pair| pair.0).is_ok();
                (range.low..range.high).filter(move |key| !shown(key)).map(move |key| (place, key))
            })
        })
    }
}
