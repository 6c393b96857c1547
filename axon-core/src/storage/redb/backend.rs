//! The file operations of redb, with small writes combined.
//!
//! redb writes its pages one by one, and not in the order of the file. The kernel takes a third of
//! that time for a run of adjacent pages. So small writes are buffered until the next sync, and
//! adjacent ones are combined. A crash loses the buffer, as it may lose any unsynced write.
//!
//! redb also writes most pages of a large commit twice: when they overflow its cache, and again,
//! unchanged, after it has read them back to compute their checksums. The second write is skipped.

use super::paced::{Closed, PAGE_BYTES, PacedFile, RUN_BYTES};
use crate::runtime::{self, lock};
use crate::storage::disk::DiskFile;
use redb::StorageBackend;
use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::{fmt, io};
use xxhash_rust::xxh3::xxh3_128_with_seed;

/// The size of the buffer. A write of [`RUN_BYTES`] or more is not buffered.
const BUFFER_BYTES: usize = 4 << 20;

/// redb's access to a [`DiskFile`].
pub(super) struct RedbBackend {
    file: Arc<dyn DiskFile>,
    /// Locked while the file or the buffer is changed.
    writer: Mutex<PacedFile>,
    /// Never locked during I/O: reads must not wait for a write.
    buffer: Mutex<PendingWrites>,
    /// A hash of the last write to each page since the last sync. Locked after `writer`.
    last_writes: Mutex<HashMap<u64, u128>>,
    closed: Closed,
}

/// Writes that the file does not have yet. They do not overlap.
#[derive(Default)]
struct PendingWrites {
    /// The range in `bytes` of each write, by its offset in the file.
    writes: BTreeMap<u64, Range<usize>>,
    bytes: Vec<u8>,
}

impl PendingWrites {
    fn push(&mut self, offset: u64, data: &[u8]) {
        // The first write allocates the whole buffer, so that later ones never move it.
        let start = self.bytes.len();
        self.bytes.reserve_exact(BUFFER_BYTES - start);
        self.bytes.extend_from_slice(data);
        self.writes.insert(offset, start..self.bytes.len());
    }

    /// Returns the write of exactly `len` bytes at `offset`.
    fn get(&mut self, offset: u64, len: usize) -> Option<&mut [u8]> {
        let range = self.writes.get(&offset).filter(|range| range.len() == len)?;
        Some(&mut self.bytes[range.clone()])
    }

    /// Reports whether a buffered write covers any of the `len` bytes at `offset`.
    fn overlaps(&self, offset: u64, len: usize) -> bool {
        // Buffered writes are disjoint, so of those that start before the end, the last one reaches
        // furthest.
        let last = self.writes.range(..offset + len as u64).next_back();
        last.is_some_and(|(start, range)| start + range.len() as u64 > offset)
    }

    /// Copies the first adjacent writes at or after `from` to `run`, and returns their offset.
    fn next_run(&self, from: u64, run: &mut Vec<u8>) -> Option<u64> {
        let (&start, _) = self.writes.range(from..).next()?;

        run.clear();
        for (offset, range) in self.writes.range(start..) {
            let is_adjacent = *offset == start + run.len() as u64;
            if !is_adjacent || run.len() >= RUN_BYTES {
                break;
            }
            run.extend_from_slice(&self.bytes[range.clone()]);
        }
        Some(start)
    }
}

impl RedbBackend {
    /// Once `closed` is set, the file is not changed any more. That matters because redb writes
    /// once more when the database is dropped, which is only after its last view.
    pub(super) fn new(file: Arc<dyn DiskFile>, closed: Closed) -> Self {
        let writer = Mutex::new(PacedFile::new(file.clone(), closed.clone()));
        Self { file, writer, buffer: Mutex::default(), last_writes: Mutex::default(), closed }
    }

    /// Writes `data` to the buffer, or to the file if it is large.
    fn write_buffered(&self, writer: &mut PacedFile, offset: u64, data: &[u8]) -> io::Result<()> {
        let mut buffer = lock(&self.buffer);
        if let Some(old) = buffer.get(offset, data.len()) {
            old.copy_from_slice(data);
            return Ok(());
        }

        let is_large = data.len() >= RUN_BYTES;
        let is_full = !is_large && buffer.bytes.len() + data.len() > BUFFER_BYTES;
        let overlaps = buffer.overlaps(offset, data.len());
        drop(buffer);

        // An older write to the same bytes must reach the file first.
        if is_full || overlaps {
            self.flush(writer)?;
        }

        if is_large {
            return writer.write(offset, data);
        }
        lock(&self.buffer).push(offset, data);
        Ok(())
    }

    /// Writes the buffer to the file, and empties it if that succeeds.
    fn flush(&self, writer: &mut PacedFile) -> io::Result<()> {
        let mut from = 0;
        let mut run = Vec::new();
        loop {
            // Unlike a `while let`, this unlocks the buffer before the write.
            let Some(start) = lock(&self.buffer).next_run(from, &mut run) else { break };
            writer.write(start, &run)?;
            from = start + run.len() as u64;
        }

        let PendingWrites { writes, bytes } = &mut *lock(&self.buffer);
        writes.clear();
        bytes.clear();
        Ok(())
    }
}

