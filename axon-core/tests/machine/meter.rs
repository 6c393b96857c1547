//! What commands cost, and what becomes of one that costs too much.

use super::commands::{any_lease_write, any_write};
use super::txn::{fill, key};
use super::{TestMachine, put, request};
use axon_core::internals::machine::commands::{
    Command, DeleteRange, DeleteRangeOutcome, LoggedCommand, Outcome,
};
use axon_core::internals::runtime::{codec, simulation};
use axon_core::internals::sizes::{SHRINK_MAX, Sizes};
use axon_core::internals::types::RequestId;
use axon_core::storage::Table;
use axon_core::{Compare, KeyRange, Op, Rejection, Relation, Txn};
use proptest::collection::vec;
use proptest::prelude::*;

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

fn txn(when: Vec<Compare>, then: Vec<Op>) -> Command {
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
    let puts = (0..500).map(|number| Op::put(format!("{number:0250}"), "v"));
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

    let same_value = Compare::value("large", Relation::Equal, large.clone());
    let puts = (0..5).map(|number| Op::put(key(number), large.clone()));
    let too_costly = [
        txn(vec![same_value; 5], Vec::new()),
        txn(Vec::new(), vec![Op::get("large"); 2]),
        txn(Vec::new(), puts.collect()),
        txn(Vec::new(), vec![Op::delete_range(KeyRange::all())]),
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

        replica.apply(None, txn(Vec::new(), vec![Op::delete_range(KeyRange::all())]));
        assert_eq!(replica.count(Table::Kv), 0, "with values of {value_bytes} bytes");
    }
}
