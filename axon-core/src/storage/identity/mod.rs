//! The identity of a replica, and the data directory that stores it.
//!
//! ```text
//! lock       locked while a process uses the directory; names that process
//! joining    the nonce of a joining node, from before its first join request until it has an id
//! making     exists while log and state are being created, until the identity is written
//! identity   cluster id, node id, name, log id, origin
//! peers      a copy of the identity, and the other members' addresses, for a repair
//! addresses  the last addresses of the peers' names, as a hint (see `transport/resolver.rs`)
//! clusters   the addresses of other clusters that block it (see `replica/membership/fence.rs`)
//! minimum    the minimum version of the service, as a hint (see `minimum_version.rs`)
//! reserve    bytes reserved on the disk, without meaning (see `storage/space.rs`)
//! recovery   exists while a recovery swaps the files of the old replica for the new ones
//! unarchived other replicas' log entries that the archive lacks (see `replica/backups/`)
//! quarantine says that the other files must not be used (see `quarantine.rs`)
//! ```
//!
//! The storage engine stores the log and the state next to them. The log contains the log id.
//!
//! The identity is written last, when its log and state are durable. So an identity proves that its
//! log existed, and a missing or different log is an error. A directory without an identity is one
//! of:
//!
//! * interrupted during creation, which the file `making` proves: creation starts again;
//! * empty;
//! * not Axon's: it is rejected and left unchanged.
//!
//! Each of these files that holds a value names its [`FORMAT`]. A directory of an unsupported
//! format is rejected before it is locked, and left unchanged. `tests/fixtures` has a data
//! directory of each supported format.

pub(crate) mod envelope;
#[cfg(test)]
mod format_tests;
mod minimum_version;
mod other_clusters;
pub(crate) mod quarantine;

pub(crate) use envelope::FORMAT;

use crate::error::StorageError;
use crate::names::renamed;
use crate::runtime::{private, system};
use crate::storage::StorageEngine;
use crate::storage::disk;
use crate::storage::space::RESERVE_NAME;
use crate::types::{ClusterId, NodeId, Revision};
use envelope::FileEnvelope;
use serde::{Deserialize, Serialize};
use std::fs::{self, File, TryLockError};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

const LOCK_NAME: &str = "lock";
const JOINING_NAME: &str = "joining";
const MAKING_NAME: &str = "making";
const IDENTITY_NAME: &str = "identity";
const PEERS_NAME: &str = "peers";
const CLUSTERS_NAME: &str = "clusters";
const SUCCESSOR_NAME: &str = "successor";
pub(crate) const MINIMUM_NAME: &str = "minimum";
const RECOVERY_NAME: &str = "recovery";
/// The files of a replica besides those of its storage engine.
pub(crate) const REPLICA_FILES: [&str; 10] = [
    PEERS_NAME,
    IDENTITY_NAME,
    "identity.new",
    JOINING_NAME,
    "joining.new",
    MAKING_NAME,
    quarantine::NAME,
    CLUSTERS_NAME,
    SUCCESSOR_NAME,
    MINIMUM_NAME,
];

const IDENTITY_MAGIC: [u8; 8] = *b"AXONIDEN";
const JOINING_MAGIC: [u8; 8] = *b"AXONJOIN";
const PEERS_MAGIC: [u8; 8] = *b"AXONPEER";
const RECOVERY_MAGIC: [u8; 8] = *b"AXONRECO";

