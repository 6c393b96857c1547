//! Ends the watches of a replica that no longer learns of changes. Its watchers could not tell it
//! from a quiet store otherwise. The task waits longer than an election takes, so watches survive
//! a change of leader.

use crate::deadlines::TICK;
use crate::error::{Error, ErrorOutcome};
use crate::mvcc::StateReader;
use crate::mvcc::watch::Hub;
use crate::raft::health::Health;
use crate::raft::peers::Peers;
use crate::raft::reader::RaftReader;
use crate::raft::ticker::Ticks;
use crate::runtime;
use std::sync::Arc;
use std::time::Duration;

/// Election timeouts after which the watches end.
const ELECTION_TIMEOUTS: u32 = 3;

/// What the task reads, and the watches that it ends.
pub(crate) struct StaleWatchesTask {
    pub(crate) raft: Arc<RaftReader>,
    pub(crate) health: Arc<Health>,
    pub(crate) reader: StateReader,
    pub(crate) peers: Arc<Peers>,
    pub(crate) ticks: Ticks,
    pub(crate) hub: Arc<Hub>,
}

/// Runs until the replica stops.
pub(crate) async fn run(task: StaleWatchesTask) {
    // Counted in checks, not by the clock: a process that was suspended has not missed its leader.
    let mut lasted = Duration::ZERO;
    let applied = task.reader.applied();
    let mut ticks = task.ticks.clone();

    loop {
        let before = *applied.borrow();
        ticks.after(TICK).await;
        let has_applied = *applied.borrow() > before;

        let cause = why_stale(&task, has_applied);
        lasted = if cause.is_some() { lasted + TICK } else { Duration::ZERO };

        let limit = ELECTION_TIMEOUTS * task.peers.timing().election_timeout().end;
        task.hub.set_stale(if lasted >= limit { cause } else { None });
    }
}

/// Returns why the replica's watchers should go elsewhere. One that is catching up may keep them.
fn why_stale(task: &StaleWatchesTask, has_applied: bool) -> Option<Error> {
    let not_ready =
        |reason: &str| Error::NotReady { reason: format!("{reason}: use another replica") };

    if !task.peers.has_leader() {
        return Some(match task.raft.unavailable(runtime::now(), ErrorOutcome::NotApplied) {
            error @ Error::NoQuorum { .. } => error,
            _ => not_ready("no contact with a leader"),
        });
    }

    let can_follow =
        task.health.check_not_fenced().and_then(|()| task.health.check_leader_reachable());
    if let Some(error) = task.health.paused().or(can_follow.err()) {
        return Some(error);
    }

    let is_stuck = !task.raft.is_caught_up() && !has_applied;
    is_stuck.then(|| not_ready("log entries are not arriving from the leader"))
}
