//! Reads the changes of revisions from a view, in bounded pages. May block on the disk.
//!
//! A feed reads one page at a time, with the events of its range. The hub reads one
//! [`RevisionChunk`] at a time, with the changed keys of all ranges.

use super::recent::DecodedRevision;
use super::{WatchChange, WatchEvent};
use crate::machine::rows::{KeyChange, Value, VersionKind, VersionRow};
use crate::mvcc::View;
use crate::sizes::Sizes;
use crate::storage::{Direction, Result, break_if};
use crate::types::{KeyRange, KeyValue, Revision};
use bytes::{Bytes, BytesMut};
use std::collections::{BTreeMap, VecDeque};

/// The most revisions in a page.
const SCANNED_MAX: usize = 4096;
/// The most events in a page.
const FOUND_MAX: usize = 256;
/// Bytes of events after which a page ends. A feed buffers this much while it is not polled.
const FOUND_BYTES_MAX: usize = 64 << 10;
/// The bounds of [`PageRequest::walked_max`].
const WALKED_MIN: u64 = 64;
pub(super) const WALKED_MAX: u64 = 16 << 10;
/// The most changed keys of a range whose changes are looked up key by key.
const LOOKUP_KEYS_MAX: u64 = 256;
/// How many revisions can be scanned in the time of one such lookup.
const LOOKUP_REVISIONS: u64 = 16;
/// The most revisions in a chunk.
const CHUNK_REVISIONS_MAX: usize = 256;
/// Bytes of keys, and of the versions inlined with them, after which a page or a chunk ends.
const KEYS_BYTES_MAX: usize = 1 << 20;

/// Consecutive revisions that the hub matches together.
pub(super) struct RevisionChunk {
    pub(super) revisions: Vec<(Revision, Vec<KeyChange>)>,
}

impl RevisionChunk {
    /// Reads revisions from `from` on: at least one, if it exists.
    pub(super) fn read(view: &View, from: Revision) -> Result<Self> {
        let mut revisions = Vec::new();
        let mut bytes = 0;

        for found in view.changes(from)? {
            let (revision, changes) = found?;
            bytes += keys_bytes(&changes);
            revisions.push((revision, changes));

            if revisions.len() >= CHUNK_REVISIONS_MAX || bytes >= KEYS_BYTES_MAX {
                break;
            }
        }
        Ok(Self { revisions })
    }
}

/// A page of events.
pub(super) struct ScanResult {
    pub(super) events: VecDeque<WatchEvent>,
    /// The revision up to which `events` are complete.
    pub(super) through: Revision,
}

/// Which page to read.
#[derive(Clone, Copy)]
pub(super) struct PageRequest {
    pub(super) from: Revision,
    /// Included.
    pub(super) upto: Revision,
    pub(super) with_previous: bool,
    /// The most keys that it reads to find out which of them have changed.
    pub(super) walked_max: u64,
}

impl PageRequest {
    /// Returns `walked_max` for the next page, if this one has read `through` a revision. A long
    /// replay takes many pages, and must spend only a small part of each on reading its keys again.
    pub(super) fn next_walked_max(self, through: Revision) -> u64 {
        if through >= self.upto {
            return WALKED_MAX;
        }
        let revisions = through.0.saturating_sub(self.from.0);
        (revisions / LOOKUP_REVISIONS).clamp(WALKED_MIN, WALKED_MAX)
    }
}

/// Reads the first changes in `range`. Those of the revision `request.from` must be stored.
pub(super) fn page(view: &View, range: &KeyRange, request: PageRequest) -> Result<ScanResult> {
    let PageRequest { from, upto, with_previous, .. } = request;
    let last = upto.min(view.revision());
    let mut events = VecDeque::new();
    let mut event_bytes = 0;
    let mut scanned_bytes = 0;

    for (scanned, found) in
        candidates(view, range, PageRequest { upto: last, ..request })?.enumerate()
    {
        let (revision, mut changes) = found?;
        if revision > last {
            break;
        }

        let has_found_enough = events.len() >= FOUND_MAX || event_bytes >= FOUND_BYTES_MAX;
        let has_scanned_enough = scanned >= SCANNED_MAX || scanned_bytes >= KEYS_BYTES_MAX;
        if has_found_enough || has_scanned_enough {
            return Ok(ScanResult { events, through: Revision(revision.0 - 1) });
        }

        scanned_bytes += keys_bytes(&changes);
        changes.retain(|change| range.contains(&change.key));
        if changes.is_empty() {
            continue;
        }

        // Versions that a client has compacted are not delivered, even if they are not swept yet.
        let with_previous = with_previous && revision > view.requested_compaction();

        // A cheap command can delete gigabytes. Its event may take only as much memory as the most
        // costly command does.
        let bytes_max = Sizes::current().cost_max as usize;
        if let Some(decoded) = decode(view, revision, &changes, with_previous, bytes_max)? {
            event_bytes += decoded.bytes;
            events.extend(decoded.event(range, with_previous));
        } else {
            events.push_back(WatchEvent::Resync { from: revision, to: revision });
        }
    }

    // `from` may be beyond `last` if swept revisions were skipped. Those count as read.
    Ok(ScanResult { events, through: last.max(Revision(from.0 - 1)) })
}

/// Revisions with all their changes, in order.
type Revisions<'a> = Box<dyn Iterator<Item = Result<(Revision, Vec<KeyChange>)>> + 'a>;

