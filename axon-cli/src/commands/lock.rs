//! `lock` and `elect`: run a job while a lease lasts, and never longer.
//!
//! When the lease cannot be renewed, the job's processes get SIGTERM. A second process, the watchdog, sends SIGKILL before
//! the lease can end: also if this one is stopped or killed.

use crate::connection::Axon;
use crate::failure::{Exit, Failure, Result};
use crate::interrupt::{self, Signals};
use crate::terminal;
use crate::values::{self, Raw};
use axon_core::{Error, Lease, Revision};
use clap::Args;
use rustix::process::{Pid, Signal, getpgid, kill_process, kill_process_group};
use std::collections::HashSet;
use std::ffi::OsString;
use std::fs;
use std::io::{self, IsTerminal};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::Stdio;
use std::sync::mpsc;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

/// The parts of the TTL that are left at SIGTERM and at SIGKILL, and between two checks.
const TERMINATE_AT: u32 = 4;
const KILL_AT: u32 = 16;
const CHECK_EVERY: u32 = 32;

/// Run a command on one machine at a time
///
/// Waits for the lock, runs the command, releases the lock, and exits with the command's code. The command gets
/// AXON_FENCING_TOKEN, which grows with each holder, and no input from a terminal.
///
/// If the lock cannot be renewed, the command and all that it has started get SIGTERM, and SIGKILL before anybody else can
/// get the lock. Then the exit code is 1. Nothing helps if the whole machine is paused, or if both processes of axon get
/// SIGKILL: let what the command changes check the token.
#[derive(Args)]
pub struct Lock {
    /// The name of the lock
    name: Raw,
    #[command(flatten)]
    job: Job,
}

impl Lock {
    pub async fn run(self, axon: &Axon) -> Result {
        let Self { name, job } = self;
        let acquire = async |lease: &Lease, wait| {
            let guard = axon.store.lock_within(&name, wait).lease(lease).await?;
            Ok((guard.token(), guard))
        };
        job.run(axon, acquire).await
    }
}

/// Run a command while this machine is the leader
///
/// Like `axon lock`, with a value that others can read, such as the leader's address. It is that of the oldest key below
/// NAME/, and GET /v1/elections/NAME returns it.
#[derive(Args)]
pub struct Elect {
    /// The name of the election
    name: Raw,
    /// What the others learn about the leader
    value: Raw,
    #[command(flatten)]
    job: Job,
}

impl Elect {
    pub async fn run(self, axon: &Axon) -> Result {
        let Self { name, value, job } = self;
        let acquire = async |lease: &Lease, wait| {
            let election = axon.store.election(&name).lease(lease);
            let leadership = election.campaign_within(value.0.clone(), wait).await?;
            Ok((leadership.token(), leadership))
        };
        job.run(axon, acquire).await
    }
}

#[derive(Args)]
#[command(about = None, long_about = None)]
struct Job {
    /// How long the others wait if this machine dies
    #[arg(long, value_name = "DURATION", default_value = "15s", value_parser = values::duration)]
    ttl: Duration,
    /// Exit with 4 after waiting this long; 0s: do not wait
    #[arg(long, value_name = "DURATION", value_parser = values::duration)]
    wait: Option<Duration>,
    /// The command and its arguments
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

impl Job {
    /// `acquire` returns the fencing token, and what must not be dropped while the job runs.
    async fn run<T>(
        self,
        axon: &Axon,
        acquire: impl AsyncFnOnce(&Lease, Duration) -> Result<(Revision, T), Error>,
    ) -> Result
    where
        T: Held,
    {
        interrupt::set_state("the command was not run");
        // Only a lease may be left, which ends by itself.
        let not_run = |error| Failure::from(error).not_applied();
        let lease = axon.store.lease(self.ttl).await.map_err(not_run)?;
        let signals = &mut interrupt::take_over()?.0;
        let waiting = async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            terminal::say("waiting for the lock");
            std::future::pending().await
        };
        let acquired = tokio::select! {
            acquired = acquire(&lease, self.wait.unwrap_or(Duration::from_hours(100 * 365 * 24))) => acquired.map_err(not_run),
            _ = signals.next() => Err(Exit::Interrupted.because("interrupted")),
            never = waiting => never,
        };
        let (result, _held) = match acquired {
            Ok((token, held)) => {
                (self.supervise(&lease, token, held.lost(), signals).await, Some(held))
            }
            Err(failure) => (Err(failure), None),
        };
        let released = tokio::select! {
            revoked = lease.revoke() => revoked.is_ok(),
            _ = signals.next() => false,
        };
        if !released {
            terminal::say(format_args!(
                "cannot release the lock; it ends within {}",
                humantime::format_duration(self.ttl)
            ));
        }
        result
    }

