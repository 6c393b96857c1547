//! The `Watch` service: a stream with any number of watches.
//!
//! The stream pulls from core's watchers, which have no queue. So a client that does not read costs
//! one batch of events. A watch never skips a change: if the history is compacted before the client
//! has read the change, the watch is cancelled.
//!
//! A client can request the progress of the whole stream. That sets a barrier: a revision that no
//! watch passes until all have reached it (see [`feeds`]).

mod feeds;

use super::convert::{self, header, revision};
use super::format::Format;
use super::messages::{
    Event, EventType, KeyValue, WatchCancelRequest, WatchCreateRequest, WatchRequest, WatchResponse,
};
use super::requests::Requests;
use super::status::GrpcStatus;
use crate::net::Permit;
use crate::service::Call;
use crate::wire::problem::Problem;
use axon_core::serve::{ProgressRequester, ReadKeys};
use axon_core::{Error, KeyRange, Revision, WatchChange, WatchEvent, Watcher};
use axum::body::Body;
use axum::http::Response;
use bytes::Bytes;
use feeds::{FeedUpdate, Feeds};
use futures_util::stream::{self, AbortHandle};
use futures_util::{FutureExt, Stream, StreamExt};
use prost::Message;
use std::collections::{BTreeMap, VecDeque};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// How often a watch with `progress_notify` reports its progress while nothing changes.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// The interval for other watches. Their clients are not told of progress, so it is long.
const UNREPORTED_PROGRESS_INTERVAL: Duration = Duration::from_hours(24);
/// How long a request for progress holds back the events of one watch while another catches up.
const HOLD_MAX: Duration = Duration::from_millis(100);
/// The largest response to a watch that accepts fragments.
const FRAGMENT_BYTES_MAX: usize = 1 << 20;
/// Up to so many bytes of revisions that are ready together share a response.
const MERGED_BYTES_MAX: usize = 64 << 10;
/// The memory of a watch, besides its range.
const WATCH_BYTES: usize = 8 << 10;
/// How long a replica that cannot serve a watch waits before it says so. Older clients try again
/// without a pause.
const UNAVAILABLE_PAUSE: Duration = Duration::from_millis(500);
/// The id in responses that belong to no watch.
const NO_WATCH: i64 = -1;

/// Answers a call that does not reach [`watch`].
pub(super) fn refuse(call: &Call, problem: Problem) -> Response<Body> {
    let status = GrpcStatus::from(problem);
    let format = Format::of(call);

    // Some clients sign in again only if the response to their watch says why, and give up after
    // any other error than `Unavailable`.
    if status == GrpcStatus::BAD_TOKEN {
        return format.fail_after(&rejection(status.to_string()), &GrpcStatus::ACCESS_CHANGED);
    }
    format.fail(&status)
}

/// Serves a stream of watches.
pub(crate) fn watch(
    call: Arc<Call>,
    requests: Requests,
) -> impl Stream<Item = Result<WatchResponse, GrpcStatus>> + Send + 'static {
    let state = WatchStream {
        call,
        requests: Some(requests),
        feeds: Feeds::default(),
        watches: BTreeMap::new(),
        next_id: 0,
        responses: VecDeque::new(),
        error: None,
        hold_until: Instant::now(),
        bytes_since_yield: 0,
    };
    stream::try_unfold(state, async |mut state| {
        let response = state.next().await?;
        Ok::<_, GrpcStatus>(Some((response, state)))
    })
}

/// A stream of watches.
struct WatchStream {
    call: Arc<Call>,
    /// `None` when the client has sent its last request.
    requests: Option<Requests>,
    feeds: Feeds,
    watches: BTreeMap<i64, ActiveWatch>,
    /// The next id for a watch whose client chooses none.
    next_id: i64,
    /// Responses that were not sent yet.
    responses: VecDeque<WatchResponse>,
    /// The error that ends the stream after `responses`.
    error: Option<GrpcStatus>,
    /// When the barrier of an unanswered request for progress moves on to a later revision.
    hold_until: Instant,
    /// The size of the changes that were delivered since other tasks last got a turn.
    bytes_since_yield: usize,
}

