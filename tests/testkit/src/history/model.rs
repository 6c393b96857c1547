//! The sequential specification of the store: what an operation does to a state, and whether its
//! recorded answer fits that state.

use super::compile::Compiled;
use super::op::{Compared, Key, KeyEffect, NormalizedOp, ObservedKey, RangeOp, TxnCheck, Value};
use axon_core::Relation;

/// The value of a key that is absent.
const ABSENT: Value = Value::MAX;

/// Stands for a revision or a version that the model does not know: that of an initial key which
/// was recorded without it, or, under [`Precision::Values`], that of a write which reported none.
const UNKNOWN: u64 = u64::MAX;

/// Which parts of the answers are checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Precision {
    /// Everything, including revisions and versions. Each write increments the store's revision.
    Everything,
    /// Only values, and whether keys exist. A revision only identifies the write that reported it.
    Values,
}

/// The result to assume for a condition on an [`UNKNOWN`] revision or version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Guess {
    Fails,
    Holds,
}

/// Whether the answer of an operation fits a state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fit {
    No,
    Yes,
    /// It fits, but a condition depended on the [`Guess`].
    Guessed,
}

/// The state of one key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Cell {
    pub value: Value,
    pub version: u64,
    pub created: u64,
    pub modified: u64,
}

/// The changes of an operation: keys and their new states.
pub(super) type Edits = Vec<(Key, Cell)>;

/// The state of the store.
#[derive(Debug, Clone)]
pub(super) struct ModelStore {
    pub revision: u64,
    /// Indexed by [`Key`].
    pub cells: Vec<Cell>,
}

impl ModelStore {
    /// Returns the state before the first operation of `history`.
    pub fn initial(history: &Compiled) -> Self {
        let mut cells = vec![Cell::NONE; history.key_count()];
        for &(key, observed) in &history.initial {
            if let ObservedKey::Present { value: Some(value), modified, created, version } =
                observed
            {
                cells[key as usize] = Cell {
                    value,
                    version: version.unwrap_or(UNKNOWN),
                    created: created.unwrap_or(UNKNOWN),
                    modified: modified.unwrap_or(UNKNOWN),
                };
            }
        }
        Self { revision: history.initial_revision, cells }
    }

    pub fn cell(&self, key: Key) -> Cell {
        self.cells[key as usize]
    }

    /// Sets the state of `key`, and returns its previous state.
    pub fn replace(&mut self, key: Key, cell: Cell) -> Cell {
        std::mem::replace(&mut self.cells[key as usize], cell)
    }

    /// Reports whether `range` returned exactly the keys that exist now, in their current states.
    pub fn fits_range(&self, range: &RangeOp, precision: Precision) -> bool {
        let cells = &self.cells[range.keys.start as usize..range.keys.end as usize];
        let present = cells.iter().filter(|cell| cell.is_present()).count();

        present == range.pairs.len()
            && range.pairs.iter().all(|&(key, observed)| self.cell(key).fits(observed, precision))
    }

    /// Evaluates `op` in this state without applying it, and reports whether its answer fits.
    ///
    /// If it fits, `edits` holds its changes afterwards. The caller owns that buffer, so that the
    /// search does not allocate one for each attempt.
    pub fn evaluate(
        &self,
        op: &NormalizedOp,
        precision: Precision,
        guess: Guess,
        edits: &mut Edits,
    ) -> Fit {
        edits.clear();
        match &op.range {
            Some(range) if self.fits_range_read(op, range, precision) => Fit::Yes,
            Some(_) => Fit::No,
            None => self.evaluate_txn(op, precision, guess, edits),
        }
    }

    fn fits_range_read(&self, op: &NormalizedOp, range: &RangeOp, precision: Precision) -> bool {
        // A read of the past fits as soon as its revision exists. The search checks its contents
        // separately, when that revision is the current one.
        if let Some(at) = range.at {
            return precision == Precision::Values || at <= self.revision;
        }

        may_report(op, self.revision, precision) && self.fits_range(range, precision)
    }

