//! Requests at the documented limits, large values, and a user who sends the costliest requests.

use crate::TestRun;
use axon_core::config::Limits;
use axon_core::limits::{COMPARES_MAX, DEPTH_MAX, OPERATIONS_MAX};
use axon_core::{Compare, Error, Expiry, Op, Rejection, Store};
use axon_testkit::harness::cluster::{Cluster, NODES, Setup, write_private, write_secret};
use axon_testkit::harness::http::Call;
use axon_testkit::harness::node::Node;
use axon_testkit::harness::proc::{memory_mib, peak_memory_mib, reset_peak_memory, state_mib};
use axon_testkit::harness::{Check, WAIT_MAX, command};
use axon_testkit::{ARCHIVE_KEY, ensure, try_until};
use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use hyper::Method;
use rustix::process::Signal;
use serde_json::{Value, json};
use std::fmt::Display;
use std::time::{Duration, Instant};

/// The memory of a small node, and the budgets that it derives from that.
const NODE_MIB: f64 = 512.0;
const SMALL_NODE: [&str; 2] = ["--memory-bytes=32MiB", "--client-memory-bytes=256MiB"];

/// How much a node may grow while it deletes a gigabyte.
const DELETE_MIB_MAX: f64 = 16.0;

const PASSWORD: &str = "correct horse battery";

/// Returns text that can hardly be compressed. Unlike other bytes, it is sent without base64.
pub fn noise(bytes: usize) -> Bytes {
    std::iter::repeat_with(|| rand::random_range(b'A'..=b'Z')).take(bytes).collect()
}

pub fn text(error: impl Display) -> String {
    format!("{error}")
}

pub async fn connect(cluster: &Cluster, node: usize) -> Check<Store> {
    let address = cluster.nodes[node].address().to_string();
    Store::connect([address]).without_discovery().timeout(WAIT_MAX).await.map_err(text)
}

/// Puts `count` keys of `key_bytes` below `prefix`.
async fn fill(
    store: &Store,
    prefix: &str,
    count: usize,
    key_bytes: usize,
    value: &Bytes,
) -> Result<(), Error> {
    let digits = key_bytes - prefix.len();
    let put = |number| Op::put(format!("{prefix}{number:0digits$}"), value.clone());

    let together = ((1 << 20) / (key_bytes + value.len())).clamp(1, OPERATIONS_MAX);
    for first in (0..count).step_by(together) {
        store.txn().then((first..count.min(first + together)).map(put)).commit().await?;
    }
    Ok(())
}

/// A request at a limit.
#[derive(Debug, Clone, Copy)]
enum Extreme {
    KeyAndValue,
    Command,
    Operations,
    Depth,
    Returned,
    KeptValues,
    ManyKeys,
    LongKeys,
    LargeValues,
    Lease,
}

impl Extreme {
    /// Later ones use the keys of earlier ones.
    const ALL: [Self; 10] = [
        Self::KeyAndValue,
        Self::Command,
        Self::Operations,
        Self::Depth,
        Self::Returned,
        Self::KeptValues,
        Self::ManyKeys,
        Self::LongKeys,
        Self::LargeValues,
        Self::Lease,
    ];

