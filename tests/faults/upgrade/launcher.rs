//! Opens the directory of an older launcher with this one, goes back, and forward again.

use super::{old_program, until_upgrade_is_due};
use crate::TestRun;
use crate::limits::text;
use axon_testkit::harness::cluster::NODES;
use axon_testkit::harness::http::{Call, HttpPool};
use axon_testkit::harness::process::Process;
use axon_testkit::harness::{Check, WAIT_MAX, binary, launcher, v1};
use axon_testkit::{ensure, ports, try_until};
use hyper::Method;
use rustix::process::Signal;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::path::PathBuf;
use tempfile::TempDir;

/// The nodes that the launcher creates, and one that is added later.
const MEMBERS: usize = NODES + 1;

/// The programs of one build.
struct Build {
    launcher: PathBuf,
    server: PathBuf,
}

/// A launcher's directory, and what its cluster must contain.
struct LaunchedCluster {
    directory: TempDir,
    address: SocketAddr,
    http: HttpPool,
    /// The id of each member. A node that has lost its data has a new one.
    ids: Vec<Value>,
    /// The number of launchers so far, each of which has added to a counter.
    starts: u64,
}

pub async fn run(run: &TestRun) -> Check<String> {
    let old = Build {
        launcher: old_program(run, "axon-launcher")?,
        server: old_program(run, "axon-server")?,
    };
    let new = Build {
        launcher: binary(run.args.launcher.as_deref(), "axon-launcher")?,
        server: run.server.clone(),
    };

    let mut cluster = LaunchedCluster::create(run, &old).await?;
    for (direction, build) in [("forward", &new), ("back", &old)] {
        let started = cluster.start(build).await;
        stop(started.map_err(|error| format!("going {direction}: {error}"))?).await?;
    }

    let process = cluster.start(&new).await?;
    until_upgrade_is_due(&cluster.http, cluster.address).await?;
    cluster.finish_upgrade().await?;
    stop(process).await?;

    let process = cluster.start(&new).await?;
    let upgrade = cluster.http.get_json(cluster.address, "/v1/upgrade").await?;
    ensure!(upgrade["current"] == upgrade["target"], "the upgrade is unfinished: {upgrade}");
    stop(process).await?;

    let version = &upgrade["current"];
    Ok(format!(
        "{MEMBERS} nodes kept their ids in {} starts, up to cluster version {version}",
        cluster.starts
    ))
}

impl LaunchedCluster {
    /// Lets `build` create the cluster and add a node, and stops it.
    async fn create(run: &TestRun, build: &Build) -> Check<Self> {
        let mut directory = tempfile::tempdir_in(run.directory()).map_err(text)?;
        directory.disable_cleanup(run.args.keep);
        let address = ([127, 0, 0, 1], ports::find(MEMBERS + 1)?).into();
        let http = HttpPool::default();
        let mut cluster = Self { directory, address, http, ids: Vec::new(), starts: 0 };

        let process = cluster.spawn(build)?;
        cluster.until_members_run(&process, NODES).await?;
        let add = Call::json(Method::POST, "/api/control/add", &json!({"node_id": "added"}));
        cluster.http.write(address, &add).await?;
        cluster.ids = cluster.until_members_run(&process, MEMBERS).await?;

        cluster.http.write(address, &v1::put("kept", "value")).await?;
        cluster.count_start().await?;
        stop(process).await?;
        Ok(cluster)
    }

    /// Starts `build`, and checks that the cluster has the same members and keys.
    async fn start(&mut self, build: &Build) -> Check<Process> {
        let process = self.spawn(build)?;
        let ids = self.until_members_run(&process, MEMBERS).await?;
        ensure!(ids == self.ids, "the members have the ids {ids:?}, not {:?}", self.ids);

        self.count_start().await?;
        let kept = self.http.get(self.address, &v1::kv_path("kept")).await?;
        ensure!(kept.text() == "value", "the key has become {}", kept.brief());
        Ok(process)
    }

    fn spawn(&self, build: &Build) -> Check<Process> {
        launcher::spawn(&build.launcher, &build.server, self.directory.path(), self.address.port())
    }

    /// Waits until `count` members are alive, and returns their ids.
    async fn until_members_run(&self, process: &Process, count: usize) -> Check<Vec<Value>> {
        try_until(&format!("{count} members are alive"), WAIT_MAX, async || {
            process.check_running()?;
            let listed = self.http.get_json(self.address, "/v1/members").await?;
            let members = listed["members"].as_array().ok_or("there are no members")?;

            let alive = members.iter().filter(|member| member["alive"] == true);
            let ids: Vec<Value> = alive.map(|member| member["id"].clone()).collect();
            Ok((ids.len() == count).then_some(ids))
        })
        .await
    }

    /// Finishes the upgrade, which must leave an event if it raises the cluster version.
    async fn finish_upgrade(&self) -> Check {
        let before = self.http.get_json(self.address, "/v1/upgrade").await?;
        self.http.write(self.address, &Call::new(Method::POST, "/v1/upgrade")).await?;

        let events = self.http.get(self.address, "/v1/events").await?;
        let is_recorded = events.text().contains("raised the cluster version");
        let is_raised = before["current"] != before["target"];
        ensure!(is_recorded == is_raised, "after {before}, the events are {}", events.text());
        Ok(())
    }

    async fn count_start(&mut self) -> Check {
        self.starts += 1;
        let add = Call::new(Method::POST, "/v1/add/starts?amount=1");
        let key = format!("start-{}", self.starts);
        let added = self.http.retry(&[self.address], 0, &add, &key).await?;
        ensure!(added.try_json()?["value"] == self.starts, "the count is {}", added.brief());
        Ok(())
    }
}

async fn stop(launcher: Process) -> Check {
    let status = launcher.end(Signal::TERM).await?;
    ensure!(status.success(), "the launcher has ended with {status}:\n{}", launcher.output());
    Ok(())
}
