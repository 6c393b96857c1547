//! openraft's log, implemented on a [`LogStore`] with a cache of recent entries.
//!
//! Cached entries are decoded and shared, so that replication and apply neither read the disk nor
//! decode again. Invariants:
//!
//! * An entry that is not durable yet is in the cache, so the store is asked only for what it has.
//! * The `durable` index, which checkpoints wait for, never exceeds what this replica's own log
//!   holds. A truncation lowers it immediately, and only later appends raise it again.
//!
//! Entries that the state has applied are only a cache for peers and the archive. If they are
//! damaged, they are purged. Damage to any later entry is a fault.
//!
//! `durable` is also 0 before the first entry, which has index 0. No checkpoint is made there too
//! early: the first node of a cluster applies that entry once its own log is durable, and a joining
//! node applies more than that entry in one step.
//!
//! What a faulty leader can violate is an error, not an assertion: entries are consecutive (the
//! store checks that), applied entries are not truncated, and a purge ends at the checkpoint.

mod open;
#[cfg(test)]
pub(crate) mod tests;

use super::encoding::{encode_log_id, encode_vote};
use super::entry;
use super::history::{EntryDigest, History};
use super::log_size::LogSize;
use super::log_times::LogTimes;
use super::types::{Entry, LogId, TypeConfig, Vote};
use crate::error::StorageError;
use crate::mvcc::StateReader;
use crate::runtime::{self, lock};
use crate::sizes::Sizes;
use crate::status::WritePhase;
use crate::storage::{Completion, LogRecord, LogStore, PurgePoint};
use crate::types::LogIndex;
use bytes::Bytes;
use openraft::EntryPayload;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

/// The longest time for which a durable vote is [fresh](Log::has_fresh_vote).
const VOTE_FRESH_MAX: Duration = Duration::from_secs(5);
/// How many entries [`Log::digest_up_to`] looks at.
const DIGEST_SEARCH_MAX: usize = 16;

/// The log of one replica. Cheap to clone; clones share everything.
#[derive(Clone)]
pub(crate) struct Log {
    shared: Arc<LogShared>,
}

struct LogShared {
    store: Arc<dyn LogStore>,
    tail: Mutex<LogTail>,
    /// The last vote that the store was given. Locked while it gets one, so that none goes back.
    submitted_vote: Mutex<Option<Vote>>,
    /// Publishes [`LogTail::durable`] to the checkpointer.
    durable: watch::Sender<LogIndex>,
    state: StateReader,
    cache_bytes_max: usize,
}

/// What is known about the log without reading the store.
struct LogTail {
    purged: Option<LogId>,
    last: Option<LogId>,
    vote: Option<Vote>,
    /// See [`Log::promised_term`].
    promised_term: u64,
    /// See [`Log::last_membership_index`].
    last_membership_index: u64,
    committed: Option<LogId>,
    /// The last entry of the checkpoint at the start, which `committed` may be behind.
    checkpointed: Option<LogId>,
    /// The latest entries, without gaps.
    cache: VecDeque<CachedEntry>,
    cache_bytes: usize,
    /// Everything up to this index is durable in the store.
    durable: u64,
    times: LogTimes,
    /// The number of truncations so far. An append that completes after a later truncation says
    /// nothing about the entries that now have its indexes.
    truncations: u64,
    size: LogSize,
    /// When each write that has not completed yet was submitted, oldest first.
    pending: VecDeque<Instant>,
    /// Until when the last vote is [fresh](Log::has_fresh_vote); `None` until it is durable.
    vote_fresh_until: Option<Instant>,
    /// Damage that a read of applied entries has found since the last purge.
    damage: Option<StorageError>,
}

struct CachedEntry {
    entry: Entry,
    bytes: usize,
}

impl Log {
    /// Reports whether nothing was ever written: no entry, no vote.
    pub(crate) fn is_pristine(&self) -> bool {
        let tail = self.tail();
        tail.last.is_none() && tail.vote.is_none()
    }

    /// Returns the latest term that this replica has entered. It is raised before the vote of that
    /// term is stored, and so before any peer learns of it.
    pub(crate) fn promised_term(&self) -> u64 {
        self.tail().promised_term
    }

    /// Returns the last entry that this replica knows to be committed.
    pub(crate) fn committed(&self) -> Option<LogId> {
        self.tail().committed
    }

    pub(crate) fn history(&self) -> History {
        let tail = self.tail();
        History {
            promised_term: tail.promised_term,
            vote: tail.vote,
            committed: tail.committed.max(tail.checkpointed).max(tail.purged),
            last: tail.last,
        }
    }

