//! Takes a replica out of its cluster once its state or its log is proven wrong.
//!
//! A replica that has lost a [comparison](super::compare) records in its directory that its files
//! must not be used, and joins as a new node (`lifecycle/repair.rs`). So does one that was rolled
//! back (`raft/peers/rollbacks.rs`). One that has committed what its leader lacks only stops: its
//! files have the lost writes.

use super::compare::{ComparisonResult, evaluate};
use super::repair::addresses_except;
use crate::machine::commands::HashComparison;
use crate::raft::admin::RaftAdmin;
use crate::raft::peers::{PeerReport, Proof};
use crate::replica::context::ReplicaContext;
use crate::replica::membership::queue::ChangeQueue;
use crate::runtime;
use crate::status::events::{Event, EventKind};
use crate::storage::identity::DataDir;
use crate::storage::identity::quarantine::{Cause, Quarantine, Resolution};
use crate::types::{LogIndex, Member, NodeId};
use std::sync::Arc;
use std::time::Duration;

/// How long a leader continues when all halt, so that the others learn why: several heartbeats.
const HALT_DELAY: Duration = Duration::from_millis(500);

/// Why a replica must halt, and how its quarantine ends.
#[derive(Debug)]
pub(crate) struct HaltOrder {
    cause: Cause,
    reason: String,
    resolution: Resolution,
}

/// Returns when this replica must halt, because of a comparison or of a [`Proof`].
pub(crate) async fn must_halt(context: Arc<ReplicaContext>) -> HaltOrder {
    let context = &*context;
    let proof = tokio::select! {
        biased;
        proof = context.peers.rollbacks().wait_for_proof() => proof,
        halt_order = lost_comparison(context) => return halt_order,
        witness = wait_until_superseded(context) => Proof::Superseded(witness),
    };

    let myself = context.raft.id();
    let rejoin = rejoin_through_others(context, &[myself]);
    match proof {
        Proof::RolledBack(witness) => HaltOrder {
            cause: Cause::Damaged,
            reason: format!(
                "id {witness} has found that id {myself} lacks entries which it had acknowledged, \
                 so its directory is an old copy"
            ),
            resolution: rejoin,
        },
        // If its twin is running, the leader answers its join request with a halt.
        Proof::Superseded(witness) => HaltOrder {
            cause: Cause::Duplicate,
            reason: format!(
                "id {witness} knows of votes or entries of id {myself} that its directory lacks, \
                 so that is an old copy"
            ),
            resolution: rejoin,
        },
        Proof::Diverged(leader, difference) => HaltOrder {
            cause: Cause::Diverged,
            reason: format!(
                "id {myself} has writes that the cluster has lost, as after the restore of a \
                 voter's disk (id {leader} leads, and {difference})"
            ),
            resolution: Resolution::Manual,
        },
    }
}

/// Waits until a peer follows another process with this replica's id, and returns that peer.
async fn wait_until_superseded(context: &ReplicaContext) -> NodeId {
    let myself = context.raft.id();
    let mut ticks = context.ticks.clone();

    loop {
        ticks.next().await;

        // In this order, the log is at least as recent as the reports and the role.
        let mut reports = context.raft.alive_reports();
        reports.retain(|report| report.pong.health.leader == Some(myself));
        let is_leader = context.raft.is_leader();
        let history = context.raft.log.history();

        // A leader that has crashed may have lost its last entries, but a running one has all.
        let last_index = history.last.map_or(0, |last| last.index);
        for PeerReport { pong, .. } in reports {
            let term = pong.health.term;
            let leads = is_leader && history.leader_of(term) == Some(myself.0);
            let lacks_entries = leads && pong.applied_index > last_index;
            let lacks_vote = history.cannot_have_won(myself, term);
            if lacks_vote || lacks_entries {
                return pong.id;
            }
        }
    }
}

/// Returns how to rejoin through all members but the `excluded` ones.
fn rejoin_through_others(context: &ReplicaContext, excluded: &[NodeId]) -> Resolution {
    let mut addresses = addresses_except(context, excluded);
    addresses.retain(|address| !address.is_empty());
    Resolution::Rejoin { addresses, cleared: false }
}

