//! The path of a request: identify it, check it, call its route, add the common headers.
//!
//! One function does what a stack of layers would (request id, catching panics, metrics) without boxing a
//! future per layer. The routes of keys are called directly; axum's router finds all others. A future is as large
//! as its largest branch and is copied several times, so each route is boxed. Guarantees:
//!
//! * No route runs unless [`Hosts`] accept the request, and its sender has shown a valid token, if there are
//!   any ([`Authenticator`]).
//! * Routes of keys check the permission for the keys; [`needed`] has that of the others.
//! * Every response carries `X-Request-Id`, `X-Axon-Served-By` and the headers that make it harmless in a
//!   browser. A response to gRPC only returns the id that its client chose: no browser reads it, and it names its member.
//! * A panic in a route is answered like any other error, with an unknown outcome.
//! * Requests are not logged, unless they hit a bug of the server.

pub(crate) mod metrics;
pub(crate) mod node;

use crate::Options;
use crate::api::etcd;
use crate::api::rest::openapi;
use crate::api::rest::{freshness as v1, kv};
use crate::auth::caller::{Authenticator, Caller, Scope};
use crate::auth::guard::{self, Hosts};
use crate::net::{Encrypted, RequestBody};
use crate::service::metrics::{self, Route};
use crate::service::node::Shared;
use crate::wire::problem::{Code, Problem};
use axon_core::access::Permission;
use axon_core::{Cluster, Trace};
use axum::body::Body;
use axum::extract::{MatchedPath, Request as AxumRequest, State};
use axum::http::header::CONNECTION;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, Version};
use axum::middleware::{self, Next};
use axum::response::IntoResponse;
use axum::{Extension, Router};
use bytes::Bytes;
use futures_util::FutureExt;
use std::any::Any;
use std::fmt::Write;
use std::net::IpAddr;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;
use tower::ServiceExt;

const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
const SERVED_BY: HeaderName = HeaderName::from_static("x-axon-served-by");

/// The HTTP application.
pub(crate) struct App {
    pub(crate) shared: Arc<Shared>,
    router: Router,
    hosts: Hosts,
    authenticator: Authenticator,
    served_by: HeaderValue,
    ids: RequestIds,
}

impl App {
    /// `local`: whether only this machine can connect.
    pub(crate) fn new(cluster: Cluster, options: Options, local: bool) -> Self {
        let hosts = Hosts::of_node(options.token.is_some(), local, options.advertised_host.clone());
        let authenticator = Authenticator::new(
            cluster.clone(),
            options.token.clone(),
            options.launcher_token.clone(),
        );
        let served_by = HeaderValue::from_str(&options.name)
            .unwrap_or_else(|_| HeaderValue::from_static("unnamed"));
        let (routes, api) = openapi::router().split_for_parts();
        let shared = Arc::new(Shared::new(cluster, options, api.paths.paths.into_keys()));
        Self {
            router: router(routes, shared.clone()),
            shared,
            hosts,
            authenticator,
            served_by,
            ids: RequestIds::new(),
        }
    }

    /// Answers `request`, which comes from `address`.
    ///
    /// `over` is the maximum number of connections if this one exceeds it: then only health checks are
    /// served, and the connection is closed after the response.
    pub(crate) async fn handle(
        &self,
        request: Request<RequestBody>,
        address: IpAddr,
        over: Option<usize>,
    ) -> Response<Body> {
        let begun = Instant::now();
        tracing::trace!(target: "axon_steps", "request received");
        // Dropped with this future, also if the client disconnects.
        let _running = self.shared.requests.running.clone();
        let trace = chosen_id(request.headers());
        let method = metrics::method_index(request.method());
        let is_grpc = is_grpc(&request);
        let id = match trace {
            Some(_) => request.headers().get(REQUEST_ID).cloned(),
            None => (!is_grpc).then(|| self.ids.generate()),
        };
        let dispatched = pin!(self.dispatch(request, address, over));
        let dispatched = AssertUnwindSafe(dispatched).catch_unwind();
        // Only an id that the client chose is sent to other nodes: nobody searches their logs for a generated
        // one.
        let result = match trace {
            Some(trace) => trace.scope(dispatched).await,
            None => dispatched.await,
        };
        let (route, mut response) = result.unwrap_or_else(|panic| {
            let message = panic_message(panic.as_ref());
            let request_id = id.as_ref().and_then(|id| id.to_str().ok());
            tracing::error!(request_id, message, "a request panicked");
            (Route::OTHER, Problem::panicked().into_response())
        });
        let headers = response.headers_mut();
        if let Some(id) = id {
            headers.insert(REQUEST_ID, id);
        }
        if !is_grpc {
            headers.insert(SERVED_BY, self.served_by.clone());
            guard::add_security_headers(headers);
        }
        if over.is_some() {
            headers.insert(CONNECTION, HeaderValue::from_static("close"));
        }
        tracing::trace!(target: "axon_steps", "response ready");
        self.shared.requests.observe(route, method, response.status(), begun.elapsed());
        response
    }

