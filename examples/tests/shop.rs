//! The example `shop` as a process, and `Settings` in this one. `tests/embedded/shop.sh` operates a
//! whole cluster of it.

#![allow(clippy::unwrap_used, reason = "tests")]

use axon_server::{Program, Settings};
use axon_testkit::harness::cluster::write_private;
use axon_testkit::harness::process::Process;
use axon_testkit::{DEADLINE, ports, within};
use clap::Parser;
use serde_json::json;
use std::path::Path;
use std::process::Command;

const SECRET: &str = "86a3f7d0c1e95b24d1e0937ab5c2f846";
const TOKENS: [&str; 2] = ["5f0d2c7e9b1a48d3a6c4", "c41a7be08d36f952e0b7"];

/// Returns a command that runs `line` in a shell, with no program of Axon on the path.
fn shell(directory: &Path, line: &str) -> Command {
    // This test is in `target/debug/deps`, the examples next to that.
    let test = std::env::current_exe().unwrap();
    let examples = test.ancestors().nth(2).unwrap().join("examples");

    let mut command = Command::new("/bin/sh");
    command.args(["-c", line]).current_dir(directory).env_clear().env("HOME", directory);
    command.env("PATH", format!("{}:/usr/bin:/bin", examples.display()));
    command
}

/// Returns whether `line` succeeds, and all that it prints.
fn run(directory: &Path, line: &str) -> (bool, String) {
    let output = shell(directory, &format!("({line}) 2>&1")).output().unwrap();
    (output.status.success(), String::from_utf8(output.stdout).unwrap())
}

#[track_caller]
fn expect(directory: &Path, line: &str, succeeds: bool, part: &str) -> String {
    let (has_succeeded, printed) = run(directory, line);
    assert!(has_succeeded == succeeds && printed.contains(part), "{line}:\n{printed}");
    printed
}

#[test]
fn no_help_names_a_program_of_axon() {
    let root = tempfile::tempdir().unwrap();
    let help = expect(root.path(), "shop meta --help", true, "Usage: shop meta");
    let listed = help.lines().skip_while(|line| !line.starts_with("Usage:"));
    let listed = listed.take_while(|line| !line.starts_with("Global"));
    let commands: Vec<_> =
        listed.filter_map(|line| line.strip_prefix("  ")?.split(' ').next()).collect();
    assert!(commands.contains(&"restore") && !commands.contains(&"run"), "{help}");

    let lines = commands.iter().map(|command| format!("shop meta help {command}"));
    for line in lines.chain(["shop serve --help".into()]) {
        let help = expect(root.path(), &line, true, "Usage: shop ");
        let words = || help.split(|letter: char| letter.is_whitespace() || "`(".contains(letter));
        assert!(!words().any(|word| ["axon", "axon-server"].contains(&word)), "{help}");
        assert!(!help.contains("AXON_JOIN_TOKEN"), "{help}");
    }
}

#[test]
fn errors_name_the_flags_and_variables_of_the_product() {
    let root = tempfile::tempdir().unwrap();
    let refused = |line: &str, part: &str| expect(root.path(), line, false, part);
    let serve = "shop serve --meta-name one --meta-data-dir data";

    refused("AXON_NAME=one shop serve", "--meta-name is missing: pass it, or set SHOP_META_NAME");
    refused(&format!("SHOP_META_VOTERS=many {serve}"), "SHOP_META_VOTERS: ");
    refused(&format!("{serve} --meta-listen 10.0.0.1:9000"), "use --meta-token-file FILE");
    refused(&format!("{serve} --meta-join a:1 --meta-members a:1"), "cannot be used with");
    refused(&format!("{serve} --meta-listen 127.0.0.1:0"), "--meta-members, or create");
    refused(
        "shop meta restore --name one",
        "--data-dir is missing: pass it, or set SHOP_META_DATA_DIR",
    );
    let typo = "unknown variable SHOP_META_TOKENFILE (did you mean SHOP_META_TOKEN_FILE?)";
    refused(&format!("SHOP_META_TOKENFILE=token {serve}"), typo);
    refused("SHOP_META_TOKENFILE=token shop meta init --name one --data-dir data", typo);
    refused("shop meta run", "unrecognized subcommand");
}

