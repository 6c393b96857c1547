//! The messages between replicas on the control and replication lanes.
//!
//! A control request is one frame: a tag byte, then the body. The two frequent kinds, forwarded
//! commands and heartbeats, have a hand-written body that is sliced instead of copied. It consists
//! of length-prefixed parts. The other kinds use the codec.
//!
//! The reply to an unknown tag or a newer encoding is [`PeerReply::Unsupported`], so that a newer
//! replica never breaks an older one.

use super::pong::Pong;
use super::votes::{RequestVote, TimeoutNow, VoteReply};
use crate::error::StorageError;
use crate::fencing::{Claim, Lineage};
use crate::machine::commands::{Outcome, RecordedHash};
use crate::raft::engine::encoding::{EncodedLogId, EncodedVote};
use crate::raft::engine::entry;
use crate::raft::engine::history::EntryDigest;
use crate::raft::engine::types::{Entry, TypeConfig};
use crate::runtime::codec;
use crate::runtime::trace::Trace;
use crate::status::write_timer::WritePhase;
use crate::types::{ClusterId, LeaseId, LogIndex, Member, NodeId};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

/// The most commands in one forwarded batch. Without a limit, a frame of empty commands would take
/// many times its size in memory.
pub(crate) const FORWARDED_MAX: usize = 1024;

/// No log gets this long, and counting from here does not overflow.
const INDEX_MAX: u64 = 1 << 62;

/// The length prefix of a part: a `u32` in little endian.
const LENGTH_BYTES: usize = 4;
/// What precedes a trace id: the position of its command as a `u32`, and its length as a `u8`.
const TRACE_HEADER_BYTES: usize = 5;

const TAG_REQUEST: u8 = 0;
const TAG_FORWARD: u8 = 1;
const TAG_HEARTBEAT: u8 = 2;
const TAG_FORWARD_TRACED: u8 = 3;
const TAG_HEARTBEAT_WITHOUT_QUORUM: u8 = 4;

/// A request over the control lane. Append only.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum PeerRequest {
    Vote(RequestVote),
    PreVote(RequestVote),
    TransferLeader(TimeoutNow),
    /// The index that a linearizable read must wait for.
    ReadIndex,
    /// Checks that the peer is alive; returns a [`Pong`].
    Ping,
    /// A joining node asks for an id.
    Join(PeerJoinRequest),
    /// A member reports its identity and address. A joining node thereby confirms that its identity
    /// is on disk.
    Announce(Announcement),
    /// An operator asks for the promotion of a learner.
    Promote(NodeId),
    /// Removes a member.
    Remove(NodeId),
    /// Transfers leadership, to this member if given.
    Transfer(Option<NodeId>),
    /// Gossip of a replica at the address `from` that runs release 0.2 or earlier.
    OldGossip {
        from: String,
        message: Bytes,
    },
    /// Asks for the hash of the peer's state at this entry; the entry makes all replicas store it.
    RecordedHash(LogIndex),
    /// To a replica of another cluster: this cluster expects one of its members at that address.
    Claim(Claim),
    /// Asks the peer to prove that it works as the member: it has had a leader, and its log syncs.
    Identify,
    /// Like [`Join`](Self::Join), but replaces a silent member of the same name at any address.
    Replace(PeerJoinRequest),
    /// Asks the leader for the remaining time of leases, and keeps some of them alive.
    Leases(Vec<LeaseQuery>),
    /// A request of the host for the peer's host.
    Host(Bytes),
    /// Raises the cluster version to the one that all members support.
    FinishUpgrade,
    /// To a node without a cluster: a member runs at this address.
    Introduce(String),
    /// A member says that it is shutting down, and asks the leader to move its vote, if it has one.
    Release(NodeId),
    /// Asks for the number of voters in the peer's own settings. Needs cluster version 2.
    ConfiguredVoters,
    /// Asks for the latest term that the peer has entered. Needs cluster version 2.
    Term,
    /// Like `ReadIndex`, with the latest term that the sender has entered. Needs cluster version 2.
    ReadIndexInTerm(u64),
    /// To a listed node without a cluster: an operator asks for a new one.
    CreateCluster(CreateCluster),
    /// A leader, with its vote, asks whether the peer has other commands under this log id.
    CompareEntry(EncodedVote, EntryDigest),
    /// To a replica of another cluster: asks what that cluster descends from.
    Lineage,
    /// To a leader or a candidate: asks whether it has this entry, which the sender has committed.
    HasEntry(HasEntry),
    /// From a replica that stops: applied entries that the archive may lack.
    Unarchived {
        first: LogIndex,
        payloads: Vec<Bytes>,
    },
    /// From a follower whose leader is late to answer: asks the peer to probe its leader too.
    ProbeLeader,
    /// The nodes that the sender knows to be alive. The reply has those that the peer knows.
    Gossip(Vec<NodeInfo>),
    /// Like `Join`, or `Replace` if it `replaces`, from a node whose service suits this `minimum`.
    /// It follows a [`PeerReply::MinimumVersion`].
    JoinAtMinimum {
        join: PeerJoinRequest,
        replaces: bool,
        minimum: u32,
    },
    /// Which version of the service the peer runs now.
    ServiceVersion,
}

