//! Membership changes and leadership transfers. The nemesis does not wait for their results, so
//! they overlap with the next faults.
//!
//! A replica is *retired* once it will never be started again. A *lost* one is retired because its
//! data is unusable, and stays a member until it is removed.

use super::Nemesis;
use crate::random::choose;
use crate::simulation::{CALL_DEADLINE, Instance, address};
use axon_core::Error;
use axon_core::config::{Origin, Promotion};
use axon_core::internals::runtime;
use std::fmt::Debug;
use std::sync::atomic::Ordering;

/// The cluster does not grow beyond this many replicas.
const REPLICAS_MAX: usize = 8;
/// No replica is removed from a cluster of this many or fewer.
const REPLICAS_MIN: usize = 3;

#[derive(Clone, Copy, PartialEq, Eq)]
enum MembershipOp {
    Promote,
    Remove,
}

impl Nemesis {
    /// Starts a new replica, which joins. Returns `false` if the cluster is too large.
    pub(super) async fn add_replica(&mut self) -> bool {
        let replicas = self.sim.unretired();
        if replicas.len() >= REPLICAS_MAX {
            return false;
        }

        let number = self.next_number;
        self.next_number += 1;
        let addresses: Vec<String> = replicas.into_iter().map(address).collect();
        let promotion = match self.rng.below(4) {
            0 => Promotion::Manual,
            1 => Promotion::Never,
            _ => Promotion::Auto,
        };

        self.note_fault(&format!("n{number} joins ({promotion:?})"));
        self.sim.add(number, Origin::Join(addresses), promotion);
        self.start(number).await;

        if promotion == Promotion::Manual {
            self.change_membership(MembershipOp::Promote, number);
        }
        true
    }

    /// Removes a random member. Returns `false` if the cluster cannot afford to lose one.
    pub(super) fn remove_replica(&mut self) -> bool {
        let members =
            self.sim.replicas_where(|replica| !replica.retired && !replica.removal_requested);
        let corrupted = self.sim.replicas_where(|replica| replica.corrupted);
        if members.len() <= REPLICAS_MIN || !corrupted.is_empty() {
            return false;
        }

        let Some(number) = choose(&mut self.rng, members) else { return false };
        self.note_fault(&format!("n{number} is removed"));
        self.change_membership(MembershipOp::Remove, number);
        true
    }

    /// Stops some of the removed replicas, and removes lost ones from the membership.
    pub(super) async fn retire_replicas(&mut self) {
        // Stop only a few at a time. The rest keep running, which tests that a removed replica
        // cannot disturb the cluster.
        let mut removed = self.sim.running();
        removed.retain(|instance| matches!(instance.cluster.status(), Err(Error::Removed { .. })));
        for Instance { number, .. } in removed {
            if self.rng.once_in(4) {
                self.sim.trace.note(format!("n{number}, which was removed, is stopped"));
                self.sim.crash(number, self.rng.next_u64()).await;
                self.sim.retire(number);
            }
        }

        let lost = self.sim.replicas_where(|replica| replica.retired && !replica.removal_requested);
        for number in lost {
            self.change_membership(MembershipOp::Remove, number);
        }
    }

    /// Transfers leadership to a random replica. Returns `false` if there is no replica to ask.
    pub(super) fn transfer_leadership(&mut self) -> bool {
        let Some(via) = self.choose_target() else { return false };
        let successor = choose(&mut self.rng, self.sim.unretired());
        let successor_id = successor.and_then(|number| self.sim.id_of(number));
        let Some(instance) = self.sim.instance(via) else { return false };

        self.note_fault(&format!("n{via} transfers leadership to {successor_id:?}"));
        let cluster = instance.cluster.clone();
        let request = async move { cluster.transfer_leadership(successor_id).await };
        self.spawn_change(instance, format!("n{via} transferred leadership"), request);
        true
    }

    /// Asks a running replica to apply `change` to replica `number`, if the id of that is known.
    fn change_membership(&mut self, change: MembershipOp, number: u64) {
        let Some(id) = self.sim.id_of(number) else { return };
        if change == MembershipOp::Remove {
            self.sim.with_replica(number, |replica| replica.removal_requested = true);
        }

        let Some(via) = self.choose_target() else { return };
        let Some(instance) = self.sim.instance(via) else { return };
        let cluster = instance.cluster.clone();
        let request = async move {
            match change {
                MembershipOp::Promote => cluster.promote(id).await,
                MembershipOp::Remove => cluster.remove(id).await,
            }
        };

        let verb = match change {
            MembershipOp::Promote => "promotes",
            MembershipOp::Remove => "removes",
        };
        self.spawn_change(instance, format!("n{via} {verb} n{number} (id {id})"), request);
    }

    /// Runs `request` on `instance` in the background, and adds its outcome to the trace.
    fn spawn_change<T, F>(&self, instance: Instance, description: String, request: F)
    where
        T: Debug + Send + 'static,
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        let sim = self.sim.clone();
        sim.changes_in_flight.fetch_add(1, Ordering::Relaxed);

        drop(runtime::spawn(async move {
            let result = instance.run(CALL_DEADLINE, request).await;
            sim.changes_in_flight.fetch_sub(1, Ordering::Relaxed);

            let outcome = match result {
                None => "lost".to_owned(),
                Some(Ok(value)) => format!("{value:?}"),
                Some(Err(error)) => error.to_string(),
            };
            sim.trace.note(format!("{description}: {outcome}"));
        }));
    }
}
