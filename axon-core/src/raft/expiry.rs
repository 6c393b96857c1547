//! Keeps the expiry clock in step with the cluster, and deletes expired keys on the leader.
//!
//! * A replica takes the time from the leader's replies to its pings. After its start, it takes the
//!   time from any member that knows it.
//! * If nobody knows it, all replicas were down. Only then are wall clocks used: the first leader
//!   adds the downtime that they show.
//! * After a downtime or a loss of the quorum, the leader deletes the keys that expired meanwhile
//!   before it serves.
//! * The state has a bound for the next deadline, so keys that are not due cost no memory, no reads
//!   and no log entries.

use super::clocks::Clocks;
use super::disk_guard::DiskGuard;
use super::leader_writer::LeaderWriter;
use super::peers::{PeerReport, Peers};
use super::reader::RaftReader;
use super::ticker::Ticks;
use crate::error::Error;
use crate::machine::commands::ExpireKeys;
use crate::machine::deadlines;
use crate::machine::wall_clock::JUMP_MILLIS_MIN;
use crate::mvcc::StateReader;
use crate::runtime;
use crate::storage::space::DiskPressure;
use futures_util::future::join_all;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How long an expired key waits for others, to be deleted by the same command. A linearizable read
/// of the key waits, too.
const EXPIRY_DELAY: Duration = Duration::from_millis(2);
/// The pause before a leader that could not delete the backlog tries again.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// What the task reads, and the client with which it deletes keys.
pub(super) struct ExpiryTask {
    pub(super) raft: Arc<RaftReader>,
    pub(super) reader: StateReader,
    pub(super) peers: Arc<Peers>,
    pub(super) disk_guard: Arc<DiskGuard>,
    pub(super) clocks: Arc<Clocks>,
    pub(super) ticks: Ticks,
    pub(super) writer: Arc<LeaderWriter>,
}

pub(super) async fn run(task: ExpiryTask) {
    let clock = &task.clocks.expiry;
    let mut ticks = task.ticks.clone();

    loop {
        follow_peers(&task);

        let has_leader = task.peers.is_acknowledged();
        if !has_leader && task.peers.quorum().lost && next_due_millis(&task).is_some() {
            task.writer.leader.set_resuming(true);
        }

        if !task.raft.is_leader() {
            // The backlog is up to the leader.
            if has_leader && clock.is_synchronized() {
                task.writer.leader.set_resuming(false);
            }
            ticks.next().await;
        } else if !task.raft.is_resuming() {
            expire_or_wait(&task, &mut ticks).await;
        } else if has_leader && delete_backlog(&task).await.is_ok() {
            task.writer.leader.set_resuming(false);
        } else {
            sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Deletes some expired keys, or else waits for the next deadline or tick.
async fn expire_or_wait(task: &ExpiryTask, ticks: &mut Ticks) {
    // The previous leader's clock may have been ahead of this one.
    let clock = &task.clocks.expiry;
    clock.advance_to(task.reader.view().metadata().expiry_millis);
    let Some(idle) = time_until_due(task) else { return wait_for_change(task, ticks).await };

    // Unless an entry records a jump of the wall clock, the next start takes it for a downtime.
    let has_jumped = by_wall_clock(task) > clock.now_millis() + JUMP_MILLIS_MIN;

    if !idle.is_zero() && !has_jumped {
        let pause = idle.min(runtime::TIMEOUT_MAX) + EXPIRY_DELAY;
        let _ = timeout(pause, wait_for_change(task, ticks)).await;
    } else if expire_some(task).await.is_err() {
        ticks.next().await;
    }
}

/// Waits for a tick, or for a new deadline, which may come before it.
async fn wait_for_change(task: &ExpiryTask, ticks: &mut Ticks) {
    tokio::select! {
        biased;
        () = ticks.next() => {}
        () = task.reader.deadline_advanced() => {}
    }
}

/// Sets the clock to the leader's. Until it is synchronized, that of any member will do.
fn follow_peers(task: &ExpiryTask) {
    let clock = &task.clocks.expiry;
    let mut sources = Vec::from_iter(task.raft.leader().map(|leader| leader.id));
    if !clock.is_synchronized() {
        sources.extend(task.raft.member_ids());
    }

    for id in sources {
        if let Some(report) = task.peers.report(id).filter(PeerReport::is_alive)
            && let Some(millis) = report.pong.expiry_millis
        {
            clock.set(millis, report.received);
            return;
        }
    }
}

/// Returns the time of the last entry, plus the time that the wall clocks show since.
fn by_wall_clock(task: &ExpiryTask) -> u64 {
    task.reader.view().metadata().expiry_millis_at(task.clocks.wall_millis())
}

/// Sets the clock of a leader that has not heard the time from anybody.
async fn synchronize(task: &ExpiryTask) {
    // A voter may know the time after all. If not, its wall clock can outvote a wrong one here.
    if next_due_millis(task).is_some() {
        join_all(task.raft.other_voters().iter().map(|voter| task.peers.ping_member(voter))).await;
        follow_peers(task);
    }

    if !task.clocks.expiry.is_synchronized() {
        task.clocks.expiry.set(by_wall_clock(task), runtime::now());
    }
}

/// Deletes all keys that are due at this moment.
async fn delete_backlog(task: &ExpiryTask) -> Result<(), Error> {
    task.writer.leader.catch_up().await?;
    if !task.clocks.expiry.is_synchronized() {
        synchronize(task).await;
    }
    let resumed_millis = task.clocks.expiry.now_millis();

    // On full disks, expiry may have to wait for the very writes that are held up here.
    let has_space = || task.disk_guard.policy().majority.level < DiskPressure::Moderate;
    while next_due_millis(task).is_some_and(|due| due <= resumed_millis) && has_space() {
        expire_some(task).await?;
    }
    Ok(())
}

async fn expire_some(task: &ExpiryTask) -> Result<(), Error> {
    task.writer.write_housekeeping(ExpireKeys.into()).await
}

fn next_due_millis(task: &ExpiryTask) -> Option<u64> {
    deadlines::next_due_millis(task.reader.view().metadata())
}

fn time_until_due(task: &ExpiryTask) -> Option<Duration> {
    let now_millis = task.clocks.expiry.now_millis();
    Some(Duration::from_millis(next_due_millis(task)?.saturating_sub(now_millis)))
}

/// Deletes the expired keys without waiting for a tick. Has no effect on a follower.
#[cfg(feature = "testing")]
pub(super) async fn delete_expired_keys(task: &ExpiryTask) {
    while task.raft.is_leader() && time_until_due(task) == Some(Duration::ZERO) {
        if expire_some(task).await.is_err() {
            return;
        }
    }
}
