//! Segments: the files of the log, with their names and headers.
//!
//! The whole length of a segment is written before it is used: with zeros, or by the earlier
//! segment whose file it recycles. A sync in such a file takes half as long as in a file that
//! grows. If the write groups are large, a segment is only allocated.
//!
//! * A file is named `<id>.wal` only when its header and its whole length are durable, and these
//!   never change. So a short file or a wrong header is damage, not a torn write.
//! * The first group starts at [`FIRST_GROUP_OFFSET`]: no later write touches the header.
//! * A recycled file always gets a new segment id, so that its old groups are never taken for new
//!   ones.

use super::record;
use crate::error::StorageError;
use crate::storage::Result;
use crate::storage::disk::{Disk, DiskFile, IfMissing, write_zeros};
use bytes::Buf;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

/// The offset of the first group. The header before it has its own sector.
pub(super) const FIRST_GROUP_OFFSET: u64 = 512;
/// The format that this Axon writes, and the newest that it reads.
pub(super) const FORMAT: u32 = 1;

const MAGIC: [u8; 8] = *b"AXONWAL\n";
/// The used bytes of the header. The same in every format.
const HEAD_USED: usize = 64;
/// The offset of the segment's id in the header.
const ID_OFFSET: u64 = 32;
/// The offset of the header's checksum, which takes the last four of the used bytes.
const CHECKSUM_OFFSET: usize = HEAD_USED - 4;

/// An open segment.
pub(super) struct Segment {
    /// Its number; the first segment has 1.
    pub id: u64,
    pub path: PathBuf,
    pub file: Arc<dyn DiskFile>,
    /// The size that it was prepared with, including the header. A recycled file may be longer.
    pub capacity: u64,
    /// The seed of its records' checksums.
    pub seed: u32,
}

/// The name of a file in the log's directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FileName {
    /// A segment.
    Live(u64),
    /// A purged segment that waits for reuse.
    Spare(u64),
    /// A segment whose preparation is unfinished.
    Unfinished(u64),
}

impl FileName {
    /// Parses a file name; `None` if it does not belong to the log.
    pub(super) fn parse(name: &str) -> Option<Self> {
        let id = u64::from_str_radix(name.split('.').next()?, 16).ok()?;
        let kinds = [Self::Live(id), Self::Spare(id), Self::Unfinished(id)];
        kinds.into_iter().find(|kind| kind.name() == name)
    }

    fn name(self) -> String {
        match self {
            Self::Live(id) => format!("{id:016x}.wal"),
            Self::Spare(id) => format!("{id:016x}.spare"),
            Self::Unfinished(id) => format!("{id:016x}.tmp"),
        }
    }

    /// Returns the path in `directory`.
    pub(super) fn path(self, directory: &Path) -> PathBuf {
        directory.join(self.name())
    }
}

/// How a new file gets its space.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fill {
    /// It is written with zeros, which makes each later sync cheaper.
    Zeros,
    /// It is only allocated. For large groups, that costs less than writing everything twice.
    Allocate,
}

/// The parameters of a new segment.
pub(super) struct SegmentPlan<'a> {
    pub directory: &'a Path,
    pub log_id: u128,
    pub id: u64,
    pub capacity: u64,
    pub fill: Fill,
    /// A spare file of at least `capacity` bytes to recycle.
    pub recycled: Option<&'a Path>,
}

impl Segment {
    /// Creates a segment, which is durable and ready for its first group. Returns `None` if it was
    /// cancelled through `stop`.
    pub(super) fn create(
        disk: &dyn Disk,
        plan: &SegmentPlan<'_>,
        stop: &AtomicBool,
    ) -> Result<Option<Self>> {
        let path = FileName::Live(plan.id).path(plan.directory);
        let unfinished = FileName::Unfinished(plan.id).path(plan.directory);

        let prepared = prepare_file(disk, plan, &unfinished, &path, stop);
        if !matches!(prepared, Ok(Some(_))) {
            // Free the space. If this fails, the next open removes the file.
            let _ = disk.remove(&unfinished);
        }
        let file = prepared.map_err(StorageError::wrap("cannot prepare", &path))?;

        let SegmentPlan { log_id, id, capacity, .. } = *plan;
        let seed = record::seed(log_id, id);
        Ok(file.map(|file| Self { id, path, file, capacity, seed }))
    }

