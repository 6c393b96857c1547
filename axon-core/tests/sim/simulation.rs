//! The environment of a run: the replicas, their disks, and the network between them.
//!
//! A replica is known by its number: replica `n` is named `node<n>` and listens on `n<n>`, unless a
//! scenario changes its settings. Numbers are not reused, so the replacement of a lost replica gets
//! a new one. A replica is *retired* once it will never be started again, because it was removed.
//!
//! Each start of a replica creates a new *instance*, which runs on a *simulated node* of its own.
//! That is what core's `runtime::simulation` has in place of a process: a set of tasks that are
//! paused or killed together. Nothing that an earlier instance left running survives it, and its
//! disk no longer accepts calls.
//!
//! The small files with a replica's identity are on the real file system and survive every crash.

use crate::dns::Dns;
use crate::engine::SimEngine;
use crate::plan::{RunPlan, SMALL_DISK_BYTES};
use crate::random::choose;
use crate::trace::SimTrace;
use crate::transport::TracedTransport;
use axon_core::config::{Origin, Promotion, Secret};
use axon_core::internals::Rng;
use axon_core::internals::runtime::{self, simulation};
use axon_core::internals::transport::memory::{Cut, CutScope, Faults, MemNetwork};
use axon_core::status::{Metrics, Status};
use axon_core::storage::StorageError;
use axon_core::testing::FaultyDisk;
use axon_core::transport::Transport;
use axon_core::{Cluster, ClusterId, Config, Error, NodeId, Store};
use axon_testkit::fill;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tempfile::TempDir;
use tokio::sync::oneshot;

/// How long a caller waits for the response of a replica.
pub const CALL_DEADLINE: Duration = Duration::from_secs(6);
/// The size of a disk that no workload fills.
pub const LARGE_DISK_BYTES: u64 = 1 << 41;
/// The free space of such a disk while the nemesis does not make it full.
pub const AMPLE_FREE_BYTES: u64 = 1 << 40;

/// The seed of a crash for which it does not matter which unsynced writes survive.
pub const ANY_CRASH_SEED: u64 = 0;

/// The maximum number of instances of a replica. Their nodes are numbered from the replica's number
/// times this.
const INSTANCES_MAX: u64 = 1_000;
/// How often a start is tried while a previous instance still holds the lock on the directory.
const LOCK_ATTEMPTS: usize = 50;
/// The bound on the random pause before each attempt of a retried call.
const RETRY_PAUSE_MAX_MILLIS: u64 = 1_200;

/// A cluster with users must have a secret. The in-memory network ignores it.
static SECRET: LazyLock<Secret> = LazyLock::new(|| Secret::new("86a3f7d0c1e95b24").unwrap());

/// The first failed check of a run.
#[derive(Debug, Clone)]
pub struct CheckFailure {
    /// The name of the check.
    pub check: &'static str,
    pub text: String,
}

/// One direction between two replicas: the numbers of the sender and of the receiver.
pub type Link = (u64, u64);

/// The links that are cut: how, and for which of their channels or frames.
pub type Cuts = BTreeMap<Link, (Cut, CutScope)>;

/// The simulated cluster, shared by the workloads, the nemesis and the checks.
pub struct Simulation {
    pub plan: RunPlan,
    pub trace: SimTrace,
    pub dns: Dns,
    network: MemNetwork,
    replicas: Mutex<BTreeMap<u64, SimReplica>>,
    links: Mutex<Links>,
    failure: Mutex<Option<CheckFailure>>,
    /// The number of membership changes and leadership transfers that the nemesis has in flight.
    pub changes_in_flight: AtomicUsize,
    /// The keys that clients have tried to store with a time to live.
    pub expiring_keys: Mutex<Vec<String>>,
    clients_stopped: AtomicBool,
    root: TempDir,
}

/// A replica, running or not.
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub struct SimReplica {
    pub config: Config,
    pub disk: FaultyDisk,
    /// The simulated node of its current or last instance.
    pub node: u64,
    /// `None` while the replica is stopped.
    pub cluster: Option<Cluster>,
    /// The transport of its current instance.
    transport: Option<Arc<TracedTransport>>,
    pub paused: bool,
    /// Whether a halt is expected, because the replica was stopped or its disk was made to fail.
    pub may_halt: bool,
    /// Whether its data was damaged, so that it may be away until it has repaired itself.
    pub corrupted: bool,
    /// Its node id, once known.
    pub id: Option<NodeId>,
    /// Whether its removal was requested, with or without success.
    pub removal_requested: bool,
    /// Whether the replica is gone for good, and is not started again.
    pub retired: bool,
}

