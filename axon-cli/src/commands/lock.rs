//! `lock` and `elect`: run a job while a lease lasts, and never longer. `leader` shows who won.
//!
//! When the lease cannot be renewed, the job's processes get SIGTERM. A second process, the
//! [watchdog](Watchdog), sends SIGKILL before the lease can end. It is a process of its own because
//! the job must also end in time if `axon` itself is stopped or killed.

use super::children::{Children, exit_like};
use crate::connection::Axon;
use crate::failure::{Failure, FailureCode, Result};
use crate::values::{self, Raw};
use crate::{interrupt, terminal};
use axon_core::serve::Names;
use axon_core::wire::kv;
use axon_core::{Error, Lease, LockGuard, Revision};
use axon_server::cli::signals::StopSignals;
use clap::Args;
use procfs_core::FromRead;
use procfs_core::process::Stat;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use std::collections::HashSet;
use std::convert::Infallible;
use std::ffi::OsString;
use std::fs;
use std::io::{self, IsTerminal};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Stdio;
use std::sync::mpsc;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::process::{ChildStdin, Command};

/// The job gets SIGTERM when 1/4 of the TTL is left.
const TERMINATE_DIVISOR: u32 = 4;
/// The job gets SIGKILL when 1/16 of the TTL is left.
const KILL_DIVISOR: u32 = 16;
/// How often the lease is checked in each TTL.
const CHECKS_PER_TTL: u32 = 32;
/// The wait without `--wait`: a hundred years.
const FOREVER: Duration = Duration::from_hours(100 * 365 * 24);
/// What the watchdog is told instead of a process group, before the job has one.
const NO_GROUP: i32 = 0;

/// Run a command while holding a lock
///
/// Waits for the lock, runs your command, releases the lock, and exits with the command's exit
/// code. The command receives a fencing token in AXON_FENCING_TOKEN, which increases with each new
/// holder. The command cannot read from the terminal. When it exits, the processes that it has left
/// running are killed.
///
/// If the lock cannot be renewed, the command and its child processes receive SIGTERM, followed by
/// SIGKILL before anyone else can acquire the lock. axon then exits with code 1.
///
/// The command cannot be stopped in time if the whole machine is paused, or if both axon and its
/// watchdog process receive SIGKILL. To be safe in those cases, have the protected resource check
/// the fencing token.
#[derive(Args)]
pub struct LockArgs {
    /// The name of the lock
    name: Raw,
    #[command(flatten)]
    job: JobArgs,
}

impl LockArgs {
    pub async fn run(self, axon: &Axon) -> Result {
        let Self { name, job } = self;
        let acquire =
            async |lease: &Lease, wait| axon.store.lock_within(&name, wait).reentrant(lease).await;
        job.run(axon, acquire).await
    }
}

/// Join an election and run a command while this machine is the leader
///
/// Works like `axon lock`, but also publishes a value, such as the leader's address. Other clients
/// can read the value with `axon leader NAME` or GET /v1/elections/NAME.
#[derive(Args)]
pub struct Elect {
    /// The name of the election
    name: Raw,
    /// The value to publish while this machine is the leader
    value: Raw,
    #[command(flatten)]
    job: JobArgs,
}

impl Elect {
    pub async fn run(self, axon: &Axon) -> Result {
        let Self { name, value, job } = self;
        let acquire = async |lease: &Lease, wait| {
            let election = axon.store.election(&name).reentrant(lease);
            election.campaign_within(value.0.clone(), wait).await.map(LockGuard::from)
        };
        job.run(axon, acquire).await
    }
}

/// Show the current leader of an election
///
/// Prints the value that the leader published. Exits with code 3 if the election has no leader. To
/// see which node leads the cluster itself, use `axon status`.
#[derive(Args)]
pub struct LeaderArgs {
    /// The name of the election
    election: Raw,
}

impl LeaderArgs {
    pub async fn run(self, axon: &Axon) -> Result {
        let name = &self.election;
        let Some(leader) = axon.store.election(name).leader().await? else {
            return Err(FailureCode::Absent.because(format!("election {name} has no leader")));
        };

        if axon.json {
            return terminal::json(&kv::Envelope::new(&leader));
        }
        terminal::value(&leader.value)
    }
}

