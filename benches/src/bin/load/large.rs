//! `load large`: compares one Axon node that has a very large store with one that has a small one.

use crate::drive::{RunningLoad, fill_in_batches, settle};
use crate::etcd::page;
use crate::report::{Figures, OutputArgs};
use crate::system::System;
use crate::work::{BenchOp, RequestSettings, check_count, name};
use crate::{Check, seconds};
use axon_testkit::harness::node::Node;
use axon_testkit::harness::{binary, command};
use axon_testkit::{ensure, ports, try_until};
use std::ffi::OsString;
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

const SMALL_KEYS: u64 = 50_000;
const CLIENTS: usize = 256;
const CONNECTIONS: usize = 4;
const PAGE_KEYS: u64 = 500;
const LATER_PAGES: u32 = 90;
const SCRUB_PUTS_PER_SECOND: f64 = 1_000.0;
/// How often the connections of the second join break.
const BREAK_INTERVAL: Duration = Duration::from_secs(10);
const STEP_MAX: Duration = Duration::from_mins(30);

#[derive(Debug, clap::Args)]
pub struct LargeArgs {
    /// Number of keys of the large store. The disk needs room for it twice
    #[arg(long, default_value_t = 20_000_000)]
    keys: u64,
    /// The size of each value
    #[arg(long, default_value_t = 100)]
    value_bytes: usize,
    /// Seconds of puts, and of gets
    #[arg(long, default_value = "60", value_parser = seconds)]
    seconds: Duration,
    /// A command that runs each node, such as `systemd-run,--user,--scope,-pMemoryMax=1G`
    #[arg(long, value_delimiter = ',')]
    wrapper: Vec<OsString>,
    #[command(flatten)]
    output: OutputArgs,
}

pub async fn run(args: &LargeArgs) -> Check {
    let report = args.output.report(true, async |parent, results| {
        for (size, keys) in [("large", args.keys), ("small", SMALL_KEYS)] {
            let directory = tempfile::tempdir_in(parent).map_err(|error| error.to_string())?;
            let work = RequestSettings::new(keys, args.value_bytes, 0);
            let mut store = FilledNode::start(args, directory.path(), work).await?;

            for op in [BenchOp::Put, BenchOp::Get] {
                results.add("requests", &name(&op), size, store.throughput(op).await?);
            }
            results.add("list", &"500 keys", size, store.pages().await?);

            if keys > SMALL_KEYS {
                results.add("copies", &keys, size, store.copies().await?);
                results.add("scrub", &keys, size, store.scrub().await?);
            }
        }
        Ok(())
    });
    Box::pin(report).await
}

/// Describes a node with its data under `root`.
fn describe(args: &LargeArgs, root: &Path, name: &str) -> Check<Node> {
    let mut node = Node::new(&binary(None, "axon-server")?, root, name, ports::find(1)?);
    node.prefix.clone_from(&args.wrapper);
    Ok(node)
}

/// Waits until `node` serves linearizable reads.
async fn until_serving(node: &Node) -> Check<System> {
    let system = System::one_node(node.address(), node.process()?).over_grpc(Some(CONNECTIONS));
    let read = async || system.connect(0).revision().await.map(Some);
    try_until("the node serves a read", STEP_MAX, read).await?;
    Ok(system)
}

/// A cluster of one node that has all keys of `work`.
struct FilledNode<'a> {
    args: &'a LargeArgs,
    root: &'a Path,
    work: RequestSettings,
    node: Node,
    system: System,
}

impl<'a> FilledNode<'a> {
    async fn start(args: &'a LargeArgs, root: &'a Path, work: RequestSettings) -> Check<Self> {
        let mut node = describe(args, root, "node1")?;
        node.init().await?;
        node.start(&[])?;
        let system = until_serving(&node).await?;

        let begun = Instant::now();
        fill_in_batches(&system.connect(0), &work).await?;
        settle(&system, STEP_MAX).await?;
        println!("stored {} keys in {:.1?}", work.keys, begun.elapsed());
        Ok(Self { args, root, work, node, system })
    }

