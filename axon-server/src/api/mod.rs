//! The table of routes, and the handlers of Axon's API, of etcd's and of the dashboard's. The first two do not know each
//! other.

#[cfg(feature = "dashboard")]
pub mod dashboard;
pub(crate) mod etcd;
pub(crate) mod rest;
mod table;

#[cfg(feature = "dashboard")]
pub use table::monitor_router;

use crate::net::RequestBody;
use crate::service::{Access, Api, Call, Class, Route, Router, Rules};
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

pub(crate) fn router() -> &'static Router {
    const EITHER: Api = Api {
        has_grpc: true,
        refuse: |call, problem| {
            let api = if call.is_grpc { etcd::API } else { rest::API };
            (api.refuse)(call, problem)
        },
    };
    static ROUTER: LazyLock<Router> = LazyLock::new(|| {
        let rules = Rules { access: Access::Public, class: Class::Read, waits: false, audit: None };
        let mut other =
            Route::new(&EITHER, Method::GET, vec!["other".into()], rules, |call, request| {
                ready(unknown(&call, &request)).boxed()
            });
        other.name.clone_from(&other.label);
        Router::new(routes(), other)
    });
    &ROUTER
}

/// Answers a request that has no route.
fn unknown(call: &Call, request: &Request<RequestBody>) -> Response<Body> {
    let path = request.uri().path();
    let routes = call.router.at(path);
    if call.is_grpc
        || routes.is_empty() && ["/v3/", "/v3beta/"].iter().any(|root| path.starts_with(root))
    {
        return etcd::unknown(call, path);
    }
    let methods = routes.iter().map(|route| match route.method {
        Method::GET => "GET, HEAD",
        ref other => other.as_str(),
    });
    rest::respond(Err(match methods.collect::<Vec<_>>().join(", ").as_str() {
        "" => Problem::new(Code::NotFound, "no such path"),
        allowed => Problem::method_not_allowed(allowed),
    }))
}
