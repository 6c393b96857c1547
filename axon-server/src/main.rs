//! The `axon-server` program: one replica, with signals, exit codes and one line for each fatal
//! error.
//!
//! It binds its addresses before it opens the data directory, so that a second start of the same
//! node, or a typing error, changes nothing on disk. When it is stopped, it transfers leadership
//! while the requests in flight finish, and then shuts the replica down.

use axon_core::archive::ArchiveError;
use axon_core::config::{Origin, Secret};
use axon_core::serve::{Creation, SHUTDOWN_DEADLINE};
use axon_core::status::Status;
use axon_core::storage::StorageError;
use axon_core::{Cluster, ClusterId, Config, Error};
use axon_server::auth::describe_owner;
use axon_server::auth::invitation::Invitation;
use axon_server::cli::args::{
    self, ArgsError, CreateCluster, LogFormat, ServerCommand, ServerSettings,
};
use axon_server::cli::signals::{self, StopSignals};
use axon_server::cli::{archive, logging, offline, reload, systemd};
use axon_server::net::tls::Authority;
use axon_server::wire::HostPort;
use axon_server::{exit_code, net};
use rustix::fs::Mode;
use std::io::{self, ErrorKind, Write};
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};

// Compared with the system's allocator, puts by 64 clients need about a tenth less CPU time, and
// memory returns to the system after a load.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// jemalloc's options. It returns the memory of a checkpoint before the next one needs as much
/// again (the default is ten seconds), and threads reuse what others have freed, including the
/// large blocks of a dropped memtable.
#[cfg(feature = "jemalloc")]
#[allow(unsafe_code, reason = "jemalloc reads this symbol as a pointer to a C string")]
#[unsafe(export_name = "_rjem_malloc_conf")]
static MALLOC_CONF: &u8 = &concat!(
    "dirty_decay_ms:500,narenas:2,lg_extent_max_active_fit:20,tcache_max:131072",
    // Without the thread, it returns memory only while it allocates, and so none at rest.
    cfg_select! {
        all(target_os = "linux", target_env = "gnu") => ",background_thread:true\0",
        _ => "\0",
    }
)
.as_bytes()[0];

/// A fatal error: the exit code and one line of explanation.
#[derive(Debug)]
struct FatalError {
    code: u8,
    line: String,
}

impl FatalError {
    fn new(line: impl Into<String>) -> Self {
        Self { code: exit_code::FAILED, line: line.into() }
    }

    fn usage(line: String) -> Self {
        Self { code: exit_code::USAGE, line }
    }

    fn io(error: &io::Error, line: String) -> Self {
        Self { code: exit_code::of(error), line }
    }
}

impl From<Error> for FatalError {
    fn from(error: Error) -> Self {
        let code = match &error {
            Error::Halted { .. } | Error::Storage(StorageError::Corrupt { .. }) => {
                exit_code::HALTED
            }
            Error::Removed { .. } => exit_code::REMOVED,
            Error::Quarantined { .. } => exit_code::QUARANTINED,
            Error::Config(_) => exit_code::USAGE,
            Error::DiskFull
            | Error::Storage(StorageError::Io {
                kind: ErrorKind::StorageFull | ErrorKind::QuotaExceeded,
                ..
            }) => exit_code::DISK_FULL,
            Error::Storage(error) if error.is_shortage() => exit_code::SHORTAGE,
            _ => exit_code::FAILED,
        };

        let line = match &error {
            Error::Removed { id, .. } => {
                format!("{error}; id {id} cannot be reused: rejoin with an empty directory")
            }
            _ => error.to_string(),
        };
        Self { code, line }
    }
}

impl From<ArchiveError> for FatalError {
    fn from(error: ArchiveError) -> Self {
        match error {
            ArchiveError::Local(error) => error.into(),
            error => Self::new(archive::explain(&error)),
        }
    }
}

