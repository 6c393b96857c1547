//! `load lists`: many clients list a large range on the leader at once, while another one writes.

use crate::Check;
use crate::drive::SETTLING;
use crate::etcd::EtcdClient;
use crate::report::{Figures, OutputArgs};
use crate::system::{EtcdApiTarget, System};
use crate::work::{PREFIX, name};
use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{TryStreamExt, stream};
use std::time::{Duration, Instant};
use tokio::time::{interval, sleep};

const VALUE_BYTES: usize = 100_000;
const WRITERS: usize = 4;
/// How often a put is sent, and memory is measured.
const INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug, clap::Args)]
pub struct ListsArgs {
    /// What to measure. etcd needs several times the size of all lists in memory
    #[arg(long, value_enum, value_delimiter = ',', default_value = "axon,etcd")]
    targets: Vec<EtcdApiTarget>,
    /// Clients that list at once
    #[arg(long, default_value_t = 16)]
    clients: usize,
    /// The size of the range
    #[arg(long, default_value_t = 500)]
    megabytes: usize,
    #[command(flatten)]
    output: OutputArgs,
}

pub async fn run(args: &ListsArgs) -> Check {
    args.output
        .report(false, async |directory, results| {
            for target in &args.targets {
                let system = target.start(directory).await?;
                results.add("lists", &args.clients, &name(target), measure(&system, args).await?);
            }
            Ok(())
        })
        .await
}

async fn measure(system: &System, args: &ListsArgs) -> Check<Figures> {
    let leader = system.until_leader().await?;
    let writer = system.connect(leader);

    let value = Bytes::from(vec![b'v'; VALUE_BYTES]);
    let keys = stream::iter((0..args.megabytes * 1_000_000 / VALUE_BYTES).map(Ok));
    keys.try_for_each_concurrent(WRITERS, |key| {
        writer.put(format!("{PREFIX}{key}"), value.clone(), 0)
    })
    .await?;
    sleep(SETTLING).await;

    let memory = || system.node_memory_mib(leader).unwrap_or(f64::NAN);
    let memory_before = memory();
    let mut memory_max = memory_before;
    let sample_memory = async {
        loop {
            memory_max = memory_max.max(memory());
            sleep(INTERVAL).await;
        }
    };

    // The lists have tasks of their own, so that they do not delay the puts in this one.
    let begun = Instant::now();
    let mut puts = Vec::new();
    let lists = (0..args.clients).map(|_| tokio::spawn(system.connect(leader).skim()));
    let lists = tokio::select! {
        lists = join_all(lists) => lists,
        () = put_steadily(&writer, &mut puts) => unreachable!("it never ends"),
        () = sample_memory => unreachable!("it never ends"),
    };

    let response_sizes = lists.into_iter().filter_map(|list| list.ok()?.ok());
    let complete = response_sizes.filter(|bytes| *bytes > args.megabytes * 1_000_000).count();

    let times = puts.iter().map(|(sent, ended)| ended.unwrap_or_else(Instant::now) - *sent);
    let mut times: Vec<_> = times.collect();
    times.sort();
    let percentile = |share: usize| times[(times.len() - 1) * share / 100].as_secs_f64() * 1e3;

    let figures = [
        ("complete lists", complete as f64),
        ("seconds", begun.elapsed().as_secs_f64()),
        ("growth MiB", memory_max - memory_before),
        ("put p50 ms", percentile(50)),
        ("put p99 ms", percentile(99)),
    ];
    Ok(figures.map(|(name, value)| (name.into(), value)).into())
}

/// Records when each put was due, and when it was acknowledged. One that is late delays those after it, and that counts.
async fn put_steadily(writer: &EtcdClient, puts: &mut Vec<(Instant, Option<Instant>)>) {
    let mut ticks = interval(INTERVAL);
    loop {
        let (due, at) = (ticks.tick().await.into_std(), puts.len());
        puts.push((due, None));
        if writer.put("other".into(), Bytes::from_static(&[b'v'; 256]), 0).await.is_ok() {
            puts[at].1 = Some(Instant::now());
        }
    }
}
