//! The cluster under load: its start with the default durability, clients for it, and its resources.

use crate::client::{BenchClient, Embedded};
use crate::etcd::EtcdClient;
use crate::etcd_cluster::{EtcdCluster, LARGE_QUOTA};
use crate::grpc::GrpcChannel;
use crate::http::HttpClient;
use crate::{Check, bare_grpc};
use axon_benches::Replicas;
use axon_core::Store;
use axon_core::config::Secret;
use axon_server::net::tls::client_config;
use axon_testkit::harness::cluster::{Cluster, Setup, write_secret};
use axon_testkit::harness::http::{self, Answer, Call};
use axon_testkit::harness::node::Node;
use axon_testkit::harness::process::Process;
use axon_testkit::harness::{WAIT_MAX, binary, proc};
use axon_testkit::{ensure, try_until};
use clap::ValueEnum;
use hyper::Method;
use std::any::Any;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use tokio_rustls::TlsConnector;

/// A store that is measured through etcd's API.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum EtcdApiTarget {
    Axon,
    Etcd,
}

impl EtcdApiTarget {
    /// Starts three nodes with their data under `parent`.
    pub async fn start(self, parent: &Path) -> Check<System> {
        match self {
            Self::Axon => Ok(System::axon(None, parent, &[]).await?.over_grpc(None)),
            Self::Etcd => System::etcd(parent, &[LARGE_QUOTA.into()], None).await,
        }
    }
}

/// How clients reach the nodes.
pub enum ClientApi {
    Axon {
        nodes: Vec<SocketAddr>,
        /// The `Authorization` header.
        authorization: Option<String>,
    },
    /// etcd's API, which Axon has, too.
    Etcd {
        nodes: Vec<SocketAddr>,
        /// How many connections all clients share; by default, each has its own.
        connections: Option<usize>,
    },
    /// One `Store::connect` that all clients share.
    Remote {
        nodes: Vec<SocketAddr>,
        store: Store,
    },
    Embedded(Replicas),
}

/// A running cluster.
pub struct System {
    api: ClientApi,
    /// The processes with nodes; none if they run elsewhere. Embedded nodes share this process with their
    /// clients, so its CPU time and memory are upper bounds of theirs.
    pids: Vec<u32>,
    /// Ends the processes and removes their data when it is dropped.
    _processes: Option<Box<dyn Any>>,
    has_metrics: bool,
    http: http::HttpPool,
    /// For clients that use HTTPS.
    tls: Option<TlsConnector>,
}

impl System {
    /// Uses a cluster that runs elsewhere, or in this process.
    pub fn new(api: ClientApi) -> Self {
        let embedded = matches!(api, ClientApi::Embedded(_));
        let pids = embedded.then(std::process::id).into_iter().collect();
        Self {
            api,
            pids,
            _processes: None,
            has_metrics: true,
            http: http::HttpPool::default(),
            tls: None,
        }
    }

    /// Starts three `axon-server` processes with their data under `parent`.
    pub async fn axon(server: Option<&Path>, parent: &Path, args: &[String]) -> Check<Self> {
        let setup = Setup { args: args.to_vec(), ..Setup::default() };
        let cluster = Cluster::start(&binary(server, "axon-server")?, parent, &setup).await?;
        let pids = cluster.nodes.iter().filter_map(Node::pid).collect();
        let api = ClientApi::Axon { nodes: cluster.addresses(), authorization: None };
        Ok(Self { pids, _processes: Some(Box::new(cluster)), ..Self::new(api) })
    }

    /// As [`axon`](Self::axon), with a secret, for clients that use HTTPS.
    pub async fn axon_https(parent: &Path, args: &[String]) -> Check<Self> {
        let directory = tempfile::tempdir().map_err(|error| error.to_string())?;
        let file = directory.path().join("secret");
        write_secret(&file)?;
        let args = [args, &[format!("--secret-file={}", file.display())]].concat();
        let secret = Secret::new(http::SECRET).map_err(|error| error.to_string())?;
        let tls = Some(Arc::new(client_config(&secret)).into());
        Ok(Self { tls, ..Self::axon(None, parent, &args).await? })
    }

