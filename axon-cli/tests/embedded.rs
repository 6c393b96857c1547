//! The command is truthful about the replicas of a service, which may serve no API.

use crate::shell::Shell;
use axon_core::testing::TestCluster;
use axon_server::Options;
use axon_testkit::server::Server;
use axon_testkit::until;
use std::future::pending;
use tokio::net::TcpListener;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_without_an_address_are_asked_through_another_one() {
    let cluster = TestCluster::start().await.unwrap();
    let router = |number| {
        let options = Options { insecure: true, ..Options::default() };
        axon_server::router(&cluster.replica(number), options, pending())
    };

    // The second replica has a router that the command cannot reach, and the third has none.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let shell = Shell::new(listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, router(0)).into_future());
    let _unreachable = router(1);
    let [second, third] = [1, 2].map(|number| cluster.replica(number).config().name.clone());

    let status = shell.expect("axon status", 0, "up, no API").await;
    let row = |name: &str| status.lines().skip(1).find(|line| line.contains(name)).unwrap();
    assert!(row(&third).contains("no API") && !row(&second).contains("no API"), "{status}");
    assert!(!status.contains("no response"), "{status}");

    let events = shell.expect("axon events -n 1000", 0, &format!(" {second} ")).await;
    assert!(events.contains(&format!("{third} serves no API")), "{events}");
    shell.expect("axon member invite", 1, "start another process of your service").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_is_kept_alive_after_an_outage_that_is_longer_than_its_ttl() {
    let cluster = TestCluster::start().await.unwrap();
    let server = Server::of(cluster.replica(0), Options::default()).await;
    let shell = Shell::new(server.address);

    let ttl = std::time::Duration::from_secs(4);
    let leases = cluster.store(0).leases();
    let id = leases.grant(None, ttl).await.unwrap();
    let keeping = shell.start(&format!("axon lease keep {id} --timeout 1s"));
    keeping.until_printed("renewed").await;

    cluster.isolate(1);
    cluster.isolate(2);
    keeping.until_printed("still trying").await;
    tokio::time::sleep(ttl).await;
    assert!(!keeping.is_done(), "{}", keeping.printed());

    cluster.heal().await.unwrap();
    until("the lease is revoked", async || leases.revoke(id).await.ok()).await;
    assert!(keeping.end().await.1.contains("expired or was revoked"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_sees_the_versions_of_a_service_and_raises_their_minimum() {
    let builder = axon_core::Cluster::builder().in_memory().init().service_version(7);
    let server = axon_server::start(builder, "127.0.0.1:0", axon_server::Options::default());
    let server = server.await.unwrap();
    let shell = Shell::new(server.local_address());

    shell.expect("axon upgrade service 8 -y", 4, "runs version 7").await;
    shell.expect("axon upgrade service 7 -y", 0, "at least version 7").await;
    shell.expect("axon status", 0, "at least version 7").await;
    shell.expect("axon status | awk 'NR == 2 || NR == 3 { print $NF }'", 0, "SERVICE\n7").await;
}
