//! Two processes have one identity, or a disk goes back in time. The cluster must keep one history,
//! as [`supervisor`](crate::supervisor) checks, and a directory without a twin must not halt for
//! good.

use crate::plan::RunPlan;
use crate::random::{choose, millis_between, one_of};
use crate::run::{RunReport, simulate};
use crate::simulation::{Cuts, Instance, Simulation, address};
use crate::supervisor::{COUNTER, LEASE, Ledger, Role, Supervisor, Supervisors};
use axon_core::config::{Origin, Promotion};
use axon_core::internals::Rng;
use axon_core::internals::runtime::{self, simulation};
use axon_core::internals::transport::memory::{Cut, CutScope};
use axon_core::status::Status;
use axon_core::{Cluster, Config, Store};
use axon_testkit::fill;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::sleep;

/// The time limit for anything that must happen.
const DEADLINE: Duration = Duration::from_mins(1);
/// How long the clients go on after a fault has ended.
const OBSERVATION: Duration = Duration::from_secs(6);
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// A key that only the history before a rollback has.
const LOST_KEY: &str = "lost";

/// A member is cut off, and a complete copy of its disk takes its place. Then the network heals.
pub fn run_with_twin(seed: u64) -> RunReport {
    run(seed, 3, async |machines| {
        let cuts_leader = !machines.rng.once_in(4);
        let original = if cuts_leader { machines.leader() } else { machines.follower() };
        let others = machines.others(original);
        machines.start(original, Role::Replaced);

        let twin = machines.add_machine(original);
        machines.cut_off(original);
        sleep(millis_between(&mut machines.rng, 200, 500)).await;
        machines.sim.copy_disk(original, twin);
        machines.start(twin, Role::Replaced);

        let members = [&others[..], &[twin]].concat();
        machines.wait_until_serving(&members).await;
        if !machines.rng.once_in(4) {
            machines.make_leader(twin).await;
        }
        machines.add(5, &members).await;

        machines.sim.heal_network();
        sleep(OBSERVATION).await;
        machines.wait_until("the original halts", |all| all.has_halted_for_good(original)).await;
        machines.wait_until_serving(&members).await;
    })
}

/// One voter misses some writes, and another is restored from before them while the third is away.
/// The first two then begin another history, and the third returns.
pub fn run_with_rollback(seed: u64) -> RunReport {
    run(seed, 3, async |machines| {
        let [lagging, restored, witness] = machines.lose_writes(seed, Absence::Down).await;
        let majority = [lagging, restored];
        let writes = one_of(&mut machines.rng, &[1, 5, 40]);
        machines.add(writes, &majority).await;
        if machines.rng.once_in(2) {
            let other = majority.into_iter().find(|number| *number != machines.leader());
            machines.make_leader(other.unwrap()).await;
        }
        if machines.rng.once_in(3) {
            machines.purge_logs(&majority).await;
        }

        machines.start(witness, Role::Replaced);
        sleep(OBSERVATION).await;
        let is_reported = |all: &Machines| all.has_finding(lagging, "diverged");
        machines.wait_until("the other history is reported", is_reported).await;
        machines.wait_until_serving(&majority).await;

        // It remembers that, and its files still have the lost writes.
        machines.kill(witness).await;
        machines.start(witness, Role::Replaced);
        sleep(OBSERVATION).await;
        machines.wait_until("it is still reported", is_reported).await;
        machines.kill(witness).await;
        machines.check_lost_writes_are_kept(witness).await;

        machines.sim.lose_disk(witness).await;
        machines.start(witness, Role::Replaced);
        machines.wait_until_serving(&[lagging, restored, witness]).await;
    })
}

/// Like [`run_with_rollback`], but the third voter is a frozen leader, and wakes up in a later term
/// than the others have reached. It knows of the rollback, so the cluster may lose its quorum.
pub fn run_with_frozen_witness(seed: u64) -> RunReport {
    run(seed, 3, async |machines| {
        let [lagging, restored, witness] = machines.lose_writes(seed, Absence::Frozen).await;
        let writes = one_of(&mut machines.rng, &[1, 5, 40]);
        machines.add(writes, &[lagging, restored]).await;

        machines.start(restored, Role::Replaced);
        machines.start(witness, Role::Replaced);
        machines.sim.resume(witness);

        let is_reported = |all: &Machines| all.has_finding(lagging, "diverged");
        machines.wait_until("the other history is reported", is_reported).await;
        sleep(OBSERVATION).await;
    })
}

/// How the voter with the lost writes is away.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Absence {
    Down,
    Frozen,
}

