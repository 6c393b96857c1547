//! Pins keep an old checkpoint for readers that cannot move to a newer one, such as backups.
//!
//! The engine cannot reuse the pages, or free the files, that a view still reads. So during a slow
//! backup every write takes new space, and no delete returns any. Under disk pressure, a pin is
//! released once it may have cost a quarter of the free space. Until then its reader continues, so
//! a full store can still be backed up.

use crate::error::StorageError;
use crate::runtime::{FaultLatch, lock};
use crate::storage::{Result, StateView};
use crate::types::LogIndex;
use std::io;
use std::sync::{Arc, Mutex, Weak};

/// A pin may cost the free space divided by this.
const COST_DIVISOR: u64 = 4;

/// A view that may be taken away. Clones share it.
#[derive(Clone)]
pub(crate) struct Pinned<T>(Arc<Mutex<Option<T>>>);

impl<T: Clone> Pinned<T> {
    fn new(view: T) -> Self {
        Self(Arc::new(Mutex::new(Some(view))))
    }

    /// Returns the view, unless it was released.
    pub(crate) fn get(&self) -> Option<T> {
        lock(&self.0).clone()
    }
}

trait Release: Send + Sync {
    fn release(&self);
}

impl<T: Send> Release for Mutex<Option<T>> {
    fn release(&self) {
        lock(self).take();
    }
}

/// The rows of a checkpoint, for a reader that goes through all of them in chunks.
#[derive(Clone)]
pub(crate) struct PinnedRows {
    pub(super) view: Pinned<Arc<dyn StateView>>,
    pub(super) faults: FaultLatch,
}

impl PinnedRows {
    /// Wraps a view that belongs to no running replica. It is never released.
    pub(super) fn offline(view: Arc<dyn StateView>) -> Self {
        Self { view: Pinned::new(view), faults: FaultLatch::default() }
    }

    /// Reads one chunk, and reports any error to the replica. Fails with a
    /// [shortage](StorageError::is_shortage) if the view was released.
    pub(super) fn read<T>(&self, read: impl FnOnce(&dyn StateView) -> Result<T>) -> Result<T> {
        let Some(view) = self.view.get() else {
            let reason = "it was released to free disk space: try again";
            let error = io::Error::new(io::ErrorKind::StorageFull, reason);
            return Err(StorageError::io("cannot read", "an old checkpoint", &error));
        };
        read(&*view).inspect_err(|error| self.faults.report_failed_read(error))
    }
}

/// A checkpoint, and the space around it.
#[derive(Clone, Copy)]
pub(super) struct SpaceSample {
    pub checkpoint: LogIndex,
    pub state_bytes: u64,
    pub free_bytes: u64,
}

/// The pins of one state, each with the space when it began.
#[derive(Default)]
pub(super) struct Pins(Vec<(Weak<dyn Release>, SpaceSample)>);

impl Pins {
    pub(super) fn pin<T: Clone + Send + 'static>(
        &mut self,
        view: T,
        now: SpaceSample,
    ) -> Pinned<T> {
        // Most pins are dropped soon. Forgetting them only now takes constant time on average.
        if self.0.len() == self.0.capacity() {
            self.0.retain(|(slot, _)| slot.strong_count() > 0);
            self.0.reserve(self.0.len());
        }

        let pinned = Pinned::new(view);
        let slot = Arc::downgrade(&pinned.0);
        self.0.push((slot, now));
        pinned
    }

    /// Releases the pins that may have cost too much space.
    pub(super) fn release_costly(&mut self, now: SpaceSample) {
        for (slot, then) in &mut self.0 {
            // Space that was freed meanwhile, such as the reserve, is not for pins either.
            then.free_bytes = then.free_bytes.max(now.free_bytes);
            let taken_bytes = then.free_bytes - now.free_bytes;
            let deleted_bytes = then.state_bytes.saturating_sub(now.state_bytes);

            if then.checkpoint < now.checkpoint
                && taken_bytes.saturating_add(deleted_bytes) > now.free_bytes / COST_DIVISOR
                && let Some(slot) = slot.upgrade()
            {
                slot.release();
            }
        }
    }
}
