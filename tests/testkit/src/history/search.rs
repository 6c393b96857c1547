//! The search for an order that explains every answer.
//!
//! The algorithm of Wing and Gong ("Testing and verifying concurrent objects", 1993) places one operation
//! after the other, choosing among those that began before any other one ended, and backtracks if none fits.
//! Lowe ("Testing for linearizability", 2017) adds memoization of the sets of operations that were tried in
//! each state. This search adds three rules:
//!
//! * an operation whose answer proves that it changed nothing is placed as soon as it fits: wherever it
//!   stands in a valid order, it can also stand here;
//! * with revisions ([`Precision::Everything`]) the next write is the one that reported the next revision.
//!   There is a choice only if no operation reported it, and then the observations of that revision and of
//!   its keys leave few candidates;
//! * of the operations without an answer that do the same, only one is tried. They can happen at any later time, so
//!   a long run collects hundreds of them.
//!
//! Sets and states are remembered by a hash of 128 bits: a collision is less likely than a memory error.

use super::compile::{Compiled, NEVER};
use super::evidence::Evidence;
use super::model::{Cell, Edits, Precision, Store, fits};
use std::collections::HashSet;

/// A placed operation.
#[derive(Debug, Clone, Copy)]
pub(super) struct Placed {
    pub op: u32,
    /// The assumed result of a comparison that cannot be known.
    pub guess: bool,
}

/// The result of a search.
#[derive(Debug)]
pub(super) enum SearchResult {
    /// This order explains everything.
    Order(Vec<Placed>),
    /// No order does. The longest attempt ended after this revision, with these operations left.
    NoOrder { revision: u64, left: Vec<u32> },
    /// The budget is used up.
    OutOfBudget,
}

/// A running search.
pub(super) struct Search<'a> {
    history: &'a Compiled,
    evidence: Option<&'a Evidence>,
    /// Operations that must happen, sorted by begin.
    required: Vec<u32>,
    /// Operations that may happen, sorted by begin.
    optional: Vec<u32>,
    order: Vec<Placed>,
    tried: HashSet<(u64, u64)>,
    edits: Edits,
    furthest: (usize, u64, Vec<u32>),
    /// The number of visited states.
    pub states: usize,
}

/// The operations placed so far and the resulting store.
#[derive(Debug, Clone)]
struct Prefix {
    store: Store,
    /// Begun, but not placed yet.
    active: Vec<u32>,
    next: usize,
    maybe: Vec<u32>,
    next_maybe: usize,
    placed: usize,
    depth: usize,
    set: (u64, u64),
    state: (u64, u64),
}

/// A state to backtrack to, with the choices that are left.
struct Fork {
    prefix: Prefix,
    choices: Vec<Placed>,
}

fn mix(seed: u64, word: u64) -> u64 {
    let mut mixed = (seed ^ word).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    mixed = (mixed ^ (mixed >> 32)).wrapping_mul(0xD6E8_FEB8_6659_FD93);
    mixed ^ (mixed >> 29)
}

fn hash_op(op: u32) -> (u64, u64) {
    (mix(1, u64::from(op) + 1), mix(mix(2, 7), u64::from(op) + 1))
}

fn hash_cell(key: u32, cell: Cell) -> (u64, u64) {
    let hash = |seed| {
        let words = [u64::from(key), u64::from(cell.value), cell.version, cell.created];
        words.iter().fold(mix(seed, cell.modified), |hash, word| mix(hash, *word))
    };
    (hash(3), hash(4))
}

fn toggle(hash: &mut (u64, u64), by: (u64, u64)) {
    hash.0 ^= by.0;
    hash.1 ^= by.1;
}

impl<'a> Search<'a> {
    /// Creates a search for an order of `ops`, which are sorted by their begin. With `evidence`, revisions
    /// guide it and are checked.
    pub fn new(
        history: &'a Compiled,
        ops: impl IntoIterator<Item = u32>,
        evidence: Option<&'a Evidence>,
    ) -> Self {
        let (required, optional) =
            ops.into_iter().partition(|op| history.ops[*op as usize].must_happen());
        Self {
            history,
            evidence,
            required,
            optional,
            order: Vec::new(),
            tried: HashSet::new(),
            edits: Edits::new(),
            furthest: (0, history.revision, Vec::new()),
            states: 0,
        }
    }

