//! Transfers leadership away from a replica whose disk is full, stalled or slow, that other voters
//! cannot reach, or that prefers to follow.
//!
//! At each tick, the task gathers the [`Evidence`], and [`Fitness::check`] decides.
//!
//! Leadership moves only to a voter that is demonstrably better off. Voters often share their
//! storage, and an election on stalled disks would only lengthen the outage.
//!
//! A leader whose entries do not arrive cannot transfer anything. Its followers replace it
//! (`raft/election.rs`). A transfer on request, or before a shutdown, a repair or a removal, takes
//! any voter that answers (`transfer.rs`).

#[cfg(test)]
mod tests;

use crate::deadlines::{DISK_STALLED_AFTER, SETTLED_AFTER, UNREACHABLE_AFTER};
use crate::raft::admin::RaftAdmin;
use crate::raft::disk_guard::DiskSpeed;
use crate::raft::peers::{Peers, is_majority};
use crate::replica::context::ReplicaContext;
use crate::replica::health;
use crate::runtime::{self, ConditionTimer};
use crate::status::ClusterView;
use crate::types::NodeId;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The pause before a leader that cannot serve tries again to transfer leadership.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// How long another voter must sync faster than a slow leader. Its reports lag behind, so it seems
/// faster for a moment whenever shared storage slows down.
const SLOWER_AFTER: Duration = Duration::from_secs(2);
/// The pause between two transfers because of slow syncs: leadership must not flap.
const SLOW_RETRY_INTERVAL: Duration = Duration::from_mins(1);

/// Transfers leadership whenever another voter would be the better leader, until the replica stops.
pub(crate) async fn run(context: Arc<ReplicaContext>, admin: Arc<RaftAdmin>) {
    let mut fitness = Fitness::new();

    // The speed of the disk is published at each tick.
    let mut speed = context.disk_guard.speed();
    while speed.changed().await.is_ok() {
        let disk = *speed.borrow_and_update();
        let Some(evidence) = gather(&context, disk) else {
            fitness.reset();
            continue;
        };
        let Some(LeaderTransfer { target, reason, is_urgent }) = fitness.check(&evidence) else {
            continue;
        };

        let may_start = is_urgent || context.raft.has_caught_up(target).await;
        if may_start && let Err(error) = admin.transfer_leadership_to(target, &reason).await {
            tracing::warn!("leadership transfer to id {target} failed ({reason}): {error}");
        }
    }
}

/// Returns the evidence if this replica is the leader.
fn gather(context: &ReplicaContext, disk: DiskSpeed) -> Option<Evidence> {
    let ReplicaContext { raft, peers, .. } = context;
    if !raft.is_leader() {
        return None;
    }

    // A leader that nobody can connect to learns of its successor only from the reports.
    let view = health::view(context);
    let has_successor = view.leader().is_some_and(|leader| leader != raft.id());
    if has_successor {
        return None;
    }

    let applied = context.state.applied().borrow().0;
    let mut voters = Vec::new();
    for id in raft.voters().into_iter().filter(|id| *id != raft.id()) {
        let Some(report) = peers.alive_report(id) else { continue };
        voters.push(Voter {
            id,
            sync_p99: Duration::from_micros(report.pong.sync_p99_micros),
            matched: raft.matched_index(id),
            has_applied_more: report.pong.applied_index > applied,
            wants_to_lead: wants_to_lead(peers, id),
        });
    }

    let policy = context.disk_guard.policy();
    Some(Evidence {
        myself: raft.id(),
        view,
        configs: raft.configs(),
        voters,
        disk,
        durable_index: raft.log.durable_index(),
        is_low_on_space: policy.own.is_low() && !policy.majority.is_low(),
        prefers_follower: health::prefers_follower(context),
        sync_p99_max: context.config.sync_p99_max,
        unreachable_after: peers.deadline(UNREACHABLE_AFTER),
    })
}

/// Reports whether another replica answers, keeps running, and does not prefer to follow.
pub(super) fn wants_to_lead(peers: &Peers, id: NodeId) -> bool {
    let report = peers.alive_report(id);
    report.is_some_and(|report| !report.pong.is_stopping && !report.pong.prefers_follower)
}

/// What a leader knows about itself and the other voters.
struct Evidence {
    myself: NodeId,
    view: ClusterView,
    configs: Vec<BTreeSet<u64>>,
    /// The other voters that answer.
    voters: Vec<Voter>,
    disk: DiskSpeed,
    /// The last entry that this leader has synced.
    durable_index: u64,
    /// Whether this leader's disk is low on space, while a majority has enough.
    is_low_on_space: bool,
    prefers_follower: bool,
    sync_p99_max: Duration,
    /// How long a majority must be unable to reach this leader.
    unreachable_after: Duration,
}

/// Another voter, as the leader sees it.
struct Voter {
    id: NodeId,
    /// The 99th percentile of its syncs; zero if it has made none lately.
    sync_p99: Duration,
    /// The last entry that it has acknowledged.
    matched: Option<u64>,
    has_applied_more: bool,
    wants_to_lead: bool,
}

struct LeaderTransfer {
    target: NodeId,
    reason: String,
    /// Whether it starts even if the target has yet to catch up.
    is_urgent: bool,
}

/// Since when this leader is unfit, for each reason.
struct Fitness {
    outpaced: ConditionTimer,
    unreachable: ConditionTimer,
    worse_connected: ConditionTimer,
    /// The earliest time for the next transfer because this leader cannot serve.
    retry_at: Instant,
    /// The earliest time for the next transfer because of slow syncs.
    slow_retry_at: Instant,
}

