//! Status and administration of the cluster.

use super::openapi::responses::{BODY, QUORUM, REPLICA, problems};
use super::params::{Params, parse_digits};
use super::{Answer, Request};
use super::{json, json_document, path_parameter, receive_json};
use crate::net::receive::ReceivedBody;
use crate::service::{Call, Question};
use crate::wire;
use crate::wire::problem::{Code, Problem};
use axon_core::NodeId;
use axon_core::config::validate_name;
use axon_core::status::UpgradeStatus;
use axon_core::wire::Endpoints;
use std::sync::Arc;
use utoipa::IntoParams;

/// The largest body of an administrative request.
const BODY_BYTES_MAX: usize = 4 << 10;

problems! {
    StatusProblems = REPLICA;
    AskProblems = [Code::NotFound], REPLICA;
    ChangeProblems = [Code::NotFound, Code::Conflict], QUORUM;
    UpgradeProblems = [Code::Conflict], QUORUM;
    MinimumProblems = [Code::Conflict, Code::UpgradeNeeded], BODY, QUORUM;
    TransferProblems = [Code::NotFound, Code::Conflict, Code::TooLarge], QUORUM;
}

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct NodeParam {
    /// The name of another member to query instead of this node.
    pub(super) node: Option<String>,
}

/// Responds with the answer of this node, or of the member that `request` names.
pub(super) async fn ask(call: &Call, request: Request, question: Question) -> Answer {
    let mut params = Params::parse(request.uri().query())?;
    let query = NodeParam { node: params.text("node")? };
    params.finish()?;

    Ok(json_document(call.ask_member(query.node.as_deref(), question).await?))
}

/// Returns the status of this node and its view of the cluster.
#[utoipa::path(
    get, path = "/v1/status", tag = "cluster",
    params(NodeParam),
    responses((status = 200, description = "The status.", body = wire::NodeStatus), AskProblems),
)]
pub(crate) async fn status(call: Arc<Call>, request: Request) -> Answer {
    ask(&call, request, Question::Status).await
}

/// Returns the addresses that a client needs to find the other nodes. Works without a leader.
#[utoipa::path(
    get, path = "/v1/endpoints", tag = "cluster",
    responses((status = 200, description = "The members' API addresses.", body = Endpoints), StatusProblems),
)]
pub(crate) async fn endpoints(call: Arc<Call>, _: Request) -> Answer {
    let status = call.cluster.status()?;

    // An embedded replica has no API, and so no address.
    let mut members = call.cluster.members()?;
    members.retain(|listed| !listed.member.address.is_empty());
    let address = |id| {
        let listed = members.iter().find(|listed| listed.id == id)?;
        Some(listed.member.address.clone())
    };

    Ok(json(&Endpoints {
        cluster_id: status.cluster_id.to_string(),
        // A cluster that was not restored or recovered from another one is its own ancestor.
        ancestor_id: call.cluster.ancestor()?.unwrap_or(status.cluster_id).to_string(),
        address: address(status.node_id).unwrap_or_default(),
        leader: status.leader.and_then(|leader| address(leader.id)),
        members: members.iter().map(|listed| listed.member.address.clone()).collect(),
        revision: status.revision.0,
        compacted_revision: status.compacted_revision.0,
    }))
}

/// Lists the members of the cluster and the nodes known from gossip. Works without a leader.
#[utoipa::path(
    get, path = "/v1/members", tag = "cluster",
    params(NodeParam),
    responses((status = 200, description = "The members and nodes, as this node sees them.", body = wire::Members), AskProblems),
)]
pub(crate) async fn members(call: Arc<Call>, request: Request) -> Answer {
    ask(&call, request, Question::Members).await
}

/// Promotes a learner to voter.
#[utoipa::path(
    post, path = "/v1/members/{id}/promote", tag = "cluster",
    params(("id" = String, Path, min_length = 1, description = "The member's id or name. A value such as `id:3` is always treated as an id.")),
    responses((status = 200, description = "The member is now a voter.", body = wire::Success), ChangeProblems),
)]
pub(crate) async fn promote(call: Arc<Call>, request: Request) -> Answer {
    let member = path_parameter(&call, &request).to_owned();
    let id = member_id(&call, &member).await?;

    call.cluster.promote(id).await?;
    Ok(json(&wire::Success::PLAIN))
}

/// Removes a member from the cluster permanently.
///
/// Rejected if the remaining voters would have no quorum.
#[utoipa::path(
    delete, path = "/v1/members/{id}", tag = "cluster",
    params(("id" = String, Path, min_length = 1, description = "The member's id or name. A value such as `id:3` is always treated as an id.")),
    responses((status = 200, description = "The member was removed.", body = wire::Success), ChangeProblems),
)]
pub(crate) async fn remove(call: Arc<Call>, request: Request) -> Answer {
    let member = path_parameter(&call, &request).to_owned();
    let id = member_id(&call, &member).await?;

    call.cluster.remove(id).await?;
    Ok(json(&wire::Success::PLAIN))
}

