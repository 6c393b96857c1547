//! Status and administration of the cluster.

use super::openapi::responses::{QUORUM, REPLICA, problems};
use super::params::parse_digits;
use super::{Answer, Request};
use super::{json, parameter};
use crate::service::Call;
use crate::wire;
use crate::wire::problem::{Code, Problem};
use axon_core::NodeId;
use axon_core::config::validate_name;
use axon_core::wire::Endpoints;
use std::sync::Arc;

/// The largest body of an administrative request.
const BODY_BYTES_MAX: usize = 4 << 10;

problems! {
    StatusProblems = REPLICA;
    ChangeProblems = [Code::NotFound, Code::Conflict], QUORUM;
    TransferProblems = [Code::NotFound, Code::Conflict, Code::TooLarge], QUORUM;
}

/// Returns the status of this node and its view of the cluster.
#[utoipa::path(
    get, path = "/v1/status", tag = "cluster",
    responses((status = 200, description = "The status.", body = wire::Status), StatusProblems),
)]
pub(crate) async fn status(call: Arc<Call>, _: Request) -> Answer {
    let expires = call.options.tls.as_ref().and_then(|tls| tls.expires());
    let certificate_expires = expires.map(|seconds| seconds.saturating_mul(1_000));
    Ok(json(&wire::Status { certificate_expires, ..call.cluster.status()?.into() }))
}

/// Returns what a client needs to find the other nodes. Needs no leader.
#[utoipa::path(
    get, path = "/v1/endpoints", tag = "cluster",
    responses((status = 200, description = "The addresses of the members' APIs.", body = Endpoints), StatusProblems),
)]
pub(crate) async fn endpoints(call: Arc<Call>, _: Request) -> Answer {
    let (status, mut members) = (call.cluster.status()?, call.cluster.members()?);
    members.retain(|it| !it.member.address.is_empty());
    let address = |id| members.iter().find(|it| it.id == id).map(|it| it.member.address.clone());
    Ok(json(&Endpoints {
        cluster_id: status.cluster_id.to_string(),
        address: address(status.node_id).unwrap_or_default(),
        leader: status.leader.and_then(|(id, _)| address(id)),
        members: members.iter().map(|it| it.member.address.clone()).collect(),
    }))
}

/// Lists the members of the cluster and the nodes known from gossip. Needs no leader.
#[utoipa::path(
    get, path = "/v1/members", tag = "cluster",
    responses((status = 200, description = "The members and nodes, as this node sees them.", body = wire::Members), StatusProblems),
)]
pub(crate) async fn members(call: Arc<Call>, _: Request) -> Answer {
    let (members, seen) = (call.cluster.members()?, call.cluster.seen()?);
    Ok(json(&wire::Members::new(members, seen)))
}

/// Promotes a learner to voter.
#[utoipa::path(
    post, path = "/v1/members/{id}/promote", tag = "cluster",
    params(("id" = String, Path, min_length = 1, description = "The id or the name of a member.")),
    responses((status = 200, description = "The member is a voter.", body = wire::Success), ChangeProblems),
)]
pub(crate) async fn promote(call: Arc<Call>, request: Request) -> Answer {
    let member = parameter(&call, &request).to_owned();
    call.cluster.promote(member_id(&call, &member).await?).await?;
    Ok(json(&wire::Success::PLAIN))
}

/// Removes a member from the cluster permanently.
///
/// Rejected if the remaining voters would have no quorum.
#[utoipa::path(
    delete, path = "/v1/members/{id}", tag = "cluster",
    params(("id" = String, Path, min_length = 1, description = "The id or the name of a member.")),
    responses((status = 200, description = "The member is removed.", body = wire::Success), ChangeProblems),
)]
pub(crate) async fn remove(call: Arc<Call>, request: Request) -> Answer {
    let member = parameter(&call, &request).to_owned();
    call.cluster.remove(member_id(&call, &member).await?).await?;
    Ok(json(&wire::Success::PLAIN))
}

/// Transfers leadership to another voter.
#[utoipa::path(
    post, path = "/v1/leader/transfer", tag = "cluster",
    request_body(content = Option<wire::TransferRequest>, example = json!({})),
    responses((status = 200, description = "Another voter is the leader.", body = wire::Success), TransferProblems),
)]
pub(crate) async fn transfer(call: Arc<Call>, request: Request) -> Answer {
    let received = call.receive(request.into_body(), BODY_BYTES_MAX).await?;
    let request = wire::TransferRequest::parse(received.bytes()).map_err(Problem::bad_request)?;
    let leader = call.cluster.transfer_leadership(request.to).await?;
    call.acts_on(leader.to_string());
    Ok(json(&wire::Success { leader: Some(leader), ..wire::Success::PLAIN }))
}

/// Returns the id of the member in the path.
async fn member_id(call: &Call, member: &str) -> Result<NodeId, Problem> {
    if let Some(id) = parse_digits(member.as_bytes()).map(NodeId) {
        let members = call.cluster.members()?;
        let named = members.iter().find(|it| it.member.name == member && it.id != id);
        return match (named, members.iter().find(|it| it.id == id)) {
            (None, _) => Ok(id),
            (Some(named), None) => Ok(named.id),
            (Some(named), Some(numbered)) => Err(Problem::new(
                Code::Conflict,
                format!(
                    "{member} is the name of id {}, and the id of {}: use one of these",
                    named.id, numbered.member.name
                ),
            )),
        };
    }
    let error = "a member is an id or a name; GET /v1/members lists them";
    validate_name(member).map_err(|_| Problem::bad_request(error))?;
    Ok(call.cluster.member_id(member).await?)
}
