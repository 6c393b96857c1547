//! The `Cluster` service. Nodes join by themselves, so that members are not added here.

use super::access::Client;
use super::convert::current_header;
use super::messages::{Member, MemberListRequest, MemberRequest, MembersResponse};
use super::status::{Code, Status};
use crate::service::node::Shared;
use axon_core::status::{MemberStatus, Membership};
use axon_core::types::NodeId;
use std::net::SocketAddr;

/// Lists the members.
pub(super) async fn list(
    shared: Client,
    request: MemberListRequest,
) -> Result<MembersResponse, Status> {
    if request.linearizable {
        shared.store.snapshot().await?;
    }
    members(&shared).await
}

/// Removes a member.
pub(super) async fn remove(
    shared: Client,
    request: MemberRequest,
) -> Result<MembersResponse, Status> {
    shared.cluster.remove(NodeId(request.id)).await?;
    members(&shared).await
}

/// Promotes a learner to voter.
pub(super) async fn promote(
    shared: Client,
    request: MemberRequest,
) -> Result<MembersResponse, Status> {
    shared.cluster.promote(NodeId(request.id)).await?;
    members(&shared).await
}

/// The error of calls that add or change members.
pub(super) fn joins_by_itself() -> Status {
    let error = "etcdserver: a node joins by itself: start it with `axon-server run --join`";
    Status::new(Code::Unimplemented, error)
}

async fn members(shared: &Shared) -> Result<MembersResponse, Status> {
    let members = shared.cluster.members()?.into_iter().map(member).collect();
    Ok(MembersResponse { header: current_header(shared).await?, members })
}

fn member(status: MemberStatus) -> Member {
    let MemberStatus { id, member, membership, .. } = status;
    let urls = |address: &str| -> Vec<String> {
        // An embedded replica has no API.
        (!address.is_empty()).then(|| url(address)).into_iter().collect()
    };
    Member {
        id: id.0,
        name: member.name,
        peer_urls: urls(&member.peer_address),
        client_urls: urls(&member.address),
        is_learner: membership == Membership::Learner,
    }
}

/// Returns the URL of an address. Only clients on the same machine are served without TLS.
fn url(address: &str) -> String {
    let is_loopback = |address: SocketAddr| address.ip().is_loopback();
    let is_local = address.starts_with("localhost:") || address.parse().is_ok_and(is_loopback);
    format!("{}://{address}", if is_local { "http" } else { "https" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_machines_are_reached_with_tls() {
        assert_eq!(url("127.0.0.1:9000"), "http://127.0.0.1:9000");
        assert_eq!(url("localhost:9000"), "http://localhost:9000");
        assert_eq!(url("10.0.0.1:9000"), "https://10.0.0.1:9000");
        assert_eq!(url("node1.example:9000"), "https://node1.example:9000");
    }
}
