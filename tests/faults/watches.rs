//! A watcher that reconnects with `Last-Event-ID` receives every change once and in order, while the leader
//! and the watcher's own node are killed and restarted.

use crate::TestRun;
use axon_testkit::ensure;
use axon_testkit::harness::cluster::{Cluster, Setup};
use axon_testkit::harness::http::{Call, HttpPool, OpenError, SseEvent, SseStream};
use axon_testkit::harness::{Check, WAIT_MAX, v1};
use axon_testkit::try_until;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rustix::process::Signal;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Changes of keys; a quarter of them before each of three faults.
const CHANGES: u64 = 10_000;
const WRITERS: u64 = 4;
const KEYS: usize = 200;
/// A writer's pause, so that the writes last longer than the faults.
const PAUSE: Duration = Duration::from_millis(2);
/// Keys of a transaction, at most.
const TXN_KEYS_MAX: usize = 5;

/// The keys changed by a revision, with their values; none if deleted.
type Changes = BTreeMap<String, Option<String>>;

pub async fn run(run: &TestRun) -> Check<String> {
    run.on(Setup::default(), async |cluster| {
        let nodes = cluster.addresses();
        let follower = (cluster.until_leader().await? + 1) % nodes.len();
        let node = Arc::new(AtomicUsize::new(follower));
        let (end, ends) = watch::channel(None);
        let watcher =
            PrefixWatcher { http: cluster.http.clone(), nodes: nodes.clone(), node: Arc::clone(&node) };
        let watching = tokio::spawn(watcher.run(ends));
        let writers = Writers::start(&cluster.http, &nodes, run.seed);
        let faults = disturb(cluster, &writers, &node).await;
        let written = writers.end().await;
        faults?;
        let written = written?;
        end.send_replace(written.last_key_value().map(|(revision, _)| *revision));
        let received = tokio::time::timeout(WAIT_MAX, watching).await;
        let received = received.map_err(|_| "the last change did not arrive within a minute")?;
        let (received, connections) =
            received.map_err(|error| format!("the watcher panicked: {error}"))??;
        compare(&written, &received)?;
        let changes: usize = written.values().map(BTreeMap::len).sum();
        let (revisions, hashes) = (written.len(), cluster.until_equal().await?);
        Ok(format!(
            "{changes} changes in {revisions} revisions received once and in order, over {connections} connections; \
             {hashes}"
        ))
    })
    .await
}

/// Kills the leader, kills the watcher's node, then restarts the watcher's node in order.
async fn disturb(cluster: &mut Cluster, writers: &Writers, watched: &AtomicUsize) -> Check {
    for (quarter, signal) in [(1, Signal::KILL), (2, Signal::KILL), (3, Signal::TERM)] {
        writers.until_written(CHANGES / 4 * quarter).await?;
        let leader = cluster.until_leader().await?;
        let own = watched.load(Ordering::Relaxed) % cluster.nodes.len();
        let node = if quarter == 1 { leader } else { own };
        cluster.nodes[node].end(signal).await?;
        cluster.start_node(node)?;
        cluster.until_ready().await?;
    }
    writers.until_written(CHANGES).await
}

fn compare(written: &BTreeMap<u64, Changes>, received: &BTreeMap<u64, Changes>) -> Check {
    for (revision, changes) in written {
        let found = received.get(revision);
        ensure!(found == Some(changes), "revision {revision} is {changes:?}, received {found:?}");
    }
    let unknown = received.keys().find(|revision| !written.contains_key(revision));
    ensure!(unknown.is_none(), "revision {unknown:?} was received and never written");
    Ok(())
}

/// Watches a prefix, and reconnects to the next node whenever its stream ends.
struct PrefixWatcher {
    http: HttpPool,
    nodes: Vec<SocketAddr>,
    /// The node it is connected to, modulo their number.
    node: Arc<AtomicUsize>,
}

