//! The formats of alerts, and their delivery.
//!
//! Whoever sets the webhook chooses an address that the node connects to. So that they cannot scan
//! ports this way, they only learn whether the webhook has accepted a message. The reason for a
//! failure is logged at the level `debug`.

use crate::wire::{Cluster, Incident, Severity, Webhook, WebhookFormat};
use axum::BoxError;
use axum::http::header::{CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, HOST, TRANSFER_ENCODING};
use axum::http::{HeaderName, HeaderValue, Request, Uri};
use hyper_rustls::HttpsConnectorBuilder;
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use rustls::{ClientConfig, RootCertStore};
use serde_json::{Value, json};
use std::time::{Duration, UNIX_EPOCH};
use tokio::time::{Instant, sleep_until, timeout_at};

/// How long the webhook may take to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

const URL_BYTES_MAX: usize = 2_048;

impl Webhook {
    /// Returns a request to the webhook with this `body`.
    ///
    /// # Errors
    /// A message for the user, if the webhook's URL or headers are invalid.
    pub(crate) fn request(&self, body: String) -> Result<Request<String>, String> {
        if self.url.len() > URL_BYTES_MAX {
            return Err(format!("the webhook's URL is longer than {URL_BYTES_MAX} bytes"));
        }

        let mut request = Request::post(self.uri()?).header(CONTENT_TYPE, "application/json");
        for (name, value) in &self.headers {
            let Some((name, value)) = parse_header(name, value) else {
                return Err(format!("the header {name:?} is invalid, or cannot be set"));
            };
            request = request.header(name, value);
        }
        request.body(body).map_err(|error| error.to_string())
    }

    fn uri(&self) -> Result<Uri, &'static str> {
        let uri = match self.url.parse::<Uri>() {
            Ok(uri) if matches!(uri.scheme_str(), Some("http" | "https")) => uri,
            _ => return Err("the webhook must be a URL that begins with https:// or http://"),
        };

        if uri.authority().is_some_and(|authority| authority.as_str().contains('@')) {
            return Err(
                "the webhook's URL must not contain a password: use an Authorization header",
            );
        }
        Ok(uri)
    }

    /// Sends the alert about an incident of `cluster`, and returns whether the webhook has accepted
    /// it.
    pub(crate) async fn send(&self, cluster: &Cluster, incident: &Incident) -> bool {
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        let message = self.message(&cluster.id, &cluster.name, incident);
        let error = match timeout_at(deadline, self.post(message)).await {
            Ok(Ok(())) => return true,
            Ok(Err(error)) => error,
            Err(elapsed) => elapsed.into(),
        };
        tracing::debug!(?error, "the webhook failed");

        // Every failure takes the same time, so that its duration does not reveal the reason.
        sleep_until(deadline).await;
        false
    }

    async fn post(&self, message: Value) -> Result<(), BoxError> {
        let tls = tls_config().await?;
        let connector =
            HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http().enable_http1();
        let client = Client::builder(TokioExecutor::new()).build(connector.build());

        let request = self.request(message.to_string())?;
        let status = client.request(request).await?.status();
        if !status.is_success() {
            return Err(format!("it returned {status}").into());
        }
        Ok(())
    }

    /// Returns the body of the alert about `incident`, in the webhook's format.
    fn message(&self, cluster_id: &str, cluster_name: &str, incident: &Incident) -> Value {
        let short_id = &cluster_id[..cluster_id.floor_char_boundary(8)];
        let cluster = if cluster_name.is_empty() { short_id } else { cluster_name };
        let text = format!("Axon cluster {cluster}: {}", describe(incident));

        match self.format {
            WebhookFormat::Json => json!({
                "text": text,
                "cluster": cluster,
                "cluster_id": cluster_id,
                "incident": incident,
            }),
            WebhookFormat::Slack => {
                // A cause may quote an error, and Slack reads `<!channel>` as a mention.
                let escaped = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
                json!({ "text": escaped })
            }
            WebhookFormat::Alertmanager => alertmanager_message(cluster, &text, incident),
        }
    }
}

/// Parses a header of the user. Returns `None` if it is invalid, or one that the client must set.
fn parse_header(name: &str, value: &str) -> Option<(HeaderName, HeaderValue)> {
    let name: HeaderName = name.parse().ok()?;
    if [CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, HOST, TRANSFER_ENCODING].contains(&name) {
        return None;
    }
    Some((name, value.parse().ok()?))
}

/// Returns a TLS configuration that trusts the system's root certificates.
async fn tls_config() -> Result<ClientConfig, BoxError> {
    let mut roots = RootCertStore::empty();
    let native = tokio::task::spawn_blocking(rustls_native_certs::load_native_certs).await?;
    roots.add_parsable_certificates(native.certs);

    #[allow(deprecated, reason = "the provider with post-quantum algorithms needs cmake")]
    let provider = rustls::crypto::ring::default_provider();
    let builder = ClientConfig::builder_with_provider(provider.into());
    let builder = builder.with_safe_default_protocol_versions()?;
    Ok(builder.with_root_certificates(roots).with_no_client_auth())
}