impl fmt::Debug for RedbBackend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RedbBackend")
    }
}

impl StorageBackend for RedbBackend {
    /// The buffer does not affect the length: redb sets the length before it writes.
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        if let Some(data) = lock(&self.buffer).get(offset, out.len()) {
            out.copy_from_slice(data);
            return Ok(());
        }

        // Only the file can combine a buffered write with the bytes around it.
        if lock(&self.buffer).overlaps(offset, out.len()) {
            self.flush(&mut lock(&self.writer))?;
        }
        self.file.read_at(out, offset)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let writer = &mut *lock(&self.writer);
        self.flush(writer)?;
        lock(&self.last_writes).clear();
        writer.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        let writer = &mut *lock(&self.writer);
        self.flush(writer)?;

        // This memory is not needed until the next checkpoint.
        *lock(&self.last_writes) = HashMap::new();
        let memory = std::mem::take(&mut *lock(&self.buffer));
        drop(memory);
        writer.sync()
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.closed.check()?;
        runtime::pause_if_paced();

        let writer = &mut *lock(&self.writer);
        let last_writes = &mut *lock(&self.last_writes);
        let hash = xxh3_128_with_seed(data, offset);
        let pages = offset / PAGE_BYTES..(offset + data.len() as u64).div_ceil(PAGE_BYTES);
        if pages.clone().all(|page| last_writes.get(&page) == Some(&hash)) {
            return Ok(());
        }

        // A write that fails may have changed some of its pages.
        self.write_buffered(writer, offset, data).inspect_err(|_| last_writes.clear())?;
        last_writes.extend(pages.map(|page| (page, hash)));
        Ok(())
    }
}

#[cfg(all(test, feature = "testing"))]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::storage::disk::{Disk, IfMissing};
    use crate::testing::{Fault, FaultyDisk};
    use proptest::collection::vec;
    use proptest::prelude::*;
    use std::path::Path;

    const PAGE: usize = 4 << 10;
    const PATH: &str = "/data/state";

    fn open(pages: usize) -> (FaultyDisk, RedbBackend) {
        let disk = FaultyDisk::new();
        disk.create_dir(Path::new("/data")).unwrap();
        let backend = RedbBackend::new(
            disk.open(Path::new(PATH), IfMissing::Create).unwrap(),
            Closed::default(),
        );
        backend.set_len((pages * PAGE) as u64).unwrap();
        (disk, backend)
    }

    fn write_page(backend: &RedbBackend, page: usize) {
        backend.write((page * PAGE) as u64, &[page as u8; PAGE]).unwrap();
    }

    #[test]
    fn adjacent_pages_are_written_together_in_any_order() {
        let (disk, backend) = open(10);
        let before = disk.operations();
        for page in [3, 1, 9, 2, 8, 0] {
            write_page(&backend, page);
        }
        backend.sync_data().unwrap();
        assert_eq!(disk.operations() - before, 3, "two writes and a sync");
    }

    #[test]
    fn the_buffer_is_bounded_and_survives_a_failed_write() {
        let pages = BUFFER_BYTES / PAGE;
        let (disk, backend) = open(pages + 1);
        (0..pages).for_each(|page| write_page(&backend, page));

        disk.fail_write(2, Fault::Io);
        backend.write((pages * PAGE) as u64, &[0; PAGE]).unwrap_err();
        write_page(&backend, pages);
        assert_eq!(lock(&backend.buffer).bytes.len(), PAGE);
        backend.sync_data().unwrap();
        let file = disk.contents(Path::new(PATH)).unwrap();
        assert!(file.chunks(PAGE).enumerate().all(|(page, data)| data == [page as u8; PAGE]));
    }

    #[test]
    fn a_write_that_changes_nothing_is_skipped() {
        let (disk, backend) = open(RUN_BYTES / PAGE);
        let run = vec![7; RUN_BYTES];
        backend.write(0, &run).unwrap();

        let before = disk.operations();
        backend.write(0, &run).unwrap();
        assert_eq!(disk.operations(), before);
    }

    proptest! {
        #[test]
        fn any_reads_and_writes_are_those_of_a_file(
            steps in vec((0..8, 0..6_usize, prop::sample::select(&[100, PAGE, 2 * PAGE, RUN_BYTES])), 1..40),
        ) {
            let (disk, backend) = open(24);
            let mut expected = vec![0; 24 * PAGE];
            for (number, (kind, page, len)) in (1..).zip(steps) {
                let offset = (page * PAGE) as u64;
                let range = page * PAGE..page * PAGE + len;

                match kind {
                    0 => {
                        backend.sync_data().unwrap();
                        prop_assert!(disk.contents(Path::new(PATH)).unwrap() == expected);
                    }
                    1 => {
                        backend.set_len(offset).unwrap();
                        backend.set_len(expected.len() as u64).unwrap();
                        expected[range.start..].fill(0);
                    }
                    2 | 3 => {
                        let mut read = vec![0; len];
                        backend.read(offset, &mut read).unwrap();
                        prop_assert!(read == expected[range]);
                    }
                    _ => {
                        // With few different contents, some writes repeat an earlier one.
                        expected[range.clone()].fill(1 + number % 3);
                        backend.write(offset, &expected[range]).unwrap();
                    }
                }
            }
        }
    }
}
