//! Axon's own API. Each handler translates a request into a call of core, and the result into a response.
//!
//! * Under `/v1`, keys are any bytes and values are raw bodies. Unknown parameters and unsupported headers are rejected,
//!   not ignored.
//! * `X-Axon-Revision` is the revision that a write created, or the one that a read saw, even if the key does not exist.
//! * Caches must not store a response, or must revalidate it.

pub(crate) mod access;
pub(crate) mod backup;
pub(crate) mod batch;
mod chunks;
pub(crate) mod cluster;
mod conditions;
pub(crate) mod election;
pub(crate) mod events;
mod freshness;
pub(crate) mod health;
pub(crate) mod history;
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

use crate::net::RequestBody;
use crate::service::{Api, Call};
use crate::wire;
use crate::wire::key;
use crate::wire::problem::{Code, Problem};
use axon_core::wire::NDJSON;
use axon_core::{Error, KeyValue, LocalSnapshot, Revision};
use axum::body::Body;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Response};
use axum::response::IntoResponse;
use bytes::Bytes;
use serde::Serialize;
use std::borrow::Cow;

const APPLIED_INDEX: HeaderName = HeaderName::from_static("x-axon-applied-index");
const REVISION: HeaderName = HeaderName::from_static("x-axon-revision");

pub(super) const API: Api = Api { has_grpc: false, refuse: |_, problem| respond(Err(problem)) };

type Request = axum::http::Request<RequestBody>;
type Answer = Result<Response<Body>, Problem>;

/// Completes the result of a handler.
pub(super) fn respond(answer: Answer) -> Response<Body> {
    let mut response = answer.unwrap_or_else(Problem::into_response);
    response.headers_mut().entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    response
}

/// Returns the first parameter in the path of `request`, still percent-encoded.
fn parameter<'a>(call: &Call, request: &'a Request) -> &'a str {
    call.route.parameters(request.uri().path()).next().expect("the path of the route has one")
}

/// Responds with `value` as JSON.
fn json(value: &impl Serialize) -> Response<Body> {
    json_document(wire::encode(value))
}

/// Responds with an encoded JSON document.
fn json_document(document: Bytes) -> Response<Body> {
    let mut response = Response::new(Body::from(document));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

/// Adds the revision of the store that `response` shows.
fn with_revision(revision: Revision, mut response: Response<Body>) -> Response<Body> {
    response.headers_mut().insert(REVISION, HeaderValue::from(revision.0));
    response
}

/// Returns the key in the path of `request`. One over the limit is rejected before waiting for anything.
fn path_key<'a>(call: &Call, request: &'a Request) -> Result<Cow<'a, [u8]>, Problem> {
    let key = key::bytes(parameter(call, request))?;
    call.store.check_key(&key)?;
    Ok(key)
}

/// Responds with `key_value` of `snapshot` in JSON. That takes long for a large value, which is treated like a page.
async fn encode_pair(
    call: &Call,
    snapshot: LocalSnapshot,
    key_value: KeyValue,
    encode: fn(&KeyValue) -> Response<Body>,
) -> Answer {
    const IN_PLACE_BYTES_MAX: usize = 64 << 10;
    if key_value.value.len() <= IN_PLACE_BYTES_MAX {
        return Ok(encode(&key_value));
    }
    // Whoever waits for memory must hold none.
    let key = key_value.key.to_vec();
    drop(key_value);
    call.reserve_page().await?;
    let read = move || snapshot.get(&key)?.as_ref().map(encode).ok_or(Error::KeyNotFound);
    Ok(Box::pin(call.cluster.scan(read)).await?)
}

/// Rejects a body with another media type than JSON. A missing `Content-Type` is accepted.
fn require_json(headers: &HeaderMap) -> Result<(), Problem> {
    let Some(declared) = headers.get(CONTENT_TYPE) else { return Ok(()) };
    let media_type = declared.as_bytes().split(|byte| *byte == b';').next().unwrap_or_default();
    let media_type = media_type.trim_ascii();
    if media_type.eq_ignore_ascii_case(b"application/json")
        || media_type.to_ascii_lowercase().ends_with(b"+json")
    {
        return Ok(());
    }
    Err(Problem::new(
        Code::UnsupportedMediaType,
        "the body must be JSON: send `Content-Type: application/json`",
    ))
}

/// Receives a JSON body of at most `limit` bytes and parses it. Its memory is free again afterwards.
async fn receive_json<T>(
    call: &Call,
    request: Request,
    limit: usize,
    parse: impl FnOnce(&[u8]) -> Result<T, String>,
) -> Result<T, Problem> {
    require_json(request.headers())?;
    let received = call.receive(request.into_body(), limit).await?;
    parse(received.bytes()).map_err(Problem::bad_request)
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
