//! A feed: the stream of events of one watcher.
//!
//! Feeds may share a memory budget ([`WatchBudget`]). A feed reserves memory before it reads, and
//! keeps that reservation until the events are delivered.

use super::hub::{Hub, NextAction, read_error};
use super::index::WatcherId;
use super::read::{self, PageRequest, ScanResult};
use super::recent::DecodedRevision;
use crate::error::{Error, StorageError};
use crate::mvcc::{HeldView, View};
use crate::runtime;
use crate::types::{KeyRange, KeyValue, Revision};
use crate::watch::{
    Interest, ProgressRequester, Reservation, WatchBudget, WatchChange, WatchEvent,
};
use futures_util::Stream;
use futures_util::stream::{self, BoxStream};
use std::collections::VecDeque;
use std::future::{poll_fn, ready};
use std::ops::Bound;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::task::coop;
use tokio::time::{Instant, Sleep};

/// Key-values in one event of the initial state.
const INITIAL_ITEMS_MAX: usize = 1000;
/// Bytes in one event of the initial state; the first key-value may exceed it.
const INITIAL_BYTES_MAX: usize = 1 << 20;
/// `progress_interval` is clamped to these: timers cannot represent every duration.
const INTERVAL_MIN: Duration = Duration::from_millis(1);
const INTERVAL_MAX: Duration = Duration::from_hours(24 * 365);

/// An event that is in memory already needs no budget up to this size.
const SMALL_BYTES: usize = 64 << 10;
/// What is reserved for a read whose size is not known yet.
const READ_BYTES: usize = 4 << 20;

/// The events of a watch; see [`Watcher`](crate::store::Watcher). Must be polled inside a runtime.
pub struct Feed {
    events: BoxStream<'static, Result<WatchEvent, Error>>,
    progress: ProgressRequester,
}

impl Feed {
    /// Returns a feed that starts with the changes of `next`. Must be called inside a runtime.
    ///
    /// # Errors
    /// [`Error::Overloaded`] when there are too many watchers; the reason, when the hub is closed.
    #[doc(hidden)]
    pub fn from(hub: &Arc<Hub>, interest: Interest, next: Revision) -> Result<Self, Error> {
        Self::start(hub, interest, next, None)
    }

    /// Returns a feed that starts with the key-values in `view`, and continues with the changes
    /// after it.
    ///
    /// # Errors
    /// As [`from`](Self::from).
    #[cfg(any(test, feature = "testing"))]
    #[doc(hidden)]
    pub fn with_initial_state(
        hub: &Arc<Hub>,
        interest: Interest,
        view: impl Into<HeldView>,
    ) -> Result<Self, Error> {
        let view = view.into();
        let at = view.get().revision();
        let rest = interest.range.clone();
        let expired_upto = crate::mvcc::NONE_EXPIRED;
        Self::with_state(hub, interest, InitialState { view, at, expired_upto, rest })
    }

    /// Returns a feed that starts with `state`, and continues with the changes after it.
    pub(crate) fn with_state(
        hub: &Arc<Hub>,
        interest: Interest,
        state: InitialState,
    ) -> Result<Self, Error> {
        Self::start(hub, interest, state.at.next(), Some(state))
    }

    fn start(
        hub: &Arc<Hub>,
        interest: Interest,
        next: Revision,
        initial: Option<InitialState>,
    ) -> Result<Self, Error> {
        let Interest { range, with_previous, progress_interval, budget } = interest;
        let range = Arc::new(range);
        let progress = ProgressRequester::default();
        let interval = progress_interval.clamp(INTERVAL_MIN, INTERVAL_MAX);

        let state = FeedState {
            id: hub.register(&range, next, with_previous)?,
            hub: hub.clone(),
            initial,
            range,
            with_previous,
            walked_max: read::WALKED_MAX,
            ready: VecDeque::new(),
            budget,
            reservation: None,
            timer: Box::pin(tokio::time::sleep(interval)),
            interval,
            delivered_at: runtime::now(),
            progress: progress.clone(),
        };

        // The stream ends only after an error.
        let events = stream::try_unfold(state, |mut state| async move {
            let event = state.next().await?;
            Ok::<_, Error>(Some((event, state)))
        });
        Ok(Self { events: Box::pin(events), progress })
    }

    /// Returns a handle that asks for [`WatchEvent::Progress`] before the interval is over.
    #[must_use]
    pub fn progress_requester(&self) -> ProgressRequester {
        self.progress.clone()
    }
}

impl Stream for Feed {
    type Item = Result<WatchEvent, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.events.as_mut().poll_next(context)
    }
}

/// The key-values that a feed delivers before any change.
#[derive(Clone)]
pub(crate) struct InitialState {
    pub view: HeldView,
    pub at: Revision,
    /// Keys that are due at this time are skipped.
    pub expired_upto: u64,
    /// The part of the range that was not delivered yet.
    pub rest: KeyRange,
}

