//! Snapshot transfer: sends the rows of a checkpoint as a stream of chunks, and loads them.
//!
//! This is also the format of backups. It does not depend on the engine: rows are sent with
//! the checksums that core gave them. A chunk:
//!
//! ```text
//! crc32c u32 | number u32 | kind u8 | bytes u32 | content, compressed (lz4 block)    little endian
//! 0  header   "AXSN", format u16, cluster id (0 or 1 and u128), index u64,
//!             length u32 and log id, membership
//! 1  rows     table u8, key length u32, row length u32, key, row and checksum; sorted and unique;
//!             a row may continue in the next chunks
//! 2  trailer  rows in the stream u64
//! ```
//!
//! * Each checksum is seeded with the header's, so that a chunk of another snapshot is rejected.
//! * Chunks are accepted in order, each once. An interrupted transfer continues at a [`ResumePoint`].
//! * The state is replaced only after the trailer, when order, checksums, count, hash, position and
//!   cluster are verified.
//!
//! Everything here blocks on the disk.

use super::checkpoint::{Position, Summary};
use super::pins::PinnedRows;
use super::row_checksums::{RowHasher, Totals, add_checksum, verified, verify_checksum};
use super::scrub_progress;
use crate::error::StorageError;
use crate::machine::{rows, values};
use crate::runtime;
use crate::sizes::{ROW_BYTES_MAX, Sizes};
use crate::storage::{
    Direction, Replacement, Result, Row, Rows, StateStore, StateView, Table, break_if, space,
    visit_all,
};
use crate::types::{ClusterId, LogIndex, Revision};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::ops::{Bound, ControlFlow};

/// The newest format written and read here.
pub const SNAPSHOT_FORMAT: u16 = 2;
/// The largest content of a chunk that is read. In older backups, a chunk may end with a whole row.
const CHUNK_BYTES_MAX: usize = (64 << 10) + (18 << 20);

/// The longest chunk: its frame, and the overhead of content that cannot be compressed.
pub const CHUNK_FRAME_BYTES_MAX: usize = FRAME_BYTES + CHUNK_BYTES_MAX + CHUNK_BYTES_MAX / 100 + 64;

const MAGIC: &[u8; 4] = b"AXSN";
const HEADER: u8 = 0;
const ROWS: u8 = 1;
const TRAILER: u8 = 2;
const FRAME_BYTES: usize = 13;
/// The table and the two lengths of a row.
const ROW_HEAD_BYTES: usize = 9;
/// A chunk also ends once this much history was left out, so that the receiver does not wait long.
const SKIPPED_BYTES_MAX: usize = 4 << 20;

fn broken(reason: impl std::fmt::Display) -> StorageError {
    StorageError::corrupt("the snapshot", reason.to_string())
}

/// How much of a snapshot a [`SnapshotSink`] has loaded.
#[derive(Debug, Serialize, Deserialize)]
pub struct ResumePoint {
    chunks: u32,
    rows: u64,
    /// The number of the table, and the key, of the last complete row.
    last: Option<(u8, Bytes)>,
    has_trailer: bool,
}

/// Reads the last checkpoint as a snapshot, chunk by chunk.
pub struct SnapshotSource {
    view: PinnedRows,
    summary: Summary,
    /// The checksum of the header chunk, which seeds those of all others.
    seed: u32,
    /// The number of the next chunk.
    number: u32,
    /// How many rows were encoded.
    rows: u64,
    /// The last row that was read.
    last: Option<(Table, Bytes)>,
    /// Whether all rows were read.
    is_read: bool,
    /// The encoded rows that are not sent yet.
    unsent: BytesMut,
    /// `None` if the snapshot has the history.
    omitted: Option<OmittedHistory>,
    /// Whether the trailer was sent.
    ended: bool,
}

/// What a snapshot without history leaves out.
struct OmittedHistory {
    /// The swept revision of the rows.
    swept: Revision,
    /// The ids of the values that only the history needs, as far as its rows were read.
    released: BTreeSet<u64>,
    hasher: RowHasher,
}

