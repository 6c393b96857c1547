//! The lifecycle of a replica: one task that opens it, lets it join, runs it and stops it.
//!
//! * Callers of `start` and `shutdown` only wait for it. If they are dropped, it continues to its end.
//! * It records the first reason why the replica ended: a fault, its removal, or a stop.
//! * A replica that has halted keeps its directory locked until it is stopped.
//! * When it reports [`Phase::Stopped`], the data directory and the address are free.

use super::gossip::{self, GossipHandle};
use super::plugins::{Creation, Plugins};
use super::resources::Resources;
use super::startup::{self, Joined, Joiner, OpenedReplica};
use crate::config::{Config, Origin, Promotion};
use crate::error::{ConfigError, Error};
use crate::machine::commands::CLUSTER_VERSION;
use crate::mvcc::watch::Hub;
use crate::raft::peers::Myself;
use crate::raft::peers::claims;
use crate::raft::peers::host::Host;
use crate::raft::replica::Replica;
use crate::raft::{self, Parts};
use crate::runtime;
use crate::settings::Settings;
use crate::storage::StorageEngine;
use crate::storage::identity::DataDir;
use crate::tasks::membership::{self, Departure};
use crate::tasks::{
    compaction, dead_members, disk_space, findings, integrity, leadership, other_clusters,
    settings, stale_watches,
};
use crate::transport::Transport;
use crate::types::Member;
use futures_util::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{oneshot, watch};

/// How long a start waits for another replica of this process to release its directory or address. After
/// that, it fails because they are in use.
const RELEASE_DEADLINE: Duration = Duration::from_secs(30);

/// Why users need a secret.
pub(crate) const WITHOUT_SECRET: &str = "without one, any program on this machine can join the cluster and read all data; \
     restart every member with the same secret (--secret-file)";

/// The phase of a replica's lifecycle.
#[derive(Clone)]
pub(crate) enum Phase {
    /// It starts or asks to join; the reason why it does not run yet.
    Joining(String),
    Running(Arc<RunningReplica>),
    /// It serves no more requests, for this reason.
    Halted(Error),
    /// Its task has ended.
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

/// How a replica stops.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StopMode {
    /// It transfers leadership and writes a checkpoint first.
    Orderly,
    /// As after a crash.
    Immediate,
}

/// The task's part of a replica.
pub(crate) struct Life {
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

impl Drop for Life {
    /// Reports the end also if the runtime has ended the task.
    fn drop(&mut self) {
        self.phase.send_if_modified(|phase| {
            let aborted = !matches!(phase, Phase::Stopped { .. });
            if aborted {
                let cause = match phase {
                    Phase::Halted(cause) => cause.clone(),
                    _ => Error::ShutDown,
                };
                *phase = Phase::Stopped { cause, result: Ok(()) };
            }
            aborted
        });
    }
}

impl Life {
    /// Runs the replica until it is asked to stop. Sends its transport to `started` when it runs or asks to join,
    /// or why it cannot start.
    pub(crate) async fn run(
        mut self,
        plugins: Plugins,
        started: oneshot::Sender<Result<Arc<dyn Transport>, Error>>,
    ) {
        let released = tokio::time::timeout(RELEASE_DEADLINE, self.resources.released());
        tokio::select! {
            _ = released => {}
            _ = requested(&mut self.stop) => return,
        }
        let Opening { storage, transport, member, replica } = match self.open(plugins.clone()).await
        {
            Ok(opening) => opening,
            Err(error) => {
                let _ = started.send(Err(error));
                return;
            }
        };
        let mut started = Some(started);
        let mut report = |result| started.take().map(|started| started.send(result)).is_some();
        let opened = if let Some(opened) = replica {
            Ok(opened)
        } else {
            report(Ok(transport.clone()));
            self.join(&plugins, &storage, &transport, &member).await
        };
        let replica = match opened {
            Ok(opened) => self.start_replica(opened, transport.clone(), member, plugins).await,
            Err(error) => Err(error),
        };
        let (cause, result) = match replica {
            Ok(StartedReplica { running, directory, ended }) => {
                let _ = self.phase.send_replace(Phase::Running(running.clone()));
                report(Ok(transport.clone()));
                let end = self.serve(&running, ended).await;
                // Nothing writes to it any more.
                drop(directory);
                end
            }
            Err(error) => {
                transport.close().await;
                if report(Err(error.clone())) {
                    return;
                }
                let _ = self.phase.send_replace(Phase::Halted(error.clone()));
                requested(&mut self.stop).await;
                (error, Ok(()))
            }
        };
        let _ = self.phase.send_replace(Phase::Stopped { cause, result });
    }

    /// Waits until the replica ends or is asked to stop, and stops it. Returns the cause, and whether the last
    /// checkpoint was written.
    async fn serve(
        &mut self,
        running: &RunningReplica,
        ended: BoxFuture<'static, Error>,
    ) -> (Error, Result<(), Error>) {
        let mut cause = Error::ShutDown;
        let halted = tokio::select! {
            _ = requested(&mut self.stop) => None,
            halted = ended => Some(halted),
        };
        if let Some(halted) = halted {
            running.hub.close(&halted);
            running.gossip.retire();
            let _ = self.phase.send_replace(Phase::Halted(halted.clone()));
            cause = halted;
        }
        let orderly = requested(&mut self.stop).await == StopMode::Orderly;
        if orderly {
            running.replica.step_down("shutting down").await;
            running.replica.finish_commands().await;
            running.replica.archiving().finish().await;
        }
        let result = running.replica.stop(orderly).await;
        (cause, result)
    }