    /// Opens a segment and replaces `bytes` with its whole file. Changes nothing on disk.
    pub(super) fn load(
        disk: &dyn Disk,
        directory: &Path,
        log_id: u128,
        id: u64,
        bytes: &mut Vec<u8>,
    ) -> Result<Self> {
        let path = FileName::Live(id).path(directory);
        let file =
            disk.open(&path, IfMissing::Fail).map_err(StorageError::wrap("cannot read", &path))?;
        read_whole(&*file, bytes).map_err(StorageError::wrap("cannot read", &path))?;

        let capacity = check_head(&path, bytes, log_id, id)?;
        let seed = record::seed(log_id, id);
        Ok(Self { id, path, file, capacity, seed })
    }

    /// Reports whether a sync marker fits at `offset`.
    pub(super) fn fits_marker(&self, offset: u64) -> bool {
        offset + record::MARKER_BYTES as u64 <= self.capacity
    }

    /// Returns the error for damage at `offset`.
    pub(super) fn corrupt(&self, offset: u64, reason: &str) -> StorageError {
        corrupt(&self.path, offset, reason)
    }
}

/// Writes the file of a new segment under the name `unfinished`, and renames it to `path`.
fn prepare_file(
    disk: &dyn Disk,
    plan: &SegmentPlan<'_>,
    unfinished: &Path,
    path: &Path,
    stop: &AtomicBool,
) -> io::Result<Option<Arc<dyn DiskFile>>> {
    // The rename at the end would silently replace an existing segment.
    if disk.exists(path)? {
        return Err(io::ErrorKind::AlreadyExists.into());
    }

    if let Some(recycled) = plan.recycled {
        disk.rename(recycled, unfinished)?;
    } else if disk.exists(unfinished)? {
        disk.remove(unfinished)?;
    }
    let file = disk.open(unfinished, IfMissing::Create)?;

    if plan.recycled.is_none() {
        match plan.fill {
            Fill::Allocate => file.allocate(plan.capacity)?,
            Fill::Zeros => {
                let is_filled = write_zeros(&*file, plan.capacity, stop)?;
                if !is_filled {
                    return Ok(None);
                }
            }
        }
    }

    // The file gets the name of a segment only once its header and its length are durable.
    file.write_at(&head(plan.log_id, plan.id, plan.capacity), 0)?;
    file.sync()?;
    disk.rename(unfinished, path)?;
    disk.sync_dir(plan.directory)?;
    Ok(Some(file))
}

fn read_whole(file: &dyn DiskFile, bytes: &mut Vec<u8>) -> io::Result<()> {
    let len = usize::try_from(file.len()?).unwrap_or(usize::MAX);
    if bytes.len() != len {
        *bytes = vec![0; len];
    }
    file.read_at(bytes, 0)
}

fn corrupt(path: &Path, offset: u64, reason: &str) -> StorageError {
    StorageError::Corrupt { path: path.display().to_string(), offset, reason: reason.into() }
}

/// Encodes the header of a segment:
/// `[magic 8][format u32][0 u32][log id u128][segment u64][capacity u64][0 ...][checksum u32]`
fn head(log_id: u128, id: u64, capacity: u64) -> [u8; HEAD_USED] {
    let mut head = [0; HEAD_USED];
    head[0..8].copy_from_slice(&MAGIC);
    head[8..12].copy_from_slice(&FORMAT.to_le_bytes());
    head[16..32].copy_from_slice(&log_id.to_le_bytes());
    head[32..40].copy_from_slice(&id.to_le_bytes());
    head[40..48].copy_from_slice(&capacity.to_le_bytes());

    let checksum = crc32c::crc32c(&head[..CHECKSUM_OFFSET]);
    head[CHECKSUM_OFFSET..].copy_from_slice(&checksum.to_le_bytes());
    head
}

