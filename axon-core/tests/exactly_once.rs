//! Writes are applied once although responses get lost: three replicas in memory, on a network whose
//! channels keep breaking, in simulated time.

use axon_core::internals::transport::memory::{Cut, Faults, MemNetwork};
use axon_core::status::Status;
use axon_core::{
    Applied, Cluster, Compare, Error, ErrorOutcome, Expect, KeyRange, Limit, Op, OpResult,
    ReadConsistency, Rejection, Relation, Revision, Store, Swap, TxnRequest,
};
use axon_testkit::replicas;
use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const DEADLINE: Duration = Duration::from_mins(10);

/// Three replicas and their network.
struct RetryCluster {
    network: MemNetwork,
    cluster: Vec<Cluster>,
}

/// Runs `test` with one seed, or with `SEEDS` of them.
fn simulate<F: Future<Output = ()>>(first: u64, test: impl Fn(RetryCluster) -> F) {
    let seeds = std::env::var("SEEDS").ok().and_then(|seeds| seeds.parse().ok()).unwrap_or(1);
    for seed in first..first + seeds {
        println!("seed {seed}");
        axon_testkit::simulate(seed, async { test(RetryCluster::make().await).await });
    }
}

impl RetryCluster {
    async fn make() -> Self {
        let network = MemNetwork::new();
        let describe = |number| {
            replicas::in_memory(&network, number)
                .configure(|config| config.request_timeout = DEADLINE)
        };
        Self { cluster: replicas::start(3, describe).await, network }
    }

    /// Lets about one frame in `frames` break its channel, with all requests in flight.
    fn break_channels(&self, frames: f64) {
        let (delay_min, delay_max) = (Duration::from_micros(50), Duration::from_millis(2));
        let break_probability = 1.0 / frames;
        self.network.set_all_faults(Faults {
            delay_min,
            delay_max,
            break_probability,
            ..Faults::default()
        });
    }

    fn store(&self, number: usize) -> Store {
        self.cluster[number - 1].store()
    }

    /// Ends all faults, waits until all replicas have applied the same entries, and checks that they
    /// are equal.
    async fn converge(&self) -> Status {
        self.network.heal();
        replicas::converge(&self.cluster).await
    }

    /// Counts the applied entries: more than the writes, if some were retried.
    fn applied(&self) -> u64 {
        self.cluster[0].metrics().applied_entries
    }
}

fn number(value: &Bytes) -> u64 {
    std::str::from_utf8(value).unwrap().parse().unwrap()
}

/// Increments a counter; retries when the compare fails.
async fn increment(store: &Store, key: &'static str) {
    let mut found = store.get(key).await.unwrap();
    loop {
        let (expected, value) = match &found {
            None => (Expect::Absent, 1),
            Some(pair) => (Expect::ModRevision(pair.mod_revision), number(&pair.value) + 1),
        };
        match store.put_if(key, expected, value.to_string()).await.unwrap() {
            Swap::Done(_) => return,
            Swap::Conflict(there) => found = there,
        }
    }
}

#[test]
fn two_clients_count_by_compare_and_swap() {
    let each = axon_testkit::size(100, 1_000);
    simulate(1, async |fixture| {
        fixture.break_channels(300.0);
        let clients = [2, 3].map(|client| {
            let store = fixture.store(client);
            async move {
                for _ in 0..each {
                    increment(&store, "counter").await;
                }
            }
        });
        join_all(clients).await;
        fixture.network.heal();
        let found = fixture.store(1).get("counter").await.unwrap().unwrap();
        assert_eq!((number(&found.value), found.version), (2 * each, 2 * each));
        assert_eq!(fixture.converge().await.revision, Revision(1 + 2 * each));
    });
}

/// Adds one to both keys, or to none.
async fn increment_both(store: &Store) {
    loop {
        let snapshot = store.snapshot().await.unwrap();
        let [left, right] =
            [snapshot.get("left").await.unwrap(), snapshot.get("right").await.unwrap()];
        assert_eq!(
            left.as_ref().map(|pair| &pair.value),
            right.as_ref().map(|pair| &pair.value),
            "out of step"
        );
        let next = left.as_ref().map_or(1, |pair| number(&pair.value) + 1).to_string();
        let modified = left.map_or(Revision(0), |pair| pair.mod_revision);
        let txn = store
            .txn()
            .when([Compare::mod_revision("left", Relation::Equal, modified)])
            .then([Op::put("left", next.clone()), Op::put("right", next)]);
        if txn.commit().await.unwrap().succeeded {
            return;
        }
    }
}

