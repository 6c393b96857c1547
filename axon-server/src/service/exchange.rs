//! Takes a request from its arrival to the head of its response, and records it.
//!
//! Each request is charged to its client's budgets (`budgets.rs`).

use super::budgets::too_many_responses;
use super::call::{CallOrigin, CallState};
use super::metrics::GrpcCall;
use super::request_id::{REQUEST_ID, RequestIds, chosen_id};
use super::{Call, Class, Node, RouteAccess};
use crate::auth::caller::Caller;
use crate::auth::guard::{Hosts, add_security_headers, unauthorized};
use crate::net::{Connection, Encrypted, RequestBody, client_behind, map_data};
use crate::wire::event_source;
use crate::wire::problem::{Code, Problem};
use crate::wire::usage::Load;
use axon_core::ClusterId;
use axon_core::serve::Trace;
use axon_core::serve::run_flag;
use axon_core::wire::problem::subcode;
use axon_core::wire::{CLUSTER_ID, SERVICE_VERSION};
use axum::body::{Body, HttpBody};
use axum::http::header::{CONNECTION, CONTENT_TYPE, ORIGIN};
use axum::http::{
    HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, Version,
};
use futures_util::FutureExt;
use http_body_util::BodyExt;
use std::any::Any;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

const SERVED_BY: HeaderName = HeaderName::from_static("x-axon-served-by");
pub(crate) const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");
/// Names a header of the request that had no effect.
const IGNORED: HeaderName = HeaderName::from_static("x-axon-ignored");
/// With the value `no`, nginx forwards each part of a response at once, instead of buffering it.
const BUFFERING: HeaderName = HeaderName::from_static("x-accel-buffering");
/// The most headers of a request: hyper's limit for HTTP/1.1.
const HEADERS_MAX: usize = 100;
/// The memory that a header takes besides its name and its value.
const HEADER_BYTES: usize = 128;
/// The status that is recorded if the client goes away before the response, as in nginx.
const CANCELLED: u16 = 499;

/// An extension of a response that reports an error with the HTTP status 200, as gRPC does. Holds
/// the status that metrics and logs record instead.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Failed(pub(crate) StatusCode);

/// Answers the requests of one server.
pub(crate) struct Service {
    pub(crate) node: Arc<Node>,
    hosts: Arc<Hosts>,
    served_by: HeaderValue,
    ids: RequestIds,
}

impl Service {
    /// Creates the service of `node`. `is_loopback` says whether only this machine can connect.
    pub(crate) fn new(node: Arc<Node>, is_loopback: bool) -> Self {
        let options = &node.options;
        let hosts = Arc::new(Hosts::of_node(is_loopback, options.public_hosts.clone()));
        let served_by = HeaderValue::from_str(&options.name)
            .unwrap_or_else(|_| HeaderValue::from_static("unnamed"));

        Self { node, hosts, served_by, ids: RequestIds::new() }
    }

