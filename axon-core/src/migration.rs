//! Migration: a cluster takes over the keys of another store, with their revisions.
//!
//! The source numbers its revisions as Axon does, like etcd. The caller reads it, and passes what
//! it finds to [`Cluster::migrate`](crate::Cluster::migrate) in [`Step`]s. `axon migrate` does
//! that.
//!
//! * From [`Step::Begin`] to [`Step::Finish`] or [`Step::Abort`], the cluster takes no other write
//!   of keys or leases ([`Rejection::Migrating`](crate::Rejection::Migrating)), and no lease
//!   expires. It also rejects keepalives and linearizable reads of keys, which only the source can
//!   answer.
//! * The store's revision is the position of the migration. Each step names the revision that it
//!   expects, so it may be repeated after any failure.
//! * Up to its [start revision](Migration::start_revision), the source has only the keys that have
//!   survived its compaction. They are loaded without a history, and all reads of keys fail
//!   until then.
//! * Those keys arrive in the order of their revisions. Each step skips ahead and leaves everything
//!   before it compacted. So the state never changes without its revision, and no cache or watcher
//!   needs to know of migrations.
//! * Later revisions are replayed one by one. One that does not follow from the state is rejected.
//! * A finished migration [remembers its source](MigrationState::Finished), so that only that store
//!   can follow the cluster. To return there, the cluster begins to follow the source again.

use crate::access::Accounts;
use crate::sizes::COST_MAX;
use crate::types::{KeyValue, LeaseId, Limits, Revision};
use crate::watch::WatchChange;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The highest revision, and the highest version of a key, that a source may have.
pub const REVISION_MAX: Revision = Revision(1 << 62);

/// The time to live of a lease that a key names before [`Step::Leases`] does, in milliseconds.
pub const UNKNOWN_TTL_MILLIS: u64 = 60_000;

/// The cost at which a batch of changes is full. Such a command is not yet costly, so no pause
/// follows it.
pub(crate) const BATCH_COST: u64 = 2 << 20;

/// The source of a migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Migration {
    /// Identifies the source, such as etcd's cluster id.
    pub source: u64,
    /// The first revision that is complete: the source's compacted revision when it was read.
    pub start_revision: Revision,
}

/// The state of a cluster's last migration. An aborted one leaves none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MigrationState {
    /// The cluster follows the source.
    Following(Migration),
    /// The cluster has taken over from the source.
    Finished(Migration),
}

/// A step of a migration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// Makes the cluster follow a source. A store that has been written to can only return to the
    /// source that it has taken over from, and cannot skip to a start revision.
    Begin {
        /// The source.
        migration: Migration,
        /// The revision that the store must have.
        revision: Revision,
    },
    /// Applies the next revisions of the source.
    Apply {
        /// The revision that the store must have.
        after: Revision,
        /// The revision that it has afterwards.
        upto: Revision,
        /// All changes in between, in the order of their revisions.
        changes: Vec<SourceChange>,
    },
    /// Updates the leases. Any user may use a new one, unless it has keys that the user may not
    /// write.
    Leases {
        /// The leases that exist, each with its time to live in milliseconds.
        granted: BTreeMap<LeaseId, u64>,
        /// The leases that have ended. One that still has keys stays.
        ended: BTreeSet<LeaseId>,
    },
    /// Lets the cluster take writes again, and gives each lease its full time to live.
    Finish {
        /// The revision that the store must have.
        revision: Revision,
        /// The users and roles of the source. They replace those of the same names.
        accounts: Accounts,
    },
    /// Like `Finish`, at any revision and without users. The cluster forgets the source.
    Abort,
}

/// A change of one key in the source.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SourceChange {
    /// A version was stored.
    Put(KeyValue),
    /// The key was removed.
    Delete {
        /// The key.
        key: Bytes,
        /// The revision that removed it.
        revision: Revision,
    },
}

impl SourceChange {
    /// Returns the key that changed.
    #[must_use]
    pub const fn key(&self) -> &Bytes {
        match self {
            Self::Put(KeyValue { key, .. }) | Self::Delete { key, .. } => key,
        }
    }

    /// Returns the revision that made the change.
    #[must_use]
    pub const fn revision(&self) -> Revision {
        match self {
            Self::Put(KeyValue { mod_revision: revision, .. }) | Self::Delete { revision, .. } => {
                *revision
            }
        }
    }

