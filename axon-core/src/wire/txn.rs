//! Transactions: the request and the response of `POST /v1/txn`.
//!
//! Requests are parsed strictly into the library's types. An unknown, missing or malformed field
//! is an error with its position, such as `success[1].put.key`. A list is parsed only up to one
//! item more than a transaction may have, which is enough for the store to reject it. So a body of
//! brackets does not need a hundred times its size in memory.

use super::json::{Abridging, check_no_byte_order_mark, describe};
use super::kv::{Envelope, key_lease};
use super::range::{RangeRequest, exclusive_end};
use super::strict::{Convert, Strict, bounded_list};
use super::text::{Encoding, decode, encode, encode_bounds};
use crate::store::{OpResult, TxnResult};
use crate::txn::{RawCompare, RawExpiry, RawOp, Relation, Target, Txn};
use crate::types::{LeaseId, Revision};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_path_to_error::{Path, Segment};
use std::ops::{Bound, Not};
use utoipa::ToSchema;
use utoipa::openapi::Ref;
use utoipa::openapi::schema::Array;

/// An error in the JSON of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TxnJsonError {
    /// The position, such as `success[1].put`; `.` is the body itself.
    pub path: String,
    /// A description of the error.
    pub reason: String,
    /// Whether the error is in a compare.
    pub in_compare: bool,
}

/// Parses the body of `POST /v1/txn`.
///
/// # Errors
/// The first error in the body.
pub fn parse(body: &[u8]) -> Result<Txn, TxnJsonError> {
    let in_body = |reason| TxnJsonError { path: ".".into(), reason, in_compare: false };
    check_no_byte_order_mark(body).map_err(in_body)?;

    let mut json = serde_json::Deserializer::from_slice(body);
    let parsed: Result<Strict<TxnRequest>, _> =
        serde_path_to_error::deserialize(Abridging(&mut json));
    let Strict(txn) = parsed.map_err(|error| TxnJsonError {
        path: describe(error.path()),
        reason: describe(error.inner()),
        in_compare: error.inner().is_data() && is_in_compare(error.path()),
    })?;

    // Nothing may follow the document.
    json.end().map_err(|error| in_body(error.to_string()))?;
    Ok(txn)
}

/// Reports whether `path` leads through the `compare` of a transaction, not through an operation's
/// field of that name.
fn is_in_compare(path: &Path) -> bool {
    // The path starts in the outermost transaction.
    let mut parent_is_txn = true;
    for segment in path {
        if parent_is_txn && matches!(segment, Segment::Map { key } if key == "compare") {
            return true;
        }
        parent_is_txn = matches!(segment, Segment::Enum { variant } if variant == "txn");
    }
    false
}

/// The body of `POST /v1/txn`, or a nested transaction.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[allow(missing_debug_implementations, reason = "public only for its schema")]
pub struct TxnRequest {
    /// The compares, all of which must hold. An empty list holds.
    #[serde(default, deserialize_with = "bounded_list")]
    #[schema(value_type = Vec<CompareRequest>)]
    compare: Vec<Strict<CompareRequest>>,
    /// The operations to apply if the compares hold, in this order.
    #[serde(default, deserialize_with = "bounded_list")]
    #[schema(value_type = Vec<OpRequest>)]
    success: Vec<OpRequest>,
    /// The operations to apply otherwise, in this order.
    #[serde(default, deserialize_with = "bounded_list")]
    #[schema(value_type = Vec<OpRequest>)]
    failure: Vec<OpRequest>,
}

impl Convert for TxnRequest {
    type Output = Txn;

    fn convert(self) -> Result<Txn, String> {
        let ops = |list: Vec<OpRequest>| list.into_iter().map(RawOp::from).collect();
        Ok(Txn {
            when: self.compare.into_iter().map(|Strict(compare)| compare).collect(),
            then: ops(self.success),
            or_else: ops(self.failure),
        })
    }

    fn of(txn: &Txn) -> Self {
        let ops = |list: &[RawOp]| list.iter().map(OpRequest::from).collect();
        let compare = txn.when.iter().cloned().map(Strict).collect();
        Self { compare, success: ops(&txn.then), failure: ops(&txn.or_else) }
    }
}

