//! Idempotency keys: a command is applied once under its key, whichever client or replica sends it.
//!
//! Sessions do this for the retries of one client. An idempotency key is chosen by the application
//! and is valid for the whole cluster. A stored key has two rows: a record with the outcome, and
//! an entry in its user's queue, which decides when it is removed.
//!
//! * A command under a stored key is not applied. It gets the outcome of the first one.
//! * Keys expire after [`EXPIRES_AFTER`] of cluster time. Each command that stores a key removes a
//!   few expired keys of the same user.
//! * All keys together have a limit in bytes. Beyond it, the user who has the most loses the oldest
//!   ones ([`key_queues`]). So a user who has no more than an equal share never loses a key early.
//! * The key of a rejected command is not stored, because the command changed nothing. The client
//!   can correct it and send it again.
//! * The key of a transaction whose compares failed is stored, so that a late copy of it is not
//!   applied.
//!
//! The rows, in `system`: the key is `ff` and the idempotency key. The row is `1`, the
//! fingerprint (16 bytes, big endian), the number of its queue entry and cluster time (varints),
//! the outcome, and the stored result.

use super::{CommandResult, Outcome};
use crate::error::Rejection;
use crate::machine::abort::Result;
use crate::machine::clock::ClusterTime;
use crate::machine::key_queues::{self, Entry};
use crate::machine::metadata::VERSION_2;
use crate::machine::rows::{RowReader, put_varint};
use crate::machine::{Context, Metadata, corrupt};
use crate::storage::{self, Table};
use bytes::{BufMut, Bytes, BytesMut};
use std::time::Duration;

/// The longest key; an empty one is invalid.
pub const STORED_KEY_BYTES_MAX: usize = 256;
/// Cluster time after which a key can be used again.
pub const EXPIRES_AFTER: Duration = Duration::from_hours(24);
/// A new key evicts up to this many times its own size. It is more than 1, so that a backlog
/// shrinks.
const REMOVED_PER_BYTE: u64 = 2;

/// The first byte of the keys of the rows.
const PREFIX: u8 = 0xff;
const FORMAT: u8 = 1;

/// The stored data of a command that was applied under a key.
pub struct KeyRecord {
    /// A hash of the command.
    fingerprint: u128,
    /// The number of the key's entry in its user's queue.
    number: u64,
    /// When the command was applied.
    at: ClusterTime,
    /// The outcome of the command.
    pub outcome: Outcome,
    /// See [`CommandResult::stored_result`].
    pub stored_result: Bytes,
}

/// Returns the record of `key`, if `get` finds one that keeps other commands from using the key.
pub fn used(
    key: &[u8],
    metadata: &Metadata,
    get: impl FnOnce(&Bytes) -> storage::Result<Option<Bytes>>,
) -> storage::Result<Option<KeyRecord>> {
    let known = get(&row_key(key))?.as_ref().map(KeyRecord::decode).transpose()?;
    Ok(known.filter(|known| !known.is_expired(metadata.clock) && !known.may_be_replaced(metadata)))
}

/// Returns the outcome of the command with `fingerprint`, if `get` finds that it was applied under
/// `key`.
pub fn earlier_outcome(
    key: &[u8],
    fingerprint: u128,
    now: ClusterTime,
    get: impl FnOnce(&Bytes) -> storage::Result<Option<Bytes>>,
) -> storage::Result<Option<Outcome>> {
    let Some(row) = get(&row_key(key))? else { return Ok(None) };
    let known = KeyRecord::decode(&row)?;

    let is_repeated = known.fingerprint == fingerprint && !known.is_expired(now);
    Ok(is_repeated.then_some(known.outcome))
}

