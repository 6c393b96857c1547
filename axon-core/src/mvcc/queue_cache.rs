//! The sorted queues that [reads of locks](super::queues) leave behind.

use crate::store::{PAGE_BYTES_MAX, Page, QueuePart};
use crate::types::{KeyValue, Revision};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// A shorter queue is cheap to read, and is not cached.
const CACHED_KEYS_MIN: usize = 16;
/// The most bytes of all cached queues.
const CACHE_BYTES_MAX: usize = 2 * PAGE_BYTES_MAX;

/// The long queues that were read lately, by name.
#[derive(Default)]
pub(crate) struct QueueCache {
    queues: BTreeMap<Bytes, CachedQueue>,
    bytes: usize,
}

struct CachedQueue {
    /// Locked while it is read, which may wait for the disk.
    queue: Arc<Mutex<SortedQueue>>,
    /// Its size after the last read.
    bytes: usize,
}

impl QueueCache {
    /// Returns the queue `name`, or an empty one before any revision.
    pub(super) fn get(&self, name: &[u8]) -> Arc<Mutex<SortedQueue>> {
        self.queues.get(name).map(|cached| cached.queue.clone()).unwrap_or_default()
    }

    /// Caches `shared`, whose content is `queue`, if it is long. A full cache is cleared first.
    pub(super) fn update(
        &mut self,
        name: &[u8],
        shared: &Arc<Mutex<SortedQueue>>,
        queue: &SortedQueue,
    ) {
        self.bytes -= self.queues.remove(name).map_or(0, |cached| cached.bytes);
        if queue.len() < CACHED_KEYS_MIN {
            return;
        }

        if self.bytes + queue.bytes > CACHE_BYTES_MAX {
            *self = Self::default();
        }
        self.bytes += queue.bytes;
        let cached = CachedQueue { queue: shared.clone(), bytes: queue.bytes };
        self.queues.insert(Bytes::copy_from_slice(name), cached);
    }
}

/// The lock keys of one queue at a revision, without their values.
#[derive(Default)]
pub(super) struct SortedQueue {
    pub(super) revision: Revision,
    /// By token, and then by key. Before cluster version 3, two keys could get the same token.
    in_order: BTreeMap<(Revision, Bytes), KeyValue>,
    tokens: BTreeMap<Bytes, Revision>,
    pub(super) bytes: usize,
}

impl SortedQueue {
    pub(super) fn len(&self) -> usize {
        self.tokens.len()
    }

    /// Adds a lock key that the queue does not have.
    pub(super) fn insert(&mut self, lock_key: KeyValue) {
        let token = lock_key.create_revision;
        self.bytes += size_of::<KeyValue>() + lock_key.key.len();
        self.tokens.insert(lock_key.key.clone(), token);
        self.in_order.insert((token, lock_key.key.clone()), lock_key);
    }

    pub(super) fn remove(&mut self, key: &Bytes) {
        if let Some(token) = self.tokens.remove(key) {
            self.in_order.remove(&(token, key.clone()));
            self.bytes -= size_of::<KeyValue>() + key.len();
        }
    }

    pub(super) fn page(&self, part: QueuePart) -> Page {
        let mut items: Vec<KeyValue> = match part {
            QueuePart::All => self.in_order.values().cloned().collect(),
            QueuePart::Around(token) => {
                let own = (token, Bytes::new());
                let predecessor = self.in_order.range(..&own).next_back();
                let with_token =
                    self.in_order.range(&own..).take_while(|((at, _), _)| *at == token);

                let head = self.in_order.first_key_value();
                let around = head.into_iter().chain(predecessor).chain(with_token);
                around.map(|(_, lock_key)| lock_key.clone()).collect()
            }
        };

        // The head may be one of the others.
        items.dedup_by(|one, other| one.key == other.key);
        Page { items, next: None, revision: self.revision }
    }
}
