//! The signals that stop Axon's programs.
//!
//! Only Ctrl-C hurries a program that is stopping. Supervisors such as `timeout` send their signal
//! twice, to the process and to its group, and kill a process that takes too long.

use procfs_core::FromRead;
use procfs_core::process::Status;
use rustix::process::Signal;
use std::io;
use std::time::Duration;
use tokio::signal::unix::{self, SignalKind, signal};
use tokio::time::Instant;

/// A second SIGINT within this time is a copy of the first, because no person types that fast.
const DOUBLED_WITHIN: Duration = Duration::from_millis(100);

/// Receives SIGINT and SIGTERM, and on request SIGHUP.
#[derive(Debug)]
pub struct StopSignals {
    interrupt: unix::Signal,
    terminate: unix::Signal,
    hangup: Option<unix::Signal>,
    /// When [`next`](Self::next) has last returned SIGINT.
    interrupted: Option<Instant>,
}

impl StopSignals {
    /// Starts to listen for SIGINT and SIGTERM.
    pub fn new() -> io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hangup: None,
            interrupted: None,
        })
    }

    /// Also listens for SIGHUP, unless the process was started with that signal ignored, as by
    /// `nohup`. A handler would end that protection for all child processes too.
    pub fn with_hangup() -> io::Result<Self> {
        let kind = SignalKind::hangup();
        let bit = 1 << (kind.as_raw_value() - 1);
        let status = Status::from_file("/proc/self/status");

        let is_ignored = status.is_ok_and(|status| status.sigign & bit != 0);
        let hangup = if is_ignored { None } else { Some(signal(kind)?) };
        Ok(Self { hangup, ..Self::new()? })
    }

    /// Waits for the next signal. Cancel safe.
    pub async fn next(&mut self) -> Signal {
        let hangup = async { self.hangup.as_mut()?.recv().await };
        tokio::select! {
            _ = self.terminate.recv() => Signal::TERM,
            Some(()) = hangup => Signal::HUP,
            _ = self.interrupt.recv() => {
                self.interrupted = Some(Instant::now());
                Signal::INT
            }
        }
    }

    /// Waits for a further Ctrl-C, with which the user asks to stop at once. Cancel safe.
    pub async fn hurry(&mut self) {
        self.interrupt.recv().await;
        while self.interrupted.is_some_and(|first| first.elapsed() < DOUBLED_WITHIN) {
            self.interrupt.recv().await;
        }
    }
}

/// Returns the name of a signal that [`StopSignals`] has received.
#[must_use]
pub fn name(signal: Signal) -> &'static str {
    match signal {
        Signal::INT => "SIGINT",
        Signal::HUP => "SIGHUP",
        _ => "SIGTERM",
    }
}
