//! The memory and the time that the `axon` command takes.

use crate::TestRun;
use axon_core::{Op, Store};
use axon_testkit::ensure;
use axon_testkit::harness::cluster::Setup;
use axon_testkit::harness::process::clear_settings;
use axon_testkit::harness::{Check, WAIT_MAX, binary};
use futures_util::{StreamExt, TryStreamExt, stream};
use std::fs;
use std::net::SocketAddr;
use std::process::Stdio;
use std::time::{Duration, Instant};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;

const LS_MIB_MAX: f64 = 32.0;
const GET_MAX: Duration = Duration::from_millis(30);

fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}

pub fn axon(node: SocketAddr, arguments: &[&str]) -> Check<Command> {
    let mut command = Command::new(binary(None, "axon")?);
    clear_settings(command.as_std_mut());
    command.args(["-e", &node.to_string()]).args(arguments).kill_on_drop(true);
    Ok(command)
}

pub async fn scale(run: &TestRun) -> Check<String> {
    const BATCH: usize = 500;
    let keys = run.count(1_000_000) / BATCH * BATCH;
    run.on(Setup::default(), async |cluster| {
        let node = cluster.nodes[0].address();
        let store = Store::connect([node.to_string()]).timeout(WAIT_MAX).await.map_err(text)?;
        let put = |first| store.txn().then((first..first + BATCH).map(|key| Op::put(format!("key{key:09}"), "value"))).commit();
        let puts = stream::iter((0..keys).step_by(BATCH)).map(put).buffer_unordered(4);
        puts.try_for_each(async |_| Ok(())).await.map_err(text)?;

        let (begun, mut ls) = (Instant::now(), axon(node, &["ls", "-l"])?.stdout(Stdio::piped()).spawn().map_err(text)?);
        let status = format!("/proc/{}/status", ls.id().ok_or("ls has ended")?);
        let (mut lines, mut listed, mut peak) = (BufReader::new(ls.stdout.take().ok_or("no output")?).lines(), 0, 0.0);
        while lines.next_line().await.map_err(text)?.is_some() {
            listed += 1;
            if listed % 5_000 == 1 {
                let status = fs::read_to_string(&status).unwrap_or_default();
                let kib = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.split_whitespace().next()?.parse().ok());
                peak = kib.map_or(peak, |kib: f64| kib / 1_024.0);
            }
        }
        let seconds = begun.elapsed().as_secs_f64();
        ensure!(listed == keys && 0.0 < peak && peak < LS_MIB_MAX, "ls listed {listed} keys in {peak:.1} MiB");

        let mut times = Vec::new();
        for _ in 0..21 {
            let (begun, output) = (Instant::now(), axon(node, &["get", "key000000007"])?.output().await.map_err(text)?);
            times.push(begun.elapsed());
            ensure!(output.stdout == b"value", "get has failed: {output:?}");
        }
        times.sort();
        ensure!(times[10] < GET_MAX, "get takes {:?}", times[10]);
        Ok(format!("ls -l of {keys} keys in {seconds:.1} s and {peak:.1} MiB; get in {:.1?}, at most {:.1?}", times[10], times[20]))
    })
    .await
}
