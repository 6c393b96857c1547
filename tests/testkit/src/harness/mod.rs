//! Starts real processes and talks to them.
//!
//! Each layer builds on the one before it:
//!
//! 1. [`process`]: any child process;
//! 2. [`running`]: a process of `axon-server`;
//! 3. [`node`]: a server that keeps its ports and its directory across restarts;
//! 4. [`cluster`]: three nodes that have formed a cluster.
//!
//! Around them are:
//!
//! * [`http`], [`v1`]: the client of the API;
//! * [`load`], [`stream`], [`ledger`]: writers, and the check that no acknowledged write is lost;
//! * [`network`], [`relay`], [`lossy`], [`mount`], [`clocks`]: networks, disks and clocks that fail
//!   on request;
//! * [`launcher`]: a cluster that `axon-launcher` supervises;
//! * [`proc`]: the resources that a process uses;
//! * [`etcd`]: a real etcd to compare with.

pub mod clocks;
pub mod cluster;
pub mod etcd;
pub mod http;
pub mod launcher;
pub mod ledger;
pub mod load;
pub mod lossy;
pub mod mount;
pub mod network;
pub mod node;
pub mod proc;
pub mod process;
pub mod relay;
pub mod running;
pub mod stream;
pub mod v1;

use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

/// The result of a check: its value, or what went wrong in one sentence.
pub type Check<T = ()> = Result<T, String>;

/// How long a cluster may take to start, to catch up, to converge.
pub const WAIT_MAX: Duration = Duration::from_mins(3);

/// Returns an error unless a condition holds.
#[macro_export]
macro_rules! ensure {
    ($holds:expr, $($sentence:tt)+) => {
        // `match` rather than `!`: a comparison with NaN does not hold either.
        match $holds {
            true => {}
            false => return Err(format!($($sentence)+)),
        }
    };
}

/// Waits for `SIGINT` or `SIGTERM`, and returns an error that names the signal.
pub async fn interrupted() -> Check {
    let failed = |error: std::io::Error| format!("no signal handler: {error}");
    let mut terminate = signal(SignalKind::terminate()).map_err(failed)?;
    tokio::select! {
        _ = tokio::signal::ctrl_c() => Err("interrupted".into()),
        _ = terminate.recv() => Err("terminated".into()),
    }
}

/// Runs a command until it exits. Returns its standard error as an error if it fails.
pub fn command(program: &str, args: &[&str]) -> Check {
    let output = std::process::Command::new(program).args(args).output();
    let output = output.map_err(|error| format!("cannot run {program}: {error}"))?;

    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{program} {args:?}: {}", stderr.trim());
    Ok(())
}

/// Returns Cargo's directory for the profile of the running program, such as `target/debug`.
pub fn profile_directory() -> PathBuf {
    let program = std::env::current_exe().expect("the running program has a path");
    let mut directories = program.ancestors().skip(1);
    directories.find(|path| !path.ends_with("deps")).expect("a file has a parent").to_owned()
}

/// Returns the path of a binary: `given`, or the one called `name` that was built with the running
/// program.
pub fn binary(given: Option<&Path>, name: &str) -> Check<PathBuf> {
    let path = given.map_or_else(|| profile_directory().join(name), Path::to_owned);
    path.canonicalize().map_err(|error| format!("{}: {error}; build {name} first", path.display()))
}
