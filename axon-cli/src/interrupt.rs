//! Ends a command early, with a true statement of what it has changed.
//!
//! A command keeps that statement up to date with [`set_state`]. It is printed after an error or a signal.

use crate::failure::{Exit, Failure, Result};
use crate::values::escaped_except;
use console::style;
use rustix::termios::{OptionalActions, Termios, tcsetattr};
use std::io::{self, Write};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// How long a command gets to run its destructors. One that waits for input or output cannot.
const GRACE: Duration = Duration::from_millis(300);

static STATE: Mutex<String> = Mutex::new(String::new());
/// What to say about a write that has no result yet.
static PENDING: Mutex<Option<String>> = Mutex::new(None);
static IS_TAKEN_OVER: AtomicBool = AtomicBool::new(false);
/// The settings of the terminal, while a prompt has changed them.
pub static TERMINAL: Mutex<Option<Termios>> = Mutex::new(None);

pub fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

/// Sets what the command has done so far, and how to go on from there.
pub fn set_state(text: impl Into<String>) {
    *lock(&STATE) = text.into();
}

/// Runs `write`. If its outcome stays unknown, the report has `advice`.
pub async fn writing<T, E: Into<Failure>>(
    advice: impl Into<String>,
    write: impl Future<Output = Result<T, E>>,
) -> Result<T> {
    *lock(&PENDING) = Some(advice.into());
    let result = write.await.map_err(Into::into);
    if !result.as_ref().is_err_and(|failure| failure.exit == Exit::Unknown) {
        *lock(&PENDING) = None;
    }
    result
}

/// Prints `failure` and the state of the command. Returns the exit code.
pub fn report(failure: &Failure) -> u8 {
    let (state, pending) = (lock(&STATE), lock(&PENDING));
    let mut lines = Vec::new();
    if failure.exit != Exit::ClosedPipe {
        lines.push((style("error").red(), failure.message.as_str()));
        lines.extend(
            pending.iter().chain([&*state]).map(|text| (style("note").yellow(), text.as_str())),
        );
        lines.extend(failure.hint.iter().map(|text| (style("hint").cyan(), text.as_str())));
    }
    for (label, text) in lines.into_iter().filter(|(_, text)| !text.is_empty()) {
        let text = escaped_except(text.as_bytes(), &['\n']);
        let _ = writeln!(io::stderr(), "{}: {text}", label.bold().for_stderr());
    }
    if pending.is_some() { Exit::Unknown.code() } else { failure.exit.code() }
}

/// SIGINT, SIGTERM and SIGHUP.
pub struct Signals([Signal; 3]);

impl Signals {
    fn new() -> io::Result<Self> {
        let kinds = [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()];
        let [interrupt, terminate, hang_up] = kinds.map(signal);
        Ok(Self([interrupt?, terminate?, hang_up?]))
    }

    pub async fn next(&mut self) -> rustix::process::Signal {
        let [interrupt, terminate, hang_up] = &mut self.0;
        tokio::select! {
            _ = interrupt.recv() => rustix::process::Signal::INT,
            _ = terminate.recv() => rustix::process::Signal::TERM,
            _ = hang_up.recv() => rustix::process::Signal::HUP,
        }
    }
}

/// Leaves the signals to the command until it is dropped.
pub struct TakenOver(pub Signals);

pub fn take_over() -> Result<TakenOver> {
    let signals = Signals::new()?;
    IS_TAKEN_OVER.store(true, Ordering::SeqCst);
    Ok(TakenOver(signals))
}

impl Drop for TakenOver {
    fn drop(&mut self) {
        IS_TAKEN_OVER.store(false, Ordering::SeqCst);
    }
}

/// Returns a future that completes at a signal. The process ends soon after it, even if the future is not polled.
pub fn listen() -> Result<impl Future<Output = ()>> {
    let (mut signals, (interrupt, interrupted)) =
        (Signals::new()?, tokio::sync::oneshot::channel());
    tokio::spawn(async move {
        signals.next().await;
        while IS_TAKEN_OVER.load(Ordering::SeqCst) {
            signals.next().await;
        }
        let _ = interrupt.send(());
        tokio::time::sleep(GRACE).await;
        if let Some(settings) = &*lock(&TERMINAL) {
            let _ = tcsetattr(io::stdin(), OptionalActions::Now, settings);
        }
        std::process::exit(report(&Exit::Interrupted.because("interrupted")).into());
    });
    Ok(async { drop(interrupted.await) })
}
