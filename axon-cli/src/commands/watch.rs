//! `watch`: prints changes, or runs a command for each.

use super::lock::exit_like;
use crate::connection::Axon;
use crate::failure::{Failure, FailureCode, Result};
use crate::interrupt::{self, TakenOver};
use crate::terminal;
use crate::values::{self, Moment, Raw, escaped, key_text};
use axon_core::wire::watch::EventLine;
use axon_core::{Bytes, Revision, WatchChange, WatchEvent, Watcher};
use clap::Args;
use console::style;
use futures_util::TryStreamExt;
use rustix::process::{Pid, Signal, kill_process_group};
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::Path;
use std::process::Stdio;
use tokio::io::AsyncWriteExt;
use tokio::process::{Child, Command};

/// Print changes as they happen, or run a command for each change
///
/// If a node fails, the watch continues on another node without missing any changes.
///
/// Your command runs once per change, in order, and cannot read from the terminal. It receives the
/// exact value on standard input (nothing for a delete) and these environment variables:
/// AXON_WATCH_KEY (a NUL byte is written as \0), AXON_WATCH_EVENT (put or delete),
/// AXON_WATCH_REVISION, and AXON_WATCH_USER (empty if unknown).
///
/// If the command fails, axon exits with the same code. If axon receives a signal, it forwards the
/// signal and waits for the command to exit. In both cases, axon prints how to resume. Resuming
/// repeats the unfinished revision, so your command may see a change twice.
#[derive(Args)]
pub struct WatchArgs {
    /// The key
    key: Raw,
    /// Watch all keys that begin with KEY
    #[arg(long)]
    prefix: bool,
    /// Start at this revision, or with the first change after this time
    #[arg(long, value_name = "REV|TIME")]
    from: Option<Moment>,
    /// Start with the current values, reported as puts, and then watch for changes
    #[arg(long, conflicts_with = "from")]
    initial: bool,
    /// The command and its arguments
    #[arg(last = true)]
    command: Vec<OsString>,
}

impl WatchArgs {
    pub async fn run(self, axon: &Axon) -> Result {
        let store = &axon.store;
        let watch =
            if self.prefix { store.prefix(&self.key).watch() } else { store.watch(&self.key) };

        // The revision to resume from. There is none until all current values have been delivered,
        // which the first progress event marks.
        let mut next = match self.from {
            None if self.initial => None,
            Some(Moment::Revision(revision)) => Some(revision),
            from => Some(values::snapshot(store, from).await?.revision().next()),
        };
        let watch = match next {
            Some(revision) => watch.from(revision),
            None => watch.with_initial_state(),
        };
        let mut watcher = watch.start().await?;
        let mut handler = ExecHandler::new(self.command)?;

        loop {
            set_resume_advice(next);
            let event = match &mut handler {
                Some(handler) => handler.next_event(&mut watcher).await?,
                None => watcher.try_next().await?,
            };
            let Some(event) = event else { return Ok(()) };

            match &event {
                WatchEvent::Progress { revision, .. } => next = next.max(Some(revision.next())),
                WatchEvent::Resync { from, to, .. } => {
                    interrupt::set_state(format!("to skip them, pass --from {}", to.next()));
                    return Err(FailureCode::Failed.because(format!(
                        "revisions {from} to {to} were compacted before they were read, or are too \
                         large"
                    )));
                }
                WatchEvent::Batch { revision, changes, user, .. } => {
                    if let Some(handler) = &mut handler {
                        set_resume_advice(next.and(Some(*revision)));
                        for change in changes {
                            handler.run(*revision, user.as_deref(), change).await?;
                        }
                    } else if axon.json {
                        terminal::json(&EventLine::from(&event))?;
                    } else {
                        for change in changes {
                            print_change(*revision, user.as_deref(), change)?;
                        }
                    }
                    if next.is_some() {
                        next = Some(revision.next());
                    }
                }
            }
            terminal::flush()?;
        }
    }
}