impl OmittedHistory {
    /// Leaves a row out if only the history needs it: subtracts it from `totals`, and returns
    /// `true`. Rows must come in order.
    fn omit(&mut self, totals: &mut Totals, table: Table, key: &[u8], row: &[u8]) -> Result<bool> {
        if table == Table::Changes {
            // `meta`, which has the totals, is sent before `values`. So a value that will be left
            // out must be subtracted now, and not when its row comes.
            for value in values::released_by(key, &Bytes::copy_from_slice(row), self.swept)? {
                totals.remove_value(value);
                self.released.insert(value.id);
            }
        }

        match table {
            Table::History | Table::Changes => {
                totals.remove(&mut self.hasher, table, key, row);
                Ok(true)
            }
            Table::Values => Ok(self.released.remove(&rows::decode_number(key)?)),
            Table::Kv | Table::System | Table::Meta => Ok(false),
        }
    }
}

impl SnapshotSource {
    /// Opens the last checkpoint of `store`.
    #[cfg_attr(not(feature = "testing"), allow(dead_code, reason = "only tests call it"))]
    pub fn open(store: &dyn StateStore) -> Result<Self> {
        Self::of(PinnedRows::offline(store.view()?))
    }

    pub(super) fn of(view: PinnedRows) -> Result<Self> {
        let summary =
            view.read(Summary::read)?.ok_or_else(|| broken("there is no checkpoint yet"))?;
        Ok(Self::at_start(view, summary))
    }

    fn at_start(view: PinnedRows, summary: Summary) -> Self {
        Self {
            view,
            summary,
            seed: 0,
            number: 0,
            rows: 0,
            last: None,
            is_read: false,
            unsent: BytesMut::new(),
            omitted: None,
            ended: false,
        }
    }

    /// Returns the rest of this snapshot, which must include the history. Reads nothing.
    pub fn resume(&self, point: ResumePoint) -> Result<Self> {
        assert!(self.omitted.is_none(), "what was left out before the point is unknown");
        let ResumePoint { chunks, rows, last, has_trailer } = point;
        let mut source = Self::at_start(self.view.clone(), self.summary.clone());

        // Making the header sets the seed.
        if chunks > 0 {
            source.next_chunk()?;
        }
        if let Some((tag, key)) = last {
            source.last = Some((table_of(tag)?, key));
        }
        Ok(Self { number: chunks, rows, ended: has_trailer, ..source })
    }

    /// Leaves the history out, as if it had been compacted. The log of its cluster cannot continue
    /// such a state.
    pub(crate) fn without_history(mut self) -> Self {
        let swept = self.summary.metadata.swept_revision;
        let omitted =
            OmittedHistory { swept, released: BTreeSet::new(), hasher: RowHasher::default() };

        self.summary.metadata.forget_history();
        Self { omitted: Some(omitted), ..self }
    }

    /// Returns the counters of the snapshot.
    pub(crate) fn summary(&self) -> &Summary {
        &self.summary
    }

    /// Returns the position of the snapshot.
    pub fn position(&self) -> &Position {
        &self.summary.position
    }

    /// Returns the revision of the snapshot.
    pub fn revision(&self) -> Revision {
        self.summary.metadata.revision
    }

    /// Returns the next chunk; `None` after the last.
    pub fn next_chunk(&mut self) -> Result<Option<Bytes>> {
        if self.ended {
            return Ok(None);
        }

        let mut content = BytesMut::new();
        let kind = if self.number == 0 {
            self.put_header(&mut content);
            HEADER
        } else if let Some(rows) = self.next_rows()? {
            content = rows;
            ROWS
        } else {
            self.ended = true;
            content.put_u64_le(self.rows);
            TRAILER
        };

        let chunk = frame(self.seed, self.number, kind, &content);
        if kind == HEADER {
            self.seed = crc32c::crc32c(&chunk);
        }
        self.number = self.number.saturating_add(1);
        Ok(Some(chunk))
    }

