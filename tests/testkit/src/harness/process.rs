//! A child process whose output goes to a file.

use super::Check;
use rustix::process::{Pid, Signal, kill_process};
use std::fs::{File, OpenOptions};
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::{Duration, Instant};
use tokio::process::{Child, Command};

/// How long a process may take to exit after a signal.
const EXIT_MAX: Duration = Duration::from_mins(1);
/// How long a killed process is waited for when it is dropped.
const KILL_MAX: Duration = Duration::from_secs(10);
/// Lines of output in the error about a process that exited.
const SHOWN_LINES: usize = 4;

/// A running process. Dropping it kills the process and waits for its end, so that its directory can be
/// removed afterwards.
pub struct Process {
    name: String,
    output: PathBuf,
    child: Child,
    terminate_on_drop: bool,
}

impl Process {
    /// Starts a process; its output is appended to the file `output`.
    pub fn spawn(name: &str, command: &mut Command, output: &Path) -> Check<Self> {
        let open = || -> std::io::Result<(File, File)> {
            let file = OpenOptions::new().create(true).append(true).open(output)?;
            Ok((file.try_clone()?, file))
        };
        let (out, err) = open().map_err(|error| format!("{}: {error}", output.display()))?;
        let spawned = command.stdin(Stdio::null()).stdout(out).stderr(err).spawn();
        let child = spawned.map_err(|error| format!("cannot start {name}: {error}"))?;
        Ok(Self {
            name: name.to_owned(),
            output: output.to_owned(),
            child,
            terminate_on_drop: false,
        })
    }

    /// Makes dropping the process send `SIGTERM` first: a launcher stops its nodes then.
    pub fn terminate_on_drop(&mut self) {
        self.terminate_on_drop = true;
    }

    /// Returns the process id while the process runs.
    pub fn id(&mut self) -> Option<u32> {
        matches!(self.child.try_wait(), Ok(None)).then(|| self.child.id()).flatten()
    }

    /// Sends a signal.
    pub fn signal(&mut self, signal: Signal) -> Check {
        let id = self.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        let id = id.ok_or_else(|| format!("{} does not run", self.name))?;
        kill_process(id, signal).map_err(|error| format!("cannot signal {}: {error}", self.name))
    }

    /// Waits until the process exits.
    pub async fn wait(&mut self, patience: Duration) -> Check<ExitStatus> {
        let exited = tokio::time::timeout(patience, self.child.wait()).await;
        let late = || format!("{} still runs after {} s", self.name, patience.as_secs());
        exited.map_err(|_| late())?.map_err(|error| format!("{}: {error}", self.name))
    }

    /// Sends a signal that ends the process, and waits until it exits.
    pub async fn end(mut self, signal: Signal) -> Check<ExitStatus> {
        self.signal(signal)?;
        self.wait(EXIT_MAX).await
    }

    /// Returns an error with the last lines of output if the process has exited.
    pub fn check_running(&mut self) -> Check {
        let Ok(Some(status)) = self.child.try_wait() else { return Ok(()) };
        let output = self.output();
        let lines: Vec<&str> = output.lines().collect();
        let last = lines[lines.len().saturating_sub(SHOWN_LINES)..].join("\n");
        Err(format!("{} exited with {status}:\n{last}", self.name))
    }

    /// Returns everything the process has printed.
    pub fn output(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.output).unwrap_or_default()).into_owned()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if self.terminate_on_drop && self.signal(Signal::TERM).is_ok() {
            wait_blocking(&mut self.child, EXIT_MAX);
        }
        kill_and_wait(&mut self.child);
    }
}

/// Kills a child process and waits until it is gone.
pub fn kill_and_wait(child: &mut Child) {
    // An error means that the process has exited already.
    let _ = child.start_kill();
    wait_blocking(child, KILL_MAX);
}

fn wait_blocking(child: &mut Child, patience: Duration) {
    let begun = Instant::now();
    while matches!(child.try_wait(), Ok(None)) && begun.elapsed() < patience {
        std::thread::sleep(Duration::from_millis(5));
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[tokio::test]
    async fn a_dropped_process_is_gone() {
        let directory = tempfile::tempdir().unwrap();
        let output = directory.path().join("output");
        let mut process =
            Process::spawn("sleep", Command::new("sleep").arg("60"), &output).unwrap();
        let id = process.id().unwrap();
        drop(process);
        assert!(!Path::new(&format!("/proc/{id}")).exists());
    }

    #[tokio::test]
    async fn the_error_about_an_exit_quotes_the_output() {
        let directory = tempfile::tempdir().unwrap();
        let output = directory.path().join("output");
        let mut command = Command::new("sh");
        let mut process =
            Process::spawn("sh", command.args(["-c", "echo farewell; exit 3"]), &output).unwrap();
        process.wait(EXIT_MAX).await.unwrap();
        let error = process.check_running().unwrap_err();
        assert!(error.contains("farewell") && error.contains('3'), "{error}");
    }
}
