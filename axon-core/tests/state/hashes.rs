//! Recorded hashes, and scrubs of the checkpoint.

use super::support::{TestReplica, config, delete, logged, put, sample_commands, simulate};
use axon_core::internals::machine::commands::{
    Command, Compact, CompareHashes, HashComparison, HashReport, LoggedCommand, RecordHash,
    RecordedHash, Sweep,
};
use axon_core::internals::mvcc::{HashRecord, Scrub};
use axon_core::internals::runtime::simulation;
use axon_core::internals::sizes::{SHRINK_MAX, Sizes};
use axon_core::internals::storage::memory::MemState;
use axon_core::internals::tamper;
use axon_core::storage::{Direction, RowChange, StateStore, StorageError, Table};
use axon_core::{Config, LogIndex, NodeId, Revision};
use axon_testkit::fill;
use bytes::Bytes;
use std::ops::Bound;
use std::sync::Arc;

/// Returns the sample commands, with requests to record the hash in between.
fn commands_with_hash_records() -> Vec<LoggedCommand> {
    let mut commands = Vec::new();
    for (at, command) in sample_commands(60).into_iter().enumerate() {
        commands.push(command);
        if at % 7 == 3 {
            commands.push(logged(RecordHash));
        }
    }
    commands
}

#[test]
fn recorded_hashes_depend_on_the_log_alone() {
    simulate(async {
        let commands = commands_with_hash_records();
        let indexes: Vec<u64> = (1..)
            .zip(&commands)
            .filter(|(_, command)| command.command == Command::RecordHash(RecordHash))
            .map(|(index, _)| index)
            .collect();
        let last: Vec<u64> = indexes[indexes.len() - 3..].to_vec();
        let mut found: Vec<Vec<HashRecord>> = Vec::new();
        for (batch, checkpoints) in [(1, false), (1, true), (5, false), (16, true), (999, false)] {
            let store = MemState::new();
            let mut replica = TestReplica::open(store.clone()).unwrap();
            for (at, chunk) in commands.chunks(batch).enumerate() {
                replica.apply(chunk);
                if checkpoints {
                    replica.checkpoint().await;
                }
                // Restart from the last checkpoint, well before the last hash records.
                let early = (at + 2) * batch < last[0] as usize;
                if checkpoints && early && at % 2 == 1 {
                    drop(replica);
                    replica = TestReplica::open(store.clone()).unwrap();
                }
            }
            let reader = replica.reader();
            let hash_records =
                last.iter().map(|index| reader.hash_record_at(LogIndex(*index)).unwrap());
            found.push(hash_records.collect());
            assert_eq!(reader.last_hash_record().unwrap().index.0, *last.last().unwrap());
        }
        assert!(found.iter().all(|hash_records| *hash_records == found[0]), "{found:#?}");
        let hashes: std::collections::BTreeSet<u128> =
            found[0].iter().map(|hash_record| hash_record.hash).collect();
        assert_eq!(hashes.len(), last.len(), "each state has its own hash");
    });
}

#[test]
fn a_recorded_hash_is_that_of_the_applied_state() {
    simulate(async {
        let mut replica = TestReplica::open(MemState::new()).unwrap();
        replica.apply(&sample_commands(20));
        let before = replica.reader().view().totals();
        replica.apply(&[logged(RecordHash)]);
        let view = replica.reader().view();
        assert_eq!(view.totals(), before);
        let hash_record = replica.reader().last_hash_record().unwrap();
        let expected = (view.position().index, view.revision(), before.hash);
        assert_eq!((hash_record.index, hash_record.revision, hash_record.hash), expected);

        // Only the latest hash records are stored.
        replica.apply(&vec![logged(RecordHash); 40]);
        assert_eq!(replica.reader().hash_record_at(hash_record.index), None);
        assert!(replica.reader().hash_record_at(view.position().index.next()).is_none());
    });
}

#[test]
fn a_comparison_is_published_and_changes_nothing() {
    simulate(async {
        let mut replica = TestReplica::open(MemState::new()).unwrap();
        replica.apply(&sample_commands(20));
        let before = replica.reader().view().totals();
        let mut compared = replica.reader().compared();
        assert_eq!(*compared.borrow_and_update(), None);
        let report =
            HashReport { id: NodeId(1), votes: true, recorded: RecordedHash::Hash(before.hash) };
        let comparison = HashComparison { index: LogIndex(9), reports: vec![report] };
        replica.apply(&[logged(CompareHashes(comparison.clone()))]);
        assert!(compared.has_changed().unwrap());
        assert_eq!(*compared.borrow(), Some(comparison));
        assert_eq!(replica.reader().view().totals(), before);
    });
}

/// Scrubs the checkpoint in chunks of `bytes`; returns their number.
fn scrub(replica: &TestReplica, bytes: u64) -> Result<usize, StorageError> {
    let mut scrub = Scrub::begin(&replica.reader()).unwrap();
    for chunks in 1.. {
        if scrub.verify_chunk(bytes)? {
            let totals = replica.reader().view().totals();
            let all = (totals.rows.iter().sum(), totals.bytes.iter().sum());
            assert_eq!((scrub.rows_read(), scrub.bytes_read()), all, "everything was read");
            return Ok(chunks);
        }
    }
    unreachable!("a scrub ends")
}

