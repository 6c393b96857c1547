//! Reads at earlier revisions, and the versions of a key.
//!
//! A key at revision R is its row in `kv`, if that is not younger than R. Otherwise its rows in `history` and `kv` next
//! to R enclose the version ([`Neighbours`]): it is the older one, or inlined in `changes` a few steps back from the
//! younger one (see [`kv`](crate::machine::kv)). A range at R merges `kv` and `history`, in either direction.
//!
//! * Reads are correct from the compacted revision to the view's: compaction deletes only versions that
//!   were superseded at or before the compacted revision.
//! * At the view's own revision `history` is not read.
//! * A key takes a few steps and a few searches, however many versions it has.
//! * The history of a key depends only on the log and the compacted revision: rows that are compacted
//!   but not swept yet are skipped.

use super::merge::Merge;
use super::view::View;
use crate::machine::corrupt;
use crate::machine::rows::{self, Value, Version};
use crate::storage::{Result, Row, Rows, Space};
use crate::types::{KeyRange, KeyValue, Revision};
use bytes::{Bytes, BytesMut};
use std::cmp::Ordering;
use std::ops::Bound;

/// Old versions of one key to skip one by one, before a search skips all of them. A step is several
/// times cheaper than a search, and most keys have few versions.
const STEPS_MAX: u32 = 8;

/// The longest bound of a client that a scan copies for each key.
const BOUND_BYTES_MAX: usize = 4 << 10;

/// Higher than any revision.
const NEVER: Revision = Revision(u64::MAX);

/// A key with its version at the revision of a walk; `None`: it was absent.
pub(crate) type KeyAtRevision = (Bytes, Option<Version>);

/// A revision that changed a key, with the version after it; `None`: it removed the key.
type KeyEvent = (Revision, Option<Version>);

impl View {
    /// Reads a key at revision `at`, which must be neither compacted nor in the future.
    pub fn get_at(&self, key: &[u8], at: Revision) -> Result<Option<KeyValue>> {
        let key = Bytes::copy_from_slice(key);
        let version = self.version_at(&key, at)?;
        version.map(|version| self.key_value(key, &version)).transpose()
    }

    /// Like [`get_at`](Self::get_at), but reads no separate value.
    pub(crate) fn version_at(&self, key: &Bytes, at: Revision) -> Result<Option<Version>> {
        let version = if at >= self.revision() {
            self.row(Space::Kv, key).and_then(decode_history)
        } else {
            self.last_change(key, at).map(|change| change?.1)
        };
        version.inspect_err(|error| self.faults.latch(error))
    }

    /// Like [`get_at`](Self::get_at), but returns `None` if the read could block on the disk.
    pub(crate) fn cached_at(&self, key: &[u8], at: Revision) -> Option<Result<Option<KeyValue>>> {
        if at < self.revision() {
            return None;
        }

        let found = self.cached(key)?;
        Some(found.inspect_err(|error| self.faults.latch(error)))
    }

    /// Reads the current key-value if its version and its value are in memory.
    fn cached(&self, key: &[u8]) -> Option<Result<Option<KeyValue>>> {
        let layers = self.moment.layers();
        let version = match layers.cached(Space::Kv, key)?.and_then(decode_history) {
            Ok(Some(version)) => version,
            Ok(None) => return Some(Ok(None)),
            Err(error) => return Some(Err(error)),
        };

        let value = match &version.value {
            Value::Inline(bytes) => Ok(bytes.clone()),
            Value::Separate(value) => {
                layers.cached(Space::Values, &value.id.to_be_bytes())?.transpose()?
            }
        };
        Some(value.map(|value| Some(version.key_value(Bytes::copy_from_slice(key), value))))
    }

    /// Reads the last change of `key` up to revision `at`.
    fn last_change(&self, key: &Bytes, at: Revision) -> Result<Option<KeyEvent>> {
        let current = decode_history(self.row(Space::Kv, key)?)?;
        if let Some(version) = current.as_ref().filter(|version| version.mod_revision <= at) {
            return Ok(Some((version.mod_revision, current)));
        }
        Neighbours::of(self, key, at)?.resolve(self, key, current, at)
    }

