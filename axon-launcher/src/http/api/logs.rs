//! `GET /api/v1/nodes/{id}/logs`: the last lines of a node's log, and new ones as they are
//! written.

use crate::actions::Actions;
use crate::data_dir::logs::follow::{LastLines, LineBatch, LogCursor};
use crate::data_dir::logs::line::{self, Level, LineFilter, ParsedLine};
use crate::data_dir::manifest::NodeName;
use crate::supervisor::node::NodeLocation;
use axon_dashboard::wire::millis;
use axon_server::dashboard::request::Id;
use axon_server::dashboard::{accepts_lines, as_lines, sse};
use axon_server::params::Params;
use axon_server::wire::problem::{Code, Problem};
use axum::Router;
use axum::extract::{RawQuery, State};
use axum::http::HeaderMap;
use axum::response::sse::Event;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use futures_util::{StreamExt, stream};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit};

/// The default and the maximum number of lines.
const LINES: usize = 500;
const LINES_MAX: u64 = 10_000;

/// The maximum number of lines in a message.
const BATCH_LINES: usize = 200;

/// The time between two reads of the file.
const READ_EVERY: Duration = Duration::from_millis(100);

/// A permit for each follower of a log.
static FOLLOWERS: Semaphore = Semaphore::const_new(32);

pub fn routes(actions: Actions) -> Router {
    Router::new().route("/api/v1/nodes/{id}/logs", get(logs)).with_state(actions)
}

/// The parameters of a request.
struct LogQuery {
    /// How many of the last lines are returned.
    count: usize,
    filter: LineFilter,
    /// Whether new lines are streamed.
    follows: bool,
    /// Where a stream starts: at a position, at the `end`, or by default with the last lines.
    from: Option<String>,
}

impl LogQuery {
    fn parse(query: Option<&str>) -> Result<Self, Problem> {
        let mut params = Params::parse(query)?;
        let count = params.number("lines")?.map_or(LINES, |count| count.min(LINES_MAX) as usize);
        let follows = params.flag("follow")?;
        let from = params.text("from")?;

        let level = params.text("level")?.as_deref().map(parse_level).transpose()?;
        let mut filter = LineFilter::new(level, params.text("q")?.as_deref());
        filter.since = params.time("since")?.map(millis);
        filter.until = params.time("until")?.map(millis);
        params.finish()?;

        if from.is_some() && !follows {
            return Err(Problem::bad_request("`from` requires `follow=true`"));
        }
        Ok(Self { count, filter, follows, from })
    }
}

fn parse_level(name: &str) -> Result<Level, Problem> {
    line::level(name).ok_or_else(|| {
        let error = format!("level must be trace, debug, info, warn or error, not {name:?}");
        Problem::bad_request(error)
    })
}

async fn logs(
    State(actions): State<Actions>,
    Id(name): Id<NodeName>,
    RawQuery(query): RawQuery,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let location = actions.supervisor.nodes.find(name.as_str())?.location;
    let mut query = LogQuery::parse(query.as_deref())?;

    if query.follows {
        // A browser that reconnects repeats its URL, and sends its position in this header.
        let last_id = headers.get("last-event-id").and_then(|id| id.to_str().ok());
        if let Some(position) = last_id.filter(|id| !id.is_empty()) {
            query.from = Some(position.to_owned());
        }
        return follow(actions, location, query).await;
    }

    let LastLines { lines, .. } = read_tail(&location, query.count, &mut query.filter).await?;
    if accepts_lines(&headers) {
        return Ok(as_lines(&lines));
    }
    let text: String = lines.into_iter().map(|line| line.text + "\n").collect();
    Ok(text.into_response())
}

/// Reads the last `count` lines that `filter` accepts, on a blocking thread.
async fn read_tail(
    location: &Arc<NodeLocation>,
    count: usize,
    filter: &mut LineFilter,
) -> Result<LastLines, Problem> {
    // The filter has state, so it moves to the thread and back.
    let location = Arc::clone(location);
    let mut moved = std::mem::take(filter);
    let read = move || location.log.last(count, &mut moved).map(|tail| (tail, moved));
    let read = tokio::task::spawn_blocking(read).await.map_err(std::io::Error::from).flatten();

    let (tail, moved) = read
        .map_err(|error| Problem::new(Code::Internal, format!("cannot read the log: {error}")))?;
    *filter = moved;
    Ok(tail)
}

