//! The table of routes, and the handlers of three APIs: Axon's own, etcd's and the dashboard's. The
//! first two do not know each other.
//!
//! Handlers bound their memory and never block:
//!
//! * A handler [reserves](Call::reserve_page) the memory for a page before reading it.
//! * A larger response is streamed, and needs a [permit](Call::start_download).
//! * [`Cluster::scan`](axon_core::Cluster::scan) runs slow or blocking work on a thread pool, and
//!   [`Cluster::lookup`](axon_core::Cluster::lookup) does the same for a read of a few rows.

#[cfg(feature = "dashboard")]
pub mod dashboard;
pub(crate) mod etcd;
pub(crate) mod rest;
mod table;

#[cfg(feature = "dashboard")]
pub use table::monitor_router;

use crate::net::RequestBody;
use crate::service::{Api, Call, Class, Handler, Route, RouteAccess, Router, Rules};
use crate::wire::problem::{Code, Problem};
use axum::body::Body;
use axum::http::{Method, Request, Response};
use futures_util::FutureExt;
use std::future::ready;
use std::sync::LazyLock;

/// Returns all routes: those of Axon's own API, the methods of etcd's, and those of the dashboard.
#[must_use]
pub fn routes() -> &'static [Route] {
    static ROUTES: LazyLock<Vec<Route>> = LazyLock::new(|| {
        [table::rest(), table::etcd(), table::dashboard()].into_iter().flatten().collect()
    });
    &ROUTES
}

/// Returns the routes that match `path`, one for each method.
#[must_use]
pub fn routes_at(path: &str) -> &'static [&'static Route] {
    router().at(path)
}

/// Returns the router that finds the route of each request.
pub(crate) fn router() -> &'static Router {
    static ROUTER: LazyLock<Router> = LazyLock::new(|| Router::new(routes(), fallback()));
    &ROUTER
}

/// Returns the route of the requests that match no line of the table.
fn fallback() -> Route {
    /// Such a request may be meant for either API.
    const EITHER: Api = Api {
        has_grpc: true,
        refuse: |call, problem| {
            let api = if call.is_grpc { etcd::API } else { rest::API };
            (api.refuse)(call, problem)
        },
    };

    let rules = Rules {
        access: RouteAccess::Public,
        class: Class::Read,
        waits: false,
        needs_certificate: true,
        audit: None,
    };
    let handler: Handler = |call, request| ready(unknown(&call, &request)).boxed();
    let mut route = Route::new(&EITHER, Method::GET, vec!["other".into()], rules, handler);

    // It stands for any method, so logs name none.
    route.name.clone_from(&route.label);
    route
}

/// Answers a request that has no route: its path is unknown, or does not allow its method.
fn unknown(call: &Call, request: &Request<RequestBody>) -> Response<Body> {
    let path = request.uri().path();
    let routes = call.router.at(path);

    let is_gateway = path.starts_with("/v3/") || path.starts_with("/v3beta/");
    if call.is_grpc || (is_gateway && routes.is_empty()) {
        return etcd::unknown(call, path);
    }
    if routes.is_empty() {
        return rest::respond(Err(Problem::new(Code::NotFound, "no such path")));
    }

    let methods = routes.iter().map(|route| match route.method {
        Method::GET => "GET, HEAD",
        ref other => other.as_str(),
    });
    let allowed = methods.collect::<Vec<_>>().join(", ");
    rest::respond(Err(Problem::method_not_allowed(&allowed)))
}
