//! Elections.

use super::freshness::ELECTIONS;
use super::lock::{places, token};
use crate::api::rest::conditions;
use crate::api::rest::openapi::responses::{BODY, QUORUM, WRITE, problems};
use crate::api::rest::params::Params;
use crate::api::rest::watch::{EVENT_STREAM, KEEP_ALIVE};
use crate::api::rest::{json, receive_json, with_revision};
use crate::auth::caller::Caller;
use crate::net::RequestBody;
use crate::service::node::Shared;
use crate::wire::key;
use crate::wire::problem::{Code, Problem};
use crate::wire::{self, lease};
use axon_core::Error;
use axon_core::types::KeyValue;
use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, Request, Response};
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use std::borrow::Cow;
use std::convert::Infallible;
use std::sync::Arc;
use tokio::sync::watch::Receiver;
use tokio::time::sleep;
use utoipa::OpenApi;
use utoipa_axum::router::OpenApiRouter;

problems! {
    GetProblems = QUORUM;
    CampaignProblems = [Code::Held, Code::LeaseNotFound], BODY, WRITE, QUORUM;
    ProclaimProblems = [Code::NotHeld], BODY, WRITE, QUORUM;
    ResignProblems = [Code::NotHeld], WRITE, QUORUM;
}

/// The largest body of a request with a value, besides the value.
const ENVELOPE_BYTES_MAX: usize = 1 << 10;

/// `GET, HEAD, POST, PUT, DELETE /v1/elections/{name}`
pub(super) async fn answer(
    shared: &Shared,
    caller: &Caller,
    request: Request<RequestBody>,
) -> Result<Response<Body>, Problem> {
    let (head, body) = request.into_parts();
    let name = key::bytes(&head.uri.path()[ELECTIONS.len()..])?;
    match head.method {
        Method::GET | Method::HEAD => get(shared, caller, &name, &head).await,
        Method::POST => campaign(shared, caller, &name, &head, body).await,
        Method::PUT => proclaim(shared, caller, &name, &head, body).await,
        Method::DELETE => resign(shared, caller, &name, &head).await,
        _ => Err(Problem::method_not_allowed("GET, HEAD, PUT, POST, DELETE")),
    }
}

#[derive(OpenApi)]
#[openapi(paths(get, campaign, proclaim, resign))]
struct Operations;

/// The routes of elections. Only described here: they are dispatched before the router.
pub(crate) fn routes() -> OpenApiRouter<Arc<Shared>> {
    OpenApiRouter::with_openapi(Operations::openapi())
}

/// Returns the leader and the other candidates; with `Accept: text/event-stream` the leader, and then each next
/// one, as `leader` events.
#[utoipa::path(
    get, path = "/v1/elections/{name}", tag = "coordination", operation_id = "get_election",
    params(("name" = String, Path, min_length = 1, description = "Any bytes, percent-encoded; may contain slashes.")),
    responses(
        (status = 200, description = "The leader, if there is one.",
            content((lease::Election<'_> = "application/json"), (String = "text/event-stream"))),
        GetProblems,
    ),
)]
async fn get(
    shared: &Shared,
    caller: &Caller,
    name: &[u8],
    head: &Parts,
) -> Result<Response<Body>, Problem> {
    Params::parse(head.uri.query())?.finish()?;
    caller.may_read(&places(name)).await?;
    let election = shared.store.election(name);
    if conditions::accepts(&head.headers, EVENT_STREAM, "application/json") {
        let (leaders, draining) = (election.observe(), shared.draining.subscribe());
        let events = Events { leaders, draining, caller: caller.clone() };
        let events = stream::unfold(events, async |mut events| {
            events.next_chunk().await.map(|chunk| (Ok::<_, Infallible>(chunk), events))
        });
        let mut response = Response::new(Body::from_stream(events));
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(EVENT_STREAM));
        return Ok(response);
    }
    let candidates = election.candidates().await?;
    let mut places = candidates.iter().map(lease::Place::of_election);
    let leader = places.next();
    Ok(json(&lease::Election { leader, candidates: Some(places.collect()) }))
}

/// The leaders of an election as server-sent events.
struct Events {
    leaders: BoxStream<'static, Result<Option<KeyValue>, Error>>,
    draining: Receiver<bool>,
    caller: Caller,
}

