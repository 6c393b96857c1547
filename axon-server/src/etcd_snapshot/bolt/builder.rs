//! Writes a new database file of bbolt from sorted entries.
//!
//! Each tree is built bottom up: first its leaves, then one level of branches after the other. No
//! page is ever changed, so none is free. Only the first key of each page stays in memory.

use super::{BRANCH, BoltEntry, ELEMENT_BYTES, HEADER_BYTES, LEAF, MAGIC, VERSION};
use bytes::{BufMut, Bytes};
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

const PAGE_BYTES: usize = 4_096;
/// The flag of a meta page.
const META: u16 = 4;
/// The file begins with this many meta pages.
const META_PAGES: u64 = 2;
/// As the page of the freelist, this makes bbolt look for free pages when it opens the file.
const NO_FREELIST: u64 = u64::MAX;
/// The most children of a branch. With etcd's revisions as keys, they fit into one page.
const CHILDREN_MAX: usize = 120;

/// A database that is being written.
pub(in super::super) struct BoltBuilder<'a> {
    file: &'a File,
    next_page: u64,
    /// The root page of each bucket.
    buckets: BTreeMap<&'static str, u64>,
}

/// What the values of a leaf are. The number is the flag of its elements.
#[derive(Clone, Copy)]
enum LeafKind {
    Plain = 0,
    Buckets = 1,
}

/// A page, as its parent refers to it.
struct ChildPage {
    first_key: Bytes,
    page: u64,
}

impl<'a> BoltBuilder<'a> {
    /// Begins a database in an empty `file`.
    pub(in super::super) const fn new(file: &'a File) -> Self {
        Self { file, next_page: META_PAGES, buckets: BTreeMap::new() }
    }

    /// Writes a bucket. The keys of `entries` must ascend.
    pub(in super::super) fn add_bucket(
        &mut self,
        name: &'static str,
        entries: impl IntoIterator<Item = io::Result<BoltEntry>>,
    ) -> io::Result<()> {
        let mut level = Vec::new();
        let mut leaf = Vec::new();
        let mut leaf_bytes = HEADER_BYTES;
        for entry in entries {
            let entry = entry?;
            let entry_bytes = ELEMENT_BYTES + entry.key.len() + entry.value.len();

            // As in bbolt, a leaf has two entries even if they need overflow pages.
            if leaf.len() >= 2 && leaf_bytes + entry_bytes > PAGE_BYTES {
                level.push(self.write_leaf(&leaf, LeafKind::Plain)?);
                leaf.clear();
                leaf_bytes = HEADER_BYTES;
            }
            leaf.push(entry);
            leaf_bytes += entry_bytes;
        }
        level.push(self.write_leaf(&leaf, LeafKind::Plain)?);

        // The children are spread evenly: bbolt panics at a delete below a branch with only one.
        while level.len() > 1 {
            let children = std::mem::take(&mut level);
            let mut rest = &children[..];
            for branches_left in (1..=children.len().div_ceil(CHILDREN_MAX)).rev() {
                let (share, later) = rest.split_at(rest.len() / branches_left);
                level.push(self.write_branch(share)?);
                rest = later;
            }
        }

        self.buckets.insert(name, level[0].page);
        Ok(())
    }

    /// Writes the root and the meta pages. Returns the size of the database.
    pub(in super::super) fn finish(mut self) -> io::Result<u64> {
        let buckets = self.buckets.iter().map(|(name, root)| BoltEntry {
            key: Bytes::from(*name),
            value: bucket_header(*root).into(),
        });
        let buckets: Vec<_> = buckets.collect();
        let root = self.write_leaf(&buckets, LeafKind::Buckets)?.page;

        let pages = self.next_page;
        self.next_page = 0;
        for transaction in 0..META_PAGES {
            let flags = 0;
            let mut meta = Vec::new();
            meta.put_u32_le(MAGIC);
            meta.put_u32_le(VERSION);
            meta.put_u32_le(PAGE_BYTES as u32);
            meta.put_u32_le(flags);
            meta.extend(bucket_header(root));
            meta.put_u64_le(NO_FREELIST);
            meta.put_u64_le(pages);
            meta.put_u64_le(transaction);
            meta.put_u64_le(fnv1a(&meta));
            self.write_page(META, 0, &meta)?;
        }
        Ok(pages * PAGE_BYTES as u64)
    }

    fn write_leaf(&mut self, entries: &[BoltEntry], values: LeafKind) -> io::Result<ChildPage> {
        let mut elements = Vec::new();
        let mut data = Vec::new();
        for BoltEntry { key, value } in entries {
            let position = entries.len() * ELEMENT_BYTES - elements.len() + data.len();
            elements.put_u32_le(values as u32);
            elements.put_u32_le(position as u32);
            elements.put_u32_le(key.len() as u32);
            elements.put_u32_le(value.len() as u32);
            data.extend_from_slice(key);
            data.extend_from_slice(value);
        }

        let page = self.write_page(LEAF, entries.len(), &[elements, data].concat())?;
        let first_key = entries.first().map(|first| first.key.clone()).unwrap_or_default();
        Ok(ChildPage { first_key, page })
    }

    fn write_branch(&mut self, children: &[ChildPage]) -> io::Result<ChildPage> {
        let mut elements = Vec::new();
        let mut data = Vec::new();
        for ChildPage { first_key, page } in children {
            let position = children.len() * ELEMENT_BYTES - elements.len() + data.len();
            elements.put_u32_le(position as u32);
            elements.put_u32_le(first_key.len() as u32);
            elements.put_u64_le(*page);
            data.extend_from_slice(first_key);
        }

        let page = self.write_page(BRANCH, children.len(), &[elements, data].concat())?;
        Ok(ChildPage { first_key: children[0].first_key.clone(), page })
    }

    /// Writes the next page with its overflow, and returns its id.
    fn write_page(&mut self, flags: u16, elements: usize, content: &[u8]) -> io::Result<u64> {
        let id = self.next_page;
        let pages = (HEADER_BYTES + content.len()).div_ceil(PAGE_BYTES);

        let mut page = Vec::with_capacity(pages * PAGE_BYTES);
        page.put_u64_le(id);
        page.put_u16_le(flags);
        page.put_u16_le(elements as u16);
        page.put_u32_le(pages as u32 - 1);
        page.extend_from_slice(content);
        page.resize(pages * PAGE_BYTES, 0);

        self.file.write_all_at(&page, id * PAGE_BYTES as u64)?;
        self.next_page += pages as u64;
        Ok(id)
    }
}

fn bucket_header(root: u64) -> Vec<u8> {
    let sequence = 0;
    [root, sequence].map(u64::to_le_bytes).concat()
}

/// Returns the 64-bit FNV-1a hash, which is the checksum of a meta page.
fn fnv1a(bytes: &[u8]) -> u64 {
    const OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
    const PRIME: u64 = 0x0100_0000_01b3;

    bytes.iter().fold(OFFSET_BASIS, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(PRIME))
}
