//! The checker and the brute-force search agree, on valid and on damaged histories.

use super::brute;
use super::generate::{Detail, HistoryParams, generate};
use super::mutate::{self, StoreBug};
use crate::history::{CheckResult, Checker, History};
use axon_core::internals::Rng;
use std::collections::BTreeMap;

fn small(detail: Detail, rng: &mut Rng) -> HistoryParams {
    HistoryParams {
        clients: 2 + rng.below(3),
        operations: 3 + rng.below(5) as usize,
        keys: 1 + rng.below(3),
        values: rng.below(3),
        lost_in: [0, 2, 3, 6][rng.below(4) as usize],
        detail,
        multi_key: rng.once_in(2),
        retries: rng.once_in(3),
    }
}

fn is_valid(history: &History, seed: u64) -> bool {
    match Checker::new().check(history) {
        CheckResult::Valid(_) => true,
        CheckResult::Violation(_) => false,
        CheckResult::Undecided(stats) => panic!("seed {seed}: undecided: {stats:?}"),
    }
}

/// Compares both checkers on many histories, each unchanged and damaged three times. For every
/// hundred, more than `invalid_min` damaged ones must be invalid.
fn compare(detail: Detail, invalid_min: u64) {
    let seeds = crate::size(1_000, 4_000);
    let mut invalid = 0;

    for seed in 0..seeds {
        let mut rng = Rng::new(seed);
        let params = small(detail, &mut rng);
        let history = generate(params, &mut rng).history;
        if let Some(violation) = Checker::new().check(&history).violation() {
            panic!("seed {seed}: a valid history is rejected: {violation}\n{}", violation.json);
        }

        for _ in 0..3 {
            let mut damaged = history.clone();
            if !mutate::random_change(&mut damaged, &mut rng) {
                continue;
            }

            let ours = is_valid(&damaged, seed);
            let slow = brute::is_explained(&damaged);
            let json = damaged.to_json().unwrap();
            assert_eq!(
                ours, slow,
                "seed {seed}, {detail:?}: valid according to the checker and to the brute-force search\n{json}"
            );
            invalid += u64::from(!ours);
        }
    }

    assert!(invalid > invalid_min * seeds / 100, "the damage is too small: {invalid}");
}

#[test]
fn agrees_with_brute_force_with_all_revisions() {
    compare(Detail::Full, 75);
}

#[test]
fn agrees_with_brute_force_with_some_revisions() {
    compare(Detail::Partial, 50);
}

#[test]
fn agrees_with_brute_force_without_revisions() {
    compare(Detail::ValuesOnly, 25);
}

fn long(rng: &mut Rng) -> HistoryParams {
    HistoryParams {
        clients: 2 + rng.below(8),
        operations: 60 + rng.below(60) as usize,
        keys: 1 + rng.below(8),
        values: 0,
        lost_in: 10,
        detail: Detail::Full,
        multi_key: true,
        retries: rng.once_in(2),
    }
}

#[test]
fn finds_every_kind_of_bug() {
    for bug in StoreBug::ALL {
        let mut applied = 0;
        let mut shown = 0;
        let mut kinds: BTreeMap<String, usize> = BTreeMap::new();

        for seed in 0..300 {
            if applied == crate::size(50, 300) {
                break;
            }

            let mut rng = Rng::new(seed);
            let params = long(&mut rng);
            let mut generated = generate(params, &mut rng);
            if !bug.apply(&mut generated, &mut rng) {
                continue;
            }
            applied += 1;

            let result = Checker::new().check(&generated.history);
            let Some(violation) = result.violation() else {
                panic!("{bug:?}, seed {seed}: not found\n{}", generated.history.to_json().unwrap());
            };
            shown += violation.operations.len();
            *kinds.entry(format!("{:?}", violation.kind)).or_default() += 1;

            let retries = History::from_json(&violation.json).unwrap();
            assert_eq!(Checker::new().check(&retries), result, "{bug:?}, seed {seed}");
        }

        let mean = shown as f64 / f64::from(applied);
        println!("{bug:?}: {applied} of {applied} found, {mean:.1} operations shown, {kinds:?}");
        assert!(applied >= 50, "{bug:?} applied only {applied} times");
    }
}

#[test]
fn accepts_long_valid_histories() {
    let mut undecided = 0;
    for seed in 0..300 {
        let mut rng = Rng::new(seed);
        let params = HistoryParams {
            clients: 2 + rng.below(8),
            operations: 100 + rng.below(300) as usize,
            keys: 1 + rng.below(10),
            values: 0,
            lost_in: [0, 3, 10, 30][rng.below(4) as usize],
            detail: Detail::Full,
            multi_key: rng.once_in(2),
            retries: rng.once_in(3),
        };
        let generated = generate(params, &mut rng);

        match Checker::new().budget(20_000).check(&generated.history) {
            CheckResult::Valid(_) => {}
            CheckResult::Undecided(_) => undecided += 1,
            CheckResult::Violation(violation) => panic!("seed {seed}: {violation}"),
        }
    }

    // If a third of the answers is lost, there may be too many orders to try.
    println!("{undecided} of seeds 0 to 299 undecided");
    assert!(undecided <= 6, "{undecided}");
}
