//! Replicas restart with higher and lower versions of their service, crash, are cut off and
//! join, while the minimum is raised.
//!
//! * No member below the minimum serves: it never reads a higher minimum, or a value written for one.
//! * No value for an older minimum is stored after one for a newer minimum.
//! * The minimum is raised only to a version that each member has run.
//! * A replica halts or fails to start only if it is too old.
//! * Once all members have the newest version, the minimum can be raised to it.

use crate::plan::RunPlan;
use crate::random::{millis_between, one_of};
use crate::run::{RunReport, create_cluster, simulate};
use crate::simulation::{CALL_DEADLINE, Cuts, Instance, Simulation, address};
use axon_core::config::{Origin, Promotion};
use axon_core::internals::transport::memory::{Cut, CutScope};
use axon_core::internals::{Rng, runtime};
use axon_core::{Error, ReadConsistency, Store, Transaction};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const VOTERS: u64 = 3;
const REPLICAS_MAX: usize = 5;
const STEPS: usize = 40;
/// The time limit for the last raise.
const DEADLINE: Duration = Duration::from_mins(2);

/// Runs `seed`.
pub fn run(seed: u64) -> RunReport {
    simulate(seed, scenario)
}

async fn scenario(seed: u64) -> RunReport {
    let mut rng = Rng::new(seed);
    let mut plan = RunPlan::random_with_reliable_channels(&mut rng);
    plan.replicas = VOTERS;

    let sim = Simulation::new(plan);
    sim.set_link_faults(sim.plan.network);
    create_cluster(&sim).await;

    let clients = [(); 3].map(|()| runtime::spawn(use_service(sim.clone(), rng.next_u64())));
    let mut operator = Operator { sim: &sim, rng, target: 1, highest_run: [0; VOTERS as usize] };
    for _ in 0..STEPS {
        if !sim.has_failed() {
            operator.step().await;
        }
    }
    operator.finish().await;

    sim.stop_clients();
    for client in clients {
        client.await.unwrap();
    }
    sim.tear_down().await;
    RunReport { replicas: sim.all_replicas().len() as u64, faults: STEPS, ..RunReport::of(&sim) }
}

/// Writes and reads through random replicas, as their service would.
async fn use_service(sim: Arc<Simulation>, seed: u64) {
    let mut rng = Rng::new(seed);
    while !sim.has_failed() && !sim.are_clients_stopped() {
        sleep(millis_between(&mut rng, 0, 100)).await;
        let Some(instance) = sim.random_instance(&mut rng) else { continue };

        let version = instance.cluster.config().service_version.unwrap();
        let store = instance.cluster.store().with_timeout(Duration::from_secs(1));
        let call = Box::pin(write_or_read(store, rng.once_in(2)));
        let number = instance.number;
        match instance.run(CALL_DEADLINE, call).await {
            Some(Ok(served)) if served > version => {
                sim.fail("versions", format!("n{number} with version {version} serves {served}"));
            }
            Some(Err(error @ Error::Halted { .. })) => {
                sim.fail("halt", format!("n{number}: {error}"));
            }
            _ => {}
        }
    }
}

/// Stores the minimum in the key `format`, or reads both. Returns the highest version that it saw.
async fn write_or_read(store: Store, writes: bool) -> Result<u32, Error> {
    let formats = store.typed::<u32>("");
    if writes {
        let write = async |tx: &Transaction| {
            let minimum = tx.minimum_version();
            tx.typed(&formats).put("format", &minimum).map(|_| minimum)
        };
        return store.transact(write).await;
    }

    let local = store.with_consistency(ReadConsistency::Local);
    let format = local.typed::<u32>("").get("format").await?.unwrap_or(0);
    Ok(local.minimum_version().await.unwrap_or(0).max(format))
}

struct Operator<'a> {
    sim: &'a Simulation,
    rng: Rng,
    /// The version that is being deployed. The minimum is at most this.
    target: u32,
    /// The highest version that each of the first members has been started with.
    highest_run: [u32; VOTERS as usize],
}

