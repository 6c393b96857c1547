//! Incidents of one monitor, and of several that merge them.
#![allow(clippy::unwrap_used, reason = "tests")]

use super::*;
use crate::health::tests::{TestNodes, nodes};
use crate::wire::{State, Webhook, WebhookFormat};
use std::ops::Range;

fn monitor() -> Incidents {
    Incidents::new(MonitorsState::default(), Availability::default(), &LastRun::default(), 0)
}

/// Returns the next run of a monitor that was killed.
fn restarted(monitor: Incidents, started: u64) -> Incidents {
    let last_run = monitor.last_run(false);
    Incidents::new(monitor.shared, monitor.availability, &last_run, started * SECOND)
}

/// Lets `monitor` see `nodes` in each of these `seconds`.
fn show(monitor: &mut Incidents, seconds: Range<u64>, nodes: &TestNodes) {
    let conditions = conditions(Some("node1"), &nodes.assess().cluster);
    seconds.for_each(|second| monitor.observe(second * SECOND, &conditions));
}

/// Three voters, of which the first `up` respond.
fn up(up: u64) -> TestNodes {
    nodes(3, 0, up, up > 1)
}

/// Returns the kind of each incident, with its start and its end in seconds.
pub(super) fn periods(monitor: &Incidents) -> Vec<(&str, u64, Option<u64>)> {
    let mut periods = Vec::new();
    for Incident { kind, started, ended, .. } in &monitor.shared.incidents {
        periods.push((kind.as_str(), started / SECOND, ended.map(|ended| ended / SECOND)));
    }
    periods
}

fn webhook(url: &str) -> AlertSettings {
    let format = WebhookFormat::Json;
    let webhook = Webhook { url: url.into(), format, headers: BTreeMap::new() };
    AlertSettings { webhook: Some(webhook) }
}

pub(super) fn exchange(one: &mut Incidents, other: &mut Incidents) {
    other.merge(one.for_others());
    one.merge(other.for_others());
    other.availability.merge(one.availability.clone());
    one.availability.merge(other.availability.clone());
}

#[test]
fn a_restart_and_an_election_are_no_incident() {
    let mut monitor = monitor();
    show(&mut monitor, 0..9, &up(2));
    show(&mut monitor, 9..10, &up(3));
    show(&mut monitor, 10..12, &nodes(3, 0, 3, false));
    let mut crashed = up(3);
    crashed.manage("node2", State::Crashed);
    show(&mut monitor, 12..14, &crashed);
    show(&mut monitor, 14..30, &up(3));
    assert_eq!(periods(&monitor), []);

    show(&mut monitor, 30..41, &crashed);
    assert_eq!(periods(&monitor), [("member_unreachable", 30, None)], "it stays down");
}

#[test]
fn a_lost_quorum_is_one_outage_with_one_cause() {
    let mut monitor = monitor();
    show(&mut monitor, 0..2, &up(2));
    show(&mut monitor, 2..3, &up(1));
    monitor.count_failures(3);
    show(&mut monitor, 3..20, &up(1));
    monitor.count_failures(4);
    let advice = monitor.shared.incidents[0].next_step.clone().unwrap();
    assert!(advice.starts_with("start the voters that are down"), "{advice}");

    show(&mut monitor, 20..30, &up(3));
    assert_eq!(periods(&monitor), [("no_quorum", 2, Some(19))]);
    let outage = monitor.shared.incidents[0].clone();
    assert_eq!(
        (outage.severity, outage.failed_requests, &outage.next_step),
        (Severity::Error, Some(7), &None)
    );
    assert_eq!(outage.cause, "node1 lost the quorum because it could not reach node2 and node3");
}

