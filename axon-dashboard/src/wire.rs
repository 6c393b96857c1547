//! The JSON types of `/api/v1`, the contract with the dashboard and with scripts.
//!
//! Times are milliseconds since 1970 on the monitor's wall clock. Unknown values are `null`,
//! never 0. The pages' types are generated from these: see `wire/tests.rs`.

use axon_core::status::{Finding, HealthState};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

/// Returns `time` in milliseconds since 1970.
pub fn millis(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

/// The state of a node. One that no launcher runs is `running`, `unhealthy` or `unreachable`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// Stopped on request, or not started yet.
    Stopped,
    /// The process is running but has not responded yet.
    Starting,
    /// The process is running and responding.
    Running,
    /// The process is running but unresponsive, or not ready.
    Unhealthy,
    /// No member reaches it.
    #[default]
    Unreachable,
    /// The process exited unexpectedly; `next_start` is the time of the restart, if any.
    Crashed,
    /// The process was asked to stop and has not exited yet.
    Stopping,
    /// The node is being removed from the cluster.
    Decommissioning,
    /// The node was removed from the cluster and is not restarted.
    Removed,
}

/// A node, as `GET /api/v1/nodes` lists it and the stream's `node` event carries it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[allow(clippy::struct_field_names, reason = "`node_id` is the name in the API")]
pub struct Node {
    /// Its name.
    pub id: String,
    /// Whether the launcher that serves this dashboard runs it, and can start and stop it.
    pub managed: bool,
    pub node_id: Option<u64>,
    pub address: String,
    pub peer_address: String,
    pub state: State,
    /// When `state` last changed.
    pub since: u64,
    pub desired_running: bool,
    /// The current error, if any.
    pub error: Option<String>,
    /// The last exit, if it was unexpected.
    pub exit: Option<Exit>,
    /// The number of consecutive unexpected exits.
    pub failures: u32,
    /// When a crashed node is restarted; null if it stays down.
    pub next_start: Option<u64>,
    /// Its process id while it runs.
    pub pid: Option<u32>,
    /// When its process was started.
    pub started: Option<u64>,
    /// `voter`, `standby`, `learner` or `none`, according to the most up-to-date node.
    pub membership: Option<String>,
    /// `leader`, `follower`, `candidate` or `learner`, as the node itself reports.
    pub role: Option<String>,
    /// Whether it can serve linearizable reads.
    pub ready: bool,
    pub term: Option<u64>,
    /// The id of the node that it last voted for.
    pub vote: Option<u64>,
    /// The id of the leader, as this node sees it.
    pub leader_seen: Option<u64>,
    /// The index of its last log entry.
    pub last_log: Option<u64>,
    /// Its commit index.
    pub committed: Option<u64>,
    pub applied: Option<u64>,
    /// Its match index, as the leader reports.
    pub matched: Option<u64>,
    /// Entries behind the leader, as the leader reports; null without a leader.
    pub lag: Option<u64>,
    /// The log index of its checkpoint.
    pub snapshot: Option<u64>,
    /// The index up to which its log is purged.
    pub purged: Option<u64>,
    /// The time since a quorum acknowledged it, if it is the leader.
    pub quorum_ack_age_ms: Option<u64>,
    /// The round-trip time of the last probe.
    pub probe_rtt_ms: Option<f64>,
    /// The 99th percentile of its recent fsync latencies.
    pub sync_p99_ms: Option<f64>,
    /// CPU usage, as a fraction of one core.
    pub cpu: Option<f64>,
    /// Resident memory, in bytes.
    pub rss: Option<u64>,
    /// The size of its log and its state on disk, in bytes.
    pub disk: Option<u64>,
    /// Free space on its disk, in bytes.
    pub disk_free: Option<u64>,
    /// Whether free space is too low for writes.
    pub disk_low: Option<bool>,
    pub version: Option<String>,
    /// The version of the service that embeds it, if that states one.
    pub service_version: Option<u32>,
}

/// How a process ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub struct Exit {
    /// The exit code, if known.
    pub code: Option<i32>,
    /// The exit as a message.
    pub text: String,
    pub at: u64,
    /// The last lines of its log at that moment.
    pub lines: Vec<String>,
}

/// The archive, as the node that has seen most of it reports it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub struct Archive {
    pub url: String,
    pub encrypted: bool,
    /// The first and the last time of each span that can be restored, oldest first.
    pub windows: Vec<(u64, u64)>,
    /// The age of the oldest entry that is not archived.
    pub lag_ms: u64,
    /// When a test restore last succeeded.
    pub verified: Option<u64>,
}

