//! Sends every route of the table as each kind of client, to a node in each state.

use super::SecuredCluster;
use axon_server::{Class, Route, RouteAccess, routes, routes_at};
use axon_testkit::harness::http::Client;
use axon_testkit::server::{Server, WAIT_MAX};
use axon_testkit::within;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::{StreamExt, stream};
use serde_json::{Value, json};
use std::net::SocketAddr;

/// `plain` has no permission, `reader` and `writer` have theirs for `a/`. `admin` is last: it can disable permissions.
const CLIENTS: [&str; 7] =
    ["unauthenticated", "plain", "reader", "writer", "monitor", "operator", "admin"];

/// A line of `fixtures/permissions.txt`.
#[derive(Debug)]
pub(super) struct PermissionRow {
    allowed: &'static str,
    pub(super) route: &'static Route,
    pub(super) target: &'static str,
    pub(super) body: String,
}

pub(super) fn lines() -> Vec<PermissionRow> {
    let text = include_str!("../fixtures/permissions.txt");
    let lines = text.lines().filter(|line| !line.starts_with('#')).map(|line| {
        let (allowed, request) = line.split_once("| ").unwrap();
        let mut words = request.splitn(3, ' ');
        let (method, target) = (words.next().unwrap(), words.next().unwrap());
        let mut routes = routes_at(target.split('?').next().unwrap()).iter();
        let route = routes.find(|route| route.method == method).expect(line);
        let body = with_base64(words.next().unwrap_or_default());
        PermissionRow { allowed, route, target, body }
    });
    lines.collect()
}

/// Replaces each `<text>` in `body` by a JSON string with that text in base64.
pub(super) fn with_base64(body: &str) -> String {
    let encode = |(at, text): (usize, &str)| match at % 2 {
        0 => text.to_owned(),
        _ => json!(STANDARD.encode(text)).to_string(),
    };
    body.split(['<', '>']).enumerate().map(encode).collect()
}

impl PermissionRow {
    fn allows(&self, client: &str) -> bool {
        let groups =
            [client, "everybody", if client == "unauthenticated" { client } else { "users" }];
        self.allowed.split(' ').any(|name| groups.contains(&name))
    }

