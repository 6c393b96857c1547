//! What monitors exchange: a [`ReportQuery`], and the [`Report`] of the member that responds.
//!
//! Between nodes, both travel over the connections of the replicas (`Cluster::ask_host`) rather
//! than over HTTP: peers are already authenticated, and an embedded replica has no known URL.

use crate::availability::Availability;
use crate::wire::{AlertSettings, Incident};
use axon_core::status::{ClusterView, Member, Status};
use axon_core::wire::counters::Counters;
use axon_core::{Cluster, Error, NodeId};
use procfs_core::FromRead;
use procfs_core::process::Stat;
use rustix::param::{clock_ticks_per_second, page_size};
use serde::{Deserialize, Serialize};

/// A position in the event list of a member: its [`ReplicaReport::boot`], and the sequence number
/// of an event since that boot.
pub(crate) type EventPosition = (u64, u64);

/// A request for a report. It says what the sender already has.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ReportQuery {
    /// The last event of the member that the sender has.
    pub(crate) position: Option<EventPosition>,
    /// The member's [`Report::revision`] that the sender has merged.
    pub(crate) revision: Option<u64>,
    /// The sender's shared state, if it has changed since the last exchange.
    pub(crate) shared: Option<MonitorsState>,
}

/// A member's view of itself and its cluster.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Report {
    pub(crate) replica: ReplicaReport,
    /// The events after the query's position.
    pub(crate) events: Vec<ReplicaEvent>,
    /// Changes whenever the member's [`MonitorsState`] does.
    pub(crate) revision: u64,
    /// The member's shared state, unless the sender already has it.
    pub(crate) shared: Option<MonitorsState>,
    pub(crate) availability: Availability,
}

/// The state that all monitors of a cluster share.
///
/// Monitors merge it with each exchange. It is not replicated through Raft, because it must change
/// while there is no quorum, and does not belong in backups.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MonitorsState {
    pub(crate) settings: AlertSettings,
    /// When the settings were changed; the latest settings win a merge. It increases with each
    /// change, even if the clock of the monitor is behind.
    pub(crate) settings_time: u64,
    /// Oldest first.
    pub(crate) incidents: Vec<Incident>,
}

/// The state of a replica and its process.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct ReplicaReport {
    pub(crate) status: Status,
    pub(crate) view: ClusterView,
    pub(crate) members: Vec<(NodeId, Member)>,
    pub(crate) ready: bool,
    /// When the replica started. Its event numbers and its counters restart with each boot.
    pub(crate) boot: u64,
    /// The size of its log and its state on disk.
    pub(crate) disk: u64,
    pub(crate) pid: u32,
    /// The CPU time of its process; unknown on systems other than Linux, like `rss`.
    pub(crate) cpu_ms: Option<u64>,
    pub(crate) rss: Option<u64>,
    pub(crate) counters: Counters,
}

/// An event in a replica's own list.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ReplicaEvent {
    pub(crate) seq: u64,
    pub(crate) time: u64,
    pub(crate) kind: String,
    pub(crate) member: Option<String>,
    pub(crate) term: Option<u64>,
    pub(crate) text: String,
}

/// Returns the state of the replica `cluster`, and its events after `position`.
pub(crate) fn read(
    cluster: &Cluster,
    counters: Counters,
    position: Option<EventPosition>,
) -> Result<(ReplicaReport, Vec<ReplicaEvent>), Error> {
    // No event comes after `u64::MAX`, so this call only fetches the boot.
    let boot = cluster.events(u64::MAX)?.boot;

    // A position from an earlier boot means nothing in the current list.
    let after = match position {
        Some((known_boot, seq)) if known_boot == boot => seq,
        _ => 0,
    };

    let events = cluster.events(after)?.events;
    let events = events.into_iter().map(|event| ReplicaEvent {
        seq: event.seq,
        time: event.time_millis,
        kind: event.kind.as_str().into(),
        member: event.member,
        term: event.term,
        text: event.text,
    });

    let stat = Stat::from_file("/proc/self/stat").ok();
    let ticks_to_millis = |ticks: u64| ticks * 1_000 / clock_ticks_per_second().max(1);

    let replica = ReplicaReport {
        status: cluster.status()?,
        view: cluster.view()?,
        members: cluster.members()?.into_iter().map(|found| (found.id, found.member)).collect(),
        ready: cluster.readiness().is_ok(),
        boot,
        disk: counters.log_bytes + cluster.metrics().state_disk_bytes,
        pid: std::process::id(),
        cpu_ms: stat.as_ref().map(|stat| ticks_to_millis(stat.utime + stat.stime)),
        rss: stat.map(|stat| stat.rss * page_size() as u64),
        counters,
    };
    Ok((replica, events.collect()))
}
