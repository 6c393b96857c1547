//! Requests of clients and their answers.
//!
//! An answer may leave out details, such as the revision of a value or the number of deleted
//! keys. Only what it contains is checked.

use super::text;
use axon_core::{KeyRange, KeyValue, Relation, Revision};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::ops::Bound;

/// A request of a client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClientAction {
    /// A linearizable read of `key`.
    Get {
        /// The key.
        #[serde(with = "text")]
        key: Bytes,
    },
    /// Stores `value` under `key`.
    Put {
        /// The key.
        #[serde(with = "text")]
        key: Bytes,
        /// The value.
        #[serde(with = "text")]
        value: Bytes,
    },
    /// Removes `key`.
    Delete {
        /// The key.
        #[serde(with = "text")]
        key: Bytes,
    },
    /// Stores `value` under the key of `when`, if the condition holds.
    PutIf {
        /// The condition.
        when: KeyCondition,
        /// The value.
        #[serde(with = "text")]
        value: Bytes,
    },
    /// Removes the key of `when`, if the condition holds.
    DeleteIf {
        /// The condition.
        when: KeyCondition,
    },
    /// Does `then` if all of `when` holds, otherwise `or_else`. Each branch changes a key at most
    /// once.
    Txn {
        /// The conditions.
        when: Vec<KeyCondition>,
        /// The steps if the conditions hold.
        then: Vec<TxnStep>,
        /// The steps otherwise.
        or_else: Vec<TxnStep>,
    },
    /// Reads all keys of `span` at one revision.
    Range {
        /// The keys.
        span: KeyInterval,
        /// The past revision to read; `None` for a linearizable read.
        at: Option<Revision>,
    },
}

/// A condition on one key, like [`Compare`](axon_core::Compare).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyCondition {
    /// The key.
    #[serde(with = "text")]
    pub key: Bytes,
    /// The compared property of the key, and the value to compare it with.
    pub operand: Operand,
    /// The relation that must hold between the key's property and the given value.
    pub relation: Relation,
}

/// A property of a key, and the value to compare it with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operand {
    /// Its version; 0 if it is absent.
    Version(u64),
    /// The revision that created it; 0 if it is absent.
    CreateRevision(Revision),
    /// The revision of its last change; 0 if it is absent.
    ModRevision(Revision),
    /// Its value; the condition never holds if the key is absent.
    Value(#[serde(with = "text")] Bytes),
}

impl KeyCondition {
    /// Holds while `key` is absent.
    pub fn absent(key: impl Into<Bytes>) -> Self {
        Self { key: key.into(), operand: Operand::Version(0), relation: Relation::Equal }
    }

    /// Holds while `key` is present.
    pub fn present(key: impl Into<Bytes>) -> Self {
        Self { key: key.into(), operand: Operand::Version(0), relation: Relation::Greater }
    }

    /// Holds while `revision` is the last change of `key`.
    pub fn mod_revision(key: impl Into<Bytes>, revision: Revision) -> Self {
        Self { key: key.into(), operand: Operand::ModRevision(revision), relation: Relation::Equal }
    }

    /// Holds while `key` has `value`.
    pub fn value(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        Self { key: key.into(), operand: Operand::Value(value.into()), relation: Relation::Equal }
    }
}

/// One operation of a transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TxnStep {
    /// Reads `key`.
    Get {
        /// The key.
        #[serde(with = "text")]
        key: Bytes,
    },
    /// Stores `value` under `key`.
    Put {
        /// The key.
        #[serde(with = "text")]
        key: Bytes,
        /// The value.
        #[serde(with = "text")]
        value: Bytes,
    },
    /// Removes `key`.
    Delete {
        /// The key.
        #[serde(with = "text")]
        key: Bytes,
    },
}

impl TxnStep {
    /// Reads `key`.
    pub fn get(key: impl Into<Bytes>) -> Self {
        Self::Get { key: key.into() }
    }

    /// Stores `value` under `key`.
    pub fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        Self::Put { key: key.into(), value: value.into() }
    }

    /// Removes `key`.
    pub fn delete(key: impl Into<Bytes>) -> Self {
        Self::Delete { key: key.into() }
    }

    /// Returns its key.
    pub const fn key(&self) -> &Bytes {
        match self {
            Self::Get { key } | Self::Put { key, .. } | Self::Delete { key } => key,
        }
    }
}

