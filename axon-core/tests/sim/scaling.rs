//! An orchestrator scales, deploys and destroys the replicas of a service, and makes no
//! administrative call. Crashes and partitions interrupt the membership changes that follow.
//!
//! * With even seeds, replicas have stable names and list the first three, as in a `StatefulSet`.
//!   With odd seeds, any replica may be replaced by one with a new name.
//! * There is one cluster, and each acknowledged add counts once.
//! * An undisturbed shutdown leaves no vote behind.
//! * After each step all replicas serve, and in the end the voters no longer change.

use crate::finish;
use crate::plan::RunPlan;
use crate::random::choose;
use crate::run::{RunReport, create_cluster, simulate};
use crate::simulation::{CALL_DEADLINE, Cuts, SimReplica, Simulation, address};
use axon_core::config::{Origin, Promotion};
use axon_core::internals::transport::memory::{Cut, CutScope};
use axon_core::internals::{Rng, runtime};
use axon_core::status::Status;
use axon_core::{ClusterId, Config, NodeId};
use axon_testkit::fill;
use futures_util::future::join_all;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const VOTERS: usize = 3;
const REPLICAS_MAX: usize = 7;
const ZONES: u64 = 3;
/// The number of things that the orchestrator does in a run.
const STEPS: usize = 10;
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The time limit for all replicas to serve again.
const DEADLINE: Duration = Duration::from_mins(2);
/// Longer than the planner waits before any change.
const QUIET: Duration = Duration::from_secs(35);

/// Runs `seed`.
pub fn run(seed: u64) -> RunReport {
    simulate(seed, scenario)
}

async fn scenario(seed: u64) -> RunReport {
    let mut rng = Rng::new(seed);

    // A broken channel could make a shutdown miss its deadline. `disturb` breaks channels instead.
    let mut plan = RunPlan::random_with_reliable_channels(&mut rng);
    plan.replicas = VOTERS as u64;
    plan.config = fill!(Config { remove_after: Some(Duration::from_secs(5 + rng.below(10))) });

    let sim = Simulation::new(plan);
    sim.set_link_faults(sim.plan.network);
    create_cluster(&sim).await;

    let counting = runtime::spawn(count(sim.clone(), Rng::new(rng.next_u64())));
    let has_stable_names = seed.is_multiple_of(2);
    let mut orchestrator = Orchestrator { sim: &sim, rng, has_stable_names, cluster_id: None };
    for _ in 0..STEPS {
        orchestrator.wait_until_whole().await;
        if !sim.has_failed() {
            orchestrator.step().await;
        }
    }
    orchestrator.wait_until_whole().await;

    sim.stop_clients();
    counting.await.unwrap();
    wait_until_quiet(&sim).await;
    finish::wait_until_equal(&sim).await;

    sim.tear_down().await;
    RunReport { replicas: sim.all_replicas().len() as u64, faults: STEPS, ..RunReport::of(&sim) }
}

/// Adds to a counter through random replicas, one add at a time, and checks each sum.
pub async fn count(sim: Arc<Simulation>, mut rng: Rng) {
    let mut attempts = 0;
    let mut last_sum = 0;

    while !sim.has_failed() {
        sleep(Duration::from_millis(rng.below(400))).await;
        let Some(instance) = sim.random_instance(&mut rng) else { continue };

        let is_last = sim.are_clients_stopped();
        let store = instance.cluster.store();
        attempts += 1;
        match instance.run(CALL_DEADLINE, async move { store.add("counter", 1).await }).await {
            Some(Ok(sum)) if last_sum < sum && sum <= attempts => last_sum = sum,
            Some(Ok(sum)) => {
                sim.fail("data", format!("{sum} after {last_sum}, in {attempts} adds"));
            }
            failure if is_last => sim.fail("serve", format!("the last add fails: {failure:?}")),
            _ => {}
        }
        if is_last {
            return;
        }
    }
}

struct Orchestrator<'a> {
    sim: &'a Simulation,
    rng: Rng,
    has_stable_names: bool,
    cluster_id: Option<ClusterId>,
}

