//! The task of one supervised node: it owns the node's process and keeps it in the desired state.
//!
//! [`lifecycle`] decides the transitions; this task executes their outputs.
//!
//! * A node has at most one process: only this task starts one, and it first tries to adopt one
//!   that an earlier launcher left, which it finds by its command line.
//! * The [`NodeView`] is never older than the last transition, so a stopped node is never shown as
//!   running.
//! * An adopted process is signaled only if no other server responds at the node's address. That
//!   is checked right before the command.
//! * Transitions that matter to operators become events, here and nowhere else.
//! * The task ends when its last [`NodeHandle`] is dropped. The process keeps running.

use super::client::{NodeClient, ProbeResult};
use super::lifecycle::{self, ExitCause, Input, Output, ProcessPhase, STOP_GRACE};
use super::process::{ExitReason, Launch, Process};
use super::view::{LastExit, NodeView};
use crate::data_dir::logs::{self, follow::NodeLog};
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
pub struct NodeLocation {
    pub name: NodeName,
    pub cluster: ClusterId,
    pub api_port: u16,
    /// Its replica's directory, absolute.
    pub replica: std::path::PathBuf,
    pub log: NodeLog,
}

#[derive(Debug)]
enum NodeCommand {
    Start,
    Stop,
    Close,
    Kill,
}

/// A command for the task, which reports on `done` when it has executed the command.
#[derive(Debug)]
struct NodeMessage {
    command: NodeCommand,
    done: oneshot::Sender<()>,
}

/// A handle on a supervised node.
#[derive(Debug, Clone)]
pub struct NodeHandle {
    pub location: Arc<NodeLocation>,
    /// Held while the node is started, stopped or deleted on request, so that requests do not
    /// interleave.
    pub request_lock: Arc<Mutex<()>>,
    commands: mpsc::Sender<NodeMessage>,
    view: watch::Receiver<NodeView>,
}

/// Prepares the node's directory and returns the command line that starts the node now.
pub type MakeLaunch = Box<dyn Fn() -> io::Result<Launch> + Send + Sync>;

impl NodeHandle {
    /// Starts the task of a node. Adopts a process that an earlier launcher left, but starts none.
    pub fn supervise(
        location: NodeLocation,
        make_launch: MakeLaunch,
        client: NodeClient,
        events: Arc<EventLog>,
    ) -> Self {
        let location = Arc::new(location);
        let (commands, inbox) = mpsc::channel(16);
        let since = millis(SystemTime::now());
        let (publish, view) = watch::channel(NodeView { since, ..NodeView::default() });

        let mut task = Task {
            location: Arc::clone(&location),
            make_launch,
            client,
            events,
            publish,
            process: None,
            probe: None,
            failed_probes: 0,
            eager_until: Instant::now(),
            timer: None,
            closed: false,
        };

        task.adopt();
        tokio::spawn(task.run(inbox));
        Self { location, request_lock: Arc::default(), commands, view }
    }

    pub fn name(&self) -> &NodeName {
        &self.location.name
    }

    pub fn view(&self) -> NodeView {
        self.view.borrow().clone()
    }

    /// Starts the node, without waiting for it to respond.
    pub async fn start(&self) {
        self.send(NodeCommand::Start).await;
    }

    /// Stops the node, without waiting for it to exit.
    pub async fn stop(&self) {
        self.send(NodeCommand::Stop).await;
    }

    /// Stops the node for good: this launcher never starts it again.
    pub async fn close(&self) {
        self.send(NodeCommand::Close).await;
    }

    /// Kills the node's process, if it has one.
    pub async fn kill(&self) {
        self.send(NodeCommand::Kill).await;
    }

    /// Waits until the view is as `wanted`, for `timeout` at most. Returns whether it is.
    pub async fn until(&self, timeout: Duration, wanted: impl FnMut(&NodeView) -> bool) -> bool {
        let mut view = self.view.clone();
        let reached = tokio::time::timeout(timeout, view.wait_for(wanted)).await;
        matches!(reached, Ok(Ok(_)))
    }

