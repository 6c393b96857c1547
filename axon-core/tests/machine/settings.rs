//! Size limits and quotas.

use super::commands::any_write;
use super::*;
use axon_core::Rejection;
use axon_core::internals::machine::commands::{CountUsage, ExtendRetention, Idempotent};
use axon_core::internals::runtime::simulation;
use axon_core::internals::sizes::SHRINK_MAX;
use axon_core::serve::{RawExpiry, RawOp, Txn};
use axon_core::settings::Quota;

fn set_quota(prefix: &[u8], bytes: Option<u64>, keys: Option<u64>) -> SettingsChange {
    SettingsChange::SetQuota { prefix: prefix.to_vec().into(), quota: Quota::new(bytes, keys) }
}

fn txn(then: Vec<RawOp>) -> Command {
    Txn { then, ..Txn::default() }.into()
}

impl TestMachine {
    /// Adds up the bytes and the keys below `prefix`.
    fn usage(&self, prefix: &[u8]) -> (u64, u64) {
        let rows = self.store.0.iter();
        let rows = rows.filter(|((table, key), _)| *table == Table::Kv && key.starts_with(prefix));
        let sizes: Vec<usize> = rows
            .map(|((_, key), row)| key.len() + rows::decode_version(row).unwrap().value.size())
            .collect();
        (sizes.iter().sum::<usize>() as u64, sizes.len() as u64)
    }

    #[track_caller]
    fn assert_counted_usage_is_exact(&self) {
        for status in self.machine.quotas.statuses().filter(|status| !status.is_counting) {
            assert_eq!((status.bytes, status.keys), self.usage(&status.prefix), "{status:?}");
        }
    }
}

#[test]
fn a_lower_limit_rejects_only_what_is_new() {
    let mut replica = TestMachine::default();
    let command = Box::new(put(b"long key", b"long value"));
    let once = Command::from(Idempotent { key: "once".into(), fingerprint: 1, command });
    let first = replica.apply(None, once.clone());

    replica.change_settings(SettingsChange::KeyBytesMax(4));
    replica.change_settings(SettingsChange::ValueBytesMax(4));
    assert_eq!(replica.apply(None, once), first, "the repetition is answered");

    let keep_value =
        RawOp::PutExpiring { key: "long key".into(), value: None, expiry: RawExpiry::Keep };
    for (command, is_too_large) in [
        (put(b"other key", b"v"), true),
        (put(b"k", b"value"), true),
        (put(b"long key", b"other value"), true),
        (txn(vec![keep_value]), false),
        (delete(b"long key"), false),
        (put(b"four", b"four"), false),
    ] {
        let outcome = replica.apply(None, command.clone());
        assert_eq!(
            matches!(outcome, Outcome::Rejected(Rejection::TooLarge { .. })),
            is_too_large,
            "{command:?}"
        );
    }
    assert_eq!(replica.usage(b""), (8, 1));
}

#[test]
fn invalid_settings_change_nothing() {
    let mut replica = TestMachine::default();
    let changes = vec![set_quota(b"a/", None, Some(1)), SettingsChange::ValueBytesMax(16 << 20)];

    let outcome = replica.apply(None, ChangeSettings { changes }.into());
    assert_eq!(outcome, Outcome::Rejected(Rejection::LimitsExceedCommand));
    replica.end_batch();
    assert!(replica.store.0.is_empty());
}

