//! Ends the watches of a replica that no longer learns of changes. Otherwise they would look like those of a quiet
//! store. An election is shorter than the time that this takes.

use crate::error::{Error, ErrorOutcome};
use crate::mvcc::watch::Hub;
use crate::raft::replica::Replica;
use crate::raft::ticker::TICK;
use crate::runtime;
use std::sync::Arc;
use std::time::Duration;

/// Election timeouts after which the watches end.
const ELECTION_TIMEOUTS: u32 = 3;

/// Runs until the replica stops.
pub(crate) async fn run(replica: Arc<Replica>, hub: Arc<Hub>) {
    // Counted in checks: a process that was suspended has not missed its leader.
    let mut lasted = Duration::ZERO;
    let mut ticks = replica.ticks();
    loop {
        ticks.after(TICK).await;
        let cause = cause(&replica);
        lasted = if cause.is_some() { lasted + TICK } else { Duration::ZERO };
        let limit = ELECTION_TIMEOUTS * replica.peers().timing().election_timeout().end;
        hub.set_stale(cause.filter(|_| lasted >= limit));
    }
}

/// Returns why the replica does not learn of changes now.
fn cause(replica: &Replica) -> Option<Error> {
    if replica.peers().has_leader() {
        return replica.paused();
    }
    Some(match replica.unavailable(runtime::now(), ErrorOutcome::NotApplied) {
        error @ Error::NoQuorum { .. } => error,
        _ => Error::NotReady { reason: "no contact with a leader: use another replica".into() },
    })
}
