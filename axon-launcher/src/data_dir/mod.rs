//! The data directory: its layout, its lock, and what may be deleted from it. It contains the
//! [`manifest`] and the nodes' [`logs`].
//!
//! All paths of a node are built here, from the data root and a [`NodeName`], which cannot contain
//! a slash or a dot.
//!
//! ```text
//! axon-data/launcher.lock             locked while a launcher runs; names the process
//!           cluster.json              the manifest
//!           cluster.secret            the shared secret that authenticates peers
//!           node.token                the token that the nodes require, if the launcher has one
//!           launcher.token            the token with which the launcher manages the nodes
//!           users                     exists if the cluster has users
//!           nodes/NAME/launcher.json  the marker: the directory belongs to NAME, of this cluster
//!           nodes/NAME/data/          the replica's own; never opened by the launcher
//!           logs/NAME.log             the output of the node
//!           dashboard/                events, incidents, alert settings and metrics
//!           trash/NAME/               about to be deleted
//! ```
//!
//! * Only one launcher at a time holds a data directory. The kernel releases its lock when the
//!   process ends.
//! * A node's directory appears together with its marker: it is created under a temporary name and
//!   then renamed.
//! * Only their owner may enter the directories.
//! * A directory is deleted only if it lies in the data root, its path has no symlink, and it has
//!   the marker of that node and cluster. It is first moved into `trash/`, so that a crash leaves
//!   no partly deleted directory under a node's name.

pub mod logs;
pub mod manifest;
pub mod manifest_store;

use crate::error::{FileError, at};
use axon_core::{Cluster, ClusterId};
use axon_dashboard::files::{create_private_directory, if_exists, replace_file, sync_directory};
use manifest::{Manifest, NodeName};
use serde::{Deserialize, Serialize};
use std::fs::{self, File, OpenOptions, Permissions, TryLockError};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The timeout and the retry interval for taking the lock.
const LOCK_TIMEOUT: Duration = Duration::from_millis(500);
const LOCK_RETRY_EVERY: Duration = Duration::from_millis(10);

/// A data directory that this process holds.
#[derive(Debug)]
pub struct LauncherDir {
    root: PathBuf,
    lock: File,
}

/// The file `launcher.json`, which says whose directory it is in.
#[derive(Serialize, Deserialize)]
struct Marker {
    node: NodeName,
    #[serde(with = "axon_server::wire::cluster_id")]
    cluster_id: ClusterId,
}

/// Rejects a directory of an unsupported format. Changes nothing.
fn check_format(root: &Path) -> Result<(), FileError> {
    match Manifest::load(&root.join("cluster.json")) {
        Err(FileError::EarlierBuild { .. }) => {
            return Err(FileError::EarlierBuild { path: root.to_path_buf() });
        }
        // An I/O error is reported when the directory or the manifest is needed.
        Ok(_) | Err(FileError::Io { .. }) => {}
        Err(error) => return Err(error),
    }
    Cluster::check_data_dir(root)?;

    // Other errors are reported when the nodes are needed.
    let Ok(nodes) = fs::read_dir(root.join("nodes")) else { return Ok(()) };
    for node in nodes.flatten() {
        Cluster::check_data_dir(&node.path().join("data"))?;
    }
    Ok(())
}

impl LauncherDir {
    /// Creates the directory if needed, and locks it for this process. A directory with an
    /// unsupported format or an invalid manifest is rejected, and stays untouched.
    pub fn open(root: &Path) -> Result<Self, FileError> {
        check_format(root)?;

        create_private_directory(root).map_err(at(root))?;
        let root = root.canonicalize().map_err(at(root))?;
        let held = Self::lock(root)?;

        for directory in ["nodes", "logs", "trash"] {
            let path = held.root.join(directory);
            create_private_directory(&path).map_err(at(&path))?;
            check_directory(&path)?;

            // An existing directory may have been restored from a copy, with other permissions.
            fs::set_permissions(&path, Permissions::from_mode(0o700)).map_err(at(&path))?;
        }
        Ok(held)
    }

    /// Locks the directory `root`, and names this process as the holder.
    fn lock(root: PathBuf) -> Result<Self, FileError> {
        // The file is not truncated yet: it may name another launcher that holds the lock.
        let path = root.join("launcher.lock");
        let lock = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(&path)
            .map_err(at(&path))?;

        match lock_with_retries(&lock) {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                let holder = fs::read_to_string(&path).unwrap_or_default();
                return Err(FileError::InUse { root, holder });
            }
            Err(TryLockError::Error(error)) => return Err(at(&path)(error)),
        }

