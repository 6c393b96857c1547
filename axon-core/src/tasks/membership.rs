//! Membership changes: join, promotion, replacement, removal, and leadership transfer.
//!
//! On each replica, one task handles membership changes one at a time. Only the leader's decides; the others
//! answer who the leader is. Another task *announces* the replica's name and addresses until the membership
//! agrees, and asks for promotion once the replica has caught up.
//!
//! * An id is added to the membership only while its nonce is known, that is, once. An id that was removed or
//!   replaced never comes back.
//! * A joining node becomes a learner only after it has announced itself with its id, which it does when its
//!   identity is on disk. So there are no learners that do not exist.
//! * A member that does not answer may be restarting, so its name stays reserved. A joining node gets the
//!   name only at the same peer address, where the directory was emptied, or if an operator allows it
//!   ([`Config::replace`](crate::config::Config::replace)).
//! * Such a joining node replaces the old member in one change: a learner when it is added, a voter when it
//!   is promoted. A member that answers is never replaced, and a member that has not been pinged yet does not
//!   count as dead.
//! * Of two running processes with one id, the one that is not at the address in the membership halts.
//! * A removal that would leave fewer reachable voters than a quorum is rejected. So is a change that would make the
//!   quorum depend on a full disk: that replica has paused replication, and would never learn that it is needed.
//!
//! Adding or removing one voter takes one log entry (Raft thesis, section 4.1). A replacement goes
//! through a joint configuration.
//!
//! A leader may die, or give up, between any two steps. Each change is ordered so that it leaves one of these
//! states, which the next leader handles ([`MembershipRepair`]):
//!
//! | state | what happens |
//! |---|---|
//! | an allocated id that no node announces | nothing: its nonce is deleted when a thousand later ones exist |
//! | a learner without a nonce, since its promotion had started | it asks for its promotion again |
//! | a learner without a nonce, since its removal had started | it stays: the client got no confirmation, and repeats the removal. An intended learner looks the same |
//! | a joint configuration | the leader completes it to the new voters; members that are no longer voters are removed |
//! | a joint configuration whose new voters do not include the leader | leadership moves to one of them, which completes the change |
//! | a leader with a wrong address in the membership, or none | the membership is corrected first: nobody is sent to an old address |
//!
//! A nonce is deleted before the change that it could undo, never after it. So no removed member can join
//! again with its old nonce, and no voter counts as a joining node.

use super::leadership::wants_to_lead;
use crate::config::Promotion;
use crate::error::{Error, ErrorOutcome};
use crate::machine::commands::{AllocateNode, LoggedCommand, Outcome, SettleNode};
use crate::raft::engine::types::ChangeMembers;
use crate::raft::peers::message::{Announcement, JoinRequest, Reply, Request};
use crate::raft::replica::change::change_membership;
use crate::raft::replica::{MembershipChange, Replica};
use crate::raft::ticker::TICK;
use crate::runtime;
use crate::status::{Change, Majority};
use crate::types::{Member, NodeId};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;

/// The timeout of a membership change.
const CHANGE_DEADLINE: Duration = Duration::from_secs(10);
/// The interval at which a member asks whether it still is one. A leader stops sending to a removed replica,
/// which would otherwise keep its last known leader and membership.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(2);
/// The timeout of a repair on a fast network, after which it starts again.
const REPAIR_DEADLINE: Duration = Duration::from_secs(2);
/// How long a name is reserved for a joining node with a new id, until it announces itself.
const NAME_RESERVED: Duration = Duration::from_secs(5);
/// How long a leader waits for members that have not answered yet before it decides that they are dead;
/// longer than a ping takes.
const ANSWERED_WITHIN: Duration = Duration::from_millis(1_500);
/// The pause between two checks.
const ANSWERED_INTERVAL: Duration = Duration::from_millis(50);

/// Handles membership changes, one at a time, until the replica stops. `member` is this replica's intended
/// entry in the membership.
pub(crate) async fn serve(
    replica: Arc<Replica>,
    mut queue: mpsc::Receiver<MembershipChange>,
    member: Member,
) {
    let mut repair =
        MembershipRepair { member, repaired_term: None, recent_joins: BTreeMap::new() };
    let mut ticks = replica.ticks();
    loop {
        tokio::select! {
            biased;
            change = queue.recv() => {
                let Some(MembershipChange { request, why, reply }) = change else { return };
                let decision = decide(&replica, &mut repair, request, why);
                // A change that times out may be half done: the repair completes it.
                let answer = tokio::time::timeout(CHANGE_DEADLINE, decision).await;
                let late = || Reply::Unavailable("the membership change timed out".into());
                let _ = reply.send(answer.unwrap_or_else(|_| late()));
            }
            () = ticks.next() => {
                if let Err(error) = repair.run(&replica).await {
                    tracing::debug!("this leader is not ready to change the membership: {error}");
                }
            }
        }
    }
}

