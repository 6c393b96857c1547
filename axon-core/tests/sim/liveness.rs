//! Faults that persist instead of being healed, as in `TigerBeetle`'s liveness mode.
//!
//! A run has a few rounds. Each begins with a healthy cluster, and injects one of these faults:
//!
//! * **A core**: a majority stays connected, while all other links and replicas may fail in any
//!   way. Writes must resume in the core within ten election timeouts.
//! * **An outage**: a majority stops, with or without the leader, for up to minutes. No lease ends.
//! * **A rollback**: a follower restarts from an old copy of its disk. It must rejoin as a new
//!   member.
//!
//! Whenever the cluster has settled, the health verdict of each replica must agree with what a put
//! does there. In the end, every acknowledged write must be readable.

use crate::finish;
use crate::nemesis::network::{FRAME_BYTES_MAX, random_scope};
use crate::plan::RunPlan;
use crate::random::one_of;
use crate::run::{RunReport, create_cluster, simulate};
use crate::simulation::{ANY_CRASH_SEED, CALL_DEADLINE, Cuts, Instance, SimReplica, Simulation};
use axon_core::internals::transport::memory::{Cut, CutScope};
use axon_core::internals::{Rng, runtime};
use axon_core::status::HealthState;
use axon_core::transport::Lane;
use axon_core::{Error, LeaseId, Rejection};
use futures_util::future::{join_all, select_ok};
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
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Longer than an election with a restart, and shorter than an outage.
const LEASE_TTL: Duration = Duration::from_secs(6);
/// The size of a value that passes no link with a wrong MTU.
const LARGE_BYTES: usize = 2 * FRAME_BYTES_MAX;

/// Runs `seed`.
pub fn run(seed: u64) -> RunReport {
    simulate(seed, scenario)
}

async fn scenario(seed: u64) -> RunReport {
    let mut rng = Rng::new(seed);
    let mut plan = RunPlan::random_with_reliable_channels(&mut rng);
    plan.shrink = 0;

    let sim = Simulation::new(plan);
    create_cluster(&sim).await;
    sim.set_link_faults(sim.plan.network);

    // This scenario has no invariant checker, which would record the ids.
    for Instance { number, cluster, .. } in sim.running() {
        let id = cluster.status().ok().map(|status| status.node_id);
        sim.with_replica(number, |replica| replica.id = id);
    }

    let mut run = LivenessRun { writes: Writes::new(&sim), sim: sim.clone(), rng };
    for _ in 0..ROUNDS {
        if sim.has_failed() {
            break;
        }

        match run.rng.below(4) {
            0 => run.stop_a_majority().await,
            1 => run.roll_back().await,
            _ => run.fail_outside_a_core().await,
        }

        finish::end_faults(&sim);
        finish::wait_until_serving(&sim).await;
    }
    run.writes.check_all().await;

    sim.tear_down().await;
    RunReport { faults: ROUNDS, ..RunReport::of(&sim) }
}

struct LivenessRun {
    sim: Arc<Simulation>,
    writes: Writes,
    rng: Rng,
}

/// All replicas, divided into the smallest possible majority and the rest.
struct Split {
    majority: Vec<u64>,
    minority: Vec<u64>,
}

/// How exactly a verdict must agree with the outcome of a put.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Agreement {
    Exact,
    /// A member may take entries although it answers no ping. The verdict does not count on it, and
    /// so may be `read_only` while puts succeed.
    MayBePessimistic,
}

/// What a replica says about itself.
#[derive(Clone, Copy, PartialEq, Eq)]
struct ReportedState {
    is_writable: bool,
    is_ready: bool,
}

impl ReportedState {
    fn of(instance: &Instance) -> Self {
        Self {
            is_writable: instance.cluster.health().is_ok_and(|health| health.writable),
            is_ready: instance.cluster.readiness().is_ok(),
        }
    }
}

fn random_cut(rng: &mut Rng) -> (Cut, CutScope) {
    let cut = if rng.once_in(4) { Cut::Break } else { Cut::Stall };
    (cut, random_scope(rng))
}