    /// Admits `request` and returns the future of its response, or returns the response that
    /// refuses it.
    ///
    /// Never waits, so that requests beyond the budgets cannot pile up.
    pub(crate) fn begin(
        &self,
        request: Request<RequestBody>,
        connection: &Connection,
    ) -> Result<impl Future<Output = Response<Body>> + use<>, Box<Response<Body>>> {
        tracing::trace!(target: "axon_phases", "request received");

        // Without a required certificate, no other credentials count. Any other unauthenticated
        // client gets a second chance in `identify_again`, which reports the error.
        let lacks_certificate = self.lacks_certificate(&request, connection);
        let caller = if lacks_certificate {
            Caller::Unauthenticated
        } else {
            self.node.authenticator.identify(&request).unwrap_or(Caller::Unauthenticated)
        };
        let call = self.new_call(&request, connection, caller);

        // Only requests that may come from a browser have their host checked, because gRPC clients
        // name hosts that only they know. A browser sends `Origin` with every POST.
        let is_native_grpc = call.is_grpc && request.version() == Version::HTTP_2;
        let may_be_browser = !is_native_grpc || request.headers().contains_key(ORIGIN);

        // The response repeats the request id that the client chose. Otherwise it gets a generated
        // one, except in native gRPC.
        let trace = chosen_id(request.headers());
        let id = match trace {
            Some(_) => request.headers().get(REQUEST_ID).cloned(),
            None if may_be_browser => Some(self.ids.generate()),
            None => None,
        };

        // From here on the request is recorded, even if it is refused.
        self.node.metrics.running.inc();
        let begun = Instant::now();
        let exchange = Exchange {
            grpc: if call.is_grpc { GrpcCall::start(&self.node, call.route, begun) } else { None },
            is_event_source: call.route.waits && event_source::is_sender_of(&request),
            ignores_idempotency_key: call.route.ignores_idempotency_key
                && request.headers().contains_key(IDEMPOTENCY_KEY),
            call: Arc::new(call),
            method: request.method().clone(),
            begun,
            id,
            served_by: may_be_browser.then(|| self.served_by.clone()),
            hosts: may_be_browser.then(|| self.hosts.clone()),
            answered: None,
        };

        let call = &exchange.call;
        let checked = if lacks_certificate && call.route.needs_certificate {
            let flag = run_flag("tls-client-ca");
            let problem = unauthorized(format!("a client certificate is required ({flag})"));
            Err(problem.with_subcode(subcode::CERTIFICATE_REQUIRED))
        } else {
            exchange.check_site(&request)
        };
        let admitted = match checked {
            Ok(()) => admit(call, &request),
            Err(problem) => Err(call.audit_refusal(problem)),
        };
        if let Err(problem) = admitted {
            let refusal = exchange.refusal(problem);
            return Err(Box::new(exchange.finish(refusal)));
        }

        request.body().charge_unread(|| call.body_permit());
        Ok(exchange.run(request, trace))
    }

    /// Reports whether the client must present a certificate, and has not.
    fn lacks_certificate(&self, request: &Request<RequestBody>, connection: &Connection) -> bool {
        let options = &self.node.options;
        if let Some(encrypted) = request.extensions().get::<Encrypted>() {
            return encrypted.client.is_none() && options.requires_certificate();
        }

        // This machine is exempt only if it is listed: a load balancer may run on it.
        let address = connection.address();
        let is_exempt = options.plaintext_clients.iter().any(|network| network.contains(&address));
        !is_exempt && options.requires_certificate()
    }

    /// Finds the route of `request`, and the address of its client.
    fn new_call(
        &self,
        request: &Request<RequestBody>,
        connection: &Connection,
        caller: Caller,
    ) -> Call {
        let node = &self.node;
        let headers = request.headers();
        let path = request.uri().path();

        let route = node.router.find(request.method(), path);
        let media_type = headers.get(CONTENT_TYPE).map_or(&[][..], HeaderValue::as_bytes);

        let address = client_behind(&node.options.trusted_proxies, connection.address(), headers);
        let needs_target = route.api.has_grpc && node.cluster.config().api_address.is_empty();
        let arrival = CallOrigin {
            address: node.authenticator.address(headers, address),
            is_grpc: route.api.has_grpc && media_type.starts_with(b"application/grpc"),
            is_encrypted: request.extensions().get::<Encrypted>().is_some(),
            target: needs_target.then(|| Box::new(request.uri().clone())),
            // `Exchange::serve` refuses a malformed version.
            service_version: stated_version(headers).unwrap_or_default(),
            connection: connection.clone(),
        };
        let call = Call::new(node.clone(), route, caller, arrival);

        if route.audit.is_some() {
            call.set_audit_object(route.parameters(path).collect::<Vec<_>>().join("/"));
        }
        call
    }
}

/// Charges `request` to the budgets of `call`.
fn admit(call: &Call, request: &Request<RequestBody>) -> Result<(), Problem> {
    call.admit(head_bytes(request)?)
}

/// Returns the memory that the head of `request` takes.
fn head_bytes<B>(request: &Request<B>) -> Result<usize, Problem> {
    let headers = request.headers();
    if headers.len() > HEADERS_MAX {
        let problem = Problem::new(Code::HeadersTooLarge, "the request has too many headers");
        return Err(problem.detail("limit", HEADERS_MAX));
    }

    let target = request.uri().path_and_query().map_or(0, |target| target.as_str().len());
    let host = request.uri().authority().map_or(0, |host| host.as_str().len());
    let sizes =
        headers.iter().map(|(name, value)| name.as_str().len() + value.len() + HEADER_BYTES);
    Ok(target + host + sizes.sum::<usize>())
}

