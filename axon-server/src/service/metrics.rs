//! The metrics of a node, in Prometheus' text format.
//!
//! A series of requests appears with its first request. Times are in seconds and sizes in bytes, as
//! Prometheus recommends.
//!
//! To count something in the server, add a field to [`ServerMetrics`] and update it through
//! `call.metrics`. To report a current value, add a line to [`families`]. The library's
//! measurements appear without any change here.

mod etcd;

pub(super) use etcd::GrpcCall;

use super::{Class, Node, Route, RouteAccess, Router};
use crate::net::Budget;
use crate::wire::counters::{Counters, Latencies, WriteTimes};
use axon_core::status::{self, MeasuredValue, Measurement};
use axum::http::{Method, StatusCode};
use parking_lot::Mutex;
use procfs_core::FromRead;
use procfs_core::process::Stat;
use prometheus::core::Collector;
use prometheus::proto::{
    Bucket, Counter, Gauge, Histogram, LabelPair, Metric, MetricFamily, MetricType,
};
use prometheus::{HistogramOpts, HistogramVec, IntCounter, IntGauge, Registry, TextEncoder};
use rustix::param::{clock_ticks_per_second, page_size};
use rustix::process::{Resource, getrlimit};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The media type of the page.
pub(crate) const MEDIA_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Upper bounds of the latency buckets.
const BOUNDS: [f64; 14] =
    [0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 5.0];

/// The lines that the log of this process has dropped.
pub(crate) static DROPPED_LOG_LINES: AtomicU64 = AtomicU64::new(0);

/// What the server counts.
pub(crate) struct ServerMetrics {
    registry: Registry,
    durations: HistogramVec,
    /// The series of `durations` with the status 200.
    ok_durations: ByRoute<prometheus::Histogram>,
    key_requests: KeyRequests,
    grpc: etcd::Grpc,
    pub(super) running: IntGauge,
    pub(super) connections_refused: IntCounter,
}

/// A series for each route, from its first use on. Finding it by its labels would cost each
/// request more than counting it.
struct ByRoute<T>(Box<[OnceLock<T>]>);

impl<T> ByRoute<T> {
    fn new(router: &Router) -> Self {
        Self(std::iter::repeat_with(OnceLock::new).take(router.numbers_end()).collect())
    }

    fn get_or_init(&self, route: &Route, find: impl FnOnce() -> T) -> &T {
        self.0[route.number].get_or_init(find)
    }
}

/// The latencies of the requests for keys in microseconds, as [`Counters`] groups them.
#[derive(Default)]
struct KeyRequests {
    reads: Mutex<status::Histogram>,
    writes: Mutex<status::Histogram>,
    errors: Mutex<status::Histogram>,
}

/// Adds `metric` to `registry`, and returns it.
fn register<M: Collector + Clone + 'static>(
    registry: &Registry,
    metric: prometheus::Result<M>,
) -> M {
    let metric = metric.expect("the names of the metric are valid");
    registry.register(Box::new(metric.clone())).expect("the name of the metric is unique");
    metric
}

impl ServerMetrics {
    pub(super) fn new(router: &Router) -> Self {
        let registry = Registry::new();
        let counter = |name: &str, help: &str| register(&registry, IntCounter::new(name, help));
        let gauge = |name: &str, help: &str| register(&registry, IntGauge::new(name, help));

        let help = "Time from receiving the request headers to sending the response headers.";
        let latency =
            HistogramOpts::new("axon_http_request_duration_seconds", help).buckets(BOUNDS.into());

        Self {
            key_requests: KeyRequests::default(),
            durations: register(
                &registry,
                HistogramVec::new(latency, &["method", "route", "status"]),
            ),
            ok_durations: ByRoute::new(router),
            grpc: etcd::Grpc::new(&registry, router),
            running: gauge("axon_http_requests_running", "Requests in flight."),
            connections_refused: counter(
                "axon_http_connections_refused_total",
                "Requests rejected at the connection limit.",
            ),
            registry,
        }
    }

    /// Counts a response whose head was ready after `elapsed`.
    pub(super) fn observe(
        &self,
        route: &Route,
        method: &Method,
        status: StatusCode,
        elapsed: Duration,
    ) {
        // A client can make up any number of methods, and each label would be a new series.
        let is_known = *method == route.method || method == Method::HEAD;
        let method_label = if is_known { method.as_str() } else { "other" };
        let find =
            || self.durations.with_label_values(&[method_label, &route.label, status.as_str()]);

        if status == StatusCode::OK && *method == route.method {
            self.ok_durations.get_or_init(route, find).observe(elapsed.as_secs_f64());
        } else {
            find().observe(elapsed.as_secs_f64());
        }

        // A client that cannot open a session or get a lease does not send its write, so these
        // failures count as well.
        let is_failed_write = route.class.is_write() && status.is_server_error();
        let is_for_keys = matches!(route.access, RouteAccess::Keys | RouteAccess::ReadAll);
        if !route.waits && (is_for_keys || is_failed_write) {
            self.observe_keys(route.class, status, elapsed);
        }
    }

