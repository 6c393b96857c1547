//! Incidents of one monitor, and of several that merge them.
#![allow(clippy::unwrap_used, reason = "tests")]

use super::*;
use crate::health::tests::{Site, site};
use crate::wire::{Archive, ArchiveProblem, State, Webhook, WebhookFormat};
use std::ops::Range;

fn monitor() -> Incidents {
    Incidents::new(Shared::default(), 0)
}

/// Lets `monitor` see `site` in each of these `seconds`.
fn show(monitor: &mut Incidents, seconds: Range<u64>, site: &Site) {
    let (cluster, nodes) = site.assess();
    let conditions = conditions(Some("node1"), &cluster, &nodes, &AlertSettings::default());
    seconds.for_each(|second| monitor.observe(second * SECOND, &conditions));
}

/// Three voters, of which the first `up` respond.
fn up(up: u64) -> Site {
    site(3, 0, up, up > 1)
}

/// Returns the kind of each incident, with its start and its end in seconds.
fn periods(monitor: &Incidents) -> Vec<(&str, u64, Option<u64>)> {
    let list = monitor.shared.incidents.iter();
    list.map(|it| (&*it.kind, it.started / SECOND, it.ended.map(|ended| ended / SECOND))).collect()
}

fn exchange(one: &mut Incidents, other: &mut Incidents) {
    other.merge(one.shared.clone());
    one.merge(other.shared.clone());
}

#[test]
fn a_restart_and_an_election_are_no_incident() {
    let mut monitor = monitor();
    show(&mut monitor, 0..9, &up(2));
    show(&mut monitor, 9..10, &up(3));
    show(&mut monitor, 10..12, &site(3, 0, 3, false));
    let mut crashed = up(3);
    let node = crashed.manage("node2", State::Crashed);
    (node.failures, node.next_start) = (1, Some(0));
    show(&mut monitor, 12..14, &crashed);
    show(&mut monitor, 14..30, &up(3));
    assert_eq!(periods(&monitor), []);
    crashed.processes[0].next_start = None;
    show(&mut monitor, 30..31, &crashed);
    assert_eq!(periods(&monitor), [("node_down", 30, None)], "it stays down");
}

#[test]
fn a_lost_quorum_is_one_outage_with_its_causes() {
    let mut monitor = monitor();
    show(&mut monitor, 0..2, &up(2));
    show(&mut monitor, 2..3, &up(1));
    monitor.count_failures(3);
    show(&mut monitor, 3..20, &up(1));
    monitor.count_failures(4);
    let advice = monitor.shared.incidents[0].next_step.clone().unwrap();
    assert_eq!(advice, "Start node2 or node3, or check the network");
    show(&mut monitor, 20..30, &up(3));
    assert_eq!(periods(&monitor), [("outage", 2, Some(19))]);
    let outage = monitor.shared.incidents[0].clone();
    assert_eq!(
        (outage.severity, outage.failed_requests, &outage.next_step),
        (Severity::Error, 7, &None)
    );
    let lost = "Quorum lost: 1 of 3 voters online, 2 needed, as seen from node1";
    assert_eq!(outage.causes, ["node2 is unreachable", "node3 is unreachable", lost]);
    assert!(outage.is_open(), "until it is acknowledged");
    assert!(!monitor.acknowledge(outage.id, "ada").unwrap().is_open());
    assert_eq!(monitor.acknowledge(outage.id, "bob").unwrap().acknowledged_by.unwrap(), "ada");
    assert!(monitor.acknowledge(9, "ada").is_none());
}

#[test]
fn a_condition_must_last_before_it_is_an_incident() {
    let (mut monitor, mut site) = (monitor(), up(3));
    for (seconds, sync) in [(0..29, 600.0), (29..30, 3.0), (30..61, 522.0), (61..62, 900.0)] {
        site.report("node2").sync_p99_ms = sync;
        show(&mut monitor, seconds, &site);
    }
    assert_eq!(periods(&monitor), [("slow_disk", 30, None)]);
    assert_eq!(
        monitor.shared.incidents[0].causes,
        ["Slow disk on node2: fsync p99 522 ms, limit 500 ms"]
    );
}

