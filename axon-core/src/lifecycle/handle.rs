//! The shared state behind every [`Cluster`](crate::Cluster) and [`Store`](crate::Store) of a
//! replica. When the last of them is dropped, the replica stops.

use super::life::{Lifecycle, ReplicaPhase};
use super::plugins::Plugins;
use super::resources::{self, Resources};
use crate::admission::Admission;
use crate::config::{Config, Origin, RuntimeChoice};
use crate::error::{ConfigError, Error, StorageError};
use crate::mvcc::watch::Hub;
use crate::replica::context::host::HostHooks;
use crate::replica::{Replica, StopMode};
use crate::runtime::{self, ScanPool, TaskRuntime, simulation};
use crate::session::Session;
use crate::status::calls::CallCounters;
use crate::status::write_timer::WriteRecorder;
use crate::store::{Contention, HeldLeases};
use crate::transport::Transport;
use crate::types::SessionId;
use futures_util::future::BoxFuture;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot, watch};

/// The number of threads of a replica's own runtime.
const RUNTIME_THREADS: usize = 2;
/// Threads that scan the state for callers.
const SCAN_THREADS: usize = 8;
/// Threads that read single rows for callers, who must not wait behind scans.
const LOOKUP_THREADS: usize = 8;
/// The most values that are read from the disk for a server, and that it has not taken yet.
const SERVER_READS_MAX: usize = 16;
/// Threads that read the pages of queries, counts and streams.
const SHORT_SCAN_THREADS: usize = 8;
/// The most threads that read the later pages of long ranges.
const BULK_SCAN_THREADS_MAX: usize = 4;

/// A handle on a replica in any phase of its lifecycle.
pub(crate) struct Handle {
    pub(crate) config: Arc<Config>,
    pub(crate) session: Session,
    pub(crate) admission: Admission,
    pub(crate) scans: ScanPool,
    pub(crate) lookups: ScanPool,
    pub(crate) short_scans: ScanPool,
    /// Has no more threads than there are cores. More would not finish sooner, and would make
    /// writes wait for the CPU.
    pub(crate) bulk_scans: ScanPool,
    /// Bounds the disk reads of [`Cluster::read_key`](crate::Cluster::read_key).
    pub(crate) server_reads: Semaphore,
    pub(crate) contention: Contention,
    pub(crate) held_leases: Arc<HeldLeases>,
    pub(crate) host: HostHooks,
    pub(crate) calls: CallCounters,
    /// The keys that the live views of this process cannot decode or index.
    pub(crate) invalid_live_keys: Arc<AtomicU64>,
    pub(crate) write_recorder: Arc<WriteRecorder>,
    /// Set before the replica is returned.
    pub(crate) transport: OnceLock<Arc<dyn Transport>>,
    /// The secret that has replaced the one in `config`, if any.
    #[cfg(feature = "tcp")]
    pub(crate) new_secret: watch::Sender<Option<crate::config::Secret>>,
    pub(crate) phase: watch::Sender<ReplicaPhase>,
    stop: watch::Sender<Option<StopMode>>,
    /// Identifies the replica's [`Resources`].
    resources: u64,
    /// The runtime in which all calls are polled.
    pub(crate) runtime: TaskRuntime,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.request_stop(StopMode::Immediate);
    }
}

