//! The events of `GET /v1/watch`.
//!
//! An event may have many changes, so `routes::watch` encodes each [`Change`] separately. [`EventLine`] and
//! [`ServerSentEvent`] only describe the result in the API's description.

use super::kv::Envelope;
use super::text::{Encoding, Text};
use axon_core::{Revision, WatchChange};
use serde::Serialize;
use utoipa::ToSchema;

/// The change of one key.
#[derive(Debug, Serialize, ToSchema)]
#[serde(tag = "type", rename_all = "lowercase")]
pub enum Change<'a> {
    /// A value was stored.
    Put {
        /// The new key-value.
        #[serde(flatten)]
        key_value: Envelope<'a>,
        /// With `previous=true`: the previous key-value, unless the key is new or the key-value was compacted.
        #[serde(skip_serializing_if = "Option::is_none")]
        #[schema(nullable = false)]
        previous: Option<Envelope<'a>>,
    },
    /// The key was deleted.
    Delete {
        /// The key.
        #[schema(value_type = String)]
        key: Text<'a>,
        /// The encoding of `key` if it is not text.
        #[serde(skip_serializing_if = "Option::is_none")]
        #[schema(nullable = false)]
        key_encoding: Option<Encoding>,
        /// The revision that deleted it.
        #[schema(value_type = u64)]
        mod_revision: Revision,
        /// With `previous=true`: the previous key-value, unless it was compacted.
        #[serde(skip_serializing_if = "Option::is_none")]
        #[schema(nullable = false)]
        previous: Option<Envelope<'a>>,
    },
}

impl<'a> From<&'a WatchChange> for Change<'a> {
    fn from(change: &'a WatchChange) -> Self {
        match change {
            WatchChange::Put { key_value, previous } => Self::Put {
                key_value: Envelope::new(key_value),
                previous: previous.as_ref().map(Envelope::new),
            },
            WatchChange::Delete { key, revision, previous } => Self::Delete {
                key: Text::new(key),
                key_encoding: Text::new(key).encoding(),
                mod_revision: *revision,
                previous: previous.as_ref().map(Envelope::new),
            },
        }
    }
}

/// An event as a line of NDJSON. In a server-sent event, `type` becomes `event` and the rest `data`.
#[derive(Debug, Serialize, ToSchema)]
#[serde(tag = "type", rename_all = "lowercase")]
pub enum EventLine<'a> {
    /// All changes of one revision; for the initial state, some of the existing key-values.
    Change {
        /// The revision.
        revision: u64,
        /// With `user=true`: who made the changes, if known.
        #[serde(skip_serializing_if = "Option::is_none")]
        #[schema(nullable = false)]
        user: Option<&'a str>,
        /// With `time=true`: when they were made, in milliseconds since 1970. The initial state has none.
        #[serde(skip_serializing_if = "Option::is_none")]
        #[schema(nullable = false)]
        time: Option<u64>,
        /// The changes, ordered by key.
        changes: Vec<Change<'a>>,
    },
    /// All changes up to this revision were sent, and so was the initial state.
    Progress {
        /// The revision.
        revision: u64,
    },
    /// Changes are missing: the client fell behind the compacted history.
    Resync {
        /// The first missing revision.
        from: u64,
        /// The last missing revision.
        to: u64,
    },
    /// The last event. The data of a server-sent `error` is the problem document itself.
    Error {
        /// The reason.
        problem: super::ProblemDocument<'a>,
    },
}

/// A server-sent event.
#[derive(Debug, ToSchema)]
pub struct ServerSentEvent<'a> {
    /// `change`, `progress`, `resync` or `error`.
    pub event: &'a str,
    /// The revision, for `Last-Event-ID`. The initial state and errors have none.
    #[schema(nullable = false)]
    pub id: Option<&'a str>,
    /// A JSON document on one line.
    pub data: &'a str,
}
