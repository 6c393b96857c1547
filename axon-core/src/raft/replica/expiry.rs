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

use super::Replica;
use crate::error::Error;
use crate::machine::commands::ExpireKeys;
use crate::machine::wall_clock::JUMP_MILLIS_MIN;
use crate::raft::peers::PeerReport;
use crate::raft::ticker::Ticks;
use crate::runtime;
use crate::storage::space::DiskPressure;
use futures_util::future::join_all;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How long an expired key waits for others, to be deleted by the same command.
const EXPIRY_DELAY: Duration = Duration::from_millis(20);
/// The pause before a leader that could not delete the backlog tries again.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

pub(super) async fn run(replica: Arc<Replica>) {
    let clock = replica.expiry_clock();
    let mut ticks = replica.ticks();

    loop {
        follow_peers(&replica);

        let has_leader = replica.peers.is_acknowledged();
        if !has_leader && replica.peers.quorum().lost && next_due_millis(&replica).is_some() {
            clock.set_backlog(true);
        }

        if !replica.is_leader() {
            // The backlog is up to the leader.
            if has_leader && clock.is_synchronized() {
                clock.set_backlog(false);
            }
            ticks.next().await;
        } else if !clock.has_backlog() {
            expire_or_wait(&replica, &mut ticks).await;
        } else if has_leader && delete_backlog(&replica).await.is_ok() {
            clock.set_backlog(false);
        } else {
            sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Deletes some expired keys, or else waits for the next deadline or tick.
async fn expire_or_wait(replica: &Replica, ticks: &mut Ticks) {
    // The previous leader's clock may have been ahead of this one.
    let clock = replica.expiry_clock();
    clock.advance_to(replica.reader.view().metadata().expiry_millis);
    let Some(idle) = time_until_due(replica) else { return ticks.next().await };

    // Unless an entry records a jump of the wall clock, the next start takes it for a downtime.
    let has_jumped = by_wall_clock(replica) > clock.now_millis() + JUMP_MILLIS_MIN;

    if !idle.is_zero() && !has_jumped {
        let _ = timeout(idle.min(runtime::TIMEOUT_MAX) + EXPIRY_DELAY, ticks.next()).await;
    } else if expire_some(replica).await.is_err() {
        ticks.next().await;
    }
}

/// Sets the clock to the leader's. Until it is synchronized, that of any member will do.
fn follow_peers(replica: &Replica) {
    let clock = replica.expiry_clock();
    let mut sources = Vec::from_iter(replica.leader().map(|leader| leader.id));
    if !clock.is_synchronized() {
        sources.extend(replica.member_ids());
    }

    for id in sources {
        if let Some(report) = replica.peers.report(id).filter(PeerReport::is_alive)
            && let Some(millis) = report.pong.expiry_millis
        {
            clock.set(millis, report.received);
            return;
        }
    }
}

/// Returns the time of the last entry, plus the time that the wall clocks show since.
fn by_wall_clock(replica: &Replica) -> u64 {
    replica.reader.view().metadata().expiry_millis_at(replica.peers.wall_clock_millis())
}

/// Sets the clock of a leader that has not heard the time from anybody.
async fn synchronize(replica: &Replica) {
    // A voter may know the time after all. If not, its wall clock can outvote a wrong one here.
    if next_due_millis(replica).is_some() {
        let others = replica.voters().into_iter().filter(|id| *id != replica.id());
        join_all(others.map(|id| replica.peers.ping_member(id))).await;
        follow_peers(replica);
    }

    if !replica.expiry_clock().is_synchronized() {
        replica.expiry_clock().set(by_wall_clock(replica), runtime::now());
    }
}

/// Deletes all keys that are due at this moment.
async fn delete_backlog(replica: &Replica) -> Result<(), Error> {
    replica.leader_client.catch_up().await?;
    if !replica.expiry_clock().is_synchronized() {
        synchronize(replica).await;
    }
    let resumed_millis = replica.expiry_clock().now_millis();

    // On full disks, expiry may have to wait for the very writes that are held up here.
    let has_space = || replica.disk_guard().policy().majority.level < DiskPressure::Moderate;
    while next_due_millis(replica).is_some_and(|due| due <= resumed_millis) && has_space() {
        expire_some(replica).await?;
    }
    Ok(())
}

async fn expire_some(replica: &Replica) -> Result<(), Error> {
    replica.leader_client.write_housekeeping(ExpireKeys.into()).await
}

/// Returns a lower bound for the next deadline; `None` if no key can expire.
fn next_due_millis(replica: &Replica) -> Option<u64> {
    let view = replica.reader.view();
    let metadata = view.metadata();
    (metadata.expiring_keys > 0 && !metadata.is_migrating()).then_some(metadata.next_due_millis)
}

fn time_until_due(replica: &Replica) -> Option<Duration> {
    let now_millis = replica.expiry_clock().now_millis();
    Some(Duration::from_millis(next_due_millis(replica)?.saturating_sub(now_millis)))
}

#[cfg(feature = "testing")]
impl Replica {
    /// Deletes the expired keys without waiting for a tick. Has no effect on a follower.
    pub(crate) async fn delete_expired_keys(&self) {
        while self.is_leader() && time_until_due(self) == Some(Duration::ZERO) {
            if expire_some(self).await.is_err() {
                return;
            }
        }
    }
}
