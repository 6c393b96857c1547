//! What needs attention at one moment. Pure.

use crate::wire::{AlertSettings, ArchiveProblem, Cluster, Health, Node, Severity, State};
use axon_core::status::WarningKind;

/// Times are in milliseconds.
pub(super) const SECOND: u64 = 1_000;

/// The kind of incident in which the cluster takes no writes.
pub(crate) const OUTAGE: &str = "outage";

/// An ordinary election is over before this.
const ELECTION: u64 = 3 * SECOND;
/// An ordinary restart is over before this.
const RESTART: u64 = 10 * SECOND;
/// Crashes in a row that count as being down, however soon the node is back each time.
const CRASH_LOOP: u32 = 3;

/// Something that needs attention now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Condition {
    pub(super) kind: &'static str,
    pub(super) node: Option<String>,
    pub(super) severity: Severity,
    pub(super) causes: Vec<String>,
    pub(super) next_step: String,
    /// How long it must hold before it is an incident.
    pub(super) lasts: u64,
}

impl Condition {
    fn new(kind: &'static str, cause: String, next_step: String, lasts: u64) -> Self {
        Self {
            kind,
            node: None,
            severity: Severity::Warning,
            causes: vec![cause],
            next_step,
            lasts,
        }
    }

    fn of(self, node: &Node) -> Self {
        Self { node: Some(node.id.clone()), ..self }
    }
}

/// Returns what needs attention, as the monitor on the node `observer` sees it.
pub(crate) fn conditions(
    observer: Option<&str>,
    cluster: &Cluster,
    nodes: &[Node],
    limits: &AlertSettings,
) -> Vec<Condition> {
    let Cluster { online, quorum, voters, .. } = cluster;
    let is_absent = |node: &&Node| voters.contains(&node.id) && !node.is_online();
    let absent: Vec<&Node> = nodes.iter().filter(is_absent).collect();
    let start = |otherwise: &str| match absent.iter().map(|it| &*it.id).collect::<Vec<_>>() {
        names if names.is_empty() => otherwise.to_owned(),
        names if absent.iter().all(|node| node.managed) => format!("Start {}", names.join(" or ")),
        names => format!("Start {}, or check the network", names.join(" or ")),
    };
    let outage = |cause: String, next_step| Condition {
        severity: Severity::Error,
        causes: absent.iter().map(|node| absence(node)).chain([cause]).collect(),
        ..Condition::new(OUTAGE, String::new(), next_step, ELECTION)
    };
    let mut found = Vec::new();
    match cluster.health {
        Health::NoQuorum => {
            // A node that is cut off cannot know whether the others have a quorum.
            let from = observer.map(|name| format!(", as seen from {name}")).unwrap_or_default();
            let voters = voters.len();
            let cause =
                format!("Quorum lost: {online} of {voters} voters online, {quorum} needed{from}");
            found.push(outage(cause, start("Check the network between the nodes")));
        }
        Health::NoLeader => {
            let next_step = "Compare the nodes' views of the cluster, and read their logs";
            found.push(outage("No leader was elected".to_owned(), next_step.to_owned()));
        }
        _ if voters.len() > 1 && cluster.failures_tolerated == Some(0) => {
            let cause = "No redundancy: another failure stops writes".to_owned();
            let lasts = limits.redundancy_minutes.saturating_mul(60 * SECOND);
            found.push(Condition::new("no_redundancy", cause, start("Add a node"), lasts));
        }
        _ => {}
    }
    for node in nodes {
        // An outage names the nodes that are down. An incident for one of them that has begun before continues.
        let lasts = |lasts| if cluster.health == Health::NoQuorum { u64::MAX } else { lasts };
        found
            .extend(down(node).map(|down| Condition { lasts: lasts(down.lasts), ..down }.of(node)));
        found.extend(over_limits(node, limits).map(|condition| condition.of(node)));
    }
    found.extend(cluster.archive.iter().flat_map(|it| &it.problems).filter_map(archive));
    found
}

