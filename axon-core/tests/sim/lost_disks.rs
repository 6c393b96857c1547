//! Three replicas with one list of members, killed, emptied and started in any order: there is never a second
//! cluster.
//!
//! With odd seeds disks are lost at any time, even before the first cluster exists: afterwards all replicas
//! with an identity belong to one cluster. With even seeds a disk is lost only while the two other replicas
//! serve: afterwards all replicas are back, with the data.

use crate::plan::Plan;
use crate::run::{Report, simulate};
use crate::world::{Instance, World, address};
use axon_core::config::{Origin, Promotion};
use axon_core::internals::{Rng, runtime};
use axon_core::{ClusterId, Config};
use axon_testkit::fill;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const REPLICAS: u64 = 3;
const STEPS: usize = 8;
/// The interval between checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The time limit for all replicas to serve again.
const DEADLINE: Duration = Duration::from_mins(2);
/// How long replicas that may never serve again are observed at the end.
const FINAL_OBSERVATION: Duration = Duration::from_secs(10);

/// Runs `seed`.
pub fn run(seed: u64) -> Report {
    simulate(seed, play)
}

async fn play(seed: u64) -> Report {
    let mut rng = Rng::new(seed);
    let mut plan = Plan::random(&mut rng);
    // Heartbeats and elections of idle replicas take most of the time.
    plan.config = fill!(Config {
        heartbeat_interval: Duration::from_millis(200),
        election_timeout_min: Duration::from_millis(1_500),
        election_timeout_max: Duration::from_secs(2)
    });
    let world = World::new(plan);
    let members: Vec<String> = (1..=REPLICAS).map(address).collect();
    for number in 1..=REPLICAS {
        world.add(number, Origin::Members(members.clone()), Promotion::Auto);
    }
    world.set_link_faults(world.plan.network);
    let keep_quorum = seed.is_multiple_of(2);
    let mut known = KnownClusters::default();
    if keep_quorum {
        start_all(&world).await;
        wait_until_serving(&world, &mut known).await;
        put(&world).await;
    }
    let mut lost = 0;
    for _ in 0..STEPS {
        let number = 1 + rng.below(REPLICAS);
        let loses = rng.below(2) == 0;
        if world.instance(number).is_none() && (keep_quorum || !loses) {
            start(&world, number).await;
        } else if loses {
            if keep_quorum {
                start_all(&world).await;
                wait_until_serving(&world, &mut known).await;
            }
            world.trace.note(format!("n{number} loses its disk"));
            world.lose_disk(number).await;
            known.clusters.remove(&number);
            lost += 1;
        } else {
            world.trace.note(format!("n{number} is killed"));
            world.crash(number, rng.next_u64()).await;
        }
        let until = runtime::now() + Duration::from_millis(rng.below(3_000));
        while runtime::now() < until {
            known.check(&world);
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }
    start_all(&world).await;
    if keep_quorum {
        wait_until_serving(&world, &mut known).await;
        read(&world).await;
    } else {
        tokio::time::sleep(FINAL_OBSERVATION).await;
        known.check(&world);
    }
    for Instance { number, .. } in world.running() {
        world.crash(number, 0).await;
    }
    let (failure, tail, text) = (world.failure(), world.trace.tail(), world.trace.text());
    Report { replicas: REPLICAS, faults: lost, failure, tail, text, ..Report::default() }
}

/// The cluster of each replica that has not lost its disk since.
#[derive(Default)]
struct KnownClusters {
    clusters: BTreeMap<u64, ClusterId>,
}

impl KnownClusters {
    fn check(&mut self, world: &World) {
        for Instance { number, cluster, .. } in world.running() {
            if let Ok(status) = cluster.status() {
                self.clusters.insert(number, status.cluster_id);
            }
        }
        if self.clusters.values().collect::<BTreeSet<_>>().len() > 1 {
            world.fail("one cluster", format!("there are two clusters: {:?}", self.clusters));
        }
    }
}

async fn start(world: &World, number: u64) {
    if let Err(error) = world.start(number).await {
        world.fail("start", format!("n{number} does not start: {error}"));
    }
}

async fn start_all(world: &World) {
    for number in 1..=REPLICAS {
        if world.instance(number).is_none() {
            start(world, number).await;
        }
    }
}

/// Waits until all replicas serve and the voters are exactly these replicas.
async fn wait_until_serving(world: &World, known: &mut KnownClusters) {
    let deadline = runtime::now() + DEADLINE;
    loop {
        known.check(world);
        let running = world.running();
        let statuses = running.iter().filter_map(|instance| instance.cluster.status().ok());
        let statuses: Vec<_> = statuses.collect();
        let ids: BTreeSet<_> = statuses.iter().map(|status| status.node_id).collect();
        let serves = |instance: &Instance| instance.cluster.readiness().is_ok();
        if ids.len() as u64 == REPLICAS
            && statuses.iter().all(|status| ids.iter().eq(&status.voters))
            && running.iter().all(serves)
        {
            return;
        }
        if world.has_failed() || runtime::now() >= deadline {
            return world.fail("serve", "not all replicas serve");
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

async fn put(world: &World) {
    let instance = world.running().remove(0);
    let store = instance.cluster.store();
    let put = instance.run(DEADLINE, async move { store.put("color", "green").await });
    if !matches!(put.await, Some(Ok(_))) {
        world.fail("serve", "a put fails in a healthy cluster");
    }
}

async fn read(world: &World) {
    for instance in world.running() {
        let store = instance.cluster.store();
        let read = instance.run(DEADLINE, async move { store.get("color").await });
        if !matches!(read.await, Some(Ok(Some(found))) if found.value == "green") {
            world.fail("data", format!("n{} does not have what was written", instance.number));
        }
    }
}