impl SimReplica {
    /// Returns whether the replica is running and not paused.
    pub fn is_active(&self) -> bool {
        self.cluster.is_some() && !self.paused
    }

    /// Returns whether the replica is stopped, but not for good.
    pub fn needs_start(&self) -> bool {
        self.cluster.is_none() && !self.retired
    }
}

/// A running instance of a replica.
#[derive(Clone)]
pub struct Instance {
    /// The number of the replica.
    pub number: u64,
    /// The simulated node that runs this instance.
    pub node: u64,
    pub cluster: Cluster,
}

impl Instance {
    /// Runs `future` on the instance's node, so that it is paused and killed with the replica.
    /// Returns `None` if the replica crashes, or after `deadline`. If the replica is paused
    /// already, this first waits until it resumes, and `deadline` counts only from then.
    pub async fn run<F>(&self, deadline: Duration, future: F) -> Option<F::Output>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        let (output_sender, output) = oneshot::channel();
        let work = async move {
            let _ = output_sender.send(future.await);
        };
        let spawn = async move { runtime::spawn(work).abort_handle() };
        let task = simulation::on_node(self.node, spawn).await;

        let output = tokio::time::timeout(deadline, output).await;
        task.abort();
        output.ok()?.ok()
    }

    /// Asks the listed nodes to create their cluster, like an operator. Reports whether they have.
    pub async fn request_cluster(self, timeout: Duration) -> bool {
        let cluster = self.cluster.clone();
        let requesting = async move { cluster.create_cluster(timeout).await };
        matches!(self.run(2 * timeout, requesting).await, Some(Ok(_)))
    }
}

#[derive(Default)]
struct Links {
    /// The faults of every link, cut or not.
    base: Faults,
    cuts: Cuts,
    /// The addresses of machines that are gone.
    silent: BTreeSet<String>,
}

