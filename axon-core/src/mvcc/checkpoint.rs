//! The checkpointed state in the engine: the rows, and in `meta` their [`Summary`].
//!
//! The `meta` rows are the log position, the metadata, the joining nodes and the totals. They are
//! committed together with the rows that they describe, and read from the same view. Either all
//! four exist, or nothing was ever applied and the engine is empty.

use super::row_cache::RowCache;
use super::row_checksums::{RowHasher, Totals, add_checksum, verified, verify_checksum};
use crate::access::Access;
use crate::machine::rows::{RowReader, put_varint};
use crate::machine::{Metadata, StateMachine, access, corrupt, nodes::Joiners};
use crate::runtime;
use crate::storage::{
    Direction, Result, Row, RowChange, RowVisitor, Rows, StateStore, StateView, Table, visit_all,
};
use crate::types::{KeyRange, LogIndex, Revision};
use bytes::{BufMut, Bytes, BytesMut};
use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow, Range};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// A position in the log, with the data that Raft needs there.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Position {
    /// The last entry that was applied.
    pub index: LogIndex,
    /// Opaque: Raft's id of that entry. Empty when nothing was applied yet.
    pub log_id: Bytes,
    /// Opaque: the membership as of that entry.
    pub membership: Bytes,
}

impl Position {
    /// Reports whether nothing was applied yet.
    #[must_use]
    pub fn is_start(&self) -> bool {
        self.log_id.is_empty()
    }

    /// Reports whether a state at this position includes everything of one at `other`.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        other.is_start() || (!self.is_start() && self.index >= other.index)
    }
}

const POSITION: &[u8] = b"position";
const JOINERS: &[u8] = b"joiners";
const TOTALS: &[u8] = b"totals";

const POSITION_FORMAT: u8 = 1;

fn encode_position(position: &Position) -> Bytes {
    let Position { index, log_id, membership } = position;
    let mut out = BytesMut::with_capacity(32 + log_id.len() + membership.len());
    out.put_u8(POSITION_FORMAT);
    put_varint(&mut out, index.0);
    put_varint(&mut out, log_id.len() as u64);
    out.extend_from_slice(log_id);
    out.extend_from_slice(membership);
    out.freeze()
}

fn decode_position(row: &Bytes) -> Result<Position> {
    let mut reader = RowReader::new("position", row, POSITION_FORMAT)?;
    let index = LogIndex(reader.varint()?);
    let len = reader.varint()?;
    let log_id = reader.bytes(len)?;
    Ok(Position { index, log_id, membership: reader.rest() })
}

/// The `meta` rows of a checkpoint.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Summary {
    pub position: Position,
    pub metadata: Metadata,
    pub joiners: Joiners,
    pub totals: Totals,
}

impl Summary {
    /// The key of the row with the state machine's metadata.
    pub(crate) const METADATA: &[u8] = b"state_machine";

    /// Returns the checksummed rows in key order.
    pub(crate) fn rows(&self) -> Vec<RowChange> {
        let rows = [
            (JOINERS, self.joiners.encode()),
            (POSITION, encode_position(&self.position)),
            (Self::METADATA, self.metadata.encode()),
            (TOTALS, self.totals.encode()),
        ];

        let mut arena = BytesMut::new();
        rows.into_iter()
            .map(|(key, row)| RowChange {
                table: Table::Meta,
                key: Bytes::from_static(key),
                value: Some(add_checksum(Table::Meta, key, &row, &mut arena)),
            })
            .collect()
    }

    /// Reads the rows; `None` when nothing was ever applied.
    pub(crate) fn read(view: &dyn StateView) -> Result<Option<Self>> {
        let row = |key: &[u8]| match view.get(Table::Meta, key)? {
            Some(checksummed) => verify_checksum(Table::Meta, key, checksummed).map(Some),
            None => Ok(None),
        };

        match (row(JOINERS)?, row(POSITION)?, row(Self::METADATA)?, row(TOTALS)?) {
            (Some(joiners), Some(position), Some(metadata), Some(totals)) => Ok(Some(Self {
                position: decode_position(&position)?,
                metadata: Metadata::decode(&metadata)?,
                joiners: Joiners::decode(&joiners)?,
                totals: Totals::decode(&totals)?,
            })),
            // Only an engine without any rows may lack them.
            (None, None, None, None) if is_empty(view)? => Ok(None),
            _ => Err(corrupt("meta", "rows are missing")),
        }
    }

