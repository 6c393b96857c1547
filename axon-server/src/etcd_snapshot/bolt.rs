//! Reads a database file of bbolt, a B+tree in pages, in bounded memory.
//!
//! The ports of bbolt map or read the whole file, which counts as memory of the process. Reading
//! needs only a walk of the tree, so that is written here.
//!
//! All numbers are little endian. A position counts from the start of its element.
//!
//! ```text
//! page            id u64 | flags u16 | elements u16 | overflow pages u32 | elements
//! meta page       ... | magic u32 | version u32 | page size u32 | flags u32 | root page u64 | ...
//! branch element  position u32 | key size u32 | child page u64
//! leaf element    flags u32 | position u32 | key size u32 | value size u32
//! bucket          root page u64 | sequence u64 | its only page, if the root page is 0
//! ```
//!
//! The root's keys are the names of the buckets. No content makes the reader panic or loop.

pub(super) mod builder;

use super::SnapshotError;
use bytes::Bytes;
use std::fs::File;
use std::os::unix::fs::FileExt;

type Result<T> = std::result::Result<T, SnapshotError>;

const MAGIC: u32 = 0xed0c_daed;
/// The offset in the file after the magic number.
pub(super) const MAGIC_END: usize = HEADER_BYTES + size_of::<u32>();
const VERSION: u32 = 2;
const BRANCH: u16 = 1;
const LEAF: u16 = 2;

/// The size of the header of a page, and of that of a bucket.
const HEADER_BYTES: usize = 16;
const ELEMENT_BYTES: usize = 16;

// The offsets of the fields in the header of a page.
const FLAGS_AT: usize = 8;
const ELEMENTS_AT: usize = 10;
const OVERFLOW_PAGES_AT: usize = 12;

/// The largest page with its overflow. A leaf has a few values, however large they are.
const PAGE_BYTES_MAX: u64 = 128 << 20;
/// No tree with pages of at least two elements is deeper.
const DEPTH_MAX: usize = 64;

/// An open database file.
#[derive(Debug)]
pub(super) struct BoltDb {
    file: File,
    page_bytes: u64,
    pages: u64,
    root: u64,
}

/// Reports whether `file` begins like a database.
pub(super) fn has_magic(head: &[u8]) -> bool {
    head.get(HEADER_BYTES..MAGIC_END) == Some(&MAGIC.to_le_bytes())
}

impl BoltDb {
    /// Opens the database in the first `bytes` of `file`. It must be a copy that bbolt has made,
    /// whose first meta page is the current one.
    pub(super) fn open(file: File, bytes: u64) -> Result<Self> {
        // The meta page, up to and including its root page.
        let mut meta = [0; HEADER_BYTES + 24];
        file.read_exact_at(&mut meta, 0)?;

        let version = u32::from_le_bytes(array(&meta, HEADER_BYTES + 4)?);
        let page_bytes = u32::from_le_bytes(array(&meta, HEADER_BYTES + 8)?).into();
        let root = u64::from_le_bytes(array(&meta, HEADER_BYTES + 16)?);
        if version != VERSION || !(512..=PAGE_BYTES_MAX).contains(&page_bytes) {
            return Err(SnapshotError::Damaged("unknown format"));
        }

        Ok(Self { file, page_bytes, pages: bytes / page_bytes, root })
    }

    /// Returns the entries of the bucket `name`, which must exist: etcd creates all its buckets at
    /// its first start.
    pub(super) fn bucket(&self, name: &str) -> Result<BucketIter<'_>> {
        for entry in self.entries(self.page(self.root)?) {
            let BoltEntry { key, value: bucket } = entry?;
            if key != name {
                continue;
            }

            // A small bucket has no root page: its only page follows its header.
            let root = match u64::from_le_bytes(array(&bucket, 0)?) {
                0 => slice(&bucket, HEADER_BYTES, bucket.len().saturating_sub(HEADER_BYTES))?,
                root => self.page(root)?,
            };
            return Ok(self.entries(root));
        }
        Err(SnapshotError::Damaged("a bucket is missing"))
    }

    fn entries(&self, root: Bytes) -> BucketIter<'_> {
        let path = vec![PageCursor { page: root, next: 0 }];
        BucketIter { database: self, path, pages_left: self.pages }
    }

    /// Reads a page with its overflow.
    fn page(&self, id: u64) -> Result<Bytes> {
        let out_of_range = || SnapshotError::Damaged("a page is out of range");
        if id >= self.pages {
            return Err(out_of_range());
        }

        let offset = id * self.page_bytes;
        let mut page = vec![0; self.page_bytes as usize];
        self.file.read_exact_at(&mut page, offset)?;

        let overflow_pages = u32::from_le_bytes(array(&page, OVERFLOW_PAGES_AT)?);
        let pages = 1 + u64::from(overflow_pages);
        if id + pages > self.pages || pages * self.page_bytes > PAGE_BYTES_MAX {
            return Err(out_of_range());
        }

        page.resize((pages * self.page_bytes) as usize, 0);
        self.file.read_exact_at(&mut page[self.page_bytes as usize..], offset + self.page_bytes)?;
        Ok(page.into())
    }
}

