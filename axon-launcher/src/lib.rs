//! Runs an Axon cluster on one machine: starts its nodes, keeps them running, adds and removes
//! nodes, and serves the dashboard.
//!
//! The launcher is made for development, demonstrations and single-machine use. Each node is an
//! `axon-server` process with its own directory and ports. The launcher holds no data and takes no
//! part in consensus. If it is killed, the cluster continues, and the next launcher adopts the
//! nodes.
//!
//! The modules, lowest layer first. Each uses only those before it.
//!
//! | module | |
//! |---|---|
//! | [`error`] | the errors, and the HTTP status of each |
//! | [`data_dir`] | the files: layout and lock, the manifest, the nodes' logs |
//! | [`args`] | the command line |
//! | [`operations`] | long-running actions, with their steps and progress |
//! | [`supervisor`] | keeps the nodes of the manifest running, and probes them |
//! | [`source`] | shows the nodes to the dashboard's monitor |
//! | [`actions`] | what an operator can do: checked against the quorum, then run step by step |
//! | [`auth`] | decides which requests are served |
//! | [`launcher`] | puts these together |
//! | [`http`] | the API and the dashboard |
//! | [`program`] | the log, the runtime and the exit codes |

#![deny(missing_docs)]

mod actions;
mod args;
mod auth;
mod data_dir;
mod error;
mod http;
mod launcher;
mod operations;
mod program;
mod source;
mod supervisor;

pub use args::Args;
pub use error::StartError;
pub use program::main;
// For tests, which end the nodes that a killed launcher leaves behind.
pub use supervisor::process::Process;

use actions::{Actions, recover};
use args::{TOKEN_VARIABLE, find_server};
use auth::guard::AccessPolicy;
use axon_dashboard::ui::Ui;
use axon_server::cli::signals::{self, StopSignals};
use data_dir::LauncherDir;
use data_dir::manifest::{Desired, Manifest};
use http::{api, serve};
use launcher::Launcher;
use std::io::Write;
use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Instant;
use supervisor::Supervisor;
use tokio::net::TcpListener;

/// The exit code after a further Ctrl-C.
const KILLED: u8 = 130;

/// Runs the launcher until it is asked to stop.
///
/// # Errors
/// When the cluster cannot be started.
pub async fn run(args: Args) -> Result<ExitCode, StartError> {
    if let Some(args::LauncherCommand::Recover { yes }) = &args.command {
        let server = find_server(args.server_bin.as_deref())?;
        return recover::run(&args.data_dir, &server, yes.as_deref());
    }

    let begun = Instant::now();
    let mut signals =
        StopSignals::with_hangup().map_err(|error| format!("cannot handle signals: {error}"))?;
    let access = AccessPolicy::choose(&args, std::env::var_os(TOKEN_VARIABLE))?;
    let server = find_server(args.server_bin.as_deref())?;
    let ui = Ui::choose(args.ui_dir.as_deref())?;

    // The directory is locked before the port is bound, so that a second launcher fails with an
    // error that names the first one.
    let data = LauncherDir::open(&args.data_dir)?;
    recover::check_finished(&data)?;
    let listener = listen(args.listen).await?;
    let address = listener.local_addr()?;

    let holder = format!("process {}, dashboard http://{address}", std::process::id());
    if let Err(error) = data.set_holder(&holder) {
        tracing::warn!(%error, "cannot write the lock file");
    }

    let launcher =
        Launcher::open(data, server, args.base_port, args.nodes, &access, args.public_hosts)?;
    let router = api::router(&launcher, ui);
    let proxies = args.trusted_proxies.into();
    let serving = tokio::spawn(serve::serve(listener, router, launcher.tls.clone(), proxies));

    let reason = run_until_signal(&launcher, &mut signals, address, begun).await?;
    let code = shut_down(&launcher, &mut signals, reason).await;
    serving.abort();
    Ok(code)
}

/// Starts the cluster and prints its progress, until a signal arrives. Returns its name.
async fn run_until_signal(
    launcher: &Launcher,
    signals: &mut StopSignals,
    address: SocketAddr,
    begun: Instant,
) -> Result<&'static str, StartError> {
    tokio::select! {
        started = launcher.start() => started?,
        signal = signals.next() => return Ok(signals::name(signal)),
    }

    let supervisor = &launcher.actions.supervisor;
    print_nodes(&supervisor.manifest.get(), address);
    tokio::select! {
        signal = signals.next() => return Ok(signals::name(signal)),
        () = print_when_ready(supervisor, begun) => {}
    }

    Ok(signals::name(signals.next().await))
}

/// Stops all nodes, or kills them after a further Ctrl-C. Returns the launcher's exit code.
async fn shut_down(launcher: &Launcher, signals: &mut StopSignals, reason: &str) -> ExitCode {
    print(&format!("{reason}: stopping all nodes; Ctrl-C kills them"));
    let Actions { supervisor, monitor, .. } = &launcher.actions;
    let (text, code) = tokio::select! {
        () = supervisor.shutdown() => ("stopped", ExitCode::SUCCESS),
        () = signals.hurry() => {
            supervisor.kill().await;
            ("killed", ExitCode::from(KILLED))
        }
    };

    // The monitor is closed last, so that the dashboard shows the nodes until they have stopped.
    monitor.close().await;
    print(text);
    code
}

async fn listen(address: SocketAddr) -> Result<TcpListener, String> {
    TcpListener::bind(address).await.map_err(|error| match error.kind() {
        std::io::ErrorKind::AddrInUse => format!(
            "{address} is in use by another process; choose another address for the dashboard with --listen"
        ),
        _ => format!("cannot listen on {address}: {error}"),
    })
}

fn print_nodes(manifest: &Manifest, address: SocketAddr) {
    print(&format!("Axon cluster {}", manifest.cluster_id));
    print(&format!("  {:<14} http://{address}", "dashboard"));
    for node in &manifest.nodes {
        let stopped = match node.desired {
            Desired::Running => "",
            Desired::Stopped => "  (stopped on request)",
        };
        print(&format!("  {:<14} http://127.0.0.1:{}{stopped}", node.name.as_str(), node.api_port));
    }

    let cli = std::env::current_exe().map(|launcher| launcher.with_file_name("axon"));
    if let Ok(cli) = cli
        && cli.exists()
        && let Some(node) = manifest.nodes.first()
    {
        print(&format!("  {:<14} {} -e 127.0.0.1:{} status", "try", cli.display(), node.api_port));
    }

    if cfg!(debug_assertions) {
        print("This is a debug build, which is slow. For full speed, use: make run BUILD=release");
    }
}

/// Prints when the cluster has a leader and when it has all voters.
async fn print_when_ready(supervisor: &Supervisor, begun: Instant) {
    let leader = supervisor.until_leader().await;
    print(&format!("ready in {:.1} s, leader {leader}", begun.elapsed().as_secs_f64()));

    let voters = supervisor.until_complete().await;
    print(&format!("complete in {:.1} s, {voters} voters", begun.elapsed().as_secs_f64()));
}

/// Prints a line. A closed standard output is no reason to stop.
fn print(line: &str) {
    writeln!(std::io::stdout(), "{line}").ok();
}
