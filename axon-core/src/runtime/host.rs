//! The runtime of the service that calls Axon, and whether it still runs tasks.
//!
//! Axon has threads of its own, so it goes on while the service hangs. It finds that out with a
//! probe: an empty task on the service's runtime. A probe has no timer, so it also works if that
//! runtime has none, or has paused its clock.

use super::{lock, now, simulation};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::time::Instant;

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

    /// Waits until the runtime has run a new task. Until then, that task counts among `probes`, even
    /// if this future is dropped.
    pub(crate) async fn probe(&self, probes: &PendingProbes) -> Result<(), HostGone> {
        let Self(Some(handle)) = self else { return Ok(()) };

        let pending = probes.add();
        handle.spawn(async move { drop(pending) }).await.map_err(|_| HostGone)
    }
}

/// The probes that have not run yet. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct PendingProbes(Arc<Mutex<ProbeTimes>>);

#[derive(Default)]
struct ProbeTimes {
    next_id: u64,
    /// When each probe was spawned. The lowest id is the oldest.
    spawned_at: BTreeMap<u64, Instant>,
}

impl PendingProbes {
    /// Returns how long the oldest probe has waited.
    pub(crate) fn longest_wait(&self) -> Duration {
        lock(&self.0).spawned_at.values().next().map_or(Duration::ZERO, Instant::elapsed)
    }

    fn add(&self) -> PendingProbe {
        let mut times = lock(&self.0);
        let id = times.next_id;
        times.next_id += 1;
        times.spawned_at.insert(id, now());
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
