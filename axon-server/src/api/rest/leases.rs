//! Leases: grant, keep alive, revoke, list.
//!
//! Every user may create a lease, and then owns it. See
//! [`Cluster::authorize_lease`](axon_core::Cluster::authorize_lease) for who else may use it.

use super::conditions;
use super::openapi::responses::{BODY, IDEMPOTENT, QUORUM, WRITE, problems};
use super::params::Params;
use super::{Answer, Request, json, path_parameter, receive_json, with_revision};
use crate::service::Call;
use crate::wire::problem::{Code, Problem};
use crate::wire::{kv, lease};
use axon_core::{Error, KeyRange, LeaseId};
use axum::http::StatusCode;
use futures_util::future::try_join_all;
use std::sync::Arc;

/// The largest body of a request.
pub(super) const BODY_BYTES_MAX: usize = 4 << 10;
/// The most leases in a page.
const LIMIT_MAX: usize = 200;
/// The most keys that a page shows of each lease.
const LISTED_KEYS_MAX: usize = 10;
/// The most keys in the response for a single lease.
const KEYS_MAX: usize = 500;

problems! {
    GrantProblems = [Code::LeaseExists], BODY, IDEMPOTENT, WRITE, QUORUM;
    ListProblems = QUORUM;
    LeaseProblems = [Code::LeaseNotFound], QUORUM;
    RevokeProblems = [Code::LeaseNotFound], WRITE, QUORUM;
}

/// Creates a lease.
///
/// The lease expires, and its keys are deleted, if it is not renewed within its TTL. It never
/// expires early, no matter which nodes fail.
#[utoipa::path(
    post, path = "/v1/leases", tag = "coordination", operation_id = "grant_lease",
    params(
        ("Idempotency-Key" = Option<String>, Header, description = "Repeated requests with the same key have no further effect. 1 to 128 printable ASCII characters."),
    ),
    request_body(content = lease::GrantRequest, example = json!({"ttl": 10})),
    responses((status = 201, description = "The lease was created.", body = lease::Granted), GrantProblems),
)]
pub(crate) async fn grant(call: Arc<Call>, request: Request) -> Answer {
    let store = conditions::idempotent(&call.store, request.headers())?;
    let lease::RequestedLease { id, ttl, for_lock } =
        receive_json(&call, request, BODY_BYTES_MAX, lease::GrantRequest::parse).await?;
    let id = if for_lock {
        store.leases().grant_for_lock(id, ttl).await?
    } else {
        store.leases().grant(id, ttl).await?
    };

    let mut response = json(&lease::Granted { id: id.to_string(), ttl: ttl.as_secs() });
    *response.status_mut() = StatusCode::CREATED;
    Ok(response)
}

/// Lists the leases, ordered by id.
#[utoipa::path(
    get, path = "/v1/leases", tag = "coordination", operation_id = "list_leases",
    params(
        ("limit" = Option<u64>, Query, minimum = 1, maximum = 200, description = "The number of leases per page. Default 200."),
        ("after" = Option<String>, Query, description = "Continues after this lease. Pass `next` from the previous page."),
    ),
    responses((status = 200, description = "A page of leases, each with up to 10 keys.", body = lease::Leases<'_>), ListProblems),
)]
pub(crate) async fn list(call: Arc<Call>, request: Request) -> Answer {
    let mut params = Params::parse(request.uri().query())?;
    let limit = params.count("limit", LIMIT_MAX)?.unwrap_or(LIMIT_MAX);
    let after = params.lease("after")?;
    params.finish()?;

    call.reserve_page().await?;
    let found = call.store.leases().list(after, limit).await?;

    // One key more than is shown tells whether a lease has further keys.
    let local = call.local_store.leases();
    let keys = found.iter().map(|status| local.keys(status.id, None, LISTED_KEYS_MAX + 1));
    let keys = try_join_all(keys).await?;

    let snapshot = call.local_snapshot().await?;
    let listed: Vec<_> = found.iter().map(|status| status.id).zip(keys.clone()).collect();
    let find_queues = move || -> Result<Vec<_>, Error> {
        listed.iter().map(|(id, keys)| snapshot.queues_of(*id, keys)).collect()
    };
    let queues = call.cluster.scan(find_queues).await?;

    let is_full = found.len() == limit;
    let next = if is_full { found.last().map(|last| last.id.to_string()) } else { None };

    let leases = found.iter().zip(&keys).zip(&queues);
    let leases = leases
        .map(|((status, keys), queues)| lease::Lease::new(status, keys, queues, LISTED_KEYS_MAX));
    Ok(json(&lease::Leases { leases: leases.collect(), next }))
}

