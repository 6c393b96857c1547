//! Works on the storage of a replica that is not running: reads its status, replays its log, and
//! makes it the first replica of a new cluster.
//!
//! Recovery and restore use this on directories that no process has open. Guarantees:
//!
//! * [`replay`] applies every entry, committed or not: acknowledged writes are among them, and
//!   nothing here can distinguish those from others.
//! * [`start_new_cluster`] keeps keys, values, sessions, idempotency keys, cluster time and the log
//!   position (a session's id is a log index). It replaces the cluster id, the membership (by one
//!   voter with an unused id) and the revisions, so that no identifier of the old cluster is used
//!   again. It drops the history.
//! * The new log has no entries. It begins after that position, with a vote of a later term, as if
//!   a snapshot had just been installed and an election had just begun.
//!
//! All functions block on the disk.

use super::apply::{Applier, EntryBatch};
use super::clock::ClusterClock;
use super::encoding::{decode_log_id, encode_log_id, encode_vote};
use super::entry;
use super::log::decode_record;
use super::members::MemberEntry;
use super::position::{decode_position, encode_position};
use super::types::{LogId, StoredMembership, Vote};
use crate::config::Config;
use crate::error::StorageError;
use crate::machine::clock::Stamp;
use crate::machine::commands::{Command, Compact, LoggedCommand, Outcome, packed};
use crate::mvcc::salvage::{self, Damage};
use crate::mvcc::{State, StateEntry, StateReader, Summary, View};
use crate::runtime;
use crate::sizes::Sizes;
use crate::storage::{LogRecord, LogStore, PurgePoint, StateStore, Storage, Table};
use crate::types::{ClusterId, LogIndex, Member, NodeId, Revision};
use openraft::{EntryPayload, Membership};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, mpsc};
use tokio::sync::watch;

/// The status of a replica that is not running.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct OfflineStatus {
    /// The term of its last entry. An election compares it before the index.
    pub term: u64,
    /// The index of its last entry.
    pub last_index: LogIndex,
    /// The last index that it knew to be committed. More entries may be committed.
    pub committed_index: LogIndex,
    /// The index of its checkpoint.
    pub checkpoint_index: LogIndex,
    /// The store's revision as of the checkpoint.
    pub revision: Revision,
    /// The members as of its last membership entry.
    pub members: Vec<MemberEntry>,
    /// The sets of voters: two while a change of membership is in progress.
    pub configs: Vec<BTreeSet<NodeId>>,
    /// Its damage; `None` if its state and the log after its checkpoint are intact.
    pub damage: Option<Damage>,
}

/// Reads the status of a replica. Verifies its whole state, and reads its log.
pub(crate) fn status(storage: &Storage) -> Result<OfflineStatus, StorageError> {
    let log = &*storage.log;
    let view = storage.state.view()?;
    let summary = Summary::read(&*view)?.unwrap_or_default();
    let (applied, mut membership) = decode_position(&summary.position)?;

    // The entries after the checkpoint may change the membership.
    let mut last = applied;
    let mut unread = unapplied(log, applied)?;
    while !unread.is_empty() {
        for record in read_next(log, &mut unread)? {
            let entry = decode_record(record)?;
            last = Some(entry.log_id);
            if let EntryPayload::Membership(changed) = entry.payload {
                membership = StoredMembership::new(Some(entry.log_id), changed);
            }
        }
    }
    let last = last.ok_or_else(|| mismatch("the log is empty: the replica was never a member"))?;

    // The saved commit index may name an entry that a crash tore off, or lag behind the checkpoint.
    let committed = saved_commit(log)?.min(Some(last)).max(applied);

    let membership = membership.membership();
    let node_ids = |config: &BTreeSet<u64>| config.iter().copied().map(NodeId).collect();
    Ok(OfflineStatus {
        term: last.leader_id.term,
        last_index: LogIndex(last.index),
        committed_index: LogIndex(committed.map_or(0, |id| id.index)),
        checkpoint_index: summary.position.index,
        revision: summary.metadata.revision,
        members: MemberEntry::list(membership),
        configs: membership.get_joint_config().iter().map(node_ids).collect(),
        damage: salvage::assess(&*view)?,
    })
}

/// Checks that `log` has all entries after the checkpoint in `state`.
pub(crate) fn check_continues(
    log: &dyn LogStore,
    state: &dyn StateStore,
) -> Result<(), StorageError> {
    let summary = Summary::read(&*state.view()?)?.unwrap_or_default();
    let (applied, _) = decode_position(&summary.position)?;

    let mut unread = unapplied(log, applied)?;
    while !unread.is_empty() {
        read_next(log, &mut unread)?;
    }
    Ok(())
}