/// Transfers leadership to another voter.
#[utoipa::path(
    post, path = "/v1/leader/transfer", tag = "cluster",
    request_body(content = Option<wire::TransferRequest>, example = json!({})),
    responses((status = 200, description = "Another voter is now the leader.", body = wire::Success), TransferProblems),
)]
pub(crate) async fn transfer(call: Arc<Call>, request: Request) -> Answer {
    let parse = |body: &ReceivedBody| {
        wire::TransferRequest::parse(body.bytes()).map_err(Problem::bad_request)
    };
    let request = call.receive_json(request.into_body(), BODY_BYTES_MAX, parse).await?;

    let leader = call.cluster.transfer_leadership(request.to).await?;
    call.set_audit_object(leader.to_string());
    Ok(json(&wire::Success { leader: Some(leader), ..wire::Success::PLAIN }))
}

/// Returns the cluster version and anything that blocks an upgrade. Works without a leader.
#[utoipa::path(
    get, path = "/v1/upgrade", tag = "cluster",
    responses((status = 200, description = "The upgrade status, as this node sees it.", body = wire::Upgrade), StatusProblems),
)]
pub(crate) async fn upgrade_status(call: Arc<Call>, _: Request) -> Answer {
    let UpgradeStatus { current, target, obstacles, .. } = call.cluster.upgrade_status()?;
    Ok(json(&wire::Upgrade { current, target, obstacles }))
}

/// Raises the cluster version to the newest one that the members support. Members cannot be
/// downgraded afterwards.
#[utoipa::path(
    post, path = "/v1/upgrade", tag = "cluster",
    responses((status = 200, description = "The upgrade is finished.", body = wire::Upgrade), UpgradeProblems),
)]
pub(crate) async fn finish_upgrade(call: Arc<Call>, request: Request) -> Answer {
    let version = call.cluster.finish_upgrade().await?;
    call.set_audit_object(version.to_string());
    upgrade_status(call, request).await
}

/// Raises the minimum version of the service, if every member that embeds it has that version.
///
/// From then on, older builds of the service cannot start or join, and clients that state an older
/// version in `X-Axon-Service-Version` are refused. The minimum is never lowered.
#[utoipa::path(
    post, path = "/v1/upgrade/service", tag = "cluster",
    request_body(content = wire::cluster::MinimumVersionRequest, example = json!({"minimum": 2})),
    responses((status = 200, description = "The minimum is at least this version.", body = wire::Success), MinimumProblems),
)]
pub(crate) async fn raise_minimum_version(call: Arc<Call>, request: Request) -> Answer {
    let parse = |body: &[u8]| wire::parse_object(body, r#"{"minimum":2}"#);
    let wire::cluster::MinimumVersionRequest { minimum } =
        receive_json(&call, request, BODY_BYTES_MAX, parse).await?;

    call.set_audit_object(minimum.to_string());
    call.cluster.raise_minimum_version(minimum).await?;
    Ok(json(&wire::Success::PLAIN))
}

/// Returns the id of `member`, which is `id:` and an id, an id alone, or a name.
async fn member_id(call: &Call, member: &str) -> Result<NodeId, Problem> {
    if let Some(id) = member.strip_prefix("id:").and_then(|id| parse_digits(id.as_bytes())) {
        return Ok(NodeId(id));
    }
    if let Some(number) = parse_digits(member.as_bytes()) {
        return resolve_number(call, member, NodeId(number));
    }

    let error = "specify a member by id or name; GET /v1/members lists the members";
    validate_name(member).map_err(|_| Problem::bad_request(error))?;
    Ok(call.cluster.member_id(member).await?)
}

/// Resolves a `member` that reads as the number `id`. A name may consist of digits as well, so the
/// number is rejected if it could mean two members.
fn resolve_number(call: &Call, member: &str, id: NodeId) -> Result<NodeId, Problem> {
    let members = call.cluster.members()?;
    let by_name = members.iter().find(|listed| listed.member.name == member && listed.id != id);
    let by_id = members.iter().find(|listed| listed.id == id);

    match (by_name, by_id) {
        (None, _) => Ok(id),
        (Some(by_name), None) => Ok(by_name.id),
        (Some(by_name), Some(by_id)) => {
            let error = format!(
                "{member} is both the name of member {named} and the id of {numbered}: use \
                 id:{named} or id:{id}",
                named = by_name.id,
                numbered = by_id.member.name
            );
            Err(Problem::new(Code::Conflict, error))
        }
    }
}
