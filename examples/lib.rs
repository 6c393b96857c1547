//! Axon's examples, one file each. `make test-e2e` runs all but `client`. The README and the guide
//! quote them literally.
//!
//! This library starts several processes of one example, each with a replica of the same cluster.

use axon_core::status::{MemberStatus, Membership};
use axon_core::{Cluster, Error};
use std::io::{self, BufRead, BufReader};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

const READY_DEADLINE: Duration = Duration::from_secs(30);

/// The lines that the processes print, each with the number of its process.
pub type Lines = Receiver<(usize, String)>;

/// Another process of this example. Dropping it kills it.
pub struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Starts three processes of this example, with their data under `root`. Returns them and their output.
///
/// # Errors
/// If a process cannot be started.
pub fn start_processes(root: &Path) -> io::Result<(Vec<Process>, Lines)> {
    let free = || TcpListener::bind("127.0.0.1:0")?.local_addr();
    let members = [free()?, free()?, free()?].map(|address| address.to_string());
    let (sender, lines) = mpsc::channel();
    let start = |number: usize| -> io::Result<Process> {
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("--replica").arg(&members[number]).arg(root.join(number.to_string()));
        let mut child = command.args(&members).stdout(Stdio::piped()).spawn()?;
        let output = child.stdout.take().expect("the output is piped");
        let sender = sender.clone();
        std::thread::spawn(move || {
            for line in BufReader::new(output).lines().map_while(Result::ok) {
                let _ = sender.send((number, line));
            }
        });
        Ok(Process(child))
    };
    Ok(((0..members.len()).map(start).collect::<io::Result<_>>()?, lines))
}

/// Returns the replica of this process if [`start_processes`] has started it, and `None` in the first process.
///
/// # Errors
/// If the replica cannot be started.
pub async fn replica() -> Result<Option<Cluster>, Error> {
    let mut arguments = std::env::args().skip(1);
    if arguments.next().as_deref() != Some("--replica") {
        return Ok(None);
    }
    let address = arguments.next().expect("an address");
    let directory = arguments.next().expect("a directory");
    let members: Vec<String> = arguments.collect();
    let name = address.replace(['.', ':'], "-");
    let builder = Cluster::builder().name(name).data_dir(directory).listen(address);
    let replica = builder.members(&members).start().await?;
    replica.wait_ready(READY_DEADLINE).await?;
    // Until all of them vote, the cluster may not survive the death of one.
    let votes = |member: &MemberStatus| member.membership == Membership::Voter;
    while replica.members()?.iter().filter(|member| votes(member)).count() < members.len() {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    Ok(Some(replica))
}