    /// Measures requests of random keys, including the checkpoints that they cause.
    async fn throughput(&mut self, op: BenchOp) -> Check<Figures> {
        self.work.seed += 1;
        let load = RunningLoad::start(self.system.clients(CLIENTS, 0), &self.work, op, None);
        let (elapsed, ()) = load.measure(sleep(self.args.seconds)).await;
        let tally = load.end().await?;

        let mut figures = tally.summary(elapsed + settle(&self.system, STEP_MAX).await?);
        figures.push(("peak MiB".into(), self.system.peak_memory_mib()?));
        Ok(figures)
    }

    /// Lists the first keys in pages, as Kubernetes does.
    async fn pages(&self) -> Check<Figures> {
        let client = self.system.connect(0);
        let mut request = page(0, PAGE_KEYS);
        request.revision = client.revision().await?;

        let mut times = Vec::new();
        for number in 0..=u64::from(LATER_PAGES) {
            let begun = Instant::now();
            let found = client.range(request.clone()).await?;
            times.push(begun.elapsed());

            check_count(found.count.cast_unsigned() as usize, self.work.keys - number * PAGE_KEYS)?;
            let last = found.kvs.last().ok_or("an empty page")?;
            request.key = [&last.key[..], b"\0"].concat().into();
        }

        let later = times[1..].iter().sum::<Duration>() / LATER_PAGES;
        Ok(vec![
            ("first page ms".into(), times[0].as_secs_f64() * 1e3),
            ("later pages ms".into(), later.as_secs_f64() * 1e3),
        ])
    }

    /// Measures a backup, a join, and a join whose connections keep breaking.
    async fn copies(&self) -> Check<Figures> {
        let file = self.root.join("backup").to_string_lossy().into_owned();
        let url = format!("http://{}/v1/backup", self.node.address());
        let begun = Instant::now();
        command("curl", &["--silent", "--show-error", "--fail", "--output", &file, &url])?;
        command("sync", &[&file])?;
        let backup = begun.elapsed();
        std::fs::remove_file(file).map_err(|error| error.to_string())?;

        let join = self.join(describe(self.args, self.root, "node2")?, || {}).await?;

        let mut joiner = describe(self.args, self.root, "node3")?;
        let relay = joiner.relay()?;
        let broken_join = self.join(joiner, || relay.break_connections()).await?;

        let times = [("backup s", backup), ("join s", join), ("join with breaks s", broken_join)];
        Ok(times.map(|(name, time)| (name.to_owned(), time.as_secs_f64())).into())
    }

    /// Returns how long `joiner` takes until it serves reads. Calls `disturb` at intervals.
    async fn join(&self, mut joiner: Node, disturb: impl Fn()) -> Check<Duration> {
        let begun = Instant::now();
        joiner.args.push("--learner".into());
        joiner.start(&[self.node.peer_address()])?;

        while timeout(BREAK_INTERVAL, until_serving(&joiner)).await.is_err() {
            joiner.process()?.check_running()?;
            ensure!(begun.elapsed() < STEP_MAX, "{} has not joined", joiner.name);
            disturb();
        }
        let elapsed = begun.elapsed();

        joiner.kill();
        std::fs::remove_dir_all(&joiner.directory).map_err(|error| error.to_string())?;
        Ok(elapsed)
    }

    /// Measures how much the state's files grow during a scrub under load. A restart causes one.
    async fn scrub(&mut self) -> Check<Figures> {
        self.node.kill();
        self.node.args.push("--scrub-bytes-per-second=1GiB".into());
        self.node.start(&[])?;
        let system = until_serving(&self.node).await?;

        self.work.seed += 1;
        let clients = system.clients(CLIENTS, 0);
        let load =
            RunningLoad::start(clients, &self.work, BenchOp::Put, Some(SCRUB_PUTS_PER_SECOND));
        let bytes_before = system.metric_sum("axon_state_disk_bytes").await?;

        let scrubbing = load.measure(timeout(STEP_MAX, async {
            while system.metric_sum("axon_scrubs_total").await? < 1.0 {
                sleep(Duration::from_secs(1)).await;
            }
            system.metric_sum("axon_state_disk_bytes").await
        }));
        let (elapsed, bytes) = scrubbing.await;
        let bytes = bytes.map_err(|_| "the scrub has not ended")??;

        let mut figures = load.end().await?.summary(elapsed);
        figures.push(("s".into(), elapsed.as_secs_f64()));
        figures.push(("state MB".into(), bytes_before / 1e6));
        figures.push(("growth %".into(), 100.0 * (bytes / bytes_before - 1.0)));
        Ok(figures)
    }
}
