//! A checker that decides whether a recorded history is linearizable: whether a correct store can
//! have given these answers.
//!
//! Record every operation of every client in a [`History`]: its begin before it is sent, and its
//! outcome after the answer has arrived. Record what watches deliver as well. The results,
//! errors and watch events of a [`Store`](axon_core::Store) convert to these types with `From`.
//! Then run a [`Checker`].
//!
//! # What is checked
//!
//! The checker knows nothing of replicas, logs or networks, only what the store guarantees to its
//! callers. That includes revisions and watches, which is why it is not a general-purpose library.
//!
//! * **One order explains every answer.** Each operation takes effect at one moment between its
//!   begin and its end. Every read and comparison reflects the state at that moment, including
//!   revisions and versions. An operation without an answer may have happened at any time since its
//!   begin, or never.
//! * **Exactly once.** A request that was sent several times under one id happened at most once,
//!   and got the same answer each time.
//! * **Watches** delivered every change of their span and nothing else: once, in order, with all
//!   changes of a revision together, from their start and across resumptions. They were resynced
//!   only where that is allowed.
//!
//! # How it works
//!
//! `check` runs these steps:
//!
//! 1. `compile` converts the operations to a normal form (`op`), with numbers for keys and values
//!    (`interner`).
//! 2. `evidence` gathers what the reported revisions prove about the order of writes.
//! 3. `search` looks for an order in which every answer fits a sequential `model` of the store.
//!    Guided by the evidence it has almost no choices, and takes time proportional to the history.
//!    It still verifies every revision, because each answer has to fit the model.
//! 4. If the history has no revisions, or there are too many orders to try, `by_values` checks
//!    values only, for each group of keys separately.
//! 5. If there is an order, `watches` compares the events of each watch with its `log`. If there is
//!    none, `explain` and `shrink` look for the fewest operations that contradict each other.
//!
//! # Limits
//!
//! * The checker finds only what some client observed. So read each write after it is acknowledged,
//!   through another node.
//! * The history must contain every write to the store: an unrecorded write looks like a violation.
//! * Nested transactions and range deletes are not supported. Nor are reads that may be stale
//!   (`ReadConsistency::Local`), except reads at a past revision.
//!
//! # Example
//!
//! ```
//! use axon_testkit::history::{
//!     Checker, ClientAction, ClientResponse, FoundKey, History, KnownFields, ViolationKind,
//! };
//! use axon_core::Revision;
//!
//! let mut history = History::new();
//! let put = history.begin(1, 10, ClientAction::Put { key: "color".into(), value: "red".into() });
//! let done = ClientResponse::Done { revision: Some(Revision(2)), before: FoundKey::Absent };
//! history.answer(put, 20, done);
//! let get = history.begin(2, 30, ClientAction::Get { key: "color".into() });
//! history.answer(get, 40, ClientResponse::Got(FoundKey::Present(KnownFields::value("red"))));
//! assert!(Checker::new().check(&history).violation().is_none());
//!
//! let stale = history.begin(2, 50, ClientAction::Get { key: "color".into() });
//! history.answer(stale, 60, ClientResponse::Got(FoundKey::Absent));
//! let result = Checker::new().check(&history);
//! let violation = result.violation().expect("an acknowledged write is lost");
//! assert_eq!(violation.kind, ViolationKind::Lost);
//! assert_eq!(violation.operations, [put, stale]);
//! ```

mod action;
mod by_values;
mod check;
mod compile;
mod convert;
mod evidence;
mod explain;
mod interner;
mod log;
mod model;
mod op;
mod record;
mod result;
mod search;
mod shrink;
#[cfg(test)]
mod tests;
mod text;
mod watches;

pub use action::{
    ClientAction, ClientOutcome, ClientResponse, FoundKey, KeyCondition, KeyInterval, KnownFields,
    Operand, RangeItem, TxnStep,
};
pub use check::{BUDGET_DEFAULT, Checker};
pub use record::{
    Client, History, OpId, RecordedChange, RecordedEvent, RecordedOp, RecordedStart, RecordedWatch,
    Time, WatchId, WatchMessage,
};
pub use result::{CheckResult, Stats, Violation, ViolationKind};
