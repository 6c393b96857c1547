//! A client keeps its lock, its leadership and its live view while each node in turn fails.

use axon_core::Store;
use axon_testkit::harness::cluster::{Cluster, Setup};
use axon_testkit::harness::running::server;
use axon_testkit::until;
use rustix::process::Signal;
use std::time::Duration;

/// Longer than the default time to live of a lock.
const OUTAGE: Duration = Duration::from_secs(13);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_client_is_unaffected_when_each_node_is_paused_and_then_killed() {
    let root = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(&server(), root.path(), &Setup::default()).await.unwrap();
    let endpoints: Vec<_> = cluster.addresses().iter().map(ToString::to_string).collect();
    let holder = Store::connect(&endpoints).await.unwrap();
    let rival = Store::connect(&endpoints).await.unwrap();

    let lock = holder.lock("job").await.unwrap();
    let leadership = holder.election("scheduler").campaign("holder").await.unwrap();
    let config = holder.typed::<usize>("config/").range(..).live().await.unwrap();

    let election = rival.election("scheduler");
    let next_lock = tokio::spawn(rival.lock("job").into_future());
    let next_leader = tokio::spawn(async move { election.campaign("rival").await });

    for round in 0..6 {
        let node = round % 3;
        let is_pause = round < 3;
        if is_pause {
            cluster.nodes[node].process().unwrap().signal(Signal::STOP).unwrap();
        } else {
            cluster.kill(node).await.unwrap();
        }

        tokio::select! {
            () = lock.lost() => panic!("round {round}: the lock is lost"),
            () = leadership.lost() => panic!("round {round}: the leadership is lost"),
            () = tokio::time::sleep(OUTAGE) => {}
        }
        assert!(!next_lock.is_finished() && !next_leader.is_finished(), "round {round}");

        rival.put("config/round", round.to_string()).await.unwrap();
        until("the view follows", async || {
            config.get("round").unwrap().filter(|seen| **seen == round)
        })
        .await;

        if is_pause {
            cluster.nodes[node].process().unwrap().signal(Signal::CONT).unwrap();
        } else {
            cluster.start_node(node).unwrap();
        }
        cluster.until_ready().await.unwrap();
    }

    lock.release().await.unwrap();
    leadership.resign().await.unwrap();
    drop(next_lock.await.unwrap().unwrap());
    drop(next_leader.await.unwrap().unwrap());
}
