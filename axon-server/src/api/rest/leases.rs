//! Leases: grant, keep alive, revoke, list.
//!
//! Every user may create a lease, and keep one alive whose id it knows. To attach a key is a write of the key, to revoke
//! a lease is one of all its keys, and to list leases is a read of their keys.

use crate::api::rest::conditions;
use crate::api::rest::openapi::responses::{BODY, IDEMPOTENT, QUORUM, WRITE, problems};
use crate::api::rest::params::{Params, invalid};
use crate::api::rest::{json, require_json, with_revision};
use crate::auth::caller::Caller;
use crate::net::receive;
use crate::service::node::Shared;
use crate::wire::problem::{Code, Problem};
use crate::wire::{kv, lease};
use axon_core::access::Permission;
use axon_core::store::LEASE_LIMIT_MAX;
use axon_core::types::{KeyRange, LeaseId};
use axum::Extension;
use axum::body::Body;
use axum::extract::{FromRequestParts, Path, RawQuery, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, Response, StatusCode};
use futures_util::future::try_join_all;
use std::borrow::Cow;
use std::sync::Arc;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

/// The largest body of a request.
pub(super) const BODY_BYTES_MAX: usize = 4 << 10;
/// Leases of a page.
const LIMIT_MAX: usize = 200;
/// Keys of each lease in a list.
const LISTED_KEYS_MAX: usize = 10;
/// Keys of a single lease.
const KEYS_MAX: usize = 500;

problems! {
    GrantProblems = [Code::LeaseExists], BODY, IDEMPOTENT, WRITE, QUORUM;
    ListProblems = QUORUM;
    LeaseProblems = [Code::LeaseNotFound], QUORUM;
    RevokeProblems = [Code::LeaseNotFound], WRITE, QUORUM;
}

/// The routes of leases.
pub(crate) fn routes() -> OpenApiRouter<Arc<Shared>> {
    OpenApiRouter::new()
        .routes(routes!(list, grant))
        .routes(routes!(lease, revoke))
        .routes(routes!(keep_alive))
}

/// Creates a lease.
///
/// It ends, and its keys are deleted, when it was not kept alive for its time to live. It never ends earlier,
/// whichever nodes fail.
#[utoipa::path(
    post, path = "/v1/leases", tag = "coordination", operation_id = "grant_lease",
    params(
        ("Idempotency-Key" = Option<String>, Header, description = "Repeated requests with the same key have no further effect. 1 to 128 visible ASCII characters."),
    ),
    request_body(content = lease::GrantRequest, example = json!({"ttl": 10})),
    responses((status = 201, description = "The lease is created.", body = lease::Granted), GrantProblems),
)]
async fn grant(
    State(shared): State<Arc<Shared>>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response<Body>, Problem> {
    require_json(&headers)?;
    let store = conditions::idempotent(&shared.store, &headers)?;
    let timeout = shared.options.body_timeout;
    let received = receive::receive(body, BODY_BYTES_MAX, timeout, &shared.bodies).await?;
    let (id, ttl) = lease::GrantRequest::parse(received.bytes()).map_err(Problem::bad_request)?;
    let id = store.leases().grant(id, ttl).await?;
    let mut response = json(&lease::Granted { id: id.to_string(), ttl: ttl.as_secs() });
    *response.status_mut() = StatusCode::CREATED;
    Ok(response)
}

/// Lists the leases in order of their ids.
#[utoipa::path(
    get, path = "/v1/leases", tag = "coordination", operation_id = "list_leases",
    params(
        ("limit" = Option<u64>, Query, minimum = 1, maximum = 200, description = "The number of leases of a page. Default 200."),
        ("after" = Option<String>, Query, description = "Continues after this lease: `next` of the previous page."),
    ),
    responses((status = 200, description = "A page of leases, each with up to 10 keys.", body = lease::Leases<'_>), ListProblems),
)]
async fn list(
    State(shared): State<Arc<Shared>>,
    Extension(caller): Extension<Caller>,
    RawQuery(query): RawQuery,
) -> Result<Response<Body>, Problem> {
    let mut params = Params::parse(query.as_deref())?;
    let limit = params.count("limit", LIMIT_MAX)?.unwrap_or(LIMIT_MAX);
    let after = params.lease("after")?;
    params.finish()?;
    caller.may_read(&KeyRange::all()).await?;
    let leases = shared.store.leases();
    let found = leases.list(after, limit).await?;
    let local = shared.local.leases();
    let keys = found.iter().map(|status| local.keys(status.id, None, LISTED_KEYS_MAX + 1));
    let keys = try_join_all(keys).await?;
    let next = found.last().filter(|_| found.len() == limit).map(|last| last.id.to_string());
    let leases = found.iter().zip(&keys);
    let leases = leases.map(|(status, keys)| lease::Lease::new(status, keys, LISTED_KEYS_MAX));
    Ok(json(&lease::Leases { leases: leases.collect(), next }))
}

/// Returns a lease with its remaining time and its keys.
#[utoipa::path(
    get, path = "/v1/leases/{id}", tag = "coordination", operation_id = "get_lease",
    params(("id" = String, Path, description = "The id of a lease, in hexadecimal digits.")),
    responses((status = 200, description = "The lease, with up to 500 keys.", body = lease::Lease<'_>), LeaseProblems),
)]
async fn lease(
    State(shared): State<Arc<Shared>>,
    Extension(caller): Extension<Caller>,
    PathLease(id): PathLease,
) -> Result<Response<Body>, Problem> {
    let leases = shared.store.leases();
    let status = leases.get(id).await?;
    let keys = leases.keys(id, None, KEYS_MAX + 1).await?;
    caller.may_read_keys(&keys).await?;
    Ok(json(&lease::Lease::new(&status, &keys, KEYS_MAX)))
}

/// Keeps a lease alive for its time to live, counted from now.
#[utoipa::path(
    post, path = "/v1/leases/{id}/keepalive", tag = "coordination", operation_id = "keep_lease_alive",
    params(("id" = String, Path, description = "The id of a lease, in hexadecimal digits.")),
    responses((status = 200, description = "The lease has its full time again.", body = lease::KeptAlive), LeaseProblems),
)]
async fn keep_alive(
    State(shared): State<Arc<Shared>>,
    PathLease(id): PathLease,
) -> Result<Response<Body>, Problem> {
    let status = shared.store.leases().keep_alive(id).await?;
    Ok(json(&lease::KeptAlive { ttl: status.ttl.as_secs() }))
}

