//! Leases: when a lease ends, the keys that are attached to it are removed.
//!
//! * The state has the time to live of each lease, and its keys. The leader decides when a lease
//!   expires (`replica/expiry/lessor.rs`), and proposes that as a command.
//! * A key has at most one lease, and that lease exists.
//! * A lease belongs to the user who has created it. Each user has a limit. As in etcd, removing a
//!   user does not end its leases.
//! * A user may attach keys to a lease, or revoke it, as its owner or with the permission to write
//!   all its keys. That is checked at apply, because the id may have been granted again meanwhile.
//! * Leases from a migration have no owner, and neither have those that clients created before
//!   permissions were enforced. Any user may use one while it has no keys.
//! * All keys of a lease are removed under one revision. Only a lease with thousands of keys takes
//!   several [batches](super::kv::RemovalBatch). After the first batch it accepts no more keys.
//! * A lease that was created for a lock ends with its lock key. The former holder's next
//!   keepalive then fails.
//!
//! The rows, in `system`, with the lease in big endian and times as varints of milliseconds:
//!
//! | key | row |
//! |---|---|
//! | `fc`, lease | `1` (`2` for a lock's lease), time to live, remaining time, the owner if any |
//! | `fd`, lease, key | `1` |

use super::abort;
use super::meter::{KEY_PERMISSION_COST, MeteredRows};
use super::rows::{RowReader, put_varint};
use super::{Context, Metadata, RowUpdate, WriteBatch, corrupt, lock_keys};
use crate::access::Permission;
use crate::error::{Limit, Rejection};
use crate::storage::{Result, Table};
use crate::types::{KeyRange, LeaseId, LogIndex};
use bytes::{BufMut, Bytes, BytesMut};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, Range};
use xxhash_rust::xxh3::xxh3_64;

/// The first possible key of the rows of leases.
const ROWS_FROM: &[u8] = &[LEASE];

/// The first byte of the key of a lease's row.
pub(super) const LEASE: u8 = 0xfc;
/// The first byte of the key of a leased key's row.
pub const LEASED_KEY: u8 = 0xfd;
/// The owner of a lease that a migration or an anonymous client has created. No user has this name.
pub const SHARED: &[u8] = b"*";
const FORMAT: u8 = 1;
/// Replaces [`FORMAT`] in the row of a lease that was created for a lock.
const FOR_LOCK: u8 = 2;
pub(super) const KEY_ROW: Bytes = Bytes::from_static(&[FORMAT]);
/// The bytes before the key in the row of a leased key: `fd` and the lease.
const KEY_PREFIX_BYTES: usize = 9;
/// The ids that the cluster chooses have this prefix, and differ in these bits.
const CHOSEN_PREFIX: u64 = 0x7a0e << 48;
const CHOSEN_BITS: u64 = (1 << 48) - 1;

/// A lease, as its row has it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseRow {
    /// The time to live.
    pub ttl_millis: u64,
    /// The remaining time to live after a change of leader; 0: it is ending.
    pub remaining_millis: u64,
    /// The user who has created it, or [`SHARED`]; empty for a trusted caller that is no user.
    pub owner: Bytes,
    /// Whether the lease ends with its lock key.
    pub for_lock: bool,
}

impl LeaseRow {
    /// Decodes its row.
    pub fn decode(row: &Bytes) -> Result<Self> {
        let for_lock = row.starts_with(&[FOR_LOCK]);
        let mut reader = RowReader::new("a lease", row, if for_lock { FOR_LOCK } else { FORMAT })?;
        let ttl_millis = reader.varint()?;
        let remaining_millis = reader.varint()?;
        Ok(Self { ttl_millis, remaining_millis, owner: reader.rest(), for_lock })
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_u8(if self.for_lock { FOR_LOCK } else { FORMAT });
        put_varint(out, self.ttl_millis);
        put_varint(out, self.remaining_millis);
        out.put_slice(&self.owner);
    }

    /// Reports whether the lease has ended, but some of its keys are not removed yet.
    #[must_use]
    pub const fn is_ending(&self) -> bool {
        self.remaining_millis == 0
    }
}

/// Returns the key of the row of `lease`.
pub fn row_key(lease: LeaseId) -> Bytes {
    prefixed(LEASE, lease, &[])
}

