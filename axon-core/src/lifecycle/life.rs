//! The lifecycle of a replica: one task that opens it, lets it join, runs it and stops it.
//!
//! * Callers of `start` and `shutdown` only wait for the task. If they are dropped, it continues.
//! * It records the first reason why the replica ended: a fault, its removal, or a stop.
//! * A replica that has halted keeps its directory locked until it is stopped.
//! * When it reports [`Phase::Stopped`], the data directory and the address are free.

use super::gossip::{self, GossipHandle};
use super::join::Joiner;
use super::plugins::Plugins;
use super::resources::Resources;
use super::startup::{self, OpenedReplica};
use crate::config::{Config, Origin};
use crate::error::{ConfigError, Error};
use crate::machine::commands::CLUSTER_VERSION;
use crate::mvcc::watch::Hub;
use crate::raft::peers::Myself;
use crate::raft::peers::claims;
use crate::raft::peers::host::Host;
use crate::raft::replica::{Replica, StopMode};
use crate::raft::{self, Parts};
use crate::runtime;
use crate::settings::Settings;
use crate::storage::StorageEngine;
use crate::storage::identity::{DataDir, Identity};
use crate::tasks::announce::{self, Departure};
use crate::tasks::{
    compaction, dead_members, disk_space, findings, integrity, leadership, membership,
    other_clusters, settings, stale_watches,
};
use crate::transport::Transport;
use crate::types::Member;
use futures_util::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{oneshot, watch};

/// How long a start waits for another replica of this process to release its directory or address.
/// After that, it fails because they are in use.
const RELEASE_DEADLINE: Duration = Duration::from_secs(30);

/// Why users need a secret.
pub(crate) const WITHOUT_SECRET: &str = "without one, any program on this machine can join the cluster and read all data; \
     restart every member with the same secret (--secret-file)";

/// The phase of a replica's lifecycle.
#[derive(Clone)]
pub(crate) enum Phase {
    /// The replica starts or asks to join. Has the reason why it does not run yet.
    Joining(String),
    Running(Arc<RunningReplica>),
    /// The replica serves no more requests, for this reason.
    Halted(Error),
    /// The replica's task has ended.
    Stopped {
        cause: Error,
        /// Whether the last checkpoint was written.
        result: Result<(), Error>,
    },
}

pub(crate) struct RunningReplica {
    pub(crate) replica: Arc<Replica>,
    pub(crate) hub: Arc<Hub>,
    pub(crate) gossip: GossipHandle,
}

/// The state of the task that runs a replica.
pub(crate) struct Lifecycle {
    pub(crate) config: Arc<Config>,
    pub(crate) phase: watch::Sender<Phase>,
    pub(crate) stop: watch::Receiver<Option<StopMode>>,
    pub(crate) resources: Resources,
    pub(crate) host: Host,
}

/// A replica whose storage is open, unless it has to join first.
struct Opening {
    storage: Arc<dyn StorageEngine>,
    transport: Arc<dyn Transport>,
    member: Member,
    replica: Option<OpenedReplica>,
}

/// A started replica, and the event that ends it.
struct StartedReplica {
    running: Arc<RunningReplica>,
    directory: Option<Arc<DataDir>>,
    /// Returns the cause once the replica has halted or was removed.
    ended: BoxFuture<'static, Error>,
}

/// The caller of `start`, which waits until the replica runs, asks to join, or has failed.
struct Starter(Option<oneshot::Sender<Result<Arc<dyn Transport>, Error>>>);

impl Starter {
    fn is_waiting(&self) -> bool {
        self.0.is_some()
    }

    /// Lets `start` return `result`, unless it has returned already.
    fn notify(&mut self, result: Result<Arc<dyn Transport>, Error>) {
        if let Some(sender) = self.0.take() {
            let _ = sender.send(result);
        }
    }
}

impl Drop for Lifecycle {
    /// Reports [`Phase::Stopped`] if the task has not, because it was aborted or failed to start.
    fn drop(&mut self) {
        self.phase.send_if_modified(|phase| {
            let cause = match phase {
                Phase::Stopped { .. } => return false,
                Phase::Halted(cause) => cause.clone(),
                Phase::Joining(_) | Phase::Running(_) => Error::ShutDown,
            };
            *phase = Phase::Stopped { cause, result: Ok(()) };
            true
        });
    }
}

