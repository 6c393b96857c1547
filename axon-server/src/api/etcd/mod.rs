//! etcd's v3 API, so that its tools and client libraries work with Axon: gRPC, and its JSON gateway.
//!
//! A file for each service translates messages into calls of core. [`messages`] has the messages, [`rpc`] the
//! protocols, [`convert`] what the services share. `docs/etcd.md` lists the differences from etcd.

mod access;
mod auth;
mod cluster;
mod convert;
mod election;
mod health;
mod kv;
mod lease;
mod lock;
mod maintenance;
pub(crate) mod messages;
pub(crate) mod proto;
mod rpc;
mod status;
mod txn;
mod watch;

use crate::auth::caller::Caller;
use crate::net::RequestBody;
use crate::service::node::Shared;
use crate::wire::problem::Problem;
use access::ClientState;
pub(crate) use access::{is_open, token};
use axum::body::Body;
use axum::http::{Request, Response};
use convert::HeaderCache;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
pub(crate) use rpc::is_grpc;
use rpc::{Call, Format};
use status::{Code, Status};
use std::future::ready;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// The version of etcd whose API this is. Clients use features according to it.
pub(crate) const VERSION: &str = "3.6.0";
/// Streams of all clients at once.
const STREAMS_MAX: usize = 100_000;

/// What the services share.
pub(crate) struct Etcd {
    header: HeaderCache,
    streams: Arc<Semaphore>,
}

impl Default for Etcd {
    fn default() -> Self {
        Self { header: HeaderCache::default(), streams: Arc::new(Semaphore::new(STREAMS_MAX)) }
    }
}

/// Reports whether `request` is for this API.
pub(crate) fn is_addressed<B>(request: &Request<B>) -> bool {
    is_grpc(request.headers()) || request.uri().path().starts_with("/v3/")
}

/// Answers `request`, unless its sender was not `admitted`.
pub(crate) fn answer(
    shared: &Arc<Shared>,
    request: Request<RequestBody>,
    admitted: Result<Caller, Problem>,
) -> BoxFuture<'_, Response<Body>> {
    let caller = match admitted {
        Ok(caller) => caller,
        Err(problem) => return ready(refuse(&request, problem)).boxed(),
    };
    let Some(permission) = access::needed(request.uri().path()) else {
        return call_method(shared, request, caller);
    };
    Box::pin(async move {
        match caller.may(|| vec![permission]).await {
            Ok(()) => call_method(shared, request, caller).await,
            Err(problem) => refuse(&request, problem),
        }
    })
}

fn refuse(request: &Request<RequestBody>, problem: Problem) -> Response<Body> {
    let headers = request.headers();
    Format::of(headers).fail(&access::refusal(problem, headers))
}