/// The keys from `from` up to and excluding `to`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyInterval {
    /// The first key.
    #[serde(with = "text")]
    pub from: Bytes,
    /// The first key after the span; `None` if the span has no end.
    #[serde(with = "text::option", default)]
    pub to: Option<Bytes>,
}

impl KeyInterval {
    /// Every key.
    #[must_use]
    pub const fn all() -> Self {
        Self { from: Bytes::new(), to: None }
    }

    /// Reports whether it contains `key`.
    #[must_use]
    pub fn contains(&self, key: &Bytes) -> bool {
        self.from <= *key && self.to.as_ref().is_none_or(|to| key < to)
    }
}

impl From<KeyRange> for KeyInterval {
    fn from(range: KeyRange) -> Self {
        // The smallest key that is greater than `key`.
        let after = |key: Bytes| [key.as_ref(), &[0]].concat().into();

        let from = match range.start {
            Bound::Included(key) => key,
            Bound::Excluded(key) => after(key),
            Bound::Unbounded => Bytes::new(),
        };
        let to = match range.end {
            Bound::Included(key) => Some(after(key)),
            Bound::Excluded(key) => Some(key),
            Bound::Unbounded => None,
        };
        Self { from, to }
    }
}

/// The outcome of an operation, as far as its client knows.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClientOutcome {
    /// It was done, with this answer.
    Ok(ClientResponse),
    /// It certainly did not happen, and will not.
    Failed,
    /// It may take effect at any time after its begin, or never.
    #[default]
    Unknown,
}

/// An answer to a client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClientResponse {
    /// To [`ClientAction::Get`].
    Got(FoundKey),
    /// To a put, a delete, or a conditional write whose condition held.
    Done {
        /// The store's revision after it.
        revision: Option<Revision>,
        /// The key before the write.
        before: FoundKey,
    },
    /// To a conditional write whose condition did not hold.
    Conflict {
        /// The store's revision at that time.
        revision: Option<Revision>,
        /// The current key.
        found: FoundKey,
    },
    /// To [`ClientAction::Txn`].
    Txn {
        /// Whether the conditions held.
        succeeded: bool,
        /// The store's revision after it.
        revision: Option<Revision>,
        /// One result for each step of the branch that was executed: what was read, or what a
        /// change replaced. Empty if unknown.
        results: Vec<FoundKey>,
    },
    /// To [`ClientAction::Range`].
    Range {
        /// The revision of this state.
        revision: Option<Revision>,
        /// The keys, in any order.
        pairs: Vec<RangeItem>,
    },
}

/// A key of a range that was read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeItem {
    /// The key.
    #[serde(with = "text")]
    pub key: Bytes,
    /// What is known of its state.
    pub known: KnownFields,
}

/// The state of a key, as far as it is known.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum FoundKey {
    /// Not reported.
    #[default]
    Unknown,
    /// The key does not exist.
    Absent,
    /// The key exists.
    Present(KnownFields),
}

/// The known fields of a key that exists.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownFields {
    /// Its value.
    #[serde(with = "text::option", default)]
    pub value: Option<Bytes>,
    /// The revision of its last change.
    #[serde(default)]
    pub mod_revision: Option<Revision>,
    /// The revision that created it.
    #[serde(default)]
    pub create_revision: Option<Revision>,
    /// Its version.
    #[serde(default)]
    pub version: Option<u64>,
}

impl KnownFields {
    /// Returns the state of a key of which only the value is known.
    pub fn value(value: impl Into<Bytes>) -> Self {
        Self { value: Some(value.into()), ..Self::default() }
    }
}

impl From<KeyValue> for KnownFields {
    fn from(pair: KeyValue) -> Self {
        Self {
            value: Some(pair.value),
            mod_revision: Some(pair.mod_revision),
            create_revision: Some(pair.create_revision),
            version: Some(pair.version),
        }
    }
}

impl From<KeyValue> for RangeItem {
    fn from(pair: KeyValue) -> Self {
        Self { key: pair.key.clone(), known: pair.into() }
    }
}

impl From<Option<KeyValue>> for FoundKey {
    fn from(found: Option<KeyValue>) -> Self {
        found.map_or(Self::Absent, |pair| Self::Present(pair.into()))
    }
}