impl Lifecycle {
    /// Runs the replica until it is asked to stop. As soon as it runs or asks to join, `started`
    /// receives its transport; or else the reason why it cannot start.
    pub(crate) async fn run(
        mut self,
        plugins: Plugins,
        started: oneshot::Sender<Result<Arc<dyn Transport>, Error>>,
    ) {
        let released = tokio::time::timeout(RELEASE_DEADLINE, self.resources.wait_until_free());
        tokio::select! {
            _ = released => {}
            _ = stop_requested(&mut self.stop) => return,
        }

        let Opening { storage, transport, member, replica } = match self.open(plugins.clone()).await
        {
            Ok(opening) => opening,
            Err(error) => {
                let _ = started.send(Err(error));
                return;
            }
        };

        // A join has no time limit, so `start` returns before it.
        let mut caller = Starter(Some(started));
        let opened = if let Some(opened) = replica {
            Ok(opened)
        } else {
            caller.notify(Ok(transport.clone()));
            self.join(&plugins, &storage, &transport, &member).await
        };
        let replica = match opened {
            Ok(opened) => self.start_replica(opened, transport.clone(), member, plugins).await,
            Err(error) => Err(error),
        };

        let stopped = match replica {
            Ok(StartedReplica { running, directory, ended }) => {
                let _ = self.phase.send_replace(Phase::Running(running.clone()));
                caller.notify(Ok(transport.clone()));
                let stopped = self.serve(&running, ended).await;

                // Nothing writes to the directory any more, so its lock can go.
                drop(directory);
                stopped
            }
            Err(error) => {
                transport.close().await;
                if caller.is_waiting() {
                    caller.notify(Err(error));
                    return;
                }

                // `start` has already returned a handle, which learns of the error from the phase.
                let _ = self.phase.send_replace(Phase::Halted(error.clone()));
                stop_requested(&mut self.stop).await;
                Phase::Stopped { cause: error, result: Ok(()) }
            }
        };
        let _ = self.phase.send_replace(stopped);
    }

    /// Waits until the replica is asked to stop, and stops it. If it ends by itself before that, it
    /// is reported as halted meanwhile. Returns its [`Phase::Stopped`].
    async fn serve(&mut self, running: &RunningReplica, ended: BoxFuture<'static, Error>) -> Phase {
        let halted = tokio::select! {
            _ = stop_requested(&mut self.stop) => None,
            cause = ended => Some(cause),
        };
        if let Some(cause) = &halted {
            running.hub.close(cause);
            running.gossip.retire();
            let _ = self.phase.send_replace(Phase::Halted(cause.clone()));
        }

        // This returns at once unless the replica has halted: a request to stop stays in effect.
        let mode = stop_requested(&mut self.stop).await;
        if mode == StopMode::Orderly {
            running.replica.step_down("shutting down").await;
            running.replica.finish_commands().await;
            running.replica.archiving().finish().await;
        }

        let result = running.replica.stop(mode).await;
        Phase::Stopped { cause: halted.unwrap_or(Error::ShutDown), result }
    }

    /// Opens the storage and the transport. Changes nothing if it fails.
    async fn open(&self, plugins: Plugins) -> Result<Opening, Error> {
        let config = self.config.clone();
        let storage = startup::storage_engine(&config, plugins.storage.clone());
        startup::check_before_changes(&config, &*storage)?;

        // The archive may have a cluster whose disks were lost. A quarantined replica may have no
        // identity either, but its cluster still runs.
        let has_no_cluster = |path| !DataDir::holds_replica(path) && !DataDir::is_quarantined(path);
        let is_empty = config.data_dir.as_deref().is_some_and(has_no_cluster);
        if is_empty && matches!(config.origin, Origin::Init(_)) {
            let refusal = |reason| ConfigError { setting: "archive", reason };
            plugins.check_creation(&config).await.map_err(refusal)?;
        }

        let has_network = plugins.transport.is_some() || config.listen.is_some();
        let transport = startup::transport(&config, plugins.transport).await?;
        let peer_address = match &config.advertise {
            Some(address) => address.clone(),
            None if has_network => transport.local_address(),
            None => String::new(),
        };
        let member = Member {
            name: config.name.clone(),
            address: config.api_address.clone(),
            peer_address,
            cluster_version: CLUSTER_VERSION,
        };

        let engine = storage.clone();
        let opened = runtime::blocking(move || startup::open_or_create(&config, &*engine)).await;
        match opened {
            Ok(replica) => Ok(Opening { storage, transport, member, replica }),
            Err(error) => {
                transport.close().await;
                Err(error)
            }
        }
    }

    /// Asks to join until a cluster accepts this replica, or until it is asked to stop.
    async fn join(
        &mut self,
        plugins: &Plugins,
        engine: &Arc<dyn StorageEngine>,
        transport: &Arc<dyn Transport>,
        member: &Member,
    ) -> Result<OpenedReplica, Error> {
        let config = self.config.clone();
        let joiner = Joiner { config: &config, plugins, engine, transport, member };

        let on_wait = |reason| drop(self.phase.send_replace(Phase::Joining(reason)));
        let stopped = async {
            stop_requested(&mut self.stop).await;
        };
        joiner.join(on_wait, stopped).await
    }

