//! The timers of Raft: a leader sends heartbeats, and a follower that misses them starts an election.
//!
//! openraft fixes its timeouts when it starts, and these follow the round trip (`peers/timing.rs`). So its own timers
//! are off, and this module decides when to send a heartbeat, when to campaign and when a vote may be granted.
//! Nothing here affects safety: openraft still decides who gets a vote, and no read relies on a timeout.
//!
//! * **Pre-vote** (Raft thesis, section 9.6): a replica raises its term only after a majority has said that it has no
//!   leader and would vote for it. One that has granted a pre-vote lets that candidate go first; of two at the same
//!   time, the lower id does. Otherwise a third of the votes would split on a slow network.
//! * **Leader stickiness** (section 4.2.3): a replica that has just heard from its leader grants no vote.
//! * **Check quorum** (section 6.2): a leader that no quorum acknowledges appends nothing, and its heartbeats no longer
//!   keep followers from electing another one. It continues to send them, so it resumes as soon as a quorum answers.
//!   A follower that answers but gets no entries is no part of a quorum (`health/followers.rs`).
//! * A peer that was rolled back gets no vote, and its own does not count (`peers/rollbacks.rs`).

use super::engine::apply::Raft;
use super::engine::role::RoleWatch;
use super::engine::types::{LogId, StoredMembership, TypeConfig, Vote, without_log};
use super::health::followers::Sample;
use super::leader::{LeaderClient, halted};
use super::peers::message::{Reply, Request};
use super::peers::network::{VOTE_DEADLINE, transfer_time};
use super::peers::votes::RequestVote;
use super::peers::{Peers, is_majority};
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

/// The most by which failed elections multiply the wait for the next one. Votes may be slow, since they are synced.
const BACK_OFF_MAX: usize = 4;
/// How long a leader that made no progress campaigns later than the others.
const STALL_REMEMBERED: Duration = Duration::from_secs(30);

/// Reports whether `id` is the only voter. Once it returns, the Raft core has published its metrics.
pub(crate) async fn is_only_voter(raft: &Raft, id: NodeId) -> Result<bool, Error> {
    let asking = raft.with_raft_state(move |state| {
        state.membership_state.effective().membership().voter_ids().eq([id.0])
    });
    without_log(asking).await.map_err(|fatal| halted(&fatal))
}

/// Runs the timers until the Raft core stops. They restart when the vote, the role or the membership changes.
///
/// A replica that starts as the only voter has no leader to wait for.
pub(crate) async fn run(
    leader_client: Arc<LeaderClient>,
    heartbeat_interval: Duration,
    starts_alone: bool,
) {
    if starts_alone && without_log(leader_client.raft.trigger().elect(false)).await.is_err() {
        return;
    }

    let mut role = RoleWatch::new(&leader_client.raft);
    loop {
        let now = role.current().clone();
        let is_voter = |stored: &StoredMembership| {
            stored.membership().voter_ids().any(|voter| voter == now.id)
        };
        let is_leader = now.state == ServerState::Leader;
        let is_alone = now.membership_config.voter_ids().eq([now.id]);
        leader_client.peers.contact().set_leads_alone(is_leader && is_alone);

        let timer = async {
            if is_leader {
                if now.membership_config.nodes().any(|(id, _)| *id != now.id) {
                    send_heartbeats(&leader_client, heartbeat_interval).await;
                }
            } else if is_voter(&now.membership_config) || is_voter(&now.committed_membership_config)
            {
                // A voter whose removal is not committed may be the only one with the log to commit it.
                let vote = Vote::new(now.vote.leader_id.term + 1, now.id);
                campaign(&leader_client, &now.membership_config, vote).await;
            }
            std::future::pending::<()>().await;
        };

        tokio::select! {
            biased;
            changed = role.changed() => if changed.is_err() { break },
            () = timer => {}
        }
    }
    leader_client.peers.contact().set_leads_alone(false);
}

