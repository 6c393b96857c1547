//! The specification of the store: what an operation does to it, and whether its answer fits.

use super::compile::{Check, Compared, Compiled, Effect, Key, Observed, Op, RangeRead, Value};

/// The value of a key that is absent.
pub(super) const ABSENT: Value = Value::MAX;
/// The revision of a change without a reported one; used only when revisions are not checked.
const HIDDEN: u64 = u64::MAX;

/// The current state of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Cell {
    pub value: Value,
    pub version: u64,
    pub created: u64,
    pub modified: u64,
}

impl Cell {
    pub const NONE: Self = Self { value: ABSENT, version: 0, created: 0, modified: 0 };

    fn is_present(self) -> bool {
        self.value != ABSENT
    }
}

/// Which parts of the answers are checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Precision {
    /// Everything, revisions and versions included: each change increments the store's revision.
    Everything,
    /// Only values and whether keys exist. A revision only identifies the write that reported it.
    Values,
}

/// The changes of an operation: keys and their new states.
pub(super) type Edits = Vec<(Key, Cell)>;

/// The state of the store.
#[derive(Debug, Clone)]
pub(super) struct Store {
    pub revision: u64,
    pub cells: Vec<Cell>,
}

impl Store {
    pub fn start(history: &Compiled) -> Self {
        let mut cells = vec![Cell::NONE; history.keys.len()];
        for (key, observed) in &history.initial {
            if let Observed::Present { value: Some(value), modified, created, version } = *observed
            {
                let modified = modified.unwrap_or(HIDDEN);
                let created = created.unwrap_or(HIDDEN);
                let version = version.unwrap_or(HIDDEN);
                cells[*key as usize] = Cell { value, version, created, modified };
            }
        }
        Self { revision: history.revision, cells }
    }

    /// Reports whether `range` shows the current state.
    pub fn shows(&self, range: &RangeRead, exact: bool) -> bool {
        let cells = &self.cells[range.low as usize..range.high as usize];
        let present = cells.iter().filter(|cell| cell.is_present()).count();
        let mut pairs = range.pairs.iter();
        present == range.pairs.len()
            && pairs.all(|(key, observed)| fits(*observed, self.cells[*key as usize], exact))
    }

    /// Executes `op`: stores its changes in `edits`. Returns `None` if its answer does not fit the current
    /// state.
    ///
    /// A read of the past fits as soon as its revision exists; [`shows`](Self::shows) checks it when that
    /// revision is current. A comparison whose result cannot be known is taken as `guess`; the returned value
    /// reports whether there was one.
    pub fn run(
        &self,
        op: &Op,
        precision: Precision,
        guess: bool,
        edits: &mut Edits,
    ) -> Option<bool> {
        edits.clear();
        let exact = precision == Precision::Everything;
        if let Some(range) = &op.range {
            if let Some(at) = range.at {
                return (!exact || at <= self.revision).then_some(false);
            }
            let now = !exact || op.revision.is_none_or(|reported| reported == self.revision);
            return (now && self.shows(range, exact)).then_some(false);
        }
        let near = |reported| reported == self.revision || reported == self.revision + 1;
        if exact && !op.revision.is_none_or(near) {
            return None;
        }
        let mut guessed = false;
        let held = op.when.iter().all(|check| {
            holds(check, self.cells[check.key as usize]).unwrap_or_else(|| {
                guessed = true;
                guess
            })
        });
        if op.succeeded.is_some_and(|succeeded| succeeded != held) {
            return None;
        }
        let revision = if exact { self.revision + 1 } else { op.revision.unwrap_or(HIDDEN) };
        let branch = if held { &op.then } else { &op.or_else };
        for (at, (key, effect)) in branch.iter().enumerate() {
            let edited = edits.iter().find(|(edited, _)| edited == key).map(|(_, cell)| *cell);
            let before = edited.unwrap_or(self.cells[*key as usize]);
            if !fits(op.results.get(at).copied().unwrap_or(Observed::Unknown), before, exact) {
                return None;
            }
            match effect {
                Effect::Put(value) => edits.push((*key, put(before, *value, revision))),
                Effect::Delete if before.is_present() => edits.push((*key, Cell::NONE)),
                Effect::Get | Effect::Delete => {}
            }
        }
        let after = self.revision + u64::from(!edits.is_empty());
        (!exact || op.revision.is_none_or(|reported| reported == after)).then_some(guessed)
    }
}

fn put(before: Cell, value: Value, revision: u64) -> Cell {
    let created = if before.is_present() { before.created } else { revision };
    Cell { value, version: before.version.saturating_add(1), created, modified: revision }
}

/// Reports whether `observed` fits `cell`.
pub(super) fn fits(observed: Observed, cell: Cell, exact: bool) -> bool {
    let same = |reported: Option<u64>, is: u64| {
        reported.is_none_or(|reported| reported == is || is == HIDDEN)
    };
    match observed {
        Observed::Unknown => true,
        Observed::Absent => !cell.is_present(),
        Observed::Present { value, modified, created, version } => {
            cell.is_present()
                && value.is_none_or(|value| value == cell.value)
                && (!exact
                    || same(modified, cell.modified)
                        && same(created, cell.created)
                        && same(version, cell.version))
        }
    }
}

/// Reports whether `check` holds for `cell`; `None` if that cannot be known.
fn holds(check: &Check, cell: Cell) -> Option<bool> {
    let known = |is: u64, wanted: u64| (is != HIDDEN).then(|| check.relation.holds(&is, &wanted));
    match check.operand {
        Compared::Value(value) => {
            Some(cell.is_present() && check.relation.holds(&cell.value, &value))
        }
        Compared::Version(0) if cell.is_present() => {
            Some(!matches!(check.relation, axon_core::Relation::Equal | axon_core::Relation::Less))
        }
        Compared::Version(version) => known(cell.version, version),
        Compared::Created(revision) => known(cell.created, revision),
        Compared::Modified(revision) => known(cell.modified, revision),
    }
}
