//! Latency of puts at a steady rate, with and without a disturbance.
//!
//! Three replicas run in this process: the leader, a follower that also serves clients, and the follower that
//! is disturbed. For each disturbance, quiet and disturbed periods alternate. Only puts during the
//! disturbance count ([`RunningLoad::measure`]). Otherwise no checkpoint, compaction or purge
//! happens by itself.

mod disturbance;
mod slow;

use crate::drive::RunningLoad;
use crate::report::OutputArgs;
use crate::work::{BenchOp, RequestSettings, name};
use crate::{Check, seconds};
use disturbance::{Disturbance, DisturbedCluster};
use std::time::{Duration, Instant};

const CLIENTS: usize = 64;

/// A short disturbance is repeated until it has lasted long enough, at most so many times that long.
const REPEATED_MAX: u32 = 4;

#[derive(Debug, Clone, clap::Args)]
pub struct TailArgs {
    /// The disturbances to measure
    #[arg(long, value_enum, value_delimiter = ',',
          default_values = ["checkpoint", "defaults", "compaction", "snapshot", "restart", "slow-disk"])]
    only: Vec<Disturbance>,
    /// Puts a second of all clients together
    #[arg(long, default_value_t = 1_000.0)]
    rate: f64,
    /// Seconds of each period
    #[arg(long, default_value = "5", value_parser = seconds)]
    seconds: Duration,
    /// How often quiet and disturbed periods alternate; figures are medians
    #[arg(long, default_value_t = 3)]
    rounds: u32,
    /// Keys with values of 256 bytes that exist before
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1_000..))]
    keys: u64,
    #[command(flatten)]
    output: OutputArgs,
}

pub async fn run(args: &TailArgs) -> Check {
    let length = args.seconds;
    let measure = args.output.report(true, async |directory, results| {
        let work = RequestSettings::new(args.keys, 256, 0);
        let mut cluster = DisturbedCluster::start(directory, &work).await;
        for disturbance in &args.only {
            for _ in 0..args.rounds {
                let start = |cluster: &DisturbedCluster| {
                    RunningLoad::start(
                        cluster.clients(CLIENTS),
                        &work,
                        BenchOp::Put,
                        Some(args.rate),
                    )
                };
                cluster.prepare().await?;
                let load = start(&cluster);
                let (lasted, ()) = load.measure(tokio::time::sleep(length)).await;
                let quiet = load.end().await?.figures(lasted);

                if *disturbance == Disturbance::Defaults {
                    cluster.set_automatic_checkpoints(true).await?;
                }
                let load = start(&cluster);
                let (begun, mut lasted) = (Instant::now(), Duration::ZERO);
                while lasted < length && begun.elapsed() < length * REPEATED_MAX {
                    lasted += cluster.disturb(*disturbance, length, &load).await?;
                }
                let disturbed = load.end().await?.figures(lasted);
                if *disturbance == Disturbance::Defaults {
                    cluster.set_automatic_checkpoints(false).await?;
                }
                results.add("meanwhile", &name(disturbance), "disturbed", disturbed);
                results.add("meanwhile", &name(disturbance), "quiet", quiet);
            }
        }
        cluster.stop().await;
        Ok(())
    });
    measure.await
}
