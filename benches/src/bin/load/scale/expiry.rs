//! A million keys with a time to live on three nodes, compared with the same keys without one. In
//! the end they all expire together, while another client keeps writing.

use super::ScaleArgs;
use crate::Check;
use crate::report::{Figures, Results};
use axon_core::{Error, Expiry, Store};
use axon_testkit::harness::binary;
use axon_testkit::harness::cluster::{Cluster, Setup};
use axon_testkit::harness::proc::memory_mib;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::time::{sleep, sleep_until};

const KEYS: u32 = 1_000_000;
/// Keys that are put at the same time.
const PUTS: usize = 256;
/// Longer than a node waits with a checkpoint.
const SETTLE: Duration = Duration::from_secs(7);

pub async fn measure(args: &ScaleArgs, directory: &Path, results: &mut Results) -> Check {
    let server = binary(None, "axon-server")?;
    let begun = Instant::now();
    let cluster = Cluster::start(&server, directory, &Setup::default()).await?;
    let figures = fill(&cluster, || Expiry::Never, args.seconds).await?;
    results.add("expiry", &KEYS, "permanent keys", figures);
    drop(cluster);

    let deadline = Instant::now() + 2 * begun.elapsed();
    let cluster = Cluster::start(&server, directory, &Setup::default()).await?;
    let expiry = || Expiry::after(deadline - Instant::now());
    results.add("expiry", &KEYS, "keys with a TTL", fill(&cluster, expiry, args.seconds).await?);

    sleep_until(deadline.into()).await;
    let figures = put_during_expiry(&cluster).await.map_err(|error| error.to_string())?;
    results.add("expiry: all keys together", &KEYS, "put, 1 client", figures);
    Ok(())
}

async fn connect(cluster: &Cluster) -> Result<Store, Error> {
    Store::connect(cluster.addresses().iter().map(ToString::to_string)).await
}

/// Puts the keys, and then observes the idle leader for `rest`.
async fn fill(cluster: &Cluster, expiry: impl Fn() -> Expiry, rest: Duration) -> Check<Figures> {
    let store = connect(cluster).await.map_err(|error| error.to_string())?;
    let put = async |number| {
        store.put(format!("session/{number:07}"), vec![b'v'; 64]).expiry(expiry()).await.map(drop)
    };

    let begun = Instant::now();
    let filled = stream::iter(0..KEYS).map(Ok).try_for_each_concurrent(PUTS, put).await;
    filled.map_err(|error| error.to_string())?;
    let rate = f64::from(KEYS) / begun.elapsed().as_secs_f64();

    sleep(SETTLE).await;
    let leader = &cluster.nodes[cluster.until_leader().await?];
    let last_index = async || -> Check<f64> {
        let status = cluster.http.get(leader.address(), "/v1/status").await?.json();
        Ok(status["last_log_index"].as_f64().ok_or("the status has no log index")?)
    };
    let before = last_index().await?;
    sleep(rest).await;

    Ok(vec![
        ("puts/s".into(), rate),
        ("log entries at rest".into(), last_index().await? - before),
        ("leader MiB".into(), memory_mib(leader.pid().ok_or("the leader has exited")?)?),
    ])
}

/// Writes until the expiry of keys makes no more revisions. Fails if any write does.
async fn put_during_expiry(cluster: &Cluster) -> Result<Figures, Error> {
    let store = connect(cluster).await?;
    let begun = Instant::now();
    let mut slowest = Duration::ZERO;
    let mut revision = store.snapshot().await?.revision();
    let mut expired_at = begun;

    while expired_at.elapsed() < SETTLE {
        let sent = Instant::now();
        let written = store.put("other", "v").await?;
        slowest = slowest.max(sent.elapsed());

        if written.revision > revision.next() {
            expired_at = Instant::now();
        }
        revision = written.revision;
    }

    Ok(vec![
        ("seconds".into(), (expired_at - begun).as_secs_f64()),
        ("slowest put ms".into(), slowest.as_secs_f64() * 1e3),
        ("keys left".into(), store.prefix("session/").count().await?.count as f64),
    ])
}
