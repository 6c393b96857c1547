//! What the answers prove about the order of writes, gathered before the search.
//!
//! The store gives each write the next revision, so most answers say where their write belongs.
//! The search has a choice only for a revision whose writer did not report it, usually because the
//! answer was lost. The other answers narrow that choice: they tell which keys the revision
//! changed, to which values, and which keys it cannot have changed.
//!
//! An operation *makes* a revision if it is the write that gets that number. Its *edits* are the
//! keys that it changes, each with its new state (a `Cell` of `model.rs`).

use super::compile::Compiled;
use super::interner::Interner;
use super::model::{Cell, ModelStore, Precision, edited};
use super::op::{
    Compared, Key, KeyEffect, NormalizedOp, ObservedKey, OpIndex, RangeOp, Step, Value,
};
use super::record::{
    History, RecordedChange, RecordedEvent, RecordedStart, RecordedWatch, WatchMessage,
};
use std::cmp::Reverse;
use std::collections::HashMap;
use std::ops::{Range, RangeInclusive};

/// What the answers of a history prove.
#[derive(Debug)]
pub(super) struct Evidence {
    /// By revision: the operation that certainly made it.
    pub writer_of: HashMap<u64, OpIndex>,
    /// Two operations that both report having made the same revision.
    pub duplicate: Option<[OpIndex; 2]>,
    /// By revision: what was observed of it.
    pub facts: HashMap<u64, RevisionFacts>,
    /// The highest revision that was reported.
    pub last_revision: u64,

    /// By key: when it did not change. Sorted by `from`, then by descending `to`.
    pub unchanged: Vec<Vec<Unchanged>>,
    /// By key: when it existed.
    existed: Vec<Vec<Existed>>,
    /// By operation: the only revision that it can have made, if known.
    only_revision_of: HashMap<OpIndex, u64>,
    /// By value: whether anything in the history can tell it from other values.
    is_distinguishable: Vec<bool>,
}

/// What is known about one revision, whichever operation made it.
#[derive(Debug, Clone, Default)]
pub(super) struct RevisionFacts {
    /// The keys that were observed with this `mod_revision`, and their values if reported.
    puts: Vec<(Key, Option<Value>)>,
    /// What each watch delivered of the revision.
    watched: Vec<WatchedSpan>,
    /// The initial states of the watches that started at the revision.
    pub initial_states: Vec<RangeOp>,
    /// The range reads of the past at the revision.
    pub past_reads: Vec<OpIndex>,
}

/// What a watch delivered of one revision: all its changes to `keys`, which may be none.
#[derive(Debug, Clone)]
struct WatchedSpan {
    keys: Range<Key>,
    changes: Vec<WatchedChange>,
    /// The operation that made the revision had begun by this time.
    delivered_at: u64,
}

/// A change of a key, as delivered by a watch.
#[derive(Debug, Clone, Copy)]
struct WatchedChange {
    key: Key,
    before: ObservedKey,
    after: ObservedKey,
}

/// Proof that a key did not change after revision `from`, up to and including `to`.
#[derive(Debug, Clone, Copy)]
pub(super) struct Unchanged {
    pub from: u64,
    pub to: u64,
    /// The operation that observed the key with `from` as its `mod_revision`.
    pub observer: OpIndex,
    /// The operation that proves that the store had reached `to`: the observer itself, or one that
    /// ended before the observer began.
    pub witness: OpIndex,
}

/// Proof that a key existed from revision `created` up to and including `to`.
#[derive(Debug, Clone, Copy)]
struct Existed {
    created: u64,
    to: u64,
}

/// Proof that the store had reached `revision` when an operation took effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct LowerBound {
    revision: u64,
    /// The operation whose answer proves it.
    witness: OpIndex,
}

// Gathering the evidence.
impl Evidence {
    /// Gathers the evidence of the operations. [`add_watches`](Self::add_watches) adds more.
    pub fn gather(history: &Compiled) -> Self {
        let mut evidence = Self {
            writer_of: HashMap::new(),
            duplicate: None,
            facts: HashMap::new(),
            last_revision: history.initial_revision,
            unchanged: vec![Vec::new(); history.key_count()],
            existed: vec![Vec::new(); history.key_count()],
            only_revision_of: HashMap::new(),
            is_distinguishable: distinguishable_values(history),
        };

        for ((index, op), bound) in history.indexed_ops().zip(real_time_bounds(history)) {
            evidence.add_reported_revision(index, op);
            evidence.add_observed_puts(op, history.initial_revision);
            evidence.add_intervals(index, op, bound);
        }

        for intervals in &mut evidence.unchanged {
            intervals.sort_by_key(|interval| (interval.from, Reverse(interval.to)));
        }
        evidence.find_sole_writers(history);
        evidence
    }

