//! Ends a command early, with a true statement of what it has changed.
//!
//! A command keeps that statement up to date with [`set_state`]. It is printed after an error or a
//! signal.

use crate::failure::{Failure, FailureCode, Result};
use crate::values::escaped_except;
use axon_core::serve::renamed;
use axon_server::cli::signals::StopSignals;
use console::{StyledObject, style};
use rustix::termios::{OptionalActions, Termios, tcsetattr};
use std::io::{self, Write};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// How long a command gets to run its destructors. One that waits for input or output cannot.
const GRACE: Duration = Duration::from_millis(300);

/// What the command has done so far.
static STATE: Mutex<String> = Mutex::new(String::new());
/// What to say about a write that has no result yet.
static PENDING: Mutex<Option<String>> = Mutex::new(None);
/// Whether the command handles signals itself.
static IS_TAKEN_OVER: AtomicBool = AtomicBool::new(false);
/// The settings of the terminal to restore, while a prompt has changed them.
pub static TERMINAL: Mutex<Option<Termios>> = Mutex::new(None);

/// Locks `mutex`, even if it is poisoned.
pub fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

/// Sets what the command has done so far, and how to go on from there.
pub fn set_state(text: impl Into<String>) {
    *lock(&STATE) = text.into();
}

/// Withdraws the statement of [`set_state`], so that none is printed.
pub fn clear_state() {
    lock(&STATE).clear();
}

/// Runs `write`. If its outcome stays unknown, the report has `advice`.
pub async fn writing<T, E: Into<Failure>>(
    advice: impl Into<String>,
    write: impl Future<Output = Result<T, E>>,
) -> Result<T> {
    *lock(&PENDING) = Some(advice.into());
    let result = write.await.map_err(Into::into);

    let is_unknown = result.as_ref().is_err_and(|failure| failure.exit == FailureCode::Unknown);
    if !is_unknown {
        *lock(&PENDING) = None;
    }
    result
}

/// Prints `failure` and the state of the command. Returns the exit code.
pub fn report(failure: &Failure) -> u8 {
    let state = lock(&STATE);
    let pending = lock(&PENDING);

    if failure.exit != FailureCode::ClosedPipe {
        print_labeled(style("error").red(), &failure.message);
        print_labeled(style("note").yellow(), pending.as_deref().unwrap_or_default());
        print_labeled(style("note").yellow(), &state);
        print_labeled(style("hint").cyan(), failure.hint.as_deref().unwrap_or_default());
    }

    // Whatever has ended the command, a write without a result makes its outcome unknown.
    if pending.is_some() { FailureCode::Unknown.code() } else { failure.exit.code() }
}

/// Prints a line to standard error, unless `text` is empty.
fn print_labeled(label: StyledObject<&str>, text: &str) {
    if !text.is_empty() {
        let text = escaped_except(renamed(text).as_bytes(), &['\n']);
        let _ = writeln!(io::stderr(), "{}: {text}", label.bold().for_stderr());
    }
}

/// While this guard exists, signals do not end the process: the command handles them.
pub struct TakenOver {
    pub signals: StopSignals,
}

/// Lets the command handle signals itself, until the guard is dropped.
pub fn take_over() -> Result<TakenOver> {
    let signals = StopSignals::with_hangup()?;
    IS_TAKEN_OVER.store(true, Ordering::SeqCst);
    Ok(TakenOver { signals })
}

impl Drop for TakenOver {
    fn drop(&mut self) {
        IS_TAKEN_OVER.store(false, Ordering::SeqCst);
    }
}

/// Returns a future that completes at a signal. The process ends soon after the signal, even if the
/// future is not polled.
pub fn listen() -> Result<impl Future<Output = ()>> {
    let mut signals = StopSignals::with_hangup()?;
    let (interrupt, interrupted) = tokio::sync::oneshot::channel();

    tokio::spawn(async move {
        // Wait for a signal that the command does not handle itself.
        signals.next().await;
        while IS_TAKEN_OVER.load(Ordering::SeqCst) {
            signals.next().await;
        }
        let _ = interrupt.send(());

        // If the process is still running after this, the command is blocked in input or output.
        tokio::time::sleep(GRACE).await;
        if let Some(settings) = &*lock(&TERMINAL) {
            let _ = tcsetattr(io::stdin(), OptionalActions::Now, settings);
        }
        std::process::exit(report(&FailureCode::Interrupted.because("interrupted")).into());
    });
    Ok(async { drop(interrupted.await) })
}
