//! A real launcher with real servers, with their own directory and ports.

use axon_server::wire::Members;
use axon_testkit::harness::http::{Answer, Call, HttpPool};
use axon_testkit::harness::process::Process;
pub use axon_testkit::harness::running::server;
use axon_testkit::{ports, until};
use hyper::Method;
use rustix::process::Signal;
use serde_json::Value;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::{Condvar, Mutex};
use std::time::Duration;
use tempfile::TempDir;

/// The longest wait for an answer; longer than the two minutes that `?wait=true` can take.
const ANSWER: Duration = Duration::from_secs(150);

/// A cluster has ports for this many nodes.
const NODES_MAX: usize = 9;

/// Returns the address of a port of this machine.
pub fn local(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

/// The number of clusters that tests are running.
static CLUSTERS: Mutex<usize> = Mutex::new(0);
static CLUSTER_ENDED: Condvar = Condvar::new();

/// Permission to run a cluster. Debug builds need CPU time even when idle, and too many clusters at
/// once make each other miss their heartbeats.
struct ClusterPermit;

impl ClusterPermit {
    fn acquire() -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let clusters = CLUSTERS.lock().unwrap();
        *CLUSTER_ENDED.wait_while(clusters, |running| *running >= 2 * cores).unwrap() += 1;
        Self
    }
}

impl Drop for ClusterPermit {
    fn drop(&mut self) {
        *CLUSTERS.lock().unwrap() -= 1;
        CLUSTER_ENDED.notify_one();
    }
}

/// The directory and ports of a cluster, for one launcher after the other.
pub struct ClusterDir {
    pub base_port: u16,
    /// The program that runs a node.
    pub server: PathBuf,
    nodes: u8,
    /// Further arguments of its launchers.
    pub flags: Vec<String>,
    /// Further variables of their environment.
    pub environment: Vec<(&'static str, &'static str)>,
    directory: TempDir,
    http: HttpPool,
    _permit: ClusterPermit,
}

/// A running launcher.
pub struct TestLauncher<'a> {
    dir: &'a ClusterDir,
    process: Process,
    /// The port of the dashboard, once the launcher is ready.
    pub port: u16,
}

impl ClusterDir {
    /// For three nodes.
    pub fn new() -> Self {
        Self::of(3)
    }

    /// For `nodes` nodes.
    pub fn of(nodes: u8) -> Self {
        Self {
            _permit: ClusterPermit::acquire(),
            base_port: ports::find(NODES_MAX).unwrap(),
            server: server(),
            nodes,
            flags: Vec::new(),
            environment: Vec::new(),
            directory: tempfile::tempdir().unwrap(),
            http: HttpPool::default(),
        }
    }

    /// For launchers that listen on all addresses and require `token`.
    pub fn with_token(token: &str) -> Self {
        let mut dir = Self::new();
        let file = dir.directory.path().join("token");
        fs::write(&file, token).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
        let file = file.to_str().unwrap();
        dir.flags = ["--listen", "0.0.0.0:0", "--token-file", file].map(str::to_owned).to_vec();
        dir.http.token = Some(token.to_owned());
        dir
    }

    pub fn data(&self) -> PathBuf {
        self.directory.path().join("axon-data")
    }

    pub fn manifest(&self) -> Value {
        let bytes = fs::read(self.data().join("cluster.json")).unwrap_or_default();
        serde_json::from_slice(&bytes).unwrap_or_default()
    }

    fn command(&self, extra: &[&str]) -> Command {
        let launcher = Path::new(env!("CARGO_BIN_EXE_axon-launcher"));
        let mut command = Command::new(launcher);
        if !extra.contains(&"--listen") {
            command.args(["--listen", "127.0.0.1:0"]);
        }
        command
            .arg("--data-dir")
            .arg(self.data())
            .args(["--base-port", &self.base_port.to_string()])
            .args(["--nodes", &self.nodes.to_string()])
            .arg("--server-bin")
            .arg(&self.server)
            .args(extra)
            .envs(self.environment.iter().copied())
            .stdin(Stdio::null());
        command
    }

