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
//! Damaged log that is applied needs no repair: it is purged (`raft/replica/purge.rs`).

use super::condition_timer::ConditionTimer;
use super::disk_space;
use crate::config::Config;
use crate::raft::peers::{PeerReport, is_majority};
use crate::raft::replica::Replica;
use crate::runtime;
use crate::status::events::EventKind;
use crate::types::NodeId;
use std::sync::Arc;
use std::time::Duration;

/// How long the cluster must be able to do without this replica, on a fast network. By then,
/// replicas that need a repair at the same time have heard of each other.
const DISPENSABLE_FOR: Duration = Duration::from_secs(1);
/// How long a replica waits for disk space before it makes room by giving up its files.
const STUCK_FOR: Duration = Duration::from_secs(20);

/// Once damage is known, checks the current data in place of the scrubs. Latches a fault if that is
/// affected.
pub(crate) async fn check_current_data(replica: Arc<Replica>, config: Arc<Config>) {
    let mut ticks = replica.ticks();
    let cause = loop {
        match replica.damage() {
            Some(cause) => break cause,
            None => ticks.next().await,
        }
    };
    let text = format!("this replica's state is corrupt: {cause}");
    replica.events().record(EventKind::StateDiffers, text);

    loop {
        let reader = replica.reader().clone();
        if let Err(fault) = runtime::paced(move || reader.verify_current_data()).await {
            return replica.reader().fault_latch().latch(&fault);
        }
        tokio::time::sleep(config.scrub_interval).await;
    }
}

/// Waits until this replica needs a repair, and can have it. Returns the reason.
pub(crate) async fn wait_until_due(replica: &Replica, config: &Config) -> String {
    let mut ticks = replica.ticks();
    let mut stuck = ConditionTimer::default();
    let mut due = ConditionTimer::default();

    loop {
        ticks.next().await;

        let is_stuck =
            stuck.record_and_check(disk_space::fits_only_afresh(replica, config), STUCK_FOR);
        let reason = match replica.damage() {
            Some(cause) => Some(cause.to_string()),
            None if is_stuck => Some("the disk has no space for a second copy of the state".into()),
            None => None,
        };

        let is_due = reason.is_some() && can_repair(replica, config);
        if due.record_and_check(is_due, replica.deadline(DISPENSABLE_FOR))
            && let Some(reason) = reason
        {
            return reason;
        }
    }
}

/// Reports whether a repair would succeed now, and leave the cluster its quorum.
fn can_repair(replica: &Replica, config: &Config) -> bool {
    let myself = replica.id();
    if replica.member_ids() == [myself] {
        let copy_bytes = replica.reader().view().totals().disk_bytes();
        return replica.disk_status().is_none_or(|disk| disk.free > copy_bytes);
    }

    // The certificate of an invited replica is valid for no other id.
    let configs = replica.configs();
    if config.certificate().is_some() || configs.len() > 1 {
        return false;
    }

    let view = replica.view();
    let report_of = |id: NodeId| {
        let report = replica.peers().report(id).filter(PeerReport::is_alive)?;
        (id != myself && view.is_working(id)).then_some(report.pong)
    };

    // Of several damaged replicas, the one with the lowest id goes first.
    let stays = |id| report_of(id).is_some_and(|pong| !pong.is_damaged || id > myself);
    let can_send_snapshot = |id| report_of(id).is_some_and(|pong| !pong.is_damaged);
    is_majority(&configs, stays) && replica.voters().into_iter().any(can_send_snapshot)
}
