//! The guarantees of watches: every change of their span is delivered once, in order, with all changes of a
//! revision together, from their start on and across resumptions, or the gap is reported.
//!
//! The reference is the log of the order that was found. Without one, because no write reported a revision,
//! only the order of a watch's own events is checked.

use super::action::{Found, Known};
use super::compile::Compiled;
use super::log::{Edit, RevisionEntry, RevisionLog};
use super::model::Cell;
use super::record::{Change, Event, History, OpId, Start, Watch, WatchId, WatchMessage};
use super::result::{Finding, ViolationKind};
use std::collections::BTreeMap;

/// Checks every watch of `history`.
pub(super) fn check(
    history: &History,
    compiled: &Compiled,
    log: Option<&RevisionLog>,
) -> Result<(), Finding> {
    let mut ends = Vec::with_capacity(history.watches.len());
    for (place, watch) in history.watches.iter().enumerate() {
        let mut checker = WatchChecker { compiled, log, watch, id: WatchId(place), next: None };
        checker.check_start(
            watch.resumes.and_then(|earlier| ends.get(earlier.0).copied().flatten()),
        )?;
        let (shown, rest) = checker.split();
        checker.check_initial_state(shown)?;
        for event in rest {
            checker.check_event(event)?;
        }
        if let Some(to) = watch.complete_to {
            checker.check_nothing_missed(to.0, "was waited for, but not delivered")?;
        }
        ends.push(checker.next);
    }
    Ok(())
}

/// Compares the events of one watch with the log.
struct WatchChecker<'a> {
    compiled: &'a Compiled,
    log: Option<&'a RevisionLog>,
    watch: &'a Watch,
    id: WatchId,
    /// The first revision that was not delivered yet; `None` while the start is not known.
    next: Option<u64>,
}

impl<'a> WatchChecker<'a> {
    fn violation(&self, kind: ViolationKind, revision: u64, what: &str) -> Finding {
        let entry = self.log.and_then(|log| log.entry(revision));
        let sources = |entry: &RevisionEntry| self.compiled.ops[entry.op as usize].sources.clone();
        let ops: Vec<OpId> = entry.map(sources).unwrap_or_default();
        let reason = format!("watch {}: revision {revision} {what}", self.id.0);
        Finding::of_watch(kind, self.id, ops, reason)
    }

    fn check_start(&mut self, earlier: Option<u64>) -> Result<(), Finding> {
        let Start::From(from) = self.watch.start else { return Ok(()) };
        self.next = Some(from.0);
        if let Some(earlier) = earlier {
            if from.0 < earlier {
                let again = "was delivered before, but the watch resumes there";
                return Err(self.violation(ViolationKind::WatchOrder, from.0, again));
            }
            self.next = Some(earlier);
            self.check_nothing_missed(
                from.0.saturating_sub(1),
                "was lost when the watch was resumed",
            )?;
            self.next = Some(from.0);
        }
        Ok(())
    }

    /// Splits the events into the initial state and what follows it.
    fn split(&self) -> (&'a [Event], &'a [Event]) {
        let events = &self.watch.events;
        let progress = |event: &Event| matches!(event.message, WatchMessage::Progress(_));
        let shown = match self.watch.start {
            Start::State => events.iter().position(progress).map_or(events.len(), |at| at + 1),
            Start::From(_) | Start::Now(_) => 0,
        };
        events.split_at(shown)
    }

