//! Every HTTP route and every method of etcd's API, with its rules.
//!
//! A line names the handler, its [`RouteAccess`] and its [`Class`]. After these comes `Waits` if
//! the route [waits](Route::waits), or its action in the audit log. Before them comes
//! `NoCertificate` if it never [needs a certificate](Route::needs_certificate). Dispatch,
//! authorization, budgets, audit, metrics, `OpenAPI` and the launcher's proxy all come from here.
//!
//! Each path is written once. That of a REST route is in the `#[utoipa::path]` of its handler,
//! because the `OpenAPI` description needs it there. All others are in their lines.
//!
//! A new route needs a handler in the file of its resource, a line here, and a request in
//! `tests/fixtures/permissions.txt` that states who may send it.

#[cfg(feature = "dashboard")]
use super::dashboard;
use super::{etcd, rest};
use crate::service::{Class, Handler, Route, RouteAccess, Rules};
use axum::http::Method;
use futures_util::FutureExt;
use std::future::ready;
use utoipa::{OpenApi, openapi};

/// Returns the [`Rules`] at the end of a line. `None.or(Some(action))` is how the macro writes an
/// optional action: without one, only `None` remains.
macro_rules! rules {
    (NoCertificate, $($rule:tt),+) => {
        Rules { needs_certificate: false, ..rules!($($rule),+) }
    };
    ($access:ident, $class:ident, Waits) => {
        Rules { waits: true, ..rules!($access, $class) }
    };
    ($access:ident, $class:ident $(, $audit:literal)?) => {
        Rules {
            access: RouteAccess::$access,
            class: Class::$class,
            waits: false,
            needs_certificate: true,
            audit: None$(.or(Some($audit)))?,
        }
    };
}

/// Declares REST routes. The method and the path are those in the handler's `#[utoipa::path]`.
macro_rules! rest {
    ($($module:ident :: $handler:ident: $($rule:tt),+;)*) => {
        vec![$({
            #[derive(OpenApi)]
            #[openapi(paths(rest::$module::$handler))]
            struct Description;
            described(Description::openapi(), rules!($($rule),+), |call, request| {
                if let Err(problem) = rest::declared::check(call.route, &request) {
                    return ready(rest::respond(Err(problem))).boxed();
                }
                rest::$module::$handler(call, request).map(rest::respond).boxed()
            })
        }),*]
    };
}

/// Returns the route of the only operation in `description`.
fn described(description: openapi::OpenApi, rules: Rules, handler: Handler) -> Route {
    let (path, item) = description.paths.paths.first_key_value().expect("it has one operation");
    let methods = [
        (Method::GET, &item.get),
        (Method::PUT, &item.put),
        (Method::POST, &item.post),
        (Method::PATCH, &item.patch),
        (Method::DELETE, &item.delete),
    ];
    let found = methods.into_iter().find(|(_, operation)| operation.is_some());
    let (method, _) = found.expect("it has one of these methods");

    let mut route = Route::new(&rest::API, method, vec![path.clone()], rules, handler);
    route.description = Some(description);
    if rest::declared::has_parameter(&route, "Idempotency-Key") {
        route.ignores_idempotency_key = false;
    }
    route
}

/// Declares methods of etcd's API. A line has the method in gRPC, its paths below `/v3/` and
/// `/v3beta/` in the JSON gateway, and the kind of call, which is a function of [`etcd::rpc`].
///
/// Before the first line comes the name of the [`Api`](crate::service::Api) constant in
/// [`mod@etcd`] that encodes the refusals of these methods.
macro_rules! etcd {
    ($api:ident; $($method:literal $($path:literal)* => $kind:ident $module:ident :: $handler:ident: $($rule:tt),+;)*) => {
        vec![$({
            let paths = vec![concat!("/", $method).into(), $(concat!("/v3/", $path).into(), concat!("/v3beta/", $path).into()),*];
            Route::new(&etcd::$api, Method::POST, paths, rules!($($rule),+), |call, request| {
                etcd::rpc::$kind(call, request, etcd::$module::$handler).boxed()
            })
        }),*]
    };
}

pub(super) fn rest() -> Vec<Route> {
    data_routes().into_iter().chain(cluster_routes()).collect()
}

