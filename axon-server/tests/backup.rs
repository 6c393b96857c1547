//! Tests backups with `GET /v1/backup` and `axon-server restore`.

use axon_core::backup::RestoreOptions;
use axon_core::config::Origin;
use axon_core::{Cluster, Config};
use axon_server::{Options, serve};
use axon_testkit::fill;
use axon_testkit::harness::http::{Answer, Client, RawConnection};
use axon_testkit::harness::running::{Running, run_to_end};
use axon_testkit::server::{Server, WAIT_MAX};
use std::fs;
use std::path::Path;
use std::time::Duration;
use tokio::net::TcpListener;

/// The maximum number of concurrent backups.
const BACKUPS_MAX: usize = 8;

async fn backup(server: &Server) -> Answer {
    server.call("GET", "/v1/backup", "").await
}

async fn put(server: &Server, key: &str, bytes: usize) {
    let mut client = server.client();
    let value = vec![b'v'; bytes];
    let path = format!("/v1/kv/{key}");
    let answer = client.call_with("PUT", &path, &[], &value).await;
    assert!(answer.status < 300, "{answer:?}");
}

fn restore(from: &Path, to: &Path) -> (i32, String, String) {
    let (from, to) = (from.to_str().unwrap(), to.to_str().unwrap());
    run_to_end(&["restore", "--name", "node1", "--data-dir", to, "--from", from])
}