    /// Turns the state in `store` into the first state of a new cluster: gives it new revisions
    /// (see [`renumber`](super::renumber)), and lets `change` edit the `meta` rows.
    ///
    /// The old cluster is known to have committed the state up to the revision `certain`.
    pub(crate) fn start_new_cluster<T>(
        store: &dyn StateStore,
        certain: Revision,
        change: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        let view = store.view()?;
        let mut summary =
            Self::read(&*view)?.ok_or_else(|| corrupt("meta", "nothing was ever applied"))?;
        drop(view);

        summary.renumber(store, certain)?;

        let result = change(&mut summary)?;
        store.commit(&mut summary.rows().into_iter())?;
        Ok(result)
    }

    /// Reads the `system` rows whose keys start with `prefix`.
    pub(crate) fn system_rows<'a>(view: &'a dyn StateView, prefix: &[u8]) -> Result<Rows<'a>> {
        let KeyRange { start, end } = KeyRange::prefix(prefix);
        let start = start.as_ref().map(|key| &key[..]);
        let end = end.as_ref().map(|key| &key[..]);

        let rows = view.scan(Table::System, start, end, Direction::Forward)?;
        Ok(Box::new(rows.map(|found| {
            let (key, checksummed) = found?;
            let row = verify_checksum(Table::System, &key, checksummed)?;
            Ok((key, row))
        })))
    }

    /// Changes `system` rows in `store`, which no replica has open, and writes this summary with
    /// their new totals. `None` removes a row.
    pub(crate) fn commit_system_rows(
        mut self,
        store: &dyn StateStore,
        rows: BTreeMap<Bytes, Option<Bytes>>,
    ) -> Result<()> {
        let table = Table::System;
        let view = store.view()?;
        let mut hasher = RowHasher::default();
        let mut changes = Vec::with_capacity(rows.len());

        for (key, new) in rows {
            if let Some(checksummed) = view.get(table, &key)? {
                self.totals.remove(
                    &mut hasher,
                    table,
                    &key,
                    &verify_checksum(table, &key, checksummed)?,
                );
            }
            if let Some(row) = &new {
                self.totals.add(&mut hasher, table, &key, row);
            }

            let value = new.map(|row| add_checksum(table, &key, &row, &mut BytesMut::new()));
            changes.push(RowChange { table, key, value });
        }
        store.commit(&mut changes.into_iter().chain(self.rows()))
    }

    /// Reads the users, roles and tokens of a state.
    pub(crate) fn access(view: &dyn StateView) -> Result<Access> {
        let mut access = Access::default();
        for found in Self::system_rows(view, &[access::PREFIX])? {
            let (key, row) = found?;
            access::load(&mut access, &key, &row)?;
        }
        Ok(access)
    }

    /// Replaces the users, roles and tokens of the state in `store`, which no replica has open.
    pub(crate) fn replace_access(store: &dyn StateStore, new: &Access) -> Result<()> {
        let view = store.view()?;
        let old = Self::access(&*view)?;

        // Delete all old rows. A new row with the same key then takes the place of the deletion.
        let mut rows: BTreeMap<_, _> = access::all_rows(&old).map(|(key, _)| (key, None)).collect();
        rows.extend(access::all_rows(new).map(|(key, row)| (key, Some(row))));
        Self::read(&*view)?.unwrap_or_default().commit_system_rows(store, rows)
    }
}

/// A moving average of the time that the engine takes to read a key. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct ReadLatency {
    nanos: Arc<AtomicU64>,
}

impl ReadLatency {
    /// About how many reads the average covers.
    const READS: u64 = 64;
    /// Several times as long as a read from memory takes.
    const HIGH: Duration = Duration::from_micros(40);
    /// The most that one read counts for. Its thread may just have waited for a processor.
    const SAMPLE_MAX: Duration = Duration::from_micros(500);

    /// Runs `read`, and adds its time to the average. Concurrent calls may lose a sample.
    pub(super) fn measure<T>(&self, read: impl FnOnce() -> T) -> T {
        let began = runtime::now();
        let result = read();
        let sample = began.elapsed().min(Self::SAMPLE_MAX).as_nanos() as u64;

        let earlier = self.nanos.load(Ordering::Relaxed) * (Self::READS - 1);
        self.nanos.store((earlier + sample) / Self::READS, Ordering::Relaxed);
        result
    }

