//! Watches: events of a correct store pass, and every bug is found.

use super::generate::{Detail, Generated, HistoryParams, generate};
use crate::history::{
    CheckResult, Checker, FoundKey, KeyInterval, KnownFields, RecordedChange, RecordedEvent,
    RecordedStart, RecordedWatch, WatchId, WatchMessage,
};
use axon_core::Revision;
use axon_core::internals::Rng;
use std::collections::BTreeMap;

fn params(rng: &mut Rng) -> HistoryParams {
    HistoryParams {
        clients: 2 + rng.below(5),
        operations: 40 + rng.below(60) as usize,
        keys: 1 + rng.below(6),
        values: 0,
        lost_in: [0, 4, 10][rng.below(3) as usize],
        detail: Detail::Full,
        multi_key: true,
        retries: rng.once_in(3),
    }
}

fn span(rng: &mut Rng) -> KeyInterval {
    match rng.below(3) {
        0 => KeyInterval::all(),
        1 => KeyInterval { from: "k01".into(), to: Some("k03".into()) },
        _ => KeyInterval { from: "k00".into(), to: Some("k00\0".into()) },
    }
}

/// Adds a watch as a correct store serves it, possibly interrupted and resumed.
fn watch(generated: &mut Generated, rng: &mut Rng) {
    let last = generated.store.revision().0;
    let span = span(rng);
    let begin = rng.below(last + 1);
    let mut at = generated.times[begin as usize];
    let start = match rng.below(3) {
        0 => RecordedStart::From(Revision(begin + 1)),
        1 => RecordedStart::State,
        // Delivers the first revision after that moment.
        _ => RecordedStart::Now(at),
    };
    let begin = match start {
        RecordedStart::Now(time) => {
            generated.times.iter().filter(|generated| **generated <= time).count() as u64 - 1
        }
        RecordedStart::From(_) | RecordedStart::State => begin,
    };

    let mut id = generated.history.watch(span.clone(), start);
    if start == RecordedStart::State {
        add_initial_state(generated, id, begin, &span, at);
    }

    for revision in begin + 1..=last {
        at = at.max(generated.times[revision as usize]) + rng.below(3);
        let changes = generated.store.log[revision as usize].iter();
        let mut changes: Vec<_> =
            changes.filter(|change| span.contains(&change.key)).cloned().collect();
        if !changes.is_empty() {
            if rng.once_in(2) {
                for change in &mut changes {
                    change.before = FoundKey::Unknown;
                }
            }
            generated.history.deliver(
                id,
                at,
                WatchMessage::Batch { revision: Revision(revision), changes },
            );
        }

        if rng.once_in(8) {
            generated.history.deliver(id, at, WatchMessage::Progress(Revision(revision)));
            if rng.once_in(2) {
                id = generated.history.resume(id, Revision(revision + 1));
            }
        }
    }

    if !matches!(start, RecordedStart::Now(_)) {
        generated.history.watches[id.0].complete_to = Some(Revision(last));
    }
}

fn add_initial_state(
    generated: &mut Generated,
    id: WatchId,
    revision: u64,
    span: &KeyInterval,
    at: u64,
) {
    let mut state: BTreeMap<_, KnownFields> = BTreeMap::new();
    for change in generated.store.log[..=revision as usize].iter().flatten() {
        match &change.after {
            Some(known) => drop(state.insert(change.key.clone(), known.clone())),
            None => drop(state.remove(&change.key)),
        }
    }

    let inside = state.into_iter().filter(|(key, _)| span.contains(key));
    for (key, known) in inside {
        let changes = vec![RecordedChange { key, after: Some(known), before: FoundKey::Unknown }];
        generated.history.deliver(
            id,
            at,
            WatchMessage::Batch { revision: Revision(revision), changes },
        );
    }
    generated.history.deliver(id, at, WatchMessage::Progress(Revision(revision)));
}

fn watched(seed: u64) -> (Generated, Rng) {
    let mut rng = Rng::new(seed);
    let mut generated = generate(params(&mut rng), &mut rng);
    for _ in 0..=rng.below(3) {
        watch(&mut generated, &mut rng);
    }
    (generated, rng)
}

#[test]
fn accepts_watches_of_a_correct_store() {
    let mut events = 0;
    for seed in 0..500 {
        let (generated, _) = watched(seed);
        match Checker::new().check(&generated.history) {
            CheckResult::Valid(stats) => events += stats.events,
            other => panic!("seed {seed}: {other:?}"),
        }
    }
    println!("{events} events of seeds 0 to 499");
}

