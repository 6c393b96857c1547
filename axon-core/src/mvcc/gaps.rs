//! The rows as commands read them: a run of deleted rows is walked through only once.
//!
//! A deleted row stays in an overlay until a checkpoint, and a scan must step over it. The meter cannot
//! charge for that, because replicas make their checkpoints at different times. So one delete would
//! make any number of cheap scans slow. Instead, scans remember the gaps that they find, and jump over
//! them from then on: the work is bounded by the deletes, which have paid for it.

use super::merge::{Layers, Merge};
use crate::machine::ReadRows;
use crate::storage::{Result, Row, Space};
use bytes::Bytes;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Bound;

/// A shorter run is stepped through faster than a scan is opened.
const RUN_MIN: usize = 8;
/// So many bytes of a key count as another step.
const STEP_BYTES: usize = 128;

/// Ranges of keys that have no row. They do not overlap.
#[derive(Default)]
pub(super) struct Gaps {
    /// For each space, the end of each gap (excluded) by its start (included).
    by_space: RefCell<[BTreeMap<Bytes, Bytes>; Space::ALL.len()]>,
}

impl Gaps {
    /// Records that there is a row under `key` from now on.
    pub(super) fn fill(&mut self, space: Space, key: &Bytes) {
        let Some((start, end)) = self.around(space, key) else { return };

        let gaps = &mut self.by_space.get_mut()[space.place()];
        gaps.insert(start, key.clone());

        let after = successor(key);
        if after < end {
            gaps.insert(after, end);
        }
    }

    /// Returns the start and the end of the gap that has `key`.
    fn around(&self, space: Space, key: &Bytes) -> Option<(Bytes, Bytes)> {
        let gaps = &self.by_space.borrow()[space.place()];
        let (start, end) = gaps.range::<Bytes, _>(..=key).next_back()?;
        (key < end).then(|| (start.clone(), end.clone()))
    }

    /// Records a gap, which replaces those that start in it.
    fn add(&self, space: Space, start: Bytes, end: Bytes) {
        let gaps = &mut self.by_space.borrow_mut()[space.place()];
        gaps.extract_if(start.clone()..end.clone(), |_, _| true).for_each(drop);
        gaps.insert(start, end);
    }
}

/// Returns the first key after `key`.
pub(super) fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

/// The current rows, for commands.
pub(super) struct CommandRows<'a> {
    pub layers: Layers<'a>,
    pub gaps: &'a Gaps,
}

impl ReadRows for CommandRows<'_> {
    fn get(&self, space: Space, key: &Bytes) -> Result<Option<Bytes>> {
        self.layers.get(space, key)
    }

    fn scan(
        &self,
        space: Space,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
    ) -> Result<Box<dyn Iterator<Item = Result<Row>> + '_>> {
        let merge = self.layers.scan(space, start, end, false)?;
        let end = end.map(Bytes::copy_from_slice);
        let mut scan = Scan { layers: self.layers, gaps: self.gaps, space, end, merge };
        Ok(Box::new(std::iter::from_fn(move || scan.next_row().transpose())))
    }
}

struct Scan<'a> {
    layers: Layers<'a>,
    gaps: &'a Gaps,
    space: Space,
    end: Bound<Bytes>,
    merge: Merge<'a>,
}

impl Scan<'_> {
    fn next_row(&mut self) -> Result<Option<Row>> {
        // The gap since the last row, and the steps that it took.
        let mut gap: Option<(Bytes, Bytes)> = None;
        let mut steps = 0;

        let found = loop {
            let key = match self.merge.next().transpose()? {
                Some((key, None)) => key,
                Some((key, Some(row))) => break Some((key, row)),
                None => break None,
            };

            let (start, end) = if let Some((start, end)) = self.gaps.around(self.space, &key) {
                let scan_end = self.end.as_ref().map(AsRef::as_ref);
                self.merge =
                    self.layers.scan(self.space, Bound::Included(&end), scan_end, false)?;

                // Together with any other step, a jump is worth recording.
                steps += RUN_MIN - 1;
                (start, end)
            } else {
                steps += 1 + key.len() / STEP_BYTES;
                (key.clone(), successor(&key))
            };
            gap = Some((gap.map_or(start, |(first_start, _)| first_start), end));
        };

        if let Some((start, end)) = gap
            && steps >= RUN_MIN
        {
            self.gaps.add(self.space, start, end);
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::machine::Change;
    use crate::mvcc::{base, overlay::Overlay};
    use crate::storage::StateStore;
    use crate::storage::memory::MemState;
    use proptest::collection::vec;
    use proptest::prelude::*;

    /// Every other key is the successor of the one before it.
    fn key(number: u8) -> Bytes {
        Bytes::copy_from_slice(&[number / 2, 0][..=usize::from(number % 2)])
    }

    proptest! {
        #[test]
        fn a_scan_that_jumps_finds_the_same_rows(steps in vec((0..4_u8, 0..60_u8, 0..40_u8), 1..60)) {
            let (base, _) = base::load(MemState::new().view().unwrap(), false, 0).unwrap();
            let active = Overlay::default();
            let mut gaps = Gaps::default();
            let mut sequence = 0;

            for (kind, first, count) in steps {
                let (numbers, new) = match kind {
                    0 => (first..first + count, None),
                    1 => (first..first + 1, Some(Bytes::new())),
                    _ => (0..0, None),
                };
                for key in numbers.map(key) {
                    if new.is_some() {
                        gaps.fill(Space::Sessions, &key);
                    }
                    sequence += 1;
                    active.insert(Change { space: Space::Sessions, key, old: None, new: new.clone() }, sequence);
                }

                let layers = Layers { active: &active, sequence, frozen: None, base: &base };
                let bounds = [key(count), key(count + first)];
                let scan = |rows: &dyn ReadRows| -> Vec<_> {
                    rows.scan(Space::Sessions, Bound::Included(&bounds[0]), Bound::Excluded(&bounds[1])).unwrap().collect()
                };
                prop_assert_eq!(scan(&CommandRows { layers, gaps: &gaps }), scan(&layers));
            }
        }
    }
}