impl Handle {
    /// Starts a replica with `config`, and with `plugins` in place of built-in components.
    ///
    /// The future is boxed because the body of an `async fn` is compiled in each crate that awaits
    /// it, and this one contains the whole Raft engine.
    #[inline(never)]
    pub(crate) fn launch(
        mut config: Config,
        plugins: Plugins,
    ) -> BoxFuture<'static, Result<Arc<Self>, Error>> {
        Box::pin(async move {
            config.validate()?;
            config.validate_start()?;

            // The process may change its working directory later.
            if let Some(path) = &mut config.data_dir {
                *path =
                    std::path::absolute(&path).map_err(StorageError::wrap("cannot open", path))?;
            }
            if matches!(config.origin, Origin::Members(_)) {
                // Peers know the replica by its listed address, not by what that resolves to.
                config.advertise = config.advertise.or_else(|| config.listen.clone());
            }

            let runtime = task_runtime(config.runtime)?;
            let listens = plugins.transport.is_none();
            let resources = Resources::new(&config, listens);
            let (phase, _) = watch::channel(ReplicaPhase::Joining("starting".into()));
            let (stop, stop_receiver) = watch::channel(None);

            let config = Arc::new(config);
            let handle = Self {
                config: config.clone(),
                session: Session::new(SessionId::WINDOW),
                admission: Admission::new(),
                scans: ScanPool::new(SCAN_THREADS),
                lookups: ScanPool::new(LOOKUP_THREADS),
                short_scans: ScanPool::new(SHORT_SCAN_THREADS),
                bulk_scans: ScanPool::new(runtime::cores().min(BULK_SCAN_THREADS_MAX)),
                server_reads: Semaphore::new(SERVER_READS_MAX),
                contention: Contention::default(),
                held_leases: Arc::new(HeldLeases::new()),
                host: HostHooks::for_caller(),
                calls: CallCounters::default(),
                invalid_live_keys: Arc::default(),
                write_recorder: Arc::new(WriteRecorder::new(config)),
                transport: OnceLock::new(),
                #[cfg(feature = "tcp")]
                new_secret: watch::Sender::default(),
                phase: phase.clone(),
                stop,
                resources: resources.id(),
                runtime,
            };
            let lifecycle = Lifecycle {
                config: handle.config.clone(),
                phase,
                stop: stop_receiver,
                resources,
                host: handle.host.clone(),
                held_leases: handle.held_leases.clone(),
            };

            // The task keeps the runtime alive until the replica has stopped, even without handles.
            let (started_sender, started) = oneshot::channel();
            let runtime = handle.runtime.clone();
            handle.runtime.spawn(async move {
                lifecycle.run(plugins, started_sender).await;
                drop(runtime);
            });

            let Ok(outcome) = started.await else {
                return Err(Error::halted("startup was interrupted: see the log"));
            };
            let transport = outcome?;
            handle.transport.get_or_init(|| transport);
            Ok(Arc::new(handle))
        })
    }

    /// Returns the running replica, or why there is none or its state is suspected corrupt.
    pub(crate) fn replica(&self) -> Result<Arc<Replica>, Error> {
        let replica = self.running()?;
        match replica.context.files.corrupt_error() {
            Some(error) => Err(error),
            None => Ok(replica),
        }
    }

    /// Returns the running replica, and how long the call waited for it. While the replica joins,
    /// it waits for at most `timeout`.
    pub(crate) async fn replica_within(
        &self,
        timeout: Duration,
    ) -> Result<(Arc<Replica>, Duration), Error> {
        let is_joining = |phase: &ReplicaPhase| matches!(phase, ReplicaPhase::Joining(_));
        if !is_joining(&self.phase.borrow()) {
            return Ok((self.replica()?, Duration::ZERO));
        }

        let begun = runtime::now();
        let mut phase = self.phase.subscribe();
        let joined = phase.wait_for(|phase| !is_joining(phase));
        // Even after a timeout, the phase determines the result.
        let _ = tokio::time::timeout(timeout, joined).await;
        Ok((self.replica()?, begun.elapsed()))
    }

    /// Like [`replica_within`](Self::replica_within) the request timeout, on any executor.
    pub(crate) async fn joined_replica(&self) -> Result<Arc<Replica>, Error> {
        let waiting = self.replica_within(self.config.request_timeout);
        self.runtime.run(waiting).await.map(|(replica, _)| replica)
    }

    /// Returns the hub of the watchers, or why there is none.
    pub(crate) fn hub(&self) -> Result<Arc<Hub>, Error> {
        Ok(self.running()?.hub.clone())
    }

    /// Returns the running replica, even if its state is suspected corrupt.
    pub(crate) fn running(&self) -> Result<Arc<Replica>, Error> {
        match &*self.phase.borrow() {
            ReplicaPhase::Running(replica) => Ok(replica.clone()),
            ReplicaPhase::Joining(reason) => Err(Error::not_ready(reason)),
            ReplicaPhase::Halted(cause) | ReplicaPhase::Stopped { cause, .. } => Err(cause.clone()),
        }
    }

    /// Asks the replica's task to stop. Only the first request counts.
    pub(crate) fn request_stop(&self, mode: StopMode) {
        resources::mark_stopping(self.resources);
        self.stop.send_if_modified(|stop| {
            let is_first = stop.is_none();
            stop.get_or_insert(mode);
            is_first
        });
    }

    /// Runs `future` to its end in a task of the replica, even if the caller is dropped.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        future: impl Future<Output = Result<T, impl Into<Error> + Send + 'static>> + Send + 'static,
    ) -> Result<T, Error> {
        match self.runtime.spawn(future).await {
            Ok(result) => result.map_err(Into::into),
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Err(_) => Err(Error::ShutDown),
        }
    }
}

/// Returns the runtime for a replica's tasks.
pub(crate) fn task_runtime(choice: RuntimeChoice) -> Result<TaskRuntime, Error> {
    if choice == RuntimeChoice::Own && !simulation::active() {
        let cause = |error| Error::halted(format!("cannot start threads: {error}"));
        return TaskRuntime::start(RUNTIME_THREADS).map_err(cause);
    }

    TaskRuntime::current().ok_or_else(|| {
        let reason =
            "no tokio runtime on this thread: start the replica inside a runtime, or choose \
             `RuntimeChoice::Own`";
        ConfigError::new("runtime", reason).into()
    })
}