    /// Rejects most requests on a connection that exceeds the maximum.
    fn admit(&self, request: &Request<RequestBody>, over: Option<usize>) -> Result<(), Problem> {
        const HEALTH: [&str; 4] = ["/livez", "/readyz", "/metrics", "/v1/status"];
        match over {
            Some(connections_max) if !HEALTH.contains(&request.uri().path()) => {
                self.shared.requests.connections_refused.fetch_add(1, Ordering::Relaxed);
                Err(Problem::too_many_connections(connections_max))
            }
            _ => Ok(()),
        }
    }

    async fn dispatch(
        &self,
        mut request: Request<RequestBody>,
        address: IpAddr,
        over: Option<usize>,
    ) -> (Route, Response<Body>) {
        let admitted = match self.identify(&request, address).await {
            Ok(caller) => self.admit(&request, over).map(|()| caller),
            Err(problem) => Err(problem),
        };
        if etcd::is_addressed(&request) {
            return (Route::ETCD, etcd::answer(&self.shared, request, admitted).await);
        }
        let caller = match admitted {
            Ok(caller) => caller,
            Err(problem) => return (Route::OTHER, problem.into_response()),
        };
        let path = request.uri().path();
        let reads = matches!(*request.method(), Method::GET | Method::HEAD);
        let (route, response) = if path.starts_with(kv::PAIRS) {
            let answer = Box::pin(kv::pair(&self.shared, &caller, request)).await;
            (Route::PAIR, answer.unwrap_or_else(Problem::into_response))
        } else if path == "/kv" {
            let answer = Box::pin(kv::all_pairs(&self.shared, &caller, &request)).await;
            (Route::ALL, answer.unwrap_or_else(Problem::into_response))
        } else if let Some(route) = v1::route(path) {
            (route, Box::pin(v1::answer(&self.shared, &caller, route, request)).await)
        } else {
            request.extensions_mut().insert(caller.clone());
            Box::pin(self.route(request)).await
        };
        // This replica may have learned of the end of a permission only together with the data.
        if reads
            && response.status().is_success()
            && let Err(problem) = caller.still_may()
        {
            return (route, problem.into_response());
        }
        (route, response)
    }

    /// Rejects pages of other sites and clients without a valid token.
    async fn identify<B>(&self, request: &Request<B>, address: IpAddr) -> Result<Caller, Problem> {
        // Browsers speak HTTP/1.1 here: see `tls`. And gRPC clients name hosts that only they know.
        if !is_grpc(request) {
            self.hosts.check(request)?;
        }
        let address = self.authenticator.address(request.headers(), address);
        let path = request.uri().path();
        let scope = match path {
            _ if OPEN.contains(&path) || etcd::is_open(path) => {
                return Ok(Authenticator::anyone(address));
            }
            "/health" | "/metrics" | "/version" | "/openapi.json" => Scope::Process,
            "/v1/watch" => Scope::Keys,
            _ if ["/kv", "/v1/leases"].iter().any(|keys| path.starts_with(keys)) => Scope::Keys,
            _ if v1::route(path).is_some() || etcd::is_addressed(request) => Scope::Keys,
            _ => Scope::Replica,
        };
        let encrypted = request.extensions().get::<Encrypted>();
        let certified = encrypted.and_then(|encrypted| encrypted.client.as_deref());
        self.authenticator.identify(request.headers(), certified, address, scope).await
    }

    /// Answers with one of [`routes`].
    async fn route(&self, request: Request<RequestBody>) -> (Route, Response<Body>) {
        let Ok(response) = self.router.clone().oneshot(request.map(Body::new)).await;
        let route = response.extensions().get::<Route>().copied().unwrap_or(Route::OTHER);
        (route, response)
    }
}

