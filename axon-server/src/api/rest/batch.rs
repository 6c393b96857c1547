//! `POST /v1/batch`: many calls in one request, and the sessions in which its writes are applied
//! once. The Rust client sends its gets, writes and keepalives this way.
//!
//! * Each call is authorized, charged and counted like a request, and has its own deadline and
//!   result.
//! * Calls run concurrently. Linearizable reads share one snapshot, and so one `ReadIndex` round.
//! * Results are sent as they become ready. The calls that are still running after the first
//!   results go on in a task. Otherwise they would run only while their client reads, and could
//!   hold up other clients in the queues where they wait.
//! * The id of a session is a hash of its user and of the number that the client was given. So no
//!   user can name the session of another.

use super::openapi::responses::{BODY, QUORUM, REPLICA, WRITE, problems};
use super::{Answer, NDJSON, Request, SMALL_VALUE_BYTES_MAX, conditions, json, txn, typed};
use crate::net::receive::{self, ReceivedBody};
use crate::net::{ClientId, Permit};
use crate::service::{BatchedCall, Call, Class};
use crate::wire;
use crate::wire::batch::{self, BatchAction, CALLS_MAX, NewSession, Reply};
use crate::wire::kv::Envelope;
use crate::wire::problem::Problem;
use crate::wire::text::Text;
use axon_core::access::Permission;
use axon_core::limits::{IDEMPOTENCY_KEY_BYTES_MAX, PAGE_BYTES_MAX};
use axon_core::serve::{
    IdempotencyKey, LocalSnapshot, QueuePart, ReadKeys, RequestId, SessionId, Write, WriteRequest,
    WriteResult,
};
use axon_core::{
    Error, ErrorOutcome, KeyRange, KeyValue, LeaseId, LeaseStatus, Limit, ReadConsistency,
    Rejection, Revision,
};
use axum::body::Body;
use axum::http::StatusCode;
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

/// The longest timeout that a call can ask for.
const TIMEOUT_MAX: Duration = Duration::from_mins(1);
/// The memory of a running call besides its arguments, including a result of up to this size.
const CALL_BYTES: usize = 8 << 10;
/// How many bytes of small values a batch reads without a reservation of memory.
const UNRESERVED_BYTES_MAX: usize = 1 << 20;

problems! {
    BatchProblems = BODY, REPLICA;
    SessionProblems = WRITE, QUORUM;
}

/// Opens a session. Within a session, each write in a batch is applied only once, even if you send
/// it several times or to different nodes.
///
/// Only the user who opened the session can use it. A session may expire after an hour without a
/// write, or sooner if a very large number of sessions are open.
#[utoipa::path(
    post, path = "/v1/sessions", tag = "data",
    responses((status = 200, description = "The session is open.", body = NewSession), SessionProblems),
)]
pub(crate) async fn open_session(call: Arc<Call>, _: Request) -> Answer {
    let number = rand::random();
    let id = session_id(&call, number);
    let address = match call.client() {
        ClientId::User(_) => None,
        ClientId::Address(network) => Some(*network),
    };

    call.cluster.open_session(id, call.caller.author(), address).await?;
    Ok(json(&NewSession { session: format!("{number:x}") }))
}

/// Returns the cluster's id of the session that the caller knows as `number`.
fn session_id(call: &Call, number: u64) -> SessionId {
    let user = call.user().unwrap_or_default();
    let digest = Sha256::new().chain_update(number.to_be_bytes()).chain_update(user).finalize();
    SessionId::of_client(u64::from_be_bytes(*digest.first_chunk().expect("it has 32 bytes")))
}

