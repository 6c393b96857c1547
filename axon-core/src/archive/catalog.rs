//! What an archive holds, and what is derived from that: the restorable windows, and the work that
//! is due. There is no I/O here.
//!
//! A restore loads a base backup and replays the log after it. That log has gaps where entries were
//! purged before they were archived.

use super::objects::{BaseBackup, Head, Point, Verification};
use crate::status::ArchiveWindow;
use std::time::Duration;

/// A base backup is also due when the log after the last one is larger than both this and that base
/// backup, so that a restore stays short.
const LOG_BYTES_MIN: u64 = 1 << 30;
/// When this many base backups in a row have failed their verification, another one is unlikely to
/// help.
const FAILURES_MAX: usize = 3;

#[derive(Debug, Clone, Default)]
pub(super) struct Catalog {
    pub(super) head: Head,
    /// Oldest first.
    pub(super) backups: Vec<BaseBackup>,
}

impl Catalog {
    /// Returns the last state that the log after `backup` leads to: the one before the next gap, or
    /// the newest.
    pub(super) fn end_of(&self, backup: &BaseBackup) -> Point {
        let gap = self.head.gaps.iter().find(|gap| gap.to.index > backup.point.index);
        let end = gap.map_or(self.head.point, |gap| gap.from);

        // A base backup inside a gap, or beyond the last known state, leads only to itself.
        if end.index < backup.point.index { backup.point } else { end }
    }

    /// Returns what can be restored, unless verifications have found otherwise. Oldest first.
    pub(super) fn windows(&self) -> Vec<ArchiveWindow> {
        struct RestoreSpan {
            from: Point,
            to: Point,
        }

        // From the newest base backup back, each one extends the last span if its log reaches that
        // far.
        let mut spans: Vec<RestoreSpan> = Vec::new();
        for backup in self.backups.iter().rev().filter(|backup| !backup.is_damaged()) {
            let damaged_after = backup.failure().and_then(|failure| failure.reached);
            let end = damaged_after.unwrap_or_else(|| self.end_of(backup));
            match spans.last_mut() {
                Some(span) if end.index >= span.from.index => span.from = backup.point,
                _ => spans.push(RestoreSpan { from: backup.point, to: end }),
            }
        }

        let window =
            |span: RestoreSpan| ArchiveWindow { from: span.from.into(), to: span.to.into() };
        spans.into_iter().rev().map(window).collect()
    }

    /// Returns the base backup from which the newest state is restored; `None` if a gap or damage
    /// calls for a new one.
    pub(super) fn current_backup(&self) -> Option<&BaseBackup> {
        // It must be at the newest index, which several base backups may share, and not before a
        // gap.
        let newest = self.backups.last()?.point.index;
        let start = self.head.gaps.last().map_or(newest, |gap| gap.to.index.max(newest));
        self.backups
            .iter()
            .rfind(|backup| backup.point.index >= start && backup.failure().is_none())
    }

    /// Reports whether a new base backup should be uploaded. `interval` is the usual time between
    /// two.
    pub(super) fn is_backup_due(&self, interval: Duration) -> bool {
        let is_old = |backup: &BaseBackup| self.head.point.since(&backup.point) >= interval;
        let Some(backup) = self.current_backup() else {
            // No base backup is usable. After repeated failures, try again only once in each
            // interval.
            let failures =
                self.backups.iter().rev().take_while(|backup| backup.failure().is_some());
            return failures.count() < FAILURES_MAX || self.backups.last().is_some_and(is_old);
        };

        let log_bytes = self.head.log_bytes.saturating_sub(backup.log_bytes);
        is_old(backup) || log_bytes > backup.disk_bytes.max(LOG_BYTES_MIN)
    }

    /// Returns the newest base backup whose verification is due, and the state that it must lead
    /// to.
    ///
    /// A base backup is verified when it is new, and again when the log after it has ended at the
    /// next base backup or at a gap. The newest base backup, and one that has failed, are also
    /// verified after each `interval`.
    pub(super) fn due_verification(
        &self,
        interval: Duration,
        now_millis: u64,
    ) -> Option<(BaseBackup, Point)> {
        let mut next_backup: Option<Point> = None;
        for backup in self.backups.iter().rev() {
            let end_of_log = self.end_of(backup);
            let end = match next_backup {
                Some(next) if next.index < end_of_log.index => next,
                _ => end_of_log,
            };

            let is_due = match &backup.verification {
                None => true,
                // An older base backup that has passed: its log may have grown since.
                Some(Verification { reached: Some(reached), error: None, .. })
                    if next_backup.is_some() =>
                {
                    reached.index < end.index
                }
                // The newest base backup, or one that has failed. The time may be from another
                // replica's clock, and so in the future.
                Some(last) => {
                    Duration::from_millis(now_millis.abs_diff(last.wall_millis)) >= interval
                }
            };
            if is_due {
                return Some((backup.clone(), end));
            }

            if !backup.is_damaged() {
                next_backup = Some(backup.point);
            }
        }
        None
    }

    /// Returns the newest verified base backup that is older than `retention`. Nothing older is
    /// needed.
    pub(super) fn oldest_needed(&self, retention: Duration) -> Option<&BaseBackup> {
        let is_old = |backup: &BaseBackup| self.head.point.since(&backup.point) >= retention;
        self.backups.iter().rfind(|backup| is_old(backup) && backup.success().is_some())
    }

    /// Returns when a verification last succeeded.
    pub(super) fn verified_millis(&self) -> Option<u64> {
        self.backups.iter().filter_map(|backup| Some(backup.success()?.wall_millis)).max()
    }
}
