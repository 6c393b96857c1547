//! Messages that arrive at a replica but do not concern Raft: join requests and gossip.
//!
//! Recent join requests are stored, so that operators can see them. Gossip is forwarded to its
//! listener, or dropped if there is none.

use crate::runtime::{self, lock};
use crate::types::{Member, NodeId};
use bytes::Bytes;
use std::collections::VecDeque;
use std::sync::{Mutex, OnceLock};
use std::time::Duration;
use tokio::time::Instant;

/// The most joining nodes that are stored.
const REQUESTS_MAX: usize = 16;
/// How long a join request is shown: somewhat longer than a joining node's pause between rounds.
const RECENT_WITHIN: Duration = Duration::from_secs(15);

/// Called with the address of the sender and the message; must not block.
type GossipListener = Box<dyn Fn(String, Bytes) + Send + Sync>;

/// A node that sent a join request, and when.
#[derive(Debug, Clone)]
pub(crate) struct RecentJoinRequest {
    pub(crate) member: Member,
    pub(crate) at: Instant,
}

/// See the module documentation.
#[derive(Default)]
pub(crate) struct JoinRequests {
    gossip_listener: OnceLock<GossipListener>,
    alive_members: Mutex<Vec<(NodeId, String)>>,
    recent: Mutex<VecDeque<RecentJoinRequest>>,
}

impl JoinRequests {
    /// Forwards gossip to `listener` from now on. Only the first call has an effect.
    #[cfg_attr(not(feature = "discovery"), allow(dead_code, reason = "only gossip calls it"))]
    pub(crate) fn set_gossip_listener(&self, listener: GossipListener) {
        let _ = self.gossip_listener.set(listener);
    }

    pub(crate) fn forward_gossip(&self, from: String, message: Bytes) {
        if let Some(listener) = self.gossip_listener.get() {
            listener(from, message);
        }
    }

    /// Records the members that are alive according to gossip, with their addresses.
    #[cfg_attr(not(feature = "discovery"), allow(dead_code, reason = "only gossip calls it"))]
    pub(crate) fn set_alive_members(&self, members: Vec<(NodeId, String)>) {
        *lock(&self.alive_members) = members;
    }

    /// Returns the members that are alive according to gossip, with their addresses. A node asks
    /// these while its log names no member yet.
    pub(crate) fn alive_members(&self) -> Vec<(NodeId, String)> {
        lock(&self.alive_members).clone()
    }

    /// Returns the recent join requests, one per node.
    pub(crate) fn recent(&self) -> Vec<RecentJoinRequest> {
        let recent = lock(&self.recent);
        recent.iter().filter(|request| request.at.elapsed() < RECENT_WITHIN).cloned().collect()
    }

    pub(crate) fn record(&self, member: &Member) {
        let mut recent = lock(&self.recent);
        recent.retain(|request| request.member.peer_address != member.peer_address);
        if recent.len() == REQUESTS_MAX {
            recent.pop_front();
        }
        recent.push_back(RecentJoinRequest { member: member.clone(), at: runtime::now() });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_join_requests_are_stored_once_per_node() {
        let join_requests = JoinRequests::default();
        for number in 0..100 {
            let member = Member {
                name: format!("node{number}"),
                address: String::new(),
                peer_address: format!("{}", number % 50),
                cluster_version: 1,
            };
            join_requests.record(&member);
        }

        let recent = join_requests.recent();
        let names: Vec<&str> = recent.iter().map(|request| request.member.name.as_str()).collect();
        let latest: Vec<String> = (84..100).map(|number| format!("node{number}")).collect();
        assert_eq!(names, latest);
    }
}
