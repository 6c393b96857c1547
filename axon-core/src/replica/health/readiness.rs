//! Whether this replica has halted, accepts calls, and is ready, and if not, why.

use crate::error::{Error, ErrorKind, ErrorOutcome, StorageError};
use crate::raft::engine::members::{Candidates, MemberEntry, wants_more_voters};
use crate::replica::context::ReplicaContext;
use crate::replica::expiry::keys;
use crate::runtime::{self, lock};
use crate::status::DiskStatus;
use crate::storage::disk::DiskSpace;
use crate::types::NodeId;

/// Unused bytes in the state file that are normal even on a full disk.
const UNUSED_BYTES_MAX: u64 = 128 << 20;
/// On a small disk, that limit is the size of the disk divided by this.
const UNUSED_DIVISOR: u64 = 8;

/// Returns why this replica cannot serve linearizable reads now, if it cannot.
pub(crate) fn readiness(context: &ReplicaContext) -> Result<(), Error> {
    let failure = fault(context).or_else(|| context.files.corrupt_error());
    if let Some(error) = failure.or_else(|| paused(context)) {
        return Err(unless_repairing(context, error));
    }
    check_not_fenced(context)?;

    // A new replica gets the membership with its first snapshot, and knows no leader before.
    let registered = context.raft.member(context.raft.id());
    if registered.is_none() && context.incoming_snapshots.is_active() {
        return Err(Error::not_ready("receiving a snapshot from the leader"));
    }
    if context.raft.active_leader().is_none() {
        return match context.raft.unavailable(runtime::now(), ErrorOutcome::NotApplied) {
            // Raft still remembers a leader, but it is not active, and nothing was waited for.
            Error::Timeout { outcome, .. } => Err(Error::no_leader(outcome)),
            error => Err(error),
        };
    }
    check_leader_reachable(context)?;

    let Some(registered) = registered else { return Err(Error::not_ready("not a member yet")) };

    // If it were ready, a new cluster would look complete while it has a single voter.
    // A restart of that voter would then stop the whole cluster.
    if registered.is_standby() && has_vacant_vote(context) {
        return Err(Error::not_ready("not promoted to voter yet"));
    }

    // Otherwise clients and peers would be sent to its old address.
    if registered.member != context.own_entry {
        return Err(Error::not_ready(
            "the membership does not have this replica's current address yet",
        ));
    }

    // After a rollback, the old record would still allow a minimum that halts this replica.
    let recorded = context.state.service_versions().of(context.raft.id());
    let own = context.config.service_version;
    if own.is_some_and(|own| recorded.is_none_or(|recorded| recorded > own)) {
        return Err(Error::not_ready("the cluster has not recorded its service's version yet"));
    }

    if keys::is_waiting_for_clock(context) {
        return Err(Error::not_ready(
            "the clock is behind the stored time: waiting for it to be set",
        ));
    }

    let is_resuming = context.raft.is_leader() && context.raft.is_resuming();
    if is_resuming && context.state.view().metadata().expiring_keys > 0 {
        return Err(Error::not_ready("deleting the keys that expired during an outage"));
    }

    match context.raft.measure_lag() {
        Some(reason) => Err(Error::not_ready(reason)),
        None => Ok(()),
    }
}

/// Returns the error that halted the replica, if any.
pub(crate) fn fault(context: &ReplicaContext) -> Option<Error> {
    if context.files.is_deleted() {
        return None;
    }
    if let Some(error) = context.state.faults().borrow().as_ref() {
        return Some(error.halt_cause());
    }
    context.raft.failure()
}

/// Waits until the replica halts; returns the first cause.
pub(crate) async fn faulted(context: &ReplicaContext) -> Error {
    let mut ticks = context.ticks.clone();
    let mut faults = context.state.faults();
    loop {
        if let Some(fault) = fault(context) {
            return fault;
        }

        // Polling is cheaper than waiting for the metrics, which change with every entry.
        tokio::select! {
            _ = faults.changed() => {}
            () = ticks.next() => {}
        }
    }
}

/// Returns the failure of the state or of the log, if that is why the replica has halted.
pub(crate) fn storage_fault(context: &ReplicaContext) -> Option<StorageError> {
    context.state.fault_latch().check().err().or_else(|| context.raft.log_failure())
}

/// Fails if this replica has stopped after a fault.
pub(crate) fn check_running(context: &ReplicaContext) -> Result<(), Error> {
    match fault(context) {
        Some(fault) => Err(unless_repairing(context, fault)),
        None => Ok(()),
    }
}

