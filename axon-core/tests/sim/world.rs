//! The environment of a run: replicas by number, their disks, and the network between them.
//!
//! Replica `n` is named `node<n>` and listens on `n<n>`. Each start creates a new instance, a simulated node
//! of its own: everything that an earlier instance left running dies with it, and its disk no longer accepts
//! calls. Numbers are not reused: a replica that lost its disk for good comes back as a new replica with a
//! new number.
//!
//! The small files with a replica's identity are on the real file system and survive every crash.

use crate::engine::SimEngine;
use crate::filler::DISK_BYTES;
use crate::plan::Plan;
use crate::trace::Trace;
use crate::wire::Traced;
use axon_core::config::{Origin, Promotion, Secret};
use axon_core::internals::Rng;
use axon_core::internals::runtime::{self, simulation};
use axon_core::internals::transport::memory::{Cut, Faults, MemNetwork, Scope};
use axon_core::status::{Metrics, Status};
use axon_core::storage::StorageError;
use axon_core::testing::FaultyDisk;
use axon_core::transport::Transport;
use axon_core::{Cluster, Config, Error, NodeId, Store};
use axon_testkit::fill;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tempfile::TempDir;
use tokio::sync::oneshot;

/// The maximum number of instances of a replica.
const INSTANCES_MAX: u64 = 1_000;
/// How often to retry while a previous instance still holds the lock on the directory.
const LOCK_ATTEMPTS: usize = 50;
/// How long a repeated call waits for an answer, and the longest pause before it.
const CALL_DEADLINE: Duration = Duration::from_secs(6);
const PAUSE_MAX_MILLIS: u64 = 1_200;

/// Only because users require one: the network in memory ignores it.
static SECRET: LazyLock<Secret> = LazyLock::new(|| Secret::new("86a3f7d0c1e95b24").unwrap());

/// The first failed check of a run.
#[derive(Debug, Clone)]
pub struct Failure {
    /// The name of the check.
    pub check: &'static str,
    pub text: String,
}

pub struct World {
    pub plan: Plan,
    pub trace: Trace,
    network: MemNetwork,
    replicas: Mutex<BTreeMap<u64, Replica>>,
    links: Mutex<Links>,
    failure: Mutex<Option<Failure>>,
    /// Membership changes in progress.
    pub changes: AtomicUsize,
    root: TempDir,
}

/// A replica, running or not.
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub struct Replica {
    pub config: Config,
    pub disk: FaultyDisk,
    /// The simulated node of its current or last instance.
    pub instance: u64,
    /// `None` while it is stopped.
    pub cluster: Option<Cluster>,
    /// The transport of its current instance.
    transport: Option<Arc<Traced>>,
    pub paused: bool,
    /// It was stopped, or its disk was made to fail: it may halt.
    pub may_halt: bool,
    /// Its data was damaged: it may fail to start.
    pub corrupted: bool,
    /// Its id, once known.
    pub id: Option<NodeId>,
    /// Its removal was requested, with or without success.
    pub leaving: bool,
    /// It is not started again.
    pub retired: bool,
}

/// A running instance of a replica.
#[derive(Clone)]
pub struct Instance {
    pub number: u64,
    pub node: u64,
    pub cluster: Cluster,
}

impl Instance {
    /// Runs `future` as a task of the replica, which ends with it. Returns `None` if the replica crashed, or
    /// after `deadline`.
    pub async fn run<F>(&self, deadline: Duration, future: F) -> Option<F::Output>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        let (done, output) = oneshot::channel();
        let working = async move {
            let _ = done.send(future.await);
        };
        let starting = async move { runtime::spawn(working).abort_handle() };
        let task = simulation::on_node(self.node, starting).await;
        let output = tokio::time::timeout(deadline, output).await;
        task.abort();
        output.ok()?.ok()
    }
}

#[derive(Default)]
struct Links {
    base: Faults,
    cuts: BTreeMap<(u64, u64), (Cut, Scope)>,
}