/// Calls `run` to apply a command, unless one was applied under `key` before.
pub(super) fn apply_once(
    context: &mut Context<'_>,
    key: &Bytes,
    fingerprint: u128,
    run: impl FnOnce(&mut Context<'_>) -> Result<CommandResult>,
) -> Result<CommandResult> {
    if key.is_empty() || key.len() > STORED_KEY_BYTES_MAX {
        return Err(Rejection::InvalidIdempotencyKey.into());
    }

    let now = context.metadata.clock;
    let old = context.rows.get(Table::System, &row_key(key))?;
    match old.as_ref().map(KeyRecord::decode).transpose()? {
        Some(known) if known.is_expired(now) => {}
        Some(known) if known.fingerprint == fingerprint => return Ok(known.outcome.into()),
        Some(known) if known.may_be_replaced(context.metadata) => {}
        Some(_) => return Err(Rejection::IdempotencyMismatch.into()),
        None => {}
    }

    let result = run(context)?;
    if !result.outcome.is_rejection() {
        store(context, key, fingerprint, &result, old)?;
    }
    Ok(result)
}

/// Stores `result` under `key` in place of the `old` row, and appends the key to its user's queue.
fn store(
    context: &mut Context<'_>,
    key: &Bytes,
    fingerprint: u128,
    result: &CommandResult,
    old: Option<Bytes>,
) -> Result<()> {
    let now = context.metadata.clock;
    let user = context.batch.author.clone().unwrap_or_default();
    let number = context.key_queues.numbers(&user).end;

    let record = KeyRecord {
        fingerprint,
        number,
        at: now,
        outcome: result.outcome.clone(),
        stored_result: result.stored_result.clone(),
    };
    let row = context.batch.row(|out| record.encode(out));

    let entry = Entry::new(key.clone(), row.len(), now);
    make_room(context, &user, &entry)?;

    context.metadata.idempotency_stored += u64::from(old.is_none());
    context.batch.change(Table::System, row_key(key), old, Some(row));

    let entry = context.batch.row(|out| entry.encode(out));
    context.batch.change(Table::System, key_queues::row_key(&user, number), None, Some(entry));
    Ok(())
}

/// Removes the oldest entries of one queue before `user` gets a `new` one.
///
/// If all keys together would be over the limit, it evicts from the queue that
/// [`victim`](key_queues::KeyQueues::victim) chooses. Otherwise it removes expired keys of `user`.
fn make_room(context: &mut Context<'_>, user: &Bytes, new: &Entry) -> Result<()> {
    let now = context.metadata.clock;
    let queues = context.key_queues;
    let limit = context.current_settings().idempotency_bytes;

    let excess = (queues.bytes() + new.bytes).saturating_sub(limit);
    let victim = if excess > 0 { queues.victim(now, EXPIRES_AFTER) } else { None };
    let victim = victim.unwrap_or(user);

    let mut freed = 0;
    for number in queues.numbers(victim) {
        if freed >= REMOVED_PER_BYTE * new.bytes {
            break;
        }

        let entry_key = key_queues::row_key(victim, number);
        let entry_row = context.rows.get(Table::System, &entry_key)?;
        let entry_row = entry_row.ok_or_else(|| corrupt("idempotency keys", "a row is missing"))?;
        let entry = Entry::decode(&entry_row)?;

        // Once the keys are within the limit, only expired ones are removed.
        let is_within_limit = freed >= excess;
        if is_within_limit && now.since(entry.at) < EXPIRES_AFTER {
            break;
        }

        // The key may have been stored again since, or is being stored now. Then only the entry is
        // removed.
        let row = context.rows.get(Table::System, &row_key(&entry.key))?;
        let record = row.as_ref().map(KeyRecord::decode).transpose()?;
        if let Some(record) = record
            && record.number == number
            && entry.key != new.key
        {
            context.batch.change(Table::System, row_key(&entry.key), row, None);
            context.metadata.idempotency_removed += 1;
        }

        context.batch.change(Table::System, entry_key, Some(entry_row), None);
        freed += entry.bytes;
    }
    Ok(())
}

fn row_key(key: &[u8]) -> Bytes {
    [&[PREFIX], key].concat().into()
}

impl KeyRecord {
    fn is_expired(&self, now: ClusterTime) -> bool {
        now.since(self.at) >= EXPIRES_AFTER
    }

    /// Reports whether another command may use the key. Version 1 allows that after a transaction
    /// whose compares failed, although a delayed copy of that transaction can then be applied.
    fn may_be_replaced(&self, metadata: &Metadata) -> bool {
        let is_conflict = matches!(&self.outcome, Outcome::Txn(done) if done.is_conflict());
        is_conflict && metadata.cluster_version < VERSION_2
    }

    fn encode(&self, out: &mut BytesMut) {
        out.put_u8(FORMAT);
        out.put_u128(self.fingerprint);
        put_varint(out, self.number);
        put_varint(out, self.at.millis());
        self.outcome.put(out);
        out.extend_from_slice(&self.stored_result);
    }

    fn decode(row: &Bytes) -> storage::Result<Self> {
        let mut reader = RowReader::new("an idempotency key's outcome", row, FORMAT)?;
        Ok(Self {
            fingerprint: u128::from_be_bytes(reader.array()?),
            number: reader.varint()?,
            at: ClusterTime::at(reader.varint()?),
            outcome: Outcome::take(&mut reader)?,
            stored_result: reader.rest(),
        })
    }
}
