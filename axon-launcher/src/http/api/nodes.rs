//! `/api/v1/nodes`, `/api/v1/actions`: actions on the nodes that the launcher runs.
//!
//! `?dry_run=true` returns what an action would do. Otherwise the action starts, and the response
//! is 202 with its operation. With `?wait=true`, it is 200 once the operation has ended.

use super::detached;
use crate::actions::{Actions, IfBusy, NewMembership, Started};
use crate::data_dir::manifest::NodeName;
use crate::error::ControlError;
use axon_dashboard::plan::NodeAction;
use axon_dashboard::wire::Progress;
use axon_server::dashboard::request::{Actor, Id, body};
use axon_server::params::Params;
use axon_server::wire::problem::{Code, Problem};
use axum::extract::rejection::BytesRejection;
use axum::extract::{Path, RawQuery, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use axum::{Json, Router};
use bytes::Bytes;
use serde::Deserialize;
use std::time::Duration;

/// The longest wait for the end of an operation; then the response is 202.
const WAIT_MAX: Duration = Duration::from_mins(2);

pub fn routes(actions: Actions) -> Router {
    Router::new()
        .route("/api/v1/nodes", post(add))
        .route("/api/v1/nodes/{id}/actions/{action}", post(act))
        .route("/api/v1/actions/rolling_restart", post(rolling_restart))
        .with_state(actions)
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Empty {}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct NewNode {
    id: NodeName,
    #[serde(default)]
    membership: NewMembership,
}

async fn add(
    State(actions): State<Actions>,
    RawQuery(query): RawQuery,
    Actor(actor): Actor,
    received: Result<Bytes, BytesRejection>,
) -> Result<Response, Problem> {
    let mut params = Params::parse(query.as_deref())?;
    let wait = params.flag("wait")?;
    params.finish()?;

    let expected = r#"{"id":"NAME","membership":"voter"|"learner"}"#;
    let NewNode { id: name, membership } = body(received, expected)?;

    let starter = actions.clone();
    respond(&actions, wait, async move { starter.add(&name, membership, &actor).await }).await
}

async fn act(
    State(actions): State<Actions>,
    Id(name): Id<NodeName>,
    Path((_, action)): Path<(String, String)>,
    RawQuery(query): RawQuery,
    Actor(actor): Actor,
    received: Result<Bytes, BytesRejection>,
) -> Result<Response, Problem> {
    let action: NodeAction = serde_json::from_value(action.into())
        .map_err(|error| Problem::new(Code::NotFound, error.to_string()))?;
    let Flags { dry_run, wait } = Flags::parse(query.as_deref())?;
    check_empty(received)?;
    if dry_run {
        return Ok(Json(actions.dry_run(action, &name).await?).into_response());
    }

    let starter = actions.clone();
    let start = async move { starter.act(action, &name, &actor, IfBusy::Fail).await };
    respond(&actions, wait, start).await
}

async fn rolling_restart(
    State(actions): State<Actions>,
    RawQuery(query): RawQuery,
    Actor(actor): Actor,
    received: Result<Bytes, BytesRejection>,
) -> Result<Response, Problem> {
    let Flags { dry_run, wait } = Flags::parse(query.as_deref())?;
    check_empty(received)?;
    if dry_run {
        return Ok(Json(actions.dry_rolling_restart().await).into_response());
    }

    let starter = actions.clone();
    respond(&actions, wait, async move { starter.rolling_restart(&actor).await }).await
}

/// The query parameters of an action.
struct Flags {
    dry_run: bool,
    wait: bool,
}

impl Flags {
    fn parse(query: Option<&str>) -> Result<Self, Problem> {
        let mut params = Params::parse(query)?;
        let flags = Self { dry_run: params.flag("dry_run")?, wait: params.flag("wait")? };
        params.finish()?;
        Ok(flags)
    }
}

/// Checks that a body is empty, or an empty object.
fn check_empty(received: Result<Bytes, BytesRejection>) -> Result<(), Problem> {
    if received.as_ref().is_ok_and(|received| received.trim_ascii().is_empty()) {
        return Ok(());
    }
    let expected = "empty, or {}";
    let Empty {} = body(received, expected)?;
    Ok(())
}

/// Starts an operation and responds with it.
async fn respond(
    actions: &Actions,
    wait: bool,
    start: impl Future<Output = Result<Started, ControlError>> + Send + 'static,
) -> Result<Response, Problem> {
    let mut operation = detached(start).await?.operation;
    if wait {
        let ended = actions.operations.until_ended(operation.id, WAIT_MAX).await;
        operation = ended.unwrap_or(operation);
    }

    let running = operation.state == Progress::Running;
    let status = if running { StatusCode::ACCEPTED } else { StatusCode::OK };
    let location = format!("/api/v1/operations/{}", operation.id);
    Ok((status, [(header::LOCATION, location)], Json(operation)).into_response())
}

#[cfg(test)]
mod tests;
