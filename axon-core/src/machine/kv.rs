//! Edits of keys: the key space, its history and its changes.
//!
//! A command collects its changes as [`KeyEdit`]s, of different keys, and [`commit`]s
//! them together. Until then it can still be aborted.
//!
//! * Only [`commit`] adds to these spaces. It increments the revision by one, however many keys change.
//! * `kv` holds the current version of each key.
//! * `changes` has one row a revision, with its keys in the order of the edits, and no gaps above the swept revision.
//! * A superseded version is in one of two places. Most small ones are inlined in the row of `changes` that superseded
//!   them, which an engine appends. The others are in `history` with the tombstones, in key order, where each row
//!   costs an engine a page.
//! * `history` has the last version of a removed key, and of any [`CHAIN_MAX`] consecutive versions at least one. So
//!   a read finds a key that no longer exists, and reaches any version in a few steps.

use super::rows::{self, Kind, Version};
use super::{Batch, Metadata, ReadRows, corrupt, leases};
use crate::storage::{Result, Space};
use crate::types::{KeyRange, LeaseId, Revision};
use bytes::Bytes;

// The hash of the state depends on these three limits: they never change.

/// A version whose number is a multiple of this is not inlined.
pub const CHAIN_MAX: u64 = 8;
/// The largest row that is inlined. A larger one fills much of a page anyway.
const INLINED_BYTES_MAX: usize = 2 << 10;
/// The most keys of a revision that inlines versions: a read of one of them reads all.
const INLINED_KEYS_MAX: usize = 8;

/// The most keys that one step of a removal in steps takes.
pub const STEP_KEYS_MAX: u64 = 10_000;
/// The most bytes of keys and rows that it takes, after the first key.
pub const STEP_BYTES_MAX: usize = 16 << 20;

/// The current version of a key, as a row and decoded.
pub struct Current {
    row: Bytes,
    /// The decoded row.
    pub version: Version,
}

/// A change of one key.
pub struct KeyEdit {
    /// The key.
    pub key: Bytes,
    /// The version that it supersedes.
    pub before: Option<Current>,
    /// The new value; `None` removes the key, which must exist.
    pub value: Option<Bytes>,
    /// The lease of the new value, which must exist.
    pub lease: Option<LeaseId>,
}

impl KeyEdit {
    /// Returns the edit that removes `key`.
    pub fn removal(key: Bytes, before: Current) -> Self {
        Self { key, before: Some(before), value: None, lease: None }
    }

    /// Returns the revision of the version that it supersedes.
    pub fn previous(&self) -> Option<Revision> {
        self.before.as_ref().map(|before| before.version.mod_revision)
    }

    /// Counts the bytes of the key and of the row that it supersedes.
    pub fn bytes_before(&self) -> usize {
        self.key.len() + self.before.as_ref().map_or(0, |before| before.row.len())
    }

    /// Returns the version that it makes as part of `revision`; `None` when it removes the key.
    pub fn after(&self, revision: Revision) -> Option<Version> {
        Some(next_version(self.before.as_ref(), revision, self.value.clone()?, self.lease))
    }

    /// Returns the row that it supersedes, if that can be inlined.
    fn inlinable(&self) -> Option<&[u8]> {
        let Current { row, version } = self.before.as_ref().filter(|_| self.value.is_some())?;
        (row.len() <= INLINED_BYTES_MAX && version.version % CHAIN_MAX != 0).then_some(row)
    }

    /// `inlined` is the copy of the superseded row in `changes`, if there is one.
    fn write(self, metadata: &mut Metadata, batch: &mut Batch, inlined: Option<Bytes>) {
        let revision = metadata.revision;
        let Self { key, before, value, lease } = self;
        assert!(before.is_some() || value.is_some(), "an absent key is removed");
        let lease_before = before.as_ref().and_then(|before| before.version.lease);
        if lease_before != lease {
            leases::move_key(metadata, batch, &key, lease_before, lease);
        }
        if inlined.is_none()
            && let Some(Current { row, version }) = &before
        {
            let history_key = history_key(batch, &key, version.mod_revision);
            batch.change(Space::History, history_key, None, Some(row.clone()));
        }
        let new = value.map(|value| {
            rows::encode_version(&next_version(before.as_ref(), revision, value, lease))
        });
        if new.is_none() {
            let tombstone_key = history_key(batch, &key, revision);
            batch.change(Space::History, tombstone_key, None, Some(rows::tombstone()));
        }
        batch.change(Space::Kv, key, inlined.or(before.map(|before| before.row)), new);
    }
}

