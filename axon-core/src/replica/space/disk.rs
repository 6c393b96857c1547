//! Keeps a replica working as its disk fills up.
//!
//! One task measures the disk at each tick, and sets the policy that `raft/disk_guard.rs`
//! enforces. The [`DiskPressure`] rises as the free space falls below each of the [`Watermarks`].
//! Each level gives up something more valuable than the one before:
//!
//! * **Mild**: the log that nobody needs (`replica/space/purge.rs`), and the old checkpoints that
//!   long readers keep (`mvcc/pins.rs`).
//! * **Moderate**: the garbage in the state, and the oldest history if a majority is at this level
//!   (`compaction/budget.rs`).
//! * **High**: writes that add data. The disk is reported as low on space. A leader hands over
//!   (`membership/leadership.rs`), and a follower takes no commands while a majority has space
//!   without it. If there is no such majority, the leader rejects commands that add data. The
//!   reserve is released, so that deletes and their checkpoints fit.
//! * **Critical**: deletes under an idempotency key, which store that key.
//!
//! The reserve is a preallocated file (`storage/space.rs`). Without disk pressure, it grows with
//! the state.
//!
//! Voters report their disks when they are pinged. One that does not answer counts as full when
//! writes are admitted.
//!
//! When space is available again, the replica recovers without a restart or a command. The log and
//! the checkpoints wait for space instead of failing: see `storage/wal/pool.rs` and
//! `mvcc/checkpointer.rs`.

use crate::config::Config;
use crate::deadlines::TICK;
use crate::error::StorageError;
use crate::mvcc::COMMIT_BYTES;
use crate::raft::disk_guard::WritePolicy;
use crate::raft::peers::is_majority;
use crate::replica::context::ReplicaContext;
use crate::runtime::{self, ConditionTimer};
use crate::sizes::Sizes;
use crate::status::events::{EventBuffer, EventKind};
use crate::storage::disk::DiskSpace;
use crate::storage::space::{DiskPressure, Headroom, Reserve};
use crate::types::NodeId;
use std::cmp::{Reverse, min_by_key};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The distance between two watermarks: two segments of the log, or two value files.
const MARGIN_BYTES: u64 = 64 << 20;
/// The reserve of an empty store: one checkpoint, and as much again for its rows and its log.
const RESERVE_BYTES_MIN: u64 = 2 * COMMIT_BYTES;
/// How long writes wait for the log and the history to give way, before they are rejected.
const GRACE: Duration = Duration::from_secs(2);
/// A peer's state counts as smaller if it is below this replica's by more than one part in this
/// many. Without a margin, any write that frees a few bytes would make a full replica replicate.
const SMALLER_DIVISOR: u64 = 32;

/// The free space below which each level of [`DiskPressure`] begins. Each includes the reserve.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Watermarks {
    mild: u64,
    moderate: u64,
    high: u64,
    /// Where high pressure ends. Slightly above `high`, so that the level does not flap.
    resume: u64,
    /// The size of the reserve.
    reserve: u64,
}

/// The state of a disk.
#[derive(Debug, Clone, Copy)]
struct DiskSample {
    space: DiskSpace,
    /// The current size of the reserve.
    reserved: u64,
    /// The unused space inside of the state's files.
    reusable: u64,
    /// The size of the state's files.
    state_bytes: u64,
    /// Whether a checkpoint waits for space.
    is_postponed: bool,
}

impl Watermarks {
    fn of(config: &Config, total: u64) -> Self {
        let reserve = config.disk_reserve_bytes.min(total / 10);

        // The reserve is released only at `high`. Until then, a batch of a delete must fit beside
        // it. Such a batch reads about `batch_cost`, and writes at most 7 times as much
        // (`sizes.rs`).
        let delete_bytes = COMMIT_BYTES + reserve.min(8 * Sizes::current().batch_cost);
        let free_min = config.disk_low_bytes.min(total / 20).max(delete_bytes);

        let high = free_min + reserve;
        let moderate = high + MARGIN_BYTES.min(total / 5);
        let mild = moderate + MARGIN_BYTES.max(free_min);
        Self { mild, moderate, high, resume: high + free_min / 10, reserve }
    }

