//! Watches: delivers the changes of each revision to those who watch the keys.
//!
//! A watcher is a position in the history, not a queue. A [`Feed`] reads the changes from the store
//! ([`View`](super::View)) when its reader polls it. So a slow reader costs nothing. It falls
//! behind until the history is compacted beyond its position, and then gets
//! [`WatchEvent::Resync`]. So does a watcher for which one revision has more than 64 MiB of events.
//!
//! Each replica has one [`Hub`] that wakes the feeds. It reads the changes of each new revision
//! once, matches their keys against an index of the watched ranges ([`index`]),
//! and marks the revision as unread in the [`slot`] of each feed concerned. It keeps the decoded
//! changes for a moment ([`recent`]), for the feeds that are polled promptly. The others read them
//! from the state ([`read`]).
//!
//! Apply never waits for this module, and without a watcher nothing here runs.
//!
//! * **Position**: every revision up to the hub's position was matched with every feed, except for
//!   those that are older than the feed's registration. The feed reads these by itself.
//! * **No lost wake-up**: a feed checks its slot and leaves its waker under the same lock under
//!   which the hub marks slots and takes wakers. The hub reads the state after it has subscribed to
//!   the next batch.
//! * **Order**: a feed's `next` only grows. Events come in the order of revisions, with all changes
//!   of a revision together.
//! * **Progress**: `Progress(r)` is sent only when the feed has read everything up to `r`.
//! * **Compaction**: a feed skips swept revisions only if they did not change its range
//!   ([`View::resume_watch`](super::View::resume_watch)). Compacted revisions are read until they
//!   are swept. So a watcher gets current changes even if the store keeps no history, and compacts
//!   them within the same batch.
//! * **Staleness**: on a replica that has lost its leader for seconds, a feed ends once it has
//!   delivered its changes ([`Hub::set_stale`]).
//!
//! Everything is bounded: what a feed buffers (the result of one read), the recent changes (in
//! bytes), concurrent reads of the disk, and the number of feeds.

mod feed;
mod hub;
mod index;
mod read;
mod recent;
mod slot;

#[cfg(feature = "testing")]
pub use crate::watch::Interest;
pub use crate::watch::{WatchChange, WatchEvent};
pub use feed::Feed;
pub(crate) use feed::InitialState;
pub use hub::Hub;
#[cfg(feature = "testing")]
pub use hub::WATCHERS_MAX;
