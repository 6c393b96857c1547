//! What commands print and how they exit, also after bad input.

use crate::shell::Shell;
use axon_core::internals::storage::builtin::DiskEngine;
use axon_core::testing::FaultyDisk;
use axon_core::{Cluster, Config, Op, Revision};
use axon_server::Options;
use axon_testkit::harness::lossy::LossyProxy;
use axon_testkit::server::Server;
use axon_testkit::until;
use rustix::process::Signal;
use std::sync::Arc;
use std::time::Duration;

/// A command, its exit code, and a part of what it prints. Each builds on those before.
const SCRIPT: &[(&str, i32, &str)] = &[
    ("axon get k", 3, "key k not found"),
    ("axon member remove 1 --dry-run", 1, "is the last node"),
    (
        "axon migrate prefix k --etcd 0.0.0.0:1 --etcd-user root --etcd-password-file <(echo x)",
        2,
        "in plain text",
    ),
    ("printf 'a\\0\\033\\n' > v; axon put k -f v && axon get k | cmp - v", 0, "revision 2"),
    ("axon put k v --if-absent", 4, "was last changed at revision 2"),
    ("axon put k v --if-revision 2 --json", 0, r#"{"revision":3,"previous_revision":2}"#),
    ("axon history k", 0, r"a\u{0}\u{1b}\n"),
    ("axon edit k && axon get k | cmp - <(printf vedited)", 0, ""),
    (
        "VISUAL='axon put k theirs; echo mine >' TMPDIR=. axon edit k || { cat axon-*; exit 4; }",
        4,
        "mine",
    ),
    ("axon put t v --ttl 1h && axon edit t && axon get t --json", 0, r#""expires_at":"#),
    ("axon get t --json > t; axon put t v; axon import t -y && axon get t --json", 0, "expires_at"),
    ("axon undo 4 --yes", 4, "skip: changed at revision 5"),
    ("axon diff k --from 3", 0, "- v\n+ theirs"),
    ("axon add k 1", 4, "not a decimal"),
    ("axon rm --prefix k t", 2, "requires exactly one KEY"),
    ("axon rm --prefix --all --yes", 2, "requires exactly one KEY"),
    ("axon rm k --all", 2, "cannot be used with"),
    ("axon rm --prefix --yes", 2, "required"),
    ("axon rm k --dry-run && axon get k", 0, "would delete k in"),
    ("axon rm --prefix '' --yes", 2, "--all"),
    ("axon rm --prefix k", 2, "delete 1 key in context test"),
    ("axon rm t absent", 3, "deleted 1 key"),
    (
        r#"seq 1300 | sed 's|.*|{"key":"a/&","value":"v"}|' > all; (cat all; echo '{"key"') | axon import - -y"#,
        1,
        "line 1301",
    ),
    ("axon import all --dry-run; axon ls a/", 3, "would store 1300 keys"),
    ("axon import all -y --timeout 1m && axon ls -l", 0, "1300 keys"),
    ("axon mv --prefix a/ a/b/ -y", 2, "overlap"),
    ("axon mv --prefix a/ b/ -y --timeout 1m 2> log; axon du", 0, "1300  b/"),
    (
        "sed -n 's/^to undo: \\(.*\\)/\\1 -y --timeout 1m/p' log | bash -e && axon export --prefix a/ | wc -l && axon ls b/",
        3,
        "1300\n",
    ),
    ("axon del a/ -y", 3, "key a/ not found\nhint: pass --prefix"),
    ("axon export a/130", 2, "--prefix"),
    ("axon diff a/ --from 1", 3, "key a/ not found\nhint: pass --prefix"),
    ("axon get a/130 --prefix | xargs", 0, "a/130 v a/1300 v\n"),
    ("axon get --prefix b/", 3, "no keys begin with b/"),
    ("axon get a/130 --json | axon import - --dry-run", 0, "nothing to change in 1 key"),
    ("axon import all a/130 --dry-run", 0, "nothing to change in 1 key"),
    ("axon import all --prefix a/130 --into c/ -T --dry-run", 0, "would store 2 keys"),
    ("axon undo --since 1h a/130 --partial --dry-run", 0, "would restore 1 key"),
    ("axon undo 2 a/130 --until now --prefix --partial --dry-run", 0, "would restore 2 keys"),
    ("axon undo --since 1h --prefix -y", 2, "requires a KEY"),
    ("axon undo --since 1h '' -y", 2, "must not be empty"),
    ("axon undo a/ --prefix", 2, "expected a revision"),
    ("axon backup restore a/ --at 1 --archive-plaintext", 2, "--prefix"),
    (
        "axon quota set --prefix q/ --keys 1 && axon quota delete q/ && axon list a/ --prefix",
        0,
        "a/1",
    ),
    ("axon member list && axon member rm 1 --dry-run", 1, "is the last node"),
    // The same time of day is in the future in the west, and in the past in the east.
    ("axon get k --at $(date -u +%FT%T)-01:00", 0, "theirs"),
    ("axon get k --at $(date -u +%FT%T)+01:00", 3, "key k not found"),
    ("axon get k --at $(date -u +%FT%T)", 2, "+01:00"),
    ("axon export | head -c 1", 0, "{"),
    ("axon backup save b && head -c -9 b | axon backup inspect -", 1, "truncated"),
    ("axon lock l -- sh -c 'exit 9'", 9, ""),
    ("axon lock l -- axon lock l --wait 0s -- true", 4, "the command was not run"),
    ("axon lock l -- missing; axon ls l/", 3, "missing: No such file"),
    ("VISUAL='echo a: [ >' TMPDIR=. axon edit e.yml", 2, "not valid YAML"),
    ("cat axon-*.yml && axon get e.yml", 3, "a: ["),
    (r#"VISUAL='printf "a: &x 1\nb: *x\n---\nc: 2" >' axon edit e.yml"#, 0, "stored"),
    ("TMPDIR=. axon edit e.toml", 2, "not valid TOML"),
    ("axon put e {} && TMPDIR=. axon edit e", 2, "not valid JSON"),
    (r#"VISUAL='printf "\r\n" >>' axon edit e"#, 0, "unchanged"),
    ("axon put e.yml 'a: ['", 0, "warning: the value is not valid YAML"),
    ("echo v | axon put e", 2, "- to read standard input"),
    ("axon edit e --no-check && axon get e", 0, "{}edited"),
    ("axon config set name prod && axon rm --prefix k", 2, r#"1 key in cluster "prod" at"#),
    ("axon user rm bob", 2, "permanently delete user bob in"),
    ("axon role add r --allow read && axon role rm r", 2, "--yes"),
    ("axon role rm r --dry-run && axon role rm r --yes", 0, "removed role r"),
    ("axon token rm ci --user bob", 2, "revoke bob's token ci in"),
    ("axon lease revoke 2a", 2, "and delete its keys in"),
    ("axon version -e 127.0.0.1:1", 0, env!("CARGO_PKG_VERSION")),
    ("axon set h/a/b v --ttl 600 && axon get h/a/b -o json", 0, "expires_at"),
    ("axon get h/ --prefix --keys-only | cmp - <(echo h/a/b)", 0, ""),
    ("axon rm -r h/ -y", 0, "deleted 1 key"),
    ("axon config set history-age 7 -y", 2, "add a unit"),
    (
        "axon put w a; axon watch w --initial -- sh -c 'grep a && axon put w b || exit 9'",
        9,
        "a\nstored",
    ),
    ("axon elect vote host1 -- axon leader vote", 0, "host1"),
    ("axon leader vote", 3, "election vote has no leader"),
    ("axon put u old; axon put u new --json > rev", 0, ""),
    ("axon undo $(cut -d, -f1 rev | cut -d: -f2) --dry-run | xargs", 0, " new old\n"),
    ("axon get k -e 127.0.0.1:1", 6, "TCP connection failed"),
    ("axon get k -e https://127.0.0.1:9000", 6, "TLS handshake failed"),
    ("axon get k --ca v", 2, "no PEM certificate"),
    (
        r#"sed -i 's/"cluster_id": *"[^"]*"/"cluster_id":"00000000000000000000000000000007"/' contexts.json; axon put k v"#,
        6,
        "another cluster",
    ),
    ("AXON_ENDPOINTS=http://127.0.0.1:9000 axon get k", 0, "theirs"),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_print_and_exit_as_documented() {
    let server = Server::start().await;
    let shell = Shell::new(server.address);
    for (line, code, part) in SCRIPT {
        shell.expect(line, *code, part).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_version_in_the_history_can_be_read() {
    let server = Server::start().await;
    let shell = Shell::new(server.address);
    shell.expect("axon put k lost; axon put k kept; axon put other v; axon put k new", 0, "").await;
    server.cluster.store().compact(Revision(4)).await.unwrap();

    for (line, code, part) in [
        ("axon history k -n 1", 0, "pass --at 3"),
        ("axon get k --at 3", 0, "kept"),
        ("axon history k --at 3", 0, "kept"),
        ("axon diff k --from 3", 0, "- kept\n+ new"),
        ("axon cp k k --at 3 && axon get k", 0, "kept"),
        ("axon get k --at 2", 1, "compacted"),
        ("axon get other --at 3", 1, "compacted"),
        ("axon get k --at 1h", 1, "the history does not go back that far"),
        ("axon history k --at 1h", 1, "the history does not go back that far"),
        ("axon undo k --since 1h", 1, "the history does not go back that far"),
    ] {
        shell.expect(line, code, part).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_kept_lease_is_renewed_once_at_the_start() {
    let server = Server::start().await;
    let shell = Shell::new(server.address);
    let id = server.cluster.store().leases().grant(None, Duration::from_hours(1)).await.unwrap();
    let job = shell.start(&format!("axon lease keep {id}"));
    job.until_printed("renewed").await;

    // Another command takes longer than a second renewal would, and sends no batch.
    shell.expect("axon whoami", 0, "").await;
    let metrics = server.call("GET", "/metrics", "").await;
    let batches = "axon_http_requests_total{method=\"POST\",route=\"/v1/batch\",status=\"200\"}";
    let counted = metrics.text().lines().find_map(|line| line.strip_prefix(batches));
    assert_eq!(counted, Some(" 1"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_runs_a_command_for_each_change() {
    let server = Server::start().await;
    let shell = Shell::new(server.address);
    let store = server.cluster.store();
    let binary: Vec<u8> = (0..=255).cycle().take(500_000).collect();
    store.put("unrelated", "").await.unwrap();
    store.as_user("ada").put("w/a\0b", binary.clone()).await.unwrap();
    store.delete("w/a\0b").await.unwrap();
    store.put("w/last", "").await.unwrap();

    let watch = "exec axon watch w/ --prefix --from 1 --";
    let script = r#"echo "$AXON_WATCH_REVISION $AXON_WATCH_EVENT $AXON_WATCH_USER"
        printenv AXON_WATCH_KEY; cat >> values; test $AXON_WATCH_KEY != w/last || exit 9"#;
    let printed = "3 put ada\nw/a\\0b\n4 delete \nw/a\\0b\n5 put \nw/last\n\
        error: the command failed for w/last (exit status: 9)\nnote: to resume, pass --from 5";
    shell.expect(&format!("{watch} sh -c '{script}'"), 9, printed).await;
    assert_eq!(std::fs::read(shell.directory.path().join("values")).unwrap(), binary);
    shell.expect(&format!("{watch} missing"), 1, "missing: No such file").await;

    // These commands do not read the value. The signal arrives during one, and between two.
    let slow =
        r#"sh -c 'trap "sleep 1; echo cleaned up; exit" TERM; (echo runs; exec sleep 600) & wait'"#;
    for (command, started, end) in [
        (slow, "runs", "cleaned up\nerror: interrupted\nnote: to resume, pass --from 3"),
        ("sh -c 'echo stops; kill -STOP $$'", "stops", "interrupted"),
        ("printenv AXON_WATCH_KEY", "w/last", "interrupted"),
    ] {
        let job = shell.start(&format!("{watch} {command}"));
        job.until_printed(started).await;
        job.signal(Signal::TERM);
        let (code, printed) = job.end().await;
        assert!(code == 130 && printed.contains(end), "{code}: {printed}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unknown_outcome_comes_with_a_command_that_is_safe() {
    let server = Server::start().await;
    let proxy = LossyProxy::start(server.address).await.unwrap();
    let shell = Shell::new(proxy.address);
    proxy.drop_containing(b"\"index\"");
    let job = shell.start("axon add 'a counter' 5 --timeout 1m");
    until("the add is applied", async || server.cluster.store().get("a counter").await.unwrap())
        .await;
    job.signal(Signal::INT);
    let (code, printed) = job.end().await;
    assert_eq!(code, 7, "{printed}");
    proxy.drop_containing(b"");
    let repeat = printed.lines().find(|line| line.starts_with("  axon")).unwrap();
    assert!(!printed.contains("a counter"), "{printed}");
    assert_eq!(shell.expect(&format!("{repeat} add 'a counter' 5"), 0, "").await, "5\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bulk_commands_leave_locks_alone() {
    let server = Server::start().await;
    let shell = Shell::new(server.address);
    let store = server.cluster.store();
    let lock = store.lock("prod/job").await.unwrap();

    for command in ["cp prod/ stage/ -y", "mv prod/ stage/ -y", "rm prod/ -y", "export prod/"] {
        let line = format!("axon put prod/port 80 && axon {command} --prefix");
        let printed = shell.expect(&line, 0, "skipping 1 lock key").await;

        assert!(!printed.contains("prod/job/"), "{printed}");
        assert!(lock.txn().commit().await.unwrap().succeeded, "{command}");
        assert_eq!(store.lock_queue("stage/job").await.unwrap(), [], "{command}");
    }
    shell.expect("axon export --prefix prod/job/", 3, "no keys").await;
    shell.expect("axon rm -r prod/job/ -y", 3, "to break a lock").await;
    shell.expect(&format!("axon mv prod/job/{} x", lock.lease().id()), 2, "is a lock key").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_ends_before_its_lock() {
    let server = Server::start().await;
    let (store, proxy) = (server.cluster.store(), LossyProxy::start(server.address).await.unwrap());
    let (shell, mut proxy) = (Shell::new(proxy.address), Some(proxy));
    for fault in [Some(Signal::KILL), Some(Signal::STOP), None] {
        let line = r#"exec axon lock l --ttl 4s -- sh -c 'trap "" TERM; setsid sleep 600 >&- 2>&- & echo $! > pid; echo runs; wait'"#;
        let job = shell.start(line);
        job.until_printed("runs").await;
        let pid = std::fs::read_to_string(shell.directory.path().join("pid")).unwrap();
        match fault {
            Some(signal) => job.signal(signal),
            None => drop(proxy.take()),
        }
        let next = store.lock("l").await.unwrap();
        let state =
            std::fs::read_to_string(format!("/proc/{}/stat", pid.trim())).unwrap_or_default();
        assert!(state.is_empty() || state.contains(") Z "), "{fault:?}: {state}");
        next.release().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_import_is_checked_first_and_its_undo_spares_others() {
    let server = Server::start().await;
    let (shell, store) = (Shell::new(server.address), server.cluster.store());
    let lines = r#"seq 1300 | sed 's|.*|{"key":"a/&","value":"v"}|'"#;
    for (last, part) in [
        (r#"printf '{"key":"z","value":"%2000000s"}' x"#, "line 1301: value is 2000000 bytes"),
        (r#"printf '{"key":"%5000s","value":""}' x"#, "line 1301: key is 5000 bytes"),
        (r#"echo '{"key":"z","value":"","encodng":"base64"}'"#, "unknown field"),
    ] {
        shell.expect(&format!("({lines}; {last}) | axon import - -y"), 1, part).await;
        assert_eq!(store.prefix("").count().await.unwrap().count, 0);
    }
    shell.expect(SIGN_IN, 0, "").await;
    let printed = shell.expect(&format!("{lines} | axon import - -y"), 0, "--user ada").await;
    assert!(!printed.contains("also selects"), "{printed}");

    let leased = r#"axon put k old --ttl 10m; echo '{"key":"k","value":"new"}' | axon import - -y"#;
    shell.expect(leased, 0, "k (overwritten)").await;
    assert!(store.get("k").await.unwrap().unwrap().expires_at.is_some(), "the key is permanent");
}

const SIGN_IN: &str = "axon role add r --allow admin,read,write; echo 'long enough' > p; \
    axon user add ada --roles r --password-file p; axon login --user ada --password-file p";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn credentials_go_to_the_addresses_of_their_context() {
    let (server, other) = (Server::start().await, Server::start().await);
    let shell = Shell::new(server.address);
    shell.expect(SIGN_IN, 0, "").await;
    shell.expect("AXON_ENDPOINTS=127.0.0.1:9000 axon whoami", 0, "ada").await;
    shell.expect("axon token ls | grep -c login", 0, "1\n").await;
    shell
        .expect(&format!("axon get k -e localhost:{}", server.address.port()), 5, "axon login")
        .await;
    shell
        .expect(&format!("axon put k v -e {},127.0.0.1:9000", other.address), 6, "another cluster")
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_undo_of_an_interrupted_move_includes_its_last_batch() {
    let server = Server::start().await;
    let (store, proxy) = (server.cluster.store(), LossyProxy::start(server.address).await.unwrap());
    let shell = Shell::new(proxy.address);
    store.txn().then((0..500).map(|key| Op::put(format!("a/{key}"), ""))).commit().await.unwrap();
    proxy.drop_containing(br#""revision":4,"results""#);
    let job = shell.start("axon mv --prefix a/ b/ -y --timeout 1m");
    until("two batches are applied", async || store.snapshot_at(Revision(4)).await.ok()).await;
    job.signal(Signal::INT);
    let (code, printed) = job.end().await;
    assert_eq!(code, 7, "{printed}");
    proxy.drop_containing(b"");
    for undo in printed.lines().filter_map(|line| line.strip_prefix("to undo: ")) {
        shell.expect(&format!("{undo} -y"), 0, "").await;
    }
    shell.expect("axon ls -r | cut -c 1 | uniq -c | xargs", 0, "500 a\n").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_value_controls_a_terminal() {
    let server = Server::start().await;
    let text = "\u{1b}]0;\u{7}\u{9b}\u{202e}";
    server.cluster.store().put(format!("k{text}"), text).await.unwrap();
    let all = r#"key=$(axon ls); axon ls -l; axon ls --json; axon du; axon export; axon get "$key"; axon history "$key"; axon get k --prefix; axon diff k --prefix --from 1"#;
    let (code, printed) = Shell::new(server.address).start_in_terminal(all).end().await;
    assert!(code == 0 && !printed.contains(['\u{7}', '\u{9b}', '\u{202e}']), "{printed:?}");
}

#[cfg(debug_assertions)]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_benchmark_warns_of_an_unoptimized_server() {
    let server = Server::start().await;
    let bench = "axon bench --tasks 1 --duration 10ms --yes";
    Shell::new(server.address).expect(bench, 0, "the server is a slow debug build").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn similar_keys_look_different() {
    let server = Server::start().await;
    let shell = Shell::new(server.address);
    for key in ["port", "port ", "port\u{a0}"] {
        server.cluster.store().put(key, "1").await.unwrap();
    }

    for command in
        ["ls", "du", "get p --prefix", "diff p --prefix --from 1", "rm p --prefix --dry-run"]
    {
        let (_, printed) = shell.start_in_terminal(&format!("axon {command}")).end().await;
        assert!(printed.contains("'port '"), "{command}: {printed}");
        assert!(printed.contains(r"$'port\xc2\xa0'"), "{command}: {printed}");
    }
    shell.expect("axon ls", 0, "port\nport \n").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_invalid_edit_can_be_corrected() {
    let server = Server::start().await;
    let shell = Shell::new(server.address);

    // Each run of this editor adds one quotation mark, so the second run completes a string.
    let mut job = shell.start_in_terminal(r#"VISUAL='printf \" >>' axon edit k.json"#);
    job.until_printed("edit again").await;
    job.press("e\n");
    assert_eq!(job.end().await.0, 0);
    assert_eq!(shell.expect("axon get k.json", 0, "").await, "\"\"");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_unlock_breaks_a_lock() {
    let server = Server::start().await;
    let shell = Shell::new(server.address);
    let lock = server.cluster.store().lock("jobs/nightly").await.unwrap();

    shell.expect("axon ls jobs/nightly/ | xargs axon rm", 123, "axon unlock").await;
    shell.expect("axon unlock jobs/nightly", 2, "--yes").await;
    shell.expect("axon unlock jobs/nightly --token 999 --yes", 4, "token 999").await;
    assert!(lock.txn().commit().await.unwrap().succeeded);

    shell.expect("axon unlock jobs/nightly --yes", 0, "released").await;
    lock.lost().await;
    shell.expect("axon unlock jobs/nightly --yes", 3, "is not held").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_undo_is_offered_on_a_full_disk() {
    let root = tempfile::tempdir().unwrap();
    let disk = FaultyDisk::new();
    let engine = Arc::new(DiskEngine::on(Arc::new(disk.clone()), 1 << 20));
    let builder = Cluster::builder().data_dir(root.path()).storage(engine).init();
    let server = Server::of(builder.start().await.unwrap(), Options::default()).await;
    let shell = Shell::new(server.address);
    shell.expect("for key in a b c/1; do axon put $key v; done; axon rm a", 0, "to undo").await;

    let Config { disk_low_bytes, disk_reserve_bytes, .. } = Config::default();
    disk.leave_free((disk_low_bytes + disk_reserve_bytes) * 3 / 4, 100 << 30);
    let store = server.cluster.store();
    until("the disk is full", async || store.put("more", "").await.err()).await;
    for line in ["axon rm b", "axon rm --prefix c/ --yes"] {
        let printed = shell.expect(line, 0, "deleted 1 key").await;
        assert!(!printed.contains("to undo") && printed.contains("undo may fail"), "{printed}");
    }
}
