//! Rules that the compiler does not check: the layers of the crates, where dependencies are used, what public calls
//! document, the length of files, and that documents and monitoring agree with the code.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// The top-level modules of each crate, lowest first. A module uses only those before it.
const LAYERS: [(&str, &str); 5] = [
    (
        "axon-core",
        "types key error runtime sizes txn watch session store limiter wire client access migration transport storage settings config status \
         machine mvcc raft backup archive discovery tasks lifecycle local cluster testing",
    ),
    (
        "axon-dashboard",
        "wire files availability report events health plan metrics incidents history webhook ring monitor ui",
    ),
    ("axon-server", "wire net auth service api etcd_snapshot embed cli"),
    ("axon-cli", "values failure interrupt terminal context connection commands help"),
    (
        "axon-launcher",
        "error data_dir args operations supervisor source actions auth launcher http",
    ),
];

/// The files of `axon-core/src` that declare its public calls.
const PUBLIC: [&str; 13] = [
    "access/",
    "archive/",
    "client/",
    "cluster/",
    "config.rs",
    "backup.rs",
    "lifecycle/recovery.rs",
    "local/snapshot.rs",
    "storage/mod.rs",
    "store/",
    "testing/cluster.rs",
    "transport/mod.rs",
    "txn.rs",
];

/// Dependencies, and the only paths under `axon-core/src` that use them.
const ONLY_IN: [(&str, &str); 10] = [
    ("object_store", "archive/object_bucket.rs"),
    ("openraft", "raft/"),
    ("chitchat", "discovery/"),
    ("anyhow", "discovery/"),
    ("bincode", "runtime/codec.rs"),
    ("redb", "storage/redb"),
    ("rustix", "runtime/system.rs"),
    ("ring", "transport/secret.rs archive/seal.rs"),
    ("rustls", "transport/tls.rs client/ archive/object_bucket.rs"),
    ("tokio_rustls", "transport/tls.rs"),
];

const FILE_LINES_MAX: usize = 500;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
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
        let code = text.split("\nmod tests {").next().unwrap().lines();
        let code: Vec<&str> = code.filter(|line| !line.trim_start().starts_with("//")).collect();
        (path.strip_prefix(source.to_str().unwrap()).unwrap()[1..].to_owned(), code.join("\n"))
    };
    sources(&source).into_iter().map(code).filter(|(path, _)| !path.contains("tests")).collect()
}

type Module = Vec<String>;

/// Returns the paths that a `use` tree names: `a::{b, c::d}` gives `a::b` and `a::c::d`.
fn paths(tree: &str) -> Vec<String> {
    let (mut prefixes, mut path, mut found) = (Vec::new(), String::new(), Vec::new());
    for c in tree.chars() {
        match c {
            '{' if path.ends_with("::") => prefixes.push(path.clone()),
            ',' | '}' if !prefixes.is_empty() => {
                found.push(path.clone());
                path.clone_from(prefixes.last().unwrap());
                if c == '}' {
                    prefixes.pop();
                }
            }
            _ if c.is_alphanumeric() || "_:".contains(c) => path.push(c),
            _ if prefixes.is_empty() => break,
            _ => {}
        }
    }
    found.push(path);
    found
}

/// Returns the siblings that each module of `package` uses, itself or through its children.
fn imports(package: &str) -> BTreeMap<Module, BTreeSet<Module>> {
    let module_of = |path: &str| -> Module {
        let names = path.trim_end_matches(".rs").split('/');
        names.filter(|name| !["mod", "lib", "main"].contains(name)).map(str::to_owned).collect()
    };
    let files = code(package);
    let mut imports: BTreeMap<_, _> =
        files.iter().map(|(path, _)| (module_of(path), BTreeSet::new())).collect();
    for (path, code) in &files {
        let from = module_of(path);
        let starts = code.match_indices("crate::").chain(code.match_indices("super::"));
        for (at, _) in starts.filter(|(at, _)| !code[..*at].ends_with(':')) {
            for path in paths(&code[at..]) {
                let mut to = from.clone();
                for name in path.split("::") {
                    match name {
                        "crate" => to.clear(),
                        "super" => drop(to.pop()),
                        _ => to.push(name.to_owned()),
                    }
                }
                let depth = from.iter().zip(&to).position(|(from, to)| from != to);
                if let Some(depth) = depth.filter(|depth| imports.contains_key(&to[..=*depth])) {
                    imports.get_mut(&from[..=depth]).unwrap().insert(to[..=depth].to_vec());
                }
            }
        }
    }
    imports
}

