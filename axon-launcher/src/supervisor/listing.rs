//! The nodes as `/api/v1` shows them: from the view of each node's task, the node's own status, and the
//! leader's status. Pure.
//!
//! * Unknown values are `None`. A node that does not respond has no status, whatever it reported before.
//! * The replication lag is what the leader reports, and unknown without a leader.
//! * `membership` is what the most up-to-date node reports, not the node itself.
//!
//! [`report`](crate::supervisor::report) does the same for `/api/control`.

use super::client::Observation;
use super::lifecycle::Phase;
use super::report::{Reports, id_of, peer};
use super::view::View;
use crate::data_dir::manifest::{Desired, Manifest, NodeSpec};
use crate::wire::{Node, State};
use axon_core::{LogIndex, NodeId};
use axon_server::wire::Status;
use std::collections::BTreeMap;
use std::time::Duration;

/// Returns the nodes of the manifest, in its order. The resources that they use are left out.
pub fn nodes(manifest: &Manifest, views: &BTreeMap<String, View>) -> Vec<Node> {
    let reports = Reports::of(views);
    let node = |spec: &NodeSpec| Some(node(spec, views.get(spec.name.as_str())?, reports));
    manifest.nodes.iter().filter_map(node).collect()
}

fn node(spec: &NodeSpec, view: &View, reports: Reports<'_>) -> Node {
    let own = view.status();
    let node_id = id_of(spec, Some(view));
    let progress = node_id.and_then(|id| progress(reports.leader?, id));
    let disk = own.and_then(|own| own.disk.as_ref());
    Node {
        id: spec.name.to_string(),
        node_id: node_id.map(|id| id.0),
        address: format!("127.0.0.1:{}", spec.api_port),
        peer_address: format!("127.0.0.1:{}", spec.peer_port),
        state: state(spec, view, reports),
        since: view.since,
        desired_running: spec.desired == Desired::Running,
        error: view.error.clone(),
        exit: view.last_exit.as_ref().filter(|last| !last.wanted).map(|last| last.exit.clone()),
        failures: view.phase.failures(),
        next_start: view.next_start,
        pid: view.pid,
        started: view.started,
        membership: reports.membership(node_id).map(|found| found.as_str().to_owned()),
        role: own.map(|own| own.raft_state.clone()),
        ready: own.is_some() && view.observed.ready(),
        term: own.map(|own| own.term),
        vote: own.and_then(|own| own.vote).map(|id| id.0),
        leader_seen: own.and_then(|own| own.leader.as_ref()).map(|leader| leader.id.0),
        last_log: own.map(|own| own.last_log_index.0),
        committed: own.map(|own| own.committed_index.0),
        applied: own.map(|own| own.applied_index.0),
        matched: progress.and_then(|(matched, _)| matched).map(|index| index.0),
        lag: progress.and_then(|(_, lag)| lag),
        snapshot: own.map(|own| own.checkpoint_index.0),
        purged: own.map(|own| own.purged_index.0),
        quorum_ack_age_ms: own.and_then(|own| own.quorum_ack_age_ms),
        probe_rtt_ms: own.and(view.observed.rtt()).map(milliseconds),
        sync_p99_ms: own.map(|own| own.sync_p99_ms),
        cpu: None,
        rss: None,
        disk: None,
        disk_free: disk.map(|disk| disk.free),
        disk_low: disk.map(|disk| disk.low),
        version: own.map(|own| own.version.clone()),
    }
}

/// Returns how far a member's log matches the leader's, and its lag, as the leader reports.
fn progress(leader: &Status, id: NodeId) -> Option<(Option<LogIndex>, Option<u64>)> {
    if leader.node_id == id {
        return Some((Some(leader.last_log_index), Some(0)));
    }
    peer(leader, id).map(|peer| (peer.matched, peer.lag))
}

