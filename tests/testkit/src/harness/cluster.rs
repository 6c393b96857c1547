//! A cluster of `axon-server` processes.

use super::http::{Call, HttpPool, SECRET};
use super::ledger::PutLedger;
use super::mount::Mount;
use super::network::Network;
use super::node::Node;
use super::relay::Relay;
use super::{Check, WAIT_MAX, clocks};
use crate::{ensure, ports, try_until};
use hyper::Method;
use rustix::process::Signal;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Write;
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tempfile::TempDir;

/// The number of nodes that a cluster starts with.
pub const NODES: usize = 3;
/// The node whose disk can be filled.
pub const SMALL_DISK: usize = 2;
/// The size of that disk, which is enough for the segments of the log.
pub const SMALL_DISK_MIB: usize = 512;

/// How a cluster is set up.
#[derive(Debug, Clone, Default)]
pub struct Setup {
    /// Additional arguments of each node.
    pub args: Vec<String>,
    /// The command that the command line of each node is appended to, such as `env`.
    pub prefix: Vec<String>,
    /// Puts the nodes on a [`Network`] with this number, instead of the loopback interface.
    pub network: Option<u8>,
    /// The library that gives each node a wall clock of its own.
    pub clocks: Option<PathBuf>,
    /// Whether the node [`SMALL_DISK`] has a small disk of its own.
    pub small_disk: bool,
    /// Gives each node a disk of its own, with this size in MiB.
    pub disk_mib: Option<usize>,
    /// Makes the nodes reach each other through relays, with this initial round-trip time.
    pub round_trip: Option<Duration>,
    /// The bearer token that the harness sends, for nodes that require one.
    pub token: Option<String>,
}

impl Setup {
    /// Returns the default setup with additional arguments for each node.
    pub fn with_args(args: &[&str]) -> Self {
        Self { args: args.iter().map(|arg| (*arg).to_owned()).collect(), ..Self::default() }
    }
}

/// A running cluster. Dropping it kills the processes, then removes disk, network and data.
pub struct Cluster {
    pub http: HttpPool,
    pub nodes: Vec<Node>,
    pub small_disk: Option<Mount>,
    pub disks: Vec<Mount>,
    pub network: Option<Network>,
    relays: Vec<Relay>,
    binary: PathBuf,
    directory: TempDir,
}

impl Cluster {
    /// Starts a cluster with its data under `parent`, and waits until all nodes are voters and
    /// ready.
    pub async fn start(binary: &Path, parent: &Path, setup: &Setup) -> Check<Self> {
        let mut cluster = Self::prepare(binary, parent, setup)?;
        cluster.describe_nodes(setup)?;
        cluster.mount_disks(setup)?;

        // The first node creates the cluster, and the others join one at a time.
        cluster.nodes[0].init().await?;
        for node in 0..NODES {
            cluster.start_node(node)?;
            cluster.until_member(node).await?;
        }
        cluster.until_ready().await?;
        Ok(cluster)
    }

    /// Creates the directory, the clocks and the network of a cluster that has no nodes yet.
    fn prepare(binary: &Path, parent: &Path, setup: &Setup) -> Check<Self> {
        let directory = tempfile::Builder::new().prefix("axon-cluster-").tempdir_in(parent);
        let directory = directory.map_err(|error| format!("{}: {error}", parent.display()))?;
        let root = directory.path();

        let mut binary = binary.to_owned();
        if let Some(library) = &setup.clocks {
            for node in 0..NODES {
                clocks::set(root, &node_name(node), 0)?;
            }
            binary = clocks::wrap(library, &binary, root)?;
        }

        let mut network = None;
        if let Some(number) = setup.network {
            network = Some(Network::open(NODES, number)?);
            write_secret(&root.join("secret"))?;
        }

        let mut http = HttpPool::default();
        http.token.clone_from(&setup.token);

        Ok(Self {
            http,
            nodes: Vec::new(),
            small_disk: None,
            disks: Vec::new(),
            network,
            relays: Vec::new(),
            binary,
            directory,
        })
    }

    /// Describes the initial nodes, and starts their relays.
    fn describe_nodes(&mut self, setup: &Setup) -> Check {
        // The extra ports are for `add_node`.
        let base = ports::find(NODES + 1)?;
        for at in 0..NODES {
            let mut node = self.describe(at, base + at as u16 * ports::STEP, &setup.args);
            node.prefix.extend(setup.prefix.iter().map(Into::into));
            if setup.round_trip.is_some() {
                self.relays.push(node.relay()?);
            }
            self.nodes.push(node);
        }

        self.set_round_trip(setup.round_trip.unwrap_or_default());
        Ok(())
    }

