//! The lines of `POST /v1/batch`: a [`BatchCall`] in the request, and a [`BatchAnswer`] to it in
//! the response.

use super::json::parse_object;
use super::kv::{self, Envelope};
use super::problem::ProblemDocument;
use super::range::RangeRequest;
use super::strict::{Convert, Strict, bounded_list};
use super::text::{Encoding, Text, decode, encode};
use super::txn::{KeyRequest, OpRequest, PutOp, PutOpRequest, TxnAnswer, TxnRequest};
use crate::error::Error;
use crate::store::{
    Deleted, DeletedRange, IdempotencyKey, QueuePart, ReadConsistency, Write, WriteResult, Written,
};
use crate::txn::{AdvisoryLock, Commit, OPERATIONS_MAX, RawOp, Read};
use crate::types::{LeaseId, RequestId, Revision, SessionId};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use utoipa::ToSchema;

/// The most calls in a request.
pub const CALLS_MAX: usize = 1_024;
/// The most keys in a `get_many`.
pub const KEYS_MAX: usize = OPERATIONS_MAX;
/// The longest request: more than the largest command takes as JSON.
pub const BODY_BYTES_MAX: usize = 32 << 20;

/// A call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BatchCall {
    /// What to do.
    pub action: BatchAction,
    /// How long it may take; `None`: the node's request timeout.
    pub timeout: Option<Duration>,
    /// How fresh a read must be.
    pub consistency: ReadConsistency,
    /// The revision that a read sees.
    pub at: Option<Revision>,
    /// With `at`: what the snapshot that the read belongs to has returned, or 0.
    pub expired_upto: u64,
    /// The number of a write. Its session is the one that the client was given, not the id in the
    /// cluster.
    pub id: Option<RequestId>,
    /// The idempotency key of a write, and which of its batches this is.
    pub idempotency_key: Option<IdempotencyKey>,
    /// The id of the write's own advisory lock.
    pub lock_id: Option<u64>,
    /// The version of the service for which a write is made.
    pub service_version: Option<u32>,
}

/// What a [`BatchCall`] does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BatchAction {
    /// Reads a key.
    Get(Bytes),
    /// Reads keys at one revision.
    GetMany(Vec<Bytes>),
    /// Returns the revision that a read would see.
    Snapshot,
    /// Reads the keys in the queue of a lock or an election.
    LockKeys(Bytes, QueuePart),
    /// Returns what the commit under the call's idempotency key has stored.
    Committed,
    /// Returns the times of a lease.
    Lease(LeaseId),
    /// Renews a lease, and returns its times.
    KeepAlive(LeaseId),
    /// Changes keys or leases.
    Write(Write),
}

impl BatchCall {
    pub(crate) fn new(action: BatchAction) -> Self {
        Self {
            action,
            timeout: None,
            consistency: ReadConsistency::default(),
            at: None,
            expired_upto: 0,
            id: None,
            idempotency_key: None,
            lock_id: None,
            service_version: None,
        }
    }

    /// Parses a line.
    pub fn parse(line: &[u8]) -> Result<Self, String> {
        let Strict(call) = parse_object::<Strict<CallRequest>>(line)?;
        Ok(call)
    }

    /// Encodes it as a line, without the newline.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut line = Vec::with_capacity(512);
        serde_json::to_writer(&mut line, &CallRequest::of(self)).expect("a call is valid JSON");
        line
    }
}