    /// Returns the digest of the last entry with commands up to `index`, if it is near and
    /// readable.
    pub(crate) fn digest_up_to(&self, index: u64) -> Option<EntryDigest> {
        let indexes = (0..=index).rev().take(DIGEST_SEARCH_MAX);
        let mut entries = indexes.map_while(|index| self.read_one(index).ok().flatten());
        entries.find_map(|entry| EntryDigest::of(&entry))
    }

    /// Checks the leader's entry with `digest` against this log's, if it has a readable one.
    ///
    /// # Errors
    /// As [`EntryDigest::check`].
    pub(crate) fn check_digest(&self, digest: EntryDigest) -> Result<(), String> {
        if digest.index() > self.last_index() {
            return Ok(());
        }
        self.read_one(digest.index()).ok().flatten().map_or(Ok(()), |own| digest.check(&own))
    }

    /// Reports whether this log is known to lack `log_id`. Of a purged entry, that is unknown.
    pub(crate) fn lacks(&self, log_id: LogId) -> bool {
        let differs = |own: Entry| own.log_id != log_id;
        log_id.index > self.last_index()
            || self.read_one(log_id.index).ok().flatten().is_some_and(differs)
    }

    /// Reports whether the store can still sync, by saving the vote again.
    pub(crate) async fn can_sync(&self) -> bool {
        let saved = lock(&self.shared.submitted_vote).as_ref().map(|vote| self.submit_vote(vote));
        match saved {
            Some(saved) => saved.await.is_ok(),
            None => false,
        }
    }

    fn submit_vote(&self, vote: &Vote) -> impl Future<Output = io::Result<()>> + use<> {
        let (done, saved) = self.awaited_write();
        self.shared.store.save_vote(encode_vote(vote), done);
        saved
    }

    /// Returns the index of the last membership that was appended since the start, or else 0.
    pub(crate) fn last_membership_index(&self) -> u64 {
        self.tail().last_membership_index
    }

    /// Returns the index of the last purged entry.
    pub(crate) fn purged_index(&self) -> Option<u64> {
        self.tail().purged.as_ref().map(|purged| purged.index)
    }

    /// Returns the index of the last entry; 0 when there is none.
    pub(crate) fn last_index(&self) -> u64 {
        self.tail().last_index()
    }

    /// Returns the index of the last entry that is synced.
    pub(crate) fn durable_index(&self) -> u64 {
        self.tail().durable
    }

    /// Returns the age of the oldest write that is not durable yet, whatever it waits for.
    pub(crate) fn pending_for(&self) -> Option<Duration> {
        self.tail().pending.front().map(Instant::elapsed)
    }

    /// See [`LogTimes::phases_of`].
    pub(crate) fn phases_of(&self, index: u64, submitted: Instant) -> [(WritePhase, Duration); 4] {
        self.tail().times.phases_of(index, submitted)
    }

    /// Returns what the next entry to apply is waiting for.
    pub(crate) fn oldest_unapplied_phase(&self) -> WritePhase {
        let next = self.shared.state.applied().borrow().next().0;
        let tail = self.tail();

        if tail.times.apply_resumed.is_none() {
            WritePhase::Throttle
        } else if tail.committed.is_some_and(|committed| committed.index >= next) {
            WritePhase::Apply
        } else if tail.durable >= next {
            WritePhase::Quorum
        } else if tail.last_index() >= next {
            WritePhase::Sync
        } else {
            WritePhase::Batch
        }
    }

    /// Runs `waiting`, in which apply waits for a checkpoint, and records when it ends.
    pub(super) async fn time_apply_stall(&self, waiting: impl Future<Output = ()>) {
        self.tail().times.apply_resumed = None;
        waiting.await;
        self.tail().times.apply_resumed = Some(runtime::now());
    }

    /// Returns the damage for which all applied entries should be purged, if there is any.
    pub(crate) fn damage(&self) -> Option<StorageError> {
        self.tail().damage.clone()
    }

    /// Reports whether this replica has cast a vote whose election may still wait for disks: until
    /// the vote is durable, and then for as long as that took.
    pub(crate) fn has_fresh_vote(&self) -> bool {
        self.tail().vote_fresh_until.is_none_or(|until| runtime::now() < until)
    }

    /// Returns the highest index whose purge leaves about `bytes` of log, or 0 if the log is no
    /// larger. The caller must also stay within the last checkpoint.
    pub(crate) fn purgeable(&self, bytes: u64) -> u64 {
        self.tail().size.purgeable(bytes)
    }

