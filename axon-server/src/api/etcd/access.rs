//! Who sends a call, and what the caller may do.
//!
//! Each message of a call says which keys it accesses ([`Access`]). Calls that concern the cluster are listed by their
//! path ([`needed`]).

use super::convert::range;
use super::messages::{
    AlarmRequest, AuthenticateRequest, CampaignRequest, ChangePasswordRequest, CompactionRequest,
    DeleteRangeRequest, GrantPermissionRequest, GrantRoleRequest, HashKvRequest,
    HealthCheckRequest, LeaderRequest, LeaseGrantRequest, LeaseRequest, LeaseTimeToLiveRequest,
    LockRequest, MemberListRequest, MemberRequest, MoveLeaderRequest, ProclaimRequest, PutRequest,
    RangeRequest, RequestOp, ResignRequest, RevokePermissionRequest, RevokeRoleRequest,
    RoleAddRequest, RoleRequest, TxnRequest, UnlockRequest, UserAddRequest, UserRequest,
};
use super::proto::Record;
use super::status::Status;
use crate::api::rest::lock::places;
use crate::auth::caller::Caller;
use crate::auth::guard::bearer;
use crate::service::node::Shared;
use crate::wire::problem::{Code, Problem};
use axon_core::Store;
use axon_core::access::Permission::{self, Admin, Operator, Read, Write};
use axon_core::types::KeyRange;
use axum::http::HeaderMap;
use axum::http::header::AUTHORIZATION;
use bytes::Bytes;
use std::borrow::Cow;
use std::ops::Deref;
use std::sync::Arc;

/// Paths that need no token.
const OPEN: [&str; 4] = [
    "/etcdserverpb.Auth/Authenticate",
    "/v3/auth/authenticate",
    "/grpc.health.v1.Health/Check",
    "/grpc.health.v1.Health/Watch",
];

/// Calls that need the permission `operator`: these, and those of these services.
const OPERATOR: [&str; 6] = [
    "/etcdserverpb.Cluster/",
    "/v3/cluster/",
    "/etcdserverpb.Maintenance/",
    "/v3/maintenance/",
    "/etcdserverpb.KV/Compact",
    "/v3/kv/compaction",
];

/// The service whose calls need the permission `admin`.
const ADMIN: [&str; 2] = ["/etcdserverpb.Auth/", "/v3/auth/"];

/// Calls of those services that every user may make. Clients find the nodes by the list of members, and users may
/// read their own roles.
const EVERY_USER: [&str; 8] = [
    "/etcdserverpb.Cluster/MemberList",
    "/v3/cluster/member/list",
    "/etcdserverpb.Auth/AuthStatus",
    "/v3/auth/status",
    "/etcdserverpb.Auth/UserGet",
    "/v3/auth/user/get",
    "/etcdserverpb.Auth/RoleGet",
    "/v3/auth/role/get",
];

/// Calls that list all leases.
const LEASES: [&str; 3] =
    ["/etcdserverpb.Lease/LeaseLeases", "/v3/lease/leases", "/v3/kv/lease/leases"];

/// Reports whether calls of `path` need no token.
pub(crate) fn is_open(path: &str) -> bool {
    OPEN.contains(&path)
}

/// Returns the token that a client of etcd has sent.
pub(crate) fn token(headers: &HeaderMap) -> Option<&[u8]> {
    // The second one comes over the JSON gateway, without a scheme.
    let value = headers.get("token").or_else(|| headers.get(AUTHORIZATION))?.as_bytes();
    (!value.contains(&b' ')).then_some(value)
}

/// Returns the status of a call that is refused. Clients without a user would repeat a call after `BAD_TOKEN`, 100 times.
pub(super) fn refusal(problem: Problem, headers: &HeaderMap) -> Status {
    let has_token = bearer(headers).or_else(|| token(headers)).is_some();
    match problem.code() {
        Code::Unauthorized if !has_token => Status::NO_USER,
        _ => problem.into(),
    }
}

/// Returns the permission that a call needs, whatever its message is.
pub(super) fn needed(path: &str) -> Option<Permission> {
    if is_open(path) || EVERY_USER.contains(&path) {
        return None;
    }
    if ADMIN.iter().any(|prefix| path.starts_with(prefix)) {
        return Some(Admin);
    }
    if OPERATOR.iter().any(|prefix| path.starts_with(prefix)) {
        return Some(Operator);
    }
    LEASES.contains(&path).then(|| Read(KeyRange::all()))
}

