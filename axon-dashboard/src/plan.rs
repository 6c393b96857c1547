//! Decides whether an action is allowed, by its effect on the quorum. Pure: a dry run and the
//! action use the same function.
//!
//! * Starting, stopping, restarting and killing are allowed even if they lose the quorum, with a
//!   warning.
//! * A rolling restart, a replacement, a decommission and a promotion are rejected when too few
//!   voters would be online.
//! * When no node responds, the voters are unknown, and so is the effect.
//!
//! The effect comes from the view of `axon-core`, as in the leader's own guard. The cluster decides
//! last: its leader may reject a removal or a promotion.

use crate::wire::{DryRun, Effect, Node, State};
use axon_core::NodeId;
use axon_core::status::{ClusterView, MajorityChange, MemberChange, Membership};
use serde::Deserialize;

/// Why an action is rejected.
#[derive(Debug, thiserror::Error)]
pub enum PlanRejection {
    /// It would lose the quorum, or does not apply to the node.
    #[error("{reason}")]
    Unsafe {
        /// The reason, with the numbers of voters.
        reason: String,
        /// Its effect on the quorum, as far as that is known.
        effect: Option<Effect>,
    },
    /// Its effect is unknown now.
    #[error("{0}")]
    Unavailable(String),
}

/// An action on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NodeAction {
    Start,
    Stop,
    Restart,
    /// Kill its process; it is restarted if it should run.
    Kill,
    Promote,
    Transfer,
    /// Delete its data and let it join again, as after the loss of its disk.
    Replace,
    /// Remove it permanently; with its data, if the launcher runs it.
    Decommission,
}

impl NodeAction {
    /// Returns the name of the action in the API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::Stop => "stop",
            Self::Restart => "restart",
            Self::Kill => "kill",
            Self::Promote => "promote",
            Self::Transfer => "transfer",
            Self::Replace => "replace",
            Self::Decommission => "decommission",
        }
    }

    /// Returns the verb for messages such as "restarting node2 would leave 1 of 3 voters online".
    pub const fn doing(self) -> &'static str {
        match self {
            Self::Start => "starting",
            Self::Stop => "stopping",
            Self::Restart => "restarting",
            Self::Kill => "killing",
            Self::Promote => "promoting",
            Self::Transfer => "transferring leadership to",
            Self::Replace => "replacing",
            Self::Decommission => "decommissioning",
        }
    }
}

/// The state of a node, as far as it matters for the quorum.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(clippy::struct_excessive_bools, reason = "facts, each independent of the others")]
pub struct NodeState {
    pub name: String,
    /// Its id, if it is a member.
    pub id: Option<NodeId>,
    /// Whether the launcher runs it.
    pub managed: bool,
    /// Its membership; `None` also when that is unknown.
    pub membership: Membership,
    /// Whether it responds with its own identity.
    pub online: bool,
    /// Whether it is ready to serve requests.
    pub ready: bool,
    pub is_leader: bool,
    /// Whether the launcher should keep it running.
    pub wanted: bool,
    /// Whether it is being decommissioned.
    pub leaving: bool,
    /// Whether it has neither a process nor data, so it never joined.
    pub blank: bool,
}

/// The state of the cluster at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterState {
    /// The members with their reports; `None` if no node responds.
    pub view: Option<ClusterView>,
    /// Whether the cluster exists.
    pub formed: bool,
    /// All nodes; first those of the launcher.
    pub nodes: Vec<NodeState>,
}

/// What an action would do, and whether it may.
#[derive(Debug)]
pub struct Decision {
    /// What the action would do.
    pub dry_run: DryRun,
    /// The error of the action, if it is rejected.
    pub checked: Result<(), PlanRejection>,
}

impl Effect {
    fn has_quorum_before(&self) -> bool {
        self.online_before >= self.needed_before
    }

    fn has_quorum_after(&self) -> bool {
        self.online_after >= self.needed_after
    }