#[test]
fn the_product_is_created_reloads_its_token_and_is_restored() {
    let root = tempfile::tempdir().unwrap();
    let root = root.path();
    write_private(&root.join("secret"), SECRET).unwrap();
    write_private(&root.join("token"), TOKENS[0]).unwrap();

    let (api, peer) = (ports::address(), ports::address());
    let serve = format!(
        "SHOP_META_SECRET_FILE=secret SHOP_META_NAME=overridden exec shop serve --meta-name one \
         --meta-data-dir data --meta-listen {api} --meta-peer-listen {peer} --meta-members {peer} \
         --meta-token-file token --till localhost:80"
    );
    let _shop = Process::spawn("shop", &mut shell(root, &serve), &root.join("log")).unwrap();

    let meta = format!("shop meta -e {api} --token-file token");
    let eventually = |line: &str, part: &str| {
        within(DEADLINE, line, || run(root, line).1.contains(part).then_some(()));
    };
    eventually(&format!("{meta} doctor"), "`shop meta create-cluster --members");
    expect(
        root,
        &format!("SHOP_META_SECRET_FILE=secret shop meta create-cluster --members {peer}"),
        true,
        "",
    );
    eventually(&format!("{meta} get tills/one"), "localhost:80");

    expect(root, &format!("{meta} put dash -- -x && {meta} get dash"), true, "-x");
    expect(root, &format!("{meta} rm dash"), true, "to undo: shop meta -e");
    expect(root, &format!("{meta} lock job -- echo held"), true, "held");
    expect(root, &format!("{meta} doctor || true"), true, "`shop meta member invite`");
    expect(root, &format!("{meta} doctor || true"), true, "start the nodes with --meta-archive");
    expect(root, &format!("{meta} member invite"), true, "shop serve --meta-name NAME");

    write_private(&root.join("token.new"), TOKENS[1]).unwrap();
    std::fs::rename(root.join("token.new"), root.join("token")).unwrap();
    eventually(&format!("{meta} get tills/one"), "localhost:80");

    expect(root, &format!("{meta} backup save backup"), true, "");
    let restore = "shop meta restore --name one --data-dir new --from backup";
    expect(root, restore, true, "Start it with: shop serve --meta-name one --meta-data-dir new");
}

#[test]
fn other_users_can_read_neither_the_data_nor_the_archive() {
    let root = tempfile::tempdir().unwrap();
    let root = root.path();
    let (api, peer) = (ports::address(), ports::address());
    let serve = format!(
        "umask 022; exec shop serve --meta-name one --meta-data-dir data --meta-listen {api} \
         --meta-peer-listen {peer} --meta-members {peer} --meta-archive archive \
         --meta-archive-local --meta-archive-plaintext --meta-archive-interval 1s"
    );
    let _shop = Process::spawn("shop", &mut shell(root, &serve), &root.join("log")).unwrap();

    expect(root, &format!("shop meta create-cluster --members {peer}"), true, "");
    let archived = format!("shop meta -e {api} put password hunter2; grep -r hunter2 archive");
    within(DEADLINE, "the archive has the value", || run(root, &archived).0.then_some(()));

    // The data directory itself protects nothing if it belongs to somebody else, as a mount may.
    let (_, readable) = run(root, "find data/* archive -prune -perm /077; find archive -perm /077");
    assert_eq!(readable, "");
}

struct Till;

impl Program for Till {
    const COMMAND: &str = "till meta";
    const RUN: &str = "till";
    const FLAG_PREFIX: &str = "";
    const VARIABLE_PREFIX: &str = "TILL_";
}

#[derive(Parser)]
struct Arguments {
    #[command(flatten)]
    meta: Settings<Till>,
}

#[tokio::test]
async fn flags_override_the_configuration_file_of_a_service() {
    let parse = serde_json::from_value::<Settings<Till>>;
    for (table, part) in [
        (json!({"data-dir": "x"}), "unknown setting"),
        (json!({"log": "debug"}), "unknown setting"),
        (json!({"history_age": "soon"}), "history_age: "),
    ] {
        let error = parse(table).unwrap_err().to_string();
        assert!(error.contains(part), "{error}");
    }

    let root = tempfile::tempdir().unwrap();
    let peer = ports::address();
    let table = json!({
        "name": "file", "zone": "east", "voters": 1, "dashboard": false, "data_dir": root.path(),
        "listen": "127.0.0.1:0", "peer_listen": peer, "members": [peer],
    });
    let flags = Arguments::parse_from(["till", "--name", "flag"]).meta;
    let server = flags.or(parse(table).unwrap()).start().await.unwrap();

    let config = server.replica().config();
    assert_eq!((&*config.name, &*config.zone, config.voters), ("flag", "east", Some(1)));
    assert_eq!(config.service_version, Some(0));
    server.replica().create_cluster(DEADLINE).await.unwrap();
    server.replica().store().put("k", "v").await.unwrap();
    server.shutdown().await.unwrap();
}
