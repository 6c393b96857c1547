//! The routes. Each translates a request into a call of core, and the result into a response.

pub(crate) mod access;
pub(crate) mod chunks;
pub(crate) mod cluster;
pub(crate) mod conditions;
pub(crate) mod election;
pub(crate) mod events;
pub(crate) mod freshness;
pub(crate) mod health;
pub(crate) mod history;
pub(crate) mod join;
pub(crate) mod kv;
pub(crate) mod leases;
pub(crate) mod lock;
pub(crate) mod openapi;
pub mod params;
pub(crate) mod range;
pub(crate) mod snapshot;
pub(crate) mod txn;
pub(crate) mod value;
pub(crate) mod watch;

use crate::net::RequestBody;
use crate::net::receive;
use crate::service::node::Shared;
use crate::wire;
use crate::wire::problem::{Code, Problem};
use axon_core::Error;
use axon_core::types::Revision;
use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Response};
use bytes::Bytes;
use serde::Serialize;

const NDJSON: &str = "application/x-ndjson";
const APPLIED_INDEX: HeaderName = HeaderName::from_static("x-axon-applied-index");
const REVISION: HeaderName = HeaderName::from_static("x-axon-revision");

/// Responds with `value` as JSON.
pub(crate) fn json(value: &impl Serialize) -> Response<Body> {
    json_document(wire::encode(value))
}

/// Responds with an encoded JSON document.
pub(crate) fn json_document(document: Bytes) -> Response<Body> {
    let mut response = Response::new(Body::from(document));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

/// Adds the revision of the store that `response` shows.
fn with_revision(revision: Revision, mut response: Response<Body>) -> Response<Body> {
    response.headers_mut().insert(REVISION, HeaderValue::from(revision.0));
    response
}

/// Rejects a key over the limit before waiting for anything.
fn check_key(shared: &Shared, key: &[u8]) -> Result<(), Error> {
    let (limit, got) = (shared.options.limits.key_bytes_max, key.len());
    if got > limit { Err(Error::TooLarge { what: "key", limit, got }) } else { Ok(()) }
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
    shared: &Shared,
    headers: &HeaderMap,
    body: RequestBody,
    limit: usize,
    parse: fn(&[u8]) -> Result<T, String>,
) -> Result<T, Problem> {
    require_json(headers)?;
    let received =
        receive::receive(body, limit, shared.options.body_timeout, &shared.bodies).await?;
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
