//! Tests the process: start, errors at the start, stop and restart.

use axon_testkit::harness::http::{RawConnection, WAIT_MAX};
use axon_testkit::harness::running::{Running, program, run_to_end, wait};
use axon_testkit::within;
use rustix::process::Signal;
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::Path;

/// Checks that the program exits with `code` and a single line that contains `parts`.
#[track_caller]
fn fails(arguments: &[&str], code: i32, parts: &[&str]) {
    let (found, out, err) = run_to_end(arguments);
    assert_eq!(found, code, "{arguments:?}: {err}");
    assert_eq!(out, "", "{arguments:?}");
    assert_eq!(err.lines().count(), 1, "{arguments:?}: {err}");
    assert!(err.starts_with("axon-server: "), "{err}");
    for part in parts {
        assert!(err.contains(part), "{part:?} is not in {err:?}");
    }
}

/// Starts a single node on any port.
fn start(directory: &Path) -> Running {
    let directory = directory.to_str().unwrap();
    Running::start(&["--name", "n1", "--data-dir", directory, "--listen", "127.0.0.1:0"])
}

fn init(directory: &Path) -> String {
    let directory = directory.to_str().unwrap();
    let (code, out, err) = run_to_end(&["init", "--name", "n1", "--data-dir", directory]);
    assert_eq!((code, err.as_str()), (0, ""));
    let id = out.strip_suffix('\n').unwrap().to_owned();
    assert!(id.len() == 32 && id.bytes().all(|byte| byte.is_ascii_hexdigit()), "{out}");
    id
}

#[test]
fn an_invalid_command_line_is_one_line_and_code_2() {
    fails(&["--nam", "n1"], 2, &["--nam", "--help"]);
    fails(&["run"], 2, &["--name", "AXON_NAME"]);
    fails(&["--name", "n1"], 2, &["--data-dir"]);
    for filter in ["a=b=c", "warning"] {
        fails(&["--name", "n1", "--data-dir", "d", "--log", filter], 2, &["--log", filter]);
    }
    fails(&["--config", "/nowhere.toml"], 2, &["/nowhere.toml"]);
}

#[test]
fn help_and_version_go_to_standard_output() {
    let (code, out, err) = run_to_end(&["--help"]);
    assert_eq!((code, err.as_str()), (0, ""));
    assert!(out.contains("--data-dir"));
    let (code, out, _) = run_to_end(&["--version"]);
    assert_eq!((code, out), (0, format!("axon-server {}\n", env!("CARGO_PKG_VERSION"))));
}

#[test]
fn the_environment_is_read() {
    let mut child = program(&["--name", "n1"]).env("AXON_LISTEN", "nonsense").spawn().unwrap();
    assert_eq!(wait(&mut child).code(), Some(2));
    let mut err = String::new();
    child.stderr.unwrap().read_to_string(&mut err).unwrap();
    assert!(err.contains("AXON_LISTEN"), "{err}");
}

#[test]
fn run_does_not_create_a_cluster() {
    let parent = tempfile::tempdir().unwrap();
    let missing = parent.path().join("data");
    let directory = missing.to_str().unwrap();
    let arguments = ["--name", "n1", "--data-dir", directory, "--listen", "127.0.0.1:0"];
    fails(&arguments, 1, &[directory, "axon-server init", "--join"]);
    assert!(!missing.exists(), "nothing was created");
    std::fs::create_dir(&missing).unwrap();
    fails(&arguments, 1, &[directory, "axon-server init", "--join"]);
    assert_eq!(std::fs::read_dir(&missing).unwrap().count(), 0);
}

