//! The brute-force checker: it tries every order of a small history.

use super::store::{Store, is_consistent};
use crate::history::{History, Operation, Outcome};

/// Reports whether some order of `history` explains every answer.
pub fn is_explained(history: &History) -> bool {
    let operations =
        history.operations.iter().filter(|operation| operation.outcome != Outcome::Failed);
    search(&Store::new(), &operations.collect::<Vec<_>>())
}

/// Reports whether some order of the operations that are `left` explains their answers.
fn search(store: &Store, left: &[&Operation]) -> bool {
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
            (Outcome::Ok(reported), Some(answer)) => is_consistent(reported, &answer),
            (Outcome::Ok(_), None) => false,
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

fn is_answered(operation: &Operation) -> bool {
    matches!(operation.outcome, Outcome::Ok(_))
}