    /// Returns whether one more failure after the action would lose the quorum.
    fn leaves_no_margin(&self) -> bool {
        self.online_after == self.needed_after
    }

    /// Returns whether the action takes away a voter, or makes the quorum larger.
    fn reduces_redundancy(&self) -> bool {
        self.online_after < self.online_before
            || self.needed_after > self.needed_before
            || self.voters_after < self.voters_before
    }
}

impl DryRun {
    /// Whether leadership is transferred first.
    pub fn moves_leadership(&self) -> bool {
        self.effect.as_ref().is_some_and(|effect| effect.moves_leadership)
    }

    /// Whether the action itself takes away the quorum.
    pub fn loses_quorum(&self) -> bool {
        self.effect.as_ref().is_some_and(|effect| {
            !effect.has_quorum_after() && effect.online_after < effect.online_before
        })
    }
}

/// Whether a cluster exists yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClusterPhase {
    /// Its first nodes have not formed it yet.
    Forming,
    /// It exists.
    Formed,
}

impl ClusterState {
    /// Extracts what matters for the quorum from `nodes`.
    ///
    /// `has_no_data` returns whether the launcher has no data of the node with a given name.
    pub fn of(
        nodes: &[Node],
        view: Option<ClusterView>,
        phase: ClusterPhase,
        has_no_data: impl Fn(&str) -> bool,
    ) -> Self {
        let leader = view.as_ref().and_then(|view| view.health().leader);

        let state = |node: &Node| NodeState {
            name: node.id.clone(),
            id: if node.is(Membership::None) { None } else { node.node_id.map(NodeId) },
            managed: node.managed,
            membership: [Membership::Voter, Membership::Standby, Membership::Learner]
                .into_iter()
                .find(|membership| node.is(*membership))
                .unwrap_or(Membership::None),
            // A node has a role only while it reports one, or the other members reach it.
            online: node.role.is_some(),
            ready: node.ready,
            is_leader: leader.is_some() && node.node_id.map(NodeId) == leader,
            wanted: node.managed && node.desired_running,
            leaving: node.state == State::Decommissioning,
            blank: node.managed && node.pid.is_none() && has_no_data(&node.id),
        };
        Self {
            view,
            formed: phase == ClusterPhase::Formed,
            nodes: nodes.iter().map(state).collect(),
        }
    }

    pub fn node(&self, name: &str) -> Option<&NodeState> {
        self.nodes.iter().find(|node| node.name == name)
    }

    /// Returns the leader, if known.
    pub fn leader(&self) -> Option<&NodeState> {
        self.nodes.iter().find(|node| node.is_leader)
    }
}

const UNKNOWN: &str = "no node is responding, so the voters are unknown";

/// Decides on an action; `None` when there is no such node.
pub fn decide(cluster: &ClusterState, action: NodeAction, name: &str) -> Option<Decision> {
    let node = cluster.node(name)?;
    let effect = cluster.view.as_ref().map(|view| effect(view, action, node));

    let checked = check(cluster, action, node, effect.as_ref());
    let warnings = warnings(cluster, action, node, effect.as_ref());
    let steps = steps(action, node, effect.as_ref());
    Some(decision(checked, warnings, effect, steps))
}

/// Puts a decision together. A rejected action has no warnings.
fn decision(
    checked: Result<(), PlanRejection>,
    warnings: Vec<String>,
    effect: Option<Effect>,
    steps: Vec<String>,
) -> Decision {
    let reason = checked.as_ref().err().map(ToString::to_string);
    let warnings = if reason.is_none() { warnings } else { Vec::new() };
    let dry_run = DryRun { allowed: reason.is_none(), reason, warnings, effect, steps };
    Decision { dry_run, checked }
}