#[test]
fn a_standalone_node_keeps_its_data_and_needs_settings_once_it_has_peers() {
    let parent = tempfile::tempdir().unwrap();
    let standalone = || {
        let mut command = program(&["--listen", "127.0.0.1:0"]);
        command.current_dir(parent.path()).env_remove("NOTIFY_SOCKET");
        command
    };
    Running::launch(standalone()).call("PUT", "/v1/kv/greeting", "hello");
    assert_eq!(Running::launch(standalone()).call("GET", "/v1/kv/greeting", ""), "hello");

    // With a name and a data directory, the same replica accepts other members.
    let data = parent.path().join("axon-standalone");
    let mut first = start(&data);
    let peer = within(WAIT_MAX, "the node has a peer address", || {
        let listed = first.get_json("/v1/members")?;
        listed["members"][0]["peer_address"].as_str()?.parse::<SocketAddr>().ok()
    });
    let _others = ["n2", "n3"].map(|name| {
        let mut joining = program(&["--name", name, "--data-dir", name, "--listen", "127.0.0.1:0"]);
        joining.current_dir(parent.path()).arg("--join").arg(peer.to_string());
        let node = Running::launch(joining);
        assert_eq!(node.call("GET", "/v1/kv/greeting", ""), "hello");
        node
    });

    within(WAIT_MAX, "the first node records its peers", || {
        let recorded = std::fs::read(data.join("peers")).ok()?;
        String::from_utf8_lossy(&recorded).contains("127.0.0.1").then_some(())
    });
    first.kill();

    let mut refused = standalone().spawn().unwrap();
    assert_eq!(wait(&mut refused).code(), Some(2));
    let error = std::io::read_to_string(refused.stderr.unwrap()).unwrap();
    assert!(error.contains("a cluster with other members"), "{error}");
}

#[test]
fn an_address_in_use_is_reported_before_the_directory_is_created() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let parent = tempfile::tempdir().unwrap();
    let data = parent.path().join("data");
    let directory = data.to_str().unwrap();
    let start = ["--name", "n1", "--join", "127.0.0.1:1", "--data-dir", directory];
    let api = [&start[..], &["--listen", &address]].concat();
    fails(&api, 1, &[&address, "in use", "--listen"]);
    let peer = [&start[..], &["--listen", "127.0.0.1:0", "--peer-listen", &address]].concat();
    fails(&peer, 1, &[&address, "in use", "--peer-listen"]);
    assert!(!data.exists());
}

#[test]
fn reports_a_data_directory_that_is_a_file() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let path = file.path().to_str().unwrap();
    fails(&["--name", "n1", "--data-dir", path, "--listen", "127.0.0.1:0"], 1, &[path]);
    fails(&["init", "--name", "n1", "--data-dir", path], 1, &[path]);
}

#[test]
fn init_requires_an_empty_directory() {
    let parent = tempfile::tempdir().unwrap();
    let data = parent.path().join("data");
    let directory = data.to_str().unwrap();
    init(&data);
    let identity = std::fs::read(data.join("identity")).unwrap();
    fails(&["init", "--name", "n1", "--data-dir", directory], 1, &[directory]);
    assert_eq!(std::fs::read(data.join("identity")).unwrap(), identity);

    let foreign = tempfile::tempdir().unwrap();
    std::fs::write(foreign.path().join("letter.txt"), "dear").unwrap();
    let directory = foreign.path().to_str().unwrap();
    fails(&["init", "--name", "n1", "--data-dir", directory], 1, &[directory]);
    fails(&["--name", "n1", "--data-dir", directory, "--listen", "127.0.0.1:0"], 1, &[directory]);
    assert_eq!(std::fs::read_dir(foreign.path()).unwrap().count(), 1);
}

#[test]
fn init_uses_the_given_cluster_id() {
    let parent = tempfile::tempdir().unwrap();
    let data = parent.path().join("data");
    let id = "00112233445566778899aabbccddeeff";
    let directory = data.to_str().unwrap();
    let (code, out, err) =
        run_to_end(&["init", "--name", "n1", "--data-dir", directory, "--cluster-id", id]);
    assert_eq!((code, out, err.as_str()), (0, format!("{id}\n"), ""));
    let status = start(&data).call("GET", "/v1/status", "");
    assert!(status.contains(id), "{status}");
}

