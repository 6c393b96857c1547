//! The dashboard: its pages at `/ui`, and the routes of `/api/v1` in front of a [`Monitor`].
//!
//! The pages are not at `/`, where the page `/metrics` would collide with Prometheus' route. They
//! send a bearer token like any other client: a browser would send a session cookie to all ports of
//! a host, and the API would need a second kind of credential.
//!
//! The launcher serves the same routes for a monitor of its own, with
//! [`monitor_router`](crate::monitor_router).

pub(super) mod events;
pub(super) mod handlers;
pub mod request;
pub mod sse;
pub(super) mod stream;

pub use events::{accepts_lines, as_lines};

use crate::net::RequestBody;
use crate::net::receive::ReceivedBody;
use crate::service::{Call, Question};
use crate::wire::key;
use crate::wire::problem::{Code, Problem};
use axon_dashboard::Monitor;
use axon_dashboard::ui::{Ui, UiHost};
use axum::body::Body;
use axum::extract::NestedPath;
use axum::handler::Handler;
use axum::http::Request;
use axum::response::{IntoResponse, Redirect, Response};
use futures_util::{StreamExt, TryStreamExt};
use request::{Actor, BODY_BYTES_MAX, EncodedId};
use std::future::ready;
use std::sync::Arc;

/// The largest query of a monitor: all its incidents.
const QUERY_BYTES_MAX: usize = 1 << 20;

type Answer = Result<Response, Problem>;

/// Returns the monitor of this node, or 404 if its dashboard is disabled.
fn monitor_of(call: &Call) -> Result<Arc<Monitor>, Problem> {
    let disabled = || Problem::new(Code::NotFound, "the dashboard is disabled on this node");
    call.monitor.clone().ok_or_else(disabled)
}

/// Serves a route of the monitor: gives `handler` what its extractors look for, and applies the
/// budgets.
pub(super) async fn call_monitor<T>(
    call: Arc<Call>,
    request: Request<RequestBody>,
    handler: impl Handler<T, ()>,
) -> Answer {
    let (mut head, body) = request.into_parts();

    // The extensions of a host's router, such as its body limit, are not meant for the handler.
    head.extensions.clear();
    head.extensions.insert(monitor_of(&call)?);
    head.extensions.insert(Actor::of(call.user()));
    if let Some(id) = call.route.parameters(head.uri.path()).next() {
        head.extensions.insert(EncodedId(id.to_owned()));
    }

    // The handler parses the body, but it is charged for its values here.
    let copy = |body: &ReceivedBody| Ok(Body::from(body.bytes().to_vec()));
    let body = call.receive_json(body, BODY_BYTES_MAX, copy).await?;
    let request = Request::from_parts(head, body);
    if !call.route.waits {
        call.reserve_page().await?;
        return Ok(handler.call(request, ()).await);
    }

    let response = handler.call(request, ()).await;
    Ok(response.map(|body| guard_body(call, body)))
}

/// Ends a streamed `body` when the server stops or the caller loses a permission.
///
/// The body ends without an error. The page reconnects, and learns the reason then.
fn guard_body(call: Arc<Call>, body: Body) -> Body {
    // The guard needs errors of the type `Problem`. Which one does not matter: all are discarded.
    let parts = body.into_data_stream().map_err(|_| Problem::panicked());
    let parts = call.guard_stream(parts).filter_map(|part| ready(part.ok()));
    Body::from_stream(parts.map(Ok::<_, std::convert::Infallible>))
}

/// Responds to the launcher's monitor with the report of a member.
pub(super) async fn report(call: Arc<Call>, request: Request<RequestBody>) -> Answer {
    // The body is the query of a monitor, which can rewrite the member's incidents and its settings
    // of alerts. So not even an operator may send one.
    if !call.is_from_launcher() {
        let problem = Problem::new(Code::Forbidden, "only the launcher can request reports");
        return Err(call.audit_refusal(problem));
    }

    let name = call.route.parameters(request.uri().path()).next().unwrap_or_default();
    let name = key::text(name)?.into_owned();

    let values_max = usize::MAX;
    let parse = |body: &ReceivedBody| {
        serde_json::from_slice(body.bytes())
            .map_err(|error| Problem::bad_request(error.to_string()))
    };
    let body = request.into_body();
    let query = call.receive_json_within(body, QUERY_BYTES_MAX, values_max, parse).await?;

    Ok(call.ask_member(Some(&name), Question::Report(query)).await?.into_response())
}

/// Returns the path at which a host's router has nested the routes; empty on a node.
fn nested_path(request: &Request<RequestBody>) -> &str {
    let nested = request.extensions().get::<NestedPath>().map_or("", NestedPath::as_str);
    nested.trim_end_matches('/')
}

/// Redirects to the first page.
#[allow(clippy::unused_async, reason = "a handler")]
pub(super) async fn redirect(call: Arc<Call>, request: Request<RequestBody>) -> Answer {
    monitor_of(&call)?;

    // A relative target keeps the path that a proxy has stripped. But a host's router shows `/axon`
    // and `/axon/` both as `/`, and no relative target is right for both.
    let nested = nested_path(&request);
    let is_ambiguous = !nested.is_empty() && request.uri().path() == "/";
    let target = if is_ambiguous { format!("{nested}/ui/") } else { "ui/".to_owned() };
    Ok(Redirect::temporary(&target).into_response())
}

/// Serves a page, or another file of the dashboard.
#[allow(clippy::unused_async, reason = "a handler")]
pub(super) async fn page(call: Arc<Call>, request: Request<RequestBody>) -> Answer {
    monitor_of(&call)?;
    let name = call.route.parameters(request.uri().path()).next().unwrap_or_default();
    let host = if nested_path(&request).is_empty() { UiHost::Node } else { UiHost::Service };
    Ui::BuiltIn.serve(host, name, request.headers()).ok_or_else(no_such_file)
}

/// Returns the error for a file that the dashboard does not have.
#[must_use]
pub fn no_such_file() -> Problem {
    Problem::new(Code::NotFound, "the dashboard has no such file")
}
