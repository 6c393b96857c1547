//! What a request becomes: the bytes that it reads, writes and returns, and who waits for it.

use axon_core::access::{Author, Authorization};
use axon_core::internals::storage::builtin::DiskEngine;
use axon_core::internals::transport::memory::{Cut, Faults, MemNetwork};
use axon_core::serve::ReadKeys;
use axon_core::serve::{
    Commit, RawCompare, RawOp, Read, RequestId, SessionId, Txn, Write, WriteRequest,
};
use axon_core::testing::FaultyDisk;
use axon_core::{
    Cluster, Compare, Error, ErrorKind, Expiry, KeyRange, Op, ReadConsistency, Rejection, Relation,
    Revision, Store, WatchEvent,
};
use axon_testkit::{replicas, simulate, until};
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::join_all;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tempfile::TempDir;

/// Too large for the row cache, and for the page cache of [`OnDisk`].
const VALUE_BYTES: usize = 400_000;

fn large_value() -> Bytes {
    vec![b'v'; VALUE_BYTES].into()
}

/// A single replica on a disk that counts its reads.
struct OnDisk {
    replica: Cluster,
    disk: FaultyDisk,
    _directory: TempDir,
}

impl OnDisk {
    /// Starts a replica whose last checkpoint has large values under the keys `a` and `b`.
    async fn with_large_values() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let disk = FaultyDisk::new();
        let engine = Arc::new(DiskEngine::on(Arc::new(disk.clone()), VALUE_BYTES / 4));
        let builder = Cluster::builder().data_dir(directory.path()).storage(engine);
        let replica = replicas::start(1, |_| builder.clone()).await.remove(0);

        for key in ["a", "b"] {
            replica.store().put(key, large_value()).await.unwrap();
        }

        // A backup starts with a checkpoint.
        drop(replica.backup().await.unwrap());
        Self { replica, disk, _directory: directory }
    }

    /// Checks that `request` neither reads a large value from the disk nor copies one.
    async fn assert_touches_no_value(name: &str, request: impl AsyncFnOnce(&Cluster, Store)) {
        let node = Self::with_large_values().await;
        let read_before = node.disk.bytes_read();

        request(&node.replica, node.replica.store()).await;

        let read = node.disk.bytes_read() - read_before;
        let in_memory = node.replica.metrics().memtable_bytes;
        assert!(read < VALUE_BYTES as u64 / 2, "{name} reads {read} bytes");
        assert!(in_memory < VALUE_BYTES as u64 / 2, "{name} leaves {in_memory} bytes in memory");
    }
}

#[test]
fn keeping_a_value_does_not_copy_it() {
    simulate(1, async {
        OnDisk::assert_touches_no_value("keep_value", async |_, store| {
            let keep = |key| Op::set_expiry(key, Expiry::Keep);
            for _ in 0..8 {
                store.txn().then([keep("a"), keep("b")]).commit().await.unwrap();
            }
        })
        .await;
    });
}

#[test]
fn deletes_overwrites_and_compactions_touch_no_value() {
    simulate(1, async {
        OnDisk::assert_touches_no_value("a range delete", async |_, store| {
            assert_eq!(store.delete_range(KeyRange::all()).await.unwrap().deleted, 2);
        })
        .await;

        OnDisk::assert_touches_no_value("a compacted overwrite", async |replica, store| {
            let written = store.put("a", "small").await.unwrap();
            store.compact(written.revision).await.unwrap();

            let is_swept = || replica.metrics().history_bytes < VALUE_BYTES as u64;
            until("the value is swept", async || is_swept().then_some(())).await;
        })
        .await;
    });
}

#[test]
fn compares_of_versions_counts_and_lists_of_keys_touch_no_value() {
    simulate(1, async {
        OnDisk::assert_touches_no_value("a compare", async |_, store| {
            let compares = vec![Compare::present("a"); 8];
            assert!(store.txn().when(compares).commit().await.unwrap().succeeded);
        })
        .await;

        OnDisk::assert_touches_no_value("a count", async |_, store| {
            assert_eq!(store.prefix("a").count().await.unwrap().count, 1);
        })
        .await;

        OnDisk::assert_touches_no_value("a list of keys", async |_, store| {
            assert_eq!(store.prefix("").keys_only().page().await.unwrap().items.len(), 2);
        })
        .await;
    });
}

