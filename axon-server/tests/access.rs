//! Tests tokens, secrets and the protection against pages of other sites.

use axon_core::config::Secret;
use axon_server::net::tls::client_config;
use axon_server::{BearerToken, Options};
use axon_testkit::harness::http::{Answer, RawConnection};
use axon_testkit::harness::running::{Running, run_to_end};
use axon_testkit::server::{Server, WAIT_MAX};
use axon_testkit::within;
use rustls::client::WebPkiServerVerifier;
use rustls::pki_types::CertificateDer;
use rustls::{ClientConfig, RootCertStore};
use std::net::{SocketAddr, UdpSocket};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

pub const TOKEN: &str = "5f0d2c7e9b1a48d3a6c4e7b2";
const LAUNCHER_TOKEN: &str = "a-launcher-token-of-some-length";

fn problem(answer: &Answer) -> String {
    assert_eq!(answer.header("content-type"), Some("application/problem+json"), "{answer:?}");
    answer.json()["code"].as_str().unwrap().to_owned()
}

#[tokio::test]
async fn only_health_and_version_need_no_token() {
    let options = Options { token: BearerToken::new(TOKEN), ..Options::default() };
    let server = Server::with(options).await;
    let right = format!("Bearer {TOKEN}");
    let mut client = server.connect().await;
    let document =
        client.call_with("GET", "/openapi.json", &[("authorization", &right)], b"").await;
    assert_eq!(document.status, 200);
    let document = document.json();
    assert_eq!(document["components"]["securitySchemes"]["token"]["scheme"], "bearer");
    for (path, item) in document["paths"].as_object().unwrap() {
        let method = &item.as_object().unwrap().keys().next().unwrap().to_uppercase();
        let path = path.replace("{key}", "k").replace("{id}", "1");
        let path = path.replace("{name}", "n").replace("{user}", "u");
        // Invited nodes send a POST there.
        if path == "/v1/join" || path == "/v1/renew" {
            continue;
        }
        let open =
            ["/livez", "/readyz", "/health", "/version", "/v1/login"].contains(&path.as_str());
        for wrong in ["Bearer another-token-of-some-length", "Basic YWxhZGRpbjpzZXNhbWU="] {
            let headers = [("authorization", wrong)];
            let answer = server.client().call_with(method, &path, &headers, b"").await;
            assert_eq!(answer.status == 401, !open, "{path}: {answer:?}");
        }
        let answer = server.call(method, &path, "").await;
        if open {
            assert!([200, 400].contains(&answer.status), "{path}");
            continue;
        }
        assert_eq!((answer.status, problem(&answer).as_str()), (401, "unauthorized"), "{path}");
        assert_eq!(answer.header("www-authenticate"), Some("Bearer"));
    }
    let rejected = server.call("PUT", "/kv/k", r#"{"value":"v"}"#).await;
    assert_eq!(rejected.status, 401);
    assert!(server.cluster.store().get("k").await.unwrap().is_none());
    // The token authenticates a request, not a connection.
    let headers = [("authorization", right.as_str()), ("content-type", "application/json")];
    let taken = client.call_with("PUT", "/kv/k", &headers, br#"{"value":"v"}"#).await;
    assert_eq!(taken.status, 200, "{taken:?}");
    assert_eq!(client.call("GET", "/kv/k", "").await.status, 401);
}

#[tokio::test]
async fn pages_of_other_sites_can_neither_read_nor_write() {
    let server = Server::start().await;
    server.cluster.store().put("k", "old").await.unwrap();
    let port = server.address.port();
    let other_port = format!("http://localhost:{}", port.wrapping_add(1));
    for foreign in [
        ("origin", "https://evil.example"),
        ("origin", "null"),
        ("origin", &other_port),
        ("sec-fetch-site", "cross-site"),
        ("sec-fetch-site", "same-site"),
    ] {
        for (method, path) in [
            ("PUT", "/kv/k"),
            ("DELETE", "/kv/k"),
            ("PUT", "/v1/kv/k"),
            ("POST", "/v1/txn"),
            ("POST", "/v1/leader/transfer"),
            ("DELETE", "/v1/members/1"),
        ] {
            let mut client = server.client();
            let headers = [foreign, ("content-type", "text/plain")];
            let answer = client.call_with(method, path, &headers, b"new").await;
            assert_eq!((answer.status, problem(&answer).as_str()), (403, "forbidden"), "{path}");
        }
    }
    // DNS rebinding: the host name of the site resolves to this address.
    let mut client = server.connect().await;
    client.send(b"GET /kv/k HTTP/1.1\r\nhost: evil.example\r\n\r\n").await;
    assert_eq!(client.answer().await.unwrap().status, 403);
    assert_eq!(server.cluster.store().get("k").await.unwrap().unwrap().value, "old");
}

#[tokio::test]
async fn browsers_do_not_treat_responses_as_pages_or_scripts() {
    let server = Server::start().await;
    server.cluster.store().put("k", "<script>alert(1)</script>").await.unwrap();
    for path in ["/v1/kv/k", "/kv/k", "/v1/kv", "/metrics", "/livez", "/nothing", "/v1/kv/missing"]
    {
        let answer = server.call("GET", path, "").await;
        assert_eq!(answer.header("x-content-type-options"), Some("nosniff"), "{path}");
        let policy = answer.header("content-security-policy").unwrap_or_default();
        assert!(policy.contains("default-src 'none'") && policy.contains("sandbox"), "{path}");
    }
}

pub fn private(path: &Path, content: &str) -> String {
    fs::write(path, content).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o600)).unwrap();
    path.to_str().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_requires_its_token_and_never_logs_it() {
    let root = tempfile::tempdir().unwrap();
    let data = root.path().join("data").to_str().unwrap().to_owned();
    let file = private(&root.path().join("token"), &format!("{TOKEN}\n"));
    let secret = private(&root.path().join("secret"), "86a3f7d0c1e95b24d1e0937ab5c2f846\n");
    let node = ["--name", "n1", "--data-dir", &data, "--listen", "127.0.0.1:0"];
    assert_eq!(run_to_end(&[&["init"], &node[..4]].concat()).0, 0);

    let guarded =
        [&node[..], &["--token-file", &file, "--secret-file", &secret, "--log", "trace"]].concat();
    let server = Running::start(&guarded);
    let (right, wrong) = (format!("Bearer {TOKEN}"), "Bearer a-token-of-another-length");
    let mut client = RawConnection::to(server.api).await;
    for (shown, status) in [(right.as_str(), 200), (wrong, 401), (right.as_str(), 200)] {
        let answer = client.call_with("GET", "/v1/status", &[("authorization", shown)], b"").await;
        assert_eq!(answer.status, status);
    }
    assert_eq!(client.call("GET", "/livez", "").await.status, 200);
    for line in server.logged("serving") {
        assert!(!line.contains(TOKEN) && !line.contains("another-length"), "{line}");
    }
    drop(server);

    fs::set_permissions(&file, fs::Permissions::from_mode(0o644)).unwrap();
    let (code, out, err) = run_to_end(&guarded);
    assert_eq!((code, out.as_str()), (2, ""));
    assert!(err.contains("--token-file") && err.contains("chmod 600") && !err.contains(TOKEN));
    let (code, _, err) =
        run_to_end(&[&node[..4], &["--listen", "0.0.0.0:0", "--advertise", "h"]].concat());
    assert_eq!(code, 2);
    assert!(err.contains("--token-file") && err.contains("--insecure"), "{err}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_nodes_with_the_secret_can_join() {
    let root = tempfile::tempdir().unwrap();
    let data = |name: &str| root.path().join(name).to_str().unwrap().to_owned();
    let secret = private(&root.path().join("secret"), "86a3f7d0c1e95b24d1e0937ab5c2f846\n");
    let other = private(&root.path().join("other"), "d1e0937ab5c2f84686a3f7d0c1e95b24\n");
    let start = |name: &str, more: &[&str]| {
        let data = data(name);
        let node = ["--name", name, "--data-dir", &data, "--listen", "127.0.0.1:0"];
        Running::start(&[&node[..], more].concat())
    };
    assert_eq!(run_to_end(&["init", "--name", "n1", "--data-dir", &data("n1")]).0, 0);
    let first = start("n1", &["--secret-file", &secret]);
    let member = within(WAIT_MAX, "the first is a member", || {
        let members = first.get_json("/v1/members")?;
        Some(members["members"][0]["peer_address"].as_str()?.to_owned())
    });

    let without = start("n2", &["--join", &member]);
    let another = start("n3", &["--join", &member, "--secret-file", &other]);
    for node in [&without, &another] {
        node.logged("the secrets differ: give every member the same one (--secret-file)");
        assert_eq!(node.request("GET", "/readyz", "").unwrap().status, 503);
    }
    first.logged("peer authentication failed");
    let second = start("n4", &["--join", &member, "--secret-file", &secret]);
    second.call("GET", "/readyz", "");
    let members = first.get_json("/v1/members").unwrap();
    let names: Vec<_> =
        members["members"].as_array().unwrap().iter().map(|member| &member["name"]).collect();
    assert_eq!(names, ["n1", "n4"]);
}

/// Starts a node that creates its cluster, with a secret and a token. Returns it with the file of its secret.
pub fn start_first(root: &Path, more: &[&str]) -> (Running, String) {
    let secret = private(&root.join("secret"), "86a3f7d0c1e95b24d1e0937ab5c2f846\n");
    let token = private(&root.join("token"), TOKEN);
    let data = root.join("n1").to_str().unwrap().to_owned();
    let node = ["--name", "n1", "--data-dir", &data, "--secret-file", &secret];
    (Running::create(&node, &[&["--token-file", &token], more].concat()), secret)
}

/// Sends a request with `token` and without a body.
fn request_as(token: &str, node: &Running, method: &str, path: &str) -> Option<Answer> {
    node.request_with(method, path, &[("authorization", &format!("Bearer {token}"))], "")
}

/// Repeats a request with the token until it succeeds, since an election may be in progress.
pub fn call(node: &Running, method: &str, path: &str) -> serde_json::Value {
    within(WAIT_MAX, path, || {
        let answer = request_as(TOKEN, node, method, path)?;
        (answer.status == 200).then(|| answer.json())
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_invitation_admits_one_node_until_it_expires() {
    let root = tempfile::tempdir().unwrap();
    let (first, secret) = start_first(root.path(), &["--listen", "127.0.0.1:0"]);
    let member = within(WAIT_MAX, "the first is a member", || {
        let answer = request_as(TOKEN, &first, "GET", "/v1/members")?;
        let members = answer.try_json().ok()?;
        let member = (answer.status == 200).then(|| members["members"][0].clone())?;
        let address = |name: &str| member[name].as_str().map(str::to_owned);
        Some([address("address")?, address("peer_address")?])
    });
    let invite = |valid_for: &str| {
        let [api, peer] = member.each_ref().map(String::as_str);
        let place = ["--listen", api, "--peer-listen", peer, "--secret-file", &secret];
        let (code, token, error) =
            run_to_end(&[&["invite", "--valid-for", valid_for], &place[..]].concat());
        assert!(code == 0 && error.contains("axon member uninvite"), "{error}");
        token.trim().to_owned()
    };
    let options = |name: &str, token: &str| {
        let data = root.path().join(name).to_str().unwrap().to_owned();
        let listen = ["--listen", "127.0.0.1:0", "--join-token", token].map(str::to_owned);
        [&["--name", name, "--data-dir"].map(str::to_owned)[..], &[data], &listen].concat()
    };
    let rejected = |name: &str, token: &str, reason: &str| {
        let options = options(name, token);
        let options: Vec<&str> = options.iter().map(String::as_str).collect();
        let (code, _, error) = run_to_end(&options);
        assert_eq!(code, 1, "{error}");
        assert!(error.contains(reason) && !error.contains("86a3f7"), "{error}");
    };
    let token = invite("1h");
    rejected("n2", &invite("0s"), "the invitation has expired");
    let options = options("n2", &token);
    let options: Vec<&str> = options.iter().map(String::as_str).collect();
    let mut second = Running::start(&options);
    second.call("GET", "/readyz", "");
    rejected("n3", &token, "the invitation was already used");
    first.logged("the invitation has expired");
    first.logged("the invitation was already used");
    let stored = root.path().join("n2/credentials");
    assert!(!fs::read_to_string(&stored).unwrap().contains("86a3f7"), "it has not got the secret");
    assert_eq!(fs::metadata(stored).unwrap().permissions().mode() & 0o777, 0o600);
    second.kill();
    let second = Running::start(&options);
    second.call("GET", "/readyz", "");
    assert_eq!(second.request("POST", "/v1/invitations", "").unwrap().status, 409);

    let made = call(&first, "POST", "/v1/invitations");
    call(&first, "DELETE", &format!("/v1/invitations/{}", made["id"].as_str().unwrap()));
    rejected("n3", made["token"].as_str().unwrap(), "or revoked");
}

/// Connects to `server` from an address of this machine that is not a loopback address, if it has one. The server cannot
/// tell such a client from one on another machine.
async fn connect_like_another_machine(server: SocketAddr) -> Option<TcpStream> {
    let probe = UdpSocket::bind("0.0.0.0:0").unwrap();
    // Sends nothing.
    probe.connect("192.0.2.1:9").ok()?;
    let address = probe.local_addr().unwrap().ip();
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind((address, 0).into()).unwrap();
    socket.connect(server).await.ok().filter(|_| !address.is_loopback())
}

/// Sends a request with the token on `stream` and returns the answer.
async fn ask(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> String {
    let headers = format!("host: x\r\nauthorization: Bearer {TOKEN}\r\nconnection: close");
    let request = format!("GET /version HTTP/1.1\r\n{headers}\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    timeout(WAIT_MAX, stream.read_to_string(&mut answer)).await.unwrap().unwrap();
    answer
}

/// Connects with HTTPS as `client`.
pub async fn connect(server: SocketAddr, client: ClientConfig) -> io::Result<TlsStream<TcpStream>> {
    let stream = TcpStream::connect(server).await.unwrap();
    TlsConnector::from(Arc::new(client)).connect(server.ip().into(), stream).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_machines_are_served_with_https_only() {
    let root = tempfile::tempdir().unwrap();
    let (first, secret) = start_first(root.path(), &["--listen", "127.0.0.1:0"]);
    let (code, certificate, _) = run_to_end(&["ca", "--secret-file", &secret]);
    assert_eq!((code, certificate.starts_with("-----BEGIN CERTIFICATE-----")), (0, true));
    let trusting = client_config(&Secret::new(fs::read(secret).unwrap()).unwrap());

    assert!(ask(TcpStream::connect(first.api).await.unwrap()).await.starts_with("HTTP/1.1 200"));
    let encrypted = connect(first.api, trusting.clone()).await.unwrap();
    assert!(ask(encrypted).await.starts_with("HTTP/1.1 200"));
    if let Some(plain) = connect_like_another_machine(first.api).await {
        let answer = ask(plain).await;
        assert!(answer.starts_with("HTTP/1.1 403") && answer.contains("https://"), "{answer}");
        let stream = connect_like_another_machine(first.api).await.unwrap();
        let connector = TlsConnector::from(Arc::new(trusting));
        let encrypted = connector.connect(first.api.ip().into(), stream).await.unwrap();
        assert!(ask(encrypted).await.starts_with("HTTP/1.1 200"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_setting_names_the_networks_that_are_served_without_tls() {
    for (networks, status) in [("198.51.100.0/24,0.0.0.0/0", 200), ("198.51.100.7,::/0", 403)] {
        let root = tempfile::tempdir().unwrap();
        let flags = ["--listen", "127.0.0.1:0", "--plaintext-clients", networks];
        let (node, _) = start_first(root.path(), &flags);

        if let Some(plain) = connect_like_another_machine(node.api).await {
            let answer = ask(plain).await;
            assert!(answer.starts_with(&format!("HTTP/1.1 {status}")), "{networks}: {answer}");
        }
    }
}

/// Returns a client that trusts only `certificates`.
pub fn trusting(certificates: impl IntoIterator<Item = CertificateDer<'static>>) -> ClientConfig {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates);
    let mut client = ClientConfig::clone(&client_config(&Secret::new("86a3f7d0c1e95b24").unwrap()));
    let verifier = WebPkiServerVerifier::builder_with_provider(
        Arc::new(roots),
        client.crypto_provider().clone(),
    );
    client.dangerous().set_certificate_verifier(verifier.build().unwrap());
    client
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replaced_files_are_taken_up_without_a_restart() {
    let root = tempfile::tempdir().unwrap();
    let [certificate, key] =
        ["certificate", "key"].map(|name| root.path().join(name).to_str().unwrap().to_owned());
    let issue = || {
        let issued = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        fs::write(&certificate, issued.cert.pem()).unwrap();
        private(Path::new(&key), &issued.signing_key.serialize_pem());
        trusting([issued.cert.der().clone()])
    };
    let old = issue();
    let launcher = private(&root.path().join("launcher-token"), LAUNCHER_TOKEN);
    let options = ["--listen", "127.0.0.1:0", "--tls-cert", &certificate, "--tls-key", &key];
    let options = [&options[..], &["--launcher-token-file", &launcher]].concat();
    let (first, secret) = start_first(root.path(), &options);
    connect(first.api, old.clone()).await.unwrap();
    let new = issue();
    first.logged("reloaded --tls-cert");
    connect(first.api, new).await.unwrap();
    let error = connect(first.api, old).await.unwrap_err();
    assert!(error.to_string().contains("invalid peer certificate"), "{error}");

    let status = |token: &str| Some(request_as(token, &first, "GET", "/v1/status")?.status);
    for (file, old) in [("token", TOKEN), ("launcher-token", LAUNCHER_TOKEN)] {
        let new = format!("another-{file}-of-some-length");
        assert_eq!((status(old), status(&new)), (Some(200), Some(401)));
        private(&root.path().join(file), &new);
        within(WAIT_MAX, "the new token is valid", || (status(&new) == Some(200)).then_some(()));
        assert_eq!(status(old), Some(401), "the old one is not");
    }

    private(Path::new(&secret), "aaaaaaaaaaaaaaaa");
    first.logged("is easy to guess");
    private(Path::new(&secret), "d1e0937ab5c2f84686a3f7d0c1e95b24\n");
    first.logged("reloaded --secret-file");
}
