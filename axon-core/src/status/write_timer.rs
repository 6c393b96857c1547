//! Measures where writes spend their time, for the metrics and the slow log.
//!
//! A write is in one [`WritePhase`] at a time, so its phases add up to its latency. The leader
//! measures the phases that only it can see, and returns them with the results of a batch.

use crate::admission::Tenant;
use crate::config::Config;
use crate::runtime::histogram::Histogram;
use crate::runtime::trace::Trace;
use crate::runtime::{self, LogRateLimiter, lock};
use serde::{Deserialize, Serialize};
use std::fmt::Display;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;

/// What a write is waiting for.
// Peers send each other the position of a variant, so add new ones at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum WritePhase {
    /// A transaction that keeps conflicting holds an advisory lock on one of the keys.
    AdvisoryLock,
    /// This replica has too much work in flight.
    Admission,
    /// Earlier batches have not finished yet.
    Batch,
    /// There is no leader, or the leader doesn't respond.
    Leader,
    /// The write is traveling to the leader, or its result is traveling back.
    Forward,
    /// A majority of the voters is low on disk space.
    DiskSpace,
    /// The leader delays writes, so that a checkpoint can keep up.
    Throttle,
    /// The leader is syncing its log.
    Sync,
    /// The leader has synced the write, but a majority has not acknowledged it yet.
    Quorum,
    /// The write is committed, and the leader is applying it or earlier writes.
    Apply,
}

impl WritePhase {
    const ALL: [Self; 10] = [
        Self::AdvisoryLock,
        Self::Admission,
        Self::Batch,
        Self::Leader,
        Self::Forward,
        Self::DiskSpace,
        Self::Throttle,
        Self::Sync,
        Self::Quorum,
        Self::Apply,
    ];

    /// Returns the name that metrics and logs use.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::AdvisoryLock => "advisory_lock",
            Self::Admission => "admission",
            Self::Batch => "batch",
            Self::Leader => "leader",
            Self::Forward => "forward",
            Self::DiskSpace => "disk_space",
            Self::Throttle => "throttle",
            Self::Sync => "sync",
            Self::Quorum => "quorum",
            Self::Apply => "apply",
        }
    }
}

type PerPhase<T> = [T; WritePhase::ALL.len()];

/// Where the writes that a replica has received have spent their time, including failed writes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WritePhases {
    writes: u64,
    micros: PerPhase<Histogram>,
}

impl WritePhases {
    /// Returns the number of writes.
    #[must_use]
    pub const fn writes(&self) -> u64 {
        self.writes
    }

    /// Returns a histogram of microseconds for each phase. Not every write enters every phase.
    pub fn histograms(&self) -> impl Iterator<Item = (WritePhase, &Histogram)> {
        WritePhase::ALL.into_iter().zip(&self.micros)
    }
}

#[cfg(feature = "client")]
impl From<&WritePhases> for crate::wire::counters::WriteTimes {
    fn from(phases: &WritePhases) -> Self {
        let mut times = Self { writes: phases.writes, ..Self::default() };
        for (phase, micros) in phases.histograms() {
            let group = match phase {
                WritePhase::AdvisoryLock | WritePhase::Admission | WritePhase::Batch => {
                    &mut times.queue_micros
                }
                WritePhase::DiskSpace | WritePhase::Throttle | WritePhase::Sync => {
                    &mut times.disk_micros
                }
                WritePhase::Leader | WritePhase::Forward | WritePhase::Quorum => {
                    &mut times.quorum_micros
                }
                WritePhase::Apply => &mut times.apply_micros,
            };
            *group += micros.sum();
        }
        times
    }
}

/// Collects the times of one replica's writes.
pub(crate) struct WriteRecorder {
    phases: Mutex<WritePhases>,
    slow_log: SlowLog,
}

impl WriteRecorder {
    pub(crate) fn new(config: Arc<Config>) -> Self {
        Self { phases: Mutex::default(), slow_log: SlowLog::new(config) }
    }

    /// Returns the timer of a new write. It starts when the write enters its first phase.
    pub(crate) fn timer(self: &Arc<Self>, tenant: Tenant) -> Arc<WriteTimer> {
        let trace = Trace::current();
        Arc::new(WriteTimer { recorder: self.clone(), tenant, trace, stopwatch: Mutex::default() })
    }

