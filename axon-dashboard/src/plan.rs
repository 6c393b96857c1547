//! Decides whether an action is allowed, by its effect on the quorum. Pure: a dry run and the action use the same
//! function.
//!
//! * Starting, stopping, restarting and killing are always allowed, with a warning when the quorum is lost.
//! * A rolling restart, a replacement, a decommission and a promotion are rejected when too few voters would be online.
//! * When no node responds, the voters are unknown, and so is the effect.
//!
//! The effect comes from the view of `axon-core`, as in the leader's own guard. The cluster decides
//! last: its leader may reject a removal or a promotion.

use crate::wire::{DryRun, Effect, Node, State};
use axon_core::NodeId;
use axon_core::status::{Change, ClusterView, MajorityChange, Membership};
use serde::Deserialize;

/// Why an action is rejected.
#[derive(Debug, thiserror::Error)]
pub enum Rejection {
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
pub enum Action {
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

impl Action {
    const fn words(self) -> (&'static str, &'static str) {
        match self {
            Self::Start => ("start", "starting"),
            Self::Stop => ("stop", "stopping"),
            Self::Restart => ("restart", "restarting"),
            Self::Kill => ("kill", "killing"),
            Self::Promote => ("promote", "promoting"),
            Self::Transfer => ("transfer", "transferring leadership to"),
            Self::Replace => ("replace", "replacing"),
            Self::Decommission => ("decommission", "decommissioning"),
        }
    }

    pub const fn as_str(self) -> &'static str {
        self.words().0
    }

    /// Returns the verb for messages such as "restarting node2 leaves 1 of 3 voters".
    pub const fn doing(self) -> &'static str {
        self.words().1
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

/// What an action would do, and its error if it is rejected.
pub type Decision = (DryRun, Result<(), Rejection>);

impl DryRun {
    /// Whether leadership is transferred first.
    pub fn moves_leadership(&self) -> bool {
        self.effect.as_ref().is_some_and(|effect| effect.moves_leadership)
    }

    /// Whether the action itself takes away the quorum.
    pub fn loses_quorum(&self) -> bool {
        self.effect.as_ref().is_some_and(|effect| {
            effect.online_after < effect.needed_after && effect.online_after < effect.online_before
        })
    }
}

impl ClusterState {
    /// Takes what matters from `nodes`. `formed`: the cluster exists. `blank` reports whether the
    /// launcher has no data of a node.
    pub fn of(
        nodes: &[Node],
        view: Option<ClusterView>,
        formed: bool,
        blank: impl Fn(&str) -> bool,
    ) -> Self {
        let leader = view.as_ref().and_then(|view| view.health().leader);

        let state = |node: &Node| NodeState {
            name: node.id.clone(),
            id: if node.is(Membership::None) { None } else { node.node_id.map(NodeId) },
            managed: node.managed,
            membership: [Membership::Voter, Membership::Learner]
                .into_iter()
                .find(|membership| node.is(*membership))
                .unwrap_or(Membership::None),
            online: node.role.is_some(),
            ready: node.ready,
            is_leader: leader.is_some() && node.node_id.map(NodeId) == leader,
            wanted: node.managed && node.desired_running,
            leaving: node.state == State::Decommissioning,
            blank: node.managed && node.pid.is_none() && blank(&node.id),
        };
        Self { view, formed, nodes: nodes.iter().map(state).collect() }
    }

    pub fn node(&self, name: &str) -> Option<&NodeState> {
        self.nodes.iter().find(|node| node.name == name)
    }