/// A node raises such a warning only once it has lasted.
fn archive(ArchiveProblem { kind, node, text }: &ArchiveProblem) -> Option<Condition> {
    let kinds = [
        (WarningKind::ArchiveError, "Check the bucket, its credentials and the key"),
        (WarningKind::ArchiveLag, "Take a backup until the archive has caught up"),
        (WarningKind::ArchiveGap, "Raise --archive-backlog-bytes to outlast such an outage"),
        (WarningKind::ArchiveUnverified, "Take a backup, and check what else writes to the bucket"),
    ];
    let (kind, next_step) = kinds.into_iter().find(|(known, _)| known.as_str() == kind)?;
    let (initial, rest) = text.split_at_checked(1)?;
    let cause =
        node.as_ref().map_or(initial.to_uppercase() + rest, |node| format!("{node} {text}"));
    Some(Condition {
        node: node.clone(),
        ..Condition::new(kind.as_str(), cause, next_step.into(), 0)
    })
}

/// Describes why `node` is not online.
fn absence(node: &Node) -> String {
    let name = &node.id;
    match (node.state, &node.exit) {
        (State::Crashed, _) => {
            format!("{name}: {}", node.error.as_deref().unwrap_or("the process exited"))
        }
        (State::Stopped | State::Stopping, _) => format!("{name} was stopped"),
        (State::Unhealthy, _) => format!("{name} is running but not responding"),
        (State::Starting | State::Running, Some(exit)) if node.failures > 0 => {
            format!("{name}: {}", exit.text)
        }
        (State::Starting, _) => format!("{name} is starting"),
        _ => format!("{name} is unreachable"),
    }
}

fn down(node: &Node) -> Option<Condition> {
    let name = &node.id;
    let condition = |next_step, lasts| Condition::new("node_down", absence(node), next_step, lasts);
    let is_member = node.membership.as_deref().is_none_or(|membership| membership != "none");
    match node.state {
        State::Crashed if node.next_start.is_none() => {
            let next_step = format!("Read the log of {name}, then start or replace it");
            Some(Condition { severity: Severity::Error, ..condition(next_step, 0) })
        }
        State::Decommissioning | State::Removed => None,
        _ if node.failures >= CRASH_LOOP => Some(condition(format!("Read the log of {name}"), 0)),
        _ if node.is_online() || !is_member => None,
        State::Unreachable => {
            Some(condition(format!("Start {name}, or check its network"), RESTART))
        }
        State::Unhealthy => Some(condition(format!("Restart {name}"), RESTART)),
        _ => Some(condition(format!("Start {name}"), RESTART)),
    }
}

fn over_limits(node: &Node, limits: &AlertSettings) -> impl Iterator<Item = Condition> {
    let (name, AlertSettings { lag_entries, sync_p99_ms, .. }) = (&node.id, limits);
    let lag = node.lag.filter(|lag| lag > lag_entries && node.is_online()).map(|lag| {
        let cause = format!("{name} is {lag} entries behind the leader, limit {lag_entries}");
        let next = format!("Compare the load and the disk of {name} with the other nodes");
        Condition::new("lag", cause, next, 60 * SECOND)
    });
    let slow = node.sync_p99_ms.filter(|p99| *p99 > *sync_p99_ms as f64).map(|p99| {
        let cause = format!("Slow disk on {name}: fsync p99 {p99:.0} ms, limit {sync_p99_ms} ms");
        let next = format!("Check for other I/O on the disk of {name}");
        Condition::new("slow_disk", cause, next, 30 * SECOND)
    });
    let full = (node.disk_low == Some(true)).then(|| {
        let cause = format!("Low disk space on {name}: writes may be rejected");
        Condition::new("low_space", cause, format!("Free up disk space on {name}"), 0)
    });
    [lag, slow, full].into_iter().flatten()
}