/// A condition on one key, or on each key of a range. The field named by `target` has the expected
/// value.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct CompareRequest {
    /// The key.
    key: String,
    /// Compares each key from `key` to before this one; if empty, to the last key. Without such
    /// keys, an absent one.
    #[serde(skip_serializing_if = "Option::is_none")]
    end: Option<String>,
    /// The encoding of `key` and `end`.
    #[serde(skip_serializing_if = "Option::is_none")]
    key_encoding: Option<Encoding>,
    /// The property of the key to compare.
    target: TargetRequest,
    /// The relation that must hold between the property and the expected value.
    #[serde(with = "RelationRequest")]
    #[schema(value_type = RelationRequest)]
    op: Relation,
    /// The expected version; 0 if the key must not exist.
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<u64>,
    /// The expected revision that created the key; 0 if it must not exist.
    #[schema(value_type = Option<u64>)]
    #[serde(skip_serializing_if = "Option::is_none")]
    create_revision: Option<Revision>,
    /// The expected revision of the last change; 0 if the key must not exist.
    #[schema(value_type = Option<u64>)]
    #[serde(skip_serializing_if = "Option::is_none")]
    mod_revision: Option<Revision>,
    /// The expected value. A compare of the value never holds if the key does not exist.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    /// The encoding of `value`.
    #[serde(skip_serializing_if = "Option::is_none")]
    encoding: Option<Encoding>,
    /// The expected lease, in hexadecimal digits; `0` if the key must have none.
    #[serde(skip_serializing_if = "Option::is_none")]
    lease: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
enum TargetRequest {
    Version,
    CreateRevision,
    ModRevision,
    Value,
    Lease,
}

#[derive(Serialize, Deserialize, ToSchema)]
#[serde(remote = "Relation")]
enum RelationRequest {
    #[serde(rename = "=")]
    Equal,
    #[serde(rename = "!=")]
    NotEqual,
    #[serde(rename = "<")]
    Less,
    #[serde(rename = ">")]
    Greater,
}

impl Convert for CompareRequest {
    type Output = RawCompare;

    fn convert(self) -> Result<RawCompare, String> {
        self.check_fields()?;

        let value =
            self.value.map(|text| decode("value", text.into(), self.encoding)).transpose()?;
        let target = match self.target {
            TargetRequest::Version => self.version.map(Target::Version),
            TargetRequest::CreateRevision => self.create_revision.map(Target::CreateRevision),
            TargetRequest::ModRevision => self.mod_revision.map(Target::ModRevision),
            TargetRequest::Value => value.map(Target::Value),
            TargetRequest::Lease => self.lease.as_deref().map(lease_target).transpose()?,
        };
        let mut target = target.expect("the field that `target` names is present");

        let key = decode("key", self.key.into(), self.key_encoding)?;
        if let Some(end) = self.end {
            let end = decode("end", end.into(), self.key_encoding)?;
            let end = if end.is_empty() { Bound::Unbounded } else { Bound::Excluded(end) };
            target = Target::Each { end, target: Box::new(target) };
        }
        Ok(RawCompare { key, target, relation: self.op })
    }

    fn of(compare: &RawCompare) -> Self {
        let end = match &compare.target {
            // An empty `end` stands for no limit.
            Target::Each { end, .. } => Some(exclusive_end(end).unwrap_or_default()),
            _ => None,
        };
        let encoded = encode_bounds(&compare.key, end.as_deref().unwrap_or_default());

        // The target is a placeholder until the expected value is set.
        let mut request = Self {
            key: encoded.start,
            end: if end.is_some() { Some(encoded.end) } else { None },
            key_encoding: encoded.encoding,
            target: TargetRequest::Version,
            op: compare.relation,
            version: None,
            create_revision: None,
            mod_revision: None,
            value: None,
            encoding: None,
            lease: None,
        };
        request.target = request.set_expected(&compare.target);
        request
    }
}

/// Parses the expected lease of a compare, where `0` stands for none.
fn lease_target(id: &str) -> Result<Target, String> {
    let lease = if id == "0" { None } else { Some(id.parse()?) };
    Ok(Target::Lease(lease))
}

impl CompareRequest {
    /// Checks that the expected value is in the field that `target` names, and in no other.
    fn check_fields(&self) -> Result<(), String> {
        let fields = [
            (TargetRequest::Version, "version", self.version.is_some()),
            (TargetRequest::CreateRevision, "create_revision", self.create_revision.is_some()),
            (TargetRequest::ModRevision, "mod_revision", self.mod_revision.is_some()),
            (TargetRequest::Value, "value", self.value.is_some()),
            (TargetRequest::Lease, "lease", self.lease.is_some()),
        ];
        for (target, name, is_given) in fields {
            let is_named = target == self.target;
            if is_named && !is_given {
                return Err(format!("target `{name}` needs the field `{name}`"));
            }
            if is_given && !is_named {
                return Err(format!("`{name}` does not match `target`"));
            }
        }

        if self.encoding.is_some() && self.value.is_none() {
            return Err("`encoding` needs a `value`".into());
        }
        Ok(())
    }