    /// Reports whether recent reads have waited for the disk.
    pub(super) fn is_high(&self) -> bool {
        Duration::from_nanos(self.nanos.load(Ordering::Relaxed)) > Self::HIGH
    }
}

/// An open checkpoint: a view of the engine, which all readers share until the next one.
pub(crate) struct Checkpoint {
    pub view: Arc<dyn StateView>,
    pub cache: RowCache,
    pub latency: ReadLatency,
    pub position: Position,
    /// The totals of exactly its rows.
    pub totals: Totals,
}

impl Checkpoint {
    /// Reads one row.
    pub(crate) fn get(&self, table: Table, key: &Bytes) -> Result<Option<Bytes>> {
        let is_cacheable = matches!(table, Table::Kv | Table::Values);
        if is_cacheable && let Some(row) = self.cached(table, key) {
            return row;
        }

        let read = || self.view.get(table, key);
        let checksummed = if table == Table::Kv { self.latency.measure(read) } else { read() }?;
        if checksummed.is_none() && verifies_absence(table) {
            let only = Bound::Included(&key[..]);
            let mut stop = |_: &[u8], _: &[u8]| Ok(ControlFlow::Break(()));
            if self.visit(table, only, only, Direction::Forward, &mut stop)?.is_break() {
                return Err(corrupt("a search has missed a key", key.escape_ascii()));
            }
        }

        if is_cacheable {
            self.cache.insert(table, key, checksummed.clone());
        }
        checksummed.map(|checksummed| verify_checksum(table, key, checksummed)).transpose()
    }

    /// Reads one row if it is cached.
    pub(crate) fn cached(&self, table: Table, key: &[u8]) -> Option<Result<Option<Bytes>>> {
        let checksummed = self.cache.get(table, key)?;
        Some(checksummed.map(|checksummed| verify_checksum(table, key, checksummed)).transpose())
    }

    /// Reads the rows between two bounds, in ascending or descending order of keys.
    pub(crate) fn scan(
        &self,
        table: Table,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        direction: Direction,
    ) -> Result<Rows<'_>> {
        let range = self.prepare_scan(table, start, end, direction)?;
        let (start, end) = range.engine_bounds();
        let rows = self.view.scan(table, start, end, direction)?;

        let range = range.map(Bytes::copy_from_slice);
        Ok(Box::new(rows.map_while(move |row| {
            let checked = row.and_then(|row| {
                let (key, row) = verify_row(table, row)?;
                Ok(range.contains(&key)?.then_some((key, row)))
            });
            checked.transpose()
        })))
    }

    /// Passes the rows of a [`scan`](Self::scan) to `visitor`, without copying them.
    pub(crate) fn visit(
        &self,
        table: Table,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        direction: Direction,
        visitor: &mut RowVisitor<'_>,
    ) -> Result<ControlFlow<()>> {
        let range = self.prepare_scan(table, start, end, direction)?;
        let (start, end) = range.engine_bounds();

        let mut flow = ControlFlow::Continue(());
        let _ = self.view.visit(table, start, end, direction, &mut |key, checksummed| {
            let row = verified(table, key, checksummed)?;
            if !range.contains(key)? {
                return Ok(ControlFlow::Break(()));
            }
            flow = visitor(key, row)?;
            Ok(flow)
        })?;
        Ok(flow)
    }

    /// Returns the range of a scan, after it has verified the row before that range.
    fn prepare_scan<'k>(
        &self,
        table: Table,
        start: Bound<&'k [u8]>,
        end: Bound<&'k [u8]>,
        direction: Direction,
    ) -> Result<ScanRange<&'k [u8]>> {
        let range = ScanRange::new(table, start, end, direction);
        let Some(before) = range.before() else { return Ok(range) };

        let (start, end) = before.engine_bounds();
        let _ = self.view.visit(table, start, end, before.direction, &mut |key, checksummed| {
            verified(table, key, checksummed)?;
            before.contains(key)?;
            Ok(ControlFlow::Break(()))
        })?;
        Ok(range)
    }
}

/// Reports whether an absent row of `table` is verified. Only an existing value is ever looked up,
/// so its absence is an error anyway.
fn verifies_absence(table: Table) -> bool {
    table != Table::Values
}

