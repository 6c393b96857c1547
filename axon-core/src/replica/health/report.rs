//! The report in which this replica describes itself, and its view of the others' reports. Reports
//! travel with the replies to pings.

use super::readiness::{check_not_fenced, prefers_follower, readiness, refused_snapshot_bytes};
use crate::error::Error;
use crate::fencing::Progress;
use crate::machine::commands::CLUSTER_VERSION;
use crate::raft::peers::pong::Pong;
use crate::raft::peers::{PeerReport, watch_each_other};
use crate::replica::context::ReplicaContext;
use crate::runtime;
use crate::status::{ClusterView, DiskState, Integrity, MemberReport, MemberView};
use crate::storage::space::{DiskPressure, Headroom};
use crate::types::NodeId;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Returns the last reply of a member to a ping; for this replica, its reply now.
pub(crate) fn report(context: &ReplicaContext, id: NodeId) -> Option<PeerReport> {
    if id != context.raft.id() {
        return context.peers.report(id);
    }
    Some(PeerReport {
        received: runtime::now(),
        alive_until: Some(runtime::now() + context.config.election_timeout_max),
        clock_offset_millis: 0,
        pong: Arc::new(pong(context)),
    })
}

/// Returns the reply to a ping.
pub(crate) fn pong(context: &ReplicaContext) -> Pong {
    let archive = context.archiving.borrow().writable_id;
    let applied_index = context.state.applied().borrow().0;
    let Progress { last_index, durable_index } = progress(context);
    let expiry_clock = &context.clocks.expiry;

    Pong {
        id: context.raft.id(),
        boot: context.peers.myself().boot,
        cluster_version: CLUSTER_VERSION,
        applied_index,
        last_index,
        durable_index,
        snapshot_bytes: context.incoming_snapshots.received_bytes.load(Ordering::Relaxed),
        is_stopping: *context.stopping.borrow(),
        is_listed: context.config.is_listed(),
        prefers_follower: prefers_follower(context),
        is_damaged: context.state.damage().is_some(),
        disk: headroom_for_peers(context),
        state_bytes: context.state.view().totals().all_bytes(),
        state_disk_bytes: context.disk_guard.policy().state_disk_bytes,
        sync_p99_micros: context.raft.log_metrics().sync_p99_micros,
        clock_millis: runtime::wall_clock_millis(),
        expiry_millis: expiry_clock.is_synchronized().then(|| expiry_clock.now_millis()),
        archive,
        behind: context.raft.followers_behind(),
        rolled_back: context.peers.rollbacks().rolled_back_peers(),
        health: health_report(context),
    }
}

pub(crate) fn progress(context: &ReplicaContext) -> Progress {
    let applied_index = context.state.applied().borrow().0;
    Progress {
        // Right after a snapshot is installed, the state is ahead of the log.
        last_index: context.raft.last_log_index().0.max(applied_index),
        // Applied entries are committed. Later ones may still be truncated.
        durable_index: context.raft.log.durable_index().min(applied_index),
    }
}

/// Returns what this replica tells the others about its health.
fn health_report(context: &ReplicaContext) -> MemberReport {
    let disk_guard = &context.disk_guard;
    let disk = if context.files.is_deleted() {
        DiskState::Deleted
    } else if disk_guard.is_stalled() {
        DiskState::Stalled
    } else if disk_guard.policy().own.is_low() {
        DiskState::Full
    } else {
        DiskState::Working
    };

    let unready = readiness(context).err().map(|error| match error {
        Error::NotReady { reason } => reason,
        error => error.to_string(),
    });

    // A leader counts once it has committed an entry of its own term.
    let term = context.raft.term();
    let leader =
        context.raft.leader_commit().and(context.raft.active_leader()).map(|leader| leader.id);

    let voters = context.raft.voters();
    let watched = |mut peers: Vec<NodeId>| {
        peers.retain(|id| watch_each_other(&voters, context.raft.id(), *id));
        peers
    };

    MemberReport {
        version: env!("CARGO_PKG_VERSION").into(),
        term,
        leader,
        reachable: watched(context.peers.reachable()),
        unreachable: watched(context.peers.unreachable()),
        undialable: watched(context.peers.undialable()),
        unready,
        is_store_full: context.state.is_store_full(),
        disk,
        is_split: check_not_fenced(context).is_err(),
        findings: context.findings.borrow().own.clone(),
    }
}

/// Returns the members with their latest reports.
pub(crate) fn view(context: &ReplicaContext) -> ClusterView {
    let entries = context.raft.members();
    let pong_of = |id| report(context, id).filter(PeerReport::is_alive).map(|report| report.pong);
    let pongs: Vec<_> = entries.iter().filter_map(|entry| pong_of(entry.id)).collect();

    // Only the latest term counts: to a deposed leader, everybody seems to be behind.
    let latest_term = pongs.iter().map(|pong| pong.health.term).max();
    let is_behind = |id: NodeId| {
        pongs.iter().any(|pong| {
            let is_current = Some(pong.health.term) == latest_term;
            pong.rolled_back.contains(&id) || (is_current && pong.behind.contains(&id))
        })
    };

    let voters = context.raft.voters();
    let mut members = Vec::new();
    for entry in entries {
        let id = entry.id;
        let pong = pongs.iter().find(|pong| pong.id == id);
        members.push(MemberView {
            id,
            report: pong.map(|pong| without_old_links(context, pong, &voters)),
            is_standby: entry.is_standby(),
            is_invited: entry.member.is_invited,
            name: entry.member.name,
            error: context.peers.failure(id),
            is_behind: is_behind(id),
        });
    }

    let configs = context.raft.configs().into_iter();
    let configs = configs.map(|voters| voters.into_iter().map(NodeId).collect()).collect();
    ClusterView { configs, members }
}

/// Returns the report in `pong`. If this replica rarely pings the sender, it does not know whom
/// the sender reaches now.
fn without_old_links(context: &ReplicaContext, pong: &Pong, voters: &[NodeId]) -> MemberReport {
    let mut report = pong.health.clone();
    let is_current =
        pong.id == context.raft.id() || watch_each_other(voters, context.raft.id(), pong.id);
    if !is_current {
        report.leader = None;
        report.reachable.clear();
        report.unreachable.clear();
    }
    report
}

/// Returns the results of the checks of this replica's state.
pub(crate) fn integrity(context: &ReplicaContext) -> Integrity {
    let corruption = context.files.corrupt.get().cloned();
    let scrubbed = *context.last_scrub.borrow();
    Integrity {
        recorded_index: context.state.last_hash_record().map(|hash_record| hash_record.index),
        scrubbed_index: scrubbed.map(|scrubbed| scrubbed.index),
        scrubbed_age: scrubbed.map(|scrubbed| scrubbed.ended.elapsed()),
        corruption: corruption.or_else(|| context.state.damage().map(ToString::to_string)),
    }
}

/// Returns the disk space on which the other members can count. A replica that has no space for
/// the snapshot that it needs can take no entry either, however much is free.
fn headroom_for_peers(context: &ReplicaContext) -> Headroom {
    let own = context.disk_guard.policy().own;
    let Some(bytes) = refused_snapshot_bytes(context) else { return own };

    let shortfall = bytes.saturating_sub(context.disk_guard.free_bytes());
    Headroom { level: own.level.max(DiskPressure::High), capacity: 0, room: 0, shortfall }
}
