//! Rolls a cluster from an older build to this one, back, and forward again.
//!
//! Two kinds of load take turns, because the history checker must know every write to the store:
//! the [`Clients`], whose history is checked, and the [`Rounds`], which use many more commands. The
//! state hashes are compared between turns, before a snapshot or a repair can hide a difference.

pub mod launcher;
mod old_clients;
mod restore;
mod rounds;
pub mod service;

use crate::clients::Clients;
use crate::limits::text;
use crate::{SKIPPED, TestRun, consistency};
use axon_core::Revision;
use axon_testkit::harness::cluster::{Cluster, NODES, Setup, write_private, write_secret};
use axon_testkit::harness::http::{Call, HttpPool};
use axon_testkit::harness::{Check, WAIT_MAX, binary, v1};
use axon_testkit::{ARCHIVE_KEY, ensure, try_until};
use hyper::Method;
use restore::SavedState;
use rounds::Rounds;
use rustix::process::Signal;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Instant;
use tokio::process::Command;

/// The nodes, in the order in which they change builds.
const FIRST: usize = 0;
const SECOND: usize = 1;
const LAST: usize = 2;

/// The nodes' own token, which grants full access.
const ROOT_TOKEN: &str = "5d1c7e90b3a846f2c09e4b7a61d83f25";
const ARCHIVE_LOCAL: &str = "--archive-local";
/// The finding of an upgrade that can be finished.
const UNFINISHED: &str = "upgrade_unfinished";
/// How many writes the clients make before a change of leader, and again after it.
const CLIENT_WRITES: u64 = 50;
/// How often the test tries to make a node install a snapshot, if the leader keeps changing.
const SNAPSHOT_ATTEMPTS_MAX: usize = 5;

pub async fn run(run: &TestRun) -> Check<String> {
    let old = old_program(run, "axon-server")?;

    let mut home = tempfile::tempdir_in(run.directory()).map_err(text)?;
    write_secret(&home.path().join("secret"))?;
    write_private(&home.path().join("token"), ROOT_TOKEN)?;
    write_private(&home.path().join("key"), ARCHIVE_KEY)?;

    let mut setup = Setup::with_args(&["--request-timeout=2s", "--archive-interval=500ms"]);
    setup.args.extend(access_flags(home.path()));
    setup.args.extend(archive_flags(home.path()));
    setup.args.extend(archive_local_flag(&old).await?.map(Into::into));
    setup.token = Some(ROOT_TOKEN.to_owned());

    let mut cluster = Cluster::start(&old, home.path(), &setup).await?;
    let outcome = Box::pin(upgrade_and_restore(run, &mut cluster, &old, home.path())).await;
    if outcome.is_err() || run.args.keep {
        home.disable_cleanup(true);
        cluster.keep();
    }
    outcome
}

/// Returns the path of a program of the older build.
fn old_program(run: &TestRun, name: &str) -> Check<PathBuf> {
    let Some(directory) = &run.args.from else {
        return Err(format!("{SKIPPED}it needs --from; use `make upgrade-test`"));
    };
    binary(Some(&directory.join(name)), name)
}

fn access_flags(home: &Path) -> [String; 2] {
    let home = home.display();
    [format!("--secret-file={home}/secret"), format!("--token-file={home}/token")]
}

fn archive_flags(home: &Path) -> [String; 2] {
    let home = home.display();
    [format!("--archive={home}/archive"), format!("--archive-key-file={home}/key")]
}