impl PrefixWatcher {
    /// Returns the changes up to the revision in `end`, and the number of connections.
    async fn run(
        self,
        end: watch::Receiver<Option<u64>>,
    ) -> Check<(BTreeMap<u64, Changes>, usize)> {
        let (mut received, mut last, mut opened) = (BTreeMap::new(), None, 0);
        let (mut latest, mut reason) = (Instant::now(), String::new());
        while latest.elapsed() < WAIT_MAX {
            let node = self.nodes[self.node.load(Ordering::Relaxed) % self.nodes.len()];
            match SseStream::open(&self.http, node, "/v1/watch?prefix=w/&from=1", last).await {
                Ok(mut events) => {
                    opened += 1;
                    while let Ok(Some(event)) = events.try_event().await {
                        // An unavailable node answers each attempt with an error event.
                        if event.name == "error" {
                            reason = event.data.to_string();
                        } else {
                            latest = Instant::now();
                        }
                        take(event, &mut last, &mut received)?;
                        if end.borrow().is_some_and(|end| last >= Some(end)) {
                            return Ok((received, opened));
                        }
                    }
                }
                Err(OpenError::Rejected(status, code)) if !status.is_server_error() => {
                    return Err(format!("reconnecting after {last:?}: {status} {code}"));
                }
                Err(OpenError::Rejected(status, code)) => reason = format!("{status} {code}"),
                Err(OpenError::NoAnswer(error)) => reason = error.reason,
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
            self.node.fetch_add(1, Ordering::Relaxed);
        }
        Err(format!("no event for {} s after {last:?}; {reason}", WAIT_MAX.as_secs()))
    }
}

/// Adds an event to what was received. Revisions must increase; a progress event may repeat the last one.
fn take(event: SseEvent, last: &mut Option<u64>, received: &mut BTreeMap<u64, Changes>) -> Check {
    let SseEvent { name, id, data } = event;
    match name.as_str() {
        "change" => {
            let revision = id.ok_or("a change without an id")?;
            ensure!(Some(revision) > *last, "revision {revision} was received after {last:?}");
            ensure!(data["revision"] == revision, "the event {revision} holds {data}");
            received.insert(revision, changes_of(&data)?);
            *last = Some(revision);
        }
        "progress" => {
            ensure!(id >= *last, "progress {id:?} was received after {last:?}");
            *last = id;
        }
        // A server that stops sends an error before it ends the stream.
        "error" => {}
        other => return Err(format!("an unexpected {other} event: {data}")),
    }
    Ok(())
}

fn changes_of(data: &Value) -> Check<Changes> {
    let list = data["changes"].as_array().ok_or("a change event without changes")?;
    let mut changes = Changes::new();
    for change in list {
        let key = change["key"].as_str().ok_or("a change without a key")?.to_owned();
        let value = match change["type"].as_str() {
            Some("put") => {
                Some(change["value"].as_str().ok_or("a put without a value")?.to_owned())
            }
            Some("delete") => None,
            _ => return Err(format!("an unknown change: {change}")),
        };
        ensure!(change["mod_revision"] == data["revision"], "{change} in an event of {data}");
        ensure!(changes.insert(key, value).is_none(), "a key twice in one event: {data}");
    }
    Ok(changes)
}

/// Writers that repeat each write until it is acknowledged, and record which revision changed what.
struct Writers {
    tasks: JoinSet<Check<BTreeMap<u64, Changes>>>,
    stop: Arc<AtomicBool>,
    changes: Arc<AtomicU64>,
}

impl Writers {
    fn start(http: &HttpPool, nodes: &[SocketAddr], seed: u64) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let changes = Arc::new(AtomicU64::new(0));
        let mut tasks = JoinSet::new();
        for writer in 0..WRITERS {
            let (http, nodes) = (http.clone(), nodes.to_vec());
            let (stop, changes) = (Arc::clone(&stop), Arc::clone(&changes));
            let mut rng = StdRng::seed_from_u64(seed.wrapping_add(writer));
            tasks.spawn(async move {
                let mut written = BTreeMap::new();
                for number in 0_usize.. {
                    if stop.load(Ordering::Relaxed) {
                        break;
                    }
                    let name = format!("{writer}-{number}");
                    let (write, requested) = random_write(&mut rng, &name);
                    let answer = http.retry(&nodes, number, &write, &name).await?;
                    let applied = applied(&answer.try_json()?, requested)?;
                    if !applied.is_empty() {
                        changes.fetch_add(applied.len() as u64, Ordering::Relaxed);
                        let revision = v1::revision(&answer)?;
                        let twice = written.insert(revision, applied).is_some();
                        ensure!(!twice, "two writes were answered with revision {revision}");
                    }
                    tokio::time::sleep(PAUSE).await;
                }
                Ok(written)
            });
        }
        Self { tasks, stop, changes }
    }

    async fn until_written(&self, changes: u64) -> Check {
        try_until(&format!("{changes} changes are written"), WAIT_MAX, async || {
            Ok((self.changes.load(Ordering::Relaxed) >= changes).then_some(()))
        })
        .await
    }

    /// Stops the writers and returns their changes.
    async fn end(mut self) -> Check<BTreeMap<u64, Changes>> {
        self.stop.store(true, Ordering::Relaxed);
        let mut written = BTreeMap::new();
        while let Some(ended) = self.tasks.join_next().await {
            let ended = ended.map_err(|error| format!("a writer panicked: {error}"))??;
            for (revision, changes) in ended {
                let twice = written.insert(revision, changes).is_some();
                ensure!(!twice, "two writers were answered with revision {revision}");
            }
        }
        Ok(written)
    }
}

/// Returns a put, a delete, or a transaction of several keys, with the changes it requests in their order.
fn random_write(rng: &mut StdRng, name: &str) -> (Call, Vec<(String, Option<String>)>) {
    let keys = match rng.random_range(0..4) {
        0 => rng.random_range(2..=TXN_KEYS_MAX),
        _ => 1,
    };
    let mut chosen = BTreeSet::new();
    while chosen.len() < keys {
        chosen.insert(format!("w/{:03}", rng.random_range(0..KEYS)));
    }
    let requested: Vec<_> = chosen
        .into_iter()
        .map(|key| {
            let value = (rng.random_range(0..6) > 0).then(|| format!("{name} of {key}"));
            (key, value)
        })
        .collect();
    let call = match &requested[..] {
        [(key, Some(value))] => v1::put(key, value.clone()),
        [(key, None)] => v1::delete(key),
        several => {
            let operation = |(key, value): &(String, Option<String>)| match value {
                Some(value) => json!({"put": {"key": key, "value": value}}),
                None => json!({"delete": {"key": key}}),
            };
            v1::txn(&json!({"success": several.iter().map(operation).collect::<Vec<_>>()}))
        }
    };
    (call, requested)
}

/// Returns the requested changes that were applied: all but deletes of absent keys.
fn applied(answer: &Value, requested: Vec<(String, Option<String>)>) -> Check<Changes> {
    let single = requested.len() == 1;
    let mut applied = Changes::new();
    for (index, (key, value)) in requested.into_iter().enumerate() {
        let deleted = if single { answer } else { &answer["results"][index]["delete"] };
        let deleted = deleted["deleted"].as_u64();
        ensure!(value.is_some() || deleted.is_some(), "a delete was answered with {answer}");
        if value.is_some() || deleted == Some(1) {
            applied.insert(key, value);
        }
    }
    Ok(applied)
}