    /// Records that `revision` exists, and returns its facts.
    fn observe(&mut self, revision: u64) -> &mut RevisionFacts {
        self.last_revision = self.last_revision.max(revision);
        self.facts.entry(revision).or_default()
    }

    fn add_reported_revision(&mut self, index: OpIndex, op: &NormalizedOp) {
        let Some(revision) = op.revision else { return };
        self.last_revision = self.last_revision.max(revision);

        if op.reads_the_past() {
            self.observe(revision).past_reads.push(index);
        } else if op.certainly_wrote()
            && let Some(other) = self.writer_of.insert(revision, index)
        {
            self.duplicate = self.duplicate.or(Some([other, index]));
        }
    }

    /// A key that was observed with a `mod_revision` was put by that revision.
    fn add_observed_puts(&mut self, op: &NormalizedOp, initial_revision: u64) {
        for (key, observed) in op.observations() {
            if let Some(modified) = observed.modified()
                && modified > initial_revision
            {
                let put = (key, observed.value());
                let puts = &mut self.observe(modified).puts;
                if !puts.contains(&put) {
                    puts.push(put);
                }
            }
        }
    }

    /// Records when the keys that `op` observed existed, and when they did not change: from their
    /// `mod_revision` up to the highest revision that the store had provably reached when `op` ran.
    fn add_intervals(
        &mut self,
        index: OpIndex,
        op: &NormalizedOp,
        real_time_bound: Option<LowerBound>,
    ) {
        // A transaction may have made the revision that it reports, and observed the one before.
        let reported = match op.revision {
            Some(revision) if op.range.is_none() => Some(revision.saturating_sub(1)),
            revision => revision,
        };

        // Keys that were read together show one moment, no earlier than their latest change.
        let latest_change = if op.may_write() { None } else { op.latest_change_observed() };

        let own_revision = reported.max(latest_change);
        let mut bound = own_revision.map(|revision| LowerBound { revision, witness: index });

        // A read of the past need not see what was acknowledged before it began.
        if !op.reads_the_past() {
            bound = bound.max(real_time_bound);
        }

        for (key, observed) in op.observations() {
            let ObservedKey::Present { modified: Some(from), created, .. } = observed else {
                continue;
            };

            if let (Some(created), Some(to)) = (created, reported) {
                self.existed[key as usize].push(Existed { created, to });
            }
            if let Some(LowerBound { revision: to, witness }) = bound
                && to > from
            {
                self.unchanged[key as usize].push(Unchanged { from, to, observer: index, witness });
            }
        }
    }

    /// Ties an operation to a revision if that revision was observed with a value that no other
    /// operation wrote to the key.
    fn find_sole_writers(&mut self, history: &Compiled) {
        // `None` if several operations may have written the value.
        let mut sole_writers: HashMap<(Key, Value), Option<OpIndex>> = HashMap::new();
        for (index, op) in history.indexed_ops() {
            for step in op.possible_changes() {
                let KeyEffect::Put(value) = step.effect else { continue };
                let sole_writer = sole_writers.entry((step.key, value)).or_insert(Some(index));
                if *sole_writer != Some(index) {
                    *sole_writer = None;
                }
            }
        }

        for (&revision, facts) in &self.facts {
            for &(key, value) in &facts.puts {
                if let Some(value) = value
                    && let Some(&Some(writer)) = sole_writers.get(&(key, value))
                {
                    self.only_revision_of.insert(writer, revision);
                }
            }
        }
    }

    /// Adds what the watches delivered, on the assumption that they are correct.
    pub fn add_watches(&mut self, history: &History, compiled: &Compiled) {
        // A watch may have delivered any value, so no two puts of different values are
        // interchangeable any more.
        self.is_distinguishable.fill(true);

        // Each operation makes at most one revision. An event beyond that is a violation, which
        // `watches.rs` reports; recording every revision up to it could take forever.
        let revision_max = self.last_revision + compiled.ops.len() as u64;

        for watch in &history.watches {
            let reader = WatchReader {
                evidence: &mut *self,
                interner: &compiled.interner,
                keys: compiled.interner.span(&watch.span),
                revision_min: compiled.initial_revision + 1,
                revision_max,
                next: None,
            };
            reader.read(watch);
        }
    }
}