/// A call: a line of the request.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[allow(missing_debug_implementations, reason = "public only for its schema")]
pub struct CallRequest {
    /// What to do.
    op: ActionRequest,
    /// How long it may take, in milliseconds: at most a minute. Default: the node's request
    /// timeout.
    #[serde(skip_serializing_if = "Option::is_none")]
    timeout_ms: Option<u64>,
    /// For a read: sees this revision or a later one, without contacting the leader. By default a
    /// read is linearizable.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u64>)]
    min_revision: Option<Revision>,
    /// For a read: sees the store as of this revision.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u64>)]
    revision: Option<Revision>,
    /// With `revision`: what a `snapshot` has returned, so that the read leaves out the same
    /// expired keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    expired_upto: Option<u64>,
    /// For a write: its number in a session. It is applied once, however often it is sent.
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<IdRequest>,
    /// For a write: as the header `Idempotency-Key`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<KeyRequest>)]
    idempotency: Option<Strict<KeyRequest>>,
    /// With `idempotency`: which batch of a `delete_batch` or a `revoke` this is. Default 0, the
    /// first.
    #[serde(skip_serializing_if = "Option::is_none")]
    batch_index: Option<u32>,
    /// For a write: the `id` of its own `advisory_lock`, for which it does not wait.
    #[serde(skip_serializing_if = "Option::is_none")]
    advisory_lock: Option<u64>,
    /// For a write: fails with `service_too_old` if the cluster's minimum version of the service is
    /// higher than this.
    #[serde(skip_serializing_if = "Option::is_none")]
    service_version: Option<u32>,
}

/// The number of a write in a session.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct IdRequest {
    /// What `POST /v1/sessions` has returned.
    session: String,
    /// From 1, and never used for another write. A `txn` takes a number for each of its operations,
    /// and names the first.
    sequence: u64,
    /// The lowest number whose result the client still needs: less than 1,024 before each number
    /// that it takes.
    lowest: u64,
}

impl IdRequest {
    fn of(id: RequestId) -> Self {
        let session = format!("{:x}", id.session.0);
        Self { session, sequence: id.sequence, lowest: id.lowest_unacknowledged }
    }

    fn into_id(self) -> Result<RequestId, String> {
        let session =
            u64::from_str_radix(&self.session, 16).map_err(|_| "`session` is malformed")?;
        Ok(RequestId {
            session: SessionId(session),
            sequence: self.sequence,
            lowest_unacknowledged: self.lowest,
        })
    }
}

/// An object with one field, named after the call.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
enum ActionRequest {
    /// Reads a key.
    #[schema(value_type = KeyRequest)]
    Get(Strict<KeyRequest>),
    /// Reads up to 512 keys at one revision.
    GetMany {
        #[serde(deserialize_with = "bounded_list")]
        #[schema(value_type = Vec<KeyRequest>)]
        keys: Vec<Strict<KeyRequest>>,
    },
    /// Returns the revision that a read would see.
    Snapshot {},
    /// Reads the keys in the queue of the lock or the election that the key names, without
    /// their values, first come first.
    #[schema(value_type = KeyRequest)]
    LockKeys(Strict<KeyRequest>),
    /// Like `lock_keys`, but reads only the first key of the queue, the key with `token`, and the
    /// last key before that token.
    LockKeysAround {
        #[schema(value_type = KeyRequest)]
        queue: Strict<KeyRequest>,
        token: u64,
    },
    /// Stores a value.
    #[schema(value_type = PutOpRequest)]
    Put(Strict<PutOpRequest>),
    /// Deletes a key.
    #[schema(value_type = KeyRequest)]
    Delete(Strict<KeyRequest>),
    /// As `POST /v1/txn`.
    #[schema(value_type = TxnRequest)]
    Txn(Strict<TxnRequest>),
    /// Applies writes, unless something that was read has changed.
    #[schema(value_type = CommitRequest)]
    Commit(Strict<CommitRequest>),
    /// Acquires an advisory lock on up to four ranges: for `time_ms`, at most 2,000, other writes
    /// of their keys wait, so that a `commit` does not conflict. Without ranges, releases the lock
    /// `id`.
    AdvisoryLock {
        id: u64,
        #[schema(value_type = Vec<RangeRequest>)]
        ranges: Vec<Strict<RangeRequest>>,
        time_ms: u64,
    },
    /// Returns the `stored_result` of the `commit` under the call's idempotency key.
    Committed {},
    /// Deletes the first 1,000 keys of a range.
    #[schema(value_type = RangeRequest)]
    DeleteBatch(Strict<RangeRequest>),
    /// Creates a lease. By default the cluster chooses its id.
    Grant {
        ttl_ms: u64,
        id: Option<String>,
        /// Whether the lease ends when its lock key, `NAME/LEASE`, is deleted.
        #[serde(default)]
        for_lock: bool,
    },
    /// Revokes a lease, and deletes its keys, or the first of them if they are thousands or very
    /// long.
    Revoke { id: String },
    /// Renews a lease for its TTL.
    KeepAlive { id: String },
    /// Returns the times of a lease.
    Lease { id: String },
}