    /// Searches, visiting at most `budget` states.
    pub fn run(&mut self, budget: usize) -> SearchResult {
        let mut prefix = Prefix {
            store: Store::start(self.history),
            active: Vec::new(),
            next: 0,
            maybe: Vec::new(),
            next_maybe: 0,
            placed: 0,
            depth: 0,
            set: (0, 0),
            state: (0, 0),
        };
        let mut forks: Vec<Fork> = Vec::new();
        loop {
            let mut choices = Vec::new();
            if self.place_without_effect(&mut prefix) {
                if self.is_done(&prefix) {
                    return SearchResult::Order(std::mem::take(&mut self.order));
                }
                choices = self.choices(&mut prefix);
            }
            if choices.len() > 1 && !self.is_new(&prefix) {
                choices.clear();
            }
            if choices.is_empty() {
                self.note_end(&prefix);
                let Some(fork) = forks.pop() else {
                    let (_, revision, left) = std::mem::take(&mut self.furthest);
                    return SearchResult::NoOrder { revision, left };
                };
                Fork { prefix, choices } = fork;
                self.order.truncate(prefix.depth);
            }
            if choices.len() > 1 {
                self.states += 1;
                if self.states > budget {
                    return SearchResult::OutOfBudget;
                }
                let rest = choices.split_off(1);
                forks.push(Fork { prefix: prefix.clone(), choices: rest });
            }
            self.place(&mut prefix, choices[0]);
        }
    }

    fn is_new(&mut self, prefix: &Prefix) -> bool {
        let revision = if self.evidence.is_some() { prefix.store.revision } else { 0 };
        let one = mix(mix(5, revision) ^ prefix.set.0, prefix.state.0);
        self.tried.insert((one, prefix.set.1 ^ prefix.state.1.rotate_left(1)))
    }

    fn is_done(&self, prefix: &Prefix) -> bool {
        let reached =
            self.evidence.is_none_or(|evidence| prefix.store.revision >= evidence.last_revision);
        reached && prefix.next == self.required.len() && prefix.active.is_empty()
    }

    fn note_end(&mut self, prefix: &Prefix) {
        if prefix.placed >= self.furthest.0 {
            self.furthest = (prefix.placed, prefix.store.revision, prefix.active.clone());
        }
    }

    fn precision(&self) -> Precision {
        if self.evidence.is_some() { Precision::Everything } else { Precision::Values }
    }

    /// Returns the earliest end of an unplaced operation: operations that began after it cannot be placed
    /// yet.
    fn horizon(&self, prefix: &mut Prefix) -> u64 {
        let end = |op: &u32| self.history.ops[*op as usize].end;
        let begin = |op: &u32| self.history.ops[*op as usize].begin;
        let mut horizon = prefix.active.iter().map(end).min().unwrap_or(NEVER);
        while let Some(op) = self.required.get(prefix.next).filter(|op| begin(op) <= horizon) {
            prefix.active.push(*op);
            prefix.next += 1;
            horizon = horizon.min(end(op));
        }
        while let Some(op) = self.optional.get(prefix.next_maybe).filter(|op| begin(op) <= horizon)
        {
            prefix.maybe.push(*op);
            prefix.next_maybe += 1;
        }
        horizon
    }

    /// Places everything that fits and changes nothing. Returns `false` if a read of this revision does not
    /// fit.
    fn place_without_effect(&mut self, prefix: &mut Prefix) -> bool {
        loop {
            let horizon = self.horizon(prefix);
            let before = prefix.active.len();
            let mut kept = 0;
            for at in 0..before {
                let id = prefix.active[at];
                let op = &self.history.ops[id as usize];
                let precision = self.precision();
                // If it fits now, it has to be placed now: later the store's revision is higher than its own.
                let sure = op.changed_nothing()
                    || (precision == Precision::Everything && op.revision.is_some());
                let mut fits = |guess| {
                    let run = prefix.store.run(op, precision, guess, &mut self.edits);
                    (run.is_some() && self.edits.is_empty(), run == Some(true))
                };
                let now = sure && op.begin <= horizon;
                let mut idle = now && fits(false).0;
                let mut guess = false;
                if !idle && now && precision == Precision::Values && !op.when.is_empty() {
                    idle = fits(true).0;
                    guess = true;
                }
                if idle {
                    self.order.push(Placed { op: id, guess });
                    toggle(&mut prefix.set, hash_op(id));
                    prefix.placed += 1;
                } else {
                    prefix.active[kept] = id;
                    kept += 1;
                }
            }
            prefix.active.truncate(kept);
            prefix.depth = self.order.len();
            if kept == before {
                return self.past_fits(prefix);
            }
        }
    }

    /// Reports whether the reads of the past at the current revision fit.
    fn past_fits(&self, prefix: &Prefix) -> bool {
        let facts = self.evidence.and_then(|evidence| evidence.facts.get(&prefix.store.revision));
        let mut shown = facts.iter().flat_map(|facts| &facts.initial_states);
        let mut past = facts.iter().flat_map(|facts| &facts.past_reads);
        shown.all(|range| prefix.store.shows(range, true))
            && past.all(|past| {
                let range = self.history.ops[*past as usize].range.as_ref();
                range.is_none_or(|range| prefix.store.shows(range, true))
            })
    }

