//! `POST /v1/batch`: many calls in one request, and the sessions in which its writes are applied once.
//!
//! * Each call is authorized, charged and counted like a request, and has its own deadline and result.
//! * Calls run concurrently. Linearizable reads share one snapshot, and so one `ReadIndex` round.
//! * Results are sent as they become ready. Calls that are not done with the first ones go on in a task, because a client
//!   that does not read must not keep them waiting in a queue that others share.
//! * The id of a session is a hash of its user and of the number that the client was given. So no user can name the
//!   session of another.

use super::openapi::responses::{BODY, QUORUM, REPLICA, WRITE, problems};
use super::params::Params;
use super::{Answer, NDJSON, Request, conditions, json, txn};
use crate::net::{Client, Permit, receive};
use crate::service::{BatchedCall, Call, Class};
use crate::wire::batch::{self, Action, CALLS_MAX, NewSession, Reply};
use crate::wire::kv::Envelope;
use crate::wire::problem::Problem;
use crate::wire::text::Text;
use crate::wire::{self, count_values};
use axon_core::access::Permission;
use axon_core::limits::{IDEMPOTENCY_KEY_BYTES_MAX, PAGE_BYTES_MAX};
use axon_core::serve::{RequestId, SessionId, Write, WriteRequest, WriteResult};
use axon_core::{
    Error, ErrorOutcome, KeyRange, KeyValue, LeaseId, LocalSnapshot, ReadConsistency, Revision,
};
use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderValue, Response, StatusCode};
use bytes::Bytes;
use futures_util::future::{BoxFuture, Shared};
use futures_util::stream::{self, FuturesUnordered};
use futures_util::{FutureExt, Stream, StreamExt};
use sha2::{Digest, Sha256};
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;

const TIMEOUT_MAX: Duration = Duration::from_mins(1);
/// What a running call takes, if its line is [short](SHORT_LINE_BYTES).
const CALL_BYTES: usize = 8 << 10;
const SHORT_LINE_BYTES: usize = 1 << 10;
/// What each JSON value of a longer line takes once it is parsed.
const VALUE_BYTES: usize = 100;
/// The largest value that is read without a reservation of memory, and the most that a request reads in that way.
const IN_PLACE_VALUE_BYTES: usize = 64 << 10;
const IN_PLACE_BYTES: usize = 1 << 20;

problems! {
    BatchProblems = BODY, REPLICA;
    SessionProblems = WRITE, QUORUM;
}

/// Opens a session, in which each write of a batch is applied once, whichever nodes it is sent to and however often.
///
/// Only its user can use it. It may expire after an hour without a write, or earlier if there are very many.
#[utoipa::path(
    post, path = "/v1/sessions", tag = "data",
    responses((status = 200, description = "The session is open.", body = NewSession), SessionProblems),
)]
pub(crate) async fn open_session(call: Arc<Call>, _: Request) -> Answer {
    let number = rand::random();
    let id = session_id(&call, number);
    let address = match call.client() {
        Client::User(_) => None,
        Client::Address(network) => Some(*network),
    };

    call.cluster.open_session(id, call.caller.author(), address).await?;
    Ok(json(&NewSession { session: format!("{number:x}") }))
}

fn session_id(call: &Call, number: u64) -> SessionId {
    let user = call.caller.name().map_or("", |name| name);
    let digest = Sha256::new().chain_update(number.to_be_bytes()).chain_update(user).finalize();
    SessionId::of_client(u64::from_be_bytes(*digest.first_chunk().expect("it has 32 bytes")))
}

