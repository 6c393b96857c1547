//! Axon's examples, one file each. `make test-e2e` runs all but `client`. The README and the guide
//! quote them literally.
//!
//! This library has what several of them need: it starts three processes of one example, each with
//! a replica of the same cluster, and waits until a cluster is complete.

use axon_core::status::Membership;
use axon_core::{Cluster, Error};
use std::io::{self, BufRead, BufReader};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::Duration;

const READY_DEADLINE: Duration = Duration::from_secs(30);

/// The lines that the processes print, each with the number of its process.
pub type Lines = Receiver<(usize, String)>;

/// Another process of this example. Dropping it kills it.
pub struct Process(Child);

impl Process {
    /// Sends the signal `name`, such as `STOP` to pause the process and `CONT` to resume it.
    ///
    /// # Errors
    /// If there is no shell.
    pub fn signal(&self, name: &str) -> io::Result<()> {
        Command::new("sh").arg("-c").arg(format!("kill -{name} {}", self.0.id())).status().map(drop)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Returns three different loopback addresses on which nothing listens.
///
/// # Errors
/// If no port is free.
pub fn free_addresses() -> io::Result<[String; 3]> {
    // All are bound at once, because the system may assign a released port again.
    let bind = || TcpListener::bind("127.0.0.1:0");
    let [one, two, three] = [bind()?, bind()?, bind()?];

    let addresses = [one.local_addr()?, two.local_addr()?, three.local_addr()?];
    Ok(addresses.map(|address| address.to_string()))
}

/// Starts three processes of this example, with their data under `root`. Returns them and their
/// output.
///
/// # Errors
/// If a process cannot be started.
pub fn start_processes(root: &Path) -> io::Result<(Vec<Process>, Lines)> {
    let members = free_addresses()?;
    let (sender, lines) = mpsc::channel();

    let mut processes = Vec::new();
    for (number, address) in members.iter().enumerate() {
        let mut child = Command::new(std::env::current_exe()?)
            .arg("--replica")
            .arg(address)
            .arg(root.join(number.to_string()))
            .args(&members)
            .stdout(Stdio::piped())
            .spawn()?;

        let output = child.stdout.take().expect("the output is piped");
        forward_lines(number, output, sender.clone());
        processes.push(Process(child));
    }
    Ok((processes, lines))
}

/// Sends the lines that the process `number` prints, from a thread of its own.
fn forward_lines(number: usize, output: ChildStdout, sender: Sender<(usize, String)>) {
    std::thread::spawn(move || {
        for line in BufReader::new(output).lines().map_while(Result::ok) {
            let _ = sender.send((number, line));
        }
    });
}

/// Starts the replica of a process that [`start_processes`] has started. Returns `None` in the
/// parent process.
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

    // These processes start only once. A service leaves the creation to its operator.
    let is_first = members.first() == Some(&address);

    let name = address.replace(['.', ':'], "-");
    let builder = Cluster::builder().name(name).data_dir(directory).listen(address);
    let replica = builder.members(&members).start().await?;
    if is_first {
        replica.create_cluster(READY_DEADLINE).await?;
    }
    replica.wait_ready(READY_DEADLINE).await?;

    // Until all members vote, the cluster may not survive the death of one.
    wait_for_voters(&replica, members.len()).await?;
    Ok(Some(replica))
}

/// Waits until `replica` sees `count` voters. A new replica is a learner first, then a voter.
///
/// # Errors
/// If the replica has stopped.
pub async fn wait_for_voters(replica: &Cluster, count: usize) -> Result<(), Error> {
    loop {
        let members = replica.members()?;
        let voters = members.iter().filter(|member| member.membership == Membership::Voter);
        if voters.count() >= count {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}
