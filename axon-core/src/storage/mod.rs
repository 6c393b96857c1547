//! The interface of storage engines.
//!
//! An engine stores bytes, and core gives them meaning. A [`StorageEngine`] creates and opens two
//! stores:
//!
//! * a [`LogStore`]: the durable tail of the Raft log, and the vote;
//! * a [`StateStore`]: the checkpointed state, an ordered map that is written in rare large batches
//!   and read all the time.
//!
//! The suites of the `testing` feature check the contracts below.
//! [`Builder::storage`](crate::Builder::storage) plugs in an engine in place of Axon's own.
//! An engine that replaces only the state can use [`BuiltinLog`].

pub(crate) mod builtin;
pub mod disk;
pub(crate) mod identity;
pub(crate) mod memory;
pub(crate) mod merge;
pub(crate) mod redb;
pub(crate) mod scratch;
pub(crate) mod space;
pub(crate) mod wal;

pub use crate::error::StorageError;
pub use builtin::BuiltinLog;

use self::disk::{Disk, RealDisk};
use crate::runtime::histogram::Histogram;
use crate::types::LogIndex;
use bytes::Bytes;
use std::cmp::Ordering;
use std::ops::{Bound, ControlFlow, Range};
use std::path::Path;
use std::sync::Arc;

/// The result of a call to an engine.
pub type Result<T> = std::result::Result<T, StorageError>;

/// Creates and opens the stores of a replica in its data directory.
///
/// Core writes the replica's identity (its cluster, id and name) into the directory itself, after
/// the stores are created. So an identity proves that a log and a state once existed there.
/// Contract:
///
/// * An engine chooses the names of its files in the data directory. These names, also with the
///   suffix `.new`, belong to Axon: `addresses`, `clusters`, `credentials`, `dashboard`,
///   `identity`, `joining`, `lock`, `making`, `peers`, `quarantine`, `recovering`, `recovery`,
///   `reserve` and `scratch`.
/// * A recovery creates the stores in a subdirectory, and then moves their files. So the files must
///   not depend on the path of their directory.
/// * To verify an archive, core creates temporary stores in the subdirectory `scratch`, and deletes
///   it afterwards.
/// * A log has the id that it was created with, and cannot be opened with another. This detects a
///   log that was put in place of another one.
/// * Opening never creates a store. A missing store was lost, and with it votes and acknowledged
///   writes: opening must fail.
/// * Calls may block on the disk. Core makes them on threads that may block, one at a time for each
///   directory, and keeps other processes out of the directory.
pub trait StorageEngine: Send + Sync + 'static {
    /// Reports whether `directory` has a log or a state, complete or not; a missing directory has
    /// none. Changes nothing.
    ///
    /// # Errors
    /// If the directory cannot be read.
    fn exists(&self, directory: &Path) -> Result<bool>;

    /// Creates an empty log with the id `log_id`, and an empty state. Both are durable when this
    /// returns.
    ///
    /// Core has marked the directory as incomplete. So existing files of the engine are left over
    /// from an interrupted call and were never used: replace them.
    ///
    /// # Errors
    /// If the files cannot be written.
    fn create(&self, directory: &Path, log_id: u128) -> Result<()>;

    /// Opens the log with the id `log_id`, and the state.
    ///
    /// # Errors
    /// `Mismatch` if the log is missing or has another id; `Corrupt` if a store is damaged, which
    /// makes the replica repair itself; other errors if a store cannot be used.
    /// A failed call must not lose data.
    fn open(&self, directory: &Path, log_id: u128) -> Result<Storage>;

    /// Reports whether the file or directory `name` in the data directory is the engine's. A
    /// repair or a recovery moves these aside, and a failed restore deletes them.
    fn owns(&self, name: &str) -> bool;

    /// Reports whether a file that the open stores need was certainly deleted from `directory`.
    /// Core asks every few seconds. If so, the replica acknowledges no more writes, and keeps its
    /// stores open for a last backup.
    fn is_deleted(&self, _directory: &Path) -> bool {
        false
    }

    /// Returns the disk of the data directory, or `None` if the engine uses no disk space. Core
    /// watches its free space: below a watermark the replica rejects writes, so that the engine
    /// does not run into a full disk.
    fn disk(&self) -> Option<Arc<dyn Disk>> {
        Some(Arc::new(RealDisk))
    }
}

/// The open stores of a replica.
#[derive(Clone)]
#[allow(clippy::exhaustive_structs, reason = "a plug-in must provide all of it")]
pub struct Storage {
    /// The log.
    pub log: Arc<dyn LogStore>,
    /// The checkpointed state.
    pub state: Arc<dyn StateStore>,
}

opaque_debug!(Storage);

