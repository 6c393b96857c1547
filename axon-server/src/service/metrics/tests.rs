//! Generates `docs/metrics.md` from the metrics of a node that has all of them.

#![allow(clippy::unwrap_used, reason = "tests")]

use super::*;
use crate::net::tls::{Certificates, Tls, TlsVersion};
use crate::service::Options;
use crate::wire::Base64;
use axon_core::archive::{Archive, Encryption};
use axon_core::config::Origin;
use axon_core::settings::{Change, Quota};
use axon_core::{Cluster, Config};
use axon_testkit::assert_current;
use axon_testkit::until;
use std::path::Path;
use std::sync::Arc;

const INTRODUCTION: &str = "\
# Metrics

<!-- Generated from axon-server/src/service/metrics.rs and axon-core/src/status/metrics.rs. Do not edit. -->

Each node serves its metrics at `GET /metrics`, in the Prometheus text format. If the cluster has users, the request needs
the `monitor` permission. Times are in seconds and sizes in bytes. Counters start at zero when the node starts.

A metric is omitted when it has no value:

- Replication lag is reported only by the leader, and only after the member has acknowledged an entry.
- The scrub age appears after the first scrub.
- TLS and archive metrics appear only if those features are enabled.
- A route's request metrics appear after its first request.
- The `process_` metrics exist only on Linux.

The `etcd_` and `grpc_server_` metrics let you reuse dashboards and alerts that were built for etcd.

| Metric | Type | Labels | Description |
|---|---|---|---|
";

fn config(directory: &Path, name: &str, origin: Origin) -> Config {
    let mut config = axon_testkit::replicas::config(directory, name, origin);
    config.scrub_interval = Duration::from_secs(1);
    config
}

/// Starts two replicas. Returns them once the first is the leader, has heard from the second, and
/// has scrubbed its state.
async fn leader_and_peer(directory: &Path) -> (Cluster, Cluster) {
    let first = || Cluster::builder().config(config(directory, "n1", Origin::Init(None)));
    first().create_cluster().await.unwrap();
    let archive = Archive::open(directory.join("archive").to_str().unwrap(), Encryption::Plaintext);
    let leader = first().archive(archive.unwrap()).start().await.unwrap();

    let address = until("the leader has an address", async || {
        let address = leader.members().ok()?.pop()?.member.peer_address;
        (!address.is_empty() && !address.ends_with(":0")).then_some(address)
    })
    .await;

    let mut joining = config(directory, "n2", Origin::Join(vec![address]));
    // A learner cannot take over the leadership.
    joining.promotion = axon_core::config::Promotion::Never;
    let peer = Cluster::builder().config(joining).start().await.unwrap();

    until("every metric has a value", async || {
        let status = leader.status().ok()?;
        status.integrity.scrubbed_age.and(status.disk).and(status.quorum_ack_age)?;
        status
            .peers
            .iter()
            .find_map(|peer| peer.lag.and(peer.clock_offset_millis).and(peer.round_trip))
    })
    .await;
    (leader, peer)
}

fn tls() -> Arc<Tls> {
    let issued = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let certificate = issued.cert.der().to_vec();
    let key = issued.signing_key.serialize_der();
    Arc::new(
        Tls::new(&Certificates::Invited { certificate, key: Base64(key) }, None, TlsVersion::V1_3)
            .unwrap(),
    )
}

fn row(family: &MetricFamily) -> String {
    let labels =
        family.get_metric()[0].get_label().iter().map(|label| format!("`{}`", label.name()));
    let labels = labels.collect::<Vec<_>>().join(", ");
    let kind = format!("{:?}", family.get_field_type()).to_lowercase();
    format!("| `{}` | {kind} | {labels} | {} |\n", family.name(), family.help())
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "the metrics of the process come from /proc")]
async fn the_reference_of_metrics_is_current() {
    let directory = tempfile::tempdir().unwrap();
    let (leader, peer) = leader_and_peer(directory.path()).await;
    let quota = Change::SetQuota { prefix: "shop/".into(), quota: Quota::default() };
    leader.change_settings([quota]).await.unwrap();

    let options = Options { tls: Some(tls()), ..Options::default() };
    let node = Node::new(leader.clone(), options, crate::api::router());
    node.metrics.observe(&crate::routes()[0], &Method::GET, StatusCode::OK, Duration::ZERO);
    let put = node.router.find(&Method::POST, "/etcdserverpb.KV/Put");
    drop(GrpcCall::start(&node, put, std::time::Instant::now()));

    let mut rows: Vec<_> = families(&node).iter().map(row).collect();
    rows.sort();
    peer.shutdown().await.unwrap();
    leader.shutdown().await.unwrap();
    assert_current("docs/metrics.md", &(INTRODUCTION.to_owned() + &rows.concat()));
}
