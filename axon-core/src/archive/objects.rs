//! The objects in the folder of a cluster, and their names. Indexes have 20 digits.
//!
//! | name | content | |
//! |---|---|---|
//! | `origin` | a random id | tells whether this is the archive that the cluster has recorded |
//! | `log/FIRST_INDEX` | [`ArchiveSegment`] | one chain: each begins after the previous one |
//! | `head`, `heads/GENERATION` | [`Head`] | how far the chain reaches at least; replaced after each segment |
//! | `fork` | [`Point`] | the last state that two writers share, if there were two |
//! | `part/INDEX-RANDOM.NUMBER` | chunks of a snapshot | |
//! | `base/INDEX-RANDOM.VERSION` | [`BaseBackup`] | written after its parts; each verification adds a version |
//!
//! The head is rewritten after each segment. Otherwise the loss of the last segment would shorten a
//! restore silently; and a get is cheaper than a listing. A verification writes a new version of
//! the base backup's manifest, under a new name. So one listing shows which base backups have a new
//! result.

use crate::machine::Metadata;
use crate::mvcc::{Summary, View};
use crate::raft::engine::entry;
use crate::runtime::codec;
use crate::status::ArchivePoint;
use crate::storage::LogRecord;
use crate::types::{LogIndex, Revision};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The name of the object that holds the archive's id.
pub(super) const ORIGIN: &str = "origin";
pub(super) const FORK: &str = "fork";
pub(super) const SEGMENTS: &str = "log";
pub(super) const PARTS: &str = "part";
pub(super) const BASE_BACKUPS: &str = "base";

/// A segment or a part ends once it has this size. It is small because an object is in memory
/// several times while it is encoded, encrypted and sent.
pub(super) const OBJECT_BYTES: usize = 4 << 20;
/// The entries of a block, before compression, unless a single one is larger.
pub(super) const BLOCK_BYTES: usize = 256 << 10;
/// The most that a block may decompress to.
const BLOCK_BYTES_MAX: usize = 32 << 20;
/// Beyond this, the oldest gaps count as one.
const GAPS_MAX: usize = 100;

/// Returns the log index at the start of the name of a segment, a part or a base backup.
pub(super) fn index_in(name: &str) -> Option<LogIndex> {
    name.get(..20)?.parse().ok().map(LogIndex)
}

/// Returns the time `millis` after 1970, within the years that can be printed.
pub(super) fn time(millis: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(millis.min(250_000_000_000_000))
}

/// The state of a replica after one entry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Point {
    pub(super) index: LogIndex,
    pub(super) revision: Revision,
    pub(super) hash: u128,
    /// Cluster time, which decides what is old.
    pub(super) cluster_millis: u64,
    /// A time at which this was the current state: that of the last command, or a later one.
    pub(super) wall_millis: u64,
}

impl Point {
    fn new(index: LogIndex, metadata: &Metadata, hash: u128) -> Self {
        let Metadata { revision, clock, .. } = *metadata;
        let wall_millis = metadata.wall_clock.millis();
        Self { index, revision, hash, cluster_millis: clock.millis(), wall_millis }
    }

    pub(super) fn of_view(view: &View) -> Self {
        Self::new(view.position().index, view.metadata(), view.totals().hash)
    }

    pub(super) fn of_checkpoint(summary: &Summary) -> Self {
        Self::new(summary.position.index, &summary.metadata, summary.totals.hash)
    }

    /// Returns the cluster time that has passed since `earlier`.
    pub(super) fn since(&self, earlier: &Self) -> Duration {
        Duration::from_millis(self.cluster_millis.saturating_sub(earlier.cluster_millis))
    }
}

impl From<Point> for ArchivePoint {
    fn from(point: Point) -> Self {
        Self { revision: point.revision, time: time(point.wall_millis) }
    }
}

/// The end of the archived log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Head {
    /// The last entry.
    pub(super) index: LogIndex,
    /// The last known state. While a backlog is uploaded it is before `index`, because the states
    /// in between are gone by then.
    pub(super) point: Point,
    /// The [digest](super::users::digest) of the users at `point`.
    pub(super) users: u64,
    /// `None` until there is a command after the last gap.
    pub(super) fingerprint: Option<LogDigest>,
    /// The bytes of all entries so far.
    pub(super) log_bytes: u64,
    /// Oldest first. The first one is the time before the archive.
    pub(super) gaps: Vec<Gap>,
}

impl Head {
    /// Reports whether nothing was archived yet. The first segment is always a gap.
    pub(super) fn is_empty(&self) -> bool {
        self.gaps.is_empty()
    }

    /// Orders heads, the newest last.
    pub(super) fn order(&self) -> (LogIndex, u64) {
        (self.index, self.point.wall_millis)
    }

