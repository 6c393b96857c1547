//! Verifies the state of a replica against the other members' states.
//!
//! A hash over all rows finds what the checksum of a row cannot: a missing row, a bug in apply, or
//! a bit that has flipped in memory.
//!
//! Every `Config::compare_revisions` revisions, after an election and when a member
//! returns, the leader appends an entry at which every member records the hash of its state. Then
//! it asks each member for that hash. If all answers are equal, it is done. Otherwise a second
//! entry distributes all answers, and each replica draws the same conclusion from them
//! ([`evaluate`]):
//!
//! * A majority of the voters has the same hash: members with another hash are quarantined. A
//!   leader transfers leadership first.
//! * The hashes contradict each other, and none can have a majority: the correct state is unknown.
//!   All halt, and an operator decides (`axon-server recover`).
//! * Too few members answered to decide: nobody halts, and the leader asks again soon.
//!
//! * Nothing here is part of the state: recording a hash changes no row.
//! * Writes pay only for the entries of the comparisons.
//!
//! A wrong row may be served until the next comparison if a write depends on it, and otherwise
//! until a scrub reaches it, which takes at most the interval plus the duration of a scrub.

use crate::error::Error;
use crate::machine::commands::{
    Command, CompareHashes, HashComparison, HashReport, LoggedCommand, RecordHash, RecordedHash,
};
use crate::mvcc::HashRecord;
use crate::raft::engine::members::MemberEntry;
use crate::raft::peers::message::{PeerReply, PeerRequest};
use crate::replica::client::RaftClient;
use crate::replica::context::ReplicaContext;
use crate::runtime;
use crate::status::events::EventKind;
use crate::types::{LogIndex, NodeId, Revision};
use futures_util::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How long the leader keeps asking a member for its hash.
const ANSWER_DEADLINE: Duration = Duration::from_secs(3);
/// The timeout of one such request.
const ASK_DEADLINE: Duration = Duration::from_secs(1);
/// The pause between two such requests.
const ASK_INTERVAL: Duration = Duration::from_millis(100);
/// The pause before the next comparison after an undecided one.
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// How long a replica may take to apply the entry whose hash a peer asks for.
const APPLY_DEADLINE: Duration = Duration::from_millis(500);
/// The timeout of a log entry.
const PROPOSE_DEADLINE: Duration = Duration::from_secs(5);

/// The result of a comparison.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ComparisonResult {
    /// No member that answered differs from a majority, or none differs from another.
    Equal,
    /// Some differ, and a majority may turn out to have the same hash.
    Open,
    /// A majority of voters has the same hash, and these members do not.
    Differ(Vec<NodeId>),
    /// Voters have different hashes, and none can get a majority, whatever the missing answers are.
    Contradiction,
}

/// Evaluates the members' answers. The result depends only on them, so all replicas reach the same
/// one.
pub(super) fn evaluate(reports: &[HashReport]) -> ComparisonResult {
    let voters = reports.iter().filter(|report| report.votes);
    let needed = voters.clone().count() / 2 + 1;
    let silent = voters.clone().filter(|report| report.recorded == RecordedHash::Nothing).count();

    let mut votes_by_hash: BTreeMap<u128, usize> = BTreeMap::new();
    for report in voters {
        if let RecordedHash::Hash(hash) = report.recorded {
            *votes_by_hash.entry(hash).or_default() += 1;
        }
    }

    if let Some((&majority_hash, _)) = votes_by_hash.iter().find(|(_, count)| **count >= needed) {
        let harmless = [RecordedHash::Nothing, RecordedHash::Hash(majority_hash)];
        let differing = reports.iter().filter(|report| !harmless.contains(&report.recorded));
        let differing: Vec<NodeId> = differing.map(|report| report.id).collect();
        if differing.is_empty() {
            return ComparisonResult::Equal;
        }
        return ComparisonResult::Differ(differing);
    }

    // No hash has a majority yet, but the silent voters may complete one.
    let most_votes = votes_by_hash.values().copied().max().unwrap_or(0);
    let can_reach_majority = most_votes + silent >= needed;
    let hashes_differ = votes_by_hash.len() > 1;

    if hashes_differ && !can_reach_majority {
        ComparisonResult::Contradiction
    } else if hashes_differ {
        ComparisonResult::Open
    } else {
        ComparisonResult::Equal
    }
}

