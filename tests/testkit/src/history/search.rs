//! The search for an order of the operations that explains every answer.
//!
//! # Algorithm
//!
//! This is the depth-first search of Wing and Gong ("Testing and verifying concurrent objects",
//! 1993). It extends a *prefix* of the order by one operation at a time. An operation can be next
//! if it began no later than the *horizon*, the earliest end of any unplaced operation, and if its
//! answer fits the state of the model (`model.rs`). If several can be next, the search tries one
//! and remembers the others. If none can, it backtracks to the last such fork.
//!
//! Lowe ("Testing for linearizability", 2017) adds memoization: two prefixes that contain the same
//! operations and lead to the same state have the same continuations, so only the first is
//! explored.
//!
//! The number of orders is exponential in the worst case. Three more rules prune them:
//!
//! * An operation whose answer proves that it changed nothing is placed as soon as it fits, without
//!   a fork. If it stands later in a valid order, it can be moved here without affecting others.
//! * With [`Evidence`], the next write is the one that reported the next revision. There is a
//!   choice only if no operation reported it, and then the observations of that revision and of its
//!   keys leave few candidates.
//! * With [`Evidence`], only one of several equivalent operations without an answer is tried. Such
//!   an operation can happen at any later time, so a long run collects hundreds of them.
//!
//! A condition may compare a revision or a version that the model does not know. Its result is then
//! a *guess*, and an operation is placed together with its guess.
//!
//! Prefixes are memoized by a hash of 128 bits: a collision is less likely than a memory error.

use super::compile::Compiled;
use super::evidence::Evidence;
use super::model::{Cell, Edits, Fit, Guess, ModelStore, Precision};
use super::op::{Key, NEVER, NormalizedOp, OpIndex};
use std::collections::HashSet;

/// An operation in an order, with the guess under which its answer fits there.
#[derive(Debug, Clone, Copy)]
pub(super) struct Placed {
    pub op: OpIndex,
    pub guess: Guess,
}

/// The result of a search.
#[derive(Debug)]
pub(super) enum SearchResult {
    /// This order explains every answer.
    Order(Vec<Placed>),
    /// No order does. The longest prefix ended here.
    NoOrder(DeadEnd),
    /// The budget is used up.
    OutOfBudget,
}

/// A prefix that the search could not extend.
#[derive(Debug, Default)]
pub(super) struct DeadEnd {
    /// The number of operations in the prefix.
    len: usize,
    /// The store's revision after the prefix.
    pub revision: u64,
    /// The answered operations that had begun, but were not placed.
    pub unplaced: Vec<OpIndex>,
}

/// A search for an order of some operations of a history.
pub(super) struct OrderSearch<'a> {
    history: &'a Compiled,
    evidence: Option<&'a Evidence>,
    /// The operations with an answer, which the order must contain. Sorted by begin time.
    required: Vec<OpIndex>,
    /// The operations without an answer, which the order may contain. Sorted by begin time.
    optional: Vec<OpIndex>,

    /// The operations of the current prefix. Backtracking truncates it.
    order: Vec<Placed>,
    /// The prefixes at which the search has forked.
    visited: HashSet<SearchHash>,
    longest_dead_end: DeadEnd,
    /// The changes of the operation that was evaluated last.
    edits: Edits,
    /// The number of times that the search had more than one choice. The budget limits it.
    pub states: usize,
}

/// The state of the search after the first operations of an order. Each fork holds a copy.
#[derive(Debug, Clone)]
struct OrderPrefix {
    /// The number of placed operations.
    len: usize,
    store: ModelStore,
    required: Candidates,
    optional: Candidates,
    /// Identifies the set of placed operations.
    ops_hash: SearchHash,
    /// Identifies the contents of `store`.
    store_hash: SearchHash,
}

/// The progress of a prefix through a list of operations that is sorted by begin time.
#[derive(Debug, Clone, Default)]
struct Candidates {
    /// How many operations of the list have begun by the horizon.
    begun: usize,
    /// Those among them that are not placed yet.
    unplaced: Vec<OpIndex>,
}

/// A prefix to backtrack to, with the choices that have not been tried there.
struct Fork {
    prefix: OrderPrefix,
    choices: Vec<Placed>,
}

