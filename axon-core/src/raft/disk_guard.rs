//! Defers or rejects commands while disk space is short.
//!
//! `replica/space/disk.rs` sets the policy at each tick, from the room that each replica reports:
//! its free space less the footprint of its memtables. Invariants:
//!
//! * A leader admits only commands whose checkpoint fits on a majority. Their cost limits bound
//!   what they write, and each tick may spend a quarter of the room on cost limits. So writes slow
//!   down as the disks fill.
//! * If no majority has space, commands that add data are rejected. Deletes that store an
//!   idempotency key may use half of what is left, so they cannot keep other deletes out.
//! * A rejected command has not entered the log.
//! * A follower with a full disk holds appends back while a majority works without it. If the
//!   others do not commit the held entries, it lets them pass: a wrong assumption about the others
//!   costs a second, not the cluster.
//! * Heartbeats, votes, blank entries and changes of membership are never held back.
//!
//! The leader's housekeeping, such as compaction and lease expiry, has a separate budget.

use super::engine::types::{Entry, TypeConfig};
use crate::deadlines::HOLD_MAX;
use crate::machine::commands::{LoggedCommand, SpaceUse, packed};
use crate::runtime::{self, codec, lock};
use crate::sizes::Sizes;
use crate::storage::disk::DiskSpace;
use crate::storage::space::{DiskPressure, Headroom};
use bytes::Bytes;
use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// How long the others may take to commit a held entry before this replica assumes it is needed.
const NEEDED_AFTER: Duration = Duration::from_secs(1);
/// How long all appends pass once this replica was needed.
const NEEDED_FOR: Duration = Duration::from_secs(5);
/// How often a held append is checked.
const HOLD_INTERVAL: Duration = Duration::from_millis(100);

/// At each tick, clients may use the room divided by this, and housekeeping as much again. A tick
/// must not use all of it: reports of disks are up to three ticks old, so the next ticks may count
/// on the same room.
const ROOM_DIVISOR: u64 = 4;

/// What this replica does with commands, depending on the disk space of the voters.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct WritePolicy {
    /// The space of this replica's disk; `None` if it is not monitored.
    pub(crate) space: Option<DiskSpace>,
    /// The bytes that its state takes there, without unused pages.
    pub(crate) state_disk_bytes: u64,
    /// The current size of its reserve.
    pub(crate) reserve_bytes: u64,
    /// The headroom of this replica's disk.
    pub(crate) own: Headroom,
    /// The headroom that a majority of the voters has at least.
    pub(crate) majority: Headroom,
    /// This follower holds commands back: it is full, and a majority manages without it.
    pub(crate) pauses_replication: bool,
    /// The leader rejects commands that add data: the majority has been low for a while.
    pub(crate) rejects_writes: bool,
}

/// How well this replica's disk keeps up. `replica/health/` publishes it at each tick.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct DiskSpeed {
    /// Whether a write to the log, or the next entry to apply, is long overdue.
    pub(crate) is_stalled: bool,
    /// Whether syncs have been slower than the configured limit for a while.
    pub(crate) is_slow: bool,
    /// The 99th percentile of the log's syncs.
    pub(crate) sync_p99: Duration,
}

/// Whether a command may enter the leader's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    Admitted,
    /// The command may be sent again after the next tick.
    Deferred,
    Rejected,
}

/// What may still enter the log until the next tick.
struct AppendBudget {
    /// The sum of the cost limits of proposed commands. The last one may exceed it.
    cost_limit: u64,
    /// The housekeeping batches. They are counted apart, so that clients cannot starve them.
    batches: u64,
}

impl Default for AppendBudget {
    fn default() -> Self {
        Self { cost_limit: u64::MAX, batches: u64::MAX }
    }
}

/// Applies the current [`WritePolicy`].
#[derive(Default)]
pub(crate) struct DiskGuard {
    policy: watch::Sender<WritePolicy>,
    budget: Mutex<AppendBudget>,
    /// The highest commit index that a leader has reported, even if this replica lacks the entry.
    committed: AtomicU64,
    speed: watch::Sender<DiskSpeed>,
}

/// Lets one stream of appends pass for a while, regardless of the policy.
#[derive(Default)]
pub(crate) struct HoldBypass {
    until: Option<Instant>,
}

impl DiskGuard {
    /// Returns a receiver of the disk's speed.
    pub(crate) fn speed(&self) -> watch::Receiver<DiskSpeed> {
        self.speed.subscribe()
    }

    /// Publishes the disk's speed, and returns the previous one.
    pub(crate) fn set_speed(&self, speed: DiskSpeed) -> DiskSpeed {
        self.speed.send_replace(speed)
    }

