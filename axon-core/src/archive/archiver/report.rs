//! Derives the status and the problems of the archive. It sends no request, so it continues while
//! the bucket hangs.

use super::{Archiver, Job, Known};
use crate::archive::error::ArchiveError;
use crate::archive::objects::{Base, time};
use crate::archive::seal::Encryption;
use crate::raft::replica::archiving::ArchiveProblems;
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
/// Later entries count as applied at the time of the last sample.
const SAMPLES_MAX: usize = 4096;

/// Runs until the replica stops.
pub(super) async fn run(archiver: Arc<Archiver>) {
    let (replica, archive) = (&archiver.replica, &archiver.folder.archive);
    let (mut ticks, mut backlog) = (replica.ticks(), Backlog::default());
    // The successful verifications, and when they last changed. Their own times are those of other clocks.
    let mut verified = (0, runtime::now());
    loop {
        {
            let (applied, known) = (*replica.reader().applied().borrow(), &mut *archiver.known());
            known.lag = backlog.age(applied, known.catalog.head.index);
            let successes = known.catalog.bases.iter().filter_map(Base::success);
            let successes = successes.fold(0, |all, it| all ^ it.wall_millis);
            if successes != verified.0 {
                verified = (successes, runtime::now());
            }
            let status = ArchiveStatus {
                url: archive.bucket.url(),
                encrypted: matches!(archive.encryption, Encryption::Key(_)),
                windows: known.catalog.windows(),
                lag: known.lag,
                verified: known.catalog.verified_millis().map(time),
            };
            let tolerated = archiver.slow_interval().max(TOLERATED_MIN);
            let interval = archiver.config.archive_base_interval.max(OVERDUE_MIN);
            let problems = ArchiveProblems {
                error: error(known, tolerated),
                lag: lag(known.lag, tolerated),
                gap: gap(known, interval),
                unverified: unverified(known, interval, verified.1.elapsed()),
            };

            let state = &mut *replica.archiving().state();
            state.status = Some(status);
            state.problems = problems;
        }
        ticks.next().await;
    }
}

/// When the entries that are not archived yet were applied.
#[derive(Default)]
struct Backlog(VecDeque<(LogIndex, Instant)>);

impl Backlog {
    /// Returns the age of the oldest one.
    fn age(&mut self, applied: LogIndex, archived: LogIndex) -> Duration {
        let (is_full, samples) = (self.0.len() == SAMPLES_MAX, &mut self.0);
        match samples.back_mut() {
            Some((last, _)) if *last == applied || is_full => *last = applied,
            _ => samples.push_back((applied, runtime::now())),
        }
        samples.drain(..samples.partition_point(|(index, _)| *index <= archived));
        samples.front().map_or(Duration::ZERO, |(_, at)| at.elapsed())
    }
}

fn age(millis: u64) -> Duration {
    Duration::from_millis(runtime::wall_clock_millis().saturating_sub(millis))
}

fn error(known: &Known, tolerated: Duration) -> Option<String> {
    let jobs = [
        (Job::Log, "archive the log"),
        (Job::Bases, "archive a base"),
        (Job::Verification, "verify or prune the archive"),
    ];
    jobs.into_iter().find_map(|(job, what)| {
        let (since, error) = known.errors[job as usize].as_ref()?;
        // An archive that has never worked is probably set up wrongly.
        let has_worked = !known.catalog.head.gaps.is_empty();
        let may_pass =
            has_worked && matches!(error, ArchiveError::Unavailable(_) | ArchiveError::Local(_));
        (!may_pass || since.elapsed() >= tolerated).then(|| format!("cannot {what}: {error}"))
    })
}

fn lag(lag: Duration, tolerated: Duration) -> Option<String> {
    let seconds = tolerated.as_secs();
    (lag >= tolerated).then(|| format!("the archive is more than {seconds} s behind"))
}

/// A gap cannot be repaired. It is reported until there is a base after it, and for at least `interval`.
fn gap(known: &Known, interval: Duration) -> Option<String> {
    let gap = known.catalog.head.gaps.get(1..)?.last()?;
    let is_open = known.catalog.bases.last().is_some_and(|base| base.point.index < gap.to.index);
    let [from, to] = [gap.from, gap.to].map(ArchivePoint::from);
    (is_open || age(gap.to.wall_millis) < interval).then(|| {
        format!("nothing between {from} and {to} can be restored: the log was purged before it was archived")
    })
}

fn unverified(known: &Known, interval: Duration, waited: Duration) -> Option<String> {
    let failure = known.catalog.bases.iter().rev().find_map(|base| base.failure()?.error.clone());
    if let Some(damage) = failure.or(known.base_damage.as_ref().map(ToString::to_string)) {
        return Some(format!("a part of the archive cannot be restored: {damage}"));
    }
    (waited > interval.saturating_mul(2))
        .then(|| "the verification of the archive is overdue".into())
}
