//! Reads the queues of locks and elections, in the order of their tokens.
//!
//! The [index of lock keys](crate::machine::lock_keys) is ordered by key, so a queue must be read
//! whole to be sorted. If each waiter did that, a queue would cost the square of its length. So
//! long queues are [cached](super::queue_cache), and a later read applies only the changes since.
//!
//! * A read never takes much longer than one without the cache.
//! * A cached queue may be newer than the view that reads it. The page has its revision.
//! * Writes do not touch the cache.

use super::queue_cache::SortedQueue;
use super::view::View;
use crate::error::{Error, Limit, check_len};
use crate::machine::lock_keys;
use crate::runtime::lock;
use crate::storage::{self, Table};
use crate::store::{PAGE_BYTES_MAX, Page, QueuePart};
use crate::types::KeyRange;
use bytes::Bytes;

impl SortedQueue {
    /// Reads the whole queue `name` from the index.
    fn read(view: &View, name: &[u8]) -> Result<Self, Error> {
        let mut queue = Self::default();
        queue.revision = view.revision();
        for key in view.indexed_lock_keys(&lock_keys::rows_of(name))? {
            queue.update(view, key?)?;
            queue.check_size()?;
        }
        Ok(queue)
    }

    /// Advances the queue `name` to the revision of `view`, unless it is there already.
    fn catch_up(&mut self, view: &View, name: &[u8]) -> Result<(), Error> {
        if self.revision >= view.revision() {
            return Ok(());
        }

        let Some(changed) = self.changed_keys(view, name)? else {
            *self = Self::read(view, name)?;
            return Ok(());
        };

        // After an error, the empty queue that is left is read anew.
        let mut queue = std::mem::take(self);
        for key in changed {
            queue.update(view, key)?;
        }
        queue.check_size()?;
        queue.revision = view.revision();
        *self = queue;
        Ok(())
    }

    /// Returns the keys directly below `name` that have changed since. Returns `None` if that is
    /// not known, or more work than reading the queue.
    fn changed_keys(&self, view: &View, name: &[u8]) -> storage::Result<Option<Vec<Bytes>>> {
        if self.len() == 0 || self.revision < view.swept_revision() {
            return Ok(None);
        }

        let is_below_name = |key: &Bytes| {
            let last_slash = key.iter().rposition(|byte| *byte == b'/');
            last_slash == Some(name.len()) && key.starts_with(name)
        };

        let mut found_keys = Vec::new();
        let mut work = 0;
        for found in view.changes(self.revision.next())? {
            let (_, changes) = found?;
            work += changes.len().max(1);
            if work > self.len() {
                return Ok(None);
            }

            // The keys are copied, because they share the memory of the whole row.
            let keys = changes.into_iter().map(|change| change.key).filter(is_below_name);
            found_keys.extend(keys.map(|key| Bytes::copy_from_slice(&key)));
        }
        Ok(Some(found_keys))
    }

    /// Adds, replaces or removes `key`, to match `view`.
    fn update(&mut self, view: &View, key: Bytes) -> storage::Result<()> {
        self.remove(&key);
        let version = view.version_at(&key, view.revision())?;
        if let Some(version) = version.filter(|version| version.is_lock_key(&key)) {
            self.insert(version.key_value(key, Bytes::new()));
        }
        Ok(())
    }

    fn check_size(&self) -> Result<(), Error> {
        check_len(Limit::Queue, self.bytes, PAGE_BYTES_MAX)
    }
}

impl View {
    /// Reads `part` of the queue `name`, at the revision of this view or at a later one.
    pub(crate) fn queue(&self, name: &[u8], part: QueuePart) -> Result<Page, Error> {
        // A migration may write a revision again.
        if self.metadata().is_migrating() {
            return Ok(SortedQueue::read(self, name)?.page(part));
        }

        let cache = &self.state_version.queues;
        let shared = lock(cache).get(name);
        let mut queue = lock(&shared);
        queue.catch_up(self, name)?;

        lock(cache).update(name, &shared, &queue);
        Ok(queue.page(part))
    }

    /// Reads the lock keys whose index rows begin with `prefix`.
    pub(crate) fn indexed_lock_keys<'view>(
        &'view self,
        prefix: &[u8],
    ) -> storage::Result<impl Iterator<Item = storage::Result<Bytes>> + use<'view>> {
        let range = KeyRange::prefix(prefix);
        let start = range.start.as_ref().map(AsRef::as_ref);
        let end = range.end.as_ref().map(AsRef::as_ref);

        let rows = self.rows(Table::System, start, end)?;
        Ok(rows.map(|row| lock_keys::lock_key(&row?.0)))
    }
}
