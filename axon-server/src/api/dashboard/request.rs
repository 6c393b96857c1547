//! Parts of requests to `/api`.

use crate::wire::problem::Problem;
use axum::extract::rejection::BytesRejection;
use axum::extract::{FromRequestParts, RawPathParams};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName};
use bytes::Bytes;
use serde::de::DeserializeOwned;
use std::str::FromStr;

/// The largest body.
pub const BODY_BYTES_MAX: usize = 8 << 10;

/// The header that names who requests an action.
pub const ACTOR: HeaderName = HeaderName::from_static("x-axon-actor");

const ACTOR_BYTES_MAX: usize = 64;

/// The first parameter of a path.
#[derive(Debug)]
pub struct Id<T>(pub T);

impl<S: Send + Sync, T: FromStr<Err: ToString>> FromRequestParts<S> for Id<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        let params = RawPathParams::from_request_parts(parts, state).await;
        let params = params.map_err(|error| Problem::bad_request(error.body_text()))?;
        let id = params.iter().next().map_or("", |(_, first)| first);
        id.parse().map(Self).map_err(|error: T::Err| Problem::bad_request(error.to_string()))
    }
}

/// Returns the client's name from `X-Axon-Actor`; `api` when there is none that can be shown.
#[must_use]
pub fn actor(headers: &HeaderMap) -> String {
    let printable = |byte: &u8| matches!(byte, b' '..=b'~');
    headers
        .get(ACTOR)
        .and_then(|value| value.to_str().ok())
        .map(str::trim)
        .filter(|name| !name.is_empty() && name.len() <= ACTOR_BYTES_MAX)
        .filter(|name| name.as_bytes().iter().all(printable))
        .map_or_else(|| "api".to_owned(), ToOwned::to_owned)
}

/// Reads a JSON body of any content type, so that a plain `curl -d` works. Pages of other sites are rejected by
/// their origin.
pub fn body<T: DeserializeOwned>(
    received: Result<Bytes, BytesRejection>,
    expected: &str,
) -> Result<T, Problem> {
    let received = received.map_err(|_| Problem::body_too_large(BODY_BYTES_MAX))?;
    serde_json::from_slice(&received)
        .map_err(|error| Problem::bad_request(format!("the body must be {expected}: {error}")))
}
