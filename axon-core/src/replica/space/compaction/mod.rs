//! Keeps the history within its limits of age and size.
//!
//! Every replica runs this task, but only the leader's does anything. It proposes two commands:
//! [`Compact`] raises the compacted revision, then [`Sweep`] deletes the rows in batches of a few
//! hundred revisions.
//!
//! * The task has no state that matters. The compacted and the swept revision are in the store, so
//!   the next leader continues where this one stopped.
//! * It waits for each batch before it proposes the next, so that writes are applied in between. If
//!   the history still grows beyond its limit, it proposes ever more batches at once, which the
//!   writes then wait behind.
//! * The age limit never compacts a revision early. Age is cluster time: the stamps of the log and,
//!   since the last of them, the leader's monotonic clock. Wall clocks are not used.
//! * Once the history exceeds its size limit, the oldest revisions are compacted until it is a
//!   tenth below. Their number is estimated from the average size. Since the oldest may be larger
//!   than that, at most [`REVISIONS_PER_COMPACT`] per batch are compacted before the next check.
//! * [`budget`] decides on the size limit, which is lower while the disks are nearly full.
//!
//! The commands are idempotent, so they need no request id. After an error, such as an election,
//! the task tries again later.

mod budget;

use crate::deadlines::TICK;
use crate::error::Error;
use crate::machine::clock::ClusterTime;
use crate::machine::commands::{Command, Compact, SWEEP_REVISIONS_MAX, Sweep};
use crate::mvcc::View;
use crate::raft::leader_writer::LeaderWriter;
use crate::replica::context::ReplicaContext;
use crate::runtime::{self, Backoff, ConditionTimer};
use crate::settings::Settings;
use crate::status::events::EventKind;
use crate::storage::space::DiskPressure;
use crate::types::Revision;
use budget::{Budget, Evidence};
use futures_util::future::try_join_all;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The delay after a round that failed.
const BACKOFF: Backoff = Backoff { min: TICK, max: Duration::from_secs(5) };
/// Revisions swept in one batch. A put that follows a batch in the log waits for all of it. A few
/// hundred revisions take a millisecond or two to apply, and a hundred batches a second delete more
/// than a disk can write.
const BATCH_REVISIONS: u64 = 250;
/// Revisions that one command compacts when the history is too large.
const REVISIONS_PER_COMPACT: u64 = 1_000;
/// Batches are larger with more revisions than this to sweep, or when the history is a sixteenth
/// over its size limit.
const BACKLOG_MAX: u64 = 50_000;
/// The most batches at once. They remove more than all the writes that can be in flight add.
const WIDTH_MAX: u64 = 32;

/// The pause after a round under disk pressure, in which the replicas return the space.
const SHORTEN_PAUSE: Duration = Duration::from_secs(1);
/// The shortest time between two events about that.
const REPORT_INTERVAL: Duration = Duration::from_mins(10);

/// Keeps the history within the cluster's settings while this replica is the leader. Runs until the
/// replica stops.
pub(crate) async fn run(context: Arc<ReplicaContext>, writer: Arc<LeaderWriter>) {
    let mut pause = TICK;
    let mut failures = 0;
    let mut progress = CompactionProgress::default();
    let mut reported: Option<Instant> = None;
    let mut pressure = ConditionTimer::default();
    let mut ticks = context.ticks.clone();

    loop {
        ticks.after(pause).await;

        // A follower counts the time too, so that a new leader does not start over.
        let majority = context.disk_guard.policy().majority;
        let pressure_for = pressure.record(majority.level >= DiskPressure::Moderate);
        if !context.raft.is_leader() {
            progress.newest = None;
            continue;
        }

        let Some(settings) = context.state.settings() else { continue };
        let Settings { history_bytes: limit, history_age: age, .. } = settings.current;
        let evidence = gather(&context, limit, pressure_for);

        let (budget, is_under_pressure) = match evidence.decide() {
            Budget::Postponed => continue,
            Budget::Configured => (limit, false),
            Budget::Shortened(bytes) => (bytes, true),
        };

        let is_reported = reported.is_some_and(|at| at.elapsed() < REPORT_INTERVAL);
        if is_under_pressure && evidence.bytes > budget && !is_reported {
            reported = Some(runtime::now());
            let text = "the disks are nearly full: compacting the oldest history early";
            context.events.record(EventKind::HistoryShortened, text);
        }

        match round(&context, &writer, age, budget, &mut progress).await {
            Ok(()) => {
                failures = 0;
                pause = if is_under_pressure { SHORTEN_PAUSE } else { TICK };
            }
            Err(error) => {
                tracing::debug!("compaction postponed: {error}");
                failures += 1;
                pause = BACKOFF.delay(failures);
            }
        }
    }
}

