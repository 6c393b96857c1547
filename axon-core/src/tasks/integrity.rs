//! Verifies the state of a replica against the other members' states and against its own hash.
//!
//! **Comparison.** At regular intervals of revisions, the leader appends an entry at which every member notes
//! the hash of its state. Then it asks each member for that hash. If all answers are equal, it is done.
//! Otherwise, a second entry distributes all answers, and each replica draws the same conclusion from them
//! ([`evaluate`]):
//!
//! * A majority of the voters has the same hash: members with another hash, or with a state known to be
//!   damaged, are quarantined. A leader transfers leadership first.
//! * The hashes contradict each other, and none can have a majority: it is unknown which state is correct,
//!   and all halt.
//! * Too few members answered to decide: nobody halts, and the leader asks again soon.
//!
//! **Scrub.** In the background, a replica reads every row of the base at a limited speed, and compares it
//! with the hash that was committed with it (`mvcc/scrub.rs`). A replica with a damaged base stops serving
//! requests, and asks for a comparison, in which it has no hash. If no majority is found within
//! [`MAJORITY_DEADLINE`], it halts with its fault.
//!
//! **Quarantine.** The replica records in its directory that its files must not be used, and halts. At its
//! next start it joins as a new node (`storage/identity/quarantine.rs`).
//!
//! * A replica gives up its files only if a majority of voters has a different hash, or if it was
//!   rolled back (`raft/peers/rollbacks.rs`).
//! * Nothing here is part of the state: noting a hash changes no row.
//! * Writes pay only for the entries of the comparisons.
//!
//! A wrong row may be served until the next comparison if a write depends on it, and otherwise until the
//! scrub reaches it, which takes at most the interval plus the duration of a scrub.

use crate::config::Config;
use crate::error::{Error, StorageError};
use crate::machine::commands::{
    Command, CompareHashes, Comparison, HashReport, LoggedCommand, NoteHash, Noted,
};
use crate::mvcc::{Note, Scrub};
use crate::raft::peers::message::{Reply, Request};
use crate::raft::replica::Replica;
use crate::runtime;
use crate::status::events::EventKind;
use crate::storage::identity::DataDir;
use crate::storage::identity::quarantine::{Quarantine, Resolution};
use crate::types::{LogIndex, Member, NodeId, Revision};
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The timeout for a member's hash, the timeout of one request for it, and the pause between two requests.
const ANSWER_DEADLINE: Duration = Duration::from_secs(3);
const ASK_DEADLINE: Duration = Duration::from_secs(1);
const ASK_INTERVAL: Duration = Duration::from_millis(100);
/// The pause before the next comparison after an undecided one.
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// The timeout of a log entry.
const STEP_DEADLINE: Duration = Duration::from_secs(5);
/// How long a damaged replica waits for the result of a comparison.
const MAJORITY_DEADLINE: Duration = Duration::from_secs(15);
/// How long a leader continues when all halt, so that the others learn why: several heartbeats.
const HALT_DELAY: Duration = Duration::from_millis(500);
/// Bytes that a scrub reads in one step.
const SCRUB_STEP_BYTES: u64 = 256 << 10;
/// The delay after a start before the first scrub of a base that was too large to be scrubbed when it was
/// opened.
const FIRST_SCRUB_AFTER: Duration = Duration::from_secs(30);
/// The pause before a cancelled scrub is tried again.
const SCRUB_RETRY_AFTER: Duration = Duration::from_mins(1);

/// Starts the comparisons and scrubs, which run until the replica stops. `former` is the quarantine that the
/// replica has just left.
pub(crate) fn start(
    replica: &Arc<Replica>,
    config: &Arc<Config>,
    former: Option<Quarantine>,
    directory: Option<&Arc<DataDir>>,
) {
    replica.spawn(compare(replica.clone(), config.compare_revisions));
    replica.spawn(scrub(replica.clone(), config.clone()));
    if let (Some(former), Some(directory)) = (former, directory) {
        let name = &replica.peers().myself().name;
        replica.events().record(EventKind::Quarantined, former.rejoined_text(name, replica.id()));
        replica.spawn(end_quarantine(replica.clone(), directory.clone()));
    }
}

