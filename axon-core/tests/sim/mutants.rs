//! Mutation tests: checks that the simulation finds each planted bug.
//!
//! `make mutants` builds a copy of the source with the [`BUGS`], and tries every bug with up to 200
//! seeds. It prints which check found the bug, and with which seed. `SIM_BUG=LocalReads` tries only
//! that bug.

use crate::bugs::{BUGS, Bug, Patch};
use crate::run::catch_panics;
use crate::simulation::CheckFailure;
use crate::{env_number, for_each_in_parallel};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Mutex;
use std::{fs, thread};

/// The maximum number of seeds for a bug.
const SEEDS_MAX: u64 = 200;

/// Also writes the edited files, which `make mutants` puts into its copy of the source.
#[test]
fn every_bug_can_be_planted() {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut edited = BTreeMap::new();

    for Bug { name, edits, .. } in &BUGS {
        let is_active = format!("(std::thread::current().name() == Some({name:?}))");
        for Patch { file, code, with } in *edits {
            let read = || fs::read_to_string(source.join(file)).unwrap_or_default();
            let text = edited.entry(file).or_insert_with(read);

            let count = text.matches(code).count();
            assert_eq!(count, 1, "{name}: `{code}` must occur once in {file}; update sim/bugs.rs");

            let replacement = with.replace("$BUG", &is_active).replace("$CODE", code);
            *text = text.replace(code, &replacement);
        }
    }

    let planted = Path::new(env!("CARGO_TARGET_TMPDIR")).join("planted");
    let _ = fs::remove_dir_all(&planted);
    for (file, text) in edited {
        let path = planted.join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
}

/// Runs the workload of `bug` on a thread with `name`. The name activates the bug that has it.
fn failure_as(name: &str, bug: &'static Bug, seed: u64) -> Option<CheckFailure> {
    let builder = thread::Builder::new().name(name.into());
    let run = builder.spawn(move || (bug.run)(seed).failure).unwrap();
    run.join().unwrap()
}

/// Returns the first seed that fails with `bug`, and its failure.
fn first_failure(bug: &'static Bug, seeds: u64) -> Option<(u64, CheckFailure)> {
    let (seed, failure) =
        (1..=seeds).find_map(|seed| Some((seed, failure_as(bug.name, bug, seed)?)))?;

    // A patch that acts while its bug is off would make all bugs look found.
    if let Some(CheckFailure { check, text }) = failure_as("control", bug, seed) {
        panic!("{}: seed {seed} also fails without the bug, by {check:?}: {text}", bug.name);
    }
    Some((seed, failure))
}

#[test]
#[ignore = "needs the source with planted bugs: make mutants"]
fn planted_bugs_are_found() {
    catch_panics();
    let seeds = env_number("SIM_MUTANTS").unwrap_or(SEEDS_MAX);

    let wanted = std::env::var("SIM_BUG").ok();
    let is_wanted = |bug: &&Bug| wanted.as_ref().is_none_or(|name| name == bug.name);
    let bugs: Vec<&'static Bug> = BUGS.iter().filter(is_wanted).collect();
    assert!(!bugs.is_empty(), "no bug is named {wanted:?}");

    let missed = Mutex::new(Vec::new());
    for_each_in_parallel(&bugs, |bug| {
        let name = bug.name;
        if let Some((seed, CheckFailure { check, text })) = first_failure(bug, seeds) {
            let text = text.lines().next().unwrap_or_default();
            println!("{name:<16} found with seed {seed} by {check:?}: {text}");
        } else {
            println!("{name:<16} NOT found with {seeds} seeds");
            missed.lock().unwrap().push(name);
        }
    });

    let missed = missed.into_inner().unwrap();
    println!("{} of {} planted bugs found", bugs.len() - missed.len(), bugs.len());
    assert!(missed.is_empty(), "not found with {seeds} seeds: {missed:?}");
}
