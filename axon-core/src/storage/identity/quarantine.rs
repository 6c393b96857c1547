//! Quarantine of a replica's files, because they are damaged, rolled back, differ from the
//! majority's, or are a copy. The file `quarantine` records it.
//!
//! Usually the replica joins its cluster again as a new node. Once a leader has accepted it, the
//! old files move into `quarantined-ID`, where ID is the old id.
//!
//! * While the file exists, no cluster is created in the directory, whatever the settings are.
//! * The file records the progress of the replacement, so that a start can continue an interrupted
//!   one. It is removed once the new node is a member, whose log then knows the others.
//! * The files of the last quarantine are retained for analysis while the disk has space for them.
//!
//! A replica that the cluster has [forgotten](Cause::Forgotten) uses the same record, because it
//! must not create a cluster either. Nothing is wrong with its files, so they are not retained, and
//! nothing that an operator sees speaks of a quarantine.

use super::{
    ADDRESSES, DataDir, JOINING_NAME, LOCK_NAME, REPLICA_FILES, SCRATCH, UNARCHIVED, list_names,
    sync_dir,
};
use crate::error::StorageError;
use crate::runtime::{private, system};
use crate::storage::StorageEngine;
use crate::storage::builtin;
use crate::storage::space::RESERVE_NAME;
use crate::types::{ClusterId, NodeId};
use serde::{Deserialize, Serialize};
use std::fs;
use std::path::Path;

pub(super) const NAME: &str = "quarantine";
const MAGIC: [u8; 8] = *b"AXONQUAR";
/// Files that belong to the directory, not to the replica.
const NOT_MOVED: [&str; 9] = [
    ADDRESSES,
    JOINING_NAME,
    "credentials",
    "dashboard",
    LOCK_NAME,
    NAME,
    "quarantine.new",
    RESERVE_NAME,
    "lost+found",
];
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
    pub(crate) cause: Cause,
    /// What was found, in words for an operator.
    pub(crate) reason: String,
    pub(crate) resolution: Resolution,
}

/// Whether something is wrong with the files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Cause {
    Damaged,
    /// They are intact, but the cluster has removed the replica while it was gone.
    Forgotten,
    /// They are intact, but they are a copy of another replica's, or belong to a second cluster.
    /// Axon 0.1.0 cannot decode this cause, and so does not start either.
    Duplicate,
    /// They are intact, and have writes that the cluster has lost. Older versions cannot decode
    /// this cause, and so do not start either.
    Diverged,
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
    /// The replica is the only member. It keeps its id and its current data.
    DropHistory,
}

impl Quarantine {
    /// Returns the addresses of members that the new node asks to join.
    pub(crate) fn addresses(&self) -> &[String] {
        match &self.resolution {
            Resolution::Rejoin { addresses, .. } => addresses,
            Resolution::Manual | Resolution::DropHistory => &[],
        }
    }

    /// Returns the event text for the repaired replica, which has the id `id`.
    pub(crate) fn repaired_text(&self, name: &str, id: NodeId) -> String {
        let Self { node_id, reason, .. } = self;
        if self.cause == Cause::Forgotten {
            return format!("{name} (id {node_id}) rejoined as id {id}: {reason}");
        }
        if self.resolution == Resolution::DropHistory {
            return format!("{name} dropped its damaged history and kept all keys: {reason}");
        }

        let kept = self.old_files_dir();
        format!(
            "{name} was quarantined as id {node_id} and rejoined as id {id}; its old files are \
             kept in {kept}: {reason}"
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

    /// Moves the files of `quarantine` away, unless that is done already. Can be repeated after an
    /// interruption.
    pub(crate) fn clear_for_rejoin(
        &self,
        quarantine: &Quarantine,
        engine: &dyn StorageEngine,
    ) -> Result<(), StorageError> {
        let Resolution::Rejoin { addresses, cleared: false } = &quarantine.resolution else {
            return Ok(());
        };

        self.write_quarantine(quarantine)?;
        self.set_aside(&quarantine.old_files_dir(), engine)?;
        if quarantine.cause == Cause::Forgotten {
            let path = self.path().join(quarantine.old_files_dir());
            fs::remove_dir_all(&path).map_err(StorageError::wrap("cannot remove", &path))?;
        }

        let resolution = Resolution::Rejoin { addresses: addresses.clone(), cleared: true };
        self.write_quarantine(&Quarantine { resolution, ..quarantine.clone() })
    }

    /// Deletes the files that were moved away, to free their space.
    pub(crate) fn remove_quarantined_files(&self) -> Result<(), StorageError> {
        let names =
            list_names(self.path()).map_err(StorageError::wrap("cannot read", self.path()))?;
        for name in names.iter().filter(|name| name.starts_with(QUARANTINED_PREFIX)) {
            let path = self.path().join(name);
            fs::remove_dir_all(&path).map_err(StorageError::wrap("cannot remove", &path))?;
            tracing::warn!("deleted {} to free disk space", path.display());
        }
        Ok(())
    }

    /// Records that the repair is complete. Durable when it returns.
    pub(crate) fn end_quarantine(&self) -> Result<(), StorageError> {
        self.remove(NAME)
    }

    /// Moves all files of the replica into the directory `old_files`, and deletes those of earlier
    /// quarantines. Can be repeated after an interruption.
    fn set_aside(&self, old_files: &str, engine: &dyn StorageEngine) -> Result<(), StorageError> {
        let from = self.path();
        let to = from.join(old_files);
        if !to.exists() {
            private::create_dir(&to).map_err(StorageError::wrap("cannot create", &to))?;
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
            } else if REPLICA_FILES.contains(&name) || engine.owns(name) {
                fs::rename(&path, to.join(name))
                    .map_err(StorageError::wrap("cannot move", &path))?;
            }
        }

        sync_dir(&to)?;
        sync_dir(from)
    }
}

/// Restricts the entries of `directory` that hold keys and values to their owner, including those that
/// were set aside. Up to 0.3, an embedded replica left their modes to the umask.
pub(super) fn restrict_stored_data(directory: &Path) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let name = name.to_string_lossy();
        let is_set_aside =
            name.starts_with(QUARANTINED_PREFIX) || name.starts_with(RECOVERY_PREFIX);
        let is_in_use = builtin::FILES.contains(&&*name) || [SCRATCH, UNARCHIVED].contains(&&*name);