/// Runs up to 1,024 calls, one per line, at much less cost than as many requests.
///
/// The calls are independent: they are not atomic, and run in any order. Each has its own permission check, deadline and
/// result. The response has a line for each, in the order in which they end. If it is cut off, the outcome of the missing
/// writes is unknown: send them again with the same `id`.
#[utoipa::path(
    post, path = "/v1/batch", tag = "data",
    request_body(content = batch::CallRequest, content_type = "application/x-ndjson",
        example = json!({"op": {"put": {"key": "a", "value": "1"}}, "timeout_ms": 2000})),
    responses(
        (status = 200, description = "A line for each call.", body = batch::Answer<'_>, content_type = "application/x-ndjson"),
        BatchProblems,
    ),
)]
pub(crate) async fn batch(call: Arc<Call>, request: Request) -> Answer {
    Params::parse(request.uri().query())?.finish()?;
    conditions::reject_conditions(request.headers())?;
    if request.headers().contains_key(conditions::IDEMPOTENCY_KEY) {
        let error = "a batch takes no `Idempotency-Key`: give each write its `idempotency`";
        return Err(Problem::bad_request(error).detail("header", "Idempotency-Key"));
    }
    let received = call.receive(request.into_body(), txn::body_limit(&call)).await?;
    let lines = split(received.bytes())?;
    let long = lines.iter().filter(|line| line.len() > SHORT_LINE_BYTES);
    let parsed_bytes: usize = long.map(|line| line.len() + count_values(line) * VALUE_BYTES).sum();
    let mut memory = call.body_permit();
    receive::charge(&mut memory, lines.len() * CALL_BYTES + parsed_bytes)?;
    call.begin_batch();

    let batch = Arc::new(Batch::new(call, memory));
    let start = |(index, line): (usize, &&[u8])| {
        batch.clone().answer(index, batch::Call::parse(line), line.len())
    };
    let calls = lines.len();
    let running: FuturesUnordered<_> = lines.iter().enumerate().map(start).collect();
    drop(received);
    let mut ready = running.ready_chunks(CALLS_MAX);
    let first = ready.next().await.expect("there is a call");
    let body = if first.len() == calls && first.iter().all(|line| line.memory.is_none()) {
        Body::from(frames(first).next().expect("there is a line"))
    } else {
        let frames = stream::iter([first]).chain(in_task(ready)).map(frames).flat_map(stream::iter);
        Body::from_stream(frames.map(Ok::<_, Infallible>))
    };
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(NDJSON));
    Ok(response)
}

fn split(body: &[u8]) -> Result<Vec<&[u8]>, Problem> {
    let (body, mut start) = (body.trim_ascii_end(), 0);
    if body.is_empty() {
        return Err(Problem::bad_request("the body must have a call on each line"));
    }
    let ends = memchr::memchr_iter(b'\n', body).chain([body.len()]).take(CALLS_MAX + 1);
    let lines: Vec<_> =
        ends.map(|end| &body[std::mem::replace(&mut start, end + 1)..end]).collect();
    if lines.len() > CALLS_MAX {
        return Err(
            Error::TooMany { what: "calls in a batch".into(), limit: CALLS_MAX as u64 }.into()
        );
    }
    Ok(lines)
}

/// Polls `items` in a task, until the returned stream is dropped.
fn in_task<T: Send + 'static>(
    mut items: impl Stream<Item = T> + Send + Unpin + 'static,
) -> impl Stream<Item = T> {
    // The number of calls bounds it, and large lines carry their part of the budget.
    let (sender, mut receiver) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        let forward = async {
            while let Some(item) = items.next().await {
                let _ = sender.send(item);
            }
        };
        tokio::select! {
            () = forward => {}
            () = sender.closed() => {}
        }
    });
    stream::poll_fn(move |context| receiver.poll_recv(context))
}

/// The encoded result of a call.
struct Line {
    bytes: Vec<u8>,
    status: StatusCode,
    /// Only a line that may be large has it.
    memory: Option<Permit>,
}

impl Line {
    fn new(index: usize, result: Reply) -> Self {
        let status = match &result {
            Reply::Error(problem) | Reply::Rejected(problem) => problem.status.try_into().ok(),
            _ => None,
        };
        let mut bytes = Vec::with_capacity(512);
        wire::append(&mut bytes, &batch::Answer { index, result });
        bytes.push(b'\n');
        Self { bytes, status: status.unwrap_or_default(), memory: None }
    }

    fn of_get(index: usize, found: Option<&KeyValue>, revision: Revision) -> Self {
        Self::new(index, Reply::Get { kv: found.map(Envelope::new), revision: revision.0 })
    }

    /// Keeps as much of `memory` as it needs, if it is large.
    fn charged(self, memory: Option<Permit>) -> Self {
        let mut memory = memory.filter(|_| self.bytes.len() > CALL_BYTES);
        if let Some(memory) = &mut memory {
            memory.force(self.bytes.len());
        }
        Self { memory, ..self }
    }
}

/// Joins the small lines. Each large one stays charged until it is taken: then the connection is charged for it.
fn frames(lines: Vec<Line>) -> impl Iterator<Item = Bytes> {
    let (large, small): (Vec<_>, Vec<_>) = lines.into_iter().partition(|it| it.memory.is_some());
    let small: Vec<&[u8]> = small.iter().map(|line| &line.bytes[..]).collect();
    let joined = (!small.is_empty()).then(|| small.concat());
    joined.into_iter().chain(large.into_iter().map(|line| line.bytes)).map(Bytes::from)
}

/// What the calls of one request share.
struct Batch {
    call: Arc<Call>,
    begun: Instant,
    /// Taken when the first linearizable read needs it.
    latest: Shared<BoxFuture<'static, Result<LocalSnapshot, Error>>>,
    /// Bytes of values that were read without a reservation.
    in_place: AtomicUsize,
    _memory: Permit,
}