/// Ends the quarantine in `directory` once this replica is a member: its own log then knows the others.
async fn end_quarantine(replica: Arc<Replica>, directory: Arc<DataDir>) {
    let (id, mut ticks) = (replica.id(), replica.ticks());
    while replica.member(id).is_none() {
        ticks.next().await;
    }
    if let Err(error) = runtime::blocking(move || directory.end_quarantine()).await {
        tracing::warn!("cannot record the end of the quarantine: {error}");
    }
}

/// The result of a comparison.
#[derive(Debug, Clone, PartialEq, Eq)]
enum ComparisonResult {
    /// No member that answered differs from a majority, or none differs from another.
    Equal,
    /// Some differ, and a majority may turn out to have the same hash.
    Open,
    /// A majority of voters has the same hash, and these members do not.
    Differ(Vec<NodeId>),
    /// Voters have different hashes, and none can have a majority, whatever the missing answers are.
    Contradiction,
}

/// Evaluates the members' answers. The result depends only on them, so all replicas reach the same one.
fn evaluate(reports: &[HashReport]) -> ComparisonResult {
    let voters = reports.iter().filter(|report| report.votes);
    let needed = voters.clone().count() / 2 + 1;
    let silent = voters.clone().filter(|report| report.noted == Noted::Nothing).count();
    let mut holders: BTreeMap<u128, usize> = BTreeMap::new();
    for report in voters {
        if let Noted::Hash(hash) = report.noted {
            *holders.entry(hash).or_default() += 1;
        }
    }
    let most = holders.iter().max_by_key(|(_, count)| **count).map(|(hash, count)| (*hash, *count));
    let (value, count) = most.unwrap_or_default();
    if count >= needed {
        let right = [Noted::Nothing, Noted::Hash(value)];
        let differ = reports.iter().filter(|report| !right.contains(&report.noted));
        let differ: Vec<NodeId> = differ.map(|report| report.id).collect();
        return if differ.is_empty() {
            ComparisonResult::Equal
        } else {
            ComparisonResult::Differ(differ)
        };
    }
    let damaged = reports.iter().any(|report| report.noted == Noted::Damaged);
    match holders.len() {
        2.. if count + silent < needed => ComparisonResult::Contradiction,
        2.. => ComparisonResult::Open,
        _ if damaged => ComparisonResult::Open,
        _ => ComparisonResult::Equal,
    }
}

/// Compares the members' states each `revisions` while this replica is the leader, until the replica stops.
async fn compare(replica: Arc<Replica>, revisions: u64) {
    let mut compared = LogIndex(0);
    let mut again = None;
    let mut ticks = replica.ticks();
    loop {
        ticks.next().await;
        // During a membership change two majorities count, but it is soon over.
        if !replica.is_leader() || replica.configs().len() > 1 || replica.members().len() < 2 {
            continue;
        }
        let note = replica.reader().last_note();
        let due = || {
            let since = note.map_or(Revision::INITIAL, |note| note.revision).0;
            let written = replica.reader().view().revision().0.saturating_sub(since);
            (revisions > 0 && written >= revisions)
                || again.is_some_and(|again| runtime::now() >= again)
        };
        // The new leader does not repeat a comparison that its predecessor finished.
        let decided = replica.reader().compared().borrow().as_ref().map(|decided| decided.index);
        compared = compared.max(decided.unwrap_or_default());
        // A damaged replica proposes such an entry, too.
        if let Some(note) = note.filter(|note| note.index > compared) {
            compared = note.index;
            let open = round(&replica, note, again.is_none()).await;
            again = open.then(|| runtime::now() + RETRY_AFTER);
        } else if due()
            && let Err(error) = propose(&replica, NoteHash).await
        {
            tracing::debug!("cannot compare state hashes now: {error}");
            tokio::time::sleep(RETRY_AFTER).await;
        }
    }
}

