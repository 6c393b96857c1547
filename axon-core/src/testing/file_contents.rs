//! The contents of a file on a faulty disk: what was written, what is durable, and what a crash
//! leaves.

use super::occupancy::Occupancy;
use super::rng::Rng;
use std::collections::BTreeSet;
use std::ops::Range;

/// The unit at which a crash tears writes.
const SECTOR_BYTES: usize = 512;

/// The contents of a file.
#[derive(Clone, Default)]
pub(super) struct FileContents {
    /// What a read returns.
    pub now: Vec<u8>,
    /// What survives every crash.
    pub durable: Vec<u8>,
    /// The changes that the next sync applies to `durable`, in order.
    unsynced: Vec<FileOp>,
    pub occupied: Occupancy,
    /// The length that was allocated. `now` reaches it only with the next write.
    pub allocated: u64,
}

/// A change of a file.
#[derive(Clone)]
pub(super) enum FileOp {
    Write { offset: usize, bytes: Vec<u8> },
    Length(u64),
}

impl FileOp {
    fn apply_to(&self, file: &mut Vec<u8>) {
        match self {
            Self::Write { offset, bytes } => {
                let end = offset + bytes.len();
                if file.len() < end {
                    resize(file, end);
                }
                file[*offset..end].copy_from_slice(bytes);
            }
            Self::Length(len) => resize(file, *len as usize),
        }
    }

    /// Returns the numbers of the sectors that it writes to.
    fn sectors(&self) -> Range<usize> {
        match self {
            Self::Write { offset, bytes } => {
                offset / SECTOR_BYTES..(offset + bytes.len()).div_ceil(SECTOR_BYTES)
            }
            Self::Length(_) => 0..0,
        }
    }

    /// Applies only the part that it writes to `sector`, as far as `file` reaches.
    fn apply_to_sector(&self, sector: usize, file: &mut [u8]) {
        let Self::Write { offset, bytes } = self else { return };

        let start = (sector * SECTOR_BYTES).max(*offset);
        let end = ((sector + 1) * SECTOR_BYTES).min(offset + bytes.len()).min(file.len());
        if start < end {
            file[start..end].copy_from_slice(&bytes[start - offset..end - offset]);
        }
    }
}

impl FileContents {
    /// Creates a file whose `bytes` are durable.
    pub(super) fn synced(bytes: Vec<u8>, mut occupied: Occupancy) -> Self {
        occupied.truncate(bytes.len() as u64);
        Self { now: bytes.clone(), durable: bytes, occupied, ..Self::default() }
    }

    /// Makes a change, which is not durable yet.
    pub(super) fn apply(&mut self, change: FileOp) {
        change.apply_to(&mut self.now);
        match &change {
            FileOp::Write { offset, bytes } => {
                self.occupied.fill(&(*offset as u64..(offset + bytes.len()) as u64));
            }
            FileOp::Length(len) => self.occupied.truncate(*len),
        }
        self.unsynced.push(change);
    }

    /// Makes the unsynced changes durable.
    pub(super) fn sync(&mut self) {
        for change in self.unsynced.drain(..) {
            change.apply_to(&mut self.durable);
        }
    }

    /// Forgets the unsynced changes. Reads still return them, but they never become durable.
    pub(super) fn fail_sync(&mut self) {
        self.unsynced.clear();
    }

    /// Returns the contents after a crash. The length and each sector are, independently, in one of
    /// their states since the last sync.
    pub(super) fn after_crash(&self, fate: Unsynced, rng: &mut Rng) -> Vec<u8> {
        let resizes = fate.written_count(self.unsynced.len(), rng);
        let mut file = self.durable.clone();
        resize(&mut file, self.len_after(resizes));

        let sectors: BTreeSet<usize> = self.unsynced.iter().flat_map(FileOp::sectors).collect();
        for sector in sectors {
            let touches_sector = |change: &&FileOp| change.sectors().contains(&sector);
            let writes: Vec<&FileOp> = self.unsynced.iter().filter(touches_sector).collect();

            let written = fate.written_count(writes.len(), rng);
            for write in &writes[..written] {
                write.apply_to_sector(sector, &mut file);
            }
        }
        file
    }

    /// Returns the length of the file after the first `count` unsynced changes.
    fn len_after(&self, count: usize) -> usize {
        let mut len = self.durable.len();
        for change in &self.unsynced[..count] {
            len = match change {
                FileOp::Write { offset, bytes } => len.max(offset + bytes.len()),
                FileOp::Length(new_len) => *new_len as usize,
            };
        }
        len
    }
}

/// Truncates `bytes`, or extends it with zeros. Without optimization, `Vec::resize` takes half the
/// time of a test.
fn resize(bytes: &mut Vec<u8>, len: usize) {
    bytes.truncate(len);
    bytes.append(&mut vec![0; len - bytes.len()]);
}

/// What happens to unsynced changes in a crash.
#[derive(Clone, Copy)]
pub(super) enum Unsynced {
    /// None of them reach the disk.
    Lost,
    /// All of them do.
    Written,
    /// Some do.
    Torn,
}

impl Unsynced {
    pub(super) fn draw(rng: &mut Rng) -> Self {
        match rng.below(4) {
            0 => Self::Lost,
            1 => Self::Written,
            _ => Self::Torn,
        }
    }

    /// Returns how many of `changes` consecutive changes reached the disk.
    pub(super) fn written_count(self, changes: usize, rng: &mut Rng) -> usize {
        match self {
            Self::Lost => 0,
            Self::Written => changes,
            Self::Torn => rng.below(changes as u64 + 1) as usize,
        }
    }
}
