//! Features of the library in combination.

use axon_core::internals::transport::memory::{Cut, MemNetwork};
use axon_core::testing::TestCluster;
use axon_core::{
    Cluster, Codec, Error, Expect, KeyRange, LeaseId, LockGuard, Op, Rejection, Store, Swap,
    Transaction,
};
use axon_testkit::{replicas, until};
use futures_util::FutureExt;
use futures_util::future::try_join_all;
use std::time::Duration;
use tempfile::TempDir;

const MINUTE: Duration = Duration::from_mins(1);

pub async fn open() -> (TempDir, Store) {
    let dir = tempfile::tempdir().unwrap();
    let store = Cluster::open(dir.path()).await.unwrap().store();
    (dir, store)
}

#[tokio::test]
async fn guards_with_one_lease_exclude_each_other() {
    let (_dir, store) = open().await;
    let session = store.lease(MINUTE).await.unwrap();
    let first = store.lock("account").lease(&session).await.unwrap();
    let second = store.try_lock("account").lease(&session).await;
    assert_eq!(second.unwrap_err(), Error::held(session.id(), first.token()));
    let own = store.lock("own").await.unwrap();
    let error = store.try_lock("own").lease(own.lease()).await.unwrap_err();
    assert!(matches!(error, Error::Held { .. }), "{error}");

    let election = store.election("boss").lease(&session);
    let _leadership = election.campaign("a").await.unwrap();
    assert!(matches!(election.campaign_within("b", Duration::ZERO).await, Err(Error::Held { .. })));
    assert_eq!(election.leader().await.unwrap().unwrap().value, "a");
}

#[tokio::test]
async fn a_cancelled_request_does_not_block_the_lock_while_its_lease_lasts() {
    let (_dir, store) = open().await;
    let session = store.lease(MINUTE).await.unwrap();
    // It is dropped while its write is on the way.
    assert!(store.lock("account").lease(&session).into_future().now_or_never().is_none());
    store
        .lock_within("account", MINUTE / 2)
        .lease(&session)
        .await
        .unwrap()
        .release()
        .await
        .unwrap();
    until("the queue is empty", async || {
        store.lock_queue("account").await.unwrap().is_empty().then_some(())
    })
    .await;
}

/// What a write does to the lease of its key, unless it is told otherwise.
#[derive(Clone, Copy, PartialEq)]
enum LeaseEffect {
    Detaches,
    Keeps,
    Deletes,
}

/// Every write, whether it takes a lease, and whether it takes a guard. The other combinations do not compile.
const WRITES: [(&str, LeaseEffect, bool, bool); 16] = [
    ("put", LeaseEffect::Detaches, true, false),
    ("put_if", LeaseEffect::Detaches, true, false),
    ("add", LeaseEffect::Keeps, false, false),
    ("txn", LeaseEffect::Detaches, true, false),
    ("transact put", LeaseEffect::Detaches, true, true),
    ("transact add", LeaseEffect::Keeps, false, true),
    ("transact typed", LeaseEffect::Detaches, true, true),
    ("transact delete", LeaseEffect::Deletes, false, true),
    ("typed put", LeaseEffect::Detaches, true, false),
    ("typed put_if", LeaseEffect::Detaches, true, false),
    ("update", LeaseEffect::Keeps, false, false),
    ("update_or_default", LeaseEffect::Keeps, false, false),
    ("try_update", LeaseEffect::Keeps, false, false),
    ("delete", LeaseEffect::Deletes, false, false),
    ("delete_if", LeaseEffect::Deletes, false, false),
    ("delete_range", LeaseEffect::Deletes, false, false),
];