/// The keys and values of a bucket, in key order. They share the memory of their page.
pub(super) struct BucketIter<'a> {
    database: &'a BoltDb,
    /// From the root to the current page.
    path: Vec<PageCursor>,
    /// How many more pages may be read. A tree has each page at most once, so this ends a cycle.
    pages_left: u64,
}

/// A key with its value.
pub(super) struct BoltEntry {
    pub(super) key: Bytes,
    pub(super) value: Bytes,
}

struct PageCursor {
    page: Bytes,
    /// The next element.
    next: usize,
}

impl BucketIter<'_> {
    /// Walks the tree depth first, up to the next element of a leaf.
    fn advance(&mut self) -> Result<Option<BoltEntry>> {
        while let Some(PageCursor { page, next }) = self.path.last_mut() {
            let elements = usize::from(u16::from_le_bytes(array(page, ELEMENTS_AT)?));
            let flags = u16::from_le_bytes(array(page, FLAGS_AT)?);
            if *next >= elements {
                // bbolt removes empty pages, except for the only leaf of an empty bucket.
                let is_only_leaf = flags == LEAF && self.path.len() == 1;
                if elements == 0 && !is_only_leaf {
                    return Err(SnapshotError::Damaged("a page is empty"));
                }
                self.path.pop();
                continue;
            }

            let element = HEADER_BYTES + *next * ELEMENT_BYTES;
            *next += 1;

            let child = match flags {
                LEAF => return leaf_entry(page, element).map(Some),
                BRANCH => u64::from_le_bytes(array(page, element + 8)?),
                _ => return Err(SnapshotError::Damaged("a page has an unknown type")),
            };

            if self.pages_left == 0 || self.path.len() == DEPTH_MAX {
                return Err(SnapshotError::Damaged("the pages do not form a tree"));
            }
            self.pages_left -= 1;
            self.path.push(PageCursor { page: self.database.page(child)?, next: 0 });
        }
        Ok(None)
    }
}

impl Iterator for BucketIter<'_> {
    type Item = Result<BoltEntry>;

    fn next(&mut self) -> Option<Self::Item> {
        let next = self.advance();
        if next.is_err() {
            // An error is the last item.
            self.path.clear();
        }
        next.transpose()
    }
}

/// Returns the entry of the element at the offset `element` in a leaf.
fn leaf_entry(page: &Bytes, element: usize) -> Result<BoltEntry> {
    let field =
        |offset| array(page, element + offset).map(|bytes| u32::from_le_bytes(bytes) as usize);
    let position = field(4)?;
    let key_bytes = field(8)?;
    let value_bytes = field(12)?;

    let start = element + position;
    let key = slice(page, start, key_bytes)?;
    let value = slice(page, start + key_bytes, value_bytes)?;
    Ok(BoltEntry { key, value })
}

fn slice(page: &Bytes, start: usize, len: usize) -> Result<Bytes> {
    let part = page.get(start..).and_then(|rest| rest.get(..len));
    part.map(|part| page.slice_ref(part)).ok_or(OUTSIDE_PAGE)
}

fn array<const N: usize>(page: &[u8], start: usize) -> Result<[u8; N]> {
    page.get(start..).and_then(<[u8]>::first_chunk).copied().ok_or(OUTSIDE_PAGE)
}

const OUTSIDE_PAGE: SnapshotError = SnapshotError::Damaged("an element is outside its page");