/// While this replica is the leader, compares the members' states when that is due; never if
/// `compare_revisions` is 0. Runs until the replica stops.
pub(crate) async fn run(context: Arc<ReplicaContext>, client: Arc<RaftClient>) {
    let interval = context.config.compare_revisions;

    // The entry of the last hash record that needs no comparison any more.
    let mut compared = LogIndex(0);
    let mut retry_at = None;
    // The processes that have run since the last comparison of this leader.
    let mut checked = BTreeSet::new();
    let mut ticks = context.ticks.clone();

    loop {
        ticks.next().await;
        if !context.raft.is_leader() {
            checked.clear();
            continue;
        }
        // `evaluate` knows only one majority. A joint configuration has two, so wait until it ends.
        if context.raft.configs().len() > 1 || context.raft.member_ids().len() < 2 {
            continue;
        }

        // A new leader does not repeat a comparison that its predecessor finished.
        let last_hash_record = context.state.last_hash_record();
        let decided = context.state.compared().borrow().as_ref().map(|decided| decided.index);
        compared = compared.max(decided.unwrap_or_default());

        // Hashes were recorded and not compared yet.
        if let Some(hash_record) =
            last_hash_record.filter(|hash_record| hash_record.index > compared)
        {
            compared = hash_record.index;
            retry_at =
                match compare_recorded(&context, &client, hash_record, retry_at.is_some()).await {
                    RoundOutcome::Finished => None,
                    RoundOutcome::Repeat => Some(runtime::now() + RETRY_AFTER),
                };
            continue;
        }

        // Start a comparison. Once its entry is applied, a later iteration collects the hashes.
        let recorded_revision =
            last_hash_record.map_or(Revision::INITIAL, |hash_record| hash_record.revision);
        let written = context.state.view().revision().0.saturating_sub(recorded_revision.0);
        let running = running_followers(&context);
        checked.retain(|boot| running.contains(boot));

        let is_due = interval > 0 && (written >= interval || checked != running);
        let is_retry_due = retry_at.is_some_and(|at| runtime::now() >= at);
        if !is_due && !is_retry_due {
            continue;
        }

        if let Err(error) = propose(&client, RecordHash).await {
            tracing::debug!("cannot compare state hashes now: {error}");
            tokio::time::sleep(RETRY_AFTER).await;
        } else {
            checked = running;
        }
    }
}

/// Returns the boot numbers of the other members that answer, and have caught up.
fn running_followers(context: &ReplicaContext) -> BTreeSet<u64> {
    let pongs = context.raft.alive_reports().into_iter().map(|report| report.pong);
    pongs.filter(|pong| pong.health.unready.is_none()).map(|pong| pong.boot).collect()
}

async fn propose(client: &RaftClient, command: impl Into<Command>) -> Result<(), Error> {
    client.propose(&LoggedCommand::repeatable(command), PROPOSE_DEADLINE).await.map(drop)
}

/// How a round of a comparison has ended.
enum RoundOutcome {
    Finished,
    /// There is no majority yet, or the result could not be distributed.
    Repeat,
}

/// Collects the hashes that the members have recorded, and distributes them if they differ. A retry
/// does not record again that there is no majority.
async fn compare_recorded(
    context: &ReplicaContext,
    client: &RaftClient,
    hash_record: HashRecord,
    is_retry: bool,
) -> RoundOutcome {
    let index = hash_record.index;
    let members = context.raft.members();
    let reports = members.iter().map(|entry| async move {
        let recorded = recorded_by(context, entry, index).await;
        HashReport { id: entry.id, votes: entry.is_voter, recorded }
    });
    let comparison = HashComparison { index, reports: join_all(reports).await };
    context.counters.state_comparisons.fetch_add(1, Ordering::Relaxed);

    let result = evaluate(&comparison.reports);
    if result == ComparisonResult::Equal {
        return RoundOutcome::Finished;
    }
    context.counters.state_differences.fetch_add(1, Ordering::Relaxed);

    if result == ComparisonResult::Open {
        if !is_retry {
            let text =
                format!("state hashes differ as of entry {index}, and there is no majority yet");
            context.events.record(EventKind::StateDiffers, text);
        }
        return RoundOutcome::Repeat;
    }

    match propose(client, CompareHashes(comparison)).await {
        Ok(()) => RoundOutcome::Finished,
        Err(_) => RoundOutcome::Repeat,
    }
}