async fn upgrade_and_restore(
    run: &TestRun,
    cluster: &mut Cluster,
    old: &Path,
    home: &Path,
) -> Check<String> {
    // Only this node purges its log, so the test decides when a snapshot is sent.
    cluster.nodes[LAST].args.push("--log-retention-bytes=0".into());
    restart(cluster, LAST, Signal::TERM, old).await?;

    let mut ids = Vec::new();
    for node in 0..NODES {
        ids.push(number(cluster, node, "node_id").await?);
    }
    let old_version = cluster_version(cluster).await?;
    let rounds = Rounds::prepare(cluster, old_version, run.seed).await?;
    let mut rollout = Rollout { cluster, rounds, ids, seed: run.seed, operations: 0, replayed: 0 };

    rollout.exercise(SECOND).await?;
    let before = SavedState::take(rollout.cluster, home.join("before.axon")).await?;

    let new = run.server.as_path();
    for (direction, build) in [("forward", new), ("back", old), ("forward again", new)] {
        let rolled = Box::pin(rollout.roll(build)).await;
        rolled.map_err(|error| format!("rolling {direction}: {error}"))?;
    }
    ensure!(rollout.replayed > 0, "no killed node had log entries to replay");

    let version = cluster_version(rollout.cluster).await?;
    ensure!(version == old_version, "the cluster has raised its version to {version} by itself");

    let Cluster { http, nodes, .. } = &*rollout.cluster;
    until_upgrade_is_due(http, nodes[FIRST].address()).await?;
    let mut commands = rollout.check_old_clients(run).await?;

    let version = finish(rollout.cluster).await?;
    rollout.rounds.cluster_version = version;
    if version > old_version {
        rollout.check_rollback_is_refused(old, new).await?;
    }
    rollout.exercise(FIRST).await?;
    commands += rollout.check_old_clients(run).await?;
    rollout.rounds.check_all().await?;
    let after = SavedState::take(rollout.cluster, home.join("after.axon")).await?;

    for node in &mut rollout.cluster.nodes {
        node.end(Signal::TERM).await?;
    }

    // Restoring an earlier state is the only way back to the old build.
    before.check_restores(run, old, home, &rollout.cluster.http).await?;
    after.check_restores(run, new, home, &rollout.cluster.http).await?;

    Ok(format!(
        "{} rounds of requests, {} linearizable operations, about {} log entries replayed by the \
         other build; {commands} commands of old clients; from cluster version {old_version} to \
         {version}; archive and backups restored",
        rollout.rounds.count(),
        rollout.operations,
        rollout.replayed,
    ))
}

/// A cluster that changes builds, and its load.
struct Rollout<'a> {
    cluster: &'a mut Cluster,
    rounds: Rounds,
    /// The id that each node started with.
    ids: Vec<u64>,
    seed: u64,
    /// The number of operations that the history checker has accepted.
    operations: usize,
    /// The number of log entries that nodes had not checkpointed just before they were killed.
    replayed: u64,
}

