//! Alerts: the thresholds of incidents, and the webhook that is notified of incidents.
//!
//! * A message is sent when an incident begins and when it ends, in order, with retries for about a minute.
//! * At most [`QUEUE_MAX`] messages wait; while the webhook is down, further ones are dropped with a warning.
//! * The settings survive the launcher.

use crate::data_dir::files::replace_file;
use crate::error::root_cause;
use crate::wire::{AlertSettings, Incident};
use hyper::{Request, Uri, header};
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use parking_lot::{Mutex, MutexGuard};
use serde_json::json;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// Messages that wait for the webhook.
const QUEUE_MAX: usize = 64;

/// How long the webhook may take to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The back-off between attempts to send a message.
const RETRY_AFTER: [Duration; 4] = [
    Duration::from_secs(1),
    Duration::from_secs(4),
    Duration::from_secs(15),
    Duration::from_secs(40),
];

/// The longest address of a webhook.
const URL_BYTES_MAX: usize = 2_048;

impl Default for AlertSettings {
    fn default() -> Self {
        Self { webhook: None, lag_entries: 1_000, sync_p99_ms: 500, redundancy_minutes: 5 }
    }
}

impl AlertSettings {
    /// Checks settings of a client.
    pub fn check(&self) -> Result<(), String> {
        let Some(url) = &self.webhook else { return Ok(()) };
        if url.len() > URL_BYTES_MAX {
            return Err(format!("the webhook URL is longer than {URL_BYTES_MAX} bytes"));
        }
        parse_url(url).map(drop)
    }
}

fn parse_url(url: &str) -> Result<Uri, String> {
    let uri: Uri = url.parse().map_err(|error| format!("the webhook is not a URL: {error}"))?;
    if uri.scheme_str() == Some("http") {
        return Ok(uri);
    }
    Err("the webhook must begin with http://, such as http://127.0.0.1:9093/hook; for https, use a \
         relay on this machine"
        .to_owned())
}

/// The settings, and the messages that wait.
#[derive(Debug)]
pub struct Alerts {
    path: PathBuf,
    settings: Mutex<AlertSettings>,
    queue: mpsc::Sender<String>,
    waiting: tokio::sync::Mutex<mpsc::Receiver<String>>,
}

impl Alerts {
    /// Loads the settings; the default if there are none.
    pub fn open(path: PathBuf) -> Self {
        let bytes = std::fs::read(&path).unwrap_or_default();
        let settings = serde_json::from_slice(&bytes).unwrap_or_default();
        let (queue, waiting) = mpsc::channel(QUEUE_MAX);
        Self { path, settings: Mutex::new(settings), queue, waiting: waiting.into() }
    }

    pub fn settings(&self) -> AlertSettings {
        self.lock().clone()
    }

    /// Replaces the settings, also on disk. May block.
    /// Fails if the file cannot be written; then the settings stay.
    pub fn replace(&self, settings: AlertSettings) -> std::io::Result<()> {
        // Locked to the end: the file must have the same settings.
        let mut current = self.lock();
        let bytes = serde_json::to_vec(&settings).expect("API types serialize to JSON");
        replace_file(&self.path, &bytes)?;
        *current = settings;
        Ok(())
    }

    /// Queues a message about an incident that has begun or ended.
    pub fn notify(&self, incident: &Incident) {
        if self.lock().webhook.is_some() && self.queue.try_send(message(incident)).is_err() {
            tracing::warn!(incident = incident.id, "alert dropped: the webhook queue is full");
        }
    }