/// Returns the lease whose row has this key; `None` if it is another kind of row.
pub fn lease_of(row_key: &[u8]) -> Option<LeaseId> {
    let (&LEASE, id) = row_key.split_first()? else { return None };
    Some(LeaseId(u64::from_be_bytes(id.try_into().ok()?)))
}

/// Returns the range of the rows of all leases after `after`.
#[must_use]
pub fn rows_after(after: Option<LeaseId>) -> Range<Bytes> {
    let start = match after {
        // With a zero appended, this is the first key after the row of that lease.
        Some(lease) => prefixed(LEASE, lease, &[0]),
        None => Bytes::from_static(ROWS_FROM),
    };
    start..Bytes::from_static(&[LEASED_KEY])
}

/// Returns the bounds of the rows of the keys of `lease` after `after`.
#[must_use]
pub fn key_rows_after(lease: LeaseId, after: Option<&[u8]>) -> (Bound<Bytes>, Bound<Bytes>) {
    let start = after.map_or(Bound::Unbounded, Bound::Excluded);
    key_rows(lease, start, Bound::Unbounded)
}

/// Returns the bounds of the rows of the keys of `lease` from `start` to `end`.
#[must_use]
pub fn key_rows(
    lease: LeaseId,
    start: Bound<&[u8]>,
    end: Bound<&[u8]>,
) -> (Bound<Bytes>, Bound<Bytes>) {
    let row_key = |key: &[u8]| prefixed(LEASED_KEY, lease, key);
    let start = match start {
        Bound::Unbounded => Bound::Included(row_key(&[])),
        bound => bound.map(row_key),
    };
    let end = match end {
        Bound::Unbounded => KeyRange::prefix(row_key(&[])).end,
        bound => bound.map(row_key),
    };
    (start, end)
}

/// Returns the lease of a leased key's row.
pub fn lease_of_key(row_key: &[u8]) -> Option<LeaseId> {
    let id = row_key.get(1..)?.first_chunk()?;
    Some(LeaseId(u64::from_be_bytes(*id)))
}

/// Returns the key that a leased key's row refers to.
pub fn leased_key(mut row_key: Bytes) -> Result<Bytes> {
    if row_key.len() <= KEY_PREFIX_BYTES {
        return Err(corrupt("a leased key", "empty key"));
    }
    Ok(row_key.split_off(KEY_PREFIX_BYTES))
}

pub(super) fn prefixed(kind: u8, lease: LeaseId, rest: &[u8]) -> Bytes {
    [&[kind], lease.0.to_be_bytes().as_slice(), rest].concat().into()
}

/// Reads a lease.
pub(super) fn read(store: &MeteredRows, lease: LeaseId) -> abort::Result<Option<LeaseRow>> {
    let row = store.get(Table::System, &row_key(lease))?;
    Ok(row.as_ref().map(LeaseRow::decode).transpose()?)
}

/// Rejects the command unless its author may use `lease`. An absent lease is left to the caller.
pub(super) fn authorize(context: &Context<'_>, lease: LeaseId) -> abort::Result<()> {
    if !context.is_author_restricted {
        return Ok(());
    }

    let Some(row) = read(context.rows, lease)? else { return Ok(()) };
    if context.batch.author.as_ref() == Some(&row.owner) {
        return Ok(());
    }

    // A user who may write all keys may use any lease.
    let Some(user) = context.restricted_author()? else { return Ok(()) };

    let is_unclaimed = row.owner == SHARED && !has_keys(context.rows, lease)?;
    if is_unclaimed { Ok(()) } else { authorize_keys(context, user, lease) }
}

fn has_keys(store: &MeteredRows, lease: LeaseId) -> abort::Result<bool> {
    let (start, end) = key_rows_after(lease, None);
    Ok(store.scan(Table::System, &start, &end)?.next().transpose()?.is_some())
}

