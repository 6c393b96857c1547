//! `/api/control`: the control API for scripts.
//!
//! Its requests start the same operations as `/api/v1`, with two differences. A request waits for a
//! running operation on the same node instead of failing. And it returns only when its own
//! operation has ended, or has reached a step that only waits.

use super::detached;
use crate::actions::{Actions, IfBusy, NewMembership, Started};
use crate::data_dir::manifest::{Decommission, Desired, NodeName};
use crate::error::ControlError;
use axon_dashboard::Overview;
use axon_dashboard::plan::NodeAction;
use axon_dashboard::wire::Exit;
use axon_server::dashboard::request::{Actor, Id, body};
use axon_server::wire::problem::Problem;
use axum::extract::State;
use axum::extract::rejection::BytesRejection;
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, get, post};
use axum::{Json, Router};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;

type Reply = Result<Json<Value>, Problem>;

pub fn routes(actions: Actions) -> Router {
    Router::new()
        .route("/api/control/nodes", get(nodes))
        .route("/api/control/add", post(add))
        .route("/api/control/start/{id}", act(NodeAction::Start))
        .route("/api/control/stop/{id}", act(NodeAction::Stop))
        .route("/api/control/delete/{id}", act(NodeAction::Decommission))
        .with_state(actions)
}

/// A node in the response to `GET /api/control/nodes`. Unknown values are `null`.
#[derive(Serialize)]
struct NodeReport {
    id: String,
    api_port: u16,
    /// `online` if it runs and responds, else `offline`.
    status: &'static str,
    /// Whether it is the leader, as far as is known: true for one node at most.
    is_leader: bool,
    node_id: Option<u64>,
    /// `voter`, `learner` or `none`, as the most up-to-date node reports.
    membership: Option<String>,
    /// Its Raft state, as it reports: `leader`, `follower`, `candidate` or `learner`.
    role: Option<String>,
    /// Whether it is ready to serve requests.
    ready: bool,
    term: Option<u64>,
    applied_index: Option<u64>,
    version: Option<String>,
    peer_port: u16,
    pid: Option<u32>,
    phase: &'static str,
    /// When the phase began, in milliseconds since 1970.
    since: u64,
    desired: Desired,
    decommission: Option<Decommission>,
    /// The current error, if any.
    error: Option<String>,
    last_exit: Option<Exit>,
}

/// Returns the launcher's nodes by name, as the dashboard shows them after asking all of them.
async fn report(Actions { supervisor, monitor, .. }: &Actions) -> BTreeMap<String, NodeReport> {
    monitor.refresh().await;
    let Overview { cluster, nodes } = monitor.state();
    let manifest = supervisor.manifest.get();
    let mut views = supervisor.nodes.views();

    let mut reports = BTreeMap::new();
    for node in nodes {
        let Some(spec) = manifest.nodes.iter().find(|spec| spec.name.as_str() == node.id) else {
            continue;
        };
        let Some(view) = views.remove(&node.id) else { continue };

        let report = NodeReport {
            id: node.id.clone(),
            api_port: spec.api_port,
            status: if view.online() { "online" } else { "offline" },
            is_leader: cluster.leader.as_ref() == Some(&node.id),
            node_id: node.node_id,
            membership: node.membership,
            role: node.role,
            ready: node.ready,
            term: node.term,
            applied_index: node.applied,
            version: node.version,
            peer_port: spec.peer_port,
            pid: view.pid,
            phase: view.phase.as_str(),
            since: view.since,
            desired: spec.desired,
            decommission: spec.decommission,
            error: view.error,
            last_exit: view.last_exit.map(|last| last.exit),
        };
        reports.insert(node.id, report);
    }
    reports
}

async fn nodes(State(actions): State<Actions>) -> Response {
    let cluster = actions.supervisor.manifest.get().cluster_id.to_string();
    ([("x-axon-cluster-id", cluster)], Json(report(&actions).await)).into_response()
}

#[derive(Deserialize)]
struct AddNodeBody {
    node_id: NodeName,
}

async fn add(
    State(actions): State<Actions>,
    Actor(actor): Actor,
    received: Result<Bytes, BytesRejection>,
) -> Reply {
    let expected = r#"{"node_id":"NAME"}"#;
    let AddNodeBody { node_id: name } = body(received, expected)?;
    let id = name.to_string();

    let starter = actions.clone();
    let start = async move { starter.add(&name, NewMembership::Voter, &actor).await };
    respond(&actions, id, start).await
}

/// Returns the route that runs `action` on the node in its path.
fn act(action: NodeAction) -> MethodRouter<Actions> {
    post(
        async move |State(actions): State<Actions>, Id(name): Id<NodeName>, Actor(actor): Actor| {
            let id = name.to_string();
            let starter = actions.clone();
            let start = async move { starter.act(action, &name, &actor, IfBusy::Wait).await };
            respond(&actions, id, start).await
        },
    )
}

