//! Transactions and range deletes.

use super::commands::{any_command, any_txn, any_write};
use super::model::MachineModel;
use super::{TestMachine, hex, history_key, put, request};
use axon_core::internals::machine::commands::{
    Command, DeleteRange, Idempotent, OpOutcome, OpenSession, Outcome, Put, TxnOutcome,
};
use axon_core::internals::machine::rows;
use axon_core::internals::runtime::codec;
use axon_core::internals::sizes::Sizes;
use axon_core::internals::types::SessionId;
use axon_core::limits::{COMPARES_MAX, DEPTH_MAX, OPERATIONS_MAX};
use axon_core::serve::{RawCompare, RawOp as TxnOp, Target, Txn};
use axon_core::storage::Table;
use axon_core::{KeyRange, KeyValue, Limit, Rejection, Relation, Revision};
use axon_testkit::fill;
use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use std::collections::BTreeSet;
use std::ops::Bound;

/// Returns the operations of every path through `txn`, with nested transactions flattened.
fn paths(txn: &Txn) -> Vec<Vec<TxnOp>> {
    let branch = |ops: &[TxnOp]| {
        ops.iter().fold(vec![Vec::new()], |paths_so_far: Vec<Vec<TxnOp>>, op| {
            let next = match op {
                TxnOp::Txn(inner) => paths(inner),
                op => vec![vec![op.clone()]],
            };
            let both = |path: &Vec<TxnOp>| {
                let next = next.iter();
                next.map(|more| [path.as_slice(), more].concat()).collect::<Vec<_>>()
            };
            paths_so_far.iter().flat_map(both).collect()
        })
    };
    [branch(&txn.then), branch(&txn.or_else)].concat()
}

/// Returns the keys that a path through `txn` stores twice, or stores and removes.
fn changed_twice(txn: &Txn) -> BTreeSet<Bytes> {
    let mut twice = BTreeSet::new();
    for path in paths(txn) {
        let mut keys = BTreeSet::from([Bytes::new()]);
        for op in &path {
            let mentioned = match op {
                TxnOp::DeleteRange { range } => [range.start.clone(), range.end.clone()],
                TxnOp::Get { key } | TxnOp::Put { key, .. } | TxnOp::Delete { key } => {
                    [Bound::Included(key.clone()), Bound::Unbounded]
                }
                _ => {
                    unreachable!("not generated, or flattened")
                }
            };
            for bound in mentioned {
                if let Bound::Included(key) | Bound::Excluded(key) = bound {
                    keys.insert([key.as_ref(), &[0]].concat().into());
                    keys.insert(key);
                }
            }
        }
        let stores =
            |op: &TxnOp, wanted: &Bytes| matches!(op, TxnOp::Put { key, .. } if key == wanted);
        let removes = |op: &TxnOp, wanted: &Bytes| match op {
            TxnOp::Delete { key } => key == wanted,
            TxnOp::DeleteRange { range } => range.contains(wanted),
            _ => false,
        };
        keys.retain(|key| {
            let count = path.iter().filter(|op| stores(op, key)).count();
            count > 1 || count == 1 && path.iter().any(|op| removes(op, key))
        });
        twice.extend(keys);
    }
    twice
}

/// Replaces each `GotAt` by the pair that the model has at that revision.
fn read_missing(model: &MachineModel, ops: &[TxnOp], results: &[OpOutcome]) -> Vec<OpOutcome> {
    let results = ops.iter().zip(results).map(|(op, result)| match (op, result) {
        (TxnOp::Get { key }, OpOutcome::GotAt(at)) => OpOutcome::Got(model.read_at(key, *at)),
        (TxnOp::Get { .. }, other) => panic!("{other:?} was stored"),
        (TxnOp::Txn(inner), OpOutcome::Txn { succeeded, results }) => {
            let ops = if *succeeded { &inner.then } else { &inner.or_else };
            OpOutcome::Txn { succeeded: *succeeded, results: read_missing(model, ops, results) }
        }
        (_, result) => result.clone(),
    });
    results.collect()
}

