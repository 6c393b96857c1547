//! Reads a response that is a stream of server-sent events or of NDJSON.

use super::answer::{Answer, NoAnswer};
use super::call::{Call, WAIT_MAX};
use super::pool::HttpPool;
use crate::ensure;
use crate::harness::Check;
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::{Method, Response, StatusCode};
use serde_json::Value;
use std::fmt::Debug;
use std::marker::PhantomData;
use std::net::SocketAddr;
use std::str::FromStr;
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};

/// A server-sent event. The ids of a watch are revisions; those of the dashboard are strings.
#[derive(Debug, Clone, PartialEq)]
pub struct SseEvent<Id = u64> {
    pub name: String,
    pub id: Option<Id>,
    pub data: Value,
}

/// The body of a streamed response. Dropping it closes the connection.
///
/// The stream also ends if its connection breaks, as it does when a node is killed.
/// [`is_broken`](Self::is_broken) tells the two apart.
pub struct SseStream<Id = u64> {
    body: Incoming,
    /// Bytes that were received but not yet parsed.
    unread: BytesMut,
    wait_max: Duration,
    is_broken: bool,
    id: PhantomData<Id>,
}

/// Why a stream did not open.
#[derive(Debug)]
pub enum OpenError {
    /// The status of the response, and the code of its problem document.
    Rejected(StatusCode, String),
    NoAnswer(NoAnswer),
}

impl SseStream {
    /// Opens the stream at `path`, and resumes after the event with the id `after`.
    pub async fn open(
        http: &HttpPool,
        node: SocketAddr,
        path: &str,
        after: Option<u64>,
    ) -> Result<Self, OpenError> {
        let mut call = Call::new(Method::GET, path).header("accept", "text/event-stream");
        if let Some(id) = after {
            call = call.header("last-event-id", id.to_string());
        }

        let response = http.open(node, call).await.map_err(OpenError::NoAnswer)?;
        let status = response.status();
        let (mut answer, events) = Self::split(response, WAIT_MAX);
        if status == StatusCode::OK {
            return Ok(events);
        }

        // The status is an error even if its body does not arrive.
        if let Ok(Ok(body)) = timeout(WAIT_MAX, events.body.collect()).await {
            answer.body = body.to_bytes();
        }
        Err(OpenError::Rejected(status, answer.code()))
    }
}

impl<Id: FromStr + Debug> SseStream<Id> {
    /// Splits a response into its head and a reader of its body. No read waits for longer than
    /// `wait_max`.
    pub fn split(response: Response<Incoming>, wait_max: Duration) -> (Answer, Self) {
        let (head, body) = response.into_parts();
        let events =
            Self { body, unread: BytesMut::new(), wait_max, is_broken: false, id: PhantomData };
        (Answer::new(head, Bytes::new()), events)
    }

    /// Returns whether the connection broke before the server had ended the stream.
    pub fn is_broken(&self) -> bool {
        self.is_broken
    }

    /// Returns the next event, or `None` at the end of the stream. Panics if the event is
    /// malformed or late.
    pub async fn event(&mut self) -> Option<SseEvent<Id>> {
        // Heartbeats keep `try_event` waiting, so the event needs a deadline of its own.
        let wait_max = self.wait_max;
        timeout(wait_max, self.try_event()).await.expect("an event in time").unwrap()
    }

    /// Returns the next event that is not `progress`, which a watch sends whenever a test is slow.
    pub async fn skip_progress(&mut self) -> SseEvent<Id> {
        let mut seen = self.until("more than progress", |event| event.name != "progress").await;
        seen.pop().expect("the wanted event is the last one")
    }

