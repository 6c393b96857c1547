//! The task of one supervised node: it owns the node's process and keeps it in the desired state.
//!
//! [`lifecycle`] decides the transitions; this task executes their outputs.
//!
//! * A node has at most one process: only this task starts one, and first it looks for one that an earlier
//!   launcher left.
//! * The [`View`] is never older than the last transition, so a stopped node is never shown as running.
//! * An adopted process is signalled only if no other server responds at the node's address, which is checked right
//!   before.
//! * Transitions that matter to operators become events, here and nowhere else.
//! * The process survives the task, which ends when its [`NodeHandle`] is dropped.

use super::client::{NodeClient, Observation};
use super::lifecycle::{self, End, Input, Output, Phase, STOP_GRACE};
use super::process::{ExitReason, Launch, Process};
use super::view::{LastExit, View};
use crate::data_dir::logs::{self, follow::Log};
use crate::data_dir::manifest::NodeName;
use crate::error::ControlError;
use axon_core::ClusterId;
use axon_dashboard::events::EventLog;
use axon_dashboard::wire::{Event, Exit, Severity, millis};
use futures_util::future::{BoxFuture, FutureExt, OptionFuture};
use std::io;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::sync::{Mutex, mpsc, oneshot, watch};
use tokio::time::Instant;

/// Interval between probes of a node that runs, and of one that has not responded yet.
const PROBE_EVERY: Duration = Duration::from_millis(500);
const PROBE_EVERY_AT_START: Duration = Duration::from_millis(50);

/// How long after its start a node that is not ready yet is probed as often as at its start.
const EAGER_FOR: Duration = Duration::from_secs(10);

/// Consecutive failed probes after which a node counts as unresponsive.
const UNRESPONSIVE_AFTER: u32 = 2;

/// Interval between checks of the log's size.
const ROTATE_EVERY: Duration = Duration::from_secs(10);

/// Lines of the log that are stored with the exit of a process.
const LAST_LINES: usize = 50;

/// The name, port and files of a node. They never change.
#[derive(Debug)]
pub struct Location {
    pub name: NodeName,
    pub cluster: ClusterId,
    pub api_port: u16,
    /// Its replica's directory, absolute.
    pub replica: std::path::PathBuf,
    pub log: Log,
}

#[derive(Debug)]
enum Command {
    Start,
    Stop,
    Close,
    Kill,
}

/// A handle on a supervised node.
#[derive(Debug, Clone)]
pub struct NodeHandle {
    pub location: Arc<Location>,
    /// Held while it is started, stopped or deleted on request, so that requests do not interleave.
    pub order: Arc<Mutex<()>>,
    commands: mpsc::Sender<(Command, oneshot::Sender<()>)>,
    view: watch::Receiver<View>,
}

/// Prepares the node's directory and returns the command line that starts the node now.
pub type MakeLaunch = Box<dyn Fn() -> io::Result<Launch> + Send + Sync>;

impl NodeHandle {
    /// Starts the task of a node. It adopts a process that an earlier launcher left, and starts none.
    pub fn supervise(
        location: Location,
        make_launch: MakeLaunch,
        client: NodeClient,
        events: Arc<EventLog>,
    ) -> Self {
        let location = Arc::new(location);
        let (commands, inbox) = mpsc::channel(16);
        let since = millis(SystemTime::now());
        let (publish, view) = watch::channel(View { since, ..View::default() });
        let mut task = Task {
            location: Arc::clone(&location),
            make_launch,
            client,
            events,
            publish,
            process: None,
            probe: None,
            misses: 0,
            eager_until: Instant::now(),
            timer: None,
            closed: false,
        };
        task.adopt();
        tokio::spawn(task.run(inbox));
        Self { location, order: Arc::default(), commands, view }
    }

    pub fn name(&self) -> &NodeName {
        &self.location.name
    }

    pub fn view(&self) -> View {
        self.view.borrow().clone()
    }

    /// Starts the node, without waiting for it to respond.
    pub async fn start(&self) {
        self.send(Command::Start).await;
    }

