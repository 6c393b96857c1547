//! The example `scaled_service` under load, with an orchestrator that knows nothing of Raft.
//!
//! Each process has a loopback address of its own, and a mount namespace whose `/etc/hosts` maps
//! one name to all of them. As behind a load balancer, a process gets calls from when it is ready
//! until just before it is stopped. None of these calls may fail.
//!
//! The address of a process that never returns is silent, and the name resolves to it for a while.

use crate::disks::attach_strace;
use crate::{SKIPPED, TestRun};
use axon_testkit::harness::http::{Call, HttpPool};
use axon_testkit::harness::process::Process;
use axon_testkit::harness::{Check, WAIT_MAX, binary, command};
use axon_testkit::{ensure, try_until};
use futures_util::future::try_join_all;
use hyper::Method;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use rustix::process::Signal;
use std::collections::VecDeque;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};
use tempfile::TempDir;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

const MOUNT: &str = r#"mount --bind "$0" /etc/hosts && exec "$@""#;
const PEERS: &str = "peers.axon.test";
const VOTERS: usize = 3;
const PROCESSES_MAX: usize = 12;
const PEER_PORT: u16 = 7000;
/// How many addresses of departed processes the name still resolves to.
const VANISHED_MAX: usize = 5;
/// How long a single voter takes to promote two new standbys.
const GROWTH_TIME: Duration = Duration::from_secs(35);
/// Delays a sync, in microseconds.
const SLOW_SYNC: &str = "delay_exit=700000";
/// The pause between two calls to one process.
const CALL_INTERVAL: Duration = Duration::from_millis(100);
/// How soon after a signal to its holder the job must run elsewhere.
const HANDOVER_MAX: Duration = Duration::from_secs(1);
/// The time to live of the job's lock, for which a killed process keeps its lock key in the queue.
const LOCK_TTL: Duration = Duration::from_secs(10);

/// Scales, deploys, restarts and kills the processes at random.
pub async fn run(run: &TestRun) -> Check<String> {
    let mut service = ScaledService::create(run, Release::current()?).await?;
    let mut rng = StdRng::seed_from_u64(run.seed);
    let begun = Instant::now();
    let mut rounds = 0;

    while begun.elapsed() < run.time() {
        let mut steps = STEPS;
        steps.shuffle(&mut rng);
        for step in steps {
            service.pods.shuffle(&mut rng);
            let description = format!("{step:?} with {} processes", service.pods.len());
            let result = service.perform(step, &mut rng).await;
            result.map_err(|error| format!("{description}: {error}"))?;
        }
        rounds += 1;
    }

    let handovers = service.handovers.len();
    let slowest = service.handovers.iter().max().copied().ok_or("the job never moved")?;
    ensure!(slowest < HANDOVER_MAX, "the job moved only after {slowest:?}");

    let names = service.next_number;
    Ok(format!(
        "{rounds} rounds of all steps with {names} names; {} adds, none failed; the job moved \
         {handovers} times, within {} ms",
        service.finish().await?,
        slowest.as_millis()
    ))
}

/// Destroys the three voters of five processes, a minute apart.
pub async fn lose_voters(run: &TestRun) -> Check<String> {
    let mut service = ScaledService::create(run, Release::current()?).await?;
    service.add(2).await?;

    // The first three processes were ready before the others started, so they are the voters.
    for _ in 0..VOTERS {
        service.stop(1, Signal::KILL).await?;
        tokio::time::sleep(Duration::from_mins(1)).await;
    }
    Ok(format!("{} adds, none failed", service.finish().await?))
}

#[derive(Debug, Clone, Copy)]
enum Step {
    Scale,
    DeployWithVolumes,
    DeployWithNewNames,
    ScaleDownWithSlowSyncs,
    ShrinkToOneAndBack,
    RestartAll,
    Kill,
}