/// Changes `key` from 1 to 2, or deletes it. Returns the result as text.
async fn write(
    name: &str,
    store: &Store,
    key: &str,
    lease: Option<LeaseId>,
    guard: Option<&LockGuard>,
) -> Result<String, Error> {
    macro_rules! leased {
        ($put:expr) => {
            match lease {
                Some(lease) => $put.lease(lease),
                None => $put,
            }
        };
    }
    let (typed, one) = (store.typed::<u32>(""), Expect::Value("1".into()));
    let in_transaction = async |tx: &Transaction| {
        if let Some(guard) = guard {
            guard.fence(tx).await?;
        }
        let before = tx.typed(&typed).get(key).await?;
        let put = match name {
            "transact put" => Some(tx.put(key, "2")),
            "transact typed" => Some(tx.typed(&typed).put(key, &2)?),
            "transact add" => tx.add(key, 1).map(|()| None)?,
            _ => {
                tx.delete(key);
                None
            }
        };
        if let (Some(put), Some(lease)) = (put, lease) {
            put.lease(lease);
        }
        Ok::<_, Error>(before)
    };
    let op = lease.map_or(Op::put(key, "2"), |lease| Op::put_expiring(key, "2", lease));
    let increment = |value: &mut u32| *value += 1;
    let refusable = |value: &mut u32| {
        value.checked_add(1).map(|sum| *value = sum).ok_or(Error::Rejected(Rejection::Overflow))
    };
    Ok(match name {
        "put" => format!("{:?}", leased!(store.put(key, "2")).await?),
        "put_if" => format!("{:?}", leased!(store.put_if(key, one, "2")).await?),
        "add" => format!("{:?}", store.add(key, 1).await?),
        "txn" => format!("{:?}", store.txn().then([op]).commit().await?),
        "typed put" => format!("{:?}", leased!(typed.put(key, &2)).await?),
        "typed put_if" => format!("{:?}", leased!(typed.put_if(key, one, &2)).await?),
        "update" => format!("{:?}", typed.update(key, increment).await?),
        "update_or_default" => format!("{:?}", typed.update_or_default(key, increment).await?),
        "try_update" => format!("{:?}", typed.try_update(key, refusable).await?),
        "delete" => format!("{:?}", store.delete(key).await?),
        "delete_if" => format!("{:?}", store.delete_if(key, one).await?),
        "delete_range" => format!("{:?}", store.delete_range(KeyRange::key(key)).await?),
        _ => format!("{:?}", store.transact(in_transaction).await?),
    })
}

#[tokio::test]
async fn every_write_is_right_with_every_modifier() {
    let (_dir, store) = open().await;
    let leases = store.leases();
    let (old, new) = (
        leases.grant(None, 10 * MINUTE).await.unwrap(),
        leases.grant(None, 10 * MINUTE).await.unwrap(),
    );
    let (held, lost) = (store.lock("held").await.unwrap(), store.lock("lost").await.unwrap());
    store.unlock("lost", lost.token()).await.unwrap();
    for (name, effect, takes_lease, takes_guard) in WRITES {
        for modifiers in 0..16 {
            let [attached, once, authored, guarded] = [1, 2, 4, 8].map(|bit| modifiers & bit != 0);
            if attached && !takes_lease || guarded && !takes_guard {
                continue;
            }
            let key = format!("{name}, modifiers {modifiers:04b}");
            let before = store.put(&key, "1").lease(old).await.unwrap().revision;
            let mut handle = if authored { store.as_user("ada") } else { store.clone() };
            if once {
                handle = handle.with_idempotency_key(&key).unwrap();
            }
            let call = |guard| {
                write(name, &handle, &key, attached.then_some(new), guarded.then_some(guard))
            };
            if guarded {
                assert_eq!(call(&lost).await, Err(Error::not_held(lost.token())), "{key}");
            }
            let first = call(&held).await.unwrap();
            if once {
                assert_eq!(call(&held).await.unwrap(), first, "{key}");
                assert_eq!(call(&lost).await.unwrap(), first, "{key}");
                assert_eq!(
                    handle.put("other", "").await,
                    Err(Error::Rejected(Rejection::IdempotencyMismatch)),
                    "{key}"
                );
            }
            let versions = store.snapshot().await.unwrap().history(&key, None, 2).await.unwrap();
            assert_eq!(versions[1].revision, before, "{key} is changed once");
            assert_eq!(versions[0].user.as_deref(), authored.then_some("ada"), "{key}");
            let kept = (effect == LeaseEffect::Keeps).then_some(old);
            let expected = (effect != LeaseEffect::Deletes)
                .then(|| ("2".into(), attached.then_some(new).or(kept)));
            assert_eq!(
                versions[0].key_value.clone().map(|it| (it.value, it.lease)),
                expected,
                "{key}"
            );
        }
    }
}

#[tokio::test]
async fn a_failed_condition_uses_up_its_idempotency_key() {
    let (_dir, store) = open().await;
    store.put("k", "1").await.unwrap();
    let once = store.with_idempotency_key("order").unwrap();
    let conflict = once.put_if("k", Expect::Absent, "2").await.unwrap();
    assert!(matches!(conflict, Swap::Conflict(Some(_))));
    assert_eq!(
        once.put_if("k", Expect::Present, "2").await,
        Err(Error::Rejected(Rejection::IdempotencyMismatch))
    );
    assert_eq!(
        once.typed::<u32>("").update("k", |_| {}).await,
        Err(Error::Rejected(Rejection::IdempotencyMismatch))
    );
}

#[tokio::test]
async fn a_repeated_update_returns_its_first_result_whatever_its_size() {
    let (_dir, store) = open().await;
    for size in [10, 100_000] {
        let texts = store.with_idempotency_key(size.to_string()).unwrap().typed::<String>("");
        let append = |text: &mut String| text.push_str(&"x".repeat(size));
        let first = texts.update_or_default("text", append).await.unwrap();
        store.delete("text").await.unwrap();
        assert_eq!(texts.update_or_default("text", append).await, Ok(first));
        assert_eq!(
            texts.update("another", append).await,
            Err(Error::Rejected(Rejection::IdempotencyMismatch))
        );
    }
}

