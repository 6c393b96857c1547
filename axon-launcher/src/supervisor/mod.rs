//! Runs the nodes of the manifest, one task each.
//!
//! `axon-server run` never creates a cluster: a node that is not a member keeps sending join
//! requests to the others. So the first start of a node needs no other command line than later
//! ones. Elections, promotions and repairs are the cluster's own work.
//!
//! A [`node`] task runs the state machine of [`lifecycle`] on a [`process`], probes it with the
//! [`client`], and publishes a [`view`]. [`first_start`] creates the cluster, and [`secret`] the
//! files that its nodes share.

pub mod client;
pub mod first_start;
pub mod lifecycle;
pub mod node;
pub mod process;
pub mod secret;
pub mod view;

use crate::data_dir::LauncherDir;
use crate::data_dir::logs::follow::NodeLog;
use crate::data_dir::manifest::{Decommission, Desired, Manifest, NodeName, NodeSpec};
use crate::data_dir::manifest_store::ManifestStore;
use crate::error::ControlError;
use axon_core::status::{Membership, Status};
use axon_dashboard::events::EventLog;
use client::NodeClient;
use futures_util::future::join_all;
use hyper::Method;
use node::{MakeLaunch, NodeHandle, NodeLocation};
use parking_lot::RwLock;
use process::Launch;
use serde_json::{Value, json};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Mutex;
use view::NodeView;

/// Variables of the launcher's environment that nodes do not inherit: settings of a single node,
/// and settings that the launcher makes for all. Others, such as `AXON_LOG`, reach all nodes.
const NOT_FOR_NODES: &[&str] = &[
    "AXON_NAME",
    "AXON_DATA_DIR",
    "AXON_CLUSTER_ID",
    "AXON_EXPECTED_CLUSTER_ID",
    "AXON_LISTEN",
    "AXON_PEER_LISTEN",
    "AXON_ADVERTISE",
    "AXON_PEER_ADVERTISE",
    "AXON_JOIN",
    "AXON_JOIN_TOKEN",
    "AXON_CONFIG",
    "AXON_SECRET_FILE",
    "AXON_TOKEN",
    "AXON_TOKEN_FILE",
    "AXON_TLS_CERT",
    "AXON_TLS_KEY",
    "AXON_TLS_CLIENT_CA",
    "AXON_TLS_CLIENT_AUTH",
    "AXON_TLS_CLIENT_CRL",
    "AXON_INSECURE",
    "AXON_LAUNCHER_TOKEN",
];

/// The polling interval while waiting for nodes.
const POLL_EVERY: Duration = Duration::from_millis(20);

/// How long killed nodes may take to exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);

/// Keeps the nodes of a cluster running. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Supervisor {
    pub data: Arc<LauncherDir>,
    pub manifest: ManifestStore,
    pub nodes: Nodes,
    pub events: Arc<EventLog>,
    pub client: NodeClient,
    /// Held while a node is taken down, from the decision to the stop.
    pub taking_down: Arc<Mutex<()>>,
    /// The `axon-server` program, absolute.
    server: PathBuf,
    /// Whether the nodes require the access token.
    has_token: bool,
}

impl Supervisor {
    /// Adopts the nodes of `manifest` that run; starts nothing. Must be called within a runtime.
    pub fn new(
        data: LauncherDir,
        manifest: Manifest,
        events: Arc<EventLog>,
        server: PathBuf,
        client: NodeClient,
        has_token: bool,
    ) -> Self {
        let supervisor = Self {
            manifest: ManifestStore::new(data.manifest(), manifest),
            data: Arc::new(data),
            nodes: Nodes::default(),
            events,
            client,
            taking_down: Arc::default(),
            server,
            has_token,
        };
        for node in &supervisor.manifest.get().nodes {
            supervisor.supervise(node);
        }
        supervisor
    }

    /// Stops all nodes. Their desired state stays, so the next launcher starts them again.
    pub async fn shutdown(&self) {
        self.nodes.close();
        join_all(self.nodes.all().iter().map(|node| async move {
            node.close().await;
            node.until_stopped().await
        }))
        .await;
    }

    /// Kills all nodes.
    pub async fn kill(&self) {
        join_all(self.nodes.all().iter().map(|node| async move {
            node.kill().await;
            node.until(KILL_TIMEOUT, |view| view.pid.is_none()).await
        }))
        .await;
    }

    /// Waits for a leader and returns its name.
    pub async fn until_leader(&self) -> String {
        loop {
            let best = self.nodes.best().map(|node| node.view());
            if let Some(leader) = best.as_ref().and_then(|view| view.status()?.leader.as_ref()) {
                return leader.name.clone();
            }
            tokio::time::sleep(POLL_EVERY).await;
        }
    }

