//! The events of feeds, and their costs.

use super::fixture::{
    HubFixture, PROGRESS_INTERVAL, compact, end, interest, next, next_batch, soon,
};
use crate::state::support::{TestReplica, delete, logged, put, settle, simulate};
use axon_core::internals::machine::commands::Sweep;
use axon_core::internals::mvcc::transfer::{SnapshotSink, SnapshotSource};
use axon_core::internals::mvcc::watch::{Feed, Hub, Interest, WatchChange, WatchEvent};
use axon_core::internals::storage::memory::MemState;
use axon_core::serve::{RawOp, Txn};
use axon_core::storage::StateStore;
use axon_core::{Error, KeyRange, Revision};
use futures_util::{FutureExt, StreamExt};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;

fn all() -> KeyRange {
    KeyRange::all()
}

#[test]
fn a_put_wakes_one_of_ten_thousand_watchers_of_other_keys() {
    simulate(async {
        let mut fixture = HubFixture::new();
        let key = |number: usize| format!("key-{number}");
        let mut feeds: Vec<Feed> =
            (0..10_000).map(|number| fixture.feed_now(KeyRange::key(key(number)))).collect();
        for feed in &mut feeds {
            assert_eq!(feed.next().now_or_never(), None);
        }
        assert_eq!(fixture.hub.metrics().watchers, 10_000);
        let before = fixture.hub.metrics().wakes;
        fixture.replica.apply(&[put(&key(77), "1"), put("other", "1"), put(&key(77), "2")]);
        settle().await;
        assert_eq!(fixture.hub.metrics().wakes - before, 1);
        let woken: Vec<usize> = (0..feeds.len())
            .filter(|number| feeds[*number].next().now_or_never().is_some())
            .collect();
        assert_eq!(woken, [77]);
        assert_eq!(next_batch(&mut feeds[77]).await, 4);
    });
}

#[test]
fn without_watchers_the_hub_does_not_read_the_state() {
    simulate(async {
        let mut fixture = HubFixture::new();
        fixture.replica.apply(&[put("a", "1")]);
        settle().await;
        assert_eq!(fixture.hub.metrics().looks, 0);
        let feed = fixture.feed_now(all());
        settle().await;
        drop(feed);
        assert_eq!(fixture.hub.metrics().watchers, 0);
        fixture.replica.apply(&[put("a", "2")]);
        settle().await;
        let looks = fixture.hub.metrics().looks;
        for _ in 0..10 {
            fixture.replica.apply(&[put("a", "3")]);
            settle().await;
        }
        assert_eq!(fixture.hub.metrics().looks, looks);

        // Earlier changes can still be read on request.
        let mut feed = fixture.feed(all(), 3);
        for revision in 3..=13 {
            assert_eq!(next_batch(&mut feed).await, revision);
        }
        fixture.replica.apply(&[put("a", "4")]);
        assert_eq!(next_batch(&mut feed).await, 14);
    });
}

#[test]
fn a_reader_slower_than_the_history_gets_a_resync() {
    simulate(async {
        let mut fixture = HubFixture::new();
        let mut feed = fixture.feed_now(KeyRange::prefix("a/"));
        fixture.replica.apply(&[put("b", "1"), put("a/1", "1"), put("a/2", "2"), put("b", "2")]);
        fixture.replica.apply(&[put("a/3", "3")]);
        settle().await;
        // It reads nothing for so long that the recent changes are dropped, too.
        for _ in 0..12 {
            fixture.replica.apply(&[put("a/large", &"x".repeat(1 << 20))]);
            settle().await;
        }
        fixture.replica.apply(&[compact(5)]);
        settle().await;
        let resync = WatchEvent::resync(Revision(3), Revision(5));
        assert_eq!(next(&mut feed).await, resync, "from the first change in its range");
        assert_eq!(next_batch(&mut feed).await, 6);
        for revision in 7..=18 {
            assert_eq!(next_batch(&mut feed).await, revision);
        }
        assert_eq!(soon(&mut feed).await, None);
        assert_eq!(fixture.hub.metrics().resyncs, 1);
        assert_eq!(fixture.hub.metrics().events, 13);
    });
}

