//! `GET /api/v1/stream`: the cluster as it changes, as server-sent events.
//!
//! The monitor keeps its latest messages, numbered, in a ring buffer. The id of a message is its
//! number and the epoch of the ring, which changes when the monitor restarts.
//!
//! The first message is a `snapshot`, unless the subscriber resumes with `Last-Event-ID`. A
//! subscriber holds only the number of its last message. If it is so slow that the ring has dropped
//! the next one, it gets another snapshot. The response ends after `bye`.

use super::handlers::SharedMonitor;
use super::request::Actor;
use super::sse;
use crate::wire::problem::Problem;
use axon_dashboard::Monitor;
use axon_dashboard::ring::StreamMessage;
use axum::Extension;
use axum::http::HeaderMap;
use axum::response::Response;
use axum::response::sse::Event;
use futures_util::{StreamExt, stream};
use std::sync::Arc;

pub(crate) async fn follow(
    Extension(monitor): SharedMonitor,
    Actor(user): Actor,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let permit = monitor
        .admit_subscriber(user)
        .ok_or_else(|| Problem::overloaded("too many streams; close one first"))?;

    // Before the monitor's first update there is no snapshot, and the stream would end at once.
    monitor.update();

    let epoch = monitor.ring.epoch;
    let last_id = headers.get("last-event-id").and_then(|id| id.to_str().ok());
    let after = last_id.and_then(|id| parse_id(epoch, id));

    // The permit is part of the state only so that it lasts as long as the stream.
    let batches = stream::unfold((monitor, after, permit), |(monitor, after, permit)| async move {
        let messages = next(&monitor, after).await?;
        let after = messages.last().map(|message| message.seq);
        Some((stream::iter(messages), (monitor, after, permit)))
    });
    let events = batches.flatten().map(move |message| {
        let id = format!("{epoch}-{}", message.seq);
        Event::default().id(id).event(message.event).data(&message.data)
    });
    Ok(sse::respond(events))
}

/// Returns the number in the `id` of a message, if the monitor with `epoch` has assigned it.
fn parse_id(epoch: u64, id: &str) -> Option<u64> {
    let (its_epoch, seq) = id.trim().split_once('-')?;
    if its_epoch.parse() == Ok(epoch) { seq.parse().ok() } else { None }
}

/// Waits for the messages after number `after`. A snapshot replaces those that were dropped.
/// Returns `None` after the last message.
async fn next(monitor: &Monitor, after: Option<u64>) -> Option<Vec<Arc<StreamMessage>>> {
    let Some(after) = after else { return snapshot(monitor) };

    let ring = &monitor.ring;
    loop {
        let Some(messages) = ring.following(after) else { return snapshot(monitor) };
        if !messages.is_empty() {
            return Some(messages);
        }

        // The subscriber may have received the last message in an earlier connection.
        if ring.is_closed() {
            return None;
        }
        ring.until_after(after).await;
    }
}

/// Returns the whole state as one message; `None` before the monitor's first update.
fn snapshot(monitor: &Monitor) -> Option<Vec<Arc<StreamMessage>>> {
    let snapshot = monitor.snapshot()?;
    let data = serde_json::to_string(&snapshot).expect("API types serialize to JSON");
    let message = StreamMessage { seq: snapshot.seq, event: "snapshot", data };
    Some(vec![Arc::new(message)])
}
