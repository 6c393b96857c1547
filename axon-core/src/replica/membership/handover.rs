//! Hands over the vote of a replica that is shutting down. `roles.rs` has the leader's side.
//!
//! * Every member that is running hears of the shutdown. So any later leader can give the vote to a
//!   replacement at once, and other replicas that are stopping don't wait for this one.
//! * The replica waits for as long as somebody may take its vote, through outages and slow syncs.
//!   It doesn't wait if the whole cluster is stopping, since then no standby stays.
//! * A standby waits for the leader's answer too, because the leader may be promoting it.

use super::leader_finder::LeaderFinder;
use crate::config::Promotion;
use crate::deadlines::{ADOPTION_TIME, HANDOVER_DEADLINE, SETTLED_AFTER};
use crate::error::Error;
use crate::raft::engine::members::MemberEntry;
use crate::raft::peers::is_majority;
use crate::raft::peers::message::{PeerReply, PeerRequest};
use crate::replica::context::ReplicaContext;
use crate::replica::health;
use crate::types::NodeId;
use futures_util::future::join_all;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// How long a member may take to confirm that it has heard of the shutdown, on a fast network.
const NOTICE_DEADLINE: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Waits until a replica whose shutdown has `begun` has no vote, or nobody can take it.
pub(crate) async fn run(
    context: &ReplicaContext,
    finder: &LeaderFinder,
    begun: Instant,
) -> Result<(), Error> {
    if health::fault(context).is_some() {
        return Ok(());
    }

    let request = PeerRequest::Release(context.raft.id());
    let mut others = context.raft.members();
    others.retain(|entry| entry.id != context.raft.id());
    join_all(others.iter().map(|entry| notify(context, entry, &request))).await;

    let asking = async {
        while !matches!(
            finder.ask_leader(&request, &[]).await,
            PeerReply::Done | PeerReply::Removed
        ) {
            sleep(RETRY_INTERVAL).await;
        }
    };
    let giving_up = async {
        loop {
            match evidence(context, begun).outlook() {
                Outlook::Possible => sleep(RETRY_INTERVAL).await,
                outlook => return outlook,
            }
        }
    };

    let has_failed = tokio::select! {
        biased;
        outlook = giving_up => outlook == Outlook::CutOff,
        () = asking => false,
        () = sleep_until(begun + HANDOVER_DEADLINE) => true,
    };
    if has_failed && context.raft.is_voter() { Err(Error::VoteKept) } else { Ok(()) }
}

/// Tells a member of the shutdown, unless it is down.
async fn notify(context: &ReplicaContext, entry: &MemberEntry, request: &PeerRequest) {
    let peers = &context.peers;

    // Since its last report, the member may have started again, and could now take the vote.
    let stays = peers.alive_report(entry.id).is_some_and(|report| !report.pong.is_stopping);
    if !stays {
        peers.ping_member(entry).await;
    }

    if peers.is_alive(entry.id) {
        let address = peers.address_of(entry);
        let _ = peers.ask(entry.id, &address, request, NOTICE_DEADLINE).await;
    }
}

/// Whether the vote of this replica can be moved, if it has one.
#[derive(Debug, PartialEq, Eq)]
enum Outlook {
    Possible,
    /// No member stays that could take it.
    NoSuccessor,
    /// A member could take it, but this replica has been without a quorum for long.
    CutOff,
}

/// What the [`Outlook`] depends on.
struct Evidence {
    /// Whether an operator has assigned the vote of this replica.
    is_manual: bool,
    /// Whether the cluster can do with fewer voters.
    has_surplus: bool,
    configs: Vec<BTreeSet<u64>>,
    members: Vec<MemberState>,
}

struct MemberState {
    id: NodeId,
    is_standby: bool,
    /// Whether it is another member, and is not known to be shutting down.
    stays: bool,
    may_be_running: bool,
}

fn evidence(context: &ReplicaContext, begun: Instant) -> Evidence {
    let ReplicaContext { raft, peers, config, .. } = context;

    // A scale-down may follow the deploy of a lower number before the leader has adopted it.
    let is_early = begun.elapsed() < peers.deadline(ADOPTION_TIME);
    let count = raft.voter_count();
    let exceeds_own = config.voters.is_some_and(|configured| count > configured);

    let mut members = Vec::new();
    for entry in raft.members() {
        let id = entry.id;
        let (stays, may_be_running) = match peers.report(id) {
            // A member that has been silent only briefly may be restarting, or be cut off.
            Some(report) => (!report.pong.is_stopping, report.received.elapsed() < SETTLED_AFTER),
            // A member that has just joined may have yet to answer its first ping.
            None => (peers.is_newcomer(id), id == raft.id() || peers.is_newcomer(id)),
        };
        members.push(MemberState { id, is_standby: entry.is_standby(), stays, may_be_running });
    }

    let own_entry = raft.member(raft.id());
    Evidence {
        is_manual: own_entry.is_some_and(|own| own.member.promotion == Promotion::Manual),
        has_surplus: count > raft.voters_wanted() || (is_early && exceeds_own),
        configs: raft.configs(),
        members,
    }
}

impl Evidence {
    fn outlook(&self) -> Outlook {
        if self.is_manual {
            return Outlook::NoSuccessor;
        }

        // During a change, this replica does not know yet who will have a vote.
        let any_member_will_do = self.configs.len() > 1 || self.has_surplus;
        let can_succeed =
            |member: &&MemberState| member.stays && (member.is_standby || any_member_will_do);
        let successors: Vec<_> = self.members.iter().filter(can_succeed).collect();

        let may_be_running =
            |id| self.members.iter().any(|member| member.id == id && member.may_be_running);
        if !successors.is_empty() && !is_majority(&self.configs, may_be_running) {
            Outlook::CutOff
        } else if successors.iter().any(|member| member.may_be_running) {
            Outlook::Possible
        } else {
            Outlook::NoSuccessor
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Outlook::{CutOff, NoSuccessor, Possible};
    use super::*;

    /// Each letter is a member that is `r`unning, `s`topping, or long `g`one. The first three vote.
    fn members(letters: &str) -> Evidence {
        let member = |(id, letter)| MemberState {
            id: NodeId(id),
            is_standby: id > 3,
            stays: letter != 's',
            may_be_running: letter != 'g',
        };
        Evidence {
            is_manual: false,
            has_surplus: false,
            configs: vec![BTreeSet::from([1, 2, 3])],
            members: (1..).zip(letters.chars()).map(member).collect(),
        }
    }

    #[test]
    fn a_stopping_voter_waits_while_somebody_may_take_its_vote() {
        let joint = vec![BTreeSet::from([1, 2, 3]), BTreeSet::from([2, 3])];

        for (case, evidence, expected) in [
            ("a standby runs", members("srrr"), Possible),
            ("there is no standby", members("srr"), NoSuccessor),
            ("the standby is gone", members("srrg"), NoSuccessor),
            ("the whole cluster stops", members("ssss"), NoSuccessor),
            ("there has long been no quorum", members("sggr"), CutOff),
            ("no quorum, and no standby", members("sgg"), NoSuccessor),
            ("a voter too many", Evidence { has_surplus: true, ..members("srr") }, Possible),
            ("a change of voters", Evidence { configs: joint, ..members("srr") }, Possible),
            ("an assigned vote", Evidence { is_manual: true, ..members("srrr") }, NoSuccessor),
        ] {
            assert_eq!(evidence.outlook(), expected, "{case}");
        }
    }
}
