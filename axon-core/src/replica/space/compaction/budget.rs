//! Decides how much history the leader keeps, and when it gives some up early.
//!
//! * While a majority is under at least moderate disk pressure (`space/disk.rs`), the history is
//!   shortened in rounds, oldest first. Each round gives up at least a quarter.
//! * A voter that does not answer may have space, so it costs no history for [`ABSENCE_GRACE`].
//! * The history stays if it is too small to make up for the missing space.
//! * Compaction waits for a damaged member, as long as the disks and the size limit allow.

use crate::raft::peers::is_majority;
use crate::storage::space::DiskPressure;
use crate::types::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long the history is kept for voters that do not answer. Writes may fail meanwhile, but a
/// restart must not cost the history.
const ABSENCE_GRACE: Duration = Duration::from_mins(10);
/// The least history that one round gives up under disk pressure: a value file.
const SHORTEN_BYTES_MIN: u64 = 32 << 20;
/// The history that is never given up, so that watches and paged reads keep working.
const KEPT_BYTES: u64 = 1 << 20;

/// What the decision depends on.
#[derive(Clone)]
pub(super) struct Evidence {
    /// The setting `history-bytes`.
    pub(super) limit: u64,
    /// The size of the history.
    pub(super) bytes: u64,
    /// The most disk space that removing the history may free.
    pub(super) disk_bytes: u64,
    pub(super) configs: Vec<BTreeSet<u64>>,
    /// The disks of the members that answer.
    pub(super) disks: BTreeMap<NodeId, DiskPressure>,
    /// The space that a majority lacks to accept writes.
    pub(super) shortfall: u64,
    /// For how long the voters that answer have had no majority with space, if they have none.
    pub(super) pressure_for: Option<Duration>,
    pub(super) is_damaged: bool,
    pub(super) has_damaged_peer: bool,
}

/// The size limit for the next round of compaction.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Budget {
    /// There is no round now.
    Postponed,
    Configured,
    /// At most this many bytes stay, because the disks are nearly full.
    Shortened(u64),
}

impl Evidence {
    pub(super) fn decide(&self) -> Budget {
        let needs_space = self.needs_space();

        // A sweep would stop a member whose history is damaged, and the quorum may need it. A
        // damaged leader that still leads has found no successor.
        let can_wait = !needs_space && self.bytes / 2 < self.limit;
        if self.is_damaged || (can_wait && self.has_damaged_peer) {
            return Budget::Postponed;
        }
        if !needs_space {
            return Budget::Configured;
        }

        let given_up = SHORTEN_BYTES_MIN.max(self.bytes / 4);
        let kept = self.bytes.saturating_sub(given_up).max(KEPT_BYTES);
        Budget::Shortened(kept.min(self.limit))
    }

    /// Reports whether a majority needs space that the history can provide.
    fn needs_space(&self) -> bool {
        let may_have_space =
            |id| self.disks.get(&id).is_none_or(|level| *level < DiskPressure::Moderate);
        let is_certain = !is_majority(&self.configs, may_have_space);
        let has_waited = self.pressure_for.is_some_and(|time| time >= ABSENCE_GRACE);

        (is_certain || has_waited) && self.disk_bytes >= self.shortfall
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Budget::{Configured, Postponed, Shortened};

    const MIB: u64 = 1 << 20;

    /// Each letter is a voter: `s`pace, `f`ull, or `-` if it does not answer.
    fn voters(letters: &str) -> Evidence {
        let mut disks = BTreeMap::new();
        for (id, letter) in (1..).zip(letters.chars()) {
            match letter {
                's' => disks.insert(NodeId(id), DiskPressure::Mild),
                'f' => disks.insert(NodeId(id), DiskPressure::Moderate),
                _ => None,
            };
        }

        Evidence {
            limit: 1_000 * MIB,
            bytes: 400 * MIB,
            disk_bytes: 800 * MIB,
            configs: vec![(1..=letters.len() as u64).collect()],
            disks,
            shortfall: 0,
            pressure_for: None,
            is_damaged: false,
            has_damaged_peer: false,
        }
    }

    #[test]
    fn history_is_given_up_only_if_a_majority_needs_its_space() {
        let waited = |minutes| Some(Duration::from_mins(minutes));
        let damaged_peer = |letters| Evidence { has_damaged_peer: true, ..voters(letters) };

        for (case, evidence, expected) in [
            ("one full disk", voters("fss"), Configured),
            ("a full majority", voters("ffs"), Shortened(300 * MIB)),
            ("the only voter is full", voters("f"), Shortened(300 * MIB)),
            ("a restart", Evidence { pressure_for: waited(9), ..voters("fs-") }, Configured),
            ("gone", Evidence { pressure_for: waited(10), ..voters("fs-") }, Shortened(300 * MIB)),
            ("it would not help", Evidence { shortfall: 801 * MIB, ..voters("fff") }, Configured),
            ("a short history", Evidence { bytes: 20 * MIB, ..voters("fff") }, Shortened(MIB)),
            ("a lower limit", Evidence { limit: 9 * MIB, ..voters("fff") }, Shortened(9 * MIB)),
            ("a damaged leader", Evidence { is_damaged: true, ..voters("fff") }, Postponed),
            ("a damaged peer", damaged_peer("sss"), Postponed),
            ("and full disks", damaged_peer("fff"), Shortened(300 * MIB)),
            (
                "and twice the limit",
                Evidence { limit: 200 * MIB, ..damaged_peer("sss") },
                Configured,
            ),
        ] {
            assert_eq!(evidence.decide(), expected, "{case}");
        }
    }
}
