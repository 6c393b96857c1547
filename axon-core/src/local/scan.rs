//! Scans: read ranges in bounded steps.
//!
//! A range may be huge, and most of its keys may be absent at the requested revision. So it is read in
//! steps of a bounded number of rows and bytes, each on a thread that may block. Between steps the
//! deadline is checked, and other tasks run. A [`Collector`] decides what becomes of the key-values.

use crate::error::Error;
use crate::machine::rows::Version;
use crate::mvcc::View;
use crate::runtime::ScanPool;
use crate::storage;
use crate::store::cursor::CursorPosition;
use crate::store::{Child, Deadline};
use crate::types::{KeyRange, KeyValue, Revision};
use bytes::Bytes;
use std::collections::VecDeque;

/// The limits of a step: a few milliseconds of a thread.
const STEP_ROWS: usize = 1_000;
const STEP_BYTES: usize = 1 << 20;

/// Receives the key-values of a scan.
pub(super) trait Collector: Send + 'static {
    /// Reports whether it reads no values.
    fn keys_only(&self) -> bool;

    /// Takes a key of `view`, and returns how to continue.
    fn take(&mut self, view: &View, key: Bytes, version: &Version) -> storage::Result<Flow>;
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

/// Why a step ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StepEnd {
    /// Its budget is used up.
    More,
    /// The collector is full, and there is at least one more key-value.
    Full,
    /// The range has no more keys.
    End,
}

/// A scan of a range at one revision.
pub(super) struct Scan {
    pub(super) view: View,
    pub(super) at: Revision,
    /// The part of the range that is left to read.
    pub(super) rest: KeyRange,
    pub(super) reverse: bool,
}

impl Scan {
    /// Reads the next step. Blocks on the disk.
    pub(super) fn step(&mut self, collector: &mut impl Collector) -> storage::Result<StepEnd> {
        let keys_only = collector.keys_only();
        let mut rows = 0;
        let mut bytes = 0;

        loop {
            let mut spent = false;
            let mut left_at = None;
            for found in self.view.walk(&self.rest, self.at, self.reverse)? {
                let (key, version) = found?;
                rows += 1;
                bytes +=
                    version.as_ref().map_or(key.len(), |version| size(&key, version, keys_only));
                spent = rows >= STEP_ROWS || bytes >= STEP_BYTES;
                let last = spent.then(|| CursorPosition::Key(key.clone()));

                let flow = match &version {
                    Some(version) => collector.take(&self.view, key, version)?,
                    None => Flow::Continue,
                };
                left_at = match flow {
                    Flow::Continue => last,
                    Flow::Skip(prefix) => Some(CursorPosition::Child(prefix)),
                    Flow::Full => return Ok(StepEnd::Full),
                };
                if left_at.is_some() {
                    break;
                }
            }
            let rest = left_at.and_then(|place| place.rest(&self.rest, self.reverse));
            let Some(rest) = rest else { return Ok(StepEnd::End) };
            self.rest = rest;
            if spent {
                return Ok(StepEnd::More);
            }
        }
    }

    /// Reads until `collector` is full or the range ends; returns it, and whether there are more key-values.
    ///
    /// Cancel safe: the current step ends by itself.
    pub(super) async fn collect<C: Collector>(
        mut self,
        mut collector: C,
        threads: &ScanPool,
        deadline: Deadline,
    ) -> Result<(C, bool), Error> {
        let mut step = StepEnd::More;
        while step == StepEnd::More {
            deadline.check()?;
            let mut scan = self;
            (self, collector, step) = threads
                .run(move || {
                    let step = scan.step(&mut collector)?;
                    Ok::<_, Error>((scan, collector, step))
                })
                .await?;
        }
        Ok((collector, step == StepEnd::Full))
    }
}

/// Collects keys with the lengths of their values.
#[derive(Default)]
pub(super) struct ValueSizes(pub(super) VecDeque<(Bytes, usize)>);

impl Collector for ValueSizes {
    fn keys_only(&self) -> bool {
        true
    }

    fn take(&mut self, _: &View, key: Bytes, version: &Version) -> storage::Result<Flow> {
        self.0.push_back((key, version.value.size()));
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
    /// Reserves one item of `bytes`. The first one fits whatever its size.
    fn reserve(&mut self, bytes: usize, is_first: bool) -> bool {
        if self.items == 0 || (bytes > self.bytes && !is_first) {
            return false;
        }
        self.items -= 1;
        self.bytes = self.bytes.saturating_sub(bytes);
        true
    }
}

/// Returns the bytes of a key-value, with or without the value.
fn size(key: &[u8], version: &Version, keys_only: bool) -> usize {
    if keys_only { key.len() } else { key.len() + version.value.size() }
}

/// Combines a key with its version, with or without the value.
fn key_value(
    view: &View,
    key: Bytes,
    version: &Version,
    keys_only: bool,
) -> storage::Result<KeyValue> {
    if keys_only { Ok(version.key_value(key, Bytes::new())) } else { view.key_value(key, version) }
}

/// Collects key-values.
pub(super) struct KeyValues {
    pub(super) items: Vec<KeyValue>,
    pub(super) capacity: Capacity,
    pub(super) keys_only: bool,
}

impl Collector for KeyValues {
    fn keys_only(&self) -> bool {
        self.keys_only
    }

    fn take(&mut self, view: &View, key: Bytes, version: &Version) -> storage::Result<Flow> {
        if !self.capacity.reserve(size(&key, version, self.keys_only), self.items.is_empty()) {
            return Ok(Flow::Full);
        }
        self.items.push(key_value(view, key, version, self.keys_only)?);
        Ok(Flow::Continue)
    }
}

/// Collects the content of a folder: key-values, and the folders in it.
pub(super) struct Folder {
    /// The common prefix of its keys.
    pub(super) prefix: Bytes,
    /// At least one byte.
    pub(super) delimiter: Bytes,
    pub(super) items: Vec<KeyValue>,
    pub(super) children: Vec<Child>,
    /// The last item or child.
    pub(super) last: Option<CursorPosition>,
    pub(super) capacity: Capacity,
    pub(super) keys_only: bool,
}

impl Folder {
    /// Returns the length of the child's prefix in `key`; `None` when the key is directly in the
    /// folder.
    fn child(&self, key: &[u8]) -> Option<usize> {
        let (begin, len) = (self.prefix.len(), self.delimiter.len());
        let rest = key.get(begin..)?;
        let found = rest.windows(len).position(|window| window == self.delimiter)?;
        Some(begin + found + len)
    }

    /// Counts a key of the child with `prefix`.
    fn take_in_child(&mut self, prefix: &[u8]) -> Flow {
        // The keys of a child are adjacent.
        let is_last = matches!(&self.last, Some(CursorPosition::Child(last)) if last == prefix);
        if !is_last {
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

impl Collector for Folder {
    fn keys_only(&self) -> bool {
        self.keys_only
    }

    fn take(&mut self, view: &View, key: Bytes, version: &Version) -> storage::Result<Flow> {
        if let Some(len) = self.child(&key) {
            return Ok(self.take_in_child(&key[..len]));
        }

        if !self.capacity.reserve(size(&key, version, self.keys_only), self.last.is_none()) {
            return Ok(Flow::Full);
        }
        self.last = Some(CursorPosition::Key(key.clone()));
        self.items.push(key_value(view, key, version, self.keys_only)?);
        Ok(Flow::Continue)
    }
}