    /// Opens the storage and the transport. Changes nothing if it fails.
    async fn open(&self, plugins: Plugins) -> Result<Opening, Error> {
        let config = self.config.clone();
        let storage = startup::storage_engine(&config, plugins.storage.clone());
        startup::check_before_changes(&config, &*storage)?;

        let is_empty = config.data_dir.as_deref().is_some_and(|path| !DataDir::holds_replica(path));
        if is_empty && matches!(config.origin, Origin::Init(_)) {
            let creation = plugins.creation(&config).await;
            let refusal = |reason| ConfigError { setting: "existing_archive", reason };
            if let Creation::Restore(archived) = creation.map_err(refusal)? {
                Box::pin(plugins.restore(&config, archived)).await?;
            }
        }

        let alone = plugins.transport.is_none() && config.listen.is_none();
        let transport = startup::transport(&config, plugins.transport).await?;
        // Without a network there is no address to publish.
        let local_address = || if alone { String::new() } else { transport.local_address() };
        let member = Member {
            name: config.name.clone(),
            address: config.api_address.clone(),
            peer_address: config.advertise.clone().unwrap_or_else(local_address),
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
            requested(&mut self.stop).await;
        };
        let archived = match startup::join(&joiner, on_wait, stopped).await? {
            Joined::Member(opened) => return Ok(opened),
            Joined::MustRestore(archived) => archived,
        };

        self.phase.send_replace(Phase::Joining("restoring the cluster from its archive".into()));
        tokio::select! {
            restored = Box::pin(plugins.restore(&config, archived)) => restored?,
            _ = requested(&mut self.stop) => return Err(Error::ShutDown),
        }

        let engine = engine.clone();
        let opened = runtime::blocking(move || startup::open_or_create(&config, &*engine)).await?;
        opened.ok_or_else(|| Error::Halted { cause: "the restored replica has vanished".into() })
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
        let initializes = identity.created_cluster() && replica.is_pristine();
        let heeds_claims = identity.heeds_claims(&config);
        let directory = directory.map(Arc::new);
        if let Origin::Members(listed) = &config.origin {
            let is_alone = initializes || replica.voter_count() == 1;
            other_clusters::start(&replica, listed, directory.clone(), is_alone).await;
        }

        // A replica that has lost its disk may have made a second cluster beside its old one.
        let is_new = initializes || (!identity.created_cluster() && replica.members().len() == 1);
        if heeds_claims && is_new && directory.is_some() && config.listen.is_some() {
            wait_for_claims(&replica).await?;
        }
        if initializes {
            replica.initialize(member.clone()).await?;
        }

        replica.spawn(membership::serve(replica.clone(), changes, member.clone()));
        replica.spawn(compaction::run(replica.clone()));
        replica.spawn(settings::run(replica.clone()));
        integrity::start(&replica, &config, quarantine, directory.as_ref());
        replica.spawn(disk_space::watch(replica.clone(), reserve, config.clone()));
        replica.spawn(leadership::run(replica.clone(), config.clone()));
        replica.spawn(dead_members::run(replica.clone(), config.clone()));
        replica.spawn(findings::run(replica.clone(), config.clone()));
        let promote = config.promotion == Promotion::Auto;
        let known = config.origin.addresses().iter().filter(|one| **one != member.peer_address);
        let addresses: Vec<String> = known.cloned().chain(addresses).collect();
        let gossip = gossip::start(&replica, &config, &member, addresses.clone());
        let (nonce, announced) = (identity.nonce(), member.clone());
        let announced = membership::announce(replica.clone(), nonce, announced, promote, addresses);
        let hub = Hub::new(replica.reader().clone());
        replica.spawn(hub.clone().run());
        replica.spawn(stale_watches::run(replica.clone(), hub.clone()));
        let ended =
            Box::pin(ended(replica.clone(), config, directory.clone(), heeds_claims, announced));
        let running = Arc::new(RunningReplica { replica, hub, gossip });
        Ok(StartedReplica { running, directory, ended })
    }
}

/// Waits until the replica has halted or was removed, and returns the cause.
async fn ended(
    replica: Arc<Replica>,
    config: Arc<Config>,
    directory: Option<Arc<DataDir>>,
    heeds_claims: bool,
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
        cause = replica.claimed_elsewhere(), if heeds_claims => {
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

    let _ = replica.stop(false).await;
    Err(cause)
}

/// Waits until the replica is asked to stop.
async fn requested(stop: &mut watch::Receiver<Option<StopMode>>) -> StopMode {
    match stop.wait_for(Option::is_some).await.as_deref() {
        Ok(Some(mode)) => *mode,
        // The last handle is gone.
        _ => StopMode::Immediate,
    }
}

/// Waits until a replica without a secret learns of users, and returns why it must not run.
async fn users_without_secret(replica: &Replica) -> Error {
    let mut updates = replica.reader().access_updates();
    // The replica has the sender.
    let _ = updates.wait_for(|access| !access.users.is_empty()).await;
    let reason = format!("is required, because the cluster has users: {WITHOUT_SECRET}");
    ConfigError { setting: "secret", reason }.into()
}
