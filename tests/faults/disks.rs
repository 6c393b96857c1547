//! Disks that fail, block or are slow. strace changes the result or the duration of a node's
//! syncs.

use crate::{SKIPPED, TestRun};
use axon_testkit::ensure;
use axon_testkit::harness::cluster::{Cluster, NODES, Setup};
use axon_testkit::harness::http::HttpPool;
use axon_testkit::harness::ledger::PutLedger;
use axon_testkit::harness::load::{Latencies, SteadyLoad};
use axon_testkit::harness::process::Process;
use axon_testkit::harness::stream::PutStream;
use axon_testkit::harness::{Check, WAIT_MAX, v1};
use axon_testkit::try_until;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// How long strace may take to attach.
const ATTACH_MAX: Duration = Duration::from_millis(500);
/// How long a process may run after its first failed sync.
const EXIT_MAX: Duration = Duration::from_secs(1);
/// How long the other nodes run without the failed one.
const WITHOUT: Duration = Duration::from_secs(3);

/// Delays a sync, in microseconds, for longer than the test.
const BLOCK: &str = "delay_enter=600000000";
/// How long puts are tried while syncs are blocked; and until requests in flight have ended.
const BLOCKED: Duration = Duration::from_secs(8);
const SETTLED: Duration = Duration::from_secs(1);

/// How much longer a sync of the slow disk takes, and the threshold of a slow disk.
const SLOW_MS: u64 = 200;
const SYNC_P99_MAX: &str = "100ms";
const PUTS_PER_SECOND: u32 = 100;
/// How long puts are measured before and after leadership moves.
const MEASURED: Duration = Duration::from_secs(10);
/// How long leadership may stay on the slow disk.
const MOVE_MAX: Duration = Duration::from_secs(30);
/// The bound of a put's p99 while the leader's disk is slow.
const P99_MS_MAX: f64 = 2_000.0;

/// Changes each sync of a node as `action` says in strace's syntax (`delay_exit=`, `error=`), until the
/// returned process is dropped. The syncs are listed in the file `trace`.
pub async fn tamper(cluster: &Cluster, node: usize, action: &str, trace: &Path) -> Check<Process> {
    let pid = cluster.nodes[node].pid().ok_or("the node does not run")?;
    let strace = attach_strace(pid, action, trace)?;
    tokio::time::sleep(ATTACH_MAX).await;
    // strace exits with the process it is attached to, which may be soon.
    let attached = strace.id().is_some() || cluster.nodes[node].pid().is_none();
    ensure!(attached, "{SKIPPED}strace cannot attach: {}", strace.output().trim());
    Ok(strace)
}

/// Like [`tamper`], for any process. Does not wait until strace has attached.
pub fn attach_strace(pid: u32, action: &str, trace: &Path) -> Check<Process> {
    let mut command = Command::new("strace");
    command.args(["-f", "-ttt", "-qq", "-e", "trace=fdatasync,fsync", "-p", &pid.to_string()]);
    command.arg("-o").arg(trace).args(["-e", &format!("inject=fdatasync,fsync:{action}")]);

    let strace = Process::spawn("strace", &mut command, &trace.with_extension("log"));
    strace.map_err(|error| format!("{SKIPPED}{error}"))
}

/// A failed sync of the leader, then of a follower: the process exits with the reason, and no acknowledged
/// write is lost.
pub async fn failed(run: &TestRun) -> Check<String> {
    run.on(Setup::default(), async |cluster| {
        let mut ledger = PutLedger::default();
        let leader = cluster.until_leader().await?;
        let one = fail(cluster, leader, "failed/leader", &mut ledger).await?;
        let follower = (cluster.until_leader().await? + 1) % NODES;
        let two = fail(cluster, follower, "failed/follower", &mut ledger).await?;
        let hashes = cluster.until_equal().await?;
        Ok(format!(
            "the leader exited {} ms after a failed sync, a follower {} ms; 0 of {} acknowledged puts lost; {hashes}",
            one.as_millis(),
            two.as_millis(),
            ledger.acknowledged().len(),
        ))
    })
    .await
}

/// Fails the syncs of a node under a stream of puts. Returns how long its process ran after the first.
async fn fail(
    cluster: &mut Cluster,
    node: usize,
    prefix: &'static str,
    ledger: &mut PutLedger,
) -> Check<Duration> {
    let stream = PutStream::start(&cluster.http, &cluster.addresses(), prefix);
    stream.acknowledged_after(Instant::now()).await?;
    let trace = cluster.root().join(format!("syncs-of-node{}", node + 1));
    let strace = tamper(cluster, node, "error=EIO", &trace).await?;
    let exited = try_until("the process has exited", WAIT_MAX, async || {
        Ok(cluster.nodes[node].pid().is_none().then(SystemTime::now))
    })
    .await?;
    drop(strace);
    let lived = exited.duration_since(first_failure(&trace)?).unwrap_or_default();
    ensure!(lived <= EXIT_MAX, "the process ran for another {} ms", lived.as_millis());
    let output = cluster.nodes[node].process()?.output();
    let reason = output.lines().rev().take(5).any(|line| line.contains("Input/output error"));
    ensure!(reason, "the process did not print why it exited: {:?}", output.lines().last());
    tokio::time::sleep(WITHOUT).await;
    stream.acknowledged_after(Instant::now()).await?;
    stream.end(ledger).await?;
    cluster.start_node(node)?;
    cluster.until_ready().await?;
    cluster.until_complete(ledger).await?;
    Ok(lived)
}

