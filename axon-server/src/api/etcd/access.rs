//! The permissions that each request message needs for its keys.

use super::convert::range;
use super::messages::{
    AlarmRequest, AuthenticateRequest, CampaignRequest, ChangePasswordRequest, CompactionRequest,
    Compare, DeleteRangeRequest, Empty, GrantPermissionRequest, GrantRoleRequest, HashKvRequest,
    HealthCheckRequest, LeaderRequest, LeaseGrantRequest, LeaseRequest, LeaseTimeToLiveRequest,
    LockRequest, MemberListRequest, MemberRequest, MoveLeaderRequest, ProclaimRequest, PutRequest,
    RangeRequest, RequestOp, ResignRequest, RevokePermissionRequest, RevokeRoleRequest,
    RoleAddRequest, RoleRequest, TxnRequest, UnlockRequest, UserAddRequest, UserRequest,
    WatchRequest,
};
use super::proto::Record;
use super::status::GrpcStatus;
use super::txn;
use axon_core::KeyRange;
use axon_core::access::Permission::{self, Read, Write};

/// A request message, with what is checked before its handler runs.
pub(crate) trait Needs: Record {
    /// Reports whether it is a transaction that is authorized as a write, not as a local read.
    fn is_write_txn(&self) -> bool {
        false
    }

    /// Returns the permissions for the keys that it accesses.
    fn needed(&self) -> Vec<Permission>;

    /// Checks that it is valid. As in etcd, an invalid request is reported as such even if the
    /// caller also lacks a permission.
    fn validate(&self) -> Result<(), GrpcStatus> {
        Ok(())
    }
}

/// Declares messages that access no keys, or whose handler checks the keys itself.
macro_rules! without_keys {
    ($($name:ty),* $(,)?) => {$(
        impl Needs for $name {
            fn needed(&self) -> Vec<Permission> {
                Vec::new()
            }
        }
    )*};
}

without_keys! {
    Empty, AlarmRequest, AuthenticateRequest, CompactionRequest, HashKvRequest, HealthCheckRequest,
    LeaseGrantRequest, LeaseRequest, LeaseTimeToLiveRequest, MemberListRequest, MemberRequest,
    MoveLeaderRequest, WatchRequest,
    UserRequest, UserAddRequest, ChangePasswordRequest, GrantRoleRequest, RevokeRoleRequest,
    RoleAddRequest, RoleRequest, GrantPermissionRequest, RevokePermissionRequest,
}

/// Returns the permissions to change `keys`. Returning their previous values also reads them.
fn to_change(keys: KeyRange, returns_previous: bool) -> Vec<Permission> {
    if returns_previous { vec![Read(keys.clone()), Write(keys)] } else { vec![Write(keys)] }
}

impl Needs for RangeRequest {
    fn validate(&self) -> Result<(), GrpcStatus> {
        self.check()
    }

    fn needed(&self) -> Vec<Permission> {
        vec![Read(range(&self.key, &self.range_end))]
    }
}

impl Needs for PutRequest {
    fn validate(&self) -> Result<(), GrpcStatus> {
        self.check()
    }

    fn needed(&self) -> Vec<Permission> {
        to_change(KeyRange::key(&self.key), self.prev_kv)
    }
}

impl Needs for DeleteRangeRequest {
    fn needed(&self) -> Vec<Permission> {
        to_change(range(&self.key, &self.range_end), self.prev_kv)
    }
}

impl Needs for TxnRequest {
    fn validate(&self) -> Result<(), GrpcStatus> {
        txn::plan(self).map(drop)
    }

    fn is_write_txn(&self) -> bool {
        !self.is_serializable()
    }

    /// Covers both branches. A compare reads its keys.
    fn needed(&self) -> Vec<Permission> {
        let compared = |compare: &Compare| Read(range(&compare.key, &compare.range_end));
        let mut needed: Vec<_> = self.compare.iter().map(compared).collect();

        for op in self.success.iter().chain(&self.failure) {
            let RequestOp { request_range, request_put, request_delete_range, request_txn } = op;
            needed.extend(request_range.iter().flat_map(Needs::needed));
            needed.extend(request_put.iter().flat_map(Needs::needed));
            needed.extend(request_delete_range.iter().flat_map(Needs::needed));
            needed.extend(request_txn.iter().flat_map(Needs::needed));
        }
        needed
    }
}

impl Needs for LockRequest {
    fn needed(&self) -> Vec<Permission> {
        vec![Permission::write_queue(&self.name)]
    }
}

impl Needs for UnlockRequest {
    fn needed(&self) -> Vec<Permission> {
        vec![Write(KeyRange::key(&self.key))]
    }
}

impl Needs for CampaignRequest {
    fn needed(&self) -> Vec<Permission> {
        vec![Permission::write_queue(&self.name)]
    }
}

impl Needs for ProclaimRequest {
    fn needed(&self) -> Vec<Permission> {
        self.leader.iter().map(|leader| Permission::write_queue(&leader.name)).collect()
    }
}

impl Needs for ResignRequest {
    fn needed(&self) -> Vec<Permission> {
        self.leader.iter().map(|leader| Permission::write_queue(&leader.name)).collect()
    }
}

impl Needs for LeaderRequest {
    fn needed(&self) -> Vec<Permission> {
        vec![Permission::read_queue(&self.name)]
    }
}
