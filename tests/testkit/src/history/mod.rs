//! A checker that decides whether a recorded history is linearizable: whether a correct store can have given
//! these answers.
//!
//! Record every operation of every client in a [`History`]: its begin before it is sent, its outcome after
//! the answer has arrived, and what watches delivered. Then run a [`Checker`]. It knows nothing of replicas,
//! logs or networks, only what the store guarantees to its callers. It checks that
//!
//! * **one order explains every answer**: each operation takes effect at one moment between its begin and its
//!   end, and every read and comparison reflects the state at that moment, revisions and versions included;
//!   an operation without an answer may have happened at any time since its begin, or never;
//! * **exactly once**: a request sent several times under one id happened at most once and got the same
//!   answer each time;
//! * **watches** delivered every change of their span once, in order, with all changes of a revision
//!   together, from their start and across resumptions, and nothing else; a resync only where one is allowed.
//!
//! How it works: `compile` converts operations to one form, with numbers for keys and values (`interner`).
//! `search` looks for the order with the algorithm of Wing and Gong and Lowe's memoization. Guided by
//! revisions (`evidence`) it has almost no choices and takes time proportional to the history; it still
//! verifies every revision, because each answer has to fit the model. If no revisions were reported, or there
//! is too much to try, `general` checks values only, each group of keys separately. `explain` looks for the
//! fewest operations that contradict each other. `watches` compares with the `log` of the order that was
//! found.
//!
//! `From` implementations (`convert`) turn results of [`Store`](axon_core::Store), its errors and the events of
//! its watches into the types of a history.
//!
//! Limits: it only finds what some client observed, so read each write after its acknowledgement, through
//! another node. It does not support reads that may be stale (`ReadConsistency::Local`), except reads at a
//! past revision, nor nested transactions, nor deletes of ranges. The history must contain every write to the
//! store: an unrecorded write looks like a violation.
//!
//! ```
//! use axon_testkit::history::{Action, Answer, Checker, Found, History, Known, ViolationKind};
//! use axon_core::Revision;
//!
//! let mut history = History::new();
//! let put = history.begin(1, 10, Action::Put { key: "color".into(), value: "red".into() });
//! let done = Answer::Done { revision: Some(Revision(2)), before: Found::Absent };
//! history.answer(put, 20, done);
//! let get = history.begin(2, 30, Action::Get { key: "color".into() });
//! history.answer(get, 40, Answer::Got(Found::Present(Known::value("red"))));
//! assert!(Checker::new().check(&history).violation().is_none());
//!
//! let stale = history.begin(2, 50, Action::Get { key: "color".into() });
//! history.answer(stale, 60, Answer::Got(Found::Absent));
//! let result = Checker::new().check(&history);
//! let violation = result.violation().expect("an acknowledged write is lost");
//! assert_eq!(violation.kind, ViolationKind::Lost);
//! assert_eq!(violation.operations, [put, stale]);
//! ```

mod action;
mod check;
mod compile;
mod convert;
mod evidence;
mod explain;
mod general;
mod interner;
mod log;
mod model;
mod record;
mod result;
mod search;
#[cfg(test)]
mod tests;
mod text;
mod watches;

pub use action::{Action, Answer, Condition, Found, Known, Operand, Outcome, Pair, Span, TxnStep};
pub use check::{BUDGET_DEFAULT, Checker};
pub use record::{
    Change, Client, Event, History, OpId, Operation, Start, Time, Watch, WatchId, WatchMessage,
};
pub use result::{CheckResult, Stats, Violation, ViolationKind};
