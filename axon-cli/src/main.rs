//! `axon`: the command line of a cluster, on the client of `axon-core`.
//!
//! Each module uses only those above it:
//!
//! | module | |
//! |---|---|
//! | `values` | keys, times and durations as arguments, and as text |
//! | `failure` | errors with their next step and exit code |
//! | `interrupt` | signals, and the report of what a command has changed so far |
//! | `terminal` | output, tables, progress bars and prompts |
//! | `context` | the file of named clusters |
//! | `connection` | which cluster is meant, and requests to it |
//! | `commands` | the tree of commands; a file for each group has their arguments, help and code |
//! | `help` | adds the examples of `examples.txt` to the help |

mod commands;
mod connection;
mod context;
mod failure;
mod help;
mod interrupt;
mod terminal;
mod values;

use clap::FromArgMatches;
use commands::Cli;
use failure::{Exit, Result};
use std::process::ExitCode;

fn main() -> ExitCode {
    let cli =
        Cli::from_arg_matches(&help::parser().get_matches()).unwrap_or_else(|error| error.exit());
    let result = run(cli);
    let Err(failure) = result.and(terminal::flush()) else { return ExitCode::SUCCESS };
    interrupt::report(&failure).into()
}

fn run(cli: Cli) -> Result {
    // Commands block this thread with their input and output. The client and the signals need another one.
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let result = runtime.block_on(async {
        let interrupted = interrupt::listen()?;
        tokio::select! {
            result = Box::pin(cli.run(help::parser)) => result,
            () = interrupted => Err(Exit::Interrupted.because("interrupted")),
        }
    });
    // A DNS lookup may hang.
    runtime.shutdown_background();
    result
}