impl Convert for CallRequest {
    type Output = BatchCall;

    fn convert(self) -> Result<BatchCall, String> {
        let action = BatchAction::try_from(self.op)?;

        // A field that has no meaning for the action is an error, rather than being ignored.
        let is_write = matches!(action, BatchAction::Write(_));
        let takes_revision = matches!(
            action,
            BatchAction::Get(_)
                | BatchAction::GetMany(_)
                | BatchAction::Snapshot
                | BatchAction::Committed
        );
        let is_read = takes_revision || matches!(action, BatchAction::LockKeys(..));
        let takes_min_revision = is_read && self.revision.is_none();
        let takes_idempotency = is_write || action == BatchAction::Committed;

        check_field("min_revision", self.min_revision.as_ref(), takes_min_revision)?;
        check_field("revision", self.revision.as_ref(), takes_revision)?;
        check_field("expired_upto", self.expired_upto.as_ref(), self.revision.is_some())?;
        check_field("id", self.id.as_ref(), is_write)?;
        check_field("advisory_lock", self.advisory_lock.as_ref(), is_write)?;
        check_field("service_version", self.service_version.as_ref(), is_write)?;
        check_field("idempotency", self.idempotency.as_ref(), takes_idempotency)?;
        check_field("batch_index", self.batch_index.as_ref(), self.idempotency.is_some())?;

        let batch_index = self.batch_index.unwrap_or_default();
        Ok(BatchCall {
            action,
            timeout: self.timeout_ms.map(Duration::from_millis),
            consistency: self.min_revision.map(ReadConsistency::AtLeast).unwrap_or_default(),
            at: self.revision,
            expired_upto: self.expired_upto.unwrap_or(0),
            id: self.id.map(IdRequest::into_id).transpose()?,
            idempotency_key: self
                .idempotency
                .map(|Strict(key)| IdempotencyKey { key, batch_index }),
            lock_id: self.advisory_lock,
            service_version: self.service_version,
        })
    }

    fn of(call: &BatchCall) -> Self {
        let min_revision = match call.consistency {
            // For a read of one revision, the consistency does not matter.
            _ if call.at.is_some() => None,
            ReadConsistency::Linearizable => None,
            ReadConsistency::AtLeast(revision) => Some(revision),
            // Every node has this revision, so it answers with what it has applied.
            ReadConsistency::Local => Some(Revision(0)),
        };
        let idempotency = call.idempotency_key.as_ref();

        Self {
            op: call.action.clone().into(),
            timeout_ms: call.timeout.map(|timeout| timeout.as_millis() as u64),
            min_revision,
            revision: call.at,
            expired_upto: (call.expired_upto > 0).then_some(call.expired_upto),
            id: call.id.map(IdRequest::of),
            idempotency: idempotency.map(|idempotency| Strict(idempotency.key.clone())),
            batch_index: idempotency.map(|idempotency| idempotency.batch_index),
            advisory_lock: call.lock_id,
            service_version: call.service_version,
        }
    }
}

/// Fails if the field `name` has a `value` although it is not allowed.
fn check_field<T>(name: &str, value: Option<&T>, is_allowed: bool) -> Result<(), String> {
    if value.is_some() && !is_allowed {
        return Err(format!("`{name}` does not apply to this call"));
    }
    Ok(())
}

impl TryFrom<ActionRequest> for BatchAction {
    type Error = String;