#[derive(Args)]
#[command(about = None, long_about = None)]
struct JobArgs {
    /// How long others have to wait if this machine fails
    #[arg(long, value_name = "DURATION", default_value = "15s", value_parser = values::duration)]
    ttl: Duration,
    /// Give up and exit with code 4 after this long. Use 0 to try once without waiting
    #[arg(long, value_name = "DURATION", value_parser = values::duration)]
    wait: Option<Duration>,
    /// If the command succeeds, spare the processes that it has left running, such as a daemon.
    /// They then run without the lock
    #[arg(long)]
    leave_running: bool,
    /// The command and its arguments
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

impl JobArgs {
    /// Takes a lease, waits for `acquire` with it, runs the job, and revokes the lease.
    async fn run(
        self,
        axon: &Axon,
        acquire: impl AsyncFnOnce(&Lease, Duration) -> Result<LockGuard, Error>,
    ) -> Result {
        // An unknown outcome leaves at most a lease behind, which ends by itself.
        interrupt::set_state("the command was not run");
        let not_run = |error| Failure::from(error).not_applied();
        let lease = axon.store.lock_lease(self.ttl).await.map_err(not_run)?;

        // From here on a signal must not end this process before it has revoked the lease.
        let mut taken_over = interrupt::take_over()?;
        let signals = &mut taken_over.signals;

        // All processes of the job inherit this variable, by which `signal_job` finds them.
        let marker = format!("AXON_LEASE_{}", lease.id());

        // This program's file may be replaced or deleted during the wait.
        let watchdog = WatchdogInput::spawn(&marker)?;

        let acquired = tokio::select! {
            acquired = acquire(&lease, self.wait.unwrap_or(FOREVER)) => acquired.map_err(not_run),
            _ = signals.next() => Err(FailureCode::Interrupted.because("interrupted")),
            never = announce_wait() => match never {},
        };

        let result = match &acquired {
            Ok(held) => self.supervise(&lease, held, watchdog, &marker, signals).await,
            Err(failure) => Err(failure.clone()),
        };

        // Revoking the lease releases the lock, or leaves its queue.
        let is_released = tokio::select! {
            revoked = lease.revoke() => revoked.is_ok(),
            () = signals.hurry() => false,
        };
        if !is_released {
            let ttl = humantime::format_duration(self.ttl);
            terminal::say(format_args!("cannot release the lock; it will expire within {ttl}"));
        }
        result
    }

    /// Runs the job to its end, forwards signals to it, and ends it if the lock is in danger.
    async fn supervise(
        &self,
        lease: &Lease,
        held: &LockGuard,
        mut watchdog: WatchdogInput,
        marker: &str,
        signals: &mut StopSignals,
    ) -> Result {
        let kill_at = || uptime() + lease.remaining().saturating_sub(self.ttl / KILL_DIVISOR);

        // Arm the watchdog first: this process may be stopped or killed as soon as the job runs.
        watchdog.arm(NO_GROUP, kill_at()).await?;

        let mut children = Children::new()?;
        let job = self.spawn(held.token(), marker)?;
        interrupt::clear_state();
        let group = job.as_raw_pid();
        let signal = |signal| signal_job(group, marker, signal);

        let mut checks = tokio::time::interval(self.ttl / CHECKS_PER_TTL);
        let mut lost = std::pin::pin!(held.lost());
        let mut is_lost = false;
        let status = loop {
            tokio::select! {
                biased;
                _ = checks.tick() => {
                    // Once the lock counts as lost, the watchdog keeps its last deadline.
                    if is_lost {
                        continue;
                    }

                    if watchdog.arm(group, kill_at()).await.is_err() {
                        // The watchdog is gone, so nothing would stop the job if this process died.
                        signal(Signal::KILL);
                        is_lost = true;
                    } else if lease.remaining() < self.ttl / TERMINATE_DIVISOR {
                        signal(Signal::TERM);
                        is_lost = true;
                    }
                }
                () = &mut lost, if !is_lost => {
                    // Somebody else may have the lock already.
                    signal(Signal::KILL);
                    is_lost = true;
                }
                status = children.wait(Some(job)) => break status,
                received = signals.next() => signal(received),
            }
        };

        // What the job has left behind must not outlast the lock, unless the user says so.
        let has_succeeded = status.success() && !is_lost;
        if !(has_succeeded && self.leave_running) {
            let left = count_processes(group, marker);
            signal(Signal::KILL);
            if has_succeeded {
                warn_of_killed(left);
            }
        }
        watchdog.disarm().await;

        if is_lost {
            let message =
                "the lock was lost or could not be renewed, so the command was terminated";
            return Err(FailureCode::Failed.because(message));
        }
        exit_like(status)
    }

