//! Rebuilds the launcher when the dashboard was built.

use std::path::Path;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    // A debug build reads the dashboard from disk for each request: only a release build embeds it. Cargo rebuilds
    // the crate each time if it watches a missing directory. A release build needs that: the directory may appear.
    let release = std::env::var_os("CARGO_CFG_DEBUG_ASSERTIONS").is_none();
    if release || Path::new("../ui-svelte/build").exists() {
        println!("cargo::rerun-if-changed=../ui-svelte/build");
    }
}
