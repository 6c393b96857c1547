//! Turns panics into faults, so that a broken invariant halts the replica with its cause.
//!
//! Otherwise a panic would end only its own task or thread, and the rest of the replica would wait
//! for that forever.
//!
//! * A task has a [`Supervisor`] with its name. So has every task that it spawns, including those
//!   of openraft.
//! * A worker runs its work in [`catch_panic`], and treats the error like a failed write.

use super::simulation;
use crate::error::StorageError;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{Arc, OnceLock};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tracing::{Instrument, Level, Span};

tokio::task_local! {
    static SUPERVISOR: Supervisor;
}

/// The first fault of a replica. Everyone who shares it sees the same one.
#[derive(Clone, Default)]
pub(crate) struct FaultLatch(Arc<Latched>);

#[derive(Default)]
struct Latched {
    fault: watch::Sender<Option<StorageError>>,
    /// The first damage that a read has found. Unlike a fault, it does not stop the replica.
    damage: OnceLock<StorageError>,
}

impl FaultLatch {
    /// Stores `error`, if it is the first.
    pub(crate) fn latch(&self, error: &StorageError) {
        self.0.fault.send_if_modified(|first| {
            if first.is_some() {
                return false;
            }
            *first = Some(error.clone());
            true
        });
    }

    /// Records the error of a read that has changed nothing. `replica/integrity/repair.rs` decides
    /// what follows from damage; any other error is a fault.
    pub(crate) fn report_failed_read(&self, error: &StorageError) {
        if error.is_corrupt() {
            self.0.damage.get_or_init(|| error.clone());
        } else {
            self.latch(error);
        }
    }

    pub(crate) fn damage(&self) -> Option<&StorageError> {
        self.0.damage.get()
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<StorageError>> {
        self.0.fault.subscribe()
    }

    /// Returns the fault, if there is one.
    pub(crate) fn check(&self) -> Result<(), StorageError> {
        self.0.fault.borrow().clone().map_or(Ok(()), Err)
    }
}

/// Puts the name of a task into its log lines, and latches its panic under that name.
#[derive(Clone)]
pub(crate) struct Supervisor {
    faults: FaultLatch,
    name: &'static str,
    span: Span,
}

impl Supervisor {
    pub(crate) fn new(name: &'static str, faults: FaultLatch) -> Self {
        // A span of a lower level would be missing from a log that has only warnings. Without a
        // subscriber, tracing may pass the span itself to the `log` crate, as an error.
        let span = if tracing::enabled!(Level::ERROR) {
            tracing::error_span!(parent: None, "replica", task = %name)
        } else {
            Span::none()
        };
        Self { faults, name, span }
    }

    /// Returns the supervisor of the current task, if any.
    pub(super) fn current() -> Option<Self> {
        SUPERVISOR.try_with(Self::clone).ok()
    }

    /// Runs `future`. A panic in it, or in a task that it spawns, is latched and keeps unwinding.
    pub(crate) async fn run<T>(self, future: BoxFuture<'_, T>) -> T {
        let caught = SUPERVISOR.scope(self.clone(), AssertUnwindSafe(future).catch_unwind());
        caught.instrument(self.span).await.unwrap_or_else(|panic| {
            self.faults.latch(&panicked(self.name, &*panic));
            resume_unwind(panic)
        })
    }

    /// [Runs](Self::run) `task` in a task of its own.
    pub(crate) fn spawn<T: Send + 'static>(self, task: BoxFuture<'static, T>) -> JoinHandle<T> {
        simulation::spawn(self.run(task).boxed())
    }
}

/// Runs `work`, and returns its panic as an error of `what`. After a panic, the caller must not use
/// anything that `work` has changed.
pub(crate) fn catch_panic<T>(
    what: &'static str,
    work: impl FnOnce() -> Result<T, StorageError>,
) -> Result<T, StorageError> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| Err(panicked(what, &*panic)))
}

fn panicked(what: &'static str, panic: &(dyn Any + Send)) -> StorageError {
    let formatted = panic.downcast_ref::<String>().map(String::as_str);
    let message = formatted.or_else(|| panic.downcast_ref::<&str>().copied());
    StorageError::Panicked { what, message: message.unwrap_or("no message").to_owned() }
}
