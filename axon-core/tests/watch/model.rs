//! Feeds against a model: each delivers exactly the events of the model, once and in order, or a
//! resync.

use super::fixture::{HubFixture, PROGRESS_INTERVAL, compact};
use crate::state::support::{delete, logged, put, settle, simulate};
use axon_core::internals::Rng;
use axon_core::internals::machine::commands::{
    DeleteOutcome, DeleteRange, DeleteRangeOutcome, LoggedCommand, Outcome, PutOutcome, Sweep,
    TxnOutcome,
};
use axon_core::internals::mvcc::watch::{Feed, Interest, WatchChange, WatchEvent};
use axon_core::serve::Txn;
use axon_core::{KeyRange, KeyValue, Revision};
use axon_testkit::fill;
use bytes::Bytes;
use futures_util::StreamExt;
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;

const KEYS: [&str; 8] = ["a", "a/1", "a/2", "a/2/x", "b", "b/1", "c", "\u{7f}"];

/// The changes of each revision with the previous versions, and the current pairs.
struct WatchModel {
    /// The changes of revision N are at N - 1. Revision 1 has none.
    revisions: Vec<Vec<WatchChange>>,
    pairs: BTreeMap<Bytes, KeyValue>,
    compacted: u64,
}

impl WatchModel {
    fn new() -> Self {
        Self { revisions: vec![Vec::new()], pairs: BTreeMap::new(), compacted: 1 }
    }

    fn revision(&self) -> u64 {
        self.revisions.len() as u64
    }

    fn put(&mut self, key: &str, value: &str) -> WatchChange {
        let (key, value) = (Bytes::from(key.to_owned()), Bytes::from(value.to_owned()));
        let revision = Revision(self.revision() + 1);
        let previous = self.pairs.get(&key).cloned();
        let key_value = fill!(KeyValue {
            mod_revision: revision,
            version: previous.as_ref().map_or(1, |key_value| key_value.version + 1),
            ..KeyValue::new(
                key.clone(),
                value,
                previous.as_ref().map_or(revision, |key_value| key_value.create_revision)
            )
        });
        self.pairs.insert(key, key_value.clone());
        WatchChange::put(key_value, previous)
    }

    fn delete(&mut self, key: &[u8]) -> Option<WatchChange> {
        let previous = self.pairs.remove(key)?;
        let revision = Revision(self.revision() + 1);
        Some(WatchChange::delete(previous.key.clone(), revision, Some(previous)))
    }

    /// Returns the first event of `watcher` from revision `from` on.
    fn next_batch(&self, watcher: &CheckedFeed, from: u64) -> Option<WatchEvent> {
        (from..=self.revision()).find_map(|revision| {
            let changes = self.revisions[revision as usize - 1].iter();
            let inside = changes.filter(|change| watcher.range.contains(change.key()));
            let changes: Vec<_> = inside.cloned().map(|change| watcher.wanted(change)).collect();
            if changes.is_empty() {
                return None;
            }

            let mut batch = WatchEvent::batch(Revision(revision), changes);
            if let WatchEvent::Batch { time, .. } = &mut batch {
                *time = Some(std::time::UNIX_EPOCH);
            }
            Some(batch)
        })
    }

    /// Returns the revision of that event; the highest number when there is none.
    fn next_revision(&self, watcher: &CheckedFeed) -> u64 {
        match self.next_batch(watcher, watcher.next) {
            Some(WatchEvent::Batch { revision, .. }) => revision.0,
            _ => u64::MAX,
        }
    }
}

/// A feed, and its expected position.
struct CheckedFeed {
    feed: Feed,
    range: KeyRange,
    with_previous: bool,
    /// The first revision that was not delivered.
    next: u64,
    /// The part of the initial state that is still to come.
    initial: Option<Vec<WatchChange>>,
}

impl CheckedFeed {
    fn wanted(&self, change: WatchChange) -> WatchChange {
        match change {
            change if self.with_previous => change,
            WatchChange::Put { key_value, .. } => WatchChange::put(key_value, None),
            WatchChange::Delete { key, revision, .. } => WatchChange::delete(key, revision, None),
        }
    }

