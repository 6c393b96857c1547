//! Runs the commands in `old-clients.txt`, which use the clients of the older build.

use super::rounds::lines_at;
use super::{ROOT_TOKEN, old_program};
use crate::TestRun;
use crate::limits::text;
use axon_testkit::ensure;
use axon_testkit::harness::cluster::Cluster;
use axon_testkit::harness::process::clear_settings;
use axon_testkit::harness::{Check, WAIT_MAX};
use std::process::Stdio;
use tokio::process::Command;

const SCRIPT: &str = include_str!("old-clients.txt");

/// Runs the commands for `cluster_version`, and returns their number. Each `round` has its own keys.
pub async fn check(
    run: &TestRun,
    cluster: &Cluster,
    cluster_version: u64,
    round: u64,
) -> Check<usize> {
    let axon = old_program(run, "axon")?;
    let python = old_program(run, "examples/python")?;
    let endpoints: Vec<String> = cluster.addresses().iter().map(ToString::to_string).collect();

    let lines = lines_at(SCRIPT, cluster_version);
    for line in &lines {
        let line = line.replace("$N", &round.to_string());
        let (script, expected) = line.rsplit_once(" ->").ok_or("the line has no result")?;

        let mut shell = Command::new("sh");
        clear_settings(shell.as_std_mut());
        shell.args(["-c", script]).current_dir(cluster.root()).stdin(Stdio::null());
        shell.env("AXON_ENDPOINTS", endpoints.join(",")).env("AXON_TOKEN", ROOT_TOKEN);
        shell.env("axon", &axon).env("python", &python).kill_on_drop(true);

        let finished = tokio::time::timeout(WAIT_MAX, shell.output()).await;
        let output = finished.map_err(|_| format!("`{script}` does not end"))?.map_err(text)?;
        let printed = [output.stdout, output.stderr].concat();
        let printed = String::from_utf8_lossy(&printed);

        let is_expected = output.status.success() && printed.contains(expected.trim());
        ensure!(is_expected, "`{line}` has ended with {}:\n{printed}", output.status);
    }
    Ok(lines.len())
}
