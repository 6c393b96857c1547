//! openraft's log, implemented on a [`LogStore`] with a cache of recent entries.
//!
//! Cached entries are decoded and shared, so that replication and apply neither read the disk nor decode
//! again. Invariants:
//!
//! * An entry that is not durable yet is in the cache, so the store is asked only for what it has.
//! * `durable` never exceeds what this replica's own log holds of the current history: a truncation lowers
//!   it immediately, and only later appends raise it. (It is also 0 before the first entry, which has index
//!   0. No checkpoint is made there: the first node of a cluster applies that entry once its own log is
//!   durable, and a joining node applies more than that in one step.)
//!
//! What a faulty leader can violate is an error, not an assertion: entries are consecutive (the store checks
//! that), applied entries are not truncated, and a purge ends at the checkpoint.

use super::encoding::{EncodedLogId, EncodedVote};
use super::entry;
use super::types::{Entry, LogId, TypeConfig, Vote};
use crate::error::StorageError;
use crate::mvcc::StateReader;
use crate::runtime::{codec, lock};
use crate::sizes::Sizes;
use crate::storage::{Completion, LogRecord, LogStore, PurgeMark};
use crate::types::LogIndex;
use bytes::Bytes;
use openraft::EntryPayload;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::sync::{oneshot, watch};

/// The size of the runs in which the bytes of the log are counted.
const RUN_BYTES: u64 = 1 << 20;

/// The log of one replica. Cheap to clone; clones share everything.
#[derive(Clone)]
pub(crate) struct Log {
    shared: Arc<LogShared>,
}

struct LogShared {
    store: Arc<dyn LogStore>,
    tail: Mutex<LogTail>,
    durable: watch::Sender<LogIndex>,
    state: StateReader,
    cache_bytes_max: usize,
}

struct LogTail {
    purged: Option<LogId>,
    last: Option<LogId>,
    vote: Option<Vote>,
    committed: Option<LogId>,
    cache: VecDeque<CachedEntry>,
    cache_bytes: usize,
    /// Everything up to this index is durable in the store.
    durable: u64,
    /// Counts truncations: an append that completes after a later truncation says nothing about the new
    /// history.
    history: u64,
    /// The approximate size of the log by index: (last index, bytes) of runs of about 1 MiB.
    runs: VecDeque<(u64, u64)>,
}

struct CachedEntry {
    entry: Entry,
    bytes: usize,
}

impl Log {
    /// Opens the log in `store`. The checkpoint of `state` limits purges.
    pub(crate) fn open(
        store: Arc<dyn LogStore>,
        state: StateReader,
        durable: watch::Sender<LogIndex>,
        cache_bytes_max: usize,
    ) -> Result<Self, StorageError> {
        let opened = store.opened();
        let purged = opened.purged.as_ref().map(|mark| decode_log_id(&mark.mark)).transpose()?;
        let last = match opened.last {
            Some(index) => Some(read_entry(&*store, index)?.log_id),
            None => purged,
        };
        let mut tail = LogTail {
            vote: opened.vote.as_deref().map(decode_vote).transpose()?,
            committed: opened.committed.as_deref().map(decode_log_id).transpose()?,
            durable: last.as_ref().map_or(0, |last| last.index),
            purged,
            last,
            cache: VecDeque::new(),
            cache_bytes: 0,
            history: 0,
            runs: VecDeque::new(),
        };
        tail.mark_bytes(tail.durable, store.metrics().disk_bytes);
        durable.send_replace(LogIndex(tail.durable));
        let shared = LogShared { store, tail: Mutex::new(tail), durable, state, cache_bytes_max };
        Ok(Self { shared: Arc::new(shared) })
    }

    /// Reports whether nothing was ever written: no entry, no vote.
    pub(crate) fn is_pristine(&self) -> bool {
        let tail = self.tail();
        tail.last.is_none() && tail.vote.is_none()
    }

    /// Returns the index of the last purged entry.
    pub(crate) fn purged_index(&self) -> Option<u64> {
        self.tail().purged.as_ref().map(|purged| purged.index)
    }

    /// Returns the index of the last entry; 0 when there is none.
    pub(crate) fn last_index(&self) -> u64 {
        self.tail().last.as_ref().map_or(0, |last| last.index)
    }

    /// Returns the index of the last entry that is synced.
    pub(crate) fn durable_index(&self) -> u64 {
        self.tail().durable
    }

    /// Returns the highest index whose purge leaves about `bytes` of log; 0 when there are no more. A purge
    /// beyond the last checkpoint is rejected.
    pub(crate) fn purgeable(&self, bytes: u64) -> u64 {
        let tail = self.tail();
        let total: u64 = tail.runs.iter().map(|(_, size)| size).sum();
        let mut excess = total.saturating_sub(bytes);
        let mut upto = 0;
        for (index, size) in &tail.runs {
            if excess < *size {
                break;
            }
            excess -= size;
            upto = *index;
        }
        upto
    }