#[test]
fn a_prompt_reader_misses_nothing_without_history() {
    simulate(async {
        let mut fixture = HubFixture::new();
        let mut idle = fixture.feed_now(KeyRange::key("rare"));
        let mut feed = fixture.feed_now(all());
        for revision in 2..=21 {
            fixture.replica.apply(&[put("a", "1"), compact(revision)]);
            assert_eq!(next_batch(&mut feed).await, revision);
        }
        // A feed without changes has missed nothing.
        fixture.replica.apply(&[put("rare", "1")]);
        assert_eq!(next_batch(&mut idle).await, 22);
        assert_eq!(fixture.hub.metrics().resyncs, 0);
    });
}

#[test]
fn only_feeds_that_need_swept_revisions_get_a_resync() {
    simulate(async {
        let mut fixture = HubFixture::new();
        fixture.replica.apply(&[put("a", "1"), put("b", "1")]);
        let mut feeds: Vec<_> = [4, 4, 7].map(|next| fixture.feed(all(), next)).into();
        assert_eq!(feeds[0].next().now_or_never(), None, "one waits, the others do not");
        assert_eq!(next_batch(&mut fixture.feed(all(), 2)).await, 2);
        let sweep = logged(Sweep { limit: 100 });
        fixture.replica.apply(&[put("a", "3"), put("a", "4"), put("a", "5"), compact(5), sweep]);
        fixture.replica.apply(&[put("a", "6")]);
        for feed in &mut feeds[..2] {
            let resync = WatchEvent::resync(Revision(4), Revision(5));
            assert_eq!(next(feed).await, resync);
            assert_eq!(next_batch(feed).await, 6);
        }
        for feed in &mut feeds {
            assert_eq!(next_batch(feed).await, 7);
            assert_eq!(soon(feed).await, None);
        }
    });
}

#[test]
fn the_initial_state_comes_first_at_one_revision() {
    simulate(async {
        let mut fixture = HubFixture::new();
        for number in 0..2_500 {
            fixture.replica.apply(&[put(&format!("a/{number:04}"), "old")]);
        }
        fixture.replica.apply(&[put("b", "old")]);
        fixture.replica.checkpoint().await;
        fixture.replica.apply(&[delete("a/0000")]);
        let view = fixture.replica.reader().view();
        let range = interest(KeyRange::prefix("a/"));
        let mut feed = Feed::with_initial_state(&fixture.hub, range, view).unwrap();
        fixture.replica.apply(&[put("a/0001", "new"), delete("a/2499"), put("b", "new")]);

        let (mut keys, mut batches) = (Vec::new(), 0);
        loop {
            match next(&mut feed).await {
                WatchEvent::Batch { revision, changes, .. } => {
                    assert_eq!(revision, Revision(2_503));
                    assert!(changes.len() <= 1_000);
                    batches += 1;
                    for change in changes {
                        let WatchChange::Put { key_value, previous: None, .. } = change else {
                            panic!("an existing pair is a put: {change:?}");
                        };
                        assert_eq!(key_value.value.as_ref(), b"old");
                        keys.push(key_value.key);
                    }
                }
                WatchEvent::Progress { revision, .. } => {
                    assert_eq!(revision, Revision(2_503));
                    break;
                }
                other @ WatchEvent::Resync { .. } => panic!("{other:?}"),
            }
        }
        let expected: Vec<_> = (1..2_500).map(|number| format!("a/{number:04}")).collect();
        assert_eq!(keys, expected);
        assert_eq!(batches, 3);
        assert_eq!(next_batch(&mut feed).await, 2_504);
        assert_eq!(next_batch(&mut feed).await, 2_505);
        assert_eq!(soon(&mut feed).await, None);

        let nothing = interest(KeyRange::key("absent"));
        let view = fixture.replica.reader().view();
        let mut feed = Feed::with_initial_state(&fixture.hub, nothing, view).unwrap();
        assert_eq!(next(&mut feed).await, WatchEvent::progress(Revision(2_506)));
    });
}

#[test]
fn a_quiet_feed_sends_correct_progress() {
    simulate(async {
        let mut fixture = HubFixture::new();
        let mut feed = fixture.feed_now(KeyRange::key("a"));
        let mut waiting = tokio::time::Instant::now();
        let mut next_timed = async |feed: &mut Feed| {
            let event = feed.next().await.unwrap().unwrap();
            let waited = waiting.elapsed();
            waiting = tokio::time::Instant::now();
            (event, waited >= PROGRESS_INTERVAL)
        };
        assert_eq!(next_timed(&mut feed).await, (WatchEvent::progress(Revision(1)), true));
        fixture.replica.apply(&[put("b", "1"), put("c", "1")]);
        assert_eq!(next_timed(&mut feed).await, (WatchEvent::progress(Revision(3)), true));
        tokio::time::sleep(PROGRESS_INTERVAL / 2).await;
        fixture.replica.apply(&[put("a", "1")]);
        assert!(matches!(next_timed(&mut feed).await, (WatchEvent::Batch { .. }, false)));
        assert_eq!(
            next_timed(&mut feed).await,
            (WatchEvent::progress(Revision(4)), true),
            "since the last event"
        );
    });
}

