//! Reads a snapshot of etcd, and restores it.
//!
//! The fixture is at revision 67, and compacted at 63. It has the keys `app/100` to `app/159` but for
//! `app/101` and `app/102`; a key of 5,000 bytes; `large`; and `app/lock` on the lease `2a`. The lease `2b`
//! has no keys. Its users are `root` with the password `secret`, and `app` with `short`.

use axon_core::Revision;
use axon_server::etcd_snapshot::{EtcdSnapshot, SnapshotError};
use axon_testkit::harness::cluster::write_secret;
use axon_testkit::harness::http::{Answer, Client};
use axon_testkit::harness::running::{Running, run_to_end};
use futures_util::future::join_all;
use proptest::collection::vec;
use proptest::prelude::*;
use serde_json::json;
use sha2::{Digest, Sha256};
use std::fs;
use std::io::Write;
use std::net::SocketAddr;
use std::path::Path;

const SNAPSHOT: &[u8] = include_bytes!("fixtures/etcd-3.7.snapshot");
const DATABASE: &[u8] = SNAPSHOT.split_at(SNAPSHOT.len() - 32).0;
/// The hash of the password of `app`.
const APP_HASH: &[u8] = b"$2a$04$jMVboHQiZrKVGnLxEny82e73BzTLV24pyXt.IY17Za7Hvw7lrT0y6";

fn restore(snapshot: &[u8], directory: &Path) -> (i32, String, String) {
    let file = directory.join("etcd.db");
    fs::write(&file, snapshot).unwrap();

    let data = directory.join("data");
    let [file, data] = [&file, &data].map(|path| path.to_str().unwrap());
    run_to_end(&["restore", "--name", "node1", "--data-dir", data, "--from", file, "--users=then"])
}

fn start_restored(directory: &Path) -> Running {
    let data = directory.join("data");
    let secret = directory.join("secret");
    write_secret(&secret).unwrap();

    let [data, secret] = [&data, &secret].map(|path| path.to_str().unwrap());
    let listen = ["--listen", "127.0.0.1:0", "--secret-file", secret];
    let running = Running::start(&[&["--name", "node1", "--data-dir", data][..], &listen].concat());
    running.call("GET", "/readyz", "");
    running
}

/// Returns the snapshot with each `old` replaced by `new`, which is as long.
fn snapshot_with(old: &[u8], new: &[u8]) -> Vec<u8> {
    let mut database = DATABASE.to_vec();
    for at in memchr::memmem::find_iter(DATABASE, old) {
        database[at..at + old.len()].copy_from_slice(new);
    }
    assert!(database != DATABASE, "nothing was replaced");

    let checksum = Sha256::digest(&database);
    [&database[..], &checksum].concat()
}

async fn sign_in(node: SocketAddr, user: &str, password: &str) -> Answer {
    let body = json!({ "user": user, "password": password }).to_string();
    Client::to(node).call("POST", "/v1/login", &body).await
}

async fn call(node: SocketAddr, login: &Answer, method: &str, path: &str) -> Answer {
    let bearer = format!("Bearer {}", login.json()["token"].as_str().unwrap());
    Client::to(node).call_with(method, path, &[("authorization", &bearer)], b"").await
}

#[tokio::test]
async fn a_restore_keeps_keys_versions_leases_and_passwords() {
    let directory = tempfile::tempdir().unwrap();
    let (code, out, error) = restore(SNAPSHOT, directory.path());
    assert_eq!((code, error.as_str()), (0, ""));
    for part in ["restored: revision 67", "\nkeys: 61\n", "\nusers: app, root\n"] {
        assert!(out.contains(part), "{out}");
    }

    let running = start_restored(directory.path());
    let node = running.api;

    // Each of them finds the hash of etcd, and only one replaces it.
    assert_eq!(sign_in(node, "app", "wrong").await.status, 401);
    let logins = join_all((0..4).map(|_| sign_in(node, "app", "short"))).await;
    for login in &logins {
        assert_eq!(login.status, 200, "{login:?}");
        assert_eq!(call(node, login, "GET", "/v1/kv/app/100").await.text(), "again");
    }

    let app = sign_in(node, "app", "short").await;
    let found = call(node, &app, "GET", "/v1/kv?prefix=app/100").await.json();
    let numbers =
        ["create_revision", "mod_revision", "version"].map(|name| &found["items"][0][name]);
    assert_eq!(numbers, [2, 62, 2], "{found}");

    for (method, path, status) in [
        ("GET", "/v1/kv/app/102", 404),
        ("GET", "/v1/kv/large", 403),
        // etcd's leases have no owner, so their keys decide.
        ("POST", "/v1/leases/2a/keepalive", 200),
        ("POST", "/v1/leases/2b/keepalive", 200),
        ("PUT", "/v1/kv/app/new?lease=2b", 201),
    ] {
        assert_eq!(call(node, &app, method, path).await.status, status, "{method} {path}");
    }

    let root = sign_in(node, "root", "secret").await;
    assert_eq!(call(node, &root, "GET", "/v1/kv/large").await.body.len(), 9_000);
    assert_eq!(call(node, &root, "GET", "/v1/leases/2a").await.json()["ttl"], 600.0);
    assert_eq!(call(node, &root, "GET", "/v1/settings").await.json()["key_bytes_max"], 5_000);

    call(node, &root, "PUT", "/v1/kv/theirs?lease=2b").await;
    assert_eq!(call(node, &app, "POST", "/v1/leases/2b/keepalive").await.status, 403);
    assert_eq!(call(node, &app, "PUT", "/v1/kv/app/more?lease=2b").await.status, 403);

    let backup = call(node, &root, "GET", "/v1/backup").await.body;
    let users = axon_core::backup::inspect(&backup[..]).unwrap().users;
    assert_eq!(users, ["app", "root"]);
}

