//! A service that follows its configuration: all keys under `config/`, with their current values
//! and later changes.
//!
//! The service starts with the current state, applies every change, and remembers the revision up
//! to which it is complete. If its watch is interrupted, it resumes from there. It reads everything
//! again only if the history no longer reaches back that far.
//!
//! Run it with `cargo run --example config_watch [directory]`.

use axon_core::settings::Change;
use axon_core::testing::TestCluster;
use axon_core::{Cluster, Error, Revision, Store, WatchChange, WatchEvent, Watcher};
use futures_util::StreamExt;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::timeout;

const PREFIX: &str = "config/";
const DEADLINE: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The configuration as known to the service.
struct Settings {
    store: Store,
    values: BTreeMap<String, String>,
    /// `values` contains every change up to this revision; `None` until the initial state is
    /// complete.
    seen: Option<Revision>,
    watcher: Option<Watcher>,
    /// How often everything was read from scratch.
    full_reads: usize,
}

impl Settings {
    fn new(store: Store) -> Self {
        Self { store, values: BTreeMap::new(), seen: None, watcher: None, full_reads: 0 }
    }

    /// Returns the value of `key`, unless the initial state is still incomplete.
    fn get(&self, key: &str) -> Option<&str> {
        match self.seen {
            Some(_) => self.values.get(key).map(String::as_str),
            None => None,
        }
    }

    /// Follows the watch until `key` has `value`. Returns the number of received changes.
    async fn until(&mut self, key: &str, value: &str) -> Result<usize, Error> {
        let mut received = 0;
        while self.get(key) != Some(value) {
            match timeout(DEADLINE, self.receive()).await.expect("the change arrives in time") {
                Ok(changes) => received += changes,
                // The replica has no leader. The next round starts a new watch.
                Err(error) if error.is_retryable() => tokio::time::sleep(RETRY_DELAY).await,
                Err(error) => return Err(error),
            }
        }
        Ok(received)
    }

    /// Applies the next event. Returns the number of its changes.
    async fn receive(&mut self) -> Result<usize, Error> {
        let mut watcher = match self.watcher.take() {
            Some(watcher) => watcher,
            None => self.watch().await?,
        };

        // Without an event, the watcher has ended, and the next call starts a new one.
        let Some(event) = watcher.next().await.transpose()? else { return Ok(0) };
        self.watcher = Some(watcher);
        Ok(self.apply(event))
    }

    /// Resumes after the last known revision, or starts with the current state.
    async fn watch(&mut self) -> Result<Watcher, Error> {
        if let Some(seen) = self.seen {
            let after = self.store.prefix(PREFIX).watch().from(seen.next());
            match after.start().await {
                Err(Error::Compacted { oldest, .. }) => {
                    println!("the history now starts at {oldest}");
                }
                started => return started,
            }
        }

        self.reset();
        self.full_reads += 1;
        self.store.prefix(PREFIX).watch().with_initial_state().start().await
    }

    /// Applies an event; returns the number of changes.
    fn apply(&mut self, event: WatchEvent) -> usize {
        match event {
            WatchEvent::Batch { revision, changes, .. } => {
                // The initial state may have more batches with the same revision. It is only
                // complete with the progress event after them.
                if self.seen.is_some() {
                    self.seen = Some(revision);
                }

                let count = changes.len();
                for change in changes {
                    match change {
                        WatchChange::Put { key_value, .. } => {
                            self.values.insert(text(&key_value.key), text(&key_value.value))
                        }
                        WatchChange::Delete { key, .. } => self.values.remove(&text(&key)),
                    };
                }
                count
            }
            WatchEvent::Progress { revision, .. } => {
                self.seen = Some(revision);
                0
            }
            // Some changes were skipped, possibly deletions, so the known values cannot be kept.
            WatchEvent::Resync { from, to, .. } => {
                println!("missed the revisions {from} to {to}: reading everything again");
                self.reset();
                0
            }
        }
    }

