//! Walks over the keys of a range at a revision, by merging a scan of `kv` with one of `history`.
//!
//! `history` has the keys that were removed since the revision, and leads to the earlier versions
//! of those that were changed. At the view's own revision it is not needed.

use super::neighbors::{HistoryRange, NEVER, Neighbors, VersionNumbers, history_key};
use crate::machine::rows::{self, VersionRow};
use crate::mvcc::KeyValueRef;
use crate::mvcc::memtable::as_slice;
use crate::mvcc::view::View;
use crate::storage::{Direction, Result, Row, Rows, Table};
use crate::types::{KeyRange, Revision};
use bytes::{Bytes, BytesMut};
use std::ops::{Bound, ControlFlow};

/// The most rows of one key that are skipped one by one, before a search skips the rest. A skip is
/// several times cheaper than a search, and most keys have few versions.
const SKIPS_MAX: u32 = 8;

/// The longest bound of a client that a scan copies for each key.
const BOUND_BYTES_MAX: usize = 4 << 10;

impl View {
    /// Passes the keys of `range` at revision `at` to `visitor`, until it fails or breaks. `at`
    /// must be neither compacted nor in the future.
    ///
    /// The walk includes absent keys that have rows, so that the visitor can bound its work.
    pub(crate) fn walk(
        &self,
        range: &KeyRange,
        at: Revision,
        direction: Direction,
        mut visitor: impl FnMut(&mut WalkedKey<'_>) -> Result<ControlFlow<()>>,
    ) -> Result<ControlFlow<()>> {
        let start = as_slice(&range.start);
        let end = as_slice(&range.end);
        let layers = self.state_version.layers();

        if at >= self.revision() {
            return self.report_error(layers.visit(
                Table::Kv,
                start,
                end,
                direction,
                |key, row| visitor(&mut WalkedKey::new(self, at, key, row)?),
            ));
        }

        let walked = HistoryScan::open(self, range, at, direction).and_then(|mut history| {
            let flow = layers.visit(Table::Kv, start, end, direction, |key, row| {
                history.visit_up_to(WalkedKey::new(self, at, key, row)?, &mut visitor)
            })?;
            if flow.is_break() { Ok(flow) } else { history.visit_removed(None, &mut visitor) }
        });
        self.report_error(walked)
    }
}

/// A key that a walk has reached. Its methods describe it at the revision of the walk.
pub(crate) struct WalkedKey<'a> {
    pub(crate) key: &'a [u8],
    view: &'a View,
    at: Revision,
    /// Its version in `kv`.
    current: Option<VersionRow<&'a [u8]>>,
    /// `None` if `current` is the version at the revision of the walk.
    neighbors: Option<Neighbors>,
    /// The older version, once it was read.
    older: Option<VersionRow>,
}

impl<'a> WalkedKey<'a> {
    fn new(view: &'a View, at: Revision, key: &'a [u8], row: Option<&'a [u8]>) -> Result<Self> {
        let current = row.map(|row| rows::decode_version(&row)).transpose()?;
        Ok(Self { key, view, at, current, neighbors: None, older: None })
    }

    /// Reports whether the key existed. That is cheaper than finding its version.
    pub(crate) fn existed(&self) -> Result<bool> {
        match &self.neighbors {
            Some(neighbors) => neighbors.existed(self.current_numbers(), self.at),
            None => Ok(self.current.is_some()),
        }
    }

    /// Reports whether the key has changed since.
    pub(crate) fn has_changed(&self) -> bool {
        let Some(neighbors) = &self.neighbors else { return false };
        self.current.is_some() || neighbors.newer.is_some()
    }

    /// Returns the key with its version; `None` if it was absent, or is due at `expired_upto`.
    pub(crate) fn key_value(&mut self, expired_upto: u64) -> Result<Option<KeyValueRef<'_>>> {
        let Self { key, view, at, .. } = *self;
        let Some(neighbors) = &self.neighbors else {
            let current = self.current.as_ref().filter(|current| !current.is_due(expired_upto));
            return Ok(current.map(|current| view.lend(key, current)));
        };

        let event = neighbors.last_change(view, key, self.current_numbers(), at)?;
        self.older = event.and_then(|event| event.version);
        let older = self.older.as_ref().filter(|older| !older.is_due(expired_upto));
        Ok(older.map(|older| view.lend(key, &older.borrowed())))
    }

    fn current_numbers(&self) -> Option<VersionNumbers> {
        self.current.as_ref().map(VersionNumbers::of)
    }
}

/// What a scan of `history` keeps of the rows that it passes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Collect {
    Nothing,
    Neighbors,
}

/// The rows of `history` for a walk.
struct HistoryScan<'a> {
    view: &'a View,
    at: Revision,
    direction: Direction,
    /// The range that `rows` scans.
    range: HistoryRange,
    rows: Rows<'a>,
    /// The next row, once it was read.
    head: Option<Row>,
    /// A buffer for the escaped key of a row of `kv`.
    escaped: BytesMut,
}

