//! The cluster version, which decides what commands and formats the members may write.
//!
//! A new cluster has the newest version of the replica that creates it. After that, only an operator raises it, and never
//! beyond what every member supports. So until then any member can return to its previous program.

use super::Replica;
use crate::error::Error;
use crate::machine::commands::{LoggedCommand, Upgrade};
use crate::status::UpgradeStatus;
use std::time::Duration;

impl Replica {
    pub(crate) fn upgrade_status(&self) -> UpgradeStatus {
        let members = self.members().into_iter().map(|(id, member, _)| {
            // The membership learns of a restart with another program a moment later.
            let running = self.report(id).filter(|_| self.peers.is_alive(id));
            (member, running.map(|report| report.pong.cluster_version))
        });
        let (members, current): (Vec<_>, _) = (members.collect(), self.reader.cluster_version());
        let supported = members.iter().map(|(it, running)| running.unwrap_or(it.cluster_version));
        let target = supported.fold(current, u16::max);
        let obstacles = members.iter().filter(|_| target > current).filter_map(|(member, running)| {
            let name = &member.name;
            match running {
                None => Some(format!("{name} is unreachable: start it, or remove it")),
                Some(version) if *version < target => {
                    Some(format!("{name} supports only cluster version {version}: restart it with the new program"))
                }
                Some(_) => None,
            }
        });
        UpgradeStatus { current, target, obstacles: obstacles.collect() }
    }

    /// Raises the cluster version to `target`. Only the leader can.
    pub(crate) async fn upgrade_to(&self, target: u16, timeout: Duration) -> Result<(), Error> {
        for version in self.reader.cluster_version() + 1..=target {
            self.propose(&LoggedCommand::repeatable(Upgrade { version }), timeout).await?;
        }
        if self.reader.cluster_version() < target {
            return Err(Error::Conflict { reason: "the leader has changed: retry".into() });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::machine::commands::CLUSTER_VERSION;
    use crate::raft::engine::types::ChangeMembers;
    use crate::raft::replica::change::change_membership;
    use crate::types::Member;

    const TIMEOUT: Duration = Duration::from_secs(30);

    #[tokio::test]
    async fn a_newer_version_is_refused_until_all_support_it_and_halts_who_does_not() {
        let cluster = crate::Cluster::builder().in_memory().init().start().await.unwrap();
        cluster.wait_ready(TIMEOUT).await.unwrap();
        assert_eq!(cluster.finish_upgrade().await, Ok(CLUSTER_VERSION));
        let (replica, next) = (cluster.handle().replica().unwrap(), CLUSTER_VERSION + 1);
        let newer = Member { name: "new".into(), cluster_version: next, ..Member::default() };
        change_membership(&replica, ChangeMembers::AddNodes([(9, newer)].into())).await.unwrap();
        axon_testkit::until("it is a member", async || replica.members().get(1).map(drop)).await;

        let refused = cluster.finish_upgrade().await.unwrap_err().to_string();
        assert!(
            refused.contains("node1 supports only") && refused.contains("new is unreachable"),
            "{refused}"
        );
        let of_next = LoggedCommand::repeatable(Upgrade { version: next + 1 });
        assert_eq!(
            replica.propose(&of_next, TIMEOUT).await,
            Err(Error::UpgradeNeeded { version: next })
        );

        replica.upgrade_to(next, Duration::from_secs(1)).await.unwrap_err();
        assert!(cluster.stopped().await.to_string().contains("start a newer Axon"));
    }
}