/// A volume is forced off a machine whose process hangs in I/O, but still answers its peers.
pub fn run_with_hung_machine(seed: u64) -> RunReport {
    let count = if seed.is_multiple_of(2) { 1 } else { 3 };
    run(seed, count, async |machines| {
        let hung = 1 + machines.rng.below(count);

        // Without writes, the old process does not know that its disk is gone.
        if machines.rng.once_in(2) {
            machines.end_supervisors().await;
        }
        simulation::slow_syncs(machines.sim.node_of(hung), 10 * DEADLINE);
        sleep(millis_between(&mut machines.rng, 200, 4_000)).await;

        let moved = machines.add_machine(hung);
        machines.sim.copy_disk(hung, moved);
        machines.start(moved, Role::Member);
        sleep(millis_between(&mut machines.rng, 0, 12_000)).await;

        machines.kill(hung).await;
        if machines.rng.once_in(2) {
            machines.sim.silence(address(hung));
        }
        let mut members = machines.others(hung);
        members.push(moved);
        machines.wait_until_serving(&members).await;
    })
}

/// A frozen follower is moved, and then wakes up on its old disk.
pub fn run_with_frozen_machine(seed: u64) -> RunReport {
    run(seed, 3, async |machines| {
        let frozen = machines.follower();
        let others = machines.others(frozen);
        machines.start(frozen, Role::Replaced);
        if machines.rng.once_in(2) {
            machines.end_supervisors_of(&others).await;
        }

        machines.sim.pause(frozen);
        let moved = machines.add_machine(frozen);
        machines.sim.copy_disk(frozen, moved);
        machines.start(moved, Role::Replaced);
        if machines.rng.once_in(3) {
            sleep(millis_between(&mut machines.rng, 0, 8_000)).await;
        } else {
            machines.wait_until("it has moved", |all| all.is_known_at(moved, others[0])).await;
            sleep(millis_between(&mut machines.rng, 0, 100)).await;
        }
        machines.sim.resume(frozen);

        let any_is_out = |all: &Machines| all.is_out(frozen) || all.is_out(moved);
        machines.wait_until("one twin is out", any_is_out).await;
        sleep(OBSERVATION).await;

        let survivor = if machines.is_out(frozen) { moved } else { frozen };
        machines.wait_until_serving(&[others[0], others[1], survivor]).await;
    })
}

/// Creates a cluster of `count` voters, and runs `fault` on it.
fn run(seed: u64, count: u64, fault: impl AsyncFnOnce(&mut Machines)) -> RunReport {
    simulate(seed, async move |seed| {
        let mut machines = Machines::create(Rng::new(seed), count).await;
        if !machines.sim.has_failed() {
            fault(&mut machines).await;
        }

        machines.end_supervisors().await;
        machines.sim.tear_down().await;
        RunReport { replicas: count, faults: 1, ..RunReport::of(&machines.sim) }
    })
}

/// The machines of the voters, numbered from 1. Those that get copies have higher numbers.
struct Machines {
    sim: Arc<Simulation>,
    ledger: Arc<Mutex<Ledger>>,
    rng: Rng,
    count: u64,
    supervisors: Supervisors,
}

impl Machines {
    async fn create(mut rng: Rng, count: u64) -> Self {
        let mut plan = RunPlan::random_with_reliable_channels(&mut rng);
        plan.shrink = 0;
        plan.config = fill!(Config { log_retention_bytes: 64 << 10 });
        let sim = Simulation::new(plan);
        sim.set_link_faults(sim.plan.network);

        let mut machines =
            Self { sim, ledger: Arc::default(), rng, count, supervisors: Supervisors::default() };
        let numbers: Vec<_> = (1..=count).collect();
        for number in &numbers {
            let origin = if *number == 1 { Origin::Resume } else { Origin::Join(vec![address(1)]) };
            machines.sim.add(*number, origin, Promotion::Auto);
        }
        machines.sim.create_cluster(1).await.unwrap();
        for number in &numbers {
            machines.start(*number, Role::Member);
        }
        machines.wait_until_serving(&numbers).await;

        let grant = |store: Store| async move {
            store.leases().grant(Some(LEASE), Duration::from_hours(24)).await
        };
        machines.sim.retry(&mut machines.rng, grant).await;
        sleep(millis_between(&mut machines.rng, 500, 2_000)).await;
        machines
    }

