//! `load lists`: many clients list a large range on the leader at once, while another one writes.

use crate::Check;
use crate::client::Client;
use crate::etcd::Etcd;
use crate::report::{Figures, Output};
use crate::system::System;
use crate::work::PREFIX;
use axon_testkit::harness::WAIT_MAX;
use axon_testkit::try_until;
use bytes::Bytes;
use clap::ValueEnum;
use futures_util::future::join_all;
use futures_util::{TryStreamExt, stream};
use std::time::{Duration, Instant};
use tokio::time::{interval, sleep};

const VALUE_BYTES: usize = 100_000;
const WRITERS: usize = 4;
/// The time for checkpoints after the keys were written.
const SETTLING: Duration = Duration::from_secs(10);
/// How often a put is sent, and memory is measured.
const INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug, clap::Args)]
pub struct Args {
    /// What to measure. etcd needs several times the size of all lists in memory
    #[arg(long, value_enum, value_delimiter = ',', default_value = "axon,etcd")]
    targets: Vec<Target>,
    /// Clients that list at once
    #[arg(long, default_value_t = 16)]
    clients: usize,
    /// The size of the range
    #[arg(long, default_value_t = 500)]
    megabytes: usize,
    #[command(flatten)]
    output: Output,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Target {
    Axon,
    Etcd,
}

pub async fn run(args: &Args) -> Check {
    args.output
        .report(false, async |directory, results| {
            for target in &args.targets {
                let (name, system) = match target {
                    Target::Axon => {
                        ("axon", System::axon(None, directory, &[]).await?.over_grpc(None))
                    }
                    Target::Etcd => ("etcd", System::etcd(directory, &[], None).await?),
                };
                results.add("lists", &args.clients, name, measure(&system, args).await?);
            }
            Ok(())
        })
        .await
}

async fn measure(system: &System, args: &Args) -> Check<Figures> {
    let leader = try_until("there is a leader", WAIT_MAX, async || system.leader().await).await?;
    let connect = || match system.clients(1, leader).pop() {
        Some(Client::Etcd(client)) => client,
        _ => unreachable!("both are reached over gRPC"),
    };
    let (writer, value) = (connect(), Bytes::from(vec![b'v'; VALUE_BYTES]));
    let keys = stream::iter((0..args.megabytes * 1_000_000 / VALUE_BYTES).map(Ok));
    keys.try_for_each_concurrent(WRITERS, |key| {
        writer.put(format!("{PREFIX}{key}"), value.clone(), 0)
    })
    .await?;
    sleep(SETTLING).await;

    let memory = || system.node_memory_mib(leader).unwrap_or(f64::NAN);
    let (before, begun) = (memory(), Instant::now());
    let (mut most, mut puts) = (before, Vec::new());
    // Tasks of their own, so that they do not delay the puts in this one.
    let lists = (0..args.clients).map(|_| tokio::spawn(connect().skim()));
    let lists = tokio::select! {
        lists = join_all(lists) => lists,
        () = put_steadily(&writer, &mut puts) => unreachable!("it never ends"),
        () = async { loop { most = most.max(memory()); sleep(INTERVAL).await; } } => unreachable!("it never ends"),
    };
    let is_complete = |list: &&Result<Check<usize>, _>| matches!(list, Ok(Ok(bytes)) if *bytes > args.megabytes * 1_000_000);
    let times = puts.iter().map(|(sent, ended)| ended.unwrap_or_else(Instant::now) - *sent);
    let mut times: Vec<_> = times.collect();
    times.sort();
    let percentile = |share: usize| times[(times.len() - 1) * share / 100].as_secs_f64() * 1e3;
    let figures = [
        ("complete lists", lists.iter().filter(is_complete).count() as f64),
        ("seconds", begun.elapsed().as_secs_f64()),
        ("growth MiB", most - before),
        ("put p50 ms", percentile(50)),
        ("put p99 ms", percentile(99)),
    ];
    Ok(figures.map(|(name, value)| (name.into(), value)).into())
}

/// Records when each put was due, and when it was acknowledged. One that is late delays those after it, and that counts.
async fn put_steadily(writer: &Etcd, puts: &mut Vec<(Instant, Option<Instant>)>) {
    let mut ticks = interval(INTERVAL);
    loop {
        let (due, at) = (ticks.tick().await.into_std(), puts.len());
        puts.push((due, None));
        if writer.put("other".into(), Bytes::from_static(&[b'v'; 256]), 0).await.is_ok() {
            puts[at].1 = Some(Instant::now());
        }
    }
}
