//! Elections: campaign, proclaim, resign, and read or observe the leader.

use super::conditions;
use super::lock::{hand_over, queue_name, release, token};
use super::openapi::responses::{BODY, IDEMPOTENT, QUORUM, WRITE, problems};
use super::params::Params;
use super::watch::{KEEP_ALIVE, KEEP_ALIVE_COMMENT};
use super::{Answer, Request, json, json_value_limit, receive_json, typed, with_revision};
use crate::service::Call;
use crate::wire::event_source::EVENT_STREAM;
use crate::wire::problem::{Code, Problem};
use crate::wire::{self, lease};
use axon_core::access::Permission;
use axon_core::{Election, KeyValue};
use axum::body::Body;
use axum::http::Response;
use futures_util::{StreamExt, stream};
use std::convert::Infallible;
use std::sync::Arc;
use tokio::time::timeout;

problems! {
    GetProblems = [Code::TooLarge], QUORUM;
    CampaignProblems = [Code::Held, Code::LeaseNotFound], BODY, IDEMPOTENT, WRITE, QUORUM;
    ProclaimProblems = [Code::NotHeld], BODY, WRITE, QUORUM;
    ResignProblems = [Code::NotHeld, Code::TooLarge], WRITE, QUORUM;
}

/// Returns the leader and the other candidates; with `Accept: text/event-stream` the leader, and
/// then each new one, as `leader` events, until an `error` event.
#[utoipa::path(
    get, path = "/v1/elections/{*name}", tag = "coordination", operation_id = "get_election",
    params(("name" = String, Path, min_length = 1, description = "Any bytes, percent-encoded; may contain slashes.")),
    responses(
        (status = 200, description = "The leader, if there is one.",
            content((lease::Election<'_> = "application/json"), (String = "text/event-stream"))),
        GetProblems,
    ),
)]
pub(crate) async fn get(call: Arc<Call>, request: Request) -> Answer {
    let name = queue_name(&call, &request)?;
    Params::parse(request.uri().query())?.finish()?;
    call.authorize(&[Permission::read_queue(&name)]).await?;

    let election = call.store.election(name);
    if conditions::accepts(request.headers(), EVENT_STREAM, "application/json") {
        return Ok(observe(call, &election));
    }

    call.reserve_page().await?;
    let candidates = election.candidates().await?;
    call.recheck_permissions()?;

    let mut entries = candidates.iter().map(lease::QueueEntry::of_election);
    let leader = entries.next();
    Ok(json(&lease::Election { leader, candidates: Some(entries.collect()) }))
}

/// Streams the leaders of `election` as server-sent events.
fn observe(call: Arc<Call>, election: &Election) -> Response<Body> {
    let events = stream::unfold(election.observe(), async |mut leaders| {
        let event = match timeout(KEEP_ALIVE, leaders.next()).await {
            Ok(Some(Ok(leader))) => Ok(leader_event(leader.as_ref())),
            Ok(Some(Err(error))) => Err(Problem::from(error)),
            Ok(None) => return None,
            Err(_elapsed) => Ok(KEEP_ALIVE_COMMENT.to_vec()),
        };
        Some((event, leaders))
    });

    // An error is the last event, so that the client connects to another node.
    let events =
        call.guard_stream(events).map(|event| event.unwrap_or_else(|error| error_event(&error)));
    typed(EVENT_STREAM, Body::from_stream(events.map(Ok::<_, Infallible>)))
}

/// Encodes a leader as a server-sent event.
fn leader_event(leader: Option<&KeyValue>) -> Vec<u8> {
    let leader = leader.map(lease::QueueEntry::of_election);

    let mut event = b"event: leader\ndata: ".to_vec();
    wire::append(&mut event, &lease::Election { leader, candidates: None });
    event.extend_from_slice(b"\n\n");
    event
}

fn error_event(problem: &Problem) -> Vec<u8> {
    [b"event: error\ndata: ", &problem.document()[..], b"\n\n"].concat()
}

/// Campaigns for leadership, waiting in a fair queue.
///
/// The leader's `token` fences its writes: it increases with each leader. Keep `lease` alive for as
/// long as you lead.
#[utoipa::path(
    post, path = "/v1/elections/{*name}", tag = "coordination", operation_id = "campaign",
    params(
        ("name" = String, Path, min_length = 1, description = "Any bytes, percent-encoded; may contain slashes."),
        ("Idempotency-Key" = Option<String>, Header, description = "Repeated requests with the same key share one lease and one lock key, until that lease ends. 1 to 128 printable ASCII characters."),
    ),
    request_body(content = lease::CampaignRequest, example = json!({"value": "10.0.0.7:80", "ttl": 10, "wait": 5})),
    responses((status = 200, description = "The client is the leader.", body = lease::Acquired), CampaignProblems),
)]
pub(crate) async fn campaign(call: Arc<Call>, request: Request) -> Answer {
    let name = queue_name(&call, &request)?;
    call.authorize(&[Permission::write_queue(&name)]).await?;

    let store = conditions::idempotent(&call.store, request.headers())?;
    let (value, times) = receive(&call, request, lease::CampaignRequest::parse).await?;

    let election = store.election(name).ttl(times.ttl);
    let leadership = call.wait_in_queue(election.campaign_within(value, times.wait)).await?;
    hand_over(&call, leadership.into()).await
}

/// Changes the value of the leader, or of another candidate.
#[utoipa::path(
    put, path = "/v1/elections/{*name}", tag = "coordination", operation_id = "proclaim",
    params(
        ("name" = String, Path, min_length = 1, description = "Any bytes, percent-encoded; may contain slashes."),
        ("token" = u64, Query, minimum = 1, description = "The token of the candidate."),
    ),
    request_body(content = lease::ProclaimRequest, example = json!({"value": "10.0.0.8:80"})),
    responses(
        (status = 200, description = "Observers get the new value.", body = wire::Success,
            headers(("X-Axon-Revision" = u64, description = "The revision that stored it."))),
        ProclaimProblems,
    ),
)]
pub(crate) async fn proclaim(call: Arc<Call>, request: Request) -> Answer {
    let name = queue_name(&call, &request)?;
    let token = token(&request)?;
    call.authorize(&[Permission::write_queue(&name)]).await?;

    let value = receive(&call, request, lease::ProclaimRequest::parse).await?;
    let revision = call.store.election(name).proclaim(token, value).await?;
    Ok(with_revision(revision, json(&wire::Success::PLAIN)))
}

/// Resigns from the leadership, or withdraws from the election.
#[utoipa::path(
    delete, path = "/v1/elections/{*name}", tag = "coordination", operation_id = "resign",
    params(
        ("name" = String, Path, min_length = 1, description = "Any bytes, percent-encoded; may contain slashes."),
        ("token" = u64, Query, minimum = 1, description = "The token of the candidate."),
    ),
    responses((status = 200, description = "The candidate has left the election.", body = wire::Success), ResignProblems),
)]
pub(crate) async fn resign(call: Arc<Call>, request: Request) -> Answer {
    release(call, request).await
}

/// Receives a body with a value, and parses it.
async fn receive<T>(
    call: &Call,
    request: Request,
    parse: fn(&[u8]) -> Result<T, String>,
) -> Result<T, Problem> {
    receive_json(call, request, json_value_limit(call), parse).await
}