/// The server as the sender of a call may use it. Each layer of a call has a clone.
pub(super) type Client = Arc<ClientState>;

pub(super) struct ClientState {
    shared: Arc<Shared>,
    pub(super) caller: Caller,
    /// Its writes name the caller.
    pub(super) store: Store,
}

impl ClientState {
    pub(super) fn new(shared: Arc<Shared>, caller: Caller) -> Self {
        let store = caller.sign(Cow::Borrowed(&shared.store)).into_owned();
        Self { shared, caller, store }
    }
}

impl Deref for ClientState {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.shared
    }
}

/// A message that requests something.
pub(super) trait Access: Record {
    /// Returns the permissions for the keys that it accesses.
    fn needed(&self) -> Vec<Permission>;
}

/// Declares messages that access no keys, or whose call checks the keys itself.
macro_rules! without_keys {
    ($($name:ty),* $(,)?) => {$(
        impl Access for $name {
            fn needed(&self) -> Vec<Permission> {
                Vec::new()
            }
        }
    )*};
}

without_keys! {
    (), AlarmRequest, AuthenticateRequest, CompactionRequest, HashKvRequest, HealthCheckRequest,
    LeaseGrantRequest, LeaseRequest, LeaseTimeToLiveRequest, MemberListRequest, MemberRequest,
    MoveLeaderRequest,
    UserRequest, UserAddRequest, ChangePasswordRequest, GrantRoleRequest, RevokeRoleRequest,
    RoleAddRequest, RoleRequest, GrantPermissionRequest, RevokePermissionRequest,
}

fn key(key: &Bytes) -> KeyRange {
    KeyRange::key(key)
}

impl Access for RangeRequest {
    fn needed(&self) -> Vec<Permission> {
        vec![Read(range(&self.key, &self.range_end))]
    }
}

impl Access for PutRequest {
    fn needed(&self) -> Vec<Permission> {
        let read = self.prev_kv.then(|| Read(key(&self.key)));
        read.into_iter().chain([Write(key(&self.key))]).collect()
    }
}

impl Access for DeleteRangeRequest {
    fn needed(&self) -> Vec<Permission> {
        let range = range(&self.key, &self.range_end);
        let read = self.prev_kv.then(|| Read(range.clone()));
        read.into_iter().chain([Write(range)]).collect()
    }
}

impl Access for TxnRequest {
    /// Whichever branch is chosen. A compare reads its keys.
    fn needed(&self) -> Vec<Permission> {
        let compares = self.compare.iter();
        let compares = compares.map(|compare| Read(range(&compare.key, &compare.range_end)));
        let ops = self.success.iter().chain(&self.failure).flat_map(|op| {
            let RequestOp { request_range, request_put, request_delete_range, request_txn } = op;
            let needed = [
                request_range.as_ref().map(Access::needed),
                request_put.as_ref().map(Access::needed),
                request_delete_range.as_ref().map(Access::needed),
                request_txn.as_ref().map(Access::needed),
            ];
            needed.into_iter().flatten().flatten()
        });
        compares.chain(ops).collect()
    }
}

impl Access for LockRequest {
    fn needed(&self) -> Vec<Permission> {
        vec![Write(places(&self.name))]
    }
}

impl Access for UnlockRequest {
    fn needed(&self) -> Vec<Permission> {
        vec![Write(key(&self.key))]
    }
}

impl Access for CampaignRequest {
    fn needed(&self) -> Vec<Permission> {
        vec![Write(places(&self.name))]
    }
}

impl Access for ProclaimRequest {
    fn needed(&self) -> Vec<Permission> {
        self.leader.iter().map(|leader| Write(places(&leader.name))).collect()
    }
}

impl Access for ResignRequest {
    fn needed(&self) -> Vec<Permission> {
        self.leader.iter().map(|leader| Write(places(&leader.name))).collect()
    }
}

impl Access for LeaderRequest {
    fn needed(&self) -> Vec<Permission> {
        vec![Read(places(&self.name))]
    }
}
