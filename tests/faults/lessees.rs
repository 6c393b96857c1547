//! Clients use leases, locks and elections while processes are killed and paused. No lease ends early or late, and writes
//! under a lock are accepted in the order of the locks' tokens.

use crate::TestRun;
use crate::faults::{ClusterFault, FaultInjector, PROCESS_FAULTS};
use axon_testkit::ensure;
use axon_testkit::harness::cluster::Setup;
use axon_testkit::harness::http::{Answer, Call, HttpPool};
use axon_testkit::harness::{Check, v1};
use axon_testkit::try_until;
use hyper::Method;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

const LESSEES: u64 = 4;
const TTL_SECONDS_MAX: u64 = 5;
const PAUSE_MS_MAX: u64 = 300;
/// A little longer than a lock is waited for.
const WAIT_MAX: Duration = Duration::from_secs(5);
const LOCK_WAIT_SECONDS: u64 = 3;

#[derive(Default)]
struct LeaseStats {
    stop: AtomicBool,
    leases: AtomicU64,
    /// Writes that were accepted under the lock: revision and token.
    accepted: Mutex<BTreeMap<u64, u64>>,
}

pub async fn run(run: &TestRun) -> Check<String> {
    let mut kinds = PROCESS_FAULTS.to_vec();
    kinds.retain(|fault| *fault != ClusterFault::DiskFull);
    run.on(Setup::with_args(&["--request-timeout", "2s"]), async |cluster| {
        let lessees = Lessees::start(&cluster.http, &cluster.addresses(), run.seed);
        let mut faults = FaultInjector::new(kinds, StdRng::seed_from_u64(run.seed));
        let begun = Instant::now();
        while begun.elapsed() < run.time() && !lessees.have_failed() {
            faults.next(cluster).await?;
        }
        cluster.start_all()?;
        cluster.until_ready().await?;
        let held = lessees.end().await?;
        try_until("all leases have ended", Duration::from_secs(TTL_SECONDS_MAX + 3), async || {
            let listed = cluster.http.get_json(cluster.addresses()[0], "/v1/leases").await?;
            Ok((listed["leases"] == json!([])).then_some(()))
        })
        .await?;
        let hashes = cluster.until_equal().await?;
        Ok(format!("{:?}: {held}; {hashes}", faults.count))
    })
    .await
}

/// Running clients.
struct Lessees {
    shared: Arc<LeaseStats>,
    tasks: JoinSet<Check>,
}

impl Lessees {
    fn start(http: &HttpPool, nodes: &[SocketAddr], seed: u64) -> Self {
        let shared = Arc::new(LeaseStats::default());
        let mut tasks = JoinSet::new();
        for number in 0..LESSEES {
            let mut lessee = HttpLeaseClient {
                http: http.clone(),
                nodes: nodes.to_vec(),
                rng: StdRng::seed_from_u64(seed.wrapping_add(1_000 + number)),
                shared: Arc::clone(&shared),
            };
            tasks.spawn(async move {
                for round in 0.. {
                    if lessee.shared.stop.load(Ordering::Relaxed) {
                        break;
                    }
                    if lessee.rng.random() {
                        lessee.hold_lease(&format!("lease/{number}/{round}")).await?;
                    } else {
                        lessee.hold_lock().await?;
                    }
                    lessee.pause(PAUSE_MS_MAX).await;
                }
                Ok(())
            });
        }
        Self { shared, tasks }
    }

    /// Reports whether a client has found a broken promise.
    fn have_failed(&self) -> bool {
        self.tasks.len() < LESSEES as usize
    }

    /// Waits for the clients; returns what they did, or the first broken promise.
    async fn end(mut self) -> Check<String> {
        self.shared.stop.store(true, Ordering::Relaxed);
        while let Some(ended) = self.tasks.join_next().await {
            ended.map_err(|error| format!("a lessee panicked: {error}"))??;
        }
        let accepted = self.shared.accepted.lock().unwrap_or_else(PoisonError::into_inner).len();
        let leases = self.shared.leases.load(Ordering::Relaxed);
        Ok(format!("{leases} leases, none ended early; {accepted} writes under a lock, in order"))
    }
}

struct HttpLeaseClient {
    http: HttpPool,
    nodes: Vec<SocketAddr>,
    rng: StdRng,
    shared: Arc<LeaseStats>,
}

impl HttpLeaseClient {
    async fn pause(&mut self, millis_max: u64) {
        tokio::time::sleep(Duration::from_millis(self.rng.random_range(0..=millis_max))).await;
    }

