//! The types of status, members, health and administration.

use super::archive::Archive;
use super::{VERSION, parse_object};
use axon_core::status::{self, Member};
use axon_core::{LogIndex, NodeId, Revision};
use serde::{Deserialize, Serialize};
use std::time::Duration;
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
        parse_object(body, r#"{"to":ID} or empty"#)
    }
}

/// The response to `GET /v1/status`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Status {
    /// The id of the cluster.
    #[serde(with = "cluster_id")]
    #[schema(value_type = String)]
    pub cluster_id: axon_core::ClusterId,
    /// The id of this node.
    #[schema(value_type = u64)]
    pub node_id: NodeId,
    /// The name of this node.
    pub name: String,
    /// The Raft state, such as `leader`, `candidate` or `follower`.
    pub raft_state: String,
    /// The role in the cluster, such as `voter` or `learner`.
    pub membership: String,
    /// The leader; null if unknown.
    #[schema(required = true)]
    pub leader: Option<Leader>,
    /// The Raft term.
    pub term: u64,
    /// The revision of the store on this node.
    #[schema(value_type = u64)]
    pub revision: Revision,
    /// History up to this revision is compacted.
    #[schema(value_type = u64)]
    pub compacted_revision: Revision,
    /// The last index in the log.
    #[schema(value_type = u64)]
    pub last_log_index: LogIndex,
    /// The last index known to be committed.
    #[schema(value_type = u64)]
    pub committed_index: LogIndex,
    /// The last applied index.
    #[schema(value_type = u64)]
    pub applied_index: LogIndex,
    /// The last index in the checkpoint.
    #[schema(value_type = u64)]
    pub checkpoint_index: LogIndex,
    /// Log entries up to this index are purged.
    #[schema(value_type = u64)]
    pub purged_index: LogIndex,
    /// The id of the node that it last voted for; null if none.
    #[schema(value_type = Option<u64>, required = true)]
    pub vote: Option<NodeId>,
    /// The time since a quorum last acknowledged this leader; null if it is not the leader.
    #[schema(required = true)]
    pub quorum_ack_age_ms: Option<u64>,
    /// The 99th percentile of the duration of recent log syncs.
    pub sync_p99_ms: f64,
    /// Whether a voter is being replaced (joint consensus).
    pub joint: bool,
    /// The reachable voters.
    pub quorum: Quorum,
    /// The other members, by id.
    pub peers: Vec<Peer>,
    /// The ids of the voters.
    #[schema(value_type = Vec<u64>)]
    pub voters: Vec<NodeId>,
    /// The ids of the learners.
    #[schema(value_type = Vec<u64>)]
    pub learners: Vec<NodeId>,
    /// The hash of the applied state. Nodes with the same applied index have the same hash.
    pub state_hash: StateHash,
    /// The results of integrity checks.
    pub integrity: Integrity,
    /// The free disk space; null if it is not monitored.
    #[schema(required = true)]
    pub disk: Option<Disk>,
    /// When the certificate of the API expires, in Unix milliseconds; omitted if the node has none, or issues its own.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub certificate_expires: Option<u64>,
    /// The archive; omitted if the node has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub archive: Option<Archive>,
    /// What an operator should attend to.
    pub warnings: Vec<Warning>,
    /// The version of the server.
    pub version: String,
}

/// A condition that lasts until its cause is gone.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Warning {
    /// `repeated_elections`, `no_fault_tolerance`, `membership_differs`, `other_cluster`, `archive_error`,
    /// `archive_lag`, `archive_gap`, `archive_unverified`, `archive_missing`,
    /// `quota_nearly_full` or `disk_too_small`.
    pub kind: String,
    /// A description, with the remedy.
    pub text: String,
}

/// The disk with a node's data directory.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Disk {
    /// Free bytes.
    pub free: u64,
    /// The size of the disk in bytes.
    pub total: u64,
    /// Whether disk space is too low for writes.
    pub low: bool,
}

/// The leader, as a node sees it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Leader {
    /// Its id.
    #[schema(value_type = u64)]
    pub id: NodeId,
    /// Its name.
    pub name: String,
    /// The address of its HTTP API.
    pub address: String,
}

/// The voters that a node can reach.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Quorum {
    /// Reachable voters, this node included if it is a voter.
    pub alive: usize,
    /// Voters needed for a quorum.
    pub needed: usize,
    /// All voters.
    pub voters: usize,
    /// Whether the quorum has been unreachable for a while.
    pub lost: bool,
}

