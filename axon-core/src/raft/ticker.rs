//! The one timer of a replica's periodic work, so that all of that work takes one wake-up.
//!
//! * It ticks every [`TICK`], and whenever the vote, the role or the membership changes.
//! * A replica without peers has nobody to watch. While its log does not change, it ticks only
//!   every [`TICK_AT_REST`].

use super::engine::apply::Raft;
use super::engine::log::Log;
use super::engine::role::RoleWatch;
use crate::deadlines::TICK;
use crate::runtime;
use openraft::rt::WatchReceiver;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

const TICK_AT_REST: Duration = Duration::from_secs(2);

/// The ticks for one task. All ticks that the task misses while it works count as one.
#[derive(Clone)]
pub(crate) struct Ticks {
    /// When the last periodic tick was due.
    due: watch::Receiver<Instant>,
}

impl Ticks {
    /// Waits for the next tick. Cancel safe.
    pub(crate) async fn next(&mut self) {
        if self.due.changed().await.is_err() {
            // The replica is stopping, and will abort the calling task.
            std::future::pending::<()>().await;
        }
    }

    /// Waits for the first tick that is due `interval` after the last one. Returns how late it is.
    pub(crate) async fn after(&mut self, interval: Duration) -> Duration {
        let earliest = *self.due.borrow() + interval;
        while *self.due.borrow() < earliest {
            self.next().await;
        }
        self.due.borrow().elapsed()
    }
}

/// Returns the ticks, and the task that produces them.
pub(crate) fn ticker(raft: &Raft, log: Log) -> (Ticks, impl Future<Output = ()> + use<>) {
    let (sender, due) = watch::channel(runtime::now());
    let mut role = RoleWatch::new(raft);
    let mut log_changes = raft.data_metrics();

    let ticking = async move {
        let mut due = runtime::now() + TICK;
        loop {
            let members = role.current().membership_config.nodes().map(|(id, _)| *id);
            let is_alone = members.eq([role.current().id]);

            // While a write to the log is running, the ticks go on, to notice a stalled disk.
            let is_at_rest = is_alone && log.pending_for().is_none();

            // Waits until the next periodic tick. A rest postpones `due`.
            let periodic = async {
                if is_at_rest {
                    let _ = timeout(TICK_AT_REST, log_changes.changed()).await;
                    due = due.max(runtime::now());
                }
                if due > runtime::now() {
                    sleep_until(due).await;
                }
            };

            tokio::select! {
                biased;
                () = periodic => {
                    sender.send_replace(due);
                    due = runtime::now() + TICK;
                }
                // An extra tick, which leaves the schedule as it is.
                Ok(()) = role.changed() => sender.send_modify(|_| {}),
            }
        }
    };
    (Ticks { due }, ticking)
}
