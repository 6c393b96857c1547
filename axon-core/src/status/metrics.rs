//! The metrics of a replica as data, for any monitoring system. `axon-server` writes them to
//! `/metrics`.

use super::{
    ArchiveStatus, Calls, Finding, Health, Histogram, PeerStatus, Status, Transfers, WritePhases,
};
use crate::settings::QuotaStatus;
use crate::types::Revision;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

/// Declares [`ReplicaCounters`]. Each line is `field: "name of the metric", "description";`.
macro_rules! counters {
    ($($field:ident: $name:literal, $help:literal;)*) => {
        /// What the parts of a replica count. To count something else, add a line below and
        /// increment its field.
        #[derive(Default)]
        pub(crate) struct ReplicaCounters {
            $(pub(crate) $field: AtomicU64,)*
        }

        impl ReplicaCounters {
            pub(crate) fn read(&self) -> Vec<Measurement> {
                let mut list = MeasurementList(Vec::new());
                $(list.counter($name, $help, self.$field.load(Ordering::Relaxed));)*
                list.0
            }
        }
    };
}

counters! {
    state_comparisons: "axon_state_comparisons_total", "State comparisons with members.";
    state_differences: "axon_state_differences_total", "Comparisons that found a mismatch.";
    scrubs: "axon_scrubs_total", "Scrubs completed without an error.";
    scrubbed_bytes: "axon_scrubbed_bytes_total", "Bytes read by scrubs.";
    elections: "axon_raft_elections_total", "Elections started.";
    leader_changes: "axon_raft_leader_changes_total", "Leader changes observed.";
    proposals: "axon_proposals_total", "Writes proposed by this node.";
    failed_proposals: "axon_proposals_failed_total", "Proposed writes that failed for lack of a leader, a quorum or time.";
    forwarded_out: "axon_proposals_forwarded_total", "Writes forwarded to the leader.";
    forwarded_in: "axon_proposals_received_total", "Writes received from other nodes.";
    read_index_rounds: "axon_read_index_rounds_total", "ReadIndex rounds.";
    linearizable_reads: "axon_linearizable_reads_total", "Linearizable reads.";
    transaction_conflicts: "axon_transaction_conflicts_total", "Commits through this node that failed because a key that the transaction had read was changed.";
    leases_expired: "axon_leases_expired_total", "Leases that this node has expired as the leader.";
    leases_lost: "axon_leases_lost_total", "Leases that handles in this process have lost.";
}

/// Counters and gauges of a replica, for monitoring. Counters start at zero with the replica.
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct Metrics {
    /// `None` while the replica is joining, and after it has stopped.
    pub(crate) status: Option<Status>,
    pub(crate) is_ready: bool,
    pub(crate) health: Option<Health>,
    /// The findings that have lasted long enough for an alert.
    pub(crate) alerts: Vec<Finding>,
    pub(crate) counters: Vec<Measurement>,
    pub(crate) quotas: Vec<QuotaStatus>,
    /// The calls of the process that hosts the replica.
    pub calls: Calls,
    /// Where writes have spent their time.
    pub write_phases: WritePhases,
    /// The log's counters.
    pub log: crate::storage::LogMetrics,
    /// Writes that this replica has proposed, and that have no result yet.
    pub pending_proposals: usize,
    /// Applied entries.
    pub applied_entries: u64,
    /// The duration of each checkpoint, in microseconds.
    pub checkpoint_micros: Histogram,
    /// Bytes in the memtables.
    pub memtable_bytes: u64,
    /// Bytes of the checkpoint on disk.
    pub state_disk_bytes: u64,
    /// Bytes of the state's rows with their keys. The rest of the checkpoint is mostly free space.
    pub state_row_bytes: u64,
    /// The cluster version.
    pub cluster_version: u16,
    /// Keys in the store.
    pub keys: u64,
    /// Keys with a time to live.
    pub expiring_keys: u64,
    /// Keys that the live views in this process cannot decode or index: see
    /// [`Live::invalid`](crate::Live::invalid).
    pub live_invalid_keys: u64,
    /// Leases in the store.
    pub leases: u64,
    /// Bytes of the history: superseded versions and change records.
    pub history_bytes: u64,
    /// History up to this revision is compacted.
    pub compacted_revision: Revision,
    /// The remains of history up to this revision are deleted, too.
    pub swept_revision: Revision,
    /// Snapshots sent to other members.
    pub snapshot_sends: Transfers,
    /// Snapshots installed on this replica.
    pub snapshot_receipts: Transfers,
    /// Current watchers.
    pub watchers: u64,
    /// Changes of keys delivered to watchers.
    pub watch_events: u64,
    /// Times that a watcher missed changes that were compacted or too large.
    pub watch_resyncs: u64,
}

