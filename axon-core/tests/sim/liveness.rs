//! Faults that are frozen instead of healed, as in `TigerBeetle`'s liveness mode.
//!
//! A run has a few rounds. Each begins with a healthy cluster, and injects one of these faults:
//!
//! * **A core**: a majority stays connected, while all other links and replicas may fail in any
//!   way. Writes must resume in the core within ten election timeouts.
//! * **An outage**: a majority stops, with or without the leader, for up to minutes. No lease ends.
//! * **A rollback**: a follower restarts from an old copy of its disk. It must quarantine itself.
//!
//! Whenever the cluster has settled, the verdict of each replica must agree with what a put does
//! there. In the end, every acknowledged write must be readable.

use crate::finish;
use crate::nemesis::{FRAME_BYTES_MAX, any_scope};
use crate::plan::Plan;
use crate::run::{Report, create_cluster, simulate};
use crate::world::{Instance, World};
use axon_core::internals::transport::memory::{Cut, Scope};
use axon_core::internals::{Rng, runtime};
use axon_core::status::HealthState;
use axon_core::transport::Lane;
use axon_core::{Error, LeaseId};
use futures_util::future::{join_all, select_ok};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{sleep, timeout};

const ROUNDS: usize = 3;
/// The election timeouts within which writes must resume.
const ELECTION_TIMEOUTS_MAX: u32 = 10;
/// How long the members take to notice all effects of a fault, such as a follower that is behind.
const SETTLE_TIME: Duration = Duration::from_secs(8);
/// How long the cluster may take to serve again after an outage.
const SERVE_DEADLINE: Duration = Duration::from_secs(40);
const CALL_DEADLINE: Duration = Duration::from_secs(6);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Longer than an election with a restart, and shorter than an outage.
const LEASE_TTL: Duration = Duration::from_secs(6);
/// The size of a value that passes no link with a wrong MTU.
const LARGE_BYTES: usize = 2 * FRAME_BYTES_MAX;

/// Runs `seed`.
pub fn run(seed: u64) -> Report {
    simulate(seed, play)
}

async fn play(seed: u64) -> Report {
    let mut rng = Rng::new(seed);
    let mut plan = Plan::random(&mut rng);
    plan.shrink = 0;
    plan.network.break_probability = 0.0;

    let world = World::new(plan);
    create_cluster(&world).await;
    world.set_link_faults(world.plan.network);
    for Instance { number, cluster, .. } in world.running() {
        world.with(number, |replica| replica.id = cluster.status().ok().map(|own| own.node_id));
    }

    let mut run = Run { writes: Writes::new(&world), world: world.clone(), rng };
    for round in 1..=ROUNDS {
        if world.has_failed() {
            break;
        }

        // The rollback is last, because the simulation replaces no replica.
        match run.rng.below(4) {
            0 => run.stop_a_majority().await,
            1 if round == ROUNDS => run.roll_back().await,
            _ => run.freeze_around_a_core().await,
        }

        finish::end_faults(&world);
        finish::wait_until_serving(&world).await;
    }
    run.writes.check_all().await;

    for Instance { number, .. } in world.running() {
        world.crash(number, 0).await;
    }
    Report {
        replicas: world.plan.replicas,
        faults: ROUNDS,
        failure: world.failure(),
        tail: world.trace.tail(),
        text: world.trace.text(),
        ..Report::default()
    }
}

struct Run {
    world: Arc<World>,
    writes: Writes,
    rng: Rng,
}

impl Run {
    /// Returns a random majority of the replicas, and the rest.
    fn split(&mut self) -> (Vec<u64>, Vec<u64>) {
        let mut majority = self.world.numbers(|_| true);
        let mut rest = Vec::new();

        // Faults of the leader are the interesting ones.
        let mut next = self.world.leader();
        if self.rng.once_in(3) {
            next = None;
        }

        while majority.len() as u64 > self.world.plan.replicas / 2 + 1 {
            let any = majority[self.rng.below(majority.len() as u64) as usize];
            let number = next.take().unwrap_or(any);
            majority.retain(|other| *other != number);
            rest.push(number);
        }
        (majority, rest)
    }

    /// Crashes or pauses a replica.
    async fn take_down(&mut self, number: u64) {
        if self.rng.once_in(2) {
            self.world.trace.note(format!("n{number} crashes"));
            self.world.crash(number, self.rng.next_u64()).await;
        } else {
            self.world.trace.note(format!("n{number} is paused"));
            self.world.pause(number, true);
        }
    }

