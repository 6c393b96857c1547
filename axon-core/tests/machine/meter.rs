//! What commands cost, and what becomes of one that costs too much.

use super::commands::{any_lease_write, any_write};
use super::txn::{fill, key};
use super::{TestMachine, put, request};
use axon_core::access::{Author, Authorization, Edit, PasswordChange, Permission};
use axon_core::internals::machine::commands::{
    Authorized, Command, DeleteRange, DeleteRangeOutcome, EditAccess, LoggedCommand, Outcome,
};
use axon_core::internals::runtime::{codec, simulation};
use axon_core::internals::sizes::{SHRINK_MAX, Sizes};
use axon_core::internals::types::RequestId;
use axon_core::serve::{Commit, RawCompare, RawOp, Read, Target, Txn};
use axon_core::storage::Table;
use axon_core::{KeyRange, Rejection, Relation, Revision};
use proptest::collection::vec;
use proptest::prelude::*;
use std::ops::Bound;

impl TestMachine {
    fn apply_within(
        &mut self,
        cost_limit: u64,
        request: Option<RequestId>,
        command: Command,
    ) -> Outcome {
        let encoded = codec::encode(&LoggedCommand { cost_limit, request, command });
        self.apply_bytes(Some(&encoded)).unwrap()
    }
}

fn txn(when: Vec<RawCompare>, then: Vec<RawOp>) -> Command {
    Command::Txn(Txn { when, then, or_else: Vec::new() })
}

fn is_over_budget(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Rejected(Rejection::TooCostly { .. }))
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, cases: 64, ..ProptestConfig::default() })]

    #[test]
    fn attempts_that_exceed_their_cost_limit_leave_no_trace(
        commands in vec((prop_oneof![any_write(), any_lease_write()], 0_u64..2_000), 1..40),
    ) {
        let mut limited = TestMachine::default();
        let mut unlimited = TestMachine::default();

        for (command, cost_limit) in commands {
            let mut outcome = limited.apply_within(cost_limit, None, command.clone());
            if is_over_budget(&outcome) {
                // The ids of new leases depend on the index.
                limited.index -= 1;
                outcome = limited.apply(None, command.clone());
            }
            prop_assert_eq!(outcome, unlimited.apply(None, command));
        }

        prop_assert_eq!(limited.store.0, unlimited.store.0);
        prop_assert_eq!(limited.machine, unlimited.machine);
    }
}

#[test]
fn later_rows_keep_no_memory_of_a_rejected_command() {
    let mut replica = TestMachine::default();
    let puts = (0..500).map(|number| RawOp::put(format!("{number:0250}"), "v"));
    assert!(is_over_budget(&replica.apply_within(200_000, None, txn(vec![], puts.collect()))));

    replica.batch.row(|chunk| assert_eq!(chunk.capacity(), 32 << 10, "the chunk is a new one"));
}

#[test]
fn a_rejected_request_is_applied_only_with_a_higher_cost_limit_and_only_once() {
    let mut replica = TestMachine::default();
    let id = Some(request(replica.open_session(), 1, 1));
    let mut attempt = |cost_limit| replica.apply_within(cost_limit, id, put(b"k", b"v"));

    let rejected = Outcome::Rejected(Rejection::TooCostly { limit: 20 });
    assert_eq!(attempt(20), rejected);
    assert_eq!(attempt(10), rejected);

    let applied = attempt(10_000);
    assert!(matches!(applied, Outcome::Put(_)), "{applied:?}");
    assert_eq!(attempt(20), applied);
    assert_eq!(attempt(20_000), applied);
}

#[test]
fn whatever_a_command_reads_writes_or_returns_counts() {
    simulation::set_shrink(SHRINK_MAX);
    let cost_max = Sizes::current().cost_max as usize;
    let large = vec![b'x'; cost_max / 5];

    let mut replica = TestMachine::default();
    fill(&mut replica, 200, 0);
    replica.apply(None, put(b"large", &large));

    let same_value = RawCompare::value("large", Relation::Equal, large.clone());
    let puts = (0..5).map(|number| RawOp::put(key(number), large.clone()));
    let too_costly = [
        txn(vec![same_value; 5], Vec::new()),
        txn(Vec::new(), vec![RawOp::get("large"); 2]),
        txn(Vec::new(), puts.collect()),
        txn(Vec::new(), vec![RawOp::delete_range(KeyRange::all())]),
    ];

    for (number, command) in too_costly.into_iter().enumerate() {
        assert!(is_over_budget(&replica.apply(None, command)), "command {number}");
    }
}

