//! More keys in one embedded replica without history: filling, reads, writes, memory, files, and the time
//! until a killed replica serves again.
//!
//! The replica runs in its own process ([`Worker`]), which is killed while clients write. The kernel's page
//! cache remains. The restart time ends when the new process has read a key of the old one and written one.

use super::{LOADS, ScaleArgs, VALUE_BYTES, measure_all};
use crate::drive::{self, RunningLoad};
use crate::report::{Figures, Results};
use crate::system::{ClientApi, System};
use crate::work::{BenchOp, RequestSettings};
use crate::{Check, seconds};
use axon_benches::Replicas;
use axon_core::Cluster;
use axon_core::config::History;
use axon_testkit::harness::proc::{disk_mib, memory_mib, state_mib};
use axon_testkit::{DEADLINE, within};
use serde_json::json;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};

/// Puts in flight while the store is filled.
const FILLERS: usize = 256;

/// How long clients write before a kill, so that some writes are not in a checkpoint.
const BEFORE_KILL: Duration = Duration::from_secs(1);

/// How long a process writes if nobody kills it.
const WRITING_MAX: Duration = Duration::from_mins(1);

/// A process with a replica. It prints a line when it serves, then its figures.
#[derive(Debug, Clone, clap::Args)]
pub struct Worker {
    #[arg(long)]
    data_dir: PathBuf,
    #[arg(long)]
    keys: u64,
    #[arg(long, value_parser = seconds)]
    seconds: Duration,
    /// The directory has the keys of an earlier process
    #[arg(long)]
    filled: bool,
}

impl Worker {
    pub async fn run(&self) -> Check {
        let builder = Cluster::builder().data_dir(&self.data_dir);
        let builder = builder.configure(|config| config.history = History::LatestOnly);
        let system = System::new(ClientApi::Embedded(Replicas::single(builder).await));
        let work = RequestSettings::new(self.keys, VALUE_BYTES, 0);
        let mut client = system.clients(1, 0).remove(0);
        if self.filled {
            client.send(work.get(self.keys, false)).await?;
        }
        client.send(work.put(self.keys)).await?;
        println!("serving");
        let mut measured = Vec::new();
        if !self.filled {
            let begun = Instant::now();
            drive::fill(&system, &work, FILLERS).await?;
            let rate = self.keys as f64 / begun.elapsed().as_secs_f64();
            measured.push(("fill".to_owned(), vec![("op/s".to_owned(), rate)]));
            measured.extend(measure_all(&system, &work, &LOADS, self.seconds).await?);
        }
        println!("{}", json!(measured));
        let _writing = RunningLoad::start(system.clients(64, 0), &work, BenchOp::Put, None);
        tokio::time::sleep(WRITING_MAX).await;
        Ok(())
    }
}

/// Kills a process when it is dropped, and waits for its end, so that its directory can be removed.
struct Killed(Child);

impl Drop for Killed {
    fn drop(&mut self) {
        // An error means that the process has exited already.
        let _ = self.0.start_kill();
        within(DEADLINE, "the worker exits", || self.0.try_wait().ok()?);
    }
}

pub async fn measure(args: &ScaleArgs, parent: &Path, results: &mut Results) -> Check {
    for keys in &args.keys {
        let directory = tempfile::tempdir_in(parent);
        let directory = directory.map_err(|error| format!("no directory: {error}"))?;
        let data = directory.path().join("data");
        for start in 0..=args.restarts {
            let program = std::env::current_exe().map_err(|error| error.to_string())?;
            let mut command = Command::new(program);
            command.arg("worker").arg("--data-dir").arg(&data).args(["--keys", &keys.to_string()]);
            command.args(["--seconds", &args.seconds.as_secs_f64().to_string()]);
            command.args((start > 0).then_some("--filled")).stdout(Stdio::piped());
            let begun = Instant::now();
            let worker = command.spawn().map_err(|error| format!("no worker: {error}"))?;
            let mut worker = Killed(worker);
            let output = worker.0.stdout.take().expect("it was piped");
            let mut lines = BufReader::new(output).lines();
            let exited = "the worker exited; its error is above";
            lines.next_line().await.ok().flatten().ok_or(exited)?;
            let restart_ms = begun.elapsed().as_secs_f64() * 1e3;
            let measured = lines.next_line().await.ok().flatten().ok_or(exited)?;
            let measured: Vec<(String, Figures)> =
                serde_json::from_str(&measured).map_err(|error| format!("{measured}: {error}"))?;
            for (load, figures) in measured {
                results.add("keys", keys, &load, figures);
            }
            tokio::time::sleep(BEFORE_KILL).await;
            if start > 0 {
                let memory = memory_mib(worker.0.id().ok_or(exited)?)?;
                let figures = [("restart ms", restart_ms), ("MiB/node", memory)];
                let figures = figures.map(|(name, value)| (name.to_owned(), value));
                results.add("keys", keys, "restarted", figures.into());
            }
        }
        let sizes = [("state MiB", state_mib(&data)), ("log MiB", disk_mib(&data.join("log")))];
        let sizes = sizes.map(|(name, mib)| (name.to_owned(), mib));
        results.add("keys", keys, "files", sizes.into());
    }
    Ok(())
}
