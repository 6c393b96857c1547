//! The counters of the state machine, and their row.

use super::clock::{ClusterTime, Stamp};
use super::corrupt;
use super::deletions::Deletions;
use super::revision_times::RevisionTimes;
use super::rows::{RowReader, put_varint};
use super::service_versions::ServiceVersions;
use super::wall_clock::{JUMP_MILLIS_MIN, WallClock};
use crate::error::StorageError;
use crate::migration::MigrationState;
use crate::runtime::codec;
use crate::storage::Result;
use crate::types::{ClusterId, NodeId, Revision};
use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// The counters of the state machine. A checkpoint stores them as one row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Metadata {
    /// The store's revision.
    pub revision: Revision,
    /// The store can no longer be read at earlier revisions.
    pub compacted_revision: Revision,
    /// The last compaction that a client has requested, or a restore has made; 0 if there was none.
    /// No watch can start before it.
    pub requested_compaction: Revision,
    /// Cluster time.
    pub clock: ClusterTime,
    /// The time of the next revision.
    pub wall_clock: WallClock,
    /// The cluster's id; `None` before [`Bootstrap`](crate::machine::commands::Bootstrap).
    pub cluster_id: Option<ClusterId>,
    /// In a restored or recovered cluster: the id of the first one that it descends from.
    pub ancestor: Option<ClusterId>,
    /// The version of the commands and formats in use.
    pub cluster_version: u16,
    /// The versions of the service. From cluster version 4 on.
    pub service_versions: Arc<ServiceVersions>,
    /// The highest node id handed out.
    pub last_node_id: NodeId,
    /// The versions that were superseded up to this revision are deleted. It is at most the
    /// compacted revision.
    pub swept_revision: Revision,
    /// The time of the swept revision, which has no row after a restore.
    pub swept_millis: u64,
    /// The keys that were deleted up to the swept revision.
    pub deletions: Deletions,
    /// How many idempotency keys were ever removed.
    pub idempotency_removed: u64,
    /// How many idempotency keys were ever stored.
    pub idempotency_stored: u64,
    /// When revisions were made.
    pub revision_times: RevisionTimes,
    /// The number of leases.
    pub leases: u64,
    /// The number of keys that are attached to a lease.
    pub leased_keys: u64,
    /// The number of leased keys that are in the index of [`lock_keys`](super::lock_keys).
    pub lock_keys: u64,
    /// The reading of the expiry clock, by which the [`deadlines`](super::deadlines) of keys are
    /// measured.
    pub expiry_millis: u64,
    /// The wall clock at that reading. Unlike `wall_clock`, it follows every correction.
    pub expiry_wall_millis: u64,
    /// How far that wall clock is known to be behind, because the cluster has started with a clock
    /// that showed an earlier time than the stored one. From cluster version 4 on.
    pub wall_lag_millis: u64,
    /// The number of keys that have a deadline.
    pub expiring_keys: u64,
    /// No key has an earlier deadline than this.
    pub next_due_millis: u64,
    /// The id of the next value that is stored separately.
    pub next_value_id: u64,
    /// The bytes of the values that are released and not swept yet.
    pub released_value_bytes: u64,
    /// The last migration.
    pub migration: Option<MigrationState>,
}

/// The newest cluster version that this Axon supports: the version of the replicated commands.
pub const CLUSTER_VERSION: u16 = VERSION_4;

/// The cluster version of Axon 0.2. Wherever a command does something else than at version 1, it
/// compares the cluster's version with this constant, so a search finds every difference.
pub(crate) const VERSION_2: u16 = 2;
/// The cluster version of Axon 0.3, which is used in the same way.
pub(crate) const VERSION_3: u16 = 3;
/// The cluster version of Axon 0.4.
pub(crate) const VERSION_4: u16 = 4;

const METADATA_FORMAT: u8 = 5;

/// The last part of the row: where the cluster and its data come from.
#[derive(Serialize, Deserialize)]
struct Lineage {
    cluster_id: Option<ClusterId>,
    ancestor: Option<ClusterId>,
    migration: Option<MigrationState>,
}

