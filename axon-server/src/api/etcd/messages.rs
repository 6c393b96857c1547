//! The messages of etcd's API, with the names and numbers of its `rpc.proto`, which documents them.
//!
//! They implement `prost::Message`, and with serde the JSON of etcd's gateway. The variants of a
//! `oneof` are optional fields: on the wire they look the same. An enum is an `i32`, so that a
//! number without a name is kept.
//!
//! A field is declared as `tag name: type`, with two additions:
//!
//! * `kind ["type"]` gives the field another name in JSON.
//! * `enum "EventType"` is an `i32`. The string is the path of the type or module that converts it
//!   to and from JSON, as in `#[serde(with = "...")]`.

#![allow(missing_docs, reason = "they mean what they mean in etcd")]

use super::items::{CountItems, ItemCount, count_in_fields};
use super::proto::{self, enums, message, messages};
use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

enums! {
    SortOrder { NONE = 0, ASCEND = 1, DESCEND = 2, }
    SortTarget { KEY = 0, VERSION = 1, CREATE = 2, MOD = 3, VALUE = 4, }
    CompareResult { EQUAL = 0, GREATER = 1, LESS = 2, NOT_EQUAL = 3, }
    CompareTarget { VERSION = 0, CREATE = 1, MOD = 2, VALUE = 3, LEASE = 4, }
    EventType { PUT = 0, DELETE = 1, }
    AlarmAction { GET = 0, ACTIVATE = 1, DEACTIVATE = 2, }
    AlarmType { NONE = 0, NOSPACE = 1, CORRUPT = 2, }
    PermissionType { READ = 0, WRITE = 1, READWRITE = 2, }
    ServingStatus { UNKNOWN = 0, SERVING = 1, NOT_SERVING = 2, SERVICE_UNKNOWN = 3, }
}