    /// Sets the field with the expected value, and returns the `target` that names it.
    fn set_expected(&mut self, target: &Target) -> TargetRequest {
        match target {
            Target::Version(version) => {
                self.version = Some(*version);
                TargetRequest::Version
            }
            Target::CreateRevision(revision) => {
                self.create_revision = Some(*revision);
                TargetRequest::CreateRevision
            }
            Target::ModRevision(revision) => {
                self.mod_revision = Some(*revision);
                TargetRequest::ModRevision
            }
            Target::Value(value) => {
                let (value, encoding) = encode(value);
                self.value = Some(value);
                self.encoding = encoding;
                TargetRequest::Value
            }
            Target::Lease(lease) => {
                self.lease = Some(lease.unwrap_or(LeaseId(0)).to_string());
                TargetRequest::Lease
            }
            Target::Each { target, .. } => self.set_expected(target),
        }
    }
}

/// An operation: an object with one field, named after the operation.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum OpRequest {
    #[schema(value_type = KeyRequest)]
    Get(Strict<KeyRequest>),
    /// Reads the first `limit` keys of a range, at most 10,000. It must come before the operations
    /// that change keys in that range.
    Range {
        #[schema(value_type = RangeRequest)]
        keys: Strict<RangeRequest>,
        limit: u64,
    },
    #[schema(value_type = PutOpRequest)]
    Put(Strict<PutOpRequest>),
    #[schema(value_type = AddRequest)]
    Add(Strict<AddRequest>),
    #[schema(value_type = KeyRequest)]
    Delete(Strict<KeyRequest>),
    /// Deletes the keys of a range, except for the keys of locks and elections.
    #[schema(value_type = RangeRequest)]
    DeleteRange(Strict<RangeRequest>),
    /// Deletes every key of a range, which releases the locks in that range.
    #[schema(value_type = RangeRequest)]
    DeleteRangeWithLocks(Strict<RangeRequest>),
    /// Deletes a waiter's lock key without ending the lease that was created for the lock.
    #[schema(value_type = KeyRequest)]
    LeaveQueue(Strict<KeyRequest>),
    #[schema(value_type = TxnRequest, no_recursion)]
    Txn(Strict<TxnRequest>),
}

impl From<OpRequest> for RawOp {
    fn from(request: OpRequest) -> Self {
        match request {
            OpRequest::Get(Strict(key)) => Self::get(key),
            OpRequest::Put(Strict(PutOp { key, value: Some(value), expiry: RawExpiry::Never })) => {
                Self::Put { key, value }
            }
            OpRequest::Put(Strict(PutOp { key, value, expiry })) => {
                Self::PutExpiring { key, value, expiry }
            }
            OpRequest::Range { keys: Strict(range), limit } => Self::Range { range, limit },
            OpRequest::Add(Strict((key, amount))) => Self::Add { key, amount },
            OpRequest::Delete(Strict(key)) => Self::delete(key),
            OpRequest::DeleteRange(Strict(range)) => Self::delete_range(range),
            OpRequest::DeleteRangeWithLocks(Strict(range)) => Self::DeleteRangeWithLocks { range },
            OpRequest::LeaveQueue(Strict(key)) => Self::LeaveQueue { key },
            OpRequest::Txn(Strict(txn)) => Self::txn(txn),
        }
    }
}

impl From<&RawOp> for OpRequest {
    fn from(op: &RawOp) -> Self {
        match op.clone() {
            RawOp::Get { key } => Self::Get(Strict(key)),
            RawOp::Put { key, value } => {
                Self::Put(Strict(PutOp { key, value: Some(value), expiry: RawExpiry::Never }))
            }
            RawOp::PutExpiring { key, value, expiry } => {
                Self::Put(Strict(PutOp { key, value, expiry }))
            }
            RawOp::Range { range, limit } => Self::Range { keys: Strict(range), limit },
            RawOp::Add { key, amount } => Self::Add(Strict((key, amount))),
            RawOp::Delete { key } => Self::Delete(Strict(key)),
            RawOp::DeleteRange { range } => Self::DeleteRange(Strict(range)),
            RawOp::DeleteRangeWithLocks { range } => Self::DeleteRangeWithLocks(Strict(range)),
            RawOp::LeaveQueue { key } => Self::LeaveQueue(Strict(key)),
            RawOp::Txn(txn) => Self::Txn(Strict(*txn)),
        }
    }
}

