//! The tasks that end with a replica.

use super::{FaultLatch, Supervisor, lock};
use futures_util::future::BoxFuture;
use std::sync::{Arc, Mutex};
use tokio::task::JoinHandle;

/// Spawns tasks, and stops all of them together. Cheap to clone.
#[derive(Clone)]
pub(crate) struct TaskSet {
    faults: FaultLatch,
    /// `None` once the set is stopped.
    running: Arc<Mutex<Option<Vec<JoinHandle<()>>>>>,
}

impl TaskSet {
    /// Creates an empty set. The panic of a task is reported to `faults`.
    pub(crate) fn new(faults: FaultLatch) -> Self {
        Self { faults, running: Arc::new(Mutex::new(Some(Vec::new()))) }
    }

    /// Spawns `task`, or drops it if the set is stopped. `name` appears in its logs and panics.
    pub(crate) fn spawn(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        if let Some(running) = &mut *lock(&self.running) {
            running.retain(|task| !task.is_finished());
            running.push(Supervisor::new(name, self.faults.clone()).spawn(Box::pin(task)));
        }
    }

    /// Gives `future` a name like that of a spawned task, for a caller that runs it itself.
    pub(crate) fn named<'a, T: 'a>(
        &self,
        name: &'static str,
        future: impl Future<Output = T> + Send + 'a,
    ) -> BoxFuture<'a, T> {
        Box::pin(Supervisor::new(name, self.faults.clone()).run(Box::pin(future)))
    }

    /// Aborts all tasks, and waits until they have ended.
    pub(crate) async fn stop(&self) {
        let running = lock(&self.running).take().unwrap_or_default();
        running.iter().for_each(JoinHandle::abort);

        for task in running {
            let _ = task.await;
        }
    }
}