    /// Returns the first revision after `after` that has changed `key`. `after` must not be below
    /// the swept revision.
    pub(crate) fn next_change(&self, key: &Bytes, after: Revision) -> Result<Option<Revision>> {
        let find = || {
            let current = decode_history(self.row(Space::Kv, key)?)?;
            if current.as_ref().is_some_and(|version| version.mod_revision <= after) {
                return Ok(None);
            }
            Neighbours::of(self, key, after)?.next_change(self, key, current, after)
        };
        find().inspect_err(|error| self.faults.latch(error))
    }

    /// Reads the first key-values of `range`.
    #[cfg(any(test, feature = "testing"))]
    pub fn page(
        &self,
        range: &KeyRange,
        items_max: usize,
        bytes_max: usize,
    ) -> Result<Vec<KeyValue>> {
        self.page_at(range, self.revision(), items_max, bytes_max)
    }

    /// Reads the key-values of `range` at revision `at` in key order, at most `items_max` of them
    /// and, after the first, none that would exceed `bytes_max` (keys and values).
    pub(crate) fn page_at(
        &self,
        range: &KeyRange,
        at: Revision,
        items_max: usize,
        bytes_max: usize,
    ) -> Result<Vec<KeyValue>> {
        let mut page = Vec::new();
        let mut bytes_left = bytes_max;
        let mut walk = self.walk(range, at, false)?;

        while page.len() < items_max {
            let Some(next) = walk.next() else { break };
            let (key, Some(version)) = next? else { continue };

            let bytes = key.len() + version.value.size();
            if bytes > bytes_left && !page.is_empty() {
                break;
            }
            bytes_left = bytes_left.saturating_sub(bytes);
            page.push(self.key_value(key, &version)?);
        }
        Ok(page)
    }

    /// Reads the versions of `key` that are older than `below` (all of them when `None`), newest first:
    /// each revision that changed the key, with the version after it; `None`: it removed the key.
    ///
    /// These are the changes after the compacted revision, and the version that was current at the
    /// compacted revision. If the key was absent there, its tombstone is omitted.
    pub fn history(
        &self,
        key: &[u8],
        below: Option<Revision>,
    ) -> Result<impl Iterator<Item = Result<(Revision, Option<Version>)>> + Send + use<'_>> {
        let (key, compacted) = (Bytes::copy_from_slice(key), self.compacted_revision());
        let below = below.unwrap_or(NEVER);
        // To find the version that was current at the compacted revision, start no lower than there.
        let mut next = Some(Revision(below.0.saturating_sub(1)).max(compacted));
        Ok(std::iter::from_fn(move || {
            let change = self.last_change(&key, next.take()?);
            let change = change.inspect_err(|error| self.faults.latch(error));
            let (revision, version) = match change.transpose()? {
                Ok(change) => change,
                Err(error) => return Some(Err(error)),
            };
            next = (revision > compacted).then(|| Revision(revision.0 - 1));
            let is_shown = revision < below && (next.is_some() || version.is_some());
            is_shown.then_some(Ok((revision, version)))
        }))
    }

    /// Returns the keys of `range` at revision `at`, which must be neither compacted nor in the future.
    /// This includes absent keys, so that the caller can stop after any number of steps.
    pub(crate) fn walk(&self, range: &KeyRange, at: Revision, reverse: bool) -> Result<Walk<'_>> {
        let open = || {
            let (start, end) = (as_slice(&range.start), as_slice(&range.end));
            let current = self.moment.layers().scan(Space::Kv, start, end, reverse)?;
            let history =
                (at < self.revision()).then(|| HistoryScan::open(self, range, at, reverse));
            let escaped = BytesMut::new();
            Ok(Walk { view: self, current, head: None, history: history.transpose()?, escaped })
        };
        open().inspect_err(|error| self.faults.latch(error))
    }
}

fn as_slice(bound: &Bound<Bytes>) -> Bound<&[u8]> {
    bound.as_ref().map(AsRef::as_ref)
}

fn decode_history(row: Option<Bytes>) -> Result<Option<Version>> {
    row.map_or(Ok(None), |row| rows::history(&row))
}

