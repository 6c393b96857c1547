//! The disk engine, with access to the states that are open.

use axon_core::Config;
use axon_core::internals::storage::builtin::DiskEngine;
use axon_core::storage::disk::Disk;
use axon_core::storage::{Result, StateStore, Storage, StorageEngine};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak};

/// The storage engine of every replica. It remembers the states for as long as they are open.
pub struct TrackingEngine {
    inner: DiskEngine,
    states: Mutex<BTreeMap<PathBuf, Weak<dyn StateStore>>>,
}

impl Default for TrackingEngine {
    fn default() -> Self {
        let inner = DiskEngine::new(Config::default().memory().page_cache_bytes);
        Self { inner, states: Mutex::default() }
    }
}

impl TrackingEngine {
    /// Returns the state in `directory`, if it is open.
    pub fn state_in(&self, directory: &Path) -> Option<Arc<dyn StateStore>> {
        self.states.lock().unwrap().get(directory)?.upgrade()
    }
}

impl StorageEngine for TrackingEngine {
    fn owns(&self, name: &str) -> bool {
        self.inner.owns(name)
    }

    fn exists(&self, directory: &Path) -> Result<bool> {
        self.inner.exists(directory)
    }

    fn create(&self, directory: &Path, log_id: u128) -> Result<()> {
        self.inner.create(directory, log_id)
    }

    fn open(&self, directory: &Path, log_id: u128) -> Result<Storage> {
        let storage = self.inner.open(directory, log_id)?;
        let state = Arc::downgrade(&storage.state);
        self.states.lock().unwrap().insert(directory.to_owned(), state);
        Ok(storage)
    }

    fn disk(&self) -> Option<Arc<dyn Disk>> {
        self.inner.disk()
    }
}
