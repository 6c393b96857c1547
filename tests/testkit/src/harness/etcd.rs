//! A real etcd.

use super::ports;
use super::process::Process;
use crate::until;
use std::net::SocketAddr;
use std::process::Command;
use tokio::net::TcpStream;

/// A real etcd. It is killed when dropped.
pub struct Etcd {
    _process: Process,
    pub address: SocketAddr,
    _directory: tempfile::TempDir,
}

impl Etcd {
    pub async fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let port = ports::find(1).unwrap();
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        let peer = format!("http://127.0.0.1:{}", port + 1);
        let client = format!("http://{address}");
        let mut command = Command::new("etcd");
        command.arg("--data-dir").arg(directory.path().join("data"));
        command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
        command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
        command.args(["--initial-cluster", &format!("default={peer}"), "--log-level", "error"]);
        command.args(["--bcrypt-cost", "4"]);
        let process =
            Process::spawn("etcd", &mut command, &directory.path().join("etcd.log")).unwrap();
        until("etcd listens", async || TcpStream::connect(address).await.ok()).await;
        Self { _process: process, address, _directory: directory }
    }
}
