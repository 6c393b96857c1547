//! Starts, watches, stops and adopts processes.
//!
//! When a launcher is killed, its nodes keep running, and the next launcher adopts them
//! ([`Process::adopt`]). Process ids are not stored, because they may be stale or reused. Instead,
//! the launcher looks for the process whose command line has the replica's directory, pins it with
//! a pidfd, and checks the command line again. From then on, signals go through the pidfd. Only the
//! exit code of an adopted process stays unknown, since it is not a child.
//!
//! * Only processes of the launcher's own user are adopted: anyone can write a command line.
//! * A process has its own process group, so it gets no terminal signal meant for the launcher.
//! * A signal goes only to the process that was started or adopted, never to a reused id.
//! * Dropping a [`Process`] leaves it running.
//!
//! Adoption needs Linux. Elsewhere an orphaned process shows as a port in use.

use crate::data_dir::logs;
use axon_server::exit_code;
use rustix::process::{Pid, Signal};
use std::ffi::OsString;
use std::fmt;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::{Duration, SystemTime};
use tokio::process::{Child, Command};

/// Interval between checks whether an adopted process has exited.
#[cfg(target_os = "linux")]
const POLL_EVERY: Duration = Duration::from_millis(100);

/// A command line, and the file for its output.
#[derive(Debug, Clone)]
pub struct Launch {
    pub program: PathBuf,
    pub args: Vec<OsString>,
    /// Variables of the launcher's environment that it does not inherit.
    pub unset: &'static [&'static str],
    /// The file that its output is appended to.
    pub log: PathBuf,
}

impl Launch {
    /// Appends `flag value` to the command line.
    pub fn option(&mut self, flag: &str, value: impl Into<OsString>) {
        self.args.extend([flag.into(), value.into()]);
    }

    fn command(&self) -> Command {
        let mut command = Command::new(&self.program);
        for name in self.unset {
            command.env_remove(name);
        }
        command.args(&self.args).stdin(Stdio::null()).process_group(0);
        command
    }
}

/// How a process ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExitReason {
    Code(u8),
    Signal(i32),
    /// The process was adopted, or waiting for it failed.
    Unknown,
}

impl ExitReason {
    /// The exit code, if there was one.
    pub fn code(self) -> Option<u8> {
        match self {
            Self::Code(code) => Some(code),
            Self::Signal(_) | Self::Unknown => None,
        }
    }

    fn from_status(status: ExitStatus) -> Self {
        match (status.code(), status.signal()) {
            (Some(code), _) => Self::Code(code as u8),
            (None, Some(signal)) => Self::Signal(signal),
            (None, None) => Self::Unknown,
        }
    }
}

impl fmt::Display for ExitReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Code(code) => {
                let what = match *code {
                    0 => "stopped",
                    exit_code::FAILED => "could not start",
                    exit_code::USAGE => "rejected its arguments",
                    exit_code::HALTED => "halted after a fault",
                    exit_code::REMOVED => "was removed from the cluster",
                    exit_code::QUARANTINED => "halted for good",
                    exit_code::DISK_FULL => "stopped because its disk is full",
                    exit_code::SHORTAGE => "ran out of file descriptors, memory or threads",
                    _ => "exited",
                };
                write!(f, "{what} (code {code})")
            }
            Self::Signal(signal) => write!(f, "was killed (signal {signal})"),
            Self::Unknown => f.write_str("exited (started by an earlier launcher; code unknown)"),
        }
    }
}

/// A running process.
#[derive(Debug)]
pub struct Process {
    pid: u32,
    started: SystemTime,
    kind: ProcessKind,
}

#[derive(Debug)]
enum ProcessKind {
    Child(Child),
    #[cfg(target_os = "linux")]
    Adopted(std::os::fd::OwnedFd),
}

impl Process {
    /// Starts a process.
    ///
    /// # Errors
    /// When the log cannot be opened, or the program cannot be executed.
    pub fn spawn(launch: &Launch) -> io::Result<Self> {
        let log = logs::open(&launch.log)?;
        let child = launch.command().stdout(log.try_clone()?).stderr(log).spawn()?;
        let pid = child.id().expect("a child that was never waited for has an id");
        Ok(Self { pid, started: SystemTime::now(), kind: ProcessKind::Child(child) })
    }

