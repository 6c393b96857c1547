//! The metrics that dashboards and alerts for etcd read, where Axon has the same quantity.

use super::{BOUNDS, ByRoute, Node, Route, Router, ScrapeOutput, register};
use crate::wire::ETCD_VERSION;
use axon_core::status::{MeasuredValue, Measurement};
use axum::http::HeaderMap;
use bytes::Bytes;
use hyper::body::Frame;
use prometheus::{
    Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, Opts, Registry,
};
use std::sync::Arc;
use std::time::Instant;

/// etcd's name of a metric, and Axon's name of the same one.
const ALIASES: [(&str, &str); 15] = [
    ("etcd_debugging_mvcc_compact_revision", "axon_compacted_revision"),
    ("etcd_debugging_mvcc_current_revision", "axon_revision"),
    ("etcd_debugging_mvcc_events_total", "axon_watch_events_total"),
    ("etcd_debugging_mvcc_keys_total", "axon_keys"),
    ("etcd_debugging_mvcc_watcher_total", "axon_watchers"),
    ("etcd_disk_wal_fsync_duration_seconds", "axon_log_sync_duration_seconds"),
    ("etcd_disk_wal_write_bytes_total", "axon_log_appended_bytes_total"),
    ("etcd_mvcc_db_total_size_in_bytes", "axon_state_disk_bytes"),
    ("etcd_mvcc_db_total_size_in_use_in_bytes", "axon_state_row_bytes"),
    ("etcd_server_is_leader", "axon_raft_is_leader"),
    ("etcd_server_leader_changes_seen_total", "axon_raft_leader_changes_total"),
    ("etcd_server_proposals_applied_total", "axon_raft_applied_index"),
    ("etcd_server_proposals_committed_total", "axon_raft_committed_index"),
    ("etcd_server_proposals_failed_total", "axon_proposals_failed_total"),
    ("etcd_server_proposals_pending", "axon_proposals_pending"),
];

/// The names of gRPC's status codes, by their numbers.
const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

const OK: &str = CODES[0];
/// The code of a call that ends without a status.
const CANCELED: &str = CODES[1];

impl ScrapeOutput {
    /// Adds etcd's metrics. Axon's own must be on the page already.
    pub(super) fn etcd(&mut self, node: &Node) {
        for (alias, name) in ALIASES {
            self.alias(alias, name);
        }

        let help = "The etcd API version that this node serves.";
        self.info("etcd_server_version", help, "server_version", ETCD_VERSION.into());

        let Ok(status) = node.cluster.status() else { return };
        let id = format!("{:x}", status.node_id.0);
        self.info("etcd_server_id", "The id of this member, in hexadecimal.", "server_id", id);

        let has_leader = status.leader.is_some();
        self.gauge("etcd_server_has_leader", "1 if a leader is known.", has_leader.into());
        let is_learner = status.learners.contains(&status.node_id);
        self.gauge("etcd_server_is_learner", "1 if this member is a learner.", is_learner.into());
    }

    /// Adds a copy of the metric `name` as `alias`, if the page has that metric.
    fn alias(&mut self, alias: &str, name: &str) {
        let original = self.families.iter().find(|family| family.name() == name);
        let Some(mut copy) = original.cloned() else { return };

        copy.set_name(alias.into());
        copy.set_help(format!("Alias for `{name}`."));
        self.families.push(copy);
    }

    /// Adds a gauge that is always 1, and carries `text` in its `label`.
    fn info(&mut self, name: &'static str, help: &'static str, label: &'static str, text: String) {
        let labels = vec![(label, text)];
        self.add(Measurement::new(name, help, labels, MeasuredValue::Gauge(1.0)));
    }
}

/// The metrics of gRPC calls.
pub(super) struct Grpc {
    started: IntCounterVec,
    handled: IntCounterVec,
    durations: HistogramVec,
    /// `None` for a route that is no method of gRPC.
    methods: ByRoute<Option<MethodSeries>>,
    pub(super) received_bytes: IntCounter,
    sent_bytes: IntCounter,
}

