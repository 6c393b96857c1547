//! Reactions of a replica to a full, stalled or slow disk.
//!
//! One task checks the free space several times a second, and decides which writes are allowed
//! (`raft/health/admission.rs` enforces it). Another transfers leadership when the disk is unfit for a leader.
//!
//! * Below the watermark, a replica takes no commands as long as a majority of voters has space without it.
//!   If there is no such majority, the leader rejects commands before they are in its log.
//! * Votes, blank entries, membership changes and reads continue: a full disk stops only writes.
//! * The reserve is released before anything fails for lack of space, and created again before the replica
//!   accepts writes. So there is always a reserve when writes are accepted.
//! * When space is available again, the replica recovers without a restart or a command.
//!
//! Voters report their disk space when they are pinged. One that does not answer counts as full. The log and
//! the checkpoints wait for space instead of failing: see `storage/wal/pool.rs` and `mvcc/checkpoint.rs`.

use crate::config::Config;
use crate::raft::health::admission::{SpaceLevel, WritePolicy};
use crate::raft::replica::Replica;
use crate::runtime;
use crate::status::events::{EventKind, Events};
use crate::storage::disk::DiskSpace;
use crate::storage::space::Reserve;
use crate::types::NodeId;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The interval between checks of the disk and the peers.
const INTERVAL: Duration = Duration::from_millis(250);
/// The pause before a leader with a full or stalled disk tries again to transfer leadership.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// How long syncs must be slow before the replica reacts.
const SLOW_AFTER: Duration = Duration::from_secs(5);
/// How long a write or sync of the log may take before the disk counts as stalled; or `sync_p99_max`, if it is
/// longer.
const STALLED_AFTER: Duration = Duration::from_secs(2);
/// The pause between two transfers because of slow syncs: leadership must not flap.
const SLOW_RETRY_INTERVAL: Duration = Duration::from_mins(1);

/// The thresholds of free space for a disk of one size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Watermarks {
    /// Below this, the disk is low.
    low: u64,
    /// From this on, in addition to the reserve, it is no longer low. Slightly higher than `low`, so that it
    /// does not flap.
    ok: u64,
    /// Below this, the reserve is released.
    exhausted: u64,
    /// The size of the reserve.
    reserve: u64,
}

impl Watermarks {
    fn of(config: &Config, total: u64) -> Self {
        let low = config.disk_low_bytes.min(total / 20);
        let reserve = config.disk_reserve_bytes.min(total / 10);
        Self { low, ok: low + low / 10, exhausted: low / 4, reserve }
    }

    /// Decides what to do with `free` bytes next to a reserve of `reserved` bytes.
    fn check(self, was_low: bool, postponed: bool, free: u64, reserved: u64) -> DiskCheck {
        let enough = free.saturating_add(reserved) >= self.ok + self.reserve;
        let low = postponed || if was_low { !enough } else { free < self.low };
        DiskCheck {
            low,
            release_reserve: low && reserved > 0 && (postponed || free < self.exhausted),
            create_reserve: !low && enough && reserved != self.reserve,
        }
    }
}

/// The result of a check of the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct DiskCheck {
    low: bool,
    release_reserve: bool,
    create_reserve: bool,
}

/// Checks the disk, and creates or releases the reserve. Returns the disk's space and whether it is low. May
/// block on the disk.
fn check_disk(
    reserve: &Reserve,
    config: &Config,
    was_low: bool,
    postponed: bool,
) -> Option<(DiskSpace, bool)> {
    let measured = reserve.space().and_then(|space| Ok((space, reserve.bytes()?)));
    let measured = measured.inspect_err(|error| {
        if !error.is_shortage() {
            tracing::warn!("{error}");
        }
    });
    let (space, reserved) = measured.ok()?;
    let marks = Watermarks::of(config, space.total);
    let checked = marks.check(was_low, postponed, space.free, reserved);
    let changed = match checked {
        DiskCheck { release_reserve: true, .. } => reserve.release(),
        DiskCheck { create_reserve: true, .. } if marks.reserve == 0 => reserve.release(),
        DiskCheck { create_reserve: true, .. } => reserve.allocate(marks.reserve),
        _ => return Some((space, checked.low)),
    };
    // Another process may have taken the space in between: nothing changes until the next check.
    let low = changed.map_or_else(
        |error| {
            tracing::warn!("{error}");
            was_low || checked.low
        },
        |()| checked.low,
    );
    Some((reserve.space().unwrap_or(space), low))
}

/// Checks the disk of `reserve`, if there is one, and the disks of the other voters, until the replica stops.
pub(crate) async fn watch(replica: Arc<Replica>, reserve: Option<Reserve>, config: Arc<Config>) {
    loop {
        let before = replica.admission().policy();
        let mut allowed = before;
        if let Some(reserve) = reserve.clone() {
            let (settings, postponed) = (config.clone(), replica.checkpointer().is_postponed());
            let changed = runtime::blocking(move || {
                check_disk(&reserve, &settings, before.is_low(), postponed)
            })
            .await;
            if let Some((space, low)) = changed {
                let marks = Watermarks::of(&config, space.total);
                let level = match () {
                    () if low => SpaceLevel::Low,
                    () if space.free < 2 * marks.low => SpaceLevel::Scarce,
                    () => SpaceLevel::Ample,
                };
                allowed = WritePolicy { space: Some(space), level, ..before };
                if before.is_low() != low {
                    record_change(replica.events(), marks, space, low, postponed);
                }
            }
        }
        replica.admission().set_policy(among_voters(&replica, allowed));
        tokio::time::sleep(INTERVAL).await;
    }
}