impl Fitness {
    fn new() -> Self {
        Self {
            outpaced: ConditionTimer::default(),
            unreachable: ConditionTimer::default(),
            worse_connected: ConditionTimer::default(),
            retry_at: runtime::now(),
            slow_retry_at: runtime::now(),
        }
    }

    /// Forgets the reasons, because this replica does not lead. The pauses between transfers stay.
    fn reset(&mut self) {
        *self = Self { retry_at: self.retry_at, slow_retry_at: self.slow_retry_at, ..Self::new() };
    }

    /// Returns the transfer that is due. Called at each tick.
    fn check(&mut self, evidence: &Evidence) -> Option<LeaderTransfer> {
        let DiskSpeed { is_stalled, is_slow, sync_p99 } = evidence.disk;
        let faster = evidence.fastest();
        let ahead = evidence.furthest_ahead();

        // Equally slow disks take turns at being ahead.
        let has_better_disk = faster.is_some() || ahead.is_some();
        let is_outpaced = self.outpaced.record_and_check(has_better_disk, SLOWER_AFTER);

        if let Some(reason) = self.check_serving(evidence) {
            if runtime::now() < self.retry_at || (is_stalled && !is_outpaced) {
                return None;
            }

            let target = if is_stalled { ahead? } else { evidence.best_connected()? };
            self.retry_at = runtime::now() + RETRY_INTERVAL;
            return Some(LeaderTransfer {
                target: target.id,
                reason: reason.into(),
                is_urgent: true,
            });
        }

        if is_slow && is_outpaced && runtime::now() >= self.slow_retry_at {
            let target = faster?;
            self.slow_retry_at = runtime::now() + SLOW_RETRY_INTERVAL;

            let reason = format!(
                "fsync p99 is {} ms on the old leader, {} ms on the new one",
                sync_p99.as_millis(),
                target.sync_p99.as_millis()
            );
            return Some(LeaderTransfer { target: target.id, reason, is_urgent: true });
        }

        if !evidence.prefers_follower {
            return None;
        }
        let reason = "leader prefers to be a follower".into();
        Some(LeaderTransfer { target: evidence.preferred()?.id, reason, is_urgent: false })
    }

    /// Returns why this leader fails some or all of its clients. Updates the timers of all reasons
    /// first, so that each keeps counting while another one is returned.
    fn check_serving(&mut self, evidence: &Evidence) -> Option<&'static str> {
        let lacks_majority = !evidence.has_majority(evidence.myself);
        let is_unreachable =
            self.unreachable.record_and_check(lacks_majority, evidence.unreachable_after);

        let best = evidence.best_connected().map_or(0, |voter| evidence.connections(voter.id));
        let has_fewer = evidence.connections(evidence.myself) < best;
        let is_worse_connected = self.worse_connected.record_and_check(has_fewer, SETTLED_AFTER);

        if evidence.disk.is_stalled {
            Some("disk I/O is stalled")
        } else if evidence.is_low_on_space {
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

impl Evidence {
    /// Counts the voters that are connected to `id`, itself included.
    fn connections(&self, id: NodeId) -> usize {
        let voters = self.view.members.iter().filter(|member| self.view.is_voter(member.id));
        voters.filter(|voter| self.view.are_connected(id, voter.id)).count()
    }

    fn has_majority(&self, id: NodeId) -> bool {
        is_majority(&self.configs, |other| self.view.are_connected(id, other))
    }

    /// Returns the other voters that could lead: they have a majority, and a disk that works.
    fn candidates(&self) -> impl Iterator<Item = &Voter> {
        self.voters.iter().filter(|voter| {
            let can_write = self.view.is_working(voter.id) && voter.sync_p99 < DISK_STALLED_AFTER;
            can_write && self.has_majority(voter.id)
        })
    }

    /// Returns the candidates with at least as many connections as this leader. One with fewer
    /// would hand leadership back after [`SETTLED_AFTER`].
    fn equally_connected(&self) -> impl Iterator<Item = &Voter> {
        let own = self.connections(self.myself);
        self.candidates().filter(move |voter| self.connections(voter.id) >= own)
    }

    /// Returns the candidate with the most connections. Among equals, one that wants to lead is
    /// preferred, and then the one with the longest log.
    fn best_connected(&self) -> Option<&Voter> {
        self.candidates()
            .max_by_key(|voter| (self.connections(voter.id), voter.wants_to_lead, voter.matched))
    }

    /// Returns a candidate that has synced or applied the entries on which this leader is stalled.
    fn furthest_ahead(&self) -> Option<&Voter> {
        let ahead = self.candidates().filter(|voter| {
            let has_synced_more = voter.matched > Some(self.durable_index);
            (has_synced_more && self.is_much_faster(voter)) || voter.has_applied_more
        });
        ahead.max_by_key(|voter| voter.matched)
    }

    /// Returns a voter that wants to lead, and whose syncs are fast enough that it would stay.
    fn preferred(&self) -> Option<&Voter> {
        let is_willing =
            |voter: &&Voter| voter.wants_to_lead && voter.sync_p99 <= self.sync_p99_max;
        self.equally_connected().filter(is_willing).max_by_key(|voter| voter.matched)
    }

    /// Returns the voter with the shortest syncs, if it is much faster than this leader. Voters
    /// without recent syncs are ignored.
    fn fastest(&self) -> Option<&Voter> {
        let timed = self.equally_connected().filter(|voter| !voter.sync_p99.is_zero());
        timed.filter(|voter| self.is_much_faster(voter)).min_by_key(|voter| voter.sync_p99)
    }

    /// Only a voter whose syncs stay more than twice as fast is worth a transfer.
    fn is_much_faster(&self, voter: &Voter) -> bool {
        voter.sync_p99 < self.disk.sync_p99 / 2
    }
}
