//! Compaction deletes exactly the compacted rows, and the bytes of the history are counted.

use super::support::{Map, TestReplica, logged, put, rows, sample_commands, simulate};
use axon_core::Revision;
use axon_core::internals::machine::Metadata;
use axon_core::internals::machine::commands::{
    Command, Compact, Delete, DeleteOutcome, LoggedCommand, Outcome, Put, PutOutcome, Sweep,
    SweepOutcome,
};
use axon_core::internals::machine::rows::{decode_history_key, decode_number};
use axon_core::internals::mvcc::transfer::{SnapshotSink, SnapshotSource};
use axon_core::internals::mvcc::{Totals, View, scrub};
use axon_core::internals::sizes::Sizes;
use axon_core::internals::storage::memory::MemState;
use axon_core::storage::{Direction, StateStore, Table};
use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// The versions of a key by revision; `None`: it was removed.
type Versions = BTreeMap<u64, Option<Bytes>>;

/// A model that is never compacted.
struct UncompactedModel {
    revision: u64,
    compacted: u64,
    swept: u64,
    keys: BTreeMap<Bytes, Versions>,
}

impl UncompactedModel {
    fn new() -> Self {
        Self { revision: 1, compacted: 1, swept: 1, keys: BTreeMap::new() }
    }

    fn run(&mut self, op: &Command, outcome: &Outcome) {
        match (op, outcome) {
            (Command::Put(Put { key, value }), Outcome::Put(PutOutcome { revision, .. })) => {
                self.change(key, *revision, Some(value.clone()));
            }
            (
                Command::Delete(Delete { key }),
                Outcome::Deleted(DeleteOutcome { revision, previous: Some(_) }),
            ) => {
                self.change(key, *revision, None);
            }
            (
                Command::Delete(Delete { key }),
                Outcome::Deleted(DeleteOutcome { previous: None, .. }),
            ) => {
                assert_eq!(self.at(key, self.revision), None, "the key was absent");
            }
            (Command::Compact(Compact { upto, .. }), Outcome::Compacted(compacted)) => {
                self.compacted = self.compacted.max(upto.0.min(self.revision));
                assert_eq!(compacted.0, self.compacted);
            }
            (Command::Sweep(Sweep { limit }), Outcome::Swept(SweepOutcome { upto, more })) => {
                self.swept = self.compacted.min(self.swept + limit);
                assert_eq!((upto.0, *more), (self.swept, self.swept < self.compacted));
            }
            other => panic!("{other:?}"),
        }
    }

    fn change(&mut self, key: &Bytes, revision: Revision, value: Option<Bytes>) {
        self.revision += 1;
        assert_eq!(revision.0, self.revision);
        self.keys.entry(key.clone()).or_default().insert(self.revision, value);
    }

    fn at(&self, key: &Bytes, revision: u64) -> Option<(u64, Bytes)> {
        let (at, value) = self.keys.get(key)?.range(..=revision).next_back()?;
        Some((*at, value.clone()?))
    }

    /// Checks every valid read, and that there are exactly the rows that such reads need.
    fn check(&self, view: &View) {
        assert_eq!(view.revision().0, self.revision);
        assert_eq!((view.compacted_revision().0, view.swept_revision().0), {
            (self.compacted, self.swept)
        });
        let mut history = BTreeSet::new();
        for (key, versions) in &self.keys {
            for revision in self.compacted..=self.revision {
                let found = view.get_at(key, Revision(revision)).unwrap();
                let found = found.map(|pair| (pair.mod_revision.0, pair.value));
                assert_eq!(found, self.at(key, revision), "{key:?} at {revision}");
            }
            // A version is deleted with the revision that superseded it, a tombstone with its own.
            let superseded = versions.keys().skip(1).map(Some).chain([None]);
            for ((revision, value), by) in versions.iter().zip(superseded) {
                let gone_with = value.as_ref().map_or(Some(revision), |_| by);
                if gone_with.is_some_and(|with| *with > self.swept) {
                    history.insert((key.clone(), Revision(*revision)));
                }
            }
        }
        let rows = rows(view).unwrap();
        let keys_of = |table| rows.keys().filter(move |(of, _)| *of == table).map(|(_, key)| key);
        let mut found: BTreeSet<_> =
            keys_of(Table::History).map(|key| decode_history_key(key).unwrap()).collect();
        // The swept revision keeps its row, with what is inlined in it.
        let changes =
            view.changes(Revision(self.swept + 1)).unwrap().flat_map(|changes| changes.unwrap().1);
        for change in changes.filter(|change| change.superseded.is_some()) {
            assert!(
                found.insert((change.key, change.previous.unwrap())),
                "a version is stored once"
            );
        }
        assert_eq!(found, history);

        // Each large version that is left has a value of its own.
        let current = self.keys.keys().filter_map(|key| self.at(key, self.revision));
        let old = history.iter().filter_map(|(key, revision)| self.at(key, revision.0));
        let large = current
            .chain(old)
            .filter(|(_, value)| value.len() > Sizes::DEFAULT.inline_value_bytes_max);
        assert_eq!(keys_of(Table::Values).count(), large.count());

        let changes: Vec<_> =
            keys_of(Table::Changes).map(|key| decode_number(key).unwrap()).collect();
        assert_eq!(changes, (self.swept.max(2)..=self.revision).collect::<Vec<_>>());
        assert_eq!(view.totals().bytes, bytes_of(&rows));
    }
}

