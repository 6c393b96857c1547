//! Recovery of a cluster that has lost its majority permanently: inspects the surviving replicas,
//! and creates a new cluster from the best one. Begin with
//! [`Builder::survey`](crate::Builder::survey).
//!
//! A [`Survey`] works on the directories of replicas that do not run, and holds their locks while
//! it exists. The inspection changes nothing: it keeps the built-in engine's writes in memory. A
//! custom engine is opened as at a start, so it may cut off the torn end of its log.
//!
//! The new replica is built next to the old one, from the old checkpoint and *every* entry of the
//! old log, committed or not. So no acknowledged write is lost, and a write that was never
//! acknowledged may be applied, as after any election. Then the files are swapped:
//!
//! ```text
//! recovering/           the new replica while it is built; its identity is written last
//! recovery              exists during the swap, and records its progress
//! before-recovery-N/    the old replica's files; never deleted
//! ```
//!
//! * Before `recovery` exists, the old replica is unchanged. While it exists, no replica starts
//!   here. Once it is removed, the new replica is complete.
//! * Each step is one rename or one small write, and is derived from the files that exist. After an
//!   interruption at any point, another call finishes the swap.
//! * The new cluster has a new id, so that it rejects the old members. Node ids are not reused.
//!
//! A damaged replica is used as far as it can be read: its intact keys (`mvcc/salvage.rs`), and its
//! log up to the damage. The survey says beforehand what that loses.
//!
//! A recovery cannot know about entries that only the lost members had, nor whether one of those
//! members still runs.

use super::handle::task_runtime;
use crate::backup::{FirstReplica, start_new_cluster};
use crate::config::RuntimeChoice;
use crate::error::{Error, StorageError};
use crate::machine::commands::CLUSTER_VERSION;
use crate::mvcc::Summary;
use crate::mvcc::salvage;
pub use crate::mvcc::salvage::Damage;
pub use crate::raft::engine::members::MemberEntry;
pub use crate::raft::engine::offline::OfflineStatus;
use crate::raft::engine::offline::{self, NewCluster};
use crate::runtime::{self, private};
use crate::storage::builtin::DiskEngine;
use crate::storage::disk::RealDisk;
use crate::storage::identity::{self, DataDir, FileSwap, Identity, sync_dir};
use crate::storage::memory::MemLog;
use crate::storage::scratch::ScratchDisk;
use crate::storage::wal::OnDamage;
use crate::storage::{Storage, StorageEngine};
use crate::types::{ClusterId, Member, NodeId, Revision};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Bytes of a state cached in memory.
const CACHE_BYTES: usize = 16 << 20;
/// The directory in which the new replica is built.
const RECOVERING: &str = "recovering";

/// A replica found in a directory.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct StoredReplica {
    /// The directory.
    pub data_dir: PathBuf,
    /// Its cluster, id and name.
    pub identity: Result<(ClusterId, NodeId, String), StorageError>,
    /// The end of its log and its membership, or why it cannot be used.
    pub status: Result<OfflineStatus, StorageError>,
    /// Whether a recovery of it was interrupted, and has to be finished.
    pub unfinished: bool,
    /// Why it is quarantined, if it is. It cannot start as the member that it was.
    pub quarantine: Option<String>,
}

impl StoredReplica {
    /// Returns its damage, if it is damaged and can still be used.
    #[must_use]
    pub fn damage(&self) -> Option<&Damage> {
        self.status.as_ref().ok()?.damage.as_ref()
    }

    /// Reports whether it has all its current data, and is not quarantined.
    fn is_sound(&self) -> bool {
        let has_current_data = self.damage().is_none_or(Damage::spares_current_data);
        self.status.is_ok() && has_current_data && self.quarantine.is_none()
    }

    fn node_id(&self) -> Option<NodeId> {
        let (_, node_id, _) = self.identity.as_ref().ok()?;
        Some(*node_id)
    }
}

