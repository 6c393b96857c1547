//! Edits of keys: writes the tables `kv`, `changes` and `history`.
//!
//! A command collects its changes as [`KeyEdit`]s, at most one for each key, and [`commit`]s them
//! together.
//!
//! * `kv` holds the current version of each key. A version is small, because a large value is
//!   [stored separately](super::values). A small value is inside its version, so that gets and
//!   lists need no second lookup, and a new key is written once.
//! * `changes` has one row for each revision, which lists its keys in the order of the edits. It
//!   has no gaps above the swept revision.
//! * A superseded version is in one of two places. Most are inlined in the row of `changes` that
//!   superseded them, which is cheap because an engine appends these rows. The others are in
//!   `history` with the tombstones. That table is in key order, so each row costs an engine a page.
//! * `history` has the last version of a removed key, and at least one of any [`CHAIN_MAX`]
//!   consecutive versions. So a read finds a key that no longer exists, and reaches any version in
//!   a few lookups.
//! * Only [`commit`] adds to the history. It increments the revision by one, however many keys
//!   change. Before a store has any history, a migration may [`load`] keys and skip revisions.
//!
//! After a compaction, a sweep deletes the superseded versions and their values.

use super::abort::Result;
use super::leases::Attachment;
use super::metadata::VERSION_4;
use super::meter::{MeteredRows, keyed_row_cost};
use super::rows::{self, KeyChange, KeyDeadline, Value, ValueRef, VersionKind, VersionRow};
use super::{Context, Metadata, WriteBatch, corrupt, deadlines, leases, values};
use crate::migration::SourceChange;
use crate::storage::Table;
use crate::types::{KeyRange, LeaseId, Revision};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

// These two limits decide which rows are written. Replicas that differed in them would have
// different hashes of their states.

/// A version whose number is a multiple of this goes to `history`, which ends a chain of inlined
/// versions.
pub const CHAIN_MAX: u64 = 8;
/// A revision that changes more keys inlines no versions, because reading one of them would decode
/// the whole row.
const INLINED_KEYS_MAX: usize = 8;

/// The current version of a key, as a row and decoded.
pub(crate) struct Current {
    row: Bytes,
    pub version: VersionRow,
}

impl Current {
    fn attachment(&self) -> Option<Attachment> {
        Some(Attachment { lease: self.version.lease?, is_data: self.version.is_data })
    }
}

/// What an edit does to the value of its key.
#[derive(PartialEq, Eq)]
pub(crate) enum ValueEdit {
    /// Stores these bytes.
    Put(Bytes),
    /// The new version shares the value of the previous one, which must exist.
    Keep,
    /// Removes the key, which must exist.
    Remove,
}

/// A change of one key.
pub(crate) struct KeyEdit {
    pub key: Bytes,
    /// The version that it supersedes.
    pub before: Option<Current>,
    pub value: ValueEdit,
    /// The lease of the new version, which must exist.
    pub lease: Option<LeaseId>,
    /// The deadline of the new version.
    pub deadline: Option<KeyDeadline>,
    /// See [`VersionRow::is_data`].
    pub is_data: bool,
}

impl KeyEdit {
    /// Returns an edit that leaves `key` without a lease or a deadline.
    pub fn new(key: Bytes, before: Option<Current>, value: ValueEdit) -> Self {
        Self { key, before, value, lease: None, deadline: None, is_data: false }
    }

    /// Lets the key keep its lease or its deadline.
    pub fn keep_expiry(&mut self) {
        if let Some(before) = &self.before {
            self.lease = before.version.lease;
            self.deadline = before.version.deadline;
        }
    }

    /// Returns the edit that removes `key`.
    pub fn removal(key: Bytes, before: Current) -> Self {
        Self::new(key, Some(before), ValueEdit::Remove)
    }

    /// Returns the revision of the version that it supersedes.
    pub fn previous(&self) -> Option<Revision> {
        self.before.as_ref().map(|before| before.version.mod_revision)
    }

    /// Returns the lease from which this edit removes the lock key `NAME/LEASE`. A lock key with a
    /// suffix does not count, because its lock only borrows the lease.
    pub fn released_lock(&self, cluster_version: u16) -> Option<LeaseId> {
        let before = &self.before.as_ref()?.version;
        if before.is_data && cluster_version >= VERSION_4 {
            return None;
        }
        let lease = before.lease?;
        let name = lease.queue_of(&self.key)?;

        let is_released = self.lease != Some(lease) && self.key == lease.lock_key(name, None);
        is_released.then_some(lease)
    }

