//! Reads through the layers, independent of batches and checkpoints.

use super::support::{TestReplica, config, delete, logged, put, rows, sample_commands, simulate};
use axon_core::internals::machine::clock::Stamp;
use axon_core::internals::machine::commands::{Command, Delete, LoggedCommand, OpenSession, Put};
use axon_core::internals::mvcc::{StateEntry, scrub};
use axon_core::internals::storage::memory::MemState;
use axon_core::internals::types::{RequestId, SessionId};
use axon_core::storage::{Direction, RowChange, StateStore, StorageError, Table};
use axon_core::{Config, KeyRange, KeyValue, LogIndex, Revision};
use axon_testkit::fill;
use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use std::ops::Bound;
use std::sync::Arc;

fn keys(pairs: &[KeyValue]) -> String {
    pairs.iter().map(|pair| String::from_utf8_lossy(&pair.key)).collect::<Vec<_>>().join(" ")
}

#[test]
fn reads_merge_the_checkpoint_the_frozen_and_the_active_memtable() {
    simulate(async {
        let mut replica = TestReplica::open(MemState::new()).unwrap();
        replica.apply(&[put("a", "1"), put("b", "1"), put("c", "1"), put("d", "1")]);
        replica.checkpoint().await;
        // This checkpoint waits for the log: its memtable stays frozen.
        replica.durable.send_replace(LogIndex(0));
        replica.apply(&[put("b", "2"), delete("c"), put("e", "2")]);
        let checkpointer = replica.state.checkpointer();
        let waiting = tokio::spawn(async move { checkpointer.checkpoint_now().await });
        super::support::settle().await;
        assert!(!waiting.is_finished());
        replica.apply(&[put("c", "3"), delete("d"), put("aa", "3"), delete("e")]);

        let view = replica.reader().view();
        let all = view.page(&KeyRange::all(), 100, 1 << 20).unwrap();
        assert_eq!(keys(&all), "a aa b c");
        for pair in &all {
            assert_eq!(view.get(&pair.key).unwrap().as_ref(), Some(pair));
        }
        let c = &all[3];
        assert_eq!((c.version, c.create_revision, &c.value[..]), (1, Revision(9), &b"3"[..]));
        assert_eq!(view.get(b"d").unwrap(), None);
        assert_eq!(view.get(b"e").unwrap(), None);
        assert_eq!(view.revision(), Revision(12));
        replica.durable.send_replace(LogIndex(u64::MAX));
        waiting.await.unwrap().unwrap();
        let after = replica.reader().view();
        assert_eq!(rows(&after).unwrap(), rows(&view).unwrap());
    });
}

#[test]
fn a_page_respects_its_range_and_its_limits() {
    simulate(async {
        let mut replica = TestReplica::open(MemState::new()).unwrap();
        replica.apply(&["a", "b", "ba", "bb", "c"].map(|key| put(key, "12345678")));
        let view = replica.reader().view();
        let page = |range: &KeyRange, items, bytes| keys(&view.page(range, items, bytes).unwrap());
        assert_eq!(page(&KeyRange::prefix("b"), 9, 999), "b ba bb");
        assert_eq!(page(&KeyRange::prefix("b"), 2, 999), "b ba");
        assert_eq!(page(&KeyRange::prefix("b"), 9, 19), "b ba");
        assert_eq!(page(&KeyRange::all(), 9, 0), "a", "at least one pair, whatever its size");
        assert_eq!(page(&KeyRange::all(), 0, 999), "");
        let rest = KeyRange { start: Bound::Excluded("b".into()), end: Bound::Unbounded };
        assert_eq!(page(&rest, 9, 999), "ba bb c");
        let inverted =
            KeyRange { start: Bound::Included("c".into()), end: Bound::Included("a".into()) };
        assert_eq!(page(&inverted, 9, 999), "");
    });
}

#[test]
fn a_view_does_not_change_while_apply_and_checkpoints_continue() {
    simulate(async {
        let mut replica = TestReplica::open(MemState::new()).unwrap();
        let mut held = Vec::new();
        for (place, commands) in sample_commands(600).chunks(29).enumerate() {
            replica.apply(commands);
            let view = replica.reader().view();
            held.push((rows(&view).unwrap(), view));
            if place % 4 == 3 {
                replica.checkpoint().await;
            }
        }
        for (rows_then, view) in &held {
            assert_eq!(&rows(view).unwrap(), rows_then);
        }
        assert!(replica.reader().metrics().checkpoint_micros.count() >= 5);
    });
}

#[test]
fn a_batch_is_published_as_a_whole_before_its_index() {
    simulate(async {
        let mut replica = TestReplica::open(MemState::new()).unwrap();
        let before = replica.reader().view();
        let mut applied = replica.reader().applied();
        applied.mark_unchanged();
        replica.apply(&[put("a", "1"), put("b", "1")]);
        assert!(applied.has_changed().unwrap());
        assert_eq!(*applied.borrow(), LogIndex(2));
        assert_eq!(before.page(&KeyRange::all(), 9, 999).unwrap(), []);
        assert_eq!(replica.reader().view().position().index, LogIndex(2));
    });
}

