//! What the answers prove about the order of writes, before the search: which operation made a revision, what
//! was observed of it, and between which revisions a key did not change.

use super::compile::{Compared, Compiled, Effect, Key, Observed, Op, RangeRead, Value};
use super::record::{History, Start, WatchMessage};
use std::collections::HashMap;

/// The keys that a revision changed, with their values if known.
type Changed = Vec<(Key, Option<Value>)>;

/// What a watch delivered of one revision: all its changes in a span of keys.
#[derive(Debug, Clone)]
pub(super) struct WatchedSpan {
    pub low: Key,
    pub high: Key,
    pub changes: Vec<WatchedChange>,
    /// When it was delivered: the operation that made the revision had begun by then.
    pub at: u64,
}

/// A change of a key, as delivered by a watch.
#[derive(Debug, Clone, Copy)]
pub(super) struct WatchedChange {
    pub key: Key,
    pub after: Observed,
    pub before: Observed,
}

/// What is known about one revision without knowing which operation made it.
#[derive(Debug, Clone, Default)]
pub(super) struct RevisionFacts {
    /// Changes that were observed.
    pub changes: Changed,
    /// Spans of keys with all changes there, as delivered by watches.
    pub watched: Vec<WatchedSpan>,
    /// The initial states delivered by watches that started at it.
    pub initial_states: Vec<RangeRead>,
    /// Reads of the past at this revision.
    pub past_reads: Vec<u32>,
}

/// Proof that a key did not change after `from`, up to and including `to`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Unchanged {
    pub from: u64,
    pub to: u64,
    /// The operation that observed it.
    pub op: u32,
    /// The operation that proves `to`: the same one, or one that ended with `to` before it began.
    pub bound: u32,
}

/// What the answers prove.
#[derive(Debug)]
pub(super) struct Evidence {
    /// The operation that certainly made each revision.
    pub writer_of: HashMap<u64, u32>,
    /// Two operations that both report having made the same revision.
    pub duplicate: Option<(u32, u32)>,
    pub facts: HashMap<u64, RevisionFacts>,
    /// By key, sorted by `from`.
    pub unchanged: Vec<Vec<Unchanged>>,
    /// By key: ranges of revisions in which it existed.
    present: Vec<Vec<(u64, u64)>>,
    /// The only revision that an operation can have made, if known.
    unique: HashMap<u32, u64>,
    /// By value: whether the history can tell it from other values.
    distinct: Vec<bool>,
    /// The highest revision that was reported.
    pub last_revision: u64,
}

impl Evidence {
    pub fn gather(history: &Compiled) -> Self {
        let mut evidence = Self {
            writer_of: HashMap::new(),
            duplicate: None,
            facts: HashMap::new(),
            unchanged: vec![Vec::new(); history.keys.len()],
            present: vec![Vec::new(); history.keys.len()],
            unique: HashMap::new(),
            distinct: distinct_values(history),
            last_revision: history.revision,
        };
        for (place, op) in history.ops.iter().enumerate() {
            evidence.add_operation(place as u32, op, history.revision);
        }
        let bounds = bounds(history);
        for (place, op) in history.ops.iter().enumerate() {
            evidence.add_unchanged(place as u32, op, bounds[place]);
        }
        for unchanged in &mut evidence.unchanged {
            unchanged.sort_by_key(|unchanged| (unchanged.from, std::cmp::Reverse(unchanged.to)));
        }
        evidence.find_unique_writers(history);
        evidence
    }

    /// Finds revisions that only one operation can have made: no other one wrote the observed value.
    fn find_unique_writers(&mut self, history: &Compiled) {
        let mut writers: HashMap<(Key, Value), Option<u32>> = HashMap::new();
        for (op, place) in history.ops.iter().zip(0..) {
            for (key, effect) in op.possible_changes() {
                if let Effect::Put(value) = effect {
                    let writer = writers.entry((key, value)).or_insert(Some(place));
                    *writer = writer.filter(|writer| *writer == place);
                }
            }
        }
        let observed = self.facts.iter().flat_map(|(revision, facts)| {
            facts
                .changes
                .iter()
                .filter_map(move |(key, value)| Some((*revision, (*key, (*value)?))))
        });
        let unique =
            observed.filter_map(|(revision, put)| Some(((*writers.get(&put)?)?, revision)));
        self.unique = unique.collect();
    }