    /// Finds a running process with the arguments `flag value` on its command line.
    #[cfg(target_os = "linux")]
    pub fn adopt(flag: &str, value: &Path) -> Option<Self> {
        let own_pid = std::process::id();
        let entries = std::fs::read_dir("/proc").ok()?.flatten();
        let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());

        for pid in pids {
            if pid == own_pid || !holds_argument(pid, flag, value) {
                continue;
            }
            let Some(pidfd) = open_pidfd(pid) else { continue };

            // The id may have been reused before the pidfd pinned the process.
            if holds_argument(pid, flag, value) {
                let started = started(pid).unwrap_or_else(SystemTime::now);
                return Some(Self { pid, started, kind: ProcessKind::Adopted(pidfd) });
            }
        }
        None
    }

    /// Returns nothing: this needs Linux.
    #[cfg(not(target_os = "linux"))]
    pub fn adopt(_flag: &str, _value: &Path) -> Option<Self> {
        None
    }

    /// Returns whether it was started by an earlier launcher.
    pub fn is_adopted(&self) -> bool {
        !matches!(self.kind, ProcessKind::Child(_))
    }

    /// Returns whether `flag value` is on its command line.
    pub fn was_given(&self, flag: &str, value: &Path) -> bool {
        holds_argument(self.pid, flag, value)
    }

    /// Its process id.
    pub fn pid(&self) -> u32 {
        self.pid
    }

    /// When it was started; for an adopted process, as far as it is known.
    pub fn started(&self) -> SystemTime {
        self.started
    }

    /// Waits until it exits. Cancel safe; must not be called again after it has returned.
    pub async fn exited(&mut self) -> ExitReason {
        match &mut self.kind {
            ProcessKind::Child(child) => match child.wait().await {
                Ok(status) => ExitReason::from_status(status),
                Err(error) => {
                    tracing::error!(pid = self.pid, %error, "cannot wait for a process");
                    ExitReason::Unknown
                }
            },
            #[cfg(target_os = "linux")]
            ProcessKind::Adopted(fd) => {
                while !has_ended(fd) {
                    tokio::time::sleep(POLL_EVERY).await;
                }
                ExitReason::Unknown
            }
        }
    }

    /// Sends SIGTERM.
    pub fn terminate(&self) {
        self.signal(Signal::TERM);
    }

    /// Sends SIGKILL.
    pub fn kill(&self) {
        self.signal(Signal::KILL);
    }

    fn signal(&self, signal: Signal) {
        let sent = match &self.kind {
            ProcessKind::Child(child) => {
                // `id` is `None` once the child was reaped, so a reused id is never signaled.
                let Some(pid) = child.id().and_then(to_pid) else { return };
                rustix::process::kill_process(pid, signal)
            }
            #[cfg(target_os = "linux")]
            ProcessKind::Adopted(fd) => rustix::process::pidfd_send_signal(fd, signal),
        };

        match sent {
            // `SRCH`: the process has exited in the meantime.
            Ok(()) | Err(rustix::io::Errno::SRCH) => {}
            Err(error) => tracing::error!(pid = self.pid, %error, "cannot signal a process"),
        }
    }
}

fn to_pid(id: u32) -> Option<Pid> {
    Pid::from_raw(i32::try_from(id).ok()?)
}

#[cfg(target_os = "linux")]
fn open_pidfd(pid: u32) -> Option<std::os::fd::OwnedFd> {
    use rustix::process::{PidfdFlags, pidfd_open};
    pidfd_open(to_pid(pid)?, PidfdFlags::empty()).ok()
}