impl Default for Metadata {
    /// Returns the counters of an empty store. Like a restored one, it has no history up to its
    /// first revision.
    fn default() -> Self {
        Self {
            revision: Revision::INITIAL,
            compacted_revision: Revision::INITIAL,
            requested_compaction: Revision(0),
            clock: ClusterTime::default(),
            wall_clock: WallClock::default(),
            cluster_id: None,
            ancestor: None,
            cluster_version: 1,
            service_versions: Arc::default(),
            last_node_id: NodeId::default(),
            swept_revision: Revision::INITIAL,
            swept_millis: 0,
            deletions: Deletions::default(),
            idempotency_removed: 0,
            idempotency_stored: 0,
            revision_times: RevisionTimes::default(),
            leases: 0,
            leased_keys: 0,
            lock_keys: 0,
            expiry_millis: 0,
            expiry_wall_millis: 0,
            wall_lag_millis: 0,
            expiring_keys: 0,
            next_due_millis: 0,
            next_value_id: 0,
            released_value_bytes: 0,
            migration: None,
        }
    }
}

impl Metadata {
    /// Counts the stored idempotency keys.
    pub fn idempotency_keys(&self) -> u64 {
        self.idempotency_stored.saturating_sub(self.idempotency_removed)
    }

    /// Reports whether the cluster follows another store.
    pub const fn is_migrating(&self) -> bool {
        matches!(self.migration, Some(MigrationState::Following(_)))
    }

    /// Reports whether the cluster follows another store, and has only a part of its keys so far.
    pub fn is_copying_source(&self) -> bool {
        let Some(MigrationState::Following(migration)) = self.migration else { return false };
        self.revision < migration.start_revision
    }

    /// Advances the clocks to the stamp of an entry.
    pub(super) fn advance_clocks(&mut self, stamp: Stamp) {
        let elapsed = stamp.cluster_millis.saturating_sub(self.clock.millis());
        self.clock.advance(stamp.cluster_millis);
        self.wall_clock.advance(stamp.wall_millis, elapsed, self.revision);

        if stamp.wall_millis > 0 {
            self.wall_lag_millis = self.wall_lag_at(stamp);
            self.expiry_wall_millis = stamp.wall_millis;
        }
        self.expiry_millis = self.expiry_millis.max(stamp.expiry_millis);
    }

    /// Returns how far the wall clock in `stamp` is known to be behind.
    ///
    /// A clock that steps back while the cluster runs is taken for corrected. But no time has passed
    /// backwards during a downtime, so a leader that starts with an earlier time than the stored
    /// one is wrong. Its stamp has no expiry time yet. If the lag were forgotten, the next start
    /// with a right clock would take it for a downtime, and expire keys that much too early.
    fn wall_lag_at(&self, stamp: Stamp) -> u64 {
        let is_start = stamp.expiry_millis == 0;
        if self.cluster_version < VERSION_4 || (!is_start && self.wall_lag_millis == 0) {
            return 0;
        }

        let elapsed = stamp.expiry_millis.saturating_sub(self.expiry_millis);
        let lag =
            self.earliest_wall_millis().saturating_add(elapsed).saturating_sub(stamp.wall_millis);
        if lag >= JUMP_MILLIS_MIN { lag } else { 0 }
    }

    /// Returns the earliest time that a right wall clock can have shown at the last entry.
    pub(crate) fn earliest_wall_millis(&self) -> u64 {
        self.expiry_wall_millis.saturating_add(self.wall_lag_millis)
    }

    /// Returns the expiry clock's reading after a downtime that began with the last entry, and ends
    /// when the wall clock shows `wall_millis`.
    ///
    /// If the last entry had a wrong clock, nothing tells how long ago it was, so no time is added.
    pub(crate) fn expiry_millis_at(&self, wall_millis: u64) -> u64 {
        if self.wall_lag_millis > 0 {
            return self.expiry_millis;
        }
        self.expiry_millis.saturating_add(wall_millis.saturating_sub(self.expiry_wall_millis))
    }

    /// Raises the compacted revision to `upto`, or at most to the store's revision.
    pub(super) fn compact(&mut self, upto: Revision) {
        let upto = upto.min(self.revision);
        if upto > self.compacted_revision {
            self.compacted_revision = upto;
            self.revision_times.drop_below(upto);
        }
    }

    /// Raises the revision of the last requested compaction to `upto`, or at most to the store's
    /// revision.
    pub(super) fn reject_watches_below(&mut self, upto: Revision) {
        let upto = upto.min(self.revision);
        if upto > self.requested_compaction {
            self.requested_compaction = upto;
            self.deletions.drop_below(upto);
        }
    }

    /// Marks everything before the current revision as compacted and swept. The caller removes the
    /// rows.
    pub(crate) fn forget_history(&mut self) {
        self.compact(self.revision);
        self.reject_watches_below(self.revision);
        self.swept_revision = self.revision;
        self.swept_millis = self.wall_clock.millis();
        self.released_value_bytes = 0;
    }

