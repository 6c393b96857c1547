//! What a handler has of its request: the caller, a store that writes in its name, and its share of the budgets.

use super::node::{Node, shutting_down};
use super::{Access, Class, Route};
use crate::auth::audit::Entry;
use crate::auth::caller::Caller;
use crate::net::receive::{self, Received, in_time};
use crate::net::stream_permits::StreamPermit;
use crate::net::{Account, Budget, Client, Connection, Permit, RequestBody, drained};
use crate::wire::problem::{Code, Problem};
use crate::wire::usage::Load;
use axon_core::access::Permission;
use axon_core::limits::PAGE_BYTES_MAX;
use axon_core::{Error, KeyRange, Reservation, Store, WatchBudget};
use axum::http::StatusCode;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, Stream, StreamExt, stream};
use parking_lot::{Mutex, MutexGuard};
use std::net::IpAddr;
use std::ops::{Bound, Deref};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Poll, ready};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The largest body of a stranger: a password, or a request to join.
const STRANGER_BODY_BYTES_MAX: usize = 8 << 10;
/// How long the body of a stranger may take to arrive.
const STRANGER_BODY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the stream of a stranger lasts.
const STRANGER_STREAM_TIME: Duration = Duration::from_secs(30);
/// The shortest time that a request waits its turn.
const TURN_TIMEOUT_MIN: Duration = Duration::from_secs(5);
/// A response up to this size is never refused.
const SMALL_BYTES: usize = 16 << 10;
/// The longest prefix in the usage and in logs.
const PREFIX_BYTES_MAX: usize = 64;

/// A request on its way through the server. Lives until its response has ended.
pub(crate) struct Call {
    pub(super) node: Arc<Node>,
    pub(crate) route: &'static Route,
    pub(crate) caller: Arc<Caller>,
    /// The address of the client, also behind the launcher.
    pub(crate) address: IpAddr,
    /// Whether its messages are those of gRPC.
    pub(crate) is_grpc: bool,
    /// Whether its connection has TLS.
    pub(crate) is_encrypted: bool,
    /// Reads are linearizable. Writes name the caller, and are applied only if it still has the
    /// permissions that the request has used.
    pub(crate) store: Store,
    pub(super) connection: Connection,
    pub(super) client: Client,
    notes: Mutex<Notes>,
}

/// What is learned about a request while it runs.
#[derive(Default)]
pub(super) struct Notes {
    /// The memory of the request itself.
    pub(super) head: Option<Permit>,
    /// The memory for its response.
    pub(super) reserved: Option<Permit>,
    download: Option<StreamPermit>,
    /// The first segment of its first key.
    pub(super) prefix: Option<Box<[u8]>>,
    /// What it acts on, for the audit log.
    pub(super) object: String,
    /// Whether it is in the audit log as refused.
    pub(super) is_refused: bool,
    pub(super) received_bytes: u64,
    /// Whether it is counted. A stream is counted when it opens, and its bytes as they pass.
    pub(super) is_recorded: bool,
    /// Whether its calls are counted in its place.
    pub(super) has_calls: bool,
}

impl Deref for Call {
    type Target = Node;

    fn deref(&self) -> &Node {
        &self.node
    }
}

/// Permissions.
impl Call {
    pub(super) fn new(
        node: Arc<Node>,
        route: &'static Route,
        caller: Caller,
        address: IpAddr,
        is_grpc: bool,
        is_encrypted: bool,
        connection: Connection,
    ) -> Self {
        let client = caller.client(address);
        let caller = Arc::new(caller);

        let authorize = {
            let caller = caller.clone();
            let cluster = node.cluster.clone();
            move || caller.authorization(&cluster, caller.used())
        };
        let store = node.cluster.store_authorized_by(authorize);
        let store = match &client {
            Client::User(name) => store.as_user(name.clone()),
            Client::Address(network) => store.for_address(*network),
        };

        let notes = Mutex::default();
        Self {
            node,
            route,
            caller,
            address,
            is_grpc,
            is_encrypted,
            store,
            connection,
            client,
            notes,
        }
    }

