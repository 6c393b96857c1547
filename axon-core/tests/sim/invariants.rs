//! Checks invariants on all replicas during the whole run.
//!
//! * Each term has at most one leader.
//! * Replicas that have applied the same log index have the same state.
//! * The term, the committed index and the applied index of a running replica never decrease.
//! * A node id always belongs to the same replica.
//! * The memtables of a replica stay within its budget, whatever its commands are.
//! * A replica halts only if it was stopped or its disk was made to fail.
//! * A replica reports its removal only if that was requested.
//!
//! An *instance* is one start of a replica, on a simulated node of its own (see `simulation.rs`).
//! Besides checking, this module records the node id of each replica, and tells the nemesis of
//! votes.

use crate::simulation::{Instance, Simulation};
use axon_core::internals::sizes::Sizes;
use axon_core::status::{Metrics, Status};
use axon_core::{Error, NodeId, Revision};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::mpsc;

/// The interval between checks.
const INTERVAL: Duration = Duration::from_millis(3);
/// Metrics are read once in this many checks.
const METRICS_EVERY: u64 = 32;

/// Polls all replicas and checks the invariants. Cheap to clone.
#[derive(Clone)]
pub struct InvariantChecker {
    sim: Arc<Simulation>,
    observations: Arc<Mutex<Observations>>,
}

/// Tells the nemesis that a replica has voted in a new term.
#[derive(Debug, Clone, Copy)]
pub struct Voted {
    pub number: u64,
}

/// What a run has exercised.
#[derive(Debug, Clone, Copy, Default)]
pub struct Coverage {
    /// Terms that had a leader.
    pub terms: usize,
    /// Log indexes at which states were compared.
    pub states: usize,
    /// Snapshots that were installed.
    pub snapshots: u64,
    /// Checkpoints that were written.
    pub checkpoints: u64,
    /// The highest compacted revision.
    pub compacted: u64,
}

/// What was observed on all replicas since the start.
#[derive(Default)]
struct Observations {
    /// The leader of each term.
    leaders: BTreeMap<u64, NodeId>,
    /// The first state that was observed at each applied index.
    states: BTreeMap<u64, ObservedState>,
    /// The number of the replica that has each node id.
    id_owners: BTreeMap<NodeId, u64>,
    /// The last position of each instance, by its simulated node and the id that a repair changes.
    positions: BTreeMap<(u64, NodeId), RaftPosition>,
    /// The last counters of each instance, by its simulated node.
    counters: BTreeMap<u64, InstanceCounters>,
}

#[derive(Clone, Copy)]
struct ObservedState {
    hash: u128,
    revision: Revision,
    /// The number of the replica that had this state.
    replica: u64,
}

#[derive(Clone, Copy)]
struct RaftPosition {
    term: u64,
    committed: u64,
    applied: u64,
}

/// The contribution of one instance to the [`Coverage`].
struct InstanceCounters {
    snapshots: u64,
    checkpoints: u64,
    compacted: u64,
}

impl InvariantChecker {
    pub fn new(sim: Arc<Simulation>) -> Self {
        Self { sim, observations: Arc::default() }
    }

