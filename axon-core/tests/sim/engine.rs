//! Axon's own log and state on a faulty disk, with the plan's size of log segments.

use axon_core::internals::storage::redb::{FILE_NAME, RedbState};
use axon_core::internals::storage::wal::{Wal, WalConfig};
use axon_core::storage::disk::Disk;
use axon_core::storage::{Result, Storage, StorageEngine, StorageError};
use axon_core::testing::FaultyDisk;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const CACHE_BYTES: usize = 1 << 20;

/// The storage engine of a simulated replica.
pub struct SimEngine {
    disk: Arc<dyn Disk>,
    wal: WalConfig,
}

impl SimEngine {
    pub fn on(disk: &FaultyDisk, wal: WalConfig) -> Self {
        Self { disk: Arc::new(disk.clone()), wal }
    }
}

fn log_directory(directory: &Path) -> PathBuf {
    directory.join("log")
}

fn state_file(directory: &Path) -> PathBuf {
    directory.join(FILE_NAME)
}

fn io_error(path: &Path) -> impl Fn(io::Error) -> StorageError {
    move |error| StorageError::io("cannot use", path, &error)
}

impl StorageEngine for SimEngine {
    fn owns(&self, name: &str) -> bool {
        ["log", FILE_NAME].contains(&name)
    }

    fn exists(&self, directory: &Path) -> Result<bool> {
        let exists = |path: &Path| self.disk.exists(path).map_err(io_error(path));
        Ok(exists(&log_directory(directory))? || exists(&state_file(directory))?)
    }

    fn create(&self, directory: &Path, log_id: u128) -> Result<()> {
        let log = log_directory(directory);
        let state = state_file(directory);

        // A crash during an earlier attempt may have left files behind.
        if self.disk.exists(&log).map_err(io_error(&log))? {
            for name in self.disk.list(&log).map_err(io_error(&log))? {
                self.disk.remove(&log.join(name)).map_err(io_error(&log))?;
            }
        }
        if self.disk.exists(&state).map_err(io_error(&state))? {
            self.disk.remove(&state).map_err(io_error(&state))?;
        }

        Wal::create(&self.disk, &log, log_id, self.wal)?;
        drop(RedbState::create(self.disk.clone(), directory, CACHE_BYTES)?);
        Ok(())
    }

    fn open(&self, directory: &Path, log_id: u128) -> Result<Storage> {
        let log = Wal::open(self.disk.clone(), &log_directory(directory), log_id, self.wal)?;
        let state = RedbState::open(self.disk.clone(), directory, CACHE_BYTES)?;
        Ok(Storage { log: Arc::new(log), state: Arc::new(state) })
    }

    fn disk(&self) -> Option<Arc<dyn Disk>> {
        Some(self.disk.clone())
    }
}