/// The files that show a directory's format, each with the magic number that it had in builds
/// before format 1.
const FORMAT_FILES: [(&str, &[u8; 8]); 4] = [
    (IDENTITY_NAME, b"AXONIDv1"),
    (JOINING_NAME, b"AXONJOv1"),
    (RECOVERY_NAME, b"AXONREv1"),
    (quarantine::NAME, b"AXONQUv1"),
];
/// The file in which the transport keeps the addresses of names.
pub(crate) const ADDRESSES: &str = "addresses";
/// The files that a directory without a replica may contain.
const VACANT_FILES: [&str; 12] = [
    LOCK_NAME,
    ADDRESSES,
    "addresses.new",
    JOINING_NAME,
    "joining.new",
    "identity.new",
    RESERVE_NAME,
    SCRATCH,
    "lost+found",
    // `axon-server` writes these before there is a replica.
    "dashboard",
    "credentials",
    "credentials.new",
];
/// The directory of a temporary state, into which the archive is restored.
pub(crate) const SCRATCH: &str = "scratch";
/// The directory of the log entries that a replica keeps for the archive.
pub(crate) const UNARCHIVED: &str = "unarchived";

/// How a replica got into its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum IdentityOrigin {
    /// It created the cluster. If its log is empty, it finishes the creation.
    Init,
    /// It joined with this nonce.
    Join(u128),
}

/// The identity of a replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Identity {
    pub(crate) cluster_id: ClusterId,
    pub(crate) node_id: NodeId,
    pub(crate) name: String,
    /// Stored in each segment of its log as well.
    pub(crate) log_id: u128,
    pub(crate) origin: IdentityOrigin,
}

impl Identity {
    /// Reports whether this replica created its cluster empty. The first replica of a recovered or
    /// restored cluster has the same origin, but a node id that the old cluster never used.
    pub(crate) fn created_cluster(&self) -> bool {
        self.origin == IdentityOrigin::Init && self.node_id == NodeId::FIRST
    }

    /// Returns the nonce with which this replica joined; 0 if it began its cluster.
    pub(crate) fn nonce(&self) -> u128 {
        match self.origin {
            IdentityOrigin::Init => 0,
            IdentityOrigin::Join(nonce) => nonce,
        }
    }
}

/// The swap of files that completes a recovery, stored in the file `recovery` meanwhile.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FileSwap {
    /// The cluster that lost its quorum.
    pub(crate) lost: ClusterId,
    pub(crate) cluster_id: ClusterId,
    pub(crate) node_id: NodeId,
    pub(crate) name: String,
    pub(crate) revision: Revision,
    pub(crate) keys: u64,
    /// The directory for the old files.
    pub(crate) keep: String,
    /// The names of the engine's old and new files, so that finishing the swap needs no engine.
    pub(crate) engine_files: Vec<String>,
    /// The old files were moved away: the remaining ones are new.
    pub(crate) old_files_moved: bool,
}

/// A data directory locked by this process.
#[derive(Debug)]
pub(crate) struct DataDir {
    path: PathBuf,
    lock: File,
}

impl DataDir {
    /// Reports whether `path` contains a replica. Changes nothing.
    pub(crate) fn holds_replica(path: &Path) -> bool {
        path.join(IDENTITY_NAME).exists()
    }

    /// Reports whether the replica that ran in `path` is certainly no longer there.
    pub(crate) fn is_deleted(path: &Path) -> bool {
        matches!(path.join(IDENTITY_NAME).try_exists(), Ok(false))
    }

    /// Rejects a directory of an unsupported format. Changes nothing.
    pub(crate) fn check_format(path: &Path) -> Result<(), StorageError> {
        for (name, earlier_magic) in FORMAT_FILES {
            // Other errors are reported when the file is needed.
            let Ok(bytes) = fs::read(path.join(name)) else { continue };

            // No later build reads the backups of these builds, so the usual advice does not apply.
            if bytes.starts_with(earlier_magic) {
                let reason = "an earlier build of Axon wrote this directory in a format that is not \
                              supported; nothing was changed: use that build, or an empty directory";
                return Err(StorageError::mismatch(path, reason));
            }

            let Ok(FileEnvelope { format: found, .. }) = FileEnvelope::parse(&bytes) else {
                continue;
            };
            let path = path.display().to_string();
            if found < FORMAT {
                return Err(StorageError::OlderFormat { path });
            }
            if found > FORMAT {
                return Err(StorageError::NewerFormat { path, found, supported: FORMAT });
            }
        }
        Ok(())
    }