        let held = Self { root, lock };
        held.set_holder(&format!("process {}", std::process::id())).map_err(at(&path))?;
        Ok(held)
    }

    /// Writes into the lock file who holds it, for the error of a second launcher.
    pub fn set_holder(&self, holder: &str) -> io::Result<()> {
        self.lock.set_len(0)?;
        self.lock.write_all_at(holder.as_bytes(), 0)
    }

    /// The data root, absolute.
    pub fn root(&self) -> &Path {
        &self.root
    }

    pub fn manifest(&self) -> PathBuf {
        self.root.join("cluster.json")
    }

    pub fn secret_path(&self) -> PathBuf {
        self.root.join("cluster.secret")
    }

    /// The token that the nodes require.
    pub fn node_token_path(&self) -> PathBuf {
        self.root.join("node.token")
    }

    /// The token that the nodes accept from the launcher.
    pub fn launcher_token_path(&self) -> PathBuf {
        self.root.join("launcher.token")
    }

    /// The file that exists if the cluster has users.
    pub fn users_marker(&self) -> PathBuf {
        self.root.join("users")
    }

    /// The history that the dashboard shows.
    pub fn dashboard(&self) -> PathBuf {
        self.root.join("dashboard")
    }

    pub fn log(&self, name: &NodeName) -> PathBuf {
        self.root.join("logs").join(format!("{name}.log"))
    }

    /// The directory of a node's replica, absolute.
    pub fn replica(&self, name: &NodeName) -> PathBuf {
        self.node(name).join("data")
    }

    fn node(&self, name: &NodeName) -> PathBuf {
        self.root.join("nodes").join(name.as_str())
    }

    /// Lists the names under `nodes/`, except directories whose creation was interrupted.
    pub fn found_nodes(&self) -> Result<Vec<String>, FileError> {
        let nodes = self.root.join("nodes");
        let mut found = Vec::new();
        for entry in fs::read_dir(&nodes).map_err(at(&nodes))? {
            let name = entry.map_err(at(&nodes))?.file_name().to_string_lossy().into_owned();
            if !name.starts_with(".new-") {
                found.push(name);
            }
        }
        found.sort();
        Ok(found)
    }

    /// Returns whether a node's replica has any files.
    pub fn holds_replica(&self, name: &NodeName) -> bool {
        fs::read_dir(self.replica(name)).is_ok_and(|mut entries| entries.next().is_some())
    }

    /// Creates the node's directory with its marker, or checks the existing one.
    pub fn prepare(&self, name: &NodeName, cluster: ClusterId) -> Result<(), FileError> {
        let path = self.node(name);
        if path.symlink_metadata().is_ok() {
            return Self::check_marker(&path, name, cluster);
        }

        // A crash may have left the temporary directory, with nothing but a marker in it.
        let nodes = self.root.join("nodes");
        let temporary = nodes.join(format!(".new-{name}"));
        if_exists(fs::remove_dir_all(&temporary)).map_err(at(&temporary))?;
        create_private_directory(&temporary).map_err(at(&temporary))?;
        Self::write_marker(&temporary, name, cluster)?;

        fs::rename(&temporary, &path).map_err(at(&path))?;
        sync_directory(&nodes).map_err(at(&nodes))
    }

    /// Moves the node's directory into the trash, if it exists and is ours. Idempotent.
    pub fn move_to_trash(&self, name: &NodeName, cluster: ClusterId) -> Result<(), FileError> {
        // The trash may still have an earlier directory of this name.
        if self.node(name).symlink_metadata().is_ok() {
            self.empty_trash(name)?;
        }
        self.set_aside(name, cluster, "trash")
    }

    /// Moves the node's directory into the directory `keep` of the data root, if it exists and
    /// belongs to the cluster `id`. Idempotent.
    pub fn set_aside(&self, name: &NodeName, id: ClusterId, keep: &str) -> Result<(), FileError> {
        let path = self.node(name);
        if path.symlink_metadata().is_err() {
            return Ok(());
        }
        Self::check_marker(&path, name, id)?;

        let keep = self.root.join(keep);
        create_private_directory(&keep).map_err(at(&keep))?;
        check_directory(&keep)?;

        fs::rename(&path, keep.join(name.as_str())).map_err(at(&path))?;

        // The rename changes two directories. The root changes too, if `keep` was just created.
        for directory in [&self.root.join("nodes"), &keep, &self.root] {
            sync_directory(directory).map_err(at(directory))?;
        }
        Ok(())
    }

    /// Changes the cluster in the node's marker from `former` to `id`. Idempotent.
    pub fn update_marker(
        &self,
        name: &NodeName,
        former: ClusterId,
        id: ClusterId,
    ) -> Result<(), FileError> {
        let path = self.node(name);
        if Self::check_marker(&path, name, id).is_ok() {
            return Ok(());
        }
        Self::check_marker(&path, name, former)?;
        Self::write_marker(&path, name, id)
    }

    fn write_marker(path: &Path, name: &NodeName, id: ClusterId) -> Result<(), FileError> {
        let marker = Marker { node: name.clone(), cluster_id: id };
        let bytes = serde_json::to_vec_pretty(&marker).expect("a marker has only string keys");
        replace_file(&path.join("launcher.json"), &bytes).map_err(at(path))
    }

    /// Deletes the node's directory from the trash. Idempotent.
    pub fn empty_trash(&self, name: &NodeName) -> Result<(), FileError> {
        // Only `move_to_trash` moves directories here, after it has checked the marker. The marker
        // is not checked again, because an interrupted attempt may already have deleted it.
        let path = self.root.join("trash").join(name.as_str());
        if path.symlink_metadata().is_err() {
            return Ok(());
        }
        check_directory(&path)?;
        fs::remove_dir_all(&path).map_err(at(&path))
    }

    /// Checks that `path` is the directory of the node `name` in the cluster `id`.
    fn check_marker(path: &Path, name: &NodeName, id: ClusterId) -> Result<(), FileError> {
        check_directory(path)?;
        let bytes = fs::read(path.join("launcher.json")).map_err(|error| {
            foreign(path, &format!("cannot read the marker launcher.json ({error})"))
        })?;
        let marker: Marker = serde_json::from_slice(&bytes)
            .map_err(|error| foreign(path, &format!("the marker is malformed ({error})")))?;

        if marker.node != *name {
            return Err(foreign(path, &format!("the marker refers to {}", marker.node)));
        }
        if marker.cluster_id != id {
            return Err(foreign(
                path,
                &format!("the marker refers to cluster {}", marker.cluster_id),
            ));
        }
        Ok(())
    }
}