    /// Reads the first entries of `range`, which must be applied; none if the first one is purged.
    pub(crate) fn read_applied(
        &self,
        range: Range<u64>,
        bytes_max: usize,
    ) -> io::Result<Vec<LogRecord>> {
        // Between the installation of a snapshot and the purge, the log may have entries that were never committed. If it has
        // the last applied one, all before are committed (log matching: Raft paper, section 5.3).
        let applied = self.shared.state.view().position().clone();
        let last = self.read(applied.index.0..applied.index.0 + 1, 0)?.pop();
        let matches = last.is_some_and(|last| encode_log_id(&last.log_id) == applied.log_id);
        let entries = if matches { self.read(range.clone(), bytes_max)? } else { Vec::new() };
        let consecutive =
            entries.iter().zip(range).take_while(|(it, index)| it.log_id.index == *index);
        Ok(consecutive.map(|(entry, _)| encode_record(entry)).collect())
    }

    /// Reads the command of a committed entry that is not applied yet.
    pub(super) fn command(&self, log_id: LogId) -> io::Result<Bytes> {
        match self.read(log_id.index..log_id.index + 1, 0)?.pop() {
            Some(Entry { log_id: found, payload: EntryPayload::Normal(proposal) })
                if found == log_id =>
            {
                Ok(proposal.command)
            }
            _ => Err(corrupt(format!("the committed entry {} is missing", log_id.index)).into()),
        }
    }

    fn tail(&self) -> MutexGuard<'_, LogTail> {
        lock(&self.shared.tail)
    }

    /// Reads the first entries of `range`: at most `bytes_max`, unless the first one is larger. So they
    /// fit into a frame.
    fn read(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<Entry>> {
        let tail = self.tail();
        let first = tail.purged.as_ref().map_or(0, |purged| purged.index + 1);
        let start = range.start.max(first);
        let end = range.end.min(tail.last.as_ref().map_or(0, |last| last.index + 1));
        if start >= end {
            return Ok(Vec::new());
        }

        let first_cached = tail.cache.front().map_or(end, |cached| cached.entry.log_id.index);
        if start >= first_cached {
            return Ok(tail.cached(start..end, bytes_max));
        }
        drop(tail);

        let stored = LogIndex(start)..LogIndex(end.min(first_cached));
        let records = self.shared.store.read(stored, bytes_max)?;
        records.into_iter().map(|record| Ok(decode_record(record)?)).collect()
    }

    /// Called by the store when an append is durable, in the order of the appends.
    fn appended(&self, last: u64, history: u64) {
        let mut tail = self.tail();
        if tail.history == history {
            tail.durable = tail.durable.max(last);
            self.shared.durable.send_replace(LogIndex(tail.durable));
        }
        tail.evict(self.shared.cache_bytes_max);
    }
}

impl LogTail {
    fn mark_bytes(&mut self, last: u64, bytes: u64) {
        match self.runs.back_mut() {
            Some((index, run)) if *run < RUN_BYTES => {
                *index = last;
                *run += bytes;
            }
            _ => self.runs.push_back((last, bytes)),
        }
    }