    /// Checks until the run fails. Reports each vote in a new term to `votes`.
    pub async fn run(self, votes: mpsc::UnboundedSender<Voted>) {
        for round in 0_u64.. {
            if self.sim.has_failed() {
                return;
            }

            for instance in self.sim.running() {
                self.check(&instance, &votes);
                if round.is_multiple_of(METRICS_EVERY) {
                    let metrics = instance.cluster.metrics();
                    self.check_memory(instance.number, &metrics);
                    self.record_counters(&instance, &metrics);
                }
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    pub fn coverage(&self) -> Coverage {
        let observations = self.observations();
        let mut coverage = Coverage {
            terms: observations.leaders.len(),
            states: observations.states.len(),
            ..Coverage::default()
        };

        for counters in observations.counters.values() {
            coverage.snapshots += counters.snapshots;
            coverage.checkpoints += counters.checkpoints;
            coverage.compacted = coverage.compacted.max(counters.compacted);
        }
        coverage
    }

    fn check(&self, instance: &Instance, votes: &mpsc::UnboundedSender<Voted>) {
        let number = instance.number;
        let status = match instance.cluster.status() {
            Ok(status) => status,
            Err(Error::NotReady { .. } | Error::ShutDown) => return,
            Err(Error::Removed { id, .. }) => return self.check_removal_was_requested(number, id),
            Err(error) => return self.check_halt_is_expected(number, &error.to_string()),
        };
        if let Some(cause) = &status.halted {
            return self.check_halt_is_expected(number, cause);
        }

        self.check_unique_id(number, status.node_id);
        self.sim.with_replica(number, |replica| replica.id = Some(status.node_id));
        if status.raft_state.is_leader() {
            self.check_single_leader(number, status.node_id, status.term);
        }
        self.check_equal_state(number, &status);

        let position = RaftPosition {
            term: status.term,
            committed: status.committed_index.0,
            applied: status.applied_index.0,
        };
        let previous =
            self.observations().positions.insert((instance.node, status.node_id), position);
        let Some(previous) = previous else { return };
        self.check_monotonic(number, previous, position);

        if position.term > previous.term && status.vote.is_some() {
            let _ = votes.send(Voted { number });
        }
    }

    fn check_removal_was_requested(&self, number: u64, id: NodeId) {
        if !self.sim.with_replica(number, |replica| replica.removal_requested) {
            self.sim.fail("membership", format!("n{number} reports that it (id {id}) was removed"));
        }
    }

    fn check_halt_is_expected(&self, number: u64, cause: &str) {
        if !self.sim.with_replica(number, |replica| replica.may_halt || replica.corrupted) {
            self.sim.fail("halt", format!("n{number} halts: {cause}"));
        }
    }

    fn check_unique_id(&self, number: u64, id: NodeId) {
        let owner = *self.observations().id_owners.entry(id).or_insert(number);
        if owner != number {
            let text = format!("n{number}: it has the id {id}, which belongs to n{owner}");
            self.sim.fail("node id", text);
        }
    }

    fn check_single_leader(&self, number: u64, id: NodeId, term: u64) {
        let mut observations = self.observations();
        if !observations.leaders.contains_key(&term) {
            self.sim.trace.note(format!("n{number} (id {id}) is the leader of term {term}"));
        }

        let leader = *observations.leaders.entry(term).or_insert(id);
        if leader != id {
            let text =
                format!("n{number}: it is the leader of term {term}, and so was id {leader}");
            self.sim.fail("one leader", text);
        }
    }

    fn check_equal_state(&self, number: u64, status: &Status) {
        let applied = status.applied_index.0;
        let own =
            ObservedState { hash: status.state_hash, revision: status.revision, replica: number };
        let first = *self.observations().states.entry(applied).or_insert(own);

        if own.hash != first.hash || own.revision != first.revision {
            let text = format!(
                "n{number}: at log index {applied} it is at revision {}, n{} was at {}: \
                 state hashes {:x} and {:x}",
                own.revision, first.replica, first.revision, own.hash, first.hash
            );
            self.sim.fail("equal states", text);
        }
    }

    fn check_monotonic(&self, number: u64, old: RaftPosition, new: RaftPosition) {
        let has_decreased =
            new.term < old.term || new.committed < old.committed || new.applied < old.applied;
        if has_decreased {
            let text = format!(
                "n{number}: term {}, committed {}, applied {} decreased to {}, {}, {}",
                old.term, old.committed, old.applied, new.term, new.committed, new.applied
            );
            self.sim.fail("monotonic", text);
        }
    }

    fn check_memory(&self, number: u64, metrics: &Metrics) {
        // There are two memtables: one takes the writes, while a checkpoint stores the other. Each
        // may exceed its budget by a batch, which may end with the costliest command.
        let budget = self.sim.plan.config.memory().memtable_bytes_max as u64;
        let sizes = Sizes::current();
        let bytes_max = 2 * (budget + sizes.entry_cost + sizes.cost_max);

        let bytes = metrics.memtable_bytes;
        if bytes > bytes_max {
            self.sim.fail("memory", format!("n{number} has memtables of {bytes} bytes"));
        }
    }

    fn record_counters(&self, instance: &Instance, metrics: &Metrics) {
        let counters = InstanceCounters {
            snapshots: metrics.snapshot_receipts.micros.count(),
            checkpoints: metrics.checkpoint_micros.count(),
            compacted: metrics.compacted_revision.0,
        };
        self.observations().counters.insert(instance.node, counters);
    }

    fn observations(&self) -> MutexGuard<'_, Observations> {
        self.observations.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
