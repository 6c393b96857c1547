//! A state under test, with a log that is durable on demand, and a store that records commits.

use axon_core::internals::machine::clock::Stamp;
use axon_core::internals::machine::commands::{
    AllocateNode, Bootstrap, Command, Delete, LoggedCommand, OpenSession, Outcome, Put, packed,
};
use axon_core::internals::mvcc::{Position, State, StateEntry, StateReader, View};
use axon_core::internals::storage::memory::MemState;
use axon_core::internals::types::{RequestId, SessionId};
use axon_core::settings::Settings;
use axon_core::storage::{
    Replacement, Result, RowChange, StateStore, StateView, StorageError, Table,
};
use axon_core::{ClusterId, Config, LogIndex, NodeId};
use axon_testkit::fill;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::future::Future;
use std::ops::Bound;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;

pub const CLUSTER: ClusterId = ClusterId(0xa40);

/// Runs `test` on one thread with a paused clock. Workers are tasks, which run while the test sleeps.
pub fn simulate<F: Future>(test: F) -> F::Output {
    axon_testkit::simulate(7, test)
}

/// Lets all other tasks run until they wait.
pub async fn settle() {
    tokio::time::sleep(Duration::from_millis(500)).await;
}

/// A store that records how far the log was durable at each commit, and fails on demand.
#[derive(Clone, Default)]
pub struct RecordingStore {
    pub store: MemState,
    pub recorded: Arc<Mutex<Recorded>>,
}

#[derive(Default)]
pub struct Recorded {
    pub durable: Option<watch::Receiver<LogIndex>>,
    /// The last durable entry at each commit.
    pub commits: Vec<LogIndex>,
    pub fail: bool,
}

impl StateStore for RecordingStore {
    fn view(&self) -> Result<Arc<dyn StateView>> {
        self.store.view()
    }

    fn commit(&self, changes: &mut dyn Iterator<Item = RowChange>) -> Result<()> {
        let changes: Vec<_> = changes.collect();
        let places: Vec<_> = changes.iter().map(|change| (change.table, &change.key)).collect();
        assert!(places.is_sorted_by(|one, next| one < next), "sorted, each key once");
        let mut recorded = self.recorded.lock().unwrap();
        let durable = recorded.durable.as_ref().map(|durable| *durable.borrow());
        recorded.commits.extend(durable);
        if recorded.fail {
            return Err(StorageError::Mismatch { path: "spy".into(), reason: "on demand".into() });
        }
        self.store.commit(&mut changes.into_iter())
    }

    fn replace(&self) -> Result<Box<dyn Replacement>> {
        self.store.replace()
    }

    fn disk_bytes(&self) -> u64 {
        self.store.disk_bytes()
    }
}

/// A state with a log whose durability the test controls.
pub struct TestReplica {
    pub state: State,
    pub durable: watch::Sender<LogIndex>,
    pub next: u64,
}

pub fn position(index: u64) -> Position {
    Position {
        index: LogIndex(index),
        log_id: Bytes::from(format!("log id {index}")),
        membership: Bytes::from_static(b"members"),
    }
}

pub fn config() -> Config {
    fill!(Config { memory_bytes: Some(256 << 10) })
}

impl TestReplica {
    pub fn open(store: impl StateStore) -> Result<Self> {
        Self::open_with(Arc::new(store), config())
    }

    pub fn open_with(store: Arc<dyn StateStore>, config: Config) -> Result<Self> {
        let (durable, receiver) = watch::channel(LogIndex(u64::MAX));
        let state = State::open(store, receiver, config)?;
        let next = state.position().index.0 + 1;
        Ok(Self { state, durable, next })
    }

    pub fn try_apply(&mut self, commands: &[LoggedCommand]) -> Result<Vec<Outcome>> {
        let entries: Vec<_> = (self.next..)
            .zip(commands)
            .map(|(index, command)| StateEntry {
                index: LogIndex(index),
                stamp: Stamp { cluster_millis: index * 300, ..Stamp::default() },
                command: Some(packed::single(command)),
            })
            .collect();
        let last = self.next + commands.len() as u64 - 1;
        let outcomes = self.state.apply(&entries, position(last))?;
        self.next = last + 1;
        Ok(outcomes)
    }

    pub fn apply(&mut self, commands: &[LoggedCommand]) -> Vec<Outcome> {
        self.try_apply(commands).unwrap()
    }

    pub fn reader(&self) -> StateReader {
        self.state.reader()
    }

    /// Returns the last applied entry, and the hash of the state there.
    pub fn hash(&self) -> (LogIndex, u128) {
        let view = self.reader().view();
        (view.position().index, view.totals().hash)
    }

    pub async fn checkpoint(&self) -> Position {
        self.state.checkpointer().checkpoint_now().await.unwrap()
    }
}

pub fn logged(command: impl Into<Command>) -> LoggedCommand {
    LoggedCommand::repeatable(command)
}

pub fn put(key: &str, value: &str) -> LoggedCommand {
    let copy = |text: &str| Bytes::copy_from_slice(text.as_bytes());
    logged(Put { key: copy(key), value: copy(value) })
}

pub fn delete(key: &str) -> LoggedCommand {
    logged(Delete { key: Bytes::copy_from_slice(key.as_bytes()) })
}

pub fn bootstrap() -> LoggedCommand {
    logged(Bootstrap {
        cluster_id: CLUSTER,
        cluster_version: 1,
        last_node_id: NodeId(3),
        settings: Settings::default(),
    })
}

/// Returns some commands of every kind: puts, overwrites, deletes, a session with outcomes, a joining node.
pub fn sample_commands(rounds: u64) -> Vec<LoggedCommand> {
    let mut commands = vec![bootstrap(), logged(OpenSession)];
    let session = SessionId(2);
    for round in 0..rounds {
        let mut command = match round % 7 {
            6 => delete(&format!("key-{}", round % 11)),
            // Stored apart.
            3 => put(&format!("key-{}", round % 11), &format!("{round}").repeat(600)),
            _ => put(&format!("key-{}", round % 23), &format!("{round}").repeat(20)),
        };
        let lowest_unacknowledged = (round + 1).saturating_sub(20);
        command.request = Some(RequestId { session, sequence: round + 1, lowest_unacknowledged });
        commands.push(command);
    }
    commands.push(logged(AllocateNode { nonce: 5, member: <_>::default() }));
    commands
}

pub type Map = BTreeMap<(Table, Bytes), Bytes>;

/// Returns every row of a view.
pub fn rows(view: &View) -> Result<Map> {
    let mut map = Map::new();
    for table in [Table::Kv, Table::History, Table::Changes, Table::System, Table::Values] {
        for row in view.rows(table, Bound::Unbounded, Bound::Unbounded)? {
            let (key, row) = row?;
            let found = view.row(table, &key)?;
            assert!(found.as_ref() == Some(&row), "a point read agrees with a scan");
            map.insert((table, key), row);
        }
    }
    Ok(map)
}
