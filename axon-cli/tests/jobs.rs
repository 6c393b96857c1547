//! The processes that `watch` and `lock` run, and the node that a command takes.

use crate::patterns::run_script;
use crate::shell::Shell;
use axon_core::Op;
use axon_server::{BearerToken, Options};
use axon_testkit::harness::lossy::LossyProxy;
use axon_testkit::server::Server;
use axon_testkit::until;
use rustix::process::Signal;
use std::collections::BTreeSet;
use std::path::Path;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_burst_runs_the_command_once() {
    let server = Server::start().await;
    let (shell, store) = (Shell::new(server.address), server.cluster.store());
    for burst in 0..2 {
        let puts = (0..100).map(|key| Op::put(format!("app/{burst}{key:02}"), "v"));
        store.txn().then(puts).commit().await.unwrap();
    }

    let command = "sh -c 'echo $AXON_WATCH_COUNT $AXON_WATCH_KEY; test $AXON_WATCH_COUNT != 1'";
    let job = shell.start(&format!("axon watch --prefix app/ --from 1 --settle 1s -- {command}"));
    job.until_printed("\n").await;
    store.put("app/later", "v").await.unwrap();

    let (code, printed) = job.end().await;
    assert!(code == 1 && printed.starts_with("200 app/199\n1 app/later\n"), "{printed}");
    assert!(printed.contains("to resume, pass --from 4"), "{printed}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_process_that_axon_inherits_leaves_no_zombie() {
    let server = Server::start().await;
    let shell = Shell::new(server.address);
    server.cluster.store().put("k", "v").await.unwrap();

    // `exec` gives axon a child that it has not started, as an orphan is to PID 1.
    let orphan = "until test -e go; do sleep 0.05; done & echo $!";
    for command in ["watch k --initial -- echo runs", "lock l -- sh -c 'echo runs; sleep 600'"] {
        let job = shell.start(&format!("rm -f go; {orphan}; exec axon {command}"));
        job.until_printed("runs").await;
        std::fs::write(shell.directory.path().join("go"), "").unwrap();

        let process = Path::new("/proc").join(job.printed().lines().next().unwrap());
        until(command, async || (!process.exists()).then_some(())).await;
        job.signal(Signal::TERM);
        job.end().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_daemon_of_a_job_is_killed_with_a_warning_or_left_on_request() {
    let job = "sh -c 'setsid sleep 60 >&- 2>&- & echo $! > pid; sleep 0.2'";
    run_script(&[
        (&format!("axon lock l -- {job}"), 0, "killed 1 process that the command left running"),
        (&format!("axon lock l --leave-running -- {job} && grep State /proc/$(cat pid)/status && kill $(cat pid)"), 0, "sleeping"),
        ("axon lock l -- sh -c 'env -i sleep 60 & sleep 0.2'", 0, "killed 1 process"),
        ("test -z \"$(axon lock l -- true 2>&1)\"", 0, ""),
    ])
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_spread_over_their_endpoints() {
    let server = Server::start().await;
    let proxy = LossyProxy::start(server.address).await.unwrap();
    let endpoints = [server.address, proxy.address].map(|address| address.to_string());

    // Each takes either endpoint, so one in 2^39 runs would fail.
    let mut taken = BTreeSet::new();
    for _ in 0..40 {
        taken.insert(axon_core::Store::connect(&endpoints).client().await.unwrap().endpoint());
    }
    assert_eq!(taken.len(), 2, "{taken:?}");

    let line = format!(
        "for run in $(seq 40); do axon whoami -e {} | grep -o ' at .*'; \
         done | sort -u | wc -l",
        endpoints.join(",")
    );
    Shell::new(server.address).expect(&line, 0, "2\n").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_keep_their_access_when_authentication_is_turned_off() {
    let token = "5f0d2c7e9b1a48d3a6c4e7b2";
    let server =
        Server::with(Options { token: BearerToken::new(token), ..Options::default() }).await;
    let shell = Shell::new(server.address);
    let prepare = format!(
        "set -e; echo 'long enough' > p; export AXON_TOKEN={token}
        axon role add all --allow admin,write; axon user add ada --roles all --password-file p
        axon user add bob; axon token add ci --user bob > bob
        axon login --user ada --password-file p"
    );
    let rotating = format!("AXON_TOKEN=$'{token}\\naccept: the-next-token' axon get k");

    for (line, code, part) in [
        (prepare.as_str(), 0, ""),
        ("axon auth disable --yes && axon put k v", 0, "stored"),
        ("axon put k v --token-file bob", 5, "may not write"),
        ("AXON_TOKEN=axon_of-nobody-at-all axon put k v", 5, "invalid"),
        ("axon auth enable", 0, "authentication is on"),
        (&rotating, 0, "v"),
    ] {
        shell.expect(line, code, part).await;
    }
}