    /// Stops the node, without waiting for it to exit.
    pub async fn stop(&self) {
        self.send(Command::Stop).await;
    }

    /// Stops it; this launcher never starts it again.
    pub async fn close(&self) {
        self.send(Command::Close).await;
    }

    /// Kills its process, if it has one.
    pub async fn kill(&self) {
        self.send(Command::Kill).await;
    }

    /// Waits for a state that is `wanted`, no longer than `deadline`; returns whether it was reached.
    pub async fn until(&self, deadline: Duration, wanted: impl FnMut(&View) -> bool) -> bool {
        let mut view = self.view.clone();
        let reached = tokio::time::timeout(deadline, view.wait_for(wanted)).await;
        matches!(reached, Ok(Ok(_)))
    }

    /// Waits until it has no process; one that does not stop in time is killed.
    /// Fails if the killed process has not exited.
    pub async fn until_stopped(&self) -> Result<(), ControlError> {
        if self.until(STOP_GRACE * 2, |view| view.pid.is_none()).await {
            return Ok(());
        }
        Err(ControlError::Internal(format!("{} was killed and has not exited", self.name())))
    }

    async fn send(&self, command: Command) {
        let (done, wait) = oneshot::channel();
        // Both fail only if the task is gone, that is, when the runtime shuts down.
        if self.commands.send((command, done)).await.is_ok() {
            wait.await.ok();
        }
    }
}

struct Task {
    location: Arc<Location>,
    make_launch: MakeLaunch,
    client: NodeClient,
    events: Arc<EventLog>,
    publish: watch::Sender<View>,
    process: Option<Process>,
    probe: Option<BoxFuture<'static, Observation>>,
    misses: u32,
    eager_until: Instant,
    timer: Option<Instant>,
    /// Set when the launcher stops: a start that was requested before must not win.
    closed: bool,
}

impl Task {
    async fn run(mut self, mut inbox: mpsc::Receiver<(Command, oneshot::Sender<()>)>) {
        let mut rotate = tokio::time::interval(ROTATE_EVERY);
        loop {
            tokio::select! {
                command = inbox.recv() => {
                    let Some((command, done)) = command else { return };
                    if !matches!(command, Command::Start) {
                        self.check_adopted().await;
                    }
                    match command {
                        Command::Start if self.closed => {}
                        Command::Start => self.step(Input::Start),
                        Command::Close => {
                            self.closed = true;
                            self.step(Input::Stop);
                        }
                        Command::Stop => self.step(Input::Stop),
                        Command::Kill => self.process.iter().for_each(Process::kill),
                    }
                    // The caller may be gone; the command was executed anyway.
                    done.send(()).ok();
                }
                Some(exit) = OptionFuture::from(self.process.as_mut().map(Process::exited)) => {
                    self.ended(exit);
                }
                Some(observed) = OptionFuture::from(self.probe.as_mut()) => self.observed(observed),
                Some(()) = OptionFuture::from(self.timer.map(tokio::time::sleep_until)) => {
                    self.timer = None;
                    self.step(Input::TimerExpired);
                }
                _ = rotate.tick() => {
                    if let Err(error) = self.location.log.rotate(logs::FILE_BYTES_MAX) {
                        tracing::warn!(node = %self.location.name, %error, "cannot rotate the log");
                    }
                }
            }
        }
    }

