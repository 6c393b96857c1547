//! The places where an operator sees findings. All of them ask the first node.

use crate::cli::axon;
use axon_core::status::{FindingKind, Severity};
use axon_testkit::harness::cluster::Cluster;
use axon_testkit::harness::http::{Call, HttpPool, encoded};
use axon_testkit::harness::process::Process;
use axon_testkit::harness::{Check, WAIT_MAX};
use axon_testkit::{ensure, ports, try_until};
use bytes::Bytes;
use http_body_util::{BodyExt, Empty};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::watch;

const RULES: &str = include_str!("../../../deploy/monitoring/alerts.yaml");
const GRAFANA: &str = include_str!("../../../deploy/monitoring/grafana.json");

#[derive(Debug, Clone, Copy)]
enum ObserverKind {
    Status,
    Doctor,
    Dashboard,
    Metrics,
    Alerts,
    Webhook,
}

/// These have each finding.
const VIEWS: [ObserverKind; 4] =
    [ObserverKind::Status, ObserverKind::Doctor, ObserverKind::Dashboard, ObserverKind::Metrics];
/// These leave out what is only for information.
const ALARMS: [ObserverKind; 2] = [ObserverKind::Alerts, ObserverKind::Webhook];

pub struct Observers {
    http: HttpPool,
    node: SocketAddr,
    /// The file with the CA, if the nodes serve only HTTPS.
    ca: Option<PathBuf>,
    prometheus: SocketAddr,
    _prometheus_process: Process,
    /// The incidents that the webhook has received.
    incidents: watch::Receiver<Vec<Value>>,
}

impl Observers {
    /// Starts a Prometheus and a webhook for `cluster`.
    pub async fn start(cluster: &Cluster) -> Check<Self> {
        let http = cluster.http.clone();
        let node = cluster.nodes[0].address();

        let ca = cluster.network.is_some().then(|| write_ca(cluster)).transpose()?;
        let prometheus = SocketAddr::from((Ipv4Addr::LOCALHOST, ports::find(1)?));
        let process = start_prometheus(cluster, prometheus, ca.as_deref())?;

        let (webhook, incidents) = start_webhook(node).await.map_err(|error| error.to_string())?;
        let settings = json!({"webhook": {"url": format!("http://{webhook}/")}});
        let call = Call::new(Method::PUT, "/api/v1/alerts").body(settings.to_string());
        let answer = http.send(node, call.header("content-type", "application/json")).await?;
        ensure!(answer.is_success(), "the webhook is rejected: {}", answer.brief());

        Ok(Self { http, node, ca, prometheus, _prometheus_process: process, incidents })
    }

    /// Returns the verdict in the status.
    pub async fn health(&self) -> Check<Value> {
        Ok(self.http.get_json(self.node, "/v1/status").await?["health"].take())
    }

    /// Checks that no observer has a finding.
    pub async fn check_quiet(&self) -> Check {
        for observer in VIEWS.into_iter().chain(ALARMS) {
            let kinds = self.kinds(observer).await?;
            ensure!(kinds.is_empty(), "{observer:?} has {kinds:?}");
        }
        Ok(())
    }

    /// Waits until Prometheus has scraped a node, and the findings of the start are over.
    pub async fn until_quiet(&self) -> Check {
        self.until_series("axon_cluster_writable == 1").await?;
        try_until("there is no finding", WAIT_MAX, async || self.check_quiet().await.map(Some))
            .await
    }

    pub async fn until_in_status(&self, kind: &FindingKind) -> Check {
        self.until_found(ObserverKind::Status, kind).await
    }

    pub async fn until_everywhere(&self, kind: &FindingKind) -> Check {
        for observer in VIEWS {
            self.until_found(observer, kind).await?;
        }

        if kind.severity > Severity::Info {
            for observer in ALARMS {
                self.until_found(observer, kind).await?;
            }
        }
        Ok(())
    }

    /// Waits until the query of each panel of the Grafana dashboard has a result.
    pub async fn until_panels_have_data(&self) -> Check {
        let dashboard: Value = serde_json::from_str(GRAFANA).map_err(|error| error.to_string())?;

        for panel in dashboard["panels"].as_array().ok_or("no panels")? {
            let query = panel["targets"][0]["expr"].as_str().ok_or("no query")?;
            let query = query.replace("$job", "axon").replace("$__rate_interval", "1m");
            self.until_series(&query).await?;
        }
        Ok(())
    }

    async fn until_found(&self, observer: ObserverKind, kind: &FindingKind) -> Check {
        let what = format!("{observer:?} has {}", kind.name);
        let wait_max = WAIT_MAX + Duration::from_secs(kind.alert_after_seconds);

        try_until(&what, wait_max, async || {
            let kinds = self.kinds(observer).await?;
            ensure!(kinds.iter().any(|found| found == kind.name), "it has {kinds:?}");
            Ok(Some(()))
        })
        .await
    }