impl<'a> HistoryScan<'a> {
    fn open(view: &'a View, keys: &KeyRange, at: Revision, direction: Direction) -> Result<Self> {
        // A bound includes or excludes all revisions of its key.
        let bound = |key: &Bound<Bytes>, if_included, if_excluded| match key {
            Bound::Included(key) => Bound::Included(rows::encode_history_key(key, if_included)),
            Bound::Excluded(key) => Bound::Excluded(rows::encode_history_key(key, if_excluded)),
            Bound::Unbounded => Bound::Unbounded,
        };
        let mut range = HistoryRange {
            start: bound(&keys.start, Revision(0), NEVER),
            end: bound(&keys.end, NEVER, Revision(0)),
        };

        // Each seek copies the bound that the scan moves towards. If that is long, the key of the
        // farthest row replaces it.
        if direction == Direction::Reverse {
            if is_long(&range.start)
                && let Some((first, _)) = range.first_row(view)?
            {
                range.start = Bound::Included(first);
            }
        } else if is_long(&range.end)
            && let Some((last, _)) = range.last_row(view)?
        {
            range.end = Bound::Included(last);
        }

        let rows = range.scan(view, direction)?;
        Ok(Self { view, at, direction, range, rows, head: None, escaped: BytesMut::new() })
    }

    /// Visits the removed keys before `walked`, which has a row in `kv`, and then that key.
    fn visit_up_to(
        &mut self,
        mut walked: WalkedKey<'_>,
        visitor: &mut impl FnMut(&mut WalkedKey<'_>) -> Result<ControlFlow<()>>,
    ) -> Result<ControlFlow<()>> {
        let mut escaped = std::mem::take(&mut self.escaped);
        escaped.clear();
        rows::put_escaped(&mut escaped, walked.key);
        if self.visit_removed(Some(&escaped), visitor)?.is_break() {
            return Ok(ControlFlow::Break(()));
        }

        // A current version that is old enough needs no history.
        let is_old = walked.current.as_ref().is_some_and(|current| current.mod_revision <= self.at);
        if is_old {
            self.pass_key(&escaped, Collect::Nothing)?;
        } else {
            walked.neighbors = Some(self.pass_key(&escaped, Collect::Neighbors)?);
        }

        self.escaped = escaped;
        visitor(&mut walked)
    }

    /// Visits the keys that are only in `history`: those before the escaped key `next`, or else
    /// all.
    fn visit_removed(
        &mut self,
        next: Option<&[u8]>,
        visitor: &mut impl FnMut(&mut WalkedKey<'_>) -> Result<ControlFlow<()>>,
    ) -> Result<ControlFlow<()>> {
        loop {
            self.fill_head()?;
            let Some((encoded, _)) = &self.head else { return Ok(ControlFlow::Continue(())) };
            let (escaped, _) = rows::split_history_key(encoded)?;
            if next.is_some_and(|next| self.direction.compare(escaped, next).is_ge()) {
                return Ok(ControlFlow::Continue(()));
            }

            let (key, _) = rows::decode_history_key(encoded)?;
            let escaped = encoded.slice_ref(escaped);
            let mut walked = WalkedKey::new(self.view, self.at, &key, None)?;
            walked.neighbors = Some(self.pass_key(&escaped, Collect::Neighbors)?);
            if visitor(&mut walked)?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
    }

    fn fill_head(&mut self) -> Result<()> {
        if self.head.is_none() {
            self.head = self.rows.next().transpose()?;
        }
        Ok(())
    }

    /// Moves past all rows of an escaped key, which is not after that of the next row. Returns
    /// those next to the revision, if they are collected.
    fn pass_key(&mut self, escaped: &[u8], collect: Collect) -> Result<Neighbors> {
        let mut found = Neighbors::default();
        let mut is_collecting = collect == Collect::Neighbors;
        for _ in 0..SKIPS_MAX {
            let next = self.head.take_if(|(encoded, _)| belongs_to(encoded, escaped));
            let Some((encoded, row)) = next else { return Ok(found) };
            let (_, revision) = rows::split_history_key(&encoded)?;

            if is_collecting {
                let is_older = revision <= self.at;
                let neighbor = if is_older { &mut found.older } else { &mut found.newer };
                *neighbor = Some((encoded, row));

                // Each row is nearer than the one before, up to the first one beyond the revision.
                let is_beyond =
                    if self.direction == Direction::Reverse { is_older } else { !is_older };
                is_collecting = !is_beyond;
            }
            self.fill_head()?;
        }

        // The key has many rows. Searches are cheaper than stepping over the rest.
        if self.head.as_ref().is_some_and(|(encoded, _)| belongs_to(encoded, escaped)) {
            if is_collecting {
                found = Neighbors::of_escaped(self.view, escaped, self.at)?;
            }
            self.seek_past(escaped)?;
        }
        Ok(found)
    }

    /// Starts the scan again after the last row of an escaped key.
    fn seek_past(&mut self, escaped: &[u8]) -> Result<()> {
        if self.direction == Direction::Reverse {
            self.range.end = Bound::Excluded(history_key(escaped, Revision(0)));
        } else {
            self.range.start = Bound::Excluded(history_key(escaped, NEVER));
        }

        self.head = None;
        self.rows = self.range.scan(self.view, self.direction)?;
        Ok(())
    }
}

fn is_long(bound: &Bound<Bytes>) -> bool {
    matches!(bound, Bound::Included(key) | Bound::Excluded(key) if key.len() > BOUND_BYTES_MAX)
}

/// Reports whether a history key belongs to an escaped key.
fn belongs_to(encoded: &[u8], escaped: &[u8]) -> bool {
    encoded.len() == escaped.len() + size_of::<u64>() && encoded.starts_with(escaped)
}
