//! Calls that exist in several forms mean the same in each: plain, typed, and in a transaction.

use axon_core::{Codec, Error, ErrorKind, Expect, Expiry, Op, Store, Transaction};
use std::error::Error as _;
use std::num::ParseIntError;
use std::time::Duration;

on_both_backends! {
    every_put_clears_the_expiry_and_other_changes_keep_it,
    every_read_rejects_a_limit_of_zero,
    no_typed_put_creates_a_lock_key,
    a_lost_leadership_is_not_held_in_any_call,
    an_invalid_ttl_of_a_key_is_not_blamed_on_a_lease,
    a_codec_has_state_and_its_error_is_the_source,
}

const TTL: Duration = Duration::from_mins(10);

/// Runs a transaction that only writes.
async fn write(store: &Store, body: impl Fn(&Transaction)) -> Result<(), Error> {
    let body = async |tx: &Transaction| {
        body(tx);
        Ok(())
    };
    store.transact(body).await
}

async fn every_put_clears_the_expiry_and_other_changes_keep_it(store: Store) {
    let typed = store.typed::<u32>("");
    let lease = store.lease(TTL).await.unwrap();

    let change = async |call: &str| match call {
        "put" => store.put("k", "2").await.map(drop),
        "put_if" => store.put_if("k", Expect::Present, "2").await.map(drop),
        "typed put" => typed.put("k", &2).await.map(drop),
        "typed put_if" => typed.put_if("k", Expect::Present, &2).await.map(drop),
        "Op::put" => store.txn().then([Op::put("k", "2")]).commit().await.map(drop),
        "tx.put" => write(&store, |tx| drop(tx.put("k", "2"))).await,
        "typed tx.put" => write(&store, |tx| drop(tx.typed(&typed).put("k", &2))).await,
        "update" => typed.update("k", |number| *number += 1).await.map(drop),
        "add" => store.add("k", 1).await.map(drop),
        "tx.add" => write(&store, |tx| tx.add("k", 1).unwrap()).await,
        "tx.put, keep" => write(&store, |tx| tx.put("k", "2").expiry(Expiry::Keep)).await,
        _ => store.put_if("k", Expect::Present, "2").expiry(Expiry::Keep).await.map(drop),
    };

    let clearing =
        ["put", "put_if", "typed put", "typed put_if", "Op::put", "tx.put", "typed tx.put"];
    let keeping = ["update", "add", "tx.add", "tx.put, keep", "put_if, keep"];

    for expiry in [Expiry::after(TTL), Expiry::Lease(lease.id())] {
        for call in clearing.into_iter().chain(keeping) {
            store.put("k", "1").expiry(expiry).await.unwrap();
            let before = Expiry::of(&store.get("k").await.unwrap().unwrap());
            change(call).await.unwrap();

            let after = store.get("k").await.unwrap().unwrap();
            let expected = if keeping.contains(&call) { before } else { Expiry::Never };
            assert_eq!((after.value.as_ref(), Expiry::of(&after)), (&b"2"[..], expected), "{call}");
        }
    }
}

async fn every_read_rejects_a_limit_of_zero(store: Store) {
    let lease = store.lease(TTL).await.unwrap();
    let query = || store.prefix("").limit(0);
    let typed = || store.typed::<u32>("").range(..).limit(0);

    let results = [
        query().page().await.map(drop),
        query().stream().await.map(drop),
        query().count().await.map(drop),
        typed().stream().await.map(drop),
        store.transact(async |tx| tx.range(.., 0).await.map(drop)).await,
        store.transact(async |tx| tx.read(typed()).await.map(drop)).await,
        store.snapshot().await.unwrap().history("k", None, 0).await.map(drop),
        store.leases().list(None, 0).await.map(drop),
        store.leases().keys(lease.id(), None, 0).await.map(drop),
    ];
    assert_eq!(
        results.map(|result| result.map_err(|error| error.kind())),
        [Err(ErrorKind::InvalidInput); 9]
    );
}

async fn no_typed_put_creates_a_lock_key(store: Store) {
    let workers = store.typed::<u32>("workers/");
    let lease = store.lease(TTL).await.unwrap();
    let key = lease.id().to_string();

    let outside = workers.put(&key, &1).lease(&lease).await.map(drop);
    let inside = write(&store, |tx| tx.typed(&workers).put(&key, &1).unwrap().lease(&lease)).await;
    assert!(matches!(outside, Err(Error::Value { .. })));
    assert_eq!(inside, outside);
}

async fn a_lost_leadership_is_not_held_in_any_call(store: Store) {
    let election = store.election("e");
    let leadership = election.campaign("first").await.unwrap();
    election.withdraw(leadership.token()).await.unwrap();

    let by_token = election.proclaim(leadership.token(), "second").await;
    assert!(matches!(by_token, Err(Error::NotHeld { .. })));
    assert_eq!(leadership.proclaim("second").await, by_token);
}

async fn an_invalid_ttl_of_a_key_is_not_blamed_on_a_lease(store: Store) {
    let error = store.put("k", "v").ttl(Duration::ZERO).await.unwrap_err();
    assert!(!error.to_string().contains("lease"), "{error}");
}

/// Stores numbers as text, with a unit.
struct WithUnit(&'static str);

impl Codec<u32> for WithUnit {
    type Error = ParseIntError;

    fn encode(&self, value: &u32) -> Result<Vec<u8>, Self::Error> {
        Ok(format!("{value}{}", self.0).into())
    }

    fn decode(&self, bytes: &[u8]) -> Result<u32, Self::Error> {
        String::from_utf8_lossy(bytes).trim_end_matches(self.0).parse()
    }
}

async fn a_codec_has_state_and_its_error_is_the_source(store: Store) {
    let with_unit = |unit| store.typed::<u32>("").codec(WithUnit(unit));
    with_unit("kg").put("k", &7).await.unwrap();
    assert_eq!(with_unit("kg").update("k", |number| *number += 1).await, Ok(Some(8)));

    let error = with_unit("m").get("k").await.unwrap_err();
    assert!(error.source().unwrap().is::<ParseIntError>(), "{error:?}");
}
