//! The launcher with a token and real servers: which clients are served.

use crate::support::{ClusterDir, local};
use axon_testkit::harness::http::{Answer, Call, RawConnection, WAIT_MAX, send_blocking};
use axon_testkit::until;
use std::fs;
use std::os::unix::fs::PermissionsExt;

const TOKEN: &str = "a-token-for-this-test-alone";

/// Sends a request with the given header lines, and without credentials of its own.
fn ask(port: u16, line: &str, headers: &[&str], body: &str) -> Answer {
    let (method, path) = line.split_once(' ').unwrap();
    let mut call = Call::new(method.parse().unwrap(), path).body(body.to_owned());
    for header in headers {
        let (name, value) = header.split_once(": ").unwrap();
        call = call.header(name, value);
    }
    send_blocking(local(port), call.wait_max(WAIT_MAX)).unwrap()
}

fn status(port: u16, line: &str, headers: &[&str]) -> u16 {
    ask(port, line, headers, "").status
}

#[tokio::test]
async fn a_token_protects_the_launcher_and_its_nodes() {
    let dir = ClusterDir::with_token(TOKEN);
    let launcher = dir.launch().await;
    let port = launcher.port();
    let bearer = format!("authorization: Bearer {TOKEN}");
    for line in [
        "GET /v1/me",
        "GET /api/control/nodes",
        "POST /api/control/stop/node1",
        "GET /api/v1/stream",
    ] {
        let answer = ask(port, line, &[], "");
        assert_eq!(answer.status, 401, "{line}");
        assert!(answer.header("www-authenticate").unwrap().starts_with("Bearer"));
        assert_eq!(answer.header("x-frame-options"), Some("DENY"));
    }
    assert_eq!(status(port, "GET /api/control/nodes", &[&bearer]), 200);
    let foreign = [bearer.as_str(), "origin: http://evil.example"];
    assert_eq!(status(port, "POST /api/control/stop/node1", &foreign), 403);
    assert_eq!(status(port, "POST /api/control/delete/%2e%2e", &[&bearer]), 400);

    // The nodes require the token, too, except for health checks. The launcher sends it.
    let node = dir.base_port;
    assert_eq!(status(node, "GET /v1/status", &[]), 401);
    assert_eq!(status(node, "PUT /kv/k", &[]), 401);
    assert_eq!(status(node, "GET /livez", &[]), 200);
    assert_eq!(status(node, "GET /v1/status", &[&bearer]), 200);
    assert_eq!(dir.put(node, "k", "v").await, 200);

    // The peer port reveals nothing to a client without the secret.
    let mut peer = RawConnection::to(local(node + 1)).await;
    let term = dir.status(node).await["term"].clone();
    peer.send(&[0; 64]).await;
    let received = peer.closed().await;
    let cluster = dir.manifest()["cluster_id"].as_str().unwrap().to_owned();
    let received = String::from_utf8_lossy(&received);
    assert!(!received.contains("node1") && !received.contains(&cluster), "{received}");
    assert_eq!(dir.status(node).await["term"], term);

    let wrong = ["authorization: Bearer a-token-of-someone-else"];
    for _ in 0..50 {
        assert_eq!(status(port, "GET /api/control/nodes", &wrong), 401);
    }
    assert_eq!(status(port, "GET /api/control/nodes", &[&bearer]), 200, "nobody is locked out");

    for secret in ["cluster.secret", "node.token", "launcher.token"] {
        let mode = dir.data().join(secret).metadata().unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "{secret}");
    }
    let secret = fs::read_to_string(dir.data().join("cluster.secret")).unwrap();
    for name in ["node1", "node2", "node3"] {
        let log = fs::read_to_string(dir.data().join(format!("logs/{name}.log"))).unwrap();
        assert!(!log.contains(TOKEN) && !log.contains(&secret), "{name} logs a secret");
    }
    assert_eq!(launcher.stop().await.code(), Some(0));
}

