//! Clients that put, compare and swap, delete and read during faults, and record a history for the checker.
//!
//! Every attempt is recorded before it is sent, and completed with its answer. Each acknowledged write is
//! read immediately through another node, so that stale reads and lost writes show up.

use axon_core::Revision;
use axon_testkit::harness::http::{Answer as Response, Call, HttpPool};
use axon_testkit::harness::{Check, v1};
use axon_testkit::history::{
    ClientAction, ClientOutcome, ClientResponse, FoundKey, History, KeyCondition, KnownFields, OpId,
};
use bytes::Bytes;
use hyper::Method;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

const CLIENTS: u64 = 6;
/// Few, so that clients conflict.
const KEYS: u8 = 8;
/// A little longer than a server lets a call wait.
const WAIT_MAX: Duration = Duration::from_secs(4);
/// The longest pause between two operations, and the pause after one without an answer.
const PAUSE_MS_MAX: u64 = 12;
const NO_ANSWER_PAUSE: Duration = Duration::from_millis(50);
/// How often a put is sent with one idempotency key, at most.
const ATTEMPTS_MAX: usize = 4;

/// The common history of all clients.
struct SharedHistory {
    history: Mutex<History>,
    begun: Instant,
}

impl SharedHistory {
    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now(&self) -> u64 {
        self.begun.elapsed().as_micros() as u64
    }

    fn begin(&self, client: u64, id: Option<&str>, action: ClientAction) -> OpId {
        let mut history = self.history();
        let now = self.now();
        match id {
            Some(id) => history.begin_once(client, id, now, action),
            None => history.begin(client, now, action),
        }
    }

    fn end(&self, operation: OpId, outcome: ClientOutcome) {
        let mut history = self.history();
        let now = self.now();
        history.end(operation, now, outcome);
    }
}

/// Running clients.
pub struct Clients {
    record: Arc<SharedHistory>,
    stop: Arc<AtomicBool>,
    tasks: JoinSet<Check>,
    http: HttpPool,
    nodes: Vec<SocketAddr>,
}

impl Clients {
    pub fn start(http: &HttpPool, nodes: Vec<SocketAddr>, seed: u64) -> Self {
        let record = Arc::new(SharedHistory { history: Mutex::default(), begun: Instant::now() });
        let stop = Arc::new(AtomicBool::new(false));
        let mut tasks = JoinSet::new();
        for number in 0..CLIENTS {
            let mut client = RecordingClient {
                number,
                http: http.clone(),
                nodes: nodes.clone(),
                record: Arc::clone(&record),
                rng: StdRng::seed_from_u64(seed.wrapping_add(number)),
                values: 0,
            };
            let stop = Arc::clone(&stop);
            tasks.spawn(async move {
                while !stop.load(Ordering::Relaxed) {
                    client.operate().await?;
                }
                Ok(())
            });
        }
        Self { record, stop, tasks, http: http.clone(), nodes }
    }

    /// Reports whether a client has received an answer that is never allowed.
    pub fn have_failed(&self) -> bool {
        self.tasks.len() < CLIENTS as usize
    }

    /// Waits for the clients, reads every key through every node, and returns the history.
    pub async fn end(mut self) -> Check<History> {
        self.stop.store(true, Ordering::Relaxed);
        while let Some(ended) = self.tasks.join_next().await {
            ended.map_err(|error| format!("a client panicked: {error}"))??;
        }
        let mut last = RecordingClient {
            number: CLIENTS,
            http: self.http.clone(),
            nodes: self.nodes.clone(),
            record: Arc::clone(&self.record),
            rng: StdRng::seed_from_u64(0),
            values: 0,
        };
        for key in 0..KEYS {
            for node in 0..self.nodes.len() {
                let read = last.get(&name(key), node).await?;
                if !matches!(read, ClientOutcome::Ok(_)) {
                    return Err(format!("node{} does not answer a read at the end", node + 1));
                }
            }
        }
        Ok(self.record.history().clone())
    }
}

fn name(key: u8) -> String {
    format!("chaos/{key}")
}

struct RecordingClient {
    number: u64,
    http: HttpPool,
    nodes: Vec<SocketAddr>,
    record: Arc<SharedHistory>,
    rng: StdRng,
    values: u64,
}

impl RecordingClient {
    /// Does one random operation, then reads what it wrote.
    async fn operate(&mut self) -> Check {
        let key = name(self.rng.random_range(0..KEYS));
        let node = self.rng.random_range(0..self.nodes.len());
        let acknowledged = match self.rng.random_range(0..100) {
            0..35 => self.put(&key, node).await?,
            35..55 => self.put_with_key(&key, node).await?,
            55..65 => self.delete(&key, node).await?,
            65..85 => self.swap(&key, node).await?,
            _ => {
                self.get(&key, node).await?;
                false
            }
        };
        if acknowledged {
            let another = (node + self.rng.random_range(1..self.nodes.len())) % self.nodes.len();
            self.get(&key, another).await?;
        }
        let pause = self.rng.random_range(0..PAUSE_MS_MAX);
        tokio::time::sleep(Duration::from_millis(pause)).await;
        Ok(())
    }

    fn value(&mut self) -> String {
        self.values += 1;
        format!("{}-{}", self.number, self.values)
    }

    async fn put(&mut self, key: &str, node: usize) -> Check<bool> {
        let value = self.value();
        let action = ClientAction::Put { key: bytes(key), value: bytes(&value) };
        self.write(node, v1::put(key, value), None, action).await
    }

