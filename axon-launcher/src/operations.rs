//! Operations: long-running actions, with their steps and progress.
//!
//! This module only does the bookkeeping. The task that executes an operation holds its
//! [`OperationHandle`], advances it from step to step, and ends it.
//!
//! * There is one operation per node at a time, and one on the whole cluster excludes all others.
//!   Stopping and killing are exceptions: they are admitted beside whatever is running.
//! * An operation is cancelled only between steps, or in a step that only waits. So nothing is left
//!   half done.
//! * Dropping an [`OperationHandle`] ends its operation.
//! * All running operations are stored, and the latest [`ENDED_MAX`] that ended.
//!
//! Operations do not survive a restart of the launcher, and their ids start again at 1. Work that
//! must be finished is recorded in the manifest.

use crate::error::ControlError;
use axon_dashboard::wire::{Operation, Progress, Step, millis};
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::sync::watch;
use tokio::time::Instant;

/// Operations that are stored after they ended.
pub const ENDED_MAX: usize = 200;

/// The running operations, and the latest that ended, by their numbers. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Operations(Arc<Mutex<BTreeMap<u64, OperationEntry>>>);

#[derive(Debug)]
struct OperationEntry {
    operation: Operation,
    began: Instant,
    step_began: Instant,
    /// Whether the current step only waits.
    waits: bool,
    /// Whether the operation is cancelled. Receivers are also woken by each new step and the end.
    cancel: watch::Sender<bool>,
}

/// Returns whether operations of `kind` are admitted even while another one is running.
pub fn is_urgent(kind: &str) -> bool {
    matches!(kind, "stop" | "kill")
}

impl Operations {
    /// Returns the running operations, and the latest that ended, newest first.
    pub fn list(&self) -> Vec<Operation> {
        self.entries().values().rev().map(OperationEntry::snapshot).collect()
    }

    pub fn find(&self, id: u64) -> Option<Operation> {
        self.entries().get(&id).map(OperationEntry::snapshot)
    }

    /// Begins an operation with these `steps` on `node`, or on the whole cluster if that is `None`.
    ///
    /// Stopping and killing do not wait for another operation, but cancel it where that is safe.
    /// There is at most one stop and one kill per node.
    ///
    /// # Errors
    /// [`ControlError::Busy`] with the operation that is in progress.
    pub fn begin(
        &self,
        kind: &str,
        node: Option<String>,
        actor: String,
        steps: Vec<String>,
    ) -> Result<OperationHandle, ControlError> {
        let mut entries = self.entries();
        admit(&entries, kind, node.as_deref())?;

        let id = entries.last_key_value().map_or(1, |(last, _)| last + 1);
        let step = |name| Step { name, state: Progress::Pending, ms: 0, note: None };
        let operation = Operation {
            id,
            kind: kind.to_owned(),
            node,
            actor,
            state: Progress::Running,
            steps: steps.into_iter().map(step).collect(),
            started: millis(SystemTime::now()),
            ended: None,
            error: None,
            can_cancel: true,
        };

        let began = Instant::now();
        let (cancel, cancelled) = watch::channel(false);
        entries.insert(
            id,
            OperationEntry { operation, began, step_began: began, waits: false, cancel },
        );
        remove_oldest_ended(&mut entries);
        Ok(OperationHandle { operations: self.clone(), id, cancelled })
    }

    /// Cancels an operation.
    ///
    /// # Errors
    /// If there is no such operation, it has ended, or its step cannot be cancelled.
    pub fn cancel(&self, id: u64) -> Result<Operation, ControlError> {
        let entries = self.entries();
        let entry = entries.get(&id).ok_or(ControlError::UnknownOperation(id))?;
        if !entry.operation.can_cancel {
            return Err(ControlError::Rejected(format!(
                "operation {id} has finished, or its current step cannot be cancelled"
            )));
        }
        entry.cancel.send_replace(true);
        Ok(entry.snapshot())
    }

    /// Waits until an operation has ended, for `timeout` at most, and returns it.
    pub async fn until_ended(&self, id: u64, timeout: Duration) -> Option<Operation> {
        self.until(id, timeout, |entry| !entry.is_running()).await
    }

    /// Waits until an operation has ended or is in a step that only waits, for `timeout` at most,
    /// and returns it.
    pub async fn until_waits(&self, id: u64, timeout: Duration) -> Option<Operation> {
        self.until(id, timeout, |entry| entry.waits || !entry.is_running()).await
    }

    async fn until(
        &self,
        id: u64,
        timeout: Duration,
        wanted: impl Fn(&OperationEntry) -> bool,
    ) -> Option<Operation> {
        // Every change of the entry wakes the receivers of `cancel`, not only a cancellation.
        let mut changes = self.entries().get(&id)?.cancel.subscribe();
        let is_pending = || self.entries().get(&id).is_some_and(|entry| !wanted(entry));

        let waiting = async {
            while is_pending() {
                // This fails when the entry is removed, which drops the sender.
                if changes.changed().await.is_err() {
                    break;
                }
            }
        };
        tokio::time::timeout(timeout, waiting).await.ok();
        self.find(id)
    }

    fn entries(&self) -> MutexGuard<'_, BTreeMap<u64, OperationEntry>> {
        self.0.lock()
    }
}

