//! Reads at earlier revisions, and the versions of a key.
//!
//! A key at revision R is its row in `kv`, unless that is newer than R. In that case its rows next
//! to R enclose the version ([`neighbors`]). A range at R merges `kv` and `history`, in either
//! direction ([`walk`]). Where versions are stored is described in [`kv`](crate::machine::kv).
//!
//! * Reads are correct from the compacted revision up to that of the view, because compaction
//!   deletes only versions that were superseded at or before the compacted revision.
//! * At the view's own revision, `history` is not read.
//! * A key takes a few searches and at most seven inlined versions, however many versions it has.
//! * The history of a key depends only on the log and the compacted revision: rows that are
//!   compacted but not swept yet are skipped.

mod neighbors;
mod walk;

use super::view::View;
use crate::machine::rows::{self, Value, VersionRow};
use crate::storage::{Direction, Result, Table, break_if};
use crate::types::{KeyRange, KeyValue, Revision};
use bytes::Bytes;
use neighbors::{KeyEvent, NEVER, Neighbors, VersionNumbers};
use std::ops::ControlFlow;

impl View {
    /// Reads a key at revision `at`, which must be neither compacted nor in the future.
    pub fn get_at(&self, key: &[u8], at: Revision) -> Result<Option<KeyValue>> {
        let key = Bytes::copy_from_slice(key);
        let version = self.version_at(&key, at)?;
        version.map(|version| self.key_value(key, &version)).transpose()
    }

    /// Reads the version of a key at revision `at`, which must be neither compacted nor in the
    /// future.
    pub(crate) fn version_at(&self, key: &Bytes, at: Revision) -> Result<Option<VersionRow>> {
        if at >= self.revision() {
            return self.report_error(self.current_version(key));
        }

        let event = self.report_error(self.last_change(key, at))?;
        Ok(event.and_then(|event| event.version))
    }

    /// Reads the current version of `key` if it is in memory. `None` means that it is not, and
    /// `Some(Ok(None))` that the key is known to be absent.
    pub(crate) fn cached_version(&self, key: &[u8]) -> Option<Result<Option<VersionRow>>> {
        let row = self.state_version.layers().cached(Table::Kv, key)?;
        Some(self.report_error(row.and_then(decode_version)))
    }

    /// Reads the value of `version` if it is in memory.
    pub(crate) fn cached_value(&self, version: &VersionRow) -> Option<Result<Bytes>> {
        match &version.value {
            Value::Inline(bytes) => Some(Ok(bytes.clone())),
            Value::Separate(reference) => {
                // A value that is missing is left to the blocking read, which reports it.
                let layers = self.state_version.layers();
                let row = layers.cached(Table::Values, &reference.id.to_be_bytes())?;
                self.report_error(row).transpose()
            }
        }
    }

    /// Reads the version of `key` in `kv`.
    fn current_version(&self, key: &Bytes) -> Result<Option<VersionRow>> {
        decode_version(self.row(Table::Kv, key)?)
    }

    /// Reads the last change of `key` up to revision `at`.
    fn last_change(&self, key: &Bytes, at: Revision) -> Result<Option<KeyEvent>> {
        match self.current_version(key)? {
            Some(current) if current.mod_revision <= at => Ok(Some(KeyEvent::stored(current))),
            current => {
                let current = current.as_ref().map(VersionNumbers::of);
                Neighbors::of(self, key, at)?.last_change(self, key, current, at)
            }
        }
    }

    /// Returns the first revision after `after` that has changed `key`. `after` must not be below
    /// the swept revision.
    pub(crate) fn next_change(&self, key: &Bytes, after: Revision) -> Result<Option<Revision>> {
        self.report_error(self.find_next_change(key, after))
    }

    fn find_next_change(&self, key: &Bytes, after: Revision) -> Result<Option<Revision>> {
        match self.current_version(key)? {
            Some(current) if current.mod_revision <= after => Ok(None),
            current => {
                let current = current.as_ref().map(VersionNumbers::of);
                Neighbors::of(self, key, after)?.next_change(self, key, current, after)
            }
        }
    }