    /// Starts the job in a process group of its own, with the variable `marker`.
    fn spawn(&self, token: Revision, marker: &str) -> Result<Pid> {
        // Reading from the terminal would stop a group in the background.
        let stdin = if io::stdin().is_terminal() { Stdio::null() } else { Stdio::inherit() };

        let program = &self.command[0];
        std::process::Command::new(program)
            .args(&self.command[1..])
            .env("AXON_FENCING_TOKEN", token.to_string())
            .env(marker, "1")
            .process_group(0)
            .stdin(stdin)
            .spawn()
            .map(|child| Pid::from_child(&child))
            .map_err(Failure::of_file(Path::new(program)))
    }
}

fn warn_of_killed(processes: usize) {
    if processes > 0 {
        let noun = if processes == 1 { "process" } else { "processes" };
        terminal::say(format_args!(
            "warning: killed {processes} {noun} that the command left running; to start a daemon, \
             pass --leave-running"
        ));
    }
}

/// Tells the user after a second that the lock is still awaited. Never completes.
async fn announce_wait() -> Infallible {
    tokio::time::sleep(Duration::from_secs(1)).await;
    terminal::say("waiting for the lock");
    std::future::pending().await
}

/// Sends `signal` to the process group of a job, and to the processes that have left the group, as
/// those of `timeout` and `setsid` do. These are found by the variable `marker`, which they
/// inherit.
fn signal_job(group: i32, marker: &str, signal: Signal) {
    let group = Pid::from_raw(group);
    if let Some(group) = group {
        let _ = kill_process_group(group, signal);

        // A job that has tried to read the terminal is stopped, and would not handle the signal.
        let _ = kill_process_group(group, Signal::CONT);
    }

    // SIGKILL must reach everything. A process may start another one during a scan, and shows no
    // variables during an `exec`, so the scan is repeated until it has found nothing twice in a
    // row.
    let mut signaled = HashSet::new();
    let mut empty_scans = 0;
    while empty_scans < 2 {
        let mut found_any = false;
        for pid in processes().filter(|pid| is_marked(*pid, marker)) {
            let has_left_group = group_of(pid) != group.map(Pid::as_raw_pid);
            if has_left_group && signaled.insert(pid) {
                found_any |= kill_process(pid, signal).is_ok();
            }
        }
        if signal != Signal::KILL {
            return;
        }

        empty_scans = if found_any { 0 } else { empty_scans + 1 };
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Returns all processes; none on a system without `/proc`.
fn processes() -> impl Iterator<Item = Pid> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?))
}

/// Reports whether a process has the variable `marker`.
fn is_marked(pid: Pid, marker: &str) -> bool {
    let environment = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
    let mut variables = environment.split(|byte| *byte == 0);
    variables.any(|variable| variable.strip_prefix(marker.as_bytes()) == Some(b"=1"))
}

/// Returns the group of a process, unless it has exited. `getpgid` cannot return the group 0, which
/// the kernel's threads and the processes that enter a container have.
fn group_of(pid: Pid) -> Option<i32> {
    let stat = Stat::from_file(format!("/proc/{pid}/stat")).ok()?;
    (stat.state != 'Z').then_some(stat.pgrp)
}

/// Counts the processes that [`signal_job`] would reach.
fn count_processes(group: i32, marker: &str) -> usize {
    processes().filter(|pid| group_of(*pid) == Some(group) || is_marked(*pid, marker)).count()
}

/// Reads the monotonic clock, which processes share.
fn uptime() -> Duration {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
    Duration::try_from(now).unwrap_or_default()
}

/// The pipe to a [`Watchdog`]. If it is dropped while the watchdog is armed, the job is killed.
struct WatchdogInput(ChildStdin);

impl WatchdogInput {
    /// Starts a watchdog, in a process group of its own so that signals to `axon`'s group spare it.
    fn spawn(marker: &str) -> io::Result<Self> {
        let mut watchdog = Command::new(std::env::current_exe()?)
            .args(Names::current().client.split(' ').skip(1))
            .args(["kill-on-expiry", marker])
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()?;
        Ok(Self(watchdog.stdin.take().expect("it is piped")))
    }

    /// Has the job killed at the [`uptime`] `deadline`, unless another order arrives before.
    async fn arm(&mut self, group: i32, deadline: Duration) -> io::Result<()> {
        let line = format!("{group} {}\n", deadline.as_millis());
        self.0.write_all(line.as_bytes()).await
    }

    async fn disarm(mut self) {
        let _ = self.0.write_all(b"done\n").await;
    }
}

/// A line that [`WatchdogInput::arm`] has written.
struct WatchdogCommand {
    group: i32,
    deadline: Duration,
}

impl WatchdogCommand {
    fn parse(line: &str) -> Option<Self> {
        let (group, millis) = line.split_once(' ')?;
        let group = group.parse().ok()?;
        let deadline = Duration::from_millis(millis.parse().ok()?);

        // To kill(2), the group 1 means all processes.
        matches!(group, NO_GROUP | 2..).then_some(Self { group, deadline })
    }
}

/// Kill a job at a deadline, or when standard input ends
#[derive(Args)]
pub struct Watchdog {
    marker: String,
}

impl Watchdog {
    /// Follows the orders on standard input. Any other line ends the watchdog, and spares the job.
    pub fn run(self) -> Result {
        let _signals = interrupt::take_over()?;

        // A thread reads, because standard input has no timeout.
        let (sender, lines) = mpsc::sync_channel(1);
        std::thread::spawn(move || {
            io::stdin().lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });

        let mut group = None;
        let mut time_left = Duration::MAX;
        while let Ok(line) = lines.recv_timeout(time_left) {
            let Some(order) = WatchdogCommand::parse(&line) else { return Ok(()) };
            group = Some(order.group);
            time_left = order.deadline.saturating_sub(uptime());
        }

        // The deadline has passed, or `axon` is gone.
        if let Some(group) = group {
            signal_job(group, &self.marker, Signal::KILL);
        }
        Ok(())
    }
}