/// The surviving replicas of a cluster. Locks their directories while it exists.
pub struct Survey {
    replicas: Vec<StoredReplica>,
    /// The directories, in the order of `replicas`.
    locks: Vec<DataDir>,
    /// The swap of an interrupted recovery. Its directory is that of the best replica.
    unfinished_swap: Option<FileSwap>,
    cluster_id: ClusterId,
    /// The position of the replica to recover from.
    best: Option<usize>,
    /// The engine of the replicas, unless it is the built-in one.
    plugged: Option<Arc<dyn StorageEngine>>,
}

opaque_debug!(Survey);

/// The result of [`Survey::recover`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Recovered {
    /// Its directory.
    pub data_dir: PathBuf,
    /// The directory with its old files.
    pub kept: PathBuf,
    /// The new cluster.
    pub cluster_id: ClusterId,
    /// The id of its only member.
    pub node_id: NodeId,
    /// The member's name, which is the survivor's.
    pub name: String,
    /// The store's revision.
    pub revision: Revision,
    /// Keys in the store.
    pub keys: u64,
}

/// See [`Builder::survey`](crate::Builder::survey).
pub(crate) fn survey(
    directories: &[PathBuf],
    plugged: Option<Arc<dyn StorageEngine>>,
) -> Result<Survey, Error> {
    if directories.is_empty() {
        return Err(Error::invalid_request("a survey needs at least one directory"));
    }

    let paths = distinct_paths(directories)?;
    let locks = paths.iter().map(|path| DataDir::lock(path)).collect::<Result<Vec<_>, _>>()?;
    let swaps = locks.iter().map(DataDir::swap).collect::<Result<Vec<_>, _>>()?;
    let replicas: Vec<StoredReplica> = locks
        .iter()
        .zip(&swaps)
        .map(|(lock, swap)| inspect(lock, swap.as_ref(), plugged.as_deref()))
        .collect();

    // A replica in a newer format must not be passed over as damaged: it is intact, and probably
    // ahead of the others.
    for replica in &replicas {
        if let Err(error @ StorageError::NewerFormat { .. }) = &replica.status {
            return Err(error.clone().into());
        }
    }
    let cluster_id = common_cluster_id(&replicas)?;

    // An interrupted recovery has already made the choice.
    let best = swaps.iter().position(Option::is_some).or_else(|| most_up_to_date(&replicas));
    let unfinished_swap = swaps.into_iter().flatten().next();
    Ok(Survey { replicas, locks, unfinished_swap, cluster_id, best, plugged })
}

/// Returns the canonical paths of `directories`, each once. Fails if one contains no replica.
fn distinct_paths(directories: &[PathBuf]) -> Result<Vec<PathBuf>, Error> {
    let mut paths = Vec::new();
    for directory in directories {
        let path =
            fs::canonicalize(directory).map_err(StorageError::wrap("cannot open", directory))?;
        if !DataDir::holds_replica_or_recovery(&path) {
            return Err(Error::mismatch(
                &path,
                "the directory contains no replica: pass the data directories of replicas",
            ));
        }
        if !paths.contains(&path) {
            paths.push(path);
        }
    }
    Ok(paths)
}

/// Returns the cluster of all replicas whose identity can be read.
fn common_cluster_id(replicas: &[StoredReplica]) -> Result<ClusterId, Error> {
    let mut clusters = replicas.iter().filter_map(|replica| {
        let (cluster_id, ..) = replica.identity.as_ref().ok()?;
        Some((*cluster_id, &replica.data_dir))
    });
    let Some((cluster_id, first)) = clusters.next() else {
        // No identity can be read. The error of the first one stands for all.
        return Err(replicas[0].identity.clone().err().map_or(Error::ShutDown, Error::from));
    };

    if let Some((other, path)) = clusters.find(|(other, _)| *other != cluster_id) {
        let first = first.display();
        return Err(Error::mismatch(
            path,
            format!(
                "the directory belongs to cluster {other}, but {first} belongs to {cluster_id}: \
                 recover one cluster at a time"
            ),
        ));
    }
    Ok(cluster_id)
}

/// Returns the position of the replica that an election would choose (Raft thesis, section 3.6.1).
/// Among equals, that is the first. One that is not sound is chosen only if none is.
fn most_up_to_date(replicas: &[StoredReplica]) -> Option<usize> {
    let mut best = None;
    let mut best_rank = None;
    for (position, replica) in replicas.iter().enumerate() {
        let (Ok(_), Ok(status)) = (&replica.identity, &replica.status) else { continue };

        // `None` is less than any `Some`, so the first usable replica is always taken.
        let rank = Some((replica.is_sound(), status.term, status.last_index));
        if rank > best_rank {
            best = Some(position);
            best_rank = rank;
        }
    }
    best
}