fn gather(context: &ReplicaContext, limit: u64, pressure_for: Option<Duration>) -> Evidence {
    let view = context.state.view();
    let policy = context.disk_guard.policy();
    let mut disks = BTreeMap::from([(context.raft.id(), policy.own.level)]);
    let mut has_damaged_peer = false;

    for report in context.raft.alive_reports() {
        disks.insert(report.pong.id, report.pong.disk.level);
        has_damaged_peer |= report.pong.is_damaged;
    }

    Evidence {
        limit,
        bytes: view.history_bytes(),
        disk_bytes: view.history_disk_bytes(),
        configs: context.raft.configs(),
        disks,
        shortfall: policy.majority.shortfall,
        pressure_for,
        is_damaged: context.state.damage().is_some(),
        has_damaged_peer,
    }
}

/// Compacts and sweeps until the history is within `age` and `budget`, or this replica is not the
/// leader.
async fn round(
    context: &ReplicaContext,
    writer: &LeaderWriter,
    age: Duration,
    budget: u64,
    progress: &mut CompactionProgress,
) -> Result<(), Error> {
    let newest = context.state.view().revision();
    let now = ClusterTime::at(context.clocks.cluster.now_millis());
    let last_expired = if progress.age_of(newest, now) >= age {
        newest
    } else {
        context.state.metadata().older_than(age, now).unwrap_or_default()
    };
    let mut verified = Revision(0);

    while context.raft.is_leader() {
        let extent = HistoryExtent::of(&context.state.view());
        let batches = extent.next(last_expired, budget, progress);

        // The budget may be that of a shortage which is over by now. So a round does not chase a
        // fast writer, and leaves what was written since it began to the next one.
        if batches.is_empty() || extent.swept >= newest {
            break;
        }

        // A sweep that meets damage stops the replica until it is repaired, and the repair of the
        // only voter may have to wait. So it looks for damage before the sweep is in its log.
        if context.raft.voter_count() == 1 && extent.compacted > verified.max(extent.swept) {
            verify_unswept(context, extent).await?;
            verified = extent.compacted;
        }
        try_join_all(batches.into_iter().map(|batch| writer.write_housekeeping(batch))).await?;
    }
    Ok(())
}

/// Reads the rows that the sweeps of `extent` will read.
async fn verify_unswept(context: &ReplicaContext, extent: HistoryExtent) -> Result<(), Error> {
    for first in (extent.swept.0..=extent.compacted.0).step_by(BATCH_REVISIONS as usize) {
        let view = context.state.view();
        let last = extent.compacted.min(Revision(first + BATCH_REVISIONS));
        runtime::blocking(move || view.verify_history(Revision(first), last)).await?;
    }
    Ok(())
}

/// What the task remembers of its last batches.
struct CompactionProgress {
    /// Set while the history, once over its size limit, is not yet a tenth below it.
    is_draining: bool,
    /// The number of batches to propose at once.
    width: u64,
    /// The size of the history before the last sweep.
    bytes_before: u64,
    /// The newest revision, and when this leader first saw it.
    newest: Option<(Revision, ClusterTime)>,
}

impl CompactionProgress {
    /// Returns for how long `revision` has been the newest. The state may have no time for it, if
    /// an entry without a write has followed it closely.
    fn age_of(&mut self, revision: Revision, now: ClusterTime) -> Duration {
        self.newest.take_if(|(known, _)| *known != revision);
        now.since(self.newest.get_or_insert((revision, now)).1)
    }
}

impl Default for CompactionProgress {
    fn default() -> Self {
        Self { is_draining: false, width: 1, bytes_before: u64::MAX, newest: None }
    }
}

/// The extent of the history.
#[derive(Debug, Clone, Copy)]
struct HistoryExtent {
    revision: Revision,
    compacted: Revision,
    swept: Revision,
    bytes: u64,
}

impl HistoryExtent {
    fn of(view: &View) -> Self {
        Self {
            revision: view.revision(),
            compacted: view.compacted_revision(),
            swept: view.swept_revision(),
            bytes: view.history_bytes(),
        }
    }

    /// Returns the next commands; none when the history is within its limits. The revisions up to
    /// `last_expired` are too old, and `budget` is the size limit.
    fn next(
        self,
        last_expired: Revision,
        budget: u64,
        progress: &mut CompactionProgress,
    ) -> Vec<Command> {
        // The size falls only when rows are swept, so the sweep ends before more is compacted.
        if self.compacted > self.swept {
            return self.sweeps(budget, progress);
        }

        let target = budget - budget / 10;
        let threshold = if progress.is_draining { target } else { budget };
        progress.is_draining = self.bytes > threshold;

        let mut upto = last_expired;
        if progress.is_draining {
            let excess = self.bytes - target;
            let revisions_max = progress.width * REVISIONS_PER_COMPACT;
            upto = upto.max(self.revision_that_frees(excess, revisions_max));
        }

        if upto <= self.compacted {
            return Vec::new();
        }
        vec![Command::Compact(Compact { upto, is_requested: false })]
    }

