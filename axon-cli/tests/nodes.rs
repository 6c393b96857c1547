//! `axon` with the commands of a node and of the launcher.

use crate::shell::Shell;
use axon_testkit::{ports, until};
use rustix::process::Signal;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_help_of_each_names_only_axon() {
    let shell = Shell::new(ports::address());
    let help = shell.expect("axon --help", 0, "Nodes:").await;
    let listed = help.lines().skip_while(|line| *line != "Nodes:").skip(1);
    let commands: Vec<_> = listed.map_while(|line| line.split_whitespace().next()).collect();
    assert_eq!(commands.len(), 8, "{help}");

    for command in commands {
        let usage = format!("Usage: axon {command}");
        let help = shell.expect(&format!("axon help {command}"), 0, &usage).await;
        let is_other = |line: &str| line.contains("axon-server ") || line.contains("axon-launcher");
        assert!(!help.lines().any(|line| is_other(line) && !line.contains("[default")), "{help}");
    }
    shell
        .expect("axon run --name one --data-dir data --listen 127.0.0.1:0", 1, "`axon init`")
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_context_is_added_before_its_cluster_is_created() {
    let (api, peer) = (ports::address(), ports::address());
    let shell = Shell::new(api);
    let node = shell.start(&format!(
        "exec axon run --name one --data-dir data --listen {api} --peer-listen {peer} --members {peer}"
    ));
    until("the node serves", async || node.printed().contains("serving").then_some(())).await;

    shell.expect(&format!("axon context add new {api}"), 0, "no cluster yet").await;
    shell.expect("axon --context new doctor", 6, "`axon create-cluster --members").await;
    let id = shell.expect(&format!("axon create-cluster --members {peer}"), 0, "").await;
    until("the cluster serves", async || {
        (shell.start("axon --context new put a 1").end().await.0 == 0).then_some(())
    })
    .await;
    shell.expect("axon context ls --json | grep new", 0, id.trim()).await;

    node.signal(Signal::TERM);
    assert_eq!(node.end().await.0, 0);
}
