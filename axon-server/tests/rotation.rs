//! Replaces tokens, certificates and the cluster's authority while clients write.

use crate::access::{TOKEN, call, connect, private, start_first, trusting};
use axon_core::config::Secret;
use axon_server::net::tls::client_config;
use axon_server::{BearerToken, Options};
use axon_testkit::harness::running::Running;
use axon_testkit::server::{Server, WAIT_MAX};
use axon_testkit::until;
use axon_testkit::within;
use futures_util::future::join_all;
use rustls::ClientConfig;
use std::cell::{Cell, RefCell};
use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep_until, timeout};

const OLD: &str = "86a3f7d0c1e95b24d1e0937ab5c2f846";
const NEW: &str = "d1e0937ab5c2f84686a3f7d0c1e95b24";

/// Writes a key over a new HTTPS connection; the error is the answer.
async fn put(node: SocketAddr, client: &ClientConfig, token: &str) -> Result<(), String> {
    let mut stream = connect(node, client.clone()).await.map_err(|error| error.to_string())?;
    let request = format!(
        "PUT /v1/kv/k HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer {token}\r\ncontent-length: 0\r\n\
         connection: close\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    timeout(WAIT_MAX, stream.read_to_string(&mut answer)).await.unwrap().unwrap();
    if answer.starts_with("HTTP/1.1 20") { Ok(()) } else { Err(answer) }
}

/// Runs `change` while a client for each address writes with the present `token`. No write may fail.
async fn under_load(
    nodes: [SocketAddr; 3],
    client: &ClientConfig,
    token: &RefCell<String>,
    change: impl Future,
) {
    let (done, puts) = (Cell::new(false), Cell::new(0));
    let writers = nodes.map(async |node| {
        while !done.get() {
            let token = token.borrow().clone();
            put(node, client, &token).await.unwrap();
            puts.set(puts.get() + 1);
        }
    });
    tokio::join!(join_all(writers), async {
        change.await;
        done.set(true);
    });
    println!("{} puts, none failed", puts.get());
}

/// Replaces a file as Kubernetes does: the file is a link through a second link, which is switched
/// to a new directory. The old directory is then deleted.
fn replace(file: &Path, content: &str) {
    let [current, next] = ["data", "next"].map(|suffix| file.with_extension(suffix));
    let old = fs::read_link(&current).ok();

    let version = tempfile::tempdir_in(file.parent().unwrap()).unwrap().keep();
    private(&version.join("file"), content);
    symlink(version, &next).unwrap();
    fs::rename(&next, &current).unwrap();

    if let Some(old) = old {
        fs::remove_dir_all(old).unwrap();
    } else {
        symlink(current.join("file"), &next).unwrap();
        fs::rename(next, file).unwrap();
    }
}

/// Starts the node `name` with an invitation from `member`, or starts it again.
fn start_invited(member: &Running, root: &Path, name: &str) -> Running {
    let invitation = call(member, "POST", "/v1/invitations");
    let token = format!("--join-token={}", invitation["token"].as_str().unwrap());
    let data = format!("--data-dir={}", root.join(name).display());

    let node = Running::start(&["--name", name, &data, "--listen=127.0.0.1:0", &token]);
    node.call("GET", "/readyz", "");
    node
}

/// Waits until `node` has logged `part` that many `times`.
async fn until_logged(node: &Running, part: &str, times: usize) {
    let count = || node.logged("serving").concat().matches(part).count();
    until(part, async || (count() >= times).then_some(())).await;
}

#[tokio::test]
#[ignore = "expensive"]
async fn the_authority_is_replaced_under_load_and_invited_nodes_follow() {
    let root = tempfile::tempdir().unwrap();
    let (first, secret) = start_first(root.path(), &["--listen", "127.0.0.1:0"]);
    call(&first, "PUT", "/v1/kv/k");
    let start = |name: &str| start_invited(&first, root.path(), name);
    let (second, mut third) = (start("n2"), start("n3"));
    within(WAIT_MAX, "three voters", || {
        let members = call(&first, "GET", "/v1/members")["members"].to_string();
        (members.matches(r#""voter""#).count() == 3).then_some(())
    });
    let key_of = |name: &str| {
        let file = fs::read(root.path().join(name).join("credentials")).unwrap();
        serde_json::from_slice::<serde_json::Value>(&file).unwrap()["private_key"].clone()
    };
    let old_keys = ["n2", "n3"].map(key_of);
    let client = |secret: &str| client_config(&Secret::new(secret).unwrap());
    let steps = [format!("{OLD}\naccept: {NEW}"), format!("{NEW}\naccept: {OLD}"), NEW.into()];
    let (nodes, old, new) = ([first.api, second.api, third.api], client(OLD), client(NEW));
    under_load(nodes, &client(&steps[0]), &RefCell::new(TOKEN.into()), async {
        for (done, step) in steps.iter().enumerate() {
            replace(Path::new(&secret), step);
            for node in [&second, &third] {
                until_logged(node, "reloaded this node's certificate", done + 1).await;
            }
        }
        for node in nodes {
            put(node, &new, TOKEN).await.unwrap();
            let error = put(node, &old, TOKEN).await.unwrap_err();
            assert!(error.contains("invalid peer certificate"), "{error}");
        }
    })
    .await;
    for node in [&first, &second, &third] {
        assert!(!node.logged("serving").concat().contains("quorum_lost"));
    }
    for key in ["n2", "n3"].map(key_of) {
        assert!(!old_keys.contains(&key), "a key has outlived the secret that certified it");
    }
    third.kill();
    put(start("n3").api, &new, TOKEN).await.expect("its new certificates were stored");
}

#[tokio::test]
#[ignore = "expensive"]
async fn an_invited_node_that_cannot_store_its_key_follows_a_rotation_that_is_undone() {
    let root = tempfile::tempdir().unwrap();
    let (first, secret) = start_first(root.path(), &["--listen", "127.0.0.1:0"]);
    call(&first, "PUT", "/v1/kv/k");
    let mut second = start_invited(&first, root.path(), "n2");
    let client = client_config(&Secret::new(OLD).unwrap());
    until("it serves", async || put(second.api, &client, TOKEN).await.ok()).await;

    let obstacle = root.path().join("n2/credentials.new");
    fs::create_dir(&obstacle).unwrap();
    let [added, swapped] = [format!("{OLD}\naccept: {NEW}"), format!("{NEW}\naccept: {OLD}")];
    for (done, step) in [&added, &swapped, &added, OLD].into_iter().enumerate() {
        replace(Path::new(&secret), step);
        until_logged(&second, "cannot write to", done + 1).await;
    }
    fs::remove_dir(obstacle).unwrap();
    until_logged(&second, "reloaded this node's certificate", 1).await;

    second.kill();
    let second = start_invited(&first, root.path(), "n2");
    until("it serves again", async || put(second.api, &client, TOKEN).await.ok()).await;
}

/// `AXON_ROTATIONS=13` does it every five seconds for a minute.
#[tokio::test]
async fn certificates_and_tokens_are_replaced_under_load() {
    let rounds: u32 = std::env::var("AXON_ROTATIONS").map_or(1, |rounds| rounds.parse().unwrap());
    let issue = |_| rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let issued: Vec<_> = (0..=rounds).map(issue).collect();
    let root = tempfile::tempdir().unwrap();
    let [certificate, key, tokens] =
        ["certificate", "key", "token"].map(|name| root.path().join(name));
    let install = |round: u32| {
        let issued = &issued[round as usize];
        replace(&certificate, &issued.cert.pem());
        replace(&key, &issued.signing_key.serialize_pem());
        trusting([issued.cert.der().clone()])
    };
    install(0);
    let files = ["--tls-cert", certificate.to_str().unwrap(), "--tls-key", key.to_str().unwrap()];
    let (node, _) = start_first(root.path(), &[&files[..], &["--listen", "127.0.0.1:0"]].concat());
    call(&node, "PUT", "/v1/kv/k");
    let client = trusting(issued.iter().map(|issued| issued.cert.der().clone()));
    let (token, begun) = (RefCell::new(TOKEN.to_owned()), Instant::now());
    under_load([node.api; 3], &client, &token, async {
        for round in 1..=rounds {
            sleep_until(begun + Duration::from_secs(5) * (round - 1)).await;
            let (new, latest) = (format!("{TOKEN}-{round}"), install(round));
            replace(&tokens, &format!("{new}\naccept: {}\n", token.borrow()));
            until("both are in use", async || put(node.api, &latest, &new).await.ok()).await;
            put(node.api, &latest, &token.replace(new)).await.expect("the previous token is valid");
        }
    })
    .await;
}

#[tokio::test]
async fn a_stream_ends_when_the_token_of_the_node_is_replaced() {
    let token = BearerToken::new(TOKEN).unwrap();
    let server = Server::with(Options { token: Some(token.clone()), ..Options::default() }).await;
    let mut stream = TcpStream::connect(server.address).await.unwrap();
    let request = format!(
        "GET /v1/watch HTTP/1.1\r\nhost: x\r\nauthorization: Bearer {TOKEN}\r\nconnection: close\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut status = [0; 12];
    stream.read_exact(&mut status).await.unwrap();
    assert_eq!(&status, b"HTTP/1.1 200");
    token.replace_by(&BearerToken::new("another-token-of-some-length").unwrap());
    timeout(WAIT_MAX, stream.read_to_end(&mut Vec::new())).await.expect("it ends").unwrap();
}