    pub(super) fn notes(&self) -> MutexGuard<'_, Notes> {
        self.notes.lock()
    }

    /// Brings the replica's users and permissions up to date, if they are too old for a request of `class`.
    ///
    /// A write fails if that is impossible. A read proceeds with the permissions that the replica knows.
    pub(crate) async fn catch_up(&self, class: Class) -> Result<(), Problem> {
        let class = if class == Class::Mixed { Class::Read } else { class };
        if !self.must_catch_up(class) {
            return Ok(());
        }
        let caught_up = Box::pin(self.latest_snapshot()).await;
        self.recheck()?;
        match caught_up {
            Err(error) if class != Class::Read => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// A partitioned replica serves local reads without trying to catch up, unless it has never been current since it
    /// started.
    fn must_catch_up(&self, class: Class) -> bool {
        let was_current = self.was_current.load(Ordering::Relaxed);
        match (class, &*self.caller) {
            (Class::Admin, Caller::User(_)) => return true,
            (_, Caller::Owner(..)) => return false,
            (Class::Read, _) if was_current => return false,
            _ => {}
        }
        let is_current = self.cluster.is_access_current();
        if is_current && !was_current {
            self.was_current.store(true, Ordering::Relaxed);
        }
        !is_current
    }

    /// Checks that the caller has the permissions `needed`.
    ///
    /// A refusal is up to date: the replica first catches up, if there is a leader. So a new permission is valid on
    /// every node at once.
    pub(crate) async fn authorize(&self, needed: &[Permission]) -> Result<(), Problem> {
        if self.check_permissions(needed).is_ok() {
            return Ok(());
        }

        let _ = Box::pin(self.latest_snapshot()).await;
        self.check_permissions(needed).map_err(|problem| self.refuse(problem))
    }

    /// Checks `needed` against the permissions that the replica knows now. The first key that a
    /// request is checked for also determines its prefix in the usage.
    pub(super) fn check_permissions(&self, needed: &[Permission]) -> Result<(), Problem> {
        if let Some(Permission::Read(keys) | Permission::Write(keys)) = needed.first() {
            self.notes().prefix.get_or_insert_with(|| first_segment(keys).into());
        }
        self.caller.check(&self.cluster, needed)
    }

    pub(crate) async fn authorize_read(&self, keys: KeyRange) -> Result<(), Problem> {
        self.authorize(&[Permission::Read(keys)]).await
    }

    pub(crate) async fn authorize_write(&self, keys: KeyRange) -> Result<(), Problem> {
        self.authorize(&[Permission::Write(keys)]).await
    }

    /// Checks that the caller still has its credentials, and the permissions that the request has used.
    pub(crate) fn recheck(&self) -> Result<(), Problem> {
        self.caller.recheck(&self.cluster).map_err(|problem| self.refuse(problem))
    }

    /// Reports whether the caller is the launcher that manages this node.
    #[cfg(feature = "dashboard")]
    pub(crate) fn is_from_launcher(&self) -> bool {
        self.authenticator.is_launcher(&self.caller)
    }

    /// Returns `problem`, after recording it in the audit log if it is one of credentials or permissions.
    pub(crate) fn refuse(&self, problem: Problem) -> Problem {
        self.refuse_as(self.caller.name().map(|name| &**name), problem)
    }

    /// Like [`refuse`](Self::refuse), for a caller who claims to be `user`.
    pub(super) fn refuse_as(&self, user: Option<&str>, problem: Problem) -> Problem {
        if matches!(problem.code(), Code::Unauthorized | Code::Forbidden) {
            self.notes().is_refused = true;
            self.audit.refused(Entry { user, ..self.entry() }, problem.message());
        }
        problem
    }

    pub(super) fn entry(&self) -> Entry<'_> {
        let user = self.caller.name().map(|name| &**name);
        Entry { user, address: self.address, route: &self.route.name }
    }

    /// Names what the request acts on, for the audit log. By default, that is the parameters in its path.
    pub(crate) fn acts_on(&self, object: impl Into<String>) {
        self.notes().object = object.into();
    }

    /// Waits in the queue of a lock or an election, until the server stops or the caller loses its permission. Then it
    /// drops `queued` or its result, which must leave the queue.
    pub(crate) async fn wait<T>(
        &self,
        queued: impl IntoFuture<Output = Result<T, Error>>,
    ) -> Result<T, Problem> {
        let acquired = tokio::select! {
            biased;
            acquired = queued => acquired?,
            problem = self.interrupted() => return Err(problem),
        };
        self.recheck().map(|()| acquired)
    }

    /// Returns `items`, which end with an error when the server stops or the caller loses its permission.
    pub(crate) fn guard<T, E: From<Problem>, S: Stream<Item = Result<T, E>>>(
        self: Arc<Self>,
        items: S,
    ) -> impl Stream<Item = Result<T, E>> + Unpin + use<T, E, S> {
        let mut items = Box::pin(items);
        let call = self.clone();
        let mut interrupted = Some(async move { call.interrupted().await }.boxed());
        stream::poll_fn(move |context| {
            let Some(waiting) = &mut interrupted else { return Poll::Ready(None) };
            let problem = match waiting.poll_unpin(context) {
                Poll::Ready(problem) => problem,
                // This replica may have learned of the end of a permission only together with the item.
                Poll::Pending => match (ready!(items.poll_next_unpin(context)), self.recheck()) {
                    (Some(Ok(_)), Err(problem)) => problem,
                    (item, _) => return Poll::Ready(item),
                },
            };
            interrupted = None;
            Poll::Ready(Some(Err(problem.into())))
        })
    }

    /// Waits until a request that [waits](Route::waits) must end.
    async fn interrupted(&self) -> Problem {
        tokio::select! {
            biased;
            () = drained(self.draining.subscribe()) => shutting_down().into(),
            problem = self.caller.revoked(&self.cluster) => self.refuse(problem),
            () = sleep(STRANGER_STREAM_TIME), if self.caller.is_stranger() => {
                let error = "unauthenticated streams are limited to 30 s";
                Problem::new(Code::RequestTimeout, error).retryable()
            }
        }
    }
}