fn foreign(path: &Path, reason: &str) -> FileError {
    FileError::Foreign { path: path.to_path_buf(), reason: reason.to_owned() }
}

/// Rejects a path below the data root that is not a directory, or contains a symlink.
fn check_directory(path: &Path) -> Result<(), FileError> {
    // The root is canonical, so a path without symlinks is its own canonical form.
    let canonical = path.canonicalize().map_err(at(path))?;
    if canonical != path {
        let reason = format!("a symlink in the path resolves to {}", canonical.display());
        return Err(foreign(path, &reason));
    }

    if path.is_dir() { Ok(()) } else { Err(foreign(path, "not a directory")) }
}

/// Takes the lock, with retries. If a launcher was killed while it started a node, the forked
/// process keeps the lock until it has executed its own program.
fn lock_with_retries(lock: &File) -> Result<(), TryLockError> {
    let deadline = Instant::now() + LOCK_TIMEOUT;
    loop {
        match lock.try_lock() {
            Err(TryLockError::WouldBlock) if Instant::now() < deadline => {
                std::thread::sleep(LOCK_RETRY_EVERY);
            }
            outcome => return outcome,
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::data_dir::manifest::random_cluster_id;

    fn fixture() -> (tempfile::TempDir, LauncherDir, NodeName, ClusterId) {
        let directory = tempfile::tempdir().unwrap();
        let data = LauncherDir::open(&directory.path().join("axon-data")).unwrap();
        (directory, data, "node1".parse().unwrap(), random_cluster_id())
    }

    #[test]
    fn the_error_of_a_second_launcher_names_the_holder() {
        let (_directory, data, ..) = fixture();
        data.set_holder("process 42, http://127.0.0.1:8080").unwrap();
        let error = LauncherDir::open(data.root()).unwrap_err();
        assert!(matches!(error, FileError::InUse { .. }));
        assert!(error.to_string().contains("process 42, http://127.0.0.1:8080"), "{error}");

        let root = data.root().to_path_buf();
        drop(data);
        LauncherDir::open(&root).unwrap();
    }

    /// Every later version must read these files, so never change their text.
    #[test]
    fn a_directory_of_version_0_1_0_opens() {
        let manifest = r#"{"manifest_format":1,"cluster_id":"0123456789abcdef0123456789abcdef",
            "formed":true,"base_port":9000,"rolling_restart":{"actor":"ada"},"nodes":[
            {"name":"node1","api_port":9000,"peer_port":9001,"node_id":1,"desired":"running"},
            {"name":"node2","api_port":9010,"peer_port":9011,"learner":true,"desired":"running",
                "decommission":"removing"},
            {"name":"node3","api_port":9020,"peer_port":9021,"desired":"stopped",
                "decommission":"removed"}]}"#;
        let marker = r#"{"node":"node1","cluster_id":"0123456789abcdef0123456789abcdef"}"#;
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir_all(directory.path().join("nodes/node1/data")).unwrap();
        fs::write(directory.path().join("cluster.json"), manifest).unwrap();
        fs::write(directory.path().join("nodes/node1/launcher.json"), marker).unwrap();

        let data = LauncherDir::open(directory.path()).unwrap();
        let manifest = Manifest::load(&data.manifest()).unwrap().unwrap();
        assert_eq!(manifest.nodes.len(), 3);

        let name = &manifest.nodes[0].name;
        LauncherDir::check_marker(&data.node(name), name, manifest.cluster_id).unwrap();
        assert!(data.replica(name).is_dir());
    }

    #[test]
    fn a_directory_of_an_unsupported_format_is_refused_untouched() {
        let manifest = r#"{"format":1,"cluster_id":"0123456789abcdef0123456789abcdef","formed":true,"base_port":9000,
            "nodes":[{"name":"node1","api_port":9000,"peer_port":9001,"desired":"running"}]}"#;
        let earlier = "an earlier build of Axon";
        for (file, content, reason) in [
            ("cluster.json", manifest, earlier),
            ("cluster.json", r#"{"manifest_format":2}"#, "has format 2"),
            ("cluster.json", "{", "not a valid manifest"),
            ("identity", "AXONIDv1", earlier),
            ("nodes/node1/data/identity", "AXONIDv1", earlier),
        ] {
            let directory = tempfile::tempdir().unwrap();
            fs::create_dir_all(directory.path().join(file).parent().unwrap()).unwrap();
            fs::write(directory.path().join(file), content).unwrap();
            let error = LauncherDir::open(directory.path()).unwrap_err();
            assert!(error.to_string().contains(reason), "{error}");
            assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
            assert_eq!(fs::read_to_string(directory.path().join(file)).unwrap(), content);
        }
    }

    #[test]
    fn a_lock_that_a_killed_launcher_left_to_a_child_is_awaited() {
        let (_directory, data, ..) = fixture();
        let root = data.root().to_path_buf();
        // As between fork and exec: the child holds the same open file.
        let left = std::process::Stdio::from(data.lock.try_clone().unwrap());
        let mut child = std::process::Command::new("sleep").arg("0.2").stdin(left).spawn().unwrap();
        drop(data);
        LauncherDir::open(&root).unwrap();
        child.wait().unwrap();
    }

    #[test]
    fn a_prepared_directory_is_recognized_and_one_of_another_node_is_not() {
        let (_directory, data, name, id) = fixture();
        data.prepare(&name, id).unwrap();
        data.prepare(&name, id).unwrap();
        assert_eq!(data.found_nodes().unwrap(), ["node1"]);
        assert!(!data.holds_replica(&name));
        assert!(data.prepare(&name, random_cluster_id()).is_err());
        fs::rename(data.node(&name), data.root().join("nodes/node2")).unwrap();
        let error = data.prepare(&"node2".parse().unwrap(), id).unwrap_err();
        assert!(error.to_string().contains("the marker refers to node1"), "{error}");
    }

    #[test]
    fn an_interrupted_creation_starts_again() {
        let (_directory, data, name, id) = fixture();
        fs::create_dir(data.root().join("nodes/.new-node1")).unwrap();
        assert!(data.found_nodes().unwrap().is_empty());
        data.prepare(&name, id).unwrap();
        assert_eq!(data.found_nodes().unwrap(), ["node1"]);
    }

    #[test]
    fn an_interrupted_deletion_can_be_repeated() {
        let (_directory, data, name, id) = fixture();
        data.prepare(&name, id).unwrap();
        fs::create_dir_all(data.replica(&name).join("log")).unwrap();
        data.move_to_trash(&name, id).unwrap();
        data.move_to_trash(&name, id).unwrap();
        fs::remove_file(data.root().join("trash/node1/launcher.json")).unwrap();
        data.empty_trash(&name).unwrap();
        data.empty_trash(&name).unwrap();
        assert!(!data.root().join("trash/node1").exists());

        // A new directory of that name while the old one is still in the trash.
        data.prepare(&name, id).unwrap();
        data.move_to_trash(&name, id).unwrap();
        data.prepare(&name, id).unwrap();
        data.move_to_trash(&name, id).unwrap();
        data.empty_trash(&name).unwrap();
        assert!(data.found_nodes().unwrap().is_empty());
    }

    #[test]
    fn only_the_owner_may_enter() {
        let (directory, data, name, id) = fixture();
        data.prepare(&name, id).unwrap();
        let mode = |path: &Path| path.metadata().unwrap().permissions().mode() & 0o777;
        let root = data.root().to_path_buf();
        for path in ["", "nodes", "nodes/node1", "logs", "trash"] {
            assert_eq!(mode(&root.join(path)), 0o700, "{path:?}");
        }
        fs::set_permissions(root.join("nodes"), Permissions::from_mode(0o755)).unwrap();
        drop(data);
        LauncherDir::open(&root).unwrap();
        assert_eq!(mode(&root.join("nodes")), 0o700);
        drop(directory);
    }

    #[test]
    fn nothing_is_deleted_through_a_link() {
        let (directory, data, name, id) = fixture();
        data.prepare(&name, id).unwrap();
        let root = data.root().to_path_buf();

        // The content of `nodes` is valid, but lies elsewhere.
        for (inside, outside) in [("nodes", "other-nodes"), ("trash", "other-trash")] {
            let outside = directory.path().join(outside);
            fs::rename(root.join(inside), &outside).unwrap();
            std::os::unix::fs::symlink(&outside, root.join(inside)).unwrap();
            let error = data.move_to_trash(&name, id).unwrap_err();
            assert!(matches!(error, FileError::Foreign { .. }), "{error}");
            assert!(LauncherDir::open(&root).is_err());
            fs::remove_file(root.join(inside)).unwrap();
            fs::rename(&outside, root.join(inside)).unwrap();
        }

        data.move_to_trash(&name, id).unwrap();
        let outside = directory.path().join("other-trash");
        fs::rename(root.join("trash"), &outside).unwrap();
        std::os::unix::fs::symlink(&outside, root.join("trash")).unwrap();
        assert!(matches!(data.empty_trash(&name), Err(FileError::Foreign { .. })));
        assert!(outside.join("node1/launcher.json").exists());
        fs::remove_file(root.join("trash")).unwrap();
        fs::rename(&outside, root.join("trash")).unwrap();
        data.empty_trash(&name).unwrap();
    }

    #[test]
    fn a_foreign_or_malformed_marker_protects_its_directory() {
        let (_directory, data, name, id) = fixture();
        data.prepare(&name, id).unwrap();
        let error = data.move_to_trash(&name, random_cluster_id()).unwrap_err();
        assert!(error.to_string().contains("the marker refers to cluster"), "{error}");
        let other: NodeName = "node2".parse().unwrap();
        fs::rename(data.node(&name), data.node(&other)).unwrap();
        assert!(
            data.move_to_trash(&other, id).unwrap_err().to_string().contains("refers to node1")
        );
        fs::write(data.node(&other).join("launcher.json"), "{").unwrap();
        assert!(data.move_to_trash(&other, id).unwrap_err().to_string().contains("malformed"));
        fs::write(data.node(&name), "a file").unwrap();
        assert!(matches!(data.move_to_trash(&name, id), Err(FileError::Foreign { .. })));
        assert!(data.node(&other).exists() && data.node(&name).exists());
    }

    #[test]
    fn a_link_and_a_directory_without_a_marker_are_never_deleted() {
        let (directory, data, name, id) = fixture();
        let precious = directory.path().join("precious");
        fs::create_dir(&precious).unwrap();
        fs::write(precious.join("file"), "x").unwrap();
        std::os::unix::fs::symlink(&precious, data.node(&name)).unwrap();
        assert!(matches!(data.move_to_trash(&name, id), Err(FileError::Foreign { .. })));
        std::os::unix::fs::symlink(&precious, data.root().join("trash/node1")).unwrap();
        assert!(matches!(data.empty_trash(&name), Err(FileError::Foreign { .. })));
        fs::remove_file(data.node(&name)).unwrap();
        fs::create_dir(data.node(&name)).unwrap();
        assert!(matches!(data.move_to_trash(&name, id), Err(FileError::Foreign { .. })));
        assert!(precious.join("file").exists());
        assert!(data.node(&name).exists());
    }
}
