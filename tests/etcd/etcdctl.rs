//! Works with `etcdctl`.

use axon_core::Cluster;
use axon_core::backup::RestoreOptions;
use axon_server::net::tls::{Certificates, ClientCa, Tls, TlsVersion};
use axon_server::{BearerToken, Options};
use axon_testkit::server::{Server, WAIT_MAX};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use std::fs::{self, File};
use std::net::SocketAddr;
use std::process::Stdio;
use std::sync::Arc;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::Command;
use tokio::time::timeout;

fn etcdctl(address: SocketAddr, arguments: &[&str]) -> Command {
    let mut command = Command::new("etcdctl");
    command.env("ETCDCTL_API", "3").arg("--endpoints").arg(address.to_string());
    command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command.kill_on_drop(true);
    command
}

/// Runs a command with `input`; returns whether it succeeded, and what it printed.
async fn run_with(address: SocketAddr, arguments: &[&str], input: &str) -> (bool, String) {
    let mut child = etcdctl(address, arguments).spawn().expect("etcdctl is installed");
    child.stdin.take().unwrap().write_all(input.as_bytes()).await.unwrap();
    let output =
        timeout(WAIT_MAX, child.wait_with_output()).await.expect("it ends in time").unwrap();
    let printed = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8(printed).unwrap())
}

#[track_caller]
fn assert_contains(printed: &str, part: &str, arguments: &[&str]) {
    assert!(printed.contains(part), "{arguments:?} printed {printed:?}, without {part:?}");
}

#[tokio::test]
#[ignore = "needs etcdctl"]
async fn etcdctl_works() {
    let server = Server::start().await;
    for (arguments, expected) in [
        (&["put", "color", "red"][..], "OK"),
        (&["put", "color", "blue", "--prev-kv"], "red"),
        (&["get", "col", "--prefix"], "color\nblue"),
        (&["get", "color", "--rev", "2", "--print-value-only"], "red"),
        (&["get", "", "--from-key", "--keys-only", "--sort-by", "MODIFY"], "color"),
        (&["lease", "grant", "100"], "granted with TTL(100s)"),
        (&["lease", "list"], "found 1 leases"),
        (&["lock", "job", "echo", "locked"], "locked"),
        (&["member", "list"], "started"),
        (&["endpoint", "health"], "is healthy"),
        (&["endpoint", "status"], "3.6"),
        (&["endpoint", "hashkv"], ", "),
        (&["alarm", "list"], ""),
        (&["defrag"], "Finished defragmenting"),
        (&["compaction", "3"], "compacted revision 3"),
        (&["del", "color"], "1"),
        (&["del", "", "--prefix"], ""),
    ] {
        let (succeeded, printed) = run_with(server.address, arguments, "").await;
        assert!(succeeded, "{arguments:?}: {printed}");
        assert_contains(&printed, expected, arguments);
    }
    for (arguments, expected) in [
        (&["get", "color", "--rev", "2"][..], "required revision has been compacted"),
        (&["auth", "enable"], "root user does not exist"),
        (&["lease", "revoke", "99"], "requested lease not found"),
    ] {
        let (succeeded, printed) = run_with(server.address, arguments, "").await;
        assert!(!succeeded, "{arguments:?}: {printed}");
        assert_contains(&printed, expected, arguments);
    }
    let txn = "ver(\"k\") = \"0\"\n\nput k new\nget k\n\nget k\n\n";
    let (succeeded, printed) = run_with(server.address, &["txn"], txn).await;
    assert!(succeeded && printed.starts_with("SUCCESS"), "{printed}");
    assert_contains(&printed, "k\nnew", &["txn"]);
}

/// Commands that set up, use and end authentication. `ROOT` and `APP` stand for the credentials.
const AUTH_COMMANDS: &str = "
    auth enable
    user add root:root-password
    user add root:root-password
    auth enable
    role add root
    user grant-role root root
    user add app:app-password
    user add certified --no-password
    user grant-role app config
    user grant-role unknown root
    role add config
    role add config
    role grant-permission config readwrite config/ --prefix
    role grant-permission config write a c
    role grant-permission config read a c
    role grant-permission config write single
    role grant-permission config read x --from-key
    role grant-permission unknown read x
    role get config
    user grant-role app config
    put open yet
    auth enable
    put open no
    APP put config/color blue
    APP get config/ --prefix
    APP put b 1
    APP get b
    APP get single
    APP user get app
    APP user get root
    APP role get config
    APP user list
    APP auth disable
    --user app:wrong-password get b
    ROOT user list
    ROOT role list
    ROOT get open
    ROOT user delete root
    ROOT role delete root
    ROOT user revoke-role root root
    ROOT role revoke-permission config a c
    ROOT role revoke-permission config a c
    APP get b
    ROOT user revoke-role app config
    ROOT user revoke-role app config
    APP get config/color
    ROOT role delete config
    ROOT user delete app
    ROOT user get app
    ROOT auth disable
    get open
    user list";

