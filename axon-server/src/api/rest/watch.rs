//! `GET /v1/watch`: changes as server-sent events or NDJSON.
//!
//! The response body pulls from the watch: there is no task and no queue between core and the
//! socket. The connection polls for a chunk when the socket has accepted the previous one, and only
//! then is the watch polled.
//!
//! * A client that does not read costs one chunk ([`CHUNK_BYTES`] and one change) and the
//!   connection's buffer, until the stall timeout disconnects it. Core tracks how far it is behind.
//! * A large change is encoded once for all its watchers, which copy it in parts.
//! * A client that resumes after the `id` of the last complete event misses nothing and sees
//!   nothing twice. A watch of the next changes starts with a `progress` event, so that there is
//!   such an id. In the initial state, an id also has the last key.
//! * Invalid requests and compacted history are answered with an error status. A later error is an
//!   `error` event, which is the last one.
//! * The stream is never silent for longer than [`KEEP_ALIVE`], or as NDJSON for longer than its
//!   progress interval, which is bounded too. So a disconnected client is noticed.
//! * A shutdown ends the stream immediately, with a retryable `error`. It also ends after a few
//!   seconds without a leader, and when the client loses its token or its permission.

use super::conditions;
use super::openapi::responses::{QUORUM, problems};
use super::params::{Params, invalid, parse_digits};
use super::range::RangeParams;
use super::{Answer, NDJSON, Request, typed, with_revision};
use crate::service::Call;
use crate::wire;
use crate::wire::change_cache::ChangeCache;
use crate::wire::event_source::EVENT_STREAM;
use crate::wire::problem::{Code, Problem};
use crate::wire::watch::{Change, EventLine, ServerSentEvent};
use axon_core::wire::WATCH_ID;
use axon_core::{Error, KeyRange, Revision, WatchChange, WatchEvent};
use axum::body::Body;
use axum::http::header::VARY;
use axum::http::{HeaderMap, HeaderName, HeaderValue};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use bytes::Bytes;
use futures_util::{FutureExt, Stream, StreamExt, TryStreamExt, stream};
use std::convert::Infallible;
use std::fmt;
use std::io::Write;
use std::sync::Arc;
use std::time::Duration;
use std::vec;
use tokio::time::sleep;
use utoipa::IntoParams;

/// The target size of a chunk: large enough to send a long history efficiently.
const CHUNK_BYTES: usize = 64 << 10;
/// The size of the parts of a large change. HTTP/2 has a stall timeout only for frames of more than
/// 64 KiB.
const PART_BYTES: usize = 96 << 10;
/// The interval of comments in a silent stream of server-sent events.
pub(crate) const KEEP_ALIVE: Duration = Duration::from_secs(15);
/// A comment in a stream of server-sent events. Clients ignore it.
pub(crate) const KEEP_ALIVE_COMMENT: &[u8] = b":\n\n";
/// The longest progress interval that a client can request.
const PROGRESS_SECONDS_MAX: usize = 60;
/// The shortest progress interval that a client can request.
const PROGRESS_MILLIS_MIN: usize = 100;

const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");

problems! {
    WatchProblems = [Code::Compacted, Code::FutureRevision, Code::TooLarge], QUORUM;
}

