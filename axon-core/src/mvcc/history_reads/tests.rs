//! Reads at earlier revisions, before and after a sweep.

#![allow(clippy::unwrap_used, reason = "tests")]
use super::*;
use crate::config::Config;
use crate::machine::RowUpdate;
use crate::machine::clock::Stamp;
use crate::machine::commands::packed;
use crate::machine::commands::{Command, Delete, LoggedCommand, Put};
use crate::machine::rows::{KeyChange, VersionKind};
use crate::mvcc::{Position, State, StateEntry};
use crate::runtime::simulation;
use crate::storage::Direction;
use crate::storage::memory::MemState;
use crate::types::LogIndex;
use std::sync::Arc;
use tokio::sync::watch;

fn simulate<F: Future>(test: F) -> F::Output {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    runtime.block_on(async {
        simulation::begin(1);
        let output = test.await;
        simulation::end();
        output
    })
}

/// A state after some puts, and deletes where there is no value.
fn state(changes: &[(&'static str, Option<String>)]) -> State {
    let (_, durable) = watch::channel(LogIndex(u64::MAX));
    let store = Arc::new(MemState::new());
    let mut state = State::open(store, durable, Config::default()).unwrap();

    let entries: Vec<_> = (1..)
        .zip(changes)
        .map(|(index, (key, value))| {
            let key = Bytes::from_static(key.as_bytes());
            let op = match value.clone() {
                Some(value) => Command::Put(Put { key, value: value.into() }),
                None => Command::Delete(Delete { key }),
            };
            let command = Some(packed::single(&LoggedCommand::repeatable(op)));
            StateEntry { index: LogIndex(index), stamp: Stamp::default(), command }
        })
        .collect();

    let index = LogIndex(entries.len() as u64);
    let opaque = Bytes::from_static(b"opaque");
    let position = Position { index, log_id: opaque.clone(), membership: opaque };
    state.apply(&entries, position).unwrap();
    state
}

/// The results of all reads of a view whose history is compacted up to `compacted`.
fn answers(view: &View, compacted: Revision) -> Vec<String> {
    let mut answers = Vec::new();
    for at in (compacted.0..=view.revision().0).map(Revision) {
        for direction in [Direction::Forward, Direction::Reverse] {
            let mut present = Vec::new();
            let walked = view.walk(&KeyRange::all(), at, direction, |walked| {
                let existed = walked.existed()?;
                let found = walked.key_value(crate::mvcc::NONE_EXPIRED)?;
                assert_eq!(existed, found.is_some());

                present.extend(found.map(|found| found.read()));
                Ok(ControlFlow::Continue(()))
            });
            assert!(walked.unwrap().is_continue());
            answers.push(format!("at {at}, {direction:?}: {present:?}"));
        }
    }

    for key in ["a", "b", "c"] {
        for below in (0..=view.revision().0 + 1).map(Revision) {
            let versions: Vec<_> = view.history(key.as_bytes(), Some(below)).unwrap().collect();
            answers.push(format!("{key} below {below}: {versions:?}"));
        }
    }
    answers
}

/// Deletes the rows that a sweep up to `compacted` deletes: superseded versions and tombstones.
fn sweep(state: &State, compacted: Revision) -> View {
    let view = state.reader().view();
    let mut apply = state.shared.lock_apply();

    for change in view.changes(Revision(1)).unwrap() {
        let (revision, changed) = change.unwrap();
        for KeyChange { kind, previous, key, .. } in changed {
            let tombstone = (kind == VersionKind::Delete).then_some(revision);
            for gone in previous.into_iter().chain(tombstone) {
                if revision <= compacted {
                    let key = rows::encode_history_key(&key, gone);
                    let change = RowUpdate { table: Table::History, key, old: None, new: None };
                    apply.state_version.insert(change);
                }
            }
        }
    }

    let swept =
        View { state_version: Arc::new(apply.state_version.clone()), faults: view.faults.clone() };
    swept.with_revisions(compacted, view.revision())
}

#[test]
fn compacted_versions_are_hidden_before_and_after_the_sweep() {
    simulate(async {
        let put = |text: &str| Some(text.to_owned());
        let changes =
            [("a", put("1")), ("b", put("2")), ("a", put("3")), ("a", None), ("c", put("5"))];
        let later = [("a", put("6")), ("b", None), ("a", put("8")), ("c", put("9"))];
        let changes: Vec<_> = changes.into_iter().chain(later).collect();

        for compacted in (1..=10).map(Revision) {
            let state = state(&changes);
            let view = state.reader().view();
            let unswept = view.with_revisions(compacted, view.revision());
            let swept = sweep(&state, compacted);
            assert_eq!(answers(&unswept, compacted), answers(&swept, compacted));
        }
    });
}

#[test]
fn the_next_change_and_the_existence_of_a_key_follow_from_its_history() {
    simulate(async {
        // Runs of small versions, which are inlined, between large ones and removals.
        let value = |number: usize| match number % 23 {
            7 | 8 | 21 => None,
            3 => Some("x".repeat(1_000)),
            _ => Some(number.to_string()),
        };
        let changes: Vec<_> = (0..120)
            .map(|number| (if number % 5 == 4 { "b" } else { "a" }, value(number)))
            .collect();
        let view = state(&changes).reader().view();

        for at in (1..=view.revision().0).map(Revision) {
            for key in ["a", "b", "c"] {
                let history = view.history(key.as_bytes(), None).unwrap();
                let later = history.map(|change| change.unwrap().0).filter(|other| *other > at);
                assert_eq!(view.next_change(&key.into(), at).unwrap(), later.min(), "{key}, {at}");
            }
        }
    });
}

#[test]
fn the_oldest_version_is_the_one_current_at_the_compacted_revision() {
    simulate(async {
        let put = |text: &str| Some(text.to_owned());
        let changes = [("a", put("1")), ("a", put("2")), ("a", None), ("a", put("4"))];
        let view = state(&changes).reader().view();
        let shown = |compacted, below| {
            let view = view.with_revisions(Revision(compacted), Revision(5));
            let versions = view.history(b"a", below).unwrap();
            versions.map(|version| version.unwrap().0.0).collect::<Vec<_>>()
        };

        assert_eq!(shown(1, None), [5, 4, 3, 2]);
        assert_eq!(shown(2, None), [5, 4, 3, 2], "2 was current at 2");
        assert_eq!(shown(3, None), [5, 4, 3]);
        assert_eq!(shown(4, None), [5], "the key was absent at 4");
        assert_eq!(shown(5, None), [5]);
        assert_eq!(shown(3, Some(Revision(4))), [3]);
        assert_eq!(shown(3, Some(Revision(3))), [0; 0], "2 is compacted");
        assert_eq!(shown(5, Some(Revision(5))), [0; 0]);
    });
}