/// A pidfd becomes readable when its process exits, and stays so.
#[cfg(target_os = "linux")]
fn has_ended(pidfd: &std::os::fd::OwnedFd) -> bool {
    use rustix::event::{PollFd, PollFlags, Timespec, poll};
    let mut polled = [PollFd::new(pidfd, PollFlags::IN)];
    let no_wait = Timespec { tv_sec: 0, tv_nsec: 0 };
    // An interrupted call is repeated at the next check.
    poll(&mut polled, Some(&no_wait)).is_ok_and(|ready| ready > 0)
}

/// Returns whether a process of this user has `flag value` on its command line.
fn holds_argument(pid: u32, flag: &str, value: &Path) -> bool {
    let owner = std::fs::metadata(format!("/proc/{pid}")).map(|found| found.uid());
    if owner.is_ok_and(|owner| owner != rustix::process::geteuid().as_raw()) {
        return false;
    }

    // Empty for a process that has exited, for a kernel thread, and on systems other than Linux.
    let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let args: Vec<&[u8]> = line.split(|byte| *byte == 0).collect();
    args.windows(2).any(|pair| pair == [flag.as_bytes(), value.as_os_str().as_bytes()])
}

/// Runs a process until it exits, for `timeout` at most. Returns its exit and its standard error,
/// which is also appended to the log.
pub async fn run_to_end(launch: &Launch, timeout: Duration) -> io::Result<(ExitReason, String)> {
    let running = launch
        .command()
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?
        .wait_with_output();
    let Ok(output) = tokio::time::timeout(timeout, running).await else {
        return Err(io::Error::new(
            io::ErrorKind::TimedOut,
            format!("timed out after {timeout:?}"),
        ));
    };
    let output = output?;

    if let Err(error) = io::Write::write_all(&mut logs::open(&launch.log)?, &output.stderr) {
        tracing::warn!(log = %launch.log.display(), %error, "cannot write a log");
    }
    let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    Ok((ExitReason::from_status(output.status), stderr))
}

