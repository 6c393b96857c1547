//! The state of the cluster, its metrics, incidents and alerts.

use super::request::{Actor, Id, body};
use crate::api::rest::params::Params;
use crate::wire::problem::{Code, Problem};
use axon_core::config::validate_name;
use axon_dashboard::plan::{ClusterPhase, NodeAction, decide};
use axon_dashboard::wire::{AlertSettings, Cluster, DryRun, Incident, MetricsPage, Node, millis};
use axon_dashboard::{Delivery, Monitor};
use axum::extract::RawQuery;
use axum::extract::rejection::BytesRejection;
use axum::{Extension, Json};
use bytes::Bytes;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// Extracts the monitor of a request.
pub(super) type SharedMonitor = Extension<Arc<Monitor>>;
type Answer<T> = Result<Json<T>, Problem>;

pub(crate) async fn cluster(monitor: SharedMonitor) -> Json<Cluster> {
    Json(monitor.state().cluster)
}

pub(crate) async fn nodes(monitor: SharedMonitor) -> Json<Vec<Node>> {
    Json(monitor.state().nodes)
}

pub(crate) async fn node(monitor: SharedMonitor, Id(name): Id<String>) -> Answer<Node> {
    let nodes = monitor.state().nodes;
    let node = nodes.into_iter().find(|node| node.id == name);
    node.map(Json).ok_or_else(|| unknown_node(&name))
}

/// Returns what an action that needs no launcher would do.
pub(crate) async fn plan(
    monitor: SharedMonitor,
    Id(name): Id<String>,
    RawQuery(query): RawQuery,
) -> Answer<DryRun> {
    let mut params = Params::parse(query.as_deref())?;
    let actions = [NodeAction::Promote, NodeAction::Transfer, NodeAction::Decommission];
    let action = params.choice("action", &actions.map(|action| (action.as_str(), action)))?;
    let action = action.ok_or_else(|| Problem::bad_request("the `action` parameter is missing"))?;
    params.finish()?;

    // Only a launcher knows whether a node has no data yet.
    let has_no_data = |_name: &str| false;
    let cluster = monitor.cluster_state(ClusterPhase::Formed, has_no_data);
    Ok(Json(decide(&cluster, action, &name).ok_or_else(|| unknown_node(&name))?.dry_run))
}

/// Returns 404, or 400 for a name that no node can have.
fn unknown_node(name: &str) -> Problem {
    if validate_name(name).is_err() {
        return Problem::bad_request("the path does not contain a valid node name");
    }

    Problem::new(Code::NotFound, "there is no such node")
}

pub(crate) async fn metrics(
    monitor: SharedMonitor,
    RawQuery(query): RawQuery,
) -> Answer<MetricsPage> {
    let mut params = Params::parse(query.as_deref())?;
    let since =
        params.time("since")?.unwrap_or_else(|| SystemTime::now() - Duration::from_hours(1));
    let until = params.time("until")?.map_or(u64::MAX, millis);
    params.finish()?;

    Ok(Json(monitor.metrics(millis(since), until)))
}

pub(crate) async fn incidents(monitor: SharedMonitor) -> Json<Vec<Incident>> {
    Json(monitor.incidents())
}

pub(crate) async fn settings(monitor: SharedMonitor) -> Json<AlertSettings> {
    Json(monitor.settings())
}

pub(crate) async fn set_settings(
    monitor: SharedMonitor,
    Actor(actor): Actor,
    received: Result<Bytes, BytesRejection>,
) -> Answer<AlertSettings> {
    let settings: AlertSettings = body(received, "the settings, in the format that GET returns")?;
    monitor.set_settings(settings.clone(), &actor).map_err(Problem::bad_request)?;
    Ok(Json(settings))
}

/// Sends a test message to the webhook, and responds when it was accepted.
pub(crate) async fn test_alert(monitor: SharedMonitor) -> Answer<Value> {
    let error = match monitor.test_alert().await {
        Delivery::Accepted => return Ok(Json(json!({ "delivered": true }))),
        Delivery::Failed => {
            "the webhook did not accept the message: check its URL, headers and certificate"
        }
        Delivery::NoWebhook => "no webhook is configured",
    };
    Err(Problem::new(Code::Conflict, error))
}
