//! Decides when a replica gives up its files because they are damaged, or leave no space to catch
//! up. `lifecycle/repair.rs` then replaces them.
//!
//! Every reader of the state reports damage to the same place, whether it is a start, a request, a
//! scrub, a backup or a snapshot. The read fails, and the replica checks its current data:
//!
//! * If that is damaged too, the replica cannot serve, and stops for its repair at once.
//! * If only the history is damaged, the replica keeps serving and voting until the cluster can do
//!   without it. Meanwhile it prefers to follow, and the leader postpones compaction.
//!
//! [`Evidence::allows_repair`] decides whether the cluster can. A report counts only if it is
//! recent, and the replica pings the voters and decides again after leadership has moved.
//!
//! Damaged log that is applied needs no repair: it is purged (`replica/space/purge.rs`).

use crate::deadlines::{DISPENSABLE_FOR, REPORT_AGE_MAX, STUCK_FOR};
use crate::raft::engine::members::MemberEntry;
use crate::raft::peers::is_majority;
use crate::replica::client::RaftClient;
use crate::replica::context::ReplicaContext;
use crate::replica::health;
use crate::replica::membership::queue::ChangeQueue;
use crate::replica::space::disk;
use crate::runtime::{self, ConditionTimer};
use crate::status::events::EventKind;
use crate::storage::identity::Identity;
use crate::storage::identity::quarantine::{Cause, Quarantine, Resolution};
use crate::types::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// A fresh copy is worthwhile if the files exceed the leader's by more than one part in this many.
const BLOATED_DIVISOR: u64 = 8;

/// Once damage is known, checks the current data in place of the scrubs. Latches a fault if
/// that is affected.
pub(crate) async fn check_current_data(context: Arc<ReplicaContext>) {
    let mut ticks = context.ticks.clone();
    let cause = loop {
        match context.state.damage() {
            Some(cause) => break cause,
            None => ticks.next().await,
        }
    };
    let text = format!("this replica's state is corrupt: {cause}");
    context.events.record(EventKind::StateDiffers, text);

    loop {
        let reader = context.state.clone();
        if let Err(fault) = runtime::paced(move || reader.verify_current_data()).await {
            return context.state.fault_latch().latch(&fault);
        }
        tokio::time::sleep(context.config.scrub_interval).await;
    }
}

/// Waits until this replica needs a repair, can have it, and has tried to hand over leadership.
/// Returns the reason.
pub(crate) async fn wait_until_due(
    context: Arc<ReplicaContext>,
    client: Arc<RaftClient>,
    changes: Arc<ChangeQueue>,
) -> String {
    let mut ticks = context.ticks.clone();
    let mut stuck = ConditionTimer::default();
    let mut dispensable = ConditionTimer::default();

    loop {
        ticks.next().await;

        let fits_only_afresh = space(&context).is_some_and(Space::fits_only_afresh);
        let is_stuck = stuck.record_and_check(fits_only_afresh, STUCK_FOR);
        let reason = match context.state.damage() {
            Some(cause) => cause.to_string(),
            None if is_stuck => "the disk has no space for a second copy of the state".into(),
            None => {
                dispensable = ConditionTimer::default();
                continue;
            }
        };

        let is_allowed = evidence(&context).allows_repair(context.peers.deadline(REPORT_AGE_MAX));
        let is_due =
            dispensable.record_and_check(is_allowed, context.peers.deadline(DISPENSABLE_FOR));
        if is_due && prepare(&context, &client, &changes).await {
            return reason;
        }
    }
}

/// Hands over leadership, and reports whether the other voters still allow the repair after
/// that.
async fn prepare(context: &ReplicaContext, client: &RaftClient, changes: &ChangeQueue) -> bool {
    changes.step_down("the leader needs to be repaired").await;

    let begun = runtime::now();
    context.raft.ping_other_voters().await;

    client.finish_commands().await;
    evidence(context).allows_repair(begun.elapsed())
}

fn evidence(context: &ReplicaContext) -> Evidence {
    let view = health::view(context);
    let mut voters = BTreeMap::new();
    for MemberEntry { id, .. } in context.raft.other_voters() {
        if let Some(report) = context.peers.alive_report(id) {
            let voter = VoterReport {
                age: report.received.elapsed(),
                is_working: view.is_working(id) && !report.pong.is_stopping,
                is_damaged: report.pong.is_damaged,
            };
            voters.insert(id, voter);
        }
    }

    let copy_bytes = context.state.view().totals().disk_bytes();
    Evidence {
        myself: context.raft.id(),
        is_only_member: context.raft.member_ids() == [context.raft.id()],
        is_invited: context.config.certificate().is_some(),
        has_space_for_copy: context.disk_guard.free_bytes() > copy_bytes,
        configs: context.raft.configs(),
        voters,
    }
}

