//! The history of a run, shared by all clients and watchers, for the checker.

use crate::trace::Trace;
use axon_core::Revision;
use axon_testkit::history::{Action, History, OpId, Outcome, Span, Start, WatchId, WatchMessage};
use axon_testkit::history::{CheckResult, Checker};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// A shared history. Cheap to clone.
#[derive(Clone)]
pub struct Record {
    history: Arc<Mutex<History>>,
    trace: Trace,
}

/// The number of operations by outcome.
#[derive(Debug, Clone, Copy, Default)]
pub struct Count {
    pub operations: usize,
    pub acknowledged: usize,
    pub failed: usize,
    pub unknown: usize,
    pub events: usize,
}

impl Record {
    pub fn new(trace: Trace) -> Self {
        Self { history: Arc::default(), trace }
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn begin(&self, client: u64, id: Option<&str>, action: Action) -> OpId {
        let at = self.trace.moment();
        match id {
            None => self.history().begin(client, at, action),
            Some(id) => self.history().begin_once(client, id, at, action),
        }
    }

    pub fn end(&self, operation: OpId, outcome: Outcome) {
        let at = self.trace.moment();
        self.history().end(operation, at, outcome);
    }

    pub fn watch(&self, span: Span, start: Start, may_lag: bool) -> WatchId {
        let mut history = self.history();
        let watch = history.watch(span, start);
        history.watches[watch.0].may_lag = may_lag;
        watch
    }

    pub fn resume(&self, earlier: WatchId, from: Revision) -> WatchId {
        self.history().resume(earlier, from)
    }

    pub fn deliver(&self, watch: WatchId, message: WatchMessage) {
        let at = self.trace.moment();
        self.history().deliver(watch, at, message);
    }

    pub fn complete(&self, watch: WatchId, to: Revision) {
        self.history().watches[watch.0].complete_to = Some(to);
    }

    pub fn count(&self) -> Count {
        let history = self.history();
        let events = history.watches.iter().map(|watch| watch.events.len()).sum();
        let mut count = Count { operations: history.operations.len(), events, ..Count::default() };
        for operation in &history.operations {
            match operation.outcome {
                Outcome::Ok(_) => count.acknowledged += 1,
                Outcome::Failed => count.failed += 1,
                Outcome::Unknown => count.unknown += 1,
            }
        }
        count
    }

    /// Checks the history. One that the checker cannot decide proves nothing, so it fails, too.
    pub fn check(&self) -> Result<(), String> {
        match Checker::new().check(&self.history()) {
            CheckResult::Valid(_) => Ok(()),
            CheckResult::Violation(violation) => {
                Err(format!("{:?}: {}", violation.kind, violation.text))
            }
            CheckResult::Undecided(_) => Err("the checker ran out of budget".into()),
        }
    }
}