    /// Makes the request, after it has written what that needs. Returns `false` if it is handled wrongly.
    async fn send(self, store: &Store) -> Result<bool, Error> {
        let Limits { key_bytes_max, value_bytes_max, .. } = Limits::default();
        let long_key = |number: usize| format!("{number:0key_bytes_max$}");
        let large = |number: usize| format!("large/{}", number % 10);
        let is_too_costly = |error: Option<Error>| {
            matches!(error, Some(Error::Rejected(Rejection::TooCostly { .. })))
        };
        let commit = async |ops: Vec<Op>| store.txn().then(ops).commit().await;

        match self {
            Self::KeyAndValue => drop(store.put(long_key(0), noise(value_bytes_max)).await?),
            Self::Command => {
                commit(
                    (0..10).map(|number| Op::put(large(number), noise(value_bytes_max))).collect(),
                )
                .await?;
            }
            Self::Operations => {
                let compares = vec![Compare::present(long_key(0)); COMPARES_MAX];
                let puts =
                    (1..=OPERATIONS_MAX).map(|number| Op::put(long_key(number), noise(20_000)));
                return Ok(store.txn().when(compares).then(puts).commit().await?.succeeded);
            }
            Self::Depth => {
                let nest = |inner, _| Op::txn([], [inner], []);
                commit(vec![(1..DEPTH_MAX).fold(Op::put("deep", "v"), nest)]).await?;
            }
            Self::Returned => {
                let get = |number| Op::get(large(number));
                let gets = |count| (0..count).map(get).chain([small_put()]).collect();
                commit(gets(10)).await?;
                return Ok(is_too_costly(commit(gets(OPERATIONS_MAX - 1)).await.err()));
            }
            Self::KeptValues => {
                let keep = |number| Op::set_expiry(large(number), Expiry::Keep);
                try_join_all((0..1_024).map(|_| commit((0..10).map(keep).collect()))).await?;
            }
            Self::ManyKeys => {
                fill(store, "many/", 200_000, 100, &Bytes::new()).await?;
                let rejected = store.prefix("many/").delete().await.err();

                fill(store, "short/", 40_000, 16, &noise(480)).await?;
                let deleted = store.prefix("short/").delete().await?.deleted;
                return Ok(is_too_costly(rejected) && deleted == 40_000);
            }
            Self::LongKeys => {
                // This makes about the largest row that there can be.
                fill(store, "long/", 900, key_bytes_max, &Bytes::new()).await?;
                return Ok(store.prefix("long/").delete().await?.deleted == 900);
            }
            Self::LargeValues => {
                fill(store, "values/", 600, 16, &noise(1_000_000)).await?;
                return Ok(store.prefix("values/").delete().await?.deleted == 600);
            }
            Self::Lease => {
                let lease = store.leases().grant(None, Duration::from_hours(1)).await?;
                for first in (0..8 * OPERATIONS_MAX).step_by(OPERATIONS_MAX) {
                    let keys = (first..first + OPERATIONS_MAX).map(long_key);
                    commit(keys.map(|key| Op::put_expiring(key, "v", lease)).collect()).await?;
                }

                store.leases().revoke(lease).await?;
                return Ok(store.prefix("0").count().await?.count == 0);
            }
        }
        Ok(true)
    }
}

/// Returns the highest peak of all nodes, unless a small node would not survive it.
fn check_memory(cluster: &Cluster, step: &str) -> Check<f64> {
    let mut highest = 0.0_f64;
    for node in &cluster.nodes {
        let peak = peak_memory_mib(node.pid().ok_or(format!("{} has exited", node.name))?)?;
        ensure!(peak <= NODE_MIB, "{step}: {} took {peak:.0} MiB", node.name);
        highest = highest.max(peak);
    }
    Ok(highest)
}

/// Takes each limit through a lagging follower, a snapshot, a restart and the archive.
pub async fn limits(run: &TestRun) -> Check<String> {
    let home = tempfile::tempdir_in(run.directory()).map_err(text)?;
    write_private(&home.path().join("key"), ARCHIVE_KEY)?;
    let archive = format!("--archive={}/archive", home.path().display());
    let key = format!("--archive-key-file={}/key", home.path().display());
    let archiving = [&archive, &key, "--archive-local", "--archive-base-backup-interval=30s"];
    let args = [&SMALL_NODE[..], &archiving].concat();

    run.on(Setup::with_args(&args), async |cluster| {
        let mut peak = 0.0_f64;
        for extreme in Extreme::ALL {
            let leader = cluster.until_leader().await?;
            let lagging = cluster.nodes[(leader + 1) % NODES].process()?;

            lagging.signal(Signal::STOP)?;
            let is_right = extreme.send(&connect(cluster, leader).await?).await;
            lagging.signal(Signal::CONT)?;
            ensure!(is_right == Ok(true), "{extreme:?}: {is_right:?}");

            cluster.until_equal().await?;
            peak = peak.max(check_memory(cluster, &format!("{extreme:?}"))?);
        }

        let joining = (cluster.until_leader().await? + 1) % NODES;
        cluster.kill(joining).await?;
        cluster.wipe(joining)?;
        cluster.start_node(joining)?;
        cluster.until_ready().await?;
        cluster.until_equal().await?;
        peak = peak.max(check_memory(cluster, "a snapshot")?);

        try_join_all(cluster.nodes.iter_mut().map(|node| node.end(Signal::KILL))).await?;
        cluster.start_all()?;
        cluster.until_ready().await?;
        crate::archive::until_archived(cluster).await?;
        peak = peak.max(check_memory(cluster, "a restart")?);

        let keys = connect(cluster, 0).await?.prefix("").count().await.map_err(text)?.count;
        try_join_all(cluster.nodes.iter_mut().map(|node| node.end(Signal::KILL))).await?;
        (0..NODES).try_for_each(|node| cluster.wipe(node))?;
        let directory = format!("--data-dir={}", cluster.nodes[0].directory.display());
        let restore = ["restore", "--at=latest", "--name=node1", &directory, &archive, &key];
        command(&run.server.to_string_lossy(), &restore)?;

        cluster.start_all()?;
        cluster.until_ready().await?;
        let restored = connect(cluster, 0).await?.prefix("").count().await.map_err(text)?.count;
        ensure!(restored == keys, "{restored} of {keys} keys are restored");
        peak = peak.max(check_memory(cluster, "a restore")?);

        Ok(format!("{} extremes; the largest node took {peak:.0} MiB", Extreme::ALL.len()))
    })
    .await
}