/// A request that is not answered yet.
///
/// It is recorded when this is dropped, so also if the client goes away first.
struct Exchange {
    call: Arc<Call>,
    grpc: Option<GrpcCall>,
    /// Whether the request opens a stream for a client that stops at an error status.
    is_event_source: bool,
    /// Whether the request has an `Idempotency-Key` that its route does not support.
    ignores_idempotency_key: bool,
    method: Method,
    begun: Instant,
    /// The request id. A gRPC call has one only if its client chose it.
    id: Option<HeaderValue>,
    /// `None` for gRPC, whose messages name the member, and whose responses no browser reads.
    served_by: Option<HeaderValue>,
    /// `None` if the request cannot come from a browser.
    hosts: Option<Arc<Hosts>>,
    /// `None` until the head of the response is ready.
    answered: Option<Answered>,
}

/// What is recorded about a response.
#[derive(Clone, Copy)]
struct Answered {
    status: StatusCode,
    /// The size of the body, as far as it is known in advance: 0 for a stream.
    sent_bytes: u64,
}

impl Answered {
    fn cancelled() -> Self {
        let status = StatusCode::from_u16(CANCELLED).expect("it has three digits");
        Self { status, sent_bytes: 0 }
    }
}

impl Exchange {
    /// Rejects `request` if a page of another site may have sent it.
    fn check_site(&self, request: &Request<RequestBody>) -> Result<(), Problem> {
        let Some(hosts) = &self.hosts else { return Ok(()) };
        let is_anonymous = matches!(*self.call.caller, Caller::Anonymous);
        hosts.for_request(request, is_anonymous).check(request)
    }

    /// Serves `request`, and turns an error or a panic into a response.
    async fn run(mut self, request: Request<RequestBody>, trace: Option<Trace>) -> Response<Body> {
        let served = {
            let serving = pin!(self.serve(request));
            let serving = AssertUnwindSafe(serving).catch_unwind();

            // Only an id that the client chose is sent to other nodes: nobody searches their logs
            // for a generated one.
            match trace {
                Some(trace) => trace.scope(serving).await,
                None => serving.await,
            }
        };

        let response = match served {
            Ok(Ok(response)) => response,
            Ok(Err(problem)) => self.refusal(problem),
            Err(panic) => {
                let message = panic_message(panic.as_ref());
                tracing::error!(request_id = self.id(), message, "a request panicked");
                self.refusal(Problem::panicked())
            }
        };
        self.finish(response)
    }

    /// Authorizes `request`, runs its handler, and checks that the response may be sent.
    async fn serve(&mut self, request: Request<RequestBody>) -> Result<Response<Body>, Problem> {
        let route = self.call.route;

        // This comes first. Otherwise a client that has reached the wrong cluster would only be
        // told that its token is invalid.
        if let Some(expected) = request.headers().get(CLUSTER_ID) {
            check_cluster(&self.call, expected)?;
        }
        stated_version(request.headers())?;

        // The first attempt may have revoked the credentials, so they are checked afterwards.
        self.call.attempts.admit(request.headers())?;

        if route.access != RouteAccess::Public {
            if self.call.caller.is_unauthenticated() {
                self.call = Box::pin(identify_again(&self.call, &request)).await?;
                // The cluster may turn out to have no users.
                self.check_site(&request).map_err(|problem| self.call.audit_refusal(problem))?;
            } else {
                self.call.catch_up_access(route.class).await?;
            }
            self.call.authorize(&route.access.needed()).await?;
            self.call.check_service_version()?;
        }

        let call = &self.call;
        let response = (route.handler)(call.clone(), request).await;

        // The caller may have lost a permission since it was authorized, and must not get data that
        // was written after that.
        if route.class == Class::Read && route.access != RouteAccess::Public {
            call.recheck_permissions()?;
        }

        // If the handler has reserved memory, resize that to what the response really takes.
        let bytes = response.body().size_hint().lower() as usize;
        if let Some(reserved) = &mut call.state().reserved {
            reserved.force(bytes);
            return Ok(response);
        }

        // Only a read can still be refused. A write has been applied, and its client must learn
        // that.
        if route.class == Class::Read && !call.try_reserve(bytes) {
            return Err(too_many_responses());
        }
        Ok(response)
    }