/// Returns the effect of `change`, if there is one, without a transfer of leadership.
fn effect_of(view: &ClusterView, change: Option<MemberChange>) -> Effect {
    let MajorityChange { before, after } = match change {
        Some(change) => view.majority_change(change),
        None => MajorityChange { before: view.majority(), after: view.majority() },
    };

    Effect {
        voters_before: before.voters,
        online_before: before.available,
        needed_before: before.needed,
        voters_after: after.voters,
        online_after: after.available,
        needed_after: after.needed,
        moves_leadership: false,
    }
}

/// Returns the effect of `action` on the quorum and on leadership.
fn effect(view: &ClusterView, action: NodeAction, node: &NodeState) -> Effect {
    let change = node.id.and_then(|id| match action {
        NodeAction::Start => Some(MemberChange::Start(id)),
        NodeAction::Stop | NodeAction::Kill | NodeAction::Restart | NodeAction::Replace => {
            Some(MemberChange::Stop(id))
        }
        NodeAction::Promote => Some(MemberChange::Promote(id)),
        NodeAction::Decommission => Some(MemberChange::Remove(id)),
        NodeAction::Transfer => None,
    });

    let mut effect = effect_of(view, change);
    effect.moves_leadership = match action {
        // Without a majority, no other node can take over.
        NodeAction::Stop | NodeAction::Restart | NodeAction::Replace | NodeAction::Decommission => {
            node.is_leader && effect.has_quorum_after()
        }
        NodeAction::Transfer => !node.is_leader,
        NodeAction::Start | NodeAction::Kill | NodeAction::Promote => false,
    };
    effect
}

/// Rejects an action that is unsafe, or does not apply to the node.
fn check(
    cluster: &ClusterState,
    action: NodeAction,
    node: &NodeState,
    effect: Option<&Effect>,
) -> Result<(), PlanRejection> {
    let name = &node.name;
    let reject = |reason: String| Err(PlanRejection::Unsafe { reason, effect: effect.cloned() });

    if action == NodeAction::Decommission {
        if !cluster.formed {
            return reject("the cluster does not exist yet; nothing can be deleted".to_owned());
        }
        if is_last(cluster, node) {
            return reject(format!(
                "{name} is the last node; deleting it would delete the cluster and all its data"
            ));
        }
        // The node never joined, or its decommission was already allowed.
        if node.blank || node.leaving {
            return Ok(());
        }
    }

    if node.leaving && action != NodeAction::Kill {
        return reject(format!("{name} is being deleted"));
    }
    if matches!(
        action,
        NodeAction::Start | NodeAction::Stop | NodeAction::Restart | NodeAction::Kill
    ) {
        return Ok(());
    }

    let doing = format!("{} {name}", action.doing());
    let Some(effect) = effect else {
        return Err(PlanRejection::Unavailable(format!("{UNKNOWN} and {doing} is not safe")));
    };
    if let Some(reason) = why_inapplicable(action, node) {
        return reject(reason);
    }

    // A promotion adds a voter. A replacement or a decommission of a voter takes one away.
    let affects_voters = match action {
        NodeAction::Promote => true,
        NodeAction::Transfer => false,
        _ => node.membership == Membership::Voter,
    };
    if affects_voters && !effect.has_quorum_after() {
        return reject(quorum_summary(&doing, effect));
    }

    // The cluster itself decides on all remaining actions, which needs a quorum.
    if !effect.has_quorum_before() {
        let Effect { voters_before, online_before, needed_before, .. } = effect;
        return reject(format!(
            "the cluster has no quorum: {online_before} of {voters_before} voters are online, but \
             {needed_before} are required"
        ));
    }
    Ok(())
}

/// Returns whether `node` is the only node, or the only one that the launcher runs.
fn is_last(cluster: &ClusterState, node: &NodeState) -> bool {
    if node.managed {
        cluster.nodes.iter().filter(|other| other.managed).count() == 1
    } else {
        cluster.nodes.len() == 1
    }
}

