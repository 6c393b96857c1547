//! The memory of an idle watcher. This test needs its own process, because it measures all memory.

#![allow(clippy::unwrap_used, reason = "tests")]

use axon_core::internals::mvcc::State;
use axon_core::internals::mvcc::watch::{Feed, Hub, Interest, WATCHERS_MAX};
use axon_core::internals::storage::memory::MemState;
use axon_core::{Config, Error, KeyRange, LogIndex, Revision};
use futures_util::{FutureExt, StreamExt};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

const BYTES_A_WATCHER_MAX: usize = 2048;

fn resident_bytes() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("VmRSS:")).unwrap();
    let kib: usize = line.split_whitespace().nth(1).unwrap().parse().unwrap();
    kib << 10
}

#[tokio::test]
async fn an_idle_watcher_uses_at_most_2_kib_and_their_number_is_limited() {
    let (_durable, durable) = watch::channel(LogIndex(u64::MAX));
    let store = Arc::new(MemState::new());
    let state = State::open(store, durable, Config::default()).unwrap();
    let hub = Hub::new(state.reader());
    let start = |number: usize| {
        let interest = Interest {
            budget: None,
            range: KeyRange::key(format!("key-{number:020}")),
            with_previous: false,
            progress_interval: Duration::from_hours(1),
        };
        Feed::from(&hub, interest, Revision(2))
    };
    let before = resident_bytes();
    let mut feeds = Vec::new();
    for number in 0..WATCHERS_MAX {
        let mut feed = start(number).unwrap();
        assert_eq!(feed.next().now_or_never(), None);
        feeds.push(feed);
    }
    let each = (resident_bytes() - before) / feeds.len();
    assert!(each <= BYTES_A_WATCHER_MAX, "{each} bytes a watcher");
    assert!(matches!(start(0).err(), Some(Error::Overloaded { .. })));
    feeds.pop();
    assert!(start(0).is_ok(), "a new watcher is accepted after another has ended");
    drop(feeds);
    assert_eq!(hub.metrics().watchers, 0);
}
