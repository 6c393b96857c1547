//! `GET /api/v1/events`: what happened, newest first, as a page or as JSON lines.

use super::request::number;
use crate::journal::events::{EventLog, Filter};
use crate::wire::Severity;
use axon_server::wire::problem::{Code, Problem};
use axum::extract::{Query, State};
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use serde::Serialize;
use serde_json::json;
use std::sync::Arc;

/// The default and the maximum number of events on a page.
const LIMIT: usize = 100;
const LIMIT_MAX: usize = 1_000;

const NDJSON: &str = "application/x-ndjson";

pub fn routes(events: Arc<EventLog>) -> Router {
    Router::new().route("/api/v1/events", get(list)).with_state(events)
}

async fn list(
    State(events): State<Arc<EventLog>>,
    Query(query): Query<Vec<(String, String)>>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let (filter, limit) = parse(&query).map_err(Problem::bad_request)?;
    let lines = accepts_lines(&headers);
    // An export has all events, which the files bound.
    let limit = limit.unwrap_or(if lines { usize::MAX } else { LIMIT });
    let found = tokio::task::spawn_blocking(move || events.find(&filter, limit)).await;
    let found = found.map_err(std::io::Error::from).flatten().map_err(|error| {
        Problem::new(Code::Internal, format!("cannot read the event log: {error}"))
    })?;
    if lines {
        return Ok(as_lines(&found));
    }
    let next = found.last().filter(|_| found.len() == limit).map(|event| event.id);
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

fn parse(query: &[(String, String)]) -> Result<(Filter, Option<usize>), String> {
    let (mut filter, mut limit) = (Filter::default(), None);
    for (name, value) in query.iter().filter(|(_, value)| !value.is_empty()) {
        let number = || {
            number::<u64>(value).ok_or_else(|| format!("{name} must be an integer, not {value:?}"))
        };
        match name.as_str() {
            "kind" => filter.kinds.extend(value.split(',').map(|kind| kind.trim().to_owned())),
            "severity" => {
                let known = serde_json::from_value::<Severity>(value.clone().into());
                let severity = known.map_err(|_| {
                    format!("severity must be info, warning or error, not {value:?}")
                })?;
                filter.severity = Some(severity);
            }
            "node" => filter.node = Some(value.clone()),
            "q" => filter.text = Some(value.to_lowercase()),
            "since" => filter.since = Some(number()?),
            "until" => filter.until = Some(number()?),
            "before" => filter.before = Some(number()?),
            "limit" => match number()? {
                wanted @ 1.. => limit = Some((wanted as usize).min(LIMIT_MAX)),
                0 => return Err(format!("limit must be between 1 and {LIMIT_MAX}")),
            },
            _ => return Err(format!("unknown parameter {name:?}")),
        }
    }
    Ok((filter, limit))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn parsed(query: &[(&str, &str)]) -> Result<(Filter, Option<usize>), String> {
        let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        parse(&query.iter().map(owned).collect::<Vec<_>>())
    }

    #[test]
    fn a_query_is_parsed() {
        let (filter, limit) = parsed(&[
            ("kind", "joined,removed"),
            ("kind", "moved"),
            ("severity", "warning"),
            ("q", "Node"),
            ("since", "5"),
            ("before", "9"),
            ("limit", "5000"),
            ("node", ""),
        ])
        .unwrap();
        assert_eq!(filter.kinds, ["joined", "removed", "moved"]);
        assert_eq!((filter.severity, filter.node), (Some(Severity::Warning), None));
        assert_eq!((filter.text.as_deref(), filter.since), (Some("node"), Some(5)));
        assert_eq!((filter.before, limit), (Some(9), Some(LIMIT_MAX)));
    }

    #[test]
    fn an_invalid_query_is_rejected() {
        for query in [("severity", "bad"), ("since", "today"), ("limit", "0"), ("kinds", "x")] {
            assert!(parsed(&[query]).is_err(), "{query:?}");
        }
    }
}