    /// Lets two voters begin a second history. Returns the one that has missed the lost writes, the
    /// one that was restored, and the absent one that has them.
    async fn lose_writes(&mut self, seed: u64, absence: Absence) -> [u64; 3] {
        // If the lagging voter has led, both histories go on in the same term.
        let lagging = if seed.is_multiple_of(2) { self.leader() } else { self.follower() };
        let [restored, witness] = self.others(lagging)[..] else { unreachable!() };

        let image = self.add_machine(restored);
        self.sim.copy_disk(restored, image);
        self.kill(lagging).await;

        // The lost history reaches later terms than the new one.
        let leaders: &[u64] = match absence {
            Absence::Frozen => &[witness, restored, witness],
            Absence::Down if self.rng.once_in(3) => {
                &[restored, witness, restored, witness, restored]
            }
            Absence::Down => &[],
        };
        for leader in leaders {
            self.add(1, &[*leader]).await;
            self.make_leader(*leader).await;
        }

        let put = |cluster: Cluster| async move { cluster.store().put(LOST_KEY, "v").await };
        self.call(&[restored, witness], put).await;
        self.add(10, &[restored, witness]).await;
        sleep(Duration::from_millis(300)).await;

        if absence == Absence::Frozen {
            self.end_supervisors_of(&[witness]).await;
            self.sim.pause(witness);
        } else {
            self.kill(witness).await;
        }
        self.kill(restored).await;
        self.sim.lose_disk(restored).await;
        self.sim.copy_disk(image, restored);

        // No system can keep these writes, so the ledger starts again.
        *self.ledger.lock().unwrap() = Ledger::default();
        self.start(lagging, Role::Member);
        self.start(restored, Role::Member);
        self.wait_until_serving(&[lagging, restored]).await;
        [lagging, restored, witness]
    }

    /// Adds a machine with an empty disk, the settings of `original` and an address of its own.
    fn add_machine(&self, original: u64) -> u64 {
        let number = self.sim.all_replicas().len() as u64 + 1;
        self.sim.trace.note(format!("n{number} gets the disk of n{original}"));

        let config = self.sim.with_replica(original, |replica| replica.config.clone());
        self.sim.add(number, config.origin, config.promotion);
        self.sim.with_replica(number, |replica| replica.config.name = config.name);
        number
    }

    /// Has a supervisor keep a replica running. If it runs already, only its role changes.
    fn start(&mut self, number: u64, role: Role) {
        let supervisor = Supervisor {
            sim: self.sim.clone(),
            ledger: self.ledger.clone(),
            rng: Rng::new(self.rng.next_u64()),
            number,
            role,
            pause_max_millis: 200,
        };
        self.supervisors.spawn(supervisor);
    }

    async fn kill(&mut self, number: u64) {
        self.end_supervisors_of(&[number]).await;
        self.sim.trace.note(format!("n{number} is down"));
        self.sim.crash(number, self.rng.next_u64()).await;
    }

    /// Leaves the replicas running, without clients.
    async fn end_supervisors(&mut self) {
        self.end_supervisors_of(&self.sim.all_replicas()).await;
    }

    async fn end_supervisors_of(&mut self, numbers: &[u64]) {
        for number in numbers {
            self.supervisors.end(*number).await;
        }
    }

    fn cut_off(&mut self, number: u64) {
        self.sim.trace.note(format!("n{number} is cut off"));
        let cut = (one_of(&mut self.rng, &[Cut::Stall, Cut::Break]), CutScope::default());

        let mut cuts = Cuts::new();
        for other in self.sim.all_replicas().into_iter().filter(|other| *other != number) {
            cuts.extend([((number, other), cut), ((other, number), cut)]);
        }
        self.sim.cut_links(cuts);
    }

    fn leader(&self) -> u64 {
        self.sim.leader().unwrap_or(1)
    }

    fn follower(&mut self) -> u64 {
        let followers = self.others(self.leader());
        choose(&mut self.rng, followers).unwrap()
    }

    /// Returns the first machines, except for `number`.
    fn others(&self, number: u64) -> Vec<u64> {
        (1..=self.count).filter(|other| *other != number).collect()
    }

    fn status(&self, number: u64) -> Option<Status> {
        self.sim.instance(number)?.cluster.status().ok()
    }

    /// Reports whether the membership of `observer` has the address of `number`.
    fn is_known_at(&self, number: u64, observer: u64) -> bool {
        let members =
            self.sim.instance(observer).and_then(|instance| instance.cluster.members().ok());
        members.iter().flatten().any(|known| known.member.peer_address == address(number))
    }

    fn has_halted_for_good(&self, number: u64) -> bool {
        self.ledger.lock().unwrap().has_halted_for_good(number)
    }

