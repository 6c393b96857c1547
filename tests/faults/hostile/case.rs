//! A request as data: the bytes that are sent, and the answers that are allowed.
//!
//! * An error is a complete problem document (RFC 9457); for `HEAD` without the body. Only a head that does
//!   not parse gets a bare 400, 414 or 431.
//! * The only 5xx are 503 and 507.
//! * A success has a `Content-Type`, and valid JSON if that says so.

use axon_testkit::ensure;
use axon_testkit::harness::Check;
use bytes::Bytes;
use http_body_util::{BodyExt, Empty};
use hyper::client::conn::http1::handshake;
use hyper::{Method, Request};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use std::error::Error;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, join, sink};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

/// How long an answer may take.
const WAIT_MAX: Duration = Duration::from_secs(15);
/// Longer than a server waits for a head or a body.
const SLOW_WAIT_MAX: Duration = Duration::from_secs(45);

/// The first byte of a TLS handshake.
const TLS_HANDSHAKE: u8 = 0x16;

/// An HTTP interface.
#[derive(Debug, Clone)]
pub struct HttpApi {
    pub port: u16,
    /// Whether this is the launcher, which forwards `/v1` to a node and has routes of its own.
    pub is_launcher: bool,
}

/// The allowed answers to a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Want {
    /// A success or a rejection.
    Any,
    Rejected,
    Status(&'static [u16]),
}

/// A connection with a request.
#[derive(Debug, Clone)]
pub struct Case {
    pub name: String,
    pub port: u16,
    /// Sent with a second between them.
    pub parts: Vec<Vec<u8>>,
    pub want: Want,
    /// Whether the method is `HEAD`.
    pub to_head: bool,
    /// Whether the server must close the connection after the answer.
    pub closes: bool,
    /// Whether the client closes its half before the request is complete. Then the server need not answer.
    pub ends: bool,
    pub wait_max: Duration,
}

impl HttpApi {
    /// Returns any bytes as a case.
    pub fn raw(&self, name: &str, bytes: impl Into<Vec<u8>>, want: Want) -> Case {
        let server = if self.is_launcher { "launcher" } else { "node" };

        Case {
            name: format!("{server} {name}"),
            port: self.port,
            parts: vec![bytes.into()],
            want,
            to_head: false,
            closes: false,
            ends: false,
            wait_max: WAIT_MAX,
        }
    }

    /// Returns a request that is valid HTTP.
    pub fn request(
        &self,
        method: &str,
        path: &str,
        header: Option<(&str, &[u8])>,
        body: &[u8],
    ) -> Vec<u8> {
        let host = match header {
            Some(("host", _)) => String::new(),
            _ => format!("host: 127.0.0.1:{}\r\n", self.port),
        };
        let length = body.len();
        let head = format!("{method} {path} HTTP/1.1\r\n{host}content-length: {length}\r\n");
        let header = header.map(|(name, value)| [name.as_bytes(), b": ", value, b"\r\n"].concat());
        [head.as_bytes(), &header.unwrap_or_default(), b"\r\n", body].concat()
    }

    /// Returns a request as a case.
    pub fn case(
        &self,
        method: &str,
        path: &str,
        header: Option<(&str, &[u8])>,
        body: &[u8],
        want: Want,
    ) -> Case {
        let (key, value) = header.unwrap_or_default();
        let name = format!("{method} {path:.80} {key} {} {}", shown(value), shown(body));
        let case = self.raw(&name, self.request(method, path, header, body), want);
        Case { to_head: method == "HEAD", ..case }
    }
}

impl Case {
    /// The same request by a client that sends it slowly or not completely, and waits.
    pub fn slow(self) -> Self {
        Self { closes: true, wait_max: SLOW_WAIT_MAX, ..self }
    }

    /// Sends the request and checks the answer.
    pub async fn check(&self) -> Check {
        let failed = |error: &dyn Error| format!("no valid answer: {error}");
        let stream = TcpStream::connect(("127.0.0.1", self.port)).await;
        let (reader, mut writer) = stream.map_err(|error| failed(&error))?.into_split();
        // hyper reads the answer. What it sends itself is discarded.
        let io = TokioIo::new(join(reader, sink()));
        let (mut sender, connection) = handshake(io).await.map_err(|error| failed(&error))?;
        let method = if self.to_head { Method::HEAD } else { Method::GET };
        let request = Request::builder().method(method).body(Empty::<Bytes>::new());
        let answer = sender.send_request(request.expect("it is valid"));
        let (parts, ends) = (self.parts.clone(), self.ends);
        let exchange = tokio::spawn(async move {
            let send = async move {
                for (number, part) in parts.iter().enumerate() {
                    if number > 0 {
                        sleep(Duration::from_secs(1)).await;
                    }
                    // The server may close the connection before the end.
                    let _ = writer.write_all(part).await;
                }
                // Dropping the writer closes this half of the connection.
                (!ends).then_some(writer)
            };
            // hyper must be waiting for an answer before one can arrive.
            tokio::join!(biased; connection.without_shutdown(), send)
        });
        let answer = timeout(self.wait_max, answer).await.map_err(|_| "no answer in time")?;
        let (head, body) = match answer {
            Ok(answer) => answer.into_parts(),
            Err(error) if self.ends && !error.is_parse() => return Ok(()),
            // The start of a TLS handshake has no answer in HTTP.
            Err(_) if self.parts[0].starts_with(&[TLS_HANDSHAKE]) => return Ok(()),
            Err(error) => return Err(failed(&error)),
        };
        let kind = head.headers.get("content-type").and_then(|kind| kind.to_str().ok());
        let kind = kind.unwrap_or_default();
        // These bodies may be endless.
        if matches!(kind, "text/event-stream" | "application/x-ndjson") {
            return self.check_answer(head.status.as_u16(), kind, b"");
        }
        let body = timeout(WAIT_MAX, body.collect()).await.map_err(|_| "an incomplete answer")?;
        let body = body.map_err(|error| failed(&error))?.to_bytes();
        self.check_answer(head.status.as_u16(), kind, &body)?;
        if self.closes {
            let open = |_| "the connection is left open";
            let ended = timeout(self.wait_max, exchange).await.map_err(open)?;
            let (ended, _writer) = ended.map_err(|error| failed(&error))?;
            match ended {
                Ok(ended) => {
                    let mut rest = ended.read_buf.to_vec();
                    let (mut reader, _) = ended.io.into_inner().into_inner();
                    let read = timeout(self.wait_max, reader.read_to_end(&mut rest)).await;
                    // A reset is as good as a close.
                    let _ = read.map_err(open)?;
                    ensure!(rest.is_empty(), "received more than the answer: {}", shown(&rest));
                }
                Err(error) => ensure!(error.source().is_some(), "after the answer: {error}"),
            }
        }
        Ok(())
    }

