//! Copies the events of the members into the event log, without duplicates.
//!
//! * An election is recorded once per term.
//! * When the quorum or a member is lost or back, only the first report within [`SAME_WITHIN`] is
//!   recorded, unless the opposite has happened in between.
//! * Each member's list is read from the last position, also after a restart of the monitor. A
//!   restarted member has a new list, which is read from the start.

use super::{EventLog, EventOrigin};
use crate::report::ReplicaEvent;
use crate::wire::{Event, Severity};
use axon_core::status::EventKind;
use std::time::Duration;

/// Reports of different nodes within this time are about the same event.
const SAME_WITHIN: Duration = Duration::from_secs(10);

/// Events about members, which more than one node reports.
const ABOUT_MEMBERS: [EventKind; 7] = [
    EventKind::MemberUnreachable,
    EventKind::MemberBack,
    EventKind::MemberJoined,
    EventKind::MemberPromoted,
    EventKind::MemberRemoved,
    EventKind::MemberMoved,
    EventKind::StateDiffers,
];

/// Events about the quorum, which concern no single node.
const ABOUT_QUORUM: [EventKind; 2] = [EventKind::QuorumLost, EventKind::QuorumBack];

/// Pairs of events that undo each other.
const OPPOSITES: [[EventKind; 2]; 2] =
    [ABOUT_QUORUM, [EventKind::MemberUnreachable, EventKind::MemberBack]];

const ERRORS: [EventKind; 5] = [
    EventKind::AlertFailed,
    EventKind::QuorumLost,
    EventKind::StateDiffers,
    EventKind::Quarantined,
    EventKind::DuplicateIdentity,
];

const WARNINGS: [EventKind; 7] = [
    EventKind::LeaseLost,
    EventKind::ClockSkew,
    EventKind::LeadershipLost,
    EventKind::MemberUnreachable,
    EventKind::MemberRemoved,
    EventKind::DiskLow,
    EventKind::DiskSlow,
];

fn is_one_of(kind: &str, kinds: &[EventKind]) -> bool {
    kinds.iter().any(|known| known.as_str() == kind)
}

/// The events in one report of a member.
pub(crate) struct MemberEvents {
    pub(crate) name: String,
    pub(crate) boot: u64,
    pub(crate) events: Vec<ReplicaEvent>,
}

/// Records the new events in `lists`, in the order of their times.
pub(crate) fn collect(log: &EventLog, lists: Vec<MemberEvents>) {
    let mut unread = Vec::new();
    for MemberEvents { name, boot, events } in lists {
        // A concurrent exchange may already have brought some of the events.
        let position = log.position(&name);
        for event in events {
            let is_read =
                position.is_some_and(|(known_boot, seq)| known_boot == boot && event.seq <= seq);
            if !is_read {
                unread.push((EventOrigin { node: name.clone(), boot, seq: event.seq }, event));
            }
        }
    }

    unread.sort_by_key(|(origin, event)| (event.time, origin.seq));
    for (origin, event) in unread {
        record(log, origin, &event);
    }
}

/// Records an event of a member, unless it is a duplicate.
fn record(log: &EventLog, origin: EventOrigin, reported: &ReplicaEvent) {
    let event = convert(&origin.node, reported);

    // A node that has just started may report a leader before it knows the leader's name. The
    // leader reports the same election with its name.
    let is_nameless = event.kind == EventKind::LeaderElected.as_str() && reported.member.is_none();

    if is_nameless || is_recorded(&event, log) {
        log.skip(origin);
    } else {
        log.record_reported(event, origin);
    }
}

/// Converts an event that `reporter` reported into an event of the log.
fn convert(reporter: &str, original: &ReplicaEvent) -> Event {
    let kind = original.kind.as_str();
    let severity = if is_one_of(kind, &ERRORS) {
        Severity::Error
    } else if is_one_of(kind, &WARNINGS) {
        Severity::Warning
    } else {
        Severity::Info
    };

    let node = if is_one_of(kind, &ABOUT_QUORUM) {
        None
    } else {
        Some(original.member.as_deref().unwrap_or(reporter).to_owned())
    };

    let text = original.text.replace("this replica", reporter);
    let event = Event::new(severity, kind, text).actor(reporter);
    Event { t: original.time, node, term: original.term, ..event }
}

