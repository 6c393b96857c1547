//! More watchers on three embedded replicas: their cost for puts, and the time until all are notified.
//!
//! First each watches its own key while 64 clients put; then all watch the same key, which is put repeatedly.
//! No watch may end, and each watcher must receive each put of the common key once.

use super::{KEYS, ScaleArgs, VALUE_BYTES, measure_all};
use crate::Check;
use crate::report::{Results, median};
use crate::system::{ClientApi, System};
use crate::work::{BenchOp, RequestSettings};
use axon_benches::Replicas;
use axon_core::{Store, WatchEvent};
use axon_testkit::ensure;
use futures_util::StreamExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

/// Puts of the common key, one at a time.
const PUTS: usize = 50;

/// How long a notification may take.
const WAIT_MAX: Duration = Duration::from_mins(1);

pub async fn measure(args: &ScaleArgs, directory: &Path, results: &mut Results) -> Check {
    for count in [0, 1, 10, 100, 1_000, 10_000_u32] {
        // At least as many keys as watchers.
        let work = RequestSettings::new(KEYS.max(count.into()), VALUE_BYTES, 0);
        let replicas = Replicas::start(3, directory).await;
        let stores = replicas.stores();
        let system = System::new(ClientApi::Embedded(replicas));

        let own =
            Watchers::start(&stores, count, |watcher| RequestSettings::key(watcher.into())).await?;
        let begun = Instant::now();
        let loads = [("put, 64 clients", BenchOp::Put, 64)];
        for (load, mut figures) in measure_all(&system, &work, &loads, args.seconds).await? {
            let events = own.events.available_permits() as f64 / begun.elapsed().as_secs_f64();
            figures.push(("events/s".into(), events));
            results.add("watchers", &count, &load, figures);
        }
        own.end()?;

        let common = RequestSettings::key(work.keys);
        let all = Watchers::start(&stores, count, |_| common.clone()).await?;
        let mut latencies = Vec::new();
        for number in 1..=PUTS {
            let begun = Instant::now();
            let put = stores[0].put(common.clone(), number.to_string());
            put.await.map_err(|error| format!("a put: {error}"))?;
            let notified = tokio::time::timeout(WAIT_MAX, all.events.acquire_many(count)).await;
            let notified = notified.map_err(|_| "not every watcher was notified")?;
            notified.expect("the semaphore is never closed").forget();
            latencies.push(begun.elapsed().as_secs_f64() * 1e3);
        }
        ensure!(all.events.available_permits() == 0, "a watcher received a put twice");
        all.end()?;
        let slowest = latencies.iter().copied().fold(0.0, f64::max);
        let typical = median(latencies).unwrap_or_default();
        let figures = vec![("put p50 ms".to_owned(), typical), ("put max ms".into(), slowest)];
        results.add("watchers", &count, "one key: all notified", figures);
        system.stop().await;
    }
    Ok(())
}

/// Running watchers.
struct Watchers {
    /// Has a permit for each event.
    events: Arc<Semaphore>,
    /// Each ends only with an error.
    tasks: JoinSet<String>,
}

impl Watchers {
    /// Starts `count` watchers, spread over `stores`, of the keys that `key` returns.
    async fn start(stores: &[Store], count: u32, key: impl Fn(u32) -> String) -> Check<Self> {
        let events = Arc::new(Semaphore::new(0));
        let mut tasks = JoinSet::new();
        for watcher in 0..count {
            let watch = stores[watcher as usize % stores.len()].watch(key(watcher)).start();
            let mut watch = watch.await.map_err(|error| format!("no watch: {error}"))?;
            let events = Arc::clone(&events);
            tasks.spawn(async move {
                loop {
                    match watch.next().await {
                        Some(Ok(WatchEvent::Batch { .. })) => events.add_permits(1),
                        Some(Ok(WatchEvent::Progress { .. })) => {}
                        other => return format!("a watcher received {other:?}"),
                    }
                }
            });
        }
        Ok(Self { events, tasks })
    }

    /// Stops the watchers; returns the error of one that has ended.
    fn end(mut self) -> Check {
        let Some(ended) = self.tasks.try_join_next() else { return Ok(()) };
        Err(ended.unwrap_or_else(|error| format!("a watcher: {error}")))
    }
}
