//! `Store::put`, `get`, `txn` and `add` from 1 to 256 concurrent tasks, on one, three and five replicas.
//!
//! All replicas run in this process with durable logs and use TCP on the loopback interface. The tasks are
//! spread over all of them, so most requests need the leader. Keys have 16 B, in a scattered order, and
//! values 256 B. It also prints the CPU time of an operation, clients included, and the entries a sync.
//!
//! Data is stored in the build directory or in `AXON_BENCH_DIR`.

use axon_benches::Replicas;
use axon_benches::bench::{self, BenchTotals};
use axon_core::{Compare, Op, ReadConsistency, Store};
use axon_testkit::until;
use bytes::Bytes;
use criterion::{BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};
use std::time::Duration;
use tokio::runtime::Runtime;

const VALUE: [u8; 256] = [b'v'; 256];
/// Keys that are written.
const KEYS: u64 = 1_000_000;
/// Keys that are read, and puts in flight before that.
const READ_KEYS: u64 = 10_000;
/// Several times as many keys as the default memory budget caches.
const UNCACHED_KEYS: u64 = 500_000;
const FILLERS: usize = 256;

fn store(criterion: &mut Criterion) {
    measure(criterion, "put", 0, &[1, 16, 64, 256], |store, number| put(store, number, KEYS));
    // Measures read index rounds with the leader, and how many reads share one.
    measure(criterion, "get", READ_KEYS, &[1, 64, 256], |store, number| {
        get(store, number, READ_KEYS)
    });
    measure(criterion, "local-get", READ_KEYS, &[64], |store, number| {
        get(store.with_consistency(ReadConsistency::Local), number, READ_KEYS)
    });
    measure(criterion, "uncached-get", UNCACHED_KEYS, &[256], |store, number| {
        get(store, number, UNCACHED_KEYS)
    });
    // Each put finds its previous version in memory.
    measure(criterion, "overwrite", READ_KEYS, &[256], |store, number| {
        put(store, number, READ_KEYS)
    });
    measure(criterion, "txn", 0, &[1, 64, 256], txn);
    measure(criterion, "add", 0, &[256], |store, _| async move {
        store.add("one hot counter!", 1).await.expect("a healthy cluster acknowledges every add");
    });
}

/// Measures `ask` on clusters with `filled` keys.
fn measure<Asked>(
    criterion: &mut Criterion,
    name: &str,
    filled: u64,
    all_tasks: &[usize],
    ask: impl Fn(Store, u64) -> Asked + Copy + Send + 'static,
) where
    Asked: Future<Output = ()> + Send + 'static,
{
    let runtime = Runtime::new().expect("a runtime starts");
    for replicas in [1, 3, 5] {
        let name = format!("{name}/{replicas}-replicas");
        let mut cluster = None;
        let mut group = criterion.benchmark_group(&name);
        group.throughput(Throughput::Elements(1)).sample_size(10);
        group.warm_up_time(Duration::from_secs(1)).measurement_time(Duration::from_secs(4));
        for &tasks in all_tasks {
            let mut totals = BenchTotals::default();
            group.bench_function(BenchmarkId::from_parameter(tasks), |bencher| {
                // Created only if the filter selects it.
                let cluster =
                    cluster.get_or_insert_with(|| runtime.block_on(start(replicas, filled)));
                let stores = cluster.stores();
                bencher.iter_custom(|count| {
                    let before = cluster.logged();
                    let driven = axon_benches::drive(&stores, tasks, count, ask);
                    let elapsed = totals.run(count, || runtime.block_on(driven));
                    let now = cluster.logged();
                    totals.syncs += now.0 - before.0;
                    totals.entries += now.1 - before.1;
                    elapsed
                });
            });
            totals.print(&format!("{name}/{tasks}"));
        }
        group.finish();
        if let Some(cluster) = cluster {
            runtime.block_on(cluster.shutdown());
        }
    }
}

/// Starts a cluster and puts keys, which every replica has afterwards, for local reads.
async fn start(replicas: usize, filled: u64) -> Replicas {
    let cluster = Replicas::start(replicas, &bench::directory(env!("CARGO_TARGET_TMPDIR"))).await;
    let stores = cluster.stores();
    let fill = move |store, number| put(store, number, filled);
    axon_benches::drive(&stores, FILLERS, filled, fill).await;
    let all = stores[0].snapshot().await.expect("it is ready").revision();
    for at in 0..replicas {
        let has_all = async || (cluster.cluster(at).status().ok()?.revision >= all).then_some(());
        until("every replica has every key", has_all).await;
    }
    cluster
}

async fn put(store: Store, number: u64, keys: u64) {
    let put = store.put(key("", number, keys), Bytes::from_static(&VALUE));
    put.await.expect("a healthy cluster acknowledges every put");
}

async fn get(store: Store, number: u64, keys: u64) {
    let got = store.get(key("", number, keys)).await;
    got.expect("a healthy cluster reads").expect("no key was removed");
}

/// One compare and two puts. The transactions use different keys, so that all succeed.
async fn txn(store: Store, number: u64) {
    let put = |half| Op::put(key(half, number, KEYS), Bytes::from_static(&VALUE));
    let txn = store.txn().when([Compare::absent("an absent key")]).then([put("a-"), put("b-")]);
    let done = txn.commit().await.expect("a healthy cluster acknowledges every transaction");
    assert!(done.succeeded);
}

/// Returns the `number`th of so many keys of 16 bytes, scattered by an odd multiplier.
fn key(prefix: &str, number: u64, keys: u64) -> Bytes {
    let (number, width) = (number.wrapping_mul(7_919_999) % keys, 16 - prefix.len());
    Bytes::from(format!("{prefix}{number:0width$}"))
}

criterion_group!(benches, store);
criterion_main!(benches);
