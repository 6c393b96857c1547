//! Tests that reach into replicas, in memory and simulated time. Most are about membership changes
//! that a leader leaves half done, and how the next leader completes them.
//!
//! A change is stopped exactly between its two steps: its first half is appended to the log, and
//! its leader is killed, or left alone, before it checks again.
#![allow(clippy::unwrap_used, reason = "tests")]

use super::*;
use crate::config::Config;
use crate::config::{Origin, Promotion};
use crate::error::{RefusalCode, TransportError};
use crate::fencing::Claim;
use crate::machine::clock::Stamp;
use crate::machine::commands::{BanNode, LoggedCommand};
use crate::raft::engine::entry::log_id;
use crate::raft::engine::history::EntryDigest;
use crate::raft::engine::types::{ChangeMembers, Entry, Proposal};
use crate::raft::peers::ask_address;
use crate::raft::peers::message::{
    self, Announcement, CreateCluster, HasEntry, PeerJoinRequest, PeerReply, PeerRequest,
};
use crate::replica::Replica;
use crate::runtime::{self, simulation};
use crate::transport::memory::{Cut, MemNetwork};
use crate::transport::rpc::{Handler, Hello};
use crate::transport::{Lane, rpc};
use crate::types::{LogIndex, Member, NodeId};
use futures_util::{SinkExt, StreamExt};
use openraft::EntryPayload;
use openraft::impls::Vote;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, VoteRequest};
use std::collections::{BTreeMap, BTreeSet};

/// In simulated time.
const DEADLINE: Duration = Duration::from_mins(1);
const CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// Replicas by number, on one network. The reachable one with the lowest number starts elections
/// first.
#[derive(Default)]
struct TestReplicas {
    network: MemNetwork,
    replicas: BTreeMap<u64, Cluster>,
    voters: Option<usize>,
}

impl TestReplicas {
    /// Starts replica `number`, and waits until it is a member.
    async fn start(&mut self, number: u64, name: &str, promotion: Promotion) {
        let shortest = Duration::from_millis(400 + 150 * number);
        let join = Origin::Join(vec!["n1".into(), "n3".into()]);
        let config = Config {
            name: name.into(),
            listen: Some(format!("n{number}")),
            origin: if number == 1 { Origin::Init(None) } else { join },
            voters: self.voters,
            promotion,
            replace: true,
            in_memory: true,
            election_timeout_min: shortest,
            election_timeout_max: shortest + Duration::from_millis(50),
            ..Config::default()
        };

        let transport = Arc::new(self.network.transport(&format!("n{number}")));
        let starting = Cluster::builder().config(config).transport(transport).start();
        let cluster = simulation::on_node(number, starting).await.unwrap();
        simulation::on_node(number, cluster.wait_ready(DEADLINE)).await.unwrap();
        self.replicas.insert(number, cluster);
    }

    async fn start_voters(&mut self, count: u64) {
        self.voters = Some(count as usize);
        for number in 1..=count {
            self.start(number, &format!("node{number}"), Promotion::Auto).await;

            // A single voter waits for two standbys.
            if number != 2 || count == 2 {
                self.until_voters(number, &(1..=number).collect::<Vec<_>>()).await;
            }
        }
    }

    fn kill(&mut self, number: u64) {
        self.replicas.remove(&number).unwrap();
        simulation::kill(number);
    }

    fn replica(&self, number: u64) -> Arc<Replica> {
        self.replicas[&number].inner.replica().unwrap()
    }

    /// Makes replica 1 take the first step of a removal.
    async fn ban(&self, number: u64) {
        let command = LoggedCommand::repeatable(BanNode { id: NodeId(number) });
        self.replica(1).client.propose(&command, DEADLINE).await.unwrap();
    }