/// What a node says about itself in gossip.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeInfo {
    pub(crate) id: NodeId,
    /// Tells the starts of the node apart: greater is later.
    pub(crate) generation: u64,
    /// Grows with each round of that start.
    pub(crate) heartbeat: u64,
    pub(crate) name: String,
    /// The address of its API.
    pub(crate) address: String,
    pub(crate) peer_address: String,
    pub(crate) version: String,
    pub(crate) raft_state: String,
    pub(crate) applied_index: LogIndex,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct CreateCluster {
    pub(crate) cluster_id: ClusterId,
    /// The nodes to which this is sent: all listed ones, or one of them.
    pub(crate) members: BTreeSet<String>,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct HasEntry {
    pub(crate) entry: EncodedLogId,
    /// Of the last commands up to that entry.
    pub(crate) digest: Option<EntryDigest>,
    /// Whether the peer is asked as a leader, rather than as a candidate.
    pub(crate) as_leader: bool,
}

/// A query about a lease.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct LeaseQuery {
    pub(crate) lease: LeaseId,
    /// Whether to keep it alive.
    pub(crate) renew: bool,
}

/// The times of a lease, in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LeaseTimes {
    pub(crate) ttl_millis: u64,
    pub(crate) remaining_millis: u64,
    /// Whether a migration is in progress. The replica that asks may not have applied that yet.
    pub(crate) is_paused: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct PeerJoinRequest {
    pub(crate) nonce: u128,
    pub(crate) member: Member,
    /// The id that the node had, if it rejoins.
    pub(crate) former_id: Option<NodeId>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Announcement {
    pub(crate) id: NodeId,
    /// The nonce of its join request; 0 for the node that created the cluster.
    pub(crate) nonce: u128,
    pub(crate) member: Member,
}

/// The reply to a [`PeerRequest`]. Append only.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum PeerReply {
    Vote(VoteReply),
    /// The result of a heartbeat, encoded as on the replication lane.
    Appended(Bytes),
    /// Whether a [`TimeoutNow`] was accepted, or else why not.
    Transferred(Result<(), String>),
    ReadIndex(u64),
    Pong(Box<Pong>),
    Joined {
        cluster_id: ClusterId,
        id: NodeId,
    },
    Done,
    /// This node is the leader now.
    Leader(NodeId),
    /// This replica is not the leader; names the leader, if known.
    NotLeader(Option<(NodeId, String)>),
    /// The id was removed from the cluster. To a join request: the certificate was used already.
    Removed,
    /// The request is rejected; the text says why and what to do.
    Refused {
        reason: String,
    },
    /// The request cannot be served now, but may succeed later.
    Unavailable(String),
    /// This replica does not support the request, for example because it is too old.
    Unsupported(String),
    /// The change would leave `voters` voters; `alive` of them are alive, `needed` are needed.
    WouldLoseQuorum {
        reason: String,
        alive: usize,
        needed: usize,
        voters: usize,
    },
    /// From a member that is not the leader to a joining node: the address of the leader, if known,
    /// and those of other members.
    Elsewhere {
        leader: Option<String>,
        members: Vec<String>,
    },
    RecordedHash(RecordedHash),
    /// From a replica that itself sends join requests to a joining node.
    NoCluster {
        /// Identifies the replica's directory until it joins a cluster.
        nonce: u128,
        /// The address of the node that creates the cluster, if this replica has a list of members.
        creator: Option<String>,
    },
    /// The id of this replica, and the peer address that it announces.
    Identity {
        id: NodeId,
        peer_address: String,
    },
    /// To a node that announces itself or rejoins: it is a copy of the member at this address.
    Duplicate(String),
    /// One for each lease query; `None`: the lease does not exist.
    Leases(Vec<Option<LeaseTimes>>),
    /// The response of the peer's host.
    Host(Bytes),
    /// To a replica that announces itself: the cluster has removed it while it was gone. It may
    /// rejoin, and the leader has this address.
    Forgotten(String),
    ConfiguredVoters(Option<usize>),
    Term(u64),
    Lineage(Lineage),
    WantedEntries(Option<Range<LogIndex>>),
    Gossip(Vec<NodeInfo>),
    /// To a joining node: the cluster admits only this version of the service, or a later one.
    MinimumVersion(u32),
    ServiceVersion(Option<u32>),
}

