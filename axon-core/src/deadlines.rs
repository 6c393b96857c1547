//! The durations that depend on each other, derived from a few.
//!
//! A duration belongs here if another module relies on it: because it waits for the same thing, or
//! because it must be longer. What is not derived is asserted, so that a change which makes one
//! duration too short for another does not compile. A duration that concerns only one module stays
//! there.
//!
//! These are the values for a fast network. Most users add some round trips
//! (`raft/peers/timing.rs`). No duration affects safety.

use std::time::Duration;

const fn sum(parts: &[Duration]) -> Duration {
    let Some((first, rest)) = parts.split_first() else { return Duration::ZERO };
    first.saturating_add(sum(rest))
}

const fn ticks(count: u32) -> Duration {
    TICK.saturating_mul(count)
}

/// Asserts at compile time that `parts`, one after the other, take less than `whole`.
const fn assert_within(whole: Duration, parts: &[Duration]) {
    assert!(sum(parts).as_millis() < whole.as_millis(), "a deadline is too short for its parts");
}

// Pings and reports.

/// The interval of a replica's periodic work, which includes pinging its peers.
pub(crate) const TICK: Duration = Duration::from_millis(250);
/// The age that the report of a voter reaches while it answers every ping.
pub(crate) const REPORT_AGE_MAX: Duration = ticks(2);
/// How long too few voters must be alive before the quorum counts as lost, or a leader as
/// unreachable. All reports are renewed meanwhile.
pub(crate) const UNREACHABLE_AFTER: Duration = sum(&[REPORT_AGE_MAX, TICK]);
/// How long a peer counts as alive after its last reply, unless the election timeout is longer.
pub(crate) const ALIVE_WITHIN: Duration = REPORT_AGE_MAX.saturating_mul(2);
/// How long a leader waits for members that have not answered yet before it decides that they are
/// dead.
pub(crate) const ANSWERED_WITHIN: Duration = sum(&[ALIVE_WITHIN, REPORT_AGE_MAX]);
/// A replica that has missed its ticks for so long was suspended, and its peers think it is dead.
pub(crate) const SUSPENDED_AFTER: Duration = ALIVE_WITHIN;
/// How long a condition of a member must last to be more than a restart or a step of a deploy.
pub(crate) const SETTLED_AFTER: Duration = Duration::from_secs(30);
/// How long the first processes of a service may take to start.
pub(crate) const CLUSTER_NEW_FOR: Duration = SETTLED_AFTER;

// Reads.

/// How long a quorum may take to confirm the leader, before it is asked again.
pub(crate) const CONFIRM_DEADLINE: Duration = Duration::from_millis(500);
/// How long a read may wait on a replica that accepts no commands. Such a replica either has the
/// read index after one more attempt, or may never get it.
pub(crate) const PAUSED_READ_DEADLINE: Duration = CONFIRM_DEADLINE.saturating_mul(2);
/// How long the leader tries to determine a read index for a peer.
pub(crate) const READ_INDEX_DEADLINE: Duration = CONFIRM_DEADLINE.saturating_mul(4);

// Appends and disks.

/// How long a write or sync of the log may take before the disk counts as stalled; or
/// `sync_p99_max`, if that is longer.
pub(crate) const DISK_STALLED_AFTER: Duration = Duration::from_secs(2);
/// How long no committed entry may be applied before the disk counts as stalled. That is longer
/// than the costliest command takes.
pub(crate) const APPLY_STALLED_AFTER: Duration = Duration::from_secs(10);
/// How long the oldest append may stay unacknowledged, besides the time for its bytes and for the
/// follower's slower syncs. An append waits for the running sync, and then for its own.
pub(crate) const APPEND_DEADLINE: Duration = Duration::from_secs(5);
const _: () = assert_within(APPEND_DEADLINE, &[DISK_STALLED_AFTER, DISK_STALLED_AFTER]);
/// How long a full follower holds an append back. Its sender must not give up meanwhile.
pub(crate) const HOLD_MAX: Duration = APPEND_DEADLINE.saturating_sub(ticks(4));
/// How long a follower may lack an entry before it counts as behind: as long as one append may
/// take.
pub(crate) const FOLLOWER_BEHIND_AFTER: Duration = APPEND_DEADLINE;

// Repairs.

