//! Recovery: reads and verifies a log when it is opened.
//!
//! It changes nothing on disk. It returns the files to remove, and the caller removes them once
//! the whole log is verified.
//!
//! The log uses group commit. Each write group begins with a sync marker, which says
//! how far the log was durable before it. A sync marker without records may follow the last group
//! to prove that it was synced.
//!
//! **Torn or corrupt?** A power failure can tear only the last group, because everything before it
//! was synced. So the log ends where no valid group follows, unless a sync marker anywhere after
//! that position proves that more was durable: then the log is corrupt. (A valid record after an
//! invalid one proves nothing, because any parts of an unsynced group may survive.) Damage that no
//! surviving sync marker follows is therefore not detected.
//!
//! **After corruption**, reading continues at the position that this sync marker names. All entries
//! before it are lost, which is harmless if the state has them. But the vote must not be lost.
//!
//! * A group is recovered completely or not at all.
//! * Each group names the end of the previous one and the next entry's index. This detects missing
//!   segments and groups, and excludes the remains of an earlier torn tail.
//! * If a segment with entries after the purge point is missing, opening fails.

use super::FilePosition;
use super::index::{EntryIndex, EntryLocation};
use super::pool::{PoolFiles, Spare};
use super::record::{self, DamageAt, Decoded, DecodedGroup, RecordError, WalRecord};
use super::segment::{FIRST_GROUP_OFFSET, FileName, Segment};
use crate::error::StorageError;
use crate::names::renamed;
use crate::storage::disk::{Disk, IfMissing};
use crate::storage::{LogState, PurgePoint, Result};
use crate::types::LogIndex;
use bytes::Bytes;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// What to keep of a log in which synced data is damaged.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum OnDamage {
    /// The entries after the last damage.
    #[default]
    Skip,
    /// Those before the first damage. That loses acknowledged writes, so it is only for a recovery.
    Stop,
}

/// A recovered log.
pub(super) struct RecoveredLog {
    /// Its content.
    pub replay: WalReplay,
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
    on_damage: OnDamage,
) -> Result<RecoveredLog> {
    let LogFiles { chain, mut spares, mut leftovers } = find_files(disk, directory)?;

    // Segments of one size share a buffer: faulting in a new one takes longer than the read.
    let mut bytes = Vec::new();
    let mut replay = WalReplay { on_damage, ..WalReplay::default() };
    for id in chain {
        let segment = Segment::load(disk, directory, log_id, id, &mut bytes)?;
        replay.read_segment(segment, &bytes)?;
    }
    let end = replay.end.take().ok_or_else(|| missing_log(directory))?;
    if let Some(damage) = replay.lost_vote {
        return Err(damage);
    }

    let last_lost = replay.index.last_lost().map(|(last, _)| last);
    if last_lost.is_none() && on_damage == OnDamage::Skip {
        replay.check_first_entry(&end.segment)?;
    }
    replay.state.last = replay.index.last().or(last_lost).map(LogIndex);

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
    let reason = "the log is missing: it had votes and entries that other replicas rely on. Check \
                  that its disk is mounted, and that the storage engine is the same as before. If \
                  it is lost, replace this member; if this is the last copy, \
                  `axon-server recover` saves its last checkpoint";
    StorageError::mismatch(directory, renamed(reason))
}

/// The end of the log, as found in the segments so far.
#[derive(Clone)]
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

    /// Reports whether `bytes` have an intact sync marker at `offset` whose durable position is
    /// this end. Such a sync marker began the next write, so if its records cannot be decoded, that
    /// write is torn.
    fn is_named_by_marker(&self, bytes: &[u8], offset: usize, seed: u32) -> bool {
        record::decode_marker(bytes, offset, seed)
            .is_some_and(|marker| marker.durable == self.position())
    }
}

/// A group at the end of the log whose sync marker is intact, but whose records are not.
pub(super) struct TornGroup {
    pub file: PathBuf,
    pub offset: u64,
}

/// The content of the segments so far.
#[derive(Default)]
pub(super) struct WalReplay {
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
    on_damage: OnDamage,
    /// The damage that has cost the latest vote so far.
    lost_vote: Option<StorageError>,
}

impl WalReplay {
    /// Reads the next segment, whose file has the content `bytes`.
    fn read_segment(&mut self, segment: Segment, bytes: &[u8]) -> Result<()> {
        // Only the first segment that a log ever had, number 1, has no predecessor to begin with.
        let is_oldest = self.end.is_none();
        let mut lacks_predecessor = is_oldest && segment.id != 1;
        let mut start = FIRST_GROUP_OFFSET;

        if !self.continues_in(&segment, bytes)? {
            let end = self.end.clone().expect("the log continues in its oldest segment");
            let Some(resumed) = self.skip_damage(&end, &segment, bytes) else {
                self.add_unused(&end, segment, bytes);
                return Ok(());
            };

            for damaged in self.unused.drain(..) {
                self.index.add_segment(Arc::new(damaged));
            }
            lacks_predecessor = true;
            start = resumed;
        }

        // A torn group in an earlier segment was replaced by the groups that followed.
        self.torn = None;
        let segment = Arc::new(segment);
        self.index.add_segment(Arc::clone(&segment));

        let mut end = self.read_groups(&segment, bytes, start, lacks_predecessor)?;
        while let Some(resumed) = self.skip_damage(&end, &segment, bytes) {
            end = self.read_groups(&segment, bytes, resumed, lacks_predecessor)?;
        }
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
        let is_lone_marker = group.records.is_empty();
        Ok(!is_end_final && !is_lone_marker && group.marker.durable == end.position())
    }

