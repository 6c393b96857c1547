//! A copy-on-write disk: writes stay in memory, and the disk below never changes.
//!
//! It serves to inspect a data directory. Opening a log truncates a torn tail and prepares the next
//! segment; opening a state may repair its file. On this disk, such changes are lost when the disk
//! and its files are dropped. Pages of zeros beyond the end of the file below take no memory: most
//! of a prepared segment consists of them.

use super::disk::{Disk, DiskFile, DiskSpace, IfMissing};
use crate::runtime::lock;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

const PAGE_BYTES: u64 = 4096;

type PageBytes = [u8; PAGE_BYTES as usize];

/// A disk whose changes stay in memory. See the module documentation.
pub struct ScratchDisk {
    below: Arc<dyn Disk>,
    /// The files that were opened, renamed or removed here; `None`: removed.
    names: Mutex<BTreeMap<PathBuf, Option<Arc<ScratchFile>>>>,
}

opaque_debug!(ScratchDisk);

impl ScratchDisk {
    /// Creates a disk on top of `below`.
    #[must_use]
    pub fn new(below: Arc<dyn Disk>) -> Self {
        Self { below, names: Mutex::default() }
    }

    /// Opens the file at `path`. From now on its changes are stored here.
    fn file(&self, path: &Path, if_missing: IfMissing) -> io::Result<Arc<ScratchFile>> {
        let mut names = lock(&self.names);
        let create = if_missing == IfMissing::Create;
        let empty_file = || Arc::new(ScratchFile::default());

        let file = match names.get(path) {
            Some(Some(file)) => return Ok(file.clone()),
            Some(None) if create => empty_file(),
            Some(None) => return Err(io::ErrorKind::NotFound.into()),
            None => match self.below.open(path, IfMissing::Fail) {
                Ok(below) => Arc::new(ScratchFile::over(below)?),
                Err(error) if create && error.kind() == io::ErrorKind::NotFound => empty_file(),
                Err(error) => return Err(error),
            },
        };

        names.insert(path.to_owned(), Some(file.clone()));
        Ok(file)
    }
}

impl Disk for ScratchDisk {
    fn open(&self, path: &Path, if_missing: IfMissing) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.file(path, if_missing)?)
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        let mut listed: BTreeSet<String> = self.below.list(directory)?.into_iter().collect();

        let names = lock(&self.names);
        for (path, file) in names.iter().filter(|(path, _)| path.parent() == Some(directory)) {
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            if file.is_some() {
                listed.insert(name);
            } else {
                listed.remove(&name);
            }
        }
        Ok(listed.into_iter().collect())
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        match lock(&self.names).get(path) {
            Some(file) => Ok(file.is_some()),
            None => self.below.exists(path),
        }
    }

    fn create_dir(&self, _directory: &Path) -> io::Result<()> {
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let file = self.file(from, IfMissing::Fail)?;
        let mut names = lock(&self.names);
        names.insert(from.to_owned(), None);
        names.insert(to.to_owned(), Some(file));
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        // Fails if there is no such file.
        self.file(path, IfMissing::Fail)?;
        lock(&self.names).insert(path.to_owned(), None);
        Ok(())
    }

    fn sync_dir(&self, _directory: &Path) -> io::Result<()> {
        Ok(())
    }

    fn space(&self, directory: &Path) -> io::Result<DiskSpace> {
        self.below.space(directory)
    }
}

/// A file whose changes are in memory.
#[derive(Default)]
struct ScratchFile {
    below: Option<Arc<dyn DiskFile>>,
    changed: Mutex<FileDiff>,
}

/// How a file differs from the one below.
#[derive(Default)]
struct FileDiff {
    len: u64,
    /// The part of the file below that is still valid.
    below_len: u64,
    /// The pages that were written, by their numbers.
    pages: BTreeMap<u64, Box<PageBytes>>,
}

impl ScratchFile {
    fn over(below: Arc<dyn DiskFile>) -> io::Result<Self> {
        let len = below.len()?;
        let changed = Mutex::new(FileDiff { len, below_len: len, pages: BTreeMap::new() });
        Ok(Self { below: Some(below), changed })
    }

    /// Returns the current content of a page.
    fn page(&self, changed: &FileDiff, number: u64) -> io::Result<PageBytes> {
        if let Some(page) = changed.pages.get(&number) {
            return Ok(**page);
        }

        let mut page = [0; PAGE_BYTES as usize];
        let begin = number * PAGE_BYTES;
        let available = changed.below_len.saturating_sub(begin).min(PAGE_BYTES);
        if available > 0
            && let Some(below) = &self.below
        {
            below.read_at(&mut page[..available as usize], begin)?;
        }
        Ok(page)
    }
}

/// The part of a read or a write that falls into one page.
struct PagePart {
    number: u64,
    /// The bytes within the page.
    range: Range<usize>,
}