proptest! {
    #![proptest_config(ProptestConfig {
        failure_persistence: None, cases: axon_testkit::size(64, 256), ..ProptestConfig::default()
    })]

    #[test]
    fn check_agrees_with_a_search_of_every_path(txn in any_txn()) {
        let twice = changed_twice(&txn);
        match txn.check() {
            Ok(()) => prop_assert!(twice.is_empty(), "{:?}", twice),
            Err(Rejection::DuplicateKey { key }) => prop_assert!(twice.contains(&key), "{:?}", key),
            Err(other) => prop_assert!(false, "{:?}", other),
        }
    }

    #[test]
    fn transactions_agree_with_a_map(ops in vec(any_write(), 1..60), batch in 1_usize..9) {
        let mut replica = TestMachine::default();
        let mut model = MachineModel::default();
        let session = replica.open_session();
        for (index, op) in ops.into_iter().enumerate() {
            // Idempotency keys are tested elsewhere.
            let op = if let Command::Idempotent(Idempotent { command, .. }) = op { *command } else { op };
            let id = request(session, index as u64 + 1, 0);
            let first = replica.apply(id, op.clone());
            if let Command::Txn(txn) = &op && !changed_twice(txn).is_empty() {
                prop_assert!(matches!(first, Outcome::Rejected(_)), "{:?}", first);
                continue;
            }
            prop_assert_eq!(&first, &model.run(&op));
            if index % batch == 0 {
                replica.end_batch();
                prop_assert_eq!(&replica.reload(), &replica.machine);
            }
            let revision = model.revision;
            let again = match (replica.apply(id, op.clone()), op) {
                (Outcome::Txn(TxnOutcome { succeeded, revision, results }), Command::Txn(txn)) => {
                    let ops = if succeeded { txn.then } else { txn.or_else };
                    let results = read_missing(&model, &ops, &results);
                    Outcome::Txn(TxnOutcome { succeeded, revision, results })
                }
                (again, _) => again,
            };
            prop_assert_eq!(&again, &first, "a repeated request changes nothing");
            prop_assert_eq!(replica.machine.metadata.revision.0, revision);
        }
        replica.end_batch();
        prop_assert_eq!(&replica.reload(), &replica.machine);
        model.check(&replica.store.0);
    }

    /// Any command has an outcome, never a panic, and the same one on every replica.
    #[test]
    fn any_command_has_the_same_outcome_on_every_replica(
        commands in vec((any_command(), 0_u64..40_000_000), 1..60),
        batch in 1_usize..9,
    ) {
        let [mut one, mut other] = [TestMachine::default(), TestMachine::default()];
        for (index, (command, elapsed)) in commands.into_iter().enumerate() {
            let command = codec::encode(&command);
            let outcomes = [&mut one, &mut other].map(|replica| {
                replica.stamp += elapsed;
                replica.apply_bytes(Some(&command)).unwrap()
            });
            prop_assert_eq!(&outcomes[0], &outcomes[1]);
            if index % batch == 0 {
                other.end_batch();
                prop_assert_eq!(&other.reload(), &other.machine);
            }
        }
        one.end_batch();
        other.end_batch();
        prop_assert_eq!(&one.store.0, &other.store.0);
        prop_assert_eq!(one.machine, other.machine);
    }
}

pub fn key(number: usize) -> Bytes {
    Bytes::from(format!("{number:06}"))
}

fn puts(count: usize) -> Txn {
    Txn { then: (0..count).map(|at| TxnOp::put(key(at), "v")).collect(), ..Txn::default() }
}

fn nested(depth: usize) -> Txn {
    let level = |inner| Txn { or_else: vec![TxnOp::txn(inner)], ..Txn::default() };
    (1..depth).fold(Txn::default(), |inner, _| level(inner))
}

