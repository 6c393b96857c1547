//! Idempotency keys.

use super::access::add_tenant;
use super::commands::any_write;
use super::{TestMachine, by, hex, put, request};
use axon_core::access::{Author, Authorization};
use axon_core::internals::machine::commands::idempotency::{STORED_KEY_BYTES_MAX, stored_key};
use axon_core::internals::machine::commands::{
    Authorized, Command, ExpireIdempotencyKeys, Idempotent, OpOutcome, OpenSession, Outcome,
    TxnOutcome,
};
use axon_core::internals::types::SessionId;
use axon_core::limits::{IDEMPOTENCY_KEY_LIFETIME, RETRY_KEY_LIFETIME};
use axon_core::serve::{RawOp as TxnOp, Txn};
use axon_core::settings::Change;
use axon_core::{Limit, Rejection, Revision};
use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use std::collections::BTreeMap;

const LIMIT: u64 = 64 << 10;
const EXPIRES_MILLIS: u64 = IDEMPOTENCY_KEY_LIFETIME.as_millis() as u64;

fn once(key: impl Into<Bytes>, fingerprint: u128, op: Command) -> Command {
    Command::Idempotent(Idempotent { key: key.into(), fingerprint, command: Box::new(op) })
}

/// Drops the values, which only the first answer has.
fn without_values(outcome: Outcome) -> Outcome {
    fn drop_reads(results: Vec<OpOutcome>) -> Vec<OpOutcome> {
        let results = results.into_iter().map(|result| match result {
            OpOutcome::Got(_) | OpOutcome::GotAt(_) => OpOutcome::GotAt(Revision(0)),
            OpOutcome::Txn { succeeded, results } => {
                OpOutcome::Txn { succeeded, results: drop_reads(results) }
            }
            other => other,
        });
        results.collect()
    }
    match outcome {
        Outcome::Txn(done) => {
            Outcome::Txn(TxnOutcome { results: drop_reads(done.results), ..done })
        }
        other => other,
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        failure_persistence: None, cases: axon_testkit::size(64, 256), ..ProptestConfig::default()
    })]

    /// A second replica gets the same commands, without those under a stored key.
    #[test]
    fn a_command_is_applied_once_until_its_key_expires(
        arrivals in vec((0_u8..6, 0_u128..2, any_write(), 0_u64..EXPIRES_MILLIS / 3), 1..60),
        batch in 1_usize..9,
    ) {
        let [mut replica, mut plain] = [TestMachine::default(), TestMachine::default()];
        let mut known: BTreeMap<u8, (u64, u128, Outcome)> = BTreeMap::new();
        for (index, (key, fingerprint, op, elapsed)) in arrivals.into_iter().enumerate() {
            let op = if let Command::Idempotent(Idempotent { command, .. }) = op { *command } else { op };
            for replica in [&mut replica, &mut plain] {
                replica.stamp += elapsed;
            }
            let now = replica.stamp;
            let outcome = without_values(replica.apply(None, once(vec![key], fingerprint, op.clone())));
            known.retain(|_, (at, ..)| now - *at < EXPIRES_MILLIS);
            let expected = match known.get(&key) {
                Some((_, same, outcome)) if *same == fingerprint => outcome.clone(),
                Some(_) => Outcome::Rejected(Rejection::IdempotencyMismatch),
                None => {
                    let outcome = without_values(plain.apply(None, op));
                    if !matches!(outcome, Outcome::Rejected(_)) {
                        known.insert(key, (now, fingerprint, outcome.clone()));
                    }
                    outcome
                }
            };
            prop_assert_eq!(outcome, expected);
            prop_assert!(replica.machine.metadata.idempotency_keys() >= known.len() as u64);
            if index % batch == 0 {
                replica.end_batch();
                prop_assert_eq!(&replica.reload(), &replica.machine);
            }
        }
        replica.end_batch();
        prop_assert_eq!(&replica.reload(), &replica.machine);
        let revisions = [&replica, &plain].map(|replica| replica.machine.metadata.revision);
        prop_assert_eq!(revisions[0], revisions[1]);
    }
}