    fn put_header(&self, out: &mut BytesMut) {
        let Position { index, log_id, membership } = &self.summary.position;
        out.extend_from_slice(MAGIC);
        out.put_u16_le(SNAPSHOT_FORMAT);
        out.put_u8(u8::from(self.summary.metadata.cluster_id.is_some()));
        out.put_u128_le(self.summary.metadata.cluster_id.unwrap_or_default().0);
        out.put_u64_le(index.0);
        out.put_u32_le(log_id.len() as u32);
        out.extend_from_slice(log_id);
        out.extend_from_slice(membership);
    }

    /// Returns the content of the next chunk of rows; `None` when all are sent. The content is
    /// empty if all rows that were read for it are left out.
    fn next_rows(&mut self) -> Result<Option<BytesMut>> {
        let chunk_bytes = Sizes::current().chunk_bytes;
        if self.unsent.len() < chunk_bytes && !self.is_read {
            self.view.clone().read(|view| self.read_rows(view, chunk_bytes))?;
        }

        if self.unsent.is_empty() && self.is_read {
            return Ok(None);
        }
        Ok(Some(self.unsent.split_to(chunk_bytes.min(self.unsent.len()))))
    }

    /// Reads and encodes rows, until at least `bytes` are waiting to be sent.
    fn read_rows(&mut self, view: &dyn StateView, bytes: usize) -> Result<()> {
        let mut skipped = 0;
        let visited = visit_all(view, self.last.take().as_ref(), |table, key, checksummed| {
            if table == Table::Meta && key == scrub_progress::KEY {
                return Ok(ControlFlow::Continue(()));
            }
            runtime::pause_if_paced();
            let row = verified(table, key, checksummed)?;

            if let Some(omitted) = &mut self.omitted
                && omitted.omit(&mut self.summary.totals, table, key, row)?
            {
                skipped += key.len() + row.len();
            } else {
                let current = self.summary_row(table, key);
                put_row(&mut self.unsent, table, key, current.as_deref().unwrap_or(checksummed));
                self.rows = self.rows.saturating_add(1);
            }

            let is_full = self.unsent.len() >= bytes || skipped >= SKIPPED_BYTES_MAX;
            if is_full {
                self.last = Some((table, Bytes::copy_from_slice(key)));
            }
            Ok(break_if(is_full))
        })?;

        self.is_read = visited.is_continue();
        Ok(())
    }

    /// Returns the row of `summary` that replaces a stored one. They differ if the history is left
    /// out. `meta` sorts after the history, so the totals are final by then.
    fn summary_row(&self, table: Table, key: &[u8]) -> Option<Bytes> {
        if table != Table::Meta {
            return None;
        }
        self.summary.rows().into_iter().find(|row| row.key == key)?.value
    }
}

fn table_of(tag: u8) -> Result<Table> {
    Table::from_number(tag).ok_or_else(|| broken(format_args!("a row of table {tag}")))
}

fn put_row(out: &mut BytesMut, table: Table, key: &[u8], checksummed: &[u8]) {
    out.put_u8(table as u8);
    out.put_u32_le(key.len() as u32);
    out.put_u32_le(checksummed.len() as u32);
    out.extend_from_slice(key);
    out.extend_from_slice(checksummed);
}

/// Compresses `content`, and wraps it into a chunk.
fn frame(seed: u32, number: u32, kind: u8, content: &[u8]) -> Bytes {
    let compressed = lz4_flex::block::compress(content);
    let mut out = BytesMut::with_capacity(FRAME_BYTES + compressed.len());

    // The checksum comes first, but is filled in last.
    out.put_u32_le(0);
    out.put_u32_le(number);
    out.put_u8(kind);
    out.put_u32_le(content.len() as u32);
    out.extend_from_slice(&compressed);

    let checksum = crc32c::crc32c_append(seed, &out[4..]);
    out[..4].copy_from_slice(&checksum.to_le_bytes());
    out.freeze()
}

