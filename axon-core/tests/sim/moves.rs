//! All replicas crash, and restart at new addresses, which may be each other's old ones. So the log
//! has no address that works, and no leader can correct it. The replicas know the address of only
//! one of them, and must find the others by gossip.
//!
//! * The cluster never needs an operator: all replicas serve again, with the ids that they had.
//! * Each acknowledged add counts once.

use crate::plan::RunPlan;
use crate::random::{choose, millis_between, one_of};
use crate::run::{RunReport, simulate};
use crate::scaling::{count, statuses};
use crate::simulation::{Simulation, address};
use axon_core::NodeId;
use axon_core::config::{Origin, Promotion};
use axon_core::internals::runtime::simulation;
use axon_core::internals::{Rng, runtime};
use std::time::Duration;
use tokio::time::sleep;

/// The number of times that all replicas move in a run.
const MOVES: usize = 3;
/// The number of addresses that the replicas share.
const ADDRESSES: u64 = 9;
const CLOCK_STEP_MILLIS: i64 = 600_000;
/// The name that resolves to one of the replicas.
const CONTACT: &str = "contact";
/// The time limit for all replicas to serve again.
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

    let replicas = one_of(&mut rng, &[3, 5]);
    for number in 1..=replicas {
        sim.add(number, Origin::Join(vec![CONTACT.into()]), Promotion::Auto);
    }
    sim.create_cluster(1).await.unwrap();
    sim.dns.publish(CONTACT, vec![address(1)], Duration::ZERO);
    start_all(&sim, &mut rng).await;
    let ids = node_ids(&sim);

    let counting = runtime::spawn(count(sim.clone(), Rng::new(rng.next_u64())));
    for _ in 0..MOVES {
        sleep(millis_between(&mut rng, 0, 3_000)).await;
        move_all(&sim, &mut rng).await;
        start_all(&sim, &mut rng).await;

        if node_ids(&sim) != ids {
            sim.fail("identity", format!("the ids were {ids:?}, and are {:?}", node_ids(&sim)));
        }
        if sim.has_failed() {
            break;
        }
    }

    sim.stop_clients();
    counting.await.unwrap();
    sim.tear_down().await;
    RunReport { replicas, faults: MOVES, ..RunReport::of(&sim) }
}

/// Crashes all replicas, and gives each a new address. An old one may stay silent.
async fn move_all(sim: &Simulation, rng: &mut Rng) {
    let mut taken = Vec::new();
    for number in sim.all_replicas() {
        let old = sim.address_of(number);
        sim.crash(number, rng.next_u64()).await;
        if rng.once_in(2) {
            sim.silence(old.clone());
        }

        let free = (1..=ADDRESSES).map(address).filter(|new| *new != old && !taken.contains(new));
        let new = choose(rng, free.collect()).unwrap();
        sim.trace.note(format!("FAULT: n{number} moves from {old} to {new}"));
        sim.with_replica(number, |replica| replica.config.listen = Some(new.clone()));
        taken.push(new);

        // The next instance runs on a machine whose clock may be behind.
        if rng.once_in(4) {
            simulation::shift_wall_clock(sim.node_of(number) + 1, -CLOCK_STEP_MILLIS);
        }
    }

    let contact = choose(rng, taken).unwrap();
    sim.dns.publish(CONTACT, vec![contact], millis_between(rng, 0, 10_000));
}

/// Starts all replicas, and waits until they are ready and have three voters.
async fn start_all(sim: &Simulation, rng: &mut Rng) {
    for number in sim.all_replicas() {
        sleep(millis_between(rng, 0, 1_000)).await;
        if let Err(error) = sim.start(number).await {
            return sim.fail_start(number, &error);
        }
    }

    let deadline = runtime::now() + DEADLINE;
    while let Err(reason) = check_whole(sim) {
        if sim.has_failed() || runtime::now() >= deadline {
            return sim.fail("serve", reason);
        }
        sleep(CHECK_INTERVAL).await;
    }
}

fn check_whole(sim: &Simulation) -> Result<(), String> {
    for instance in sim.running() {
        let number = instance.number;
        let status = instance.cluster.readiness().and_then(|()| instance.cluster.status());
        let status = status.map_err(|error| format!("n{number}: {error}"))?;
        if status.voters.len() != 3 || status.joint {
            return Err(format!("n{number} has the voters {:?}", status.voters));
        }
    }
    Ok(())
}

fn node_ids(sim: &Simulation) -> Vec<NodeId> {
    statuses(sim).iter().map(|status| status.node_id).collect()
}
