//! The index in memory that locates each entry of the log, at a cost of eight bytes an entry.
//!
//! Recovery and the writer build it with the same methods. It contains only durable changes.
//!
//! * The entries have no gaps, from the purge point to the last one. Only
//!   damage may have cost the oldest ones.
//! * Segments are removed oldest first, once all their entries are purged; the newest one stays.
//! * While a segment is in the index, its file is not recycled.

use super::record;
use super::segment::Segment;
use crate::error::StorageError;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

/// The bounds of a log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct LogBounds {
    /// The last purged index.
    pub purged: Option<u64>,
    /// The required index of the next entry; `None` if it may have any.
    pub next: Option<u64>,
}

impl LogBounds {
    /// Adds an entry. Fails if its index is not the next one.
    pub(crate) fn append(&mut self, index: u64) -> Result<(), String> {
        if let Some(next) = self.next
            && next != index
        {
            return Err(format!("got entry {index}, expected entry {next}"));
        }

        self.next = Some(index.saturating_add(1));
        Ok(())
    }

    /// Removes the entries after `last`; all of them if it is `None`.
    pub(crate) fn truncate_after(&mut self, last: Option<u64>) {
        // A truncation never reaches below the purge point.
        let lowest = self.purged.map(|purged| purged.saturating_add(1));
        self.next = match (last, self.next) {
            (Some(last), Some(next)) => Some(next.min(last.saturating_add(1))).max(lowest),
            (Some(_), None) => None,
            (None, _) => lowest,
        };
    }

    /// Removes the entries up to `upto`.
    pub(crate) fn purge(&mut self, upto: u64) {
        self.purged = self.purged.max(Some(upto));
        self.next = self.next.max(Some(upto.saturating_add(1)));
    }
}

/// The location of an entry's record in its segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct EntryLocation {
    pub offset: u32,
    /// The size of the record, without padding.
    pub bytes: u32,
}

impl EntryLocation {
    /// Returns the offset after the record, without padding.
    pub(super) fn end(self) -> usize {
        self.offset as usize + self.bytes as usize
    }
}

/// Consecutive entries of one segment.
pub(super) struct EntryRun {
    pub segment: Arc<Segment>,
    /// The log index of the first location.
    pub first: u64,
    pub locations: Vec<EntryLocation>,
}

/// The locations of all entries.
#[derive(Default)]
pub(super) struct EntryIndex {
    /// All segments, with their entries.
    pub segments: VecDeque<EntryRun>,
    pub bounds: LogBounds,
    /// Why entries may be missing between the purge point and the first one.
    damage: Option<StorageError>,
}

impl EntryRun {
    /// Returns the index after its last entry.
    fn end(&self) -> u64 {
        self.first.saturating_add(self.locations.len() as u64)
    }

    /// Returns the indexes of the entries that are not purged.
    fn live(&self, purged: Option<u64>) -> Range<u64> {
        let lowest = purged.map_or(0, |purged| purged.saturating_add(1));
        self.first.max(lowest)..self.end()
    }
}

impl EntryIndex {
    /// Adds a segment, which becomes the newest one.
    pub(super) fn add_segment(&mut self, segment: Arc<Segment>) {
        let follows = self.segments.back().is_none_or(|newest| newest.segment.id + 1 == segment.id);
        assert!(follows, "segment ids are not consecutive");
        self.segments.push_back(EntryRun { segment, first: 0, locations: Vec::new() });
    }

    /// Adds an entry to the newest segment. Fails if its index is not the next one.
    pub(super) fn append(&mut self, index: u64, location: EntryLocation) -> Result<(), String> {
        self.bounds.append(index)?;

        let newest = self.segments.back_mut().ok_or("there is no segment")?;
        if newest.locations.is_empty() {
            newest.first = index;
        }
        newest.locations.push(location);
        Ok(())
    }

    /// Removes the entries after `last`.
    pub(super) fn truncate_after(&mut self, last: Option<u64>) {
        self.bounds.truncate_after(last);

        let end = self.bounds.next.unwrap_or(0);
        for run in &mut self.segments {
            run.locations.truncate(end.saturating_sub(run.first) as usize);
        }
    }

