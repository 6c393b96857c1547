//! Requests and answers over TCP and memory: order, deadlines, broken connections and rejected peers.

mod greeting;
mod hostile;

use async_trait::async_trait;
use axon_core::internals::transport::memory::{Cut, Faults, MemNetwork};
use axon_core::internals::transport::rpc::{
    self, BODY_BYTES_MAX, Handler, Hello, PROTOCOL, Refusal, RpcClient,
};
use axon_core::internals::transport::tcp::TcpTransport;
use axon_core::transport::{Lane, RefusalCode, Transport, TransportError};
use axon_core::{ClusterId, NodeId};
use axon_testkit::until;
use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{FutureExt, SinkExt, StreamExt};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{Notify, Semaphore};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

const DEADLINE: Duration = Duration::from_secs(30);
const SHORT_TIMEOUT: Duration = Duration::from_millis(200);
const CLUSTER: ClusterId = ClusterId(7);

fn hello(node: u64) -> Hello {
    Hello::new(Some(CLUSTER), Some(NodeId(node)), format!("n{node}"), Lane::Control)
}

/// Interprets the first letter of a body: `e` echoes the rest, `g` waits for the gate first, `n` never
/// answers, `w` returns the name of the peer. Records the order of requests.
#[derive(Default)]
struct ScriptedHandler {
    gate: Notify,
    begun: Mutex<Vec<Bytes>>,
    running: AtomicUsize,
    running_max: AtomicUsize,
}

#[async_trait]
impl Handler for ScriptedHandler {
    async fn handle(&self, peer: &Hello, body: Bytes) -> Bytes {
        self.begun.lock().unwrap().push(body.clone());
        let running = self.running.fetch_add(1, Ordering::SeqCst) + 1;
        self.running_max.fetch_max(running, Ordering::SeqCst);
        let answer = match body.first() {
            Some(b'g') => {
                self.gate.notified().await;
                body.slice(1..)
            }
            Some(b'n') => std::future::pending().await,
            Some(b'w') => Bytes::from(peer.name.clone()),
            _ => body.slice(1.min(body.len())..),
        };
        self.running.fetch_sub(1, Ordering::SeqCst);
        answer
    }
}

/// Accepts peers of its cluster and serves up to `in_flight_max` requests concurrently.
struct TestRpcServer {
    handler: Arc<ScriptedHandler>,
    accepted: Arc<AtomicUsize>,
    accepting: JoinHandle<()>,
}

impl TestRpcServer {
    fn start(transport: Arc<dyn Transport>, in_flight_max: usize) -> Self {
        let (handler, accepted) =
            (Arc::new(ScriptedHandler::default()), Arc::new(AtomicUsize::new(0)));
        let (handler_of_all, count) = (handler.clone(), accepted.clone());
        let accepting = tokio::spawn(async move {
            let mut connections = tokio::task::JoinSet::new();
            while let Ok(channel) = transport.accept().await {
                let (handler, count) = (handler_of_all.clone(), count.clone());
                connections.spawn(async move {
                    let Ok((peer, channel)) = rpc::accept(channel, DEADLINE, decide).await else {
                        return;
                    };
                    count.fetch_add(1, Ordering::SeqCst);
                    let _ = rpc::serve(peer, channel, handler, in_flight_max).await;
                });
            }
        });
        Self { handler, accepted, accepting }
    }

    /// Stops immediately, and waits until every connection is closed.
    async fn stop(self) {
        self.accepting.abort();
        let _ = self.accepting.await;
    }
}

fn decide(peer: &Hello) -> Result<Hello, Refusal> {
    if peer.cluster_id.is_some_and(|id| id != CLUSTER) {
        return Err(Refusal::new(RefusalCode::WrongCluster, "this is cluster 7"));
    }
    if peer.node_id == Some(NodeId(66)) {
        return Err(Refusal::new(RefusalCode::Removed, "id 66 was removed"));
    }
    Ok(hello(2))
}

fn client_with(transport: &Arc<dyn Transport>, address: &str, hello: Hello) -> RpcClient {
    RpcClient::new(transport.clone(), address, hello, None)
}