#[test]
fn deleted_keys_are_not_read_again_by_every_compare_of_their_range() {
    // A live key before each run of so many deleted ones.
    for run in [500, 4, 1] {
        simulate(1, async {
            let node = OnDisk::with_large_values().await;
            let store = node.replica.store();
            let live: Vec<_> = (0..500 / run).map(|number| format!("c{number:03}")).collect();
            let deleted = (0..500).map(|number| format!("{}{number:01000}", live[number / run]));

            store.txn().then(live.iter().map(|key| Op::put(key, ""))).commit().await.unwrap();
            store.txn().then(deleted.clone().map(|key| Op::put(key, ""))).commit().await.unwrap();
            node.replica.checkpoint().await.unwrap();
            store.txn().then(deleted.map(Op::delete)).commit().await.unwrap();

            let read_before = node.disk.bytes_read();
            let compare = Compare::version("c", Relation::Equal, 1).with_range([0xff]);
            assert!(store.txn().when(vec![compare; 128]).commit().await.unwrap().succeeded);

            // The first compare reads the pages of the keys. Each further one would read as many
            // again.
            let read = node.disk.bytes_read() - read_before;
            assert!(read < 10_000_000, "{read} bytes for keys of 500,000, in runs of {run}");
        });
    }
}

#[test]
fn a_watch_of_quiet_keys_resumes_without_reading_the_changes_of_all_others() {
    simulate(1, async {
        let node = OnDisk::with_large_values().await;
        let store = node.replica.store();
        let quiet = (0..100).map(|number| Op::put(format!("few/quiet/{number}"), ""));
        store.txn().then(quiet).commit().await.unwrap();
        let from = store.put("few/1", "").await.unwrap().revision.next();

        let put = async |number| store.put(format!("other/{number:01000}"), "").await.unwrap();
        join_all((0..2_000).map(put)).await;
        let last = store.txn().then([Op::put("few/2", ""), Op::put("z", "")]).commit().await;
        let last = last.unwrap().revision;
        node.replica.checkpoint().await.unwrap();

        let bytes_read = async |prefix: &str| {
            let read_before = node.disk.bytes_read();
            let mut events = store.prefix(prefix).watch().from(from).start().await.unwrap();
            while !matches!(
                events.next().await.unwrap().unwrap(),
                WatchEvent::Batch { revision, .. } if revision == last
            ) {}
            node.disk.bytes_read() - read_before
        };
        let few = bytes_read("few/").await;
        let all = bytes_read("").await;
        assert!(few < all / 20, "{few} bytes for the quiet keys, and {all} for all");
    });
}

#[test]
fn old_snapshots_give_up_their_memtables_and_read_the_history_until_it_is_compacted() {
    simulate(1, async {
        let builder = Cluster::builder().in_memory();
        let builder = builder.configure(|config| config.memory_bytes = Some(8 << 20));
        let replica = replicas::start(1, |_| builder.clone()).await.remove(0);
        let store = replica.store();

        // Each is in a memtable of its own, of 0.4 MB. Six of those fit into the limit.
        let mut snapshots = Vec::new();
        for number in 0..20 {
            store.put("key", vec![number; VALUE_BYTES]).await.unwrap();
            snapshots.push(replica.snapshot(ReadConsistency::Local, ReadKeys::All).await.unwrap());
            replica.checkpoint().await.unwrap();
        }
        let read =
            |number: usize| snapshots[number].get("key").map(|found| found.unwrap().value[0]);
        assert!((0..20).all(|number| read(number) == Ok(number as u8)));

        store.compact(snapshots[19].revision()).await.unwrap();
        store.put("key", large_value()).await.unwrap();
        replica.checkpoint().await.unwrap();
        assert!(matches!(read(0), Err(Error::Compacted { .. })));
        assert_eq!(read(18), Ok(18));
    });
}

#[test]
fn a_checkpoint_needs_no_space_for_the_values_that_are_written_already() {
    simulate(1, async {
        let node = OnDisk::with_large_values().await;
        let store = node.replica.store();
        for number in 0..20 {
            store.put(format!("large/{number}"), large_value()).await.unwrap();
        }
        node.replica.checkpoint().await.unwrap();

        for round in 0..3 {
            let puts = (0..500).map(|number| Op::put(format!("{round}/{number}"), ""));
            store.txn().then(puts).commit().await.unwrap();
        }
        node.disk.leave_free(7 << 20, 1 << 40);

        let checkpoint = tokio::time::timeout(Duration::from_secs(1), node.replica.checkpoint());
        checkpoint.await.expect("it is not postponed").unwrap();
    });
}

#[test]
fn a_transaction_that_would_return_too_much_is_rejected_and_changes_nothing() {
    simulate(1, async {
        let node = OnDisk::with_large_values().await;
        let store = node.replica.store();

        let mut operations = vec![Op::put("c", "new")];
        operations.extend(vec![Op::get("a"); 50]);
        let error = store.txn().then(operations).commit().await.map(drop).unwrap_err();

        assert_eq!(error.kind(), ErrorKind::InvalidInput, "{error}");
        assert_eq!(store.get("c").await.unwrap(), None);
    });
}

