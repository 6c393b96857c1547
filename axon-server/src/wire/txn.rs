//! Transactions: the request and the response of `POST /v1/txn`.
//!
//! Requests are parsed strictly into core's types. An unknown, missing or malformed member is an error with
//! its position, such as `success[1].put.key`. A list is parsed only up to one item more than a transaction
//! may have, which is enough for core to reject it. So a body of brackets does not need a hundred times its
//! size in memory.

use super::kv::{Envelope, key_lease};
use super::text::{Encoding, decode};
use crate::wire::key;
use axon_core::limits::OPERATIONS_MAX;
use axon_core::{KeyRange, OpResult, Relation, Revision, Target, Txn, TxnResult};
use bytes::Bytes;
use serde::de::value::MapAccessDeserializer;
use serde::de::{Error as _, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_path_to_error::{Path, Segment};
use std::borrow::Cow;
use std::fmt;
use std::marker::PhantomData;
use utoipa::ToSchema;
use utoipa::openapi::Ref;
use utoipa::openapi::schema::Array;

/// An error in the JSON of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    /// The position, such as `success[1].put`; `.` is the body itself.
    pub place: String,
    /// A description of the error.
    pub reason: String,
    /// Whether the error is in a compare.
    pub in_compare: bool,
}

/// Parses the body of `POST /v1/txn`.
///
/// # Errors
/// The first error in the body.
pub fn parse(body: &[u8]) -> Result<Txn, Fault> {
    let mut json = serde_json::Deserializer::from_slice(body);
    let parsed: Result<Strict<TxnRequest>, _> = serde_path_to_error::deserialize(&mut json);
    let Strict(txn) = parsed.map_err(|error| Fault {
        place: error.path().to_string(),
        reason: error.inner().to_string(),
        in_compare: error.inner().is_data() && is_in_compare(error.path()),
    })?;
    json.end().map_err(|error| Fault {
        place: ".".into(),
        reason: error.to_string(),
        in_compare: false,
    })?;
    Ok(txn)
}

/// Reports whether `path` leads through the `compare` of a transaction, not through an operation's member of
/// that name.
fn is_in_compare(path: &Path) -> bool {
    let mut of_txn = true;
    path.iter().any(|segment| {
        let found = of_txn && matches!(segment, Segment::Map { key } if key == "compare");
        of_txn = matches!(segment, Segment::Enum { variant } if variant == "txn");
        found
    })
}

/// A JSON object that is converted into a type of core.
trait Convert {
    type Output;

    fn convert(self) -> Result<Self::Output, String>;
}

/// Deserializes a `T` and converts it. Accepts only objects, while serde also accepts arrays for structs.
struct Strict<T: Convert>(T::Output);

impl<'de, T: Convert + Deserialize<'de>> Deserialize<'de> for Strict<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Object<T>(PhantomData<T>);

        impl<'de, T: Convert + Deserialize<'de>> Visitor<'de> for Object<T> {
            type Value = Strict<T>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Strict<T>, A::Error> {
                let object = T::deserialize(MapAccessDeserializer::new(map))?;
                object.convert().map(Strict).map_err(A::Error::custom)
            }
        }

        deserializer.deserialize_map(Object(PhantomData))
    }
}

/// Deserializes the first items of a list: enough to detect that it is too long.
fn items<'de, T, D>(deserializer: D) -> Result<Vec<T>, D::Error>
where
    T: Deserialize<'de>,
    D: Deserializer<'de>,
{
    struct Items<T>(PhantomData<T>);

    impl<'de, T: Deserialize<'de>> Visitor<'de> for Items<T> {
        type Value = Vec<T>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a list")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Vec<T>, A::Error> {
            let mut items = Vec::new();
            while items.len() <= OPERATIONS_MAX {
                let Some(item) = list.next_element()? else { return Ok(items) };
                items.push(item);
            }
            while list.next_element::<IgnoredAny>()?.is_some() {}
            Ok(items)
        }
    }

    deserializer.deserialize_seq(Items(PhantomData))
}

/// The body of `POST /v1/txn`, or a nested transaction.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct TxnRequest {
    /// The compares, all of which must hold. An empty list holds.
    #[serde(default, deserialize_with = "items")]
    #[schema(value_type = Vec<CompareRequest>)]
    compare: Vec<Strict<CompareRequest>>,
    /// The operations to apply if the compares hold, in this order.
    #[serde(default, deserialize_with = "items")]
    #[schema(value_type = Vec<OpRequest>)]
    success: Vec<OpRequest>,
    /// The operations to apply otherwise, in this order.
    #[serde(default, deserialize_with = "items")]
    #[schema(value_type = Vec<OpRequest>)]
    failure: Vec<OpRequest>,
}

