//! The formats of alerts, and their delivery.
//!
//! Whoever sets the webhook chooses an address that the node connects to. So they learn only whether it has accepted the
//! message: the reason of a failure would tell them which ports are open. It is logged at the level `debug`.

use crate::wire::{Incident, Severity, Webhook, WebhookFormat};
use axum::http::header::{CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, HOST, TRANSFER_ENCODING};
use axum::http::{HeaderName, HeaderValue, Request, Uri};
use hyper_rustls::HttpsConnectorBuilder;
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use rustls::{ClientConfig, RootCertStore};
use serde_json::{Value, json};
use std::error::Error;
use std::time::{Duration, UNIX_EPOCH};
use tokio::time::{Instant, sleep_until, timeout_at};

/// How long the webhook may take to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

const URL_BYTES_MAX: usize = 2_048;
const NAME_BYTES_MAX: usize = 64;

/// For how long Alertmanager keeps an alert firing that is not resolved, in milliseconds. By default it would expect the
/// alert again every few minutes.
const FIRING_MAX: u64 = 30 * 24 * 3_600_000;

impl Webhook {
    /// Returns a request to it.
    ///
    /// # Errors
    /// What is wrong with it.
    pub(crate) fn request(&self, body: String) -> Result<Request<String>, String> {
        if self.url.len() > URL_BYTES_MAX {
            return Err(format!("the webhook's URL is longer than {URL_BYTES_MAX} bytes"));
        }
        if self
            .cluster_name
            .as_ref()
            .is_some_and(|name| !(1..=NAME_BYTES_MAX).contains(&name.len()))
        {
            return Err(format!("the cluster's name must have 1 to {NAME_BYTES_MAX} bytes"));
        }
        let uri = self
            .url
            .parse::<Uri>()
            .ok()
            .filter(|uri| matches!(uri.scheme_str(), Some("http" | "https")));
        let uri = uri.ok_or("the webhook must be a URL that begins with https:// or http://")?;
        if uri.authority().is_some_and(|host| host.as_str().contains('@')) {
            return Err(
                "the webhook's URL must not contain a password: set the header Authorization"
                    .into(),
            );
        }
        let mut request = Request::post(uri).header(CONTENT_TYPE, "application/json");
        for (name, value) in &self.headers {
            let is_free = |name: &HeaderName| {
                ![CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, HOST, TRANSFER_ENCODING].contains(name)
            };
            let header = name.parse().ok().filter(is_free).zip(value.parse::<HeaderValue>().ok());
            let (name, value) = header
                .ok_or_else(|| format!("the header {name:?} is invalid, or cannot be set"))?;
            request = request.header(name, value);
        }
        request.body(body).map_err(|error| error.to_string())
    }

    /// Sends the alert about an incident of the cluster `cluster_id`, and returns whether it was accepted. A failure always
    /// takes the same time.
    pub(crate) async fn send(&self, cluster_id: &str, incident: &Incident) -> bool {
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        let posted = timeout_at(deadline, self.post(self.message(cluster_id, incident))).await;
        let Err(error) = posted.unwrap_or_else(|elapsed| Err(elapsed.into())) else { return true };
        tracing::debug!(?error, "the webhook failed");
        sleep_until(deadline).await;
        false
    }

    async fn post(&self, message: Value) -> Result<(), Box<dyn Error + Send + Sync>> {
        let mut roots = RootCertStore::empty();
        let found = tokio::task::spawn_blocking(rustls_native_certs::load_native_certs).await?;
        roots.add_parsable_certificates(found.certs);
        #[allow(deprecated, reason = "the provider with post-quantum algorithms needs cmake")]
        let tls =
            ClientConfig::builder_with_provider(rustls::crypto::ring::default_provider().into())
                .with_safe_default_protocol_versions()?
                .with_root_certificates(roots)
                .with_no_client_auth();
        let connector =
            HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http().enable_http1();
        let client = Client::builder(TokioExecutor::new()).build(connector.build());
        match client.request(self.request(message.to_string())?).await?.status() {
            status if status.is_success() => Ok(()),
            status => Err(format!("it returned {status}").into()),
        }
    }