    fn cached(&self, range: Range<u64>, bytes_max: usize) -> Vec<Entry> {
        let Some(first) = self.cache.front().map(|cached| cached.entry.log_id.index) else {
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

    fn evict(&mut self, bytes_max: usize) {
        while self.cache_bytes > bytes_max {
            match self.cache.front() {
                Some(oldest) if oldest.entry.log_id.index <= self.durable => {
                    self.cache_bytes -= oldest.bytes;
                    self.cache.pop_front();
                }
                _ => break,
            }
        }
        assert_eq!(self.cache.is_empty(), self.cache_bytes == 0, "the cache is miscounted");
    }

    fn truncate_cache(&mut self, last: Option<u64>) {
        while self.cache.back().is_some_and(|newest| Some(newest.entry.log_id.index) > last) {
            self.cache_bytes -= self.cache.pop_back().map_or(0, |newest| newest.bytes);
        }
    }
}

impl RaftLogReader<TypeConfig> for Log {
    /// Returns entries without their commands. openraft calls this to find log ids and memberships, and to collect
    /// the entries to apply, however many they are. The state machine [reads each command](Log::command) in turn.
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> Result<Vec<Entry>, io::Error>
    where
        RB: RangeBounds<u64> + Clone + Debug + openraft::OptionalSend,
    {
        let mut range = half_open(&range);
        let mut entries = Vec::new();

        loop {
            let run = self.read(range.clone(), Sizes::current().batch_bytes)?;
            let Some(last) = run.last() else { return Ok(entries) };
            range.start = last.log_id.index + 1;

            for mut entry in run {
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
        self.read(start..end, Sizes::current().batch_bytes)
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
        let term = self.tail().vote.map_or(0, |vote| vote.leader_id.term);
        assert!(vote.leader_id.term >= term, "the term goes back from {term} to {vote}");
        let (done, saved) = oneshot::channel();
        self.shared.store.save_vote(
            encode_vote(vote),
            Box::new(move |result| {
                let _ = done.send(result);
            }),
        );
        let result = saved.await;
        result.map_err(|_| io::Error::other("the log was closed before the vote was saved"))??;
        self.tail().vote = Some(*vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        if let Some(committed) = committed {
            self.shared.store.save_committed(encode_log_id(&committed));
            self.tail().committed = Some(committed);
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        let tail = self.tail();
        // It is written along with entries, and may name one that a crash has torn off.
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
        let mut records = Vec::new();
        let mut tail = self.tail();
        let mut size = 0;
        for entry in entries {
            let record = encode_record(&entry);
            size += record.payload.len();
            records.push(record);
            tail.last = Some(entry.log_id);
            let bytes = entry::encoded_len(&entry) + size_of::<CachedEntry>();
            tail.cache_bytes += bytes;
            tail.cache.push_back(CachedEntry { entry, bytes });
        }
        let history = tail.history;
        let last = tail.last.as_ref().map_or(0, |last| last.index);
        tail.mark_bytes(last, size as u64);
        drop(tail);
        let log = self.clone();
        let done: Completion = Box::new(move |result| {
            if result.is_ok() {
                log.appended(last, history);
            }
            callback.io_completed(result.map_err(io::Error::from));
        });
        self.shared.store.append(records, done);
        Ok(())
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        let upto = last_log_id.map(|last| last.index);
        let applied = self.shared.state.view().position().clone();
        if !applied.is_start() && upto < Some(applied.index.0) {
            return Err(io::Error::other(format!(
                "cannot truncate applied entry {}",
                applied.index
            )));
        }
        let (last, history) = {
            let mut tail = self.tail();
            tail.truncate_cache(upto);
            // A truncation beyond the end removes nothing and makes nothing durable.
            tail.last = tail.last.min(last_log_id).max(tail.purged);
            let last = tail.last.map_or(0, |last| last.index);
            tail.history += 1;
            tail.durable = tail.durable.min(last);
            self.shared.durable.send_replace(LogIndex(tail.durable));
            (last, tail.history)
        };
        // The store orders it before every later append, so there is no need to wait.
        let log = self.clone();
        let done: Completion = Box::new(move |result| {
            if result.is_ok() {
                log.appended(last, history);
            }
        });
        self.shared.store.truncate_after(upto.map(LogIndex), done);
        Ok(())
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        let checkpointed = self.shared.state.checkpoint_position().index;
        if log_id.index > checkpointed.0 {
            return Err(io::Error::other(format!(
                "cannot purge up to {}: the last checkpoint is at {checkpointed}",
                log_id.index
            )));
        }
        {
            let mut tail = self.tail();
            let purged = tail.purged.map_or(0, |purged| purged.index);
            assert!(log_id.index >= purged, "the purge mark goes back from {purged} to {log_id}");
            while tail.cache.front().is_some_and(|oldest| oldest.entry.log_id.index <= log_id.index)
            {
                tail.cache_bytes -= tail.cache.pop_front().map_or(0, |oldest| oldest.bytes);
            }
            while tail.runs.front().is_some_and(|(last, _)| *last <= log_id.index) {
                tail.runs.pop_front();
            }
            tail.last = tail.last.max(Some(log_id));
            tail.purged = Some(log_id);
            // A purge beyond the end follows the installation of a snapshot, whose checkpoint is durable.
            tail.durable = tail.durable.max(log_id.index);
            self.shared.durable.send_replace(LogIndex(tail.durable));
        }
        let mark = PurgeMark { upto: LogIndex(log_id.index), mark: encode_log_id(&log_id) };
        self.shared.store.purge(mark, Box::new(|_| {}));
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

fn read_entry(store: &dyn LogStore, index: LogIndex) -> Result<Entry, StorageError> {
    let record = store
        .read(index..index.next(), usize::MAX)?
        .pop()
        .ok_or_else(|| corrupt(format!("cannot read the last record, {index}")))?;
    decode_record(record)
}

fn encode_record(entry: &Entry) -> LogRecord {
    let mut bytes = Vec::with_capacity(entry::encoded_len(entry));
    entry::encode_into(entry, &mut bytes);
    LogRecord { index: LogIndex(entry.log_id.index), payload: bytes.into() }
}

pub(crate) fn decode_record(record: LogRecord) -> Result<Entry, StorageError> {
    entry::decode(record.index.0, record.payload)
}

pub(crate) fn encode_log_id(log_id: &LogId) -> Bytes {
    codec::encode(&EncodedLogId::from(*log_id))
}

pub(crate) fn decode_log_id(bytes: &[u8]) -> Result<LogId, StorageError> {
    let log_id: EncodedLogId = codec::decode(bytes).map_err(|error| corrupt(error.to_string()))?;
    Ok(log_id.into())
}

pub(crate) fn encode_vote(vote: &Vote) -> Bytes {
    codec::encode(&EncodedVote::from(*vote))
}

fn decode_vote(bytes: &[u8]) -> Result<Vote, StorageError> {
    let vote: EncodedVote = codec::decode(bytes).map_err(|error| corrupt(error.to_string()))?;
    Ok(vote.into())
}

fn corrupt(reason: String) -> StorageError {
    StorageError::corrupt("the log", reason)
}
