//! Leases in the replicated state, against a model.

use super::commands::{any_lease_write, any_write};
use super::{TestMachine, hex, put};
use axon_core::internals::machine::commands::{
    CheckpointLeases, Command, ExpireLeases, GrantLease, Outcome, RevokeLease, RevokeLeaseOutcome,
};
use axon_core::internals::machine::leases::{self, LeaseRow};
use axon_core::internals::machine::rows::{self, Value};
use axon_core::internals::runtime::simulation;
use axon_core::internals::sizes::SHRINK_MAX;
use axon_core::serve::{RawExpiry, RawOp as TxnOp, Txn};
use axon_core::storage::Table;
use axon_core::{LeaseId, Rejection, Revision};
use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

const A: LeaseId = LeaseId(0xa);
const B: LeaseId = LeaseId(0xb);

fn grant(lease: LeaseId) -> Command {
    Command::GrantLease(GrantLease { lease: Some(lease), ttl_millis: 5_000, for_lock: false })
}

fn revoke(lease: LeaseId) -> Command {
    Command::RevokeLease(RevokeLease { lease })
}

fn txn(then: Vec<TxnOp>) -> Command {
    Command::Txn(Txn { then, ..Txn::default() })
}

fn attach(key: &'static str, lease: impl Into<RawExpiry>) -> Command {
    txn(vec![TxnOp::put_expiring(key, "v", lease)])
}

fn expire(leases: &[LeaseId]) -> Command {
    Command::ExpireLeases(ExpireLeases { leases: leases.to_vec() })
}

fn revoked(revision: u64, deleted: u64, more: bool) -> Outcome {
    Outcome::LeaseRevoked(RevokeLeaseOutcome { revision: Revision(revision), deleted, more })
}

impl TestMachine {
    /// Returns the lease of each key, according to the keys.
    fn leases_of_keys(&self) -> BTreeMap<Bytes, LeaseId> {
        let keys = self.store.0.iter().filter(|((table, _), _)| *table == Table::Kv);
        keys.filter_map(|((_, key), row)| {
            Some((key.clone(), rows::decode_version(row).unwrap().lease?))
        })
        .collect()
    }

    /// Returns the leases, and the lease of each key, according to the rows of leases.
    fn lease_rows(&self) -> (BTreeMap<LeaseId, LeaseRow>, BTreeMap<Bytes, LeaseId>) {
        let (mut known, mut keys) = (BTreeMap::new(), BTreeMap::new());
        for ((_, row_key), row) in self.system_rows() {
            if let Some(lease) = leases::lease_of(row_key) {
                known.insert(lease, LeaseRow::decode(row).unwrap());
            } else if row_key[0] == 0xfd {
                let lease = LeaseId(u64::from_be_bytes(row_key[1..9].try_into().unwrap()));
                let before = keys.insert(leases::leased_key(row_key.clone()).unwrap(), lease);
                assert_eq!(before, None, "a key has at most one lease");
            }
        }
        (known, keys)
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        failure_persistence: None, cases: axon_testkit::size(64, 256), ..ProptestConfig::default()
    })]

    #[test]
    fn every_key_of_a_lease_goes_with_it_and_no_other(
        ops in vec(prop_oneof![3 => any_lease_write(), 1 => any_write()], 1..80),
        batch in 1_usize..9,
    ) {
        let mut replica = TestMachine::default();
        for (index, op) in ops.into_iter().enumerate() {
            let (leases, before) = (replica.lease_rows().0, replica.leases_of_keys());
            let revision = replica.machine.metadata.revision;
            let outcome = replica.apply(None, op.clone());
            let ended: BTreeSet<LeaseId> = match op {
                Command::RevokeLease(RevokeLease { lease }) => {
                    prop_assert_eq!(
                        matches!(outcome, Outcome::LeaseRevoked(_)),
                        leases.contains_key(&lease)
                    );
                    [lease].into()
                }
                Command::ExpireLeases(ExpireLeases { leases }) => {
                    // A repeated lease ends the command.
                    let mut seen = BTreeSet::new();
                    leases.into_iter().take_while(|lease| seen.insert(*lease)).collect()
                }
                _ => BTreeSet::new(),
            };
            let now = replica.leases_of_keys();
            if !ended.is_empty() {
                let mut expected = before.clone();
                expected.retain(|_, lease| !ended.contains(lease));
                prop_assert_eq!(&now, &expected);
                let with_keys: BTreeSet<&LeaseId> =
                    before.values().filter(|lease| ended.contains(lease)).collect();
                let revisions = replica.machine.metadata.revision.0 - revision.0;
                prop_assert_eq!(revisions, with_keys.len() as u64, "one revision a lease");
            }
            let (known, keys) = replica.lease_rows();
            prop_assert!(ended.iter().all(|lease| !known.contains_key(lease)));
            prop_assert_eq!(&keys, &now);
            prop_assert!(keys.values().all(|lease| known.contains_key(lease)));
            let metadata = &replica.machine.metadata;
            prop_assert_eq!(metadata.leases, known.len() as u64);
            prop_assert_eq!(metadata.leased_keys, keys.len() as u64);
            if index % batch == 0 {
                replica.end_batch();
                prop_assert_eq!(&replica.reload(), &replica.machine);
            }
        }
    }
}

