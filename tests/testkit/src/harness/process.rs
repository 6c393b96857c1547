//! A child process whose output goes to a file.

use super::Check;
use crate::try_until;
use rustix::process::{Pid, Signal, kill_process};
use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// How long a process may take to exit after a signal.
const EXIT_MAX: Duration = Duration::from_mins(1);
/// How long a killed process is waited for when it is dropped.
const KILL_MAX: Duration = Duration::from_secs(10);
/// Lines of output in the error about a process that exited.
const SHOWN_LINES: usize = 4;

/// A child process. A failing test prints its output.
///
/// Dropping it kills the process and waits until it has exited, so that its directory can be
/// removed afterwards.
pub struct Process {
    name: String,
    /// Kept open, so that it stays readable after its directory is removed.
    output: File,
    /// The bytes that earlier processes have written to the same file.
    earlier_bytes: u64,
    child: Mutex<Child>,
    terminate_on_drop: bool,
}

impl Process {
    /// Starts a process whose output is appended to the file `output`.
    pub fn spawn(name: &str, command: &mut Command, output: &Path) -> Check<Self> {
        let failed = |error: std::io::Error| format!("{}: {error}", output.display());
        let file = OpenOptions::new().create(true).read(true).append(true).open(output);
        let file = file.map_err(failed)?;
        let earlier_bytes = file.metadata().map_err(failed)?.len();

        command.stdin(Stdio::null());
        command.stdout(file.try_clone().map_err(failed)?);
        command.stderr(file.try_clone().map_err(failed)?);
        let child = command.spawn().map_err(|error| format!("cannot start {name}: {error}"))?;

        Ok(Self {
            name: name.to_owned(),
            output: file,
            earlier_bytes,
            child: Mutex::new(child),
            terminate_on_drop: false,
        })
    }

    /// Sends `SIGTERM` before `SIGKILL` on drop, so that a launcher can stop its nodes.
    pub fn terminate_on_drop(&mut self) {
        self.terminate_on_drop = true;
    }

    /// Returns the process id while the process runs.
    pub fn id(&self) -> Option<u32> {
        if self.exit_status().is_some() {
            return None;
        }
        Some(self.child().id())
    }

    /// Returns the exit status once the process has exited.
    pub fn exit_status(&self) -> Option<ExitStatus> {
        self.child().try_wait().expect("the process is a child of this one")
    }

    fn child(&self) -> MutexGuard<'_, Child> {
        self.child.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) -> Check {
        let id = self.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        let id = id.ok_or_else(|| format!("{} does not run", self.name))?;
        kill_process(id, signal).map_err(|error| format!("cannot signal {}: {error}", self.name))
    }

    /// Waits until the process exits.
    pub async fn wait(&self, limit: Duration) -> Check<ExitStatus> {
        try_until(&format!("{} exits", self.name), limit, async || Ok(self.exit_status())).await
    }

    /// Sends a signal that ends the process, and waits until it exits.
    pub async fn end(&self, signal: Signal) -> Check<ExitStatus> {
        self.signal(signal)?;
        self.wait(EXIT_MAX).await
    }

    /// Kills the process, and blocks until it is gone.
    pub fn kill(&self) {
        // An error means that the process has exited already.
        let _ = self.child().kill();
        wait_blocking(&mut self.child(), KILL_MAX);
    }

    /// Returns an error with the last lines of output if the process has exited.
    pub fn check_running(&self) -> Check {
        let Some(status) = self.exit_status() else { return Ok(()) };

        let output = self.output();
        let lines: Vec<&str> = output.lines().collect();
        let last = lines[lines.len().saturating_sub(SHOWN_LINES)..].join("\n");
        Err(format!("{} exited with {status}:\n{last}", self.name))
    }

    /// Returns the whole output file, including what earlier processes have written to it.
    pub fn output(&self) -> String {
        self.output_from(0)
    }

    /// Returns the complete lines that this process has printed.
    pub fn lines(&self) -> Vec<String> {
        let output = self.output_from(self.earlier_bytes);
        let lines = output.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n'));
        lines.map(str::to_owned).collect()
    }

    fn output_from(&self, offset: u64) -> String {
        let length = self.output.metadata().map_or(0, |metadata| metadata.len());
        let mut bytes = vec![0; length.saturating_sub(offset) as usize];
        self.output.read_exact_at(&mut bytes, offset).expect("the file only grows");
        String::from_utf8_lossy(&bytes).into_owned()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if self.terminate_on_drop && self.signal(Signal::TERM).is_ok() {
            wait_blocking(&mut self.child(), EXIT_MAX);
        }
        self.kill();
        if std::thread::panicking() {
            eprintln!("--- the output of {}:\n{}", self.name, self.output());
        }
    }
}

/// Removes the settings of Axon and etcd from the environment of `command`, so that a test does not
/// depend on the shell that runs it.
pub fn clear_settings(command: &mut Command) {
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("AXON_") || text.starts_with("ETCD_") {
            command.env_remove(&name);
        }
    }
}

/// Blocks until `child` exits, for at most `limit`. Does not panic, because it is called on drop.
pub(super) fn wait_blocking(child: &mut Child, limit: Duration) -> Option<ExitStatus> {
    let begun = Instant::now();
    while matches!(child.try_wait(), Ok(None)) && begun.elapsed() < limit {
        std::thread::sleep(Duration::from_millis(5));
    }
    child.try_wait().ok()?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_dropped_process_is_gone() {
        let directory = tempfile::tempdir().unwrap();
        let output = directory.path().join("output");
        let process = Process::spawn("sleep", Command::new("sleep").arg("60"), &output).unwrap();
        let id = process.id().unwrap();
        drop(process);
        assert!(!Path::new(&format!("/proc/{id}")).exists());
    }

    #[tokio::test]
    async fn the_error_about_an_exit_quotes_the_output() {
        let directory = tempfile::tempdir().unwrap();
        let output = directory.path().join("output");
        let mut command = Command::new("sh");
        let process =
            Process::spawn("sh", command.args(["-c", "echo farewell; exit 3"]), &output).unwrap();
        process.wait(EXIT_MAX).await.unwrap();
        let error = process.check_running().unwrap_err();
        assert!(error.contains("farewell") && error.contains('3'), "{error}");
    }
}
