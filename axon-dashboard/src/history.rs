//! The files that keep the incidents, metrics and availability of a monitor across restarts.

use crate::files::{create_private_directory, replace_file};
use crate::incidents::{Incidents, LastRun};
use crate::metrics::history::{self, MetricsHistory, Saved};
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::Instant;

const INCIDENTS_FILE: &str = "incidents.json";
const METRICS_FILE: &str = "metrics.json";
const AVAILABILITY_FILE: &str = "availability.json";
const LAST_RUN_FILE: &str = "last-run.json";

/// How often the metrics are saved.
const METRICS_INTERVAL: Duration = Duration::from_mins(5);
/// How often the availability is saved. After a crash of all nodes, the outage seems to have begun
/// up to this much earlier.
const AVAILABILITY_INTERVAL: Duration = Duration::from_secs(3);

/// The files of a monitor, and how up to date they are.
pub(crate) struct HistoryFiles {
    /// `None`: nothing is written.
    directory: Option<PathBuf>,
    /// The revision of the incidents that were last written, or tried to.
    incidents_revision: u64,
    /// Whether that has failed. They are then tried again together with the availability.
    are_incidents_unsaved: bool,
    metrics_saved: Instant,
    availability_saved: Instant,
    is_closed: bool,
}

/// The contents of the files that are out of date.
pub(crate) struct Due {
    incidents: Option<Vec<u8>>,
    metrics: Option<Saved>,
    availability: Vec<u8>,
    last_run: LastRun,
}

/// What an earlier run has saved.
pub(crate) struct SavedHistory {
    pub(crate) history: HistoryFiles,
    pub(crate) incidents: Incidents,
    pub(crate) metrics: MetricsHistory,
}

impl HistoryFiles {
    /// Reads the files in `directory`. One that is missing or damaged counts as empty. Blocks.
    pub(crate) fn load(directory: Option<PathBuf>, now: u64) -> SavedHistory {
        // The directory is created only here: a later write must not bring back a data directory
        // that was deleted. If creating it fails, the writes report that.
        if let Some(directory) = &directory {
            create_private_directory(directory).ok();
        }

        let path = |name| directory.as_ref().map(|directory| directory.join(name));
        let availability = read(path(AVAILABILITY_FILE));
        let last_run = read(path(LAST_RUN_FILE));
        let incidents = Incidents::new(read(path(INCIDENTS_FILE)), availability, &last_run, now);
        let metrics = MetricsHistory::load(path(METRICS_FILE).as_deref());

        let history = Self {
            directory,
            incidents_revision: incidents.revision(),
            are_incidents_unsaved: false,
            metrics_saved: Instant::now(),
            availability_saved: Instant::now(),
            is_closed: false,
        };
        SavedHistory { history, incidents, metrics }
    }

    /// Returns what the caller must [`write`](Self::write) now, if anything, and counts it as
    /// saved.
    pub(crate) fn take_due(
        &mut self,
        incidents: &Incidents,
        metrics: &Mutex<MetricsHistory>,
    ) -> Option<Due> {
        let has_changed = self.incidents_revision != incidents.revision();
        let is_due = has_changed || self.availability_saved.elapsed() >= AVAILABILITY_INTERVAL;
        let is_writable = !self.is_closed && self.directory.is_some();
        if !is_due || !is_writable {
            return None;
        }

        self.incidents_revision = incidents.revision();
        self.availability_saved = Instant::now();

        let has_metrics = self.metrics_saved.elapsed() >= METRICS_INTERVAL;
        if has_metrics {
            self.metrics_saved = Instant::now();
        }

        let has_incidents = has_changed || self.are_incidents_unsaved;
        Some(Due {
            incidents: has_incidents.then(|| encode(incidents.shared())),
            metrics: has_metrics.then(|| metrics.lock().saved()),
            availability: encode(&incidents.availability),
            last_run: incidents.last_run(false),
        })
    }