        if (is_set_aside || is_in_use)
            && let Err(error) = system::make_private(&entry.path())
        {
            tracing::warn!(%error, "other users can read {}", entry.path().display());
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::storage::builtin::DiskEngine;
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
        Quarantine {
            cluster_id: ClusterId(7),
            node_id: NodeId(3),
            cause: Cause::Damaged,
            reason,
            resolution,
        }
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

    fn clear(data: &DataDir) {
        data.clear_for_rejoin(&data.quarantine().unwrap().unwrap(), &DiskEngine::new(0)).unwrap();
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
        clear(&data);
        let others = set(["lock", "quarantine", "quarantined-3", "reserve"]);
        assert_eq!(names(dir.path()), others);
        let old_files_dir = dir.path().join("quarantined-3");
        assert_eq!(names(&old_files_dir), set(["identity", "log", "state.redb"]));
        assert_eq!(fs::read_to_string(old_files_dir.join("log/1")).unwrap(), "log/1");

        // An interrupted joining node keeps its files and the addresses.
        data.nonce_or_store(5).unwrap();
        data.begin_creation().unwrap();
        clear(&data);
        assert_eq!(data.nonce_or_store(6).unwrap(), 5);
        assert_eq!(data.quarantine().unwrap().unwrap().addresses(), ["n1"]);

        // They are still there when the new node has its identity, but is not a member yet.
        data.write_identity(&identity(4)).unwrap();
        clear(&data);
        assert_eq!(data.quarantine().unwrap().unwrap().addresses(), ["n1"]);
        data.record_member(&identity(4), &["n1".into()]).unwrap();
        let others = set(["identity", "lock", "peers", "quarantined-3", "reserve"]);
        assert_eq!(names(dir.path()), others);
        assert_eq!(data.identity().unwrap(), Some(identity(4)));
    }

    #[test]
    fn a_forgotten_replica_retains_no_files() {
        let (dir, data) = halted();
        data.write_quarantine(&Quarantine { cause: Cause::Forgotten, ..rejoin() }).unwrap();
        clear(&data);
        assert_eq!(names(dir.path()), set(["lock", "quarantine", "reserve"]));
    }

    #[test]
    fn the_next_start_continues_an_interrupted_one() {
        let (dir, data) = halted();
        // The power failed after some files were moved.
        fs::create_dir(dir.path().join("quarantined-3")).unwrap();
        fs::rename(dir.path().join("log"), dir.path().join("quarantined-3/log")).unwrap();
        clear(&data);
        let old_files_dir = names(&dir.path().join("quarantined-3"));
        assert_eq!(old_files_dir, set(["identity", "log", "state.redb"]));
    }

    #[cfg(unix)]
    #[test]
    fn the_data_of_an_earlier_release_becomes_private_and_other_files_do_not() {
        use std::os::unix::fs::PermissionsExt;

        let dir = tempfile::tempdir().unwrap();
        let modes =
            [("log", 0o700), ("unarchived", 0o700), ("quarantined-1", 0o700), ("static", 0o755)];
        for (name, _) in modes {
            fs::create_dir(dir.path().join(name)).unwrap();
            fs::set_permissions(dir.path().join(name), fs::Permissions::from_mode(0o755)).unwrap();
        }

        DataDir::lock(dir.path()).unwrap();
        for (name, mode) in modes {
            let found = dir.path().join(name).metadata().unwrap().permissions().mode();
            assert_eq!(found & 0o777, mode, "{name}");
        }
    }
}
