//! When revisions were made: finds the revision that is as old as a given age.
//!
//! This is a sparse list of samples, which is a function of the log alone.
//!
//! * Samples are at least [`SPACING_MIN`] apart, and at least a [`SPAN_SHARE`]th of the span that
//!   the list covered when they were taken. So the longer the history, the sparser the list, and
//!   every age finds a sample that is hardly older.
//! * No two samples have the same revision.
//! * There are at most [`SAMPLES_MAX`] samples. Beyond that, every second one is dropped.

use super::clock::ClusterTime;
use super::corrupt;
use super::rows::{RowReader, put_varint};
use crate::storage::Result;
use crate::types::Revision;
use bytes::BytesMut;
use std::sync::Arc;
use std::time::Duration;

/// The shortest cluster time between two samples.
pub const SPACING_MIN: Duration = Duration::from_secs(1);
/// The shortest time between two samples, as a part of the time since the oldest one.
pub const SPAN_SHARE: u32 = 256;
/// The most samples that are stored.
pub const SAMPLES_MAX: usize = 512;

/// Samples of cluster time, each with the newest revision at that time; oldest first. Cheap to
/// clone.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RevisionTimes(Arc<Vec<(ClusterTime, Revision)>>);

impl RevisionTimes {
    /// Records that `revision` is the newest at `now`.
    pub fn record(&mut self, now: ClusterTime, revision: Revision) {
        if !self.is_sample_due(now, revision) {
            return;
        }

        let samples = Arc::make_mut(&mut self.0);
        if samples.len() >= SAMPLES_MAX {
            // Keep every second sample, beginning with the oldest.
            let mut keep = false;
            samples.retain(|_| {
                keep = !keep;
                keep
            });
        }
        samples.push((now, revision));
    }

    fn is_sample_due(&self, now: ClusterTime, revision: Revision) -> bool {
        let Some(&(first_at, _)) = self.0.first() else { return true };
        let (last_at, last_revision) = self.0[self.0.len() - 1];

        let spacing = now.since(last_at);
        let is_early = spacing < SPACING_MIN || spacing < now.since(first_at) / SPAN_SHARE;
        !is_early && last_revision != revision
    }

    /// Returns the newest revision known to be older than `age` at `now`.
    #[must_use]
    pub fn older_than(&self, age: Duration, now: ClusterTime) -> Option<Revision> {
        let old = self.0.partition_point(|(at, _)| now.since(*at) >= age);
        self.0[..old].last().map(|(_, revision)| *revision)
    }

    /// Drops the samples below `revision`, except the newest of them.
    pub fn drop_below(&mut self, revision: Revision) {
        let below = self.0.partition_point(|(_, sampled)| *sampled < revision);
        Arc::make_mut(&mut self.0).drain(..below.saturating_sub(1));
    }

    /// Appends the number of samples, and then each as its distance from the previous one.
    pub(super) fn encode(&self, out: &mut BytesMut) {
        put_varint(out, self.0.len() as u64);

        let mut previous_millis = 0;
        let mut previous_revision = 0;
        for (at, revision) in self.0.iter() {
            put_varint(out, at.millis() - previous_millis);
            put_varint(out, revision.0 - previous_revision);
            previous_millis = at.millis();
            previous_revision = revision.0;
        }
    }

    pub(crate) fn decode(reader: &mut RowReader) -> Result<Self> {
        let out_of_range = || corrupt("revision times", "out of range");
        let count = reader.varint()?;
        if count > SAMPLES_MAX as u64 {
            return Err(out_of_range());
        }

        let mut samples = Vec::with_capacity(count as usize);
        let mut millis = 0_u64;
        let mut revision = 0_u64;
        for _ in 0..count {
            millis = millis.checked_add(reader.varint()?).ok_or_else(out_of_range)?;
            revision = revision.checked_add(reader.varint()?).ok_or_else(out_of_range)?;
            samples.push((ClusterTime::at(millis), Revision(revision)));
        }
        Ok(Self(Arc::new(samples)))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use bytes::BufMut;

    fn at(seconds: u64) -> ClusterTime {
        ClusterTime::at(seconds * 1000)
    }

    #[test]
    fn finds_the_newest_revision_that_is_older_than_an_age() {
        let mut samples = RevisionTimes::default();
        for second in 0..100 {
            samples.record(at(second), Revision(second * 10));
            samples.record(ClusterTime::at(second * 1000 + 999), Revision(second * 10 + 9));
        }

        let old = |age| samples.older_than(Duration::from_secs(age), at(100));
        assert_eq!(old(10), Some(Revision(900)));
        assert_eq!(old(100), Some(Revision(0)));
        assert_eq!(old(101), None);
    }

    /// One revision a second for days. The revision found is never too young, and hardly older
    /// than the age, whether the history is compacted meanwhile or not.
    #[test]
    fn stays_precise_however_long_writes_continue() {
        for (age, compacts) in [(2, true), (60, true), (3_600, true), (60_000, true), (9, false)] {
            let mut samples = RevisionTimes::default();
            let mut compacted = 0;
            for second in 0..300_000 {
                samples.record(at(second), Revision(second));
                assert!(samples.0.len() <= SAMPLES_MAX);

                let Some(old) = samples.older_than(Duration::from_secs(age), at(second)) else {
                    assert!(second < age);
                    continue;
                };

                let found_age = second - old.0;
                assert!(found_age >= age, "{found_age} s at {second}");
                let span = if compacts { age } else { second };
                let late = found_age - age;
                assert!(late <= 2 + span / 100, "{late} s late of {age} at {second}");

                if compacts && old.0 > compacted {
                    compacted = old.0;
                    samples.drop_below(old);
                }
            }
        }
    }

    #[test]
    fn an_unchanged_revision_is_sampled_once() {
        let mut samples = RevisionTimes::default();
        for second in 0..100 {
            samples.record(at(second), Revision(7));
        }
        assert_eq!(*samples.0, [(at(0), Revision(7))]);
    }

    #[test]
    fn samples_are_bounded_and_survive_encoding() {
        let mut samples = RevisionTimes::default();
        for second in 0..10_000 {
            samples.record(at(second), Revision(second));
        }
        assert!(samples.0.len() <= SAMPLES_MAX);
        assert_eq!(samples.0[0], (at(0), Revision(0)), "the oldest one remains");

        let mut out = BytesMut::new();
        out.put_u8(1);
        samples.encode(&mut out);
        let mut reader = RowReader::new("revision times", &out.freeze(), 1).unwrap();
        assert_eq!(RevisionTimes::decode(&mut reader).unwrap(), samples);

        let last = *samples.0.last().unwrap();
        samples.drop_below(last.1);
        assert_eq!(samples.0.len(), 2, "the newest sample below may still be needed");
        assert_eq!(samples.0[1], last);
    }
}
