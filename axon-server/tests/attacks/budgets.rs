//! Unauthenticated clients and a reader take all that they can get of a small node. Another user
//! does not notice.

use super::SecuredCluster;
use axon_testkit::harness::http::{Client, RawConnection};
use axon_testkit::server::WAIT_MAX;
use bytes::Bytes;
use futures_util::future::{LocalBoxFuture, join_all};
use futures_util::{FutureExt, StreamExt, stream};
use h2::SendStream;
use h2::client::{ResponseFuture, SendRequest};
use hyper::Request;
use serde_json::{Value, json};
use std::any::Any;
use std::time::{Duration, Instant};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{sleep, timeout};

/// What a node chooses on a machine with 512 MiB.
const SMALL: [&str; 2] = ["--client-memory-bytes", "268435456"];

/// Returns what must be kept for it to go on.
type Attack = for<'a> fn(&'a SecuredCluster) -> LocalBoxFuture<'a, Box<dyn Any>>;

macro_rules! attacks {
    ($($(#[$attribute:meta])* $name:ident),*) => {
        const ATTACKS: &[Attack] = &[$(|cluster| $name(cluster).map(|held| Box::new(held) as _).boxed_local()),*];

        mod alone {
            $(#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
            $(#[$attribute])*
            async fn $name() {
                let cluster = super::cluster().await;
                let _held = super::$name(&cluster).await;
                super::assert_unharmed(&cluster, 300).await;
            })*
        }
    };
}

attacks!(
    unfinished_sign_ins,
    #[ignore = "slow"]
    large_heads,
    health_watches,
    watches,
    lock_queues,
    #[ignore = "expensive"]
    unread_responses,
    unread_history,
    unread_requests,
    nested_ranges,
    empty_operations,
    unfinished_transactions
);

/// An HTTP/2 connection that never reads more than `window` bytes of a response.
struct Http2<'a> {
    requests: SendRequest<Bytes>,
    headers: Vec<(&'a str, &'a str)>,
}

type Exchange = (ResponseFuture, SendStream<Bytes>);

impl<'a> Http2<'a> {
    async fn of(cluster: &'a SecuredCluster, user: &str, window: u32) -> Self {
        let socket = TcpStream::connect(cluster.node.api).await.unwrap();
        let mut builder = h2::client::Builder::new();
        builder.initial_window_size(window).initial_connection_window_size(1 << 30);
        let (requests, connection) = builder.handshake(socket).await.unwrap();
        tokio::spawn(connection);
        Self { requests, headers: cluster.headers(user) }
    }

    /// Begins a request. A `message` makes it one of gRPC, which does not end. `None` if the connection is closed.
    async fn send(&self, method: &str, path: &str, message: Option<&[u8]>) -> Option<Exchange> {
        let mut request = Request::builder().method(method).uri(format!("http://localhost{path}"));
        let media_type = message.map(|_| &("content-type", "application/grpc"));
        for (name, value) in self.headers.iter().chain(media_type) {
            request = request.header(*name, *value);
        }
        let mut requests = self.requests.clone().ready().await.ok()?;
        let (response, mut body) =
            requests.send_request(request.body(()).unwrap(), method == "GET").ok()?;
        if let Some(message) = message {
            body.send_data(framed(message), false).ok()?;
        }
        Some((response, body))
    }

    /// Sends one message of gRPC, and waits for the head of the response.
    async fn call(&self, path: &str, message: &[u8]) -> Option<hyper::Response<h2::RecvStream>> {
        let (response, mut body) = self.send("POST", path, Some(message)).await?;
        // The server may have answered already.
        let _ = body.send_data(Bytes::new(), true);
        response.await.ok()
    }

    /// Waits until the server has read all requests so far.
    async fn settle(&self) {
        if let Some((response, _)) = self.send("GET", "/livez", None).await {
            let _ = response.await;
        }
    }
}

fn framed(message: &[u8]) -> Bytes {
    [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat().into()
}

/// Encodes a field of a message that is bytes, or another message.
fn field(tag: u8, content: &[u8]) -> Vec<u8> {
    let mut field = vec![tag << 3 | 2];
    prost::encode_length_delimiter(content.len(), &mut field).unwrap();
    [field, content.into()].concat()
}

async fn unfinished_sign_ins(cluster: &SecuredCluster) -> Vec<RawConnection> {
    let head = "POST /v1/login HTTP/1.1\r\nhost: localhost\r\ncontent-length: 1048576\r\n\r\n";
    let request = [head.as_bytes(), &vec![b' '; (1 << 20) - 1]].concat();
    let mut clients = Vec::new();
    for bytes in [[request.len(); 70], [request.len() / 16; 70]].concat() {
        clients.push(RawConnection::to(cluster.node.api).await);
        clients.last_mut().unwrap().send(&request[..bytes]).await;
    }
    clients
}

async fn large_heads(cluster: &SecuredCluster) -> Vec<Exchange> {
    let mut unauthenticated = Http2::of(cluster, "", 0).await;
    let padding = "x".repeat(3_000);
    // The connection compresses each to a byte.
    unauthenticated.headers.extend([("padding", &*padding); 18]);
    let mut held = Vec::new();
    for _ in 0..5_500 {
        held.extend(unauthenticated.send("POST", "/v1/login", None).await);
    }
    unauthenticated.settle().await;
    held
}

async fn health_watches(cluster: &SecuredCluster) -> Vec<h2::RecvStream> {
    let unauthenticated = Http2::of(cluster, "", 1 << 10).await;
    let calls =
        stream::iter(0..2_000).map(|_| unauthenticated.call("/grpc.health.v1.Health/Watch", &[]));
    let responses = calls.buffer_unordered(50).collect::<Vec<_>>().await.into_iter().flatten();
    let open = responses.filter(|response| !response.headers().contains_key("grpc-status"));
    let open: Vec<_> = open.map(hyper::Response::into_body).collect();
    assert!(open.len() < 1_000, "an unauthenticated client has {} streams", open.len());
    open
}

async fn watches(cluster: &SecuredCluster) -> Option<(h2::RecvStream, SendStream<Bytes>)> {
    const WATCHES: usize = 8_000;
    let (reader, create) =
        (Http2::of(cluster, "reader", 1 << 30).await, field(1, &field(1, b"a/1")));
    let (response, mut requests) =
        reader.send("POST", "/etcdserverpb.Watch/Watch", Some(&create)).await?;
    requests.send_data(framed(&create).repeat(WATCHES).into(), false).ok()?;
    let mut responses = response.await.ok()?.into_body();
    loop {
        let data = timeout(WAIT_MAX, responses.data()).await.expect("a watch is refused")?.ok()?;
        if String::from_utf8_lossy(&data).contains("too many requests") {
            return Some((responses, requests));
        }
    }
}

async fn lock_queues(cluster: &SecuredCluster) {
    let reader = Http2::of(cluster, "reader", 1 << 20).await;
    let read = async |_| reader.send("GET", "/v1/locks/a", None).await?.0.await.ok().map(drop);
    join_all((0..600).map(read)).await;
}

async fn unread_responses(cluster: &SecuredCluster) -> Vec<hyper::Response<h2::RecvStream>> {
    let reader = Http2::of(cluster, "reader", 0).await;
    let get = async |_| reader.send("GET", "/kv/a/large", None).await?.0.await.ok();
    join_all((0..700).map(get)).await.into_iter().flatten().collect()
}

async fn unread_history(cluster: &SecuredCluster) -> Vec<Exchange> {
    // Watches `a/large` from revision 2.
    let create = field(1, &[field(1, b"a/large"), vec![0x18, 2]].concat());
    let reader = Http2::of(cluster, "reader", 0).await;
    let mut held = Vec::new();
    for _ in 0..600 {
        held.extend(reader.send("POST", "/etcdserverpb.Watch/Watch", Some(&create)).await);
        reader.settle().await;
    }
    held
}

/// Fills the windows of many connections with requests that the node cannot read: their responses
/// are not read either.
async fn unread_requests(cluster: &SecuredCluster) -> Vec<Exchange> {
    let create = field(1, &field(1, b"a/none"));
    // Asks for progress. Field 9 is unknown, and only makes the message long.
    let progress = framed(&[field(3, &[]), field(9, &[0; 1_000])].concat());
    let window = Bytes::from(progress.repeat(1_000));

    let mut held = Vec::new();
    for _ in 0..100 {
        let reader = Http2::of(cluster, "reader", 0).await;
        for _ in 0..4 {
            let stream = reader.send("POST", "/etcdserverpb.Watch/Watch", Some(&create)).await;
            let Some((response, mut requests)) = stream else { continue };
            // The node may have closed the connection.
            let _ = requests.send_data(window.clone(), false);
            held.push((response, requests));
        }
        reader.settle().await;
    }
    // The last windows are still on their way.
    sleep(Duration::from_secs(1)).await;
    held
}

async fn nested_ranges(cluster: &SecuredCluster) {
    let range = field(1, &[field(1, b"a/"), field(2, b"a0")].concat());
    for count in [64, 30] {
        let inner = field(4, &field(2, &range).repeat(count));
        let reader = Http2::of(cluster, "reader", 0).await;
        reader.call("/etcdserverpb.KV/Txn", &field(2, &inner).repeat(count)).await;
    }
}

async fn empty_operations(cluster: &SecuredCluster) {
    let reader = Http2::of(cluster, "reader", 0).await;
    reader.call("/etcdserverpb.KV/Txn", &field(2, &[]).repeat(1_000_000)).await;
    cluster
        .call("reader", "POST", "/v3/kv/txn", &format!("[{}0]", r#"{"":0},"#.repeat(440_000)))
        .await;
}

/// Sends transactions of 2 KB that take 400 KB once they are decoded, and never ends the requests.
async fn unfinished_transactions(cluster: &SecuredCluster) -> Vec<Exchange> {
    let txn = field(2, &[]).repeat(1_024);
    let reader = Http2::of(cluster, "reader", 1 << 10).await;

    let mut held = Vec::new();
    for _ in 0..20 {
        for _ in 0..50 {
            held.extend(reader.send("POST", "/etcdserverpb.KV/Txn", Some(&txn)).await);
        }
        reader.settle().await;
    }
    held
}

/// Sends wrong passwords for `other` for ever: 17 at once, each from a new address.
async fn guess(cluster: &SecuredCluster) {
    let guesses = (2..19).map(async |last| {
        for third in (0..=255).cycle() {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind(([127, 0, third, last], 0).into()).unwrap();
            let mut client = RawConnection::from(socket.connect(cluster.node.api).await.unwrap());
            let body = r#"{"user":"other","password":"wrong password"}"#;
            let head = format!("host: localhost\r\ncontent-length: {}", body.len());
            client
                .send(format!("POST /v1/login HTTP/1.1\r\n{head}\r\n\r\n{body}").as_bytes())
                .await;
            client.answer().await;
        }
    });
    join_all(guesses).await;
}

async fn cluster() -> SecuredCluster {
    let cluster = SecuredCluster::start(&SMALL).await;
    assert_eq!(
        cluster.call("writer", "PUT", "/v1/kv/a/large", &"v".repeat(1_000_000)).await.status,
        201
    );
    let puts = (0..500).map(|at| json!({"put": {"key": format!("a/{at}"), "value": "v"}}));
    cluster.ok("writer", "POST", "/v1/txn", &json!({"success": puts.collect::<Value>()})).await;
    cluster
}

/// Returns a number in the status of the node's process.
fn status(cluster: &SecuredCluster, name: &str) -> usize {
    let status = std::fs::read_to_string(format!("/proc/{}/status", cluster.node.pid())).unwrap();
    let line =
        status.lines().find_map(|line| line.strip_prefix(name)).expect("the node is running");
    line.split_whitespace().next().unwrap().parse().unwrap()
}

/// Checks that another user can write and watch, and that the node has never had `mebibytes` of memory.
async fn assert_unharmed(cluster: &SecuredCluster, mebibytes: usize) {
    let client = Client::to(cluster.node.api);
    let (head, mut watch) = client.open("/v1/watch?key=b/1", &cluster.headers("other")).await;
    assert_eq!(head.status, 200);
    cluster.ok("other", "PUT", "/v1/kv/b/1", &json!("v".repeat(1_000_000))).await;
    assert_eq!(watch.skip_progress().await.name, "change");
    let peak = status(cluster, "VmHWM:") >> 10;
    let threads = status(cluster, "Threads:");
    println!("{peak} MiB, {threads} threads");
    assert!(peak < mebibytes && threads < 64, "{peak} MiB, {threads} threads");
}

#[test]
#[ignore = "slow"]
fn all_attacks_at_once_delay_no_put_and_take_no_lock() {
    const TIME: Duration = Duration::from_secs(10);
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let cluster = runtime().block_on(cluster());
    let attack = async || {
        let repeated = ATTACKS.iter().map(async |attack| {
            loop {
                let _held = attack(&cluster).await;
                sleep(Duration::from_secs(2)).await;
            }
        });
        let _ = timeout(TIME, async { tokio::join!(join_all(repeated), guess(&cluster)) }).await;
    };
    // On a thread of its own, so that the attacker's work is not measured.
    let work = async || {
        let lock = cluster.ok("other", "POST", "/v1/locks/b/job", &json!({"ttl": 5})).await;
        let keep_alive = format!("/v1/leases/{}/keepalive", lock["lease"].as_str().unwrap());
        let mut client = RawConnection::to(cluster.node.api).await;
        let headers = cluster.headers("other");
        let (begun, mut latencies) = (Instant::now(), Vec::new());
        while begun.elapsed() < TIME {
            let sent = Instant::now();
            let put = client.call_with("PUT", "/v1/kv/b/2", &headers, b"value").await;
            latencies.push(sent.elapsed());
            let kept = client.call_with("POST", &keep_alive, &headers, b"").await;
            assert!(put.status < 300 && kept.status == 200, "{} {}", put.text(), kept.text());
            sleep(Duration::from_millis(10)).await;
        }
        latencies.sort();
        let p99 = latencies[latencies.len() * 99 / 100];
        println!("{} puts, p99 {p99:?}", latencies.len());
        axon_testkit::assert_latency(p99, Duration::from_millis(250));
        assert_unharmed(&cluster, 512).await;
    };
    std::thread::scope(|scope| {
        scope.spawn(|| runtime().block_on(attack()));
        runtime().block_on(work());
    });
}
