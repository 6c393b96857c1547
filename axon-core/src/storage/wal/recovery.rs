//! Recovery: reads and verifies a log when it is opened.
//!
//! It changes nothing on disk. It returns the files to remove, and the caller removes them once
//! the whole log is verified.
//!
//! A *group* is the records of one write and one sync. It begins with a *mark*, a record that says
//! how far the log was durable before it. A *lone mark*, without records, may follow the last group
//! to prove that it was synced. The *purge mark* is unrelated: the last index that is purged.
//!
//! **Torn or corrupt?** A power failure can tear only the last group, because everything before it
//! was synced. So the log ends where no valid group follows, unless a mark anywhere after that
//! position proves that more was durable: then the log is corrupt. (A valid record after an invalid
//! one proves nothing, because any parts of an unsynced group may survive.) A change in the very
//! last group before a power failure is not detected, because nothing was written after it.
//!
//! * A group is recovered completely or not at all.
//! * Each group names the end of the previous one and the next entry's index. This detects missing
//!   segments and groups, and excludes the remains of an earlier torn tail.
//! * If the entries have a gap after the purge mark, opening fails.

use super::FilePosition;
use super::index::{EntryIndex, EntryLocation};
use super::pool::{PoolFiles, Spare};
use super::record::{self, ALIGN, Damage, DamageAt, Decoded, DecodedGroup, MARK_BYTES, Record};
use super::segment::{FIRST_GROUP_OFFSET, FileName, Segment};
use crate::error::StorageError;
use crate::storage::disk::{Disk, IfMissing};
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

    // Segments of one size share a buffer: faulting in a new one takes longer than the read.
    let mut bytes = Vec::new();
    let mut replay = Replay::default();
    for id in chain {
        let segment = Segment::load(disk, directory, log_id, id, &mut bytes)?;
        replay.read_segment(segment, &bytes)?;
    }
    let end = replay.end.take().ok_or_else(|| missing_log(directory))?;
    replay.check_first_entry(&end.segment)?;
    replay.state.last = replay.index.last().map(LogIndex);

    // The pool keeps the segment after the end, and as many spares as it may have.
    let mut unused = std::mem::take(&mut replay.unused).into_iter();
    let next = unused.next();
    leftovers.extend(unused.map(|segment| segment.path));
    leftovers.extend(spares.split_off(spares.len().min(spares_max)));

    let spares = spares.into_iter().map(|path| measure_spare(disk, path)).collect::<Result<_>>()?;
    let pool_files = PoolFiles { next, spares, taken: 0 };
    Ok(RecoveredLog { replay, end, pool_files, leftovers })
}

fn measure_spare(disk: &dyn Disk, path: PathBuf) -> Result<Spare> {
    let bytes = disk.open(&path, IfMissing::Fail).and_then(|file| file.len());
    let bytes = bytes.map_err(StorageError::wrap("cannot open", &path))?;
    Ok(Spare { path, bytes })
}

/// The files in the directory of a log.
#[derive(Default)]
struct LogFiles {
    /// The ids of the log's segments, in order and without gaps.
    chain: Vec<u64>,
    spares: Vec<PathBuf>,
    leftovers: Vec<PathBuf>,
}

/// Sorts the files in `directory` by their names. Fails if there is no segment.
fn find_files(disk: &dyn Disk, directory: &Path) -> Result<LogFiles> {
    let mut files = LogFiles::default();
    for name in super::list_files(disk, directory)? {
        match name {
            FileName::Live(id) => {
                // Segments before a gap were purged and removed, but a crash has restored their
                // names. If the gap is a lost file with live entries, the replay fails.
                let follows_gap = files.chain.last().is_some_and(|last| last + 1 != id);
                if follows_gap {
                    for removed in files.chain.drain(..) {
                        files.leftovers.push(FileName::Live(removed).path(directory));
                    }
                }
                files.chain.push(id);
            }
            FileName::Spare(_) => files.spares.push(name.path(directory)),
            FileName::Unfinished(_) => files.leftovers.push(name.path(directory)),
        }
    }

    if files.chain.is_empty() {
        return Err(missing_log(directory));
    }
    Ok(files)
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
    last_group_offset: u64,
    /// The offset of the next group.
    pub offset: u64,
}