async fn decide(
    replica: &Replica,
    repair: &mut MembershipRepair,
    request: Request,
    why: Option<String>,
) -> Reply {
    if !replica.is_leader() {
        return replica.not_leader();
    }
    // Leadership may move without a repair: the next leader does it.
    if !matches!(request, Request::Transfer(_))
        && let Err(error) = repair.run(replica).await
    {
        return unavailable(format!("this leader was just elected, or is partitioned: {error}"));
    }
    let decided = match request {
        Request::Join(join) => admit(replica, repair, join, false).await,
        Request::Replace(join) => admit(replica, repair, join, true).await,
        Request::Announce(announcement) => handle_announcement(replica, announcement).await,
        Request::Promote(id) => promote(replica, id).await,
        Request::Remove(id) => remove(replica, id).await,
        Request::FinishUpgrade => finish_upgrade(replica).await,
        Request::Transfer(to) => {
            let why = why.unwrap_or_else(|| "requested by an operator".into());
            transfer(replica, to, &why).await
        }
        _ => Err(Reply::Unsupported("this is not a membership change".into())),
    };
    decided.unwrap_or_else(|refusal| refusal)
}

type Decided = Result<Reply, Reply>;

fn rejected(reason: impl Into<String>) -> Reply {
    Reply::Refused { reason: reason.into() }
}

fn unavailable(error: impl std::fmt::Display) -> Reply {
    Reply::Unavailable(format!("{error}"))
}

/// Completes what previous leaders left unfinished, before each membership change and regularly.
struct MembershipRepair {
    /// The intended entry of this replica in the membership.
    member: Member,
    /// The term in which the repair was completed.
    repaired_term: Option<u64>,
    /// The latest joining nodes, by name: their addresses, and when they got an id.
    recent_joins: BTreeMap<String, (String, Instant)>,
}

impl MembershipRepair {
    /// Repairs the membership if this replica is the leader.
    async fn run(&mut self, replica: &Replica) -> Result<(), Error> {
        let metrics = replica.metrics();
        if !replica.is_leader() {
            self.repaired_term = None;
            return Ok(());
        }
        if self.repaired_term == Some(metrics.current_term) && self.next_repair(replica).is_none() {
            return Ok(());
        }
        let quorum = replica.peers().quorum();
        if quorum.lost {
            let (alive, needed, voters) = (quorum.alive, quorum.needed, quorum.voters);
            let outcome = ErrorOutcome::NotApplied;
            return Err(Error::NoQuorum { alive, needed, voters, outcome });
        }
        let waited = replica.deadline(REPAIR_DEADLINE);
        let late = Error::Timeout { waited, outcome: ErrorOutcome::Unknown };
        tokio::time::timeout(waited, self.repair_membership(replica)).await.unwrap_or(Err(late))?;
        self.repaired_term = Some(metrics.current_term);
        Ok(())
    }

    async fn repair_membership(&self, replica: &Replica) -> Result<(), Error> {
        // From here on, this replica has applied everything that its predecessors have done.
        replica.bootstrap(replica.deadline(REPAIR_DEADLINE)).await?;
        while let Some(change) = self.next_repair(replica) {
            let leaves = |voters: &BTreeSet<u64>| !voters.contains(&replica.id().0);
            let done = match change {
                ChangeMembers::ReplaceAllVoters(voters) if leaves(&voters) => {
                    transfer(replica, None, "leader is leaving the cluster").await.map(drop)
                }
                change => {
                    tracing::info!("repairing the membership: {change:?}");
                    change_membership(replica, change).await
                }
            };
            if done.is_err() || !replica.is_leader() {
                return Err(Error::NoLeader { outcome: ErrorOutcome::Unknown });
            }
        }
        Ok(())
    }

