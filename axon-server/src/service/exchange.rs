//! A request from its arrival to the head of its response.

use super::call::too_many_responses;
use super::metrics::GrpcCall;
use super::request_id::{REQUEST_ID, RequestIds, chosen_id};
use super::{Access, Call, Class, Node};
use crate::auth::caller::{Caller, MISSING};
use crate::auth::guard::{Hosts, add_security_headers};
use crate::net::{Connection, Encrypted, RequestBody, map_data};
use crate::wire::problem::{Code, Problem};
use crate::wire::usage::Load;
use axon_core::wire::CLUSTER_ID;
use axon_core::{ClusterId, Trace};
use axum::body::{Body, HttpBody};
use axum::http::header::{CONNECTION, CONTENT_TYPE, ORIGIN};
use axum::http::{HeaderName, HeaderValue, Method, Request, Response, StatusCode, Version};
use futures_util::FutureExt;
use http_body_util::BodyExt;
use std::any::Any;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::time::Instant;

const SERVED_BY: HeaderName = HeaderName::from_static("x-axon-served-by");
/// With `no`, nginx forwards each part of a response at once, instead of filling its buffer first.
const BUFFERING: HeaderName = HeaderName::from_static("x-accel-buffering");
/// The most headers of a request: hyper's limit for HTTP/1.1.
const HEADERS_MAX: usize = 100;
/// What a header takes besides its name and its value.
const HEADER_BYTES: usize = 128;
/// The status of a request whose client has gone before it was answered, as nginx writes it.
const CANCELLED: u16 = 499;

/// An extension of a response that reports an error with the status 200, as gRPC does: the status that it stands for.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Failed(pub(crate) StatusCode);

/// Answers the requests of one server.
pub(crate) struct Service {
    pub(crate) node: Arc<Node>,
    hosts: Hosts,
    served_by: HeaderValue,
    ids: RequestIds,
}

impl Service {
    /// `local`: whether only this machine can connect.
    pub(crate) fn new(node: Arc<Node>, local: bool) -> Self {
        let options = &node.options;
        let hosts = Hosts::of_node(options.token.is_some(), local, options.public_hosts.clone());
        let served_by = HeaderValue::from_str(&options.name)
            .unwrap_or_else(|_| HeaderValue::from_static("unnamed"));
        Self { node, hosts, served_by, ids: RequestIds::new() }
    }