#[tokio::test]
async fn restore_creates_a_cluster_from_a_backup() {
    let server = Server::start().await;
    put(&server, "a", 3).await;
    put(&server, "b", 900 << 10).await;
    let status = server.call("GET", "/v1/status", "").await.json();
    let answer = backup(&server).await;
    assert_eq!(answer.status, 200);
    assert_eq!(answer.header("content-type"), Some("application/octet-stream"));
    assert_eq!(answer.header("x-axon-revision"), Some("3"));
    let cluster_id = status["cluster_id"].as_str().unwrap();
    let name = format!("attachment; filename=\"{cluster_id}-3.axon\"");
    assert_eq!(answer.header("content-disposition"), Some(name.as_str()));
    let metrics = server.call("GET", "/metrics", "").await;
    let counted = r#"axon_http_requests_total{method="GET",route="/v1/backup",status="200"} 1"#;
    assert!(metrics.text().contains(counted));

    let dir = tempfile::tempdir().unwrap();
    let (file, to) = (dir.path().join("monday.axon"), dir.path().join("data"));
    fs::write(&file, &answer.body).unwrap();
    let (code, out, err) = restore(&file, &to);
    assert_eq!((code, err.as_str()), (0, ""));
    assert!(out.contains("\nkeys: 2\n") && !out.contains(cluster_id), "{out}");

    let to = to.to_str().unwrap();
    let run = ["run", "--name", "node1", "--data-dir", to, "--listen", "127.0.0.1:0"];
    let running = Running::start(&run);
    assert_eq!(running.call("GET", "/kv/a", ""), r#"{"key":"a","value":"vvv"}"#);
    let new = running.get_json("/v1/status").unwrap();
    assert!(out.contains(new["cluster_id"].as_str().unwrap()));
    assert!(out.contains(&format!("\nrevision: {}\n", new["revision"])), "{out}");
}

/// A client may still have the revision of a write that the backup does not contain.
#[tokio::test]
async fn after_a_restore_etags_and_event_ids_of_lost_writes_are_invalid() {
    let server = Server::start().await;
    put(&server, "color", 1).await;
    let file = backup(&server).await.body;
    put(&server, "color", 2).await;
    let dir = tempfile::tempdir().unwrap();
    let restored = dir.path().join("data");
    let target = Cluster::builder().data_dir(&restored);
    target.restore(&file[..], RestoreOptions::default()).unwrap();
    let cluster = Cluster::open(&restored).await.unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(serve(cluster, listener, Options::default(), std::future::pending()));

    let mut client = Client::to(address);
    let path = "/v1/kv/color";
    let known = client.call_with("GET", path, &[("if-none-match", "\"2\"")], b"").await;
    assert_eq!(known.status, 304, "an older entity tag is still valid");
    assert_eq!(client.call_with("PUT", path, &[], b"blue").await.status, 200);
    let lost = client.call_with("GET", path, &[("if-none-match", "\"3\"")], b"").await;
    assert_eq!((lost.status, &lost.body[..]), (200, &b"blue"[..]));
    let made_of_lost = client.call_with("PUT", path, &[("if-match", "\"3\"")], b"x").await;
    assert_eq!(made_of_lost.status, 412);
    let watch = client.call_with("GET", "/v1/watch", &[("last-event-id", "3")], b"").await;
    watch.assert_problem(410, "compacted");
}

#[tokio::test]
async fn restore_rejects_incomplete_and_invalid_files() {
    let server = Server::start().await;
    put(&server, "a", 3).await;
    let whole = backup(&server).await.body;
    let dir = tempfile::tempdir().unwrap();
    let (file, to) = (dir.path().join("file"), dir.path().join("data"));
    for (bad, words) in [
        (&whole[..whole.len() - 1], "truncated"),
        (&b"<html>not found</html>"[..], "not a backup"),
        (&[][..], "truncated"),
    ] {
        fs::write(&file, bad).unwrap();
        let (code, out, err) = restore(&file, &to);
        assert_eq!((code, out.as_str()), (1, ""));
        assert!(err.contains(words) && err.lines().count() == 1, "{err}");
        assert!(!to.exists());
    }
    let (code, _, err) = restore(&dir.path().join("missing"), &to);
    assert!(code == 1 && err.contains("missing"), "{err}");
    let (code, _, err) = run_to_end(&["restore", "--data-dir", "x"]);
    assert!(code == 2 && err.contains("--name"), "{err}");
}

#[tokio::test]
async fn stalled_backups_are_limited_and_do_not_block_writes() {
    let server = Server::start().await;
    // More than the buffers of the sockets.
    for number in 0..12 {
        let bytes = 1_000_000;
        let mut random = vec![0; bytes];
        for (at, byte) in random.iter_mut().enumerate() {
            *byte = ((at as u64 * 2_654_435_761) >> 13) as u8 ^ (at >> 8) as u8;
        }
        let path = format!("/v1/kv/k{number}");
        let answer = server.client().call_with("PUT", &path, &[], &random).await;
        assert!(answer.status < 300, "{answer:?}");
    }
    let mut idle = Vec::new();
    for _ in 0..BACKUPS_MAX {
        let mut connection = server.connect().await;
        connection.send_request("GET", "/v1/backup", &[], b"").await;
        assert_eq!(connection.head().await.unwrap().status, 200);
        idle.push(connection);
    }
    backup(&server).await.assert_problem(429, "overloaded");
    put(&server, "meanwhile", 3).await;
    assert_eq!(server.call("GET", "/kv/meanwhile", "").await.status, 200);
    drop(idle);
    let deadline = tokio::time::Instant::now() + WAIT_MAX;
    while backup(&server).await.status != 200 {
        assert!(tokio::time::Instant::now() < deadline, "the permits are released");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// The stream reaches a row that is corrupt on disk.
#[tokio::test]
async fn an_error_during_a_backup_leaves_the_body_incomplete() {
    let dir = tempfile::tempdir().unwrap();
    let start = || async {
        let cluster = Cluster::builder()
            .config(fill!(Config {
                data_dir: Some(dir.path().into()),
                origin: Origin::Init(None),
                memory_bytes: Some(512 << 10)
            }))
            .start();
        let cluster = cluster.await.unwrap();
        cluster.wait_ready(WAIT_MAX).await.unwrap();
        cluster
    };
    let cluster = start().await;
    for number in 0..4 {
        let value = format!("NEEDLE-{number}-").repeat(80_000);
        cluster.store().put(format!("k{number}"), value).await.unwrap();
    }
    cluster.checkpoint().await.unwrap();
    let file = fs::read_dir(dir.path().join("values")).unwrap().next().unwrap().unwrap().path();
    let mut bytes = fs::read(&file).unwrap();
    let at = bytes.windows(9).rposition(|part| part == b"NEEDLE-3-").unwrap();
    bytes[at] ^= 1;
    let disk = fs::OpenOptions::new().write(true).open(&file).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&disk, &bytes[at..=at], at as u64).unwrap();

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(serve(cluster, listener, Options::default(), std::future::pending()));
    let mut connection = RawConnection::to(address).await;
    connection.send(b"GET /v1/backup HTTP/1.1\r\nhost: localhost\r\n\r\n").await;
    let answer = connection.closed().await;
    assert!(answer.starts_with(b"HTTP/1.1 200 OK\r\n"));
    assert!(!answer.ends_with(b"0\r\n\r\n"), "the body has no terminating chunk");
}