async fn send_heartbeats(leader_client: &LeaderClient, interval: Duration) {
    let raft = &leader_client.raft;
    let contact = leader_client.peers.contact();

    // A quorum has just voted for it, or has acknowledged the last membership.
    contact.record(runtime::now());

    while without_log(raft.trigger().heartbeat()).await.is_ok() {
        tokio::time::sleep(interval).await;

        let metrics = raft.metrics().borrow_watched().clone();
        update_followers(leader_client, &metrics);

        let configs = metrics.membership_config.membership().get_joint_config();
        let can_commit = is_majority(configs, |id| !leader_client.followers.is_stalled(id));
        let Some(sent) = metrics.last_quorum_acked else { continue };

        // It rejects writes, even if its entries are acknowledged. So it must not hold its
        // followers.
        if leader_client.peers.quorum().lost {
            continue;
        }

        if can_commit {
            let now = runtime::now();
            contact.record(now.checked_sub(sent.elapsed()).unwrap_or(now));
        } else if sent.elapsed() < leader_client.peers.timing().leader_stickiness()
            && !leader_client.peers.is_acknowledged()
        {
            // Its heartbeats arrive, so it is not merely cut off.
            contact.record_stall();
        }
    }
}

fn update_followers(leader_client: &LeaderClient, metrics: &RaftMetrics<TypeConfig>) {
    let peers = &leader_client.peers;
    let mut samples = Vec::new();

    for (id, matched) in metrics.replication.iter().flatten() {
        let id = NodeId(*id);
        if id == peers.myself().id {
            continue;
        }

        // Another leader would not make the follower's disk any faster. An append waits for the
        // running sync, and then for its own.
        let pong = peers.report(id).map(|report| report.pong);
        let sync = Duration::from_micros(pong.as_ref().map_or(0, |pong| pong.sync_p99_micros));
        let transfer = transfer_time(peers.append_bytes(id));

        samples.push(Sample {
            id,
            matched: matched.map_or(0, |matched| matched.index),
            snapshot_bytes: pong.map_or(0, |pong| pong.snapshot_bytes),
            step_time: peers.timing().election_timeout().end / 2 + transfer + 2 * sync,
        });
    }

    let last_index = metrics.last_log_index.unwrap_or(0);
    leader_client.followers.update(metrics.current_term, last_index, &samples);
}

/// Starts an election with `vote` whenever the leader is silent and a majority agrees.
async fn campaign(leader_client: &LeaderClient, membership: &StoredMembership, vote: Vote) {
    let contact = leader_client.peers.contact();
    loop {
        election_timeout(leader_client).await;
        let asking_since = runtime::now();
        let is_ahead = |(other, at)| at >= asking_since && other < leader_client.peers.myself().id;
        if !leader_client.admission.is_stalled()
            && wins_pre_vote(leader_client, membership, vote).await
            && !leader_client.peers.has_leader()
            && !contact.pre_vote().is_some_and(is_ahead)
        {
            contact.record_election(vote.leader_id.term);
            if without_log(leader_client.raft.trigger().elect(false)).await.is_err() {
                return;
            }
        }
    }
}

/// Waits until the leader has been silent for a random election timeout. If it is silent already, waits only for the
/// part of the timeout after its stickiness.
async fn election_timeout(leader_client: &LeaderClient) {
    let (timing, contact) = (leader_client.peers.timing(), leader_client.peers.contact());
    let (begun, share) = (runtime::now(), runtime::rng().random::<f64>());
    loop {
        let (range, sticky) = (timing.election_timeout(), timing.leader_stickiness());
        let timeout = range.start + range.end.saturating_sub(range.start).mul_f64(share);
        let last = contact.last();
        let back_off = contact.elections_since(last).clamp(1, BACK_OFF_MAX) as u32;
        let restarts = [last.map(|last| last + sticky), contact.pre_vote().map(|(_, at)| at)];
        let silent_from = restarts.into_iter().flatten().fold(begun, Ord::max);

        // A leader whose entries did not arrive would probably fail again, so it lets the others go
        // first.
        let handicap = if contact.has_stalled_within(STALL_REMEMBERED) {
            2 * range.end
        } else {
            Duration::ZERO
        };

        let due = silent_from + handicap + back_off * timeout.saturating_sub(sticky);
        if runtime::now() >= due {
            return;
        }
        tokio::time::sleep_until(due).await;
    }
}