#[test]
fn two_keys_that_change_together_are_always_equal() {
    let each = axon_testkit::size(100, 1_000);
    simulate(2, async |fixture| {
        fixture.break_channels(300.0);
        let clients = [2, 3].map(|client| {
            let store = fixture.store(client);
            async move {
                for _ in 0..each {
                    increment_both(&store).await;
                }
            }
        });
        let done = AtomicBool::new(false);
        let looker = fixture.store(1);
        let mut looks = 0_u64;
        let looking = async {
            while !done.load(Ordering::Relaxed) {
                let snapshot = looker.snapshot().await.unwrap();
                let [left, right] =
                    [snapshot.get("left").await, snapshot.get("right").await].map(|found| {
                        found.unwrap().map(|pair| (pair.value, pair.mod_revision, pair.version))
                    });
                assert_eq!(left, right, "different at revision {}", snapshot.revision());
                looks += 1;
                tokio::time::sleep(Duration::from_millis(3)).await;
            }
        };
        let counting = async {
            join_all(clients).await;
            done.store(true, Ordering::Relaxed);
        };
        tokio::join!(counting, looking);
        assert!(looks > 100, "{looks}");
        let status = fixture.converge().await;
        assert_eq!(status.revision, Revision(1 + 2 * each));
        let found = fixture.store(1).get("right").await.unwrap().unwrap();
        assert_eq!(number(&found.value), 2 * each);
    });
}

#[test]
fn a_put_sent_by_three_clients_under_one_key_is_applied_once() {
    let puts = axon_testkit::size(150, 1_000);
    simulate(3, async |fixture| {
        fixture.break_channels(100.0);
        let stores = [1, 2, 3].map(|number| fixture.store(number));
        for put in 0..puts {
            // Three independent clients on three replicas.
            let sent = stores.iter().map(|store| {
                let store = store.with_idempotency_key(format!("put {put}")).unwrap();
                async move { store.put(format!("key {}", put % 7), put.to_string()).await }
            });
            let written = try_join_all(sent).await.unwrap();
            assert!(written.iter().all(|one| *one == written[0]), "{written:?}");
            assert_eq!(written[0].revision, Revision(put + 2));
        }
        assert!(
            fixture.applied() > 3 * puts + puts / 50,
            "{}: nothing was sent again",
            fixture.applied()
        );
        assert_eq!(fixture.converge().await.revision, Revision(puts + 1));
        let key = stores[0].with_idempotency_key("put 0").unwrap();
        assert_eq!(
            key.put("key 0", "other").await,
            Err(Error::Rejected(Rejection::IdempotencyMismatch))
        );
        assert_eq!(key.delete("key 0").await, Err(Error::Rejected(Rejection::IdempotencyMismatch)));
    });
}

#[test]
fn a_write_is_retried_internally_and_applied_once() {
    let writes = axon_testkit::size(300, 1_000);
    simulate(4, async |fixture| {
        fixture.break_channels(60.0);
        let store = fixture.store(2);
        for write in 1..=writes {
            let last = (write - 1).to_string();
            if write % 2 == 1 {
                let written = store.put("k", write.to_string()).await.unwrap();
                assert_eq!(written.revision, Revision(write + 1));
                continue;
            }
            let txn = store.txn().then([
                Op::get("k"),
                Op::put("k", write.to_string()),
                Op::get("absent"),
                Op::delete("absent"),
            ]);
            let Applied { revision, results, .. } = txn.commit().await.unwrap();
            assert_eq!(revision, Revision(write + 1));
            let [OpResult::Get(Some(before)), OpResult::Put { version, previous, .. }, ..] =
                &results[..]
            else {
                panic!("{results:?}")
            };
            assert_eq!((before.value.as_ref(), before.mod_revision.0), (last.as_bytes(), write));
            assert_eq!((*version, *previous), (write, Some(Revision(write))));
            assert_eq!(results[2..], [OpResult::Get(None), OpResult::delete(false)]);
        }
        assert!(
            fixture.applied() > writes + writes / 50,
            "{}: nothing was sent again",
            fixture.applied()
        );
        assert_eq!(fixture.converge().await.revision, Revision(writes + 1));
    });
}

