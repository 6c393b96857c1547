//! An orchestrator deploys and scales a service while something else goes wrong: syncs are slow,
//! the network is down, all disks are full, or a voter is in a crash loop.
//!
//! Each process has a new name, a new address and an empty disk, and joins through a name that
//! resolves late. When it has shut down, its disk is gone, and its address may stay silent. So a
//! vote that it takes with it is lost for good.
//!
//! * The cluster never needs an operator: after each step, all processes serve and hold the votes.
//! * There is one cluster, and each acknowledged add counts once.

use crate::plan::RunPlan;
use crate::random::{choose, millis_between, one_of};
use crate::run::{RunReport, simulate};
use crate::scaling::{are_running, count, statuses};
use crate::simulation::{AMPLE_FREE_BYTES, Cuts, LARGE_DISK_BYTES, Simulation, address};
use axon_core::config::{Origin, Promotion};
use axon_core::internals::runtime::simulation;
use axon_core::internals::transport::memory::{Cut, CutScope};
use axon_core::internals::{Rng, runtime};
use futures_util::future::join_all;
use std::time::Duration;
use tokio::time::sleep;

const VOTERS: usize = 3;
const PROCESSES_MAX: usize = 6;
/// The number of things that the orchestrator does in a run.
const STEPS: usize = 4;
/// The name that resolves to all processes.
const SERVICE: &str = "service";
const SYNC_MILLIS_MAX: u64 = 2_000;
const OUTAGE_MILLIS_MAX: u64 = 10_000;
/// How long the other faults last: longer than a shutdown waits.
const FAULT_TIME: Duration = Duration::from_secs(25);
/// The space that is left on a full disk.
const FULL_DISK_FREE_BYTES: u64 = 1 << 20;
/// The time limit for all processes to serve again.
const DEADLINE: Duration = Duration::from_mins(2);
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Runs `seed`.
pub fn run(seed: u64) -> RunReport {
    simulate(seed, scenario)
}

async fn scenario(seed: u64) -> RunReport {
    let mut rng = Rng::new(seed);
    let sim = Simulation::new(RunPlan::random_with_reliable_channels(&mut rng));
    sim.set_link_faults(sim.plan.network);

    // One service in four has a single process, and the same settings as the others.
    let minimum = if rng.once_in(4) { 1 } else { VOTERS };
    let mut service = Service { sim: &sim, rng: Rng::new(rng.next_u64()), running: Vec::new() };
    service.create(minimum).await;

    let counting = runtime::spawn(count(sim.clone(), Rng::new(rng.next_u64())));
    for _ in 0..STEPS {
        if sim.has_failed() {
            break;
        }

        // The new processes start before the old ones stop, and the oldest stop first.
        let room = if minimum == 1 { 2 } else { PROCESSES_MAX } - service.running.len();
        let added = room.min(1 + rng.below(3) as usize);
        let fault = inject_fault(&sim, Rng::new(rng.next_u64()), service.running.clone());
        tokio::join!(fault, service.start(added));
        service.wait_until_whole().await;

        let spare = service.running.len() - minimum;
        let stopping: Vec<u64> =
            service.running.drain(..=rng.below(spare as u64) as usize).collect();
        let fault = inject_fault(&sim, Rng::new(rng.next_u64()), service.running.clone());
        tokio::join!(fault, service.stop(stopping));
        service.wait_until_whole().await;
    }

    // A slow sync that began during the last fault may outlast it.
    sleep(Duration::from_millis(SYNC_MILLIS_MAX)).await;
    sim.stop_clients();
    counting.await.unwrap();
    sim.tear_down().await;
    let replicas = sim.all_replicas().len() as u64;
    RunReport { replicas, faults: 2 * STEPS, ..RunReport::of(&sim) }
}

struct Service<'a> {
    sim: &'a Simulation,
    rng: Rng,
    /// The processes that should be running, oldest first.
    running: Vec<u64>,
}

