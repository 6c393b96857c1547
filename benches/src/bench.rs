//! What the criterion benchmarks share: which ones run, where their data lies, and the CPU time and log
//! syncs that criterion does not measure.

use axon_testkit::harness::proc;
use std::path::PathBuf;
use std::time::Duration;
use tempfile::TempDir;

/// Reports whether each benchmark runs only once, to show that it works. Decided as criterion does.
#[must_use]
pub fn is_smoke_test() -> bool {
    let given = |flag: &str| std::env::args().any(|argument| argument == flag);
    given("--test") || !given("--bench")
}

/// Reports whether the filter on the command line can select a benchmark whose id begins with `name`, so
/// that the others do not prepare their data. A filter begins with a benchmark's name (`put/3`).
#[must_use]
pub fn is_chosen(name: &str) -> bool {
    let arguments: Vec<String> = std::env::args().collect();
    // What follows an option may be its value.
    let filter = arguments.windows(2).find(|pair| pair.iter().all(|word| !word.starts_with('-')));
    filter.is_none_or(|pair| pair[1].starts_with(name) || name.starts_with(&pair[1]))
}

/// Returns `full`, or `small` if each benchmark runs only once.
#[must_use]
pub fn size(full: u64, small: u64) -> u64 {
    if is_smoke_test() { small } else { full }
}

/// Returns the directory for data: `AXON_BENCH_DIR`, or `default`.
#[must_use]
pub fn directory(default: &str) -> PathBuf {
    std::env::var_os("AXON_BENCH_DIR").map_or_else(|| default.into(), PathBuf::from)
}

/// Creates a temporary directory in [`directory`].
///
/// # Panics
/// When that is not writable.
#[must_use]
pub fn temporary(default: &str) -> TempDir {
    tempfile::tempdir_in(directory(default)).expect("the benchmark's directory is writable")
}

/// Totals of all runs of a benchmark, warm-up included.
#[derive(Debug, Default)]
pub struct BenchTotals {
    pub operations: u64,
    pub elapsed: Duration,
    /// CPU time of this process: all replicas and the clients.
    pub cpu: Duration,
    /// Syncs of all logs, and the entries they made durable.
    pub syncs: u64,
    pub entries: u64,
}

impl BenchTotals {
    /// Adds `operations` done by `run`, which returns how long they took.
    pub fn run(&mut self, operations: u64, run: impl FnOnce() -> Duration) -> Duration {
        let cpu = process_cpu();
        let elapsed = run();
        self.cpu += process_cpu().saturating_sub(cpu);
        self.operations += operations;
        self.elapsed += elapsed;
        elapsed
    }

    /// Prints the totals of the benchmark `id`, unless it did not run or ran only once.
    pub fn print(&self, id: &str) {
        if self.operations == 0 || is_smoke_test() {
            return;
        }
        let operations = self.operations as f64;
        let rate = operations / self.elapsed.as_secs_f64();
        let cpu = self.cpu.as_secs_f64() * 1e6 / operations;
        print!("{id}: {rate:.0}/s, {cpu:.2} us of CPU each");
        if self.syncs > 0 {
            let entries_per_sync = self.entries as f64 / self.syncs as f64;
            print!(", {entries_per_sync:.1} entries a sync");
        }
        println!();
    }
}

/// Returns the CPU time of this process.
fn process_cpu() -> Duration {
    proc::cpu(std::process::id()).expect("this is Linux")
}
