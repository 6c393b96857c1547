//! The wall clock in the log, from which revisions get their times.
//!
//! The leader stamps its wall clock into each entry, and a revision gets the highest stamp so far.
//! So times never decrease, and the revision of a time can be found by bisection. A clock that is
//! behind has no effect. But if all clocks jump into the future and return, every later revision
//! would stay in the future. Therefore:
//!
//! * Forward jumps are detected by comparing the wall clock with cluster time. Downtime looks like
//!   a jump, too.
//! * The clock may go back, but only to undo a jump of about that size.
//! * The revisions in between keep their rows. A correction caps the time that is read from them.
//!
//! [Cluster time](super::clock) is the other clock in the log. It never jumps, and advances only
//! while there is a leader.

use super::corrupt;
use super::rows::{RowReader, put_varint};
use crate::storage::Result;
use crate::types::Revision;
use bytes::BytesMut;
use std::sync::Arc;

/// Smaller differences come from the clocks of different leaders, and from elections.
pub(crate) const JUMP_MILLIS_MIN: u64 = 5_000;
/// The most jumps that are stored. Beyond that, the smallest is dropped.
const JUMPS_MAX: usize = 8;
/// The most corrections that are stored. Beyond that, the oldest two become one.
const CORRECTIONS_MAX: usize = 16;

/// The time of the next revision, and the corrections of earlier ones. Times are milliseconds since
/// 1970. Cheap to clone.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WallClock {
    millis: u64,
    /// The sizes of the jumps that were not undone, largest first.
    jumps: Arc<Vec<u64>>,
    /// Sorted by revision and by time.
    corrections: Arc<Vec<Correction>>,
}

/// No revision up to this one was made after this time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Correction {
    revision: Revision,
    millis: u64,
}

impl WallClock {
    /// Returns a clock without a past.
    pub(crate) fn at(millis: u64) -> Self {
        Self { millis, ..Self::default() }
    }

    /// Returns the time of the next revision.
    #[must_use]
    pub const fn millis(&self) -> u64 {
        self.millis
    }

    /// Advances to the `stamp` of an entry, which was made `elapsed` milliseconds of cluster time
    /// after the previous one. The store is at `revision`.
    pub(super) fn advance(&mut self, stamp: u64, elapsed: u64, revision: Revision) {
        let expected = self.millis.saturating_add(elapsed);

        let ahead = stamp.saturating_sub(expected);
        let is_first_stamp = self.millis == 0;
        if ahead >= JUMP_MILLIS_MIN && !is_first_stamp {
            self.add_jump(ahead);
        }

        let is_back = self.millis.saturating_sub(stamp) >= JUMP_MILLIS_MIN;
        if is_back && self.take_jump(expected - stamp) {
            // All revisions so far were made by the time of the previous entry, which may be long
            // ago. By the clock that has returned, that was `elapsed` before `stamp`.
            self.correct(Correction { revision, millis: stamp.saturating_sub(elapsed) });
            self.millis = stamp;
        }

        self.millis = self.millis.max(stamp);
    }

    fn add_jump(&mut self, size: u64) {
        let jumps = Arc::make_mut(&mut self.jumps);
        let at = jumps.partition_point(|other| *other >= size);
        jumps.insert(at, size);
        jumps.truncate(JUMPS_MAX);
    }

    /// Removes the jump that a step of `back` milliseconds undoes. Reports whether there is one.
    fn take_jump(&mut self, back: u64) -> bool {
        // Cluster time stands still during a downtime. If the clock changes across a restart, the
        // downtime adds to a jump, and subtracts from a step back. So half of the jump is enough.
        let is_undone =
            |size: &u64| size / 2 <= back && back <= size.saturating_add(JUMP_MILLIS_MIN);
        let Some(at) = self.jumps.iter().position(is_undone) else { return false };

        Arc::make_mut(&mut self.jumps).remove(at);
        true
    }

