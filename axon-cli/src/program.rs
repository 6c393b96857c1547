//! The programs that have the commands: `axon`, and those of services.
//!
//! The commands of a node and of the launcher have parsers of their own, which get the whole command
//! line if it begins with one of them.

use crate::commands::Cli;
use crate::failure::{FailureCode, Result};
use crate::help::{self, OtherCommand};
use crate::{interrupt, terminal};
use axon_core::serve::Names;
use axon_server::Program;
use clap::FromArgMatches;
use std::ffi::OsString;
use std::marker::PhantomData;
use std::process::ExitCode;

/// The commands of `axon-server` that start no node.
const SETUP: [OtherCommand; 6] = [
    ("create-cluster", "Create the cluster of nodes that were started with a list of members"),
    ("init", "Create a cluster in an empty directory"),
    ("invite", "Print a single-use invitation for a new node"),
    ("ca", "Print the cluster's CA certificate, which HTTPS clients must trust"),
    ("restore", "Create a new cluster from an archive or a backup"),
    ("recover", "Create a new cluster from a surviving replica after permanent quorum loss"),
];
const RUN: OtherCommand = ("run", "Run a node");
const LAUNCH: OtherCommand = ("launch", "Run a cluster with its dashboard on this machine");

/// The commands of `axon`, and those of `axon-server` besides `run`, as a subcommand of your program.
///
/// ```no_run
/// # struct Shop;
/// # impl axon_server::Program for Shop {
/// #     const COMMAND: &str = "shop meta";
/// #     const RUN: &str = "shop serve";
/// #     const FLAG_PREFIX: &str = "meta-";
/// #     const VARIABLE_PREFIX: &str = "SHOP_META_";
/// # }
/// use clap::Parser;
///
/// #[derive(Parser)]
/// enum Command {
///     /// Operate the store of the shop's metadata
///     Meta(axon_cli::Commands<Shop>),
/// }
///
/// fn main() -> std::process::ExitCode {
///     match Command::parse() {
///         Command::Meta(commands) => commands.run(),
///     }
/// }
/// ```
#[derive(clap::Args)]
#[command(about = None, long_about = None, disable_help_flag = true)]
pub struct Commands<P: Program> {
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "COMMAND")]
    arguments: Vec<OsString>,
    #[arg(skip)]
    program: PhantomData<fn() -> P>,
}

/// Shows no arguments, because they may be secret values.
impl<P: Program> std::fmt::Debug for Commands<P> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Commands").finish_non_exhaustive()
    }
}

impl<P: Program> Commands<P> {
    /// Runs the command, and returns the exit code of the process.
    ///
    /// It blocks, and takes the process over: its terminal, its signals and its umask. So call it from
    /// `main`, and exit afterwards. `main` may be async.
    ///
    /// # Panics
    /// If the command panics.
    #[must_use]
    pub fn run(self) -> ExitCode {
        const STACK_BYTES: usize = 8 << 20;

        axon_server::cli::names_of::<P>().adopt();
        let arguments = self.arguments;
        let run = move || match find(&SETUP, &arguments) {
            Some(arguments) => axon_server::cli::main(arguments),
            None => run_client(arguments, &SETUP),
        };

        // A command starts a runtime, which is impossible on a thread that already has one.
        let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn(run);
        match thread {
            Ok(thread) => thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
            Err(error) => interrupt::report(&error.into()).into(),
        }
    }
}

/// Runs `axon` with `arguments`, which lack the name of the program.
#[must_use]
pub fn main(arguments: Vec<OsString>) -> ExitCode {
    if !cfg!(feature = "node") {
        return run_client(arguments, &[]);
    }
    Names { server: "axon", run: "axon run", launcher: "axon launch", ..Names::AXON }.adopt();

    #[cfg(feature = "launcher")]
    if let Some(arguments) = find(&[LAUNCH], &arguments) {
        return axon_launcher::main(arguments[1..].to_vec(), std::env::current_exe().ok());
    }

    let of_node = [&[RUN], &SETUP[..]].concat();
    if let Some(arguments) = find(&of_node, &arguments) {
        return axon_server::cli::main(arguments);
    }

    let launch = cfg!(feature = "launcher").then_some(LAUNCH);
    run_client(arguments, &launch.into_iter().chain(of_node).collect::<Vec<_>>())
}

/// Returns the command line for the parser of `commands`, if `arguments` are one of them, or ask for
/// its help.
fn find(commands: &[OtherCommand], arguments: &[OsString]) -> Option<Vec<OsString>> {
    let is_listed = |word: &OsString| commands.iter().any(|(name, _)| word == name);
    match arguments {
        [command, ..] if is_listed(command) => Some(arguments.to_vec()),
        [help, command @ ..] if help == "help" && command.first().is_some_and(is_listed) => {
            Some([command, &["--help".into()]].concat())
        }
        _ => None,
    }
}

/// Runs a command that calls a cluster. The help lists the `others` as well.
fn run_client(arguments: Vec<OsString>, others: &[OtherCommand]) -> ExitCode {
    let matches = help::parse_or_exit(arguments, others);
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
            result = Box::pin(cli.run(|| help::parser(&[]))) => result,
            () = interrupted => Err(FailureCode::Interrupted.because("interrupted")),
        }
    });

    // Do not wait for blocking threads: a DNS lookup may hang.
    runtime.shutdown_background();
    result
}
