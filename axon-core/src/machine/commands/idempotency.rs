//! Idempotency keys: a command is applied once under its key, whichever client or replica sends it.
//!
//! Sessions do this for the retries of one client. An idempotency key is chosen by the application
//! and is valid for the whole cluster. A stored key has two rows: a record with the outcome, and
//! an entry in its user's queue, which decides when it is removed.
//!
//! * A command under a stored key is not applied. It gets the outcome of the first one.
//! * A key is stored for its whole [lifetime](Queue::lifetime) in cluster time. Each
//!   command that stores a key removes a few expired keys of the same queue, and
//!   [`ExpireIdempotencyKeys`](super::ExpireIdempotencyKeys) removes the others.
//! * Keys are bounded like other data: a user who may write all keys can fill the disk. Any other
//!   user's command is rejected if its queue is full.
//! * Before cluster version 3, all keys share one limit, beyond which the user who has the most
//!   loses the oldest ones.
//! * The key of a rejected command is not stored, because the command changed nothing. The client
//!   can correct it and send it again.
//! * The key of a transaction whose compares failed is stored, so that a late copy of it is not
//!   applied.
//!
//! The rows, in `system`: the key is `ff` and the idempotency key. The row is `1`, the
//! fingerprint (16 bytes, big endian), the number of its queue entry and cluster time (varints),
//! the outcome, and the stored result.

use super::{CommandResult, Outcome};
use crate::error::{Limit, Rejection};
use crate::machine::abort::Result;
use crate::machine::clock::ClusterTime;
use crate::machine::key_queues::{Entry, Queue};
use crate::machine::metadata::{VERSION_2, VERSION_3};
use crate::machine::rows::{RowReader, put_varint};
use crate::machine::{Context, Metadata, corrupt};
use crate::storage::{self, Row, Table};
use crate::store::{IDEMPOTENCY_KEY_LIFETIME, RETRY_KEY_PREFIX};
use bytes::{BufMut, Bytes, BytesMut};
use std::collections::BTreeMap;

/// The longest key; an empty one is invalid.
pub const STORED_KEY_BYTES_MAX: usize = 256;
/// What [`stored_key`] adds to a user's name and an idempotency key: two lengths, and the batch
/// index.
pub(crate) const STORED_KEY_OVERHEAD_BYTES: usize = 2 + size_of::<u32>();
/// How much more room a user has for retry keys than for others. By default that allows about 8,000
/// writes a second.
const RETRY_ROOM_FACTOR: u64 = 8;
/// A new key removes up to this many times its own size. It is more than 1, so that a backlog
/// shrinks.
const REMOVED_PER_BYTE: u64 = 2;

/// The first byte of the keys of the rows.
pub(in crate::machine) const PREFIX: u8 = 0xff;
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

/// Returns an idempotency key as it is stored. A call may make several writes under one key, which
/// `batch_index` numbers from 0.
pub fn stored_key(user: Option<&str>, key: &[u8], batch_index: u32) -> Bytes {
    let user = user.unwrap_or_default();

    // The lengths keep the user "ab" with the key "c" apart from the user "a" with the key "bc".
    let lengths = [user.len() as u8, key.len() as u8];
    [&lengths, user.as_bytes(), key, &batch_index.to_be_bytes()].concat().into()
}

/// Splits a [`stored_key`] into the name of its user, and the rest.
fn split_user(key: &[u8]) -> (&[u8], &[u8]) {
    let [user_bytes, _, rest @ ..] = key else { return (&[], key) };
    rest.split_at_checked(usize::from(*user_bytes)).unwrap_or((&[], key))
}

/// Returns the queue of `user` to which the stored `key` belongs.
fn queue_of(user: &[u8], key: &[u8], metadata: &Metadata) -> Queue {
    let (_, chosen) = split_user(key);
    if metadata.cluster_version >= VERSION_3 && chosen.starts_with(RETRY_KEY_PREFIX.as_bytes()) {
        Queue::of_retries(user)
    } else {
        Queue::of(user)
    }
}

