//! The archive on a real S3 server, `SeaweedFS`.

use crate::flaky_proxy::FlakyProxy;
use crate::{SKIPPED, TestRun};
use axon_core::Store;
use axon_testkit::harness::cluster::{Cluster, NODES, Setup, write_private};
use axon_testkit::harness::ledger::PutLedger;
use axon_testkit::harness::load::{Latencies, SteadyLoad};
use axon_testkit::harness::node::Node;
use axon_testkit::harness::process::Process;
use axon_testkit::harness::stream::PutStream;
use axon_testkit::harness::{Check, WAIT_MAX, command, v1};
use axon_testkit::{ARCHIVE_KEY, ensure, ports, try_until};
use futures_util::future::try_join_all;
use rustix::process::Signal;
use std::process::Command;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tempfile::TempDir;

const FAULTS: usize = 50;
/// The `--archive-interval` while leaders are killed, so that they die during uploads, too.
const INTERVAL: Duration = Duration::from_millis(500);
const UPLOAD_MAX: Duration = Duration::from_millis(500);
const PUTS_PER_SECOND: u32 = 500;
/// The load of `archive-cost`.
const TASKS: usize = 256;
const KEYS: u32 = 100_000;
const ROUNDS: u32 = 3;

/// An S3 server with one bucket. Its directory is the home of its clients, with their profile and the key.
struct S3 {
    process: Process,
    /// Nodes reach the server through it.
    proxy: FlakyProxy,
    home: TempDir,
}

impl S3 {
    async fn start(run: &TestRun) -> Check<Self> {
        command("weed", &["version"]).map_err(|error| format!("{SKIPPED}{error}"))?;
        let home = tempfile::tempdir_in(run.directory()).map_err(|error| error.to_string())?;
        let (root, port, mut weed) = (home.path(), ports::find(1)?, Command::new("weed"));
        weed.current_dir(root)
            .envs([("AWS_ACCESS_KEY_ID", "test"), ("AWS_SECRET_ACCESS_KEY", "testtest")]);
        weed.args(
            "server -dir=. -ip=127.0.0.1 -master.peers=none -volume.max=100 -s3 -s3.port.iceberg=0"
                .split(' '),
        );
        for (name, port) in ["s3", "master", "volume", "filer"].into_iter().zip((port..).step_by(2))
        {
            weed.args([format!("-{name}.port={port}"), format!("-{name}.port.grpc={}", port + 1)]);
        }
        let process = Process::spawn("weed", &mut weed, &root.join("weed.log"))?;
        let endpoint = format!("http://127.0.0.1:{port}");
        let create = format!(
            "-fsS --aws-sigv4 aws:amz:us-east-1:s3 -u test:testtest -H x-amz-content-sha256:UNSIGNED-PAYLOAD -X PUT {endpoint}/axon"
        );
        let create: Vec<_> = create.split(' ').collect();
        try_until("the bucket is created", WAIT_MAX, async || command("curl", &create).map(Some))
            .await?;

        let proxy = FlakyProxy::start(([127, 0, 0, 1], port).into()).await?;
        let endpoint = format!("http://{}", proxy.address);
        std::fs::create_dir(root.join(".aws")).map_err(|error| error.to_string())?;
        write_private(
            &root.join(".aws/config"),
            &format!("[default]\nendpoint_url = {endpoint}\n"),
        )?;
        let credentials = "[default]\naws_access_key_id = test\naws_secret_access_key = testtest\n";
        write_private(&root.join(".aws/credentials"), credentials)?;
        write_private(&root.join("key"), ARCHIVE_KEY)?;
        Ok(Self { process, proxy, home })
    }

    /// Returns the setup of a cluster that archives to `folder`.
    fn setup(&self, folder: u32, args: &[&str]) -> Setup {
        let home = self.home.path().display();
        let variables = [
            format!("HOME={home}"),
            format!("AXON_ARCHIVE=s3://axon/{folder}"),
            format!("AXON_ARCHIVE_KEY_FILE={home}/key"),
        ];
        Setup {
            prefix: ["env".into(), "-i".into()].into_iter().chain(variables).collect(),
            ..Setup::with_args(args)
        }
    }

