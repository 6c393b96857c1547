//! The types of status, members, health and administration.

use super::parse_object;
use axon_core::status;
use axon_core::{LogIndex, NodeId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The body of `POST /v1/leader/transfer`. An empty body is equivalent to `{}`.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TransferRequest {
    /// The id of the new leader. Default: the voter with the smallest lag.
    #[serde(default)]
    #[schema(value_type = Option<u64>)]
    pub to: Option<NodeId>,
}

impl TransferRequest {
    /// Parses a body.
    ///
    /// # Errors
    /// A description of the error.
    pub fn parse(body: &[u8]) -> Result<Self, String> {
        if body.trim_ascii().is_empty() {
            return Ok(Self::default());
        }
        let expected = r#"{"to":ID} or empty"#;
        parse_object(body, expected)
    }
}

/// The response to `GET /v1/status`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct NodeStatus {
    /// The node's own state.
    #[serde(flatten)]
    pub status: status::Status,
    /// The health of the cluster, as this node sees it.
    pub health: status::Health,
    /// How the node checks client certificates. Absent without `--tls-client-ca`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub client_certificates: Option<ClientCertificates>,
}

/// How a node checks client certificates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClientCertificates {
    /// Whether a client needs a certificate even if it has a token or a password.
    pub required: bool,
    /// Whether the node has a revocation list.
    pub revocation_list: bool,
    /// The networks whose clients can connect without TLS, and so without a certificate.
    pub plaintext_clients: Vec<String>,
}

/// The response to `/v1/upgrade`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Upgrade {
    /// The cluster version in use.
    pub current: u16,
    /// The newest cluster version that any member supports.
    pub target: u16,
    /// The reasons why the upgrade cannot be finished.
    pub obstacles: Vec<String>,
}

/// The body of `POST /v1/upgrade/service`.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MinimumVersionRequest {
    /// The lowest version of the service that the cluster serves from now on.
    pub minimum: u32,
}

/// The response to `GET /v1/members`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Members {
    /// The members, ordered by id.
    pub members: Vec<MemberStatus>,
    /// The current and former nodes known from gossip, which works without a leader.
    pub seen: Vec<SeenNode>,
}

/// A member, as a node sees it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[schema(as = Member)]
pub struct MemberStatus {
    /// The member's id.
    #[schema(value_type = u64)]
    pub id: NodeId,
    /// The member's name.
    pub name: String,
    /// `voter`, `standby` or `learner`.
    pub membership: String,
    /// Whether the member is the leader.
    pub leader: bool,
    /// The HTTP API address.
    pub address: String,
    /// The peer address.
    pub peer_address: String,
    /// Whether there was recent gossip about the member.
    pub alive: bool,
    /// The server version; null if unknown.
    #[schema(required = true)]
    pub version: Option<String>,
    /// The version of the service that embeds it. Absent for `axon-server`, and while no member has
    /// stated a version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub service_version: Option<u32>,
    /// The member's last applied index; null if unknown.
    #[schema(value_type = Option<u64>, required = true)]
    pub applied_index: Option<LogIndex>,
}

/// A node known from gossip, which may not be a member.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct SeenNode {
    /// The node's id; null for a joining node.
    #[schema(value_type = Option<u64>, required = true)]
    pub id: Option<NodeId>,
    /// The node's name.
    pub name: String,
    /// The HTTP API address.
    pub address: String,
    /// The current peer address. It may be newer than the one in the membership.
    pub peer_address: String,
    /// The server version; null if unknown.
    #[schema(required = true)]
    pub version: Option<String>,
    /// The node's Raft state; null if unknown.
    #[schema(required = true)]
    pub raft_state: Option<String>,
    /// The node's approximate last applied index; null if unknown.
    #[schema(value_type = Option<u64>, required = true)]
    pub applied_index: Option<LogIndex>,
    /// Whether this node or another one received a recent heartbeat from it.
    pub alive: bool,
    /// Milliseconds since its last known heartbeat; null if there was none.
    #[schema(required = true)]
    pub last_heard_ms: Option<u64>,
}

impl Members {
    /// Converts the members and the nodes known from gossip.
    pub fn new(members: Vec<status::MemberStatus>, seen: Vec<status::SeenNode>) -> Self {
        let convert_member = |found: status::MemberStatus| MemberStatus {
            id: found.id,
            name: found.member.name,
            membership: found.membership.as_str().into(),
            leader: found.leader,
            address: found.member.address,
            peer_address: found.member.peer_address,
            alive: found.alive,
            version: found.version,
            service_version: found.service_version,
            applied_index: found.applied_index,
        };

        let convert_node = |seen: status::SeenNode| SeenNode {
            id: seen.id,
            name: seen.name,
            address: seen.address,
            peer_address: seen.peer_address,
            version: seen.version,
            raft_state: seen.raft_state,
            applied_index: seen.applied_index,
            alive: seen.alive,
            last_heard_ms: seen.last_heard.map(|ago| ago.as_millis() as u64),
        };

        Self {
            members: members.into_iter().map(convert_member).collect(),
            seen: seen.into_iter().map(convert_node).collect(),
        }
    }
}