#[test]
fn entries_out_of_order_halt_the_state() {
    for (index, ends) in [(1, 1), (3, 3), (2, 3)] {
        simulate(async {
            let mut replica = TestReplica::open(MemState::new()).unwrap();
            replica.apply(&[put("a", "1")]);
            let entry =
                StateEntry { index: LogIndex(index), stamp: Stamp::default(), command: None };
            let position = super::support::position(ends);
            let error = replica.state.apply(&[entry], position).unwrap_err();
            assert!(matches!(error, StorageError::Mismatch { .. }));
            assert_eq!(replica.try_apply(&[put("b", "1")]), Err(error));
        });
    }
}

#[test]
fn a_row_changed_in_the_engine_fails_reads_and_stops_apply() {
    simulate(async {
        let store = MemState::new();
        let mut replica = TestReplica::open(store.clone()).unwrap();
        replica.apply(&[put("a", "1"), put("b", "1")]);
        replica.checkpoint().await;
        let original = store.view().unwrap().get(Table::Kv, b"a").unwrap().unwrap();
        drop(replica);
        let key = Bytes::from_static(b"b");
        let change = RowChange { table: Table::Kv, key, value: Some(original) };
        store.commit(&mut [change].into_iter()).unwrap();
        let error = TestReplica::open(store.clone()).err().unwrap();
        assert!(matches!(error, StorageError::Corrupt { .. }), "scrubbed at open");

        let unscrubbed = fill!(Config { scrub_bytes_max: 0, ..config() });
        let mut replica = TestReplica::open_with(Arc::new(store), unscrubbed).unwrap();
        let view = replica.reader().view();
        assert_eq!(view.get(b"a").unwrap().unwrap().value, "1");
        let error = view.get(b"b").unwrap_err();
        assert!(matches!(error, StorageError::Corrupt { .. }));
        assert_eq!(replica.reader().damage(), Some(&error));
        assert_eq!(replica.try_apply(&[put("b", "2")]), Err(error.clone()));
        assert_eq!(replica.try_apply(&[put("c", "1")]), Err(error));
    });
}

#[test]
fn a_missing_row_is_found_at_open() {
    simulate(async {
        for table in Table::ALL {
            let store = MemState::new();
            let mut replica = TestReplica::open(store.clone()).unwrap();
            replica.apply(&sample_commands(50));
            replica.checkpoint().await;
            drop(replica);
            let view = store.view().unwrap();
            let mut rows =
                view.scan(table, Bound::Unbounded, Bound::Unbounded, Direction::Forward).unwrap();
            let (key, _) = rows.next().unwrap().unwrap();
            drop(rows);
            store.commit(&mut [RowChange { table, key, value: None }].into_iter()).unwrap();
            let error = match TestReplica::open(store) {
                Ok(replica) => {
                    assert!(matches!(table, Table::History | Table::Changes | Table::Values));
                    replica.reader().damage().unwrap().clone()
                }
                Err(error) => error,
            };
            assert!(matches!(error, StorageError::Corrupt { .. }), "{table:?}");
        }
    });
}

fn any_command() -> impl Strategy<Value = LoggedCommand> {
    let op = (0_u8..12, proptest::option::weighted(0.8, 0_usize..300)).prop_map(|(key, value)| {
        let key = Bytes::from(vec![b'k', key]);
        match value {
            Some(value) => Command::Put(Put { key, value: Bytes::from(vec![7; value]) }),
            None => Command::Delete(Delete { key }),
        }
    });
    (op, proptest::option::of(1_u64..40)).prop_map(|(op, sequence)| {
        let request = sequence.map(|sequence| RequestId {
            session: SessionId(1),
            sequence,
            lowest_unacknowledged: sequence.saturating_sub(10),
        });
        LoggedCommand { request, ..LoggedCommand::repeatable(op) }
    })
}

proptest! {
    #![proptest_config(ProptestConfig {
        failure_persistence: None, cases: 48, ..ProptestConfig::default()
    })]

    /// The rows and their hash are the same, however entries are batched and wherever checkpoints and
    /// restarts happen.
    #[test]
    fn the_state_does_not_depend_on_batches_checkpoints_and_restarts(
        commands in vec(any_command(), 1..60),
        steps in vec((1_usize..9, 0_u8..8), 60),
    ) {
        simulate(async {
            let commands: Vec<_> =
                std::iter::once(logged(OpenSession)).chain(commands).collect();
            let mut unbatched = TestReplica::open(MemState::new()).unwrap();
            let expected = unbatched.apply(&commands);

            let store = MemState::new();
            let mut replica = TestReplica::open(store.clone()).unwrap();
            let (mut rest, mut outcomes) = (commands.as_slice(), Vec::new());
            for (count, event) in steps {
                let (batch, later) = rest.split_at(count.min(rest.len()));
                if batch.is_empty() {
                    break;
                }
                outcomes.extend(replica.apply(batch));
                rest = later;
                if event < 2 {
                    replica.checkpoint().await;
                }
                if event == 0 {
                    drop(replica);
                    replica = TestReplica::open(store.clone()).unwrap();
                }
            }
            if !rest.is_empty() {
                outcomes.extend(replica.apply(rest));
            }
            assert_eq!(outcomes, expected);
            let (view, unbatched_view) = (replica.reader().view(), unbatched.reader().view());
            assert_eq!(rows(&view).unwrap(), rows(&unbatched_view).unwrap());
            assert_eq!(replica.hash(), unbatched.hash());
            assert_eq!(view.totals(), unbatched_view.totals());
            replica.checkpoint().await;
            assert_eq!(scrub(&*store.view().unwrap()).unwrap(), view.totals());
        });
    }
}
