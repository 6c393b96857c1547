//! Measures how long the checker takes for the history of a long run.

use super::generate::{Detail, Params, generate};
use crate::history::{CheckResult, Checker};
use axon_core::internals::Rng;
use std::time::Instant;

fn measure(detail: Detail, lost_in: u64) {
    let params = Params {
        clients: 16,
        operations: 100_000,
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
    println!("100,000 operations, 16 clients, 100 keys, {detail:?}: {taken:.2?}, {result:?}");
    assert!(matches!(result, CheckResult::Valid(_)), "{result:?}");
}

#[test]
fn checks_100_000_operations_with_revisions() {
    measure(Detail::Full, 100);
}

#[test]
fn checks_100_000_operations_without_revisions() {
    measure(Detail::ValuesOnly, 2_000);
}