    pub(crate) fn read(&self) -> WritePhases {
        lock(&self.phases).clone()
    }

    fn record(&self, times: &PerPhase<Duration>) {
        let mut phases = lock(&self.phases);
        phases.writes += 1;
        for (histogram, time) in phases.micros.iter_mut().zip(times) {
            if !time.is_zero() {
                histogram.record(time.as_micros() as u64);
            }
        }
    }
}

/// Times one write, and records it when dropped. The caller shares it with the proposer, so a write
/// whose caller has given up is recorded, too.
pub(crate) struct WriteTimer {
    recorder: Arc<WriteRecorder>,
    tenant: Tenant,
    trace: Option<Trace>,
    stopwatch: Mutex<Stopwatch>,
}

#[derive(Default)]
struct Stopwatch {
    /// The current phase, and when it began.
    current: Option<(WritePhase, Instant)>,
    times: PerPhase<Duration>,
}

impl Stopwatch {
    fn stop(&mut self, now: Instant) {
        if let Some((phase, since)) = self.current.take() {
            self.times[phase as usize] += now - since;
        }
    }
}

impl WriteTimer {
    /// Ends the current phase, and begins `phase`.
    pub(crate) fn enter(&self, phase: WritePhase, now: Instant) {
        let mut stopwatch = lock(&self.stopwatch);
        stopwatch.stop(now);
        stopwatch.current = Some((phase, now));
    }

    /// Ends the current phase, and moves the parts of it that the leader has `measured` to their
    /// own phases.
    pub(crate) fn end_attempt(&self, measured: &[(WritePhase, Duration)], now: Instant) {
        let stopwatch = &mut *lock(&self.stopwatch);
        let Some((_, since)) = &mut stopwatch.current else { return };

        for &(phase, time) in measured {
            // The leader's clock may run faster than this one.
            let time = time.min(now - *since);
            stopwatch.times[phase as usize] += time;
            *since += time;
        }
        stopwatch.stop(now);
    }

    /// Forgets all times, because the command only reads.
    pub(crate) fn discard(&self) {
        *lock(&self.stopwatch) = Stopwatch::default();
    }
}

impl Drop for WriteTimer {
    fn drop(&mut self) {
        let mut stopwatch = lock(&self.stopwatch);
        stopwatch.stop(runtime::now());

        // The write has not entered any phase, or its times were discarded.
        if stopwatch.times.iter().all(Duration::is_zero) {
            return;
        }

        self.recorder.record(&stopwatch.times);
        self.recorder.slow_log.log_write(&self.tenant, self.trace.as_ref(), &stopwatch.times);
    }
}

/// Logs the writes that take longer than [`Config::slow_request`].
pub(crate) struct SlowLog {
    config: Arc<Config>,
    limiter: LogRateLimiter<WritePhase>,
}

impl SlowLog {
    pub(crate) fn new(config: Arc<Config>) -> Self {
        Self { config, limiter: LogRateLimiter::default() }
    }

    /// Logs a batch that the replica `from` has forwarded, if it was slow. That replica may have
    /// stopped waiting for the reply, and then doesn't know the cause.
    pub(crate) fn log_forwarded(&self, from: &str, phases: &[(WritePhase, Duration)]) {
        let mut times = PerPhase::<Duration>::default();
        for &(phase, time) in phases {
            times[phase as usize] += time;
        }
        self.log_write(&from, None, &times);
    }

    fn log_write(&self, client: &dyn Display, trace: Option<&Trace>, times: &PerPhase<Duration>) {
        let total: Duration = times.iter().sum();
        if total < self.config.slow_request {
            return;
        }

        let longest = WritePhase::ALL.into_iter().max_by_key(|phase| times[*phase as usize]);
        let cause = longest.expect("there are phases");
        let Some(omitted) = self.limiter.allow(cause) else { return };

        let mut phases = Vec::new();
        for (phase, time) in WritePhase::ALL.into_iter().zip(times) {
            if time.as_millis() > 0 {
                phases.push(format!("{} {} ms", phase.as_str(), time.as_millis()));
            }
        }

        tracing::warn!(
            target: "axon_slow",
            node = self.config.name,
            %client,
            millis = total.as_millis() as u64,
            cause = cause.as_str(),
            phases = phases.join(", "),
            request_id = trace.map(Trace::as_str),
            omitted,
            "slow write"
        );
    }
}
