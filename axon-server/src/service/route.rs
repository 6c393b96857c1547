//! A route with its rules, and the router that finds the route of a request.

use super::Call;
use crate::net::RequestBody;
use crate::wire::problem::Problem;
use axon_core::KeyRange;
use axon_core::access::Permission;
use axum::body::Body;
use axum::http::{Method, Request, Response};
use futures_util::future::BoxFuture;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use utoipa::openapi::OpenApi;

/// Who may send a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RouteAccess {
    /// Everybody, also without credentials.
    Public,
    /// Every user. The handler refuses what belongs to another one.
    User,
    /// Users with `read` or `write` for the keys in the request, which the handler checks.
    Keys,
    /// Users with `read` for all keys.
    ReadAll,
    /// Users with `monitor` or `operator`.
    Monitor,
    /// Users with `operator`.
    Operator,
    /// Users with `operator`, and `read` for all keys.
    Backup,
    /// Users with `admin`.
    Admin,
}

impl RouteAccess {
    /// Describes who may send a request of `class`, for the `OpenAPI` document.
    pub(crate) const fn who(self, class: Class) -> &'static str {
        match self {
            Self::Public => "anyone, without authentication",
            Self::User => "any authenticated user",
            Self::Keys if matches!(class, Class::Read) => "users with `read` for the keys",
            Self::Keys => {
                "users with `write` for the keys that the request changes, and `read` for the keys \
                 that it compares or returns"
            }
            Self::ReadAll => "users with `read` for all keys",
            Self::Monitor => "users with `monitor` or `operator`",
            Self::Operator => "users with `operator`",
            Self::Backup => "users with `operator`, and `read` for all keys",
            Self::Admin => "users with `admin`",
        }
    }

    /// Returns the permissions that are checked before the handler runs.
    pub(super) fn needed(self) -> Vec<Permission> {
        let read_all = || Permission::Read(KeyRange::all());
        match self {
            Self::Public | Self::User | Self::Keys => Vec::new(),
            Self::ReadAll => vec![read_all()],
            Self::Monitor => vec![Permission::Monitor],
            Self::Operator => vec![Permission::Operator],
            Self::Backup => vec![Permission::Operator, read_all()],
            Self::Admin => vec![Permission::Admin],
        }
    }
}

/// What a request does. That decides when it is authorized.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Class {
    /// Changes nothing. So it is authorized again afterwards, and may be refused for the size of
    /// its response.
    Read,
    /// Changes keys or leases. A node that is behind catches up before it authorizes the request.
    Write,
    /// Carries reads and writes. Its handler treats each as a request of that class.
    Mixed,
    /// Counts as a write, but may only read what this node has. Its handler treats it as a request
    /// of the one class or the other.
    Txn,
    /// Copies the whole store. A node always tries to catch up before it authorizes a user for such
    /// a request. Without a quorum, what it knows decides, as for a read.
    Backup,
    /// Changes the cluster or its users. A node always catches up before it authorizes a user for
    /// such a request.
    Admin,
}

impl Class {
    pub(crate) const fn is_write(self) -> bool {
        matches!(self, Self::Write | Self::Txn)
    }
}

pub(crate) type Handler = fn(Arc<Call>, Request<RequestBody>) -> BoxFuture<'static, Response<Body>>;

/// An HTTP route, or a method of etcd's API.
#[non_exhaustive]
pub struct Route {
    /// The method. `GET` includes `HEAD`.
    pub method: Method,
    /// The path, followed by its aliases. `{name}` matches one segment, and `{*name}` the rest of
    /// the path.
    pub paths: Vec<String>,
    /// Who may send it.
    pub access: RouteAccess,
    /// What it does.
    pub class: Class,
    /// Whether a request lasts as long as the client wants, as a stream or a wait for a lock does.
    /// Such requests have a budget of their own, and are never logged as slow. Their handlers use
    /// `Call::guard_stream` or `Call::wait_in_queue`.
    pub waits: bool,
    /// Whether it needs a client certificate, on a node that [requires](crate::ClientAuth) one.
    pub needs_certificate: bool,
    /// The action in the audit log, if it is recorded there.
    pub audit: Option<&'static str>,
    /// Whether it changes something, but does not support `Idempotency-Key`.
    pub(crate) ignores_idempotency_key: bool,
    /// Its first path, as metrics and `OpenAPI` write it.
    pub(crate) label: String,
    /// The method and the label, for logs.
    pub(crate) name: String,
    /// Differs for each route, and is small enough to be an index.
    pub(super) number: usize,
    pub(crate) api: &'static Api,
    pub(crate) handler: Handler,
    /// Its part of the `OpenAPI` document.
    pub(crate) description: Option<OpenApi>,
}