    /// Returns the leader, if known.
    pub fn leader(&self) -> Option<&NodeState> {
        self.nodes.iter().find(|node| node.is_leader)
    }
}

const UNKNOWN: &str = "no node responds, so the voters are unknown";

/// Decides on an action; `None` when there is no such node.
pub fn decide(cluster: &ClusterState, action: Action, name: &str) -> Option<Decision> {
    let node = cluster.node(name)?;
    let effect = cluster.view.as_ref().map(|view| effect(view, action, node));
    let checked = check(cluster, action, node, effect.as_ref());
    let warnings = warnings(cluster, action, node, effect.as_ref());
    let moves = effect.as_ref().is_some_and(|effect| effect.moves_leadership);
    Some(decision(checked, warnings, effect, steps(action, node, moves)))
}

fn decision(
    checked: Result<(), Rejection>,
    warnings: Vec<String>,
    effect: Option<Effect>,
    steps: Vec<String>,
) -> Decision {
    let reason = checked.as_ref().err().map(ToString::to_string);
    let warnings = if reason.is_none() { warnings } else { Vec::new() };
    (DryRun { allowed: reason.is_none(), reason, warnings, effect, steps }, checked)
}

/// Returns the effect of `change`, if there is one, without a transfer of leadership.
fn effect_of(view: &ClusterView, change: Option<Change>) -> Effect {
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

fn effect(view: &ClusterView, action: Action, node: &NodeState) -> Effect {
    let change = node.id.and_then(|id| match action {
        Action::Start => Some(Change::Start(id)),
        Action::Stop | Action::Kill | Action::Restart | Action::Replace => Some(Change::Stop(id)),
        Action::Promote => Some(Change::Promote(id)),
        Action::Decommission => Some(Change::Remove(id)),
        Action::Transfer => None,
    });

    let mut effect = effect_of(view, change);
    effect.moves_leadership = match action {
        // Without a majority, no other node can take over.
        Action::Stop | Action::Restart | Action::Replace | Action::Decommission => {
            node.is_leader && effect.online_after >= effect.needed_after && effect.online_after > 0
        }
        Action::Transfer => !node.is_leader,
        Action::Start | Action::Kill | Action::Promote => false,
    };
    effect
}

/// Rejects an action that is unsafe, or does not apply to the node.
fn check(
    cluster: &ClusterState,
    action: Action,
    node: &NodeState,
    effect: Option<&Effect>,
) -> Result<(), Rejection> {
    let name = &node.name;
    let reject = |reason: String| Err(Rejection::Unsafe { reason, effect: effect.cloned() });
    if action == Action::Decommission {
        let own = cluster.nodes.iter().filter(|other| other.managed || !node.managed).count();
        if !cluster.formed {
            return reject("the cluster does not exist yet; nothing can be deleted".to_owned());
        }
        if own == 1 {
            return reject(format!(
                "{name} is the last node; deleting it would delete the cluster and all its data"
            ));
        }
        // It never joined.
        if node.blank || node.leaving {
            return Ok(());
        }
    }
    if node.leaving && action != Action::Kill {
        return reject(format!("{name} is being deleted"));
    }
    if matches!(action, Action::Start | Action::Stop | Action::Restart | Action::Kill) {
        return Ok(());
    }
    let doing = format!("{} {name}", action.doing());
    let Some(effect) = effect else {
        return Err(Rejection::Unavailable(format!("{UNKNOWN}: {doing} is not safe")));
    };
    let Effect { voters_before, online_before, needed_before, .. } = *effect;
    let loses = effect.online_after < effect.needed_after;
    let counts = node.membership == Membership::Voter || action == Action::Promote;
    reject(match (action, node.membership) {
        (Action::Promote, Membership::Voter) => format!("{name} is already a voter"),
        (Action::Promote, Membership::None) => {
            format!("{name} has not joined as a learner yet")
        }
        (Action::Transfer, Membership::Learner | Membership::None) => {
            format!("{name} is not a voter, so it cannot be the leader; promote it first")
        }
        (Action::Transfer, _) if !node.online => {
            format!("{name} is not responding, so it cannot be the leader")
        }
        _ if loses && counts && action != Action::Transfer => quorum_summary(&doing, effect),
        // The cluster decides on these, which needs a majority.
        _ if online_before < needed_before => format!(
            "the cluster has no quorum: {online_before} of {voters_before} voters online, {needed_before} are needed"
        ),
        _ => return Ok(()),
    })
}

/// `stopping node2 leaves 1 of 3 voters, 2 are needed`.
fn quorum_summary(doing: &str, effect: &Effect) -> String {
    let Effect { voters_after, online_after, needed_after, .. } = effect;
    let are = if *needed_after == 1 { "is" } else { "are" };
    format!("{doing} leaves {online_after} of {voters_after} voters, {needed_after} {are} needed")
}

fn warnings(
    cluster: &ClusterState,
    action: Action,
    node: &NodeState,
    effect: Option<&Effect>,
) -> Vec<String> {
    let name = &node.name;
    let Some(effect) = effect else {
        let unknown = format!("{UNKNOWN}: the effect on the quorum cannot be determined");
        return if node.blank { Vec::new() } else { vec![unknown] };
    };
    let loses = effect.online_after < effect.needed_after;
    let already = if effect.online_before < effect.needed_before { " already" } else { "" };
    let shrinks = effect.online_after < effect.online_before
        || effect.needed_after > effect.needed_before
        || effect.voters_after < effect.voters_before;
    let is_tight = shrinks && effect.online_after == effect.needed_after;
    let returns = matches!(action, Action::Restart | Action::Replace);
    let for_now = if returns { " while it is down" } else { "" };
    let quorum_summary = quorum_summary(&format!("{} {name}", action.doing()), effect);
    let (kills, transfers) = (action == Action::Kill, action == Action::Transfer);
    let stops = matches!(action, Action::Kill | Action::Stop) || returns && node.online;
    let stops = stops && node.membership == Membership::Voter;

    let mut warnings = Vec::new();
    let mut warn = |applies: bool, text: String| warnings.extend(applies.then_some(text));
    let lost =
        format!("the quorum is lost{already}{for_now}, so writes and linearizable reads fail");
    warn(stops && loses, format!("{quorum_summary}: {lost}"));
    warn(action == Action::Start && loses, quorum_summary);
    warn(is_tight, format!("another failure{for_now} stops writes"));
    let deletes = action == Action::Replace;
    warn(
        deletes,
        format!("the data directory of {name} is deleted; the node is rebuilt from the leader"),
    );
    let wait = "writes wait until a new leader is elected";
    warn(kills && node.is_leader, format!("{name} is the leader: {wait}"));
    warn(transfers && node.is_leader, format!("{name} is already the leader"));
    let unresponsive = action == Action::Promote && !node.online;
    warn(unresponsive, format!("{name} is not responding: it counts as a voter but cannot vote"));
    warn(kills && node.wanted, format!("the launcher restarts {name} automatically"));
    let leaderless = transfers && cluster.leader().is_none();
    warn(leaderless, "there is no leader; one must be elected first".to_owned());
    warnings
}

fn steps(action: Action, node: &NodeState, moves: bool) -> Vec<String> {
    let name = &node.name;
    let first = moves.then(|| format!("transfer leadership away from {name}"));
    let rest = match action {
        Action::Start => vec![format!("start {name}"), format!("wait until {name} is ready")],
        Action::Stop => vec![format!("stop {name}")],
        Action::Restart => vec![
            format!("stop {name}"),
            format!("start {name}"),
            format!("wait until {name} is ready and has caught up"),
        ],
        Action::Kill => vec![format!("kill the process of {name}")],
        Action::Replace => {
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
        Action::Promote => vec![format!("promote {name} to voter")],
        Action::Transfer => return vec![format!("transfer leadership to {name}")],
        Action::Decommission if !node.managed => vec![format!("remove {name} from the cluster")],
        Action::Decommission => vec![
            format!("remove {name} from the cluster and stop it"),
            format!("delete the directory of {name}"),
        ],
    };
    first.into_iter().chain(rest).collect()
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
    let effect = cluster.view.as_ref().map(|view| {
        // One at a time is down, so the effect is that of the one which is missed most.
        let each = nodes.iter().map(|node| effect_of(view, node.id.map(Change::Stop)));
        let worst = each.min_by_key(|effect| effect.online_after);

        let moves_leadership = nodes.iter().any(|node| node.is_leader);
        Effect { moves_leadership, ..worst.unwrap_or_else(|| effect_of(view, None)) }
    });
    let absent: Vec<&str> =
        nodes.iter().filter(|node| !node.ready).map(|node| node.name.as_str()).collect();
    let reject = |reason: String| Err(Rejection::Unsafe { reason, effect: effect.clone() });
    let checked = match &effect {
        _ if nodes.is_empty() => {
            reject("no node is set to run, so there is nothing to restart".to_owned())
        }
        None => Err(Rejection::Unavailable(format!("{UNKNOWN}: a rolling restart is not safe"))),
        Some(effect) if effect.online_after < effect.needed_after => {
            reject(quorum_summary("restarting one at a time", effect))
        }
        Some(_) if !absent.is_empty() => reject(format!(
            "{} is not ready, so a restart would take down a second node; recover or stop that node first",
            absent.join(", ")
        )),
        Some(_) => Ok(()),
    };
    let is_tight = effect.as_ref().is_some_and(|e| e.online_after == e.needed_after);
    let warning = is_tight.then(|| "another failure while one is down stops writes".to_owned());
    let steps = nodes
        .iter()
        .map(|node| {
            if node.is_leader {
                format!("transfer leadership away from {}, then restart it", node.name)
            } else {
                format!("restart {}", node.name)
            }
        })
        .collect();
    decision(checked, warning.into_iter().collect(), effect, steps)
}

#[cfg(test)]
mod tests;
