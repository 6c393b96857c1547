//! `axon`: the command line of a cluster, on the client of `axon-core`.
//!
//! Each module uses only those above it:
//!
//! | module | |
//! |---|---|
//! | `failure` | errors with their next step and exit code |
//! | `values` | keys, times and durations as arguments, and as text |
//! | `interrupt` | signals, and the report of what a command has changed so far |
//! | `terminal` | output, tables, progress bars and prompts |
//! | `context` | the file of named clusters |
//! | `connection` | which cluster is meant, and requests to it |
//! | `commands` | the tree of commands; a file for each group has their arguments, help and code |
//! | `help` | adds the examples of `examples.txt`, the groups of commands and the aliases |

mod commands;
mod connection;
mod context;
mod failure;
mod help;
mod interrupt;
mod retry_key;
mod terminal;
mod values;

use clap::FromArgMatches;
use commands::Cli;
use failure::{FailureCode, Result};
use std::process::ExitCode;

fn main() -> ExitCode {
    let matches = help::parse_or_exit();
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());

    // The output is flushed after a failure as well.
    let result = run(cli);
    let flushed = terminal::flush();
    match result.and(flushed) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => interrupt::report(&failure).into(),
    }
}

fn run(cli: Cli) -> Result {
    // Commands block this thread with their input and output, so the client and the signal handler
    // need a worker.
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;

    let result = runtime.block_on(async {
        let interrupted = interrupt::listen()?;
        tokio::select! {
            result = Box::pin(cli.run(help::parser)) => result,
            () = interrupted => Err(FailureCode::Interrupted.because("interrupted")),
        }
    });

    // Do not wait for blocking threads: a DNS lookup may hang.
    runtime.shutdown_background();
    result
}