async fn propose(replica: &Replica, command: impl Into<Command>) -> Result<(), Error> {
    replica.propose(&LoggedCommand::repeatable(command), STEP_DEADLINE).await.map(drop)
}

/// Collects the hashes of all members, and distributes them if they differ. Returns whether the comparison
/// must be repeated, which is recorded only the `first` time.
async fn round(replica: &Replica, note: Note, first: bool) -> bool {
    let members = replica.members();
    let asked = members.iter().map(|(id, member, votes)| async {
        HashReport {
            id: *id,
            votes: *votes,
            noted: noted_by(replica, *id, member, note.index).await,
        }
    });
    let comparison = Comparison { index: note.index, reports: join_all(asked).await };
    replica.counters().state_comparisons.fetch_add(1, Ordering::Relaxed);
    let finding = evaluate(&comparison.reports);
    if finding == ComparisonResult::Equal {
        return false;
    }
    replica.counters().state_differences.fetch_add(1, Ordering::Relaxed);
    if finding == ComparisonResult::Open {
        let index = note.index;
        let text = format!("state hashes differ as of entry {index}, and there is no majority yet");
        if first {
            replica.events().record(EventKind::StateDiffers, text);
        }
        return true;
    }
    propose(replica, CompareHashes(comparison)).await.is_err()
}

async fn noted_by(replica: &Replica, id: NodeId, member: &Member, index: LogIndex) -> Noted {
    if id == replica.id() {
        return replica.state_hash_at(index).await;
    }
    let deadline = runtime::now() + ANSWER_DEADLINE;
    let address = replica.peers().address_of(id, member);
    while replica.peers().is_alive(id) && runtime::now() < deadline {
        let request = Request::NotedHash(index);
        match replica.peers().ask(id, &address, &request, ASK_DEADLINE).await {
            Ok(Reply::Noted(noted)) if noted != Noted::Nothing => return noted,
            _ => tokio::time::sleep(ASK_INTERVAL).await,
        }
    }
    Noted::Nothing
}

/// Why a replica must halt, and how its quarantine ends.
#[derive(Debug)]
pub(crate) struct HaltOrder {
    reason: String,
    resolution: Resolution,
}

/// Returns when this replica must halt, because of a comparison or because it was rolled back.
pub(crate) async fn must_halt(replica: &Replica) -> HaltOrder {
    tokio::select! {
        biased;
        halt_order = lost_comparison(replica) => halt_order,
        witness = replica.peers().rollbacks().wait_for_witness() => rolled_back(replica, witness),
    }
}

fn rolled_back(replica: &Replica, witness: NodeId) -> HaltOrder {
    let myself = replica.id();
    HaltOrder {
        reason: format!(
            "quarantined: id {witness} has found that id {myself} lacks entries which it had \
             acknowledged, so its directory is an old copy. Restart the node to rejoin as a new \
             member"
        ),
        resolution: rejoin_through_others(replica, &[myself]),
    }
}

/// Returns how to rejoin through all members but the `excluded` ones.
fn rejoin_through_others(replica: &Replica, excluded: &[NodeId]) -> Resolution {
    let others = replica.members().into_iter().filter(|(id, ..)| !excluded.contains(id));
    let addresses = others.map(|(id, member, _)| replica.peers().address_of(id, &member));
    let addresses = addresses.filter(|address| !address.is_empty()).collect();
    Resolution::Rejoin { addresses, cleared: false }
}

