//! Unauthenticated connections to the peer port of real replicas: they learn nothing and change nothing.

use axon_core::config::{Origin, Secret};
use axon_core::internals::machine::commands::{Command, LoggedCommand, Put};
use axon_core::internals::runtime::codec;
use axon_core::internals::transport::rpc::{self, Hello, RpcClient};
use axon_core::internals::transport::tcp::TcpTransport;
use axon_core::transport::{Lane, RefusalCode, TransportError};
use axon_core::{Cluster, Error, NodeId};
use axon_testkit::replicas::{self, config};
use axon_testkit::until;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

const DEADLINE: Duration = Duration::from_secs(30);
/// The bytes that both ends send before the first frame.
const PREAMBLE: &[u8] = b"AXP\x01";
/// The start of a TLS handshake, and of the client's hello in it.
const CLIENT_HELLO: &[u8] = b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03";
/// Connections of a flood: more than may wait for authentication concurrently, and more than half of a usual
/// limit on file descriptors.
const FLOOD: usize = 400;
/// The memory that a flood may use, including its own end of the connections.
const FLOOD_BYTES_MAX: usize = 64 << 20;

fn secret() -> Secret {
    Secret::new("86a3f7d0c1e95b24d1e0937ab5c2f846").unwrap()
}

/// Starts two members with a shared secret; returns them and the peer address of the first one.
async fn start_two(root: &Path) -> ([Cluster; 2], String) {
    let describe = |number| {
        let name = if number == 1 { "very-secret-name" } else { "second" };
        Cluster::builder().config(config(root, name, Origin::Resume)).secret(secret())
    };
    let members = replicas::start(2, describe).await;
    let address = members[0].members().unwrap()[0].member.peer_address.clone();
    (members.try_into().unwrap(), address)
}

fn framed(frame: &[u8]) -> Vec<u8> {
    [&(frame.len() as u32).to_le_bytes(), frame].concat()
}

/// Returns the hello of a member of this cluster.
fn hello_of(cluster: &Cluster) -> Hello {
    let status = cluster.status().unwrap();
    Hello::new(Some(status.cluster_id), Some(NodeId(2)), "second", Lane::Control)
}

/// Sends `attack` and returns everything received until the replica closes the connection.
async fn attack(address: &str, attack: &[u8]) -> Vec<u8> {
    let mut raw = TcpStream::connect(address).await.unwrap();
    // The replica may close the connection before everything is sent.
    let _ = raw.write_all(attack).await;
    let mut received = Vec::new();
    let _ =
        timeout(DEADLINE, raw.read_to_end(&mut received)).await.expect("the connection is closed");
    received
}