    /// Sends the messages as they are queued.
    pub async fn run(self: Arc<Self>) {
        let mut waiting = self.waiting.lock().await;
        while let Some(body) = waiting.recv().await {
            let mut pauses = RETRY_AFTER.into_iter();
            // The settings may be corrected meanwhile.
            while let Some(url) = self.settings().webhook {
                let Err(error) = post(&url, &body).await else { break };
                let Some(pause) = pauses.next() else {
                    tracing::warn!(%error, "cannot deliver an alert to the webhook");
                    break;
                };
                tokio::time::sleep(pause).await;
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, AlertSettings> {
        self.settings.lock()
    }
}

/// Returns the message about an incident. Chat services show `text`.
fn message(incident: &Incident) -> String {
    let causes = incident.causes.join("; ");
    let text = match (incident.ended, &incident.next_step) {
        (Some(ended), _) => {
            let seconds = (ended - incident.started) / 1_000;
            format!("Resolved after {seconds} s: {causes}")
        }
        (None, Some(next)) => format!("{causes}. Next: {next}"),
        (None, None) => causes,
    };
    json!({ "text": format!("Axon: {text}"), "incident": incident }).to_string()
}

/// Posts JSON to a webhook. Fails unless the response has a 2xx status.
pub async fn post(url: &str, body: &str) -> Result<(), String> {
    let request = Request::post(parse_url(url)?)
        .header(header::CONTENT_TYPE, "application/json")
        .header(header::CONNECTION, "close")
        .body(body.to_owned())
        .map_err(|error| error.to_string())?;
    let sent = Client::builder(TokioExecutor::new()).build_http().request(request);
    match tokio::time::timeout(RESPONSE_TIMEOUT, sent).await {
        Ok(Ok(response)) if response.status().is_success() => Ok(()),
        Ok(Ok(response)) => Err(format!("the webhook returned {}", response.status())),
        Ok(Err(error)) => Err(root_cause(&error)),
        Err(_) => Err(format!("no response within {RESPONSE_TIMEOUT:?}")),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::wire::Severity;
    use axum::Router;
    use axum::routing::post as route;
    use std::sync::atomic::{AtomicBool, Ordering};

    fn incident(ended: Option<u64>) -> Incident {
        Incident {
            id: 7,
            kind: "outage".to_owned(),
            severity: Severity::Error,
            node: None,
            started: 1_000,
            ended,
            causes: vec!["node2: was killed".to_owned()],
            failed_requests: 0,
            next_step: Some("Read its log".to_owned()),
            acknowledged_by: None,
        }
    }

    #[tokio::test]
    async fn a_webhook_receives_the_beginning_and_the_end_and_again_after_a_failure() {
        let (heard, mut received) = mpsc::channel(9);
        let is_up = Arc::new(AtomicBool::new(false));
        let hook = move |body: String| async move {
            heard.send(body).await.unwrap();
            let was_up = is_up.swap(true, Ordering::Relaxed);
            if was_up { axum::http::StatusCode::OK } else { axum::http::StatusCode::BAD_GATEWAY }
        };
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let app = Router::new().route("/hook", route(hook));
        tokio::spawn(async move { axum::serve(listener, app).await });

        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("alerts.json");
        let alerts = Arc::new(Alerts::open(path.clone()));
        alerts.notify(&incident(None));
        let webhook = Some(format!("http://127.0.0.1:{port}/hook"));
        let settings = AlertSettings { webhook, ..AlertSettings::default() };
        settings.check().unwrap();
        alerts.replace(settings.clone()).unwrap();
        assert_eq!(Alerts::open(path).settings(), settings);
        tokio::spawn(Arc::clone(&alerts).run());
        alerts.notify(&incident(None));
        alerts.notify(&incident(Some(29_000)));
        let mut texts = Vec::new();
        for _ in 0..3 {
            let body: serde_json::Value =
                serde_json::from_str(&received.recv().await.unwrap()).unwrap();
            assert_eq!(body["incident"]["id"], 7);
            texts.push(body["text"].as_str().unwrap().to_owned());
        }
        let begun = "Axon: node2: was killed. Next: Read its log";
        assert_eq!(texts, [begun, begun, "Axon: Resolved after 28 s: node2: was killed"]);
    }

    #[test]
    fn an_address_that_cannot_be_reached_is_rejected() {
        for url in ["", "hook", "https://example.org/hook", "http://", "ftp://a/b"] {
            let webhook = Some(url.to_owned());
            let settings = AlertSettings { webhook, ..AlertSettings::default() };
            assert!(settings.check().is_err(), "{url:?}");
        }
    }
}
