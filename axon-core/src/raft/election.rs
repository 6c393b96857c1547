//! Raft's timers: a leader sends heartbeats, and a follower that misses them starts an election.
//!
//! openraft fixes its timeouts when it starts, but Axon's follow the round trip
//! (`peers/timing.rs`). So openraft's timers are off, and this module decides when to send a
//! heartbeat, when to campaign and when a vote may be granted. Nothing here affects safety:
//! openraft still decides who gets a vote, and no read relies on a timeout.
//!
//! * **Pre-vote** (Raft thesis, section 9.6): a replica raises its term only after a majority has
//!   said that it has no leader and would vote for the replica. A replica that has granted a
//!   pre-vote lets that candidate go first. Of two simultaneous candidates, the lower id goes
//!   first. Otherwise a third of the elections on a slow network would end in a split vote.
//! * **Leader stickiness** (section 4.2.3): a replica that has just heard from its leader grants no
//!   vote.
//! * **Check quorum** (section 6.2): a leader that no quorum acknowledges appends nothing, and its
//!   heartbeats no longer keep followers from electing another leader. It still sends them, so it
//!   resumes as soon as a quorum answers. A follower that answers but receives no entries does not
//!   count towards the quorum (`followers.rs`), and a leader that has lost its quorum this
//!   way waits longer than the others before it campaigns.
//! * **Lost leaders**: a follower that has found its leader gone (`probe.rs`) starts a pre-vote at
//!   once, and grants those of others.
//! * **Slow disks**: a vote is synced before it counts, which may take seconds. Meanwhile, and for
//!   as long again, its voter neither campaigns nor grants a pre-vote. So an election has the time
//!   to collect the votes of slower disks, too.
//! * A peer that was rolled back gets no vote, and its own does not count (`peers/rollbacks.rs`).
//!   A vote is granted once, so that a copy of a candidate cannot collect it again.

use super::disk_guard::DiskGuard;
use super::engine::apply::Raft;
use super::engine::members::MemberEntry;
use super::engine::role::{RoleMetrics, RoleWatch};
use super::engine::types::{LogId, StoredMembership, TypeConfig, Vote, halted, without_log};
use super::followers::FollowerSample;
use super::peers::contact::PreVote;
use super::peers::message::{PeerReply, PeerRequest};
use super::peers::network::transfer_time;
use super::peers::votes::RequestVote;
use super::peers::{Peers, is_majority};
use super::probe;
use super::reader::{LeaderLocation, RaftReader};
use crate::error::Error;
use crate::runtime;
use crate::types::NodeId;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::raft::{VoteRequest, VoteResponse};
use openraft::rt::WatchReceiver;
use openraft::{Instant, RaftMetrics, ServerState};
use rand::RngExt;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The highest factor by which failed elections lengthen the wait for the next one.
const BACK_OFF_MAX: usize = 4;
/// How long a pre-vote may take on a fast network. It needs no disk.
const PRE_VOTE_DEADLINE: Duration = Duration::from_millis(500);
/// How long a leader that made no progress campaigns later than the others.
const STALL_REMEMBERED: Duration = Duration::from_secs(30);
/// The longest wait for a pre-vote after the leader was found gone, on a fast network.
const FAILOVER_SPREAD: Duration = Duration::from_millis(20);

/// Makes the Raft core start an election at once. Fails if the core has stopped.
async fn start_election(core: &Raft) -> Result<(), Error> {
    // The pre-vote is this module's job, not openraft's.
    let with_pre_vote = false;
    without_log(core.trigger().elect(with_pre_vote)).await.map_err(|fatal| halted(&fatal))
}