#[test]
fn a_search_for_a_rare_key_sends_progress() {
    simulate(async {
        const REVISIONS: u64 = 30_000;
        let mut fixture = HubFixture::new();

        // Too many to look up their changes key by key.
        for part in 0..100 {
            let then = (0..100).map(|key| RawOp::put(format!("rare/{part}/{key}"), "x")).collect();
            fixture.replica.apply(&[logged(Txn { then, ..Txn::default() })]);
        }

        for _ in 1..REVISIONS / 100 {
            let batch: Vec<_> = (0..100).map(|_| put("often", "x")).collect();
            fixture.replica.apply(&batch);
        }
        fixture.replica.apply(&[put("rare", "1")]);
        let range = KeyRange::prefix("rare");
        let progress_interval = Duration::from_millis(1);
        let interest = Interest { range, with_previous: false, progress_interval, budget: None };
        let mut feed = Feed::from(&fixture.hub, interest, Revision(102)).unwrap();
        let mut progress = 0;
        loop {
            match next(&mut feed).await {
                WatchEvent::Progress { revision, .. } => {
                    assert!(revision.0 <= REVISIONS + 1, "the rare change is still to come");
                    progress += 1;
                }
                WatchEvent::Batch { revision, .. } => {
                    assert_eq!(revision.0, REVISIONS + 2);
                    break;
                }
                other @ WatchEvent::Resync { .. } => panic!("{other:?}"),
            }
        }
        assert!(progress >= 3, "{progress}");
    });
}

#[test]
fn a_feed_ends_with_one_error() {
    simulate(async {
        let mut fixture = HubFixture::new();
        let mut feeds: Vec<_> = (0..3).map(|_| fixture.feed_now(all())).collect();
        assert_eq!(feeds[0].next().now_or_never(), None, "one waits, the others do not");
        fixture.replica.apply(&[put("a", "1")]);
        settle().await;
        assert_eq!(next_batch(&mut feeds[1]).await, 2);
        let cause = Error::halted("a bad disk");
        fixture.hub.close(&cause);
        fixture.hub.close(&Error::ShutDown);
        for feed in &mut feeds {
            assert_eq!(end(feed).await, cause);
        }
        let late = Feed::from(&fixture.hub, interest(all()), Revision(2));
        assert_eq!(late.err(), Some(cause));
        drop(feeds);
        assert_eq!(fixture.hub.metrics().watchers, 0);
    });
}

#[test]
fn a_hub_ends_its_feeds_when_its_task_ends() {
    simulate(async {
        let fixture = HubFixture::new();
        let mut feed = fixture.feed_now(all());
        assert_eq!(soon(&mut feed).await, None);
        fixture.running.abort();
        assert_eq!(end(&mut feed).await, Error::ShutDown);
    });
}

/// Loads the checkpoint of `from` into `to`.
async fn install(from: &MemState, store: &MemState, to: &mut TestReplica) {
    let mut source = SnapshotSource::open(from as &dyn StateStore).unwrap();
    let mut sink = SnapshotSink::begin(store as &dyn StateStore, None).unwrap();
    while let Some(chunk) = source.next_chunk().unwrap() {
        sink.take_chunk(&chunk).unwrap();
    }
    to.state.install(sink.verify().unwrap()).await.unwrap();
    to.next = to.state.position().index.0 + 1;
}

