//! The brute-force checker: it tries every order of a small history.

use super::store::{ReferenceStore, is_consistent};
use crate::history::{ClientOutcome, History, RecordedOp};

/// Reports whether some order of `history` explains every answer.
pub fn is_explained(history: &History) -> bool {
    let operations =
        history.operations.iter().filter(|operation| operation.outcome != ClientOutcome::Failed);
    search(&ReferenceStore::new(), &operations.collect::<Vec<_>>())
}

/// Reports whether some order of the operations that are `left` explains their answers.
fn search(store: &ReferenceStore, left: &[&RecordedOp]) -> bool {
    // Operations without an answer need not have happened.
    if !left.iter().copied().any(is_answered) {
        return true;
    }

    for (at, operation) in left.iter().enumerate() {
        let must_wait =
            left.iter().any(|other| is_answered(other) && other.end.unwrap() < operation.begin);
        if must_wait {
            continue;
        }

        let mut store = store.clone();
        let answer = store.execute_once(operation.id.as_ref(), &operation.action);
        let fits = match (&operation.outcome, answer) {
            (ClientOutcome::Ok(reported), Some(answer)) => is_consistent(reported, &answer),
            (ClientOutcome::Ok(_), None) => false,
            _ => true,
        };

        let mut rest = left.to_vec();
        rest.remove(at);
        if fits && search(&store, &rest) {
            return true;
        }
    }
    false
}

fn is_answered(operation: &RecordedOp) -> bool {
    matches!(operation.outcome, ClientOutcome::Ok(_))
}
