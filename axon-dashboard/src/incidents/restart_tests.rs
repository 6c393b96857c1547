//! The incidents of three monitors whose nodes stop and start in a random order.

use super::tests::{exchange, periods};
use super::*;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

const NODES: usize = 3;
const SEEDS: u64 = 300;

/// How long a node must be down to open an incident.
const MEMBER_PENDING: u64 = 10 * SECOND;

/// The nodes with their monitors, second by second.
struct Simulation {
    random: StdRng,
    monitors: Vec<Incidents>,
    /// How each node that is down was stopped.
    down: [Option<LastRun>; NODES],
    /// The second from which each node reaches the others.
    connected: [u64; NODES],
    /// The conditions that really held in each second.
    truth: Vec<Vec<Condition>>,
}

impl Simulation {
    fn new(seed: u64) -> Self {
        let monitor = |_| {
            Incidents::new(
                MonitorsState::default(),
                Availability::default(),
                &LastRun::default(),
                0,
            )
        };
        Self {
            random: StdRng::seed_from_u64(seed),
            monitors: (0..NODES).map(monitor).collect(),
            down: Default::default(),
            connected: [0; NODES],
            truth: Vec::new(),
        }
    }

    fn second(&self) -> u64 {
        self.truth.len() as u64
    }

    /// Starts `node` if it is down, and otherwise stops or kills it.
    fn toggle(&mut self, node: usize) {
        let now = self.second() * SECOND;
        let Some(last_run) = self.down[node].take() else {
            self.down[node] = Some(self.monitors[node].last_run(self.random.random()));
            return;
        };

        let Incidents { shared, availability, .. } = &self.monitors[node];
        self.monitors[node] = Incidents::new(shared.clone(), availability.clone(), &last_run, now);
        self.connected[node] = self.second() + self.random.random_range(0..3);
    }

    fn conditions(&self) -> Vec<Condition> {
        let condition = |kind: &str, node, pending_for| Condition {
            kind: kind.into(),
            is_outage: kind == "no_quorum",
            node,
            severity: Severity::Warning,
            cause: String::new(),
            next_step: String::new(),
            pending_for,
        };

        let down: Vec<usize> = (0..NODES).filter(|node| self.down[*node].is_some()).collect();
        let has_quorum = down.len() < 2;
        let pending_for = has_quorum.then_some(MEMBER_PENDING);

        let unreachable =
            |node| condition("member_unreachable", Some(format!("{node}")), pending_for);
        let outage = (!has_quorum).then(|| condition("no_quorum", None, Some(0)));
        down.into_iter().map(unreachable).chain(outage).collect()
    }

    /// In each second, the monitors observe and exchange in a random order.
    fn run(&mut self, seconds: u64) {
        for _ in 0..seconds {
            let second = self.second();
            let conditions = self.conditions();

            let running = (0..NODES).filter(|node| self.down[*node].is_none());
            let mut pairs: Vec<_> = running
                .clone()
                .flat_map(|one| running.clone().map(move |other| [one, other]))
                .collect();
            pairs.shuffle(&mut self.random);

            for pair in pairs {
                let is_connected = pair.iter().all(|node| self.connected[*node] <= second);
                match self.monitors.get_disjoint_mut(pair) {
                    Ok([one, other]) if is_connected => exchange(one, other),
                    Ok(_) => {}
                    Err(_same) => self.monitors[pair[0]].observe(second * SECOND, &conditions),
                }
            }
            self.truth.push(conditions);
        }
    }

    /// Stops and starts some nodes, and then lets all of them run for a while.
    fn disturb(&mut self) {
        for _ in 0..self.random.random_range(1..8) {
            let node = self.random.random_range(0..NODES);
            self.toggle(node);
            let seconds = self.random.random_range(1..70);
            self.run(seconds);
        }

        for node in 0..NODES {
            if self.down[node].is_some() {
                self.toggle(node);
            }
        }
        self.run(30);
    }

    /// Returns the times within `incident` in which its condition did not hold, in order.
    fn pauses(&self, incident: &Incident) -> Vec<u64> {
        let ended = incident.ended.expect("all incidents have ended");
        let seconds = &self.truth[(incident.started / SECOND) as usize..=(ended / SECOND) as usize];

        let is_its = |held: &Condition| held.kind == incident.kind && held.node == incident.node;
        let pauses = seconds.split(|conditions| conditions.iter().any(is_its));
        pauses.map(|pause| pause.len() as u64 * SECOND).collect()
    }
}

#[test]
#[ignore = "expensive"]
fn incidents_are_true_and_stay_as_they_are_in_any_order_of_stops_and_starts() {
    let mut checked = 0;
    for seed in 0..SEEDS {
        let mut simulation = Simulation::new(seed);
        simulation.run(10);

        let mut past = Vec::new();
        for _ in 0..3 {
            simulation.disturb();

            let [first, others @ ..] = [0, 1, 2].map(|node| {
                let mut periods = periods(&simulation.monitors[node]);
                periods.sort_unstable();
                periods
            });
            assert!(
                others.iter().all(|other| *other == first),
                "seed {seed}: {first:?} {others:?}"
            );

            let incidents = &simulation.monitors[0].shared.incidents;
            assert!(incidents.starts_with(&past), "seed {seed}: {past:?} became {incidents:?}");
            past.clone_from(incidents);

            for incident in incidents {
                let pauses = simulation.pauses(incident);
                assert!(pauses.iter().all(|pause| *pause <= QUIET), "seed {seed}: {incident:?}");

                // An outage may end with the first second in which writes were taken again.
                let late_max = if incident.outage { SECOND } else { 0 };
                assert!(pauses.last() <= Some(&late_max), "seed {seed}: {incident:?} ends late");
                checked += 1;
            }
        }
    }
    assert!(checked > SEEDS, "only {checked} incidents");
}