/// Verifies a chunk, and returns its kind and its decompressed content.
fn unframe(seed: u32, number: u32, chunk: &[u8]) -> Result<(u8, Bytes)> {
    let mut rest = chunk;
    if rest.len() < FRAME_BYTES {
        return Err(broken(format_args!("chunk {number} is truncated")));
    }

    let checksum = rest.get_u32_le();
    if checksum != crc32c::crc32c_append(seed, rest) {
        return Err(broken(format_args!(
            "chunk {number} is corrupt, or belongs to another snapshot"
        )));
    }

    let found = rest.get_u32_le();
    if found != number {
        return Err(broken(format_args!("got chunk {found}, expected {number}")));
    }

    let kind = rest.get_u8();
    let bytes = rest.get_u32_le() as usize;
    if bytes > CHUNK_BYTES_MAX {
        return Err(broken(format_args!("chunk {number} has an invalid length: {bytes} bytes")));
    }

    let content = lz4_flex::block::decompress(rest, bytes).map_err(broken)?;
    if content.len() != bytes {
        return Err(broken(format_args!("chunk {number} does not match its declared size")));
    }
    Ok((kind, content.into()))
}

/// Loads a snapshot next to the current state, chunk by chunk.
///
/// If dropped before the end, it removes what it has written.
pub struct SnapshotSink {
    replacement: Box<dyn Replacement>,
    /// Whether a row is stored.
    keeps: fn(Table, &[u8]) -> bool,
    /// Brings a `meta` row to the current format. It must keep the order of the keys.
    convert_meta: fn(Row) -> Result<Row>,
    /// The cluster that the snapshot must belong to, if known.
    cluster_id: Option<ClusterId>,
    /// The last revision of the state that the snapshot replaces, with its row of `changes`.
    follows: Option<(Revision, Bytes)>,
    /// Whether the snapshot has another row for that revision.
    has_other_changes: bool,
    /// The checksum of the header chunk, which seeds those of all others.
    seed: u32,
    /// The number of the next chunk.
    number: u32,
    /// `None` before the first chunk.
    header: Option<TransferHeader>,
    /// The totals of the rows so far.
    totals: Totals,
    hasher: RowHasher,
    /// How many rows were received.
    rows: u64,
    /// The last row that was received.
    last: Option<(Table, Bytes)>,
    /// The start of a row that continues in the next chunk.
    partial: BytesMut,
    /// The checksummed rows of `meta`, by key.
    meta: Vec<(Bytes, Bytes)>,
    /// The free disk space before the first row.
    free_bytes: u64,
    /// Whether the disk has filled up. The remaining rows are then only counted, for the error.
    is_disk_full: bool,
    /// Whether the trailer was received.
    ended: bool,
}

struct TransferHeader {
    position: Position,
    cluster_id: Option<ClusterId>,
}

impl SnapshotSink {
    /// Starts to load into `store`, which belongs to cluster `cluster_id`, if known.
    pub fn begin(store: &dyn StateStore, cluster_id: Option<ClusterId>) -> Result<Self> {
        Ok(Self {
            free_bytes: store.free_bytes().unwrap_or_default(),
            is_disk_full: false,
            replacement: store.replace()?,
            keeps: |_, _| true,
            convert_meta: Ok,
            cluster_id,
            follows: None,
            has_other_changes: false,
            seed: 0,
            number: 0,
            header: None,
            totals: Totals::default(),
            hasher: RowHasher::default(),
            rows: 0,
            last: None,
            partial: BytesMut::new(),
            meta: Vec::new(),
            ended: false,
        })
    }

    /// Verifies all rows, but stores only those whose table and key `keeps` accepts.
    pub(crate) fn keeping(self, keeps: fn(Table, &[u8]) -> bool) -> Self {
        Self { keeps, ..self }
    }

    /// Finds out whether the snapshot has [lost](VerifiedSnapshot::lost_revision) these changes.
    pub(crate) fn following(self, last_changes: Option<(Revision, Bytes)>) -> Self {
        Self { follows: last_changes, ..self }
    }

