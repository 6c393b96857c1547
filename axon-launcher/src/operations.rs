//! Operations: long-running actions, with their steps and progress.
//!
//! This module knows nothing about nodes: the task that executes an operation holds its [`Run`], advances it from step
//! to step, and ends it.
//!
//! * There is one operation per node at a time, and one on the whole cluster excludes all others. Stopping
//!   and killing are always admitted, concurrently with what runs.
//! * An operation is cancelled only between steps, or in a step that only waits: nothing is left half done.
//! * Dropping a [`Run`] ends its operation.
//! * All running operations are stored, and the latest [`ENDED_MAX`] that ended.
//!
//! Operations do not survive the launcher, and their numbers start again with it. Work that must be finished is
//! in the manifest.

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
pub struct Operations(Arc<Mutex<BTreeMap<u64, Entry>>>);

#[derive(Debug)]
struct Entry {
    operation: Operation,
    began: Instant,
    step_began: Instant,
    /// Whether its step only waits.
    waits: bool,
    /// True when it is cancelled; also signals each new step and the end.
    cancel: watch::Sender<bool>,
}

/// Returns whether an operation is always admitted.
fn is_urgent(kind: &str) -> bool {
    matches!(kind, "stop" | "kill")
}

impl Operations {
    /// Returns the running operations, and the latest that ended, newest first.
    pub fn list(&self) -> Vec<Operation> {
        self.entries().values().rev().map(Entry::now).collect()
    }

    pub fn find(&self, id: u64) -> Option<Operation> {
        self.entries().get(&id).map(Entry::now)
    }

    /// Starts an operation with the names of its `steps`, unless another one on the same `node`, or on the whole
    /// cluster, is in progress.
    ///
    /// Stopping and killing do not wait for another operation. They cancel it where that is safe. There is at most one
    /// of each per node.
    ///
    /// # Errors
    /// [`ControlError::Busy`] with the operation that is in progress.
    pub fn begin(
        &self,
        kind: &str,
        node: Option<String>,
        actor: String,
        steps: Vec<String>,
    ) -> Result<Run, ControlError> {
        let mut entries = self.entries();
        for entry in entries.values().filter(|entry| entry.is_running()) {
            let Operation { id, kind: running, node: on, .. } = &entry.operation;
            let meets = on.is_none() || node.is_none() || *on == node;
            let same = running == kind && *on == node;
            if meets && (same || !is_urgent(kind)) {
                let (kind, node) = (running.clone(), on.clone());
                return Err(ControlError::Busy { id: *id, kind, node });
            }
            if meets && !is_urgent(running) {
                // A step that cannot be cancelled ends first.
                entry.cancel.send_replace(true);
            }
        }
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
        entries.insert(id, Entry { operation, began, step_began: began, waits: false, cancel });
        let ended = entries.values().filter(|entry| !entry.is_running());
        let ended: Vec<u64> = ended.map(|entry| entry.operation.id).collect();
        for old in &ended[..ended.len().saturating_sub(ENDED_MAX)] {
            entries.remove(old);
        }
        Ok(Run { operations: self.clone(), id, cancelled })
    }

    /// Cancels an operation.
    /// Fails if there is no such operation, it has ended, or its step cannot be cancelled.
    pub fn cancel(&self, id: u64) -> Result<Operation, ControlError> {
        let entries = self.entries();
        let entry = entries.get(&id).ok_or(ControlError::UnknownOperation(id))?;
        if !entry.operation.can_cancel {
            return Err(ControlError::Rejected(format!(
                "operation {id} has finished, or its current step cannot be cancelled"
            )));
        }
        entry.cancel.send_replace(true);
        Ok(entry.now())
    }

    /// Waits until an operation has ended, no longer than `deadline`, and returns it.
    pub async fn until_ended(&self, id: u64, deadline: Duration) -> Option<Operation> {
        self.until(id, deadline, |entry| !entry.is_running()).await
    }

    /// Waits until an operation only waits, or has ended, no longer than `deadline`, and returns it.
    pub async fn until_waits(&self, id: u64, deadline: Duration) -> Option<Operation> {
        self.until(id, deadline, |entry| entry.waits || !entry.is_running()).await
    }

    async fn until(
        &self,
        id: u64,
        deadline: Duration,
        wanted: impl Fn(&Entry) -> bool,
    ) -> Option<Operation> {
        let mut changes = self.entries().get(&id)?.cancel.subscribe();
        let waiting = async {
            // The sender goes away with the entry.
            while self.entries().get(&id).is_some_and(|entry| !wanted(entry))
                && changes.changed().await.is_ok()
            {}
        };
        tokio::time::timeout(deadline, waiting).await.ok();
        self.find(id)
    }

    fn entries(&self) -> MutexGuard<'_, BTreeMap<u64, Entry>> {
        self.0.lock()
    }
}

impl Entry {
    fn is_running(&self) -> bool {
        self.operation.state == Progress::Running
    }

    /// Returns the operation, with the time of its running step.
    fn now(&self) -> Operation {
        let mut operation = self.operation.clone();
        if let Some(step) = running_step(&mut operation) {
            step.ms = self.step_began.elapsed().as_millis() as u64;
        }
        operation
    }

    /// Ends the running step.
    fn end_step(&mut self, state: Progress) {
        self.operation = self.now();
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
pub struct Run {
    operations: Operations,
    pub id: u64,
    cancelled: watch::Receiver<bool>,
}

impl Run {
    /// Begins the next step, unless the operation was cancelled.
    /// Fails if it was cancelled; the step does not begin.
    pub fn next(&self, cancel: Cancel) -> Result<(), ControlError> {
        if *self.cancelled.borrow() {
            return Err(ControlError::Cancelled);
        }
        self.advance(cancel);
        Ok(())
    }

    /// Begins the next step, whether or not the operation was cancelled.
    pub fn advance(&self, cancel: Cancel) {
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
                step.note = Some(text.to_owned()).filter(|text| !text.is_empty());
            }
        });
    }

    /// Awaits `waiting`, unless the operation is cancelled.
    pub async fn wait<T>(&self, waiting: impl Future<Output = T>) -> Result<T, ControlError> {
        let mut cancelled = self.cancelled.clone();
        tokio::select! {
            biased;
            Ok(_) = cancelled.wait_for(|cancelled| *cancelled) => Err(ControlError::Cancelled),
            done = waiting => Ok(done),
        }
    }

    /// Ends it, unless it has ended: done, cancelled, or failed with `error`.
    pub fn end(&self, state: Progress, error: Option<String>) {
        self.change(|entry| {
            if !entry.is_running() {
                return;
            }
            entry.end_step(state);
            let operation = &mut entry.operation;
            for step in operation.steps.iter_mut().filter(|s| s.state == Progress::Pending) {
                step.state = Progress::Cancelled;
            }
            (operation.state, operation.error) = (state, error);
            operation.can_cancel = false;
            // By the monotonic clock, so that it never ends before it began.
            let took = entry.began.elapsed().as_millis() as u64;
            operation.ended = Some(operation.started + took);
        });
    }

    fn change(&self, change: impl FnOnce(&mut Entry)) {
        if let Some(entry) = self.operations.entries().get_mut(&self.id) {
            change(entry);
            // Wakes the tasks that wait for a step or the end.
            entry.cancel.send_modify(|_| {});
        }
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        self.end(
            Progress::Failed,
            Some("the operation was aborted; see the launcher's log".to_owned()),
        );
    }
}

#[cfg(test)]
mod tests;
