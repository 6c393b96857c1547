//! Replicas that gossip over an in-memory network, in paused time.
#![allow(clippy::unwrap_used, reason = "tests")]

use super::*;
use std::sync::Weak;
use tokio::task::JoinHandle;

const INTERVAL: Duration = Duration::from_millis(500);

/// The inbox of each address.
#[derive(Default)]
struct Net(Mutex<BTreeMap<String, mpsc::Sender<Gossip>>>);

struct TestHost {
    net: Weak<Net>,
    address: String,
    contacts: Vec<String>,
    applied_index: Mutex<u64>,
    nodes: Mutex<Vec<NodeInfo>>,
}

impl DiscoveryHost for TestHost {
    fn send(&self, address: &str, message: Bytes) {
        let Some(net) = self.net.upgrade() else { return };
        if let Some(inbox) = net.0.lock().unwrap().get(address) {
            let _ = inbox.try_send(Gossip { from: self.address.clone(), message });
        }
    }

    fn state(&self) -> LocalState {
        let applied_index = LogIndex(*self.applied_index.lock().unwrap());
        LocalState { raft_state: "follower", applied_index }
    }

    fn addresses(&self) -> Vec<String> {
        self.contacts.clone()
    }

    fn update(&self, nodes: &[NodeInfo]) {
        *self.nodes.lock().unwrap() = nodes.to_vec();
    }
}

/// A running replica; dropping it simulates a crash.
struct GossipingReplica {
    discovery: Arc<Discovery>,
    node: Arc<TestHost>,
    task: JoinHandle<()>,
}

impl Drop for GossipingReplica {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Net {
    fn replica(self: &Arc<Self>, id: u64, address: &str, contacts: &[&str]) -> GossipingReplica {
        self.replica_from(runtime::wall_clock_millis(), id, address, contacts)
    }

    fn replica_from(
        self: &Arc<Self>,
        generation: u64,
        id: u64,
        address: &str,
        contacts: &[&str],
    ) -> GossipingReplica {
        let (discovery, queue) = Discovery::new(LocalNode {
            cluster_id: ClusterId(7),
            id: NodeId(id),
            name: format!("node{id}"),
            address: format!("{address}:9000"),
            peer_address: address.to_owned(),
            cluster_version: 1,
            interval: INTERVAL,
        });
        self.0.lock().unwrap().insert(address.to_owned(), discovery.inbox());

        let node = Arc::new(TestHost {
            net: Arc::downgrade(self),
            address: address.to_owned(),
            contacts: contacts.iter().map(|&address| address.to_owned()).collect(),
            applied_index: Mutex::default(),
            nodes: Mutex::default(),
        });
        let task = runtime::spawn(discovery.clone().run(generation, queue, node.clone()));
        GossipingReplica { discovery, node, task }
    }
}

impl GossipingReplica {
    fn of(&self, id: u64) -> Option<NodeInfo> {
        self.discovery.nodes().into_iter().find(|seen| seen.id == NodeId(id))
    }

