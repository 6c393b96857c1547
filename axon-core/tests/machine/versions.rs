//! What a cluster version changes. Each test also checks that the one before still behaves as it
//! did.

use super::commands::{any_key, any_txn};
use super::{TestMachine, by, delete, put, request};
use axon_core::internals::machine::commands::{
    ChangeSettings, Command, CountUsage, DeleteRange, DeleteRangeOutcome, ExpireKeys, ExpireLeases,
    GrantLease, Idempotent, LoggedCommand, OpenClientSession, Outcome, PutOutcome, RevokeLease,
    Strict,
};
use axon_core::internals::runtime::{codec, simulation};
use axon_core::internals::sizes::SHRINK_MAX;
use axon_core::internals::types::SessionId;
use axon_core::serve::{Commit, RawCompare, RawExpiry, RawOp, Read, Txn};
use axon_core::settings::{Change, Quota};
use axon_core::storage::Table;
use axon_core::{KeyRange, LeaseId, Rejection, Relation, Revision};
use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use std::collections::BTreeMap;

const A: LeaseId = LeaseId(0xa);
const B: LeaseId = LeaseId(0xb);
const TTL_MILLIS: u64 = 1_000;
const TTL: RawExpiry = RawExpiry::After { ttl_millis: TTL_MILLIS };

fn txn(then: impl Into<Vec<RawOp>>) -> Command {
    Txn { then: then.into(), ..Txn::default() }.into()
}

fn set_expiry(key: &'static str, expiry: impl Into<RawExpiry>) -> Command {
    txn([RawOp::PutExpiring { key: key.into(), value: None, expiry: expiry.into() }])
}

fn rejection(outcome: Outcome) -> Option<Rejection> {
    if let Outcome::Rejected(rejection) = outcome { Some(rejection) } else { None }
}

impl TestMachine {
    /// Returns a state machine at cluster `version` that has the leases [`A`] and [`B`].
    fn with_leases(version: u16) -> Self {
        let mut replica = Self::at_version(version);
        for lease in [A, B] {
            let grant = GrantLease { lease: Some(lease), ttl_millis: 5_000, for_lock: false };
            replica.apply(None, grant.into());
        }
        replica
    }

    fn keys(&self) -> Vec<Bytes> {
        let rows = self.store.0.keys().filter(|(table, _)| *table == Table::Kv);
        rows.map(|(_, key)| key.clone()).collect()
    }
}

#[test]
fn a_put_neither_ends_a_lock_key_nor_makes_an_old_key_one() {
    let changed = Some(Rejection::LockKeyChanged);
    let enter = |key, lease| RawOp::put_expiring(key, "", lease);

    for (command, expected) in [
        (put(b"job/a", b""), changed.clone()),
        (txn([RawOp::put("job/a", "")]), changed.clone()),
        (set_expiry("job/a", B), changed.clone()),
        (set_expiry("job/a", TTL), changed.clone()),
        (set_expiry("job/b", B), changed.clone()),
        (txn([enter("new/a", A), enter("new/b", B)]), Some(Rejection::QueueEnteredTwice)),
        // These leave every fencing token as it is.
        (txn([enter("job/a", A)]), None),
        (set_expiry("job/a", RawExpiry::Keep), None),
        (set_expiry("job/b", A), None),
        (txn([enter("one/a", A), enter("other/b", B)]), None),
        (delete(b"job/a"), None),
    ] {
        for (version, expected) in [(1, None), (2, expected)] {
            let mut replica = TestMachine::with_leases(version);
            replica.apply(None, txn([RawOp::put("job/b", "data")]));
            replica.apply(None, txn([enter("job/a", A)]));

            let outcome = replica.apply(None, command.clone());
            assert_eq!(rejection(outcome), expected, "version {version}: {command:?}");
        }
    }
}

#[test]
fn a_key_that_is_named_after_its_lease_is_a_lock_key_only_if_a_lock_has_made_it() {
    let put = || RawOp::put_expiring("services/a", "", A);
    let is_new = RawCompare::create_revision("services/a", Relation::Equal, Revision(0));
    let create = Txn { when: vec![is_new], then: vec![put()], ..Txn::default() };
    let etcd_recipe = Txn { or_else: vec![RawOp::get("services/a")], ..create.clone() };

    for (version, command, lock_keys) in [
        (2, txn([put()]), 1),
        (3, txn([put()]), 0),
        (3, create.into(), 0),
        (3, etcd_recipe.into(), 1),
    ] {
        let mut replica = TestMachine::with_leases(version);
        for command in [command, txn([put()])] {
            assert_eq!(rejection(replica.apply(None, command)), None);
            assert_eq!(replica.machine.metadata.lock_keys, lock_keys, "version {version}");
        }
        assert_eq!(replica.reload(), replica.machine);
    }
}