/// The result of one proposed command.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Proposed {
    Done(Outcome),
    /// Not appended to the log: this replica is not the leader.
    NotLeader,
    /// Possibly appended to the log, but its outcome is unknown.
    Unknown,
    /// The leader has halted or is stopping.
    Stopped,
    /// Not appended to the log: the leader rejects it, for this reason.
    Refused(String),
    /// Not appended to the log: no majority has disk space.
    DiskFull,
    /// Not appended to the log: the leader waits for disk space. The command may be sent again.
    Deferred,
}

/// The leader's reply to a batch of commands.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct BatchReply {
    /// One result for each command, in order.
    pub(crate) results: Vec<Proposed>,
    /// Where the batch has spent its time on the leader.
    pub(crate) phases: Vec<(WritePhase, Duration)>,
}

impl BatchReply {
    /// Returns the reply that sends a batch of `count` commands elsewhere.
    pub(crate) fn not_leader(count: usize) -> Self {
        Self { results: vec![Proposed::NotLeader; count], phases: Vec::new() }
    }
}

/// The trace ids in a batch, each with the position of its command.
pub(crate) type BatchTraces = Vec<(usize, Trace)>;

/// A decoded control frame.
pub(crate) enum Control {
    Request(Box<PeerRequest>),
    Forward {
        commands: Vec<Bytes>,
        traces: BatchTraces,
    },
    Heartbeat {
        append: AppendEntriesRequest<TypeConfig>,
        /// Whether a quorum has recently acknowledged the sender.
        has_quorum: bool,
    },
}

impl PeerRequest {
    /// Returns the request that asks to `join`, and `replaces` a silent member at any address.
    pub(crate) fn joining(join: PeerJoinRequest, replaces: bool) -> Self {
        if replaces { Self::Replace(join) } else { Self::Join(join) }
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut out = vec![TAG_REQUEST, codec::VERSION];
        codec::encode_into(self, &mut out);
        out.into()
    }
}

impl Control {
    /// Reports whether a follower sends this for the writes or reads of its callers.
    pub(crate) fn is_call(&self) -> bool {
        match self {
            Self::Forward { .. } => true,
            Self::Request(request) => {
                matches!(**request, PeerRequest::ReadIndex | PeerRequest::ReadIndexInTerm(_))
            }
            Self::Heartbeat { .. } => false,
        }
    }