/// Boxed, so that a call takes only the memory of its own method.
#[allow(clippy::too_many_lines, reason = "a table of methods")]
fn call_method(
    shared: &Arc<Shared>,
    request: Request<RequestBody>,
    caller: Caller,
) -> BoxFuture<'static, Response<Body>> {
    let (head, body) = request.into_parts();
    let call = Call::new(ClientState::new(shared.clone(), caller).into(), &head.headers, body);
    match head.uri.path() {
        "/etcdserverpb.KV/Range" | "/v3/kv/range" => call.unary(kv::range).boxed(),
        "/etcdserverpb.KV/Put" | "/v3/kv/put" => call.unary(kv::put).boxed(),
        "/etcdserverpb.KV/DeleteRange" | "/v3/kv/deleterange" => {
            call.unary(kv::delete_range).boxed()
        }
        "/etcdserverpb.KV/Txn" | "/v3/kv/txn" => call.unary(txn::txn).boxed(),
        "/etcdserverpb.KV/Compact" | "/v3/kv/compaction" => call.unary(kv::compact).boxed(),

        "/etcdserverpb.Watch/Watch" | "/v3/watch" => call.stream(watch::watch).boxed(),

        "/etcdserverpb.Lease/LeaseGrant" | "/v3/lease/grant" => call.unary(lease::grant).boxed(),
        "/etcdserverpb.Lease/LeaseRevoke" | "/v3/lease/revoke" | "/v3/kv/lease/revoke" => {
            call.unary(lease::revoke).boxed()
        }
        "/etcdserverpb.Lease/LeaseKeepAlive" | "/v3/lease/keepalive" => {
            call.stream(lease::keep_alive).boxed()
        }
        "/etcdserverpb.Lease/LeaseTimeToLive"
        | "/v3/lease/timetolive"
        | "/v3/kv/lease/timetolive" => call.unary(lease::time_to_live).boxed(),
        "/etcdserverpb.Lease/LeaseLeases" | "/v3/lease/leases" | "/v3/kv/lease/leases" => {
            call.unary(lease::leases).boxed()
        }

        "/etcdserverpb.Cluster/MemberList" | "/v3/cluster/member/list" => {
            call.unary(cluster::list).boxed()
        }
        "/etcdserverpb.Cluster/MemberRemove" | "/v3/cluster/member/remove" => {
            call.unary(cluster::remove).boxed()
        }
        "/etcdserverpb.Cluster/MemberPromote" | "/v3/cluster/member/promote" => {
            call.unary(cluster::promote).boxed()
        }
        "/etcdserverpb.Cluster/MemberAdd"
        | "/v3/cluster/member/add"
        | "/etcdserverpb.Cluster/MemberUpdate"
        | "/v3/cluster/member/update" => ready(call.fail(&cluster::joins_by_itself())).boxed(),

        "/etcdserverpb.Maintenance/Status" | "/v3/maintenance/status" => {
            call.unary(maintenance::status).boxed()
        }
        "/etcdserverpb.Maintenance/Alarm" | "/v3/maintenance/alarm" => {
            call.unary(maintenance::alarm).boxed()
        }
        "/etcdserverpb.Maintenance/Defragment" | "/v3/maintenance/defragment" => {
            call.unary(maintenance::defragment).boxed()
        }
        "/etcdserverpb.Maintenance/Hash" | "/v3/maintenance/hash" => {
            call.unary(maintenance::hash).boxed()
        }
        "/etcdserverpb.Maintenance/HashKV" | "/v3/maintenance/hashkv" => {
            call.unary(maintenance::hash_kv).boxed()
        }
        "/etcdserverpb.Maintenance/Snapshot" | "/v3/maintenance/snapshot" => {
            call.stream(maintenance::snapshot).boxed()
        }
        "/etcdserverpb.Maintenance/MoveLeader" | "/v3/maintenance/transfer-leadership" => {
            call.unary(maintenance::move_leader).boxed()
        }

        "/etcdserverpb.Auth/Authenticate" | "/v3/auth/authenticate" => {
            call.unary(auth::authenticate).boxed()
        }
        "/etcdserverpb.Auth/AuthStatus" | "/v3/auth/status" => call.unary(auth::status).boxed(),
        "/etcdserverpb.Auth/AuthDisable" | "/v3/auth/disable" => call.unary(auth::disable).boxed(),
        "/etcdserverpb.Auth/AuthEnable" | "/v3/auth/enable" => call.unary(auth::enable).boxed(),
        "/etcdserverpb.Auth/UserAdd" | "/v3/auth/user/add" => call.unary(auth::add_user).boxed(),
        "/etcdserverpb.Auth/UserGet" | "/v3/auth/user/get" => call.unary(auth::user).boxed(),
        "/etcdserverpb.Auth/UserList" | "/v3/auth/user/list" => call.unary(auth::users).boxed(),
        "/etcdserverpb.Auth/UserDelete" | "/v3/auth/user/delete" => {
            call.unary(auth::delete_user).boxed()
        }
        "/etcdserverpb.Auth/UserChangePassword" | "/v3/auth/user/changepw" => {
            call.unary(auth::change_password).boxed()
        }
        "/etcdserverpb.Auth/UserGrantRole" | "/v3/auth/user/grant" => {
            call.unary(auth::grant_role).boxed()
        }
        "/etcdserverpb.Auth/UserRevokeRole" | "/v3/auth/user/revoke" => {
            call.unary(auth::revoke_role).boxed()
        }
        "/etcdserverpb.Auth/RoleAdd" | "/v3/auth/role/add" => call.unary(auth::add_role).boxed(),
        "/etcdserverpb.Auth/RoleGet" | "/v3/auth/role/get" => call.unary(auth::role).boxed(),
        "/etcdserverpb.Auth/RoleList" | "/v3/auth/role/list" => call.unary(auth::roles).boxed(),
        "/etcdserverpb.Auth/RoleDelete" | "/v3/auth/role/delete" => {
            call.unary(auth::delete_role).boxed()
        }
        "/etcdserverpb.Auth/RoleGrantPermission" | "/v3/auth/role/grant" => {
            call.unary(auth::grant_permission).boxed()
        }
        "/etcdserverpb.Auth/RoleRevokePermission" | "/v3/auth/role/revoke" => {
            call.unary(auth::revoke_permission).boxed()
        }

        "/v3lockpb.Lock/Lock" | "/v3/lock/lock" => call.unary(lock::lock).boxed(),
        "/v3lockpb.Lock/Unlock" | "/v3/lock/unlock" => call.unary(lock::unlock).boxed(),

        "/v3electionpb.Election/Campaign" | "/v3/election/campaign" => {
            call.unary(election::campaign).boxed()
        }
        "/v3electionpb.Election/Proclaim" | "/v3/election/proclaim" => {
            call.unary(election::proclaim).boxed()
        }
        "/v3electionpb.Election/Leader" | "/v3/election/leader" => {
            call.unary(election::leader).boxed()
        }
        "/v3electionpb.Election/Observe" | "/v3/election/observe" => {
            call.stream(election::observe).boxed()
        }
        "/v3electionpb.Election/Resign" | "/v3/election/resign" => {
            call.unary(election::resign).boxed()
        }

        "/grpc.health.v1.Health/Check" => call.unary(health::check).boxed(),
        "/grpc.health.v1.Health/Watch" => call.stream(health::watch).boxed(),

        path => ready(call.fail(&unknown(path))).boxed(),
    }
}

fn unknown(path: &str) -> Status {
    let path = path.trim_start_matches('/');
    let (service, method) = path.rsplit_once('/').unwrap_or((path, ""));
    Status::new(Code::Unimplemented, format!("unknown method {method} for service {service}"))
}
