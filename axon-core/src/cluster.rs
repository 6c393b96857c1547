//! The lifecycle of a replica: open, join, serve, stop.
//!
//! [`Cluster`] is a handle on a replica, which lives in a task of its own (`life.rs`). A joining replica is
//! returned before it is a member. [`Builder`] configures a replica and its plug-ins, `observe` reports its
//! status, and `administer` changes the cluster.

mod access;
mod administer;
mod builder;
#[cfg(feature = "tcp")]
mod certificates;
#[cfg_attr(not(feature = "discovery"), path = "cluster/no_gossip.rs")]
mod gossip;
mod life;
mod measurements;
mod observe;
mod resources;
mod seen_nodes;

pub use builder::Builder;

use crate::config::{Config, Origin, RuntimeChoice};
use crate::error::{ConfigError, Error, ErrorOutcome};
use crate::raft::replica::Replica;
use crate::runtime::{self, ScanPool, TaskRuntime, simulation};
use crate::session::Session;
use crate::startup::Plugins;
use crate::store::Store;
use crate::transport::Transport;
use crate::types::ClusterId;
use crate::watch::Hub;
use futures_util::future::BoxFuture;
use life::{Life, Phase, RunningReplica, StopMode};
use resources::Resources;
use std::fmt;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{oneshot, watch};

/// The number of threads of a replica's own runtime.
const RUNTIME_THREADS: usize = 2;
/// Threads that scan the state for callers.
const SCAN_THREADS: usize = 8;
/// The pause between two attempts of a call.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// A replica of a cluster, running in this process. Cheap to clone.
///
/// When the last clone and the last [`Store`] are dropped, the replica stops as after a crash: nothing
/// acknowledged is lost. Prefer [`shutdown`](Self::shutdown).
///
/// Its calls need no runtime: they also work on a plain thread ([`block_on`](runtime::block_on)), and when the
/// caller's clock is paused. A future that is dropped leaves nothing half done: what it has begun ends in the
/// replica's own tasks.
#[derive(Clone)]
pub struct Cluster {
    inner: Arc<ClusterInner>,
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = f.debug_struct("Cluster");
        text.field("name", &self.inner.config.name);
        match self.readiness() {
            Ok(()) => text.field("ready", &true),
            Err(reason) => text.field("not_ready", &reason.to_string()),
        };
        text.finish()
    }
}

/// The state shared by a cluster's handles and stores.
pub(crate) struct ClusterInner {
    config: Arc<Config>,
    session: Session,
    scans: ScanPool,
    /// Set before the replica is returned.
    transport: OnceLock<Arc<dyn Transport>>,
    phase: watch::Sender<Phase>,
    stop: watch::Sender<Option<StopMode>>,
    /// Identifies the replica's [`Resources`].
    resources: u64,
    runtime: TaskRuntime,
}

impl Drop for ClusterInner {
    fn drop(&mut self) {
        self.request_stop(StopMode::Immediate);
    }
}

impl ClusterInner {
    pub(crate) fn config(&self) -> &Config {
        &self.config
    }

    pub(crate) fn session(&self) -> &Session {
        &self.session
    }

    /// Returns the runtime in which all calls are polled.
    pub(crate) fn runtime(&self) -> &TaskRuntime {
        &self.runtime
    }

    pub(crate) fn scans(&self) -> &ScanPool {
        &self.scans
    }

    /// Returns the running replica, or why there is none or its state is suspected corrupt.
    pub(crate) fn replica(&self) -> Result<Arc<Replica>, Error> {
        let replica = self.running()?.replica.clone();
        replica.state_health.corrupt_error().map_or(Ok(replica), Err)
    }

    /// Returns the running replica, and how long the call waited for it: at most `patience`, while the
    /// replica joins.
    pub(crate) async fn replica_within(
        &self,
        patience: Duration,
    ) -> Result<(Arc<Replica>, Duration), Error> {
        let joins = |phase: &Phase| matches!(phase, Phase::Joining(_));
        if !joins(&self.phase.borrow()) {
            return Ok((self.replica()?, Duration::ZERO));
        }
        let begun = runtime::now();
        let mut phase = self.phase.subscribe();
        let joined = phase.wait_for(|phase| !joins(phase));
        // Even after a timeout, the phase determines the result.
        let _ = tokio::time::timeout(patience, joined).await;
        Ok((self.replica()?, begun.elapsed()))
    }

    /// Returns the hub of the watchers, or why there is none.
    pub(crate) fn hub(&self) -> Result<Arc<Hub>, Error> {
        Ok(self.running()?.hub.clone())
    }

