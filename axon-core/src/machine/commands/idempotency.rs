//! Idempotency keys: a command is applied once under its key, whichever client or replica sends it.
//!
//! Sessions do this for the retries of one client. An idempotency key is chosen by the application and
//! is valid for the whole cluster.
//!
//! * A command under a stored key is not applied; its answer is the outcome of the first one.
//! * Keys expire after [`EXPIRES_AFTER`] of cluster time, and at most [`KEYS_MAX`] are stored. Each
//!   command with a new key removes up to [`REMOVED_PER_KEY`] expired ones.
//! * The stored keys are numbered without gaps, from `idempotency_first` to `idempotency_next` of the
//!   metadata. Of two keys the one with the higher number is younger, unless both are expired.
//! * Each stored key has two rows.
//!
//! A rejected command changed nothing, so that its key is not stored: the client can correct the
//! command and send it again. The key of a transaction whose compares failed is stored, so that a late copy of it is
//! not applied, but another command may take it over.
//!
//! The rows, in `sessions`: `ff` and the key to `1`, fingerprint (16 bytes, big endian), number,
//! cluster time (varints), outcome, memo; `fe` and the number, big endian, to `1` and the key.

use super::{CommandResult, Outcome};
use crate::machine::abort::Result;
use crate::machine::clock::ClusterTime;
use crate::machine::meter::MeteredRows;
use crate::machine::rows::{Reader, put_varint};
use crate::machine::{Batch, Context, Metadata, corrupt};
use crate::storage::{self, Space};
use bytes::{BufMut, Bytes, BytesMut};
use std::time::Duration;

/// The longest key; an empty one is invalid.
pub const STORED_KEY_BYTES_MAX: usize = 256;
/// The most keys that are stored.
pub const KEYS_MAX: u64 = 1_000_000;
/// Cluster time after which a key can be used again.
pub const EXPIRES_AFTER: Duration = Duration::from_hours(24);
/// Expired keys that are removed when one is stored: more than one, so that a backlog shrinks.
const REMOVED_PER_KEY: u64 = 2;

const BY_NUMBER: u8 = 0xfe;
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
    let old = context.rows.get(Space::Sessions, &by_key(key))?;
    let known = old.as_ref().map(KeyRecord::decode).transpose()?;
    let now = context.metadata.clock;
    let valid = known.as_ref().filter(|known| !known.is_expired(now));
    match valid {
        Some(known) if known.fingerprint == fingerprint => return Ok(known.outcome.clone().into()),
        Some(known) if !known.is_conflict() => return Ok(Outcome::KeyReused.into()),
        _ => {}
    }
    let result = run(context)?;
    let store = context.rows;
    let Context { metadata, batch, .. } = context;
    if result.stored.is_rejection() {
        return Ok(result);
    }
    // A key that is taken over keeps its place in the order of expiry.
    let (number, at) = valid.map_or((metadata.idempotency_next, now), |it| (it.number, it.at));
    let (outcome, memo) = (result.stored.clone(), result.memo.clone());
    let row = batch.row(|out| KeyRecord { fingerprint, number, at, outcome, memo }.encode(out));
    batch.change(Space::Sessions, by_key(key), old, Some(row));
    match &known {
        _ if valid.is_some() => return Ok(result),
        Some(known) => close_gap(metadata, store, batch, known.number)?,
        None => remove_expired(metadata, store, batch)?,
    }
    metadata.idempotency_next += 1;
    batch.change(Space::Sessions, by_number(number), None, Some(number_row(key)));
    Ok(result)
}

/// Removes the oldest keys, if they are expired or too many.
fn remove_expired(metadata: &mut Metadata, store: &MeteredRows, batch: &mut Batch) -> Result<()> {
    for _ in 0..REMOVED_PER_KEY {
        if metadata.idempotency_keys() == 0 {
            break;
        }
        let (key, key_row, record) = oldest(metadata, store)?;
        if metadata.idempotency_keys() < KEYS_MAX && !record.is_expired(metadata.clock) {
            break;
        }
        batch.change(Space::Sessions, by_number(record.number), Some(number_row(&key)), None);
        batch.change(Space::Sessions, by_key(&key), Some(key_row), None);
        metadata.idempotency_first += 1;
    }
    Ok(())
}

/// Frees `number`, whose key is expired and gets a new number. The oldest key, which then is expired as
/// well, gets `number`.
fn close_gap(
    metadata: &mut Metadata,
    store: &MeteredRows,
    batch: &mut Batch,
    number: u64,
) -> Result<()> {
    let (key, key_row, record) = oldest(metadata, store)?;
    batch.change(Space::Sessions, by_number(record.number), Some(number_row(&key)), None);
    metadata.idempotency_first += 1;
    if record.number != number {
        let freed = store.get(Space::Sessions, &by_number(number))?;
        batch.change(Space::Sessions, by_number(number), freed, Some(number_row(&key)));
        let moved = batch.row(|out| KeyRecord { number, ..record }.encode(out));
        batch.change(Space::Sessions, by_key(&key), Some(key_row), Some(moved));
    }
    Ok(())
}

/// Reads the oldest stored key, with its row.
fn oldest(metadata: &Metadata, store: &MeteredRows) -> Result<(Bytes, Bytes, KeyRecord)> {
    let missing = || corrupt("idempotency keys", "a row is missing");
    let number = metadata.idempotency_first;
    let number_row = store.get(Space::Sessions, &by_number(number))?.ok_or_else(missing)?;
    let key = Reader::new("an idempotency key", &number_row, FORMAT)?.rest();
    let key_row = store.get(Space::Sessions, &by_key(&key))?.ok_or_else(missing)?;
    let record = KeyRecord::decode(&key_row)?;
    if record.number != number {
        return Err(corrupt("idempotency keys", "two rows disagree").into());
    }
    Ok((key, key_row, record))
}

fn by_key(key: &[u8]) -> Bytes {
    [&[BY_KEY], key].concat().into()
}

fn by_number(number: u64) -> Bytes {
    [&[BY_NUMBER], number.to_be_bytes().as_slice()].concat().into()
}

fn number_row(key: &[u8]) -> Bytes {
    [&[FORMAT], key].concat().into()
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
