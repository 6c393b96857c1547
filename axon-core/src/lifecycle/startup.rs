//! Opens a replica's storage and transport, and resumes the replica or creates a cluster.
//!
//! [`fencing`] decides which of these a directory may do. Apart from a restore or a recovery, only
//! [`init`] creates a cluster without asking it. Everything that can be rejected is rejected before
//! anything is changed.

use super::plugins::Plugins;
use crate::config::{Config, Origin};
use crate::error::{Error, StorageError};
use crate::fencing::{self, Evidence, Observations, Poll, Verdict};
use crate::runtime;
use crate::storage::builtin::{DiskEngine, MemoryEngine};
use crate::storage::identity::quarantine::Quarantine;
use crate::storage::identity::{self, DataDir, Identity};
use crate::storage::space::Reserve;
use crate::storage::{Storage, StorageEngine};
use crate::transport::Transport;
use crate::transport::memory::MemNetwork;
#[cfg(feature = "tcp")]
use crate::transport::tcp::TcpTransport;
use crate::types::{ClusterId, Member, NodeId};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// How long a stop waits for the last write to the data directory, and how often it checks.
const UNLOCK_DEADLINE: Duration = Duration::from_secs(5);
const UNLOCK_INTERVAL: Duration = Duration::from_millis(2);

/// What outlasts the repairs of a replica.
pub(super) struct Environment {
    pub(super) plugins: Plugins,
    pub(super) engine: Arc<dyn StorageEngine>,
    pub(super) transport: Arc<dyn Transport>,
    /// The entry that the replica should have in the membership.
    pub(super) member: Member,
    /// The lock on the data directory; `None` in memory.
    pub(super) directory: Option<Arc<DataDir>>,
}

impl Environment {
    /// Opens the replica in the data directory, or creates the one that `config` asks for. Returns
    /// `None` if the replica has to join first.
    pub(super) async fn open(&self, config: &Arc<Config>) -> Result<Option<OpenedReplica>, Error> {
        let config = config.clone();
        let opening = self.on_disk(move |directory, engine| {
            let identity = find_or_create(&config, directory, engine)?;
            identity.map(|identity| open(directory, identity, engine)).transpose()
        });
        opening.await
    }

    /// Records a `quarantine` that only an operator can end, and returns its error.
    pub(super) async fn quarantine_for_good(
        &self,
        config: &Config,
        quarantine: Quarantine,
    ) -> Error {
        let cause = fencing::quarantine_error(config, &quarantine);
        tracing::error!("{cause}");

        let writing = self.on_disk(move |directory, _| {
            directory.map_or(Ok(()), |directory| directory.write_quarantine(&quarantine))
        });
        if let Err(error) = writing.await {
            tracing::error!("cannot write the quarantine file: {error}");
        }
        cause
    }

    /// Releases the lock on the data directory. Aborting a task does not stop a write that it has
    /// begun on another thread, so this waits for such writes.
    pub(super) async fn unlock(self) {
        let Some(mut directory) = self.directory else { return };
        let begun = runtime::now();

        while let Err(shared) = Arc::try_unwrap(directory)
            && begun.elapsed() < UNLOCK_DEADLINE
        {
            directory = shared;
            tokio::time::sleep(UNLOCK_INTERVAL).await;
        }
    }

    /// Runs `work` with the directory and the engine, on a thread that may block.
    pub(super) async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(Option<&DataDir>, &dyn StorageEngine) -> T + Send + 'static,
    ) -> T {
        let directory = self.directory.clone();
        let engine = self.engine.clone();
        runtime::blocking(move || work(directory.as_deref(), &*engine)).await
    }
}

/// A replica with an identity, its storage open.
pub(crate) struct OpenedReplica {
    pub(crate) identity: Identity,
    pub(crate) storage: Storage,
    /// The disk reserve; `None` if the disk is not monitored.
    pub(crate) reserve: Option<Reserve>,
    /// Addresses of members, learned while joining.
    pub(crate) addresses: Vec<String>,
}

/// Creates a cluster in an empty directory.
pub(crate) fn init(config: &Config, engine: &dyn StorageEngine) -> Result<ClusterId, Error> {
    let Some(path) = &config.data_dir else {
        return Err(Error::mismatch("data_dir", "a cluster needs a data directory"));
    };

    if DataDir::holds_replica(path) {
        let directory = DataDir::lock(path)?;
        let existing = match directory.identity()? {
            Some(identity) => format!("{} of cluster {}", identity.name, identity.cluster_id),
            None => String::new(),
        };
        return Err(Error::mismatch(
            path,
            format!("the directory already contains {existing}; nothing was changed"),
        ));
    }

    fencing::check_no_cluster_expected(config)?;
    DataDir::check_fit_for_new_cluster(path, engine)?;

    let directory = DataDir::lock(path)?;
    let identity = first_identity(config);
    create_replica(Some(&directory), &identity, engine)?;
    Ok(identity.cluster_id)
}

/// Returns the identity of the replica that creates a cluster, with the id that `config` requests,
/// if any.
pub(super) fn first_identity(config: &Config) -> Identity {
    let requested = match &config.origin {
        Origin::Init(requested) => *requested,
        _ => None,
    };
    Identity {
        cluster_id: requested.unwrap_or_else(|| ClusterId(runtime::random_u128())),
        node_id: NodeId::FIRST,
        name: config.name.clone(),
        log_id: runtime::random_u128(),
        origin: identity::IdentityOrigin::Init,
    }
}