    fn check_answer(&self, status: u16, kind: &str, body: &[u8]) -> Check {
        let rejected = matches!(status, 400..=499 | 503 | 507);
        let allowed = match self.want {
            Want::Any => rejected || (200..400).contains(&status),
            Want::Rejected => rejected,
            Want::Status(expected) => expected.contains(&status),
        };
        ensure!(allowed, "{status}, expected {:?}: {}", self.want, shown(body));
        let json = serde_json::from_slice::<Value>(body);
        if status < 400 {
            // A 3xx has no content.
            let bare = body.is_empty() && status >= 300;
            ensure!(bare || !kind.is_empty(), "{status} has no content type");
            let valid = bare || self.to_head || kind != "application/json" || json.is_ok();
            ensure!(valid, "{status} is not valid JSON: {}", shown(body));
            return Ok(());
        }
        if matches!(status, 400 | 414 | 431) && kind.is_empty() && body.is_empty() {
            return Ok(());
        }
        ensure!(kind == "application/problem+json", "{status} is an error of type {kind:?}");
        let json = json.unwrap_or_default();
        let has = |name: &&str| json[*name].as_str().is_some_and(|text| !text.is_empty());
        let complete = json["status"] == status
            && ["type", "title", "error", "code"].iter().all(has)
            && json["retryable"].is_boolean()
            && json["details"].is_object();
        ensure!(self.to_head || complete, "{status} is not a problem document: {}", shown(body));
        Ok(())
    }
}

/// Formats the beginning of some bytes.
pub fn shown(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(&bytes[..bytes.len().min(60)]);
    let more = if bytes.len() > 60 { "..." } else { "" };
    format!("{}{more}", text.escape_debug())
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROBLEM: &str = r#"{"type":"about:blank","title":"t","status":400,"error":"e","code":"c",
        "retryable":false,"details":{}}"#;

    fn check(want: Want, status: u16, kind: &str, body: &str) -> Check {
        let case = HttpApi { port: 1, is_launcher: false }.raw("", "", want);
        case.check_answer(status, kind, body.as_bytes())
    }

    #[test]
    fn a_problem_document_is_a_rejection() {
        let kind = "application/problem+json";
        assert_eq!(check(Want::Rejected, 400, kind, PROBLEM), Ok(()));
        assert_eq!(check(Want::Status(&[400]), 400, kind, PROBLEM), Ok(()));
        assert!(check(Want::Status(&[404]), 400, kind, PROBLEM).is_err());
    }

    #[test]
    fn anything_else_is_an_error() {
        for (status, kind, body) in [
            (400, "text/plain", "bad"),
            (400, "application/problem+json", ""),
            (401, "application/problem+json", PROBLEM),
            (500, "application/problem+json", &PROBLEM.replace("400", "500")),
            (504, "application/problem+json", &PROBLEM.replace("400", "504")),
            (400, "application/problem+json", &PROBLEM.replace("error", "errr")),
            (200, "", "x"),
            (200, "application/json", "{"),
        ] {
            assert!(check(Want::Any, status, kind, body).is_err(), "{status} {kind} {body}");
        }
    }

    #[tokio::test]
    async fn sends_the_bytes_and_notices_a_second_answer() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let port = listener.local_addr().expect("it listens").port();
        let answer = "HTTP/1.1 200 OK\r\ncontent-type: text/plain\r\ncontent-length: 1\r\n\
                      connection: close\r\n\r\nx";
        for (answers, expected) in [(1, true), (2, false)] {
            let server = async {
                let (mut stream, _) = listener.accept().await.expect("a connection");
                let mut received = [0; 5];
                stream.read_exact(&mut received).await.expect("a request");
                assert_eq!(&received, b"hello");
                let written = stream.write_all(answer.repeat(answers).as_bytes()).await;
                written.expect("the client reads");
            };
            let case = HttpApi { port, is_launcher: false }.raw("", "hello", Want::Any).slow();
            let (checked, ()) = tokio::join!(case.check(), server);
            assert_eq!(checked.is_ok(), expected, "{checked:?}");
        }
    }
}