    /// Moves the end of the log past `record`.
    pub(super) fn append(&mut self, record: &LogRecord) {
        self.index = record.index;
        self.log_bytes += record.payload.len() as u64;
        self.fingerprint = LogDigest::after(self.fingerprint, record);
    }

    /// Continues after `to`, without the entries in between.
    pub(super) fn skip(&mut self, to: Point) {
        self.gaps.push(Gap { from: self.point, to });
        if self.gaps.len() > GAPS_MAX {
            let second = self.gaps.remove(1);
            self.gaps[0].to = second.to;
        }

        self.index = to.index;
        self.fingerprint = None;
    }
}

/// A digest of the last command and the entries after it. Terms and indexes do not tell the logs of
/// two copies of a cluster apart, but the clocks in a command do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LogDigest {
    pub(super) first: LogIndex,
    digest: u64,
}

impl LogDigest {
    /// Returns the fingerprint of a log once `record` is appended. Each command starts a new one.
    pub(super) fn after(before: Option<Self>, record: &LogRecord) -> Option<Self> {
        let is_command = entry::stamp(record).is_some();
        let start = if is_command { Self { first: record.index, digest: 0 } } else { before? };
        Some(Self { digest: xxh3_64_with_seed(&record.payload, start.digest), ..start })
    }
}

/// Entries that were purged before they were archived.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Gap {
    pub(super) from: Point,
    pub(super) to: Point,
}

/// Consecutive entries, from the index in its name to that of its head.
#[derive(Serialize, Deserialize)]
pub(super) struct ArchiveSegment {
    pub(super) head: Head,
    /// Empty for a gap, which is a link of the chain like any other.
    pub(super) blocks: Vec<EntryBlock>,
}

impl ArchiveSegment {
    pub(super) fn name(first: LogIndex) -> String {
        format!("{SEGMENTS}/{first:020}")
    }
}

/// Entries with their indexes, compressed (lz4 block).
#[derive(Serialize, Deserialize)]
pub(super) struct EntryBlock(pub(super) Bytes);

impl EntryBlock {
    pub(super) fn new(records: &[LogRecord]) -> Self {
        let entries: Vec<_> =
            records.iter().map(|record| (record.index, &record.payload)).collect();
        let compressed = lz4_flex::compress_prepend_size(&codec::encode(&entries));
        Self(compressed.into_boxed_slice().into())
    }

    /// Returns `None` if the block is invalid.
    pub(super) fn records(&self) -> Option<Vec<LogRecord>> {
        let (bytes, compressed) = lz4_flex::block::uncompressed_size(&self.0).ok()?;
        let encoded = lz4_flex::decompress(compressed, bytes.min(BLOCK_BYTES_MAX)).ok()?;
        let entries: Vec<_> = codec::decode(&encoded).ok()?;
        Some(entries.into_iter().map(|(index, payload)| LogRecord { index, payload }).collect())
    }
}

/// The manifest of a base backup. Unlike a snapshot backup, it has the history, which later
/// commands read and the hash covers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct BaseBackup {
    pub(super) point: Point,
    /// Tells uploads at the same index apart.
    pub(super) nonce: u64,
    pub(super) version: u32,
    pub(super) parts: u64,
    /// The estimated size of its state on a disk.
    pub(super) disk_bytes: u64,
    /// [`Head::log_bytes`] at about its index.
    pub(super) log_bytes: u64,
    pub(super) verification: Option<Verification>,
}

/// The result of loading a base backup and replaying the log after it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Verification {
    /// When it ended.
    pub(super) wall_millis: u64,
    /// The last state that was restored; `None` if the base backup itself is damaged.
    pub(super) reached: Option<Point>,
    pub(super) error: Option<String>,
}

impl BaseBackup {
    fn id(&self) -> String {
        format!("{:020}-{:016x}", self.point.index, self.nonce)
    }

    pub(super) fn name(&self) -> String {
        format!("{BASE_BACKUPS}/{}.{:010}", self.id(), self.version)
    }

    pub(super) fn part_name(&self, number: u64) -> String {
        format!("{PARTS}/{}.{number}", self.id())
    }

    /// Returns its last verification, if that has succeeded.
    pub(super) fn success(&self) -> Option<&Verification> {
        self.verification.as_ref().filter(|verification| verification.error.is_none())
    }

    /// Returns its last verification, if that has failed.
    pub(super) fn failure(&self) -> Option<&Verification> {
        self.verification.as_ref().filter(|verification| verification.error.is_some())
    }

    /// Reports whether the base backup itself, rather than the log after it, has failed its
    /// verification.
    pub(super) fn is_damaged(&self) -> bool {
        self.failure().is_some_and(|failure| failure.reached.is_none())
    }
}
