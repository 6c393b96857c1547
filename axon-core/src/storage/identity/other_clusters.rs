//! The files in which a replica remembers the other clusters that keep it from serving.

use super::{CLUSTERS_NAME, DataDir, SUCCESSOR_NAME};
use crate::error::StorageError;
use crate::types::ClusterId;
use std::collections::BTreeSet;

const SUCCESSOR_MAGIC: [u8; 8] = *b"AXONSUCC";
const CLUSTERS_MAGIC: [u8; 8] = *b"AXONCLUS";

impl DataDir {
    /// Reads the listed addresses at which another cluster was found.
    pub(crate) fn other_clusters(&self) -> Result<BTreeSet<String>, StorageError> {
        self.read(CLUSTERS_NAME, CLUSTERS_MAGIC).map(Option::unwrap_or_default)
    }

    /// Replaces the addresses at which another cluster was found. Durable when it returns.
    pub(crate) fn write_other_clusters(
        &self,
        found: &BTreeSet<String>,
    ) -> Result<(), StorageError> {
        self.write(CLUSTERS_NAME, CLUSTERS_MAGIC, found)
    }

    /// Reads the address at which the successor of the cluster `own` was found. A recovery keeps
    /// the file, but changes the cluster.
    pub(crate) fn successor(&self, own: ClusterId) -> Result<Option<String>, StorageError> {
        let stored: Option<(ClusterId, String)> = self.read(SUCCESSOR_NAME, SUCCESSOR_MAGIC)?;
        Ok(stored.filter(|(given_up, _)| *given_up == own).map(|(_, address)| address))
    }

    /// Replaces the address of the successor of the cluster `own`. Durable when it returns.
    pub(crate) fn write_successor(
        &self,
        own: ClusterId,
        address: Option<String>,
    ) -> Result<(), StorageError> {
        match address {
            Some(address) => self.write(SUCCESSOR_NAME, SUCCESSOR_MAGIC, &(own, address)),
            None => self.remove(SUCCESSOR_NAME),
        }
    }
}