/// A read of each of six values of 1 MiB, then a write of a seventh and a read of it.
fn read_seven(store: &Store, number: u8) -> TxnRequest<Applied> {
    let reads = (0..6_u8).map(|number| Op::get(vec![number]));
    let written = [Op::put("own", megabyte(number)), Op::get("own")];
    store.txn().then(reads.chain(written))
}

fn megabyte(number: u8) -> Bytes {
    Bytes::from(vec![number; 1 << 20])
}

fn check_seven(answer: &Applied, own: u8) {
    let value = |index: usize| match &answer.results[index] {
        OpResult::Get(Some(found)) => &found.value,
        other => panic!("{other:?}"),
    };
    for number in 0..6_u8 {
        assert_eq!(value(number.into()), &megabyte(number));
    }
    assert_eq!(value(7), &megabyte(own));
}

#[test]
fn answers_larger_than_a_message_arrive() {
    simulate(5, async |fixture| {
        let store = fixture.store(3);
        for number in 0..6_u8 {
            store.put(vec![number], megabyte(number)).await.unwrap();
        }
        // Each answer exceeds its own limit, and all of them together a frame.
        let answers = (0..8).map(|_| read_seven(&store, 9).commit());
        try_join_all(answers).await.unwrap().iter().for_each(|answer| check_seven(answer, 9));
        // Sometimes an answer arrives before its revision is applied here.
        let delay_max = Duration::from_millis(20);
        fixture.network.set_all_faults(Faults { delay_max, ..Faults::default() });
        for own in 10..30 {
            check_seven(&read_seven(&store, own).commit().await.unwrap(), own);
        }
        assert_eq!(fixture.converge().await.revision, Revision(1 + 6 + 8 + 20));
    });
}

#[test]
fn a_range_is_deleted_in_batches_and_once_under_a_key() {
    simulate(6, async |fixture| {
        let store = fixture.store(2);
        let key = |number: u64| format!("k{number:04}");
        try_join_all((0..2_500).map(|number| store.put(key(number), "v"))).await.unwrap();
        store.put("other", "v").await.unwrap();
        fixture.break_channels(20.0);
        let once = store.with_idempotency_key("clean up").unwrap();
        let done = once.delete_range_in_batches(KeyRange::prefix("k")).await.unwrap();
        assert_eq!((done.deleted, done.revision), (2_500, Revision(2_505)), "in three batches");
        store.put(key(7), "new").await.unwrap();
        let elsewhere = fixture.store(3).with_idempotency_key("clean up").unwrap();
        assert_eq!(elsewhere.delete_range_in_batches(KeyRange::prefix("k")).await.unwrap(), done);
        let other = elsewhere.delete_range_in_batches(KeyRange::prefix("o")).await;
        assert_eq!(other, Err(Error::Rejected(Rejection::IdempotencyMismatch)));

        let rest = store.range(KeyRange::all()).delete().await.unwrap();
        assert_eq!((rest.deleted, rest.revision), (2, Revision(2_507)));
        let nothing = store.delete_range(KeyRange::all()).await.unwrap();
        assert_eq!((nothing.deleted, nothing.revision), (0, Revision(2_507)));
        fixture.converge().await;
    });
}

#[test]
fn a_delete_that_is_cut_off_between_its_batches_says_so() {
    simulate(7, async |fixture| {
        let store = fixture.store(2);
        try_join_all((0..2_500).map(|number| store.put(format!("k{number}"), "v"))).await.unwrap();
        let delay = Duration::from_millis(5);
        let slow = Faults { delay_min: delay, delay_max: delay, ..Faults::default() };
        fixture.network.set_all_faults(slow);
        let first = Revision(2_502);
        let cutting = async {
            store
                .with_consistency(ReadConsistency::AtLeast(first.next()))
                .snapshot()
                .await
                .unwrap();
            fixture.network.isolate("n2", Some(Cut::Stall));
        };
        let (done, ()) = tokio::join!(store.delete_range_in_batches(KeyRange::all()), cutting);
        let error = done.unwrap_err();
        assert!(
            matches!(error, Error::PartlyApplied { revision, .. } if revision >= first),
            "{error}"
        );
        assert_ne!(error.outcome(), ErrorOutcome::NotApplied);
    });
}