impl<'a> OrderSearch<'a> {
    /// Creates a search for an order of `ops`, which must be sorted by begin time.
    ///
    /// With `evidence`, revisions guide the search and are checked. Without, only values are.
    pub fn new(
        history: &'a Compiled,
        ops: impl IntoIterator<Item = OpIndex>,
        evidence: Option<&'a Evidence>,
    ) -> Self {
        let (required, optional) = ops.into_iter().partition(|op| history.op(*op).is_answered());
        Self {
            history,
            evidence,
            required,
            optional,
            order: Vec::new(),
            visited: HashSet::new(),
            longest_dead_end: DeadEnd { revision: history.initial_revision, ..DeadEnd::default() },
            edits: Edits::new(),
            states: 0,
        }
    }

    /// Runs the search. Gives up once it has had a choice more than `budget` times.
    pub fn run(&mut self, budget: usize) -> SearchResult {
        let mut prefix = OrderPrefix::empty(self.history);
        let mut forks: Vec<Fork> = Vec::new();

        loop {
            self.place_all_without_effect(&mut prefix);

            // Find the operations that can be next.
            let mut choices = Vec::new();
            if self.past_reads_fit(&prefix.store) {
                if self.is_complete(&prefix) {
                    return SearchResult::Order(std::mem::take(&mut self.order));
                }
                choices = self.choices(&mut prefix);
            }

            // If an equivalent prefix has forked before, its choices have all led nowhere.
            if choices.len() > 1 && !self.visited.insert(prefix.fingerprint(self.precision())) {
                choices.clear();
            }

            // At a dead end, backtrack to the last fork.
            if choices.is_empty() {
                self.record_dead_end(&prefix);
                let Some(fork) = forks.pop() else {
                    return SearchResult::NoOrder(std::mem::take(&mut self.longest_dead_end));
                };
                prefix = fork.prefix;
                choices = fork.choices;
                self.order.truncate(prefix.len);
            }

            // Take the first choice, and keep the others for later.
            if choices.len() > 1 {
                self.states += 1;
                if self.states > budget {
                    return SearchResult::OutOfBudget;
                }
                forks.push(Fork { prefix: prefix.clone(), choices: choices.split_off(1) });
            }
            self.place(&mut prefix, choices[0]);
        }
    }

    fn precision(&self) -> Precision {
        if self.evidence.is_some() { Precision::Everything } else { Precision::Values }
    }

    /// Evaluates `op` after `prefix`, and leaves its changes in `self.edits`.
    fn evaluate(&mut self, prefix: &OrderPrefix, op: &NormalizedOp, guess: Guess) -> Fit {
        let precision = self.precision();
        prefix.store.evaluate(op, precision, guess, &mut self.edits)
    }

    /// Reports whether `op` has to be tried with [`Guess::Holds`] as well. The search by revisions
    /// never does that: it knows the revision of every write that it has placed.
    fn needs_both_guesses(&self, op: &NormalizedOp) -> bool {
        self.precision() == Precision::Values && !op.when.is_empty()
    }

    /// Reports whether `prefix` contains every answered operation and every observed revision.
    fn is_complete(&self, prefix: &OrderPrefix) -> bool {
        let all_begun = prefix.required.begun == self.required.len();
        let all_placed = all_begun && prefix.required.unplaced.is_empty();

        all_placed
            && self.evidence.is_none_or(|evidence| prefix.store.revision >= evidence.last_revision)
    }

    fn record_dead_end(&mut self, prefix: &OrderPrefix) {
        if prefix.len >= self.longest_dead_end.len {
            self.longest_dead_end = DeadEnd {
                len: prefix.len,
                revision: prefix.store.revision,
                unplaced: prefix.required.unplaced.clone(),
            };
        }
    }

    /// Returns the horizon, and adds the operations that have begun by then to the candidates.
    ///
    /// The horizon is the earliest end of an unplaced operation. Whatever began after it must
    /// follow that operation, and so cannot be next.
    fn advance_horizon(&self, prefix: &mut OrderPrefix) -> u64 {
        let history = self.history;
        let ends = prefix.required.unplaced.iter().map(|op| history.op(*op).end);
        let mut horizon = ends.min().unwrap_or(NEVER);

        while let Some(&op) = self.required.get(prefix.required.begun)
            && history.op(op).begin <= horizon
        {
            prefix.required.admit(op);
            horizon = horizon.min(history.op(op).end);
        }

        // An operation without an answer never ends, so it does not limit the horizon.
        while let Some(&op) = self.optional.get(prefix.optional.begun)
            && history.op(op).begin <= horizon
        {
            prefix.optional.admit(op);
        }

        horizon
    }

