//! The task of a node, with a process that only has the command line of a server.
#![allow(clippy::unwrap_used, reason = "tests")]
use super::*;
use crate::data_dir::manifest::random_cluster_id;
use crate::supervisor::secret::AccessToken;
use crate::supervisor::view::tests::status;
use axum::Router;
use axum::http::StatusCode;
use axum::routing::get;
use std::path::Path;

const SOON: Duration = Duration::from_secs(20);

/// Starts a process with a node's directory on its command line, as an earlier launcher would have
/// left it.
async fn left_over(replica: &Path, log: &Path) -> Process {
    let args =
        ["-c", "echo ready; while :; do sleep 0.05; done", "axon-server", "run", "--data-dir"];
    let args = args.map(Into::into).into_iter().chain([replica.as_os_str().to_owned()]).collect();
    let launch = Launch { program: "/bin/sh".into(), args, unset: &[], log: log.to_path_buf() };
    let process = Process::spawn(&launch).unwrap();
    // Before that, its command line may still be that of the test.
    let begun = Instant::now();
    while logs::tail(log, 1) != ["ready"] {
        assert!(begun.elapsed() < SOON, "the process does not start");
        tokio::task::yield_now().await;
    }
    process
}

/// Supervises a node with a left-over process. The server at its port reports `name`; `?` stands
/// for a server that requires a token.
async fn adopting(directory: &Path, name: Option<&'static str>) -> (Process, NodeHandle) {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let api_port = listener.local_addr().unwrap().port();
    let cluster = random_cluster_id();
    if let Some(name) = name {
        let mut status = status(name);
        status.cluster_id = cluster;
        let status = serde_json::to_string(&status).unwrap();
        let locked = name == "?";
        let code = if locked { StatusCode::UNAUTHORIZED } else { StatusCode::OK };
        let app = Router::new()
            .route("/v1/status", get(move || async move { (code, status) }))
            .route("/readyz", get(|| async {}));
        tokio::spawn(async move { axum::serve(listener, app).await });
    }

    let replica = directory.join("data");
    let log = directory.join("node.log");
    let process = left_over(&replica, &log).await;
    let location = NodeLocation {
        name: "node1".parse().unwrap(),
        cluster,
        api_port,
        replica,
        log: NodeLog::new(log),
    };

    let events = Arc::new(EventLog::open(&directory.join("events")).unwrap());
    let make_launch: MakeLaunch = Box::new(|| Err(io::ErrorKind::Unsupported.into()));
    let node = NodeHandle::supervise(
        location,
        make_launch,
        NodeClient::new(AccessToken::random()),
        events,
    );
    assert_eq!(node.view().pid, Some(process.pid()), "it was adopted");
    (process, node)
}

#[tokio::test]
async fn an_adopted_process_that_answers_as_itself_or_not_at_all_is_stopped() {
    for name in [Some("node1"), Some("?"), None] {
        let directory = tempfile::tempdir().unwrap();
        let (mut process, node) = adopting(directory.path(), name).await;
        node.stop().await;
        let exit = tokio::time::timeout(SOON, process.exited()).await.unwrap();
        assert_eq!(exit, ExitReason::Signal(15), "{name:?}");
        assert!(node.until(SOON, |view| view.phase == ProcessPhase::Stopped).await);
    }
}

#[tokio::test]
async fn an_adopted_process_is_not_signaled_if_another_node_answers() {
    let directory = tempfile::tempdir().unwrap();
    let (mut process, node) = adopting(directory.path(), Some("node7")).await;
    node.kill().await;
    node.stop().await;
    node.close().await;

    let view = node.view();
    assert_eq!((view.phase, view.pid), (ProcessPhase::Stopped, None));
    let error = view.error.unwrap();
    assert!(
        error.contains("another node, \"node7\" responds on port") && error.contains("left alone"),
        "{error}"
    );
    let ended = tokio::time::timeout(Duration::from_millis(200), process.exited()).await;
    assert!(ended.is_err(), "it still runs");
    process.kill();
}
