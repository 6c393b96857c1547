//! A process of `axon-launcher`.

use super::Check;
use super::cluster::NODES;
use super::process::Process;
use crate::ports;
use std::path::Path;
use std::process::Command;

/// Starts the `launcher` at `port`, with nodes of `server` on the following ports. The data is in
/// `directory/data`. A new cluster has [`NODES`] nodes.
pub fn spawn(launcher: &Path, server: &Path, directory: &Path, port: u16) -> Check<Process> {
    let mut command = Command::new(launcher);
    command.args(["--listen", &format!("127.0.0.1:{port}"), "--nodes", &NODES.to_string()]);
    command.args(["--base-port", &(port + ports::STEP).to_string()]);
    command.arg("--data-dir").arg(directory.join("data"));
    command.arg("--server-bin").arg(server);

    let output = directory.join("launcher.log");
    let mut process = Process::spawn("axon-launcher", &mut command, &output)?;
    process.terminate_on_drop();
    Ok(process)
}