    fn running(&self) -> Result<Arc<RunningReplica>, Error> {
        match &*self.phase.borrow() {
            Phase::Running(running) => Ok(running.clone()),
            Phase::Joining(reason) => Err(Error::NotReady { reason: reason.clone() }),
            Phase::Halted(cause) | Phase::Stopped { cause, .. } => Err(cause.clone()),
        }
    }

    /// Asks the replica's task to stop. Only the first request counts.
    fn request_stop(&self, mode: StopMode) {
        resources::release_soon(self.resources);
        self.stop.send_if_modified(|stop| {
            let first = stop.is_none();
            stop.get_or_insert(mode);
            first
        });
    }

    /// Runs `future` to its end in a task of the replica, even if the caller is dropped.
    async fn run<T: Send + 'static>(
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

impl Cluster {
    /// Opens a durable single replica without a network. The first call creates its cluster.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// let cluster = axon_core::Cluster::open(dir.path()).await?;
    /// cluster.store().put("greeting", "hello").await?;
    /// cluster.shutdown().await
    /// # }
    /// ```
    pub async fn open(data_dir: impl AsRef<Path>) -> Result<Self, Error> {
        let cluster = Self::builder().data_dir(data_dir.as_ref()).init().start().await?;
        cluster.wait_ready(cluster.inner.config.request_timeout).await?;
        Ok(cluster)
    }

    /// Creates a new cluster in the data directory of `config`, without starting the replica.
    /// [`start`](Self::start) with the same directory does that.
    ///
    /// Call it once in the life of a cluster, by hand or from a tool. Code that runs at each start must not,
    /// since it would create another cluster on an empty disk. Replicas that list their
    /// [`members`](Builder::members) do not need it.
    ///
    /// # Errors
    /// If the directory already contains a replica. Nothing is changed then.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// use axon_core::config::{Config, Origin};
    /// use axon_core::Cluster;
    ///
    /// let config = Config { data_dir: Some(dir.path().into()), ..Config::default() };
    /// let id = Cluster::init(Config { origin: Origin::Init(None), ..config.clone() }).await?;
    ///
    /// let cluster = Cluster::start(config).await?;
    /// assert_eq!(cluster.status()?.cluster_id, id);
    /// # Ok(()) }
    /// ```
    pub async fn init(config: Config) -> Result<ClusterId, Error> {
        Self::builder().config(config).create_cluster().await
    }

    /// Starts a replica with `config`. A joining replica is returned before it is a member: calls wait until
    /// it is, and return [`Error::NotReady`] after their timeout (see [`wait_ready`](Self::wait_ready)).
    ///
    /// # Errors
    /// If a setting, an address or the data directory cannot be used. Nothing is changed then.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// use axon_core::config::{Config, Origin};
    /// use axon_core::Cluster;
    ///
    /// let config = Config {
    ///     name: "orders-1".into(),
    ///     data_dir: Some(dir.path().into()),
    ///     origin: Origin::Init(None),
    ///     ..Config::default()
    /// };
    /// let cluster = Cluster::start(config).await?;
    /// cluster.wait_ready(std::time::Duration::from_secs(30)).await?;
    /// # Ok(()) }
    /// ```
    pub async fn start(config: Config) -> Result<Self, Error> {
        Self::builder().config(config).start().await
    }

    /// Starts a replica with `config`, and with `plugins` in place of built-in components.
    ///
    /// Boxed, since the body of an `async fn` is compiled in each crate that awaits it, and this one contains
    /// the whole Raft engine.
    #[inline(never)]
    fn launch(mut config: Config, plugins: Plugins) -> BoxFuture<'static, Result<Self, Error>> {
        Box::pin(async move {
            config.validate()?;
            config.validate_start()?;
            if matches!(config.origin, Origin::Members(_)) {
                // Peers know it by the address in the list, not by the one that this resolves to.
                config.advertise = config.advertise.or_else(|| config.listen.clone());
            }
            let runtime = task_runtime(config.runtime)?;
            let resources = Resources::new(&config, plugins.transport.is_none());
            let (phase, _) = watch::channel(Phase::Joining("it is starting".into()));
            let (stop, stop_receiver) = watch::channel(None);
            let inner = ClusterInner {
                config: Arc::new(config),
                session: Session::default(),
                scans: ScanPool::new(SCAN_THREADS),
                transport: OnceLock::new(),
                phase: phase.clone(),
                stop,
                resources: resources.id(),
                runtime,
            };
            let life = Life { config: inner.config.clone(), phase, stop: stop_receiver, resources };
            let (started, result) = oneshot::channel();
            // It lives on after the last handle, until it has stopped.
            let runtime = inner.runtime.clone();
            inner.runtime.spawn(async move {
                life.run(plugins, started).await;
                drop(runtime);
            });
            let crashed = "its start was interrupted: the log has the reason";
            let started = result.await;
            let transport =
                started.unwrap_or_else(|_| Err(Error::Halted { cause: crashed.into() }))?;
            inner.transport.get_or_init(|| transport);
            Ok(Self { inner: Arc::new(inner) })
        })
    }