    /// Removes the entries up to `upto`.
    pub(super) fn purge(&mut self, upto: u64) {
        self.bounds.purge(upto);

        // The purge point may be beyond the last entry. The next entry then does not continue the
        // newest run, and would get the wrong position in it unless the run starts anew.
        if self.last().is_none() {
            for run in &mut self.segments {
                run.locations.clear();
            }
        }
    }

    /// Continues at the index `next` after damaged groups. Forgets all entries so far, because these
    /// groups may have truncated them.
    pub(super) fn skip_damage(&mut self, next: Option<u64>, damage: StorageError) {
        for run in &mut self.segments {
            run.locations.clear();
        }
        self.bounds.next = next;
        self.damage = Some(damage);
    }

    /// Returns the last entry that is lost to damage and not purged, with that damage.
    pub(super) fn last_lost(&self) -> Option<(u64, &StorageError)> {
        let damage = self.damage.as_ref()?;
        let last = self.first().or(self.bounds.next)?.checked_sub(1)?;
        (Some(last) > self.bounds.purged).then_some((last, damage))
    }

    /// Removes the oldest segments whose entries are all purged, and returns them.
    pub(super) fn drop_purged(&mut self) -> Vec<Arc<Segment>> {
        // Otherwise recovery would take the removed segments for lost ones, and fail.
        if !self.starts_at_purge_point() {
            return Vec::new();
        }

        let purged = self.bounds.purged;
        let is_purged = |oldest: &mut EntryRun| oldest.live(purged).is_empty();
        let mut dropped = Vec::new();
        while self.segments.len() > 1
            && let Some(oldest) = self.segments.pop_front_if(is_purged)
        {
            dropped.push(oldest.segment);
        }

        assert!(self.starts_at_purge_point(), "a dropped segment has live entries");
        dropped
    }

    /// Reports whether there is a purge point, and the index has every entry after it.
    pub(super) fn starts_at_purge_point(&self) -> bool {
        let Some(purged) = self.bounds.purged else { return false };

        let first = purged.saturating_add(1);
        match self.bounds.next {
            Some(next) if next > first => {
                self.first() == Some(first) && self.last() == Some(next - 1)
            }
            // No entry follows the purge point.
            _ => true,
        }
    }

    /// Returns the index of the first entry.
    pub(super) fn first(&self) -> Option<u64> {
        let mut live = self.segments.iter().map(|run| run.live(self.bounds.purged));
        live.find(|live| !live.is_empty()).map(|live| live.start)
    }

    /// Returns the index of the last entry.
    pub(super) fn last(&self) -> Option<u64> {
        let mut live = self.segments.iter().rev().map(|run| run.live(self.bounds.purged));
        live.find(|live| !live.is_empty()).map(|live| live.end - 1)
    }

    /// Returns the locations of the entries of `range`: the first one, and as many more as fit into
    /// `bytes_max`.
    pub(super) fn locate(&self, range: &Range<u64>, bytes_max: usize) -> Vec<EntryRun> {
        let mut runs = Vec::new();
        let mut bytes = 0;

        for run in &self.segments {
            let live = run.live(self.bounds.purged);
            let first = live.start.max(range.start);
            let end = live.end.min(range.end);
            if first >= end {
                continue;
            }
            let wanted = &run.locations[(first - run.first) as usize..(end - run.first) as usize];

            let mut fitting = 0;
            for location in wanted {
                bytes += record::entry_payload_bytes(location.bytes as usize);
                let is_first_entry = runs.is_empty() && fitting == 0;
                if bytes > bytes_max && !is_first_entry {
                    break;
                }
                fitting += 1;
            }

            if fitting > 0 {
                let locations = wanted[..fitting].to_vec();
                runs.push(EntryRun { segment: Arc::clone(&run.segment), first, locations });
            }
            if fitting < wanted.len() {
                break;
            }
        }
        runs
    }

    /// Reports whether the index still has every segment of `runs`.
    pub(super) fn has_segments_of(&self, runs: &[EntryRun]) -> bool {
        let has_segment = |id| self.segments.iter().any(|run| run.segment.id == id);
        runs.iter().all(|run| has_segment(run.segment.id))
    }

    /// Returns the size of all segments.
    pub(super) fn disk_bytes(&self) -> u64 {
        self.segments.iter().map(|run| run.segment.capacity).sum()
    }
}