    /// Waits until the node has no process. The task kills one that does not stop in time.
    ///
    /// # Errors
    /// If even the killed process has not exited.
    pub async fn until_stopped(&self) -> Result<(), ControlError> {
        // The process is killed after `STOP_GRACE`, and then gets as long again to exit.
        if self.until(STOP_GRACE * 2, |view| view.pid.is_none()).await {
            return Ok(());
        }
        Err(ControlError::Internal(format!("{} was killed but has not exited", self.name())))
    }

    async fn send(&self, command: NodeCommand) {
        let (done, wait) = oneshot::channel();
        // Both fail only if the task is gone, that is, when the runtime shuts down.
        if self.commands.send(NodeMessage { command, done }).await.is_ok() {
            wait.await.ok();
        }
    }
}

struct Task {
    location: Arc<NodeLocation>,
    make_launch: MakeLaunch,
    client: NodeClient,
    events: Arc<EventLog>,
    publish: watch::Sender<NodeView>,
    process: Option<Process>,
    /// The next probe, including the delay before it.
    probe: Option<BoxFuture<'static, ProbeResult>>,
    /// The number of consecutive probes without a response.
    failed_probes: u32,
    /// Until when the node is probed at the short interval if it is not ready.
    eager_until: Instant,
    /// When the state machine gets [`Input::TimerExpired`].
    timer: Option<Instant>,
    /// Set when the launcher stops. Starts are then ignored, even those requested earlier.
    closed: bool,
}

/// Why a process could not be started.
struct SpawnError {
    end: ExitCause,
    message: String,
}

impl Task {
    async fn run(mut self, mut inbox: mpsc::Receiver<NodeMessage>) {
        let mut rotate = tokio::time::interval(ROTATE_EVERY);
        loop {
            // An `OptionFuture` of `None` yields `None`, which disables its branch: without a
            // process, a probe or a timer, there is nothing to wait for.
            tokio::select! {
                message = inbox.recv() => {
                    let Some(NodeMessage { command, done }) = message else { return };
                    self.on_command(command).await;
                    // The caller may be gone; the command was executed anyway.
                    done.send(()).ok();
                }
                Some(exit) = OptionFuture::from(self.process.as_mut().map(Process::exited)) => {
                    self.on_exit(exit);
                }
                Some(observed) = OptionFuture::from(self.probe.as_mut()) => self.on_probe(observed),
                Some(()) = OptionFuture::from(self.timer.map(tokio::time::sleep_until)) => {
                    self.timer = None;
                    self.step(Input::TimerExpired);
                }
                _ = rotate.tick() => self.rotate_log(),
            }
        }
    }

    async fn on_command(&mut self, command: NodeCommand) {
        // Every other command may signal the process.
        if !matches!(command, NodeCommand::Start) {
            self.disown_if_foreign().await;
        }

        match command {
            NodeCommand::Start if self.closed => {}
            NodeCommand::Start => self.step(Input::Start),
            NodeCommand::Stop => self.step(Input::Stop),
            NodeCommand::Close => {
                self.closed = true;
                self.step(Input::Stop);
            }
            NodeCommand::Kill => self.signal(Process::kill),
        }
    }

    fn on_probe(&mut self, observed: ProbeResult) {
        if matches!(observed, ProbeResult::Responding { .. } | ProbeResult::Joining) {
            self.failed_probes = 0;
            self.publish_probe(observed);
            self.step(Input::ProbeSucceeded);
        } else {
            self.failed_probes = self.failed_probes.saturating_add(1);
            if self.failed_probes >= UNRESPONSIVE_AFTER {
                self.publish_probe(observed);
                self.step(Input::ProbeFailed);
            }
        }

        // Probes are frequent at first, so that the start of a node is noticed quickly.
        let is_starting = matches!(self.phase(), ProcessPhase::Starting { .. });
        let is_eager = !self.publish.borrow().observed.ready() && Instant::now() < self.eager_until;
        let delay = if is_starting || is_eager { PROBE_EVERY_AT_START } else { PROBE_EVERY };
        self.schedule_probe(delay);
    }

