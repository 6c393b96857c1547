//! The `axon-server` program: its commands, with signals, exit codes and one line for each fatal
//! error.
//!
//! When a node is stopped, it transfers leadership while the requests in flight finish, and then
//! shuts the replica down.

use super::args::{self, ArgsError, CreateCluster, LogFormat, ServerCommand, ServerSettings};
use super::signals::{self, StopSignals};
use super::{NodeError, logging, node, offline, systemd};
use crate::auth::invitation::Invitation;
use crate::embed::Server;
use crate::net::tls::Authority;
use crate::{exit_code, net};
use axon_core::config::{RuntimeChoice, Secret};
use axon_core::serve::{Creation, Names, SHUTDOWN_DEADLINE, renamed};
use axon_core::status::Status;
use axon_core::{Cluster, ClusterId, Config, Error};
use rustix::fs::Mode;
use std::ffi::OsString;
use std::io::{self, Write};
use std::process::ExitCode;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::timeout;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};

/// Makes glibc's allocator return large blocks to the system. By default it keeps blocks of up to
/// 32 MiB in its heaps, where those of password hashes pile up to hundreds of megabytes.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
fn configure_malloc() {
    use std::ffi::c_int;

    const M_MMAP_THRESHOLD: c_int = -3;

    #[allow(unsafe_code, reason = "mallopt(3) takes only integers, and locks its arena")]
    unsafe extern "C" {
        safe fn mallopt(parameter: c_int, value: c_int) -> c_int;
    }
    mallopt(M_MMAP_THRESHOLD, 1 << 20);
}

/// Runs `axon-server` with `arguments`, which lack the name of the program. Starts a runtime, and
/// sets the process up for the command.
#[must_use]
pub fn main(arguments: Vec<OsString>) -> ExitCode {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    configure_malloc();

    // Only `run` has a prefix in its flags, and a service offers that command itself.
    let names = Names { flag_prefix: "", ..Names::current() };
    let arguments = [Names::AXON.server.into()].into_iter().chain(arguments);
    let command = match args::parse(arguments, &args::environment(&names)) {
        Ok(command) => command,
        Err(ArgsError::Text(text)) => {
            let text = args::rename_settings(&names.in_help(&text), &names);
            // The reader may have closed the pipe early.
            let _ = io::stdout().write_all(text.as_bytes());
            return ExitCode::SUCCESS;
        }
        Err(ArgsError::Usage(line)) => {
            let line = args::rename_settings(&line, &names);
            return exit(Err(NodeError::usage(line)), LogFormat::Text);
        }
    };

    if let Err(line) = args::prefixed::reject_typos(&names) {
        return exit(Err(NodeError::usage(line)), LogFormat::Text);
    }

    let (log, format) = match &command {
        ServerCommand::Init(settings) | ServerCommand::Run(settings) => {
            (&*settings.log, settings.log_format)
        }
        // These commands print their results themselves.
        ServerCommand::CreateCluster(_)
        | ServerCommand::Restore(_)
        | ServerCommand::Recover(_)
        | ServerCommand::Ca(_)
        | ServerCommand::Invite(_) => ("error", LogFormat::Text),
    };
    exit(execute(&command, log, format), format)
}

/// Sets up the process, and runs `command` on a new runtime.
fn execute(command: &ServerCommand, log: &str, format: LogFormat) -> Result<(), NodeError> {
    net::raise_open_files_limit();
    // Nobody else may read what this program writes.
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
    logging::start(log, format).map_err(NodeError::usage)?;

    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .map_err(|error| NodeError::io(&error, format!("cannot start the runtime: {error}")))?;

    let result = runtime.block_on(async {
        match command {
            ServerCommand::Init(settings) => init(settings).await,
            ServerCommand::CreateCluster(request) => create_cluster(request).await,
            ServerCommand::Run(settings) => run(settings).await,
            ServerCommand::Restore(restore) => Ok(offline::restore(restore).await?),
            ServerCommand::Recover(recover) => Ok(offline::recover(recover).await?),
            ServerCommand::Ca(secret) => ca(secret),
            ServerCommand::Invite(invitation) => invite(invitation),
        }
    });

    // A thread that hangs in a disk operation must not prevent the exit.
    runtime.shutdown_timeout(Duration::from_millis(500));
    result
}

/// Flushes the log and returns the exit code. A failure is printed in the format of the log,
/// regardless of its filter.
fn exit(result: Result<(), NodeError>, format: LogFormat) -> ExitCode {
    let Err(failure) = result else {
        logging::flush();
        return ExitCode::SUCCESS;
    };

    let line = renamed(&failure.line).replace('\n', " ");
    match format {
        LogFormat::Text => logging::print(&format!("{}: {line}", Names::current().server)),
        LogFormat::Json => logging::print(&json_line(&line, failure.code)),
    }
    ExitCode::from(failure.code)
}

/// Formats a line of the JSON log.
fn json_line(message: &str, exit_code: u8) -> String {
    let mut timestamp = String::new();
    // Without a timestamp the line is still useful.
    let _ = SystemTime.format_time(&mut Writer::new(&mut timestamp));

    let line = serde_json::json!({
        "timestamp": timestamp,
        "level": "ERROR",
        "fields": { "message": message, "exit_code": exit_code },
        "target": "axon_server",
    });
    line.to_string()
}

