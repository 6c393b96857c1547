//! `axon import`, with files as other tools write them.

use crate::patterns::run_script;
use crate::shell::Shell;
use axon_testkit::server::Server;
use serde_json::Value;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_file_of_the_shared_table_is_read_or_named() {
    let table: Value =
        serde_json::from_str(include_str!("../../tests/cases/imports.json")).unwrap();
    let server = Server::start().await;
    let (shell, store) = (Shell::new(server.address), server.cluster.store());

    let mut failures = Vec::new();
    for case in table.as_array().unwrap() {
        std::fs::write(shell.directory.path().join("f"), case["text"].as_str().unwrap()).unwrap();
        let (code, printed) = shell.start("axon import f -y").end().await;
        let keys = store.prefix("").delete().await.unwrap().deleted;

        let is_right = match case["error"].as_str() {
            Some(part) => code == 1 && keys == 0 && printed.contains(part),
            None => code == 0 && case["lines"].as_array().unwrap().len() as u64 == keys,
        };
        if !is_right {
            failures.push(format!("{}: {code}, {keys} keys: {printed}", case["name"]));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_import_takes_no_file_for_another() {
    let sorted = r#"{"create_revision":2,"key":"app/name","mod_revision":2,"value":"shop"}"#;
    let decoded = r#"[{"key": "app/debug", "flags": 0, "value": "true"}]"#;
    let second_is_wrong = r#"printf '{\n"key":"a",\n"value":"1"}\n\n{\n"key":"b"}'"#;
    run_script(&[
        (&format!("echo '{sorted}' | axon import - -y && axon get app/name"), 0, "shop"),
        (&format!("echo '{decoded}' | axon import - --dry-run"), 0, "app/debug (binary)"),
        (r#"echo '{"key":"k","flags":0,"value":"true"}' | axon import - -y"#, 1, "Consul"),
        (&format!("{second_is_wrong} | axon import - -y"), 1, "line 5"),
        ("axon export | gzip | axon import - -y", 1, "compressed (gz)"),
        ("axon backup save - | axon import - -y", 1, "a backup"),
    ])
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_prefix_is_made_equal_to_a_file() {
    let file = r#"for key in same changed new; do
        echo '{"key":"prod/'$key'","value":"1"}'; done > f; echo '{"key":"x","value":"1"}' >> f"#;
    let stored = "axon put test/same 1; axon put test/changed 0; axon put test/gone 0
        axon put tested 0; axon put test/worker 0 --lease $(axon lease grant 1h)";
    let sync = "axon import f --prefix prod/ --into test/ --sync";
    let piped = "axon import - --prefix prod/ --into test/ --sync -y";
    let leased = r#"axon put test/own 1; echo '{"key":"prod/own","value":"1","lease":"2a"}'"#;
    let leased = format!("({leased})");
    let others = r#"seq 600 | sed 's|.*|{"key":"prod/&","value":"v"}|'"#;
    let listed = "test/changed test/new test/same test/worker tested\n";
    run_script(&[
        (file, 0, ""),
        (stored, 0, ""),
        (&format!("{sync} --dry-run"), 0, "test/gone (deleted)"),
        (sync, 2, "store 2 keys (overwriting 1 value) and delete 1 key"),
        (&format!("{sync} -y && axon ls -r | xargs"), 0, listed),
        ("axon get test/same --json", 0, r#""version":1"#),
        (sync, 0, "nothing to change"),
        ("axon import f --into copy/ -y && axon get copy/prod/new", 0, "imported 4 keys"),
        ("axon import f --prefix prod/ --into test -y", 2, "test/"),
        ("axon import f --into test --sync -y", 2, "test/"),
        ("axon import f --prefix prod --sync -y", 2, "prod/"),
        (&format!("{leased} | cat f - | {piped}"), 0, "nothing to change"),
        (&format!("(cat f; {others}; cat f) | {piped}"), 1, "more than once"),
        ("axon import f --sync -y", 2, "--all"),
        (": > empty; axon import empty --prefix test/ --sync -y", 3, "no keys to import"),
    ])
    .await;
}
