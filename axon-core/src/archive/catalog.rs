//! What an archive holds, and what is derived from that: the restorable windows, and the work that
//! is due. There is no I/O here.
//!
//! A restore loads a *base*, a snapshot of the state, and replays the log after it. The *head* says
//! where that log ends, and lists its *gaps*: entries that were purged before they were archived. A
//! *window* is a span in which every moment can be restored.

use super::objects::{Base, Head, Point, Verification};
use crate::status::ArchiveWindow;
use std::time::Duration;

/// A base is also due when the log after the last one is larger than both this and that base, so
/// that a restore stays short.
const LOG_BYTES_MIN: u64 = 1 << 30;
/// When this many bases in a row have failed their verification, another one is unlikely to help.
const FAILURES_MAX: usize = 3;

#[derive(Debug, Clone, Default)]
pub(super) struct Catalog {
    pub(super) head: Head,
    /// Oldest first.
    pub(super) bases: Vec<Base>,
}

impl Catalog {
    /// Returns the last state that the log after `base` leads to: the one before the next gap, or
    /// the newest.
    pub(super) fn end_of(&self, base: &Base) -> Point {
        let gap = self.head.gaps.iter().find(|gap| gap.to.index > base.point.index);
        let end = gap.map_or(self.head.point, |gap| gap.from);

        // A base inside a gap, or beyond the last known state, leads only to itself.
        if end.index < base.point.index { base.point } else { end }
    }

    /// Returns what can be restored, unless verifications have found otherwise. Oldest first.
    pub(super) fn windows(&self) -> Vec<ArchiveWindow> {
        struct Span {
            from: Point,
            to: Point,
        }

        // From the newest base back, each one extends the last span if its log reaches that far.
        let mut spans: Vec<Span> = Vec::new();
        for base in self.bases.iter().rev().filter(|base| !base.is_damaged()) {
            let damaged_after = base.failure().and_then(|failure| failure.reached);
            let end = damaged_after.unwrap_or_else(|| self.end_of(base));
            match spans.last_mut() {
                Some(span) if end.index >= span.from.index => span.from = base.point,
                _ => spans.push(Span { from: base.point, to: end }),
            }
        }

        let window = |span: Span| ArchiveWindow { from: span.from.into(), to: span.to.into() };
        spans.into_iter().rev().map(window).collect()
    }

    /// Returns the base from which the newest state is restored; `None` if a gap or damage calls
    /// for a new one.
    pub(super) fn current_base(&self) -> Option<&Base> {
        // It must be at the newest index, which several bases may share, and not before a gap.
        let newest = self.bases.last()?.point.index;
        let start = self.head.gaps.last().map_or(newest, |gap| gap.to.index.max(newest));
        self.bases.iter().rfind(|base| base.point.index >= start && base.failure().is_none())
    }

    /// Reports whether a new base should be uploaded. `interval` is the usual time between two.
    pub(super) fn is_base_due(&self, interval: Duration) -> bool {
        let is_old = |base: &Base| self.head.point.since(&base.point) >= interval;
        let Some(base) = self.current_base() else {
            // No base is usable. After repeated failures, try again only once in each interval.
            let failures = self.bases.iter().rev().take_while(|base| base.failure().is_some());
            return failures.count() < FAILURES_MAX || self.bases.last().is_some_and(is_old);
        };

        let log_bytes = self.head.log_bytes.saturating_sub(base.log_bytes);
        is_old(base) || log_bytes > base.disk_bytes.max(LOG_BYTES_MIN)
    }

    /// Returns the newest base whose verification is due, and the state that it must lead to.
    ///
    /// A base is verified when it is new, and again when the log after it has ended at the next
    /// base or at a gap. The newest base, and one that has failed, are also verified after each
    /// `interval`.
    pub(super) fn due_verification(
        &self,
        interval: Duration,
        now_millis: u64,
    ) -> Option<(Base, Point)> {
        let mut next_base: Option<Point> = None;
        for base in self.bases.iter().rev() {
            let end_of_log = self.end_of(base);
            let end = match next_base {
                Some(next) if next.index < end_of_log.index => next,
                _ => end_of_log,
            };

            let is_due = match &base.verification {
                None => true,
                // An older base that has passed: its log may have grown since.
                Some(Verification { reached: Some(reached), error: None, .. })
                    if next_base.is_some() =>
                {
                    reached.index < end.index
                }
                // The newest base, or one that has failed. The time may be from another replica's
                // clock, and so in the future.
                Some(last) => {
                    Duration::from_millis(now_millis.abs_diff(last.wall_millis)) >= interval
                }
            };
            if is_due {
                return Some((base.clone(), end));
            }

            if !base.is_damaged() {
                next_base = Some(base.point);
            }
        }
        None
    }

    /// Returns the newest verified base that is older than `retention`. Nothing older is needed.
    pub(super) fn oldest_needed(&self, retention: Duration) -> Option<&Base> {
        let is_old = |base: &Base| self.head.point.since(&base.point) >= retention;
        self.bases.iter().rfind(|base| is_old(base) && base.success().is_some())
    }

    /// Returns when a verification last succeeded.
    pub(super) fn verified_millis(&self) -> Option<u64> {
        self.bases.iter().filter_map(|base| Some(base.success()?.wall_millis)).max()
    }
}