impl Rollout<'_> {
    /// Moves every node to `build`. Both builds lead each of the mixed clusters on the way.
    async fn roll(&mut self, build: &Path) -> Check {
        // A follower is killed, and the other build replays its log.
        self.rounds.send_round().await?;
        self.count_replayed(FIRST).await?;
        let restarted = Box::pin(restart(self.cluster, FIRST, Signal::KILL, build));
        tokio::try_join!(restarted, self.rounds.send_round())?;
        self.exercise(FIRST).await?;
        self.exercise(LAST).await?;

        self.catch_up_from_snapshot(build).await?;
        self.exercise(SECOND).await?;
        self.exercise(LAST).await?;

        // The leader is killed, and the other build takes over.
        let (clients, revision) = self.start_clients().await?;
        self.count_replayed(LAST).await?;
        restart(self.cluster, LAST, Signal::KILL, build).await?;
        self.check_clients(clients, revision).await?;
        self.exercise(SECOND).await
    }

    /// Checks that the `old` build refuses a directory after the upgrade, whether it finds the new
    /// version in the log or in the state, and that the `new` build can still open the directory.
    async fn check_rollback_is_refused(&mut self, old: &Path, new: &Path) -> Check {
        for signal in [Signal::KILL, Signal::TERM] {
            self.check_replicas().await?;
            self.cluster.nodes[FIRST].end(signal).await?;
            set_build(self.cluster, FIRST, old).await?;
            self.cluster.start_node(FIRST)?;

            let process = self.cluster.nodes[FIRST].process()?;
            let status = process.wait(WAIT_MAX).await?;
            let output = process.output();
            let is_refused = !status.success() && output.contains("newer version");
            ensure!(is_refused, "the old build has ended with {status}:\n{output}");

            start(self.cluster, FIRST, new).await?;
        }
        self.check_replicas().await
    }

    /// Runs the clients of the old build, and returns the number of their commands.
    async fn check_old_clients(&self, run: &TestRun) -> Check<usize> {
        old_clients::check(run, self.cluster, self.rounds.cluster_version, self.rounds.count())
            .await
    }

    async fn count_replayed(&mut self, node: usize) -> Check {
        let applied = number(self.cluster, node, "applied_index").await?;
        let checkpointed = number(self.cluster, node, "checkpoint_index").await?;
        self.replayed += applied.saturating_sub(checkpointed);
        Ok(())
    }

    /// Moves the second node to `build`, and makes it install a snapshot from the other build.
    async fn catch_up_from_snapshot(&mut self, build: &Path) -> Check {
        for _ in 0..SNAPSHOT_ATTEMPTS_MAX {
            if Box::pin(self.try_snapshot(build)).await? {
                return Ok(());
            }
        }
        Err("the leader kept changing before it could send a snapshot".into())
    }

    /// Returns whether a snapshot was installed. Only the last node purges its log, so after a
    /// change of leader, the second node may catch up without one.
    async fn try_snapshot(&mut self, build: &Path) -> Check<bool> {
        self.transfer_leadership(LAST).await?;
        let term = number(self.cluster, LAST, "term").await?;

        let stopped = self.cluster.nodes[SECOND].end(Signal::TERM);
        tokio::try_join!(stopped, self.rounds.send_round())?;
        let last_received = number(self.cluster, LAST, "last_log_index").await?;
        self.rounds.send_round().await?;

        try_until("the leader has purged its log", WAIT_MAX, async || {
            let purged = number(self.cluster, LAST, "purged_index").await?;
            Ok((purged > last_received).then_some(()))
        })
        .await?;

        self.transfer_leadership(LAST).await?;
        start(self.cluster, SECOND, build).await?;
        try_until("the restarted node has installed a snapshot", WAIT_MAX, async || {
            let node = self.cluster.nodes[SECOND].address();
            let metrics = self.cluster.http.get(node, "/metrics").await?;
            if metrics.metric("axon_snapshots_installed_total").is_some_and(|count| count > 0.0) {
                return Ok(Some(true));
            }
            let has_term_changed = number(self.cluster, LAST, "term").await? != term;
            Ok(has_term_changed.then_some(false))
        })
        .await
    }

    /// Makes `leader` the leader, sends it every kind of load, and compares the replicas.
    async fn exercise(&mut self, leader: usize) -> Check {
        self.check_replicas().await?;

        let (clients, revision) = self.start_clients().await?;
        self.transfer_leadership(leader).await?;
        self.check_clients(clients, revision).await?;
        self.rounds.compact(revision).await?;

        // A round only counts if this node has led throughout, which a busy machine may prevent.
        let begun = Instant::now();
        loop {
            self.transfer_leadership(leader).await?;
            let term = number(self.cluster, leader, "term").await?;
            self.rounds.put_expiring_keys().await?;
            self.rounds.send_round().await?;
            self.rounds.until_keys_expire().await?;

            if number(self.cluster, leader, "term").await? == term {
                return self.check_replicas().await;
            }
            ensure!(begun.elapsed() < WAIT_MAX, "node{} keeps losing leadership", leader + 1);
        }
    }

    async fn transfer_leadership(&self, node: usize) -> Check {
        let call = Call::json(Method::POST, "/v1/leader/transfer", &json!({"to": self.ids[node]}));
        try_until(&format!("node{} is the leader", node + 1), WAIT_MAX, async || {
            self.cluster.http.write(self.cluster.nodes[node].address(), &call).await?;
            Ok((self.cluster.leader().await == Some(node)).then_some(()))
        })
        .await
    }

    /// Starts clients with a new history. Also returns the revision at which that history begins.
    async fn start_clients(&self) -> Check<(Clients, u64)> {
        let clear = Call::new(Method::DELETE, "/v1/kv?prefix=chaos/");
        let revision = v1::revision(&self.rounds.send(&clear).await?)?;

        let seed = self.seed.wrapping_add(self.rounds.count());
        let clients = Clients::start(&self.cluster.http, self.cluster.addresses(), seed);
        self.until_clients_write().await?;
        Ok((clients, revision))
    }

    async fn check_clients(&mut self, clients: Clients, revision: u64) -> Check {
        // If the clients have stopped writing, their own error says why.
        let progress = self.until_clients_write().await;
        let mut history = clients.end().await?;
        progress?;

        history.revision = Revision(revision);
        consistency::check(self.cluster.root(), &history)?;
        self.operations += history.operations.len();
        self.check_replicas().await
    }

    async fn until_clients_write(&self) -> Check {
        let target = number(self.cluster, FIRST, "revision").await? + CLIENT_WRITES;
        try_until("the clients make progress", WAIT_MAX, async || {
            let revision = number(self.cluster, FIRST, "revision").await?;
            Ok((revision >= target).then_some(()))
        })
        .await
    }

    /// Checks that all replicas have the same state, and that none needed a repair to get there.
    async fn check_replicas(&self) -> Check {
        let compared = self.cluster.until_equal().await;

        for (at, node) in self.cluster.nodes.iter().enumerate() {
            node.process()?.check_running()?;
            let status = status(self.cluster, at).await?;
            let name = &node.name;
            let corruption = &status["integrity"]["corruption"];
            ensure!(status["halted"].is_null(), "{name} has halted: {}", status["halted"]);
            ensure!(corruption.is_null(), "{name} is corrupt: {corruption}");
            ensure!(status["node_id"] == self.ids[at], "{name} was repaired, and has a new id");
        }
        compared.map(drop)
    }
}

