//! What monitors exchange: a [`Query`], and the [`Report`] of the member that responds.

use crate::availability::Availability;
use crate::wire::{AlertSettings, Incident};
use axon_core::status::{ClusterView, Member, Status};
use axon_core::wire::counters::Counters;
use axon_core::{Cluster, Error, NodeId};
use procfs_core::FromRead;
use procfs_core::process::Stat;
use rustix::param::{clock_ticks_per_second, page_size};
use serde::{Deserialize, Serialize};

/// A request for a report. It says what the sender has already.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Query {
    /// The last event of the member that the sender has: its [`Replica::boot`] and its number.
    pub(crate) position: Option<(u64, u64)>,
    /// The member's [`Report::revision`] that the sender has merged.
    pub(crate) revision: Option<u64>,
    /// The sender's, if they have changed since the last exchange.
    pub(crate) shared: Option<Shared>,
}

/// A member's view of itself and its cluster.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Report {
    pub(crate) replica: Replica,
    /// The events after the query's position.
    pub(crate) events: Vec<ReplicaEvent>,
    /// Changes whenever the member's [`Shared`] does.
    pub(crate) revision: u64,
    /// The member's, unless the sender has them.
    pub(crate) shared: Option<Shared>,
    pub(crate) availability: Availability,
}

/// What all monitors of a cluster have in common. They merge it, rather than write it to the Raft log, because it must
/// change while there is no quorum.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Shared {
    pub(crate) settings: AlertSettings,
    /// When the settings were changed, but later than the change before. The latest win.
    pub(crate) settings_time: u64,
    /// Oldest first.
    pub(crate) incidents: Vec<Incident>,
}

/// The state of a replica and its process.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Replica {
    pub(crate) status: Status,
    pub(crate) view: ClusterView,
    pub(crate) members: Vec<(NodeId, Member)>,
    pub(crate) ready: bool,
    /// When it started. The numbers of its events and its counters begin then.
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
    pub(crate) text: String,
}

/// Returns the state of the replica `cluster`, and its events after `position`.
pub(crate) fn read(
    cluster: &Cluster,
    counters: Counters,
    position: Option<(u64, u64)>,
) -> Result<(Replica, Vec<ReplicaEvent>), Error> {
    let (_, boot) = cluster.events(u64::MAX)?;
    let after = position.filter(|(known, _)| *known == boot).map_or(0, |(_, seq)| seq);
    let events = cluster.events(after)?.0.into_iter().map(|event| ReplicaEvent {
        seq: event.seq,
        time: event.time_millis,
        kind: event.kind.as_str().into(),
        text: event.text,
    });

    let stat = Stat::from_file("/proc/self/stat").ok();
    let millis = |ticks: u64| ticks * 1_000 / clock_ticks_per_second().max(1);

    let replica = Replica {
        status: cluster.status()?,
        view: cluster.view()?,
        members: cluster.members()?.into_iter().map(|found| (found.id, found.member)).collect(),
        ready: cluster.readiness().is_ok(),
        boot,
        disk: counters.log_bytes + cluster.metrics().state_disk_bytes,
        pid: std::process::id(),
        cpu_ms: stat.as_ref().map(|stat| millis(stat.utime + stat.stime)),
        rss: stat.map(|stat| stat.rss * page_size() as u64),
        counters,
    };
    Ok((replica, events.collect()))
}
