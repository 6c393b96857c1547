//! A client of server-sent events.

use super::Check;
use super::http::{Call, Http, NoAnswer};
use crate::ensure;
use bytes::BytesMut;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::{Method, StatusCode};
use serde_json::Value;
use std::net::SocketAddr;
use std::time::Duration;

/// The longest time without a message; a server sends heartbeats more often.
const SILENCE_MAX: Duration = Duration::from_secs(20);

/// One event.
#[derive(Debug)]
pub struct Event {
    pub name: String,
    pub id: Option<u64>,
    pub data: Value,
}

/// A stream of events.
pub struct Events {
    body: Incoming,
    unread: BytesMut,
}

/// Why a stream did not open.
#[derive(Debug)]
pub enum OpenError {
    /// The status and code of the answer.
    Rejected(StatusCode, String),
    NoAnswer(NoAnswer),
}

impl Events {
    /// Opens `GET path`, after the event with the id `after`.
    pub async fn open(
        http: &Http,
        node: SocketAddr,
        path: &str,
        after: Option<u64>,
    ) -> Result<Self, OpenError> {
        let mut call = Call::new(Method::GET, path).header("accept", "text/event-stream");
        if let Some(id) = after {
            call = call.header("last-event-id", id.to_string());
        }
        let response = http.open(node, call).await.map_err(OpenError::NoAnswer)?;
        let (head, body) = response.into_parts();
        if head.status == StatusCode::OK {
            return Ok(Self { body, unread: BytesMut::new() });
        }
        let body = tokio::time::timeout(SILENCE_MAX, body.collect()).await;
        let body = body.ok().and_then(Result::ok).map(http_body_util::Collected::to_bytes);
        let problem: Value = serde_json::from_slice(&body.unwrap_or_default()).unwrap_or_default();
        let code = problem["code"].as_str().unwrap_or_default().to_owned();
        Err(OpenError::Rejected(head.status, code))
    }

    /// Returns the next event; `None` at the end of the stream.
    pub async fn next(&mut self) -> Check<Option<Event>> {
        loop {
            if let Some(event) = self.parse_unread()? {
                return Ok(Some(event));
            }
            let frame = tokio::time::timeout(SILENCE_MAX, self.body.frame()).await;
            match frame.map_err(|_| format!("no event for {} s", SILENCE_MAX.as_secs()))? {
                Some(Ok(frame)) => {
                    self.unread.extend_from_slice(frame.data_ref().map_or(b"", |data| data));
                }
                // A killed node breaks the connection.
                Some(Err(_)) | None => return Ok(None),
            }
        }
    }

    /// Removes the first event from the received bytes; skips comments.
    fn parse_unread(&mut self) -> Check<Option<Event>> {
        while let Some(end) = self.unread.windows(2).position(|pair| pair == b"\n\n") {
            let block = self.unread.split_to(end + 2);
            let text = std::str::from_utf8(&block).map_err(|_| "an event is not UTF-8")?;
            if let Some(event) = parse(text)? {
                return Ok(Some(event));
            }
        }
        Ok(None)
    }
}

fn parse(block: &str) -> Check<Option<Event>> {
    let field = |name: &str| {
        block
            .lines()
            .find_map(|line| Some(line.strip_prefix(name)?.strip_prefix(':')?.trim_start()))
    };
    let Some(data) = field("data") else { return Ok(None) };
    let name = field("event").unwrap_or("message").to_owned();
    let id = field("id")
        .map(|id| id.parse().map_err(|_| format!("the event id {id:?} is not a number")));
    let data = serde_json::from_str(data);
    ensure!(data.is_ok(), "the data of a {name} event is not JSON: {block:?}");
    Ok(Some(Event { name, id: id.transpose()?, data: data.unwrap_or_default() }))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn parses_events_and_skips_comments() {
        let event = parse("event: change\nid: 18\ndata: {\"revision\":18}\n\n").unwrap().unwrap();
        assert_eq!((event.name.as_str(), event.id), ("change", Some(18)));
        assert_eq!(event.data["revision"], 18);
        assert!(parse(":\n\n").unwrap().is_none());
        assert!(parse("event: change\nid: x\ndata: {}\n\n").is_err());
        assert!(parse("event: change\ndata: {\n\n").is_err());
    }
}
