//! `axon-launcher`: see `--help`, and the library of the same name.

use axon_launcher::Args;
use axon_server::cli::args::LogFormat;
use axon_server::cli::input::without_values;
use axon_server::cli::logging;
use clap::Parser;
use std::process::ExitCode;

fn main() -> ExitCode {
    let args = Args::try_parse().unwrap_or_else(|error| without_values(error).exit());
    if let Err(error) = logging::start(&args.log, LogFormat::Text) {
        logging::print(&format!("axon-launcher: {error}"));
        return ExitCode::from(2);
    }

    axon_server::net::raise_open_files_limit();
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let outcome = match runtime {
        Ok(runtime) => runtime.block_on(axon_launcher::run(args)),
        Err(error) => Err(format!("cannot start the runtime: {error}").into()),
    };

    logging::flush();
    outcome.unwrap_or_else(|error| {
        logging::print(&format!("axon-launcher: {error}"));
        ExitCode::FAILURE
    })
}
