//! Requests to one server that is expected to respond.

use super::answer::Answer;
use super::call::{Call, JSON, WAIT_MAX};
use super::events::SseStream;
use super::pool::HttpPool;
use std::net::SocketAddr;
use std::time::Duration;

/// Sends one request after the other to a server. Every method panics if there is no response.
///
/// Each client has a pool of its own, so its first request opens a new connection. Later requests
/// usually reuse that connection, but a test must not depend on it.
pub struct Client {
    http: HttpPool,
    address: SocketAddr,
    /// How long to wait for a response, or for the next event of a stream.
    pub wait_max: Duration,
}

impl Client {
    /// Creates a client of the server at `address`.
    pub fn to(address: SocketAddr) -> Self {
        Self { http: HttpPool::default(), address, wait_max: WAIT_MAX }
    }

    /// Sends a request with a JSON body.
    pub async fn call(&mut self, method: &str, path: &str, body: &str) -> Answer {
        self.call_with(method, path, &[JSON], body.as_bytes()).await
    }

    /// Sends a request with any headers and any body.
    pub async fn call_with(
        &mut self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Answer {
        let call = Call::local(method, path, headers, body).wait_max(self.wait_max);
        self.http.send(self.address, call).await.expect("the server responds")
    }

    /// Requests a stream with `GET`. Returns the response without a body, and a reader of the body.
    pub async fn open(self, path: &str, headers: &[(&str, &str)]) -> (Answer, SseStream) {
        self.open_with("GET", path, headers, "").await
    }

    /// Like [`open`](Self::open), with a method and a body.
    pub async fn open_with(
        self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> (Answer, SseStream) {
        let call = Call::local(method, path, headers, body.as_bytes()).wait_max(self.wait_max);
        let response = self.http.open(self.address, call).await.expect("the server responds");
        SseStream::split(response, self.wait_max)
    }
}