const STEPS: [Step; 10] = [
    Step::Scale,
    Step::Scale,
    Step::Scale,
    Step::Scale,
    Step::DeployWithVolumes,
    Step::DeployWithNewNames,
    Step::ScaleDownWithSlowSyncs,
    Step::ShrinkToOneAndBack,
    Step::RestartAll,
    Step::Kill,
];

/// What a deploy does with the volume of each process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Volume {
    Kept,
    /// The new process has the same name and address.
    Emptied,
    /// The new process has a new name and address, and starts before the old one stops.
    New,
}

/// A release of the service.
#[derive(Clone)]
pub struct Release {
    pub program: PathBuf,
    /// The cluster version that it upgrades to.
    pub cluster_version: Option<u16>,
}

impl Release {
    /// Returns the release with this build of Axon.
    pub fn current() -> Check<Self> {
        Ok(Self { program: binary(None, "scaled-service")?, cluster_version: None })
    }
}

pub struct ScaledService {
    /// The running processes. Declared first, so that they end before their files are removed.
    pods: Vec<Pod>,
    root: TempDir,
    /// What new processes run.
    pub release: Release,
    http: HttpPool,
    /// The second byte of all addresses, which keeps concurrent tests apart.
    network: u8,
    next_number: u16,
    /// The number of voters that new processes are configured with.
    voters: usize,
    /// The peer ports of departed processes, oldest first. Nobody answers there.
    vanished: VecDeque<(u16, TcpListener)>,
    /// The acknowledged adds of the clients that have ended.
    adds: u64,
    /// How long the job took to move, each time its holder was shut down.
    handovers: Vec<Duration>,
}

/// A process with its client. Its number determines its name, its address and its volume.
struct Pod {
    number: u16,
    process: Process,
    stop_client: oneshot::Sender<()>,
    client: JoinHandle<Check<u64>>,
}

impl ScaledService {
    /// Creates the cluster, and starts its voters.
    pub async fn create(run: &TestRun, release: Release) -> Check<Self> {
        command("unshare", &["--mount", "true"]).map_err(|error| format!("{SKIPPED}{error}"))?;
        let mut service = Self {
            pods: Vec::new(),
            root: tempfile::tempdir_in(run.directory()).map_err(|error| error.to_string())?,
            release,
            http: HttpPool::default(),
            network: rand::rng().random_range(100..200),
            next_number: 0,
            voters: VOTERS,
            vanished: VecDeque::new(),
            adds: 0,
            handovers: Vec::new(),
        };
        service.root.disable_cleanup(run.args.keep);

        service.publish_addresses(&[0])?;
        let init = service.spawn(0, &["init"])?;
        ensure!(init.wait(WAIT_MAX).await?.success(), "init failed: {}", init.output());

        service.add(VOTERS).await?;
        Ok(service)
    }

    async fn perform(&mut self, step: Step, rng: &mut StdRng) -> Check {
        let count = self.pods.len();
        match step {
            Step::Scale => {
                let wanted = rng.random_range(VOTERS..=PROCESSES_MAX);
                self.add(wanted.saturating_sub(count)).await?;
                self.remove(count.saturating_sub(wanted)).await?;
            }
            Step::DeployWithVolumes => self.deploy(Volume::Kept).await?,
            Step::DeployWithNewNames => self.deploy(Volume::New).await?,
            Step::ScaleDownWithSlowSyncs => {
                self.add(VOTERS.min(PROCESSES_MAX - count)).await?;
                let _slow = self.slow_down_syncs()?;

                // The job moves as slowly as the disks, and its lock may have to expire.
                let handovers = self.handovers.len();
                self.remove(VOTERS).await?;
                self.handovers.truncate(handovers);
            }
            Step::ShrinkToOneAndBack => {
                self.voters = 1;
                self.deploy(Volume::New).await?;
                self.remove(count - 1).await?;

                self.voters = VOTERS;
                self.deploy(Volume::New).await?;
                self.deploy(Volume::New).await?;
                self.add(VOTERS - 1).await?;
                tokio::time::sleep(GROWTH_TIME).await;
            }
            // In both cases, a process may leave its lock key behind.
            Step::RestartAll => {
                self.restart(count, Signal::TERM).await?;
                tokio::time::sleep(LOCK_TTL + 2 * HANDOVER_MAX).await;
            }
            Step::Kill => {
                self.restart(1, Signal::KILL).await?;
                tokio::time::sleep(LOCK_TTL + 2 * HANDOVER_MAX).await;
            }
        }
        Ok(())
    }

