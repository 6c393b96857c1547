//! `GET /api/v1/stream`: the cluster as it changes, as server-sent events.
//!
//! The first message is a `snapshot`, unless the reader resumes with `Last-Event-ID`. A reader holds a number and
//! nothing else: one that is too slow for the ring gets another snapshot. The response ends after `bye`.

use super::request::too_many;
use super::sse;
use crate::monitor::live::ring::{Message, Ring};
use crate::monitor::live::{Live, READERS_MAX};
use axon_server::wire::problem::Problem;
use axum::Router;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::Response;
use axum::response::sse::Event;
use axum::routing::get;
use futures_util::{StreamExt, stream};
use std::sync::Arc;

pub fn routes(live: Arc<Live>) -> Router {
    Router::new().route("/api/v1/stream", get(follow)).with_state(live)
}

async fn follow(State(live): State<Arc<Live>>, headers: HeaderMap) -> Result<Response, Problem> {
    let permit = live.readers.clone().try_acquire_owned().map_err(|_| {
        too_many(format!("too many streams (limit {READERS_MAX}); close one first"))
    })?;
    // There may not have been an update yet.
    live.update();
    let epoch = live.ring.epoch;
    let last = headers.get("last-event-id").and_then(|id| id.to_str().ok());
    let after = last.and_then(|id| resume(epoch, id));
    let messages = stream::unfold((live, after, permit), |(live, after, permit)| async move {
        let messages = next(&live.ring, after).await?;
        let after = messages.last().map(|message| message.seq);
        Some((stream::iter(messages), (live, after, permit)))
    });
    Ok(sse::respond(messages.flatten().map(move |message| {
        let id = format!("{epoch}-{}", message.seq);
        Event::default().id(id).event(message.event).data(&message.data)
    })))
}

/// Returns the number in a message id, if this launcher assigned it.
fn resume(epoch: u64, id: &str) -> Option<u64> {
    let (start, seq) = id.trim().split_once('-')?;
    (start.parse() == Ok(epoch)).then(|| seq.parse().ok())?
}

/// Waits for the messages after number `after`; a snapshot replaces those that were dropped. `None` after the last
/// one.
async fn next(ring: &Ring, after: Option<u64>) -> Option<Vec<Arc<Message>>> {
    loop {
        match after.and_then(|after| ring.following(after)) {
            None => {
                let snapshot = ring.snapshot()?;
                let data = serde_json::to_string(&snapshot).expect("API types serialize to JSON");
                let message = Message { seq: snapshot.seq, event: "snapshot", data };
                return Some(vec![Arc::new(message)]);
            }
            Some(messages) if !messages.is_empty() => return Some(messages),
            // It may have received the last message in an earlier connection.
            Some(_) if ring.is_closed() => return None,
            Some(_) => ring.until_after(after?).await,
        }
    }
}