    fn mount_disks(&mut self, setup: &Setup) -> Check {
        if setup.small_disk {
            self.small_disk = Some(mount_disk(&self.nodes[SMALL_DISK], SMALL_DISK_MIB)?);
        }
        if let Some(mib) = setup.disk_mib {
            for node in &self.nodes {
                self.disks.push(mount_disk(node, mib)?);
            }
        }
        Ok(())
    }

    fn describe(&self, at: usize, port: u16, args: &[String]) -> Node {
        let mut node = Node::new(&self.binary, self.root(), &node_name(at), port);
        node.args = args.iter().map(Into::into).collect();
        if let Some(network) = &self.network {
            node.host = network.address(at);
            node.prefix = network.enter(at);
            node.args.push("--insecure".into());
            node.args.extend(["--secret-file".into(), self.root().join("secret").into()]);
        }
        node
    }

    /// Starts one more node, which joins the others, and waits until it is a voter.
    pub async fn add_node(&mut self) -> Check {
        let at = self.nodes.len();
        let port = self.nodes[at - 1].port + ports::STEP;
        self.nodes.push(self.describe(at, port, &[]));
        self.start_node(at)?;

        self.change_settings(&json!({ "voters": self.nodes.len() })).await?;
        self.until_ready().await
    }

    /// Changes cluster settings. `changes` is the body of a `PATCH /v1/settings` request.
    pub async fn change_settings(&self, changes: &Value) -> Check {
        let call = Call::json(Method::PATCH, "/v1/settings", changes);
        self.http.write(self.nodes[0].address(), &call).await.map(drop)
    }

    /// Sets the round trip between the nodes, if they have [relays](Setup::round_trip).
    pub fn set_round_trip(&self, round_trip: Duration) {
        for relay in &self.relays {
            relay.set_round_trip(round_trip);
        }
    }

    /// Returns the directory of the data and the output of all nodes.
    pub fn root(&self) -> &Path {
        self.directory.path()
    }

    /// Keeps the directory when the cluster is dropped.
    pub fn keep(&mut self) {
        self.directory.disable_cleanup(true);
        println!("kept: {}", self.root().display());
    }

