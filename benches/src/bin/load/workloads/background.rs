//! What a Kubernetes API server does beside its requests: it compacts, and it watches.

use crate::Check;
use crate::client::DEADLINE;
use crate::etcd::EtcdClient;
use crate::grpc::ResponseReceiver;
use crate::work::{PREFIX, PREFIX_END};
use axon_server::etcd::{WatchCreateRequest, WatchResponse};
use axon_testkit::ensure;
use std::time::{Duration, Instant};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// Compacts at intervals, each time to the revision that it saw one interval earlier. Does nothing
/// if the interval is zero.
pub struct Compactor {
    stop: oneshot::Sender<()>,
    task: JoinHandle<Vec<String>>,
}

impl Compactor {
    pub fn start(client: EtcdClient, interval: Duration) -> Self {
        let (stop, mut stopped) = oneshot::channel();
        let task = tokio::spawn(async move {
            let mut failures = Vec::new();
            let mut previous = None;
            while !interval.is_zero() {
                let due = Instant::now() + interval;
                match within_deadline(compact(&client, previous)).await {
                    Ok(revision) => previous = Some(revision),
                    Err(kind) => failures.push(kind),
                }

                tokio::select! {
                    biased;
                    _ = &mut stopped => break,
                    () = tokio::time::sleep_until(due.into()) => {}
                }
            }
            failures
        });
        Self { stop, task }
    }

    /// Waits for a request in flight. Returns the kind of each failure.
    pub async fn stop(self) -> Vec<String> {
        drop(self.stop);
        self.task.await.expect("the compactor does not panic")
    }
}

/// Compacts to the `previous` revision, if there is one. Returns the revision for the next time.
async fn compact(client: &EtcdClient, previous: Option<i64>) -> Check<i64> {
    let current = client.revision().await?;
    if let Some(previous) = previous {
        client.compact(previous).await?;
    }
    Ok(current)
}

/// Consumes the events of all keys, and checks that none is missing.
pub struct BackgroundWatcher {
    client: EtcdClient,
    /// The revision of the last event.
    seen: watch::Receiver<i64>,
    task: JoinHandle<Check>,
}

impl BackgroundWatcher {
    /// Starts to watch, with previous values as Kubernetes does. From now on, each revision must
    /// change exactly one key.
    pub async fn start(client: EtcdClient) -> Check<Self> {
        let revision = client.revision().await?;
        let create = WatchCreateRequest {
            key: PREFIX.into(),
            range_end: PREFIX_END.into(),
            start_revision: revision + 1,
            prev_kv: true,
            ..WatchCreateRequest::default()
        };
        let responses = client.create_watch(create).await?;

        let (progress, seen) = watch::channel(revision);
        let task = tokio::spawn(consume(responses, progress));
        Ok(Self { client, seen, task })
    }

    /// Waits for the event of the latest write, and ends the watch. Returns how long it waited.
    pub async fn catch_up(mut self) -> Check<Duration> {
        let begun = Instant::now();
        let caught_up = within_deadline(async {
            let latest = self.client.revision().await?;
            let has_ended = self.seen.wait_for(|seen| *seen >= latest).await.is_err();
            if has_ended {
                (&mut self.task).await.expect("the watcher does not panic")?;
            }
            Ok(begun.elapsed())
        });
        let outcome = caught_up.await;

        self.task.abort();
        outcome
    }
}

/// Publishes the revision of each event, until the watch fails.
async fn consume(mut responses: ResponseReceiver, progress: watch::Sender<i64>) -> Check {
    let mut seen = *progress.borrow();
    loop {
        let response: WatchResponse = responses.next().await?;
        ensure!(response.compact_revision == 0, "fell behind the compaction");
        ensure!(!response.canceled, "canceled: {}", response.cancel_reason);

        for event in response.events {
            let revision = event.kv.map_or(0, |pair| pair.mod_revision);
            ensure!(revision == seen + 1, "revision {revision} follows {seen}");
            seen = revision;
        }
        progress.send_replace(seen);
    }
}

async fn within_deadline<T>(request: impl Future<Output = Check<T>>) -> Check<T> {
    timeout(DEADLINE, request).await.unwrap_or_else(|_| Err("deadline".into()))
}