    /// Checks that a replica can be created in `path`: the directory is missing or empty, or an
    /// earlier creation was interrupted. Changes nothing.
    pub(crate) fn check_vacant(
        path: &Path,
        engine: &dyn StorageEngine,
    ) -> Result<(), StorageError> {
        Self::check_format(path)?;
        let names = match list_names(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            names => names.map_err(StorageError::wrap("cannot read", path))?,
        };

        let contains = |wanted: &str| names.iter().any(|name| name == wanted);
        if contains(RECOVERY_NAME) {
            return Err(recovery_unfinished(path));
        }

        // These files prove that the others are Axon's own, and were never or are no longer used.
        if contains(MAKING_NAME) || contains(quarantine::NAME) {
            return Ok(());
        }

        if engine.exists(path)? {
            return Err(StorageError::mismatch(
                path,
                "the directory contains a log or state but no identity: restore the `identity` \
                 file, or replace this member if the other members are healthy",
            ));
        }

        if let Some(name) = names.iter().find(|name| !VACANT_FILES.contains(&name.as_str())) {
            let reason =
                format!("the directory is not empty (found {name}): choose an empty directory");
            return Err(StorageError::mismatch(path, reason));
        }
        Ok(())
    }

    /// Like [`check_vacant`](Self::check_vacant), but also rejects the directory of a quarantined
    /// replica. That one belongs to a running cluster, so a new cluster would be a second one.
    pub(crate) fn check_fit_for_new_cluster(
        path: &Path,
        engine: &dyn StorageEngine,
    ) -> Result<(), StorageError> {
        Self::check_vacant(path, engine)?;
        if Self::is_quarantined(path) {
            return Err(StorageError::mismatch(
                path,
                "the directory contains a quarantined replica that is about to rejoin its cluster",
            ));
        }
        Ok(())
    }

    /// Reports whether `path` contains a replica or an interrupted recovery.
    pub(crate) fn holds_replica_or_recovery(path: &Path) -> bool {
        Self::holds_replica(path) || path.join(RECOVERY_NAME).exists()
    }

