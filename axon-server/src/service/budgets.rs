//! Charges the memory of a request to its client.
//!
//! Clients are identified by user, or else by address. Each holds [`Permit`]s for at most its fair
//! share of a [`Budget`].
//!
//! * The head and the body are charged as they arrive. Beyond the client's share, the request is
//!   refused.
//! * A handler gets its body only as [a value](Call::receive_value) or through
//!   [a parser](Call::receive_json). JSON is charged for its parsed size before it is parsed, and
//!   either stays charged until the request ends. `api/etcd/requests.rs` does the same for etcd's
//!   messages.
//! * A handler [reserves](Call::reserve) memory before it builds a large response, and waits for
//!   it if necessary. It gives up its earlier reservation first, so two requests cannot wait for
//!   each other.
//! * A response that is too large for that is a [download](Call::start_download): it is read from a
//!   snapshot while it is sent.
//! * A watch reads ahead only within its client's [share](Call::watch_budget).
//! * Unauthenticated clients have one small budget for everything, and
//!   stricter limits.

use super::{Call, Class, Route, RouteAccess};
use crate::net::receive::{self, ReceivedBody, in_time};
use crate::net::{Budget, BudgetAccount, ClientId, Permit, RequestBody};
use crate::wire::problem::Problem;
use crate::wire::shape::{JsonShape, VALUES_MAX};
use axon_core::Error;
use axon_core::limits::PAGE_BYTES_MAX;
use axon_core::serve::{Reservation, Txn, WatchBudget};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// The memory that a running request takes besides its head and its body.
const REQUEST_BYTES: usize = 16 << 10;
/// The memory that a JSON object or array takes once it is parsed, besides its strings.
const CONTAINER_BYTES: usize = 128;
/// The same for each further field or item in it.
const ITEM_BYTES: usize = 48;
/// The largest body of an unauthenticated client: a password, or a request to join.
const UNAUTHENTICATED_BODY_BYTES_MAX: usize = 8 << 10;
/// How long the body of an unauthenticated client may take to arrive.
const UNAUTHENTICATED_BODY_TIMEOUT: Duration = Duration::from_secs(5);
/// The shortest timeout of a wait for memory or for a download permit.
const WAIT_TIMEOUT_MIN: Duration = Duration::from_secs(5);
/// A response up to this size is never refused.
const SMALL_RESPONSE_BYTES: usize = 16 << 10;

/// Permits.
impl Call {
    /// Returns the client whose share of the budgets the request uses.
    pub(crate) fn client(&self) -> &ClientId {
        &self.client
    }

    fn account(&self) -> BudgetAccount {
        self.connection.account(self.client.clone())
    }

    fn permit(&self, budget: &Budget) -> Permit {
        let budget =
            if self.caller.is_unauthenticated() { &self.memory.unauthenticated } else { budget };
        budget.permit(self.account())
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

    /// Returns the budget for a watch. When the client's share is used up, the watch pauses until
    /// the client has read the events of its other watches.
    pub(crate) fn watch_budget(&self) -> Arc<dyn WatchBudget> {
        Arc::new(ClientShare { budget: self.memory.events.clone(), account: self.account() })
    }
}

/// The request.
impl Call {
    /// Charges the connection and the request itself, whose head takes `head_bytes`.
    pub(super) fn admit(&self, head_bytes: usize) -> Result<(), Problem> {
        // Health checks and monitoring must reach a node that is at its limits.
        let Route { access, class, waits, .. } = *self.route;
        let is_short_read = class == Class::Read && !waits;
        let is_monitoring =
            is_short_read && matches!(access, RouteAccess::Public | RouteAccess::Monitor);

        // A connection counts as unauthenticated until a request on it has identified its client.
        if !self.caller.is_unauthenticated()
            && let Err(problem) = self.connection.admit(&self.client)
            && !is_monitoring
        {
            self.metrics.connections_refused.inc();
            return Err(problem);
        }

        // If the client's share is used up, monitoring falls back to the budget of unauthenticated
        // clients.
        let bytes = REQUEST_BYTES + head_bytes;
        let mut head = if waits { self.stream_permit() } else { self.body_permit() };
        let mut is_charged = head.try_resize(bytes);
        if !is_charged && is_monitoring {
            head = self.memory.unauthenticated.permit(self.account());
            is_charged = head.try_resize(bytes);
        }
        self.state().head = Some(head);

        if !is_charged {
            return Err(Problem::overloaded("this client has too many requests in flight"));
        }
        Ok(())
    }