/// The response to `GET /livez` and `GET /readyz`.
#[derive(Debug, Serialize, ToSchema)]
pub struct Health {
    /// `ok`.
    pub status: &'static str,
    /// The individual checks, if `?verbose` is set.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub checks: Vec<Check>,
}

/// A check of `GET /readyz?verbose`.
#[derive(Debug, Serialize, ToSchema)]
pub struct Check {
    /// The name of the check.
    pub name: &'static str,
    /// Whether the check passed.
    pub ok: bool,
    /// A human-readable result.
    pub message: String,
}

/// The response to `GET /health`, for etcd's clients.
#[derive(Debug, Serialize, ToSchema)]
pub struct EtcdHealth {
    /// Always `true`. An unhealthy node returns a problem document instead.
    pub health: &'static str,
}

/// The response to `GET /version`.
#[derive(Debug, Serialize, ToSchema)]
pub struct Version {
    /// The server's version.
    pub version: &'static str,
    /// The newest cluster version that the server supports.
    pub cluster_version: u16,
    /// Whether this is a debug build, which is several times slower.
    pub debug_build: bool,
    /// The etcd API version that the server implements, for etcd clients.
    pub etcdserver: &'static str,
    /// The same value as `etcdserver`.
    pub etcdcluster: &'static str,
}

/// Serializes cluster ids as strings of 32 hexadecimal digits.
pub mod cluster_id {
    use axon_core::ClusterId;
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    /// Serializes an id.
    pub fn serialize<S: Serializer>(id: &ClusterId, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(id)
    }

    /// Deserializes an id.
    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<ClusterId, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::wire::encode;
    use crate::wire::tests::assert_json;
    use axon_core::ClusterId;
    use axon_core::status::{Member, Membership, RaftState};
    use axon_testkit::fill;
    use std::time::Duration;

    fn member() -> Member {
        fill!(Member {
            name: "node1".into(),
            address: "127.0.0.1:9000".into(),
            peer_address: "127.0.0.1:9001".into(),
            cluster_version: 1,
        })
    }

    #[test]
    fn status_is_encoded_as_documented() {
        let documented = include_str!("../../tests/fixtures/status.json");
        let node: NodeStatus = serde_json::from_str(documented).unwrap();
        assert_json(&node, documented);

        assert_eq!(node.status.cluster_id, ClusterId(0x9f00_0000_0000_0000_0000_0000_0000_0001));
        assert_eq!(node.status.raft_state, RaftState::Leader);
        assert_eq!(node.status.state_hash, 0xabcd);
        assert_eq!(node.status.sync_p99, Duration::from_micros(1_250));
    }

    #[test]
    fn members_are_encoded_as_documented() {
        let mut members = [fill!(status::MemberStatus {
            id: NodeId(1),
            member: member(),
            membership: Membership::Voter,
            leader: true,
            alive: true,
            version: Some("0.1.0".into()),
            applied_index: Some(LogIndex(40)),
            last_contact: None,
        })];
        let mut seen = [fill!(status::SeenNode {
            id: Some(NodeId(1)),
            name: "node1".into(),
            address: "127.0.0.1:9000".into(),
            peer_address: "127.0.0.1:9001".into(),
            version: Some("0.1.0".into()),
            raft_state: Some("leader".into()),
            applied_index: Some(LogIndex(40)),
            alive: true,
            last_heard: Some(Duration::from_millis(120)),
        })];

        let documented = include_str!("../../tests/fixtures/members.json");
        assert_json(&Members::new(members.to_vec(), seen.to_vec()), documented);

        members[0].version = None;
        members[0].applied_index = None;
        let of_members = Members::new(members.to_vec(), Vec::new());
        let unknown = String::from_utf8(encode(&of_members).to_vec()).unwrap();
        let end = r#""version":null,"applied_index":null}],"seen":[]}"#;
        assert!(unknown.ends_with(end), "{unknown}");

        seen[0] = fill!(status::SeenNode {
            id: None,
            version: None,
            raft_state: None,
            applied_index: None,
            alive: false,
            last_heard: None,
            ..seen[0].clone()
        });
        let of_seen = Members::new(Vec::new(), seen.to_vec());
        let unknown = String::from_utf8(encode(&of_seen).to_vec()).unwrap();
        assert!(unknown.starts_with(r#"{"members":[],"seen":[{"id":null,"name""#), "{unknown}");
        let end = r#""version":null,"raft_state":null,"applied_index":null,"alive":false,"last_heard_ms":null}]}"#;
        assert!(unknown.ends_with(end), "{unknown}");
    }

    #[test]
    fn health_is_encoded_as_documented() {
        assert_json(&Health { status: "ok", checks: Vec::new() }, r#"{"status":"ok"}"#);
    }

    #[test]
    fn a_transfer_may_have_a_target() {
        let target = |body: &[u8]| TransferRequest::parse(body).map(|request| request.to);
        assert_eq!(target(b""), Ok(None));
        assert_eq!(target(b"{}"), Ok(None));
        assert_eq!(target(br#"{"to":2}"#), Ok(Some(NodeId(2))));
        for wrong in [&b"[2]"[..], b"2", br#"{"to":"2"}"#, br#"{"id":2}"#] {
            assert!(target(wrong).is_err());
        }
    }
}