#[test]
fn a_transaction_is_bounded() {
    let too_many = |txn: &Txn| match txn.check() {
        Ok(()) => None,
        Err(Rejection::TooMany { what, limit }) => Some((what, limit as usize)),
        Err(other) => panic!("{other:?}"),
    };
    assert_eq!(too_many(&puts(OPERATIONS_MAX)), None);
    let operations = Some((Limit::Operations, OPERATIONS_MAX));
    assert_eq!(too_many(&puts(OPERATIONS_MAX + 1)), operations);
    let inner = Txn { or_else: vec![TxnOp::txn(puts(OPERATIONS_MAX))], ..Txn::default() };
    assert_eq!(
        too_many(&inner),
        operations,
        "nested operations count, and so does the one that nests them"
    );

    let compares = |count| vec![RawCompare::absent("k"); count];
    let txn = Txn { when: compares(COMPARES_MAX), ..Txn::default() };
    assert_eq!(too_many(&txn), None);
    let txn = Txn { when: compares(1), then: vec![TxnOp::txn(txn)], ..Txn::default() };
    assert_eq!(too_many(&txn), Some((Limit::Compares, COMPARES_MAX)));

    assert_eq!(too_many(&nested(DEPTH_MAX)), None);
    let depth = Some((Limit::NestingLevels, DEPTH_MAX));
    assert_eq!(too_many(&nested(DEPTH_MAX + 1)), depth);
    let outcome = TestMachine::default().apply(None, Command::Txn(nested(DEPTH_MAX + 1)));
    assert_eq!(
        outcome,
        Outcome::Rejected(Rejection::TooMany { what: Limit::NestingLevels, limit: 32 })
    );
}

#[test]
fn reads_see_earlier_operations_and_compares_do_not() {
    let mut replica = TestMachine::default();
    replica.apply(None, put(b"k", b"old"));
    let inner = Txn {
        when: vec![RawCompare::value("k", Relation::Equal, "old"), RawCompare::absent("gone")],
        then: vec![TxnOp::get("k")],
        or_else: vec![],
    };
    let txn = Txn {
        when: vec![RawCompare::value("k", Relation::Equal, "old")],
        then: vec![TxnOp::get("k"), TxnOp::put("k", "new"), TxnOp::txn(inner)],
        or_else: vec![],
    };
    let pair = |value: &'static str, version: u64| {
        let (create_revision, mod_revision) = (Revision(2), Revision(version + 1));
        let (key, value) = (Bytes::from("k"), Bytes::from(value));
        fill!(KeyValue { mod_revision, version, ..KeyValue::new(key, value, create_revision) })
    };
    let results = vec![
        OpOutcome::Got(Some(pair("old", 1))),
        OpOutcome::Put { version: 2, previous: Some(Revision(2)) },
        OpOutcome::Txn { succeeded: true, results: vec![OpOutcome::Got(Some(pair("new", 2)))] },
    ];
    let done = TxnOutcome { succeeded: true, revision: Revision(3), results };
    assert_eq!(replica.apply(None, Command::Txn(txn)), Outcome::Txn(done));
}

#[test]
fn a_key_can_be_removed_several_times_but_is_counted_once() {
    let mut replica = TestMachine::default();
    for key in [b"a", b"b"] {
        replica.apply(None, put(key, b"v"));
    }
    let ranges = [KeyRange::key("a"), KeyRange::all()];
    let ranges = ranges.map(TxnOp::delete_range).into_iter();
    let then = ranges.chain([TxnOp::delete("b"), TxnOp::get("b")]).collect();
    let results = vec![
        OpOutcome::DeletedRange { deleted: 1 },
        OpOutcome::DeletedRange { deleted: 1 },
        OpOutcome::Deleted { previous: None },
        OpOutcome::Got(None),
    ];
    let done = TxnOutcome { succeeded: true, revision: Revision(4), results };
    let txn = Command::Txn(Txn { then, ..Txn::default() });
    assert_eq!(replica.apply(None, txn), Outcome::Txn(done));
}

