//! `GET /api/v1/stream`: the cluster as it changes, as server-sent events.
//!
//! The first message is a `snapshot`, unless the reader resumes with `Last-Event-ID`. A reader holds a number and
//! nothing else: one that is too slow for the ring gets another snapshot. The response ends after `bye`.

use super::handlers::Shared;
use super::sse;
use crate::wire::problem::Problem;
use axon_dashboard::Monitor;
use axon_dashboard::ring::Message;
use axum::Extension;
use axum::http::HeaderMap;
use axum::response::Response;
use axum::response::sse::Event;
use futures_util::{StreamExt, stream};
use std::sync::Arc;

pub(crate) async fn follow(
    Extension(monitor): Shared,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let permit = monitor
        .admit_reader()
        .ok_or_else(|| Problem::overloaded("too many streams; close one first"))?;
    // There may not have been an update yet.
    monitor.update();
    let epoch = monitor.ring.epoch;
    let last = headers.get("last-event-id").and_then(|id| id.to_str().ok());
    let after = last.and_then(|id| resume(epoch, id));
    let messages =
        stream::unfold((monitor, after, permit), |(monitor, after, permit)| async move {
            let messages = next(&monitor, after).await?;
            let after = messages.last().map(|message| message.seq);
            Some((stream::iter(messages), (monitor, after, permit)))
        });
    Ok(sse::respond(messages.flatten().map(move |message| {
        let id = format!("{epoch}-{}", message.seq);
        Event::default().id(id).event(message.event).data(&message.data)
    })))
}

/// Returns the number in a message id, if this monitor assigned it.
fn resume(epoch: u64, id: &str) -> Option<u64> {
    let (start, seq) = id.trim().split_once('-')?;
    (start.parse() == Ok(epoch)).then(|| seq.parse().ok())?
}

/// Waits for the messages after number `after`; a snapshot replaces those that were dropped. `None` after the last
/// one.
async fn next(monitor: &Monitor, after: Option<u64>) -> Option<Vec<Arc<Message>>> {
    let ring = &monitor.ring;
    loop {
        match after.and_then(|after| ring.following(after)) {
            None => {
                let snapshot = monitor.snapshot()?;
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
