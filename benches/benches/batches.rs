//! `put_many` of 200,000 typed values of 100 B into an empty durable replica, and `get_many` of 500 of
//! them: in the replica's process, and through a client on the loopback interface.
//!
//! Data is stored in the build directory or in `AXON_BENCH_DIR`.

use axon_benches::bench;
use axon_core::{Cluster, Store, Typed};
use axon_server::{Options, Server};
use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use std::time::{Duration, Instant};
use tempfile::TempDir;
use tokio::runtime::Runtime;

const KEYS_READ: u64 = 500;

/// A replica with its API, and the values as one of its stores sees them.
struct Fixture {
    server: Server,
    values: Typed<String, u64>,
    _data: TempDir,
}

fn keys() -> u64 {
    bench::size(200_000, 2_000)
}

impl Fixture {
    async fn start(is_remote: bool) -> Self {
        let data = bench::temporary(env!("CARGO_TARGET_TMPDIR"));
        let builder = Cluster::builder().data_dir(data.path()).init();
        let starting = axon_server::start(builder, "127.0.0.1:0", Options::default());
        let server = starting.await.expect("a replica starts");

        let store = if is_remote {
            Store::connect([server.local_address().to_string()]).await.expect("it listens")
        } else {
            server.replica().store()
        };
        Self { server, values: store.typed("values/").keys(), _data: data }
    }

    /// Returns how long the load has taken.
    async fn load(&self) -> Duration {
        let begun = Instant::now();
        let items = (0..keys()).map(|key| (key, format!("{key:098}")));
        self.values.put_many(items).await.expect("a healthy replica takes every batch");
        begun.elapsed()
    }

    async fn stop(self) {
        drop(self.values);
        self.server.shutdown().await.expect("the replica runs");
    }
}

fn batches(criterion: &mut Criterion) {
    if !bench::is_chosen("batches") {
        return;
    }

    let runtime = Runtime::new().expect("a runtime starts");
    for (name, is_remote) in [("embedded", false), ("remote", true)] {
        let mut group = criterion.benchmark_group(format!("batches/{name}"));
        group.throughput(Throughput::Elements(keys())).sample_size(10);
        group.bench_function("put_many", |bencher| {
            let load_once = async || {
                let fixture = Fixture::start(is_remote).await;
                let time = fixture.load().await;
                fixture.stop().await;
                time
            };
            bencher.iter_custom(|loads| (0..loads).map(|_| runtime.block_on(load_once())).sum());
        });

        let fixture = runtime.block_on(Fixture::start(is_remote));
        runtime.block_on(fixture.load());
        let mut scattered = (1_u64..).map(|number| number.wrapping_mul(7_919_999) % keys());
        group.throughput(Throughput::Elements(KEYS_READ));
        group.bench_function("get_many", |bencher| {
            bencher.iter(|| {
                let keys = scattered.by_ref().take(KEYS_READ as usize);
                runtime.block_on(fixture.values.get_many(keys)).expect("the replica runs")
            });
        });
        group.finish();
        runtime.block_on(fixture.stop());
    }
}

criterion_group!(benches, batches);
criterion_main!(benches);
