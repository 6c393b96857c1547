//! etcd's clients keep working while the leader is killed: locks and elections are not lost, and watches miss nothing.
//!
//! The scripts in `clients/` build the clients. Each gets the addresses of the nodes, and asks
//! for the leader's end with a line on its standard output. A line on its standard input reports it. Then it checks what
//! the library promises, and exits with 0.

use axon_testkit::harness::cluster::{Cluster, Setup, write_secret};
use axon_testkit::harness::{binary, profile_directory};
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::process::Command;
use tokio::time::timeout;

/// Longer than the clients wait.
const WAIT_MAX: Duration = Duration::from_secs(90);

async fn works_without_the_first_leader(client: &str) {
    let program = profile_directory().with_file_name("etcd-clients").join(client);
    assert!(
        program.is_file(),
        "{} does not exist: build it with the scripts in tests/etcd/clients",
        program.display()
    );

    // The Go client adds users, which need a cluster secret.
    let directory = tempfile::tempdir().unwrap();
    let secret = directory.path().join("secret");
    write_secret(&secret).unwrap();
    let setup = Setup::with_args(&["--secret-file", secret.to_str().unwrap()]);

    let server = binary(None, "axon-server").unwrap();
    let mut cluster = Cluster::start(&server, directory.path(), &setup).await.unwrap();

    let endpoints = cluster.addresses().into_iter().map(|address| address.to_string());
    let mut command = Command::new(program);
    command.args(endpoints).stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
    let mut child = command.spawn().unwrap();
    let mut output = BufReader::new(child.stdout.take().unwrap());
    let mut line = String::new();
    timeout(WAIT_MAX, output.read_line(&mut line)).await.expect("it begins in time").unwrap();
    assert_eq!(line, "kill the leader\n");
    let leader = cluster.until_leader().await.unwrap();
    cluster.kill(leader).await.unwrap();
    child.stdin.take().unwrap().write_all(b"killed\n").await.unwrap();

    let mut result = String::new();
    let ending = async {
        output.read_to_string(&mut result).await.unwrap();
        child.wait().await.unwrap()
    };
    let status = timeout(WAIT_MAX, ending).await.expect("it ends in time");
    println!("{client}: {result}");
    assert!(status.success(), "{client}: {status}");
}

#[tokio::test]
#[ignore = "needs etcdctl"]
async fn etcdctl_works_without_the_first_leader() {
    works_without_the_first_leader("etcdctl.sh").await;
}

#[tokio::test]
#[ignore = "needs etcd's Go client"]
async fn the_go_client_works_without_the_first_leader() {
    works_without_the_first_leader("go/client").await;
}

#[tokio::test]
#[ignore = "needs etcd's Node client"]
async fn the_node_client_works_without_the_first_leader() {
    works_without_the_first_leader("node/client.js").await;
}

#[tokio::test]
#[ignore = "slow to build: etcd's Rust client"]
async fn the_rust_client_works_without_the_first_leader() {
    works_without_the_first_leader("rust/debug/etcd-client-test").await;
}