    /// Starts `count` processes with new names, new addresses and empty volumes.
    pub async fn add(&mut self, count: usize) -> Check {
        let numbers: Vec<u16> = (self.next_number..).take(count).collect();
        self.next_number += count as u16;
        self.start(&numbers).await
    }

    /// Replaces the processes, one after the other.
    pub async fn deploy(&mut self, volume: Volume) -> Check {
        for _ in 0..self.pods.len() {
            if volume == Volume::New {
                self.add(1).await?;
                self.remove(1).await?;
                continue;
            }

            let numbers = self.stop(1, Signal::TERM).await?;
            if volume == Volume::Emptied {
                let directory = self.root.path().join(name(numbers[0]));
                std::fs::remove_dir_all(directory).map_err(|error| error.to_string())?;
            }
            self.start(&numbers).await?;
        }
        Ok(())
    }

    /// Reports whether a running process has printed `text`.
    pub fn has_printed(&self, text: &str) -> bool {
        self.pods.iter().any(|pod| pod.process.output().contains(text))
    }

    /// Shuts the first `count` processes down for good.
    async fn remove(&mut self, count: usize) -> Check {
        for number in self.stop(count, Signal::TERM).await? {
            let silent = TcpListener::bind((self.address(number).ip(), PEER_PORT));
            self.vanished.push_back((number, silent.map_err(|error| error.to_string())?));
        }

        self.vanished.drain(..self.vanished.len().saturating_sub(VANISHED_MAX));
        self.publish_addresses(&[])
    }

    /// Delays the syncs of all running processes, until the result is dropped.
    fn slow_down_syncs(&self) -> Check<Vec<Process>> {
        let attach = |pod: &Pod| {
            let trace = self.root.path().join(format!("syncs-{}", pod.number));
            attach_strace(pod.process.id().ok_or("a process has exited")?, SLOW_SYNC, &trace)
        };
        self.pods.iter().map(attach).collect()
    }

    async fn restart(&mut self, count: usize, signal: Signal) -> Check {
        let numbers = self.stop(count, signal).await?;
        self.start(&numbers).await
    }

    /// Starts processes at once, and waits until all of them are ready.
    async fn start(&mut self, numbers: &[u16]) -> Check {
        self.publish_addresses(numbers)?;
        let processes: Check<Vec<_>> =
            numbers.iter().map(|number| self.spawn(*number, &[])).collect();

        for (&number, process) in numbers.iter().zip(processes?) {
            let address = self.address(number);
            let ready = self.http.until_ready(address).await;
            ready.map_err(|error| format!("{error}\n{}", process.output()))?;

            let (stop_client, stopped) = oneshot::channel();
            let client = tokio::spawn(call_until(address, stopped));
            self.pods.push(Pod { number, process, stop_client, client });
        }
        Ok(())
    }

    /// Stops the first `count` processes at once, and returns their numbers.
    async fn stop(&mut self, count: usize, signal: Signal) -> Check<Vec<u16>> {
        let pods: Vec<Pod> = self.pods.drain(..count).collect();
        let had_job = self.has_job(&pods).await?;

        let mut numbers = Vec::new();
        let mut processes = Vec::new();
        for Pod { number, process, stop_client, client } in pods {
            drop(stop_client);
            self.adds += client.await.map_err(|error| error.to_string())??;
            numbers.push(number);
            processes.push(process);
        }

        let signaled = Instant::now();
        processes.iter().try_for_each(|process| process.signal(signal))?;
        if had_job && signal == Signal::TERM && !self.pods.is_empty() {
            let has_moved = async || Ok(self.has_job(&self.pods).await?.then_some(()));
            try_until("another process has the job", WAIT_MAX, has_moved).await?;
            self.handovers.push(signaled.elapsed());
        }

        for process in processes {
            let is_clean = process.wait(WAIT_MAX).await?.success();
            ensure!(is_clean || signal == Signal::KILL, "a stop failed: {}", process.output());
        }
        self.publish_addresses(&[])?;
        Ok(numbers)
    }

