//! A copy of the cluster's minimum version of the service.
//!
//! The state has the minimum too, but opening the state may change its files. With this copy, an
//! older build is refused before that. The copy may lag behind the state, or be missing.

use super::{DataDir, MINIMUM_NAME, envelope};
use crate::error::StorageError;
use std::fs;
use std::path::Path;

const MAGIC: [u8; 8] = *b"AXONMINV";

impl DataDir {
    /// Reads the minimum in `directory`; 0 if none can be read. Changes nothing.
    pub(crate) fn minimum_version(directory: &Path) -> u32 {
        let path = directory.join(MINIMUM_NAME);
        let Ok(bytes) = fs::read(&path) else { return 0 };
        envelope::decode(&bytes, MAGIC, &path).unwrap_or(0)
    }

    /// Stores `minimum`, unless the file has it already. Durable when it returns.
    pub(crate) fn record_minimum_version(&self, minimum: u32) -> Result<(), StorageError> {
        if Self::minimum_version(self.path()) == minimum {
            return Ok(());
        }
        self.write(MINIMUM_NAME, MAGIC, &minimum)
    }
}
