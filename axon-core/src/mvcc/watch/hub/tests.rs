//! Interleavings of feeds with the two halves of the hub's work: look up and publish.
#![allow(clippy::unwrap_used, reason = "tests")]
use super::{ChunkStart, Hub, Matched, NextAction};
use crate::config::Config;
use crate::machine::clock::Stamp;
use crate::machine::commands::packed;
use crate::machine::commands::{LoggedCommand, Put};
use crate::mvcc::watch::index::WatcherId;
use crate::mvcc::watch::read::{self, RevisionChunk};
use crate::mvcc::watch::recent::RecentRevisions;
use crate::mvcc::{Position, State, StateEntry, View};
use crate::runtime::simulation;
use crate::storage::memory::MemState;
use crate::types::{KeyRange, LogIndex, Revision};
use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Wake, Waker};
use tokio::sync::watch;

/// A state, and a hub that the test drives by hand.
struct TestHub {
    state: State,
    index: u64,
    hub: Arc<Hub>,
    _durable: watch::Sender<LogIndex>,
}

impl TestHub {
    fn new() -> Self {
        let (durable, receiver) = watch::channel(LogIndex(u64::MAX));
        let store = Arc::new(MemState::new());
        let state = State::open(store, receiver, Config::default()).unwrap();
        let hub = Hub::new(state.reader());
        Self { state, index: 0, hub, _durable: durable }
    }

    fn put(&mut self, key: &'static str) {
        self.index += 1;
        let put = Put { key: Bytes::from_static(key.as_bytes()), value: Bytes::new() };
        let command = Some(packed::single(&LoggedCommand::repeatable(put)));
        let index = LogIndex(self.index);
        let entry = StateEntry { index, stamp: Stamp::default(), command };
        let log_id = Bytes::from_static(b"an id");
        self.state.apply(&[entry], Position { index, log_id, membership: Bytes::new() }).unwrap();
    }

    /// The first half of the hub's work: finds the feeds that watch the next revisions.
    fn look_up(&self) -> Underway {
        let view = self.state.reader().view();
        let ChunkStart { epoch, from } = self.hub.begin(&view).unwrap();
        let chunk = RevisionChunk::read(&view, from).unwrap();
        let matched = self.hub.look_up(chunk, epoch).unwrap();
        Underway { view, from, matched }
    }

    /// The second half: makes the changes available to them.
    fn publish(&self, underway: Underway) {
        let Underway { view, from, matched } = underway;
        let mut recent = RecentRevisions::starting_at(from);
        for (revision, changes) in &matched.watched {
            recent
                .push(read::decode(&view, *revision, changes, false, usize::MAX).unwrap().unwrap());
        }
        self.hub.publish(recent, from, &matched);
    }
}

struct Underway {
    view: View,
    from: Revision,
    matched: Matched,
}

/// A watcher of one key, as the hub knows it.
struct TestWatcher {
    id: WatcherId,
    range: Arc<KeyRange>,
    wakes: Arc<Wakes>,
}

#[derive(Default)]
struct Wakes(AtomicUsize);

impl Wake for Wakes {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

impl TestWatcher {
    fn register(hub: &Hub, key: &'static str, next: u64) -> Self {
        let range = Arc::new(KeyRange::key(key));
        let id = hub.register(&range, Revision(next), false).unwrap();
        Self { id, range, wakes: Arc::default() }
    }

    fn next(&self, hub: &Hub) -> NextAction {
        hub.next_action(self.id, &self.range, &Waker::from(self.wakes.clone()))
    }

    fn waits(&self, hub: &Hub) -> bool {
        matches!(self.next(hub), NextAction::Wait(_))
    }

    /// The revision of its next event, which must come from memory.
    fn delivered(&self, hub: &Hub) -> u64 {
        match self.next(hub) {
            NextAction::Deliver(decoded) => decoded.revision.0,
            _ => panic!("no event"),
        }
    }

    fn wakes(&self) -> usize {
        self.wakes.0.load(Ordering::Relaxed)
    }
}

fn simulate(test: impl AsyncFnOnce()) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    runtime.block_on(async {
        simulation::begin(1);
        test().await;
        simulation::end();
    });
}

#[test]
fn a_feed_that_registers_while_a_chunk_is_matched_reads_it_by_itself() {
    simulate(async || {
        let mut fixture = TestHub::new();
        let hub = fixture.hub.clone();
        let first = TestWatcher::register(&hub, "a", 2);
        assert!(first.waits(&hub));

        fixture.put("a");
        fixture.put("b");
        let underway = fixture.look_up();
        let late = TestWatcher::register(&hub, "b", 2);
        let later = TestWatcher::register(&hub, "b", 4);
        assert!(late.waits(&hub) && later.waits(&hub) && first.waits(&hub), "not yet");

        fixture.publish(underway);
        assert_eq!((first.wakes(), late.wakes()), (1, 1));
        assert_eq!(first.delivered(&hub), 2);
        let NextAction::Read { from, upto } = late.next(&hub) else {
            panic!("it was not looked up for this feed")
        };
        assert_eq!((from, upto), (Revision(2), Revision(3)));

        // Later chunks are looked up for it, too.
        hub.advance(late.id, upto);
        assert!(late.waits(&hub) && later.waits(&hub) && first.waits(&hub));
        let wakes = later.wakes();
        fixture.put("b");
        assert!(hub.follow().unwrap());
        assert_eq!((first.wakes(), late.wakes(), later.wakes()), (1, 2, wakes + 1));
        assert_eq!((late.delivered(&hub), later.delivered(&hub)), (4, 4));
    });
}

#[test]
fn a_chunk_matched_for_former_feeds_is_not_published_to_new_ones() {
    simulate(async || {
        let mut fixture = TestHub::new();
        let hub = fixture.hub.clone();
        let gone = TestWatcher::register(&hub, "a", 2);
        fixture.put("a");
        fixture.put("b");
        let underway = fixture.look_up();

        hub.unregister(gone.id, &gone.range, false);
        fixture.put("b");
        let new = TestWatcher::register(&hub, "b", 3);

        fixture.publish(underway);
        let NextAction::Read { from, upto } = new.next(&hub) else {
            panic!("it must read by itself")
        };
        assert_eq!((from, upto), (Revision(3), Revision(4)));
        hub.advance(new.id, upto);
        assert!(new.waits(&hub));

        fixture.put("a");
        fixture.put("b");
        assert!(hub.follow().unwrap());
        assert_eq!(new.delivered(&hub), 6);
        assert!(new.waits(&hub));
        assert!(!hub.follow().unwrap(), "nothing is new");
    });
}