fn set_resume_advice(next: Option<Revision>) {
    match next {
        Some(revision) => interrupt::set_state(format!("to resume, pass --from {revision}")),
        None => interrupt::set_state("to start over, run the command again with --initial"),
    }
}

fn print_change(revision: Revision, user: Option<&str>, change: &WatchChange) -> Result {
    let user = escaped(user.unwrap_or("-"));
    let key = key_text(change.key());
    terminal::line(match change {
        WatchChange::Put { key_value, .. } => {
            let value = escaped(&key_value.value);
            format!("{revision} {user} {} {key} {value}", style("put").green())
        }
        WatchChange::Delete { .. } => format!("{revision} {user} {} {key}", style("delete").red()),
    })
}

/// Runs the user's command for each change.
struct ExecHandler {
    /// The program and its arguments.
    command: Vec<OsString>,
    /// Also held between two commands. Otherwise a signal that arrives as one ends would be lost.
    taken_over: TakenOver,
}

impl ExecHandler {
    /// Returns `None` if there is no command.
    fn new(command: Vec<OsString>) -> Result<Option<Self>> {
        if command.is_empty() {
            return Ok(None);
        }
        Ok(Some(Self { command, taken_over: interrupt::take_over()? }))
    }

    /// Waits for the next event, and fails at a signal.
    async fn next_event(&mut self, watcher: &mut Watcher) -> Result<Option<WatchEvent>> {
        tokio::select! {
            biased;
            _ = self.taken_over.signals.next() => Err(FailureCode::Interrupted.because("interrupted")),
            event = watcher.try_next() => Ok(event?),
        }
    }

    /// Runs the command to its end, and forwards signals to it.
    async fn run(
        &mut self,
        revision: Revision,
        user: Option<&str>,
        change: &WatchChange,
    ) -> Result {
        let (event, value) = match change {
            WatchChange::Put { key_value, .. } => ("put", key_value.value.clone()),
            WatchChange::Delete { .. } => ("delete", Bytes::new()),
        };

        // In a process group of its own, the command gets each signal once, and so does all that
        // it has started.
        let program = &self.command[0];
        let mut child = Command::new(program)
            .args(&self.command[1..])
            .env("AXON_WATCH_KEY", variable(change.key()))
            .env("AXON_WATCH_EVENT", event)
            .env("AXON_WATCH_REVISION", revision.to_string())
            .env("AXON_WATCH_USER", variable(user.unwrap_or_default().as_bytes()))
            .process_group(0)
            .stdin(Stdio::piped())
            .spawn()
            .map_err(Failure::of_file(Path::new(program)))?;
        let group = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        let group = group.expect("it was not waited for");
        let writing = write_input(&mut child, value);

        let mut is_interrupted = false;
        let status = loop {
            tokio::select! {
                biased;
                signal = self.taken_over.signals.next() => {
                    let _ = kill_process_group(group, signal);

                    // A command that has tried to read the terminal is stopped, and would not exit.
                    let _ = kill_process_group(group, Signal::CONT);
                    is_interrupted = true;
                }
                status = child.wait() => break status?,
            }
        };
        writing.abort();

        if is_interrupted {
            return Err(FailureCode::Interrupted.because("interrupted"));
        }
        exit_like(status).map_err(|failure| {
            let key = values::quoted(change.key());
            failure.exit.because(format!("the command failed for {key} ({status})"))
        })
    }
}

/// Writes `value` to the standard input of `child` in a task, because the child may never read it.
fn write_input(child: &mut Child, value: Bytes) -> tokio::task::JoinHandle<()> {
    let mut input = child.stdin.take().expect("it is piped");
    tokio::spawn(async move {
        let _ = input.write_all(&value).await;
    })
}

/// Returns `bytes` as the value of an environment variable, which cannot contain NUL.
fn variable(bytes: &[u8]) -> OsString {
    let parts: Vec<_> = bytes.split(|byte| *byte == 0).collect();
    OsString::from_vec(parts.join(&b"\\0"[..]))
}