    fn on_exit(&mut self, exit: ExitReason) {
        self.release_process();
        let lines = logs::tail(&self.location.log.path, LAST_LINES);
        let last_line = lines.iter().rev().find(|line| !line.trim().is_empty());

        let requested = matches!(self.phase(), ProcessPhase::Stopping { .. });
        let error = if requested {
            tracing::info!(node = %self.location.name, "stopped");
            None
        } else {
            let last_line = last_line.map(String::as_str);
            tracing::warn!(node = %self.location.name, last_line, "{exit}");
            Some(describe_exit(exit, last_line))
        };

        let details = Exit {
            code: exit.code().map(i32::from),
            text: exit.to_string(),
            at: millis(SystemTime::now()),
            lines,
        };
        self.publish.send_modify(|view| {
            view.clear_process();
            view.last_exit = Some(LastExit { exit: details, requested });
            view.error = error;
        });
        self.step(Input::Ended(ExitCause::of(exit)));
    }

    fn rotate_log(&self) {
        if let Err(error) = self.location.log.rotate(logs::FILE_BYTES_MAX) {
            tracing::warn!(node = %self.location.name, %error, "cannot rotate the log");
        }
    }

    fn phase(&self) -> ProcessPhase {
        self.publish.borrow().phase
    }

    /// Feeds `input` to the state machine, publishes the new phase, and executes the output.
    fn step(&mut self, input: Input) {
        let before = self.phase();
        let (phase, output) = lifecycle::next(before, input);
        if phase != before {
            tracing::debug!(node = %self.location.name, ?input, ?before, ?phase, "transition");
        }

        // A phase whose fields change, such as its count of failures, is not entered anew.
        let is_new = phase.as_str() != before.as_str();
        self.publish.send_modify(|view| {
            view.phase = phase;
            if is_new {
                begin_phase(view);
            }
            if let (ProcessPhase::Crashed { .. }, Output::Wait(back_off)) = (phase, output) {
                view.next_start = Some(millis(SystemTime::now() + back_off));
            }
        });
        if is_new {
            self.announce(before, phase);
        }

        self.execute(output);
    }

    fn execute(&mut self, output: Output) {
        match output {
            Output::None => {}
            Output::Wait(time) => self.timer = Some(Instant::now() + time),
            Output::Spawn => self.spawn(),
            Output::Terminate => {
                self.signal(Process::terminate);
                self.timer = Some(Instant::now() + STOP_GRACE);
            }
            Output::Kill => {
                tracing::warn!(
                    node = %self.location.name,
                    "shutdown timed out after {STOP_GRACE:?}; sending SIGKILL"
                );
                self.signal(Process::kill);
            }
        }
    }

    /// Sends a signal to the process, if there is one.
    fn signal(&self, send: fn(&Process)) {
        if let Some(process) = &self.process {
            send(process);
        }
    }

    /// Records a transition as an event, if it matters to operators.
    fn announce(&self, before: ProcessPhase, phase: ProcessPhase) {
        let view = self.publish.borrow();
        let name = &self.location.name;

        let event = match (before, phase) {
            (
                ProcessPhase::Stopping { .. },
                ProcessPhase::Stopped | ProcessPhase::Starting { .. },
            ) => Event::new(Severity::Info, "stopped", format!("{name} stopped")),
            (_, ProcessPhase::Unhealthy { .. }) => {
                let text = format!("{name} is running but not responding");
                Event::new(Severity::Warning, "unhealthy", text)
            }
            (ProcessPhase::Unhealthy { .. }, ProcessPhase::Running { .. }) => {
                Event::new(Severity::Info, "answers_again", format!("{name} is responding again"))
            }
            (_, ProcessPhase::Crashed { again, .. }) => {
                let severity = if again { Severity::Warning } else { Severity::Error };
                let error = view.error.as_deref().unwrap_or("the process exited");
                let exit = view.last_exit.as_ref().map(|last| last.exit.clone());
                Event { exit, ..Event::new(severity, "crashed", format!("{name}: {error}")) }
            }
            (_, ProcessPhase::Removed) => {
                let text = format!("{name} exited after its removal from the cluster");
                Event::new(Severity::Warning, "removed", text)
            }
            _ => return,
        };
        self.events.record(event.node(name));
    }

