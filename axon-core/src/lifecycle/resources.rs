//! The data directories and addresses of the replicas in this process.
//!
//! A replica whose last handle is dropped, or whose `shutdown` is cancelled, stops in the
//! background. The next start with its directory or address waits until it has stopped.

use crate::config::Config;
use crate::runtime::simulation;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::watch;

static IN_USE: LazyLock<watch::Sender<Vec<InUse>>> = LazyLock::new(watch::Sender::default);
static LAST_ID: AtomicU64 = AtomicU64::new(0);

/// The entry of one [`Resources`] in [`IN_USE`].
struct InUse {
    id: u64,
    names: Vec<String>,
    is_stopping: bool,
}

/// The resources of one replica, from its start until this is dropped.
pub(crate) struct Resources {
    id: u64,
    names: Vec<String>,
}

impl Resources {
    /// Registers the data directory for a short operation, which a start has to wait for.
    pub(crate) fn for_short_operation(config: &Config) -> Self {
        let listens = false;
        let resources = Self::new(config, listens);
        mark_stopping(resources.id);
        resources
    }

    /// Registers the data directory, and the address if the replica `listens` on it itself.
    pub(crate) fn new(config: &Config, listens: bool) -> Self {
        let mut names = Vec::new();
        if let Some(path) = &config.data_dir {
            names.push(path.display().to_string());
        }

        // Port 0 is an ephemeral port, which never conflicts.
        if listens
            && let Some(address) = &config.listen
            && !address.ends_with(":0")
        {
            names.push(address.clone());
        }

        let id = LAST_ID.fetch_add(1, Ordering::Relaxed);
        let in_use = InUse { id, names: names.clone(), is_stopping: false };
        IN_USE.send_modify(|all| all.push(in_use));
        Self { id, names }
    }

    pub(crate) fn id(&self) -> u64 {
        self.id
    }

    /// Waits while an earlier replica that is stopping still holds one of these resources.
    pub(crate) async fn wait_until_free(&self) {
        // Other simulations run in this process, and must not wake this one.
        if simulation::active() {
            return;
        }

        let must_wait_for = |other: &InUse| {
            let overlaps = other.names.iter().any(|name| self.names.contains(name));
            overlaps && other.id < self.id && other.is_stopping
        };
        // The sender is a static: it is never closed.
        let _ = IN_USE.subscribe().wait_for(|all| !all.iter().any(must_wait_for)).await;
    }
}

impl Drop for Resources {
    fn drop(&mut self) {
        IN_USE.send_modify(|all| all.retain(|entry| entry.id != self.id));
    }
}

/// Announces that the owner of these resources stops, so that later starts wait for them.
pub(crate) fn mark_stopping(id: u64) {
    IN_USE.send_modify(|all| {
        if let Some(entry) = all.iter_mut().find(|entry| entry.id == id) {
            entry.is_stopping = true;
        }
    });
}