/// Runs the timers until the Raft core stops. They restart whenever the vote, the role or the
/// membership changes.
///
/// A replica that starts as the only voter has no leader to wait for, and elects itself at once.
pub(crate) async fn run(raft: Arc<RaftReader>, disk_guard: Arc<DiskGuard>, starts_alone: bool) {
    if starts_alone {
        let peers = &raft.peers;
        // The sender is in `peers`, so this cannot fail.
        let _ = peers.rollbacks().archived_index().wait_for(Option::is_some).await;

        let may_lead = peers.reaches_archive(raft.log.history().last);
        if may_lead && start_election(&raft.core).await.is_err() {
            return;
        }
    }

    let mut role = RoleWatch::new(&raft.core);
    loop {
        let current = role.current().clone();
        let is_leader = current.state == ServerState::Leader;
        let is_only_voter = current.membership_config.voter_ids().eq([current.id]);
        raft.peers.contact().set_leads_alone(is_leader && is_only_voter);

        tokio::select! {
            biased;
            changed = role.changed() => if changed.is_err() { break },
            () = run_timer(&raft, &disk_guard, &current) => {}
        }
    }
    raft.peers.contact().set_leads_alone(false);
}

/// Runs the timer that `role` needs, if any. Never returns.
async fn run_timer(raft: &RaftReader, disk_guard: &DiskGuard, role: &RoleMetrics) {
    let is_voter_in = |membership: &StoredMembership| {
        membership.membership().voter_ids().any(|voter| voter == role.id)
    };

    if role.state == ServerState::Leader {
        let has_peers = role.membership_config.nodes().any(|(id, _)| *id != role.id);
        if has_peers {
            send_heartbeats(raft).await;
        }
    } else {
        // A voter campaigns until its removal is committed: it may be the only replica whose log
        // can commit that removal.
        let membership = &role.membership_config;
        let is_voter = is_voter_in(membership) || is_voter_in(&role.committed_membership_config);
        let vote = Vote::new(role.vote.leader_id.term + 1, role.id);

        tokio::select! {
            biased;
            () = campaign(raft, disk_guard, membership, vote), if is_voter => {}
            () = probe::detect_silence(raft, membership) => {}
        }
    }

    std::future::pending::<()>().await;
}

/// Sends a heartbeat at each interval, and records when a quorum last acknowledged this leader.
async fn send_heartbeats(raft: &RaftReader) {
    // A quorum has just voted for this leader, or has acknowledged the last membership.
    raft.peers.contact().record(runtime::now());

    while without_log(raft.core.trigger().heartbeat()).await.is_ok() {
        tokio::time::sleep(raft.config.heartbeat_interval).await;

        let metrics = raft.metrics();
        update_followers(raft, &metrics);
        record_quorum_contact(raft, &metrics);
    }
}

/// Records when this leader sent the last heartbeat that a quorum has acknowledged, provided that
/// it can still commit entries.
fn record_quorum_contact(raft: &RaftReader, metrics: &RaftMetrics<TypeConfig>) {
    let peers = &raft.peers;
    let configs = metrics.membership_config.membership().get_joint_config();
    let can_commit = is_majority(configs, |id| !raft.followers.is_stalled(id));
    let Some(sent) = metrics.last_quorum_acked else { return };

    // Once pings report the quorum as lost, this leader rejects writes even if its entries are
    // acknowledged. So it must not keep its followers from electing another one.
    if peers.quorum().lost {
        return;
    }

    if can_commit {
        let now = runtime::now();
        peers.contact().record(now.checked_sub(sent.elapsed()).unwrap_or(now));
    } else if sent.elapsed() < peers.timing().leader_stickiness() && !peers.is_acknowledged() {
        // Heartbeats arrive but entries do not, so this leader is not merely cut off. It would fail
        // in the same way again, so `wait_for_election_timeout` lets the others go first.
        peers.contact().record_stall();
    }
}

/// Samples the progress of each follower, from which stalled and lagging ones are detected.
fn update_followers(raft: &RaftReader, metrics: &RaftMetrics<TypeConfig>) {
    let peers = &raft.peers;
    let mut samples = Vec::new();

    for (id, matched) in metrics.replication.iter().flatten() {
        let id = NodeId(*id);
        if id == peers.myself().id {
            continue;
        }

        let pong = peers.report(id).map(|report| report.pong);
        let transfer = transfer_time(peers.append_bytes(id));

        // A slow disk is no stall, since another leader would not make it faster.
        let progress_timeout =
            peers.timing().election_timeout().end / 2 + transfer + peers.append_time(id);

        samples.push(FollowerSample {
            id,
            matched: matched.map_or(0, |matched| matched.index),
            snapshot_bytes: pong.map_or(0, |pong| pong.snapshot_bytes),
            progress_timeout,
        });
    }

    let last_index = metrics.last_log_index.unwrap_or(0);
    raft.followers.update(metrics.current_term, last_index, &samples);
}