    /// Counts a request for keys, or a call of a batch, in the [`Counters`].
    pub(super) fn observe_keys(&self, class: Class, status: StatusCode, elapsed: Duration) {
        let KeyRequests { reads, writes, errors } = &self.key_requests;
        let latencies = match class {
            Class::Read | Class::Write | Class::Txn if status.is_server_error() => errors,
            Class::Read => reads,
            Class::Write | Class::Txn if status.is_success() => writes,
            _ => return,
        };
        latencies.lock().record(elapsed.as_micros() as u64);
    }

    /// Counts bytes of the body of a gRPC call.
    pub(super) fn count_grpc_received(&self, bytes: usize) {
        self.grpc.received_bytes.inc_by(bytes as u64);
    }

    /// Returns the registered metrics, and a counter of requests that is derived from their
    /// latencies.
    fn collect(&self) -> Vec<MetricFamily> {
        let durations = self.durations.collect();
        let counts = durations.iter().flat_map(MetricFamily::get_metric).map(|series| {
            let mut count = Metric::from_label(series.get_label().into());
            count.set_counter(counter(series.get_histogram().get_sample_count() as f64));
            count
        });

        let mut total = family(
            "axon_http_requests_total",
            "Requests completed; status 499 if the client cancelled.",
            MetricType::COUNTER,
        );
        total.set_metric(counts.collect());

        [vec![total], self.registry.gather()].concat()
    }
}

/// Sums up the requests for keys, including the calls of a process that embeds the server.
pub(crate) fn counters(node: &Node) -> Counters {
    let replica = node.cluster.metrics();
    let KeyRequests { reads, writes, errors } = &node.metrics.key_requests;

    let sum = |served: &Mutex<status::Histogram>, own: &status::Histogram| {
        let mut latencies = Latencies::of_micros(served.lock().counts());
        latencies.add(&Latencies::of_micros(own.counts()));
        latencies
    };
    Counters {
        reads: sum(reads, &replica.calls.reads),
        writes: sum(writes, &replica.calls.writes),
        errors: sum(errors, &replica.calls.errors),
        log_bytes: replica.log.disk_bytes,
        write_times: WriteTimes::from(&replica.write_phases),
    }
}

/// Renders the page.
pub(crate) fn page(node: &Node) -> String {
    TextEncoder::new()
        .encode_to_string(&families(node))
        .expect("each metric has a name and a value")
}

/// Returns all metrics that have a value.
fn families(node: &Node) -> Vec<MetricFamily> {
    let mut page = ScrapeOutput::default();

    let ready = f64::from(node.readiness().is_ok());
    page.gauge("axon_ready", "1 if linearizable reads can be served.", ready);
    for measurement in node.cluster.metrics().measurements() {
        page.add(measurement);
    }

    page.families.extend(node.metrics.collect());
    page.budgets(node);
    page.tls(node);
    page.counter(
        "axon_logging_dropped_lines_total",
        "Log lines dropped because standard error was closed, or was not read.",
        DROPPED_LOG_LINES.load(Ordering::Relaxed) as f64,
    );
    page.process();

    // Last, because most of these are copies of the above.
    page.etcd(node);

    page.families.retain(|family| !family.get_metric().is_empty());
    page.families
}

/// The metrics that one scrape returns.
#[derive(Default)]
struct ScrapeOutput {
    families: Vec<MetricFamily>,
}

impl ScrapeOutput {
    /// Adds a series. The series of one metric must be added one after another.
    fn add(&mut self, Measurement { name, help, labels, value, .. }: Measurement) {
        let labels = labels.into_iter().map(|(name, value)| {
            let mut label = LabelPair::default();
            label.set_name(name.into());
            label.set_value(value);
            label
        });
        let mut metric = Metric::from_label(labels.collect());

        let kind = match value {
            MeasuredValue::Counter(value) => {
                metric.set_counter(counter(value));
                MetricType::COUNTER
            }
            MeasuredValue::Gauge(value) => {
                let mut gauge = Gauge::default();
                gauge.set_value(value);
                metric.set_gauge(gauge);
                MetricType::GAUGE
            }
            MeasuredValue::Histogram { values, per_unit, .. } => {
                metric.set_histogram(histogram(&values, per_unit));
                MetricType::HISTOGRAM
            }
        };

        if self.families.last().is_none_or(|last| last.name() != name) {
            self.families.push(family(name, help, kind));
        }
        self.families.last_mut().expect("there is one now").mut_metric().push(metric);
    }

    fn gauge(&mut self, name: &'static str, help: &'static str, value: f64) {
        let value = MeasuredValue::Gauge(value);
        self.add(Measurement::new(name, help, Vec::new(), value));
    }