    /// Adds a correction, which replaces the earlier ones that cap at the same time or later.
    fn correct(&mut self, correction: Correction) {
        let corrections = Arc::make_mut(&mut self.corrections);
        corrections.retain(|earlier| earlier.millis < correction.millis);
        corrections.push(correction);

        // Merge the oldest two: the earlier time then caps the revisions of both.
        if corrections.len() > CORRECTIONS_MAX {
            let second = corrections.remove(1);
            corrections[0].revision = second.revision;
        }
    }

    /// Returns the time of `revision`, whose row has the time `stored`.
    #[must_use]
    pub fn time_of(&self, revision: Revision, stored: u64) -> u64 {
        let next = self.corrections.iter().find(|correction| correction.revision >= revision);
        next.map_or(stored, |correction| stored.min(correction.millis))
    }

    /// Encodes the jumps and the corrections. The caller encodes [`millis`](Self::millis).
    pub(super) fn encode_jumps(&self, out: &mut BytesMut) {
        put_varint(out, self.jumps.len() as u64);
        for size in self.jumps.iter() {
            put_varint(out, *size);
        }

        put_varint(out, self.corrections.len() as u64);
        for correction in self.corrections.iter() {
            put_varint(out, correction.revision.0);
            put_varint(out, correction.millis);
        }
    }

    pub(crate) fn decode_jumps(&mut self, reader: &mut RowReader) -> Result<()> {
        let mut jumps = Vec::new();
        for _ in 0..read_count(reader, JUMPS_MAX)? {
            jumps.push(reader.varint()?);
        }
        self.jumps = Arc::new(jumps);

        let mut corrections = Vec::new();
        for _ in 0..read_count(reader, CORRECTIONS_MAX)? {
            let revision = Revision(reader.varint()?);
            corrections.push(Correction { revision, millis: reader.varint()? });
        }
        self.corrections = Arc::new(corrections);
        Ok(())
    }
}

fn read_count(reader: &mut RowReader, max: usize) -> Result<u64> {
    let count = reader.varint()?;
    if count > max as u64 {
        return Err(corrupt("wall clock", "too many jumps"));
    }
    Ok(count)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Makes a revision at each of the `stamps`, one second of cluster time apart, and returns
    /// their times in the end. All are in seconds.
    fn times(stamps: &[u64]) -> Vec<u64> {
        let mut clock = WallClock::default();
        let mut stored = Vec::new();
        for (revision, stamp) in (0..).zip(stamps) {
            clock.advance(stamp * 1_000, 1_000, Revision(revision));
            stored.push((Revision(revision + 1), clock.millis()));
        }
        stored
            .into_iter()
            .map(|(revision, millis)| clock.time_of(revision, millis) / 1_000)
            .collect()
    }

    #[test]
    fn the_clock_goes_back_only_to_undo_a_jump() {
        assert_eq!(times(&[100, 101, 9_000, 9_001, 104]), [100, 101, 103, 103, 104]);
        assert_eq!(times(&[100, 101, 1, 2, 104]), [100, 101, 101, 101, 104]);
        assert_eq!(times(&[100, 9_000, 1, 9_002]), [100, 9_000, 9_000, 9_002]);
        assert_eq!(times(&[100, 101, 99, 103]), [100, 101, 101, 103]);

        // A downtime neither hides an earlier jump, nor lets the clock go back by much more.
        assert_eq!(times(&[100, 9_000, 9_060, 162]), [100, 161, 161, 162]);
        assert_eq!(times(&[100, 160, 1_000_000, 900_000]), [100, 160, 1_000_000, 1_000_000]);
    }

    #[test]
    fn times_stay_sorted_after_any_number_of_corrections() {
        let stamps: Vec<u64> = (100..200).map(|now| now + 9_000 * (now % 2)).collect();
        let times = times(&stamps);
        assert!(times.is_sorted(), "{times:?}");
        assert_eq!(times[98], 198);
    }
}