fn data_routes() -> Vec<Route> {
    rest! {
        kv::get_text: Keys, Read;
        kv::put_text: Keys, Write;
        kv::delete_text: Keys, Write;
        kv::list_text: ReadAll, Read;

        value::get: Keys, Read;
        value::put: Keys, Write;
        value::delete: Keys, Write;
        value::add: Keys, Write;
        range::list: Keys, Read;
        range::delete: Keys, Write;
        space::space: Keys, Read;
        history::history: Keys, Read;
        history::revision: User, Read;
        undo::plan: Keys, Read;
        undo::apply: Keys, Write, "undo";
        import::import: Keys, Write;
        txn::transact: Keys, Write;
        watch::watch: Keys, Read, Waits;
        watch_progress::request: User, Read;
        batch::batch: Keys, Mixed;
        batch::open_session: User, Write;
        history::compact: Operator, Admin, "compact";

        leases::list: ReadAll, Read;
        leases::grant: User, Write;
        leases::lease: User, Read;
        leases::keep_alive: Keys, Write;
        leases::revoke: Keys, Write;
        lock::get: Keys, Read;
        lock::acquire: Keys, Write, Waits;
        lock::release: Keys, Write;
        election::get: Keys, Read, Waits;
        election::proclaim: Keys, Write;
        election::campaign: Keys, Write, Waits;
        election::resign: Keys, Write;
    }
}

fn cluster_routes() -> Vec<Route> {
    rest! {
        settings::settings: User, Read;
        settings::change: Operator, Admin, "change_settings";
        settings::quotas: User, Read;
        settings::put_quota: Operator, Admin, "put_quota";
        settings::delete_quota: Operator, Admin, "delete_quota";

        cluster::endpoints: User, Read;
        cluster::status: Monitor, Read;
        cluster::members: Monitor, Read;
        events::events: Monitor, Read;
        cluster::remove: Operator, Admin, "remove_member";
        cluster::promote: Operator, Admin, "promote_member";
        cluster::transfer: Operator, Admin, "transfer_leadership";
        cluster::upgrade_status: Monitor, Read;
        cluster::finish_upgrade: Operator, Admin, "finish_upgrade";
        cluster::raise_minimum_version: Operator, Admin, "raise_minimum_version";
        backup::backup: Backup, Backup, "backup";
        join::list: Admin, Read;
        join::invite: Admin, Admin, "create_invitation";
        join::revoke: Admin, Admin, "revoke_invitation";
        // An invited node proves itself with what the cluster has issued, not the clients' CA.
        join::join: NoCertificate, Public, Admin, "use_invitation";
        join::renew: NoCertificate, Public, Admin;

        migration::status: Monitor, Read;
        migration::begin: Admin, Admin, "begin_migration";
        migration::changes: Admin, Admin;
        migration::leases: Admin, Admin;
        migration::finish: Admin, Admin, "finish_migration";
        migration::abort: Admin, Admin, "abort_migration";

        access::users: Admin, Read;
        access::put_user: Admin, Admin, "put_user";
        access::delete_user: Admin, Admin, "delete_user";
        access::put_authentication: Admin, Admin, "put_authentication";
        access::roles: Admin, Read;
        access::put_role: Admin, Admin, "put_role";
        access::delete_role: Admin, Admin, "delete_role";
        access::tokens: User, Read;
        access::create_token: User, Admin, "create_token";
        access::delete_token: User, Admin, "delete_token";
        access::login: Public, Admin, "login";
        access::logout: User, Admin, "logout";
        access::me: User, Read;
        access::change_password: User, Admin, "change_password";

        health::livez: NoCertificate, Public, Read;
        health::readyz: NoCertificate, Public, Read;
        health::health: NoCertificate, Public, Read;
        health::version: Public, Read;
        health::metrics: Monitor, Read;
        health::counters: Monitor, Read;
        health::usage: Monitor, Read;
        openapi::document: User, Read;
    }
}

/// The dashboard's routes: its pages, the reports for the launcher, and those of the monitor.
#[cfg(feature = "dashboard")]
pub(super) fn dashboard() -> Vec<Route> {
    macro_rules! dashboard {
        ($($method:ident $($path:literal)+ => $handler:ident: $($rule:tt),+;)*) => {
            vec![$(Route::new(&rest::API, Method::$method, vec![$($path.into()),+], rules!($($rule),+), |call, request| {
                dashboard::$handler(call, request).map(rest::respond).boxed()
            })),*]
        };
    }

    let mut routes = dashboard! {
        GET "/" "/ui" => redirect: Public, Read;
        GET "/ui/{*path}" => page: Public, Read;
        POST "/api/v1/reports/{id}" => report: Operator, Admin;
    };
    routes.extend(monitor_routes());
    routes
}

