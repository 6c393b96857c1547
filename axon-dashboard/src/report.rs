//! What monitors exchange: a [`Query`], and the [`Report`] of the member that responds.

use crate::wire::{AlertSettings, Archive, ArchiveProblem, Incident, millis};
use axon_core::status::{MemberStatus, Membership, Status, WarningKind};
use axon_core::wire::counters::Counters;
use axon_core::{Cluster, Error};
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

/// The state of a replica and its process. [`Node`](crate::wire::Node) describes the fields that it shares.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[allow(clippy::struct_excessive_bools, reason = "facts, each independent of the others")]
pub(crate) struct Replica {
    pub(crate) cluster_id: String,
    pub(crate) id: u64,
    pub(crate) version: String,
    /// When it started. The numbers of its events and its counters begin then.
    pub(crate) boot: u64,
    pub(crate) role: String,
    pub(crate) ready: bool,
    pub(crate) term: u64,
    pub(crate) vote: Option<u64>,
    pub(crate) leader: Option<u64>,
    pub(crate) last_log: u64,
    pub(crate) committed: u64,
    pub(crate) applied: u64,
    pub(crate) snapshot: u64,
    pub(crate) purged: u64,
    pub(crate) quorum_ack_age_ms: Option<u64>,
    pub(crate) sync_p99_ms: f64,
    pub(crate) joint: bool,
    /// The voters that it reaches and needs; in a joint configuration, of the half that is closest to losing its quorum.
    pub(crate) quorum: (usize, usize),
    pub(crate) quorum_lost: bool,
    pub(crate) members: Vec<Member>,
    pub(crate) disk: u64,
    pub(crate) disk_free: Option<u64>,
    pub(crate) disk_low: Option<bool>,
    pub(crate) archive: Option<Archive>,
    pub(crate) pid: u32,
    /// The CPU time of its process; unknown on systems other than Linux, like `rss`.
    pub(crate) cpu_ms: Option<u64>,
    pub(crate) rss: Option<u64>,
    pub(crate) counters: Counters,
}

/// A member, as a replica sees it.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Member {
    pub(crate) id: u64,
    pub(crate) name: String,
    pub(crate) address: String,
    pub(crate) peer_address: String,
    pub(crate) voter: bool,
    pub(crate) alive: bool,
    /// Why it cannot be reached.
    pub(crate) error: Option<String>,
    /// Known to the leader only, like `lag`.
    pub(crate) matched: Option<u64>,
    pub(crate) lag: Option<u64>,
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
    let (status, (_, boot)) = (cluster.status()?, cluster.events(u64::MAX)?);
    let after = position.filter(|(known, _)| *known == boot).map_or(0, |(_, seq)| seq);
    let events = cluster.events(after)?.0.into_iter().map(|event| ReplicaEvent {
        seq: event.seq,
        time: event.time_millis,
        kind: event.kind.as_str().into(),
        text: event.text,
    });
    let member = |found: MemberStatus| {
        let peer = status.peers.iter().find(|peer| peer.id == found.id);
        Member {
            id: found.id.0,
            name: found.member.name,
            address: found.member.address,
            peer_address: found.member.peer_address,
            voter: found.membership == Membership::Voter,
            alive: found.alive,
            error: peer.and_then(|peer| peer.error.clone()),
            matched: peer.and_then(|peer| Some(peer.matched?.0)),
            lag: peer.and_then(|peer| peer.lag),
        }
    };
    let stat = Stat::from_file("/proc/self/stat").ok();
    let millis = |ticks: u64| ticks * 1_000 / clock_ticks_per_second().max(1);
    let replica = Replica {
        cluster_id: status.cluster_id.to_string(),
        id: status.node_id.0,
        version: env!("CARGO_PKG_VERSION").into(),
        boot,
        role: status.raft_state.as_str().into(),
        ready: cluster.readiness().is_ok(),
        term: status.term,
        vote: status.vote.map(|id| id.0),
        leader: status.leader.as_ref().map(|(id, _)| id.0),
        last_log: status.last_log_index.0,
        committed: status.committed_index.0,
        applied: status.applied_index.0,
        snapshot: status.checkpoint_index.0,
        purged: status.purged_index.0,
        quorum_ack_age_ms: status.quorum_ack_age.map(|age| age.as_millis() as u64),
        sync_p99_ms: status.sync_p99.as_micros() as f64 / 1e3,
        joint: status.joint,
        quorum: (status.quorum.alive, status.quorum.needed),
        quorum_lost: status.quorum.lost,
        members: cluster.members()?.into_iter().map(member).collect(),
        disk: counters.log_bytes + cluster.metrics().state_disk_bytes,
        disk_free: status.disk.map(|disk| disk.free),
        disk_low: status.disk.map(|disk| disk.low),
        archive: archive(&status),
        pid: std::process::id(),
        cpu_ms: stat.as_ref().map(|stat| millis(stat.utime + stat.stime)),
        rss: stat.map(|stat| stat.rss * page_size() as u64),
        counters,
    };
    Ok((replica, events.collect()))
}

fn archive(status: &Status) -> Option<Archive> {
    let archive = status.archive.as_ref()?;
    let warnings = status.warnings.iter().filter(|it| it.kind.as_str().starts_with("archive_"));
    let problems = warnings.map(|warning| ArchiveProblem {
        kind: warning.kind.as_str().into(),
        node: (warning.kind == WarningKind::ArchiveError).then(|| status.name.clone()),
        text: warning.text.clone(),
    });
    Some(Archive {
        url: archive.url.clone(),
        encrypted: archive.encrypted,
        windows: archive
            .windows
            .iter()
            .map(|it| (millis(it.from.time), millis(it.to.time)))
            .collect(),
        lag_ms: archive.lag.as_millis() as u64,
        verified: archive.verified.map(millis),
        problems: problems.collect(),
    })
}
