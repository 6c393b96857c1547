//! The protocol of gRPC, with messages written byte by byte.

use axon_core::LeaseId;
use axon_server::etcd::PutRequest;
use axon_server::{BearerToken, Options};
use axon_testkit::server::{Server, WAIT_MAX};
use axon_testkit::until;
use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Body, Frame, Incoming};
use hyper::client::conn::http2::{self, SendRequest};
use hyper::{HeaderMap, Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use std::convert::Infallible;
use std::io::Write;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time::timeout;

pub(super) async fn connect<B>(address: SocketAddr) -> SendRequest<B>
where
    B: Body<Data = Bytes, Error = Infallible> + Send + Unpin + 'static,
{
    let stream = TcpStream::connect(address).await.unwrap();
    let (client, connection) =
        http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    client
}

pub(super) fn request<B>(method: &str, body: B) -> Request<B> {
    let request = Request::post(format!("http://etcd.test/{method}"));
    request.header("content-type", "application/grpc").header("te", "trailers").body(body).unwrap()
}

/// Puts the prefix of gRPC before a message.
pub(super) fn framed(message: &[u8]) -> Bytes {
    [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat().into()
}

/// Like [`framed`], but compresses the message with gzip.
fn compressed(message: &[u8]) -> Vec<u8> {
    let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
    gzip.write_all(message).unwrap();
    [&[1], &framed(&gzip.finish().unwrap())[1..]].concat()
}

/// Returns the messages of a response, its status and its text.
pub(super) async fn outcome(response: Response<Incoming>) -> (Bytes, String, String) {
    let (head, body) = response.into_parts();
    let body = timeout(WAIT_MAX, body.collect()).await.unwrap().unwrap();
    let trailers = body.trailers().cloned().unwrap_or_default();
    let found =
        |headers: &HeaderMap, name: &str| Some(headers.get(name)?.to_str().unwrap().to_owned());
    let header = |name| found(&trailers, name).or_else(|| found(&head.headers, name));
    let (status, message) = (header("grpc-status"), header("grpc-message"));
    (body.to_bytes(), status.expect("a status"), message.unwrap_or_default())
}

#[tokio::test]
async fn a_health_watch_knows_only_the_server_as_a_whole() {
    const SERVING: u8 = 1;
    const SERVICE_UNKNOWN: u8 = 3;
    let server = Server::start().await;
    let mut client = connect(server.address).await;

    // No service, and the service `x`.
    for (message, status) in [(&[][..], SERVING), (&[0x0a, 1, b'x'], SERVICE_UNKNOWN)] {
        let watch = request("grpc.health.v1.Health/Watch", Full::new(framed(message)));
        let mut responses = client.send_request(watch).await.unwrap().into_body();
        let first = timeout(WAIT_MAX, responses.frame()).await.unwrap().unwrap().unwrap();
        assert_eq!(first.into_data().unwrap(), framed(&[0x08, status]));
    }
}

#[tokio::test]
async fn malformed_calls_get_the_errors_of_grpc() {
    let server = Server::start().await;
    let mut client = connect(server.address).await;
    // The key `a`, the value `b`.
    let put = framed(&[0x0a, 1, b'a', 0x12, 1, b'b']);
    let (answer, status, _) =
        outcome(client.send_request(request("etcdserverpb.KV/Put", Full::new(put))).await.unwrap())
            .await;
    assert_eq!((status.as_str(), answer[0]), ("0", 0));
    let huge = [&[0][..], &(3_u32 << 20).to_be_bytes()].concat();
    // A watch with 2,048 filters of one byte each.
    let filters = [&[0x0a, 0x83, 16, 0x2a, 0x80, 16][..], &[0; 2_048]].concat();
    for (method, body, code, text) in [
        (
            "etcdserverpb.KV/Nothing",
            framed(&[]),
            "12",
            "unknown method Nothing for service etcdserverpb.KV",
        ),
        ("etcdserverpb.KV/Range", framed(&[]), "3", "etcdserver: key is not provided"),
        (
            "etcdserverpb.KV/Range",
            Bytes::from(huge),
            "8",
            "grpc: received message larger than max (3145728 vs. 2097152)",
        ),
        (
            "etcdserverpb.KV/Range",
            Bytes::from_static(&[1, 0, 0, 0, 0]),
            "12",
            "grpc: compressed messages",
        ),
        (
            "etcdserverpb.KV/Range",
            Bytes::from_static(&[0, 0, 0, 0, 9, 1]),
            "13",
            "unexpected EOF in message",
        ),
        (
            "etcdserverpb.KV/Range",
            framed(&[0x0a, 200, 1]),
            "13",
            "grpc: error unmarshalling request",
        ),
        ("etcdserverpb.KV/Txn", framed(&[0x12, 0].repeat(1_025)), "3", "too many operations"),
        ("etcdserverpb.Watch/Watch", framed(&filters), "3", "too many operations"),
    ] {
        let answer = client.send_request(request(method, Full::new(body))).await.unwrap();
        let (_, found, message) = outcome(answer).await;
        assert_eq!(found, code, "{method}: {message}");
        assert!(message.contains(text), "{message}");
    }
    // The other routes work over HTTP/2, too.
    let get = Request::get("http://127.0.0.1/kv/a").body(Full::default()).unwrap();
    let answer = client.send_request(get).await.unwrap().into_body().collect().await.unwrap();
    assert_eq!(answer.to_bytes(), r#"{"key":"a","value":"b"}"#);
}

#[tokio::test]
async fn a_stream_answers_while_requests_arrive_and_ends_with_the_server() {
    let server = Server::start().await;
    let (requests, mut queue) = mpsc::unbounded_channel::<Bytes>();
    let frames = futures_util::stream::poll_fn(move |context| {
        queue
            .poll_recv(context)
            .map(|bytes| bytes.map(|bytes| Ok::<_, Infallible>(Frame::data(bytes))))
    });
    let mut client = connect(server.address).await;
    let call = request("etcdserverpb.Watch/Watch", StreamBody::new(frames));
    // A watch of the key `a`.
    requests.send(framed(&[0x0a, 3, 0x0a, 1, b'a'])).unwrap();
    let mut responses = client.send_request(call).await.unwrap().into_body();
    let mut next = async || timeout(WAIT_MAX, responses.frame()).await.unwrap().unwrap().unwrap();
    let created = next().await.into_data().unwrap();
    assert!(created.ends_with(&[0x18, 1]), "field 3 is `created`: {created:?}");
    // Asks for progress: the response has no event, and the id -1.
    requests.send(framed(&[0x1a, 0])).unwrap();
    let progress = next().await.into_data().unwrap();
    let no_watch = [0x10, 255, 255, 255, 255, 255, 255, 255, 255, 255, 1];
    assert!(progress.ends_with(&no_watch), "{progress:?}");
    server.cluster.store().put("a", "value").await.unwrap();
    let event = next().await.into_data().unwrap();
    assert!(event.windows(5).any(|part| part == b"value"), "{event:?}");

    let stopped = server.stop();
    let trailers = next().await.into_trailers().unwrap();
    assert_eq!(trailers["grpc-status"], "14");
    assert_eq!(timeout(WAIT_MAX, stopped).await.unwrap().unwrap(), 0, "no connection is cut off");
}

#[tokio::test]
async fn a_server_with_a_token_requires_it_here_too() {
    let token = "a-token-of-some-length";
    let server =
        Server::with(Options { token: BearerToken::new(token), ..Options::default() }).await;
    let mut client = connect(server.address).await;
    let right = format!("Bearer {token}");
    for (shown, expected) in [("", "3"), ("Bearer another-token", "16"), (&right, "0")] {
        let mut call = request("etcdserverpb.Maintenance/Status", Full::new(framed(&[])));
        if !shown.is_empty() {
            call.headers_mut().insert("authorization", shown.parse().unwrap());
        }
        let (_, status, _) = outcome(client.send_request(call).await.unwrap()).await;
        assert_eq!(status, expected, "{shown}");
    }
}

#[tokio::test]
async fn one_stream_keeps_thousands_of_leases_alive_in_time() {
    const REQUESTS: usize = 20_000;
    let server = Server::start().await;
    let leases = server.cluster.store().leases();
    leases.grant(Some(LeaseId(7)), Duration::from_secs(99)).await.unwrap();
    // One after the other, with a confirmation of the leader for each, they would take minutes.
    let requests = [framed(&[0x08, 7]), framed(&[0x08, 8])].concat().repeat(REQUESTS / 2);
    let call = request("etcdserverpb.Lease/LeaseKeepAlive", Full::new(requests.into()));
    let response = connect(server.address).await.send_request(call).await.unwrap();
    let (mut responses, status, _) = outcome(response).await;
    assert_eq!(status, "0");
    // The id, and the time to live of the lease that exists.
    for end in [&[0x10, 7, 0x18, 99][..], &[0x10, 8]].iter().cycle().take(REQUESTS) {
        let message = responses.split_to(5 + usize::from(responses[4]));
        assert!(message.ends_with(end), "{message:?}");
    }
}

/// The server runs on this test's thread, and each yield makes the runtime poll its task again.
#[cfg(tokio_unstable)]
#[tokio::test]
async fn a_stream_of_compressed_messages_lets_other_tasks_run() {
    const MESSAGES: usize = 200;
    let server = Server::start().await;
    let mut client = connect(server.address).await;

    // These messages have only an unknown field, so they get no response. The last is malformed.
    let padding = [&[0x7a, 0x80, 0x80, 0x02][..], &vec![0; 32 << 10]].concat();
    let body = [compressed(&padding).repeat(MESSAGES), compressed(&[0xff])].concat();
    let mut call = request("etcdserverpb.Watch/Watch", Full::new(body.into()));
    call.headers_mut().insert("grpc-encoding", "gzip".parse().unwrap());

    let (_, status, text) = outcome(client.send_request(call).await.unwrap()).await;
    assert_eq!(status, "13", "{text}");
    let polls = tokio::runtime::Handle::current().metrics().worker_poll_count(0);
    assert!(polls >= MESSAGES as u64, "tasks were polled only {polls} times");
}

#[tokio::test]
async fn a_request_may_be_compressed_with_gzip_and_is_counted() {
    let server = Server::start().await;
    let mut client = connect(server.address).await;
    // The second one is a few kilobytes until it is decompressed.
    for (value_bytes, expected) in [(9, "0"), (3 << 20, "8")] {
        let put = PutRequest {
            key: "a".into(),
            value: vec![0; value_bytes].into(),
            ..PutRequest::default()
        };
        let body = compressed(&put.encode_to_vec());
        let mut call = request("etcdserverpb.KV/Put", Full::new(body.into()));
        call.headers_mut().insert("grpc-encoding", "gzip".parse().unwrap());
        let (_, status, text) = outcome(client.send_request(call).await.unwrap()).await;
        assert_eq!(status, expected, "{text}");
    }
    for code in ["OK", "ResourceExhausted"] {
        let labels = r#"grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary""#;
        let line = format!(r#"grpc_server_handled_total{{grpc_code="{code}",{labels}}} 1"#);
        let has_line =
            async || server.call("GET", "/metrics", "").await.text().contains(&line).then_some(());
        until(&line, has_line).await;
    }
}
