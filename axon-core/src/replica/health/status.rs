//! The status and the metrics of a replica, and how it sees the other members. Reading them never
//! waits.

use super::readiness::{disk_status, fault};
use super::report::{integrity, report};
use crate::replica::context::ReplicaContext;
use crate::runtime::lock;
use crate::status::{MemberStatus, Metrics, Status};
use crate::storage::Table;
use crate::types::LogIndex;

/// Returns this replica's view of itself and its cluster.
pub(crate) fn status(context: &ReplicaContext) -> Status {
    Status {
        integrity: integrity(context),
        disk: disk_status(context),
        archive: context.archiving.borrow().status.clone(),
        halted: fault(context).map(|fault| fault.to_string()),
        ..context.raft.status()
    }
}

/// Returns the members as this replica sees them.
pub(crate) fn member_statuses(context: &ReplicaContext) -> Vec<MemberStatus> {
    let leader = context.raft.leader().map(|leader| leader.id);

    let mut statuses = Vec::new();
    for entry in context.raft.members() {
        let id = entry.id;
        let report = report(context, id);
        statuses.push(MemberStatus {
            id,
            membership: entry.role(),
            member: entry.member,
            leader: leader == Some(id),
            alive: context.peers.is_alive(id),
            version: report.as_ref().map(|report| report.pong.health.version.clone()),
            service_version: context.state.service_versions().shown_for(id),
            applied_index: report.as_ref().map(|report| LogIndex(report.pong.applied_index)),
            last_contact: report.map(|report| report.received.elapsed()),
        });
    }
    statuses
}

/// Adds the replica's counters to `metrics`.
pub(crate) fn add_metrics(context: &ReplicaContext, metrics: &mut Metrics) {
    let state = context.state.metrics();
    metrics.log = context.raft.log_metrics();
    metrics.applied_entries = state.applied_entries;
    metrics.checkpoint_micros = state.checkpoint_micros;
    metrics.memtable_bytes = state.memtable_bytes;
    metrics.state_disk_bytes = state.disk_bytes;

    let view = context.state.view();
    metrics.state_row_bytes = view.totals().all_bytes();
    metrics.cluster_version = context.state.cluster_version();
    metrics.keys = view.totals().rows[Table::Kv.index()];
    metrics.expiring_keys = view.metadata().expiring_keys;
    metrics.leases = view.metadata().leases;
    metrics.history_bytes = view.history_bytes();
    metrics.compacted_revision = view.compacted_revision();
    metrics.swept_revision = view.swept_revision();

    metrics.snapshot_sends = *lock(&context.snapshots.sent);
    metrics.snapshot_receipts = *lock(&context.snapshots.installed);
    metrics.counters = context.counters.read();
    metrics.quotas = context.state.quotas().statuses().collect();
}