    fn alive(&self) -> Vec<u64> {
        let seen = self.discovery.nodes().into_iter();
        seen.filter(|seen| seen.alive).map(|seen| seen.id.0).collect()
    }
}

/// Paused time jumps to the next timer, so this takes no real time.
async fn until(what: &str, condition: impl Fn() -> bool) {
    for _ in 0..10_000 {
        if condition() {
            return;
        }
        tokio::time::sleep(INTERVAL / 5).await;
    }
    panic!("did not happen: {what}");
}

#[tokio::test(start_paused = true)]
async fn all_learn_about_each_other_through_one_and_forget_the_dead() {
    let net = Arc::new(Net::default());
    let one = net.replica(1, "one", &[]);
    let two = net.replica(2, "two", &["one"]);
    let three = net.replica(3, "host.of.three:9001", &["one"]);
    let all = [&one, &two, &three];
    until("all know all", || all.iter().all(|each| each.alive() == [1, 2, 3])).await;
    until("and their values", || all.iter().all(|each| each.of(3).unwrap().name == "node3")).await;

    let seen = two.of(3).unwrap();
    assert_eq!(seen.peer_address, "host.of.three:9001");
    assert_eq!(seen.address, "host.of.three:9001:9000");
    assert_eq!(seen.version.as_deref(), Some(env!("CARGO_PKG_VERSION")));
    assert_eq!(seen.raft_state.as_deref(), Some("follower"));

    let died = runtime::now();
    drop(three);
    until("it is dead", || one.alive() == [1, 2] && two.alive() == [1, 2]).await;
    assert!(died.elapsed() < INTERVAL * 20, "found dead after {:?}", died.elapsed());
    assert_eq!(one.of(3).unwrap().name, "node3");
    assert!(one.of(3).unwrap().last_heartbeat.unwrap() <= died + INTERVAL * 4);

    until("it is forgotten", || one.of(3).is_none() && two.of(3).is_none()).await;
    assert!(died.elapsed() < INTERVAL * FORGOTTEN_AFTER * 2, "{:?}", died.elapsed());
    assert_eq!(one.alive(), [1, 2]);
}

#[tokio::test(start_paused = true)]
async fn finds_a_replica_that_restarted_at_another_address() {
    let net = Arc::new(Net::default());
    let one = net.replica(1, "one", &[]);
    let two = net.replica_from(1_000, 2, "two", &["one"]);
    until("it is seen", || one.alive() == [1, 2]).await;
    drop(two);

    let _two = net.replica_from(2_000, 2, "elsewhere", &["one"]);
    let address =
        |replica: &GossipingReplica| replica.of(2).map(|seen| (seen.peer_address, seen.alive));
    until("it is found there", || address(&one) == Some(("elsewhere".into(), true))).await;
    let entries = one.node.nodes.lock().unwrap().iter().filter(|seen| seen.id == NodeId(2)).count();
    assert_eq!(entries, 1, "one entry for each id");
}

#[tokio::test(start_paused = true)]
async fn a_start_after_the_clock_was_set_back_still_counts_as_later() {
    let net = Arc::new(Net::default());
    let one = net.replica(1, "one", &[]);
    let later = runtime::wall_clock_millis() + 3_600_000;
    let two = net.replica_from(later, 2, "two", &["one"]);
    until("it is seen", || one.alive() == [1, 2]).await;
    drop(two);
    until("it is dead", || one.alive() == [1]).await;

    let _two = net.replica(2, "elsewhere", &["one"]);
    until("its new start is the latest", || {
        one.of(2).is_some_and(|seen| {
            seen.generation > later && seen.alive && seen.peer_address == "elsewhere"
        })
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn publishes_the_applied_index_in_large_steps_or_after_a_while() {
    let net = Arc::new(Net::default());
    let one = net.replica(1, "one", &[]);
    let two = net.replica(2, "two", &["one"]);
    let index = |replica: &GossipingReplica| replica.of(2).and_then(|seen| seen.applied_index);
    until("the first is published", || index(&one) == Some(LogIndex(0))).await;

    *two.node.applied_index.lock().unwrap() = INDEX_STEP;
    let begun = runtime::now();
    until("a large step is published", || index(&one) == Some(LogIndex(INDEX_STEP))).await;
    assert!(begun.elapsed() <= INTERVAL * 4, "{:?}", begun.elapsed());

    *two.node.applied_index.lock().unwrap() = INDEX_STEP + 1;
    let begun = runtime::now();
    until("a small one too", || index(&one) == Some(LogIndex(INDEX_STEP + 1))).await;
    assert!(begun.elapsed() >= INTERVAL * (INDEX_DELAY_ROUNDS / 2), "{:?}", begun.elapsed());
}

#[tokio::test(start_paused = true)]
#[ignore = "expensive"]
async fn fake_nodes_neither_exhaust_memory_nor_hide_real_ones() {
    let net = Arc::new(Net::default());
    let one = net.replica(1, "one", &[]);
    let two = net.replica(2, "two", &["one"]);
    until("they know each other", || one.alive() == [1, 2] && two.alive() == [1, 2]).await;

    for round in 0..60_u64 {
        let ids = (0..300).map(|at| {
            let id = 1_000 + round * 300 + at;
            wire::chitchat_id(NodeId(id), 1, &format!("fake{id}"))
        });
        let message = wire::tests::syn(&ClusterId(7).to_string(), ids);
        let _ = one.discovery.inbox().try_send(Gossip { from: "mallory".into(), message });
        tokio::time::sleep(INTERVAL / 5).await;
    }

    let seen = one.discovery.nodes().len();
    assert!((2..=500).contains(&seen), "{seen} nodes");
    assert_eq!(one.alive(), [1, 2]);
    assert_eq!(two.alive(), [1, 2]);
    until("they are forgotten", || one.discovery.nodes().len() == 2).await;
}

#[tokio::test(start_paused = true)]
async fn restarts_the_session_when_a_node_publishes_too_much() {
    let net = Arc::new(Net::default());
    let one = net.replica(1, "one", &[]);
    let two = net.replica(2, "two", &["one"]);
    until("they know each other", || one.alive() == [1, 2]).await;

    let liar = wire::chitchat_id(NodeId(3), 1, "liar");
    let cluster = ClusterId(7).to_string();
    let values = (0..=KEYS_MAX).map(|at| (format!("key {at}"), "x".repeat(100)));
    let message = wire::tests::syn_ack(&liar, values);
    let introduced = wire::tests::syn(&cluster, [liar]);
    for message in [introduced, message] {
        one.discovery.inbox().try_send(Gossip { from: "liar".into(), message }).unwrap();
    }

    let begun = runtime::now();
    until("it starts again", || {
        let seen = two.of(1);
        seen.is_some_and(|seen| seen.alive && begun.elapsed() > RECOVERY_PAUSE)
    })
    .await;
    until("they know each other again", || one.alive() == [1, 2]).await;
}

#[tokio::test(start_paused = true)]
async fn a_retired_replica_stops_gossiping() {
    let net = Arc::new(Net::default());
    let one = net.replica(1, "one", &[]);
    let two = net.replica(2, "two", &["one"]);
    until("they know each other", || one.alive() == [1, 2]).await;

    two.discovery.retire();
    until("it is silent", || two.task.is_finished() && one.alive() == [1]).await;
}
