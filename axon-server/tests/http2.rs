//! HTTP/2 connections, and clients that break off.

use axon_core::config::Secret;
use axon_server::Options;
use axon_server::net::Timeouts;
use axon_server::net::tls::{Certificates, Tls, TlsVersion, client_config};
use axon_testkit::server::{Server, WAIT_MAX};
use bytes::Bytes;
use h2::client::{ResponseFuture, SendRequest};
use h2::{Reason, SendStream};
use hyper::Request;
use hyper::http::request::Builder;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio::time::timeout;

struct H2Client {
    requests: SendRequest<Bytes>,
    /// Ends when the server closes the connection.
    connection: JoinHandle<Result<(), h2::Error>>,
}

impl H2Client {
    async fn to(address: SocketAddr) -> Self {
        let socket = TcpStream::connect(address).await.unwrap();
        let (requests, connection) = h2::client::handshake(socket).await.unwrap();
        Self { requests, connection: tokio::spawn(connection) }
    }

    /// Sends a request whose body does not end, and waits until the server has that much.
    async fn begin(
        &mut self,
        head: Builder,
        body: &'static [u8],
    ) -> (ResponseFuture, SendStream<Bytes>) {
        let (response, mut stream) =
            self.requests.send_request(head.body(()).unwrap(), false).unwrap();
        stream.send_data(body.into(), false).unwrap();
        assert_eq!(self.call("GET", "/livez").await.0, 200);
        (response, stream)
    }

    /// Returns the status, the announced length and the body of a response.
    async fn call(&mut self, method: &str, path: &str) -> (u16, Option<usize>, Vec<u8>) {
        let request = head(method, path).body(()).unwrap();
        let (response, _) = self.requests.send_request(request, true).unwrap();
        let (head, mut stream) = timeout(WAIT_MAX, response).await.unwrap().unwrap().into_parts();
        let mut body = Vec::new();
        while let Some(data) = stream.data().await {
            body.extend(data.unwrap());
        }
        let length = head.headers.get("content-length");
        (head.status.as_u16(), length.map(|length| length.to_str().unwrap().parse().unwrap()), body)
    }
}

fn head(method: &str, path: &str) -> Builder {
    Request::builder().method(method).uri(format!("http://localhost{path}"))
}

/// Resets a request after `body`, for each of several reasons. The key `a` must not be written.
async fn assert_reset_writes_nothing(head: impl Fn() -> Builder, body: &'static [u8]) {
    let server = Server::start().await;
    let mut client = H2Client::to(server.address).await;
    for reason in [Reason::NO_ERROR, Reason::CANCEL] {
        let (_response, mut stream) = client.begin(head(), body).await;
        stream.send_reset(reason);
        assert_eq!(client.call("GET", "/livez").await.0, 200);
        // Queued behind the write, if there is one.
        server.cluster.store().put("later", "v").await.unwrap();
        assert_eq!(client.call("GET", "/v1/kv/a").await.0, 404, "{reason}");
    }
}

#[tokio::test]
async fn a_part_of_a_value_is_not_stored() {
    assert_reset_writes_nothing(|| head("PUT", "/v1/kv/a"), b"the first half").await;
}

#[tokio::test]
async fn a_call_that_is_reset_after_its_message_ends() {
    let put = || head("POST", "/etcdserverpb.KV/Put").header("content-type", "application/grpc");
    // The key `a`, the value `b`.
    assert_reset_writes_nothing(put, &[0, 0, 0, 0, 6, 0x0a, 1, b'a', 0x12, 1, b'b']).await;
}

#[tokio::test]
async fn a_response_to_head_has_the_length_but_no_body() {
    let server = Server::start().await;
    server.cluster.store().put("a", "value").await.unwrap();
    let mut client = H2Client::to(server.address).await;
    for path in ["/kv/a", "/v1/kv/a", "/kv/missing", "/version"] {
        let (status, length, body) = client.call("GET", path).await;
        assert_eq!(length, Some(body.len()), "{path}");
        assert_eq!(client.call("HEAD", path).await, (status, length, Vec::new()), "{path}");
    }
}