impl Batch {
    fn new(call: Arc<Call>, memory: Permit) -> Self {
        let node = call.clone();
        let latest = async move { node.latest_snapshot().await }.boxed().shared();
        Self { call, begun: Instant::now(), latest, in_place: 0.into(), _memory: memory }
    }

    async fn answer(
        self: Arc<Self>,
        index: usize,
        parsed: Result<batch::Call, String>,
        received_bytes: usize,
    ) -> Line {
        let is_write = matches!(&parsed, Ok(it) if matches!(it.action, Action::Write(_) | Action::Lease(_, true)));
        let class = if is_write { Class::Write } else { Class::Read };
        let needed = parsed.as_ref().map(|parsed| needed(&parsed.action)).unwrap_or_default();
        let line = match parsed {
            Ok(parsed) => self.run(index, parsed, class, &needed).await,
            Err(reason) => Err(Problem::bad_request(format!("the call is malformed: {reason}"))),
        };
        let line =
            line.unwrap_or_else(|problem| Line::new(index, Reply::Error(problem.to_document())));

        self.call.count_batched(BatchedCall {
            class,
            needed: &needed,
            status: line.status,
            elapsed: self.begun.elapsed(),
            received_bytes: received_bytes as u64,
            sent_bytes: line.bytes.len() as u64,
        });
        line
    }

    async fn run(
        self: &Arc<Self>,
        index: usize,
        parsed: batch::Call,
        class: Class,
        needed: &[Permission],
    ) -> Result<Line, Problem> {
        let batch::Call { action, timeout, consistency, at, id, idempotency_key, turn } = parsed;
        let call = &self.call;
        let timeout = timeout.map_or(call.cluster.request_timeout(), |it| it.min(TIMEOUT_MAX));
        if let Some((key, _)) = &idempotency_key
            && !(1..=IDEMPOTENCY_KEY_BYTES_MAX).contains(&key.len())
        {
            return Err(Problem::bad_request("an idempotency key must have 1 to 128 bytes"));
        }
        if class == Class::Write {
            call.catch_up(class).await?;
        }
        call.authorize(needed).await?;
        let line = match action {
            Action::Write(write) => {
                let id = id.map(|id| RequestId { session: session_id(call, id.session.0), ..id });
                let (user, address) = match call.client() {
                    Client::User(name) => (Some(name.clone()), None),
                    Client::Address(network) => (None, Some(*network)),
                };
                let request =
                    WriteRequest { write, user, address, idempotency_key, id, turn, timeout };
                return Box::pin(self.write(index, request, needed)).await;
            }
            Action::Lease(id, renew) => Box::pin(self.lease(index, id, renew, timeout)).await?,
            Action::Get(key) => {
                let snapshot = self.snapshot(consistency, at, timeout).await?;
                self.get(index, snapshot, key).await?
            }
            Action::Places(name) => {
                let snapshot = self.snapshot(consistency, None, timeout).await?;
                Box::pin(self.places(index, snapshot, name)).await?
            }
            Action::Snapshot => {
                let revision = self.snapshot(consistency, at, timeout).await?.revision().0;
                Line::new(index, Reply::Snapshot { revision })
            }
            Action::Committed => {
                let missing = || Problem::bad_request("`committed` needs `idempotency`");
                let (key, _) = idempotency_key.ok_or_else(missing)?;
                let user = call.caller.name().cloned();
                let snapshot = self.snapshot(consistency, at, timeout).await?;
                let read = move || snapshot.committed(user.as_deref(), &key);
                let found = call.cluster.lookup(read).await?;
                let memo = Text::new(found.as_ref().map_or(&[], |(_, memo)| memo));
                let revision = found.as_ref().map(|(revision, _)| revision.0);
                Line::new(index, Reply::Committed { revision, encoding: memo.encoding(), memo })
            }
        };
        // This replica may have learned of the end of a permission only together with the data.
        call.recheck().map(|()| line)
    }

    async fn snapshot(
        &self,
        consistency: ReadConsistency,
        at: Option<Revision>,
        waited: Duration,
    ) -> Result<LocalSnapshot, Error> {
        let cluster = &self.call.cluster;
        let taking = async {
            match (at, consistency) {
                (Some(revision), _) => Box::pin(cluster.snapshot_at(revision)).await,
                (None, ReadConsistency::Linearizable) => self.latest.clone().await,
                (None, _) => Box::pin(cluster.snapshot(consistency)).await,
            }
        };
        let late = Error::Timeout { waited, outcome: ErrorOutcome::NotApplied };
        tokio::time::timeout(waited, taking).await.unwrap_or(Err(late))
    }

