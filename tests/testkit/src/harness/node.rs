//! An `axon-server`: its command line, and its process while it runs.

use super::Check;
use super::process::Process;
use super::relay::Relay;
use crate::ensure;
use rustix::process::Signal;
use std::ffi::OsString;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;

/// A node. Dropping it kills its process.
pub struct Node {
    pub name: String,
    pub host: IpAddr,
    pub port: u16,
    pub directory: PathBuf,
    /// The command that the node's command line is appended to, such as `ip netns exec`.
    pub prefix: Vec<OsString>,
    /// Further arguments of each start.
    pub args: Vec<OsString>,
    /// The program of its next start.
    pub binary: PathBuf,
    output: PathBuf,
    process: Option<Process>,
}

impl Node {
    /// Describes a node with data and output under `root`; starts nothing.
    pub fn new(binary: &Path, root: &Path, name: &str, port: u16) -> Self {
        Self {
            name: name.to_owned(),
            host: IpAddr::V4(Ipv4Addr::LOCALHOST),
            port,
            directory: root.join(name),
            prefix: Vec::new(),
            args: Vec::new(),
            binary: binary.to_owned(),
            output: root.join(format!("{name}.log")),
            process: None,
        }
    }

    /// Returns the address of its API.
    pub fn address(&self) -> SocketAddr {
        SocketAddr::new(self.host, self.port)
    }

    /// Returns the address for its peers.
    pub fn peer_address(&self) -> SocketAddr {
        SocketAddr::new(self.host, self.port + 1)
    }

    /// Lets its peers connect through a relay, from its next start on.
    pub fn relay(&mut self) -> Check<Relay> {
        let address = SocketAddr::new(self.host, self.port + 2);
        self.args.extend(["--peer-advertise".into(), address.to_string().into()]);
        Relay::start(address, self.peer_address())
    }

    /// Creates a cluster of this node alone.
    pub async fn init(&self) -> Check {
        let name = format!("{} init", self.name);
        let init = Process::spawn(&name, &mut self.command("init"), &self.output)?;
        let status = init.wait(super::WAIT_MAX).await?;
        ensure!(status.success(), "{name} exited with {status}");
        Ok(())
    }

    /// Starts its process. A node with an empty directory joins through `members`.
    pub fn start(&mut self, members: &[SocketAddr]) -> Check {
        let mut command = self.command("run");
        command.args(["--listen", &self.address().to_string()]).args(&self.args);
        command.args(["--peer-listen", &self.peer_address().to_string()]);
        let members: Vec<String> = members.iter().map(ToString::to_string).collect();
        if !members.is_empty() {
            command.args(["--join", &members.join(",")]);
        }
        self.process = Some(Process::spawn(&self.name, &mut command, &self.output)?);
        Ok(())
    }

    fn command(&self, subcommand: &str) -> Command {
        let mut words = self.prefix.clone();
        words.push(self.binary.clone().into_os_string());
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).args([subcommand, "--name", &self.name, "--data-dir"]);
        command.arg(&self.directory);
        clear_settings(&mut command);
        command
    }

    /// Returns the process id while the process runs.
    pub fn pid(&self) -> Option<u32> {
        self.process.as_ref()?.id()
    }

    /// Returns its process.
    pub fn process(&self) -> Check<&Process> {
        self.process.as_ref().ok_or_else(|| format!("{} does not run", self.name))
    }

    /// Ends its process with `signal`.
    pub async fn end(&mut self, signal: Signal) -> Check {
        let process = self.process.take().ok_or_else(|| format!("{} does not run", self.name))?;
        process.end(signal).await.map(drop)
    }
}

/// Removes the servers' settings from the environment of `command`: a run means the same everywhere.
pub fn clear_settings(command: &mut Command) {
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("AXON_") || text.starts_with("ETCD_") {
            command.env_remove(&name);
        }
    }
}
