//! The messages between replicas keep their encoding: during an upgrade, two releases talk.
#![allow(clippy::unwrap_used, reason = "tests")]

use super::message::*;
use super::pong::Pong;
use crate::config::Promotion;
use crate::fencing::{Claim, Lineage};
use crate::machine::clock::Stamp;
use crate::machine::commands::{Outcome, RecordedHash};
use crate::raft::engine::entry::log_id;
use crate::raft::engine::history::EntryDigest;
use crate::raft::engine::types::{Entry, Proposal, Vote};
use crate::runtime::codec;
use crate::runtime::trace::Trace;
use crate::status::{DiskState, Finding, MemberReport, Severity, WritePhase};
use crate::storage::space::{DiskPressure, Headroom};
use crate::types::{ClusterId, LeaseId, LogIndex, Member, NodeId, Revision};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use openraft::raft::{
    AppendEntriesRequest, AppendError, TransferLeaderRequest, VoteRequest, VoteResponse,
};
use openraft::{EntryPayload, Membership};
use std::collections::BTreeMap;
use std::time::Duration;

/// A line for each frame. New messages add lines; no line ever changes.
const FIXTURE: &str = include_str!("../../../tests/fixtures/peer-messages-5.txt");
const ID: NodeId = NodeId(7);

fn member() -> Member {
    Member {
        name: "n".into(),
        address: "a".into(),
        peer_address: "p".into(),
        cluster_version: 1,
        zone: "z".into(),
        promotion: Promotion::Never,
        is_invited: true,
    }
}

fn report() -> MemberReport {
    let finding = Finding {
        kind: "k".into(),
        severity: Severity::Warning,
        member: Some("n".into()),
        text: "t".into(),
        remedy: "r".into(),
        alert_after_seconds: 3,
    };
    MemberReport {
        version: "v".into(),
        term: 2,
        leader: Some(ID),
        reachable: vec![ID],
        unreachable: vec![NodeId(8)],
        unready: Some("u".into()),
        undialable: vec![NodeId(4)],
        is_store_full: true,
        disk: DiskState::Stalled,
        is_split: true,
        findings: vec![finding],
    }
}

fn node_info() -> NodeInfo {
    NodeInfo {
        id: ID,
        generation: 2,
        heartbeat: 3,
        name: "n".into(),
        address: "a".into(),
        peer_address: "p".into(),
        version: "v".into(),
        raft_state: "r".into(),
        applied_index: LogIndex(4),
    }
}

fn requests() -> Vec<PeerRequest> {
    let vote = Vote::new(2, 1);
    let last = Some(log_id(3, 4));
    let join = PeerJoinRequest { nonce: 5, member: member(), former_id: None };
    vec![
        PeerRequest::Vote(VoteRequest::new(vote, last).into()),
        PeerRequest::PreVote(VoteRequest::new(vote, last).into()),
        PeerRequest::TransferLeader(TransferLeaderRequest::new(vote, ID.0, last).into()),
        PeerRequest::ReadIndex,
        PeerRequest::Ping,
        PeerRequest::Join(join.clone()),
        PeerRequest::Announce(Announcement { id: ID, nonce: 5, member: member() }),
        PeerRequest::Promote(ID),
        PeerRequest::Remove(ID),
        PeerRequest::Transfer(Some(ID)),
        PeerRequest::OldGossip { from: "p".into(), message: "m".into() },
        PeerRequest::RecordedHash(LogIndex(4)),
        PeerRequest::Claim(Claim { cluster_id: ClusterId(6), name: "n".into(), quorum: true }),
        PeerRequest::Identify,
        PeerRequest::Replace(join.clone()),
        PeerRequest::Leases(vec![LeaseQuery { lease: LeaseId(8), renew: true }]),
        PeerRequest::Host("h".into()),
        PeerRequest::FinishUpgrade,
        PeerRequest::Introduce("p".into()),
        PeerRequest::Release(ID),
        PeerRequest::ConfiguredVoters,
        PeerRequest::Term,
        PeerRequest::ReadIndexInTerm(3),
        PeerRequest::CreateCluster(CreateCluster {
            cluster_id: ClusterId(6),
            members: ["p".into()].into(),
        }),
        PeerRequest::CompareEntry(vote.into(), EntryDigest::of(&append().entries[1]).unwrap()),
        PeerRequest::Lineage,
        PeerRequest::HasEntry(HasEntry {
            entry: log_id(3, 4).into(),
            digest: None,
            as_leader: true,
        }),
        PeerRequest::ProbeLeader,
        PeerRequest::Unarchived { first: LogIndex(4), payloads: vec!["e".into()] },
        PeerRequest::Gossip(vec![node_info()]),
        PeerRequest::JoinAtMinimum { join, replaces: true, minimum: 2 },
        PeerRequest::ServiceVersion,
    ]
}

