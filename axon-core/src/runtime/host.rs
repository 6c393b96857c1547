//! The runtime of the service that calls Axon, and whether it still runs tasks.
//!
//! Axon has threads of its own, so it goes on while the service hangs. It finds that out with a
//! probe: an empty task on the service's runtime. A probe has no timer, so it also works if that
//! runtime has none, or has paused its clock.
//!
//! A probe waits behind all tasks that were spawned before it. So it also succeeds once the runtime
//! has finished any other work: a long queue is no stall.

use super::{lock, now, simulation, spawn};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::time::Instant;

/// How often a probe that is still queued looks for other progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(50);

/// The tokio runtime of a caller. Without one, every probe succeeds at once.
#[derive(Debug, Clone, Default)]
pub(crate) struct HostRuntime(Option<Handle>);

/// The runtime has shut down.
#[derive(Debug)]
pub(crate) struct HostGone;

impl HostRuntime {
    /// Returns the runtime of this thread. Call it before entering Axon's own runtime.
    pub(crate) fn current() -> Self {
        // All nodes of a simulation share one runtime, which cannot hang.
        Self(if simulation::active() { None } else { Handle::try_current().ok() })
    }

    /// Like [`current`](Self::current), unless that runtime has no threads of its own. Such a
    /// runtime stands still between two calls of its `block_on`, and that is no fault.
    pub(crate) fn current_with_workers() -> Self {
        let Self(handle) = Self::current();
        Self(handle.filter(|handle| handle.runtime_flavor() == RuntimeFlavor::MultiThread))
    }

    /// Waits until the runtime makes progress. Until then, the wait counts among `probes`.
    pub(crate) async fn probe(&self, probes: &PendingProbes) -> Result<(), HostGone> {
        let Self(Some(handle)) = self else { return Ok(()) };

        let _pending = probes.add(now());
        until_progress(handle).await
    }

    /// Keeps a stall that began at `since` among `probes` until it ends, although nobody waits for
    /// the runtime any more.
    pub(crate) fn record_stall(&self, probes: &PendingProbes, since: Instant) {
        let Self(Some(handle)) = self.clone() else { return };

        let pending = probes.add(since);
        spawn(async move {
            let _ = until_progress(&handle).await;
            drop(pending);
        });
    }
}

async fn until_progress(runtime: &Handle) -> Result<(), HostGone> {
    let mut before = Activity::of(runtime);
    let mut task = runtime.spawn(async {});
    loop {
        if let Ok(ran) = tokio::time::timeout(PROGRESS_INTERVAL, &mut task).await {
            return ran.map_err(|_| HostGone);
        }

        let after = Activity::of(runtime);
        if after.busy > before.busy || after.tasks < before.tasks {
            return Ok(());
        }
        before = after;
    }
}

/// The figures of a runtime that only its workers can improve, and only between two tasks.
struct Activity {
    /// How long the workers have been busy. Each publishes that after about 60 polls.
    busy: Duration,
    /// The tasks that have not finished.
    tasks: usize,
}

impl Activity {
    fn of(runtime: &Handle) -> Self {
        let metrics = runtime.metrics();
        let workers = 0..metrics.num_workers();
        let busy = workers.map(|worker| metrics.worker_total_busy_duration(worker)).sum();
        Self { busy, tasks: metrics.num_alive_tasks() }
    }
}

/// The probes that have not run yet. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct PendingProbes(Arc<Mutex<ProbeTimes>>);

#[derive(Default)]
struct ProbeTimes {
    next_id: u64,
    /// When each probe was spawned.
    spawned_at: BTreeMap<u64, Instant>,
}

impl PendingProbes {
    /// Returns how long the oldest probe has waited.
    pub(crate) fn longest_wait(&self) -> Duration {
        lock(&self.0).spawned_at.values().min().map_or(Duration::ZERO, Instant::elapsed)
    }

    fn add(&self, spawned_at: Instant) -> PendingProbe {
        let mut times = lock(&self.0);
        let id = times.next_id;
        times.next_id += 1;
        times.spawned_at.insert(id, spawned_at);
        PendingProbe { probes: self.clone(), id }
    }
}

/// An entry of [`PendingProbes`], until it is dropped.
struct PendingProbe {
    probes: PendingProbes,
    id: u64,
}

impl Drop for PendingProbe {
    fn drop(&mut self) {
        lock(&self.probes.0).spawned_at.remove(&self.id);
    }
}