impl LivenessRun {
    fn random_split(&mut self) -> Split {
        let mut majority = self.sim.all_replicas();
        let mut minority = Vec::new();

        // Faults of the leader are the interesting ones, so it usually is in the minority.
        let mut first_choice = self.sim.leader();
        if self.rng.once_in(3) {
            first_choice = None;
        }

        while majority.len() as u64 > self.sim.plan.replicas / 2 + 1 {
            let random = one_of(&mut self.rng, &majority);
            let number = first_choice.take().unwrap_or(random);
            majority.retain(|other| *other != number);
            minority.push(number);
        }
        Split { majority, minority }
    }

    /// Crashes or pauses a replica.
    async fn take_down(&mut self, number: u64) {
        if self.rng.once_in(2) {
            self.sim.trace.note(format!("n{number} crashes"));
            self.sim.crash(number, self.rng.next_u64()).await;
        } else {
            self.sim.trace.note(format!("n{number} is paused"));
            self.sim.pause(number);
        }
    }

    /// Fails the links and replicas of a minority, and checks that the majority makes progress.
    async fn fail_outside_a_core(&mut self) {
        let Split { majority: core, minority } = self.random_split();
        self.sim.trace.note(format!("FAULT: only {core:?} stay connected"));

        let mut cuts = Cuts::new();
        for number in minority {
            if self.rng.once_in(5) {
                self.take_down(number).await;
            } else {
                cuts.extend(self.random_cuts_of(number));
            }
        }

        let cuts_pings = cuts.values().any(|(_, scope)| *scope == CutScope::Lane(Lane::Control));
        let agreement = if cuts_pings { Agreement::MayBePessimistic } else { Agreement::Exact };
        self.sim.trace.note(format!("the cuts: {cuts:?}"));
        self.sim.cut_links(cuts);

        // Writes of any size, at any replica, must not keep the core from making progress.
        let load = runtime::spawn(self.writes.clone().load(Rng::new(self.rng.next_u64())));
        self.check_writes_resume(&core).await;
        sleep(SETTLE_TIME).await;
        self.check_writes_resume(&core).await;
        load.abort();

        sleep(SETTLE_TIME).await;
        self.check_verdicts(agreement).await;
    }

    /// Returns cuts for the links of one replica: the same for all outbound or all inbound links,
    /// or a different one for each of some links.
    fn random_cuts_of(&mut self, number: u64) -> Cuts {
        let mut others = self.sim.all_replicas();
        others.retain(|other| *other != number);
        let outbound = others.iter().map(|other| (number, *other));
        let inbound = others.iter().map(|other| (*other, number));

        let same_cut = random_cut(&mut self.rng);
        match self.rng.below(3) {
            0 => outbound.map(|link| (link, same_cut)).collect(),
            1 => inbound.map(|link| (link, same_cut)).collect(),
            _ => {
                let mut cuts = Cuts::new();
                for link in outbound.chain(inbound) {
                    if self.rng.once_in(2) {
                        cuts.insert(link, random_cut(&mut self.rng));
                    }
                }
                cuts
            }
        }
    }

    /// Checks that a large put succeeds in time on at least one replica of `core`.
    async fn check_writes_resume(&self, core: &[u64]) {
        let put_until_done = async |number| {
            let instance = self.sim.instance(number).expect("the core runs");
            while !self.writes.put(&instance, LARGE_BYTES).await {
                sleep(POLL_INTERVAL).await;
            }
            Ok::<_, ()>(())
        };

        let deadline = ELECTION_TIMEOUTS_MAX * self.sim.plan.config.election_timeout_max;
        let anywhere = select_ok(core.iter().map(|number| Box::pin(put_until_done(*number))));
        if timeout(deadline, anywhere).await.is_err() {
            self.fail("liveness", &format!("no write at {core:?} for {deadline:?}"));
        }
    }