/// Checks the header and the length of a segment, and returns its capacity.
fn check_head(path: &Path, bytes: &[u8], log_id: u128, id: u64) -> Result<u64> {
    let Some(head) = bytes.first_chunk::<HEAD_USED>() else {
        return Err(corrupt(path, bytes.len() as u64, "unexpected EOF in header"));
    };
    let (checked, checksum) = head.split_at(CHECKSUM_OFFSET);
    if !head.starts_with(&MAGIC) || crc32c::crc32c(checked).to_le_bytes() != checksum {
        // The records prove themselves, so the header is not needed. But a file that was wiped must
        // not pass for an unused segment.
        let has_remains = head.starts_with(&MAGIC) || head[16..32] == log_id.to_le_bytes();
        let has_groups = || record::markers(bytes, 0, record::seed(log_id, id)).next().is_some();
        if bytes.len() as u64 > FIRST_GROUP_OFFSET && (has_remains || has_groups()) {
            return Ok(bytes.len() as u64);
        }
        return Err(corrupt(path, 0, "header checksum mismatch"));
    }

    let mut fields = &checked[MAGIC.len()..];
    let format = fields.get_u32_le();
    if format > FORMAT {
        let path = path.display().to_string();
        return Err(StorageError::NewerFormat { path, found: format, supported: FORMAT });
    }

    let _reserved = fields.get_u32_le();
    let found_log = fields.get_u128_le();
    if found_log != log_id {
        let reason = format!(
            "the segment belongs to log {found_log:032x}, but this replica's log is {log_id:032x}: \
             the directories of two replicas were mixed up; restore this replica's own log"
        );
        return Err(StorageError::mismatch(path, reason));
    }

    let found_id = fields.get_u64_le();
    if found_id != id {
        return Err(corrupt(path, ID_OFFSET, &format!("the header belongs to segment {found_id}")));
    }

    let capacity = fields.get_u64_le();
    let file_bytes = bytes.len() as u64;
    if file_bytes < capacity || capacity < FIRST_GROUP_OFFSET {
        let reason = format!("segment is truncated: {file_bytes} of {capacity} bytes");
        return Err(corrupt(path, file_bytes, &reason));
    }
    Ok(capacity)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn names_survive_formatting_and_parsing() {
        let directory = Path::new("/log");
        for name in [FileName::Live(1), FileName::Spare(0x1f), FileName::Unfinished(u64::MAX)] {
            let path = name.path(directory);
            let text = path.file_name().unwrap().to_str().unwrap();
            assert_eq!(FileName::parse(text), Some(name));
        }
        for text in ["1.wal", "000000000000000g.wal", "+00000000000000a.wal", "LOCK", ".wal"] {
            assert_eq!(FileName::parse(text), None, "{text}");
        }
    }

    #[test]
    fn rejects_a_header_of_another_format_log_or_segment() {
        let path = Path::new("/log/0000000000000002.wal");
        let file = |head: [u8; HEAD_USED]| [head.to_vec(), vec![0; 960]].concat();
        let good = file(head(7, 2, 1024));
        assert_eq!(check_head(path, &good, 7, 2), Ok(1024));

        assert!(matches!(check_head(path, &good, 8, 2), Err(StorageError::Mismatch { .. })));
        assert!(matches!(check_head(path, &good, 7, 3), Err(StorageError::Corrupt { .. })));
        let short = check_head(path, &good[..1000], 7, 2);
        assert!(matches!(short, Err(StorageError::Corrupt { offset: 1000, .. })));

        let mut newer = head(7, 2, 1024);
        newer[8] = 2;
        assert_eq!(check_head(path, &file(newer), 7, 2), Ok(1024), "a flipped bit is ignored");
        let wiped = check_head(path, &file([0; HEAD_USED]), 7, 2);
        assert!(matches!(wiped, Err(StorageError::Corrupt { offset: 0, .. })));

        let checksum = crc32c::crc32c(&newer[..CHECKSUM_OFFSET]);
        newer[CHECKSUM_OFFSET..].copy_from_slice(&checksum.to_le_bytes());
        let newer = check_head(path, &file(newer), 7, 2);
        assert!(matches!(newer, Err(StorageError::NewerFormat { found: 2, supported: 1, .. })));
    }
}