    /// Returns the next change that the membership needs.
    fn next_repair(&self, replica: &Replica) -> Option<ChangeMembers> {
        if let [_, target] = replica.configs().as_slice() {
            return Some(ChangeMembers::ReplaceAllVoters(target.clone()));
        }
        let id = replica.id();
        let outdated = replica.member(id).filter(|(known, _)| *known != self.member);
        outdated.map(|_| ChangeMembers::SetNodes(BTreeMap::from([(id.0, self.member.clone())])))
    }
}

/// Allocates an id for a joining node. With `replaces`, it may take the name of a member at another address
/// that does not answer.
async fn admit(
    replica: &Replica,
    repair: &mut MembershipRepair,
    join: JoinRequest,
    replaces: bool,
) -> Decided {
    let JoinRequest { nonce, member } = join;
    // A second voter would decide which of the clusters survives.
    replica.check_split_brain().map_err(unavailable)?;
    let version = replica.reader().cluster_version();
    if member.cluster_version < version {
        return Err(rejected(format!(
            "{} supports cluster version {}, this cluster uses {version}: start a newer Axon",
            member.name, member.cluster_version
        )));
    }
    let members = replica.members();
    let namesakes = members.iter().filter(|(id, known, _)| {
        known.name == member.name && !replica.reader().joined_with(*id, nonce)
    });
    let ids: Vec<NodeId> = namesakes.clone().map(|(id, ..)| *id).collect();
    if let Some(id) = alive_of(replica, &ids, 1).await.first() {
        return Err(rejected(format!(
            "{} (id {id}) is a member and is running at {}: choose another name, or stop that \
             node first",
            member.name,
            replica.peers().address(*id).unwrap_or_default()
        )));
    }
    repair.recent_joins.retain(|_, (_, at)| at.elapsed() < NAME_RESERVED);
    if !replaces {
        let elsewhere = |address: &String| *address != member.peer_address;
        let mut silent = namesakes.filter(|(_, known, _)| elsewhere(&known.peer_address));
        if let Some((id, known, _)) = silent.next() {
            return Err(rejected(format!(
                "{} (id {id}) is a member at {} and may come back: choose another name; or, if that \
                 node is gone for good, remove it or start this one with --replace",
                known.name, known.peer_address
            )));
        }
        if repair.recent_joins.get(&member.name).is_some_and(|(address, _)| elsewhere(address)) {
            return Err(unavailable(format!("another node is joining as {}", member.name)));
        }
    }
    repair.recent_joins.insert(member.name.clone(), (member.peer_address.clone(), runtime::now()));
    let command = LoggedCommand::repeatable(AllocateNode { nonce, member });
    match replica.propose(&command, CHANGE_DEADLINE).await.map_err(unavailable)? {
        Outcome::NodeAllocated(id) => {
            Ok(Reply::Joined { cluster_id: replica.peers().myself().cluster_id, id })
        }
        Outcome::Refused(reason) => Err(Reply::Unavailable(reason)),
        other => Err(unavailable(format!("unexpected outcome: {other:?}"))),
    }
}

/// Handles the announcement of a replica: a joining node becomes a learner, a moved member gets its new
/// address, and a removed one is notified.
async fn handle_announcement(replica: &Replica, announcement: Announcement) -> Decided {
    let Announcement { id, nonce, member } = announcement;
    let change = match replica.member(id) {
        Some((known, _)) if known == member => return Ok(Reply::Done),
        Some((known, _))
            if replica.is_duplicate(id, &known, &member).await.map_err(unavailable)? =>
        {
            return Err(Reply::Duplicate(known.peer_address));
        }
        Some(_) => ChangeMembers::SetNodes(BTreeMap::from([(id.0, member)])),
        None if replica.reader().joined_with(id, nonce) => {
            let members = replica.members().into_iter();
            let namesakes = members.filter(|(_, known, voter)| !voter && known.name == member.name);
            let namesakes: Vec<NodeId> = namesakes.map(|(id, ..)| id).collect();
            let alive = alive_of(replica, &namesakes, namesakes.len()).await;
            let mut replaced = BTreeSet::new();
            for other in namesakes.into_iter().filter(|other| !alive.contains(other)) {
                delete_nonce(replica, other).await?;
                replaced.insert(other.0);
            }
            tracing::info!(?replaced, "adding {} (id {id}) as a learner", member.name);
            ChangeMembers::Batch(vec![
                ChangeMembers::AddNodes(BTreeMap::from([(id.0, member)])),
                ChangeMembers::RemoveNodes(replaced),
            ])
        }
        // The membership here may be older than a quorum's: make sure before reporting a removal.
        None => {
            let index = replica.linearize(CHANGE_DEADLINE).await.map_err(unavailable)?;
            replica.wait_until_applied(index).await;
            let gone = replica.member(id).is_none() && !replica.reader().joined_with(id, nonce);
            return if gone {
                Err(Reply::Removed)
            } else {
                Err(unavailable("the membership has changed: retry"))
            };
        }
    };
    change_membership(replica, change).await.map(|()| Reply::Done)
}

