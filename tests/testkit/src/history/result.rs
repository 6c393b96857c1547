//! The result of a check: valid, undecided, or a violation with the fewest operations that show
//! it.

use super::action::{
    ClientAction, ClientOutcome, ClientResponse, FoundKey, KeyCondition, KnownFields, RangeItem,
    TxnStep,
};
use super::record::{History, OpId, RecordedOp, RecordedWatch, WatchId};
use super::text::show;
use axon_core::Revision;
use std::fmt::{self, Write as _};

/// The result of a check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CheckResult {
    /// The history is valid.
    Valid(Stats),
    /// The history violates a guarantee.
    Violation(Box<Violation>),
    /// The budget of states was used up before the search ended.
    Undecided(Stats),
}

impl CheckResult {
    /// Returns the violation, if there is one.
    #[must_use]
    pub fn violation(&self) -> Option<&Violation> {
        match self {
            Self::Violation(violation) => Some(violation),
            Self::Valid(_) | Self::Undecided(_) => None,
        }
    }
}

/// The size of a history and of the search.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Stats {
    /// Operations of the history.
    pub operations: usize,
    /// Operations with an unknown outcome.
    pub unknown: usize,
    /// Operations with an unknown outcome that the order needs.
    pub happened: usize,
    /// Visited states with more than one way to continue.
    pub states: usize,
    /// Events of watches.
    pub events: usize,
}

/// The kind of a violation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ViolationKind {
    /// No order of the operations explains their answers.
    Order,
    /// An order explains the values, but none explains the reported revisions and versions.
    Revision,
    /// A read does not show a write that was acknowledged before it began, or that an earlier read
    /// has returned.
    Stale,
    /// A read returned something that nobody wrote, or returned it before it was written.
    Invented,
    /// An acknowledged write has no effect.
    Lost,
    /// A write took effect twice, or got a different answer when it was sent again.
    Once,
    /// An answer does not belong to its request.
    Answer,
    /// A watch delivered a revision out of order, or twice.
    WatchOrder,
    /// A watch missed a change.
    WatchGap,
    /// A watch delivered something that did not happen.
    WatchContent,
    /// A watch was resynced although it must not be.
    WatchResync,
}

/// A violation, with the fewest operations found that show it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// Its kind.
    pub kind: ViolationKind,
    /// The operations, in the order in which they began.
    pub operations: Vec<OpId>,
    /// The watches.
    pub watches: Vec<WatchId>,
    /// One sentence that describes the violation.
    pub reason: String,
    /// A report for people: the reason, then the operations and the watches, one on each line.
    pub text: String,
    /// The whole history, for [`History::from_json`], to check it again.
    pub json: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// A violation as the steps of the check return it, before it is formatted.
#[derive(Debug)]
pub(super) struct RawViolation {
    pub kind: ViolationKind,
    pub operations: Vec<OpId>,
    pub watches: Vec<WatchId>,
    pub reason: String,
}

impl RawViolation {
    pub fn new(kind: ViolationKind, operations: Vec<OpId>, reason: String) -> Self {
        Self { kind, operations, watches: Vec::new(), reason }
    }

    /// Adds the report and a copy of the history.
    pub fn into_violation(self, history: &History) -> Violation {
        let Self { kind, mut operations, watches, reason } = self;
        operations.sort_unstable();
        operations.dedup();

        let mut by_begin = operations.clone();
        by_begin.sort_by_key(|id| (history.operation(*id).begin, *id));

        let mut text = format!("{reason}\n");
        for id in by_begin {
            let _ = writeln!(text, "  #{:<5} {}", id.0, show_operation(history.operation(id)));
        }
        for id in &watches {
            let _ = writeln!(text, "  watch {} {}", id.0, show_watch(&history.watches[id.0]));
        }

        let json = history.to_json().unwrap_or_else(|error| format!("{{\"error\":{error:?}}}"));
        Violation { kind, operations, watches, reason, text, json }
    }
}

fn show_watch(watch: &RecordedWatch) -> String {
    let from = show(&watch.span.from);
    let to = watch.span.to.as_ref().map_or("the end".to_owned(), |to| show(to));
    let events = watch.events.len();
    format!("of keys from {from:?} to {to:?}, start {:?}, {events} events", watch.start)
}