/// Runs up to 1,024 calls, one per line, much more efficiently than separate requests.
///
/// The calls are independent: they are not atomic, and can run in any order. Each has its own
/// permission check, deadline and result. The response has one line per call, in order of
/// completion. If the response is truncated, the outcome of the missing writes is unknown: send
/// them again with the same `id`.
#[utoipa::path(
    post, path = "/v1/batch", tag = "data",
    request_body(content = batch::CallRequest, content_type = "application/x-ndjson",
        example = json!({"op": {"put": {"key": "a", "value": "1"}}, "timeout_ms": 2000})),
    responses(
        (status = 200, description = "One line per call.", body = batch::BatchAnswer<'_>, content_type = "application/x-ndjson"),
        BatchProblems,
    ),
)]
pub(crate) async fn batch(call: Arc<Call>, request: Request) -> Answer {
    let error = "batches do not support `Idempotency-Key`: set `idempotency` on each write instead";
    conditions::reject_idempotency_key(request.headers(), error)?;

    // A commit can have hundreds of thousands of values, so only the budget limits them.
    let values_max = usize::MAX;
    let mut memory = call.body_permit();
    let parse = |body: &ReceivedBody| parse_lines(body.bytes(), &mut memory);
    let body = request.into_body();
    let lines = call.receive_json_within(body, txn::body_limit(&call), values_max, parse).await?;
    call.begin_batch();

    let batch = Arc::new(BatchContext::new(call, memory));
    let running = FuturesUnordered::new();
    for (index, ParsedLine { parsed, bytes }) in lines.into_iter().enumerate() {
        running.push(batch.clone().answer(index, parsed, bytes));
    }

    // Each chunk has the results that are ready together.
    let calls = running.len();
    let mut ready = running.ready_chunks(CALLS_MAX);
    let first = ready.next().await.expect("there is a call");

    // If all results are ready together and small, the response needs neither a task nor a stream.
    if first.len() == calls && first.iter().all(|line| line.memory.is_none()) {
        let only = frames(first).next().expect("there is a line");
        return Ok(typed(NDJSON, Body::from(only)));
    }

    let results = stream::iter([first]).chain(in_task(ready));
    let body = results.map(frames).flat_map(stream::iter);
    Ok(typed(NDJSON, Body::from_stream(body.map(Ok::<_, Infallible>))))
}

/// A line of the request.
struct ParsedLine {
    parsed: Result<batch::BatchCall, String>,
    /// The length of the line.
    bytes: usize,
}

/// Parses the lines of `body`, and charges their calls to `memory`.
fn parse_lines(body: &[u8], memory: &mut Permit) -> Result<Vec<ParsedLine>, Problem> {
    let lines = split_lines(body)?;
    receive::charge(memory, lines.len() * CALL_BYTES)?;

    let parse =
        |line: &[u8]| ParsedLine { parsed: batch::BatchCall::parse(line), bytes: line.len() };
    Ok(lines.into_iter().map(parse).collect())
}

/// Splits `body` into its lines: at least one, and at most [`CALLS_MAX`].
fn split_lines(body: &[u8]) -> Result<Vec<&[u8]>, Problem> {
    let body = body.trim_ascii_end();
    if body.is_empty() {
        return Err(Problem::bad_request("the body must contain one call per line"));
    }

    let mut lines = Vec::new();
    let mut start = 0;
    for end in memchr::memchr_iter(b'\n', body).chain([body.len()]) {
        if lines.len() == CALLS_MAX {
            let limit = CALLS_MAX as u64;
            return Err(Rejection::TooMany { what: Limit::BatchCalls, limit }.into());
        }
        lines.push(&body[start..end]);
        start = end + 1;
    }
    Ok(lines)
}