#[test]
fn a_node_that_was_cut_off_withdraws_its_outage() {
    let mut alone = monitor();
    let mut other = monitor();
    show(&mut alone, 0..5, &up(3));
    show(&mut alone, 5..35, &up(1));
    alone.count_failures(0);
    show(&mut other, 0..5, &up(3));
    show(&mut other, 5..35, &up(2));

    let [firing] = alone.due_alerts(35 * SECOND, 0).try_into().unwrap();
    assert_eq!(firing.failed_requests, None);
    alone.mark_alerted(&firing);

    for second in 35..50 {
        exchange(&mut alone, &mut other);
        show(&mut alone, second..second + 1, &up(3));
        show(&mut other, second..second + 1, &up(3));
    }
    assert_eq!(periods(&other), [("member_unreachable", 5, Some(34))]);

    // Whoever got its alert learns of the end.
    let due = alone.due_alerts(50 * SECOND, 0);
    alone.mark_alerted(due.iter().find(|incident| incident.refuted).unwrap());
    show(&mut alone, 50..51, &up(3));
    assert_eq!(periods(&alone), periods(&other));
}

#[test]
fn an_outage_in_which_no_monitor_ran_is_added_afterwards() {
    // The first one goes down earlier, which the second one outlasts.
    let mut monitors = [10, 30].map(|killed| {
        let mut monitor = monitor();
        show(&mut monitor, 0..killed + 1, &up(3));
        restarted(monitor, 74)
    });

    for second in 75..90 {
        let [one, other] = &mut monitors;
        exchange(one, other);
        show(one, second..second + 1, &up(3));
        show(other, second..second + 1, &up(3));
    }
    for monitor in &monitors {
        assert_eq!(periods(monitor), [("no_quorum", 30, Some(75))]);
        assert_eq!(monitor.shared.incidents[0].failed_requests, None);
    }
}

#[test]
fn an_outage_of_all_nodes_is_one_incident_if_they_return_one_by_one() {
    let mut before = monitor();
    show(&mut before, 0..31, &up(3));

    let mut monitor = restarted(before, 74);
    show(&mut monitor, 75..95, &up(1));
    show(&mut monitor, 95..97, &up(2));
    show(&mut monitor, 97..110, &up(3));
    assert_eq!(periods(&monitor), [("no_quorum", 30, Some(95))]);
}

#[test]
fn a_jump_of_the_clock_is_no_outage() {
    let mut monitor = monitor();
    show(&mut monitor, 1..10, &up(3));
    show(&mut monitor, 3_600..3_620, &up(3));
    assert_eq!(periods(&monitor), []);
}

#[test]
fn monitors_agree_on_an_incident_whether_they_saw_all_of_it_a_part_or_nothing() {
    let [mut all, mut part, mut nothing] = [(); 3].map(|()| monitor());
    show(&mut all, 1..40, &up(2));
    show(&mut part, 0..15, &up(2));
    exchange(&mut all, &mut nothing);
    assert_eq!(periods(&nothing), [], "it is not ongoing there");

    show(&mut all, 40..50, &up(3));
    let mut part = restarted(part, 900);
    exchange(&mut all, &mut part);
    exchange(&mut all, &mut nothing);
    for monitor in [&all, &part, &nothing] {
        assert_eq!(periods(monitor), [("member_unreachable", 0, Some(39))]);
    }

    let revisions = (all.revision, nothing.revision);
    exchange(&mut all, &mut nothing);
    assert_eq!((all.revision, nothing.revision), revisions, "the exchange has come to an end");
}

#[test]
fn an_incident_continues_on_a_monitor_that_restarts_during_it() {
    let [mut stays, mut restarts] = [(); 2].map(|()| monitor());
    show(&mut stays, 0..60, &up(2));
    show(&mut restarts, 0..20, &up(2));
    let [firing] = restarts.due_alerts(20 * SECOND, 0).try_into().unwrap();
    restarts.mark_alerted(&firing);

    let mut restarts = restarted(restarts, 59);
    assert_eq!(restarts.due_alerts(59 * SECOND, 0), []);
    exchange(&mut stays, &mut restarts);
    show(&mut restarts, 60..90, &up(2));

    assert_eq!(periods(&restarts), [("member_unreachable", 0, None)]);
    assert_eq!(restarts.due_alerts(90 * SECOND, 0), []);
}

