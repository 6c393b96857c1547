//! Three replicas with one list of members are killed, wiped and started in any order. They must
//! never create a second cluster, although an operator asks for one after every start.
//!
//! * With odd seeds, disks are lost at any time, even before the first cluster exists. All replicas
//!   that have an identity must belong to one cluster.
//! * With even seeds, a disk is lost only while all replicas serve. In the end, all of them must be
//!   back, with the data.

use crate::plan::RunPlan;
use crate::run::{RunReport, simulate};
use crate::simulation::{Instance, Simulation, address};
use axon_core::config::{Origin, Promotion};
use axon_core::internals::{Rng, runtime};
use axon_core::{ClusterId, Config};
use axon_testkit::fill;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

const REPLICAS: u64 = 3;
/// The number of starts, kills and wipes in a run.
const STEPS: usize = 8;
/// The interval between checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The time limit for all replicas to serve again.
const DEADLINE: Duration = Duration::from_mins(2);
/// How long replicas that may never serve again are observed at the end.
const FINAL_OBSERVATION: Duration = Duration::from_secs(10);

/// Runs `seed`.
pub fn run(seed: u64) -> RunReport {
    simulate(seed, scenario)
}

async fn scenario(seed: u64) -> RunReport {
    let mut rng = Rng::new(seed);
    let sim = set_up(&mut rng);
    let keeps_quorum = seed.is_multiple_of(2);
    let mut known = KnownClusters::default();

    if keeps_quorum {
        start_all_and_wait(&sim, &mut known).await;
        write_key(&sim).await;
    }

    let mut lost_disks = 0;
    for _ in 0..STEPS {
        let number = 1 + rng.below(REPLICAS);
        let wants_wipe = rng.once_in(2);

        // With `keeps_quorum`, a disk is lost only while all replicas serve. So a stopped replica
        // is started instead.
        let is_stopped = sim.instance(number).is_none();
        let is_wiped = wants_wipe && !(is_stopped && keeps_quorum);
        if is_wiped {
            if keeps_quorum {
                start_all_and_wait(&sim, &mut known).await;
            }
            sim.trace.note(format!("n{number} loses its disk"));
            sim.lose_disk(number).await;
            known.clusters.remove(&number);
            lost_disks += 1;
        } else if is_stopped {
            start(&sim, number).await;
        } else {
            sim.trace.note(format!("n{number} is killed"));
            sim.crash(number, rng.next_u64()).await;
        }

        let next_step_at = runtime::now() + Duration::from_millis(rng.below(3_000));
        while runtime::now() < next_step_at {
            known.check(&sim);
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    if keeps_quorum {
        start_all_and_wait(&sim, &mut known).await;
        check_key(&sim).await;
    } else {
        start_all(&sim).await;
        tokio::time::sleep(FINAL_OBSERVATION).await;
        known.check(&sim);
    }

    sim.tear_down().await;
    RunReport { replicas: REPLICAS, faults: lost_disks, ..RunReport::of(&sim) }
}

/// Returns a simulation whose replicas have not been started yet.
fn set_up(rng: &mut Rng) -> Arc<Simulation> {
    // Heartbeats and elections of idle replicas take most of the time, so make them rare.
    let mut plan = RunPlan::random(rng);
    plan.config = fill!(Config {
        heartbeat_interval: Duration::from_millis(200),
        election_timeout_min: Duration::from_millis(1_500),
        election_timeout_max: Duration::from_secs(2)
    });

    let sim = Simulation::new(plan);
    let members: Vec<String> = (1..=REPLICAS).map(address).collect();
    for number in 1..=REPLICAS {
        sim.add(number, Origin::Members(members.clone()), Promotion::Auto);
    }
    sim.set_link_faults(sim.plan.network);
    sim
}

/// The cluster id that each replica has last reported, unless it has lost its disk since.
#[derive(Default)]
struct KnownClusters {
    clusters: BTreeMap<u64, ClusterId>,
}

impl KnownClusters {
    /// Asks the running replicas again, and checks that all known cluster ids are equal.
    fn check(&mut self, sim: &Simulation) {
        for Instance { number, cluster, .. } in sim.running() {
            if let Ok(status) = cluster.status() {
                self.clusters.insert(number, status.cluster_id);
            }
        }

        let cluster_ids: BTreeSet<_> = self.clusters.values().collect();
        if cluster_ids.len() > 1 {
            sim.fail("one cluster", format!("there are two clusters: {:?}", self.clusters));
        }
    }
}

async fn start(sim: &Simulation, number: u64) {
    if let Err(error) = sim.start(number).await {
        sim.fail_start(number, &error);
    }
    if let Some(instance) = sim.instance(number) {
        runtime::spawn(instance.request_cluster(DEADLINE));
    }
}

async fn start_all(sim: &Simulation) {
    for number in 1..=REPLICAS {
        if sim.instance(number).is_none() {
            start(sim, number).await;
        }
    }
}

/// Starts the stopped replicas, and waits until the cluster is complete.
async fn start_all_and_wait(sim: &Simulation, known: &mut KnownClusters) {
    start_all(sim).await;

    let deadline = runtime::now() + DEADLINE;
    loop {
        known.check(sim);
        let running = sim.running();
        if is_complete(&running) {
            return;
        }

        if sim.has_failed() || runtime::now() >= deadline {
            return sim.fail("serve", "not all replicas serve");
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Returns whether all replicas serve, and each has exactly these replicas as its voters.
fn is_complete(running: &[Instance]) -> bool {
    let statuses: Vec<_> =
        running.iter().filter_map(|instance| instance.cluster.status().ok()).collect();
    let ids: BTreeSet<_> = statuses.iter().map(|status| status.node_id).collect();
    if ids.len() as u64 != REPLICAS {
        return false;
    }

    let agree_on_voters = statuses.iter().all(|status| ids.iter().eq(&status.voters));
    agree_on_voters && running.iter().all(|instance| instance.cluster.readiness().is_ok())
}

async fn write_key(sim: &Simulation) {
    let instance = sim.running().remove(0);
    let store = instance.cluster.store();
    let put = instance.run(DEADLINE, async move { store.put("color", "green").await });
    if !matches!(put.await, Some(Ok(_))) {
        sim.fail("serve", "a put fails in a healthy cluster");
    }
}

/// Checks that every replica has what [`write_key`] wrote.
async fn check_key(sim: &Simulation) {
    for instance in sim.running() {
        let store = instance.cluster.store();
        let read = instance.run(DEADLINE, async move { store.get("color").await });
        if !matches!(read.await, Some(Ok(Some(found))) if found.value == "green") {
            sim.fail("data", format!("n{} does not have what was written", instance.number));
        }
    }
}