impl LogEnd {
    fn position(&self) -> FilePosition {
        FilePosition { segment: self.segment.id, offset: self.offset }
    }

    /// Reports whether `bytes` have an intact mark at `offset` whose durable position is this end.
    /// Such a mark began the next write, so if its records cannot be decoded, that write is torn.
    fn is_named_by_mark(&self, bytes: &[u8], offset: usize, seed: u32) -> bool {
        durable_in_mark(bytes, offset, seed) == Some(self.position())
    }

    /// Fails if a mark in `bytes`, from offset `from` on, proves that the log was durable beyond
    /// this end. All the rest is searched: a damaged group may hide where the next one starts, and
    /// a lone mark is written at the next sector, not right after its group.
    fn check_is_end(&self, bytes: &[u8], from: usize, seed: u32) -> Result<()> {
        let durable = highest_durable_mark(bytes, from, seed);
        if durable.is_some_and(|durable| durable > self.position()) {
            return Err(self.segment.corrupt(self.offset, "synced data is damaged"));
        }
        Ok(())
    }
}

/// A group at the end of the log whose mark is intact, but whose records are not.
pub(super) struct TornGroup {
    pub file: PathBuf,
    pub offset: u64,
}

/// The content of the segments so far.
#[derive(Default)]
pub(super) struct Replay {
    /// The locations of the entries.
    pub index: EntryIndex,
    pub state: LogState,
    /// `None` until the oldest segment is read.
    end: Option<LogEnd>,
    pub torn: Option<TornGroup>,
    /// The last group, or nothing: the only group that may not be durable yet.
    pub last_group: Vec<u8>,
    /// Segments after the end, in order. Once there is one, the end is final.
    unused: Vec<Segment>,
}

impl Replay {
    /// Reads the next segment, whose file has the content `bytes`.
    fn read_segment(&mut self, segment: Segment, bytes: &[u8]) -> Result<()> {
        if !self.continues_in(&segment, bytes)? {
            return self.add_unused(segment, bytes);
        }

        // Only the first segment that a log ever had, number 1, has no predecessor to begin with.
        let is_oldest = self.end.is_none();
        let lacks_predecessor = is_oldest && segment.id != 1;

        // A torn group in an earlier segment was replaced by the groups that followed.
        self.torn = None;
        let segment = Arc::new(segment);
        self.index.add_segment(Arc::clone(&segment));

        let end = self.read_groups(&segment, bytes, lacks_predecessor)?;
        end.check_is_end(bytes, end.offset as usize, segment.seed)?;
        self.last_group = bytes[end.last_group_offset as usize..end.offset as usize].to_vec();

        // A purge never removes the newest segment that has a group. So if the oldest one is empty,
        // its predecessor was not purged, but lost.
        let is_empty = end.offset == FIRST_GROUP_OFFSET;
        if is_empty && lacks_predecessor {
            return Err(segment.corrupt(FIRST_GROUP_OFFSET, "the previous segment is missing"));
        }

        self.end = Some(end);
        Ok(())
    }

    /// Reports whether the log continues in `segment`: it is the oldest one, or its first group
    /// names the current end. Fails if that group has a newer format.
    fn continues_in(&self, segment: &Segment, bytes: &[u8]) -> Result<bool> {
        let Some(end) = &self.end else { return Ok(true) };
        let Some(group) = decode_group(segment, bytes, FIRST_GROUP_OFFSET as usize)? else {
            return Ok(false);
        };

        let is_end_final = !self.unused.is_empty();
        let is_lone_mark = group.records.is_empty();
        Ok(!is_end_final && !is_lone_mark && group.mark.durable == end.position())
    }

    /// Adds a segment after the end of the log. Fails if it proves that more was durable.
    fn add_unused(&mut self, segment: Segment, bytes: &[u8]) -> Result<()> {
        let end = self.end.as_ref().expect("the log continues in its oldest segment");
        let start = FIRST_GROUP_OFFSET as usize;

        // The last write may have been the first group of the segment right after the end.
        let is_right_after_end = self.unused.is_empty();
        if is_right_after_end && end.is_named_by_mark(bytes, start, segment.seed) {
            self.torn = Some(TornGroup { file: segment.path.clone(), offset: FIRST_GROUP_OFFSET });
        }

        end.check_is_end(bytes, start, segment.seed)?;
        self.unused.push(segment);
        Ok(())
    }