/// Returns when a comparison requires this replica to halt. Records the differences that every comparison
/// found.
async fn lost_comparison(replica: &Replica) -> HaltOrder {
    let mut compared = replica.reader().compared();
    // Comparisons in the log at the start were recorded before, but still apply.
    let recorded_up_to = replica.last_log_index();
    loop {
        let comparison = compared.borrow_and_update().clone();
        if let Some(halt_order) =
            comparison.and_then(|comparison| check_comparison(replica, &comparison, recorded_up_to))
        {
            return halt_order;
        }
        if compared.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

fn check_comparison(
    replica: &Replica,
    comparison: &Comparison,
    recorded_up_to: LogIndex,
) -> Option<HaltOrder> {
    let Comparison { index, reports } = comparison;
    let myself = replica.id();

    // A new member replays the comparisons from before its time. They are not news.
    let took_part = reports.iter().any(|report| report.id == myself);
    let record = |text: String| {
        if took_part && *index > recorded_up_to {
            replica.events().record(EventKind::StateDiffers, text);
        }
    };

    let members = replica.members();
    let named = |id: NodeId| {
        let known = members.iter().find(|(known, ..)| *known == id);
        known.map_or_else(
            || format!("id {id}"),
            |(_, member, _)| format!("{} (id {id})", member.name),
        )
    };

    match evaluate(reports) {
        ComparisonResult::Equal | ComparisonResult::Open => None,
        ComparisonResult::Differ(differ) => {
            for id in &differ {
                let what =
                    format!("has a state hash that differs from the majority as of entry {index}");
                record(format!("{} {what}, so it halts and rejoins as a new node", named(*id)));
            }
            differ.contains(&myself).then(|| HaltOrder {
                reason: format!(
                    "quarantined: the state hash of id {myself} differs from the majority as of \
                     entry {index}. Restart the node to rejoin as a new member"
                ),
                resolution: rejoin_through_others(replica, &differ),
            })
        }
        ComparisonResult::Contradiction => {
            record(format!(
                "state hashes differ as of entry {index}, and no majority agrees: all voters halt"
            ));
            took_part.then(|| HaltOrder {
                reason: format!(
                    "state hashes differ as of entry {index}, and no majority agrees: the correct \
                     state is unknown, so all voters halt"
                ),
                resolution: Resolution::Manual,
            })
        }
    }
}

/// Quarantines this replica's files, transfers leadership, and halts the replica.
pub(crate) async fn quarantine(
    replica: &Replica,
    directory: Option<Arc<DataDir>>,
    halt_order: HaltOrder,
) -> Error {
    let HaltOrder { reason, resolution } = halt_order;
    replica.state_health().mark_corrupt(&reason);
    replica.events().record(EventKind::Quarantined, format!("this replica halts: {reason}"));
    let (cluster_id, node_id) = (replica.peers().myself().cluster_id, replica.id());
    let rejoins = matches!(resolution, Resolution::Rejoin { .. });
    let quarantine = Quarantine { cluster_id, node_id, reason: reason.clone(), resolution };
    if let Some(directory) = directory {
        let written = runtime::blocking(move || directory.write_quarantine(&quarantine)).await;
        if let Err(error) = written {
            tracing::error!("cannot write the quarantine file: {error}");
        }
    }
    if rejoins {
        replica.step_down("leader is quarantined").await;
    } else {
        tokio::time::sleep(HALT_DELAY).await;
    }
    replica.stop_core().await;
    Error::Halted { cause: reason }
}

/// Scrubs the base repeatedly, until the replica stops or the base is damaged.
async fn scrub(replica: Arc<Replica>, config: Arc<Config>) {
    let at_open = replica.reader().was_scrubbed_at_open();
    let mut pause = if at_open { config.scrub_interval } else { FIRST_SCRUB_AFTER };
    loop {
        tokio::time::sleep(pause).await;
        match scrub_once(&replica, config.scrub_bytes_per_second).await {
            Ok(true) => pause = config.scrub_interval,
            Ok(false) => pause = SCRUB_RETRY_AFTER.min(config.scrub_interval),
            Err(error) => return handle_damage(&replica, &error).await,
        }
    }
}

/// Scrubs the base once. Returns `false` if it was cancelled because the pages that it holds are needed.
async fn scrub_once(replica: &Replica, bytes_per_second: u64) -> Result<bool, StorageError> {
    let Some(mut scrub) = Scrub::begin(replica.reader()) else { return Ok(true) };
    let begun = runtime::now();
    loop {
        if replica.admission().policy().own.is_low() || replica.checkpointer().is_postponed() {
            return Ok(false);
        }
        let before = scrub.read().1;
        let stepped = runtime::paced(move || {
            let all = scrub.step(SCRUB_STEP_BYTES)?;
            Ok((scrub, all))
        });
        let all;
        (scrub, all) = stepped.await?;
        let (rows, bytes) = scrub.read();
        replica.counters().scrubbed_bytes.fetch_add(bytes - before, Ordering::Relaxed);
        if all {
            let index = scrub.position().index;
            replica.counters().scrubs.fetch_add(1, Ordering::Relaxed);
            replica.state_health().scrubbed(index);
            let seconds = begun.elapsed().as_secs();
            let text = format!(
                "scrub verified the state as of entry {index}: {rows} rows, {} MiB, in {seconds} s",
                bytes >> 20
            );
            replica.events().record(EventKind::Scrubbed, text);
            return Ok(true);
        }
        let due = Duration::from_secs_f64(bytes as f64 / bytes_per_second as f64);
        tokio::time::sleep_until(begun + due).await;
    }
}

/// Handles damage of this replica's state: it stops serving requests, and asks for a comparison.
async fn handle_damage(replica: &Replica, error: &StorageError) {
    replica.state_health().mark_corrupt(format!(
        "the state is corrupt; comparing state hashes with the other members: {error}"
    ));
    replica
        .events()
        .record(EventKind::StateDiffers, format!("this replica's state is corrupt: {error}"));
    if replica.members().len() > 1 {
        replica.step_down("state hash differs from the majority").await;
        let deadline = runtime::now() + MAJORITY_DEADLINE;
        while runtime::now() < deadline {
            if let Err(error) = propose(replica, NoteHash).await {
                tracing::warn!("cannot compare state hashes now: {error}");
            }
            tokio::time::sleep(RETRY_AFTER).await;
        }
    }
    replica.reader().fault_latch().latch(error);
}

#[cfg(test)]
mod tests {
    use super::*;

    const SILENT: Noted = Noted::Nothing;
    const BAD: Noted = Noted::Damaged;
    const A: Noted = Noted::Hash(1);
    const B: Noted = Noted::Hash(2);
    const C: Noted = Noted::Hash(3);

    fn reports(voters: &[Noted], learners: &[Noted]) -> Vec<HashReport> {
        let voters = voters.iter().map(|noted| (true, *noted));
        let all = voters.chain(learners.iter().map(|noted| (false, *noted)));
        (1..)
            .zip(all)
            .map(|(id, (votes, noted))| HashReport { id: NodeId(id), votes, noted })
            .collect()
    }

    fn found(voters: &[Noted]) -> ComparisonResult {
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
        assert_eq!(found(&[A, A, BAD]), differ(&[3]));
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
        assert_eq!(found(&[A, B, BAD]), ComparisonResult::Contradiction);
    }

    #[test]
    fn missing_answers_may_complete_a_majority_and_damaged_states_contradict_nobody() {
        assert_eq!(found(&[A, B, SILENT]), ComparisonResult::Open);
        assert_eq!(found(&[A, A, B, SILENT, SILENT]), ComparisonResult::Open);
        assert_eq!(found(&[A, BAD]), ComparisonResult::Open);
        assert_eq!(found(&[A, BAD, BAD]), ComparisonResult::Open);
        assert_eq!(found(&[A, SILENT, BAD]), ComparisonResult::Open);
        assert_eq!(found(&[BAD, BAD, BAD]), ComparisonResult::Open);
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
