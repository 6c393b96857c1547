//! Five nodes under supervisors, and what an orchestrator or an operator can do to them.
//!
//! The seed decides how they are deployed:
//!
//! * One or three nodes are listed. Each of the others has the same list, or joins.
//! * The nodes have fixed addresses, or names. A node with a name gets a new address whenever it
//!   is scheduled. That may be another node's old address, and the name follows late.
//! * The operator gives all nodes the expected cluster id, or only an empty one that lists no
//!   member.

use crate::plan::RunPlan;
use crate::random::{choose, millis_between, one_of};
use crate::simulation::{Simulation, address};
use crate::supervisor::{LEASE, Ledger, Role, Supervisor, Supervisors};
use axon_core::config::{Origin, Promotion};
use axon_core::internals::{Rng, runtime};
use axon_core::{ClusterId, Config, Store};
use axon_testkit::fill;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// How long a standby may be away before it is forgotten: longer than any restart takes here.
pub const REMOVE_AFTER: Duration = Duration::from_secs(50);
const NODES: u64 = 5;
const VOTERS: usize = 3;
/// The number of addresses that nodes with names share.
const ADDRESSES: u64 = 7;
/// The name that resolves to all nodes. If they have names, that means the running ones.
const SERVICE: &str = "service";
/// The time limit for all nodes to serve again.
const DEADLINE: Duration = Duration::from_mins(2);
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// The arguments with which a copy is started.
#[derive(Debug, Clone, Copy)]
pub enum CopyArguments {
    /// It advertises the address of its original, like a volume that is restored elsewhere.
    Same,
    /// It advertises an address of its own, like a cloned machine.
    OwnAddress,
}

impl CopyArguments {
    pub fn random(rng: &mut Rng) -> Self {
        one_of(rng, &[Self::Same, Self::OwnAddress])
    }
}

/// The nodes, numbered from 1. Copies have higher numbers.
pub struct Deployment {
    pub sim: Arc<Simulation>,
    ledger: Arc<Mutex<Ledger>>,
    rng: Rng,
    listed_count: u64,
    has_names: bool,
    has_expected_id: bool,
    /// When the last change of a name becomes visible.
    names_settle_at: Instant,
    supervisors: Supervisors,
}

impl Deployment {
    /// Starts the nodes, and waits until they have created a cluster.
    pub async fn create(mut rng: Rng) -> Self {
        // Heartbeats of idle replicas take most of the time, so make them rare.
        let mut plan = RunPlan::random_with_reliable_channels(&mut rng);
        plan.config = fill!(Config {
            heartbeat_interval: Duration::from_millis(350),
            remove_after: Some(REMOVE_AFTER)
        });
        let sim = Simulation::new(plan);
        sim.set_link_faults(sim.plan.network);

        let mut deployment = Self {
            sim,
            ledger: Arc::default(),
            listed_count: one_of(&mut rng, &[1, 3]),
            has_names: rng.once_in(2),
            has_expected_id: rng.once_in(3),
            rng,
            names_settle_at: runtime::now(),
            supervisors: Supervisors::default(),
        };
        let nodes = deployment.nodes();
        for number in &nodes {
            deployment.add_node(*number);
        }
        deployment.start_all(&nodes);
        if !deployment.request_cluster(DEADLINE).await {
            deployment.sim.fail("start", "no cluster was created");
        }
        deployment.wait_until_whole(&nodes).await;

        let grant = |store: Store| async move {
            store.leases().grant(Some(LEASE), Duration::from_hours(24)).await
        };
        deployment.sim.retry(&mut deployment.rng, grant).await;

        let cluster_id = deployment.ledger.lock().unwrap().cluster_id;
        deployment.expect(cluster_id);
        deployment
    }

    fn add_node(&mut self, number: u64) {
        let list = self.listed().into_iter().map(|listed| self.advertised(listed)).collect();
        let origin = match self.rng.below(4) {
            _ if number <= self.listed_count => Origin::Members(list),
            0 => Origin::Join(vec![SERVICE.into()]),
            1 => Origin::Join(list),
            _ => Origin::Members(list),
        };
        self.sim.trace.note(format!("n{number} has the origin {origin:?}"));

        self.sim.add(number, origin, Promotion::Auto);
        let advertise = Some(self.advertised(number));
        self.sim.with_replica(number, |replica| replica.config.advertise = advertise);
    }

    fn advertised(&self, number: u64) -> String {
        if self.has_names { format!("pod{number}") } else { address(number) }
    }

