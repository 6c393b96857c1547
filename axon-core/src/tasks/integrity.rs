//! Verifies the state of a replica against the other members' states.
//!
//! A hash over all rows finds what the checksum of a row cannot: a missing row, a bug in apply, or
//! a bit that has flipped in memory.
//!
//! **Comparison.** Every `Config::compare_revisions` revisions, after an election and when a member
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
//! **Quarantine.** The replica records in its directory that its files must not be used, and joins
//! as a new node (`lifecycle/repair.rs`). So does one that was rolled back
//! (`raft/peers/rollbacks.rs`). One that has committed what its leader lacks only stops: its files
//! have the lost writes.
//!
//! * Nothing here is part of the state: recording a hash changes no row.
//! * Writes pay only for the entries of the comparisons.
//!
//! A wrong row may be served until the next comparison if a write depends on it, and otherwise
//! until a scrub reaches it, which takes at most the interval plus the duration of a scrub.

use crate::config::Config;
use crate::error::Error;
use crate::machine::commands::{
    Command, CompareHashes, HashComparison, HashReport, LoggedCommand, RecordHash, RecordedHash,
};
use crate::mvcc::{HashRecord, StateReader};
use crate::raft::admin::RaftAdmin;
use crate::raft::changes::ChangeQueue;
use crate::raft::client::RaftClient;
use crate::raft::health::Health;
use crate::raft::health::files::FileHealth;
use crate::raft::peers::message::{PeerReply, PeerRequest};
use crate::raft::peers::{PeerReport, Peers, Proof};
use crate::raft::reader::RaftReader;
use crate::raft::ticker::Ticks;
use crate::runtime;
use crate::status::ReplicaCounters;
use crate::status::events::{Event, EventBuffer, EventKind};
use crate::storage::identity::DataDir;
use crate::storage::identity::quarantine::{Cause, Quarantine, Resolution};
use crate::types::{LogIndex, Member, NodeId, Revision};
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
/// The timeout of a log entry.
const PROPOSE_DEADLINE: Duration = Duration::from_secs(5);
/// How long a leader continues when all halt, so that the others learn why: several heartbeats.
const HALT_DELAY: Duration = Duration::from_millis(500);

