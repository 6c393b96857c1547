//! Transfers leadership away from a replica whose disk is full, stalled or slow, that other voters
//! cannot reach, or that prefers to follow.
//!
//! Leadership moves only to a voter that is demonstrably better off. Voters often share their
//! storage, and an election on stalled disks would only lengthen the outage.
//!
//! A leader whose entries do not arrive cannot transfer anything. Its followers replace it
//! (`raft/election.rs`).

use super::condition_timer::ConditionTimer;
use crate::config::Config;
use crate::raft::peers::{PeerReport, is_majority};
use crate::raft::replica::Replica;
use crate::raft::ticker::TICK;
use crate::runtime;
use crate::status::ClusterView;
use crate::status::events::EventKind;
use crate::types::{LogIndex, NodeId};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The pause before a leader that cannot serve tries again to transfer leadership.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// How long syncs must be slow before the replica reacts.
const SLOW_AFTER: Duration = Duration::from_secs(5);
/// How long another voter must sync faster than a slow leader. Its reports lag behind, so it seems
/// faster for a moment whenever shared storage slows down.
const SLOWER_AFTER: Duration = Duration::from_secs(2);
/// How long a write or sync of the log may take before the disk counts as stalled; or
/// `sync_p99_max`, if that is longer.
const STALLED_AFTER: Duration = Duration::from_secs(2);
/// For how many ticks no committed entry may be applied before the disk counts as stalled: ten
/// seconds, which is longer than the costliest command takes.
const APPLY_STALLED_TICKS: u32 = 40;
/// The pause between two transfers because of slow syncs: leadership must not flap.
const SLOW_RETRY_INTERVAL: Duration = Duration::from_mins(1);
/// How long a majority must be unable to reach the leader, on a fast network. Reports of members
/// are up to two ticks old.
const UNREACHABLE_AFTER: Duration = Duration::from_millis(750);
/// How long another voter must be connected to more voters than a leader that has a majority.
const WORSE_CONNECTED_AFTER: Duration = Duration::from_secs(30);

/// Transfers leadership whenever another voter would be the better leader, until the replica stops.
pub(crate) async fn run(replica: Arc<Replica>, config: Arc<Config>) {
    let mut fitness = Fitness {
        slow: ConditionTimer::default(),
        was_slow: false,
        outpaced: ConditionTimer::default(),
        apply: ApplyProgress::default(),
        unreachable: ConditionTimer::default(),
        worse_connected: ConditionTimer::default(),
        retry_at: runtime::now(),
        slow_retry_at: runtime::now(),
    };

    let mut ticks = replica.ticks();
    loop {
        ticks.after(TICK).await;

        if let Some(LeaderTransfer { target, reason }) = fitness.check(&replica, &config).await
            && let Err(error) = replica.transfer_leadership_to(target, &reason).await
        {
            tracing::warn!("leadership transfer to id {target} failed ({reason}): {error}");
        }
    }
}

/// Since when this replica is unfit to lead, for each reason.
struct Fitness {
    slow: ConditionTimer,
    was_slow: bool,
    outpaced: ConditionTimer,
    apply: ApplyProgress,
    unreachable: ConditionTimer,
    worse_connected: ConditionTimer,
    /// The earliest time for the next transfer because this leader cannot serve.
    retry_at: Instant,
    /// The earliest time for the next transfer because of slow syncs.
    slow_retry_at: Instant,
}

/// How well this replica's disk works.
struct DiskCondition {
    is_stalled: bool,
    is_slow: bool,
    /// The 99th percentile of the log's syncs.
    p99: Duration,
}

struct LeaderTransfer {
    target: NodeId,
    reason: String,
}

impl Fitness {
    /// Returns the transfer that is due, if this replica is the leader. Called at each tick.
    async fn check(&mut self, replica: &Replica, config: &Config) -> Option<LeaderTransfer> {
        let DiskCondition { is_stalled, is_slow, p99 } = self.check_disk(replica, config);

        let Some(voters) = Voters::of_leader(replica) else {
            self.outpaced = ConditionTimer::default();
            self.unreachable = ConditionTimer::default();
            self.worse_connected = ConditionTimer::default();
            return None;
        };

        // Only a voter whose syncs stay more than twice as fast is worth a transfer.
        let faster = voters.fastest(p99 / 2);
        let ahead = voters.furthest_ahead(p99);

        // Equally slow disks take turns at being ahead.
        let has_better_disk = faster.is_some() || ahead.is_some();
        let is_outpaced = self.outpaced.record_and_check(has_better_disk, SLOWER_AFTER);

        if let Some(reason) = self.check_serving(&voters, is_stalled) {
            if runtime::now() < self.retry_at {
                return None;
            }
            if is_stalled && !is_outpaced {
                return None;
            }

            let target = if is_stalled { ahead? } else { voters.best_connected()? };
            self.retry_at = runtime::now() + RETRY_INTERVAL;
            return Some(LeaderTransfer { target, reason: reason.into() });
        }

        if is_slow && is_outpaced && runtime::now() >= self.slow_retry_at {
            let (target, theirs) = faster?;
            self.slow_retry_at = runtime::now() + SLOW_RETRY_INTERVAL;

            let reason = format!(
                "fsync p99 is {} ms on the old leader, {} ms on the new one",
                p99.as_millis(),
                theirs.as_millis()
            );
            return Some(LeaderTransfer { target, reason });
        }

        if replica.prefers_follower() {
            let target = voters.preferred(config.sync_p99_max)?;
            if replica.has_caught_up(target).await {
                return Some(LeaderTransfer {
                    target,
                    reason: "leader prefers to be a follower".into(),
                });
            }
        }
        None
    }