    /// Encodes `problem` in the format of the route's API.
    fn refusal(&self, problem: Problem) -> Response<Body> {
        (self.call.route.api.refuse)(&self.call, problem)
    }

    /// Adds the common headers, and makes the body subject to the budgets.
    fn finish(mut self, mut response: Response<Body>) -> Response<Body> {
        let status = match response.extensions().get::<Failed>() {
            Some(Failed(status)) => *status,
            None => response.status(),
        };
        let sent_bytes = response.body().size_hint().lower();
        self.answered = Some(Answered { status, sent_bytes });

        // Metrics and logs keep the status of the error.
        if self.is_event_source {
            response = event_source::keep_reconnecting(response);
        }

        self.add_headers(response.headers_mut());
        tracing::trace!(target: "axon_phases", "response ready");

        // The bytes of a stream are counted as they pass, because its size is not known here. Those
        // of a batch are counted with its calls.
        let call = self.call.clone();
        let is_stream = sent_bytes == 0 && !call.state().is_batch;
        let charge = move |data: bytes::Bytes| {
            if is_stream {
                check_and_count_streamed(&call, data.len())?;
            }
            Ok::<_, axum::Error>(call.charge(data))
        };

        // A gRPC call has its status in the headers if it has failed at once, and else in the
        // trailers. So it is observed until its body is dropped.
        let Some(mut grpc) = self.grpc.take() else {
            return response.map(|body| Body::new(map_data(body, charge)));
        };
        grpc.observe_status(response.headers());
        let observe = move |frame| {
            grpc.observe(&frame);
            frame
        };
        response.map(|body| Body::new(map_data(body, charge).map_frame(observe)))
    }

    fn add_headers(&mut self, headers: &mut HeaderMap) {
        let call = &self.call;
        if let Some(id) = &self.id {
            headers.insert(REQUEST_ID, id.clone());
        }

        if self.ignores_idempotency_key {
            headers.insert(IGNORED, HeaderValue::from_static("Idempotency-Key"));
        }

        if let Some(name) = self.served_by.take() {
            headers.insert(SERVED_BY, name);
            add_security_headers(headers);
            if call.route.waits {
                headers.insert(BUFFERING, HeaderValue::from_static("no"));
            }
        }

        // The connection is beyond the limit, and so still counts as unauthenticated. If it stayed
        // open, it would use up the small budget that new connections need.
        if !call.caller.is_unauthenticated() && !call.connection.is_admitted() {
            headers.insert(CONNECTION, HeaderValue::from_static("close"));
        }
    }

    fn id(&self) -> Option<&str> {
        self.id.as_ref().and_then(|id| id.to_str().ok())
    }

    /// Writes the request to the audit log, unless it is there as refused already.
    fn audit(&self, state: &CallState, status: u16) {
        let call = &self.call;
        if state.is_refused {
            return;
        }

        // The server's own refusals go through `Call::audit_refusal`, and have returned above. So
        // this one comes from the state machine, which checks each write again.
        if matches!(status, 401 | 403) && call.route.class.is_write() {
            let reason = "the write was not authorized at its position in the log";
            call.audit.refused(call.audit_entry(), reason);
        }

        // Anybody could fill the log with the failed requests of unauthenticated clients.
        let is_unauthenticated_failure = status >= 400 && call.caller.is_unauthenticated();
        if let Some(action) = call.route.audit
            && !is_unauthenticated_failure
        {
            call.audit.record(call.audit_entry(), action, &state.object, status);
        }
    }