fn state(spec: &NodeSpec, view: &View, reports: Reports<'_>) -> State {
    match view.phase {
        Phase::Removed => State::Removed,
        _ if spec.decommission.is_some() => State::Decommissioning,
        Phase::Stopped => State::Stopped,
        Phase::Starting { .. } => State::Starting,
        Phase::Unhealthy { .. } => State::Unhealthy,
        Phase::Stopping { .. } => State::Stopping,
        Phase::Crashed { .. } => State::Crashed,
        Phase::Running { .. } => match &view.observed {
            Observation::Joining => State::Starting,
            // Without a leader no node can serve: that is the cluster's problem, not the node's.
            Observation::Responding { ready: false, .. } if reports.leader.is_some() => {
                State::Unhealthy
            }
            _ => State::Running,
        },
    }
}

fn milliseconds(time: Duration) -> f64 {
    (time.as_secs_f64() * 1e6).round() / 1e3
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::data_dir::manifest::Decommission;
    use crate::supervisor::lifecycle::tests::failed;
    use crate::supervisor::report::{self, tests::view};
    use crate::supervisor::view::LastExit;
    use crate::wire::Exit;
    use serde_json::{Value, json};

    /// A view whose node reports the fields of `reported` as well.
    fn reporting(name: &str, id: u64, raft_state: &str, reported: &Value) -> View {
        let mut all = serde_json::to_value(report::tests::status(name, id, raft_state, 4)).unwrap();
        for (key, value) in reported.as_object().unwrap() {
            all[key] = value.clone();
        }
        let status = Box::new(serde_json::from_value(all).unwrap());
        let rtt = Duration::from_micros(1_500);
        let observed = Observation::Responding { status, ready: true, rtt };
        View { observed, ..view(name, id, raft_state, 4) }
    }

    fn listed(views: [View; 3]) -> Vec<Node> {
        let mut manifest = Manifest::new(9000, 3).unwrap();
        for (id, node) in (1..).zip(&mut manifest.nodes) {
            node.node_id = Some(NodeId(id));
        }
        let names = manifest.nodes.iter().map(|n| n.name.to_string());
        nodes(&manifest, &names.zip(views).collect())
    }

    fn last_exit(wanted: bool) -> LastExit {
        let (text, lines) = ("ended".to_owned(), vec!["out of luck".to_owned()]);
        LastExit { exit: Exit { code: Some(3), text, at: 0, lines }, wanted }
    }

    fn peers(peers: &[(u64, Option<u64>, Option<u64>)]) -> Value {
        let peer = |(id, matched, lag): &(u64, Option<u64>, Option<u64>)| json!({"id": id, "matched": matched, "lag": lag, "alive": true, "last_contact_ms": 12});
        peers.iter().map(peer).collect()
    }

    #[test]
    fn a_node_is_shown_by_its_own_status_and_the_leaders() {
        let reported = json!({
            "last_log_index": 40, "committed_index": 39, "checkpoint_index": 20, "purged_index": 10,
            "vote": 1, "quorum_ack_age_ms": 7, "sync_p99_ms": 1.5,
            "leader": {"id": 1, "name": "node1", "address": "127.0.0.1:9000"},
            "peers": peers(&[(2, Some(38), Some(2)), (3, None, None)]),
            "disk": {"free": 1000, "total": 2000, "low": false}
        });
        let leader = reporting("node1", 1, "leader", &reported);
        // What a follower reports of the lag of others does not count.
        let follower = json!({"peers": peers(&[(1, Some(1), Some(39))]), "vote": null});
        let got = listed([
            leader,
            reporting("node2", 2, "follower", &follower),
            reporting("node3", 3, "learner", &follower),
        ]);
        let shown = |node: &Node| (node.matched, node.lag, node.vote);
        assert_eq!(shown(&got[0]), (Some(40), Some(0), Some(1)));
        assert_eq!(shown(&got[1]), (Some(38), Some(2), None));
        assert_eq!(shown(&got[2]), (None, None, None));
        let first = &got[0];
        assert_eq!((first.committed, first.snapshot, first.purged), (Some(39), Some(20), Some(10)));
        assert_eq!((first.quorum_ack_age_ms, first.sync_p99_ms), (Some(7), Some(1.5)));
        assert_eq!((first.disk_free, first.disk_low), (Some(1000), Some(false)));
        assert_eq!((first.leader_seen, first.probe_rtt_ms), (Some(1), Some(1.5)));
        assert_eq!(got[2].membership.as_deref(), Some("learner"));
    }

    #[test]
    fn without_a_leader_the_lag_is_unknown() {
        let behind = json!({"peers": peers(&[(2, Some(38), Some(2))])});
        let got = listed([
            reporting("node1", 1, "follower", &behind),
            reporting("node2", 2, "candidate", &behind),
            reporting("node3", 3, "learner", &behind),
        ]);
        assert!(got.iter().all(|node| node.lag.is_none() && node.matched.is_none()));
        // A leader without a quorum does not know what the others have.
        let mut alone = behind;
        alone["quorum"] = json!({"alive": 1, "needed": 2, "voters": 2, "lost": true});
        let got = listed([
            reporting("node1", 1, "leader", &alone),
            view("node2", 2, "follower", 4),
            view("node3", 3, "learner", 4),
        ]);
        assert!(got.iter().all(|node| node.lag.is_none() && node.matched.is_none()));
    }

    #[test]
    fn a_node_that_is_down_has_no_status() {
        let mut down = view("node2", 2, "follower", 4);
        down.phase = Phase::Crashed { failures: failed(3), again: true };
        (down.pid, down.next_start, down.last_exit) = (None, Some(1000), Some(last_exit(false)));
        let leads =
            reporting("node1", 1, "leader", &json!({"peers": peers(&[(2, None, Some(7))])}));
        let got = listed([leads, down, view("node3", 3, "learner", 4)]).remove(1);
        assert_eq!((got.state, got.failures, got.next_start), (State::Crashed, 3, Some(1000)));
        assert_eq!((got.last_log, got.vote, got.term, got.role), (None, None, None, None));
        assert_eq!((got.probe_rtt_ms, got.applied, got.ready), (None, None, false));
        assert_eq!((got.node_id, got.lag), (Some(2), Some(7)), "the leader still knows");
        assert_eq!(got.exit.unwrap().lines, ["out of luck"]);
    }

    #[test]
    fn an_exit_on_request_is_not_a_crash() {
        let mut stopped = View { phase: Phase::Stopped, ..view("node2", 2, "follower", 4) };
        stopped.last_exit = Some(last_exit(true));
        let others = [view("node1", 1, "leader", 4), stopped, view("node3", 3, "learner", 4)];
        let got = listed(others).remove(1);
        assert_eq!((got.state, got.exit), (State::Stopped, None));
    }

    #[test]
    fn each_phase_has_its_state() {
        let spec = &mut Manifest::new(9000, 1).unwrap().nodes[0];
        let mut view = view("node1", 1, "follower", 4);
        let leader = report::tests::status("node2", 2, "leader", 4);
        let with = Reports { leader: Some(&leader), claimant: None, informed: None };
        let without = Reports { leader: None, claimant: None, informed: None };
        assert_eq!(state(spec, &view, with), State::Running);
        if let Observation::Responding { ready, .. } = &mut view.observed {
            *ready = false;
        }
        assert_eq!(state(spec, &view, with), State::Unhealthy);
        assert_eq!(state(spec, &view, without), State::Running, "no node can serve");
        view.observed = Observation::Joining;
        assert_eq!(state(spec, &view, with), State::Starting);
        for (phase, wanted) in [
            (Phase::Stopped, State::Stopped),
            (Phase::Starting { failures: failed(1) }, State::Starting),
            (Phase::Unhealthy { failures: failed(0) }, State::Unhealthy),
            (Phase::Stopping { again: true }, State::Stopping),
            (Phase::Crashed { failures: failed(1), again: true }, State::Crashed),
            (Phase::Removed, State::Removed),
        ] {
            view.phase = phase;
            assert_eq!(state(spec, &view, with), wanted);
        }
        view.phase = Phase::Stopped;
        spec.decommission = Some(Decommission::Removing);
        assert_eq!(state(spec, &view, with), State::Decommissioning);
    }
}
