//! The `Cluster` service. Nodes join by themselves, so members are not added here.

use super::convert::local_header;
use super::messages::{Member, MemberListRequest, MemberRequest, MembersResponse};
use super::status::{GrpcCode, GrpcStatus};
use crate::service::Call;
use axon_core::NodeId;
use axon_core::serve::Names;
use axon_core::status::MemberStatus;
use std::net::SocketAddr;
use std::sync::Arc;

/// Lists the members.
pub(crate) async fn list(
    call: Arc<Call>,
    request: MemberListRequest,
) -> Result<MembersResponse, GrpcStatus> {
    if request.linearizable {
        call.read_barrier().await?;
    }
    members(&call).await
}

/// Removes a member.
pub(crate) async fn remove(
    call: Arc<Call>,
    request: MemberRequest,
) -> Result<MembersResponse, GrpcStatus> {
    call.set_audit_object(request.id.to_string());

    // Listed before the removal, which stops this replica if it is the one that is removed.
    let mut remaining = members(&call).await?;
    call.cluster.remove(NodeId(request.id)).await?;

    remaining.members.retain(|member| member.id != request.id);
    Ok(remaining)
}

/// Promotes a learner to voter.
pub(crate) async fn promote(
    call: Arc<Call>,
    request: MemberRequest,
) -> Result<MembersResponse, GrpcStatus> {
    call.set_audit_object(request.id.to_string());

    let id = NodeId(request.id);
    if call.cluster.status()?.voters.contains(&id) {
        let error = "etcdserver: can only promote a learner member";
        return Err(GrpcStatus::new(GrpcCode::FailedPrecondition, error));
    }

    call.cluster.promote(id).await?;
    members(&call).await
}

/// The error of calls that add or change members.
pub(crate) fn joins_by_itself() -> GrpcStatus {
    let Names { run, flag_prefix, .. } = Names::current();
    let error = format!(
        "etcdserver: members are not added through this API: start the node with `{run} --{flag_prefix}join`"
    );
    GrpcStatus::new(GrpcCode::Unimplemented, error)
}

async fn members(call: &Call) -> Result<MembersResponse, GrpcStatus> {
    // Such a client is in a network of `--plaintext-clients`, and may be unable to use TLS.
    let is_plaintext = !call.is_encrypted && !call.address.to_canonical().is_loopback();

    let members = call.cluster.members()?.into_iter();
    let mut members: Vec<_> = members.map(|status| member(status, is_plaintext)).collect();

    // etcd's clients replace their endpoints with these URLs. So a replica behind a router names
    // the one that has reached it.
    if let Some(target) = &call.target
        && let (Some(scheme), Some(authority)) = (target.scheme(), target.authority())
        && let Some(own) = members.iter_mut().find(|member| member.id == call.origin().node_id.0)
    {
        own.client_urls = vec![format!("{scheme}://{authority}")];
    }
    Ok(MembersResponse { header: local_header(call).await, members })
}

fn member(status: MemberStatus, is_plaintext: bool) -> Member {
    let MemberStatus { id, member, membership, .. } = status;
    let urls = |address: &str| -> Vec<String> {
        // An embedded replica has no API.
        if address.is_empty() { Vec::new() } else { vec![url(address, is_plaintext)] }
    };

    Member {
        id: id.0,
        name: member.name,
        peer_urls: urls(&member.peer_address),
        client_urls: urls(&member.address),
        is_learner: membership.is_learner(),
    }
}

/// Returns the URL of an address. It uses TLS, unless the address is on this machine or the client
/// `is_plaintext`.
fn url(address: &str, is_plaintext: bool) -> String {
    let is_loopback = |address: SocketAddr| address.ip().is_loopback();
    let is_local = address.starts_with("localhost:") || address.parse().is_ok_and(is_loopback);

    let scheme = if is_local || is_plaintext { "http" } else { "https" };
    format!("{scheme}://{address}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_machines_are_reached_with_tls() {
        assert_eq!(url("127.0.0.1:9000", false), "http://127.0.0.1:9000");
        assert_eq!(url("localhost:9000", false), "http://localhost:9000");
        assert_eq!(url("10.0.0.1:9000", false), "https://10.0.0.1:9000");
        assert_eq!(url("node1.example:9000", false), "https://node1.example:9000");
        assert_eq!(url("10.0.0.1:9000", true), "http://10.0.0.1:9000");
    }
}