impl Orchestrator<'_> {
    async fn step(&mut self) {
        let running = running(self.sim);
        let spare = running.len() - VOTERS;

        match self.rng.below(10) {
            0 => self.restart_all(&running).await,
            1 | 2 => self.deploy(running).await,
            3 if spare > 0 => self.destroy_leader().await,
            4..=8 if spare > 0 => self.scale_down(running).await,
            _ => {
                let wanted = 1 + self.rng.below(4) as usize;
                for _ in 0..wanted.min(REPLICAS_MAX - running.len()) {
                    self.add_replica().await;
                }
                if self.rng.once_in(3) {
                    disturb(self.sim, &mut self.rng).await;
                    self.start_all(&running).await;
                }
            }
        }
    }

    /// Starts a replica on a volume that was kept, or else a new replica.
    async fn add_replica(&mut self) {
        if let Some(number) = self.sim.replicas_where(SimReplica::needs_start).first() {
            return self.start_all(&[*number]).await;
        }

        let number = self.sim.all_replicas().len() as u64 + 1;
        let listed = (1..=VOTERS as u64).map(address).collect();
        self.sim.add(number, Origin::Members(listed), Promotion::Auto);

        let zone = self.rng.below(ZONES).to_string();
        self.sim.with_replica(number, |replica| replica.config.zone = zone);
        self.start_all(&[number]).await;
    }

    /// Starts those of `numbers` that are stopped.
    async fn start_all(&self, numbers: &[u64]) {
        for &number in numbers.iter().filter(|number| self.sim.instance(**number).is_none()) {
            if !self.has_stable_names {
                // This is what a DNS name of the service would resolve to.
                let origin = Origin::Join(self.sim.unretired().into_iter().map(address).collect());
                self.sim.with_replica(number, |replica| replica.config.origin = origin);
            }
            if let Err(error) = self.sim.start(number).await {
                self.sim.fail_start(number, &error);
            }
        }
    }

    async fn restart_all(&self, running: &[u64]) {
        self.sim.trace.note("all replicas restart");
        join_all(running.iter().map(|number| self.sim.stop(*number))).await;
        self.start_all(running).await;
    }

    /// Replaces one process by a new one, with or without its volume.
    async fn deploy(&mut self, running: Vec<u64>) {
        let number = choose(&mut self.rng, running).unwrap();
        self.sim.trace.note(format!("n{number} is deployed"));
        self.sim.stop(number).await;

        if self.rng.once_in(2) {
            self.delete_volume(number).await;
        }
        self.add_replica().await;
    }

    async fn destroy_leader(&mut self) {
        let Some(number) = self.sim.leader() else { return };
        self.delete_volume(number).await;
        if self.has_stable_names {
            self.start_all(&[number]).await;
        }
    }

    async fn delete_volume(&self, number: u64) {
        self.sim.trace.note(format!("n{number} loses its volume"));
        self.sim.lose_disk(number).await;
        if !self.has_stable_names {
            self.sim.retire(number);
        }
    }

    /// Shuts several replicas down at about the same time.
    async fn scale_down(&mut self, running: Vec<u64>) {
        let sim = self.sim;
        let mut staying = running.clone();
        let mut stops = Vec::new();
        for _ in 0..=self.rng.below((running.len() - VOTERS) as u64) {
            let random = self.rng.below(staying.len() as u64) as usize;
            let position = if self.has_stable_names { staying.len() - 1 } else { random };
            stops.push((staying.remove(position), Duration::from_millis(self.rng.below(50))));
        }

        sim.trace.note(format!("scaling down to {staying:?}"));
        let stopping = join_all(stops.iter().map(async |(number, delay)| {
            sleep(*delay).await;
            sim.stop(*number).await;
        }));

        // A replica that has crashed or was cut off may still be a voter, and has to come back.
        if self.rng.once_in(2) {
            tokio::join!(stopping, disturb(sim, &mut self.rng));
            return self.start_all(&running).await;
        }

        stopping.await;
        let statuses = statuses(sim);
        let latest = statuses.iter().max_by_key(|status| status.last_log_index).unwrap();
        if !are_running(&latest.voters, &statuses) {
            sim.fail("handover", format!("a stopped replica is among {:?}", latest.voters));
        }

        for (number, _) in stops {
            if self.rng.once_in(2) {
                self.delete_volume(number).await;
            }
        }
    }

    /// Waits until all replicas serve, and three of them are the voters.
    async fn wait_until_whole(&mut self) {
        let sim = self.sim;
        let deadline = runtime::now() + DEADLINE;

        while !sim.has_failed() {
            let statuses = statuses(sim);
            for Status { name, cluster_id, .. } in &statuses {
                if self.cluster_id.get_or_insert(*cluster_id) != cluster_id {
                    sim.fail("one cluster", format!("{name} is in a second cluster"));
                }
            }

            let unready = sim.running().into_iter().find_map(|instance| {
                Some(format!("n{}: {}", instance.number, instance.cluster.readiness().err()?))
            });
            let has_voters = statuses.iter().all(|status| {
                status.voters.len() == VOTERS && are_running(&status.voters, &statuses)
            });
            if unready.is_none() && has_voters {
                return sim.trace.note(format!("the voters are {:?}", statuses[0].voters));
            }

            if runtime::now() >= deadline {
                sim.fail("serve", unready.unwrap_or("the voters are not complete".into()));
            }
            sleep(CHECK_INTERVAL).await;
        }
    }
}

