//! Converts the results and watch events of a [`Store`](axon_core::Store) to the types of a
//! history.

use super::action::{ClientOutcome, ClientResponse, FoundKey, KeyCondition, KnownFields, Operand};
use super::record::{RecordedChange, WatchMessage};
use axon_core::internals::mvcc::watch::{WatchChange, WatchEvent};
use axon_core::serve::{RawCompare, Target};
use axon_core::{
    Compare, Deleted, Error, ErrorOutcome, KeyValue, OpResult, Revision, Swap, TxnResult, Written,
};

/// Returns a present key of which at most the revision and the version are known.
fn present(mod_revision: Option<Revision>, version: Option<u64>) -> FoundKey {
    FoundKey::Present(KnownFields { mod_revision, version, ..KnownFields::default() })
}

impl From<Option<KeyValue>> for ClientResponse {
    fn from(found: Option<KeyValue>) -> Self {
        Self::Got(found.into())
    }
}

impl From<Written> for ClientResponse {
    fn from(written: Written) -> Self {
        let before = match written.previous {
            Some(previous) => present(Some(previous), None),
            None => FoundKey::Absent,
        };
        Self::Done { revision: Some(written.revision), before }
    }
}

impl From<Deleted> for ClientResponse {
    fn from(deleted: Deleted) -> Self {
        let before = if deleted.existed { present(None, None) } else { FoundKey::Absent };
        Self::Done { revision: Some(deleted.revision), before }
    }
}

impl<T: Into<ClientResponse>> From<Swap<T>> for ClientResponse {
    fn from(swap: Swap<T>) -> Self {
        match swap {
            Swap::Done(done) => done.into(),
            Swap::Conflict(found) => Self::Conflict { revision: None, found: found.into() },
        }
    }
}

impl From<TxnResult> for ClientResponse {
    /// Results of operations that [`ClientAction::Txn`](super::ClientAction::Txn) does not support
    /// become unknown.
    fn from(result: TxnResult) -> Self {
        let found = |result| match result {
            OpResult::Get(found) => found.into(),
            OpResult::Put { version, previous, .. } => match previous {
                Some(previous) => present(Some(previous), version.checked_sub(1)),
                None => FoundKey::Absent,
            },
            OpResult::Delete { existed: true, .. } => present(None, None),
            OpResult::Delete { existed: false, .. } => FoundKey::Absent,
            _ => FoundKey::Unknown,
        };

        let TxnResult { succeeded, revision, results, .. } = result;
        let results = results.into_iter().map(found).collect();
        Self::Txn { succeeded, revision: Some(revision), results }
    }
}

impl From<&Error> for ClientOutcome {
    /// What is known about a write after `error`.
    fn from(error: &Error) -> Self {
        match error.outcome() {
            ErrorOutcome::NotApplied => Self::Failed,
            ErrorOutcome::Unknown => Self::Unknown,
        }
    }
}

impl From<Compare> for KeyCondition {
    /// Panics for the targets that [`Operand`] does not support.
    fn from(compare: Compare) -> Self {
        let compare = RawCompare::from(compare);
        let operand = match compare.target {
            Target::Version(version) => Operand::Version(version),
            Target::CreateRevision(revision) => Operand::CreateRevision(revision),
            Target::ModRevision(revision) => Operand::ModRevision(revision),
            Target::Value(value) => Operand::Value(value),
            other => panic!("histories cannot compare {other:?}"),
        };
        Self { key: compare.key, operand, relation: compare.relation }
    }
}

impl From<WatchChange> for RecordedChange {
    /// A missing previous value becomes unknown: the key may have been absent, or its value not
    /// retained.
    fn from(change: WatchChange) -> Self {
        let before = |previous: Option<KeyValue>| {
            previous.map_or(FoundKey::Unknown, |key_value| FoundKey::Present(key_value.into()))
        };

        match change {
            WatchChange::Put { key_value, previous, .. } => Self {
                key: key_value.key.clone(),
                after: Some(key_value.into()),
                before: before(previous),
            },
            WatchChange::Delete { key, previous, .. } => {
                Self { key, after: None, before: before(previous) }
            }
        }
    }
}

impl From<WatchEvent> for WatchMessage {
    fn from(event: WatchEvent) -> Self {
        match event {
            WatchEvent::Batch { revision, changes, .. } => {
                let changes = changes.into_iter().map(RecordedChange::from).collect();
                Self::Batch { revision, changes }
            }
            WatchEvent::Progress { revision, .. } => Self::Progress(revision),
            WatchEvent::Resync { from, to, .. } => Self::Resync { from, to },
        }
    }
}