#[test]
fn a_put_does_not_wait_for_all_costly_writes_of_another_user() {
    const COSTLY_WRITES: usize = 16;

    simulate(1, async {
        let network = MemNetwork::new();
        let replica = replicas::start(1, |number| replicas::in_memory(&network, number)).await;
        let store = replica[0].store();
        let keys = (0..10).map(|number| Op::put(format!("{number:04000}"), ""));
        store.txn().then(keys).commit().await.unwrap();

        // Each visits all keys 128 times.
        let compare = Compare::version("0", Relation::Greater, 0).with_range([0xff]);
        let greedy = store.as_user("greedy");
        let done = AtomicUsize::new(0);
        let costly_write = async || {
            let _ = greedy.txn().when(vec![compare.clone(); 128]).commit().await.unwrap();
            done.fetch_add(1, Ordering::Relaxed);
        };
        let costly_writes = join_all((0..COSTLY_WRITES).map(|_| costly_write()));

        let put = async {
            while done.load(Ordering::Relaxed) == 0 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            store.as_user("modest").put("key", "value").await.unwrap();
            done.load(Ordering::Relaxed)
        };

        let (_, done_before_put) = tokio::join!(costly_writes, put);
        assert!(done_before_put <= 3, "the put waited for {done_before_put} costly writes");
    });
}

/// Three replicas that are 100 ms apart, so that writes stay in flight.
struct Distant {
    /// The store of the leader.
    store: Store,
    /// The revision before the test's writes.
    before: Revision,
    _replicas: Vec<Cluster>,
}

impl Distant {
    async fn start() -> Self {
        let network = MemNetwork::new();
        let cluster = replicas::start(3, |number| replicas::in_memory(&network, number)).await;
        let store = cluster[replicas::leader(&cluster).await].store();
        let before = store.put("first", "").await.unwrap().revision;

        let delay = Duration::from_millis(100);
        network.set_all_faults(Faults { delay_min: delay, delay_max: delay, ..Faults::default() });
        Self { store, before, _replicas: cluster }
    }
}

#[test]
fn writes_count_for_their_user_until_they_are_applied_although_they_time_out() {
    simulate(1, async {
        let Distant { store, before, .. } = &Distant::start().await;

        // Seven of these fill their lane.
        let hasty = store.with_timeout(Duration::from_millis(2));
        for _ in 0..50 {
            let puts = (0..512).map(|number| Op::put(number.to_string(), ""));
            hasty.txn().then(puts).commit().await.map(drop).unwrap_err();
        }

        let after = store.put("last", "").await.unwrap().revision;
        assert!(after.0 - before.0 <= 15, "{before} to {after}");
    });
}

#[test]
fn a_put_does_not_wait_for_the_writes_from_other_addresses() {
    const WRITES: u64 = 28;

    simulate(1, async {
        let Distant { store, before, .. } = &Distant::start().await;

        // Seven of these fill their lane.
        let mut operations = vec![Op::get("absent"); 511];
        operations.push(Op::put("greedy", ""));
        let greedy = |number| store.for_address([10, 0, 1, number as u8].into());
        let writes =
            (0..WRITES).map(|number| greedy(number).txn().then(operations.clone()).commit());

        let put = async {
            tokio::time::sleep(Duration::from_millis(10)).await;
            store.for_address([10, 0, 0, 2].into()).put("modest", "").await.unwrap().revision
        };

        let (_, after) = tokio::join!(join_all(writes), put);
        assert!(after.0 - before.0 < WRITES / 2, "{before} to {after}");
    });
}

#[test]
fn a_put_is_not_rejected_when_other_addresses_have_more_writes_than_a_session_holds() {
    simulate(1, async {
        let Distant { store, .. } = &Distant::start().await;
        let greedy = [1, 2, 3].map(|number| store.for_address([10, 0, 1, number].into()));
        let writes = greedy.iter().flat_map(|store| {
            (0..1_500).map(|_| store.txn().then([Op::delete("absent")]).commit())
        });

        let put = async {
            tokio::time::sleep(Duration::from_millis(10)).await;
            store.for_address([10, 0, 0, 2].into()).put("modest", "").await
        };
        tokio::join!(join_all(writes), put).1.unwrap();
    });
}