#[test]
fn a_write_whose_condition_has_failed_is_never_applied_later() {
    let put_if_absent = |fingerprint: u128| {
        let when = vec![RawCompare::absent("k")];
        let then = vec![RawOp::put("k", fingerprint.to_string())];
        let command = Box::new(Txn { when, then, ..Txn::default() }.into());
        Command::from(Idempotent { key: "once".into(), fingerprint, command })
    };

    for (version, is_applied_later) in [(1, true), (2, false)] {
        let mut replica = TestMachine::at_version(version);
        replica.apply(None, put(b"k", b""));
        replica.apply(None, put_if_absent(1));
        let reuse = replica.apply(None, put_if_absent(2));
        replica.apply(None, delete(b"k"));

        // A delayed copy of the first write arrives.
        replica.apply(None, put_if_absent(1));
        assert_eq!(!replica.keys().is_empty(), is_applied_later, "version {version}");
        assert_eq!(rejection(reuse) == Some(Rejection::IdempotencyMismatch), !is_applied_later);
    }
}

#[test]
fn an_expired_key_is_not_revived_while_it_waits_for_its_delete() {
    let all = ["backlog", "same deadline", "session"].map(Bytes::from);

    for (version, expected, keys_left) in
        [(1, None, &all[..]), (2, Some(Rejection::KeyNotFound), &all[..1])]
    {
        let mut replica = TestMachine::at_version(version);
        replica.apply(None, txn([RawOp::put_expiring("backlog", "", TTL)]));
        replica.stamp += 1;
        let puts = ["session", "same deadline"].map(|key| RawOp::put_expiring(key, "", TTL));
        replica.apply(None, txn(puts));

        replica.stamp += TTL_MILLIS;
        assert_eq!(rejection(replica.apply(None, set_expiry("session", TTL))), expected);
        assert_eq!(replica.keys(), keys_left, "a read must agree with the write");
        assert_eq!(replica.reload(), replica.machine);
    }
}

#[test]
fn a_write_does_not_pay_for_thousands_of_keys_with_the_same_deadline() {
    let mut replica = TestMachine::at_version(2);
    for part in 0..4 {
        let puts = (0..500).map(|number| RawOp::put_expiring(format!("{part}/{number}"), "", TTL));
        replica.apply(None, txn(puts.collect::<Vec<_>>()));
    }

    replica.stamp += TTL_MILLIS;
    let modest = LoggedCommand { cost_limit: 128 << 10, request: None, command: put(b"2/7", b"") };
    let outcome = replica.apply_bytes(Some(&codec::encode(&modest))).unwrap();
    assert!(matches!(outcome, Outcome::Put(PutOutcome { previous: None, .. })), "{outcome:?}");
}

#[test]
fn a_batch_of_a_range_delete_does_not_count_expired_keys() {
    for (version, deleted) in [(1, 2), (2, 1)] {
        let mut replica = TestMachine::at_version(version);
        replica.apply(None, txn([RawOp::put_expiring("expired", "", TTL), RawOp::put("live", "")]));

        replica.stamp += TTL_MILLIS;
        let outcome = replica.apply(None, DeleteRange { range: KeyRange::all(), limit: 9 }.into());
        let done = DeleteRangeOutcome { revision: Revision(3), deleted, more: false };
        assert_eq!(outcome, Outcome::DeletedRange(done));
        assert!(replica.keys().is_empty());
    }
}

/// Any write that reads keys, apart from a batch of a range delete.
fn any_reading_write() -> impl Strategy<Value = Command> {
    let commit = |read| {
        let writes = vec![RawOp::put("committed", "")];
        let commit =
            Commit { revision: Revision(2), reads: vec![read], writes, stored_result: "".into() };
        Command::from(commit)
    };
    let write = prop_oneof![
        1 => any_key().prop_map(|key| put(&key, b"v")),
        1 => any_key().prop_map(|key| delete(&key)),
        1 => any_key().prop_map(|key| txn([RawOp::add(key, 1)])),
        1 => any_key().prop_map(move |key| commit(Read::Key { key, existed: true })),
        1 => (0_u64..5).prop_map(move |keys| commit(Read::Range { range: KeyRange::all(), keys })),
        4 => any_txn().prop_map(Command::Txn),
    ];

    (write, any::<bool>()).prop_map(|(write, is_wrapped)| {
        if !is_wrapped {
            return write;
        }
        let command = Box::new(write);
        by("ada", Idempotent { key: "once".into(), fingerprint: 1, command })
    })
}

