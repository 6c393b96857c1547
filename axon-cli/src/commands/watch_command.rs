//! Runs the command of `watch`, for each change or for each burst of changes.

use super::children::{Children, exit_like};
use crate::failure::{Failure, FailureCode, Result};
use crate::interrupt::{self, TakenOver};
use crate::values::quoted;
use axon_core::{Bytes, Revision, WatchChange, WatchEvent, Watcher};
use futures_util::TryStreamExt;
use futures_util::future::OptionFuture;
use rustix::process::{Pid, Signal, kill_process_group};
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::process::ChildStdin;
use tokio::time::{Instant, sleep_until};

/// A burst lasts at most this many times the duration of `--settle`.
const SETTLE_FACTOR_MAX: u32 = 10;

/// Says how to go on from `next`, the first revision that was not handled, if the watch ends now.
pub fn set_resume_advice(next: Option<Revision>) {
    match next {
        Some(revision) => interrupt::set_state(format!("to resume, pass --from {revision}")),
        None => interrupt::set_state("to start over, run the command again with --initial"),
    }
}

/// What the command is told about a change.
pub struct Delivery {
    revision: Revision,
    user: String,
    key: Bytes,
    /// `None` for a delete.
    value: Option<Bytes>,
}

impl Delivery {
    pub fn new(revision: Revision, user: Option<&str>, change: &WatchChange) -> Self {
        let value = match change {
            WatchChange::Put { key_value, .. } => Some(key_value.value.clone()),
            WatchChange::Delete { .. } => None,
        };
        let user = user.unwrap_or_default().to_owned();
        Self { revision, user, key: Bytes::copy_from_slice(change.key()), value }
    }
}

/// The changes for which the command has not run yet.
struct Burst {
    last: Delivery,
    count: u64,
    began: Instant,
    /// When the command runs, unless another change arrives.
    due: Instant,
}

/// The user's command.
pub struct WatchCommand {
    /// The program and its arguments.
    words: Vec<OsString>,
    settle: Option<Duration>,
    pending: Option<Burst>,
    children: Children,
    /// Also held between two runs. Otherwise a signal that arrives as one ends would be lost.
    taken_over: TakenOver,
}

impl WatchCommand {
    /// Returns `None` if there are no `words`.
    pub fn new(words: Vec<OsString>, settle: Option<Duration>) -> Result<Option<Self>> {
        if words.is_empty() {
            return Ok(None);
        }

        let children = Children::new()?;
        let taken_over = interrupt::take_over()?;
        Ok(Some(Self { words, settle, pending: None, children, taken_over }))
    }

    /// Waits for the next event, which is at the revision `next` or later. Meanwhile runs the
    /// command for a burst that has settled. Fails at a signal.
    pub async fn next_event(
        &mut self,
        watcher: &mut Watcher,
        next: Option<Revision>,
    ) -> Result<Option<WatchEvent>> {
        loop {
            if self.pending.is_none() {
                set_resume_advice(next);
            }

            let due = OptionFuture::from(self.pending.as_ref().map(|burst| sleep_until(burst.due)));
            tokio::select! {
                biased;
                _ = self.taken_over.signals.next() => return Err(interrupted()),
                _ = self.children.wait(None) => {}
                Some(()) = due => self.run_pending().await?,
                event = watcher.try_next() => return Ok(event?),
            }
        }
    }

    /// Runs the command for `change`, now or when its burst has settled. A watch would have to
    /// `resume` at that revision to get the change again.
    pub async fn deliver(&mut self, change: Delivery, resume: Option<Revision>) -> Result {
        let now = Instant::now();
        let (began, count) = if let Some(Burst { began, count, .. }) = self.pending {
            (began, count + 1)
        } else {
            set_resume_advice(resume);
            (now, 1)
        };

        let Some(settle) = self.settle else { return self.run(change, count).await };
        let due = (now + settle).min(began + settle * SETTLE_FACTOR_MAX);
        self.pending = Some(Burst { last: change, count, began, due });
        Ok(())
    }

    /// Runs the command for the present burst, if there is one.
    pub async fn run_pending(&mut self) -> Result {
        let Some(Burst { last, count, .. }) = self.pending.take() else { return Ok(()) };
        self.run(last, count).await
    }

    /// Runs the command to its end, for the last of `count` changes, and forwards signals to it.
    async fn run(&mut self, change: Delivery, count: u64) -> Result {
        let Delivery { revision, user, key, value } = change;

        // In a process group of its own, the command gets each signal once, and so does all that
        // it has started.
        let program = &self.words[0];
        let mut child = Command::new(program)
            .args(&self.words[1..])
            .env("AXON_WATCH_KEY", variable(&key))
            .env("AXON_WATCH_EVENT", if value.is_some() { "put" } else { "delete" })
            .env("AXON_WATCH_REVISION", revision.to_string())
            .env("AXON_WATCH_USER", variable(user.as_bytes()))
            .env("AXON_WATCH_COUNT", count.to_string())
            .process_group(0)
            .stdin(Stdio::piped())
            .spawn()
            .map_err(Failure::of_file(Path::new(program)))?;
        let group = Pid::from_child(&child);

        // A task writes the value, because the command may never read it.
        let mut input = ChildStdin::from_std(child.stdin.take().expect("it is piped"))?;
        let writing =
            tokio::spawn(async move { input.write_all(&value.unwrap_or_default()).await });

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
                status = self.children.wait(Some(group)) => break status,
            }
        };
        writing.abort();

        if is_interrupted {
            return Err(interrupted());
        }
        exit_like(status).map_err(|failure| {
            failure.exit.because(format!("the command failed for {} ({status})", quoted(&key)))
        })
    }
}

fn interrupted() -> Failure {
    FailureCode::Interrupted.because("interrupted")
}

/// Returns `bytes` as the value of an environment variable, which cannot contain NUL.
fn variable(bytes: &[u8]) -> OsString {
    let parts: Vec<_> = bytes.split(|byte| *byte == 0).collect();
    OsString::from_vec(parts.join(&b"\\0"[..]))
}