    /// Admits `request` and returns what answers it, or refuses it. Does not wait, so that requests beyond the budgets
    /// never pile up.
    pub(crate) fn begin(
        &self,
        request: Request<RequestBody>,
        connection: &Connection,
    ) -> Result<impl Future<Output = Response<Body>> + use<>, Box<Response<Body>>> {
        tracing::trace!(target: "axon_steps", "request received");
        let (node, headers) = (&self.node, request.headers());
        let route = node.router.find(request.method(), request.uri().path());
        let media_type = headers.get(CONTENT_TYPE).map_or(&[][..], HeaderValue::as_bytes);
        let is_grpc = route.api.has_grpc && media_type.starts_with(b"application/grpc");
        // gRPC clients name hosts that only they know. A browser sends `Origin` with every POST.
        let is_browser =
            !is_grpc || request.version() != Version::HTTP_2 || headers.contains_key(ORIGIN);
        let checked = if is_browser { self.hosts.check(&request) } else { Ok(()) };
        let caller = node.authenticator.identify(&request).unwrap_or(Caller::Stranger);
        let address = node.authenticator.address(headers, connection.address());
        let is_encrypted = request.extensions().get::<Encrypted>().is_some();
        let call = Call::new(
            node.clone(),
            route,
            caller,
            address,
            is_grpc,
            is_encrypted,
            connection.clone(),
        );
        if route.audit.is_some() {
            call.acts_on(route.parameters(request.uri().path()).collect::<Vec<_>>().join("/"));
        }
        let trace = chosen_id(headers);
        let id = match trace {
            Some(_) => headers.get(REQUEST_ID).cloned(),
            None => is_browser.then(|| self.ids.generate()),
        };
        node.metrics.running.inc();
        let exchange = Exchange {
            grpc: GrpcCall::start(&call),
            call: Arc::new(call),
            method: request.method().clone(),
            begun: Instant::now(),
            id,
            served_by: is_browser.then(|| self.served_by.clone()),
            answered: None,
        };
        let call = &exchange.call;
        let checked = checked.map_err(|problem| call.refuse(problem));
        match checked.and_then(|()| call.admit(head_bytes(&request)?)) {
            Ok(()) => {
                request.body().charge_unread(|| call.body_permit());
                Ok(exchange.run(request, trace))
            }
            Err(problem) => {
                let refusal = (route.api.refuse)(call, problem);
                Err(Box::new(exchange.finish(refusal)))
            }
        }
    }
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

/// A request that is not answered yet. It is recorded when this is dropped, so also if its client has gone.
struct Exchange {
    call: Arc<Call>,
    grpc: Option<GrpcCall>,
    method: Method,
    begun: Instant,
    /// A response to gRPC only returns the id that its client chose.
    id: Option<HeaderValue>,
    /// `None` for gRPC: no browser reads its response, which names its member.
    served_by: Option<HeaderValue>,
    /// The status of the response, and its size as far as it is known.
    answered: Option<(StatusCode, u64)>,
}

impl Exchange {
    async fn run(mut self, request: Request<RequestBody>, trace: Option<Trace>) -> Response<Body> {
        let served = {
            let serving = pin!(self.serve(request));
            let serving = AssertUnwindSafe(serving).catch_unwind();
            // Only an id that the client chose is sent to other nodes: nobody searches their logs for a generated
            // one.
            match trace {
                Some(trace) => trace.scope(serving).await,
                None => serving.await,
            }
        };
        let served = served.unwrap_or_else(|panic| {
            let message = panic_message(panic.as_ref());
            tracing::error!(request_id = self.id(), message, "a request panicked");
            Err(Problem::panicked())
        });
        let response =
            served.unwrap_or_else(|problem| (self.call.route.api.refuse)(&self.call, problem));
        self.finish(response)
    }

    async fn serve(&mut self, request: Request<RequestBody>) -> Result<Response<Body>, Problem> {
        let route = self.call.route;
        if let Some(expected) = request.headers().get(CLUSTER_ID) {
            check_cluster(&self.call, expected)?;
        }
        if route.access != Access::Public {
            if self.call.caller.is_stranger() {
                self.call = Box::pin(identify_again(&self.call, &request)).await?;
            } else {
                self.call.catch_up(route.class).await?;
            }
            self.call.authorize(&route.access.needed()).await?;
        }
        let call = &self.call;
        let response = (route.handler)(call.clone(), request).await;
        let bytes = response.body().size_hint().lower() as usize;
        if route.class == Class::Read && route.access != Access::Public {
            // This replica may have learned of the end of a permission only together with the data.
            call.recheck()?;
        }
        if let Some(reserved) = &mut call.notes().reserved {
            reserved.force(bytes);
            return Ok(response);
        }
        if route.class == Class::Read && !call.try_reserve(bytes) {
            return Err(too_many_responses());
        }
        Ok(response)
    }

