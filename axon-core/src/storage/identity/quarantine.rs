//! Quarantine of a replica's files, because their state hash differs from the majority.
//!
//! The replica writes the file `quarantine` when it halts. If a majority agrees on a different
//! state, the next start moves all other files into `quarantined-ID`, where ID is the replica's old
//! id, and joins the same cluster as a new node. If no majority agrees, the next start fails, and
//! an operator must decide.
//!
//! * While the file exists, no cluster is created in the directory, whatever the settings are.
//! * The file records the progress of the replacement, so that a start can continue an interrupted
//!   one. It is removed once the new node is a member, whose log then knows the others.
//! * The files of the last quarantine are retained for analysis; older ones are deleted.

use super::{DataDir, LOCK_NAME, sync_dir};
use crate::error::StorageError;
use crate::storage::space::RESERVE_NAME;
use crate::types::{ClusterId, NodeId};
use serde::{Deserialize, Serialize};
use std::fs;
use std::path::Path;

pub(super) const NAME: &str = "quarantine";
const MAGIC: [u8; 8] = *b"AXONQUAR";
/// Files that belong to the directory, not to the replica.
const NOT_MOVED: [&str; 5] = [LOCK_NAME, NAME, "quarantine.new", RESERVE_NAME, "lost+found"];
/// The prefix of directories with quarantined files.
const QUARANTINED_PREFIX: &str = "quarantined-";
/// The prefix of directories with the files from before a recovery.
const RECOVERY_PREFIX: &str = "before-recovery-";

/// Why a replica's files must not be used.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Quarantine {
    pub(crate) cluster_id: ClusterId,
    /// The old id of the replica.
    pub(crate) node_id: NodeId,
    /// What was found, in words for an operator.
    pub(crate) reason: String,
    pub(crate) resolution: Resolution,
}

/// How the quarantine ends.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Resolution {
    /// The replica rejoins as a new node.
    Rejoin {
        /// Addresses of members.
        addresses: Vec<String>,
        /// The old files were moved away: the remaining ones belong to the new node.
        cleared: bool,
    },
    /// An operator must decide.
    Manual,
}

impl Quarantine {
    /// Returns the addresses of members that the new node asks to join.
    pub(crate) fn addresses(&self) -> &[String] {
        match &self.resolution {
            Resolution::Rejoin { addresses, .. } => addresses,
            Resolution::Manual => &[],
        }
    }

    /// Returns the event text for the new node `id`.
    pub(crate) fn rejoined_text(&self, name: &str, id: NodeId) -> String {
        format!(
            "{name} was quarantined as id {}, and rejoined as id {id}; its former files are kept \
             in {}",
            self.node_id,
            self.old_files_dir()
        )
    }

    /// Returns the name of the directory for the old files.
    pub(crate) fn old_files_dir(&self) -> String {
        format!("{QUARANTINED_PREFIX}{}", self.node_id)
    }
}

impl DataDir {
    /// Reports whether the files in `path` are quarantined. Changes nothing.
    pub(crate) fn is_quarantined(path: &Path) -> bool {
        path.join(NAME).exists()
    }

    /// Reads the quarantine, if the files are quarantined.
    pub(crate) fn quarantine(&self) -> Result<Option<Quarantine>, StorageError> {
        self.read(NAME, MAGIC)
    }

    /// Records the quarantine. Durable when it returns.
    pub(crate) fn write_quarantine(&self, quarantine: &Quarantine) -> Result<(), StorageError> {
        self.write(NAME, MAGIC, quarantine)
    }

    /// Moves quarantined files away. Returns whether a new node has yet to be created.
    ///
    /// # Errors
    /// When an operator must decide.
    pub(crate) fn prepare_rejoin(&self) -> Result<bool, StorageError> {
        let Some(mut quarantine) = self.quarantine()? else { return Ok(false) };

        match &mut quarantine.resolution {
            Resolution::Manual => Err(StorageError::mismatch(
                self.path(),
                format!(
                    "{}. Stop all replicas, and create a new cluster from the correct one with `axon-server \
                     recover` on its directory; the others join with empty directories",
                    quarantine.reason
                ),
            )),
            Resolution::Rejoin { cleared: true, .. } => Ok(self.identity()?.is_none()),
            Resolution::Rejoin { cleared, .. } => {
                // The flag is stored only after the move, so that an interrupted move is repeated.
                *cleared = true;
                self.set_aside(&quarantine.old_files_dir())?;
                self.write_quarantine(&quarantine)?;
                Ok(true)
            }
        }
    }

    /// Records that the new node is a member. Durable when it returns.
    pub(crate) fn end_quarantine(&self) -> Result<(), StorageError> {
        self.remove(NAME)
    }