/// Bytes of keys and rows in each table.
fn bytes_of(rows: &Map) -> [u64; Table::ALL.len()] {
    Table::ALL.map(|table| {
        let rows = rows.iter().filter(|((of, _), _)| *of == table);
        rows.map(|((_, key), row)| (key.len() + row.len()) as u64).sum()
    })
}

fn any_op() -> impl Strategy<Value = Command> {
    let key = || (0_u8..6).prop_map(|key| Bytes::from(vec![b'k', key, 0]));
    prop_oneof![
        6 => (key(), prop_oneof![0_usize..40, 500_usize..530]).prop_map(|(key, len)| {
            Command::Put(Put { key, value: vec![7; len].into() })
        }),
        3 => key().prop_map(|key| Command::Delete(Delete { key })),
        1 => (0_u64..90).prop_map(|upto| Command::Compact(Compact { upto: Revision(upto), is_requested: true })),
        2 => (0_u64..20).prop_map(|limit| Command::Sweep(Sweep { limit })),
    ]
}

fn meta(store: &MemState) -> Vec<(Bytes, Bytes)> {
    let view = store.view().unwrap();
    let rows =
        view.scan(Table::Meta, Bound::Unbounded, Bound::Unbounded, Direction::Forward).unwrap();
    rows.collect::<Result<_, _>>().unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig {
        failure_persistence: None, cases: axon_testkit::size(32, 64), ..ProptestConfig::default()
    })]

    #[test]
    fn valid_reads_are_exact_and_no_other_rows_remain(
        ops in vec(any_op(), 1..110),
        steps in vec((1_usize..9, 0_u8..6), 110),
    ) {
        simulate(async {
            let commands: Vec<_> = ops.iter().cloned().map(logged).collect();
            let store = MemState::new();
            let mut replica = TestReplica::open(store.clone()).unwrap();
            let mut model = UncompactedModel::new();
            let mut done = 0;
            for (count, event) in steps {
                let batch = &commands[done..(done + count).min(commands.len())];
                if batch.is_empty() {
                    break;
                }
                let outcomes = replica.apply(batch);
                for (op, outcome) in ops[done..].iter().zip(&outcomes) {
                    model.run(op, outcome);
                }
                done += batch.len();
                if event < 2 {
                    replica.checkpoint().await;
                }
                if event == 0 {
                    drop(replica);
                    replica = TestReplica::open(store.clone()).unwrap();
                }
                model.check(&replica.reader().view());
            }
            replica.checkpoint().await;
            assert_eq!(scrub(&*store.view().unwrap()).unwrap(), replica.reader().view().totals());

            // In one batch, without restarts: the same rows, metadata and totals, byte for byte.
            let unbatched_store = MemState::new();
            let mut unbatched = TestReplica::open(unbatched_store.clone()).unwrap();
            unbatched.apply(&commands);
            unbatched.checkpoint().await;
            let (view, unbatched_view) = (replica.reader().view(), unbatched.reader().view());
            assert_eq!(rows(&view).unwrap(), rows(&unbatched_view).unwrap());
            assert_eq!(meta(&store), meta(&unbatched_store));
        });
    }
}

