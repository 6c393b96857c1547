//! Parses the metrics page. The launcher uses it to chart the requests of each node.

use crate::service::metrics::{DURATIONS, KEY_ROUTES, LOG_BYTES};
use std::collections::BTreeMap;

/// The key requests of a node since its start, and the size of its log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Counters {
    /// Reads with a status below 500.
    pub reads: Latencies,
    /// Acknowledged writes.
    pub writes: Latencies,
    /// Requests that failed with a 5xx status.
    pub errors: Latencies,
    /// Size of the log on disk.
    pub log_bytes: Option<u64>,
}

/// A cumulative histogram: the number of requests up to each bound, in microseconds.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Latencies(BTreeMap<u64, u64>);

/// The bound of the last bucket.
const UNBOUNDED: u64 = u64::MAX;

impl Counters {
    /// Parses a page; ignores unknown lines.
    #[must_use]
    pub fn parse(page: &str) -> Self {
        let mut counters = Self::default();
        for line in page.lines() {
            let Some((series, value)) = line.rsplit_once(' ') else { continue };
            let Ok(value) = value.parse::<u64>() else { continue };
            let (name, labels) = series.split_once('{').unwrap_or((series, ""));
            if name == LOG_BYTES {
                counters.log_bytes = Some(value);
            } else if name.strip_suffix("_bucket") == Some(DURATIONS)
                && let (Some(latencies), Some(bound)) = (counters.class(labels), bound(labels))
            {
                *latencies.0.entry(bound).or_default() += value;
            }
        }
        counters
    }

    fn class(&mut self, labels: &str) -> Option<&mut Latencies> {
        let route = label(labels, "route")?;
        let status: u16 = label(labels, "status")?.parse().ok()?;
        let reads = matches!(label(labels, "method")?, "GET" | "HEAD");
        match status {
            _ if !KEY_ROUTES.contains(&route) => None,
            500.. => Some(&mut self.errors),
            _ if reads => Some(&mut self.reads),
            200..300 => Some(&mut self.writes),
            _ => None,
        }
    }
}

impl Latencies {
    /// Returns the number of requests.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.0.get(&UNBOUNDED).copied().unwrap_or_default()
    }

    /// Returns the requests since `before`, or all if the node was restarted in between.
    #[must_use]
    pub fn since(&self, before: &Self) -> Self {
        let then = |bound: &u64| before.0.get(bound).copied().unwrap_or_default();
        if self.0.iter().any(|(bound, count)| *count < then(bound)) {
            return self.clone();
        }
        Self(self.0.iter().map(|(bound, count)| (*bound, count - then(bound))).collect())
    }

    /// Adds the requests of another node.
    pub fn add(&mut self, other: &Self) {
        for (bound, count) in &other.0 {
            *self.0.entry(*bound).or_default() += count;
        }
    }

    /// Returns the quantile `share` in milliseconds, interpolated within its bucket. In the last bucket,
    /// which has no upper bound, it is the lower bound.
    #[must_use]
    pub fn quantile(&self, share: f64) -> Option<f64> {
        let total = Some(self.count()).filter(|total| *total > 0)?;
        let rank = share * total as f64;
        let (mut lower, mut below) = (0, 0);
        for (bound, count) in &self.0 {
            if *count as f64 >= rank {
                if *bound == UNBOUNDED {
                    break;
                }
                let inside = (rank - below as f64) / (count - below).max(1) as f64;
                return Some((lower as f64 + inside * (bound - lower) as f64) / 1e3);
            }
            (lower, below) = (*bound, *count);
        }
        Some(lower as f64 / 1e3)
    }
}

fn label<'a>(labels: &'a str, name: &str) -> Option<&'a str> {
    // Values are routes, methods and numbers: nothing is escaped.
    let (_, rest) = labels.split_once(&format!("{name}=\""))?;
    rest.split_once('"').map(|(value, _)| value)
}

fn bound(labels: &str) -> Option<u64> {
    match label(labels, "le")? {
        "+Inf" => Some(UNBOUNDED),
        seconds => Some((seconds.parse::<f64>().ok()? * 1e6).round() as u64),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::service::metrics::{PageWriter, Requests, Route, method_index};
    use axum::http::{Method, StatusCode};
    use std::time::Duration;

    #[test]
    fn requests_are_counted_as_reads_writes_or_errors() {
        let requests = Requests::new(std::iter::empty());
        for (route, method, status, count) in [
            (Route::PAIR, Method::GET, StatusCode::NOT_FOUND, 3),
            (Route::V1_PAIR, Method::PUT, StatusCode::CREATED, 4),
            (Route::PAIR, Method::PUT, StatusCode::SERVICE_UNAVAILABLE, 2),
            (Route::PAIR, Method::PUT, StatusCode::BAD_REQUEST, 5),
            (Route::OTHER, Method::GET, StatusCode::OK, 7),
        ] {
            for _ in 0..count {
                requests.observe(route, method_index(&method), status, Duration::from_millis(2));
            }
        }
        let mut page = PageWriter(String::new());
        requests.write(&mut page);
        page.gauge(LOG_BYTES, "", 8);
        let counters = Counters::parse(&page.0);
        let counts = [&counters.reads, &counters.writes, &counters.errors].map(Latencies::count);
        assert_eq!((counts, counters.log_bytes), ([3, 4, 2], Some(8)));
        assert_eq!(counters.writes.quantile(0.5), Some(1.75));
        assert_eq!(Counters::parse("invalid\n{} 1\naxon_log_disk_bytes NaN"), Counters::default());
    }

    #[test]
    fn a_quantile_beyond_the_last_bound_is_that_bound() {
        let times = Latencies(BTreeMap::from([(1_000, 1), (5_000_000, 2), (UNBOUNDED, 100)]));
        assert_eq!(times.quantile(0.99), Some(5_000.0));
        assert_eq!(times.quantile(0.01), Some(1.0));
        assert_eq!(Latencies::default().quantile(0.5), None);
    }
}
