//! The progress of a leader's followers.
//!
//! Heartbeats are small, and have their own channel. So a follower may answer all of them while no
//! entry reaches it, for instance behind a link that drops large packets.
//!
//! * A follower is **stalled** if it lacks entries, and has made no progress for longer than its
//!   next append or snapshot chunk can take. A leader whose majority is stalled has no quorum
//!   (`election.rs`).
//! * It is **behind** if it lacks entries that are older than [`FOLLOWER_BEHIND_AFTER`], whether or
//!   not it is catching up. Then it cannot stand in for another voter.

use crate::deadlines::FOLLOWER_BEHIND_AFTER;
use crate::runtime::{self, lock};
use crate::types::NodeId;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// The followers of this replica in the last term in which it was the leader.
#[derive(Default)]
pub(crate) struct Followers {
    term: Mutex<Term>,
}

#[derive(Default)]
struct Term {
    number: u64,
    followers: BTreeMap<NodeId, FollowerProgress>,
}

/// What the leader knows about a follower at one moment.
#[derive(Clone, Copy)]
pub(crate) struct FollowerSample {
    pub(crate) id: NodeId,
    /// The last entry that it has acknowledged.
    pub(crate) matched: u64,
    /// The bytes of snapshots that it has received since its start.
    pub(crate) snapshot_bytes: u64,
    /// How long it may take to receive and sync its next append.
    pub(crate) progress_timeout: Duration,
}

struct FollowerProgress {
    last: FollowerSample,
    /// When the follower last made progress, or had the whole log.
    moved_at: Instant,
    /// The longest `progress_timeout` since then. A follower forgets a slow sync soon after it has
    /// ended.
    progress_timeout: Duration,
    is_stalled: bool,
    /// The end of the leader's log at `target_at`. It is set anew when the follower gets there.
    target: u64,
    target_at: Instant,
    is_behind: bool,
}

impl Followers {
    /// Records how far the followers are, while the log of the leader of `term` ends at
    /// `last_index`.
    pub(crate) fn update(&self, term: u64, last_index: u64, samples: &[FollowerSample]) {
        let mut known = lock(&self.term);
        if known.number != term {
            *known = Term { number: term, followers: BTreeMap::new() };
        }
        known.followers.retain(|id, _| samples.iter().any(|sample| sample.id == *id));

        for sample in samples {
            let progress = known.followers.entry(sample.id);
            progress.or_insert_with(|| FollowerProgress::new(*sample)).update(*sample, last_index);
        }
    }

    pub(crate) fn is_stalled(&self, id: NodeId) -> bool {
        lock(&self.term).followers.get(&id).is_some_and(|progress| progress.is_stalled)
    }

    /// Returns the followers that are behind in `term`.
    pub(crate) fn behind(&self, term: u64) -> Vec<NodeId> {
        let known = lock(&self.term);
        if known.number != term {
            return Vec::new();
        }
        known
            .followers
            .iter()
            .filter(|(_, progress)| progress.is_behind)
            .map(|(id, _)| *id)
            .collect()
    }
}

impl FollowerProgress {
    fn new(first: FollowerSample) -> Self {
        Self {
            last: first,
            moved_at: runtime::now(),
            progress_timeout: first.progress_timeout,
            is_stalled: false,
            target: 0,
            target_at: runtime::now(),
            is_behind: false,
        }
    }

    fn update(&mut self, sample: FollowerSample, last_index: u64) {
        let has_moved = sample.matched != self.last.matched
            || sample.snapshot_bytes != self.last.snapshot_bytes;
        self.last = sample;
        self.progress_timeout = self.progress_timeout.max(sample.progress_timeout);

        if has_moved || sample.matched >= last_index {
            self.moved_at = runtime::now();
            self.progress_timeout = sample.progress_timeout;
            self.is_stalled = false;
        } else if self.moved_at.elapsed() > self.progress_timeout {
            // Only progress clears this. Otherwise a larger retry, which has a longer
            // `progress_timeout`, would make the follower look healthy again.
            self.is_stalled = true;
        }

        // A follower that reaches its target late stays behind until it reaches another in time.
        let is_late = self.target_at.elapsed() > FOLLOWER_BEHIND_AFTER;
        if sample.matched >= self.target {
            self.is_behind = is_late && sample.matched < last_index;
            self.target = last_index;
            self.target_at = runtime::now();
        } else if is_late {
            self.is_behind = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_follower_that_catches_up_slowly_is_behind_but_not_stalled() {
        let followers = Followers::default();
        let id = NodeId(2);

        // Each row lasts for its seconds. The follower gains entries or bytes in each of them.
        let mut sample = FollowerSample {
            id,
            matched: 0,
            snapshot_bytes: 0,
            progress_timeout: Duration::from_secs(2),
        };
        for (seconds, entries, bytes, expected) in [
            (2, 0, 0, "following"),
            (2, 0, 0, "stalled"),
            (60, 0, 1, "behind"),
            (60, 1, 0, "behind"),
            (3, 0, 0, "stalled"),
            (1, 40, 0, "following"),
            (60, 0, 0, "following"),
        ] {
            for _ in 0..seconds {
                sample.matched += entries;
                sample.snapshot_bytes += bytes;
                followers.update(1, 100, &[sample]);
                tokio::time::advance(Duration::from_secs(1)).await;
            }

            let state = match (followers.is_stalled(id), followers.behind(1).is_empty()) {
                (true, _) => "stalled",
                (false, false) => "behind",
                (false, true) => "following",
            };
            assert_eq!(state, expected, "at entry {}", sample.matched);
        }
    }
}