/// The series that most calls of one method update.
struct MethodSeries {
    /// Whether it is unary or a stream, its service, and its name.
    labels: [&'static str; 3],
    started: IntCounter,
    succeeded: IntCounter,
    durations: Histogram,
}

impl Grpc {
    pub(super) fn new(registry: &Registry, router: &Router) -> Self {
        let all_labels = &["grpc_type", "grpc_service", "grpc_method", "grpc_code"];
        let without_code = &all_labels[..3];

        let counters = |name: &str, help: &str, labels: &[&str]| {
            register(registry, IntCounterVec::new(Opts::new(name, help), labels))
        };
        let counter = |name: &str, help: &str| register(registry, IntCounter::new(name, help));

        let help = "Latency of gRPC calls, up to the end of the response.";
        let latency =
            HistogramOpts::new("grpc_server_handling_seconds", help).buckets(BOUNDS.into());

        Self {
            started: counters("grpc_server_started_total", "gRPC calls started.", without_code),
            handled: counters("grpc_server_handled_total", "gRPC calls completed.", all_labels),
            durations: register(registry, HistogramVec::new(latency, without_code)),
            methods: ByRoute::new(router),
            received_bytes: counter(
                "etcd_network_client_grpc_received_bytes_total",
                "Bytes received from gRPC clients.",
            ),
            sent_bytes: counter(
                "etcd_network_client_grpc_sent_bytes_total",
                "Bytes sent to gRPC clients.",
            ),
        }
    }

    fn series_of(&self, route: &'static Route) -> Option<&MethodSeries> {
        self.methods.get_or_init(route, || self.find_series(route)).as_ref()
    }

    fn find_series(&self, route: &'static Route) -> Option<MethodSeries> {
        let (service, method) = route.label.strip_prefix('/')?.split_once('/')?;
        let kind = match (service, method) {
            ("etcdserverpb.Watch", _) | (_, "LeaseKeepAlive") => "bidi_stream",
            (_, "RangeStream" | "Snapshot" | "Observe" | "Watch") => "server_stream",
            _ => "unary",
        };

        let labels = [kind, service, method];
        Some(MethodSeries {
            labels,
            started: self.started.with_label_values(&labels),
            succeeded: self.handled.with_label_values(&[kind, service, method, OK]),
            durations: self.durations.with_label_values(&labels),
        })
    }
}

/// A running gRPC call. It is counted as completed when this is dropped.
pub(crate) struct GrpcCall {
    node: Arc<Node>,
    route: &'static Route,
    /// The name of the status code; [`CANCELED`] until the response has had one.
    code: &'static str,
    begun: Instant,
}

impl GrpcCall {
    /// Counts a call of `route` as started, if that is a method of gRPC.
    pub(crate) fn start(node: &Arc<Node>, route: &'static Route, begun: Instant) -> Option<Self> {
        node.metrics.grpc.series_of(route)?.started.inc();
        Some(Self { node: node.clone(), route, code: CANCELED, begun })
    }

    /// Takes the status from the headers or the trailers of the response, if they have it.
    pub(crate) fn observe_status(&mut self, headers: &HeaderMap) {
        let status = headers.get("grpc-status");
        let number = status.and_then(|status| status.to_str().ok()?.parse::<usize>().ok());
        if let Some(code) = number.and_then(|number| CODES.get(number)) {
            self.code = code;
        }
    }

    /// Counts a frame of the response.
    pub(crate) fn observe(&mut self, frame: &Frame<Bytes>) {
        if let Some(data) = frame.data_ref() {
            self.node.metrics.grpc.sent_bytes.inc_by(data.len() as u64);
        } else if let Some(trailers) = frame.trailers_ref() {
            self.observe_status(trailers);
        }
    }
}

impl Drop for GrpcCall {
    fn drop(&mut self) {
        let grpc = &self.node.metrics.grpc;
        let series = grpc.series_of(self.route).expect("the call has started");
        series.durations.observe(self.begun.elapsed().as_secs_f64());

        if self.code == OK {
            series.succeeded.inc();
        } else {
            let [kind, service, method] = series.labels;
            grpc.handled.with_label_values(&[kind, service, method, self.code]).inc();
        }
    }
}
