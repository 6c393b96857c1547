//! Runs openraft's test suite for logs and state machines on ours, in memory and on disk.
//!
//! The suite does things that never happen in a running replica. It begins a log at entry 1,
//! applies entries that are in no log (some with gaps before them), purges a log without a
//! checkpoint, and installs a snapshot that was never sent. Two thin wrappers first do what the
//! replica would have done, and pass all other calls through.
#![allow(clippy::unwrap_used, reason = "tests")]

use super::apply::Applier;
use super::clock::ClusterClock;
use super::log::{Log, half_open};
use super::position::encode_position;
use super::snapshot::{SnapshotBuilder, SnapshotCounters, SnapshotData};
use super::types::{Entry, LogId, StoredMembership, TypeConfig, Vote};
use crate::config::Config;
use crate::machine::clock::Stamp;
use crate::mvcc::transfer::SnapshotSink;
use crate::mvcc::{State, StateEntry};
use crate::storage::disk::{Disk, RealDisk};
use crate::storage::memory::{MemLog, MemState};
use crate::storage::redb::RedbState;
use crate::storage::wal::{Wal, WalConfig};
use crate::storage::{StateStore, Storage};
use crate::types::LogIndex;
use futures_util::{Stream, TryStreamExt, stream};
use openraft::alias::{SnapshotMetaOf, SnapshotOf};
use openraft::storage::{
    EntryResponder, IOFlushed, LogState, RaftLogReader, RaftLogStorage, RaftStateMachine,
};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{AnyError, EntryPayload, OptionalSend, StorageError};
use std::fmt::Debug;
use std::io;
use std::ops::{Range, RangeBounds};
use std::sync::{Arc, OnceLock};
use tempfile::TempDir;
use tokio::sync::{Mutex, watch};

/// A log that may begin at any index, and makes the checkpoint that a purge requires.
#[derive(Clone)]
struct TestLog {
    log: Log,
    state: Arc<Mutex<State>>,
    /// The first entry ever appended.
    first: Arc<OnceLock<u64>>,
}

impl TestLog {
    /// Returns `range` without the part before the first entry.
    fn clip(&self, range: &impl RangeBounds<u64>) -> Range<u64> {
        let range = half_open(range);
        range.start.max(self.first.get().copied().unwrap_or(0))..range.end
    }
}

impl RaftLogReader<TypeConfig> for TestLog {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> Result<Vec<Entry>, io::Error>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        self.log.try_get_log_entries(self.clip(&range)).await
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, io::Error> {
        let Range { start, end } = self.clip(&(start..end));
        self.log.limited_get_log_entries(start, end).await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        self.log.read_vote().await
    }
}

impl RaftLogStorage<TypeConfig> for TestLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        self.log.get_log_state().await
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        self.log.save_vote(vote).await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        self.log.save_committed(committed).await
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        self.log.read_committed().await
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: IOFlushed<TypeConfig>,
    ) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        self.first.get_or_init(|| entries.first().map_or(0, |entry| entry.log_id.index));
        self.log.append(entries, callback).await
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        self.log.truncate_after(last).await
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        let mut state = self.state.lock().await;
        let last = state.position();
        let first = if last.is_start() { log_id.index } else { last.index.0 + 1 };
        let entry =
            |index| StateEntry { index: LogIndex(index), stamp: Stamp::default(), command: None };
        let entries: Vec<StateEntry> = (first..=log_id.index).map(entry).collect();

        state.apply(&entries, encode_position(&log_id, &StoredMembership::default()))?;
        state.checkpointer().checkpoint_now().await?;
        self.log.purge(log_id).await
    }
}

/// A state machine that fills gaps with blank entries, and installs a snapshot that was not
/// transferred as if it had been received.
struct TestStateMachine {
    machine: Applier,
    store: Arc<dyn StateStore>,
    /// Builds the snapshot of a purged log of which no entry was applied: its checkpoint.
    log_snapshots: SnapshotBuilder,
}