/// Returns a lease with its remaining TTL and its keys.
///
/// Keys that the caller may not read are left out.
#[utoipa::path(
    get, path = "/v1/leases/{id}", tag = "coordination", operation_id = "get_lease",
    params(
        ("id" = String, Path, description = "The lease id, in hexadecimal."),
        ("after" = Option<String>, Query, description = "Lists the keys after this one."),
    ),
    responses((status = 200, description = "The lease, with up to 500 keys.", body = lease::Lease<'_>), LeaseProblems),
)]
pub(crate) async fn lease(call: Arc<Call>, request: Request) -> Answer {
    let id = lease_id(&call, &request)?;
    let mut params = Params::parse(request.uri().query())?;
    let after = params.bytes("after")?;
    params.finish()?;

    call.reserve_page().await?;
    let status = call.store.leases().get(id).await?;
    call.read_barrier().await?;
    let snapshot = call.local_snapshot().await?;

    // Refusing a page with an unreadable key would reveal whether one follows `after`, and a binary
    // search would then find its name. The permissions are at least as new as the snapshot.
    let readable = match call.user() {
        Some(user) => call.cluster.access()?.readable_ranges(user),
        None => vec![KeyRange::all()],
    };

    // One key more than is shown tells whether the lease has further keys.
    let read = move || {
        let keys = snapshot.leased_keys(id, readable, after, KEYS_MAX + 1)?;
        snapshot.queues_of(id, &keys).map(|queues| (keys, queues))
    };
    let (keys, queues) = call.cluster.scan(read).await?;
    Ok(json(&lease::Lease::new(&status, &keys, &queues, KEYS_MAX)))
}

/// Renews a lease, resetting its TTL.
#[utoipa::path(
    post, path = "/v1/leases/{id}/keepalive", tag = "coordination", operation_id = "keep_lease_alive",
    params(("id" = String, Path, description = "The lease id, in hexadecimal.")),
    responses((status = 200, description = "The lease was renewed.", body = lease::KeptAlive), LeaseProblems),
)]
pub(crate) async fn keep_alive(call: Arc<Call>, request: Request) -> Answer {
    let id = lease_id(&call, &request)?;
    call.authorize_lease(id).await?;

    let status = call.store.leases().keep_alive(id).await?;
    Ok(json(&lease::KeptAlive { ttl: status.ttl.as_secs() }))
}

/// Revokes a lease, and deletes its keys.
#[utoipa::path(
    delete, path = "/v1/leases/{id}", tag = "coordination", operation_id = "revoke_lease",
    params(("id" = String, Path, description = "The lease id, in hexadecimal.")),
    responses(
        (status = 200, description = "The lease and its keys were deleted.", body = kv::Delete,
            headers(("X-Axon-Revision" = u64, description = "The revision of the store after the delete."))),
        RevokeProblems,
    ),
)]
pub(crate) async fn revoke(call: Arc<Call>, request: Request) -> Answer {
    let id = lease_id(&call, &request)?;
    call.authorize_revoke(id).await?;

    let revoked = call.store.leases().revoke(id).await?;
    let document = kv::Delete { deleted: revoked.deleted, revision: revoked.revision };
    Ok(with_revision(revoked.revision, json(&document)))
}

/// Returns the id of the lease in the path.
fn lease_id(call: &Call, request: &Request) -> Result<LeaseId, Problem> {
    let error = "a lease id must be 1 to 16 hexadecimal digits and must not be 0";
    path_parameter(call, request).parse().map_err(|_| Problem::bad_request(error))
}
