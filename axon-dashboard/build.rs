//! Embeds the pages again when they were built.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    // With debug assertions, they are read from disk for each request instead.
    if std::env::var_os("CARGO_CFG_DEBUG_ASSERTIONS").is_none() {
        println!("cargo::rerun-if-changed=../ui-svelte/build");
    }
}
