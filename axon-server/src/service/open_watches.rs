//! The watches over HTTP by their ids, so that their clients can ask them for progress.

use axon_core::serve::ProgressPrompt;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;

/// The prompts of the open watches. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct OpenWatches(Arc<Mutex<HashMap<u64, ProgressPrompt>>>);

/// Lists a watch until it is dropped.
pub(crate) struct OpenWatch {
    /// Random, so that a request that reaches another node finds no watch there.
    pub(crate) id: u64,
    watches: OpenWatches,
}

impl OpenWatches {
    pub(crate) fn insert(&self, prompt: ProgressPrompt) -> OpenWatch {
        let id = rand::random();
        self.0.lock().insert(id, prompt);
        OpenWatch { id, watches: self.clone() }
    }

    pub(crate) fn prompt(&self, id: u64) -> Option<ProgressPrompt> {
        self.0.lock().get(&id).cloned()
    }
}

impl Drop for OpenWatch {
    fn drop(&mut self) {
        self.watches.0.lock().remove(&self.id);
    }
}
