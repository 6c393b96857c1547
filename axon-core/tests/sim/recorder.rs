//! The history of a run, shared by all clients and watchers, for the checker.

use crate::trace::SimTrace;
use axon_core::Revision;
use axon_testkit::history::{CheckResult, Checker};
use axon_testkit::history::{
    ClientAction, ClientOutcome, History, KeyInterval, OpId, RecordedStart, WatchId, WatchMessage,
};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Records operations and watch events with their times. Cheap to clone.
#[derive(Clone)]
pub struct Recorder {
    history: Arc<Mutex<History>>,
    trace: SimTrace,
}

/// The number of operations, in total and by outcome, and of watch events.
#[derive(Debug, Clone, Copy, Default)]
pub struct OpCounts {
    pub operations: usize,
    pub acknowledged: usize,
    pub failed: usize,
    pub unknown: usize,
    pub events: usize,
}

impl Recorder {
    pub fn new(trace: SimTrace) -> Self {
        Self { history: Arc::default(), trace }
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the invocation of an operation. Attempts with one `id` must be applied at most once.
    pub fn begin(&self, client: u64, id: Option<&str>, action: ClientAction) -> OpId {
        let at = self.trace.moment();
        match id {
            None => self.history().begin(client, at, action),
            Some(id) => self.history().begin_once(client, id, at, action),
        }
    }

    /// Records the outcome of an operation.
    pub fn end(&self, operation: OpId, outcome: ClientOutcome) {
        let at = self.trace.moment();
        self.history().end(operation, at, outcome);
    }

    /// Records the start of a watch. With `may_lag`, it may fall behind a compaction.
    pub fn watch(&self, span: KeyInterval, start: RecordedStart, may_lag: bool) -> WatchId {
        let mut history = self.history();
        let watch = history.watch(span, start);
        history.watches[watch.0].may_lag = may_lag;
        watch
    }

    /// Records the start of a watch that continues an `earlier` one.
    pub fn resume(&self, earlier: WatchId, from: Revision) -> WatchId {
        self.history().resume(earlier, from)
    }

    /// Records a message that a watch has delivered.
    pub fn deliver(&self, watch: WatchId, message: WatchMessage) {
        let at = self.trace.moment();
        self.history().deliver(watch, at, message);
    }

    /// Records that a watch must have delivered every change up to the revision `to`.
    pub fn complete(&self, watch: WatchId, to: Revision) {
        self.history().watches[watch.0].complete_to = Some(to);
    }

    pub fn counts(&self) -> OpCounts {
        let history = self.history();
        let mut counts = OpCounts {
            operations: history.operations.len(),
            events: history.watches.iter().map(|watch| watch.events.len()).sum(),
            ..OpCounts::default()
        };

        for operation in &history.operations {
            match operation.outcome {
                ClientOutcome::Ok(_) => counts.acknowledged += 1,
                ClientOutcome::Failed => counts.failed += 1,
                ClientOutcome::Unknown => counts.unknown += 1,
            }
        }
        counts
    }

    /// Checks that the history is linearizable. An undecided check proves nothing, so it fails too.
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
