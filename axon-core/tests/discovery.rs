//! Gossip: which nodes are alive, and at which addresses. With real disks and sockets, in one process.

use axon_core::config::{Origin, Promotion};
use axon_core::status::SeenNode;
use axon_core::{Cluster, Config, Error, NodeId};
use axon_testkit::fill;
use axon_testkit::replicas::{self, restart};
use axon_testkit::until;
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::net::TcpListener;
use std::path::Path;
use std::time::Duration;

const DEADLINE: Duration = Duration::from_secs(40);

fn config(root: &Path, name: &str, origin: Origin) -> Config {
    fill!(Config {
        api_address: format!("{name}:9000"),
        gossip_interval: Duration::from_millis(100),
        ..replicas::config(root, name, origin)
    })
}

fn join<const N: usize>(addresses: [&str; N]) -> Origin {
    Origin::Join(addresses.into_iter().map(str::to_owned).collect())
}

/// Returns the address that a replica reports.
async fn address(replica: &Cluster) -> String {
    let id = replica.status().unwrap().node_id;
    until("it reports its address", async || {
        let seen = replica.seen().unwrap().into_iter().find(|seen| seen.id == Some(id))?;
        Some(seen.peer_address).filter(|address| !address.is_empty())
    })
    .await
}

fn id(replica: &Cluster) -> NodeId {
    replica.status().unwrap().node_id
}

fn seen(by: &Cluster, id: NodeId) -> Option<SeenNode> {
    by.seen().unwrap().into_iter().find(|seen| seen.id == Some(id))
}

/// Starts three voters; the first one creates the cluster.
async fn start_three(root: &Path) -> Vec<Cluster> {
    crate::capture_log();
    let config = |number| config(root, &format!("node{number}"), Origin::Resume);
    replicas::start(3, |number| Cluster::builder().config(config(number))).await
}

