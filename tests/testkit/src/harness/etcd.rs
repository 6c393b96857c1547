//! A real etcd.

use super::command;
use super::process::Process;
use crate::{ports, until};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use tokio::net::TcpStream;

/// A cluster of one process of the `etcd` in `PATH`. It is killed when dropped.
pub struct EtcdProcess {
    process: Process,
    pub address: SocketAddr,
    scheme: &'static str,
    directory: tempfile::TempDir,
}

impl EtcdProcess {
    /// Starts etcd, and waits until it listens.
    pub async fn start() -> Self {
        Self::start_with(&[]).await
    }

    /// Starts etcd with additional flags. With `--cert-file` or `--auto-tls` it serves only TLS.
    pub async fn start_with(flags: &[&str]) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let address = ports::address();
        let has_tls =
            flags.iter().any(|flag| flag.starts_with("--cert-file") || *flag == "--auto-tls");
        let scheme = if has_tls { "https" } else { "http" };

        let process = spawn(scheme, address, directory.path(), flags).await;
        Self { process, address, scheme, directory }
    }

    pub fn data_dir(&self) -> PathBuf {
        self.directory.path().join("data")
    }

    /// Kills etcd, and starts it again with `flags`.
    pub async fn restart(&mut self, flags: &[&str]) {
        self.process.kill();
        self.process = spawn(self.scheme, self.address, self.directory.path(), flags).await;
    }

    /// Kills etcd, and starts it without data. It keeps its cluster id, as after a restore.
    pub async fn wipe(&mut self) {
        self.process.kill();
        std::fs::remove_dir_all(self.data_dir()).unwrap();
        self.restart(&[]).await;
    }

    /// Kills etcd, and starts it with the data of `snapshot`, which must pass etcd's own check.
    pub async fn restore(&mut self, snapshot: &Path) {
        self.process.kill();
        let data = self.data_dir();
        std::fs::remove_dir_all(&data).unwrap();

        // etcd 3.4 has no etcdutl.
        let tool = if command("etcdutl", &["version"]).is_ok() { "etcdutl" } else { "etcdctl" };
        let [snapshot, data] = [snapshot, &data].map(|path| path.to_str().unwrap());
        command(tool, &["snapshot", "status", snapshot]).unwrap();
        command(tool, &["snapshot", "restore", snapshot, "--data-dir", data]).unwrap();
        self.restart(&[]).await;
    }
}

async fn spawn(scheme: &str, address: SocketAddr, directory: &Path, flags: &[&str]) -> Process {
    let client = format!("{scheme}://{address}");
    let peer = format!("http://127.0.0.1:{}", address.port() + 1);

    let mut command = Command::new("etcd");
    let data = directory.join("data");
    command.arg("--data-dir").arg(&data);
    command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
    command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
    command.args(["--initial-cluster", &format!("default={peer}"), "--log-level", "error"]);
    command.args(["--bcrypt-cost", "4"]).args(flags);

    let process = Process::spawn("etcd", &mut command, &directory.join("etcd.log")).unwrap();
    until("etcd listens", async || TcpStream::connect(address).await.ok()).await;

    // etcd listens before it creates its files.
    until("etcd has its files", async || data.join("member/wal").exists().then_some(())).await;
    process
}