/// A key.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct KeyRequest {
    /// The key.
    key: String,
    /// The encoding of `key`.
    #[serde(skip_serializing_if = "Option::is_none")]
    key_encoding: Option<Encoding>,
}

impl Convert for KeyRequest {
    type Output = Bytes;

    fn convert(self) -> Result<Bytes, String> {
        decode("key", self.key.into(), self.key_encoding)
    }

    fn of(key: &Bytes) -> Self {
        let (key, key_encoding) = encode(key);
        Self { key, key_encoding }
    }
}

/// A key and its new value.
#[derive(Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct PutOpRequest {
    /// The key.
    key: String,
    /// The encoding of `key`.
    #[serde(skip_serializing_if = "Option::is_none")]
    key_encoding: Option<Encoding>,
    /// The value. Required, unless `keep_value` is set.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    /// Keeps the value that the key has. The transaction fails if the key is absent.
    #[serde(default, skip_serializing_if = "Not::not")]
    keep_value: bool,
    /// The encoding of `value`.
    #[serde(skip_serializing_if = "Option::is_none")]
    encoding: Option<Encoding>,
    /// Attaches the key to this lease, which deletes it on expiry; `keep` keeps its lease or
    /// deadline. So does `keep_existing`, but the transaction fails if the key is absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    lease: Option<String>,
    /// Deletes the key after this many milliseconds, at least 1,000, unless it is stored again
    /// before.
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl_ms: Option<u64>,
    /// Deletes the key at this time, in milliseconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at: Option<u64>,
}

/// What a [`PutOpRequest`] converts to.
pub(super) struct PutOp {
    pub(super) key: Bytes,
    /// `None` keeps the current value.
    pub(super) value: Option<Bytes>,
    pub(super) expiry: RawExpiry,
}

impl Convert for PutOpRequest {
    type Output = PutOp;

    fn convert(self) -> Result<Self::Output, String> {
        let key = decode("key", self.key.into(), self.key_encoding)?;
        let value = match (self.value, self.keep_value) {
            (Some(value), false) => Some(decode("value", value.into(), self.encoding)?),
            (None, true) => None,
            (None, false) => return Err("missing field `value`".into()),
            (Some(_), true) => return Err("`value` cannot be combined with `keep_value`".into()),
        };

        let expiry = match (self.lease.as_deref(), self.ttl_ms, self.expires_at) {
            (None, None, None) => RawExpiry::Never,
            (None, Some(ttl_millis), None) => RawExpiry::After { ttl_millis },
            (None, None, Some(unix_millis)) => RawExpiry::At { unix_millis },
            (Some("keep_existing"), None, None) => RawExpiry::KeepExisting,
            (Some(lease), None, None) => key_lease(lease)?.into(),
            _ => return Err("`lease`, `ttl_ms` and `expires_at` cannot be combined".into()),
        };
        Ok(PutOp { key, value, expiry })
    }

    fn of(put: &PutOp) -> Self {
        let (key, key_encoding) = encode(&put.key);
        let (value, encoding) = match put.value.as_deref().map(encode) {
            Some((value, encoding)) => (Some(value), encoding),
            None => (None, None),
        };
        let keep_value = value.is_none();

        let mut request =
            Self { key, key_encoding, value, keep_value, encoding, ..Self::default() };
        match put.expiry {
            RawExpiry::Never => {}
            RawExpiry::Keep => request.lease = Some("keep".into()),
            RawExpiry::KeepExisting => request.lease = Some("keep_existing".into()),
            RawExpiry::Lease(lease) => request.lease = Some(lease.to_string()),
            RawExpiry::After { ttl_millis } => request.ttl_ms = Some(ttl_millis),
            RawExpiry::At { unix_millis } => request.expires_at = Some(unix_millis),
        }
        request
    }
}

/// A key, and what to add to its number.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct AddRequest {
    /// The key.
    key: String,
    /// The encoding of `key`.
    #[serde(skip_serializing_if = "Option::is_none")]
    key_encoding: Option<Encoding>,
    /// What to add; may be negative.
    amount: i64,
}

