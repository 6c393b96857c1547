//! The changes of each revision, according to the order that was found.

use super::compile::{Compiled, Key};
use super::model::{Cell, Edits, Precision, Store};
use super::search::Placed;

/// A change of a key.
#[derive(Debug, Clone, Copy)]
pub(super) struct Edit {
    pub key: Key,
    pub before: Cell,
    pub after: Cell,
}

/// A revision: the operation that made it and its changes, sorted by key.
#[derive(Debug, Clone)]
pub(super) struct RevisionEntry {
    pub op: u32,
    pub edits: Vec<Edit>,
}

/// Every revision of a history.
#[derive(Debug)]
pub(super) struct RevisionLog {
    /// The revision before the first entry.
    pub start: u64,
    entries: Vec<RevisionEntry>,
    initial: Vec<Cell>,
}

impl RevisionLog {
    /// Replays all operations in the order that was found.
    pub fn replay(history: &Compiled, order: &[Placed]) -> Self {
        let mut store = Store::start(history);
        let (start, initial) = (store.revision, store.cells.clone());
        let (mut entries, mut edits) = (Vec::new(), Edits::new());
        for Placed { op, guess } in order {
            let run =
                store.run(&history.ops[*op as usize], Precision::Everything, *guess, &mut edits);
            debug_assert!(run.is_some(), "the order was found with these answers");
            if edits.is_empty() {
                continue;
            }
            store.revision += 1;
            let mut edited: Vec<Edit> = edits
                .drain(..)
                .map(|(key, after)| {
                    let cell = &mut store.cells[key as usize];
                    Edit { key, before: std::mem::replace(cell, after), after }
                })
                .collect();
            edited.sort_by_key(|edit| edit.key);
            entries.push(RevisionEntry { op: *op, edits: edited });
        }
        Self { start, entries, initial }
    }

    /// The last revision.
    pub fn last(&self) -> u64 {
        self.start + self.entries.len() as u64
    }

    /// Returns what `revision` changed, if it is part of the history.
    pub fn entry(&self, revision: u64) -> Option<&RevisionEntry> {
        self.entries.get(revision.checked_sub(self.start + 1)? as usize)
    }

    /// Returns all keys as they were at `revision`.
    pub fn state_at(&self, revision: u64) -> Vec<Cell> {
        let mut cells = self.initial.clone();
        for entry in
            &self.entries[..(revision.saturating_sub(self.start) as usize).min(self.entries.len())]
        {
            for edit in &entry.edits {
                cells[edit.key as usize] = edit.after;
            }
        }
        cells
    }
}