/// Reads the replica in `directory`. During a `swap`, only the record of the swap is reliable.
fn inspect(
    directory: &DataDir,
    swap: Option<&FileSwap>,
    plugged: Option<&dyn StorageEngine>,
) -> StoredReplica {
    let data_dir = directory.path().to_owned();
    if let Some(FileSwap { lost, node_id, name, .. }) = swap {
        let status = Err(identity::recovery_unfinished(&data_dir));
        let identity = Ok((*lost, *node_id, name.clone()));
        return StoredReplica { data_dir, identity, status, unfinished: true, quarantine: None };
    }

    let identity = existing_identity(directory);
    let status =
        identity.clone().and_then(|identity| read_status(directory.path(), &identity, plugged));
    let quarantine = directory.quarantine().ok().flatten().and_then(|quarantine| {
        let is_own = identity.as_ref().is_ok_and(|own| own.node_id == quarantine.node_id);
        is_own.then_some(quarantine.reason)
    });

    let identity = identity.map(|found| (found.cluster_id, found.node_id, found.name));
    StoredReplica { data_dir, identity, status, unfinished: false, quarantine }
}

fn existing_identity(directory: &DataDir) -> Result<Identity, StorageError> {
    let missing = || StorageError::mismatch(directory.path(), "the identity file is missing");
    directory.identity()?.ok_or_else(missing)
}

fn read_status(
    path: &Path,
    identity: &Identity,
    plugged: Option<&dyn StorageEngine>,
) -> Result<OfflineStatus, StorageError> {
    let ReadableStorage { storage, log_damage } = open_read_only(path, identity, plugged)?;
    let mut status = offline::status(&storage)?;
    if let Some(cause) = log_damage {
        status.damage.get_or_insert(Damage::new(cause)).has_lost_writes = true;
    }
    Ok(status)
}

/// The storage of a replica, as far as it can be read.
struct ReadableStorage {
    storage: Storage,
    /// Why the log ends early, if it does.
    log_damage: Option<StorageError>,
}

/// Opens a replica's storage without changing its files.
fn open_read_only(
    path: &Path,
    identity: &Identity,
    plugged: Option<&dyn StorageEngine>,
) -> Result<ReadableStorage, StorageError> {
    let engine = || DiskEngine::on(Arc::new(ScratchDisk::new(Arc::new(RealDisk))), CACHE_BYTES);
    let exists = match plugged {
        Some(plugged) => plugged.exists(path)?,
        None => engine().has_state(path)?,
    };
    if !exists {
        let reason = "the directory has no state for this storage engine: if the replica uses \
                      another one, recover it with `Builder::survey` and that engine";
        return Err(StorageError::mismatch(path, reason));
    }
    if let Some(plugged) = plugged {
        let storage = plugged.open(path, identity.log_id)?;
        offline::check_continues(&*storage.log, &*storage.state)?;
        return Ok(ReadableStorage { storage, log_damage: None });
    }

    let state = engine().open_state(path)?;
    let open_log = |on_damage| -> Result<_, StorageError> {
        let log = engine().open_log(path, identity.log_id, on_damage)?;
        offline::check_continues(&*log, &*state)?;
        Ok(log)
    };

    match open_log(OnDamage::Skip) {
        Ok(log) => Ok(ReadableStorage { storage: Storage { log, state }, log_damage: None }),
        Err(cause @ (StorageError::Corrupt { .. } | StorageError::Mismatch { .. })) => {
            let log = open_log(OnDamage::Stop).unwrap_or_else(|_| Arc::new(MemLog::new()));
            Ok(ReadableStorage { storage: Storage { log, state }, log_damage: Some(cause) })
        }
        Err(error) => Err(error),
    }
}

impl Survey {
    /// Returns the replicas, in the order of their directories.
    #[must_use]
    pub fn replicas(&self) -> &[StoredReplica] {
        &self.replicas
    }

