//! The latency of writes in the log: one replica in memory, in simulated time.

use axon_core::internals::runtime;
use axon_core::internals::transport::memory::MemNetwork;
use axon_testkit::replicas;
use futures_util::future::join_all;
use std::time::Duration;

const CLIENTS: u64 = 256;
const PUTS: u64 = 50;
/// The simulated log takes up to 4 ms a sync. A put waits for three syncs: the current one, the one
/// that earlier batches share, and its own.
const THREE_SYNCS: Duration = Duration::from_millis(12);

#[test]
fn a_write_waits_only_for_the_batches_before_it() {
    axon_testkit::simulate(1, async {
        let network = MemNetwork::new();
        let replica =
            replicas::start(1, |number| replicas::in_memory(&network, number)).await.remove(0);
        let store = replica.store();
        let client = |client: u64| {
            let store = store.clone();
            async move {
                let mut waited = Vec::new();
                for put in 0..PUTS {
                    // At different times, so that there are more batches than are sent concurrently.
                    tokio::time::sleep(Duration::from_millis((7 * client + 3 * put) % 5)).await;
                    let begun = runtime::now();
                    store.put(format!("{client}/{put}"), "value").await.unwrap();
                    waited.push(begun.elapsed());
                }
                waited
            }
        };
        let mut waited: Vec<Duration> =
            join_all((0..CLIENTS).map(client)).await.into_iter().flatten().collect();
        waited.sort_unstable();
        let longest = waited[waited.len() - 1];
        assert!(longest <= THREE_SYNCS, "p50 {:?}, {longest:?} at most", waited[waited.len() / 2]);
        let entries = replica.metrics().log.appended_entries;
        assert!(entries < CLIENTS * PUTS / 4, "{entries} entries: a batch is one");
    });
}