/// Checks that an operation of `kind` may begin on `node`. If it is urgent, cancels the ordinary
/// operations in its way.
fn admit(
    entries: &BTreeMap<u64, OperationEntry>,
    kind: &str,
    node: Option<&str>,
) -> Result<(), ControlError> {
    for entry in entries.values().filter(|entry| entry.is_running()) {
        let running = &entry.operation;
        let is_same_target = running.node.as_deref() == node;
        let overlaps = is_same_target || running.node.is_none() || node.is_none();
        if !overlaps {
            continue;
        }

        let is_duplicate = is_same_target && running.kind == kind;
        if is_duplicate || !is_urgent(kind) {
            let Operation { id, kind, node, .. } = running;
            return Err(ControlError::Busy { id: *id, kind: kind.clone(), node: node.clone() });
        }

        // If the current step cannot be cancelled, the operation finishes that step first.
        if !is_urgent(&running.kind) {
            entry.cancel.send_replace(true);
        }
    }
    Ok(())
}

/// Removes the oldest operations that have ended, until [`ENDED_MAX`] of them remain.
fn remove_oldest_ended(entries: &mut BTreeMap<u64, OperationEntry>) {
    let ended = entries.values().filter(|entry| !entry.is_running());
    let ended: Vec<u64> = ended.map(|entry| entry.operation.id).collect();

    for id in &ended[..ended.len().saturating_sub(ENDED_MAX)] {
        entries.remove(id);
    }
}

impl OperationEntry {
    fn is_running(&self) -> bool {
        self.operation.state == Progress::Running
    }

    /// Returns the operation, with the time that its running step has taken so far.
    fn snapshot(&self) -> Operation {
        let mut operation = self.operation.clone();
        if let Some(step) = running_step(&mut operation) {
            step.ms = self.step_began.elapsed().as_millis() as u64;
        }
        operation
    }

    /// Ends the running step, and records how long it took.
    fn end_step(&mut self, state: Progress) {
        // The snapshot has the duration of the running step.
        self.operation = self.snapshot();
        self.step_began = Instant::now();
        if let Some(step) = running_step(&mut self.operation) {
            step.state = state;
        }
    }
}

fn running_step(operation: &mut Operation) -> Option<&mut Step> {
    operation.steps.iter_mut().find(|step| step.state == Progress::Running)
}

/// When a step may be cancelled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cancel {
    /// Neither during the step nor right after it: something would be left half done.
    No,
    /// During the step; the operation ends before the next one.
    AfterStep,
    /// Immediately: the step only waits.
    Now,
}

/// A running operation, for the task that executes it.
#[derive(Debug)]
pub struct OperationHandle {
    operations: Operations,
    pub id: u64,
    cancelled: watch::Receiver<bool>,
}

impl OperationHandle {
    /// Begins the next step, unless the operation was cancelled.
    pub fn begin_step(&self, cancel: Cancel) -> Result<(), ControlError> {
        if *self.cancelled.borrow() {
            return Err(ControlError::Cancelled);
        }
        self.force_step(cancel);
        Ok(())
    }

    /// Begins the next step, whether or not the operation was cancelled.
    pub fn force_step(&self, cancel: Cancel) {
        self.change(|entry| {
            entry.end_step(Progress::Done);
            entry.waits = cancel == Cancel::Now;
            entry.operation.can_cancel = cancel != Cancel::No;

            let steps = &mut entry.operation.steps;
            if let Some(step) = steps.iter_mut().find(|step| step.state == Progress::Pending) {
                step.state = Progress::Running;
            }
        });
    }

    /// Sets the note of the running step; an empty one removes it.
    pub fn note(&self, text: &str) {
        self.change(|entry| {
            if let Some(step) = running_step(&mut entry.operation) {
                step.note = if text.is_empty() { None } else { Some(text.to_owned()) };
            }
        });
    }

    /// Awaits `waiting`, unless the operation is cancelled.
    pub async fn unless_cancelled<T>(
        &self,
        waiting: impl Future<Output = T>,
    ) -> Result<T, ControlError> {
        let mut cancelled = self.cancelled.clone();
        tokio::select! {
            biased;
            Ok(_) = cancelled.wait_for(|cancelled| *cancelled) => Err(ControlError::Cancelled),
            done = waiting => Ok(done),
        }
    }

    /// Ends the operation as done, cancelled, or failed with `error`. Only the first call counts.
    pub fn end(&self, state: Progress, error: Option<String>) {
        self.change(|entry| {
            if !entry.is_running() {
                return;
            }

            entry.end_step(state);
            let operation = &mut entry.operation;
            for step in operation.steps.iter_mut().filter(|step| step.state == Progress::Pending) {
                step.state = Progress::Cancelled;
            }

            operation.state = state;
            operation.error = error;
            operation.can_cancel = false;

            // This uses the monotonic clock, so that an operation never ends before it began.
            let took = entry.began.elapsed().as_millis() as u64;
            operation.ended = Some(operation.started + took);
        });
    }

    fn change(&self, change: impl FnOnce(&mut OperationEntry)) {
        if let Some(entry) = self.operations.entries().get_mut(&self.id) {
            change(entry);
            // Wakes the tasks that wait for a step or the end.
            entry.cancel.send_modify(|_| {});
        }
    }
}

impl Drop for OperationHandle {
    fn drop(&mut self) {
        self.end(
            Progress::Failed,
            Some("the operation was aborted; see the launcher's log".to_owned()),
        );
    }
}

#[cfg(test)]
mod tests;
