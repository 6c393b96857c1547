//! Axon's own API. A handler parses a request, authorizes it, calls core, and encodes the result.
//!
//! * Under `/v1`, keys are any bytes and values are raw bodies. Unknown parameters and unsupported
//!   headers are rejected, not ignored.
//! * `X-Axon-Revision` is the revision that a write created, or the one that a read saw, even if
//!   the key does not exist.
//! * Caches must not store a response, or must revalidate it.
//!
//! The doc comment of a handler is its description in the [`openapi`] document.

pub(crate) mod access;
pub(crate) mod backup;
pub(crate) mod batch;
mod chunks;
pub(crate) mod cluster;
mod conditions;
pub(super) mod declared;
pub(crate) mod election;
pub(crate) mod events;
mod freshness;
pub(crate) mod health;
pub(crate) mod history;
pub(crate) mod import;
pub(crate) mod join;
pub(crate) mod kv;
pub(crate) mod leases;
pub(crate) mod lock;
pub(crate) mod migration;
pub(crate) mod openapi;
pub mod params;
pub(crate) mod range;
pub(crate) mod settings;
pub(crate) mod space;
pub(crate) mod txn;
pub(crate) mod undo;
pub(crate) mod value;
pub(crate) mod watch;
pub(crate) mod watch_progress;

use crate::net::RequestBody;
use crate::net::receive::ReceivedBody;
use crate::service::{Api, Call};
use crate::wire;
use crate::wire::key;
use crate::wire::problem::{Code, Problem};
use axon_core::serve::LocalSnapshot;
use axon_core::wire::NDJSON;
use axon_core::{Error, KeyValue, Rejection, Revision};
use axum::body::Body;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Response};
use axum::response::IntoResponse;
use bytes::Bytes;
use serde::Serialize;
use std::borrow::Cow;

const APPLIED_INDEX: HeaderName = HeaderName::from_static("x-axon-applied-index");
const REVISION: HeaderName = HeaderName::from_static("x-axon-revision");

/// The largest value that is encoded on the thread of its request.
const SMALL_VALUE_BYTES_MAX: usize = 64 << 10;

pub(super) const API: Api = Api { has_grpc: false, refuse: |_, problem| respond(Err(problem)) };

type Request = axum::http::Request<RequestBody>;
type Answer = Result<Response<Body>, Problem>;

/// Turns the result of a handler into a response, which is not cached unless the handler says so.
pub(super) fn respond(answer: Answer) -> Response<Body> {
    let mut response = answer.unwrap_or_else(Problem::into_response);
    response.headers_mut().entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    response
}

/// Returns the first parameter in the path of `request`, still percent-encoded.
fn path_parameter<'a>(call: &Call, request: &'a Request) -> &'a str {
    call.route.parameters(request.uri().path()).next().expect("the path of the route has one")
}

/// Responds with `value` as JSON.
fn json(value: &impl Serialize) -> Response<Body> {
    json_document(wire::encode(value))
}

/// Responds with an encoded JSON document.
fn json_document(document: Bytes) -> Response<Body> {
    typed("application/json", Body::from(document))
}

/// Responds with `body`, whose content type is `media_type`.
fn typed(media_type: &'static str, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
    response
}

/// Adds the revision of the store that `response` shows.
fn with_revision(revision: Revision, mut response: Response<Body>) -> Response<Body> {
    response.headers_mut().insert(REVISION, HeaderValue::from(revision.0));
    response
}

/// Returns the key in the path of `request`. A key that is too long is rejected here, before the
/// request waits for anything.
fn path_key<'a>(call: &Call, request: &'a Request) -> Result<Cow<'a, [u8]>, Problem> {
    let key = key::bytes(path_parameter(call, request))?;
    call.store.check_key(&key)?;
    Ok(key)
}

/// Responds with `key_value`, which was read from `snapshot`, as `encode` writes it.
///
/// Encoding a large value in JSON takes long, so that is treated like a page: it needs a
/// reservation, and runs on a thread that may block. So is a value that has to wait for memory.
async fn encode_key_value(
    call: &Call,
    snapshot: LocalSnapshot,
    key_value: KeyValue,
    encode: fn(&KeyValue) -> Response<Body>,
) -> Answer {
    let bytes = key_value.value.len();
    if bytes <= SMALL_VALUE_BYTES_MAX && call.try_reserve(bytes) {
        return Ok(encode(&key_value));
    }

    // No budget covers the value while the request waits for its reservation. So it is dropped, and
    // read again afterwards.
    let key = key_value.key.to_vec();
    drop(key_value);
    call.reserve_page().await?;

    let read = move || {
        snapshot.get(&key)?.as_ref().map(encode).ok_or(Error::Rejected(Rejection::KeyNotFound))
    };
    Ok(Box::pin(call.cluster.scan(read)).await?)
}

/// Returns the size of a JSON body with the largest value.
fn json_value_limit(call: &Call) -> usize {
    /// JSON may write each byte as `\u0001`.
    const ESCAPED_BYTES: usize = 6;
    /// The rest of the body.
    const ENVELOPE_BYTES: usize = 1 << 10;

    call.cluster.highest_limits().value_bytes_max * ESCAPED_BYTES + ENVELOPE_BYTES
}

/// Rejects a body with another media type than JSON. A missing `Content-Type` is accepted.
fn require_json(headers: &HeaderMap) -> Result<(), Problem> {
    let Some(declared) = headers.get(CONTENT_TYPE) else { return Ok(()) };
    let media_type = declared.as_bytes().split(|byte| *byte == b';').next().unwrap_or_default();
    let media_type = media_type.trim_ascii();

    let is_json = media_type.eq_ignore_ascii_case(b"application/json")
        || media_type.to_ascii_lowercase().ends_with(b"+json");
    if is_json {
        return Ok(());
    }

    Err(Problem::new(
        Code::UnsupportedMediaType,
        "the body must be JSON: send `Content-Type: application/json`",
    ))
}

/// Receives a body of at most `limit` bytes whose media type must be JSON, and parses it.
async fn receive_json<T>(
    call: &Call,
    request: Request,
    limit: usize,
    parse: impl FnOnce(&[u8]) -> Result<T, String>,
) -> Result<T, Problem> {
    require_json(request.headers())?;
    let parse = |body: &ReceivedBody| parse(body.bytes()).map_err(Problem::bad_request);
    call.receive_json(request.into_body(), limit, parse).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_json() {
        let is_accepted = |media_type: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
            require_json(&headers).is_ok()
        };

        assert!(require_json(&HeaderMap::new()).is_ok());
        for json in ["application/json", "Application/JSON; charset=utf-8", "application/x+json"] {
            assert!(is_accepted(json), "{json}");
        }
        for other in ["text/plain", "application/x-www-form-urlencoded", "", ";", "json"] {
            assert!(!is_accepted(other), "{other}");
        }
    }
}