#[test]
fn expired_keys_are_removed_faster_than_new_ones_arrive() {
    let mut replica = TestMachine { stamp: EXPIRES_MILLIS, ..TestMachine::default() };
    let mut keys = 0_u8..;
    let mut store_another = |replica: &mut TestMachine| {
        replica.apply(None, once(vec![keys.next().unwrap()], 0, put(b"k", b"v")));
        assert_eq!(replica.reload(), replica.machine);
        replica.machine.metadata.idempotency_keys()
    };

    for count in 1..=5 {
        assert_eq!(store_another(&mut replica), count);
    }
    replica.stamp += EXPIRES_MILLIS - 1;
    assert_eq!(store_another(&mut replica), 6, "none is expired");

    replica.stamp += 1;
    for count in [5, 4, 4, 5] {
        assert_eq!(store_another(&mut replica), count);
    }
}

#[test]
fn before_version_3_whoever_has_the_most_keys_loses_its_oldest() {
    let mut replica = TestMachine::at_version(2);
    replica.change_settings(Change::IdempotencyBytes(LIMIT));

    // Returns whether the write is applied, and not just answered.
    let is_applied = |replica: &mut TestMachine, user: &str, number: u64| {
        let before = replica.machine.metadata.revision;
        replica.apply(None, by(user, once(format!("{user}/{number}"), 0, put(b"k", b"v"))));
        assert!(replica.machine.key_queues.bytes() <= LIMIT);
        replica.machine.metadata.revision > before
    };

    assert!((0..100).all(|number| is_applied(&mut replica, "modest", number)));
    assert!((0..2_000).all(|number| is_applied(&mut replica, "greedy", number)));
    assert!((100..200).all(|number| is_applied(&mut replica, "modest", number)));
    assert_eq!(replica.reload(), replica.machine);

    assert!(!(0..200).any(|number| is_applied(&mut replica, "modest", number)));
    assert!(!is_applied(&mut replica, "greedy", 1_999));
    assert!(is_applied(&mut replica, "greedy", 0));

    // Expired keys go first, however few their user has.
    replica.stamp += EXPIRES_MILLIS;
    assert!((0..600).all(|number| is_applied(&mut replica, "later", number)));
    assert!(!is_applied(&mut replica, "later", 0));
}

impl TestMachine {
    /// Puts under an idempotency key of `user`. Returns whether that has made a revision.
    fn pay(&mut self, user: &str, key: &str) -> Result<bool, Rejection> {
        let before = self.machine.metadata.revision;
        let key = stored_key(Some(user), key.as_bytes(), 0);
        let command = Box::new(once(key, 0, put(b"a/k", b"v")));
        let author = Author::User { name: user.into(), token: None };
        let authorization = Authorization::new(author, Vec::new());

        match self.apply(None, Authorized { authorization, command }.into()) {
            Outcome::Rejected(rejection) => Err(rejection),
            _ => Ok(self.machine.metadata.revision > before),
        }
    }
}

#[test]
fn a_key_is_honoured_for_its_whole_time_however_many_follow() {
    let mut replica = TestMachine::default();
    replica.change_settings(Change::IdempotencyBytes(LIMIT));

    for is_new in [true, false] {
        for number in 0..2_000 {
            assert_eq!(replica.pay("shop", &number.to_string()), Ok(is_new), "{number}");
        }
        replica.stamp += EXPIRES_MILLIS - 1;
    }
}