/// Another member, as a node sees it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Peer {
    /// Its id.
    #[schema(value_type = u64)]
    pub id: NodeId,
    /// The last index known to match this log; null if this node is not the leader.
    #[schema(value_type = Option<u64>, required = true)]
    pub matched: Option<LogIndex>,
    /// The number of later entries in this log; null if this node is not the leader.
    #[schema(required = true)]
    pub lag: Option<u64>,
    /// Whether it responded recently.
    pub alive: bool,
    /// The time since its last response; null if there was none since this node started.
    #[schema(required = true)]
    pub last_contact_ms: Option<u64>,
    /// The round trip to it: the upper quartile of recent pings; null until it is measured.
    #[schema(required = true)]
    pub round_trip_ms: Option<f64>,
    /// How far its wall clock was ahead of this node's at its last response; omitted until it is measured.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub clock_offset_ms: Option<i64>,
    /// Why it cannot be reached; null if it can. It may still be alive on an earlier connection.
    #[schema(required = true)]
    pub error: Option<String>,
}

fn millis(duration: Duration) -> u64 {
    duration.as_millis() as u64
}

/// The hash of a node's state.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct StateHash {
    /// The last log index that the hash includes.
    #[schema(value_type = u64)]
    pub applied_index: LogIndex,
    /// The hash, in hexadecimal digits.
    pub hash: String,
}

/// The results of a node's integrity checks.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Integrity {
    /// The last log index at which it recorded the hash to compare it with other nodes; null if none since
    /// its start.
    #[schema(value_type = Option<u64>, required = true)]
    pub noted_index: Option<LogIndex>,
    /// The log index of the last checkpoint that a scrub read completely without an error; null if none since
    /// its start.
    #[schema(value_type = Option<u64>, required = true)]
    pub scrubbed_index: Option<LogIndex>,
    /// The time since that scrub; null if there was none since its start.
    #[schema(required = true)]
    pub scrubbed_age_ms: Option<u64>,
    /// Why the state is suspected corrupt, so that the node serves nothing; null if it is healthy.
    #[schema(required = true)]
    pub corruption: Option<String>,
}

impl From<status::Status> for Status {
    fn from(status: status::Status) -> Self {
        let leader = |(id, member): (NodeId, Member)| {
            let Member { name, address, .. } = member;
            Leader { id, name, address }
        };
        let peer = |peer: &status::PeerStatus| {
            let status::PeerStatus { id, matched, lag, alive, last_contact, .. } = *peer;
            let (last_contact_ms, error) = (last_contact.map(millis), peer.error.clone());
            let round_trip_ms = peer.round_trip.map(|time| time.as_micros() as f64 / 1e3);
            let clock_offset_ms = peer.clock_offset_millis;
            Peer { id, matched, lag, alive, last_contact_ms, round_trip_ms, clock_offset_ms, error }
        };
        let warning =
            |status::Warning { kind, text, .. }| Warning { kind: kind.as_str().into(), text };
        let status::Quorum { alive, needed, voters, lost, .. } = status.quorum;
        let disk = |status::DiskStatus { free, total, low, .. }| Disk { free, total, low };
        Self {
            cluster_id: status.cluster_id,
            node_id: status.node_id,
            name: status.name,
            raft_state: status.raft_state.as_str().into(),
            membership: status.membership.as_str().into(),
            leader: status.leader.map(leader),
            term: status.term,
            revision: status.revision,
            compacted_revision: status.compacted_revision,
            last_log_index: status.last_log_index,
            committed_index: status.committed_index,
            applied_index: status.applied_index,
            checkpoint_index: status.checkpoint_index,
            purged_index: status.purged_index,
            vote: status.vote,
            quorum_ack_age_ms: status.quorum_ack_age.map(millis),
            sync_p99_ms: status.sync_p99.as_micros() as f64 / 1e3,
            joint: status.joint,
            quorum: Quorum { alive, needed, voters, lost },
            peers: status.peers.iter().map(peer).collect(),
            voters: status.voters,
            learners: status.learners,
            state_hash: StateHash {
                applied_index: status.applied_index,
                hash: format!("{:032x}", status.state_hash),
            },
            integrity: Integrity {
                noted_index: status.integrity.noted_index,
                scrubbed_index: status.integrity.scrubbed_index,
                scrubbed_age_ms: status.integrity.scrubbed_age.map(millis),
                corruption: status.integrity.corruption,
            },
            disk: status.disk.map(disk),
            certificate_expires: None,
            archive: status.archive.map(Into::into),
            warnings: status.warnings.into_iter().map(warning).collect(),
            version: VERSION.into(),
        }
    }
}

/// The response to `/v1/upgrade`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Upgrade {
    /// The cluster version in use.
    pub current: u16,
    /// The newest one that any member supports.
    pub target: u16,
    /// Why the upgrade to that cannot be finished.
    pub obstacles: Vec<String>,
}

