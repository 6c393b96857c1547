//! What a host process may do to a replica: drop any future at any await, call from threads without a runtime,
//! and pause the clock. In its own program, because the tests count all panics.

#![allow(clippy::unwrap_used, reason = "tests")]

use axon_core::config::{Promotion, RuntimeChoice};
use axon_core::internals::storage::builtin::DiskEngine;
use axon_core::internals::transport::memory::MemNetwork;
use axon_core::testing::FaultyDisk;
use axon_core::{
    Cluster, Error, Expect, KeyRange, NodeId, Op, OpResult, ReadConsistency, Swap, WatchEvent,
    block_on,
};
use axon_testkit::fill;
use axon_testkit::until;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt};
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Once};
use std::task::Poll;
use std::time::Duration;

const DEADLINE: Duration = Duration::from_secs(20);
/// The time to live of leases.
const TTL: Duration = Duration::from_secs(10);
/// More than any call needs.
const POLLS_MAX: usize = 50;

static PANICS: AtomicUsize = AtomicUsize::new(0);

/// Counts the panics of all threads from now on.
fn count_panics() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let print = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            PANICS.fetch_add(1, Ordering::SeqCst);
            print(panic);
        }));
    });
}

fn assert_no_panic() {
    assert_eq!(PANICS.load(Ordering::SeqCst), 0, "a thread has panicked");
}

/// A call of the public interface, which checks its result.
struct ApiCall {
    name: &'static str,
    run: Box<dyn Fn(Cluster) -> BoxFuture<'static, ()>>,
}

fn call<F>(name: &'static str, run: impl Fn(Cluster) -> F + 'static) -> ApiCall
where
    F: Future<Output = ()> + Send + 'static,
{
    ApiCall { name, run: Box::new(move |cluster| Box::pin(run(cluster))) }
}

/// Returns all async calls of a running replica, except those that stop it.
#[allow(clippy::too_many_lines, reason = "a list")]
fn calls() -> Vec<ApiCall> {
    vec![
        call("put", async |cluster| {
            cluster.store().put("k", "v").await.unwrap();
        }),
        call("get", async |cluster| {
            cluster.store().get("k").await.unwrap();
        }),
        call("get at least", async |cluster| {
            let revision = cluster.store().put("k", "w").await.unwrap().revision;
            let store = cluster.store().with_consistency(ReadConsistency::AtLeast(revision));
            assert!(store.get("k").await.unwrap().is_some());
        }),
        call("delete", async |cluster| {
            cluster.store().delete("none").await.unwrap();
        }),
        call("put_if", async |cluster| {
            let swap = cluster.store().put_if("none", Expect::Present, "v").await.unwrap();
            assert_eq!(swap, Swap::Conflict(None));
        }),
        call("delete_if", async |cluster| {
            let swap = cluster.store().delete_if("none", Expect::Present).await.unwrap();
            assert_eq!(swap, Swap::Conflict(None));
        }),
        call("txn", async |cluster| {
            let txn = cluster.store().txn().then([Op::put("a", "1"), Op::get("a")]);
            let result = txn.commit().await.unwrap();
            assert!(matches!(&result.results[1], OpResult::Get(Some(pair)) if pair.value == "1"));
        }),
        call("delete_range", async |cluster| {
            cluster.store().delete_range(KeyRange::prefix("none/")).await.unwrap();
        }),
        call("query.delete", async |cluster| {
            cluster.store().prefix("none/").delete().await.unwrap();
        }),
        call("snapshot", async |cluster| {
            cluster.store().snapshot().await.unwrap();
        }),
        call("snapshot_at", async |cluster| {
            let revision = cluster.store().put("k", "x").await.unwrap().revision;
            assert_eq!(cluster.store().snapshot_at(revision).await.unwrap().revision(), revision);
        }),
        call("page", async |cluster| {
            cluster.store().prefix("").limit(1000).page().await.unwrap();
        }),
        call("count", async |cluster| {
            cluster.store().prefix("k").count().await.unwrap();
        }),
        call("list", async |cluster| {
            cluster.store().prefix("").list("/").await.unwrap();
        }),
        call("stream", async |cluster| {
            let mut pairs = cluster.store().prefix("").stream().await.unwrap();
            while let Some(pair) = pairs.next().await {
                pair.unwrap();
            }
        }),
        call("watch", async |cluster| {
            let interval = Duration::from_millis(5);
            let watch = cluster.store().watch("quiet").progress_interval(interval);
            let mut events = watch.with_initial_state().start().await.unwrap();
            for _ in 0..2 {
                let event = events.next().await.unwrap().unwrap();
                assert!(matches!(event, WatchEvent::Progress { .. }), "{event:?}");
            }
        }),
        call("compact", async |cluster| {
            let revision = cluster.store().put("k", "y").await.unwrap().revision;
            cluster.store().compact(revision).await.unwrap();
        }),
        call("wait_ready", async |cluster| cluster.wait_ready(DEADLINE).await.unwrap()),
        call("checkpoint", async |cluster| {
            cluster.checkpoint().await.unwrap();
        }),
        call("backup", async |cluster| {
            let mut backup = cluster.backup().await.unwrap();
            while backup.next().await.unwrap().is_some() {}
        }),
        call("promote", async |cluster| {
            let unknown = cluster.promote(NodeId(99)).await;
            assert!(matches!(unknown, Err(Error::UnknownMember { .. })), "{unknown:?}");
        }),
        call("remove", async |cluster| {
            let unknown = cluster.remove(NodeId(99)).await;
            assert!(matches!(unknown, Err(Error::UnknownMember { .. })), "{unknown:?}");
        }),
        call("transfer_leadership", async |cluster| {
            let alone = cluster.transfer_leadership(None).await;
            assert!(matches!(alone, Err(Error::Conflict { .. })), "{alone:?}");
        }),
        call("typed and live", async |cluster| {
            let counts = cluster.store().typed::<u32>("count/");
            counts.update_or_default("a", |count| *count += 1).await.unwrap();
            let live = counts.live().await.unwrap();
            let written = counts.put("a", &7).await.unwrap();
            live.barrier(written.revision).await.unwrap();
            assert_eq!(live.get("a").unwrap().as_deref(), Some(&7));
        }),
        call("lease", async |cluster| {
            let store = cluster.store();
            let lease = store.lease(TTL).await.unwrap();
            store.put("leased", "v").lease(&lease).await.unwrap();
            store.put("expiring", "v").ttl(TTL).await.unwrap();
            store.leases().keep_alive(lease.id()).await.unwrap();
            assert!(!store.foreign_lease(lease.id()).await.unwrap().is_lost());
            assert!(!store.leases().list(None, 100).await.unwrap().is_empty());
            assert_eq!(store.leases().keys(lease.id(), None, 10).await.unwrap(), ["leased"]);
            lease.revoke().await.unwrap();
        }),
        call("lock", async |cluster| {
            let store = cluster.store();
            let lock = store.lock("job").ttl(TTL).await.unwrap();
            assert!(lock.txn().then([Op::put("report", "v")]).commit().await.unwrap().succeeded);
            store.unlock("job", lock.token()).await.unwrap();
            lock.lost().await;
            lock.release().await.unwrap();
        }),
        call("election", async |cluster| {
            let election = cluster.store().election("scheduler").ttl(TTL);
            let leadership = election.campaign("a").await.unwrap();
            leadership.proclaim("b").await.unwrap();
            let leader = election.observe().next().await.unwrap().unwrap();
            assert_eq!(leader.unwrap().value, "b");
            leadership.resign().await.unwrap();
        }),
    ]
}