/// Returns the revisions from `request.from` on that may have changed `range`.
///
/// Many watchers resume at once after a restart, and few of their keys have changed. The histories
/// of those keys are cheaper to follow than a scan of all revisions.
fn candidates<'a>(view: &'a View, range: &KeyRange, request: PageRequest) -> Result<Revisions<'a>> {
    let before = Revision(request.from.0 - 1);
    let Some(keys) = changed_keys(view, range, before, request)? else {
        return Ok(Box::new(view.changes(request.from)?));
    };

    let mut upcoming = Upcoming { view, by_revision: BTreeMap::new() };
    upcoming.add(keys, before)?;
    Ok(Box::new(std::iter::from_fn(move || upcoming.take().transpose())))
}

/// Returns the keys of `range` that have changed `after` a revision. Returns `None` if a scan of
/// all revisions is less work, or if the history at that revision is swept.
fn changed_keys(
    view: &View,
    range: &KeyRange,
    after: Revision,
    request: PageRequest,
) -> Result<Option<Vec<Bytes>>> {
    let revisions = request.upto.0.saturating_sub(after.0);
    let changed_max = (revisions / LOOKUP_REVISIONS).min(LOOKUP_KEYS_MAX);
    if changed_max == 0 || after < view.swept_revision() {
        return Ok(None);
    }

    // Reading a key takes about as long as scanning a revision, and is wasted if the range turns
    // out to be too large.
    let walked_max = request.walked_max.min(revisions / 4);
    let mut walked_keys = 0;
    let mut bytes = 0;
    let mut changed = Vec::new();

    // The walk has absent keys too, so it includes those that were created later.
    let gave_up = view.walk(range, after, Direction::Forward, |walked| {
        walked_keys += 1;
        bytes += walked.key.len();
        if walked.has_changed() {
            changed.push(Bytes::copy_from_slice(walked.key));
        }

        let has_too_many = walked_keys > walked_max || changed.len() as u64 > changed_max;
        Ok(break_if(has_too_many || bytes > KEYS_BYTES_MAX))
    })?;
    Ok(gave_up.is_continue().then_some(changed))
}

/// Some keys, each under the revision that changes it next.
struct Upcoming<'a> {
    view: &'a View,
    by_revision: BTreeMap<Revision, Vec<Bytes>>,
}

impl Upcoming<'_> {
    /// Adds those of `keys` that change `after` a revision.
    fn add(&mut self, keys: Vec<Bytes>, after: Revision) -> Result<()> {
        for key in keys {
            if let Some(revision) = self.view.next_change(&key, after)? {
                self.by_revision.entry(revision).or_default().push(key);
            }
        }
        Ok(())
    }

    /// Reads the next revision that changes one of the keys.
    fn take(&mut self) -> Result<Option<(Revision, Vec<KeyChange>)>> {
        let Some((revision, keys)) = self.by_revision.pop_first() else { return Ok(None) };
        self.add(keys, revision)?;
        self.view.changes(revision)?.next().transpose()
    }
}

/// Reads the values that the `changes` of `revision` stored and, if `with_previous` is set, those
/// that they superseded. Returns `None`, and reads no separate value, if they exceed `bytes_max`.
pub(super) fn decode(
    view: &View,
    revision: Revision,
    changes: &[KeyChange],
    with_previous: bool,
    bytes_max: usize,
) -> Result<Option<DecodedRevision>> {
    // A version exists until the revision that superseded it is swept.
    let with_previous = with_previous && revision > view.swept_revision();

    // Read the versions first: they have the sizes of the values.
    let mut versions = Vec::new();
    let mut needed = 0;
    for change @ KeyChange { kind, key, .. } in changes {
        let stored =
            if *kind == VersionKind::Put { Some(view.stored_by(key, revision)?) } else { None };
        let previous = if with_previous { view.superseded_by(change)? } else { None };

        let values = stored.iter().chain(&previous).map(|version| version.value.size());
        needed += size_of::<WatchChange>() + key.len() + values.sum::<usize>();
        if needed > bytes_max {
            return Ok(None);
        }
        versions.push((key, stored, previous));
    }

    let mut decoded = Vec::with_capacity(versions.len());
    for (key, stored, previous) in versions {
        let previous = previous.map(|version| copy(view, key, &version)).transpose()?;
        decoded.push(match stored {
            Some(version) => WatchChange::Put { key_value: copy(view, key, &version)?, previous },
            None => WatchChange::Delete { key: Bytes::copy_from_slice(key), revision, previous },
        });
    }

    let bytes = decoded.iter().map(WatchChange::size).sum();
    let header = view.header(revision)?.unwrap_or_default();
    Ok(Some(DecodedRevision { revision, changes: decoded, header, bytes }))
}

/// Reads a key-value into memory of its own, because a row shares a chunk with many others and
/// would keep it alive. A separate value has its own memory already.
fn copy(view: &View, key: &[u8], version: &VersionRow) -> Result<KeyValue> {
    let Value::Inline(value) = &version.value else {
        return view.key_value(Bytes::copy_from_slice(key), version);
    };

    let mut both = BytesMut::with_capacity(key.len() + value.len());
    both.extend_from_slice(key);
    let key = both.split().freeze();
    both.extend_from_slice(value);
    Ok(version.key_value(key, both.freeze()))
}

/// Counts the bytes of the keys of `changes`, and of the versions that are inlined with them.
fn keys_bytes(changes: &[KeyChange]) -> usize {
    let superseded = changes.iter().filter_map(|change| change.superseded.as_ref());
    changes.iter().map(|change| &change.key).chain(superseded).map(Bytes::len).sum()
}