    /// Checks an event, and advances.
    fn check(&mut self, event: WatchEvent, model: &WatchModel) {
        if let Some(initial) = &mut self.initial {
            match event {
                WatchEvent::Batch { revision, changes, .. } => {
                    assert_eq!(revision.0 + 1, self.next);
                    assert!(!changes.is_empty() && changes.len() <= initial.len());
                    let rest = initial.split_off(changes.len());
                    assert_eq!(std::mem::replace(initial, rest), changes);
                }
                WatchEvent::Progress { revision, .. } => {
                    assert_eq!(revision.0 + 1, self.next);
                    assert_eq!(*initial, [], "the initial state is complete");
                    self.initial = None;
                }
                WatchEvent::Resync { .. } => panic!("the initial state is never compacted"),
            }
            return;
        }
        let due = model.next_revision(self);
        match event {
            WatchEvent::Batch { revision, ref changes, .. } => {
                // What the compacted revision has superseded may be left out.
                let is_bare = revision.0 <= model.compacted
                    && changes.iter().all(|change| change.previous().is_none());
                let with_previous = self.with_previous;
                self.with_previous &= !is_bare;
                assert_eq!(Some(event), model.next_batch(self, self.next));
                self.with_previous = with_previous;
                self.next = revision.0 + 1;
            }
            WatchEvent::Progress { revision, .. } => {
                assert!(revision.0 + 1 >= self.next, "it never decreases");
                assert!(revision.0 < due, "{revision} is delivered before {due}");
                self.next = revision.0 + 1;
            }
            WatchEvent::Resync { from, to, .. } => {
                assert!(self.next <= from.0 && from <= to, "{from} to {to} after {}", self.next);
                assert!(from.0 <= due, "{from}: {due} is missing and not named");
                assert!(to.0 <= model.compacted, "{to} is still there");
                self.next = to.0 + 1;
            }
        }
    }

    /// Reads up to `events` events, and drops each `next` several times while it waits.
    async fn read_events(&mut self, model: &WatchModel, events: u64, rng: &mut Rng) -> bool {
        for _ in 0..events {
            let mut next = None;
            for _ in 0..12 {
                let magnitude = rng.below(16);
                let wait_max = Duration::from_micros(rng.below(1 << magnitude));
                next = tokio::time::timeout(wait_max, self.feed.next()).await.ok();
                if next.is_some() {
                    break;
                }
            }
            let Some(event) = next else { return false };
            self.check(event.unwrap().unwrap(), model);
        }
        true
    }
}

struct Scenario {
    fixture: HubFixture,
    model: WatchModel,
    watchers: Vec<CheckedFeed>,
    rng: Rng,
}

impl Scenario {
    fn new(seed: u64) -> Self {
        let model = WatchModel::new();
        let rng = Rng::new(seed);
        Self { fixture: HubFixture::new(), model, watchers: Vec::new(), rng }
    }

    async fn step(&mut self) {
        match self.rng.below(20) {
            0..=6 => self.write(),
            7 => drop(self.fixture.replica.checkpoint().await),
            8 => {
                let upto = self.model.compacted + self.rng.below(self.model.revision() + 3);
                self.fixture.replica.apply(&[compact(upto)]);
                self.model.compacted = upto.min(self.model.revision()).max(self.model.compacted);
            }
            11 => {
                let limit = 1 + self.rng.below(20);
                self.fixture.replica.apply(&[logged(Sweep { limit })]);
            }
            9 | 10 => self.watch(),
            12 if !self.watchers.is_empty() => self.leave(),
            13 => settle().await,
            14 => tokio::time::sleep(PROGRESS_INTERVAL).await,
            _ if !self.watchers.is_empty() => {
                let chosen = self.rng.below(self.watchers.len() as u64) as usize;
                let events = self.rng.below(20);
                self.watchers[chosen].read_events(&self.model, events, &mut self.rng).await;
            }
            _ => {}
        }
    }

    fn write(&mut self) {
        let mut commands: Vec<LoggedCommand> = Vec::new();
        let mut revisions = Vec::new();
        let commands_max = if self.rng.once_in(20) { 600 } else { 6 };
        for _ in 0..=self.rng.below(commands_max) {
            let (command, changes) = self.command();
            if !changes.is_empty() {
                self.model.revisions.push(changes);
            }
            commands.push(command);
            revisions.push(self.model.revision());
        }
        for (outcome, expected) in self.fixture.replica.apply(&commands).iter().zip(revisions) {
            match outcome {
                Outcome::Put(PutOutcome { revision, .. })
                | Outcome::Deleted(DeleteOutcome { revision, .. })
                | Outcome::DeletedRange(DeleteRangeOutcome { revision, .. })
                | Outcome::Txn(TxnOutcome { revision, .. }) => {
                    assert_eq!(revision.0, expected, "the model and the state disagree");
                }
                other => panic!("{other:?}"),
            }
        }
    }

