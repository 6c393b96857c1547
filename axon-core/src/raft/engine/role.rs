//! Watches a replica's vote, role and membership.
//!
//! openraft publishes them together with the time of the leader's last message. So its own channel
//! changes with every heartbeat, and a timer that restarts on each change would never fire.

use super::apply::Raft;
use super::types::TypeConfig;
use openraft::alias::WatchReceiverOf;
use openraft::metrics::RaftServerMetrics;
use openraft::rt::{RecvError, WatchReceiver};
use std::time::Duration;

/// How long updates are ignored after one without a change. Otherwise every append would wake each
/// watching task of a follower.
const RECHECK_DELAY: Duration = Duration::from_millis(5);

/// The vote, the role and the membership of a replica.
pub(crate) type RoleMetrics = RaftServerMetrics<TypeConfig>;

/// Watches the [`RoleMetrics`], and ignores the updates that heartbeats cause.
pub(crate) struct RoleWatch {
    receiver: WatchReceiverOf<TypeConfig, RoleMetrics>,
    current: RoleMetrics,
}

impl RoleWatch {
    pub(crate) fn new(raft: &Raft) -> Self {
        let receiver = raft.server_metrics();
        let current = receiver.borrow_watched().clone();
        Self { receiver, current }
    }

    /// Returns the role as of the last change that was awaited.
    pub(crate) fn current(&self) -> &RoleMetrics {
        &self.current
    }

    /// Waits for a change. Fails once the Raft core has stopped. Cancel safe.
    pub(crate) async fn changed(&mut self) -> Result<(), RecvError> {
        loop {
            self.receiver.changed().await?;

            if self.update() {
                return Ok(());
            }
            tokio::time::sleep(RECHECK_DELAY).await;
        }
    }

    /// Takes over the latest role, and returns whether it differs.
    fn update(&mut self) -> bool {
        let latest = self.receiver.borrow_watched();
        let has_changed = !is_same_role(&latest, &self.current);
        if has_changed {
            self.current = latest.clone();
        }
        has_changed
    }
}

fn is_same_role(one: &RoleMetrics, other: &RoleMetrics) -> bool {
    one.vote == other.vote
        && one.state == other.state
        && one.current_leader == other.current_leader
        && one.membership_config == other.membership_config
        && one.committed_membership_config == other.committed_membership_config
}
