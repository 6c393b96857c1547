//! The alert rules under a real Prometheus. An alert counts once its condition holds: `tests/deploy/alerts.yaml` checks how long
//! it must.

use crate::cli::expiring_certificate;
use crate::{Run, SKIPPED, disks};
use axon_testkit::harness::cluster::{Cluster, NODES, Setup};
use axon_testkit::harness::http::{Http, encoded};
use axon_testkit::harness::load::Load;
use axon_testkit::harness::process::Process;
use axon_testkit::harness::{Check, WAIT_MAX, clocks, command, ports, v1};
use axon_testkit::{ensure, try_until};
use rustix::process::Signal;
use serde_json::{Value, json};
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const RULES: &str = include_str!("../../deploy/monitoring/alerts.yaml");
const DASHBOARD: &str = include_str!("../../deploy/monitoring/grafana.json");
const HEALTHY_FOR: Duration = Duration::from_secs(20);

struct Prometheus {
    address: SocketAddr,
    http: Http,
    _process: Process,
}

impl Prometheus {
    fn start(cluster: &Cluster) -> Check<Self> {
        let (root, address) = (cluster.root(), SocketAddr::from(([127, 0, 0, 1], ports::find(1)?)));
        let config = json!({
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": ["alerts.yaml"],
            "scrape_configs": [{"job_name": "axon", "static_configs": [{"targets": cluster.addresses()}]}],
        });
        for (name, text) in [("alerts.yaml", RULES), ("prometheus.yml", &config.to_string())] {
            fs::write(root.join(name), text).map_err(|error| error.to_string())?;
        }
        let mut command = Command::new("prometheus");
        command.current_dir(root).arg(format!("--web.listen-address={address}"));
        command.args(["--config.file=prometheus.yml", "--storage.tsdb.path=prometheus"]);
        let process = Process::spawn("prometheus", &mut command, &root.join("prometheus.log"))?;
        Ok(Self { address, http: cluster.http.clone(), _process: process })
    }

    /// Returns the first series of a query, or null.
    async fn query(&self, query: &str) -> Check<Value> {
        let path = format!("/api/v1/query?query={}", encoded(query));
        Ok(self.http.get_json(self.address, &path).await?["data"]["result"][0].clone())
    }

    async fn until(&self, query: &str) -> Check {
        try_until(query, WAIT_MAX, async || Ok(self.query(query).await?.as_object().map(drop)))
            .await
    }

    async fn alerts(&self, names: &[&str]) -> Check {
        for name in names {
            self.until(&format!("ALERTS{{alertname='Axon{name}'}}")).await?;
        }
        Ok(())
    }
}

pub async fn run(run: &Run) -> Check<String> {
    command("prometheus", &["--version"]).map_err(|error| format!("{SKIPPED}{error}"))?;
    let clocks = Some(clocks::library().ok_or(format!("{SKIPPED}libfaketime is not installed"))?);
    let directory = tempfile::tempdir_in(run.directory()).map_err(|error| error.to_string())?;
    let archive = directory.path().to_string_lossy();
    let args = [
        "--archive",
        &archive,
        "--archive-plaintext",
        "--archive-interval=200ms",
        "--archive-base-interval=5s",
    ];
    run.on(Setup { clocks, small_disk: true, ..Setup::with_args(&args) }, async |cluster| {
        let (prometheus, http, node) =
            (Prometheus::start(cluster)?, cluster.http.clone(), cluster.nodes[0].address());
        let load = Load::start(20, move |_, _| {
            let http = http.clone();
            async move { http.send(node, v1::put("k", "v")).await.map(drop).or(Ok(())) }
        });
        let dashboard: Value =
            serde_json::from_str(DASHBOARD).map_err(|error| error.to_string())?;
        for panel in dashboard["panels"].as_array().ok_or("no panels")? {
            let query = panel["targets"][0]["expr"].as_str().ok_or("no query")?;
            prometheus
                .until(&query.replace("$job", "axon").replace("$__rate_interval", "1m"))
                .await?;
        }
        tokio::time::sleep(HEALTHY_FOR).await;
        // Seconds of samples predict nothing, so that alert must only not fire.
        let alert = prometheus
            .query("ALERTS unless ALERTS{alertname='AxonDiskFillingUp', alertstate='pending'}")
            .await?;
        ensure!(alert.is_null(), "a healthy cluster has an alert: {alert}");
        provoke(cluster, &prometheus, &archive).await?;
        load.end().await?;
        Ok("each panel has data; no alert on a healthy cluster, and each fault raised its own"
            .into())
    })
    .await
}