    fn step(&mut self, input: Input) {
        let before = self.publish.borrow().phase;
        let (phase, output) = lifecycle::next(before, input);
        if phase != before {
            tracing::debug!(node = %self.location.name, ?input, ?before, ?phase, "transition");
        }
        let changes = phase.as_str() != before.as_str();
        self.publish.send_modify(|view| {
            view.phase = phase;
            view.next_start = match (phase, output) {
                (Phase::Crashed { .. }, Output::Wait(time)) => Some(millis(SystemTime::now() + time)),
                _ => view.next_start.filter(|_| !changes),
            };
            if let Phase::Crashed { failures, again: false } = phase
                && changes
            {
                let reason = view.error.take().unwrap_or_else(|| "the process exited".to_owned());
                let times = failures.row;
                view.error = Some(format!(
                    "{reason}. The node has failed {times} times in a row and stays stopped until it is started"
                ));
            }
            if changes {
                view.since = millis(SystemTime::now());
            }
        });
        if changes {
            self.announce(before, phase);
        }
        match output {
            Output::None => {}
            Output::Wait(time) => self.timer = Some(Instant::now() + time),
            Output::Spawn => self.spawn(),
            Output::Terminate => {
                self.process.iter().for_each(Process::terminate);
                self.timer = Some(Instant::now() + STOP_GRACE);
            }
            Output::Kill => {
                tracing::warn!(node = %self.location.name, "shutdown timed out after {STOP_GRACE:?}; sending SIGKILL");
                self.process.iter().for_each(Process::kill);
            }
        }
    }

    /// Records a transition that matters to operators.
    fn announce(&self, before: Phase, phase: Phase) {
        let view = self.publish.borrow();
        let name = &self.location.name;
        let error = view.error.as_deref().unwrap_or("the process exited");
        let (severity, kind, text) = match (before, phase) {
            (Phase::Stopping { .. }, Phase::Stopped | Phase::Starting { .. }) => {
                (Severity::Info, "stopped", format!("{name} stopped"))
            }
            (_, Phase::Unhealthy { .. }) => {
                (Severity::Warning, "unhealthy", format!("{name} is running but not responding"))
            }
            (Phase::Unhealthy { .. }, Phase::Running { .. }) => {
                (Severity::Info, "answers_again", format!("{name} is responding again"))
            }
            (_, Phase::Crashed { again, .. }) => {
                let severity = if again { Severity::Warning } else { Severity::Error };
                (severity, "crashed", format!("{name}: {error}"))
            }
            (_, Phase::Removed) => (
                Severity::Warning,
                "removed",
                format!("{name} exited after its removal from the cluster"),
            ),
            _ => return,
        };
        let exit = view.last_exit.as_ref().filter(|_| kind == "crashed");
        let exit = exit.map(|last| last.exit.clone());
        let event = Event::new(severity, kind, text).node(name);
        self.events.record(Event { exit, ..event });
    }

    /// Disowns an adopted process if another server responds at the node's address: then the process is not this
    /// node's.
    async fn check_adopted(&mut self) {
        let Some(pid) = self.process.as_ref().filter(|found| found.is_adopted()).map(Process::pid)
        else {
            return;
        };
        let Location { name, cluster, api_port, .. } = &*self.location;
        let Observation::Foreign(what) = self.client.observe(*api_port, name, *cluster).await
        else {
            return;
        };
        let error = format!(
            "process {pid} has the directory of {name} on its command line, but {what} responds on port \
             {api_port}; the process was left alone. Check the process, and stop it manually if it is {name}"
        );
        tracing::warn!(node = %name, "{error}");
        self.events.record(Event::new(Severity::Warning, "disowned", &error).node(name));
        (self.process, self.probe, self.timer) = (None, None, None);
        self.publish.send_modify(|view| {
            (view.pid, view.started) = (None, None);
            view.observed = Observation::Unresponsive;
            view.error = Some(error);
        });
        self.step(Input::Disowned);
    }

    fn adopt(&mut self) -> bool {
        let Some(process) = Process::adopt("--data-dir", &self.location.replica) else {
            return false;
        };
        let (name, pid) = (&self.location.name, process.pid());
        tracing::info!(node = %name, pid, "adopted from an earlier launcher");
        let text = format!("{name} was adopted from an earlier launcher (process {pid})");
        self.events.record(Event::new(Severity::Info, "adopted", text).node(name));
        self.step(Input::Adopted);
        self.watch_process(process);
        true
    }

