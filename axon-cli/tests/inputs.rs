//! Files as people save them, and the conditions of containers and scripts.

use crate::shell::Shell;
use axon_testkit::server::Server;
use axon_testkit::until;
use rustix::process::Signal;
use std::fs;

const LINES: &str = r#"{"key":"app/color","value":"grün"}
{"key":"app/empty","value":""}
"#;
const ARRAY: &str = r#"[
  {"key": "app/color", "value": "grün"},
  {"key": "app/empty", "value": ""}
]"#;
const CONSUL: &str = r#"[
  {"key": "app/color", "flags": 0, "value": "Z3LDvG4="},
  {"key": "app/empty", "flags": 0, "value": ""}
]"#;
const ETCD_COLOR: &str =
    r#"{"key":"YXBwL2NvbG9y","create_revision":2,"mod_revision":3,"version":2,"value":"Z3LDvG4="}"#;
const ETCD_EMPTY: &str =
    r#"{"key":"YXBwL2VtcHR5","create_revision":4,"mod_revision":4,"version":1}"#;

/// Returns `text` as a Unix tool, Notepad and PowerShell save it.
fn variants(text: &str) -> [Vec<u8>; 3] {
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let utf16 = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    [text.into(), windows.into(), utf16]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_import_reads_the_exports_of_axon_etcd_and_consul() {
    let server = Server::start().await;
    let store = server.cluster.store();
    let shell = Shell::new(server.address);
    let file = shell.directory.path().join("export");
    let etcd = format!(r#"{{"header":{{"revision":4}},"kvs":[{ETCD_COLOR},{ETCD_EMPTY}]}}"#);

    for bytes in [LINES, ARRAY, CONSUL, &etcd].into_iter().flat_map(variants) {
        fs::write(&file, &bytes).unwrap();
        shell.expect("cat export | TMPDIR=/missing axon import - -y", 0, "2 keys").await;

        for (key, value) in [("app/color", "grün"), ("app/empty", "")] {
            assert_eq!(store.get(key).await.unwrap().unwrap().value, value);
            store.delete(key).await.unwrap();
        }
    }

    let sorted = r#"{"create_revision":2,"key":"YXBw","value":"Z3LDvG4=","version":2}"#;
    for item in [ETCD_COLOR, sorted] {
        fs::write(&file, item).unwrap();
        shell.expect("axon import export -y", 1, "looks like an item of etcdctl").await;
    }
    shell.expect("axon put YXBw true; axon export | axon import - -y", 0, "").await;
    fs::write(&file, format!(r#"{{"header":{{}},"kvs":[{ETCD_EMPTY}]}}"#)).unwrap();
    shell.expect("axon import export -y", 1, "without --keys-only").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_near_miss_gets_no_other_meaning() {
    let server = Server::start().await;
    let shell = Shell::new(server.address);

    for (line, code, part) in [
        ("axon put k v --ttl 5M", 2, "ambiguous"),
        ("axon put k -h", 2, "Nothing was done"),
        ("AXON_ENDPOINT=127.0.0.1:1 axon put k v", 2, "AXON_ENDPOINTS"),
        ("AXON_ENDPOINTS= axon put k v", 2, "AXON_ENDPOINTS is empty"),
        ("axon get k", 3, "not found"),
        ("axon put --help", 0, "Usage"),
        ("echo 5 | axon put n - && axon add n 1", 4, "newline"),
        ("axon backup save - | gzip > b; axon backup inspect b", 1, "compressed (gz)"),
        ("ln -s /dev/stdout out; axon backup save out > b && test -L out", 0, ""),
        ("axon backup inspect b", 0, ""),
    ] {
        shell.expect(line, code, part).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_error_shows_a_secret() {
    let server = Server::start().await;
    let shell = Shell::new(server.address);

    for (line, part) in [
        ("axon put k '-----BEGIN hunter2'", "put -- before"),
        ("axon put k two hunter2", "quote a value"),
        ("axon get k -e https://ada:hunter2@127.0.0.1:9000", "password"),
        ("axon get k --ca <(echo '-----BEGIN PRIVATE KEY----- hunter2')", "truncated"),
        ("axon get k --token-file <(echo '\"hunter2\"')", "quotes"),
        ("axon user add ada --password-file <(printf '# old one\\nhunter2\\n')", "comment"),
        ("axon user add ada --password-file <(echo 'hunter2 ')", "space"),
    ] {
        let printed = shell.expect(line, 2, part).await;
        assert!(!printed.contains("hunter2"), "{line}: {printed}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nohup_protects_a_job() {
    let server = Server::start().await;
    let shell = Shell::new(server.address);
    let script = "echo runs; until test -e done; do sleep 0.05; done; echo survived";

    let job = shell.start(&format!("exec nohup axon lock job -- sh -c '{script}'"));
    job.until_printed("runs").await;
    job.signal(Signal::HUP);

    // This command gives a forwarded signal the time to arrive.
    shell.expect("axon ls job/ && touch done", 0, "job/").await;
    assert_eq!(job.end().await, (0, "runs\nsurvived\n".into()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiting_candidate_runs_its_command_after_an_upgrade_of_the_program() {
    let server = Server::start().await;
    let store = server.cluster.store();
    let shell = Shell::new(server.address);
    let leader = shell.start("exec axon elect vote old -- sh -c 'echo leads; exec sleep 600'");
    leader.until_printed("leads").await;

    let waiting = shell.start("cp $(command -v axon) .; exec ./axon elect vote new -- echo won");
    let count =
        async || store.range(axon_core::KeyRange::prefix("vote/")).count().await.unwrap().count;
    until("both are candidates", async || (count().await == 2).then_some(())).await;
    fs::remove_file(shell.directory.path().join("axon")).unwrap();

    leader.signal(Signal::TERM);
    let (code, printed) = waiting.end().await;
    assert!(code == 0 && printed.contains("won"), "{code}: {printed}");
}