    /// Returns the cluster of the replicas.
    #[must_use]
    pub fn cluster_id(&self) -> ClusterId {
        self.cluster_id
    }

    /// Returns the replica to recover from: the one that an election would choose. `None` if none
    /// can be read.
    #[must_use]
    pub fn best(&self) -> Option<&StoredReplica> {
        self.best.map(|position| &self.replicas[position])
    }

    /// Returns the replicas that have later writes than the best one, but are damaged or
    /// quarantined. To recover from one of them, survey its directory alone.
    pub fn passed_over(&self) -> impl Iterator<Item = &StoredReplica> {
        let log_end = |status: &OfflineStatus| (status.term, status.last_index);
        let best_end = self.best_status().map(log_end);
        self.replicas
            .iter()
            .filter(move |replica| replica.status.as_ref().ok().map(log_end) > best_end)
    }

    /// Returns the members that the best replica knows last.
    #[must_use]
    pub fn members(&self) -> &[MemberEntry] {
        self.best_status().map_or(&[], |status| &status.members)
    }

    /// Returns the members without a usable directory in the survey.
    pub fn missing(&self) -> impl Iterator<Item = &MemberEntry> {
        self.members().iter().filter(|entry| !self.has(entry.id, |replica| replica.status.is_ok()))
    }

    /// Reports whether the replicas that could start are a majority: then the cluster is not lost.
    #[must_use]
    pub fn has_majority(&self) -> bool {
        let Some(status) = self.best_status() else { return false };

        // The log may have a sweep, which cannot be applied to a damaged history.
        let can_start = |replica: &StoredReplica| replica.is_sound() && replica.damage().is_none();
        status.configs.iter().all(|voters| {
            let usable = voters.iter().filter(|id| self.has(**id, can_start)).count();
            usable > voters.len() / 2
        })
    }

    fn best_status(&self) -> Option<&OfflineStatus> {
        self.best()?.status.as_ref().ok()
    }

    fn has(&self, id: NodeId, holds: fn(&StoredReplica) -> bool) -> bool {
        self.replicas.iter().any(|replica| replica.node_id() == Some(id) && holds(replica))
    }

    /// Creates a new cluster from the best replica, or finishes an interrupted recovery. `consent`
    /// is the id of the lost cluster, as entered by a person.
    ///
    /// Blocks the thread on the disk. Other directories are not changed: their replicas belong to
    /// the lost cluster, and can join the new one with empty directories.
    ///
    /// Not cancel safe: if the future is dropped, the recovery may be unfinished. Run it again to
    /// finish it.
    ///
    /// # Errors
    /// Fails without changes if `consent` is another id, if a majority is available (unless
    /// `force`), or if no replica is usable. After any other error, call it again.
    pub async fn recover(self, consent: ClusterId, force: bool) -> Result<Recovered, Error> {
        if consent != self.cluster_id {
            return Err(Error::conflict(format!(
                "these replicas belong to cluster {}, not to {consent}",
                self.cluster_id
            )));
        }
        let Some(best) = self.best else {
            return Err(Error::conflict("no directory contains a usable replica"));
        };

        let directory = &self.locks[best];
        if let Some(swap) = &self.unfinished_swap {
            return finish_swap(directory, swap.clone());
        }
        if self.has_majority() && !force {
            return Err(Error::conflict(
                "these replicas form a majority of the cluster: start them instead, and no data \
                 will be lost",
            ));
        }

        // Build the new replica, on a runtime of its own so that the caller needs none. The old
        // replica is unchanged until the swap is recorded.
        let runtime = task_runtime(RuntimeChoice::Own)?;
        let swap = match runtime.run(build(&self, best)).await {
            Ok(swap) => swap,
            Err(error) => {
                let _ = fs::remove_dir_all(directory.path().join(RECOVERING));
                return Err(error);
            }
        };

        directory.write_swap(&swap)?;
        finish_swap(directory, swap)
    }
}