/// Returns whether `log` already has another report of the event `new`.
pub(crate) fn is_recorded(new: &Event, log: &EventLog) -> bool {
    let is_reversed_since = |known: u64| {
        let between = known.min(new.t)..=known.max(new.t);
        log.any(|other| is_opposite(new, other) && between.contains(&other.t))
    };
    let duplicates = log.times_of(|known| is_duplicate(new, known));
    duplicates.into_iter().any(|known| !is_reversed_since(known))
}

fn is_opposite(one: &Event, other: &Event) -> bool {
    let is_pair =
        |pair: &[EventKind; 2]| is_one_of(&one.kind, pair) && is_one_of(&other.kind, pair);
    one.kind != other.kind && one.node == other.node && OPPOSITES.iter().any(is_pair)
}

fn is_duplicate(new: &Event, known: &Event) -> bool {
    if known.kind != new.kind {
        return false;
    }
    let is_recent = u128::from(known.t.abs_diff(new.t)) <= SAME_WITHIN.as_millis();

    if new.kind == EventKind::LeaderElected.as_str() {
        known.term.is_some() && known.term == new.term
    } else if is_one_of(&new.kind, &ABOUT_QUORUM) {
        is_recent
    } else if is_one_of(&new.kind, &ABOUT_MEMBERS) {
        // A second report by the same node is a new event.
        let is_by_another = known.actor != new.actor;
        is_recent && is_by_another && known.node == new.node
    } else {
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records the reports of nodes, and returns the actor and text of each recorded event.
    fn recorded(reports: &[(&str, &'static str, &'static str, u64)]) -> Vec<(String, String)> {
        let log = EventLog::default();
        for (seq, (node, kind, text, time)) in (1..).zip(reports) {
            let event = reported(seq, *time, kind, text);
            record(&log, EventOrigin { node: (*node).to_owned(), boot: 1, seq }, &event);
        }
        log.latest(0, 99).into_iter().map(|event| (event.actor, event.text)).collect()
    }

    /// Returns an event with the member and the term that `text` names.
    fn reported(seq: u64, time: u64, kind: &'static str, text: &'static str) -> ReplicaEvent {
        let member = text.split_once(" (id ").map(|(name, _)| name.to_owned());
        let term = text.rsplit_once("term ").and_then(|(_, number)| number.parse().ok());
        ReplicaEvent { seq, time, kind: kind.into(), member, term, text: text.into() }
    }

    fn pair(actor: &str, text: &str) -> (String, String) {
        (actor.to_owned(), text.to_owned())
    }

    #[test]
    fn an_election_is_recorded_once_per_term() {
        let a = "node1 (id 1) became leader in term 4";
        let b = "node2 (id 2) became leader in term 5";
        let got = recorded(&[
            ("node1", "leader_elected", a, 0),
            ("node2", "leader_elected", a, 50),
            ("node2", "leader_elected", b, 60),
            // It was cut off meanwhile.
            ("node3", "leader_elected", a, 900_000),
            ("node3", "leader_elected", b, 900_000),
        ]);
        assert_eq!(got, [pair("node1", a), pair("node2", b)]);
    }

    #[test]
    fn an_election_is_recorded_with_the_name_of_the_leader() {
        let named = "node2 (id 2) became leader in term 2";
        let got = recorded(&[
            ("node1", "leader_elected", "id 2 became leader in term 2", 0),
            ("node2", "leader_elected", named, 20),
        ]);
        assert_eq!(got, [pair("node2", named)]);
    }

    #[test]
    fn a_lost_member_is_recorded_once_until_it_is_lost_again() {
        let gone = "node3 (id 3) is unreachable";
        let got = recorded(&[
            ("node1", "node_unreachable", gone, 1_000),
            ("node2", "node_unreachable", gone, 1_300),
            ("node2", "node_unreachable", "node1 (id 1) is unreachable", 1_400),
            ("node1", "node_back", "node3 (id 3) is reachable again", 2_000),
            // A second report of the same node is a new event.
            ("node1", "node_unreachable", gone, 3_000),
            ("node2", "node_unreachable", gone, 60_000),
        ]);
        let actors: Vec<&str> = got.iter().map(|(actor, _)| actor.as_str()).collect();
        assert_eq!(actors, ["node1", "node2", "node1", "node1", "node2"]);
    }

    #[test]
    fn a_state_that_differs_is_recorded_once() {
        let differs = "node3 (id 3) has a state hash that differs from the majority as of entry 9";
        let got = recorded(&[
            ("node1", "state_differs", differs, 1_000),
            ("node2", "state_differs", differs, 1_100),
            ("node3", "state_differs", differs, 1_100),
            ("node3", "quarantined", "this replica is halting: quarantined", 1_200),
            ("node3", "quarantined", "node3 was quarantined as id 3, and rejoined as id 4", 3_000),
        ]);
        let back = "node3 was quarantined as id 3, and rejoined as id 4";
        let halts = pair("node3", "node3 is halting: quarantined");
        assert_eq!(got, [pair("node1", differs), halts, pair("node3", back)]);
    }

    #[test]
    fn a_lost_quorum_is_recorded_once_and_an_election_for_each_node() {
        let got = recorded(&[
            ("node1", "quorum_lost", "1 of 3 voters are reachable, and 2 are needed", 1_000),
            ("node2", "quorum_lost", "1 of 3 voters are reachable, and 2 are needed", 2_000),
            ("node1", "election_started", "this replica started an election in term 7", 2_000),
            ("node2", "election_started", "this replica started an election in term 7", 2_000),
            ("node2", "warp_drive", "this replica is new", 2_000),
        ]);
        let asks = |node| pair(node, &format!("{node} started an election in term 7"));
        assert_eq!(got[0].0, "node1");
        assert_eq!(&got[1..3], [asks("node1"), asks("node2")]);
        assert_eq!(got[3], pair("node2", "node2 is new"), "an unknown kind");
        assert_eq!(got.len(), 4);
    }

    #[test]
    fn a_quorum_that_is_lost_again_at_once_is_recorded_again() {
        let got = recorded(&[
            ("node1", "quorum_lost", "lost", 1_000),
            ("node1", "quorum_back", "back", 4_000),
            ("node1", "quorum_lost", "lost again", 6_000),
            ("node2", "quorum_lost", "lost", 1_200),
            ("node2", "quorum_back", "back", 4_100),
            ("node2", "quorum_lost", "lost again", 6_100),
        ]);
        assert_eq!(got, ["lost", "back", "lost again"].map(|text| pair("node1", text)));
    }

    #[test]
    fn an_event_concerns_the_node_and_term_in_its_fields() {
        let event = |kind, text| {
            let reworded = ReplicaEvent { text: "?".into(), ..reported(1, 0, kind, text) };
            let event = convert("node1", &reworded);
            (event.node, event.term, event.severity)
        };
        let node = |name: &str| Some(name.to_owned());
        let [info, warning, error] = [Severity::Info, Severity::Warning, Severity::Error];

        let elected = event("leader_elected", "node2 (id 2) became leader in term 14");
        assert_eq!(elected, (node("node2"), Some(14), info));
        let lost = event(
            "leadership_lost",
            "this replica is no longer the leader; it was the leader in term 3",
        );
        assert_eq!(lost, (node("node1"), Some(3), warning));
        let quorum = event("quorum_lost", "1 of 3 voters are reachable, and 2 are needed");
        assert_eq!(quorum, (None, None, error));
        assert_eq!(
            event("purged", "the log was purged up to entry 9"),
            (node("node1"), None, info)
        );
    }

    #[test]
    fn an_event_is_recorded_once_and_the_list_of_a_restarted_member_from_its_start() {
        let log = EventLog::default();
        for (boot, numbers, recorded) in
            [(7, 1..=2, 2), (7, 1..=3, 3), (7, 3..=3, 3), (6, 1..=1, 4)]
        {
            let events = numbers.map(|seq| reported(seq, 1, "purged", "x")).collect();
            collect(&log, vec![MemberEvents { name: "node1".into(), boot, events }]);
            assert_eq!(log.latest(0, 99).len(), recorded);
        }
    }
}
