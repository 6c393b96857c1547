//! Finds the version that a key had at a revision, from its rows next to that revision.
//!
//! `history` has only some versions of a key. The others are inlined in `changes`, each in the row
//! of the revision that superseded it. So a read starts at the first newer version in `history` or
//! `kv`, and follows the inlined ones backwards. It ends at one that is old enough, or at the last
//! older row in `history`.

use super::decode_version;
use crate::machine::corrupt;
use crate::machine::rows::{self, VersionRow};
use crate::mvcc::memtable::as_slice;
use crate::mvcc::view::View;
use crate::storage::{Direction, Result, Row, Rows, Table};
use crate::types::Revision;
use bytes::{Bytes, BytesMut};
use std::ops::Bound;

/// Higher than any revision.
pub(super) const NEVER: Revision = Revision(u64::MAX);

/// A revision that changed a key.
pub(super) struct KeyEvent {
    pub revision: Revision,
    /// The version that it stored; `None` if it removed the key.
    pub version: Option<VersionRow>,
}

impl KeyEvent {
    /// Returns the event that stored `version`.
    pub(super) fn stored(version: VersionRow) -> Self {
        Self { revision: version.mod_revision, version: Some(version) }
    }

    /// Decodes a row of `history`, if there is one.
    fn decode(row: Option<&Row>) -> Result<Option<Self>> {
        let Some((history_key, row)) = row else { return Ok(None) };
        let (_, revision) = rows::split_history_key(history_key)?;
        Ok(Some(Self { revision, version: rows::decode_history(row)? }))
    }
}

/// What is needed of a version to find the one before it.
#[derive(Clone, Copy)]
pub(super) struct VersionNumbers {
    create_revision: Revision,
    mod_revision: Revision,
    version: u64,
}

impl VersionNumbers {
    pub(super) const fn of<B>(row: &VersionRow<B>) -> Self {
        let VersionRow { create_revision, mod_revision, version, .. } = *row;
        Self { create_revision, mod_revision, version }
    }
}

/// The rows of a key in `history` that are next to a revision.
///
/// Its methods also take the `current` version of the key, which must be absent or newer than that
/// revision.
#[derive(Default)]
pub(super) struct Neighbors {
    /// The last row at or before the revision.
    pub older: Option<Row>,
    /// The first row after the revision.
    pub newer: Option<Row>,
}

impl Neighbors {
    /// Searches `history` for the rows of `key` next to `at`.
    pub(super) fn of(view: &View, key: &[u8], at: Revision) -> Result<Self> {
        let mut escaped = BytesMut::new();
        rows::put_escaped(&mut escaped, key);
        Self::of_escaped(view, &escaped, at)
    }

    /// Like [`of`](Self::of), for a key that is escaped already.
    pub(super) fn of_escaped(view: &View, escaped: &[u8], at: Revision) -> Result<Self> {
        let at = history_key(escaped, at);
        let up_to = HistoryRange {
            start: Bound::Included(history_key(escaped, Revision(0))),
            end: Bound::Included(at.clone()),
        };
        let after = HistoryRange {
            start: Bound::Excluded(at),
            end: Bound::Included(history_key(escaped, NEVER)),
        };

        Ok(Self { older: up_to.last_row(view)?, newer: after.first_row(view)? })
    }

    /// Returns the last change of `key` up to `at`.
    pub(super) fn last_change(
        &self,
        view: &View,
        key: &[u8],
        current: Option<VersionNumbers>,
        at: Revision,
    ) -> Result<Option<KeyEvent>> {
        let chain_end = self.chain_end(current, at)?;
        let older = KeyEvent::decode(self.older.as_ref())?;
        let Some(mut version) = chain_end else { return Ok(older) };

        // A version that follows the row in `history` has no inlined copy of it.
        while !supersedes(version, older.as_ref()) {
            let previous = read_inlined(view, key, version.mod_revision)?;
            if previous.mod_revision <= at {
                return Ok(Some(KeyEvent::stored(previous)));
            }
            version = VersionNumbers::of(&previous);
        }
        Ok(older)
    }