    /// Adds the common headers, and makes the body subject to the budgets.
    fn finish(mut self, mut response: Response<Body>) -> Response<Body> {
        let call = self.call.clone();
        let failed = response.extensions().get::<Failed>();
        let bytes = response.body().size_hint().lower();
        self.answered = Some((failed.map_or(response.status(), |failed| failed.0), bytes));
        let headers = response.headers_mut();
        headers.extend(self.id.clone().map(|id| (REQUEST_ID, id)));
        if let Some(name) = self.served_by.take() {
            headers.insert(SERVED_BY, name);
            add_security_headers(headers);
            if call.route.waits {
                headers.insert(BUFFERING, HeaderValue::from_static("no"));
            }
        }
        if !call.caller.is_stranger() && !call.connection.is_admitted() {
            // Otherwise its client would keep it, and be rejected even when there is room again.
            headers.insert(CONNECTION, HeaderValue::from_static("close"));
        }
        tracing::trace!(target: "axon_steps", "response ready");
        let is_stream = bytes == 0 && !call.notes().has_calls;
        let charge = move |data: bytes::Bytes| {
            if is_stream {
                // A download ends with its permission. Other streams say why: see `Call::guard`.
                if !call.route.waits && call.recheck().is_err() {
                    return Err(axum::Error::new("the client's permission was revoked"));
                }
                call.record_download(data.len()).map_err(axum::Error::new)?;
                let load = Load { sent_bytes: data.len() as u64, ..Load::default() };
                call.usage.add(&call, call.notes().prefix.as_deref(), load);
            }
            Ok(call.charge(data))
        };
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

    fn id(&self) -> Option<&str> {
        self.id.as_ref().and_then(|id| id.to_str().ok())
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        let (call, elapsed) = (&self.call, self.begun.elapsed());
        let cancelled = || (StatusCode::from_u16(CANCELLED).expect("it has three digits"), 0);
        let (status, sent_bytes) = self.answered.unwrap_or_else(cancelled);
        call.metrics.running.dec();
        call.metrics.observe(call.route, &self.method, status, elapsed);

        let (mut notes, status) = (call.notes(), status.as_u16());
        notes.is_recorded = true;
        let received_bytes = notes.received_bytes;
        if !notes.has_calls {
            let load = Load::of_request(status, received_bytes, sent_bytes);
            call.usage.add(call, notes.prefix.as_deref(), load);
        }

        // Only the state machine refuses a write without `Call::refuse`.
        let is_denied = matches!(status, 401 | 403) && call.route.class == Class::Write;
        if is_denied && !notes.is_refused {
            call.audit
                .refused(call.entry(), "the write was not authorized at its place in the log");
        }

        // What a stranger did not achieve is a refusal, or nothing.
        let counts = !notes.is_refused && (status < 400 || !call.caller.is_stranger());
        if let Some(action) = call.route.audit.filter(|_| counts) {
            call.audit.record(call.entry(), action, &notes.object, status);
        }
        let is_slow = elapsed >= call.options.slow_request && !call.route.waits;
        let omitted = is_slow.then(|| call.slow.admit(call.caller.name().cloned())).flatten();
        macro_rules! log {
            ($level:ident, $target:literal, $($more:tt)*) => {
                tracing::$level!(
                    target: $target,
                    user = call.entry().user,
                    address = %call.address,
                    route = call.route.name,
                    prefix = notes.prefix.as_ref().map(|it| it.escape_ascii().to_string()),
                    status,
                    millis = elapsed.as_millis() as u64,
                    received_bytes,
                    sent_bytes,
                    request_id = self.id(),
                    $($more)*
                )
            };
        }
        if let Some(omitted) = omitted {
            log!(warn, "axon_slow", omitted, "slow request");
        }
        if call.options.access_log {
            log!(info, "axon_access", "request");
        }
    }
}

/// Rejects a request for another cluster. That comes first: its token would be unknown here as well.
fn check_cluster(call: &Call, expected: &HeaderValue) -> Result<(), Problem> {
    let expected = expected.to_str().unwrap_or_default().parse::<ClusterId>();
    let expected = expected.map_err(Problem::bad_request)?;
    if call.origin().cluster_id == expected || call.cluster.status()?.cluster_id == expected {
        return Ok(());
    }
    Err(Problem::new(
        Code::OtherCluster,
        format!("this node is not a member of cluster {expected}"),
    ))
}

/// Identifies a stranger once more, after the replica has caught up: its token may be new, or the replica may be.
async fn identify_again(call: &Call, request: &Request<RequestBody>) -> Result<Arc<Call>, Problem> {
    let caller = match call.authenticator.identify(request) {
        Err(problem) if problem.message() == MISSING => Err(problem),
        _ => {
            let caught_up = call.latest_snapshot().await;
            let caller = call.authenticator.identify(request);
            caller.and_then(|caller| Ok(caught_up.map(|_| caller)?))
        }
    };
    let caller = caller.map_err(|problem| call.refuse(problem))?;
    let Call { node, route, address, is_grpc, is_encrypted, connection, .. } = call;
    let known = Call::new(
        node.clone(),
        route,
        caller,
        *address,
        *is_grpc,
        *is_encrypted,
        connection.clone(),
    );
    known.acts_on(std::mem::take(&mut call.notes().object));
    known.admit(head_bytes(request)?)?;
    Ok(Arc::new(known))
}

fn panic_message(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("no message")
}