async fn call_everything(cluster: &Cluster) {
    for ApiCall { name, run } in calls() {
        println!("{name}");
        run(cluster.clone()).await;
    }
}

/// Polls `future` up to `polls` times, each time after it was woken. Then drops it, unless it is ready.
async fn polled<F: Future>(future: F, polls: usize) -> Option<F::Output> {
    let (mut future, mut left) = (pin!(future), polls);
    let polling = poll_fn(|context| {
        left -= 1;
        match future.as_mut().poll(context) {
            Poll::Ready(output) => Poll::Ready(Some(output)),
            Poll::Pending if left == 0 => Poll::Ready(None),
            Poll::Pending => Poll::Pending,
        }
    });
    polling.await
}

#[tokio::test]
async fn every_call_can_be_dropped_at_every_await() {
    count_panics();
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::open(dir.path()).await.unwrap();
    for ApiCall { name, run } in calls() {
        let mut polls = 1;
        while polled(run(cluster.clone()), polls).await.is_none() {
            polls += 1;
            assert!(polls < POLLS_MAX, "{name} does not end");
        }
        println!("{name}: {polls} polls");
        let written = cluster.store().put("after", name).await.unwrap();
        let found = cluster.store().get("after").await.unwrap().unwrap();
        assert_eq!(found.mod_revision, written.revision, "after {name}");
    }
    cluster.shutdown().await.unwrap();
    assert_no_panic();
}

#[tokio::test]
async fn a_start_that_is_given_up_does_not_prevent_the_next_one() {
    count_panics();
    let dir = tempfile::tempdir().unwrap();
    for millis in [0, 1, 2, 3, 5, 7, 10, 15, 20, 30, 50, 80] {
        let _ =
            tokio::time::timeout(Duration::from_millis(millis), Cluster::open(dir.path())).await;
    }
    let mut polls = 1;
    let cluster = loop {
        match polled(Cluster::open(dir.path()), polls).await {
            Some(opened) => break opened.unwrap(),
            None => polls += 1,
        }
    };
    cluster.store().put("k", "v").await.unwrap();
    cluster.shutdown().await.unwrap();
    assert_no_panic();
}