/// Asks the other voters whether they would grant `vote`, and returns whether a majority would.
async fn wins_pre_vote(
    leader_client: &LeaderClient,
    membership: &StoredMembership,
    vote: Vote,
) -> bool {
    let (peers, membership) = (&leader_client.peers, membership.membership());
    let last_log_id = leader_client.raft.data_metrics().borrow_watched().last_log;
    let request = &Request::PreVote(RequestVote::new(vote, last_log_id));
    let ask = async |id: NodeId| {
        let address = peers.address_of(id, membership.get_node(&id.0)?);
        let Ok(Reply::Vote(reply)) = peers.ask(id, &address, request, VOTE_DEADLINE).await else {
            return None;
        };
        let response = VoteResponse::from(reply);
        (response.vote_granted && has_kept_its_log(peers, id, response.last_log_id)).then_some(id)
    };
    let mut granted = BTreeSet::from([peers.myself().id]);
    let others = membership.voter_ids().map(NodeId).filter(|id| !granted.contains(id));
    let mut answers: FuturesUnordered<_> = others.map(ask).collect();
    while !is_majority(membership.get_joint_config(), |id| granted.contains(&id)) {
        let Some(answer) = answers.next().await else { return false };
        granted.extend(answer);
    }
    true
}

/// Reports whether the log of `id`, which ends at `last`, has all that this replica has seen in it.
fn has_kept_its_log(peers: &Peers, id: NodeId, last: Option<LogId>) -> bool {
    let rollbacks = peers.rollbacks();
    !rollbacks.is_rolled_back(id)
        && last.map_or(0, |last| last.index) >= rollbacks.durable_index(id)
}

/// Answers whether this replica would vote for a candidate. Its term and its vote stay.
pub(crate) fn pre_vote(
    leader_client: &LeaderClient,
    request: &VoteRequest<TypeConfig>,
) -> VoteResponse<TypeConfig> {
    let last_log_id = leader_client.raft.data_metrics().borrow_watched().last_log;
    let candidate = NodeId(request.vote.leader_id.voted_for);

    let granted = !leader_client.peers.has_leader()
        && request.last_log_id >= last_log_id
        && has_kept_its_log(&leader_client.peers, candidate, request.last_log_id)
        && leader_client.fatal().is_none();
    if granted {
        leader_client.peers.contact().record_pre_vote(candidate);
    }
    VoteResponse::new(request.vote, last_log_id, granted)
}

/// Answers a candidate.
pub(crate) async fn vote(
    leader_client: &LeaderClient,
    mut request: VoteRequest<TypeConfig>,
) -> Result<VoteResponse<TypeConfig>, Error> {
    let candidate = NodeId(request.vote.leader_id.voted_for);
    if leader_client.peers.rollbacks().is_rolled_back(candidate) {
        return Err(Error::NotReady { reason: "the candidate was rolled back".into() });
    }

    if !leader_client.peers.has_leader() {
        if request.leadership_transfer_from.is_none() {
            leader_client.peers.contact().record_election(request.vote.leader_id.term);
        }

        // openraft's own stickiness is longer than any of ours. It yields only to a transfer from
        // the leader that this replica follows, so the request is presented as one.
        let followed = leader_client.raft.with_raft_state(|state| *state.vote_ref());
        let followed = without_log(followed).await.map_err(|fatal| halted(&fatal))?;
        request.leadership_transfer_from = Some(followed);
    }

    without_log(leader_client.raft.vote(request))
        .await
        .map_err(|error| error.fatal().map_or(Error::ShutDown, halted))
}