#[test]
fn a_compare_of_a_range_holds_if_it_holds_for_each_key() {
    let mut replica = TestMachine::default();
    for key in [b"a1", b"a2", b"b1"] {
        replica.apply(None, put(key, b"v"));
    }
    replica.apply(None, put(b"b1", b"w"));
    let mut holds = |key: &'static str, end: &'static str, target, relation| {
        let target = Target::Each { end: Bound::Excluded(end.into()), target: Box::new(target) };
        let when = vec![RawCompare { key: key.into(), target, relation }];
        match replica.apply(None, Command::Txn(Txn { when, ..Txn::default() })) {
            Outcome::Txn(done) => done.succeeded,
            other => panic!("{other:?}"),
        }
    };
    let version = Target::Version(1);
    assert!(holds("a", "b", version.clone(), Relation::Equal));
    assert!(!holds("a", "c", version, Relation::Equal));
    assert!(holds("a", "c", Target::Lease(None), Relation::Equal));
    // Without a key, an absent one is compared.
    assert!(holds("x", "y", Target::Version(0), Relation::Equal));
    assert!(holds("x", "x", Target::Version(0), Relation::Equal));
    assert!(!holds("x", "y", Target::Value("v".into()), Relation::NotEqual));
}

/// Puts `count` keys with values of `bytes` each.
pub fn fill(replica: &mut TestMachine, count: usize, bytes: usize) {
    let value = Bytes::from(vec![b'x'; bytes]);
    for at in 0..count {
        replica.apply(None, Command::Put(Put { key: key(at), value: value.clone() }));
    }
}

#[test]
fn an_answer_is_bounded_and_has_revisions_in_place_of_further_values() {
    let mut replica = TestMachine::default();
    fill(&mut replica, 5, Sizes::DEFAULT.answer_bytes / 4);
    let then = (0..5).map(|at| TxnOp::get(key(at))).chain([TxnOp::get("absent")]).collect();
    let session = replica.open_session();
    let id = request(session, 1, 1);
    let mut ask = |op| match replica.apply(id, op) {
        Outcome::Txn(TxnOutcome { results, .. }) => results,
        other => panic!("{other:?}"),
    };
    let first = ask(Command::Txn(Txn { then, ..Txn::default() }));
    let inline = first.iter().filter(|result| matches!(result, OpOutcome::Got(Some(_)))).count();
    assert_eq!(inline, 3, "four values fit, their keys do not");
    assert_eq!(first[3..5], [OpOutcome::GotAt(Revision(6)), OpOutcome::GotAt(Revision(6))]);
    assert_eq!(first[5], OpOutcome::Got(None));
    let again = ask(Command::OpenSession(OpenSession));
    assert_eq!(again, vec![OpOutcome::GotAt(Revision(6)); 6], "values are not stored");
    replica.end_batch();
    assert_eq!(replica.reload(), replica.machine);
}

/// The layout of stored outcomes must never change.
#[test]
fn stored_outcomes_keep_their_layout() {
    let mut replica = TestMachine::default();
    let session = replica.open_session();
    let txn = Txn {
        when: vec![RawCompare::absent("k")],
        then: vec![
            TxnOp::get("k"),
            TxnOp::put("k", "v"),
            TxnOp::delete("l"),
            TxnOp::delete_range(KeyRange::prefix("m")),
            TxnOp::txn(Txn::default()),
        ],
        or_else: vec![],
    };
    replica.apply(request(session, 1, 1), Command::Txn(txn.clone()));
    let range = KeyRange::all();
    replica.apply(request(session, 2, 1), Command::DeleteRange(DeleteRange { range, limit: 7 }));
    replica.apply(request(session, 3, 1), Command::Txn(nested(DEPTH_MAX + 1)));
    replica.end_batch();
    let row = &replica.store.0[&(Table::System, rows::number_key(SessionId(1).0))];
    // Format, user, floor, last active; of the transaction: sequence, tag, succeeded, revision,
    // results: got at 1, put of version 1, deleted nothing, deleted none, a transaction without
    // results.
    let txn = "0007010205010102010003000400050100";
    // Its length, the codec's version, `TooMany`, `NestingLevels`, and the limit.
    let rejection = "0401011120";
    assert_eq!(hex(row), format!("02000100{txn}01080301000106{rejection}"));
    assert_eq!(history_key(b"k", 1).len(), 11, "the history key");
}
