//! Deploys the example `rolling_upgrade` as three processes from version 1 to 2, through faults.

#![allow(clippy::unwrap_used, reason = "tests")]

use axon_core::config::Promotion;
use axon_core::{Cluster, Error};
use axon_testkit::{ports, until, within};
use futures_util::TryStreamExt;
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, PipeWriter, Write};
use std::process::{Child, Command};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// That of the example's election.
const TTL: Duration = Duration::from_secs(3);
const DEADLINE: Duration = Duration::from_mins(1);

/// What the processes have printed, each line with the number of its process.
type Output = Arc<Mutex<Vec<(usize, String)>>>;

struct Process {
    child: Child,
    /// The pipe to which it prints.
    pipe: PipeWriter,
    is_pipe_stuck: Arc<AtomicBool>,
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Process {
    fn signal(&self, name: &str) {
        let kill = format!("kill -{name} {}", self.child.id());
        assert!(Command::new("sh").args(["-c", &kill]).status().unwrap().success());
    }

    /// Lets its pipe run full, as a stuck log collector does. Its next line then blocks its runtime.
    fn hang(&self) {
        self.is_pipe_stuck.store(true, Ordering::Relaxed);
        let mut pipe = self.pipe.try_clone().unwrap();
        thread::spawn(move || pipe.write_all(&vec![b'\n'; 256 << 10]));
    }
}

struct Service {
    root: TempDir,
    members: Vec<String>,
    processes: BTreeMap<usize, Process>,
    output: Output,
}

impl Service {
    /// Kills the process `number`, and starts it with `version`.
    fn launch(&mut self, number: usize, version: u32) {
        if let Some(mut old) = self.processes.remove(&number) {
            assert_eq!(old.child.try_wait().unwrap(), None, "{:?}", self.output);
        }

        // This test is in `target/debug/deps`, the example next to that.
        let test = std::env::current_exe().unwrap();
        let mut command =
            Command::new(test.ancestors().nth(2).unwrap().join("examples/rolling_upgrade"));
        command.arg(version.to_string()).arg(self.root.path().join(number.to_string()));
        command.arg(&self.members[number]).args(&self.members);

        let (reader, pipe) = std::io::pipe().unwrap();
        command.stdout(pipe.try_clone().unwrap()).stderr(pipe.try_clone().unwrap());
        let is_pipe_stuck = Arc::<AtomicBool>::default();
        let (is_stuck, output) = (is_pipe_stuck.clone(), self.output.clone());
        thread::spawn(move || {
            for line in BufReader::new(reader).lines().map(Result::unwrap) {
                while is_stuck.load(Ordering::Relaxed) {
                    thread::sleep(Duration::from_millis(10));
                }
                if !line.is_empty() {
                    output.lock().unwrap().push((number, line));
                }
            }
        });
        let child = command.spawn().unwrap();
        self.processes.insert(number, Process { child, pipe, is_pipe_stuck });
    }

    fn deploy(&mut self, number: usize, version: u32) {
        self.launch(number, version);
        let took = format!("took {}-", self.processes[&number].child.id());
        self.wait_for(0, |_, line| line.starts_with(&took));
    }

    /// Returns the number of lines so far.
    fn position(&self) -> usize {
        self.output.lock().unwrap().len()
    }

    /// Waits for the first line after `position` that is `wanted`.
    #[track_caller]
    fn wait_for(&self, position: usize, wanted: impl Fn(usize, &str) -> bool) -> (usize, String) {
        within(DEADLINE, "a process prints the line", || {
            let output = self.output.lock().unwrap();
            output[position..].iter().find(|(number, line)| wanted(*number, line)).cloned()
        })
    }

    /// Waits until the process `number` has taken orders for longer than a lease lasts.
    fn let_work(&self, number: usize) {
        let took = |printer, line: &str| printer == number && line.starts_with("took");
        self.wait_for(self.position(), took);
        thread::sleep(2 * TTL);
        self.wait_for(self.position(), took);
    }

    /// Returns the processes that have printed `line`, in order.
    fn printers_of(&self, line: &str) -> Vec<usize> {
        let output = self.output.lock().unwrap();
        output.iter().filter(|printed| printed.1 == line).map(|printed| printed.0).collect()
    }

