//! Writes the history of a monitor to disk, on a blocking thread.

use super::Monitor;
use crate::incidents::Incidents;

impl Monitor {
    /// Writes the files that are out of date in the background, unless a write is in progress.
    pub(super) fn save_history(&self, incidents: &Incidents) {
        if let Ok(mut history) = self.history.clone().try_lock_owned()
            && let Some(due) = history.take_due(incidents, &self.metrics)
        {
            tokio::task::spawn_blocking(move || history.write(&due));
        }
    }

    /// Waits for a write that is in progress, and then writes all files for the last time.
    pub(super) async fn save_final_history(&self) {
        let mut history = self.history.clone().lock_owned().await;
        let due = history.close(&self.incidents.lock(), &self.metrics);

        let events = self.events.clone();
        let writing = tokio::task::spawn_blocking(move || {
            history.write(&due);
            events.flush();
        });
        writing.await.ok();
    }
}