/// Returns why `node` cannot be promoted or become the leader, if that is the `action`.
fn why_inapplicable(action: NodeAction, node: &NodeState) -> Option<String> {
    let name = &node.name;
    let reason = match (action, node.membership) {
        (NodeAction::Promote, Membership::Voter) => format!("{name} is already a voter"),
        (NodeAction::Promote, Membership::None) => {
            format!("{name} has not joined as a learner yet")
        }
        (NodeAction::Transfer, Membership::Standby | Membership::Learner | Membership::None) => {
            format!("{name} is not a voter, so it cannot be the leader; promote it first")
        }
        (NodeAction::Transfer, _) if !node.online => {
            format!("{name} is not responding, so it cannot be the leader")
        }
        _ => return None,
    };
    Some(reason)
}

/// Returns a sentence that compares the voters that remain online with the quorum.
fn quorum_summary(doing: &str, effect: &Effect) -> String {
    let Effect { voters_after, online_after, needed_after, .. } = effect;
    format!(
        "{doing} would leave {online_after} of {voters_after} voters online, but a quorum \
         requires {needed_after}"
    )
}

/// Returns what an operator should know before confirming an action.
fn warnings(
    cluster: &ClusterState,
    action: NodeAction,
    node: &NodeState,
    effect: Option<&Effect>,
) -> Vec<String> {
    let Some(effect) = effect else {
        let unknown = format!("{UNKNOWN} and the effect on the quorum cannot be determined");
        return if node.blank { Vec::new() } else { vec![unknown] };
    };

    let mut warnings = quorum_warnings(action, node, effect);
    let name = &node.name;
    match action {
        NodeAction::Replace => warnings
            .push(format!("{name}'s data directory will be deleted and rebuilt from the leader")),
        NodeAction::Kill => {
            if node.is_leader {
                let wait = "writes will wait until a new leader is elected";
                warnings.push(format!("{name} is the leader, so {wait}"));
            }
            if node.wanted {
                warnings.push(format!("the launcher will restart {name} automatically"));
            }
        }
        NodeAction::Transfer if node.is_leader => {
            warnings.push(format!("{name} is already the leader"));
        }
        NodeAction::Transfer if cluster.leader().is_none() => {
            warnings.push("there is no leader; one must be elected first".to_owned());
        }
        NodeAction::Promote if !node.online => {
            warnings.push(format!("{name} is not responding, so it will not be able to vote"));
        }
        _ => {}
    }
    warnings
}

/// Returns the warnings that the quorum is lost after an action, or is one failure from it.
fn quorum_warnings(action: NodeAction, node: &NodeState, effect: &Effect) -> Vec<String> {
    let is_temporary = matches!(action, NodeAction::Restart | NodeAction::Replace);
    let meanwhile = if is_temporary { " while the node is down" } else { "" };
    let takes_down =
        matches!(action, NodeAction::Kill | NodeAction::Stop) || (is_temporary && node.online);

    let mut warnings = Vec::new();
    if !effect.has_quorum_after() {
        let summary = quorum_summary(&format!("{} {}", action.doing(), node.name), effect);
        if takes_down && node.membership == Membership::Voter {
            let fail = if effect.has_quorum_before() { "fail" } else { "keep failing" };
            let consequence = format!("writes and linearizable reads will {fail}{meanwhile}");
            warnings.push(format!("{summary}, so {consequence}"));
        } else if action == NodeAction::Start {
            warnings.push(summary);
        }
    }

    if effect.reduces_redundancy() && effect.leaves_no_margin() {
        warnings.push(format!("one more failure{meanwhile} will stop writes"));
    }
    warnings
}