/// Budgets.
impl Call {
    /// Returns whose share of the budgets the request uses.
    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    fn account(&self) -> Account {
        self.connection.account(self.client.clone())
    }

    fn permit(&self, budget: &Budget) -> Permit {
        let budget = if self.caller.is_stranger() { &self.memory.strangers } else { budget };
        budget.permit(self.account())
    }

    /// Charges the request itself, whose head has `bytes`.
    pub(super) fn admit(&self, bytes: usize) -> Result<(), Problem> {
        /// What a running request takes besides its head and its body.
        const REQUEST_BYTES: usize = 16 << 10;
        let Route { access, class, waits, .. } = *self.route;
        // Operators must see a node that has too many connections.
        let is_watched =
            matches!(access, Access::Public | Access::Monitor) && class == Class::Read && !waits;
        if !self.caller.is_stranger()
            && let Err(problem) = self.connection.admit(&self.client)
            && !is_watched
        {
            self.metrics.connections_refused.inc();
            return Err(problem);
        }
        let usual = if waits { &self.memory.streams } else { &self.memory.requests };
        let mut head = self.permit(usual);
        let mut is_charged = head.try_resize(REQUEST_BYTES + bytes);
        if !is_charged && is_watched {
            head = self.memory.strangers.permit(self.account());
            is_charged = head.try_resize(REQUEST_BYTES + bytes);
        }
        self.notes().head = Some(head);
        let overloaded = || Problem::overloaded("this client has too many requests in flight");
        is_charged.then_some(()).ok_or_else(overloaded)
    }