fn replies() -> Vec<PeerReply> {
    let text = || "t".to_owned();
    vec![
        PeerReply::Vote(VoteResponse::new(Vote::new(2, 1), Some(log_id(3, 4)), true).into()),
        PeerReply::Appended("a".into()),
        PeerReply::Transferred(Ok(())),
        PeerReply::ReadIndex(4),
        PeerReply::Pong(Box::new(Pong {
            id: ID,
            boot: 2,
            cluster_version: 1,
            applied_index: 4,
            last_index: 5,
            durable_index: 3,
            snapshot_bytes: 9,
            is_stopping: true,
            is_listed: false,
            prefers_follower: true,
            is_damaged: true,
            disk: Headroom { level: DiskPressure::Moderate, capacity: 9, room: 7, shortfall: 5 },
            state_bytes: 3,
            state_disk_bytes: 4,
            sync_p99_micros: 5,
            clock_millis: 6,
            expiry_millis: Some(7),
            archive: Some(8),
            behind: vec![ID],
            rolled_back: vec![ID],
            health: report(),
        })),
        PeerReply::Joined { cluster_id: ClusterId(6), id: ID },
        PeerReply::Done,
        PeerReply::Leader(ID),
        PeerReply::NotLeader(Some((ID, text()))),
        PeerReply::Removed,
        PeerReply::Refused { reason: text() },
        PeerReply::Unavailable(text()),
        PeerReply::Unsupported(text()),
        PeerReply::WouldLoseQuorum { reason: text(), alive: 1, needed: 2, voters: 3 },
        PeerReply::Elsewhere { leader: Some(text()), members: vec!["m".into()] },
        PeerReply::RecordedHash(RecordedHash::Hash(9)),
        PeerReply::NoCluster { nonce: 5, creator: Some(text()) },
        PeerReply::Identity { id: ID, peer_address: text() },
        PeerReply::Duplicate(text()),
        PeerReply::Leases(vec![Some(LeaseTimes {
            ttl_millis: 9,
            remaining_millis: 8,
            is_paused: true,
        })]),
        PeerReply::Host("h".into()),
        PeerReply::Forgotten(text()),
        PeerReply::ConfiguredVoters(Some(3)),
        PeerReply::Term(3),
        PeerReply::Lineage(Lineage {
            cluster_id: ClusterId(6),
            ancestor: Some(ClusterId(5)),
            revision: Revision(4),
        }),
        PeerReply::WantedEntries(Some(LogIndex(4)..LogIndex(6))),
        PeerReply::Gossip(vec![node_info()]),
        PeerReply::MinimumVersion(2),
        PeerReply::ServiceVersion(Some(2)),
    ]
}

fn append() -> AppendEntriesRequest<crate::raft::engine::types::TypeConfig> {
    let stamp = Stamp { cluster_millis: 8, wall_millis: 9, expiry_millis: 10 };
    let payloads = [
        EntryPayload::Blank,
        EntryPayload::Normal(Proposal { stamp, command: "c".into() }),
        EntryPayload::Membership(Membership::from(BTreeMap::from([(ID.0, member())]))),
    ];
    let entries =
        (5..).zip(payloads).map(|(index, payload)| Entry { log_id: log_id(2, index), payload });

    AppendEntriesRequest {
        vote: Vote::new(2, 1),
        prev_log_id: Some(log_id(1, 4)),
        entries: entries.collect(),
        leader_commit: Some(log_id(1, 3)),
    }
}

#[test]
fn messages_keep_their_encoding() {
    let commands = [Bytes::from("c")];
    let heartbeat = AppendEntriesRequest { entries: Vec::new(), ..append() };
    let mut control: Vec<_> = requests().iter().map(PeerRequest::encode).collect();
    control.extend([true, false].map(|has_quorum| encode_heartbeat(&heartbeat, has_quorum)));
    let traces = [vec![], vec![(0, Trace::new("t").unwrap())]];
    control.extend(traces.map(|traces| encode_forward(commands.iter(), &traces)));

    let appended = [
        Ok(Some(log_id(3, 4))),
        Err(AppendError::Conflict { log_id: log_id(3, 4), hint: None }),
        Err(AppendError::HigherVote(Vote::new(2, 1))),
    ];
    let refused = Proposed::Refused("t".into());
    let results = vec![
        Proposed::Done(Outcome::Done),
        Proposed::NotLeader,
        Proposed::Unknown,
        Proposed::Stopped,
        refused,
        Proposed::DiskFull,
        Proposed::Deferred,
    ];
    let proposed = BatchReply { results, phases: vec![(WritePhase::Apply, Duration::new(1, 2))] };

    let mut lines = Vec::new();
    let mut check = |kind, frames: Vec<Bytes>, decodes: fn(Bytes) -> bool| {
        lines.extend(
            frames.iter().map(|frame| format!("{kind} {}\n", BASE64_STANDARD.encode(frame))),
        );
        assert!(frames.into_iter().all(decodes), "{kind}");
    };

    check("control", control, |frame| Control::decode(frame).is_ok());
    check("reply", replies().iter().map(codec::encode).collect(), |frame| {
        codec::decode::<PeerReply>(&frame).is_ok()
    });
    check("proposed", vec![codec::encode(&proposed)], |frame| {
        codec::decode::<BatchReply>(&frame).is_ok()
    });
    check("append", vec![encode_append(&append())], |frame| decode_append(frame).is_ok());
    check("appended", appended.iter().map(encode_appended).collect(), |frame| {
        decode_appended(&frame).is_ok()
    });

    assert!(lines.concat() == FIXTURE, "the frames are now:\n{}", lines.concat());
}
