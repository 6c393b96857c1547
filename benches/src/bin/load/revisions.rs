//! The `mod_revision` of each key, as far as the clients know it.
//!
//! All clients share it, as the requests in a Kubernetes API server share its cache. So a compare
//! fails only if two clients write one key at once.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

/// Revisions by the number of the key. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct Revisions(Arc<[AtomicI64]>);

impl Revisions {
    pub fn new(revisions: Vec<i64>) -> Self {
        Self(revisions.into_iter().map(AtomicI64::new).collect())
    }

    pub fn of(&self, key: u64) -> i64 {
        self.0[key as usize].load(Ordering::Relaxed)
    }

    /// Remembers a revision of a key, unless a later one is known.
    pub fn observe(&self, key: u64, revision: i64) {
        self.0[key as usize].fetch_max(revision, Ordering::Relaxed);
    }
}