/// Returns the names of the steps in which the launcher runs an action.
fn steps(action: NodeAction, node: &NodeState, effect: Option<&Effect>) -> Vec<String> {
    let name = &node.name;
    let mut steps = match action {
        NodeAction::Start => vec![format!("start {name}"), format!("wait until {name} is ready")],
        NodeAction::Stop => vec![format!("stop {name}")],
        NodeAction::Restart => vec![
            format!("stop {name}"),
            format!("start {name}"),
            format!("wait until {name} is ready and has caught up"),
        ],
        NodeAction::Kill => vec![format!("kill the process of {name}")],
        NodeAction::Replace => {
            let mut steps = vec![
                format!("stop {name}"),
                format!("delete the data directory of {name}"),
                format!("start {name} with an empty directory"),
                format!("wait until {name} has joined and caught up"),
            ];
            if node.membership != Membership::Learner {
                steps.push(format!("wait until {name} is a voter"));
            }
            steps
        }
        NodeAction::Promote => vec![format!("promote {name} to voter")],
        NodeAction::Transfer => return vec![format!("transfer leadership to {name}")],
        NodeAction::Decommission if !node.managed => {
            vec![format!("remove {name} from the cluster")]
        }
        NodeAction::Decommission => vec![
            format!("remove {name} from the cluster and stop it"),
            format!("delete the directory of {name}"),
        ],
    };

    if effect.is_some_and(|effect| effect.moves_leadership) {
        steps.insert(0, format!("transfer leadership away from {name}"));
    }
    steps
}

/// Returns the nodes that a rolling restart restarts: the leader last.
pub fn rolling_order(cluster: &ClusterState) -> Vec<&NodeState> {
    let mut nodes: Vec<&NodeState> =
        cluster.nodes.iter().filter(|node| node.wanted && !node.leaving).collect();
    nodes.sort_by_key(|node| node.is_leader);
    nodes
}

/// Decides on a rolling restart.
pub fn decide_rolling(cluster: &ClusterState) -> Decision {
    let nodes = rolling_order(cluster);
    let effect = cluster.view.as_ref().map(|view| rolling_effect(view, &nodes));
    let checked = check_rolling(&nodes, effect.as_ref());

    let mut warnings = Vec::new();
    if effect.as_ref().is_some_and(Effect::leaves_no_margin) {
        warnings.push("one more failure during a restart will stop writes".to_owned());
    }

    let mut steps = Vec::new();
    for NodeState { name, is_leader, .. } in nodes {
        steps.push(if *is_leader {
            format!("transfer leadership away from {name}, then restart it")
        } else {
            format!("restart {name}")
        });
    }
    decision(checked, warnings, effect, steps)
}

/// Returns the effect of restarting `nodes`. Only one is down at a time, so this is the effect of
/// the worst single stop.
fn rolling_effect(view: &ClusterView, nodes: &[&NodeState]) -> Effect {
    let stops = nodes.iter().map(|node| effect_of(view, node.id.map(MemberChange::Stop)));
    let worst = stops.min_by_key(|effect| effect.online_after);

    let moves_leadership = nodes.iter().any(|node| node.is_leader);
    Effect { moves_leadership, ..worst.unwrap_or_else(|| effect_of(view, None)) }
}

/// Rejects a rolling restart of `nodes` that is unsafe, or has nothing to restart.
fn check_rolling(nodes: &[&NodeState], effect: Option<&Effect>) -> Result<(), PlanRejection> {
    let reject = |reason: String| Err(PlanRejection::Unsafe { reason, effect: effect.cloned() });
    if nodes.is_empty() {
        return reject("all nodes are stopped, so there is nothing to restart".to_owned());
    }

    let Some(effect) = effect else {
        return Err(PlanRejection::Unavailable(format!(
            "{UNKNOWN} and a rolling restart is not safe"
        )));
    };
    if !effect.has_quorum_after() {
        return reject(quorum_summary("a rolling restart", effect));
    }

    let unready: Vec<&str> =
        nodes.iter().filter(|node| !node.ready).map(|node| node.name.as_str()).collect();
    if !unready.is_empty() {
        return reject(format!(
            "{} is not ready, so a restart would take down a second node; recover or stop that \
             node first",
            unready.join(", ")
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests;