    /// Ends the load, checks that each add has counted once, and returns their number.
    pub async fn finish(mut self) -> Check<u64> {
        let address = self.address(self.pods[0].number);
        let mut processes = Vec::new();
        for Pod { process, stop_client, client, .. } in self.pods {
            drop(stop_client);
            self.adds += client.await.map_err(|error| error.to_string())??;
            processes.push(process);
        }

        let counted = add(&self.http, address).await? - 1;
        ensure!(counted == self.adds, "{} adds were counted as {counted}", self.adds);
        Ok(counted)
    }

    async fn has_job(&self, pods: &[Pod]) -> Check<bool> {
        let asking = pods.iter().map(|pod| self.http.get(self.address(pod.number), "/job"));
        Ok(try_join_all(asking).await?.iter().any(|answer| answer.text() == "true"))
    }

    /// Makes the name of the service resolve to the vanished processes, the running ones, and the
    /// `starting` ones.
    fn publish_addresses(&self, starting: &[u16]) -> Check {
        let vanished = self.vanished.iter().map(|(number, _)| number);
        let numbers = vanished.chain(self.pods.iter().map(|pod| &pod.number)).chain(starting);
        let lines: Vec<_> =
            numbers.map(|number| format!("{} {PEERS}\n", self.address(*number).ip())).collect();
        std::fs::write(self.root.path().join("hosts"), lines.concat())
            .map_err(|error| error.to_string())
    }

    fn spawn(&self, number: u16, args: &[&str]) -> Check<Process> {
        let root = self.root.path();
        let name = name(number);

        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", MOUNT]).arg(root.join("hosts"));
        command.arg(&self.release.program).args(args);
        command.env("POD_NAME", &name).env("POD_IP", self.address(number).ip().to_string());
        command.env("PEERS", PEERS).env("DATA_DIR", root.join(&name));
        command.env("CLUSTER_SECRET", "5e1b09c4d7a2f38686a3f7d0c1e95b24");
        command.env("VOTERS", self.voters.to_string());
        if let Some(version) = self.release.cluster_version {
            command.env("CLUSTER_VERSION", version.to_string());
        }
        // Otherwise glibc may return only the first address in the file.
        command.env("RESOLV_MULTI", "on");
        Process::spawn(&name, &mut command, &root.join(format!("{name}.log")))
    }

    fn address(&self, number: u16) -> SocketAddr {
        let [high, low] = number.to_be_bytes();
        (Ipv4Addr::new(127, self.network, high, low), 8000).into()
    }
}

fn name(number: u16) -> String {
    format!("pod-{number}")
}

/// Adds through the process at `address` until the sender of `stopped` is dropped. Returns the
/// number of adds.
async fn call_until(address: SocketAddr, mut stopped: oneshot::Receiver<()>) -> Check<u64> {
    let http = HttpPool::default();
    let mut adds = 0;
    while tokio::time::timeout(CALL_INTERVAL, &mut stopped).await.is_err() {
        add(&http, address).await?;
        adds += 1;
    }
    Ok(adds)
}

/// Adds once, without a retry, and returns the sum.
async fn add(http: &HttpPool, address: SocketAddr) -> Check<u64> {
    let sent = http.send(address, Call::new(Method::POST, "/visits")).await;
    let answer = sent.map_err(|failure| format!("{address}: {}", failure.reason))?;
    answer.text().parse().map_err(|_| format!("an add failed at {address}: {}", answer.brief()))
}
