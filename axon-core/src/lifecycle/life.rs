//! The lifecycle of a replica: one task that opens it, lets it join, runs it and stops it.
//!
//! * Callers of `start` and `shutdown` only wait for the task. If they are dropped, it continues.
//! * It records the first reason why the replica ended: a fault, its removal, or a stop.
//! * A replica that needs a repair (`repair.rs`) is stopped, repaired and started again. Its handles
//!   stay valid, and see it join.
//! * A replica that has halted after a fault keeps its directory locked until it is stopped. One
//!   that is fenced stops at once, so that it no longer answers at its address.
//! * When it reports [`ReplicaPhase::Stopped`], the data directory and the address are free.

use super::join::Joiner;
use super::plugins::Plugins;
use super::repair;
use super::resources::Resources;
use super::startup::{self, Environment, OpenedReplica};
use crate::config::{Config, Origin};
use crate::deadlines::{REVOKE_DEADLINE, SHUTDOWN_GRACE};
use crate::error::{ConfigError, Error};
use crate::fencing;
use crate::machine::commands::CLUSTER_VERSION;
use crate::raft::engine::members::MemberEntry;
use crate::replica::context::host::HostHooks;
use crate::replica::end::StopReason;
use crate::replica::membership::fence::FencingTask;
use crate::replica::membership::handover;
use crate::replica::start::{ReplicaParts, start};
use crate::replica::{Replica, StopMode};
use crate::runtime;
use crate::status::events::EventKind;
use crate::storage::identity::DataDir;
use crate::storage::identity::quarantine::{Cause, Quarantine};
use crate::store::{Deadline, HeldLeases};
use crate::transport::Transport;
use crate::types::Member;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{oneshot, watch};

/// How long a start waits to learn whether its replica is still a member.
const RECOGNIZED_WITHIN: Duration = Duration::from_secs(2);
/// How long the transport may take to close, and the last small file to be written.
const CLOSE_DEADLINE: Duration = Duration::from_secs(1);

/// The phase of a replica's lifecycle.
#[derive(Clone)]
pub(crate) enum ReplicaPhase {
    /// The replica starts or asks to join. Has the reason why it does not run yet.
    Joining(String),
    Running(Arc<Replica>),
    /// The replica serves no more requests, for this reason.
    Halted(Error),
    /// The replica's task has ended.
    Stopped {
        cause: Error,
        /// Whether the vote was handed over, and the last checkpoint was written.
        result: Result<(), Error>,
    },
}

/// The state of the task that runs a replica.
pub(crate) struct Lifecycle {
    pub(crate) config: Arc<Config>,
    pub(crate) phase: watch::Sender<ReplicaPhase>,
    pub(crate) stop: watch::Receiver<Option<StopMode>>,
    pub(crate) resources: Resources,
    pub(crate) host: HostHooks,
    pub(crate) held_leases: Arc<HeldLeases>,
}

