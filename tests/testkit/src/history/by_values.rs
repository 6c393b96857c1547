//! The check that ignores revisions: it looks for an order that explains the values.
//!
//! Linearizability is local (Herlihy and Wing, "Linearizability: a correctness condition for
//! concurrent objects", 1990): a history is linearizable if it is so for each object. Here an
//! object is a key, or a group of keys that transactions and range reads connect. Each group is
//! searched on its own. The search by revisions cannot do that, because all keys share the store's
//! revision.

use super::compile::Compiled;
use super::op::{Key, KeyEffect, NormalizedOp, ObservedKey, OpIndex, Value};
use super::search::{OrderSearch, SearchResult};
use std::collections::{BTreeMap, HashSet};

/// The result of the check. `states` is the sum over the searches of all groups.
#[derive(Debug)]
pub(super) enum ValuesResult {
    /// Every group has an order.
    Explained { states: usize },
    /// These operations of one group have no order.
    Unexplained(Vec<OpIndex>),
    /// No group is known to lack an order, but at least one search used up its budget.
    OutOfBudget { states: usize },
}

/// Searches for an order of each group, with `budget` states for each.
pub(super) fn check(history: &Compiled, budget: usize) -> ValuesResult {
    let mut states = 0;
    let mut is_undecided = false;

    for group in groups(history) {
        let ops = without_unobserved_puts(history, group);
        let mut search = OrderSearch::new(history, ops.iter().copied(), None);
        match search.run(budget) {
            SearchResult::Order(_) => {}
            SearchResult::NoOrder(_) => return ValuesResult::Unexplained(ops),
            // Go on, because another group may still show a violation.
            SearchResult::OutOfBudget => is_undecided = true,
        }
        states += search.states;
    }

    if is_undecided {
        ValuesResult::OutOfBudget { states }
    } else {
        ValuesResult::Explained { states }
    }
}

/// Partitions the operations into groups that share no key. Each group is sorted by begin time.
fn groups(history: &Compiled) -> Vec<Vec<OpIndex>> {
    let mut connected = UnionFind::new(history.key_count());
    for op in &history.ops {
        let mut keys = op.keys();
        let Some(first) = keys.next() else { continue };
        for key in keys {
            connected.union(first, key);
        }
    }

    let mut groups: BTreeMap<Key, Vec<OpIndex>> = BTreeMap::new();
    for (index, op) in history.indexed_ops() {
        if let Some(key) = op.keys().next() {
            groups.entry(connected.find(key)).or_default().push(index);
        }
    }
    groups.into_values().collect()
}

/// Disjoint sets of keys.
struct UnionFind {
    /// By key. The representative of a set is its own parent.
    parents: Vec<Key>,
}

impl UnionFind {
    fn new(key_count: usize) -> Self {
        Self { parents: (0..key_count as Key).collect() }
    }

    /// Returns the representative of the set of `key`, and halves the path to it.
    fn find(&mut self, mut key: Key) -> Key {
        loop {
            let parent = self.parents[key as usize];
            if parent == key {
                return key;
            }

            let grandparent = self.parents[parent as usize];
            self.parents[key as usize] = grandparent;
            key = grandparent;
        }
    }

    fn union(&mut self, one: Key, other: Key) {
        let root = self.find(one);
        let other_root = self.find(other);
        self.parents[other_root as usize] = root;
    }
}

/// Removes the puts without an answer that no operation can have observed. If there is an order
/// with them, there is one without them.
fn without_unobserved_puts(history: &Compiled, mut ops: Vec<OpIndex>) -> Vec<OpIndex> {
    let mut observed_puts: HashSet<(Key, Value)> = HashSet::new();
    // Any put may matter to a key that is compared, or that was seen to exist without its value.
    let mut sensitive_keys: HashSet<Key> = HashSet::new();

    for op in ops.iter().map(|index| history.op(*index)) {
        sensitive_keys.extend(op.when.iter().map(|check| check.key));
        for (key, observed) in op.observations() {
            match observed {
                ObservedKey::Present { value: Some(value), .. } => {
                    observed_puts.insert((key, value));
                }
                ObservedKey::Present { value: None, .. } => {
                    sensitive_keys.insert(key);
                }
                ObservedKey::Unknown | ObservedKey::Absent => {}
            }
        }
    }

    let may_matter = |op: &NormalizedOp| {
        if op.is_answered() || !op.when.is_empty() {
            return true;
        }
        op.then.iter().any(|step| match step.effect {
            KeyEffect::Put(value) => {
                sensitive_keys.contains(&step.key) || observed_puts.contains(&(step.key, value))
            }
            KeyEffect::Delete => true,
            KeyEffect::Get => false,
        })
    };
    ops.retain(|index| may_matter(history.op(*index)));
    ops
}