    fn try_from(request: ActionRequest) -> Result<Self, String> {
        Ok(match request {
            ActionRequest::Get(Strict(key)) => Self::Get(key),
            ActionRequest::GetMany { keys } if keys.len() > KEYS_MAX => {
                return Err(format!("`get_many` reads at most {KEYS_MAX} keys"));
            }
            ActionRequest::GetMany { keys } => {
                Self::GetMany(keys.into_iter().map(|Strict(key)| key).collect())
            }
            ActionRequest::Snapshot {} => Self::Snapshot,
            ActionRequest::LockKeys(Strict(name)) => Self::LockKeys(name, QueuePart::All),
            ActionRequest::LockKeysAround { queue: Strict(name), token } => {
                Self::LockKeys(name, QueuePart::Around(Revision(token)))
            }
            ActionRequest::Committed {} => Self::Committed,
            ActionRequest::KeepAlive { id } => Self::KeepAlive(id.parse()?),
            ActionRequest::Lease { id } => Self::Lease(id.parse()?),
            ActionRequest::Put(Strict(PutOp { key, value, expiry })) => {
                let value = value.ok_or("`keep_value` needs a `txn`")?;
                Self::Write(Write::Put { key, value, expiry })
            }
            ActionRequest::Delete(Strict(key)) => Self::Write(Write::Delete { key }),
            ActionRequest::Txn(Strict(txn)) => Self::Write(Write::Txn(txn)),
            ActionRequest::Commit(Strict(commit)) => Self::Write(Write::Commit(commit)),
            ActionRequest::AdvisoryLock { id, ranges, time_ms } => {
                let ranges = ranges.into_iter().map(|Strict(range)| range).collect();
                Self::Write(Write::AdvisoryLock(AdvisoryLock { id, ranges, millis: time_ms }))
            }
            ActionRequest::DeleteBatch(Strict(range)) => Self::Write(Write::DeleteBatch(range)),
            ActionRequest::Grant { ttl_ms, id, for_lock } => {
                let id = id.map(|id| id.parse()).transpose()?;
                Self::Write(Write::GrantLease { id, ttl_millis: ttl_ms, for_lock })
            }
            ActionRequest::Revoke { id } => Self::Write(Write::RevokeLease(id.parse()?)),
        })
    }
}

impl From<BatchAction> for ActionRequest {
    fn from(action: BatchAction) -> Self {
        match action {
            BatchAction::Get(key) => Self::Get(Strict(key)),
            BatchAction::GetMany(keys) => {
                Self::GetMany { keys: keys.into_iter().map(Strict).collect() }
            }
            BatchAction::Snapshot => Self::Snapshot {},
            BatchAction::LockKeys(name, QueuePart::All) => Self::LockKeys(Strict(name)),
            BatchAction::LockKeys(name, QueuePart::Around(token)) => {
                Self::LockKeysAround { queue: Strict(name), token: token.0 }
            }
            BatchAction::Committed => Self::Committed {},
            BatchAction::KeepAlive(id) => Self::KeepAlive { id: id.to_string() },
            BatchAction::Lease(id) => Self::Lease { id: id.to_string() },
            BatchAction::Write(write) => match write {
                Write::Put { key, value, expiry } => {
                    Self::Put(Strict(PutOp { key, value: Some(value), expiry }))
                }
                Write::Delete { key } => Self::Delete(Strict(key)),
                Write::Txn(txn) => Self::Txn(Strict(txn)),
                Write::Commit(commit) => Self::Commit(Strict(commit)),
                Write::AdvisoryLock(AdvisoryLock { id, ranges, millis }) => Self::AdvisoryLock {
                    id,
                    ranges: ranges.into_iter().map(Strict).collect(),
                    time_ms: millis,
                },
                Write::DeleteBatch(range) => Self::DeleteBatch(Strict(range)),
                Write::GrantLease { id, ttl_millis, for_lock } => {
                    Self::Grant { ttl_ms: ttl_millis, id: id.map(|id| id.to_string()), for_lock }
                }
                Write::RevokeLease(id) => Self::Revoke { id: id.to_string() },
            },
        }
    }
}