    /// Waits until every node that should vote is a ready voter, and returns their number.
    pub async fn until_complete(&self) -> usize {
        let is_ready_voter = |spec: &NodeSpec| {
            let Ok(node) = self.nodes.find(spec.name.as_str()) else { return false };
            let view = node.view();
            view.is_ready() && view.status().is_some_and(|own| own.membership == Membership::Voter)
        };

        loop {
            let mut wanted = self.manifest.get().nodes;
            wanted.retain(|spec| spec.should_run() && !spec.learner);
            if wanted.iter().all(is_ready_voter) {
                return wanted.len();
            }
            tokio::time::sleep(POLL_EVERY).await;
        }
    }

    /// Supervises a node. Adopts a process that an earlier launcher left, but starts none.
    pub fn supervise(&self, node: &NodeSpec) -> NodeHandle {
        let location = NodeLocation {
            name: node.name.clone(),
            cluster: self.manifest.get().cluster_id,
            api_port: node.api_port,
            replica: self.data.replica(&node.name),
            log: NodeLog::new(self.data.log(&node.name)),
        };

        let client = self.client.clone();
        let node =
            NodeHandle::supervise(location, self.make_launch(node), client, self.events.clone());
        self.nodes.insert(node.clone());
        node
    }

    /// Removes a node from the manifest, and stops supervising it. The node must not be running.
    pub async fn forget(&self, name: &NodeName) -> Result<(), ControlError> {
        self.manifest.update(|manifest| manifest.nodes.retain(|node| node.name != *name)).await?;
        self.nodes.remove(name.as_str());
        Ok(())
    }

    /// Returns the function that prepares each start of a node. It reads the manifest every time,
    /// because the other nodes may have changed.
    fn make_launch(&self, node: &NodeSpec) -> MakeLaunch {
        let data = self.data.clone();
        let server = self.server.clone();
        let manifest = self.manifest.clone();
        let has_token = self.has_token;
        let NodeSpec { name, api_port, peer_port, .. } = node.clone();

        Box::new(move || {
            let manifest = manifest.get();
            data.prepare(&name, manifest.cluster_id).map_err(io::Error::other)?;

            let mut launch = launch(&server, "run", &name, &data);
            launch.option("--listen", format!("127.0.0.1:{api_port}"));
            launch.option("--peer-listen", format!("127.0.0.1:{peer_port}"));
            launch.option(secret::SECRET_OPTION, data.secret_path());
            launch.option(secret::LAUNCHER_TOKEN_OPTION, data.launcher_token_path());

            if has_token {
                launch.option("--token-file", data.node_token_path());
            }

            let peers = join_addresses(&manifest, &name);
            if !peers.is_empty() {
                launch.option("--join", peers.join(","));
            }
            if manifest.node(&name).is_some_and(|node| node.learner) {
                launch.args.push("--learner".into());
            }
            if !manifest.formed {
                launch.option("--voters", manifest.voters().to_string());
            }
            Ok(launch)
        })
    }

    /// Returns the command line of `axon-server init` for a node.
    pub fn init_launch(&self, name: &NodeName) -> Launch {
        launch(&self.server, "init", name, &self.data)
    }

    /// Starts the nodes that should run, in the order of the manifest, and stops the others.
    pub async fn start_desired(&self) {
        for name in self.manifest.get().nodes.into_iter().map(|node| node.name) {
            let Ok(node) = self.nodes.find(name.as_str()) else { continue };

            // If the lock is held, a newer request is deciding what the node does.
            let Ok(_request) = node.request_lock.try_lock() else { continue };
            let manifest = self.manifest.get();
            let Some(wanted) = manifest.node(&name) else { continue };

            match (wanted.desired, wanted.decommission) {
                // A node that is being removed is started too: without its vote, the cluster may
                // lack the quorum to commit the removal.
                (Desired::Running, None | Some(Decommission::Removing)) => node.start().await,
                (Desired::Stopped, None) => node.stop().await,
                // The decommission stops the node itself when it resumes.
                (_, Some(_)) => {}
            }
        }
    }

    /// Sets the cluster's number of voters, unless it is `count` already.
    pub async fn set_voters(&self, count: usize) -> Result<(), ControlError> {
        const PATH: &str = "/v1/settings";
        let Some(node) = self.nodes.ready().into_iter().next() else {
            return Err(ControlError::Unavailable("no node is ready".into()));
        };

        let port = node.location.api_port;
        let settings: Value =
            self.client.get(port, PATH).await.map_err(ControlError::Unavailable)?;
        if settings["voters"] == count {
            return Ok(());
        }
        self.client.change(Method::PATCH, port, PATH, json!({ "voters": count }).to_string()).await
    }