    /// Sends a request to any node. Returns `None` without a clear answer.
    async fn ask(&mut self, method: Method, path: &str, body: &Value) -> Option<Answer> {
        let node = self.nodes[self.rng.random_range(0..self.nodes.len())];
        let mut call = Call { wait_max: WAIT_MAX, ..Call::new(method, path) };
        if !body.is_null() {
            call = call.header("content-type", "application/json").body(body.to_string());
        }
        let answer = self.http.send(node, call).await.ok()?;
        (!matches!(answer.status, 429 | 500..)).then_some(answer)
    }

    async fn hold_lease(&mut self, key: &str) -> Check {
        let (seconds, begun) = (self.rng.random_range(1..=TTL_SECONDS_MAX), Instant::now());
        let ttl = Duration::from_secs(seconds);
        let granted = self.ask(Method::POST, "/v1/leases", &json!({ "ttl": seconds })).await;
        let Some(granted) = granted else { return Ok(()) };
        let id = granted.try_json()?["id"].as_str().unwrap_or_default().to_owned();
        let put = format!("{}?lease={id}", v1::kv_path(key));
        if !self.ask(Method::PUT, &put, &Value::Null).await.is_some_and(|put| v1::is_done(&put)) {
            return Ok(());
        }
        self.shared.leases.fetch_add(1, Ordering::Relaxed);
        let mut safe_until = begun + ttl;
        for _ in 0..self.rng.random_range(0..10) {
            self.pause(seconds * 750).await;
            let begun = Instant::now();
            let reads = self.rng.random_ratio(1, 3);
            let (method, path) = if reads {
                (Method::GET, v1::kv_path(key))
            } else {
                (Method::POST, format!("/v1/leases/{id}/keepalive"))
            };
            let Some(answer) = self.ask(method, &path, &Value::Null).await else { continue };
            if answer.status == 404 {
                let early = safe_until.saturating_duration_since(Instant::now());
                ensure!(early.is_zero(), "lease {id} of {ttl:?} ended {early:?} early: {path}");
                return Ok(());
            }
            if !reads {
                safe_until = safe_until.max(begun + ttl);
            }
        }
        Ok(())
    }

    async fn hold_lock(&mut self) -> Check {
        let ttl = self.rng.random_range(1..=TTL_SECONDS_MAX);
        let mut wanted = json!({ "ttl": ttl, "wait": LOCK_WAIT_SECONDS });
        // An election of the same name is the same queue.
        let queue = if self.rng.random() {
            "/v1/locks/chaos"
        } else {
            wanted["value"] = "v".into();
            "/v1/elections/chaos"
        };
        let Some(lock) = self.ask(Method::POST, queue, &wanted).await else {
            return Ok(());
        };
        ensure!(lock.status != 400, "{queue}: {}", lock.brief());
        if lock.status != 200 {
            return Ok(());
        }
        let lock = lock.try_json()?;
        let (token, lease) = (lock["token"].as_u64().unwrap_or(0), lock["lease"].as_str());
        let lock_key = format!("chaos/{}", lease.unwrap_or_default());
        let write = json!({
            "compare": [{"key": lock_key, "target": "create_revision", "op": "=", "create_revision": token}],
            "success": [{"put": {"key": "locked", "value": token.to_string()}}],
        });
        // Longer than the lock lasts, sometimes: it is not kept alive.
        for _ in 0..self.rng.random_range(0..8) {
            self.pause(2 * PAUSE_MS_MAX).await;
            let Some(answer) = self.ask(Method::POST, "/v1/txn", &write).await else { continue };
            let answer = answer.try_json()?;
            if answer["succeeded"] == true {
                self.accept(answer["revision"].as_u64().unwrap_or(0), token)?;
            }
        }
        if self.rng.random() {
            let path = format!("{queue}?token={token}");
            self.ask(Method::DELETE, &path, &Value::Null).await;
        }
        Ok(())
    }

    /// Records a write that was accepted, and checks that tokens never decrease.
    fn accept(&self, revision: u64, token: u64) -> Check {
        let mut accepted = self.shared.accepted.lock().unwrap_or_else(PoisonError::into_inner);
        accepted.insert(revision, token);
        let before = accepted.range(..revision).next_back().map_or(0, |(_, token)| *token);
        let after = accepted.range(revision + 1..).next().map_or(u64::MAX, |(_, token)| *token);
        ensure!(
            before <= token && token <= after,
            "token {token} is accepted at revision {revision}, between {before} and {after}"
        );
        Ok(())
    }
}