#[tokio::test]
async fn a_body_that_is_announced_as_too_large_is_not_waited_for() {
    let server = Server::start().await;
    let mut client = H2Client::to(server.address).await;
    let put = head("PUT", "/v1/kv/a").header("content-length", 1 << 30);
    let (response, _stream) = client.begin(put, b"v").await;
    assert_eq!(timeout(WAIT_MAX, response).await.unwrap().unwrap().status(), 413);
}

/// Otherwise its client would keep it, and be rejected even when there is room again.
#[tokio::test]
async fn a_connection_beyond_the_maximum_is_closed_after_a_response() {
    let connections_max = 1.try_into().unwrap();
    let server = Server::with(Options { connections_max, ..Options::default() }).await;
    let mut first = H2Client::to(server.address).await;
    assert_eq!(first.call("GET", "/kv").await.0, 200);
    let mut surplus = H2Client::to(server.address).await;
    assert_eq!(surplus.call("GET", "/kv").await.0, 503);
    timeout(WAIT_MAX, surplus.connection).await.expect("it is closed").unwrap().unwrap();
    assert_eq!(first.call("GET", "/kv").await.0, 200);
}

#[tokio::test]
async fn a_client_that_negotiates_http2_and_sends_nothing_is_disconnected() {
    let secret = Secret::new("86a3f7d0c1e95b24").unwrap();
    let mut config = client_config(&secret);
    // As a proxy offers them.
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    let certificates = Certificates::Cluster { secret, hosts: Vec::new() };
    let tls = Some(Arc::new(Tls::new(&certificates, None, TlsVersion::V1_3).unwrap()));
    let timeouts = Timeouts { head: Duration::from_secs(1), ..Timeouts::default() };
    let server = Server::with(Options { tls, timeouts, ..Options::default() }).await;
    let mut client = crate::access::connect(server.address, config).await.unwrap();
    assert_eq!(client.get_ref().1.alpn_protocol(), Some(&b"h2"[..]));
    let closed = timeout(WAIT_MAX, client.read_to_end(&mut Vec::new())).await.is_ok();
    assert!(closed);
}

/// Encodes an HTTP/2 frame.
fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// After a stall, the server reads many calls together with their cancellations.
#[tokio::test]
async fn cancelled_calls_do_not_end_their_connection() {
    const HEADERS: u8 = 1;
    const RST_STREAM: u8 = 3;
    const SETTINGS: u8 = 4;
    const GOAWAY: u8 = 7;
    const END_STREAM_AND_HEADERS: u8 = 5;
    let get = |stream| {
        frame(HEADERS, END_STREAM_AND_HEADERS, stream, b"\x82\x86\x04\x08/v1/kv/a\x01\x09localhost")
    };

    let server = Server::start().await;
    for calls in [21, 10_000] {
        let mut sent = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        sent.extend(frame(SETTINGS, 0, 0, &[]));
        for stream in (1..2 * calls).step_by(2) {
            sent.extend(get(stream));
            sent.extend(frame(RST_STREAM, 0, stream, &u32::from(Reason::CANCEL).to_be_bytes()));
        }
        let last = 2 * calls + 1;
        sent.extend(get(last));

        let (mut reader, mut writer) =
            TcpStream::connect(server.address).await.unwrap().into_split();
        let answered = async {
            loop {
                let mut head = [0; 9];
                reader.read_exact(&mut head).await.unwrap();
                let mut payload = vec![0; usize::from(u16::from_be_bytes([head[1], head[2]]))];
                reader.read_exact(&mut payload).await.unwrap();

                assert_ne!(head[3], GOAWAY, "{calls} calls: {}", payload.escape_ascii());
                if head[3] == HEADERS && head[5..] == last.to_be_bytes() {
                    return;
                }
            }
        };
        let (written, answered) =
            tokio::join!(writer.write_all(&sent), timeout(WAIT_MAX, answered));
        written.unwrap();
        answered.unwrap();
    }
}