impl Events {
    /// Returns the next event, or a comment that keeps the connection alive. The stream ends with the replica, so that
    /// the client connects to another node, and with the permission of the client.
    async fn next_chunk(&mut self) -> Option<Vec<u8>> {
        let Self { leaders, draining, caller } = self;
        let drained = async { drop(draining.wait_for(|draining| *draining).await) };
        let leader = tokio::select! {
            biased;
            () = drained => return None,
            _ = caller.revoked() => return None,
            leader = leaders.next() => leader?.ok()?,
            () = sleep(KEEP_ALIVE) => return Some(b":\n\n".to_vec()),
        };
        let mut chunk = b"event: leader\ndata: ".to_vec();
        let leader = leader.as_ref().map(lease::Place::of_election);
        wire::append(&mut chunk, &lease::Election { leader, candidates: None });
        chunk.extend_from_slice(b"\n\n");
        Some(chunk)
    }
}

/// Campaigns for the leadership, or waits for it in a fair queue.
///
/// The leader's `token` fences its writes: it is higher for each next leader. Keep `lease` alive for as long as you
/// lead.
#[utoipa::path(
    post, path = "/v1/elections/{name}", tag = "coordination", operation_id = "campaign",
    params(("name" = String, Path, min_length = 1, description = "Any bytes, percent-encoded; may contain slashes.")),
    request_body(content = lease::CampaignRequest, example = json!({"value": "10.0.0.7:80", "ttl": 10, "wait": 5})),
    responses((status = 200, description = "The client leads.", body = lease::Acquired), CampaignProblems),
)]
async fn campaign(
    shared: &Shared,
    caller: &Caller,
    name: &[u8],
    head: &Parts,
    body: RequestBody,
) -> Result<Response<Body>, Problem> {
    Params::parse(head.uri.query())?.finish()?;
    caller.may_write(&places(name)).await?;
    let (value, times) = receive(shared, head, body, lease::CampaignRequest::parse).await?;
    let store = caller.sign(Cow::Borrowed(&shared.store));
    let election = store.election(name).ttl(times.ttl);
    let leadership = election.campaign_within(value, times.wait).await?;
    // It may have waited for long. Dropping the leadership resigns.
    caller.still_may()?;
    // From here on the client keeps the lease alive: it gets the full time.
    shared.store.leases().keep_alive(leadership.lease().id()).await?;
    let token = leadership.token();
    Ok(json(&lease::Acquired { token, lease: leadership.detach().to_string() }))
}

/// Changes the value of the leader, or of another candidate.
#[utoipa::path(
    put, path = "/v1/elections/{name}", tag = "coordination", operation_id = "proclaim",
    params(
        ("name" = String, Path, min_length = 1, description = "Any bytes, percent-encoded; may contain slashes."),
        ("token" = u64, Query, minimum = 1, description = "The token of the candidate."),
    ),
    request_body(content = lease::ProclaimRequest),
    responses(
        (status = 200, description = "Observers get the new value.", body = wire::Success,
            headers(("X-Axon-Revision" = u64, description = "The revision that stored it."))),
        ProclaimProblems,
    ),
)]
async fn proclaim(
    shared: &Shared,
    caller: &Caller,
    name: &[u8],
    head: &Parts,
    body: RequestBody,
) -> Result<Response<Body>, Problem> {
    let token = token(head)?;
    caller.may_write(&places(name)).await?;
    let value = receive(shared, head, body, lease::ProclaimRequest::parse).await?;
    let store = caller.sign(Cow::Borrowed(&shared.store));
    let revision = store.election(name).proclaim(token, value).await?;
    Ok(with_revision(revision, json(&wire::Success::PLAIN)))
}

/// Resigns from the leadership, or withdraws from the election.
#[utoipa::path(
    delete, path = "/v1/elections/{name}", tag = "coordination", operation_id = "resign",
    params(
        ("name" = String, Path, min_length = 1, description = "Any bytes, percent-encoded; may contain slashes."),
        ("token" = u64, Query, minimum = 1, description = "The token of the candidate."),
    ),
    responses((status = 200, description = "The next candidate leads.", body = wire::Success), ResignProblems),
)]
async fn resign(
    shared: &Shared,
    caller: &Caller,
    name: &[u8],
    head: &Parts,
) -> Result<Response<Body>, Problem> {
    let token = token(head)?;
    caller.may_write(&places(name)).await?;
    caller.sign(Cow::Borrowed(&shared.store)).election(name).withdraw(token).await?;
    Ok(json(&wire::Success::PLAIN))
}

/// Receives a body with a value, and parses it.
async fn receive<T>(
    shared: &Shared,
    head: &Parts,
    body: RequestBody,
    parse: fn(&[u8]) -> Result<T, String>,
) -> Result<T, Problem> {
    // JSON may write each byte as `\u0001`.
    let limit = shared.options.limits.value_bytes_max * 6 + ENVELOPE_BYTES_MAX;
    receive_json(shared, &head.headers, body, limit, parse).await
}