    /// Judges the speed of this replica's disk, and records when that changes.
    fn check_disk(&mut self, replica: &Replica, config: &Config) -> DiskCondition {
        let log = replica.log_metrics();
        let pending = replica.log_pending_for();
        let stall = if pending > STALLED_AFTER.max(config.sync_p99_max) {
            Some(format!("a log write has been pending for {} ms", pending.as_millis()))
        } else if self.apply.tick_and_check_stall(replica) {
            Some("no entry can be applied to the state".into())
        } else {
            None
        };
        let is_stalled = stall.is_some();
        record_stall(replica, stall);

        let p99 = Duration::from_micros(log.sync_p99_micros);
        let is_slow = self.slow.record_and_check(p99 > config.sync_p99_max, SLOW_AFTER);
        let has_become_slow = is_slow && !self.was_slow;
        self.was_slow = is_slow;
        if has_become_slow && !is_stalled {
            let limit = config.sync_p99_max.as_millis();
            let text = format!("slow disk: fsync p99 {} ms, limit {limit} ms", p99.as_millis());
            replica.events().record(EventKind::DiskSlow, text);
        }

        DiskCondition { is_stalled, is_slow, p99 }
    }

    /// Returns why this leader fails some or all of its clients. Updates the timers of all reasons
    /// first, so that each keeps counting while another one is returned.
    fn check_serving(&mut self, voters: &Voters<'_>, is_stalled: bool) -> Option<&'static str> {
        let replica = voters.replica;
        let policy = replica.disk_guard().policy();

        let lacks_majority = !voters.has_majority(replica.id());
        let is_unreachable =
            self.unreachable.record_and_check(lacks_majority, replica.deadline(UNREACHABLE_AFTER));

        let best = voters.best_connected().map_or(0, |id| voters.connections(id));
        let has_fewer = voters.connections(replica.id()) < best;
        let is_worse_connected =
            self.worse_connected.record_and_check(has_fewer, WORSE_CONNECTED_AFTER);

        if is_stalled {
            Some("disk I/O is stalled")
        } else if policy.own.is_low() && !policy.majority.is_low() {
            Some("leader is low on disk space")
        } else if is_unreachable {
            Some("a majority cannot reach the leader")
        } else if is_worse_connected {
            Some("some voters cannot reach the leader")
        } else {
            None
        }
    }
}

/// Records whether the disk is stalled, which makes the replica unready, with an event when a stall
/// starts and ends.
fn record_stall(replica: &Replica, cause: Option<String>) {
    let was_stalled = replica.disk_guard().set_stalled(cause.is_some());
    match cause {
        Some(cause) if !was_stalled => {
            replica.events().record(EventKind::DiskSlow, format!("disk I/O is stalled: {cause}"));
        }
        None if was_stalled => replica.events().record(EventKind::DiskBack, "disk I/O has resumed"),
        _ => {}
    }
}

/// Notices that apply waits for a checkpoint or a read that does not end.
#[derive(Default)]
struct ApplyProgress {
    applied: LogIndex,
    /// Counted in ticks, which do not pass while the process is paused.
    ticks_without_progress: u32,
}

impl ApplyProgress {
    /// Counts one tick, and reports whether apply is stalled.
    fn tick_and_check_stall(&mut self, replica: &Replica) -> bool {
        let applied = *replica.reader().applied().borrow();
        let is_waiting = applied == self.applied && applied < replica.committed_index();
        self.applied = applied;

        // A checkpoint that waits for space is no stall: `disk_space.rs` handles a full disk.
        if is_waiting && !replica.checkpointer().is_postponed() {
            self.ticks_without_progress = self.ticks_without_progress.saturating_add(1);
        } else {
            self.ticks_without_progress = 0;
        }
        self.ticks_without_progress >= APPLY_STALLED_TICKS
    }
}

/// The voters, as the leader sees them.
struct Voters<'a> {
    replica: &'a Replica,
    view: ClusterView,
}