/// The end of an optimistic transaction.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct CommitRequest {
    /// The revision at which it has read.
    #[schema(value_type = u64)]
    revision: Revision,
    /// What it has read.
    reads: Vec<ReadRequest>,
    /// Puts, adds, and deletes of keys and ranges. No key is stored twice, or stored and deleted.
    #[serde(deserialize_with = "bounded_list")]
    writes: Vec<OpRequest>,
    /// Stored with the idempotency key: at most 8 KiB.
    #[serde(default)]
    stored_result: String,
    /// The encoding of `stored_result`.
    encoding: Option<Encoding>,
}

/// A key that was `present` or `absent`, or a range with its number of keys.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
enum ReadRequest {
    #[schema(value_type = KeyRequest)]
    Present(Strict<KeyRequest>),
    #[schema(value_type = KeyRequest)]
    Absent(Strict<KeyRequest>),
    Range {
        #[schema(value_type = RangeRequest)]
        keys: Strict<RangeRequest>,
        count: u64,
    },
}

impl Convert for CommitRequest {
    type Output = Commit;

    fn convert(self) -> Result<Commit, String> {
        let reads = self.reads.into_iter().map(|read| match read {
            ReadRequest::Present(Strict(key)) => Read::Key { key, existed: true },
            ReadRequest::Absent(Strict(key)) => Read::Key { key, existed: false },
            ReadRequest::Range { keys: Strict(range), count } => Read::Range { range, keys: count },
        });

        let writes: Vec<RawOp> = self.writes.into_iter().map(RawOp::from).collect();
        if writes
            .iter()
            .any(|op| matches!(op, RawOp::Get { .. } | RawOp::Range { .. } | RawOp::Txn(_)))
        {
            return Err("`writes` may only put, add and delete".into());
        }

        let stored_result = decode("stored_result", self.stored_result.into(), self.encoding)?;
        Ok(Commit { revision: self.revision, reads: reads.collect(), writes, stored_result })
    }

    fn of(commit: &Commit) -> Self {
        let reads = commit.reads.iter().cloned().map(|read| match read {
            Read::Key { key, existed: true } => ReadRequest::Present(Strict(key)),
            Read::Key { key, existed: false } => ReadRequest::Absent(Strict(key)),
            Read::Range { range, keys } => ReadRequest::Range { keys: Strict(range), count: keys },
        });
        let writes = commit.writes.iter().map(OpRequest::from).collect();
        let (stored_result, encoding) = encode(&commit.stored_result);

        Self { revision: commit.revision, reads: reads.collect(), writes, stored_result, encoding }
    }
}

/// The result of a call: a line of the response.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct BatchAnswer<'a> {
    /// The position of the call in the request, from 0.
    pub index: usize,
    /// Its result.
    pub result: Reply<'a>,
}