    /// Returns an empty permit for what a stream keeps while it lasts.
    pub(crate) fn stream_permit(&self) -> Permit {
        self.permit(&self.memory.streams)
    }

    /// Returns an empty permit for the body of the request.
    pub(crate) fn body_permit(&self) -> Permit {
        self.permit(&self.memory.requests)
    }

    /// Returns an empty permit for parts of the response.
    pub(crate) fn response_permit(&self) -> Permit {
        self.permit(&self.memory.responses)
    }

    /// Returns the budget for a watch: it reads on when the client has read the events of its other watches.
    pub(crate) fn watch_budget(&self) -> Arc<dyn WatchBudget> {
        Arc::new(Share(self.memory.events.clone(), self.account()))
    }

    /// Returns the largest body that the caller may send to a route that accepts `limit` bytes.
    pub(crate) fn body_limit(&self, limit: usize) -> usize {
        if self.caller.is_stranger() { limit.min(STRANGER_BODY_BYTES_MAX) } else { limit }
    }

    /// Waits for `reading`, which reads the body of the request, and checks that the caller has kept its rights
    /// meanwhile.
    pub(crate) async fn await_body<T>(
        &self,
        reading: impl Future<Output = T>,
    ) -> Result<T, Problem> {
        let mut limit = self.options.body_timeout;
        if self.caller.is_stranger() {
            limit = limit.min(STRANGER_BODY_TIMEOUT);
        }
        let read = in_time(limit, reading).await?;
        self.recheck().map(|()| read)
    }

    /// Counts bytes of the body of the request.
    pub(crate) fn count_received(&self, bytes: usize) {
        self.metrics.count_received(self.is_grpc, bytes);
        let mut notes = self.notes();
        notes.received_bytes += bytes as u64;
        if notes.is_recorded {
            let load = Load { received_bytes: bytes as u64, ..Load::default() };
            self.usage.add(self, notes.prefix.as_deref(), load);
        }
    }

    /// Lets the calls of a batch be counted, instead of the request that carries them.
    pub(crate) fn begin_calls(&self) {
        self.notes().has_calls = true;
    }

    /// Counts one call of a batch as a request. `needed` is its first permission.
    pub(crate) fn count_call(
        &self,
        class: Class,
        needed: Option<&Permission>,
        (status, elapsed): (StatusCode, Duration),
        (received_bytes, sent_bytes): (u64, u64),
    ) {
        let prefix = match needed {
            Some(Permission::Read(keys) | Permission::Write(keys)) => Some(first_segment(keys)),
            _ => None,
        };
        self.usage.add(self, prefix, Load::of_request(status.as_u16(), received_bytes, sent_bytes));
        self.metrics.observe_keys(class, status, elapsed);
    }

    /// Reads `body`, which may have `limit` bytes.
    pub(crate) async fn receive(
        &self,
        body: RequestBody,
        limit: usize,
    ) -> Result<Received, Problem> {
        let receiving = receive::receive(body, self.body_limit(limit), self.body_permit());
        let received = self.await_body(receiving).await??;
        self.count_received(received.bytes().len());
        Ok(received)
    }

    /// Returns how long a request waits its turn: longer than it takes to disconnect clients that do not read.
    fn turn_timeout(&self) -> Duration {
        (2 * self.options.timeouts.stall).max(TURN_TIMEOUT_MIN)
    }

    /// Reserves `bytes` to build the response in, instead of what it has reserved before; waits for them while the client's
    /// other requests have its share. What the response does not need is released when the handler returns.
    pub(crate) async fn reserve(&self, bytes: usize) -> Result<(), Problem> {
        let reserved = self.notes().reserved.take();
        let mut permit = reserved.unwrap_or_else(|| self.response_permit());
        let waited = Box::pin(timeout(self.turn_timeout(), permit.acquire(bytes))).await;
        self.notes().reserved = Some(permit);
        waited.map_err(|_| too_many_responses())
    }