/// Makes `error` retryable if it says that this replica has stopped, but a repair follows.
pub(crate) fn unless_repairing(context: &ReplicaContext, error: Error) -> Error {
    let is_repairing = context.files.is_replaced()
        || context.files.corrupt.get().is_some()
        || storage_fault(context).is_some_and(|fault| fault.is_corrupt());
    if is_repairing && error.kind() == ErrorKind::Stopped {
        return Error::no_leader(error.outcome());
    }
    error
}

/// Reports whether another voter should lead. A damaged replica cannot send a snapshot.
pub(crate) fn prefers_follower(context: &ReplicaContext) -> bool {
    context.config.prefers_follower() || context.state.damage().is_some()
}

/// Fails if requests to the leader fail. Its heartbeats may still arrive, on its own
/// connection.
pub(crate) fn check_leader_reachable(context: &ReplicaContext) -> Result<(), Error> {
    match context.raft.leader() {
        Some(leader) if context.peers.is_unreachable(leader.id) => {
            let reason =
                format!("cannot reach the leader {}: use another replica", leader.member.name);
            Err(Error::not_ready(reason))
        }
        _ => Ok(()),
    }
}

/// Reports whether this standby is about to get a vacant vote, or replaces a voter.
fn has_vacant_vote(context: &ReplicaContext) -> bool {
    let is_namesake =
        |id| context.raft.member(id).is_some_and(|entry| entry.member.name == context.config.name);
    let voters = context.raft.voters();

    // Only the later of two standbys waits, so that the earlier one stays ready. One that has
    // not been pinged yet is probably ready.
    let is_earlier_and_ready = |entry: &&MemberEntry| {
        let is_ready = match context.peers.report(entry.id) {
            Some(report) if report.pong.is_stopping => false,
            Some(report) => report.is_alive() && report.pong.health.unready.is_none(),
            None => !context.peers.is_unreachable(entry.id),
        };
        entry.is_standby() && entry.id < context.raft.id() && is_ready
    };
    let may_be_listed =
        |id: &NodeId| context.peers.report(*id).is_none_or(|report| report.pong.is_listed);
    let standbys = 1 + context.raft.members().iter().filter(is_earlier_and_ready).count();
    let candidates = Candidates {
        lasting: if context.clocks.is_cluster_new() { standbys } else { 0 },
        are_listed: context.config.is_listed() && voters.iter().all(may_be_listed),
    };

    wants_more_voters(voters.len(), context.raft.voters_wanted(), candidates)
        || voters.into_iter().any(is_namesake)
}

/// Returns an error with the reason if this replica accepts no commands because of its disk.
pub(crate) fn paused(context: &ReplicaContext) -> Option<Error> {
    let reason = if context.disk_guard.is_stalled() {
        "disk I/O is stalled: use another replica"
    } else if context.disk_guard.policy().pauses_replication {
        "the disk is full, and writes are paused until space is freed: use another replica"
    } else {
        return context.files.check_not_deleted().err();
    };
    Some(Error::not_ready(reason))
}

/// Fails if this replica must not serve, because there may be another history.
pub(crate) fn check_not_fenced(context: &ReplicaContext) -> Result<(), Error> {
    match &context.fence.borrow().reason {
        Some(reason) => Err(Error::not_ready(reason)),
        None => Ok(()),
    }
}

/// Returns the space of the disk, if it is monitored.
pub(crate) fn disk_status(context: &ReplicaContext) -> Option<DiskStatus> {
    let policy = context.disk_guard.policy();
    let low = policy.own.is_low();
    policy.space.map(|DiskSpace { free, total }| DiskStatus { free, total, low })
}

/// Returns the size of a snapshot that did not fit, if this replica has made no progress since.
pub(crate) fn refused_snapshot_bytes(context: &ReplicaContext) -> Option<u64> {
    let refused = (*lock(&context.incoming_snapshots.refused))?;
    (refused.applied == *context.state.applied().borrow()).then_some(refused.bytes)
}

/// Returns the unused bytes in the state file, if the disk is low and they take a large part of
/// it. The file has then had no space to shrink.
pub(crate) fn unreclaimed_bytes(context: &ReplicaContext) -> Option<u64> {
    let disk = disk_status(context)?;
    let unused_bytes = context.checkpointer.reusable_bytes();

    let normal_bytes = UNUSED_BYTES_MAX.min(disk.total / UNUSED_DIVISOR);
    (disk.low && unused_bytes > normal_bytes).then_some(unused_bytes)
}
