//! What is recorded: operations with their times and outcomes, and what watches delivered.
//!
//! A [`History`] is plain data, which several threads can share behind a lock. An operation must
//! begin here before it is sent, and end here after its answer has arrived. All times come from one
//! monotonic clock, in any unit.

use super::action::{
    ClientAction, ClientOutcome, ClientResponse, FoundKey, KeyInterval, KnownFields, RangeItem,
};
use super::text;
use axon_core::Revision;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Identifies a client, for people who read the history.
pub type Client = u64;
/// A time of a monotonic clock.
pub type Time = u64;

/// One operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedOp {
    /// The client.
    pub client: Client,
    /// The idempotency key, or the session and the request number: requests with the same id happen
    /// at most once.
    #[serde(default)]
    pub id: Option<String>,
    /// The time at which it was sent, or earlier.
    pub begin: Time,
    /// The time at which the answer had arrived; `None` without an answer.
    pub end: Option<Time>,
    /// The request.
    pub action: ClientAction,
    /// The outcome.
    pub outcome: ClientOutcome,
}

/// An operation of a [`History`]: its index, in the order in which operations began.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct OpId(pub usize);

/// A watch of a [`History`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct WatchId(pub usize);

/// One watch, from its start to its end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedWatch {
    /// The watched keys.
    pub span: KeyInterval,
    /// Its start.
    pub start: RecordedStart,
    /// The watch that it resumes.
    #[serde(default)]
    pub resumes: Option<WatchId>,
    /// Whether its reader may fall behind the retained history. Only then is a
    /// [`WatchMessage::Resync`] allowed.
    #[serde(default)]
    pub may_lag: bool,
    /// Set if the reader waited until everything up to this revision must have been delivered.
    #[serde(default)]
    pub complete_to: Option<Revision>,
    /// The events it delivered, in order.
    #[serde(default)]
    pub events: Vec<RecordedEvent>,
}

impl RecordedWatch {
    /// Splits the events into those of the initial state, if any, and those that follow it.
    pub(super) fn split_events(&self) -> (&[RecordedEvent], &[RecordedEvent]) {
        // The first progress report ends the initial state.
        let is_progress =
            |event: &RecordedEvent| matches!(event.message, WatchMessage::Progress(_));
        let initial_len = match self.start {
            RecordedStart::State => {
                self.events.iter().position(is_progress).map_or(self.events.len(), |last| last + 1)
            }
            RecordedStart::From(_) | RecordedStart::Now(_) => 0,
        };
        self.events.split_at(initial_len)
    }
}

/// The start of a watch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecordedStart {
    /// Starts with the changes of this revision.
    From(Revision),
    /// Starts with the current state: batches of one revision, then a [`WatchMessage::Progress`] of
    /// that revision.
    State,
    /// Starts with new changes: those after everything that was acknowledged before this time.
    Now(Time),
}

/// What a watch delivered, and when.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedEvent {
    /// The time at which it arrived.
    pub at: Time,
    /// Its content.
    pub message: WatchMessage,
}

/// The content of an event.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WatchMessage {
    /// The changes of one revision in the span, or a part of the state at the start.
    Batch {
        /// The revision.
        revision: Revision,
        /// The changes.
        changes: Vec<RecordedChange>,
    },
    /// Everything up to and including this revision was delivered.
    Progress(Revision),
    /// The changes of the revisions `from` to `to`, both included, are skipped.
    Resync {
        /// The first skipped revision.
        from: Revision,
        /// The last skipped revision.
        to: Revision,
    },
}

/// A change of a key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedChange {
    /// The key.
    #[serde(with = "text")]
    pub key: Bytes,
    /// The new state; `None` if the key was removed.
    pub after: Option<KnownFields>,
    /// The previous state.
    #[serde(default)]
    pub before: FoundKey,
}

/// Everything that was recorded, in the order in which it began.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    /// The store's revision before the history.
    pub revision: Revision,
    /// The contents of the store before the history.
    #[serde(default)]
    pub initial: Vec<RangeItem>,
    /// The operations.
    pub operations: Vec<RecordedOp>,
    /// The watches.
    #[serde(default)]
    pub watches: Vec<RecordedWatch>,
}

impl Default for History {
    fn default() -> Self {
        Self::new()
    }
}

impl History {
    /// Creates a history of an empty store that nobody else uses.
    #[must_use]
    pub fn new() -> Self {
        let revision = Revision::INITIAL;
        Self { revision, initial: Vec::new(), operations: Vec::new(), watches: Vec::new() }
    }

    pub(super) fn operation(&self, id: OpId) -> &RecordedOp {
        &self.operations[id.0]
    }

    /// Records that `client` is about to send `action`. The outcome is unknown until the end is
    /// recorded.
    pub fn begin(&mut self, client: Client, at: Time, action: ClientAction) -> OpId {
        self.operations.push(RecordedOp {
            client,
            id: None,
            begin: at,
            end: None,
            action,
            outcome: ClientOutcome::Unknown,
        });
        OpId(self.operations.len() - 1)
    }

    /// Like [`begin`](Self::begin), for an attempt of a request that may be retried. Of all
    /// attempts under one `id`, at most one takes effect.
    pub fn begin_once(
        &mut self,
        client: Client,
        id: impl Into<String>,
        at: Time,
        action: ClientAction,
    ) -> OpId {
        let begun = self.begin(client, at, action);
        self.operations[begun.0].id = Some(id.into());
        begun
    }

    /// Records how `operation` ended.
    pub fn end(&mut self, operation: OpId, at: Time, outcome: ClientOutcome) {
        let operation = &mut self.operations[operation.0];
        operation.end = Some(at);
        operation.outcome = outcome;
    }

    /// Records the answer to `operation`.
    pub fn answer(&mut self, operation: OpId, at: Time, answer: ClientResponse) {
        self.end(operation, at, ClientOutcome::Ok(answer));
    }

    /// Records the start of a watch.
    pub fn watch(&mut self, span: impl Into<KeyInterval>, start: RecordedStart) -> WatchId {
        self.watches.push(RecordedWatch {
            span: span.into(),
            start,
            resumes: None,
            may_lag: false,
            complete_to: None,
            events: Vec::new(),
        });
        WatchId(self.watches.len() - 1)
    }

    /// Records that `earlier` was lost and resumed by a watch of the same span that starts with
    /// the changes of `from`.
    pub fn resume(&mut self, earlier: WatchId, from: Revision) -> WatchId {
        let watch = self.watch(self.watches[earlier.0].span.clone(), RecordedStart::From(from));
        self.watches[watch.0].resumes = Some(earlier);
        self.watches[watch.0].may_lag = self.watches[earlier.0].may_lag;
        watch
    }

    /// Records that `watch` delivered `message`.
    pub fn deliver(&mut self, watch: WatchId, at: Time, message: WatchMessage) {
        self.watches[watch.0].events.push(RecordedEvent { at, message });
    }

    /// Returns the history as JSON; [`from_json`](Self::from_json) is the inverse.
    ///
    /// # Errors
    /// None are known: a history is plain data.
    pub fn to_json(&self) -> Result<String, serde_json::Error> {
        serde_json::to_string(self)
    }

    /// Parses the output of [`to_json`](Self::to_json).
    ///
    /// # Errors
    /// If the text is not a history.
    pub fn from_json(text: &str) -> Result<Self, serde_json::Error> {
        serde_json::from_str(text)
    }
}