    /// Reports whether the key existed at `at`. Unlike finding its version, that reads no row.
    pub(super) fn existed(&self, current: Option<VersionNumbers>, at: Revision) -> Result<bool> {
        if self.chain_end(current, at)?.is_some() {
            return Ok(true);
        }

        let older = KeyEvent::decode(self.older.as_ref())?;
        Ok(older.is_some_and(|event| event.version.is_some()))
    }

    /// Returns the first revision after `at` that has changed `key`.
    pub(super) fn next_change(
        &self,
        view: &View,
        key: &[u8],
        current: Option<VersionNumbers>,
        at: Revision,
    ) -> Result<Option<Revision>> {
        let older = KeyEvent::decode(self.older.as_ref())?;

        // This cannot use `chain_end`, which returns `None` if the key was removed or created after
        // `at`. Here, that removal or creation is the result.
        let first_not_inlined = match KeyEvent::decode(self.newer.as_ref())? {
            // The version before a tombstone is never inlined, so nothing lies in between.
            Some(KeyEvent { revision, version: None }) => return Ok(Some(revision)),
            Some(newer) => newer.version.as_ref().map(VersionNumbers::of),
            None => current,
        };
        let Some(mut version) = first_not_inlined else { return Ok(None) };

        // The key was absent at `at`.
        if version.create_revision > at {
            return Ok(Some(version.create_revision));
        }

        // Go back to the first version after `at`.
        while !supersedes(version, older.as_ref()) {
            let previous = read_inlined(view, key, version.mod_revision)?;
            if previous.mod_revision <= at {
                break;
            }
            version = VersionNumbers::of(&previous);
        }
        Ok(Some(version.mod_revision))
    }

    /// Returns the first version after `at` that is not inlined. Returns `None` if the key was
    /// removed or created in between: then the version at `at` is not inlined either.
    fn chain_end(
        &self,
        current: Option<VersionNumbers>,
        at: Revision,
    ) -> Result<Option<VersionNumbers>> {
        let newer = match &self.newer {
            Some((_, row)) => rows::decode_history(row)?.as_ref().map(VersionNumbers::of),
            None => current,
        };
        Ok(newer.filter(|newer| newer.create_revision <= at))
    }
}

/// Reports whether `version` directly follows the version that `older` has stored.
fn supersedes(version: VersionNumbers, older: Option<&KeyEvent>) -> bool {
    let older = older.and_then(|event| event.version.as_ref());
    older.is_some_and(|older| older.version + 1 == version.version)
}

/// Reads the version of `key` that `revision` has superseded and inlined.
fn read_inlined(view: &View, key: &[u8], revision: Revision) -> Result<VersionRow> {
    let changes = match view.row(Table::Changes, &rows::number_key(revision.0))? {
        Some(row) => rows::decode_changes(&row)?,
        None => Vec::new(),
    };
    let change = changes.into_iter().find(|change| change.key == key);

    match decode_version(change.and_then(|change| change.superseded))? {
        Some(version) if version.mod_revision < revision => Ok(version),
        _ => {
            let key = key.escape_ascii();
            Err(corrupt("history", format_args!("{key} before revision {revision} is missing")))
        }
    }
}

/// Returns the history key of an escaped key.
pub(super) fn history_key(escaped: &[u8], revision: Revision) -> Bytes {
    [escaped, &revision.0.to_be_bytes()].concat().into()
}

/// A range of history keys.
pub(super) struct HistoryRange {
    pub start: Bound<Bytes>,
    pub end: Bound<Bytes>,
}

impl HistoryRange {
    /// Reads its rows, in ascending or descending order.
    pub(super) fn scan<'a>(&self, view: &'a View, direction: Direction) -> Result<Rows<'a>> {
        let layers = view.state_version.layers();
        let rows =
            layers.scan(Table::History, as_slice(&self.start), as_slice(&self.end), direction)?;
        Ok(Box::new(rows.present()))
    }

    pub(super) fn first_row(&self, view: &View) -> Result<Option<Row>> {
        self.scan(view, Direction::Forward)?.next().transpose()
    }

    pub(super) fn last_row(&self, view: &View) -> Result<Option<Row>> {
        self.scan(view, Direction::Reverse)?.next().transpose()
    }
}