    /// Creates `path` if necessary, restricts it to its owner, and locks it against other
    /// processes.
    pub(crate) fn lock(path: &Path) -> Result<Self, StorageError> {
        Self::check_format(path)?;

        let is_new = !path.exists();
        private::create_dir_all(path).map_err(StorageError::wrap("cannot create", path))?;
        if is_new && let Some(parent) = path.parent().filter(|parent| parent.is_dir()) {
            sync_dir(parent)?;
        }

        // The directory may belong to somebody else, such as the mount of a container.
        if let Err(error) = system::make_private(path) {
            tracing::warn!(%error, "other users can list the files in {}", path.display());
        }
        quarantine::restrict_stored_data(path);

        let lock = acquire_lock(path)?;
        Ok(Self { path: path.to_path_buf(), lock })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Reads the identity; `None` if there is none yet. Fails during a recovery.
    pub(crate) fn identity(&self) -> Result<Option<Identity>, StorageError> {
        if self.path.join(RECOVERY_NAME).exists() {
            return Err(recovery_unfinished(&self.path));
        }
        self.read(IDENTITY_NAME, IDENTITY_MAGIC).or_else(|damage| match self.read_peers() {
            Some((copy, _)) if damage.is_corrupt() => Ok(Some(copy)),
            _ => Err(damage),
        })
    }

    /// Returns the last known addresses of the other members; `None` if they are not recorded.
    pub(crate) fn peers(&self) -> Option<Vec<String>> {
        self.read_peers().map(|(_, addresses)| addresses)
    }

    fn read_peers(&self) -> Option<(Identity, Vec<String>)> {
        self.read(PEERS_NAME, PEERS_MAGIC).ok().flatten()
    }

    /// Records that `identity` is a member beside those at the addresses `peers`, which ends the
    /// quarantine of its predecessor. Also replaces a damaged copy of the identity.
    pub(crate) fn record_member(
        &self,
        identity: &Identity,
        peers: &[String],
    ) -> Result<(), StorageError> {
        if self.read::<Identity>(IDENTITY_NAME, IDENTITY_MAGIC).is_err() {
            self.write_identity(identity)?;
        }

        let record = (identity.clone(), peers.to_vec());
        if self.read_peers().as_ref() != Some(&record) {
            self.write(PEERS_NAME, PEERS_MAGIC, &record)?;
        }

        if self.quarantine()?.is_some_and(|former| former.node_id != identity.node_id) {
            self.end_quarantine()?;
        }
        Ok(())
    }

    /// Reads the file swap in progress, if any.
    pub(crate) fn swap(&self) -> Result<Option<FileSwap>, StorageError> {
        self.read(RECOVERY_NAME, RECOVERY_MAGIC)
    }

    /// Records a file swap in progress. Durable when it returns.
    pub(crate) fn write_swap(&self, swap: &FileSwap) -> Result<(), StorageError> {
        self.write(RECOVERY_NAME, RECOVERY_MAGIC, swap)
    }

    /// Records the end of the file swap. Durable when it returns.
    pub(crate) fn end_swap(&self) -> Result<(), StorageError> {
        self.remove(RECOVERY_NAME)
    }

    /// Writes the identity. Durable when it returns.
    pub(crate) fn write_identity(&self, identity: &Identity) -> Result<(), StorageError> {
        self.write(IDENTITY_NAME, IDENTITY_MAGIC, identity)?;

        for name in [JOINING_NAME, MAKING_NAME] {
            let obsolete = self.path.join(name);
            if obsolete.exists() {
                fs::remove_file(&obsolete)
                    .map_err(StorageError::wrap("cannot remove", &obsolete))?;
            }
        }
        Ok(())
    }

    /// Returns the nonce for join requests: the stored one, or `fresh`, which it stores.
    pub(crate) fn nonce_or_store(&self, fresh: u128) -> Result<u128, StorageError> {
        if let Some(nonce) = self.read(JOINING_NAME, JOINING_MAGIC)? {
            return Ok(nonce);
        }
        self.write(JOINING_NAME, JOINING_MAGIC, &fresh)?;
        Ok(fresh)
    }

    /// Records that log and state are being created. Durable when it returns.
    pub(crate) fn begin_creation(&self) -> Result<(), StorageError> {
        let making = self.path.join(MAKING_NAME);
        private::create_file(&making).map_err(StorageError::wrap("cannot create", &making))?;
        sync_dir(&self.path)
    }

    /// Reads the value in the file `name`; `None` if there is no such file.
    fn read<T>(&self, name: &str, magic: [u8; 8]) -> Result<Option<T>, StorageError>
    where
        T: for<'de> Deserialize<'de>,
    {
        let path = self.path.join(name);
        let bytes = match fs::read(&path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(StorageError::io("cannot read", &path, &error)),
        };
        envelope::decode(&bytes, magic, &path).map(Some)
    }

    /// Replaces the file `name` atomically. Durable when it returns.
    fn write<T: Serialize>(
        &self,
        name: &str,
        magic: [u8; 8],
        value: &T,
    ) -> Result<(), StorageError> {
        let bytes = envelope::encode(magic, value);
        let path = self.path.join(name);
        let unfinished = self.path.join(format!("{name}.new"));
        write_synced(&unfinished, &bytes).map_err(StorageError::wrap("cannot write", &path))?;
        fs::rename(&unfinished, &path).map_err(StorageError::wrap("cannot write", &path))?;
        sync_dir(&self.path)
    }

    /// Removes the file `name`. Durable when it returns.
    fn remove(&self, name: &str) -> Result<(), StorageError> {
        let path = self.path.join(name);
        fs::remove_file(&path).map_err(StorageError::wrap("cannot remove", &path))?;
        sync_dir(&self.path)
    }
}

/// Locks the lock file of `directory`, and writes the id of this process into it.
fn acquire_lock(directory: &Path) -> Result<File, StorageError> {
    // Not truncated yet: the file may name another process that holds the lock.
    let path = directory.join(LOCK_NAME);
    let mut file = private::options()
        .create(true)
        .truncate(false)
        .read(true)
        .write(true)
        .open(&path)
        .map_err(StorageError::wrap("cannot open", &path))?;

    match file.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            let mut holder = String::new();
            let _ = file.read_to_string(&mut holder);
            let holder = if holder.is_empty() { "another process".into() } else { holder };
            return Err(StorageError::Locked { path: directory.display().to_string(), holder });
        }
        Err(TryLockError::Error(error)) => {
            return Err(StorageError::io("cannot lock", &path, &error));
        }
    }

    // The holder is only informative, so a full disk must not prevent the start.
    let holder = format!("process {}", std::process::id());
    let written = file.set_len(0).and_then(|()| file.write_all(holder.as_bytes()));
    if let Err(error) = written
        && !disk::is_full(&error)
    {
        return Err(StorageError::io("cannot write", &path, &error));
    }
    Ok(file)
}