    /// Restores the end of the archive in `folder` for `node`.
    fn restore(&self, folder: u32, node: &Node) -> Check {
        let [server, directory] = [&node.binary, &node.directory].map(|it| it.to_string_lossy());
        let restore =
            [&*server, "restore", "--at=latest", "--name", &node.name, "--data-dir", &directory];
        let prefix = self.setup(folder, &[]).prefix;
        command(
            &prefix[0],
            &prefix[1..].iter().map(String::as_str).chain(restore).collect::<Vec<_>>(),
        )
    }
}

/// Waits until every node sees all writes in one verified window, and has no finding about it.
pub async fn until_archived(cluster: &Cluster) -> Check {
    let revision = cluster.status_number(cluster.until_leader().await?, "revision").await?;
    try_until("everything is archived", WAIT_MAX, async || {
        for node in 0..NODES {
            let status = cluster.status(node).await?;
            let archive = &status["archive"];
            let findings = status["health"]["findings"].to_string();

            let window = &archive["windows"][0];
            let is_complete = window["from"]["revision"] == 1
                && window["to"]["revision"].as_u64() >= Some(revision);
            let is_sound = archive["verified"].is_u64() && !findings.contains("archive_");
            ensure!(is_complete && is_sound, "{archive} {findings}");
        }
        Ok(Some(()))
    })
    .await
}

/// Kills and pauses leaders under load, then destroys all nodes and restores the cluster. The bucket
/// is flaky, except while the test measures how many writes are lost.
pub async fn leaders(run: &TestRun) -> Check<String> {
    let (s3, faults) = (S3::start(run).await?, run.count(FAULTS));
    let interval = format!("--archive-interval={}ms", INTERVAL.as_millis());
    let set_flaky = |is_flaky| s3.proxy.faults.are_on.store(is_flaky, Relaxed);
    set_flaky(true);
    run.on(s3.setup(0, &[&interval, "--log-retention-bytes=0"]), async |cluster| {
        until_archived(cluster).await?;
        let stream = PutStream::start(&cluster.http, &cluster.addresses(), "archive");
        for fault in 0..faults {
            tokio::time::sleep(INTERVAL.mul_f64(rand::random())).await;
            let leader = cluster.until_leader().await?;
            if fault % 2 == 0 {
                cluster.kill(leader).await?;
                stream.acknowledged_after(Instant::now()).await?;
                cluster.start_node(leader)?;
            } else {
                cluster.nodes[leader].process()?.signal(Signal::STOP)?;
                cluster.until_leader().await?;
                tokio::time::sleep(2 * INTERVAL).await;
                cluster.nodes[leader].process()?.signal(Signal::CONT)?;
            }
            cluster.until_ready().await?;
        }
        let mut ledger = PutLedger::default();
        stream.end(&mut ledger).await?;
        set_flaky(false);
        until_archived(cluster).await?;

        let (begun, mut last) = (Instant::now(), Vec::new());
        let duration = INTERVAL.mul_f64(4.0 + rand::random::<f64>());
        while begun.elapsed() < duration {
            let key = format!("last/{}", last.len());
            cluster.http.write(cluster.nodes[0].address(), &v1::put(&key, String::new())).await?;
            ledger.add_unknown(key.clone(), String::new());
            last.push((key, Instant::now()));
        }
        let destroyed = Instant::now();
        try_join_all(cluster.nodes.iter_mut().map(|node| node.end(Signal::KILL))).await?;
        (0..NODES).try_for_each(|node| cluster.wipe(node))?;
        set_flaky(true);
        s3.restore(0, &cluster.nodes[0])?;
        cluster.start_all()?;
        cluster.until_ready().await?;
        cluster.until_complete(&ledger).await?;
        let keys = cluster.http.dump(cluster.nodes[0].address()).await?;
        let first_lost = last.iter().find(|(key, _)| !keys.contains_key(key));
        let span = first_lost.map_or(Duration::ZERO, |(_, at)| destroyed - *at);
        ensure!(span <= INTERVAL + UPLOAD_MAX, "the writes of {span:?} are lost");
        let puts = ledger.acknowledged().len();
        let failed = s3.proxy.faults.injected.load(Relaxed);
        Ok(format!(
            "no gap after {faults} kills and pauses and {failed} failed requests, {puts} puts restored; with all nodes, the last \
             {span:.0?} were lost at an interval of {INTERVAL:?}"
        ))
    })
    .await
}