/// Returns the record of `key`, if `get` finds one that keeps other commands from using the key.
pub fn used(
    key: &[u8],
    metadata: &Metadata,
    get: impl FnOnce(&Bytes) -> storage::Result<Option<Bytes>>,
) -> storage::Result<Option<KeyRecord>> {
    let known = get(&row_key(key))?.as_ref().map(KeyRecord::decode).transpose()?;
    Ok(known.filter(|known| !known.is_expired(key, metadata) && !known.may_be_replaced(metadata)))
}

/// Returns the outcome of the command with `fingerprint`, if `get` finds that it was applied under
/// `key`.
pub fn earlier_outcome(
    key: &[u8],
    fingerprint: u128,
    metadata: &Metadata,
    get: impl FnOnce(&Bytes) -> storage::Result<Option<Bytes>>,
) -> storage::Result<Option<Outcome>> {
    let Some(row) = get(&row_key(key))? else { return Ok(None) };
    let known = KeyRecord::decode(&row)?;

    let is_repeated = known.fingerprint == fingerprint && !known.is_expired(key, metadata);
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

    let old = context.rows.get(Table::System, &row_key(key))?;
    match old.as_ref().map(KeyRecord::decode).transpose()? {
        Some(known) if known.is_expired(key, context.metadata) => {}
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
    let queue = queue_of(&user, key, context.metadata);
    let number = context.key_queues.numbers(&queue).end;

    let record = KeyRecord {
        fingerprint,
        number,
        at: now,
        outcome: result.outcome.clone(),
        stored_result: result.stored_result.clone(),
    };
    let row = context.batch.row(|out| record.encode(out));

    let entry = Entry::new(key.clone(), row.len(), now);
    if context.metadata.cluster_version >= VERSION_3 {
        make_room(context, &queue, &entry)?;
    } else {
        evict(context, &queue, &entry)?;
    }

    context.metadata.idempotency_stored += u64::from(old.is_none());
    context.batch.change(Table::System, row_key(key), old, Some(row));

    let entry = context.batch.row(|out| entry.encode(out));
    context.batch.change(Table::System, queue.row_key(number), None, Some(entry));
    Ok(())
}

/// Removes some expired entries of `queue`, and rejects the command if the `new` one does not fit.
fn make_room(context: &mut Context<'_>, queue: &Queue, new: &Entry) -> Result<()> {
    let now = context.metadata.clock;
    let is_removed = |oldest: &Entry, freed: u64| {
        freed < REMOVED_PER_BYTE * new.bytes && now.since(oldest.at) >= queue.lifetime()
    };
    let freed = remove_oldest(context, queue, Some(&new.key), is_removed)?;

    let factor = if queue.has_retries() { RETRY_ROOM_FACTOR } else { 1 };
    let limit = context.current_settings().idempotency_bytes.saturating_mul(factor);
    let grows = new.bytes > freed;
    let is_full = context.key_queues.bytes_of(queue) - freed + new.bytes > limit;
    if grows && is_full && context.restricted_author()?.is_some() {
        return Err(Rejection::LimitReached { what: Limit::IdempotencyBytes, limit }.into());
    }
    Ok(())
}

/// Removes the oldest entries of one queue before `queue` gets a `new` one, before version 3.
///
/// If all keys together would be over the limit, it evicts from the queue that
/// [`victim`](crate::machine::key_queues::KeyQueues::victim) chooses. Otherwise it removes expired
/// keys of `queue`.
fn evict(context: &mut Context<'_>, queue: &Queue, new: &Entry) -> Result<()> {
    let now = context.metadata.clock;
    let queues = context.key_queues;
    let limit = context.current_settings().idempotency_bytes;

    let excess = (queues.bytes() + new.bytes).saturating_sub(limit);
    let victim = if excess > 0 { queues.victim(now) } else { None };

    // Unlike `remove_oldest`, this reads no entry once enough is freed. Reads are part of the cost.
    let mut freed = 0;
    let victim = victim.unwrap_or(queue);
    for number in queues.numbers(victim) {
        if freed >= REMOVED_PER_BYTE * new.bytes {
            break;
        }

        // Once the keys are within the limit, only expired ones are removed.
        let oldest = QueuedKey::read(context, victim, number)?;
        let is_within_limit = freed >= excess;
        if is_within_limit && now.since(oldest.entry.at) < IDEMPOTENCY_KEY_LIFETIME {
            break;
        }
        freed += oldest.remove(context, Some(&new.key))?;
    }
    Ok(())
}

/// Removes the oldest entries of `queue` while `is_removed` holds for the entry and the bytes freed
/// so far. Returns those bytes. `stored` is the key that the command stores.
pub(super) fn remove_oldest(
    context: &mut Context<'_>,
    queue: &Queue,
    stored: Option<&Bytes>,
    is_removed: impl Fn(&Entry, u64) -> bool,
) -> Result<u64> {
    let mut freed = 0;
    for number in context.key_queues.numbers(queue) {
        let oldest = QueuedKey::read(context, queue, number)?;
        if !is_removed(&oldest.entry, freed) {
            break;
        }
        freed += oldest.remove(context, stored)?;
    }
    Ok(freed)
}

/// An entry of a queue, with its row.
struct QueuedKey {
    number: u64,
    row_key: Bytes,
    row: Bytes,
    entry: Entry,
}

impl QueuedKey {
    fn read(context: &Context<'_>, queue: &Queue, number: u64) -> Result<Self> {
        let row_key = queue.row_key(number);
        let row = context.rows.get(Table::System, &row_key)?;
        let row = row.ok_or_else(|| corrupt("idempotency keys", "a row is missing"))?;
        Ok(Self { number, entry: Entry::decode(&row)?, row_key, row })
    }

    /// Removes the entry and its key, and returns their size. The key stays if it has been stored
    /// again since, or is being `stored` now.
    fn remove(self, context: &mut Context<'_>, stored: Option<&Bytes>) -> Result<u64> {
        let Entry { key, at, bytes } = self.entry;
        let row = context.rows.get(Table::System, &row_key(&key))?;
        let record = row.as_ref().map(KeyRecord::decode).transpose()?;

        // A retry key from before version 3 may be in two queues, under the same number.
        let has_one_queue = context.metadata.cluster_version < VERSION_3;
        let is_of_entry =
            |record: KeyRecord| record.number == self.number && (has_one_queue || record.at == at);
        if record.is_some_and(is_of_entry) && stored != Some(&key) {
            context.batch.change(Table::System, row_key(&key), row, None);
            context.metadata.idempotency_removed += 1;
        }

        context.batch.change(Table::System, self.row_key, Some(self.row), None);
        Ok(bytes)
    }
}

/// Returns the rows of `records` with new queues, for a state that has lost some rows.
pub(in crate::machine) fn requeue(
    records: impl IntoIterator<Item = Row>,
    metadata: &Metadata,
) -> storage::Result<Vec<Row>> {
    let mut decoded = Vec::new();
    for (row_key, row) in records {
        decoded.push((row_key.slice(1..), KeyRecord::decode(&row)?));
    }
    decoded.sort_by_key(|(_, record)| (record.at, record.number));

    let mut rows = Vec::with_capacity(2 * decoded.len());
    let mut lengths = BTreeMap::<Queue, u64>::new();
    let mut out = BytesMut::new();
    for (key, record) in decoded {
        let queue = queue_of(split_user(&key).0, &key, metadata);
        let length = lengths.entry(queue.clone()).or_default();
        let record = KeyRecord { number: *length, ..record };
        *length += 1;

        record.encode(&mut out);
        let row = out.split().freeze();
        Entry::new(key.clone(), row.len(), record.at).encode(&mut out);
        rows.push((queue.row_key(record.number), out.split().freeze()));
        rows.push((row_key(&key), row));
    }
    Ok(rows)
}

fn row_key(key: &[u8]) -> Bytes {
    [&[PREFIX], key].concat().into()
}

impl KeyRecord {
    fn is_expired(&self, key: &[u8], metadata: &Metadata) -> bool {
        let any_user = &[];
        metadata.clock.since(self.at) >= queue_of(any_user, key, metadata).lifetime()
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