    /// Returns the largest body that the caller may send to a route that accepts `limit` bytes.
    pub(crate) fn body_limit(&self, limit: usize) -> usize {
        if self.caller.is_unauthenticated() {
            limit.min(UNAUTHENTICATED_BODY_BYTES_MAX)
        } else {
            limit
        }
    }

    /// Reads a `body` of up to `limit` bytes that is stored as it is.
    pub(crate) async fn receive_value(
        &self,
        body: RequestBody,
        limit: usize,
    ) -> Result<Bytes, Problem> {
        let received = self.receive(body, limit).await?;

        // `keep` copies the body if sharing it would keep the connection's read buffer alive.
        let value = received.keep(received.bytes());
        self.state().body = Some(received.into_permit());
        Ok(value)
    }

    /// Reads a `body` of up to `limit` bytes of JSON, and returns what `parse` makes of it.
    pub(crate) fn receive_json<T>(
        &self,
        body: RequestBody,
        limit: usize,
        parse: impl FnOnce(&ReceivedBody) -> Result<T, Problem>,
    ) -> impl Future<Output = Result<T, Problem>> {
        self.receive_json_within(body, limit, VALUES_MAX, parse)
    }

    /// Like [`receive_json`](Self::receive_json), for a route that accepts `values_max` values.
    pub(crate) async fn receive_json_within<T>(
        &self,
        body: RequestBody,
        limit: usize,
        values_max: usize,
        parse: impl FnOnce(&ReceivedBody) -> Result<T, Problem>,
    ) -> Result<T, Problem> {
        let mut received = self.receive(body, limit).await?;

        // The parsed strings are no longer than the body, which they replace.
        let JsonShape { containers, commas } = JsonShape::measure(received.bytes(), values_max)?;
        received.charge_growth(containers * CONTAINER_BYTES + commas * ITEM_BYTES)?;

        let parsed = parse(&received)?;
        self.state().body = Some(received.into_permit());
        Ok(parsed)
    }

    async fn receive(&self, body: RequestBody, limit: usize) -> Result<ReceivedBody, Problem> {
        let receiving = receive::receive(body, self.body_limit(limit), self.body_permit());
        let received = self.await_body(receiving).await??;
        self.count_received(received.bytes().len());
        Ok(received)
    }

    /// Runs `reading`, which reads the body of the request, with the timeout for bodies.
    pub(crate) async fn await_body<T>(
        &self,
        reading: impl Future<Output = T>,
    ) -> Result<T, Problem> {
        let mut limit = self.options.body_timeout;
        if self.caller.is_unauthenticated() {
            limit = limit.min(UNAUTHENTICATED_BODY_TIMEOUT);
        }
        let read = in_time(limit, reading).await?;

        // The client decides how long its body takes, and may have lost a permission meanwhile.
        self.recheck_permissions()?;
        Ok(read)
    }
}

/// The response.
impl Call {
    /// Returns how long a request waits for memory or for a download permit: longer than it takes
    /// to disconnect the clients that hold them and do not read.
    fn wait_timeout(&self) -> Duration {
        (2 * self.options.timeouts.stall).max(WAIT_TIMEOUT_MIN)
    }

    /// Reserves `bytes` to build the response in, replacing any earlier reservation. Waits while
    /// the client's share or the whole budget is used up.
    ///
    /// What the response does not need is released when the handler returns.
    pub(crate) async fn reserve(&self, bytes: usize) -> Result<(), Problem> {
        let mut permit = self.take_reserved();
        let waited = Box::pin(timeout(self.wait_timeout(), permit.acquire(bytes))).await;
        self.state().reserved = Some(permit);
        waited.map_err(|_| too_many_responses())
    }