/// Promotes a learner that has caught up to voter, and removes dead members with the same name.
async fn promote(replica: &Replica, id: NodeId) -> Decided {
    let (member, voter) =
        replica.member(id).ok_or_else(|| rejected(format!("no member has the id {id}")))?;
    if voter {
        return Ok(Reply::Done);
    }
    check_promotable(replica, id, &member)?;
    let members = replica.members();
    let namesakes: Vec<NodeId> = members
        .iter()
        .filter(|(other, known, _)| *other != id && known.name == member.name)
        .map(|(other, ..)| *other)
        .collect();
    if let Some(other) = alive_of(replica, &namesakes, 1).await.first() {
        return Err(rejected(format!(
            "{} (id {other}) has the same name and is running: remove one of the two first",
            member.name
        )));
    }
    // Also for the replaced members, or they could join again with their old nonces.
    for known in namesakes.iter().chain([&id]) {
        delete_nonce(replica, *known).await?;
    }
    let voters = members
        .iter()
        .filter(|(other, _, votes)| *other == id || (*votes && !namesakes.contains(other)));
    let voters: BTreeSet<u64> = voters.map(|(voter, ..)| voter.0).collect();
    let learners = members.iter().filter(|(other, _, votes)| !votes && namesakes.contains(other));
    let learners: BTreeSet<u64> = learners.map(|(learner, ..)| learner.0).collect();
    tracing::info!("promoting {} (id {id}) to voter; new voters: {voters:?}", member.name);
    let change = ChangeMembers::Batch(vec![
        ChangeMembers::RemoveNodes(learners),
        ChangeMembers::ReplaceAllVoters(voters),
    ]);
    change_membership(replica, change).await.map(|()| Reply::Done)
}

/// Rejects the promotion of a learner that must not vote, is unreachable, or has no space. Its lag was checked before
/// the request was queued.
fn check_promotable(replica: &Replica, id: NodeId, member: &Member) -> Result<(), Reply> {
    let name = &member.name;
    let Some(report) = replica.peers().report(id) else {
        return Err(unavailable(format!("{name} has not been reachable yet")));
    };
    if report.pong.promotion == Promotion::Never {
        return Err(rejected(format!(
            "{name} is a read replica and never votes: restart it without that setting first"
        )));
    }
    if !report.is_alive() {
        return Err(unavailable(format!("{name} is unreachable")));
    }
    if report.pong.disk.is_low() {
        return Err(rejected(format!("{name} is low on disk space: free some first")));
    }
    Ok(())
}

/// Raises the cluster version. It is queued with the changes of membership, so that nobody joins meanwhile.
async fn finish_upgrade(replica: &Replica) -> Decided {
    let ids: Vec<NodeId> = replica.members().into_iter().map(|(id, ..)| id).collect();
    let alive = alive_of(replica, &ids, ids.len()).await;
    let status = replica.upgrade_status();
    if !status.obstacles.is_empty() {
        return Err(rejected(status.obstacles.join("; ")));
    }
    if status.target > status.current && alive.len() < ids.len() {
        return Err(unavailable("a member does not respond"));
    }
    replica.upgrade_to(status.target, CHANGE_DEADLINE).await.map_err(unavailable)?;
    Ok(Reply::Done)
}

/// Deletes a joining node's nonce, if there is one: from now on its id belongs to a member or to nobody.
async fn delete_nonce(replica: &Replica, id: NodeId) -> Result<(), Reply> {
    if !replica.reader().is_joining(id) {
        return Ok(());
    }
    let command = LoggedCommand::repeatable(SettleNode { id });
    replica.propose(&command, CHANGE_DEADLINE).await.map(drop).map_err(unavailable)
}