    /// Returns the free space of the disk at the last tick, or the maximum if it is not monitored.
    pub(crate) fn free_bytes(&self) -> u64 {
        self.policy().space.map_or(u64::MAX, |space| space.free)
    }

    pub(crate) fn policy(&self) -> WritePolicy {
        *self.policy.borrow()
    }

    /// Sets the policy and the budget for one tick.
    pub(crate) fn set_policy(&self, policy: WritePolicy) {
        let cost_limit = policy.majority.room / ROOM_DIVISOR;
        let batches = cost_limit.div_ceil(Sizes::current().batch_cost);
        *lock(&self.budget) = AppendBudget { cost_limit, batches };
        self.policy.send_replace(policy);
    }

    /// Waits until the policy is set again. Cancel safe.
    pub(crate) async fn next_tick(&self) {
        // The sender is in `self`, so this cannot fail.
        let _ = self.policy.subscribe().changed().await;
    }

    /// Reports whether a write to the log, or its sync, is long overdue.
    pub(crate) fn is_stalled(&self) -> bool {
        self.speed.borrow().is_stalled
    }

    /// Records the commit index of a heartbeat.
    pub(crate) fn record_heartbeat(&self, heartbeat: &AppendEntriesRequest<TypeConfig>) {
        if let Some(committed) = &heartbeat.leader_commit {
            self.committed.fetch_max(committed.index, Ordering::Relaxed);
        }
    }

    /// Waits until `append` may enter the log. Returns `false` if it was held for [`HOLD_MAX`].
    pub(crate) async fn wait_to_append(
        &self,
        append: &AppendEntriesRequest<TypeConfig>,
        bypass: &mut HoldBypass,
    ) -> bool {
        let has_commands = |entry: &&Entry| matches!(entry.payload, EntryPayload::Normal(_));
        let Some(last) = append.entries.iter().rfind(has_commands) else { return true };

        let begun = runtime::now();
        if bypass.until.is_some_and(|until| until > begun) {
            return true;
        }

        let mut policy = self.policy.subscribe();
        while policy.borrow_and_update().pauses_replication {
            let is_committed = self.committed.load(Ordering::Relaxed) >= last.log_id.index;
            if !is_committed && begun.elapsed() >= NEEDED_AFTER {
                // The others do not manage without this replica.
                bypass.until = Some(runtime::now() + NEEDED_FOR);
                return true;
            }
            if begun.elapsed() >= HOLD_MAX {
                return false;
            }
            let _ = tokio::time::timeout(HOLD_INTERVAL, policy.changed()).await;
        }
        true
    }

    /// Decides whether an encoded command may enter the log of this leader, and charges it if so.
    pub(crate) fn check(&self, command: &Bytes) -> Verdict {
        let WritePolicy { majority, rejects_writes, .. } = self.policy();
        let cost_limit = packed::cost_limit(command);
        let charge_if_it_fits = || cost_limit <= majority.room && self.try_charge(cost_limit);

        // Nearly all commands pass here, without being decoded.
        if !majority.is_low() && charge_if_it_fits() {
            return Verdict::Admitted;
        }

        let Ok(decoded) = codec::decode::<LoggedCommand>(command) else { return Verdict::Rejected };
        match decoded.command.space_use() {
            SpaceUse::Essential => Verdict::Admitted,
            // Its checkpoint would not fit even if no other one were pending.
            _ if cost_limit > majority.capacity => Verdict::Rejected,
            SpaceUse::Takes if rejects_writes => Verdict::Rejected,
            // The last space is for commands that store nothing.
            SpaceUse::FreesAndTakes if majority.level == DiskPressure::Critical => {
                Verdict::Rejected
            }
            SpaceUse::Frees | SpaceUse::FreesAndTakes if charge_if_it_fits() => Verdict::Admitted,
            // The budget of this tick is used up, or space is short for now.
            _ => Verdict::Deferred,
        }
    }

    /// Charges `cost_limit` to the budget of this tick. Returns `false` if that was used up
    /// already.
    fn try_charge(&self, cost_limit: u64) -> bool {
        let left = &mut lock(&self.budget).cost_limit;
        let has_budget = *left > 0;
        *left = left.saturating_sub(cost_limit);
        has_budget
    }

    /// Reports whether the leader may write another housekeeping batch in this tick.
    pub(crate) fn allows_housekeeping(&self) -> bool {
        lock(&self.budget).batches > 0
    }