#[tokio::test]
async fn another_spelling_of_a_password_does_not_replace_it() {
    // bcrypt reads 72 bytes of an endless repetition of the password and a NUL.
    let long = "x".repeat(72);
    for (password, spelling) in [(&*long, format!("{long}y")), ("abc", "abc\0abc".into())] {
        let hash = bcrypt::hash_with_salt(password, 4, [7; 16]).unwrap().to_string();
        let directory = tempfile::tempdir().unwrap();
        restore(&snapshot_with(APP_HASH, hash.as_bytes()), directory.path());
        let running = start_restored(directory.path());

        for attempt in [&spelling, password] {
            assert_eq!(sign_in(running.api, "app", attempt).await.status, 200, "{attempt:?}");
        }
    }
}

#[test]
fn an_unusable_snapshot_is_refused_and_leaves_nothing() {
    let mut flipped = SNAPSHOT.to_vec();
    flipped[20_000] ^= 1;

    for (snapshot, reason) in [
        (&flipped[..], "checksum mismatch"),
        (&SNAPSHOT[..30_000], "it is truncated"),
        (DATABASE, "copied from a data directory"),
        (&snapshot_with(b"$2a$04$", b"$2a$31$"), "user \"app\": a password must be hashed with"),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let (code, _, error) = restore(snapshot, directory.path());
        assert!(code == 1 && error.contains(reason), "{code}: {error}");
        assert!(!directory.path().join("data").exists());
    }
}

/// Reads all of a database, with a correct checksum. Returns its revision and its compacted one.
fn read(database: &[u8]) -> Result<(Revision, Revision), SnapshotError> {
    let mut file = tempfile::tempfile()?;
    file.write_all(&[database, &Sha256::digest(database)].concat())?;

    let snapshot = EtcdSnapshot::open(file)?;
    snapshot.changes()?.try_for_each(|change| change.map(drop))?;
    snapshot.leases()?;
    snapshot.accounts()?;
    Ok((snapshot.revision(), snapshot.compacted_revision()))
}

#[test]
fn reads_the_revisions_of_a_snapshot() {
    assert_eq!(read(DATABASE).unwrap(), (Revision(67), Revision(63)));
}

#[test]
fn a_snapshot_that_lacks_a_part_of_its_tree_is_refused() {
    // The root, the branch of the keys, and a leaf below that branch.
    for page in [6, 5, 2] {
        let mut database = DATABASE.to_vec();
        let element_count = page * 4_096 + 10;
        database[element_count] = 0;
        assert!(matches!(read(&database), Err(SnapshotError::Damaged(_))), "page {page}");
    }

    // The root has lost all buckets but its first.
    let mut database = DATABASE.to_vec();
    database[6 * 4_096 + 10] = 1;
    assert!(matches!(read(&database), Err(SnapshotError::Damaged(_))));
}

proptest! {
    #![proptest_config(ProptestConfig {
        failure_persistence: None, cases: axon_testkit::size(64, 5_000), ..ProptestConfig::default()
    })]

    /// The structure of the tree is at the beginnings of its pages.
    #[test]
    fn no_database_makes_the_reader_panic_or_loop(
        edits in vec((0..DATABASE.len() / 4_096, 8_usize..80, 0_u8..20), 1..12),
    ) {
        let mut database = DATABASE.to_vec();
        for (page, offset, byte) in edits {
            database[page * 4_096 + offset] = byte;
        }
        let _ = read(&database);
    }
}
