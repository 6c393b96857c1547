//! Sends and repeats the alerts of a monitor, and keeps their settings.

use super::{Monitor, now};
use crate::wire::{AlertSettings, Event, Incident, Severity, WebhookFormat};
use axon_core::status::EventKind;
use futures_util::future::join_all;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::sleep;

/// The pause before alerts that have failed are sent again.
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// The interval at which Alertmanager's documents ask clients to repeat their alerts.
const REPEAT_EVERY: Duration = Duration::from_secs(30);

/// What became of an alert.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Delivery {
    /// The webhook has accepted it.
    Accepted,
    /// The webhook has rejected it, or could not be reached.
    Failed,
    /// No webhook is configured.
    NoWebhook,
}

impl Monitor {
    /// Sends the alerts that are due. One that fails stays due, so a later update queues it again.
    pub(super) async fn send_alerts(&self) -> Infallible {
        // A series of failures is recorded as a single event.
        let mut is_failing = false;

        loop {
            self.alerts_ready.notified().await;
            let due = std::mem::take(&mut *self.due_alerts.lock());

            let mut must_retry = false;
            for incident in due {
                // Without a webhook, an alert counts as sent.
                if self.send(&incident).await != Delivery::Failed {
                    self.incidents.lock().mark_alerted(&incident);
                    is_failing = false;
                    continue;
                }

                let text = "the webhook did not accept an alert; retrying";
                tracing::warn!(incident = incident.id, "{text}");
                if !is_failing {
                    self.record_failure(text);
                }
                is_failing = true;
                must_retry = true;
            }

            if must_retry {
                sleep(RETRY_AFTER).await;
            }

            // Updates in the meantime may have queued alerts that have now been sent, and would be
            // sent twice. The next update queues those that are still due.
            self.due_alerts.lock().clear();
        }
    }

    /// Records that an alert has failed, on all dashboards if this monitor runs on a member.
    fn record_failure(&self, text: &str) {
        let kind = EventKind::AlertFailed;
        if !self.source.report_event(kind, text) {
            self.events.record(Event::new(Severity::Error, kind.as_str(), text));
        }
    }

    /// Repeats the alerts to Alertmanager, which forgets them when it restarts, and after a few
    /// minutes. It merges those of all monitors.
    pub(super) async fn repeat_alerts(&self) -> Infallible {
        loop {
            sleep(REPEAT_EVERY).await;
            let format = self.settings().webhook.map(|webhook| webhook.format);
            if format == Some(WebhookFormat::Alertmanager) {
                let incidents = self.incidents.lock().repeated_alerts(now());
                join_all(incidents.iter().map(|incident| self.send(incident))).await;
            }
        }
    }

    /// Sends the alert about `incident` to the webhook.
    async fn send(&self, incident: &Incident) -> Delivery {
        let Some(webhook) = self.settings().webhook else { return Delivery::NoWebhook };

        let cluster = self.state().cluster;
        let is_accepted = webhook.send(&cluster, incident).await;
        if is_accepted { Delivery::Accepted } else { Delivery::Failed }
    }

    /// Sends a test alert. Cancel safe.
    pub async fn test_alert(&self) -> Delivery {
        let cause = "This is a test alert".to_owned();
        self.send(&Incident { cause, ..Incident::new("test", now()) }).await
    }

    /// Returns the settings of alerts.
    pub fn settings(&self) -> AlertSettings {
        self.incidents.lock().shared().settings.clone()
    }

    /// Replaces the settings. The other monitors learn them as soon as they reach this one.
    ///
    /// # Errors
    /// A message for the user, if the webhook is invalid.
    pub fn set_settings(&self, settings: AlertSettings, actor: &str) -> Result<(), String> {
        // Building a request validates the webhook.
        if let Some(webhook) = &settings.webhook {
            webhook.request(String::new())?;
        }
        self.incidents.lock().set_settings(now(), settings);

        let event = Event::new(Severity::Info, "incident", "changed the alert settings");
        self.events.record(event.actor(actor));
        self.update();
        Ok(())
    }
}