/// Returns what a member has recorded at `index`. Waits a while for it to apply that entry.
async fn recorded_by(
    context: &ReplicaContext,
    entry: &MemberEntry,
    index: LogIndex,
) -> RecordedHash {
    let id = entry.id;
    if id == context.raft.id() {
        return own_hash(context, index).await;
    }

    let deadline = runtime::now() + ANSWER_DEADLINE;
    let address = context.peers.address_of(entry);
    while context.peers.is_alive(id) && runtime::now() < deadline {
        let request = PeerRequest::RecordedHash(index);
        match context.peers.ask(id, &address, &request, ASK_DEADLINE).await {
            Ok(PeerReply::RecordedHash(recorded)) if recorded != RecordedHash::Nothing => {
                return recorded;
            }
            _ => tokio::time::sleep(ASK_INTERVAL).await,
        }
    }
    RecordedHash::Nothing
}

/// Returns the hash of the state that this replica recorded when it applied the `RecordHash`
/// command at `index`. Waits a moment for that entry.
pub(crate) async fn own_hash(context: &ReplicaContext, index: LogIndex) -> RecordedHash {
    let mut applied = context.state.applied();
    let caught_up = applied.wait_for(|applied| *applied >= index);
    let _ = tokio::time::timeout(APPLY_DEADLINE, caught_up).await;

    context
        .state
        .hash_record_at(index)
        .map_or(RecordedHash::Nothing, |hash_record| RecordedHash::Hash(hash_record.hash))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SILENT: RecordedHash = RecordedHash::Nothing;
    const A: RecordedHash = RecordedHash::Hash(1);
    const B: RecordedHash = RecordedHash::Hash(2);
    const C: RecordedHash = RecordedHash::Hash(3);

    fn reports(voters: &[RecordedHash], learners: &[RecordedHash]) -> Vec<HashReport> {
        let voters = voters.iter().map(|recorded| (true, *recorded));
        let all = voters.chain(learners.iter().map(|recorded| (false, *recorded)));
        (1..)
            .zip(all)
            .map(|(id, (votes, recorded))| HashReport { id: NodeId(id), votes, recorded })
            .collect()
    }

    fn found(voters: &[RecordedHash]) -> ComparisonResult {
        evaluate(&reports(voters, &[]))
    }

    fn differ(ids: &[u64]) -> ComparisonResult {
        ComparisonResult::Differ(ids.iter().copied().map(NodeId).collect())
    }

    #[test]
    fn names_members_that_differ_from_a_majority_of_the_voters() {
        assert_eq!(found(&[A, A, A]), ComparisonResult::Equal);
        assert_eq!(found(&[A, A, B]), differ(&[3]));
        assert_eq!(found(&[B, A, A]), differ(&[1]), "even if it is the leader");
        assert_eq!(found(&[A, A, A, B, C]), differ(&[4, 5]));
        assert_eq!(found(&[A, A, A, SILENT, B]), differ(&[5]));
        assert_eq!(evaluate(&reports(&[A, A, SILENT], &[A, B])), differ(&[5]));
        assert_eq!(
            evaluate(&reports(&[A, B, B], &[A, A, A])),
            differ(&[1, 4, 5, 6]),
            "only voters count"
        );
    }

    #[test]
    fn names_nobody_without_a_majority() {
        assert_eq!(found(&[A, B]), ComparisonResult::Contradiction);
        assert_eq!(found(&[A, B, C]), ComparisonResult::Contradiction);
        assert_eq!(found(&[A, A, B, B]), ComparisonResult::Contradiction);
        assert_eq!(found(&[A, A, B, B, C]), ComparisonResult::Contradiction);
    }

    #[test]
    fn missing_answers_may_complete_a_majority_and_damaged_states_contradict_nobody() {
        assert_eq!(found(&[A, B, SILENT]), ComparisonResult::Open);
        assert_eq!(found(&[A, A, B, SILENT, SILENT]), ComparisonResult::Open);
        assert_eq!(found(&[A, SILENT, SILENT]), ComparisonResult::Equal);
        assert_eq!(found(&[SILENT, SILENT]), ComparisonResult::Equal);
        assert_eq!(found(&[]), ComparisonResult::Equal);
        assert_eq!(
            evaluate(&reports(&[A, SILENT, SILENT], &[B])),
            ComparisonResult::Equal,
            "not yet"
        );
    }
}