proptest! {
    #![proptest_config(ProptestConfig {
        failure_persistence: None, cases: axon_testkit::size(64, 1_024), ..ProptestConfig::default()
    })]

    /// All expiring keys have the same deadline, so a write that meets one deletes all of them. The
    /// other replica has deleted them before the write.
    #[test]
    fn a_write_does_the_same_whether_or_not_expired_keys_are_deleted_yet(
        stored in vec((any_key(), any::<bool>()), 1..7),
        write in any_reading_write(),
    ) {
        let stored: BTreeMap<Bytes, bool> = stored.into_iter().collect();
        let puts = stored.into_iter().map(|(key, expires)| {
            RawOp::put_expiring(key, "7", if expires { TTL } else { RawExpiry::Never })
        });
        let fill = txn(puts.collect::<Vec<_>>());

        let [mut behind, mut punctual] = [(); 2].map(|()| {
            let mut replica = TestMachine::at_version(2);
            replica.apply(None, fill.clone());
            replica.stamp += TTL_MILLIS;
            replica
        });
        let outcome = behind.apply(None, write.clone());

        // A write that meets no expired key leaves them all to the leader.
        let has_met_any = behind.machine.metadata.expiring_keys == 0;
        if has_met_any {
            punctual.apply(None, ExpireKeys.into());
        } else {
            punctual.machine.metadata.cluster_version = 1;
        }
        prop_assert_eq!(outcome, punctual.apply(None, write.clone()));
        prop_assert_eq!(&behind.store.0, &punctual.store.0);

        // Whatever it has met, the keys that are not expired end up the same.
        let mut expected = TestMachine::at_version(2);
        expected.apply(None, fill);
        expected.stamp += TTL_MILLIS;
        expected.apply(None, ExpireKeys.into());
        expected.apply(None, write);
        behind.apply(None, ExpireKeys.into());
        prop_assert_eq!(behind.keys(), expected.keys());
    }
}

#[test]
fn rejections_by_a_quota_with_a_long_prefix_do_not_expire_a_delayed_write() {
    let prefix = Bytes::from(vec![b'q'; 1_000]);
    let session = SessionId::of_client(4);

    for (version, is_expired) in [(1, true), (2, false)] {
        let mut replica = TestMachine::at_version(version);
        let quota = Quota::new(None, Some(0));
        let changes = vec![Change::SetQuota { prefix: prefix.clone(), quota }];
        replica.apply(None, ChangeSettings { changes }.into());
        replica.apply(None, CountUsage.into());
        replica.apply(None, OpenClientSession { id: session }.into());

        for sequence in 2..=SessionId::CLIENT_WINDOW / 8 {
            let outcome = replica.apply(request(session, sequence, 1), put(&prefix, b""));
            let Some(Rejection::QuotaExceeded { prefix: reported, .. }) = rejection(outcome) else {
                panic!("the quota has accepted a key");
            };
            assert_eq!(reported, prefix);
        }

        let delayed = replica.apply(request(session, 1, 1), put(b"k", b"v"));
        assert_eq!(delayed == Outcome::Expired, is_expired, "version {version}");
    }
}

#[test]
fn a_revocation_counts_the_keys_that_the_leader_removes_for_it() {
    const KEYS: u64 = 200;
    simulation::set_shrink(SHRINK_MAX);

    for (version, is_exact) in [(1, false), (2, true)] {
        let mut replica = TestMachine::with_leases(version);
        for number in 0..KEYS {
            replica.apply(None, txn([RawOp::put_expiring(format!("{number:06}"), "v", A)]));
        }

        let mut reported = 0;
        while let Outcome::LeaseRevoked(done) = replica.apply(None, RevokeLease { lease: A }.into())
        {
            reported += done.deleted;
            replica.apply(None, ExpireLeases { leases: vec![A] }.into());
        }
        assert!(replica.keys().is_empty());
        assert_eq!(reported == KEYS, is_exact, "version {version} reports {reported} keys");
    }
}

fn strict(command: Command) -> Command {
    Strict { command: Box::new(command) }.into()
}

impl TestMachine {
    /// Returns a state machine at cluster `version` in which [`A`] holds the lock `lock`.
    fn with_lock(version: u16) -> Self {
        let mut replica = Self::at_version(version);
        let grant = GrantLease { lease: Some(A), ttl_millis: 5_000, for_lock: true };
        replica.apply(None, grant.into());
        replica.apply(None, txn([RawOp::put_expiring("lock/a", "", A)]));
        replica
    }
}

#[test]
fn only_a_strict_write_refuses_to_break_a_lock_or_to_keep_the_expiry_of_an_absent_key() {
    let writes = [
        (delete(b"lock/a"), Rejection::LockKeyDeleted),
        (txn([RawOp::delete("lock/a")]), Rejection::LockKeyDeleted),
        (txn([RawOp::put_expiring("absent", "", RawExpiry::Keep)]), Rejection::KeyNotFound),
    ];

    for (write, expected) in writes {
        let mut replica = TestMachine::with_lock(4);
        assert_eq!(rejection(replica.apply(None, strict(write.clone()))), Some(expected));
        assert_eq!(replica.keys(), ["lock/a"]);

        assert_eq!(rejection(replica.apply(None, write.clone())), None);
        assert_eq!(rejection(TestMachine::with_lock(3).apply(None, write)), None);
    }
}

#[test]
fn deleting_a_key_that_is_named_after_the_lease_of_a_lock_leaves_the_lock() {
    let register = txn([RawOp::put_expiring("workers/a", "", A)]);

    let mut replica = TestMachine::with_lock(4);
    replica.apply(None, strict(register.clone()));
    assert_eq!(rejection(replica.apply(None, strict(delete(b"workers/a")))), None);
    assert_eq!(rejection(replica.apply(None, strict(register.clone()))), None);

    let mut replica = TestMachine::with_lock(3);
    replica.apply(None, register.clone());
    replica.apply(None, delete(b"workers/a"));
    assert!(rejection(replica.apply(None, register)).is_some(), "the lease has ended");
}
