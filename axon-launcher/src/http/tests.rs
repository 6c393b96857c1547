//! The guard: what each kind of access serves and rejects.

#![allow(clippy::unwrap_used, reason = "tests")]
use crate::args::{Args, TOKEN_VARIABLE};
use crate::auth::guard::{Access, guard};
use crate::auth::users::VALID_FOR;
use crate::data_dir::DataDir;
use crate::launcher::Launcher;
use crate::supervisor::client::NodeClient;
use crate::supervisor::secret::AccessToken;
use axon_server::Token;
use axum::extract::Request;
use axum::http::Method;
use axum::response::Response;
use axum::routing::{MethodRouter, any};
use axum::{Router, body::Body};
use bytes::Bytes;
use clap::Parser;
use futures_util::{FutureExt, stream};
use http_body_util::BodyExt;
use std::convert::Infallible;
use std::ffi::OsString;
use std::time::Duration;
use tower::ServiceExt;

const TOKEN: &str = "correct-horse-battery";

/// A guard in front of one handler for all paths. No node runs.
struct Guarded {
    app: Router,
    launcher: Launcher,
    _directory: tempfile::TempDir,
}

impl Guarded {
    fn new(access: &Access) -> Self {
        Self::answering(access, any(|| async { "passed" }))
    }

    fn answering(access: &Access, route: MethodRouter) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let data = DataDir::open(&directory.path().join("data")).unwrap();
        let launcher = Launcher::open(data, "/bin/false".into(), 26_300, 1, access).unwrap();
        let app = Router::new()
            .fallback(route)
            .layer(axum::middleware::from_fn_with_state(launcher.guard.clone(), guard));
        Self { app, launcher, _directory: directory }
    }

    fn with_token() -> Self {
        Self::new(&token())
    }

    async fn ask(&self, method: &str, path: &str, headers: &[(&str, &str)]) -> Response {
        self.send(method, path, headers, "").await
    }

    async fn send(
        &self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> Response {
        let mut request = Request::builder().method(method).uri(path);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.body(Body::from(body.to_owned()));
        self.app.clone().oneshot(request.unwrap()).await.unwrap()
    }

    async fn status(&self, method: &str, headers: &[(&str, &str)]) -> u16 {
        self.ask(method, "/", headers).await.status().as_u16()
    }

    /// Signs in, and returns the cookie as a browser sends it back.
    async fn sign_in(&self) -> String {
        let form = format!("next=%2Fnodes&token={TOKEN}");
        let own = [HOST, ("origin", "http://axon.example:8080")];
        let response = self.send("POST", "/sign-in", &own, &form).await;
        assert_eq!((response.status().as_u16(), header(&response, "location")), (303, "/nodes"));
        header(&response, "set-cookie").split(';').next().unwrap().to_owned()
    }
}

fn token() -> Access {
    Access::Token(AccessToken::new((Token::new(TOKEN).unwrap(), TOKEN.to_owned())))
}

const HOST: (&str, &str) = ("host", "axon.example:8080");

fn header<'a>(response: &'a Response, name: &str) -> &'a str {
    response.headers().get(name).map_or("", |value| value.to_str().unwrap())
}

async fn text(response: Response) -> String {
    String::from_utf8(response.into_body().collect().await.unwrap().to_bytes().to_vec()).unwrap()
}

async fn ask(method: &str, headers: &[(&str, &str)]) -> Response {
    Guarded::new(&Access::Loopback).ask(method, "/", headers).await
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
    let open = Guarded::new(&Access::Anyone);
    for host in ["10.0.0.1:8080", "[fe80::1]:8080", "localhost:8080"] {
        assert_eq!(open.status("POST", &[("host", host)]).await, 200, "{host}");
    }
    assert_eq!(open.status("GET", &[("host", "rebound.example:8080")]).await, 403);
    let foreign = [("host", "10.0.0.1:8080"), ("origin", "http://10.0.0.2:8080")];
    assert_eq!(open.status("POST", &foreign).await, 403);
}