    async fn supervise(
        &self,
        lease: &Lease,
        token: Revision,
        lost: impl Future<Output = ()>,
        signals: &mut Signals,
    ) -> Result {
        let marker = format!("AXON_LEASE_{}", lease.id());
        let mut watchdog = Command::new(std::env::current_exe()?);
        watchdog
            .args(["watchdog", &marker])
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::null());
        let mut orders = watchdog.spawn()?.stdin.take().expect("it is piped");
        let order = |group: u32| {
            let deadline = uptime() + lease.remaining().saturating_sub(self.ttl / KILL_AT);
            format!("{group} {}\n", deadline.as_millis())
        };
        // This process may be stopped or killed as soon as the job runs.
        orders.write_all(order(0).as_bytes()).await?;
        let mut command = Command::new(&self.command[0]);
        command
            .args(&self.command[1..])
            .env("AXON_FENCING_TOKEN", token.to_string())
            .env(&marker, "1")
            .process_group(0);
        // Reading from the terminal would stop a group in the background.
        command.stdin(if io::stdin().is_terminal() { Stdio::null() } else { Stdio::inherit() });
        let mut child = command.spawn().map_err(Failure::of_file(Path::new(&self.command[0])))?;
        interrupt::set_state("");
        let id = child.id().expect("it was not waited for");
        let signal = |signal| signal_job(id.cast_signed(), &marker, signal);
        let (mut checks, mut is_lost) = (tokio::time::interval(self.ttl / CHECK_EVERY), false);
        let mut lost = std::pin::pin!(lost);
        let status = loop {
            tokio::select! {
                biased;
                _ = checks.tick() => {
                    // Nobody else would stop the job.
                    if !is_lost && orders.write_all(order(id).as_bytes()).await.is_err() {
                        signal(Signal::KILL);
                        is_lost = true;
                    }
                    if !is_lost && lease.remaining() < self.ttl / TERMINATE_AT {
                        signal(Signal::TERM);
                        is_lost = true;
                    }
                }
                () = &mut lost, if !is_lost => {
                    // Somebody else may have the lock already.
                    signal(Signal::KILL);
                    is_lost = true;
                }
                status = child.wait() => break status?,
                received = signals.next() => signal(received),
            }
        };
        // What the job has left behind must not outlast the lock.
        signal(Signal::KILL);
        let _ = orders.write_all(b"done\n").await;
        match status.code().or(status.signal().map(|signal| 128 + signal)) {
            _ if is_lost => Err(Exit::Failed
                .because("the lock was lost, or could not be renewed; the command was ended")),
            Some(0) => Ok(()),
            code => Err(Exit::Child(code.unwrap_or(1) as u8).because("")),
        }
    }
}

/// A lock or a leadership.
trait Held {
    async fn lost(&self);
}

impl Held for axon_core::LockGuard {
    async fn lost(&self) {
        self.lost().await;
    }
}

impl Held for axon_core::Leadership {
    async fn lost(&self) {
        self.lost().await;
    }
}

/// Sends `signal` to the process group of a job, and to the processes that have left it, as `timeout` and `setsid` do. These
/// are found by the variable `marker`, which they inherit, where there is `/proc`.
fn signal_job(group: i32, marker: &str, signal: Signal) {
    let group = Pid::from_raw(group);
    let _ = group.map(|group| kill_process_group(group, signal));
    let variable = format!("{marker}=1");
    let (mut signalled, mut empty_scans) = (HashSet::new(), 0);
    while empty_scans < 2 {
        let processes = fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(|entry| {
            let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
            let environment = fs::read(entry.path().join("environ")).ok()?;
            let is_marked =
                environment.split(|byte| *byte == 0).any(|it| it == variable.as_bytes());
            (is_marked && getpgid(Some(pid)).ok() != group && signalled.insert(pid)).then_some(pid)
        });
        let found = processes.filter(|pid| kill_process(*pid, signal).is_ok()).count();
        if signal != Signal::KILL {
            return;
        }
        // A process may have started another one meanwhile, and shows no variables during an `exec`.
        empty_scans = if found == 0 { empty_scans + 1 } else { 0 };
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// The monotonic clock, which processes share.
fn uptime() -> Duration {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
    Duration::try_from(now).unwrap_or_default()
}

/// Kill a job at a deadline, or when standard input ends
#[derive(Args)]
pub struct Watchdog {
    marker: String,
}

impl Watchdog {
    /// Each line of the input has the group, 0 before the job has one, and a new deadline. Any other line ends the watch.
    pub fn run(self) -> Result {
        let _signals = interrupt::take_over()?;
        let (sender, orders) = mpsc::sync_channel(1);
        std::thread::spawn(move || {
            io::stdin().lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        let (mut group, mut left) = (None, Duration::MAX);
        while let Ok(order) = orders.recv_timeout(left) {
            let parsed = order
                .split_once(' ')
                .and_then(|(id, millis)| id.parse().ok().zip(millis.parse().ok()));
            let Some((id @ (0 | 2..), deadline)) = parsed else { return Ok(()) };
            (group, left) = (Some(id), Duration::from_millis(deadline).saturating_sub(uptime()));
        }
        group.inspect(|group| signal_job(*group, &self.marker, Signal::KILL));
        Ok(())
    }
}