#[test]
fn a_signal_stops_the_server_cleanly_without_losing_data() {
    let parent = tempfile::tempdir().unwrap();
    let data = parent.path().join("data");
    let id = init(&data);
    for (life, signal) in [Signal::TERM, Signal::INT].into_iter().enumerate() {
        let mut server = start(&data);
        assert!(server.call("GET", "/v1/status", "").contains(&id));
        server.call("PUT", &format!("/kv/life{life}"), r#"{"value":"v"}"#);
        server.signal(signal);
        assert_eq!(server.exit_code(), Some(0));
    }
    let server = start(&data);
    for life in 0..2 {
        server.call("GET", &format!("/kv/life{life}"), "");
    }
}

#[test]
fn openraft_and_h2_log_only_if_the_filter_names_them() {
    let parent = tempfile::tempdir().unwrap();
    let data = parent.path().join("data");
    init(&data);
    let node = ["--name", "n1", "--listen", "127.0.0.1:0", "--data-dir", data.to_str().unwrap()];
    let life = |log: &[&str]| {
        let mut server = Running::start(&[&node, log].concat());
        server.call("PUT", "/kv/a", r#"{"value":"v"}"#);
        // HTTP/2: the preface, settings, and the answer to a ping that was never sent.
        let frames =
            b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0\0\0\x08\x06\x01\0\0\0\0anything";
        let mut client = TcpStream::connect(server.api).unwrap();
        client.write_all(frames).unwrap();
        client.shutdown(Shutdown::Write).unwrap();
        client.read_to_end(&mut Vec::new()).unwrap();
        server.signal(Signal::TERM);
        assert_eq!(server.exit_code(), Some(0));
        let log = server.logged("program: stopped");
        ["openraft", "h2::"].map(|name| log.iter().any(|line| line.contains(name)))
    };
    assert_eq!(life(&[]), [false, false]);
    assert_eq!(life(&["--log", "debug"]), [false, false]);
    assert_eq!(life(&["--log", "info,openraft=debug,h2=warn"]), [true, true]);
}

#[test]
fn a_killed_server_keeps_acknowledged_writes() {
    let parent = tempfile::tempdir().unwrap();
    let data = parent.path().join("data");
    init(&data);
    for life in 0..3 {
        let mut server = start(&data);
        for key in 0..20 {
            server.call("PUT", &format!("/kv/{life}-{key}"), r#"{"value":"v"}"#);
        }
        server.signal(Signal::KILL);
        assert_eq!(server.exit_code(), None);
    }
    let server = start(&data);
    for life in 0..3 {
        for key in 0..20 {
            let pair = server.call("GET", &format!("/kv/{life}-{key}"), "");
            assert_eq!(pair, format!(r#"{{"key":"{life}-{key}","value":"v"}}"#));
        }
    }
}

#[test]
fn reports_a_data_directory_in_use() {
    let parent = tempfile::tempdir().unwrap();
    let data = parent.path().join("data");
    init(&data);
    let server = start(&data);
    let directory = data.to_str().unwrap();
    let second = ["--name", "n1", "--data-dir", directory, "--listen", "127.0.0.1:0"];
    fails(&second, 1, &[directory, "in use"]);
    server.call("PUT", "/kv/a", r#"{"value":"the first still runs"}"#);
}

/// Stores a value of half a megabyte over an open connection.
async fn put(connection: &mut RawConnection, key: usize) {
    let value = vec![b'x'; 500_000];
    let answer = connection.call_with("PUT", &format!("/v1/kv/{key}"), &[], &value).await;
    assert_eq!(answer.status, 201, "{answer:?}");
}

#[tokio::test]
async fn idle_clients_leave_descriptors_for_the_log_and_health_checks() {
    let directory = tempfile::tempdir().unwrap();
    init(&directory.path().join("data"));
    let data = directory.path().join("data");
    let arguments =
        ["--name", "n1", "--data-dir", data.to_str().unwrap(), "--listen", "127.0.0.1:0"];
    let mut server = Running::start_within(256, &arguments);
    server.call("GET", "/readyz", "");
    let mut writer = RawConnection::to(server.api).await;
    put(&mut writer, 0).await;
    let mut idle = Vec::new();
    for _ in 0..400 {
        let mut client = RawConnection::to(server.api).await;
        client.send(b"GET /v1/watch HTTP/1.1\r\nhost: localhost\r\n\r\n").await;
        idle.push(client);
    }
    // More than the first segments of the log.
    for key in 1..60 {
        put(&mut writer, key).await;
    }
    for path in ["/livez", "/readyz", "/metrics"] {
        let answer = server.request("GET", path, "").unwrap();
        assert_eq!(answer.status, 200, "{path}: {}", answer.text());
    }
    let answer = server.request("GET", "/v1/kv/1", "").unwrap();
    assert!(answer.status == 503 && answer.text().contains("too_many_connections"), "{answer:?}");
    drop(idle);
    server.call("GET", "/v1/kv/1", "");
    server.signal(Signal::TERM);
    assert_eq!(server.exit_code(), Some(0));
}
