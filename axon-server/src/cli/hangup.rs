//! SIGHUP, for the programs that stop when their terminal is closed.

use procfs_core::FromRead;
use procfs_core::process::Status;
use std::future::pending;
use std::io;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Receives SIGHUP, unless the process was started with that signal ignored, as by `nohup`.
#[derive(Debug)]
pub struct Hangup(Option<Signal>);

impl Hangup {
    /// Starts to listen. A handler would also end the protection for all child processes.
    pub fn new() -> io::Result<Self> {
        let kind = SignalKind::hangup();
        let bit = 1 << (kind.as_raw_value() - 1);
        let status = Status::from_file("/proc/self/status");

        let is_ignored = status.is_ok_and(|status| status.sigign & bit != 0);
        Ok(Self(if is_ignored { None } else { Some(signal(kind)?) }))
    }

    /// Waits for the next signal. Cancel safe.
    pub async fn next(&mut self) {
        match &mut self.0 {
            Some(signal) => drop(signal.recv().await),
            None => pending().await,
        }
    }
}