    fn message(&self, cluster_id: &str, incident: &Incident) -> Value {
        let short_id = &cluster_id[..cluster_id.floor_char_boundary(8)];
        let cluster = self.cluster_name.as_deref().unwrap_or(short_id);
        let Incident { kind, node, started, ended, next_step, .. } = incident;
        let causes = incident.causes.join("; ");
        let text = match (ended, next_step) {
            (Some(ended), _) => {
                format!("Resolved after {} s: {causes}", ended.saturating_sub(*started) / 1_000)
            }
            (None, Some(next)) => format!("{causes}. Next: {next}"),
            (None, None) => causes.clone(),
        };
        let text = format!("Axon cluster {cluster}: {text}");
        match self.format {
            WebhookFormat::Json => {
                json!({ "text": text, "cluster": cluster, "cluster_id": cluster_id, "incident": incident })
            }
            // A cause may quote a log, and Slack reads `<!channel>` as a mention.
            WebhookFormat::Slack => {
                json!({ "text": text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;") })
            }
            // The labels identify an alert, so they must not change while it fires.
            WebhookFormat::Alertmanager => json!([{
                "labels": {
                    "alertname": format!("axon_{kind}"),
                    "cluster": cluster,
                    "node": node.as_deref().unwrap_or_default(),
                    "severity": if incident.severity == Severity::Error { "critical" } else { "warning" },
                },
                "annotations": { "summary": causes, "description": text },
                "startsAt": rfc3339(*started),
                "endsAt": rfc3339(ended.unwrap_or(started.saturating_add(if kind == "test" { 60_000 } else { FIRING_MAX }))),
            }]),
        }
    }
}

fn rfc3339(millis: u64) -> String {
    /// The year 3000: the formatter fails for years with five digits.
    const MILLIS_MAX: u64 = 32_503_680_000_000;
    let time = UNIX_EPOCH + Duration::from_millis(millis.min(MILLIS_MAX));
    humantime::format_rfc3339_millis(time).to_string()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn webhook(fields: &Value) -> Webhook {
        serde_json::from_value(fields.clone()).unwrap()
    }

    #[test]
    fn each_format_names_the_cluster() {
        let incident = |ended: Option<u64>| -> Incident {
            let fields = json!({
                "id": 7, "kind": "no_quorum", "outage": true, "refuted": false,
                "severity": "error", "started": 1_000, "ended": ended,
                "causes": ["node2: <!channel>"], "failed_requests": 0, "next_step": "Read its log",
            });
            serde_json::from_value(fields).unwrap()
        };
        let message = |format: &str, name: Option<&str>, ended| {
            let webhook = webhook(&json!({"url": "", "format": format, "cluster_name": name}));
            webhook.message("0123456789abcdef", &incident(ended))
        };
        let plain = message("json", None, None);
        assert_eq!(plain["text"], "Axon cluster 01234567: node2: <!channel>. Next: Read its log");
        assert_eq!(
            (&plain["cluster_id"], &plain["incident"]["id"]),
            (&json!("0123456789abcdef"), &json!(7))
        );
        let text = "Axon cluster prod: Resolved after 28 s: node2: &lt;!channel&gt;";
        assert_eq!(message("slack", Some("prod"), Some(29_000)), json!({ "text": text }));
        let [firing, resolved] =
            [None, Some(29_000)].map(|ended| message("alertmanager", Some("prod"), ended));
        let labels = json!({"alertname": "axon_no_quorum", "cluster": "prod", "node": "", "severity": "critical"});
        assert_eq!((&firing[0]["labels"], &resolved[0]["labels"]), (&labels, &labels));
        assert_eq!(firing[0]["endsAt"], "1970-01-31T00:00:01.000Z");
        assert_eq!(resolved[0]["endsAt"], "1970-01-01T00:00:29.000Z");
    }

    #[test]
    fn a_webhook_that_cannot_work_is_rejected() {
        let urls = ["", "hook", "http://", "ftp://a/b", "https://ada:secret@example.org/"];
        let headers = [json!({"Host": "a"}), json!({"a b": "c"}), json!({"a": "b\r\nc: d"})];
        let wrong = urls.map(|url| json!({ "url": url })).into_iter();
        for fields in
            wrong.chain(headers.map(|headers| json!({"url": "http://a/", "headers": headers})))
        {
            assert!(webhook(&fields).request(String::new()).is_err(), "{fields}");
        }
    }
}
