//! Holds back or rejects commands while the disk is low on space.
//!
//! A follower pauses replication, and a leader rejects writes. `tasks/disk_space.rs` sets the policy several
//! times a second. Invariants:
//!
//! * Only commands are held back, never heartbeats, votes, blank entries or changes of membership.
//! * A pause ends when the other replicas do not commit the held entries without this one: a wrong
//!   assumption about the others costs a second, not the cluster.
//! * A rejected command has not entered the log.

use crate::machine::commands::LoggedCommand;
use crate::raft::engine::types::TypeConfig;
use crate::runtime;
use crate::runtime::codec;
use crate::storage::disk::DiskSpace;
use bytes::Bytes;
use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// How long an append is held: slightly less than its sender waits for the result.
const HOLD_MAX: Duration = Duration::from_secs(4);
/// How long the others may take to commit a held entry. After that, this replica is assumed to be needed.
const NEEDED_AFTER: Duration = Duration::from_secs(1);
/// How long all appends pass once this replica was needed.
const NEEDED_FOR: Duration = Duration::from_secs(5);
/// How often a held append is checked.
const HOLD_INTERVAL: Duration = Duration::from_millis(100);

/// How much space is left on the disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SpaceLevel {
    /// Enough, or not monitored.
    #[default]
    Ample,
    /// Soon too little: the log is purged as far as possible.
    Scarce,
    /// Too little for writes.
    Low,
}

/// What this replica does with commands, depending on the disk space of the voters.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct WritePolicy {
    /// The space of this replica's disk; `None` if it is not monitored.
    pub(crate) space: Option<DiskSpace>,
    pub(crate) level: SpaceLevel,
    /// This follower holds commands back: a majority manages without it.
    pub(crate) pauses_replication: bool,
    /// The leader rejects commands: no majority has space.
    pub(crate) rejects_writes: bool,
}

impl WritePolicy {
    pub(crate) fn is_low(&self) -> bool {
        self.level == SpaceLevel::Low
    }
}

/// Applies the current [`WritePolicy`].
#[derive(Default)]
pub(crate) struct WriteAdmission {
    policy: watch::Sender<WritePolicy>,
    /// The highest commit index that a leader has reported, whether or not this replica has the entry.
    committed: AtomicU64,
    /// Disk I/O is stalled.
    stalled: AtomicBool,
}

/// Until when one stream of appends passes regardless of the policy.
#[derive(Default)]
pub(crate) struct HoldBypass(Option<Instant>);

impl WriteAdmission {
    pub(crate) fn policy(&self) -> WritePolicy {
        *self.policy.borrow()
    }

    pub(crate) fn set_policy(&self, policy: WritePolicy) {
        self.policy.send_if_modified(|current| std::mem::replace(current, policy) != policy);
    }

    /// Reports whether a write to the log, or its sync, is long overdue.
    pub(crate) fn is_stalled(&self) -> bool {
        self.stalled.load(Ordering::Relaxed)
    }

    /// Returns the previous value.
    pub(crate) fn set_stalled(&self, stalled: bool) -> bool {
        self.stalled.swap(stalled, Ordering::Relaxed)
    }

    /// Records the commit index of a heartbeat.
    pub(crate) fn record_heartbeat(&self, heartbeat: &AppendEntriesRequest<TypeConfig>) {
        if let Some(committed) = &heartbeat.leader_commit {
            self.committed.fetch_max(committed.index, Ordering::Relaxed);
        }
    }

    /// Waits until `append` may enter the log. Returns `false` if that took so long that its sender gives up.
    pub(crate) async fn wait_to_append(
        &self,
        append: &AppendEntriesRequest<TypeConfig>,
        bypass: &mut HoldBypass,
    ) -> bool {
        let command = |payload: &_| matches!(payload, EntryPayload::Normal(_));
        let Some(last) = append.entries.iter().rfind(|entry| command(&entry.payload)) else {
            return true;
        };
        let begun = runtime::now();
        let mut policy = self.policy.subscribe();
        while policy.borrow_and_update().pauses_replication
            && bypass.0.is_none_or(|until| until <= begun)
        {
            let committed = self.committed.load(Ordering::Relaxed) >= last.log_id.index;
            if begun.elapsed() >= NEEDED_AFTER && !committed {
                bypass.0 = Some(runtime::now() + NEEDED_FOR);
            } else if begun.elapsed() >= HOLD_MAX {
                return false;
            } else {
                let _ = tokio::time::timeout(HOLD_INTERVAL, policy.changed()).await;
            }
        }
        true
    }