    fn add_operation(&mut self, place: u32, op: &Op, start: u64) {
        if let Some(revision) = op.revision {
            self.last_revision = self.last_revision.max(revision);
            if op.range.as_ref().is_some_and(|range| range.at.is_some()) {
                self.facts.entry(revision).or_default().past_reads.push(place);
            } else if op.certain_changes().next().is_some()
                && let Some(other) = self.writer_of.insert(revision, place)
            {
                self.duplicate = self.duplicate.or(Some((other, place)));
            }
        }
        for (key, observed) in op.observations() {
            self.add_observation(key, observed, start);
        }
    }

    fn add_observation(&mut self, key: Key, observed: Observed, start: u64) {
        if let Observed::Present { value, modified: Some(modified), .. } = observed
            && modified > start
        {
            self.last_revision = self.last_revision.max(modified);
            let changes = &mut self.facts.entry(modified).or_default().changes;
            if !changes.contains(&(key, value)) {
                changes.push((key, value));
            }
        }
    }

    fn add_unchanged(&mut self, place: u32, op: &Op, bound: Option<(u64, u32)>) {
        // Keys that were read together show one moment, which is no earlier than the latest change among
        // them.
        let reads = op.possible_changes().next().is_none();
        let latest = op.observations().filter_map(|(_, observed)| observed.modified()).max();
        let moment = latest.filter(|_| reads).map(|latest| (latest, place));
        for (key, observed) in op.observations() {
            let Some(from) = observed.modified() else { continue };
            let reported = match op.revision {
                Some(revision) if op.range.is_some() => Some((revision, place)),
                Some(revision) => Some((revision.saturating_sub(1), place)),
                None => None,
            };
            let past = op.range.as_ref().is_some_and(|range| range.at.is_some());
            if let (Observed::Present { created: Some(created), .. }, Some((to, _))) =
                (observed, reported)
            {
                self.present[key as usize].push((created, to));
            }
            let bound = reported.max(moment).max(bound.filter(|_| !past));
            let Some((to, bound)) = bound.filter(|(to, _)| *to > from) else { continue };
            self.unchanged[key as usize].push(Unchanged { from, to, op: place, bound });
        }
    }

    /// Adds what watches delivered.
    pub fn add_watches(&mut self, history: &History, compiled: &Compiled) {
        self.distinct.fill(true);
        // Revisions in the far future are a violation that the check of the watch's events finds.
        let future = self.last_revision + compiled.ops.len() as u64;
        for watch in &history.watches {
            let mut next = match watch.start {
                Start::From(from) => Some(from.0),
                Start::State | Start::Now(_) => None,
            };
            let (low, high) = compiled.span(&watch.span);
            let mut shown = Vec::new();
            let pass =
                |evidence: &mut Self, (next, to): (u64, u64), at: u64, last: Vec<WatchedChange>| {
                    for revision in next.max(compiled.revision + 1)..=to.min(future) {
                        let changes = if revision == to { last.clone() } else { Vec::new() };
                        let facts = evidence.facts.entry(revision).or_default();
                        facts.watched.push(WatchedSpan { low, high, changes, at });
                        evidence.last_revision = evidence.last_revision.max(revision);
                    }
                };
            for event in &watch.events {
                let state = watch.start == Start::State && next.is_none();
                match &event.message {
                    WatchMessage::Batch { revision, changes } => {
                        let changes: Vec<WatchedChange> =
                            changes.iter().filter_map(|change| compiled.watched(change)).collect();
                        if state {
                            shown.extend(changes.iter().map(|change| (change.key, change.after)));
                        } else {
                            let from = next.unwrap_or(revision.0);
                            pass(self, (from, revision.0), event.at, changes);
                            next = Some(revision.0 + 1);
                        }
                    }
                    WatchMessage::Progress(revision) if state => {
                        next = Some(revision.0 + 1);
                        let mut pairs = std::mem::take(&mut shown);
                        pairs.sort_by_key(|(key, _)| *key);
                        let shown = RangeRead { low, high, at: Some(revision.0), pairs };
                        self.facts.entry(revision.0).or_default().initial_states.push(shown);
                        self.last_revision = self.last_revision.max(revision.0.min(future));
                    }
                    WatchMessage::Progress(revision) => {
                        let from = next.unwrap_or(revision.0 + 1);
                        if from <= revision.0 {
                            pass(self, (from, revision.0), event.at, Vec::new());
                        }
                        next = Some(from.max(revision.0 + 1));
                    }
                    WatchMessage::Resync { from, to } => {
                        if let Some(next) = next.filter(|next| *next < from.0) {
                            pass(self, (next, from.0 - 1), event.at, Vec::new());
                        }
                        next = Some(to.0 + 1);
                    }
                }
            }
            if let (Some(next), Some(to)) = (next, watch.complete_to)
                && next <= to.0
            {
                pass(self, (next, to.0), u64::MAX, Vec::new());
            }
        }
    }