#[test]
fn monitors_agree_on_an_incident_whether_they_saw_all_of_it_a_part_or_nothing() {
    let [mut all, mut part, mut nothing] = [(); 3].map(|()| monitor());
    show(&mut all, 1..40, &up(2));
    show(&mut part, 0..15, &up(2));
    part.acknowledge(0, "ada").unwrap();
    exchange(&mut all, &mut nothing);
    assert_eq!(periods(&nothing), [], "it is not ongoing there");
    show(&mut all, 40..50, &up(3));
    let mut part = Incidents::new(part.shared, 900 * SECOND);
    exchange(&mut all, &mut part);
    exchange(&mut all, &mut nothing);
    for monitor in [&all, &part, &nothing] {
        assert_eq!(periods(monitor), [("node_down", 0, Some(39))]);
        assert!(!monitor.shared.incidents[0].is_open());
    }
    let revisions = (all.revision, nothing.revision);
    exchange(&mut all, &mut nothing);
    assert_eq!((all.revision, nothing.revision), revisions, "the exchange has come to an end");
}

#[test]
fn the_latest_settings_win_even_if_a_clock_is_behind() {
    let [mut one, mut other] = [(); 2].map(|()| monitor());
    let lag = |lag_entries| AlertSettings { lag_entries, ..AlertSettings::default() };
    one.set_settings(900, lag(1));
    exchange(&mut one, &mut other);
    other.set_settings(5, lag(2));
    exchange(&mut one, &mut other);
    assert_eq!((&one.shared.settings, &other.shared.settings), (&lag(2), &lag(2)));
}

#[test]
fn one_monitor_sends_each_alert_and_the_next_one_if_that_fails() {
    let (url, format) = ("http://hook".into(), WebhookFormat::Json);
    let webhook = Some(Webhook { url, format, headers: BTreeMap::new(), cluster_name: None });
    for (first_can_send, expected) in [
        (true, [(0, 10, Alert::Firing), (0, 44, Alert::Resolved)]),
        (false, [(1, 25, Alert::Firing), (1, 59, Alert::Resolved)]),
    ] {
        let mut monitors = [(); 2].map(|()| monitor());
        monitors[0].set_settings(
            1,
            AlertSettings { webhook: webhook.clone(), ..AlertSettings::default() },
        );
        let mut sent = Vec::new();
        for second in 0..100 {
            let [one, other] = &mut monitors;
            exchange(one, other);
            for (rank, monitor) in monitors.iter_mut().enumerate() {
                show(monitor, second..second + 1, &up(if second < 40 { 2 } else { 3 }));
                let due = monitor.due_alerts(second * SECOND, rank);
                for incident in due.iter().filter(|_| first_can_send || rank > 0) {
                    monitor.mark_alerted(incident);
                    sent.push((rank, second, incident.alert()));
                }
            }
        }
        assert_eq!(sent, expected);
    }
}

#[test]
fn the_archive_is_judged_by_the_node_that_can_read_it() {
    let problem = |kind: &str, node: Option<&str>| ArchiveProblem {
        kind: kind.into(),
        node: node.map(Into::into),
        text: "cause".into(),
    };
    let (mut monitor, mut site) = (monitor(), up(3));
    let problems = vec![problem("archive_error", Some("node3")), problem("archive_lag", None)];
    site.report("node3").archive = Some(Archive { problems, ..Archive::default() });
    let problems = vec![problem("archive_gap", None), problem("archive_unverified", None)];
    site.report("node2").archive =
        Some(Archive { problems, windows: vec![(1, 2)], ..Archive::default() });
    show(&mut monitor, 0..1, &site);
    site.report("node2").archive = None;
    show(&mut monitor, 1..2, &site);
    let begun =
        [("archive_gap", 0), ("archive_unverified", 0), ("archive_error", 0), ("archive_lag", 1)];
    assert_eq!(periods(&monitor), begun.map(|(kind, second)| (kind, second, None)));
}
