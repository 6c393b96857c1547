//! Checks the guarantees of watches.
//!
//! A watch delivers every change of its span once and in order, with all changes of a revision
//! together, from its start on and across resumptions. Where it cannot, it reports the gap.
//!
//! The reference is the log of the order that the search by revisions found. If only values were
//! checked, there is no log, and the events of a watch are only checked against each other.

use super::compile::Compiled;
use super::log::{LoggedEdit, RevisionEntry, RevisionLog};
use super::model::Precision;
use super::op::NormalizedOp;
use super::record::{
    History, RecordedChange, RecordedEvent, RecordedStart, RecordedWatch, Time, WatchId,
    WatchMessage,
};
use super::result::ViolationKind::{WatchContent, WatchGap, WatchOrder, WatchResync};
use super::result::{RawViolation, ViolationKind};
use super::text::show;
use bytes::Bytes;
use std::collections::BTreeMap;

/// Checks every watch of `history`.
pub(super) fn check(
    history: &History,
    compiled: &Compiled,
    log: Option<&RevisionLog>,
) -> Result<(), RawViolation> {
    // By watch: the first revision that it did not deliver, if known.
    let mut stopped_at: Vec<Option<u64>> = Vec::with_capacity(history.watches.len());

    for (index, watch) in history.watches.iter().enumerate() {
        let mut checker = WatchChecker { compiled, log, watch, id: WatchId(index), next: None };

        let resume_at = watch.resumes.and_then(|earlier| stopped_at.get(earlier.0).copied());
        checker.check_start(resume_at.flatten())?;

        let (initial_state, events) = watch.split_events();
        checker.check_initial_state(initial_state)?;
        for event in events {
            checker.check_event(event)?;
        }

        if let Some(to) = watch.complete_to {
            checker.check_nothing_missed(to.0, "was waited for, but not delivered")?;
        }
        stopped_at.push(checker.next);
    }
    Ok(())
}

/// Compares the events of one watch with the log.
struct WatchChecker<'a> {
    compiled: &'a Compiled,
    log: Option<&'a RevisionLog>,
    watch: &'a RecordedWatch,
    id: WatchId,
    /// The first revision that was not delivered yet; `None` while the start is not known.
    next: Option<u64>,
}