/// Deletes a gigabyte at once, and overwrites the data of a store ten times.
pub async fn large_values(run: &TestRun) -> Check<String> {
    run.on(Setup::default(), async |cluster| {
        let store = connect(cluster, 0).await?;
        let growth = delete_a_gigabyte(cluster, &store).await?;
        let ratio = overwrite_ten_times(cluster, &store).await?;

        Ok(format!(
            "a node grew by {growth:.1} MiB to delete 1 GB; after ten overwrites the state has {ratio:.2} times \
             its live bytes"
        ))
    })
    .await
}

/// Returns how much the memory of a node grows, in MiB.
async fn delete_a_gigabyte(cluster: &Cluster, store: &Store) -> Check<f64> {
    fill(store, "large/", 1_000, 16, &noise(1_000_000)).await.map_err(text)?;
    cluster.until_equal().await?;

    // Let the last checkpoint end.
    tokio::time::sleep(Duration::from_secs(12)).await;
    let pids: Vec<u32> = cluster.nodes.iter().filter_map(Node::pid).collect();
    let before = pids.iter().map(|pid| reset_peak_memory(*pid).and_then(|()| memory_mib(*pid)));
    let before = before.collect::<Check<Vec<f64>>>()?;

    let revision = store.snapshot().await.map_err(text)?.revision();
    let deleted = store.prefix("large/").delete().await.map_err(text)?;
    ensure!((deleted.deleted, deleted.revision) == (1_000, revision.next()), "{deleted:?}");

    // The delete must be written, too.
    tokio::time::sleep(Duration::from_secs(7)).await;
    let mut growth = 0.0_f64;
    for (pid, before) in pids.into_iter().zip(before) {
        growth = growth.max(peak_memory_mib(pid)? - before);
    }
    ensure!(growth < DELETE_MIB_MAX, "a node grew by {growth:.0} MiB");
    Ok(growth)
}

/// Returns the size of the largest state afterwards, relative to its keys and values.
async fn overwrite_ten_times(cluster: &Cluster, store: &Store) -> Check<f64> {
    const KEYS: usize = 25_000;
    let value = noise(4 << 10);
    let live_mib = (KEYS * (16 + value.len())) as f64 / f64::from(1 << 20);
    fill(store, "key/", KEYS, 16, &value).await.map_err(text)?;

    for _ in 0..10 {
        let put = |_| store.put(format!("key/{:012}", rand::random_range(0..KEYS)), value.clone());
        for _ in 0..KEYS / 100 {
            try_join_all((0..100).map(put).map(IntoFuture::into_future)).await.map_err(text)?;
        }
        store.compact(store.snapshot().await.map_err(text)?.revision()).await.map_err(text)?;
    }

    try_until("the states have shrunk", WAIT_MAX, async || {
        let sizes = cluster.nodes.iter().map(|node| state_mib(&node.directory));
        let ratio = sizes.fold(0.0, f64::max) / live_mib;
        ensure!(ratio <= 2.0, "a state has {ratio:.2} times its live bytes");
        Ok(Some(ratio))
    })
    .await
}

/// Lets one user send the costliest requests through all nodes, while another one puts.
pub async fn costly(run: &TestRun) -> Check<String> {
    let home = tempfile::tempdir_in(run.directory()).map_err(text)?;
    write_secret(&home.path().join("secret"))?;
    let secret = format!("--secret-file={}/secret", home.path().display());

    run.on(Setup::with_args(&[&secret]), async |cluster| {
        let store = connect(cluster, 0).await?;
        fill(&store, "many/", 200_000, 16, &Bytes::new()).await.map_err(text)?;
        fill(&store, "large/", 10, 7, &noise(1_500_000)).await.map_err(text)?;
        let [greedy, modest] = add_users(cluster, [("greedy", ""), ("modest", "")]).await?;

        let ends = Instant::now() + run.time();
        let greedy = &greedy;
        let senders = (0..16 * NODES).map(|task| send_costly(&greedy[task % NODES], task / NODES, ends));

        // The puts have their own task, so they don't wait while this one encodes large requests.
        let putting = tokio::spawn(async move {
            try_join_all(modest.iter().map(|store| put_steadily(store, ends))).await
        });
        let applied = join_all(senders).await;
        let puts = putting.await.map_err(text)?;

        let mut times = puts?.concat();
        times.sort();
        Ok(format!(
            "none of {} puts failed, p50 {:.0?}, slowest {:.0?}, beside {} costly requests that were applied or rejected",
            times.len(),
            times[times.len() / 2],
            times[times.len() - 1],
            applied.iter().sum::<usize>(),
        ))
    })
    .await
}

