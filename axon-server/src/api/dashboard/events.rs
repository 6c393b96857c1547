//! `GET /api/v1/events`: what happened, newest first, as a page or as JSON lines.

use super::handlers::SharedMonitor;
use crate::api::rest::params::Params;
use crate::wire::problem::{Code, Problem};
use axon_core::wire::NDJSON;
use axon_dashboard::events::Filter;
use axon_dashboard::wire::Severity::{Error, Info, Warning};
use axum::Json;
use axum::extract::RawQuery;
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use serde_json::json;

/// The default and the maximum number of events on a page.
const LIMIT: usize = 100;
const LIMIT_MAX: usize = 1_000;

pub(crate) async fn list(
    monitor: SharedMonitor,
    RawQuery(query): RawQuery,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let (filter, limit) = parse(query.as_deref())?;
    let is_export = accepts_lines(&headers);
    // An export has all events. The size of the log's files bounds them.
    let limit = limit.unwrap_or(if is_export { usize::MAX } else { LIMIT });

    // The outer error is a panic of the task, the inner one that of reading the log.
    let found = tokio::task::spawn_blocking(move || monitor.events.find(&filter, limit)).await;
    let found = found.map_err(std::io::Error::from).flatten().map_err(|error| {
        Problem::new(Code::Internal, format!("cannot read the event log: {error}"))
    })?;
    if is_export {
        return Ok(as_lines(&found));
    }

    let is_full = found.len() == limit;
    let next = if is_full { found.last().map(|event| event.id) } else { None };
    Ok(Json(json!({ "events": found, "next": next })).into_response())
}

/// Returns whether the client accepts JSON lines.
pub fn accepts_lines(headers: &HeaderMap) -> bool {
    let accept = headers.get(header::ACCEPT).and_then(|accept| accept.to_str().ok());
    accept.is_some_and(|accept| accept.contains(NDJSON))
}

/// Responds with a line of JSON for each item.
pub fn as_lines(items: &[impl Serialize]) -> Response {
    let mut body = Vec::new();
    for item in items {
        serde_json::to_writer(&mut body, item).expect("API types serialize to JSON");
        body.push(b'\n');
    }
    ([(header::CONTENT_TYPE, NDJSON)], body).into_response()
}

/// Parses the filter and the limit.
fn parse(query: Option<&str>) -> Result<(Filter, Option<usize>), Problem> {
    let mut params = Params::parse(query)?;
    let kinds = params.text("kind")?.unwrap_or_default();
    let severities = [("info", Info), ("warning", Warning), ("error", Error)];

    let filter = Filter {
        kinds: kinds.split_terminator(',').map(|kind| kind.trim().to_owned()).collect(),
        severity: params.choice("severity", &severities)?,
        node: params.text("node")?,
        text: params.text("q")?.map(|text| text.to_lowercase()),
        since: params.number("since")?,
        until: params.number("until")?,
        before: params.number("before")?,
    };
    let limit = params.count("limit", LIMIT_MAX)?;

    params.finish()?;
    Ok((filter, limit))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn a_query_is_parsed_or_rejected() {
        let query = "kind=joined,removed&severity=warning&q=Node&since=5&before=9&limit=50&node=";
        let (filter, limit) = parse(Some(query)).unwrap();
        assert_eq!(filter.kinds, ["joined", "removed"]);
        assert_eq!((filter.severity, filter.node), (Some(Warning), None));
        assert_eq!((filter.text.as_deref(), filter.since), (Some("node"), Some(5)));
        assert_eq!((filter.before, limit), (Some(9), Some(50)));

        for query in ["severity=bad", "since=today", "limit=0", "limit=5000", "kinds=x"] {
            assert!(parse(Some(query)).is_err(), "{query}");
        }
    }
}
