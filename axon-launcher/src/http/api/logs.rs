//! `GET /api/v1/nodes/{id}/logs`: the last lines of a node's log, and new ones as they are written.

use crate::actions::Actions;
use crate::data_dir::logs::follow::{Batch, Position};
use crate::data_dir::logs::line::{self, Line, LineFilter};
use crate::data_dir::manifest::NodeName;
use crate::supervisor::node::Location;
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

/// Lines in a message, and the time between two reads of the file.
const BATCH_LINES: usize = 200;
const READ_EVERY: Duration = Duration::from_millis(100);

/// A permit for each follower of a log.
static FOLLOWERS: Semaphore = Semaphore::const_new(32);

pub fn routes(actions: Actions) -> Router {
    Router::new().route("/api/v1/nodes/{id}/logs", get(logs)).with_state(actions)
}

async fn logs(
    State(actions): State<Actions>,
    Id(name): Id<NodeName>,
    RawQuery(query): RawQuery,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let location = actions.supervisor.nodes.find(name.as_str())?.location;
    let mut params = Params::parse(query.as_deref())?;
    let count = params.number("lines")?.map_or(LINES, |count| count.min(LINES_MAX) as usize);
    let (follows, from) = (params.flag("follow")?, params.text("from")?);
    let level = params.text("level")?.map(|name| {
        let error = || format!("level must be trace, debug, info, warn or error, not {name:?}");
        line::level(&name).ok_or_else(|| Problem::bad_request(error()))
    });
    let mut filter = LineFilter::new(level.transpose()?, params.text("q")?.as_deref());
    filter.since = params.time("since")?.map(millis);
    filter.until = params.time("until")?.map(millis);
    params.finish()?;
    if follows {
        let last = headers.get("last-event-id").and_then(|id| id.to_str().ok().map(str::to_owned));
        let from = last.filter(|id| !id.is_empty()).or(from);
        return follow(actions, location, filter, count, from.as_deref()).await;
    }
    if from.is_some() {
        return Err(Problem::bad_request("from requires follow=true"));
    }
    let ((lines, _), _) = last(location, count, filter).await?;
    if accepts_lines(&headers) {
        return Ok(as_lines(&lines));
    }
    let text: String = lines.into_iter().flat_map(|line| [line.text, "\n".to_owned()]).collect();
    Ok(text.into_response())
}

type Last = ((Vec<Line>, Position), LineFilter);

async fn last(
    location: Arc<Location>,
    count: usize,
    mut filter: LineFilter,
) -> Result<Last, Problem> {
    let read = move || location.log.last(count, &mut filter).map(|last| (last, filter));
    let read = tokio::task::spawn_blocking(read).await.map_err(std::io::Error::from).flatten();
    read.map_err(|error| Problem::new(Code::Internal, format!("cannot read the log: {error}")))
}

async fn follow(
    actions: Actions,
    location: Arc<Location>,
    filter: LineFilter,
    count: usize,
    from: Option<&str>,
) -> Result<Response, Problem> {
    let permit = FOLLOWERS
        .try_acquire()
        .map_err(|_| Problem::overloaded("too many log streams; close one first"))?;
    let (lines, at, filter) = match from {
        Some("end") | None => {
            let count = if from.is_some() { 0 } else { count };
            let ((lines, at), filter) = last(Arc::clone(&location), count, filter).await?;
            (lines, at, filter)
        }
        Some(position) => (Vec::new(), position.parse().map_err(Problem::bad_request)?, filter),
    };
    let mut first: Vec<Event> = lines.chunks(BATCH_LINES).map(event).collect();
    if let Some(last) = first.pop() {
        // Only now: a client that reconnects before it has all of them does not resume.
        first.push(last.id(at.to_string()));
    }
    let follower = Follower { actions, location, filter, at, _permit: permit };
    let next = stream::unfold(follower, |mut follower| async move {
        let events = follower.next().await?;
        Some((stream::iter(events), follower))
    });
    Ok(sse::respond(stream::iter(first).chain(next.flatten())))
}

fn event(lines: &[Line]) -> Event {
    Event::default().event("lines").data(json!({ "lines": lines }).to_string())
}

struct Follower {
    actions: Actions,
    location: Arc<Location>,
    filter: LineFilter,
    at: Position,
    _permit: SemaphorePermit<'static>,
}

impl Follower {
    /// Waits for new lines; `None` once the node is deleted, or the launcher stops.
    async fn next(&mut self) -> Option<Vec<Event>> {
        loop {
            tokio::time::sleep(READ_EVERY).await;
            if self.actions.monitor.ring.is_closed() {
                return None;
            }
            let found = self.actions.supervisor.nodes.find(self.location.name.as_str());
            let exists = found.is_ok_and(|node| Arc::ptr_eq(&node.location, &self.location));
            let location = Arc::clone(&self.location);
            let (mut at, mut filter) = (self.at, self.filter.clone());
            let read = tokio::task::spawn_blocking(move || {
                let batch = location.log.read(&mut at, BATCH_LINES, &mut filter);
                (batch, at, filter)
            });
            let (batch, at, filter) = read.await.ok()?;
            (self.at, self.filter) = (at, filter);
            let batch = batch.inspect_err(|error| {
                tracing::warn!(node = %self.location.name, %error, "cannot read the log");
            });
            let Batch { lines, dropped, lost } = batch.ok()?;
            let mut events = Vec::new();
            if lost || dropped > 0 {
                let gap = json!({ "dropped": (!lost).then_some(dropped) }).to_string();
                events.push(Event::default().event("gap").data(gap));
            }
            if !lines.is_empty() {
                events.push(event(&lines).id(self.at.to_string()));
            }
            if !events.is_empty() {
                return Some(events);
            }
            if !exists {
                return None;
            }
        }
    }
}
