//! The environment of a script: replicas by number, on one network, each with a disk that outlives it.
//!
//! Replica `n` is named `node<n>` unless the script says otherwise, listens on `n<n>`, and has its own
//! directory: a replica that takes the name of another one starts with an empty directory. The running
//! replica with the lowest number campaigns first: each replica has longer election timeouts than the
//! previous one, and every campaign begins after all leases have expired. So scripts know which replica wins.

use super::engine::TrackingEngine;
use axon_core::config::{History, Origin, Promotion};
use axon_core::internals::runtime::{self, simulation};
use axon_core::internals::tamper;
use axon_core::internals::transport::memory::{Cut, MemNetwork};
use axon_core::status::Status;
use axon_core::storage::Table;
use axon_core::{Builder, Cluster, Config, Error};
use axon_testkit::{copy_directory, fill};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use tempfile::TempDir;
use tokio::task::JoinHandle;

/// The time limit of a command, in simulated time.
pub const DEADLINE: Duration = Duration::from_mins(1);

/// Replicas and their network.
#[derive(Default)]
pub struct ScriptCluster {
    pub network: MemNetwork,
    pub replicas: BTreeMap<u64, ScriptReplica>,
    /// Commands in progress, oldest first.
    pub begun: VecDeque<JoinHandle<String>>,
    /// Puts that continue while other commands run, until the flag is set.
    pub load: Option<(JoinHandle<String>, Arc<AtomicBool>)>,
    /// How much history new replicas retain.
    pub history: History,
    /// After how many revisions new replicas compare their states; 0: the default.
    pub compare_revisions: u64,
    /// The number of voters of the cluster.
    pub voters: Option<usize>,
    /// After how long new replicas remove a member that is unreachable.
    pub remove_after: Option<Duration>,
    /// Whether the checkpoints of new replicas count as too large to be scrubbed when they are
    /// opened.
    pub large: bool,
    engine: Arc<TrackingEngine>,
    /// The parent of the replicas' directories; `None` if they are in memory.
    disks: Option<TempDir>,
    /// The settings of every replica so far, for restarts.
    settings: BTreeMap<u64, Config>,
}

/// A running replica.
#[derive(Clone)]
pub struct ScriptReplica {
    pub number: u64,
    pub cluster: Cluster,
}

impl ScriptReplica {
    /// Runs `future` as part of the replica: it ends when the replica is killed.
    pub async fn run<F: Future>(&self, future: F) -> F::Output {
        simulation::on_node(self.number, future).await
    }

    pub fn status(&self) -> Option<Status> {
        self.cluster.status().ok()
    }
}

/// Returns the address of the replica `number`.
pub fn address(number: u64) -> String {
    format!("n{number}")
}

/// How a replica is started.
pub struct StartOptions {
    pub number: u64,
    pub name: String,
    pub origin: Origin,
    pub promotion: Promotion,
    /// It may replace a silent member with its name.
    pub replace: bool,
}

impl ScriptCluster {
    /// Gives new replicas directories on the real disk.
    pub fn use_disks(&mut self) {
        self.disks = Some(tempfile::tempdir().unwrap());
    }

    pub fn replica(&self, number: u64) -> &ScriptReplica {
        self.replicas.get(&number).unwrap_or_else(|| panic!("replica {number} is not running"))
    }

    /// Returns the running replica with the lowest number.
    pub fn first(&self) -> &ScriptReplica {
        self.replicas.values().next().expect("a replica is running")
    }

    pub async fn start(&mut self, start: StartOptions) -> Result<(), Error> {
        let StartOptions { number, name, origin, promotion, replace } = start;
        let shortest = Duration::from_millis(400 + 150 * number);
        let config = fill!(Config {
            data_dir: self.disks.as_ref().map(|disks| disks.path().join(address(number))),
            in_memory: self.disks.is_none(),
            name,
            listen: Some(address(number)),
            origin,
            promotion,
            replace,
            history: self.history,
            remove_after: self.remove_after,
            voters: self.voters,
            compare_revisions: match self.compare_revisions {
                0 => Config::default().compare_revisions,
                revisions => revisions,
            },
            scrub_bytes_max: if self.large { 0 } else { Config::default().scrub_bytes_max },
            election_timeout_min: shortest,
            election_timeout_max: shortest + Duration::from_millis(50)
        });
        let creates = matches!(config.origin, Origin::Init(_)) && config.data_dir.is_some();
        self.settings.insert(number, config);
        if creates {
            simulation::on_node(number, self.builder(number).create_cluster()).await?;
        }
        self.restart(number).await
    }

