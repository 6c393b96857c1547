//! Checks that the dashboard's types are generated from these types.

#![allow(clippy::unwrap_used, reason = "tests")]

use super::*;
use std::path::Path;
use ts_rs::{Config, TS};

/// The dashboard's side.
const FILE: &str = "../ui-svelte/src/lib/api/wire.ts";

const HEAD: &str = "\
// Generated from axon-dashboard/src/wire.rs:
// UPDATE=1 cargo test -p axon-dashboard --lib wire && npm --prefix ui-svelte run format
";

fn declared<T: TS>(config: &Config) -> String {
    format!("\n{}export {}\n", T::docs().unwrap_or_default(), T::decl(config))
}

fn all() -> String {
    // Numbers here stay far below 2^53.
    let config = Config::new().with_large_int("number");
    let types = [
        declared::<State>,
        declared::<Node>,
        declared::<Exit>,
        declared::<Archive>,
        declared::<Cluster>,
        declared::<Severity>,
        declared::<Event>,
        declared::<Progress>,
        declared::<Step>,
        declared::<Operation>,
        declared::<DryRun>,
        declared::<Effect>,
        declared::<Tick>,
        declared::<NodeTick>,
        declared::<MetricsPage>,
        declared::<Incident>,
        declared::<Alert>,
        declared::<AlertSettings>,
        declared::<Webhook>,
        declared::<WebhookFormat>,
        declared::<Snapshot>,
    ];
    types.iter().fold(HEAD.to_owned(), |text, declared| text + &declared(&config))
}

/// Returns the text without its formatting.
fn unformatted(text: &str) -> String {
    let is_content = |c: &char| !c.is_whitespace() && !matches!(c, ',' | ';');
    let plain: String = text.chars().filter(is_content).collect();
    plain.replace('"', "'").replace("=|", "=")
}

#[test]
fn the_dashboard_has_the_same_types() {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join(FILE);
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(&file, all()).unwrap();
    }
    let known = std::fs::read_to_string(&file).unwrap_or_default();
    assert!(
        unformatted(&known) == unformatted(&all()),
        "{FILE} differs from wire.rs: run \
         UPDATE=1 cargo test -p axon-dashboard --lib wire && npm --prefix ui-svelte run format"
    );
}
