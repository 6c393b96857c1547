//! A load generator that compares Axon with etcd; `docs/performance.md` describes its use.
//!
//! `load` alone compares both under several [`workloads`]. `load clients` compares kinds and
//! numbers of clients ([`compare`]), `load requests` expensive reads, `load recipes` the uses of
//! etcd's Go client, `load resume` lagging watches, `load lists` large lists, and `load size` large
//! stores. `load scale` measures Axon with more keys, clients or replicas, and `load large` with
//! more data than memory; `load tail` measures puts during checkpoints, snapshots and restarts.
//! They share the loop of requests ([`drive`]) and the tables ([`report`]).

mod bare;
mod bare_grpc;
mod client;
mod compare;
mod drive;
mod etcd;
mod etcd_cluster;
mod failover;
mod grpc;
mod http;
mod large;
mod lists;
mod plot;
mod recipes;
mod report;
mod requests;
mod resume;
mod revisions;
mod scale;
mod size;
mod system;
mod tail;
mod watch;
mod work;
mod workloads;

use clap::{Parser, Subcommand};
use std::process::ExitCode;
use std::time::Duration;

pub use axon_testkit::harness::Check;

/// Compares Axon and etcd under the same load.
#[derive(Debug, Parser)]
#[command(args_conflicts_with_subcommands = true)]
struct Program {
    #[command(subcommand)]
    command: Option<BenchCommand>,
    #[command(flatten)]
    args: workloads::WorkloadsArgs,
}

#[derive(Debug, Subcommand)]
enum BenchCommand {
    /// Compare HTTP, gRPC, the Rust client, embedded replicas and etcd, by the number of clients
    Clients(Box<compare::CompareArgs>),
    /// Measure Axon with more keys, larger values, more connections, watchers or replicas
    Scale(scale::ScaleArgs),
    /// Measure puts at a steady rate during checkpoints, compaction, snapshots and restarts
    Tail(tail::TailArgs),
    /// Compare the CPU time that Axon and etcd take for single expensive reads
    Requests(requests::RequestsArgs),
    /// Compare lists, locks, transactions and watchers through etcd's Go client
    Recipes(recipes::RecipesArgs),
    /// Compare how long watches of Axon and etcd take to catch up from an old revision
    Resume(resume::ResumeArgs),
    /// Measure one Axon node with a very large store: requests, lists, backup, join and scrub
    Large(large::LargeArgs),
    /// Compare Axon and etcd while many clients list a large range
    Lists(lists::ListsArgs),
    /// Compare Axon and etcd with a large store: latency, memory, restart, join, backup and restore
    Size(size::SizeArgs),
    /// Compare how long writes pause in Axon and etcd when the leader is killed or frozen
    Failover(failover::FailoverArgs),
    /// Run a replica until it is killed, for `scale`
    #[command(hide = true)]
    Worker(scale::keys::Worker),
    /// Run a server that has only HTTP/2, for `clients`
    #[command(hide = true)]
    BareServer(bare_grpc::BareServer),
}

#[tokio::main]
async fn main() -> ExitCode {
    let Program { command, args } = Program::parse();
    let ended = match &command {
        None => Box::pin(workloads::run(&args)).await,
        Some(BenchCommand::Clients(args)) => compare::run(args).await,
        Some(BenchCommand::Scale(args)) => scale::run(args).await,
        Some(BenchCommand::Tail(args)) => tail::run(args).await,
        Some(BenchCommand::Requests(args)) => requests::run(args).await,
        Some(BenchCommand::Recipes(args)) => recipes::run(args).await,
        Some(BenchCommand::BareServer(server)) => server.run().await,
        Some(BenchCommand::Resume(args)) => resume::run(args).await,
        Some(BenchCommand::Large(args)) => large::run(args).await,
        Some(BenchCommand::Lists(args)) => lists::run(args).await,
        Some(BenchCommand::Size(args)) => size::run(args).await,
        Some(BenchCommand::Failover(args)) => failover::run(args).await,
        Some(BenchCommand::Worker(worker)) => worker.run().await,
    };
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("load: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Parses a number of seconds.
fn seconds(text: &str) -> Check<Duration> {
    let seconds = text.parse::<f64>().map_err(|error| error.to_string())?;
    Duration::try_from_secs_f64(seconds).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_invalid_options() {
        for wrong in [
            ["--seconds", "NaN"],
            ["--warmup", "-1"],
            ["--keys", "0"],
            ["--put-percent", "101"],
            ["--axon-endpoints", "axon"],
        ] {
            let parsed = Program::try_parse_from(["load", "clients"].iter().chain(&wrong));
            assert!(parsed.is_err(), "{wrong:?}");
        }
        let right =
            ["load", "clients", "--clients", "1,2", "--op", "local-get,mixed", "--seconds", "0.5"];
        assert!(Program::try_parse_from(right).is_ok());
    }

    #[test]
    fn selects_rows_of_the_comparison() {
        let parses = |line: &str| Program::try_parse_from(line.split(' ')).is_ok();

        assert!(parses("load --workloads 4k,2m --op put,get --connections shared --seconds 20"));
        assert!(!parses("load --op watch"));
        assert!(!parses("load --clients 0"));
    }
}
