//! Waits for the command that `watch`, `lock` or `elect` runs.
//!
//! As the first process of a container, `axon` also inherits every orphan. Each would stay a zombie
//! if it waited only for its own command.

use crate::failure::{FailureCode, Result};
use rustix::process::{Pid, WaitOptions, wait};
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Reaps all child processes. Nothing else may wait for one meanwhile.
pub struct Children {
    exits: Signal,
}

impl Children {
    pub fn new() -> Result<Self> {
        Ok(Self { exits: signal(SignalKind::child())? })
    }

    /// Reaps children until `awaited` has exited; without one, for ever. Cancel safe.
    pub async fn wait(&mut self, awaited: Option<Pid>) -> ExitStatus {
        loop {
            while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
                if Some(pid) == awaited {
                    return ExitStatus::from_raw(status.as_raw());
                }
            }
            self.exits.recv().await;
        }
    }
}

/// Returns the result that gives this process the exit code of a command, as a shell would report
/// it.
pub fn exit_like(status: ExitStatus) -> Result {
    let code = status.code().or(status.signal().map(|signal| 128 + signal));
    match code {
        Some(0) => Ok(()),
        code => Err(FailureCode::Child(code.unwrap_or(1) as u8).because("")),
    }
}