#[tokio::test]
async fn a_token_protects_everything_but_the_sign_in_page() {
    let guarded = Guarded::with_token();
    let bearer = format!("bearer {TOKEN}");
    for (method, path) in [
        ("GET", "/"),
        ("GET", "/theme.js"),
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
    let guarded = Guarded::with_token();
    assert_eq!(guarded.status("POST", &[HOST, ("authorization", &bearer)]).await, 200);
    assert_eq!(guarded.ask("GET", "/sign-in", &[HOST]).await.status(), 200);
}

#[tokio::test]
async fn a_stream_ends_with_its_session() {
    let endless = || async { Body::from_stream(stream::pending::<Result<Bytes, Infallible>>()) };
    let guarded = Guarded::answering(&token(), any(endless));
    let cookie = guarded.sign_in().await;
    let with_cookie = [HOST, ("cookie", &cookie)];
    let response = guarded.ask("GET", "/api/v1/stream", &with_cookie).await;
    assert_eq!(response.status(), 200);
    let mut body = response.into_body();
    assert!(body.frame().now_or_never().is_none(), "it is open");
    let own = [HOST, ("cookie", &cookie), ("origin", "http://axon.example:8080")];
    assert_eq!(guarded.ask("POST", "/sign-out", &own).await.status(), 303);
    let ended = tokio::time::timeout(Duration::from_secs(10), body.frame()).await;
    assert!(ended.unwrap().is_none(), "it ends when the user signs out");
}

#[tokio::test]
async fn a_browser_is_redirected_to_the_sign_in_page_and_back() {
    let guarded = Guarded::with_token();
    let browser = [HOST, ("accept", "text/html,application/xhtml+xml")];
    let response = guarded.ask("GET", "/nodes/node1?tab=log", &browser).await;
    assert_eq!(response.status(), 303);
    let place = header(&response, "location").to_owned();
    assert_eq!(place, "/sign-in?next=%2Fnodes%2Fnode1%3Ftab%3Dlog");
    assert_eq!(guarded.ask("POST", "/nodes", &browser).await.status(), 401);
    let response = guarded.ask("GET", &place, &browser).await;
    let policy = header(&response, "content-security-policy").to_owned();
    assert!(policy.starts_with("default-src 'none'; style-src 'nonce-"), "{policy}");
    assert!(!policy.contains("unsafe"));
    assert_eq!(header(&response, "referrer-policy"), "same-origin");
    let page = text(response).await;
    assert!(page.contains(r#"name="next" value="/nodes/node1?tab=log""#), "{page}");
    assert!(!page.contains("<script"));
    let response = guarded.ask("GET", "/sign-in?next=%2F%2Fevil.example", &browser).await;
    assert!(text(response).await.contains(r#"name="next" value="/""#));
}

#[tokio::test]
async fn a_session_lasts_until_it_is_signed_out() {
    let guarded = Guarded::with_token();
    let cookie = guarded.sign_in().await;
    assert!(!cookie.contains(TOKEN));
    let signed_in = [HOST, ("cookie", &cookie)];
    assert_eq!(guarded.status("GET", &signed_in).await, 200);
    assert_eq!(guarded.status("POST", &signed_in).await, 200);
    // A proxy's own password beside our cookie does not matter.
    let proxied = [HOST, ("cookie", &cookie), ("authorization", "Basic YTpi")];
    assert_eq!(guarded.status("GET", &proxied).await, 200);
    let response = guarded.ask("POST", "/sign-out", &signed_in).await;
    assert_eq!((response.status().as_u16(), header(&response, "location")), (303, "/sign-in"));
    assert!(header(&response, "set-cookie").contains("Max-Age=0"));
    assert_eq!(guarded.status("GET", &signed_in).await, 401);
    assert_eq!(guarded.status("GET", &[HOST, ("cookie", "axon_session=")]).await, 401);
}

#[tokio::test]
async fn the_cookie_is_secure_if_the_browser_connects_over_https() {
    let guarded = Guarded::with_token();
    let form = format!("token={TOKEN}&next=https%3A%2F%2Fevil.example");
    for (headers, secure) in [
        (vec![HOST], false),
        (vec![HOST, ("x-forwarded-proto", "https"), ("origin", "https://axon.example:8080")], true),
    ] {
        let response = guarded.send("POST", "/sign-in", &headers, &form).await;
        assert_eq!(header(&response, "location"), "/");
        let cookie = header(&response, "set-cookie");
        for part in ["; HttpOnly", "; SameSite=Strict", "; Path=/", "; Max-Age=43200"] {
            assert!(cookie.contains(part), "{cookie}");
        }
        assert_eq!(cookie.contains("; Secure"), secure, "{cookie}");
    }
}

#[tokio::test]
async fn a_page_of_another_site_is_rejected_with_a_valid_cookie_too() {
    let guarded = Guarded::with_token();
    let cookie = guarded.sign_in().await;
    for origin in
        ["http://evil.example", "null", "http://axon.example:3000", "https://axon.example"]
    {
        let foreign = [HOST, ("cookie", cookie.as_str()), ("origin", origin)];
        assert_eq!(guarded.status("POST", &foreign).await, 403, "{origin}");
        let response = guarded.send("POST", "/sign-in", &foreign, &format!("token={TOKEN}")).await;
        assert_eq!(response.status(), 403, "{origin}");
    }
    for site in ["cross-site", "same-site"] {
        let foreign = [HOST, ("cookie", cookie.as_str()), ("sec-fetch-site", site)];
        assert_eq!(guarded.status("POST", &foreign).await, 403, "{site}");
    }
}

#[tokio::test]
async fn wrong_tokens_lock_nobody_out_and_are_reported_once() {
    let guarded = Guarded::with_token();
    // Over a connection, so that the client has an address.
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(super::serve::serve(listener, guarded.app.clone(), guarded.launcher.tls.clone()));
    let (client, form) = (NodeClient::new(AccessToken::random()), "token=wrong-horse-battery");
    for _ in 0..100 {
        let sent = client.send(Method::POST, port, "/sign-in", form, Duration::from_secs(30));
        assert_eq!(sent.await.unwrap().status, 401);
    }
    let bearer = format!("Bearer {TOKEN}");
    assert_eq!(guarded.status("GET", &[HOST, ("authorization", &bearer)]).await, 200);
    guarded.sign_in().await;
    let events = guarded.launcher.actions.supervisor.events.latest(0, 9);
    let event = &events[0];
    assert_eq!((events.len(), event.kind.as_str()), (1, "sign_in_refused"), "once a minute");
    assert!(event.text.contains("127.0.0.1"), "{event:?}");
    assert!(event.text.contains("wrong token") && !event.text.contains("horse"), "{event:?}");
}

#[tokio::test]
async fn a_cluster_with_users_stays_protected_while_no_node_runs() {
    let guarded = Guarded::new(&Access::Loopback);
    let host = ("host", "localhost");
    assert_eq!(guarded.status("GET", &[host]).await, 200);
    std::fs::write(guarded.launcher.actions.supervisor.data.has_users(), "").unwrap();
    tokio::time::sleep(VALID_FOR).await;
    assert_eq!(guarded.status("GET", &[host]).await, 503);
    let token = guarded.launcher.actions.supervisor.data.launcher_token();
    let bearer = format!("Bearer {}", std::fs::read_to_string(token).unwrap());
    assert_eq!(guarded.status("GET", &[host, ("authorization", &bearer)]).await, 200);
}

#[tokio::test]
async fn a_bad_or_too_long_form_opens_no_session() {
    let guarded = Guarded::with_token();
    let long = format!("token={}", "x".repeat(9 << 10));
    for (form, status) in [("", 401), ("token=", 401), ("\u{0}", 401), (&long, 413)] {
        let response = guarded.send("POST", "/sign-in", &[HOST], form).await;
        assert_eq!(response.status(), status);
        assert!(!response.headers().contains_key("set-cookie"));
    }
    assert_eq!(guarded.ask("DELETE", "/sign-in", &[HOST]).await.status(), 405);
    assert_eq!(guarded.ask("GET", "/sign-out", &[HOST]).await.status(), 405);
}

#[tokio::test]
async fn without_a_token_the_sign_in_page_redirects_to_the_dashboard() {
    for path in ["/sign-in", "/sign-out"] {
        let response =
            Guarded::new(&Access::Loopback).ask("GET", path, &[("host", "localhost")]).await;
        assert_eq!((response.status().as_u16(), header(&response, "location")), (303, "/"));
    }
}

fn choose(line: &[&str], variable: Option<&str>) -> Result<Access, String> {
    let args = Args::try_parse_from([&["axon-launcher"], line].concat()).unwrap();
    Access::choose(&args, variable.map(OsString::from))
}

#[test]
fn a_public_address_needs_a_token_or_consent() {
    for address in ["0.0.0.0:8080", "[::]:8080", "10.0.0.1:80", "[::ffff:127.0.0.1]:80"] {
        let error = choose(&["--listen", address], None).unwrap_err();
        for option in ["--token-file", "ssh -L", "--insecure"] {
            assert!(error.contains(option), "{error}");
        }
        let open = choose(&["--listen", address, "--insecure"], None);
        assert!(matches!(open, Ok(Access::Anyone)));
        assert!(matches!(choose(&["--listen", address], Some(TOKEN)), Ok(Access::Token(_))));
    }
    assert!(matches!(
        choose(&["--listen", "[::1]:8080", "--insecure"], None),
        Ok(Access::Loopback)
    ));
}

#[test]
fn a_token_comes_from_a_file_or_the_environment_and_never_from_both() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("token");
    let file = path.to_str().unwrap();
    assert!(choose(&["--token-file", file], None).unwrap_err().contains(file));
    crate::data_dir::files::replace_file(&path, TOKEN.as_bytes()).unwrap();
    let access = choose(&["--token-file", file], None).unwrap();
    assert!(access.token().unwrap().token.is(TOKEN.as_bytes()));
    assert!(choose(&["--token-file", file], Some(TOKEN)).is_err());
    // A variable that is set and empty was meant to protect something.
    for bad in ["", "short"] {
        assert!(choose(&[], Some(bad)).unwrap_err().contains(TOKEN_VARIABLE));
    }
}