/// Removes a member. If it is the leader, leadership moves first.
async fn remove(replica: &Replica, id: NodeId) -> Decided {
    let Some((member, voter)) = replica.member(id) else {
        // A node with a certificate has its id before it is a member.
        return delete_nonce(replica, id).await.map(|()| Reply::Done);
    };
    let rest = replica.members().into_iter().filter(|(other, _, voter)| *voter && *other != id);
    let rest: BTreeSet<u64> = rest.map(|(other, ..)| other.0).collect();
    if voter {
        check_quorum_without(replica, id, &member.name, &rest).await?;
        if id == replica.id() {
            let Reply::Leader(leader) = transfer(replica, None, "leader is being removed").await?
            else {
                return Err(unavailable("leadership transfer failed"));
            };
            tracing::info!("transferred leadership to {leader} before removing this replica");
            // The new leader handles the removal.
            return Err(replica.not_leader());
        }
    }
    // Before the change, or a learner that was never promoted would announce itself as a joining node and be
    // added again.
    delete_nonce(replica, id).await?;
    let change = if voter {
        ChangeMembers::ReplaceAllVoters(rest)
    } else {
        ChangeMembers::RemoveNodes(BTreeSet::from([id.0]))
    };
    change_membership(replica, change).await?;
    tracing::info!("{} (id {id}) was removed", member.name);
    Ok(Reply::Done)
}

/// Rejects a removal after which the voters `rest` could not commit writes.
async fn check_quorum_without(
    replica: &Replica,
    removed: NodeId,
    name: &str,
    rest: &BTreeSet<u64>,
) -> Result<(), Reply> {
    let rest: Vec<NodeId> = rest.iter().copied().map(NodeId).collect();
    let answered = alive_of(replica, &rest, rest.len()).await;

    let mut view = replica.view();
    for silent in rest.iter().filter(|id| !answered.contains(id)) {
        view = view.after(Change::Stop(*silent));
    }

    let Majority { voters, available: alive, needed } =
        view.majority_change(Change::Remove(removed)).after;
    if alive >= needed {
        return Ok(());
    }

    let state =
        if alive < answered.len() { "are reachable and can write" } else { "are reachable" };
    let reason = match voters {
        0 => format!("{name} is the only voter"),
        _ => format!("without {name}, {alive} of {voters} voters {state}, and {needed} are needed"),
    };
    Err(Reply::WouldLoseQuorum { reason, alive, needed, voters })
}

/// Returns those of `ids` that answer now, or returns early with `enough` of them. It pings each one, since
/// an answer of a second ago is not current enough for a decision. It waits for members that have never
/// answered: they have just joined or moved, or this replica has just started.
async fn alive_of(replica: &Replica, ids: &[NodeId], enough: usize) -> Vec<NodeId> {
    let began = runtime::now();
    let peers = replica.peers();
    let answers = |id: &NodeId| *id == replica.id() || peers.has_answered_since(*id, began);
    loop {
        let silent = ids.iter().copied().filter(|id| !answers(id));
        let mut asked: FuturesUnordered<_> = silent.map(|id| peers.ping_member(id)).collect();
        loop {
            let alive: Vec<NodeId> = ids.iter().copied().filter(answers).collect();
            if alive.len() >= enough || began.elapsed() >= replica.deadline(ANSWERED_WITHIN) {
                return alive;
            }
            if asked.next().await.is_none() {
                break;
            }
        }
        if ids.iter().all(|id| answers(id) || peers.report(*id).is_some()) {
            return ids.iter().copied().filter(answers).collect();
        }
        tokio::time::sleep(ANSWERED_INTERVAL).await;
    }
}

/// Transfers leadership to `to`, or to the reachable voter with the shortest lag, and records `why`.
async fn transfer(replica: &Replica, to: Option<NodeId>, why: &str) -> Decided {
    if to == Some(replica.id()) {
        return Ok(Reply::Leader(replica.id()));
    }
    // During a membership change, the new voters.
    let voters = replica.configs().pop().unwrap_or_default();
    let others = voters.iter().copied().map(NodeId).filter(|id| *id != replica.id());

    let view = replica.view();
    let (willing, reluctant): (Vec<NodeId>, Vec<NodeId>) = others
        .filter(|id| to.is_none_or(|to| to == *id))
        .partition(|id| wants_to_lead(replica, *id) && view.is_working(*id));

    let mut candidates = alive_of(replica, &willing, 1).await;
    if candidates.is_empty() {
        candidates = alive_of(replica, &reluctant, 1).await;
    }
    let target = candidates.into_iter().max_by_key(|id| replica.matched_index(*id));
    let target = target.ok_or_else(|| match to {
        Some(to) => rejected(format!("{to} is not a reachable voter")),
        None if voters.len() < 2 => rejected("there is no other voter"),
        None => {
            let alive = voters.iter().filter(|id| replica.peers().is_alive(NodeId(**id))).count();
            let (voters, needed) = (voters.len(), voters.len() / 2 + 1);
            rejected(format!(
                "no other voter can take over: {alive} of {voters} voters are reachable, {needed} \
                 are needed"
            ))
        }
    })?;
    replica.transfer_leadership_to(target, why).await.map(Reply::Leader).map_err(unavailable)
}