/// A client, a server and their network.
struct RpcPair {
    network: MemNetwork,
    a: Arc<dyn Transport>,
    server: TestRpcServer,
    client: RpcClient,
}

/// Connects a client `a` and a server `b` in memory.
fn connect_in_memory(in_flight_max: usize) -> RpcPair {
    let network = MemNetwork::new();
    let a: Arc<dyn Transport> = Arc::new(network.transport("a"));
    let server = TestRpcServer::start(Arc::new(network.transport("b")), in_flight_max);
    let client = client_with(&a, "b", hello(1));
    RpcPair { network, a, server, client }
}

async fn tcp() -> Arc<dyn Transport> {
    let address = axon_testkit::ports::address().to_string();
    Arc::new(TcpTransport::bind(&address, None).await.unwrap())
}

fn body(text: impl Into<String>) -> Bytes {
    Bytes::from(text.into())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_requests_share_one_connection_over_tcp() {
    let (a, b) = (tcp().await, tcp().await);
    let address = b.local_address();
    let server = TestRpcServer::start(b, 64);
    let client = client_with(&a, &address, hello(1));
    let ask = async |number: usize| {
        let text = format!("{number:0>width$}", width = 1 + number * 37 % 20_000);
        let answer = client.request(body(format!("e{text}")), DEADLINE).await.unwrap();
        assert!(answer == text, "request {number} got the answer of another one");
    };
    join_all((0..500).map(ask)).await;
    assert_eq!(server.accepted.load(Ordering::SeqCst), 1);
    assert!(client.is_connected());
    assert_eq!(client.request(body("w"), DEADLINE).await.unwrap(), "n1");
}

#[tokio::test]
async fn bodies_of_every_size_come_back_over_tcp() {
    let (a, b) = (tcp().await, tcp().await);
    let address = b.local_address();
    let _server = TestRpcServer::start(b, 4);
    let client = client_with(&a, &address, hello(1));
    for size in [0, 1, 8, 9, 4096, 8184, 8192, 40_000, BODY_BYTES_MAX - 1] {
        let sent: Bytes = std::iter::once(b'e').chain((0..size).map(|n| n as u8)).collect();
        let answer = client.request(sent.clone(), DEADLINE).await.unwrap();
        assert!(answer == sent[1..], "{size} bytes");
    }
    assert_eq!(client.request(Bytes::new(), DEADLINE).await.unwrap(), Bytes::new());
    let got = BODY_BYTES_MAX + 1;
    let error = client.request(Bytes::from(vec![0; got]), DEADLINE).await;
    assert_eq!(error, Err(TransportError::FrameTooLarge { limit: BODY_BYTES_MAX, got }));
    assert!(client.is_connected());
}

#[tokio::test(start_paused = true)]
async fn requests_start_in_order_and_can_be_answered_out_of_order() {
    let RpcPair { server, client, .. } = connect_in_memory(64);
    let mut gated = Box::pin(client.request(body("gslow"), DEADLINE));
    assert!(gated.as_mut().now_or_never().is_none());
    let requests: Vec<_> =
        (0..50).map(|n| client.request(body(format!("e{n}")), DEADLINE)).collect();
    for (number, answer) in join_all(requests).await.into_iter().enumerate() {
        assert_eq!(answer.unwrap(), number.to_string());
    }
    assert!(gated.as_mut().now_or_never().is_none(), "it is still waiting");
    server.handler.gate.notify_one();
    assert_eq!(gated.await.unwrap(), "slow");
    let begun = server.handler.begun.lock().unwrap().clone();
    let expected: Vec<_> =
        std::iter::once(body("gslow")).chain((0..50).map(|n| body(format!("e{n}")))).collect();
    assert_eq!(begun, expected);
}

#[tokio::test(start_paused = true)]
async fn the_server_limits_concurrent_requests() {
    let RpcPair { server, client, .. } = connect_in_memory(8);
    let requests = join_all((0..100).map(|n| client.request(body(format!("g{n}")), DEADLINE)));
    let handler = &server.handler;
    let opening = async {
        for _ in 0..100 {
            until("a request runs", async || {
                (handler.running.load(Ordering::SeqCst) > 0).then_some(())
            })
            .await;
            handler.gate.notify_waiters();
            tokio::task::yield_now().await;
            handler.gate.notify_one();
        }
        std::future::pending::<()>().await;
    };
    let answers = tokio::select! { answers = requests => answers, () = opening => unreachable!() };
    assert!(answers.into_iter().all(|answer| answer.is_ok()));
    assert_eq!(handler.running_max.load(Ordering::SeqCst), 8);
}

#[tokio::test(start_paused = true)]
async fn a_request_ends_at_its_own_deadline() {
    let RpcPair { client, server, .. } = connect_in_memory(64);
    let begun = Instant::now();
    let (long, short) = (Duration::from_millis(900), Duration::from_millis(100));
    let late = async |timeout: Duration| {
        let error = client.request(body("never"), timeout).await.unwrap_err();
        assert_eq!(error, TransportError::Timeout { waited: timeout });
        let took = begun.elapsed();
        assert!(took >= timeout && took <= timeout + Duration::from_millis(2), "{took:?}");
    };
    // The later deadline comes first, so that the sweep has to be rescheduled.
    tokio::join!(late(long), late(short), async {
        assert_eq!(client.request(body("eok"), DEADLINE).await.unwrap(), "ok");
    });
    assert_eq!(
        server.accepted.load(Ordering::SeqCst),
        1,
        "a timeout does not break the connection"
    );
}

#[tokio::test(start_paused = true)]
async fn an_answer_after_the_deadline_is_ignored() {
    let RpcPair { client, server, .. } = connect_in_memory(64);
    let late = client.request(body("glate"), SHORT_TIMEOUT).await;
    assert!(matches!(late, Err(TransportError::Timeout { .. })));
    server.handler.gate.notify_one();
    assert_eq!(client.request(body("enext"), DEADLINE).await.unwrap(), "next");
}

#[tokio::test(start_paused = true)]
async fn a_broken_connection_fails_waiting_requests_and_the_next_one_reconnects() {
    let RpcPair { network, client, server, .. } = connect_in_memory(64);
    client.request(body("e"), DEADLINE).await.unwrap();
    let mut waiting: Vec<_> =
        (0..10).map(|_| Box::pin(client.request(body("n"), DEADLINE))).collect();
    for request in &mut waiting {
        assert!(request.as_mut().now_or_never().is_none());
    }
    until("all are sent", async || {
        (server.handler.running.load(Ordering::SeqCst) == 10).then_some(())
    })
    .await;
    let broken_at = Instant::now();
    network.cut("a", "b", Some(Cut::Break));
    for failed in join_all(waiting).await {
        assert!(
            matches!(failed, Err(TransportError::Closed { .. })),
            "it may have been sent: {failed:?}"
        );
    }
    assert_eq!(broken_at.elapsed(), Duration::ZERO);
    assert!(!client.is_connected());
    network.heal();
    assert_eq!(client.request(body("eagain"), DEADLINE).await.unwrap(), "again");
    assert_eq!(server.accepted.load(Ordering::SeqCst), 2);
}

#[tokio::test(start_paused = true)]
async fn after_a_failed_dial_requests_fail_immediately_until_the_back_off_ends() {
    let RpcPair { network, client, .. } = connect_in_memory(64);
    network.cut("a", "b", Some(Cut::Break));
    let ask = async || client.request(body("e"), DEADLINE).await.unwrap_err();
    assert!(matches!(ask().await, TransportError::Unreachable { .. }));
    network.heal();
    let begun = Instant::now();
    assert!(matches!(ask().await, TransportError::Unreachable { .. }), "it backs off");
    assert_eq!(begun.elapsed(), Duration::ZERO);
    tokio::time::advance(Duration::from_millis(51)).await;
    client.request(body("e"), DEADLINE).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_back_off_grows_to_200_ms() {
    let RpcPair { network, client, .. } = connect_in_memory(64);
    network.cut("a", "b", Some(Cut::Break));
    for round in 0..20 {
        let error = client.request(body("e"), DEADLINE).await.unwrap_err();
        assert!(matches!(error, TransportError::Unreachable { .. }), "{error}");
        let least = Duration::from_millis(25 << round.min(2));
        tokio::time::advance(least.saturating_sub(Duration::from_millis(1))).await;
        if round == 19 {
            network.heal();
        }
        let error = client.request(body("e"), DEADLINE).await.unwrap_err();
        assert!(matches!(error, TransportError::Unreachable { .. }), "{error}");
        let rest = Duration::from_millis(202).saturating_sub(least);
        tokio::time::advance(rest).await;
    }
    client.request(body("e"), DEADLINE).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn unsent_requests_are_distinguished_from_possibly_sent_ones() {
    let RpcPair { network, client, .. } = connect_in_memory(64);
    network.cut("a", "b", Some(Cut::Stall));
    // The dial gets no answer and outlasts the request.
    let unsent = client.request(body("e"), SHORT_TIMEOUT).await.unwrap_err();
    assert!(matches!(unsent, TransportError::Unreachable { .. }), "{unsent}");
    network.heal();
    client.request(body("e"), DEADLINE).await.unwrap();
    network.cut("a", "b", Some(Cut::Stall));
    let sent = client.request(body("e"), SHORT_TIMEOUT).await.unwrap_err();
    assert!(matches!(sent, TransportError::Timeout { .. }), "{sent}");
}

#[tokio::test(start_paused = true)]
async fn a_silent_connection_is_closed_and_reestablished() {
    let RpcPair { network, client, server, .. } = connect_in_memory(64);
    client.request(body("e"), DEADLINE).await.unwrap();
    network.isolate("b", Some(Cut::Stall));
    let begun = Instant::now();
    while client.is_connected() {
        client.request(body("e"), SHORT_TIMEOUT).await.unwrap_err();
    }
    assert!(begun.elapsed() <= Duration::from_millis(1300), "{:?}", begun.elapsed());
    tokio::time::advance(Duration::from_mins(1)).await;
    network.isolate("b", None);
    let healed = Instant::now();
    while client.request(body("e"), SHORT_TIMEOUT).await.is_err() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert!(healed.elapsed() <= Duration::from_secs(2), "{:?}", healed.elapsed());
    assert_eq!(server.accepted.load(Ordering::SeqCst), 2);
}

#[tokio::test(start_paused = true)]
async fn idle_connections_are_closed_at_both_ends() {
    let RpcPair { client, server, network, a } = connect_in_memory(64);
    client.request(body("e"), DEADLINE).await.unwrap();
    tokio::time::sleep(Duration::from_secs(31)).await;
    assert!(!client.is_connected());
    client.request(body("e"), DEADLINE).await.unwrap();
    assert_eq!(server.accepted.load(Ordering::SeqCst), 2);
    // A peer that disappeared does not keep the server's end open forever.
    let (_, mut channel) = rpc::dial(&*a, "b", &hello(1), None, DEADLINE).await.unwrap();
    network.isolate("a", Some(Cut::Stall));
    tokio::time::sleep(Duration::from_mins(3)).await;
    network.heal();
    assert!(channel.stream.next().await.is_none(), "the server has closed the connection");
}

#[tokio::test(start_paused = true)]
async fn dropping_a_client_closes_its_connection_and_ends_its_requests() {
    let RpcPair { client, server, .. } = connect_in_memory(64);
    let mut waiting = Box::pin(client.request(body("g"), DEADLINE));
    assert!(waiting.as_mut().now_or_never().is_none());
    until("the request runs", async || {
        (server.handler.running.load(Ordering::SeqCst) == 1).then_some(())
    })
    .await;
    drop(waiting);
    let handlers = Arc::strong_count(&server.handler);
    drop(client);
    until("the connection is closed", async || {
        (Arc::strong_count(&server.handler) < handlers).then_some(())
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn requests_over_the_client_limit_wait_and_time_out_unsent() {
    let RpcPair { a, server, .. } = connect_in_memory(64);
    let client = client_with(&a, "b", hello(1));
    // Each counts as 1,024 requests.
    let large = Bytes::from(vec![b'g'; (16 << 20) - 1]);
    let mut holding: Vec<_> =
        (0..4).map(|_| Box::pin(client.request(large.clone(), DEADLINE))).collect();
    for request in &mut holding {
        assert!(request.as_mut().now_or_never().is_none());
    }
    let error = client.request(body("e"), SHORT_TIMEOUT).await.unwrap_err();
    assert!(matches!(error, TransportError::Unreachable { .. }), "{error}");
    server.handler.gate.notify_waiters();
    join_all(holding).await.into_iter().for_each(|answer| drop(answer.unwrap()));
    client.request(Bytes::from(vec![b'e'; 1 << 20]), DEADLINE).await.unwrap();
}

#[tokio::test]
async fn a_client_reconnects_to_a_restarted_server() {
    let (a, b) = (tcp().await, tcp().await);
    let address = b.local_address();
    let server = TestRpcServer::start(b, 64);
    let client = client_with(&a, &address, hello(1));
    client.request(body("e"), DEADLINE).await.unwrap();
    server.stop().await;
    let failed = client.request(body("e"), DEADLINE).await.unwrap_err();
    let lost = matches!(failed, TransportError::Closed { .. } | TransportError::Unreachable { .. });
    assert!(lost, "{failed}");
    let b: Arc<dyn Transport> = Arc::new(TcpTransport::bind(&address, None).await.unwrap());
    let _server = TestRpcServer::start(b, 64);
    let again = async {
        while client.request(body("e"), DEADLINE).await.is_err() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(DEADLINE, again).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn on_lossy_links_every_request_ends_and_gets_its_own_answer() {
    let RpcPair { network, client, server, .. } = connect_in_memory(16);
    let delay_max = Duration::from_millis(8);
    network.set_all_faults(Faults { delay_max, break_probability: 0.02, ..Faults::default() });
    let (answered, slots) = (AtomicUsize::new(0), Semaphore::new(20));
    let ask = async |number: usize| {
        let _slot = slots.acquire().await.unwrap();
        tokio::time::sleep(Duration::from_millis(number as u64 % 50)).await;
        let begun = Instant::now();
        let result = client.request(body(format!("e{number}")), SHORT_TIMEOUT).await;
        assert!(begun.elapsed() <= SHORT_TIMEOUT + Duration::from_millis(2));
        match result {
            Ok(answer) => {
                assert_eq!(answer, number.to_string());
                answered.fetch_add(1, Ordering::SeqCst);
            }
            // While the client backs off, requests fail immediately: without a pause here, a few seconds of
            // back-off would use up most of them.
            Err(TransportError::Unreachable { .. }) => tokio::time::sleep(SHORT_TIMEOUT).await,
            Err(TransportError::Closed { .. } | TransportError::Timeout { .. }) => {}
            Err(other) => panic!("{other:?}"),
        }
    };
    join_all((0..3_000).map(ask)).await;
    let (answered, accepted) = (answered.into_inner(), server.accepted.load(Ordering::SeqCst));
    assert!(answered > 500, "{answered} answered");
    assert!(accepted > 10, "{accepted} connections");
    assert_eq!(server.handler.running.load(Ordering::SeqCst), 0);
}

#[test]
fn a_simulation_of_clients_and_servers_replays_exactly() {
    let run = |seed: u64| {
        axon_testkit::simulate(seed, async {
            let RpcPair { network, client, server: _server, .. } = connect_in_memory(16);
            let delay_max = Duration::from_millis(20);
            let faults = Faults { delay_max, break_probability: 0.01, ..Faults::default() };
            network.set_all_faults(faults);
            let (begun, trace) = (Instant::now(), Mutex::new(Vec::new()));
            let ask = async |number: u64| {
                tokio::time::sleep(Duration::from_millis(number * 7 % 300)).await;
                let answer = client.request(body(format!("e{number}")), SHORT_TIMEOUT).await;
                trace.lock().unwrap().push((begun.elapsed(), number, answer));
            };
            join_all((0..300).map(ask)).await;
            trace.into_inner().unwrap()
        })
    };
    let traces: Vec<_> = (0..10).map(run).collect();
    assert!(traces == (0..10).map(run).collect::<Vec<_>>(), "the same seeds give different traces");
    assert!(traces.windows(2).all(|pair| pair[0] != pair[1]), "traces depend on the seed");
}
