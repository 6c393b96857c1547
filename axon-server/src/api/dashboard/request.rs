//! Parts of requests to `/api`.

use crate::wire::problem::Problem;
use axum::extract::rejection::BytesRejection;
use axum::extract::{FromRequestParts, RawPathParams};
use axum::http::request::Parts;
use bytes::Bytes;
use percent_encoding::percent_decode_str;
use serde::de::DeserializeOwned;
use std::convert::Infallible;
use std::str::FromStr;

/// The largest body.
pub const BODY_BYTES_MAX: usize = 8 << 10;

/// The first parameter of a path.
#[derive(Debug)]
pub struct Id<T>(pub T);

/// The parameter `id` of a path, still percent-encoded. A node does not route with axum, so it
/// passes the parameter in this extension. The launcher's requests have axum's own parameters.
#[derive(Clone)]
pub(super) struct EncodedId(pub(super) String);

impl<S: Send + Sync, T: FromStr<Err: ToString>> FromRequestParts<S> for Id<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        let parse = |id: &str| {
            id.parse().map(Self).map_err(|error: T::Err| Problem::bad_request(error.to_string()))
        };

        if let Some(EncodedId(encoded)) = parts.extensions.get::<EncodedId>() {
            let id = percent_decode_str(encoded).decode_utf8();
            return parse(&id.map_err(|_| Problem::bad_request("Invalid UTF-8 in `id`"))?);
        }

        let params = RawPathParams::from_request_parts(parts, state).await;
        let params = params.map_err(|error| Problem::bad_request(error.body_text()))?;
        parse(params.iter().next().map_or("", |(_, first)| first))
    }
}

/// Who requests an action, as events name it. An extension of the request, which authentication
/// sets.
#[derive(Debug, Clone)]
pub struct Actor(pub String);

impl Actor {
    /// Returns the actor of a request of `user`; `api` if it is not from a user.
    #[must_use]
    pub fn of(user: Option<&str>) -> Self {
        Self(user.unwrap_or("api").to_owned())
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Actor {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        Ok(parts.extensions.remove().unwrap_or_else(|| Self::of(None)))
    }
}

/// Reads a JSON body of any content type, so that a plain `curl -d` works. Pages of other sites are
/// rejected by their origin.
pub fn body<T: DeserializeOwned>(
    received: Result<Bytes, BytesRejection>,
    expected: &str,
) -> Result<T, Problem> {
    let received = received.map_err(|_| Problem::body_too_large(BODY_BYTES_MAX))?;
    serde_json::from_slice(&received)
        .map_err(|error| Problem::bad_request(format!("the body must be {expected}: {error}")))
}