/// Starts an operation, waits until it is done, and responds with the node as it is then.
async fn respond(
    actions: &Actions,
    id: String,
    start: impl Future<Output = Result<Started, ControlError>> + Send + 'static,
) -> Reply {
    detached(async move { start.await?.done().await }).await?;

    Ok(Json(match report(actions).await.remove(&id) {
        Some(node) => json!({ "id": id, "api_port": node.api_port, "status": node.status }),
        None => json!({ "id": id, "deleted": true }),
    }))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::auth::guard::AccessPolicy;
    use crate::data_dir::LauncherDir;
    use crate::http::api::router;
    use crate::launcher::Launcher;
    use axon_dashboard::ui::Ui;
    use axon_server::dashboard::request::BODY_BYTES_MAX;
    use axum::body::Body;
    use axum::http::Request;
    use http_body_util::BodyExt;
    use tower::ServiceExt;

    /// A cluster that does not exist yet, with a server program that fails immediately.
    fn app() -> (tempfile::TempDir, Router) {
        let directory = tempfile::tempdir().unwrap();
        let data = LauncherDir::open(&directory.path().join("axon-data")).unwrap();
        let launcher = Launcher::open(
            data,
            "/bin/false".into(),
            26_100,
            2,
            &AccessPolicy::Loopback,
            Vec::new(),
        );
        let app = router(&launcher.unwrap(), Ui::BuiltIn);
        (directory, app)
    }

    async fn ask(app: &Router, method: &str, path: &str, body: &str) -> (u16, Value) {
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header("host", "127.0.0.1:8080")
            .body(Body::from(body.to_owned()))
            .unwrap();

        let response = app.clone().oneshot(request).await.unwrap();
        let status = response.status().as_u16();
        let kind = response.headers()["content-type"].to_str().unwrap().to_owned();
        let body = response.into_body().collect().await.unwrap().to_bytes();
        let value: Value = serde_json::from_slice(&body).unwrap();
        if status >= 400 {
            assert_eq!(kind, "application/problem+json");
            assert_eq!(value["status"], status);
            for field in ["type", "title", "error", "code", "retryable", "outcome", "details"] {
                assert!(value.get(field).is_some(), "{field} in {value}");
            }
        }
        (status, value)
    }

    #[tokio::test]
    async fn nodes_are_a_map_by_name() {
        let (_directory, app) = app();
        let (status, nodes) = ask(&app, "GET", "/api/control/nodes", "").await;
        assert_eq!(status, 200);
        assert_eq!(nodes.as_object().unwrap().len(), 2);
        let node = &nodes["node2"];
        assert_eq!((&node["id"], &node["api_port"]), (&json!("node2"), &json!(26_110)));
        assert_eq!((&node["status"], &node["is_leader"]), (&json!("offline"), &json!(false)));
        assert_eq!(node["node_id"], Value::Null);
    }

    #[tokio::test]
    async fn a_rejected_request_gets_a_problem_document() {
        let (_directory, app) = app();
        let long = format!("{{\"node_id\":\"{}\"}}", "x".repeat(BODY_BYTES_MAX));
        for (method, path, body, status, code) in [
            ("POST", "/api/control/stop/nobody", "", 404, "not_found"),
            ("POST", "/api/control/start/..%2fnode1", "", 400, "bad_request"),
            ("POST", "/api/control/delete/%2e%2e", "", 400, "bad_request"),
            ("POST", "/api/control/stop/n%C3%B6de", "", 400, "bad_request"),
            (
                "POST",
                &format!("/api/control/delete/{}", "x".repeat(10_000)),
                "",
                400,
                "bad_request",
            ),
            ("POST", "/api/control/add", r#"{"node_id":""}"#, 400, "bad_request"),
            ("POST", "/api/control/add", r#"{"node_id":"../x"}"#, 400, "bad_request"),
            ("POST", "/api/control/delete/nobody", "", 404, "not_found"),
            ("POST", "/api/control/delete/node1", "", 409, "conflict"),
            ("POST", "/api/control/add", r#"{"node_id":"node1"}"#, 409, "conflict"),
            ("POST", "/api/control/add", r#"{"node_id":"No"}"#, 400, "bad_request"),
            ("POST", "/api/control/add", "", 400, "bad_request"),
            ("POST", "/api/control/add", &long, 413, "too_large"),
            ("GET", "/api/control/add", "", 405, "method_not_allowed"),
            ("POST", "/nodes", "", 405, "method_not_allowed"),
            ("GET", "/api/control/nothing", "", 404, "not_found"),
            ("GET", "/api/v1/operations/%FF", "", 400, "bad_request"),
            ("GET", "/api/v1/operations/x", "", 400, "bad_request"),
            ("GET", "/api/v1/nodes/%FF/logs", "", 400, "bad_request"),
            ("GET", "/api/v1/nodes/node1/logs?lines=%2B1", "", 400, "bad_request"),
            ("GET", "/api/v1/events?limit=%2B1", "", 400, "bad_request"),
            ("GET", "/api", "", 404, "not_found"),
            ("GET", "/_app/immutable/old.js", "", 404, "not_found"),
        ] {
            let (got, problem) = ask(&app, method, path, body).await;
            assert_eq!((got, &problem["code"]), (status, &json!(code)), "{method} {path}");
        }
    }

    #[tokio::test]
    async fn a_stopped_node_can_be_stopped_and_a_failed_start_has_a_reason() {
        let (_directory, app) = app();
        for _ in 0..2 {
            let (status, node) = ask(&app, "POST", "/api/control/stop/node1", "").await;
            assert_eq!((status, &node["status"]), (200, &json!("offline")));
        }
        let (status, problem) = ask(&app, "POST", "/api/control/start/node1", "").await;
        assert_eq!((status, &problem["code"]), (500, &json!("start_failed")));
        let (_, nodes) = ask(&app, "GET", "/api/control/nodes", "").await;
        assert_eq!(nodes["node1"]["last_exit"]["code"], 1);
        assert_eq!(nodes["node1"]["desired"], "running");
        assert_eq!(ask(&app, "POST", "/api/control/stop/node1", "").await.0, 200);
    }
}
