//! Runs every example of the help in a terminal, in the order of the help, and checks `docs/cli.md`.

use crate::migrate_prefix::with_root;
use crate::shell::Shell;
use axon_testkit::harness::cluster::{Cluster, Setup, write_private, write_secret};
use axon_testkit::harness::running::server;
use axon_testkit::server::Server;
use axon_testkit::until;
use rustix::process::Signal;
use std::fmt::Write;
use std::process::Command;

pub const PASSWORD: &str = "correct horse battery";

/// Examples that run until they are interrupted, and what they print before.
const ENDLESS: [(&str, &str); 6] = [
    ("axon watch app/color", "put app/color"),
    ("axon watch --prefix app/ --from 2 --json", "changes"),
    (
        r#"axon watch --prefix app/ --initial -- sh -c 'echo "$AXON_WATCH_KEY is now $(cat)"'"#,
        "app/color is now blue",
    ),
    ("axon watch --match 'app/*' --initial --settle 2s -- echo reload", "reload"),
    ("axon lease keep 2a", "renewed"),
    ("axon events -n 5 --follow", "node"),
];

/// Returns the name and the help of `command` and of all below it.
pub fn pages(command: &str) -> Vec<(String, String)> {
    let mut axon = Command::new(env!("CARGO_BIN_EXE_axon"));
    let output =
        axon.arg("help").args(command.split(' ').skip(1)).env("COLUMNS", "110").output().unwrap();
    let help = String::from_utf8(output.stdout).unwrap();

    // The groups of commands are between the usage and the first arguments or options. The last one,
    // of nodes, has the help of other programs.
    let listed = help.lines().skip_while(|line| !line.starts_with("Usage:")).take_while(|line| {
        !["Arguments", "Options", "Nodes", "Global"].iter().any(|end| line.starts_with(end))
    });
    let names = listed.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    let below = names
        .filter(|name| !["", "help"].contains(name))
        .flat_map(|name| pages(&format!("{command} {name}")));
    [(command.into(), help.clone())].into_iter().chain(below).collect()
}

fn section<'a>(help: &'a str, heading: &'a str) -> impl Iterator<Item = &'a str> {
    help.lines()
        .skip_while(move |line| *line != heading)
        .skip(1)
        .map_while(|line| line.strip_prefix("  "))
}

pub fn examples(help: &str) -> Vec<&str> {
    section(help, "Examples:").map(|line| line.split("  #").next().unwrap().trim()).collect()
}

/// Reports whether an example needs a real etcd. The tests in `migrate.rs` run those.
pub fn needs_etcd(example: &str) -> bool {
    example.contains("migrate") && example.contains("--etcd") && !example.contains("prefix")
}

#[test]
fn every_command_has_a_man_page() {
    let directory = tempfile::tempdir().unwrap();
    let status = Command::new(env!("CARGO_BIN_EXE_axon")).arg("man").arg(directory.path()).status();
    assert!(status.unwrap().success());

    for (command, _) in pages("axon") {
        let path = directory.path().join(format!("{}.1", command.replace(' ', "-")));
        let page = std::fs::read_to_string(path).expect(&command);
        assert!(page.contains(".SH EXAMPLES"), "{command}: {page}");
    }
}

#[test]
fn the_reference_of_commands_is_current() {
    let mut text =
        "# The `axon` command\n\nThis page contains the output of `axon help` for every command.\n"
            .to_owned();
    for (command, help) in pages("axon") {
        let level = if command.matches(' ').count() > 1 { "###" } else { "##" };
        write!(text, "\n{level} {command}\n\n```text\n{help}```\n").unwrap();
    }
    axon_testkit::assert_current("docs/cli.md", &text);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "expensive"]
async fn every_example_works() {
    let directory = tempfile::tempdir().unwrap();
    let secret = directory.path().join("secret");
    write_secret(&secret).unwrap();
    let (key, archive) = (directory.path().join("archive.key"), directory.path().join("archive"));
    write_private(&key, axon_testkit::ARCHIVE_KEY).unwrap();
    let [secret, key, archive] = [&secret, &key, &archive].map(|path| path.to_str().unwrap());
    let setup = Setup::with_args(&[
        "--secret-file",
        secret,
        "--archive-local",
        "--archive",
        archive,
        "--archive-key-file",
        key,
        "--archive-interval=1s",
    ]);
    let cluster = Cluster::start(&server(), directory.path(), &setup).await.unwrap();
    let (shell, etcd) = (Shell::new(cluster.nodes[0].address()), Server::start().await);
    shell.expect(&format!("cp {key} . && axon backup status --wait 1m"), 0, "").await;
    shell
        .expect(
            "for key in app/color cache/1 app/config.json notes; do axon put $key x; done",
            0,
            "",
        )
        .await;
    shell.expect("axon help txn | tail -1 > transfer.json", 0, "").await;
    for (command, help) in pages("axon") {
        let examples = examples(&help);
        assert!(!examples.is_empty(), "{command} has no example");

        for example in examples.into_iter().filter(|example| !needs_etcd(example)) {
            if example.contains("--etcd-user") {
                with_root(etcd.address).await;
            }
            run(&shell, example, &example.replace("127.0.0.1:2379", &etcd.address.to_string()))
                .await;
        }
    }
}

async fn run(shell: &Shell, example: &str, line: &str) {
    let (mut job, mut answered) = (shell.start_in_terminal(line), 0);
    let endless = ENDLESS.iter().find(|(command, _)| *command == example);
    until(example, async || {
        let printed = job.printed();
        let prompts =
            [("[y/N] ", "y\n".into()), ("[e/s/Q] ", "s\n".into()), (": ", format!("{PASSWORD}\n"))];
        let last = printed.rsplit('\n').next().unwrap();
        let prompt = prompts
            .iter()
            .find(|(end, _)| last.ends_with(end) && (last.contains("assword") || *end != ": "));
        if let Some((_, answer)) = prompt.filter(|_| printed.len() > answered) {
            answered = printed.len();
            job.press(answer);
        }
        if example == "axon top" && printed.contains("quit") && answered == 0 {
            answered = printed.len();
            job.press("q");
        }
        if example == "axon watch app/color" {
            shell.expect("axon put app/color blue", 0, "").await;
        }
        (job.is_done() || endless.is_some_and(|(_, part)| printed.contains(part))).then_some(())
    })
    .await;
    endless.inspect(|_| job.signal(Signal::INT));
    let (code, printed) = job.end().await;
    let is_expected = match example {
        // Other tests keep the machine busy, and `faults doctor` checks what it finds.
        "axon doctor" => code <= 1 && printed.contains("voters online"),
        _ => code == if endless.is_some() { 130 } else { 0 },
    };
    assert!(is_expected && !printed.contains(PASSWORD), "{example}: {code}\n{printed}");
}