impl WatchChecker<'_> {
    /// Returns the operation that made `revision`, if the log has it.
    fn writer_of(&self, revision: u64) -> Option<&NormalizedOp> {
        let entry = self.log?.entry(revision)?;
        Some(self.compiled.op(entry.op))
    }

    /// Describes a violation. `what` completes a sentence that begins with "revision N".
    fn violation(&self, kind: ViolationKind, revision: u64, what: &str) -> RawViolation {
        let operations = self.writer_of(revision).map(|op| op.sources.clone()).unwrap_or_default();
        let reason = format!("watch {}: revision {revision} {what}", self.id.0);
        RawViolation { kind, operations, watches: vec![self.id], reason }
    }

    /// Checks the start of a watch that starts at a revision. If it resumes another watch,
    /// `resume_at` is the first revision which that one did not deliver.
    fn check_start(&mut self, resume_at: Option<u64>) -> Result<(), RawViolation> {
        let RecordedStart::From(from) = self.watch.start else { return Ok(()) };
        let from = from.0;

        if let Some(resume_at) = resume_at {
            if from < resume_at {
                let what = "was delivered before, but the watch resumes there";
                return Err(self.violation(WatchOrder, from, what));
            }

            self.next = Some(resume_at);
            let last_skipped = from.saturating_sub(1);
            self.check_nothing_missed(last_skipped, "was lost when the watch was resumed")?;
        }

        self.next = Some(from);
        Ok(())
    }

    /// Checks the events of the initial state, if there is one and it was delivered completely.
    fn check_initial_state(&mut self, events: &[RecordedEvent]) -> Result<(), RawViolation> {
        let Some(RecordedEvent { message: WatchMessage::Progress(revision), .. }) = events.last()
        else {
            return Ok(());
        };
        let revision = revision.0;

        let delivered = self.collect_initial_state(events, revision)?;
        self.next = Some(revision + 1);

        let Some(log) = self.log else { return Ok(()) };
        if revision < log.start || revision > log.last() {
            let what = "has an initial state, but does not exist";
            return Err(self.violation(WatchContent, revision, what));
        }

        // Every key of the span that existed must have been delivered, and no other.
        let interner = &self.compiled.interner;
        let mut expected_count = 0;
        for (key, cell) in interner.keys.iter().zip(log.state_at(revision)) {
            if !cell.is_present() || !self.watch.span.contains(key) {
                continue;
            }
            expected_count += 1;

            let observed = delivered.get(key).map(|change| interner.state_after(change));
            if !observed.is_some_and(|observed| cell.fits(observed, Precision::Everything)) {
                let key = show(key);
                let what =
                    format!("has an initial state without {key}, or with another value of it");
                return Err(self.violation(WatchContent, revision, &what));
            }
        }

        if delivered.len() != expected_count {
            let what = "has an initial state with keys that do not exist";
            return Err(self.violation(WatchContent, revision, what));
        }
        Ok(())
    }

    /// Returns the initial state by key. Checks that all its events are of `state_revision`, and
    /// that they put each key once.
    fn collect_initial_state<'e>(
        &self,
        events: &'e [RecordedEvent],
        state_revision: u64,
    ) -> Result<BTreeMap<&'e Bytes, &'e RecordedChange>, RawViolation> {
        let mut state = BTreeMap::new();

        for event in events {
            let (WatchMessage::Batch { revision, .. } | WatchMessage::Progress(revision)) =
                &event.message
            else {
                let what = "is resynced within the initial state";
                return Err(self.violation(WatchResync, state_revision, what));
            };
            if revision.0 != state_revision {
                let what = "is mixed with another one in the initial state";
                return Err(self.violation(WatchOrder, revision.0, what));
            }

            let WatchMessage::Batch { changes, .. } = &event.message else { continue };
            for change in changes {
                let is_duplicate = state.insert(&change.key, change).is_some();
                if is_duplicate || change.after.is_none() {
                    let what = "has an initial state with a duplicate or deleted key";
                    return Err(self.violation(WatchContent, state_revision, what));
                }
            }
        }
        Ok(state)
    }

    fn check_event(&mut self, event: &RecordedEvent) -> Result<(), RawViolation> {
        match &event.message {
            WatchMessage::Batch { revision, changes } => {
                self.check_batch(revision.0, changes, event.at)
            }
            WatchMessage::Progress(revision) => self.check_progress(revision.0, event.at),
            WatchMessage::Resync { from, to } => self.check_resync(from.0, to.0, event.at),
        }
    }

    /// Reports whether the watch has already delivered `revision`, or moved past it.
    fn has_passed(&self, revision: u64) -> bool {
        self.next.is_some_and(|next| revision < next)
    }

    fn check_batch(
        &mut self,
        revision: u64,
        changes: &[RecordedChange],
        at: Time,
    ) -> Result<(), RawViolation> {
        if self.has_passed(revision) {
            let what = "was delivered twice, or after a later one";
            return Err(self.violation(WatchOrder, revision, what));
        }

        self.determine_start(revision)?;
        self.check_nothing_missed(revision - 1, "was not delivered, but a later one was")?;
        self.check_changes(revision, changes, at)?;

        self.next = Some(revision + 1);
        Ok(())
    }

    fn check_progress(&mut self, revision: u64, at: Time) -> Result<(), RawViolation> {
        // Progress may repeat the revision that was delivered last.
        if self.has_passed(revision + 1) {
            let what = "was reported as progress after a later one was delivered";
            return Err(self.violation(WatchOrder, revision, what));
        }

        self.check_exists(revision, at)?;
        self.determine_start(revision + 1)?;
        self.check_nothing_missed(revision, "was not delivered, but reported as passed")?;

        self.next = Some(revision + 1);
        Ok(())
    }

    fn check_resync(&mut self, from: u64, to: u64, at: Time) -> Result<(), RawViolation> {
        if !self.watch.may_lag {
            let what = "was resynced although the reader was not slow";
            return Err(self.violation(WatchResync, from, what));
        }
        if to < from || self.has_passed(from) {
            let what = "was resynced although it was delivered before";
            return Err(self.violation(WatchResync, from, what));
        }

        self.check_exists(to, at)?;
        self.determine_start(from)?;
        self.check_nothing_missed(from - 1, "was neither delivered nor reported as skipped")?;

        self.next = Some(to + 1);
        Ok(())
    }

    /// Takes `revision`, from the first event of a watch for new changes, as the start of that
    /// watch. The revision must not have been acknowledged before the watch began.
    fn determine_start(&mut self, revision: u64) -> Result<(), RawViolation> {
        let RecordedStart::Now(began_at) = self.watch.start else { return Ok(()) };
        if self.next.is_some() {
            return Ok(());
        }

        self.next = Some(revision);
        if self.writer_of(revision).is_some_and(|writer| writer.end < began_at) {
            let what = "was acknowledged before the watch began, but delivered as new";
            return Err(self.violation(WatchContent, revision, what));
        }
        Ok(())
    }

    /// Checks that `revision` can have existed at the time `at`.
    fn check_exists(&self, revision: u64, at: Time) -> Result<(), RawViolation> {
        let Some(log) = self.log else { return Ok(()) };

        let is_written_later = self.writer_of(revision).is_some_and(|writer| writer.begin > at);
        if revision > log.last() || is_written_later {
            return Err(self.violation(WatchContent, revision, "was delivered before it existed"));
        }
        Ok(())
    }

    fn key_of(&self, edit: &LoggedEdit) -> &Bytes {
        &self.compiled.interner.keys[edit.key as usize]
    }

    fn edits_in_span<'e>(
        &'e self,
        entry: &'e RevisionEntry,
    ) -> impl Iterator<Item = &'e LoggedEdit> {
        entry.edits.iter().filter(move |edit| self.watch.span.contains(self.key_of(edit)))
    }

    /// Checks that no undelivered revision up to and including `last` changed the span.
    fn check_nothing_missed(&self, last: u64, what: &str) -> Result<(), RawViolation> {
        let (Some(log), Some(next)) = (self.log, self.next) else { return Ok(()) };

        for revision in next.max(log.start + 1)..=last.min(log.last()) {
            if let Some(entry) = log.entry(revision)
                && self.edits_in_span(entry).next().is_some()
            {
                return Err(self.violation(WatchGap, revision, what));
            }
        }
        Ok(())
    }

    /// Checks that `changes` are exactly what `revision` did to the span.
    fn check_changes(
        &self,
        revision: u64,
        changes: &[RecordedChange],
        at: Time,
    ) -> Result<(), RawViolation> {
        let Some(log) = self.log else { return Ok(()) };

        // Nothing is known about the revisions before the history.
        if revision <= log.start {
            return Ok(());
        }
        self.check_exists(revision, at)?;

        let violation = |kind, what: &str| Err(self.violation(kind, revision, what));
        let Some(entry) = log.entry(revision) else {
            return violation(WatchContent, "was delivered, but no write made it");
        };

        let mut expected_count = 0;
        for edit in self.edits_in_span(entry) {
            expected_count += 1;

            let key = self.key_of(edit);
            let mut changes_of_key = changes.iter().filter(|change| change.key == key);
            let Some(change) = changes_of_key.next() else {
                return violation(WatchGap, "was delivered incompletely");
            };
            if !self.describes(change, edit) {
                return violation(WatchContent, "was delivered with wrong contents");
            }
            if changes_of_key.next().is_some() {
                return violation(WatchOrder, "was delivered with a duplicate key");
            }
        }

        if changes.len() != expected_count {
            return violation(WatchContent, "was delivered with changes that it did not make");
        }
        Ok(())
    }

    /// Reports whether `change` fits the states of its key before and after `edit`.
    fn describes(&self, change: &RecordedChange, edit: &LoggedEdit) -> bool {
        let interner = &self.compiled.interner;
        edit.before.fits(interner.found(&change.before), Precision::Everything)
            && edit.after.fits(interner.state_after(change), Precision::Everything)
    }
}
