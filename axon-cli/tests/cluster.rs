//! The command follows a cluster that loses its quorum, or changes its members.

use crate::shell::Shell;
use axon_testkit::harness::cluster::{Cluster, Setup, write_secret};
use axon_testkit::harness::running::{Running, server};
use axon_testkit::server::Server;
use axon_testkit::until;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_node_serves_reads_and_backups_without_a_quorum() {
    let root = tempfile::tempdir().unwrap();
    let secret = root.path().join("secret");
    write_secret(&secret).unwrap();
    let setup = Setup::with_args(&["--secret-file", secret.to_str().unwrap()]);
    let mut cluster = Cluster::start(&server(), root.path(), &setup).await.unwrap();
    let shell = Shell::new(cluster.nodes[0].address());

    let prepare = "set -e; axon put a/k old; axon put a/k new; echo 'long enough' > p
        axon role add all --allow admin,read,write,operator; axon role add a --read a/
        axon user add ada --roles all --password-file p; axon login --user ada --password-file p
        axon user add bob --roles a --password-file p; axon token add t --user bob > bob";
    shell.expect(prepare, 0, "the token expires at 20").await;

    // The survivor is one that the context has learned. It has applied everything.
    let survivor = cluster.nodes[2].address();
    shell.expect(&format!("axon get a/k -e {survivor}"), 0, "new").await;
    cluster.kill(0).await.unwrap();
    cluster.kill(1).await.unwrap();
    until("the survivor misses the quorum", async || {
        let (code, printed) = shell.start("axon get a/k").end().await;
        (code == 6 && printed.contains("pass --local")).then_some(())
    })
    .await;

    let warning = format!("reading only from http://{survivor}, which is at revision 3");
    for (line, code, part) in [
        ("axon get a/k --local 2>&-", 0, "new"),
        ("axon get a/k --local", 0, warning.as_str()),
        ("axon get a/ --prefix --at 2 --local", 0, "a/k\nold"),
        ("axon get a/k --at now --local --token-file bob", 0, "new"),
        ("axon ls -l a/ --local", 0, "a/k"),
        ("axon du --local", 0, "in 1 key"),
        ("axon history a/k --local", 0, "old"),
        ("axon diff a/ --prefix --from 2 --local", 0, "- old\n+ new"),
        ("axon export --local", 0, "exported 1 key at revision 3"),
        ("axon backup save b", 6, "pass --local"),
        ("axon backup save b --local && axon backup inspect b", 0, "revision  3\nkeys      1"),
        ("axon backup save b --local --token-file bob", 5, "whoami"),
        ("axon export --local --token-file bob", 5, "whoami"),
        ("AXON_TOKEN=wrong axon get a/k --local", 5, "invalid or expired"),
        ("axon put a/k v --local", 2, "unexpected argument"),
        ("axon logout --timeout 1s", 6, "you are still signed in"),
        ("axon get a/k --local 2>&-", 0, "new"),
    ] {
        shell.expect(line, code, part).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_context_outlives_the_members_that_it_began_with() {
    let root = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(&server(), root.path(), &Setup::default()).await.unwrap();
    let shell = Shell::new(cluster.nodes[0].address());
    shell.expect("axon login && mv contexts.json real && ln -s real contexts.json", 0, "").await;

    // Addresses from flags teach the context nothing.
    cluster.add_node().await.unwrap();
    let added = cluster.nodes[3].address();
    let through_flag = format!("axon put k v --context test -e {added} && axon context ls");
    let listed = shell.expect(&through_flag, 0, "").await;
    assert!(!listed.contains(&added.to_string()), "{listed}");

    for node in 0..3 {
        let remove = format!("axon member remove {} --yes", cluster.nodes[node].name);
        shell.expect(&remove, 0, "removed").await;
        cluster.nodes[node].kill();
    }

    // The first read may connect during an election, when no node's list of members counts.
    shell.expect("axon get k && axon get k && test -L contexts.json", 0, "vv").await;

    let given = cluster.nodes[0].address();
    let addresses = format!(" {given},http://{added}\n");
    shell.expect("axon context ls", 0, &addresses).await;

    // Another cluster at one of its addresses teaches it nothing.
    let other = Server::start().await;
    let moved = format!("sed -i 's/{given}/{}/' real", other.address);
    let printed = shell.expect(&format!("{moved}; axon get k; axon context ls"), 0, "").await;
    assert!(printed.ends_with(&format!(" {},http://{added}\n", other.address)), "{printed}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_command_for_that_turns_authentication_off() {
    let root = tempfile::tempdir().unwrap();
    let secret = root.path().join("secret");
    write_secret(&secret).unwrap();
    let setup = Setup::with_args(&["--secret-file", secret.to_str().unwrap()]);
    let cluster = Cluster::start(&server(), root.path(), &setup).await.unwrap();
    let shell = Shell::new(cluster.nodes[0].address());

    let prepare = "set -e; echo 'long enough' > p; axon role add all --allow admin
        axon user add ada --roles all --password-file p; axon login --user ada --password-file p";
    let anonymous = "AXON_CONTEXTS_FILE=none axon put k v -e 127.0.0.1:9000";
    for (line, code, part) in [
        (prepare, 0, ""),
        ("axon user rm ada --yes", 1, "axon auth disable"),
        (anonymous, 5, "axon login"),
        ("axon auth disable", 2, "pass --yes"),
        ("axon auth disable --yes", 0, "authentication is off"),
        (anonymous, 0, ""),
        ("axon auth enable", 0, "authentication is on"),
        (anonymous, 5, "axon login"),
    ] {
        shell.expect(line, code, part).await;
    }
}

#[tokio::test]
async fn a_retry_is_refused_once_the_cluster_may_have_forgotten_the_first_attempt() {
    let server = Server::start().await;
    let shell = Shell::new(server.address);
    let add = |seconds_ago: u32| {
        format!("axon add n 1 --idempotency-key axon-retry-$(($(date +%s) - {seconds_ago}))-7")
    };

    shell.expect(&add(240), 0, "1").await;
    shell.expect(&add(360), 7, "too late to retry").await;
    shell.expect("axon get n", 0, "1").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_doctor_does_not_refer_to_itself() {
    let root = tempfile::tempdir().unwrap();
    let silent_peer = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let data = format!("--data-dir={}", root.path().display());
    let join = format!("--join={}", silent_peer.local_addr().unwrap());
    let node = Running::start(&["--name=a", "--listen=127.0.0.1:0", &data, &join]);
    let shell = Shell::new(node.api);

    shell.expect("axon status", 6, "axon doctor").await;
    let printed = shell.expect("axon doctor", 6, "not ready").await;
    assert!(!printed.contains("axon doctor"), "{printed}");
}
