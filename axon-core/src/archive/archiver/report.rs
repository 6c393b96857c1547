//! Derives the status and the problems of the archive. It sends no request, so it continues while
//! the bucket hangs.

use super::{ArchiveJob, Archiver, JobFailure, Known};
use crate::archive::encryption::Encryption;
use crate::archive::error::ArchiveError;
use crate::archive::objects::{BaseBackup, time};
use crate::replica::context::archiving::ArchiveProblems;
use crate::runtime;
use crate::status::{ArchivePoint, ArchiveStatus};
use crate::types::LogIndex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// However short the interval is, a shorter lag or failure is not reported.
const TOLERATED_MIN: Duration = Duration::from_secs(10);
/// A verification is not overdue earlier.
const OVERDUE_MIN: Duration = Duration::from_hours(1);
/// The most samples in a [`Backlog`]. Later entries count as applied at the time of the last one.
const SAMPLES_MAX: usize = 4096;

/// Runs until the replica stops.
pub(super) async fn run(archiver: Arc<Archiver>) {
    let mut ticks = archiver.context.ticks.clone();
    let mut backlog = Backlog::default();
    let mut successes = Successes { digest: 0, changed_at: runtime::now() };

    loop {
        publish(&archiver, &mut backlog, &mut successes);
        ticks.next().await;
    }
}

/// Hands the current status and problems to the replica.
fn publish(archiver: &Archiver, backlog: &mut Backlog, successes: &mut Successes) {
    let Archiver { context, folder, .. } = archiver;
    let config = &context.config;
    let applied = *context.state.applied().borrow();
    let mut known = archiver.known();
    known.lag = backlog.update_lag(applied, known.catalog.head.index);
    successes.update(&known.catalog.backups);

    let status = ArchiveStatus {
        url: folder.archive.bucket.url(),
        encrypted: matches!(folder.archive.encryption, Encryption::Key(_)),
        windows: known.catalog.windows(),
        archived_index: Some(known.catalog.head.index),
        lag: known.lag,
        verified: known.catalog.verified_millis().map(time),
    };

    let tolerated = archiver.slow_interval().max(TOLERATED_MIN);
    let interval = config.archive_base_backup_interval.max(OVERDUE_MIN);
    let problems = ArchiveProblems {
        error: error(&known, tolerated),
        lag: lag(known.lag, tolerated),
        gap: gap(&known, interval),
        unverified: unverified(&known, interval, successes.changed_at.elapsed()),
    };

    context.archiving.send_modify(|state| {
        state.status = Some(status);
        state.problems = problems;
    });
}

/// Notices when the successful verifications change. The times in them cannot tell how recent they
/// are, because they come from the clocks of other replicas.
struct Successes {
    digest: u64,
    changed_at: Instant,
}

impl Successes {
    fn update(&mut self, backups: &[BaseBackup]) {
        let successes = backups.iter().filter_map(BaseBackup::success);
        let digest = successes.fold(0, |digest, success| digest ^ success.wall_millis);
        if digest != self.digest {
            self.digest = digest;
            self.changed_at = runtime::now();
        }
    }
}

/// When the entries that are not archived yet were applied.
#[derive(Default)]
struct Backlog {
    /// Applied indexes, each with the time at which it was first seen. Oldest first.
    samples: VecDeque<(LogIndex, Instant)>,
}

impl Backlog {
    /// Takes a sample, and returns the age of the oldest entry that is not archived.
    fn update_lag(&mut self, applied: LogIndex, archived: LogIndex) -> Duration {
        let is_full = self.samples.len() == SAMPLES_MAX;
        match self.samples.back_mut() {
            // The last sample keeps its time, so the age is never too low.
            Some((last, _)) if *last == applied || is_full => *last = applied,
            _ => self.samples.push_back((applied, runtime::now())),
        }

        let done = self.samples.partition_point(|(index, _)| *index <= archived);
        self.samples.drain(..done);
        self.samples.front().map_or(Duration::ZERO, |(_, at)| at.elapsed())
    }
}

/// Describes the first job that fails, a local disk or a fork. An error that may pass is
/// `tolerated` for a while.
fn error(known: &Known, tolerated: Duration) -> Option<String> {
    let jobs = [
        (ArchiveJob::Log, "archive the log"),
        (ArchiveJob::BaseBackups, "archive a base backup"),
        (ArchiveJob::Verification, "verify or prune the archive"),
    ];

    // An archive that has never worked is probably set up wrongly.
    let has_worked = !known.catalog.head.is_empty();

    for (job, what) in jobs {
        let Some(JobFailure { since, error }) = &known.failures[job as usize] else { continue };
        let may_pass =
            has_worked && matches!(error, ArchiveError::Unavailable(_) | ArchiveError::Local(_));
        if !may_pass || since.elapsed() >= tolerated {
            return Some(format!("cannot {what}: {error}"));
        }
    }

    // An archive that exists there is continued: it is better than none.
    if known.is_unmounted {
        return Some(ArchiveError::NotMounted.to_string());
    }

    // Only the side that has lost the race fails to archive. The other one has to know, too.
    known.is_forked.then(|| {
        "a copy of this cluster has used the archive, so a restore needs `--ignore-fork`. The \
         archive has this cluster's data: stop the copy, then delete the object `fork` from the \
         archive"
            .into()
    })
}

fn lag(lag: Duration, tolerated: Duration) -> Option<String> {
    let seconds = tolerated.as_secs();
    (lag >= tolerated).then(|| format!("the archive is more than {seconds} s behind"))
}

/// Describes the last gap. A gap cannot be repaired, so it is reported until there is a base backup
/// after it, and for at least `interval`.
fn gap(known: &Known, interval: Duration) -> Option<String> {
    // The first gap is the time before the archive.
    let gap = known.catalog.head.gaps.get(1..)?.last()?;

    let lacks_backup =
        known.catalog.backups.last().is_some_and(|backup| backup.point.index < gap.to.index);
    let age =
        Duration::from_millis(runtime::wall_clock_millis().saturating_sub(gap.to.wall_millis));
    if !lacks_backup && age >= interval {
        return None;
    }

    let from = ArchivePoint::from(gap.from);
    let to = ArchivePoint::from(gap.to);
    Some(format!(
        "nothing between {from} and {to} can be restored: the log was purged before it was archived"
    ))
}

/// Describes damage, or that this replica has `waited` too long for a successful verification.
fn unverified(known: &Known, interval: Duration, waited: Duration) -> Option<String> {
    let failure =
        known.catalog.backups.iter().rev().find_map(|backup| backup.failure()?.error.clone());
    if let Some(damage) = failure.or(known.backup_damage.as_ref().map(ToString::to_string)) {
        return Some(format!("part of the archive cannot be restored: {damage}"));
    }

    let is_overdue = waited > interval.saturating_mul(2);
    is_overdue.then(|| "archive verification is overdue".into())
}