    /// Reserves memory for one page of a response. A scan that
    /// needs little memory but takes as long as a page calls this too, to limit how many run.
    pub(crate) async fn reserve_page(&self) -> Result<(), Problem> {
        self.reserve(PAGE_BYTES_MAX).await
    }

    /// Returns how much to reserve for the values that `txn` returns, or `None` if they are small.
    ///
    /// The values may grow before `txn` is applied. Its response is charged in full all the same.
    pub(crate) async fn txn_reservation(&self, txn: &Txn) -> Option<usize> {
        let bytes = self.cluster.estimate_returned_bytes(txn).await;

        // A value takes up to twice its size in JSON.
        (bytes > SMALL_RESPONSE_BYTES).then_some(2 * bytes)
    }

    /// Like [`reserve`](Self::reserve), for one of several parts of a response. Each part has a
    /// permit of its own.
    pub(crate) async fn reserve_part(&self, bytes: usize) -> Result<Permit, Problem> {
        let mut permit = self.response_permit();
        let waited = Box::pin(timeout(self.wait_timeout(), permit.acquire(bytes))).await;
        waited.map_err(|_| too_many_responses())?;
        Ok(permit)
    }

    /// Reserves `bytes` for data that is already in memory, without waiting. Returns whether the
    /// response may be sent; it is then not refused, even if it is larger once it is encoded.
    pub(crate) fn try_reserve(&self, bytes: usize) -> bool {
        let mut state = self.state();
        let reserved = state.reserved.get_or_insert_with(|| self.response_permit());
        bytes <= SMALL_RESPONSE_BYTES || reserved.try_resize(bytes)
    }

    /// Reports whether a response may take `bytes` more only to save work. Such memory must never
    /// keep another request waiting, not even one of the same client.
    pub(crate) fn has_spare_memory(&self, bytes: usize) -> bool {
        let budget = &self.memory.responses;
        budget.used() + bytes <= budget.capacity() / 4
    }

    /// Waits for a permit to send a download: a response that is read from a snapshot while it is
    /// sent.
    ///
    /// The reservation first shrinks to `held_bytes`, the memory that the handler keeps while it
    /// waits. Otherwise waiting downloads would hold the memory that running ones need to finish.
    pub(crate) async fn start_download(&self, held_bytes: usize) -> Result<(), Problem> {
        if self.state().download.is_some() {
            return Ok(());
        }
        if let Some(reserved) = &mut self.state().reserved {
            reserved.force(held_bytes);
        }

        let waited = timeout(self.wait_timeout(), self.downloads.wait(&self.client)).await;
        let permit = waited.map_err(|_| too_many_responses())?;
        self.state().download = Some(permit);
        Ok(())
    }

    /// Counts the progress of the response, if it is a download. Fails if the download has lost its
    /// permit to another one.
    pub(crate) fn record_download(&self, bytes: usize) -> Result<(), Error> {
        self.state().download.as_ref().map_or(Ok(()), |permit| permit.record(bytes))
    }

    /// Charges `data` of the response until the client has read it.
    pub(super) fn charge(&self, data: Bytes) -> Bytes {
        self.take_reserved().attach(data)
    }

    /// Takes the reservation for the response, or returns an empty permit.
    fn take_reserved(&self) -> Permit {
        let reserved = self.state().reserved.take();
        reserved.unwrap_or_else(|| self.response_permit())
    }
}

/// A client's share of a budget.
#[derive(Debug)]
struct ClientShare {
    budget: Budget,
    account: BudgetAccount,
}

impl WatchBudget for ClientShare {
    fn reserve(&self, bytes: usize) -> BoxFuture<'static, Reservation> {
        let mut permit = self.budget.permit(self.account.clone());
        Box::pin(async move {
            permit.acquire(bytes).await;

            // A `Reservation` is a function that resizes the permit, and holds it until it is
            // dropped. It only shrinks: a revision that is larger than the share is sent all the
            // same, because the watch could never get past it otherwise.
            Box::new(move |bytes: usize| permit.force(bytes.min(permit.amount()))) as Reservation
        })
    }
}

pub(super) fn too_many_responses() -> Problem {
    Problem::overloaded("too many large responses are in flight; retry shortly")
}