#[cfg(not(feature = "dashboard"))]
pub(super) fn dashboard() -> Vec<Route> {
    Vec::new()
}

/// Declares routes that both a node and the launcher serve. Their handlers are axum's.
#[cfg(feature = "dashboard")]
macro_rules! monitor {
    ($($method:ident $path:literal => $module:ident :: $handler:ident: $($rule:tt),+;)*) => {
        fn monitor_routes() -> Vec<Route> {
            vec![$(Route::new(&rest::API, Method::$method, vec![$path.into()], rules!($($rule),+), |call, request| {
                dashboard::call_monitor(call, request, dashboard::$module::$handler).map(rest::respond).boxed()
            })),*]
        }

        /// Returns the routes of a monitor, for a server that has one but is not a node.
        ///
        /// Each request must carry an `Arc<Monitor>` and its [`Actor`](dashboard::request::Actor)
        /// as extensions. The router checks no permission: [`routes_at`](crate::routes_at) says
        /// who may use each route.
        pub fn monitor_router() -> axum::Router {
            use axum::routing::{MethodFilter, on};
            axum::Router::new()$(.route($path, on(MethodFilter::$method, dashboard::$module::$handler)))*
        }
    };
}

#[cfg(feature = "dashboard")]
monitor! {
    GET "/api/v1/stream" => stream::follow: Monitor, Read, Waits;
    GET "/api/v1/cluster" => handlers::cluster: Monitor, Read;
    GET "/api/v1/nodes" => handlers::nodes: Monitor, Read;
    GET "/api/v1/nodes/{id}" => handlers::node: Monitor, Read;
    GET "/api/v1/nodes/{id}/plan" => handlers::plan: Operator, Read;
    GET "/api/v1/events" => events::list: Monitor, Read;
    GET "/api/v1/metrics" => handlers::metrics: Monitor, Read;
    GET "/api/v1/incidents" => handlers::incidents: Monitor, Read;
    GET "/api/v1/alerts" => handlers::settings: Operator, Read;
    PUT "/api/v1/alerts" => handlers::set_settings: Operator, Admin, "put_alerts";
    POST "/api/v1/alerts/test" => handlers::test_alert: Operator, Admin, "test_alerts";
}

pub(super) fn etcd() -> Vec<Route> {
    [etcd_data_routes(), etcd_watch_routes(), etcd_cluster_routes()].into_iter().flatten().collect()
}

fn etcd_data_routes() -> Vec<Route> {
    etcd! {
        API;
        "etcdserverpb.KV/Range" "kv/range" => unary range::range: Keys, Read;
        "etcdserverpb.KV/RangeStream" => stream range_stream::range: Keys, Read;
        "etcdserverpb.KV/Put" "kv/put" => unary kv::put: Keys, Write;
        "etcdserverpb.KV/DeleteRange" "kv/deleterange" => unary kv::delete_range: Keys, Write;
        "etcdserverpb.KV/Txn" "kv/txn" => unary txn::txn: Keys, Txn;
        "etcdserverpb.KV/Compact" "kv/compaction" => unary kv::compact: Operator, Admin, "compact";

        "etcdserverpb.Lease/LeaseGrant" "lease/grant" => unary lease::grant: User, Write;
        "etcdserverpb.Lease/LeaseRevoke" "lease/revoke" "kv/lease/revoke" => unary lease::revoke: Keys, Write;
        "etcdserverpb.Lease/LeaseKeepAlive" "lease/keepalive" => stream lease::keep_alive: Keys, Write, Waits;
        "etcdserverpb.Lease/LeaseTimeToLive" "lease/timetolive" "kv/lease/timetolive"
            => unary lease::time_to_live: Keys, Read;
        "etcdserverpb.Lease/LeaseLeases" "lease/leases" "kv/lease/leases" => unary lease::leases: ReadAll, Read;

        "v3lockpb.Lock/Lock" "lock/lock" => unary lock::lock: Keys, Write, Waits;
        "v3lockpb.Lock/Unlock" "lock/unlock" => unary lock::unlock: Keys, Write;
        "v3electionpb.Election/Campaign" "election/campaign" => unary election::campaign: Keys, Write, Waits;
        "v3electionpb.Election/Proclaim" "election/proclaim" => unary election::proclaim: Keys, Write;
        "v3electionpb.Election/Leader" "election/leader" => unary election::leader: Keys, Read;
        "v3electionpb.Election/Observe" "election/observe" => stream election::observe: Keys, Read, Waits;
        "v3electionpb.Election/Resign" "election/resign" => unary election::resign: Keys, Write;
    }
}