fn list_names(directory: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(directory)? {
        names.push(entry?.file_name().to_string_lossy().into_owned());
    }
    Ok(names)
}

pub(crate) fn write_synced(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = private::create_file(path)?;
    file.write_all(bytes)?;
    file.sync_all()
}

/// Returns the names of the files and directories in `path` that belong to `engine`.
pub(crate) fn engine_files(
    path: &Path,
    engine: &dyn StorageEngine,
) -> Result<Vec<String>, StorageError> {
    let mut names = list_names(path).map_err(StorageError::wrap("cannot read", path))?;
    names.retain(|name| engine.owns(name));
    Ok(names)
}

/// Returns the error for a directory with an interrupted recovery.
pub(crate) fn recovery_unfinished(path: &Path) -> StorageError {
    let reason = "a recovery was interrupted, and the directory contains the files of two replicas: run \
         `axon-server recover` on this directory again to finish";
    StorageError::mismatch(path, renamed(reason))
}

/// Syncs a directory, which makes its entries durable.
pub(crate) fn sync_dir(path: &Path) -> Result<(), StorageError> {
    system::sync_directory(path).map_err(StorageError::wrap("cannot sync", path))
}

impl Drop for DataDir {
    /// Closing the file is not enough: a child process that is being started shares it, and would
    /// keep the directory locked meanwhile.
    fn drop(&mut self) {
        let _ = self.lock.unlock();
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::storage::builtin::DiskEngine;
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt;

    fn identity() -> Identity {
        Identity {
            cluster_id: ClusterId(7),
            node_id: NodeId(3),
            name: "node3".into(),
            log_id: 9,
            origin: IdentityOrigin::Join(11),
        }
    }

    #[test]
    fn writes_the_identity_and_removes_the_nonce() {
        let dir = tempfile::tempdir().unwrap();
        let data = DataDir::lock(dir.path()).unwrap();
        assert_eq!(data.identity().unwrap(), None);
        assert_eq!(data.nonce_or_store(5).unwrap(), 5);
        assert_eq!(data.nonce_or_store(6).unwrap(), 5, "the stored nonce is reused");
        data.write_identity(&identity()).unwrap();
        assert_eq!(data.identity().unwrap(), Some(identity()));
        assert!(!dir.path().join("joining").exists());
    }

    #[test]
    fn other_users_cannot_enter_the_directory() {
        let root = tempfile::tempdir().unwrap();
        for name in ["created here", "existed"] {
            let path = root.path().join(name);
            if name == "existed" {
                fs::create_dir(&path).unwrap();
                fs::set_permissions(&path, Permissions::from_mode(0o755)).unwrap();
            }
            let _held = DataDir::lock(&path).unwrap();
            assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o700, "{name}");
        }
    }

