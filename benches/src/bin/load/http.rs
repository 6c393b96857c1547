//! A client of `axon-server`, with one connection and raw bodies.

use crate::Check;
use crate::work::{BenchRequest, PREFIX, check_count, check_value};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::header::{ACCEPT, AUTHORIZATION, HOST};
use hyper::http::request::Builder;
use hyper::{Response, StatusCode};
use hyper_util::rt::TokioIo;
use std::net::SocketAddr;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// A client of one node. It connects with the first request.
pub struct HttpClient {
    address: SocketAddr,
    host: String,
    /// The `Authorization` header.
    authorization: Option<String>,
    tls: Option<TlsConnector>,
    connection: Option<SendRequest<Full<Bytes>>>,
}

impl HttpClient {
    pub fn new(address: SocketAddr, authorization: Option<String>) -> Self {
        Self { address, host: address.to_string(), authorization, tls: None, connection: None }
    }

    /// Connects with HTTPS, if there is a connector.
    pub fn with_tls(self, tls: Option<TlsConnector>) -> Self {
        Self { tls, ..self }
    }

    /// Sends a request.
    pub async fn send(&mut self, request: BenchRequest) -> Check {
        match request {
            BenchRequest::Put(key, value) => {
                let request = hyper::Request::put(format!("/v1/kv/{key}"));
                let answer = self.exchange(request, value).await?;
                if answer.status().is_success() { Ok(()) } else { Err(kind(&answer)) }
            }
            BenchRequest::Get { key, local, value_bytes } => {
                let query = if local { "?consistency=local" } else { "" };
                let request = hyper::Request::get(format!("/v1/kv/{key}{query}"));
                let answer = self.exchange(request, Bytes::new()).await?;
                match answer.status() {
                    StatusCode::OK => check_value(Some(answer.body().len()), value_bytes),
                    StatusCode::NOT_FOUND => check_value(None, value_bytes),
                    _ => Err(kind(&answer)),
                }
            }
            BenchRequest::List(keys) => {
                let request = hyper::Request::get(format!("/v1/kv?prefix={PREFIX}"));
                let request = request.header(ACCEPT, "application/x-ndjson");
                let answer = self.exchange(request, Bytes::new()).await?;
                if !answer.status().is_success() {
                    return Err(kind(&answer));
                }
                let lines = str::from_utf8(answer.body()).map_err(|_| "invalid text")?.lines();
                check_count(lines.count(), keys)
            }
            BenchRequest::Page { .. } | BenchRequest::CompareAndPut { .. } => {
                Err("needs gRPC".into())
            }
        }
    }

    async fn exchange(&mut self, request: Builder, body: Bytes) -> Check<Response<Bytes>> {
        // Put back only after a complete answer: a cancelled request closes its connection, so that a late
        // answer is not taken for the next one.
        let mut connection = match self.connection.take() {
            Some(connection) if connection.is_ready() => connection,
            _ => Box::pin(connect(self.address, self.tls.as_ref()))
                .await
                .map_err(|_| "no connection")?,
        };
        let mut request = request.header(HOST, &self.host);
        if let Some(authorization) = &self.authorization {
            request = request.header(AUTHORIZATION, authorization);
        }
        let request = request.body(Full::new(body)).map_err(|_| "invalid request")?;
        let broken = |_| "connection broken";
        let (head, body) = connection.send_request(request).await.map_err(broken)?.into_parts();
        let body = body.collect().await.map_err(broken)?.to_bytes();
        // Waits until the connection's task has seen the end of the answer.
        if connection.ready().await.is_ok() {
            self.connection = Some(connection);
        }
        Ok(Response::from_parts(head, body))
    }
}

async fn connect(
    address: SocketAddr,
    tls: Option<&TlsConnector>,
) -> std::io::Result<SendRequest<Full<Bytes>>> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    match tls {
        Some(tls) => start(tls.connect(address.ip().into(), stream).await?).await,
        None => start(stream).await,
    }
}

async fn start(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
) -> std::io::Result<SendRequest<Full<Bytes>>> {
    let (sender, connection) =
        handshake(TokioIo::new(stream)).await.map_err(std::io::Error::other)?;
    // Ends with the sender or the connection; the requests return the errors.
    tokio::spawn(async move { drop(connection.await) });
    Ok(sender)
}

/// Returns the kind of an error: its status and `code`.
fn kind(answer: &Response<Bytes>) -> String {
    let problem = serde_json::from_slice::<serde_json::Value>(answer.body()).unwrap_or_default();
    let code = problem["code"].as_str().unwrap_or("without a code");
    format!("{} {code}", answer.status().as_u16())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_is_counted_by_status_and_code() {
        let answer = |status, body: &'static str| {
            let mut answer = Response::new(Bytes::from_static(body.as_bytes()));
            *answer.status_mut() = status;
            kind(&answer)
        };
        let body = r#"{"code":"no_quorum"}"#;
        assert_eq!(answer(StatusCode::SERVICE_UNAVAILABLE, body), "503 no_quorum");
        assert_eq!(answer(StatusCode::BAD_GATEWAY, "<html>"), "502 without a code");
    }
}
