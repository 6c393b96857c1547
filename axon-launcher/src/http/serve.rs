//! Accepts connections, enforces their limits, and passes requests to the router.
//!
//! [`axon_server::net`] enforces the limits on request heads, idle connections and stalled
//! responses. This module adds a timeout for request bodies, so that a slow client holds neither a
//! connection nor a node behind the proxy.

use crate::auth::guard::ClientAddress;
use axon_server::net::tls::Tls;
use axon_server::net::{
    self, BodyHandle, Connection, ConnectionLimits, IpNet, RequestBody, Timeouts,
};
use axon_server::wire::problem::{Code, Problem};
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use axum::{BoxError, Router};
use bytes::Bytes;
use hyper::Request;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tower::ServiceExt;

/// More than dashboards and scripts ever need.
const CONNECTIONS_MAX: usize = 2_000;
/// File descriptors per connection: its own, and one for a proxied request or a log file.
const DESCRIPTORS: u64 = 2;

/// How long a request's body may take to arrive.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// Serves requests at `listener` with `router`. Other machines must use `tls`.
///
/// Each request has its [`Connection`] and its [`ClientAddress`] as extensions. Dropping the future
/// closes every connection.
pub async fn serve(
    listener: TcpListener,
    router: Router,
    tls: Arc<Tls>,
    trusted_proxies: Arc<[IpNet]>,
) {
    // The launcher never drains connections, so this channel stays false.
    let (_sender, draining) = watch::channel(false);

    let on_connection = |stream, connection| {
        serve_connection(
            stream,
            connection,
            router.clone(),
            tls.clone(),
            trusted_proxies.clone(),
            draining.clone(),
        )
    };
    ConnectionLimits::new(CONNECTIONS_MAX, DESCRIPTORS)
        .accept(&listener, &mut JoinSet::new(), on_connection)
        .await;
}

/// Completes the TLS handshake, if there is one, and serves HTTP/1.1 until the connection ends.
async fn serve_connection(
    stream: TcpStream,
    connection: Connection,
    router: Router,
    tls: Arc<Tls>,
    trusted_proxies: Arc<[IpNet]>,
    draining: watch::Receiver<bool>,
) {
    // The empty list names the networks that may connect without TLS, apart from this machine.
    let timeouts = Timeouts::default();
    let Some(socket) = net::open(stream, Some(&tls), &[], timeouts, draining.clone()).await else {
        return;
    };

    let handle = move |mut request: Request<RequestBody>| {
        let address = net::client_behind(&trusted_proxies, connection.address(), request.headers());
        request.extensions_mut().insert(ClientAddress(address));
        request.extensions_mut().insert(connection.clone());
        respond(router.clone(), request)
    };
    net::drive(socket, handle, timeouts, draining).await;
}

/// Routes a request, or responds with 408 if its body does not arrive in time.
async fn respond<B>(router: Router, request: Request<B>) -> Response
where
    B: hyper::body::Body<Data = Bytes, Error: Into<BoxError>> + Send + Unpin + 'static,
{
    let (head, body) = request.into_parts();
    let (body, arrival) = BodyHandle::of(body);
    let request = Request::from_parts(head, Body::new(body));

    tokio::select! {
        response = router.oneshot(request) => {
            let Ok(response) = response;
            response
        }
        () = arrival.timed_out(BODY_TIMEOUT) => {
            let error = format!("timed out reading the request body after {BODY_TIMEOUT:?}");
            Problem::new(Code::RequestTimeout, error).retryable().into_response()
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::launcher::certificates;
    use axon_core::config::Secret;
    use axon_server::net::tls::TlsVersion;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

    async fn answer_to(bytes: &[u8]) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let secret = Secret::new("86a3f7d0c1e95b24").unwrap();
        let tls = Arc::new(Tls::new(&certificates(secret, &[]), None, TlsVersion::V1_3).unwrap());
        let address = listener.local_addr().unwrap();
        let serving = tokio::spawn(serve(listener, Router::new(), tls, Arc::default()));

        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(bytes).await.unwrap();
        let mut response = String::new();
        // Read to the end: whatever is refused here closes the connection.
        stream.read_to_string(&mut response).await.unwrap();
        serving.abort();
        response
    }

    #[tokio::test(start_paused = true)]
    async fn a_body_that_does_not_arrive_ends_its_reader() {
        let (ended, reader_ended) = tokio::sync::oneshot::channel();
        let ended = Arc::new(std::sync::Mutex::new(Some(ended)));
        // Like a connection to a node, which reads the body in a task of its own.
        let read = axum::routing::put(move |body: Body| async move {
            tokio::spawn(async move {
                let read = http_body_util::BodyExt::collect(body).await;
                let _ = ended.lock().unwrap().take().unwrap().send(read.is_ok());
            });
            std::future::pending::<()>().await;
        });

        let body = http_body_util::StreamBody::new(futures_util::stream::pending::<
            Result<hyper::body::Frame<Bytes>, std::convert::Infallible>,
        >());
        let request = Request::put("/").body(body).unwrap();
        let response = respond(Router::new().route("/", read), request).await;
        assert_eq!(response.status(), 408);
        tokio::time::timeout(Duration::from_secs(1), reader_ended).await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn input_that_is_not_http_gets_a_complete_answer() {
        let long = format!("GET /{} HTTP/1.1\r\n\r\n", "x".repeat(100_000));
        let many = format!("GET / HTTP/1.1\r\n{}\r\n", "a: b\r\n".repeat(500));
        for (bytes, status) in [
            ("hello\r\n\r\n", 400),
            ("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", 400),
            ("PUT / HTTP/1.1\r\ncontent-length: 1\r\ncontent-length: 2\r\n\r\n", 400),
            (&long, 431),
            (&many, 431),
        ] {
            let answer = answer_to(bytes.as_bytes()).await;
            assert!(answer.starts_with(&format!("HTTP/1.1 {status} ")), "{answer}");
            assert!(answer.contains("\r\n\r\n"), "{answer}");
        }
    }
}