    /// Saves the ids that the nodes report.
    pub async fn save_ids(&self) -> Result<(), ControlError> {
        let views = self.nodes.views();
        let copy_ids = |manifest: &mut Manifest| {
            for node in &mut manifest.nodes {
                let view = views.get(node.name.as_str());
                node.node_id = view.and_then(|view| view.node_id).or(node.node_id);
            }
        };
        self.manifest.update(copy_ids).await
    }
}

/// The supervised nodes. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Nodes(Arc<NodesInner>);

#[derive(Debug, Default)]
struct NodesInner {
    nodes: RwLock<BTreeMap<String, NodeHandle>>,
    closing: AtomicBool,
}

impl Nodes {
    /// Returns all nodes, sorted by name.
    pub fn all(&self) -> Vec<NodeHandle> {
        let nodes = self.0.nodes.read();
        nodes.values().cloned().collect()
    }

    /// Returns the state of each node by its name.
    pub fn views(&self) -> BTreeMap<String, NodeView> {
        self.all().iter().map(|node| (node.name().to_string(), node.view())).collect()
    }

    /// Returns the best node to send a request to: the highest [ranked](Self::ranked) one that
    /// responds.
    pub fn best(&self) -> Option<NodeHandle> {
        self.ranked().into_iter().find(|node| node.view().online())
    }

    /// Returns the nodes that can serve, the leader first.
    pub fn ready(&self) -> Vec<NodeHandle> {
        self.ranked().into_iter().filter(|node| node.view().is_ready()).collect()
    }

    /// Returns all nodes: the ready ones first, and within each group the most up-to-date first.
    fn ranked(&self) -> Vec<NodeHandle> {
        let mut nodes = self.all();
        nodes.sort_by_cached_key(|node| {
            let view = node.view();
            Reverse((view.is_ready(), view.status().map(Status::recency)))
        });
        nodes
    }

    pub fn find(&self, name: &str) -> Result<NodeHandle, ControlError> {
        let nodes = self.0.nodes.read();
        nodes.get(name).cloned().ok_or_else(|| ControlError::UnknownNode(name.to_owned()))
    }

    pub fn insert(&self, node: NodeHandle) {
        let mut nodes = self.0.nodes.write();
        nodes.insert(node.name().to_string(), node);
    }

    /// Removes a node. Its task ends with the last handle.
    pub fn remove(&self, name: &str) {
        self.0.nodes.write().remove(name);
    }

    /// Notes that the launcher is stopping its nodes.
    pub fn close(&self) {
        self.0.closing.store(true, Ordering::SeqCst);
    }

    /// Returns whether the launcher is stopping its nodes.
    pub fn is_stopping(&self) -> bool {
        self.0.closing.load(Ordering::SeqCst)
    }

    /// Checks that the launcher is not stopping its nodes.
    pub fn check_not_stopping(&self) -> Result<(), ControlError> {
        if self.is_stopping() {
            return Err(ControlError::Unavailable("the launcher is stopping".to_owned()));
        }
        Ok(())
    }
}

/// Returns the command line `axon-server COMMAND` with the name and the directory of a node.
fn launch(server: &Path, command: &str, name: &NodeName, data: &LauncherDir) -> Launch {
    let mut launch = Launch {
        program: server.to_path_buf(),
        args: vec![command.into()],
        unset: NOT_FOR_NODES,
        log: data.log(name),
    };
    launch.option("--name", name.as_str());
    launch.option("--data-dir", data.replica(name));
    launch
}

/// Returns the peer addresses through which the node `name` may join.
fn join_addresses(manifest: &Manifest, name: &NodeName) -> Vec<String> {
    // Until the cluster is known to exist, the first node runs alone: see `first_start`.
    if !manifest.formed {
        return Vec::new();
    }

    let others =
        manifest.nodes.iter().filter(|node| node.name != *name && node.decommission.is_none());
    others.map(|node| format!("127.0.0.1:{}", node.peer_port)).collect()
}

/// Returns whether both ports of a slot are free.
pub fn slot_is_free(api_port: u16) -> bool {
    for port in [api_port, api_port + 1] {
        if TcpListener::bind(("127.0.0.1", port)).is_err() {
            tracing::warn!("port {port} is in use by another process; trying the next slot");
            return false;
        }
    }
    true
}