pub fn address(number: u64) -> String {
    format!("n{number}")
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Creates a directory, in memory if possible: every start syncs some small files.
fn root() -> TempDir {
    let memory = Path::new("/dev/shm");
    let made = if memory.is_dir() { tempfile::tempdir_in(memory) } else { tempfile::tempdir() };
    made.unwrap()
}

impl World {
    pub fn new(plan: Plan) -> Arc<Self> {
        simulation::set_shrink(plan.shrink);

        let root = root();
        Arc::new(Self {
            plan,
            trace: Trace::new(&root.path().display().to_string()),
            network: MemNetwork::new(),
            replicas: Mutex::default(),
            links: Mutex::default(),
            failure: Mutex::default(),
            changes: AtomicUsize::new(0),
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
            *failure = Some(Failure { check, text });
        }
    }

    /// Adds to the trace how far each replica has come, and what its disk holds.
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

            let disk = self.with(number, |replica| replica.disk.clone());
            let describe = |path: PathBuf| {
                let kib = disk.contents(&path).map_or(0, |bytes| bytes.len() >> 10);
                format!("{} {kib}", path.file_name().unwrap().display())
            };
            let files: Vec<_> = disk.paths().into_iter().map(describe).collect();
            self.trace.note(format!("n{number}: files in KiB: {}", files.join(", ")));
        }
    }

    pub fn failure(&self) -> Option<Failure> {
        lock(&self.failure).clone()
    }

    pub fn has_failed(&self) -> bool {
        lock(&self.failure).is_some()
    }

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
        let replica = Replica {
            config,
            disk: FaultyDisk::new(),
            instance: number * INSTANCES_MAX,
            cluster: None,
            transport: None,
            paused: false,
            may_halt: false,
            corrupted: false,
            id: (number == 1).then_some(NodeId(1)),
            leaving: false,
            retired: false,
        };
        lock(&self.replicas).insert(number, replica);
    }

    /// Calls `act` with a replica.
    pub fn with<T>(&self, number: u64, act: impl FnOnce(&mut Replica) -> T) -> T {
        act(lock(&self.replicas).get_mut(&number).expect("the replica exists"))
    }

    /// Returns the numbers of the replicas for which `is` holds, in order.
    pub fn numbers(&self, is: impl Fn(&Replica) -> bool) -> Vec<u64> {
        let replicas = lock(&self.replicas);
        replicas.iter().filter(|(_, replica)| is(replica)).map(|(number, _)| *number).collect()
    }

    /// Returns all running instances, including paused ones.
    pub fn running(&self) -> Vec<Instance> {
        let replicas = lock(&self.replicas);
        let instances = replicas.iter().filter_map(|(number, replica)| {
            let cluster = replica.cluster.clone()?;
            Some(Instance { number: *number, node: replica.instance, cluster })
        });
        instances.collect()
    }

    /// Returns a random running instance.
    pub fn pick(&self, rng: &mut Rng) -> Option<Instance> {
        let mut instances = self.running();
        let count = instances.len() as u64;
        (count > 0).then(|| instances.swap_remove(rng.below(count) as usize))
    }

    /// Makes a call on random replicas, each time after a pause, until one succeeds; `None` if the run
    /// has failed.
    pub async fn until_answered<T, E, F>(
        &self,
        rng: &mut Rng,
        call: impl Fn(Store) -> F,
    ) -> Option<T>
    where
        F: Future<Output = Result<T, E>> + Send + 'static,
        T: Send + 'static,
        E: Send + 'static,
    {
        self.until_answered_by_cluster(rng, |cluster| Box::pin(call(cluster.store()))).await
    }

    /// Like [`until_answered`](Self::until_answered), for a call that a [`Store`] does not offer.
    pub async fn until_answered_by_cluster<T, E, F>(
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
            tokio::time::sleep(Duration::from_millis(rng.below(PAUSE_MAX_MILLIS))).await;
            let Some(instance) = self.pick(rng) else { continue };

            if let Some(Ok(answer)) =
                instance.run(CALL_DEADLINE, call(instance.cluster.clone())).await
            {
                return Some(answer);
            }
        }
        None
    }

    pub fn instance(&self, number: u64) -> Option<Instance> {
        self.running().into_iter().find(|instance| instance.number == number)
    }

    /// Returns the leader of the highest term.
    pub fn leader(&self) -> Option<u64> {
        let leads = |instance: &Instance| {
            let status = instance.cluster.status().ok()?;
            status.raft_state.is_leader().then_some((status.term, instance.number))
        };
        self.running().iter().filter_map(leads).max().map(|(_, number)| number)
    }

    /// Starts a replica with the current contents of its disk.
    pub async fn start(&self, number: u64) -> Result<(), Error> {
        let (config, disk, node) = self.with(number, |replica| {
            replica.instance += 1;
            replica.may_halt = false;
            (replica.config.clone(), replica.disk.clone(), replica.instance)
        });
        if self.plan.fills_disks {
            disk.set_size(DISK_BYTES);
        }

        for _ in 0..LOCK_ATTEMPTS {
            let inner = self.network.transport(&address(number));
            let transport = Arc::new(Traced { inner, trace: self.trace.clone() });
            self.with(number, |replica| replica.transport = Some(transport.clone()));
            let engine = Arc::new(SimEngine::on(&disk, self.plan.wal));
            let mut builder = Cluster::builder().config(config.clone());
            if let Some(bucket) = &self.plan.bucket {
                builder = builder.archive(bucket.archive());
            }
            let starting = builder.transport(transport).storage(engine).start();
            match simulation::on_node(node, starting).await {
                Ok(cluster) => {
                    self.trace.note(format!("n{number} started"));
                    self.with(number, |replica| replica.cluster = Some(cluster));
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
        Err(Error::NotReady { reason: "its directory stays locked".into() })
    }

    /// Crashes a replica; `seed` determines which unsynced writes survive.
    pub async fn crash(&self, number: u64, seed: u64) {
        let (node, cluster) = self.with(number, |replica| {
            replica.disk = replica.disk.crash(seed);
            (replica.instance, replica.cluster.take())
        });
        self.end(number, node, cluster).await;
    }

    /// Crashes a replica, if it runs, and replaces its disk by an empty one.
    pub async fn lose_disk(&self, number: u64) {
        self.crash(number, 0).await;
        let directory = self.with(number, |replica| {
            replica.disk = FaultyDisk::new();
            replica.config.data_dir.clone()
        });
        let _ = std::fs::remove_dir_all(directory.unwrap());
    }

    /// Shuts a replica down.
    pub async fn stop(&self, number: u64) {
        let Some(instance) = self.instance(number) else { return };
        self.with(number, |replica| replica.may_halt = true);
        let cluster = instance.cluster.clone();
        let stopping = async move { cluster.shutdown().await };
        let stopped = instance.run(Duration::from_secs(30), stopping).await;
        self.trace.note(format!("n{number} stops: {}", stopped.is_some_and(|end| end.is_ok())));
        // The operating system keeps running, so unsynced writes survive.
        let cluster = self.with(number, |replica| {
            replica.disk = replica.disk.fork();
            replica.cluster.take()
        });
        self.end(number, instance.node, cluster).await;
    }

    async fn end(&self, number: u64, node: u64, cluster: Option<Cluster>) {
        self.with(number, |replica| replica.paused = false);
        // The operating system closes the listener, even if a client still holds the instance.
        if let Some(transport) = self.with(number, |replica| replica.transport.take()) {
            transport.close().await;
        }
        simulation::resume(node);
        simulation::kill(node);
        simulation::on_node(node, async move { drop(cluster) }).await;
        // An aborted task is dropped only when the scheduler would run it next.
        for _ in 0..3 {
            tokio::task::yield_now().await;
        }
        simulation::kill(node);
    }

    pub fn pause(&self, number: u64, paused: bool) {
        let node = self.with(number, |replica| {
            replica.paused = paused;
            replica.instance
        });
        if paused { simulation::pause(node) } else { simulation::resume(node) }
    }

    /// Sets the faults of every link, in addition to cuts.
    pub fn set_link_faults(&self, base: Faults) {
        lock(&self.links).base = base;
        self.connect();
    }

    /// Cuts links, each in one direction. Replaces the previous cuts.
    pub fn cut(&self, cuts: BTreeMap<(u64, u64), Cut>) {
        self.cut_partly(cuts.into_iter().map(|(link, cut)| (link, (cut, Scope::All))).collect());
    }

    /// Like [`cut`](Self::cut), for some channels or frames of each link.
    pub fn cut_partly(&self, cuts: BTreeMap<(u64, u64), (Cut, Scope)>) {
        lock(&self.links).cuts = cuts;
        self.connect();
    }

    pub fn is_cut(&self) -> bool {
        !lock(&self.links).cuts.is_empty()
    }

    fn connect(&self) {
        let links = lock(&self.links);
        self.network.set_all_faults(links.base);
        for ((from, to), (cut, scope)) in &links.cuts {
            let faults = Faults { cut: Some(*cut), scope: *scope, ..links.base };
            self.network.set_faults(&address(*from), &address(*to), faults);
        }
    }
}
