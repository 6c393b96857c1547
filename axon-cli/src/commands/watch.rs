//! `watch`: prints changes, or runs a command for each.

use super::scope::{Pattern, near_miss};
use super::watch_command::{Delivery, WatchCommand, set_resume_advice};
use crate::connection::Axon;
use crate::failure::{FailureCode, Result};
use crate::values::{self, Moment, Raw, escaped, key_text};
use crate::{interrupt, terminal};
use axon_core::wire::watch::EventLine;
use axon_core::{Revision, Store, Watch, WatchChange, WatchEvent};
use clap::Args;
use console::style;
use futures_util::TryStreamExt;
use std::ffi::OsString;
use std::time::Duration;

/// Print changes as they happen, or run a command for each change
///
/// If a node fails, the watch continues on another node without missing any changes.
///
/// Your command runs once per change, in order, and cannot read from the terminal. It receives the
/// exact value on standard input (nothing for a delete) and these environment variables:
/// AXON_WATCH_KEY (a NUL byte is written as \0), AXON_WATCH_EVENT (put or delete),
/// AXON_WATCH_REVISION, and AXON_WATCH_USER (empty if unknown).
///
/// With --settle, the command runs once for a whole burst of changes. It receives the last change,
/// and their number in AXON_WATCH_COUNT. If the changes never pause, it runs after ten times the
/// duration.
///
/// If the command fails, axon exits with the same code. If axon receives a signal, it forwards the
/// signal and waits for the command to exit. In both cases, axon prints how to resume. Resuming
/// repeats the unfinished revision, so your command may see a change twice.
#[derive(Args)]
pub struct WatchArgs {
    /// The key
    #[arg(required_unless_present = "pattern")]
    key: Option<Raw>,
    /// Watch all keys that begin with KEY
    #[arg(long)]
    prefix: bool,
    /// Watch the keys that match a pattern, such as 'shop/*/price'
    #[arg(long = "match", value_name = "PATTERN", conflicts_with_all = ["key", "prefix"])]
    pattern: Option<Pattern>,
    /// Start at this revision, or with the first change after this time
    #[arg(long, value_name = "REV|TIME")]
    from: Option<Moment>,
    /// Start with the current values, reported as puts, and then watch for changes
    #[arg(long, conflicts_with = "from")]
    initial: bool,
    /// Run the command only once nothing has changed for this long
    #[arg(long, value_name = "DURATION", requires = "command", value_parser = values::duration)]
    settle: Option<Duration>,
    /// The command and its arguments
    #[arg(last = true)]
    command: Vec<OsString>,
}

impl WatchArgs {
    pub async fn run(self, axon: &Axon) -> Result {
        let store = &axon.store;
        let watch = self.selected(store)?;
        if let Some(from) = self.from {
            from.check_begun(store).await?;
        }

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
        let mut command = WatchCommand::new(self.command, self.settle)?;

        loop {
            let event = if let Some(command) = &mut command {
                command.next_event(&mut watcher, next).await?
            } else {
                set_resume_advice(next);
                watcher.try_next().await?
            };
            let Some(mut event) = event else { return Ok(()) };

            if let (WatchEvent::Batch { changes, .. }, Some(pattern)) = (&mut event, &self.pattern)
            {
                changes.retain(|change| pattern.matches(change.key()));
            }
            match &event {
                WatchEvent::Progress { revision, .. } => next = next.max(Some(revision.next())),
                WatchEvent::Resync { from, to, .. } => {
                    if let Some(command) = &mut command {
                        command.run_pending().await?;
                    }
                    interrupt::set_state(format!("to skip them, pass --from {}", to.next()));
                    return Err(FailureCode::Failed.because(format!(
                        "revisions {from} to {to} were compacted before they were read, or are too \
                         large"
                    )));
                }
                WatchEvent::Batch { revision, changes, user, .. } => {
                    let user = user.as_deref();
                    if let Some(command) = &mut command {
                        for change in changes {
                            let delivery = Delivery::new(*revision, user, change);
                            command.deliver(delivery, next.and(Some(*revision))).await?;
                        }
                    } else if !axon.json {
                        changes
                            .iter()
                            .try_for_each(|change| print_change(*revision, user, change))?;
                    } else if !changes.is_empty() {
                        terminal::json(&EventLine::from(&event))?;
                    }
                    next = next.and(Some(revision.next()));
                }
            }
            terminal::flush()?;
        }
    }

    /// Returns the watch of the selected keys. A watch of mistyped ones would just stay silent.
    fn selected(&self, store: &Store) -> Result<Watch> {
        if self.pattern.as_ref().is_some_and(Pattern::looks_like_folder) {
            terminal::say("warning: a pattern matches whole keys; add ** for the keys in a folder");
        }
        let Some(key) = &self.key else {
            let prefix = self.pattern.as_ref().map(|pattern| pattern.prefix.clone());
            return Ok(store.prefix(prefix.unwrap_or_default()).watch());
        };
        if let Some(advice) = near_miss(key) {
            let message = format!("{key} looks mistyped; to watch it anyway, use --match");
            return Err(FailureCode::Usage.because(message).hint(advice));
        }

        if self.prefix {
            return Ok(store.prefix(key).watch());
        }
        if key.ends_with(b"/") {
            terminal::say(format_args!(
                "warning: watching only the key {key}; pass --prefix to watch the keys under it"
            ));
        }
        Ok(store.watch(key))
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
