//! Recovery: reads and verifies a log when it is opened.
//!
//! It changes nothing on disk: it returns the files to remove, for the caller to do so after success.
//!
//! **Torn or corrupt?** A power failure can tear only the last group, because everything before it was
//! synced. So the log ends where no valid group follows, unless a mark anywhere after that position proves
//! that more was durable: then the log is corrupt. (A valid record after an invalid one proves nothing: any
//! parts of an unsynced group may survive.) A change in the very last group before a power failure is not
//! detected, because nothing was written after it.
//!
//! * A group is recovered completely or not at all.
//! * Each group has the end of the previous one and the next entry's index. This detects missing segments and
//!   groups, and excludes the remains of an earlier torn end.
//! * If the entries have a gap after the purge mark, opening fails.

use super::FilePosition;
use super::index::{EntryIndex, EntryLocation};
use super::pool::{PoolFiles, Spare};
use super::record::{self, ALIGN, Damage, DecodedGroup, MARK_BYTES, Record};
use super::segment::{FileName, HEAD_BYTES, Segment};
use crate::error::StorageError;
use crate::storage::disk::Disk;
use crate::storage::{LogState, PurgeMark, Result};
use crate::types::LogIndex;
use bytes::Bytes;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A recovered log.
pub(super) struct RecoveredLog {
    /// Its content.
    pub replay: Replay,
    /// Its end, where it continues.
    pub end: LogEnd,
    /// Files for the segment pool.
    pub pool_files: PoolFiles,
    /// Files to remove.
    pub leftovers: Vec<PathBuf>,
}

/// Reads the log in `directory`.
pub(super) fn recover(
    disk: &dyn Disk,
    directory: &Path,
    log_id: u128,
    spares_max: usize,
) -> Result<RecoveredLog> {
    let LogFiles { chain, mut spares, mut leftovers } = find_files(disk, directory)?;
    let mut replay = Replay::default();
    for (at, id) in chain.iter().enumerate() {
        let (segment, bytes) = Segment::load(disk, directory, log_id, *id)?;
        replay.segment(segment, &bytes, at == 0)?;
    }
    let end = replay.end.take().ok_or_else(|| missing_log(directory))?;
    replay.check_first_entry(&end.segment)?;
    replay.state.last = replay.index.last().map(LogIndex);
    let mut unused = std::mem::take(&mut replay.unused).into_iter();
    let next = unused.next();
    leftovers.extend(unused.map(|segment| segment.path));
    leftovers.extend(spares.split_off(spares.len().min(spares_max)));
    let spares = spares.into_iter().map(|path| {
        let bytes = disk.open(&path, false).and_then(|file| file.len());
        let bytes = bytes.map_err(StorageError::wrap("cannot open", &path))?;
        Ok(Spare { path, bytes })
    });
    let pool_files = PoolFiles { next, spares: spares.collect::<Result<_>>()?, taken: 0 };
    Ok(RecoveredLog { replay, end, pool_files, leftovers })
}

struct LogFiles {
    /// The ids of the log's segments, in order and without gaps.
    chain: Vec<u64>,
    spares: Vec<PathBuf>,
    leftovers: Vec<PathBuf>,
}

fn find_files(disk: &dyn Disk, directory: &Path) -> Result<LogFiles> {
    let names = super::list_files(disk, directory)?;
    let mut files = LogFiles { chain: vec![], spares: vec![], leftovers: vec![] };
    for name in names {
        match name {
            FileName::Live(id) => {
                // Segments before a gap were removed, but a crash has restored their names.
                if files.chain.last().is_some_and(|last| last + 1 != id) {
                    let removed =
                        files.chain.drain(..).map(|id| FileName::Live(id).path(directory));
                    files.leftovers.extend(removed);
                }
                files.chain.push(id);
            }
            FileName::Spare(_) => files.spares.push(name.path(directory)),
            FileName::Unfinished(_) => files.leftovers.push(name.path(directory)),
        }
    }
    if files.chain.is_empty() { Err(missing_log(directory)) } else { Ok(files) }
}