#[test]
fn a_quota_rejects_only_what_raises_its_usage_above_the_limit() {
    let mut replica = TestMachine::default();
    replica.apply(None, put(b"b/old", b"far too long"));
    replica.change_settings(set_quota(b"", None, Some(4)));
    replica.change_settings(set_quota(b"a/", Some(10), None));
    replica.change_settings(set_quota(b"a/b/", None, Some(0)));
    replica.change_settings(set_quota(b"b/", Some(8), None));

    for (command, exceeded) in [
        (put(b"a/1", b"1234567"), None),
        (put(b"a/1", b"12345678"), Some(("a/", "bytes"))),
        (txn(vec![RawOp::put("a/2", "1"), RawOp::delete("a/1")]), None),
        (put(b"a/b/1", b""), Some(("a/b/", "keys"))),
        (put(b"a/c", b""), None),
        // This one was over its limit from the start.
        (put(b"b/old", b"far too long!"), Some(("b/", "bytes"))),
        (put(b"b/old", b"too long"), None),
        (txn(vec![RawOp::put("c", ""), RawOp::put("d", "")]), Some(("", "keys"))),
        (put(b"c", b""), None),
    ] {
        let found = match replica.apply(None, command.clone()) {
            Outcome::Rejected(Rejection::QuotaExceeded { prefix, what, .. }) => {
                Some((prefix, what.to_string()))
            }
            _ => None,
        };
        let expected = exceeded.map(|(prefix, what)| (prefix.into(), what.into()));
        assert_eq!(found, expected, "{command:?}");
        replica.assert_counted_usage_is_exact();
    }
}

#[test]
fn writes_between_the_batches_of_a_count_are_counted_once() {
    axon_testkit::simulate(1, async {
        simulation::set_shrink(SHRINK_MAX);
        let mut replica = TestMachine::default();
        let key = |number: u64| format!("k{:03}", number % 300).into_bytes();
        for number in (0..300).step_by(2) {
            replica.apply(None, put(&key(number), b"value"));
        }

        replica.change_settings(set_quota(b"k", None, None));
        let mut batches = 0;
        while replica.machine.quotas.statuses().any(|status| status.is_counting) {
            // On both sides of the batch's end, and at it.
            for number in (batches..300).step_by(3) {
                replica.apply(None, put(&key(number), b"longer value"));
                replica.apply(None, delete(&key(number + 1)));
            }
            replica.end_batch();
            assert_eq!(replica.reload(), replica.machine);

            replica.apply(None, CountUsage.into());
            batches += 1;
        }

        assert!(batches > 3, "{batches} batches");
        replica.assert_counted_usage_is_exact();
    });
}

proptest! {
    #![proptest_config(ProptestConfig {
        failure_persistence: None, cases: axon_testkit::size(32, 512), ..ProptestConfig::default()
    })]

    #[test]
    fn no_write_evades_a_quota(
        quotas in vec((prop::sample::select(&["", "a", "b", "b\0", "ba", "bb"][..]), 0_u64..2_000, 0_u64..8), 1..6),
        writes in vec(any_write(), 1..60),
    ) {
        let mut replica = TestMachine::default();
        for (prefix, bytes, keys) in quotas {
            replica.change_settings(set_quota(prefix.as_bytes(), Some(bytes), Some(keys)));
        }

        for write in writes {
            replica.apply(None, write);
            replica.assert_counted_usage_is_exact();
            prop_assert!(replica.machine.quotas.statuses().all(|status| status.share() <= 1.0));
        }
        replica.end_batch();
        prop_assert_eq!(replica.reload(), replica.machine);
    }
}

#[test]
fn the_retention_of_the_archive_is_the_longest_of_any_member_until_an_operator_sets_it() {
    let days = |count: u64| std::time::Duration::from_hours(24 * count);
    let member = |count| Command::from(ExtendRetention { configured: days(count) });
    let change = |change| Command::from(ChangeSettings { changes: vec![change] });

    let mut replica = TestMachine::default();
    replica.apply(None, change(SettingsChange::LeasesPerUser(1)));
    for (command, expected) in [
        (member(3), 3),
        (member(30), 30),
        (member(7), 30),
        (change(SettingsChange::LeasesPerUser(2)), 30),
        (change(SettingsChange::ArchiveRetention(days(1))), 1),
        (member(30), 1),
    ] {
        assert_eq!(replica.apply(None, command), Outcome::Done);
        let stored = replica.reload().settings.unwrap();
        assert_eq!(stored.current.archive_retention, days(expected));
        assert_eq!(replica.reload(), replica.machine);
    }
}