#[tokio::test]
async fn a_token_that_has_left_its_file_stops_working() {
    let dir = ClusterDir::with_token(TOKEN);
    let launcher = dir.launch().await;
    let file = dir.data().with_file_name("token");
    let [old, new] = [TOKEN, "the-next-token-of-this-test"];

    for (text, of_old) in [(format!("{old}\naccept: {new}\n"), 200), (new.to_owned(), 401)] {
        fs::write(&file, text).unwrap();
        for port in [launcher.port(), dir.base_port] {
            let answer =
                |token| status(port, "GET /v1/me", &[&format!("authorization: Bearer {token}")]);
            let is_reloaded = async || ([answer(old), answer(new)] == [of_old, 200]).then_some(());
            until("the file is reloaded", is_reloaded).await;
        }
    }
}

#[tokio::test]
async fn the_launchers_own_token_can_be_replaced_while_it_runs() {
    let dir = ClusterDir::with_token(TOKEN);
    let launcher = dir.launch().await;
    let file = dir.data().join("launcher.token");
    let [old, new] = [fs::read_to_string(&file).unwrap(), "the-next-token-of-this-test".into()];

    fs::write(&file, &new).unwrap();
    let answer = |token: &str| {
        status(launcher.port(), "GET /v1/status", &[&format!("authorization: Bearer {token}")])
    };
    let is_reloaded = async || (answer(&new) == 200 && answer(&old) == 401).then_some(());
    until("the file is reloaded", is_reloaded).await;
}

#[tokio::test]
async fn a_public_address_without_a_token_is_rejected_with_the_options() {
    let dir = ClusterDir::new();
    let error = dir.rejected(&["--listen", "0.0.0.0:0"]);
    for option in ["--token-file", "ssh -L", "--insecure"] {
        assert!(error.contains(option), "{error}");
    }
    assert!(!dir.data().exists(), "nothing was created");
}

#[tokio::test]
async fn a_lost_secret_is_not_replaced_while_nodes_run() {
    let dir = ClusterDir::new();
    let launcher = dir.launch().await;
    let path = dir.data().join("cluster.secret");
    let secret = fs::read_to_string(&path).unwrap();
    launcher.kill();
    fs::remove_file(&path).unwrap();
    let error = dir.rejected(&[]);
    assert!(error.contains("node1") && error.contains("is missing"), "{error}");
    assert!(!path.exists());
    fs::write(&path, &secret).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
    assert!(dir.rejected(&[]).contains("chmod 600"));
    fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
    let launcher = dir.launch().await;
    assert_eq!(launcher.stop().await.code(), Some(0));

    // Without a running node, a new one is created.
    fs::remove_file(&path).unwrap();
    let launcher = dir.launch().await;
    assert_ne!(fs::read_to_string(&path).unwrap(), secret);
    assert_eq!(launcher.stop().await.code(), Some(0));
}

#[tokio::test]
async fn running_nodes_take_up_a_new_token_of_the_launcher() {
    replace_the_launchers_token(ClusterDir::new()).await;
    replace_the_launchers_token(ClusterDir::with_token(TOKEN)).await;
}

async fn replace_the_launchers_token(dir: ClusterDir) {
    let launcher = dir.launch().await;
    let names = ["node1", "node2", "node3"];
    for name in names {
        launcher.until_node(name, |node| node["ready"] == true).await;
    }
    let before = launcher.nodes().await;
    launcher.kill();
    fs::remove_file(dir.data().join("launcher.token")).unwrap();
    let launcher = dir.launch().await;
    for name in names {
        let node = launcher.until_node(name, |node| node["ready"] == true).await;
        assert_eq!(node["pid"], before[name]["pid"], "{name} was not restarted");
    }
    assert_eq!(launcher.stop().await.code(), Some(0));
}

