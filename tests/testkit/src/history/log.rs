//! The changes of each revision, according to the order that the search found. Watches are checked
//! against this log.

use super::compile::Compiled;
use super::model::{Cell, Edits, Fit, ModelStore, Precision};
use super::op::{Key, OpIndex};
use super::search::Placed;

/// A change of a key.
#[derive(Debug, Clone, Copy)]
pub(super) struct LoggedEdit {
    pub key: Key,
    pub before: Cell,
    pub after: Cell,
}

/// A revision: the operation that made it, and its changes, sorted by key.
#[derive(Debug, Clone)]
pub(super) struct RevisionEntry {
    pub op: OpIndex,
    pub edits: Vec<LoggedEdit>,
}

/// Every revision of a history.
#[derive(Debug)]
pub(super) struct RevisionLog {
    /// The revision before the first entry.
    pub start: u64,
    /// The state of each key at `start`.
    initial: Vec<Cell>,
    entries: Vec<RevisionEntry>,
}

impl RevisionLog {
    /// Builds the log by applying the operations in `order`.
    pub fn replay(history: &Compiled, order: &[Placed]) -> Self {
        let mut store = ModelStore::initial(history);
        let mut log =
            Self { start: store.revision, initial: store.cells.clone(), entries: Vec::new() };
        let mut new_states = Edits::new();

        for &Placed { op, guess } in order {
            let fit = store.evaluate(history.op(op), Precision::Everything, guess, &mut new_states);
            debug_assert!(fit != Fit::No, "the order was found with these answers");
            if new_states.is_empty() {
                continue;
            }

            store.revision += 1;
            let mut edits = Vec::with_capacity(new_states.len());
            for &(key, after) in &new_states {
                let before = store.replace(key, after);
                edits.push(LoggedEdit { key, before, after });
            }

            edits.sort_by_key(|edit| edit.key);
            log.entries.push(RevisionEntry { op, edits });
        }
        log
    }

    /// Returns the last revision.
    pub fn last(&self) -> u64 {
        self.start + self.entries.len() as u64
    }

    /// Returns what `revision` changed, if it is part of the history.
    pub fn entry(&self, revision: u64) -> Option<&RevisionEntry> {
        let index = revision.checked_sub(self.start + 1)?;
        self.entries.get(index as usize)
    }

    /// Returns the state of each key at `revision`.
    pub fn state_at(&self, revision: u64) -> Vec<Cell> {
        let entry_count = revision.saturating_sub(self.start) as usize;

        let mut cells = self.initial.clone();
        for edit in self.entries.iter().take(entry_count).flat_map(|entry| &entry.edits) {
            cells[edit.key as usize] = edit.after;
        }
        cells
    }
}