    /// Returns the next batches that delete the rows of compacted revisions.
    fn sweeps(self, budget: u64, progress: &mut CompactionProgress) -> Vec<Command> {
        let backlog = self.compacted.0 - self.swept.0;
        let is_behind = backlog > BACKLOG_MAX || self.bytes > budget.saturating_add(budget / 16);
        let has_grown = self.bytes >= progress.bytes_before;
        progress.bytes_before = self.bytes;

        // Double the batches until they delete more than the writes add.
        if !is_behind {
            progress.width = 1;
        } else if has_grown {
            progress.width = WIDTH_MAX.min(2 * progress.width);
        }

        let limit = if is_behind { SWEEP_REVISIONS_MAX } else { BATCH_REVISIONS };

        // A batch may end after a single large revision, so up to one for each revision is useful.
        let batches = progress.width.min(backlog);
        vec![Command::Sweep(Sweep { limit }); batches as usize]
    }

    /// Estimates up to which revision to compact in order to free `bytes`, as if all revisions had
    /// the same size. Goes at most `revisions_max` beyond the swept revision.
    fn revision_that_frees(self, bytes: u64, revisions_max: u64) -> Revision {
        let stored = u128::from(self.revision.0 - self.swept.0);
        let needed = (u128::from(bytes) * stored).div_ceil(u128::from(self.bytes.max(1)));
        Revision(self.swept.0 + (needed as u64).min(revisions_max))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUDGET: u64 = 1_000_000;

    fn extent(revision: u64, compacted: u64, swept: u64, bytes: u64) -> HistoryExtent {
        HistoryExtent {
            revision: Revision(revision),
            compacted: Revision(compacted),
            swept: Revision(swept),
            bytes,
        }
    }

    fn compact(upto: u64) -> Command {
        Command::Compact(Compact { upto: Revision(upto), is_requested: false })
    }

    #[test]
    fn sweeps_before_it_compacts_more_and_in_larger_batches_when_behind() {
        let next = |extent: HistoryExtent| {
            extent.next(Revision(900), BUDGET, &mut CompactionProgress::default()).pop()
        };
        let batches = Some(Command::Sweep(Sweep { limit: BATCH_REVISIONS }));
        let large_batches = Some(Command::Sweep(Sweep { limit: SWEEP_REVISIONS_MAX }));
        assert_eq!(next(extent(1_000, 500, 499, 5)), batches);
        assert_eq!(next(extent(1_000, 500, 0, 1_062_500)), batches);
        assert_eq!(next(extent(1_000, 500, 0, 1_062_501)), large_batches);
        assert_eq!(next(extent(100_000, BACKLOG_MAX + 1, 0, 5)), large_batches);
        assert_eq!(next(extent(1_000, 500, 500, 5)), Some(compact(900)));
        assert_eq!(next(extent(1_000, 900, 900, 5)), None);
    }

    #[test]
    fn a_history_over_its_bytes_is_compacted_to_a_tenth_below_them() {
        let mut progress = CompactionProgress::default();
        let mut next =
            |extent: HistoryExtent| extent.next(Revision(0), BUDGET, &mut progress).pop();
        assert_eq!(next(extent(5_000, 0, 0, 1_000_000)), None);
        // 101 KB too many, of 200.2 B a revision: 505 revisions.
        assert_eq!(next(extent(5_000, 0, 0, 1_001_000)), Some(compact(505)));
        assert_eq!(next(extent(5_000, 505, 505, 950_000)), Some(compact(505 + 237)));
        assert_eq!(next(extent(5_000, 742, 742, 900_000)), None);
        assert_eq!(
            next(extent(5_000, 742, 742, 950_000)),
            None,
            "over the target, but not over the limit"
        );
    }

    #[test]
    fn compacts_a_bounded_number_of_revisions_for_their_bytes() {
        let tiny = extent(1_000_000, 10, 10, 2_000_000);
        assert_eq!(
            tiny.next(Revision(0), BUDGET, &mut CompactionProgress::default()).pop(),
            Some(compact(10 + REVISIONS_PER_COMPACT))
        );
        let huge = extent(12, 10, 10, u64::MAX);
        assert_eq!(
            huge.next(Revision(0), BUDGET, &mut CompactionProgress::default()).pop(),
            Some(compact(12))
        );
    }

    #[test]
    fn the_history_stays_bounded_however_many_writes_come_between_two_batches() {
        const REVISION_BYTES: u64 = 300;
        const BUDGET: u64 = 64 << 20;

        for writes in [100, 3_000, 12_000] {
            let mut history = extent(0, 0, 0, 0);
            let mut progress = CompactionProgress::default();

            for _ in 0..5_000 {
                for batch in history.next(Revision(0), BUDGET, &mut progress) {
                    match batch {
                        Command::Compact(Compact { upto, .. }) => history.compacted = upto,
                        Command::Sweep(Sweep { limit }) => {
                            history.swept =
                                history.compacted.min(Revision(history.swept.0 + limit));
                        }
                        other => panic!("{other:?}"),
                    }
                }

                history.revision.0 += writes;
                history.bytes = (history.revision.0 - history.swept.0) * REVISION_BYTES;
                assert!(history.bytes < 2 * BUDGET, "{history:?} with {writes} writes");
            }
        }
    }
}