impl Storage {
    /// Closes both stores, so that their files can be opened again or moved.
    pub(crate) async fn close(self) {
        crate::runtime::blocking(move || {
            self.log.close();
            self.state.close();
        })
        .await;
    }
}

/// Called once, when the change that it was passed with is durable or has failed.
pub type Completion = Box<dyn FnOnce(Result<()>) + Send>;

/// The content of a log when it is opened.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs, reason = "a plug-in must store all of it")]
pub struct LogState {
    /// The last purge point passed to [`LogStore::purge`]; `None` before the first purge.
    pub purged: Option<PurgePoint>,
    /// The index of the last record; `None` when there is none after the purge point.
    pub last: Option<LogIndex>,
    /// The last vote stored with [`LogStore::save_vote`].
    pub vote: Option<Bytes>,
    /// The last value of [`LogStore::save_committed`] that reached the disk.
    pub committed: Option<Bytes>,
}

/// The position up to which a log is purged.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs, reason = "a plug-in must store all of it")]
pub struct PurgePoint {
    /// The last purged index.
    pub upto: LogIndex,
    /// Opaque: core's id of the last purged record.
    pub log_id: Bytes,
}

/// A record of a log.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs, reason = "a plug-in must store all of it")]
pub struct LogRecord {
    /// Its log index. Records of one append are consecutive.
    pub index: LogIndex,
    /// Opaque.
    pub payload: Bytes,
}

/// Counters of a log since it was opened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogMetrics {
    /// Records appended.
    pub appended_entries: u64,
    /// Bytes of the appended records, including framing.
    pub appended_bytes: u64,
    /// Completed syncs.
    pub syncs: u64,
    /// The 99th percentile of the syncs of the last 5 s (at most 512), in microseconds; 0 if there
    /// were none. A replica reports the age of its oldest unsynced write instead, if that is higher.
    pub sync_p99_micros: u64,
    /// The duration of syncs, in microseconds.
    pub sync_durations: Histogram,
    /// The number of records synced together.
    pub group_entries: Histogram,
    /// Bytes that the log occupies on disk.
    pub disk_bytes: u64,
}

/// The durable log of one replica.
///
/// Contract:
///
/// * Calls take effect and complete in the order in which they are made. When one completes with
///   `Ok`, it and everything before it is durable.
/// * No call blocks on the disk, except [`read`](Self::read), [`sizes`](Self::sizes) and
///   [`close`](Self::close).
/// * After the first failure, every call fails with the same error. A sync is never retried.
/// * A damaged record should fail only the reads that include it, with [`StorageError::Corrupt`].
///   Core then purges it if the state has it already, and repairs the replica otherwise.
/// * After a crash, the log has the effect of every call that completed with `Ok`, and possibly of
///   a prefix of the others.
pub trait LogStore: Send + Sync + 'static {
    /// Returns the content of the log when it was opened.
    fn opened(&self) -> LogState;

    /// Appends `records`, which follow the last record or the purge point.
    fn append(&self, records: Vec<LogRecord>, done: Completion);

    /// Replaces the stored vote.
    fn save_vote(&self, vote: Bytes, done: Completion);

    /// Stores the committed position, with the next write that is synced: a crash may lose it.
    fn save_committed(&self, committed: Bytes);

    /// Removes every record after `last`; all records if `None`.
    fn truncate_after(&self, last: Option<LogIndex>, done: Completion);

    /// Removes the records up to and including `point.upto`, which may be beyond the last record.
    fn purge(&self, point: PurgePoint, done: Completion);

    /// Reads the records of `range` whose appends have completed.
    ///
    /// Stops before a record that would exceed `bytes_max`, except for the first one. Omits records
    /// that are purged or do not exist; the result has no gaps.
    ///
    /// # Errors
    /// If the disk fails, or the data is corrupt.
    fn read(&self, range: Range<LogIndex>, bytes_max: usize) -> Result<Vec<LogRecord>>;

    /// Returns the index and the payload size, in bytes, of each record that [`read`](Self::read)
    /// returns for the same arguments.
    ///
    /// A replica asks for the sizes of its whole log when it starts. The default reads the
    /// records; override it if the sizes are known without reading.
    ///
    /// # Errors
    /// As for `read`.
    fn sizes(&self, range: Range<LogIndex>, bytes_max: usize) -> Result<Vec<(LogIndex, usize)>> {
        let records = self.read(range, bytes_max)?;
        Ok(records.iter().map(|record| (record.index, record.payload.len())).collect())
    }

    /// Returns the first failure, even that of a write that no call waited for. The replica halts
    /// with it.
    fn failure(&self) -> Option<StorageError>;

    /// Returns the counters.
    fn metrics(&self) -> LogMetrics;

    /// Makes everything durable, marks a clean stop and releases all resources. Later calls fail.
    fn close(&self);
}

