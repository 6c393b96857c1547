//! Scans: read ranges a bounded part at a time.
//!
//! A range may be huge, and most of its keys may be absent at the requested revision. So it is read
//! in scan pages of a bounded number of rows and bytes, each on a thread that may block. Between
//! scan pages the deadline is checked, and other scans run. A [`Collector`] decides what becomes of
//! the key-values, and may fill one response from several scan pages.
//!
//! A listing with a delimiter groups keys by their common prefixes, like S3's `ListObjects`, and
//! counts the keys of each.

use crate::error::Error;
use crate::mvcc::{KeyValueRef, View};
use crate::runtime::ScanPool;
use crate::storage;
use crate::storage::Direction;
use crate::store::cursor::CursorPosition;
use crate::store::{Child, Deadline};
use crate::types::{KeyRange, KeyValue, Revision};
use bytes::Bytes;
use std::ops::ControlFlow;

/// The limits of a page: a few milliseconds of a thread.
pub(super) const SCAN_PAGE_ROWS: usize = 1_000;
const SCAN_PAGE_BYTES: usize = 256 << 10;

/// Receives the key-values of a scan.
pub(super) trait Collector {
    /// Takes a key-value, and returns how to continue.
    fn take(&mut self, found: &KeyValueRef<'_>) -> storage::Result<Flow>;
}

impl<F: FnMut(&KeyValueRef<'_>) -> storage::Result<Flow>> Collector for F {
    fn take(&mut self, found: &KeyValueRef<'_>) -> storage::Result<Flow> {
        self(found)
    }
}

/// How a scan continues.
pub(super) enum Flow {
    /// With the next key.
    Continue,
    /// After all keys with this prefix.
    Skip(Bytes),
    /// Not at all: the collector has no capacity for the key-value.
    Full,
}

/// Why a page ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PageEnd {
    /// Its budget is used up.
    BudgetUsed,
    /// The collector is full, and there is at least one more key-value.
    CollectorFull,
    /// The range has no more keys.
    EndOfRange,
}

/// A scan of a range at one revision.
pub(super) struct Scan {
    pub(super) view: View,
    pub(super) at: Revision,
    /// Keys that are due at this time are skipped.
    pub(super) expired_upto: u64,
    /// The part of the range that is left to read.
    pub(super) rest: KeyRange,
    pub(super) options: ScanOptions,
}

/// Which keys a scan visits, and in which order. The default is all keys, in ascending order.
#[derive(Clone, Copy, Default)]
pub(super) struct ScanOptions {
    pub(super) reverse: bool,
    pub(super) skip_locks: bool,
    /// Whether the values are left empty, and so do not count towards a page.
    pub(super) keys_only: bool,
}

/// What a page has read so far.
#[derive(Default)]
struct PageUsage {
    rows: usize,
    bytes: usize,
}

impl PageUsage {
    fn is_over_budget(&self) -> bool {
        self.rows >= SCAN_PAGE_ROWS || self.bytes >= SCAN_PAGE_BYTES
    }
}

/// Why a walk over consecutive keys has ended.
enum WalkEnd {
    /// The scan continues after this position.
    At(CursorPosition),
    CollectorFull,
    EndOfRange,
}

/// The result of [`Scan::collect`].
pub(super) struct Collected<C> {
    pub(super) collector: C,
    /// Whether the range has key-values for which the collector had no capacity.
    pub(super) has_more: bool,
}

impl Scan {
    /// Reads the next page. Blocks on the disk.
    pub(super) fn read_page(&mut self, collector: &mut impl Collector) -> storage::Result<PageEnd> {
        let mut usage = PageUsage::default();

        // Each skipped prefix ends one walk. The next one begins after it, on the same budget.
        loop {
            let position = match self.walk(collector, &mut usage)? {
                WalkEnd::At(position) => position,
                WalkEnd::CollectorFull => return Ok(PageEnd::CollectorFull),
                WalkEnd::EndOfRange => return Ok(PageEnd::EndOfRange),
            };

            let Some(rest) = position.rest(&self.rest, self.options.reverse) else {
                return Ok(PageEnd::EndOfRange);
            };
            self.rest = rest;
            if usage.is_over_budget() {
                return Ok(PageEnd::BudgetUsed);
            }
        }
    }

    /// Passes consecutive keys to `collector`, until it interrupts or the budget is used up.
    fn walk(
        &self,
        collector: &mut impl Collector,
        usage: &mut PageUsage,
    ) -> storage::Result<WalkEnd> {
        let ScanOptions { reverse, skip_locks, keys_only } = self.options;
        let direction = if reverse { Direction::Reverse } else { Direction::Forward };

        let mut end = WalkEnd::EndOfRange;
        let _ = self.view.walk(&self.rest, self.at, direction, |walked| {
            // A key that is absent at this revision still takes time.
            let key = walked.key;
            usage.rows += 1;
            usage.bytes += key.len();

            let mut flow = Flow::Continue;
            if let Some(mut found) = walked.key_value(self.expired_upto)? {
                if keys_only {
                    found.value.clear();
                }
                usage.bytes += found.value.size();
                if !(skip_locks && found.is_lock_key()) {
                    flow = collector.take(&found)?;
                }
            }

            end = match flow {
                Flow::Continue if !usage.is_over_budget() => return Ok(ControlFlow::Continue(())),
                Flow::Continue => WalkEnd::At(CursorPosition::Key(Bytes::copy_from_slice(key))),
                Flow::Skip(prefix) => WalkEnd::At(CursorPosition::Child(prefix)),
                Flow::Full => WalkEnd::CollectorFull,
            };
            Ok(ControlFlow::Break(()))
        })?;
        Ok(end)
    }