fn etcd_watch_routes() -> Vec<Route> {
    etcd! {
        WATCH_API;
        "etcdserverpb.Watch/Watch" "watch" => stream watch::watch: Keys, Read, Waits;
    }
}

fn etcd_cluster_routes() -> Vec<Route> {
    etcd! {
        API;
        // Clients find the nodes by the list of members.
        "etcdserverpb.Cluster/MemberList" "cluster/member/list" => unary cluster::list: User, Read;
        "etcdserverpb.Cluster/MemberRemove" "cluster/member/remove"
            => unary cluster::remove: Operator, Admin, "remove_member";
        "etcdserverpb.Cluster/MemberPromote" "cluster/member/promote"
            => unary cluster::promote: Operator, Admin, "promote_member";
        "etcdserverpb.Cluster/MemberAdd" "cluster/member/add" => refuse cluster::joins_by_itself: Operator, Admin;
        "etcdserverpb.Cluster/MemberUpdate" "cluster/member/update" => refuse cluster::joins_by_itself: Operator, Admin;

        "etcdserverpb.Maintenance/Status" "maintenance/status" => unary maintenance::status: User, Read;
        // `etcdctl endpoint health` lists the alarms.
        "etcdserverpb.Maintenance/Alarm" "maintenance/alarm" => unary maintenance::alarm: User, Read;
        "etcdserverpb.Maintenance/Defragment" "maintenance/defragment" => unary maintenance::defragment: Operator, Read;
        "etcdserverpb.Maintenance/Hash" "maintenance/hash" => unary maintenance::hash: Operator, Read;
        "etcdserverpb.Maintenance/HashKV" "maintenance/hashkv" => unary maintenance::hash_kv: Operator, Read;
        "etcdserverpb.Maintenance/Snapshot" "maintenance/snapshot"
            => stream maintenance::snapshot: Backup, Backup, "backup";
        "etcdserverpb.Maintenance/MoveLeader" "maintenance/transfer-leadership"
            => unary maintenance::move_leader: Operator, Admin, "transfer_leadership";

        "etcdserverpb.Auth/Authenticate" "auth/authenticate" => unary auth::authenticate: Public, Admin, "login";
        "etcdserverpb.Auth/AuthStatus" "auth/status" => unary auth::status: User, Read;
        "etcdserverpb.Auth/AuthEnable" "auth/enable" => unary auth::enable: Admin, Admin, "enable_permissions";
        "etcdserverpb.Auth/AuthDisable" "auth/disable" => unary auth::disable: Admin, Admin, "disable_permissions";
        "etcdserverpb.Auth/UserGet" "auth/user/get" => unary auth::user: User, Read;
        "etcdserverpb.Auth/UserList" "auth/user/list" => unary auth::users: Admin, Read;
        "etcdserverpb.Auth/UserAdd" "auth/user/add" => unary auth::add_user: Admin, Admin, "put_user";
        "etcdserverpb.Auth/UserDelete" "auth/user/delete" => unary auth::delete_user: Admin, Admin, "delete_user";
        "etcdserverpb.Auth/UserChangePassword" "auth/user/changepw"
            => unary auth::change_password: Admin, Admin, "put_user";
        "etcdserverpb.Auth/UserGrantRole" "auth/user/grant" => unary auth::grant_role: Admin, Admin, "put_user";
        "etcdserverpb.Auth/UserRevokeRole" "auth/user/revoke" => unary auth::revoke_role: Admin, Admin, "put_user";
        "etcdserverpb.Auth/RoleGet" "auth/role/get" => unary auth::role: User, Read;
        "etcdserverpb.Auth/RoleList" "auth/role/list" => unary auth::roles: Admin, Read;
        "etcdserverpb.Auth/RoleAdd" "auth/role/add" => unary auth::add_role: Admin, Admin, "put_role";
        "etcdserverpb.Auth/RoleDelete" "auth/role/delete" => unary auth::delete_role: Admin, Admin, "delete_role";
        "etcdserverpb.Auth/RoleGrantPermission" "auth/role/grant"
            => unary auth::grant_permission: Admin, Admin, "put_role";
        "etcdserverpb.Auth/RoleRevokePermission" "auth/role/revoke"
            => unary auth::revoke_permission: Admin, Admin, "put_role";

        "grpc.health.v1.Health/Check" => unary health::check: NoCertificate, Public, Read;
        "grpc.health.v1.Health/Watch" => stream health::watch: NoCertificate, Public, Read, Waits;
    }
}