impl Convert for TxnRequest {
    type Output = Txn;

    fn convert(self) -> Result<Txn, String> {
        let ops = |list: Vec<OpRequest>| list.into_iter().map(axon_core::Op::from).collect();
        Ok(Txn {
            when: self.compare.into_iter().map(|compare| compare.0).collect(),
            then: ops(self.success),
            or_else: ops(self.failure),
        })
    }
}

/// A condition on one key. The member named by `target` has the expected value.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct CompareRequest {
    /// The key.
    key: String,
    /// The encoding of `key`.
    key_encoding: Option<Encoding>,
    /// The property of the key to compare.
    target: TargetRequest,
    /// The relation that must hold between the property and the expected value.
    #[serde(with = "RelationRequest")]
    #[schema(value_type = RelationRequest)]
    op: Relation,
    /// The expected version; 0 if the key must not exist.
    version: Option<u64>,
    /// The expected revision that created the key; 0 if it must not exist.
    #[schema(value_type = Option<u64>)]
    create_revision: Option<Revision>,
    /// The expected revision of the last change; 0 if the key must not exist.
    #[schema(value_type = Option<u64>)]
    mod_revision: Option<Revision>,
    /// The expected value. A compare of the value never holds if the key does not exist.
    value: Option<String>,
    /// The encoding of `value`.
    encoding: Option<Encoding>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
enum TargetRequest {
    Version,
    CreateRevision,
    ModRevision,
    Value,
}

#[derive(Deserialize, ToSchema)]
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
    type Output = axon_core::Compare;

    fn convert(self) -> Result<axon_core::Compare, String> {
        let given = [
            (TargetRequest::Version, "version", self.version.is_some()),
            (TargetRequest::CreateRevision, "create_revision", self.create_revision.is_some()),
            (TargetRequest::ModRevision, "mod_revision", self.mod_revision.is_some()),
            (TargetRequest::Value, "value", self.value.is_some()),
        ];
        for (target, name, is_given) in given {
            match (target == self.target, is_given) {
                (true, false) => return Err(format!("target `{name}` needs the member `{name}`")),
                (false, true) => return Err(format!("`{name}` does not match `target`")),
                _ => {}
            }
        }
        if self.encoding.is_some() && self.value.is_none() {
            return Err("`encoding` needs a `value`".into());
        }
        let value =
            self.value.map(|text| decode("value", text.into(), self.encoding)).transpose()?;
        let target = match self.target {
            TargetRequest::Version => self.version.map(Target::Version),
            TargetRequest::CreateRevision => self.create_revision.map(Target::CreateRevision),
            TargetRequest::ModRevision => self.mod_revision.map(Target::ModRevision),
            TargetRequest::Value => value.map(Target::Value),
        };
        let target = target.expect("the member that `target` names is present");
        let key = decode("key", self.key.into(), self.key_encoding)?;
        Ok(axon_core::Compare { key, target, relation: self.op })
    }
}

/// An operation: an object with one member, named after the operation.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
enum OpRequest {
    #[schema(value_type = KeyRequest)]
    Get(Strict<KeyRequest>),
    #[schema(value_type = PutOpRequest)]
    Put(Strict<PutOpRequest>),
    #[schema(value_type = AddRequest)]
    Add(Strict<AddRequest>),
    #[schema(value_type = KeyRequest)]
    Delete(Strict<KeyRequest>),
    #[schema(value_type = RangeRequest)]
    DeleteRange(Strict<RangeRequest>),
    #[schema(value_type = TxnRequest, no_recursion)]
    Txn(Strict<TxnRequest>),
}

impl From<OpRequest> for axon_core::Op {
    fn from(request: OpRequest) -> Self {
        match request {
            OpRequest::Get(Strict(key)) => Self::get(key),
            OpRequest::Put(Strict(op)) | OpRequest::Add(Strict(op)) => op,
            OpRequest::Delete(Strict(key)) => Self::delete(key),
            OpRequest::DeleteRange(Strict(range)) => Self::delete_range(range),
            OpRequest::Txn(Strict(txn)) => Self::txn(txn),
        }
    }
}

