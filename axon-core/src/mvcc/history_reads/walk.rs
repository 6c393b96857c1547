//! Walks over the keys of a range at a revision, by merging a scan of `kv` with one of `history`.
//!
//! `history` has the keys that were removed since the revision, and leads to the earlier versions
//! of those that were changed. At the view's own revision it is not needed.

use super::neighbours::{HistoryRange, NEVER, Neighbours, history_key};
use crate::machine::rows::{self, VersionRow};
use crate::mvcc::memtable::as_slice;
use crate::mvcc::view::View;
use crate::storage::merge::{KeyRow, Merge};
use crate::storage::{Direction, Result, Row, Rows, Table};
use crate::types::{KeyRange, Revision};
use bytes::{Bytes, BytesMut};
use std::cmp::Ordering;
use std::ops::Bound;

/// The most rows of one key that are skipped one by one, before a search skips the rest. A skip is
/// several times cheaper than a search, and most keys have few versions.
const SKIPS_MAX: u32 = 8;

/// The longest bound of a client that a scan copies for each key.
const BOUND_BYTES_MAX: usize = 4 << 10;

/// A key with its version at the revision of a walk; `None` if it was absent.
pub(crate) type KeyAtRevision = (Bytes, Option<VersionRow>);

/// The keys of a range at one revision. Ends after the first error.
pub(crate) struct Walk<'a> {
    view: &'a View,
    at: Revision,
    kv: Merge<'a>,
    /// The next row of `kv`, once it was read.
    head: Option<KeyRow>,
    /// `None` at the view's own revision.
    history: Option<HistoryScan<'a>>,
    /// A buffer for the escaped key of `head`.
    escaped: BytesMut,
}

/// The rows of one key that a walk has passed.
struct KeyRows {
    key: Bytes,
    /// Its version in `kv`.
    current: Option<VersionRow>,
    /// `None` if `current` is the version at the revision of the walk.
    neighbours: Option<Neighbours>,
}

impl<'a> Walk<'a> {
    pub(super) fn open(
        view: &'a View,
        range: &KeyRange,
        at: Revision,
        direction: Direction,
    ) -> Result<Self> {
        let layers = view.state_version.layers();
        let kv = layers.scan(Table::Kv, as_slice(&range.start), as_slice(&range.end), direction)?;

        let history = if at < view.revision() {
            Some(HistoryScan::open(view, range, at, direction)?)
        } else {
            None
        };
        Ok(Self { view, at, kv, head: None, history, escaped: BytesMut::new() })
    }

    /// Returns the next key, and whether it existed. That is cheaper than finding its version.
    pub(crate) fn next_existence(&mut self) -> Result<Option<(Bytes, bool)>> {
        let next = self.read_existence();
        self.view.report_error(next)
    }

    fn read_existence(&mut self) -> Result<Option<(Bytes, bool)>> {
        let Some(KeyRows { key, current, neighbours }) = self.next_rows()? else { return Ok(None) };

        let existed = match neighbours {
            Some(neighbours) => neighbours.existed(current, self.at)?,
            None => current.is_some(),
        };
        Ok(Some((key, existed)))
    }

    /// Returns the next key, and whether it has changed since the revision of the walk.
    pub(crate) fn next_changed(&mut self) -> Result<Option<(Bytes, bool)>> {
        let next = self.view.report_error(self.next_rows())?;
        Ok(next.map(|KeyRows { key, current, neighbours }| {
            (key, neighbours.is_some_and(|found| current.is_some() || found.newer.is_some()))
        }))
    }

    fn read_version(&mut self) -> Result<Option<KeyAtRevision>> {
        let Some(KeyRows { key, current, neighbours }) = self.next_rows()? else { return Ok(None) };
        let Some(neighbours) = neighbours else { return Ok(Some((key, current))) };

        let event = neighbours.last_change(self.view, &key, current, self.at)?;
        Ok(Some((key, event.and_then(|event| event.version))))
    }