/// Reports whether `lease` has a key that is named after it.
pub(super) fn has_named_key(store: &MeteredRows, lease: LeaseId) -> abort::Result<bool> {
    let (start, end) = key_rows_after(lease, None);
    for found in store.scan(Table::System, &start, &end)? {
        if lease.queue_of(&leased_key(found?.0)?).is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Rejects the command unless the permissions of `user` let it use `lease`, which it does not own.
fn authorize_keys(context: &Context<'_>, user: &str, lease: LeaseId) -> abort::Result<()> {
    let check_cost = KEY_PERMISSION_COST * context.access.permissions(user).count() as u64;
    let (start, end) = key_rows_after(lease, None);
    let keys = context.rows.scan(Table::System, &start, &end)?.map(|found| {
        context.rows.charge(check_cost)?;
        Ok(leased_key(found?.0)?)
    });

    Permission::require_for_foreign_lease(keys, |needed| {
        if context.access.allows(user, &needed) { Ok(()) } else { Err(Rejection::Forbidden.into()) }
    })
}

/// Reports whether the cluster may choose, or have chosen, the id `lease`.
pub(super) fn is_reserved(lease: LeaseId) -> bool {
    lease.0 & !CHOSEN_BITS == CHOSEN_PREFIX
}

/// Chooses the id of the lease that the command at `position` of the entry at `index` creates.
///
/// The id is a hash that includes the cluster's id. So a restored cluster does not choose the ids
/// that holders of the old cluster's leases still use.
pub(super) fn choose_id(
    metadata: &Metadata,
    store: &MeteredRows,
    index: LogIndex,
    position: usize,
) -> abort::Result<LeaseId> {
    let cluster = metadata.cluster_id.unwrap_or_default().0;
    let numbers = [cluster, u128::from(index.0), position as u128].map(u128::to_be_bytes);
    let mut number = xxh3_64(numbers.as_flattened());

    // After a collision, take the next free id.
    loop {
        let lease = LeaseId(CHOSEN_PREFIX | (number & CHOSEN_BITS));
        if store.get(Table::System, &row_key(lease))?.is_none() {
            return Ok(lease);
        }
        number = number.wrapping_add(1);
    }
}

/// The number of leases of each user.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct LeaseCounts {
    by_owner: BTreeMap<Bytes, u64>,
}

impl LeaseCounts {
    /// Applies the change of a lease's row.
    pub(super) fn update(&mut self, change: &RowUpdate) -> Result<()> {
        match (&change.old, &change.new) {
            (None, Some(row)) => {
                let owner = Bytes::copy_from_slice(&LeaseRow::decode(row)?.owner);
                *self.by_owner.entry(owner).or_default() += 1;
            }
            (Some(row), None) => {
                let owner = LeaseRow::decode(row)?.owner;
                let count = self.by_owner.get_mut(&owner).expect("each lease is counted");
                *count -= 1;
                if *count == 0 {
                    self.by_owner.remove(&owner);
                }
            }
            // The owner of a lease never changes.
            _ => {}
        }
        Ok(())
    }
}

/// Creates a lease that does not exist. The author of the command owns it, if it is a user.
pub(super) fn grant(
    context: &mut Context<'_>,
    lease: LeaseId,
    ttl_millis: u64,
    for_lock: bool,
) -> abort::Result<()> {
    let author = context.batch.author.clone().unwrap_or_default();
    let is_user = str::from_utf8(&author).is_ok_and(|name| context.access.users.contains_key(name));
    let owner = if is_user {
        author
    } else if context.is_author_anonymous {
        // Once permissions are enforced, the holder comes back as a user.
        Bytes::from_static(SHARED)
    } else {
        Bytes::new()
    };

    let held = context.lease_counts.by_owner.get(&owner).copied().unwrap_or_default();
    let limit = context.current_settings().leases_per_user;
    if is_user && held >= limit {
        return Err(Rejection::LimitReached { what: Limit::LeasesPerUser, limit }.into());
    }

    let row = LeaseRow { ttl_millis, remaining_millis: ttl_millis, owner, for_lock };
    let row = context.batch.row(|out| row.encode(out));
    context.batch.change(Table::System, row_key(lease), None, Some(row));
    context.metadata.leases += 1;
    Ok(())
}

/// Creates a lease of the source of a migration, or gives an existing one its time to live.
pub(super) fn import(
    context: &mut Context<'_>,
    lease: LeaseId,
    ttl_millis: u64,
) -> abort::Result<()> {
    let key = row_key(lease);
    let old = context.rows.get(Table::System, &key)?;

    let owner = if let Some(row) = &old {
        LeaseRow::decode(row)?.owner
    } else {
        context.metadata.leases += 1;
        Bytes::from_static(SHARED)
    };

    let row = LeaseRow { ttl_millis, remaining_millis: ttl_millis, owner, for_lock: false };
    let new = Some(context.batch.row(|out| row.encode(out)));
    if old != new {
        context.batch.change(Table::System, key, old, new);
    }
    Ok(())
}

/// Removes a lease, unless it has keys. So this never makes a revision.
pub(super) fn remove_if_unused(context: &mut Context<'_>, lease: LeaseId) -> abort::Result<()> {
    let key = row_key(lease);
    let Some(row) = context.rows.get(Table::System, &key)? else { return Ok(()) };

    if !has_keys(context.rows, lease)? {
        context.batch.change(Table::System, key, Some(row), None);
        context.metadata.leases -= 1;
    }
    Ok(())
}

/// Ends those of `leases` that were created for a lock. Each has just lost its lock key.
pub(super) fn end_with_locks(
    context: &mut Context<'_>,
    leases: impl IntoIterator<Item = LeaseId>,
) -> abort::Result<()> {
    // A command cannot read its own changes, so it must not change a row twice.
    for lease in BTreeSet::from_iter(leases) {
        let Some(row) = context.rows.get(Table::System, &row_key(lease))? else { continue };
        if LeaseRow::decode(&row)?.for_lock {
            mark_ending(context.batch, lease, row)?;
        }
    }
    Ok(())
}

/// Marks the lease with this `row` as ending. From then on it accepts no keys and no keepalives,
/// and the leader removes it like an expired lease.
pub(super) fn mark_ending(batch: &mut WriteBatch, lease: LeaseId, row: Bytes) -> Result<()> {
    let ending = LeaseRow { remaining_millis: 0, ..LeaseRow::decode(&row)? };
    let ending = batch.row(|out| ending.encode(out));
    batch.change(Table::System, row_key(lease), Some(row), Some(ending));
    Ok(())
}

/// Sets the time that a lease has left after a change of leader. Has no effect on a lease that does
/// not exist or is ending.
pub(super) fn set_remaining(
    store: &MeteredRows,
    batch: &mut WriteBatch,
    lease: LeaseId,
    remaining_millis: u64,
) -> abort::Result<()> {
    let key = row_key(lease);
    let Some(row) = store.get(Table::System, &key)? else { return Ok(()) };
    let known = LeaseRow::decode(&row)?;

    // At least 1, because 0 would mark the lease as ending.
    let remaining_millis = remaining_millis.clamp(1, known.ttl_millis.max(1));
    if !known.is_ending() && known.remaining_millis != remaining_millis {
        let new = batch.row(|out| LeaseRow { remaining_millis, ..known }.encode(out));
        batch.change(Table::System, key, Some(row), Some(new));
    }
    Ok(())
}

/// How a key is attached to a lease.
#[derive(Clone, Copy)]
pub(super) struct Attachment {
    pub lease: LeaseId,
    /// See [`VersionRow::is_data`](super::rows::VersionRow::is_data).
    pub is_data: bool,
}

impl Attachment {
    /// Returns the key of the row that `key` has in the index of lock keys, if any.
    fn lock_row_key(self, key: &[u8]) -> Option<Bytes> {
        if self.is_data { None } else { lock_keys::row_key(self.lease, key) }
    }
}

/// Detaches `key` from one lease and attaches it to another. Keeps the index of [`lock_keys`] up to
/// date.
pub(super) fn move_key(
    metadata: &mut Metadata,
    batch: &mut WriteBatch,
    key: &[u8],
    from: Option<Attachment>,
    to: Option<Attachment>,
) {
    if from.map(|from| from.lease) == to.map(|to| to.lease) {
        return;
    }

    if let Some(from) = from {
        batch.change(Table::System, prefixed(LEASED_KEY, from.lease, key), Some(KEY_ROW), None);
        metadata.leased_keys -= 1;
        if let Some(row_key) = from.lock_row_key(key) {
            batch.change(Table::System, row_key, Some(lock_keys::ROW), None);
            metadata.lock_keys -= 1;
        }
    }

    if let Some(to) = to {
        batch.change(Table::System, prefixed(LEASED_KEY, to.lease, key), None, Some(KEY_ROW));
        metadata.leased_keys += 1;
        if let Some(row_key) = to.lock_row_key(key) {
            batch.change(Table::System, row_key, None, Some(lock_keys::ROW));
            metadata.lock_keys += 1;
        }
    }
}