messages! {
    /// A message without fields.
    Empty {}
    /// The state of the server that answered.
    ResponseHeader {
        1 cluster_id: u64,
        2 member_id: u64,
        3 revision: i64,
        4 raft_term: u64,
    }
    /// A response without content.
    HeaderResponse {
        1 header: Option<ResponseHeader>,
    }
    KeyValue {
        1 key: Bytes,
        2 create_revision: i64,
        3 mod_revision: i64,
        4 version: i64,
        5 value: Bytes,
        6 lease: i64,
    }

    RangeRequest {
        1 key: Bytes,
        2 range_end: Bytes,
        3 limit: i64,
        4 revision: i64,
        5 sort_order: enum "SortOrder",
        6 sort_target: enum "SortTarget",
        7 serializable: bool,
        8 keys_only: bool,
        9 count_only: bool,
        10 min_mod_revision: i64,
        11 max_mod_revision: i64,
        12 min_create_revision: i64,
        13 max_create_revision: i64,
    }
    RangeResponse {
        1 header: Option<ResponseHeader>,
        2 kvs: Vec<KeyValue>,
        3 more: bool,
        4 count: i64,
    }
    /// A part of a range. Only the last one has the header, `more` and `count`.
    RangeStreamResponse {
        1 range_response: Option<RangeResponse>,
    }
    PutRequest {
        1 key: Bytes,
        2 value: Bytes,
        3 lease: i64,
        4 prev_kv: bool,
        5 ignore_value: bool,
        6 ignore_lease: bool,
    }
    PutResponse {
        1 header: Option<ResponseHeader>,
        2 prev_kv: Option<KeyValue>,
    }
    DeleteRangeRequest {
        1 key: Bytes,
        2 range_end: Bytes,
        3 prev_kv: bool,
    }
    DeleteRangeResponse {
        1 header: Option<ResponseHeader>,
        2 deleted: i64,
        3 prev_kvs: Vec<KeyValue>,
    }
    /// Only one of the fields is set.
    RequestOp {
        1 request_range: Option<RangeRequest>,
        2 request_put: Option<PutRequest>,
        3 request_delete_range: Option<DeleteRangeRequest>,
        4 request_txn: Option<TxnRequest>,
    }
    /// Only one of the fields is set.
    ResponseOp {
        1 response_range: Option<RangeResponse>,
        2 response_put: Option<PutResponse>,
        3 response_delete_range: Option<DeleteRangeResponse>,
        4 response_txn: Option<TxnResponse>,
    }
    Compare {
        1 result: enum "CompareResult",
        2 target: enum "CompareTarget",
        3 key: Bytes,
        4 version: i64,
        5 create_revision: i64,
        6 mod_revision: i64,
        7 value: Bytes,
        8 lease: i64,
        64 range_end: Bytes,
    }
    TxnRequest {
        1 compare: Vec<Compare>,
        2 success: Vec<RequestOp>,
        3 failure: Vec<RequestOp>,
    }
    TxnResponse {
        1 header: Option<ResponseHeader>,
        2 succeeded: bool,
        3 responses: Vec<ResponseOp>,
    }
    CompactionRequest {
        1 revision: i64,
        2 physical: bool,
    }

    /// Only one of the fields is set.
    WatchRequest {
        1 create_request: Option<WatchCreateRequest>,
        2 cancel_request: Option<WatchCancelRequest>,
        3 progress_request: Option<Empty>,
    }
    WatchCreateRequest {
        1 key: Bytes,
        2 range_end: Bytes,
        3 start_revision: i64,
        4 progress_notify: bool,
        5 filters: Vec<enum "proto::filters">,
        6 prev_kv: bool,
        7 watch_id: i64,
        8 fragment: bool,
    }
    WatchCancelRequest {
        1 watch_id: i64,
    }
    WatchResponse {
        1 header: Option<ResponseHeader>,
        2 watch_id: i64,
        3 created: bool,
        4 canceled: bool,
        5 compact_revision: i64,
        6 cancel_reason: String,
        7 fragment: bool,
        11 events: Vec<Event>,
    }
    Event {
        1 kind ["type"]: enum "EventType",
        2 kv: Option<KeyValue>,
        3 prev_kv: Option<KeyValue>,
    }

    LeaseGrantRequest {
        1 ttl ["TTL"]: i64,
        2 id ["ID"]: i64,
    }
    LeaseGrantResponse {
        1 header: Option<ResponseHeader>,
        2 id ["ID"]: i64,
        3 ttl ["TTL"]: i64,
    }
    /// Names a lease, to revoke it or to keep it alive.
    LeaseRequest {
        1 id ["ID"]: i64,
    }
    LeaseKeepAliveResponse {
        1 header: Option<ResponseHeader>,
        2 id ["ID"]: i64,
        3 ttl ["TTL"]: i64,
    }
    LeaseTimeToLiveRequest {
        1 id ["ID"]: i64,
        2 keys: bool,
    }
    LeaseTimeToLiveResponse {
        1 header: Option<ResponseHeader>,
        2 id ["ID"]: i64,
        3 ttl ["TTL"]: i64,
        4 granted_ttl ["grantedTTL"]: i64,
        5 keys: Vec<Bytes>,
    }
    LeaseStatus {
        1 id ["ID"]: i64,
    }
    LeaseLeasesResponse {
        1 header: Option<ResponseHeader>,
        2 leases: Vec<LeaseStatus>,
    }

    Member {
        1 id ["ID"]: u64,
        2 name: String,
        3 peer_urls ["peerURLs"]: Vec<String>,
        4 client_urls ["clientURLs"]: Vec<String>,
        5 is_learner ["isLearner"]: bool,
    }
    MemberListRequest {
        1 linearizable: bool,
    }
    /// Names a member, to remove or to promote it.
    MemberRequest {
        1 id ["ID"]: u64,
    }
    MembersResponse {
        1 header: Option<ResponseHeader>,
        2 members: Vec<Member>,
    }

    StatusResponse {
        1 header: Option<ResponseHeader>,
        2 version: String,
        3 db_size ["dbSize"]: i64,
        4 leader: u64,
        5 raft_index ["raftIndex"]: u64,
        6 raft_term ["raftTerm"]: u64,
        7 raft_applied_index ["raftAppliedIndex"]: u64,
        8 errors: Vec<String>,
        9 db_size_in_use ["dbSizeInUse"]: i64,
        10 is_learner ["isLearner"]: bool,
        11 storage_version ["storageVersion"]: String,
        12 db_size_quota ["dbSizeQuota"]: i64,
    }
    HashResponse {
        1 header: Option<ResponseHeader>,
        2 hash: u32,
    }
    HashKvRequest {
        1 revision: i64,
    }
    HashKvResponse {
        1 header: Option<ResponseHeader>,
        2 hash: u32,
        3 compact_revision: i64,
        4 hash_revision: i64,
    }
    SnapshotResponse {
        1 header: Option<ResponseHeader>,
        2 remaining_bytes: u64,
        3 blob: Bytes,
        4 version: String,
    }
    MoveLeaderRequest {
        1 target_id ["targetID"]: u64,
    }
    AlarmRequest {
        1 action: enum "AlarmAction",
        2 member_id ["memberID"]: u64,
        3 alarm: enum "AlarmType",
    }
    AlarmMember {
        1 member_id ["memberID"]: u64,
        2 alarm: enum "AlarmType",
    }
    AlarmResponse {
        1 header: Option<ResponseHeader>,
        2 alarms: Vec<AlarmMember>,
    }

    AuthenticateRequest {
        1 name: String,
        2 password: String,
    }
    AuthenticateResponse {
        1 header: Option<ResponseHeader>,
        2 token: String,
    }
    /// Names a user, to read or to delete it.
    UserRequest {
        1 name: String,
    }
    UserOptions {
        1 no_password: bool,
    }
    UserAddRequest {
        1 name: String,
        2 password: String,
        3 options: Option<UserOptions>,
    }
    ChangePasswordRequest {
        1 name: String,
        2 password: String,
    }
    GrantRoleRequest {
        1 user: String,
        2 role: String,
    }
    RevokeRoleRequest {
        1 name: String,
        2 role: String,
    }
    UsersResponse {
        1 header: Option<ResponseHeader>,
        2 users: Vec<String>,
    }
    /// All roles, or those of a user.
    RolesResponse {
        1 header: Option<ResponseHeader>,
        2 roles: Vec<String>,
    }
    RoleAddRequest {
        1 name: String,
    }
    /// Names a role, to read or to delete it.
    RoleRequest {
        1 role: String,
    }
    KeyPermission {
        1 perm_type ["permType"]: enum "PermissionType",
        2 key: Bytes,
        3 range_end: Bytes,
    }
    RoleResponse {
        1 header: Option<ResponseHeader>,
        2 perm: Vec<KeyPermission>,
    }
    GrantPermissionRequest {
        1 name: String,
        2 perm: Option<KeyPermission>,
    }
    RevokePermissionRequest {
        1 role: String,
        2 key: Bytes,
        3 range_end: Bytes,
    }
    AuthStatusResponse {
        1 header: Option<ResponseHeader>,
        2 enabled: bool,
        3 auth_revision ["authRevision"]: u64,
    }

    LockRequest {
        1 name: Bytes,
        2 lease: i64,
    }
    LockResponse {
        1 header: Option<ResponseHeader>,
        2 key: Bytes,
    }
    UnlockRequest {
        1 key: Bytes,
    }
    /// Proves who leads, or is a candidate.
    LeaderKey {
        1 name: Bytes,
        2 key: Bytes,
        3 rev: i64,
        4 lease: i64,
    }
    CampaignRequest {
        1 name: Bytes,
        2 lease: i64,
        3 value: Bytes,
    }
    CampaignResponse {
        1 header: Option<ResponseHeader>,
        2 leader: Option<LeaderKey>,
    }
    ProclaimRequest {
        1 leader: Option<LeaderKey>,
        2 value: Bytes,
    }
    LeaderRequest {
        1 name: Bytes,
    }
    LeaderResponse {
        1 header: Option<ResponseHeader>,
        2 kv: Option<KeyValue>,
    }
    ResignRequest {
        1 leader: Option<LeaderKey>,
    }

    HealthCheckRequest {
        1 service: String,
    }
    HealthCheckResponse {
        1 status: enum "ServingStatus",
    }
}
