//! What unauthenticated clients and users try against real nodes.

mod budgets;
mod certificates;
mod crowds;
mod dashboard;
mod decoding;
mod leaks;
mod neighbors;
mod proxies;
mod records;
mod sizes;
mod table;
mod tenants;
mod unreadable;
mod unsure;

use crate::access::private;
use crate::permissions::PASSWORD;
use axon_testkit::harness::http::{Answer, Client};
use axon_testkit::harness::running::Running;
use axon_testkit::server::WAIT_MAX;
use axon_testkit::within;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// A cluster with a secret and users. `root` may do everything, `reader` read `a/`, `writer` write `a/`, and
/// `other` read and write `b/`.
struct SecuredCluster {
    /// The first node.
    node: Running,
    tokens: BTreeMap<&'static str, String>,
    secret: String,
    root: tempfile::TempDir,
}

impl SecuredCluster {
    /// Starts the first node with the additional `flags`.
    async fn start(flags: &[&str]) -> Self {
        let root = tempfile::tempdir().unwrap();
        let secret = private(&root.path().join("secret"), "86a3f7d0c1e95b24d1e0937ab5c2f846\n");
        let data = root.path().join("n1").to_str().unwrap().to_owned();
        let node = ["--name", "n1", "--data-dir", &data, "--secret-file", &secret];
        let node = Running::create(&node, &[&["--listen", "127.0.0.1:0"], flags].concat());
        node.call("GET", "/readyz", "");
        let mut cluster = Self { node, tokens: BTreeMap::new(), secret, root };
        for (user, allowed, prefix) in [
            ("root", "read write operator admin", None),
            ("reader", "read", Some("a/")),
            ("writer", "write", Some("a/")),
            ("other", "read write", Some("b/")),
        ] {
            let permissions = allowed.split(' ').map(|allow| match prefix {
                Some(prefix) => json!({"allow": allow, "prefix": prefix}),
                None => json!({"allow": allow}),
            });
            cluster.add_user(user, &permissions.collect()).await;
        }
        cluster
    }

    /// Adds a user with a role of its own, and signs it in.
    async fn add_user(&mut self, user: &'static str, permissions: &Value) {
        let role = json!({"permissions": permissions});
        self.ok("root", "PUT", &format!("/v1/roles/{user}"), &role).await;
        let request = json!({"password": PASSWORD, "roles": [user]});
        self.ok("root", "PUT", &format!("/v1/users/{user}"), &request).await;
        let login = json!({"user": user, "password": PASSWORD});
        let issued = self.ok("", "POST", "/v1/login", &login).await;
        self.tokens.insert(user, format!("Bearer {}", issued["token"].as_str().unwrap()));
    }

    /// Starts another node, which joins through the first.
    fn join(&self, name: &str, flags: &[&str]) -> Running {
        let peer = within(WAIT_MAX, "the first node is a member", || {
            let answer = self.node.request_with("GET", "/v1/members", &self.headers("root"), "")?;
            let members = answer.try_json().ok()?;
            Some(members["members"][0]["peer_address"].as_str()?.to_owned())
        });
        self.start_node(name, &[&["--join", &peer], flags].concat())
    }

    /// Starts another node with the cluster's secret.
    fn start_node(&self, name: &str, flags: &[&str]) -> Running {
        let data = self.root.path().join(name).to_str().unwrap().to_owned();
        let node = ["--name", name, "--data-dir", &data, "--secret-file", &self.secret];
        Running::start(&[&node[..], &["--listen", "127.0.0.1:0"], flags].concat())
    }

    /// Returns the headers of a request of `user`; an unknown user is unauthenticated.
    fn headers(&self, user: &str) -> Vec<(&str, &str)> {
        self.tokens.get(user).map(|token| ("authorization", token.as_str())).into_iter().collect()
    }

    /// Sends a request of `user` to the first node, on a new connection.
    async fn call(&self, user: &str, method: &str, path: &str, body: &str) -> Answer {
        let mut client = Client::to(self.node.api);
        client.call_with(method, path, &self.headers(user), body.as_bytes()).await
    }

    /// Like [`call`](Self::call), for a request that must succeed.
    async fn ok(&self, user: &str, method: &str, path: &str, body: &Value) -> Value {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let answer = self.call(user, method, path, &body).await;
        assert!(answer.status < 300, "{user}: {method} {path}: {}", answer.text());
        answer.json()
    }
}
