//! Judges at each tick whether this replica's disk is slow or stalled, and records when that
//! changes. A replica with a stalled disk is not ready, and a leader tries to hand over
//! (`replica/membership/leadership.rs`).

use crate::deadlines::{APPLY_STALLED_AFTER, DISK_STALLED_AFTER, TICK};
use crate::raft::disk_guard::DiskSpeed;
use crate::replica::context::ReplicaContext;
use crate::runtime::ConditionTimer;
use crate::status::events::EventKind;
use crate::types::LogIndex;
use std::sync::Arc;
use std::time::Duration;

/// How long syncs must be slow before the replica reacts.
const SLOW_AFTER: Duration = Duration::from_secs(5);

/// Runs until the replica stops.
pub(crate) async fn run(context: Arc<ReplicaContext>) {
    let sync_p99_max = context.config.sync_p99_max;
    let mut ticks = context.ticks.clone();
    let mut slow = ConditionTimer::default();
    let mut apply = ApplyProgress::default();

    loop {
        ticks.after(TICK).await;

        let pending = context.raft.log_pending_for();
        let stall = if pending > DISK_STALLED_AFTER.max(sync_p99_max) {
            Some(format!("a log write has been pending for {} ms", pending.as_millis()))
        } else if apply.tick_and_check_stall(&context) {
            Some("no entry can be applied to the state".into())
        } else {
            None
        };

        let sync_p99 = Duration::from_micros(context.raft.log_metrics().sync_p99_micros);
        let is_slow = slow.record_and_check(sync_p99 > sync_p99_max, SLOW_AFTER);
        let speed = DiskSpeed { is_stalled: stall.is_some(), is_slow, sync_p99 };
        let before = context.disk_guard.set_speed(speed);

        match stall {
            Some(cause) if !before.is_stalled => {
                context.events.record(EventKind::DiskSlow, format!("disk I/O is stalled: {cause}"));
            }
            None if before.is_stalled => {
                context.events.record(EventKind::DiskBack, "disk I/O has resumed");
            }
            _ => {}
        }
        if is_slow && !before.is_slow && !speed.is_stalled {
            let millis = sync_p99.as_millis();
            let limit = sync_p99_max.as_millis();
            let text = format!("slow disk: fsync p99 {millis} ms, limit {limit} ms");
            context.events.record(EventKind::DiskSlow, text);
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
    fn tick_and_check_stall(&mut self, context: &ReplicaContext) -> bool {
        let applied = *context.state.applied().borrow();
        let is_waiting = applied == self.applied && applied < context.raft.committed_index();
        self.applied = applied;

        // A checkpoint that waits for space is no stall: `replica/space/disk.rs` handles a full
        // disk.
        if is_waiting && !context.checkpointer.is_postponed() {
            self.without_progress += TICK;
        } else {
            self.without_progress = Duration::ZERO;
        }
        self.without_progress >= APPLY_STALLED_AFTER
    }
}
