//! Which failures of a leader are noticed at once. Time is simulated.

use axon_core::Cluster;
use axon_core::internals::runtime;
use axon_core::internals::transport::memory::{Cut, MemNetwork};
use axon_testkit::{replicas, simulate};
use std::time::Duration;
use tokio::time::sleep;

/// Starts `count` replicas, of which the first is the leader.
async fn start(count: u64) -> (MemNetwork, Vec<Cluster>) {
    let network = MemNetwork::new();
    let cluster = replicas::start(count, |number| replicas::in_memory(&network, number)).await;
    cluster[1].store().put("k", "v").await.unwrap();
    (network, cluster)
}

#[test]
fn writes_resume_at_once_after_the_leader_has_crashed() {
    for seed in 1..=6 {
        simulate(seed, async {
            let (_network, cluster) = start(3 + seed % 3).await;
            cluster[0].kill().await;

            let crashed = runtime::now();
            cluster[1].store().put("k", "v").await.unwrap();
            let pause = crashed.elapsed();
            assert!(pause < Duration::from_millis(100), "{pause:?} with seed {seed}");
        });
    }
}

#[test]
fn resets_a_short_silence_and_one_broken_link_cause_no_election() {
    simulate(1, async {
        let (network, cluster) = start(3).await;
        let term = cluster[0].status().unwrap().term;

        let resets = std::iter::repeat_n((Cut::Break, 2), 100);
        for (cut, millis) in resets.chain([(Cut::Stall, 300)]) {
            network.isolate("n1", Some(cut));
            sleep(Duration::from_millis(millis)).await;
            network.heal();
            sleep(Duration::from_millis(300)).await;
        }

        sleep(Duration::from_secs(1)).await;
        network.cut("n1", "n2", Some(Cut::Break));
        sleep(Duration::from_secs(5)).await;
        for replica in &cluster {
            assert_eq!(replica.status().unwrap().term, term);
        }
    });
}