/// The rows of a key in `history` that are next to a revision.
#[derive(Default)]
struct Neighbours {
    /// The last one at or before the revision.
    older: Option<Row>,
    /// The first one after it.
    younger: Option<Row>,
}

impl Neighbours {
    fn of(view: &View, key: &[u8], at: Revision) -> Result<Self> {
        let mut escaped = BytesMut::new();
        rows::put_escaped(&mut escaped, key);
        Self::search(view, &escaped, at)
    }

    fn search(view: &View, escaped: &[u8], at: Revision) -> Result<Self> {
        let [first, at, last] = [Revision(0), at, NEVER].map(|at| history_key(escaped, at));
        let nearest = |bounds, reverse| scan_history(view, &bounds, reverse)?.next().transpose();
        Ok(Self {
            older: nearest((Bound::Included(first), Bound::Included(at.clone())), true)?,
            younger: nearest((Bound::Excluded(at), Bound::Included(last)), false)?,
        })
    }

    /// Returns the next stored version after `at`, unless the key was removed or created in
    /// between. The versions before it may be inlined.
    fn later_version(&self, current: Option<Version>, at: Revision) -> Result<Option<Version>> {
        let younger = match &self.younger {
            Some((_, row)) => rows::history(row)?,
            None => current,
        };
        Ok(younger.filter(|younger| younger.create_revision <= at))
    }

    /// Returns the last change of `key` up to `at`. Its `current` version must be younger than that.
    fn resolve(
        self,
        view: &View,
        key: &[u8],
        current: Option<Version>,
        at: Revision,
    ) -> Result<Option<KeyEvent>> {
        let later = self.later_version(current, at)?;
        let older = decode_event(self.older)?;
        let Some(mut version) = later else { return Ok(older) };

        while version.mod_revision > at {
            if follows(&version, older.as_ref()) {
                return Ok(older);
            }
            version = inlined(view, key, version.mod_revision)?;
        }
        Ok(Some((version.mod_revision, Some(version))))
    }

    /// Like [`resolve`](Self::resolve), but only reports whether the key existed. That needs no
    /// further row.
    fn existed(self, current: Option<Version>, at: Revision) -> Result<bool> {
        if self.later_version(current, at)?.is_some() {
            return Ok(true);
        }
        Ok(matches!(decode_event(self.older)?, Some((_, Some(_)))))
    }

    /// Returns the first revision after `at` that has changed `key`. Its `current` version must be
    /// younger than that.
    fn next_change(
        self,
        view: &View,
        key: &[u8],
        current: Option<Version>,
        at: Revision,
    ) -> Result<Option<Revision>> {
        let older = decode_event(self.older)?;
        let mut version = match (decode_event(self.younger)?, current) {
            (Some((removed, None)), _) => return Ok(Some(removed)),
            (Some((_, Some(version))), _) | (None, Some(version)) => version,
            (None, None) => return Ok(None),
        };

        if version.create_revision > at {
            return Ok(Some(version.create_revision));
        }

        while !follows(&version, older.as_ref()) {
            let previous = inlined(view, key, version.mod_revision)?;
            if previous.mod_revision <= at {
                break;
            }
            version = previous;
        }
        Ok(Some(version.mod_revision))
    }
}

fn decode_event(row: Option<Row>) -> Result<Option<KeyEvent>> {
    let Some((encoded, row)) = row else { return Ok(None) };
    Ok(Some((rows::split_history_key(&encoded)?.1, rows::history(&row)?)))
}

/// Reports whether `version` has superseded the `older` one.
fn follows(version: &Version, older: Option<&KeyEvent>) -> bool {
    matches!(older, Some((_, Some(older))) if older.version + 1 == version.version)
}

/// Reads the version of `key` that `revision` has superseded and inlined.
fn inlined(view: &View, key: &[u8], revision: Revision) -> Result<Version> {
    let row = view.row(Space::Changes, &rows::number_key(revision.0))?;
    let changes = row.map_or(Ok(Vec::new()), |row| rows::changes(&row))?;
    let change = changes.into_iter().find(|change| change.key == key);
    let version = decode_history(change.and_then(|change| change.superseded))?;
    version.filter(|version| version.mod_revision < revision).ok_or_else(|| {
        let key = key.escape_ascii();
        corrupt("history", format_args!("{key} before revision {revision} is missing"))
    })
}