    /// Returns the level of `disk`. `before` is its level at the previous check.
    fn level(self, disk: DiskSample, before: DiskPressure) -> DiskPressure {
        let free = disk.space.free + disk.reserved;
        let high = if before >= DiskPressure::High { self.resume } else { self.high };

        // Deleting small values frees pages, but the file stays as large. These pages can stand in
        // for the reserve only: the log and large values need the rest.
        let usable = free + disk.reusable.min(self.reserve);

        if usable < self.high / 2 {
            DiskPressure::Critical
        } else if disk.is_postponed || usable < high {
            DiskPressure::High
        } else if free + disk.reusable < self.moderate {
            DiskPressure::Moderate
        } else if free < self.mild {
            DiskPressure::Mild
        } else {
            DiskPressure::Normal
        }
    }

    /// Returns the size that the reserve should have.
    fn reserve_at(self, disk: DiskSample, level: DiskPressure) -> u64 {
        let is_needed = level >= DiskPressure::High || disk.space.free + disk.reserved < self.high;
        if is_needed {
            return 0;
        }
        if level > DiskPressure::Normal {
            return self.reserve;
        }

        // Deleting keys first moves them to the history. The reserve doubles and never shrinks, so
        // that it is rarely allocated again.
        let for_state = (2 * disk.state_bytes).next_power_of_two();
        for_state.max(RESERVE_BYTES_MIN).max(disk.reserved).min(self.reserve)
    }
}

/// The disk of this replica.
#[derive(Clone)]
struct OwnDisk {
    reserve: Reserve,
    context: Arc<ReplicaContext>,
}

impl OwnDisk {
    /// Measures the disk, and creates or releases the reserve. Returns `policy` with the
    /// results. Blocks on the disk.
    fn measure_and_adjust(&self, policy: WritePolicy) -> Result<WritePolicy, StorageError> {
        let ReplicaContext { checkpointer, config, .. } = &*self.context;
        let disk = DiskSample {
            space: self.reserve.space()?,
            reserved: self.reserve.bytes()?,
            reusable: checkpointer.reusable_bytes(),
            state_bytes: checkpointer.file_bytes(),
            is_postponed: checkpointer.is_postponed(),
        };
        let watermarks = Watermarks::of(config, disk.space.total);
        let level = watermarks.level(disk, policy.own.level);

        if level >= DiskPressure::Mild {
            checkpointer.release_costly_pins();
        }

        let wanted = watermarks.reserve_at(disk, level);
        let resized = if wanted == disk.reserved {
            Ok(())
        } else if wanted == 0 {
            self.reserve.release()
        } else {
            self.reserve.allocate(wanted)
        };

        // Another process may have taken the space in between. The next check tries again.
        if let Err(error) = resized {
            tracing::warn!("{error}");
        }

        // The free space now that the reserve has its new size.
        let free = (disk.space.free + disk.reserved).saturating_sub(wanted);

        // `capacity` is what one checkpoint could write. `room` is what remains for new commands
        // after the checkpoints of everything that is applied.
        let usable = if disk.is_postponed { 0 } else { free };
        let capacity = usable.saturating_sub(COMMIT_BYTES);
        let room = usable.saturating_sub(checkpointer.needed_bytes());
        let shortfall =
            watermarks.high.saturating_sub(disk.space.free + disk.reserved + disk.reusable);

        Ok(WritePolicy {
            space: Some(DiskSpace { free, ..disk.space }),
            state_disk_bytes: disk.state_bytes.saturating_sub(disk.reusable),
            reserve_bytes: wanted,
            own: Headroom { level, capacity, room, shortfall },
            ..policy
        })
    }

    /// Returns `policy` with the current state of this disk.
    async fn update(&self, policy: WritePolicy) -> WritePolicy {
        let disk = self.clone();
        let measure = move || disk.measure_and_adjust(policy);
        let measured = match runtime::blocking(measure).await {
            Ok(measured) => measured,
            Err(error) if error.is_shortage() => return policy,
            // The finding `directory_deleted` reports this.
            Err(StorageError::Io { kind: std::io::ErrorKind::NotFound, .. }) => return policy,
            Err(error) => {
                tracing::warn!("{error}");
                return policy;
            }
        };

        if let Some(space) = measured.space
            && measured.own.is_low() != policy.own.is_low()
        {
            record_change(&self.context.events, space, measured.own);
        }
        measured
    }
}