/// Responds with a stream of server-sent events, whose ids are positions in the log.
async fn follow(
    actions: Actions,
    location: Arc<NodeLocation>,
    LogQuery { count, mut filter, from, .. }: LogQuery,
) -> Result<Response, Problem> {
    let permit = FOLLOWERS
        .try_acquire()
        .map_err(|_| Problem::overloaded("too many log streams; close one first"))?;

    let LastLines { lines, end } = match from.as_deref() {
        None => read_tail(&location, count, &mut filter).await?,
        // Reading no lines still finds the end of the last complete one.
        Some("end") => read_tail(&location, 0, &mut filter).await?,
        Some(position) => {
            LastLines { lines: Vec::new(), end: position.parse().map_err(Problem::bad_request)? }
        }
    };

    // Only the last initial message has an id. A client that reconnects earlier starts over.
    let mut initial: Vec<Event> = lines.chunks(BATCH_LINES).map(lines_event).collect();
    if let Some(last) = initial.pop() {
        initial.push(last.id(end.to_string()));
    }

    let follower = LogStream { actions, location, filter, at: end, _permit: permit };
    let later = stream::unfold(follower, |mut follower| async move {
        let events = follower.next().await?;
        Some((stream::iter(events), follower))
    });
    Ok(sse::respond(stream::iter(initial).chain(later.flatten())))
}

fn lines_event(lines: &[ParsedLine]) -> Event {
    Event::default().event("lines").data(json!({ "lines": lines }).to_string())
}

/// The state of one stream.
struct LogStream {
    actions: Actions,
    location: Arc<NodeLocation>,
    filter: LineFilter,
    at: LogCursor,
    _permit: SemaphorePermit<'static>,
}

impl LogStream {
    /// Waits for new lines. Returns `None` once the node is deleted, the launcher stops, or the log
    /// cannot be read.
    async fn next(&mut self) -> Option<Vec<Event>> {
        loop {
            tokio::time::sleep(READ_EVERY).await;
            if self.actions.monitor.ring.is_closed() {
                return None;
            }

            // This is checked before the read, so that a deleted node's last lines are still sent.
            let is_deleted = self.is_node_deleted();
            let batch = self.read().await?;

            let events = self.events(&batch);
            if !events.is_empty() {
                return Some(events);
            }
            if is_deleted {
                return None;
            }
        }
    }

    /// Returns whether the node is gone, even if a new one has the same name.
    fn is_node_deleted(&self) -> bool {
        let found = self.actions.supervisor.nodes.find(self.location.name.as_str());
        !found.is_ok_and(|node| Arc::ptr_eq(&node.location, &self.location))
    }

    /// Reads the next lines on a blocking thread; `None` if that fails.
    async fn read(&mut self) -> Option<LineBatch> {
        let location = Arc::clone(&self.location);
        let mut at = self.at;
        let mut filter = self.filter.clone();
        let read = tokio::task::spawn_blocking(move || {
            let batch = location.log.read(&mut at, BATCH_LINES, &mut filter);
            (batch, at, filter)
        });

        let (batch, at, filter) = read.await.ok()?;
        self.at = at;
        self.filter = filter;

        if let Err(error) = &batch {
            tracing::warn!(node = %self.location.name, %error, "cannot read the log");
        }
        batch.ok()
    }

    /// Returns the messages for `batch`: the gap before its lines, if any, and the lines.
    fn events(&self, batch: &LineBatch) -> Vec<Event> {
        let mut events = Vec::new();
        if batch.lost || batch.dropped > 0 {
            let dropped = if batch.lost { None } else { Some(batch.dropped) };
            let gap = json!({ "dropped": dropped }).to_string();
            events.push(Event::default().event("gap").data(gap));
        }
        if !batch.lines.is_empty() {
            events.push(lines_event(&batch.lines).id(self.at.to_string()));
        }
        events
    }
}