/// The cluster, as `GET /api/v1/cluster` and the stream's `cluster` event show it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub struct Cluster {
    pub id: String,
    /// The setting `name`; may be empty.
    pub name: String,
    #[cfg_attr(
        test,
        ts(type = "'healthy' | 'degraded' | 'read_only' | 'no_leader' | 'no_quorum'")
    )]
    pub health: HealthState,
    /// A summary: whether it accepts writes, and how many more failures it tolerates.
    pub sentence: String,
    /// When `health` last changed.
    pub since: u64,
    /// The highest term known.
    pub term: Option<u64>,
    /// The leader's name.
    pub leader: Option<String>,
    /// The names of the voters.
    pub voters: Vec<String>,
    pub learners: Vec<String>,
    /// The size of a quorum.
    pub quorum: usize,
    /// The number of voters that are online.
    pub online: usize,
    /// How many more voters may fail before writes stop.
    pub failures_tolerated: usize,
    /// What an operator should know, most severe first.
    #[cfg_attr(
        test,
        ts(type = "Array<{ kind: string; severity: 'info' | 'warning' | 'critical'; \
                   member: string | null; text: string; remedy: string }>")
    )]
    pub findings: Vec<Finding>,
    /// The highest known commit index.
    pub committed: Option<u64>,
    /// Whether the cluster is in a joint configuration.
    pub joint: bool,
    /// Null if no node reports one.
    pub archive: Option<Archive>,
}

/// The severity of an event or an incident.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    Info,
    Warning,
    Error,
}

/// An event, as `GET /api/v1/events` lists it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub struct Event {
    /// Increases by one, also across restarts of the monitor.
    pub id: u64,
    pub t: u64,
    pub severity: Severity,
    /// Such as `leader_elected`, `crashed`, `started`, `operation`.
    pub kind: String,
    /// The node that it is about.
    pub node: Option<String>,
    pub term: Option<u64>,
    pub text: String,
    /// `launcher`, the name of the reporting node, the user who made the request, or `api` for any
    /// other client.
    pub actor: String,
    /// The id of the operation that it belongs to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, ts(optional))]
    pub operation: Option<u64>,
    /// Whether it records a request. The actor is then the subject of the text.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[cfg_attr(test, ts(as = "Option<bool>", optional))]
    pub is_request: bool,
    /// With `crashed`: how the process ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, ts(optional))]
    pub exit: Option<Exit>,
}

/// The progress of an operation or a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "snake_case")]
pub enum Progress {
    Pending,
    Running,
    Done,
    /// `error` has the reason.
    Failed,
    Cancelled,
}

/// A step of an operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub struct Step {
    /// A description, such as `transfer leadership away from node1`.
    pub name: String,
    pub state: Progress,
    /// How long it took, or has taken so far.
    pub ms: u64,
    /// What the step is waiting for, or its result.
    pub note: Option<String>,
}

/// A long-running action, as `GET /api/v1/operations/{id}` shows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub struct Operation {
    pub id: u64,
    /// `start`, `stop`, `restart`, `kill`, `promote`, `transfer`, `replace`, `decommission`, `add`
    /// or `rolling_restart`.
    pub kind: String,
    /// The node that it is about; null: the whole cluster.
    pub node: Option<String>,
    /// Who requested it.
    pub actor: String,
    /// Never `pending`.
    pub state: Progress,
    pub steps: Vec<Step>,
    pub started: u64,
    pub ended: Option<u64>,
    /// Why it failed.
    pub error: Option<String>,
    /// Whether the current step can be cancelled.
    pub can_cancel: bool,
}

/// What an action would do: the response to `?dry_run=true`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub struct DryRun {
    pub allowed: bool,
    /// Why it is rejected.
    pub reason: Option<String>,
    pub warnings: Vec<String>,
    /// The effect on the quorum; null if the voters are unknown.
    pub effect: Option<Effect>,
    /// The steps that would run.
    pub steps: Vec<String>,
}

/// The quorum before and after an action. If it takes away a voter that works, voters that are full
/// or behind do not count as online.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub struct Effect {
    pub voters_before: usize,
    pub online_before: usize,
    pub needed_before: usize,
    pub voters_after: usize,
    pub online_after: usize,
    pub needed_after: usize,
    /// Whether leadership is transferred: away from the node first, or to it by `transfer`.
    pub moves_leadership: bool,
}

/// The metrics of one second: the stream's `tick` event. In `GET /api/v1/metrics`, the averages of
/// an interval, and for each node the highest values.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub struct Tick {
    /// The end of the second or interval.
    pub t: u64,
    /// Reads served per second, over all nodes.
    pub reads: Option<f64>,
    /// Writes acknowledged per second.
    pub writes: Option<f64>,
    /// Requests per second that failed with a 5xx status.
    pub errors: Option<f64>,
    /// Log entries committed per second.
    pub commits: Option<f64>,
    /// The median write latency, in milliseconds. Percentiles are those of the latest 1,000
    /// requests or more, if there were as many in the last minute.
    pub write_p50_ms: Option<f64>,
    /// The 99th percentile of the write latency.
    pub write_p99_ms: Option<f64>,
    /// The average time that a write waited behind other writes.
    pub write_queue_ms: Option<f64>,
    /// The average time that a write waited for the leader's disk.
    pub write_disk_ms: Option<f64>,
    /// The average time that a write waited for a leader, the network or the followers.
    pub write_quorum_ms: Option<f64>,
    /// The average time that a write waited to be applied.
    pub write_apply_ms: Option<f64>,
    /// The 99th percentile of the read latency.
    pub read_p99_ms: Option<f64>,
    /// The metrics of each node.
    pub nodes: Vec<NodeTick>,
}

