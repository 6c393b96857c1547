//! The routes of nodes and operations, with a cluster that does not exist yet.
#![allow(clippy::unwrap_used, reason = "tests")]
use crate::data_dir::LauncherDir;
use crate::http::api::router;
use crate::launcher::Launcher;
use axon_dashboard::ui::Ui;
use axon_server::dashboard::request::BODY_BYTES_MAX;
use axum::Router;
use axum::body::Body;
use axum::http::Request;
use http_body_util::BodyExt;
use serde_json::{Value, json};
use tower::ServiceExt;

/// A cluster that does not exist yet, with a server program that fails immediately.
fn app(base_port: u16) -> (tempfile::TempDir, Launcher, Router) {
    let directory = tempfile::tempdir().unwrap();
    let data = LauncherDir::open(&directory.path().join("axon-data")).unwrap();
    let access = crate::auth::guard::AccessPolicy::Loopback;
    let launcher =
        Launcher::open(data, "/bin/false".into(), base_port, 2, &access, Vec::new()).unwrap();
    let app = router(&launcher, Ui::BuiltIn);
    (directory, launcher, app)
}

async fn ask(app: &Router, method: &str, path: &str, body: &str) -> (u16, Option<String>, Value) {
    let request = Request::builder()
        .method(method)
        .uri(path)
        .header("host", "127.0.0.1:8080")
        // No client chooses the name under which it acts.
        .header("x-axon-actor", "mallory")
        .body(Body::from(body.to_owned()))
        .unwrap();

    let response = app.clone().oneshot(request).await.unwrap();
    let status = response.status().as_u16();
    let location = response.headers().get("location").map(|v| v.to_str().unwrap().to_owned());
    let body = response.into_body().collect().await.unwrap().to_bytes();
    (status, location, serde_json::from_slice(&body).unwrap())
}

#[tokio::test]
async fn a_bad_id_is_rejected_everywhere_and_changes_nothing() {
    let (_directory, launcher, app) = app(26_200);
    let before = launcher.actions.supervisor.manifest.get();
    let long = "x".repeat(10 << 10);
    let ids = ["%2e%2e", "..%2fnode1", "..", "", "%00", "n%C3%B6de", "%FF", "Node1", "-a", &long];

    for id in ids {
        for path in [
            format!("/api/v1/nodes/{id}/actions/decommission"),
            format!("/api/v1/nodes/{id}/actions/stop?dry_run=true"),
            format!("/api/control/delete/{id}"),
            format!("/api/control/stop/{id}"),
            format!("/api/control/start/{id}"),
        ] {
            let (status, _, problem) = ask(&app, "POST", &path, "").await;
            let code = problem["code"].as_str().unwrap();
            assert_eq!(
                (status, code),
                (400, "bad_request"),
                "{} {problem}",
                &path[..path.len().min(60)]
            );
        }
    }

    for id in ["../x", "", "..", "ö", "Node", &"x".repeat(2_000), "a\u{0}"] {
        let body = json!({ "id": id }).to_string();
        assert_eq!(ask(&app, "POST", "/api/v1/nodes", &body).await.0, 400, "{id:?}");
    }
    assert_eq!(launcher.actions.supervisor.manifest.get(), before);
    assert!(launcher.actions.operations.list().is_empty());
}