/// Streams changes, in order and without gaps, until the client disconnects.
///
/// The range is a `prefix`, a `key`, the keys from `start` up to but not including `end`, or
/// everything. By default, the stream starts with a `progress` event of the current revision,
/// followed by new changes. With `from`, it starts with the changes of that revision. With
/// `initial` it starts with the existing key-values, as `change` events, up to the first
/// `progress`.
///
/// Events are `change` (one per revision), `progress`, `resync` (the changes from `from` to `to`
/// were compacted before they could be sent, or exceed 64 MiB) and `error` (a problem document; the
/// last event). The `id` of an event is its revision, to which the initial state adds a key. A
/// client that reconnects with `Last-Event-ID` continues after that event.
///
/// With `Accept: text/event-stream`, which an `EventSource` sends, the statuses 429, 503 and 504
/// become a 200 with an `error` event, so that the client reconnects.
#[utoipa::path(
    get, path = "/v1/watch", tag = "data",
    params(
        RangeParams,
        ("key" = Option<String>, Query, min_length = 1, description = "Watches a single key."),
        WatchParams,
        ("Last-Event-ID" = Option<String>, Header,
            description = "The id of the last received event. The watch continues after it; `from` and \
                `initial` are ignored."),
    ),
    responses(
        (status = 200, description = "The changes, until the node or the client ends the stream.",
            content((ServerSentEvent<'_> = "text/event-stream"), (EventLine<'_> = "application/x-ndjson")),
            headers(
                ("X-Axon-Revision" = u64, description = "The revision of the store at the start of the watch."),
                ("X-Axon-Watch-Id" = String, description = "Identifies the watch on this node, for a request of its progress."),
                ("Cache-Control" = String, description = "`no-store`"),
            )),
        WatchProblems,
    ),
)]
pub(crate) async fn watch(call: Arc<Call>, request: Request) -> Answer {
    let format = StreamFormat::accepted_by(request.headers());
    let params = WatchParams::parse(request.uri().query(), last_event_id(request.headers())?)?;
    call.authorize_read(params.range.clone()).await?;

    let progress_interval = params.progress_interval();
    let mut watch = call.store.range(params.range).watch().budget(call.watch_budget());
    if let Some(from) = params.from {
        watch = watch.from(from);
    }
    if params.initial {
        watch = watch.with_initial_state();
    }
    let has_initial_state = params.initial || params.interrupted_state.is_some();
    if let Some((revision, after)) = params.interrupted_state {
        watch = watch.with_rest_of_state(revision, after);
    }
    if params.previous {
        watch = watch.with_previous();
    }
    if let Some(interval) = progress_interval {
        watch = watch.progress_interval(interval);
    }

    let mut watcher = watch.start().await?;
    let start_revision = watcher.take_start_revision();
    let revision = match start_revision {
        Some(revision) => revision,
        None => call.local_snapshot().await?.revision(),
    };

    let position = start_revision.map(|revision| Ok(WatchEvent::progress(revision)));
    let open = call.open_watches.insert(watcher.progress_prompt());
    let id = HeaderValue::from(open.id);
    let events = stream::iter(position).chain(watcher).map_err(move |error| {
        // The watch is listed for as long as its stream exists.
        let _open = &open;
        Problem::from(error)
    });

    let mut feed = EncodedFeed::new(call.clone().guard_stream(events), format);
    feed.cache = call.change_cache.clone();
    feed.is_initial_state = has_initial_state;
    feed.names_users = params.user;
    feed.shows_times = params.time;

    let mut response = typed(format.media_type(), Body::from_stream(feed.into_chunks()));
    response.headers_mut().insert(VARY, HeaderValue::from_static("accept"));
    response.headers_mut().insert(WATCH_ID, id);
    Ok(with_revision(revision, response))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StreamFormat {
    ServerSentEvents,
    NdJson,
}

impl StreamFormat {
    fn accepted_by(headers: &HeaderMap) -> Self {
        if conditions::accepts(headers, NDJSON, EVENT_STREAM) {
            Self::NdJson
        } else {
            Self::ServerSentEvents
        }
    }

    fn media_type(self) -> &'static str {
        match self {
            Self::ServerSentEvents => EVENT_STREAM,
            Self::NdJson => NDJSON,
        }
    }
}

/// The id of an event: `REVISION`, or in the initial state `REVISION.KEY` with the last key in
/// base64url.
#[derive(Debug, Clone, PartialEq, Eq)]
struct EventId {
    revision: Revision,
    last_key: Option<Bytes>,
}

impl EventId {
    fn of(revision: Revision) -> Self {
        Self { revision, last_key: None }
    }