/// The metrics of one node in a tick.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub struct NodeTick {
    /// Its name.
    pub id: String,
    /// Entries behind the leader.
    pub lag: Option<u64>,
    /// CPU usage, as a fraction of one core.
    pub cpu: Option<f64>,
    /// Resident memory, in bytes.
    pub rss: Option<u64>,
    /// The size of its Raft log on disk, in bytes.
    pub log_bytes: Option<u64>,
    /// The size of its log and its state on disk, in bytes.
    pub disk: Option<u64>,
    /// The 99th percentile of its recent fsync latencies.
    pub sync_p99_ms: Option<f64>,
    /// The round-trip time of the last probe.
    pub probe_rtt_ms: Option<f64>,
}

/// The metrics history: the response of `GET /api/v1/metrics`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub struct MetricsPage {
    /// The length of an interval.
    pub interval_ms: u64,
    /// The intervals, oldest first; the last one is incomplete.
    pub ticks: Vec<Tick>,
}

/// A period in which the cluster or a node needed attention, as `GET /api/v1/incidents` lists it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub struct Incident {
    /// Later incidents have higher ids. Each monitor has its own id for the same incident.
    pub id: u64,
    /// The kind of its finding, such as `no_quorum` or `member_unreachable`.
    pub kind: String,
    /// Whether the cluster took no writes.
    pub outage: bool,
    /// Whether the node that took it for an outage was only cut off from the others. It is removed
    /// once its end was announced.
    pub refuted: bool,
    /// The highest severity that it reached.
    pub severity: Severity,
    /// The node that it is about; null: the cluster.
    pub node: Option<String>,
    pub started: u64,
    /// When it was resolved; null while it is ongoing.
    pub ended: Option<u64>,
    /// Why the incident began, in one sentence.
    pub cause: String,
    /// A lower bound on the requests that failed during an outage, because only the nodes that
    /// respond can count them. Null if none were counted.
    pub failed_requests: Option<u64>,
    /// The suggested next step; null once it has ended.
    pub next_step: Option<String>,
    /// The last alert about it that any monitor has sent.
    pub alerted: Option<Alert>,
}

/// An alert about an incident.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "snake_case")]
pub enum Alert {
    Firing,
    Resolved,
}

/// The settings of alerts: `/api/v1/alerts`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(deny_unknown_fields)]
pub struct AlertSettings {
    /// Receives a message when an incident begins or ends; null disables it.
    pub webhook: Option<Webhook>,
}

/// Where alerts are sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(deny_unknown_fields)]
pub struct Webhook {
    /// An `http` or `https` URL.
    pub url: String,
    #[serde(default)]
    pub format: WebhookFormat,
    /// Further request headers, such as `Authorization`.
    #[serde(default)]
    #[cfg_attr(test, ts(type = "Record<string, string>"))]
    pub headers: BTreeMap<String, String>,
}

/// The body of an alert.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
#[serde(rename_all = "snake_case")]
pub enum WebhookFormat {
    /// `text`, `cluster`, `cluster_id` and `incident`.
    #[default]
    Json,
    /// A message for an incoming webhook of Slack.
    Slack,
    /// An alert for Alertmanager's `/api/v2/alerts`.
    Alertmanager,
}

/// The first message of a stream: the whole current state.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(ts_rs::TS))]
pub struct Snapshot {
    /// Identifies this run of the monitor; ids of messages are `<epoch>-<seq>`.
    pub epoch: u64,
    /// The number of the last message before this one.
    pub seq: u64,
    /// The monitor's time.
    pub now: u64,
    /// The node that serves the dashboard; null: the launcher.
    pub served_by: Option<String>,
    /// The monitor's version, so that a page can detect an upgrade.
    pub version: String,
    pub cluster: Cluster,
    pub nodes: Vec<Node>,
    /// The running and the recently finished operations.
    pub operations: Vec<Operation>,
    /// The latest 100 events.
    pub events: Vec<Event>,
    /// The ongoing incidents, newest first.
    pub incidents: Vec<Incident>,
    /// Up to 15 minutes of ticks, oldest first.
    pub ticks: Vec<Tick>,
}

#[cfg(test)]
mod tests;