    /// Returns the candidates for the next place.
    fn choices(&mut self, prefix: &mut Prefix) -> Vec<Placed> {
        let horizon = self.horizon(prefix);
        let next = prefix.store.revision + 1;
        let made = self.evidence.and_then(|evidence| evidence.writer_of.get(&next).copied());
        let mut choices = Vec::new();
        if let Some(op) = made.filter(|op| prefix.active.contains(op)) {
            self.offer(prefix, op, horizon, &mut choices);
        }
        for at in 0..prefix.active.len() {
            let op = prefix.active[at];
            let unreported = self.history.ops[op as usize].revision.is_none();
            if made.is_none_or(|made| made != op && unreported) {
                self.offer(prefix, op, horizon, &mut choices);
            }
        }
        if made.is_some() {
            return choices;
        }
        if self.evidence.is_none() {
            choices.sort_by_key(|placed| self.history.ops[placed.op as usize].end);
        }
        let (history, certain) = (self.history, choices.len());
        for &id in &prefix.maybe {
            let is_same = |placed: &Placed| {
                let (one, other) = (&history.ops[id as usize], &history.ops[placed.op as usize]);
                self.evidence.is_some_and(|evidence| evidence.are_interchangeable(one, other))
            };
            if !choices[certain..].iter().any(is_same) {
                self.offer(prefix, id, horizon, &mut choices);
            }
        }
        choices
    }

    fn offer(&mut self, prefix: &Prefix, id: u32, horizon: u64, choices: &mut Vec<Placed>) {
        let op = &self.history.ops[id as usize];
        if op.begin > horizon {
            return;
        }
        for guess in [false, true] {
            let run = prefix.store.run(op, self.precision(), guess, &mut self.edits);
            let idle = self.edits.is_empty();
            let may = if idle { op.must_happen() } else { self.can_be_next(&prefix.store, id) };
            if run.is_some() && may {
                choices.push(Placed { op: id, guess });
            }
            // Without a guess, the second try gives the same result.
            if run == Some(false) || op.when.is_empty() || self.evidence.is_some() {
                break;
            }
        }
    }

    /// Reports whether the current edits may be those of the next revision, according to the evidence.
    fn can_be_next(&self, store: &Store, id: u32) -> bool {
        let Some(evidence) = self.evidence else { return true };
        let (edits, revision) = (&self.edits, store.revision + 1);
        let facts = evidence.facts.get(&revision);
        let begin = self.history.ops[id as usize].begin;
        let watched = facts.is_none_or(|facts| {
            facts.watched.iter().all(|watched| {
                let inside =
                    || edits.iter().filter(|(key, _)| (watched.low..watched.high).contains(key));
                let delivered = |(key, cell): &(u32, Cell)| {
                    watched.changes.iter().any(|change| {
                        change.key == *key
                            && fits(change.after, *cell, true)
                            && fits(change.before, store.cells[*key as usize], true)
                    })
                };
                begin <= watched.at
                    && inside().count() == watched.changes.len()
                    && inside().all(delivered)
            })
        });
        if !watched || evidence.writer_of.contains_key(&revision) {
            return watched && evidence.writer_of.get(&revision) == Some(&id);
        }
        let observed = facts.is_none_or(|facts| {
            facts.changes.iter().all(|(key, observed)| {
                let edit = edits.iter().find(|(edited, _)| edited == key);
                let value =
                    edit.filter(|(_, cell)| *cell != Cell::NONE).map(|(_, cell)| cell.value);
                value.is_some_and(|value| observed.is_none_or(|observed| observed == value))
            })
        });
        let may = |(key, cell): &(u32, Cell)| {
            evidence.may_change(*key, revision)
                && (*cell != Cell::NONE || evidence.may_remove(*key, revision))
        };
        observed && evidence.may_make(id, revision) && edits.iter().all(may)
    }

    fn place(&mut self, prefix: &mut Prefix, placed: Placed) {
        let op = &self.history.ops[placed.op as usize];
        let run = prefix.store.run(op, self.precision(), placed.guess, &mut self.edits);
        debug_assert!(run.is_some(), "only what fits is placed");
        prefix.store.revision += u64::from(!self.edits.is_empty());
        for (key, cell) in self.edits.drain(..) {
            let place = &mut prefix.store.cells[key as usize];
            toggle(&mut prefix.state, hash_cell(key, *place));
            toggle(&mut prefix.state, hash_cell(key, cell));
            *place = cell;
        }
        let list = if op.must_happen() { &mut prefix.active } else { &mut prefix.maybe };
        list.retain(|other| *other != placed.op);
        toggle(&mut prefix.set, hash_op(placed.op));
        prefix.placed += 1;
        self.order.push(placed);
        prefix.depth = self.order.len();
    }
}
