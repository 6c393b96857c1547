//! Which keys each message of a call accesses.

use super::convert::range;
use super::messages::{
    AlarmRequest, AuthenticateRequest, CampaignRequest, ChangePasswordRequest, CompactionRequest,
    DeleteRangeRequest, Empty, GrantPermissionRequest, GrantRoleRequest, HashKvRequest,
    HealthCheckRequest, LeaderRequest, LeaseGrantRequest, LeaseRequest, LeaseTimeToLiveRequest,
    LockRequest, MemberListRequest, MemberRequest, MoveLeaderRequest, ProclaimRequest, PutRequest,
    RangeRequest, RequestOp, ResignRequest, RevokePermissionRequest, RevokeRoleRequest,
    RoleAddRequest, RoleRequest, TxnRequest, UnlockRequest, UserAddRequest, UserRequest,
    WatchRequest,
};
use super::proto::Record;
use super::status::Status;
use super::txn::{self, ENTRIES_MAX};
use axon_core::KeyRange;
use axon_core::access::Permission::{self, Read, Write};
use bytes::Bytes;
use prost::Message;

/// A message that requests something.
pub(crate) trait Needs: Record {
    /// Returns the permissions for the keys that it accesses.
    fn needed(&self) -> Vec<Permission>;

    /// Returns why it is invalid. As in etcd, that is reported rather than a missing permission.
    fn fault(&self) -> Option<Status> {
        None
    }

    /// Rejects an encoded message that would take too much memory once it is decoded.
    fn check_encoded(_message: &[u8]) -> Result<(), Status> {
        Ok(())
    }
}

/// Declares messages that access no keys, or whose call checks the keys itself.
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

fn key(key: &Bytes) -> KeyRange {
    KeyRange::key(key)
}

impl Needs for RangeRequest {
    fn fault(&self) -> Option<Status> {
        self.check().err()
    }

    fn needed(&self) -> Vec<Permission> {
        vec![Read(range(&self.key, &self.range_end))]
    }
}

impl Needs for PutRequest {
    fn fault(&self) -> Option<Status> {
        self.check().err()
    }

    fn needed(&self) -> Vec<Permission> {
        let read = self.prev_kv.then(|| Read(key(&self.key)));
        read.into_iter().chain([Write(key(&self.key))]).collect()
    }
}

impl Needs for DeleteRangeRequest {
    fn needed(&self) -> Vec<Permission> {
        let range = range(&self.key, &self.range_end);
        let read = self.prev_kv.then(|| Read(range.clone()));
        read.into_iter().chain([Write(range)]).collect()
    }
}

impl Needs for TxnRequest {
    fn fault(&self) -> Option<Status> {
        txn::plan(self).err()
    }

    /// Whichever branch is chosen. A compare reads its keys.
    fn needed(&self) -> Vec<Permission> {
        let compares = self.compare.iter();
        let compares = compares.map(|compare| Read(range(&compare.key, &compare.range_end)));
        let ops = self.success.iter().chain(&self.failure).flat_map(|op| {
            let RequestOp { request_range, request_put, request_delete_range, request_txn } = op;
            let needed = [
                request_range.as_ref().map(Needs::needed),
                request_put.as_ref().map(Needs::needed),
                request_delete_range.as_ref().map(Needs::needed),
                request_txn.as_ref().map(Needs::needed),
            ];
            needed.into_iter().flatten().flatten()
        });
        compares.chain(ops).collect()
    }

    fn check_encoded(message: &[u8]) -> Result<(), Status> {
        // An entry has at least two bytes.
        let is_large = message.len() > 2 * ENTRIES_MAX;
        if is_large && Outline::decode(message).map_err(Status::malformed)?.entries() > ENTRIES_MAX
        {
            return Err(Status::TOO_MANY_OPERATIONS);
        }
        Ok(())
    }
}

/// A [`TxnRequest`] without the contents of its entries, which take 400 bytes each even if they are empty.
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
    fn entries(&self) -> usize {
        let ops = self.success.iter().chain(&self.failure);
        self.compare.len()
            + ops.map(|op| 1 + op.txn.as_deref().map_or(0, Self::entries)).sum::<usize>()
    }
}

impl Needs for LockRequest {
    fn needed(&self) -> Vec<Permission> {
        vec![Permission::write_queue(&self.name)]
    }
}

impl Needs for UnlockRequest {
    fn needed(&self) -> Vec<Permission> {
        vec![Write(key(&self.key))]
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