    fn evaluate_txn(
        &self,
        op: &NormalizedOp,
        precision: Precision,
        guess: Guess,
        edits: &mut Edits,
    ) -> Fit {
        // A shortcut: a transaction either keeps the revision or increments it, so one that has
        // reported any other revision cannot fit here.
        let next_revision = self.revision + 1;
        if !may_report(op, self.revision, precision) && !may_report(op, next_revision, precision) {
            return Fit::No;
        }

        let mut fit = Fit::Yes;
        let succeeds = op.when.iter().all(|check| {
            self.cell(check.key).satisfies(check).unwrap_or_else(|| {
                fit = Fit::Guessed;
                guess == Guess::Holds
            })
        });
        if op.succeeded.is_some_and(|succeeded| succeeded != succeeds) {
            return Fit::No;
        }

        let put_revision = match precision {
            Precision::Everything => next_revision,
            Precision::Values => op.revision.unwrap_or(UNKNOWN),
        };
        let branch = if succeeds { &op.then } else { &op.or_else };
        for (index, step) in branch.iter().enumerate() {
            // A step sees the changes of the steps before it.
            let before = edited(edits, step.key).unwrap_or(self.cell(step.key));
            if !before.fits(op.result(index), precision) {
                return Fit::No;
            }

            match step.effect {
                KeyEffect::Put(value) => {
                    edits.push((step.key, before.after_put(value, put_revision)));
                }
                KeyEffect::Delete if before.is_present() => edits.push((step.key, Cell::NONE)),
                KeyEffect::Get | KeyEffect::Delete => {}
            }
        }

        let revision_after = if edits.is_empty() { self.revision } else { next_revision };
        if may_report(op, revision_after, precision) { fit } else { Fit::No }
    }
}

/// Reports whether the answer of `op` allows the store to be at `revision` after it.
fn may_report(op: &NormalizedOp, revision: u64, precision: Precision) -> bool {
    precision == Precision::Values || op.revision.is_none_or(|reported| reported == revision)
}

/// Returns the new state of `key`, if `edits` change it.
pub(super) fn edited(edits: &[(Key, Cell)], key: Key) -> Option<Cell> {
    edits.iter().find(|(edited, _)| *edited == key).map(|(_, cell)| *cell)
}

impl Cell {
    /// The state of an absent key.
    pub const NONE: Self = Self { value: ABSENT, version: 0, created: 0, modified: 0 };

    pub fn is_present(self) -> bool {
        self.value != ABSENT
    }

    fn after_put(self, value: Value, revision: u64) -> Self {
        let created = if self.is_present() { self.created } else { revision };

        // Saturating, so that an `UNKNOWN` version stays unknown.
        let version = self.version.saturating_add(1);
        Self { value, version, created, modified: revision }
    }

    /// Reports whether `observed` can describe this state.
    pub fn fits(self, observed: ObservedKey, precision: Precision) -> bool {
        let field_fits = |reported: Option<u64>, actual: u64| {
            reported.is_none_or(|reported| reported == actual || actual == UNKNOWN)
        };

        match observed {
            ObservedKey::Unknown => true,
            ObservedKey::Absent => !self.is_present(),
            ObservedKey::Present { value, modified, created, version } => {
                let value_fits = self.is_present() && value.is_none_or(|value| value == self.value);
                if !value_fits || precision == Precision::Values {
                    return value_fits;
                }

                field_fits(modified, self.modified)
                    && field_fits(created, self.created)
                    && field_fits(version, self.version)
            }
        }
    }

    /// Reports whether `check` holds in this state; `None` if it compares an [`UNKNOWN`] field.
    fn satisfies(self, check: &TxnCheck) -> Option<bool> {
        let (actual, operand) = match check.operand {
            Compared::Value(value) => {
                return Some(self.is_present() && check.relation.holds(&self.value, &value));
            }
            // The version of a present key is above 0, even if it is unknown.
            Compared::Version(0) if self.is_present() => {
                return Some(matches!(check.relation, Relation::NotEqual | Relation::Greater));
            }
            Compared::Version(version) => (self.version, version),
            Compared::Created(revision) => (self.created, revision),
            Compared::Modified(revision) => (self.modified, revision),
        };

        if actual == UNKNOWN { None } else { Some(check.relation.holds(&actual, &operand)) }
    }
}