    /// Replays the groups of a segment, and returns their end.
    fn read_groups(
        &mut self,
        segment: &Arc<Segment>,
        bytes: &[u8],
        lacks_predecessor: bool,
    ) -> Result<LogEnd> {
        let mut end = LogEnd {
            segment: Arc::clone(segment),
            last_group_offset: FIRST_GROUP_OFFSET,
            offset: FIRST_GROUP_OFFSET,
        };

        loop {
            let offset = end.offset;
            let Some(group) = decode_group(segment, bytes, offset as usize)? else {
                if end.is_named_by_mark(bytes, offset as usize, segment.seed) {
                    self.torn = Some(TornGroup { file: segment.path.clone(), offset });
                }
                return Ok(end);
            };

            // A group must follow the previous one. For the first, `continues_in` has checked that.
            let is_first = offset == FIRST_GROUP_OFFSET;
            if !is_first && group.mark.durable != end.position() {
                return Ok(end);
            }

            // The entries of purged segments are gone, so only the mark knows the next index.
            if is_first && lacks_predecessor {
                self.index.bounds.next = group.mark.next;
            }
            if group.mark.next != self.index.bounds.next {
                return Err(segment.corrupt(offset, "log indexes are not contiguous"));
            }

            // A lone mark only proves that the last group was synced. The log ends here, and the
            // next group overwrites the mark.
            if group.records.is_empty() {
                return Ok(end);
            }

            for (at, decoded) in &group.records {
                self.apply(segment, *at, decoded)?;
            }
            end.last_group_offset = offset;
            end.offset = group.end as u64;
        }
    }

    /// Applies the record at offset `at` of `segment` to the index and the state.
    fn apply(&mut self, segment: &Segment, at: usize, decoded: &Decoded<'_>) -> Result<()> {
        match decoded.record {
            Record::Entry { index, .. } => {
                let location = EntryLocation { offset: at as u32, bytes: decoded.bytes as u32 };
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
        if oldest.id != 1 && !self.index.starts_at_purge_mark() {
            return Err(oldest.corrupt(0, "the previous segment is missing"));
        }
        Ok(())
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
        Err(DamageAt { damage: Damage::Broken(_), .. }) => Ok(None),
        Err(DamageAt { offset: at, damage: Damage::Newer(found) }) => {
            Err(StorageError::NewerFormat {
                path: format!("{} (record at offset {at})", segment.path.display()),
                found: u32::from(found),
                supported: u32::from(record::VERSION),
            })
        }
    }
}

/// Returns the durable position in the mark at `offset`, if there is an intact one. The records of
/// its group may be damaged.
fn durable_in_mark(bytes: &[u8], offset: usize, seed: u32) -> Option<FilePosition> {
    match record::decode(bytes.get(offset..)?, seed) {
        Ok(Decoded { record: Record::Mark(mark), .. }) => Some(mark.durable),
        _ => None,
    }
}

/// Returns the highest durable position in any mark after `from`.
fn highest_durable_mark(bytes: &[u8], from: usize, seed: u32) -> Option<FilePosition> {
    const PAGE: usize = 4096;
    const ZEROS: [u8; PAGE] = [0; PAGE];

    let mut highest = None;
    for start in (record::padded(from)..bytes.len()).step_by(PAGE) {
        // Most pages of a segment that was never recycled are zeros, and no mark starts in those.
        let end = bytes.len().min(start + PAGE);
        if bytes[start..end] == ZEROS[..end - start] {
            continue;
        }

        for at in (start..end).step_by(ALIGN) {
            if record::may_be_mark(bytes, at)
                && let Some(mark) = bytes.get(at..at + MARK_BYTES)
            {
                highest = highest.max(durable_in_mark(mark, 0, seed));
            }
        }
    }
    highest
}