/// The keys that a scan reads.
///
/// An absent key has no checksum. But a search that a flipped bit has misled ends next to a damaged
/// row, or between two rows that do not enclose the key. So a scan also verifies the row on either
/// side of its range.
struct ScanRange<K> {
    table: Table,
    direction: Direction,
    /// The bound at which the scan begins.
    first: Bound<K>,
    /// The bound that the scan moves towards.
    last: Bound<K>,
}

impl<'k> ScanRange<&'k [u8]> {
    fn new(
        table: Table,
        start: Bound<&'k [u8]>,
        end: Bound<&'k [u8]>,
        direction: Direction,
    ) -> Self {
        match direction {
            Direction::Forward => Self { table, direction, first: start, last: end },
            Direction::Reverse => Self { table, direction, first: end, last: start },
        }
    }

    /// Returns the start and the end for the engine, which reads beyond the range.
    fn engine_bounds(&self) -> (Bound<&'k [u8]>, Bound<&'k [u8]>) {
        let last = if verifies_absence(self.table) { Bound::Unbounded } else { self.last };
        match self.direction {
            Direction::Forward => (self.first, last),
            Direction::Reverse => (last, self.first),
        }
    }

    /// Returns the keys before this range, in the opposite direction.
    fn before(&self) -> Option<Self> {
        let first = match self.first {
            _ if !verifies_absence(self.table) => return None,
            Bound::Included(key) => Bound::Excluded(key),
            Bound::Excluded(key) => Bound::Included(key),
            Bound::Unbounded => return None,
        };
        let direction = match self.direction {
            Direction::Forward => Direction::Reverse,
            Direction::Reverse => Direction::Forward,
        };
        Some(Self { table: self.table, direction, first, last: Bound::Unbounded })
    }

    fn map<K>(self, convert: impl Fn(&'k [u8]) -> K) -> ScanRange<K> {
        let Self { table, direction, first, last } = self;
        ScanRange { table, direction, first: first.map(&convert), last: last.map(&convert) }
    }
}

impl<K: AsRef<[u8]>> ScanRange<K> {
    /// Reports whether a `key` that the scan has found is in the range. Fails if it is before it.
    fn contains(&self, key: &[u8]) -> Result<bool> {
        let order = |bound: &K| self.direction.compare(key, bound.as_ref());

        let is_before = match &self.first {
            Bound::Included(first) => order(first).is_lt(),
            Bound::Excluded(first) => order(first).is_le(),
            Bound::Unbounded => false,
        };
        if is_before {
            return Err(corrupt("a search has ended at the wrong key", key.escape_ascii()));
        }

        Ok(match &self.last {
            Bound::Included(last) => order(last).is_le(),
            Bound::Excluded(last) => order(last).is_lt(),
            Bound::Unbounded => true,
        })
    }
}

fn is_empty(view: &dyn StateView) -> Result<bool> {
    let visited = visit_all(view, None, |_, _, _| Ok(ControlFlow::Break(())))?;
    Ok(visited.is_continue())
}

fn verify_row(table: Table, (key, checksummed): Row) -> Result<Row> {
    let row = verify_checksum(table, &key, checksummed)?;
    Ok((key, row))
}

/// Reads the checkpoint and the state machine from a view of the engine.
pub(crate) fn load(
    view: Arc<dyn StateView>,
    cache_bytes: usize,
) -> Result<(Checkpoint, StateMachine)> {
    let Summary { position, metadata, joiners, totals } =
        Summary::read(&*view)?.unwrap_or_default();

    // Read the rows of `system` from which the state machine rebuilds its state in memory.
    let scan = |keys: Range<&[u8]>| {
        view.scan(
            Table::System,
            Bound::Included(keys.start),
            Bound::Excluded(keys.end),
            Direction::Forward,
        )
    };
    let scans = StateMachine::LOADED.into_iter().map(scan).collect::<Result<Vec<_>>>()?;
    let rows = scans.into_iter().flatten().map(|row| {
        let (key, checksummed) = row?;
        let row = verify_checksum(Table::System, &key, checksummed)?;
        Ok((key, row))
    });

    let machine = StateMachine::load(metadata, joiners, rows)?;

    // Checksums cannot detect a row that is missing, but the totals have counted it.
    if totals.rows[Table::System.index()] != machine.system_rows() {
        return Err(corrupt("system", "rows are missing"));
    }

    let cache = RowCache::new(cache_bytes);
    Ok((Checkpoint { view, cache, latency: ReadLatency::default(), position, totals }, machine))
}
