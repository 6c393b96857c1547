//! The health of the cluster, and its summary. Pure.
//!
//! The members are those that the most up-to-date node reports, or else the last ones reported ([`Members`]), or else
//! all nodes of the manifest. Whether a member responds is what the launcher sees; for members that it does not run,
//! what the leader sees.
//!
//! * A voter that was stopped on request counts as missing: it cannot vote.
//! * A learner counts as missing only if it should run and does not.
//! * A leader without a quorum means no quorum and no leader, even if the other voters respond to the launcher.

use crate::actions::plan::majority;
use crate::data_dir::manifest::{Desired, Manifest, NodeSpec};
use crate::supervisor::lifecycle::Phase;
use crate::supervisor::report::{Reports, id_of};
use crate::supervisor::view::View;
use crate::wire::{Cluster, Health};
use axon_core::NodeId;
use std::collections::BTreeMap;

/// The members of the cluster, as last reported.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Members {
    pub voters: Vec<NodeId>,
    pub learners: Vec<NodeId>,
}

impl Members {
    /// Returns what the most up-to-date node reports, if any responds.
    pub fn reported(reports: Reports<'_>) -> Option<Self> {
        let informed = reports.informed.filter(|informed| !informed.voters.is_empty())?;
        Some(Self { voters: informed.voters.clone(), learners: informed.learners.clone() })
    }
}

/// Returns the state of the cluster. `last` are the members as last reported; `since` stays 0.
pub fn cluster(manifest: &Manifest, views: &BTreeMap<String, View>, last: &Members) -> Cluster {
    let reports = Reports::of(views);
    let members = Members::reported(reports).unwrap_or_else(|| last.clone());
    let view = |node: &NodeSpec| views.get(node.name.as_str());
    let nodes = manifest.nodes.iter();
    let ids: BTreeMap<NodeId, &NodeSpec> =
        nodes.clone().filter_map(|node| Some((id_of(node, view(node))?, node))).collect();
    let name = |id: &NodeId| ids.get(id).map_or_else(|| format!("#{id}"), |n| n.name.to_string());
    let responds = |node: &&NodeSpec| view(node).is_some_and(|view| view.status().is_some());
    let is_online = |id: &&NodeId| ids.get(id).map_or_else(|| reports.reaches(**id), responds);

    let mut voters: Vec<String> = members.voters.iter().map(name).collect();
    if voters.is_empty() {
        voters = nodes.clone().map(|node| node.name.to_string()).collect();
    }
    let mut online = members.voters.iter().filter(is_online).count();
    let mut quorum = majority(voters.len());
    // In these cases the leader knows more than the launcher.
    if let Some(leader) = reports.claimant.filter(|leader| leader.quorum.lost || leader.joint) {
        quorum = leader.quorum.needed;
        online = online.min(leader.quorum.alive);
    }
    // Other nodes that should run and do not respond.
    let is_missing = |node: &&NodeSpec| {
        let phase = view(node).map(|view| view.phase);
        node.desired == Desired::Running
            && node.decommission.is_none()
            && matches!(phase, Some(Phase::Crashed { .. } | Phase::Unhealthy { .. }))
    };
    let missing = nodes.filter(is_missing).map(|node| node.name.to_string());
    let missing: Vec<String> = missing.filter(|name| !voters.contains(name)).collect();
    let health = if online < quorum {
        Health::NoQuorum
    } else if reports.leader.is_none() {
        Health::NoLeader
    } else if online < voters.len() || !missing.is_empty() {
        Health::Degraded
    } else {
        Health::Healthy
    };
    // The leader may not have noticed yet that it lost its quorum.
    let leader = reports.leader.filter(|_| health != Health::NoQuorum);
    let mut cluster = Cluster {
        id: manifest.cluster_id.to_string(),
        health,
        sentence: String::new(),
        since: 0,
        term: views.values().filter_map(View::status).map(|status| status.term).max(),
        leader: leader.map(|leader| leader.name.clone()),
        failures_tolerated: Some(online.saturating_sub(quorum)),
        committed: reports.informed.map(|informed| informed.committed_index.0),
        joint: reports.informed.is_some_and(|informed| informed.joint),
        quorum,
        online,
        voters,
        learners: members.learners.iter().map(name).collect(),
    };
    cluster.sentence = sentence(&cluster, &missing);
    cluster
}

