//! The events of `GET /v1/watch`.
//!
//! An event may have many changes, so a server encodes each [`Change`] separately. A client decodes
//! an [`EventLine`]. [`ServerSentEvent`] exists only to describe the other format in the schema.

use super::kv::{self, Envelope};
use super::problem::ProblemDocument;
use super::text::{Encoding, Text};
use crate::error::Error;
use crate::types::Revision;
use crate::watch::{WatchChange, WatchEvent};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use utoipa::ToSchema;

/// The change of one key.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(tag = "type", rename_all = "lowercase")]
pub enum Change<'a> {
    /// A value was stored.
    Put {
        /// The new key-value.
        #[serde(flatten)]
        key_value: Envelope<'a>,
        /// With `previous=true`: the previous key-value, unless the key is new or the key-value was
        /// compacted.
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

impl Change<'_> {
    fn into_change(self) -> Result<WatchChange, String> {
        let convert =
            |previous: Option<Envelope>| previous.map(Envelope::into_key_value).transpose();

        Ok(match self {
            Self::Put { key_value, previous } => WatchChange::Put {
                key_value: key_value.into_key_value()?,
                previous: convert(previous)?,
            },
            Self::Delete { key, key_encoding, mod_revision, previous } => WatchChange::Delete {
                key: key.decode("key", key_encoding)?,
                revision: mod_revision,
                previous: convert(previous)?,
            },
        })
    }
}

/// An event as a line of NDJSON. In a server-sent event, `type` becomes `event` and the rest
/// `data`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(tag = "type", rename_all = "lowercase")]
pub enum EventLine<'a> {
    /// All changes of one revision; for the initial state, some of the existing key-values.
    Change {
        /// In the initial state: the position to resume after, for `Last-Event-ID`. The position of
        /// any other event is its revision.
        #[serde(skip_serializing_if = "Option::is_none")]
        #[schema(nullable = false)]
        id: Option<Cow<'a, str>>,
        /// The revision.
        revision: u64,
        /// With `user=true`: who made the changes, if known.
        #[serde(skip_serializing_if = "Option::is_none")]
        #[schema(nullable = false)]
        user: Option<Cow<'a, str>>,
        /// With `time=true`: when they were made, in milliseconds since 1970. The initial state has
        /// none.
        #[serde(skip_serializing_if = "Option::is_none")]
        #[schema(nullable = false)]
        time: Option<u64>,
        /// The changes, in the order of the operations that made them.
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
        problem: ProblemDocument<'a>,
    },
}

impl<'a> From<&'a WatchEvent> for EventLine<'a> {
    fn from(event: &'a WatchEvent) -> Self {
        match event {
            WatchEvent::Batch { revision, changes, user, time } => Self::Change {
                id: None,
                revision: revision.0,
                user: user.as_deref().map(Cow::from),
                time: time.map(kv::millis),
                changes: changes.iter().map(Change::from).collect(),
            },
            WatchEvent::Progress { revision, .. } => Self::Progress { revision: revision.0 },
            WatchEvent::Resync { from, to } => Self::Resync { from: from.0, to: to.0 },
        }
    }
}

impl EventLine<'_> {
    /// Converts the line back to an event, or to the error that ends the watch. The outer error
    /// means that the line is malformed.
    pub fn into_event(self) -> Result<Result<WatchEvent, Error>, String> {
        Ok(match self {
            Self::Change { revision, user, time, changes, .. } => Ok(WatchEvent::Batch {
                revision: Revision(revision),
                changes: changes.into_iter().map(Change::into_change).collect::<Result<_, _>>()?,
                user: user.map(Into::into),
                time: time.map(kv::time),
            }),
            Self::Progress { revision } => Ok(WatchEvent::progress(Revision(revision))),
            Self::Resync { from, to } => {
                Ok(WatchEvent::Resync { from: Revision(from), to: Revision(to) })
            }
            Self::Error { problem } => Err(problem.into_error()),
        })
    }
}

/// A server-sent event.
#[derive(Debug, ToSchema)]
pub struct ServerSentEvent<'a> {
    /// `change`, `progress`, `resync` or `error`.
    pub event: &'a str,
    /// The position, for `Last-Event-ID`: the revision, and in the initial state also the last key.
    /// Errors have none.
    #[schema(nullable = false)]
    pub id: Option<&'a str>,
    /// A JSON document on one line.
    pub data: &'a str,
}
