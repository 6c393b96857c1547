//! The metrics of a node, in Prometheus' text format.
//!
//! Counting a request is a lookup in a fixed table and two relaxed additions, without locks, hashing or
//! formatting. A series appears with its first request. Times are in seconds and sizes in bytes, as
//! Prometheus recommends.

use axon_core::Cluster;
use axon_core::status::{Histogram, MeasuredValue, Measurement};
use axum::http::{Method, StatusCode};
use rustix::param::{clock_ticks_per_second, page_size};
use std::fmt::{Display, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Writes metrics without labels: their kind and name, their value, and a description.
macro_rules! metrics {
    ($page:ident: $($kind:ident $name:expr, $value:expr, $help:literal;)*) => {
        $($page.$kind($name, $help, $value);)*
    };
}

/// The media type of the page.
pub(crate) const MEDIA_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

const REQUESTS: &str = "axon_http_requests_total";
pub(crate) const DURATIONS: &str = "axon_http_request_duration_seconds";
pub(crate) const LOG_BYTES: &str = "axon_log_disk_bytes";

/// The routes that read or write keys. They are dispatched before the router.
pub(crate) const KEY_ROUTES: [&str; 6] =
    ["/kv/{key}", "/kv", "/v1/kv/{key}", "/v1/kv", "/v1/history/{key}", "/v1/txn"];
/// The routes whose requests may wait for others, and all calls of etcd's API. They are dispatched before the
/// router, too.
const QUEUE_ROUTES: [&str; 3] = ["/v1/locks/{name}", "/v1/elections/{name}", "etcd"];
const METHODS: [&str; 6] = ["GET", "HEAD", "PUT", "POST", "DELETE", "other"];
/// The status codes of responses. The last stands for everything else.
const STATUSES: [u16; 24] = [
    200, 201, 304, 400, 401, 403, 404, 405, 406, 408, 409, 410, 412, 413, 414, 415, 422, 429, 431,
    500, 503, 504, 507, 0,
];
/// Upper bounds of the latency buckets in microseconds.
const BOUNDS: [u64; 14] = [
    100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000,
    1_000_000, 5_000_000,
];

const MICROS_PER_SECOND: f64 = 1e6;

/// An index into the routes of [`Requests`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Route(usize);

impl Route {
    pub(crate) const PAIR: Self = Self(0);
    pub(crate) const ALL: Self = Self(1);
    pub(crate) const V1_PAIR: Self = Self(2);
    pub(crate) const V1_RANGE: Self = Self(3);
    pub(crate) const V1_HISTORY: Self = Self(4);
    pub(crate) const V1_TXN: Self = Self(5);
    pub(crate) const V1_LOCK: Self = Self(6);
    pub(crate) const V1_ELECTION: Self = Self(7);
    pub(crate) const ETCD: Self = Self(8);
    /// Everything else.
    pub(crate) const OTHER: Self = Self(KEY_ROUTES.len() + QUEUE_ROUTES.len());
}

/// The requests of one route, method and status.
#[derive(Debug, Default)]
struct Series {
    /// One per bound, and one for slower requests.
    buckets: [AtomicU64; BOUNDS.len() + 1],
    micros: AtomicU64,
}

/// The counters of the HTTP server.
#[derive(Debug)]
pub(crate) struct Requests {
    /// The labels of routes.
    routes: Vec<String>,
    series: Box<[OnceLock<Box<Series>>]>,
    /// Open connections within the maximum.
    pub(crate) connections: AtomicU64,
    /// Requests rejected because their connection exceeded the maximum.
    pub(crate) connections_refused: AtomicU64,
    /// Each running request holds a reference.
    pub(crate) running: Arc<()>,
}

/// Returns the index of a method in [`METHODS`].
pub(crate) fn method_index(method: &Method) -> usize {
    METHODS.iter().position(|name| *name == method.as_str()).unwrap_or(METHODS.len() - 1)
}

impl Requests {
    /// `paths`: the patterns of all routes.
    pub(crate) fn new(paths: impl Iterator<Item = String>) -> Self {
        let mut routes: Vec<_> = KEY_ROUTES
            .into_iter()
            .chain(QUEUE_ROUTES)
            .chain(["other"])
            .map(str::to_owned)
            .collect();
        let others: Vec<_> = paths.filter(|path| !routes.contains(path)).collect();
        routes.extend(others);
        let cells = routes.len() * METHODS.len() * STATUSES.len();
        Self {
            routes,
            series: (0..cells).map(|_| OnceLock::new()).collect(),
            connections: AtomicU64::new(0),
            connections_refused: AtomicU64::new(0),
            running: Arc::default(),
        }
    }

    /// Returns the route with this pattern.
    pub(crate) fn route(&self, pattern: &str) -> Route {
        self.routes.iter().position(|route| route == pattern).map_or(Route::OTHER, Route)
    }

    /// Counts a response whose head was ready after `elapsed`.
    pub(crate) fn observe(
        &self,
        route: Route,
        method: usize,
        status: StatusCode,
        elapsed: Duration,
    ) {
        let status = STATUSES.iter().position(|known| *known == status.as_u16());
        let status = status.unwrap_or(STATUSES.len() - 1);
        let cell = (route.0 * METHODS.len() + method) * STATUSES.len() + status;
        let series = self.series[cell].get_or_init(Box::default);
        let micros = elapsed.as_micros() as u64;
        let bucket = BOUNDS.partition_point(|bound| *bound < micros);
        series.buckets[bucket].fetch_add(1, Ordering::Relaxed);
        series.micros.fetch_add(micros, Ordering::Relaxed);
    }

    pub(crate) fn write(&self, page: &mut PageWriter) {
        let used = || {
            self.series.iter().enumerate().filter_map(|(cell, series)| {
                let (status, rest) = (cell % STATUSES.len(), cell / STATUSES.len());
                let (method, route) = (rest % METHODS.len(), rest / METHODS.len());
                let labels = format!(
                    r#"route="{}",method="{}",status="{}""#,
                    self.routes[route], METHODS[method], STATUSES[status]
                );
                series.get().map(|series| (labels, series))
            })
        };
        page.head(REQUESTS, "counter", "Requests answered.");
        for (labels, series) in used() {
            let count: u64 = series.buckets.iter().map(load).sum();
            page.line(REQUESTS, &labels, count);
        }
        page.head(DURATIONS, "histogram", "Time from request head to response head.");
        for (labels, series) in used() {
            let bounds = BOUNDS.iter().map(|micros| *micros as f64 / MICROS_PER_SECOND);
            let sum = load(&series.micros) as f64 / MICROS_PER_SECOND;
            page.buckets(DURATIONS, &labels, series.buckets.iter().map(load), bounds, sum);
        }
        // One reference is our own.
        let running = Arc::strong_count(&self.running) - 1;
        metrics! { page:
            gauge "axon_http_connections", load(&self.connections), "Open connections.";
            counter "axon_http_connections_refused_total", load(&self.connections_refused), "Requests rejected: too many connections.";
            gauge "axon_http_requests_running", running, "Requests in flight.";
        }
    }
}

/// Renders the page. `ready`: whether linearizable reads can be served.
pub(crate) fn page(cluster: &Cluster, ready: bool, requests: &Requests) -> String {
    let mut page = PageWriter(String::with_capacity(16 << 10));
    page.gauge("axon_ready", "1 if linearizable reads can be served.", u8::from(ready));
    replica(&mut page, &cluster.measurements());
    requests.write(&mut page);
    process(&mut page);
    page.0
}

/// Writes the metrics of the replica.
fn replica(page: &mut PageWriter, measurements: &[Measurement]) {
    let mut last = "";
    for Measurement { name, help, labels, value } in measurements {
        let kind = match value {
            MeasuredValue::Counter(_) => "counter",
            MeasuredValue::Gauge(_) => "gauge",
            MeasuredValue::Histogram { .. } => "histogram",
        };
        if std::mem::replace(&mut last, name) != *name {
            page.head(name, kind, help);
        }
        // Names consist of `[a-z0-9-]`, and everything else is a number: nothing to escape.
        let labels: Vec<String> =
            labels.iter().map(|(label, value)| format!(r#"{label}="{value}""#)).collect();
        let labels = labels.join(",");
        match value {
            MeasuredValue::Counter(value) | MeasuredValue::Gauge(value) => {
                page.line(name, &labels, value);
            }
            MeasuredValue::Histogram { values, per_unit } => {
                // The last bucket has no upper bound.
                let bounds = (0..Histogram::BUCKETS - 1)
                    .map(|exponent| (1_u64 << exponent) as f64 / per_unit);
                let counts = values.counts().iter().copied();
                page.buckets(name, &labels, counts, bounds, values.sum() as f64 / per_unit);
            }
        }
    }
}

/// Writes metrics of this process from `/proc`. Other systems than Linux do not have them.
fn process(page: &mut PageWriter) {
    if let Ok(stat) = std::fs::read_to_string("/proc/self/stat") {
        // The second field is the name of the program in parentheses, which may contain anything.
        let fields = stat.rsplit_once(") ").map_or("", |(_, fields)| fields);
        let fields: Vec<f64> =
            fields.split(' ').map(|field| field.parse().unwrap_or_default()).collect();
        let field = |number: usize| fields.get(number - 3).copied().unwrap_or_default();
        let ticks_per_second = clock_ticks_per_second() as f64;
        let cpu = (field(14) + field(15)) / ticks_per_second;
        page.counter("process_cpu_seconds_total", "CPU time used.", cpu);
        if let Some(boot) = boot_time() {
            let start = boot + field(22) / ticks_per_second;
            page.gauge("process_start_time_seconds", "Start time, in seconds since 1970.", start);
        }
        metrics! { page:
            gauge "process_threads", field(20), "Threads.";
            gauge "process_resident_memory_bytes", field(24) * page_size() as f64, "Resident memory.";
            gauge "process_virtual_memory_bytes", field(23), "Virtual memory.";
        }
    }
    if let Ok(open) = std::fs::read_dir("/proc/self/fd") {
        // One of them is this directory.
        let open = open.count().saturating_sub(1);
        page.gauge("process_open_fds", "Open file descriptors.", open);
    }
}

/// Returns the start time of the system, in seconds since 1970.
fn boot_time() -> Option<f64> {
    let stat = std::fs::read_to_string("/proc/stat").ok()?;
    stat.lines().find_map(|line| line.strip_prefix("btime "))?.trim().parse().ok()
}

pub(crate) struct PageWriter(pub(crate) String);

impl PageWriter {
    fn head(&mut self, name: &str, kind: &str, help: &str) {
        self.write(format_args!("# HELP {name} {help}\n# TYPE {name} {kind}\n"));
    }

    fn line(&mut self, name: &str, labels: &str, value: impl Display) {
        let braced = if labels.is_empty() { String::new() } else { format!("{{{labels}}}") };
        self.write(format_args!("{name}{braced} {value}\n"));
    }

    pub(crate) fn gauge(&mut self, name: &str, help: &str, value: impl Display) {
        self.head(name, "gauge", help);
        self.line(name, "", value);
    }

    fn counter(&mut self, name: &str, help: &str, value: impl Display) {
        self.head(name, "counter", help);
        self.line(name, "", value);
    }

    /// Writes the series of a histogram. `bounds` are the upper bounds of its buckets, except for the last.
    fn buckets(
        &mut self,
        name: &str,
        labels: &str,
        counts: impl Iterator<Item = u64>,
        bounds: impl Iterator<Item = f64>,
        sum: f64,
    ) {
        let (braced, comma) =
            if labels.is_empty() { (String::new(), "") } else { (format!("{{{labels}}}"), ",") };
        let bounds = bounds.map(|bound| bound.to_string()).chain(["+Inf".to_owned()]);
        let mut count = 0;
        for (values, bound) in counts.zip(bounds) {
            count += values;
            self.write(format_args!("{name}_bucket{{{labels}{comma}le=\"{bound}\"}} {count}\n"));
        }
        self.write(format_args!("{name}_sum{braced} {sum}\n{name}_count{braced} {count}\n"));
    }

    fn write(&mut self, text: std::fmt::Arguments<'_>) {
        self.0.write_fmt(text).expect("writing to a string succeeds");
    }
}

fn load(counter: &AtomicU64) -> u64 {
    counter.load(Ordering::Relaxed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::problem::Code;

    fn render(requests: &Requests) -> String {
        let mut page = PageWriter(String::new());
        requests.write(&mut page);
        page.0
    }

    #[test]
    fn a_request_is_counted_with_its_labels_and_bucket() {
        let requests = Requests::new(std::iter::empty());
        let put = method_index(&Method::PUT);
        requests.observe(Route::PAIR, put, StatusCode::OK, Duration::from_micros(100));
        requests.observe(Route::PAIR, put, StatusCode::OK, Duration::from_micros(101));
        requests.observe(Route::PAIR, put, StatusCode::OK, Duration::from_secs(9));
        let page = render(&requests);
        let labels = r#"route="/kv/{key}",method="PUT",status="200""#;
        for line in [
            format!("axon_http_requests_total{{{labels}}} 3\n"),
            format!("axon_http_request_duration_seconds_bucket{{{labels},le=\"0.0001\"}} 1\n"),
            format!("axon_http_request_duration_seconds_bucket{{{labels},le=\"0.00025\"}} 2\n"),
            format!("axon_http_request_duration_seconds_bucket{{{labels},le=\"5\"}} 2\n"),
            format!("axon_http_request_duration_seconds_bucket{{{labels},le=\"+Inf\"}} 3\n"),
            format!("axon_http_request_duration_seconds_sum{{{labels}}} 9.000201\n"),
            format!("axon_http_request_duration_seconds_count{{{labels}}} 3\n"),
        ] {
            assert!(page.contains(&line), "{line} is missing in\n{page}");
        }
    }

    #[test]
    fn series_without_requests_are_omitted() {
        assert!(!render(&Requests::new(std::iter::empty())).contains("status="));
    }

    #[test]
    fn every_status_of_an_error_is_in_the_table() {
        for code in Code::ALL {
            assert!(STATUSES.contains(&code.status().as_u16()), "{code:?}");
        }
    }

    #[test]
    fn unknown_methods_and_routes_are_counted_as_other() {
        assert_eq!(METHODS[method_index(&Method::PATCH)], "other");
        let requests = Requests::new(["/v1/kv", "/livez"].map(str::to_owned).into_iter());
        assert_eq!(requests.route("/nowhere"), Route::OTHER);
        assert_eq!(requests.routes[requests.route("/livez").0], "/livez");
        for (pattern, route) in [
            ("/kv/{key}", Route::PAIR),
            ("/kv", Route::ALL),
            ("/v1/kv/{key}", Route::V1_PAIR),
            ("/v1/kv", Route::V1_RANGE),
            ("/v1/history/{key}", Route::V1_HISTORY),
            ("/v1/txn", Route::V1_TXN),
        ] {
            assert_eq!(requests.route(pattern), route);
        }
    }
}
