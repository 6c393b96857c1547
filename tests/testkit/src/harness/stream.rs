//! A steady stream of puts that continues through failures, and records what was acknowledged.

use super::http::HttpPool;
use super::ledger::PutLedger;
use super::{Check, WAIT_MAX, v1};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// The number of writers. Each has one put in flight at a time.
const WRITERS: usize = 8;
/// The pause of a writer after each put.
const PAUSE: Duration = Duration::from_millis(5);

/// Writers that spread their puts over all nodes.
pub struct PutStream {
    writers: JoinSet<Check<PutLedger>>,
    stop: Arc<AtomicBool>,
    /// The latest start of a put that was acknowledged.
    latest: watch::Receiver<Option<Instant>>,
}

impl PutStream {
    /// Starts to put keys that begin with `prefix`.
    pub fn start(http: &HttpPool, nodes: &[SocketAddr], prefix: &'static str) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let (sender, latest) = watch::channel(None);

        let mut writers = JoinSet::new();
        for writer in 0..WRITERS {
            let http = http.clone();
            let nodes = nodes.to_vec();
            let stop = Arc::clone(&stop);
            let sender = sender.clone();
            writers.spawn(async move {
                let mut ledger = PutLedger::default();
                for number in 0_usize.. {
                    if stop.load(Ordering::Relaxed) {
                        break;
                    }

                    let key = format!("{prefix}/{writer}/{number:06}");
                    let begun = Instant::now();
                    if put(&http, nodes[number % nodes.len()], key, &mut ledger).await? {
                        sender.send_modify(|latest| *latest = (*latest).max(Some(begun)));
                    }
                    tokio::time::sleep(PAUSE).await;
                }
                Ok(ledger)
            });
        }
        Self { writers, stop, latest }
    }

    /// Waits until a put that began after `moment` is acknowledged, and returns the time since
    /// `moment`.
    pub async fn acknowledged_after(&self, moment: Instant) -> Check<Duration> {
        let mut latest = self.latest.clone();
        let later = latest.wait_for(|begun| begun.is_some_and(|begun| begun > moment));
        match tokio::time::timeout(WAIT_MAX, later).await {
            Ok(Ok(_)) => Ok(moment.elapsed()),
            Ok(Err(_)) => Err("every writer has stopped".into()),
            Err(_) => Err(format!("no put was acknowledged for {} s", WAIT_MAX.as_secs())),
        }
    }

    /// Stops the writers and adds their puts to `ledger`.
    pub async fn end(mut self, ledger: &mut PutLedger) -> Check {
        self.stop.store(true, Ordering::Relaxed);
        while let Some(ended) = self.writers.join_next().await {
            ledger.merge(ended.map_err(|error| format!("a writer panicked: {error}"))??);
        }
        Ok(())
    }
}

/// Sends a put, and returns whether it was acknowledged. A rejection is not an error.
///
/// A put with the outcome `not_applied` is not entered in the ledger, so the ledger's check fails
/// if the key appears all the same.
async fn put(
    http: &HttpPool,
    node: SocketAddr,
    key: String,
    ledger: &mut PutLedger,
) -> Check<bool> {
    let value = format!("value of {key}");
    match http.send(node, v1::put(&key, value.clone())).await {
        Ok(answer) if v1::is_done(&answer) => {
            ledger.acknowledge(key, value);
            return Ok(true);
        }
        Ok(answer) if answer.try_json()?["outcome"] == "not_applied" => {}
        Ok(_) | Err(_) => ledger.add_unknown(key, value),
    }
    Ok(false)
}
