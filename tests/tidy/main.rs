//! Rules that the compiler does not check: the layers of the crates, where dependencies are used,
//! what public calls document, the length of files, and that documents and monitoring agree with
//! the code.

#![allow(clippy::unwrap_used, reason = "tests")]

mod manual;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// The top-level modules of each crate, lowest first. A module uses only those before it.
const LAYERS: [(&str, &str); 5] = [
    (
        "axon-core",
        "names types key error input runtime sizes deadlines txn watch session store admission wire client access migration transport storage settings config status \
         fencing machine mvcc raft replica backup archive lifecycle local cluster testing",
    ),
    (
        "axon-dashboard",
        "wire files availability report events health plan metrics incidents history webhook ring subscribers monitor ui",
    ),
    ("axon-server", "wire net auth service api etcd_snapshot listener embed cli"),
    (
        "axon-cli",
        "failure retry_key values interrupt terminal context connection commands help program",
    ),
    (
        "axon-launcher",
        "error data_dir args operations supervisor source actions auth launcher http program",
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
const ONLY_IN: [(&str, &str); 9] = [
    ("object_store", "archive/object_bucket/"),
    ("openraft", "raft/"),
    ("bincode", "runtime/codec.rs"),
    ("redb", "storage/redb"),
    ("pem", "input/pem_file.rs"),
    ("rustix", "runtime/system.rs"),
    ("ring", "transport/secret.rs archive/encryption.rs"),
    ("rustls", "transport/tls.rs client/ input/pem_file.rs archive/object_bucket/"),
    ("tokio_rustls", "transport/tls.rs"),
];

const FILE_LINES_MAX: usize = 500;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Returns the text of the file at `path` in the repository.
fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap()
}

/// A Rust file.
struct SourceFile {
    path: String,
    text: String,
}

/// Returns all Rust files under `directory`.
fn sources(directory: &Path) -> Vec<SourceFile> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        let is_build_output = path.ends_with("target") || path.ends_with("node_modules");

        if path.is_dir() && !is_build_output {
            found.extend(sources(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(&path).unwrap();
            found.push(SourceFile { path: path.to_str().unwrap().to_owned(), text });
        }
    }
    found
}

/// Returns the files of `package` without tests and comments. Their paths are relative to `src`.
fn production_code(package: &str) -> Vec<SourceFile> {
    production_code_in(&format!("{package}/src"))
}

/// Returns the files under `directory` without tests and comments. Their paths are relative to it.
fn production_code_in(directory: &str) -> Vec<SourceFile> {
    let directory = root().join(directory);
    let mut files = Vec::new();

    for SourceFile { path, text } in sources(&directory) {
        let path = Path::new(&path).strip_prefix(&directory).unwrap().to_str().unwrap();
        if path.contains("tests") {
            continue;
        }

        let before_tests = text.split("\nmod tests {").next().unwrap();
        let lines: Vec<&str> =
            before_tests.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
        files.push(SourceFile { path: path.to_owned(), text: lines.join("\n") });
    }
    files
}

/// The path of a module, from the root of its crate.
type Module = Vec<String>;

/// Returns the module in the file at `path`, which is relative to `src`.
fn module_of(path: &str) -> Module {
    let names = path.trim_end_matches(".rs").split('/');
    names.filter(|name| !["mod", "lib", "main"].contains(name)).map(str::to_owned).collect()
}

/// Reports whether `c` can be part of a path such as `a::b_c`.
fn is_path_char(c: char) -> bool {
    c.is_alphanumeric() || c == '_' || c == ':'
}

/// Returns the paths that the `use` tree at the start of `code` names: `a::{b, c::d}` gives `a::b`
/// and `a::c::d`.
fn expand_use_tree(code: &str) -> Vec<String> {
    let mut found = Vec::new();
    let mut path = String::new();
    // The path before each brace that is open.
    let mut prefixes = Vec::new();

    for c in code.chars() {
        match c {
            '{' if path.ends_with("::") => prefixes.push(path.clone()),
            ',' | '}' if !prefixes.is_empty() => {
                found.push(path.clone());
                path.clone_from(prefixes.last().unwrap());
                if c == '}' {
                    prefixes.pop();
                }
            }
            _ if is_path_char(c) => path.push(c),
            _ if prefixes.is_empty() => break,
            _ => {}
        }
    }

    found.push(path);
    found
}

/// Returns the paths in `code` that begin with `crate` or `super`.
fn internal_paths(code: &str) -> Vec<String> {
    let mut paths = Vec::new();
    for (at, _) in code.match_indices("crate::").chain(code.match_indices("super::")) {
        // The second `super` of `super::super::` does not begin a path.
        if !code[..at].ends_with(':') {
            paths.extend(expand_use_tree(&code[at..]));
        }
    }
    paths
}

/// Resolves `path`, as written in the module `from`, to a path from the root of the crate.
fn resolve(from: &[String], path: &str) -> Vec<String> {
    let mut resolved = from.to_vec();
    for name in path.split("::") {
        match name {
            "crate" => resolved.clear(),
            "super" => drop(resolved.pop()),
            _ => resolved.push(name.to_owned()),
        }
    }
    resolved
}

/// Returns the siblings that each module in `files` uses, itself or through its children.
fn imports(files: &[SourceFile]) -> BTreeMap<Module, BTreeSet<Module>> {
    let mut imports: BTreeMap<Module, BTreeSet<Module>> =
        files.iter().map(|file| (module_of(&file.path), BTreeSet::new())).collect();

    for file in files {
        let from = module_of(&file.path);
        for path in internal_paths(&file.text) {
            let to = resolve(&from, &path);

            // The siblings are where the two paths diverge: if `a::b::c` uses `a::d::e`, then
            // `a::b` uses `a::d`.
            let Some(depth) = from.iter().zip(&to).position(|(from, to)| from != to) else {
                continue;
            };
            let user = &from[..=depth];
            let sibling = &to[..=depth];

            // The path may name an item of the common parent instead of a module.
            if imports.contains_key(sibling) {
                imports.get_mut(user).unwrap().insert(sibling.to_vec());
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

        let imports = imports(&production_code(package));
        for (module, used) in imports.iter().filter(|(module, _)| module.len() == 1) {
            let layer = layer_of(module);
            for used in used {
                assert!(layer_of(used) < layer, "{package}: {module:?} uses {used:?}");
            }
        }
    }
}

#[test]
fn modules_have_no_import_cycles() {
    let mut directories = LAYERS.map(|(package, _)| format!("{package}/src")).to_vec();
    directories.push("benches/src/bin/load".to_owned());

    for directory in directories {
        // A module is in no cycle if it uses none of the rest, or if none of the rest uses it.
        // Removing such modules one by one leaves only cycles.
        let mut rest = imports(&production_code_in(&directory));
        while let Some(module) = rest.keys().find(|module| {
            let uses_any = rest[*module].iter().any(|used| rest.contains_key(used));
            let is_used = rest.values().any(|used| used.contains(*module));
            !uses_any || !is_used
        }) {
            rest.remove(&module.clone());
        }

        assert!(rest.is_empty(), "{directory}: cycles among {:?}", rest.keys());
    }
}

#[test]
fn public_calls_document_their_errors_and_cancel_safety() {
    for SourceFile { path, text } in sources(&root().join("axon-core/src")) {
        if !PUBLIC.iter().any(|public| path.contains(&format!("/src/{public}"))) {
            continue;
        }

        // Items are separated by empty lines.
        for item in text.split("\n\n") {
            let Some(at) = item.find("pub fn ").or_else(|| item.find("pub async fn ")) else {
                continue;
            };
            let docs = &item[..at];
            let signature = item[at..].split('{').next().unwrap();

            let fails = signature.split("->").skip(1).any(|output| output.contains("Result<"));
            assert!(!fails || docs.contains("# Errors"), "{path}: no errors: {signature}");

            let waits = signature.contains("async fn") || signature.contains("Future<");
            assert!(!waits || docs.contains("ancel safe"), "{path}: cancel safe? {signature}");
        }
    }
}

#[test]
fn the_compiler_reports_unstable_calls() {
    for SourceFile { path, text } in production_code("axon-core") {
        // The functions that no service can name are hidden only from Axon's own reference.
        if path.starts_with("mvcc/") {
            continue;
        }

        for (at, _) in text.match_indices("pub ") {
            let is_function =
                ["pub fn ", "pub async fn "].iter().any(|start| text[at..].starts_with(start));
            let lines_above = text[..at].trim_end().lines().rev().map(str::trim);
            let attributes: String =
                lines_above.take_while(|line| line.starts_with("#[")).collect();

            let is_unstable = attributes.contains("#[cfg(feature = \"serve\")]")
                || attributes.contains("#[doc(hidden)]");
            let signature = text[at..].lines().next().unwrap();
            let is_marked = attributes.contains("deprecated");
            assert!(!(is_function && is_unstable) || is_marked, "{path}: not marked: {signature}");
        }
    }
}

#[test]
fn the_two_apis_do_not_know_each_other() {
    for SourceFile { path, text: code } in production_code("axon-server") {
        for (own, other) in [("api/rest/", "etcd::"), ("api/etcd/", "rest::")] {
            assert!(!path.starts_with(own) || !code.contains(other), "{path} uses {other}");
        }
    }
}

#[test]
fn dependencies_are_used_only_where_they_belong() {
    for SourceFile { path, text } in production_code("axon-core") {
        for (name, places) in ONLY_IN {
            // The name must begin a path: `ring::` also occurs in `String::`.
            let name = format!("{name}::");
            let is_used =
                text.match_indices(&name).any(|(at, _)| !text[..at].ends_with(is_path_char));

            let is_allowed = places.split(' ').any(|place| path.starts_with(place));
            assert!(!is_used || is_allowed, "{path} uses {name}");
        }
    }
}

#[test]
fn files_are_short() {
    for SourceFile { path, text } in sources(&root()) {
        let code = text.lines().map(str::trim);
        let lines = code.filter(|line| !line.is_empty() && !line.starts_with("//")).count();
        assert!(lines <= FILE_LINES_MAX, "{path} has {lines} lines of code");
    }
}

#[test]
fn the_documentation_quotes_the_examples() {
    let trimmed = |text: &str| text.lines().map(str::trim).collect::<Vec<_>>().join("\n");
    let examples: Vec<_> =
        sources(&root().join("examples")).iter().map(|file| trimmed(&file.text)).collect();

    for document in manual::pages().into_iter().chain(["README.md".to_owned()]) {
        let text = read(&document);
        for rest in text.split("```rust\n").skip(1) {
            let snippet = rest.split("```").next().unwrap();
            let quoted = examples.iter().any(|example| example.contains(trimmed(snippet).trim()));
            assert!(quoted, "{document}: not in the examples:\n{snippet}");
        }
    }
}

#[test]
fn the_page_about_clients_quotes_their_examples() {
    let document = read("docs/clients.md");

    for (language, extension) in [("python", "py"), ("typescript", "ts")] {
        let files = fs::read_dir(root().join("examples").join(language)).unwrap();
        let paths = files.map(|file| file.unwrap().path());
        let programs = paths.filter(|path| path.extension().is_some_and(|it| it == extension));
        let examples: Vec<_> = programs.map(|path| fs::read_to_string(path).unwrap()).collect();

        for rest in document.split(&format!("```{language}\n")).skip(1) {
            let snippet = rest.split("```").next().unwrap();
            let is_quoted = examples.iter().any(|example| example.contains(snippet));
            assert!(is_quoted, "not in the examples:\n{snippet}");
        }
    }
}

#[test]
fn monitoring_names_only_what_exists() {
    // Another test generates the list of metrics from a running node.
    let metrics = read("docs/metrics.md");
    let alerts = read("deploy/monitoring/alerts.yaml");
    let runbook = read("docs/troubleshooting.md");
    let tests = read("tests/deploy/alerts.yaml");

    let text = read("deploy/monitoring/grafana.json") + &alerts + &runbook;
    let words = text.split(|c: char| !c.is_alphanumeric() && c != '_');
    for name in words.filter(|word| word.starts_with("axon_") || word.starts_with("process_")) {
        let row = match name.strip_suffix("_bucket") {
            Some(histogram) => format!("| `{histogram}` | histogram"),
            None => format!("| `{name}` |"),
        };
        assert!(metrics.contains(&row), "there is no metric {name}");
    }

    for rule in alerts.split("- alert: ").skip(1) {
        let name = rule.lines().next().unwrap();
        assert!(
            rule.contains(&format!("troubleshooting.md#{}\n", name.to_lowercase())),
            "{name} has no link"
        );
        assert!(runbook.contains(&format!("## {name}\n")), "{name} has no section");
        assert!(tests.contains(&format!("alertname=\"{name}\"")), "{name} has no test");
    }
}

/// `scripts/test-ignored.sh` finds a test by its reason, and takes its name from the next line.
#[test]
fn every_ignored_test_is_run_by_some_target() {
    const REASONS: [&str; 6] = [
        "expensive",
        "slow",
        "needs mounts",
        "needs etcd",
        "needs root",
        "needs the source with planted",
    ];

    for SourceFile { path, text } in sources(&root()) {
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
