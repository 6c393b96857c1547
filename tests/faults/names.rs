//! Members that know each other by name, while the name server does not answer.
//!
//! Each node has a mount namespace with the test's `/etc/hosts` and `/etc/resolv.conf`. Without an entry in the first,
//! a lookup goes to a socket that never answers.

use crate::{SKIPPED, TestRun};
use axon_testkit::harness::http::{Call, HttpPool};
use axon_testkit::harness::node::Node;
use axon_testkit::harness::{Check, WAIT_MAX, command, v1};
use axon_testkit::{ensure, try_until};
use hyper::Method;
use rand::RngExt;
use rustix::process::Signal;
use std::fs;
use std::net::{Ipv4Addr, UdpSocket};

const MOUNT: &str = r#"mount --bind "$0/hosts" /etc/hosts && mount --bind "$0/resolv.conf" /etc/resolv.conf && exec "$@""#;

pub async fn run(run: &TestRun) -> Check<String> {
    let skipped = |error| format!("{SKIPPED}{error}");
    command("unshare", &["--mount", "true"]).map_err(skipped)?;
    let silent = Ipv4Addr::new(127, 53, 0, rand::rng().random_range(1..255));
    let _silent = UdpSocket::bind((silent, 53)).map_err(|error| skipped(error.to_string()))?;
    let http = HttpPool::default();
    let (root, mut nodes) = run.nodes(3)?;
    let write =
        |file, text: &str| fs::write(root.path().join(file), text).map_err(|it| it.to_string());
    write("resolv.conf", &format!("nameserver {silent}\n"))?;
    write("hosts", "127.0.0.1 node1.axon.test node2.axon.test node3.axon.test\n")?;
    let name = |node: &Node| format!("{}.axon.test:{}", node.name, node.port + 1);
    let members = nodes.iter().map(name).collect::<Vec<_>>().join(",");
    nodes[0].init().await?;
    for node in &mut nodes {
        node.prefix = ["unshare", "--mount", "sh", "-c", MOUNT].map(Into::into).to_vec();
        node.prefix.push(root.path().into());
        node.args =
            ["--peer-advertise", &name(node), "--members", &members].map(Into::into).to_vec();
        node.start(&[])?;
    }
    until_ready(&http, &nodes).await?;
    for node in &nodes {
        try_until("every node has reached the others", WAIT_MAX, async || {
            let members = http.get_json(node.address(), "/v1/status").await?;
            Ok((members["quorum"]["alive"] == 3).then_some(()))
        })
        .await?;
    }

    write("hosts", "")?;
    http.write(nodes[0].address(), &Call::new(Method::POST, "/v1/leader/transfer")).await?;
    for node in &nodes {
        http.write(node.address(), &v1::put("after", "a transfer")).await?;
    }
    for node in &mut nodes {
        node.end(Signal::KILL).await?;
    }
    nodes.iter_mut().try_for_each(|node| node.start(&[]))?;
    until_ready(&http, &nodes).await?;
    http.write(nodes[0].address(), &v1::put("after", "a restart")).await?;

    // Without its file of addresses, a node says why it is cut off.
    nodes[2].end(Signal::KILL).await?;
    fs::remove_file(nodes[2].directory.join("addresses")).map_err(|error| error.to_string())?;
    nodes[2].start(&[])?;
    try_until("the status names DNS", WAIT_MAX, async || {
        let error = &http.get_json(nodes[2].address(), "/v1/status").await?["peers"][0]["error"];
        ensure!(error.as_str().is_some_and(|error| error.contains("DNS")), "{error}");
        Ok(Some(format!("a transfer and a restart without DNS; without the file: {error}")))
    })
    .await
}

async fn until_ready(http: &HttpPool, nodes: &[Node]) -> Check {
    for node in nodes {
        http.until_ready(node.address()).await?;
    }
    Ok(())
}