#[tokio::test]
async fn a_shutdown_that_is_given_up_still_ends() {
    count_panics();
    let dir = tempfile::tempdir().unwrap();
    for round in 1..=5 {
        let cluster = Cluster::open(dir.path()).await.unwrap();
        let written = cluster.store().put("k", "v").await.unwrap();
        assert_eq!(written.revision.0, round + 1, "nothing is lost");
        let _ = polled(cluster.shutdown(), 1).await;
        let stopped = tokio::time::timeout(DEADLINE, cluster.stopped()).await;
        assert_eq!(stopped, Ok(Error::ShutDown));
        assert_eq!(cluster.store().put("k", "v").await, Err(Error::ShutDown));
        // A second call waits for the same end.
        cluster.shutdown().await.unwrap();
    }
    assert_no_panic();
}

#[tokio::test]
async fn reads_from_memory_yield_to_other_tasks() {
    let cluster = Cluster::builder().in_memory().init().start().await.unwrap();
    let store = cluster.store().with_consistency(ReadConsistency::Local);
    store.put("k", "v").await.unwrap();
    let snapshot = store.snapshot().await.unwrap();

    // A single poll would complete a loop that never yields.
    let gets = async {
        for _ in 0..1_000 {
            store.get("k").await.unwrap();
        }
    };
    assert!(gets.now_or_never().is_none());
    tokio::task::yield_now().await;

    let snapshot_gets = async {
        for _ in 0..1_000 {
            snapshot.get("k").await.unwrap();
        }
    };
    assert!(snapshot_gets.now_or_never().is_none());

    // The task's budget is spent, and stays so under an executor that is not Tokio's.
    let mut get = pin!(store.get("k"));
    assert!((0..2).any(|_| get.as_mut().now_or_never().is_some()));
}

#[tokio::test]
async fn a_dropped_replica_can_be_started_again_immediately() {
    count_panics();
    let dir = tempfile::tempdir().unwrap();
    let address = axon_testkit::ports::address().to_string();
    let builder = Cluster::builder().data_dir(dir.path()).listen(&address);
    builder.clone().create_cluster().await.unwrap();
    for round in 1..=20 {
        let cluster = builder.clone().start().await.unwrap();
        cluster.wait_ready(DEADLINE).await.unwrap();
        assert_eq!(cluster.store().put("k", "v").await.unwrap().revision.0, round + 1);
    }
    assert_no_panic();
}

#[test]
fn every_call_works_on_a_thread_without_a_runtime() {
    count_panics();
    let dir = tempfile::tempdir().unwrap();
    let cluster = block_on(Cluster::open(dir.path())).unwrap();
    block_on(call_everything(&cluster));
    block_on(cluster.shutdown()).unwrap();
    assert_eq!(block_on(cluster.stopped()), Error::ShutDown);
    let config = fill!(axon_core::Config { data_dir: Some(dir.path().join("new")) });
    let id = block_on(Cluster::builder().config(config.clone()).create_cluster()).unwrap();
    let cluster = block_on(Cluster::builder().config(config).start()).unwrap();
    assert_eq!(cluster.status().unwrap().cluster_id, id);
    assert_no_panic();
}

#[test]
fn every_call_works_with_block_on_inside_a_task() {
    let (sender, done) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(async {
            let dir = tempfile::tempdir().unwrap();
            let cluster = block_on(Cluster::open(dir.path())).unwrap();
            for _ in 0..200 {
                block_on(cluster.store().get("k")).unwrap();
            }
            block_on(call_everything(&cluster));
            sender.send(()).unwrap();
        });
    });
    done.recv_timeout(axon_testkit::DEADLINE).expect("a call hangs");
}

#[tokio::test(start_paused = true)]
async fn every_call_works_while_the_clock_of_the_caller_is_paused() {
    count_panics();
    for _ in 0..10 {
        let dir = tempfile::tempdir().unwrap();
        let cluster = Cluster::open(dir.path()).await.unwrap();
        call_everything(&cluster).await;
        cluster.shutdown().await.unwrap();
    }
    assert_no_panic();
}

/// Collects the log.
#[derive(Clone, Default)]
struct LogCapture(Arc<Mutex<Vec<u8>>>);