/// A key.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct KeyRequest {
    /// The key.
    key: String,
    /// The encoding of `key`.
    key_encoding: Option<Encoding>,
}

impl Convert for KeyRequest {
    type Output = Bytes;

    fn convert(self) -> Result<Bytes, String> {
        decode("key", self.key.into(), self.key_encoding)
    }
}

/// A key and its new value.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct PutOpRequest {
    /// The key.
    key: String,
    /// The encoding of `key`.
    key_encoding: Option<Encoding>,
    /// The value.
    value: String,
    /// The encoding of `value`.
    encoding: Option<Encoding>,
    /// Attaches the key to this lease, which deletes it on expiry; `keep` keeps the lease that it has.
    lease: Option<String>,
}

impl Convert for PutOpRequest {
    type Output = axon_core::Op;

    fn convert(self) -> Result<axon_core::Op, String> {
        let key = decode("key", self.key.into(), self.key_encoding)?;
        let value = decode("value", self.value.into(), self.encoding)?;
        Ok(match self.lease.as_deref() {
            None => axon_core::Op::put(key, value),
            Some(lease) => axon_core::Op::put_leased(key, value, key_lease(lease)?),
        })
    }
}

/// A key, and what to add to its number.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct AddRequest {
    /// The key.
    key: String,
    /// The encoding of `key`.
    key_encoding: Option<Encoding>,
    /// What to add; may be negative.
    amount: i64,
}

impl Convert for AddRequest {
    type Output = axon_core::Op;

    fn convert(self) -> Result<axon_core::Op, String> {
        Ok(axon_core::Op::add(decode("key", self.key.into(), self.key_encoding)?, self.amount))
    }
}

/// The keys that begin with `prefix`, or those from `start` to before `end`.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct RangeRequest {
    /// The common prefix of the keys.
    prefix: Option<String>,
    /// The first key.
    start: Option<String>,
    /// The end of the range, which is not part of it.
    end: Option<String>,
    /// The encoding of `prefix`, `start` and `end`.
    key_encoding: Option<Encoding>,
}

impl Convert for RangeRequest {
    type Output = KeyRange;

    fn convert(self) -> Result<KeyRange, String> {
        let encoding = self.key_encoding;
        let decoded = |name, text: Option<String>| {
            text.map(|text| decode(name, Cow::Owned(text), encoding)).transpose()
        };
        let (prefix, start) = (decoded("prefix", self.prefix)?, decoded("start", self.start)?);
        let range = key::range(prefix, start, decoded("end", self.end)?);
        let range = range.map_err(|(_, reason)| reason)?;
        if range == KeyRange::all() {
            let reason = "a transaction cannot delete every key; use DELETE /v1/kv?confirm=all";
            return Err(reason.into());
        }
        Ok(range)
    }
}

/// The response to `POST /v1/txn`.
#[derive(Debug, Serialize, ToSchema)]
pub struct TxnAnswer<'a> {
    /// Whether the compares held and `success` was applied, not `failure`.
    succeeded: bool,
    /// The revision of the store after the transaction.
    revision: u64,
    /// The results of the operations, in their order.
    results: Vec<OpAnswer<'a>>,
}

/// The result of an operation: an object with one member, named after the operation.
#[derive(Debug, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
enum OpAnswer<'a> {
    Get {
        #[schema(required = true)]
        kv: Option<Envelope<'a>>,
    },
    Put {
        mod_revision: u64,
        version: u64,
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
        let (succeeded, revision) = (result.succeeded, result.revision.0);
        Self { succeeded, revision, results: answers(&result.results, revision) }
    }
}

fn answers(results: &[OpResult], mod_revision: u64) -> Vec<OpAnswer<'_>> {
    let answer = results.iter().map(|result| match *result {
        OpResult::Get(ref found) => OpAnswer::Get { kv: found.as_ref().map(Envelope::new) },
        OpResult::Put { version, .. } => OpAnswer::Put { mod_revision, version },
        OpResult::Add { value } => OpAnswer::Add { value },
        OpResult::Delete { existed } => OpAnswer::Delete { deleted: existed.into() },
        OpResult::DeleteRange { deleted } => OpAnswer::DeleteRange { deleted },
        OpResult::Txn { succeeded, ref results } => {
            OpAnswer::Txn { succeeded, results: answers(results, mod_revision) }
        }
    });
    answer.collect()
}

#[cfg(test)]
mod tests;
