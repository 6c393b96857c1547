//! Faults of disks: power cuts, I/O errors, latency, lack of space, and flipped bits.

use super::Nemesis;
use crate::random::choose;
use crate::simulation::{AMPLE_FREE_BYTES, LARGE_DISK_BYTES};
use axon_core::internals::runtime::{self, simulation};
use axon_core::internals::storage::redb::{FILE_NAME, VALUES_NAME};
use axon_core::testing::{Fault, FaultyDisk};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The space that is left on a full disk.
const FULL_DISK_FREE_BYTES: u64 = 1 << 20;

impl Nemesis {
    /// Cuts the power after a few more disk operations, in the middle of a write or between two.
    pub(super) async fn cut_power(&mut self, number: u64) {
        let disk = self.sim.with_replica(number, |replica| {
            replica.may_halt = true;
            replica.disk.clone()
        });
        let last_operation = disk.operations() + self.rng.below(30);
        disk.cut_power_after(last_operation);

        // An idle replica may never get that far.
        let deadline = runtime::now() + Duration::from_secs(2);
        while disk.operations() < last_operation && runtime::now() < deadline {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }

        self.crash(number, "after its power was cut").await;
    }

    /// Makes one of the next writes or syncs fail.
    pub(super) fn fail_disk(&mut self, number: u64) {
        let nth = 1 + self.rng.below(20);
        let fails_sync = self.rng.once_in(2);

        let operation = if fails_sync { "sync" } else { "write" };
        self.note_fault(&format!("n{number}: a {operation} fails"));

        self.sim.with_replica(number, |replica| {
            replica.may_halt = true;
            if fails_sync {
                replica.disk.fail_sync(nth, Fault::Io);
            } else {
                replica.disk.fail_write(nth, Fault::Io);
            }
        });
    }

    pub(super) fn slow_disk(&mut self, number: u64) {
        let latency_max = Duration::from_millis(5 + self.rng.below(200));
        self.note_fault(&format!("n{number}: its disk calls take up to {latency_max:?}"));
        simulation::slow_disk(self.sim.node_of(number), latency_max);
    }

    pub(super) fn fill_or_free_disk(&mut self, number: u64) {
        let is_full = self.rng.once_in(2);

        let state = if is_full { "is full" } else { "has space" };
        self.note_fault(&format!("n{number}: its disk {state}"));

        let free_bytes = if is_full { FULL_DISK_FREE_BYTES } else { AMPLE_FREE_BYTES };
        self.sim.with_replica(number, |replica| {
            replica.disk.leave_free(free_bytes, LARGE_DISK_BYTES);
            replica.may_halt |= is_full;
        });
    }

    /// Crashes a replica and flips a bit in its state. Returns `false` if the cluster cannot afford
    /// to lose it.
    pub(super) async fn corrupt(&mut self, number: u64) -> bool {
        if !self.can_lose(number) {
            return false;
        }
        self.crash(number, "and a bit of its state flips").await;
        self.schedule_restart_within(number, Duration::from_millis(500));

        // A replica that has just joined may have no state yet.
        let disk = self.sim.with_replica(number, |replica| replica.disk.clone());
        let Some(path) = self.choose_state_file(&disk) else { return true };
        self.sim.with_replica(number, |replica| replica.corrupted = true);

        let offset = self.choose_offset(&disk.contents(&path).unwrap());
        let bit = self.rng.below(8) as u8;
        disk.flip(&path, offset, bit);
        true
    }

    /// Returns whether a majority is certain to remain if a replica is lost for good. It is not if
    /// another one is lost or removed as well.
    fn can_lose(&self, number: u64) -> bool {
        let status = self.sim.instance(number).and_then(|instance| instance.cluster.status().ok());
        let has_three_voters = status.is_some_and(|status| status.voters.len() >= 3);

        let departing =
            self.sim.replicas_where(|replica| replica.corrupted || replica.removal_requested);
        has_three_voters && departing.is_empty()
    }

    /// Returns the redb file or one of the value files, if there is one that is not empty.
    fn choose_state_file(&mut self, disk: &FaultyDisk) -> Option<PathBuf> {
        let mut paths = disk.paths();
        paths.retain(|path| disk.contents(path).is_some_and(|bytes| !bytes.is_empty()));

        let has_value_files = paths.iter().any(|path| is_value_file(path));
        if has_value_files && self.rng.once_in(2) {
            paths.retain(|path| is_value_file(path));
        } else {
            paths.retain(|path| path.ends_with(FILE_NAME));
        }

        let index = self.rng.below(paths.len().max(1) as u64) as usize;
        paths.get(index).cloned()
    }

    /// Returns the offset of a byte to damage. Most of a file is unused, so this usually aims at a
    /// client's value, which starts with `v` and a digit.
    fn choose_offset(&mut self, contents: &[u8]) -> u64 {
        let value_offsets: Vec<u64> = contents
            .windows(2)
            .enumerate()
            .filter(|(_, pair)| pair[0] == b'v' && pair[1].is_ascii_digit())
            .map(|(offset, _)| offset as u64)
            .collect();

        match choose(&mut self.rng, value_offsets) {
            Some(offset) if !self.rng.once_in(4) => offset,
            _ => self.rng.below(contents.len() as u64),
        }
    }
}

fn is_value_file(path: &Path) -> bool {
    path.parent().is_some_and(|directory| directory.ends_with(VALUES_NAME))
}