async fn restart(cluster: &mut Cluster, node: usize, signal: Signal, build: &Path) -> Check {
    cluster.nodes[node].end(signal).await?;
    start(cluster, node, build).await
}

async fn set_build(cluster: &mut Cluster, node: usize, build: &Path) -> Check {
    let args = &mut cluster.nodes[node].args;
    args.retain(|arg| arg != ARCHIVE_LOCAL);
    args.extend(archive_local_flag(build).await?.map(Into::into));

    build.clone_into(&mut cluster.nodes[node].binary);
    Ok(())
}

/// Releases up to 0.2.0 accept an archive on the local disk, and lack the flag for that.
async fn archive_local_flag(build: &Path) -> Check<Option<&'static str>> {
    let help = Command::new(build).args(["help", "run"]).output().await.map_err(text)?;
    Ok(String::from_utf8_lossy(&help.stdout).contains(ARCHIVE_LOCAL).then_some(ARCHIVE_LOCAL))
}

async fn start(cluster: &mut Cluster, node: usize, build: &Path) -> Check {
    set_build(cluster, node, build).await?;
    cluster.start_node(node)?;

    // If the build has refused the data directory, its output is the more useful error.
    let ready = cluster.until_ready().await;
    cluster.nodes[node].process()?.check_running()?;
    ready
}

/// Waits until `node` reports that the upgrade can be finished, unless there is nothing to finish.
async fn until_upgrade_is_due(http: &HttpPool, node: SocketAddr) -> Check {
    try_until("the unfinished upgrade is a finding", WAIT_MAX, async || {
        let upgrade = http.get_json(node, "/v1/upgrade").await?;
        let is_reported = http.get(node, "/v1/status").await?.text().contains(UNFINISHED);
        Ok((is_reported || upgrade["current"] == upgrade["target"]).then_some(()))
    })
    .await
}

/// Finishes the upgrade, and returns the cluster version. If both builds support the same cluster
/// versions, finishing changes nothing.
async fn finish(cluster: &Cluster) -> Check<u64> {
    let call = Call::new(Method::POST, "/v1/upgrade");
    let upgrade = cluster.http.write(cluster.nodes[FIRST].address(), &call).await?.try_json()?;
    ensure!(upgrade["current"] == upgrade["target"], "the upgrade is unfinished: {upgrade}");

    try_until("the finding has cleared", WAIT_MAX, async || {
        Ok((!status(cluster, FIRST).await?.to_string().contains(UNFINISHED)).then_some(()))
    })
    .await?;
    cluster_version(cluster).await
}

async fn cluster_version(cluster: &Cluster) -> Check<u64> {
    let upgrade = cluster.http.get_json(cluster.nodes[FIRST].address(), "/v1/upgrade").await?;
    upgrade["current"].as_u64().ok_or_else(|| format!("no cluster version in {upgrade}"))
}

/// Like [`Cluster::status`], but waits long enough for a debug build under load.
async fn status(cluster: &Cluster, node: usize) -> Check<Value> {
    cluster.http.get_json(cluster.nodes[node].address(), "/v1/status").await
}

/// Returns a number in a node's status.
async fn number(cluster: &Cluster, node: usize, field: &str) -> Check<u64> {
    let status = status(cluster, node).await?;
    status[field].as_u64().ok_or_else(|| format!("no {field} in {status}"))
}