    /// Reports whether a command may enter the log of this leader.
    pub(crate) fn admits(&self, command: &Bytes) -> bool {
        !self.policy().rejects_writes
            || codec::decode::<LoggedCommand>(command)
                .is_ok_and(|command| command.command.allowed_on_full_disk())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::machine::clock::Stamp;
    use crate::machine::commands::{Command, Put, SettleNode, Sweep};
    use crate::raft::engine::entry;
    use crate::raft::engine::types::{Entry, Membership, Proposal, Vote};
    use crate::types::NodeId;

    fn append(payload: EntryPayload<Proposal, Membership>) -> AppendEntriesRequest<TypeConfig> {
        let entries = vec![Entry { log_id: entry::log_id(1, 7), payload }];
        AppendEntriesRequest {
            vote: Vote::new(1, 1),
            prev_log_id: None,
            entries,
            leader_commit: None,
        }
    }

    fn command() -> AppendEntriesRequest<TypeConfig> {
        append(EntryPayload::Normal(Proposal { stamp: Stamp::default(), command: Bytes::new() }))
    }

    fn heartbeat(committed: u64) -> AppendEntriesRequest<TypeConfig> {
        let leader_commit = Some(entry::log_id(1, committed));
        AppendEntriesRequest { entries: vec![], leader_commit, ..command() }
    }

    #[tokio::test(start_paused = true)]
    async fn a_paused_follower_holds_back_only_commands() {
        let (admission, mut bypass) = (WriteAdmission::default(), HoldBypass::default());
        assert!(admission.wait_to_append(&command(), &mut bypass).await);
        admission.set_policy(WritePolicy { pauses_replication: true, ..WritePolicy::default() });
        admission.record_heartbeat(&heartbeat(7));
        let begun = runtime::now();
        assert!(admission.wait_to_append(&append(EntryPayload::Blank), &mut bypass).await);
        assert!(admission.wait_to_append(&heartbeat(7), &mut bypass).await);
        assert_eq!(begun.elapsed(), Duration::ZERO);
        assert!(
            !admission.wait_to_append(&command(), &mut bypass).await,
            "held until its sender gives up"
        );
        assert!(begun.elapsed() >= HOLD_MAX);

        let back = async {
            tokio::time::sleep(Duration::from_secs(2)).await;
            admission.set_policy(WritePolicy::default());
        };
        let (passed, ()) =
            tokio::join!(async { admission.wait_to_append(&command(), &mut bypass).await }, back);
        assert!(passed);
    }

    #[tokio::test(start_paused = true)]
    async fn entries_that_the_others_cannot_commit_pass() {
        let (admission, mut bypass) = (WriteAdmission::default(), HoldBypass::default());
        admission.set_policy(WritePolicy { pauses_replication: true, ..WritePolicy::default() });
        admission.record_heartbeat(&heartbeat(6));
        let begun = runtime::now();
        assert!(admission.wait_to_append(&command(), &mut bypass).await);
        assert!(begun.elapsed() >= NEEDED_AFTER && begun.elapsed() < HOLD_MAX);
        let next = runtime::now();
        assert!(
            admission.wait_to_append(&command(), &mut bypass).await,
            "the next ones pass immediately"
        );
        assert_eq!(next.elapsed(), Duration::ZERO);
        tokio::time::advance(NEEDED_FOR).await;
        admission.record_heartbeat(&heartbeat(7));
        assert!(!admission.wait_to_append(&command(), &mut bypass).await);
    }

    #[test]
    fn without_space_only_commands_of_the_cluster_itself_are_accepted() {
        let admission = WriteAdmission::default();
        let encoded = |op| codec::encode(&LoggedCommand::repeatable(op));
        let put = encoded(Command::Put(Put { key: "k".into(), value: "v".into() }));
        assert!(admission.admits(&put));
        admission.set_policy(WritePolicy { rejects_writes: true, ..WritePolicy::default() });
        assert!(!admission.admits(&put));
        assert!(!admission.admits(&encoded(Command::Sweep(Sweep { limit: 1 }))));
        assert!(!admission.admits(&Bytes::from_static(b"no command")));
        assert!(admission.admits(&encoded(Command::SettleNode(SettleNode { id: NodeId(3) }))));
    }
}