/// Returns commands that create some history.
fn commands_with_history() -> Vec<LoggedCommand> {
    [sample_commands(80), compact_and_sweep()].concat()
}

fn compact_and_sweep() -> Vec<LoggedCommand> {
    vec![logged(Compact { upto: Revision(40), is_requested: true }), logged(Sweep { limit: 25 })]
}

fn transfer(from: &MemState, to: &MemState) -> SnapshotSink {
    let mut source = SnapshotSource::open(from).unwrap();
    let mut sink = SnapshotSink::begin(to, None).unwrap();
    while let Some(chunk) = source.next_chunk().unwrap() {
        sink.take_chunk(&chunk).unwrap();
    }
    sink
}

fn expect(replica: &TestReplica, store: &MemState) -> Totals {
    let view = replica.reader().view();
    assert_eq!(view.totals().bytes, bytes_of(&rows(&view).unwrap()));
    assert_eq!(scrub(&*store.view().unwrap()).unwrap(), view.totals());
    view.totals()
}

#[test]
fn the_bytes_of_history_survive_checkpoints_restarts_and_snapshots() {
    simulate(async {
        let store = MemState::new();
        let mut replica = TestReplica::open(store.clone()).unwrap();
        replica.apply(&commands_with_history());
        replica.checkpoint().await;
        let before = expect(&replica, &store);
        assert!(replica.reader().view().history_bytes() > 1_000);
        drop(replica);
        let mut replica = TestReplica::open(store.clone()).unwrap();
        assert_eq!(expect(&replica, &store), before);

        let other = MemState::new();
        let mut receiver = TestReplica::open(other.clone()).unwrap();
        let snapshot = transfer(&store, &other).verify().unwrap();
        receiver.state.install(snapshot).await.unwrap();
        assert_eq!(expect(&receiver, &other), before);

        // Both continue to sweep alike.
        receiver.next = replica.next;
        for replica in [&mut replica, &mut receiver] {
            replica.apply(&[put("key-1", "more"), logged(Sweep { limit: 500 })]);
            assert_eq!(replica.reader().view().swept_revision(), Revision(40));
            replica.checkpoint().await;
        }
        assert_eq!(expect(&replica, &store), expect(&receiver, &other));
    });
}

/// This layout is in every checkpoint: it must never change.
#[test]
fn metadata_keeps_its_layout() {
    // Format, cluster version, revision, compacted, clock, last node, swept, idempotency keys (2),
    // samples, leases (2), times (2), the requested compaction, and one deleted prefix.
    let mut row = vec![5, 1, 7, 4, 0xac, 2, 3, 2, 5, 6, 0, 8, 9, 12, 11, 3, 1, 2, 1, b'k'];
    // Values (2), lock keys, deadlines (4), and the jumps of the wall clock (2).
    row.extend([20, 21, 22, 23, 24, 25, 26, 0, 0]);
    // The codec's version, a cluster id, no ancestor, and no migration.
    row.extend([1, 1, 10, 0, 0]);

    let metadata = Metadata::decode(&Bytes::from(row.clone())).unwrap();
    let Metadata { revision, compacted_revision, swept_revision, .. } = metadata;
    assert_eq!([revision.0, compacted_revision.0, swept_revision.0], [7, 4, 2]);
    assert_eq!((metadata.clock.millis(), metadata.last_node_id.0), (300, 3));
    assert_eq!((metadata.idempotency_removed, metadata.idempotency_stored), (5, 6));
    assert_eq!((metadata.leases, metadata.leased_keys), (8, 9));
    assert_eq!((metadata.wall_clock.millis(), metadata.swept_millis), (12, 11));
    assert_eq!(metadata.requested_compaction, Revision(3));
    assert_eq!(metadata.cluster_id.unwrap().0, 10);

    let metadata = Metadata {
        next_value_id: 20,
        released_value_bytes: 21,
        lock_keys: 22,
        expiry_millis: 23,
        expiry_wall_millis: 24,
        expiring_keys: 25,
        next_due_millis: 26,
        ..metadata
    };
    assert_eq!(metadata.encode(), row);
    assert_eq!(Metadata::decode(&row.into()).unwrap(), metadata);

    let impossible = Metadata { swept_revision: Revision(5), ..metadata };
    assert!(Metadata::decode(&impossible.encode()).is_err(), "swept, but not compacted");
}