fn is_grpc<B>(request: &Request<B>) -> bool {
    request.version() == Version::HTTP_2 && etcd::is_grpc(request.headers())
}

/// Paths that need no token.
const OPEN: [&str; 5] = ["/livez", "/readyz", "/v1/login", "/v1/join", "/v1/renew"];

/// Returns the permission that a route needs besides a token. `None`: none, or the route checks the keys or the
/// user itself. A route that is not listed needs `admin`.
fn needed(pattern: &str) -> Option<Permission> {
    match pattern {
        "/v1/watch"
        | "/v1/leases"
        | "/v1/leases/{id}"
        | "/v1/leases/{id}/keepalive"
        | "/v1/tokens"
        | "/v1/tokens/{user}/{name}"
        | "/v1/join"
        | "/v1/renew"
        | "/v1/login"
        | "/v1/logout"
        | "/v1/me"
        | "/health"
        | "/livez"
        | "/readyz"
        | "/version"
        | "/openapi.json" => None,
        "/v1/snapshot"
        | "/v1/status"
        | "/v1/members"
        | "/v1/members/{id}"
        | "/v1/members/{id}/promote"
        | "/v1/events"
        | "/v1/leader/transfer"
        | "/metrics" => Some(Permission::Operator),
        _ => Some(Permission::Admin),
    }
}

fn router(router: Router<Arc<Shared>>, shared: Arc<Shared>) -> Router {
    const UNSUPPORTED: &str = "this path does not support the method; see `Allow`";
    router
        .method_not_allowed_fallback(async || Problem::new(Code::MethodNotAllowed, UNSUPPORTED))
        .fallback(async || Problem::new(Code::NotFound, "no such path"))
        .layer(middleware::from_fn_with_state(shared.clone(), admit))
        .with_state(shared)
}

/// Checks what the route needs. Attaches the route to the response, for the metrics.
async fn admit(
    State(shared): State<Arc<Shared>>,
    Extension(caller): Extension<Caller>,
    request: AxumRequest,
    next: Next,
) -> axum::response::Response {
    let matched = request.extensions().get::<MatchedPath>().map(MatchedPath::as_str);
    let route = matched.map_or(Route::OTHER, |pattern| shared.requests.route(pattern));
    let admitted = match matched.and_then(needed) {
        Some(permission) => caller.may(|| vec![permission]).await,
        None => Ok(()),
    };
    let mut response = match admitted {
        Ok(()) => next.run(request).await,
        Err(problem) => problem.into_response(),
    };
    response.extensions_mut().insert(route);
    response
}

fn panic_message(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("no message")
}

/// Generates unique ids for requests without a valid one.
struct RequestIds {
    /// Random, so that ids of two processes, or of one before and after a restart, differ.
    prefix: u64,
    next: AtomicU64,
}

impl RequestIds {
    fn new() -> Self {
        Self { prefix: axon_core::runtime::random_u128() as u64, next: AtomicU64::new(1) }
    }

    fn generate(&self) -> HeaderValue {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let mut text = String::with_capacity(33);
        write!(text, "{:016x}-{number:x}", self.prefix).expect("writing to a string succeeds");
        let id = HeaderValue::from_maybe_shared(Bytes::from(text));
        id.expect("hexadecimal digits are a valid header")
    }
}

/// Returns the id that the client chose, if it is short and of harmless characters: it is written to logs.
fn chosen_id(headers: &HeaderMap) -> Option<Trace> {
    let harmless = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_.:/+=@".contains(byte);
    let id = headers.get(REQUEST_ID)?.to_str().ok();
    Trace::new(id.filter(|id| id.as_bytes().iter().all(harmless))?)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn chosen(id: &[u8]) -> Option<Trace> {
        chosen_id(&HeaderMap::from_iter([(REQUEST_ID, HeaderValue::from_bytes(id).unwrap())]))
    }

    #[test]
    fn only_a_valid_request_id_is_kept() {
        assert_eq!(chosen(b"trace-1:a/b").unwrap().as_str(), "trace-1:a/b");
        let long = [b'a'; Trace::BYTES_MAX + 1];
        for bad in [&b"two words"[..], b"", b"\xff", b"<script>", &long] {
            assert_eq!(chosen(bad), None);
        }
    }

    #[test]
    fn generated_request_ids_are_valid_and_unique() {
        let ids = RequestIds::new();
        assert!(chosen(ids.generate().as_bytes()).is_some());
        assert_ne!(ids.generate(), ids.generate());
    }
}