    /// Starts a replica that has an identity, with all its tasks.
    async fn start_replica(
        &self,
        opened: OpenedReplica,
        transport: Arc<dyn Transport>,
        member: Member,
        plugins: Plugins,
    ) -> Result<StartedReplica, Error> {
        let config = self.config.clone();
        let OpenedReplica { identity, storage, directory, reserve, addresses, quarantine } = opened;
        let myself = Myself {
            cluster_id: identity.cluster_id,
            id: identity.node_id,
            name: identity.name.clone(),
            peer_address: member.peer_address.clone(),
        };

        let parts = Parts {
            myself,
            own_entry: member.clone(),
            storage,
            transport,
            config: config.clone(),
            initial_settings: Settings {
                archive_expected: plugins.has_archive(),
                ..config.initial_settings()
            },
            host: self.host.clone(),
        };
        let (replica, changes) = raft::start(parts).await?;

        #[cfg(feature = "archive")]
        if let Some(archive) = plugins.archive {
            let engine = |config: &Config| startup::storage_engine(config, plugins.storage);
            crate::archive::archiver::start(&replica, archive, config.clone(), engine);
        }

        let directory = directory.map(Arc::new);
        self.enter_cluster(&replica, &identity, &member, directory.as_ref()).await?;

        replica.spawn(membership::serve(replica.clone(), changes, member.clone()));
        replica.spawn(compaction::run(replica.clone()));
        replica.spawn(settings::run(replica.clone()));
        integrity::start(&replica, &config, quarantine, directory.as_ref());
        replica.spawn(disk_space::watch(replica.clone(), reserve, config.clone()));
        replica.spawn(leadership::run(replica.clone(), config.clone()));
        replica.spawn(dead_members::run(replica.clone(), config.clone()));
        replica.spawn(findings::run(replica.clone(), config.clone()));

        let configured = config.origin.addresses().iter();
        let others = configured.filter(|address| **address != member.peer_address);
        let addresses: Vec<String> = others.cloned().chain(addresses).collect();
        let gossip = gossip::start(&replica, &config, &member, addresses.clone());

        let hub = Hub::new(replica.reader().clone());
        replica.spawn(hub.clone().run());
        replica.spawn(stale_watches::run(replica.clone(), hub.clone()));

        // These run while `serve` waits for the end of the replica.
        let departure =
            announce::run(replica.clone(), identity.nonce(), member, config.promotion, addresses);
        let ended =
            Box::pin(ended(replica.clone(), config, directory.clone(), identity, departure));

        let running = Arc::new(RunningReplica { replica, hub, gossip });
        Ok(StartedReplica { running, directory, ended })
    }

    /// Looks out for other clusters that this replica should belong to. Then, if the replica has
    /// created a cluster and never run, makes it the first member.
    async fn enter_cluster(
        &self,
        replica: &Arc<Replica>,
        identity: &Identity,
        member: &Member,
        directory: Option<&Arc<DataDir>>,
    ) -> Result<(), Error> {
        let config = &self.config;
        let initializes = identity.created_cluster() && replica.is_pristine();

        if let Origin::Members(listed) = &config.origin {
            let is_alone = initializes || replica.voter_count() == 1;
            other_clusters::start(replica, listed, directory.cloned(), is_alone).await;
        }

        // A replica that has lost its disk may have made a second cluster beside its old one. The
        // members of the old one then claim it (`raft/peers/claims.rs`).
        let can_be_claimed = directory.is_some() && config.listen.is_some();
        if initializes && can_be_claimed {
            wait_for_claims(replica).await?;
        }

        if initializes {
            replica.initialize(member.clone()).await?;
        }
        Ok(())
    }
}

/// Waits until the replica has halted or was removed, and returns the cause.
async fn ended(
    replica: Arc<Replica>,
    config: Arc<Config>,
    directory: Option<Arc<DataDir>>,
    identity: Identity,
    departure: impl Future<Output = Departure>,
) -> Error {
    tokio::select! {
        fault = replica.faulted() => fault,
        departure = departure => match departure {
            Departure::Removed => Error::Removed { id: replica.id() },
            Departure::Duplicate(other) => replica.halt_as_duplicate(&other).await,
        },
        halt_order = integrity::must_halt(&replica) => {
            integrity::quarantine(&replica, directory, halt_order).await
        }
        cause = users_without_secret(&replica), if config.admits_any_peer() => {
            replica.stop_core().await;
            cause
        }
        cause = replica.claimed_elsewhere(), if identity.created_cluster() => {
            // No other node may join this cluster any more.
            replica.stop_core().await;
            cause
        }
    }
}

/// Gives the members of another cluster the time to claim `replica`, and stops it if they do.
async fn wait_for_claims(replica: &Arc<Replica>) -> Result<(), Error> {
    let claimed = tokio::time::timeout(claims::CLAIMED_WITHIN, replica.claimed_elsewhere());
    let Ok(cause) = claimed.await else { return Ok(()) };

    let _ = replica.stop(StopMode::Immediate).await;
    Err(cause)
}

/// Waits until the replica is asked to stop.
async fn stop_requested(stop: &mut watch::Receiver<Option<StopMode>>) -> StopMode {
    match stop.wait_for(Option::is_some).await.as_deref() {
        Ok(Some(mode)) => *mode,
        // The last handle is gone.
        _ => StopMode::Immediate,
    }
}

/// Waits until a replica without a secret learns of users, and returns why it must not run.
async fn users_without_secret(replica: &Replica) -> Error {
    let mut updates = replica.reader().access_updates();
    // This cannot fail: the replica owns the sender.
    let _ = updates.wait_for(|access| !access.users.is_empty()).await;
    let reason = format!("is required, because the cluster has users: {WITHOUT_SECRET}");
    ConfigError { setting: "secret", reason }.into()
}