/// Compares the latency of puts before and while the S3 server is stopped.
pub async fn hanging_bucket(run: &TestRun) -> Check<String> {
    let s3 = S3::start(run).await?;
    run.on(s3.setup(0, &["--log-retention-bytes=0"]), async |cluster| {
        until_archived(cluster).await?;
        let mut before = steady_puts(cluster, run.time().min(Duration::from_mins(1))).await?;
        s3.process.signal(Signal::STOP)?;
        let mut during = steady_puts(cluster, run.time()).await?;
        let lag = cluster.status(0).await?["archive"]["lag_ms"].as_f64().unwrap_or_default() / 1e3;
        ensure!(lag > 0.9 * run.time().as_secs_f64(), "the lag is only {lag} s");
        s3.process.signal(Signal::CONT)?;
        until_archived(cluster).await?;
        let figures = format!("before: {}; while it hangs: {}", before.summary(), during.summary());
        ensure!(during.at(0.5) < 2.0 * before.at(0.5) && during.at(1.0) < 2_000.0, "{figures}");
        Ok(format!("{figures}; no gap after a lag of {lag:.0} s"))
    })
    .await
}

async fn steady_puts(cluster: &Cluster, duration: Duration) -> Check<Latencies> {
    let latencies = Arc::new(Mutex::new(Latencies::default()));
    let (http, node, shared) =
        (cluster.http.clone(), cluster.nodes[0].address(), latencies.clone());
    let load = SteadyLoad::start(PUTS_PER_SECOND, move |number, due| {
        let (http, latencies) = (http.clone(), shared.clone());
        async move {
            http.write(node, &v1::put(&format!("k{}", number % 1_000), "v".repeat(256))).await?;
            latencies.lock().map_err(|_| "a writer panicked")?.record(due.elapsed());
            Ok(())
        }
    });
    tokio::time::sleep(duration).await;
    load.end().await?;
    Ok(latencies.lock().map_err(|_| "a writer panicked")?.clone())
}

/// Saturates clusters with and without an archive in turns, and restores each archive.
pub async fn cost(run: &TestRun) -> Check<String> {
    let (s3, duration, mut lines) = (S3::start(run).await?, run.time() / ROUNDS, Vec::new());
    for round in 0..ROUNDS {
        let (puts, memory) =
            run.on(Setup::default(), async |it| saturate(it, duration).await).await?;
        let archiving = run.on(s3.setup(round, &[]), async |cluster| {
            until_archived(cluster).await?;
            let figures = saturate(cluster, duration).await?;
            until_archived(cluster).await.map(|()| figures)
        });
        let ((with_puts, with_memory), (_root, nodes)) = (archiving.await?, run.nodes(1)?);
        let begun = Instant::now();
        s3.restore(round, &nodes[0])?;
        let speed = duration.div_duration_f64(begun.elapsed());
        lines.push(format!(
            "{:.2} of {puts:.0} puts/s, {:+.0} MiB at the leader's peak, restored {speed:.1} times as fast",
            with_puts / puts,
            with_memory - memory
        ));
    }
    Ok(lines.join("; "))
}

/// Puts 256 random bytes under random keys. Returns the puts a second, and the peak memory of the leader in MiB.
async fn saturate(cluster: &Cluster, duration: Duration) -> Check<(f64, f64)> {
    let leader = &cluster.nodes[cluster.until_leader().await?];
    let store =
        Store::connect([leader.address().to_string()]).await.map_err(|it| it.to_string())?;
    let begun = Instant::now();
    let write = async |_| {
        let mut puts = 0.0;
        while begun.elapsed() < duration {
            let key = format!("key/{:06}", rand::random_range(0..KEYS));
            store.put(key, rand::random::<[u8; 256]>().to_vec()).await?;
            puts += 1.0;
        }
        Ok::<f64, axon_core::Error>(puts)
    };
    let pid = leader.pid().ok_or("the leader has exited")?;
    let (peak, puts) = crate::pages::peak_during(pid, try_join_all((0..TASKS).map(write))).await?;
    let puts: f64 = puts.map_err(|error| error.to_string())?.iter().sum();
    Ok((puts / begun.elapsed().as_secs_f64(), peak))
}