/// Returns what decides on a repair for lack of space; `None` without a leader or a disk.
fn space(context: &ReplicaContext) -> Option<Space> {
    let leader = context.peers.report(context.raft.leader()?.id)?;
    let status = health::disk_status(context)?;
    let policy = context.disk_guard.policy();

    // These are the real sizes of files. With a cautious estimate, a state that fits on the
    // leader's disk would not fit on an equal one, and this replica would stay behind for good.
    Some(Space {
        free_bytes: status.free,
        own_bytes: policy.state_disk_bytes + context.checkpointer.reusable_bytes(),
        reserve_bytes: policy.reserve_bytes,
        copy_bytes: leader.pong.state_disk_bytes.max(leader.pong.state_bytes),
        resume_bytes: disk::resume_bytes(&context.config, status.total),
        is_waiting: health::refused_snapshot_bytes(context).is_some()
            || context.checkpointer.is_postponed()
            || health::unreclaimed_bytes(context).is_some(),
        pauses_replication: policy.pauses_replication,
    })
}

/// Returns the addresses at which this replica can rejoin; none if only this replica votes, since
/// no other could then admit it as a new member.
pub(crate) fn rejoin_addresses(context: &ReplicaContext) -> Vec<String> {
    if context.raft.other_voters().is_empty() {
        return Vec::new();
    }
    addresses_except(context, &[context.raft.id()])
}

/// Returns the current addresses of all members but the `excluded` ones.
pub(super) fn addresses_except(context: &ReplicaContext, excluded: &[NodeId]) -> Vec<String> {
    let others = context.raft.members().into_iter().filter(|entry| !excluded.contains(&entry.id));
    others.map(|entry| context.peers.address_of(&entry)).collect()
}

/// Returns the quarantine of a replica whose other members are at the addresses `peers`.
pub(crate) fn plan(identity: &Identity, peers: Vec<String>, reason: String) -> Quarantine {
    let resolution = if peers.is_empty() {
        Resolution::DropHistory
    } else {
        Resolution::Rejoin { addresses: peers, cleared: false }
    };
    Quarantine {
        cluster_id: identity.cluster_id,
        node_id: identity.node_id,
        cause: Cause::Damaged,
        reason,
        resolution,
    }
}

/// The disk space of this replica.
#[derive(Clone, Copy)]
struct Space {
    free_bytes: u64,
    /// The files of its state. The log does not count, because a new replica needs one, too.
    own_bytes: u64,
    reserve_bytes: u64,
    /// The files of the leader's state.
    copy_bytes: u64,
    /// The free space with which a replica accepts writes again.
    resume_bytes: u64,
    /// Whether a snapshot, a checkpoint or the shrinking of a file waits for space.
    is_waiting: bool,
    pauses_replication: bool,
}

impl Space {
    /// Reports whether this replica lacks the space to catch up or to shrink its files, but would
    /// have enough for the leader's state if it gave up its own.
    fn fits_only_afresh(self) -> bool {
        let is_bloated = self.own_bytes > self.copy_bytes + self.copy_bytes / BLOATED_DIVISOR;
        let is_stuck = self.is_waiting || (self.pauses_replication && is_bloated);

        let needed_bytes = self.copy_bytes + self.resume_bytes;
        let free_afresh = self.free_bytes + self.own_bytes + self.reserve_bytes;
        is_stuck && self.free_bytes < needed_bytes && free_afresh >= needed_bytes
    }
}

/// What the start of a repair depends on.
struct Evidence {
    myself: NodeId,
    is_only_member: bool,
    is_invited: bool,
    /// Whether a second copy of the state fits on the disk.
    has_space_for_copy: bool,
    configs: Vec<BTreeSet<u64>>,
    /// The other voters that answer.
    voters: BTreeMap<NodeId, VoterReport>,
}

/// The last report of another voter.
#[derive(Clone, Copy)]
struct VoterReport {
    age: Duration,
    /// Whether it takes writes, keeps up, and is not shutting down.
    is_working: bool,
    is_damaged: bool,
}