    /// Puts with one idempotency key until the put is acknowledged, at most [`ATTEMPTS_MAX`] times.
    async fn put_with_key(&mut self, key: &str, node: usize) -> Check<bool> {
        let value = self.value();
        // Earlier clients of the same cluster have used the same values.
        let id = format!("once-{value}-{:x}", rand::random::<u64>());
        for attempt in 0..ATTEMPTS_MAX {
            let action = ClientAction::Put { key: bytes(key), value: bytes(&value) };
            let call = v1::put(key, value.clone()).header("idempotency-key", id.as_str());
            let node = (node + attempt) % self.nodes.len();
            if self.write(node, call, Some(&id), action).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn delete(&mut self, key: &str, node: usize) -> Check<bool> {
        self.write(node, v1::delete(key), None, ClientAction::Delete { key: bytes(key) }).await
    }

    /// Reads a key and replaces the version that was read.
    async fn swap(&mut self, key: &str, node: usize) -> Check<bool> {
        let ClientOutcome::Ok(ClientResponse::Got(found)) = self.get(key, node).await? else {
            return Ok(false);
        };
        let value = self.value();
        let call = v1::put(key, value.clone());
        let (when, call) = match found {
            FoundKey::Present(KnownFields { mod_revision: Some(revision), .. }) => (
                KeyCondition::mod_revision(bytes(key), revision),
                call.header("if-match", format!("\"{revision}\"")),
            ),
            _ => (KeyCondition::absent(bytes(key)), call.header("if-none-match", "*")),
        };
        let another = self.rng.random_range(0..self.nodes.len());
        self.write(another, call, None, ClientAction::PutIf { when, value: bytes(&value) }).await
    }

    /// Sends a write; reports whether it was acknowledged.
    async fn write(
        &mut self,
        node: usize,
        call: Call,
        id: Option<&str>,
        action: ClientAction,
    ) -> Check<bool> {
        let begun = self.record.begin(self.number, id, action);
        let (outcome, pause) = match self.http.send(self.nodes[node], with_patience(call)).await {
            Ok(answer) => (write_outcome(&answer)?, Duration::ZERO),
            Err(error) if error.sent => (ClientOutcome::Unknown, NO_ANSWER_PAUSE),
            Err(_) => (ClientOutcome::Failed, NO_ANSWER_PAUSE),
        };
        let acknowledged = matches!(outcome, ClientOutcome::Ok(ClientResponse::Done { .. }));
        // An operation with an unknown outcome has no end.
        if outcome != ClientOutcome::Unknown {
            self.record.end(begun, outcome);
        }
        tokio::time::sleep(pause).await;
        Ok(acknowledged)
    }

    /// A linearizable read.
    async fn get(&mut self, key: &str, node: usize) -> Check<ClientOutcome> {
        let begun = self.record.begin(self.number, None, ClientAction::Get { key: bytes(key) });
        let call = Call::new(Method::GET, v1::kv_path(key));
        let outcome =
            if let Ok(answer) = self.http.send(self.nodes[node], with_patience(call)).await {
                read_outcome(&answer)?
            } else {
                tokio::time::sleep(NO_ANSWER_PAUSE).await;
                ClientOutcome::Failed
            };
        self.record.end(begun, outcome.clone());
        Ok(outcome)
    }
}

fn with_patience(call: Call) -> Call {
    Call { wait_max: WAIT_MAX, ..call }
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

/// Returns the outcome of a write.
fn write_outcome(answer: &Response) -> Check<ClientOutcome> {
    let body = answer.try_json()?;
    match answer.status {
        200 | 201 => {
            let found = |found: bool| {
                if found { FoundKey::Present(KnownFields::default()) } else { FoundKey::Absent }
            };
            let before = match body.get("deleted") {
                Some(deleted) => found(*deleted == 1),
                None => match body["previous_revision"].as_u64() {
                    Some(previous) => FoundKey::Present(KnownFields {
                        mod_revision: Some(Revision(previous)),
                        ..KnownFields::default()
                    }),
                    None => FoundKey::Absent,
                },
            };
            let revision = Some(Revision(v1::revision(answer)?));
            Ok(ClientOutcome::Ok(ClientResponse::Done { revision, before }))
        }
        412 => {
            let current = body["details"]["current_revision"].as_u64();
            let found = current.map_or(FoundKey::Absent, |revision| {
                FoundKey::Present(KnownFields {
                    mod_revision: Some(Revision(revision)),
                    ..KnownFields::default()
                })
            });
            Ok(ClientOutcome::Ok(ClientResponse::Conflict { revision: None, found }))
        }
        429 | 503 | 504 | 507 => match body["outcome"].as_str() {
            Some("not_applied") => Ok(ClientOutcome::Failed),
            Some("unknown") => Ok(ClientOutcome::Unknown),
            _ => Err(format!("a rejection without an outcome: {}", answer.brief())),
        },
        _ => Err(format!("a write was answered with {}", answer.brief())),
    }
}

/// Returns the outcome of a read.
fn read_outcome(answer: &Response) -> Check<ClientOutcome> {
    match answer.status {
        200 => {
            let known = KnownFields {
                value: Some(answer.body.clone()),
                mod_revision: Some(Revision(v1::etag(answer)?)),
                ..KnownFields::default()
            };
            Ok(ClientOutcome::Ok(ClientResponse::Got(FoundKey::Present(known))))
        }
        404 if answer.code() == "not_found" => {
            Ok(ClientOutcome::Ok(ClientResponse::Got(FoundKey::Absent)))
        }
        429 | 503 | 504 => Ok(ClientOutcome::Failed),
        _ => Err(format!("a read was answered with {}", answer.brief())),
    }
}