#[test]
fn a_tenant_is_refused_what_does_not_fit_and_its_retries_take_none_of_that_room() {
    let mut replica = TestMachine::default();
    replica.change_settings(Change::IdempotencyBytes(LIMIT));
    add_tenant(&mut replica, "shop");
    add_tenant(&mut replica, "other");

    for number in 0..2_000 {
        assert_eq!(replica.pay("shop", &format!("axon-retry-{number}")), Ok(true));
    }
    let accepted = (0..2_000).take_while(|key| replica.pay("shop", &key.to_string()).is_ok());
    let accepted = accepted.count();
    assert!((500..1_000).contains(&accepted), "{accepted}");

    let full = Rejection::LimitReached { what: Limit::IdempotencyBytes, limit: LIMIT };
    assert_eq!(replica.pay("shop", "one more"), Err(full));
    assert_eq!(replica.pay("shop", "0"), Ok(false));
    assert_eq!(replica.pay("shop", "axon-retry-0"), Ok(false));
    assert_eq!(replica.pay("shop", "axon-retry-new"), Ok(true));
    assert_eq!(replica.pay("other", "0"), Ok(true));

    for (lifetime, left) in [(RETRY_KEY_LIFETIME, accepted + 1), (IDEMPOTENCY_KEY_LIFETIME, 0)] {
        replica.stamp += lifetime.as_millis() as u64;
        for _batch in 0..3 {
            replica.apply(None, ExpireIdempotencyKeys.into());
        }
        assert_eq!(replica.machine.metadata.idempotency_keys(), left as u64);
        assert_eq!(replica.reload(), replica.machine);
    }
    assert_eq!(replica.pay("shop", "one more"), Ok(true));
}

#[test]
fn a_key_works_for_writes_only_and_a_rejected_command_does_not_use_it_up() {
    let mut replica = TestMachine::default();
    let duplicate = Txn { then: vec![TxnOp::put("k", "v"); 2], ..Txn::default() };
    let inner = once("inner", 0, put(b"k", b"v"));
    let longest = vec![b'k'; STORED_KEY_BYTES_MAX];
    for (key, op) in [
        (longest.as_slice(), inner),
        (&longest, Command::OpenSession(OpenSession)),
        (&longest, Command::Txn(duplicate)),
        (b"", put(b"k", b"v")),
        (&[longest.as_slice(), b"k"].concat(), put(b"k", b"v")),
    ] {
        let outcome = replica.apply(None, once(key.to_vec(), 0, op));
        assert!(matches!(outcome, Outcome::Rejected(_)), "{outcome:?}");
    }
    replica.end_batch();
    assert!(replica.store.0.is_empty());
    let outcome = replica.apply(None, once(longest, 1, put(b"k", b"v")));
    assert!(matches!(outcome, Outcome::Put(_)));
}

/// The layout of both rows of a key must never change.
#[test]
fn idempotency_keys_keep_their_layout() {
    let mut replica = TestMachine { stamp: 5, ..TestMachine::default() };
    replica.apply(None, by("u", once("key", 7, put(b"k", b"v"))));
    let rows = replica.system_rows().map(|((_, key), row)| (hex(key), hex(row)));
    // Format, size, cluster time and key; format, fingerprint, number, cluster time, and a put at
    // revision 2.
    let expected = [
        ("fe750000000000000000", "024c056b6579"),
        ("ff6b6579", "01000000000000000000000000000000070005020200"),
    ];
    assert_eq!(rows.collect::<Vec<_>>(), expected.map(|(key, row)| (key.into(), row.into())));
}

#[test]
fn sessions_and_idempotency_keys_can_be_combined() {
    let mut replica = TestMachine::default();
    let (one, other) = (replica.open_session(), replica.open_session());
    let read = |fingerprint| {
        let then = vec![TxnOp::put("k", "v"), TxnOp::get("k")];
        once("key", fingerprint, Command::Txn(Txn { then, ..Txn::default() }))
    };
    let first = replica.apply(request(one, 1, 1), read(7));
    let again = replica.apply(request(other, 1, 1), read(7));
    assert_eq!(
        without_values(first),
        without_values(again.clone()),
        "the same from another session"
    );
    assert_eq!(replica.apply(request(other, 1, 1), read(7)), again);
    assert_eq!(
        replica.apply(request(one, 2, 1), read(8)),
        Outcome::Rejected(Rejection::IdempotencyMismatch)
    );
    assert_eq!(
        replica.apply(request(one, 2, 1), read(7)),
        Outcome::Rejected(Rejection::IdempotencyMismatch),
        "a repeated request gets the same answer"
    );
    replica.end_batch();
    assert_eq!(replica.reload(), replica.machine);
    assert_eq!(replica.apply(request(SessionId(9), 1, 1), read(7)), Outcome::Expired);
}