/// Checks the disk of `reserve`, if there is one, and the disks of the other voters, until the
/// replica stops.
pub(crate) async fn run(context: Arc<ReplicaContext>, reserve: Option<Reserve>) {
    let disk = reserve.map(|reserve| OwnDisk { reserve, context: context.clone() });
    let mut ticks = context.ticks.clone();
    let mut high_pressure = ConditionTimer::default();

    loop {
        let mut policy = context.disk_guard.policy();
        if let Some(disk) = &disk {
            policy = disk.update(policy).await;
        }
        policy = among_voters(&context, policy);

        policy.rejects_writes = high_pressure.record_and_check(policy.majority.is_low(), GRACE);
        context.disk_guard.set_policy(policy);

        // A checkpoint lets the log be purged, and returns the space of removed rows. Apply checks
        // the room as well, but does not run when another process fills the disk.
        let Headroom { level, capacity, room, .. } = policy.own;
        if level >= DiskPressure::Moderate || room < capacity / 2 {
            let checkpointer = context.checkpointer.clone();
            runtime::blocking(move || checkpointer.hurry()).await;

            // A replica whose log does not change ticks rarely, and writes may be waiting.
            let _ = tokio::time::timeout(TICK, ticks.next()).await;
        } else {
            context.checkpointer.relax();
            ticks.next().await;
        }
    }
}

/// Returns the free space at which a disk of `total` bytes accepts writes again.
pub(crate) fn resume_bytes(config: &Config, total: u64) -> u64 {
    Watermarks::of(config, total).resume
}

fn record_change(events: &EventBuffer, space: DiskSpace, own: Headroom) {
    let free = format!("{} MiB of {} MiB are free", space.free >> 20, space.total >> 20);
    if !own.is_low() {
        events.record(
            EventKind::DiskBack,
            format!("{free} in addition to the reserve: writes are accepted again"),
        );
    } else if own.capacity == 0 {
        let text = format!("{free}, not enough for a checkpoint: writes are paused");
        events.record(EventKind::DiskLow, text);
    } else {
        let text = format!("{free}, all reserved for deletes: other writes are paused");
        events.record(EventKind::DiskLow, text);
    }
}

/// Combines what this disk allows with the disks of the other members.
fn among_voters(context: &ReplicaContext, policy: WritePolicy) -> WritePolicy {
    let own_bytes = context.state.view().totals().all_bytes();
    let mut disks = BTreeMap::from([(context.raft.id(), policy.own)]);
    let mut lacks_deletes = false;

    for report in context.raft.alive_reports() {
        disks.insert(report.pong.id, report.pong.disk);

        // A peer that is ahead and has a smaller state has applied deletes that this one lacks.
        let is_smaller = report.pong.state_bytes < own_bytes - own_bytes / SMALLER_DIVISOR;
        let is_ahead = report.pong.applied_index > context.state.applied().borrow().0;
        if is_smaller && is_ahead {
            lacks_deletes = true;
        }
    }

    // A replica that has filled its disk gets space back by applying those deletes. If it paused
    // replication now, it would never receive them.
    let can_free_space = lacks_deletes && policy.own.room > 0;
    let is_full = policy.own.is_low() && !can_free_space;

    let configs = context.raft.configs();
    let stays_with_space = |id: NodeId| {
        let stays = context.peers.report(id).is_some_and(|report| !report.pong.is_stopping);
        stays && context.peers.has_space(id)
    };
    let is_dispensable = !context.raft.is_leader() && is_majority(&configs, stays_with_space);

    // Entries are committed by the voters that keep up, so it is their disks that must hold them.
    let mut current_disks = disks.clone();
    for id in context.raft.followers_behind() {
        current_disks.remove(&id);
    }
    let majority = of_majority(&configs, &current_disks).or_else(|| of_majority(&configs, &disks));

    // Entries may still be committed for a moment while no majority answers pings. The disks have
    // become no larger then, so the last known limit stays.
    let last_known = min_by_key(policy.majority, policy.own, |disk| disk.room);

    WritePolicy {
        majority: majority.unwrap_or(last_known),
        pauses_replication: is_full && is_dispensable,
        ..policy
    }
}

