//! A node behind nginx and haproxy, each with the least configuration; and curl, which negotiates HTTP/2.

use crate::{SKIPPED, TestRun};
use axon_testkit::harness::cluster::write_secret;
use axon_testkit::harness::http::{HttpPool, SseStream};
use axon_testkit::harness::node::Node;
use axon_testkit::harness::process::Process;
use axon_testkit::harness::{Check, command, v1};
use axon_testkit::{ensure, try_until};
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const DEADLINE: Duration = Duration::from_secs(10);

pub async fn run(run: &TestRun) -> Check<String> {
    for (program, flag) in
        [("nginx", "-v"), ("haproxy", "-v"), ("curl", "-V"), ("etcdctl", "--help")]
    {
        command(program, &[flag]).map_err(|error| format!("{SKIPPED}{error}"))?;
    }
    let http = HttpPool::default();
    let (root, mut nodes) = run.nodes(1)?;
    let (node, secret) = (&mut nodes[0], root.path().join("secret"));
    write_secret(&secret)?;
    node.args = vec!["--secret-file".into(), secret.into()];
    node.init().await?;
    node.start(&[])?;
    http.until_ready(node.address()).await?;
    let (watch, grpc) = tokio::join!(
        watch_through_nginx(&http, node, root.path()),
        grpc_through_haproxy(node, root.path())
    );
    let errors: Vec<String> = [watch, grpc, large_upload(node, root.path())]
        .into_iter()
        .filter_map(Result::err)
        .collect();
    ensure!(errors.is_empty(), "{}", errors.join("; "));
    Ok("a watch through nginx, and etcdctl through haproxy".into())
}

/// Starts `program` with `arguments` and then a file with its `settings`.
fn start(root: &Path, program: &str, arguments: &[&str], settings: &str) -> Check<Process> {
    let file = root.join(format!("{program}.conf"));
    fs::write(&file, settings).map_err(|error| error.to_string())?;
    let mut command = Command::new(program);
    Process::spawn(program, command.args(arguments).arg(&file), &file.with_extension("log"))
}

async fn watch_through_nginx(http: &HttpPool, node: &Node, root: &Path) -> Check {
    let (front, back) = (SocketAddr::new(node.host, node.port + 2), node.address());
    let settings = format!(
        "daemon off; master_process off; pid {}/nginx.pid; events {{}}
         http {{ access_log off; server {{ listen {front}; location / {{ proxy_pass http://{back}; }} }} }}",
        root.display()
    );
    let _nginx = start(root, "nginx", &["-e", "stderr", "-c"], &settings)?;
    http.until_ready(front).await?;
    let watching = async {
        let opened = SseStream::open(http, front, "/v1/watch", None).await;
        let mut events = opened.map_err(|error| format!("nginx opens no watch: {error:?}"))?;
        expect_event(&mut events, "progress").await?;
        http.write(front, &v1::put("key", "value")).await?;
        expect_event(&mut events, "change").await
    };
    tokio::time::timeout(DEADLINE, watching).await.map_err(|_| "nginx delivers no event")?
}

/// Checks that the next of the server-sent `events` has this `name`.
async fn expect_event(events: &mut SseStream, name: &str) -> Check {
    let event = events.try_event().await?.ok_or("the watch has ended")?;
    ensure!(event.name == name, "expected {name}, but got {event:?}");
    Ok(())
}

async fn grpc_through_haproxy(node: &Node, root: &Path) -> Check {
    let (front, back) = (SocketAddr::new(node.host, node.port + 3), node.address());
    let settings = format!(
        "listen axon\n mode http\n bind {front} proto h2\n server one {back} ssl verify none alpn h2,http/1.1 check\n option httpchk GET /readyz\n"
    );
    let _haproxy = start(root, "haproxy", &["-f"], &settings)?;
    // A node that fails its first check is not used after that.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let endpoint = format!("--endpoints={front}");
    try_until("etcdctl puts through haproxy", DEADLINE, async || {
        let put = ["ETCDCTL_API=3", "etcdctl", &endpoint, "--command-timeout=1s", "put", "a", "b"];
        command("env", &put).map(Some)
    })
    .await
}

/// The response to a body that is too large arrives while curl still sends.
fn large_upload(node: &Node, root: &Path) -> Check {
    let file = root.join("large");
    fs::write(&file, vec![0; 3 << 20]).map_err(|error| error.to_string())?;
    let (url, mut curl) = (format!("https://{}/v1/kv/large", node.address()), Command::new("curl"));
    let output = curl.args(["-sSk", "--http2", &url, "-T"]).arg(file).output();
    let output = output.map_err(|error| error.to_string())?;
    let is_complete = output.status.success() && output.stdout.ends_with(b"}");
    ensure!(is_complete, "curl: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}