    fn builder(&self, number: u64) -> Builder {
        let config = self.settings[&number].clone();
        let transport = Arc::new(self.network.transport(&address(number)));
        let mut builder = Cluster::builder().transport(transport);
        if config.data_dir.is_some() {
            builder = builder.storage(self.engine.clone());
        }
        builder.config(config)
    }

    pub async fn restart(&mut self, number: u64) -> Result<(), Error> {
        let starting = self.builder(number).start();
        let cluster = simulation::on_node(number, starting).await?;
        self.replicas.insert(number, ScriptReplica { number, cluster });
        Ok(())
    }

    /// Removes the name of the temporary directory from `text`.
    pub fn without_directory(&self, text: &str) -> String {
        let directory = self.disks.as_ref().map(|disks| format!("{}/", disks.path().display()));
        directory.map_or_else(|| text.to_owned(), |directory| text.replace(&directory, ""))
    }

    /// Copies the directory of a stopped replica for the replica `to`, which gets the same name.
    pub fn copy(&mut self, from: u64, to: u64) {
        let original = self.settings[&from].clone();
        let directory = original.data_dir.clone().expect("the replica has a disk");
        let copy = directory.with_file_name(address(to));
        copy_directory(&directory, &copy);
        let listen = Some(address(to));
        self.settings.insert(to, fill!(Config { data_dir: Some(copy), listen, ..original }));
    }

    /// Replaces the directory of a stopped replica by one that [`copy`](Self::copy) has made.
    pub fn roll_back(&self, number: u64, copy: u64) {
        let directory = |number| self.settings[&number].data_dir.clone().expect("it has a disk");
        std::fs::remove_dir_all(directory(number)).unwrap();
        std::fs::rename(directory(copy), directory(number)).unwrap();
    }

    /// Changes a row of a replica's checkpoint so that only the hash of its state reveals it.
    pub fn damage(&self, number: u64, key: &str, bit: u8) {
        let directory = self.settings[&number].data_dir.clone().expect("the replica has a disk");
        let store = self.engine.state_in(&directory).expect("its state is open");
        assert!(
            tamper(&*store, Table::Kv, key.as_bytes(), bit).unwrap(),
            "the checkpoint holds {key}"
        );
        self.replica(number).cluster.evict(key.as_bytes());
    }

    /// Kills a replica.
    pub async fn kill(&mut self, number: u64) {
        self.replicas.remove(&number).unwrap_or_else(|| panic!("replica {number} is not running"));
        simulation::kill(number);
        // An aborted task is dropped only when the scheduler would run it next.
        tokio::task::yield_now().await;
    }

    /// Starts `work` on a replica; it continues while other commands run.
    pub fn begin(&mut self, number: u64, work: impl Future<Output = String> + Send + 'static) {
        let replica = self.replica(number).clone();
        let task = runtime::spawn(async move { replica.run(work).await });
        self.begun.push_back(task);
    }

    /// Cuts all links between the groups.
    pub fn partition(&self, groups: &[Vec<u64>]) {
        for (at, group) in groups.iter().enumerate() {
            for other in groups[at + 1..].iter().flatten() {
                for one in group {
                    self.network.cut(&address(*one), &address(*other), Some(Cut::Stall));
                }
            }
        }
    }

    /// Breaks the open channels between two replicas, without changing the links.
    pub fn reset(&self, one: u64, other: u64) {
        let (one, other) = (address(one), address(other));
        let links = [(&one, &other), (&other, &one)];
        let faults = links.map(|(from, to)| self.network.faults(from, to));
        self.network.cut(&one, &other, Some(Cut::Break));
        for ((from, to), faults) in links.into_iter().zip(faults) {
            self.network.set_faults(from, to, faults);
        }
    }
}

/// Waits until `condition` holds.
pub async fn until<T>(location: &str, mut condition: impl FnMut() -> Result<T, String>) -> T {
    let found = axon_testkit::try_until(location, DEADLINE, async || condition().map(Some)).await;
    found.unwrap_or_else(|error| panic!("{error}"))
}
