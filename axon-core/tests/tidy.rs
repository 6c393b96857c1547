//! Rules that the compiler does not check: the layers of core and server, where dependencies are used, the length
//! of files, and that the documentation quotes the examples.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::fs;
use std::path::{Path, PathBuf};

/// The modules, lowest layer first. A module uses its own layer and lower ones.
const LAYERS: [&str; 9] = [
    "types error codec runtime certificate secret histogram trace bug system",
    "txn access",
    "config",
    "storage transport",
    "status events",
    "commands state_machine state watch",
    "raft identity discovery",
    "membership session startup bootstrap compaction disk_space integrity backup recovery",
    "store cluster",
];

/// The same for `axon-server`.
const SERVER_LAYERS: [&str; 6] = ["wire", "net", "auth", "service", "api", "cli"];

/// Dependencies, and the only path under `axon-core/src` that uses them.
const ONLY_IN: [(&str, &str); 9] = [
    ("openraft", "raft/"),
    ("chitchat", "discovery/"),
    ("anyhow", "discovery/"),
    ("bincode", "codec.rs"),
    ("redb", "storage/redb"),
    ("rustix", "system.rs"),
    ("ring", "secret.rs"),
    ("rustls", "transport/tls.rs"),
    ("tokio_rustls", "transport/tls.rs"),
];

const FILE_LINES_MAX: usize = 500;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Returns the paths and texts of all Rust files under `directory`.
fn sources(directory: &Path) -> Vec<(String, String)> {
    let mut found = Vec::new();
    for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() && !path.ends_with("target") && !path.ends_with("node_modules") {
            found.extend(sources(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push((path.to_str().unwrap().to_owned(), fs::read_to_string(&path).unwrap()));
        }
    }
    found
}

/// Returns the files of `package` without tests and comments.
fn code(package: &str) -> Vec<(String, String)> {
    let source = root().join(package).join("src");
    let code = |(path, text): (String, String)| {
        let code = text.split("#[cfg(test)]\nmod ").next().unwrap().lines();
        let code: Vec<&str> = code.filter(|line| !line.trim_start().starts_with("//")).collect();
        (path.strip_prefix(source.to_str().unwrap()).unwrap()[1..].to_owned(), code.join("\n"))
    };
    sources(&source).into_iter().map(code).filter(|(path, _)| !path.contains("tests")).collect()
}

/// Checks that the modules of `package` use only their own layer and lower ones.
fn assert_layered(package: &str, layers: &[&str]) {
    let layer_of =
        |module: &str| layers.iter().position(|layer| layer.split(' ').any(|name| name == module));
    for (path, code) in code(package) {
        let module = path.split(['/', '.']).next().unwrap();
        if ["lib", "main", "testing"].contains(&module) {
            continue;
        }
        let layer = layer_of(module).unwrap_or_else(|| panic!("add {module} to the layers"));
        for used in code.split("crate::").skip(1) {
            // One module, or a group such as `{codec, types::Key}`.
            let group = used.strip_prefix('{').and_then(|group| group.split('}').next());
            for used in group.unwrap_or(used.split(',').next().unwrap()).split(',') {
                let used = used.trim().split(|c: char| !c.is_alphanumeric() && c != '_').next();
                assert!(layer_of(used.unwrap()) <= Some(layer), "{path} uses {used:?}");
            }
        }
    }
}

#[test]
fn modules_use_only_lower_layers() {
    assert_layered("axon-core", &LAYERS);
    assert_layered("axon-server", &SERVER_LAYERS);
}

#[test]
fn the_two_apis_do_not_know_each_other() {
    for (path, code) in code("axon-server") {
        for (own, other) in [("api/rest/", "etcd::"), ("api/etcd/", "rest::")] {
            assert!(!path.starts_with(own) || !code.contains(other), "{path} uses {other}");
        }
    }
}

#[test]
fn dependencies_are_used_only_where_they_belong() {
    for (path, code) in code("axon-core") {
        for (name, place) in ONLY_IN {
            let path_continues =
                |at| code[..at].ends_with(|c: char| c.is_alphanumeric() || "_:".contains(c));
            let name = format!("{name}::");
            let used = code.match_indices(&name).any(|(at, _)| !path_continues(at));
            assert!(!used || path.starts_with(place), "{path} uses {name}");
        }
    }
}

#[test]
fn files_are_short() {
    for (path, text) in sources(&root()) {
        let code = text.lines().map(str::trim);
        let lines = code.filter(|line| !line.is_empty() && !line.starts_with("//")).count();
        assert!(lines <= FILE_LINES_MAX, "{path} has {lines} lines of code");
    }
}

#[test]
fn the_documentation_quotes_the_examples() {
    let trimmed = |text: &str| text.lines().map(str::trim).collect::<Vec<_>>().join("\n");
    let examples: Vec<_> =
        sources(&root().join("examples")).iter().map(|(_, text)| trimmed(text)).collect();
    for document in ["README.md", "docs/guide.md"] {
        let text = fs::read_to_string(root().join(document)).unwrap();
        for rest in text.split("```rust\n").skip(1) {
            let snippet = rest.split("```").next().unwrap();
            let quoted = examples.iter().any(|example| example.contains(trimmed(snippet).trim()));
            assert!(quoted, "{document}: not in the examples:\n{snippet}");
        }
    }
}
