//! Disks are lost, return and are copied, addresses move, and an operator recovers the cluster.
//! Through all of that there must be one cluster, as [`supervisor`](crate::supervisor) checks.
//!
//! The scenario avoids only the exceptions in `docs/known-limitations.md`:
//!
//! * A copy first starts while its original is running, or lacks a write that the others have seen.
//! * After a recovery, an old member returns only if it lists the new cluster's nodes, or expects
//!   the new cluster's id.
//!
//! An operator may also create a second cluster on purpose. That is done only where the node can
//! notice it: it has other nodes in its settings, or the members know its address.

mod deployment;

use crate::random::{choose, millis_between};
use crate::run::{RunReport, simulate};
use crate::supervisor::Role;
use axon_core::internals::Rng;
use deployment::{CopyArguments, Deployment, REMOVE_AFTER};
use std::time::Duration;
use tokio::time::sleep;

/// The number of events in a run.
const STEPS: usize = 4;
/// How long a process that must not serve is observed: longer than any name takes to resolve.
const OBSERVATION: Duration = Duration::from_secs(15);

/// Runs `seed`.
pub fn run(seed: u64) -> RunReport {
    simulate(seed, scenario)
}

async fn scenario(seed: u64) -> RunReport {
    let mut rng = Rng::new(seed);
    let mut deployment = Deployment::create(Rng::new(rng.next_u64())).await;

    for _ in 0..STEPS {
        if deployment.sim.has_failed() {
            break;
        }
        match rng.below(9) {
            0 => restart_all(&mut deployment).await,
            1 | 2 => lose_disk(&mut deployment, &mut rng).await,
            3 => unmount_disk(&mut deployment, &mut rng).await,
            4 => lose_listed_disks(&mut deployment, &mut rng).await,
            5 => start_copies(&mut deployment, &mut rng).await,
            6 => start_outdated_copy(&mut deployment, &mut rng).await,
            7 => run_init_again(&mut deployment, &mut rng).await,
            _ => recover_without_voters(&mut deployment).await,
        }
        deployment.wait_until_whole(&deployment.nodes()).await;
    }

    deployment.tear_down().await;
    let replicas = deployment.nodes().len() as u64;
    RunReport { replicas, faults: STEPS, ..RunReport::of(&deployment.sim) }
}

/// Restarts all nodes at once, so that those with names may get each other's addresses.
async fn restart_all(deployment: &mut Deployment) {
    deployment.sim.trace.note("all nodes restart");
    for number in deployment.nodes() {
        deployment.kill(number).await;
    }
    deployment.start_all(&deployment.nodes());
}

/// Destroys a disk, usually that of the node that created the cluster. The node may stay away until
/// the cluster has forgotten it.
async fn lose_disk(deployment: &mut Deployment, rng: &mut Rng) {
    let number = if rng.once_in(3) { choose(rng, deployment.nodes()).unwrap() } else { 1 };
    deployment.lose_disk(number).await;

    let absence = if rng.once_in(2) { 2 * REMOVE_AFTER } else { millis_between(rng, 0, 3_000) };
    sleep(absence).await;
    deployment.start_empty(number);
}

/// Starts a node without its disk, and later with it again.
async fn unmount_disk(deployment: &mut Deployment, rng: &mut Rng) {
    let number = choose(rng, deployment.nodes()).unwrap();
    deployment.stop(number).await;
    let unmounted = deployment.copy(number, CopyArguments::Same);
    deployment.lose_disk(number).await;
    deployment.start_empty(number);
    sleep(millis_between(rng, 0, 15_000)).await;

    deployment.sim.trace.note(format!("n{number} has its disk again"));
    deployment.lose_disk(number).await;
    deployment.sim.copy_disk(unmounted, number);
    deployment.start(number, Role::Replaced);
    sleep(OBSERVATION).await;

    // If the empty node has replaced its member, the old directory is of no use.
    deployment.lose_disk(number).await;
    deployment.start_empty(number);
}