/// Returns when a comparison requires this replica to halt. Until then, records the differences
/// that each comparison finds.
async fn lost_comparison(context: &ReplicaContext) -> HaltOrder {
    let mut compared = context.state.compared();
    // Comparisons in the log at the start were recorded before, but still apply.
    let recorded_up_to = context.raft.last_log_index();

    loop {
        let comparison = compared.borrow_and_update().clone();
        if let Some(comparison) = comparison
            && let Some(halt_order) = check_comparison(context, &comparison, recorded_up_to)
        {
            return halt_order;
        }

        // A closed channel brings no more comparisons, which is no reason to halt.
        if compared.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// Returns the order to halt, if `comparison` requires that of this replica. Records its result as
/// an event, unless its index is at most `recorded_up_to`.
fn check_comparison(
    context: &ReplicaContext,
    comparison: &HashComparison,
    recorded_up_to: LogIndex,
) -> Option<HaltOrder> {
    let HashComparison { index, reports } = comparison;
    let myself = context.raft.id();

    // A new member replays the comparisons from before its time. They are not news.
    let took_part = reports.iter().any(|report| report.id == myself);
    let record = |member: Option<&Member>, text: String| {
        if took_part && *index > recorded_up_to {
            context.events.add(Event::new(EventKind::StateDiffers, text).about(member));
        }
    };

    let members = context.raft.members();
    let find = |id| members.iter().find(|entry| entry.id == id).map(|entry| &entry.member);
    let describe = |id: NodeId| match find(id) {
        Some(member) => format!("{} (id {id})", member.name),
        None => format!("id {id}"),
    };

    match evaluate(reports) {
        ComparisonResult::Equal | ComparisonResult::Open => None,
        ComparisonResult::Differ(differ) => {
            for id in &differ {
                let what =
                    format!("has a state hash that differs from the majority as of entry {index}");
                let text = format!("{} {what}, so it will rejoin as a new node", describe(*id));
                record(find(*id), text);
            }
            if !differ.contains(&myself) {
                return None;
            }

            Some(HaltOrder {
                cause: Cause::Damaged,
                reason: format!(
                    "the state hash of id {myself} differs from the majority as of entry {index}"
                ),
                resolution: rejoin_through_others(context, &differ),
            })
        }
        ComparisonResult::Contradiction => {
            let text = format!(
                "state hashes differ as of entry {index}, and no majority agrees: all voters halt"
            );
            record(None, text);
            if !took_part {
                return None;
            }

            Some(HaltOrder {
                cause: Cause::Damaged,
                reason: format!(
                    "state hashes differ as of entry {index}, and no majority agrees: the correct \
                     state is unknown, so all voters halt"
                ),
                resolution: Resolution::Manual,
            })
        }
    }
}

/// Quarantines this replica's files, transfers leadership, and stops its Raft core.
pub(crate) async fn enter(
    context: &ReplicaContext,
    admin: &RaftAdmin,
    changes: &ChangeQueue,
    directory: Option<Arc<DataDir>>,
    halt_order: HaltOrder,
) -> Quarantine {
    let HaltOrder { cause, reason, resolution } = halt_order;
    context.files.mark_corrupt(&reason);
    context.events.record(EventKind::Quarantined, format!("this replica is halting: {reason}"));

    let rejoins = matches!(resolution, Resolution::Rejoin { .. });
    let quarantine = Quarantine {
        cause,
        cluster_id: context.identity.cluster_id,
        node_id: context.raft.id(),
        reason,
        resolution,
    };

    // A log that is not the cluster's must reach no peer, not even for a transfer.
    let is_log_valid = cause == Cause::Damaged;
    if !is_log_valid {
        admin.stop_core().await;
    }
    if let Some(directory) = directory {
        let quarantine = quarantine.clone();
        let written = runtime::blocking(move || directory.write_quarantine(&quarantine)).await;
        if let Err(error) = written {
            tracing::error!("cannot write the quarantine file: {error}");
        }
    }

    if is_log_valid {
        if rejoins {
            changes.step_down("leader is quarantined").await;
        } else {
            tokio::time::sleep(HALT_DELAY).await;
        }
        admin.stop_core().await;
    }
    quarantine
}