/// Creates a cluster, and prints its id.
async fn init(settings: &ServerSettings) -> Result<(), NodeError> {
    let config = settings.config(settings.listen.port);
    let cluster_id = Cluster::builder().config(config).create_cluster().await?;
    print_created(cluster_id)
}

/// Asks running nodes to create their cluster, and prints its id.
async fn create_cluster(request: &CreateCluster) -> Result<(), NodeError> {
    let CreateCluster { members, secret, wait, if_not_exists } = request;
    match axon_core::serve::create_cluster(members, secret.as_ref(), *wait).await? {
        Creation::Existed(cluster_id) if *if_not_exists => print(&format!("{cluster_id}\n")),
        creation => print_created(creation.created()?),
    }
}

fn print_created(cluster_id: ClusterId) -> Result<(), NodeError> {
    writeln!(io::stdout(), "{cluster_id}").map_err(|error| {
        NodeError::new(format!(
            "cluster {cluster_id} was created, but its id cannot be printed: {error}"
        ))
    })
}

/// Prints the cluster's CA certificates: two during a rotation of the secret.
fn ca(secret: &Secret) -> Result<(), NodeError> {
    let certificates: String =
        Authority::all_of(secret).iter().map(Authority::certificate).collect();
    print(&certificates)
}

fn invite(invitation: &Invitation) -> Result<(), NodeError> {
    let (id, _) = invitation.id_and_expiry();
    eprintln!("to revoke this invitation: {} member uninvite {id}", Names::current().client);
    print(&format!("{invitation}\n"))
}

fn print(text: &str) -> Result<(), NodeError> {
    let printed = io::stdout().write_all(text.as_bytes());
    printed.map_err(|error| NodeError::new(format!("cannot write to standard output: {error}")))
}

/// Starts the replica, and serves it until it stops.
async fn run(settings: &ServerSettings) -> Result<(), NodeError> {
    // Installed first: without a handler, SIGHUP would end the process.
    let hangups = signal(SignalKind::hangup()).map_err(|error| no_handler(&error))?;
    let mut signals = StopSignals::new().map_err(|error| no_handler(&error))?;

    let starting =
        node::start(settings.clone(), |builder| builder.configure(without_service), Some(hangups));
    let server = tokio::select! {
        started = Box::pin(starting) => started?,
        // Recovery may take long. Interrupting it is as safe as a crash.
        signal = signals.next() => {
            tracing::info!(signal = signals::name(signal), "stopped during startup");
            return Ok(());
        }
    };
    serve(server, signals).await
}

/// Configures the replica of a process that only serves the store.
fn without_service(config: &mut Config) {
    // Nothing else could block the runtime.
    config.runtime = RuntimeChoice::Callers;
    // It does not look at values, so it suits every version of a service.
    config.service_version = None;
}

/// Serves clients until a signal arrives, the replica stops or the server fails.
async fn serve(mut server: Server, mut signals: StopSignals) -> Result<(), NodeError> {
    let cluster = server.replica().clone();
    let signal = tokio::select! {
        never = systemd::notify(cluster.clone()) => match never {},
        signal = signals.next() => signal,
        // The requests in flight have finished by then: one of them may have removed this member.
        ended = server.ended() => {
            return Err(match ended {
                Ok(()) => halt_failure(&cluster, cluster.stopped().await),
                Err(error) => NodeError::new(format!("the HTTP server ended unexpectedly: {error}")),
            });
        }
    };

    tracing::info!(signal = signals::name(signal), "stopping: finishing in-flight requests");
    tokio::select! {
        result = async { shut_down(&server.drain().await).await } => result,
        () = signals.hurry() => Err(NodeError::new(
            "interrupted again: stopped immediately; the next start will recover from the log",
        )),
    }
}

/// Describes why the replica has stopped. A halt on a full disk gets the exit code of a full disk.
fn halt_failure(cluster: &Cluster, reason: Error) -> NodeError {
    let mut failure = NodeError::from(reason);
    let is_full = |status: Status| status.disk.is_some_and(|disk| disk.low);
    if failure.code == exit_code::HALTED && cluster.status().is_ok_and(is_full) {
        failure.code = exit_code::DISK_FULL;
    }
    failure
}

/// Stops the replica. A last checkpoint that takes too long is given up: the log has everything.
async fn shut_down(cluster: &Cluster) -> Result<(), NodeError> {
    match timeout(SHUTDOWN_DEADLINE, cluster.shutdown()).await {
        Ok(Ok(())) => {
            tracing::info!("stopped");
            Ok(())
        }
        Ok(Err(error)) => Err(error.into()),
        Err(_) => Err(NodeError::new(format!(
            "the replica did not stop within {} s; the next start will recover from the log",
            SHUTDOWN_DEADLINE.as_secs()
        ))),
    }
}

fn no_handler(error: &io::Error) -> NodeError {
    NodeError::new(format!("cannot install signal handlers: {error}"))
}