    /// Returns a lower bound for the cost of writing this edit, which must be a removal.
    pub fn removal_cost(&self) -> u64 {
        let row_bytes = self.before.as_ref().map_or(0, |before| before.row.len());

        // The old version, a tombstone, the removal from `kv`, and the key in `changes`.
        3 * keyed_row_cost(&self.key, 0) + (row_bytes + self.key.len()) as u64
    }

    /// Returns the version that this edit creates at `revision`, or `None` if it removes the key.
    /// A new value is still inline here, whatever its size.
    pub fn after(&self, revision: Revision) -> Option<VersionRow> {
        let before = self.before.as_ref().map(|before| &before.version);
        let value = match &self.value {
            ValueEdit::Put(bytes) => Value::Inline(bytes.clone()),
            ValueEdit::Keep => before.expect("only an existing key keeps its value").value.clone(),
            ValueEdit::Remove => return None,
        };

        Some(VersionRow {
            create_revision: before.map_or(revision, |before| before.create_revision),
            mod_revision: revision,
            version: before.map_or(1, |before| before.version.saturating_add(1)),
            value,
            lease: self.lease,
            deadline: self.deadline,
            is_data: self.is_data,
        })
    }

    /// Returns the separate value that no later version of the key shares.
    fn released(&self) -> Option<ValueRef> {
        match self.before.as_ref()?.version.value {
            Value::Separate(reference) if self.value != ValueEdit::Keep => Some(reference),
            _ => None,
        }
    }

    /// Returns the row of the superseded version, unless that version must go to `history`.
    fn row_to_inline(&self) -> Option<Bytes> {
        let before = self.before.as_ref()?;
        let ends_chain = self.value == ValueEdit::Remove || before.version.version % CHAIN_MAX == 0;
        if ends_chain { None } else { Some(before.row.clone()) }
    }

    /// Describes this edit for the row of `changes`, with the `superseded` row if that is inlined.
    fn describe(&self, superseded: Option<Bytes>) -> KeyChange {
        KeyChange {
            kind: if self.value == ValueEdit::Remove {
                VersionKind::Delete
            } else {
                VersionKind::Put
            },
            previous: self.previous(),
            key: self.key.clone(),
            superseded,
            released: self.released(),
        }
    }

    /// Writes all rows of this edit except the one in `changes`. If that row has the superseded
    /// version, `inlined` is the copy in it.
    fn write(self, metadata: &mut Metadata, batch: &mut WriteBatch, inlined: Option<Bytes>) {
        let revision = metadata.revision;
        debug_assert!(self.previous() < Some(revision), "a version supersedes a later one");
        debug_assert!(self.lease.is_none() || self.deadline.is_none(), "a key expires in two ways");

        let from = self.before.as_ref().and_then(Current::attachment);
        let to = self.lease.map(|lease| Attachment { lease, is_data: self.is_data });
        leases::move_key(metadata, batch, &self.key, from, to);

        let deadline_before = self.before.as_ref().and_then(|before| before.version.deadline);
        deadlines::move_key(metadata, batch, &self.key, deadline_before, self.deadline);

        if let Some(reference) = self.released() {
            values::release(metadata, reference);
        }

        // A superseded version that is not inlined moves to `history`.
        if inlined.is_none()
            && let Some(Current { row, version }) = &self.before
        {
            let history_key = history_key(batch, &self.key, version.mod_revision);
            batch.change(Table::History, history_key, None, Some(row.clone()));
        }

        // Encode the new version, whose value may be stored separately, or write a tombstone.
        let new = if let Some(mut version) = self.after(revision) {
            if let Value::Inline(bytes) = version.value {
                version.value = values::store(metadata, batch, bytes);
            }
            Some(rows::encode_version(&version))
        } else {
            assert!(self.before.is_some(), "an absent key is removed");
            let tombstone_key = history_key(batch, &self.key, revision);
            batch.change(Table::History, tombstone_key, None, Some(rows::tombstone()));
            None
        };

        // The memtable keeps `old` in memory for earlier views. The inlined copy is a slice of the
        // row of `changes`, which is there anyway, so it takes no further memory.
        let old = inlined.or(self.before.map(|before| before.row));
        batch.change(Table::Kv, self.key, old, new);
    }
}

/// Writes `edits` under one new revision and returns it. Without edits, the revision stays.
pub(crate) fn commit<Edits>(
    metadata: &mut Metadata,
    batch: &mut WriteBatch,
    edits: Edits,
) -> Revision
where
    Edits: AsRef<[KeyEdit]> + IntoIterator<Item = KeyEdit>,
{
    if edits.as_ref().is_empty() {
        return metadata.revision;
    }

    debug_assert!(has_distinct_keys(edits.as_ref()), "a key has two versions in one revision");
    let revision = metadata.revision.next();
    metadata.revision = revision;

    // There is one item for each of the first `INLINED_KEYS_MAX` edits; later ones inline nothing.
    let mut inlined = write_changes_row(metadata, batch, edits.as_ref()).into_iter();
    for edit in edits {
        edit.write(metadata, batch, inlined.next().flatten());
    }
    revision
}