impl io::Write for LogCapture {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[tokio::test]
async fn an_absent_replica_and_a_clean_stop_are_not_logged_again_and_again() {
    // The subscriber is global, so it would also get the log of the replicas of other tests.
    let test = "an_absent_replica_and_a_clean_stop_are_not_logged_again_and_again";
    if !axon_testkit::rerun_isolated(test, &[]) {
        return;
    }

    let log = LogCapture::default();
    let writer = log.clone();
    tracing_subscriber::fmt()
        .with_max_level(tracing_subscriber::filter::LevelFilter::WARN)
        .with_ansi(false)
        .with_writer(move || writer.clone())
        .init();
    let network = MemNetwork::new();
    let start = async |name: &str| {
        let builder =
            Cluster::builder().name(name).in_memory().transport(Arc::new(network.transport(name)));
        let builder = if name == "one" { builder.init() } else { builder.join(["one"]) };
        let builder = builder.configure(|config| config.promotion = Promotion::Auto);
        let replica = builder.start().await.unwrap();
        replica.wait_ready(DEADLINE).await.unwrap();
        replica
    };
    let (one, two, three) = (start("one").await, start("two").await, start("three").await);
    until("three voters", async || (one.status().unwrap().voters.len() == 3).then_some(())).await;
    // Calls that meet a stopped replica return an error, and log none.
    for replica in [&one, &two, &three] {
        let store = replica.store();
        tokio::spawn(async move { while store.get("k").await.is_ok() {} });
    }
    three.shutdown().await.unwrap();
    for _ in 0..30 {
        one.store().put("k", "v").await.unwrap();
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    two.shutdown().await.unwrap();
    one.shutdown().await.unwrap();
    let log = String::from_utf8(log.0.lock().unwrap().clone()).unwrap();
    println!("{log}");
    assert!(!log.contains("openraft"), "openraft logs what Axon reports itself");
    assert!(log.lines().count() < 10, "{} lines", log.lines().count());
}

#[tokio::test]
async fn settings_that_cannot_work_are_rejected_by_name() {
    let dir = tempfile::tempdir().unwrap();
    let rejected = async |builder: axon_core::Builder| match builder.start().await {
        Err(Error::Config(error)) => error.to_string(),
        other => panic!("{other:?}"),
    };
    let wildcard = Cluster::builder().data_dir(dir.path()).listen("0.0.0.0:7000").join(["a:7000"]);
    assert!(rejected(wildcard).await.contains("`advertise`"));
    let wildcard = Cluster::builder().data_dir(dir.path()).listen("[::]:7000").join(["a:7000"]);
    assert!(rejected(wildcard).await.contains("`advertise`"));
    assert!(
        rejected(Cluster::builder().in_memory()).await.contains("`init`"),
        "in memory, without an origin"
    );
    let both =
        Cluster::builder().data_dir(dir.path()).listen("127.0.0.1:0").init().join(["a:7000"]);
    let text = rejected(both).await;
    assert!(text.contains("init") && text.contains("join"), "{text}");
    assert!(std::fs::read_dir(dir.path()).unwrap().next().is_none(), "nothing was changed");
}

#[tokio::test]
async fn no_call_reads_the_disk_on_the_thread_of_its_caller() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), FaultyDisk::new());
    let engine = Arc::new(DiskEngine::on(Arc::new(disk.clone()), 0));
    let builder = Cluster::builder().data_dir(dir.path()).storage(engine).init();
    let cluster = builder.clone().start().await.unwrap();
    // More than fit into a page.
    for number in 0..20 {
        cluster.store().put(format!("stored/{number}"), vec![0; 1_000]).await.unwrap();
    }
    cluster.shutdown().await.unwrap();

    let cluster = builder.start().await.unwrap();
    let (store, caller) = (cluster.store(), std::thread::current().id());
    disk.take_readers();
    store.get("stored/7").await.unwrap().unwrap();
    store.prefix("stored/").limit(1).page().await.unwrap();
    call_everything(&cluster).await;
    let readers = disk.take_readers();
    assert!(!readers.is_empty() && !readers.contains(&caller));
    let local = store.with_consistency(ReadConsistency::Local);
    assert!(local.get("stored/7").now_or_never().is_some(), "a cached key is read at once");
    cluster.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_lone_replica_at_rest_rarely_wakes_and_stays_ready() {
    let dir = tempfile::tempdir().unwrap();
    let builder = Cluster::builder().data_dir(dir.path()).init();
    let cluster =
        builder.configure(|config| config.runtime = RuntimeChoice::Callers).start().await.unwrap();
    cluster.store().put("key", "value").await.unwrap();
    let wake_ups = || tokio::runtime::Handle::current().metrics().worker_park_count(0);
    until("it wakes at most five times a second", async || {
        let before = wake_ups();
        tokio::time::sleep(Duration::from_millis(1_800)).await;
        (wake_ups() - before <= 9).then_some(())
    })
    .await;
    cluster.readiness().unwrap();
    assert!(cluster.status().unwrap().leader.is_some());
    cluster.shutdown().await.unwrap();
}
