//! Three `etcd` processes, of the version that `benches/etcd/go.mod` pins.

use crate::Check;
use axon_testkit::harness::cluster::NODES;
use axon_testkit::harness::http::{Call, HttpPool};
use axon_testkit::harness::process::{Process, clear_settings};
use axon_testkit::harness::{WAIT_MAX, command, profile_directory};
use axon_testkit::{ensure, ports, try_until};
use hyper::Method;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;

/// A quota that no measurement reaches. Beyond its default of 2 GiB, etcd rejects all puts.
pub const LARGE_QUOTA: &str = "--quota-backend-bytes=64000000000";

/// Returns the path of `etcd`, `etcdctl`, `etcdutl` or `recipes` in the target directory.
pub fn program(name: &str) -> Check<String> {
    let path = profile_directory().with_file_name("etcd").join(name);
    ensure!(path.exists(), "{} is missing; `make bench-etcd` builds it", path.display());
    Ok(path.to_string_lossy().into_owned())
}

/// Prints the version of etcd.
pub fn print_version() -> Check {
    let output = Command::new(program("etcd")?).arg("--version").output();
    let output = output.map_err(|error| format!("cannot run etcd: {error}"))?;

    let text = String::from_utf8_lossy(&output.stdout);
    println!("{}", text.lines().next().unwrap_or_default());
    Ok(())
}

/// Dropping it kills the processes, and removes their data.
pub struct EtcdCluster {
    pub processes: Vec<Process>,
    pub addresses: Vec<SocketAddr>,
    args: Vec<String>,
    root: TempDir,
}

impl EtcdCluster {
    /// Starts it with its data under `parent`, and waits until it is healthy.
    pub async fn start(parent: &Path, args: &[String]) -> Check<Self> {
        let root = tempfile::Builder::new().prefix("axon-etcd-").tempdir_in(parent);
        let root = root.map_err(|error| format!("{}: {error}", parent.display()))?;
        let base = ports::find(NODES)?;
        let address = |at| SocketAddr::from(([127, 0, 0, 1], base + at as u16 * ports::STEP));
        let addresses = (0..NODES).map(address).collect();
        let mut cluster = Self { processes: Vec::new(), addresses, args: args.to_vec(), root };
        cluster.processes = (0..NODES).map(|at| cluster.spawn(at, "new")).collect::<Check<_>>()?;
        let http = HttpPool::default();
        try_until("every etcd is healthy", WAIT_MAX, async || {
            for node in &cluster.addresses {
                let health = http.get_json(*node, "/health").await?;
                ensure!(health["health"] == "true", "health is {health}");
            }
            Ok(Some(()))
        })
        .await?;
        Ok(cluster)
    }

    pub fn directory(&self, at: usize) -> PathBuf {
        self.root.path().join(format!("etcd{at}"))
    }

    fn peer_url(&self, at: usize) -> String {
        format!("http://127.0.0.1:{}", self.addresses[at].port() + 1)
    }

    /// Starts a process that was killed.
    pub fn start_node(&mut self, at: usize) -> Check {
        self.processes[at] = self.spawn(at, "existing")?;
        Ok(())
    }

    fn spawn(&self, at: usize, state: &str) -> Check<Process> {
        let (name, client, peer) =
            (format!("etcd{at}"), format!("http://{}", self.addresses[at]), self.peer_url(at));
        let members: Vec<_> =
            (0..NODES).map(|at| format!("etcd{at}={}", self.peer_url(at))).collect();
        let mut run = Command::new(program("etcd")?);
        clear_settings(&mut run);
        run.args(["--name", &name]).arg("--data-dir").arg(self.directory(at));
        run.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
        run.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
        run.args(["--initial-cluster", &members.join(","), "--initial-cluster-state", state]);
        Process::spawn(&name, run.args(&self.args), &self.directory(at).with_extension("log"))
    }

    /// Removes a running member, and adds a new one with its name and addresses.
    pub async fn replace_member(&self, at: usize) -> Check {
        let status = Call::new(Method::POST, "/v3/maintenance/status");
        let status = HttpPool::default().send(self.addresses[at], status).await?.try_json()?;
        let id = status["header"]["member_id"].as_str().and_then(|id| id.parse::<u64>().ok());
        let (id, other) = (id.ok_or("no member id")?, self.addresses[(at + 1) % NODES]);
        let etcdctl = program("etcdctl")?;
        for change in
            [format!("remove {id:x}"), format!("add etcd{at} --peer-urls={}", self.peer_url(at))]
        {
            let line = format!("--endpoints={other} member {change}");
            let words: Vec<_> = line.split(' ').collect();
            // etcd refuses until its members have been connected for some seconds.
            try_until(&line, WAIT_MAX, async || command(&etcdctl, &words).map(Some)).await?;
        }
        Ok(())
    }
}
