//! Idempotency keys: a command is applied once under its key, whichever client or replica sends it.
//!
//! Sessions do this for the retries of one client. An idempotency key is chosen by the application and
//! is valid for the whole cluster.
//!
//! * A command under a stored key is not applied; its answer is the outcome of the first one.
//! * Keys expire after [`EXPIRES_AFTER`] of cluster time. Each command that stores a key removes a
//!   few expired ones of the same user.
//! * All keys together have a limit in bytes. Beyond it, the user who has the most loses its oldest
//!   ones ([`key_queues`]). So nobody loses a key early who has no more than an equal share.
//!
//! A rejected command changed nothing, so that its key is not stored: the client can correct the
//! command and send it again. The key of a transaction whose compares failed is stored, so that a late copy of it is
//! not applied, but another command may take it over.
//!
//! The rows, in `sessions`: `ff` and the key to `1`, fingerprint (16 bytes, big endian), the number
//! of its entry, cluster time (varints), outcome, memo.

use super::{CommandResult, Outcome};
use crate::machine::abort::Result;
use crate::machine::clock::ClusterTime;
use crate::machine::key_queues::{self, Entry};
use crate::machine::rows::{Reader, put_varint};
use crate::machine::{Context, corrupt};
use crate::storage::{self, Space};
use bytes::{BufMut, Bytes, BytesMut};
use std::time::Duration;

/// The longest key; an empty one is invalid.
pub const STORED_KEY_BYTES_MAX: usize = 256;
/// Cluster time after which a key can be used again.
pub const EXPIRES_AFTER: Duration = Duration::from_hours(24);
/// How many times its own size a new key removes at most: more than once, so that a backlog
/// shrinks.
const REMOVED_PER_BYTE: u64 = 2;

const BY_KEY: u8 = 0xff;
const FORMAT: u8 = 1;

/// The stored data of a command that was applied under a key.
pub struct KeyRecord {
    fingerprint: u128,
    number: u64,
    at: ClusterTime,
    /// The outcome of the command.
    pub outcome: Outcome,
    /// See [`CommandResult::memo`].
    pub memo: Bytes,
}

/// Returns the record of `key`, if `get` finds one that keeps other commands from using the key.
pub fn used(
    key: &[u8],
    now: ClusterTime,
    get: impl FnOnce(&Bytes) -> storage::Result<Option<Bytes>>,
) -> storage::Result<Option<KeyRecord>> {
    let known = get(&by_key(key))?.as_ref().map(KeyRecord::decode).transpose()?;
    Ok(known.filter(|known| !known.is_expired(now) && !known.is_conflict()))
}

/// Returns the outcome of the command with `fingerprint`, if `get` finds that it was applied under
/// `key`.
pub fn earlier_outcome(
    key: &[u8],
    fingerprint: u128,
    now: ClusterTime,
    get: impl FnOnce(&Bytes) -> storage::Result<Option<Bytes>>,
) -> storage::Result<Option<Outcome>> {
    let Some(row) = get(&by_key(key))? else { return Ok(None) };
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
        let reason = format!("an idempotency key has 1 to {STORED_KEY_BYTES_MAX} bytes");
        return Ok(Outcome::Refused(reason).into());
    }

    let now = context.metadata.clock;
    let old = context.rows.get(Space::Sessions, &by_key(key))?;
    match old.as_ref().map(KeyRecord::decode).transpose()? {
        Some(known) if known.is_expired(now) => {}
        Some(known) if known.fingerprint == fingerprint => return Ok(known.outcome.into()),
        Some(known) if !known.is_conflict() => return Ok(Outcome::KeyReused.into()),
        _ => {}
    }

    let result = run(context)?;
    if result.stored.is_rejection() {
        return Ok(result);
    }

    let user = context.batch.author.clone().unwrap_or_default();
    let number = context.key_queues.numbers(&user).end;
    let record = KeyRecord {
        fingerprint,
        number,
        at: now,
        outcome: result.stored.clone(),
        memo: result.memo.clone(),
    };
    let row = context.batch.row(|out| record.encode(out));
    let entry = Entry::new(key.clone(), row.len(), now);
    make_room(context, &user, &entry)?;

    context.metadata.idempotency_stored += u64::from(old.is_none());
    context.batch.change(Space::Sessions, by_key(key), old, Some(row));

    let entry = context.batch.row(|out| entry.encode(out));
    context.batch.change(Space::Sessions, key_queues::row_key(&user, number), None, Some(entry));
    Ok(result)
}

/// Removes the oldest entries of one queue before `user` gets a `new` one: those that are over the
/// limit if all keys are too large together, and otherwise the expired ones of `user`.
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
        let entry_row = context.rows.get(Space::Sessions, &entry_key)?;
        let entry_row = entry_row.ok_or_else(|| corrupt("idempotency keys", "a row is missing"))?;
        let entry = Entry::decode(&entry_row)?;
        if freed >= excess && now.since(entry.at) < EXPIRES_AFTER {
            break;
        }

        // The key may have been stored again since, or is being stored now.
        let row = context.rows.get(Space::Sessions, &by_key(&entry.key))?;
        let record = row.as_ref().map(KeyRecord::decode).transpose()?;
        if let Some(record) = record
            && record.number == number
            && entry.key != new.key
        {
            // An entry from an older backup has no time of its own.
            if freed >= excess && !record.is_expired(now) {
                break;
            }
            context.batch.change(Space::Sessions, by_key(&entry.key), row, None);
            context.metadata.idempotency_removed += 1;
        }

        context.batch.change(Space::Sessions, entry_key, Some(entry_row), None);
        freed += entry.bytes;
    }
    Ok(())
}

fn by_key(key: &[u8]) -> Bytes {
    [&[BY_KEY], key].concat().into()
}

impl KeyRecord {
    fn is_expired(&self, now: ClusterTime) -> bool {
        now.since(self.at) >= EXPIRES_AFTER
    }

    fn is_conflict(&self) -> bool {
        matches!(&self.outcome, Outcome::Txn(done) if done.is_conflict())
    }

    fn encode(&self, out: &mut BytesMut) {
        out.put_u8(FORMAT);
        out.put_u128(self.fingerprint);
        put_varint(out, self.number);
        put_varint(out, self.at.millis());
        self.outcome.put(out);
        out.extend_from_slice(&self.memo);
    }

    fn decode(row: &Bytes) -> storage::Result<Self> {
        let mut reader = Reader::new("an idempotency key's outcome", row, FORMAT)?;
        Ok(Self {
            fingerprint: u128::from_be_bytes(reader.array()?),
            number: reader.varint()?,
            at: ClusterTime::at(reader.varint()?),
            outcome: Outcome::take(&mut reader)?,
            memo: reader.rest(),
        })
    }
}