/// A table of the state, like a column family in `RocksDB`. The numbers are stored: append only.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
#[allow(clippy::exhaustive_enums, reason = "a plug-in must store each table")]
pub enum Table {
    /// The current version of each key.
    Kv = 1,
    /// Superseded versions and tombstones.
    History = 2,
    /// The keys that each revision changed.
    Changes = 3,
    /// The cluster's own data: sessions, leases, users, settings, quotas and idempotency keys.
    System = 4,
    /// Data about the state: applied log id, membership, counters.
    Meta = 5,
    /// Large values, which hold most of the bytes of many states. An engine may rely on these
    /// rules:
    ///
    /// * A key is an id of 8 bytes, big endian.
    /// * A new row has a higher id than every row before it, including removed ones.
    /// * A row never changes. It is only removed.
    Values = 6,
}

impl Table {
    /// All tables, in order.
    pub const ALL: [Self; 6] =
        [Self::Kv, Self::History, Self::Changes, Self::System, Self::Meta, Self::Values];

    /// Returns the table with the stored `number`.
    pub(crate) fn from_number(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|table| *table as u8 == number)
    }

    /// Returns its position in [`ALL`](Self::ALL).
    pub(crate) const fn index(self) -> usize {
        self as usize - 1
    }
}

/// A change of a row.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs, reason = "a plug-in must store all of it")]
pub struct RowChange {
    /// The row's table.
    pub table: Table,
    /// The row's key.
    pub key: Bytes,
    /// The new value; `None` removes the row.
    pub value: Option<Bytes>,
}

/// The key and value of a row.
pub type Row = (Bytes, Bytes);

/// Rows in key order, read lazily.
pub type Rows<'a> = Box<dyn Iterator<Item = Result<Row>> + Send + 'a>;

/// Takes the key and the value of a row, which it may borrow only during the call. Returns whether
/// the scan continues.
pub type RowVisitor<'a> = dyn FnMut(&[u8], &[u8]) -> Result<ControlFlow<()>> + 'a;

/// The checkpointed state of one replica: an ordered map of bytes for each [`Table`].
///
/// Contract:
///
/// * [`commit`](Self::commit) is atomic and durable when it returns.
/// * A view never changes, and never blocks a commit or a replacement.
/// * Calls may block on the disk. Core makes them on threads that may block.
pub trait StateStore: Send + Sync + 'static {
    /// Opens a view of the last commit.
    ///
    /// # Errors
    /// If the disk fails, or the data is corrupt.
    fn view(&self) -> Result<Arc<dyn StateView>>;

    /// Applies `changes`, sorted by table and key, each key at most once. The iterator is lazy: do
    /// not collect it, because a checkpoint is large.
    ///
    /// # Errors
    /// If the disk fails or is full.
    fn commit(&self, changes: &mut dyn Iterator<Item = RowChange>) -> Result<()>;

    /// Does one batch of the work that commits have deferred for lack of disk space. Returns
    /// `false` if it has done nothing. It must not change what views read.
    ///
    /// A commit can count on space for twice the bytes of its rows, and on an eighth of the
    /// [free bytes](Self::free_bytes). An engine that needs more, for example to copy pages, can
    /// store the rows elsewhere and move them here. Core drops its old view after each batch.
    ///
    /// # Errors
    /// If the disk fails or is full.
    fn merge_deferred(&self) -> Result<bool> {
        Ok(false)
    }

    /// Starts to load a new state next to the current one.
    ///
    /// # Errors
    /// If the disk fails or is full.
    fn replace(&self) -> Result<Box<dyn Replacement>>;

    /// Returns the bytes that the state occupies on disk.
    fn disk_bytes(&self) -> u64;

    /// Returns unused space to the disk, as far as that takes little time. Returns `true` if there
    /// is more to do: it is then called again, even if no row changes.
    ///
    /// Called after commits.
    ///
    /// # Errors
    /// If the disk fails or is full.
    fn reclaim(&self, request: Reclaim) -> Result<bool> {
        let _ = request;
        Ok(false)
    }

    /// Estimates the unused part of [`disk_bytes`](Self::disk_bytes) that later commits can fill
    /// with rows outside of [`Table::Values`].
    fn reusable_bytes(&self) -> u64 {
        0
    }

    /// Stops writing: the replica has stopped, and another one may open the same files. Views stay
    /// readable.
    fn close(&self) {}

    /// Returns the free bytes of its disk: a checkpoint that may not fit is postponed until there
    /// is space. `None` if checkpoints need not be postponed.
    fn free_bytes(&self) -> Option<u64> {
        None
    }
}