    /// Looks for a sync marker in `segment` which proves that the log was durable beyond `end`. If
    /// there is one, skips the damage in between, and returns the offset of the next group in
    /// `segment`.
    fn skip_damage(&mut self, end: &LogEnd, segment: &Segment, bytes: &[u8]) -> Option<u64> {
        if self.on_damage == OnDamage::Stop {
            return None;
        }
        let offset_of = |position: FilePosition| {
            if position.segment == segment.id { position.offset } else { FIRST_GROUP_OFFSET }
        };

        // All the rest is searched: a damaged group may hide where the next one starts, and a lone
        // sync marker is written at the next block, not right after its group.
        let from = offset_of(end.position()) as usize;
        let marker = record::markers(bytes, from, segment.seed)
            .find(|marker| marker.durable > end.position())?;

        let damage = end.segment.corrupt(end.offset, "synced data is damaged");
        if marker.vote != record::vote_checksum(self.state.vote.as_deref()) {
            self.lost_vote = Some(damage.clone());
        }
        self.index.skip_damage(marker.next, damage);
        self.torn = None;
        Some(offset_of(marker.durable))
    }

    /// Adds a segment after the `end` of the log.
    fn add_unused(&mut self, end: &LogEnd, segment: Segment, bytes: &[u8]) {
        let start = FIRST_GROUP_OFFSET as usize;

        // The last write may have been the first group of the segment right after the end.
        let is_right_after_end = self.unused.is_empty();
        if is_right_after_end && end.is_named_by_marker(bytes, start, segment.seed) {
            self.torn = Some(TornGroup { file: segment.path.clone(), offset: FIRST_GROUP_OFFSET });
        }

        self.unused.push(segment);
    }

    /// Replays the groups of a segment from the offset `start` on, and returns their end.
    fn read_groups(
        &mut self,
        segment: &Arc<Segment>,
        bytes: &[u8],
        start: u64,
        lacks_predecessor: bool,
    ) -> Result<LogEnd> {
        let mut end =
            LogEnd { segment: Arc::clone(segment), last_group_offset: start, offset: start };

        loop {
            let offset = end.offset;
            let Some(group) = decode_group(segment, bytes, offset as usize)? else {
                if end.is_named_by_marker(bytes, offset as usize, segment.seed) {
                    self.torn = Some(TornGroup { file: segment.path.clone(), offset });
                }
                return Ok(end);
            };

            // A group must follow the previous one. For the first, `continues_in` has checked that.
            let is_first = offset == FIRST_GROUP_OFFSET;
            if !is_first && group.marker.durable != end.position() {
                return Ok(end);
            }

            // The entries of purged segments are gone, so only the sync marker knows the next
            // index.
            if is_first && lacks_predecessor {
                self.index.bounds.next = group.marker.next;
            }
            if group.marker.next != self.index.bounds.next {
                return Err(segment.corrupt(offset, "log indexes are not contiguous"));
            }

            // A sync marker without records only proves that the last group was synced. The log
            // ends here, and the next group overwrites the sync marker.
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
            WalRecord::Entry { index, .. } => {
                let location = EntryLocation { offset: at as u32, bytes: decoded.bytes as u32 };
                let appended = self.index.append(index, location);
                appended.map_err(|reason| segment.corrupt(at as u64, &reason))?;
            }
            WalRecord::Vote(vote) => {
                self.state.vote = Some(Bytes::copy_from_slice(vote));
                self.lost_vote = None;
            }
            WalRecord::Committed(committed) => {
                self.state.committed = Some(Bytes::copy_from_slice(committed));
            }
            WalRecord::Truncate(last) => self.index.truncate_after(last),
            WalRecord::Purge { upto, log_id } => {
                self.index.purge(upto);
                let log_id = Bytes::copy_from_slice(log_id);
                self.state.purged = Some(PurgePoint { upto: LogIndex(upto), log_id });
            }
            WalRecord::SyncMarker(_) => unreachable!("a group holds no sync markers"),
        }
        Ok(())
    }

    /// Checks that the entries start after the purge point, or at the start of the log.
    fn check_first_entry(&self, newest: &Segment) -> Result<()> {
        let oldest = self.index.segments.front().map_or(newest, |run| &*run.segment);
        if oldest.id != 1 && !self.index.starts_at_purge_point() {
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
        Err(DamageAt { damage: RecordError::Broken(_), .. }) => Ok(None),
        Err(DamageAt { offset: at, damage: RecordError::Newer(found) }) => {
            Err(StorageError::NewerFormat {
                path: format!("{} (record at offset {at})", segment.path.display()),
                found: u32::from(found),
                supported: u32::from(record::VERSION),
            })
        }
    }
}
