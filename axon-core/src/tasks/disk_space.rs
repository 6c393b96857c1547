//! Reactions of a replica to a full disk.
//!
//! One task checks the free space at each tick, and decides which writes are allowed
//! (`raft/health/admission.rs` enforces it). `leadership.rs` transfers leadership away from a full disk.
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
use crate::raft::peers::is_majority;
use crate::raft::replica::Replica;
use crate::runtime;
use crate::status::events::{EventKind, Events};
use crate::storage::disk::DiskSpace;
use crate::storage::space::Reserve;
use crate::storage::wal::WalConfig;
use crate::types::NodeId;
use std::sync::Arc;

/// The thresholds of free space for a disk of one size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Watermarks {
    /// Below this, space is scarce.
    scarce: u64,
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
        // On a small disk, the next segment of the log must not take it from ample to low.
        let scarce = low + low.max(2 * WalConfig::default().segment_bytes);
        Self { scarce, low, ok: low + low / 10, exhausted: low / 4, reserve }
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

/// Checks the disk, and creates or releases the reserve. Returns the space before that, and whether it is low. May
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
    Some((space, low))
}

/// Checks the disk of `reserve`, if there is one, and the disks of the other voters, until the replica stops.
pub(crate) async fn watch(replica: Arc<Replica>, reserve: Option<Reserve>, config: Arc<Config>) {
    let mut ticks = replica.ticks();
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
                    () if space.free < marks.scarce => SpaceLevel::Scarce,
                    () => SpaceLevel::Ample,
                };
                allowed = WritePolicy { space: Some(space), level, ..before };
                if before.is_low() != low {
                    record_change(replica.events(), marks, space, low, postponed);
                }
            }
        }
        replica.admission().set_policy(among_voters(&replica, allowed));
        ticks.next().await;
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
    let other_has_space = |id: NodeId| id != myself && replica.peers().has_space(id);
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

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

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
}