/// Checks that the replica sent only the preamble, and an alert that TLS failed.
fn check_received(received: &[u8]) {
    const ALERT: u8 = 21;
    let rest = received.strip_prefix(PREAMBLE).unwrap_or(received);
    assert!(rest.is_empty() || rest.len() == 7 && rest[0] == ALERT, "unexpected: {received:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unauthenticated_client_learns_and_changes_nothing() {
    let root = tempfile::tempdir().unwrap();
    let (cluster, address) = start_two(root.path()).await;
    cluster[0].store().put("k", "v").await.unwrap();
    let before = cluster[0].status().unwrap();

    let hello = framed(&codec::encode(&hello_of(&cluster[0])));
    let attacks: [Vec<u8>; 7] = [
        b"GET / HTTP/1.1\r\n\r\n".to_vec(),
        CLIENT_HELLO.to_vec(),
        [PREAMBLE, &hello].concat(),
        // An old version of the protocol, and a future one.
        [b"AXP\x00", &hello[..]].concat(),
        [b"AXP\x09", &hello[..]].concat(),
        [PREAMBLE, CLIENT_HELLO, &[0xff; 1 << 12]].concat(),
        [PREAMBLE, CLIENT_HELLO, &vec![0; 8 << 20]].concat(),
    ];
    for bytes in &attacks {
        check_received(&attack(&address, bytes).await);
    }
    // A client that follows the protocol and knows everything but the secret is rejected as well.
    let other = Secret::new("the secret of another cluster").unwrap();
    for wrong in [None, Some(&other)] {
        let transport = TcpTransport::bind("127.0.0.1:0", wrong).await.unwrap();
        let hello = hello_of(&cluster[0]);
        let result = rpc::dial(&transport, &address, &hello, None, DEADLINE).await;
        let expected = RefusalCode::SecretsDiffer;
        assert!(
            matches!(result.err(), Some(TransportError::Refused { code, .. }) if code == expected)
        );
    }
    let after = cluster[0].status().unwrap();
    assert_eq!((after.term, after.leader), (before.term, before.leader));
    assert_eq!((after.voters, after.learners), (before.voters, before.learners));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_without_the_secret_cannot_join_and_reports_why() {
    let root = tempfile::tempdir().unwrap();
    let ([first, _second], address) = start_two(root.path()).await;
    let joining = Cluster::builder()
        .config(config(root.path(), "third", Origin::Join(vec![address])))
        .start()
        .await
        .unwrap();
    until("it reports the reason", async || match joining.readiness() {
        Err(Error::NotReady { reason, .. }) => reason.contains("the secrets differ").then_some(()),
        _ => None,
    })
    .await;
    assert_eq!(first.members().unwrap().len(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_forwarded_commands_do_not_affect_valid_ones() {
    const FORWARD: u8 = 1;
    let root = tempfile::tempdir().unwrap();
    let (cluster, _) = start_two(root.path()).await;
    let leader = cluster.iter().find(|replica| {
        replica
            .status()
            .is_ok_and(|status| status.leader.is_some_and(|leader| leader.id == status.node_id))
    });
    let leader = leader.expect("one of the two is the leader");
    let term = leader.status().unwrap().term;
    let members = leader.members().unwrap();
    let member = members.into_iter().find(|member| member.leader).unwrap().member;
    let hello = hello_of(&cluster[0]);
    let transport = Arc::new(TcpTransport::bind("127.0.0.1:0", Some(&secret())).await.unwrap());
    let client = RpcClient::new(transport, member.peer_address, hello, None);
    let put = |key: &'static str| {
        let op = Command::Put(Put { key: key.into(), value: "forwarded".into() });
        codec::encode(&LoggedCommand::repeatable(op)).to_vec()
    };
    let (newer, cut) =
        ([&[codec::VERSION + 1][..], &put("k")[1..]].concat(), put("k")[..6].to_vec());
    let garbage = [vec![], vec![0xff; 40], b"garbage".to_vec(), put(""), newer, cut];
    for bad in garbage {
        // The valid commands before and after it are applied.
        let batch = [framed(&put("before")), framed(&bad), framed(&put("after"))].concat();
        let answer = client.request([&[FORWARD][..], &batch].concat().into(), DEADLINE).await;
        assert!(answer.unwrap().len() > 1, "{bad:?}");
    }
    for replica in &cluster {
        let store = replica.store();
        store.put("k", "as ever").await.unwrap();
        for key in ["before", "after"] {
            assert_eq!(store.get(key).await.unwrap().unwrap().value, "forwarded");
        }
        let status = replica.status().unwrap();
        assert_eq!((status.halted, status.term), (None, term));
    }
}

/// Returns the peak memory of this process.
fn peak_resident_bytes() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("VmHWM:")).unwrap();
    let kib: usize = line.split_whitespace().nth(1).unwrap().parse().unwrap();
    kib << 10
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "expensive"]
async fn a_flood_of_unauthenticated_connections_uses_little_memory_and_blocks_nobody() {
    // The memory of other tests would count, too.
    let test = "transport::unauthenticated::a_flood_of_unauthenticated_connections_uses_little_memory_and_blocks_nobody";
    if !axon_testkit::rerun_isolated(test, &[]) {
        return;
    }

    let root = tempfile::tempdir().unwrap();
    let (cluster, address) = start_two(root.path()).await;
    let before = (peak_resident_bytes(), cluster[0].status().unwrap());
    // Half of them are silent. The others start correctly and then send megabytes.
    let mut flood = JoinSet::new();
    let megabytes = bytes::Bytes::from(vec![0; 1 << 20]);
    for number in 0..FLOOD {
        let mut raw = TcpStream::connect(&address).await.unwrap();
        let megabytes = megabytes.clone();
        flood.spawn(async move {
            if number % 2 == 0 {
                let _ = raw.write_all(&[PREAMBLE, CLIENT_HELLO].concat()).await;
                while raw.write_all(&megabytes).await.is_ok() {}
            }
            let mut received = Vec::new();
            let _ = raw.read_to_end(&mut received).await;
            received
        });
    }
    drop(megabytes);
    cluster[1].store().put("k", "through the flood").await.unwrap();
    let ended = timeout(DEADLINE, flood.join_all()).await.expect("all of them are closed");
    for received in &ended {
        check_received(received);
    }
    let grown = peak_resident_bytes().saturating_sub(before.0);
    assert!(grown <= FLOOD_BYTES_MAX, "{grown} bytes");
    let after = cluster[0].status().unwrap();
    assert_eq!((after.term, after.voters), (before.1.term, before.1.voters));
}