    /// Reads until `collector` is full or the range ends.
    ///
    /// Cancel safe: the read of the current page ends by itself.
    pub(super) async fn collect<C: Collector + Send + 'static>(
        self,
        mut collector: C,
        threads: &ScanPool,
        deadline: Deadline,
    ) -> Result<Collected<C>, Error> {
        let mut scan = self;
        loop {
            deadline.check()?;

            // The scan and the collector move to the pool's thread for one page, and back.
            let read = move || {
                let end = scan.read_page(&mut collector)?;
                Ok::<_, Error>((scan, collector, end))
            };
            let end;
            (scan, collector, end) = threads.run(read).await?;

            if end != PageEnd::BudgetUsed {
                return Ok(Collected { collector, has_more: end == PageEnd::CollectorFull });
            }
        }
    }
}

/// Counts keys.
pub(super) struct KeyCount(pub(super) u64);

impl Collector for KeyCount {
    fn take(&mut self, _: &KeyValueRef<'_>) -> storage::Result<Flow> {
        self.0 += 1;
        Ok(Flow::Continue)
    }
}

/// How much more a result may hold.
#[derive(Clone, Copy)]
pub(super) struct Capacity {
    pub(super) items: usize,
    pub(super) bytes: usize,
}

impl Capacity {
    /// Reserves one item of `bytes`, and returns whether it fits. The first item may have any size.
    fn reserve(&mut self, bytes: usize, is_first: bool) -> bool {
        let bytes_fit = is_first || bytes <= self.bytes;
        if self.items == 0 || !bytes_fit {
            return false;
        }

        self.items -= 1;
        self.bytes = self.bytes.saturating_sub(bytes);
        true
    }
}

/// Collects key-values.
pub(super) struct KeyValues {
    pub(super) items: Vec<KeyValue>,
    pub(super) capacity: Capacity,
}

impl Collector for KeyValues {
    fn take(&mut self, found: &KeyValueRef<'_>) -> storage::Result<Flow> {
        let bytes = found.key.len() + found.value.size();
        if !self.capacity.reserve(bytes, self.items.is_empty()) {
            return Ok(Flow::Full);
        }

        self.items.push(found.read()?);
        Ok(Flow::Continue)
    }
}

/// Collects the content of a folder: key-values, and the folders in it.
pub(super) struct FolderCollector {
    /// The common prefix of its keys.
    pub(super) prefix: Bytes,
    /// At least one byte.
    pub(super) delimiter: Bytes,
    pub(super) items: Vec<KeyValue>,
    pub(super) children: Vec<Child>,
    /// The last item or child.
    pub(super) last: Option<CursorPosition>,
    pub(super) capacity: Capacity,
}

impl FolderCollector {
    /// Returns the length of the child's prefix in `key`; `None` when the key is directly in the
    /// folder.
    fn child_prefix_len(&self, key: &[u8]) -> Option<usize> {
        let name = key.get(self.prefix.len()..)?;
        let at = name.windows(self.delimiter.len()).position(|window| window == self.delimiter)?;
        Some(self.prefix.len() + at + self.delimiter.len())
    }

    /// Counts a key of the child with `prefix`.
    fn take_in_child(&mut self, prefix: &[u8]) -> Flow {
        // The keys of a child are adjacent, so the child is either the last entry or a new one.
        let is_known = matches!(&self.last, Some(CursorPosition::Child(last)) if last == prefix);
        if !is_known {
            if !self.capacity.reserve(prefix.len(), self.last.is_none()) {
                return Flow::Full;
            }
            let prefix = Bytes::copy_from_slice(prefix);
            self.last = Some(CursorPosition::Child(prefix.clone()));
            self.children.push(Child { prefix, count: 0 });
        }

        let Some(child) = self.children.last_mut() else { return Flow::Continue };
        child.count += 1;
        if child.count >= Child::COUNT_MAX {
            Flow::Skip(child.prefix.clone())
        } else {
            Flow::Continue
        }
    }
}

impl Collector for FolderCollector {
    fn take(&mut self, found: &KeyValueRef<'_>) -> storage::Result<Flow> {
        if let Some(len) = self.child_prefix_len(found.key) {
            return Ok(self.take_in_child(&found.key[..len]));
        }

        let bytes = found.key.len() + found.value.size();
        if !self.capacity.reserve(bytes, self.last.is_none()) {
            return Ok(Flow::Full);
        }

        let key_value = found.read()?;
        self.last = Some(CursorPosition::Key(key_value.key.clone()));
        self.items.push(key_value);
        Ok(Flow::Continue)
    }
}
