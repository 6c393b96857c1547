//! Hands over the vote of a replica that is shutting down. `membership/roles.rs` has the leader's
//! side.
//!
//! * Every member that is running hears of the shutdown. So any later leader can give the vote to a
//!   replacement at once, and other replicas that are stopping don't wait for this one.
//! * The replica waits for as long as somebody may take its vote, through outages and slow syncs.
//!   It doesn't wait if the whole cluster is stopping, since then no standby stays.
//! * A standby waits for the leader's answer too, because the leader may be promoting it.

use super::announce::ask_leader;
use super::membership::SETTLED_AFTER;
use crate::config::Promotion;
use crate::error::Error;
use crate::raft::engine::members::MemberEntry;
use crate::raft::peers::is_majority;
use crate::raft::peers::message::{PeerReply, PeerRequest};
use crate::raft::replica::Replica;
use crate::raft::ticker::TICK;
use futures_util::future::join_all;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// How long after the start of a shutdown the replica gives up. That leaves time for the rest of it
/// within the 30 s that Kubernetes allows by default.
const HANDOVER_DEADLINE: Duration = Duration::from_secs(20);
/// How long a member may take to confirm that it has heard of the shutdown, on a fast network.
const NOTICE_DEADLINE: Duration = Duration::from_secs(1);
/// How long the leader may take to adopt the members' number of voters, on a fast network.
const ADOPTION_TIME: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Waits until a replica whose shutdown has `begun` has no vote, or nobody can take it.
pub(crate) async fn run(replica: &Replica, begun: Instant) -> Result<(), Error> {
    if replica.fault().is_some() {
        return Ok(());
    }

    let request = PeerRequest::Release(replica.id());
    let mut others = replica.members();
    others.retain(|entry| entry.id != replica.id());
    join_all(others.iter().map(|entry| notify(replica, entry, &request))).await;

    let asking = async {
        while !matches!(
            ask_leader(replica, &request, &[]).await,
            PeerReply::Done | PeerReply::Removed
        ) {
            sleep(RETRY_INTERVAL).await;
        }
    };
    let giving_up = async {
        loop {
            match outlook(replica, begun) {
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
    if has_failed && replica.is_voter() { Err(Error::VoteKept) } else { Ok(()) }
}

/// Tells a member of the shutdown, unless it is known to be down.
async fn notify(replica: &Replica, entry: &MemberEntry, request: &PeerRequest) {
    let peers = replica.peers();
    let address = peers.address_of(entry.id, &entry.member);

    // It may have joined since the last round of pings.
    if peers.report(entry.id).is_none() {
        peers.ping(entry.id, address.clone(), TICK).await;
    }
    if peers.is_alive(entry.id) {
        let _ = peers.ask(entry.id, &address, request, NOTICE_DEADLINE).await;
    }
}

/// Whether the vote of this replica can be moved, if it has one.
#[derive(PartialEq, Eq)]
enum Outlook {
    Possible,
    /// No member stays that could take it.
    NoSuccessor,
    /// A member could take it, but this replica has been without a quorum for long.
    CutOff,
}

fn outlook(replica: &Replica, begun: Instant) -> Outlook {
    let peers = replica.peers();

    // A vote that an operator has assigned stays where it is.
    let own_entry = replica.member(replica.id());
    if own_entry.is_some_and(|own| own.member.promotion == Promotion::Manual) {
        return Outlook::NoSuccessor;
    }

    // During a change, this replica does not know yet who will have a vote.
    let is_changing = replica.configs().len() > 1;

    // A scale-down may follow the deploy of a lower number before the leader has adopted it.
    let is_early = begun.elapsed() < replica.deadline(ADOPTION_TIME);
    let count = replica.voter_count();
    let exceeds_own = replica.configured_voters().is_some_and(|configured| count > configured);
    let has_surplus = count > replica.voters_wanted() || (is_early && exceeds_own);

    // A member that has just joined may have yet to answer its first ping.
    let stays = |id| match peers.report(id) {
        Some(report) => !report.pong.is_stopping,
        None => peers.is_newcomer(id),
    };
    let any_member_will_do = is_changing || has_surplus;
    let mut successors = replica.members();
    successors.retain(|entry| stays(entry.id) && (entry.is_standby() || any_member_will_do));

    // A member that has been silent only briefly may be restarting, or be cut off.
    let may_be_running = |id| match peers.report(id) {
        Some(report) => report.received.elapsed() < SETTLED_AFTER,
        None => id == replica.id() || peers.is_newcomer(id),
    };

    if !successors.is_empty() && !is_majority(&replica.configs(), may_be_running) {
        Outlook::CutOff
    } else if successors.iter().any(|entry| may_be_running(entry.id)) {
        Outlook::Possible
    } else {
        Outlook::NoSuccessor
    }
}