async fn provoke(cluster: &mut Cluster, prometheus: &Prometheus, archive: &str) -> Check {
    command("sh", &["-c", "rm \"$0\"/*/part/*", archive])?;
    prometheus.alerts(&["ArchiveDamaged"]).await?;
    command(
        "sh",
        &[
            "-c",
            "cd \"$0\"/* && ln -s /dev/null null && until mv -T null log; do rm -rf log; done",
            archive,
        ],
    )?;
    prometheus.alerts(&["ArchiveFailing"]).await?;
    clocks::set(cluster.root(), "node2", 100)?;
    prometheus.alerts(&["ClockSkew"]).await?;
    clocks::set(cluster.root(), "node2", 0)?;
    let strace = disks::tamper(cluster, 1, "delay_exit=200000", Path::new("/dev/null")).await?;
    prometheus.alerts(&["SlowDisk"]).await?;
    drop(strace);
    for _ in 0..2 * NODES {
        let leader = cluster.nodes[cluster.until_leader().await?].process()?;
        leader.signal(Signal::STOP)?;
        cluster.until_leader().await?;
        leader.signal(Signal::CONT)?;
        cluster.until_ready().await?;
    }
    prometheus.alerts(&["RepeatedElections"]).await?;
    let disk = cluster.small_disk.as_ref().ok_or("no small disk")?;
    disk.fill()?;
    prometheus.alerts(&["DiskFillingUp", "DiskFull"]).await?;
    disk.free()?;
    corrupt_state(cluster, 1).await?;
    // The node is quarantined, and exits.
    prometheus.alerts(&["StateCorrupt", "NodeDown", "NoFaultTolerance"]).await?;
    cluster.kill(2).await?;
    prometheus.alerts(&["NoQuorum", "NodeNotReady", "RequestsFailing"]).await?;
    cluster.kill(0).await?;
    prometheus.alerts(&["ClusterDown"]).await?;

    let [certificate, key] = expiring_certificate(cluster.root())?;
    let node = &mut cluster.nodes[0];
    let itself = node.peer_address().to_string();
    node.args = ["--tls-cert", &certificate, "--tls-key", &key, "--members", &itself]
        .map(Into::into)
        .into();
    node.start(&[])?;
    prometheus.alerts(&["CertificateExpiring", "MembershipDiffers"]).await
}

/// Restarts `node` with a flipped bit in a value that only its scrub reads.
async fn corrupt_state(cluster: &mut Cluster, node: usize) -> Check {
    const VALUE: &str = "a value that will be damaged";
    cluster.until_ready().await?;
    cluster.http.retry(&cluster.addresses(), node, &v1::put("damaged", VALUE), "damaged").await?;
    cluster.until_caught_up().await?;
    cluster.nodes[node].end(Signal::TERM).await?;
    let path = cluster.nodes[node].directory.join("state.redb");
    let mut file = fs::read(&path).map_err(|error| error.to_string())?;
    for at in 0..file.len() {
        if file[at..].starts_with(VALUE.as_bytes()) {
            file[at] ^= 1;
        }
    }
    fs::write(&path, file).map_err(|error| error.to_string())?;
    cluster.nodes[node].args = vec!["--scrub-bytes-max=0".into()];
    cluster.start_node(node)
}