/// Returns when a process was started, by the current wall clock; `None` if it has exited, or
/// without `/proc`.
fn started(pid: u32) -> Option<SystemTime> {
    use procfs_core::{FromRead, Uptime, process::Stat};
    let ticks = Stat::from_file(format!("/proc/{pid}/stat")).ok()?.starttime;
    let since_boot = ticks as f64 / rustix::param::clock_ticks_per_second().max(1) as f64;
    let uptime = Uptime::from_file("/proc/uptime").ok()?.uptime_duration();
    SystemTime::now().checked_sub(uptime.saturating_sub(Duration::from_secs_f64(since_boot)))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use tokio::time::timeout;

    const SOON: Duration = Duration::from_secs(10);

    /// A shell script as the process; `$1 $2 $3` are `run --data-dir <directory>`.
    fn script(directory: &Path, text: &str) -> Launch {
        let data = directory.join("data");
        Launch {
            program: "/bin/sh".into(),
            args: ["-c", text, "axon-server", "run", "--data-dir"]
                .map(OsString::from)
                .into_iter()
                .chain([data.into_os_string()])
                .collect(),
            unset: &["CARGO_MANIFEST_DIR"],
            log: directory.join("node.log"),
        }
    }

    async fn until_logged(launch: &Launch, line: &str) {
        timeout(SOON, async {
            while !logs::tail(&launch.log, 50).iter().any(|found| found == line) {
                tokio::task::yield_now().await;
            }
        })
        .await
        .unwrap();
    }

    #[tokio::test]
    async fn output_goes_to_the_log_and_the_exit_code_is_returned() {
        let directory = tempfile::tempdir().unwrap();
        for code in [0, 1, 2, 3, 4] {
            let text = format!("echo out {code}; echo err {code} >&2; exit {code}");
            let launch = script(directory.path(), &text);
            let mut process = Process::spawn(&launch).unwrap();
            assert_eq!(timeout(SOON, process.exited()).await.unwrap(), ExitReason::Code(code));
            assert_eq!(logs::tail(&launch.log, 2), [format!("out {code}"), format!("err {code}")]);
        }
    }

    #[tokio::test]
    async fn a_process_does_not_inherit_unset_variables() {
        let directory = tempfile::tempdir().unwrap();
        assert!(std::env::var_os("CARGO_MANIFEST_DIR").is_some());
        let launch = script(directory.path(), "test -n \"$CARGO_MANIFEST_DIR\" && exit 1; exit 0");
        let plain = Launch { unset: &[], ..launch.clone() };
        for (launch, code) in [(launch, 0), (plain, 1)] {
            let mut process = Process::spawn(&launch).unwrap();
            assert_eq!(timeout(SOON, process.exited()).await.unwrap(), ExitReason::Code(code));
        }
    }

    #[tokio::test]
    async fn terminate_lets_a_process_stop_in_order() {
        let directory = tempfile::tempdir().unwrap();
        let launch = script(
            directory.path(),
            "trap 'echo stopping; exit 0' TERM; echo ready; while :; do :; done",
        );
        let mut process = Process::spawn(&launch).unwrap();
        until_logged(&launch, "ready").await;
        process.terminate();
        assert_eq!(timeout(SOON, process.exited()).await.unwrap(), ExitReason::Code(0));
        assert_eq!(logs::tail(&launch.log, 1), ["stopping"]);
        // Its id may be reused by now: this must not signal another process.
        process.kill();
    }

    #[tokio::test]
    async fn a_process_that_ignores_terminate_is_killed() {
        let directory = tempfile::tempdir().unwrap();
        let launch = script(directory.path(), "trap '' TERM; echo ready; while :; do :; done");
        let mut process = Process::spawn(&launch).unwrap();
        until_logged(&launch, "ready").await;
        process.terminate();
        process.kill();
        assert_eq!(timeout(SOON, process.exited()).await.unwrap(), ExitReason::Signal(9));
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn a_process_left_by_an_earlier_launcher_is_adopted_and_stopped() {
        let directory = tempfile::tempdir().unwrap();
        let data = directory.path().join("data");
        assert!(Process::adopt("--data-dir", &data).is_none());
        let launch = script(directory.path(), "echo ready; while :; do :; done");
        let mut own = Process::spawn(&launch).unwrap();
        until_logged(&launch, "ready").await;
        assert!(Process::adopt("--data-dir", directory.path()).is_none());

        let mut adopted = Process::adopt("--data-dir", &data).unwrap();
        assert_eq!(adopted.pid(), own.pid());
        assert!(
            timeout(Duration::from_millis(50), adopted.exited()).await.is_err(),
            "it still runs"
        );

        adopted.terminate();
        assert_eq!(timeout(SOON, adopted.exited()).await.unwrap(), ExitReason::Unknown);
        assert_eq!(timeout(SOON, own.exited()).await.unwrap(), ExitReason::Signal(15));
        adopted.kill();
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    #[ignore = "needs root"]
    async fn a_process_of_another_user_is_not_adopted() {
        let directory = tempfile::tempdir().unwrap();
        let launch = script(directory.path(), "while :; do :; done");
        let mut other = launch.command().uid(65_534).kill_on_drop(true).spawn().unwrap();
        let pid = other.id().unwrap();
        let begins = async {
            while !std::fs::read(format!("/proc/{pid}/cmdline")).unwrap().starts_with(b"/bin/sh") {
                tokio::task::yield_now().await;
            }
        };
        timeout(SOON, begins).await.unwrap();
        assert!(Process::adopt("--data-dir", &directory.path().join("data")).is_none());
        other.kill().await.unwrap();
    }

    #[tokio::test]
    async fn a_process_that_runs_to_its_end_returns_its_error() {
        let directory = tempfile::tempdir().unwrap();
        let launch = script(directory.path(), "echo 'directory holds a replica' >&2; exit 1");
        let (exit, stderr) = run_to_end(&launch, SOON).await.unwrap();
        assert_eq!((exit, stderr.as_str()), (ExitReason::Code(1), "directory holds a replica"));
        assert_eq!(logs::tail(&launch.log, 1), ["directory holds a replica"]);
        let slow = script(directory.path(), "while :; do :; done");
        let error = run_to_end(&slow, Duration::from_millis(20)).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    }
}