    /// Moves both scans past the next key, and returns its rows.
    fn next_rows(&mut self) -> Result<Option<KeyRows>> {
        let Self { at, kv, head, history, escaped, .. } = self;
        if head.is_none() {
            *head = kv.next().transpose()?;
        }

        let Some(history) = history else {
            let found = head.take().map(decode_current).transpose()?;
            return Ok(found.map(|(key, current)| KeyRows { key, current, neighbours: None }));
        };

        // `Less` if the next key is only in `kv`, `Greater` if it is only in `history`.
        let order = match (&*head, history.peek_escaped()?) {
            (None, None) => return Ok(None),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (Some((key, _)), Some(in_history)) => {
                escaped.clear();
                rows::put_escaped(escaped, key);
                let order = escaped.as_ref().cmp(in_history);
                if history.direction == Direction::Reverse { order.reverse() } else { order }
            }
        };
        let is_in_kv = order.is_le();
        let is_in_history = order.is_ge();

        let (key, current) = if is_in_kv && let Some(row) = head.take() {
            decode_current(row)?
        } else {
            (history.key()?, None)
        };

        // A current version that is old enough needs no history.
        if current.as_ref().is_some_and(|version| version.mod_revision <= *at) {
            if is_in_history {
                history.pass_key(Collect::Nothing)?;
            }
            return Ok(Some(KeyRows { key, current, neighbours: None }));
        }

        let neighbours = if is_in_history {
            history.pass_key(Collect::Neighbours)?
        } else {
            Neighbours::default()
        };
        Ok(Some(KeyRows { key, current, neighbours: Some(neighbours) }))
    }
}

impl Iterator for Walk<'_> {
    type Item = Result<KeyAtRevision>;

    fn next(&mut self) -> Option<Self::Item> {
        let next = self.read_version();
        self.view.report_error(next).transpose()
    }
}

fn decode_current((key, row): KeyRow) -> Result<KeyAtRevision> {
    let version = row.map(|row| rows::decode_version(&row)).transpose()?;
    Ok((key, version))
}

/// What a scan of `history` keeps of the rows that it passes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Collect {
    Nothing,
    Neighbours,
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
        Ok(Self { view, at, direction, range, rows, head: None })
    }

    /// Returns the escaped key of the next row.
    fn peek_escaped(&mut self) -> Result<Option<&[u8]>> {
        self.fill_head()?;

        let Some((encoded, _)) = &self.head else { return Ok(None) };
        let (escaped, _) = rows::split_history_key(encoded)?;
        Ok(Some(escaped))
    }

    fn fill_head(&mut self) -> Result<()> {
        if self.head.is_none() {
            self.head = self.rows.next().transpose()?;
        }
        Ok(())
    }

    /// Returns the key of the next row, which must have been peeked at.
    fn key(&self) -> Result<Bytes> {
        let encoded = self.head.as_ref().map(|(encoded, _)| encoded.as_ref());
        let (key, _) = rows::decode_history_key(encoded.unwrap_or_default())?;
        Ok(key)
    }

    /// Moves past all rows of the next key. Returns those next to the revision, if they are
    /// collected.
    fn pass_key(&mut self, collect: Collect) -> Result<Neighbours> {
        let mut found = Neighbours::default();
        let Some((encoded, _)) = &self.head else { return Ok(found) };
        let (escaped, _) = rows::split_history_key(encoded)?;
        let escaped = encoded.slice(..escaped.len());

        let mut is_collecting = collect == Collect::Neighbours;
        for _ in 0..SKIPS_MAX {
            let next = self.head.take_if(|(encoded, _)| belongs_to(encoded, &escaped));
            let Some((encoded, row)) = next else { return Ok(found) };
            let (_, revision) = rows::split_history_key(&encoded)?;

            if is_collecting {
                let is_older = revision <= self.at;
                let neighbour = if is_older { &mut found.older } else { &mut found.newer };
                *neighbour = Some((encoded, row));

                // Each row is nearer than the one before, up to the first one beyond the revision.
                let is_beyond =
                    if self.direction == Direction::Reverse { is_older } else { !is_older };
                is_collecting = !is_beyond;
            }
            self.fill_head()?;
        }

        // The key has many rows. Searches are cheaper than stepping over the rest.
        if self.head.as_ref().is_some_and(|(encoded, _)| belongs_to(encoded, &escaped)) {
            if is_collecting {
                found = Neighbours::of_escaped(self.view, &escaped, self.at)?;
            }
            self.seek_past(&escaped)?;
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
