//! The built-in engines: one on the disk, and one in memory.
//!
//! * [`DiskEngine`] stores its files in `log/`, `state.redb` and `values/`, and accesses them only
//!   through its [`Disk`].
//! * [`MemoryEngine`] opens each created store once. A replica that restarts has lost its log, and
//!   is rejected as if its disk had been wiped.

use super::disk::{Disk, RealDisk};
use super::memory::{MemLog, MemState};
use super::redb::{
    FILE_NAME as STATE_NAME, NEW_FILE_NAME as NEW_STATE_NAME, RedbState, VALUES_NAME,
};
use super::wal::{OnDamage, Wal, WalConfig};
use super::{LogStore, Result, StateStore, Storage, StorageEngine};
use crate::error::StorageError;
use crate::runtime::lock;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

/// The directory of the write-ahead log, in a data directory.
const LOG_NAME: &str = "log";

/// The files of [`DiskEngine`] in a data directory.
pub(crate) const FILES: [&str; 4] = [LOG_NAME, STATE_NAME, NEW_STATE_NAME, VALUES_NAME];

/// The default: Axon's write-ahead log, and the state in redb.
pub struct DiskEngine {
    disk: Arc<dyn Disk>,
    page_cache_bytes: usize,
}

opaque_debug!(DiskEngine);

impl DiskEngine {
    /// Creates an engine on the operating system's disk, which caches up to `page_cache_bytes` of
    /// the state in memory.
    #[must_use]
    pub fn new(page_cache_bytes: usize) -> Self {
        Self::on(Arc::new(RealDisk), page_cache_bytes)
    }

    /// Creates an engine on another disk.
    pub fn on(disk: Arc<dyn Disk>, page_cache_bytes: usize) -> Self {
        Self { disk, page_cache_bytes }
    }

    pub(crate) fn open_log(
        &self,
        directory: &Path,
        log_id: u128,
        on_damage: OnDamage,
    ) -> Result<Arc<dyn LogStore>> {
        let directory = directory.join(LOG_NAME);
        let config = WalConfig::default();
        Ok(Arc::new(Wal::open_with(self.disk.clone(), &directory, log_id, config, on_damage)?))
    }

    pub(crate) fn has_state(&self, directory: &Path) -> Result<bool> {
        Ok(self.existing(directory)?.iter().any(|path| path.ends_with(STATE_NAME)))
    }

    pub(crate) fn open_state(&self, directory: &Path) -> Result<Arc<dyn StateStore>> {
        Ok(Arc::new(RedbState::open(self.disk.clone(), directory, self.page_cache_bytes)?))
    }

    /// Returns the paths of the [`FILES`] that exist.
    fn existing(&self, directory: &Path) -> Result<Vec<PathBuf>> {
        let mut existing = Vec::new();
        for path in FILES.map(|name| directory.join(name)) {
            if self.disk.exists(&path).map_err(StorageError::wrap("cannot check", &path))? {
                existing.push(path);
            }
        }
        Ok(existing)
    }

    /// Removes the files of an interrupted creation.
    fn clear(&self, directory: &Path) -> Result<()> {
        let remove =
            |path: &Path| self.disk.remove(path).map_err(StorageError::wrap("cannot remove", path));

        for path in self.existing(directory)? {
            // A `Disk` cannot remove a directory, so directories are only emptied.
            let is_directory = path.ends_with(LOG_NAME) || path.ends_with(VALUES_NAME);
            if is_directory {
                let names =
                    self.disk.list(&path).map_err(StorageError::wrap("cannot read", &path))?;
                for name in names {
                    remove(&path.join(name))?;
                }
            } else {
                remove(&path)?;
            }
        }
        Ok(())
    }
}

impl StorageEngine for DiskEngine {
    fn exists(&self, directory: &Path) -> Result<bool> {
        Ok(!self.existing(directory)?.is_empty())
    }

    fn owns(&self, name: &str) -> bool {
        FILES.contains(&name)
    }

    /// The log checks for its own files with each sync.
    fn is_deleted(&self, directory: &Path) -> bool {
        matches!(self.disk.exists(&directory.join(STATE_NAME)), Ok(false))
    }

    fn create(&self, directory: &Path, log_id: u128) -> Result<()> {
        self.clear(directory)?;
        Wal::create(&self.disk, &directory.join(LOG_NAME), log_id, WalConfig::default())?;
        drop(RedbState::create(self.disk.clone(), directory, self.page_cache_bytes)?);
        Ok(())
    }

    fn open(&self, directory: &Path, log_id: u128) -> Result<Storage> {
        let log = self.open_log(directory, log_id, OnDamage::Skip)?;
        Ok(Storage { log, state: self.open_state(directory)? })
    }

    fn disk(&self) -> Option<Arc<dyn Disk>> {
        Some(self.disk.clone())
    }
}

/// Axon's write-ahead log, for a [`StorageEngine`] that replaces only the state. Call these
/// functions from the engine's methods of the same names.
#[derive(Debug)]
#[allow(clippy::exhaustive_structs, reason = "it has no state")]
pub struct BuiltinLog;

impl BuiltinLog {
    /// The subdirectory of the data directory that has the log's files.
    pub const DIRECTORY: &str = LOG_NAME;

    /// Creates an empty log in the data `directory`, in place of any existing one.
    ///
    /// # Errors
    /// If the files cannot be written.
    pub fn create(directory: &Path, log_id: u128) -> Result<()> {
        let path = directory.join(LOG_NAME);
        if path.exists() {
            std::fs::remove_dir_all(&path).map_err(StorageError::wrap("cannot remove", &path))?;
        }

        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        Wal::create(&disk, &path, log_id, WalConfig::default())
    }

    /// Opens the log in the data `directory`.
    ///
    /// # Errors
    /// As [`StorageEngine::open`].
    pub fn open(directory: &Path, log_id: u128) -> Result<Arc<dyn LogStore>> {
        let page_cache_bytes = 0;
        DiskEngine::new(page_cache_bytes).open_log(directory, log_id, OnDamage::Skip)
    }
}

/// Stores log and state in memory: for tests, and for replicas whose data may be lost with the
/// process.
#[derive(Default)]
pub struct MemoryEngine {
    /// The log ids of directories with a store that was created and not opened yet.
    created: Mutex<BTreeMap<PathBuf, u128>>,
}

opaque_debug!(MemoryEngine);

impl MemoryEngine {
    /// Creates an engine without any stores.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }
}

impl StorageEngine for MemoryEngine {
    fn exists(&self, directory: &Path) -> Result<bool> {
        Ok(lock(&self.created).contains_key(directory))
    }

    fn owns(&self, _: &str) -> bool {
        false
    }

    fn create(&self, directory: &Path, log_id: u128) -> Result<()> {
        lock(&self.created).insert(directory.to_owned(), log_id);
        Ok(())
    }

    fn open(&self, directory: &Path, log_id: u128) -> Result<Storage> {
        let mut created = lock(&self.created);
        if created.get(directory) != Some(&log_id) {
            let reason = "the in-memory data is lost: remove the replica from the cluster, empty the \
                 directory and let it join again";
            return Err(StorageError::mismatch(directory, reason));
        }

        created.remove(directory);
        Ok(Storage { log: Arc::new(MemLog::new()), state: Arc::new(MemState::new()) })
    }

    fn disk(&self) -> Option<Arc<dyn Disk>> {
        None
    }
}
