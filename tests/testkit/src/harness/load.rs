//! Calls at a steady rate, and their latencies.
//!
//! The load is an open loop: a call begins when it is due, whether or not earlier ones have ended.
//! Its latency counts from that moment, so a stall shows in every call that it delays. With
//! [`IN_FLIGHT_MAX`] calls in flight the next one waits, and that wait is part of its latency.

use super::Check;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::task::{JoinError, JoinHandle, JoinSet};

const IN_FLIGHT_MAX: usize = 512;

/// A task that makes calls at a steady rate, until [`end`](Self::end) is called or a call fails.
pub struct SteadyLoad {
    stop: Arc<AtomicBool>,
    calls: JoinHandle<Check<u64>>,
    begun: Instant,
}

impl SteadyLoad {
    /// Makes `rate` calls a second. `call` receives the call's number and when it is due.
    pub fn start<F, C>(rate: u32, call: F) -> Self
    where
        F: Fn(u64, Instant) -> C + Send + 'static,
        C: Future<Output = Check> + Send + 'static,
    {
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let begun = Instant::now();

        let calls = tokio::spawn(async move {
            let mut calls = JoinSet::new();
            let mut number = 0;
            while !stopped.load(Ordering::Relaxed) {
                let due = begun + Duration::from_secs(number) / rate;
                tokio::time::sleep_until(due.into()).await;

                // Collects the calls that have ended, and waits for one if too many are in flight.
                while calls.len() >= IN_FLIGHT_MAX {
                    outcome(calls.join_next().await.expect("calls are in flight"))?;
                }
                while let Some(ended) = calls.try_join_next() {
                    outcome(ended)?;
                }

                calls.spawn(call(number, due));
                number += 1;
            }

            while let Some(ended) = calls.join_next().await {
                outcome(ended)?;
            }
            Ok(number)
        });
        Self { stop, calls, begun }
    }

    /// Stops, and waits for the calls in flight. Returns the achieved rate in calls a second, or
    /// the error of the first call that failed.
    pub async fn end(self) -> Check<f64> {
        self.stop.store(true, Ordering::Relaxed);
        let seconds = self.begun.elapsed().as_secs_f64();
        let calls = self.calls.await.map_err(|error| format!("a load panicked: {error}"))??;
        Ok(calls as f64 / seconds)
    }

    /// Returns whether a call has failed.
    pub fn has_failed(&self) -> bool {
        self.calls.is_finished()
    }
}

/// Returns the result of a call's task. A panic becomes an error.
fn outcome(ended: Result<Check, JoinError>) -> Check {
    ended.map_err(|error| format!("a call panicked: {error}"))?
}

/// The latencies of calls.
#[derive(Debug, Clone, Default)]
pub struct Latencies {
    micros: Vec<u32>,
}

impl Latencies {
    pub fn record(&mut self, latency: Duration) {
        self.micros.push(u32::try_from(latency.as_micros()).unwrap_or(u32::MAX));
    }

    /// Returns the quantile `share`, from 0 to 1, in milliseconds, or 0 if there were no calls.
    pub fn at(&mut self, share: f64) -> f64 {
        self.micros.sort_unstable();
        let index = (self.micros.len().saturating_sub(1) as f64 * share) as usize;
        f64::from(self.micros.get(index).copied().unwrap_or(0)) / 1e3
    }

    /// Returns the number of calls.
    pub fn count(&self) -> usize {
        self.micros.len()
    }

    /// Formats count, p50, p99 and maximum.
    pub fn summary(&mut self) -> String {
        let count = self.count();
        let p50 = self.at(0.5);
        let p99 = self.at(0.99);
        let max = self.at(1.0);
        format!("{count} calls, p50 {p50:.1} ms, p99 {p99:.1} ms, max {max:.1} ms")
    }
}
