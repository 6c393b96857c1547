//! Judges at each tick whether this replica's disk is slow or stalled, and records when that
//! changes. A replica with a stalled disk is not ready, and a leader tries to hand over
//! (`tasks/leadership.rs`).

use crate::deadlines::{APPLY_STALLED_AFTER, DISK_STALLED_AFTER, TICK};
use crate::mvcc::{Checkpointer, StateReader};
use crate::raft::disk_guard::DiskSpeed;
use crate::raft::reader::RaftReader;
use crate::raft::ticker::Ticks;
use crate::runtime::ConditionTimer;
use crate::status::events::{EventBuffer, EventKind};
use crate::types::LogIndex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How long syncs must be slow before the replica reacts.
const SLOW_AFTER: Duration = Duration::from_secs(5);

/// What the task reads, and where its result goes.
pub(crate) struct DiskSpeedTask {
    pub(crate) raft: Arc<RaftReader>,
    pub(crate) reader: StateReader,
    pub(crate) checkpointer: Checkpointer,
    pub(crate) events: Arc<EventBuffer>,
    pub(crate) sync_p99_max: Duration,
    pub(crate) ticks: Ticks,
    pub(crate) speed: watch::Sender<DiskSpeed>,
}

/// Runs until the replica stops.
pub(crate) async fn run(mut task: DiskSpeedTask) {
    let mut slow = ConditionTimer::default();
    let mut apply = ApplyProgress::default();

    loop {
        task.ticks.after(TICK).await;

        let pending = task.raft.log_pending_for();
        let stall = if pending > DISK_STALLED_AFTER.max(task.sync_p99_max) {
            Some(format!("a log write has been pending for {} ms", pending.as_millis()))
        } else if apply.tick_and_check_stall(&task) {
            Some("no entry can be applied to the state".into())
        } else {
            None
        };

        let sync_p99 = Duration::from_micros(task.raft.log_metrics().sync_p99_micros);
        let is_slow = slow.record_and_check(sync_p99 > task.sync_p99_max, SLOW_AFTER);
        let speed = DiskSpeed { is_stalled: stall.is_some(), is_slow, sync_p99 };
        let before = task.speed.send_replace(speed);

        match stall {
            Some(cause) if !before.is_stalled => {
                task.events.record(EventKind::DiskSlow, format!("disk I/O is stalled: {cause}"));
            }
            None if before.is_stalled => {
                task.events.record(EventKind::DiskBack, "disk I/O has resumed");
            }
            _ => {}
        }
        if is_slow && !before.is_slow && !speed.is_stalled {
            let millis = sync_p99.as_millis();
            let limit = task.sync_p99_max.as_millis();
            let text = format!("slow disk: fsync p99 {millis} ms, limit {limit} ms");
            task.events.record(EventKind::DiskSlow, text);
        }
    }
}

/// Notices that apply waits for a checkpoint or a read that does not end.
#[derive(Default)]
struct ApplyProgress {
    applied: LogIndex,
    /// Counted in ticks, which do not pass while the process is paused.
    without_progress: Duration,
}

impl ApplyProgress {
    /// Counts one tick, and reports whether apply is stalled.
    fn tick_and_check_stall(&mut self, task: &DiskSpeedTask) -> bool {
        let applied = *task.reader.applied().borrow();
        let is_waiting = applied == self.applied && applied < task.raft.committed_index();
        self.applied = applied;

        // A checkpoint that waits for space is no stall: `tasks/disk_space.rs` handles a full disk.
        if is_waiting && !task.checkpointer.is_postponed() {
            self.without_progress += TICK;
        } else {
            self.without_progress = Duration::ZERO;
        }
        self.without_progress >= APPLY_STALLED_AFTER
    }
}