fn has_distinct_keys(edits: &[KeyEdit]) -> bool {
    let mut keys = BTreeSet::new();
    edits.iter().all(|edit| keys.insert(&edit.key))
}

/// Writes the row of `changes` for the current revision. Returns the version that it has inlined
/// for each of the first edits, as a slice of that row.
fn write_changes_row(
    metadata: &Metadata,
    batch: &mut WriteBatch,
    edits: &[KeyEdit],
) -> [Option<Bytes>; INLINED_KEYS_MAX] {
    let may_inline = edits.len() <= INLINED_KEYS_MAX;
    let author = batch.author.clone();
    let mut inlined_at = [const { None }; INLINED_KEYS_MAX];

    let row = batch.row(|out| {
        rows::put_header(out, metadata.wall_clock.millis(), author.as_deref());

        for (position, edit) in edits.iter().enumerate() {
            let superseded = if may_inline { edit.row_to_inline() } else { None };
            let change = edit.describe(superseded);
            rows::put_change(out, &change);

            // `put_change` writes the superseded version last.
            if let Some(superseded) = change.superseded {
                inlined_at[position] = Some(out.len() - superseded.len()..out.len());
            }
        }
    });

    let key = batch.row(|out| out.extend_from_slice(&metadata.revision.0.to_be_bytes()));
    batch.change(Table::Changes, key, None, Some(row.clone()));

    inlined_at.map(|range| range.map(|range| row.slice(range)))
}

/// Applies `changes` without writing a history, and skips ahead to `revision`.
///
/// No change may be newer than `revision`, and the store must not have a history yet.
pub(crate) fn load(
    context: &mut Context<'_>,
    written: &mut WrittenKeys,
    revision: Revision,
    changes: &[SourceChange],
) -> Result<()> {
    // Only the last revision keeps a row in `changes`. An earlier command may have left one.
    let former_key = rows::number_key(context.metadata.revision.0);
    if let Some(row) = context.rows.get(Table::Changes, &former_key)? {
        context.batch.change(Table::Changes, former_key, Some(row), None);
    }
    context.metadata.revision = revision;

    for change in changes {
        let before = written.current(context, change.key())?;
        overwrite(context.metadata, context.batch, before, change);
    }
    context.metadata.forget_history();

    write_loaded_changes_row(context, revision, changes);
    Ok(())
}

/// Writes the row of `changes` for the `revision` that a load has reached, so that a watch can
/// start there, as it can after a sweep.
fn write_loaded_changes_row(
    context: &mut Context<'_>,
    revision: Revision,
    changes: &[SourceChange],
) {
    // Go backwards, because only the last change of each key counts.
    let mut keys = BTreeSet::new();
    let of_revision = changes.iter().rev().take_while(|change| change.revision() == revision);
    let last_changes: Vec<_> = of_revision.filter(|change| keys.insert(change.key())).collect();
    if last_changes.is_empty() {
        return;
    }

    let row = context.batch.row(|out| {
        let author = None;
        rows::put_header(out, context.metadata.wall_clock.millis(), author);
        for change in last_changes.into_iter().rev() {
            let kind =
                if change.stored().is_some() { VersionKind::Put } else { VersionKind::Delete };
            let key = change.key().clone();
            let change = KeyChange { kind, key, previous: None, superseded: None, released: None };
            rows::put_change(out, &change);
        }
    });
    context.batch.change(Table::Changes, rows::number_key(revision.0), None, Some(row));
}

/// Replaces the version `before` with that of `change`, without adding it to the history.
fn overwrite(
    metadata: &mut Metadata,
    batch: &mut WriteBatch,
    before: Option<Current>,
    change: &SourceChange,
) {
    // The source does not tell how a key was created, so it may belong to a lock.
    let lease = change.stored().and_then(|stored| stored.lease);
    let to = lease.map(|lease| Attachment { lease, is_data: false });
    leases::move_key(
        metadata,
        batch,
        change.key(),
        before.as_ref().and_then(Current::attachment),
        to,
    );

    let deadline_before = before.as_ref().and_then(|before| before.version.deadline);
    deadlines::move_key(metadata, batch, change.key(), deadline_before, None);

    // No history will refer to the old value, so it is removed at once instead of by a sweep.
    if let Some(before) = &before
        && let Value::Separate(reference) = before.version.value
    {
        values::remove(metadata, batch, reference);
    }

    let old = before.map(|before| before.row);
    let new = change.stored().map(|stored| {
        rows::encode_version(&VersionRow {
            create_revision: stored.create_revision,
            mod_revision: stored.mod_revision,
            version: stored.version,
            value: values::store(metadata, batch, stored.value.clone()),
            lease,
            deadline: None,
            is_data: false,
        })
    });
    if old != new {
        batch.change(Table::Kv, change.key().clone(), old, new);
    }
}