/// Returns the headroom that a majority of the voters has at least; `None` if `disks` lacks a
/// majority.
fn of_majority(configs: &[BTreeSet<u64>], disks: &BTreeMap<NodeId, Headroom>) -> Option<Headroom> {
    Some(Headroom {
        // A higher level or shortfall means less space, unlike the other two figures.
        level: majority_reaches(configs, disks, |disk| Reverse(disk.level))?.0,
        capacity: majority_reaches(configs, disks, |disk| disk.capacity)?,
        room: majority_reaches(configs, disks, |disk| disk.room)?,
        shortfall: majority_reaches(configs, disks, |disk| Reverse(disk.shortfall))?.0,
    })
}

/// Returns the highest `figure` that the disks of a majority reach.
fn majority_reaches<T: Ord>(
    configs: &[BTreeSet<u64>],
    disks: &BTreeMap<NodeId, Headroom>,
    figure: fn(&Headroom) -> T,
) -> Option<T> {
    let is_reached = |candidate: &T| {
        is_majority(configs, |id| disks.get(&id).is_some_and(|disk| figure(disk) >= *candidate))
    };
    disks.values().map(figure).filter(is_reached).max()
}

#[cfg(test)]
mod tests {
    use super::*;
    use DiskPressure::{Critical, High, Mild, Moderate, Normal};

    const MIB: u64 = 1 << 20;

    fn watermarks(total_mib: u64) -> Watermarks {
        Watermarks::of(&Config::default(), total_mib * MIB)
    }

    #[test]
    fn the_watermarks_of_a_small_disk_are_shares_of_its_size() {
        let large = watermarks(1 << 20);
        assert_eq!((large.high, large.reserve), (576 * MIB, 64 * MIB));

        let small = watermarks(800);
        assert_eq!((small.high, small.resume, small.reserve), (104 * MIB, 108 * MIB, 64 * MIB));

        let tiny = watermarks(200);
        assert_eq!((tiny.high, tiny.reserve), (44 * MIB, 20 * MIB), "a delete must fit");
    }

    #[test]
    fn the_level_and_the_reserve_follow_the_free_space() {
        // In MiB: free, reserved and reusable; the level before; and the level and reserve after.
        for (figures, before, expected) in [
            ([178, 64, 0], Normal, (Normal, 64)),
            ([177, 64, 0], Normal, (Mild, 64)),
            ([113, 64, 0], Mild, (Moderate, 64)),
            ([49, 64, 0], Moderate, (High, 0)),
            ([56, 0, 0], High, (Critical, 0)),
            ([118, 0, 0], Critical, (High, 0)),
            ([118, 0, 0], High, (High, 0)),
            ([119, 0, 0], High, (Moderate, 64)),
            // Free pages in the state stand in for the reserve, but for nothing else.
            ([100, 0, 19], High, (Moderate, 0)),
            ([100, 0, 500], High, (Mild, 0)),
            ([49, 0, 500], Mild, (High, 0)),
            // A state of 10 MiB needs only a part of the reserve, until there is disk pressure.
            ([500, 7, 0], Normal, (Normal, 32)),
            ([200, 32, 0], Normal, (Mild, 64)),
            ([500, 99, 0], Normal, (Normal, 64)),
        ] {
            let [free, reserved, reusable] = figures.map(|mib| mib * MIB);
            let space = DiskSpace { free, total: 1_000 * MIB };
            let disk = DiskSample {
                space,
                reserved,
                reusable,
                state_bytes: 10 * MIB,
                is_postponed: false,
            };

            let watermarks = watermarks(1_000);
            let level = watermarks.level(disk, before);
            assert_eq!((level, watermarks.reserve_at(disk, level) / MIB), expected, "{figures:?}");
            assert!(watermarks.level(DiskSample { is_postponed: true, ..disk }, before) >= High);
        }
    }

    #[test]
    fn a_membership_change_needs_a_majority_of_both_configurations() {
        let configs = [BTreeSet::from([1, 2, 3]), BTreeSet::from([3, 4, 5])];
        let disk = |id: u64| (NodeId(id), Headroom { room: 10 * id, ..Headroom::default() });
        let room = |configs: &[BTreeSet<u64>], ids: &[u64]| {
            let disks = ids.iter().copied().map(disk).collect();
            of_majority(configs, &disks).map(|majority| majority.room)
        };

        assert_eq!(room(&configs, &[1, 2, 3, 4, 5]), Some(20));
        assert_eq!(room(&configs, &[1, 3, 4]), Some(10));
        assert_eq!(room(&configs, &[1, 2, 3]), None);
        assert_eq!(room(&configs[1..], &[1, 2, 3, 4, 5]), Some(40));
    }
}