/// One watch of a stream. Its events are in [`WatchStream::feeds`].
struct ActiveWatch {
    /// Earlier changes are not sent.
    start: Revision,
    progress_notify: bool,
    /// The types of events that are not sent.
    skipped: Vec<i32>,
    /// Whether a large revision may be split into several responses.
    fragment: bool,
    progress: ProgressRequester,
    /// When the stream last asked for its progress.
    asked_at: Option<Instant>,
    /// Ends the feed.
    abort_handle: AbortHandle,
    _memory: Permit,
}

impl ActiveWatch {
    fn ask_for_progress(&mut self) {
        self.asked_at = Some(Instant::now());
        self.progress.request();
    }

    /// Reports whether an event of progress at `at` is sent to the client, for `progress_notify`.
    fn is_notification(&self, at: Revision) -> bool {
        // Core sends such an event when the stream asks for it, and after a whole interval without
        // events. Only the second kind is a notification, and it cannot come soon after a request.
        let is_answer = self.asked_at.is_some_and(|asked| asked.elapsed() < PROGRESS_INTERVAL / 2);
        self.progress_notify && !is_answer && at.next() >= self.start
    }
}

impl WatchStream {
    /// Serves requests and events until there is a response to send.
    async fn next(&mut self) -> Result<WatchResponse, GrpcStatus> {
        loop {
            if let Some(response) = self.responses.pop_front() {
                return Ok(response);
            }
            if let Some(error) = self.error.take() {
                return Err(error);
            }

            // One revision may be ready for thousands of watches. Raft runs on the same threads,
            // and followers replace a leader that does not answer.
            if self.bytes_since_yield >= MERGED_BYTES_MAX {
                self.bytes_since_yield = 0;
                tokio::task::yield_now().await;
            }

            let request = next_request(self.requests.as_mut());
            let hold_until = self.hold_until;
            let is_holding = self.feeds.has_barrier();

            tokio::select! {
                request = request => match request? {
                    Some(request) => self.serve(request).await?,
                    None => self.requests = None,
                },
                update = self.feeds.next() => self.deliver_ready(update),
                // The barrier has held events back for too long, so move it to the newest revision.
                // The block creates the timer only if this branch is enabled.
                () = async { sleep_until(hold_until).await }, if is_holding => {
                    self.request_progress().await?;
                }
            }
        }
    }

    /// Delivers `update`, and the changes that are ready after it.
    fn deliver_ready(&mut self, mut update: FeedUpdate) {
        let mut bytes = 0;
        loop {
            // Any update but a change ends the loop. Otherwise `deliver` could merge later changes
            // into a response that is queued before that of this update, and the client would get
            // them out of order.
            match update {
                FeedUpdate::Progress(at) => return self.report_progress(at),
                FeedUpdate::Event(_, Err(error)) => {
                    self.error = Some(error.into());
                    return;
                }
                FeedUpdate::Event(id, Ok(WatchEvent::Progress { revision: at, .. })) => {
                    return self.on_progress(id, at);
                }
                // Core has skipped changes, which etcd's clients know only as a compaction. A watch
                // can start at a compacted revision, but not at a single one that is too large.
                FeedUpdate::Event(id, Ok(WatchEvent::Resync { from, to, .. })) => {
                    return self.cancel(id, to, revision(to.max(from.next())));
                }
                FeedUpdate::Event(id, Ok(WatchEvent::Batch { revision, changes, .. })) => {
                    let size = changes.iter().map(WatchChange::size).sum::<usize>();
                    bytes += size;
                    self.bytes_since_yield += size;

                    let may_merge = bytes <= MERGED_BYTES_MAX;
                    self.deliver(id, revision, changes, may_merge);
                }
            }

            if bytes >= MERGED_BYTES_MAX {
                return;
            }
            let Some(next) = self.feeds.next().now_or_never() else { return };
            update = next;
        }
    }