/// Finds the first failed sync in strace's output: `PID SECONDS.MICROS fdatasync(4) = -1 EIO ...`.
fn first_failure(trace: &Path) -> Check<SystemTime> {
    let text = std::fs::read_to_string(trace);
    let text = text.map_err(|error| format!("{}: {error}", trace.display()))?;
    let line = text.lines().find(|line| line.contains("EIO"));
    let seconds = line.and_then(|line| line.split_whitespace().nth(1)?.parse().ok());
    let seconds = seconds.ok_or("the process exited, but no sync had failed")?;
    Ok(UNIX_EPOCH + Duration::from_secs_f64(seconds))
}

/// While the syncs of two of three nodes do not return, no node acknowledges a write.
pub async fn blocked(run: &TestRun) -> Check<String> {
    run.on(Setup::default(), async |cluster| {
        let leader = cluster.until_leader().await?;
        let followers = [(leader + 1) % NODES, (leader + 2) % NODES];
        let first = block(cluster, followers, "followers").await?;
        let leader = cluster.until_leader().await?;
        let second = block(cluster, [leader, (leader + 1) % NODES], "leader").await?;
        let hashes = cluster.until_equal().await?;
        Ok(format!(
            "syncs of both followers blocked: 0 of {first} puts acknowledged; of the leader and a follower: 0 of \
             {second}; {hashes}"
        ))
    })
    .await
}

/// Blocks the syncs of two nodes and puts through all three; returns the number of puts.
async fn block(cluster: &mut Cluster, nodes: [usize; 2], name: &str) -> Check<usize> {
    let trace = Path::new("/dev/null");
    let first = tamper(cluster, nodes[0], BLOCK, trace).await?;
    let second = tamper(cluster, nodes[1], BLOCK, trace).await?;
    tokio::time::sleep(SETTLED).await;
    let (begun, mut count) = (Instant::now(), 0);
    while begun.elapsed() < BLOCKED {
        let puts = cluster.addresses().into_iter().enumerate().map(|(at, node)| {
            cluster.http.send(node, v1::put(&format!("blocked/{name}/{at}/{count}"), "x"))
        });
        for answer in futures_util::future::join_all(puts).await {
            let done = answer.is_ok_and(|answer| v1::is_done(&answer));
            ensure!(!done, "a put was acknowledged that two of three nodes have not synced");
            count += 1;
        }
    }
    drop((first, second));
    try_until("a put is acknowledged again", WAIT_MAX, async || {
        let put = v1::put("blocked/after", "x");
        cluster.http.write(cluster.addresses()[0], &put).await.map(Some)
    })
    .await?;
    cluster.until_ready().await?;
    Ok(count)
}

/// The leader's disk becomes slow: leadership moves, and puts are as fast as before.
pub async fn slow(run: &TestRun) -> Check<String> {
    run.on(Setup::with_args(&["--sync-p99-max", SYNC_P99_MAX]), async |cluster| {
        let wait = async |_: &mut Cluster| tokio::time::sleep(MEASURED).await;
        let mut before = measure(cluster, wait).await?.0;
        let leader = cluster.until_leader().await?;
        let delay = format!("delay_exit={}", SLOW_MS * 1_000);
        let strace = tamper(cluster, leader, &delay, Path::new("/dev/null")).await?;
        let (mut during, moved) = measure(cluster, async |cluster| {
            let begun = Instant::now();
            let moved = try_until("leadership has moved", MOVE_MAX, async || {
                Ok(cluster.leader().await.filter(|now| *now != leader))
            });
            moved.await.map(|_| begun.elapsed())
        })
        .await?;
        let moved = moved?.as_secs_f64();
        let mut after = measure(cluster, wait).await?.0;
        ensure!(cluster.leader().await != Some(leader), "leadership returned to the slow disk");
        strace.check_running()?;
        drop(strace);
        let p99 = during.at(0.99).max(after.at(0.99));
        ensure!(p99 <= P99_MS_MAX, "the p99 of puts was {p99:.0} ms");
        let hashes = cluster.until_equal().await?;
        Ok(format!(
            "{}; the leader's syncs take {SLOW_MS} ms longer: leadership moved after {moved:.1} s, until then {}; \
             then {}; {hashes}",
            before.summary(),
            during.summary(),
            after.summary(),
        ))
    })
    .await
}

/// Puts at a steady rate during `meanwhile`; returns the latencies.
async fn measure<T>(
    cluster: &mut Cluster,
    meanwhile: impl AsyncFnOnce(&mut Cluster) -> T,
) -> Check<(Latencies, T)> {
    let latencies = Arc::<Mutex<Latencies>>::default();
    let (http, nodes, recorded) =
        (cluster.http.clone(), cluster.addresses(), Arc::clone(&latencies));
    // A put with an idempotency key of an earlier measurement would not be applied.
    let run: u32 = rand::random();
    let load = SteadyLoad::start(PUTS_PER_SECOND, move |number, due| {
        let node = nodes[number as usize % NODES];
        put(http.clone(), node, format!("{run:x}-{number}"), due, Arc::clone(&recorded))
    });
    let result = meanwhile(cluster).await;
    load.end().await?;
    let latencies = latencies.lock().unwrap_or_else(PoisonError::into_inner).clone();
    Ok((latencies, result))
}

async fn put(
    http: HttpPool,
    node: SocketAddr,
    id: String,
    due: Instant,
    latencies: Arc<Mutex<Latencies>>,
) -> Check {
    http.retry(&[node], 0, &v1::put(&format!("slow/{id}"), "x"), &id).await?;
    latencies.lock().unwrap_or_else(PoisonError::into_inner).record(due.elapsed());
    Ok(())
}