async fn wait_until_member(joining: &Cluster) {
    joining.wait_ready(DEADLINE).await.unwrap();
    joining.store().get("anything").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn liveness_is_known_with_and_without_a_leader() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = start_three(dir.path()).await;
    for replica in &cluster {
        until("each node has heard from all", async || {
            let seen = replica.seen().unwrap();
            let has_status = |seen: &SeenNode| seen.alive && seen.raft_state.is_some();
            let leaders =
                seen.iter().filter(|seen| seen.raft_state.as_deref() == Some("leader")).count();
            (seen.len() == 3 && leaders == 1 && seen.iter().all(has_status)).then_some(())
        })
        .await;
    }
    let second = seen(&cluster[0], id(&cluster[1])).unwrap();
    assert_eq!((second.name.as_str(), second.address.as_str()), ("node2", "node2:9000"));
    assert_eq!(second.peer_address, address(&cluster[1]).await);
    assert_eq!(second.version.as_deref(), Some(env!("CARGO_PKG_VERSION")));
    assert!(second.applied_index.is_some() && second.last_heard.is_some());

    let survivor = cluster.pop().unwrap();
    let gone: Vec<NodeId> = cluster.iter().map(id).collect();
    drop(cluster);
    until("the survivor lists them dead and itself alive", async || {
        let seen = survivor.seen().unwrap();
        let right = seen.len() == 3
            && seen.iter().all(|seen| seen.alive != gone.contains(&seen.id.unwrap()));
        (right && survivor.status().unwrap().leader.is_none()).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_can_join_through_any_member() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path();
    let cluster = start_three(root).await;
    let leader = cluster[0].status().unwrap().leader.unwrap().id;
    let follower = cluster.iter().find(|replica| id(replica) != leader).unwrap();

    let manual = fill!(Config {
        promotion: Promotion::Manual,
        ..config(root, "node4", join([&address(follower).await]))
    });
    let learner = Cluster::builder().config(manual).start().await.unwrap();
    wait_until_member(&learner).await;
    let through_learner = config(root, "node5", join([&address(&learner).await]));
    let fifth = Cluster::builder().config(through_learner).start().await.unwrap();
    wait_until_member(&fifth).await;

    // A removed member that is still running knows the addresses of others.
    let former = address(&learner).await;
    cluster[0].remove(id(&learner)).await.unwrap();
    assert_eq!(learner.stopped().await, Error::removed(NodeId(4)));
    let sixth =
        Cluster::builder().config(config(root, "node6", join([&former]))).start().await.unwrap();
    wait_until_member(&sixth).await;
    until("all members see it", async || {
        let seen_alive = |by: &Cluster| seen(by, id(&sixth)).is_some_and(|seen| seen.alive);
        cluster.iter().all(seen_alive).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_joining_node_tries_the_members_that_it_learned_about() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path();
    let mut cluster = start_three(root).await;
    let member = cluster.pop().unwrap();
    let others = [address(&cluster[0]).await, address(&cluster[1]).await];
    drop(cluster);
    until("the member knows no leader", async || {
        member.status().unwrap().leader.is_none().then_some(())
    })
    .await;
    let joining = Cluster::builder()
        .config(config(root, "node4", join([&address(&member).await])))
        .start()
        .await
        .unwrap();
    let joining_node = until("the member lists the joining node", async || {
        member.seen().unwrap().into_iter().find(|seen| seen.id.is_none())
    })
    .await;
    assert_eq!((joining_node.name.as_str(), joining_node.alive), ("node4", true));
    // The joining node has its answer before this. The only address that it was started with then becomes
    // unavailable.
    until("it has an answer", async || match joining.status() {
        Err(Error::NotReady { reason, .. }) => reason.contains("joining: ").then_some(()),
        other => panic!("{other:?}"),
    })
    .await;
    member.shutdown().await.unwrap();
    drop(member);
    let mut back = Vec::new();
    for (name, listen) in ["node1", "node2"].into_iter().zip(others) {
        let resumed = config(root, name, Origin::Resume);
        back.push(restart(fill!(Config { listen: Some(listen), ..resumed })).await);
    }
    wait_until_member(&joining).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_that_all_moved_find_each_other_without_a_leader() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path();
    let cluster = start_three(root).await;
    cluster[0].store().put("k", "before").await.unwrap();
    let mut old: BTreeMap<NodeId, String> = BTreeMap::new();
    for replica in &cluster {
        old.insert(id(replica), address(replica).await);
    }
    for replica in &cluster {
        replica.shutdown().await.unwrap();
    }
    drop(cluster);
    // Something else takes the old ports, and never answers.
    let mut held = Vec::new();
    for address in old.values() {
        held.push(until("the port is free", async || TcpListener::bind(address).ok()).await);
    }

    let first = restart(config(root, "node1", Origin::Resume)).await;
    let contact = until("it reports its new address", async || {
        Some(address(&first).await).filter(|address| *address != old[&id(&first)])
    })
    .await;
    let mut moved = vec![first];
    for name in ["node2", "node3"] {
        moved.push(restart(config(root, name, join([&contact]))).await);
    }
    for replica in &moved {
        replica.wait_ready(DEADLINE).await.unwrap();
        assert_eq!(replica.store().get("k").await.unwrap().unwrap().value.as_ref(), b"before");
    }
    for replica in &moved {
        until("the membership is corrected", async || {
            let members = replica.members().unwrap();
            let moved = members.iter().all(|member| member.member.peer_address != old[&member.id]);
            (members.len() == 3 && moved).then_some(())
        })
        .await;
    }
    moved[2].store().put("k", "after").await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn voters_that_restart_at_the_addresses_of_stopped_standbys_find_each_other() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path();
    let mut all = start_three(root).await;
    let mut reused = Vec::new();
    for name in ["node4", "node5", "node6"] {
        let standby = restart(config(root, name, join([&address(&all[0]).await]))).await;
        wait_until_member(&standby).await;
        reused.push(address(&standby).await);
        all.push(standby);
    }
    all[0].store().put("k", "v").await.unwrap();
    replicas::converge(&all).await;
    join_all(all.iter().map(Cluster::kill)).await;

    let mut moved = Vec::new();
    for (name, listen) in ["node1", "node2", "node3"].into_iter().zip(reused) {
        let resumed = config(root, name, Origin::Resume);
        moved.push(restart(fill!(Config { listen: Some(listen), ..resumed })).await);
    }
    for replica in &moved {
        wait_until_member(replica).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_removed_node_is_listed_as_dead_and_then_dropped() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = start_three(dir.path()).await;
    let third = id(&cluster[2]);
    until("the members have heard from it", async || {
        seen(&cluster[0], third).filter(|seen| seen.raft_state.is_some())
    })
    .await;
    cluster[0].remove(third).await.unwrap();
    let removed = cluster.pop().unwrap();
    assert_eq!(removed.stopped().await, Error::removed(third));
    removed.shutdown().await.unwrap();
    drop(removed);
    for replica in &cluster {
        until("it is listed as dead", async || {
            let seen = seen(replica, third).expect("it is listed for a while");
            (!seen.alive && seen.name == "node3").then_some(())
        })
        .await;
    }
    for replica in &cluster {
        until("it is no longer listed", async || seen(replica, third).is_none().then_some(()))
            .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_halted_duplicate_does_not_change_the_address_of_its_member() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path();
    let mut cluster = start_three(root).await;
    let third = cluster.pop().unwrap();
    let (original, old) = (id(&third), address(&third).await);
    third.shutdown().await.unwrap();
    drop(third);
    axon_testkit::copy_directory(&root.join("node3"), &root.join("copy"));

    // The copy replaces the member and receives entries that the original never had.
    let resumed = config(root, "node3", Origin::Resume);
    let copy = fill!(Config { data_dir: Some(root.join("copy")), ..resumed.clone() });
    let copy = restart(copy).await;
    copy.wait_ready(DEADLINE).await.unwrap();
    cluster[0].store().put("k", "v").await.unwrap();
    let again = restart(fill!(Config { listen: Some(old), ..resumed })).await;
    assert!(matches!(again.stopped().await, Error::Quarantined { .. }));

    for replica in cluster.iter().chain([&copy]) {
        replica.store().put("k", "w").await.unwrap();
        assert_eq!(replica.members().unwrap().len(), 3);
    }
    assert_eq!(id(&copy), original);
}
