//! Scripts: parsing, running, comparing and updating them.

use super::commands;
use super::fixture::ScriptCluster;
use std::fmt::Write as _;
use std::fs;
use std::path::PathBuf;

/// Commands and their output.
struct ScriptBlock {
    /// The lines before `---`, including comments and blank lines.
    input: Vec<String>,
    /// The lines after it.
    expected: Vec<String>,
    /// The number of the first line.
    line: usize,
}

fn directory() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/scripts")
}

/// Returns the names of all scripts, sorted.
pub fn names() -> Vec<String> {
    let entries = fs::read_dir(directory()).unwrap();
    let mut names: Vec<String> =
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

/// Runs the script `name` with each seed.
pub fn run(name: &str) {
    crate::capture_log();
    let path = directory().join(name);
    let text = fs::read_to_string(&path).unwrap();
    let seeds = std::env::var("SEEDS")
        .ok()
        .and_then(|seeds| seeds.parse().ok())
        .unwrap_or(axon_testkit::size(1, 3));
    let mut known = text.clone();
    for seed in 1..=seeds {
        let printed = execute(&known, seed);
        if seed == 1 && std::env::var("UPDATE").is_ok_and(|update| update == "1") {
            fs::write(&path, &printed).unwrap();
            known.clone_from(&printed);
        }
        assert!(
            printed == known,
            "{name}, seed {seed}: the output differs; UPDATE=1 accepts it\n{}",
            difference(&known, &printed)
        );
    }
}

/// Runs the commands of `text` with `seed`, and returns the script with the actual output.
fn execute(text: &str, seed: u64) -> String {
    axon_testkit::simulate(seed, async {
        let mut fixture = ScriptCluster::default();
        let mut printed = String::new();
        for block in parse(text) {
            let mut output = String::new();
            for (offset, line) in block.input.iter().enumerate() {
                let command = line.trim();
                if command.is_empty() || command.starts_with('#') {
                    continue;
                }
                let location = format!("line {}, seed {seed}: {command}", block.line + offset);
                let result = commands::run(&mut fixture, command, &location).await;
                if !result.is_empty() {
                    writeln!(output, "{result}").unwrap();
                }
            }
            let output = if output.is_empty() { "ok\n" } else { &output };
            write!(printed, "{}\n---\n{output}\n", block.input.join("\n")).unwrap();
        }
        printed.truncate(printed.trim_end().len());
        printed + "\n"
    })
}

fn parse(text: &str) -> Vec<ScriptBlock> {
    let mut blocks = Vec::<ScriptBlock>::new();
    let mut input = Vec::new();
    let mut line = 1;
    let mut lines = text.lines().enumerate();
    while let Some((number, content)) = lines.next() {
        if content != "---" {
            if input.is_empty() {
                line = number + 1;
            }
            input.push(content.to_owned());
            continue;
        }
        let output = lines.by_ref().map(|(_, content)| content);
        let expected = output.take_while(|content| !content.is_empty()).map(str::to_owned);
        blocks.push(ScriptBlock {
            expected: expected.collect(),
            input: std::mem::take(&mut input),
            line,
        });
    }
    // Commands without output run too: a new script starts like this.
    if !input.iter().all(String::is_empty) {
        blocks.push(ScriptBlock { input, expected: Vec::new(), line });
    }
    blocks
}

/// Formats the blocks that differ.
fn difference(known: &str, printed: &str) -> String {
    let mut text = String::new();
    for (known, printed) in parse(known).iter().zip(parse(printed)) {
        if known.expected != printed.expected {
            let (expected, got) = (known.expected.join("\n  "), printed.expected.join("\n  "));
            let input = known.input.join("\n");
            writeln!(text, "{input}\nexpected\n  {expected}\ngot\n  {got}\n").unwrap();
        }
    }
    text
}