    /// Reads the first entries of `range`, which must be applied. Returns none if the first entry
    /// is purged.
    pub(crate) fn read_applied(
        &self,
        range: Range<u64>,
        bytes_max: usize,
    ) -> Result<Vec<LogRecord>, StorageError> {
        // Between the installation of a snapshot and the purge, the log may have entries that were
        // never committed. But if it has the last applied entry, all entries before that one are
        // committed (log matching: Raft paper, section 5.3).
        let applied = self.shared.state.view().position().clone();
        let has_last_applied = self
            .read_one(applied.index.0)?
            .is_some_and(|entry| encode_log_id(&entry.log_id) == applied.log_id);
        if !has_last_applied {
            return Ok(Vec::new());
        }

        // `read` skips purged entries, and then returns later ones.
        let entries = self.read(range.clone(), bytes_max)?;
        let requested =
            entries.iter().zip(range).take_while(|(entry, index)| entry.log_id.index == *index);
        Ok(requested.map(|(entry, _)| encode_record(entry)).collect())
    }

    /// Reads the command of a committed entry that is not applied yet.
    pub(super) fn command(&self, log_id: LogId) -> io::Result<Bytes> {
        if let Some(entry) = self.read_one(log_id.index)?
            && entry.log_id == log_id
            && let EntryPayload::Normal(proposal) = entry.payload
        {
            return Ok(proposal.command);
        }
        Err(corrupt(format!("the committed entry {} is missing", log_id.index)).into())
    }

    fn tail(&self) -> MutexGuard<'_, LogTail> {
        lock(&self.shared.tail)
    }

    fn read_one(&self, index: u64) -> Result<Option<Entry>, StorageError> {
        // `read` returns the first entry whatever its size.
        let bytes_max = 0;
        Ok(self.read(index..index + 1, bytes_max)?.pop())
    }

    /// Reads the first entries of `range` that the log has. They take at most `bytes_max`, unless
    /// the first one is larger, so that they fit into a frame.
    fn read(&self, range: Range<u64>, bytes_max: usize) -> Result<Vec<Entry>, StorageError> {
        let tail = self.tail();
        let first = tail.purged.as_ref().map_or(0, |purged| purged.index + 1);
        let start = range.start.max(first);
        let end = range.end.min(tail.last.as_ref().map_or(0, |last| last.index + 1));
        if start >= end {
            return Ok(Vec::new());
        }

        // The result comes from the cache or from the store, never from both.
        let first_cached = tail.cache.front().map_or(end, CachedEntry::index);
        if start >= first_cached {
            return Ok(tail.cached(start..end, bytes_max));
        }
        let stored = LogIndex(start)..LogIndex(end.min(first_cached));
        debug_assert!(stored.end.0 <= tail.durable + 1, "an entry is neither cached nor durable");
        drop(tail);

        let records = self.shared.store.read(stored.clone(), bytes_max);
        let entries = records.and_then(|records| records.into_iter().map(decode_record).collect());

        if let Err(error) = &entries
            && error.is_corrupt()
        {
            // If the damage is in a later entry of the range, the read after the purge finds it.
            if stored.start <= *self.shared.state.applied().borrow() {
                self.tail().damage = Some(error.clone());
            } else {
                self.shared.state.fault_latch().latch(error);
            }
        }
        entries
    }

    /// Counts a write as pending until the store calls the returned completion, which calls `done`.
    fn track(&self, done: impl FnOnce(Result<(), StorageError>) + Send + 'static) -> Completion {
        self.tail().pending.push_back(runtime::now());

        let log = self.clone();
        Box::new(move |result| {
            log.tail().pending.pop_front();
            done(result);
        })
    }

    /// Returns the completion for a write, and a future that is ready once the store has called it.
    fn awaited_write(&self) -> (Completion, impl Future<Output = io::Result<()>> + use<>) {
        let (sender, written) = oneshot::channel();
        let done = self.track(move |result| drop(sender.send(result)));

        let closed = |_| io::Error::other("the log was closed before a write completed");
        (done, async move { Ok(written.await.map_err(closed)??) })
    }

    /// Records that a write has completed, which makes the log durable up to `last`: the store
    /// completes its writes in order.
    ///
    /// `truncations` is their count when the write began. After a later truncation, these indexes
    /// may belong to other entries that are not synced yet, so the write does not count.
    fn mark_durable(&self, last: u64, truncations: u64) {
        let mut tail = self.tail();
        if tail.truncations == truncations {
            tail.durable = tail.durable.max(last);
            tail.times.durable.record(last);
            self.publish_durable(&tail);
        }
        tail.evict(self.shared.cache_bytes_max);
    }

    fn publish_durable(&self, tail: &LogTail) {
        assert!(tail.durable <= tail.last_index(), "the log is durable beyond its end");
        self.shared.durable.send_replace(LogIndex(tail.durable));
    }
}