impl Evidence {
    /// Reports whether a repair would succeed now, and leave the cluster its quorum. A voter whose
    /// report is older than `age_max` may have stopped since, and does not count.
    fn allows_repair(&self, age_max: Duration) -> bool {
        if self.is_only_member {
            return self.has_space_for_copy;
        }

        // The certificate of an invited replica is valid for no other id.
        if self.is_invited || self.configs.len() > 1 {
            return false;
        }

        let is_available = |voter: &&VoterReport| voter.is_working && voter.age <= age_max;
        let can_send_snapshot =
            self.voters.values().filter(is_available).any(|voter| !voter.is_damaged);

        // Of several damaged replicas, the one with the lowest id goes first.
        let stays = |id| {
            let voter = self.voters.get(&id).filter(is_available);
            voter.is_some_and(|voter| !voter.is_damaged || id > self.myself)
        };
        can_send_snapshot && is_majority(&self.configs, stays)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const AGE_MAX: Duration = Duration::from_millis(500);

    /// Each letter is a voter: `M`yself, `w`orking, `d`amaged, `n`ot working, with an `o`ld report,
    /// or `-` if it does not answer. Without an `M`, this replica is a standby.
    fn voters(letters: &str) -> Evidence {
        let mut myself = NodeId(9);
        let mut voters = BTreeMap::new();
        for (id, letter) in (1..).map(NodeId).zip(letters.chars()) {
            let age = if letter == 'o' { 2 * AGE_MAX } else { AGE_MAX };
            let report = VoterReport { age, is_working: letter != 'n', is_damaged: letter == 'd' };
            match letter {
                'M' => myself = id,
                '-' => {}
                _ => drop(voters.insert(id, report)),
            }
        }

        Evidence {
            myself,
            is_only_member: false,
            is_invited: false,
            has_space_for_copy: true,
            configs: vec![(1..=letters.len() as u64).collect()],
            voters,
        }
    }

    #[test]
    fn files_are_given_up_for_space_only_if_that_helps() {
        let waiting = Space {
            free_bytes: 20,
            own_bytes: 100,
            reserve_bytes: 5,
            copy_bytes: 100,
            resume_bytes: 10,
            is_waiting: true,
            pauses_replication: false,
        };
        let paused = Space { is_waiting: false, pauses_replication: true, ..waiting };

        for (case, space, expected) in [
            ("one copy fits, but not two", waiting, true),
            ("nothing waits", Space { is_waiting: false, ..waiting }, false),
            ("two copies fit", Space { free_bytes: 110, ..waiting }, false),
            ("not even one fits", Space { copy_bytes: 116, ..waiting }, false),
            ("full, and as small as the leader", paused, false),
            ("full, and larger than the leader", Space { own_bytes: 120, ..paused }, true),
        ] {
            assert_eq!(space.fits_only_afresh(), expected, "{case}");
        }
    }

    #[test]
    fn a_repair_starts_only_if_a_quorum_stays_and_can_send_a_snapshot() {
        let alone = |has_space_for_copy| Evidence {
            is_only_member: true,
            has_space_for_copy,
            ..voters("M")
        };
        let joint = vec![BTreeSet::from([1, 2, 3]), BTreeSet::from([2, 3])];

        for (case, evidence, expected) in [
            ("both others work", voters("Mww"), true),
            ("one is down", voters("Mw-"), false),
            ("one is full, behind or stopping", voters("Mwn"), false),
            ("one may have restarted since its report", voters("Mwo"), false),
            ("one of five is down", voters("Mwww-"), true),
            ("one of two voters", voters("Mw"), false),
            ("the lower of two damaged ones", voters("Mdw"), true),
            ("the higher of two damaged ones", voters("dMw"), false),
            ("all are damaged", voters("Mdd"), false),
            ("a standby", voters("ww-"), true),
            ("a standby without a quorum", voters("w--"), false),
            ("the only voter, with a standby", voters("M"), false),
            ("the only member", alone(true), true),
            ("the only member, on a full disk", alone(false), false),
            ("an invited node", Evidence { is_invited: true, ..voters("Mww") }, false),
            ("a change of voters", Evidence { configs: joint, ..voters("Mww") }, false),
        ] {
            assert_eq!(evidence.allows_repair(AGE_MAX), expected, "{case}");
        }
    }
}