    /// Takes a majority down, and checks that a lease survives the outage.
    async fn stop_a_majority(&mut self) {
        let Some(lease) = self.grant_lease().await else { return };

        let majority = self.random_split().majority;
        let seconds =
            if self.rng.once_in(8) { 60 + self.rng.below(120) } else { self.rng.below(20) };
        self.sim.trace.note(format!("FAULT: {majority:?} stop for {seconds} s or more"));
        for number in majority {
            self.take_down(number).await;
        }

        sleep(SETTLE_TIME + Duration::from_secs(seconds)).await;
        self.check_verdicts(Agreement::Exact).await;

        finish::end_faults(&self.sim);
        finish::keep_running_until(&self.sim, self.check_lease_exists(lease)).await;
    }

    async fn grant_lease(&mut self) -> Option<LeaseId> {
        let instance = self.sim.random_instance(&mut self.rng)?;
        let leases = instance.cluster.store().leases();
        let grant = async move { leases.grant(None, LEASE_TTL).await };
        instance.run(CALL_DEADLINE, grant).await?.ok()
    }

    /// Checks that `lease` can be kept alive as soon as any replica serves again.
    async fn check_lease_exists(&self, lease: LeaseId) {
        let keep_alive = async |instance: Instance| {
            let leases = instance.cluster.store().leases();
            instance.run(CALL_DEADLINE, async move { leases.keep_alive(lease).await }).await
        };

        let deadline = runtime::now() + SERVE_DEADLINE;
        while runtime::now() < deadline {
            for result in join_all(self.sim.running().into_iter().map(keep_alive)).await {
                match result {
                    Some(Ok(_)) => return,
                    Some(Err(Error::Rejected(Rejection::LeaseNotFound { .. }))) => {
                        return self.fail("lease", "a lease has ended during an outage");
                    }
                    _ => {}
                }
            }
            sleep(POLL_INTERVAL).await;
        }
        self.fail("liveness", "no keepalive succeeds after an outage");
    }

    /// Restarts a follower from an old copy of its disk, and checks that it rejoins.
    async fn roll_back(&mut self) {
        let Some(leader) = self.sim.leader().and_then(|number| self.sim.instance(number)) else {
            return;
        };
        // The follower is the replica after the leader, or the first one.
        let number = leader.number % self.sim.plan.replicas + 1;
        self.sim.trace.note(format!("FAULT: n{number} is rolled back"));

        // The copy lacks an entry that the follower acknowledges afterwards.
        let old_copy = self.sim.with_replica(number, |replica| replica.disk.fork());
        self.writes.put(&leader, LARGE_BYTES).await;
        sleep(Duration::from_secs(1)).await;

        // Sometimes the log also ends with an entry that no ping has reported yet. A conflict at
        // that entry does not prove a rollback to the next leader.
        if self.rng.once_in(2) {
            self.writes.put(&leader, LARGE_BYTES).await;
        }

        self.sim.crash(number, ANY_CRASH_SEED).await;
        self.sim.with_replica(number, |replica| replica.disk = old_copy);

        // Sometimes crash the leader too. The next leader has never seen the follower's longer log,
        // so it depends on the other followers to know of the rollback. With fewer than five
        // replicas, the others would be no majority.
        if self.sim.plan.replicas > 4 && self.rng.once_in(2) {
            self.sim.trace.note(format!("n{} crashes", leader.number));
            self.sim.crash(leader.number, ANY_CRASH_SEED).await;
        }

        if let Err(error) = self.sim.start(number).await {
            return self.fail("start", &format!("n{number} does not start: {error}"));
        }
        let cluster = self.sim.instance(number).expect("it has started").cluster;

        sleep(2 * SETTLE_TIME).await;
        let id = cluster.status().map(|status| status.node_id);
        if id.as_ref().ok().is_none_or(|id| Some(*id) == self.sim.id_of(number)) {
            self.fail("rollback", &format!("n{number} has not rejoined: {id:?}"));
        }
    }