/// Polls `items` in a task, until the returned stream is dropped.
fn in_task<T: Send + 'static>(
    mut items: impl Stream<Item = T> + Send + Unpin + 'static,
) -> impl Stream<Item = T> {
    // The number of calls bounds the channel, and large lines carry their own permits.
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
struct ResultLine {
    bytes: Vec<u8>,
    status: StatusCode,
    /// The permit of a line that is larger than [`CALL_BYTES`].
    memory: Option<Permit>,
}

impl ResultLine {
    fn new(index: usize, result: Reply) -> Self {
        let status = match &result {
            Reply::Error(problem) | Reply::Rejected(problem) => problem.status.try_into().ok(),
            _ => None,
        };

        let mut bytes = Vec::with_capacity(512);
        wire::append(&mut bytes, &batch::BatchAnswer { index, result });
        bytes.push(b'\n');
        Self { bytes, status: status.unwrap_or(StatusCode::OK), memory: None }
    }

    /// Returns the line with the times of a lease.
    fn of_lease(index: usize, status: &LeaseStatus) -> Self {
        let ttl_ms = status.ttl.as_millis() as u64;
        let remaining_ms = status.remaining.as_millis() as u64;
        Self::new(index, Reply::Lease { ttl_ms, remaining_ms })
    }

    fn of_get(index: usize, found: Option<&KeyValue>, revision: Revision) -> Self {
        Self::new(index, Reply::Get { kv: found.map(Envelope::new), revision: revision.0 })
    }

    fn of_snapshot(index: usize, snapshot: &LocalSnapshot) -> Self {
        let reply = Reply::Snapshot {
            revision: snapshot.revision().0,
            expired_upto: snapshot.expired_upto(),
            minimum_version: snapshot.minimum_version(),
        };
        Self::new(index, reply)
    }

    /// Keeps as much of `memory` as the line needs, if the line is large.
    fn charged(self, mut memory: Permit) -> Self {
        if self.bytes.len() <= CALL_BYTES {
            return self;
        }

        memory.force(self.bytes.len());
        Self { memory: Some(memory), ..self }
    }
}

/// Returns one frame with all small `lines`, and one for each large line.
///
/// A large line stays charged until its frame is taken. From then on, the frame is charged.
fn frames(lines: Vec<ResultLine>) -> impl Iterator<Item = Bytes> {
    let (large, small): (Vec<_>, Vec<_>) =
        lines.into_iter().partition(|line| line.memory.is_some());

    let small: Vec<&[u8]> = small.iter().map(|line| &line.bytes[..]).collect();
    let joined = if small.is_empty() { None } else { Some(small.concat()) };
    joined.into_iter().chain(large.into_iter().map(|line| line.bytes)).map(Bytes::from)
}

/// What the calls of one request share.
struct BatchContext {
    call: Arc<Call>,
    begun: Instant,
    /// The snapshot of all linearizable reads. It is taken when the first one needs it.
    latest: Shared<BoxFuture<'static, Result<LocalSnapshot, Error>>>,
    /// Bytes of values that were read without a reservation.
    unreserved_bytes: AtomicUsize,
    _memory: Permit,
}

impl BatchContext {
    fn new(call: Arc<Call>, memory: Permit) -> Self {
        let latest = {
            let call = call.clone();
            async move { call.latest_snapshot(ReadKeys::None).await }.boxed().shared()
        };
        let unreserved_bytes = AtomicUsize::new(0);
        Self { call, begun: Instant::now(), latest, unreserved_bytes, _memory: memory }
    }

    /// Runs the call in line `index`, counts it, and returns its result or its error.
    async fn answer(
        self: Arc<Self>,
        index: usize,
        parsed: Result<batch::BatchCall, String>,
        received_bytes: usize,
    ) -> ResultLine {
        let class = parsed.as_ref().map_or(Class::Read, |parsed| class_of(&parsed.action));
        let needed = parsed.as_ref().map(|parsed| needed(&parsed.action)).unwrap_or_default();

        let line = match parsed {
            Ok(parsed) => self.run(index, parsed, class, &needed).await,
            Err(reason) => Err(Problem::bad_request(format!("the call is malformed: {reason}"))),
        };
        let line = line
            .unwrap_or_else(|problem| ResultLine::new(index, Reply::Error(problem.to_document())));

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

    /// Authorizes a call of `class` for the permissions `needed`, and runs it.
    async fn run(
        self: &Arc<Self>,
        index: usize,
        parsed: batch::BatchCall,
        class: Class,
        needed: &[Permission],
    ) -> Result<ResultLine, Problem> {
        let batch::BatchCall { action, consistency, at, id, idempotency_key, lock_id, .. } = parsed;
        let call = &self.call;

        let timeout = match parsed.timeout {
            Some(timeout) => timeout.min(TIMEOUT_MAX),
            None => call.cluster.request_timeout(),
        };
        if let Some(IdempotencyKey { key, .. }) = &idempotency_key
            && !(1..=IDEMPOTENCY_KEY_BYTES_MAX).contains(&key.len())
        {
            return Err(Problem::bad_request("an idempotency key must be 1 to 128 bytes long"));
        }
        if let BatchAction::Write(write) = &action {
            write.check_counts()?;
        }

        if class == Class::Write {
            call.catch_up_access(class).await?;
        }
        call.authorize(needed).await?;

        let line = match action {
            BatchAction::Write(write) => {
                // The client names its session by a number, which the cluster does not know.
                let id = id.map(|id| RequestId { session: session_id(call, id.session.0), ..id });
                let (user, address) = match call.client() {
                    ClientId::User(name) => (Some(name.clone()), None),
                    ClientId::Address(network) => (None, Some(*network)),
                };
                let request = WriteRequest {
                    write,
                    user,
                    address,
                    idempotency_key,
                    id,
                    lock_id,
                    service_version: call.service_version,
                    is_lenient: false,
                    timeout,
                };
                let request = request.for_version(parsed.service_version);
                return Box::pin(self.write(index, request, needed)).await;
            }
            BatchAction::Lease(id) => Box::pin(self.lease(index, id, timeout)).await?,
            BatchAction::KeepAlive(id) => Box::pin(self.keep_alive(index, id, timeout)).await?,
            BatchAction::Get(key) => {
                let snapshot = self.snapshot(consistency, at, ReadKeys::One(&key), timeout).await?;
                self.get(index, snapshot.hiding(parsed.expired_upto), key).await?
            }
            BatchAction::GetMany(keys) => {
                let snapshot = self.snapshot(consistency, at, ReadKeys::All, timeout).await?;
                Box::pin(self.get_many(index, snapshot.hiding(parsed.expired_upto), keys)).await?
            }
            BatchAction::LockKeys(name, part) => {
                let snapshot =
                    self.snapshot(consistency, None, ReadKeys::One(&name), timeout).await?;
                Box::pin(self.lock_keys(index, snapshot, name, part)).await?
            }
            BatchAction::Snapshot => {
                let snapshot = self.snapshot(consistency, at, ReadKeys::All, timeout).await?;
                ResultLine::of_snapshot(index, &snapshot)
            }
            BatchAction::Committed => {
                let missing = || Problem::bad_request("`committed` needs `idempotency`");
                let key = idempotency_key.ok_or_else(missing)?.key;
                let snapshot = self.snapshot(consistency, at, ReadKeys::None, timeout).await?;
                self.committed(index, snapshot, key).await?
            }
        };

        // The caller may have lost a permission since it was authorized, and must not get data that
        // was written after that.
        call.recheck_permissions()?;
        Ok(line)
    }

    /// Returns the snapshot that a read of `keys` sees: at the revision `at`, or else with
    /// `consistency`.
    async fn snapshot(
        &self,
        consistency: ReadConsistency,
        at: Option<Revision>,
        keys: ReadKeys<'_>,
        timeout: Duration,
    ) -> Result<LocalSnapshot, Error> {
        let cluster = &self.call.cluster;
        let taking = async {
            match (at, consistency) {
                (Some(revision), _) => Box::pin(cluster.snapshot_at(revision)).await,
                (None, ReadConsistency::Linearizable) => {
                    cluster.snapshot_from(self.latest.clone().await?, keys).await
                }
                (None, _) => Box::pin(cluster.snapshot(consistency, keys)).await,
            }
        };

        let late = Error::timeout(timeout, ErrorOutcome::NotApplied);
        tokio::time::timeout(timeout, taking).await.unwrap_or(Err(late))
    }

    /// Reads `key`. Small values need no reservation, up to [`UNRESERVED_BYTES_MAX`] for the whole
    /// batch. Any other value is treated like a page.
    async fn get(
        self: &Arc<Self>,
        index: usize,
        snapshot: LocalSnapshot,
        key: Bytes,
    ) -> Result<ResultLine, Problem> {
        self.call.store.check_key(&key)?;
        let revision = snapshot.revision();

        // First try without a reservation: from the cache, or else on a thread that may block.
        let small = if let Some(found) = snapshot.cached(&key) {
            self.encode_if_small(index, found?.as_ref(), revision)
        } else {
            let batch = self.clone();
            let snapshot = snapshot.clone();
            let key = key.clone();

            // Encoded on the thread that reads it, so that a large value is dropped at once.
            let read = move || {
                if batch.unreserved_bytes.load(Ordering::Relaxed) >= UNRESERVED_BYTES_MAX {
                    return Ok(None);
                }
                Ok(batch.encode_if_small(index, snapshot.get(key)?.as_ref(), revision))
            };
            Box::pin(self.call.cluster.lookup(read)).await?
        };
        if let Some(line) = small {
            return Ok(line);
        }

        // The value is large, or the batch has read too much. Read it again with a reservation.
        let memory = self.call.reserve_part(PAGE_BYTES_MAX).await?;
        let read = move || {
            snapshot.get(&key).map(|found| ResultLine::of_get(index, found.as_ref(), revision))
        };
        Ok(Box::pin(self.call.cluster.scan(read)).await?.charged(memory))
    }

    /// Reads the first of `keys`: as many as fit into a page, and at least one.
    async fn get_many(
        &self,
        index: usize,
        snapshot: LocalSnapshot,
        keys: Vec<Bytes>,
    ) -> Result<ResultLine, Problem> {
        keys.iter().try_for_each(|key| self.call.store.check_key(key))?;
        let memory = self.call.reserve_part(PAGE_BYTES_MAX).await?;

        let read = move || {
            let mut found = Vec::with_capacity(keys.len());
            let mut bytes = 0;
            for key in &keys {
                let item = snapshot.get(key)?;
                bytes += item.as_ref().map_or(0, KeyValue::size);
                if bytes > PAGE_BYTES_MAX && !found.is_empty() {
                    break;
                }
                found.push(item);
            }

            let reply = Reply::GetMany {
                items: found.iter().map(|item| item.as_ref().map(Envelope::new)).collect(),
                revision: snapshot.revision().0,
                expired_upto: snapshot.expired_upto(),
            };
            Ok::<_, Error>(ResultLine::new(index, reply))
        };
        Ok(self.call.cluster.scan(read).await?.charged(memory))
    }

    /// Encodes the result of a get, unless it needs a reservation. Either way, its value counts
    /// towards [`UNRESERVED_BYTES_MAX`].
    fn encode_if_small(
        &self,
        index: usize,
        found: Option<&KeyValue>,
        revision: Revision,
    ) -> Option<ResultLine> {
        let bytes = found.map_or(0, |found| found.value.len());
        let bytes_before = self.unreserved_bytes.fetch_add(bytes, Ordering::Relaxed);

        if bytes_before >= UNRESERVED_BYTES_MAX || bytes > SMALL_VALUE_BYTES_MAX {
            return None;
        }
        Some(ResultLine::of_get(index, found, revision))
    }

    /// Looks up the commit that has used the caller's idempotency `key`, and returns its revision
    /// and the result that the client stored with it.
    async fn committed(
        &self,
        index: usize,
        snapshot: LocalSnapshot,
        key: Bytes,
    ) -> Result<ResultLine, Problem> {
        let user = self.call.caller.name().cloned();
        let read = move || snapshot.committed(user.as_deref(), &key);
        let found = self.call.cluster.lookup(read).await?;

        let stored_result = Text::new(found.as_ref().map_or(&[], |commit| &commit.stored_result));
        let revision = found.as_ref().map(|commit| commit.revision.0);
        Ok(ResultLine::new(
            index,
            Reply::Committed { revision, encoding: stored_result.encoding(), stored_result },
        ))
    }

    /// Reads `part` of the queue of the lock or the election `name`.
    async fn lock_keys(
        &self,
        index: usize,
        snapshot: LocalSnapshot,
        name: Bytes,
        part: QueuePart,
    ) -> Result<ResultLine, Problem> {
        let memory = self.call.reserve_part(PAGE_BYTES_MAX).await?;

        let read = move || {
            let page = snapshot.lock_keys(&name, part)?;
            let items = page.items.iter().map(Envelope::new).collect();
            Ok::<_, Error>(ResultLine::new(
                index,
                Reply::LockKeys { items, revision: page.revision.0 },
            ))
        };
        Ok(self.call.cluster.scan(read).await?.charged(memory))
    }

    /// Returns the times of a lease.
    async fn lease(
        &self,
        index: usize,
        id: LeaseId,
        timeout: Duration,
    ) -> Result<ResultLine, Problem> {
        let leases = self.call.store.with_timeout(timeout).leases();
        Ok(ResultLine::of_lease(index, &leases.get(id).await?))
    }

    /// Renews a lease, and returns its times.
    async fn keep_alive(
        &self,
        index: usize,
        id: LeaseId,
        timeout: Duration,
    ) -> Result<ResultLine, Problem> {
        self.call.authorize_lease(id).await?;

        let leases = self.call.store.with_timeout(timeout).leases();
        Ok(ResultLine::of_lease(index, &leases.keep_alive(id).await?))
    }

    /// Applies a write that was authorized for the permissions `needed`.
    async fn write(
        &self,
        index: usize,
        mut request: WriteRequest,
        needed: &[Permission],
    ) -> Result<ResultLine, Problem> {
        let call = &self.call;
        if let Write::RevokeLease(lease) = request.write {
            call.authorize_revoke(lease).await?;
        }

        let mut memory = None;
        if let Write::Txn(txn) = &request.write {
            txn.check()?;
            memory = Some(match call.txn_reservation(txn).await {
                Some(bytes) => call.reserve_part(bytes).await?,
                None => call.response_permit(),
            });
        }

        // The timeout counts from the start of the batch, and the call may have waited for memory.
        let waited = request.timeout;
        request.timeout = waited.saturating_sub(self.begun.elapsed());
        if request.timeout.is_zero() {
            return Err(Error::timeout(waited, ErrorOutcome::NotApplied).into());
        }

        // A write carries only its own permissions into the log, not those of the whole batch. But
        // those of a revocation are known only from `authorize_revoke`, which has recorded them.
        let is_revocation = matches!(request.write, Write::RevokeLease(_));
        let needed = if is_revocation { call.caller.used() } else { needed.to_vec() };
        let authorization = call.caller.authorization(&call.cluster, needed);

        let written = call.cluster.write(request, authorization).await;
        let result: WriteResult = written.map_err(|error| call.audit_refusal(error.into()))?;
        let reply = Reply::of(&result, |error| Problem::from(error.clone()).to_document());

        let line = ResultLine::new(index, reply);
        Ok(match memory {
            Some(memory) => line.charged(memory),
            None => line,
        })
    }
}

/// Returns how a call is authorized and counted. A keepalive is a write.
fn class_of(action: &BatchAction) -> Class {
    match action {
        BatchAction::Write(_) | BatchAction::KeepAlive(_) => Class::Write,
        _ => Class::Read,
    }
}

/// Returns the permissions for the keys of a call.
fn needed(action: &BatchAction) -> Vec<Permission> {
    match action {
        BatchAction::Get(key) => vec![Permission::Read(KeyRange::key(key))],
        BatchAction::GetMany(keys) => {
            keys.iter().map(KeyRange::key).map(Permission::Read).collect()
        }
        BatchAction::LockKeys(name, _) => vec![Permission::read_queue(name)],
        BatchAction::Write(write) => write.needed_permissions(),
        BatchAction::Snapshot
        | BatchAction::Committed
        | BatchAction::Lease(_)
        | BatchAction::KeepAlive(_) => Vec::new(),
    }
}