    /// Reads events until one is `wanted`, and returns all of them, that one last. Panics if the
    /// event does not arrive in time.
    pub async fn until(
        &mut self,
        what: &str,
        wanted: impl Fn(&SseEvent<Id>) -> bool,
    ) -> Vec<SseEvent<Id>> {
        let deadline = Instant::now() + self.wait_max;
        let mut seen: Vec<SseEvent<Id>> = Vec::new();
        while !seen.last().is_some_and(&wanted) {
            match timeout_at(deadline, self.try_event()).await {
                Ok(Ok(Some(event))) => seen.push(event),
                Ok(Err(error)) => panic!("{what}: {error}, after {seen:#?}"),
                Ok(Ok(None)) | Err(_) => panic!("{what}: not among {seen:#?}"),
            }
        }
        seen
    }

    /// Like [`event`](Self::event), for callers that report errors. Waits for as long as the server
    /// sends heartbeats.
    pub async fn try_event(&mut self) -> Check<Option<SseEvent<Id>>> {
        let mut block = String::new();
        while let Some(line) = self.try_line().await? {
            // An empty line ends a block, which is either an event or a heartbeat.
            if !line.is_empty() {
                block.push_str(&line);
                block.push('\n');
            } else if let Some(event) = parse(&block)? {
                return Ok(Some(event));
            } else {
                block.clear();
            }
        }

        ensure!(block.is_empty() || self.is_broken, "the stream ends within an event");
        Ok(None)
    }

    /// Returns the next document of NDJSON, or `None` at the end of the stream.
    pub async fn document(&mut self) -> Option<Value> {
        let line = self.line().await?;
        Some(serde_json::from_str(&line).unwrap())
    }

    /// Returns the next line without its line feed, or `None` at the end of the stream.
    pub async fn line(&mut self) -> Option<String> {
        self.try_line().await.unwrap()
    }

    async fn try_line(&mut self) -> Check<Option<String>> {
        // A line may have megabytes, so each byte is searched only once.
        let mut searched = 0;
        loop {
            if let Some(at) = self.unread[searched..].iter().position(|&byte| byte == b'\n') {
                let end = searched + at;
                let line = self.unread.split_to(end + 1);
                let text = std::str::from_utf8(&line[..end]).map_err(|_| "a line is not UTF-8")?;
                return Ok(Some(text.to_owned()));
            }

            searched = self.unread.len();
            let wait_max = self.wait_max;
            let frame = timeout(wait_max, self.body.frame()).await;
            match frame.map_err(|_| format!("no event for {} s", wait_max.as_secs()))? {
                Some(Ok(frame)) => {
                    if let Some(data) = frame.data_ref() {
                        self.unread.extend_from_slice(data);
                    }
                }
                Some(Err(_)) => {
                    self.is_broken = true;
                    return Ok(None);
                }
                None => {
                    let is_complete = self.unread.is_empty();
                    ensure!(is_complete || self.is_broken, "the stream ends within a line");
                    return Ok(None);
                }
            }
        }
    }
}

/// Parses the lines of one event. Returns `None` for a block without data, such as a comment.
fn parse<Id: FromStr>(block: &str) -> Check<Option<SseEvent<Id>>> {
    let field = |name: &str| {
        let value = block.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        value.map(str::trim_start)
    };
    let Some(data) = field("data") else { return Ok(None) };

    let name = field("event").unwrap_or("message").to_owned();
    let id = match field("id") {
        Some(id) => Some(id.parse::<Id>().map_err(|_| format!("invalid event id {id:?}"))?),
        None => None,
    };
    let Ok(data) = serde_json::from_str::<Value>(data) else {
        return Err(format!("the data of a {name} event is not JSON: {block:?}"));
    };
    Ok(Some(SseEvent { name, id, data }))
}

#[cfg(test)]
mod tests {
    #[test]
    fn parses_events_and_skips_comments() {
        let parse = super::parse::<u64>;

        let event = parse("event: change\nid: 18\ndata: {\"revision\":18}\n\n").unwrap().unwrap();
        assert_eq!((event.name.as_str(), event.id), ("change", Some(18)));
        assert_eq!(event.data["revision"], 18);

        assert!(parse(":\n\n").unwrap().is_none());
        assert!(parse("event: change\nid: x\ndata: {}\n\n").is_err());
        assert!(parse("event: change\ndata: {\n\n").is_err());
    }
}