    /// Returns the status of the response. etcd's errors have that of the same error in Axon's own API.
    async fn send(&self, cluster: &SecuredCluster, node: SocketAddr, client: &str) -> u16 {
        let method = self.route.method.as_str();
        let headers = cluster.headers(client);
        let mut http = Client::to(node);
        let is_endless =
            ["watch", "observe", "stream"].iter().any(|it| self.target.to_lowercase().contains(it));
        let (status, text) = if is_endless {
            let (head, mut stream) =
                http.open_with(method, self.target, &headers, &self.body).await;
            match (head.status, method) {
                (200, "POST") => (200, stream.line().await.unwrap()),
                (400, "POST") => return 401,
                (status, _) => return status,
            }
        } else {
            let answer = http.call_with(method, self.target, &headers, self.body.as_bytes()).await;
            (answer.status, String::from_utf8_lossy(&answer.body).into())
        };
        match status {
            _ if text.contains("etcdserver: user name is empty") => 401,
            _ if text.contains("etcdserver: permission denied") => 403,
            200 if text.starts_with(r#"{"error":"#) => 503,
            status => status,
        }
    }
}

async fn cluster() -> SecuredCluster {
    let mut cluster = SecuredCluster::start(&["--voters", "2"]).await;
    cluster.add_user("plain", &json!([])).await;
    for permission in ["monitor", "operator", "admin"] {
        cluster.add_user(permission, &json!([{"allow": permission}])).await;
    }
    for name in ["a", "b"] {
        cluster.ok("root", "POST", "/v1/leases", &json!({"id": name, "ttl": 600})).await;
        cluster
            .ok("root", "PUT", &format!("/v1/kv/{name}/leased?lease={name}"), &Value::Null)
            .await;
    }
    cluster
}

/// Sends all lines as all clients, many at once. `may_succeed` tells which may.
async fn assert_refused(
    cluster: &SecuredCluster,
    node: SocketAddr,
    may_succeed: fn(&PermissionRow, &str) -> bool,
) {
    let lines = lines();
    let requests = lines.iter().flat_map(|line| CLIENTS.map(|client| (line, client)));
    let requests = stream::iter(requests.filter(|(line, client)| !may_succeed(line, client)));
    let check = async |(line, client): (&PermissionRow, &str)| {
        let status = line.send(cluster, node, client).await;
        let is_refused = matches!(status, 401 | 403 | 503 | 504);
        assert!(is_refused || line.allows(client) && status >= 400, "{client}: {status}: {line:?}");
    };
    requests.for_each_concurrent(100, check).await;
}

#[test]
fn every_route_has_a_line() {
    let lines = lines();
    for route in routes() {
        assert!(lines.iter().any(|line| std::ptr::eq(line.route, route)), "{route:?}");
    }
}

/// A lagging node catches up before it authorizes anything but a read.
#[test]
fn no_route_for_writers_is_classed_as_a_read() {
    for line in lines().iter().filter(|line| line.allowed.trim() == "writer") {
        assert_ne!(line.route.class, Class::Read, "{line:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_ready_node_allows_exactly_what_the_roles_say() {
    let cluster = cluster().await;
    for line in lines() {
        for client in CLIENTS {
            let status = line.send(&cluster, cluster.node.api, client).await;
            let refused = if client == "unauthenticated" { 401 } else { 403 };
            assert_eq!(status != refused, line.allows(client), "{client}: {status}: {line:?}");
        }
        if line.target == "/v3/auth/disable" {
            cluster.ok("", "POST", "/v3/auth/enable", &json!({})).await;
        }
    }
    for client in CLIENTS {
        assert_eq!(
            cluster.call(client, "GET", "/v1/me", "").await.status,
            401,
            "{client} has signed out"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_write_ignores_a_condition_or_a_parameter() {
    let server = Server::start().await;

    for line in lines().iter().filter(|line| line.route.method != "GET") {
        let send = async |target: &str, headers: &[(&str, &str)]| {
            let method = line.route.method.as_str();
            let body = line.body.as_bytes();
            let answer = server.client().call_with(method, target, headers, body).await;
            assert_eq!(answer.status, 400, "{line:?}: {answer:?}");
            answer.json()["details"].clone()
        };

        // Whether or not a route has conditions, it cannot evaluate these.
        let is_v1 = line.target.starts_with("/v1/");
        if is_v1 || line.target.starts_with("/kv/") {
            for header in ["If-Match", "If-None-Match"] {
                assert_eq!(send(line.target, &[(header, "x")]).await["header"], header, "{line:?}");
            }
        }

        if is_v1 {
            let separator = if line.target.contains('?') { '&' } else { '?' };
            let target = format!("{}{separator}unknown=1", line.target);
            assert_eq!(send(&target, &[]).await["parameter"], "unknown", "{line:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_joining_node_serves_only_health_checks() {
    let cluster = cluster().await;
    let node = cluster.start_node("n2", &["--join", "127.0.0.1:1", "--request-timeout", "100ms"]);
    let is_health_check = |line: &PermissionRow, _: &str| {
        line.route.access == RouteAccess::Public && line.route.class != Class::Admin
    };
    assert_refused(&cluster, node.api, is_health_check).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_a_quorum_changes_nothing_and_allows_no_more() {
    let mut cluster = cluster().await;
    let node = cluster.join("n2", &["--request-timeout", "100ms"]);
    within(WAIT_MAX, "it is a voter", || {
        let answer = node.request_with("GET", "/v1/status", &cluster.headers("root"), "")?;
        let status = answer.try_json().ok()?;
        (status["membership"] == "voter").then_some(())
    });
    cluster.node.kill();
    let only_reads =
        |line: &PermissionRow, client: &str| line.allows(client) && line.route.class == Class::Read;
    assert_refused(&cluster, node.api, only_reads).await;
}