fn missing_log(directory: &Path) -> StorageError {
    let reason = "the log is missing: it had votes and entries that other replicas rely on; restore \
                  it, or remove this replica from the cluster, empty its directory and let it join \
                  again";
    StorageError::mismatch(directory, reason)
}

/// The end of the log, as found in the segments so far.
pub(super) struct LogEnd {
    pub segment: Arc<Segment>,
    /// The offset of the last group.
    last: usize,
    /// The offset of the next group.
    pub offset: u64,
}

impl LogEnd {
    fn position(&self) -> FilePosition {
        FilePosition { segment: self.segment.id, offset: self.offset }
    }

    /// Fails if `bytes`, from offset `from` on, prove that the log was durable beyond this end.
    fn check_is_end(&self, bytes: &[u8], from: usize, seed: u32) -> Result<()> {
        match highest_durable_mark(bytes, from, seed) {
            Some(durable) if durable > self.position() => {
                Err(self.segment.corrupt(self.offset, "synced data is damaged"))
            }
            _ => Ok(()),
        }
    }
}

/// The content of the segments so far.
#[derive(Default)]
pub(super) struct Replay {
    /// The locations of the entries.
    pub index: EntryIndex,
    pub state: LogState,
    end: Option<LogEnd>,
    /// The log ended in an earlier segment.
    ended: bool,
    /// The position of a torn group at the end.
    pub torn: Option<(PathBuf, u64)>,
    /// The last group, or nothing: the only group that may not be durable yet.
    pub last_group: Vec<u8>,
    /// Segments after the end, in order.
    unused: Vec<Segment>,
}

impl Replay {
    /// Reads the next segment.
    fn segment(&mut self, segment: Segment, bytes: &[u8], oldest: bool) -> Result<()> {
        let seed = segment.seed;
        if let Some(end) = &self.end {
            let first = decode_group(&segment, bytes, HEAD_BYTES as usize)?;
            let follows = first.is_some_and(|first| {
                first.mark.durable == end.position() && !first.records.is_empty()
            });
            if self.ended || !follows {
                if !self.ended
                    && durable_in_mark(bytes, HEAD_BYTES as usize, seed) == Some(end.position())
                {
                    self.torn = Some((segment.path.clone(), HEAD_BYTES));
                }
                self.ended = true;
                end.check_is_end(bytes, HEAD_BYTES as usize, seed)?;
                self.unused.push(segment);
                return Ok(());
            }
        }
        // A torn group in an earlier segment was replaced by the groups that followed.
        self.torn = None;
        let segment = Arc::new(segment);
        self.index.add_segment(Arc::clone(&segment));
        let end = self.groups(&segment, bytes, oldest)?;
        end.check_is_end(bytes, end.offset as usize, seed)?;
        self.last_group = bytes[end.last..end.offset as usize].to_vec();
        // The oldest segment has a group, unless it is the very first one.
        if end.offset == HEAD_BYTES && oldest && segment.id != 1 {
            return Err(segment.corrupt(HEAD_BYTES, "the previous segment is missing"));
        }
        self.end = Some(end);
        Ok(())
    }

    /// Reads the groups of a segment, and returns their end.
    fn groups(&mut self, segment: &Arc<Segment>, bytes: &[u8], oldest: bool) -> Result<LogEnd> {
        let (mut last, mut offset) = (HEAD_BYTES as usize, HEAD_BYTES as usize);
        loop {
            let first = offset == HEAD_BYTES as usize;
            let here = FilePosition { segment: segment.id, offset: offset as u64 };
            let end = || LogEnd { segment: Arc::clone(segment), last, offset: offset as u64 };
            let Some(group) = decode_group(segment, bytes, offset)? else {
                let torn = durable_in_mark(bytes, offset, segment.seed) == Some(here);
                self.torn = torn.then(|| (segment.path.clone(), offset as u64));
                return Ok(end());
            };
            // The first group follows one in another segment: `segment` has checked that.
            if !first && group.mark.durable != here {
                return Ok(end());
            }
            if first && oldest && segment.id != 1 {
                self.index.bounds.next = group.mark.next;
            }
            if group.mark.next != self.index.bounds.next {
                let reason = "log indexes are not contiguous";
                return Err(segment.corrupt(offset as u64, reason));
            }
            // A mark without records is no group, and is overwritten by the next one. (It is at the start of
            // a sector, mostly beyond the end, where only `highest_durable_mark` finds it.)
            if group.records.is_empty() {
                return Ok(end());
            }
            for (at, found) in &group.records {
                self.record(segment, *at, found)?;
            }
            (last, offset) = (offset, group.end);
        }
    }