/// Creates the log and the state, and then the identity, which proves that they existed. Without a
/// directory, they are in memory.
pub(super) fn create_replica(
    directory: Option<&DataDir>,
    identity: &Identity,
    engine: &dyn StorageEngine,
) -> Result<(), StorageError> {
    let Some(directory) = directory else { return engine.create(Path::new(""), identity.log_id) };
    check_still_empty(directory)?;
    DataDir::check_vacant(directory.path(), engine)?;

    directory.begin_creation()?;
    engine.create(directory.path(), identity.log_id)?;
    directory.write_identity(identity)
}

/// Checks that no replica has appeared in the directory of a node that has waited for its cluster.
/// The node's lock is on what was there before, so only a restart may open it.
pub(super) fn check_still_empty(directory: &DataDir) -> Result<(), StorageError> {
    if !DataDir::holds_replica(directory.path()) {
        return Ok(());
    }
    let reason = "a replica has appeared in the directory, as when a volume is mounted late; nothing \
                  was changed: restart the node";
    Err(StorageError::mismatch(directory.path(), reason))
}

/// Checks the settings against the data directory, without changing the disk or using the network.
pub(crate) fn check_before_changes(
    config: &Config,
    engine: &dyn StorageEngine,
) -> Result<(), Error> {
    let Some(path) = &config.data_dir else { return Ok(()) };
    if DataDir::holds_replica(path) {
        return config.check_service_version(DataDir::minimum_version(path));
    }

    DataDir::check_vacant(path, engine)?;
    if !DataDir::is_quarantined(path) {
        judge(config, Evidence::Empty(&Poll::default()))?;
    }
    Ok(())
}

/// Returns the verdict on a directory, or the reason why its replica cannot start.
pub(super) fn judge(config: &Config, evidence: Evidence<'_>) -> Result<Verdict, Error> {
    match fencing::decide(config, evidence) {
        Verdict::Fail(error) => Err(error),
        verdict => Ok(verdict),
    }
}

/// Returns the plugged-in storage engine, or the built-in one for `config`.
pub(crate) fn storage_engine(
    config: &Config,
    plugged: Option<Arc<dyn StorageEngine>>,
) -> Arc<dyn StorageEngine> {
    match plugged {
        Some(engine) => engine,
        None if config.data_dir.is_some() => {
            Arc::new(DiskEngine::new(config.memory().page_cache_bytes))
        }
        None => Arc::new(MemoryEngine::new()),
    }
}

/// Returns the plugged-in transport, or the built-in one for `config`.
#[cfg_attr(not(feature = "tcp"), allow(clippy::unused_async, reason = "only TCP waits"))]
pub(crate) async fn transport(
    config: &Config,
    plugged: Option<Arc<dyn Transport>>,
) -> Result<Arc<dyn Transport>, Error> {
    match (plugged, &config.listen) {
        (Some(transport), _) => Ok(transport),
        #[cfg(feature = "tcp")]
        (None, Some(listen)) => {
            let file = config.data_dir.as_ref().map(|path| path.join(identity::ADDRESSES));
            let transport = TcpTransport::bind(listen, config.secret.as_ref()).await?;
            Ok(Arc::new(transport.with_address_file(file)))
        }
        #[cfg(not(feature = "tcp"))]
        (None, Some(_)) => {
            let reason = "enable the `tcp` feature of axon-core, or set a `transport`";
            Err(crate::error::ConfigError::new("listen", reason).into())
        }
        // A replica without a network: it reaches nobody, and nobody reaches it.
        (None, None) => Ok(Arc::new(MemNetwork::new().transport("alone"))),
    }
}

/// Returns the identity in the data directory, or creates the replica that `config` asks for.
/// Returns `None` if the replica has to join first.
fn find_or_create(
    config: &Config,
    directory: Option<&DataDir>,
    engine: &dyn StorageEngine,
) -> Result<Option<Identity>, Error> {
    if let Some(directory) = directory
        && let Some(mut identity) = directory.identity()?
    {
        let is_renamed = is_renamed(&identity, config, directory);
        if is_renamed {
            identity.name.clone_from(&config.name);
        }
        judge(config, Evidence::Replica(&identity, &Observations::default()))?;

        if is_renamed {
            directory.write_identity(&identity)?;
        }
        return Ok(Some(identity));
    }

    // The replica rejoins its cluster, whatever its origin is.
    if directory.is_some_and(|directory| DataDir::is_quarantined(directory.path())) {
        return Ok(None);
    }
    if judge(config, Evidence::Empty(&Poll::default()))? != Verdict::Allow {
        return Ok(None);
    }

    let identity = first_identity(config);
    create_replica(directory, &identity, engine)?;
    Ok(Some(identity))
}

/// Reports whether a store that began alone, with the default name, gets a name in order to grow.
/// Any other change of the name is more likely a mix-up of directories.
fn is_renamed(identity: &Identity, config: &Config, directory: &DataDir) -> bool {
    let has_new_name = identity.name == Config::NAME_DEFAULT && identity.name != config.name;
    let began_cluster = identity.origin == identity::IdentityOrigin::Init;
    has_new_name && began_cluster && directory.peers().is_none_or(|peers| peers.is_empty())
}

/// Opens the storage of a replica, in memory without a directory.
pub(super) fn open(
    directory: Option<&DataDir>,
    identity: Identity,
    engine: &dyn StorageEngine,
) -> Result<OpenedReplica, Error> {
    let path = directory.map_or(Path::new(""), DataDir::path);
    let reserve = engine.disk().map(|disk| Reserve::new(disk, path));
    if let Some(reserve) = &reserve {
        reserve.release_for_start();
    }

    let storage = engine.open(path, identity.log_id)?;
    Ok(OpenedReplica { identity, storage, reserve, addresses: Vec::new() })
}