/// The result of a comparison.
#[derive(Debug, Clone, PartialEq, Eq)]
enum ComparisonResult {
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
fn evaluate(reports: &[HashReport]) -> ComparisonResult {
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

/// What the comparisons read, and the parts with which this replica halts after one.
#[derive(Clone)]
pub(crate) struct IntegrityTask {
    pub(crate) raft: Arc<RaftReader>,
    pub(crate) health: Arc<Health>,
    pub(crate) client: Arc<RaftClient>,
    pub(crate) admin: Arc<RaftAdmin>,
    pub(crate) changes: Arc<ChangeQueue>,
    pub(crate) reader: StateReader,
    pub(crate) peers: Arc<Peers>,
    pub(crate) files: Arc<FileHealth>,
    pub(crate) config: Arc<Config>,
    pub(crate) events: Arc<EventBuffer>,
    pub(crate) counters: Arc<ReplicaCounters>,
    pub(crate) ticks: Ticks,
}

/// While this replica is the leader, compares the members' states when that is due; never if
/// `compare_revisions` is 0. Runs until the replica stops.
pub(crate) async fn compare(task: IntegrityTask) {
    let interval = task.config.compare_revisions;

    // The entry of the last hash record that needs no comparison any more.
    let mut compared = LogIndex(0);
    let mut retry_at = None;
    // The processes that have run since the last comparison of this leader.
    let mut checked = BTreeSet::new();
    let mut ticks = task.ticks.clone();

    loop {
        ticks.next().await;
        if !task.raft.is_leader() {
            checked.clear();
            continue;
        }
        // `evaluate` knows only one majority. A joint configuration has two, so wait until it ends.
        if task.raft.configs().len() > 1 || task.raft.member_ids().len() < 2 {
            continue;
        }

        // A new leader does not repeat a comparison that its predecessor finished.
        let last_hash_record = task.reader.last_hash_record();
        let decided = task.reader.compared().borrow().as_ref().map(|decided| decided.index);
        compared = compared.max(decided.unwrap_or_default());

        // Hashes were recorded and not compared yet.
        if let Some(hash_record) =
            last_hash_record.filter(|hash_record| hash_record.index > compared)
        {
            compared = hash_record.index;
            retry_at = match compare_recorded(&task, hash_record, retry_at.is_some()).await {
                RoundOutcome::Finished => None,
                RoundOutcome::Repeat => Some(runtime::now() + RETRY_AFTER),
            };
            continue;
        }

        // Start a comparison. Once its entry is applied, a later iteration collects the hashes.
        let recorded_revision =
            last_hash_record.map_or(Revision::INITIAL, |hash_record| hash_record.revision);
        let written = task.reader.view().revision().0.saturating_sub(recorded_revision.0);
        let running = running_followers(&task);
        checked.retain(|boot| running.contains(boot));

        let is_due = interval > 0 && (written >= interval || checked != running);
        let is_retry_due = retry_at.is_some_and(|at| runtime::now() >= at);
        if !is_due && !is_retry_due {
            continue;
        }

        if let Err(error) = propose(&task, RecordHash).await {
            tracing::debug!("cannot compare state hashes now: {error}");
            tokio::time::sleep(RETRY_AFTER).await;
        } else {
            checked = running;
        }
    }
}

/// Returns the boot numbers of the other members that answer, and have caught up.
fn running_followers(task: &IntegrityTask) -> BTreeSet<u64> {
    let is_ready = |report: &PeerReport| report.pong.health.unready.is_none();
    alive_peers(task).filter(is_ready).map(|report| report.pong.boot).collect()
}

fn alive_peers(task: &IntegrityTask) -> impl Iterator<Item = PeerReport> {
    let ids = task.raft.member_ids().into_iter();
    ids.filter_map(|id| task.peers.report(id)).filter(PeerReport::is_alive)
}

async fn propose(task: &IntegrityTask, command: impl Into<Command>) -> Result<(), Error> {
    task.client.propose(&LoggedCommand::repeatable(command), PROPOSE_DEADLINE).await.map(drop)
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
    task: &IntegrityTask,
    hash_record: HashRecord,
    is_retry: bool,
) -> RoundOutcome {
    let index = hash_record.index;
    let members = task.raft.members();
    let reports = members.iter().map(|entry| async move {
        let recorded = recorded_by(task, entry.id, &entry.member, index).await;
        HashReport { id: entry.id, votes: entry.is_voter, recorded }
    });
    let comparison = HashComparison { index, reports: join_all(reports).await };
    task.counters.state_comparisons.fetch_add(1, Ordering::Relaxed);

    let result = evaluate(&comparison.reports);
    if result == ComparisonResult::Equal {
        return RoundOutcome::Finished;
    }
    task.counters.state_differences.fetch_add(1, Ordering::Relaxed);

    if result == ComparisonResult::Open {
        if !is_retry {
            let text =
                format!("state hashes differ as of entry {index}, and there is no majority yet");
            task.events.record(EventKind::StateDiffers, text);
        }
        return RoundOutcome::Repeat;
    }

    match propose(task, CompareHashes(comparison)).await {
        Ok(()) => RoundOutcome::Finished,
        Err(_) => RoundOutcome::Repeat,
    }
}

/// Returns what the member `id` has recorded at `index`. Waits a while for it to apply that entry.
async fn recorded_by(
    task: &IntegrityTask,
    id: NodeId,
    member: &Member,
    index: LogIndex,
) -> RecordedHash {
    if id == task.raft.id() {
        return task.health.state_hash_at(index).await;
    }

    let deadline = runtime::now() + ANSWER_DEADLINE;
    let address = task.peers.address_of(id, member);
    while task.peers.is_alive(id) && runtime::now() < deadline {
        let request = PeerRequest::RecordedHash(index);
        match task.peers.ask(id, &address, &request, ASK_DEADLINE).await {
            Ok(PeerReply::RecordedHash(recorded)) if recorded != RecordedHash::Nothing => {
                return recorded;
            }
            _ => tokio::time::sleep(ASK_INTERVAL).await,
        }
    }
    RecordedHash::Nothing
}

/// Why a replica must halt, and how its quarantine ends.
#[derive(Debug)]
pub(crate) struct HaltOrder {
    cause: Cause,
    reason: String,
    resolution: Resolution,
}

/// Returns when this replica must halt, because of a comparison or of a [`Proof`].
pub(crate) async fn must_halt(task: &IntegrityTask) -> HaltOrder {
    let proof = tokio::select! {
        biased;
        proof = task.peers.rollbacks().wait_for_proof() => proof,
        halt_order = lost_comparison(task) => return halt_order,
        witness = wait_until_superseded(task) => Proof::Superseded(witness),
    };

    let myself = task.raft.id();
    let rejoin = rejoin_through_others(task, &[myself]);
    match proof {
        Proof::RolledBack(witness) => HaltOrder {
            cause: Cause::Damaged,
            reason: format!(
                "id {witness} has found that id {myself} lacks entries which it had acknowledged, \
                 so its directory is an old copy"
            ),
            resolution: rejoin,
        },
        // If its twin is running, the leader answers its join request with a halt.
        Proof::Superseded(witness) => HaltOrder {
            cause: Cause::Duplicate,
            reason: format!(
                "id {witness} knows of votes or entries of id {myself} that its directory lacks, \
                 so that is an old copy"
            ),
            resolution: rejoin,
        },
        Proof::Diverged(leader, difference) => HaltOrder {
            cause: Cause::Diverged,
            reason: format!(
                "id {myself} has writes that the cluster has lost, as after the restore of a \
                 voter's disk (id {leader} leads, and {difference})"
            ),
            resolution: Resolution::Manual,
        },
    }
}

/// Waits until a peer follows another process with this replica's id, and returns that peer.
async fn wait_until_superseded(task: &IntegrityTask) -> NodeId {
    let myself = task.raft.id();
    let mut ticks = task.ticks.clone();

    loop {
        ticks.next().await;

        // In this order, the log is at least as recent as the reports and the role.
        let mut reports: Vec<_> = alive_peers(task).map(|report| report.pong).collect();
        reports.retain(|pong| pong.health.leader == Some(myself));
        let is_leader = task.raft.is_leader();
        let history = task.raft.history();

        // A leader that has crashed may have lost its last entries, but a running one has all.
        let last_index = history.last.map_or(0, |last| last.index);
        for pong in reports {
            let term = pong.health.term;
            let leads = is_leader && history.leader_of(term) == Some(myself.0);
            let lacks_entries = leads && pong.applied_index > last_index;
            let lacks_vote = history.cannot_have_won(myself, term);
            if lacks_vote || lacks_entries {
                return pong.id;
            }
        }
    }
}

/// Returns how to rejoin through all members but the `excluded` ones.
fn rejoin_through_others(task: &IntegrityTask, excluded: &[NodeId]) -> Resolution {
    let others = task.raft.members().into_iter().filter(|entry| !excluded.contains(&entry.id));
    let addresses = others.map(|entry| task.peers.address_of(entry.id, &entry.member));
    let addresses = addresses.filter(|address| !address.is_empty()).collect();
    Resolution::Rejoin { addresses, cleared: false }
}

/// Returns when a comparison requires this replica to halt. Until then, records the differences
/// that each comparison finds.
async fn lost_comparison(task: &IntegrityTask) -> HaltOrder {
    let mut compared = task.reader.compared();
    // Comparisons in the log at the start were recorded before, but still apply.
    let recorded_up_to = task.raft.last_log_index();

    loop {
        let comparison = compared.borrow_and_update().clone();
        if let Some(comparison) = comparison
            && let Some(halt_order) = check_comparison(task, &comparison, recorded_up_to)
        {
            return halt_order;
        }

        // A closed channel brings no more comparisons, which is no reason to halt.
        if compared.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// Returns the order to halt, if `comparison` requires that of this replica. Records its result as
/// an event, unless its index is at most `recorded_up_to`.
fn check_comparison(
    task: &IntegrityTask,
    comparison: &HashComparison,
    recorded_up_to: LogIndex,
) -> Option<HaltOrder> {
    let HashComparison { index, reports } = comparison;
    let myself = task.raft.id();

    // A new member replays the comparisons from before its time. They are not news.
    let took_part = reports.iter().any(|report| report.id == myself);
    let record = |member: Option<&Member>, text: String| {
        if took_part && *index > recorded_up_to {
            task.events.add(Event::new(EventKind::StateDiffers, text).about(member));
        }
    };

    let members = task.raft.members();
    let find = |id| members.iter().find(|entry| entry.id == id).map(|entry| &entry.member);
    let describe = |id: NodeId| match find(id) {
        Some(member) => format!("{} (id {id})", member.name),
        None => format!("id {id}"),
    };

    match evaluate(reports) {
        ComparisonResult::Equal | ComparisonResult::Open => None,
        ComparisonResult::Differ(differ) => {
            for id in &differ {
                let what =
                    format!("has a state hash that differs from the majority as of entry {index}");
                let text = format!("{} {what}, so it will rejoin as a new node", describe(*id));
                record(find(*id), text);
            }
            if !differ.contains(&myself) {
                return None;
            }

            Some(HaltOrder {
                cause: Cause::Damaged,
                reason: format!(
                    "the state hash of id {myself} differs from the majority as of entry {index}"
                ),
                resolution: rejoin_through_others(task, &differ),
            })
        }
        ComparisonResult::Contradiction => {
            let text = format!(
                "state hashes differ as of entry {index}, and no majority agrees: all voters halt"
            );
            record(None, text);
            if !took_part {
                return None;
            }

            Some(HaltOrder {
                cause: Cause::Damaged,
                reason: format!(
                    "state hashes differ as of entry {index}, and no majority agrees: the correct \
                     state is unknown, so all voters halt"
                ),
                resolution: Resolution::Manual,
            })
        }
    }
}

/// Quarantines this replica's files, transfers leadership, and stops its Raft core.
pub(crate) async fn quarantine(
    task: &IntegrityTask,
    directory: Option<Arc<DataDir>>,
    halt_order: HaltOrder,
) -> Quarantine {
    let HaltOrder { cause, reason, resolution } = halt_order;
    task.files.mark_corrupt(&reason);
    task.events.record(EventKind::Quarantined, format!("this replica is halting: {reason}"));

    let rejoins = matches!(resolution, Resolution::Rejoin { .. });
    let quarantine = Quarantine {
        cause,
        cluster_id: task.peers.myself().cluster_id,
        node_id: task.raft.id(),
        reason,
        resolution,
    };

    // A log that is not the cluster's must reach no peer, not even for a transfer.
    let is_log_valid = cause == Cause::Damaged;
    if !is_log_valid {
        task.admin.stop_core().await;
    }
    if let Some(directory) = directory {
        let quarantine = quarantine.clone();
        let written = runtime::blocking(move || directory.write_quarantine(&quarantine)).await;
        if let Err(error) = written {
            tracing::error!("cannot write the quarantine file: {error}");
        }
    }

    if is_log_valid {
        if rejoins {
            task.changes.step_down("leader is quarantined").await;
        } else {
            tokio::time::sleep(HALT_DELAY).await;
        }
        task.admin.stop_core().await;
    }
    quarantine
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