/// Crashes or isolates a replica, usually the leader, at a random step of the next changes.
async fn disturb(sim: &Simulation, rng: &mut Rng) {
    let memberships = || -> Vec<_> {
        statuses(sim).into_iter().map(|status| (status.voters, status.learners)).collect()
    };

    // Each replica that learns of a change counts as a step.
    let deadline = runtime::now() + Duration::from_secs(1);
    for _ in 0..rng.below(8) {
        let before = memberships();
        while memberships() == before && runtime::now() < deadline {
            sleep(Duration::from_millis(2)).await;
        }
    }

    let random = choose(rng, running(sim)).unwrap();
    let victim = if rng.once_in(3) { random } else { sim.leader().unwrap_or(random) };
    if rng.once_in(2) {
        sim.trace.note(format!("n{victim} is killed"));
        sim.crash(victim, rng.next_u64()).await;
    } else {
        sim.trace.note(format!("n{victim} is isolated"));
        let others = sim.all_replicas().into_iter();
        let links = others.flat_map(|other| [(victim, other), (other, victim)]);
        sim.cut_links(links.map(|link| (link, (Cut::Stall, CutScope::default()))).collect());
    }

    sleep(Duration::from_millis(rng.below(10_000))).await;
    sim.cut_links(Cuts::new());
}

/// Waits until the voters have stayed the same for [`QUIET`].
async fn wait_until_quiet(sim: &Simulation) {
    let deadline = runtime::now() + DEADLINE;
    let mut known = None;
    let mut changed_at = runtime::now();

    while changed_at.elapsed() < QUIET && !sim.has_failed() {
        let voters = statuses(sim).pop().map(|status| status.voters);
        if voters != known {
            known = voters;
            changed_at = runtime::now();
        }
        if changed_at > deadline {
            sim.fail("stable voters", "the voters keep changing");
        }
        sleep(CHECK_INTERVAL).await;
    }
}

fn running(sim: &Simulation) -> Vec<u64> {
    sim.replicas_where(SimReplica::is_active)
}

/// Returns the status of each running replica that has one.
pub fn statuses(sim: &Simulation) -> Vec<Status> {
    sim.running().iter().filter_map(|instance| instance.cluster.status().ok()).collect()
}

/// Reports whether each of `ids` has one of the `statuses`.
pub fn are_running(ids: &[NodeId], statuses: &[Status]) -> bool {
    ids.iter().all(|id| statuses.iter().any(|status| status.node_id == *id))
}