/// Revokes a lease, and deletes its keys.
#[utoipa::path(
    delete, path = "/v1/leases/{id}", tag = "coordination", operation_id = "revoke_lease",
    params(("id" = String, Path, description = "The id of a lease, in hexadecimal digits.")),
    responses(
        (status = 200, description = "The lease and its keys do not exist any more.", body = kv::Delete,
            headers(("X-Axon-Revision" = u64, description = "The revision of the store after the delete."))),
        RevokeProblems,
    ),
)]
async fn revoke(
    State(shared): State<Arc<Shared>>,
    Extension(caller): Extension<Caller>,
    PathLease(id): PathLease,
) -> Result<Response<Body>, Problem> {
    may_revoke(&shared, &caller, id).await?;
    let revoked = caller.sign(Cow::Borrowed(&shared.store)).leases().revoke(id).await?;
    let document = kv::Delete { deleted: revoked.deleted, revision: revoked.revision };
    Ok(with_revision(revoked.revision, json(&document)))
}

/// Checks that the caller may change all keys of a lease, which are deleted with it.
pub(crate) async fn may_revoke(
    shared: &Shared,
    caller: &Caller,
    id: LeaseId,
) -> Result<(), Problem> {
    let (leases, mut after) = (shared.store.leases(), None);
    while caller.name().is_some() {
        let keys = leases.keys(id, after.as_deref(), LEASE_LIMIT_MAX).await?;
        let Some(last) = keys.last().cloned() else { break };
        let needed = keys.into_iter().map(|key| Permission::Write(KeyRange::key(key)));
        caller.may(|| needed.collect()).await?;
        after = Some(last);
    }
    Ok(())
}

/// The id of a lease in a path.
pub(crate) struct PathLease(LeaseId);

impl<S: Send + Sync> FromRequestParts<S> for PathLease {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        let id: Result<Path<String>, _> = Path::from_request_parts(parts, state).await;
        let id = id.ok().and_then(|Path(id)| id.parse().ok());
        id.map(Self).ok_or_else(|| {
            Problem::bad_request("the id of a lease has up to 16 hexadecimal digits, and is not 0")
        })
    }
}

impl Params<'_> {
    /// Takes the parameter `name` as the id of a lease.
    pub(crate) fn lease(&mut self, name: &str) -> Result<Option<LeaseId>, Problem> {
        let Some(text) = self.bytes(name)? else { return Ok(None) };
        let id = std::str::from_utf8(&text).ok().and_then(|text| text.parse().ok());
        id.map(Some).ok_or_else(|| invalid(name, "must be the id of a lease: hexadecimal digits"))
    }
}