    /// Encodes the counters as a row.
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(64);
        out.extend_from_slice(&[METADATA_FORMAT]);

        put_varint(&mut out, self.cluster_version.into());
        put_varint(&mut out, self.revision.0);
        put_varint(&mut out, self.compacted_revision.0);
        put_varint(&mut out, self.clock.millis());
        put_varint(&mut out, self.last_node_id.0);
        put_varint(&mut out, self.swept_revision.0);
        put_varint(&mut out, self.idempotency_removed);
        put_varint(&mut out, self.idempotency_stored);
        self.revision_times.encode(&mut out);
        put_varint(&mut out, self.leases);
        put_varint(&mut out, self.leased_keys);
        put_varint(&mut out, self.wall_clock.millis());
        put_varint(&mut out, self.swept_millis);
        put_varint(&mut out, self.requested_compaction.0);
        self.deletions.encode(&mut out);
        put_varint(&mut out, self.next_value_id);
        put_varint(&mut out, self.released_value_bytes);
        put_varint(&mut out, self.lock_keys);
        put_varint(&mut out, self.expiry_millis);
        put_varint(&mut out, self.expiry_wall_millis);
        put_varint(&mut out, self.expiring_keys);
        put_varint(&mut out, self.next_due_millis);
        self.wall_clock.encode_jumps(&mut out);
        if self.cluster_version >= VERSION_4 {
            put_varint(&mut out, self.wall_lag_millis);
            self.service_versions.encode(&mut out);
        }

        let Self { cluster_id, ancestor, migration, .. } = *self;
        out.extend_from_slice(&codec::encode(&Lineage { cluster_id, ancestor, migration }));
        out.freeze()
    }

    /// Decodes the row.
    pub fn decode(row: &Bytes) -> Result<Self> {
        let mut reader = RowReader::new("metadata", row, METADATA_FORMAT)?;

        // The fields are read in the order in which they stand here.
        let mut metadata = Self {
            cluster_version: check_cluster_version(reader.varint()?)?,
            revision: Revision(reader.varint()?),
            compacted_revision: Revision(reader.varint()?),
            clock: ClusterTime::at(reader.varint()?),
            last_node_id: NodeId(reader.varint()?),
            swept_revision: Revision(reader.varint()?),
            idempotency_removed: reader.varint()?,
            idempotency_stored: reader.varint()?,
            revision_times: RevisionTimes::decode(&mut reader)?,
            leases: reader.varint()?,
            leased_keys: reader.varint()?,
            wall_clock: WallClock::at(reader.varint()?),
            swept_millis: reader.varint()?,
            requested_compaction: Revision(reader.varint()?),
            deletions: Deletions::decode(&mut reader)?,
            next_value_id: reader.varint()?,
            released_value_bytes: reader.varint()?,
            lock_keys: reader.varint()?,
            expiry_millis: reader.varint()?,
            expiry_wall_millis: reader.varint()?,
            expiring_keys: reader.varint()?,
            next_due_millis: reader.varint()?,
            ..Self::default()
        };
        metadata.wall_clock.decode_jumps(&mut reader)?;
        if metadata.cluster_version >= VERSION_4 {
            metadata.wall_lag_millis = reader.varint()?;
            metadata.service_versions = Arc::new(ServiceVersions::decode(&mut reader)?);
        }

        let Lineage { cluster_id, ancestor, migration } =
            codec::decode(&reader.rest()).map_err(|error| corrupt("metadata", error))?;
        let metadata = Self { cluster_id, ancestor, migration, ..metadata };

        let Self { swept_revision, compacted_revision, revision, .. } = metadata;
        if swept_revision > compacted_revision || compacted_revision > revision {
            return Err(corrupt("metadata", "revisions out of order"));
        }
        Ok(metadata)
    }

    /// Returns the newest revision known to be older than `age` at `now`; `None` if there is none.
    #[must_use]
    pub fn older_than(&self, age: Duration, now: ClusterTime) -> Option<Revision> {
        // The newest revision is no younger than the last entry.
        if now.since(self.clock) >= age {
            return Some(self.revision);
        }
        self.revision_times.older_than(age, now)
    }
}

/// Rejects a cluster version that is newer than this Axon.
pub(super) fn check_cluster_version(version: u64) -> Result<u16> {
    match u16::try_from(version) {
        Ok(version) if version <= CLUSTER_VERSION => Ok(version),
        _ => Err(StorageError::NewerFormat {
            path: "the cluster's state".into(),
            found: version.try_into().unwrap_or(u32::MAX),
            supported: CLUSTER_VERSION.into(),
        }),
    }
}