#[test]
fn an_installed_snapshot_delivers_its_changes() {
    simulate(async {
        let (from, store) = (MemState::new(), MemState::new());
        let mut ahead = TestReplica::open(from.clone()).unwrap();
        let mut behind = TestReplica::open(store.clone()).unwrap();
        let hub = Hub::new(behind.reader());
        axon_core::internals::runtime::spawn(hub.clone().run());
        let feed = |range| Feed::from(&hub, interest(range), Revision(2)).unwrap();
        let (mut everything, mut rare) = (feed(all()), feed(KeyRange::key("rare")));

        let beginning = [put("a", "1"), put("rare", "1")];
        ahead.apply(&beginning);
        behind.apply(&beginning);
        assert_eq!(next_batch(&mut everything).await, 2);
        assert_eq!(next_batch(&mut rare).await, 3);
        for number in 3..=1_000 {
            ahead.apply(&[put("a", &number.to_string())]);
        }
        ahead.apply(&[put("rare", "2")]);
        ahead.checkpoint().await;
        install(&from, &store, &mut behind).await;
        for revision in 3..=1_002 {
            assert_eq!(next_batch(&mut everything).await, revision);
        }
        assert_eq!(next_batch(&mut rare).await, 1_002);

        // The same, but the history was compacted there.
        let mut waiting = feed(KeyRange::key("b"));
        assert_eq!(soon(&mut waiting).await, None);
        for number in 1_002..=2_000 {
            ahead.apply(&[put("a", &number.to_string())]);
        }
        ahead.apply(&[compact(1_501)]);
        ahead.checkpoint().await;
        install(&from, &store, &mut behind).await;
        // The rows are not swept yet: existing feeds get the changes, new ones do not.
        for revision in 1_003..=2_001 {
            assert_eq!(next_batch(&mut everything).await, revision);
        }
        let resync = WatchEvent::resync(Revision(2), Revision(1_501));
        assert_eq!(next(&mut feed(all())).await, resync);
        behind.apply(&[put("b", "1")]);
        assert_eq!(next_batch(&mut waiting).await, 2_002);
    });
}

/// On several threads, watchers register at different moments, and must get every later change.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn no_wake_up_is_lost() {
    const WATCHERS: u64 = 5;
    let rounds = axon_testkit::size(150, 500);
    let mut replica = TestReplica::open(MemState::new()).unwrap();
    let (reader, hub) = (replica.reader(), Hub::new(replica.reader()));
    let running = tokio::spawn(hub.clone().run());
    // The writer waits for the watchers, so that all of them wait again and again.
    let wanted = Arc::new(Semaphore::new(0));
    let wants = wanted.clone();
    let writing = tokio::spawn(async move {
        for revision in 1_u64.. {
            wants.acquire().await.unwrap().forget();
            replica.apply(&[put(&format!("key-{}", revision % WATCHERS), "x")]);
        }
    });
    let watchers = (0..WATCHERS).map(|watcher| {
        let (reader, hub, wanted) = (reader.clone(), hub.clone(), wanted.clone());
        tokio::spawn(async move {
            for _ in 0..rounds {
                let now = reader.view().revision();
                let range = KeyRange::key(format!("key-{watcher}"));
                // Not even progress wakes it.
                let progress_interval = Duration::from_hours(1);
                let interest =
                    Interest { range, with_previous: false, progress_interval, budget: None };
                let mut feed = Feed::from(&hub, interest, now.next()).unwrap();
                wanted.add_permits(2 * WATCHERS as usize);
                let first = now.0 + 1 + (watcher + WATCHERS - now.0 % WATCHERS) % WATCHERS;
                for expected in [first, first + WATCHERS] {
                    let next = tokio::time::timeout(Duration::from_secs(20), feed.next()).await;
                    match next.expect("it is woken").unwrap().unwrap() {
                        WatchEvent::Batch { revision, .. } => assert_eq!(revision.0, expected),
                        other => panic!("{other:?}"),
                    }
                }
            }
        })
    });
    for watcher in watchers.collect::<Vec<_>>() {
        watcher.await.unwrap();
    }
    writing.abort();
    running.abort();
}

#[test]
fn a_slow_reader_reads_older_changes_from_the_state() {
    simulate(async {
        let mut fixture = HubFixture::new();
        let mut feed = fixture.feed_now(all());
        let mut prompt = fixture.feed_now(all());
        let large = |number: u64| format!("{number}").repeat(1 << 19);
        for number in 10..40 {
            fixture.replica.apply(&[put("a", &large(number))]);
            assert_eq!(next_batch(&mut prompt).await, number - 8);
        }
        fixture.replica.checkpoint().await;
        for number in 10..40 {
            let WatchEvent::Batch { revision, changes, .. } = next(&mut feed).await else {
                panic!("a batch");
            };
            assert_eq!(revision.0, number - 8);
            let WatchChange::Put { key_value, .. } = &changes[0] else { panic!("a put") };
            assert!(key_value.value == large(number).as_bytes());
        }
        assert_eq!(soon(&mut feed).await, None);
    });
}
