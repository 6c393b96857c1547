//! Tests of what [`Log::open`] makes of the files that a crash leaves.
#![allow(clippy::unwrap_used, reason = "tests")]

use super::{Log, encode_record};
use crate::config::Config;
use crate::machine::clock::Stamp;
use crate::mvcc::{State, StateEntry};
use crate::raft::engine::entry::log_id;
use crate::raft::engine::position::encode_position;
use crate::raft::engine::types::{Entry, StoredMembership};
use crate::storage::LogStore;
use crate::storage::disk::{Disk, RealDisk};
use crate::storage::memory::{MemLog, MemState};
use crate::storage::wal::{Wal, WalConfig};
use crate::types::LogIndex;
use openraft::EntryPayload;
use std::sync::Arc;
use tokio::sync::watch;

fn open(store: impl LogStore, state: &State) -> Log {
    Log::open(Arc::new(store), state.reader(), watch::Sender::default(), 1 << 20).unwrap()
}

fn empty_state(durable: watch::Receiver<LogIndex>) -> State {
    State::open(Arc::new(MemState::new()), durable, Config::default()).unwrap()
}

pub(crate) fn empty_log() -> Log {
    open(MemLog::new(), &empty_state(watch::channel(LogIndex(0)).1))
}

#[tokio::test]
async fn drops_the_entries_that_a_snapshot_has_replaced() {
    for (snapshot, last) in [
        (log_id(2, 10), log_id(2, 10)),
        (log_id(2, 30), log_id(2, 30)),
        (log_id(1, 10), log_id(1, 20)),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("log");
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        Wal::create(&disk, &path, 1, WalConfig::default()).unwrap();
        let open_store = || Wal::open(disk.clone(), &path, 1, WalConfig::default()).unwrap();

        let blank = |index| Entry { log_id: log_id(1, index), payload: EntryPayload::Blank };
        let store = open_store();
        store.append((0..=20).map(|index| encode_record(&blank(index))).collect(), Box::new(drop));
        store.close();

        let (_everything, durable) = watch::channel(LogIndex(u64::MAX));
        let mut state = empty_state(durable);
        let index = LogIndex(snapshot.index);
        let applied = [StateEntry { index, stamp: Stamp::default(), command: None }];
        state.apply(&applied, encode_position(&snapshot, &StoredMembership::default())).unwrap();
        state.checkpointer().checkpoint_now().await.unwrap();

        for _ in 0..2 {
            let log = open(open_store(), &state);
            assert_eq!(log.history().last, Some(last));
            log.shared.store.close();
        }
    }
}