/// Destroys the disks of all listed nodes. If that costs the quorum, the operator recovers.
async fn lose_listed_disks(deployment: &mut Deployment, rng: &mut Rng) {
    // No member has to be there to stop them from creating a cluster.
    let absent = if rng.once_in(2) { deployment.unlisted() } else { Vec::new() };
    for number in &absent {
        deployment.kill(*number).await;
    }
    for number in deployment.listed() {
        deployment.lose_disk(number).await;
    }

    deployment.start_all(&deployment.listed());
    sleep(OBSERVATION).await;
    deployment.start_all(&absent);
    sleep(2 * OBSERVATION).await;
    if deployment.request_cluster(OBSERVATION).await {
        return deployment.sim.fail("one cluster", "a cluster was created beside running members");
    }

    for number in deployment.listed() {
        deployment.kill(number).await;
        deployment.point_to_cluster(number);
        deployment.start(number, Role::Member);
    }
    sleep(3 * OBSERVATION).await;
    if deployment.is_serving() {
        return;
    }

    let survivor = deployment.unlisted()[0];
    deployment.recover(survivor).await;
    for number in deployment.nodes().into_iter().filter(|number| *number != survivor) {
        deployment.lose_disk(number).await;
        deployment.point_to_cluster(number);
        deployment.start(number, Role::Member);
    }
}

/// Destroys a disk, and creates a cluster on the empty one, like a script that sets up a machine.
async fn run_init_again(deployment: &mut Deployment, rng: &mut Rng) {
    let number = if rng.once_in(2) { choose(rng, deployment.nodes()).unwrap() } else { 1 };
    if !deployment.can_notice_cluster(number) {
        return;
    }

    deployment.lose_disk(number).await;
    if deployment.sim.create_cluster(number).await.is_ok() {
        deployment.sim.trace.note(format!("n{number} has created a cluster"));
        deployment.set_second_cluster(true);
        deployment.start(number, Role::Foreign);
        sleep(OBSERVATION).await;
        deployment.lose_disk(number).await;
    }

    deployment.start_empty(number);
    deployment.wait_until_whole(&deployment.nodes()).await;
    sleep(OBSERVATION).await;
    deployment.set_second_cluster(false);
}

/// Starts copies of all nodes, and then restarts the originals one by one.
async fn start_copies(deployment: &mut Deployment, rng: &mut Rng) {
    let arguments = CopyArguments::random(rng);
    let nodes = deployment.nodes();
    let copies: Vec<u64> = nodes.iter().map(|number| deployment.copy(*number, arguments)).collect();
    for copy in &copies {
        deployment.start(*copy, Role::Copy);
    }
    sleep(Duration::from_secs(3)).await;

    for number in &nodes {
        deployment.stop(*number).await;
        sleep(millis_between(rng, 0, 6_000)).await;
        deployment.start(*number, Role::Member);
        deployment.wait_until_whole(&nodes).await;
    }
    for copy in copies {
        deployment.remove_copy(copy).await;
    }
}

/// Starts an older copy of a node while that node is down.
async fn start_outdated_copy(deployment: &mut Deployment, rng: &mut Rng) {
    let number = choose(rng, deployment.nodes()).unwrap();
    let copy = deployment.copy(number, CopyArguments::random(rng));
    deployment.sim.retry(rng, |store| async move { store.put("key", "value").await }).await;
    sleep(Duration::from_secs(3)).await;

    deployment.kill(number).await;
    deployment.start(copy, Role::Copy);
    sleep(OBSERVATION).await;

    deployment.start(number, Role::Member);
    deployment.wait_until_whole(&deployment.nodes()).await;
    sleep(Duration::from_secs(3)).await;
    deployment.remove_copy(copy).await;
}

/// Stops all nodes, the listed ones first, so that the others get their votes. The operator
/// recovers the listed nodes, and then the old voters return.
async fn recover_without_voters(deployment: &mut Deployment) {
    for number in deployment.nodes() {
        deployment.stop(number).await;
    }

    let listed = deployment.listed();
    deployment.recover(listed[0]).await;
    for number in &listed[1..] {
        deployment.lose_disk(*number).await;
        deployment.start(*number, Role::Member);
    }
    deployment.wait_until_whole(&listed).await;

    for number in deployment.unlisted() {
        if deployment.can_notice_recovery(number) {
            deployment.start(number, Role::Foreign);
        }
    }
    sleep(2 * OBSERVATION).await;

    for number in deployment.unlisted() {
        deployment.lose_disk(number).await;
    }
    deployment.start_all(&deployment.unlisted());
}