#[test]
fn a_scrub_reads_all_rows_in_chunks() {
    simulate(async {
        let mut replica = TestReplica::open(MemState::new()).unwrap();
        assert!(Scrub::begin(&replica.reader()).is_none(), "the state is empty");
        replica.apply(&sample_commands(60));
        assert!(Scrub::begin(&replica.reader()).is_none(), "nothing is on disk");
        replica.checkpoint().await;
        let (one, few, many) =
            (scrub(&replica, 1), scrub(&replica, 500), scrub(&replica, u64::MAX));
        let rows: u64 = replica.reader().view().totals().rows.iter().sum();
        assert_eq!(one, Ok(rows as usize + 1));
        assert!(few.unwrap() > 5);
        assert_eq!(many, Ok(1));
    });
}

#[test]
fn a_scrub_ends_although_every_chunk_is_followed_by_writes_and_a_restart() {
    simulate(async {
        let store = MemState::new();
        let mut replica = TestReplica::open(store.clone()).unwrap();
        replica.apply(&sample_commands(60));

        for round in 0..100 {
            replica.checkpoint().await;
            replica = TestReplica::open(store.clone()).unwrap();
            let mut scrub = Scrub::begin(&replica.reader()).unwrap();
            let is_complete = scrub.verify_chunk(500).unwrap();
            assert_eq!(scrub.was_resumed(), round > 0);
            if is_complete {
                return assert!(round > 5);
            }
            replica.apply(&churn(round));
        }
        panic!("the scrub starts over, or chases the new values");
    });
}

/// Changes, creates and deletes keys all over the sample, and sweeps a little of its history.
fn churn(round: u64) -> [LoggedCommand; 4] {
    [
        put(&format!("key-{}", round * 7 % 30), &"v".repeat(600)),
        delete(&format!("key-{}", round * 11 % 30)),
        logged(Compact { upto: Revision(2 * round + 2), is_requested: false }),
        logged(Sweep { limit: 2 }),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scrub_accounts_for_the_writes_during_its_chunks() {
    let mut replica = TestReplica::open(MemState::new()).unwrap();
    replica.apply(&sample_commands(60));
    replica.checkpoint().await;

    let mut scrub = Scrub::begin(&replica.reader()).unwrap();
    let (chunks, scrubbed_chunks) = std::sync::mpsc::sync_channel(0);
    let scrubbing = std::thread::spawn(move || {
        for _ in 0..500 {
            chunks.send(()).unwrap();
            scrub.verify_chunk(4_000).unwrap();
        }
    });

    for (round, ()) in (0..).zip(scrubbed_chunks) {
        replica.apply(&churn(round));
    }
    scrubbing.join().unwrap();
}

/// Every row of the checkpoint that the hash covers.
fn all_rows(store: &MemState) -> Vec<(Table, Bytes)> {
    let view = store.view().unwrap();
    let mut rows = Vec::new();
    for table in [Table::Kv, Table::History, Table::Changes, Table::System] {
        let found =
            view.scan(table, Bound::Unbounded, Bound::Unbounded, Direction::Forward).unwrap();
        rows.extend(found.map(|row| (table, row.unwrap().0)));
    }
    rows
}

#[test]
fn a_scrub_detects_missing_rows_and_changed_ones_with_valid_checksums() {
    simulate(async {
        let store = MemState::new();
        let mut replica = TestReplica::open(store.clone()).unwrap();
        replica.apply(&sample_commands(60));
        replica.checkpoint().await;
        drop(replica);
        let rows = all_rows(&store);
        assert!(rows.len() > 60);
        for (table, key) in rows {
            let checksummed = store.view().unwrap().get(table, &key).unwrap();
            let commit = |value| {
                let change = RowChange { table, key: key.clone(), value };
                store.commit(&mut [change].into_iter()).unwrap();
            };
            for missing in [false, true] {
                if missing {
                    commit(None);
                } else {
                    assert!(tamper(&store, table, &key, 3).unwrap());
                }
                let unscrubbed = fill!(Config { scrub_bytes_max: 0, ..config() });
                let opened = TestReplica::open_with(Arc::new(store.clone()), unscrubbed);
                let found = opened.and_then(|replica| scrub(&replica, 500));
                let detected = matches!(found, Err(StorageError::Corrupt { .. }));
                assert!(detected, "{table:?} {key:?}, missing: {missing}: {found:?}");
            }
            commit(checksummed);
        }
        assert!(TestReplica::open(store).unwrap().reader().was_scrubbed_at_open());
    });
}

#[test]
fn a_store_with_many_keys_separates_smaller_values_also_after_a_restart() {
    simulate(async {
        simulation::set_shrink(SHRINK_MAX);
        let Sizes { inline_value_bytes_max, small_store_keys_max, .. } = Sizes::current();
        let value = "v".repeat(inline_value_bytes_max);
        let puts = (0..=small_store_keys_max + 3).map(|key| put(&key.to_string(), &value));

        let store = MemState::new();
        for put in puts.clone() {
            let mut restarted = TestReplica::open(store.clone()).unwrap();
            restarted.apply(&[put]);
            restarted.checkpoint().await;
        }

        let mut batched = TestReplica::open(MemState::new()).unwrap();
        batched.apply(&puts.collect::<Vec<_>>());
        assert_eq!(batched.hash(), TestReplica::open(store).unwrap().hash());

        let [.., separate_values] = batched.reader().view().totals().rows;
        assert_eq!(separate_values, 3);
    });
}