/// The keys that a command has written so far, which its [`MeteredRows`] do not show yet.
#[derive(Default)]
pub(crate) struct WrittenKeys {
    rows: BTreeMap<Bytes, Option<Bytes>>,
    /// How many changes of the batch are in `rows`.
    seen: usize,
}

impl WrittenKeys {
    /// Like [`current`], for a command that may have changed `key` itself. It first takes in the
    /// changes that the batch has got since the last call.
    pub fn current(&mut self, context: &Context<'_>, key: &Bytes) -> Result<Option<Current>> {
        let changes = &context.batch.changes;
        for change in changes[self.seen..].iter().filter(|change| change.table == Table::Kv) {
            self.rows.insert(change.key.clone(), change.new.clone());
        }
        self.seen = changes.len();

        match self.rows.get(key) {
            Some(row) => row.clone().map(|row| decode(context.metadata, row)).transpose(),
            None => current(context.metadata, context.rows, key),
        }
    }
}

/// Reads the current version of `key`.
pub(crate) fn current(
    metadata: &Metadata,
    store: &MeteredRows,
    key: &Bytes,
) -> Result<Option<Current>> {
    let found = store.get(Table::Kv, key)?.map(|row| decode(metadata, row)).transpose()?;
    Ok(found.filter(|current| !store.expired.hides(key, &current.version)))
}

/// Reads the keys of `range` in order, each with its current version.
pub(crate) fn scan<'a, 'rows>(
    metadata: &'a Metadata,
    store: &'a MeteredRows<'rows>,
    range: &KeyRange,
) -> Result<impl Iterator<Item = Result<(Bytes, Current)>> + use<'a, 'rows>> {
    let rows = store.scan(Table::Kv, &range.start, &range.end)?;
    let keys = rows.map(|row| {
        let (key, row) = row?;
        Ok((key, decode(metadata, row)?))
    });
    Ok(keys.filter(
        |found| !matches!(found, Ok((key, current)) if store.expired.hides(key, &current.version)),
    ))
}

/// Like [`scan`], but skips lock keys.
pub(crate) fn scan_data<'a, 'rows>(
    metadata: &'a Metadata,
    store: &'a MeteredRows<'rows>,
    range: &KeyRange,
) -> Result<impl Iterator<Item = Result<(Bytes, Current)>> + use<'a, 'rows>> {
    let keys = scan(metadata, store, range)?;
    Ok(keys
        .filter(|found| !matches!(found, Ok((key, current)) if current.version.is_lock_key(key))))
}

/// One batch of a removal that may take several.
pub(crate) struct RemovalBatch {
    pub removals: Vec<KeyEdit>,
    /// Whether keys are left for another batch.
    pub more: bool,
}

impl RemovalBatch {
    /// Takes the first of `keys`: at least one, at most `keys_max`, and no more once the meter
    /// reports that the batch is full.
    pub fn take(
        store: &MeteredRows,
        keys: impl Iterator<Item = Result<(Bytes, Current)>>,
        keys_max: u64,
    ) -> Result<Self> {
        let mut removals = Vec::new();
        let mut is_full = false;

        for found in keys {
            let (key, current) = found?;
            if is_full {
                return Ok(Self { removals, more: true });
            }
            removals.push(KeyEdit::removal(key, current));
            is_full = removals.len() as u64 >= keys_max || store.is_batch_full();
        }
        Ok(Self { removals, more: false })
    }
}

/// Decodes the current version of a key and checks that its revision exists already.
fn decode(metadata: &Metadata, row: Bytes) -> Result<Current> {
    let version = rows::decode_version(&row)?;
    if version.mod_revision > metadata.revision {
        return Err(corrupt("a version", "newer than the store's revision").into());
    }
    Ok(Current { row, version })
}

/// Builds the history key of a version.
pub(crate) fn history_key(batch: &mut WriteBatch, key: &[u8], revision: Revision) -> Bytes {
    batch.row(|out| rows::put_history_key(out, key, revision))
}