    /// Returns the address of each node's API.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(Node::address).collect()
    }

    /// Starts a node's process. A node with an empty directory joins the others.
    pub fn start_node(&mut self, node: usize) -> Check {
        let others = self.nodes.iter().enumerate().filter(|(at, _)| *at != node);
        let others: Vec<SocketAddr> = others.map(|(_, other)| other.peer_address()).collect();
        self.nodes[node].start(&others)
    }

    /// Starts every node that does not run.
    pub fn start_all(&mut self) -> Check {
        for node in 0..self.nodes.len() {
            if self.nodes[node].pid().is_none() {
                self.start_node(node)?;
            }
        }
        Ok(())
    }

    /// Kills a node's process.
    pub async fn kill(&mut self, node: usize) -> Check {
        self.nodes[node].end(Signal::KILL).await
    }

    /// Removes the data of a node that does not run.
    pub fn wipe(&self, node: usize) -> Check {
        let directory = &self.nodes[node].directory;
        let failed = |error: std::io::Error| format!("{}: {error}", directory.display());
        for entry in fs::read_dir(directory).map_err(failed)? {
            let path = entry.map_err(failed)?.path();
            if path.is_dir() {
                fs::remove_dir_all(path).map_err(failed)?;
            } else {
                fs::remove_file(path).map_err(failed)?;
            }
        }
        Ok(())
    }

    /// Returns a node's `/v1/status`.
    pub async fn status(&self, node: usize) -> Check<Value> {
        let call = Call::new(Method::GET, "/v1/status").wait_max(Duration::from_secs(1));
        let answer = self.http.send(self.nodes[node].address(), call).await?;
        ensure!(answer.status == 200, "GET /v1/status: {}", answer.brief());
        answer.try_json()
    }

    /// Returns a number in a node's status.
    pub async fn status_number(&self, node: usize, field: &str) -> Check<u64> {
        let status = self.status(node).await?;
        status[field].as_u64().ok_or_else(|| format!("no {field} in {status}"))
    }

    /// Returns the leader, if any. A deposed leader may still claim the role, so the latest term
    /// wins.
    pub async fn leader(&self) -> Option<usize> {
        let mut leader = None;
        for node in 0..self.nodes.len() {
            if let Ok(status) = self.status(node).await
                && status["raft_state"] == "leader"
            {
                leader = leader.max(status["term"].as_u64().map(|term| (term, node)));
            }
        }
        leader.map(|(_, node)| node)
    }

    /// Waits for a leader.
    pub async fn until_leader(&self) -> Check<usize> {
        try_until("a node is the leader", WAIT_MAX, async || Ok(self.leader().await)).await
    }

    /// Waits until `node` knows that it is a member.
    async fn until_member(&self, node: usize) -> Check {
        try_until(&format!("node{} is a member", node + 1), WAIT_MAX, async || {
            let status = self.status(node).await?;
            let is_member = status["membership"].as_str().is_some_and(|role| role != "none");
            Ok(is_member.then_some(()))
        })
        .await
    }

    /// Waits until each node knows all nodes as voters.
    async fn until_all_vote(&self) -> Check {
        let count = self.nodes.len();
        try_until(&format!("{count} nodes are voters"), WAIT_MAX, async || {
            for node in 0..count {
                let status = self.status(node).await?;
                let voters = status["voters"].as_array().map_or(0, Vec::len);
                ensure!(voters == count, "node{} knows {voters} voters", node + 1);
            }
            Ok(Some(()))
        })
        .await
    }

    /// Waits until every node is a voter and ready.
    pub async fn until_ready(&self) -> Check {
        self.until_all_vote().await?;
        try_until("every node is ready", WAIT_MAX, async || {
            for node in &self.nodes {
                let ready = Call::new(Method::GET, "/readyz");
                let answer = self.http.send(node.address(), ready).await?;
                ensure!(answer.status == 200, "{}: {}", node.name, answer.brief());
            }
            Ok(Some(()))
        })
        .await
    }

    /// Waits until every node has applied what is committed now.
    pub async fn until_caught_up(&self) -> Check {
        let mut committed = 0;
        for node in 0..self.nodes.len() {
            committed = committed.max(self.status_number(node, "committed_index").await?);
        }

        try_until("every node has caught up", WAIT_MAX, async || {
            for node in 0..self.nodes.len() {
                let applied = self.status_number(node, "applied_index").await?;
                ensure!(applied >= committed, "node{} has applied {applied}", node + 1);
            }
            Ok(Some(()))
        })
        .await
    }

    /// Waits until every node holds all acknowledged puts of `ledger`, and nothing that was never
    /// sent.
    pub async fn until_complete(&self, ledger: &PutLedger) -> Check {
        try_until("every node holds every pair", WAIT_MAX, async || {
            for node in &self.nodes {
                let pairs = self.http.dump(node.address()).await?;
                ledger.check_complete(&pairs).map_err(|error| format!("{} {error}", node.name))?;
            }
            Ok(Some(()))
        })
        .await
    }

    /// Waits until all nodes have applied the same log index, and returns a sentence about it.
    ///
    /// Fails at once if two nodes report different state hashes for any one index.
    pub async fn until_equal(&self) -> Check<String> {
        // For each log index, the first node that was seen there, and its state hash.
        let mut first_seen: BTreeMap<u64, (String, String)> = BTreeMap::new();

        // The probe's own error means "not yet", so a difference is returned as its value.
        try_until("every node has applied the same log index", WAIT_MAX, async || {
            let mut positions = BTreeSet::new();
            for (at, node) in self.nodes.iter().enumerate() {
                let status = self.status(at).await?;
                let index = status["applied_index"].as_u64().ok_or("no log index in a status")?;
                let hash = status["state_hash"].as_str().ok_or("no state hash in a status")?;

                let (other, expected) =
                    first_seen.entry(index).or_insert_with(|| (node.name.clone(), hash.to_owned()));
                if expected != hash {
                    let what =
                        format!("{other} has the state hash {expected}, {} {hash}", node.name);
                    return Ok(Some(Err(format!("at log index {index} {what}"))));
                }
                positions.insert((index, hash.to_owned()));
            }

            match positions.pop_first() {
                Some((index, hash)) if positions.is_empty() => {
                    Ok(Some(Ok(format!("equal state hashes {hash:.8} at log index {index}"))))
                }
                _ => Ok(None),
            }
        })
        .await?
    }

    /// Stops one node after the other with `SIGTERM`.
    pub async fn stop(mut self) -> Check {
        for node in &mut self.nodes {
            if node.pid().is_some() {
                node.end(Signal::TERM).await?;
            }
        }
        Ok(())
    }
}

/// Returns the name of the node at index `at`.
fn node_name(at: usize) -> String {
    format!("node{}", at + 1)
}

/// Creates the directory of `node` as a file system of its own.
fn mount_disk(node: &Node, mib: usize) -> Check<Mount> {
    let directory = &node.directory;
    fs::create_dir(directory).map_err(|error| format!("{}: {error}", directory.display()))?;
    Mount::over(directory, mib)
}

/// Writes the secret of a cluster whose nodes listen on a network.
pub fn write_secret(path: &Path) -> Check {
    write_private(path, SECRET)
}

/// Writes a file that only its owner can read.
pub fn write_private(path: &Path, text: &str) -> Check {
    let file = fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    let written = file.and_then(|mut file| file.write_all(text.as_bytes()));
    written.map_err(|error| format!("{}: {error}", path.display()))
}