/// Builds the new replica next to the old one, which is not changed. The old one is at the
/// position `best` of the `survey`.
async fn build(survey: &Survey, best: usize) -> Result<FileSwap, Error> {
    let status = survey.replicas[best].status.clone()?;
    let directory = &survey.locks[best];
    let path = directory.path();
    let old = existing_identity(directory)?;
    let old_storage = open_read_only(path, &old, survey.plugged.as_deref())?.storage;

    // Whatever an interrupted attempt has built is discarded.
    let new_path = path.join(RECOVERING);
    if new_path.exists() {
        fs::remove_dir_all(&new_path).map_err(StorageError::wrap("cannot remove", &new_path))?;
    }
    let new_directory = DataDir::lock(&new_path)?;
    new_directory.begin_creation()?;
    let engine = survey.plugged.clone().unwrap_or_else(|| Arc::new(DiskEngine::new(CACHE_BYTES)));
    let log_id = runtime::random_u128();
    engine.create(&new_path, log_id)?;
    let storage = engine.open(&new_path, log_id)?;

    // Copy the old checkpoint, if there is one, and apply the old log to the copy.
    salvage::copy_current(&*old_storage.state.view()?, &*storage.state)?;
    let mut certain_revision = offline::replay(&*old_storage.log, storage.state.clone()).await?;

    // Without the lost rows, the log may have had other effects than in the old cluster.
    if status.damage.as_ref().is_some_and(|damage| !damage.spares_current_data()) {
        certain_revision = status.revision;
    }

    // Without its users, a cluster would serve everybody.
    if status.damage.as_ref().is_some_and(|damage| damage.may_have_lost_users) {
        let mut access = Summary::access(&*storage.state.view()?)?;
        access.enforce_after_loss(runtime::random_u128());
        Summary::replace_access(&*storage.state, &access)?;
    }

    // The survivor keeps its addresses.
    let old_entry = status.members.iter().find(|entry| entry.id == old.node_id);
    let old_member = old_entry.map_or_else(Member::default, |entry| entry.member.clone());
    let member = Member { name: old.name.clone(), cluster_version: CLUSTER_VERSION, ..old_member };

    let cluster_id = ClusterId(runtime::random_u128());
    let highest_id =
        survey.replicas.iter().filter_map(StoredReplica::node_id).max().unwrap_or_default();
    let first = FirstReplica { cluster_id, member, log_id, highest_id, certain_revision };
    let NewCluster { node_id, revision, keys, .. } =
        start_new_cluster(&new_directory, storage, first)?;

    let mut engine_files = identity::engine_files(path, &*engine)?;
    engine_files.extend(identity::engine_files(&new_path, &*engine)?);

    Ok(FileSwap {
        lost: old.cluster_id,
        cluster_id,
        node_id,
        name: old.name,
        revision,
        keys,
        keep: name_for_old_files(path),
        engine_files,
        old_files_moved: false,
    })
}

/// Returns the first name `before-recovery-N` that is unused in the directory `path`.
fn name_for_old_files(path: &Path) -> String {
    let mut names = (1_u64..).map(|number| format!("before-recovery-{number}"));
    names.find(|name| !path.join(name).exists()).expect("an unbounded range has an unused number")
}

fn finish_swap(directory: &DataDir, mut swap: FileSwap) -> Result<Recovered, Error> {
    while swap_step(directory, &mut swap)? {}

    let FileSwap { cluster_id, node_id, name, revision, keys, keep, .. } = swap;
    let data_dir = directory.path().to_owned();
    let kept = data_dir.join(keep);
    Ok(Recovered { data_dir, kept, cluster_id, node_id, name, revision, keys })
}

/// Executes the next step of a file swap, and reports whether more steps follow.
fn swap_step(directory: &DataDir, swap: &mut FileSwap) -> Result<bool, StorageError> {
    let path = directory.path();
    let old_files = path.join(&swap.keep);
    let new_files = path.join(RECOVERING);
    let engine_files = swap.engine_files.iter().map(String::as_str);

    if !swap.old_files_moved {
        if !old_files.exists() {
            private::create_dir(&old_files)
                .map_err(StorageError::wrap("cannot create", &old_files))?;
            sync_dir(path)?;
            return Ok(true);
        }
        for name in identity::REPLICA_FILES.into_iter().chain(engine_files) {
            if move_file(name, path, &old_files)? {
                return Ok(true);
            }
        }

        // The new files get the same names, so only this record can tell them from the old ones.
        swap.old_files_moved = true;
        directory.write_swap(swap)?;
        return Ok(true);
    }

    if new_files.exists() {
        for name in engine_files.chain([identity::MINIMUM_NAME, "identity"]) {
            if move_file(name, &new_files, path)? {
                return Ok(true);
            }
        }

        fs::remove_dir_all(&new_files).map_err(StorageError::wrap("cannot remove", &new_files))?;
        sync_dir(path)?;
        return Ok(true);
    }

    directory.end_swap()?;
    Ok(false)
}

