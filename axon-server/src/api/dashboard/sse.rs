//! Responses with server-sent events.

use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use futures_util::{Stream, StreamExt, stream};
use std::convert::Infallible;
use std::time::Duration;

/// Time without an event after which a comment keeps the connection open.
const PING_EVERY: Duration = Duration::from_secs(10);

/// How long a browser waits before it reconnects.
const RECONNECT_AFTER: Duration = Duration::from_secs(1);

/// Responds with a stream of events, at the pace of the reader.
pub fn respond(events: impl Stream<Item = Event> + Send + 'static) -> Response {
    let first = Event::default().retry(RECONNECT_AFTER);
    let events = stream::iter([first]).chain(events).map(Ok::<_, Infallible>);
    let ping = KeepAlive::new().interval(PING_EVERY).text("ping");
    let headers = [("cache-control", "no-store"), ("x-accel-buffering", "no")];
    (headers, Sse::new(events).keep_alive(ping)).into_response()
}
