//! The ring: snapshots and messages add up to the state.
#![allow(clippy::unwrap_used, reason = "tests")]

use super::*;
use crate::health::tests::nodes;
use crate::wire::{Progress, Severity};
use axon_core::status::HealthState;

fn cluster() -> Cluster {
    nodes(1, 0, 0, false).assess().cluster
}

fn node(name: &str) -> Node {
    Node { id: name.to_owned(), ready: true, ..Node::default() }
}

fn event(id: u64) -> Event {
    Event { id, t: 1, ..Event::new(Severity::Info, "started", "") }
}

fn messages(ring: &Ring, after: u64) -> Vec<(u64, &'static str, Value)> {
    let messages = ring.following(after).unwrap();
    let read = |m: &Arc<StreamMessage>| (m.seq, m.event, serde_json::from_str(&m.data).unwrap());
    messages.iter().map(read).collect()
}

#[test]
fn a_snapshot_and_what_follows_it_add_up() {
    let ring = Ring::default();
    assert!(ring.snapshot().is_none());
    let now = Instant::now();
    ring.update(now, cluster(), vec![node("node1"), node("node2")]);
    ring.send_event(event(7));
    let snapshot = ring.snapshot().unwrap();
    assert_eq!((snapshot.seq, snapshot.nodes.len(), snapshot.events.len()), (4, 2, 1));
    assert!(messages(&ring, snapshot.seq).is_empty());

    ring.send_event(event(7));
    ring.update(now, cluster(), vec![Node { ready: false, term: Some(5), ..node("node1") }]);
    let got = messages(&ring, snapshot.seq);
    assert_eq!(got[0], (5, "node", json!({"id": "node2", "gone": true})));
    assert_eq!(got[1], (6, "node", json!({"id": "node1", "ready": false, "term": 5})));
    assert_eq!(got.len(), 2, "an event is sent once");
    assert_eq!(ring.snapshot().unwrap().nodes.len(), 1);
}

#[test]
fn a_snapshot_omits_resolved_incidents() {
    let ring = Ring::default();
    ring.update(Instant::now(), cluster(), Vec::new());
    ring.send_incidents(&[Incident { ended: Some(9), ..Incident::new("no_quorum", 7) }]);
    assert_eq!(ring.snapshot().unwrap().incidents, []);
}

#[test]
fn a_withdrawn_incident_is_gone() {
    let ring = Ring::default();
    ring.update(Instant::now(), cluster(), Vec::new());
    ring.send_incidents(&[Incident { id: 7, ..Incident::new("no_quorum", 7) }]);
    let before = ring.snapshot().unwrap();
    assert_eq!(before.incidents.len(), 1);

    ring.send_incidents(&[]);
    assert_eq!(ring.snapshot().unwrap().incidents, []);
    let gone = (before.seq + 1, "incident", json!({"id": 7, "gone": true}));
    assert_eq!(messages(&ring, before.seq), [gone]);
}

#[test]
fn stats_are_delayed_and_changes_of_state_are_not() {
    let ring = Ring::default();
    let now = Instant::now();
    let show = |after: u64, node: Node, cluster: Cluster| {
        ring.update(now + Duration::from_millis(after), cluster, vec![node]);
        let seq = ring.snapshot().unwrap().seq;
        messages(&ring, 2)
            .into_iter()
            .take((seq - 2) as usize)
            .map(|(_, event, _)| event)
            .collect::<Vec<_>>()
    };
    let with_lag = |lag| Node { lag: Some(lag), ..node("node1") };
    let committed = |index| Cluster { committed: Some(index), ..cluster() };

    assert!(show(0, with_lag(1), committed(1)).is_empty());
    assert!(show(100, with_lag(2), committed(2)).is_empty());
    assert_eq!(show(500, with_lag(2), committed(1)), ["node"]);
    assert_eq!(show(600, with_lag(3), committed(3)), ["node", "cluster"]);

    let crashed = Node { state: crate::wire::State::Crashed, ..with_lag(3) };
    let lost = Cluster { health: HealthState::NoLeader, ..committed(3) };
    assert_eq!(show(610, crashed, lost), ["node", "cluster", "cluster", "node"]);
}

#[test]
fn a_running_operation_is_sent_four_times_a_second_and_its_end_immediately() {
    let ring = Ring::default();
    let now = Instant::now();
    let at = |millis| now + Duration::from_millis(millis);
    let operation = |id, ended: Option<u64>| Operation {
        id,
        kind: "stop".into(),
        node: None,
        actor: "api".into(),
        state: if ended == Some(9) { Progress::Done } else { Progress::Running },
        steps: vec![],
        started: 1,
        ended,
        error: None,
        can_cancel: false,
    };

    ring.update(at(0), cluster(), vec![]);
    ring.send_operations(at(0), vec![operation(1, None)]);
    ring.send_operations(at(100), vec![operation(1, Some(1))]);
    let sent = || {
        messages(&ring, 0)
            .into_iter()
            .filter(|(_, event, _)| *event == "operation")
            .map(|(_, _, o)| o["ended"].clone())
            .collect::<Vec<_>>()
    };
    assert_eq!(sent(), [Value::Null]);

    ring.send_operations(at(250), vec![operation(1, Some(2))]);
    assert_eq!(sent(), [Value::Null, json!(2)]);

    ring.send_operations(at(260), vec![operation(1, Some(3))]);
    ring.send_operations(at(261), vec![operation(1, Some(9))]);
    ring.send_operations(at(600), vec![operation(1, Some(9))]);
    assert_eq!(sent(), [Value::Null, json!(2), json!(9)], "and nothing after its end");

    ring.send_operations(at(700), vec![operation(2, None), operation(1, Some(9))]);
    let ids: Vec<u64> = ring.snapshot().unwrap().operations.iter().map(|o| o.id).collect();
    assert_eq!(ids, [2, 1]);
}

#[test]
fn dropped_and_foreign_numbers_are_unknown() {
    let ring = Ring::default();
    ring.update(Instant::now(), cluster(), vec![]);
    for id in 1..=MESSAGES_MAX as u64 {
        ring.send_event(event(id));
    }
    let last = MESSAGES_MAX as u64 + 1;
    assert!(ring.following(0).is_none(), "dropped");
    assert!(ring.following(last + 1).is_none(), "of another run");

    let mut seen = Vec::new();
    while let Some(next) = messages(&ring, seen.last().copied().unwrap_or(1)).first() {
        let after = next.0 - 1;
        seen.extend(messages(&ring, after).into_iter().map(|(seq, _, _)| seq));
    }
    assert_eq!(seen, (2..=last).collect::<Vec<_>>(), "every message once, in order");
    assert_eq!(ring.snapshot().unwrap().events.len(), EVENTS_MAX);
}

#[test]
fn large_messages_drop_earlier_ones() {
    let ring = Ring::default();
    let large = "x".repeat(BYTES_MAX / 4);
    for id in 1..=6 {
        ring.send_event(Event { text: large.clone(), ..event(id) });
    }
    assert!(ring.following(1).is_none());
    assert_eq!(messages(&ring, 3).len(), 3);
}

#[tokio::test]
async fn nothing_follows_the_last_message() {
    let ring = Ring::default();
    ring.update(Instant::now(), cluster(), vec![]);
    let waiting = ring.until_after(1);
    ring.close("stopping", Duration::from_secs(1));
    waiting.await;
    ring.send_event(event(1));
    let bye = json!({"reason": "stopping", "retry_ms": 1000});
    assert_eq!(messages(&ring, 1), [(2, "bye", bye)]);
    assert!(ring.is_closed());
}
