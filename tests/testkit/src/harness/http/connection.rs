//! A bare TCP connection to a server, for what an HTTP client would not do.

use super::answer::Answer;
use super::call::{JSON, WAIT_MAX};
use bytes::{Buf, Bytes, BytesMut};
use httparse::Status;
use hyper::HeaderMap;
use hyper::header::{HeaderName, HeaderValue};
use std::fmt::Write;
use std::net::SocketAddr;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// The number of headers that a response may have.
const HEADERS_MAX: usize = 64;

/// The free space in the buffer before each read.
const READ_BYTES: usize = 16 << 10;

/// One TCP connection. It writes exactly what it is given, reads only when it is asked to, and
/// never reconnects. Every method panics after [`WAIT_MAX`].
pub struct RawConnection {
    pub stream: TcpStream,
    /// Bytes that were received but not yet parsed.
    unread: BytesMut,
}

impl From<TcpStream> for RawConnection {
    fn from(stream: TcpStream) -> Self {
        Self { stream, unread: BytesMut::new() }
    }
}

impl RawConnection {
    /// Connects to `address`.
    pub async fn to(address: SocketAddr) -> Self {
        Self::from(TcpStream::connect(address).await.unwrap())
    }

    /// Writes raw bytes. Ignores errors, because the server may stop reading early.
    pub async fn send(&mut self, bytes: &[u8]) {
        let write = self.stream.write_all(bytes);
        let _ = timeout(WAIT_MAX, write).await.expect("the bytes are sent in time");
    }

    /// Writes a complete request, without checking any part of it.
    pub async fn send_request(
        &mut self,
        method: &str,
        target: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) {
        let mut head = format!("{method} {target} HTTP/1.1\r\nhost: localhost\r\n");
        for (name, value) in headers {
            write!(head, "{name}: {value}\r\n").unwrap();
        }
        write!(head, "content-length: {}\r\n\r\n", body.len()).unwrap();

        self.send(&[head.as_bytes(), body].concat()).await;
    }

    /// Writes a request with a JSON body, and reads its response.
    pub async fn call(&mut self, method: &str, target: &str, body: &str) -> Answer {
        self.call_with(method, target, &[JSON], body.as_bytes()).await
    }

    /// Writes a request with any headers and any body, and reads its response.
    pub async fn call_with(
        &mut self,
        method: &str,
        target: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Answer {
        self.send_request(method, target, headers, body).await;
        let answer = if method == "HEAD" { self.head().await } else { self.answer().await };
        answer.expect("the server responds")
    }

    /// Reads a response. Returns `None` if the connection ends first.
    pub async fn answer(&mut self) -> Option<Answer> {
        timeout(WAIT_MAX, self.read_answer()).await.expect("a response in time")
    }

    /// Like [`answer`](Self::answer), but leaves the body unread.
    pub async fn head(&mut self) -> Option<Answer> {
        timeout(WAIT_MAX, self.read_head()).await.expect("a response in time")
    }

    /// Waits until the server closes the connection, and returns the bytes that were left to read.
    pub async fn closed(&mut self) -> Vec<u8> {
        let mut rest = self.unread.split().to_vec();
        let read = self.stream.read_to_end(&mut rest);
        // A reset counts as closed.
        let _ = timeout(WAIT_MAX, read).await.expect("the connection is closed in time");
        rest
    }

    async fn read_answer(&mut self) -> Option<Answer> {
        let mut answer = self.read_head().await?;
        if matches!(answer.status, 204 | 304) {
            return Some(answer);
        }

        let length = answer.header("content-length").map(|text| text.parse::<usize>().unwrap());
        answer.body = match length {
            Some(length) => self.read_exact(length).await?,
            None => self.read_chunks().await?,
        };
        Some(answer)
    }

    async fn read_head(&mut self) -> Option<Answer> {
        loop {
            if let Some(answer) = parse_head(&mut self.unread) {
                return Some(answer);
            }
            self.receive().await?;
        }
    }

    /// Reads a chunked body that has no trailers.
    async fn read_chunks(&mut self) -> Option<Bytes> {
        let mut body = BytesMut::new();
        loop {
            let size = httparse::parse_chunk_size(&self.unread).expect("a valid chunk size");
            let Status::Complete((line_bytes, chunk_bytes)) = size else {
                self.receive().await?;
                continue;
            };
            self.unread.advance(line_bytes);

            let chunk = self.read_exact(chunk_bytes as usize).await?;
            let end = self.read_exact(2).await?;
            assert_eq!(end, "\r\n");
            if chunk.is_empty() {
                return Some(body.freeze());
            }
            body.extend_from_slice(&chunk);
        }
    }

    async fn read_exact(&mut self, length: usize) -> Option<Bytes> {
        while self.unread.len() < length {
            self.receive().await?;
        }
        Some(self.unread.split_to(length).freeze())
    }

    /// Waits for more bytes. Returns `None` if the connection has ended.
    async fn receive(&mut self) -> Option<()> {
        self.unread.reserve(READ_BYTES);
        match self.stream.read_buf(&mut self.unread).await {
            Ok(0) | Err(_) => None,
            Ok(_) => Some(()),
        }
    }
}

/// Removes the head of a response from the start of `received`, if the head is complete.
fn parse_head(received: &mut BytesMut) -> Option<Answer> {
    let mut slots = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut response = httparse::Response::new(&mut slots);
    let parsed = response.parse(&received[..]).expect("a valid response");
    let Status::Complete(head_bytes) = parsed else { return None };

    let status = response.code.expect("a complete head has a status");
    let mut headers = HeaderMap::new();
    for header in &*response.headers {
        let name = HeaderName::from_bytes(header.name.as_bytes()).unwrap();
        headers.append(name, HeaderValue::from_bytes(header.value).unwrap());
    }

    received.advance(head_bytes);
    Some(Answer { status, headers, body: Bytes::new() })
}