    #[test]
    fn a_locked_directory_names_its_holder() {
        let dir = tempfile::tempdir().unwrap();
        let held = DataDir::lock(dir.path()).unwrap();
        let refused = DataDir::lock(dir.path()).unwrap_err().to_string();
        assert!(refused.contains(&format!("process {}", std::process::id())), "{refused}");
        drop(held);
        DataDir::lock(dir.path()).unwrap();
    }

    #[test]
    fn rejects_a_damaged_identity() {
        let dir = tempfile::tempdir().unwrap();
        let data = DataDir::lock(dir.path()).unwrap();
        data.write_identity(&identity()).unwrap();
        let path = dir.path().join("identity");
        let good = fs::read(&path).unwrap();

        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            fs::write(&path, bad).unwrap();
            assert!(data.identity().is_err(), "bit {bit} was not detected");
        }

        for len in 0..good.len() {
            fs::write(&path, &good[..len]).unwrap();
            assert!(data.identity().is_err(), "cut at {len} was not detected");
        }
    }

    #[test]
    fn only_an_empty_or_interrupted_directory_is_vacant() {
        let engine = DiskEngine::new(1 << 20);
        let vacant = |path: &Path| DataDir::check_vacant(path, &engine);
        let dir = tempfile::tempdir().unwrap();
        vacant(&dir.path().join("missing")).unwrap();
        let data = DataDir::lock(dir.path()).unwrap();
        data.nonce_or_store(5).unwrap();
        vacant(dir.path()).unwrap();

        fs::create_dir(dir.path().join("log")).unwrap();
        let refused = vacant(dir.path()).unwrap_err().to_string();
        assert!(refused.contains("identity"), "a log is never deleted: {refused}");

        data.begin_creation().unwrap();
        vacant(dir.path()).unwrap();
        data.write_identity(&identity()).unwrap();
        assert!(!dir.path().join("making").exists());

        let emptied = tempfile::tempdir().unwrap();
        fs::write(emptied.path().join("reserve"), "").unwrap();
        vacant(emptied.path()).unwrap();

        let foreign = tempfile::tempdir().unwrap();
        fs::write(foreign.path().join("thesis.tex"), "").unwrap();
        let refused = vacant(foreign.path()).unwrap_err().to_string();
        assert!(refused.contains("thesis.tex"), "{refused}");
    }

    #[test]
    fn each_file_of_an_earlier_build_keeps_the_directory_unlocked() {
        for (name, magic) in FORMAT_FILES {
            let dir = tempfile::tempdir().unwrap();
            fs::write(dir.path().join(name), magic).unwrap();
            let vacant = DataDir::check_vacant(dir.path(), &DiskEngine::new(1 << 20));
            for refused in [vacant.unwrap_err(), DataDir::lock(dir.path()).unwrap_err()] {
                assert!(refused.to_string().contains("an earlier build"), "{refused}");
            }
            assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "{name}");
        }
    }

    #[test]
    fn reports_a_newer_format() {
        let mut bytes = IDENTITY_MAGIC.to_vec();
        bytes.extend_from_slice(&(FORMAT + 1).to_le_bytes());
        bytes.extend_from_slice(&crc32c::crc32c(&bytes).to_le_bytes());
        let refused = envelope::decode::<Identity>(&bytes, IDENTITY_MAGIC, Path::new("identity"))
            .unwrap_err();
        assert!(matches!(refused, StorageError::NewerFormat { supported: FORMAT, .. }));

        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(IDENTITY_NAME), bytes).unwrap();
        let refused = DataDir::lock(dir.path()).unwrap_err();
        assert!(matches!(refused, StorageError::NewerFormat { supported: FORMAT, .. }));
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "nothing was created");
    }

    #[test]
    fn a_child_process_does_not_keep_the_directory_locked() {
        let dir = tempfile::tempdir().unwrap();
        let data = DataDir::lock(dir.path()).unwrap();
        let _inherited = data.lock.try_clone().unwrap();

        drop(data);
        DataDir::lock(dir.path()).unwrap();
    }
}