    async fn serve(&mut self, request: WatchRequest) -> Result<(), GrpcStatus> {
        if let Some(request) = request.create_request {
            self.create(request).await?;
        } else if let Some(WatchCancelRequest { watch_id }) = request.cancel_request {
            if self.watches.contains_key(&watch_id) {
                let at = self.call.reported_snapshot(ReadKeys::None).await?.revision();
                let compact_revision = 0;
                self.cancel(watch_id, at, compact_revision);
            }
        } else if request.progress_request.is_some() && !self.watches.is_empty() {
            self.request_progress().await?;
        }
        Ok(())
    }

    /// Queues `response`, with a header for the revision `at`.
    fn respond(&mut self, at: Revision, response: WatchResponse) {
        let header = header(&self.call, at);
        self.responses.push_back(WatchResponse { header, ..response });
    }

    /// Returns the range of a new watch and its memory, or why it is rejected.
    async fn admit(&mut self, request: &WatchCreateRequest) -> Result<(KeyRange, Permit), String> {
        if request.start_revision < 0 {
            return Err(GrpcStatus::COMPACTED.message.into());
        }

        // An empty key stands for the smallest one, and an end of a zero byte for no end.
        let key = if request.key.is_empty() { &Bytes::from_static(&[0]) } else { &request.key };
        let end = &request.range_end;
        let has_upper_bound = !end.is_empty() && end[..] != [0];
        if has_upper_bound && end <= key {
            return Err("mvcc: watcher range is empty".into());
        }

        if request.watch_id != 0 && self.watches.contains_key(&request.watch_id) {
            return Err("mvcc: duplicate watch ID provided on the WatchStream".into());
        }

        let mut memory = self.call.stream_permit();
        if !memory.try_resize(WATCH_BYTES + 2 * (key.len() + end.len())) {
            return Err(GrpcStatus::TOO_MANY_REQUESTS.to_string());
        }

        // This comes last, because the stream depends on the permission from then on.
        let range = convert::range(key, end);
        let authorized = self.call.authorize_read(range.clone()).await;
        authorized.map_err(|problem| GrpcStatus::from(problem).to_string())?;
        Ok((range, memory))
    }

    /// Creates a watch. If that fails, only this watch is rejected, unless the replica cannot serve
    /// any.
    async fn create(&mut self, request: WatchCreateRequest) -> Result<(), GrpcStatus> {
        let newest = self.call.reported_snapshot(ReadKeys::None).await?.revision();
        let (range, memory) = match self.admit(&request).await {
            Ok(admitted) => admitted,
            Err(reason) => {
                self.respond(newest, rejection(reason));
                return Ok(());
            }
        };

        // A watch of a future revision starts now, and skips what comes before that revision.
        let start = convert::requested_revision(request.start_revision).unwrap_or(newest.next());
        let from = start.min(newest.next());

        let watcher = match start_watcher(&self.call, range, from, &request).await {
            Ok(watcher) => watcher,
            // As in etcd, such a watch is created and then cancelled.
            Err(Error::Compacted { oldest, .. }) => {
                let watch_id = self.confirm(request.watch_id, newest);
                self.cancel(watch_id, newest, revision(oldest));
                return Ok(());
            }
            Err(error) if error.is_retryable() => {
                tokio::time::sleep(UNAVAILABLE_PAUSE).await;
                return Err(error.into());
            }
            Err(error) => {
                self.respond(newest, rejection(GrpcStatus::from(error).message.into()));
                return Ok(());
            }
        };

        let watch_id = self.confirm(request.watch_id, newest);
        let progress = watcher.progress_requester();
        let (feed, abort_handle) = stream::abortable(watcher.map(move |event| (watch_id, event)));
        self.feeds.add(feed.boxed());

        let watch = ActiveWatch {
            start,
            progress_notify: request.progress_notify,
            // A filter has the number of the type that it removes.
            skipped: [EventType::PUT, EventType::DELETE]
                .into_iter()
                .filter(|kind| request.filters.contains(kind))
                .collect(),
            fragment: request.fragment,
            progress,
            asked_at: None,
            abort_handle,
            _memory: memory,
        };
        self.watches.insert(watch_id, watch);

        // A pending barrier does not wait for the new watch, and would report progress that this
        // watch has not made. So replace it by one that does.
        if self.feeds.has_barrier() {
            self.request_progress().await?;
        }
        Ok(())
    }