    /// Asks the listed nodes to create a cluster, once their names resolve. Reports whether they
    /// have.
    pub async fn request_cluster(&self, timeout: Duration) -> bool {
        sleep_until(self.names_settle_at + CHECK_INTERVAL).await;
        self.sim.instance(1).expect("it has started").request_cluster(timeout).await
    }

    /// Tells an empty node from its next start on which cluster it belongs to.
    pub fn point_to_cluster(&self, number: u64) {
        let cluster_id = self.ledger.lock().unwrap().cluster_id;
        self.sim.with_replica(number, |replica| replica.config.expected_cluster_id = cluster_id);
    }

    /// Starts an empty node. The only listed one cannot find the others by itself.
    pub fn start_empty(&mut self, number: u64) {
        if self.listed() == [number] {
            self.point_to_cluster(number);
        }
        self.start(number, Role::Member);
    }

    /// Sets the id that the nodes expect from their next start on, if this operator sets one.
    fn expect(&self, cluster_id: Option<ClusterId>) {
        let expected = cluster_id.filter(|_| self.has_expected_id);
        for number in self.nodes() {
            self.sim.with_replica(number, |replica| replica.config.expected_cluster_id = expected);
        }
    }

    pub fn nodes(&self) -> Vec<u64> {
        [self.listed(), self.unlisted()].concat()
    }

    pub fn listed(&self) -> Vec<u64> {
        (1..=self.listed_count).collect()
    }

    pub fn unlisted(&self) -> Vec<u64> {
        (self.listed_count + 1..=NODES).collect()
    }

    /// Reports whether a node's settings can tell it that its cluster was recovered.
    pub fn can_notice_recovery(&self, number: u64) -> bool {
        let origin = self.sim.with_replica(number, |replica| replica.config.origin.clone());
        self.has_expected_id || matches!(origin, Origin::Members(_))
    }

    /// Reports whether a node that has created a cluster can find out in time that there is one.
    pub fn can_notice_cluster(&self, number: u64) -> bool {
        self.listed() != [number] || !self.has_names
    }

    /// Tells the supervisors whether the members may report another cluster.
    pub fn set_second_cluster(&self, exists: bool) {
        self.ledger.lock().unwrap().has_second_cluster = exists;
    }

    /// Reports whether any node is ready.
    pub fn is_serving(&self) -> bool {
        self.sim.running().iter().any(|instance| instance.cluster.readiness().is_ok())
    }
}

/// Starting and stopping.
impl Deployment {
    pub fn start_all(&mut self, numbers: &[u64]) {
        for number in numbers {
            self.start(*number, Role::Member);
        }
    }

    /// Schedules a replica, and has a supervisor keep it running.
    pub fn start(&mut self, number: u64, role: Role) {
        if self.has_names && role != Role::Copy {
            self.move_to_free_address(number);
        }

        let supervisor = Supervisor {
            sim: self.sim.clone(),
            ledger: self.ledger.clone(),
            rng: Rng::new(self.rng.next_u64()),
            number,
            role,
            pause_max_millis: 3_000,
        };
        self.supervisors.spawn(supervisor);
        if role != Role::Copy {
            self.publish_names(number);
        }
    }

    fn move_to_free_address(&mut self, number: u64) {
        let used = self.addresses_in_use();
        let free = (1..=ADDRESSES).map(|host| format!("ip{host}")).filter(|ip| !used.contains(ip));

        let listen = choose(&mut self.rng, free.collect());
        self.sim.trace.note(format!("n{number} moves to {listen:?}"));
        self.sim.with_replica(number, |replica| replica.config.listen = listen);
    }

    fn addresses_in_use(&self) -> Vec<String> {
        let nodes = self.supervisors.numbers().filter(|number| *number <= NODES);
        nodes.map(|number| self.sim.address_of(number)).collect()
    }

    /// Publishes the address of a node that is starting. Changes appear in the order they are made.
    fn publish_names(&mut self, number: u64) {
        let lag = millis_between(&mut self.rng, 0, 10_000);
        self.names_settle_at = self.names_settle_at.max(runtime::now() + lag);
        let lag = self.names_settle_at - runtime::now();

        self.sim.dns.publish(&self.advertised(number), vec![self.sim.address_of(number)], lag);
        let fixed = self.nodes().into_iter().map(address).collect();
        let all = if self.has_names { self.addresses_in_use() } else { fixed };
        self.sim.dns.publish(SERVICE, all, lag);
    }

    /// Shuts a replica down gracefully.
    pub async fn stop(&mut self, number: u64) {
        self.supervisors.end(number).await;
        self.sim.stop(number).await;
        self.kill(number).await;
    }

