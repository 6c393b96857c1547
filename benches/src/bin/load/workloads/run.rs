//! One run of the comparison, and its figures.
//!
//! A run has no warm-up, so that it counts every failure. A run with writes lasts until the nodes
//! have finished the checkpoints and compactions that it has caused.

use super::background::{BackgroundWatcher, Compactor};
use super::{RunParams, WorkloadsArgs};
use crate::Check;
use crate::drive::{RunningLoad, settle};
use crate::report::Figures;
use crate::system::System;
use crate::work::{BenchOp, RequestSettings};
use axon_testkit::harness::proc;
use std::path::Path;

/// One operation on a filled cluster.
pub struct WorkloadRun<'a> {
    pub args: &'a WorkloadsArgs,
    pub system: &'a System,
    /// Where the nodes store their data.
    pub directory: &'a Path,
    pub work: &'a RequestSettings,
    pub(super) shape: RunParams,
}

/// What has been used so far; NaN if unknown.
struct ResourceUsage {
    /// The CPU time of all nodes.
    cpu_us: f64,
    /// The bytes written to the block device.
    written_bytes: f64,
}

impl WorkloadRun<'_> {
    /// Runs the clients, and returns a row of the table.
    pub async fn measure(&self) -> Check<Figures> {
        // The first client, the watcher and the compactor call the leader of either target.
        let leader = self.system.until_leader().await?;
        let clients = self.system.clients(self.shape.clients, leader);
        let op = BenchOp::from(self.shape.operation);
        let mut watcher = None;
        if op == BenchOp::CompareAndPut {
            watcher = Some(BackgroundWatcher::start(self.system.connect(leader)).await?);
        }

        self.system.reset_peak_memory()?;
        let before = self.usage()?;
        let compactor = Compactor::start(self.system.connect(leader), self.shape.compact_interval);
        let load = RunningLoad::start(clients, self.work, op, None);
        let (mut elapsed, ()) = load.measure(tokio::time::sleep(self.args.seconds)).await;

        let (tally, compactor_failures) = tokio::join!(load.end(), compactor.stop());
        let mut tally = tally?;
        for kind in compactor_failures {
            tally.record_failure(format!("compaction: {kind}"));
        }

        let mut watch_lag = None;
        if let Some(watcher) = watcher {
            match watcher.catch_up().await {
                Ok(lag) => watch_lag = Some(lag),
                Err(kind) => tally.record_failure(format!("watch: {kind}")),
            }
        }
        for (kind, count) in tally.failures() {
            println!("{count} failed: {kind}");
        }

        if tally.puts() > 0 {
            elapsed += settle(self.system, self.args.settle_seconds).await?;
        }
        let after = self.usage()?;

        // Without puts, the bytes for each are not finite, and so are left out.
        let stored_puts = tally.puts() as f64 * self.system.nodes() as f64;
        let costs = [
            ("CPU us/op", (after.cpu_us - before.cpu_us) / tally.operations() as f64),
            ("peak MiB", self.system.peak_memory_mib()?),
            ("bytes/put", (after.written_bytes - before.written_bytes) / stored_puts),
            ("watch lag ms", watch_lag.map_or(f64::NAN, |lag| lag.as_secs_f64() * 1e3)),
        ];
        let mut figures = tally.summary(elapsed);
        figures.extend(costs.map(|(name, value)| (name.to_owned(), value)));
        Ok(figures)
    }

    fn usage(&self) -> Check<ResourceUsage> {
        let [cpu_us, _] = self.system.cpu_us()?;
        let written_bytes = proc::device_written_bytes(self.directory);
        Ok(ResourceUsage {
            cpu_us,
            written_bytes: written_bytes.map_or(f64::NAN, |bytes| bytes as f64),
        })
    }
}
