//! Transfers leadership away from a replica whose disk is full, stalled or slow, or that prefers to follow.

use crate::config::Config;
use crate::raft::replica::Replica;
use crate::raft::ticker::TICK;
use crate::runtime;
use crate::status::events::EventKind;
use crate::types::NodeId;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The pause before a leader with a full or stalled disk tries again to transfer leadership.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// How long syncs must be slow before the replica reacts.
const SLOW_AFTER: Duration = Duration::from_secs(5);
/// How long a write or sync of the log may take before the disk counts as stalled; or `sync_p99_max`, if it is
/// longer.
const STALLED_AFTER: Duration = Duration::from_secs(2);
/// The pause between two transfers because of slow syncs: leadership must not flap.
const SLOW_RETRY_INTERVAL: Duration = Duration::from_mins(1);

/// Transfers leadership whenever another voter would be the better leader, until the replica stops.
pub(crate) async fn run(replica: Arc<Replica>, config: Arc<Config>) {
    let sync_p99_max = config.sync_p99_max;
    let mut slow = SlowSyncs::default();
    let (mut unfit_retry_at, mut slow_retry_at) = (runtime::now(), runtime::now());
    let mut ticks = replica.ticks();
    loop {
        ticks.after(TICK).await;
        let log = replica.log_metrics();
        let is_stalled =
            check_stall(&replica, Duration::from_micros(log.pending_micros), sync_p99_max);
        let p99 = Duration::from_micros(log.sync_p99_micros);
        let (lasts, started) = slow.update(p99 > sync_p99_max);
        if started && !is_stalled {
            let text = format!(
                "slow disk: fsync p99 {} ms, limit {} ms",
                p99.as_millis(),
                sync_p99_max.as_millis()
            );
            replica.events().record(EventKind::DiskSlow, text);
        }
        if !replica.is_leader() {
            continue;
        }
        let allowed = replica.admission().policy();
        if (is_stalled || allowed.own.is_low() && !allowed.majority.is_low())
            && runtime::now() >= unfit_retry_at
        {
            unfit_retry_at = runtime::now() + RETRY_INTERVAL;
            let reason =
                if is_stalled { "disk I/O is stalled" } else { "leader is low on disk space" };
            if let Some(target) = most_complete(&replica) {
                transfer_leadership(&replica, target, reason).await;
            }
        } else if lasts && runtime::now() >= slow_retry_at {
            let Some((target, theirs)) = fastest(&replica, p99 / 2) else { continue };
            slow_retry_at = runtime::now() + SLOW_RETRY_INTERVAL;
            let reason = format!(
                "fsync p99 is {} ms on the old leader, {} ms on the new one",
                p99.as_millis(),
                theirs.as_millis()
            );
            transfer_leadership(&replica, target, &reason).await;
        } else if config.prefers_follower()
            && let Some(target) = preferred(&replica, sync_p99_max)
            && replica.has_caught_up(target).await
        {
            transfer_leadership(&replica, target, "it prefers to be a follower").await;
        }
    }
}

/// Reports whether the disk is stalled, and records when that starts and ends.
fn check_stall(replica: &Replica, pending: Duration, sync_p99_max: Duration) -> bool {
    let is_stalled = pending > STALLED_AFTER.max(sync_p99_max);
    let was_stalled = replica.admission().set_stalled(is_stalled);
    if is_stalled && !was_stalled {
        let text = format!(
            "disk I/O is stalled: a log write has been pending for {} ms",
            pending.as_millis()
        );
        replica.events().record(EventKind::DiskSlow, text);
    } else if was_stalled && !is_stalled {
        replica.events().record(EventKind::DiskBack, "disk I/O has resumed");
    }
    is_stalled
}

async fn transfer_leadership(replica: &Replica, target: NodeId, reason: &str) {
    if let Err(error) = replica.transfer_leadership_to(target, reason).await {
        tracing::warn!("leadership transfer to id {target} failed ({reason}): {error}");
    }
}

/// Returns the other voters with a responsive disk that has space.
fn candidates(replica: &Replica) -> impl Iterator<Item = NodeId> {
    let voters = replica.members().into_iter().filter(|(_, _, voter)| *voter);
    let answers = |id: NodeId| {
        let sync = replica.peers().report(id).map(|report| report.pong.sync_p99_micros);
        sync.is_some_and(|micros| Duration::from_micros(micros) < STALLED_AFTER)
    };
    let fit =
        move |id: &NodeId| *id != replica.id() && replica.peers().has_space(*id) && answers(*id);
    voters.map(|(id, ..)| id).filter(fit)
}

fn most_complete(replica: &Replica) -> Option<NodeId> {
    candidates(replica).max_by_key(|id| (wants_to_lead(replica, *id), replica.matched_index(*id)))
}

/// Returns a voter that wants to lead, and would not hand leadership back because of its syncs.
fn preferred(replica: &Replica, sync_p99_max: Duration) -> Option<NodeId> {
    let is_fast = |id: NodeId| {
        let sync = replica.peers().report(id).map(|report| report.pong.sync_p99_micros);
        sync.is_some_and(|micros| Duration::from_micros(micros) <= sync_p99_max)
    };
    let willing = candidates(replica).filter(|id| wants_to_lead(replica, *id) && is_fast(*id));
    willing.max_by_key(|id| replica.matched_index(*id))
}

/// Reports whether another replica answers, and does not prefer to be a follower.
pub(super) fn wants_to_lead(replica: &Replica, id: NodeId) -> bool {
    let report = replica.peers().report(id);
    report.is_some_and(|report| report.is_alive() && !report.pong.prefers_follower)
}

/// Returns the voter with the shortest syncs, if they are shorter than `below`. Voters without recent syncs
/// are ignored.
fn fastest(replica: &Replica, below: Duration) -> Option<(NodeId, Duration)> {
    let timed = candidates(replica).filter_map(|id| {
        let micros = replica.peers().report(id)?.pong.sync_p99_micros;
        Some((id, Duration::from_micros(micros)))
    });
    timed.filter(|(_, p99)| !p99.is_zero() && *p99 < below).min_by_key(|(_, p99)| *p99)
}

/// How long syncs have been slow.
#[derive(Debug, Default)]
struct SlowSyncs {
    since: Option<Instant>,
    reported: bool,
}

impl SlowSyncs {
    /// Returns whether syncs have been slow for long, and whether this is the first time that it is reported.
    fn update(&mut self, slow: bool) -> (bool, bool) {
        if !slow {
            *self = Self::default();
            return (false, false);
        }
        let since = *self.since.get_or_insert_with(runtime::now);
        let lasts = since.elapsed() >= SLOW_AFTER;
        (lasts, lasts && !std::mem::replace(&mut self.reported, lasts))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_disk_is_slow_once_it_stays_slow() {
        let mut slow = SlowSyncs::default();
        assert_eq!(slow.update(true), (false, false));
        tokio::time::advance(Duration::from_secs(4)).await;
        assert_eq!(slow.update(true), (false, false));
        assert_eq!(slow.update(false), (false, false), "a short delay is ignored");
        assert_eq!(slow.update(true), (false, false));
        tokio::time::advance(SLOW_AFTER).await;
        assert_eq!(slow.update(true), (true, true));
        assert_eq!(slow.update(true), (true, false), "it is reported once");
    }
}