    /// Tells the client that its watch is created, and returns the id of the watch.
    fn confirm(&mut self, requested_id: i64, at: Revision) -> i64 {
        let watch_id = self.choose_id(requested_id);
        self.respond(at, WatchResponse { watch_id, created: true, ..WatchResponse::default() });
        watch_id
    }

    /// Returns the `requested` id, or the next free one if that is 0.
    fn choose_id(&mut self, requested: i64) -> i64 {
        if requested != 0 {
            return requested;
        }

        while self.watches.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        let id = self.next_id;
        self.next_id += 1;
        id
    }

    /// Ends a watch. If it has lost changes, `compact_revision` is the first revision that a new
    /// watch can start with; otherwise it is 0.
    fn cancel(&mut self, watch_id: i64, at: Revision, compact_revision: i64) {
        if let Some(watch) = self.watches.remove(&watch_id) {
            watch.abort_handle.abort();
        }
        self.feeds.remove(watch_id);

        let canceled = WatchResponse {
            watch_id,
            canceled: true,
            compact_revision,
            ..WatchResponse::default()
        };
        self.respond(at, canceled);
    }

    /// Lets the stream report its progress once all watches have reached the current revision.
    async fn request_progress(&mut self) -> Result<(), GrpcStatus> {
        let newest = self.call.reported_snapshot(ReadKeys::None).await?.revision();

        self.feeds.set_barrier(newest, self.watches.keys().copied().collect());
        self.hold_until = Instant::now() + HOLD_MAX;
        self.watches.values_mut().for_each(ActiveWatch::ask_for_progress);
        Ok(())
    }

    /// Tells the client that all its watches have sent everything up to `at`.
    fn report_progress(&mut self, at: Revision) {
        // Without a watch there is nobody to tell. A client would resume a watch of a future
        // revision from `at`, and get changes from before its start, so it is not told either.
        if self.watches.is_empty() || self.watches.values().any(|watch| watch.start > at.next()) {
            return;
        }
        self.respond(at, WatchResponse { watch_id: NO_WATCH, ..WatchResponse::default() });
    }

    /// Handles the event that a watch has sent everything up to `at`.
    fn on_progress(&mut self, watch_id: i64, at: Revision) {
        let Some(watch) = self.watches.get_mut(&watch_id) else { return };

        if self.feeds.is_behind(watch_id) {
            // `at` is before the barrier, because watchers learn of a revision a moment after it is
            // applied. Ask again, or the barrier would wait for this watch's next event.
            watch.ask_for_progress();
        } else if watch.is_notification(at) {
            self.respond(at, WatchResponse { watch_id, ..WatchResponse::default() });
        }
    }

