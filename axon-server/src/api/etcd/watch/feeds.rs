//! The events of all watches of a stream, and the progress of the stream as a whole.
//!
//! After a response of progress, a client resumes all its watches from that revision. So each watch
//! must have sent everything up to there, and none anything later. To get there under writes, a
//! watch that is ahead is held back until the others have caught up.

use axon_core::{Error, Revision, WatchEvent};
use futures_util::StreamExt;
use futures_util::stream::{BoxStream, FuturesUnordered, StreamFuture};
use std::collections::{BTreeSet, VecDeque};
use std::future::pending;

/// The events of one watch, each with its id.
pub(super) type Feed = BoxStream<'static, (i64, Result<WatchEvent, Error>)>;

#[derive(Default)]
pub(super) struct Feeds {
    /// The feeds whose next event is awaited.
    polled: FuturesUnordered<StreamFuture<Feed>>,
    /// Events beyond the revision of the barrier.
    held: Vec<ReceivedEvent>,
    /// Events that an earlier barrier has held.
    released: VecDeque<ReceivedEvent>,
    barrier: Option<Barrier>,
}

/// An event, and the feed of the events after it. The feed is not polled while the event waits.
struct ReceivedEvent {
    watch_id: i64,
    event: Result<WatchEvent, Error>,
    rest: Feed,
}

/// A revision that no watch passes until all have reached it.
struct Barrier {
    revision: Revision,
    /// The watches that have not reached it.
    behind: BTreeSet<i64>,
}

/// What has happened to the watches.
pub(super) enum FeedUpdate {
    Event(i64, Result<WatchEvent, Error>),
    /// All events up to the revision of the barrier were returned, and no later one.
    Progress(Revision),
}

impl Feeds {
    pub(super) fn add(&mut self, feed: Feed) {
        self.polled.push(feed.into_future());
    }

    /// Forgets a watch whose feed was aborted.
    pub(super) fn remove(&mut self, watch_id: i64) {
        self.held.retain(|received| received.watch_id != watch_id);
        self.released.retain(|received| received.watch_id != watch_id);
        if let Some(barrier) = &mut self.barrier {
            barrier.behind.remove(&watch_id);
        }
    }

    /// Replaces the barrier. No event that was returned so far may be after `revision`.
    pub(super) fn set_barrier(&mut self, revision: Revision, behind: BTreeSet<i64>) {
        self.released.extend(self.held.drain(..));
        self.barrier = Some(Barrier { revision, behind });
    }

    pub(super) fn has_barrier(&self) -> bool {
        self.barrier.is_some()
    }

    /// Reports whether the barrier waits for a watch.
    pub(super) fn is_behind(&self, watch_id: i64) -> bool {
        self.barrier.as_ref().is_some_and(|barrier| barrier.behind.contains(&watch_id))
    }

    /// Waits for the next update. Cancel safe.
    pub(super) async fn next(&mut self) -> FeedUpdate {
        loop {
            if let Some(reached) = self.barrier.take_if(|barrier| barrier.behind.is_empty()) {
                self.released.extend(self.held.drain(..));
                return FeedUpdate::Progress(reached.revision);
            }

            // An event at the barrier's revision shows that its watch has reached it. So does a
            // later one, but that must wait until the progress is reported.
            let received = self.receive().await;
            if let Some(barrier) = &mut self.barrier
                && let Ok(
                    WatchEvent::Batch { revision, .. } | WatchEvent::Progress { revision, .. },
                ) = received.event
                && revision >= barrier.revision
            {
                barrier.behind.remove(&received.watch_id);
                if revision > barrier.revision {
                    self.held.push(received);
                    continue;
                }
            }

            self.add(received.rest);
            return FeedUpdate::Event(received.watch_id, received.event);
        }
    }

    /// Waits for the next event of any watch. Cancel safe.
    async fn receive(&mut self) -> ReceivedEvent {
        if let Some(received) = self.released.pop_front() {
            return received;
        }

        // A feed that has ended is dropped.
        while let Some((next, rest)) = self.polled.next().await {
            if let Some((watch_id, event)) = next {
                return ReceivedEvent { watch_id, event, rest };
            }
        }

        // Without a feed there is nothing to wait for. The caller cancels this to add one.
        pending().await
    }
}
