//! `axon_server::start`. `tests/embedded` runs it on several machines, with Axon's tools.

use axon_core::config::Secret;
use axon_core::{Builder, Cluster, Error, ReadConsistency, Store};
use axon_server::net::tls::Authority;
use axon_server::{BearerToken, Options, start};
use axon_testkit::harness::http::Client;
use axon_testkit::{DEADLINE, ports, replicas, until};
use std::collections::BTreeSet;
use std::path::Path;

const TOKEN: &str = "5f0d2c7e9b1a48d3a6c4";
const SECRET: &str = "86a3f7d0c1e95b24";

fn with_token() -> Options {
    Options { token: BearerToken::new(TOKEN), ..Options::default() }
}

fn alone(directory: &Path) -> Builder {
    Cluster::builder().data_dir(directory).init()
}

#[tokio::test]
async fn an_unsafe_or_unusable_address_is_refused_before_the_disk_is_touched() {
    let root = tempfile::tempdir().unwrap();
    let directory = root.path().join("data");
    let with_secret = || alone(&directory).secret(Secret::new(SECRET).unwrap());

    for (builder, address, options, setting) in [
        (with_secret(), "0.0.0.0:0", Options::default(), "token"),
        (alone(&directory), "0.0.0.0:0", with_token(), "secret"),
        (with_secret(), "0.0.0.0:0", with_token(), "api_address"),
        (with_secret(), "localhost", with_token(), "address"),
    ] {
        let error = start(builder, address, options).await.unwrap_err();
        assert!(matches!(&error, Error::Config(error) if error.setting == setting), "{error}");
    }

    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let error = start(alone(&directory), address, Options::default()).await.unwrap_err();
    assert!(matches!(error, Error::Transport(_)), "{error}");
    assert!(!directory.exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_find_all_replicas_through_one_and_outlive_its_shutdown() {
    let root = tempfile::tempdir().unwrap();
    let members = [(); 3].map(|()| ports::address().to_string());
    let secret = Secret::new(SECRET).unwrap();

    let mut servers = Vec::new();
    for (number, peer) in members.iter().enumerate() {
        let name = format!("orders-{number}");
        let builder = Cluster::builder().data_dir(root.path().join(&name)).name(name);
        let builder = builder.listen(peer).members(&members).secret(secret.clone());
        servers.push(start(builder, "127.0.0.1:0", with_token()).await.unwrap());
    }
    let replicas: Vec<_> = servers.iter().map(|server| server.replica().clone()).collect();
    replicas[0].create_cluster(DEADLINE).await.unwrap();
    for replica in &replicas {
        replica.wait_ready(DEADLINE).await.unwrap();
    }
    replicas::until_all_vote(&replicas).await;

    let first = format!("https://{}", servers[0].local_address());
    let ca = Authority::all_of(&secret)[0].certificate();
    let request = || Store::connect([&first]).ca(ca.clone()).timeout(DEADLINE);
    assert!(matches!(request().await, Err(Error::Unauthenticated { .. })));

    let client = request().token(TOKEN).client().await.unwrap();
    let served = servers.iter().map(|server| format!("https://{}", server.local_address()));
    assert_eq!(BTreeSet::from_iter(client.members()), served.collect());

    // A shutdown ends a registration without waiting for its TTL.
    let registration = replicas[0].store().register("worker", "", 10 * DEADLINE).await.unwrap();
    servers.remove(0).shutdown().await.unwrap();
    assert!(!registration.is_registered());
    assert_eq!(client.store().get("worker").await, Ok(None));

    client.store().put("after", "the first").await.unwrap();
    assert!(replicas[1].store().get("after").await.unwrap().is_some());

    // The guide reads the directory of a stopped replica this way.
    replicas[1].shutdown().await.unwrap();
    let stopped = Cluster::builder().name("orders-1").data_dir(root.path().join("orders-1"));
    let store = stopped.start().await.unwrap().store().with_consistency(ReadConsistency::Local);
    assert!(store.get("after").await.unwrap().is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_certificate_follows_the_secret_and_the_api_ends_with_the_replica() {
    let directory = tempfile::tempdir().unwrap();
    let [old, new] = [SECRET, "d1e0937ab5c2f846"].map(|text| Secret::new(text).unwrap());
    let builder = alone(directory.path()).secret(old.clone());

    let server = start(builder, "127.0.0.1:0", with_token()).await.unwrap();
    let address = server.local_address();
    let replica = server.replica().clone();
    drop(server);

    let is_trusted = async |secret| {
        let ca = Authority::all_of(secret)[0].certificate();
        let request = Store::connect([format!("https://{address}")]).ca(ca).token(TOKEN);
        request.timeout(DEADLINE).await.is_ok()
    };
    assert!(is_trusted(&old).await);

    replica.set_secret(&new);
    until("the new CA is in use", async || is_trusted(&new).await.then_some(())).await;
    assert!(!is_trusted(&old).await);

    replica.shutdown().await.unwrap();
    until("the port is closed", async || tokio::net::TcpStream::connect(address).await.err()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_library_renders_its_metrics_as_a_node_does() {
    let directory = tempfile::tempdir().unwrap();
    let server = start(alone(directory.path()), "127.0.0.1:0", Options::default()).await.unwrap();
    let replica = server.replica();
    replica.wait_ready(DEADLINE).await.unwrap();

    // A prefix is a label, and needs escaping.
    let quota = axon_core::settings::Quota::default();
    let change = axon_core::settings::Change::SetQuota { prefix: "a\"\\\n".into(), quota };
    replica.change_settings([change]).await.unwrap();

    let series = |page: &str| -> BTreeSet<String> {
        let without_value = |line: &str| line.rsplit_once(' ').unwrap().0.to_owned();
        page.lines().map(without_value).collect()
    };
    let own = until("both pages have the same series", async || {
        let own = replica.metrics().to_prometheus();
        let page = Client::to(server.local_address()).call("GET", "/metrics", "").await;
        series(&own).is_subset(&series(page.text())).then_some(own)
    })
    .await;

    // A service that serves no HTTP counts its own calls instead.
    let alerts = include_str!("../../deploy/monitoring/alerts.yaml");
    let words = alerts.split(|letter: char| !letter.is_ascii_lowercase() && letter != '_');
    for name in words.filter(|word| word.starts_with("axon_") && !word.starts_with("axon_http")) {
        assert!(own.contains(&format!("# TYPE {name} ")), "{name}");
    }
}