    fn check_initial_state(&mut self, shown: &[Event]) -> Result<(), Finding> {
        let Some(Event { message: WatchMessage::Progress(moment), .. }) = shown.last() else {
            return Ok(());
        };
        let mut pairs: BTreeMap<&bytes::Bytes, &Change> = BTreeMap::new();
        for event in shown {
            let (WatchMessage::Batch { revision, .. } | WatchMessage::Progress(revision)) =
                &event.message
            else {
                return Err(self.violation(
                    ViolationKind::WatchResync,
                    moment.0,
                    "is resynced within the initial state",
                ));
            };
            if revision != moment {
                let mixed = "is mixed with another one in the initial state";
                return Err(self.violation(ViolationKind::WatchOrder, revision.0, mixed));
            }
            let WatchMessage::Batch { changes, .. } = &event.message else { continue };
            for change in changes {
                if pairs.insert(&change.key, change).is_some() || change.after.is_none() {
                    let twice = "has an initial state with a duplicate or deleted key";
                    return Err(self.violation(ViolationKind::WatchContent, moment.0, twice));
                }
            }
        }
        self.next = Some(moment.0 + 1);
        let Some(log) = self.log else { return Ok(()) };
        if moment.0 < log.start || moment.0 > log.last() {
            return Err(self.violation(
                ViolationKind::WatchContent,
                moment.0,
                "has an initial state, but does not exist",
            ));
        }
        let cells = log.state_at(moment.0);
        let there = self.compiled.keys.iter().zip(&cells);
        let there =
            there.filter(|(key, cell)| **cell != Cell::NONE && self.watch.span.contains(key));
        let mut count = 0;
        for (key, cell) in there {
            count += 1;
            let known = pairs.get(key).and_then(|change| change.after.as_ref());
            if !known.is_some_and(|known| self.shows(known, cell)) {
                let what = format!(
                    "has an initial state without {}, or with another value of it",
                    super::text::show(key)
                );
                return Err(self.violation(ViolationKind::WatchContent, moment.0, &what));
            }
        }
        if count != pairs.len() {
            return Err(self.violation(
                ViolationKind::WatchContent,
                moment.0,
                "has an initial state with keys that do not exist",
            ));
        }
        Ok(())
    }

    fn check_event(&mut self, event: &Event) -> Result<(), Finding> {
        match &event.message {
            WatchMessage::Batch { revision, changes } => {
                let revision = revision.0;
                if self.next.is_some_and(|next| revision < next) {
                    let text = "was delivered twice, or after a later one";
                    return Err(self.violation(ViolationKind::WatchOrder, revision, text));
                }
                self.determine_start(revision)?;
                self.check_nothing_missed(revision - 1, "was not delivered, but a later one was")?;
                self.check_changes(revision, changes, event.at)?;
                self.next = Some(revision + 1);
            }
            WatchMessage::Progress(revision) => {
                let revision = revision.0;
                if self.next.is_some_and(|next| revision + 1 < next) {
                    let text = "was reported as progress after a later one was delivered";
                    return Err(self.violation(ViolationKind::WatchOrder, revision, text));
                }
                self.check_exists(revision, event.at)?;
                self.determine_start(revision + 1)?;
                self.check_nothing_missed(revision, "was not delivered, but reported as passed")?;
                self.next = self.next.max(Some(revision + 1));
            }
            WatchMessage::Resync { from, to } => {
                let (from, to) = (from.0, to.0);
                if !self.watch.may_lag {
                    let text = "was resynced although the reader was not slow";
                    return Err(self.violation(ViolationKind::WatchResync, from, text));
                }
                if to < from || self.next.is_some_and(|next| from < next) {
                    let text = "was resynced although it was delivered before";
                    return Err(self.violation(ViolationKind::WatchResync, from, text));
                }
                self.check_exists(to, event.at)?;
                self.determine_start(from)?;
                self.check_nothing_missed(
                    from - 1,
                    "was neither delivered nor reported as skipped",
                )?;
                self.next = Some(to + 1);
            }
        }
        Ok(())
    }

