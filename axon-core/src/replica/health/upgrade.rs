//! The cluster version, which decides what commands and formats the members may write.
//!
//! The version is replicated state, and a command is proposed only when the cluster has the version
//! that it needs. A new cluster has the newest version of the replica that creates it. After that,
//! only an operator raises the version, and never beyond what every member supports. Until then any
//! member can return to its previous program.

use crate::raft::engine::members::MemberEntry;
use crate::raft::peers::PeerReport;
use crate::replica::context::ReplicaContext;
use crate::replica::health;
use crate::status::UpgradeStatus;
use crate::types::Member;

/// The cluster version that a member supports.
struct Support {
    member: Member,
    is_standby: bool,
    /// The version that the member reports, if it is alive. The membership learns of a restart
    /// with another program only a moment later.
    running: Option<u16>,
}

impl Support {
    fn version(&self) -> u16 {
        self.running.unwrap_or(self.member.cluster_version)
    }

    /// Returns why this member prevents an upgrade to `target`, if it does.
    fn obstacle(&self, target: u16) -> Option<String> {
        let name = &self.member.name;
        match self.running {
            // Each deploy with new names leaves such standbys behind. If one returns with an older
            // program after all, it halts, and the quorum does not need it.
            None if self.is_standby && self.member.cluster_version >= target => None,
            None => Some(format!("{name} is unreachable: start it, or remove it")),
            Some(version) if version < target => Some(format!(
                "{name} supports only cluster version {version}: restart it with the new binary"
            )),
            Some(_) => None,
        }
    }
}

/// Returns the newest version that any member supports, and what prevents an upgrade to it.
pub(crate) fn upgrade_status(context: &ReplicaContext) -> UpgradeStatus {
    let members: Vec<Support> =
        context.raft.members().into_iter().map(|entry| support_of(context, entry)).collect();
    let current = context.state.cluster_version();
    let target = members.iter().map(Support::version).fold(current, u16::max);

    let obstacles = if target > current {
        members.iter().filter_map(|member| member.obstacle(target)).collect()
    } else {
        Vec::new()
    };
    UpgradeStatus { current, target, obstacles }
}

fn support_of(context: &ReplicaContext, entry: MemberEntry) -> Support {
    let report = health::report(context, entry.id).filter(PeerReport::is_alive);
    let running = report.map(|report| report.pong.cluster_version);
    Support { is_standby: entry.is_standby(), member: entry.member, running }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::error::Error;
    use crate::machine::commands::{CLUSTER_VERSION, LoggedCommand, Upgrade};
    use crate::raft::engine::types::ChangeMembers;
    use crate::types::Promotion;
    use std::time::Duration;

    const TIMEOUT: Duration = Duration::from_secs(30);

    #[test]
    fn only_a_standby_that_last_ran_the_new_program_may_be_unreachable() {
        for (is_standby, announced, running, is_obstacle) in [
            (false, 2, Some(2), false),
            (false, 2, None, true),
            (true, 2, None, false),
            (true, 1, None, true),
            (true, 2, Some(1), true),
        ] {
            let member = Member { cluster_version: announced, ..Member::default() };
            let obstacle = Support { member, is_standby, running }.obstacle(2);
            assert_eq!(obstacle.is_some(), is_obstacle, "{is_standby}, {announced}, {running:?}");
        }
    }

    #[tokio::test]
    async fn a_newer_version_is_refused_until_all_support_it_and_halts_who_does_not() {
        let cluster = crate::Cluster::builder().in_memory().init().start().await.unwrap();
        cluster.wait_ready(TIMEOUT).await.unwrap();
        assert_eq!(cluster.finish_upgrade().await, Ok(CLUSTER_VERSION));

        let replica = cluster.handle().replica().unwrap();
        let next = CLUSTER_VERSION + 1;
        let newer = Member {
            name: "new".into(),
            cluster_version: next,
            promotion: Promotion::Never,
            ..Member::default()
        };
        replica
            .admin
            .change_membership(ChangeMembers::AddNodes([(9, newer)].into()))
            .await
            .unwrap();
        axon_testkit::until("it is a member", async || {
            replica.context.raft.member_ids().get(1).map(drop)
        })
        .await;

        let refused = cluster.finish_upgrade().await.unwrap_err().to_string();
        assert!(
            refused.contains("node1 supports only") && refused.contains("new is unreachable"),
            "{refused}"
        );
        let of_next = LoggedCommand::repeatable(Upgrade { version: next + 1 });
        assert_eq!(
            replica.client.propose(&of_next, TIMEOUT).await,
            Err(Error::upgrade_needed(next))
        );

        replica.client.upgrade_to(next, Duration::from_secs(1)).await.unwrap_err();
        assert!(cluster.stopped().await.to_string().contains("use a newer version"));
    }
}