impl RaftStateMachine<TypeConfig> for TestStateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        self.machine.applied_state().await
    }

    async fn apply<S>(&mut self, entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let (applied, _) = self.machine.applied_state().await?;
        let mut next = applied.map(|last| last.index + 1);

        let mut complete = Vec::new();
        for (entry, responder) in entries.try_collect::<Vec<EntryResponder<TypeConfig>>>().await? {
            let LogId { leader_id, index } = entry.log_id;
            for missing in next.unwrap_or(index)..index {
                let log_id = LogId::new(leader_id, missing);
                complete.push(Ok((Entry { log_id, payload: EntryPayload::Blank }, None)));
            }
            next = Some(index + 1);
            complete.push(Ok((entry, responder)));
        }

        self.machine.apply(stream::iter(complete)).await
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        if self.machine.applied_state().await.is_ok_and(|(applied, _)| applied.is_some()) {
            // Our builder uses the last checkpoint; the suite expects everything that was applied.
            let builder = self.machine.get_snapshot_builder().await;
            let checkpoint = builder.checkpointer.checkpoint_now().await;
            checkpoint.expect("a state in a test makes a checkpoint");
            return builder;
        }
        let SnapshotBuilder { checkpointer, reader } = &self.log_snapshots;
        SnapshotBuilder { checkpointer: checkpointer.clone(), reader: reader.clone() }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<TypeConfig>,
        snapshot: SnapshotData,
    ) -> Result<(), io::Error> {
        let SnapshotData::Source(mut source) = snapshot else {
            return self.machine.install_snapshot(meta, snapshot).await;
        };
        let mut sink = SnapshotSink::begin(&*self.store, None)?;
        while let Some(chunk) = source.next_chunk()? {
            sink.take_chunk(&chunk)?;
        }
        let received = SnapshotData::Verified(Box::new(sink.verify()?), None);
        self.machine.install_snapshot(meta, received).await
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<SnapshotOf<TypeConfig, SnapshotData>>, io::Error> {
        self.machine.get_current_snapshot().await
    }
}

/// Creates the storage of one test.
struct Stores(fn(&TempDir) -> Storage);

/// Lives as long as a test: its directory, and the sender of a watch.
type Guard = (TempDir, watch::Sender<LogIndex>);

impl StoreBuilder<TypeConfig, TestLog, TestStateMachine, Guard> for Stores {
    async fn build(&self) -> Result<(Guard, TestLog, TestStateMachine), StorageError<TypeConfig>> {
        let failed = |error: crate::error::StorageError| StorageError::read(AnyError::new(&error));
        let directory = tempfile::tempdir().unwrap();
        let Storage { log, state: store } = (self.0)(&directory);

        // The suite never appends what it applies: treat all of it as durable.
        let (everything, durable) = watch::channel(LogIndex(u64::MAX));
        let state = State::open(store.clone(), durable.clone(), Config::default());

        // The log has a state of its own, whose checkpoints bound its purges.
        let bound_store = Arc::new(MemState::new());
        let bound = State::open(bound_store.clone(), durable, Config::default()).map_err(failed)?;
        let log = Log::open(log, bound.reader(), watch::Sender::new(LogIndex(0)), 1 << 20);
        let log = log.map_err(failed)?;

        let clock = Arc::new(ClusterClock::new(0));
        let counters = Arc::new(SnapshotCounters::default());
        let machine = Applier::new(state.map_err(failed)?, None, clock, counters);
        let machine = machine.map_err(failed)?;

        let log_snapshots =
            SnapshotBuilder { checkpointer: bound.checkpointer(), reader: bound.reader() };
        let log = TestLog { log, state: Arc::new(Mutex::new(bound)), first: Arc::default() };
        Ok(((directory, everything), log, TestStateMachine { machine, store, log_snapshots }))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn openraft_suite_passes_in_memory() {
    let stores =
        Stores(|_| Storage { log: Arc::new(MemLog::new()), state: Arc::new(MemState::new()) });
    Suite::test_all(stores).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn openraft_suite_passes_on_disk() {
    let stores = Stores(|directory| {
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        let log = directory.path().join("log");
        Wal::create(&disk, &log, 1, WalConfig::default()).unwrap();
        Storage {
            log: Arc::new(Wal::open(disk.clone(), &log, 1, WalConfig::default()).unwrap()),
            state: Arc::new(RedbState::create(disk, directory.path(), 1 << 20).unwrap()),
        }
    });
    Suite::test_all(stores).await.unwrap();
}