#[test]
fn a_write_with_a_long_bound_or_too_many_parts_does_not_enter_the_log() {
    let end = Bound::Excluded(Bytes::from(vec![b'z'; 5_000]));
    let long = KeyRange { start: Bound::Unbounded, end: end.clone() };
    let compare = RawCompare::absent("a").up_to(end);

    let txn = |when, then| Write::Txn(Txn { when, then, or_else: Vec::new() });
    let commit = |range, count| {
        let reads = vec![Read::Range { range, keys: 0 }; count];
        Write::Commit(Commit {
            revision: Revision(1),
            reads,
            writes: Vec::new(),
            stored_result: "".into(),
        })
    };
    let writes = [
        // Scans copy and compare their bounds, which the meter does not count.
        txn(vec![compare], Vec::new()),
        txn(Vec::new(), vec![RawOp::delete_range(long.clone())]),
        Write::DeleteBatch(long.clone()),
        commit(long, 1),
        // Some millions of these would fit into a command, but could not be decoded.
        commit(KeyRange::all(), 140_000),
        txn(Vec::new(), vec![RawOp::txn(Txn::default()); 600]),
    ];

    simulate(1, async {
        let network = MemNetwork::new();
        let replica = replicas::start(1, |number| replicas::in_memory(&network, number)).await;

        for (number, write) in writes.into_iter().enumerate() {
            let timeout = Duration::from_secs(5);
            let request = WriteRequest {
                write,
                user: None,
                address: None,
                idempotency_key: None,
                id: None,
                lock_id: None,
                service_version: None,
                is_lenient: false,
                timeout,
            };

            let result = replica[0].write(request, Authorization::TRUSTED).await;
            let is_rejected = matches!(
                result,
                Err(Error::Rejected(Rejection::TooLarge { .. } | Rejection::TooMany { .. }))
            );
            assert!(is_rejected, "write {number}: {result:?}");
        }
    });
}

#[test]
fn a_repeated_request_id_returns_no_more_than_any_transaction() {
    simulate(1, async {
        let node = OnDisk::with_large_values().await;
        let session = SessionId::of_client(4);
        node.replica.open_session(session, Author::Trusted, None).await.unwrap();

        let gets = async |key: &'static str| {
            // The delete makes it go through the log.
            let or_else = vec![RawOp::delete("absent")];
            let write =
                Write::Txn(Txn { then: vec![RawOp::get(key); 50], or_else, ..Txn::default() });
            let id = Some(RequestId { session, sequence: 1, lowest_unacknowledged: 1 });
            let timeout = Duration::from_secs(5);
            let request = WriteRequest {
                write,
                user: None,
                address: None,
                idempotency_key: None,
                id,
                lock_id: None,
                service_version: None,
                is_lenient: false,
                timeout,
            };
            node.replica.write(request, Authorization::TRUSTED).await.map(drop)
        };

        gets("absent").await.unwrap();
        gets("a").await.unwrap_err();
    });
}

#[test]
fn a_replica_can_join_after_the_largest_delete_that_is_admitted() {
    simulate(1, async {
        let network = MemNetwork::new();
        let describe = |number| {
            replicas::in_memory(&network, number).configure(|config| config.log_retention_bytes = 0)
        };
        let first = replicas::start(1, describe).await.remove(0);
        let store = first.store();
        for group in 0..10 {
            let keys = (0..150).map(|number| Op::put(format!("{group}{number:04000}"), ""));
            store.txn().then(keys).commit().await.unwrap();
        }

        // The revision of a delete is one row with all of its keys.
        for start in 0..10 {
            let range = KeyRange {
                start: Bound::Included(start.to_string().into()),
                end: Bound::Unbounded,
            };
            match store.txn().then([Op::delete_range(range)]).commit().await {
                Ok(_) => break,
                Err(error) => assert_eq!(error.kind(), ErrorKind::InvalidInput, "{error}"),
            }
        }
        assert!(store.prefix("").count().await.unwrap().count <= 750);

        // Let the log be purged.
        tokio::time::sleep(Duration::from_secs(30)).await;

        let second = describe(2).join(["n1"]).start().await.unwrap();
        second.wait_ready(Duration::from_secs(20)).await.unwrap();
        assert!(second.metrics().snapshot_receipts.bytes > 0);
        replicas::converge([&first, &second]).await;
    });
}

#[test]
fn a_follower_catches_up_across_entries_that_exceed_a_frame_together() {
    simulate(1, async {
        let network = MemNetwork::new();
        let cluster = replicas::start(3, |number| replicas::in_memory(&network, number)).await;
        let leader = replicas::leader(&cluster).await;
        let follower = (leader + 1) % 3;
        network.isolate(&format!("n{}", follower + 1), Some(Cut::Stall));

        // The first entry is too large for the cache of the log, and the second one stays in it.
        let value = Bytes::from(vec![0; 1_500_000]);
        for values in [10, 2] {
            let puts = (0..values).map(|number| Op::put(format!("{number}"), value.clone()));
            cluster[leader].store().txn().then(puts).commit().await.unwrap();
        }

        // The leader gives up on what it has sent, and reads both entries again.
        tokio::time::sleep(Duration::from_secs(6)).await;
        network.heal();
        replicas::converge(&cluster).await;
    });
}