    /// Passes each `meta` row through `convert_meta` before it is stored.
    pub(crate) fn converting_meta(self, convert_meta: fn(Row) -> Result<Row>) -> Self {
        Self { convert_meta, ..self }
    }

    /// Returns the position of the snapshot; `None` before the first chunk.
    #[cfg(feature = "testing")]
    pub fn position(&self) -> Option<&Position> {
        self.header.as_ref().map(|header| &header.position)
    }

    /// Discards an incomplete row, and returns where to [resume](SnapshotSource::resume).
    pub fn rewind(&mut self) -> ResumePoint {
        self.partial.clear();
        let last = self.last.clone().map(|(table, key)| (table as u8, key));
        ResumePoint { chunks: self.number, rows: self.rows, last, has_trailer: self.ended }
    }

    /// Loads the next chunk.
    pub fn take_chunk(&mut self, chunk: &[u8]) -> Result<()> {
        let (kind, content) = unframe(self.seed, self.number, chunk)?;
        let expects_header = self.header.is_none() && !self.ended;
        let expects_rows = self.header.is_some() && !self.ended;

        match kind {
            HEADER if expects_header => {
                self.header = Some(self.take_header(content)?);
                self.seed = crc32c::crc32c(chunk);
            }
            ROWS if expects_rows => self.take_rows(&content)?,
            TRAILER if expects_rows && self.has_all_rows(&content) => self.ended = true,
            _ => {
                let Self { number, rows, .. } = *self;
                let reason = format_args!("chunk {number} of kind {kind} after {rows} rows");
                return Err(broken(reason));
            }
        }

        self.number += 1;
        Ok(())
    }

    /// Reports whether exactly as many complete rows were received as the `trailer` counts.
    fn has_all_rows(&self, trailer: &[u8]) -> bool {
        self.partial.is_empty() && trailer == self.rows.to_le_bytes()
    }

    /// Decodes the header, and checks its format and its cluster.
    fn take_header(&self, mut rest: Bytes) -> Result<TransferHeader> {
        if rest.len() < MAGIC.len() + size_of::<u16>()
            || rest.split_to(MAGIC.len()).as_ref() != MAGIC
        {
            return Err(broken("not a snapshot"));
        }

        let format = rest.get_u16_le();
        if format > SNAPSHOT_FORMAT {
            return Err(StorageError::NewerFormat {
                path: "the snapshot".into(),
                found: format.into(),
                supported: SNAPSHOT_FORMAT.into(),
            });
        }

        let truncated = |_| broken("the header is truncated");
        let has_cluster_id = rest.try_get_u8().map_err(truncated)? == 1;
        let id = ClusterId(rest.try_get_u128_le().map_err(truncated)?);
        let index = LogIndex(rest.try_get_u64_le().map_err(truncated)?);
        let log_id_bytes = rest.try_get_u32_le().map_err(truncated)? as usize;
        if log_id_bytes > rest.len() {
            return Err(broken("the header is truncated"));
        }
        let log_id = rest.split_to(log_id_bytes);

        let cluster_id = has_cluster_id.then_some(id);
        if let (Some(ours), Some(theirs)) = (self.cluster_id, cluster_id)
            && ours != theirs
        {
            let reason = format!("cluster id mismatch: got {theirs}, expected {ours}");
            return Err(StorageError::mismatch("the snapshot", reason));
        }
        Ok(TransferHeader { position: Position { index, log_id, membership: rest }, cluster_id })
    }

    /// Loads the rows that `content` completes, and keeps the start of the next one.
    fn take_rows(&mut self, content: &[u8]) -> Result<()> {
        self.partial.extend_from_slice(content);

        while let Some(mut head) = self.partial.get(..ROW_HEAD_BYTES) {
            let table = table_of(head.get_u8())?;
            let key_bytes = head.get_u32_le() as usize;
            let bytes = key_bytes.saturating_add(head.get_u32_le() as usize);
            if bytes > ROW_BYTES_MAX {
                return Err(broken(format_args!("a row of {bytes} bytes")));
            }
            if self.partial.len() < ROW_HEAD_BYTES + bytes {
                break;
            }

            self.partial.advance(ROW_HEAD_BYTES);
            let mut checksummed = self.partial.split_to(bytes).freeze();
            let key = checksummed.split_to(key_bytes);
            runtime::pause_if_paced();
            self.take_row(table, key, checksummed)?;
        }
        Ok(())
    }

