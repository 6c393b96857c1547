//! Users, roles and tokens: every route as clients with different permissions.

use crate::common::{Answer, Server};
use axon_core::types::LeaseId;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub const PASSWORD: &str = "correct horse battery staple";

/// The clients: nobody, and users with no role, with `read` or `write` for `a/`, with `operator`, with `admin`.
const CLIENTS: [&str; 6] = ["nobody", "plain", "reader", "writer", "operator", "root"];
const SIGNED_IN: &str = "plain reader writer operator root";

/// Each operation with a request and the clients that are allowed to send it. An operation may have several
/// lines.
const TABLE: &[(&str, &str, &str, &str)] = &[
    // First: a write of its key detaches it from the lease.
    ("GET /v1/leases/{id}", "/v1/leases/a", "", "reader"),
    ("GET /v1/leases/{id}", "/v1/leases/b", "", ""),
    ("POST /v1/leases/{id}/keepalive", "/v1/leases/a/keepalive", "", SIGNED_IN),
    ("DELETE /v1/leases/{id}", "/v1/leases/b", "", ""),
    ("DELETE /v1/leases/{id}", "/v1/leases/99", "", SIGNED_IN),
    ("GET /v1/leases", "/v1/leases", "", ""),
    ("POST /v1/leases", "/v1/leases", r#"{"ttl":60}"#, SIGNED_IN),
    ("GET /v1/locks/{name}", "/v1/locks/a", "", "reader"),
    ("GET /v1/locks/{name}", "/v1/locks/b", "", ""),
    ("POST /v1/locks/{name}", "/v1/locks/a", "{}", "writer"),
    ("POST /v1/locks/{name}", "/v1/locks/b", "{}", ""),
    ("DELETE /v1/locks/{name}", "/v1/locks/a?token=99", "", "writer"),
    ("DELETE /v1/locks/{name}", "/v1/locks/b?token=99", "", ""),
    ("GET /v1/elections/{name}", "/v1/elections/a/1", "", "reader"),
    ("GET /v1/elections/{name}", "/v1/elections/b", "", ""),
    ("POST /v1/elections/{name}", "/v1/elections/a/1", r#"{"value":"v"}"#, "writer"),
    ("POST /v1/elections/{name}", "/v1/elections/b", r#"{"value":"v"}"#, ""),
    ("PUT /v1/elections/{name}", "/v1/elections/a/1?token=99", r#"{"value":"v"}"#, "writer"),
    ("PUT /v1/elections/{name}", "/v1/elections/b?token=99", r#"{"value":"v"}"#, ""),
    ("DELETE /v1/elections/{name}", "/v1/elections/a/1?token=99", "", "writer"),
    ("DELETE /v1/elections/{name}", "/v1/elections/b?token=99", "", ""),
    ("GET /kv/{key}", "/kv/a/1", "", "reader"),
    ("GET /kv/{key}", "/kv/b/1", "", ""),
    ("PUT /kv/{key}", "/kv/a/1", r#"{"value":"v"}"#, "writer"),
    ("PUT /kv/{key}", "/kv/b/1", r#"{"value":"v"}"#, ""),
    ("DELETE /kv/{key}", "/kv/a/1", "", "writer"),
    ("DELETE /kv/{key}", "/kv/b/1", "", ""),
    ("GET /kv", "/kv", "", ""),
    ("GET /v1/kv/{key}", "/v1/kv/a/1", "", "reader"),
    ("GET /v1/kv/{key}", "/v1/kv/a", "", ""),
    ("PUT /v1/kv/{key}", "/v1/kv/a/1", "v", "writer"),
    ("PUT /v1/kv/{key}", "/v1/kv/b/1", "v", ""),
    ("PUT /v1/kv/{key}", "/v1/kv/a/1?lease=a", "v", "writer"),
    ("PUT /v1/kv/{key}", "/v1/kv/b/1?lease=a", "v", ""),
    ("DELETE /v1/kv/{key}", "/v1/kv/a/1", "", "writer"),
    ("DELETE /v1/kv/{key}", "/v1/kv/b/1", "", ""),
    ("GET /v1/kv", "/v1/kv?prefix=a/", "", "reader"),
    ("GET /v1/kv", "/v1/kv?prefix=a/&count_only=true", "", "reader"),
    ("GET /v1/kv", "/v1/kv?start=a/1&end=a/2", "", "reader"),
    ("GET /v1/kv", "/v1/kv?prefix=a", "", ""),
    ("GET /v1/kv", "/v1/kv?start=a/1&end=b", "", ""),
    ("GET /v1/kv", "/v1/kv", "", ""),
    ("DELETE /v1/kv", "/v1/kv?prefix=a/", "", "writer"),
    ("DELETE /v1/kv", "/v1/kv?confirm=all", "", ""),
    ("GET /v1/history/{key}", "/v1/history/a/1", "", "reader"),
    ("GET /v1/history/{key}", "/v1/history/b/1", "", ""),
    ("POST /v1/txn", "/v1/txn", r#"{"success":[{"get":{"key":"a/1"}}]}"#, "reader"),
    ("POST /v1/txn", "/v1/txn", r#"{"success":[{"put":{"key":"a/1","value":"v"}}]}"#, "writer"),
    (
        "POST /v1/txn",
        "/v1/txn",
        r#"{"success":[{"put":{"key":"b/1","value":"v","lease":"a"}}]}"#,
        "",
    ),
    ("POST /v1/txn", "/v1/txn", r#"{"failure":[{"get":{"key":"b/1"}}]}"#, ""),
    (
        "POST /v1/txn",
        "/v1/txn",
        r#"{"failure":[{"txn":{"success":[{"delete_range":{"prefix":"b"}}]}}]}"#,
        "",
    ),
    (
        "POST /v1/txn",
        "/v1/txn",
        r#"{"compare":[{"key":"b/1","target":"version","op":"=","version":0}]}"#,
        "",
    ),
    ("GET /v1/watch", "/v1/watch?prefix=a/", "", "reader"),
    ("GET /v1/watch", "/v1/watch?key=b", "", ""),
    ("GET /v1/watch", "/v1/watch", "", ""),
    ("GET /v1/snapshot", "/v1/snapshot", "", "operator"),
    ("GET /v1/status", "/v1/status", "", "operator"),
    ("GET /v1/members", "/v1/members", "", "operator"),
    ("DELETE /v1/members/{id}", "/v1/members/99", "", "operator"),
    ("POST /v1/members/{id}/promote", "/v1/members/99/promote", "", "operator"),
    ("POST /v1/leader/transfer", "/v1/leader/transfer", "", "operator"),
    ("GET /v1/events", "/v1/events", "", "operator"),
    ("GET /metrics", "/metrics", "", "operator"),
    ("GET /v1/users", "/v1/users", "", "root"),
    ("PUT /v1/users/{name}", "/v1/users/new", "{}", "root"),
    ("DELETE /v1/users/{name}", "/v1/users/missing", "", "root"),
    ("GET /v1/roles", "/v1/roles", "", "root"),
    ("PUT /v1/roles/{name}", "/v1/roles/new", r#"{"permissions":[]}"#, "root"),
    ("DELETE /v1/roles/{name}", "/v1/roles/missing", "", "root"),
    ("GET /v1/tokens", "/v1/tokens", "", SIGNED_IN),
    ("GET /v1/tokens", "/v1/tokens?user=reader", "", "reader root"),
    ("GET /v1/tokens", "/v1/tokens?user=*", "", "root"),
    ("POST /v1/tokens", "/v1/tokens", r#"{"name":"t"}"#, SIGNED_IN),
    ("POST /v1/tokens", "/v1/tokens", r#"{"name":"t","user":"root"}"#, "root"),
    ("DELETE /v1/tokens/{user}/{name}", "/v1/tokens/reader/missing", "", "reader root"),
    ("GET /v1/me", "/v1/me", "", SIGNED_IN),
    ("GET /health", "/health", "", SIGNED_IN),
    ("GET /version", "/version", "", SIGNED_IN),
    ("GET /openapi.json", "/openapi.json", "", SIGNED_IN),
    ("GET /livez", "/livez", "", "nobody plain reader writer operator root"),
    ("GET /readyz", "/readyz", "", "nobody plain reader writer operator root"),
    (
        "POST /v1/login",
        "/v1/login",
        r#"{"user":"plain","password":"correct horse battery staple"}"#,
        "nobody plain reader writer operator root",
    ),
    ("POST /v1/join", "/v1/join", r#"{"code":""}"#, "nobody plain reader writer operator root"),
    ("POST /v1/renew", "/v1/renew", "{}", "nobody plain reader writer operator root"),
    ("POST /v1/invitations", "/v1/invitations", "", "root"),
    ("DELETE /v1/invitations/{id}", "/v1/invitations/1", "", "root"),
    // Last: it ends the session.
    ("POST /v1/logout", "/v1/logout", "", SIGNED_IN),
];

/// A server with the users of [`CLIENTS`], and their tokens.
pub struct Guarded {
    pub server: Server,
    tokens: BTreeMap<&'static str, String>,
}

impl Guarded {
    pub async fn start() -> Self {
        let server = Server::start().await;
        let range = |allow: &str| json!([{"allow": allow, "prefix": "a/"}]);
        for (role, permissions) in [
            ("root", json!([{"allow": "admin"}])),
            ("operator", json!([{"allow": "operator"}])),
            ("reader", range("read")),
            ("writer", range("write")),
        ] {
            let body = json!({"permissions": permissions}).to_string();
            let answer = server.call("PUT", &format!("/v1/roles/{role}"), &body).await;
            assert_eq!(answer.status, 200, "{answer:?}");
        }
        let user = json!({"password": PASSWORD, "roles": ["root"]}).to_string();
        assert_eq!(server.call("PUT", "/v1/users/root", &user).await.status, 200);
        let mut guarded = Self { server, tokens: BTreeMap::new() };
        guarded.log_in("root").await;
        for name in CLIENTS {
            let roles: &[&str] = match name {
                "nobody" | "root" => continue,
                "plain" => &[],
                role => &[role],
            };
            let user = json!({"password": PASSWORD, "roles": roles}).to_string();
            let answer = guarded.call("root", "PUT", &format!("/v1/users/{name}"), &user).await;
            assert_eq!(answer.status, 200, "{answer:?}");
            guarded.log_in(name).await;
        }
        guarded
    }

    async fn log_in(&mut self, name: &'static str) {
        let login = json!({"user": name, "password": PASSWORD}).to_string();
        let answer = self.server.call("POST", "/v1/login", &login).await;
        assert_eq!(answer.status, 200, "{answer:?}");
        self.tokens.insert(name, answer.json()["token"].as_str().unwrap().to_owned());
    }

    fn headers(&self, client: &str) -> Vec<(&'static str, String)> {
        let token = self.tokens.get(client);
        let authorization = token.map(|token| ("authorization", format!("Bearer {token}")));
        authorization.into_iter().chain([("content-type", "application/json".into())]).collect()
    }

    pub async fn call(&self, client: &str, method: &str, path: &str, body: &str) -> Answer {
        let headers = self.headers(client);
        let headers: Vec<_> = headers.iter().map(|(name, value)| (*name, value.as_str())).collect();
        let connection = self.server.client().await;
        if path.starts_with("/v1/watch") {
            return connection.open(path, &headers).await.0;
        }
        let mut connection = connection;
        connection.call_with(method, path, &headers, body.as_bytes()).await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_route_allows_exactly_what_the_roles_say() {
    let guarded = Guarded::start().await;
    let store = guarded.server.cluster.store();
    for (lease, key) in [(LeaseId(0xa), "a/leased"), (LeaseId(0xb), "b/leased")] {
        store.leases().grant(Some(lease), Duration::from_mins(10)).await.unwrap();
        store.put(key, "v").lease(lease).await.unwrap();
    }
    let document = guarded.call("root", "GET", "/openapi.json", "").await.json();
    let operations = document["paths"].as_object().unwrap().iter().flat_map(|(path, item)| {
        let methods = item.as_object().unwrap().keys().filter(|method| *method != "head");
        methods.map(move |method| format!("{} {path}", method.to_uppercase()))
    });
    let listed: BTreeSet<String> = TABLE.iter().map(|(name, ..)| (*name).to_owned()).collect();
    assert_eq!(operations.collect::<BTreeSet<_>>(), listed, "each operation needs a line in TABLE");
    for (name, path, body, allowed) in TABLE {
        let method = name.split(' ').next().unwrap();
        for client in CLIENTS {
            let answer = guarded.call(client, method, path, body).await;
            let refused = if client == "nobody" { 401 } else { 403 };
            let is_allowed = allowed.split(' ').any(|name| name == client);
            let place = format!("{client}: {method} {path} {body}: {answer:?}");
            assert_eq!(answer.status != refused, is_allowed, "{place}");
            assert!(answer.status < 500 || answer.status == 503, "{place}");
        }
    }
    for client in &CLIENTS[1..] {
        let answer = guarded.call(client, "GET", "/v1/me", "").await;
        assert_eq!(answer.status, 401, "{client} has signed out");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_condition_on_a_write_reads_the_key() {
    let guarded = Guarded::start().await;
    let mut headers = guarded.headers("writer");
    headers.push(("if-none-match", "*".into()));
    let headers: Vec<_> = headers.iter().map(|(name, value)| (*name, value.as_str())).collect();
    for method in ["PUT", "DELETE"] {
        let headers = if method == "PUT" {
            headers.clone()
        } else {
            [&headers[..2], &[("if-match", "*")]].concat()
        };
        let mut client = guarded.server.client().await;
        client.call_with(method, "/v1/kv/a/1", &headers, b"").await.is_problem(403, "forbidden");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_ends_with_its_permission_or_its_token() {
    let guarded = Guarded::start().await;
    let open = async |client: &str| {
        let headers = guarded.headers(client);
        let headers: Vec<_> = headers.iter().map(|(name, value)| (*name, value.as_str())).collect();
        let (head, stream) =
            guarded.server.client().await.open("/v1/watch?prefix=a/", &headers).await;
        assert_eq!(head.status, 200);
        stream
    };
    let (mut first, mut second) = (open("reader").await, open("reader").await);
    guarded.server.cluster.store().as_user("ada").put("a/1", "v").await.unwrap();
    assert_eq!(first.event().await.unwrap().0, "change");
    assert_eq!(second.event().await.unwrap().0, "change");
    let role = r#"{"permissions":[{"allow":"read","prefix":"a/b/"}]}"#;
    assert_eq!(guarded.call("root", "PUT", "/v1/roles/reader", role).await.status, 200);
    for stream in [&mut first, &mut second] {
        let (name, _, problem) = stream.event().await.unwrap();
        assert_eq!((name.as_str(), &problem["code"]), ("error", &json!("forbidden")));
        assert!(stream.event().await.is_none());
    }
    let role = r#"{"permissions":[{"allow":"read","prefix":"a/"}]}"#;
    assert_eq!(guarded.call("root", "PUT", "/v1/roles/reader", role).await.status, 200);
    let mut third = open("reader").await;
    assert_eq!(guarded.call("reader", "POST", "/v1/logout", "").await.status, 200);
    let (name, _, problem) = third.event().await.unwrap();
    assert_eq!((name.as_str(), &problem["code"]), ("error", &json!("unauthorized")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_user_ends_open_access() {
    let server = Server::start().await;
    let me = server.call("GET", "/v1/me", "").await.json();
    assert_eq!(
        me,
        json!({"user": null, "unrestricted": true, "enforced": false, "permissions": []})
    );
    let (_, mut watch) = server.client().await.open("/v1/watch", &[]).await;
    let role = r#"{"permissions":[{"allow":"admin"}]}"#;
    assert_eq!(server.call("PUT", "/v1/roles/admin", role).await.status, 200);
    let user = |password: &str| json!({"password": password, "roles": ["admin"]}).to_string();
    server
        .call("PUT", "/v1/users/ada", r#"{"roles":["admin"]}"#)
        .await
        .is_problem(400, "bad_request");
    server.call("PUT", "/v1/users/ada", &user("short")).await.is_problem(400, "bad_request");
    assert_eq!(server.call("PUT", "/v1/users/ada", &user(PASSWORD)).await.status, 200);
    server.call("GET", "/v1/users", "").await.is_problem(401, "unauthorized");
    server.call("GET", "/kv/a", "").await.is_problem(401, "unauthorized");
    let (name, _, problem) = watch.event().await.unwrap();
    assert_eq!((name.as_str(), &problem["code"]), ("error", &json!("unauthorized")));
    let wrong = json!({"user": "ada", "password": "wrong password"}).to_string();
    server.call("POST", "/v1/login", &wrong).await.is_problem(401, "unauthorized");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_tokens_are_valid_during_rotation() {
    let guarded = Guarded::start().await;
    let create = async || {
        let answer = guarded.call("reader", "POST", "/v1/tokens", r#"{"name":"ci"}"#).await;
        assert_eq!(answer.status, 200, "{answer:?}");
        format!("Bearer {}", answer.json()["token"].as_str().unwrap())
    };
    let tokens = [create().await, create().await, create().await];
    for (token, status) in tokens.iter().zip([401, 200, 200]) {
        let headers = [("authorization", token.as_str())];
        let mut client = guarded.server.client().await;
        assert_eq!(client.call_with("GET", "/v1/kv?prefix=a/", &headers, b"").await.status, status);
    }
    let listed = guarded.call("reader", "GET", "/v1/tokens", "").await.json();
    let names: Vec<&Value> =
        listed["tokens"].as_array().unwrap().iter().map(|token| &token["name"]).collect();
    assert_eq!(names, [&Value::Null, &json!("ci"), &json!("ci")]);
    let removed = guarded.call("reader", "DELETE", "/v1/tokens/reader/ci", "").await;
    assert_eq!(removed.status, 200);
    let mut client = guarded.server.client().await;
    let headers = [("authorization", tokens[2].as_str())];
    assert_eq!(client.call_with("GET", "/v1/me", &headers, b"").await.status, 401);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_is_revoked_by_those_who_may_change_its_keys() {
    let guarded = Guarded::start().await;
    let granted = guarded.call("writer", "POST", "/v1/leases", r#"{"ttl":60}"#).await.json();
    let lease = format!("/v1/leases/{}", granted["id"].as_str().unwrap());
    let put = format!("/v1/kv/a/1?lease={}", granted["id"].as_str().unwrap());
    assert_eq!(guarded.call("writer", "PUT", &put, "v").await.status, 201);
    guarded.call("reader", "DELETE", &lease, "").await.is_problem(403, "forbidden");
    assert_eq!(guarded.call("writer", "DELETE", &lease, "").await.json()["deleted"], 1);
    let lock = guarded.call("writer", "POST", "/v1/locks/a/lock", "{}").await.json();
    let key = format!("/v1/history/a/lock/{}", lock["lease"].as_str().unwrap());
    for key in ["/v1/history/a/1", &key] {
        let history = guarded.call("reader", "GET", key, "").await.json();
        assert_eq!(history["versions"][0]["user"], "writer", "{history}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_history_names_the_user_who_made_a_change() {
    let guarded = Guarded::start().await;
    assert_eq!(guarded.call("writer", "PUT", "/v1/kv/a/1", "1").await.status, 201);
    let put = guarded.call("writer", "PUT", "/kv/a/1", r#"{"value":"2"}"#).await;
    assert_eq!(put.status, 200);
    let history = guarded.call("reader", "GET", "/v1/history/a/1", "").await.json();
    assert_eq!(history["versions"][0]["user"], "writer");
    assert_eq!(history["versions"][1]["user"], "writer");
}
