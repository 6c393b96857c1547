//! The time from opening the directory of a killed replica to the answer of a linearizable get.
//!
//! * `keys`: keys of 16 B with values of 256 B, all in the last checkpoint.
//! * `entries`: puts that are not in a checkpoint, and replayed from the log.
//!
//! The directory is a copy, made while the replica ran and wrote nothing, as a kill would leave it. Each
//! opening gets its own copy, because it repairs the files. `load scale` measures killed processes with more
//! keys.
//!
//! Data is stored in the build directory or in `AXON_BENCH_DIR`.

use axon_benches::bench;
use axon_core::{Cluster, Store};
use bytes::Bytes;
use criterion::{
    BenchmarkId, Criterion, SamplingMode, Throughput, criterion_group, criterion_main,
};
use std::fs;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};
use tempfile::TempDir;
use tokio::runtime::Runtime;

const OWN: &str = env!("CARGO_TARGET_TMPDIR");
const VALUE: [u8; 256] = [b'v'; 256];
/// Puts in flight while the store is filled.
const FILLERS: usize = 256;
const WAIT_MAX: Duration = Duration::from_mins(1);
/// How often a copy is repeated because a file was renamed meanwhile.
const COPIES: usize = 10;

fn recovery(criterion: &mut Criterion) {
    let runtime = Runtime::new().expect("a runtime starts");
    let mut group = criterion.benchmark_group("recovery");
    group.sample_size(10).sampling_mode(SamplingMode::Flat);
    group.warm_up_time(Duration::from_secs(1)).measurement_time(Duration::from_secs(5));
    for (kind, checkpointed) in [("keys", true), ("entries", false)] {
        for count in [bench::size(10_000, 100), bench::size(100_000, 200)] {
            let mut killed = None;
            group.throughput(Throughput::Elements(count));
            group.bench_function(BenchmarkId::new(kind, count), |bencher| {
                // Created only if the filter selects it.
                let killed =
                    killed.get_or_insert_with(|| runtime.block_on(kill(count, checkpointed)));
                bencher.iter_custom(|times| {
                    let open = || runtime.block_on(open(killed.path(), count));
                    (0..times).map(|_| open()).sum()
                });
            });
        }
    }
    group.finish();
}

/// Returns the directory of a replica that was killed after `count` puts.
async fn kill(count: u64, checkpointed: bool) -> TempDir {
    let data = bench::temporary(OWN);
    let builder = Cluster::builder().data_dir(data.path()).init().configure(|config| {
        // No checkpoint but the explicit one.
        config.checkpoint_interval = Duration::from_hours(24);
        config.memory_bytes = Some(4 << 30);
    });
    let cluster = builder.start().await.expect("a replica opens");
    cluster.wait_ready(WAIT_MAX).await.expect("it becomes ready");
    let put = |store: Store, number: u64| async move {
        let put = store.put(key(number), Bytes::from_static(&VALUE));
        put.await.expect("a healthy replica acknowledges every put");
    };
    axon_benches::drive(&[cluster.store()], FILLERS, count, put).await;
    if checkpointed {
        cluster.checkpoint().await.expect("the disk has space");
    }
    let killed = copied(data.path());
    cluster.shutdown().await.expect("the replica runs");
    killed
}

/// Opens a copy of `killed`; returns the time until it served.
async fn open(killed: &Path, count: u64) -> Duration {
    let data = copied(killed);
    let begun = Instant::now();
    let builder = Cluster::builder().data_dir(data.path());
    let cluster = builder.start().await.expect("the killed replica opens");
    cluster.wait_ready(WAIT_MAX).await.expect("it becomes ready");
    let last = cluster.store().get(key(count - 1)).await.expect("it serves");
    let took = begun.elapsed();
    assert!(last.is_some(), "an acknowledged key is lost");
    cluster.shutdown().await.expect("the replica runs");
    took
}

fn key(number: u64) -> Bytes {
    Bytes::from(format!("{number:016}"))
}

/// Copies a directory. The log renames prepared segments, so a file may disappear meanwhile.
fn copied(from: &Path) -> TempDir {
    for _ in 0..COPIES {
        let to = bench::temporary(OWN);
        match copy(from, to.path()) {
            Ok(()) => return to,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => panic!("a copy of {}: {error}", from.display()),
        }
    }
    panic!("{} keeps changing", from.display());
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            fs::create_dir(&target)?;
            copy(&entry.path(), &target)?;
        } else {
            fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}

criterion_group!(benches, recovery);
criterion_main!(benches);
