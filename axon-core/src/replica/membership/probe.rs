//! Finds out which members answer at this moment, before a change that depends on them.

use crate::deadlines::ANSWERED_WITHIN;
use crate::replica::context::ReplicaContext;
use crate::runtime;
use crate::types::NodeId;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use std::time::Duration;

/// The pause between two rounds of pings during that wait.
const ANSWERED_INTERVAL: Duration = Duration::from_millis(50);

/// When a [`probe`] has heard enough.
#[derive(Clone, Copy)]
pub(super) enum Until {
    AnyAnswers,
    AllAnswer,
}

/// Returns those of `ids` that answer now. Returns early once `until` is met.
///
/// Each one is pinged, since an answer from a second ago is too old for a decision. Members that
/// have never answered are pinged again for [`ANSWERED_WITHIN`]: they have just joined or moved, or
/// this replica has just started.
pub(super) async fn probe(context: &ReplicaContext, ids: &[NodeId], until: Until) -> Vec<NodeId> {
    let enough = match until {
        Until::AnyAnswers => 1,
        Until::AllAnswer => ids.len(),
    };

    let began = runtime::now();
    let peers = &context.peers;
    let has_answered =
        |id: &NodeId| *id == context.raft.id() || peers.has_answered_since(*id, began);

    loop {
        // One round of concurrent pings. The answers are counted again after each ping ends.
        let mut silent = context.raft.members();
        silent.retain(|entry| ids.contains(&entry.id) && !has_answered(&entry.id));
        let mut pings: FuturesUnordered<_> =
            silent.iter().map(|entry| peers.ping_member(entry)).collect();
        loop {
            let alive: Vec<NodeId> = ids.iter().copied().filter(has_answered).collect();
            if alive.len() >= enough || began.elapsed() >= context.peers.deadline(ANSWERED_WITHIN) {
                return alive;
            }
            if pings.next().await.is_none() {
                break;
            }
        }

        // A member that used to answer, and has missed this ping, counts as dead.
        if ids.iter().all(|id| has_answered(id) || peers.report(*id).is_some()) {
            return ids.iter().copied().filter(has_answered).collect();
        }
        tokio::time::sleep(ANSWERED_INTERVAL).await;
    }
}