impl LogTail {
    fn last_index(&self) -> u64 {
        self.last.map_or(0, |last| last.index)
    }

    fn push(&mut self, entry: Entry) {
        let encoded_bytes = entry::encoded_len(&entry);
        self.size.append(entry.log_id.index, encoded_bytes as u64);
        self.last = Some(entry.log_id);
        if let EntryPayload::Membership(_) = entry.payload {
            self.last_membership_index = entry.log_id.index;
        }

        let bytes = encoded_bytes + size_of::<CachedEntry>();
        self.cache_bytes += bytes;
        self.cache.push_back(CachedEntry { entry, bytes });
    }

    /// Returns the first cached entries of `range`, bounded as in [`Log::read`].
    fn cached(&self, range: Range<u64>, bytes_max: usize) -> Vec<Entry> {
        let Some(first) = self.cache.front().map(CachedEntry::index) else {
            return Vec::new();
        };
        let start = range.start.saturating_sub(first) as usize;
        let end = (range.end.saturating_sub(first) as usize).min(self.cache.len());

        let mut bytes = 0;
        let mut entries = Vec::with_capacity(end.saturating_sub(start).min(1024));
        for cached in self.cache.range(start.min(end)..end) {
            bytes += cached.bytes;
            if bytes > bytes_max && !entries.is_empty() {
                break;
            }
            entries.push(cached.entry.clone());
        }
        entries
    }

    /// Shrinks the cache to `bytes_max`, but keeps all entries that are not durable yet.
    fn evict(&mut self, bytes_max: usize) {
        while self.cache_bytes > bytes_max
            && let Some(oldest) = self.cache.front()
            && oldest.index() <= self.durable
        {
            self.cache_bytes -= oldest.bytes;
            self.cache.pop_front();
        }
        assert_eq!(self.cache.is_empty(), self.cache_bytes == 0, "the cache is miscounted");
    }

    /// Forgets the entries after `last`, or all entries for `None`.
    fn truncate_after(&mut self, last: Option<LogId>) {
        let last_index = last.map(|last| last.index);
        while let Some(newest) = self.cache.back()
            && Some(newest.index()) > last_index
        {
            self.cache_bytes -= newest.bytes;
            self.cache.pop_back();
        }

        // A truncation beyond the end removes nothing and makes nothing durable. A log without
        // entries ends at the last purged one.
        self.last = self.last.min(last).max(self.purged);
        self.durable = self.durable.min(self.last_index());
        self.size.truncate_after(self.last_index());
        if self.last_membership_index > self.last_index() {
            self.last_membership_index = 0;
        }
        self.truncations += 1;
    }

    /// Forgets the entries up to and including `upto`.
    fn purge(&mut self, upto: LogId) {
        let purged = self.purged.map_or(0, |purged| purged.index);
        assert!(upto.index >= purged, "the purge point goes back from {purged} to {upto}");

        while let Some(oldest) = self.cache.front()
            && oldest.index() <= upto.index
        {
            self.cache_bytes -= oldest.bytes;
            self.cache.pop_front();
        }
        self.size.purge(upto.index);
        self.purged = Some(upto);
        self.damage = None;

        // A purge beyond the end follows the installation of a snapshot, whose checkpoint is
        // durable.
        self.last = self.last.max(Some(upto));
        self.durable = self.durable.max(upto.index);
    }
}

impl CachedEntry {
    fn index(&self) -> u64 {
        self.entry.log_id.index
    }
}

impl RaftLogReader<TypeConfig> for Log {
    /// Returns entries without their commands, which bounds their memory.
    ///
    /// openraft calls this to find log ids and memberships, and to collect the entries to apply,
    /// however many they are. The state machine [reads each command](Log::command) in turn.
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> Result<Vec<Entry>, io::Error>
    where
        RB: RangeBounds<u64> + Clone + Debug + openraft::OptionalSend,
    {
        let mut range = half_open(&range);
        let mut entries = Vec::new();

        loop {
            let batch = self.read(range.clone(), Sizes::current().batch_bytes)?;
            let Some(last) = batch.last() else { return Ok(entries) };
            range.start = last.log_id.index + 1;

            for mut entry in batch {
                if let EntryPayload::Normal(proposal) = &mut entry.payload {
                    proposal.command = Bytes::new();
                }
                entries.push(entry);
            }
        }
    }