#[derive(Debug, Clone, Copy)]
enum WatchBug {
    Dropped,
    Doubled,
    Swapped,
    Partial,
    OtherValue,
    Invented,
    TooEarly,
    Resynced,
    ResumedLate,
}

const BUGS: [WatchBug; 9] = [
    WatchBug::Dropped,
    WatchBug::Doubled,
    WatchBug::Swapped,
    WatchBug::Partial,
    WatchBug::OtherValue,
    WatchBug::Invented,
    WatchBug::TooEarly,
    WatchBug::Resynced,
    WatchBug::ResumedLate,
];

impl WatchBug {
    /// Applies the bug to a watch that started at a revision. Returns `false` if that is not
    /// possible.
    fn apply(self, watch: &mut RecordedWatch, rng: &mut Rng) -> bool {
        let RecordedStart::From(from) = watch.start else { return false };
        let is_batch = |event: &RecordedEvent| matches!(event.message, WatchMessage::Batch { .. });
        let batches: Vec<usize> =
            (0..watch.events.len()).filter(|at| is_batch(&watch.events[*at])).collect();
        if batches.len() < 2 {
            return false;
        }

        // Never the last one: only a later event proves that it is missing.
        let index = rng.below(batches.len() as u64 - 1) as usize;
        let at = batches[index];
        let later = batches[index + 1];

        match self {
            Self::Dropped => drop(watch.events.remove(at)),
            Self::Doubled => watch.events.insert(at, watch.events[at].clone()),
            Self::Swapped => watch.events.swap(at, later),
            Self::ResumedLate => {
                let WatchMessage::Batch { revision, .. } = watch.events[at].message else {
                    return false;
                };
                watch.events.drain(..=at);
                watch.start = RecordedStart::From(revision.next());
                return watch.resumes.is_some() && revision >= from;
            }
            Self::Resynced => {
                let WatchMessage::Batch { revision, .. } = watch.events[at].message else {
                    return false;
                };
                watch.events[at].message = WatchMessage::Resync { from: revision, to: revision };
            }
            Self::TooEarly => watch.events[later].at = 0,
            Self::Partial | Self::OtherValue | Self::Invented => {
                let WatchMessage::Batch { changes, .. } = &mut watch.events[at].message else {
                    return false;
                };
                match self {
                    Self::Partial if changes.len() > 1 => drop(changes.pop()),
                    Self::OtherValue => changes[0].after = Some(KnownFields::value("other")),
                    Self::Invented => {
                        let key = [changes[0].key.as_ref(), b"\0"].concat().into();
                        let change = RecordedChange { key, ..changes[0].clone() };
                        changes.push(change);
                    }
                    _ => return false,
                }
            }
        }
        true
    }
}

#[test]
fn finds_every_kind_of_watch_bug() {
    for bug in BUGS {
        let mut applied = 0;
        let mut kinds: BTreeMap<String, usize> = BTreeMap::new();

        for seed in 0..600 {
            if applied == crate::size(40, 600) {
                break;
            }

            let (mut generated, mut rng) = watched(seed);
            let watches = &mut generated.history.watches;
            if !watches.iter_mut().any(|watch| bug.apply(watch, &mut rng)) {
                continue;
            }
            applied += 1;

            let result = Checker::new().check(&generated.history);
            let Some(violation) = result.violation() else {
                panic!("{bug:?}, seed {seed}: not found\n{}", generated.history.to_json().unwrap());
            };
            *kinds.entry(format!("{:?}", violation.kind)).or_default() += 1;
        }

        println!("{bug:?}: {applied} of {applied} found, {kinds:?}");
        assert!(applied >= 20, "{bug:?} applied only {applied} times");
    }
}

#[test]
fn allows_a_resync_for_a_reader_that_may_lag() {
    let mut allowed = 0;
    for seed in 0..200 {
        let (mut generated, mut rng) = watched(seed);
        let watches = &mut generated.history.watches;
        let Some(lagging) = watches
            .iter_mut()
            .find_map(|watch| WatchBug::Resynced.apply(watch, &mut rng).then_some(watch))
        else {
            continue;
        };
        lagging.may_lag = true;

        let result = Checker::new().check(&generated.history);
        assert!(matches!(result, CheckResult::Valid(_)), "seed {seed}: {result:?}");
        allowed += 1;
    }
    assert!(allowed > 20, "{allowed}");
}