    /// Returns the final contents of the files, at a planned stop.
    pub(crate) fn close(&mut self, incidents: &Incidents, metrics: &Mutex<MetricsHistory>) -> Due {
        self.is_closed = true;
        Due {
            incidents: Some(encode(incidents.shared())),
            metrics: Some(metrics.lock().saved()),
            availability: encode(&incidents.availability),
            last_run: incidents.last_run(true),
        }
    }

    /// Writes the files, and logs if that fails. Blocks.
    pub(crate) fn write(&mut self, due: &Due) {
        let Some(directory) = &self.directory else { return };
        let written = write_files(directory, due);

        let is_retry = self.are_incidents_unsaved;
        self.are_incidents_unsaved = due.incidents.is_some() && written.is_err();
        let Err(error) = written else { return };

        // A retry, or the availability alone, would repeat the warning every few seconds.
        let has_new_incidents = due.incidents.is_some() && !is_retry;
        if has_new_incidents || due.metrics.is_some() {
            tracing::warn!(%error, "cannot save the dashboard's history in {}", directory.display());
        }
    }
}

fn write_files(directory: &Path, due: &Due) -> io::Result<()> {
    if let Some(incidents) = &due.incidents {
        replace_file(&directory.join(INCIDENTS_FILE), incidents)?;
    }
    if let Some(metrics) = &due.metrics {
        history::save(&directory.join(METRICS_FILE), metrics)?;
    }

    // These files are written too often to sync them. Losing them only hides or shortens an
    // incident that is over.
    std::fs::write(directory.join(LAST_RUN_FILE), encode(&due.last_run))?;
    std::fs::write(directory.join(AVAILABILITY_FILE), &due.availability)
}

fn read<T: DeserializeOwned + Default>(path: Option<PathBuf>) -> T {
    let bytes = path.and_then(|path| std::fs::read(path).ok());
    bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("API types serialize to JSON")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::wire::{Alert, Incident, Severity, Webhook, WebhookFormat};

    #[tokio::test(start_paused = true)]
    async fn incidents_that_could_not_be_saved_are_saved_later() {
        let parent = tempfile::tempdir().unwrap();
        let directory = parent.path().join("dashboard");
        let SavedHistory { mut history, metrics, .. } =
            HistoryFiles::load(Some(directory.clone()), 0);
        let metrics = Mutex::new(metrics);

        // These have another revision than those that were loaded.
        let incidents = HistoryFiles::load(None, 1).incidents;
        std::fs::remove_dir(&directory).unwrap();
        let due = history.take_due(&incidents, &metrics).unwrap();
        history.write(&due);
        assert!(history.take_due(&incidents, &metrics).is_none(), "it retries without a pause");

        std::fs::create_dir(&directory).unwrap();
        tokio::time::advance(AVAILABILITY_INTERVAL).await;
        let due = history.take_due(&incidents, &metrics).unwrap();
        history.write(&due);
        assert!(directory.join(INCIDENTS_FILE).exists());
    }

    /// A file that can't be parsed counts as empty, so a format change would silently stop alerts.
    #[test]
    fn the_webhook_and_incidents_from_the_first_release_are_loaded() {
        let directory = tempfile::tempdir().unwrap();
        let saved = include_str!("../tests/fixtures/incidents.json");
        std::fs::write(directory.path().join("incidents.json"), saved).unwrap();
        let loaded = HistoryFiles::load(Some(directory.path().to_owned()), 0).incidents;

        let webhook = Webhook {
            url: "https://alerts.example/axon".into(),
            format: WebhookFormat::Slack,
            headers: [("X-Team".to_owned(), "storage".to_owned())].into(),
        };
        assert_eq!(loaded.shared().settings.webhook, Some(webhook));
        assert_eq!(loaded.shared().settings_time, 1_000);

        let incident = Incident {
            id: 1,
            severity: Severity::Warning,
            node: Some("node2".into()),
            ended: Some(9_000),
            cause: "node2 is unreachable".into(),
            failed_requests: Some(3),
            next_step: Some("Restart node2.".into()),
            alerted: Some(Alert::Resolved),
            ..Incident::new("member_unreachable", 2_000)
        };
        assert_eq!(loaded.shared().incidents, [incident]);
    }
}
