//! The guard: what each kind of access serves and rejects.

#![allow(clippy::unwrap_used, reason = "tests")]
use crate::args::{Args, TOKEN_VARIABLE};
use crate::auth::guard::{AccessPolicy, guard};
use crate::auth::users::VALID_FOR;
use crate::data_dir::LauncherDir;
use crate::launcher::Launcher;
use crate::supervisor::secret::AccessToken;
use axon_server::BearerToken;
use axum::extract::Request;
use axum::response::Response;
use axum::{Router, body::Body};
use clap::Parser;
use http_body_util::BodyExt;
use std::ffi::OsString;
use tower::ServiceExt;

const TOKEN: &str = "correct-horse-battery";

/// A guard in front of one handler for all paths. No node runs.
struct GuardedRouter {
    app: Router,
    launcher: Launcher,
    _directory: tempfile::TempDir,
}

impl GuardedRouter {
    fn new(access: &AccessPolicy) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let data = LauncherDir::open(&directory.path().join("data")).unwrap();
        let launcher =
            Launcher::open(data, "/bin/false".into(), 26_300, 1, access, Vec::new()).unwrap();
        let app = Router::new()
            .fallback(async || "passed")
            .layer(axum::middleware::from_fn_with_state(launcher.guard.clone(), guard));
        Self { app, launcher, _directory: directory }
    }

    fn with_token() -> Self {
        Self::new(&token())
    }

    async fn ask(&self, method: &str, path: &str, headers: &[(&str, &str)]) -> Response {
        let mut request = Request::builder().method(method).uri(path);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.body(Body::empty());
        self.app.clone().oneshot(request.unwrap()).await.unwrap()
    }

    async fn status(&self, method: &str, headers: &[(&str, &str)]) -> u16 {
        self.ask(method, "/api/control/nodes", headers).await.status().as_u16()
    }
}

fn token() -> AccessPolicy {
    AccessPolicy::Token(AccessToken::new(BearerToken::new(TOKEN).unwrap(), TOKEN.to_owned()))
}

const HOST: (&str, &str) = ("host", "axon.example:8080");

fn header<'a>(response: &'a Response, name: &str) -> &'a str {
    response.headers().get(name).map_or("", |value| value.to_str().unwrap())
}

async fn text(response: Response) -> String {
    String::from_utf8(response.into_body().collect().await.unwrap().to_bytes().to_vec()).unwrap()
}

async fn ask(method: &str, headers: &[(&str, &str)]) -> Response {
    GuardedRouter::new(&AccessPolicy::Loopback).ask(method, "/", headers).await
}

async fn status(method: &str, headers: &[(&str, &str)]) -> u16 {
    ask(method, headers).await.status().as_u16()
}

#[tokio::test]
async fn programs_and_the_dashboard_are_served() {
    for host in ["127.0.0.1:8080", "localhost:8080", "LOCALHOST:8080", "[::1]:8080", "127.0.0.1"] {
        assert_eq!(status("POST", &[("host", host)]).await, 200, "{host}");
        let origin = format!("http://{host}");
        let own = [("host", host), ("origin", &origin), ("sec-fetch-site", "same-origin")];
        assert_eq!(status("POST", &own).await, 200, "{host}");
    }

    let typed = [("host", "localhost:8080"), ("sec-fetch-site", "none")];
    assert_eq!(status("GET", &typed).await, 200);
    let foreign = [("host", "localhost:8080"), ("sec-fetch-site", "cross-site")];
    assert_eq!(status("GET", &foreign).await, 403, "a page may not load data");
    let link = [("sec-fetch-mode", "navigate"), ("sec-fetch-dest", "document")];
    let linked = [&foreign[..], &link].concat();
    assert_eq!(status("GET", &linked).await, 200, "a link to the dashboard may be followed");
}

#[tokio::test]
async fn a_host_that_is_not_this_machine_is_rejected() {
    for host in ["evil.example:8080", "127.0.0.1.evil.example", "10.0.0.1:8080", "a@127.0.0.1"] {
        assert_eq!(status("GET", &[("host", host)]).await, 403, "{host}");
    }
    assert_eq!(status("GET", &[]).await, 400);
}

#[tokio::test]
async fn a_page_of_another_site_is_rejected() {
    let host = ("host", "127.0.0.1:8080");
    for origin in ["http://evil.example", "null", "http://127.0.0.1:3000", "http://localhost:8080"]
    {
        assert_eq!(status("POST", &[host, ("origin", origin)]).await, 403, "{origin}");
        assert_eq!(status("GET", &[host, ("origin", origin)]).await, 403, "{origin}");
    }
    for site in ["cross-site", "same-site"] {
        assert_eq!(status("DELETE", &[host, ("sec-fetch-site", site)]).await, 403, "{site}");
    }
}

#[tokio::test]
async fn every_answer_carries_the_security_headers() {
    for host in ["127.0.0.1:8080", "evil.example"] {
        let response = ask("GET", &[("host", host)]).await;
        for name in [
            "content-security-policy",
            "x-content-type-options",
            "referrer-policy",
            "x-frame-options",
            "cache-control",
        ] {
            assert!(response.headers().contains_key(name), "{name} for {host}");
        }
    }
}