/// Returns the history key of an escaped key.
fn history_key(escaped: &[u8], revision: Revision) -> Bytes {
    [escaped, &revision.0.to_be_bytes()].concat().into()
}

/// The keys of a range at one revision. Ends after the first error.
pub(crate) struct Walk<'a> {
    view: &'a View,
    current: Merge<'a>,
    /// The next row of `kv`, once it was read.
    head: Option<(Bytes, Option<Bytes>)>,
    /// `None` at the view's own revision.
    history: Option<HistoryScan<'a>>,
    escaped: BytesMut,
}

/// The rows of a key that a walk has passed.
struct KeyRows {
    key: Bytes,
    current: Option<Version>,
    /// `None` if `current` is the version at the revision of the walk.
    neighbours: Option<(Neighbours, Revision)>,
}

impl Walk<'_> {
    /// Returns the next key, and whether it existed. That is cheaper than finding its version.
    pub(crate) fn next_existence(&mut self) -> Result<Option<(Bytes, bool)>> {
        let view = self.view;
        let mut step = || {
            let Some(KeyRows { key, current, neighbours }) = self.next_rows()? else {
                return Ok(None);
            };
            let existed = match neighbours {
                Some((neighbours, at)) => neighbours.existed(current, at)?,
                None => current.is_some(),
            };
            Ok(Some((key, existed)))
        };
        step().inspect_err(|error| view.faults.latch(error))
    }

    fn step(&mut self) -> Result<Option<KeyAtRevision>> {
        let Some(KeyRows { key, current, neighbours }) = self.next_rows()? else { return Ok(None) };
        let Some((neighbours, at)) = neighbours else { return Ok(Some((key, current))) };

        let change = neighbours.resolve(self.view, &key, current, at)?;
        Ok(Some((key, change.and_then(|(_, version)| version))))
    }

    fn next_rows(&mut self) -> Result<Option<KeyRows>> {
        let Self { current, head, history, escaped, .. } = self;
        if head.is_none() {
            *head = current.next().transpose()?;
        }

        let Some(history) = history else {
            let found = head.take().map(decode_current).transpose()?;
            return Ok(found.map(|(key, current)| KeyRows { key, current, neighbours: None }));
        };

        let order = match (&*head, history.peek()?) {
            (None, None) => return Ok(None),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (Some((key, _)), Some(old)) => {
                escaped.clear();
                rows::put_escaped(escaped, key);
                let order = escaped.as_ref().cmp(old);
                if history.reverse { order.reverse() } else { order }
            }
        };
        let (key, current) = match head.take_if(|_| order.is_le()) {
            Some(current) => decode_current(current)?,
            // The key is deleted in `kv`: it has only history.
            None => (history.key()?, None),
        };

        let is_current = current.as_ref().is_some_and(|version| version.mod_revision <= history.at);
        let neighbours =
            if order.is_lt() { Neighbours::default() } else { history.take(!is_current)? };
        let neighbours = (!is_current).then_some((neighbours, history.at));
        Ok(Some(KeyRows { key, current, neighbours }))
    }
}

fn decode_current((key, row): (Bytes, Option<Bytes>)) -> Result<KeyAtRevision> {
    let version = row.map(|row| rows::version(&row)).transpose()?;
    Ok((key, version))
}

impl Iterator for Walk<'_> {
    type Item = Result<KeyAtRevision>;

    fn next(&mut self) -> Option<Self::Item> {
        let next = self.step().transpose()?;
        Some(next.inspect_err(|error| self.view.faults.latch(error)))
    }
}

/// The rows of `history` for a walk.
struct HistoryScan<'a> {
    view: &'a View,
    at: Revision,
    reverse: bool,
    bounds: (Bound<Bytes>, Bound<Bytes>),
    rows: Rows<'a>,
    /// The next row, once it was read.
    head: Option<Row>,
}