fn sentence(cluster: &Cluster, missing: &[String]) -> String {
    let Cluster { health, online, quorum, voters, .. } = cluster;
    let spare = online.saturating_sub(*quorum);
    let online_of = format!("{online} of {} voters online", voters.len());
    let survives = match spare {
        0 => "another failure stops writes".to_owned(),
        1 => "the cluster survives 1 more failure".to_owned(),
        _ => format!("the cluster survives {spare} more failures"),
    };
    match health {
        // Three voters are the fewest that survive a failure.
        Health::Healthy if spare == 0 && voters.len() < 3 => {
            let more = if voters.len() == 2 { "a node" } else { "2 nodes" };
            format!(
                "No redundancy. {online_of}; a failure stops writes. Add {more} to survive one."
            )
        }
        Health::Healthy => format!("Healthy. {online_of}; {survives}."),
        Health::Degraded => {
            let missing = missing.join(", ");
            let missing = if missing.is_empty() { missing } else { format!(", {missing} missing") };
            let survives = match spare {
                0 => ", but another failure stops them".to_owned(),
                _ => format!(" and {survives}"),
            };
            format!("Degraded. {online_of}{missing}; writes continue{survives}.")
        }
        Health::NoLeader => "Electing a leader.".to_owned(),
        Health::NoQuorum => {
            let back = match quorum - online {
                1 => "one more is back".to_owned(),
                short => format!("{short} more are back"),
            };
            let are = if *quorum == 1 { "is" } else { "are" };
            format!(
                "No quorum. {online_of}, {quorum} {are} needed; writes and linearizable reads are \
                 rejected until {back}."
            )
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::supervisor::client::Observation;
    use crate::supervisor::lifecycle::tests::failed;
    use crate::supervisor::report::tests::view;
    use axon_server::wire::{Peer, Quorum, Status};

    const UP: Phase = Phase::Running { failures: failed(0) };

    /// A cluster of `voters` and `learners`. The first `up` of them respond; the first is the leader if `leads`.
    pub(crate) fn site(
        voters: u64,
        learners: u64,
        up: usize,
        leads: bool,
    ) -> (Manifest, BTreeMap<String, View>) {
        let count = voters + learners;
        let mut manifest = Manifest::new(9000, count as u8).unwrap();
        let mut views = BTreeMap::new();
        for (id, node) in (1..).zip(&mut manifest.nodes) {
            node.node_id = Some(NodeId(id));
            let role = if id == 1 && leads { "leader" } else { "follower" };
            let mut view = view(node.name.as_str(), id, role, 4);
            change(&mut view, |status| {
                status.voters = (1..=voters).map(NodeId).collect();
                status.learners = (voters + 1..=count).map(NodeId).collect();
            });
            view.phase = if id as usize > up {
                Phase::Crashed { failures: failed(1), again: true }
            } else {
                UP
            };
            views.insert(node.name.to_string(), view);
        }
        (manifest, views)
    }

    fn change(view: &mut View, change: impl FnOnce(&mut Status)) {
        if let Observation::Responding { status, .. } = &mut view.observed {
            change(status);
        }
    }

    fn of((manifest, views): &(Manifest, BTreeMap<String, View>)) -> Cluster {
        cluster(manifest, views, &Members::default())
    }

    /// Voters, learners, how many of all respond, whether there is a leader; and the sentence.
    const SENTENCES: &str = "\
3 0 3 leads: Healthy. 3 of 3 voters online; the cluster survives 1 more failure.
5 0 5 leads: Healthy. 5 of 5 voters online; the cluster survives 2 more failures.
1 0 1 leads: No redundancy. 1 of 1 voters online; a failure stops writes. Add 2 nodes to survive one.
2 0 2 leads: No redundancy. 2 of 2 voters online; a failure stops writes. Add a node to survive one.
3 1 4 leads: Healthy. 3 of 3 voters online; the cluster survives 1 more failure.
3 1 3 leads: Degraded. 3 of 3 voters online, node4 missing; writes continue and the cluster survives 1 more failure.
5 0 4 leads: Degraded. 4 of 5 voters online; writes continue and the cluster survives 1 more failure.
3 0 2 leads: Degraded. 2 of 3 voters online; writes continue, but another failure stops them.
3 0 1 leads: No quorum. 1 of 3 voters online, 2 are needed; writes and linearizable reads are rejected until one more is back.
5 0 1 -: No quorum. 1 of 5 voters online, 3 are needed; writes and linearizable reads are rejected until 2 more are back.
1 0 0 -: No quorum. 0 of 1 voters online, 1 is needed; writes and linearizable reads are rejected until one more is back.
3 0 3 -: Electing a leader.
3 0 2 -: Electing a leader.";

    #[test]
    fn the_sentence_describes_what_the_cluster_can_do() {
        for line in SENTENCES.lines() {
            let (given, sentence) = line.split_once(": ").unwrap();
            let words: Vec<&str> = given.split(' ').collect();
            let number = |at: usize| words[at].parse::<u64>().unwrap();
            let voters = number(0);
            let got = of(&site(voters, number(1), number(2) as usize, words[3] == "leads"));
            let health = match sentence.split('.').next().unwrap() {
                "Healthy" | "No redundancy" => Health::Healthy,
                "Degraded" => Health::Degraded,
                "No quorum" => Health::NoQuorum,
                _ => Health::NoLeader,
            };
            assert_eq!((got.health, got.sentence.as_str()), (health, sentence));
            assert_eq!(got.quorum, voters as usize / 2 + 1);
        }
    }

    #[test]
    fn a_voter_stopped_on_request_is_missing_and_a_learner_is_not() {
        let mut site = site(3, 1, 4, true);
        for name in ["node4", "node3"] {
            let spec = site.0.nodes.iter_mut().find(|spec| spec.name.as_str() == name).unwrap();
            spec.desired = Desired::Stopped;
            site.1.get_mut(name).unwrap().phase = Phase::Stopped;
            let health = if name == "node4" { Health::Healthy } else { Health::Degraded };
            assert_eq!(of(&site).health, health, "{name}");
        }
        assert_eq!(of(&site).failures_tolerated, Some(0));
    }

    #[test]
    fn without_an_answer_the_last_reported_members_count() {
        let (manifest, views) = site(5, 0, 0, false);
        let last = Members { voters: [1, 2, 9].map(NodeId).to_vec(), learners: vec![NodeId(4)] };
        let got = cluster(&manifest, &views, &last);
        assert_eq!(got.voters, ["node1", "node2", "#9"]);
        assert_eq!((got.learners, got.quorum, got.leader), (vec!["node4".to_owned()], 2, None));
        assert_eq!(of(&(manifest, views)).voters.len(), 5, "no node ever reported");
    }

    #[test]
    fn a_leader_without_a_quorum_does_not_count() {
        let mut site = site(3, 0, 3, true);
        change(site.1.get_mut("node1").unwrap(), |status| {
            status.quorum = Quorum { alive: 1, needed: 2, voters: 3, lost: true };
        });
        let got = of(&site);
        assert_eq!((got.health, got.online, got.leader), (Health::NoQuorum, 1, None));
    }

    #[test]
    fn a_joint_configuration_counts_as_the_leader_counts() {
        let mut site = site(4, 0, 4, true);
        change(site.1.get_mut("node1").unwrap(), |status| {
            status.joint = true;
            status.quorum = Quorum { alive: 3, needed: 3, voters: 4, lost: false };
        });
        let got = of(&site);
        assert_eq!((got.joint, got.quorum, got.failures_tolerated), (true, 3, Some(0)));
    }

    #[test]
    fn a_member_elsewhere_is_online_if_the_leader_reaches_it() {
        for (alive, health) in [(true, Health::Healthy), (false, Health::Degraded)] {
            let mut site = site(3, 0, 3, true);
            change(site.1.get_mut("node1").unwrap(), |status| {
                let (id, last_contact_ms) = (NodeId(9), None);
                status.voters.push(id);
                status.peers = vec![Peer { id, alive, last_contact_ms, ..Peer::default() }];
            });
            let got = of(&site);
            assert_eq!((got.health, got.voters[3].as_str()), (health, "#9"));
        }
    }
}