/// Splits `len` bytes at `offset` at the borders of pages.
fn split_by_page(offset: u64, len: usize) -> impl Iterator<Item = PagePart> {
    let end = offset + len as u64;
    let mut at = offset;

    std::iter::from_fn(move || {
        if at >= end {
            return None;
        }

        let number = at / PAGE_BYTES;
        let page_start = number * PAGE_BYTES;
        let range = (at - page_start) as usize..(end - page_start).min(PAGE_BYTES) as usize;
        at = page_start + PAGE_BYTES;
        Some(PagePart { number, range })
    })
}

impl DiskFile for ScratchFile {
    fn len(&self) -> io::Result<u64> {
        Ok(lock(&self.changed).len)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let mut changed = lock(&self.changed);

        // The cut end of the last page must read as zeros if the file grows again.
        if len < changed.len && !len.is_multiple_of(PAGE_BYTES) {
            let number = len / PAGE_BYTES;
            let mut page = self.page(&changed, number)?;
            page[(len % PAGE_BYTES) as usize..].fill(0);
            changed.pages.insert(number, Box::new(page));
        }

        let pages_beyond_end = changed.pages.split_off(&len.div_ceil(PAGE_BYTES));
        drop(pages_beyond_end);
        changed.below_len = changed.below_len.min(len);
        changed.len = len;
        Ok(())
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let changed = lock(&self.changed);
        if offset + buffer.len() as u64 > changed.len {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }

        let mut rest = buffer;
        for PagePart { number, range } in split_by_page(offset, rest.len()) {
            let page = self.page(&changed, number)?;
            let (piece, after) = rest.split_at_mut(range.len());
            piece.copy_from_slice(&page[range]);
            rest = after;
        }
        Ok(())
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut changed = lock(&self.changed);
        let mut rest = bytes;

        for PagePart { number, range } in split_by_page(offset, bytes.len()) {
            let (piece, after) = rest.split_at(range.len());
            rest = after;

            // Zeros need not be stored in a page that reads as zeros anyway.
            let is_beyond_below = number * PAGE_BYTES >= changed.below_len;
            let is_hole = is_beyond_below && !changed.pages.contains_key(&number);
            if is_hole && piece.iter().all(|byte| *byte == 0) {
                continue;
            }

            let mut page = self.page(&changed, number)?;
            page[range].copy_from_slice(piece);
            changed.pages.insert(number, Box::new(page));
        }

        changed.len = changed.len.max(offset + bytes.len() as u64);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.set_len(len)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::super::disk::RealDisk;
    use super::*;
    use proptest::prelude::*;

    #[derive(Debug, Clone)]
    enum FileChange {
        Write(u64, Vec<u8>),
        SetLen(u64),
    }

    fn changes() -> impl Strategy<Value = Vec<FileChange>> {
        let bytes = prop_oneof![
            prop::collection::vec(any::<u8>(), 0..9000),
            (0_usize..9000).prop_map(|len| vec![0; len]),
        ];
        let change = prop_oneof![
            (0_u64..20_000, bytes).prop_map(|(at, bytes)| FileChange::Write(at, bytes)),
            (0_u64..20_000).prop_map(FileChange::SetLen),
        ];
        prop::collection::vec(change, 0..12)
    }

    proptest! {
        #[test]
        fn a_file_has_its_changes_and_the_one_below_has_none(
            before in prop::collection::vec(any::<u8>(), 0..10_000),
            changes in changes(),
        ) {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("file");
            std::fs::write(&path, &before).unwrap();
            let disk = ScratchDisk::new(Arc::new(RealDisk));
            let file = disk.open(&path, IfMissing::Fail).unwrap();

            let mut model = before.clone();
            for change in changes {
                match change {
                    FileChange::Write(at, bytes) => {
                        let end = at as usize + bytes.len();
                        model.resize(model.len().max(end), 0);
                        model[at as usize..end].copy_from_slice(&bytes);
                        file.write_at(&bytes, at).unwrap();
                    }
                    FileChange::SetLen(len) => {
                        model.resize(len as usize, 0);
                        file.set_len(len).unwrap();
                    }
                }

                prop_assert_eq!(file.len().unwrap(), model.len() as u64);
                let mut read = vec![1; model.len()];
                file.read_at(&mut read, 0).unwrap();
                prop_assert!(read == model);
            }

            prop_assert!(file.read_at(&mut [0], model.len() as u64).is_err());
            prop_assert!(std::fs::read(&path).unwrap() == before);
        }
    }

    #[test]
    fn renames_and_removals_do_not_reach_the_disk_below() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        std::fs::write(path("a"), "a").unwrap();
        std::fs::write(path("b"), "b").unwrap();
        let disk = ScratchDisk::new(Arc::new(RealDisk));

        disk.rename(&path("a"), &path("c")).unwrap();
        disk.remove(&path("b")).unwrap();
        disk.open(&path("d"), IfMissing::Create).unwrap();

        assert_eq!(disk.list(dir.path()).unwrap(), ["c", "d"]);
        assert!(!disk.exists(&path("a")).unwrap() && disk.exists(&path("c")).unwrap());
        assert!(disk.open(&path("b"), IfMissing::Fail).is_err());
        assert!(disk.open(&path("b"), IfMissing::Create).unwrap().is_empty().unwrap());
        assert_eq!(RealDisk.list(dir.path()).unwrap(), ["a", "b"]);
    }
}