impl<'a> HistoryScan<'a> {
    fn open(view: &'a View, range: &KeyRange, at: Revision, reverse: bool) -> Result<Self> {
        let bound = |key: &Bound<Bytes>, included, excluded| match key {
            Bound::Included(key) => Bound::Included(rows::encode_history_key(key, included)),
            Bound::Excluded(key) => Bound::Excluded(rows::encode_history_key(key, excluded)),
            Bound::Unbounded => Bound::Unbounded,
        };
        let start = bound(&range.start, Revision(0), NEVER);
        let mut bounds = (start, bound(&range.end, NEVER, Revision(0)));

        // Each seek copies the bound that the scan moves towards. If that is long, the last row
        // replaces it.
        let far = if reverse { &bounds.0 } else { &bounds.1 };
        let is_long = matches!(far, Bound::Included(key) | Bound::Excluded(key) if key.len() > BOUND_BYTES_MAX);
        if is_long
            && let Some((last, _)) = scan_history(view, &bounds, !reverse)?.next().transpose()?
        {
            let last = Bound::Included(last);
            bounds = if reverse { (last, bounds.1) } else { (bounds.0, last) };
        }

        let rows = scan_history(view, &bounds, reverse)?;
        Ok(Self { view, at, reverse, bounds, rows, head: None })
    }

    /// Returns the escaped key of the next row.
    fn peek(&mut self) -> Result<Option<&[u8]>> {
        self.fill()?;
        let Some((encoded, _)) = &self.head else { return Ok(None) };
        Ok(Some(rows::split_history_key(encoded)?.0))
    }

    fn fill(&mut self) -> Result<()> {
        if self.head.is_none() {
            self.head = self.rows.next().transpose()?;
        }
        Ok(())
    }

    /// Returns the key of the next row.
    fn key(&self) -> Result<Bytes> {
        let encoded = self.head.as_ref().map(|(encoded, _)| encoded.as_ref());
        Ok(rows::history_key(encoded.unwrap_or_default())?.0)
    }

    /// Moves past all rows of the next key. Returns those next to the revision, if `wanted`.
    fn take(&mut self, wanted: bool) -> Result<Neighbours> {
        let mut found = Neighbours::default();
        let Some((encoded, _)) = &self.head else { return Ok(found) };
        let escaped = encoded.slice(..rows::split_history_key(encoded)?.0.len());
        // Set once the scan has passed the revision: ascending rows get younger, descending ones older.
        let mut settled = !wanted;
        for _ in 0..STEPS_MAX {
            let Some(row) = self.head.take_if(|(next, _)| belongs_to(next, &escaped)) else {
                return Ok(found);
            };
            let is_older = rows::split_history_key(&row.0)?.1 <= self.at;
            if !settled {
                *(if is_older { &mut found.older } else { &mut found.younger }) = Some(row);
            }
            settled |= is_older == self.reverse;
            self.fill()?;
        }
        if self.head.as_ref().is_some_and(|(next, _)| belongs_to(next, &escaped)) {
            if !settled {
                found = Neighbours::search(self.view, &escaped, self.at)?;
            }
            self.seek_past(&escaped)?;
        }
        Ok(found)
    }

    fn seek_past(&mut self, escaped: &[u8]) -> Result<()> {
        if self.reverse {
            self.bounds.1 = Bound::Excluded(history_key(escaped, Revision(0)));
        } else {
            self.bounds.0 = Bound::Excluded(history_key(escaped, NEVER));
        }
        self.head = None;
        self.rows = scan_history(self.view, &self.bounds, self.reverse)?;
        Ok(())
    }
}

/// Reports whether a history key belongs to an escaped key.
fn belongs_to(encoded: &[u8], escaped: &[u8]) -> bool {
    encoded.len() == escaped.len() + 8 && encoded.starts_with(escaped)
}

fn scan_history<'a>(
    view: &'a View,
    (start, end): &(Bound<Bytes>, Bound<Bytes>),
    reverse: bool,
) -> Result<Rows<'a>> {
    let layers = view.moment.layers();
    Ok(Box::new(layers.scan(Space::History, as_slice(start), as_slice(end), reverse)?.present()))
}

#[cfg(test)]
mod tests;