    fn spawn(&mut self) {
        // An earlier launcher may have been killed while it started this node.
        if self.adopt() {
            return;
        }
        match self.spawn_process() {
            Ok(process) => {
                let (name, pid) = (&self.location.name, process.pid());
                tracing::info!(node = %name, pid, port = self.location.api_port, "started");
                let text = format!("{name} was started (process {pid})");
                self.events.record(Event::new(Severity::Info, "started", text).node(name));
                self.watch_process(process);
            }
            Err((end, error)) => {
                tracing::error!(node = %self.location.name, "{error}");
                self.publish.send_modify(|view| {
                    view.error = Some(error);
                    // The exit of an earlier process does not explain why this one was not started.
                    view.last_exit = None;
                });
                self.step(Input::Ended(end));
            }
        }
    }

    fn watch_process(&mut self, process: Process) {
        self.publish.send_modify(|view| {
            view.pid = Some(process.pid());
            view.started = Some(millis(process.started()));
            view.error = None;
        });
        self.process = Some(process);
        self.timer = None;
        self.misses = 0;
        self.eager_until = Instant::now() + EAGER_FOR;
        self.schedule_probe(PROBE_EVERY_AT_START);
    }

    /// Starts the process, or returns why it cannot start.
    fn spawn_process(&self) -> Result<Process, (End, String)> {
        let launch =
            (self.make_launch)().map_err(|error| (End::of_start(&error), error.to_string()))?;
        Process::spawn(&launch).map_err(|error| {
            (End::of_start(&error), format!("cannot run {}: {error}", launch.program.display()))
        })
    }

    fn schedule_probe(&mut self, after: Duration) {
        let (client, location) = (self.client.clone(), Arc::clone(&self.location));
        let probe = async move {
            tokio::time::sleep(after).await;
            client.observe(location.api_port, &location.name, location.cluster).await
        };
        self.probe = Some(probe.boxed());
    }

    fn observed(&mut self, observed: Observation) {
        let responds = matches!(observed, Observation::Responding { .. } | Observation::Joining);
        self.misses = if responds { 0 } else { self.misses.saturating_add(1) };
        let unresponsive = self.misses >= UNRESPONSIVE_AFTER;
        if responds || unresponsive {
            let port = self.location.api_port;
            let error = match &observed {
                Observation::Unauthorized => Some(format!(
                    "the server on port {port} rejects the launcher's token; restart the node"
                )),
                Observation::Foreign(what) => Some(format!("{what} responds on port {port}")),
                _ => None,
            };
            self.publish.send_modify(|view| {
                view.error = error;
                view.observe(observed);
            });
            self.step(if responds { Input::ProbeSucceeded } else { Input::ProbeFailed });
        }
        let starting = matches!(self.publish.borrow().phase, Phase::Starting { .. });
        let eager = !self.publish.borrow().observed.ready() && Instant::now() < self.eager_until;
        self.schedule_probe(if starting || eager { PROBE_EVERY_AT_START } else { PROBE_EVERY });
    }

    fn ended(&mut self, exit: ExitReason) {
        (self.process, self.probe, self.timer) = (None, None, None);
        let lines = logs::tail(&self.location.log.path, LAST_LINES);
        let wanted = matches!(self.publish.borrow().phase, Phase::Stopping { .. });
        let last = lines.iter().rev().find(|line| !line.trim().is_empty()).cloned();
        if wanted {
            tracing::info!(node = %self.location.name, "stopped");
        } else {
            tracing::warn!(node = %self.location.name, last_line = last.as_deref(), "{exit}");
        }
        let end = End::of(exit);
        let (code, text) = (exit.code().map(i32::from), exit.to_string());
        let at = millis(SystemTime::now());
        let last_exit = LastExit { exit: Exit { code, text, at, lines }, wanted };
        self.publish.send_modify(|view| {
            (view.pid, view.started) = (None, None);
            view.observed = Observation::Unresponsive;
            view.last_exit = Some(last_exit);
            // The last line of a process that was killed does not explain its end.
            view.error = (!wanted).then(|| match last.filter(|_| exit.code().is_some()) {
                Some(last) => format!("{exit}: {last}"),
                None => exit.to_string(),
            });
        });
        self.step(Input::Ended(end));
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests;