#[tokio::test]
async fn without_a_token_off_loopback_only_addresses_are_accepted_as_host() {
    let open = GuardedRouter::new(&AccessPolicy::Anyone);
    for host in ["10.0.0.1:8080", "[fe80::1]:8080", "localhost:8080"] {
        assert_eq!(open.status("POST", &[("host", host)]).await, 200, "{host}");
    }
    assert_eq!(open.status("GET", &[("host", "rebound.example:8080")]).await, 403);
    let foreign = [("host", "10.0.0.1:8080"), ("origin", "http://10.0.0.2:8080")];
    assert_eq!(open.status("POST", &foreign).await, 403);
}

#[tokio::test]
async fn a_token_protects_everything_but_the_pages_and_signing_in() {
    let guarded = GuardedRouter::with_token();
    let bearer = format!("bearer {TOKEN}");
    for (method, path) in [
        ("GET", "/v1/kv"),
        ("GET", "/v1/me"),
        ("GET", "/openapi.json"),
        ("POST", "/api/control/stop/node1"),
        ("GET", "/api/v1/stream"),
    ] {
        let response = guarded.ask(method, path, &[HOST]).await;
        assert_eq!(response.status(), 401, "{path}");
        assert_eq!(header(&response, "www-authenticate"), "Bearer");
        assert!(text(response).await.contains(r#""code":"unauthorized""#));
        for wrong in ["", "Bearer", "Bearer ", "Basic Y29ycmVjdA==", TOKEN, "Bearer correct-horse"]
        {
            let response = guarded.ask(method, path, &[HOST, ("authorization", wrong)]).await;
            assert!([401, 503].contains(&response.status().as_u16()), "{wrong}");
        }
    }

    let guarded = GuardedRouter::with_token();
    assert_eq!(guarded.status("POST", &[HOST, ("authorization", &bearer)]).await, 200);
    for (method, path) in [("GET", "/"), ("GET", "/theme.js"), ("POST", "/v1/login")] {
        assert_eq!(guarded.ask(method, path, &[HOST]).await.status(), 200, "{path}");
    }
    let foreign = [HOST, ("authorization", &bearer), ("origin", "http://axon.example:3000")];
    assert_eq!(guarded.status("POST", &foreign).await, 403);
}

#[tokio::test]
async fn a_cluster_with_users_stays_protected_while_no_node_runs() {
    let guarded = GuardedRouter::new(&AccessPolicy::Loopback);
    let host = ("host", "localhost");
    assert_eq!(guarded.status("GET", &[host]).await, 200);

    std::fs::write(guarded.launcher.actions.supervisor.data.users_marker(), "").unwrap();
    tokio::time::sleep(VALID_FOR).await;
    assert_eq!(guarded.status("GET", &[host]).await, 503);

    let token = guarded.launcher.actions.supervisor.data.launcher_token_path();
    let bearer = format!("Bearer {}", std::fs::read_to_string(token).unwrap());
    let me = guarded.ask("GET", "/v1/me", &[host, ("authorization", &bearer)]).await;
    assert!(text(me).await.contains(r#""unrestricted":true,"enforced":true"#));
}

fn choose(line: &[&str], variable: Option<&str>) -> Result<AccessPolicy, String> {
    let args = Args::try_parse_from([&["axon-launcher"], line].concat()).unwrap();
    AccessPolicy::choose(&args, variable.map(OsString::from))
}

#[test]
fn a_public_address_needs_a_token_or_consent() {
    for address in ["0.0.0.0:8080", "[::]:8080", "10.0.0.1:80", "[::ffff:127.0.0.1]:80"] {
        let error = choose(&["--listen", address], None).unwrap_err();
        for option in ["--token-file", "ssh -L", "--insecure"] {
            assert!(error.contains(option), "{error}");
        }
        let open = choose(&["--listen", address, "--insecure"], None);
        assert!(matches!(open, Ok(AccessPolicy::Anyone)));
        assert!(matches!(choose(&["--listen", address], Some(TOKEN)), Ok(AccessPolicy::Token(_))));
    }
    assert!(matches!(
        choose(&["--listen", "[::1]:8080", "--insecure"], None),
        Ok(AccessPolicy::Loopback)
    ));
}

#[test]
fn a_token_comes_from_a_file_or_the_environment_and_never_from_both() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("token");
    let file = path.to_str().unwrap();
    assert!(choose(&["--token-file", file], None).unwrap_err().contains(file));
    axon_dashboard::files::replace_file(&path, TOKEN.as_bytes()).unwrap();
    let access = choose(&["--token-file", file], None).unwrap();
    assert!(access.token().unwrap().token.is(TOKEN.as_bytes()));
    assert!(choose(&["--token-file", file], Some(TOKEN)).is_err());
    // A variable that is set and empty was meant to protect something.
    for bad in ["", "short"] {
        assert!(choose(&[], Some(bad)).unwrap_err().contains(TOKEN_VARIABLE));
    }
}