// What the search asks.
impl Evidence {
    /// Reports whether two operations without an answer do the same, except for values that nobody
    /// can tell apart.
    pub fn are_interchangeable(&self, one: &NormalizedOp, other: &NormalizedOp) -> bool {
        let visible_part = |step: &Step| match step.effect {
            KeyEffect::Put(value) if !self.is_distinguishable[value as usize] => (step.key, None),
            effect => (step.key, Some(effect)),
        };

        one.when == other.when
            && one.or_else == other.or_else
            && one.then.iter().map(visible_part).eq(other.then.iter().map(visible_part))
    }

    /// Reports whether `op` may have made the revision after that of `store`, by making `edits`.
    pub fn allows_write(
        &self,
        store: &ModelStore,
        index: OpIndex,
        op: &NormalizedOp,
        edits: &[(Key, Cell)],
    ) -> bool {
        let revision = store.revision + 1;
        let facts = self.facts.get(&revision);

        if facts.is_some_and(|facts| !facts.watches_delivered(store, op, edits)) {
            return false;
        }
        if let Some(&writer) = self.writer_of.get(&revision) {
            return writer == index;
        }

        // Nobody reported this revision, so go by what was observed.
        if facts.is_some_and(|facts| !facts.puts_are_among(edits)) {
            return false;
        }
        if self.only_revision_of.get(&index).is_some_and(|only| *only != revision) {
            return false;
        }
        edits.iter().all(|&(key, cell)| {
            self.may_change(key, revision) && (cell.is_present() || self.may_delete(key, revision))
        })
    }

    /// Reports whether `revision` may have changed `key`.
    fn may_change(&self, key: Key, revision: u64) -> bool {
        let intervals = &self.unchanged[key as usize];

        // Only the intervals that start last before `revision` are consulted. Of those, the first
        // is the longest. Ignoring the others is safe: it can only leave the search a candidate
        // that the model rejects later.
        let started = intervals.partition_point(|interval| interval.from < revision);
        let Some(latest) = intervals[..started].last() else { return true };
        let longest = intervals.partition_point(|interval| interval.from < latest.from);

        intervals[longest].to < revision
    }

    /// Reports whether `revision` may have deleted `key`.
    fn may_delete(&self, key: Key, revision: u64) -> bool {
        let intervals = &self.existed[key as usize];
        !intervals.iter().any(|existed| existed.created < revision && revision <= existed.to)
    }
}

impl RevisionFacts {
    /// Reports whether `edits` contain every put that was observed of this revision.
    fn puts_are_among(&self, edits: &[(Key, Cell)]) -> bool {
        self.puts.iter().all(|&(key, value)| {
            let Some(cell) = edited(edits, key) else { return false };
            cell.is_present() && value.is_none_or(|value| value == cell.value)
        })
    }

    /// Reports whether each watch delivered exactly those `edits` of `op` that are in its span.
    fn watches_delivered(
        &self,
        store: &ModelStore,
        op: &NormalizedOp,
        edits: &[(Key, Cell)],
    ) -> bool {
        self.watched.iter().all(|span| op.begin <= span.delivered_at && span.shows(store, edits))
    }
}

impl WatchedSpan {
    /// Reports whether the delivered changes are exactly what `edits` do to these keys of `store`.
    fn shows(&self, store: &ModelStore, edits: &[(Key, Cell)]) -> bool {
        let mut edits_in_span = edits.iter().filter(|(key, _)| self.keys.contains(key));
        if edits_in_span.clone().count() != self.changes.len() {
            return false;
        }

        edits_in_span.all(|&(key, after)| {
            self.changes.iter().any(|change| {
                change.key == key
                    && after.fits(change.after, Precision::Everything)
                    && store.cell(key).fits(change.before, Precision::Everything)
            })
        })
    }
}

/// Turns the events of one watch into evidence.
struct WatchReader<'a> {
    evidence: &'a mut Evidence,
    interner: &'a Interner,
    keys: Range<Key>,
    /// The lowest revision that the operations of the history can have made.
    revision_min: u64,
    /// No revision that they can have made is higher.
    revision_max: u64,
    /// The first revision that the watch has not passed; `None` until its start is known.
    next: Option<u64>,
}

