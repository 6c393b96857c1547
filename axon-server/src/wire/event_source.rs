//! Keeps an `EventSource` reconnecting while the cluster is unavailable.
//!
//! An `EventSource` reconnects when its stream ends, but stops for good at any status other than
//! 200 (HTML Standard, section 9.2). So it gets a temporary error as a stream with one `error`
//! event. Any other error keeps its status, because the same request would only fail again.

use axum::body::Body;
use axum::http::header::{ACCEPT, CONTENT_LENGTH, CONTENT_TYPE};
use axum::http::{HeaderValue, Method, Request, Response, StatusCode};
use bytes::Bytes;
use futures_util::{StreamExt, stream};

/// The media type of server-sent events.
pub const EVENT_STREAM: &str = "text/event-stream";

/// The statuses of errors that may pass, or that another node behind the same address may not have.
const TEMPORARY: [StatusCode; 3] =
    [StatusCode::TOO_MANY_REQUESTS, StatusCode::SERVICE_UNAVAILABLE, StatusCode::GATEWAY_TIMEOUT];

/// Reports whether `request` accepts only server-sent events, as that of an `EventSource` does.
#[must_use]
pub fn is_sender_of<B>(request: &Request<B>) -> bool {
    request.method() == Method::GET
        && request.headers().get(ACCEPT).is_some_and(|accept| accept == EVENT_STREAM)
}

/// Turns a temporary error into a stream whose only event is the problem document. Returns any
/// other `response` unchanged.
#[must_use]
pub fn keep_reconnecting(response: Response<Body>) -> Response<Body> {
    if !TEMPORARY.contains(&response.status()) {
        return response;
    }

    let (mut head, document) = response.into_parts();
    head.status = StatusCode::OK;
    head.headers.insert(CONTENT_TYPE, HeaderValue::from_static(EVENT_STREAM));
    head.headers.remove(CONTENT_LENGTH);

    let text = |text: &'static str| stream::iter([Ok(Bytes::from(text))]);
    let event = text("event: error\ndata: ").chain(document.into_data_stream()).chain(text("\n\n"));
    Response::from_parts(head, Body::from_stream(event))
}
