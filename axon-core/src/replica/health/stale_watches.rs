//! Ends the watches of a replica that no longer learns of changes. Its watchers could not tell it
//! from a quiet store otherwise. The task waits longer than an election takes, so watches survive
//! a change of leader.

use crate::deadlines::TICK;
use crate::error::{Error, ErrorOutcome};
use crate::mvcc::watch::Hub;
use crate::replica::context::ReplicaContext;
use crate::replica::health;
use crate::runtime;
use std::sync::Arc;
use std::time::Duration;

/// Election timeouts after which the watches end.
const ELECTION_TIMEOUTS: u32 = 3;

/// Runs until the replica stops.
pub(crate) async fn run(context: Arc<ReplicaContext>, hub: Arc<Hub>) {
    // Counted in checks, not by the clock: a process that was suspended has not missed its leader.
    let mut lasted = Duration::ZERO;
    let applied = context.state.applied();
    let mut ticks = context.ticks.clone();

    loop {
        let before = *applied.borrow();
        ticks.after(TICK).await;
        let has_applied = *applied.borrow() > before;

        let cause = why_stale(&context, has_applied);
        lasted = if cause.is_some() { lasted + TICK } else { Duration::ZERO };

        let limit = ELECTION_TIMEOUTS * context.peers.timing().election_timeout().end;
        hub.set_stale(if lasted >= limit { cause } else { None });
    }
}

/// Returns why the replica's watchers should go elsewhere. One that is catching up may keep them.
fn why_stale(context: &ReplicaContext, has_applied: bool) -> Option<Error> {
    let not_ready = |reason: &str| Error::not_ready(format!("{reason}: use another replica"));

    if !context.peers.has_leader() {
        return Some(match context.raft.unavailable(runtime::now(), ErrorOutcome::NotApplied) {
            error @ Error::NoQuorum { .. } => error,
            _ => not_ready("no contact with a leader"),
        });
    }

    let can_follow =
        health::check_not_fenced(context).and_then(|()| health::check_leader_reachable(context));
    if let Some(error) = health::paused(context).or(can_follow.err()) {
        return Some(error);
    }

    let is_stuck = !context.raft.is_caught_up() && !has_applied;
    is_stuck.then(|| not_ready("log entries are not arriving from the leader"))
}