    /// Queues the `changes` of the revision `at`. If `may_merge`, they are added to the last queued
    /// response of their watch, if there is one.
    fn deliver(&mut self, watch_id: i64, at: Revision, changes: Vec<WatchChange>, may_merge: bool) {
        let Some(watch) = self.watches.get(&watch_id) else { return };
        if at < watch.start {
            return;
        }

        let events = changes.into_iter().map(convert_change);
        let events: Vec<_> = events.filter(|event| !watch.skipped.contains(&event.kind)).collect();

        if may_merge
            && let Some(last) = self.responses.iter_mut().rfind(|last| last.watch_id == watch_id)
        {
            last.header = header(&self.call, at);
            last.events.extend(events);
            return;
        }

        let fragment_bytes = if watch.fragment { FRAGMENT_BYTES_MAX } else { usize::MAX };
        for response in fragments(watch_id, events, fragment_bytes) {
            self.respond(at, response);
        }
    }
}

/// Waits for the client's next request. Never completes if it has sent its last one. Cancel safe.
async fn next_request(requests: Option<&mut Requests>) -> Result<Option<WatchRequest>, GrpcStatus> {
    match requests {
        Some(requests) => requests.next().await,
        None => pending().await,
    }
}

/// Starts core's watcher for `request`, with the changes of the revision `from`.
async fn start_watcher(
    call: &Call,
    range: KeyRange,
    from: Revision,
    request: &WatchCreateRequest,
) -> Result<Watcher, Error> {
    let interval =
        if request.progress_notify { PROGRESS_INTERVAL } else { UNREPORTED_PROGRESS_INTERVAL };

    let watch = call.local_store.range(range).watch().budget(call.watch_budget());
    let mut watch = watch.from(from).progress_interval(interval);
    if request.prev_kv {
        watch = watch.with_previous();
    }
    watch.start().await
}

/// Returns the response to a request for a watch that is not created.
fn rejection(cancel_reason: String) -> WatchResponse {
    WatchResponse {
        watch_id: NO_WATCH,
        created: true,
        canceled: true,
        cancel_reason,
        ..WatchResponse::default()
    }
}

fn convert_change(change: WatchChange) -> Event {
    match change {
        WatchChange::Put { key_value, previous, .. } => Event {
            kind: EventType::PUT,
            kv: Some(convert::key_value(key_value)),
            prev_kv: previous.map(convert::key_value),
        },
        WatchChange::Delete { key, revision: at, previous, .. } => Event {
            kind: EventType::DELETE,
            kv: Some(KeyValue { key, mod_revision: revision(at), ..KeyValue::default() }),
            prev_kv: previous.map(convert::key_value),
        },
    }
}

/// Distributes the events of a revision over responses of at most `bytes_max`, each with at least
/// one event. All but the last are marked as fragments.
fn fragments(watch_id: i64, events: Vec<Event>, bytes_max: usize) -> Vec<WatchResponse> {
    let mut responses: Vec<WatchResponse> = Vec::new();
    let mut bytes_left = 0;

    for event in events {
        let bytes = event.encoded_len();
        if responses.is_empty() || bytes > bytes_left {
            responses.push(WatchResponse { watch_id, fragment: true, ..WatchResponse::default() });
            bytes_left = bytes_max;
        }

        responses.last_mut().expect("there is one now").events.push(event);
        bytes_left = bytes_left.saturating_sub(bytes);
    }

    if let Some(last) = responses.last_mut() {
        last.fragment = false;
    }
    responses
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_revision_is_sent_in_fragments() {
        let event = |bytes: usize| {
            let value = vec![0; bytes].into();
            Event { kv: Some(KeyValue { value, ..KeyValue::default() }), ..Event::default() }
        };
        let parts = |events: Vec<Event>, bytes_max| {
            let responses = fragments(3, events, bytes_max);
            assert!(responses.iter().all(|response| response.watch_id == 3));
            let parts = responses.iter().map(|response| (response.events.len(), response.fragment));
            parts.collect::<Vec<_>>()
        };

        let events = vec![event(100), event(100), event(900), event(100)];
        assert_eq!(parts(events.clone(), 300), [(2, true), (1, true), (1, false)]);
        assert_eq!(parts(events, usize::MAX), [(4, false)]);
        assert_eq!(parts(Vec::new(), 300), []);
    }
}
