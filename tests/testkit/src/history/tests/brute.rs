//! The brute-force checker: it tries every order of a small history.

use super::store::{Store, is_consistent};
use crate::history::{History, Operation, Outcome};

/// Reports whether some order of `history` explains every answer.
pub fn is_explained(history: &History) -> bool {
    let operations =
        history.operations.iter().filter(|operation| operation.outcome != Outcome::Failed);
    search(&Store::new(), &operations.collect::<Vec<_>>())
}

fn search(store: &Store, left: &[&Operation]) -> bool {
    let is_answered = |operation: &&Operation| matches!(operation.outcome, Outcome::Ok(_));
    if !left.iter().any(is_answered) {
        return true;
    }
    (0..left.len()).any(|at| {
        let operation = left[at];
        let ended =
            |other: &&&Operation| is_answered(other) && other.end.unwrap() < operation.begin;
        if left.iter().any(|other| ended(&other)) {
            return false;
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
        fits && search(&store, &rest)
    })
}
