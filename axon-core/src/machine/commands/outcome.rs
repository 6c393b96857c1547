//! Stored outcomes: the response to a repeated request.
//!
//! A stored outcome has a bounded size and no values. The values that a transaction read are read
//! again, at the revision in [`OpOutcome::GotAt`]. A stored outcome is the same in memory and in
//! rows.
//!
//! A row has the outcome's number, then its fields in order: numbers as varints, a missing revision
//! as 0, a text after its length.

use super::{OpOutcome, Outcome};
use crate::machine::abort::Rejection;
use crate::machine::corrupt;
use crate::machine::rows::{Reader, put_varint};
use crate::storage::Result;
use crate::types::{LeaseId, NodeId, Revision, SessionId};
use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize};

/// A command has exceeded its allowance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OverBudget {
    /// The allowance that it had.
    pub allowance: u64,
}

/// A key or a value is over its limit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TooLarge {
    /// `key` or `value`.
    pub what: String,
    /// The limit in bytes.
    pub limit: u64,
    /// Its size in bytes.
    pub got: u64,
}

/// A command would exceed a quota.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaExceeded {
    /// The prefix of the quota.
    pub prefix: Bytes,
    /// `bytes` or `keys`.
    pub what: String,
    /// The limit.
    pub limit: u64,
}

impl From<Rejection> for Outcome {
    fn from(rejection: Rejection) -> Self {
        match rejection {
            Rejection::OverBudget { allowance } => Self::OverBudget(OverBudget { allowance }),
            Rejection::Forbidden => Self::Forbidden,
            Rejection::KeyNotFound => Self::KeyNotFound,
            Rejection::LeaseNotFound(lease) => Self::LeaseNotFound(lease),
            Rejection::Migrating => Self::Migrating,
            Rejection::NotANumber => Self::NotANumber,
            Rejection::Overflow => Self::Overflow,
            Rejection::Refused(reason) => Self::Refused(reason),
            Rejection::TooLarge { what, limit, got } => {
                Self::TooLarge(TooLarge { what: what.into(), limit: limit as u64, got: got as u64 })
            }
            Rejection::QuotaExceeded { prefix, what, limit } => {
                Self::QuotaExceeded(QuotaExceeded { prefix, what: what.into(), limit })
            }
        }
    }
}

/// The result of a command: the response to the first request, and to repeated ones.
#[derive(Debug)]
pub struct CommandResult {
    /// The outcome that is stored.
    pub stored: Outcome,
    /// The reads of the first response: one for each `GotAt` of the stored outcome, in order.
    pub reads: Vec<OpOutcome>,
    /// What the caller wants stored with its idempotency key, if it has one.
    pub memo: Bytes,
}

impl From<Outcome> for CommandResult {
    fn from(stored: Outcome) -> Self {
        Self { stored, reads: Vec::new(), memo: Bytes::new() }
    }
}

impl CommandResult {
    /// Returns the response to the first request: the stored outcome with the values that it read.
    pub fn into_first_response(self) -> Outcome {
        let Self { mut stored, reads, .. } = self;
        if let Outcome::Txn(done) = &mut stored {
            done.fill_reads(reads);
        }
        stored
    }
}

impl Outcome {
    /// Reports whether the command was rejected and changed nothing, so that a corrected one may be
    /// sent under the same idempotency key.
    pub(crate) fn is_rejection(&self) -> bool {
        matches!(
            self,
            Self::Refused(_)
                | Self::OverBudget(_)
                | Self::LeaseExists(_)
                | Self::LeaseNotFound(_)
                | Self::KeyNotFound
                | Self::NotANumber
                | Self::Overflow
                | Self::Conflict(_)
                | Self::Unauthenticated
                | Self::Forbidden
                | Self::TooLarge(_)
                | Self::QuotaExceeded(_)
                | Self::Migrating
        )
    }

    /// Counts the bytes of the key-values that it carries.
    #[must_use]
    pub fn key_value_bytes(&self) -> usize {
        if let Self::Txn(done) = self { done.key_value_bytes() } else { 0 }
    }
}

/// A part of an outcome as rows store it.
pub(crate) trait Stored: Sized {
    /// Appends its encoding.
    fn put(&self, out: &mut BytesMut);

    /// Reads what [`put`](Self::put) appended.
    fn take(reader: &mut Reader) -> Result<Self>;
}

/// Stores the fields of an outcome in the given order.
macro_rules! stored {
    ($name:ident { $($field:ident),* }) => {
        impl $crate::machine::commands::outcome::Stored for $name {
            fn put(&self, out: &mut bytes::BytesMut) {
                $($crate::machine::commands::outcome::Stored::put(&self.$field, out);)*
            }

            fn take(
                reader: &mut $crate::machine::rows::Reader,
            ) -> $crate::storage::Result<Self> {
                Ok(Self { $($field: $crate::machine::commands::outcome::Stored::take(reader)?),* })
            }
        }
    };
}
pub(super) use stored;

stored!(TooLarge { what, limit, got });
stored!(QuotaExceeded { prefix, what, limit });

impl Stored for u64 {
    fn put(&self, out: &mut BytesMut) {
        put_varint(out, *self);
    }

    fn take(reader: &mut Reader) -> Result<Self> {
        reader.varint()
    }
}

impl Stored for bool {
    fn put(&self, out: &mut BytesMut) {
        put_varint(out, u64::from(*self));
    }

    fn take(reader: &mut Reader) -> Result<Self> {
        match reader.varint()? {
            0 => Ok(false),
            1 => Ok(true),
            other => Err(corrupt("an outcome", format_args!("flag {other}"))),
        }
    }
}

/// Stores a newtype as the number in it.
macro_rules! stored_numbers {
    ($($name:ident),*) => {$(
        impl Stored for $name {
            fn put(&self, out: &mut BytesMut) {
                put_varint(out, self.0);
            }

            fn take(reader: &mut Reader) -> Result<Self> {
                reader.varint().map(Self)
            }
        }
    )*};
}

stored_numbers!(Revision, SessionId, NodeId, LeaseId);

impl Stored for Option<Revision> {
    fn put(&self, out: &mut BytesMut) {
        put_varint(out, self.map_or(0, |revision| revision.0));
    }

    fn take(reader: &mut Reader) -> Result<Self> {
        Ok(reader.nonzero_varint()?.map(Revision))
    }
}

/// In backups of format 1, this tag stands for a rejected range with a limit and a flag. The unused
/// flag stays, so that those rows can be read.
impl Stored for OverBudget {
    fn put(&self, out: &mut BytesMut) {
        self.allowance.put(out);
        false.put(out);
    }

    fn take(reader: &mut Reader) -> Result<Self> {
        let allowance = u64::take(reader)?;
        bool::take(reader)?;
        Ok(Self { allowance })
    }
}

impl Stored for String {
    fn put(&self, out: &mut BytesMut) {
        put_varint(out, self.len() as u64);
        out.extend_from_slice(self.as_bytes());
    }

    fn take(reader: &mut Reader) -> Result<Self> {
        let len = reader.varint()?;
        Self::from_utf8(reader.bytes(len)?.into()).map_err(|error| corrupt("an outcome", error))
    }
}

impl Stored for Bytes {
    fn put(&self, out: &mut BytesMut) {
        put_varint(out, self.len() as u64);
        out.extend_from_slice(self);
    }

    fn take(reader: &mut Reader) -> Result<Self> {
        let len = reader.varint()?;
        Ok(Self::copy_from_slice(&reader.bytes(len)?))
    }
}
