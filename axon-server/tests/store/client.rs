//! What only a client has: credentials, batches, and connections that fail.

use super::{connect, request};
use crate::permissions::{AuthServer, PASSWORD};
use axon_core::{ClusterId, Error, ErrorKind, ErrorOutcome, Op, Stage, Store, WatchEvent};
use axon_testkit::harness::lossy::LossyProxy;
use axon_testkit::server::{Server, WAIT_MAX};
use futures_util::StreamExt;
use futures_util::future::{join_all, try_join_all};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::io::AsyncReadExt;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_connection_names_its_stage() {
    let server = Server::start().await;
    let closed = axon_testkit::ports::address();
    for (endpoint, expected) in [
        ("nowhere.invalid".to_owned(), Stage::Dns),
        (closed.to_string(), Stage::Tcp),
        (format!("https://{}", server.address), Stage::Tls),
    ] {
        let error = Store::connect([endpoint]).timeout(WAIT_MAX).await.unwrap_err();
        assert!(matches!(error, Error::Unreachable { stage, .. } if stage == expected), "{error}");
    }
    let other = request(&server).cluster_id(ClusterId(7)).await;
    assert!(matches!(other, Err(Error::OtherCluster { .. })), "{other:?}");
    let _ =
        Store::connect([closed.to_string(), server.address.to_string()]).in_order().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_call_of_a_batch_needs_its_permission() {
    let guarded = AuthServer::start().await;
    for wrong in [request(&guarded.server), request(&guarded.server).token("x".repeat(40))] {
        assert!(matches!(wrong.await, Err(Error::Unauthenticated { .. })));
    }
    let client = request(&guarded.server).password("writer", PASSWORD).client().await.unwrap();
    let store = client.store();
    let puts = join_all(["a/1", "b", "a/2"].map(|key| store.put(key, "v"))).await;
    let kinds = puts.iter().map(|put| put.as_ref().err().map(Error::kind));
    assert!(kinds.eq([None, Some(ErrorKind::Denied), None]), "{puts:?}");
    for error in [
        store.get("a/1").await.unwrap_err(),
        store.txn().then([Op::get("a/1")]).commit().await.unwrap_err(),
        store.prefix("").delete().await.unwrap_err(),
        store.transact(async |tx| tx.add("b", 1)).await.unwrap_err(),
    ] {
        assert_eq!((error.kind(), error.outcome()), (ErrorKind::Denied, ErrorOutcome::NotApplied));
    }
    // It signs in again.
    client.request("POST", "/v1/logout", None).await.unwrap();
    store.put("a/3", "v").await.unwrap();
    let snapshot = guarded.server.cluster.store().snapshot().await.unwrap();
    assert_eq!(snapshot.history("a/3", None, 1).await.unwrap()[0].user.as_deref(), Some("writer"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_belongs_to_its_user() {
    let guarded = AuthServer::start().await;
    let both = json!({"roles": ["reader", "writer"]}).to_string();
    assert_eq!(guarded.call("root", "PUT", "/v1/users/reader", &both).await.status, 200);
    let session = guarded.call("writer", "POST", "/v1/sessions", "").await.json()["session"].take();
    let id = json!({"session": session, "sequence": 1, "lowest": 1});
    let call = json!({"op": {"put": {"key": "a/1", "value": "v"}}, "id": id}).to_string();
    let stored = json!({"put": {"revision": 2, "previous_revision": null}});
    for (user, expected) in
        [("writer", stored.clone()), ("reader", json!({"session_expired": {}})), ("writer", stored)]
    {
        let answer = guarded.call(user, "POST", "/v1/batch", &call).await;
        assert_eq!(
            serde_json::from_str::<Value>(answer.text()).unwrap()["result"],
            expected,
            "{user}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_and_watches_survive_lost_responses() {
    const ADDS: i64 = 200;
    let server = Server::start().await;
    let proxy = LossyProxy::start(server.address).await.unwrap();
    let store = Store::connect([proxy.address.to_string()]).without_discovery();
    let store = store.timeout(WAIT_MAX).await.unwrap();
    let mut watcher = store.watch("n").start().await.unwrap();
    proxy.drop_one_in(5);
    let add = async |_| {
        let mut sums = Vec::new();
        for _ in 0..ADDS / 4 {
            sums.push(store.add("n", 1).await?);
        }
        Ok::<_, Error>(sums)
    };
    let mut sums = try_join_all((0..4).map(add)).await.unwrap().concat();
    sums.sort_unstable();
    assert!(sums.into_iter().eq(1..=ADDS) && proxy.dropped() > 5);
    let mut revisions = 2..ADDS.cast_unsigned() + 2;
    while !revisions.is_empty() {
        if let WatchEvent::Batch { revision, .. } = watcher.next().await.unwrap().unwrap() {
            assert_eq!(Some(revision.0), revisions.next());
        }
    }

    proxy.drop_one_in(1);
    let error = store.with_timeout(Duration::from_secs(2)).add("n", 1).await.unwrap_err();
    assert_eq!(error.outcome(), ErrorOutcome::Unknown, "{error}");
    assert_eq!(connect(&server).await.add("n", 0).await, Ok(ADDS + 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_on_another_machine_gets_no_token_in_plain_text() {
    const TLS_HANDSHAKE: u8 = 22;

    let server = Server::start().await;
    let client = request(&server).client().await.unwrap();
    assert!(client.endpoint().starts_with("http://"));

    // This is not a loopback address, but a connection to it stays on this machine.
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!("0.0.0.0:{}", listener.local_addr().unwrap().port());
    let member = client.member(&address).unwrap();

    let first_byte = async { listener.accept().await.unwrap().0.read_u8().await.unwrap() };
    let (_, first_byte) = tokio::join!(member.request("GET", "/v1/status", None), first_byte);
    assert_eq!(first_byte, TLS_HANDSHAKE);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_names_the_version_of_the_client() {
    let server = Server::start().await;
    let client = request(&server).client().await.unwrap();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let member = client.member(&listener.local_addr().unwrap().to_string()).unwrap();

    let read_head = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            head.push(char::from(stream.read_u8().await.unwrap()));
        }
        head
    };
    let head = tokio::select! {
        head = read_head => head,
        _ = member.request("GET", "/v1/status", None) => panic!("the request was not sent"),
    };
    assert!(head.contains(concat!("user-agent: axon/", env!("CARGO_PKG_VERSION"))), "{head}");
}

/// Behind a port-forward, the advertised address drops all packets, or leads to another cluster.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_through_a_port_forward_survives_a_lost_connection() {
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let other = Server::start().await;

    for advertised in [silent.local_addr().unwrap(), other.address] {
        let builder = axon_core::Cluster::builder().in_memory().init();
        let builder = builder.configure(|config| config.api_address = advertised.to_string());
        let cluster = builder.start().await.unwrap();
        cluster.wait_ready(WAIT_MAX).await.unwrap();

        let server = Server::of(cluster, axon_server::Options::default()).await;
        let proxy = LossyProxy::start(server.address).await.unwrap();
        let store = Store::connect([proxy.address.to_string()]).await.unwrap();
        let store = store.with_timeout(Duration::from_secs(4));

        proxy.drop_one_in(1);
        let recover = async {
            axon_testkit::until("it is lost", async || (proxy.dropped() > 0).then_some(())).await;
            proxy.drop_one_in(0);
        };
        assert_eq!(tokio::join!(store.get("k"), recover).0, Ok(None));
    }
}