/// A started replica, and the event that ends it.
struct StartedReplica {
    replica: Arc<Replica>,
    ended: BoxFuture<'static, StopReason>,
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
    /// Reports [`ReplicaPhase::Stopped`] if the task has not, because it was aborted or failed to
    /// start.
    fn drop(&mut self) {
        self.phase.send_if_modified(|phase| {
            let cause = match phase {
                ReplicaPhase::Stopped { .. } => return false,
                ReplicaPhase::Halted(cause) => cause.clone(),
                ReplicaPhase::Joining(_) | ReplicaPhase::Running(_) => Error::ShutDown,
            };
            *phase = ReplicaPhase::Stopped { cause, result: Ok(()) };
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
        // Another replica of this process may still be stopping. If it has not released the
        // directory or the address in time, the start fails because they are in use.
        let released = tokio::time::timeout(SHUTDOWN_GRACE, self.resources.wait_until_free());
        tokio::select! {
            _ = released => {}
            _ = stop_requested(&mut self.stop) => return,
        }

        let environment = match self.prepare(plugins).await {
            Ok(environment) => environment,
            Err(error) => {
                let _ = started.send(Err(error));
                return;
            }
        };

        let mut caller = Starter(Some(started));
        let result = self.serve(&environment, &mut caller).await;
        let _ = tokio::time::timeout(CLOSE_DEADLINE, environment.transport.close()).await;
        environment.unlock().await;

        let stopped = match result {
            Ok(stopped) => stopped,
            Err(error) if caller.is_waiting() => return caller.notify(Err(error)),
            Err(error) => {
                // `start` has already returned a handle, which learns of the error from the phase.
                let _ = self.phase.send_replace(ReplicaPhase::Halted(error.clone()));
                stop_requested(&mut self.stop).await;
                ReplicaPhase::Stopped { cause: error, result: Ok(()) }
            }
        };
        let _ = self.phase.send_replace(stopped);
    }

    /// Starts the replica, and starts it again after each repair. Returns its
    /// [`ReplicaPhase::Stopped`], or why it cannot start.
    async fn serve(
        &mut self,
        environment: &Environment,
        caller: &mut Starter,
    ) -> Result<ReplicaPhase, Error> {
        let stored =
            environment.on_disk(|directory, _| directory.map_or(Ok(None), DataDir::quarantine));
        let mut started = match self.start(environment, stored.await?, caller).await {
            Err(Error::Storage(damage)) if damage.is_corrupt() => {
                let quarantine = repair::plan_offline(environment, &self.config, damage).await?;
                self.start(environment, Some(quarantine), caller).await?
            }
            started => started?,
        };

        loop {
            let StartedReplica { replica, mut ended } = started;
            let mut end = tokio::select! {
                biased;
                () = wait_until_recognized(&replica) => None,
                end = &mut ended => Some(end),
            };

            if end.is_none() {
                let _ = self.phase.send_replace(ReplicaPhase::Running(replica.clone()));
                caller.notify(Ok(environment.transport.clone()));
                end = tokio::select! {
                    _ = stop_requested(&mut self.stop) => None,
                    end = ended => Some(end),
                };
            }

            let quarantine = match end {
                Some(StopReason::Repair(quarantine)) => quarantine,
                Some(StopReason::Halt(cause)) => {
                    replica.retire(&cause);
                    let _ = self.phase.send_replace(ReplicaPhase::Halted(cause.clone()));
                    caller.notify(Ok(environment.transport.clone()));
                    return Ok(self.stop_on_request(&replica, cause).await);
                }
                Some(StopReason::Fenced(quarantine)) => {
                    let cause = self.fence(environment, &replica, quarantine).await;
                    replica.retire(&cause);
                    return Err(cause);
                }
                None => {
                    let stopped = self.stop_on_request(&replica, Error::ShutDown).await;
                    record_minimum_version(environment, &replica).await;
                    return Ok(stopped);
                }
            };

            let reason = if quarantine.cause == Cause::Forgotten {
                format!("rejoining: {}", quarantine.reason)
            } else {
                let reason = format!("repairing: {}", quarantine.reason);
                replica.context.files.mark_corrupt(&reason);
                reason
            };
            replica.context.files.mark_replaced();
            replica.retire(&Error::not_ready(reason.clone()));
            let _ = self.phase.send_replace(ReplicaPhase::Joining(reason));
            replica.stop(StopMode::Immediate).await?;
            drop(replica);

            started = self.start(environment, Some(quarantine), caller).await?;
        }
    }

    /// Stops `replica` for good, and returns the reason.
    async fn fence(
        &self,
        environment: &Environment,
        replica: &Replica,
        quarantine: Quarantine,
    ) -> Error {
        let cause = environment.quarantine_for_good(&self.config, quarantine).await;
        let _ = replica.stop(StopMode::Immediate).await;
        cause
    }

    /// Waits until `replica` is asked to stop, and stops it. Returns its [`ReplicaPhase::Stopped`].
    async fn stop_on_request(&mut self, replica: &Replica, cause: Error) -> ReplicaPhase {
        let mode = stop_requested(&mut self.stop).await;
        let mut handed_over = Ok(());

        if mode == StopMode::Orderly {
            let begun = runtime::now();
            replica.context.stopping.send_replace(true);
            self.held_leases.release_all(replica.context.peers.deadline(REVOKE_DEADLINE)).await;
            handed_over = handover::run(&replica.context, &replica.finder, begun).await;
            replica.changes.step_down("shutting down").await;
            replica.client.finish_commands().await;
            replica.unarchived.finish(begun).await;
        }
        ReplicaPhase::Stopped { cause, result: replica.stop(mode).await.and(handed_over) }
    }

    /// Opens the transport and locks the directory. Changes nothing if it fails.
    async fn prepare(&self, plugins: Plugins) -> Result<Environment, Error> {
        let config = self.config.clone();
        let engine = startup::storage_engine(&config, plugins.storage.clone());
        startup::check_before_changes(&config, &*engine)?;

        // The archive may have a cluster whose disks were lost. A quarantined replica may have no
        // identity either, but its cluster still runs.
        let has_no_cluster = |path| !DataDir::holds_replica(path) && !DataDir::is_quarantined(path);
        let is_empty = config.data_dir.as_deref().is_some_and(has_no_cluster);
        if is_empty && matches!(config.origin, Origin::Init(_)) {
            let allowed = plugins.check_creation(&config).await;
            allowed.map_err(|obstacle| ConfigError::new("archive", obstacle.to_string()))?;
        }

        let has_network = plugins.transport.is_some() || config.listen.is_some();
        let mut transport = startup::transport(&config, plugins.transport.clone()).await?;
        if let Some(wrap) = &plugins.wrap_transport {
            transport = wrap(transport);
        }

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
            zone: config.zone.clone(),
            promotion: config.promotion,
            is_invited: config.certificate().is_some(),
        };

        let lock = move || config.data_dir.as_deref().map(DataDir::lock).transpose();
        match runtime::blocking(lock).await {
            Ok(locked) => Ok(Environment {
                plugins,
                engine,
                transport,
                member,
                directory: locked.map(Arc::new),
            }),
            Err(error) => {
                transport.close().await;
                Err(error.into())
            }
        }
    }

    /// Resumes or creates the replica, or lets it join. Resolves its `quarantine` first, if any.
    async fn start(
        &mut self,
        environment: &Environment,
        quarantine: Option<Quarantine>,
        caller: &mut Starter,
    ) -> Result<StartedReplica, Error> {
        let config = self.config.clone();
        let existing = repair::open(environment, &config, quarantine.as_ref()).await?;
        let mut opened = if let Some(opened) = existing {
            opened
        } else {
            // A join has no time limit, so `start` returns before it.
            caller.notify(Ok(environment.transport.clone()));

            let joiner = Joiner { config: &config, environment, quarantine: quarantine.as_ref() };
            let on_wait = |reason| drop(self.phase.send_replace(ReplicaPhase::Joining(reason)));
            let stopped = stop_requested(&mut self.stop).map(drop);

            if let Some(diverged @ Quarantine { cause: Cause::Diverged, .. }) = &quarantine {
                let reason = fencing::explain(&config, diverged);
                tracing::error!("{reason}");
                on_wait(reason);
                joiner.stay_out(stopped).await;
                return Err(Error::ShutDown);
            }
            joiner.join(on_wait, stopped).await?
        };
        opened.addresses.extend(quarantine.iter().flat_map(Quarantine::addresses).cloned());

        let storage = opened.storage.clone();
        let started = match Box::pin(self.start_replica(environment, opened, caller)).await {
            Ok(started) => started,
            Err(error) => {
                storage.close().await;
                return Err(error);
            }
        };

        if let Some(former) = quarantine {
            let replica = &started.replica;
            let text = former.repaired_text(&config.name, replica.context.raft.id());
            let kind = match former.cause {
                Cause::Damaged | Cause::Duplicate | Cause::Diverged => EventKind::Quarantined,
                Cause::Forgotten => EventKind::MembershipAdjusted,
            };
            replica.context.events.record(kind, text);
        }
        Ok(started)
    }

    /// Starts a replica that has an identity, with all its tasks.
    async fn start_replica(
        &self,
        environment: &Environment,
        opened: OpenedReplica,
        caller: &mut Starter,
    ) -> Result<StartedReplica, Error> {
        let Environment { plugins, member, .. } = environment;
        let OpenedReplica { identity, storage, reserve, addresses } = opened;
        let parts = ReplicaParts {
            config: self.config.clone(),
            identity,
            own_entry: member.clone(),
            has_archive: plugins.has_archive(),
            host: self.host.clone(),
            transport: environment.transport.clone(),
            seeds: [&addresses, self.config.origin.addresses()].concat(),
            engine: environment.engine.clone(),
            storage,
            directory: environment.directory.clone(),
            reserve,
        };
        let mut inactive = start(parts).await?;
        let replica = inactive.replica.clone();

        // A copy or a second cluster must find out before it campaigns, serves or archives.
        self.wait_until_cleared(environment, &replica, &mut inactive.fencing, caller).await?;
        let ended = inactive.activate().await?;

        #[cfg(feature = "archive")]
        if let Some(archive) = plugins.archive.clone() {
            let engine = |config: &Config| startup::storage_engine(config, plugins.storage.clone());
            crate::archive::archiver::start(&replica, archive, engine);
        }

        Ok(StartedReplica { replica, ended })
    }

    /// Waits for the first verdict of `fencing`. Stops `replica` if it must halt, or is asked to.
    async fn wait_until_cleared(
        &self,
        environment: &Environment,
        replica: &Replica,
        fencing: &mut FencingTask,
        caller: &mut Starter,
    ) -> Result<(), Error> {
        // The wait for a twin has no time limit, so `start` returns before it.
        let on_wait = |reason| {
            self.phase.send_replace(ReplicaPhase::Joining(reason));
            caller.notify(Ok(environment.transport.clone()));
        };

        let mut stop = self.stop.clone();
        let checked = tokio::select! {
            biased;
            checked = replica.tasks.named("fencing", fencing.first_check(on_wait)) => checked,
            _ = stop_requested(&mut stop) => {
                replica.stop(StopMode::Immediate).await?;
                return Err(Error::ShutDown);
            }
        };

        match checked {
            Ok(()) => Ok(()),
            Err(quarantine) => Err(self.fence(environment, replica, quarantine).await),
        }
    }
}

/// Waits a moment until a leader has accepted `replica` as a member, if the cluster may have
/// forgotten it while it was down. It would then rejoin, and calls that had begun on the old
/// replica would fail.
async fn wait_until_recognized(replica: &Replica) {
    if !replica.context.raft.members().iter().any(MemberEntry::is_standby) {
        return;
    }

    // A heartbeat is not enough, because it may come from a leader that has been replaced.
    let deadline = Deadline::after(RECOGNIZED_WITHIN);
    while replica.client.linearize(deadline.left()).await.is_err() && deadline.check().is_ok() {
        tokio::time::sleep(RECOGNIZED_WITHIN / 100).await;
    }
}

/// Lets the next start know of a minimum that was raised just before `replica` stopped.
async fn record_minimum_version(environment: &Environment, replica: &Replica) {
    let minimum = replica.context.state.service_versions().minimum;
    if minimum == 0 || replica.context.files.is_deleted() {
        return;
    }

    // If this fails, the next start finds the minimum in the state.
    let recording = environment.on_disk(move |directory, _| {
        directory.map(|directory| directory.record_minimum_version(minimum))
    });
    let _ = tokio::time::timeout(CLOSE_DEADLINE, recording).await;
}

/// Waits until the replica is asked to stop.
async fn stop_requested(stop: &mut watch::Receiver<Option<StopMode>>) -> StopMode {
    match stop.wait_for(Option::is_some).await.as_deref() {
        Ok(Some(mode)) => *mode,
        // The last handle is gone.
        _ => StopMode::Immediate,
    }
}