/// Returns the last entry that `log` has recorded as committed.
pub(crate) fn saved_commit(log: &dyn LogStore) -> Result<Option<LogId>, StorageError> {
    log.opened().committed.as_deref().map(decode_log_id).transpose()
}

/// Returns the range of entries after `applied`.
pub(crate) fn unapplied(
    log: &dyn LogStore,
    applied: Option<LogId>,
) -> Result<Range<u64>, StorageError> {
    let opened = log.opened();
    let next = applied.map_or(0, |applied| applied.index + 1);
    let first = opened.purged.as_ref().map_or(0, |point| point.upto.0 + 1);
    if next < first {
        return Err(mismatch(format!(
            "entries are missing: the state ends before entry {next}, but the log begins with \
             entry {first}"
        )));
    }

    let end = opened.last.map_or(next, |last| last.0 + 1);
    Ok(next..end.max(next))
}

/// Reads the first entries of `range`, and removes them from it.
pub(crate) fn read_next(
    log: &dyn LogStore,
    range: &mut Range<u64>,
) -> Result<Vec<LogRecord>, StorageError> {
    let indexes = LogIndex(range.start)..LogIndex(range.end);
    let records = log.read(indexes, Sizes::current().batch_bytes)?;
    if records.first().map(|record| record.index.0) != Some(range.start) {
        return Err(mismatch(format!("entry {} is missing from the log", range.start)));
    }
    range.start += records.len() as u64;
    Ok(records)
}

fn mismatch(reason: impl Into<String>) -> StorageError {
    StorageError::mismatch("the replica", reason)
}

/// Applies all entries of `log` that the state in `store` lacks, and makes a checkpoint. Returns
/// the last revision that is known to be committed.
pub(crate) async fn replay(
    log: &dyn LogStore,
    store: Arc<dyn StateStore>,
) -> Result<Revision, StorageError> {
    let mut replayer = Replayer::open(store, Config::default()).await?;
    let (applied, _) = decode_position(replayer.view().position())?;
    let committed = saved_commit(log)?.map_or(0, |committed| committed.index);
    let all = unapplied(log, applied)?;
    let first_uncommitted = (committed + 1).clamp(all.start, all.end);

    replayer = replayer.apply_range(log, all.start..first_uncommitted).await?;
    let committed_revision = replayer.view().revision();
    replayer = replayer.apply_range(log, first_uncommitted..all.end).await?;

    replayer.finish().await?;
    Ok(committed_revision)
}

/// Applies the log of the only member of a cluster to its state, whose history was just dropped.
///
/// The state then gets one entry that is in no log. So the next start purges the whole log, and
/// neither a new member nor the archive continues a state that still has the history.
pub(crate) async fn replay_without_history(storage: &Storage) -> Result<(), StorageError> {
    let mut replayer = Replayer::open(storage.state.clone(), Config::default()).await?;
    let dropped = replayer.view().revision();

    let entries = unapplied(&*storage.log, replayer.applier.applied)?;
    replayer = replayer.apply_range(&*storage.log, entries).await?;
    replayer.execute(Compact { upto: dropped, is_requested: true }.into()).await?;
    replayer.finish().await.map(drop)
}

/// Applies entries to a state that belongs to no running replica.
pub(crate) struct Replayer {
    applier: Applier,
    /// Keeps the channel open from which checkpoints learn how far the log is durable.
    _durable: watch::Sender<LogIndex>,
}

impl Replayer {
    /// Opens a state that was just loaded, and so needs no scrub.
    pub(crate) async fn open(
        store: Arc<dyn StateStore>,
        config: Config,
    ) -> Result<Self, StorageError> {
        runtime::blocking(move || {
            // Checkpoints need not wait for a log: the entries are durable in their source, and a
            // state whose replay was interrupted is not used.
            let (sender, durable) = watch::channel(LogIndex(u64::MAX));
            let config = Config { scrub_bytes_max: 0, ..config };
            let state = State::open(store, durable, config)?;
            state.checkpointer().fail_on_shortage();

            let clock = Arc::new(ClusterClock::new(0));
            let applier = Applier::new(state, None, clock, Arc::default())?;
            Ok(Self { applier, _durable: sender })
        })
        .await
    }

    pub(crate) fn view(&self) -> View {
        self.applier.state.reader().view()
    }

    /// Ignores everything after `revision`, even within the entry that creates that revision.
    #[cfg_attr(not(feature = "archive"), allow(dead_code, reason = "for the archive"))]
    pub(crate) fn stop_at(&mut self, revision: Revision) {
        self.applier.state.stop_at(revision);
    }