    /// Reads the first key-values of `range`.
    #[cfg(any(test, feature = "testing"))]
    pub fn page(
        &self,
        range: &KeyRange,
        items_max: usize,
        bytes_max: usize,
    ) -> Result<Vec<KeyValue>> {
        self.page_at(range, self.revision(), super::NONE_EXPIRED, items_max, bytes_max)
    }

    /// Reads the key-values of `range` at revision `at` in key order, at most `items_max` of them
    /// and, after the first, none that would exceed `bytes_max` (keys and values). Skips the keys
    /// that are due at `expired_upto`.
    pub(crate) fn page_at(
        &self,
        range: &KeyRange,
        at: Revision,
        expired_upto: u64,
        items_max: usize,
        bytes_max: usize,
    ) -> Result<Vec<KeyValue>> {
        let mut page = Vec::new();
        let mut bytes_left = bytes_max;

        let _ = self.walk(range, at, Direction::Forward, |walked| {
            let Some(found) = walked.key_value(expired_upto)? else {
                return Ok(ControlFlow::Continue(()));
            };

            let bytes = found.key.len() + found.value.size();
            let is_full = page.len() == items_max || (bytes > bytes_left && !page.is_empty());
            if !is_full {
                bytes_left = bytes_left.saturating_sub(bytes);
                page.push(found.read()?);
            }
            Ok(break_if(is_full))
        })?;
        Ok(page)
    }

    /// Reads the versions of `key` that are older than `below` (all of them if `None`), newest
    /// first. Each item is a revision that changed the key, with the version after it, or `None` if
    /// it removed the key.
    ///
    /// These are the changes after the compacted revision, and the version that was current at the
    /// compacted revision. If the key was absent there, its tombstone is omitted.
    pub fn history(
        &self,
        key: &[u8],
        below: Option<Revision>,
    ) -> Result<impl Iterator<Item = Result<(Revision, Option<VersionRow>)>> + Send + use<'_>> {
        let key = Bytes::copy_from_slice(key);
        let below = below.unwrap_or(NEVER);

        // Start no lower than the compacted revision, to find the version that was current there.
        let start = Revision(below.0.saturating_sub(1)).max(self.compacted_revision());

        let mut events = KeyEvents { view: self, key, below, next: Some(start) };
        Ok(std::iter::from_fn(move || events.next_event().transpose()))
    }
}

/// Goes back through the changes of one key: see [`View::history`].
struct KeyEvents<'a> {
    view: &'a View,
    key: Bytes,
    /// Only changes before this revision are returned.
    below: Revision,
    /// The revision at which the key is read next; `None` at the end, and after an error.
    next: Option<Revision>,
}

impl KeyEvents<'_> {
    /// Returns the next older revision that changed the key, with the version that it stored.
    fn next_event(&mut self) -> Result<Option<(Revision, Option<VersionRow>)>> {
        let Some(at) = self.next.take() else { return Ok(None) };
        let event = self.view.report_error(self.view.last_change(&self.key, at))?;
        let Some(KeyEvent { revision, version }) = event else { return Ok(None) };

        let is_oldest = revision <= self.view.compacted_revision();
        if !is_oldest {
            self.next = Some(Revision(revision.0 - 1));
        }

        // The first read is at the compacted revision or later, so it may find too new a change.
        let is_too_new = revision >= self.below;
        let is_compacted_tombstone = is_oldest && version.is_none();
        if is_too_new || is_compacted_tombstone {
            return Ok(None);
        }
        Ok(Some((revision, version)))
    }
}

/// Decodes the row of a version; `None` if there is no row, or it is a tombstone.
fn decode_version(row: Option<Bytes>) -> Result<Option<VersionRow>> {
    row.map_or(Ok(None), |row| rows::decode_history(&row))
}

#[cfg(test)]
mod tests;