    pub(crate) fn decode(mut frame: Bytes) -> Result<Self, String> {
        if frame.is_empty() {
            return Err("an empty request".into());
        }

        match frame.get_u8() {
            TAG_REQUEST => {
                let request = codec::decode(&frame).map_err(|error| error.to_string())?;
                Ok(Self::Request(Box::new(request)))
            }
            TAG_FORWARD => {
                let commands = split_parts(frame, FORWARDED_MAX)?;
                Ok(Self::Forward { commands, traces: BatchTraces::new() })
            }
            TAG_FORWARD_TRACED => {
                let traces = decode_traces(&take_part(&mut frame)?)?;
                let commands = split_parts(frame, FORWARDED_MAX)?;
                Ok(Self::Forward { commands, traces })
            }
            tag @ (TAG_HEARTBEAT | TAG_HEARTBEAT_WITHOUT_QUORUM) => {
                let append = decode_append(frame)?;
                Ok(Self::Heartbeat { append, has_quorum: tag == TAG_HEARTBEAT })
            }
            tag => {
                Err(format!("request tag {tag} is unknown to Axon {}", env!("CARGO_PKG_VERSION")))
            }
        }
    }
}

/// Encodes a batch of commands to be forwarded. Trace ids take no space if there are none.
pub(crate) fn encode_forward<'a>(
    commands: impl Iterator<Item = &'a Bytes> + Clone,
    traces: &BatchTraces,
) -> Bytes {
    let command_bytes: usize = commands.clone().map(|command| LENGTH_BYTES + command.len()).sum();
    let trace_bytes_max = LENGTH_BYTES + traces.len() * (TRACE_HEADER_BYTES + Trace::BYTES_MAX);
    let mut out = BytesMut::with_capacity(1 + trace_bytes_max + command_bytes);

    if traces.is_empty() {
        out.put_u8(TAG_FORWARD);
    } else {
        out.put_u8(TAG_FORWARD_TRACED);
        put_traces(traces, &mut out);
    }

    for command in commands {
        out.put_u32_le(command.len() as u32);
        out.put_slice(command);
    }
    out.freeze()
}

/// Appends all `traces` as one part.
fn put_traces(traces: &BatchTraces, out: &mut BytesMut) {
    let sizes = traces.iter().map(|(_, trace)| TRACE_HEADER_BYTES + trace.as_str().len());
    out.put_u32_le(sizes.sum::<usize>() as u32);

    for (position, trace) in traces {
        out.put_u32_le(*position as u32);
        out.put_u8(trace.as_str().len() as u8);
        out.put_slice(trace.as_str().as_bytes());
    }
}

fn decode_traces(mut bytes: &[u8]) -> Result<BatchTraces, String> {
    let mut traces = BatchTraces::new();
    while bytes.has_remaining() {
        if traces.len() == FORWARDED_MAX {
            return Err(format!("more than {FORWARDED_MAX} trace ids"));
        }

        let truncated = || "a trace id is truncated".to_owned();
        let position = bytes.try_get_u32_le().map_err(|_| truncated())? as usize;
        let len = usize::from(bytes.try_get_u8().map_err(|_| truncated())?);
        let (trace, rest) = bytes.split_at_checked(len).ok_or_else(truncated)?;
        bytes = rest;

        let trace = std::str::from_utf8(trace).ok().and_then(Trace::new);
        traces.push((position, trace.ok_or("a trace id has invalid characters")?));
    }
    Ok(traces)
}

fn split_parts(mut bytes: Bytes, parts_max: usize) -> Result<Vec<Bytes>, String> {
    let mut parts = Vec::new();
    while bytes.has_remaining() {
        if parts.len() == parts_max {
            return Err(format!("a batch of more than {parts_max}"));
        }
        parts.push(take_part(&mut bytes)?);
    }
    Ok(parts)
}

/// Removes the first part from `bytes`, and returns it without copying.
fn take_part(bytes: &mut Bytes) -> Result<Bytes, String> {
    if bytes.len() < LENGTH_BYTES {
        return Err("a length prefix is truncated".into());
    }
    let len = bytes.get_u32_le() as usize;
    if bytes.len() < len {
        return Err(format!("a part of {len} bytes is truncated at {}", bytes.len()));
    }
    Ok(bytes.split_to(len))
}