#[tokio::test]
async fn users_of_the_cluster_sign_in_and_do_what_their_roles_say() {
    let dir = ClusterDir::new();
    let launcher = dir.launch().await;
    let port = launcher.port();
    let json = "content-type: application/json";
    let put = |path: &str, headers: &[&str], body: &str| {
        let answer = ask(port, &format!("PUT {path}"), headers, body);
        assert_eq!(answer.status, 200, "{}", answer.text());
    };
    let permissions = r#"{"permissions":[{"allow":"admin"},{"allow":"operator"}]}"#;
    put("/v1/roles/root", &[json], permissions);
    put("/v1/roles/reader", &[json], r#"{"permissions":[{"allow":"read","prefix":"a/"}]}"#);
    put("/v1/users/ada", &[json], r#"{"password":"correct horse","roles":["root"]}"#);
    until("the launcher requires a user", async || {
        (status(port, "GET /api/control/nodes", &[]) == 401).then_some(())
    })
    .await;

    let sign_in = |user: &str, password: &str| {
        let login = serde_json::json!({ "user": user, "password": password }).to_string();
        let issued = ask(port, "POST /v1/login", &[json], &login).json();
        Some(format!("authorization: Bearer {}", issued["token"].as_str()?))
    };
    assert_eq!(sign_in("ada", "wrong horse"), None);
    let ada = sign_in("ada", "correct horse").unwrap();
    put("/v1/users/bob", &[json, &ada], r#"{"password":"battery staple","roles":["reader"]}"#);
    let bob = sign_in("bob", "battery staple").unwrap();
    for (line, ada_gets, bob_gets) in [
        ("GET /", 200, 200),
        ("GET /api/control/nodes", 200, 403),
        ("GET /api/v1/nodes", 200, 403),
        ("GET /api/v1/events", 200, 403),
        ("GET /v1/kv?prefix=a/", 403, 200),
        ("GET /v1/kv?prefix=b/", 403, 403),
        ("GET /v1/members", 200, 403),
        ("GET /v1/users", 200, 403),
        ("GET /v1/me", 200, 200),
        ("POST /api/control/stop/missing", 404, 403),
    ] {
        assert_eq!(status(port, line, &[&ada]), ada_gets, "ada: {line}");
        assert_eq!(status(port, line, &[&bob]), bob_gets, "bob: {line}");
    }
    put("/v1/roles/reader", &[json, &ada], r#"{"permissions":[{"allow":"monitor"}]}"#);
    assert_eq!(status(port, "GET /api/v1/nodes", &[&bob]), 200, "a grant applies at once");
    assert_eq!(status(port, "POST /v1/logout", &[&bob]), 200);
    assert_eq!(status(port, "GET /v1/me", &[&bob]), 401);
    let nodes = ask(port, "GET /api/control/nodes", &[&ada], "");
    assert_eq!(
        nodes.text().matches(r#""status":"online""#).count(),
        3,
        "the launcher still manages them"
    );
    put("/v1/roles/root", &[json, &ada], r#"{"permissions":[{"allow":"admin"}]}"#);
    assert_eq!(status(port, "POST /api/control/stop/missing", &[&ada]), 403, "at once");
    assert_eq!(launcher.stop().await.code(), Some(0));
}

#[tokio::test]
async fn a_client_that_no_node_vouches_for_is_no_operator() {
    let dir = ClusterDir::of(1);
    let launcher = dir.launch().await;
    // Behind the launcher's back.
    for (path, body) in [
        ("roles/root", r#"{"permissions":[{"allow":"admin"}]}"#),
        ("users/ada", r#"{"password":"correct horse","roles":["root"]}"#),
    ] {
        assert_eq!(ask(dir.base_port, &format!("PUT /v1/{path}"), &[], body).status, 200);
    }
    // Each byte takes three on its way to the node, which rejects the head as too large.
    let mut request = b"POST /api/control/restart/node1 HTTP/1.1\r\nhost: localhost\r\n".to_vec();
    request.extend([&b"authorization: Bearer "[..], &vec![0xff; 30_000], b"\r\n\r\n"].concat());
    let mut connection = RawConnection::to(local(launcher.port())).await;
    connection.send(&request).await;
    let head = connection.head().await.unwrap();
    assert!([401, 503].contains(&head.status), "{head:?}");

    let marker = dir.data().join("users");
    until("the launcher knows of the user", async || marker.exists().then_some(())).await;
    assert_eq!(launcher.stop().await.code(), Some(0));
}

/// Returns the paths of the launcher's own routes from their source, because a router cannot list them. They name a
/// node that does not exist.
fn own_paths() -> Vec<String> {
    let files = fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/src/http/api")).unwrap();
    let source: String =
        files.filter_map(|file| fs::read_to_string(file.unwrap().path()).ok()).collect();
    // The launcher shares all routes below `/api` with the nodes, except that for reports.
    let of_nodes = axon_server::routes().iter().map(|route| route.paths[0].as_str());
    let shared = of_nodes.filter(|pattern| !pattern.starts_with("/api/v1/reports"));
    let patterns = source
        .split(".route(")
        .filter_map(|rest| rest.trim_start().strip_prefix('"')?.split('"').next())
        .chain(shared)
        .filter(|pattern| pattern.starts_with("/api"));
    let actions =
        ["start", "stop", "restart", "kill", "promote", "transfer", "replace", "decommission"];
    let paths =
        patterns.flat_map(|pattern| actions.map(|action| pattern.replace("{action}", action)));
    let mut paths: Vec<_> = paths.map(|path| path.replace("{id}", "missing")).collect();
    paths.dedup();
    assert!(paths.len() > 25, "{paths:?}");
    paths
}

#[tokio::test]
async fn every_route_of_the_launcher_is_for_operators_and_monitors_only_look() {
    let dir = ClusterDir::with_token(TOKEN);
    let launcher = dir.launch().await;
    let owner = format!("authorization: Bearer {TOKEN}");
    let send = |line: &str, body: &str| {
        let answer = ask(launcher.port(), line, &[&owner, "content-type: application/json"], body);
        assert_eq!(answer.status, 200, "{line}: {}", answer.text());
        answer.json()
    };
    let mut clients = vec![("nobody", String::new(), Some(401))];
    for (name, permission, refused) in [
        ("admin", r#"{"allow":"admin"}"#, Some(403)),
        ("plain", "", Some(403)),
        ("reader", r#"{"allow":"read","prefix":"a/"}"#, Some(403)),
        ("writer", r#"{"allow":"write","prefix":"a/"}"#, Some(403)),
        ("monitor", r#"{"allow":"monitor"}"#, Some(403)),
        ("operator", r#"{"allow":"operator"}"#, None),
    ] {
        send(&format!("PUT /v1/roles/{name}"), &format!(r#"{{"permissions":[{permission}]}}"#));
        send(
            &format!("PUT /v1/users/{name}"),
            &format!(r#"{{"password":"correct horse","roles":["{name}"]}}"#),
        );
        let made = send("POST /v1/tokens", &format!(r#"{{"name":"t","user":"{name}"}}"#));
        clients.push((
            name,
            format!("authorization: Bearer {}\r\n", made["token"].as_str().unwrap()),
            refused,
        ));
    }
    for (name, header, refused) in clients {
        for path in own_paths() {
            for method in ["GET", "POST", "PUT"] {
                // The body is invalid, so that nothing happens. Only the status is read: some responses never end.
                let mut connection = RawConnection::to(local(launcher.port())).await;
                let request = format!(
                    "{method} {path} HTTP/1.1\r\nhost: x\r\n{header}content-length: 1\r\n\r\n!"
                );
                connection.send(request.as_bytes()).await;
                let status = connection.head().await.unwrap().status;
                let is_secret = ["/logs", "/plan", "/alerts"].iter().any(|end| path.ends_with(end));
                let looks = name == "monitor" && method == "GET" && !is_secret;
                if looks && status == 403 {
                    let operator = ask(launcher.port(), &format!("GET {path}"), &[&owner], "");
                    assert_eq!(operator.status, 405, "a monitor may not see {path}");
                    continue;
                }
                assert_eq!(
                    [401, 403].contains(&status).then_some(status),
                    refused.filter(|_| !looks),
                    "{name}: {method} {path}"
                );
            }
        }
    }
    assert_eq!(launcher.stop().await.code(), Some(0));
}

#[tokio::test]
async fn the_nodes_learn_the_client_of_a_trusted_proxy() {
    let mut dir = ClusterDir::of(1);
    dir.environment.push(("AXON_LAUNCHER_TRUSTED_PROXIES", "127.0.0.1"));
    let launcher = dir.launch().await;

    ask(launcher.port(), "GET /v1/kv/a", &["x-forwarded-for: 192.0.2.1"], "");
    let usage = ask(launcher.port(), "GET /v1/usage", &[], "");
    assert!(usage.text().contains("192.0.2.1"), "{}", usage.text());
}