    fn parse(text: &str) -> Option<Self> {
        let (digits, last_key) = match text.split_once('.') {
            Some((digits, key)) => (digits, Some(BASE64_URL_SAFE_NO_PAD.decode(key).ok()?.into())),
            None => (text, None),
        };
        Some(Self { revision: Revision(parse_digits(digits.as_bytes())?), last_key })
    }
}

impl fmt::Display for EventId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.last_key {
            Some(key) => write!(f, "{}.{}", self.revision, BASE64_URL_SAFE_NO_PAD.encode(key)),
            None => self.revision.fmt(f),
        }
    }
}

/// Parses `Last-Event-ID`, which a reconnecting client sends.
fn last_event_id(headers: &HeaderMap) -> Result<Option<EventId>, Problem> {
    let Some(id) = headers.get(LAST_EVENT_ID) else { return Ok(None) };

    let error = "`Last-Event-ID` must be the id of an event of this stream";
    let id = id.to_str().ok().and_then(EventId::parse);
    id.map(Some).ok_or_else(|| Problem::bad_request(error))
}

/// The parameters of `GET /v1/watch`.
#[derive(Debug, PartialEq, Eq, IntoParams)]
#[into_params(parameter_in = Query)]
#[allow(clippy::struct_excessive_bools, reason = "each is a parameter")]
pub(crate) struct WatchParams {
    #[param(ignore)]
    range: KeyRange,
    /// The revision and the last key of an initial state that the client has received in part.
    #[param(ignore)]
    interrupted_state: Option<(Revision, Bytes)>,
    /// The first revision to send. Default: the next one.
    #[param(value_type = Option<u64>, minimum = 1)]
    from: Option<Revision>,
    /// Sends the existing keys and values first.
    #[param(required = false)]
    initial: bool,
    /// Adds the previous key-value to each change.
    #[param(required = false)]
    previous: bool,
    /// Adds the user who made the changes, if known.
    #[param(required = false)]
    user: bool,
    /// Adds the time of the changes.
    #[param(required = false)]
    time: bool,
    /// The interval between `progress` events while nothing changes, in seconds. Default 10.
    #[param(value_type = Option<u64>, minimum = 1, maximum = 60)]
    progress: Option<Duration>,
    /// The same interval in milliseconds, as an alternative to `progress`.
    #[param(minimum = 100, maximum = 60_000)]
    progress_ms: Option<usize>,
}

impl WatchParams {
    fn parse(query: Option<&str>, last_event_id: Option<EventId>) -> Result<Self, Problem> {
        let mut params = Params::parse(query)?;
        let keys = RangeParams::take(&mut params)?;
        let key = params.bytes("key")?;
        let from = params.revision("from")?;
        let initial = params.flag("initial")?;
        let previous = params.flag("previous")?;
        let user = params.flag("user")?;
        let time = params.flag("time")?;
        let progress = params.count("progress", PROGRESS_SECONDS_MAX)?;
        let progress_ms = params.count("progress_ms", PROGRESS_SECONDS_MAX * 1_000)?;
        params.finish()?;

        if progress_ms.is_some_and(|millis| millis < PROGRESS_MILLIS_MIN || progress.is_some()) {
            return Err(invalid(
                "progress_ms",
                "must be at least 100, and cannot be combined with `progress`",
            ));
        }

        let range = match key {
            None => keys.range()?,
            Some(_) if keys.is_given() => {
                return Err(invalid("key", "cannot be combined with `prefix`, `start` or `end`"));
            }
            Some(key) if key.is_empty() => return Err(Error::EmptyKey.into()),
            Some(key) => KeyRange::key(key),
        };

        if from == Some(Revision(0)) {
            return Err(invalid("from", "must be at least 1, the first revision"));
        }
        if initial && from.is_some() {
            return Err(invalid("initial", "cannot be combined with `from`"));
        }

        let resumed = last_event_id.as_ref().map(|id| Revision(id.revision.0.saturating_add(1)));
        Ok(Self {
            range,
            interrupted_state: last_event_id.and_then(|id| Some((id.revision, id.last_key?))),
            from: resumed.or(from),
            // A reconnecting client already has the initial state.
            initial: initial && resumed.is_none(),
            previous,
            user,
            time,
            progress: progress.map(|seconds| Duration::from_secs(seconds as u64)),
            progress_ms,
        })
    }