    /// Returns a permit for `bytes` of a response that has several parts, and waits for it like [`reserve`](Self::reserve).
    pub(crate) async fn reserve_part(&self, bytes: usize) -> Result<Permit, Problem> {
        let mut permit = self.response_permit();
        let waited = Box::pin(timeout(self.turn_timeout(), permit.acquire(bytes))).await;
        waited.map(|()| permit).map_err(|_| too_many_responses())
    }

    /// Reserves `bytes` for a response that is built already, unless it would have to wait. Returns whether it may be sent.
    pub(crate) fn try_reserve(&self, bytes: usize) -> bool {
        bytes <= SMALL_BYTES
            || self.notes().reserved.get_or_insert_with(|| self.response_permit()).try_resize(bytes)
    }

    /// Waits until the response may be a download: one that is read from a snapshot while it is sent. Meanwhile it keeps
    /// only `held_bytes` of what it has reserved.
    pub(crate) async fn start_download(&self, held_bytes: usize) -> Result<(), Problem> {
        if self.notes().download.is_some() {
            return Ok(());
        }
        if let Some(reserved) = &mut self.notes().reserved {
            reserved.force(held_bytes);
        }
        let permit = timeout(self.turn_timeout(), self.downloads.wait(&self.client)).await;
        self.notes().download = Some(permit.map_err(|_| too_many_responses())?);
        Ok(())
    }

    /// Counts the progress of a download, if the response is one. Fails if it was too slow, and has lost its turn.
    pub(crate) fn record_download(&self, bytes: usize) -> Result<(), Error> {
        self.notes().download.as_ref().map_or(Ok(()), |permit| permit.record(bytes))
    }

    /// Reserves memory for a page, or for a scan that takes as long.
    pub(crate) async fn reserve_page(&self) -> Result<(), Problem> {
        self.reserve(PAGE_BYTES_MAX).await
    }

    /// Charges `data` of the response until the client has read it.
    pub(super) fn charge(&self, data: Bytes) -> Bytes {
        let reserved = self.notes().reserved.take();
        reserved.unwrap_or_else(|| self.response_permit()).attach(data)
    }
}

/// A client's share of a budget.
#[derive(Debug)]
struct Share(Budget, Account);

impl WatchBudget for Share {
    fn reserve(&self, bytes: usize) -> BoxFuture<'static, Reservation> {
        let mut permit = self.0.permit(self.1.clone());
        Box::pin(async move {
            permit.acquire(bytes).await;
            // A revision that is larger than the share is sent all the same: the watch could never pass it otherwise.
            Box::new(move |bytes: usize| permit.force(bytes.min(permit.amount()))) as Reservation
        })
    }
}

pub(super) fn too_many_responses() -> Problem {
    Problem::overloaded("this client has too many large responses in flight; retry shortly")
}

/// Returns the first key of `keys` up to its first `/`, which is not its first byte.
fn first_segment(keys: &KeyRange) -> &[u8] {
    let (Bound::Included(key) | Bound::Excluded(key)) = &keys.start else { return &[] };
    let key = &key[..key.len().min(PREFIX_BYTES_MAX)];
    key.iter().skip(1).position(|byte| *byte == b'/').map_or(key, |at| &key[..at + 2])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_is_the_first_segment_of_a_key() {
        for (key, prefix) in [("a/b/c", "a/"), ("/registry/pods", "/registry/"), ("flag", "flag")] {
            assert_eq!(first_segment(&KeyRange::key(key)), prefix.as_bytes());
        }
        assert_eq!(first_segment(&KeyRange::all()), b"");
        assert_eq!(first_segment(&KeyRange::key([b'x'; 100])).len(), PREFIX_BYTES_MAX);
    }
}
