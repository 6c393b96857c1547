//! A state with a running hub and feeds.

use crate::state::support::{TestReplica, logged};
use axon_core::internals::machine::commands::{Compact, LoggedCommand};
use axon_core::internals::mvcc::watch::{Feed, Hub, Interest, WatchEvent};
use axon_core::internals::runtime;
use axon_core::internals::storage::memory::MemState;
use axon_core::{Error, KeyRange, Revision};
use futures_util::StreamExt;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;

/// Longer than any read takes, shorter than [`PROGRESS_INTERVAL`].
pub const SOON: Duration = Duration::from_millis(100);
pub const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

pub struct HubFixture {
    pub replica: TestReplica,
    pub hub: Arc<Hub>,
    pub running: JoinHandle<()>,
}

impl HubFixture {
    pub fn new() -> Self {
        let replica = TestReplica::open(MemState::new()).unwrap();
        let hub = Hub::new(replica.reader());
        let running = runtime::spawn(hub.clone().run());
        Self { replica, hub, running }
    }

    pub fn feed(&self, range: KeyRange, next: u64) -> Feed {
        Feed::from(&self.hub, interest(range), Revision(next)).unwrap()
    }

    /// Returns a feed of the changes from now on.
    pub fn feed_now(&self, range: KeyRange) -> Feed {
        self.feed(range, self.revision() + 1)
    }

    pub fn revision(&self) -> u64 {
        self.replica.reader().view().revision().0
    }
}

pub fn interest(range: KeyRange) -> Interest {
    Interest { range, with_previous: false, progress_interval: PROGRESS_INTERVAL, budget: None }
}

pub fn compact(upto: u64) -> LoggedCommand {
    logged(Compact { upto: Revision(upto), is_requested: true })
}

/// Returns the next event, if there is one soon.
pub async fn soon(feed: &mut Feed) -> Option<WatchEvent> {
    let next = tokio::time::timeout(SOON, feed.next()).await;
    next.ok().map(|event| event.expect("it has not ended").expect("it does not fail"))
}

/// Returns the next event; fails without one.
pub async fn next(feed: &mut Feed) -> WatchEvent {
    soon(feed).await.expect("an event")
}

/// Returns the revision of the next event, which must be a batch.
pub async fn next_batch(feed: &mut Feed) -> u64 {
    match next(feed).await {
        WatchEvent::Batch { revision, .. } => revision.0,
        other => panic!("{other:?}"),
    }
}

/// Returns the error that a feed ends with; nothing follows it.
pub async fn end(feed: &mut Feed) -> Error {
    let ended = tokio::time::timeout(SOON, feed.next()).await.expect("it ends");
    let error = ended.expect("an error comes first").expect_err("the end");
    assert!(feed.next().await.is_none(), "once");
    error
}