    /// Writes the request to the log of slow requests and to the access log, where these apply.
    fn log(&self, state: &CallState, answered: Answered, elapsed: Duration) {
        let call = &self.call;
        macro_rules! log {
            ($level:ident, $target:literal, $($more:tt)*) => {
                tracing::$level!(
                    target: $target,
                    user = call.user(),
                    address = %call.address,
                    route = call.route.name,
                    prefix = state.prefix.as_ref().map(|prefix| prefix.escape_ascii().to_string()),
                    status = answered.status.as_u16(),
                    millis = elapsed.as_millis() as u64,
                    received_bytes = state.received_bytes,
                    sent_bytes = answered.sent_bytes,
                    request_id = self.id(),
                    $($more)*
                )
            };
        }

        let is_slow = elapsed >= call.cluster.config().slow_request && !call.route.waits;
        if is_slow && let Some(omitted) = call.slow_log.allow(call.caller.name().cloned()) {
            log!(warn, "axon_slow", omitted, "slow request");
        }
        if call.options.access_log {
            log!(info, "axon_access", "request");
        }
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        let call = &self.call;
        let elapsed = self.begun.elapsed();
        let answered = self.answered.unwrap_or_else(Answered::cancelled);
        let status = answered.status.as_u16();

        call.metrics.running.dec();
        call.metrics.observe(call.route, &self.method, answered.status, elapsed);

        let mut state = call.state();
        state.is_recorded = true;
        if !state.is_batch {
            let load = Load::of_request(status, state.received_bytes, answered.sent_bytes);
            call.usage.add(call, state.prefix.as_deref(), load);
        }

        self.audit(&state, status);
        self.log(&state, answered, elapsed);
    }
}

/// Checks that a streamed response may continue, and counts its next `bytes`. An error breaks the
/// response off.
fn check_and_count_streamed(call: &Call, bytes: usize) -> Result<(), axum::Error> {
    // A download is broken off when its caller loses a permission. A stream that waits is left to
    // `Call::guard_stream`, which tells the client the reason.
    if !call.route.waits && call.recheck_permissions().is_err() {
        return Err(axum::Error::new("the client's permission was revoked"));
    }
    call.record_download(bytes).map_err(axum::Error::new)?;

    let load = Load { sent_bytes: bytes as u64, ..Load::default() };
    call.usage.add(call, call.state().prefix.as_deref(), load);
    Ok(())
}

/// Rejects a request that is meant for another cluster.
fn check_cluster(call: &Call, expected: &HeaderValue) -> Result<(), Problem> {
    let expected = expected.to_str().unwrap_or_default().parse::<ClusterId>();
    let expected = expected.map_err(|error| Problem::bad_request(String::from(error)))?;

    // The cached id is much cheaper than the status, but may be from before the replica joined.
    if call.origin().cluster_id == expected || call.cluster.status()?.cluster_id == expected {
        return Ok(());
    }

    let error = format!("this node is not a member of cluster {expected}");
    Err(Problem::new(Code::OtherCluster, error))
}

/// Returns the version of the client's service, if it states one.
fn stated_version(headers: &HeaderMap) -> Result<Option<u32>, Problem> {
    let mut values = headers.get_all(SERVICE_VERSION).iter();
    let Some(value) = values.next() else { return Ok(None) };

    match value.to_str().map(str::parse) {
        Ok(Ok(version)) if values.next().is_none() => Ok(Some(version)),
        _ => Err(Problem::bad_request("`X-Axon-Service-Version` must be one whole number")),
    }
}

/// Identifies an unauthenticated client once more, after the replica has caught up: the token may
/// be new, or the replica may have just started. Returns the call that replaces `call`.
async fn identify_again(call: &Call, request: &Request<RequestBody>) -> Result<Arc<Call>, Problem> {
    // Catching up does not help a request without any credentials.
    if let Err(problem) = call.authenticator.identify(request)
        && problem.subcode() == Some(subcode::CREDENTIALS_REQUIRED)
    {
        return Err(call.audit_refusal(problem));
    }

    // Invalid credentials are reported even if the replica could not catch up.
    let caught_up = call.read_barrier().await;
    let caller =
        call.authenticator.identify(request).map_err(|problem| call.audit_refusal(problem))?;
    caught_up.map_err(|error| call.audit_refusal(error.into()))?;

    let identified = call.with_caller(caller);
    admit(&identified, request)?;
    Ok(Arc::new(identified))
}

fn panic_message(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("no message")
}
