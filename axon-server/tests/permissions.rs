//! Users, roles and tokens. `attacks/table.rs` checks who may use which route.

use axon_core::Error;
use axon_core::access::{Edit, LOGIN_TOKEN_SECONDS, NewToken, TokenDigest};
use axon_testkit::harness::http::{Answer, SseEvent};
use axon_testkit::server::Server;
use axon_testkit::until;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

pub const PASSWORD: &str = "correct horse battery staple";

/// A server with the users `root`, and `reader` and `writer` of `a/`, and their tokens.
pub struct AuthServer {
    pub server: Server,
    tokens: BTreeMap<&'static str, String>,
}

impl AuthServer {
    pub async fn start() -> Self {
        let server = Server::start().await;
        let range = |allow: &str| json!([{"allow": allow, "prefix": "a/"}]);
        for (role, permissions) in [
            ("root", json!([{"allow": "admin"}])),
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
        for name in ["reader", "writer"] {
            let user = json!({"password": PASSWORD, "roles": [name]}).to_string();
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

    /// Adds `count` login tokens of `user`, without the cost of checking a password for each.
    async fn add_login_tokens(&self, user: &str, count: usize) {
        let created = UNIX_EPOCH.elapsed().unwrap().as_secs();
        let sign_ins = (0..count).map(|_| {
            let digest = TokenDigest(rand::random());
            let login_token = NewToken {
                digest,
                user: user.into(),
                name: None,
                created,
                seconds: LOGIN_TOKEN_SECONDS,
            };
            self.server.cluster.edit_access(Edit::AddToken(login_token))
        });

        // Only a few at a time, so that none times out in the queue.
        stream::iter(sign_ins).buffer_unordered(20).try_collect::<()>().await.unwrap();
    }

    pub fn token(&self, client: &str) -> &str {
        &self.tokens[client]
    }

    fn headers(&self, client: &str) -> Vec<(&'static str, String)> {
        let token = self.tokens.get(client);
        let authorization = token.map(|token| ("authorization", format!("Bearer {token}")));
        authorization.into_iter().chain([("content-type", "application/json".into())]).collect()
    }

    pub async fn call(&self, client: &str, method: &str, path: &str, body: &str) -> Answer {
        let headers = self.headers(client);
        let headers: Vec<_> = headers.iter().map(|(name, value)| (*name, value.as_str())).collect();
        self.server.client().call_with(method, path, &headers, body.as_bytes()).await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_condition_on_a_write_reads_the_key() {
    let guarded = AuthServer::start().await;
    let mut headers = guarded.headers("writer");
    headers.push(("if-none-match", "*".into()));
    let headers: Vec<_> = headers.iter().map(|(name, value)| (*name, value.as_str())).collect();
    for method in ["PUT", "DELETE"] {
        let headers = if method == "PUT" {
            headers.clone()
        } else {
            [&headers[..2], &[("if-match", "*")]].concat()
        };
        let mut client = guarded.server.client();
        client
            .call_with(method, "/v1/kv/a/1", &headers, b"")
            .await
            .assert_problem(403, "forbidden");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_ends_with_its_permission_or_its_token() {
    let guarded = AuthServer::start().await;
    let open = async |client: &str| {
        let headers = guarded.headers(client);
        let headers: Vec<_> = headers.iter().map(|(name, value)| (*name, value.as_str())).collect();
        let (head, stream) = guarded.server.client().open("/v1/watch?prefix=a/", &headers).await;
        assert_eq!(head.status, 200);
        stream
    };
    let (mut first, mut second) = (open("reader").await, open("reader").await);
    guarded.server.cluster.store().as_user("ada").put("a/1", "v").await.unwrap();
    assert_eq!(first.skip_progress().await.name, "change");
    assert_eq!(second.skip_progress().await.name, "change");
    let role = r#"{"permissions":[{"allow":"read","prefix":"a/b/"}]}"#;
    assert_eq!(guarded.call("root", "PUT", "/v1/roles/reader", role).await.status, 200);
    for stream in [&mut first, &mut second] {
        let SseEvent { name, data: problem, .. } = stream.skip_progress().await;
        assert_eq!((name.as_str(), &problem["code"]), ("error", &json!("forbidden")));
        assert!(stream.event().await.is_none());
    }
    let role = r#"{"permissions":[{"allow":"read","prefix":"a/"}]}"#;
    assert_eq!(guarded.call("root", "PUT", "/v1/roles/reader", role).await.status, 200);
    let mut third = open("reader").await;
    assert_eq!(guarded.call("reader", "POST", "/v1/logout", "").await.status, 200);
    let SseEvent { name, data: problem, .. } = third.skip_progress().await;
    assert_eq!((name.as_str(), &problem["code"]), ("error", &json!("unauthorized")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_attempt_whose_login_token_ends_does_not_release_the_lock_of_its_retry() {
    let mut guarded = AuthServer::start().await;
    let ended_token = guarded.token("writer").to_owned();
    guarded.tokens.insert("ended", ended_token);
    guarded.log_in("writer").await;

    let store = guarded.server.cluster.store();
    let holder = store.lock("a/job").await.unwrap();
    let attempt = async |client: &str| {
        let mut headers = guarded.headers(client);
        headers.push(("idempotency-key", "k".into()));
        let headers: Vec<_> = headers.iter().map(|(name, value)| (*name, value.as_str())).collect();
        let body = br#"{"ttl":600,"wait":60}"#;
        guarded.server.client().call_with("POST", "/v1/locks/a/job", &headers, body).await
    };

    let releasing = async {
        // Each attempt stores the shared lock key once.
        let both_wait = async || {
            let queue = store.lock_queue("a/job").await.unwrap();
            queue.iter().find(|lock_key| lock_key.version == 2).map(drop)
        };
        axon_testkit::until("both attempts wait", both_wait).await;
        assert_eq!(guarded.call("ended", "POST", "/v1/logout", "").await.status, 200);
        holder.release().await.unwrap();
    };
    let (ended, retry, ()) = tokio::join!(attempt("ended"), attempt("writer"), releasing);
    ended.assert_problem(401, "unauthorized");
    assert_eq!(retry.status, 200, "{retry:?}");

    let rival = store.lock_within("a/job", Duration::from_millis(200)).await;
    assert!(matches!(rival, Err(Error::Held { .. })), "{rival:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_outlasts_its_login_token() {
    let guarded = AuthServer::start().await;
    let token = format!("Bearer {}", guarded.tokens["reader"]);
    let client = guarded.server.client();
    let (_, mut stream) = client.open("/v1/watch?prefix=a/", &[("authorization", &token)]).await;
    guarded.add_login_tokens("reader", 1_000).await;
    assert_eq!(guarded.call("reader", "GET", "/v1/me", "").await.status, 401);
    guarded.server.cluster.store().put("a/1", "v").await.unwrap();
    assert_eq!(stream.skip_progress().await.name, "change");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_login_token_in_use_outlasts_a_thousand_newer_ones() {
    let guarded = AuthServer::start().await;
    for _ in 0..12 {
        guarded.add_login_tokens("reader", 100).await;
        assert_eq!(guarded.call("reader", "GET", "/v1/me", "").await.status, 200);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_user_ends_open_access() {
    let server = Server::start().await;
    let me = server.call("GET", "/v1/me", "").await.json();
    let id = server.cluster.status().unwrap().cluster_id.to_string();
    let expected = json!({
        "user": null, "unrestricted": true, "enforced": false, "permissions": [],
        "cluster": {"id": id, "name": null},
    });
    assert_eq!(me, expected);
    let (_, mut watch) = server.client().open("/v1/watch", &[]).await;
    let role = r#"{"permissions":[{"allow":"admin"}]}"#;
    assert_eq!(server.call("PUT", "/v1/roles/admin", role).await.status, 200);
    let user = |password: &str| json!({"password": password, "roles": ["admin"]}).to_string();
    server
        .call("PUT", "/v1/users/ada", r#"{"roles":["admin"]}"#)
        .await
        .assert_problem(400, "bad_request");
    server.call("PUT", "/v1/users/ada", &user("short")).await.assert_problem(400, "bad_request");
    assert_eq!(server.call("PUT", "/v1/users/ada", &user(PASSWORD)).await.status, 200);
    server.call("GET", "/v1/users", "").await.assert_problem(401, "unauthorized");
    server.call("GET", "/kv/a", "").await.assert_problem(401, "unauthorized");
    let SseEvent { name, data: problem, .. } = watch.skip_progress().await;
    assert_eq!((name.as_str(), &problem["code"]), ("error", &json!("unauthorized")));
    let wrong = json!({"user": "ada", "password": "wrong password"}).to_string();
    server.call("POST", "/v1/login", &wrong).await.assert_problem(401, "unauthorized");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_of_a_user_a_role_or_a_quota_obeys_its_condition() {
    let guarded = AuthServer::start().await;
    let token = format!("Bearer {}", guarded.token("root"));
    let operator = r#"{"permissions":[{"allow":"admin"},{"allow":"operator"}]}"#;
    assert_eq!(guarded.call("root", "PUT", "/v1/roles/root", operator).await.status, 200);

    let users = [r#"{"roles":[]}"#, r#"{"roles":["reader"]}"#];
    let passwords = [r#"{"password":"the first one"}"#, r#"{"password":"the second one"}"#];
    let roles = [r#"{"permissions":[]}"#, r#"{"permissions":[{"allow":"read"}]}"#];
    let quotas = [r#"{"keys_max":1}"#, r#"{"bytes_max":1}"#];

    for (kind, path, [old, new]) in [
        ("users", "/v1/users/new", users),
        ("users", "/v1/users/new", passwords),
        ("roles", "/v1/roles/new", roles),
        ("quotas", "/v1/quotas?prefix=new", quotas),
    ] {
        let send = async |method: &str, condition: (&str, &str), body: &str| {
            let headers = [("authorization", token.as_str()), condition];
            guarded.server.client().call_with(method, path, &headers, body.as_bytes()).await
        };
        // "new" is the first name in each list.
        let etag = async || {
            let list = guarded.call("root", "GET", &format!("/v1/{kind}"), "").await.json();
            list[kind][0]["etag"].as_str().expect("it is listed with a tag").to_owned()
        };
        let race = async |condition: (&str, &str), body: &str| {
            let put = || send("PUT", condition, body);
            let (one, other) = tokio::join!(put(), put());
            [one.status.min(other.status), one.status.max(other.status)]
        };

        // Changing never adds, and adding never changes.
        send("PUT", ("if-match", "*"), old).await.assert_problem(404, "not_found");
        assert_eq!(race(("if-none-match", "*"), old).await, [200, 409], "{kind}");
        let first = etag().await;
        send("PUT", ("if-none-match", "*"), new).await.assert_problem(409, "already_exists");
        assert_eq!(etag().await, first);

        // Of two writers who have read the same, only one succeeds.
        let stale = ("if-match", first.as_str());
        assert_eq!(race(stale, new).await, [200, 412], "{kind}");
        let second = etag().await;
        send("PUT", stale, old).await.assert_problem(412, "precondition_failed");
        send("DELETE", stale, "").await.assert_problem(412, "precondition_failed");
        send("PUT", ("if-match", "\"x\""), old).await.assert_problem(400, "bad_request");
        assert_eq!(etag().await, second);

        assert_eq!(send("PUT", ("if-match", "*"), new).await.status, 200);
        assert_eq!(send("DELETE", ("if-match", &etag().await), "").await.status, 200);
        send("PUT", ("if-match", &second), new).await.assert_problem(404, "not_found");
        send("DELETE", ("if-none-match", "*"), "").await.assert_problem(400, "bad_request");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_change_their_own_password_if_they_know_it() {
    let mut guarded = AuthServer::start().await;
    let change = async |current: &str, new: &str| {
        let body = json!({"current_password": current, "password": new}).to_string();
        guarded.call("reader", "PUT", "/v1/me/password", &body).await
    };
    change("wrong password", "a new password").await.assert_problem(403, "forbidden");
    change(PASSWORD, "short").await.assert_problem(400, "bad_request");

    let issued = change(PASSWORD, "a new password").await.json();
    guarded.tokens.insert("renewed", issued["token"].as_str().unwrap().to_owned());
    assert_eq!(guarded.call("reader", "GET", "/v1/me", "").await.status, 401);
    assert_eq!(guarded.call("renewed", "GET", "/v1/kv?prefix=a/", "").await.status, 200);

    for (password, status) in [(PASSWORD, 401), ("a new password", 200)] {
        let login = json!({"user": "reader", "password": password}).to_string();
        assert_eq!(guarded.server.call("POST", "/v1/login", &login).await.status, status);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_tokens_are_valid_during_rotation() {
    let guarded = AuthServer::start().await;
    let post = async |body: &str| guarded.call("reader", "POST", "/v1/tokens", body).await;
    let new = r#"{"name":"ci","expires_in_days":2}"#;
    let rotated = r#"{"name":"ci","rotate":true}"#;
    post(rotated).await.assert_problem(404, "not_found");

    let create = async |body: &str| {
        let answer = post(body).await;
        assert_eq!(answer.status, 200, "{answer:?}");
        format!("Bearer {}", answer.json()["token"].as_str().unwrap())
    };
    let tokens = [create(new).await, create(rotated).await, create(rotated).await];
    post(new).await.assert_problem(409, "already_exists");

    for (token, status) in tokens.iter().zip([401, 200, 200]) {
        let headers = [("authorization", token.as_str())];
        let mut client = guarded.server.client();
        assert_eq!(client.call_with("GET", "/v1/kv?prefix=a/", &headers, b"").await.status, status);
    }
    let listed = guarded.call("reader", "GET", "/v1/tokens", "").await.json();
    let names: Vec<&Value> =
        listed["tokens"].as_array().unwrap().iter().map(|token| &token["name"]).collect();
    assert_eq!(names, [&Value::Null, &json!("ci"), &json!("ci")]);

    let lifetime =
        |token: &Value| token["expires"].as_u64().unwrap() - token["created"].as_u64().unwrap();
    let longest = listed["tokens"].as_array().unwrap().iter().map(lifetime).max();
    assert_eq!(longest, Some(2 * 24 * 3_600_000), "a rotation keeps the lifetime");

    let removed = guarded.call("reader", "DELETE", "/v1/tokens/reader/ci", "").await;
    assert_eq!(removed.status, 200);
    let mut client = guarded.server.client();
    let headers = [("authorization", tokens[2].as_str())];
    assert_eq!(client.call_with("GET", "/v1/me", &headers, b"").await.status, 401);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_that_expires_is_a_finding() {
    let guarded = AuthServer::start().await;
    let role = r#"{"permissions":[{"allow":"monitor"}]}"#;
    guarded.call("root", "PUT", "/v1/roles/reader", role).await;

    let digest = TokenDigest(rand::random());
    let name = Some("ci".into());
    let token = NewToken { digest, user: "writer".into(), name, created: 0, seconds: 1 };
    guarded.server.cluster.edit_access(Edit::AddToken(token)).await.unwrap();

    until("the status names the token", async || {
        let status = guarded.call("reader", "GET", "/v1/status", "").await;
        status.text().contains("token ci of user writer has expired").then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_is_revoked_by_those_who_may_change_its_keys() {
    let guarded = AuthServer::start().await;
    let granted = guarded.call("writer", "POST", "/v1/leases", r#"{"ttl":60}"#).await.json();
    let lease = format!("/v1/leases/{}", granted["id"].as_str().unwrap());
    let put = format!("/v1/kv/a/1?lease={}", granted["id"].as_str().unwrap());
    assert_eq!(guarded.call("writer", "PUT", &put, "v").await.status, 201);
    guarded.call("reader", "DELETE", &lease, "").await.assert_problem(403, "forbidden");
    assert_eq!(guarded.call("writer", "DELETE", &lease, "").await.json()["deleted"], 1);
    let lock = guarded.call("writer", "POST", "/v1/locks/a/lock", "{}").await.json();
    let key = format!("/v1/history/a/lock/{}", lock["lease"].as_str().unwrap());
    for key in ["/v1/history/a/1", &key] {
        let history = guarded.call("reader", "GET", key, "").await.json();
        assert_eq!(history["versions"][0]["user"], "writer", "{history}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_undo_does_not_attach_a_key_to_the_lease_of_another_user() {
    let mut guarded = AuthServer::start().await;
    let user = json!({"password": PASSWORD, "roles": ["reader", "writer"]}).to_string();
    guarded.call("root", "PUT", "/v1/users/both", &user).await;
    guarded.log_in("both").await;
    let store = guarded.server.cluster.store();
    let lease = store.as_user("bob").lease(std::time::Duration::from_mins(1)).await.unwrap();
    store.put("a/q", "1").lease(&lease).await.unwrap();
    let undo = async |revision| {
        guarded.call("both", "POST", &format!("/v1/undo?revision={revision}&prefix=a/"), "").await
    };
    let added = guarded.call("both", "POST", "/v1/add/a/q?amount=1", "").await.json();
    assert_eq!(undo(added["revision"].as_u64().unwrap()).await.json()["restore_count"], 1);
    undo(store.delete("a/q").await.unwrap().revision.0).await.assert_problem(403, "forbidden");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_history_names_the_user_who_made_a_change() {
    let guarded = AuthServer::start().await;
    assert_eq!(guarded.call("writer", "PUT", "/v1/kv/a/1", "1").await.status, 201);
    let put = guarded.call("writer", "PUT", "/kv/a/1", r#"{"value":"2"}"#).await;
    assert_eq!(put.status, 200);
    let history = guarded.call("reader", "GET", "/v1/history/a/1", "").await.json();
    assert_eq!(history["versions"][0]["user"], "writer");
    assert_eq!(history["versions"][1]["user"], "writer");
}