    async fn freeze_around_a_core(&mut self) {
        let (core, outside) = self.split();
        self.world.trace.note(format!("FAULT: only {core:?} stay connected"));

        let mut cuts = BTreeMap::new();
        for number in outside {
            if self.rng.once_in(5) {
                self.take_down(number).await;
            } else {
                cuts.extend(self.cut_links_of(number));
            }
        }
        self.world.trace.note(format!("the cuts: {cuts:?}"));
        let hides_members = cuts.values().any(|(_, scope)| *scope == Scope::Lane(Lane::Control));
        self.world.cut_partly(cuts);

        // Writes of any size, at any replica, must not keep the core from making progress.
        let load = runtime::spawn(self.writes.clone().load(Rng::new(self.rng.next_u64())));
        self.check_writes_resume(&core).await;
        sleep(SETTLE_TIME).await;
        self.check_writes_resume(&core).await;
        load.abort();

        sleep(SETTLE_TIME).await;
        self.check_verdicts(hides_members).await;
    }

    /// Returns faults for the links of one replica: of one kind to or from all others, or any.
    fn cut_links_of(&mut self, number: u64) -> BTreeMap<(u64, u64), (Cut, Scope)> {
        let mut others = self.world.numbers(|_| true);
        others.retain(|other| *other != number);
        let outbound = others.iter().map(|other| (number, *other));
        let inbound = others.iter().map(|other| (*other, number));

        let rng = &mut self.rng;
        let any_fault =
            |rng: &mut Rng| (if rng.once_in(4) { Cut::Break } else { Cut::Stall }, any_scope(rng));
        let fault = any_fault(rng);

        match rng.below(3) {
            0 => outbound.map(|link| (link, fault)).collect(),
            1 => inbound.map(|link| (link, fault)).collect(),
            _ => {
                let mut cuts = BTreeMap::new();
                for link in outbound.chain(inbound) {
                    if rng.once_in(2) {
                        cuts.insert(link, any_fault(rng));
                    }
                }
                cuts
            }
        }
    }

    async fn check_writes_resume(&self, core: &[u64]) {
        let put_until_done = async |number| {
            let instance = self.world.instance(number).expect("the core runs");
            while !self.writes.put(&instance, LARGE_BYTES).await {
                sleep(POLL_INTERVAL).await;
            }
            Ok::<_, ()>(())
        };

        let deadline = ELECTION_TIMEOUTS_MAX * self.world.plan.config.election_timeout_max;
        let anywhere = select_ok(core.iter().map(|number| Box::pin(put_until_done(*number))));
        if timeout(deadline, anywhere).await.is_err() {
            self.fail("liveness", &format!("no write at {core:?} for {deadline:?}"));
        }
    }

    async fn stop_a_majority(&mut self) {
        let Some(lease) = self.grant_lease().await else { return };

        let (majority, _) = self.split();
        let seconds =
            if self.rng.once_in(8) { 60 + self.rng.below(120) } else { self.rng.below(20) };
        self.world.trace.note(format!("FAULT: {majority:?} stop for {seconds} s or more"));
        for number in majority {
            self.take_down(number).await;
        }

        sleep(SETTLE_TIME + Duration::from_secs(seconds)).await;
        self.check_verdicts(false).await;

        finish::end_faults(&self.world);
        finish::keep_running_until(&self.world, self.check_lease_exists(lease)).await;
    }

    async fn grant_lease(&mut self) -> Option<LeaseId> {
        let instance = self.world.pick(&mut self.rng)?;
        let leases = instance.cluster.store().leases();
        let granted =
            instance.run(CALL_DEADLINE, async move { leases.grant(None, LEASE_TTL).await });
        granted.await?.ok()
    }

    /// Checks that `lease` can be kept alive as soon as any replica serves again.
    async fn check_lease_exists(&self, lease: LeaseId) {
        let keep_alive = async |instance: Instance| {
            let leases = instance.cluster.store().leases();
            instance.run(CALL_DEADLINE, async move { leases.keep_alive(lease).await }).await
        };

        let deadline = runtime::now() + SERVE_DEADLINE;
        while runtime::now() < deadline {
            for result in join_all(self.world.running().into_iter().map(keep_alive)).await {
                match result {
                    Some(Ok(_)) => return,
                    Some(Err(Error::LeaseNotFound { .. })) => {
                        return self.fail("lease", "a lease has ended during an outage");
                    }
                    _ => {}
                }
            }
            sleep(POLL_INTERVAL).await;
        }
        self.fail("liveness", "no keepalive succeeds after an outage");
    }