/// An object with one field, named after the kind of result.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs, reason = "the fields mean what they mean in other responses")]
pub enum Reply<'a> {
    /// The key-value; null if the key is absent.
    Get {
        #[schema(required = true)]
        kv: Option<Envelope<'a>>,
        revision: u64,
    },
    /// The key-values in the order of the keys; null for one that is absent. The list ends early
    /// after 4 MiB: ask for the rest with this `revision` and `expired_upto`.
    GetMany {
        items: Vec<Option<Envelope<'a>>>,
        revision: u64,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        expired_upto: Option<u64>,
    },
    /// The revision that a read would see. If that has keys whose deadlines have passed, the reads
    /// of the snapshot pass `expired_upto` to leave them out.
    Snapshot {
        revision: u64,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        expired_upto: Option<u64>,
        /// The cluster's minimum version of the service.
        #[serde(default)]
        minimum_version: u32,
    },
    /// The lock keys of the queue.
    LockKeys { items: Vec<Envelope<'a>>, revision: u64 },
    /// The advisory lock was granted or released, or the wait for it timed out.
    AdvisoryLock {},
    /// The value is stored.
    Put(kv::Put),
    /// The key is absent.
    Delete(kv::Delete),
    /// The transaction is done.
    Txn(TxnAnswer<'a>),
    /// The commit is applied.
    Commit { revision: u64 },
    /// The read of the commit at this position is out of date; nothing changed.
    Conflict { read: u64 },
    /// The commit under the idempotency key; `revision` is null if there was none.
    Committed {
        #[schema(required = true)]
        revision: Option<u64>,
        #[schema(value_type = String)]
        stored_result: Text<'a>,
        encoding: Option<Encoding>,
    },
    /// Keys of the range or the lease are deleted. With `more`, send another call for the rest.
    DeletedBatch { deleted: u64, revision: u64, more: bool },
    /// The lease is created.
    Grant { id: String },
    /// The times of the lease.
    Lease { ttl_ms: u64, remaining_ms: u64 },
    /// The cluster has rejected the write. That also holds for earlier attempts with its `id`.
    Rejected(ProblemDocument<'a>),
    /// The session has expired: open another one. This attempt changed nothing; an earlier one may
    /// have.
    SessionExpired {},
    /// This attempt has failed. Its `outcome` says nothing about earlier ones.
    Error(ProblemDocument<'a>),
}

impl<'a> Reply<'a> {
    /// Converts the result of a write. `describe` converts the reason for a rejection.
    pub fn of(
        result: &'a WriteResult,
        describe: impl FnOnce(&Error) -> ProblemDocument<'a>,
    ) -> Self {
        match *result {
            WriteResult::Put(Written { revision, previous }) => {
                Self::Put(kv::Put { revision, previous_revision: previous })
            }
            WriteResult::Deleted(Deleted { revision, existed }) => {
                Self::Delete(kv::Delete { deleted: existed.into(), revision })
            }
            WriteResult::Txn(ref done) => Self::Txn(done.into()),
            WriteResult::Committed(revision) => Self::Commit { revision: revision.0 },
            WriteResult::Conflict(read) => Self::Conflict { read },
            WriteResult::DeletedBatch { done: DeletedRange { revision, deleted }, more } => {
                Self::DeletedBatch { deleted, revision: revision.0, more }
            }
            WriteResult::LeaseGranted(id) => Self::Grant { id: id.to_string() },
            WriteResult::AdvisoryLock => Self::AdvisoryLock {},
            WriteResult::Rejected(ref error) => Self::Rejected(describe(error)),
            WriteResult::SessionExpired => Self::SessionExpired {},
        }
    }

    /// Converts it back to the result of a write.
    pub(crate) fn into_written(self) -> Result<WriteResult, String> {
        Ok(match self {
            Self::Put(kv::Put { revision, previous_revision }) => {
                WriteResult::Put(Written { revision, previous: previous_revision })
            }
            Self::Delete(kv::Delete { deleted, revision }) => {
                WriteResult::Deleted(Deleted { revision, existed: deleted > 0 })
            }
            Self::Txn(done) => WriteResult::Txn(done.into_result()?),
            Self::Commit { revision } => WriteResult::Committed(Revision(revision)),
            Self::Conflict { read } => WriteResult::Conflict(read),
            Self::DeletedBatch { deleted, revision, more } => {
                let done = DeletedRange { revision: Revision(revision), deleted };
                WriteResult::DeletedBatch { done, more }
            }
            Self::Grant { id } => WriteResult::LeaseGranted(id.parse()?),
            Self::AdvisoryLock {} => WriteResult::AdvisoryLock,
            Self::Rejected(problem) => WriteResult::Rejected(problem.into_error()),
            Self::SessionExpired {} => WriteResult::SessionExpired,
            _ => return Err("not the result of a write".into()),
        })
    }
}

/// The response to `POST /v1/sessions`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct NewSession {
    /// Names the session in calls of the same user: up to 16 hexadecimal digits.
    pub session: String,
}