/// Creates an administrator, and users who may each read and write one prefix. Returns a store of
/// each user for each node.
pub async fn add_users(cluster: &Cluster, users: [(&str, &str); 2]) -> Check<[Vec<Store>; 2]> {
    let node = cluster.nodes[0].address();
    let send = async |method, path: String, body: Value, token: &str| {
        let mut call = Call::new(method, path).header("content-type", "application/json");
        if !token.is_empty() {
            call = call.header("authorization", format!("Bearer {token}"));
        }
        let answer = cluster.http.send(node, call.body(body.to_string())).await?;
        ensure!(answer.is_success(), "{}", answer.brief());
        answer.try_json()
    };

    // Returns a token of the new user.
    let add = async |name: &str, permissions: Value, token: &str| {
        let role = json!({"permissions": permissions});
        send(Method::PUT, format!("/v1/roles/{name}"), role, token).await?;
        let user = json!({"password": PASSWORD, "roles": [name]});
        send(Method::PUT, format!("/v1/users/{name}"), user, token).await?;

        let login = json!({"user": name, "password": PASSWORD});
        let issued = send(Method::POST, "/v1/login".into(), login, "").await?;
        Check::Ok(issued["token"].as_str().ok_or("no token")?.to_owned())
    };

    let admin = add("admin", json!([{"allow": "admin"}]), "").await?;
    let mut stores = [Vec::new(), Vec::new()];
    for ((name, prefix), stores) in users.into_iter().zip(&mut stores) {
        let permissions = ["read", "write"].map(|kind| json!({"allow": kind, "prefix": prefix}));
        let token = add(name, json!(permissions), &admin).await?;

        for address in cluster.addresses() {
            let connect = Store::connect([address.to_string()]).without_discovery().token(&*token);
            stores.push(connect.await.map_err(text)?);
        }
    }
    Ok(stores)
}

/// Returns a put that forces a transaction into the log, which read-only transactions bypass.
fn small_put() -> Op {
    Op::put("small", "v")
}

/// Sends one kind of costly request until `ends`. Returns how many have reached the limit or come close.
async fn send_costly(store: &Store, kind: usize, ends: Instant) -> usize {
    let each = Compare::present("many/").with_range([0xff]);
    let large = |number| format!("large/{number}");
    let value = noise(1_500_000);

    let (when, then) = match kind % 5 {
        0 => (vec![each; 2], vec![small_put()]),
        1 => (Vec::new(), vec![Op::delete_range(axon_core::KeyRange::prefix("many/"))]),
        // Deliberately read-only, to cover the costly requests that bypass the log.
        2 => (Vec::new(), (0..10).map(|number| Op::get(large(number))).collect()),
        3 => {
            // Stores long keys and deletes them in turn.
            let prefix = format!("long/{:x}/", rand::random::<u64>());
            let key = |number| format!("{prefix}{number:03}{}", "k".repeat(4_000));
            let store_or_delete = Op::txn(
                [Compare::absent(key(0))],
                (0..500).map(|number| Op::put(key(number), "")),
                [Op::delete_range(axon_core::KeyRange::prefix(&prefix))],
            );
            (Vec::new(), vec![store_or_delete])
        }
        _ => (Vec::new(), (0..10).map(|number| Op::put(large(number), value.clone())).collect()),
    };

    let mut done = 0;
    while Instant::now() < ends {
        match store.txn().when(when.clone()).then(then.clone()).commit().await {
            Ok(_) | Err(Error::Rejected(Rejection::TooCostly { .. })) => done += 1,
            Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
        }
    }
    done
}

/// Puts until `ends`, and returns how long each put took.
async fn put_steadily(store: &Store, ends: Instant) -> Check<Vec<Duration>> {
    let mut times = Vec::new();
    while Instant::now() < ends {
        let begun = Instant::now();
        store.put("modest", "value").await.map_err(|error| format!("a put failed: {error}"))?;
        times.push(begun.elapsed());
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(times)
}
