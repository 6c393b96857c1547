//! Keeps the expiry clock in step with the cluster, and deletes expired keys on the leader.
//!
//! * A replica takes the time from the leader's replies to its pings. After its start, it takes the
//!   time from any member that knows it.
//! * If nobody knows it, all replicas were down. Only then are wall clocks used: the first leader
//!   adds the downtime that they show.
//! * If they show an earlier time than the stored one, the leader waits a while for them to be set.
//!   After that, the downtime is not added: it would also shorten the TTLs that were set meanwhile.
//!   The state remembers the lag, so that the next start adds no downtime either.
//! * After a downtime or a loss of the quorum, the leader deletes the keys that expired meanwhile
//!   before it serves.
//! * The state has a bound for the next deadline, so keys that are not due cost no memory, no reads
//!   and no log entries.

use crate::deadlines::TICK;
use crate::error::{Error, ErrorOutcome};
use crate::machine::commands::{ExpireKeys, LoggedCommand};
use crate::machine::deadlines;
use crate::machine::metadata::VERSION_4;
use crate::machine::wall_clock::JUMP_MILLIS_MIN;
use crate::raft::leader_writer::LeaderWriter;
use crate::raft::ticker::Ticks;
use crate::replica::context::ReplicaContext;
use crate::runtime;
use crate::status::EventKind;
use crate::storage::space::DiskPressure;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How long an expired key waits for others, to be deleted by the same command. A linearizable read
/// of the key waits, too.
const EXPIRY_DELAY: Duration = Duration::from_millis(2);
/// The pause before a leader that could not delete the backlog tries again.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// How long a start waits for a clock that is behind. After a boot, NTP takes some seconds.
const CLOCK_WAIT: Duration = Duration::from_secs(20);

/// Returns the time by which keys expire. Until a member has told it, the wall clock counts.
pub(crate) fn now_millis(context: &ReplicaContext) -> u64 {
    let clock = &context.clocks.expiry;
    if !clock.is_synchronized() {
        return by_wall_clock(context);
    }
    clock.now_millis().max(context.state.view().metadata().expiry_millis)
}