/// How long the cluster must be able to do without a damaged replica. By then, replicas that need a
/// repair at the same time have heard of each other.
pub(crate) const DISPENSABLE_FOR: Duration = REPORT_AGE_MAX.saturating_mul(2);
/// How long a replica waits for disk space before it makes room by giving up its files.
pub(crate) const STUCK_FOR: Duration = Duration::from_secs(20);
/// How long a snapshot that has filled the disk is refused, unless there is more space for it. The
/// next attempt would fill the disk again, and so must leave the time to decide on a repair.
pub(crate) const SNAPSHOT_REFUSED_FOR: Duration = STUCK_FOR.saturating_mul(3);
const _: () = assert_within(SNAPSHOT_REFUSED_FOR, &[STUCK_FOR, DISPENSABLE_FOR, TRANSFER_DEADLINE]);

// Changes of membership.

/// How long a transfer of leadership may take.
pub(crate) const TRANSFER_DEADLINE: Duration = Duration::from_secs(3);
/// How long a leader may take to complete what its predecessor left unfinished, before it starts
/// again.
pub(crate) const RESUME_CHANGE_DEADLINE: Duration = READ_INDEX_DEADLINE;
/// How long a change of membership may take, and so how long its sender waits. The longest one
/// removes the leader: it probes the voters, then possible successors twice, and hands over.
pub(crate) const CHANGE_DEADLINE: Duration = Duration::from_secs(10);
const _: () = assert_within(
    CHANGE_DEADLINE,
    &[RESUME_CHANGE_DEADLINE, ANSWERED_WITHIN.saturating_mul(3), TRANSFER_DEADLINE],
);
/// The longest pause between two requests of a joining node.
pub(crate) const JOIN_PAUSE_MAX: Duration = Duration::from_secs(4);
/// How long a joining node is listed after its last request. The next one arrives before that.
pub(crate) const JOIN_LISTED_FOR: Duration = sum(&[CHANGE_DEADLINE, JOIN_PAUSE_MAX, ticks(4)]);
/// How long a member may take to tell its number of voters.
pub(crate) const VOTERS_ANSWER_DEADLINE: Duration = Duration::from_secs(1);
/// How long the leader may take to notice that a member has restarted with another number of
/// voters, and to adopt it.
pub(crate) const ADOPTION_TIME: Duration = sum(&[ALIVE_WITHIN, VOTERS_ANSWER_DEADLINE]);

// The steps of a shutdown, in their order. A transfer of leadership follows the handover.

/// How long a supervisor should wait for a process with a replica to stop. This is also the default
/// of Kubernetes.
pub const SHUTDOWN_GRACE: Duration = Duration::from_secs(30);
/// How long a shutdown tries to revoke the leases of this process.
pub(crate) const REVOKE_DEADLINE: Duration = Duration::from_secs(2);
/// How long after the start of a shutdown the replica stops trying to hand over its vote.
pub(crate) const HANDOVER_DEADLINE: Duration = Duration::from_secs(20);
const _: () = assert_within(HANDOVER_DEADLINE, &[REVOKE_DEADLINE, ADOPTION_TIME, CHANGE_DEADLINE]);
/// How long the commands in flight may take.
pub(crate) const COMMANDS_DEADLINE: Duration = TICK;
/// How long the last upload to the archive may take.
pub(crate) const LAST_UPLOAD_DEADLINE: Duration = Duration::from_secs(2);
/// How long the Raft core may take to stop. It takes longer only if its log waits for space.
pub(crate) const CORE_STOP_DEADLINE: Duration = Duration::from_secs(3);
/// How long the last checkpoint may take, and then again the wait for its thread. It only shortens
/// the next start, so the grace period need not cover it.
pub(crate) const LAST_CHECKPOINT_DEADLINE: Duration = Duration::from_secs(10);
/// How long the tasks may take to end after they were aborted.
pub(crate) const TASKS_STOP_DEADLINE: Duration = Duration::from_secs(1);

/// How long a shutdown may take to do what the cluster needs: everything up to the last upload.
pub const SHUTDOWN_DEADLINE: Duration =
    sum(&[HANDOVER_DEADLINE, TRANSFER_DEADLINE, COMMANDS_DEADLINE, LAST_UPLOAD_DEADLINE]);
const _: () = assert_within(SHUTDOWN_GRACE, &[SHUTDOWN_DEADLINE, CORE_STOP_DEADLINE]);
