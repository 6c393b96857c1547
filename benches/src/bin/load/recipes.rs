//! `load recipes`: what programs do with etcd's own Go client, which `benches/etcd/recipes` drives.
//!
//! Each run has a new cluster, and the targets take turns.

use crate::drive::{SETTLING, settle};
use crate::etcd_cluster::program;
use crate::report::{Figures, OutputArgs};
use crate::system::{EtcdApiTarget, System};
use crate::work::name;
use crate::{Check, seconds};
use axon_testkit::ensure;
use clap::ValueEnum;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::Command;

#[derive(Debug, clap::Args)]
pub struct RecipesArgs {
    /// The workloads to measure
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Recipe::value_variants().to_vec())]
    only: Vec<Recipe>,
    /// What to measure; the ratios are those of the first to the second
    #[arg(long, value_enum, value_delimiter = ',', default_value = "axon,etcd")]
    targets: Vec<EtcdApiTarget>,
    /// Seconds of each run
    #[arg(long, default_value = "5", value_parser = seconds)]
    seconds: Duration,
    /// How often the targets alternate; figures are medians
    #[arg(long, default_value_t = 3)]
    pairs: usize,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Recipe {
    /// Two callers list 50,000 keys without their values of 480 bytes
    KeysOnly,
    /// Two callers list 10,000 values of 2,000 bytes
    LargeList,
    /// Two callers list 3,000 keys in pages of 500, at an old revision; each was overwritten since
    OldPages,
    /// The same, with each key overwritten three times since
    OlderPages,
    /// 16 callers put keys, beside 3,000 watchers of ranges that are not prefixes
    RangeWatchers,
    /// 900 callers each put a key if it is unchanged
    Updates,
    /// 300 callers look up five keys by their prefix
    Lookups,
    /// Four callers read five keys in a transaction
    ReadTxn,
    /// 300 callers each take and release a lock of their own
    Locks,
    /// 64 callers swap two values in a software transaction
    Stm,
}

pub async fn run(args: &RecipesArgs) -> Check {
    let report = args.output.report(true, async |directory, results| {
        for recipe in &args.only {
            for target in args.targets.iter().cycle().take(args.pairs * args.targets.len()) {
                let system = target.start(directory).await?;
                let figures = measure(&system, *recipe, args.seconds)
                    .await
                    .map_err(|error| format!("{} {}: {error}", name(recipe), name(target)))?;

                results.add("recipe", &name(recipe), &name(target), figures);
            }
        }
        Ok(())
    });
    report.await
}

async fn measure(system: &System, recipe: Recipe, time: Duration) -> Check<Figures> {
    let failed = |error: std::io::Error| error.to_string();
    let endpoints: Vec<_> = system.addresses().iter().map(ToString::to_string).collect();

    let mut command = Command::new(program("recipes")?);
    command.args(["-workload", &name(&recipe), "-endpoints", &endpoints.join(",")]);
    command.arg(format!("-duration={}ms", time.as_millis()));
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
    let mut child = command.spawn().map_err(failed)?;
    let mut input = child.stdin.take().expect("it is piped");
    let mut lines = BufReader::new(child.stdout.take().expect("it is piped")).lines();

    let is_ready = lines.next_line().await.map_err(failed)?.is_some();
    ensure!(is_ready, "the keys could not be stored");
    settle(system, SETTLING).await?;
    system.reset_peak_memory()?;

    let [cpu_us_before, _] = system.cpu_us()?;
    input.write_all(b"\n").await.map_err(failed)?;
    let result = lines.next_line().await.map_err(failed)?.ok_or("an operation has failed")?;
    let [cpu_us_after, _] = system.cpu_us()?;

    let numbers: Vec<f64> = result.split(' ').filter_map(|number| number.parse().ok()).collect();
    let [operations, seconds] = numbers[..] else { return Err(format!("unexpected: {result}")) };
    Ok(vec![
        ("op/s".into(), operations / seconds),
        ("CPU us/op".into(), (cpu_us_after - cpu_us_before) / operations),
        ("peak MiB".into(), system.peak_memory_mib()?),
    ])
}