    /// Small values need no reservation, up to a sum. Anything else is treated like a page.
    async fn get(
        self: &Arc<Self>,
        index: usize,
        snapshot: LocalSnapshot,
        key: Bytes,
    ) -> Result<Line, Problem> {
        self.call.store.check_key(&key)?;
        let revision = snapshot.revision();
        let batch = self.clone();
        let if_small = move |found: Option<KeyValue>| {
            let bytes = found.as_ref().map_or(0, |found| found.value.len());
            let fits = batch.in_place.fetch_add(bytes, Ordering::Relaxed) < IN_PLACE_BYTES;
            (fits && bytes <= IN_PLACE_VALUE_BYTES)
                .then(|| Line::of_get(index, found.as_ref(), revision))
        };
        let line = if let Some(found) = snapshot.cached(&key) {
            if_small(found?)
        } else {
            let (batch, snapshot, key) = (self.clone(), snapshot.clone(), key.clone());
            let read = move || {
                let has_room = batch.in_place.load(Ordering::Relaxed) < IN_PLACE_BYTES;
                if has_room { snapshot.get(key).map(if_small) } else { Ok(None) }
            };
            Box::pin(self.call.cluster.lookup(read)).await?
        };
        if let Some(line) = line {
            return Ok(line);
        }
        let memory = self.call.reserve_part(PAGE_BYTES_MAX).await?;
        let read = move || snapshot.get(&key).map(|it| Line::of_get(index, it.as_ref(), revision));
        Ok(Box::pin(self.call.cluster.scan(read)).await?.charged(Some(memory)))
    }

    async fn places(
        &self,
        index: usize,
        snapshot: LocalSnapshot,
        name: Bytes,
    ) -> Result<Line, Problem> {
        let memory = self.call.reserve_part(PAGE_BYTES_MAX).await?;
        let read = move || {
            let page = snapshot.places(&name)?;
            let items = page.items.iter().map(Envelope::new).collect();
            Ok::<_, Error>(Line::new(index, Reply::Places { items, revision: page.revision.0 }))
        };
        Ok(self.call.cluster.scan(read).await?.charged(Some(memory)))
    }

    async fn lease(
        &self,
        index: usize,
        id: LeaseId,
        renew: bool,
        timeout: Duration,
    ) -> Result<Line, Problem> {
        let leases = self.call.store.with_timeout(timeout).leases();
        let status = if renew {
            self.call.authorize_lease(id).await?;
            leases.keep_alive(id).await?
        } else {
            leases.get(id).await?
        };
        let [ttl_ms, remaining_ms] = [status.ttl, status.remaining].map(|it| it.as_millis() as u64);
        Ok(Line::new(index, Reply::Lease { ttl_ms, remaining_ms }))
    }

    async fn write(
        &self,
        index: usize,
        mut request: WriteRequest,
        needed: &[Permission],
    ) -> Result<Line, Problem> {
        let call = &self.call;
        if let Write::RevokeLease(lease) = request.write {
            call.authorize_revoke(lease).await?;
        }

        let returned_bytes = match &request.write {
            Write::Txn(txn) => {
                txn.check()?;
                call.cluster.returned_bytes_max(txn)
            }
            _ => 0,
        };
        let memory = match returned_bytes {
            0 => None,
            bytes => Some(call.reserve_part(bytes).await?),
        };

        // It may have waited for memory.
        let waited = request.timeout;
        request.timeout = waited.saturating_sub(self.begun.elapsed());
        if request.timeout.is_zero() {
            return Err(Error::Timeout { waited, outcome: ErrorOutcome::NotApplied }.into());
        }

        // The keys of a lease are known only to the check above.
        let is_revocation = matches!(request.write, Write::RevokeLease(_));
        let needed = if is_revocation { call.caller.used() } else { needed.to_vec() };
        let authorization = call.caller.authorization(&call.cluster, needed);

        let written = call.cluster.write(request, authorization).await;
        let result: WriteResult = written.map_err(|error| call.refuse(error.into()))?;
        let reply = Reply::of(&result, |error| Problem::from(error.clone()).to_document());
        Ok(Line::new(index, reply).charged(memory))
    }
}

/// Returns the permissions for the keys of a call.
fn needed(action: &Action) -> Vec<Permission> {
    match action {
        Action::Get(key) => vec![Permission::Read(KeyRange::key(key))],
        Action::Places(name) => vec![Permission::read_queue(name)],
        Action::Write(write) => write.needed_permissions(),
        Action::Snapshot | Action::Committed | Action::Lease(..) => Vec::new(),
    }
}