#[test]
fn a_delete_in_batches_is_never_too_costly() {
    simulation::set_shrink(SHRINK_MAX);
    let mut replica = TestMachine::default();
    fill(&mut replica, 300, 1_000);

    let batch = Command::DeleteRange(DeleteRange { range: KeyRange::all(), limit: u64::MAX });
    let mut batches = 1;
    while let Outcome::DeletedRange(DeleteRangeOutcome { more: true, .. }) =
        replica.apply(None, batch.clone())
    {
        batches += 1;
    }

    assert!(batches > 5, "{batches} batches");
    assert_eq!(replica.count(Table::Kv), 0);
}

#[test]
#[ignore = "slow"]
fn forty_thousand_short_keys_are_deleted_atomically_however_large_their_values_are() {
    for value_bytes in [100, Sizes::DEFAULT.inline_value_bytes_max, 100_000] {
        let mut replica = TestMachine::default();
        fill(&mut replica, 40_000, value_bytes);

        replica.apply(None, txn(Vec::new(), vec![RawOp::delete_range(KeyRange::all())]));
        assert_eq!(replica.count(Table::Kv), 0, "with values of {value_bytes} bytes");
    }
}

/// Returns a state machine with three keys, and a user `ada` who can write all keys.
fn machine_with_keys_and_user() -> TestMachine {
    let mut replica = TestMachine::default();
    fill(&mut replica, 3, 10);

    let permissions = vec![Permission::Admin, Permission::Write(KeyRange::all())];
    let role = Edit::SetRole { name: "admin".into(), permissions };
    let user = Edit::SetUser {
        name: "ada".into(),
        password: PasswordChange::Replace(Some("hash".into())),
        roles: Some(["admin".to_owned()].into()),
    };
    for edit in [role, user] {
        let command = EditAccess { edit, author: Author::Trusted };
        assert_eq!(replica.apply(None, command.into()), Outcome::Done);
    }
    replica
}

/// Finds the smallest cost limit with which `command` succeeds, by binary search.
fn cost_of(command: &Command) -> u64 {
    let mut too_low = 0;
    let mut enough = Sizes::DEFAULT.cost_max;

    while too_low + 1 < enough {
        let limit = u64::midpoint(too_low, enough);
        let outcome = machine_with_keys_and_user().apply_within(limit, None, command.clone());
        if is_over_budget(&outcome) {
            too_low = limit;
        } else {
            assert!(!matches!(outcome, Outcome::Rejected(_) | Outcome::Conflict(_)), "{outcome:?}");
            enough = limit;
        }
    }
    enough
}

/// The log stores each command's cost limit. If a cost changed, one release would apply a command
/// that another release rejects, so never update these numbers.
#[test]
fn commands_cost_the_same_in_every_release() {
    let target = Target::Each { end: Bound::Unbounded, target: Box::new(Target::Version(1)) };
    let compare = RawCompare { key: key(0), target, relation: Relation::Equal };
    let commit = Commit {
        revision: Revision(4),
        reads: vec![
            Read::Key { key: key(0), existed: true },
            Read::Range { range: KeyRange::all(), keys: 3 },
        ],
        writes: vec![RawOp::put(key(0), "v")],
        stored_result: "result".into(),
    };

    let author = Author::User { name: "ada".into(), token: None };
    let needed = [KeyRange::key("k"), KeyRange::prefix("p")].map(Permission::Write);
    let authorization = Authorization::new(author, needed.into());
    let authorized = Authorized { authorization, command: Box::new(put(b"k", b"v")) };

    let cases: [(&str, u64, Command); 9] = [
        ("put", 407, put(b"k", b"v")),
        ("large value", 1_545, put(b"k", &[b'v'; 1_000])),
        ("long key", 7_869, put(&[b'k'; 1_000], b"v")),
        ("very long key", 78_021, put(&[b'k'; 10_000], b"v")),
        ("range compare and get", 1_172, txn(vec![compare], vec![RawOp::get(key(1))])),
        ("commit", 2_073, commit.into()),
        ("atomic range delete", 2_439, txn(vec![], vec![RawOp::delete_range(KeyRange::all())])),
        ("batched range delete", 2_439, DeleteRange { range: KeyRange::all(), limit: 9 }.into()),
        ("authorized put", 542, authorized.into()),
    ];

    let actual = cases.each_ref().map(|(name, _, command)| (*name, cost_of(command)));
    let expected = cases.map(|(name, cost, _)| (name, cost));
    assert_eq!(actual, expected);
}

/// These sizes determine a command's rows or outcome, so never update these numbers.
#[test]
fn the_sizes_used_to_apply_commands_are_the_same_in_every_release() {
    let sizes = Sizes::DEFAULT;
    assert_eq!(sizes.command_bytes_max, 16 << 20);
    assert_eq!(sizes.answer_bytes, 4 << 20);
    assert_eq!(sizes.inline_value_bytes_max, 512);
    assert_eq!(sizes.small_store_keys_max, 512 << 10);
    assert_eq!(sizes.cost_max, 64 << 20);
    assert_eq!(sizes.batch_cost, 4 << 20);
}