/// A metric with its value now. Returned by [`Metrics::measurements`].
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Measurement {
    /// Its name, such as `axon_log_syncs_total`.
    pub name: &'static str,
    /// What it measures.
    pub help: &'static str,
    /// The names and values of its labels.
    pub labels: Vec<(&'static str, String)>,
    /// Its value.
    pub value: MeasuredValue,
}

impl Measurement {
    /// Creates a measurement, for example of a metric that you export along with Axon's.
    #[must_use]
    pub fn new(
        name: &'static str,
        help: &'static str,
        labels: Vec<(&'static str, String)>,
        value: MeasuredValue,
    ) -> Self {
        Self { name, help, labels, value }
    }
}

/// The value of a metric.
#[derive(Debug, Clone, PartialEq)]
#[allow(clippy::exhaustive_enums, reason = "an exporter must handle each kind")]
pub enum MeasuredValue {
    /// A monotonic counter.
    Counter(f64),
    /// A gauge, which may rise and fall.
    Gauge(f64),
    /// A histogram.
    #[non_exhaustive]
    Histogram {
        /// The values.
        values: Box<Histogram>,
        /// How many of their units are one unit of the metric: 1,000,000 for microseconds in a
        /// metric in seconds.
        per_unit: f64,
    },
}

const MICROS_PER_SECOND: f64 = 1e6;

/// Adds measurements without labels to a [`MeasurementList`]. Each line is
/// `kind "name", value, "help";`, where `kind` is the method to call: `gauge`, `counter` or
/// `histogram`.
macro_rules! measure {
    ($list:ident: $($kind:ident $name:literal, $value:expr, $help:literal;)*) => {
        $($list.$kind($name, $help, $value);)*
    };
}

impl Metrics {
    /// Returns all metrics with their names, labels and descriptions, in the conventions of
    /// Prometheus: seconds, bytes, and counters that end in `_total`. Measurements with one name
    /// are next to each other.
    ///
    /// They include the figures of the replica's [`Status`], and counters that have no field here.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), axon_core::Error> {
    /// # let dir = tempfile::tempdir().expect("a directory");
    /// # let cluster = axon_core::Cluster::open(dir.path()).await?;
    /// use axon_core::status::MeasuredValue;
    ///
    /// for measurement in cluster.metrics().measurements() {
    ///     match measurement.value {
    ///         MeasuredValue::Counter(value) | MeasuredValue::Gauge(value) => {
    ///             println!("{} {:?} {value}", measurement.name, measurement.labels);
    ///         }
    ///         MeasuredValue::Histogram { values, .. } => {
    ///             println!("{} {} values", measurement.name, values.count());
    ///         }
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn measurements(&self) -> Vec<Measurement> {
        let mut list = MeasurementList(Vec::with_capacity(64));
        if let Some(status) = &self.status {
            list.replica(status);
            list.peers(&status.peers);
            if let Some(archive) = &status.archive {
                list.archive(archive);
            }
        }
        if let Some(health) = &self.health {
            list.health(health, &self.alerts);
        }

        list.log_and_state(self);
        list.calls(&self.calls);
        list.write_phases(&self.write_phases);
        list.quotas(&self.quotas);
        list.0.extend(self.counters.iter().cloned());
        list.0
    }
}

/// A number of any type. Those beyond 2^53 lose their last digits.
trait Number {
    fn number(self) -> f64;
}

/// Implements [`Number`]. Each line is `type => |value| its conversion to f64;`.
macro_rules! numbers {
    ($($kind:ty => |$value:ident| $number:expr;)*) => {
        $(impl Number for $kind {
            fn number(self) -> f64 {
                let $value = self;
                $number
            }
        })*
    };
}

numbers! {
    bool => |value| f64::from(u8::from(value));
    u64 => |value| value as f64;
    usize => |value| value as f64;
    f64 => |value| value;
    Option<SystemTime> => |value| value.map_or(0.0, unix_seconds);
    Revision => |value| value.0 as f64;
    crate::types::LogIndex => |value| value.0 as f64;
}

fn unix_seconds(time: SystemTime) -> f64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64()
}

/// The value of a histogram of microseconds, for a metric in seconds.
fn seconds(micros: &Histogram) -> MeasuredValue {
    MeasuredValue::Histogram { values: Box::new(*micros), per_unit: MICROS_PER_SECOND }
}

/// The value of a histogram of counts.
fn counts(values: &Histogram) -> MeasuredValue {
    MeasuredValue::Histogram { values: Box::new(*values), per_unit: 1.0 }
}

/// Collects measurements.
struct MeasurementList(Vec<Measurement>);

impl MeasurementList {
    fn add(
        &mut self,
        name: &'static str,
        help: &'static str,
        labels: Vec<(&'static str, String)>,
        value: MeasuredValue,
    ) {
        self.0.push(Measurement { name, help, labels, value });
    }

    fn gauge(&mut self, name: &'static str, help: &'static str, value: impl Number) {
        self.add(name, help, Vec::new(), MeasuredValue::Gauge(value.number()));
    }

    fn counter(&mut self, name: &'static str, help: &'static str, value: impl Number) {
        self.add(name, help, Vec::new(), MeasuredValue::Counter(value.number()));
    }

    fn histogram(&mut self, name: &'static str, help: &'static str, value: MeasuredValue) {
        self.add(name, help, Vec::new(), value);
    }

    fn replica(&mut self, status: &Status) {
        let labels = vec![
            ("cluster_id", status.cluster_id.to_string()),
            ("node_id", status.node_id.to_string()),
            ("name", status.name.clone()),
            ("version", env!("CARGO_PKG_VERSION").to_owned()),
        ];
        let help = "The identity of this replica.";
        self.add("axon_info", help, labels, MeasuredValue::Gauge(1.0));

        let leader = status.leader.as_ref().map_or(0, |leader| leader.id.0);
        measure! { self:
            gauge "axon_raft_is_leader", status.raft_state.is_leader(), "1 if this replica is the leader.";
            gauge "axon_raft_leader_id", leader, "Id of the leader; 0 if unknown.";
            gauge "axon_raft_term", status.term, "Raft term.";
            gauge "axon_raft_voters", status.voters.len(), "Number of voters.";
            gauge "axon_raft_learners", status.learners.len(), "Number of learners.";
            gauge "axon_raft_last_log_index", status.last_log_index, "Last index in the log.";
            gauge "axon_raft_committed_index", status.committed_index, "Last committed index.";
            gauge "axon_raft_applied_index", status.applied_index, "Last applied index.";
            gauge "axon_checkpoint_index", status.checkpoint_index, "Last index in the checkpoint.";
            gauge "axon_revision", status.revision, "Revision of the store.";
            gauge "axon_compacted_revision", status.compacted_revision, "Revision up to which history is compacted.";
            gauge "axon_state_corruption_suspected", status.integrity.corruption.is_some(), "1 if the state may be corrupt and the replica is waiting to be repaired.";
        }

        if let Some(age) = status.integrity.scrubbed_age {
            let name = "axon_scrubbed_age_seconds";
            self.gauge(name, "Time since the last complete scrub.", age.as_secs_f64());
        }
        if let Some(disk) = &status.disk {
            self.gauge("axon_disk_free_bytes", "Free bytes on the disk.", disk.free);
            self.gauge("axon_disk_low", "1 if there is not enough space for writes.", disk.low);
        }

        measure! { self:
            gauge "axon_raft_purged_index", status.purged_index, "Index of the last purged log entry.";
            gauge "axon_quorum_alive", status.quorum.alive, "Voters that this replica can reach.";
            gauge "axon_quorum_needed", status.quorum.needed, "Voters needed for a quorum.";
            gauge "axon_quorum_lost", status.quorum.lost, "1 if too few voters are reachable.";
            gauge "axon_raft_joint", status.joint, "1 while a voter is being replaced (joint consensus).";
        }

        if let Some(age) = status.quorum_ack_age {
            let name = "axon_raft_quorum_ack_age_seconds";
            let help = "Time since a quorum last acknowledged this leader.";
            self.gauge(name, help, age.as_secs_f64());
        }
    }

    fn archive(&mut self, archive: &ArchiveStatus) {
        let newest = archive.windows.last();
        let start = newest.map(|window| window.from.time);
        let end = newest.map(|window| window.to.time);

        measure! { self:
            gauge "axon_archive_lag_seconds", archive.lag.as_secs_f64(), "Age of the oldest entry that this replica has not seen in the archive.";
            gauge "axon_archive_windows", archive.windows.len(), "Restorable windows: 1 unless there are gaps or damage.";
            gauge "axon_archive_window_start_timestamp_seconds", start, "Start of the newest restorable window; 0 if there is none.";
            gauge "axon_archive_window_end_timestamp_seconds", end, "End of the newest restorable window; 0 if there is none.";
            gauge "axon_archive_verified_timestamp_seconds", archive.verified, "When a test restore last succeeded; 0 if none has.";
        }
    }

    fn health(&mut self, health: &Health, alerts: &[Finding]) {
        measure! { self:
            gauge "axon_cluster_writable", health.writable, "1 if this node sees the cluster as writable.";
            gauge "axon_failures_tolerated", health.failures_tolerated, "Voters that can fail without stopping writes.";
        }

        for finding in &health.findings {
            let help =
                "One series per finding: 1 once it has lasted long enough to alert, otherwise 0.";
            let labels = vec![
                ("kind", finding.kind.clone()),
                ("severity", finding.severity.as_str().to_owned()),
                ("member", finding.member.clone().unwrap_or_default()),
            ];
            let is_due = alerts.iter().any(|alert| alert.is_same(finding));
            self.add("axon_finding", help, labels, MeasuredValue::Gauge(is_due.number()));
        }
    }

    fn calls(&mut self, calls: &Calls) {
        let succeeded = calls.reads.count() + calls.writes.count();
        for (result, count) in [("ok", succeeded), ("unavailable", calls.errors.count())] {
            let help = "Reads and writes of the process that embeds the replica.";
            let labels = vec![("result", result.to_owned())];
            self.add(
                "axon_store_calls_total",
                help,
                labels,
                MeasuredValue::Counter(count.number()),
            );
        }
    }

    fn write_phases(&mut self, phases: &WritePhases) {
        for (phase, micros) in phases.histograms() {
            let help = "Time spent by writes in each phase.";
            let labels = vec![("phase", phase.as_str().to_owned())];
            self.add("axon_write_phase_duration_seconds", help, labels, seconds(micros));
        }
    }

    fn quotas(&mut self, quotas: &[QuotaStatus]) {
        for status in quotas {
            let help =
                "Fraction of the quota in use, for whichever limit is closer; 1 at the limit.";
            let labels = vec![("prefix", status.prefix.escape_ascii().to_string())];
            self.add("axon_quota_usage_ratio", help, labels, MeasuredValue::Gauge(status.share()));
        }
    }

    fn peers(&mut self, peers: &[PeerStatus]) {
        let label = |peer: &PeerStatus| vec![("peer", peer.id.to_string())];

        // One loop for each metric keeps the measurements with one name together.
        for peer in peers {
            let help = "1 if this replica can reach the member.";
            let alive = MeasuredValue::Gauge(peer.alive.number());
            self.add("axon_peer_alive", help, label(peer), alive);
        }

        for peer in peers {
            let Some(round_trip) = peer.round_trip else { continue };
            let help = "Round trip to the member: the upper quartile of recent pings.";
            let round_trip = MeasuredValue::Gauge(round_trip.as_secs_f64());
            self.add("axon_peer_round_trip_seconds", help, label(peer), round_trip);
        }

        for peer in peers {
            let Some(lag) = peer.lag else { continue };
            let help = "Log entries that the member has not acknowledged.";
            let lag = MeasuredValue::Gauge(lag.number());
            self.add("axon_replication_lag_entries", help, label(peer), lag);
        }

        for peer in peers {
            let Some(millis) = peer.clock_offset_millis else { continue };
            let help = "How far the member's wall clock is ahead of this replica's.";
            let offset = MeasuredValue::Gauge(millis as f64 / 1e3);
            self.add("axon_peer_clock_offset_seconds", help, label(peer), offset);
        }
    }

    fn log_and_state(&mut self, metrics: &Metrics) {
        let Metrics { log, snapshot_sends: sent, snapshot_receipts: installed, .. } = metrics;
        measure! { self:
            counter "axon_log_appended_entries_total", log.appended_entries, "Log entries appended.";
            counter "axon_log_appended_bytes_total", log.appended_bytes, "Log bytes appended.";
            counter "axon_log_syncs_total", log.syncs, "Log syncs.";
            histogram "axon_log_sync_duration_seconds", seconds(&log.sync_durations), "Duration of each log sync.";
            histogram "axon_log_group_entries", counts(&log.group_entries), "Log entries per sync.";
            gauge "axon_log_sync_p99_seconds", log.sync_p99_micros as f64 / MICROS_PER_SECOND, "99th percentile of recent syncs.";
            gauge "axon_log_disk_bytes", log.disk_bytes, "Size of the log on disk.";
            gauge "axon_proposals_pending", metrics.pending_proposals, "Proposed writes without a result yet.";
            counter "axon_applied_entries_total", metrics.applied_entries, "Log entries applied.";
            counter "axon_checkpoints_total", metrics.checkpoint_micros.count(), "Checkpoints written.";
            histogram "axon_checkpoint_duration_seconds", seconds(&metrics.checkpoint_micros), "Time to write each checkpoint.";
            gauge "axon_memtable_bytes", metrics.memtable_bytes, "Changes since the checkpoint.";
            gauge "axon_state_disk_bytes", metrics.state_disk_bytes, "Size of the state on disk.";
            gauge "axon_state_row_bytes", metrics.state_row_bytes, "Size of the state's rows, including keys.";
            gauge "axon_cluster_version", u64::from(metrics.cluster_version), "The cluster version, which `axon upgrade finish` raises.";
            gauge "axon_keys", metrics.keys, "Keys in the store.";
            gauge "axon_expiring_keys", metrics.expiring_keys, "Keys with a time to live.";
            gauge "axon_live_invalid_keys", metrics.live_invalid_keys, "Keys that the live views in this process cannot decode or index.";
            gauge "axon_leases", metrics.leases, "Leases in the store.";
            gauge "axon_history_bytes", metrics.history_bytes, "Size of the stored history.";
            gauge "axon_swept_revision", metrics.swept_revision, "Compacted rows up to this revision are deleted.";
            counter "axon_snapshots_sent_total", sent.micros.count(), "Snapshots sent.";
            counter "axon_snapshots_sent_bytes_total", sent.bytes, "Bytes of snapshots sent.";
            histogram "axon_snapshots_sent_duration_seconds", seconds(&sent.micros), "Time to send each snapshot.";
            counter "axon_snapshots_installed_total", installed.micros.count(), "Snapshots installed.";
            counter "axon_snapshots_installed_bytes_total", installed.bytes, "Bytes of snapshots installed.";
            histogram "axon_snapshots_installed_duration_seconds", seconds(&installed.micros), "Time to install each snapshot.";
            gauge "axon_watchers", metrics.watchers, "Watchers.";
            counter "axon_watch_events_total", metrics.watch_events, "Key changes sent to watchers.";
            counter "axon_watch_resyncs_total", metrics.watch_resyncs, "Times that a watcher missed changes that were compacted or too large.";
        }
    }
}
