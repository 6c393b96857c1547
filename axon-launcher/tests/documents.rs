//! The shell examples of the README and of `docs/` work as shown.
//!
//! Each document gets a new cluster and an empty directory, where bash runs the commands of its `sh` blocks in order.
//!
//! - An indented line continues a command. Commands that call `make` or `cargo` are not run.
//! - The `# ` lines below a command are lines of its output, in order; `...` stands for any text.
//! - A command must succeed, and `curl` must get no HTTP error unless the output shown begins with it.
//! - If the last line shown is `# ...`, the command is a stream. It is stopped once it has printed the other lines.
//! - A command that ends with `&` is a server, and runs until the document kills it. With `--listen`, it must become
//!   ready before the next block. The rest of its own block does not wait, because a reader pastes a block at once.
//! - `kill` stops the servers that `%N`, `$!` or `$(jobs -p)` name in an interactive shell.
//! - A `js` block that begins with `// NAME.mjs` is saved under that name.

use crate::support::{ClusterDir, server};
use axon_testkit::until;
use std::fs::{self, File};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use tokio::process::{Child, Command};

/// The longest time that a command may take.
const TIMEOUT: Duration = Duration::from_secs(90);

/// Makes `curl` report the status of each response.
const CURLRC: &str = "silent\nshow-error\nwrite-out = \"%{stderr}HTTP status %{http_code}\\n\"\n";

/// A command and the output that the document shows for it.
struct Example {
    command: String,
    shown: Vec<String>,
}

/// A command that runs in the background.
struct Server {
    process: Child,
    /// Its `--listen` address, until it has been seen ready.
    starting_at: Option<String>,
}

/// Returns the `sh` blocks of a document.
fn blocks(text: &str) -> impl Iterator<Item = &str> {
    text.split("```sh\n").skip(1).map(|rest| rest.split("```").next().unwrap())
}

fn examples(block: &str) -> Vec<Example> {
    let mut examples: Vec<Example> = Vec::new();
    for line in block.lines() {
        if let Some(output) = line.strip_prefix("# ") {
            examples.last_mut().unwrap().shown.push(output.to_owned());
        } else if line.starts_with(' ') {
            examples.last_mut().unwrap().command.extend(["\n", line]);
        } else {
            examples.push(Example { command: line.to_owned(), shown: Vec::new() });
        }
    }
    examples.retain(|it| !it.command.split(' ').any(|word| word == "make" || word == "cargo"));
    examples
}

/// Saves the programs that a document tells its reader to save.
fn save_programs(text: &str, directory: &Path) {
    for rest in text.split("```js\n// ").skip(1) {
        let (block, _) = rest.split_once("```").unwrap();
        let (name, program) = block.split_once('\n').unwrap();
        if Path::new(name).extension().is_some_and(|extension| extension == "mjs") {
            fs::write(directory.join(name), program).unwrap();
        }
    }
}

/// Replaces the addresses in a document with those of `dir`.
///
/// The ports from 9000 on are the launcher's nodes. Servers that the document starts itself, from port 9100 on or on the
/// machines 10.0.0.1 to 10.0.0.3, get unused ports of `dir`.
fn localize(text: &str, dir: &ClusterDir, launcher_port: u16) -> String {
    let mut text = text.replace("127.0.0.1:8080", &format!("127.0.0.1:{launcher_port}"));
    for node in 0..3 {
        // The last digit of a port stays: 0 for the API, 1 for peers.
        let [launched, unused] =
            [node, node + 5].map(|slot| format!("127.0.0.1:{}", dir.base_port / 10 + slot));
        let machine = format!("10.0.0.{}", node + 1);
        text = text
            .replace(&format!("127.0.0.1:90{node}"), &launched)
            .replace(&format!("127.0.0.1:91{node}"), &unused)
            .replace(&format!("{machine}:900"), &unused)
            .replace(&machine, "127.0.0.1");
    }
    text
}

fn matches(line: &str, pattern: &str) -> bool {
    let Some((head, rest)) = pattern.split_once("...") else { return line == pattern };
    let Some(tail) = line.strip_prefix(head) else { return false };
    (0..=tail.len()).filter_map(|start| tail.get(start..)).any(|tail| matches(tail, rest))
}

fn shows(output: &str, shown: &[String]) -> bool {
    let mut lines = output.lines();
    shown.iter().all(|pattern| lines.any(|line| matches(line, pattern)))
}

