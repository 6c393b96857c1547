//! The `axon-launcher` program: its log, its runtime and its exit codes.

use crate::args::Args;
use axon_core::serve::{Names, renamed};
use axon_server::cli::args::LogFormat;
use axon_server::cli::input::without_values;
use axon_server::cli::logging;
use clap::{CommandFactory, FromArgMatches};
use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

/// Runs the launcher with `arguments`, which lack the name of the program. Unless they name another
/// one, its nodes are processes of `server`, or else of `axon-server`.
#[must_use]
pub fn main(arguments: Vec<OsString>, server: Option<PathBuf>) -> ExitCode {
    let name = Names::current().launcher;
    let mut args = parse(arguments).unwrap_or_else(|error| without_values(error).exit());
    args.server_bin = args.server_bin.or(server);

    if let Err(error) = logging::start(&args.log, LogFormat::Text) {
        logging::print(&format!("{name}: {error}"));
        return ExitCode::from(2);
    }

    axon_server::net::raise_open_files_limit();
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let outcome = match runtime {
        Ok(runtime) => runtime.block_on(crate::run(args)),
        Err(error) => Err(format!("cannot start the runtime: {error}").into()),
    };

    logging::flush();
    outcome.unwrap_or_else(|error| {
        logging::print(&format!("{name}: {}", renamed(error.to_string())));
        ExitCode::FAILURE
    })
}

fn parse(arguments: Vec<OsString>) -> Result<Args, clap::Error> {
    let names = Names::current();
    let parser = Args::command().no_binary_name(true).bin_name(names.launcher);

    let examples = parser.get_after_long_help().map(ToString::to_string).unwrap_or_default();
    let parser = parser.after_long_help(names.in_help(&examples));
    Args::from_arg_matches(&parser.try_get_matches_from(arguments)?)
}
