//! Locks with a fencing token.

use super::conditions;
use super::leases::BODY_BYTES_MAX;
use super::openapi::responses::{BODY, IDEMPOTENT, QUORUM, WRITE, problems};
use super::params::{Params, invalid};
use super::{Answer, Request, json, path_parameter, receive_json};
use crate::service::Call;
use crate::wire::key;
use crate::wire::lease;
use crate::wire::problem::{Code, Problem};
use axon_core::access::Permission;
use axon_core::serve::QueuePart;
use axon_core::{LockGuard, Revision};
use std::sync::Arc;

problems! {
    GetProblems = [Code::TooLarge], QUORUM;
    AcquireProblems = [Code::Held, Code::LeaseNotFound], BODY, IDEMPOTENT, WRITE, QUORUM;
    ReleaseProblems = [Code::NotHeld, Code::TooLarge], WRITE, QUORUM;
}

/// Returns the holder of a lock, and its waiters.
#[utoipa::path(
    get, path = "/v1/locks/{*name}", tag = "coordination", operation_id = "get_lock",
    params(
        ("name" = String, Path, min_length = 1, description = "Any bytes, percent-encoded; may contain slashes."),
        ("around" = Option<u64>, Query, description = "A token. `queue` then has only the waiter with this token, and the last waiter ahead of it."),
    ),
    responses((status = 200, description = "The lock, free or held.", body = lease::Lock<'_>), GetProblems),
)]
pub(crate) async fn get(call: Arc<Call>, request: Request) -> Answer {
    let name = queue_name(&call, &request)?;
    let mut params = Params::parse(request.uri().query())?;
    let part = params.revision("around")?.map_or(QueuePart::All, QueuePart::Around);
    params.finish()?;
    call.authorize(&[Permission::read_queue(&name)]).await?;

    call.reserve_page().await?;
    let entries = call.store.lock_queue_part(name, part).await?;

    let mut entries = entries.iter().map(lease::QueueEntry::of_lock);
    let holder = entries.next();
    Ok(json(&lease::Lock { holder, queue: entries.collect() }))
}

/// Acquires a lock, or waits for it in a fair queue.
///
/// The protected resource must check the fencing `token`, which increases with each holder. Keep
/// `lease` alive for as long as you need the lock.
#[utoipa::path(
    post, path = "/v1/locks/{*name}", tag = "coordination", operation_id = "acquire_lock",
    params(
        ("name" = String, Path, min_length = 1, description = "Any bytes, percent-encoded; may contain slashes."),
        ("Idempotency-Key" = Option<String>, Header, description = "Repeated requests with the same key share one lease and one lock key, until that lease ends. 1 to 128 printable ASCII characters."),
    ),
    request_body(content = lease::LockRequest, example = json!({"ttl": 10, "wait": 5})),
    responses(
        (status = 200, description = "The client holds the lock.", body = lease::Acquired),
        AcquireProblems,
    ),
)]
pub(crate) async fn acquire(call: Arc<Call>, request: Request) -> Answer {
    let name = queue_name(&call, &request)?;
    call.authorize(&[Permission::write_queue(&name)]).await?;

    let store = conditions::idempotent(&call.store, request.headers())?;
    let times = receive_json(&call, request, BODY_BYTES_MAX, lease::LockRequest::parse).await?;

    let guard = call.wait_in_queue(store.lock_within(name, times.wait).ttl(times.ttl)).await?;
    hand_over(&call, guard).await
}

/// Hands a lock over to the client that has acquired it.
pub(super) async fn hand_over(call: &Call, guard: LockGuard) -> Answer {
    // From here on the client keeps the lease alive, so it starts with the full time to live.
    call.store.leases().keep_alive(guard.lease().id()).await?;

    let token = guard.token();
    let lease = guard.detach();
    Ok(json(&lease::Acquired { token, lease: lease.to_string() }))
}

/// Releases a lock, or stops waiting for it.
#[utoipa::path(
    delete, path = "/v1/locks/{*name}", tag = "coordination", operation_id = "release_lock",
    params(
        ("name" = String, Path, min_length = 1, description = "Any bytes, percent-encoded; may contain slashes."),
        ("token" = u64, Query, minimum = 1, description = "The token of the holder."),
    ),
    responses(
        (status = 200, description = "The lock is released.", body = crate::wire::Success),
        ReleaseProblems,
    ),
)]
pub(crate) async fn release(call: Arc<Call>, request: Request) -> Answer {
    let name = queue_name(&call, &request)?;
    let token = token(&request)?;
    call.authorize(&[Permission::write_queue(&name)]).await?;

    call.store.unlock(name, token).await?;
    Ok(json(&crate::wire::Success::PLAIN))
}

/// Returns the name of the lock or the election in the path.
pub(super) fn queue_name(call: &Call, request: &Request) -> Result<Vec<u8>, Problem> {
    Ok(key::bytes(path_parameter(call, request))?.into_owned())
}

/// Parses a query whose only parameter is `token`.
pub(super) fn token(request: &Request) -> Result<Revision, Problem> {
    let mut params = Params::parse(request.uri().query())?;
    let token = params.revision("token")?;
    params.finish()?;

    token.ok_or_else(|| invalid("token", "is missing: use the token that the POST returned"))
}