    fn record(&mut self, segment: &Segment, at: usize, found: &record::Decoded<'_>) -> Result<()> {
        match found.record {
            Record::Entry { index, .. } => {
                let location = EntryLocation { offset: at as u32, bytes: found.bytes as u32 };
                let appended = self.index.append(index, location);
                appended.map_err(|reason| segment.corrupt(at as u64, &reason))?;
            }
            Record::Vote(vote) => self.state.vote = Some(Bytes::copy_from_slice(vote)),
            Record::Committed(committed) => {
                self.state.committed = Some(Bytes::copy_from_slice(committed));
            }
            Record::Truncate(last) => self.index.truncate_after(last),
            Record::Purge { upto, mark } => {
                self.index.purge(upto);
                let mark = Bytes::copy_from_slice(mark);
                self.state.purged = Some(PurgeMark { upto: LogIndex(upto), mark });
            }
            Record::Mark(_) => unreachable!("a group holds no marks"),
        }
        Ok(())
    }

    /// Checks that the entries start after the purge mark, or at the start of the log.
    fn check_first_entry(&self, newest: &Segment) -> Result<()> {
        let oldest = self.index.segments.front().map_or(newest, |run| &*run.segment);
        let is_complete = oldest.id == 1 || self.index.is_complete();
        let missing = || oldest.corrupt(0, "the previous segment is missing");
        if is_complete { Ok(()) } else { Err(missing()) }
    }
}

/// Decodes the group at `offset` of a segment; `None` if there is none.
fn decode_group<'a>(
    segment: &Segment,
    bytes: &'a [u8],
    offset: usize,
) -> Result<Option<DecodedGroup<'a>>> {
    match record::decode_group(bytes, offset, segment.seed) {
        Ok(group) => Ok(Some(group)),
        Err((_, Damage::Broken(_))) => Ok(None),
        Err((at, Damage::Newer(found))) => Err(StorageError::NewerFormat {
            path: format!("{} (record at offset {at})", segment.path.display()),
            found: u32::from(found),
            supported: u32::from(record::VERSION),
        }),
    }
}

/// Reads the mark of a group whose records are damaged, and returns the position that was durable before it.
fn durable_in_mark(bytes: &[u8], offset: usize, seed: u32) -> Option<FilePosition> {
    match record::decode(bytes.get(offset..)?, seed) {
        Ok(record::Decoded { record: Record::Mark(mark), .. }) => Some(mark.durable),
        _ => None,
    }
}

/// Returns the highest durable position in any mark after `from`.
fn highest_durable_mark(bytes: &[u8], from: usize, seed: u32) -> Option<FilePosition> {
    const PAGE: usize = 4096;
    const ZEROS: [u8; PAGE] = [0; PAGE];
    let mut farthest = None;
    let from = record::padded(from);
    for begin in (from..bytes.len()).step_by(PAGE) {
        let end = bytes.len().min(begin + PAGE);
        // Most pages of a segment that was never recycled are zero. A mark does not start with zeros.
        if bytes[begin..end] == ZEROS[..end - begin] {
            continue;
        }
        for at in (begin..end).step_by(ALIGN).filter(|at| record::may_be_mark(bytes, *at)) {
            let found = bytes.get(at..at + MARK_BYTES).map(|mark| record::decode(mark, seed));
            if let Some(Ok(record::Decoded { record: Record::Mark(mark), .. })) = found {
                farthest = farthest.max(Some(mark.durable));
            }
        }
    }
    farthest
}