    /// Returns the store.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let cluster = axon_core::Cluster::open(dir.path()).await?;
    /// let store = cluster.store();
    /// store.put("greeting", "hello").await?;
    /// # Ok(()) }
    /// ```
    pub fn store(&self) -> Store {
        Store::new(self.inner.clone(), self.inner.config.request_timeout)
    }

    /// Waits until the replica has stopped, and returns why: halted by a fault ([`Error::Halted`]), removed
    /// ([`Error::Removed`]) or shut down ([`Error::ShutDown`]).
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let cluster = axon_core::Cluster::open(dir.path()).await?;
    /// cluster.shutdown().await?;
    /// assert_eq!(cluster.stopped().await, axon_core::Error::ShutDown);
    /// # Ok(()) }
    /// ```
    pub async fn stopped(&self) -> Error {
        let mut phase = self.inner.phase.subscribe();
        let has_ended = |phase: &Phase| matches!(phase, Phase::Halted(_) | Phase::Stopped { .. });
        match phase.wait_for(has_ended).await.as_deref() {
            Ok(Phase::Halted(cause) | Phase::Stopped { cause, .. }) => cause.clone(),
            _ => Error::ShutDown,
        }
    }

    /// Hands leadership over, finishes the requests in flight, writes a checkpoint and stops.
    ///
    /// Cancel safe: the replica stops even if the future is dropped, and another call waits for that.
    ///
    /// # Errors
    /// If the last checkpoint could not be written. Nothing acknowledged is lost then.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let cluster = axon_core::Cluster::open(dir.path()).await?;
    /// cluster.shutdown().await?;
    /// // The directory and the address are free again.
    /// let cluster = axon_core::Cluster::open(dir.path()).await?;
    /// # Ok(()) }
    /// ```
    pub async fn shutdown(&self) -> Result<(), Error> {
        self.inner.request_stop(StopMode::Orderly);
        let mut phase = self.inner.phase.subscribe();
        let has_stopped = |phase: &Phase| matches!(phase, Phase::Stopped { .. });
        match phase.wait_for(has_stopped).await.as_deref() {
            Ok(Phase::Stopped { result, .. }) => result.clone(),
            _ => Ok(()),
        }
    }

    /// Like [`shutdown`](Self::shutdown), but returns after `limit` at the latest: for a process that is
    /// killed soon after a signal to stop.
    ///
    /// # Errors
    /// As [`shutdown`](Self::shutdown), and [`Error::Timeout`]. The replica then continues to stop in the
    /// background. Nothing acknowledged is lost if the process ends before it has.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let cluster = axon_core::Cluster::open(dir.path()).await?;
    /// cluster.shutdown_within(std::time::Duration::from_secs(8)).await
    /// # }
    /// ```
    pub async fn shutdown_within(&self, limit: Duration) -> Result<(), Error> {
        let late = Error::Timeout { waited: limit, outcome: ErrorOutcome::Unknown };
        let stopping = async { tokio::time::timeout(limit, self.shutdown()).await };
        self.inner.runtime.run(stopping).await.unwrap_or(Err(late))
    }
}

#[cfg(feature = "testing")]
impl Cluster {
    pub(crate) fn runtime(&self) -> &TaskRuntime {
        &self.inner.runtime
    }

    /// Lets the replica's clock of cluster time jump ahead. The cluster follows if it is the leader.
    pub(crate) fn advance_cluster_time(&self, time: Duration) {
        if let Ok(running) = self.inner.running() {
            let clock = &running.replica.leader_client.clock;
            clock.advance(clock.now_millis() + time.as_millis() as u64);
        }
    }
}

/// Returns the runtime for a replica's tasks.
fn task_runtime(choice: RuntimeChoice) -> Result<TaskRuntime, Error> {
    if choice == RuntimeChoice::Own && !simulation::active() {
        let cause = |error| Error::Halted { cause: format!("cannot start threads: {error}") };
        return TaskRuntime::start(RUNTIME_THREADS).map_err(cause);
    }
    TaskRuntime::current().ok_or_else(|| {
        let reason =
            "there is no tokio runtime on this thread: start the replica in one, or choose `Own`";
        ConfigError { setting: "runtime", reason: reason.into() }.into()
    })
}

#[cfg(test)]
mod tests;