#[test]
fn a_node_that_was_cut_off_does_not_join_the_outages_of_the_others() {
    let [mut alone, mut other] = [(); 2].map(|()| monitor());
    show(&mut alone, 0..5, &up(3));
    show(&mut alone, 5..100, &up(1));
    for (seconds, voters) in [(0..20, 3), (20..30, 1), (30..60, 3), (60..70, 1), (70..100, 3)] {
        show(&mut other, seconds, &up(voters));
    }

    for second in 100..115 {
        exchange(&mut alone, &mut other);
        show(&mut alone, second..second + 1, &up(3));
        show(&mut other, second..second + 1, &up(3));
    }
    assert_eq!(periods(&other), [("no_quorum", 20, Some(29)), ("no_quorum", 59, Some(70))]);
}

#[test]
fn a_node_that_is_restarted_while_it_is_cut_off_withdraws_its_outage() {
    for restarts in [&[40][..], &[40, 60], &[99]] {
        let [mut alone, mut other] = [(); 2].map(|()| monitor());
        show(&mut alone, 0..5, &up(3));
        for second in 5..100 {
            if restarts.contains(&second) {
                alone = restarted(alone, second + 5);
            }
            if alone.started <= second * SECOND {
                show(&mut alone, second..second + 1, &up(1));
            }
        }

        show(&mut other, 0..104, &up(3));
        for second in 104..130 {
            exchange(&mut alone, &mut other);
            show(&mut alone, second..second + 1, &up(3));
            show(&mut other, second..second + 1, &up(3));
            assert_eq!(periods(&other), [], "{restarts:?}");
        }
        assert_eq!(periods(&alone), [], "{restarts:?}");
    }
}

#[test]
fn the_latest_settings_win_even_if_a_clock_is_behind() {
    let [mut one, mut other] = [(); 2].map(|()| monitor());
    one.set_settings(900, webhook("http://old"));
    exchange(&mut one, &mut other);
    other.set_settings(5, webhook("http://new"));
    exchange(&mut one, &mut other);
    assert_eq!([one.shared.settings, other.shared.settings], ["http://new"; 2].map(webhook));
}

#[test]
fn one_monitor_sends_each_alert_and_the_next_one_if_that_fails() {
    for (first_can_send, expected) in [
        (true, [(0, 10, Alert::Firing), (0, 44, Alert::Resolved)]),
        (false, [(1, 25, Alert::Firing), (1, 59, Alert::Resolved)]),
    ] {
        let mut monitors = [(); 2].map(|()| monitor());
        monitors[0].set_settings(1, webhook("http://hook"));

        let mut sent = Vec::new();
        for second in 0..100 {
            let [one, other] = &mut monitors;
            exchange(one, other);
            for (rank, monitor) in monitors.iter_mut().enumerate() {
                show(monitor, second..second + 1, &up(if second < 40 { 2 } else { 3 }));
                let due = monitor.due_alerts(second * SECOND, rank);
                if rank == 0 && !first_can_send {
                    continue;
                }

                for incident in &due {
                    monitor.mark_alerted(incident);
                    sent.push((rank, second, incident.alert()));
                }
            }
        }
        assert_eq!(sent, expected);
    }
}

#[test]
fn the_latest_state_of_an_incident_is_repeated() {
    let mut monitor = monitor();
    let repeated = |monitor: &Incidents, second| -> Vec<Alert> {
        monitor.repeated_alerts(second * SECOND).iter().map(Incident::alert).collect()
    };

    let mut second = 0;
    for (voters, expected) in [(1, Alert::Firing), (3, Alert::Resolved)].repeat(2) {
        show(&mut monitor, second..second + 20, &up(voters));
        second += 20;
        assert_eq!(repeated(&monitor, second), [expected]);
    }
    assert_eq!(repeated(&monitor, second + 120), []);
}