#[tokio::test]
async fn invalid_requests_are_rejected() {
    let (_directory, _launcher, app) = app(26_300);
    let long = format!("{{\"id\":\"{}\"}}", "x".repeat(BODY_BYTES_MAX));
    for (method, path, body, status, code) in [
        ("POST", "/api/v1/nodes", "", 400, "bad_request"),
        ("POST", "/api/v1/nodes", r#"{"id":"a","port":1}"#, 400, "bad_request"),
        ("POST", "/api/v1/nodes", r#"{"id":"a","membership":"king"}"#, 400, "bad_request"),
        ("POST", "/api/v1/nodes?dry_run=true", r#"{"id":"a"}"#, 400, "bad_request"),
        ("POST", "/api/v1/nodes", &long, 413, "too_large"),
        ("POST", "/api/v1/nodes", r#"{"id":"node1"}"#, 409, "conflict"),
        ("POST", "/api/v1/nodes/node1/actions/explode", "", 404, "not_found"),
        ("POST", "/api/v1/nodes/node9/actions/stop", "", 404, "not_found"),
        ("POST", "/api/v1/nodes/node9/actions/stop?dry_run=true", "", 404, "not_found"),
        ("POST", "/api/v1/nodes/node1/actions/stop?force=true", "", 400, "bad_request"),
        ("POST", "/api/v1/nodes/node1/actions/stop?dry_run=yes", "", 400, "bad_request"),
        ("POST", "/api/v1/nodes/node1/actions/stop", r#"{"force":true}"#, 400, "bad_request"),
        ("POST", "/api/v1/nodes/node1/actions/stop", "now", 400, "bad_request"),
        ("GET", "/api/v1/nodes/node1/actions/stop", "", 405, "method_not_allowed"),
        ("GET", "/api/v1/nodes/node9", "", 404, "not_found"),
        ("GET", "/api/v1/nodes/..%2fnode1", "", 400, "bad_request"),
        ("POST", "/api/v1/actions/rolling_restart?all=1", "", 400, "bad_request"),
        ("GET", "/api/v1/operations/7", "", 404, "not_found"),
        ("GET", "/api/v1/operations/first", "", 400, "bad_request"),
        ("POST", "/api/v1/operations/7/cancel", "", 404, "not_found"),
    ] {
        let (got, _, problem) = ask(&app, method, path, body).await;
        assert_eq!((got, &problem["code"]), (status, &json!(code)), "{method} {path} {problem}");
    }
}

#[tokio::test]
async fn a_dry_run_and_the_action_are_rejected_alike_and_each_action_is_an_event() {
    let (_directory, launcher, app) = app(26_400);
    let path = "/api/v1/nodes/node1/actions/decommission";
    let (status, _, dry) = ask(&app, "POST", &format!("{path}?dry_run=true"), "").await;
    assert_eq!((status, &dry["allowed"], &dry["effect"]), (200, &json!(false), &Value::Null));
    let (status, _, problem) = ask(&app, "POST", path, "{}").await;
    assert_eq!((status, &problem["error"]), (409, &dry["reason"]));
    let event = launcher.actions.supervisor.events.latest(0, 1).remove(0);
    assert_eq!((event.kind.as_str(), event.actor.as_str()), ("decommission", "api"));
    assert_eq!(event.node.as_deref(), Some("node1"));

    // No node responds, so the effect on the quorum is unknown.
    let (status, _, dry) =
        ask(&app, "POST", "/api/v1/actions/rolling_restart?dry_run=true", "").await;
    assert_eq!((status, &dry["allowed"]), (200, &json!(false)));
    let (status, _, problem) = ask(&app, "POST", "/api/v1/actions/rolling_restart", "").await;
    assert_eq!((status, &problem["error"]), (503, &dry["reason"]));
}

#[tokio::test]
async fn an_action_is_an_operation_that_can_be_awaited() {
    let (_directory, launcher, app) = app(26_500);
    let path = "/api/v1/nodes/node1/actions/start";
    let (status, location, begun) = ask(&app, "POST", path, "").await;
    assert_eq!((status, &begun["state"], &begun["actor"]), (202, &json!("running"), &json!("api")));
    let location = location.unwrap();
    assert_eq!(location, format!("/api/v1/operations/{}", begun["id"]));

    let ended =
        launcher.actions.operations.until_ended(1, std::time::Duration::from_secs(30)).await;
    assert!(ended.unwrap().error.unwrap().contains("node1 failed to start"));
    let (_, _, shown) = ask(&app, "GET", &location, "").await;
    assert_eq!(
        (&shown["state"], &shown["steps"][0]["state"]),
        (&json!("failed"), &json!("failed"))
    );

    let (status, _, stopped) =
        ask(&app, "POST", "/api/v1/nodes/node1/actions/stop?wait=true", "").await;
    assert_eq!((status, &stopped["state"]), (200, &json!("done")));
    let (_, _, node) = ask(&app, "GET", "/api/v1/nodes/node1", "").await;
    assert_eq!((&node["state"], &node["desired_running"]), (&json!("stopped"), &json!(false)));
    let (_, _, listed) = ask(&app, "GET", "/api/v1/operations", "").await;
    assert_eq!((&listed[0]["kind"], &listed[1]["kind"]), (&json!("stop"), &json!("start")));
    let (status, _, refused) = ask(&app, "POST", "/api/v1/operations/1/cancel", "").await;
    assert_eq!((status, &refused["code"]), (409, &json!("conflict")));

    let mut kinds = Vec::new();
    for event in launcher.actions.supervisor.events.latest(0, 99) {
        if event.kind == "crashed" {
            assert_eq!(event.exit.unwrap().code, Some(1));
        }
        kinds.push((event.kind, event.actor));
    }
    for expected in
        [("start", "api"), ("started", "launcher"), ("crashed", "launcher"), ("stop", "api")]
    {
        let expected = (expected.0.to_owned(), expected.1.to_owned());
        assert!(kinds.contains(&expected), "{expected:?} in {kinds:?}");
    }
}
