//! Tables that gossip in paused time.
#![allow(clippy::unwrap_used, reason = "tests")]

use super::table::{FORGOTTEN_ROUNDS, NODES_MAX, TEXT_BYTES_MAX};
use super::*;
use crate::types::LogIndex;
use std::collections::BTreeMap;

const INTERVAL: Duration = Duration::from_millis(500);

struct TestNode {
    own: NodeInfo,
    contacts: Vec<String>,
    table: NodeTable,
}

/// The running nodes by their address.
#[derive(Default)]
struct TestNetwork {
    nodes: BTreeMap<String, TestNode>,
    round: usize,
}

fn info(id: u64, generation: u64, address: &str) -> NodeInfo {
    NodeInfo {
        id: NodeId(id),
        generation,
        heartbeat: 0,
        name: format!("node{id}"),
        address: format!("{address}:9000"),
        peer_address: address.into(),
        version: "1.2.3".into(),
        raft_state: "follower".into(),
        applied_index: LogIndex(0),
    }
}

impl TestNetwork {
    /// Returns the nodes 1 and 2, once they know each other.
    async fn pair(generation_of_two: u64) -> Self {
        let mut network = Self::default();
        network.start(info(1, 1, "one"), &[]);
        network.start(info(2, generation_of_two, "two"), &["one"]);
        network.until("they know each other", Self::knows_pair).await;
        network
    }

    fn knows_pair(&self) -> bool {
        self.alive("one") == [1, 2] && self.alive("two") == [1, 2]
    }

    fn start(&mut self, own: NodeInfo, contacts: &[&str]) {
        let contacts = contacts.iter().map(ToString::to_string).collect();
        let node = TestNode { own, contacts, table: NodeTable::new(INTERVAL) };
        self.nodes.insert(node.own.peer_address.clone(), node);
    }

    fn node(&mut self, address: &str) -> &mut TestNode {
        self.nodes.get_mut(address).unwrap()
    }

    fn alive(&self, at: &str) -> Vec<u64> {
        self.nodes[at].table.alive().iter().map(|node| node.id.0).collect()
    }

    fn seen(&self, at: &str, id: u64) -> Option<SeenNode> {
        self.nodes[at].table.seen().into_iter().find(|seen| seen.id == Some(NodeId(id)))
    }

    async fn run_round(&mut self) {
        let round = self.round;
        let addresses: Vec<String> = self.nodes.keys().cloned().collect();
        for address in addresses {
            let node = self.node(&address);
            node.own.heartbeat += 1;
            node.own.generation = node.table.begin_round(node.own.clone());
            let id = node.own.id;
            let alive = node.table.alive();

            for target in targets(round, &address, &alive, node.contacts.clone()) {
                let Some(peer) = self.nodes.get_mut(&target) else { continue };
                let reply = peer.table.answer(Some(id), alive.clone());
                self.node(&address).table.merge(reply);
            }
        }

        self.round += 1;
        tokio::time::advance(INTERVAL).await;
    }

    /// Returns the number of rounds that it took.
    async fn until(&mut self, what: &str, condition: impl Fn(&Self) -> bool) -> u32 {
        for rounds in 0..2 * FORGOTTEN_ROUNDS {
            if condition(self) {
                return rounds;
            }
            self.run_round().await;
        }
        panic!("did not happen: {what}");
    }
}

#[tokio::test(start_paused = true)]
async fn all_learn_about_each_other_through_one_and_forget_the_dead() {
    let mut network = TestNetwork::pair(1).await;
    network.start(info(3, 1, "host.of.three:9001"), &["one"]);
    let all_know_all =
        |network: &TestNetwork| network.nodes.keys().all(|at| network.alive(at) == [1, 2, 3]);
    network.until("all know all", all_know_all).await;

    let seen = network.seen("two", 3).unwrap();
    assert_eq!(seen.peer_address, "host.of.three:9001");
    assert_eq!(seen.address, "host.of.three:9001:9000");
    assert_eq!(seen.version.as_deref(), Some("1.2.3"));
    assert_eq!(seen.raft_state.as_deref(), Some("follower"));

    let died = runtime::now();
    network.nodes.remove("host.of.three:9001");
    let rounds = network.until("it is dead", TestNetwork::knows_pair).await;
    assert!(rounds < 20, "found dead after {rounds} rounds");
    let seen = network.seen("one", 3).unwrap();
    assert_eq!(seen.name, "node3");
    assert!(seen.last_heard.unwrap() + INTERVAL * 4 >= died.elapsed());

    let is_forgotten =
        |network: &TestNetwork| network.seen("one", 3).or(network.seen("two", 3)).is_none();
    network.until("it is forgotten", is_forgotten).await;
    assert_eq!(network.alive("one"), [1, 2]);
}

#[tokio::test(start_paused = true)]
async fn a_large_cluster_takes_no_live_node_for_dead() {
    let mut network = TestNetwork::default();
    for id in 1..=60 {
        network.start(info(id, 1, &format!("n{id}")), &["n1"]);
    }
    let all_know_all =
        |network: &TestNetwork| network.nodes.keys().all(|at| network.alive(at).len() == 60);
    assert!(network.until("all know all", all_know_all).await < 20);

    for _ in 0..20 {
        network.run_round().await;
        assert!(all_know_all(&network));
    }
}

#[tokio::test(start_paused = true)]
async fn finds_a_replica_that_restarted_at_another_address_even_with_an_earlier_clock() {
    for generation in [2_000, 1_000, 5] {
        let mut network = TestNetwork::pair(1_000).await;
        network.nodes.remove("two");
        network.until("it is dead", |network| network.alive("one") == [1]).await;
        network.start(info(2, generation, "elsewhere"), &["one"]);

        let is_found = |network: &TestNetwork| {
            network
                .seen("one", 2)
                .is_some_and(|seen| seen.alive && seen.peer_address == "elsewhere")
        };
        assert!(network.until("it is found there", is_found).await < 10);
        assert!(network.node("elsewhere").own.generation > 1_000);
        assert_eq!(network.node("one").table.seen().len(), 2, "one entry for each id");
    }
}

#[tokio::test(start_paused = true)]
async fn publishes_the_applied_index() {
    let mut network = TestNetwork::pair(1).await;
    network.node("two").own.applied_index = LogIndex(7);

    let has_index =
        |network: &TestNetwork| network.seen("one", 2).unwrap().applied_index == Some(LogIndex(7));
    assert!(network.until("it is published", has_index).await <= 4);
}

#[tokio::test(start_paused = true)]
async fn fake_nodes_neither_exhaust_memory_nor_hide_real_ones() {
    let mut network = TestNetwork::pair(1).await;
    network.node("one").table.merge(vec![info(3, 1, &"x".repeat(TEXT_BYTES_MAX))]);
    assert_eq!(network.seen("one", 3), None, "it publishes too much");

    for round in 0..60 {
        let ids = (0..300).map(|at| 1_000 + round * 300 + at);
        network.node("one").table.merge(ids.map(|id| info(id, 1, "fake")).collect());
        network.run_round().await;
    }

    assert_eq!(network.node("one").table.seen().len(), NODES_MAX);
    assert!(network.knows_pair());
    network
        .until("they are forgotten", |network| network.nodes["one"].table.seen().len() == 2)
        .await;
}
