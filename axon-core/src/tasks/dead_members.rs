//! Removes members that no other member has reached for [`Config::remove_after`].
//!
//! Every replica measures the time, so that a new leader continues where the last one stopped. Only
//! the time in which the replica runs and has a leader counts: after a partition or a suspension,
//! every other member would look dead.

use crate::config::Config;
use crate::raft::engine::members::MemberEntry;
use crate::raft::peers::message::{Reply, Request};
use crate::raft::replica::Replica;
use crate::types::NodeId;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The interval between checks.
const INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the replica stops.
pub(crate) async fn run(replica: Arc<Replica>, config: Arc<Config>) {
    let Some(limit) = config.remove_after else { return };
    let mut unreachable: BTreeMap<NodeId, Duration> = BTreeMap::new();
    let mut ticks = replica.ticks();

    loop {
        ticks.after(INTERVAL).await;

        let view = replica.view();
        unreachable.retain(|id, _| !view.is_online(*id) && view.member(*id).is_some());
        if !replica.peers().has_leader() {
            continue;
        }

        for MemberEntry { id, member, is_voter } in replica.members() {
            if view.is_online(id) || id == replica.id() {
                continue;
            }

            // The first check that misses a member counts as zero, each later one as an interval.
            let time = unreachable.entry(id).and_modify(|time| *time += INTERVAL).or_default();
            let is_spare = !is_voter || replica.voter_count() > config.voters_min;
            let is_due = *time >= limit && is_spare;
            if !is_due || !replica.is_leader() {
                continue;
            }

            if let Reply::Done = replica.submit_change(Request::Remove(id)).await {
                let name = member.name;
                let seconds = time.as_secs();
                tracing::warn!("removed {name} (id {id}): it was unreachable for {seconds} s");
            }
        }
    }
}
