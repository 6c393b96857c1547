//! Compaction: which rows each batch deletes, and how revisions age.

use super::TestMachine;
use axon_core::internals::machine::clock::ClusterTime;
use axon_core::internals::machine::commands::{
    Command, Compact, Delete, LoggedCommand, Outcome, Put, SWEEP_REVISIONS_MAX, Sweep, SweepOutcome,
};
use axon_core::internals::runtime::{codec, simulation};
use axon_core::internals::sizes::SHRINK_MAX;
use axon_core::serve::{RawExpiry, RawOp, Txn};
use axon_core::storage::{Result, Table};
use axon_core::{KeyRange, Revision};
use bytes::Bytes;
use std::time::Duration;

/// A value of this size is stored apart.
const LARGE_BYTES: usize = 3_000;

impl TestMachine {
    fn try_apply(&mut self, op: Command) -> Result<Outcome> {
        self.apply_bytes(Some(&codec::encode(&LoggedCommand::repeatable(op))))
    }

    fn put(&mut self, key: &'static str, value: impl Into<Bytes>) {
        self.apply(None, Command::Put(Put { key: key.into(), value: value.into() }));
    }

    fn compact(&mut self, upto: u64) -> Outcome {
        self.apply(None, Command::Compact(Compact { upto: Revision(upto), is_requested: true }))
    }