/// Returns the version of a key after `revision` has stored `value`.
fn next_version(
    before: Option<&Current>,
    revision: Revision,
    value: Bytes,
    lease: Option<LeaseId>,
) -> Version {
    let (create_revision, version) = before.map_or((revision, 1), |Current { version, .. }| {
        (version.create_revision, version.version.saturating_add(1))
    });
    Version { create_revision, mod_revision: revision, version, value, lease }
}

/// Writes `edits` under one new revision and returns it. Without edits, the revision stays.
pub fn commit<Edits>(metadata: &mut Metadata, batch: &mut Batch, edits: Edits) -> Revision
where
    Edits: AsRef<[KeyEdit]> + IntoIterator<Item = KeyEdit>,
{
    if edits.as_ref().is_empty() {
        return metadata.revision;
    }
    let revision = metadata.revision.next();
    metadata.revision = revision;
    let author = batch.author.clone();
    let inlines = edits.as_ref().len() <= INLINED_KEYS_MAX;
    let mut copies = [const { None }; INLINED_KEYS_MAX];
    let changes = batch.row(|out| {
        rows::put_header(out, metadata.wall_millis, author.as_deref());
        for (position, edit) in edits.as_ref().iter().enumerate() {
            let kind = if edit.value.is_some() { Kind::Put } else { Kind::Delete };
            let superseded = edit.inlinable().filter(|_| inlines);
            rows::put_change(out, kind, edit.previous(), &edit.key, superseded);
            if let Some(row) = superseded {
                copies[position] = Some(out.len() - row.len()..out.len());
            }
        }
    });
    let key = batch.row(|out| out.extend_from_slice(&revision.0.to_be_bytes()));
    batch.change(Space::Changes, key, None, Some(changes.clone()));
    let mut copies = copies.into_iter();
    for edit in edits {
        edit.write(metadata, batch, copies.next().flatten().map(|range| changes.slice(range)));
    }
    revision
}

/// Reads the current version of `key`.
pub fn current(metadata: &Metadata, store: &impl ReadRows, key: &Bytes) -> Result<Option<Current>> {
    store.get(Space::Kv, key)?.map(|row| decode(metadata, row)).transpose()
}

/// Reads the keys of `range` in order, each as the edit that would remove it.
pub fn removals<'a>(
    metadata: &'a Metadata,
    store: &'a impl ReadRows,
    range: &KeyRange,
) -> Result<impl Iterator<Item = Result<KeyEdit>> + 'a> {
    let (start, end) = (range.start.as_ref(), range.end.as_ref());
    let rows = store.scan(Space::Kv, start.map(AsRef::as_ref), end.map(AsRef::as_ref))?;
    Ok(rows.map(|row| {
        let (key, row) = row?;
        Ok(KeyEdit::removal(key, decode(metadata, row)?))
    }))
}

/// Takes the first of `removals`: at most `keys_max`, and after the first one none that would exceed
/// [`STEP_BYTES_MAX`]. Returns whether there are more.
pub fn step(
    removals: impl Iterator<Item = Result<KeyEdit>>,
    keys_max: u64,
) -> Result<(Vec<KeyEdit>, bool)> {
    let (mut edits, mut bytes_left) = (Vec::new(), STEP_BYTES_MAX);
    for edit in removals {
        let edit = edit?;
        let bytes = edit.bytes_before();
        if edits.len() as u64 == keys_max || (bytes > bytes_left && !edits.is_empty()) {
            return Ok((edits, true));
        }
        bytes_left = bytes_left.saturating_sub(bytes);
        edits.push(edit);
    }
    Ok((edits, false))
}

/// Decodes the current version of a key and checks that its revision exists already.
fn decode(metadata: &Metadata, row: Bytes) -> Result<Current> {
    let version = rows::version(&row)?;
    if version.mod_revision > metadata.revision {
        return Err(corrupt("a version", "newer than the store's revision"));
    }
    Ok(Current { row, version })
}

/// Builds the history key of a version.
pub(crate) fn history_key(batch: &mut Batch, key: &[u8], revision: Revision) -> Bytes {
    batch.row(|out| rows::put_history_key(out, key, revision))
}