    /// Charges a housekeeping batch.
    pub(crate) fn charge_housekeeping(&self) {
        let batches = &mut lock(&self.budget).batches;
        *batches = batches.saturating_sub(1);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::machine::clock::Stamp;
    use crate::machine::commands::{Command, Delete, Idempotent, Put, SettleNode};
    use crate::raft::engine::entry;
    use crate::raft::engine::types::{Membership, Proposal, Vote};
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
        let disk_guard = DiskGuard::default();
        let mut bypass = HoldBypass::default();
        assert!(disk_guard.wait_to_append(&command(), &mut bypass).await);

        disk_guard.set_policy(WritePolicy { pauses_replication: true, ..WritePolicy::default() });
        disk_guard.record_heartbeat(&heartbeat(7));
        let begun = runtime::now();
        assert!(disk_guard.wait_to_append(&append(EntryPayload::Blank), &mut bypass).await);
        assert!(disk_guard.wait_to_append(&heartbeat(7), &mut bypass).await);
        assert_eq!(begun.elapsed(), Duration::ZERO);
        assert!(
            !disk_guard.wait_to_append(&command(), &mut bypass).await,
            "held until its sender gives up"
        );
        assert!(begun.elapsed() >= HOLD_MAX);

        let back = async {
            tokio::time::sleep(Duration::from_secs(2)).await;
            disk_guard.set_policy(WritePolicy::default());
        };
        let (passed, ()) =
            tokio::join!(async { disk_guard.wait_to_append(&command(), &mut bypass).await }, back);
        assert!(passed);
    }

    #[tokio::test(start_paused = true)]
    async fn entries_that_the_others_cannot_commit_pass() {
        let disk_guard = DiskGuard::default();
        let mut bypass = HoldBypass::default();
        disk_guard.set_policy(WritePolicy { pauses_replication: true, ..WritePolicy::default() });
        disk_guard.record_heartbeat(&heartbeat(6));
        let begun = runtime::now();
        assert!(disk_guard.wait_to_append(&command(), &mut bypass).await);
        assert!(begun.elapsed() >= NEEDED_AFTER && begun.elapsed() < HOLD_MAX);

        let next = runtime::now();
        assert!(
            disk_guard.wait_to_append(&command(), &mut bypass).await,
            "the next ones pass immediately"
        );
        assert_eq!(next.elapsed(), Duration::ZERO);

        tokio::time::advance(NEEDED_FOR).await;
        disk_guard.record_heartbeat(&heartbeat(7));
        assert!(!disk_guard.wait_to_append(&command(), &mut bypass).await);
    }

    fn encoded(cost_limit: u64, command: impl Into<Command>) -> Bytes {
        codec::encode(&LoggedCommand { cost_limit, request: None, command: command.into() })
    }

    #[test]
    fn a_command_passes_by_what_it_does_and_by_what_its_checkpoint_may_need() {
        use crate::storage::space::DiskPressure::{Critical, High, Moderate};
        use Verdict::{Admitted, Deferred, Rejected};

        let put = Command::from(Put { key: "k".into(), value: "v".into() });
        let delete = Command::from(Delete { key: "k".into() });
        let command = Box::new(delete.clone());
        let delete_once = Command::from(Idempotent { key: "i".into(), fingerprint: 0, command });
        let settle = Command::from(SettleNode { id: NodeId(3) });

        for (level, rejects_writes, cost_limit, expected) in [
            (Moderate, false, 400, [Admitted, Admitted, Admitted, Admitted]),
            (Moderate, false, 401, [Deferred, Deferred, Deferred, Admitted]),
            (Moderate, false, 1_001, [Rejected, Rejected, Rejected, Admitted]),
            (High, false, 400, [Deferred, Admitted, Admitted, Admitted]),
            (High, true, 400, [Rejected, Admitted, Admitted, Admitted]),
            (Critical, true, 400, [Rejected, Rejected, Admitted, Admitted]),
        ] {
            let majority = Headroom { level, capacity: 1_000, room: 400, shortfall: 0 };
            let policy = WritePolicy { majority, rejects_writes, ..WritePolicy::default() };

            let verdicts = [&put, &delete_once, &delete, &settle].map(|command| {
                let disk_guard = DiskGuard::default();
                disk_guard.set_policy(policy);
                disk_guard.check(&encoded(cost_limit, command.clone()))
            });
            assert_eq!(verdicts, expected, "{level:?} with a cost limit of {cost_limit}");
        }
    }

    #[test]
    fn each_tick_has_a_budget_for_clients_and_one_for_housekeeping() {
        let disk_guard = DiskGuard::default();
        let majority = Headroom { room: 400, ..Headroom::default() };
        let delete = encoded(60, Delete { key: "k".into() });

        for _ in 0..2 {
            disk_guard.set_policy(WritePolicy { majority, ..WritePolicy::default() });
            let verdicts = [(); 3].map(|()| disk_guard.check(&delete));
            assert_eq!(verdicts, [Verdict::Admitted, Verdict::Admitted, Verdict::Deferred]);

            assert!(disk_guard.allows_housekeeping());
            disk_guard.charge_housekeeping();
            assert!(!disk_guard.allows_housekeeping());
        }
    }
}