    /// Returns the version after the change; `None` if it removed the key.
    #[must_use]
    pub const fn stored(&self) -> Option<&KeyValue> {
        match self {
            Self::Put(key_value) => Some(key_value),
            Self::Delete { .. } => None,
        }
    }

    /// Returns the size of the value that it stores; 0 if it removed the key.
    #[must_use]
    pub fn value_bytes(&self) -> usize {
        self.stored().map_or(0, |stored| stored.value.len())
    }

    /// Estimates what it [costs](COST_MAX) to apply, on the high side.
    #[must_use]
    pub fn cost(&self) -> u64 {
        // About six rows have the key, and two have the version that it supersedes. In each
        // of the six, the meter adds three times the bytes of the key beyond the first 256.
        let key_bytes = self.key().len();
        let rows = 2_048 + 8 * key_bytes + 18 * key_bytes.saturating_sub(256);
        (rows + self.value_bytes()) as u64
    }
}

impl From<WatchChange> for SourceChange {
    fn from(change: WatchChange) -> Self {
        match change {
            WatchChange::Put { key_value, .. } => Self::Put(key_value),
            WatchChange::Delete { key, revision, .. } => Self::Delete { key, revision },
        }
    }
}

/// The size of one revision of the source, which must fit into one batch.
#[derive(Debug, Clone, Copy, Default)]
pub struct RevisionSize {
    cost: u64,
    bytes: u64,
}

impl RevisionSize {
    /// Adds one of its changes.
    pub fn add(&mut self, change: &SourceChange) {
        self.cost += change.cost();
        self.bytes += (change.key().len() + change.value_bytes()) as u64;
    }

    /// Reports whether it fits, even behind other revisions that have nearly filled its batch.
    #[must_use]
    pub const fn fits(self) -> bool {
        let bytes_max = Limits::COMMAND_BYTES_MAX as u64;

        // The other revisions cost at most `BATCH_COST`, and have fewer bytes than that. The second
        // `BATCH_COST` covers the encoding, since `bytes` counts only keys and values: it leaves 64
        // bytes for each of the most changes that `COST_MAX` allows.
        self.cost + BATCH_COST <= COST_MAX && self.bytes + 2 * BATCH_COST <= bytes_max
    }
}

/// Collects the changes of a source into batches of whole revisions.
#[derive(Debug)]
pub struct Batcher {
    after: Revision,
    changes: Vec<SourceChange>,
    cost: u64,
}

impl Batcher {
    /// Returns a batcher for the changes `after` a revision.
    #[must_use]
    pub const fn new(after: Revision) -> Self {
        Self { after, changes: Vec::new(), cost: 0 }
    }

    /// Adds the next change. Returns the batch before it, if that is full.
    pub fn push(&mut self, change: SourceChange) -> Option<Step> {
        let mut full = None;
        if let Some(last) = self.changes.last().map(SourceChange::revision) {
            let begins_revision = last < change.revision();
            if begins_revision && self.cost + change.cost() > BATCH_COST {
                let previous = std::mem::replace(self, Self::new(last));
                full = Some(previous.finish(last));
            }
        }

        self.cost += change.cost();
        self.changes.push(change);
        full
    }

    /// Returns the last batch, which leads to the revision `upto`.
    #[must_use]
    pub fn finish(self, upto: Revision) -> Step {
        Step::Apply { after: self.after, upto, changes: self.changes }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_ends_only_between_revisions() {
        let mut batcher = Batcher::new(Revision(1));
        let mut steps = Vec::new();
        for number in 0..3_000 {
            let revision = Revision(10 * (1 + number / 700));
            steps.extend(batcher.push(SourceChange::Delete { key: "key".into(), revision }));
        }
        steps.push(batcher.finish(Revision(55)));

        let outline = |step| match step {
            Step::Apply { after, upto, changes } => (after.0, upto.0, changes.len()),
            other => panic!("{other:?}"),
        };
        let outlines: Vec<_> = steps.into_iter().map(outline).collect();
        assert_eq!(outlines, [(1, 20, 1_400), (20, 40, 1_400), (40, 55, 200)]);
    }
}