/// Returns the cause of `incident`, with its duration or the next step.
fn describe(incident: &Incident) -> String {
    let cause = &incident.cause;
    match (incident.ended, &incident.next_step) {
        (Some(ended), _) => {
            let seconds = ended.saturating_sub(incident.started) / 1_000;
            format!("Resolved after {seconds} s: {cause}")
        }
        (None, Some(next_step)) => format!("{cause}. Next: {next_step}"),
        (None, None) => cause.clone(),
    }
}

/// Returns the alerts for Alertmanager. A firing one has no times, so it does not depend on this
/// machine's clock, and expires unless it is repeated.
fn alertmanager_message(cluster: &str, text: &str, incident: &Incident) -> Value {
    let Incident { kind, node, started, ended, cause, .. } = incident;

    let alert = |severity: &str| {
        let mut alert = json!({
            "labels": {
                "alertname": format!("axon_{kind}"),
                "cluster": cluster,
                "node": node.as_deref().unwrap_or_default(),
                "severity": severity,
            },
            "annotations": { "summary": cause, "description": text },
        });
        if let Some(ended) = ended {
            alert["startsAt"] = rfc3339(*started).into();
            alert["endsAt"] = rfc3339(*ended).into();
        }
        alert
    };

    // The labels identify an alert. A critical incident may have begun, and fired, as a warning, so
    // its end resolves both.
    match incident.severity {
        Severity::Error if ended.is_some() => json!([alert("critical"), alert("warning")]),
        Severity::Error => json!([alert("critical")]),
        _ => json!([alert("warning")]),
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
    use std::net::TcpListener;
    use std::time::SystemTime;
    use tokio::process::Command;

    fn webhook(fields: &Value) -> Webhook {
        serde_json::from_value(fields.clone()).unwrap()
    }

    #[test]
    fn each_format_names_the_cluster() {
        let incident = |ended: Option<u64>| -> Incident {
            let fields = json!({
                "id": 7, "kind": "no_quorum", "outage": true, "refuted": false,
                "severity": "error", "started": 1_000, "ended": ended,
                "cause": "node2: <!channel>", "next_step": "Read its log",
            });
            serde_json::from_value(fields).unwrap()
        };
        let message = |format: &str, name: &str, ended| {
            let webhook = webhook(&json!({"url": "", "format": format}));
            webhook.message("0123456789abcdef", name, &incident(ended))
        };

        let plain = message("json", "", None);
        assert_eq!(plain["text"], "Axon cluster 01234567: node2: <!channel>. Next: Read its log");
        assert_eq!(
            (&plain["cluster_id"], &plain["incident"]["id"]),
            (&json!("0123456789abcdef"), &json!(7))
        );

        let text = "Axon cluster prod: Resolved after 28 s: node2: &lt;!channel&gt;";
        assert_eq!(message("slack", "prod", Some(29_000)), json!({ "text": text }));

        let [firing, resolved] =
            [None, Some(29_000)].map(|ended| message("alertmanager", "prod", ended));
        let labels = json!({"alertname": "axon_no_quorum", "cluster": "prod", "node": "", "severity": "critical"});
        assert_eq!((&firing[0]["labels"], &resolved[0]["labels"]), (&labels, &labels));
        assert_eq!(firing[0]["endsAt"], Value::Null);
        assert_eq!(resolved[0]["endsAt"], "1970-01-01T00:00:29.000Z");

        // The incident may have been announced as a warning, before it became critical.
        assert_eq!(resolved[1]["labels"]["severity"], "warning");
        assert_eq!(resolved[1]["endsAt"], resolved[0]["endsAt"]);
        assert_eq!(firing[1], Value::Null);
    }

    #[tokio::test]
    #[ignore = "slow: needs Alertmanager"]
    async fn alertmanager_resolves_an_alert_from_a_clock_that_is_ahead() {
        const AHEAD: u64 = 3_000;

        let directory = tempfile::tempdir().unwrap();
        let config = "route: {receiver: none}\nreceivers: [{name: none}]";
        std::fs::write(directory.path().join("config"), config).unwrap();
        let address = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let _alertmanager = Command::new("prometheus-alertmanager")
            .args(["--config.file=config", "--storage.path=.", "--cluster.listen-address="])
            .arg(format!("--web.listen-address={address}"))
            .current_dir(directory.path())
            .kill_on_drop(true)
            .spawn()
            .unwrap();

        let url = format!("http://{address}/api/v2/alerts");
        let until_firing = async |count: usize| {
            for _ in 0..300 {
                let listed = Command::new("curl").args(["-s", &url]).output().await.unwrap().stdout;
                if serde_json::from_slice::<Vec<Value>>(&listed).is_ok_and(|all| all.len() == count)
                {
                    return;
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            panic!("Alertmanager never had {count} alerts");
        };
        let webhook = webhook(&json!({"url": url, "format": "alertmanager"}));
        let send =
            async |incident: &Incident| webhook.post(webhook.message("", "prod", incident)).await;

        until_firing(0).await;
        let now = crate::wire::millis(SystemTime::now()) + AHEAD;
        let incident = Incident::new("no_quorum", now);
        send(&incident).await.unwrap();
        until_firing(1).await;
        send(&Incident { ended: Some(now + 1), ..incident }).await.unwrap();
        until_firing(0).await;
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