    /// Returns complete entries, for replication.
    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, io::Error> {
        match self.read(start..end, Sizes::current().batch_bytes) {
            // openraft tries again, and sends a snapshot once the entries are purged.
            Err(error) if error.is_corrupt() => Ok(Vec::new()),
            entries => Ok(entries?),
        }
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.tail().vote)
    }
}

impl RaftLogStorage<TypeConfig> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let tail = self.tail();
        Ok(LogState { last_purged_log_id: tail.purged, last_log_id: tail.last })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let stored = self.tail().vote;
        let term = self.promised_term();
        assert!(vote.leader_id.term >= term, "the term goes back from {term} to {vote}");
        self.tail().promised_term = vote.leader_id.term;

        let saved = self.submit_vote(lock(&self.shared.submitted_vote).insert(*vote));

        // openraft saves a vote again when its candidate has won. Raft needs only the term and the
        // candidate to be durable, and waiting for a second sync would hold up the first heartbeats.
        if stored.is_none_or(|stored| stored.leader_id != vote.leader_id) {
            let begun = runtime::now();
            self.tail().vote_fresh_until = None;
            let result = saved.await;
            let took = begun.elapsed().min(VOTE_FRESH_MAX);
            self.tail().vote_fresh_until = Some(runtime::now() + took);
            result?;
        }

        self.tail().vote = Some(*vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        if let Some(committed) = committed {
            self.shared.store.save_committed(encode_log_id(&committed));
            let mut tail = self.tail();
            tail.committed = Some(committed);
            tail.times.committed.record(committed.index);
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        let tail = self.tail();
        // The commit index is written along with entries, and may name one that a crash tore off.
        Ok(tail.committed.min(tail.last))
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: IOFlushed<TypeConfig>,
    ) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + openraft::OptionalSend,
        I::IntoIter: openraft::OptionalSend,
    {
        // Cache the entries first: replication reads them while the store is still writing.
        let mut records = Vec::new();
        let mut tail = self.tail();
        for entry in entries {
            records.push(encode_record(&entry));
            tail.push(entry);
        }

        let last = tail.last_index();
        let truncations = tail.truncations;
        drop(tail);

        let log = self.clone();
        let done = self.track(move |result| {
            if result.is_ok() {
                log.mark_durable(last, truncations);
            }
            callback.io_completed(result.map_err(io::Error::from));
        });
        self.shared.store.append(records, done);
        Ok(())
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        let upto = last_log_id.map(|last| LogIndex(last.index));
        let applied = self.shared.state.view().position().clone();
        if !applied.is_start() && upto < Some(applied.index) {
            let reason = format!("cannot truncate applied entry {}", applied.index);
            return Err(io::Error::other(reason));
        }

        let (last, truncations) = {
            let mut tail = self.tail();
            tail.truncate_after(last_log_id);
            self.publish_durable(&tail);
            (tail.last_index(), tail.truncations)
        };

        // The installation of a snapshot may follow, and must not reach the disk first: after a
        // crash, the removed entries would continue its state.
        let (done, truncated) = self.awaited_write();
        self.shared.store.truncate_after(upto, done);
        truncated.await?;

        self.mark_durable(last, truncations);
        Ok(())
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        // After a crash, the state is rebuilt from the checkpoint and all entries that follow it.
        let checkpointed = self.shared.state.checkpoint_position().index;
        if log_id.index > checkpointed.0 {
            return Err(io::Error::other(format!(
                "cannot purge up to {}: the last checkpoint is at {checkpointed}",
                log_id.index
            )));
        }

        let mut tail = self.tail();
        tail.purge(log_id);
        self.publish_durable(&tail);
        drop(tail);

        let point = PurgePoint { upto: LogIndex(log_id.index), log_id: encode_log_id(&log_id) };
        self.shared.store.purge(point, self.track(drop));
        Ok(())
    }
}

pub(crate) fn half_open<RB: RangeBounds<u64>>(range: &RB) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(start) => start + 1,
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(end) => end + 1,
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    start..end
}

fn encode_record(entry: &Entry) -> LogRecord {
    let mut bytes = Vec::with_capacity(entry::encoded_len(entry));
    entry::encode_into(entry, &mut bytes);
    LogRecord { index: LogIndex(entry.log_id.index), payload: bytes.into() }
}

pub(crate) fn decode_record(record: LogRecord) -> Result<Entry, StorageError> {
    entry::decode(record.index.0, record.payload)
}

fn corrupt(reason: String) -> StorageError {
    StorageError::corrupt("the log", reason)
}