/// Everything in an append except its entries.
#[derive(Serialize, Deserialize)]
struct AppendHeader {
    vote: EncodedVote,
    prev_log_id: Option<EncodedLogId>,
    leader_commit: Option<EncodedLogId>,
}

/// Encodes an append for the replication lane.
pub(crate) fn encode_append(request: &AppendEntriesRequest<TypeConfig>) -> Bytes {
    let sizes = request.entries.iter().map(|entry| LENGTH_BYTES + entry::encoded_len(entry));
    let mut out = Vec::with_capacity(128 + sizes.sum::<usize>());
    put_append(request, &mut out);
    out.into()
}

/// Encodes an append without entries for the control lane.
pub(crate) fn encode_heartbeat(
    request: &AppendEntriesRequest<TypeConfig>,
    has_quorum: bool,
) -> Bytes {
    let mut out = vec![if has_quorum { TAG_HEARTBEAT } else { TAG_HEARTBEAT_WITHOUT_QUORUM }];
    put_append(request, &mut out);
    out.into()
}

fn put_append(request: &AppendEntriesRequest<TypeConfig>, out: &mut Vec<u8>) {
    let header = AppendHeader {
        vote: request.vote.into(),
        prev_log_id: request.prev_log_id.map(Into::into),
        leader_commit: request.leader_commit.map(Into::into),
    };
    put_part(out, |out| codec::encode_into(&header, out));
    for entry in &request.entries {
        put_part(out, |out| entry::encode_into(entry, out));
    }
}

/// Appends what `put` writes as one part. Its length is filled in afterwards.
fn put_part(out: &mut Vec<u8>, put: impl FnOnce(&mut Vec<u8>)) {
    let prefix = out.len()..out.len() + LENGTH_BYTES;
    out.extend_from_slice(&[0; LENGTH_BYTES]);
    put(out);

    let len = (out.len() - prefix.end) as u32;
    out[prefix].copy_from_slice(&len.to_le_bytes());
}

/// Decodes an append; its commands are slices of the frame.
pub(crate) fn decode_append(mut frame: Bytes) -> Result<AppendEntriesRequest<TypeConfig>, String> {
    let header = take_part(&mut frame)?;
    let header: AppendHeader = codec::decode_from(&header).map_err(|error| error.to_string())?;
    let first = header.prev_log_id.map_or(0, |prev| prev.index.saturating_add(1));
    if first > INDEX_MAX {
        return Err(format!("entries after {first}"));
    }

    let entries = split_parts(frame, usize::MAX)?
        .into_iter()
        .zip(first..)
        .map(|(bytes, index)| entry::decode(index, bytes))
        .collect::<Result<Vec<Entry>, StorageError>>()
        .map_err(|error| match error {
            // The full error would give advice for a damaged disk, but nothing was stored.
            StorageError::Corrupt { reason, .. } => reason,
            error => error.to_string(),
        })?;

    Ok(AppendEntriesRequest {
        vote: header.vote.into(),
        prev_log_id: header.prev_log_id.map(Into::into),
        leader_commit: header.leader_commit.map(Into::into),
        entries,
    })
}

/// Encodes the result of one append.
pub(crate) fn encode_appended(result: &AppendResult<TypeConfig>) -> Bytes {
    let result = match *result {
        Ok(log_id) => Appended::Matched(log_id.map(Into::into)),
        // Without the hint, the leader finds the last common entry by bisection.
        Err(AppendError::Conflict { log_id, hint: _ }) => Appended::Conflict(log_id.into()),
        Err(AppendError::HigherVote(vote)) => Appended::HigherVote(vote.into()),
    };
    codec::encode(&result)
}