/// Returns the address that a replica has at first.
pub fn address(number: u64) -> String {
    format!("n{number}")
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Creates a directory, in memory if possible: every start syncs some small files.
fn temp_dir() -> TempDir {
    let memory = Path::new("/dev/shm");
    let created = if memory.is_dir() { tempfile::tempdir_in(memory) } else { tempfile::tempdir() };
    created.unwrap()
}

impl Simulation {
    pub fn new(plan: RunPlan) -> Arc<Self> {
        simulation::set_shrink(plan.shrink);

        let root = temp_dir();
        Arc::new(Self {
            plan,
            trace: SimTrace::new(&root.path().display().to_string()),
            dns: Dns::default(),
            network: MemNetwork::new(),
            replicas: Mutex::default(),
            links: Mutex::default(),
            failure: Mutex::default(),
            changes_in_flight: AtomicUsize::new(0),
            expiring_keys: Mutex::default(),
            clients_stopped: AtomicBool::new(false),
            root,
        })
    }

    /// Returns the directory of the run.
    pub fn root(&self) -> &Path {
        self.root.path()
    }

    /// Records a failed check; only the first one counts.
    pub fn fail(&self, check: &'static str, text: impl Into<String>) {
        let text = text.into();
        let mut failure = lock(&self.failure);
        if failure.is_none() {
            self.trace.note(format!("VIOLATION: {check}: {text}"));
            *failure = Some(CheckFailure { check, text });
        }
    }

    /// Fails the run because a replica does not start.
    pub fn fail_start(&self, number: u64, error: &Error) {
        self.fail("start", format!("n{number} does not start: {error}"));
    }

    /// Adds the progress of each replica, and the sizes of its files, to the trace.
    pub fn note_disks(&self) {
        for Instance { number, cluster, .. } in self.running() {
            let Ok(status) = cluster.status() else { continue };
            let Status { applied_index, checkpoint_index, purged_index, disk, .. } = status;
            let Metrics { keys, history_bytes, state_row_bytes, .. } = cluster.metrics();
            self.trace.note(format!(
                "n{number}: applied {applied_index}, checkpoint {checkpoint_index}, purged \
                 {purged_index}; {keys} keys, {state_row_bytes} bytes, of them {history_bytes} of \
                 history; {disk:?}"
            ));

            let disk = self.with_replica(number, |replica| replica.disk.clone());
            let describe = |path: PathBuf| {
                let kib = disk.contents(&path).map_or(0, |bytes| bytes.len() >> 10);
                format!("{} {kib}", path.file_name().unwrap().display())
            };
            let files: Vec<_> = disk.paths().into_iter().map(describe).collect();
            self.trace.note(format!("n{number}: files in KiB: {}", files.join(", ")));
        }
    }

    pub fn failure(&self) -> Option<CheckFailure> {
        lock(&self.failure).clone()
    }

    pub fn has_failed(&self) -> bool {
        lock(&self.failure).is_some()
    }

    /// Asks the clients to stop after their current round.
    pub fn stop_clients(&self) {
        self.clients_stopped.store(true, Ordering::Relaxed);
    }

    pub fn are_clients_stopped(&self) -> bool {
        self.clients_stopped.load(Ordering::Relaxed)
    }

    /// Returns whether the clients were asked to stop, or the run has failed.
    pub fn is_ending(&self) -> bool {
        self.are_clients_stopped() || self.has_failed()
    }
}

/// Finding replicas and calling them.
impl Simulation {
    /// Adds a replica without starting it.
    pub fn add(&self, number: u64, origin: Origin, promotion: Promotion) {
        let config = fill!(Config {
            data_dir: Some(self.root.path().join(address(number))),
            name: format!("node{number}"),
            listen: Some(address(number)),
            secret: Some(SECRET.clone()),
            origin,
            promotion,
            ..self.plan.config.clone()
        });

        let replica = SimReplica {
            config,
            disk: FaultyDisk::new(),
            node: number * INSTANCES_MAX,
            cluster: None,
            transport: None,
            paused: false,
            may_halt: false,
            corrupted: false,
            id: if number == 1 { Some(NodeId(1)) } else { None },
            removal_requested: false,
            retired: false,
        };
        lock(&self.replicas).insert(number, replica);
    }

    /// Calls `access` with a replica. All replicas are locked meanwhile.
    pub fn with_replica<T>(&self, number: u64, access: impl FnOnce(&mut SimReplica) -> T) -> T {
        access(lock(&self.replicas).get_mut(&number).expect("the replica exists"))
    }

    /// Returns the node id of a replica, once known.
    pub fn id_of(&self, number: u64) -> Option<NodeId> {
        self.with_replica(number, |replica| replica.id)
    }

    /// Returns the address on which a replica listens, or has last listened.
    pub fn address_of(&self, number: u64) -> String {
        self.with_replica(number, |replica| replica.config.listen.clone().unwrap())
    }

    fn directory_of(&self, number: u64) -> PathBuf {
        self.with_replica(number, |replica| replica.config.data_dir.clone().unwrap())
    }

    /// Returns the simulated node of a replica's current or last instance.
    pub fn node_of(&self, number: u64) -> u64 {
        self.with_replica(number, |replica| replica.node)
    }

    /// Returns the numbers of the replicas that satisfy `predicate`, in ascending order.
    pub fn replicas_where(&self, predicate: impl Fn(&SimReplica) -> bool) -> Vec<u64> {
        let replicas = lock(&self.replicas);
        let matching = replicas.iter().filter(|(_, replica)| predicate(replica));
        matching.map(|(number, _)| *number).collect()
    }

    /// Returns the numbers of all replicas that were ever added.
    pub fn all_replicas(&self) -> Vec<u64> {
        lock(&self.replicas).keys().copied().collect()
    }

    /// Returns the numbers of the replicas that are running, or will run again.
    pub fn unretired(&self) -> Vec<u64> {
        self.replicas_where(|replica| !replica.retired)
    }

    /// Returns all running instances, including paused ones.
    pub fn running(&self) -> Vec<Instance> {
        let replicas = lock(&self.replicas);
        let instances = replicas.iter().filter_map(|(number, replica)| {
            let cluster = replica.cluster.clone()?;
            Some(Instance { number: *number, node: replica.node, cluster })
        });
        instances.collect()
    }

    /// Returns the instance of a replica, if it is running.
    pub fn instance(&self, number: u64) -> Option<Instance> {
        self.running().into_iter().find(|instance| instance.number == number)
    }

    /// Returns a random running instance.
    pub fn random_instance(&self, rng: &mut Rng) -> Option<Instance> {
        choose(rng, self.running())
    }

    /// Returns the number of the leader with the highest term.
    pub fn leader(&self) -> Option<u64> {
        let mut leaders_by_term = BTreeMap::new();
        for Instance { number, cluster, .. } in self.running() {
            if let Ok(status) = cluster.status()
                && status.raft_state.is_leader()
            {
                leaders_by_term.insert(status.term, number);
            }
        }
        leaders_by_term.into_values().next_back()
    }

    /// Makes `call` on random replicas, each time after a pause, until it succeeds. Returns `None`
    /// if the run fails first.
    ///
    /// An attempt that fails or times out may still take effect, even after a later one.
    pub async fn retry<T, E, F>(&self, rng: &mut Rng, call: impl Fn(Store) -> F) -> Option<T>
    where
        F: Future<Output = Result<T, E>> + Send + 'static,
        T: Send + 'static,
        E: Send + 'static,
    {
        self.retry_on_cluster(rng, |cluster| Box::pin(call(cluster.store()))).await
    }

    /// Like [`retry`](Self::retry), for a call that a [`Store`] does not offer.
    pub async fn retry_on_cluster<T, E, F>(
        &self,
        rng: &mut Rng,
        call: impl Fn(Cluster) -> F,
    ) -> Option<T>
    where
        F: Future<Output = Result<T, E>> + Send + 'static,
        T: Send + 'static,
        E: Send + 'static,
    {
        while !self.has_failed() {
            tokio::time::sleep(Duration::from_millis(rng.below(RETRY_PAUSE_MAX_MILLIS))).await;
            let Some(instance) = self.random_instance(rng) else { continue };

            let attempt = call(instance.cluster.clone());
            if let Some(Ok(response)) = instance.run(CALL_DEADLINE, attempt).await {
                return Some(response);
            }
        }
        None
    }
}

/// Starting and stopping replicas.
impl Simulation {
    /// Starts a new instance of a replica, on the current contents of its disk.
    pub async fn start(&self, number: u64) -> Result<(), Error> {
        let node = self.with_replica(number, |replica| {
            replica.node += 1;
            replica.may_halt = false;
            replica.node
        });
        let config = self.with_replica(number, |replica| replica.config.clone());
        let disk = self.with_replica(number, |replica| replica.disk.clone());
        if self.plan.fills_disks {
            disk.set_size(SMALL_DISK_BYTES);
        }

        for _ in 0..LOCK_ATTEMPTS {
            let transport = Arc::new(self.listen(&self.address_of(number)));
            self.with_replica(number, |replica| replica.transport = Some(transport.clone()));

            let engine = Arc::new(SimEngine::on(&disk, self.plan.wal));
            let mut builder = Cluster::builder().config(config.clone());
            if let Some(bucket) = &self.plan.bucket {
                builder = builder.archive(bucket.archive());
            }
            let starting = builder.transport(transport).storage(engine).start();

            match simulation::on_node(node, starting).await {
                Ok(cluster) => {
                    self.trace.note(format!("n{number} started"));
                    self.with_replica(number, |replica| replica.cluster = Some(cluster));
                    return Ok(());
                }
                Err(Error::Storage(StorageError::Locked { .. })) => {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
                Err(error) => {
                    simulation::kill(node);
                    return Err(error);
                }
            }
        }

        simulation::kill(node);
        Err(Error::not_ready("its directory stays locked"))
    }

    /// Crashes a replica. `seed` determines which unsynced writes survive.
    pub async fn crash(&self, number: u64, seed: u64) {
        let cluster = self.with_replica(number, |replica| {
            replica.disk = replica.disk.crash(seed);
            replica.cluster.take()
        });
        self.kill_instance(number, self.node_of(number), cluster).await;
    }

    /// Crashes all running replicas, at the end of a run.
    pub async fn tear_down(&self) {
        for Instance { number, .. } in self.running() {
            self.crash(number, ANY_CRASH_SEED).await;
        }
    }

    /// Shuts a replica down gracefully.
    pub async fn stop(&self, number: u64) {
        let Some(instance) = self.instance(number) else { return };
        self.with_replica(number, |replica| replica.may_halt = true);

        let cluster = instance.cluster.clone();
        let shutdown = async move { cluster.shutdown().await };
        let result = instance.run(Duration::from_secs(30), shutdown).await;
        let is_clean = result.is_some_and(|result| result.is_ok());
        self.trace.note(format!("n{number} stops: {is_clean}"));

        // The operating system keeps running, so unsynced writes survive.
        let cluster = self.with_replica(number, |replica| {
            replica.disk = replica.disk.fork();
            replica.cluster.take()
        });
        self.kill_instance(number, instance.node, cluster).await;
    }

    /// Does what the operating system does when the process of a replica exits.
    async fn kill_instance(&self, number: u64, node: u64, cluster: Option<Cluster>) {
        self.with_replica(number, |replica| replica.paused = false);

        // A crashed replica does not close its own listener, and a client that still holds the
        // instance would keep it open.
        if let Some(transport) = self.with_replica(number, |replica| replica.transport.take()) {
            transport.close().await;
        }

        // `on_node` would wait forever on a paused node.
        simulation::resume(node);
        simulation::kill(node);
        simulation::on_node(node, async move { drop(cluster) }).await;

        // An aborted task is dropped only when the scheduler would run it next. The second kill
        // ends whatever was spawned on the node in the meantime.
        for _ in 0..3 {
            tokio::task::yield_now().await;
        }
        simulation::kill(node);
    }

    /// Marks a stopped replica as gone for good.
    pub fn retire(&self, number: u64) {
        self.with_replica(number, |replica| replica.retired = true);
    }

    /// Suspends all tasks of a replica.
    pub fn pause(&self, number: u64) {
        self.with_replica(number, |replica| replica.paused = true);
        simulation::pause(self.node_of(number));
    }

    pub fn resume(&self, number: u64) {
        self.with_replica(number, |replica| replica.paused = false);
        simulation::resume(self.node_of(number));
    }
}

/// Disks.
impl Simulation {
    /// Crashes a replica, if it is running, and replaces its disk with an empty one.
    pub async fn lose_disk(&self, number: u64) {
        self.crash(number, ANY_CRASH_SEED).await;

        self.with_replica(number, |replica| replica.disk = FaultyDisk::new());
        let _ = std::fs::remove_dir_all(self.directory_of(number));
    }

    /// Fills the empty disk of the replica `to` from a snapshot of the disk of the replica `from`.
    pub fn copy_disk(&self, from: u64, to: u64) {
        let source = self.directory_of(from);
        let target = self.directory_of(to);
        axon_testkit::copy_directory(&source, &target);

        let disk = self.with_replica(from, |replica| replica.disk.fork_directory(&source, &target));
        self.with_replica(to, |replica| replica.disk = disk);
    }

    /// Creates an empty cluster on the empty disk of a replica, like `axon-server init`.
    pub async fn create_cluster(&self, number: u64) -> Result<ClusterId, Error> {
        let config = self.with_replica(number, |replica| replica.config.clone());
        let disk = self.with_replica(number, |replica| replica.disk.clone());
        let engine = Arc::new(SimEngine::on(&disk, self.plan.wal));

        Cluster::builder().config(config).storage(engine).create_cluster().await
    }

    /// Creates a new cluster from a stopped replica, and returns the id of that cluster.
    pub async fn recover(&self, number: u64) -> Result<ClusterId, Error> {
        let directory = self.directory_of(number);
        let disk = self.with_replica(number, |replica| replica.disk.clone());
        let engine = Arc::new(SimEngine::on(&disk, self.plan.wal));

        let survey = Cluster::builder().storage(engine).survey(std::slice::from_ref(&directory))?;
        let lost = survey.cluster_id();
        let force = true;
        let recovered = survey.recover(lost, force).await?;

        // A recovery moves only the files on the real file system into their place.
        let swapped = disk.fork_directory(&directory.join("recovering"), &directory);
        self.with_replica(number, |replica| replica.disk = swapped);
        Ok(recovered.cluster_id)
    }
}

/// The network.
impl Simulation {
    /// Returns a transport that listens on `address`, which is no longer silent then.
    fn listen(&self, address: &str) -> TracedTransport {
        let inner = self.network.transport(address);

        // Silence is applied only to the links of known addresses, and this one may be new.
        if !lock(&self.links).silent.is_empty() {
            lock(&self.links).silent.remove(address);
            self.apply_link_faults();
        }
        TracedTransport { inner, dns: self.dns.clone(), trace: self.trace.clone() }
    }

    /// Makes `address` drop all traffic, without an error, until a replica listens there again.
    pub fn silence(&self, address: String) {
        lock(&self.links).silent.insert(address);
        self.apply_link_faults();
    }

    /// Sets the faults that every link has, in addition to cuts.
    pub fn set_link_faults(&self, base: Faults) {
        lock(&self.links).base = base;
        self.apply_link_faults();
    }

    /// Replaces the previous cuts with `cuts`.
    pub fn cut_links(&self, cuts: Cuts) {
        lock(&self.links).cuts = cuts;
        self.apply_link_faults();
    }

    pub fn has_cuts(&self) -> bool {
        !lock(&self.links).cuts.is_empty()
    }

    /// Ends all cuts, and returns all links to the delays and losses of the plan.
    pub fn heal_network(&self) {
        self.cut_links(Cuts::new());
        self.set_link_faults(self.plan.network);
    }

    fn apply_link_faults(&self) {
        let links = lock(&self.links);
        self.network.set_all_faults(links.base);

        for ((from, to), (cut, scope)) in &links.cuts {
            let faults = Faults { cut: Some(*cut), scope: *scope, ..links.base };
            self.network.set_faults(&self.address_of(*from), &self.address_of(*to), faults);
        }
        for address in &links.silent {
            self.network.isolate(address, Some(Cut::Stall));
        }
    }
}
