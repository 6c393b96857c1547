//! The event log of a node.

use axon_core::status;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use utoipa::ToSchema;

/// The response to `GET /v1/events`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Events<'a> {
    /// The time at which the node started, in milliseconds since 1970. `seq` restarts whenever this
    /// value changes.
    pub boot: u64,
    /// The events, oldest first.
    pub events: Vec<Event<'a>>,
}

/// An event of a node.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Event<'a> {
    /// The event's sequence number since the node started. A gap after the requested number means
    /// that older events were dropped.
    pub seq: u64,
    /// The time according to the node's wall clock, in Unix milliseconds.
    pub time: u64,
    /// The kind of event, such as `leader_elected`, `quorum_lost` or `joined`.
    pub kind: Cow<'a, str>,
    /// The name of the member that the event is about, if any.
    pub member: Option<Cow<'a, str>>,
    /// The term of an election or a change of leadership.
    pub term: Option<u64>,
    /// A description of the event. Its wording may change.
    pub text: Cow<'a, str>,
}

impl<'a> Events<'a> {
    /// Wraps `events` of the start `boot`.
    #[must_use]
    pub fn new(boot: u64, events: &'a [status::Event]) -> Self {
        let convert = |event: &'a status::Event| Event {
            seq: event.seq,
            time: event.time_millis,
            kind: event.kind.as_str().into(),
            member: event.member.as_deref().map(Cow::from),
            term: event.term,
            text: event.text.as_str().into(),
        };
        Self { boot, events: events.iter().map(convert).collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::tests::assert_json;
    use axon_core::status::EventKind;

    #[test]
    fn events_are_encoded_as_documented() {
        let text = "node1 (id 1) became leader in term 2";
        let events = [axon_testkit::fill!(status::Event {
            seq: 3,
            time_millis: 1_700_000_000_500,
            member: Some("node1".into()),
            term: Some(2),
            ..status::Event::new(EventKind::LeaderElected, text)
        })];
        let events = Events::new(1_700_000_000_000, &events);
        assert_json(&events, include_str!("../../tests/fixtures/events.json"));
    }
}
