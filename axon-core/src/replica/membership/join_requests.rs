//! The recent join requests that a replica has received, stored so that operators can see them.

use crate::deadlines::JOIN_LISTED_FOR;
use crate::runtime::{self, lock};
use crate::types::Member;
use std::collections::VecDeque;
use std::sync::Mutex;
use tokio::time::Instant;

/// The most joining nodes that are stored.
const REQUESTS_MAX: usize = 16;

/// A node that sent a join request, and when.
#[derive(Debug, Clone)]
pub(crate) struct RecentJoinRequest {
    pub(crate) member: Member,
    pub(crate) at: Instant,
}

/// See the module documentation.
#[derive(Default)]
pub(crate) struct JoinRequests {
    recent: Mutex<VecDeque<RecentJoinRequest>>,
}

impl JoinRequests {
    /// Returns the recent join requests, one per node.
    pub(crate) fn recent(&self) -> Vec<RecentJoinRequest> {
        let recent = lock(&self.recent);
        recent.iter().filter(|request| request.at.elapsed() < JOIN_LISTED_FOR).cloned().collect()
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
                peer_address: format!("{}", number % 50),
                cluster_version: 1,
                ..Member::default()
            };
            join_requests.record(&member);
        }

        let recent = join_requests.recent();
        let names: Vec<&str> = recent.iter().map(|request| request.member.name.as_str()).collect();
        let latest: Vec<String> = (84..100).map(|number| format!("node{number}")).collect();
        assert_eq!(names, latest);
    }
}