impl<'a> Voters<'a> {
    /// Returns the voters if `replica` is the leader.
    fn of_leader(replica: &'a Replica) -> Option<Self> {
        if !replica.is_leader() {
            return None;
        }

        // A leader that nobody can connect to learns of its successor only from the reports.
        let view = replica.view();
        let has_successor = view.leader().is_some_and(|leader| leader != replica.id());
        if has_successor {
            return None;
        }
        Some(Self { replica, view })
    }

    /// Counts the voters that are connected to `id`, itself included.
    fn connections(&self, id: NodeId) -> usize {
        let voters = self.view.members.iter().filter(|member| self.view.is_voter(member.id));
        voters.filter(|voter| self.view.are_connected(id, voter.id)).count()
    }

    fn has_majority(&self, id: NodeId) -> bool {
        is_majority(&self.replica.configs(), |other| self.view.are_connected(id, other))
    }

    /// Returns the 99th percentile of the syncs of `id`; the longest duration if it is unknown.
    fn sync_p99(&self, id: NodeId) -> Duration {
        let report = self.replica.peers().report(id);
        report.map_or(Duration::MAX, |report| Duration::from_micros(report.pong.sync_p99_micros))
    }

    /// Returns the other voters that could lead: they have a majority, and a disk that works.
    fn candidates(&self) -> impl Iterator<Item = NodeId> {
        let others = self.view.members.iter().map(|member| member.id);
        others.filter(|id| {
            let is_other_voter = *id != self.replica.id() && self.view.is_voter(*id);
            let can_write = self.view.is_working(*id) && self.sync_p99(*id) < STALLED_AFTER;
            let is_connected = self.replica.peers().is_alive(*id) && self.has_majority(*id);
            is_other_voter && can_write && is_connected
        })
    }

    /// Returns the candidates with at least as many connections as this leader. One with fewer
    /// would hand leadership back after [`WORSE_CONNECTED_AFTER`].
    fn equally_connected(&self) -> impl Iterator<Item = NodeId> {
        let own = self.connections(self.replica.id());
        self.candidates().filter(move |id| self.connections(*id) >= own)
    }

    /// Returns the candidate with the most connections. Among equals, one that wants to lead is
    /// preferred, and then the one with the longest log.
    fn best_connected(&self) -> Option<NodeId> {
        let replica = self.replica;
        self.candidates().max_by_key(|id| {
            (self.connections(*id), wants_to_lead(replica, *id), replica.matched_index(*id))
        })
    }

    /// Returns a candidate that has synced or applied the entries on which this leader is stalled.
    /// `own_sync` is how long this leader's syncs take.
    fn furthest_ahead(&self, own_sync: Duration) -> Option<NodeId> {
        let replica = self.replica;
        let applied = replica.reader().applied().borrow().0;

        let is_ahead = |id: &NodeId| {
            let has_synced_more = replica.matched_index(*id) > Some(replica.durable_log_index());
            let report = replica.peers().report(*id);
            let has_applied_more = report.is_some_and(|report| report.pong.applied_index > applied);
            (has_synced_more && self.sync_p99(*id) < own_sync / 2) || has_applied_more
        };
        self.candidates().filter(is_ahead).max_by_key(|id| replica.matched_index(*id))
    }

    /// Returns a voter that wants to lead, and whose syncs are fast enough that it would stay.
    fn preferred(&self, sync_p99_max: Duration) -> Option<NodeId> {
        let is_willing = |id| wants_to_lead(self.replica, id) && self.sync_p99(id) <= sync_p99_max;
        let willing = self.equally_connected().filter(|id| is_willing(*id));
        willing.max_by_key(|id| self.replica.matched_index(*id))
    }

    /// Returns the voter with the shortest syncs, if they are shorter than `below`. Voters without
    /// recent syncs are ignored.
    fn fastest(&self, below: Duration) -> Option<(NodeId, Duration)> {
        let timed = self.equally_connected().map(|id| (id, self.sync_p99(id)));
        timed.filter(|(_, p99)| !p99.is_zero() && *p99 < below).min_by_key(|(_, p99)| *p99)
    }
}

/// Reports whether another replica answers, keeps running, and does not prefer to follow.
pub(super) fn wants_to_lead(replica: &Replica, id: NodeId) -> bool {
    let report = replica.peers().report(id).filter(PeerReport::is_alive);
    report.is_some_and(|report| !report.pong.is_stopping && !report.pong.prefers_follower)
}