    async fn roll_back(&mut self) {
        let Some(leader) = self.world.leader().and_then(|number| self.world.instance(number))
        else {
            return;
        };
        let number = leader.number % self.world.plan.replicas + 1;
        self.world.trace.note(format!("FAULT: n{number} is rolled back"));

        let old_copy = self.world.with(number, |replica| replica.disk.fork());
        self.writes.put(&leader, LARGE_BYTES).await;
        sleep(Duration::from_secs(1)).await;

        self.world.crash(number, 0).await;
        self.world.with(number, |replica| replica.disk = old_copy);

        // Then only the other followers know, and the next leader has never matched its log.
        if self.world.plan.replicas > 4 && self.rng.once_in(2) {
            self.world.trace.note(format!("n{} crashes", leader.number));
            self.world.crash(leader.number, 0).await;
        }

        if let Err(error) = self.world.start(number).await {
            return self.fail("start", &format!("n{number} does not start: {error}"));
        }
        let cluster = self.world.instance(number).expect("it has started").cluster;

        let cause = timeout(SETTLE_TIME, cluster.stopped()).await;
        if !cause.as_ref().is_ok_and(|cause| cause.to_string().contains("quarantined")) {
            return self.fail("rollback", &format!("n{number} is not quarantined: {cause:?}"));
        }

        self.world.crash(number, 0).await;
        self.world.with(number, |replica| replica.retired = true);
    }

    /// Checks that each replica that runs says what a put does there.
    ///
    /// If the faults `hide_members`, one may take entries although it answers no ping. The verdict
    /// does not count on it, and so may be `read_only` while puts succeed.
    async fn check_verdicts(&self, hide_members: bool) {
        let awake = self.world.numbers(|replica| replica.cluster.is_some() && !replica.paused);
        for instance in awake.into_iter().filter_map(|number| self.world.instance(number)) {
            let says = || {
                let is_writable = instance.cluster.health().is_ok_and(|health| health.writable);
                (is_writable, instance.cluster.readiness().is_ok())
            };

            let before = says();
            let is_done = self.writes.put(&instance, 0).await;
            let (is_writable, is_ready) = says();

            let state = instance.cluster.health().map(|health| health.state);
            if is_done && hide_members && state == Ok(HealthState::ReadOnly) {
                continue;
            }

            // A replica that is not ready may still forward a write.
            let is_wrong = if is_done { !is_writable } else { is_writable && is_ready };
            if is_wrong && before == (is_writable, is_ready) {
                let number = instance.number;
                let text =
                    format!("n{number}: put {is_done}, writable {is_writable}, ready {is_ready}");
                return self.fail("verdict", &text);
            }
        }
    }

    /// Fails the run, with what each replica says.
    fn fail(&self, check: &'static str, text: &str) {
        for Instance { number, cluster, .. } in self.world.running() {
            let Ok(health) = cluster.health() else { continue };
            let findings: Vec<_> = health.findings.iter().map(|finding| &finding.text).collect();
            let term = cluster.status().map_or(0, |status| status.term);
            let state = health.state.as_str();
            self.world.trace.note(format!(
                "n{number}: {state}, term {term}, leader {:?}, {:?}: {findings:?}",
                health.leader,
                cluster.readiness()
            ));
        }
        self.world.fail(check, text);
    }
}

/// Writes keys, and remembers those that were acknowledged.
#[derive(Clone)]
struct Writes {
    world: Arc<World>,
    /// Whether each one was acknowledged, by its number.
    sent: Arc<Mutex<Vec<bool>>>,
}

impl Writes {
    fn new(world: &Arc<World>) -> Self {
        Self { world: world.clone(), sent: Arc::default() }
    }

    /// Puts a new key with a value of `bytes`, and reports whether that was acknowledged.
    async fn put(&self, instance: &Instance, bytes: usize) -> bool {
        let number = {
            let mut sent = self.sent.lock().unwrap();
            sent.push(false);
            sent.len() - 1
        };

        let store = instance.cluster.store();
        let put = async move { store.put(number.to_string(), vec![b'v'; bytes]).await };
        let is_done = matches!(instance.run(CALL_DEADLINE, put).await, Some(Ok(_)));

        self.sent.lock().unwrap()[number] = is_done;
        is_done
    }

    /// Keeps writing at random replicas, without waiting for the results.
    async fn load(self, mut rng: Rng) {
        loop {
            sleep(Duration::from_millis(rng.below(600))).await;
            let Some(instance) = self.world.pick(&mut rng) else { continue };

            let bytes = if rng.once_in(2) { LARGE_BYTES } else { 0 };
            let writes = self.clone();
            drop(runtime::spawn(async move { writes.put(&instance, bytes).await }));
        }
    }

    async fn check_all(&self) {
        let sent = self.sent.lock().unwrap().clone();
        let Some(instance) = self.world.running().pop() else { return };

        for number in (0..sent.len()).filter(|number| sent[*number]) {
            let store = instance.cluster.store();
            let get =
                instance.run(CALL_DEADLINE, async move { store.get(number.to_string()).await });
            if self.world.has_failed() {
                return;
            }
            if !matches!(get.await, Some(Ok(Some(_)))) {
                return self.world.fail("data", format!("the acknowledged write {number} is lost"));
            }
        }
    }
}