    /// Places the operations that change nothing and can be placed without a fork.
    fn place_all_without_effect(&mut self, prefix: &mut OrderPrefix) {
        // Placing an operation may move the horizon and admit others, so repeat until none fits.
        loop {
            let horizon = self.advance_horizon(prefix);
            let len_before = prefix.len;

            let mut unplaced = std::mem::take(&mut prefix.required.unplaced);
            unplaced.retain(|&op| {
                let Some(guess) = self.fits_without_effect(prefix, op, horizon) else {
                    return true;
                };
                self.append(prefix, Placed { op, guess });
                false
            });
            prefix.required.unplaced = unplaced;

            if prefix.len == len_before {
                return;
            }
        }
    }

    /// Returns the guess with which the operation fits here and changes nothing, provided that
    /// placing it here cannot rule out a valid order.
    fn fits_without_effect(
        &mut self,
        prefix: &OrderPrefix,
        index: OpIndex,
        horizon: u64,
    ) -> Option<Guess> {
        let history = self.history;
        let op = history.op(index);

        // There are two cases in which waiting cannot help. Either the answer proves that the
        // operation changed nothing, so no other one depends on its position. Or it fits at the
        // revision which it reported, and any write placed before it would move the store past that
        // revision.
        let has_revision = self.precision() == Precision::Everything && op.revision.is_some();
        let need_not_wait = has_revision || op.changed_nothing();
        if !need_not_wait || op.begin > horizon {
            return None;
        }

        for guess in [Guess::Fails, Guess::Holds] {
            if self.evaluate(prefix, op, guess) != Fit::No && self.edits.is_empty() {
                return Some(guess);
            }
            if !self.needs_both_guesses(op) {
                break;
            }
        }
        None
    }

    /// Reports whether the current revision looks as it did to those who read it later: range
    /// reads of the past, and watches that started with its state.
    fn past_reads_fit(&self, store: &ModelStore) -> bool {
        let Some(evidence) = self.evidence else { return true };
        let Some(facts) = evidence.facts.get(&store.revision) else { return true };

        let past_reads =
            facts.past_reads.iter().filter_map(|op| self.history.op(*op).range.as_ref());
        let mut ranges = facts.initial_states.iter().chain(past_reads);
        ranges.all(|range| store.fits_range(range, Precision::Everything))
    }

    /// Returns the operations that can be next, in the order in which to try them.
    fn choices(&mut self, prefix: &mut OrderPrefix) -> Vec<Placed> {
        let history = self.history;
        let horizon = self.advance_horizon(prefix);
        let required = &prefix.required.unplaced;
        let mut choices = Vec::new();

        // If the writer of the next revision is known, no other write can be next. But an operation
        // that reported no revision may precede the writer, if it changes nothing here.
        let next_revision = prefix.store.revision + 1;
        if let Some(evidence) = self.evidence
            && let Some(&writer) = evidence.writer_of.get(&next_revision)
        {
            if required.contains(&writer) {
                self.offer(prefix, writer, horizon, &mut choices);
            }
            for &op in required {
                if op != writer && history.op(op).revision.is_none() {
                    self.offer(prefix, op, horizon, &mut choices);
                }
            }
            return choices;
        }

        for &op in required {
            self.offer(prefix, op, horizon, &mut choices);
        }
        if self.evidence.is_none() {
            // No revision suggests an order, so begin with the one that holds back the horizon.
            choices.sort_by_key(|choice| history.op(choice.op).end);
        }

        // Operations without an answer come last. Of interchangeable ones, one is enough.
        let first_optional = choices.len();
        for &op in &prefix.optional.unplaced {
            let is_redundant = self.evidence.is_some_and(|evidence| {
                choices[first_optional..].iter().any(|choice| {
                    evidence.are_interchangeable(history.op(op), history.op(choice.op))
                })
            });
            if !is_redundant {
                self.offer(prefix, op, horizon, &mut choices);
            }
        }
        choices
    }

