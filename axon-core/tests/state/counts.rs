//! Counts between writes, against a count of the listed keys: each one leaves blocks in the cache
//! for the next.

use super::support::{TestReplica, logged, simulate};
use axon_core::internals::machine::commands::Compact;
use axon_core::internals::mvcc::View;
use axon_core::internals::runtime::simulation;
use axon_core::internals::sizes::SHRINK_MAX;
use axon_core::internals::storage::memory::MemState;
use axon_core::serve::{RawOp, Txn};
use axon_core::{KeyRange, Revision};
use bytes::Bytes;
use proptest::collection::{btree_set, vec};
use proptest::prelude::*;
use std::collections::BTreeSet;
use std::ops::{Bound, Range};

const KEYS: Range<u8> = 1..60;

#[derive(Debug, Clone)]
enum Step {
    Put(BTreeSet<u8>),
    Delete(Range<u8>),
    /// Compacts all but so many revisions.
    Compact(u64),
    /// Counts in the view of so many writes ago, at so many revisions before that.
    Count {
        keys: Range<u8>,
        view_age: usize,
        revision_age: u64,
    },
}

fn any_step() -> impl Strategy<Value = Step> {
    let count = (KEYS, 0..90_u8, 0..3_usize, 0..4_u64).prop_map(
        |(first, count, view_age, revision_age)| Step::Count {
            keys: first..first + count,
            view_age,
            revision_age,
        },
    );

    prop_oneof![
        8 => btree_set(KEYS, 1..5).prop_map(Step::Put),
        6 => (KEYS, 1..4_u8).prop_map(|(first, count)| Step::Delete(first..first + count)),
        1 => (0..6_u64).prop_map(Step::Compact),
        12 => count,
    ]
}

fn range(keys: &Range<u8>) -> KeyRange {
    let key = |number| Bytes::from(vec![number]);
    KeyRange { start: Bound::Included(key(keys.start)), end: Bound::Excluded(key(keys.end)) }
}

fn check(steps: Vec<Step>) {
    let mut replica = TestReplica::open(MemState::new()).unwrap();
    let mut views: Vec<View> = Vec::new();
    let txn = |then| logged(Txn { then, ..Txn::default() });

    for step in [Step::Put(KEYS.step_by(2).collect())].into_iter().chain(steps) {
        let command = match step {
            Step::Put(keys) => txn(keys.into_iter().map(|key| RawOp::put([key], "v")).collect()),
            Step::Delete(keys) => txn(vec![RawOp::delete_range(range(&keys))]),
            Step::Compact(kept) => {
                let upto = Revision(replica.reader().view().revision().0.saturating_sub(kept));
                logged(Compact { upto, is_requested: true })
            }
            Step::Count { keys, view_age, revision_age } => {
                let view = &views[(views.len() - 1).saturating_sub(view_age)];
                let at = Revision(view.revision().0.saturating_sub(revision_age));
                let snapshot = view.snapshot_at(at.max(view.compacted_revision()));

                let listed = snapshot.value_sizes(&range(&keys)).unwrap().count();
                assert_eq!(
                    snapshot.count(&range(&keys)).unwrap(),
                    listed as u64,
                    "{keys:?} at {at}"
                );
                continue;
            }
        };

        replica.apply(&[command]);
        views.push(replica.reader().view());
    }
}

#[test]
fn counts_at_two_distant_revisions_keep_their_blocks() {
    simulate(async {
        simulation::set_shrink(SHRINK_MAX);
        let mut replica = TestReplica::open(MemState::new()).unwrap();
        let put = |key| logged(Txn { then: vec![RawOp::put([key], "v")], ..Txn::default() });

        // More revisions lie between the two than the range has keys.
        let revisions = [1, 3].map(|rounds| {
            for key in KEYS.cycle().take(rounds * KEYS.len()) {
                replica.apply(&[put(key)]);
            }
            replica.reader().view().revision()
        });

        let view = replica.reader().view();
        let steps = |at| {
            let mut counter = view.snapshot_at(at).counter(&range(&KEYS)).unwrap();
            (1..10_000).find(|_| counter.advance().unwrap().is_some()).unwrap()
        };
        assert!(revisions.map(steps).iter().all(|first| *first > 20));
        assert_eq!(revisions.map(steps), [2, 2], "only the blocks at the bounds are read again");
    });
}

proptest! {
    #![proptest_config(ProptestConfig {
        failure_persistence: None, cases: axon_testkit::size(32, 2_000), ..ProptestConfig::default()
    })]

    #[test]
    fn a_count_is_exact_whatever_was_counted_before(steps in vec(any_step(), 1..120)) {
        simulate(async {
            simulation::set_shrink(SHRINK_MAX);
            check(steps);
        });
    }
}