/// The position of a feed, and what it delivers next.
struct FeedState {
    hub: Arc<Hub>,
    id: WatcherId,
    range: Arc<KeyRange>,
    with_previous: bool,
    initial: Option<InitialState>,
    /// See [`PageRequest::walked_max`].
    walked_max: u64,
    /// Events of the last read that were not delivered yet.
    ready: VecDeque<WatchEvent>,
    budget: Option<Arc<dyn WatchBudget>>,
    /// The part of the budget that covers `ready`, and the event that was delivered last.
    reservation: Option<Reservation>,
    /// Wakes the feed when a `Progress` may be due.
    timer: Pin<Box<Sleep>>,
    interval: Duration,
    /// When the last event was delivered.
    delivered_at: Instant,
    progress: ProgressRequester,
}

impl FeedState {
    /// Waits for the next event.
    async fn next(&mut self) -> Result<WatchEvent, Error> {
        // The reader is done with the previous event.
        self.release_budget();

        // A feed that always has an event must yield to other tasks now and then. It does so before
        // it copies the event, or the thousands of feeds of one task would all hold a copy at once.
        coop::consume_budget().await;

        // Reads are boxed to keep this future small, because most feeds only wait.
        let event = loop {
            if let Some(event) = self.ready.pop_front() {
                break event;
            }
            if let Some(initial) = self.initial.take() {
                break Box::pin(self.read_initial(initial)).await?;
            }

            match self.next_action().await {
                NextAction::Deliver(decoded) => {
                    self.reserve_for(&decoded).await;
                    if let Some(event) = decoded.event(&self.range, self.with_previous) {
                        break event;
                    }
                }
                NextAction::Closed(cause) => return Err(cause),
                NextAction::Read { from, upto } => Box::pin(self.read_changes(from, upto)).await?,
                // The reader has requested progress. `take` clears that request.
                NextAction::Wait(through) if self.progress.take() => {
                    break WatchEvent::progress(through);
                }
                NextAction::Skipped(through) | NextAction::Wait(through) => {
                    if self.is_overdue() {
                        break WatchEvent::progress(through);
                    }

                    // There may be more to read: let other tasks run first.
                    runtime::yield_now().await;
                }
            }
        };

        self.record_delivery(&event);
        Ok(event)
    }

    /// Returns the reservation to the budget, unless events that it covers are still buffered.
    fn release_budget(&mut self) {
        if self.ready.is_empty() {
            self.reservation = None;
        }
    }

    fn record_delivery(&mut self, event: &WatchEvent) {
        self.delivered_at = runtime::now();

        match event {
            WatchEvent::Batch { changes, .. } => {
                self.hub.events.fetch_add(changes.len() as u64, Ordering::Relaxed);
            }
            WatchEvent::Resync { .. } => {
                self.hub.resyncs.fetch_add(1, Ordering::Relaxed);
            }
            WatchEvent::Progress { .. } => {}
        }
    }

    /// Waits until there is something to do: the hub has changes, or progress is due or requested.
    async fn next_action(&mut self) -> NextAction {
        poll_fn(|context| {
            let waker = context.waker();
            let action = self.hub.next_action(self.id, &self.range, waker);

            // An idle feed stays pending until the hub, a request or the timer wakes it.
            let has_nothing = matches!(action, NextAction::Wait(_));
            if has_nothing && !self.progress.poll(context) {
                ready!(self.poll_overdue(context));
            }
            Poll::Ready(action)
        })
        .await
    }

    /// Ready when no event was delivered for the interval.
    fn poll_overdue(&mut self, context: &mut Context<'_>) -> Poll<()> {
        loop {
            // The timer is reset only when it has elapsed, not at every event. So it may fire
            // early.
            if self.timer.is_elapsed() {
                let due = self.delivered_at + self.interval;
                self.timer.as_mut().reset(due);
            }

            ready!(self.timer.as_mut().poll(context));
            if self.is_overdue() {
                return Poll::Ready(());
            }
        }
    }

    /// Reports whether no event was delivered for the interval.
    fn is_overdue(&self) -> bool {
        runtime::now() >= self.delivered_at + self.interval
    }

    /// Waits until the budget has room for this feed's event of `decoded`, if that is large. The
    /// event is made afterwards, because thousands of feeds may wait for the same revision.
    async fn reserve_for(&mut self, decoded: &DecodedRevision) {
        if self.budget.is_none() || decoded.bytes <= SMALL_BYTES {
            return;
        }

        let bytes = decoded.event_size(&self.range, self.with_previous);
        if bytes > SMALL_BYTES {
            Box::pin(self.within_budget(bytes, || ready(()), move |()| bytes)).await;
        }
    }