    /// Returns the kinds of the findings that `observer` has now.
    async fn kinds(&self, observer: ObserverKind) -> Check<Vec<String>> {
        let findings = match observer {
            ObserverKind::Status => self.health().await?["findings"].take(),
            ObserverKind::Doctor => self.doctor().await?.into(),
            ObserverKind::Dashboard => {
                self.http.get_json(self.node, "/api/v1/cluster").await?["findings"].take()
            }
            ObserverKind::Metrics => self.labels("axon_finding").await?.into(),
            ObserverKind::Alerts => self
                .labels("ALERTS{alertname=~'AxonCritical|AxonWarning', alertstate='firing'}")
                .await?
                .into(),
            ObserverKind::Webhook => self.incidents.borrow().clone().into(),
        };

        let findings =
            findings.as_array().ok_or(format!("{observer:?} has no list of findings"))?;
        let kind = |finding: &Value| finding["kind"].as_str().unwrap_or_default().to_owned();
        Ok(findings.iter().map(kind).collect())
    }

    async fn doctor(&self) -> Check<Vec<Value>> {
        let mut doctor = axon(self.node, &["doctor", "--json", "--timeout=2s"])?;
        if let Some(ca) = &self.ca {
            doctor.arg("--ca").arg(ca);
        }
        let output = doctor.output().await.map_err(|error| error.to_string())?;

        let lines = serde_json::Deserializer::from_slice(&output.stdout).into_iter();
        let findings: Vec<Value> = lines.flatten().collect();

        let has_problem = findings.iter().any(|finding| finding["severity"] != "info");
        ensure!(output.status.code() == Some(has_problem.into()), "doctor has failed: {output:?}");
        Ok(findings)
    }

    /// Returns the labels of each series of a query.
    async fn labels(&self, query: &str) -> Check<Vec<Value>> {
        let path = format!("/api/v1/query?query={}", encoded(query));
        let answer = self.http.get_json(self.prometheus, &path).await?;

        let series = answer["data"]["result"].as_array().ok_or("no result")?;
        Ok(series.iter().map(|series| series["metric"].clone()).collect())
    }

    async fn until_series(&self, query: &str) -> Check {
        try_until(query, WAIT_MAX, async || Ok(self.labels(query).await?.pop().map(drop))).await
    }
}

fn write_ca(cluster: &Cluster) -> Check<PathBuf> {
    let mut command = Command::new(&cluster.nodes[0].binary);
    command.args(["ca", "--secret-file"]).arg(cluster.root().join("secret"));
    let output = command.output().map_err(|error| error.to_string())?;

    let path = cluster.root().join("ca.pem");
    fs::write(&path, output.stdout).map_err(|error| error.to_string())?;
    Ok(path)
}

fn start_prometheus(cluster: &Cluster, address: SocketAddr, ca: Option<&Path>) -> Check<Process> {
    let mut job = json!({"job_name": "axon", "static_configs": [{"targets": cluster.addresses()}]});
    if let Some(ca) = ca {
        job["scheme"] = "https".into();
        job["tls_config"] = json!({ "ca_file": ca });
    }

    let root = cluster.root();
    let config = json!({
        "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
        "rule_files": ["alerts.yaml"],
        "scrape_configs": [job],
    });
    for (name, text) in [("alerts.yaml", RULES), ("prometheus.yml", &config.to_string())] {
        fs::write(root.join(name), text).map_err(|error| error.to_string())?;
    }

    let mut command = Command::new("prometheus");
    command.current_dir(root).arg(format!("--web.listen-address={address}"));
    command.args(["--config.file=prometheus.yml", "--storage.tsdb.path=prometheus"]);
    Process::spawn("prometheus", &mut command, &root.join("prometheus.log"))
}

/// Serves a webhook at an address that `node` can reach, until the receiver is dropped.
async fn start_webhook(
    node: SocketAddr,
) -> std::io::Result<(SocketAddr, watch::Receiver<Vec<Value>>)> {
    // The node may be in a network namespace of its own.
    let host = tokio::net::TcpStream::connect(node).await?.local_addr()?.ip();
    let listener = TcpListener::bind((host, 0)).await?;
    let address = listener.local_addr()?;
    let (sender, receiver) = watch::channel(Vec::new());

    tokio::spawn(async move {
        let receive = async |request: Request<Incoming>| {
            let body = request.into_body().collect().await?.to_bytes();
            let mut message: Value = serde_json::from_slice(&body).unwrap_or_default();
            sender.send_modify(|incidents| incidents.push(message["incident"].take()));
            Ok::<_, hyper::Error>(Response::new(Empty::<Bytes>::new()))
        };

        let serve = async {
            while let Ok((stream, _)) = listener.accept().await {
                let mut http = http1::Builder::new();
                let service = service_fn(&receive);
                let _ =
                    http.keep_alive(false).serve_connection(TokioIo::new(stream), service).await;
            }
        };
        tokio::select! {
            () = serve => {}
            () = sender.closed() => {}
        }
    });
    Ok((address, receiver))
}