    /// Reports whether a twin has halted, or has been replaced: if it has acknowledged an entry
    /// after the move, the other one rejoins under a new id.
    fn is_out(&self, number: u64) -> bool {
        let unready =
            self.sim.instance(number).and_then(|instance| instance.cluster.readiness().err());
        let is_replaced = unready.is_some_and(|reason| reason.to_string().contains("was removed"));
        is_replaced || self.has_halted_for_good(number)
    }

    fn has_finding(&self, number: u64, kind: &str) -> bool {
        let health = self.sim.instance(number).and_then(|instance| instance.cluster.health().ok());
        health.is_some_and(|health| health.finding(kind).is_some())
    }

    async fn wait_until(&self, what: &str, holds: impl Fn(&Self) -> bool) {
        let deadline = runtime::now() + DEADLINE;
        while !holds(self) && !self.sim.has_failed() {
            if runtime::now() >= deadline {
                let describe = |Instance { number, cluster, .. }| {
                    let id = cluster.status().map(|status| status.node_id).ok();
                    let events = cluster.events(0).map(|recent| recent.events).unwrap_or_default();
                    let events: Vec<_> = events.iter().map(|event| &event.text).collect();
                    format!("n{number} (id {id:?}): {:?} after {events:?}", cluster.readiness())
                };
                let states: Vec<_> = self.sim.running().into_iter().map(describe).collect();
                return self
                    .sim
                    .fail("progress", format!("waited in vain until {what}: {states:?}"));
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Waits until all of `numbers` are ready, and vote.
    async fn wait_until_serving(&self, numbers: &[u64]) {
        let serves = |number: &u64| {
            let is_ready = self
                .sim
                .instance(*number)
                .is_some_and(|instance| instance.cluster.readiness().is_ok());
            let votes = |status: Status| {
                status.voters.contains(&status.node_id) && status.voters.len() as u64 == self.count
            };
            is_ready && self.status(*number).is_some_and(votes)
        };
        self.wait_until(&format!("{numbers:?} serve"), |_| numbers.iter().all(serves)).await;
    }

    /// Makes `call` on one of `numbers` until it succeeds.
    async fn call<T, F>(&mut self, numbers: &[u64], call: impl Fn(Cluster) -> F) -> Option<T>
    where
        F: Future<Output = Result<T, axon_core::Error>> + Send + 'static,
        T: Send + 'static,
    {
        while !self.sim.has_failed() {
            if let Some(instance) = self.sim.instance(one_of(&mut self.rng, numbers))
                && let Some(Ok(result)) =
                    instance.run(DEADLINE, call(instance.cluster.clone())).await
            {
                return Some(result);
            }
            sleep(CHECK_INTERVAL).await;
        }
        None
    }

    /// Adds to the counter `times`, through `numbers`.
    async fn add(&mut self, times: usize, numbers: &[u64]) {
        for _ in 0..times {
            let add = |cluster: Cluster| async move { cluster.store().add(COUNTER, 1).await };
            let sum = self.call(numbers, add).await.unwrap_or_default();

            let mut ledger = self.ledger.lock().unwrap();
            ledger.counter = ledger.counter.max(sum);
        }
    }

    async fn make_leader(&mut self, number: u64) {
        let transfer = |cluster: Cluster| async move {
            cluster.transfer_leadership(Some(cluster.status()?.node_id)).await
        };
        if self.leader() != number {
            self.call(&[number], transfer).await;
        }
    }

    /// Writes until `numbers` can bring a lagging replica up to date only with a snapshot.
    async fn purge_logs(&mut self, numbers: &[u64]) {
        let put =
            |cluster: Cluster| async move { cluster.store().put("filler", vec![7; 200_000]).await };
        for _ in 0..12 {
            self.call(numbers, put).await;
        }

        let is_purged = |all: &Self| {
            let purged =
                |number: &u64| all.status(*number).map_or(0, |status| status.purged_index.0);
            numbers.iter().all(|number| purged(number) > 0)
        };
        self.wait_until("the logs are purged", is_purged).await;
    }

    /// Checks that a cluster which is recovered from the disk of `number` has the lost writes.
    async fn check_lost_writes_are_kept(&mut self, number: u64) {
        if self.sim.has_failed() {
            return;
        }
        let copy = self.add_machine(number);
        self.sim.copy_disk(number, copy);
        self.sim.with_replica(copy, |replica| replica.config.origin = Origin::Resume);
        self.sim.recover(copy).await.unwrap();
        self.sim.start(copy).await.unwrap();

        let get = |cluster: Cluster| async move { cluster.store().get(LOST_KEY).await };
        if self.call(&[copy], get).await.flatten().is_none() {
            self.sim.fail("data", format!("n{number} has not kept the lost writes"));
        }
        self.kill(copy).await;
    }
}