    fn counter(&mut self, name: &'static str, help: &'static str, value: f64) {
        let value = MeasuredValue::Counter(value);
        self.add(Measurement::new(name, help, Vec::new(), value));
    }

    /// Adds the budgets of connections and memory.
    fn budgets(&mut self, node: &Node) {
        type Figure = fn(&Budget) -> MeasuredValue;
        let Node { memory, connections, .. } = node;

        let open = connections.admitted.used() + connections.unauthenticated.used();
        self.gauge("axon_http_connections", "Open client connections.", open as f64);

        let budgets = [
            &connections.admitted,
            &connections.unauthenticated,
            &memory.requests,
            &memory.responses,
            &memory.events,
            &memory.streams,
            &memory.unauthenticated,
        ];
        let figures: [(_, _, Figure); 3] = [
            (
                "axon_budget_capacity",
                "Capacity of a shared client budget, in connections or bytes.",
                |budget| MeasuredValue::Gauge(budget.capacity() as f64),
            ),
            ("axon_budget_used", "Amount of a budget in use.", |budget| {
                MeasuredValue::Gauge(budget.used() as f64)
            }),
            (
                "axon_budget_evictions_total",
                "Connections evicted because a budget was exhausted.",
                |budget| MeasuredValue::Counter(budget.evictions() as f64),
            ),
        ];

        for (name, help, figure) in figures {
            for budget in budgets {
                let labels = vec![("budget", budget.name().into())];
                self.add(Measurement::new(name, help, labels, figure(budget)));
            }
        }
    }

    /// Adds the failed handshakes and the expiry of the certificate, if the node uses TLS.
    fn tls(&mut self, node: &Node) {
        let Some(tls) = &node.options.tls else { return };

        for (reason, count) in tls.failures() {
            self.add(Measurement::new(
                "axon_tls_handshake_failures_total",
                "Failed TLS handshakes with clients.",
                vec![("reason", reason.into())],
                MeasuredValue::Counter(count as f64),
            ));
        }

        if let Some(expires) = tls.expires() {
            let help = "Expiry time of the API certificate, as a Unix timestamp.";
            self.gauge("axon_tls_certificate_expiry_seconds", help, expires as f64);
        }
    }

    /// Adds metrics of this process from `/proc`. They exist only on Linux.
    fn process(&mut self) {
        if let Ok(stat) = Stat::from_file("/proc/self/stat") {
            let seconds = |ticks: u64| ticks as f64 / clock_ticks_per_second() as f64;
            let cpu = seconds(stat.utime + stat.stime);
            self.counter("process_cpu_seconds_total", "User and system CPU time.", cpu);
            if let Some(boot) = boot_time() {
                let start = boot + seconds(stat.starttime);
                self.gauge("process_start_time_seconds", "Start time, as a Unix timestamp.", start);
            }

            self.gauge("process_threads", "Threads.", stat.num_threads as f64);
            let resident = stat.rss as f64 * page_size() as f64;
            self.gauge("process_resident_memory_bytes", "Resident memory.", resident);
            self.gauge("process_virtual_memory_bytes", "Virtual memory.", stat.vsize as f64);
        }

        if let Ok(open) = std::fs::read_dir("/proc/self/fd") {
            // One of them is this directory.
            let open = open.count().saturating_sub(1);
            self.gauge("process_open_fds", "Open file descriptors.", open as f64);

            let limit =
                getrlimit(Resource::Nofile).current.map_or(f64::INFINITY, |limit| limit as f64);
            self.gauge("process_max_fds", "Maximum number of open file descriptors.", limit);
        }
    }
}

/// Returns the start time of the system, in Unix seconds.
fn boot_time() -> Option<f64> {
    let stat = std::fs::read_to_string("/proc/stat").ok()?;
    stat.lines().find_map(|line| line.strip_prefix("btime "))?.trim().parse().ok()
}

fn family(name: &str, help: &str, kind: MetricType) -> MetricFamily {
    let mut family = MetricFamily::default();
    family.set_name(name.into());
    family.set_help(help.into());
    family.set_field_type(kind);
    family
}

fn counter(value: f64) -> Counter {
    let mut counter = Counter::default();
    counter.set_value(value);
    counter
}

/// Converts a histogram of core, whose upper bounds are the powers of two.
fn histogram(values: &status::Histogram, per_unit: f64) -> Histogram {
    // The last bucket has no upper bound. Prometheus derives it from the total count.
    let buckets = values.cumulative_counts().map(|(bound, count)| {
        let mut bucket = Bucket::default();
        bucket.set_upper_bound(bound as f64 / per_unit);
        bucket.set_cumulative_count(count);
        bucket
    });

    let mut histogram = Histogram::default();
    histogram.set_bucket(buckets.collect());
    histogram.set_sample_count(values.counts().iter().sum());
    histogram.set_sample_sum(values.sum() as f64 / per_unit);
    histogram
}

#[cfg(test)]
mod tests;