#[test]
fn invalid_writes_are_rejected_without_effect() {
    simulate(7, async |fixture| {
        let store = fixture.store(2);
        let commit =
            async |ops: Vec<Op>| store.txn().when([]).or_else(ops).commit().await.unwrap_err();
        let twice = commit(vec![Op::put("k", "1"), Op::delete_range(KeyRange::prefix("k"))]).await;
        assert_eq!(twice, Error::Rejected(Rejection::DuplicateKey { key: "k".into() }));

        // The error stays small, however long the key is.
        let twice = commit(vec![Op::put("k".repeat(1_000), "1"); 2]).await;
        assert_eq!(twice, Error::Rejected(Rejection::DuplicateKey { key: "k".repeat(48).into() }));

        let limit = 512;
        let what = Limit::Operations;
        assert_eq!(
            commit(vec![Op::get("k"); 513]).await,
            Error::Rejected(Rejection::TooMany { what, limit })
        );
        assert_eq!(commit(vec![Op::get("")]).await, Error::EmptyKey);
        let inner = Op::txn([Compare::absent(vec![b'k'; 5_000])], [], []);
        let (limit, got) = (4_096, 5_000);
        assert_eq!(
            commit(vec![inner]).await,
            Error::Rejected(Rejection::TooLarge { what: Limit::Key, limit, got })
        );
        let (limit, got) = (3 << 19, (3 << 19) + 1);
        let large = commit(vec![Op::put("k", vec![0; got])]).await;
        assert_eq!(large, Error::Rejected(Rejection::TooLarge { what: Limit::Value, limit, got }));
        let many = (0..20_u8).map(|number| Op::put(vec![number], vec![0; limit])).collect();
        let large = commit(many).await;
        assert!(
            matches!(&large, Error::Rejected(Rejection::TooLarge { what: Limit::Command, .. })),
            "{large}"
        );
        let empty = store.put_if("", Expect::Absent, "v").await;
        assert_eq!(empty, Err(Error::EmptyKey));
        assert_eq!(store.get("k").await.unwrap(), None);
        assert_eq!(fixture.converge().await.revision, Revision(1));
    });
}

#[test]
fn a_failed_conditional_write_returns_the_current_pair() {
    simulate(8, async |fixture| {
        let store = fixture.store(2);
        assert_eq!(store.put_if("k", Expect::Present, "1").await, Ok(Swap::Conflict(None)));
        let Ok(Swap::Done(first)) = store.put_if("k", Expect::Version(0), "1").await else {
            panic!()
        };
        assert_eq!((first.revision, first.previous), (Revision(2), None));
        let found = store.get("k").await.unwrap();
        for expected in [
            Expect::Absent,
            Expect::Version(2),
            Expect::Value("2".into()),
            Expect::ModRevision(Revision(3)),
        ] {
            let swap = store.put_if("k", expected.clone(), "2").await;
            assert_eq!(swap, Ok(Swap::Conflict(found.clone())), "{expected:?}");
            let swap = store.delete_if("k", expected).await;
            assert_eq!(swap, Ok(Swap::Conflict(found.clone())));
        }
        for (expected, revision) in [
            (Expect::Present, 3),
            (Expect::Version(2), 4),
            (Expect::Value("v".into()), 5),
            (Expect::ModRevision(Revision(5)), 6),
        ] {
            let Ok(Swap::Done(written)) = store.put_if("k", expected, "v").await else { panic!() };
            assert_eq!(written.revision, Revision(revision));
            assert_eq!(written.previous, Some(Revision(revision - 1)));
        }
        let Ok(Swap::Done(gone)) = store.delete_if("k", Expect::Present).await else { panic!() };
        assert_eq!((gone.revision, gone.existed), (Revision(7), true));
        let Ok(Swap::Done(gone)) = store.delete_if("k", Expect::Absent).await else { panic!() };
        assert_eq!((gone.revision, gone.existed), (Revision(7), false));
    });
}