#[test]
fn a_lease_is_created_once_and_a_missing_one_changes_nothing() {
    let mut replica = TestMachine::default();
    assert_eq!(replica.apply(None, grant(A)), Outcome::LeaseGranted(A));
    assert_eq!(
        replica.apply(None, grant(A)),
        Outcome::Rejected(Rejection::LeaseExists { lease: A })
    );
    assert_eq!(
        replica.apply(None, revoke(B)),
        Outcome::Rejected(Rejection::LeaseNotFound { lease: B })
    );
    let ops = vec![TxnOp::put("other", "v"), TxnOp::put_expiring("k", "v", B)];
    assert_eq!(
        replica.apply(None, txn(ops)),
        Outcome::Rejected(Rejection::LeaseNotFound { lease: B })
    );
    assert_eq!(
        replica.apply(None, attach("k", RawExpiry::KeepExisting)),
        Outcome::Rejected(Rejection::KeyNotFound)
    );
    let keep_value = TxnOp::PutExpiring { key: "k".into(), value: None, expiry: A.into() };
    assert_eq!(
        replica.apply(None, txn(vec![keep_value])),
        Outcome::Rejected(Rejection::KeyNotFound)
    );
    assert_eq!(replica.machine.metadata.revision, Revision(1));
}

#[test]
fn a_put_detaches_its_key_and_the_lease_or_the_value_can_be_kept() {
    let mut replica = TestMachine::default();
    replica.apply(None, grant(A));
    replica.apply(None, grant(B));
    replica.apply(None, attach("k", A));
    let lease = |replica: &TestMachine| replica.leases_of_keys().get(b"k".as_slice()).copied();
    replica.apply(None, attach("k", RawExpiry::Keep));
    assert_eq!(lease(&replica), Some(A));
    let keep_value = TxnOp::PutExpiring { key: "k".into(), value: None, expiry: B.into() };
    replica.apply(None, txn(vec![keep_value, TxnOp::get("k")]));
    assert_eq!(lease(&replica), Some(B));
    let row = &replica.store.0[&(Table::Kv, Bytes::from("k"))];
    assert_eq!(rows::decode_version(row).unwrap().value, Value::Inline("v".into()));
    replica.apply(None, put(b"k", b"w"));
    assert_eq!(lease(&replica), None);
    assert_eq!(replica.apply(None, revoke(B)), revoked(5, 0, false), "it has no keys any more");
}

#[test]
fn the_cluster_chooses_distinct_ids_that_are_valid_in_etcd() {
    let mut replica = TestMachine::default();
    for _ in 0..3 {
        replica.apply(
            None,
            Command::GrantLease(GrantLease { lease: None, ttl_millis: 1_000, for_lock: false }),
        );
    }
    let (known, _) = replica.lease_rows();
    assert_eq!(known.len(), 3);
    assert!(known.keys().all(|lease| i64::try_from(lease.0).is_ok_and(|id| id > 0)));
}

#[test]
fn a_lease_with_very_many_keys_ends_in_batches_and_accepts_no_more() {
    let mut replica = TestMachine::default();
    replica.apply(None, grant(A));
    replica.apply(None, grant(B));
    let puts = (0..20).map(|number| TxnOp::put_expiring(format!("{number:06}"), "v", A));
    replica.apply(None, txn(puts.collect()));

    simulation::set_shrink(SHRINK_MAX);
    let first_batch = replica.apply(None, revoke(A));
    assert!(matches!(first_batch, Outcome::LeaseRevoked(RevokeLeaseOutcome { more: true, .. })));
    assert_eq!(
        replica.apply(None, attach("k", A)),
        Outcome::Rejected(Rejection::LeaseNotFound { lease: A })
    );
    assert_eq!(replica.lease_rows().0[&A].remaining_millis, 0);
    assert_eq!(replica.apply(None, expire(&[A, B])), Outcome::Done);
    assert_eq!(replica.lease_rows().0.len(), 0);
    replica.end_batch();
    assert_eq!(replica.reload(), replica.machine);
}

#[test]
fn the_remaining_time_is_recorded_but_never_revives_a_lease() {
    let mut replica = TestMachine::default();
    replica.apply(None, grant(A));
    let checkpoint = |lease, remaining| {
        Command::CheckpointLeases(CheckpointLeases { remaining: vec![(lease, remaining)] })
    };
    for (remaining, stored) in [(3_000, 3_000), (0, 1), (9_000, 5_000)] {
        replica.apply(None, checkpoint(A, remaining));
        let lease = LeaseRow {
            ttl_millis: 5_000,
            remaining_millis: stored,
            owner: Bytes::new(),
            for_lock: false,
        };
        assert_eq!(replica.lease_rows().0, BTreeMap::from([(A, lease)]));
    }
    replica.apply(None, checkpoint(B, 5));
    assert_eq!(replica.lease_rows().0.len(), 1);
}

/// The layout of the rows must never change.
#[test]
fn leases_keep_their_layout() {
    let mut replica = TestMachine::default();
    replica.apply(None, grant(LeaseId(0x102)));
    replica.apply(None, attach("k", LeaseId(0x102)));
    let rows = replica.system_rows().map(|((_, key), row)| (hex(key), hex(row)));
    // Format, time to live and remaining time; format.
    let expected = [("fc0000000000000102", "0188278827"), ("fd00000000000001026b", "01")];
    assert_eq!(rows.collect::<Vec<_>>(), expected.map(|(key, row)| (key.into(), row.into())));
    // Format, creation, later changes, version, lease, value.
    assert_eq!(hex(&replica.store.0[&(Table::Kv, Bytes::from("k"))]), "01020001820276");
}