/// Why this replica must stop.
pub(crate) enum Departure {
    Removed,
    /// Another process with the same id runs at this address.
    Duplicate(String),
}

/// Announces this replica until the membership agrees, and asks for promotion if `promotes`. Returns why the
/// replica must stop.
pub(crate) async fn announce(
    replica: Arc<Replica>,
    nonce: u128,
    member: Member,
    promotes: bool,
    join_addresses: Vec<String>,
) -> Departure {
    let id = replica.id();
    let announcement = Announcement { id, nonce, member };
    let mut confirmed_at = runtime::now();
    let mut ticks = replica.ticks();
    loop {
        ticks.after(TICK).await;
        let request = match replica.member(id) {
            Some((known, _)) if known != announcement.member => {
                Request::Announce(announcement.clone())
            }
            Some(_) if replica.is_leader() && !replica.peers().quorum().lost => continue,
            // A removed replica gets no votes and no message, so it asks whether it still is a member: now and
            // then, and as soon as its leader is silent.
            Some((_, voter))
                if replica.peers().has_leader() && confirmed_at.elapsed() < CONFIRM_INTERVAL =>
            {
                if voter || !promotes {
                    continue;
                }
                Request::Promote(id)
            }
            _ => Request::Announce(announcement.clone()),
        };
        // A leader without a quorum may have been replaced and removed. Then nobody tells it of the new term.
        let reply = if replica.peers().quorum().lost {
            ask_peers(&replica, &request, &join_addresses).await
        } else {
            ask_leader(&replica, &request, &join_addresses).await
        };
        match reply {
            Reply::Removed => return Departure::Removed,
            Reply::Duplicate(other) => return Departure::Duplicate(other),
            Reply::Done => confirmed_at = runtime::now(),
            _ => {}
        }
    }
}

/// Sends a request to the leader, which may be this replica.
pub(crate) async fn ask_leader(
    replica: &Replica,
    request: &Request,
    join_addresses: &[String],
) -> Reply {
    if replica.is_leader() {
        return replica.submit_change(request.clone()).await;
    }
    ask_peers(replica, request, join_addresses).await
}

/// Sends a request to another replica that is the leader. To find it, it tries the known leader, the members, the
/// replicas known by gossip, and `join_addresses`.
async fn ask_peers(replica: &Replica, request: &Request, join_addresses: &[String]) -> Reply {
    let leader = replica.leader().map(|(id, member)| (id, member.peer_address));
    let members = replica.members().into_iter().map(|(id, member, _)| (id, member.peer_address));
    let mut named: Vec<_> = leader.into_iter().chain(members).collect();
    // A dial to a machine that is gone takes until its deadline.
    named.sort_by_key(|(id, _)| !replica.peers().is_alive(*id));
    let named = named.into_iter().chain(replica.join_requests().alive_members());
    let named = named.map(|(id, address)| (Some(id), address));
    let mut targets: Vec<(Option<NodeId>, String)> =
        named.chain(join_addresses.iter().map(|address| (None, address.clone()))).collect();
    let mut known = BTreeSet::new();
    targets.retain(|(id, address)| {
        *id != Some(replica.id()) && !address.is_empty() && known.insert(address.clone())
    });
    let mut last = Reply::Unavailable("no member is reachable".into());
    for (id, address) in targets {
        match replica.ask(id, &address, request).await {
            Some(Reply::NotLeader(Some((leader, address))))
                if Some(leader) != id && leader != replica.id() =>
            {
                match replica.ask(Some(leader), &address, request).await {
                    Some(Reply::NotLeader(_)) | None => {}
                    Some(reply) => return reply,
                }
            }
            Some(Reply::NotLeader(_)) | None => {}
            Some(unavailable @ Reply::Unavailable(_)) => last = unavailable,
            Some(reply) => return reply,
        }
    }
    last
}
