//! The space that a sparse file takes on a simulated disk.

use std::collections::BTreeSet;
use std::ops::Range;

const BLOCK: u64 = 4 << 10;

/// The parts of a file that were written or allocated.
#[derive(Clone, Default)]
pub(super) struct Occupancy {
    /// The end of the last such part.
    end: u64,
    /// The numbers of the whole blocks before it that were neither.
    holes: BTreeSet<u64>,
}

impl Occupancy {
    /// Returns the bytes that the file takes.
    pub(super) fn bytes(&self) -> u64 {
        self.end - BLOCK * self.holes.len() as u64
    }

    /// Returns by how many bytes [`fill`](Self::fill) would raise [`bytes`](Self::bytes).
    pub(super) fn growth(&self, range: &Range<u64>) -> u64 {
        let filled_holes = self.holes.range(touched_blocks(range)).count() as u64;
        let new_holes = self.skipped_blocks(range).count() as u64;
        range.end.saturating_sub(self.end) + BLOCK * filled_holes - BLOCK * new_holes
    }

    /// Records that `range` is written or allocated.
    pub(super) fn fill(&mut self, range: &Range<u64>) {
        self.holes.extend(self.skipped_blocks(range));
        self.holes.extract_if(touched_blocks(range), |_| true).for_each(drop);
        self.end = self.end.max(range.end);
    }

    /// Releases what lies after `len`.
    pub(super) fn truncate(&mut self, len: u64) {
        self.end = self.end.min(len);
        self.holes.split_off(&(self.end / BLOCK));
    }

    /// Returns the whole blocks between the end and `range`.
    fn skipped_blocks(&self, range: &Range<u64>) -> Range<u64> {
        self.end.div_ceil(BLOCK)..range.start / BLOCK
    }
}

/// Returns the numbers of the blocks that `range` overlaps.
fn touched_blocks(range: &Range<u64>) -> Range<u64> {
    range.start / BLOCK..range.end.div_ceil(BLOCK)
}
