//! Reads the changes of revisions from a view, in bounded steps. May block on the disk.

use super::WatchChange;
use super::recent::Revised;
use crate::machine::rows::{KeyChange, Kind};
use crate::mvcc::View;
use crate::storage::Result;
use crate::types::{KeyRange, KeyValue, Revision};
use bytes::{Bytes, BytesMut};

/// Revisions read in a step.
const SCANNED_MAX: usize = 4096;
/// Revisions with changes in the range that a step returns.
const FOUND_MAX: usize = 256;
/// Bytes after which a step ends: what a feed buffers while it is not polled.
const FOUND_BYTES_MAX: usize = 64 << 10;
/// Revisions in a chunk.
const CHUNK_REVISIONS_MAX: usize = 256;
/// Bytes of keys, and of the versions inlined with them, after which a step or a chunk ends.
const KEYS_BYTES_MAX: usize = 1 << 20;

/// Consecutive revisions that the hub matches together.
pub(super) struct Chunk {
    pub(super) revisions: Vec<(Revision, Vec<KeyChange>)>,
}

impl Chunk {
    /// Reads revisions from `from` on: at least one, if it exists.
    pub(super) fn read(view: &View, from: Revision) -> Result<Self> {
        let (mut revisions, mut bytes) = (Vec::new(), 0);
        for revision in view.changes(from)? {
            let (revision, changes) = revision?;
            bytes += keys_bytes(&changes);
            revisions.push((revision, changes));
            if revisions.len() >= CHUNK_REVISIONS_MAX || bytes >= KEYS_BYTES_MAX {
                break;
            }
        }
        Ok(Self { revisions })
    }
}

/// The result of a step.
pub(super) struct ScanResult {
    pub(super) revised: Vec<Revised>,
    /// The last revision that was read; the one before the first when there was none.
    pub(super) through: Revision,
}

/// Reads the changes in `range` from `from`, which must be stored, up to and including `upto`.
pub(super) fn step(
    view: &View,
    range: &KeyRange,
    from: Revision,
    upto: Revision,
    with_previous: bool,
) -> Result<ScanResult> {
    let mut found = ScanResult { revised: Vec::new(), through: Revision(from.0 - 1) };
    let (mut bytes, mut keys) = (0, 0);
    for (scanned, revision) in view.changes(from)?.enumerate() {
        let (revision, mut changes) = revision?;
        let full = found.revised.len() >= FOUND_MAX || bytes >= FOUND_BYTES_MAX;
        if revision > upto || scanned >= SCANNED_MAX || keys >= KEYS_BYTES_MAX || full {
            break;
        }
        keys += keys_bytes(&changes);
        changes.retain(|change| range.contains(&change.key));
        if !changes.is_empty() {
            // Whether they are still stored depends on the sweep.
            let with_previous = with_previous && revision > view.requested_compaction();
            let revised = decode(view, revision, &changes, with_previous)?;
            bytes += revised.bytes;
            found.revised.push(revised);
        }
        found.through = revision;
    }
    Ok(found)
}

/// Reads the values that `changes` of `revision` stored and, `with_previous`, those they superseded. A
/// version exists until the revision that superseded it is swept.
pub(super) fn decode(
    view: &View,
    revision: Revision,
    changes: &[KeyChange],
    with_previous: bool,
) -> Result<Revised> {
    let mut decoded = Vec::with_capacity(changes.len());
    let mut bytes = 0;
    for change @ KeyChange { kind, key, .. } in changes {
        let previous = if with_previous { view.superseded_by(change)? } else { None };
        let previous = previous.as_ref().map(copy);
        let change = match kind {
            Kind::Put => {
                WatchChange::Put { key_value: copy(&view.stored_by(key, revision)?), previous }
            }
            Kind::Delete => {
                WatchChange::Delete { key: Bytes::copy_from_slice(key), revision, previous }
            }
        };
        bytes += change.size();
        decoded.push(change);
    }
    let header = view.header(revision)?.unwrap_or_default();
    Ok(Revised { revision, changes: decoded, header, bytes })
}

/// Copies a key-value into memory of its own: a row shares a chunk with many others, and would keep it
/// alive.
fn copy(key_value: &KeyValue) -> KeyValue {
    let mut both = BytesMut::with_capacity(key_value.key.len() + key_value.value.len());
    both.extend_from_slice(&key_value.key);
    let key = both.split().freeze();
    both.extend_from_slice(&key_value.value);
    KeyValue { key, value: both.freeze(), ..*key_value }
}

fn keys_bytes(changes: &[KeyChange]) -> usize {
    let superseded = changes.iter().filter_map(|change| change.superseded.as_ref());
    changes.iter().map(|change| &change.key).chain(superseded).map(Bytes::len).sum()
}
