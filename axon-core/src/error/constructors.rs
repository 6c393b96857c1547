//! How other crates create the variants of [`Error`].

use super::{Error, ErrorKind, ErrorOutcome, Stage};
use crate::types::{LeaseId, NodeId, Revision};
use bytes::Bytes;
use std::error::Error as StdError;
use std::ops::Deref;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;
use std::time::Duration;

constructors! {
    impl Error {
        no_leader => NoLeader { outcome: ErrorOutcome; is_idempotent = false }
        no_quorum => NoQuorum {
            alive: usize, needed: usize, voters: usize, outcome: ErrorOutcome; is_idempotent = false
        }
        timeout => Timeout { waited: Duration, outcome: ErrorOutcome; is_idempotent = false }
        contended => Contended { key: impl Into<Bytes>, waited: Duration }
        compacted => Compacted { requested: Revision, oldest: Revision }
        result_lost => ResultLost { revision: Revision, cause: Self }
        partly_applied => PartlyApplied {
            revision: Revision, cause: Self; applied = 0; is_idempotent = true
        }
        future_revision => FutureRevision { requested: Revision, newest: Revision }
        bad_cursor => BadCursor { reason: impl Into<String> }
        held => Held { lease: LeaseId, token: Revision }
        not_held => NotHeld { token: Revision }
        invalid_request => InvalidRequest { reason: impl Into<String> }
        upgrade_needed => UpgradeNeeded { version: u16 }
        service_too_old => ServiceTooOld { minimum: u32, version: u32; is_replica = false }
        overloaded => Overloaded { retry_after: Duration }
        halted => Halted { cause: impl Into<String> }
        quarantined => Quarantined { reason: impl Into<String> }
        removed => Removed { id: NodeId }
        not_ready => NotReady { reason: impl Into<String> }
        unknown_member => UnknownMember { member: impl Into<String> }
        would_lose_quorum => WouldLoseQuorum {
            reason: impl Into<String>, alive: usize, needed: usize, voters: usize
        }
        conflict => Conflict { reason: impl Into<String> }
        unreachable => Unreachable {
            endpoint: impl Into<String>, stage: Stage, reason: impl Into<String>
        }
        other_cluster => OtherCluster { endpoint: impl Into<String> }
        unauthenticated => Unauthenticated { reason: impl Into<String> }
        forbidden => Forbidden { reason: impl Into<String> }
        server => Server { code: impl Into<String>, message: impl Into<String>, kind: ErrorKind }
        indeterminate => Indeterminate { cause: Self; is_idempotent = false }
    }
}

impl Error {
    /// Creates [`Self::Value`] from the error of a codec.
    pub fn value(
        key: impl Into<Bytes>,
        source: impl Into<Box<dyn StdError + Send + Sync>>,
    ) -> Self {
        let source = ValueSource(source.into().into());
        Self::Value { key: key.into(), reason: source.to_string(), source, is_stored: false }
    }

    /// Creates [`Self::Value`] for a stored key or value that cannot be decoded.
    pub fn stored_value(
        key: impl Into<Bytes>,
        source: impl Into<Box<dyn StdError + Send + Sync>>,
    ) -> Self {
        let source = ValueSource(source.into().into());
        Self::Value { key: key.into(), reason: source.to_string(), source, is_stored: true }
    }
}

/// So that `?` works in functions that also use `serde_json` themselves.
impl From<serde_json::Error> for Error {
    fn from(error: serde_json::Error) -> Self {
        Self::value(Bytes::new(), error)
    }
}

/// The error of a [`Codec`](crate::Codec), in [`Error::Value`]. Two are equal if they have the same
/// message.
#[derive(Debug, Clone)]
pub struct ValueSource(Arc<dyn StdError + Send + Sync>);

impl Deref for ValueSource {
    type Target = dyn StdError + Send + Sync;

    fn deref(&self) -> &Self::Target {
        &*self.0
    }
}

impl PartialEq for ValueSource {
    fn eq(&self, other: &Self) -> bool {
        self.to_string() == other.to_string()
    }
}

// The error is only ever read.
impl UnwindSafe for ValueSource {}
impl RefUnwindSafe for ValueSource {}