/// Returns a shell for `script`, with the built programs and the variables of earlier commands.
fn bash(directory: &Path, script: &str) -> Command {
    let programs = server().parent().unwrap().display().to_string();
    let mut bash = Command::new("bash");
    bash.args(["-c", &format!("set -aeuo pipefail\n{script}\nexport -p > variables")])
        .current_dir(directory)
        .env_clear()
        .env("PATH", format!("{programs}:{}", std::env::var("PATH").unwrap()))
        .env("HOME", directory)
        .env("BASH_ENV", "variables")
        .stdin(Stdio::null())
        .kill_on_drop(true);
    bash
}

async fn run(directory: &Path, Example { command, shown }: &Example) {
    let output = tokio::time::timeout(TIMEOUT, bash(directory, command).output()).await;
    let output = output.expect("the command ends in time").unwrap();
    let [out, err] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    assert!(output.status.success(), "{}\n{out}\n{err}", output.status);
    let rejected = err.contains("HTTP status 4") || err.contains("HTTP status 5");
    let status_shown = shown.first().is_some_and(|line| line.starts_with("HTTP/"));
    assert!(!rejected || status_shown, "{out}\n{err}");
    assert!(shows(&out, shown), "expected {shown:#?}, got\n{out}");
}

async fn follow(directory: &Path, command: &str, shown: &[String]) {
    let path = directory.join("stream");
    let mut stream = bash(directory, &format!("exec {command}"));
    let mut stream = stream.stdout(File::create(&path).unwrap()).spawn().unwrap();
    until(&format!("the stream prints {shown:#?}"), async || {
        let out = fs::read_to_string(&path).unwrap();
        assert!(stream.try_wait().unwrap().is_none(), "the stream ended:\n{out}");
        shows(&out, shown).then_some(())
    })
    .await;
}

fn serve(directory: &Path, command: &str) -> Server {
    let mut server = bash(directory, &format!("exec env {command}"));
    let process = server.env("AXON_LOG", "error").spawn().unwrap();
    let address = command.split(' ').skip_while(|word| *word != "--listen").nth(1);
    Server { process, starting_at: address.map(str::to_owned) }
}

async fn until_ready(directory: &Path, server: &mut Server) {
    let Some(address) = server.starting_at.take() else { return };
    until("the server is ready", async || {
        let probe = bash(directory, &format!("curl --fail http://{address}/readyz")).output().await;
        assert_eq!(server.process.try_wait().unwrap(), None, "the server exited");
        probe.unwrap().status.success().then_some(())
    })
    .await;
}

/// Kills the `servers` that the arguments of a `kill` command name.
async fn kill(arguments: &str, servers: &mut Vec<Server>) {
    let is_all = arguments.contains("$(jobs -p)");
    let last = servers.len();

    for (server, job) in servers.iter_mut().zip(1..) {
        let is_last = job == last && arguments.contains("$!");
        if is_all || is_last || arguments.contains(&format!("%{job}")) {
            server.process.kill().await.unwrap();
        }
    }
    if is_all {
        servers.clear();
    }
}

async fn check(text: &str) {
    let dir = ClusterDir::new();
    let launcher = dir.launch().await;
    for name in ["node1", "node2", "node3"] {
        launcher.until_node(name, |node| node["membership"] == "voter").await;
    }
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    fs::write(directory.join(".curlrc"), CURLRC).unwrap();

    let text = localize(text, &dir, launcher.port);
    save_programs(&text, directory);

    let mut servers = Vec::new();
    for block in blocks(&text) {
        for example in examples(block) {
            println!("$ {}", example.command);
            if let Some(command) = example.command.strip_suffix('&') {
                servers.push(serve(directory, command));
            } else if let Some(arguments) = example.command.strip_prefix("kill ") {
                kill(arguments, &mut servers).await;
            } else if example.shown.last().is_some_and(|line| line == "...") {
                let shown = &example.shown[..example.shown.len() - 1];
                follow(directory, &example.command, shown).await;
            } else {
                run(directory, &example).await;
            }
        }
        for server in &mut servers {
            until_ready(directory, server).await;
        }
    }
    kill("$(jobs -p)", &mut servers).await;
}

#[tokio::test]
#[ignore = "needs etcdctl, curl, jq and openssl"]
async fn the_shell_examples_work_as_shown() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let pages = fs::read_dir(root.join("docs")).unwrap().map(|entry| entry.unwrap().path());
    let pages = pages.filter(|path| path.extension().is_some_and(|it| it == "md"));
    let mut checked = 0;
    for path in pages.chain([root.join("README.md")]) {
        let text = fs::read_to_string(&path).unwrap();
        if blocks(&text).any(|block| !examples(block).is_empty()) {
            println!("{}", path.display());
            check(&text).await;
            checked += 1;
        }
    }
    assert!(checked > 0, "no examples found");
}