    /// Disowns an adopted process if another server responds at the node's address, because the
    /// process may then not be this node's.
    async fn disown_if_foreign(&mut self) {
        let pid = match &self.process {
            Some(process) if process.is_adopted() => process.pid(),
            _ => return,
        };
        let NodeLocation { name, cluster, api_port, .. } = &*self.location;
        let observed = self.client.observe(*api_port, name, *cluster).await;
        let ProbeResult::Foreign(what) = observed else { return };

        let error = format!(
            "process {pid} has the directory of {name} on its command line, but {what} responds on \
             port {api_port}; the process was left alone. Check the process, and stop it manually \
             if it is {name}"
        );
        tracing::warn!(node = %name, "{error}");
        self.events.record(Event::new(Severity::Warning, "disowned", &error).node(name));

        self.release_process();
        self.publish.send_modify(|view| {
            view.clear_process();
            view.error = Some(error);
        });
        self.step(Input::Disowned);
    }

    /// Adopts a process that an earlier launcher left, and returns whether there was one.
    fn adopt(&mut self) -> bool {
        let Some(process) = Process::adopt("--data-dir", &self.location.replica) else {
            return false;
        };

        let name = &self.location.name;
        let pid = process.pid();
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

        let name = &self.location.name;
        match self.spawn_process() {
            Ok(process) => {
                let pid = process.pid();
                tracing::info!(node = %name, pid, port = self.location.api_port, "started");
                let text = format!("{name} was started (process {pid})");
                self.events.record(Event::new(Severity::Info, "started", text).node(name));
                self.watch_process(process);
            }
            Err(SpawnError { end, message }) => {
                tracing::error!(node = %name, "{message}");
                self.publish.send_modify(|view| {
                    view.error = Some(message);
                    // The exit of an earlier process does not explain why this one was not started.
                    view.last_exit = None;
                });
                self.step(Input::Ended(end));
            }
        }
    }

    fn spawn_process(&self) -> Result<Process, SpawnError> {
        let launch = (self.make_launch)().map_err(|error| SpawnError {
            end: ExitCause::of_start(&error),
            message: error.to_string(),
        })?;

        Process::spawn(&launch).map_err(|error| SpawnError {
            end: ExitCause::of_start(&error),
            message: format!("cannot run {}: {error}", launch.program.display()),
        })
    }

    /// Takes over a process that was started or adopted, and begins to probe it.
    fn watch_process(&mut self, process: Process) {
        self.publish.send_modify(|view| {
            view.pid = Some(process.pid());
            view.started = Some(millis(process.started()));
            view.error = None;
        });

        self.process = Some(process);
        self.timer = None;
        self.failed_probes = 0;
        self.eager_until = Instant::now() + EAGER_FOR;
        self.schedule_probe(PROBE_EVERY_AT_START);
    }

    /// Stops watching the process, and cancels its probe and its timer.
    fn release_process(&mut self) {
        self.process = None;
        self.probe = None;
        self.timer = None;
    }

    fn schedule_probe(&mut self, delay: Duration) {
        let client = self.client.clone();
        let location = Arc::clone(&self.location);
        let probe = async move {
            tokio::time::sleep(delay).await;
            client.observe(location.api_port, &location.name, location.cluster).await
        };
        self.probe = Some(probe.boxed());
    }

    /// Publishes the result of a probe, with an error if the wrong server responds.
    fn publish_probe(&self, observed: ProbeResult) {
        let port = self.location.api_port;
        let error = match &observed {
            ProbeResult::Unauthorized => Some(format!(
                "the server on port {port} rejects the launcher's token; restart the node"
            )),
            ProbeResult::Foreign(what) => Some(format!("{what} responds on port {port}")),
            _ => None,
        };

        self.publish.send_modify(|view| {
            view.error = error;
            view.observe(observed);
        });
    }
}

/// Updates `view` for the phase that it has just entered.
fn begin_phase(view: &mut NodeView) {
    view.since = millis(SystemTime::now());
    view.next_start = None;

    if let ProcessPhase::Crashed { failures, again: false } = view.phase {
        let reason = view.error.as_deref().unwrap_or("the process exited");
        let times = failures.exits;
        view.error = Some(format!(
            "{reason}. The node has failed {times} times in a row and will stay stopped until you \
             start it"
        ));
    }
}

/// Returns the error of a node whose process has exited unexpectedly.
fn describe_exit(exit: ExitReason, last_line: Option<&str>) -> String {
    match last_line {
        // If the process was killed, its last line does not explain the exit.
        Some(line) if exit.code().is_some() => format!("{exit}: {line}"),
        _ => exit.to_string(),
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests;