/// What differs between the APIs outside their handlers.
pub(crate) struct Api {
    /// Whether its requests may be gRPC.
    pub(crate) has_grpc: bool,
    /// Encodes the refusal of a request that does not reach its handler.
    pub(crate) refuse: fn(&Call, Problem) -> Response<Body>,
}

/// The fields of a [`Route`] that its line in the table states.
#[derive(Clone, Copy)]
pub(crate) struct Rules {
    pub(crate) access: RouteAccess,
    pub(crate) class: Class,
    pub(crate) waits: bool,
    pub(crate) needs_certificate: bool,
    pub(crate) audit: Option<&'static str>,
}

impl Route {
    pub(crate) fn new(
        api: &'static Api,
        method: Method,
        paths: Vec<String>,
        Rules { access, class, waits, needs_certificate, audit }: Rules,
        handler: Handler,
    ) -> Self {
        static ROUTES: AtomicUsize = AtomicUsize::new(0);

        // `{*name}` is written as `{name}`.
        let label = paths[0].replace('*', "");
        let name = format!("{method} {label}");
        Self {
            method,
            paths,
            access,
            class,
            waits,
            needs_certificate,
            audit,
            ignores_idempotency_key: class != Class::Read && class != Class::Backup,
            label,
            name,
            number: ROUTES.fetch_add(1, Ordering::Relaxed),
            api,
            handler,
            description: None,
        }
    }

    /// Returns the parameters in `path`, still percent-encoded. `path` must match this route.
    pub(crate) fn parameters<'a>(&'static self, path: &'a str) -> impl Iterator<Item = &'a str> {
        // Walk the segments of the pattern and of the path in step.
        let mut rest = path;
        self.paths[0].split('/').filter_map(move |pattern| {
            if pattern.starts_with("{*") {
                return Some(rest);
            }

            let (segment, after) = rest.split_once('/').unwrap_or((rest, ""));
            rest = after;
            if pattern.starts_with('{') { Some(segment) } else { None }
        })
    }
}

impl fmt::Debug for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

/// Finds routes by their paths.
///
/// It matches paths as axum does, but returns the route instead of calling it. So a request can be
/// refused by the rules of its route before anything runs for it.
pub(crate) struct Router {
    pub(crate) routes: &'static [Route],
    paths: matchit::Router<Vec<&'static Route>>,
    /// Answers all other requests.
    fallback: Route,
}

impl Router {
    pub(crate) fn new(routes: &'static [Route], fallback: Route) -> Self {
        let mut by_path: BTreeMap<&str, Vec<&Route>> = BTreeMap::new();
        let mut add = |path: &'static str, route: &'static Route| {
            let known = by_path.entry(path).or_default();
            assert!(known.iter().all(|other| other.method != route.method), "{path} is repeated");
            known.push(route);
        };

        for route in routes {
            for path in &route.paths {
                // `{*name}` does not match an empty rest, but the handler has a better error for
                // that than "no such path".
                if let Some((without_rest, _)) = path.split_once("{*") {
                    add(without_rest, route);
                }
                add(path, route);
            }
        }

        let mut paths = matchit::Router::new();
        for (path, routes) in by_path {
            paths.insert(path, routes).expect("no two paths of the table match the same request");
        }
        Self { routes, paths, fallback }
    }

    /// Returns a number above the [number](Route::number) of each route.
    pub(super) fn numbers_end(&self) -> usize {
        let numbers = self.routes.iter().map(|route| route.number);
        numbers.fold(self.fallback.number, usize::max) + 1
    }

    /// Returns the routes of `path`, one for each method.
    pub(crate) fn at(&self, path: &str) -> &[&'static Route] {
        self.paths.at(path).map_or(&[], |found| found.value)
    }

    /// Returns the route of a request, or else the fallback.
    pub(super) fn find(&'static self, method: &Method, path: &str) -> &'static Route {
        let method = if method == Method::HEAD { &Method::GET } else { method };
        let found = self.at(path).iter().copied().find(|route| route.method == method);
        found.unwrap_or(&self.fallback)
    }
}