    /// Starts a launcher and does not wait.
    pub fn begin(&self) -> TestLauncher<'_> {
        let output = tempfile::NamedTempFile::new().unwrap();
        let mut command = self.command(&self.flags.iter().map(String::as_str).collect::<Vec<_>>());
        let process = Process::spawn("axon-launcher", &mut command, output.path()).unwrap();
        TestLauncher { dir: self, process, port: 0 }
    }

    /// Starts a launcher and waits until its cluster has a leader.
    pub async fn launch(&self) -> TestLauncher<'_> {
        let mut launcher = self.begin();
        launcher.until_ready().await;
        launcher
    }

    /// Runs a launcher that must fail, and returns its error.
    pub fn rejected(&self, extra: &[&str]) -> String {
        let output = self.command(extra).output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(1), "{error}");
        error
    }

    /// Runs a launcher that must succeed and exit, and returns its output.
    pub fn done(&self, extra: &[&str]) -> String {
        let output = self.command(extra).output().unwrap();
        assert_eq!(output.status.code(), Some(0), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    pub async fn send(&self, method: Method, port: u16, path: &str, body: &str) -> Answer {
        let call = Call::json(method, path, body).header("accept", "application/json");
        self.http.send(local(port), call.wait_max(ANSWER)).await.unwrap()
    }

    /// Writes through a node and returns the status.
    pub async fn put(&self, port: u16, key: &str, value: &str) -> u16 {
        let body = serde_json::json!({ "value": value }).to_string();
        self.send(Method::PUT, port, &format!("/kv/{key}"), &body).await.status
    }

    /// Reads through a node.
    pub async fn get(&self, port: u16, key: &str) -> Option<String> {
        let answer = self.send(Method::GET, port, &format!("/kv/{key}"), "").await;
        let found = answer.try_json().ok()?;
        Some(found.get("value")?.as_str()?.to_owned())
    }

    /// Returns the status of the node at `port`; `null` when it does not answer.
    pub async fn status(&self, port: u16) -> Value {
        let call = Call::new(Method::GET, "/v1/status").wait_max(ANSWER);
        match self.http.send(local(port), call).await {
            Ok(answer) => answer.try_json().unwrap_or_default(),
            Err(_) => Value::Null,
        }
    }

    /// Returns the names of the members, as the node at `port` reports them.
    pub async fn members(&self, port: u16) -> Vec<String> {
        let Ok(answer) = self.http.get(local(port), "/v1/members").await else { return Vec::new() };
        let found: Members = serde_json::from_slice(&answer.body).unwrap();
        let mut names: Vec<String> = found.members.into_iter().map(|member| member.name).collect();
        names.sort();
        names
    }
}

impl Drop for ClusterDir {
    /// Kills all servers, whatever the test did to its launchers.
    fn drop(&mut self) {
        let nodes = fs::read_dir(self.data().join("nodes")).into_iter().flatten().flatten();
        for node in nodes {
            if let Some(left) =
                axon_launcher::Process::adopt("--data-dir", &node.path().join("data"))
            {
                left.kill();
            }
        }
    }
}

impl TestLauncher<'_> {
    /// The port of the dashboard.
    pub fn port(&self) -> u16 {
        self.port
    }

    pub fn signal(&self, signal: Signal) {
        self.process.signal(signal).unwrap();
    }

    /// Kills the launcher, but not its nodes.
    pub fn kill(self) {
        self.process.kill();
    }

    /// Stops the launcher and all nodes.
    pub async fn stop(self) -> ExitStatus {
        self.signal(Signal::TERM);
        until("the launcher ends", async || self.process.exit_status()).await
    }

    pub async fn until_ready(&mut self) {
        let port = until("the launcher has a leader", async || {
            self.process.check_running().unwrap();
            let out = self.process.output();
            let line = out.lines().find(|line| line.trim().starts_with("dashboard"))?;
            out.contains("ready in").then(|| line.rsplit(':').next().unwrap().parse().unwrap())
        })
        .await;
        self.port = port;
    }

    /// Posts to the first control API, and returns the status and the body.
    pub async fn control(&self, path: &str, body: &str) -> (u16, Value) {
        let path = format!("/api/control/{path}");
        let answer = self.dir.send(Method::POST, self.port, &path, body).await;
        (answer.status, answer.json())
    }

    /// Sends a request to `/api/v1`, and returns the status and the body.
    pub async fn api(&self, method: Method, path: &str, body: &str) -> (u16, Value) {
        let answer = self.dir.send(method, self.port, &format!("/api/v1/{path}"), body).await;
        (answer.status, answer.json())
    }

    pub async fn nodes(&self) -> Value {
        self.dir.send(Method::GET, self.port, "/api/control/nodes", "").await.json()
    }

    /// Waits until a node is as `wanted`, and returns it.
    pub async fn until_node(&self, name: &str, wanted: impl Fn(&Value) -> bool) -> Value {
        let what = format!("{name} is as wanted");
        until(&what, async || {
            let node = self.nodes().await[name].take();
            wanted(&node).then_some(node)
        })
        .await
    }

    /// Waits until there is exactly one leader, and returns its name.
    pub async fn until_leader(&self) -> String {
        until("there is one leader", async || {
            let nodes = self.nodes().await;
            let nodes = nodes.as_object().unwrap().values();
            let leaders: Vec<_> = nodes.filter(|node| node["is_leader"] == true).collect();
            (leaders.len() == 1).then(|| leaders[0]["id"].as_str().unwrap().to_owned())
        })
        .await
    }
}
