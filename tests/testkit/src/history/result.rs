//! The result of a check: valid, undecided, or a violation with the fewest operations that show it.

use super::action::{Action, Answer, Found, Known, Outcome, TxnStep};
use super::record::{History, OpId, Operation, WatchId};
use super::text::show;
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
    /// A read does not show a write that was acknowledged before it began, or that an earlier read has
    /// returned.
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
    /// The sentence and the operations in the order of their begin, for people.
    pub text: String,
    /// The whole history, for [`History::from_json`], to check it again.
    pub json: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// A violation without its text.
#[derive(Debug)]
pub(super) struct Finding {
    pub kind: ViolationKind,
    pub operations: Vec<OpId>,
    pub watches: Vec<WatchId>,
    pub reason: String,
}

impl Finding {
    pub fn new(kind: ViolationKind, operations: Vec<OpId>, reason: String) -> Self {
        Self { kind, operations, watches: Vec::new(), reason }
    }

    pub fn of_watch(
        kind: ViolationKind,
        watch: WatchId,
        operations: Vec<OpId>,
        reason: String,
    ) -> Self {
        Self { kind, operations, watches: vec![watch], reason }
    }

    /// Adds the text and the history.
    pub fn explained(self, history: &History) -> Violation {
        let Self { kind, mut operations, watches, reason } = self;
        operations.sort_unstable();
        operations.dedup();
        let mut text = format!("{reason}\n");
        let mut shown = operations.clone();
        shown.sort_by_key(|id| (history.operations[id.0].begin, id.0));
        for id in shown {
            let _ = writeln!(text, "  #{:<5} {}", id.0, show_operation(&history.operations[id.0]));
        }
        for watch in &watches {
            let watched = &history.watches[watch.0];
            let span = &watched.span;
            let to = span.to.as_ref().map_or("the end".to_owned(), |to| show(to));
            let _ = writeln!(
                text,
                "  watch {} of keys from {:?} to {to:?}, start {:?}, {} events",
                watch.0,
                show(&span.from),
                watched.start,
                watched.events.len()
            );
        }
        let json = history.to_json().unwrap_or_else(|error| format!("{{\"error\":{error:?}}}"));
        Violation { kind, operations, watches, reason, text, json }
    }
}

/// Formats an operation on one line.
pub(super) fn show_operation(operation: &Operation) -> String {
    let mut line = match operation.end {
        Some(end) => format!("[{}, {end}]", operation.begin),
        None => format!("[{}, ...]", operation.begin),
    };
    let _ = write!(line, " client {}: {}", operation.client, show_action(&operation.action));
    if let Some(id) = &operation.id {
        let _ = write!(line, " (id {id})");
    }
    let _ = match &operation.outcome {
        Outcome::Ok(answer) => write!(line, " -> {}", show_answer(answer)),
        Outcome::Failed => write!(line, " -> failed"),
        Outcome::Unknown => write!(line, " -> unknown"),
    };
    line
}

fn show_action(action: &Action) -> String {
    let condition = |when: &super::action::Condition| {
        format!("{} {:?} {:?}", show(&when.key), when.relation, when.operand)
    };
    let steps = |steps: &[TxnStep]| {
        let step = |step: &TxnStep| match step {
            TxnStep::Get { key } => format!("get {}", show(key)),
            TxnStep::Put { key, value } => format!("put {}={}", show(key), show(value)),
            TxnStep::Delete { key } => format!("delete {}", show(key)),
        };
        steps.iter().map(step).collect::<Vec<_>>().join(", ")
    };
    match action {
        Action::Get { key } => format!("get {}", show(key)),
        Action::Put { key, value } => format!("put {}={}", show(key), show(value)),
        Action::Delete { key } => format!("delete {}", show(key)),
        Action::PutIf { when, value } => {
            format!("put {}={} if {}", show(&when.key), show(value), condition(when))
        }
        Action::DeleteIf { when } => format!("delete {} if {}", show(&when.key), condition(when)),
        Action::Txn { when, then, or_else } => {
            let when = when.iter().map(condition).collect::<Vec<_>>().join(", ");
            format!("if [{when}] then [{}] else [{}]", steps(then), steps(or_else))
        }
        Action::Range { span, at } => {
            let to = span.to.as_ref().map_or(String::new(), |to| show(to));
            let at = at.map_or(String::new(), |at| format!(" at {at}"));
            format!("range [{}, {to}){at}", show(&span.from))
        }
    }
}

fn show_answer(answer: &Answer) -> String {
    let at = |revision: &Option<axon_core::Revision>| {
        revision.map_or("unknown revision".to_owned(), |revision| format!("revision {revision}"))
    };
    match answer {
        Answer::Got(known) => show_found(known),
        Answer::Done { revision, before } => {
            format!("done, {}, before: {}", at(revision), show_found(before))
        }
        Answer::Conflict { revision, found: known } => {
            format!("conflict, {}, found {}", at(revision), show_found(known))
        }
        Answer::Txn { succeeded, revision, results } => {
            let branch = if *succeeded { "then" } else { "else" };
            let results = results.iter().map(show_found).collect::<Vec<_>>().join(", ");
            format!("{branch}, {}, [{results}]", at(revision))
        }
        Answer::Range { revision, pairs } => {
            let pair = |pair: &super::action::Pair| {
                format!("{}={}", show(&pair.key), show_known(&pair.known))
            };
            format!("{}: {}", at(revision), pairs.iter().map(pair).collect::<Vec<_>>().join(", "))
        }
    }
}

fn show_found(found: &Found) -> String {
    match found {
        Found::Unknown => "unknown".into(),
        Found::Absent => "absent".into(),
        Found::Present(known) => show_known(known),
    }
}

fn show_known(known: &Known) -> String {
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