impl Operator<'_> {
    async fn step(&mut self) {
        let sim = self.sim;
        let number = one_of(&mut self.rng, &sim.all_replicas());
        let older = self.target.saturating_sub(1 + self.rng.below(2) as u32);

        match self.rng.below(12) {
            0..=2 => {
                for number in sim.all_replicas() {
                    self.deploy(number, self.target).await;
                }
            }
            3 | 4 => self.deploy(number, older).await,
            5 => sim.crash(number, self.rng.next_u64()).await,
            6 => self.isolate(number),
            7 if sim.all_replicas().len() < REPLICAS_MAX => {
                let number = sim.all_replicas().len() as u64 + 1;
                sim.add(
                    number,
                    Origin::Join((1..=VOTERS).map(address).collect()),
                    Promotion::Never,
                );
                let version = one_of(&mut self.rng, &[older, self.target]);
                self.deploy(number, version).await;
            }
            _ => self.raise_during_a_rollback(number, older).await,
        }
        sleep(millis_between(&mut self.rng, 0, 2_000)).await;
    }

    /// Restarts a replica with `version`.
    async fn deploy(&mut self, number: u64, version: u32) {
        let sim = self.sim;
        sim.trace.note(format!("deploying version {version} to n{number}"));
        sim.crash(number, self.rng.next_u64()).await;

        sim.with_replica(number, |replica| replica.config.service_version = Some(version));
        if let Some(highest) = self.highest_run.get_mut(number as usize - 1) {
            *highest = version.max(*highest);
        }

        let may_be_too_old = version < self.target;
        match sim.start(number).await {
            Ok(()) => sim.with_replica(number, |replica| replica.may_halt = true),
            Err(Error::ServiceTooOld { .. }) if may_be_too_old => {}
            Err(error) => sim.fail_start(number, &error),
        }
    }

    /// Cuts one replica off, and heals all other links.
    fn isolate(&self, number: u64) {
        let cut = (Cut::Stall, CutScope::default());
        let links = self.sim.all_replicas().into_iter();
        let links = links.flat_map(|other| [((number, other), cut), ((other, number), cut)]);
        self.sim.cut_links(links.collect());
    }

    /// Tries to raise the minimum. Half of the time, a replica is rolled back at about that moment.
    async fn raise_during_a_rollback(&mut self, number: u64, older: u32) {
        let sim = self.sim;
        let Some(instance) = sim.random_instance(&mut self.rng) else { return };
        if self.rng.once_in(2) {
            sim.cut_links(Cuts::new());
        }

        let raising = raise(instance, self.target, millis_between(&mut self.rng, 0, 100));
        let rollback = async {
            if self.rng.once_in(2) {
                sleep(millis_between(&mut self.rng, 0, 100)).await;
                self.deploy(number, older).await;
            }
        };
        let (is_raised, ()) = tokio::join!(raising, rollback);

        if is_raised {
            sim.trace.note(format!("the minimum is {}", self.target));
            if self.highest_run.iter().any(|version| *version < self.target) {
                sim.fail("versions", format!("raised to {}: {:?}", self.target, self.highest_run));
            }
            self.target += 1;
        }
    }

    /// Deploys the target everywhere, raises the minimum to it, and checks the history of `format`.
    async fn finish(&mut self) {
        let sim = self.sim;
        sim.cut_links(Cuts::new());
        for number in sim.all_replicas() {
            self.deploy(number, self.target).await;
        }

        let deadline = runtime::now() + DEADLINE;
        let delay = Duration::from_millis(200);
        while !sim.has_failed() && !raise(sim.running().remove(0), self.target, delay).await {
            if runtime::now() >= deadline {
                return sim.fail("serve", "the minimum cannot be raised");
            }
        }

        let read =
            async |store: Store| store.snapshot().await?.history("format", None, 10_000).await;
        let history = sim.retry(&mut self.rng, read).await.unwrap_or_default();
        let values = history.iter().filter_map(|version| version.key_value.as_ref());
        let formats: Vec<u32> =
            values.map(|stored| serde_json::from_slice(&stored.value).unwrap()).collect();
        if !formats.iter().rev().is_sorted() {
            sim.fail("versions", format!("the formats go back, newest first: {formats:?}"));
        }
    }
}

/// Asks `instance` to raise the minimum after `delay`, and reports whether it has.
async fn raise(instance: Instance, minimum: u32, delay: Duration) -> bool {
    sleep(delay).await;
    let cluster = instance.cluster.clone();
    let raising = async move { cluster.raise_minimum_version(minimum).await };
    instance.run(CALL_DEADLINE, raising).await == Some(Ok(()))
}