    /// Uses etcd's API of the same nodes.
    pub fn over_grpc(self, connections: Option<usize>) -> Self {
        let nodes = self.addresses().to_vec();
        Self { api: ClientApi::Etcd { nodes, connections }, ..self }
    }

    /// Uses the same nodes through Axon's Rust client.
    pub async fn over_client(self) -> Check<Self> {
        let nodes = self.addresses().to_vec();
        let store = Store::connect(nodes.iter().map(ToString::to_string)).await;
        Ok(Self {
            api: ClientApi::Remote { nodes, store: store.map_err(|error| error.to_string())? },
            ..self
        })
    }

    /// Starts three `etcd` processes with their data under `parent`.
    pub async fn etcd(parent: &Path, args: &[String], connections: Option<usize>) -> Check<Self> {
        let cluster = EtcdCluster::start(parent, args).await?;
        let pids = cluster.processes.iter().filter_map(Process::id).collect();
        let api = ClientApi::Etcd { nodes: cluster.addresses.clone(), connections };
        Ok(Self { pids, _processes: Some(Box::new(cluster)), ..Self::new(api) })
    }

    /// Starts three servers that answer each gRPC call with a value of `value_bytes`.
    pub async fn bare_grpc(
        directory: &Path,
        value_bytes: usize,
        connections: Option<usize>,
    ) -> Check<Self> {
        let (nodes, processes) = bare_grpc::start(directory, value_bytes).await?;
        let pids = processes.iter().filter_map(Process::id).collect();
        let system = Self::new(ClientApi::Etcd { nodes, connections });
        Ok(Self { pids, _processes: Some(Box::new(processes)), has_metrics: false, ..system })
    }

    /// Uses etcd's API of a node whose process the caller owns.
    pub fn one_node(address: SocketAddr, process: &Process) -> Self {
        let api = ClientApi::Etcd { nodes: vec![address], connections: None };
        Self { pids: process.id().into_iter().collect(), ..Self::new(api) }
    }

    /// Returns the addresses of the nodes, unless they are embedded.
    pub fn addresses(&self) -> &[SocketAddr] {
        match &self.api {
            ClientApi::Axon { nodes, .. }
            | ClientApi::Etcd { nodes, .. }
            | ClientApi::Remote { nodes, .. } => nodes,
            ClientApi::Embedded(_) => &[],
        }
    }

    /// Returns the number of nodes.
    pub fn nodes(&self) -> usize {
        match &self.api {
            ClientApi::Embedded(replicas) => replicas.stores().len(),
            _ => self.addresses().len(),
        }
    }

    /// Returns so many clients, spread over the nodes from `first` on.
    pub fn clients(&self, count: usize, first: usize) -> Vec<BenchClient> {
        let node = |client: usize| (first + client) % self.nodes();
        match &self.api {
            ClientApi::Axon { nodes, authorization } => (0..count)
                .map(|client| {
                    BenchClient::Http(
                        HttpClient::new(nodes[node(client)], authorization.clone())
                            .with_tls(self.tls.clone()),
                    )
                })
                .collect(),
            ClientApi::Etcd { nodes, connections } => {
                let connections = connections.map_or(count, |shared| shared.max(nodes.len()));
                let channel = |number| GrpcChannel::new(nodes[node(number)]);
                let channels: Vec<_> = (0..connections).map(channel).collect();
                let channels = channels.iter().cycle().take(count);
                channels.map(|channel| BenchClient::Etcd(EtcdClient(channel.clone()))).collect()
            }
            ClientApi::Remote { store, .. } => (0..count)
                .map(|_| BenchClient::Embedded(Box::new(Embedded::of(store.clone()))))
                .collect(),
            ClientApi::Embedded(replicas) => {
                let client = |number| Embedded::new(replicas.cluster(node(number)));
                (0..count).map(|number| BenchClient::Embedded(Box::new(client(number)))).collect()
            }
        }
    }

    /// Returns a gRPC client of one node, with a connection of its own.
    pub fn connect(&self, node: usize) -> EtcdClient {
        EtcdClient(GrpcChannel::new(self.addresses()[node]))
    }

