//! Keeps the process of a replica running, calls it, and checks the results:
//!
//! * One cluster serves, and it loses no acknowledged write.
//! * No two replicas serve different states at one log index.
//! * A copy neither serves nor leads. Once it has halted for good, it never starts again.
//! * A healthy member never exits, gives up its files, or reports another cluster.

use crate::random::{millis_between, one_of};
use crate::simulation::{CALL_DEADLINE, Instance, Simulation};
use axon_core::internals::{Rng, runtime};
use axon_core::status::Status;
use axon_core::{ClusterId, Error, LeaseId, LogIndex, Store};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::sleep;

/// The lease that all clients keep alive.
pub const LEASE: LeaseId = LeaseId(7);
pub const COUNTER: &str = "counter";
/// The pause before a process that has exited is started again.
const RESTART_DELAY: Duration = Duration::from_secs(2);

/// What the data directory of a process is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// It belongs to the cluster, or is empty.
    Member,
    /// It belongs to the cluster, but may have been rolled back, or replaced by another directory.
    Replaced,
    /// It is a copy of a member's directory.
    Copy,
    /// It belongs to another cluster: one that the operator has recovered since, or a second one.
    Foreign,
}

/// What the clients of all processes have seen.
#[derive(Default)]
pub struct Ledger {
    /// The cluster that may serve; `None` until the first one has.
    pub cluster_id: Option<ClusterId>,
    /// The highest value of the counter in that cluster.
    pub counter: i64,
    /// The hash of the state that was first served at each log index.
    pub states: BTreeMap<LogIndex, u128>,
    /// Whether another cluster may be at the address of a member.
    pub has_second_cluster: bool,
    /// Why each replica has last exited.
    pub exits: BTreeMap<u64, Error>,
}

impl Ledger {
    pub fn has_halted_for_good(&self, number: u64) -> bool {
        matches!(self.exits.get(&number), Some(Error::Quarantined { .. }))
    }
}

/// The supervisor of each replica that should be running.
#[derive(Default)]
pub struct Supervisors(BTreeMap<u64, JoinHandle<()>>);

impl Supervisors {
    /// Runs `supervisor`, in the place of any other that its replica has.
    pub fn spawn(&mut self, supervisor: Supervisor) {
        let number = supervisor.number;
        if let Some(former) = self.0.insert(number, runtime::spawn(supervisor.run())) {
            former.abort();
        }
    }

    /// Leaves a replica running without a client. Reports whether it had a supervisor.
    pub async fn end(&mut self, number: u64) -> bool {
        let Some(supervisor) = self.0.remove(&number) else { return false };
        supervisor.abort();
        let _ = supervisor.await;
        true
    }

    pub fn numbers(&self) -> impl Iterator<Item = u64> {
        self.0.keys().copied()
    }
}

/// The supervisor and the client of one replica.
pub struct Supervisor {
    pub sim: Arc<Simulation>,
    pub ledger: Arc<Mutex<Ledger>>,
    pub rng: Rng,
    pub number: u64,
    pub role: Role,
    /// The longest pause between two calls.
    pub pause_max_millis: u64,
}

impl Supervisor {
    /// Starts the replica, and starts it again whenever it exits, for whatever reason.
    async fn run(mut self) {
        let number = self.number;

        loop {
            let is_running = self.sim.instance(number).is_some();
            let started = if is_running { Ok(()) } else { self.sim.start(number).await };
            let cause = match started {
                Ok(()) => self.call_until_stopped().await,
                Err(error) => error,
            };

            self.sim.trace.note(format!("n{number} exits: {cause}"));
            if self.role == Role::Member {
                self.sim.fail("healthy", format!("n{number} has exited: {cause}"));
            }
            self.ledger.lock().unwrap().exits.insert(number, cause);

            self.sim.crash(number, self.rng.next_u64()).await;
            sleep(RESTART_DELAY).await;
        }
    }

    async fn call_until_stopped(&mut self) -> Error {
        let number = self.number;
        if self.role == Role::Copy && self.ledger.lock().unwrap().has_halted_for_good(number) {
            self.sim.fail("copy", format!("the copy n{number} has started again"));
        }

        let instance = self.sim.instance(number).expect("it has just started");
        tokio::select! {
            biased;
            cause = instance.cluster.stopped() => cause,
            never = self.keep_calling(&instance) => match never {},
        }
    }

    /// The first call is made at once, when the replica knows the least.
    async fn keep_calling(&mut self, instance: &Instance) -> Infallible {
        loop {
            let counter_before = self.ledger.lock().unwrap().counter;
            let kind = one_of(&mut self.rng, &[Call::Add, Call::Get, Call::KeepAlive]);
            let calling = kind.make(instance.cluster.store());
            if let Some(Ok(counter)) = instance.run(CALL_DEADLINE, calling).await {
                self.check_response(instance, kind, counter_before, counter);
            }

            self.check_status(instance);
            sleep(millis_between(&mut self.rng, 0, self.pause_max_millis)).await;
        }
    }

    fn check_response(
        &self,
        instance: &Instance,
        call: Call,
        counter_before: i64,
        counter: Option<i64>,
    ) {
        let Self { sim, number, .. } = self;
        if self.role == Role::Copy {
            return sim.fail("copy", format!("the copy n{number} has served a call"));
        }

        let mut ledger = self.ledger.lock().unwrap();
        let status = instance.cluster.status();
        if let Ok(status) = &status
            && *ledger.cluster_id.get_or_insert(status.cluster_id) != status.cluster_id
        {
            return sim.fail("one cluster", format!("n{number} has served in a second cluster"));
        }

        let Some(counter) = counter else { return };
        if call == Call::Get
            && let Ok(Status { applied_index, state_hash, .. }) = status
        {
            let served = *ledger.states.entry(applied_index).or_insert(state_hash);
            if served != state_hash {
                sim.fail("one history", format!("n{number} differs at entry {applied_index}"));
            }
        }
        if counter < counter_before {
            sim.fail("data", format!("n{number} has returned {counter} after {counter_before}"));
        }
        ledger.counter = ledger.counter.max(counter);
    }

    fn check_status(&self, instance: &Instance) {
        let Self { sim, number, .. } = self;
        let Ok(status) = instance.cluster.status() else { return };

        if self.role == Role::Copy && status.raft_state.is_leader() {
            sim.fail("copy", format!("the copy n{number} is the leader"));
        }
        if self.role != Role::Member {
            return;
        }

        let id = sim.with_replica(*number, |replica| *replica.id.get_or_insert(status.node_id));
        if id != status.node_id {
            sim.fail("healthy", format!("n{number} has given up the files of id {id}"));
        }
        if !self.ledger.lock().unwrap().has_second_cluster
            && let Ok(health) = instance.cluster.health()
            && let Some(finding) = health.finding("other_cluster")
        {
            sim.fail("healthy", format!("n{number} reports: {}", finding.text));
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Call {
    Add,
    Get,
    KeepAlive,
}

impl Call {
    /// Returns the counter, if the call has read it.
    async fn make(self, store: Store) -> Result<Option<i64>, Error> {
        match self {
            Self::Add => store.add(COUNTER, 1).await.map(Some),
            Self::Get => {
                let found = store.get(COUNTER).await?;
                let parse = |value: &[u8]| str::from_utf8(value).unwrap().parse().unwrap();
                Ok(Some(found.map_or(0, |found| parse(&found.value))))
            }
            Self::KeepAlive => store.leases().keep_alive(LEASE).await.map(|_| None),
        }
    }
}
