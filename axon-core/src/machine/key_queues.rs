//! The order in which idempotency keys expire. Each user has one queue for its retry keys, and one
//! for its other keys.
//!
//! * The entries of a queue are numbered without gaps, oldest first.
//! * Each entry is charged to its user, with the size of the key's outcome.
//! * A key that is stored again gets a new entry. The old one stays until it is the oldest.
//! * Callers without a user share the queue of the empty name.
//!
//! The rows, in `system`: `fe`, the user, `ff` for retry keys, and the number (big endian) to `2`,
//! size, cluster time (varints) and the key. Only the ends and the size of each queue are in
//! memory.

use super::clock::ClusterTime;
use super::rows::{self, RowReader, put_varint};
use super::{RowUpdate, corrupt};
use crate::storage::Result;
use crate::store::{IDEMPOTENCY_KEY_LIFETIME, RETRY_KEY_LIFETIME};
use bytes::{BufMut, Bytes, BytesMut};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

/// The first byte of the keys of the rows.
pub const PREFIX: u8 = 0xfe;

const FORMAT: u8 = 2;
/// The size of the two rows of a key, besides the key and its outcome.
const OVERHEAD_BYTES: u64 = 48;

/// An entry of a queue.
pub(crate) struct Entry {
    /// The size that is charged to the user.
    pub bytes: u64,
    /// When the key was stored.
    pub at: ClusterTime,
    /// The idempotency key.
    pub key: Bytes,
}

impl Entry {
    /// Returns the entry for `key`, which is stored at `at` with a row of `row_bytes`.
    pub fn new(key: Bytes, row_bytes: usize, at: ClusterTime) -> Self {
        // The key is in both of its rows: that of its outcome, and this entry.
        Self { bytes: OVERHEAD_BYTES + (2 * key.len() + row_bytes) as u64, at, key }
    }

    pub fn encode(&self, out: &mut BytesMut) {
        out.put_u8(FORMAT);
        put_varint(out, self.bytes);
        put_varint(out, self.at.millis());
        out.put_slice(&self.key);
    }

    pub fn decode(row: &Bytes) -> Result<Self> {
        let mut reader = RowReader::new("an idempotency key", row, FORMAT)?;
        let bytes = reader.varint()?;
        let at = ClusterTime::at(reader.varint()?);
        Ok(Self { bytes, at, key: reader.rest() })
    }
}

/// Names a queue.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Queue(Bytes);

impl Queue {
    /// Ends the name of a queue of retry keys. No UTF-8 text has this byte.
    const RETRIES: u8 = 0xff;

    pub fn of(user: &[u8]) -> Self {
        Self(Bytes::copy_from_slice(user))
    }

    pub fn of_retries(user: &[u8]) -> Self {
        Self([user, &[Self::RETRIES]].concat().into())
    }

    pub fn has_retries(&self) -> bool {
        self.0.ends_with(&[Self::RETRIES])
    }

    /// Returns the cluster time after which its keys can be used again.
    pub fn lifetime(&self) -> Duration {
        if self.has_retries() { RETRY_KEY_LIFETIME } else { IDEMPOTENCY_KEY_LIFETIME }
    }

    /// Returns the key of the row of an entry.
    pub fn row_key(&self, number: u64) -> Bytes {
        [&[PREFIX], &self.0[..], &number.to_be_bytes()].concat().into()
    }
}

/// The entries of one queue. There is at least one.
#[derive(Debug, PartialEq, Eq)]
struct QueueExtent {
    numbers: Range<u64>,
    bytes: u64,
    /// The time of the newest entry.
    newest: ClusterTime,
}

/// The queues of all users.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct KeyQueues {
    extents: BTreeMap<Queue, QueueExtent>,
    bytes: u64,
}

impl KeyQueues {
    /// Returns the size of all entries.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Counts all entries.
    pub(super) fn entries(&self) -> u64 {
        self.extents.values().map(|queue| queue.numbers.end - queue.numbers.start).sum()
    }

    pub(super) fn queues(&self) -> impl Iterator<Item = &Queue> {
        self.extents.keys()
    }

    /// Returns the size of the entries of `queue`.
    pub(super) fn bytes_of(&self, queue: &Queue) -> u64 {
        self.extents.get(queue).map_or(0, |extent| extent.bytes)
    }

    /// Returns the numbers of the entries of `queue`. The next entry gets the end.
    pub(super) fn numbers(&self, queue: &Queue) -> Range<u64> {
        self.extents.get(queue).map_or(0..0, |extent| extent.numbers.clone())
    }

    /// Returns the queue whose keys are evicted next: one whose keys have all expired, or else the
    /// largest.
    pub(super) fn victim(&self, now: ClusterTime) -> Option<&Queue> {
        let has_expired =
            |extent: &QueueExtent| now.since(extent.newest) >= IDEMPOTENCY_KEY_LIFETIME;
        let victim =
            self.extents.iter().max_by_key(|(_, extent)| (has_expired(extent), extent.bytes));
        victim.map(|(queue, _)| queue)
    }

    /// Applies the change of a row, which appends an entry to its queue or removes the first one.
    pub(super) fn update(&mut self, change: &RowUpdate) -> Result<()> {
        let broken = || corrupt("idempotency keys", "an entry is out of order");
        let (name, number) = change.key[1..].split_last_chunk::<8>().ok_or_else(broken)?;
        let name = Queue(Bytes::copy_from_slice(name));
        let number = rows::decode_number(number)?;

        match (&change.old, &change.new) {
            (None, Some(row)) => {
                let Entry { bytes, at, .. } = Entry::decode(row)?;
                let empty = QueueExtent { numbers: number..number, bytes: 0, newest: at };
                let queue = self.extents.entry(name).or_insert(empty);
                if number != queue.numbers.end {
                    return Err(broken());
                }

                queue.numbers.end += 1;
                queue.newest = at;
                queue.bytes += bytes;
                self.bytes += bytes;
            }
            (Some(row), None) => {
                let Entry { bytes, .. } = Entry::decode(row)?;
                let queue = self.extents.get_mut(&name).ok_or_else(broken)?;

                queue.numbers.start += 1;
                queue.bytes -= bytes;
                self.bytes -= bytes;
                if queue.numbers.is_empty() {
                    self.extents.remove(&name);
                }
            }
            _ => return Err(broken()),
        }
        Ok(())
    }
}