    /// Returns a command, and its changes.
    fn command(&mut self) -> (LoggedCommand, Vec<WatchChange>) {
        match self.rng.below(12) {
            0 => {
                let range = self.range();
                let gone = self.model.pairs.keys().filter(|key| range.contains(key));
                let gone: Vec<Bytes> = gone.cloned().collect();
                let changes = gone.iter().filter_map(|key| self.model.delete(key)).collect();
                (logged(DeleteRange { range, limit: u64::MAX }), changes)
            }
            1 | 2 => {
                let keys: BTreeSet<_> = (0..4).map(|_| self.key()).collect();
                let mut changes = Vec::new();
                // Not in the order of the keys.
                let then = keys.into_iter().rev().map(|key| {
                    if self.rng.once_in(3) {
                        changes.extend(self.model.delete(key.as_bytes()));
                        axon_core::serve::RawOp::delete(key)
                    } else {
                        let value = self.value();
                        changes.push(self.model.put(key, &value));
                        axon_core::serve::RawOp::put(key, value)
                    }
                });
                let then = then.collect();
                let txn = Txn { when: Vec::new(), then, or_else: Vec::new() };
                (logged(txn), changes)
            }
            3..=5 => {
                let key = self.key();
                (delete(key), self.model.delete(key.as_bytes()).into_iter().collect())
            }
            _ => {
                let (key, value) = (self.key(), self.value());
                (put(key, &value), vec![self.model.put(key, &value)])
            }
        }
    }

    fn key(&mut self) -> &'static str {
        KEYS[self.rng.below(KEYS.len() as u64) as usize]
    }

    fn value(&mut self) -> String {
        let magnitude = if self.rng.once_in(50) { 20 } else { 8 };
        let length = 1 << self.rng.below(magnitude);
        format!("{:x}", self.rng.below(16)).repeat(length)
    }

    fn watch(&mut self) {
        let range = self.range();
        let with_previous = self.rng.once_in(2);
        let interest = Interest {
            range: range.clone(),
            with_previous,
            progress_interval: PROGRESS_INTERVAL,
            budget: None,
        };
        let view = self.fixture.replica.reader().view();
        let hub = &self.fixture.hub;
        let rng = &mut self.rng;
        if rng.once_in(4) {
            let next = view.revision().0 + 1;
            let pairs =
                self.model.pairs.values().filter(|key_value| range.contains(&key_value.key));
            let put = |key_value: &KeyValue| WatchChange::put(key_value.clone(), None);
            let initial = Some(pairs.map(put).collect());
            let feed = Feed::with_initial_state(hub, interest, view).unwrap();
            self.watchers.push(CheckedFeed { feed, range, with_previous, next, initial });
        } else {
            // From any revision, past or future.
            let next = 2 + rng.below(self.model.revision() + 3);
            let feed = Feed::from(hub, interest, Revision(next)).unwrap();
            self.watchers.push(CheckedFeed { feed, range, with_previous, next, initial: None });
        }
    }

    /// Drops a feed; sometimes a new one resumes at its position.
    fn leave(&mut self) {
        let chosen = self.rng.below(self.watchers.len() as u64) as usize;
        let gone = self.watchers.swap_remove(chosen);
        let CheckedFeed { feed, range, with_previous, next, initial } = gone;
        drop(feed);
        if initial.is_none() && self.rng.once_in(2) {
            let progress_interval = PROGRESS_INTERVAL;
            let interest =
                Interest { range: range.clone(), with_previous, progress_interval, budget: None };
            let feed = Feed::from(&self.fixture.hub, interest, Revision(next)).unwrap();
            self.watchers.push(CheckedFeed { feed, range, with_previous, next, initial });
        }
    }

    fn range(&mut self) -> KeyRange {
        let (one, other) = (self.key(), self.key());
        match self.rng.below(6) {
            0 | 1 => KeyRange::key(one),
            2 | 3 => KeyRange::prefix(one),
            4 => {
                KeyRange { start: Bound::Excluded(one.into()), end: Bound::Included(other.into()) }
            }
            _ => KeyRange::all(),
        }
    }

    /// Checks that every feed can read to the end, and misses nothing.
    async fn finish(mut self) {
        for watcher in &mut self.watchers {
            loop {
                let all = self.model.revision();
                if watcher.initial.is_none() && watcher.next > all {
                    break;
                }
                let next = tokio::time::timeout(2 * PROGRESS_INTERVAL, watcher.feed.next()).await;
                let event = next.expect("an event, or progress").unwrap().unwrap();
                watcher.check(event, &self.model);
            }
        }
        let metrics = self.fixture.hub.metrics();
        assert_eq!(metrics.watchers, self.watchers.len() as u64);
        self.watchers.clear();
        assert_eq!(self.fixture.hub.metrics().watchers, 0);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: axon_testkit::size(16, 48), ..ProptestConfig::default() })]

    #[test]
    fn every_feed_delivers_the_events_of_the_model(seed: u64) {
        simulate(async {
            let mut scenario = Scenario::new(seed);
            for _ in 0..200 {
                scenario.step().await;
            }
            scenario.finish().await;
        });
    }
}