/// Formats an operation on one line.
pub(super) fn show_operation(operation: &RecordedOp) -> String {
    let mut line = match operation.end {
        Some(end) => format!("[{}, {end}]", operation.begin),
        None => format!("[{}, ...]", operation.begin),
    };

    let _ = write!(line, " client {}: {}", operation.client, show_action(&operation.action));
    if let Some(id) = &operation.id {
        let _ = write!(line, " (id {id})");
    }

    let _ = match &operation.outcome {
        ClientOutcome::Ok(answer) => write!(line, " -> {}", show_answer(answer)),
        ClientOutcome::Failed => write!(line, " -> failed"),
        ClientOutcome::Unknown => write!(line, " -> unknown"),
    };
    line
}

/// Formats `items`, separated by commas.
fn show_list<T>(items: &[T], show_item: fn(&T) -> String) -> String {
    items.iter().map(show_item).collect::<Vec<_>>().join(", ")
}

fn show_action(action: &ClientAction) -> String {
    match action {
        ClientAction::Get { key } => format!("get {}", show(key)),
        ClientAction::Put { key, value } => format!("put {}={}", show(key), show(value)),
        ClientAction::Delete { key } => format!("delete {}", show(key)),
        ClientAction::PutIf { when, value } => {
            format!("put {}={} if {}", show(&when.key), show(value), show_condition(when))
        }
        ClientAction::DeleteIf { when } => {
            format!("delete {} if {}", show(&when.key), show_condition(when))
        }
        ClientAction::Txn { when, then, or_else } => {
            let when = show_list(when, show_condition);
            let then = show_list(then, show_step);
            let or_else = show_list(or_else, show_step);
            format!("if [{when}] then [{then}] else [{or_else}]")
        }
        ClientAction::Range { span, at } => {
            let to = span.to.as_ref().map_or(String::new(), |to| show(to));
            let at = at.map_or(String::new(), |at| format!(" at {at}"));
            format!("range [{}, {to}){at}", show(&span.from))
        }
    }
}

fn show_condition(condition: &KeyCondition) -> String {
    format!("{} {:?} {:?}", show(&condition.key), condition.relation, condition.operand)
}

fn show_step(step: &TxnStep) -> String {
    match step {
        TxnStep::Get { key } => format!("get {}", show(key)),
        TxnStep::Put { key, value } => format!("put {}={}", show(key), show(value)),
        TxnStep::Delete { key } => format!("delete {}", show(key)),
    }
}

fn show_answer(answer: &ClientResponse) -> String {
    match answer {
        ClientResponse::Got(found) => show_found(found),
        ClientResponse::Done { revision, before } => {
            format!("done, {}, before: {}", show_revision(*revision), show_found(before))
        }
        ClientResponse::Conflict { revision, found } => {
            format!("conflict, {}, found {}", show_revision(*revision), show_found(found))
        }
        ClientResponse::Txn { succeeded, revision, results } => {
            let branch = if *succeeded { "then" } else { "else" };
            let results = show_list(results, show_found);
            format!("{branch}, {}, [{results}]", show_revision(*revision))
        }
        ClientResponse::Range { revision, pairs } => {
            format!("{}: {}", show_revision(*revision), show_list(pairs, show_pair))
        }
    }
}

fn show_revision(revision: Option<Revision>) -> String {
    match revision {
        Some(revision) => format!("revision {revision}"),
        None => "unknown revision".to_owned(),
    }
}

fn show_pair(pair: &RangeItem) -> String {
    format!("{}={}", show(&pair.key), show_known(&pair.known))
}

fn show_found(found: &FoundKey) -> String {
    match found {
        FoundKey::Unknown => "unknown".into(),
        FoundKey::Absent => "absent".into(),
        FoundKey::Present(known) => show_known(known),
    }
}

fn show_known(known: &KnownFields) -> String {
    let mut text = known.value.as_ref().map_or("present".to_owned(), |value| show(value));
    for (word, number) in [
        ("mod", known.mod_revision.map(|revision| revision.0)),
        ("created", known.create_revision.map(|revision| revision.0)),
        ("version", known.version),
    ] {
        if let Some(number) = number {
            let _ = write!(text, " {word} {number}");
        }
    }
    text
}
