//! A node that keeps its name, its ports and its directory across restarts.

use super::process::{Process, clear_settings};
use super::relay::Relay;
use super::running::{Running, logged_address};
use super::{Check, WAIT_MAX};
use crate::ensure;
use rustix::process::Signal;
use std::ffi::OsString;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;

/// The command line of an `axon-server`, and its process while it runs. Dropping it kills the
/// process.
pub struct Node {
    pub name: String,
    pub host: IpAddr,
    /// The port of its API. The next one is for its peers, and the one after that for a relay.
    pub port: u16,
    pub directory: PathBuf,
    /// The command that the node's command line is appended to, such as `ip netns exec`.
    pub prefix: Vec<OsString>,
    /// Additional arguments of each start.
    pub args: Vec<OsString>,
    /// The program of its next start.
    pub binary: PathBuf,
    /// The process of its latest start, which may have exited by itself.
    pub running: Option<Running>,
    /// The file that the output of all its processes is appended to.
    output: PathBuf,
}

impl Node {
    /// Describes a node whose data and output are under `root`. Starts nothing.
    pub fn new(binary: &Path, root: &Path, name: &str, port: u16) -> Self {
        Self {
            name: name.to_owned(),
            host: IpAddr::V4(Ipv4Addr::LOCALHOST),
            port,
            directory: root.join(name),
            prefix: Vec::new(),
            args: Vec::new(),
            binary: binary.to_owned(),
            running: None,
            output: root.join(format!("{name}.log")),
        }
    }

    /// Returns the address of its API.
    pub fn address(&self) -> SocketAddr {
        SocketAddr::new(self.host, self.port)
    }

    /// Returns the address at which it listens for its peers.
    pub fn peer_address(&self) -> SocketAddr {
        SocketAddr::new(self.host, self.port + 1)
    }

    /// Makes its peers connect through a relay, from its next start on.
    pub fn relay(&mut self) -> Check<Relay> {
        let address = SocketAddr::new(self.host, self.port + 2);
        self.args.extend(["--peer-advertise".into(), address.to_string().into()]);
        Relay::start(address, self.peer_address())
    }

    /// Creates a cluster whose only member is this node.
    pub async fn init(&self) -> Check {
        let name = format!("{} init", self.name);
        let init = Process::spawn(&name, &mut self.command("init"), &self.output)?;
        let status = init.wait(WAIT_MAX).await?;
        ensure!(status.success(), "{name} exited with {status}");
        Ok(())
    }

    /// Starts its process, and does not wait for it. A node with an empty directory joins through
    /// the peer addresses `members`.
    pub fn start(&mut self, members: &[SocketAddr]) -> Check {
        let mut command = self.command("run");
        command.args(["--listen", &self.address().to_string()]).args(&self.args);
        command.args(["--peer-listen", &self.peer_address().to_string()]);
        if !members.is_empty() {
            let members: Vec<String> = members.iter().map(ToString::to_string).collect();
            command.args(["--join", &members.join(",")]);
        }

        let running = Running::spawn(&self.name, &mut command, &self.output, self.address())?;
        self.running = Some(running);
        Ok(())
    }

    /// Starts its process, and blocks until it logs its address. Panics on failure.
    #[track_caller]
    pub fn run(&mut self) {
        self.start(&[]).unwrap();
        logged_address(self.running().process());
    }

    /// Returns the part of the command line that `init` and `run` share.
    fn command(&self, subcommand: &str) -> Command {
        let mut words = self.prefix.clone();
        words.push(self.binary.clone().into_os_string());

        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).args([subcommand, "--name", &self.name]);
        command.arg("--data-dir").arg(&self.directory);
        clear_settings(&mut command);
        command
    }

    /// Returns its server. Panics if the node is not started.
    #[track_caller]
    pub fn running(&self) -> &Running {
        self.running.as_ref().expect("the node runs")
    }

    /// Returns its process, or an error if the node is not started.
    pub fn process(&self) -> Check<&Process> {
        self.running.as_ref().map(Running::process).ok_or_else(|| self.not_running())
    }

    /// Returns the process id while the process runs.
    pub fn pid(&self) -> Option<u32> {
        self.running.as_ref()?.process().id()
    }

    /// Sends a signal that ends its process, and waits until the process has exited.
    pub async fn end(&mut self, signal: Signal) -> Check {
        let running = self.running.take().ok_or_else(|| self.not_running())?;
        running.process().end(signal).await?;
        Ok(())
    }

    /// Kills its process, and blocks until the process has exited. Panics if the node is not
    /// started.
    #[track_caller]
    pub fn kill(&mut self) {
        self.running.take().expect("the node runs").kill();
    }

    fn not_running(&self) -> String {
        format!("{} does not run", self.name)
    }
}