    /// Returns the interval of `progress` events, in whichever unit the client has given it.
    fn progress_interval(&self) -> Option<Duration> {
        self.progress.or(self.progress_ms.map(|millis| Duration::from_millis(millis as u64)))
    }
}

/// The events of a watch, encoded in chunks.
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
struct EncodedFeed<S> {
    events: S,
    format: StreamFormat,
    cache: ChangeCache,
    /// Whether the events still belong to the initial state.
    is_initial_state: bool,
    /// Whether events name the user who made the changes.
    names_users: bool,
    /// Whether events have the time of the changes.
    shows_times: bool,
    /// The event that is partly written. A large revision spans several chunks.
    open_event: Option<OpenEvent>,
    /// Whether the `error` event was written.
    has_ended: bool,
}

/// A `change` event whose head is written.
struct OpenEvent {
    /// The JSON that remains of a partly written change.
    rest: Bytes,
    /// The changes that are not written yet.
    changes: vec::IntoIter<WatchChange>,
    /// Whether a change was written before them.
    needs_comma: bool,
}

impl<S> EncodedFeed<S>
where
    S: Stream<Item = Result<WatchEvent, Problem>> + Unpin,
{
    fn new(events: S, format: StreamFormat) -> Self {
        Self {
            events,
            format,
            cache: ChangeCache::default(),
            is_initial_state: false,
            names_users: false,
            shows_times: false,
            open_event: None,
            has_ended: false,
        }
    }

    fn into_chunks(self) -> impl Stream<Item = Result<Vec<u8>, Infallible>> {
        stream::unfold(self, async |mut feed| {
            let chunk = feed.next_chunk().await;
            if chunk.is_empty() { None } else { Some((Ok(chunk), feed)) }
        })
    }

    /// Waits for an event, and writes it together with the events that are ready by then. Returns
    /// an empty chunk at the end of the stream.
    async fn next_chunk(&mut self) -> Vec<u8> {
        let mut chunk = Vec::new();
        while chunk.len() < CHUNK_BYTES && !self.has_ended {
            if self.open_event.is_some() {
                self.write_changes(&mut chunk);
                continue;
            }

            // Wait only while there is nothing to send.
            let event = if chunk.is_empty() {
                tokio::select! {
                    biased;
                    event = self.events.next() => event,
                    // NDJSON has no comments: its progress events keep it alive.
                    () = sleep(KEEP_ALIVE), if self.format == StreamFormat::ServerSentEvents => {
                        return KEEP_ALIVE_COMMENT.to_vec();
                    }
                }
            } else {
                let Some(event) = self.events.next().now_or_never() else { break };
                event
            };

            // A watch ends only when the replica does.
            match event.unwrap_or_else(|| Err(Error::ShutDown.into())) {
                Ok(event) => self.write_event(event, &mut chunk),
                Err(problem) => self.write_error(&problem, &mut chunk),
            }
        }
        chunk
    }

    /// Writes `event`. The changes of a revision are left to
    /// [`write_changes`](Self::write_changes).
    fn write_event(&mut self, event: WatchEvent, chunk: &mut Vec<u8>) {
        match event {
            WatchEvent::Batch { revision, changes, user, time, .. } => {
                let last = changes.last().filter(|_| self.is_initial_state);
                let id = EventId { revision, last_key: last.map(|change| change.key().clone()) };
                self.write_head("change", Some(id), chunk);
                append(chunk, format_args!(r#""revision":{revision},"#));

                if self.names_users
                    && let Some(user) = user
                {
                    // A name has no characters to escape.
                    append(chunk, format_args!(r#""user":"{user}","#));
                }
                if self.shows_times
                    && let Some(time) = time
                {
                    append(chunk, format_args!(r#""time":{},"#, wire::kv::millis(time)));
                }

                append(chunk, format_args!(r#""changes":["#));
                self.open_event = Some(OpenEvent {
                    rest: Bytes::new(),
                    changes: changes.into_iter(),
                    needs_comma: false,
                });
            }
            WatchEvent::Progress { revision, .. } => {
                self.is_initial_state = false;
                self.write_head("progress", Some(EventId::of(revision)), chunk);
                append(chunk, format_args!(r#""revision":{revision}"#));
                self.write_tail(chunk);
            }
            WatchEvent::Resync { from, to, .. } => {
                self.write_head("resync", Some(EventId::of(to)), chunk);
                append(chunk, format_args!(r#""from":{from},"to":{to}"#));
                self.write_tail(chunk);
            }
        }
    }

    /// Writes the next piece of the open event: a change, a part of one, or the end.
    fn write_changes(&mut self, chunk: &mut Vec<u8>) {
        let Some(open) = &mut self.open_event else { return };

        // A part is copied, because an unread slice would keep the whole change in memory.
        if !open.rest.is_empty() {
            let part = open.rest.split_to(PART_BYTES.min(open.rest.len()));
            chunk.extend_from_slice(&part);
            return;
        }

        let Some(change) = open.changes.next() else {
            self.open_event = None;
            chunk.push(b']');
            return self.write_tail(chunk);
        };
        if open.needs_comma {
            chunk.push(b',');
        }
        open.needs_comma = true;

        // The initial state is read for this watcher alone.
        let shared = if self.is_initial_state { None } else { self.cache.encode(&change) };
        match shared {
            Some(json) => open.rest = json,
            None => wire::append(chunk, &Change::from(&change)),
        }
    }

    /// Writes the last event of the stream.
    fn write_error(&mut self, problem: &Problem, chunk: &mut Vec<u8>) {
        let document = problem.document();

        self.write_head("error", None, chunk);
        match self.format {
            // The head and the tail write the braces of the document.
            StreamFormat::ServerSentEvents => {
                chunk.extend_from_slice(&document[1..document.len() - 1]);
            }
            // Nested, because a problem has its own `type`.
            StreamFormat::NdJson => {
                chunk.extend_from_slice(br#""problem":"#);
                chunk.extend_from_slice(&document);
            }
        }
        self.write_tail(chunk);

        self.has_ended = true;
    }

    /// Starts an event and the JSON object that is its data.
    fn write_head(&self, name: &str, id: Option<EventId>, chunk: &mut Vec<u8>) {
        match (self.format, id) {
            (StreamFormat::NdJson, Some(id)) if id.last_key.is_some() => {
                append(chunk, format_args!(r#"{{"type":"{name}","id":"{id}","#));
            }
            (StreamFormat::NdJson, _) => append(chunk, format_args!(r#"{{"type":"{name}","#)),
            (StreamFormat::ServerSentEvents, None) => {
                append(chunk, format_args!("event: {name}\ndata: {{"));
            }
            (StreamFormat::ServerSentEvents, Some(id)) => {
                append(chunk, format_args!("event: {name}\nid: {id}\ndata: {{"));
            }
        }
    }

    /// Ends the JSON object and its event.
    fn write_tail(&self, chunk: &mut Vec<u8>) {
        chunk.extend_from_slice(match self.format {
            StreamFormat::ServerSentEvents => b"}\n\n",
            StreamFormat::NdJson => b"}\n",
        });
    }
}

fn append(chunk: &mut Vec<u8>, text: fmt::Arguments<'_>) {
    chunk.write_fmt(text).expect("writing to a buffer succeeds");
}

#[cfg(test)]
mod tests;