    /// Runs `read`, which blocks on the disk, within the budget.
    async fn read_state<T: Send + 'static>(
        &mut self,
        read: impl FnOnce() -> Result<T, StorageError> + Clone + Send + 'static,
        size: fn(&T) -> usize,
    ) -> Result<T, Error> {
        // `within_budget` may repeat the read, so each attempt gets its own copy.
        let reads = self.hub.reads.clone();
        let read = move || {
            let reads = reads.clone();
            let read = read.clone();
            async move { reads.run(read).await.map_err(|error| read_error(&error)) }
        };

        self.within_budget(READ_BYTES, read, move |found| found.as_ref().map_or(0, size)).await
    }

    /// Reserves `bytes` of the budget, runs `read`, and shrinks the reservation to the `size` of
    /// the result.
    ///
    /// A result that is larger than the reservation is dropped, and read again once the budget has
    /// that much.
    async fn within_budget<T: Send + 'static, F: Future<Output = T> + Send>(
        &mut self,
        mut bytes: usize,
        mut read: impl FnMut() -> F + Send + 'static,
        size: impl Fn(&T) -> usize + Send + 'static,
    ) -> T {
        let Some(budget) = self.budget.clone() else { return read().await };

        // This runs in a task of its own. A feed that is not polled must neither block the budget's
        // queue, nor keep a reservation for more than it has read.
        let reading = runtime::in_task(async move {
            loop {
                let mut reservation = budget.reserve(bytes).await;
                let found = read().await;

                let needed = size(&found);
                if needed <= bytes {
                    // Calling a reservation shrinks it.
                    reservation(needed);
                    break (found, reservation);
                }
                bytes = needed;
            }
        });

        let (found, reservation) = reading.await;
        self.reservation = Some(reservation);
        found
    }

    /// Reads the first changes from `from` up to `upto` from the state, into `ready`.
    async fn read_changes(&mut self, from: Revision, upto: Revision) -> Result<(), Error> {
        let reader = self.hub.reader()?;
        let range = self.range.clone();
        let Self { with_previous, walked_max, .. } = *self;
        let request = PageRequest { from, upto, with_previous, walked_max };

        let reading = move || read_or_resync(&reader.view(), &range, request);
        let size = |found: &ScanResult| found.events.iter().map(WatchEvent::size).sum();
        let ScanResult { events, through } = self.read_state(reading, size).await?;

        self.walked_max = request.next_walked_max(through);
        self.ready = events;
        self.release_budget();
        self.hub.advance(self.id, through);

        if self.ready.is_empty() && self.is_overdue() {
            self.ready.push_back(WatchEvent::progress(through));
        }
        Ok(())
    }

    /// Reads the next part of the initial state.
    async fn read_initial(&mut self, mut initial: InitialState) -> Result<WatchEvent, Error> {
        // Fails if the hub is closed.
        self.hub.reader()?;

        // The view is taken only when the budget has room: that may be much later.
        let revision = initial.at;
        let state = initial.clone();
        let reading = move || read_page(&state);
        let size =
            |page: &Result<Vec<KeyValue>, Error>| page.iter().flatten().map(KeyValue::size).sum();
        let page = self.read_state(reading, size).await??;

        // An empty page ends the initial state.
        let Some(last) = page.last() else { return Ok(WatchEvent::progress(revision)) };
        initial.rest.start = Bound::Excluded(last.key.clone());
        self.initial = Some(initial);

        let put = |key_value| WatchChange::Put { key_value, previous: None };
        let changes = page.into_iter().map(put).collect();
        Ok(WatchEvent::Batch { revision, changes, user: None, time: None })
    }
}

/// Reads the first changes of `range`. Returns a `Resync` instead if a compaction may have removed
/// one of them.
fn read_or_resync(
    view: &View,
    range: &KeyRange,
    request: PageRequest,
) -> Result<ScanResult, StorageError> {
    let from = request.from;
    if let Some(first) = view.resume_watch(range, from)? {
        return read::page(view, range, PageRequest { from: first, ..request });
    }

    let to = view.compacted_revision();
    Ok(ScanResult { events: VecDeque::from([WatchEvent::Resync { from, to }]), through: to })
}

/// Reads the next key-values of the initial state, for one event.
///
/// The outer error is a fault of the state. The inner one ends only this feed: its view was
/// refreshed, and `at` is compacted in the new one.
fn read_page(state: &InitialState) -> Result<Result<Vec<KeyValue>, Error>, StorageError> {
    let InitialState { view, at, expired_upto, rest } = state;
    let view = match view.readable_at(*at) {
        Ok(view) => view,
        Err(compacted) => return Ok(Err(compacted)),
    };

    let page = view.page_at(rest, *at, *expired_upto, INITIAL_ITEMS_MAX, INITIAL_BYTES_MAX)?;
    Ok(Ok(page))
}

impl Drop for FeedState {
    fn drop(&mut self) {
        self.hub.unregister(self.id, &self.range, self.with_previous);
    }
}