fn record_change(events: &Events, marks: Watermarks, space: DiskSpace, low: bool, postponed: bool) {
    let space_text = format!("{} MiB of {} MiB are free", space.free >> 20, space.total >> 20);
    if !low {
        events.record(EventKind::DiskBack, format!("{space_text}: writes are accepted again"));
    } else if postponed {
        let text = format!("{space_text}, not enough for a checkpoint: writes are paused");
        events.record(EventKind::DiskLow, text);
    } else {
        let text = format!("{space_text}, less than {} MiB: writes are paused", marks.low >> 20);
        events.record(EventKind::DiskLow, text);
    }
}

/// Combines what this disk allows with the state of the other voters' disks.
fn among_voters(replica: &Replica, allowed: WritePolicy) -> WritePolicy {
    let configs = replica.configs();
    let myself = replica.id();
    let other_has_space = |id: NodeId| id != myself && has_space(replica, id);
    let low = allowed.is_low();
    let spacious = |id: NodeId| other_has_space(id) || (id == myself && !low);
    WritePolicy {
        pauses_replication: low && !replica.is_leader() && is_majority(&configs, other_has_space),
        // Without a reachable majority, writes fail for another reason, with another error.
        rejects_writes: is_majority(&configs, |id| replica.peers().is_alive(id))
            && !is_majority(&configs, spacious),
        ..allowed
    }
}

/// Reports whether another replica answers and has disk space.
fn has_space(replica: &Replica, id: NodeId) -> bool {
    replica.peers().report(id).is_some_and(|report| report.is_alive() && !report.pong.disk_low)
}

/// Reports whether the voters for which `holds` is true are a majority; during a membership change, of both
/// configurations.
fn is_majority(configs: &[BTreeSet<u64>], holds: impl Fn(NodeId) -> bool) -> bool {
    configs.iter().all(|voters| {
        let holding = voters.iter().filter(|id| holds(NodeId(**id))).count();
        holding > voters.len() / 2
    })
}

/// Transfers leadership while this replica is the leader and its disk is full, stalled, or slower than
/// `sync_p99_max`. Runs until the replica stops.
pub(crate) async fn yield_leadership(replica: Arc<Replica>, sync_p99_max: Duration) {
    let mut slow = SlowSyncs::default();
    let (mut unfit_retry_at, mut slow_retry_at) = (runtime::now(), runtime::now());
    loop {
        tokio::time::sleep(INTERVAL).await;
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
        if (is_stalled || allowed.is_low() && !allowed.rejects_writes)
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
    let fit = move |id: &NodeId| *id != replica.id() && has_space(replica, *id) && answers(*id);
    voters.map(|(id, ..)| id).filter(fit)
}

fn most_complete(replica: &Replica) -> Option<NodeId> {
    candidates(replica).max_by_key(|id| replica.matched_index(*id))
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

    const MIB: u64 = 1 << 20;

    fn marks(total_mib: u64) -> Watermarks {
        Watermarks::of(&Config::default(), total_mib * MIB)
    }

    #[test]
    fn the_watermark_of_a_small_disk_is_a_share_of_its_size() {
        let large = marks(1 << 20);
        assert_eq!((large.low, large.reserve), (512 * MIB, 32 * MIB));
        let small = marks(200);
        assert_eq!((small.low, small.ok, small.reserve), (10 * MIB, 11 * MIB, 20 * MIB));
    }

    #[test]
    fn a_low_disk_recovers_only_well_above_the_watermark() {
        let marks = marks(1_000);
        let low = |was_low, free_mib: u64, reserved| {
            marks.check(was_low, false, free_mib * MIB, reserved).low
        };
        assert!(!low(false, 50, marks.reserve));
        assert!(low(false, 49, marks.reserve));
        assert!(low(true, 54, marks.reserve), "no flapping");
        assert!(!low(true, 55, marks.reserve));
        assert!(low(true, 86, 0), "the reserve needs space too");
        assert!(!low(true, 87, 0));
    }

    #[test]
    fn the_reserve_is_released_when_space_is_nearly_exhausted_and_created_again_first() {
        let marks = marks(1_000);
        let low = marks.check(false, false, 40 * MIB, marks.reserve);
        assert_eq!(low, DiskCheck { low: true, release_reserve: false, create_reserve: false });
        let gone = marks.check(true, false, 12 * MIB, marks.reserve);
        assert_eq!(gone, DiskCheck { low: true, release_reserve: true, create_reserve: false });
        let still = marks.check(true, false, 44 * MIB, 0);
        assert_eq!(still, DiskCheck { low: true, release_reserve: false, create_reserve: false });
        let back = marks.check(true, false, 100 * MIB, 0);
        assert_eq!(back, DiskCheck { low: false, release_reserve: false, create_reserve: true });
        let resized = marks.check(false, false, 500 * MIB, 7);
        assert!(resized.create_reserve);
    }

    #[test]
    fn a_postponed_checkpoint_makes_the_disk_low_and_releases_the_reserve() {
        let marks = marks(1_000);
        let checked = marks.check(false, true, 70 * MIB, marks.reserve);
        assert_eq!(checked, DiskCheck { low: true, release_reserve: true, create_reserve: false });
    }

    #[test]
    fn a_membership_change_needs_a_majority_of_both_configurations() {
        let configs = [BTreeSet::from([1, 2, 3]), BTreeSet::from([3, 4, 5])];
        let of = |ids: &'static [u64]| move |id: NodeId| ids.contains(&id.0);
        assert!(is_majority(&configs, of(&[1, 3, 4])));
        assert!(!is_majority(&configs, of(&[1, 2, 3])));
        assert!(is_majority(&configs[..1], of(&[1, 2])));
        assert!(!is_majority(&configs[..1], of(&[1, 4])));
    }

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