impl Service<'_> {
    async fn create(&mut self, processes: usize) {
        self.sim.add(1, Origin::Join(vec![SERVICE.into()]), Promotion::Auto);
        self.sim.create_cluster(1).await.unwrap();
        self.running.push(1);
        start(self.sim, 1).await;

        self.start(processes - 1).await;
        self.wait_until_whole().await;
    }

    async fn start(&mut self, processes: usize) {
        for _ in 0..processes {
            let number = self.sim.all_replicas().len() as u64 + 1;
            self.sim.add(number, Origin::Join(vec![SERVICE.into()]), Promotion::Auto);
            self.running.push(number);
            start(self.sim, number).await;
        }
        self.publish_addresses();
    }

    /// Shuts processes down at about the same time, and deletes their disks.
    async fn stop(&mut self, numbers: Vec<u64>) {
        let sim = self.sim;
        sim.trace.note(format!("shutting down {numbers:?}"));

        let stops = numbers.into_iter().map(|number| {
            let delay = millis_between(&mut self.rng, 0, 600);
            let vanishes = self.rng.once_in(2);
            async move {
                sleep(delay).await;
                sim.stop(number).await;
                sim.lose_disk(number).await;
                sim.retire(number);
                if vanishes {
                    sim.silence(address(number));
                }
            }
        });
        join_all(stops).await;
        self.publish_addresses();
    }

    fn publish_addresses(&mut self) {
        let addresses = self.running.iter().copied().map(address).collect();
        self.sim.dns.publish(SERVICE, addresses, millis_between(&mut self.rng, 0, 10_000));
    }

    async fn wait_until_whole(&self) {
        let deadline = runtime::now() + DEADLINE;
        while let Err(reason) = self.check_whole() {
            if self.sim.has_failed() || runtime::now() >= deadline {
                return self.sim.fail("serve", reason);
            }
            sleep(CHECK_INTERVAL).await;
        }
        self.sim.trace.note(format!("the voters are {:?}", statuses(self.sim)[0].voters));
    }

    fn check_whole(&self) -> Result<(), String> {
        for instance in self.sim.running() {
            let number = instance.number;
            instance.cluster.readiness().map_err(|error| format!("n{number}: {error}"))?;
        }

        let statuses = statuses(self.sim);
        let wanted = if self.running.len() < VOTERS { 1 } else { VOTERS };
        for status in &statuses {
            if status.voters.len() != wanted || !are_running(&status.voters, &statuses) {
                return Err(format!("{} has the voters {:?}", status.name, status.voters));
            }
        }
        Ok(())
    }
}

async fn start(sim: &Simulation, number: u64) {
    if let Err(error) = sim.start(number).await {
        sim.fail_start(number, &error);
    }
}

/// Injects a fault, and returns when it is over. Only one of the `staying` processes may crash.
async fn inject_fault(sim: &Simulation, mut rng: Rng, staying: Vec<u64>) {
    sleep(millis_between(&mut rng, 0, 300)).await;
    let all: Vec<u64> = sim.running().iter().map(|instance| instance.number).collect();

    match rng.below(4) {
        0 => slow_down_syncs(sim, &mut rng, &all).await,
        1 => cut_network(sim, &mut rng, &all).await,
        2 => fill_disks(sim, &all).await,
        _ => crash_repeatedly(sim, &mut rng, staying).await,
    }
}

async fn slow_down_syncs(sim: &Simulation, rng: &mut Rng, all: &[u64]) {
    let millis_max = rng.below(SYNC_MILLIS_MAX);
    sim.trace.note(format!("FAULT: syncs take up to {millis_max} ms"));

    for number in all {
        let time = millis_between(rng, millis_max / 2, millis_max);
        simulation::slow_syncs(sim.node_of(*number), time);
    }
    sleep(FAULT_TIME).await;
    for number in all {
        simulation::slow_syncs(sim.node_of(*number), Duration::ZERO);
    }
}

/// Cuts all links, or those of one process.
async fn cut_network(sim: &Simulation, rng: &mut Rng, all: &[u64]) {
    let isolated = if rng.once_in(2) { all.to_vec() } else { vec![one_of(rng, all)] };
    let cut = one_of(rng, &[Cut::Stall, Cut::Break]);
    let time = millis_between(rng, 0, OUTAGE_MILLIS_MAX);
    sim.trace.note(format!("FAULT: {isolated:?} are isolated for {time:?} ({cut:?})"));

    let mut cuts = Cuts::new();
    for one in &isolated {
        for other in all {
            cuts.insert((*one, *other), (cut, CutScope::default()));
            cuts.insert((*other, *one), (cut, CutScope::default()));
        }
    }
    sim.cut_links(cuts);
    sleep(time).await;
    sim.cut_links(Cuts::new());
}

async fn fill_disks(sim: &Simulation, all: &[u64]) {
    sim.trace.note("FAULT: all disks are full");
    let leave_free = |bytes| {
        for number in all {
            sim.with_replica(*number, |replica| replica.disk.leave_free(bytes, LARGE_DISK_BYTES));
        }
    };

    leave_free(FULL_DISK_FREE_BYTES);
    sleep(FAULT_TIME).await;
    leave_free(AMPLE_FREE_BYTES);

    // A replica is ready while writes are rejected, so give it time to notice the free space.
    sleep(Duration::from_secs(5)).await;
}

async fn crash_repeatedly(sim: &Simulation, rng: &mut Rng, staying: Vec<u64>) {
    let number = choose(rng, staying).unwrap();
    sim.trace.note(format!("FAULT: n{number} is in a crash loop"));

    let end = runtime::now() + FAULT_TIME;
    while runtime::now() < end {
        sim.crash(number, rng.next_u64()).await;
        sleep(millis_between(rng, 200, 3_000)).await;
        start(sim, number).await;
        sleep(millis_between(rng, 0, 3_000)).await;
    }
}