    /// Reports whether two operations without an answer do the same, except for values that nobody has seen.
    pub fn are_interchangeable(&self, one: &Op, other: &Op) -> bool {
        let visible = |&(key, effect): &(Key, Effect)| match effect {
            Effect::Put(value) if !self.distinct[value as usize] => (key, None),
            effect => (key, Some(effect)),
        };
        one.when == other.when
            && one.or_else == other.or_else
            && one.then.iter().map(visible).eq(other.then.iter().map(visible))
    }

    /// Reports whether `op` may have made `revision`, given the revisions that only it can have made.
    pub fn may_make(&self, op: u32, revision: u64) -> bool {
        self.unique.get(&op).is_none_or(|unique| *unique == revision)
    }

    /// Reports whether an operation without a known revision may have made `revision` by removing `key`.
    pub fn may_remove(&self, key: Key, revision: u64) -> bool {
        let present = &self.present[key as usize];
        !present.iter().any(|(from, to)| (from + 1..=*to).contains(&revision))
    }

    /// Reports whether an operation without a known revision may have made `revision` by changing `key`.
    pub fn may_change(&self, key: Key, revision: u64) -> bool {
        let unchanged = &self.unchanged[key as usize];
        let before = unchanged.partition_point(|unchanged| unchanged.from < revision);
        // The entries are sorted by `from`; among equal ones the first has the highest `to`.
        let Some(from) = before.checked_sub(1).map(|last| unchanged[last].from) else {
            return true;
        };
        let first = unchanged.partition_point(|unchanged| unchanged.from < from);
        unchanged[first].to < revision
    }
}

/// Returns for each value whether it was observed. A comparison of values may tell any two apart.
fn distinct_values(history: &Compiled) -> Vec<bool> {
    let mut checks = history.ops.iter().flat_map(|op| &op.when);
    let compares = checks.any(|check| matches!(check.operand, Compared::Value(_)));
    let mut distinct = vec![compares; history.values.len()];
    for (_, observed) in history.ops.iter().flat_map(Op::observations) {
        if let Observed::Present { value: Some(value), .. } = observed {
            distinct[value as usize] = true;
        }
    }
    distinct
}

/// Returns, for each operation, the highest revision reported by an operation that ended before it began.
fn bounds(history: &Compiled) -> Vec<Option<(u64, u32)>> {
    let floor = |op: &Op| {
        op.revision.max(op.observations().filter_map(|(_, observed)| observed.modified()).max())
    };
    let mut ended: Vec<(u64, u32)> = Vec::with_capacity(history.ops.len());
    ended.extend(
        history.ops.iter().zip(0..).filter(|(op, _)| op.must_happen()).map(|(op, at)| (op.end, at)),
    );
    ended.sort_unstable();
    let mut ended = ended.into_iter().peekable();
    let mut highest: Option<(u64, u32)> = None;
    let bound = |op: &Op| {
        while let Some((_, at)) = ended.next_if(|(end, _)| *end < op.begin) {
            let Some(floor) = floor(&history.ops[at as usize]) else { continue };
            if highest.is_none_or(|(highest, _)| floor > highest) {
                highest = Some((floor, at));
            }
        }
        highest
    };
    history.ops.iter().map(bound).collect()
}