/// The argument of [`StateStore::reclaim`].
#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct Reclaim {
    /// The estimated size of the rows outside of [`Table::Values`].
    pub live_bytes: u64,
    /// Whether the disk is nearly full, so that even a little space is worth rewriting files for.
    pub is_urgent: bool,
}

/// The order in which a scan returns rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(clippy::exhaustive_enums, reason = "there are only two")]
pub enum Direction {
    /// Ascending order of keys.
    Forward,
    /// Descending order of keys.
    Reverse,
}

impl Direction {
    /// Compares two keys by the order in which a scan returns them.
    pub(crate) fn compare(self, one: &[u8], other: &[u8]) -> Ordering {
        match self {
            Self::Forward => one.cmp(other),
            Self::Reverse => other.cmp(one),
        }
    }
}

/// An immutable view of a state store after a commit.
pub trait StateView: Send + Sync + 'static {
    /// Reads one key.
    ///
    /// # Errors
    /// If the disk fails, or the data is corrupt.
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>>;

    /// Reads the rows between two bounds, in ascending or descending order of keys.
    ///
    /// # Errors
    /// If the disk fails, or the data is corrupt.
    fn scan(
        &self,
        table: Table,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        direction: Direction,
    ) -> Result<Rows<'_>>;

    /// Passes the rows of a [`scan`](Self::scan) to `visitor`, until it fails or breaks. Returns
    /// the visitor's break or error.
    ///
    /// Lists, counts and backups read rows this way. Override it if the engine can lend rows
    /// without copying them.
    ///
    /// # Errors
    /// If the disk fails, or the data is corrupt.
    fn visit(
        &self,
        table: Table,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        direction: Direction,
        visitor: &mut RowVisitor<'_>,
    ) -> Result<ControlFlow<()>> {
        visit_rows(self.scan(table, start, end, direction)?, visitor)
    }
}

/// Returns what a visitor returns to end the scan if `is_done`.
pub(crate) const fn break_if(is_done: bool) -> ControlFlow<()> {
    if is_done { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
}

/// Passes `rows` to `visitor`, until it fails or breaks.
pub(crate) fn visit_rows(rows: Rows<'_>, visitor: &mut RowVisitor<'_>) -> Result<ControlFlow<()>> {
    for row in rows {
        let (key, value) = row?;
        if visitor(&key, &value)?.is_break() {
            return Ok(ControlFlow::Break(()));
        }
    }
    Ok(ControlFlow::Continue(()))
}

/// Passes the rows of all tables to `visitor` in order, or those after the row `after`.
pub(crate) fn visit_all(
    view: &dyn StateView,
    after: Option<&(Table, Bytes)>,
    mut visitor: impl FnMut(Table, &[u8], &[u8]) -> Result<ControlFlow<()>>,
) -> Result<ControlFlow<()>> {
    for table in Table::ALL {
        let start = match after {
            Some((first_table, _)) if table < *first_table => continue,
            Some((first_table, key)) if table == *first_table => Bound::Excluded(&key[..]),
            _ => Bound::Unbounded,
        };

        let mut visit = |key: &[u8], value: &[u8]| visitor(table, key, value);
        if view.visit(table, start, Bound::Unbounded, Direction::Forward, &mut visit)?.is_break() {
            return Ok(ControlFlow::Break(()));
        }
    }
    Ok(ControlFlow::Continue(()))
}

/// A new state that is loaded next to the current one, for example from a snapshot.
///
/// If it is dropped before [`finish`](Self::finish), the current state stays. A crash at any moment
/// leaves one of the two states, never a mixture.
pub trait Replacement: Send {
    /// Adds a row. Rows must be sorted by table and key.
    ///
    /// # Errors
    /// If the disk fails or is full.
    fn put(&mut self, table: Table, key: &[u8], value: &[u8]) -> Result<()>;

    /// Makes the new state durable, and replaces the current one by it.
    ///
    /// # Errors
    /// If the disk fails or is full.
    fn finish(self: Box<Self>) -> Result<()>;
}

/// Reports whether the end of a range is before its start. The standard library's maps panic at
/// such a range; [`StateView::scan`] must return no rows.
#[must_use]
pub fn is_inverted(start: Bound<&[u8]>, end: Bound<&[u8]>) -> bool {
    match (start, end) {
        (Bound::Unbounded, _) | (_, Bound::Unbounded) => false,
        (Bound::Included(start), Bound::Included(end)) => start > end,
        (
            Bound::Included(start) | Bound::Excluded(start),
            Bound::Included(end) | Bound::Excluded(end),
        ) => start >= end,
    }
}