    async fn until(&self, what: &str, condition: impl Fn(&Self) -> bool) {
        let deadline = runtime::now() + DEADLINE;
        while !condition(self) {
            assert!(runtime::now() < deadline, "did not happen: {what}");
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Waits until replica `on` sees exactly `voters`, and no change in progress.
    async fn until_voters(&self, on: u64, voters: &[u64]) {
        let wanted = set(voters);
        self.until(&format!("voters {voters:?} on {on}"), |cluster| {
            cluster.replica(on).context.raft.configs() == [wanted.clone()]
        })
        .await;
    }

    async fn until_dead(&self, on: u64, number: u64) {
        let dead = |cluster: &Self| !cluster.replica(on).context.peers.is_alive(NodeId(number));
        self.until(&format!("{number} is dead"), dead).await;
    }

    /// Returns the ids of all members, as seen by replica `on`.
    fn members(&self, on: u64) -> Vec<u64> {
        self.replica(on).context.raft.member_ids().into_iter().map(|id| id.0).collect()
    }

    /// Returns the events of replica `on` of the given kinds.
    fn events(&self, on: u64, kinds: &[&str]) -> Vec<String> {
        let events = self.replicas[&on].events(0).unwrap().events;
        let selected = events.into_iter().filter(|event| kinds.contains(&event.kind.as_str()));
        selected.map(|event| event.text).collect()
    }
}

/// Runs `test` with several seeds, which vary all timers.
fn simulated(test: impl AsyncFn(TestReplicas)) {
    for seed in 1..=3 {
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        runtime.unwrap().block_on(async {
            simulation::begin(seed);
            test(TestReplicas::default()).await;
            simulation::end();
        });
    }
}

fn set(ids: &[u64]) -> BTreeSet<u64> {
    ids.iter().copied().collect()
}

#[test]
fn a_replacement_is_one_change_and_never_adds_a_voter() {
    simulated(async |mut cluster| {
        cluster.start_voters(3).await;
        cluster.kill(2);
        cluster.until_dead(1, 2).await;
        cluster.start(4, "node2", Promotion::Auto).await;
        cluster.until_voters(1, &[1, 3, 4]).await;
        assert_eq!(cluster.members(1), [1, 3, 4]);
        let configs = cluster.replica(1).configs_in_log().await;
        assert!(configs.iter().flatten().all(|voters| voters.len() <= 3), "{configs:?}");
        let last = &configs[configs.len() - 2..];
        assert_eq!(*last, [vec![set(&[1, 2, 3]), set(&[1, 3, 4])], vec![set(&[1, 3, 4])]]);
    });
}

#[test]
fn the_next_leader_finishes_a_replacement_and_keeps_learners() {
    simulated(async |mut cluster| {
        cluster.start_voters(5).await;
        cluster.start(6, "reader", Promotion::Never).await;
        cluster.kill(2);
        cluster.until_dead(1, 2).await;
        cluster.start(7, "node2", Promotion::Manual).await;

        // Replica 7 may be the next leader, and records only changes to what it has observed.
        tokio::time::sleep(Duration::from_secs(1)).await;
        cluster.replica(1).enter_joint_config(set(&[1, 3, 4, 5, 7])).await;
        cluster.kill(1);
        for survivor in [3, 4, 5, 6, 7] {
            assert!(!cluster.replica(survivor).context.raft.is_leader());
        }
        assert_eq!(cluster.replica(3).context.raft.configs().len(), 2, "the change is half done");

        cluster.until_voters(3, &[1, 3, 4, 5, 7]).await;
        assert_eq!(cluster.members(3), [1, 3, 4, 5, 6, 7], "id 2 is gone, the reader is not");
        let configs = cluster.replica(3).configs_in_log().await;
        assert!(configs.iter().flatten().all(|voters| voters.len() <= 5), "{configs:?}");

        let is_leader = |number: &u64| cluster.replica(*number).context.raft.is_leader();
        let leader = (3..=7).find(is_leader).unwrap();
        let recorded = |cluster: &TestReplicas| cluster.events(leader, &["promoted", "removed"]);
        cluster.until("it is recorded", |cluster| !recorded(cluster).is_empty()).await;
        assert_eq!(recorded(&cluster), ["node2 (id 7) was promoted to voter, in place of id 2"]);

        let store = cluster.replicas[&6].store();
        simulation::on_node(6, store.put("k", "v")).await.unwrap();
    });
}

#[test]
fn the_next_leader_finishes_a_removal() {
    simulated(async |mut cluster| {
        cluster.start_voters(4).await;
        cluster.ban(4).await;
        cluster.replica(1).enter_joint_config(set(&[1, 2, 3])).await;
        cluster.kill(1);
        cluster.until_voters(2, &[1, 2, 3]).await;
        assert_eq!(cluster.members(2), [1, 2, 3], "a former voter is no learner either");
        let stopped = simulation::on_node(4, cluster.replicas[&4].stopped()).await;
        assert_eq!(stopped, Error::removed(NodeId(4)));
    });
}

#[test]
fn a_leader_finishes_what_it_left_half_done_itself() {
    simulated(async |mut cluster| {
        cluster.start_voters(3).await;
        cluster.start(4, "node4", Promotion::Manual).await;
        cluster.replica(1).enter_joint_config(set(&[1, 2, 4])).await;
        cluster.until_voters(2, &[1, 2, 4]).await;
        assert_eq!(cluster.members(2), [1, 2, 3, 4], "the former voter is a standby");
        assert!(cluster.replica(1).context.raft.is_leader());
    });
}

/// An address that changes meanwhile must not keep a removed member as a learner.
#[test]
fn a_member_that_moves_during_its_removal_does_not_undo_it() {
    simulated(async |mut cluster| {
        cluster.start_voters(4).await;
        let replica = cluster.replica(1);
        let id = NodeId(3);
        let mut moved = replica.context.raft.member(id).unwrap().member;
        moved.address = "elsewhere:9000".into();

        cluster.ban(4).await;
        replica.enter_joint_config(set(&[1, 2, 3])).await;
        let announcement = Announcement { id, nonce: 0, member: moved };
        let reply = replica.changes.submit_change(PeerRequest::Announce(announcement)).await;
        assert!(matches!(reply, PeerReply::Done), "{reply:?}");
        cluster.until_voters(1, &[1, 2, 3]).await;
        assert_eq!(cluster.members(1), [1, 2, 3]);
    });
}

#[test]
fn a_leader_that_is_removed_hands_over_before_the_second_half() {
    simulated(async |mut cluster| {
        cluster.start_voters(4).await;
        cluster.ban(1).await;
        cluster.replica(1).enter_joint_config(set(&[2, 3, 4])).await;
        cluster.until_voters(2, &[2, 3, 4]).await;
        assert_eq!(cluster.members(2), [2, 3, 4]);

        let handed = cluster.events(1, &["leadership_handed_over"]);
        assert_eq!(handed.len(), 1, "{handed:?}");
        assert!(handed[0].ends_with("leader is giving up its vote"), "{handed:?}");
        let stopped = simulation::on_node(1, cluster.replicas[&1].stopped()).await;
        assert_eq!(stopped, Error::removed(NodeId(1)));
    });
}

#[test]
fn a_member_whose_removal_was_never_committed_is_accepted_as_leader() {
    simulated(async |mut cluster| {
        cluster.start_voters(3).await;
        let deposed = cluster.replica(1);
        tokio::time::sleep(Duration::from_secs(1)).await;

        // After a silence, the shorter election timeout of replica 2 makes it the leader.
        cluster.network.isolate("n1", Some(Cut::Stall));
        let removal =
            deposed.admin.change_membership(ChangeMembers::ReplaceAllVoters(set(&[1, 3])));
        assert!(tokio::time::timeout(Duration::from_secs(3), removal).await.is_err());
        assert_eq!(cluster.members(1), [1, 3]);
        assert!(cluster.replica(2).context.raft.is_leader());

        cluster.network.heal();
        cluster.until_voters(1, &[1, 2, 3]).await;
    });
}

#[test]
fn a_removed_member_can_only_learn_that_it_is_removed() {
    simulated(async |mut cluster| {
        cluster.start_voters(4).await;
        let removed = cluster.replica(4);
        let myself = removed.context.peers.myself().clone();
        let transport = cluster.replicas[&4].inner.transport.get().unwrap().clone();
        let member = removed.context.raft.member(NodeId(4)).unwrap().member;
        let hello = myself.hello(Lane::Snapshot);
        let (_, mut open) = rpc::dial(&*transport, "n2", &hello, None, DEADLINE).await.unwrap();
        simulation::on_node(1, cluster.replicas[&1].remove(NodeId(4))).await.unwrap();
        cluster
            .until("2 knows it", |cluster| cluster.replica(2).context.raft.is_removed(NodeId(4)))
            .await;

        open.sink.send("a part of a snapshot".into()).await.unwrap();
        let reply = open.stream.next().await.unwrap().unwrap();
        assert!(String::from_utf8_lossy(&reply).contains("was removed"), "{reply:?}");

        let answer = cluster.replica(2).finder.ask(None, "n4", &PeerRequest::Ping).await;
        assert!(answer.is_none(), "its answers do not count: {answer:?}");

        let announcement = Announcement { id: NodeId(4), nonce: 0, member };
        for request in
            [PeerRequest::Ping, PeerRequest::ReadIndex, PeerRequest::Announce(announcement)]
        {
            let hello = myself.hello(Lane::Control);
            let reply = ask_address(&transport, "n1", hello, &request, DEADLINE).await.unwrap();
            assert!(matches!(reply, PeerReply::Removed), "{reply:?}");
        }

        for lane in [Lane::Replication, Lane::Snapshot] {
            let dialed = rpc::dial(&*transport, "n2", &myself.hello(lane), None, DEADLINE).await;
            let expected = RefusalCode::Removed;
            let refused = dialed.err().unwrap();
            assert!(matches!(refused, TransportError::Refused { code, .. } if code == expected));
        }
    });
}

/// Returns one request of each kind, from the node `id`. None of them changes the membership.
fn all_requests(id: NodeId, replica: &Replica) -> Vec<PeerRequest> {
    let member = replica.context.raft.member(id).map(|entry| entry.member).unwrap_or_default();
    let vote = Vote::new(0, id.0);
    let nobody = NodeId(99);
    let join = PeerJoinRequest { nonce: 7, member: Member::default(), former_id: None };
    let cluster_id = replica.context.identity.cluster_id;
    let proposal = Proposal { stamp: Stamp::default(), command: "".into() };
    let entry = Entry { log_id: log_id(0, 1), payload: EntryPayload::Normal(proposal) };
    vec![
        PeerRequest::Vote(VoteRequest::new(vote, None).into()),
        PeerRequest::PreVote(VoteRequest::new(vote, None).into()),
        PeerRequest::TransferLeader(TransferLeaderRequest::new(vote, nobody.0, None).into()),
        PeerRequest::ReadIndex,
        PeerRequest::Ping,
        PeerRequest::Join(join.clone()),
        PeerRequest::Announce(Announcement { id, nonce: 0, member: member.clone() }),
        PeerRequest::Announce(Announcement { id: NodeId(3), nonce: 0, member }),
        PeerRequest::Promote(nobody),
        PeerRequest::Remove(nobody),
        PeerRequest::FinishUpgrade,
        PeerRequest::Release(id),
        PeerRequest::ConfiguredVoters,
        PeerRequest::Term,
        PeerRequest::ReadIndexInTerm(0),
        PeerRequest::Transfer(Some(nobody)),
        PeerRequest::Gossip(Vec::new()),
        PeerRequest::OldGossip { from: String::new(), message: "".into() },
        PeerRequest::RecordedHash(LogIndex(1)),
        PeerRequest::Claim(Claim { cluster_id, name: String::new(), quorum: false }),
        PeerRequest::Identify,
        PeerRequest::Introduce(String::new()),
        PeerRequest::CreateCluster(CreateCluster { cluster_id, members: [].into() }),
        PeerRequest::CompareEntry(vote.into(), EntryDigest::of(&entry).unwrap()),
        PeerRequest::Lineage,
        PeerRequest::HasEntry(HasEntry {
            entry: entry.log_id.into(),
            digest: None,
            as_leader: false,
        }),
        PeerRequest::Unarchived { first: LogIndex(1), payloads: Vec::new() },
        PeerRequest::JoinAtMinimum { join: join.clone(), replaces: false, minimum: 1 },
        PeerRequest::Replace(join),
        PeerRequest::Leases(Vec::new()),
        PeerRequest::Host(bytes::Bytes::new()),
        PeerRequest::ProbeLeader,
        PeerRequest::ServiceVersion,
    ]
}

const MEMBERS: &[&str] = &["member", "certified member"];

/// Returns who may send a request. A new kind needs a line here, and one in [`all_requests`].
fn senders(request: &PeerRequest) -> &'static [&'static str] {
    match request {
        PeerRequest::Join(_) | PeerRequest::Replace(_) | PeerRequest::JoinAtMinimum { .. } => {
            &["member", "joining"]
        }
        PeerRequest::Claim(_) | PeerRequest::Lineage => {
            &["member", "certified member", "joining", "certified, emptied"]
        }
        PeerRequest::Announce(Announcement { id: NodeId(3), .. }) => &[],
        PeerRequest::Announce(_)
        | PeerRequest::Vote(_)
        | PeerRequest::PreVote(_)
        | PeerRequest::TransferLeader(_)
        | PeerRequest::ReadIndex
        | PeerRequest::Ping
        | PeerRequest::Promote(_)
        | PeerRequest::Remove(_)
        | PeerRequest::Release(_)
        | PeerRequest::ConfiguredVoters
        | PeerRequest::ServiceVersion
        | PeerRequest::Term
        | PeerRequest::ProbeLeader
        | PeerRequest::ReadIndexInTerm(_)
        | PeerRequest::FinishUpgrade
        | PeerRequest::Transfer(_)
        | PeerRequest::Gossip(_)
        | PeerRequest::OldGossip { .. }
        | PeerRequest::RecordedHash(_)
        | PeerRequest::Identify
        | PeerRequest::Introduce(_)
        | PeerRequest::CreateCluster(_)
        | PeerRequest::CompareEntry(..)
        | PeerRequest::HasEntry(_)
        | PeerRequest::Unarchived { .. }
        | PeerRequest::Leases(_)
        | PeerRequest::Host(_) => MEMBERS,
    }
}

#[test]
fn every_peer_message_is_served_to_exactly_those_who_may_send_it() {
    simulated(async |mut cluster| {
        cluster.start_voters(4).await;
        simulation::on_node(1, cluster.replicas[&1].remove(NodeId(4))).await.unwrap();
        let leader = cluster.replica(1);
        leader.context.host.set_responder(Arc::new(|_| Ok(bytes::Bytes::new())));

        for (sender, claimed, certified) in [
            ("member", Some(2), None),
            ("certified member", Some(2), Some(2)),
            ("certified, emptied", None, Some(2)),
            ("joining", None, None),
            ("removed", Some(4), None),
            ("certified, removed", Some(4), Some(4)),
            ("certified, removed, emptied", None, Some(4)),
        ] {
            let node_id = claimed.map(NodeId);
            let certified = certified.map(NodeId);
            let peer =
                Hello { node_id, certified, ..leader.context.peers.myself().hello(Lane::Control) };
            let id = node_id.unwrap_or(NodeId(2));

            let vote = Vote::new_committed(0, id.0);
            let heartbeat = AppendEntriesRequest {
                vote,
                prev_log_id: None,
                leader_commit: None,
                entries: Vec::new(),
            };
            let requests = all_requests(id, &leader).into_iter();
            let messages =
                requests.map(|one| (format!("{one:?}"), one.encode(), senders(&one))).chain([
                    ("a heartbeat".into(), message::encode_heartbeat(&heartbeat, true), MEMBERS),
                    ("commands".into(), message::encode_forward([].iter(), &Vec::new()), MEMBERS),
                ]);

            for (name, frame, allowed) in messages {
                let reply = rpc::decode(&simulation::on_node(1, leader.handle(&peer, frame)).await);
                let served = !matches!(reply, Ok(PeerReply::Removed | PeerReply::Unsupported(_)));
                assert_eq!(served, allowed.contains(&sender), "{sender}: {name}: {reply:?}");
            }
        }
    });
}

/// An old checkpoint keeps the engine from reusing any page, so the state file would grow with each
/// write.
#[test]
fn waiting_handles_do_not_pin_the_state() {
    simulated(async |mut cluster| {
        cluster.start_voters(1).await;
        let replica = cluster.replica(1);
        let store = cluster.replicas[&1].store();
        let checkpoint = Arc::downgrade(&replica.context.state.view().state_version.checkpoint);

        let lock = store.lock("job").await.unwrap();
        let watcher = store.prefix("").watch().with_initial_state().start().await.unwrap();
        let _view = store.typed::<u32>("n/").live().await.unwrap();
        let replaced = async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            replica.context.checkpointer.checkpoint_now().await.unwrap();
            cluster
                .until("the old checkpoint is dropped", |_| checkpoint.strong_count() == 0)
                .await;
        };

        tokio::select! {
            () = lock.lost() => panic!("the lock is lost"),
            _ = store.lock("job") => panic!("the waiter has ended"),
            _ = store.election("job").observe().count() => panic!("the observer has ended"),
            _ = watcher.count() => panic!("the watch has ended"),
            () = replaced => {}
        }
    });
}