/// Starts an election with `vote` whenever the leader is silent and a majority agrees.
async fn campaign(
    raft: &RaftReader,
    disk_guard: &DiskGuard,
    membership: &StoredMembership,
    vote: Vote,
) {
    let peers = &raft.peers;

    loop {
        wait_for_election_timeout(peers).await;

        let asking_since = runtime::now();

        // A replica whose disk is stalled could not even store its own vote.
        if disk_guard.is_stalled() || raft.log.has_fresh_vote() {
            continue;
        }
        let may_lead = peers.reaches_archive(raft.log.history().last);
        if !may_lead || !wins_pre_vote(raft, membership, vote).await {
            continue;
        }

        // During the pre-vote, a leader may have appeared, or a candidate that goes first.
        let goes_first = |other: PreVote| {
            other.granted_at >= asking_since && other.candidate < peers.myself().id
        };
        let has_rival = peers.contact().pre_vote().is_some_and(goes_first);
        if peers.has_leader() || has_rival || raft.log.has_fresh_vote() {
            continue;
        }

        peers.contact().record_election(vote.leader_id.term);
        if start_election(&raft.core).await.is_err() {
            return;
        }
    }
}

/// Waits until the leader has been silent for a random election timeout, or is gone.
///
/// The timeout has two parts: the leader stickiness, in which nobody would grant a vote, and a
/// random rest. If the leader is silent already, this waits only for the rest.
async fn wait_for_election_timeout(peers: &Peers) {
    let timing = peers.timing();
    let contact = peers.contact();
    let begun = runtime::now();
    let random_share = runtime::rng().random::<f64>();
    let mut losses = contact.losses();

    // Messages and round trips move the deadline, so it is computed again after each sleep.
    loop {
        let range = timing.election_timeout();
        let stickiness = timing.leader_stickiness();
        let timeout = range.start + range.end.saturating_sub(range.start).mul_f64(random_share);

        // Each election since the last contact has failed, and lengthens the wait.
        let last_contact = contact.last();
        let failed_elections = contact.elections_since(last_contact);
        let back_off = failed_elections.clamp(1, BACK_OFF_MAX) as u32;

        // The timer restarts with each message from the leader, and with each granted pre-vote.
        let sticky_until = last_contact.map(|at| at + stickiness);
        let pre_voted_at = contact.pre_vote().map(|pre_vote| pre_vote.granted_at);
        let started = [sticky_until, pre_voted_at].into_iter().flatten().fold(begun, Ord::max);

        // A leader whose entries did not arrive would probably fail again, so it lets the others go
        // first.
        let handicap = if contact.has_stalled_within(STALL_REMEMBERED) {
            2 * range.end
        } else {
            Duration::ZERO
        };

        // The stickiness is the first part of the timeout, and has passed by `started`.
        let mut due = started + handicap + back_off * timeout.saturating_sub(stickiness);

        // The other voters may notice the loss a little later, so pre-votes are repeated quickly
        // for a while. The usual timeouts apply again as soon as there is a candidate.
        if let Some(lost_at) = *losses.borrow_and_update() {
            let has_candidate = failed_elections > 0 || pre_voted_at >= Some(lost_at);
            if !has_candidate && lost_at.elapsed() < stickiness {
                let spread = FAILOVER_SPREAD + 2 * timing.round_trip();
                due = begun.max(lost_at) + handicap + spread.mul_f64(random_share);
            }
        }

        if runtime::now() >= due {
            return;
        }
        let _ = tokio::time::timeout_at(due, losses.changed()).await;
    }
}