    /// Returns the nodes that have metrics.
    fn monitored(&self) -> &[SocketAddr] {
        if self.has_metrics { self.addresses() } else { &[] }
    }

    async fn metrics(&self, node: SocketAddr) -> Check<Answer> {
        let mut call = Call::new(Method::GET, "/metrics");
        if let ClientApi::Axon { authorization: Some(authorization), .. } = &self.api {
            call = call.header("authorization", authorization);
        }
        let answer = self.http.send(node, call).await?;
        ensure!(answer.status == 200, "GET /metrics: {}", answer.brief());
        Ok(answer)
    }

    /// Returns the sum of a metric over the nodes that have it.
    pub async fn metric_sum(&self, name: &str) -> Check<f64> {
        let mut sum = 0.0;
        for node in self.monitored() {
            sum += self.metrics(*node).await?.metric(name).unwrap_or_default();
        }
        Ok(sum)
    }

    /// Returns the leader, if a node reports to be it.
    pub async fn leader(&self) -> Check<Option<usize>> {
        if let ClientApi::Embedded(replicas) = &self.api {
            return Ok(replicas.leader());
        }
        for (at, node) in self.monitored().iter().enumerate() {
            let metrics = self.metrics(*node).await?;
            let is_leader = metrics.metric("axon_raft_is_leader");
            if is_leader.or(metrics.metric("etcd_server_is_leader")) > Some(0.0) {
                return Ok(Some(at));
            }
        }
        Ok(None)
    }

    /// Waits until there is a leader, and returns it.
    pub async fn until_leader(&self) -> Check<usize> {
        try_until("there is a leader", WAIT_MAX, async || self.leader().await).await
    }

    /// Returns the syncs of all logs; NaN if a node does not count them.
    pub async fn syncs(&self) -> Check<f64> {
        if let ClientApi::Embedded(replicas) = &self.api {
            return Ok(replicas.logged().0 as f64);
        }
        let mut sum = 0.0;
        for node in self.monitored() {
            let metrics = self.metrics(*node).await?;
            let syncs = metrics.metric("axon_log_syncs_total");
            let syncs = syncs.or(metrics.metric("etcd_disk_wal_fsync_duration_seconds_count"));
            sum += syncs.unwrap_or(f64::NAN);
        }
        Ok(sum)
    }

    /// Returns the CPU time in microseconds of the processes with nodes, NaN if they run elsewhere, and of
    /// this one.
    pub fn cpu_us(&self) -> Check<[f64; 2]> {
        let us = |pid: u32| Ok::<_, String>(proc::cpu(pid)?.as_secs_f64() * 1e6);
        let nodes: f64 = self.pids.iter().map(|pid| us(*pid)).sum::<Check<_>>()?;
        Ok([if self.pids.is_empty() { f64::NAN } else { nodes }, us(std::process::id())?])
    }

    /// Returns the memory of the largest process with nodes, NaN if they run elsewhere.
    pub fn memory_mib(&self) -> Check<f64> {
        self.pids.iter().try_fold(f64::NAN, |most, pid| Ok(most.max(proc::memory_mib(*pid)?)))
    }

    /// Returns the highest peak memory of a process with nodes, NaN if they run elsewhere.
    pub fn peak_memory_mib(&self) -> Check<f64> {
        let mut highest = f64::NAN;
        for pid in &self.pids {
            highest = highest.max(proc::peak_memory_mib(*pid)?);
        }
        Ok(highest)
    }

    /// Forgets the peaks of memory so far.
    pub fn reset_peak_memory(&self) -> Check {
        for pid in &self.pids {
            proc::reset_peak_memory(*pid)?;
        }
        Ok(())
    }

    /// Returns the memory of the process of one node.
    pub fn node_memory_mib(&self, node: usize) -> Check<f64> {
        proc::memory_mib(*self.pids.get(node).ok_or("the node runs elsewhere")?)
    }

    /// Stops the nodes that were started.
    pub async fn stop(self) {
        if let ClientApi::Embedded(replicas) = self.api {
            replicas.shutdown().await;
        }
    }
}
