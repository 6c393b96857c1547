//! Locks with a fencing token.
//!
//! A place in the queue of a lock or an election is a key below its name.

use super::freshness::LOCKS;
use crate::api::rest::leases::BODY_BYTES_MAX;
use crate::api::rest::openapi::responses::{BODY, QUORUM, WRITE, problems};
use crate::api::rest::params::{Params, invalid};
use crate::api::rest::{json, receive_json};
use crate::auth::caller::Caller;
use crate::net::RequestBody;
use crate::service::node::Shared;
use crate::wire::key;
use crate::wire::lease;
use crate::wire::problem::{Code, Problem};
use axon_core::types::{KeyRange, Revision};
use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{Method, Request, Response};
use std::borrow::Cow;
use std::sync::Arc;
use utoipa::OpenApi;
use utoipa_axum::router::OpenApiRouter;

problems! {
    GetProblems = QUORUM;
    AcquireProblems = [Code::Held, Code::LeaseNotFound], BODY, WRITE, QUORUM;
    ReleaseProblems = [Code::NotHeld], WRITE, QUORUM;
}

/// `GET, HEAD, POST, DELETE /v1/locks/{name}`
pub(super) async fn answer(
    shared: &Shared,
    caller: &Caller,
    request: Request<RequestBody>,
) -> Result<Response<Body>, Problem> {
    let (head, body) = request.into_parts();
    let name = key::bytes(&head.uri.path()[LOCKS.len()..])?;
    match head.method {
        Method::GET | Method::HEAD => get(shared, caller, &name, &head).await,
        Method::POST => acquire(shared, caller, &name, &head, body).await,
        Method::DELETE => release(shared, caller, &name, &head).await,
        _ => Err(Problem::method_not_allowed("GET, HEAD, POST, DELETE")),
    }
}

#[derive(OpenApi)]
#[openapi(paths(get, acquire, release))]
struct Operations;

/// The routes of locks. Only described here: they are dispatched before the router.
pub(crate) fn routes() -> OpenApiRouter<Arc<Shared>> {
    OpenApiRouter::with_openapi(Operations::openapi())
}

/// Returns the holder of a lock, and those who wait for it.
#[utoipa::path(
    get, path = "/v1/locks/{name}", tag = "coordination", operation_id = "get_lock",
    params(("name" = String, Path, min_length = 1, description = "Any bytes, percent-encoded; may contain slashes.")),
    responses((status = 200, description = "The lock, free or held.", body = lease::Lock<'_>), GetProblems),
)]
async fn get(
    shared: &Shared,
    caller: &Caller,
    name: &[u8],
    head: &Parts,
) -> Result<Response<Body>, Problem> {
    Params::parse(head.uri.query())?.finish()?;
    caller.may_read(&places(name)).await?;
    let places = shared.store.lock_queue(name).await?;
    let mut places = places.iter().map(lease::Place::of_lock);
    Ok(json(&lease::Lock { holder: places.next(), queue: places.collect() }))
}

/// Takes a lock, or waits for it in a fair queue.
///
/// What the lock protects must check the `token`, which is higher for each next holder. Keep `lease` alive for as
/// long as you need the lock.
#[utoipa::path(
    post, path = "/v1/locks/{name}", tag = "coordination", operation_id = "acquire_lock",
    params(("name" = String, Path, min_length = 1, description = "Any bytes, percent-encoded; may contain slashes.")),
    request_body(content = lease::LockRequest, example = json!({"ttl": 10, "wait": 5})),
    responses(
        (status = 200, description = "The client holds the lock.", body = lease::Acquired),
        AcquireProblems,
    ),
)]
async fn acquire(
    shared: &Shared,
    caller: &Caller,
    name: &[u8],
    head: &Parts,
    body: RequestBody,
) -> Result<Response<Body>, Problem> {
    Params::parse(head.uri.query())?.finish()?;
    caller.may_write(&places(name)).await?;
    let parse = lease::LockRequest::parse;
    let times = receive_json(shared, &head.headers, body, BODY_BYTES_MAX, parse).await?;
    let store = caller.sign(Cow::Borrowed(&shared.store));
    let guard = store.lock_within(name, times.wait).ttl(times.ttl).await?;
    // It may have waited for long. Dropping the guard releases the lock.
    caller.still_may()?;
    // From here on the client keeps the lease alive: it gets the full time.
    shared.store.leases().keep_alive(guard.lease().id()).await?;
    let token = guard.token();
    Ok(json(&lease::Acquired { token, lease: guard.detach().to_string() }))
}

/// Releases a lock, or stops waiting for it.
#[utoipa::path(
    delete, path = "/v1/locks/{name}", tag = "coordination", operation_id = "release_lock",
    params(
        ("name" = String, Path, min_length = 1, description = "Any bytes, percent-encoded; may contain slashes."),
        ("token" = u64, Query, minimum = 1, description = "The token of the holder."),
    ),
    responses(
        (status = 200, description = "The next client has the lock.", body = crate::wire::Success),
        ReleaseProblems,
    ),
)]
async fn release(
    shared: &Shared,
    caller: &Caller,
    name: &[u8],
    head: &Parts,
) -> Result<Response<Body>, Problem> {
    let token = token(head)?;
    caller.may_write(&places(name)).await?;
    caller.sign(Cow::Borrowed(&shared.store)).unlock(name, token).await?;
    Ok(json(&crate::wire::Success::PLAIN))
}

/// Returns the keys that are the places in a queue.
pub(crate) fn places(name: &[u8]) -> KeyRange {
    KeyRange::prefix([name, b"/"].concat())
}

/// Parses the parameter `token`, the only one.
pub(super) fn token(head: &Parts) -> Result<Revision, Problem> {
    let mut params = Params::parse(head.uri.query())?;
    let token = params.revision("token")?;
    params.finish()?;
    token.ok_or_else(|| invalid("token", "is missing: it is in the response to the POST"))
}