    fn leader(&self) -> usize {
        *self.printers_of("leading").last().unwrap()
    }

    /// Asks the process `number` to raise the minimum, and returns its answer.
    fn raise(&self, number: usize) -> String {
        let position = self.position();
        self.processes[&number].signal("USR1");
        self.wait_for(position, |_, line| line.contains("raised")).1
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("{:?}", self.output);
        }
    }
}

#[test]
fn a_deploy_survives_a_rollback_a_paused_old_process_and_a_hung_leader() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let mut service = Service {
        root: tempfile::tempdir().unwrap(),
        members: (0..3).map(|_| ports::address().to_string()).collect(),
        processes: BTreeMap::new(),
        output: Output::default(),
    };
    (0..3).for_each(|number| service.launch(number, 1));
    runtime.block_on(axon_core::serve::create_cluster(&service.members, None, DEADLINE)).unwrap();
    service.let_work(2);

    // Version 2 leads for a while, and is then rolled back.
    (0..3).for_each(|number| service.deploy(number, 2));
    service.let_work(0);
    service.deploy(2, 1);
    service.let_work(2);

    // The old process is paused for longer than any lease, and still counts.
    service.processes[&2].signal("STOP");
    service.let_work(0);
    let refusal = service.raise(0);
    assert!(refusal.contains("is down, and last ran version 1"), "{refusal}");

    // The replica of the hung leader is needed for the quorum.
    let (hung, position, begun) = (service.leader(), service.position(), Instant::now());
    service.processes[&hung].hang();
    let (successor, _) = service.wait_for(position, |_, line| line == "leading");
    let failover = begun.elapsed();
    eprintln!("the hung leader was replaced after {failover:?}");
    assert!(successor == 1 - hung && failover < TTL + Duration::from_secs(1), "{failover:?}");

    service.processes[&hung].is_pipe_stuck.store(false, Ordering::Relaxed);
    service.processes[&2].signal("CONT");
    service.let_work(2);
    assert!(service.printers_of("backfilled").is_empty());

    service.deploy(2, 2);
    assert_eq!(service.raise(0), "raised");
    service.wait_for(0, |_, line| line == "backfilled");

    // The old build is refused now, and the next leader does not backfill again.
    let (leader, position) = (service.leader(), service.position());
    service.launch(leader, 1);
    service.wait_for(position, |_, line| line.contains("ServiceTooOld"));
    assert!(!service.processes.remove(&leader).unwrap().child.wait().unwrap().success());
    service.deploy(leader, 2);
    service.let_work(leader);
    assert_ne!(service.leader(), leader);
    assert_eq!(service.printers_of("backfilled").len(), 1);

    runtime.block_on(check_orders(&service)).unwrap();
    for process in service.processes.values_mut() {
        assert_eq!(process.child.try_wait().unwrap(), None);
    }
}

/// Checks through a further replica that each order that was taken is stored, and is shipped.
async fn check_orders(service: &Service) -> Result<(), Error> {
    let taken: Vec<String> = {
        let output = service.output.lock().unwrap();
        output.iter().filter_map(|(_, line)| Some(line.strip_prefix("took ")?.into())).collect()
    };

    let builder = Cluster::builder().name("auditor").data_dir(service.root.path().join("auditor"));
    let builder = builder.listen(ports::address().to_string()).join(&service.members);
    let builder =
        builder.service_version(2).configure(|config| config.promotion = Promotion::Never);
    let replica = builder.start().await?;
    replica.wait_ready(DEADLINE).await?;

    let orders = replica.store().typed::<String>("orders/");
    until("all orders are shipped", async || {
        let found = orders.get_many(&taken).await.unwrap().items;
        found.into_iter().all(|order| order.expect("it is stored").value == "Shipped").then_some(())
    })
    .await;

    let stored: Vec<_> = orders.range(..).stream().await?.try_collect().await?;
    assert!(stored.iter().all(|order| order.value != "Closed"));
    eprintln!("{} orders were taken", taken.len());
    Ok(())
}