    /// Adds the operation to `choices` once for each guess with which it can be next.
    fn offer(
        &mut self,
        prefix: &OrderPrefix,
        index: OpIndex,
        horizon: u64,
        choices: &mut Vec<Placed>,
    ) {
        let history = self.history;
        let op = history.op(index);
        if op.begin > horizon {
            return;
        }

        for guess in [Guess::Fails, Guess::Holds] {
            let fit = self.evaluate(prefix, op, guess);
            if fit != Fit::No && self.is_worth_trying(&prefix.store, index) {
                choices.push(Placed { op: index, guess });
            }

            // If the guess was not used, the other one gives the same result.
            if fit == Fit::Yes || !self.needs_both_guesses(op) {
                break;
            }
        }
    }

    /// Reports whether to try the operation that was just evaluated, given the changes it makes.
    fn is_worth_trying(&self, store: &ModelStore, index: OpIndex) -> bool {
        let op = self.history.op(index);

        // An operation without an answer that changes nothing may as well not have happened.
        if self.edits.is_empty() {
            return op.is_answered();
        }
        self.evidence.is_none_or(|evidence| evidence.allows_write(store, index, op, &self.edits))
    }

    /// Applies one of the choices to the store, and appends it to the order.
    fn place(&mut self, prefix: &mut OrderPrefix, placed: Placed) {
        let history = self.history;
        let op = history.op(placed.op);
        let fit = self.evaluate(prefix, op, placed.guess);
        debug_assert!(fit != Fit::No, "only what fits is placed");

        if !self.edits.is_empty() {
            prefix.store.revision += 1;
        }
        for (key, after) in self.edits.drain(..) {
            let before = prefix.store.replace(key, after);
            prefix.store_hash.toggle(SearchHash::of_cell(key, before));
            prefix.store_hash.toggle(SearchHash::of_cell(key, after));
        }

        let candidates = if op.is_answered() { &mut prefix.required } else { &mut prefix.optional };
        candidates.unplaced.retain(|other| *other != placed.op);
        self.append(prefix, placed);
    }

    fn append(&mut self, prefix: &mut OrderPrefix, placed: Placed) {
        self.order.push(placed);
        prefix.len += 1;
        prefix.ops_hash.toggle(SearchHash::of_op(placed.op));
    }
}

impl OrderPrefix {
    fn empty(history: &Compiled) -> Self {
        Self {
            len: 0,
            store: ModelStore::initial(history),
            required: Candidates::default(),
            optional: Candidates::default(),
            ops_hash: SearchHash::default(),
            store_hash: SearchHash::default(),
        }
    }

    /// Returns a hash that is equal for prefixes with the same operations and the same state.
    fn fingerprint(&self, precision: Precision) -> SearchHash {
        let revision = match precision {
            Precision::Everything => self.store.revision,
            Precision::Values => 0,
        };
        SearchHash {
            low: mix(mix(5, revision) ^ self.ops_hash.low, self.store_hash.low),
            high: self.ops_hash.high ^ self.store_hash.high.rotate_left(1),
        }
    }
}

impl Candidates {
    /// Adds `op`, which is the next operation of the list.
    fn admit(&mut self, op: OpIndex) {
        self.unplaced.push(op);
        self.begun += 1;
    }
}

/// A hash of 128 bits, whose halves have different seeds.
///
/// The hash of a set is the XOR of the hashes of its elements. So it does not depend on their
/// order, and is updated in constant time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct SearchHash {
    low: u64,
    high: u64,
}

impl SearchHash {
    fn of_op(op: OpIndex) -> Self {
        let word = u64::from(op) + 1;
        Self { low: mix(1, word), high: mix(mix(2, 7), word) }
    }

    fn of_cell(key: Key, cell: Cell) -> Self {
        let words = [cell.modified, key.into(), cell.value.into(), cell.version, cell.created];
        let hash = |seed: u64| words.into_iter().fold(seed, mix);
        Self { low: hash(3), high: hash(4) }
    }

    /// Adds `element` to the set, or removes it if it is there.
    fn toggle(&mut self, element: Self) {
        self.low ^= element.low;
        self.high ^= element.high;
    }
}

/// Hashes `word` with `seed`. The small constants that callers pass are arbitrary: they only keep
/// the hashes for different purposes apart.
fn mix(seed: u64, word: u64) -> u64 {
    let mut mixed = (seed ^ word).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    mixed = (mixed ^ (mixed >> 32)).wrapping_mul(0xD6E8_FEB8_6659_FD93);
    mixed ^ (mixed >> 29)
}
