//! Measures how long the checker takes for the history of a long run.

use super::generate::{Detail, HistoryParams, generate};
use crate::history::{CheckResult, Checker, ClientAction, ClientResponse, FoundKey, History};
use axon_core::Revision;
use axon_core::internals::Rng;
use std::time::Instant;

fn measure(detail: Detail, lost_in: u64) {
    let operations = crate::size(20_000, 100_000);
    let params = HistoryParams {
        clients: 16,
        operations,
        keys: 100,
        values: 0,
        lost_in,
        detail,
        multi_key: false,
        retries: false,
    };
    let generated = generate(params, &mut Rng::new(1));

    let begun = Instant::now();
    let result = Checker::new().check(&generated.history);
    let taken = begun.elapsed();

    println!("{operations} operations, 16 clients, 100 keys, {detail:?}: {taken:.2?}, {result:?}");
    assert!(matches!(result, CheckResult::Valid(_)), "{result:?}");
}

#[test]
fn checks_a_long_history_with_revisions() {
    measure(Detail::Full, 100);
}

#[test]
fn checks_a_long_history_without_revisions() {
    measure(Detail::ValuesOnly, 2_000);
}

/// Three deletes without an answer made the revisions 5 to 7. Any three of the puts before them
/// fit there at first.
#[test]
fn many_writes_without_an_answer_do_not_multiply_the_search() {
    let mut history = History::new();
    let put = |key: &'static str, value: u64| ClientAction::Put {
        key: key.into(),
        value: value.to_string().into(),
    };
    let created = |revision| ClientResponse::Done {
        revision: Some(Revision(revision)),
        before: FoundKey::Absent,
    };

    for (revision, key) in (2..).zip(["a", "b", "c"]) {
        let put = history.begin(0, 2 * revision, put(key, 0));
        history.answer(put, 2 * revision + 1, created(revision));
    }

    for value in 0..100 {
        history.begin(0, 10, put("other", value));
    }
    for key in ["a", "b", "c"] {
        history.begin(0, 11, ClientAction::Delete { key: key.into() });
    }

    for (revision, key) in (8..).zip(["a", "b", "c"]) {
        let put = history.begin(0, 2 * revision, put(key, 1));
        history.answer(put, 2 * revision + 1, created(revision));
    }

    let result = Checker::new().budget(1_000).check(&history);
    assert!(matches!(result, CheckResult::Valid(_)), "{result:?}");
}