    /// Determines the start of a watch for new changes from its first event, which must not be a change that
    /// was acknowledged before.
    fn determine_start(&mut self, revision: u64) -> Result<(), Finding> {
        let Start::Now(time) = self.watch.start else { return Ok(()) };
        if self.next.is_some() {
            return Ok(());
        }
        self.next = Some(revision);
        let entry = self.log.and_then(|log| log.entry(revision));
        if entry.is_some_and(|entry| self.compiled.ops[entry.op as usize].end < time) {
            let old = "was acknowledged before the watch began, but delivered as new";
            return Err(self.violation(ViolationKind::WatchContent, revision, old));
        }
        Ok(())
    }

    fn check_exists(&self, revision: u64, at: u64) -> Result<(), Finding> {
        let Some(log) = self.log else { return Ok(()) };
        let begun = log.entry(revision).map(|entry| self.compiled.ops[entry.op as usize].begin);
        if revision > log.last() || begun.is_some_and(|begun| begun > at) {
            return Err(self.violation(
                ViolationKind::WatchContent,
                revision,
                "was delivered before it existed",
            ));
        }
        Ok(())
    }

    fn edits_in_span<'e>(&'e self, entry: &'e RevisionEntry) -> impl Iterator<Item = &'e Edit> {
        let key = |edit: &&Edit| &self.compiled.keys[edit.key as usize];
        entry.edits.iter().filter(move |edit| self.watch.span.contains(key(edit)))
    }

    /// Checks that no undelivered revision up to and including `revision` changed the span.
    fn check_nothing_missed(&self, revision: u64, what: &str) -> Result<(), Finding> {
        let (Some(log), Some(next)) = (self.log, self.next) else { return Ok(()) };
        let missed = (next.max(log.start + 1)..=revision.min(log.last())).find(|at| {
            log.entry(*at).is_some_and(|entry| self.edits_in_span(entry).next().is_some())
        });
        missed.map_or(Ok(()), |missed| Err(self.violation(ViolationKind::WatchGap, missed, what)))
    }

    fn check_changes(&self, revision: u64, changes: &[Change], at: u64) -> Result<(), Finding> {
        let Some(log) = self.log else { return Ok(()) };
        if revision <= log.start {
            return Ok(());
        }
        self.check_exists(revision, at)?;
        let wrong = |kind, text: &str| Err(self.violation(kind, revision, text));
        let Some(entry) = log.entry(revision) else {
            return wrong(ViolationKind::WatchContent, "was delivered, but no write made it");
        };
        let mut count = 0;
        for edit in self.edits_in_span(entry) {
            count += 1;
            let key = &self.compiled.keys[edit.key as usize];
            let mut matching = changes.iter().filter(|change| change.key == key);
            let Some(change) = matching.next() else {
                return wrong(ViolationKind::WatchGap, "was delivered incompletely");
            };
            let after = match &change.after {
                Some(known) => edit.after != Cell::NONE && self.shows(known, &edit.after),
                None => edit.after == Cell::NONE,
            };
            let before = match &change.before {
                Found::Unknown => true,
                Found::Absent => edit.before == Cell::NONE,
                Found::Present(known) => {
                    edit.before != Cell::NONE && self.shows(known, &edit.before)
                }
            };
            if !after || !before {
                return wrong(ViolationKind::WatchContent, "was delivered with wrong contents");
            }
            if matching.next().is_some() {
                return wrong(ViolationKind::WatchOrder, "was delivered with a duplicate key");
            }
        }
        if count != changes.len() {
            return wrong(
                ViolationKind::WatchContent,
                "was delivered with changes that it did not make",
            );
        }
        Ok(())
    }

    fn shows(&self, known: &Known, cell: &Cell) -> bool {
        let same = |reported: Option<u64>, is: u64| {
            reported.is_none_or(|reported| reported == is || is == u64::MAX)
        };
        let value = &self.compiled.values[cell.value as usize];
        known.value.as_ref().is_none_or(|reported| reported == value)
            && same(known.mod_revision.map(|revision| revision.0), cell.modified)
            && same(known.create_revision.map(|revision| revision.0), cell.created)
            && same(known.version, cell.version)
    }
}