    /// Kills a replica. Its address then refuses connections, or is silent.
    pub async fn kill(&mut self, number: u64) {
        let was_running = self.supervisors.end(number).await;
        if was_running && self.rng.once_in(2) {
            self.sim.silence(self.sim.address_of(number));
        }

        self.sim.trace.note(format!("n{number} is down"));
        self.sim.crash(number, self.rng.next_u64()).await;
    }

    pub async fn tear_down(&mut self) {
        for number in self.sim.all_replicas() {
            self.kill(number).await;
        }
    }

    /// Waits until all of `nodes` are ready, hold the votes, and have names that resolve.
    pub async fn wait_until_whole(&self, nodes: &[u64]) {
        sleep_until(self.names_settle_at).await;
        let deadline = runtime::now() + DEADLINE;

        while let Err(reason) = self.check_whole(nodes) {
            if self.sim.has_failed() || runtime::now() >= deadline {
                return self.sim.fail("serve", reason);
            }
            sleep(CHECK_INTERVAL).await;
        }
        self.sim.trace.note("the cluster is whole");
    }

    fn check_whole(&self, nodes: &[u64]) -> Result<(), String> {
        let mut statuses = Vec::new();
        for number in nodes {
            let instance = self.sim.instance(*number).ok_or(format!("n{number} is not running"))?;
            let status = instance.cluster.readiness().and_then(|()| instance.cluster.status());
            statuses.push(status.map_err(|error| format!("n{number}: {error}"))?);
        }

        let ids: BTreeSet<_> = statuses.iter().map(|status| status.node_id).collect();
        for status in &statuses {
            let has_all_votes = status.voters.len() == VOTERS.min(nodes.len());
            if !has_all_votes || !status.voters.iter().all(|id| ids.contains(id)) {
                return Err(format!("{} has the voters {:?}", status.name, status.voters));
            }
        }

        let cluster_id = statuses[0].cluster_id;
        let expected = *self.ledger.lock().unwrap().cluster_id.get_or_insert(cluster_id);
        match statuses.iter().find(|status| status.cluster_id != expected) {
            Some(status) => Err(format!("{} is in a second cluster", status.name)),
            None => Ok(()),
        }
    }
}

/// Disks.
impl Deployment {
    /// Kills a node, and empties its disk.
    pub async fn lose_disk(&mut self, number: u64) {
        self.kill(number).await;
        self.sim.trace.note(format!("n{number} loses its disk"));
        self.sim.lose_disk(number).await;
        self.sim.with_replica(number, |replica| {
            replica.id = None;
            replica.config.expected_cluster_id.take_if(|_| !self.has_expected_id);
        });
    }

    /// Adds a replica with a snapshot of a node's disk, without starting it. Returns its number.
    pub fn copy(&self, original: u64, arguments: CopyArguments) -> u64 {
        let copy = self.sim.all_replicas().len() as u64 + 1;
        self.sim.trace.note(format!("n{copy} is a copy of n{original}, with {arguments:?}"));

        let config = self.sim.with_replica(original, |replica| replica.config.clone());
        self.sim.add(copy, config.origin, config.promotion);
        self.sim.with_replica(copy, |replica| {
            replica.config.name = config.name;
            replica.config.expected_cluster_id = config.expected_cluster_id;
            replica.config.advertise = match arguments {
                CopyArguments::Same => config.advertise,
                CopyArguments::OwnAddress => None,
            };
        });
        self.sim.copy_disk(original, copy);
        copy
    }

    /// Stops a copy, which must have found out what it is.
    pub async fn remove_copy(&mut self, copy: u64) {
        self.kill(copy).await;

        if !self.ledger.lock().unwrap().has_halted_for_good(copy) {
            self.sim.fail("copy", format!("the copy n{copy} has not halted for good"));
        }
    }

    /// Stops all nodes, creates a new cluster from `survivor`, and waits until that is ready.
    pub async fn recover(&mut self, survivor: u64) {
        for number in self.nodes() {
            self.kill(number).await;
        }

        let cluster_id = match self.sim.recover(survivor).await {
            Ok(cluster_id) => cluster_id,
            Err(error) => return self.sim.fail("recover", error.to_string()),
        };
        self.sim.trace.note(format!("n{survivor} is recovered"));

        // The survivor may lack the last writes.
        *self.ledger.lock().unwrap() = Ledger { cluster_id: Some(cluster_id), ..Ledger::default() };
        self.expect(Some(cluster_id));
        self.sim.with_replica(survivor, |replica| replica.id = None);

        self.start(survivor, Role::Member);
        self.wait_until_whole(&[survivor]).await;
    }
}