    fn take_row(&mut self, table: Table, mut key: Bytes, mut checksummed: Bytes) -> Result<()> {
        if let Some((last_table, last_key)) = &self.last
            && (*last_table, last_key) >= (table, &key)
        {
            return Err(broken("rows out of order"));
        }

        let row = verify_checksum(table, &key, checksummed.clone())?;
        self.totals.add(&mut self.hasher, table, &key, &row);

        if let (Table::Changes, Some((revision, own))) = (table, &self.follows) {
            self.has_other_changes |= key[..] == revision.0.to_be_bytes() && row != own;
        }
        if table == Table::Meta {
            let (new_key, new_row) = (self.convert_meta)((key, row))?;
            key = new_key;
            checksummed = add_checksum(table, &key, &new_row, &mut BytesMut::new());
            self.meta.push((key.clone(), checksummed.clone()));
        }
        if !self.is_disk_full && (self.keeps)(table, &key) {
            match self.replacement.put(table, &key, &checksummed) {
                Err(error) if error.is_disk_full() => self.is_disk_full = true,
                stored => stored?,
            }
        }

        self.rows += 1;
        self.last = Some((table, key));
        Ok(())
    }

    /// Checks that the snapshot is complete and consistent.
    pub fn verify(self) -> Result<VerifiedSnapshot> {
        let header = match self.header {
            Some(header) if self.ended => header,
            _ => return Err(broken("the trailer is missing")),
        };

        let summary = Summary::read(&MetaRows(self.meta))?;
        let summary = summary.ok_or_else(|| broken("the rows of `meta` are missing"))?;

        let consistent = summary.position == header.position
            && summary.metadata.cluster_id == header.cluster_id
            && summary.totals == self.totals;
        if !consistent {
            return Err(broken("the hash, position or cluster id does not match the rows"));
        }
        if self.is_disk_full {
            return Err(space::shortage(self.totals.disk_bytes(), self.free_bytes));
        }

        let is_lost = |own: &Revision| self.has_other_changes || summary.metadata.revision < *own;
        let lost_revision = self.follows.map(|(revision, _)| revision).filter(is_lost);
        Ok(VerifiedSnapshot {
            replacement: self.replacement,
            position: header.position,
            lost_revision,
        })
    }
}

/// The `meta` rows of a snapshot that is not installed yet, as a view that [`Summary::read`] can
/// decode. Its scans find nothing.
struct MetaRows(Vec<(Bytes, Bytes)>);

impl StateView for MetaRows {
    fn get(&self, _: Table, key: &[u8]) -> Result<Option<Bytes>> {
        Ok(self.0.iter().find(|(known, _)| known == key).map(|(_, row)| row.clone()))
    }

    fn scan(&self, _: Table, _: Bound<&[u8]>, _: Bound<&[u8]>, _: Direction) -> Result<Rows<'_>> {
        Ok(Box::new(std::iter::empty()))
    }
}

/// A snapshot that is loaded and verified, and can replace the state.
pub struct VerifiedSnapshot {
    replacement: Box<dyn Replacement>,
    position: Position,
    lost_revision: Option<Revision>,
}

impl VerifiedSnapshot {
    /// Returns the revision that the snapshot should [follow](SnapshotSink::following), if it shows
    /// that it does not. One whose history begins later shows nothing.
    pub(crate) fn lost_revision(&self) -> Option<Revision> {
        self.lost_revision
    }

    /// Returns the position of the snapshot.
    pub fn position(&self) -> &Position {
        &self.position
    }

    pub(crate) fn install(self) -> Result<()> {
        self.replacement.finish()
    }
}