#[tokio::test]
async fn an_update_keeps_the_deadline() {
    let (_dir, store) = open().await;
    store.put("rate/ann", "1").ttl(MINUTE).await.unwrap();
    let deadline = store.get("rate/ann").await.unwrap().unwrap().expires_at.unwrap();
    store.typed::<u64>("rate/").update("ann", |rate| *rate += 1).await.unwrap();
    assert_eq!(store.get("rate/ann").await.unwrap().unwrap().expires_at, Some(deadline));
}

#[tokio::test]
async fn concurrent_updates_under_idempotency_keys_are_each_applied_once() {
    let (_dir, store) = open().await;
    let pay = async |order: u32| {
        let once = store.with_idempotency_key(order.to_string())?;
        once.typed::<u32>("paid/").update_or_default("ann", |paid| *paid += 1).await
    };
    let twice = try_join_all((0..20).map(|call| pay(call / 2))).await.unwrap();
    assert!(twice.chunks(2).all(|pair| pair[0] == pair[1]), "{twice:?}");
    assert_eq!(try_join_all((0..20).map(|call| pay(call / 2))).await.unwrap(), twice);
    assert_eq!(store.get("paid/ann").await.unwrap().unwrap().value, "10");
}

/// Panics at the value `13`.
struct Superstitious;

impl Codec<u32> for Superstitious {
    type Error = serde_json::Error;

    fn encode(&self, value: &u32) -> Result<Vec<u8>, Self::Error> {
        serde_json::to_vec(value)
    }

    fn decode(&self, bytes: &[u8]) -> Result<u32, Self::Error> {
        assert_ne!(bytes, b"13");
        serde_json::from_slice(bytes)
    }
}

#[tokio::test]
async fn a_live_view_lists_invalid_values_and_follows_on() {
    let (_dir, store) = open().await;
    let numbers = store.typed::<u32>("n/").codec(Superstitious);
    store.put("n/text", "1").await.unwrap();
    let running = numbers.live().await.unwrap();
    store.put("n/text", "three").await.unwrap();
    store.put("n/panic", "13").await.unwrap();
    let written = store.put("n/good", "1").await.unwrap();
    let started = numbers.live().await.unwrap();
    running.barrier(written.revision).await.unwrap();
    for view in [&running, &started] {
        assert_eq!(view.get("good").unwrap().as_deref(), Some(&1));
        assert!(view.get("panic").is_err() && view.get("text").is_err());
        assert!(view.invalid().keys().eq(["n/panic", "n/text"]));
    }
}

#[tokio::test]
async fn a_replica_without_a_data_directory_does_not_start_unless_it_asks_for_memory() {
    let builder = Cluster::builder().listen("127.0.0.1:0").join(["127.0.0.1:1"]);
    let error = builder.clone().start().await.unwrap_err();
    assert!(error.to_string().contains("`in_memory`"), "{error}");
    builder.in_memory().start().await.unwrap();
}

#[tokio::test]
#[ignore = "expensive"]
async fn a_hot_key_takes_few_proposals_for_each_update() {
    const TASKS: usize = 48;
    const UPDATES: u32 = 5;
    let cluster = TestCluster::start().await.unwrap();
    let calls = std::sync::atomic::AtomicU32::new(0);
    let counting = (0..TASKS).map(async |task| {
        let counts = cluster.store(task % 3).with_timeout(MINUTE).typed::<u32>("count/");
        let increment = |count: &mut u32| {
            calls.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
            *count += 1;
        };
        for _ in 0..UPDATES {
            counts.update_or_default("hot", increment).await?;
        }
        Ok::<_, Error>(())
    });
    try_join_all(counting).await.unwrap();
    let total = TASKS as u32 * UPDATES;
    assert_eq!(cluster.store(0).typed::<u32>("count/").get("hot").await, Ok(Some(total)));
    let calls = calls.into_inner();
    assert!(calls < 6 * total, "{calls} attempts for {total} updates");
}

#[test]
fn a_leader_is_not_reported_after_an_election_timeout_of_silence() {
    axon_testkit::simulate(1, async {
        let network = MemNetwork::new();
        let cluster = replicas::start(3, |number| replicas::in_memory(&network, number)).await;
        replicas::converge(&cluster).await;
        let has_leader = |replica: &Cluster| replica.status().unwrap().leader.is_some();
        assert!(cluster.iter().all(has_leader));
        network.isolate("n1", Some(Cut::Stall));
        network.isolate("n2", Some(Cut::Stall));
        tokio::time::sleep(Duration::from_millis(1_100)).await;
        assert!(!cluster.iter().any(has_leader));
    });
}