    /// Applies the next entries on a blocking thread, in the same batches as a running replica.
    pub(crate) async fn apply(mut self, records: Vec<LogRecord>) -> Result<Self, StorageError> {
        let mut records = records.into_iter().peekable();
        while records.peek().is_some() {
            let mut batch = EntryBatch::default();
            while !batch.is_full()
                && let Some(record) = records.next()
            {
                batch.push((decode_record(record)?, None));
            }

            self.applier.state.wait_for_capacity().await;

            // The replayer moves to the blocking thread, and comes back with the result.
            self = runtime::blocking(move || self.applier.apply_now(batch).map(|()| self)).await?;
        }
        Ok(self)
    }

    async fn apply_range(
        mut self,
        log: &dyn LogStore,
        mut range: Range<u64>,
    ) -> Result<Self, StorageError> {
        while !range.is_empty() {
            self = self.apply(read_next(log, &mut range)?).await?;
        }
        Ok(self)
    }

    /// Applies a command that is in no log, as the next entry. Blocks on the disk.
    pub(crate) async fn execute(&mut self, command: Command) -> Result<Outcome, StorageError> {
        let state = &mut self.applier.state;
        state.wait_for_capacity().await;

        let index = state.position().index.next();
        let stamp = Stamp { wall_millis: runtime::wall_clock_millis(), ..Stamp::default() };
        let command = Some(packed::single(&LoggedCommand::repeatable(command)));

        let term = self.applier.applied.map_or(1, |applied| applied.leader_id.term);
        let position = encode_position(&entry::log_id(term, index.0), &self.applier.membership);

        let mut outcomes = state.apply(&[StateEntry { index, stamp, command }], position)?;
        Ok(outcomes.swap_remove(0))
    }

    /// Makes a checkpoint. Then nothing writes to the state.
    pub(crate) async fn finish(self) -> Result<StateReader, StorageError> {
        self.applier.state.checkpointer().checkpoint_now().await?;
        self.applier.state.checkpointer().close().await;
        Ok(self.applier.state.reader())
    }
}

/// The first replica of a new cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct NewCluster {
    pub(crate) node_id: NodeId,
    pub(crate) revision: Revision,
    pub(crate) keys: u64,
    /// The minimum version of the service, which it inherits.
    pub(crate) minimum_version: u32,
}

/// Turns `storage`, whose log must be empty, into the first replica of a new cluster. Closes the
/// log.
///
/// Its node id is higher than `ids_used` and than all ids in the state. `certain` is the revision
/// up to which the old cluster is known to have committed the state.
pub(crate) fn start_new_cluster(
    storage: &Storage,
    cluster_id: ClusterId,
    member: Member,
    ids_used: NodeId,
    certain: Revision,
) -> Result<NewCluster, StorageError> {
    let (cluster, applied) = Summary::start_new_cluster(&*storage.state, certain, |summary| {
        // The former membership is not decoded, since an old backup has it in another format.
        if summary.position.is_start() {
            return Err(mismatch("the state is empty"));
        }
        let applied = decode_log_id(&summary.position.log_id)?;

        let metadata = &mut summary.metadata;
        let node_id = metadata.last_node_id.max(ids_used).next();
        metadata.last_node_id = node_id;

        // The ancestor stays the first cluster, however often its state is restored.
        metadata.ancestor = metadata.ancestor.or(metadata.cluster_id);
        metadata.cluster_id = Some(cluster_id);

        // The members are gone, but the values may still need the minimum.
        let minimum_version = metadata.service_versions.minimum;
        Arc::make_mut(&mut metadata.service_versions).recorded.clear();

        // A joining node that got an id from the old cluster needs a new one.
        summary.joiners = <_>::default();
        let members = Membership::from(BTreeMap::from([(node_id.0, member)]));
        let members = StoredMembership::new(Some(applied), members);
        summary.position = encode_position(&applied, &members);

        let keys = summary.totals.rows[Table::Kv.index()];
        Ok((NewCluster { node_id, revision: metadata.revision, keys, minimum_version }, applied))
    })?;

    initialize_log(&*storage.log, applied, cluster.node_id)?;
    Ok(cluster)
}

/// Makes an empty log begin after `applied`, with a vote for `id` in the next term, and closes it.
fn initialize_log(log: &dyn LogStore, applied: LogId, id: NodeId) -> Result<(), StorageError> {
    let (done, written) = mpsc::channel();

    let vote = encode_vote(&Vote::new(applied.leader_id.term + 1, id.0));
    let vote_done = done.clone();
    log.save_vote(vote, Box::new(move |result| drop(vote_done.send(result))));

    let point = PurgePoint { upto: LogIndex(applied.index), log_id: encode_log_id(&applied) };
    log.purge(point, Box::new(move |result| drop(done.send(result))));

    // Closing makes both durable, the vote and the purge, but only their completions have errors.
    log.close();
    let closed = || mismatch("the new log was closed before the first write completed");
    for _ in 0..2 {
        written.recv().map_err(|_| closed())??;
    }
    Ok(())
}
