//! Finds or builds the dashboard's pages, and names their directory in `PAGES`.
//!
//! * A packaged crate carries them in `pages`.
//! * From source, they are built in a copy below `OUT_DIR`, because Cargo's checkout of a git
//!   dependency must stay unchanged.
//! * The Makefile builds them beside the Rust code, and sets `DASHBOARD_PAGES`. A debug build then
//!   reads them from there for each request, so that a change of a page recompiles nothing.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::{env, fs, io};

const SOURCE: &str = "../ui-svelte";
/// What the build reads of [`SOURCE`].
const INPUTS: [&str; 8] = [
    ".npmrc",
    "package-lock.json",
    "package.json",
    "src",
    "static",
    "svelte.config.js",
    "tsconfig.json",
    "vite.config.ts",
];

fn main() -> ExitCode {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-check-cfg=cfg(pages_on_disk)");

    match find_pages() {
        Ok(pages) => {
            println!("cargo::rustc-env=PAGES={}", pages.display());
            ExitCode::SUCCESS
        }
        Err(error) => {
            println!("cargo::error=cannot build Axon's dashboard: {error}");
            println!(
                "cargo::error=From source, it needs Node.js (20.19, 22.13, or 24 and later) with \
                 npm. To leave it out, disable the default feature `dashboard` of axon-server \
                 (--no-default-features, or `default-features = false`). axon-launcher cannot do \
                 without it."
            );
            ExitCode::FAILURE
        }
    }
}

fn find_pages() -> io::Result<PathBuf> {
    // A change of the variable alone is ignored. Otherwise `make` and an editor would take turns
    // at recompiling the programs.
    let is_debug = env::var_os("CARGO_CFG_DEBUG_ASSERTIONS").is_some();
    if let Some(pages) = env::var_os("DASHBOARD_PAGES").filter(|_| is_debug) {
        println!("cargo::rustc-cfg=pages_on_disk");
        return Ok(pages.into());
    }

    // In the repository, `pages` is a link to what `make ui` has last built, which may be outdated.
    let is_packaged = Path::new("Cargo.toml.orig").exists();
    if is_packaged && Path::new("pages/index.html").exists() {
        return fs::canonicalize("pages");
    }
    if is_packaged || !Path::new(SOURCE).exists() {
        return Err(io::Error::other(
            "this copy of the crate has neither the pages nor their source, as after `cargo \
             vendor`; use the crates of `make package` instead",
        ));
    }
    build_pages()
}

fn build_pages() -> io::Result<PathBuf> {
    let output = PathBuf::from(env::var_os("OUT_DIR").expect("Cargo sets it"));
    let project = output.join("ui");
    let pages = output.join("pages");
    for stale in [&project, &pages].into_iter().filter(|path| path.exists()) {
        fs::remove_dir_all(stale)?;
    }

    fs::create_dir(&project)?;
    for input in INPUTS {
        println!("cargo::rerun-if-changed={SOURCE}/{input}");
        copy(&Path::new(SOURCE).join(input), &project.join(input))?;
    }
    // Tailwind skips what git ignores, which includes all of a service's target directory. This
    // makes it look no further up.
    fs::create_dir(project.join(".git"))?;

    npm(&project, &["ci", "--include=dev", "--no-audit", "--no-fund"])?;
    npm(&project, &["run", "build"])?;

    // The tools take several hundred megabytes.
    fs::rename(project.join("build"), &pages)?;
    fs::remove_dir_all(&project)?;
    Ok(pages)
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    if !from.is_dir() {
        return fs::copy(from, to).map(drop);
    }

    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let name = entry?.file_name();
        copy(&from.join(&name), &to.join(&name))?;
    }
    Ok(())
}

fn npm(project: &Path, arguments: &[&str]) -> io::Result<()> {
    // Cargo reads the standard output, and shows the other one after a failure.
    let mut npm = Command::new("npm");
    npm.args(arguments).current_dir(project).stdin(Stdio::null()).stdout(io::stderr());
    npm.env_remove("NODE_ENV");

    match npm.status() {
        Ok(status) if status.success() => Ok(()),
        Ok(_) => Err(io::Error::other(format!("`npm {}` failed", arguments.join(" ")))),
        Err(error) => Err(io::Error::other(format!("cannot run npm: {error}"))),
    }
}