#[test]
fn modules_use_only_lower_layers() {
    for (package, layers) in LAYERS {
        let layer_of = |module: &Module| {
            let layer = layers.split(' ').position(|name| name == module[0]);
            layer.unwrap_or_else(|| panic!("add {module:?} to the layers of {package}"))
        };
        for (module, used) in imports(package).iter().filter(|(module, _)| module.len() == 1) {
            let layer = layer_of(module);
            for used in used {
                assert!(layer_of(used) < layer, "{package}: {module:?} uses {used:?}");
            }
        }
    }
}

#[test]
fn modules_have_no_import_cycles() {
    for (package, _) in LAYERS {
        // Removes modules that use none of the rest, and those that none of the rest uses. Cycles remain.
        let mut rest = imports(package);
        while let Some(module) = rest.keys().find(|module| {
            !rest[*module].iter().any(|used| rest.contains_key(used))
                || !rest.values().any(|used| used.contains(*module))
        }) {
            rest.remove(&module.clone());
        }
        assert!(rest.is_empty(), "{package}: cycles among {:?}", rest.keys());
    }
}

#[test]
fn public_calls_document_their_errors_and_cancel_safety() {
    for (path, text) in sources(&root().join("axon-core/src")) {
        if !PUBLIC.iter().any(|public| path.contains(&format!("/src/{public}"))) {
            continue;
        }
        // Items are separated by empty lines.
        for item in text.split("\n\n") {
            let Some(at) = item.find("pub fn ").or_else(|| item.find("pub async fn ")) else {
                continue;
            };
            let (docs, signature) = (&item[..at], item[at..].split('{').next().unwrap());
            let fails = signature.split("->").skip(1).any(|output| output.contains("Result<"));
            assert!(!fails || docs.contains("# Errors"), "{path}: no errors: {signature}");
            let waits = signature.contains("async fn") || signature.contains("Future<");
            assert!(!waits || docs.contains("ancel safe"), "{path}: cancel safe? {signature}");
        }
    }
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
            assert!(!used || place.split(' ').any(|it| path.starts_with(it)), "{path} uses {name}");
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

#[test]
fn monitoring_names_only_what_exists() {
    let read = |path: &str| fs::read_to_string(root().join(path)).unwrap();
    // Another test generates it from a running node.
    let (metrics, alerts) = (read("docs/metrics.md"), read("deploy/monitoring/alerts.yaml"));
    let (runbook, tests) = (read("docs/runbook.md"), read("tests/deploy/alerts.yaml"));
    let text = read("deploy/monitoring/grafana.json") + &alerts + &runbook;
    let words = text.split(|c: char| !c.is_alphanumeric() && c != '_');
    for name in words.filter(|word| word.starts_with("axon_") || word.starts_with("process_")) {
        let row = name
            .strip_suffix("_bucket")
            .map_or(format!("| `{name}` |"), |it| format!("| `{it}` | histogram"));
        assert!(metrics.contains(&row), "there is no metric {name}");
    }
    for rule in alerts.split("- alert: ").skip(1) {
        let name = rule.lines().next().unwrap();
        assert!(
            rule.contains(&format!("runbook.md#{}\n", name.to_lowercase())),
            "{name} has no link"
        );
        assert!(runbook.contains(&format!("## {name}\n")), "{name} is not in the runbook");
        assert!(tests.contains(&format!("alertname=\"{name}\"")), "{name} has no test");
    }
}

#[test]
fn the_deep_tests_include_each_fault_test_that_the_documentation_cites() {
    let makefile = fs::read_to_string(root().join("Makefile")).unwrap();
    let (_, recipe) = makefile.split_once("\ntest-deep:").unwrap();
    let (recipe, _) = recipe.split_once("\n\n").unwrap();

    let document = fs::read_to_string(root().join("docs/reliability.md")).unwrap();
    for citation in document.split("**`").skip(1) {
        let (name, _) = citation.split_once('`').unwrap();
        assert!(recipe.split([' ', '"']).any(|word| word == name), "test-deep omits {name}");
    }
}

/// `scripts/test-ignored.sh` finds a test by its reason, and takes its name from the next line.
#[test]
fn every_ignored_test_is_run_by_some_target() {
    const REASONS: [&str; 5] =
        ["slow", "needs mounts", "needs etcd", "needs root", "needs the source with planted"];

    for (path, text) in sources(&root()) {
        let lines: Vec<&str> = text.lines().map(str::trim).collect();
        for [line, next] in lines.array_windows() {
            let Some(rest) = line.strip_prefix("#[ignore") else { continue };
            let reason = rest.trim_start_matches([' ', '=', '"']);

            let is_known = REASONS.iter().any(|known| reason.starts_with(known));
            assert!(is_known, "{path}: {line} must begin with one of {REASONS:?}");
            assert!(!next.starts_with(['#', '/']), "{path}: {line} must precede the name");
        }
    }
}