    /// Returns the swept revision, and whether there is more to sweep.
    fn sweep(&mut self, limit: u64) -> (u64, bool) {
        match self.apply(None, Command::Sweep(Sweep { limit })) {
            Outcome::Swept(SweepOutcome { upto, more }) => (upto.0, more),
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn count(&self, table: Table) -> usize {
        self.store.0.keys().filter(|(found, _)| *found == table).count()
    }
}

#[test]
fn the_compacted_revision_never_decreases_or_exceeds_the_newest() {
    let mut replica = TestMachine::default();
    for value in ["1", "2", "3"] {
        replica.put("k", value);
    }
    assert_eq!(replica.compact(3), Outcome::Compacted(Revision(3)));
    assert_eq!(replica.compact(2), Outcome::Compacted(Revision(3)));
    assert_eq!(replica.compact(u64::MAX), Outcome::Compacted(Revision(4)));
    assert_eq!(replica.machine.metadata.revision, Revision(4));
    assert_eq!(replica.count(Table::Changes), 3, "nothing is swept yet");
}

#[test]
fn a_sweep_deletes_what_the_oldest_revisions_superseded() {
    let mut replica = TestMachine::default();
    assert_eq!(replica.sweep(9), (1, false), "the store is empty");
    for value in ["1", "2", "3", "4"] {
        replica.put("k", value.repeat(LARGE_BYTES));
    }
    replica.apply(None, Command::Delete(Delete { key: "k".into() }));
    replica.put("k", "6");
    assert_eq!(replica.sweep(9), (1, false), "nothing is compacted");
    replica.compact(6);
    assert_eq!(replica.sweep(0), (1, true));
    assert_eq!(replica.sweep(3), (4, true));
    assert_eq!((replica.count(Table::Changes), replica.count(Table::History)), (4, 2));
    assert_eq!(replica.count(Table::Values), 2);
    assert_eq!(replica.sweep(u64::MAX), (6, false));
    assert_eq!((replica.count(Table::Changes), replica.count(Table::History)), (2, 0));
    assert_eq!((replica.count(Table::Kv), replica.count(Table::Values)), (1, 0));
    assert_eq!(replica.sweep(9), (6, false), "another sweep is harmless");
}

#[test]
fn a_sweep_is_bounded_but_completes_its_first_revision() {
    let mut replica = TestMachine::default();
    for number in 0..SWEEP_REVISIONS_MAX + 5 {
        replica.put("small", number.to_string());
    }
    replica.compact(u64::MAX);
    assert_eq!(replica.sweep(u64::MAX), (SWEEP_REVISIONS_MAX + 1, true));
    assert_eq!(replica.sweep(u64::MAX), (SWEEP_REVISIONS_MAX + 6, false));

    // One revision that changed more keys than a batch may read.
    let mut replica = TestMachine::default();
    for number in 0..100 {
        replica
            .apply(None, Command::Put(Put { key: number.to_string().into(), value: Bytes::new() }));
    }
    replica.apply(
        None,
        Command::Txn(Txn { then: vec![RawOp::delete_range(KeyRange::all())], ..Txn::default() }),
    );
    replica.put("last", "");
    replica.compact(u64::MAX);

    simulation::set_shrink(SHRINK_MAX);
    let (swept, _) = replica.sweep(u64::MAX);
    assert!(swept < 50, "the batch ends at revision {swept}");
    while replica.sweep(1).0 < 101 {}
    assert_eq!(replica.count(Table::History), 200);
    assert_eq!(replica.sweep(9), (102, true));
    assert_eq!(replica.count(Table::History), 0);
}

#[test]
fn a_shared_value_is_removed_with_its_last_version() {
    let mut replica = TestMachine::default();
    replica.put("k", vec![7; LARGE_BYTES]);
    let keep = RawOp::PutExpiring { key: "k".into(), value: None, expiry: RawExpiry::Keep };
    replica.apply(None, Command::Txn(Txn { then: vec![keep], ..Txn::default() }));
    replica.put("k", "small");
    replica.compact(u64::MAX);

    assert_eq!(replica.sweep(2), (3, true));
    assert_eq!(replica.count(Table::Values), 1);
    assert_eq!(replica.machine.metadata.released_value_bytes, LARGE_BYTES as u64);

    assert_eq!(replica.sweep(1), (4, false));
    assert_eq!(replica.count(Table::Values), 0);
    assert_eq!(replica.machine.metadata.released_value_bytes, 0);
}

#[test]
fn a_missing_row_halts_the_replica() {
    for table in [Table::Changes, Table::History] {
        let mut replica = TestMachine::default();
        for value in ["1", "2", "3"] {
            replica.put("k", value.repeat(LARGE_BYTES));
        }
        replica.apply(None, Command::Delete(Delete { key: "k".into() }));
        replica.compact(5);
        let lost = replica.store.0.keys().find(|(found, _)| *found == table).unwrap().clone();
        replica.store.0.remove(&lost);
        let error = replica.try_apply(Command::Sweep(Sweep { limit: 9 })).unwrap_err();
        assert!(error.to_string().contains("missing"), "{error}");
    }
}

/// Revisions age by the stamps of leaders, which come from monotonic clocks, and by nothing else.
#[test]
fn history_ages_by_the_stamps_and_never_gets_younger() {
    const HOUR: u64 = 3_600_000;
    let mut replica = TestMachine::default();
    let age = Duration::from_millis(HOUR);
    let old =
        |replica: &TestMachine, now| replica.machine.metadata.older_than(age, ClusterTime::at(now));
    for minute in 0..60 {
        replica.stamp = minute * 60_000;
        replica.put("k", minute.to_string());
    }
    let last = replica.stamp;
    // Stamps of leaders whose clocks are behind.
    for stamp in [0, 5, last - HOUR / 2] {
        replica.stamp = stamp;
        replica.put("k", "from the past");
        assert_eq!(old(&replica, last), None, "nothing is an hour old");
    }
    assert_eq!(replica.machine.metadata.clock.millis(), last);
    let (early, late) = (old(&replica, HOUR), old(&replica, HOUR + 120_000));
    assert_eq!((early, late), (Some(Revision(1)), Some(Revision(3))), "two minutes in");
    // Without further writes everything becomes old.
    assert_eq!(old(&replica, last + HOUR - 1), Some(Revision(59)));
    assert_eq!(old(&replica, last + HOUR), Some(Revision(64)));
    // The same while commands advance the time, but change nothing.
    for stamp in [last + HOUR, last + HOUR + HOUR / 2] {
        replica.stamp = stamp;
        replica.apply(None, Command::Delete(Delete { key: "absent".into() }));
    }
    assert_eq!(old(&replica, last + HOUR + HOUR / 2), Some(Revision(60)));
    assert_eq!(old(&replica, last + 2 * HOUR), Some(Revision(64)));
}