#[tokio::test]
#[ignore = "needs etcdctl and etcd"]
async fn etcdctl_manages_users_and_roles_as_with_etcd() {
    let (server, etcd) =
        (Server::start().await, axon_testkit::harness::etcd::EtcdProcess::start().await);
    for line in AUTH_COMMANDS.trim().lines() {
        let line = line.replace("ROOT", "--user root:root-password");
        let line = line.replace("APP", "--user app:app-password");
        let arguments: Vec<&str> = line.split_whitespace().collect();
        let run = async |address| {
            let (succeeded, printed) = run_with(address, &arguments, "").await;
            // Its log has times and addresses.
            let lines = printed.lines().filter(|line| !line.starts_with('{'));
            (succeeded, lines.collect::<Vec<_>>().join("\n"))
        };
        assert_eq!(run(server.address).await, run(etcd.address).await, "{line}");
    }
}

#[tokio::test]
#[ignore = "needs etcdctl"]
async fn etcdctl_watches_and_saves_snapshots() {
    let server = Server::start().await;
    let store = server.cluster.store();
    store.put("w/1", "before").await.unwrap();
    let mut watch =
        etcdctl(server.address, &["watch", "w/", "--prefix", "--rev", "2", "--prev-kv"])
            .spawn()
            .unwrap();
    let mut lines = BufReader::new(watch.stdout.take().unwrap()).lines();
    let mut next = async || timeout(WAIT_MAX, lines.next_line()).await.unwrap().unwrap().unwrap();
    assert_eq!([next().await, next().await, next().await], ["PUT", "w/1", "before"]);
    store.delete("w/1").await.unwrap();
    assert_eq!([next().await, next().await, next().await], ["DELETE", "w/1", "before"]);

    store.put("kept", "value").await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("backup");
    let arguments = ["snapshot", "save", file.to_str().unwrap()];
    let (succeeded, printed) = run_with(server.address, &arguments, "").await;
    assert!(succeeded, "{printed}");
    let data_dir = directory.path().join("data");
    let target = Cluster::builder().data_dir(&data_dir);
    target.restore(File::open(file).unwrap(), RestoreOptions::default()).unwrap();
    let restored = Cluster::open(data_dir).await.unwrap();
    assert_eq!(restored.store().get("kept").await.unwrap().unwrap().value, "value");
}

#[tokio::test]
#[ignore = "needs etcdctl"]
async fn etcdctl_can_show_a_certificate_instead_of_a_token() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    let key = KeyPair::generate().unwrap();
    let mut root = CertificateParams::default();
    root.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    fs::write(path("ca"), root.self_signed(&key).unwrap().pem()).unwrap();
    let issuer = Issuer::from_params(&root, &key);
    for (name, key_name) in [("server", "server-key"), ("client", "client-key")] {
        let own = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        fs::write(path(name), params.signed_by(&own, &issuer).unwrap().pem()).unwrap();
        fs::write(path(key_name), own.serialize_pem()).unwrap();
    }
    let certificates =
        Certificates::Files { certificate: path("server"), key: path("server-key"), secret: None };
    let client_ca = ClientCa { bundle: &path("ca"), revocation_lists: None };
    let tls = Some(Arc::new(Tls::new(&certificates, Some(client_ca), TlsVersion::V1_3).unwrap()));
    let token = BearerToken::new("a-token-of-some-length");
    let server = Server::with(Options { tls, token, ..Options::default() }).await;

    let [ca, client, client_key] =
        ["ca", "client", "client-key"].map(|name| path(name).to_str().unwrap().to_owned());
    let encrypted = ["--cacert", &ca, "put", "color", "blue"];
    let (succeeded, printed) = run_with(server.address, &encrypted, "").await;
    assert!(!succeeded, "{printed}");
    assert_contains(&printed, "a client certificate is required", &encrypted);
    let known = [&encrypted[..], &["--cert", &client, "--key", &client_key]].concat();
    let (succeeded, printed) = run_with(server.address, &known, "").await;
    assert!(succeeded && printed == "OK\n", "{printed}");
}