impl Convert for AddRequest {
    type Output = (Bytes, i64);

    fn convert(self) -> Result<Self::Output, String> {
        Ok((decode("key", self.key.into(), self.key_encoding)?, self.amount))
    }

    fn of((key, amount): &Self::Output) -> Self {
        let (key, key_encoding) = encode(key);
        Self { key, key_encoding, amount: *amount }
    }
}

/// The response to `POST /v1/txn`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct TxnAnswer<'a> {
    /// Whether the compares held and `success` was applied, not `failure`.
    succeeded: bool,
    /// The revision of the store after the transaction.
    revision: u64,
    /// The results of the operations, in their order.
    results: Vec<OpAnswer<'a>>,
}

/// The result of an operation: an object with one field, named after the operation.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
enum OpAnswer<'a> {
    Get {
        #[schema(required = true)]
        kv: Option<Envelope<'a>>,
    },
    Range {
        items: Vec<Envelope<'a>>,
        /// Whether the range has further keys.
        more: bool,
    },
    Put {
        mod_revision: u64,
        version: u64,
        /// The revision of the value that it replaced, unless the key is new.
        #[serde(skip_serializing_if = "Option::is_none")]
        #[schema(value_type = Option<u64>, nullable = false)]
        previous_revision: Option<Revision>,
    },
    Add {
        value: i64,
    },
    Delete {
        deleted: u64,
    },
    DeleteRange {
        deleted: u64,
    },
    Txn {
        succeeded: bool,
        #[schema(schema_with = inner_results)]
        results: Vec<OpAnswer<'a>>,
    },
}

/// A recursive schema needs a reference.
fn inner_results() -> Array {
    Array::new(Ref::from_schema_name(OpAnswer::name()))
}

impl<'a> From<&'a TxnResult> for TxnAnswer<'a> {
    fn from(result: &'a TxnResult) -> Self {
        let revision = result.revision.0;
        Self { succeeded: result.succeeded, revision, results: answers(&result.results, revision) }
    }
}

/// Converts the results of a branch, whose puts all have the revision `mod_revision`.
fn answers(results: &[OpResult], mod_revision: u64) -> Vec<OpAnswer<'_>> {
    let answers = results.iter().map(|result| match *result {
        OpResult::Get(ref found) => OpAnswer::Get { kv: found.as_ref().map(Envelope::new) },
        OpResult::Put { version, previous } => {
            OpAnswer::Put { mod_revision, version, previous_revision: previous }
        }
        OpResult::Range { ref items, more } => {
            OpAnswer::Range { items: items.iter().map(Envelope::new).collect(), more }
        }
        OpResult::Add { value } => OpAnswer::Add { value },
        OpResult::Delete { existed } => OpAnswer::Delete { deleted: existed.into() },
        OpResult::DeleteRange { deleted } => OpAnswer::DeleteRange { deleted },
        OpResult::Txn { succeeded, ref results } => {
            OpAnswer::Txn { succeeded, results: answers(results, mod_revision) }
        }
    });
    answers.collect()
}

impl TxnAnswer<'_> {
    /// Converts the response back to the result of the transaction.
    pub fn into_result(self) -> Result<TxnResult, String> {
        let Self { succeeded, revision, results } = self;
        Ok(TxnResult { succeeded, revision: Revision(revision), results: into_results(results)? })
    }
}

fn into_results(answers: Vec<OpAnswer>) -> Result<Vec<OpResult>, String> {
    let results = answers.into_iter().map(|answer| {
        Ok(match answer {
            OpAnswer::Get { kv } => OpResult::Get(kv.map(Envelope::into_key_value).transpose()?),
            OpAnswer::Put { version, previous_revision: previous, .. } => {
                OpResult::Put { version, previous }
            }
            OpAnswer::Range { items, more } => {
                let items = items.into_iter().map(Envelope::into_key_value);
                OpResult::Range { items: items.collect::<Result<_, _>>()?, more }
            }
            OpAnswer::Add { value } => OpResult::Add { value },
            OpAnswer::Delete { deleted } => OpResult::Delete { existed: deleted > 0 },
            OpAnswer::DeleteRange { deleted } => OpResult::DeleteRange { deleted },
            OpAnswer::Txn { succeeded, results } => {
                OpResult::Txn { succeeded, results: into_results(results)? }
            }
        })
    });
    results.collect()
}
