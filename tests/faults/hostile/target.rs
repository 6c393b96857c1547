//! The processes under attack: a launcher with three nodes.

use super::case::HttpApi;
use super::peer::PeerPort;
use crate::TestRun;
use axon_core::config::Secret;
use axon_testkit::ensure;
use axon_testkit::harness::cluster::NODES;
use axon_testkit::harness::http::{Call, HttpPool};
use axon_testkit::harness::proc::memory_mib;
use axon_testkit::harness::process::Process;
use axon_testkit::harness::{Check, binary, launcher, v1};
use axon_testkit::{ports, try_until};
use hyper::Method;
use serde_json::Value;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;
use tempfile::TempDir;

/// How long a launcher may take to start its cluster.
const WAIT_MAX: Duration = Duration::from_mins(2);
/// An idle node, and what clients may occupy: mostly bodies and pages in flight, 64 MiB each.
const MEMORY_MIB_MAX: f64 = 320.0;

/// The processes, and the state that must not change.
pub struct AttackTarget {
    http: HttpPool,
    /// The launcher, which stops its nodes before its directory is removed.
    process: Process,
    port: u16,
    directory: TempDir,
    pids: BTreeMap<String, u32>,
    /// Revisions and values of keys.
    kept: BTreeMap<String, (u64, Vec<u8>)>,
}

impl AttackTarget {
    pub async fn start(run: &TestRun) -> Check<Self> {
        let program = binary(run.args.launcher.as_deref(), "axon-launcher")?;
        let directory =
            tempfile::Builder::new().prefix("axon-hostile-").tempdir_in(run.directory());
        let directory = directory.map_err(|error| format!("no directory: {error}"))?;
        let port = ports::find(NODES + 1)?;
        let process = launcher::spawn(&program, &run.server, directory.path(), port)?;
        let http = HttpPool::default();
        let pids = BTreeMap::new();
        let kept = BTreeMap::new();
        let mut target = Self { http, process, port, directory, pids, kept };
        try_until("all nodes are voters", WAIT_MAX, async || {
            let voters = target.json("/v1/status").await?["voters"].as_array().map(Vec::len);
            Ok((voters == Some(NODES)).then_some(()))
        })
        .await?;
        for number in 1..=20 {
            let path = format!("/v1/kv/kept/{number}");
            let value = format!("value {number}").repeat(number).into_bytes();
            let put = Call::new(Method::PUT, &path).body(value.clone());
            let answer = target.http.write(target.address(), &put).await?;
            target.kept.insert(path, (v1::etag(&answer)?, value));
        }
        target.pids = target.running().await?;
        Ok(target)
    }

    /// Returns the HTTP interfaces of the launcher and of the first node.
    pub fn apis(&self) -> [HttpApi; 2] {
        let node = HttpApi { port: self.port + ports::STEP, is_launcher: false };
        [HttpApi { port: self.port, is_launcher: true }, node]
    }

    /// Returns the peer port of the first node.
    pub async fn peer_port(&self) -> Check<PeerPort> {
        let status = self.json("/v1/status").await?;
        let cluster = status["cluster_id"].as_str().and_then(|id| id.parse().ok());
        let secret = std::fs::read(self.directory.path().join("data/cluster.secret"));
        let secret = secret.map_err(|error| format!("cluster.secret: {error}"))?;
        Ok(PeerPort {
            port: self.port + ports::STEP + 1,
            secret: Secret::new(secret).map_err(|error| error.to_string())?,
            cluster: cluster.ok_or("a status without a cluster id")?,
        })
    }

    fn address(&self) -> SocketAddr {
        ([127, 0, 0, 1], self.port).into()
    }

    async fn json(&self, path: &str) -> Check<Value> {
        self.http.get_json(self.address(), path).await
    }

    /// Returns the process ids by name; all processes must run.
    async fn running(&mut self) -> Check<BTreeMap<String, u32>> {
        let pid = self.process.id().ok_or("axon-launcher has exited")?;
        let mut pids = BTreeMap::from([("axon-launcher".to_owned(), pid)]);
        let nodes = self.json("/api/control/nodes").await?;
        for (name, node) in nodes.as_object().ok_or("the nodes are not a JSON object")? {
            ensure!(node["status"] == "online", "{name} is {}", node["status"]);
            let pid = node["pid"].as_u64().ok_or_else(|| format!("{name} has no pid"))?;
            pids.insert(name.clone(), pid as u32);
        }
        Ok(pids)
    }

    /// Checks that nothing has changed: processes, stored pairs, bounded memory, and nothing under `never/`.
    pub async fn check_unchanged(&mut self) -> Check {
        let pids = self.running().await?;
        ensure!(pids == self.pids, "the processes were {:?} and are {pids:?}", self.pids);
        for (path, (revision, value)) in &self.kept {
            let answer = self.http.get(self.address(), path).await?;
            let same = answer.body == *value && v1::etag(&answer) == Ok(*revision);
            ensure!(same, "{path} is {}", answer.brief());
        }
        let never = self.json("/v1/kv?prefix=never/&keys_only=true").await?["items"].clone();
        ensure!(never == Value::Array(Vec::new()), "rejected and applied all the same: {never}");
        for (name, pid) in pids {
            let memory = memory_mib(pid)?;
            ensure!(memory <= MEMORY_MIB_MAX, "{name} takes {memory:.0} MiB");
        }
        Ok(())
    }

    /// Keeps data and logs when the target is dropped.
    pub fn keep(&mut self) {
        self.directory.disable_cleanup(true);
        println!("kept: {}", self.directory.path().display());
    }
}
