//! Status and administration of the cluster.

use crate::api::rest::json;
use crate::api::rest::openapi::responses::{QUORUM, REPLICA, problems};
use crate::auth::audit;
use crate::auth::caller::Caller;
use crate::net::receive;
use crate::service::node::Shared;
use crate::wire;
use crate::wire::problem::{Code, Problem};
use axon_core::types::NodeId;
use axum::Extension;
use axum::body::Body;
use axum::extract::{FromRequestParts, Path, State};
use axum::http::Response;
use axum::http::request::Parts;
use std::sync::Arc;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

/// The largest body of an administrative request.
const BODY_BYTES_MAX: usize = 4 << 10;

problems! {
    StatusProblems = REPLICA;
    ChangeProblems = [Code::NotFound, Code::Conflict], QUORUM;
    TransferProblems = [Code::NotFound, Code::Conflict, Code::TooLarge], QUORUM;
}

/// The routes of status and membership.
pub(crate) fn routes() -> OpenApiRouter<Arc<Shared>> {
    OpenApiRouter::new()
        .routes(routes!(status))
        .routes(routes!(members))
        .routes(routes!(remove))
        .routes(routes!(promote))
        .routes(routes!(transfer))
}

/// Returns the status of this node and its view of the cluster.
#[utoipa::path(
    get, path = "/v1/status", tag = "cluster",
    responses((status = 200, description = "The status.", body = wire::Status), StatusProblems),
)]
async fn status(State(shared): State<Arc<Shared>>) -> Result<Response<Body>, Problem> {
    let status = shared.cluster.status()?;
    Ok(json(&wire::Status::from(status)))
}

/// Lists the members of the cluster and the nodes known from gossip. Needs no leader.
#[utoipa::path(
    get, path = "/v1/members", tag = "cluster",
    responses((status = 200, description = "The members and nodes, as this node sees them.", body = wire::Members), StatusProblems),
)]
async fn members(State(shared): State<Arc<Shared>>) -> Result<Response<Body>, Problem> {
    let (members, seen) = (shared.cluster.members()?, shared.cluster.seen()?);
    Ok(json(&wire::Members::new(members, seen)))
}

/// Promotes a learner to voter.
#[utoipa::path(
    post, path = "/v1/members/{id}/promote", tag = "cluster",
    params(("id" = u64, Path, description = "The id of a member.")),
    responses((status = 200, description = "The member is a voter.", body = wire::Success), ChangeProblems),
)]
async fn promote(
    State(shared): State<Arc<Shared>>,
    Extension(caller): Extension<Caller>,
    MemberId(id): MemberId,
) -> Result<Response<Body>, Problem> {
    shared.cluster.promote(id).await?;
    audit::record(&caller, "promote_member", &id.to_string());
    Ok(json(&wire::Success::PLAIN))
}

/// Removes a member from the cluster permanently.
///
/// Rejected if the remaining voters would have no quorum.
#[utoipa::path(
    delete, path = "/v1/members/{id}", tag = "cluster",
    params(("id" = u64, Path, description = "The id of a member.")),
    responses((status = 200, description = "The member is removed.", body = wire::Success), ChangeProblems),
)]
async fn remove(
    State(shared): State<Arc<Shared>>,
    Extension(caller): Extension<Caller>,
    MemberId(id): MemberId,
) -> Result<Response<Body>, Problem> {
    shared.cluster.remove(id).await?;
    audit::record(&caller, "remove_member", &id.to_string());
    Ok(json(&wire::Success::PLAIN))
}

/// Transfers leadership to another voter.
#[utoipa::path(
    post, path = "/v1/leader/transfer", tag = "cluster",
    request_body(content = Option<wire::TransferRequest>, example = json!({})),
    responses((status = 200, description = "Another voter is the leader.", body = wire::Success), TransferProblems),
)]
async fn transfer(
    State(shared): State<Arc<Shared>>,
    Extension(caller): Extension<Caller>,
    body: Body,
) -> Result<Response<Body>, Problem> {
    let timeout = shared.options.body_timeout;
    let received = receive::receive(body, BODY_BYTES_MAX, timeout, &shared.bodies).await?;
    let request = wire::TransferRequest::parse(received.bytes()).map_err(Problem::bad_request)?;
    let leader = shared.cluster.transfer_leadership(request.to).await?;
    audit::record(&caller, "transfer_leadership", &leader.to_string());
    Ok(json(&wire::Success { leader: Some(leader), ..wire::Success::PLAIN }))
}

/// The id of a member in a path.
pub(crate) struct MemberId(NodeId);

impl<S: Send + Sync> FromRequestParts<S> for MemberId {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        let error = "the id of a member is a number; GET /v1/members lists them";
        let id = Path::from_request_parts(parts, state).await;
        id.map(|Path(id)| Self(NodeId(id))).map_err(|_| Problem::bad_request(error))
    }
}