/// Makes glibc's allocator return large blocks to the system. By default it keeps blocks of up to
/// 32 MiB in its heaps, where those of password hashes pile up to hundreds of megabytes.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
fn configure_malloc() {
    use std::ffi::c_int;

    const M_MMAP_THRESHOLD: c_int = -3;

    #[allow(unsafe_code, reason = "mallopt(3) takes only integers, and no other thread runs yet")]
    unsafe extern "C" {
        safe fn mallopt(parameter: c_int, value: c_int) -> c_int;
    }
    mallopt(M_MMAP_THRESHOLD, 1 << 20);
}

fn main() -> ExitCode {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    configure_malloc();

    let command = match args::parse(std::env::args_os(), &std::env::vars_os().collect()) {
        Ok(command) => command,
        Err(ArgsError::Text(text)) => {
            // The reader may have closed the pipe early.
            let _ = io::stdout().write_all(text.as_bytes());
            return ExitCode::SUCCESS;
        }
        Err(ArgsError::Usage(line)) => return exit(Err(FatalError::usage(line)), LogFormat::Text),
    };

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
fn execute(command: &ServerCommand, log: &str, format: LogFormat) -> Result<(), FatalError> {
    net::raise_open_files_limit();
    // Nobody else may read what this program writes.
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
    logging::start(log, format).map_err(FatalError::usage)?;

    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .map_err(|error| FatalError::io(&error, format!("cannot start the runtime: {error}")))?;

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
fn exit(result: Result<(), FatalError>, format: LogFormat) -> ExitCode {
    let Err(failure) = result else {
        logging::flush();
        return ExitCode::SUCCESS;
    };

    let line = failure.line.replace('\n', " ");
    match format {
        LogFormat::Text => logging::print(&format!("axon-server: {line}")),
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
async fn init(settings: &ServerSettings) -> Result<(), FatalError> {
    let config = settings.config(settings.listen.port);
    let cluster_id = Cluster::builder().config(config).create_cluster().await?;
    print_created(cluster_id)
}

/// Asks running nodes to create their cluster, and prints its id.
async fn create_cluster(request: &CreateCluster) -> Result<(), FatalError> {
    let CreateCluster { members, secret, wait, if_not_exists } = request;
    match axon_core::serve::create_cluster(members, secret.as_ref(), *wait).await? {
        Creation::Existed(cluster_id) if *if_not_exists => print(&format!("{cluster_id}\n")),
        creation => print_created(creation.created()?),
    }
}

fn print_created(cluster_id: ClusterId) -> Result<(), FatalError> {
    writeln!(io::stdout(), "{cluster_id}").map_err(|error| {
        FatalError::new(format!(
            "cluster {cluster_id} was created, but its id cannot be printed: {error}"
        ))
    })
}

/// Prints the cluster's CA certificates: two during a rotation of the secret.
fn ca(secret: &Secret) -> Result<(), FatalError> {
    let certificates: String =
        Authority::all_of(secret).iter().map(Authority::certificate).collect();
    print(&certificates)
}

fn invite(invitation: &Invitation) -> Result<(), FatalError> {
    let (id, _) = invitation.id_and_expiry();
    eprintln!("to revoke this invitation: axon member uninvite {id}");
    print(&format!("{invitation}\n"))
}

fn print(text: &str) -> Result<(), FatalError> {
    let printed = io::stdout().write_all(text.as_bytes());
    printed.map_err(|error| FatalError::new(format!("cannot write to standard output: {error}")))
}

/// Starts the replica, and serves it until it stops.
async fn run(settings: &ServerSettings) -> Result<(), FatalError> {
    let mut settings = settings.clone();
    // Installed first: without a handler, SIGHUP would end the process.
    let hangups = signal(SignalKind::hangup()).map_err(|error| no_handler(&error))?;

    let listener = listen(&settings.listen, "--listen").await?;
    // Core binds the peer address itself. Trying it here finds a conflict before the disk is used.
    if !settings.is_standalone() {
        drop(listen(&settings.peer_listen, "--peer-listen").await?);
    }
    let api = listener.local_addr().map_err(|error| {
        FatalError::new(format!("cannot determine the port of {}: {error}", settings.listen))
    })?;

    settings.accept_invitation().await.map_err(FatalError::new)?;
    let config = settings.config(api.port());
    let directory = config.data_dir.clone().unwrap_or_default();
    if settings.is_standalone() {
        check_no_peers(&directory)?;
    }
    check_something_to_run(&config)?;
    let advertised = config.api_address.clone();
    let mut signals = StopSignals::new().map_err(|error| no_handler(&error))?;

    let mut builder = Cluster::builder();
    if let Some(archive) = settings.archive.take() {
        builder = builder.archive(archive);
    }
    let cluster = tokio::select! {
        started = builder.config(config).start() => {
            started.map_err(|error| start_failure(error, &directory))?
        }
        // Recovery may take long. Interrupting it is as safe as a crash.
        signal = signals.next() => {
            tracing::info!(signal = signals::name(signal), "stopped during startup");
            return Ok(());
        }
    };

    let version = axon_server::wire::VERSION;
    tracing::info!(name = settings.options.name, %api, advertised, version, "serving");
    if settings.is_standalone() {
        let path = directory.display();
        tracing::info!("standalone node: data in ./{path}, dashboard at http://{api}/ui");
    }
    if settings.options.insecure {
        tracing::warn!("--insecure: any client that connects can read and change all data");
    }
    serve(&settings, &cluster, listener, signals, hangups).await
}

/// Serves clients until a signal arrives, the replica stops or the server fails.
async fn serve(
    settings: &ServerSettings,
    cluster: &Cluster,
    listener: TcpListener,
    mut signals: StopSignals,
    hangups: Signal,
) -> Result<(), FatalError> {
    let (stop_server, stopped) = oneshot::channel();
    let shutdown = async {
        // A dropped sender means the same.
        let _: Result<(), _> = stopped.await;
    };
    let server = axon_server::serve(cluster.clone(), listener, settings.options.clone(), shutdown);
    let mut server = tokio::spawn(server);

    tokio::select! {
        never = reload::follow(settings.clone(), cluster.clone(), hangups) => match never {},
        never = systemd::notify(cluster.clone()) => match never {},
        signal = signals.next() => {
            tracing::info!(signal = signals::name(signal), "stopping: finishing in-flight requests");
            let _ = stop_server.send(());
            stop_unless_interrupted(cluster, server, &mut signals).await
        }
        reason = cluster.stopped() => {
            // Let the requests in flight finish: one of them may have removed this member.
            let _ = stop_server.send(());
            let _ = server.await;
            Err(halt_failure(cluster, reason))
        }
        result = &mut server => {
            let reason = result.err().map_or_else(String::new, |error| format!(": {error}"));
            Err(FatalError::new(format!("the HTTP server ended unexpectedly{reason}")))
        }
    }
}

/// Stops gracefully, or at once after a further Ctrl-C.
async fn stop_unless_interrupted(
    cluster: &Cluster,
    server: JoinHandle<usize>,
    signals: &mut StopSignals,
) -> Result<(), FatalError> {
    tokio::select! {
        result = stop_gracefully(cluster, server) => result,
        () = signals.hurry() => Err(FatalError::new(
            "interrupted again: stopped immediately; the next start will recover from the log",
        )),
    }
}

/// Transfers leadership while `server` finishes its requests, and then stops the replica. `server`
/// returns the number of connections that it had to cut off.
async fn stop_gracefully(cluster: &Cluster, server: JoinHandle<usize>) -> Result<(), FatalError> {
    let (cut_off, ()) = tokio::join!(server, cluster.step_down());
    if let Ok(connections @ 1..) = cut_off {
        tracing::warn!(connections, "closed connections after the shutdown grace period");
    }

    shut_down(cluster).await
}

/// Describes why the replica in `directory` has not started.
fn start_failure(error: Error, directory: &Path) -> FatalError {
    let is_denied =
        matches!(error, Error::Storage(StorageError::Io { kind: ErrorKind::PermissionDenied, .. }));

    let mut failure = FatalError::from(error);
    if is_denied && let Some(advice) = advice_on_owner(directory) {
        failure.line = format!("{}; {advice}", failure.line);
    }
    failure
}

/// Names what belongs to another user in `directory`, as after a restore that root has run.
fn advice_on_owner(directory: &Path) -> Option<String> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let mut paths = entries.map(|entry| entry.path()).chain([directory.into()]);
    let (owner, path) = paths.find_map(|path| Some((describe_owner(&path)?, path)))?;

    let user = rustix::process::geteuid().as_raw();
    Some(format!(
        "{}: {owner}. If this is the right user, run chown -R {user} {}",
        path.display(),
        directory.display()
    ))
}

/// Describes why the replica has stopped. A halt on a full disk gets the exit code of a full disk.
fn halt_failure(cluster: &Cluster, reason: Error) -> FatalError {
    let mut failure = FatalError::from(reason);
    let is_full = |status: Status| status.disk.is_some_and(|disk| disk.low);
    if failure.code == exit_code::HALTED && cluster.status().is_ok_and(is_full) {
        failure.code = exit_code::DISK_FULL;
    }
    failure
}

/// Stops the replica. A last checkpoint that takes too long is given up: the log has everything.
async fn shut_down(cluster: &Cluster) -> Result<(), FatalError> {
    match timeout(SHUTDOWN_DEADLINE, cluster.shutdown()).await {
        Ok(Ok(())) => {
            tracing::info!("stopped");
            Ok(())
        }
        Ok(Err(error)) => Err(error.into()),
        Err(_) => Err(FatalError::new(format!(
            "the replica did not stop within {} s; the next start will recover from the log",
            SHUTDOWN_DEADLINE.as_secs()
        ))),
    }
}

/// Binds `address`, which comes from `flag`.
async fn listen(address: &HostPort, flag: &str) -> Result<TcpListener, FatalError> {
    TcpListener::bind(address.to_string()).await.map_err(|error| {
        let advice = match error.kind() {
            ErrorKind::AddrInUse => {
                "stop the process that is using the address, or choose another one"
            }
            ErrorKind::PermissionDenied => "use a port above 1023",
            _ => "use one of this machine's addresses",
        };
        let line = format!("cannot listen on {address}: {error}; {advice} ({flag})");
        FatalError::io(&error, line)
    })
}

/// Rejects the directory of a standalone node that has since grown into a cluster. Without a peer
/// port, the node would be cut off from the other members.
fn check_no_peers(directory: &Path) -> Result<(), FatalError> {
    if Cluster::data_dir_has_peers(directory)? {
        let path = directory.display();
        return Err(FatalError::usage(format!(
            "{path} belongs to a cluster with other members: start this node with `axon-server run \
             --name NAME --data-dir {path}` and its other settings"
        )));
    }
    Ok(())
}

/// Rejects an empty directory without members to join: `run` does not create a cluster.
fn check_something_to_run(config: &Config) -> Result<(), FatalError> {
    let (Origin::Resume, Some(directory)) = (&config.origin, &config.data_dir) else {
        return Ok(());
    };
    let path = directory.display();

    let is_empty = match std::fs::read_dir(directory) {
        Ok(mut entries) => entries.next().is_none(),
        Err(error) if error.kind() == ErrorKind::NotFound => true,
        Err(error) => {
            let advice = advice_on_owner(directory).unwrap_or_else(|| "check --data-dir".into());
            return Err(FatalError::new(format!("cannot read {path}: {error}; {advice}")));
        }
    };

    if is_empty {
        return Err(FatalError::new(format!(
            "there is no replica in {path}: if this node has run before, check that its disk is \
             mounted. Join a cluster with --join, list all replicas with --members, or create a new \
             cluster with `axon-server init`"
        )));
    }
    Ok(())
}

fn no_handler(error: &io::Error) -> FatalError {
    FatalError::new(format!("cannot install signal handlers: {error}"))
}