impl WatchReader<'_> {
    fn read(mut self, watch: &RecordedWatch) {
        if let RecordedStart::From(from) = watch.start {
            self.next = Some(from.0);
        }

        let (initial_state, events) = watch.split_events();
        self.read_initial_state(initial_state);
        for event in events {
            self.read_event(event);
        }

        // The watch would have delivered any change up to `complete_to`, at an unknown time.
        if let (Some(next), Some(to)) = (self.next, watch.complete_to) {
            let delivered_at = u64::MAX;
            self.record(next..=to.0, &[], delivered_at);
        }
    }

    fn read_initial_state(&mut self, events: &[RecordedEvent]) {
        let mut pairs = Vec::new();

        for event in events {
            match &event.message {
                WatchMessage::Batch { changes, .. } if self.next.is_none() => {
                    let changes = changes.iter().map(|change| self.convert(change));
                    pairs.extend(changes.map(|change| (change.key, change.after)));
                }
                WatchMessage::Progress(revision) if self.next.is_none() => {
                    self.record_initial_state(revision.0, std::mem::take(&mut pairs));
                    self.next = Some(revision.0 + 1);
                }
                // A resync cuts the initial state short. `watches.rs` reports that.
                _ => self.read_event(event),
            }
        }
    }

    fn read_event(&mut self, event: &RecordedEvent) {
        match &event.message {
            WatchMessage::Batch { revision, changes } => {
                let changes: Vec<_> = changes.iter().map(|change| self.convert(change)).collect();
                let first = self.next.unwrap_or(revision.0);
                self.record(first..=revision.0, &changes, event.at);
                self.next = Some(revision.0 + 1);
            }
            WatchMessage::Progress(revision) => {
                if let Some(next) = self.next {
                    self.record(next..=revision.0, &[], event.at);
                }
                self.next = self.next.max(Some(revision.0 + 1));
            }
            WatchMessage::Resync { from, to } => {
                if let Some(next) = self.next
                    && next < from.0
                {
                    let last_before_gap = from.0 - 1;
                    self.record(next..=last_before_gap, &[], event.at);
                }
                self.next = Some(to.0 + 1);
            }
        }
    }

    fn convert(&self, change: &RecordedChange) -> WatchedChange {
        WatchedChange {
            key: self.interner.key(&change.key),
            before: self.interner.found(&change.before),
            after: self.interner.state_after(change),
        }
    }

    fn record_initial_state(&mut self, revision: u64, mut pairs: Vec<(Key, ObservedKey)>) {
        pairs.sort_by_key(|(key, _)| *key);
        let state = RangeOp { keys: self.keys.clone(), at: Some(revision), pairs };

        let evidence = &mut *self.evidence;
        evidence.facts.entry(revision).or_default().initial_states.push(state);
        evidence.last_revision = evidence.last_revision.max(revision.min(self.revision_max));
    }

    /// Records that the last of `revisions` made `last_changes` to the watched keys, and that the
    /// others did not change them.
    fn record(
        &mut self,
        revisions: RangeInclusive<u64>,
        last_changes: &[WatchedChange],
        delivered_at: u64,
    ) {
        let (first, last) = revisions.into_inner();

        for revision in first.max(self.revision_min)..=last.min(self.revision_max) {
            let changes = if revision == last { last_changes.to_vec() } else { Vec::new() };
            let span = WatchedSpan { keys: self.keys.clone(), changes, delivered_at };
            self.evidence.observe(revision).watched.push(span);
        }
    }
}

/// Returns for each value whether an operation can tell it from other values: because the value was
/// observed, or because some condition compares values, which may tell any two apart.
fn distinguishable_values(history: &Compiled) -> Vec<bool> {
    let mut checks = history.ops.iter().flat_map(|op| &op.when);
    let compares_values = checks.any(|check| matches!(check.operand, Compared::Value(_)));

    let mut is_distinguishable = vec![compares_values; history.interner.values.len()];
    for (_, observed) in history.ops.iter().flat_map(NormalizedOp::observations) {
        if let Some(value) = observed.value() {
            is_distinguishable[value as usize] = true;
        }
    }
    is_distinguishable
}

/// Returns for each operation the highest revision in any answer that arrived before it began.
fn real_time_bounds(history: &Compiled) -> Vec<Option<LowerBound>> {
    let answered = history.indexed_ops().filter(|(_, op)| op.is_answered());
    let mut ends: Vec<(u64, OpIndex)> = answered.map(|(index, op)| (op.end, index)).collect();
    ends.sort_unstable();
    let mut ends = ends.into_iter().peekable();

    // The operations are sorted by begin time, so one pass over the ends serves them all.
    let mut bounds = Vec::with_capacity(history.ops.len());
    let mut highest: Option<LowerBound> = None;
    for op in &history.ops {
        while let Some((_, witness)) = ends.next_if(|(end, _)| *end < op.begin) {
            let ended = history.op(witness);
            if let Some(revision) = ended.revision.max(ended.latest_change_observed())
                && highest.is_none_or(|highest| revision > highest.revision)
            {
                highest = Some(LowerBound { revision, witness });
            }
        }
        bounds.push(highest);
    }
    bounds
}