/// Moves a file or a directory durably, and reports whether it existed.
fn move_file(name: &str, from: &Path, to: &Path) -> Result<bool, StorageError> {
    let old = from.join(name);
    if !old.exists() {
        return Ok(false);
    }

    fs::rename(&old, to.join(name)).map_err(StorageError::wrap("cannot move", &old))?;
    sync_dir(to)?;
    sync_dir(from)?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::cluster::Cluster;
    use std::time::Duration;

    async fn replica(path: &Path) -> ClusterId {
        let cluster = Cluster::open(path).await.unwrap();
        cluster.store().put("k", "v").await.unwrap();
        let id = cluster.status().unwrap().cluster_id;
        cluster.shutdown().await.unwrap();
        id
    }

    /// Returns the survey of a directory, once its replica has released the lock.
    fn surveyed(path: &Path) -> Survey {
        loop {
            match survey(&[path.to_owned()], None) {
                Err(Error::Storage(StorageError::Locked { .. })) => std::thread::yield_now(),
                surveyed => return surveyed.unwrap(),
            }
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_swap_interrupted_anywhere_prevents_a_start_and_can_be_finished() {
        let dir = tempfile::tempdir().unwrap();
        let mut steps = 0;
        let mut ended = false;
        while !ended {
            let path = dir.path().join(steps.to_string());
            let lost = replica(&path).await;
            let survey = surveyed(&path);
            let directory = &survey.locks[0];
            let mut swap = build(&survey, 0).await.unwrap();
            directory.write_swap(&swap).unwrap();
            for _ in 0..steps {
                ended = !swap_step(directory, &mut swap).unwrap();
            }
            drop(survey);

            if !ended {
                let refused = Cluster::open(&path).await.err().unwrap().to_string();
                assert!(refused.contains("axon-server recover"), "after {steps} steps: {refused}");
                let again = surveyed(&path);
                assert!(again.replicas()[0].unfinished);
                assert_eq!(again.cluster_id(), lost);
                let recovered = again.recover(lost, false).await.unwrap();
                assert_eq!((recovered.node_id, recovered.keys), (NodeId(2), 1));
                assert_eq!(recovered.cluster_id, swap.cluster_id);
            }

            let cluster = Cluster::open(&path).await.unwrap();
            assert_eq!(cluster.store().get("k").await.unwrap().unwrap().value, "v");
            assert_eq!(cluster.status().unwrap().cluster_id, swap.cluster_id);
            let kept = path.join("before-recovery-1");
            assert!(kept.join("identity").exists() && kept.join("log").exists());
            assert!(!path.join(RECOVERING).exists());
            steps += 1;
        }
        assert!(steps > 8, "only {steps} steps");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_recovery_interrupted_before_the_swap_changes_nothing_and_starts_again() {
        let dir = tempfile::tempdir().unwrap();
        let lost = replica(dir.path()).await;
        let survey = surveyed(dir.path());
        build(&survey, 0).await.unwrap();
        drop(survey);

        let cluster = Cluster::open(dir.path()).await.unwrap();
        assert_eq!(cluster.status().unwrap().cluster_id, lost);
        cluster.store().put("later", "v").await.unwrap();
        cluster.shutdown().await.unwrap();
        drop(cluster);

        let recovered = surveyed(dir.path()).recover(lost, true).await.unwrap();
        assert_eq!(recovered.keys, 2, "built again");
        let cluster = Cluster::open(dir.path()).await.unwrap();
        cluster.wait_ready(Duration::from_secs(20)).await.unwrap();
        assert!(cluster.store().get("later").await.unwrap().is_some());
    }
}