    fn reset(&mut self) {
        self.values.clear();
        self.seen = None;
        self.watcher = None;
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let scratch = tempfile::tempdir()?;
    let path = std::env::args().nth(1).map_or_else(|| scratch.path().join("data"), PathBuf::from);
    let replica = Cluster::open(&path).await?;
    let store = replica.store();
    store.put("config/limit", "100").await?;
    store.put("config/mode", "fast").await?;

    let mut settings = Settings::new(store.clone());
    settings.until("config/limit", "100").await?;
    println!("starts with {:?}", settings.values);
    assert_eq!(settings.values.len(), 2);

    store.put("config/limit", "200").await?;
    assert_eq!(settings.until("config/limit", "200").await?, 1);
    println!("receives the limit {}", settings.values["config/limit"]);

    // The watch is interrupted, and changes continue.
    settings.watcher = None;
    store.delete("config/mode").await?;
    store.put("unrelated", "noise").await?;
    store.put("config/limit", "300").await?;

    let received = settings.until("config/limit", "300").await?;
    println!("resumes: {received} changes later it has {:?}", settings.values);
    assert_eq!((received, settings.values.len()), (2, 1), "exactly the missed changes");

    let Settings { values, seen, .. } = settings;
    replica.shutdown().await?;
    drop((replica, store));

    fall_behind(&path, values, seen).await?;
    Ok(survive_a_partition().await?)
}

/// The same service on a replica that is cut off for so long that its watches end.
async fn survive_a_partition() -> Result<(), Error> {
    let cluster = TestCluster::start().await?;
    cluster.store(0).put("config/limit", "100").await?;
    let mut settings = Settings::new(cluster.store(2));
    settings.until("config/limit", "100").await?;
    let mut other_watcher = cluster.store(2).watch("unrelated").start().await?;

    let partition = async {
        cluster.isolate(2);
        cluster.store(0).put("config/limit", "200").await?;
        while let Some(Ok(_)) = other_watcher.next().await {}
        cluster.heal().await
    };
    tokio::try_join!(settings.until("config/limit", "200"), partition)?;

    println!("was cut off, but has {:?}", settings.values);
    assert_eq!(settings.full_reads, 1);
    Ok(())
}

/// The same service on a store without history: missed changes cannot be delivered later.
async fn fall_behind(
    path: &Path,
    values: BTreeMap<String, String>,
    seen: Option<Revision>,
) -> Result<(), Box<dyn std::error::Error>> {
    let replica = Cluster::open(path).await?;
    replica.change_settings([Change::HistoryAge(Duration::ZERO)]).await?;
    let store = replica.store();
    let mut settings = Settings { values, seen, ..Settings::new(store.clone()) };

    // The service does not read its watch while more changes happen than the store buffers.
    settings.watcher = Some(settings.watch().await?);
    store.put("config/color", "red").await?;
    store.delete("config/limit").await?;
    for _ in 0..10 {
        store.put("config/manual", vec![b' '; 1 << 20]).await?;
    }
    store.delete("config/manual").await?;
    let written = store.put("config/size", "small").await?;
    wait_until_swept(&replica, written.revision).await?;

    settings.until("config/size", "small").await?;
    println!("was too slow, but has {:?}", settings.values);
    assert!(!settings.values.contains_key("config/limit"), "the missed deletion is applied");
    assert_eq!(settings.full_reads, 1);

    // This time the service has no watch at all.
    settings.watcher = None;
    store.delete("config/color").await?;
    let written = store.put("config/size", "large").await?;
    wait_until_swept(&replica, written.revision).await?;

    settings.until("config/size", "large").await?;
    println!("was away for too long, but has {:?}", settings.values);
    assert_eq!((settings.values.len(), settings.full_reads), (1, 2));
    Ok(replica.shutdown().await?)
}

/// Waits until everything up to `revision` is compacted, and its changes are deleted.
async fn wait_until_swept(
    replica: &Cluster,
    revision: Revision,
) -> Result<(), Box<dyn std::error::Error>> {
    let mut ticks = tokio::time::interval(Duration::from_millis(20));
    let swept = async {
        while replica.metrics().swept_revision < revision {
            ticks.tick().await;
        }
    };
    Ok(timeout(DEADLINE, swept).await?)
}