    /// Checks that the verdict of each active replica agrees with what a put does there.
    async fn check_verdicts(&self, agreement: Agreement) {
        for number in self.sim.replicas_where(SimReplica::is_active) {
            let Some(instance) = self.sim.instance(number) else { continue };

            let before = ReportedState::of(&instance);
            let value_bytes = 0;
            let is_done = self.writes.put(&instance, value_bytes).await;
            let after = ReportedState::of(&instance);

            let state = instance.cluster.health().map(|health| health.state);
            let is_pessimistic = is_done && state == Ok(HealthState::ReadOnly);
            if is_pessimistic && agreement == Agreement::MayBePessimistic {
                continue;
            }

            // A replica that is not ready may still forward a write. A claim that has changed
            // during the put proves nothing.
            let ReportedState { is_writable, is_ready } = after;
            let is_wrong = if is_done { !is_writable } else { is_writable && is_ready };
            if !is_wrong || before != after {
                continue;
            }

            // When leadership is handed over, the new leader's answer to a put can overtake its
            // first heartbeat.
            sleep(self.sim.plan.config.heartbeat_interval).await;
            if ReportedState::of(&instance) == after {
                let text =
                    format!("n{number}: put {is_done}, writable {is_writable}, ready {is_ready}");
                return self.fail("verdict", &text);
            }
        }
    }

    /// Fails the run, after adding the health of each replica to the trace.
    fn fail(&self, check: &'static str, text: &str) {
        for Instance { number, cluster, .. } in self.sim.running() {
            let Ok(health) = cluster.health() else { continue };
            let findings: Vec<_> = health.findings.iter().map(|finding| &finding.text).collect();
            let term = cluster.status().map_or(0, |status| status.term);
            let state = health.state.as_str();

            self.sim.trace.note(format!(
                "n{number}: {state}, term {term}, leader {:?}, {:?}: {findings:?}",
                health.leader,
                cluster.readiness()
            ));
        }
        self.sim.fail(check, text);
    }
}

/// Writes keys, and remembers those that were acknowledged.
#[derive(Clone)]
pub struct Writes {
    sim: Arc<Simulation>,
    /// Whether each write was acknowledged. The index is its key.
    acknowledged: Arc<Mutex<Vec<bool>>>,
}

impl Writes {
    pub fn new(sim: &Arc<Simulation>) -> Self {
        Self { sim: sim.clone(), acknowledged: Arc::default() }
    }

    /// Puts a new key with a value of `bytes`, and reports whether that was acknowledged.
    pub async fn put(&self, instance: &Instance, bytes: usize) -> bool {
        let number = {
            let mut acknowledged = self.acknowledged.lock().unwrap();
            acknowledged.push(false);
            acknowledged.len() - 1
        };

        let store = instance.cluster.store();
        let put = async move { store.put(number.to_string(), vec![b'v'; bytes]).await };
        let is_done = matches!(instance.run(CALL_DEADLINE, put).await, Some(Ok(_)));

        self.acknowledged.lock().unwrap()[number] = is_done;
        is_done
    }

    /// Keeps writing at random replicas, without waiting for the results.
    pub async fn load(self, mut rng: Rng) {
        loop {
            sleep(Duration::from_millis(rng.below(600))).await;
            let Some(instance) = self.sim.random_instance(&mut rng) else { continue };

            let bytes = if rng.once_in(2) { LARGE_BYTES } else { 0 };
            let writes = self.clone();
            drop(runtime::spawn(async move { writes.put(&instance, bytes).await }));
        }
    }

    /// Checks that every acknowledged write can be read.
    pub async fn check_all(&self) {
        let acknowledged = self.acknowledged.lock().unwrap().clone();
        let Some(instance) = self.sim.running().pop() else { return };

        for number in (0..acknowledged.len()).filter(|number| acknowledged[*number]) {
            if self.sim.has_failed() {
                return;
            }

            let store = instance.cluster.store();
            let get = async move { store.get(number.to_string()).await };
            let read = instance.run(CALL_DEADLINE, get).await;
            if !matches!(read, Some(Ok(Some(_)))) {
                return self
                    .sim
                    .fail("data", format!("the acknowledged write {number} reads {read:?}"));
            }
        }
    }
}