/// Asks the other voters whether they would grant `vote`, and returns whether a majority would.
async fn wins_pre_vote(raft: &RaftReader, membership: &StoredMembership, vote: Vote) -> bool {
    let peers = &raft.peers;
    let membership = membership.membership();
    let last_log_id = raft.core.data_metrics().borrow_watched().last_log;
    let request = &PeerRequest::PreVote(RequestVote::new(vote, last_log_id));

    // Returns `id` if that voter grants the pre-vote.
    let ask = async |id: NodeId| {
        let address = peers.address_of(&MemberEntry::find(membership, id)?);
        let Ok(PeerReply::Vote(reply)) = peers.ask(id, &address, request, PRE_VOTE_DEADLINE).await
        else {
            return None;
        };
        let response = VoteResponse::from(reply);
        let counts = response.vote_granted && has_kept_its_log(peers, id, response.last_log_id);
        counts.then_some(id)
    };

    // A leader that was just lost is not asked. Its silence would keep this replica from asking
    // again, after a voter that had not noticed the loss yet has refused.
    let lost_leader = match raft.leader_location() {
        Some(LeaderLocation::At(id, _)) if peers.has_just_lost_leader() => Some(id),
        _ => None,
    };

    let mut granted = BTreeSet::from([peers.myself().id]);
    let is_asked = |id: &NodeId| !granted.contains(id) && Some(*id) != lost_leader;
    let others = membership.voter_ids().map(NodeId).filter(is_asked);
    let mut answers: FuturesUnordered<_> = others.map(ask).collect();
    while !is_majority(membership.get_joint_config(), |id| granted.contains(&id)) {
        let Some(answer) = answers.next().await else { return false };
        if let Some(voter) = answer {
            granted.insert(voter);
        }
    }
    true
}

/// Reports whether the log of `id`, which ends at `last`, has lost no entry that it once reported.
fn has_kept_its_log(peers: &Peers, id: NodeId, last: Option<LogId>) -> bool {
    let rollbacks = peers.rollbacks();
    !rollbacks.is_rolled_back(id)
        && last.map_or(0, |last| last.index) >= rollbacks.durable_index(id)
}

/// Answers whether this replica would vote for a candidate. Changes neither its term nor its vote.
pub(crate) fn pre_vote(
    raft: &RaftReader,
    request: &VoteRequest<TypeConfig>,
) -> VoteResponse<TypeConfig> {
    let last_log_id = raft.core.data_metrics().borrow_watched().last_log;
    let candidate = NodeId(request.vote.leader_id.voted_for);

    let is_up_to_date =
        request.last_log_id >= last_log_id && raft.peers.reaches_archive(request.last_log_id);
    let granted = !raft.peers.has_leader()
        && !raft.log.has_fresh_vote()
        && is_up_to_date
        && has_kept_its_log(&raft.peers, candidate, request.last_log_id)
        && raft.fatal().is_none();
    if granted {
        raft.peers.contact().record_pre_vote(candidate);
    }
    VoteResponse::new(request.vote, last_log_id, granted)
}

/// Answers a candidate's request for a vote.
pub(crate) async fn vote(
    raft: &RaftReader,
    mut request: VoteRequest<TypeConfig>,
) -> Result<VoteResponse<TypeConfig>, Error> {
    let candidate = NodeId(request.vote.leader_id.voted_for);
    if raft.peers.rollbacks().is_rolled_back(candidate) {
        return Err(Error::not_ready("the candidate was rolled back"));
    }
    if !raft.peers.contact().record_vote_request(Some(request.vote)) {
        return Err(Error::not_ready("the vote was requested before"));
    }

    if !raft.peers.has_leader() {
        if request.leadership_transfer_from.is_none() {
            raft.peers.contact().record_election(request.vote.leader_id.term);
        }

        // openraft's own stickiness is longer than any of ours. It yields only to a transfer from
        // the leader that this replica follows, so the request is presented as one.
        let followed = raft.core.with_raft_state(|state| *state.vote_ref());
        let followed = without_log(followed).await.map_err(|fatal| halted(&fatal))?;
        request.leadership_transfer_from = Some(followed);
    }

    without_log(raft.core.vote(request))
        .await
        .map_err(|error| error.fatal().map_or(Error::ShutDown, halted))
}
