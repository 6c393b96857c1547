//! Checks invariants on all replicas during the whole run.
//!
//! * Each term has one leader.
//! * Replicas that have applied the same log index have the same state.
//! * The term, the committed and the applied index of a running replica never decrease.
//! * An id always belongs to the same replica.
//! * The overlays of a replica stay within its budget, whatever its commands are.
//! * A replica halts only if its disk was made to fail.

use crate::world::{Instance, World};
use axon_core::internals::sizes::Sizes;
use axon_core::status::Status;
use axon_core::{Error, NodeId, Revision};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::mpsc;

/// The interval between checks.
const INTERVAL: Duration = Duration::from_millis(3);
/// Counters are read once in this many checks.
const COUNTERS_EVERY: u64 = 32;

/// What was observed on all replicas since the start.
#[derive(Default)]
struct Observations {
    leaders: BTreeMap<u64, NodeId>,
    states: BTreeMap<u64, (u128, Revision, u64)>,
    owners: BTreeMap<NodeId, u64>,
    /// By instance: term, committed, applied.
    positions: BTreeMap<u64, (u64, u64, u64)>,
    /// By instance: snapshots installed, checkpoints written, history compacted.
    counters: BTreeMap<u64, [u64; 3]>,
}

/// What a run covered.
#[derive(Debug, Clone, Copy, Default)]
pub struct Coverage {
    /// Terms that had a leader.
    pub terms: usize,
    /// Log indexes at which states were compared.
    pub states: usize,
    /// Snapshots that were installed.
    pub snapshots: u64,
    pub checkpoints: u64,
    /// The highest compacted revision.
    pub compacted: u64,
}

#[derive(Clone)]
pub struct Observer {
    world: Arc<World>,
    observations: Arc<Mutex<Observations>>,
}

/// A replica that has voted in a new term.
#[derive(Debug, Clone, Copy)]
pub struct Voted {
    pub number: u64,
}

impl Observer {
    pub fn new(world: Arc<World>) -> Self {
        Self { world, observations: Arc::default() }
    }

    /// Checks until something fails, and reports replicas that have voted.
    pub async fn run(self, voted: mpsc::UnboundedSender<Voted>) {
        for round in 0_u64.. {
            if self.world.has_failed() {
                return;
            }
            for instance in self.world.running() {
                self.check(&instance, &voted);
                if round.is_multiple_of(COUNTERS_EVERY) {
                    self.read_counters(&instance);
                }
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    fn observations(&self) -> MutexGuard<'_, Observations> {
        self.observations.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn read_counters(&self, instance: &Instance) {
        let metrics = instance.cluster.metrics();

        // Each of the two overlays may exceed its budget by a batch, which may end with the costliest command.
        let budget = self.world.plan.config.memory().overlay_bytes_max as u64;
        let bytes_max = 2 * (budget + Sizes::current().entry_cost + Sizes::current().cost_max);
        if metrics.overlay_bytes > bytes_max {
            let text =
                format!("n{} has overlays of {} bytes", instance.number, metrics.overlay_bytes);
            self.world.fail("memory", text);
        }

        let compacted = metrics.compacted_revision.0;
        let snapshots = metrics.snapshot_receipts.micros.count();
        let counters = [snapshots, metrics.checkpoint_micros.count(), compacted];
        self.observations().counters.insert(instance.node, counters);
    }

    pub fn coverage(&self) -> Coverage {
        let observations = self.observations();
        let all = |at: usize| observations.counters.values().map(move |counters| counters[at]);
        Coverage {
            terms: observations.leaders.len(),
            states: observations.states.len(),
            snapshots: all(0).sum(),
            checkpoints: all(1).sum(),
            compacted: all(2).max().unwrap_or(0),
        }
    }

    fn check(&self, instance: &Instance, voted: &mpsc::UnboundedSender<Voted>) {
        match instance.cluster.status() {
            Ok(status) => self.check_status(instance, &status, voted),
            Err(Error::NotReady { .. } | Error::ShutDown) => {}
            Err(Error::Removed { id }) => self.check_removed(instance, id),
            Err(error) => self.check_halted(instance.number, &error.to_string()),
        }
    }

    fn check_removed(&self, instance: &Instance, id: NodeId) {
        if !self.world.with(instance.number, |replica| replica.leaving) {
            let text = format!("n{} reports that it (id {id}) was removed", instance.number);
            self.world.fail("membership", text);
        }
    }

    fn check_halted(&self, number: u64, cause: &str) {
        let expected = self.world.with(number, |replica| replica.may_halt || replica.corrupted);
        if !expected {
            self.world.fail("halt", format!("n{number} halts: {cause}"));
        }
    }

    fn check_status(
        &self,
        instance: &Instance,
        status: &Status,
        voted: &mpsc::UnboundedSender<Voted>,
    ) {
        let number = instance.number;
        if let Some(cause) = &status.halted {
            return self.check_halted(number, cause);
        }
        let fail = |check, text: String| self.world.fail(check, format!("n{number}: {text}"));
        let mut observations = self.observations();
        let (id, term) = (status.node_id, status.term);
        let owner = *observations.owners.entry(id).or_insert(number);
        if owner != number {
            fail("node id", format!("it has the id {id}, which belongs to n{owner}"));
        }
        self.world.with(number, |replica| replica.id = Some(id));
        if status.raft_state.is_leader() {
            if !observations.leaders.contains_key(&term) {
                self.world.trace.note(format!("n{number} (id {id}) is the leader of term {term}"));
            }
            let leader = *observations.leaders.entry(term).or_insert(id);
            if leader != id {
                fail(
                    "one leader",
                    format!("it is the leader of term {term}, and so was id {leader}"),
                );
            }
        }
        let (applied, committed) = (status.applied_index.0, status.committed_index.0);
        let state = (status.state_hash, status.revision, number);
        let known = *observations.states.entry(applied).or_insert(state);
        if (known.0, known.1) != (state.0, state.1) {
            let (revision, other) = (known.1, known.2);
            let text = format!(
                "at log index {applied} it is at revision {}, n{other} was at {revision}: \
                 state hashes {:x} and {:x}",
                state.1, state.0, known.0
            );
            fail("equal states", text);
        }
        let before = observations.positions.insert(instance.node, (term, committed, applied));
        if let Some((old_term, old_committed, old_applied)) = before {
            if term < old_term || committed < old_committed || applied < old_applied {
                let text = format!(
                    "term {old_term}, committed {old_committed}, applied {old_applied} decreased to \
                     {term}, {committed}, {applied}"
                );
                fail("monotonic", text);
            }
            if term > old_term && status.vote.is_some() {
                let _ = voted.send(Voted { number });
            }
        }
    }
}
