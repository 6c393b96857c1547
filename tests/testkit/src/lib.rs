//! What Axon's own tests and benchmarks share.
//!
//! * [`until`]: waits for a condition;
//! * [`ports`]: ports that no other test takes;
//! * [`replicas`]: a cluster in this process;
//! * [`history`]: the linearizability checker.
//!
//! With the feature `simulation`:
//!
//! * `simulate`: runs a test in simulated time, from a seed;
//! * `bucket`: an object store in memory that fails on request.
//!
//! With the feature `server`:
//!
//! * `server`: a server in this process;
//! * `harness`: real processes, and the HTTP client of all tests;
//! * `gateway`: calls of etcd's JSON API.
#![allow(clippy::unwrap_used, reason = "tests")]

#[cfg(feature = "simulation")]
pub mod bucket;
#[cfg(feature = "server")]
pub mod gateway;
#[cfg(feature = "server")]
pub mod harness;
pub mod history;
pub mod ports;
pub mod replicas;
#[cfg(feature = "server")]
pub mod server;
mod wait;

pub use wait::{DEADLINE, try_until, until, within};

use std::path::Path;
use std::process::{Command, Stdio};

/// The key of all archives in tests.
pub const ARCHIVE_KEY: &str = "5e1b09c4d7a2f38686a3f7d0c1e95b24d1e0937ab5c2f8460c7d19e4b8a35f62";

/// Runs `test` on one thread with a paused clock. The same seed gives the same run.
#[cfg(feature = "simulation")]
pub fn simulate<F: Future>(seed: u64, test: F) -> F::Output {
    use axon_core::internals::runtime::simulation;

    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_time().start_paused(true).build().unwrap();

    let output = runtime.block_on(async {
        simulation::begin(seed);
        test.await
    });

    // Tasks that are dropped with the runtime are still part of the simulation.
    drop(runtime);
    simulation::end();
    output
}

/// Returns the size of a randomized test: `quick`, or `deep` if `AXON_DEEP` is set, as it is by
/// `make test-deep`.
pub fn size<T>(quick: T, deep: T) -> T {
    if std::env::var_os("AXON_DEEP").is_some() { deep } else { quick }
}

/// Returns `count` consecutive seeds. The first is `AXON_TEST_SEED`, or 1 if that is not set.
pub fn seeds(count: u64) -> std::ops::Range<u64> {
    let requested = std::env::var("AXON_TEST_SEED");
    let first: u64 = requested.map_or(1, |seed| seed.parse().expect("AXON_TEST_SEED is a number"));
    first..first + count
}

/// Asserts that the latency `took` is below `limit`, if the test has the machine to itself, as
/// `AXON_TEST_ALONE` says. Only then does a latency measure Axon, and not the other tests.
///
/// `LATENCY_TESTS` in the Makefile lists the tests that `make test-e2e` runs in this way.
#[track_caller]
pub fn assert_latency(took: std::time::Duration, limit: std::time::Duration) {
    let is_alone = std::env::var_os("AXON_TEST_ALONE").is_some();
    assert!(took < limit || !is_alone, "took {took:?}; the limit is {limit:?}");
}

/// Runs the test at the path `test` again, alone in a new process. The command `wrapper`, which may
/// be empty, starts that process.
///
/// Returns `true` in the new process, where the test should go on. Returns `false` in the original
/// process, once the test has passed in the new one.
pub fn rerun_isolated(test: &str, wrapper: &[&str]) -> bool {
    if std::env::var_os("AXON_TEST_ISOLATED").is_some() {
        return true;
    }

    let mut command = Command::new("env");
    command.arg("AXON_TEST_ISOLATED=1").args(wrapper).arg(std::env::current_exe().unwrap());
    command.args([test, "--exact", "--include-ignored", "--nocapture"]);
    let output = command.stderr(Stdio::inherit()).output().unwrap();

    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(printed.contains("ok. 1 passed"), "{command:?} failed:\n{printed}");
    false
}

/// Copies the directory `from` with everything in it to `to`, which must not exist.
pub fn copy_directory(from: &Path, to: &Path) {
    std::fs::create_dir(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy_directory(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), target).unwrap();
        }
    }
}

/// Asserts that the content of the file at `path` in the repository is `text`. If `UPDATE` is set,
/// writes the file first.
#[track_caller]
pub fn assert_current(path: &str, text: &str) {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(path);
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(&file, text).expect("the repository is writable");
    }

    assert!(
        std::fs::read_to_string(file).is_ok_and(|found| found == text),
        "{path} is stale; regenerate it with: UPDATE=1 cargo test --workspace the_reference_of"
    );
}

/// A struct expression for a `#[non_exhaustive]` type. Fields that are not named come from
/// `..base`, or have their default values.
#[macro_export]
macro_rules! fill {
    ($type:path { $($field:ident $(: $value:expr)?),+ $(, ..$base:expr)? $(,)? }) => {{
        let mut filled: $type = $crate::fill!(@base $($base)?);
        $(filled.$field = $crate::fill!(@value $field $($value)?);)+
        filled
    }};
    (@value $field:ident) => { $field };
    (@value $field:ident $value:expr) => { $value };
    (@base) => { Default::default() };
    (@base $base:expr) => { $base };
}