/// Runs until the replica stops.
pub(crate) async fn run(context: Arc<ReplicaContext>, writer: Arc<LeaderWriter>) {
    let clock = &context.clocks.expiry;
    let mut ticks = context.ticks.clone();

    loop {
        follow_peers(&context);

        let is_acknowledged = context.peers.is_acknowledged();
        if !is_acknowledged && context.peers.quorum().lost && next_due_millis(&context).is_some() {
            writer.set_resuming(true);
        }

        if !context.raft.is_leader() {
            // The backlog is up to the leader.
            if is_acknowledged && clock.is_synchronized() {
                writer.set_resuming(false);
            }
            ticks.next().await;
        } else if !context.raft.is_resuming() {
            expire_or_wait(&context, &writer, &mut ticks).await;
        } else if is_acknowledged && delete_backlog(&context, &writer).await.is_ok() {
            writer.set_resuming(false);
        } else {
            sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Deletes some expired keys, or else waits for the next deadline or tick.
async fn expire_or_wait(context: &ReplicaContext, writer: &LeaderWriter, ticks: &mut Ticks) {
    // The previous leader's clock may have been ahead of this one.
    let clock = &context.clocks.expiry;
    clock.advance_to(context.state.view().metadata().expiry_millis);
    let Some(idle) = time_until_due(context) else { return wait_for_change(context, ticks).await };

    // Unless an entry records a jump of the wall clock, the next start takes it for a downtime.
    // An entry also records the end of a lag.
    let has_jumped = wall_clock_lead_millis(context) > JUMP_MILLIS_MIN;

    if !idle.is_zero() && !has_jumped {
        let pause = idle.min(runtime::TIMEOUT_MAX) + EXPIRY_DELAY;
        let _ = timeout(pause, wait_for_change(context, ticks)).await;
    } else if writer.write_housekeeping(ExpireKeys.into()).await.is_err() {
        ticks.next().await;
    }
}

/// Waits for a tick, or for a new deadline, which may come before it.
async fn wait_for_change(context: &ReplicaContext, ticks: &mut Ticks) {
    tokio::select! {
        biased;
        () = ticks.next() => {}
        () = context.state.deadline_advanced() => {}
    }
}

/// Sets the clock to the leader's. Until it is synchronized, that of any member will do.
fn follow_peers(context: &ReplicaContext) {
    let clock = &context.clocks.expiry;
    let mut sources = Vec::from_iter(context.raft.leader().map(|leader| leader.id));
    if !clock.is_synchronized() {
        sources.extend(context.raft.member_ids());
    }

    for id in sources {
        if let Some(report) = context.peers.alive_report(id)
            && let Some(millis) = report.pong.expiry_millis
        {
            clock.set(millis, report.received);
            return;
        }
    }
}

/// Returns the time of the last entry, plus the time that the wall clocks show since.
fn by_wall_clock(context: &ReplicaContext) -> u64 {
    context.state.view().metadata().expiry_millis_at(context.clocks.wall_millis())
}

/// Returns how much further than the expiry clock the wall clocks have moved since the last entry,
/// after making up for a lag.
fn wall_clock_lead_millis(context: &ReplicaContext) -> u64 {
    let view = context.state.view();
    let metadata = view.metadata();
    let passed = context.clocks.wall_millis().saturating_sub(metadata.earliest_wall_millis());
    (metadata.expiry_millis + passed).saturating_sub(context.clocks.expiry.now_millis())
}

/// Sets the clock of a leader that has not heard the time from anybody.
async fn synchronize(context: &ReplicaContext, writer: &LeaderWriter) -> Result<(), Error> {
    // A voter may know the time after all. If not, its wall clock can outvote a wrong one here.
    if next_due_millis(context).is_some() || wall_lag_millis(context).is_some() {
        context.raft.ping_other_voters().await;
        follow_peers(context);
    }
    if context.clocks.expiry.is_synchronized() {
        return Ok(());
    }

    wait_for_clock(context).await;
    let lag = wall_lag_millis(context);
    if lag.is_some() || context.state.view().metadata().wall_lag_millis > 0 {
        // An entry without an expiry time records the lag, or its end: see `Metadata::wall_lag_at`.
        let record = LoggedCommand::repeatable(ExpireKeys);
        let outcome = writer.write_in_term(context.raft.term(), &record).await?;
        outcome.ok_or(Error::no_leader(ErrorOutcome::Unknown))?;
    }
    if let Some(lag) = lag {
        let text = format!(
            "the clock is at least {} s behind the stored time, so the downtime does not count \
             towards the TTLs of keys",
            lag / 1_000
        );
        context.events.record(EventKind::ClockSkew, text);
    }
    context.clocks.expiry.set(by_wall_clock(context), runtime::now());
    Ok(())
}

/// Gives wall clocks that are behind some time to be set.
async fn wait_for_clock(context: &ReplicaContext) {
    let end = runtime::now() + CLOCK_WAIT;
    while context.raft.is_leader() && is_waiting_for_clock(context) && runtime::now() < end {
        sleep(TICK).await;
    }
}

/// Reports whether the start is held up, because the wall clocks are behind the stored time. A lag
/// that is already recorded does not hold it up again, since the stored time may be the wrong one.
pub(crate) fn is_waiting_for_clock(context: &ReplicaContext) -> bool {
    let is_new = |lag| lag >= context.state.view().metadata().wall_lag_millis + JUMP_MILLIS_MIN;
    let needs_time = !context.clocks.expiry.is_synchronized() && next_due_millis(context).is_some();
    needs_time && wall_lag_millis(context).is_some_and(is_new)
}

/// Returns how far the wall clocks are behind the time of the last entry, if the state can record it.
fn wall_lag_millis(context: &ReplicaContext) -> Option<u64> {
    let view = context.state.view();
    let lag = view.metadata().earliest_wall_millis().saturating_sub(context.clocks.wall_millis());
    (lag >= JUMP_MILLIS_MIN && view.metadata().cluster_version >= VERSION_4).then_some(lag)
}

/// Deletes all keys that are due at this moment.
async fn delete_backlog(context: &ReplicaContext, writer: &LeaderWriter) -> Result<(), Error> {
    context.raft.catch_up().await?;
    if !context.clocks.expiry.is_synchronized() {
        synchronize(context, writer).await?;
    }
    let resumed_millis = context.clocks.expiry.now_millis();

    // On full disks, expiry may have to wait for the very writes that are held up here.
    let has_space = || context.disk_guard.policy().majority.level < DiskPressure::Moderate;
    while next_due_millis(context).is_some_and(|due| due <= resumed_millis) && has_space() {
        writer.write_housekeeping(ExpireKeys.into()).await?;
    }
    Ok(())
}

fn next_due_millis(context: &ReplicaContext) -> Option<u64> {
    deadlines::next_due_millis(context.state.view().metadata())
}

fn time_until_due(context: &ReplicaContext) -> Option<Duration> {
    let now_millis = context.clocks.expiry.now_millis();
    Some(Duration::from_millis(next_due_millis(context)?.saturating_sub(now_millis)))
}

/// Deletes the expired keys without waiting for a tick. Has no effect on a follower.
#[cfg(feature = "testing")]
pub(crate) async fn delete_expired_keys(context: &ReplicaContext, writer: &LeaderWriter) {
    while context.raft.is_leader() && time_until_due(context) == Some(Duration::ZERO) {
        if writer.write_housekeeping(ExpireKeys.into()).await.is_err() {
            return;
        }
    }
}
