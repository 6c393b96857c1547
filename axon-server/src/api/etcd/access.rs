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
use super::txn::{self, ENTRIES_MAX};
use axon_core::KeyRange;
use axon_core::access::Permission::{self, Read, Write};
use prost::Message;

/// A request message, with what is checked before its handler runs.
pub(crate) trait Needs: Record {
    /// Returns the permissions for the keys that it accesses.
    fn needed(&self) -> Vec<Permission>;

    /// Checks that it is valid. As in etcd, an invalid request is reported as such even if the
    /// caller also lacks a permission.
    fn validate(&self) -> Result<(), GrpcStatus> {
        Ok(())
    }

    /// Rejects an encoded message that would take too much memory once it is decoded.
    fn check_encoded(_message: &[u8]) -> Result<(), GrpcStatus> {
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

    fn check_encoded(message: &[u8]) -> Result<(), GrpcStatus> {
        // An entry has at least two bytes, so a short message cannot have too many.
        if message.len() <= 2 * ENTRIES_MAX {
            return Ok(());
        }

        let outline = Outline::decode(message).map_err(GrpcStatus::malformed)?;
        if outline.entries() > ENTRIES_MAX {
            return Err(GrpcStatus::TOO_MANY_OPERATIONS);
        }
        Ok(())
    }
}

/// A [`TxnRequest`] without the contents of its entries. Decoded in full, each would take 400
/// bytes even if it is empty.
#[derive(Message)]
struct Outline {
    #[prost(message, repeated, tag = 1)]
    compare: Vec<()>,
    #[prost(message, repeated, tag = 2)]
    success: Vec<OpOutline>,
    #[prost(message, repeated, tag = 3)]
    failure: Vec<OpOutline>,
}

#[derive(Message)]
struct OpOutline {
    #[prost(message, optional, boxed, tag = 4)]
    txn: Option<Box<Outline>>,
}

impl Outline {
    /// Counts the compares and operations at all levels.
    fn entries(&self) -> usize {
        let ops = self.success.iter().chain(&self.failure);
        let nested: usize = ops.filter_map(|op| op.txn.as_deref()).map(Self::entries).sum();
        self.compare.len() + self.success.len() + self.failure.len() + nested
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