/// Decodes the result of one append.
pub(crate) fn decode_appended(frame: &[u8]) -> Result<AppendResult<TypeConfig>, String> {
    let result = codec::decode(frame).map_err(|error| error.to_string())?;
    Ok(match result {
        Appended::Matched(log_id) => Ok(log_id.map(Into::into)),
        Appended::Conflict(log_id) => {
            Err(AppendError::Conflict { log_id: log_id.into(), hint: None })
        }
        Appended::HigherVote(vote) => Err(AppendError::HigherVote(vote.into())),
    })
}

/// The serialized form of an [`AppendResult`].
#[derive(Serialize, Deserialize)]
enum Appended {
    Matched(Option<EncodedLogId>),
    Conflict(EncodedLogId),
    HigherVote(EncodedVote),
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::machine::clock::Stamp;
    use crate::raft::engine::types::{Proposal, Vote};
    use openraft::EntryPayload;
    use proptest::prelude::*;

    fn append(prev: Option<u64>, commands: Vec<Vec<u8>>) -> AppendEntriesRequest<TypeConfig> {
        let first = prev.map_or(0, |prev| prev + 1);
        let entries = (first..).zip(commands).map(|(index, command)| Entry {
            log_id: entry::log_id(2, index),
            payload: EntryPayload::Normal(Proposal {
                stamp: Stamp::default(),
                command: command.into(),
            }),
        });
        AppendEntriesRequest {
            vote: Vote::new(2, 1),
            prev_log_id: prev.map(|index| entry::log_id(1, index)),
            entries: entries.collect(),
            leader_commit: None,
        }
    }

    proptest! {
        #[test]
        fn an_append_round_trips(
            prev in prop::option::of(0..1_000_000u64),
            commands in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..100), 0..20),
        ) {
            let request = append(prev, commands);
            let decoded = decode_append(encode_append(&request)).unwrap();
            prop_assert_eq!(decoded.entries, request.entries);
            prop_assert_eq!(decoded.prev_log_id, request.prev_log_id);
            prop_assert_eq!(decoded.vote, request.vote);
        }

        #[test]
        fn forwarded_commands_round_trip(
            commands in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..100), 0..20),
            traces in prop::collection::vec((0..1024_usize, "[!-~]{1,64}"), 0..20),
        ) {
            let commands: Vec<Bytes> = commands.into_iter().map(Bytes::from).collect();
            let traces = traces.iter().map(|(position, trace)| (*position, Trace::new(trace).unwrap()));
            let traces: BatchTraces = traces.collect();
            let frame = encode_forward(commands.iter(), &traces);
            let bare: usize = commands.iter().map(|command| command.len() + 4).sum();
            prop_assert!(!traces.is_empty() || frame.len() == 1 + bare, "no bytes without trace ids");
            let Control::Forward { commands: decoded, traces: decoded_traces } =
                Control::decode(frame).unwrap()
            else { panic!("a batch of commands is decoded as something else") };
            prop_assert_eq!((decoded, decoded_traces), (commands, traces));
        }

        #[test]
        fn decoding_any_frame_does_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let bytes = Bytes::from(bytes);
            let _ = Control::decode(bytes.clone());
            let _ = decode_append(bytes.clone());
            let _ = decode_appended(&bytes);
        }
    }

    #[test]
    fn rejects_a_batch_of_too_many_commands() {
        let batch = |count| vec![Bytes::new(); count];
        for (count, accepted) in [(FORWARDED_MAX, true), (FORWARDED_MAX + 1, false)] {
            assert_eq!(
                Control::decode(encode_forward(batch(count).iter(), &BatchTraces::new())).is_ok(),
                accepted
            );
        }
    }

    #[test]
    fn a_malformed_append_does_not_blame_the_log() {
        let frame = [&encode_append(&append(Some(6), Vec::new()))[..], &[1, 0, 0, 0, 1]].concat();
        assert_eq!(decode_append(frame.into()).unwrap_err(), "entry 7 has only 1 bytes");
    }

    #[test]
    fn an_unknown_tag_is_an_error() {
        assert!(Control::decode(Bytes::from_static(&[99, 1, 2])).is_err());
    }
}