/// The response to `GET /v1/members`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Members {
    /// The members, by id.
    pub members: Vec<MemberStatus>,
    /// The current and former nodes known from gossip, which needs no leader.
    pub seen: Vec<SeenNode>,
}

/// A member, as a node sees it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[schema(as = Member)]
pub struct MemberStatus {
    /// Its id.
    #[schema(value_type = u64)]
    pub id: NodeId,
    /// Its name.
    pub name: String,
    /// `voter` or `learner`.
    pub membership: String,
    /// Whether it is the leader.
    pub leader: bool,
    /// The address of its HTTP API.
    pub address: String,
    /// Its address for other replicas.
    pub peer_address: String,
    /// Whether there was recent gossip about it.
    pub alive: bool,
    /// The version of its server; null if unknown.
    #[schema(required = true)]
    pub version: Option<String>,
    /// Its last applied index; null if unknown.
    #[schema(value_type = Option<u64>, required = true)]
    pub applied_index: Option<LogIndex>,
}

/// A node known from gossip, which may not be a member.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct SeenNode {
    /// Its id; null for a joining node.
    #[schema(value_type = Option<u64>, required = true)]
    pub id: Option<NodeId>,
    /// Its name.
    pub name: String,
    /// The address of its HTTP API.
    pub address: String,
    /// Its current address for other replicas. It may be newer than the one in the membership.
    pub peer_address: String,
    /// The version of its server; null if unknown.
    #[schema(required = true)]
    pub version: Option<String>,
    /// Its Raft state; null if unknown.
    #[schema(required = true)]
    pub raft_state: Option<String>,
    /// Approximately its last applied index; null if unknown.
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
            last_heard_ms: seen.last_heard.map(millis),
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
    /// With `?verbose`: the checks.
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
    /// The result in words.
    pub message: String,
}

/// The response to `GET /health`, for etcd's clients.
#[derive(Debug, Serialize, ToSchema)]
pub struct EtcdHealth {
    /// Always `true`: otherwise the response is a problem.
    pub health: &'static str,
}

/// The response to `GET /version`.
#[derive(Debug, Serialize, ToSchema)]
pub struct Version {
    /// The server's version.
    pub version: &'static str,
    /// The newest cluster version that it supports.
    pub cluster_version: u16,
    /// Whether this is an unoptimised build, which is several times slower.
    pub debug_build: bool,
    /// The version of etcd whose API it serves, for etcd's clients.
    pub etcdserver: &'static str,
    /// The same.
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
    use axon_core::status::{Membership, RaftState};
    use axon_testkit::fill;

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
        let status = fill!(status::Status {
            cluster_id: ClusterId(0x9f00_0000_0000_0000_0000_0000_0000_0001),
            node_id: NodeId(1),
            name: "node1".into(),
            raft_state: RaftState::Leader,
            membership: Membership::Voter,
            leader: Some((NodeId(1), member())),
            term: 3,
            revision: Revision(17),
            compacted_revision: Revision(1),
            last_log_index: LogIndex(40),
            committed_index: LogIndex(40),
            applied_index: LogIndex(40),
            checkpoint_index: LogIndex(30),
            purged_index: LogIndex(10),
            vote: Some(NodeId(1)),
            quorum_ack_age: Some(Duration::from_millis(9)),
            joint: false,
            quorum: fill!(status::Quorum { alive: 2, needed: 2, voters: 3, lost: false }),
            peers: vec![
                fill!(status::PeerStatus {
                    id: NodeId(2),
                    matched: Some(LogIndex(40)),
                    lag: Some(0),
                    alive: true,
                    last_contact: Some(Duration::from_millis(12)),
                    round_trip: Some(Duration::from_micros(250)),
                }),
                fill!(status::PeerStatus {
                    id: NodeId(3),
                    matched: None,
                    lag: None,
                    alive: false,
                    last_contact: None,
                    error: Some("connection refused".into()),
                }),
            ],
            voters: vec![NodeId(1), NodeId(2), NodeId(3)],
            learners: Vec::new(),
            state_hash: 0xabcd,
            integrity: fill!(status::Integrity {
                noted_index: Some(LogIndex(35)),
                scrubbed_index: Some(LogIndex(30)),
                scrubbed_age: Some(Duration::from_secs(2)),
                corruption: None,
            }),
            sync_p99: Duration::from_micros(1250),
            disk: Some(fill!(status::DiskStatus { free: 5_000, total: 9_000, low: false })),
            halted: None,
        });
        let documented = include_str!("../../tests/fixtures/status.json");
        let status = Status::from(status);
        assert_json(&status, documented);
        assert_eq!(serde_json::from_str::<Status>(documented).unwrap(), status);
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
