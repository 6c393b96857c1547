//! Which failures of a leader are noticed at once. Time is simulated.

use axon_core::Cluster;
use axon_core::internals::runtime;
use axon_core::internals::transport::memory::{Cut, MemNetwork};
use axon_core::transport::{Channel, Lane, Transport, TransportError};
use axon_testkit::{replicas, simulate};
use futures_util::{SinkExt, stream};
use std::sync::Arc;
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
#[ignore = "expensive"]
fn calls_resume_soon_after_the_leader_has_fallen_silent() {
    for seed in 1..=12 {
        simulate(seed, async {
            let (network, cluster) = start(3 + seed % 3).await;
            sleep(Duration::from_millis(1_000 + 37 * seed)).await;
            network.isolate("n1", Some(Cut::Stall));

            let silent_since = runtime::now();
            let store = cluster[1].store();
            if seed % 2 == 0 {
                store.put("k", "v").await.unwrap();
            } else {
                store.get("k").await.unwrap();
            }
            let pause = silent_since.elapsed();
            assert!(pause < Duration::from_millis(220), "{pause:?} with seed {seed}");
        });
    }
}

#[test]
fn an_earlier_stall_of_a_follower_does_not_delay_a_failover() {
    simulate(1, async {
        let (network, cluster) = start(3).await;
        sleep(Duration::from_secs(1)).await;
        network.cut("n2", "n3", Some(Cut::Stall));
        sleep(Duration::from_millis(600)).await;
        network.heal();
        sleep(Duration::from_secs(3)).await;

        network.isolate("n1", Some(Cut::Stall));
        let silent_since = runtime::now();
        cluster[1].store().put("k", "v").await.unwrap();
        let pause = silent_since.elapsed();
        assert!(pause < Duration::from_millis(220), "{pause:?}");
    });
}

/// Stalls the links of `leader` for `time`, while `follower` writes.
async fn write_during_stall(
    network: &MemNetwork,
    leader: &str,
    follower: &Cluster,
    time: Duration,
) {
    network.isolate(leader, Some(Cut::Stall));
    let healing = async {
        sleep(time).await;
        network.heal();
    };
    let (written, ()) = tokio::join!(follower.store().put("k", "v").into_future(), healing);
    written.unwrap();
}

#[test]
#[ignore = "expensive"]
fn calls_cause_no_election_in_short_stalls_or_on_one_stalled_link() {
    simulate(1, async {
        let (network, cluster) = start(3).await;
        let term = cluster[0].status().unwrap().term;

        // As under a CPU quota.
        for _ in 0..100 {
            write_during_stall(&network, "n1", &cluster[1], Duration::from_millis(100)).await;
            sleep(Duration::from_millis(10)).await;
        }

        sleep(Duration::from_mins(10)).await;
        network.cut("n1", "n2", Some(Cut::Stall));
        let store = cluster[1].store().with_timeout(Duration::from_millis(600));
        store.put("k", "v").await.unwrap_err();
        for replica in &cluster {
            assert_eq!(replica.status().unwrap().term, term);
        }
    });
}

#[test]
fn a_needless_election_is_not_repeated() {
    simulate(1, async {
        let (network, cluster) = start(3).await;
        let first_term = cluster[0].status().unwrap().term;

        for _ in 0..20 {
            sleep(Duration::from_secs(2)).await;
            let leader = cluster[0].status().unwrap().leader.unwrap().id.0;
            let follower = &cluster[leader as usize % cluster.len()];
            let leader = format!("n{leader}");
            write_during_stall(&network, &leader, follower, Duration::from_millis(300)).await;
        }
        assert_eq!(cluster[0].status().unwrap().term, first_term + 1);
    });
}

/// Stalls each channel that has carried nothing for [`IDLE_MAX`], as a firewall does.
struct Forgetful<T>(T);

const IDLE_MAX: Duration = Duration::from_secs(5);

#[async_trait::async_trait]
impl<T: Transport> Transport for Forgetful<T> {
    async fn connect(&self, address: &str, lane: Lane) -> Result<Channel, TransportError> {
        let Channel { sink, stream, .. } = self.0.connect(address, lane).await?;

        let mut last_frame = runtime::now();
        let sink = sink.with_flat_map(move |frame| {
            let is_known = last_frame.elapsed() < IDLE_MAX;
            if is_known {
                last_frame = runtime::now();
            }
            stream::iter(is_known.then_some(Ok(frame)))
        });
        Ok(Channel::new(Box::pin(sink), stream))
    }

    async fn accept(&self) -> Result<Channel, TransportError> {
        self.0.accept().await
    }

    fn local_address(&self) -> String {
        self.0.local_address()
    }

    async fn close(&self) {
        self.0.close().await;
    }
}

#[test]
fn a_firewall_that_forgets_idle_connections_delays_no_write() {
    simulate(1, async {
        let network = MemNetwork::new();
        let cluster = replicas::start(3, |number| {
            let transport = Forgetful(network.transport(&format!("forgetful{number}")));
            replicas::in_memory(&network, number).transport(Arc::new(transport))
        })
        .await;
        cluster[1].store().put("k", "v").await.unwrap();
        let term = cluster[0].status().unwrap().term;

        sleep(10 * IDLE_MAX).await;
        let begun = runtime::now();
        cluster[1].store().put("k", "v").await.unwrap();
        assert!(begun.elapsed() < Duration::from_millis(100), "{:?}", begun.elapsed());
        assert_eq!(cluster[0].status().unwrap().term, term);
    });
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
