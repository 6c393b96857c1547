//! Stored outcomes: the response to a repeated request.
//!
//! A stored outcome has a bounded size and no values. The values that a transaction read are read
//! again, at the revision in [`OpOutcome::GotAt`]. A stored outcome is the same in memory and in
//! rows.
//!
//! A row has the outcome's number, then its fields in order: numbers as varints, a missing revision
//! as 0, a rejection after its length.

use super::{OpOutcome, Outcome};
use crate::error::Rejection;
use crate::machine::corrupt;
use crate::machine::rows::{RowReader, put_varint};
use crate::runtime::codec;
use crate::storage::Result;
use crate::types::{LeaseId, NodeId, Revision, SessionId};
use bytes::{Bytes, BytesMut};

/// The result of a command: the response to the first request, and to repeated ones.
#[derive(Debug)]
pub struct CommandResult {
    /// The outcome that is stored.
    pub outcome: Outcome,
    /// The reads of the first response: one for each `GotAt` of the stored outcome, in order.
    pub reads: Vec<OpOutcome>,
    /// What the caller wants stored with its idempotency key, if it has one.
    pub stored_result: Bytes,
}

impl From<Outcome> for CommandResult {
    fn from(outcome: Outcome) -> Self {
        Self { outcome, reads: Vec::new(), stored_result: Bytes::new() }
    }
}

impl CommandResult {
    /// Returns the response to the first request: the stored outcome with the values that it read.
    pub fn into_first_response(self) -> Outcome {
        let Self { mut outcome, reads, .. } = self;
        if let Outcome::Txn(done) = &mut outcome {
            done.fill_reads(reads);
        }
        outcome
    }
}

impl Outcome {
    /// Reports whether the command was rejected and changed nothing, so that a corrected one may be
    /// sent under the same idempotency key.
    pub(crate) fn is_rejection(&self) -> bool {
        matches!(self, Self::Rejected(_) | Self::Conflict(_))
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
    fn take(reader: &mut RowReader) -> Result<Self>;
}

/// Stores the fields of an outcome in the given order.
macro_rules! stored {
    ($name:ident { $($field:ident),* }) => {
        impl $crate::machine::commands::outcome::Stored for $name {
            fn put(&self, out: &mut bytes::BytesMut) {
                $($crate::machine::commands::outcome::Stored::put(&self.$field, out);)*
            }

            fn take(
                reader: &mut $crate::machine::rows::RowReader,
            ) -> $crate::storage::Result<Self> {
                Ok(Self { $($field: $crate::machine::commands::outcome::Stored::take(reader)?),* })
            }
        }
    };
}
pub(super) use stored;

impl Stored for u64 {
    fn put(&self, out: &mut BytesMut) {
        put_varint(out, *self);
    }

    fn take(reader: &mut RowReader) -> Result<Self> {
        reader.varint()
    }
}

impl Stored for bool {
    fn put(&self, out: &mut BytesMut) {
        put_varint(out, u64::from(*self));
    }

    fn take(reader: &mut RowReader) -> Result<Self> {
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

            fn take(reader: &mut RowReader) -> Result<Self> {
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

    fn take(reader: &mut RowReader) -> Result<Self> {
        Ok(reader.nonzero_varint()?.map(Revision))
    }
}

impl Stored for Rejection {
    fn put(&self, out: &mut BytesMut) {
        let encoded = codec::encode(self);
        put_varint(out, encoded.len() as u64);
        out.extend_from_slice(&encoded);
    }

    fn take(reader: &mut RowReader) -> Result<Self> {
        let len = reader.varint()?;
        codec::decode(&reader.bytes(len)?).map_err(|error| corrupt("a rejection", error))
    }
}