    /// Moves all files of the replica into the directory `old_files`, and deletes those of earlier
    /// quarantines. Can be repeated after an interruption.
    fn set_aside(&self, old_files: &str) -> Result<(), StorageError> {
        let from = self.path();
        let to = from.join(old_files);
        if !to.exists() {
            fs::create_dir(&to).map_err(StorageError::wrap("cannot create", &to))?;
            sync_dir(from)?;
        }

        for entry in fs::read_dir(from).map_err(StorageError::wrap("cannot read", from))? {
            let name = entry.map_err(StorageError::wrap("cannot read", from))?.file_name();
            let path = from.join(&name);
            let name: &str = &name.to_string_lossy();

            let stays =
                name == old_files || NOT_MOVED.contains(&name) || name.starts_with(RECOVERY_PREFIX);
            if stays {
                continue;
            }

            if name.starts_with(QUARANTINED_PREFIX) {
                fs::remove_dir_all(&path).map_err(StorageError::wrap("cannot remove", &path))?;
            } else {
                fs::rename(&path, to.join(name))
                    .map_err(StorageError::wrap("cannot move", &path))?;
            }
        }

        sync_dir(&to)?;
        sync_dir(from)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::storage::identity::{Identity, IdentityOrigin};
    use std::collections::BTreeSet;

    fn identity(node_id: u64) -> Identity {
        Identity {
            cluster_id: ClusterId(7),
            node_id: NodeId(node_id),
            name: "node3".into(),
            log_id: 9,
            origin: IdentityOrigin::Join(11),
        }
    }

    fn quarantine(resolution: Resolution) -> Quarantine {
        let reason = "its state differs".into();
        Quarantine { cluster_id: ClusterId(7), node_id: NodeId(3), reason, resolution }
    }

    fn rejoin() -> Quarantine {
        quarantine(Resolution::Rejoin { addresses: vec!["n1".into()], cleared: false })
    }

    fn names(path: &Path) -> BTreeSet<String> {
        let entries = fs::read_dir(path).unwrap();
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    }

    fn set<const N: usize>(names: [&str; N]) -> BTreeSet<String> {
        names.map(str::to_owned).into()
    }

    /// A directory with a halted replica.
    fn halted() -> (tempfile::TempDir, DataDir) {
        let dir = tempfile::tempdir().unwrap();
        let data = DataDir::lock(dir.path()).unwrap();
        data.write_identity(&identity(3)).unwrap();
        fs::create_dir(dir.path().join("log")).unwrap();
        for file in ["log/1", "state.redb", "reserve"] {
            fs::write(dir.path().join(file), file).unwrap();
        }
        data.write_quarantine(&rejoin()).unwrap();
        (dir, data)
    }

    #[test]
    fn retains_the_files_of_the_last_quarantine() {
        let (dir, data) = halted();
        fs::create_dir(dir.path().join("quarantined-2")).unwrap();
        assert!(data.prepare_rejoin().unwrap());
        let others = set(["lock", "quarantine", "quarantined-3", "reserve"]);
        assert_eq!(names(dir.path()), others);
        let old_files_dir = dir.path().join("quarantined-3");
        assert_eq!(names(&old_files_dir), set(["identity", "log", "state.redb"]));
        assert_eq!(fs::read_to_string(old_files_dir.join("log/1")).unwrap(), "log/1");

        // An interrupted joining node keeps its files and the addresses.
        data.nonce_or_store(5).unwrap();
        data.begin_creation().unwrap();
        assert!(data.prepare_rejoin().unwrap());
        assert_eq!(data.nonce_or_store(6).unwrap(), 5);
        assert_eq!(data.quarantine().unwrap().unwrap().addresses(), ["n1"]);

        // They are still there when the new node has its identity, but is not a member yet.
        data.write_identity(&identity(4)).unwrap();
        assert!(!data.prepare_rejoin().unwrap());
        assert_eq!(data.quarantine().unwrap().unwrap().addresses(), ["n1"]);
        data.end_quarantine().unwrap();
        assert!(!data.prepare_rejoin().unwrap());
        let others = set(["identity", "lock", "quarantined-3", "reserve"]);
        assert_eq!(names(dir.path()), others);
        assert_eq!(data.identity().unwrap(), Some(identity(4)));
    }

    #[test]
    fn the_next_start_continues_an_interrupted_one() {
        let (dir, data) = halted();
        // The power failed after some files were moved.
        fs::create_dir(dir.path().join("quarantined-3")).unwrap();
        fs::rename(dir.path().join("log"), dir.path().join("quarantined-3/log")).unwrap();
        assert!(data.prepare_rejoin().unwrap());
        let old_files_dir = names(&dir.path().join("quarantined-3"));
        assert_eq!(old_files_dir, set(["identity", "log", "state.redb"]));
    }

    #[test]
    fn changes_nothing_when_an_operator_must_decide() {
        let (dir, data) = halted();
        data.write_quarantine(&quarantine(Resolution::Manual)).unwrap();
        let before = names(dir.path());
        let refused = data.prepare_rejoin().unwrap_err().to_string();
        assert!(refused.contains("axon-server recover"), "{refused}");
        assert_eq!(names(dir.path()), before);
    }
}
