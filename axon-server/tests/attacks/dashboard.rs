//! The dashboard's routes on real nodes, without a launcher.

use super::SecuredCluster;
use axon_testkit::harness::http::Client;
use axon_testkit::harness::running::Running;
use axon_testkit::until;
use axum::routing::post;
use axum::{Json, Router};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

/// Starts a webhook. Returns its URL and the messages that it receives.
async fn webhook() -> (String, UnboundedReceiver<Value>) {
    let (sender, messages) = unbounded_channel();
    let receive = async move |Json(message): Json<Value>| sender.send(message).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/hook", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, Router::new().route("/hook", post(receive))).into_future());
    (url, messages)
}

impl SecuredCluster {
    /// Starts two more nodes, and waits until the first one sees three voters online.
    async fn grow(&self) -> [Running; 2] {
        let nodes = ["n2", "n3"].map(|name| self.join(name, &[]));
        let is_grown = async || (self.get("/api/v1/cluster").await["online"] == 3).then_some(());
        until("three voters are online", is_grown).await;
        nodes
    }

    async fn get(&self, path: &str) -> Value {
        self.ok("root", "GET", path, &Value::Null).await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "expensive"]
async fn one_node_sends_each_alert_and_so_does_a_node_without_a_quorum() {
    let cluster = SecuredCluster::start(&[]).await;
    let [second, third] = cluster.grow().await;
    assert_eq!(cluster.get("/v1/status?node=n3").await["name"], "n3");
    let (url, mut messages) = webhook().await;
    let mut settings = cluster.get("/api/v1/alerts").await;
    settings["webhook"] = json!({"url": url});
    cluster.ok("root", "PATCH", "/v1/settings", &json!({"name": "production"})).await;
    cluster.ok("root", "PUT", "/api/v1/alerts", &settings).await;

    let mut next = async || until("an alert arrives", async || messages.try_recv().ok()).await;
    drop(third);
    let alert = next().await;
    assert_eq!(alert["cluster"], "production");
    assert_eq!(
        [&alert["incident"]["kind"], &alert["incident"]["node"]],
        ["member_unreachable", "n3"]
    );
    // The second node knows the same incident, and that its alert was sent.
    let is_shared = async || {
        let answer =
            second.request_with("GET", "/api/v1/incidents", &cluster.headers("root"), "")?;
        let incidents = answer.try_json().ok()?;
        (incidents[0]["alerted"] != Value::Null).then_some(incidents)
    };
    let incidents = until("the second node knows of the alert", is_shared).await;
    assert_eq!(incidents.as_array().unwrap().len(), 1, "{incidents}");

    drop(second);
    assert_eq!(next().await["incident"]["kind"], "no_quorum");
    assert_eq!(cluster.get("/api/v1/cluster").await["health"], "no_quorum");
    assert_eq!(cluster.get("/api/v1/nodes/n2").await["state"], "unreachable");
    assert_eq!(cluster.call("", "GET", "/ui/nodes", "").await.status, 200);
    // The first request of the Rust client for a write.
    assert_eq!(cluster.call("root", "POST", "/v1/sessions", "").await.status, 503);
    let is_counted = async || cluster.get("/api/v1/incidents").await[0]["failed_requests"].as_u64();
    until("the outage counts the request", is_counted).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_space_is_summed_up_by_folder_in_parts() {
    let cluster = SecuredCluster::start(&[]).await;
    for part in 0..6 {
        let put =
            |number| json!({"put": {"key": format!("b/{part}{number:02}/key"), "value": "v"}});
        let txn = json!({"success": (0..100).map(put).collect::<Value>()});
        cluster.ok("root", "POST", "/v1/txn", &txn).await;
    }
    cluster.ok("root", "PUT", "/v1/kv/top", &json!(12)).await;
    let folders = json!([{"prefix": "b/", "keys": 600, "bytes": 6_000}, {"prefix": "", "keys": 1, "bytes": 5}]);
    assert_eq!(cluster.get("/v1/space").await, json!({"folders": folders, "next": null}));

    let first = cluster.get("/v1/space?prefix=b/").await;
    let rest = cluster
        .get(&format!("/v1/space?prefix=b/&cursor={}", first["next"].as_str().unwrap()))
        .await;
    let lengths = [&first, &rest].map(|part| part["folders"].as_array().unwrap().len());
    assert_eq!((lengths, &rest["folders"][0]["prefix"]), ([500, 100], &json!("b/500/")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_the_dashboard_serves_and_stores_nothing_of_it() {
    let cluster = SecuredCluster::start(&["--dashboard=false"]).await;
    for path in ["/", "/ui/", "/api/v1/cluster"] {
        cluster.call("root", "GET", path, "").await.assert_problem(404, "not_found");
    }
    assert!(!cluster.root.path().join("n1/dashboard").exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_monitor_cannot_take_all_streams() {
    let mut cluster = SecuredCluster::start(&[]).await;
    cluster.add_user("monitor", &json!([{"allow": "monitor"}])).await;
    let open = async |user: &str| {
        let client = Client::to(cluster.node.api);
        let (head, stream) = client.open("/api/v1/stream", &cluster.headers(user)).await;
        (head.status == 200).then_some(stream)
    };

    let mut streams = Vec::new();
    for _ in 0..64 {
        streams.push(open("monitor").await.unwrap());
    }
    assert!(open("monitor").await.is_none());
    assert!(open("root").await.is_some(), "another user is locked out");

    streams.clear();
    until("closed streams are free again", async || open("monitor").await).await;
}

/// A browser removes these segments from a URL, so the dashboard could not revoke such a token.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_user_role_or_token_is_named_like_a_dot_segment() {
    let cluster = SecuredCluster::start(&[]).await;
    let begin = json!({"source": {"id": "1", "start_revision": 1}, "revision": 1});
    cluster.ok("root", "POST", "/v1/migration/begin", &begin).await;

    let mut failures = Vec::new();
    for (name, status) in [(".", 400), ("..", 400), ("...", 200)] {
        let account = json!({"password_hash": null, "roles": []});
        let new_user = json!({"name": name, "options": {"no_password": true}});
        let mut requests = vec![
            ("POST", "/v1/tokens".to_owned(), json!({"name": name})),
            ("POST", "/v3/auth/user/add".into(), new_user),
            ("POST", "/v3/auth/role/add".into(), json!({"name": name})),
            ("PUT", format!("/v1/users/{name}"), json!({"roles": []})),
            ("PUT", format!("/v1/roles/{name}"), json!({"permissions": []})),
        ];
        if status == 400 {
            for finish in [
                json!({"revision": 1, "users": {name: account}, "roles": {}}),
                json!({"revision": 1, "users": {}, "roles": {name: []}}),
            ] {
                requests.push(("POST", "/v1/migration/finish".into(), finish));
            }
        }

        for (method, path, body) in requests {
            let answer = cluster.call("root", method, &path, &body.to_string()).await;
            if answer.status != status {
                failures.push(format!("{method} {path} {body}: {}", answer.status));
            }
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}
